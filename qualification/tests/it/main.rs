//! The packages, the units and the guides, mostly on real systemd machines.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "helpers of tests stop the test where it stands"
)]

mod common;
mod fixture;
mod fleet;
mod readme;
mod reference;
mod saved_fleet;
mod setup;
mod units;

mod system {
    mod demo;
    mod deployment;
    mod ends;
    mod guides;
    mod hints;
    mod jobs;
    mod join;
    mod node;
    mod packages;
    mod stolen;
}

mod opt_in {
    mod interop;
}
