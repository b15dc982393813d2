//! The architecture as tests, one module per rule, so that reviewers need not remember them.

mod circles;
mod docs;
mod generated;
mod inversions;
mod layers;
mod lints;
mod names;
mod sizes;
mod tree;
mod units;
mod vectors;
mod words;
