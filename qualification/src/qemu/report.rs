//! The result of each step, saved as soon as it ends so that an interrupted run can resume, and the report of a run.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use lucia_proto::base::digest::Digest;
use serde::{Deserialize, Serialize};

use super::accelerator::Accelerator;
use super::fixture::Fixture;

/// Longer than any run that may still use them.
const UNUSED_PACKAGES_LIFETIME: Duration = Duration::from_secs(24 * 3600);
const LINES_SHOWN: usize = 25;

/// The packages under test.
#[derive(Debug, Serialize)]
pub(super) struct PackageSet {
    pub(super) version: String,
    /// The hash of the repository's index, which has the hash of each package.
    pub(super) sha256: Digest,
}

impl PackageSet {
    /// Copies a repository, which a later build would delete, into the fixture. Also returns the copy's path.
    pub(super) fn copy_into(fixture: &Fixture, repository: &Path) -> io::Result<(Self, PathBuf)> {
        let index = fs::read_to_string(repository.join("Packages"))?;
        let version = index.lines().find_map(|line| line.strip_prefix("Version: ")).unwrap_or_default().to_owned();
        let sha256 = Digest::of(index.as_bytes());
        let copy = fixture.join(&format!("packages/{sha256}"));
        if !copy.exists() {
            let partial = copy.with_extension("new");
            fs::create_dir_all(&partial)?;
            for entry in fs::read_dir(repository)? {
                let entry = entry?;
                fs::copy(entry.path(), partial.join(entry.file_name()))?;
            }
            fs::rename(partial, &copy)?;
        }
        fs::File::open(&copy)?.set_modified(fs::metadata(repository)?.modified()?)?;
        for entry in fs::read_dir(fixture.join("packages"))? {
            let entry = entry?;
            if entry.metadata()?.modified()?.elapsed().is_ok_and(|age| age > UNUSED_PACKAGES_LIFETIME) {
                fs::remove_dir_all(entry.path())?;
            }
        }
        Ok((Self { version, sha256 }, copy))
    }
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "result", rename_all = "lowercase")]
pub(super) enum Verdict {
    Passed,
    Failed { reason: String },
    Skipped { reason: String },
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StepResult {
    pub(super) step: String,
    #[serde(flatten)]
    pub(super) verdict: Verdict,
    pub(super) seconds: u64,
    pub(super) accelerator: Accelerator,
    pub(super) seed: u64,
    pub(super) packages: Digest,
    /// What the step saw and measured.
    pub(super) log: Vec<String>,
}

impl StepResult {
    pub(super) fn load_passed(fixture: &Fixture, step: &str, packages: &PackageSet) -> Option<Self> {
        let result: Self = serde_json::from_slice(&fs::read(result_path(fixture, step)).ok()?).ok()?;
        (result.verdict == Verdict::Passed && result.packages == packages.sha256).then_some(result)
    }

    pub(super) fn save_and_print(&self, fixture: &Fixture) {
        let Self { step, seconds, seed, .. } = self;
        match &self.verdict {
            Verdict::Passed => println!("{step}: passed in {seconds} s"),
            Verdict::Skipped { reason } => return println!("{step}: skipped, because {reason}"),
            Verdict::Failed { reason } => {
                let (what, details) = reason.split_once('\n').unwrap_or((reason, ""));
                println!(
                    "{step}: FAILED after {seconds} s: {what}\n{}{}To repeat it: make qualify FIXTURE={} ONLY={step} SEED={seed}",
                    last_lines(details),
                    console_tails(&fixture.step_dir(step)),
                    fixture.path().display()
                );
            }
        }
        if let Err(error) = write_json(&result_path(fixture, step), self) {
            println!("{step}: cannot save the result, so the next run repeats the step: {error}");
        }
    }
}

fn result_path(fixture: &Fixture, step: &str) -> PathBuf {
    fixture.step_dir(step).join("result.json")
}

fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    fs::write(path, serde_json::to_string_pretty(value)? + "\n")
}

fn console_tails(dir: &Path) -> String {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let tail = |path: PathBuf| {
        let console = fs::read(&path).unwrap_or_default();
        format!("The end of {}:\n{}", path.display(), last_lines(&String::from_utf8_lossy(&console)))
    };
    paths.filter(|path| path.to_string_lossy().ends_with(".console.log")).map(tail).collect()
}

/// Drops control characters, since a console's escape sequences would disturb our own terminal.
fn last_lines(text: &str) -> String {
    let lines: Vec<_> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    let shown = lines.iter().skip(lines.len().saturating_sub(LINES_SHOWN));
    shown.map(|line| format!("  | {}\n", line.replace(char::is_control, ""))).collect()
}

#[derive(Debug, Serialize)]
pub(super) struct Report {
    packages: PackageSet,
    passed: usize,
    failed: usize,
    skipped: usize,
    steps: Vec<StepResult>,
}

impl Report {
    pub(super) fn new(packages: PackageSet, steps: Vec<StepResult>) -> Self {
        let passed = steps.iter().filter(|step| step.verdict == Verdict::Passed).count();
        let failed = steps.iter().filter(|step| matches!(step.verdict, Verdict::Failed { .. })).count();
        Self { packages, passed, failed, skipped: steps.len() - passed - failed, steps }
    }

    pub(super) const fn has_passed(&self) -> bool {
        self.passed == self.steps.len()
    }

    pub(super) fn write_and_print(&self, fixture: &Fixture) -> io::Result<()> {
        let path = fixture.join("report.json");
        write_json(&path, self)?;
        println!("The report is {}, and the console logs are in {}.", path.display(), fixture.join("steps").display());
        println!("{} passed, {} failed, {} skipped", self.passed, self.failed, self.skipped);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pass_with_the_same_packages_is_reused() {
        let dir = std::env::temp_dir().join(format!("lucia-fixture-{}", std::process::id()));
        let fixture = Fixture::create(&dir).unwrap();
        fs::create_dir_all(fixture.step_dir("clone")).unwrap();
        let [ours, other] =
            ["ours", "other"].map(|it| PackageSet { version: "1".into(), sha256: Digest::of(it.as_bytes()) });
        for (verdict, packages, is_reused) in [
            (Verdict::Passed, &ours, true),
            (Verdict::Passed, &other, false),
            (Verdict::Failed { reason: "timed out".into() }, &ours, false),
        ] {
            let (step, accelerator, packages) = ("clone".into(), Accelerator::Tcg, packages.sha256);
            StepResult { step, verdict, seconds: 1, accelerator, seed: 1, packages, log: Vec::new() }
                .save_and_print(&fixture);
            assert_eq!(StepResult::load_passed(&fixture, "clone", &ours).is_some(), is_reused);
        }
        fs::remove_dir_all(dir).unwrap();
    }
}
