//! The daemon's state. It is one file, so every change is atomic.

use std::os::unix::fs::MetadataExt as _;
use std::sync::{Mutex, MutexGuard, PoisonError};

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{DirRules, FileName, FileRules, FormatVersion, PrivateDir};
use lucia_proto::base::bounded::Version;
use lucia_proto::base::time::UnixTime;
use nix::unistd::{Uid, geteuid, seteuid};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use zeroize::Zeroizing;

use crate::ca::LocalCa;
use crate::host::Host;
use crate::trust::Fleet;
use crate::user_data::Endpoint;

const DIR: &str = "var/lib/lucia/contact";
const FILE: &str = "state.json";
const FILE_MAX: u64 = 1 << 20;

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct State {
    schema_version: Version<1>,
    pub(crate) ca: LocalCa,
    /// Whether it ever had user data or a fleet. From then on it reads no volume.
    pub(crate) is_configured: bool,
    pub(crate) fleet: Option<Fleet>,
    /// Present until the endpoint has answered with the trust.
    pub(crate) announcing: Option<Announcing>,
    /// When it did. The machine never announces itself again.
    pub(crate) registered_at: Option<UnixTime>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Announcing {
    pub(crate) endpoint: Endpoint,
    pub(crate) poll_secret: String,
    /// Present once the endpoint has the announcement.
    pub(crate) id: Option<String>,
}

impl State {
    pub(crate) const fn new(ca: LocalCa) -> Self {
        Self { schema_version: Version, ca, is_configured: false, fleet: None, announcing: None, registered_at: None }
    }

    /// An endpoint that knows the former CA must hear of the new one.
    pub(crate) fn replace_ca(&mut self, ca: LocalCa) {
        self.ca = ca;
        if let Some(announcing) = &mut self.announcing {
            announcing.id = None;
        }
    }

    pub(crate) fn load(host: &Host) -> Result<Option<Self>, Failure> {
        in_state_dir(host, |dir, name| {
            let bytes =
                dir.read_versioned(name, FILE_MAX, FileRules::private(), FormatVersion::in_schema_version_field(1))?;
            let damaged = |_| {
                let path = dir.entry_path(name);
                Failure::new(format!(
                    "{} is damaged. Restore it, or delete it to start again with a new CA",
                    path.display()
                ))
            };
            bytes.into_bytes().map(|bytes| serde_json::from_slice(&Zeroizing::new(bytes)).map_err(damaged)).transpose()
        })
    }

    pub(crate) fn save(&self, host: &Host) -> Result<(), Failure> {
        in_state_dir(host, |dir, name| Ok(dir.replace(name, &Zeroizing::new(serde_json::to_vec(self)?), 0o600)?))
    }
}

/// Root works there as the directory's owner, so the daemon gains nothing by what it leaves there.
fn in_state_dir<T>(host: &Host, work: impl FnOnce(&PrivateDir, &FileName) -> Result<T, Failure>) -> Result<T, Failure> {
    let (path, us) = (host.path(DIR), geteuid());
    let owner = path.metadata().or_failed("run `systemctl start lucia-node-contact` to create the state")?.uid();
    let switch = |user: Uid| if user == geteuid() { Ok(()) } else { seteuid(user).or_failed("this needs root") };
    switch(owner.into())?;
    let result = PrivateDir::open(&path, DirRules::private())
        .map_err(Failure::from)
        .and_then(|dir| work(&dir, &FileName::new(FILE)?));
    switch(us)?;
    result
}

/// The state of the running daemon, which is its only writer.
pub(crate) struct Daemon {
    pub(crate) host: Host,
    /// `None` after a reset, so that nothing writes the file again.
    state: Mutex<Option<State>>,
    /// Ends the process, so that root's part runs again.
    pub(crate) restart: Notify,
}

impl Daemon {
    pub(crate) fn new(host: Host, state: State) -> Self {
        Self { host, state: Mutex::new(Some(state)), restart: Notify::new() }
    }

    fn lock(&self) -> MutexGuard<'_, Option<State>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn state(&self) -> Result<State, Failure> {
        self.lock().clone().ok_or_else(|| Failure::new("the machine was reset, and is restarting"))
    }

    /// Stores the state before it takes effect. The runtime has one thread, so nothing has changed it since it was read,
    /// unless the caller has waited in between.
    pub(crate) fn store(&self, state: State) -> Result<(), Failure> {
        state.save(&self.host)?;
        *self.lock() = Some(state);
        Ok(())
    }

    pub(crate) fn reset(&self) -> Result<(), Failure> {
        in_state_dir(&self.host, |dir, name| Ok(dir.remove_if_exists(name)?))?;
        *self.lock() = None;
        self.restart.notify_one();
        Ok(())
    }
}
