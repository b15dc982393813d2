//! The fleet's keys: `init`, `retire-key` and `browser-ca`.

use std::io::Write as _;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use lucia_daemon::clock::now;
use lucia_daemon::exit::{self, Exit};
use lucia_daemon::process::disable_core_dumps_and_ptrace;

use crate::bundle_update::parse_root_key;
use crate::ca::build_browser_ca;
use crate::command::console::{VerbResult, print, read_pem};
use crate::command::state::lock_ledger;
use crate::command::user::{become_state_dir_owner, load_and_drop_root};
use crate::config::{Config, default_settings_text, parse_endpoint_names};
use crate::init::{self, ExternalCa};
use crate::renewal::rotate_worker_key;
use crate::state_dir::StateDir;

#[derive(Debug, Subcommand)]
pub(super) enum FleetVerb {
    /// Create only the keys of a new site, as setup does. Never overwrites.
    ///
    /// These are the root and issuing CA and the worker's key, with the first bundle and an empty ledger.
    Init {
        /// The names that nodes use for the controller. Written to a new settings file, or checked against the existing
        /// one.
        #[arg(long, value_name = "NAME", num_args = 1..)]
        names: Vec<String>,
        #[command(flatten)]
        given: ExternalCaFiles,
    },
    /// Replace the worker's signing key after it was stolen.
    ///
    /// Stop the worker first. From their next heartbeat, nodes reject everything signed with the old key.
    RetireKey {
        /// The root key (unencrypted PKCS #8). It signs the next bundle and is not stored.
        #[arg(long, value_name = "FILE")]
        root_key: PathBuf,
    },
    /// Print the certificate that browsers import.
    ///
    /// It is valid only for the controller's names. `setup` saves it as /etc/lucia/browser-ca.pem.
    BrowserCa {
        /// Sign it with the root key, for a system that imports only self-signed certificates.
        #[arg(long, value_name = "FILE")]
        root_key: Option<PathBuf>,
    },
}

/// The files that a fleet starts from with `[ca] kind = "step-ca"`.
#[derive(Debug, Args)]
pub(super) struct ExternalCaFiles {
    /// step-ca's root certificate, with `[ca] kind = "step-ca"`.
    #[arg(long, value_name = "FILE", requires = "root_key", requires = "issuing")]
    root: Option<PathBuf>,
    /// The root key (unencrypted PKCS #8). It signs the first bundle and is not stored.
    #[arg(long, value_name = "FILE", requires = "root")]
    root_key: Option<PathBuf>,
    /// step-ca's intermediate certificate.
    #[arg(long, value_name = "FILE", requires = "root")]
    issuing: Option<PathBuf>,
}

pub(super) fn run(verb: FleetVerb, settings_path: &Path) -> VerbResult {
    match verb {
        FleetVerb::Init { names, given } => init_fleet(settings_path, &names, &given),
        FleetVerb::RetireKey { root_key } => run_worker_key_rotation(settings_path, &root_key),
        FleetVerb::BrowserCa { root_key } => print_browser_ca(settings_path, root_key.as_deref()),
    }
}

fn print_browser_ca(settings_path: &Path, root_key: Option<&Path>) -> VerbResult {
    disable_core_dumps_and_ptrace()?;
    let root_key = root_key.map(read_pem).transpose()?;
    let config = load_and_drop_root(settings_path)?;
    let root = StateDir::open(&config)?.read_root()?;
    let root_key = root_key.map(|pem| parse_root_key(&root, &pem)).transpose()?;
    let no_names = || Exit::new(exit::CONFIG, format!("set endpoint-names in {}", settings_path.display()));
    let names = config.endpoint_names.as_ref().ok_or_else(no_names)?;
    Ok(build_browser_ca(&root, names, root_key.as_ref().map(|root| &root.key))?)
}

/// `init`; also writes the settings file if it is missing and names are given.
fn init_fleet(settings_path: &Path, names: &[String], ca_files: &ExternalCaFiles) -> VerbResult {
    let path = settings_path.display();
    let wanted = parse_endpoint_names(names).map_err(Exit::config)?;
    if wanted.is_some() && !settings_path.exists() {
        write_settings(settings_path, names).map_err(|error| {
            let hint = "run `lucia-enrollment-worker init` without --names, then edit the file";
            Exit::new(exit::CONFIG, format!("cannot write {path}: {error}; {hint}"))
        })?;
        print(&format!("{path}: written with these endpoint-names\n\n"));
    }
    let config = Config::load(settings_path).map_err(Exit::config)?;
    if wanted.is_some() && wanted != config.endpoint_names {
        let hint = "nothing was created: edit the file, then run `lucia-enrollment-worker init` without --names";
        return Err(Exit::new(exit::CONFIG, format!("endpoint-names in {path} differs from --names; {hint}")));
    }
    disable_core_dumps_and_ptrace()?;
    let given = read_external_ca(ca_files)?;
    become_state_dir_owner(&config)?;
    Ok(init::next_steps_message(&init::create_fleet_with_ca(&config, given.as_ref(), now())?, settings_path))
}

fn write_settings(path: &Path, names: &[String]) -> std::io::Result<()> {
    let text = default_settings_text(names);
    let mut file = std::fs::File::create_new(path)?;
    file.write_all(text.as_bytes())?;
    // The settings hold nothing secret, and the worker's user must read them whatever root's umask is.
    file.set_permissions(PermissionsExt::from_mode(0o644))
}

fn run_worker_key_rotation(settings_path: &Path, root_key: &Path) -> VerbResult {
    disable_core_dumps_and_ptrace()?;
    let root_key = read_pem(root_key)?;
    let config = load_and_drop_root(settings_path)?;
    let home = StateDir::open(&config)?;
    // Keep other commands from signing a roster with the old key meanwhile.
    let _lease = lock_ledger(&home)?;
    let identity = home.load_identity(&config)?;
    let version = rotate_worker_key(&home, &identity, &root_key, now())?;
    if identity.bundle.bundle().grants_roles() {
        print(
            "The CA for orchestrators has its key on this host too. Replace it: lucia-enrollment-worker orchestrator-ca\n",
        );
    }
    Ok(format!(
        "bundle {version} lists only the new key. Take the root key offline again, then run:\n  systemctl start \
         lucia-enrollment-worker\nNodes fetch the bundle and roster with their next heartbeat. Until then they trust \
         the old key.\nAn attacker on this host also has the issuing CA's key. To revoke that too, run: \
         lucia-enrollment-worker ca renew --revoke --root-key FILE\n"
    ))
}

/// Reads the files named by `--root` and related options, if any.
fn read_external_ca(files: &ExternalCaFiles) -> Result<Option<ExternalCa>, Exit> {
    let ExternalCaFiles { root: Some(root), root_key: Some(root_key), issuing: Some(issuing) } = files else {
        return Ok(None);
    };
    let text = |path: &Path| read_pem(path).map(|text| text.to_string());
    Ok(Some(ExternalCa { root: text(root)?, root_key: read_pem(root_key)?, issuing: text(issuing)? }))
}
