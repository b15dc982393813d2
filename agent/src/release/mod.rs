//! Releases of the agent, and the trial that each new one must pass.
//!
//! ```text
//! /usr/lib/lucia/package/        what dpkg owns; it never runs as the daemon
//!                releases/<id>/  a program and its release.json
//!                agent           link: the release that runs
//!                former          link: the confirmed release before it
//!                watcher         link, only during an update: the release that decides
//!                updates.json    the last trials and their verdicts
//! ```
//!
//! | module | holds |
//! |---|---|
//! | [`history`] | `updates.json` |
//! | [`report`] | what an agent on trial tells the watcher |
//! | [`store`] | every change to that directory |
//! | [`monitor`] | the verdict, as a pure decision |
//! | [`watch`] | `lucia-agent-watch.service`, which observes the agent and acts on the verdict |
//!
//! Different versions write and read these files, so all of them ignore unknown members.

pub mod history;
pub mod monitor;
pub mod report;
pub mod store;
pub mod watch;

use std::fs;
use std::path::Path;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::pki::manifest::{MANIFEST, Manifest, PROGRAM, Release, ReleaseVersion, program_release_id};

use crate::host::read_bytes;
use crate::host::root::{RELEASES_HOME, Root};
use crate::host::state::StateFile;

/// The link to the release that runs.
pub const CURRENT: &str = "agent";
/// The link to the confirmed release before it.
pub const FORMER: &str = "former";
/// The link to the release that watches a trial.
pub const WATCHER: &str = "watcher";
/// The directory that dpkg owns.
pub const PACKAGE: &str = "package";

/// The oldest package whose units this program runs with. Raise it when the program needs a change in one of them.
const OLDEST_PACKAGE: &str = "0.4.0";
/// The first version that carries out `update-agent`, and so the oldest that can have staged a node which does.
pub const FIRST_WITH_UPDATES: &str = "0.4.0";

/// Returns Debian's name for the architecture that this program runs on.
#[must_use]
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Returns the release of `program`, which is a build of this source code.
///
/// # Errors
/// If the version is invalid.
pub fn describe_own_program(program: Vec<u8>, version: &str) -> Result<Release, Failure> {
    let version: ReleaseVersion = version.parse().or_failed(format!("invalid version {version:?}"))?;
    let versioned = StateFile::ALL.iter().filter(|file| file.newest_format() > 1);
    let manifest = Manifest {
        number: version.number(),
        version,
        id: program_release_id(&program)?,
        architecture: architecture().parse().ok(),
        oldest_package: Some(OLDEST_PACKAGE.parse()?),
        formats: versioned.map(|file| (file.as_str().to_owned(), file.newest_format())).collect(),
    };
    Ok(Release::new(program, serde_json::to_vec(&manifest)?)?)
}

/// Reads the release in a directory.
///
/// # Errors
/// If a file is missing, or they do not belong together.
pub fn read_release(dir: &Path) -> Result<Release, Failure> {
    Ok(Release::new(fs::read(dir.join(PROGRAM))?, fs::read(dir.join(MANIFEST))?)?)
}

/// Reads the manifest of one of the links, or of [`PACKAGE`].
#[must_use]
pub fn read_manifest(root: &Root, name: &str) -> Option<Manifest> {
    read_manifest_in(&root.join(RELEASES_HOME).join(name))
}

fn read_manifest_in(dir: &Path) -> Option<Manifest> {
    Manifest::parse(&read_bytes(&dir.join(MANIFEST), 16 * 1024).ok()?).ok()
}

/// Returns whether an update has begun and the watcher has not finished with it.
#[must_use]
pub fn has_watcher_link(root: &Root) -> bool {
    root.join(RELEASES_HOME).join(WATCHER).is_symlink()
}

/// Like [`has_watcher_link`], but only from the switch on. Before it, the link names [`CURRENT`].
fn is_past_switch(root: &Root) -> bool {
    fs::read_link(root.join(RELEASES_HOME).join(WATCHER)).is_ok_and(|target| target != Path::new(CURRENT))
}

/// Returns whether `orders.json` may be written in this format. During a trial, the former release must be able to read
/// it, because a rollback changes the program and never the state. That lasts beyond the verdict, until the watcher has
/// restarted the agent.
#[must_use]
pub fn may_write_orders_format(root: &Root, format: u64) -> bool {
    if !is_past_switch(root) {
        return true;
    }
    read_manifest(root, FORMER)
        .is_none_or(|former| format <= former.formats.get(StateFile::Orders.as_str()).copied().unwrap_or(1))
}
