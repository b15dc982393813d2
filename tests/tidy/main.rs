//! The architecture as tests, one module per rule, so that reviewers need not remember them.

#![expect(
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a rule that cannot read the tree has to fail, and says why"
)]

mod circles;
mod docs;
mod generated;
mod inversions;
mod layers;
mod lints;
mod names;
mod sizes;
mod tree;
mod vectors;
mod words;
