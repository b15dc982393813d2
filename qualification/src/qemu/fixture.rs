//! The directory that holds all of the harness's files. A marker with the directory's own path proves that it is one.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use crate::packages::Suite;

const MARKER: &str = ".lucia-fixture";
/// The last file that `make qualify-setup` writes.
pub(super) const LIVE_MEDIUM: &str = "live.img";

/// Why a directory must not be used. Nothing was written.
#[derive(Debug, thiserror::Error)]
pub enum NotAFixture {
    /// It has no marker.
    #[error("{0} is not a fixture. Create one with: make qualify-setup FIXTURE=DIR")]
    Unmarked(PathBuf),
    /// Its marker names another directory.
    #[error("the marker in {0} was copied or moved from another path. Run make qualify-setup on a new directory")]
    Copied(PathBuf),
    /// It has files that are not ours.
    #[error("{0} is not empty. Give make qualify-setup a new or empty directory")]
    NotEmpty(PathBuf),
    /// It cannot be created or marked.
    #[error("cannot create the fixture {0}")]
    Create(PathBuf, #[source] io::Error),
}

/// A directory that `make qualify-setup` has marked.
#[derive(Debug)]
pub struct Fixture(PathBuf);

impl Fixture {
    /// Opens a fixture, and writes nothing.
    pub fn open(dir: &Path) -> Result<Self, NotAFixture> {
        let unmarked = |_| NotAFixture::Unmarked(dir.to_owned());
        let path = fs::canonicalize(dir).map_err(unmarked)?;
        if fs::read(path.join(MARKER)).map_err(unmarked)? != path.as_os_str().as_bytes() {
            return Err(NotAFixture::Copied(dir.to_owned()));
        }
        Ok(Self(path))
    }

    /// Marks a new or empty directory, or opens one that is already marked.
    pub fn create(dir: &Path) -> Result<Self, NotAFixture> {
        if dir.join(MARKER).exists() {
            return Self::open(dir);
        }
        let failed = |error| NotAFixture::Create(dir.to_owned(), error);
        fs::create_dir_all(dir).map_err(failed)?;
        if fs::read_dir(dir).map_err(failed)?.next().is_some() {
            return Err(NotAFixture::NotEmpty(dir.to_owned()));
        }
        let path = fs::canonicalize(dir).map_err(failed)?;
        let marker = fs::File::create_new(path.join(MARKER));
        marker.and_then(|mut marker| marker.write_all(path.as_os_str().as_bytes())).map_err(failed)?;
        Ok(Self(path))
    }

    pub(super) fn require_set_up(&self) -> io::Result<()> {
        let fix = format!("the fixture is incomplete. Run: make qualify-setup FIXTURE={}", self.0.display());
        self.join(LIVE_MEDIUM).exists().then_some(()).ok_or_else(|| io::Error::other(fix))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    pub(super) fn join(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub(super) fn step_dir(&self, step: &str) -> PathBuf {
        self.0.join("steps").join(step)
    }

    pub(super) fn installed_disk(&self, suite: Suite) -> PathBuf {
        self.0.join(match suite {
            Suite::Bookworm => "debian-12.qcow2",
            Suite::Trixie => "debian-13.qcow2",
        })
    }
}
