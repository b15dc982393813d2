//! The agent's private state directory: mode 0700, files 0600, no symlinks followed, one writer.

use std::io;

use lucia_durable::{
    Crashed, DirError, DirRules, FileContents, FileName, FileRules, FormatVersion, Lease, LeaseError, PrivateDir,
    ReadError, WriteError, process_may_exist,
};
use lucia_proto::base::json::{self, JsonError};
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use lucia_proto::node::faults::StateDiskFault;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;
use zeroize::Zeroizing;

use super::root::Root;

/// The lease's first line once a key has been written. From then on, a missing key is a lost key.
const MARKER: &[u8] = b"Lucia.Agent.v1";
const LEASE: &str = ".lease";
/// Mode of every file here.
const MODE: u32 = 0o600;
/// Maximum pending files that a crash can leave; any beyond that are not ours.
const LEFTOVERS_MAX: usize = 256;

/// The files that withdrawing access writes, each of which has room set aside.
const RESERVED: [StateFile; 8] = [
    StateFile::Starts,
    StateFile::Stopped,
    StateFile::Leaving,
    StateFile::System,
    StateFile::RevokedCas,
    StateFile::Roster,
    StateFile::Bundle,
    StateFile::Orders,
];
/// How much a reserved file can grow on a full disk: about 128 revocations in `orders.json`.
const GROWTH_MAX: u64 = 64 * 1024;
/// How much scripts can add to `orders.json` on a full disk, on top of that.
const SCRIPT_ROOM: u64 = 64 * 1024;

/// The spares in which `orders.json` takes scripts on a full disk.
fn script_pool() -> Vec<FileName> {
    ["scripts-0", "scripts-1"].into_iter().filter_map(|slot| FileName::new(slot).ok()).collect()
}

/// The table of state files, with each one's name and maximum size.
macro_rules! state_files {
    ($($(#[$doc:meta])* $file:ident: $name:literal, $max:expr;)*) => {
        /// A file in the state directory.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum StateFile { $($(#[$doc])* $file,)* }

        impl StateFile {
            /// Every file.
            pub const ALL: &'static [Self] = &[$(Self::$file),*];

            /// Returns the file name.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$file => $name,)* }
            }

            pub(super) const fn max_bytes(self) -> u64 {
                match self { $(Self::$file => $max,)* }
            }
        }
    };
}

state_files! {
    /// The private key, plain or sealed.
    Key: "node.key", 8192;
    /// The CSR for this hostname.
    Csr: "node.csr", 8192;
    /// The node's certificate and the issuing CA.
    Certificate: "certificate.pem", 16 * 1024;
    /// The worker's answer that delivered the certificate.
    Answer: "answer.json", 64 * 1024;
    /// The newest bundle.
    Bundle: "bundle.json", 64 * 1024;
    /// What the installer left for the daemon.
    Installed: "installed.json", 16 * 1024;
    /// The installation grant, in the installer.
    Installation: "installation.json", 16 * 1024;
    /// Marks this as an installed system.
    System: "system.json", 1024;
    /// Marks that the identity has ended on this machine, and why.
    Stopped: "stopped.json", 1024;
    /// Marks that the key is being destroyed, and holds the withdrawal until it is sent.
    Leaving: "leaving.json", 1024;
    /// The daemon's starts.
    Starts: "starts.json", 4096;
    /// The last working directory configuration files.
    Directory: "directory.json", 64 * 1024;
    /// The newest roster, and a mark that identifies it.
    Roster: "roster.json", 64 * 1024;
    /// The rules of that roster. They are apart, so that version 0.4 can read the roster after a rollback.
    Rules: "rules.json", 64 * 1024;
    /// Owners' orders: in force, in progress and remembered. Sized to match NODE_ORDERS_MAX.
    Orders: "orders.json", 8 << 20;
    /// The latest cutoff of any bundle. It stays if a restored worker signs a later bundle without it.
    RevokedCas: "revoked-cas.json", 1024;
    /// The status that `status` and `why` show.
    Status: "status.json", 16 * 1024;
    /// The provisioning token that `join` was given, with which Choria credentials are renewed.
    ProvisioningToken: "provisioning.jwt", 16 * 1024;
}

impl StateFile {
    /// Returns the newest format that this agent reads. A file without a version has the first format.
    /// During its trial an agent must not write a newer one than the former release reads; see
    /// `release::may_write_orders_format`.
    #[must_use]
    pub const fn newest_format(self) -> u64 {
        match self {
            Self::Orders => 5,
            Self::Key | Self::Installed => 2,
            _ => 1,
        }
    }

    const fn hint(self) -> &'static str {
        match self {
            Self::Installation => "discover and approve this machine again",
            Self::Installed => "restore it from a backup, or run `lucia-node-agent leave` and join again",
            _ => "the agent will recreate it",
        }
    }

    /// Serializes a value for this file.
    ///
    /// # Errors
    /// [`StateError::Malformed`], which is a bug in the agent.
    pub fn to_json(self, value: &impl Serialize) -> Result<Zeroizing<String>, StateError> {
        json::to_string(value).map(Zeroizing::new).map_err(|source| StateError::Malformed(self, source))
    }

    pub(super) fn file_name(self) -> Result<FileName, StateError> {
        FileName::new(self.as_str()).map_err(|_| StateError::Name)
    }
}

