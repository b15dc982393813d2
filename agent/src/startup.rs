//! The four start conditions of `managed-run`. An [`VerifiedInstall`] exists only if all of them hold, and no loop starts
//! without one.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use lucia_daemon::failure::Failure;
use lucia_durable::DirError;
use thiserror::Error;

use crate::host::boot::{self, BootId, MachineId};
use crate::host::root::{AGENT_BINARY, Root};
use crate::host::state::{StateDir, StateError, StateFile};
use crate::identity::installed::InstalledFacts;

/// A file's identity: device and inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileId {
    dev: u64,
    inode: u64,
}

impl FileId {
    fn from_path(path: &Path) -> Option<Self> {
        // Opened first, because qemu-user redirects /proc/self/exe for `open` but not for `stat`.
        let facts = fs::File::open(path).and_then(|file| file.metadata()).ok()?;
        facts.is_file().then(|| Self { dev: facts.dev(), inode: facts.ino() })
    }
}

/// The inputs to the checks, read once.
#[derive(Clone, Debug)]
pub struct StartFacts {
    /// The running executable.
    pub running: Option<FileId>,
    /// The file at the agent's path.
    pub at_path: Option<FileId>,
    /// The same path as PID 1 sees it.
    pub of_pid_1: Option<FileId>,
    /// This system's machine id.
    pub machine_id: Option<MachineId>,
    /// The current boot id.
    pub boot_id: BootId,
    /// The name in `/etc/hostname`.
    pub hostname: String,
    /// Whether the node has ever had a certificate. If so, a changed hostname awaits the fleet's approval and does not
    /// block the start.
    pub certified: bool,
}

/// Why `managed-run` does not start. Each has its own exit code.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum StartRefusal {
    /// The running executable is not the one at the agent's path.
    #[error("this program is a copy, not {AGENT_BINARY}; run `systemctl start lucia-node-agent` instead")]
    NotAtItsPath,
    /// The root file system is not the one that PID 1 booted, or not the one that was staged.
    #[error("this is not the installed system: {0}; boot it and run `systemctl start lucia-node-agent`")]
    NotTheInstalledRoot(&'static str),
    /// The installation has another id.
    #[error(
        "/etc/machine-id has changed, so this machine may be a copy. If so, run `lucia-node-agent rekey`, then \
         `lucia-node-agent join --name NEW`. Only if this is the original, restore the old id: it is machineId in \
         /var/lib/lucia/agent/installed.json"
    )]
    MachineId,
    /// The machine has not rebooted yet.
    #[error("the installer is still running; reboot into the installed system")]
    InstallersBoot,
    /// The hostname is not the approved one.
    #[error(
        "/etc/hostname says {found:?}, but this node was approved as {approved:?}; write {approved:?} to \
         /etc/hostname"
    )]
    Hostname {
        /// The actual hostname.
        found: String,
        /// The approved hostname.
        approved: String,
    },
}

impl StartRefusal {
    /// Returns the exit code.
    #[must_use]
    pub const fn exit_code(&self) -> u8 {
        match self {
            Self::NotAtItsPath => 10,
            Self::NotTheInstalledRoot { .. } | Self::MachineId => 11,
            Self::InstallersBoot => 12,
            Self::Hostname { .. } => 13,
        }
    }
}

/// Proof that the four conditions held, with the installer's record. Only [`check_start_conditions`] creates one.
#[derive(Clone, Debug)]
pub struct VerifiedInstall(InstalledFacts);

impl VerifiedInstall {
    /// Returns the installer's record.
    #[must_use]
    pub const fn facts(&self) -> &InstalledFacts {
        &self.0
    }
}

impl StartFacts {
    /// Reads the facts from the machine.
    ///
    /// # Errors
    /// [`Failure`] if a required fact cannot be read.
    pub fn read(root: &Root) -> Result<Self, Failure> {
        Ok(Self {
            running: FileId::from_path(&root.running_binary()),
            at_path: FileId::from_path(&root.agent_binary()),
            of_pid_1: FileId::from_path(&root.agent_binary_of_pid_1()),
            machine_id: boot::machine_id(root).ok(),
            boot_id: boot::boot_id(root)?,
            hostname: boot::hostname(root)?,
            certified: StateDir::open(root).is_ok_and(|state| state.exists(StateFile::Certificate).unwrap_or(false)),
        })
    }
}

