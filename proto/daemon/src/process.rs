//! Hardens a process before it reads a key: no core dumps, and no access from other processes of the same user.

#[cfg(target_os = "linux")]
use nix::sys::prctl;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// The kernel refused to protect this process.
#[derive(Debug, thiserror::Error)]
#[error("cannot {what}, so a key in memory could end up in a core dump; no key was read")]
pub struct HardeningError {
    /// What was refused.
    what: &'static str,
    source: nix::Error,
}

/// Disables core dumps and tracing by other processes. Call this before reading any key.
///
/// On macOS it disables only core dumps. There, the system decides who may attach a debugger.
///
/// # Errors
/// Fails if the kernel refuses. The agent then reads no key; the other programs, whose units also forbid core dumps,
/// continue.
pub fn disable_core_dumps_and_ptrace() -> Result<(), HardeningError> {
    #[cfg(target_os = "linux")]
    prctl::set_dumpable(false).map_err(|source| HardeningError { what: "make the process undumpable", source })?;
    // An undumpable process leaves no core whatever its limit; the limit still applies if that is undone. In our unit
    // it is already 0 (LimitCORE=) and the call itself is not allowed.
    if getrlimit(Resource::RLIMIT_CORE).is_ok_and(|limits| limits == (0, 0)) {
        return Ok(());
    }
    match setrlimit(Resource::RLIMIT_CORE, 0, 0) {
        Ok(()) | Err(nix::Error::EPERM) => Ok(()),
        Err(source) => Err(HardeningError { what: "set the core file limit to 0", source }),
    }
}

/// Permanently changes from root to a user, with that user's groups and `exchange`. `gid` is the primary group of a
/// user who has no entry in the user database.
///
/// Unlike a program that was started as that user, this process is never open to the user's other processes.
///
/// # Errors
/// The user database cannot be read, or the kernel refuses. The caller must then open nothing.
#[cfg(target_os = "linux")]
pub fn drop_root(uid: nix::unistd::Uid, gid: nix::unistd::Gid, exchange: nix::unistd::Gid) -> nix::Result<()> {
    use nix::unistd::{
        Uid, User, getgrouplist, getgroups, getresgid, getresuid, seteuid, setgroups, setresgid, setresuid,
    };

    let user = User::from_uid(uid)?;
    let gid = user.as_ref().map_or(gid, |user| user.gid);
    let mut groups = match user.map(|user| std::ffi::CString::new(user.name)) {
        Some(Ok(name)) => getgrouplist(&name, gid)?,
        _ => vec![gid],
    };
    if !groups.contains(&exchange) {
        groups.push(exchange);
    }
    groups.retain(|group| group.as_raw() != 0);
    setgroups(&groups)?;
    setresgid(gid, gid, gid)?;
    setresuid(uid, uid, uid)?;
    // A change of user resets this to the sysctl fs.suid_dumpable.
    prctl::set_dumpable(false)?;
    let (uids, gids) = (getresuid()?, getresgid()?);
    let is_dropped = [uids.real, uids.effective, uids.saved] == [uid; 3]
        && [gids.real, gids.effective, gids.saved] == [gid; 3]
        && getgroups()?.iter().all(|group| groups.contains(group))
        && seteuid(Uid::from_raw(0)).is_err();
    if is_dropped { Ok(()) } else { Err(nix::Error::EPERM) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_protected_process_leaves_no_core_file() {
        disable_core_dumps_and_ptrace().unwrap();
        assert_eq!(getrlimit(Resource::RLIMIT_CORE).unwrap(), (0, 0));
        #[cfg(target_os = "linux")]
        assert!(!prctl::get_dumpable().unwrap());
    }
}
