//! The directories under `/etc` that the agent writes to. Each is opened one component at a time from the root,
//! checking every component through its own descriptor and following no symlinks.

use lucia_durable::{DirError, DirRules, FileContents, FileName, FileRules, Owner, PrivateDir, ReadError};

use super::root::Root;

/// Every path component must be owned by root and not writable by others.
const RULES: DirRules = DirRules { mode: 0o755, owner: Owner::Us, group: None };

/// The fixed set of directories that the agent writes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EtcDir {
    /// sssd's configuration.
    Sssd,
    /// sshd's drop-ins.
    SshdConfig,
    /// Keys that sshd accepts in addition to the users' own.
    AuthorizedKeys,
}

impl EtcDir {
    /// Every directory.
    pub const ALL: [Self; 3] = [Self::Sssd, Self::SshdConfig, Self::AuthorizedKeys];

    /// Returns the directory's path on a node.
    #[must_use]
    pub const fn path(self) -> &'static str {
        match self {
            Self::Sssd => "/etc/sssd",
            Self::SshdConfig => "/etc/ssh/sshd_config.d",
            Self::AuthorizedKeys => "/etc/ssh/lucia-authorized-keys",
        }
    }

    /// Returns how an operator can create the directory if it is missing.
    #[must_use]
    pub const fn creation_hint(self) -> &'static str {
        match self {
            Self::Sssd => "install sssd-ldap, libnss-sss and libpam-sss, then run `systemctl restart lucia-node-agent`",
            Self::SshdConfig => "install openssh-server, then run `systemctl restart lucia-node-agent`",
            Self::AuthorizedKeys => "run `systemctl restart lucia-node-agent`",
        }
    }

    /// Opens the directory.
    ///
    /// # Errors
    /// [`DirError`]: it is missing, or a part of the way is a link, another user's, or open to others.
    pub fn open(self, root: &Root) -> Result<PrivateDir, DirError> {
        open_checked(root, self.path(), RULES)
    }
}

fn open_checked(root: &Root, path: &str, last_rules: DirRules) -> Result<PrivateDir, DirError> {
    let mut at = PrivateDir::open(root.path(), RULES)?;
    let mut parts = path.split('/').skip(1).peekable();
    while let Some(part) = parts.next() {
        // These are all constants of this file and valid file names.
        let name = FileName::new(part).map_err(|_| DirError::Missing { path: part.into() })?;
        at = at.subdir(&name, if parts.peek().is_some() { RULES } else { last_rules })?;
    }
    Ok(at)
}

/// Resets a mode with which sshd could not read the keys, or would accept keys that the agent refuses to touch. A
/// directory that others can write to stays as it is: sshd refuses it too, and a person must look at what is in it.
///
/// # Errors
/// [`DirError`]: as [`EtcDir::open`], or the mode cannot be set.
pub fn repair_key_dir_mode(root: &Root) -> Result<(), DirError> {
    let any_special_bits = DirRules { mode: 0o7000 | RULES.mode, ..RULES };
    open_checked(root, EtcDir::AuthorizedKeys.path(), any_special_bits)?.set_mode(RULES.mode)
}

/// Opens `/etc/lucia` with the same checks, since it defines what the agent may do.
///
/// # Errors
/// [`DirError`]: it is missing, or a part of the way is a link, another user's, or open to others.
pub fn open_settings_dir(root: &Root) -> Result<PrivateDir, DirError> {
    open_checked(root, "/etc/lucia", RULES)
}

/// Reads a file that the agent wrote, if it exists. Rejects anything else at that path.
///
/// # Errors
/// [`ReadError`]: a link, a second name, another user's, too open, too long.
pub fn read_managed_file(
    dir: &PrivateDir,
    name: &FileName,
    max_bytes: u64,
    max_mode: u32,
) -> Result<Option<Vec<u8>>, ReadError> {
    dir.read(name, max_bytes, FileRules { mode: max_mode, owner: Owner::Us }).map(FileContents::into_bytes)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;
    use crate::host::scratch::Scratch;

    fn scratch_with_dirs() -> Scratch {
        let scratch = Scratch::new();
        for dir in EtcDir::ALL {
            fs::create_dir_all(scratch.root().join(dir.path())).unwrap();
        }
        scratch
    }

    #[test]
    fn every_path_component_must_be_private() {
        for dir in EtcDir::ALL {
            let path = dir.path();
            let parts: Vec<_> = path.match_indices('/').skip(1).map(|(at, _)| &path[..at]).chain([path]).collect();
            for part in parts {
                let scratch = scratch_with_dirs();
                assert!(dir.open(&scratch.root()).is_ok());
                let at = scratch.root().join(part);
                for mode in [0o777, 0o775, 0o1777, 0o2775] {
                    fs::set_permissions(&at, fs::Permissions::from_mode(mode)).unwrap();
                    assert!(matches!(dir.open(&scratch.root()), Err(DirError::Refused { .. })), "{part} {mode:o}");
                }
                fs::set_permissions(&at, fs::Permissions::from_mode(0o755)).unwrap();
                // The same directory reached through a symlink is rejected.
                fs::rename(&at, scratch.root().join("elsewhere")).unwrap();
                symlink(scratch.root().join("elsewhere"), &at).unwrap();
                assert!(matches!(dir.open(&scratch.root()), Err(DirError::Refused { .. })), "{part} is a link");
                fs::remove_file(&at).unwrap();
                assert!(matches!(dir.open(&scratch.root()), Err(DirError::Missing { .. })), "{part} is gone");
                fs::write(&at, "").unwrap();
                assert!(matches!(dir.open(&scratch.root()), Err(DirError::Refused { .. })), "{part} is a file");
            }
        }
    }

    mod system {
        use super::*;

        #[test]
        fn every_path_component_must_be_roots() {
            for dir in EtcDir::ALL {
                for part in std::path::Path::new(dir.path()).ancestors().filter(|part| part.file_name().is_some()) {
                    let scratch = scratch_with_dirs();
                    std::os::unix::fs::chown(scratch.root().join(part.to_str().unwrap()), Some(1000), None).unwrap();
                    assert!(matches!(dir.open(&scratch.root()), Err(DirError::Refused { .. })), "{part:?}");
                }
            }
        }
    }
}
