//! Files with credentials, which no other user may read or change.

use std::fs::{File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::text_file;
use nix::unistd::{User, getegid, geteuid};

/// The service's user, group and unit.
pub(crate) const USER: &str = "lucia-connector";
const PRIVATE_FILE_MAX: u64 = 256 * 1024;
/// What the unit's `PrivateTmp` and `ProtectHome` hide.
const HIDDEN_DIRS: [&str; 5] = ["/tmp", "/var/tmp", "/home", "/root", "/run/user"];

fn permission_advice(path: &Path) -> String {
    format!("Run: sudo chown root:{USER} {0} && sudo chmod 640 {0}", path.display())
}

/// Advises a copy in `/etc/lucia` that replaces no other file.
fn unreachable_file(path: &Path) -> Failure {
    let name = path.file_name().unwrap_or_default().display();
    let numbered = (2..100).map(|number| format!("/etc/lucia/{number}-{name}"));
    let mut copies = std::iter::once(format!("/etc/lucia/{name}")).chain(numbered);
    let (path, copy) = (path.display(), copies.find(|copy| !Path::new(copy).exists()).unwrap_or_default());
    Failure::new(format!(
        "the service cannot enter the directory of {path}. Copy it, and use {copy} instead. Run: sudo install -m 640 -g \
         {USER} {path} {copy}"
    ))
}

/// Refuses a file that `check-config` could read, with the service's user, but the service's sandbox hides.
pub(super) fn require_visible(path: &Path) -> Result<(), Failure> {
    let is_service = || User::from_name(USER).is_ok_and(|user| user.is_some_and(|user| user.uid == geteuid()));
    if HIDDEN_DIRS.iter().any(|dir| path.starts_with(dir)) && is_service() {
        Err(unreachable_file(path))
    } else {
        Ok(())
    }
}

pub(super) fn read_bounded(path: &Path, max: u64) -> Result<(Vec<u8>, Metadata), Failure> {
    // A password that was typed in place of its file's name must not be printed.
    if !path.is_absolute() {
        return Err(Failure::new("it must be an absolute path"));
    }
    if path.metadata().is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied) {
        return Err(unreachable_file(path));
    }
    let read = || {
        let file = File::options().read(true).custom_flags(nix::libc::O_NONBLOCK).open(path)?;
        let (metadata, mut bytes) = (file.metadata()?, Vec::new());
        if !metadata.is_file() || metadata.len() > max {
            return Err(io::Error::other("it is not a small, regular file"));
        }
        file.take(max).read_to_end(&mut bytes).map(|_| (bytes, metadata))
    };
    read().map_err(|error| {
        let advice = match error.kind() {
            io::ErrorKind::PermissionDenied => format!(". {}", permission_advice(path)),
            io::ErrorKind::NotFound => ". Create it, or correct the path".to_owned(),
            _ => String::new(),
        };
        Failure::new(format!("cannot read {}: {error}{advice}", path.display()))
    })
}

/// Reads a file that only root, this user and this user's own group can read.
pub(super) fn read_private(path: &Path) -> Result<String, Failure> {
    let (bytes, metadata) = read_bounded(path, PRIVATE_FILE_MAX)?;
    let is_open_to_group = metadata.mode() & 0o070 != 0 && ![0, getegid().as_raw()].contains(&metadata.gid());
    if metadata.mode() & 0o007 != 0 || is_open_to_group || ![0, geteuid().as_raw()].contains(&metadata.uid()) {
        return Err(Failure::new(format!("other users can read {}. {}", path.display(), permission_advice(path))));
    }
    text_file::decode(&bytes).or_failed(path.display().to_string())
}

/// Like [`read_private`], without the white space around its lines.
pub(super) fn read_secret(path: &Path) -> Result<String, Failure> {
    trim_secret(path, &read_private(path)?)
}

pub(super) fn trim_secret(path: &Path, text: &str) -> Result<String, Failure> {
    match text_file::trim_lines(text).trim_end() {
        "" => Err(Failure::new(format!("{} is empty", path.display()))),
        secret => Ok(secret.to_owned()),
    }
}
