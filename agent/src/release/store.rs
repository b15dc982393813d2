//! Every change to `/usr/lib/lucia`.
//!
//! dpkg deletes a package's old files before the new postinst runs, so it owns none of this. A release is complete and
//! on disk before a single rename activates it, so there is an agent to start after any power failure. A trial is
//! recorded before its release is activated, and a rollback after the former one is. So an open trial whose release is
//! not the current one was interrupted, and ends as a rollback.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::FileLock;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::manifest::{MANIFEST, Manifest, PROGRAM, Release, program_release_id};
use nix::fcntl::{RenameFlags, renameat2};

use super::history::{self, History, Trial, TrialCause, TrialOutcome, Verdict};
use super::{CURRENT, FORMER, WATCHER, read_manifest_in, read_release};
use crate::host::error_chain;
use crate::host::root::{RELEASES_HOME, Root};
use crate::host::target::InstallTarget;

/// The new link before an exchange, and the old directory after it.
const SPARE: &str = "agent.exchange";

/// How a new release is watched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Supervision {
    /// It goes on trial.
    Trial(TrialCause),
    /// The node's agent is not meant to run, so nothing can be proved.
    Disabled,
    /// The machine is not a node.
    NotJoined,
}

/// What [`ReleaseStore::adopt_unless_older`] did.
#[derive(Debug, PartialEq, Eq)]
pub enum Adoption {
    /// The package's release is now current.
    Current(Manifest),
    /// A newer release remains current.
    Superseded {
        /// The package's release.
        offered: Manifest,
        /// The release that remains current.
        current: Manifest,
    },
}

/// The directory, locked against other writers. Any method can fail on a disk error, and is safe to repeat after that.
#[derive(Debug)]
pub struct ReleaseStore {
    lib: InstallTarget,
    home: PathBuf,
    history: History,
    _lock: FileLock,
}

impl ReleaseStore {
    /// Waits up to a minute for another writer.
    pub fn lock(root: &Root) -> Result<Self, Failure> {
        let (lib, home) = (InstallTarget::open(&root.join("usr/lib"))?, root.join(RELEASES_HOME));
        lib.ensure_dir("lucia")?;
        let lock = FileLock::acquire(&home.join(".lock"), Duration::from_secs(60))
            .or_failed(format!("cannot lock {}", home.display()))?;
        Ok(Self { lib, home, history: History::read(root)?, _lock: lock })
    }

    /// Returns the trials so far.
    #[must_use]
    pub const fn history(&self) -> &History {
        &self.history
    }

    /// Returns the release that one of the links names, if it is complete.
    #[must_use]
    pub fn linked(&self, link: &str) -> Option<Manifest> {
        let dir = self.home.join(link);
        read_manifest_in(&dir).filter(|_| dir.join(PROGRAM).is_file())
    }

    /// Makes the release in `package` current, unless a newer one is. `last_heartbeat` is when one was last
    /// accepted, by the machine's clock.
    pub fn adopt_unless_older(
        &mut self,
        package: &Path,
        supervision: Supervision,
        last_heartbeat: Option<UnixTime>,
        now: UnixTime,
    ) -> Result<Adoption, Failure> {
        let release = read_release(package)
            .or_failed(format!("{} is not a valid release; reinstall lucia-node-agent", package.display()))?;
        let offered = release.manifest().clone();
        self.convert_staged_agent()?;
        if let Some(current) = self.linked(CURRENT).filter(|current| current.number > offered.number) {
            return Ok(Adoption::Superseded { offered, current });
        }
        self.add(&release)?;
        self.switch_to(&offered, supervision, last_heartbeat, now)?;
        Ok(Adoption::Current(offered))
    }

    /// Writes a release, without activating it. It stays until the next switch or verdict.
    pub fn add(&self, release: &Release) -> Result<(), Failure> {
        write_release(&self.lib, &format!("lucia/{}", link_target(&release.manifest().id)), release)
    }

    /// Like [`Self::add`], for a release that may never be activated. If this process dies, the watcher removes it.
    pub fn add_for_check(&self, release: &Release) -> Result<(), Failure> {
        self.lib.write_symlink("lucia", WATCHER, CURRENT)?;
        self.add(release)
    }

