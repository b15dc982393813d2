//! Agent releases: `/usr/lib/lucia/releases/<id>/`, with the link `agent` to the current one and `former` to the
//! previous one.
//!
//! dpkg deletes a package's old files before the new postinst runs, so it owns none of this. A release is complete and
//! on disk before a single rename activates it, so there is an agent to start after any power failure.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::Duration;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::FileLock;
use lucia_proto::base::digest::Digest;
use lucia_proto::pki::release::release_id;
use nix::fcntl::{RenameFlags, renameat2};
use serde::{Deserialize, Serialize};

use super::target::InstallTarget;
use crate::host::root::Root;

const PROGRAM: &str = "lucia-node-agent";
const MANIFEST: &str = "release.json";
const CURRENT: &str = "agent";
const FORMER: &str = "former";
/// The new link before an exchange, and the old directory after it.
const SPARE: &str = "agent.exchange";

/// `release.json`. Unknown members are ignored: an older package must still read the number of a later release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// Orders releases: version 1.2.3 has 1002003.
    pub number: u64,
    /// The version shown to people.
    pub version: String,
    /// The [`release_id`] of its files, excluding `release.json`.
    pub id: Digest,
}

/// What [`adopt_unless_older`] did.
#[derive(Debug, PartialEq, Eq)]
pub enum Adoption {
    /// The package's release is now current.
    Current(Release),
    /// A newer release remains current.
    Superseded {
        /// The package's release.
        offered: Release,
        /// The release that remains current.
        current: Release,
    },
}

impl Release {
    /// Describes a program.
    ///
    /// # Errors
    /// If the version does not begin with three numbers below 1000.
    pub fn from_program(program: &[u8], version: &str) -> Result<Self, Failure> {
        let mut parts = version.split(['.', '+', '~', '-']).map(|part| part.parse::<u64>().ok().filter(|n| *n < 1000));
        let number = (0..3).try_fold(0, |number, _| Some(number * 1000 + parts.next()??));
        let number = number.ok_or_else(|| Failure::new(format!("invalid version {version:?}; use one like 1.2.3")))?;
        Ok(Self { number, version: version.to_owned(), id: compute_release_id(program)? })
    }

    /// Writes the program and `release.json` to a directory on the target.
    pub(super) fn write_to_target(&self, target: &InstallTarget, dir: &str, program: &[u8]) -> Result<(), Failure> {
        // A starting agent compares inodes, so an identical program is left in place.
        if target.read(dir, PROGRAM)?.as_deref() != Some(program) {
            target.write_file(dir, PROGRAM, program, 0o755)?;
        }
        target.write_file(dir, MANIFEST, &serde_json::to_vec(self)?, 0o644)
    }

    /// The link is relative, because the unit also exposes this tree under `/run/lucia/boot`.
    fn relative_link_target(&self) -> String {
        format!("releases/{}", self.id)
    }

    fn read(dir: &Path) -> Result<Self, Failure> {
        Ok(serde_json::from_slice(&fs::read(dir.join(MANIFEST))?)?)
    }
}

fn compute_release_id(program: &[u8]) -> Result<Digest, Failure> {
    Ok(release_id(&BTreeMap::from([(PROGRAM.parse()?, Digest::of(program))]))?)
}

pub(super) fn has_packaged_agent(target: &InstallTarget) -> Result<bool, Failure> {
    let link = fs::read_link(target.ensure_dir("usr/lib/lucia")?.path().join(CURRENT));
    Ok(link.is_ok_and(|to| to.starts_with("releases")))
}

/// Makes the release in `package` current, unless a newer one is. Safe to repeat after any interruption.
///
/// # Errors
/// If the package is damaged or a write fails. Any existing agent remains intact.
pub fn adopt_unless_older(root: &Root, package: &Path) -> Result<Adoption, Failure> {
    let (offered, program) = read_packaged_release(package)
        .or_failed(format!("{} is not a valid release; reinstall lucia-node-agent", package.display()))?;
    let lib = InstallTarget::open(&root.join("usr/lib"))?;
    let home = lib.ensure_dir("lucia")?.path().to_owned();
    let _lock = lock_releases(&home).or_failed(format!("cannot lock {}", home.display()))?;
    let store = |release: &Release, program: &[u8]| {
        release.write_to_target(&lib, &format!("lucia/{}", release.relative_link_target()), program)
    };

    let agent = home.join(CURRENT);
    remove_tree(&home.join(SPARE))?;
    if agent.is_dir() && !agent.is_symlink() {
        if let Some((staged, program)) = read_staged_release(&agent)? {
            store(&staged, &program)?;
            lib.write_symlink("lucia", SPARE, &staged.relative_link_target())?;
            let dir = File::open(&home)?;
            // A plain rename cannot replace a directory with a link.
            renameat2(&dir, SPARE, &dir, CURRENT, RenameFlags::RENAME_EXCHANGE).or_failed(format!(
                "cannot replace {} with a link; move that directory away and try again",
                agent.display()
            ))?;
            dir.sync_all()?;
            remove_tree(&home.join(SPARE))?;
        } else {
            remove_tree(&agent)?;
        }
    }

    let current = Release::read(&agent).ok().filter(|_| agent.join(PROGRAM).is_file());
    if let Some(current) = current.clone().filter(|current| current.number > offered.number) {
        return Ok(Adoption::Superseded { offered, current });
    }
    store(&offered, &program)?;
    if let Some(former) = current.filter(|current| current.id != offered.id) {
        lib.write_symlink("lucia", FORMER, &former.relative_link_target())?;
    }
    lib.write_symlink("lucia", CURRENT, &offered.relative_link_target())?;
    remove_unlinked_releases(&home)?;
    Ok(Adoption::Current(offered))
}

/// One `adopt` at a time, or one could prune what the other is about to link.
fn lock_releases(releases_home: &Path) -> io::Result<FileLock> {
    FileLock::acquire(&releases_home.join(".lock"), Duration::from_secs(60))
}

fn read_packaged_release(package: &Path) -> Result<(Release, Vec<u8>), Failure> {
    let (release, program) = (Release::read(package)?, fs::read(package.join(PROGRAM))?);
    if compute_release_id(&program)? != release.id {
        return Err(Failure::new("the program does not match the id in release.json"));
    }
    Ok((release, program))
}

/// Reads what `stage-managed` left. Agents that predate packages have no `release.json` and count as older than any
/// package.
fn read_staged_release(dir: &Path) -> Result<Option<(Release, Vec<u8>)>, Failure> {
    let program = match fs::read(dir.join(PROGRAM)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.or_failed(format!("cannot read the agent in {}", dir.display()))?,
    };
    let version = Release::read(dir).map_or_else(|_| "0.0.0".to_owned(), |release| release.version);
    Ok(Some((Release::from_program(&program, &version)?, program)))
}

fn remove_unlinked_releases(releases_home: &Path) -> Result<(), Failure> {
    let linked =
        [CURRENT, FORMER].map(|link| fs::read_link(releases_home.join(link)).ok().map(|to| releases_home.join(to)));
    for entry in fs::read_dir(releases_home.join("releases"))? {
        let path = entry?.path();
        if path.is_dir() && !linked.iter().flatten().any(|target| *target == path) {
            remove_tree(&path)?;
        }
    }
    Ok(())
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