/// Reads the installer's record, if it exists. Creates nothing and takes no lock.
///
/// # Errors
/// [`Failure`] if the record exists but cannot be used.
pub fn read_installed_facts(root: &Root) -> Result<Option<InstalledFacts>, Failure> {
    match StateDir::open(root) {
        Ok(state) => Ok(InstalledFacts::read(&state)?),
        Err(StateError::Dir(DirError::Missing { .. })) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Checks only the first condition, which does not need the state directory.
///
/// # Errors
/// [`StartRefusal::NotAtItsPath`].
pub fn check_program_path(facts: &StartFacts) -> Result<(), StartRefusal> {
    if facts.running.is_none() || facts.running != facts.at_path { Err(StartRefusal::NotAtItsPath) } else { Ok(()) }
}

/// Checks the four conditions in order.
///
/// # Errors
/// The first condition that does not hold.
pub fn check_start_conditions(
    facts: &StartFacts,
    installed: Option<InstalledFacts>,
) -> Result<VerifiedInstall, StartRefusal> {
    check_program_path(facts)?;
    let elsewhere = |what| Err(StartRefusal::NotTheInstalledRoot(what));
    if facts.of_pid_1 != facts.running {
        return elsewhere("PID 1 sees a different file at the agent's path");
    }
    let Some(installed) = installed else {
        return elsewhere("`stage-managed` has not written /var/lib/lucia/agent/installed.json");
    };
    if facts.machine_id.as_ref() != Some(&installed.machine_id) {
        return Err(StartRefusal::MachineId);
    }
    if installed.install_boot_id.as_ref() == Some(&facts.boot_id) {
        return Err(StartRefusal::InstallersBoot);
    }
    if !facts.certified && installed.node_name_for(&facts.hostname) != installed.hostname.as_str() {
        let approved = installed.hostname.to_string();
        return Err(StartRefusal::Hostname { found: facts.hostname.clone(), approved });
    }
    Ok(VerifiedInstall(installed))
}

/// Creates the proof without checking the conditions, for the daemon's tests.
#[cfg(test)]
pub(crate) fn installed_for_tests(facts: InstalledFacts) -> VerifiedInstall {
    VerifiedInstall(facts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::scratch::Scratch;

    const BOOT: &str = "11111111-1111-4111-8111-111111111111";
    const MACHINE: &str = "22222222222242228222222222222222";

    /// A system on which all four conditions hold.
    fn installed_system() -> (Scratch, InstalledFacts) {
        let scratch = Scratch::new();
        scratch.put(AGENT_BINARY, "the agent");
        for link in ["proc/self/exe", "run/lucia/boot/agent/lucia-node-agent"] {
            let path = scratch.root().join(link);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::hard_link(scratch.root().agent_binary(), path).unwrap();
        }
        scratch.put("etc/hostname", "n1\n");
        scratch.put("etc/machine-id", &format!("{MACHINE}\n"));
        scratch.put("proc/sys/kernel/random/boot_id", &format!("{BOOT}\n"));
        let key = lucia_proto::test_support::key(7);
        let installed = InstalledFacts {
            schema_version: None,
            joined: None,
            node_id: key.public().fingerprint().node_id(),
            task_id: lucia_proto::base::ids::TaskId::from_random([1; 16]),
            hostname: "n1".parse().unwrap(),
            install_boot_id: Some("33333333-3333-4333-8333-333333333333".parse().unwrap()),
            machine_id: MACHINE.parse().unwrap(),
        };
        (scratch, installed)
    }

    fn check_start(scratch: &Scratch, installed: Option<InstalledFacts>) -> Result<(), u8> {
        let facts = StartFacts::read(&scratch.root()).unwrap();
        check_start_conditions(&facts, installed).map(|_| ()).map_err(|error| error.exit_code())
    }

    #[test]
    fn it_starts_when_all_four_hold() {
        let (scratch, installed) = installed_system();
        assert_eq!(check_start(&scratch, Some(installed)), Ok(()));
    }

    #[test]
    fn a_copy_elsewhere_is_refused() {
        let (scratch, installed) = installed_system();
        fs::remove_file(scratch.root().running_binary()).unwrap();
        scratch.put("proc/self/exe", "the agent");
        assert_eq!(check_start(&scratch, Some(installed.clone())), Err(10));
        fs::remove_file(scratch.root().running_binary()).unwrap();
        assert_eq!(check_start(&scratch, Some(installed)), Err(10));
    }

    #[test]
    fn two_missing_programs_are_not_the_same_one() {
        let (scratch, installed) = installed_system();
        let root = scratch.root();
        for path in [root.running_binary(), root.agent_binary(), root.agent_binary_of_pid_1()] {
            fs::remove_file(path).unwrap();
        }
        assert_eq!(check_start(&scratch, Some(installed)), Err(10));
    }

    #[test]
    fn another_root_is_refused() {
        let (scratch, installed) = installed_system();
        assert_eq!(check_start(&scratch, None), Err(11));
        let other =
            InstalledFacts { machine_id: "2".repeat(32).replace('2', "4").parse().unwrap(), ..installed.clone() };
        assert_eq!(check_start(&scratch, Some(other)), Err(11));
        scratch.put("etc/machine-id", "uninitialized\n");
        assert_eq!(check_start(&scratch, Some(installed.clone())), Err(11));
        scratch.put("etc/machine-id", MACHINE);
        let bound = scratch.root().agent_binary_of_pid_1();
        fs::remove_file(&bound).unwrap();
        assert_eq!(check_start(&scratch, Some(installed.clone())), Err(11));
        fs::write(&bound, "another agent").unwrap();
        assert_eq!(check_start(&scratch, Some(installed)), Err(11));
    }

    #[test]
    fn the_installers_boot_is_refused() {
        let (scratch, installed) = installed_system();
        let same = InstalledFacts { install_boot_id: Some(BOOT.parse().unwrap()), ..installed };
        assert_eq!(check_start(&scratch, Some(same)), Err(12));
    }

    #[test]
    fn enrolled_node_starts_under_any_hostname() {
        let (scratch, installed) = installed_system();
        let state = StateDir::lock(&scratch.root(), "test").unwrap();
        for name in ["n2", "", "N1", "n1.example"] {
            scratch.put("etc/hostname", name);
            assert_eq!(check_start(&scratch, Some(installed.clone())), Err(13), "{name:?}");
        }
        state.replace(StateFile::Certificate, b"one").unwrap();
        for name in ["n2", "", "N1", "n1.example"] {
            scratch.put("etc/hostname", name);
            assert_eq!(check_start(&scratch, Some(installed.clone())), Ok(()), "{name:?}");
        }
        // The other three still hold.
        assert_eq!(check_start(&scratch, None), Err(11));
    }

    #[test]
    fn another_hostname_is_refused() {
        let (scratch, installed) = installed_system();
        for name in ["n2", "", "N1", "n1.example"] {
            scratch.put("etc/hostname", name);
            assert_eq!(check_start(&scratch, Some(installed.clone())), Err(13), "{name:?}");
        }
    }
}
