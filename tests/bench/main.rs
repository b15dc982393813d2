//! `make bench`: the project's performance figures, each with its goal.
//!
//! These machines change their speed every few tens of seconds, so costs are in **V**: the CPU time of one raw P-256
//! verify of the same library, measured right before and after each sample on the same CPU. A sample whose two V
//! differ by over 12 % is dropped and counted. CPU time is the process's own, never the wall clock's.
//!
//! `make bench` builds the programs in release mode first. `QUICK=1` shortens or skips whatever takes minutes;
//! `--programs DIR` takes the programs from elsewhere, for a build with symbols; `--only A,B` (`ONLY=A,B`) measures
//! some of [`GROUPS`]; `--nodes N` changes the number of waiting nodes from 5,000.

mod agent;
mod care;
mod controller;
mod cost;
mod ctl;
mod figures;
mod flood;
mod page;
mod people;
mod running_nodes;
mod scale;
mod script_start;
mod signer;
mod site;
mod strangers;
mod trace;
mod waiting;

use std::path::PathBuf;
use std::process::ExitCode;

use figures::Figures;
use lucia_tests::sim::Failure;

const GROUPS: [&str; 10] =
    ["controller", "ctl", "page", "care", "scale", "flood", "strangers", "waiting", "started", "agent"];

fn main() -> ExitCode {
    match run() {
        Ok(figures) => figures.finish(),
        Err(err) => {
            eprintln!("bench: {err}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<Figures, Failure> {
    let arguments: Vec<String> = std::env::args().collect();
    let given = |name: &str| arguments.iter().any(|argument| argument == name);
    let after = |name: &str| arguments.iter().skip_while(|argument| *argument != name).nth(1);
    let quick = given("--quick");
    let built = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../target/programs");
    let bin = after("--programs").map_or(built, PathBuf::from).canonicalize()?;
    let mut figures = Figures::default();
    // The main thread shares CPU 0 with the program under test; the load runs on CPU 1.
    cost::pin(0)?;
    cost::raise_file_limit()?;
    let only = after("--only").map_or_else(|| GROUPS.to_vec(), |only| only.split(',').collect());
    if let Some(unknown) = only.iter().find(|group| !GROUPS.contains(group)) {
        return Err(format!("unknown group {unknown}; choose from {}", GROUPS.join(",")).into());
    }
    let wanted = |part: &str| only.contains(&part);
    if wanted("controller") {
        controller::measure(&bin, quick, &mut figures)?;
    }
    if wanted("ctl") {
        ctl::measure(&bin, &mut figures)?;
    }
    if wanted("page") {
        page::measure(&bin, &mut figures)?;
    }
    if wanted("care") {
        care::measure(&bin, &mut figures)?;
    }
    if wanted("scale") {
        scale::measure(&bin, quick, &mut figures)?;
    }
    if wanted("flood") {
        flood::measure(&bin, &mut figures)?;
    }
    if wanted("strangers") {
        strangers::measure(&bin, &mut figures)?;
    }
    let nodes = after("--nodes").map_or(Ok(5000), |nodes| nodes.parse())?;
    let delivery = wanted("waiting").then(|| waiting::measure(&bin, nodes, quick, &mut figures)).transpose()?;
    if wanted("started") {
        script_start::measure(&bin, quick, delivery, &mut figures)?;
    }
    if !wanted("agent") {
        return Ok(figures);
    }
    if quick {
        figures.note("the agent's figures take five minutes: run without QUICK=1");
    } else {
        agent::measure(&bin, &mut figures)?;
    }
    Ok(figures)
}
