//! Seals a secret with the machine's TPM 2.0, by having PID 1 run systemd-creds(1).
//!
//! It uses no PIN and no PCR that a boot measures into, so that a firmware or kernel update does not lock the node out. The secret travels only through pipes.

use std::path::{Path, PathBuf};

use lucia_daemon::failure::Failure;
use thiserror::Error;
use zeroize::Zeroizing;

use crate::host::error_chain;
use crate::systemd::Program;
use crate::systemd::dbus::Systemd;

/// systemd loads these only when it needs them, so its package does not depend on them.
const LIBRARIES: [&str; 4] = ["libtss2-esys.so.0", "libtss2-mu.so.0", "libtss2-rc.so.0", "libtss2-tcti-device.so.0"];
/// Debian 12's systemd seals without PCRs, and then refuses the result as "PCR bank invalid".
const NEEDS_A_PCR: u32 = 252;
const TPM_CLASS: &str = "/sys/class/tpmrm";

/// Why the TPM did not seal or unseal.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum TpmError {
    /// The kernel has found none.
    #[error("this machine has no TPM 2.0")]
    Missing,
    /// systemd cannot talk to it.
    #[error("the TPM libraries are not installed")]
    NoLibraries,
    /// Its protection against guessing has locked it.
    #[error("the TPM is locked, which happens after several power cuts in a row")]
    Locked,
    /// It has answered with another error.
    #[error("systemd-creds failed: {0}")]
    Refused(String),
    /// The program did not start, or did not get an answer in time.
    #[error("systemd-creds did not finish: {0}")]
    NotRun(String),
}

impl TpmError {
    /// Returns how to make the TPM usable.
    #[must_use]
    pub const fn hint(&self) -> &'static str {
        match self {
            Self::Missing => "enable the TPM in the machine's firmware, or attach it to the virtual machine",
            // The libraries' own packages have other names in each Debian release.
            Self::NoLibraries => "run `apt install tpm2-tools`",
            Self::Locked => "wait until it unlocks itself, or run `tpm2_dictionarylockout --clear-lockout`",
            Self::Refused(_) => "check the TPM with `tpm2_selftest`",
            Self::NotRun(_) => "check `systemctl status dbus` and `journalctl -b`, and try again",
        }
    }

    fn from_failed_run(errors: &str, has_tpm: bool, has_libraries: bool) -> Self {
        // TPM_RC_LOCKOUT is 0x921 (TPM 2.0 Library, part 2), and each systemd words it differently.
        let is_locked = errors.contains("lockout") || errors.contains("0x00000921");
        match (has_tpm, has_libraries, is_locked) {
            (false, ..) => Self::Missing,
            (true, false, _) => Self::NoLibraries,
            (true, true, true) => Self::Locked,
            (true, true, false) => Self::Refused(errors.lines().last().unwrap_or("no message").to_owned()),
        }
    }
}

/// Encrypts a secret so that only this machine can decrypt it: the TPM, or a stand-in in tests.
pub trait Sealer {
    /// Returns the encrypted secret, as text.
    ///
    /// # Errors
    /// [`TpmError`].
    fn seal(&self, secret: &str) -> Result<String, TpmError>;

    /// Decrypts what [`Sealer::seal`] returned.
    ///
    /// # Errors
    /// [`TpmError`].
    fn unseal(&self, sealed: &str) -> Result<Zeroizing<String>, TpmError>;
}

/// This machine's TPM. Its calls block, usually for less than a second.
#[derive(Clone, Copy, Debug)]
pub struct Tpm;

impl Sealer for Tpm {
    fn seal(&self, secret: &str) -> Result<String, TpmError> {
        let program = match systemd_version(Path::new("/")) {
            Some(..=NEEDS_A_PCR) => Program::SealKeyToUnusedPcr,
            _ => Program::SealKey,
        };
        run(&program, secret).map(|base64| base64.split_whitespace().collect())
    }

    fn unseal(&self, sealed: &str) -> Result<Zeroizing<String>, TpmError> {
        run(&Program::UnsealKey, sealed)
    }
}

