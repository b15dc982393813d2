//! Ownership and permission rules for directories and files, all checked on the open descriptor.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

use nix::sys::stat::SFlag;

/// Permission bits, with setuid, setgid and sticky.
pub(crate) const PERMISSIONS: u32 = 0o7777;

/// Makes new entries inherit the directory's group. It grants no access, and `mkdir` and `tar` pass it on to new directories.
const SETGID: u32 = 0o2000;

/// Who must own a directory or file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The user this process runs as.
    Us,
    /// Another user, by uid, as when the worker reads the controller's files.
    Uid(u32),
    /// Root, or this user if root did not create the directories. For directories that only contain others.
    RootOr(u32),
}

/// Requirements that a directory must meet before anything in it is trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirRules {
    /// The most permissive mode allowed, such as 0o700 or 0o2750. Directories that we create get exactly this mode.
    /// The setgid bit is always allowed.
    pub mode: u32,
    /// The required owner.
    pub owner: Owner,
    /// The required group; `None` accepts any.
    pub group: Option<u32>,
}

impl DirRules {
    /// Mode 0700, owned by us.
    #[must_use]
    pub const fn private() -> Self {
        Self { mode: 0o700, owner: Owner::Us, group: None }
    }
}

/// Requirements that a file must meet before it is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileRules {
    /// The most permissive mode allowed, such as 0o600 or 0o640.
    pub mode: u32,
    /// The required owner.
    pub owner: Owner,
}

impl FileRules {
    /// Mode 0600, owned by us.
    #[must_use]
    pub const fn private() -> Self {
        Self { mode: 0o600, owner: Owner::Us }
    }
}

/// The rule that a directory or file violates. The wrapping error gives the path.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RuleBreach {
    /// Not a directory, or not a regular file.
    #[error("it is a {got} but must be a {want}; find out who put it there, then move it away")]
    Kind {
        /// The expected type.
        want: &'static str,
        /// The actual type.
        got: &'static str,
    },
    /// Not owned by the current user. The message does not suggest a chown, since the caller may be the wrong user.
    #[error(
        "it belongs to uid {got}, but this program runs as uid {us}; run the program as the directory's owner, or if \
         it already does, find out who changed the ownership"
    )]
    NotOurs {
        /// The user of this process.
        us: u32,
        /// The actual owner.
        got: u32,
    },
    /// Wrong owner.
    #[error("it belongs to uid {got} but must belong to uid {want}; find out why, then `chown {want}` it")]
    Owner {
        /// The expected owner.
        want: u32,
        /// The actual owner.
        got: u32,
    },
    /// Owned by neither root nor the one allowed user.
    #[error(
        "it belongs to uid {got} but must belong to root or uid {want}; find out why, then restore the installed \
         ownership (systemd-tmpfiles --create)"
    )]
    NotRoots {
        /// The allowed user.
        want: u32,
        /// The actual owner.
        got: u32,
    },
    /// Wrong group.
    #[error("it belongs to gid {got} but must belong to gid {want}; find out why, then `chgrp {want}` it")]
    Group {
        /// The expected group.
        want: u32,
        /// The actual group.
        got: u32,
    },
    /// More permissive than allowed or, for a new directory, not the mode that was set.
    // chmod clears the setgid bit of a directory only if the mode has five digits.
    #[error(
        "its mode is {got:04o} but must be {want:04o}; find out who had access, then `chmod {want:0digits$o}` it",
        digits = if got & !want & 0o6000 == 0 { 4 } else { 5 }
    )]
    Mode {
        /// The expected mode.
        want: u32,
        /// The actual mode.
        got: u32,
    },
    /// The file has more than one hard link.
    #[error("it has {links} hard links but must have one; find the others with `find -samefile` and remove them")]
    Links {
        /// The link count.
        links: u64,
    },
}

impl Owner {
    pub(crate) fn check_uid(self, got: u32) -> Result<(), RuleBreach> {
        let us = nix::unistd::geteuid().as_raw();
        match self {
            Self::Us if got != us => Err(RuleBreach::NotOurs { us, got }),
            Self::Uid(want) if got != want => Err(RuleBreach::Owner { want, got }),
            Self::RootOr(want) if got != want && got != 0 => Err(RuleBreach::NotRoots { want, got }),
            Self::Us | Self::Uid(_) | Self::RootOr(_) => Ok(()),
        }
    }
}

impl DirRules {
    pub(crate) fn check(&self, metadata: &Metadata) -> Result<(), RuleBreach> {
        check_file_type("directory", SFlag::S_IFDIR, metadata.mode())?;
        self.owner.check_uid(metadata.uid())?;
        check_mode_at_most(self.mode, metadata.mode() & !SETGID).map_err(|_| self.mode_breach(metadata))?;
        match self.group {
            Some(want) if metadata.gid() != want => Err(RuleBreach::Group { want, got: metadata.gid() }),
            _ => Ok(()),
        }
    }

