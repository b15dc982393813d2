//! Scenario tests of the parts, with a machine, a fake worker that answers files, and one clock.

pub(crate) mod bench;

mod agents;
mod audit;
mod certificates;
mod challenges;
mod drafting;
mod durability;
mod each;
mod enrolment;
mod jobs;
mod join;
mod lists;
pub(crate) mod owners;
mod phases;
mod races;
mod relay;
mod rename;
mod replace;
mod room;
mod sign_in;
mod sources;
mod tokens;
mod upkeep;
