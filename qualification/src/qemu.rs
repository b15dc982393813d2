//! The opt-in qualification on virtual machines: `make qualify`.
//!
//! | module | holds |
//! |---|---|
//! | [`fixture`] | the marked directory that has every file |
//! | `accelerator` | KVM or emulation, and the time limits that follow |
//! | `web` | the web server that guests reach: our packages and the Debian mirror |
//! | `guest` | one virtual machine: QMP, its serial console, and a root shell |
//! | `rig` | what each step gets: a new site on a network of its own |
//! | `steps` | the steps |
//! | `report` | their results |

mod accelerator;
mod check;
pub mod fixture;
mod guest;
mod report;
mod rig;
mod steps;
mod web;

use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use self::accelerator::Accelerator;
use self::fixture::Fixture;
use self::report::{PackageSet, Report, StepResult, Verdict};
use self::rig::{Rig, RunContext};
use self::steps::{STEPS, Step};
use crate::demo::timeline::now;
use crate::packages;

/// Each step needs up to 4 GiB of memory.
const JOBS_MAX: usize = 4;

/// What to run.
#[derive(Debug, clap::Args)]
pub struct QualifyOptions {
    /// Run only these steps, even if they have passed before
    #[arg(long, value_name = "STEP", value_delimiter = ',', value_parser = STEPS.map(|step| step.name))]
    only: Vec<String>,
    /// The seed for random moments [default: a new one]
    #[arg(long)]
    seed: Option<u64>,
    /// How many steps run at once [default: one per processor, at most 4]
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
}

/// Runs the steps on packages of the programs beside `helper`, and writes the report. Returns whether all passed.
pub fn qualify(fixture: Fixture, helper: &Path, options: &QualifyOptions) -> io::Result<bool> {
    fixture.require_set_up()?;
    crate::node::check_node_support().map_err(io::Error::other)?;
    let (packages, repository) = PackageSet::copy_into(&fixture, &packages::repository(&helper.with_file_name(""))?)?;
    let accelerator = Accelerator::detect(&fixture);
    let seed = options.seed.unwrap_or_else(|| RandomState::new().hash_one(0));
    println!("Qualifying packages {} with {accelerator}. Seed: {seed}", packages.version);
    let context = RunContext { fixture, helper: helper.to_owned(), repository, accelerator, seed };

    let (mut results, mut pending) = (Vec::new(), Vec::new());
    for step in STEPS.iter().filter(|step| options.only.is_empty() || options.only.iter().any(|it| it == step.name)) {
        let has_disk = || step.installs.is_none_or(|suite| context.fixture.installed_disk(suite).exists());
        let passed = StepResult::load_passed(&context.fixture, step.name, &packages);
        match passed.filter(|_| options.only.is_empty() && has_disk()) {
            Some(result) => {
                println!("{}: passed in an earlier run with the same packages", step.name);
                results.push(result);
            }
            None => pending.push(step),
        }
    }
    let jobs = options.jobs.map_or(std::thread::available_parallelism()?.get().min(JOBS_MAX), NonZeroUsize::get);
    // The other steps start from the disks that these install.
    let (installs, others): (Vec<_>, Vec<_>) = pending.into_iter().partition(|step| step.installs.is_some());
    for steps in [installs, others] {
        results.extend(run_in_parallel(&steps, jobs, |step| run_step(&context, &packages, step)));
    }
    let report = Report::new(packages, results);
    report.write_and_print(&context.fixture)?;
    Ok(report.has_passed())
}

fn run_in_parallel(steps: &[&Step], jobs: usize, run: impl Fn(&Step) -> StepResult + Sync) -> Vec<StepResult> {
    let (queue, results) = (Mutex::new(steps.iter()), Mutex::new(Vec::new()));
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while let Some(step) = next() {
                    let result = run(step);
                    results.lock().unwrap_or_else(PoisonError::into_inner).push(result);
                }
            });
        }
    });
    results.into_inner().unwrap_or_else(PoisonError::into_inner)
}

fn run_step(context: &RunContext, packages: &PackageSet, step: &Step) -> StepResult {
    let (fixture, start, mut log) = (&context.fixture, now(), Vec::new());
    let missing = step.starts_from.filter(|suite| !fixture.installed_disk(*suite).exists());
    let verdict = match STEPS.iter().find(|other| missing.is_some() && other.installs == missing) {
        Some(other) => {
            Verdict::Skipped { reason: format!("it needs an installed disk; run ONLY={} first", other.name) }
        }
        None => match run_in_new_directory(context, step, &mut log) {
            Ok(()) => Verdict::Passed,
            Err(error) if error.kind() == check::SKIPPED => Verdict::Skipped { reason: error.to_string() },
            Err(error) => Verdict::Failed { reason: error.to_string() },
        },
    };
    let result = StepResult {
        step: step.name.to_owned(),
        verdict,
        seconds: start.elapsed().as_secs(),
        accelerator: context.accelerator,
        seed: context.seed,
        packages: packages.sha256,
        log,
    };
    result.save_and_print(fixture);
    result
}

fn run_in_new_directory(context: &RunContext, step: &Step, log: &mut Vec<String>) -> io::Result<()> {
    let dir = context.fixture.step_dir(step.name);
    fs::create_dir_all(&dir)?;
    let lock = File::open(&dir)?;
    lock.try_lock().map_err(|_| io::Error::other("another run is in the middle of this step"))?;
    remove_entries(&dir, |_| true)?;
    let rig = Rig::start(context, step.name)?;
    let outcome = (step.run)(&rig);
    *log = rig.stop();
    // After a failure, the disks stay for a look.
    outcome.and_then(|()| remove_entries(&dir, |path| path.extension().is_none_or(|extension| extension != "log")))
}

fn remove_entries(dir: &Path, is_unwanted: impl Fn(&Path) -> bool) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        match (is_unwanted(&entry.path()), entry.file_type()?.is_dir()) {
            (true, true) => fs::remove_dir_all(entry.path())?,
            (true, false) => fs::remove_file(entry.path())?,
            (false, _) => {}
        }
    }
    Ok(())
}