    /// Like [`DirRules::check`], for a directory that `create` is about to give its group.
    pub(crate) fn check_before_chmod(&self, metadata: &Metadata) -> Result<(), RuleBreach> {
        Self { group: None, ..*self }.check(metadata)
    }

    /// Checks for an exact match, not merely a mode that is at least as strict.
    pub(crate) fn check_exact(&self, metadata: &Metadata) -> Result<(), RuleBreach> {
        self.check(metadata)?;
        if metadata.mode() & PERMISSIONS == self.mode { Ok(()) } else { Err(self.mode_breach(metadata)) }
    }

    fn mode_breach(&self, metadata: &Metadata) -> RuleBreach {
        RuleBreach::Mode { want: self.mode, got: metadata.mode() & PERMISSIONS }
    }
}

impl FileRules {
    pub(crate) fn check(&self, metadata: &Metadata) -> Result<(), RuleBreach> {
        check_regular_file(metadata.mode())?;
        // Zero links is fine: the file was replaced after we opened it and is the complete old version.
        if metadata.nlink() > 1 {
            return Err(RuleBreach::Links { links: metadata.nlink() });
        }
        self.owner.check_uid(metadata.uid())?;
        check_mode_at_most(self.mode, metadata.mode())
    }
}

pub(crate) fn check_regular_file(mode: u32) -> Result<(), RuleBreach> {
    check_file_type("regular file", SFlag::S_IFREG, mode)
}

fn check_file_type(want: &'static str, flag: SFlag, mode: u32) -> Result<(), RuleBreach> {
    let kind = SFlag::from_bits_truncate(mode & SFlag::S_IFMT.bits());
    if kind == flag { Ok(()) } else { Err(RuleBreach::Kind { want, got: file_type_name(kind) }) }
}

fn check_mode_at_most(want: u32, mode: u32) -> Result<(), RuleBreach> {
    let got = mode & PERMISSIONS;
    if got & !want == 0 { Ok(()) } else { Err(RuleBreach::Mode { want, got }) }
}

fn file_type_name(kind: SFlag) -> &'static str {
    match kind {
        SFlag::S_IFREG => "regular file",
        SFlag::S_IFDIR => "directory",
        SFlag::S_IFLNK => "symbolic link",
        SFlag::S_IFIFO => "FIFO",
        SFlag::S_IFSOCK => "socket",
        SFlag::S_IFCHR => "character device",
        SFlag::S_IFBLK => "block device",
        _ => "file of unknown type",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mode_may_be_narrower_never_wider() {
        for (want, got, fine) in [
            (0o600, 0o600, true),
            (0o600, 0o400, true),
            (0o640, 0o600, true),
            (0o600, 0o640, false),
            (0o600, 0o604, false),
            (0o600, 0o4600, false),
            (0o700, 0o2700, false),
            (0o2750, 0o750, true),
            (0o2750, 0o2770, false),
        ] {
            assert_eq!(check_mode_at_most(want, 0o100_000 | got).is_ok(), fine, "{want:o} {got:o}");
        }
    }

    #[test]
    fn owner_rules_allow_root_only_when_specified() {
        let us = nix::unistd::geteuid().as_raw();
        let (one, other) = (us + 1000, us + 2000);
        assert_eq!(Owner::RootOr(one).check_uid(0), Ok(()));
        assert_eq!(Owner::RootOr(one).check_uid(one), Ok(()));
        assert_eq!(Owner::RootOr(one).check_uid(other), Err(RuleBreach::NotRoots { want: one, got: other }));
        assert_eq!(Owner::Uid(one).check_uid(one), Ok(()));
        assert_eq!(Owner::Uid(one).check_uid(other), Err(RuleBreach::Owner { want: one, got: other }));
        assert_eq!(Owner::Us.check_uid(us), Ok(()));
        let breach = Owner::Us.check_uid(other).unwrap_err();
        assert_eq!(breach, RuleBreach::NotOurs { us, got: other });
        assert!(!breach.to_string().contains("chown"));
    }

    #[test]
    fn each_file_type_has_a_distinct_name() {
        let kinds = [0o100_000, 0o040_000, 0o120_000, 0o010_000, 0o140_000, 0o020_000, 0o060_000, 0];
        let words = kinds.map(|bits| file_type_name(SFlag::from_bits_truncate(bits)));
        assert_eq!(words.iter().collect::<std::collections::BTreeSet<_>>().len(), kinds.len(), "{words:?}");
    }
}