    /// Activates a release that was added. `last_heartbeat` is when one was last
    /// accepted, by the machine's clock.
    pub fn switch_to(
        &mut self,
        new: &Manifest,
        supervision: Supervision,
        last_heartbeat: Option<UnixTime>,
        now: UnixTime,
    ) -> Result<(), Failure> {
        self.convert_staged_agent()?;
        let is_current = self.linked(CURRENT).is_some_and(|current| current.id == new.id);
        if let Some(former) = self.last_confirmed(last_heartbeat).filter(|_| !is_current) {
            self.link(FORMER, &former.id)?;
            self.record_switch(new, &former, supervision, now)?;
        }
        self.link(CURRENT, &new.id)?;
        self.prune()
    }

    /// Returns the release to fall back on. One that had no trial has proved itself with a heartbeat since.
    #[must_use]
    pub fn last_confirmed(&self, last_heartbeat: Option<UnixTime>) -> Option<Manifest> {
        let current = self.linked(CURRENT);
        let its_trial = |trial: &&Trial| current.as_ref().is_some_and(|current| current.id == trial.release.id);
        let is_unproven = self.history.trials.iter().rfind(its_trial).is_some_and(|trial| match trial.outcome() {
            Some(TrialOutcome::Confirmed) => false,
            Some(TrialOutcome::Unwatched) => last_heartbeat.is_none_or(|at| at <= trial.began_at),
            None | Some(TrialOutcome::Replaced | TrialOutcome::RolledBack | TrialOutcome::Unknown) => true,
        });
        self.linked(FORMER).filter(|_| is_unproven || current.is_none()).or(current)
    }

    fn record_switch(
        &mut self,
        new: &Manifest,
        former: &Manifest,
        supervision: Supervision,
        now: UnixTime,
    ) -> Result<(), Failure> {
        let mut history = self.history.clone();
        match supervision {
            Supervision::Trial(cause) => {
                // A stored release whose manifest names no package cannot watch a trial.
                self.link(WATCHER, if former.oldest_package.is_some() { &former.id } else { &new.id })?;
                history.begin_trial(new.into(), former.into(), cause, now);
            }
            Supervision::NotJoined if history.trials.is_empty() => return Ok(()),
            Supervision::Disabled | Supervision::NotJoined => {
                let cause = TrialCause { order_issued_at: None, job_unit: None, was_online: false };
                history.begin_trial(new.into(), former.into(), cause, now);
                let reason = Some("the agent was disabled".to_owned());
                history.end_trial(Verdict { outcome: TrialOutcome::Unwatched, at: now, after_seconds: None, reason });
            }
        }
        self.save(history)
    }

    /// Records that an order ran without a trial, because its release is the current one.
    pub fn record_order(&mut self, issued_at: UnixTime) -> Result<(), Failure> {
        let last_order_issued_at = self.history.last_order_issued_at.max(Some(issued_at));
        self.save(History { last_order_issued_at, ..self.history.clone() })
    }

    /// Counts that a watcher has taken up the open trial.
    pub fn count_watcher_start(&mut self) -> Result<(), Failure> {
        let mut history = self.history.clone();
        if let Some(last) = history.trials.last_mut() {
            last.watcher_starts = last.watcher_starts.saturating_add(1);
        }
        self.save(history)
    }

    /// Ends the open trial, if any. A rollback switches the link first, which works on a full disk.
    pub fn end_trial(&mut self, verdict: Verdict) -> Result<(), Failure> {
        let Some(trial) = self.history.open_trial() else { return Ok(()) };
        if verdict.outcome == TrialOutcome::RolledBack {
            if self.linked(FORMER).is_none_or(|former| former.id != trial.former.id) {
                return Err(Failure::new(format!(
                    "cannot roll back: {} is no longer in {}. Run `lucia-node-agent release confirm`, then update again",
                    trial.former.version,
                    self.home.display()
                )));
            }
            self.lib.copy_symlink("lucia", FORMER, CURRENT)?;
            // On a full disk, this makes room for the verdict.
            if let Err(error) = self.prune() {
                tracing::warn!("{}", error_chain(&*error));
            }
        }
        let mut history = self.history.clone();
        history.end_trial(verdict);
        self.save(history)
    }

