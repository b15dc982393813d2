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

#[cfg(test)]
mod tests {
    use super::*;

    // spec: AG-2, SD-242
    #[test]
    fn a_protected_process_leaves_no_core_file() {
        disable_core_dumps_and_ptrace().unwrap();
        assert_eq!(getrlimit(Resource::RLIMIT_CORE).unwrap(), (0, 0));
        #[cfg(target_os = "linux")]
        assert!(!prctl::get_dumpable().unwrap());
    }
}
