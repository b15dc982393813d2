//! `make bench`: the project's performance figures, each with its goal.
//!
//! `make bench` builds the programs in release mode first. `--quick` (`QUICK=1`) runs at [`Size::Quick`];
//! `--programs DIR` takes the programs from elsewhere, for a build with symbols; `--only A,B` (`ONLY=A,B`) measures
//! some of [`GROUPS`].

mod cost;
mod figures;
mod fleet;
mod groups;
mod people;
mod running_nodes;
mod signer;
mod size;
mod trace;
mod waiting_nodes;

use std::path::PathBuf;
use std::process::ExitCode;

use figures::{Figure, Figures};
use groups::GROUPS;
use lucia_tests::sim::Failure;
use size::Size;

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(err) => {
            eprintln!("bench: {err}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().collect();
    let option = |name: &str| arguments.iter().skip_while(|argument| *argument != name).nth(1);
    let size = if arguments.iter().any(|argument| argument == "--quick") { Size::Quick } else { Size::Full };
    let target = lucia_qualification::workspace().join("target");
    let bin = option("--programs").map_or_else(|| target.join("programs"), PathBuf::from).canonicalize()?;
    let names = GROUPS.map(|group| group.name);
    let defaults = || Vec::from_iter(GROUPS.iter().filter(|group| group.is_default).map(|group| group.name));
    let only = option("--only").map_or_else(defaults, |only| only.split(',').collect());
    if let Some(unknown) = only.iter().find(|name| !names.contains(name)) {
        return Err(format!("unknown group {unknown}; choose from {}", names.join(",")).into());
    }

    let (mut rows, mut failed) = (Vec::new(), Vec::new());
    // A whole run is long, so neither a failed group nor an interruption may lose the other figures.
    for group in GROUPS.iter().filter(|group| only.contains(&group.name)) {
        let mut figures = Figures::default();
        match group.run(&bin, size, &mut figures) {
            Ok(()) => rows.extend(figures.rows),
            Err(err) => {
                eprintln!("bench: {err}");
                failed.push(group.name);
            }
        }
        if !rows.is_empty() {
            std::fs::write(target.join("bench.md"), markdown_table(&rows))?;
        }
    }
    if !failed.is_empty() {
        return Err(format!("not every group finished. To repeat those: make bench ONLY={}", failed.join(",")).into());
    }
    if rows.is_empty() {
        return Err("nothing could be measured on this machine".into());
    }
    // A miss does not fail the run: BENCHMARKS.md explains it.
    let missed = rows.iter().filter(|row| !row.meets_goal()).count();
    println!("bench: {} figures, {missed} missed; the table is in target/bench.md", rows.len());
    if size != Size::Full {
        println!("bench: QUICK=1 uses a fifth of the nodes and of the time, but the goals are for a full run");
    }
    Ok(())
}

/// The table of BENCHMARKS.md.
fn markdown_table(figures: &[Figure]) -> String {
    let rows = figures.iter().map(|row| {
        let verdict = if row.meets_goal() { "" } else { "**miss**" };
        let measured = format!("{} {}", row.rounded_value(), row.unit);
        format!("| {} | {} | {} | {} | {verdict} |\n", row.group, row.name, measured.trim_end(), row.goal)
    });
    format!("| Group | Figure | Measured | Goal | |\n|---|---|---|---|---|\n{}", rows.collect::<String>())
}
