//! What `setup` knows about the host, and how root reads the worker's files: never through a link, and only the worker's own.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use lucia_daemon::exit::Exit;
use lucia_durable::{DirRules, FileRules, Owner, PrivateDir};
use lucia_proto::base::ids::NodeId;
use lucia_proto::pki::chain::Root;
use lucia_proto::pki::controller_url::ControllerUrl;
use lucia_proto::pki::endpoint_names::EndpointName;
use zeroize::Zeroizing;

use super::names::NameChange;
use crate::backup::recovery_key;
use crate::bundle_update::parse_root_key;
use crate::ca::{BROWSER_CA_FILE, build_browser_ca};
use crate::command::state::open_ledger;
use crate::command::user::{as_state_dir_owner, settings_dir};
use crate::config::Config;
use crate::files::{SMALL_FILE_MAX, known_file_name};
use crate::site::services::Site;
use crate::state_dir::StateDirError;

pub(super) const ROOT_KEY: &str = "root.key";
/// A directory that only we can write to.
pub(super) const OWN_DIR_RULES: DirRules = DirRules { mode: 0o755, owner: Owner::Us, group: None };

pub(super) type Secret = Zeroizing<Vec<u8>>;

pub(super) struct SiteHost {
    pub(super) settings: PathBuf,
    pub(super) config: Config,
    pub(super) worker_uid: u32,
    pub(super) name: EndpointName,
    pub(super) name_change: Option<NameChange>,
    /// False if the controller runs in a container.
    pub(super) has_controller: bool,
    pub(super) listen: SocketAddr,
    pub(super) root_file: PathBuf,
}

impl SiteHost {
    pub(super) fn site(&self) -> Site<'_> {
        Site { settings_path: &self.settings, config: &self.config }
    }

    pub(super) fn url(&self) -> ControllerUrl {
        ControllerUrl { host: self.name.clone(), port: self.listen.port() }
    }

    pub(super) fn recovery_key_path(&self) -> PathBuf {
        recovery_key::path(settings_dir(&self.settings))
    }

    pub(super) fn browser_ca_path(&self) -> PathBuf {
        self.settings.with_file_name(BROWSER_CA_FILE)
    }

    /// Builds the certificate for browsers. It signs itself if `root_key` is this fleet's.
    pub(super) fn build_browser_ca(&self, root_key: Option<&Secret>) -> Result<String, Exit> {
        let root = self.read_root_certificate()?;
        let root_key = root_key.and_then(|pem| parse_root_key(&root, str::from_utf8(pem).ok()?).ok());
        let names = self.config.endpoint_names.as_ref().ok_or_else(|| Exit::failed("endpoint-names is empty"))?;
        Ok(build_browser_ca(&root, names, root_key.as_ref().map(|root| &root.key))?)
    }

    pub(super) fn has_fleet(&self) -> bool {
        self.config.state_dir.join("ledger.jsonl").metadata().is_ok_and(|ledger| ledger.len() > 0)
    }

    pub(super) fn has_member(&self, id: &NodeId) -> Result<bool, Exit> {
        let (_, ledger) = as_state_dir_owner(&self.config, || open_ledger(&self.config))?;
        Ok(ledger.records().node(id).is_some_and(|node| node.removal.is_none()))
    }

    pub(super) fn read_root_certificate(&self) -> Result<Root, Exit> {
        let dir = open_ca_dir(&self.config.state_dir, self.worker_uid)?;
        let pem = read_secret(&dir, "root.pem", Owner::Uid(self.worker_uid))?.unwrap_or_default();
        Root::from_pem(&String::from_utf8_lossy(&pem)).map_err(|error| StateDirError::Root(error).into())
    }
}

pub(super) fn open_ca_dir(state_dir: &Path, worker_uid: u32) -> Result<PrivateDir, Exit> {
    let rules = DirRules { owner: Owner::Uid(worker_uid), ..DirRules::private() };
    Ok(PrivateDir::open(state_dir, rules)?.subdir(&known_file_name("ca"), rules)?)
}

pub(super) fn read_secret(dir: &PrivateDir, name: &str, owner: Owner) -> Result<Option<Secret>, Exit> {
    Ok(dir
        .read(&known_file_name(name), SMALL_FILE_MAX, FileRules { owner, ..FileRules::private() })?
        .into_bytes()
        .map(Zeroizing::new))
}

/// Opens a directory of ours, and creates it with `mode` if it is missing. An existing one keeps its mode.
pub(super) fn open_or_create_dir(path: &Path, mode: u32) -> Result<PrivateDir, Exit> {
    Ok(if path.exists() {
        PrivateDir::open(path, OWN_DIR_RULES)
    } else {
        PrivateDir::create(path, DirRules { mode, ..OWN_DIR_RULES })
    }?)
}