/// The state directory cannot be used.
#[derive(Debug, Error)]
pub enum StateError {
    /// The directory itself cannot be used.
    #[error("cannot use the agent's state directory")]
    Dir(#[source] DirError),
    /// Another agent process has locked it.
    #[error("the agent's state directory is in use by {0}; {hint}", hint = stop_hint(.0))]
    InUse(String),
    /// Its disk has no room, not even for the lock.
    #[error("the disk that holds /var/lib/lucia/agent is full; free some space or inodes there")]
    DiskFull,
    /// It cannot be locked for another reason.
    #[error("cannot lock the agent's state directory")]
    Lease(#[source] LeaseError),
    /// A file cannot be read.
    #[error("cannot read the agent's state")]
    Read(#[source] ReadError),
    /// A file cannot be written.
    #[error("cannot write the agent's state")]
    Write(#[source] WriteError),
    /// A file has unexpected contents, or a value cannot be serialized.
    #[error("{} is damaged; {}", .0.as_str(), .0.hint())]
    Malformed(StateFile, #[source] JsonError),
    /// The release before this one could not read the file after a rollback.
    #[error("orders.json gets its new format only once this release of the agent is confirmed")]
    Unconfirmed,
    /// A test simulated a crash between two steps.
    #[error(transparent)]
    Crashed(#[from] Crashed),
    /// A write was attempted without the lease; a bug in the agent.
    #[error("a read-only command tried to write; this is a bug, please report it")]
    ReadOnly,
    /// A constant in this file is not a valid file name; a bug in the agent.
    #[error("invalid state file name; this is a bug, please report it")]
    Name,
}

fn stop_hint(process: &str) -> &'static str {
    if process.ends_with(" managed-run") { "stop it first: systemctl stop lucia-node-agent" } else { "stop that first" }
}

impl From<LeaseError> for StateError {
    fn from(error: LeaseError) -> Self {
        let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |&error| error.source());
        let is_full = causes
            .filter_map(|cause| cause.downcast_ref::<io::Error>())
            .any(|cause| matches!(cause.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded));
        match error {
            LeaseError::InUse { process, .. } => Self::InUse(process),
            _ if is_full => Self::DiskFull,
            error => Self::Lease(error),
        }
    }
}

impl StateError {
    /// Returns what is wrong with the disk, if a write failed.
    #[must_use]
    pub const fn disk_fault(&self) -> Option<StateDiskFault> {
        match self {
            Self::DiskFull | Self::Write(WriteError::Full { .. }) => Some(StateDiskFault::Full),
            Self::Write(_) => Some(StateDiskFault::Failing),
            _ => None,
        }
    }

    /// Returns whether the contents of the disk are now uncertain. If so, the writer exits and the next start reads
    /// what is really there.
    #[must_use]
    pub fn disk_state_unknown(&self) -> bool {
        matches!(
            self,
            Self::Crashed(_)
                | Self::Write(
                    WriteError::NotDurable { .. }
                        | WriteError::Failed { doing: "sync", .. }
                        | WriteError::Crashed { .. }
                )
        )
    }
}

/// The state directory, opened for reading or locked for writing.
#[derive(Debug)]
pub struct StateDir {
    dir: PrivateDir,
    lease: Option<Lease>,
}

impl StateDir {
    /// Opens the existing directory for reading.
    ///
    /// # Errors
    /// [`StateError::Dir`], or [`StateError::Read`] for a file that a newer agent wrote.
    pub fn open(root: &Root) -> Result<Self, StateError> {
        let dir = PrivateDir::open(&root.state(), DirRules::private()).map_err(StateError::Dir)?;
        Self { dir, lease: None }.reject_newer_format()
    }

    /// Fails if a newer agent has written to the directory. Unreadable files are left for their readers to report.
    fn reject_newer_format(self) -> Result<Self, StateError> {
        if super::build::has_test_fault("unreadable-state") {
            return json::from_str(" ", 1, 1)
                .map(|()| self)
                .map_err(|error| StateError::Malformed(StateFile::Installed, error));
        }
        for file in StateFile::ALL.iter().copied() {
            if let Err(error @ StateError::Read(ReadError::Newer { .. })) = self.read(file) {
                return Err(error);
            }
        }
        Ok(self)
    }

    /// Creates the directory if needed and locks it against other agent processes. `subcommand` is shown to any that tries to
    /// lock it.
    ///
    /// # Errors
    /// [`StateError::Dir`], or as [`StateDir::lock_dir`].
    pub fn lock(root: &Root, subcommand: &str) -> Result<Self, StateError> {
        if let Some(parent) = root.state().parent() {
            // If this fails, the error is reported below, with the path.
            let _ = std::fs::create_dir_all(parent);
        }
        Self::lock_dir(PrivateDir::create(&root.state(), DirRules::private()).map_err(StateError::Dir)?, subcommand)
    }

    /// Locks a directory that is already open.
    ///
    /// # Errors
    /// [`StateError::InUse`], [`StateError::DiskFull`], [`StateError::Lease`], [`StateError::Write`], or
    /// [`StateError::Read`] for a file that a newer agent wrote.
    pub fn lock_dir(dir: PrivateDir, subcommand: &str) -> Result<Self, StateError> {
        let name = FileName::hidden(LEASE).map_err(|_| StateError::Name)?;
        let owner = format!("pid {} lucia-node-agent {subcommand}", std::process::id());
        let lease = Lease::try_acquire(&dir, &name, MARKER, &owner)?;
        // Only a managed node has the pool.
        if script_pool().iter().any(|slot| dir.reserved_bytes(slot) > 0) {
            dir.recover_into_pool(&StateFile::Orders.file_name()?, &script_pool());
        }
        dir.remove_pending_files(LEFTOVERS_MAX).map_err(StateError::Write)?;
        Self { dir, lease: Some(lease) }.reject_newer_format()
    }

    /// Returns the subcommand that has locked the directory (`managed-run`, `discover`, ...), if any. Takes no lock.
    ///
    /// # Errors
    /// [`StateError::Dir`] or [`StateError::Lease`].
    pub fn subcommand_holding_lock(root: &Root) -> Result<Option<String>, StateError> {
        let dir = match PrivateDir::open(&root.state(), DirRules::private()) {
            Err(DirError::Missing { .. }) => return Ok(None),
            opened => opened.map_err(StateError::Dir)?,
        };
        let name = FileName::hidden(LEASE).map_err(|_| StateError::Name)?;
        let owner = Lease::owning_process(&dir, &name, process_may_exist)?;
        Ok(owner.map(|owner| owner.rsplit(' ').next().unwrap_or_default().to_owned()))
    }

    /// Returns whether a key was ever written here.
    #[must_use]
    pub fn ever_had_key(&self) -> bool {
        self.lease.as_ref().is_some_and(Lease::marker_present)
    }

    /// Records that a key was written.
    ///
    /// # Errors
    /// [`StateError::Lease`].
    pub fn record_key_written(&mut self) -> Result<(), StateError> {
        self.lease.as_mut().ok_or(StateError::ReadOnly)?.write_marker(&self.dir).map_err(StateError::from)
    }

    /// Returns the directory's path, for messages.
    #[must_use]
    pub fn path(&self) -> &std::path::Path {
        self.dir.path()
    }

    /// Returns whether anything exists under this file's name.
    ///
    /// # Errors
    /// [`StateError::Dir`].
    pub fn exists(&self, file: StateFile) -> Result<bool, StateError> {
        self.dir.exists(&file.file_name()?).map_err(StateError::Dir)
    }

    /// Reads a file, if it exists.
    ///
    /// # Errors
    /// [`StateError::Read`] if something else exists under its name.
    pub fn read(&self, file: StateFile) -> Result<Option<Vec<u8>>, StateError> {
        let loaded = self.dir.read_versioned(
            &file.file_name()?,
            file.max_bytes(),
            FileRules::private(),
            FormatVersion::in_schema_version_field(file.newest_format()),
        );
        loaded.map(FileContents::into_bytes).map_err(StateError::Read)
    }

    /// Reads a JSON file, if it exists.
    ///
    /// # Errors
    /// [`StateError::Read`], or [`StateError::Malformed`] for unexpected contents.
    pub fn read_json<T: DeserializeOwned>(&self, file: StateFile) -> Result<Option<T>, StateError> {
        let Some(bytes) = self.read(file)?.map(Zeroizing::new) else { return Ok(None) };
        let value = json::from_slice(&bytes, bytes.len(), JSON_DEPTH_MAX);
        value.map(Some).map_err(|source| StateError::Malformed(file, source))
    }

    /// Reads a JSON file that can be recovered, treating an unreadable one as absent.
    pub fn read_json_or_ignore<T: DeserializeOwned>(&self, file: StateFile) -> Option<T> {
        let warn = |error: &StateError| tracing::warn!("ignoring {}: {}", file.as_str(), super::error_chain(error));
        self.read_json(file).inspect_err(warn).ok().flatten()
    }

    /// Replaces a JSON file as [`StateDir::replace`] does.
    ///
    /// # Errors
    /// [`StateError::Write`], [`StateError::ReadOnly`].
    pub fn replace_json(&self, file: StateFile, value: &impl Serialize) -> Result<(), StateError> {
        self.replace(file, file.to_json(value)?.as_bytes())
    }

    /// Like [`StateDir::replace_json`], for a write that withdraws access and so must work on a full disk.
    ///
    /// # Errors
    /// [`StateError::Write`], [`StateError::ReadOnly`].
    pub fn replace_json_using_reserve(&self, file: StateFile, value: &impl Serialize) -> Result<(), StateError> {
        debug_assert!(RESERVED.contains(&file));
        let (dir, text) = (self.writable_dir()?, file.to_json(value)?);
        if self.rewrite_if_pooled(file, text.as_bytes())? {
            return Ok(());
        }
        dir.replace_using_reserve(&file.file_name()?, text.as_bytes(), MODE).map_err(StateError::Write)
    }

    /// Replaces `orders.json` for a script. On a full disk it uses room of its own, and only while the file's reserve
    /// still has all the room that revocations need.
    ///
    /// # Errors
    /// [`StateError::Write`], [`StateError::ReadOnly`].
    pub fn replace_orders_for_script(&self, value: &impl Serialize) -> Result<(), StateError> {
        let (dir, file) = (self.writable_dir()?, StateFile::Orders);
        let (name, text) = (file.file_name()?, file.to_json(value)?);
        let needed = file.max_bytes().min(text.len() as u64 + GROWTH_MAX);
        if needed > dir.reserved_bytes(&name) {
            return dir.replace(&name, text.as_bytes(), MODE).map_err(StateError::Write);
        }
        match self.replace(file, text.as_bytes()) {
            Err(StateError::Write(WriteError::Full { .. })) => {
                dir.write_into_pool(&name, text.as_bytes(), false, &script_pool()).map_err(StateError::Write)
            }
            written => written,
        }
    }

    /// Sets room aside for [`StateDir::replace_json_using_reserve`], as far as the disk has any.
    pub fn restore_reserve(&self) {
        // Its padding is room from the pool. Counting that would make the reserve grow with every script.
        let orders = self.read(StateFile::Orders).ok().flatten().map_or(0, |text| text.trim_ascii_end().len() as u64);
        let room = |file: StateFile, growth| {
            let on_disk = || self.path().join(file.as_str()).metadata().map_or(0, |file| file.len());
            let size = if file == StateFile::Orders { orders } else { on_disk() };
            file.max_bytes().min(size + growth)
        };
        let growth = |file| GROWTH_MAX + if file == StateFile::Orders { SCRIPT_ROOM } else { 0 };
        let files = RESERVED.into_iter().filter_map(|file| Some((file.file_name().ok()?, room(file, growth(file)))));
        let scripts = script_pool().into_iter().map(|slot| (slot, room(StateFile::Orders, SCRIPT_ROOM)));
        self.set_reserve(&files.chain(scripts).collect::<Vec<_>>());
    }

    /// Frees that room, which may hold former contents.
    pub fn release_reserve(&self) {
        self.set_reserve(&[]);
    }

    fn set_reserve(&self, files: &[(FileName, u64)]) {
        // `why` reports a full disk.
        if let Ok(Err(error)) = self.writable_dir().map(|dir| dir.set_reserve(files)) {
            tracing::debug!("cannot set room aside in {}: {error}", self.path().display());
        }
    }

    /// Replaces a file atomically: a crash leaves either the old or the new contents.
    ///
    /// # Errors
    /// [`StateError::Write`], [`StateError::ReadOnly`].
    pub fn replace(&self, file: StateFile, bytes: &[u8]) -> Result<(), StateError> {
        if self.rewrite_if_pooled(file, bytes)? {
            return Ok(());
        }
        self.writable_dir()?.replace(&file.file_name()?, bytes, MODE).map_err(StateError::Write)
    }

    fn rewrite_if_pooled(&self, file: StateFile, bytes: &[u8]) -> Result<bool, StateError> {
        if file != StateFile::Orders {
            return Ok(false);
        }
        self.writable_dir()?.rewrite_if_pooled(&file.file_name()?, bytes, &script_pool()).map_err(StateError::Write)
    }

    /// Replaces several files in the given order, waiting for the disk only once.
    ///
    /// # Errors
    /// [`StateError::Write`], [`StateError::ReadOnly`].
    pub fn replace_all(&self, files: &[(StateFile, &[u8])]) -> Result<(), StateError> {
        let named = files.iter().map(|(file, bytes)| Ok((file.file_name()?, *bytes)));
        let named = named.collect::<Result<Vec<_>, StateError>>()?;
        self.writable_dir()?.replace_all(&named, MODE).map_err(StateError::Write)
    }

    /// Creates a file that must not exist yet.
    ///
    /// # Errors
    /// [`StateError::Write`], [`StateError::ReadOnly`].
    pub fn create_new(&self, file: StateFile, bytes: &[u8]) -> Result<(), StateError> {
        self.writable_dir()?.create_new(&file.file_name()?, bytes, MODE).map_err(StateError::Write)
    }

    /// Removes a file, if it exists.
    ///
    /// # Errors
    /// [`StateError::Write`], [`StateError::ReadOnly`].
    pub fn remove(&self, file: StateFile) -> Result<(), StateError> {
        self.writable_dir()?.remove_if_exists(&file.file_name()?).map(drop).map_err(StateError::Write)
    }

    /// Saves an old key as `name`, in the same directory and with the same permissions. Succeeds if an identical file
    /// already exists.
    ///
    /// # Errors
    /// [`StateError::Read`], [`StateError::Write`], [`StateError::ReadOnly`], [`StateError::Name`].
    pub fn save_key_backup(&self, name: &str, bytes: &[u8]) -> Result<(), StateError> {
        let name = FileName::new(name).map_err(|_| StateError::Name)?;
        match self
            .writable_dir()?
            .read(&name, StateFile::Key.max_bytes(), FileRules::private())
            .map_err(StateError::Read)?
        {
            FileContents::Found(existing) if existing == bytes => Ok(()),
            _ => self.dir.create_new(&name, bytes, MODE).map_err(StateError::Write),
        }
    }

    /// Destroys what [`StateDir::save_key_backup`] saved.
    ///
    /// # Errors
    /// [`StateError::Dir`], [`StateError::Write`], [`StateError::ReadOnly`].
    pub fn remove_key_backups(&self) -> Result<(), StateError> {
        let is_backup =
            |name: &str| (name.starts_with("former-") || name.starts_with("damaged-")) && name.ends_with(".key");
        let mut names = self.writable_dir()?.list(LEFTOVERS_MAX).map_err(StateError::Dir)?.names;
        names.retain(|name| is_backup(name.as_str()));
        self.dir.remove_all(&names).map_err(StateError::Write)
    }

    /// Removes the job records, which belong to the identity that ran the jobs.
    ///
    /// # Errors
    /// [`StateError::Dir`], [`StateError::ReadOnly`].
    pub fn remove_jobs(&self) -> Result<(), StateError> {
        let path = self.writable_dir()?.path().join("jobs");
        match std::fs::remove_dir_all(&path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                Err(StateError::Dir(DirError::Failed { doing: "remove", path, source }))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Removes every non-hidden file except `except`, whichever of our programs wrote it.
    ///
    /// # Errors
    /// [`StateError::Dir`], [`StateError::Write`], [`StateError::ReadOnly`].
    pub fn remove_all_but(&self, except: &[StateFile]) -> Result<(), StateError> {
        for name in self.writable_dir()?.list(LEFTOVERS_MAX).map_err(StateError::Dir)? {
            if !except.iter().any(|file| file.as_str() == name.as_str()) {
                self.dir.remove_if_exists(&name).map_err(StateError::Write)?;
            }
        }
        Ok(())
    }

    /// Forgets that a key was ever written here, so that a missing key no longer counts as lost. Keeps the lease.
    ///
    /// # Errors
    /// [`StateError::Name`], [`StateError::Write`], [`StateError::ReadOnly`].
    pub fn clear_key_written_marker(&self) -> Result<(), StateError> {
        let name = FileName::hidden(LEASE).map_err(|_| StateError::Name)?;
        self.writable_dir()?.remove_if_exists(&name).map(drop).map_err(StateError::Write)
    }

    fn writable_dir(&self) -> Result<&PrivateDir, StateError> {
        if self.lease.is_some() { Ok(&self.dir) } else { Err(StateError::ReadOnly) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::scratch::Scratch;

    #[test]
    fn script_room_neither_grows_nor_leaks_nor_crowds_out_revocations() {
        let scratch = Scratch::new();
        let (root, name, pool) = (scratch.root(), StateFile::Orders.file_name().unwrap(), script_pool());
        let rooms = |state: &StateDir| Vec::from_iter(pool.iter().map(|slot| state.dir.reserved_bytes(slot)));
        let state = StateDir::lock(&root, "managed-run").unwrap();
        state.replace(StateFile::Orders, b"{}").unwrap();
        for _ in 0..3 {
            state.restore_reserve();
            assert_eq!(rooms(&state), [2 + SCRIPT_ROOM; 2]);
            state.dir.write_into_pool(&name, b"{}", false, &pool).unwrap();
        }

        // A crash in the middle of such a write leaves the spare under the pending name.
        let spare = |name: &str| state.path().join(format!("..{name}.spare.pending"));
        let (before, revocations) = (rooms(&state), spare("orders.json"));
        std::fs::rename(spare("scripts-1"), state.path().join(".orders.json.pending")).unwrap();
        drop(state);
        let state = StateDir::lock(&root, "managed-run").unwrap();
        assert_eq!(rooms(&state), before);

        std::fs::write(revocations, "").unwrap();
        state.replace_orders_for_script(&[1]).unwrap();
        assert!(state.read(StateFile::Orders).unwrap().unwrap().len() < 100, "it was written into the pool");
    }

    #[test]
    fn one_process_writes_and_a_reader_cannot() {
        let scratch = Scratch::new();
        let root = scratch.root();
        let state = StateDir::lock(&root, "managed-run").unwrap();
        state.replace(StateFile::Csr, b"x").unwrap();
        let refused = StateDir::lock(&root, "discover").unwrap_err();
        let text = crate::host::error_chain(&refused);
        assert!(text.contains("managed-run"), "{text}");
        assert_eq!(StateDir::subcommand_holding_lock(&root).unwrap().as_deref(), Some("managed-run"));
        let reader = StateDir::open(&root).unwrap();
        assert_eq!(reader.read(StateFile::Csr).unwrap().unwrap(), b"x");
        assert!(matches!(reader.replace(StateFile::Csr, b"y"), Err(StateError::ReadOnly)));
        drop(state);
        assert_eq!(StateDir::subcommand_holding_lock(&root).unwrap(), None);
    }

    #[test]
    fn modes_links_and_sizes_are_enforced() {
        use std::os::unix::fs::PermissionsExt as _;
        let scratch = Scratch::new();
        let root = scratch.root();
        let state = StateDir::lock(&root, "test").unwrap();
        state.create_new(StateFile::Key, b"secret").unwrap();
        let path = root.state().join("node.key");
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o7777, 0o600);
        assert_eq!(std::fs::metadata(root.state()).unwrap().permissions().mode() & 0o7777, 0o700);
        assert!(state.create_new(StateFile::Key, b"other").is_err());
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
        assert!(matches!(state.read(StateFile::Key), Err(StateError::Read(_))));
        std::os::unix::fs::symlink("/etc/passwd", root.state().join("node.csr")).unwrap();
        assert!(matches!(state.read(StateFile::Csr), Err(StateError::Read(_))));
        state.replace(StateFile::Installed, &[b' '; 16 * 1024 + 1]).unwrap();
        assert!(matches!(state.read(StateFile::Installed), Err(StateError::Read(_))));
    }

    #[test]
    fn directory_open_to_others_is_refused() {
        use std::os::unix::fs::PermissionsExt as _;
        for mode in [0o701, 0o710, 0o755, 0o1700] {
            let scratch = Scratch::new();
            let root = scratch.root();
            drop(StateDir::lock(&root, "test").unwrap());
            std::fs::set_permissions(root.state(), std::fs::Permissions::from_mode(mode)).unwrap();
            assert!(matches!(StateDir::open(&root), Err(StateError::Dir(_))), "{mode:o}");
            assert!(matches!(StateDir::lock(&root, "test"), Err(StateError::Dir(_))), "{mode:o}");
        }
        let (scratch, outside) = (Scratch::new(), Scratch::new());
        let root = scratch.root();
        drop(StateDir::lock(&outside.root(), "test").unwrap());
        std::fs::create_dir_all(root.state().parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(outside.root().state(), root.state()).unwrap();
        assert!(matches!(StateDir::open(&root), Err(StateError::Dir(_))), "a link");
        assert!(matches!(StateDir::lock(&root, "test"), Err(StateError::Dir(_))), "a link");
    }

    #[test]
    fn file_from_newer_agent_is_refused_by_name() {
        for file in StateFile::ALL.iter().copied() {
            let scratch = Scratch::new();
            let root = scratch.root();
            let put = |format: u64| {
                let state = StateDir::lock(&root, "test").unwrap();
                let text = format!(r#"{{"schemaVersion":{format},"later":[]}}"#);
                state.replace(file, text.as_bytes()).unwrap();
            };
            put(file.newest_format());
            put(file.newest_format() + 1);
            for refused in [StateDir::open(&root), StateDir::lock(&root, "test")] {
                let Err(StateError::Read(ReadError::Newer { path, found, known })) = refused else {
                    panic!("{file:?}")
                };
                assert!(path.ends_with(file.as_str()));
                assert_eq!((found, known), (file.newest_format() + 1, file.newest_format()));
            }
        }
    }

    #[test]
    fn no_two_files_share_a_name() {
        let names: std::collections::BTreeSet<_> = StateFile::ALL.iter().map(|file| file.as_str()).collect();
        assert_eq!(names.len(), StateFile::ALL.len());
    }
}
