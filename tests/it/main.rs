//! End-to-end stories on the libraries: one file per story, all in one binary.
#![cfg(test)]

mod world;

mod attack;
mod clock;
mod clones;
mod database;
mod enroll;
mod faults;
mod fuzz;
mod hostile;
mod hostile_queue;
mod inputs;
mod jobs;
mod join;
mod join_tokens;
mod keys;
mod lapse;
mod lost;
mod orders;
mod outsider;
mod packages;
mod provisioning;
mod proxy;
mod real_programs;
mod register;
mod registration;
mod rejoin;
mod remove;
mod rename;
mod renew;
mod replace;
mod second;
mod sessions;
mod stack;
mod stolen;
mod stored;
#[path = "../tidy/mod.rs"]
mod tidy;
mod years;

mod system {
    mod alone;
    mod backup;
    mod browser_ca;
    pub(crate) mod disks;
    mod failover;
    mod killed_move;
    mod stacks;
}