fn run(program: &Program, input: &str) -> Result<Zeroizing<String>, TpmError> {
    // Before the attempt, since at boot the driver may load during it.
    let has_tpm = std::fs::read_dir(TPM_CLASS).is_ok_and(|mut entries| entries.next().is_some());
    let ask_systemd = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(Systemd::run_with_input(program, input.as_bytes()))
    };
    // A caller may or may not be inside a runtime, and a thread of its own works for both.
    let ended = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, ask_systemd)?;
        thread.join().map_err(|_| Failure::new("its thread panicked"))?
    });
    let not_run = |cause: String| if has_tpm { TpmError::NotRun(cause) } else { TpmError::Missing };
    let ended = ended.map_err(|error| not_run(error_chain(&*error)))?;
    if ended.succeeded() {
        return Ok(Zeroizing::new(ended.output));
    }
    // systemd's own exit codes start at 200 (systemd.exec(5)). This says nothing about the key, so it must not lead to `rekey`.
    if ended.code.is_none_or(|code| code >= 200) {
        return Err(not_run("it timed out, was killed, or could not start".to_owned()));
    }
    // Never its standard output, which may have part of the secret.
    Err(TpmError::from_failed_run(&ended.errors, has_tpm, has_libraries(Path::new("/"))))
}

/// Checks that the system at `target` will be able to unseal what the one at `root` has sealed.
///
/// # Errors
/// If it lacks the libraries, or has an older systemd.
pub fn check_target(root: &Path, target: &Path) -> Result<(), Failure> {
    let shown = target.display();
    let stage = format!("`lucia-node-agent stage-managed --root {shown}`, with your --policy if you gave one");
    if !has_libraries(target) {
        return Err(Failure::new(format!(
            "the key is sealed with the TPM, but {shown} lacks the libraries to unseal it. Install the package \
             tpm2-tools there, and run {stage}"
        )));
    }
    if systemd_version(target) < systemd_version(root) {
        return Err(Failure::new(format!(
            "the key is sealed with the TPM, but {shown} has an older systemd, which cannot unseal it. Use a live system of \
             the same Debian release. Or run `lucia-node-agent key unseal` and {stage}. Then seal the key after the \
             reboot"
        )));
    }
    Ok(())
}

fn library_dir(root: &Path) -> PathBuf {
    root.join(format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH))
}

fn has_libraries(root: &Path) -> bool {
    LIBRARIES.iter().all(|library| library_dir(root).join(library).symlink_metadata().is_ok())
}

fn systemd_version(root: &Path) -> Option<u32> {
    let version = |name: &str| name.strip_prefix("libsystemd-shared-")?.split(['.', '-']).next()?.parse().ok();
    let files = std::fs::read_dir(library_dir(root).join("systemd")).ok()?;
    files.flatten().filter_map(|file| version(file.file_name().to_str()?)).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_is_named_after_its_first_cause() {
        let locked = "ERROR:esys:Esys_Load() Esys Finish ErrorCode (0x00000921)\nFailed to load HMAC key in TPM";
        let other = "ERROR:esys:Esys_Load() Esys Finish ErrorCode (0x000001df)\nintegrity check failed";
        for (errors, has_tpm, has_libraries, expected) in [
            (other, false, false, TpmError::Missing),
            (other, true, false, TpmError::NoLibraries),
            (locked, true, true, TpmError::Locked),
            ("TPM is in dictionary attack lockout mode.", true, true, TpmError::Locked),
            (other, true, true, TpmError::Refused("integrity check failed".to_owned())),
        ] {
            assert_eq!(TpmError::from_failed_run(errors, has_tpm, has_libraries), expected);
        }
    }

    #[test]
    fn target_needs_the_libraries_and_no_older_systemd() {
        let system = |version: u32, libraries: &[&str]| {
            let scratch = crate::host::scratch::Scratch::new();
            let dir = library_dir(scratch.root().path());
            std::fs::create_dir_all(dir.join("systemd")).unwrap();
            std::fs::write(dir.join(format!("systemd/libsystemd-shared-{version}.so")), "").unwrap();
            libraries.iter().for_each(|name| std::fs::write(dir.join(name), "").unwrap());
            scratch
        };
        for (live, target, libraries, is_ok) in [
            (257, 257, &LIBRARIES[..], true),
            (252, 257, &LIBRARIES[..], true),
            (257, 252, &LIBRARIES[..], false),
            (257, 257, &LIBRARIES[1..], false),
        ] {
            let (live, target) = (system(live, &LIBRARIES), system(target, libraries));
            assert_eq!(check_target(live.root().path(), target.root().path()).is_ok(), is_ok);
        }
    }
}