    /// Keeps the watcher from starting again, unless another trial has begun.
    pub fn remove_watcher_link(&self) -> Result<(), Failure> {
        if self.history.open_trial().is_none() {
            remove_tree(&self.home.join(WATCHER))?;
        }
        self.prune()
    }

    /// Removes the releases that no link names.
    fn prune(&self) -> Result<(), Failure> {
        let linked =
            [CURRENT, FORMER, WATCHER].map(|link| Some(self.home.join(fs::read_link(self.home.join(link)).ok()?)));
        for entry in fs::read_dir(self.home.join("releases")).into_iter().flatten() {
            let path = entry?.path();
            if path.is_dir() && !linked.iter().flatten().any(|target| *target == path) {
                remove_tree(&path)?;
            }
        }
        Ok(())
    }

    fn save(&mut self, history: History) -> Result<(), Failure> {
        self.lib.write_file("lucia", history::FILE, &serde_json::to_vec(&history)?, 0o644)?;
        self.history = history;
        Ok(())
    }

    fn link(&self, name: &str, release: &Digest) -> Result<(), Failure> {
        self.lib.write_symlink("lucia", name, &link_target(release))
    }

    /// Turns the directory that `stage-managed` left into a release.
    fn convert_staged_agent(&self) -> Result<(), Failure> {
        let (agent, spare) = (self.home.join(CURRENT), self.home.join(SPARE));
        remove_tree(&spare)?;
        if !agent.is_dir() || agent.is_symlink() {
            return Ok(());
        }
        let Some(staged) = read_staged_release(&agent)? else { return remove_tree(&agent) };
        self.add(&staged)?;
        self.link(SPARE, &staged.manifest().id)?;
        let dir = File::open(&self.home)?;
        // A plain rename cannot replace a directory with a link.
        renameat2(&dir, SPARE, &dir, CURRENT, RenameFlags::RENAME_EXCHANGE).or_failed(format!(
            "cannot replace {} with a link; move that directory away and try again",
            agent.display()
        ))?;
        dir.sync_all()?;
        remove_tree(&spare)
    }
}

/// Writes the program and `release.json` to a directory on the target.
///
/// # Errors
/// If a write fails.
pub fn write_release(target: &InstallTarget, dir: &str, release: &Release) -> Result<(), Failure> {
    // A starting agent compares inodes, so an identical program is left in place.
    if target.read(dir, PROGRAM)?.as_deref() != Some(release.program()) {
        target.write_file(dir, PROGRAM, release.program(), 0o755)?;
    }
    target.write_file(dir, MANIFEST, release.manifest_json(), 0o644)
}

/// Returns whether the target's agent is a link to a release, as opposed to a staged directory or nothing.
///
/// # Errors
/// If its directory cannot be used.
pub fn has_linked_agent(target: &InstallTarget) -> Result<bool, Failure> {
    let link = fs::read_link(target.ensure_dir("usr/lib/lucia")?.path().join(CURRENT));
    Ok(link.is_ok_and(|to| to.starts_with("releases")))
}

/// The link is relative, because the unit also exposes this tree under `/run/lucia/boot`.
fn link_target(release: &Digest) -> String {
    format!("releases/{release}")
}

/// Agents that predate packages have no `release.json`, and count as older than any package.
fn read_staged_release(dir: &Path) -> Result<Option<Release>, Failure> {
    let program = match fs::read(dir.join(PROGRAM)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.or_failed(format!("cannot read the agent in {}", dir.display()))?,
    };
    let id = program_release_id(&program)?;
    let manifest = match read_manifest_in(dir) {
        Some(manifest) => Manifest { id, number: manifest.version.number(), ..manifest },
        None => Manifest {
            number: 0,
            version: "0.0.0".parse()?,
            id,
            architecture: None,
            oldest_package: None,
            formats: [].into(),
        },
    };
    Ok(Some(Release::new(program, serde_json::to_vec(&manifest)?)?))
}

/// Removes a directory, or a link without following it.
fn remove_tree(path: &Path) -> Result<(), Failure> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.or_failed(format!("cannot remove {}", path.display())),
    }
}

#[cfg(test)]
mod tests;
