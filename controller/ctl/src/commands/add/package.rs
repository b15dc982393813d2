//! The agent's package. It comes from this computer, never from the controller.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

use crate::input::{InputError, invalid_file_error};
use crate::ssh::quote_last_lines;

const PACKAGE: &str = "lucia-node-agent";
/// How every `.deb` begins.
const MAGIC: &[u8] = b"!<arch>\ndebian-binary";

/// Those that the agent is built for, as dpkg names them.
pub(super) const ARCHITECTURES: [&str; 2] = ["amd64", "arm64"];

/// A package, or what apt said.
type Download = Result<Arc<[u8]>, String>;

pub(super) enum AgentPackage {
    /// The user vouches for this file.
    File(Arc<[u8]>),
    /// apt checks each against its repository's signature. It is asked once, and only for what a host needs.
    Apt(Mutex<BTreeMap<&'static str, Download>>),
}

impl AgentPackage {
    pub(super) fn new(file: Option<&Path>) -> Result<Self, InputError> {
        let Some(file) = file else { return Ok(Self::Apt(Mutex::default())) };
        match fs::read(file).map_err(|error| invalid_file_error(file, error))? {
            bytes if bytes.starts_with(MAGIC) => Ok(Self::File(bytes.into())),
            _ => Err(invalid_file_error(file, format!("not a Debian package; give {PACKAGE}_VERSION_ARCH.deb"))),
        }
    }

    pub(super) fn for_architecture(&self, architecture: &'static str) -> Download {
        match self {
            Self::File(bytes) => Ok(Arc::clone(bytes)),
            Self::Apt(downloads) => {
                let mut downloads = downloads.lock().unwrap_or_else(PoisonError::into_inner);
                let download = || download(architecture).map_err(|error| quote_last_lines(&error.to_string()));
                downloads.entry(architecture).or_insert_with(download).clone()
            }
        }
    }
}

fn download(architecture: &str) -> std::io::Result<Arc<[u8]>> {
    let dir = nix::unistd::mkdtemp(&std::env::temp_dir().join("luciactl-XXXXXX"))?;
    #[expect(clippy::disallowed_methods, reason = "apt knows the repository and its key")]
    let mut apt = Command::new("apt-get");
    // The architecture may be foreign to this computer, whose cache must not learn of it.
    apt.arg(format!("-oAPT::Architectures::={architecture}"));
    apt.args(["-oDir::Cache::pkgcache=", "-oDir::Cache::srcpkgcache=", "-qq", "download"]);
    apt.arg(format!("{PACKAGE}:{architecture}")).current_dir(&dir).stdin(Stdio::null());
    let downloaded = apt.output().and_then(|output| match fs::read_dir(&dir)?.next() {
        Some(entry) if output.status.success() => Ok(fs::read(entry?.path())?.into()),
        _ => Err(std::io::Error::other(String::from_utf8_lossy(&output.stderr))),
    });
    fs::remove_dir_all(&dir).and(downloaded)
}
