//! `orchestrator-ca` and `orchestrator-cert`.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use lucia_daemon::clock::now;
use lucia_daemon::exit::Exit;
use lucia_daemon::process::disable_core_dumps_and_ptrace;
use lucia_proto::base::names::DnsName;

use crate::command::console::{VerbResult, print, read_pem};
use crate::command::state::lock_ledger;
use crate::command::user::{become_state_dir_owner, load_and_drop_root};
use crate::config::Config;
use crate::orchestrators::{self, ROLES};
use crate::site::setup::find_root_key;
use crate::state_dir::StateDir;

#[derive(Debug, Subcommand)]
pub(super) enum OrchestratorVerb {
    /// Create the CA for orchestrators, valid for two years.
    ///
    /// Run it again to replace that CA and end its certificates.
    OrchestratorCa {
        /// The root key (unencrypted PKCS #8), which signs the next bundle [default: the one on this host]
        #[arg(long, value_name = "FILE")]
        root_key: Option<PathBuf>,
    },
    /// Print an orchestrator's certificate and key, valid for 12 hours.
    ///
    /// They are for the API of lucia-node-contact.
    #[command(after_help = "Example:\n  (umask 077; lucia-enrollment-worker orchestrator-cert deployer >deployer.pem)")]
    OrchestratorCert {
        /// Who it is for. Machines log this name.
        name: DnsName,
        /// What it may do. Only os:admin can change a machine's trust.
        #[arg(long, default_value = ROLES[0], value_parser = ROLES)]
        role: String,
    },
}

pub(super) fn run(verb: OrchestratorVerb, settings_path: &Path) -> VerbResult {
    // A system that refuses the protection is no reason to stop.
    let _ = disable_core_dumps_and_ptrace();
    match verb {
        OrchestratorVerb::OrchestratorCa { root_key } => replace_ca(settings_path, root_key),
        OrchestratorVerb::OrchestratorCert { .. } if std::io::stdout().is_terminal() => {
            Err(Exit::usage("this prints a private key. Redirect it to a file that only you can read"))
        }
        OrchestratorVerb::OrchestratorCert { name, role } => {
            let config = load_and_drop_root(settings_path)?;
            let home = StateDir::open(&config)?;
            print(&orchestrators::issue_certificate(
                &home,
                &home.load_identity(&config)?,
                name.as_str(),
                &role,
                now(),
            )?);
            Ok(String::new())
        }
    }
}

fn replace_ca(settings_path: &Path, root_key: Option<PathBuf>) -> VerbResult {
    let config = Config::load(settings_path).map_err(Exit::config)?;
    let missing = || Exit::failed("the root key is not on this host, or you are not root. Add --root-key FILE");
    let root_key = read_pem(&root_key.or_else(|| find_root_key(&config.state_dir)).ok_or_else(missing)?)?;
    become_state_dir_owner(&config)?;
    let home = StateDir::open(&config)?;
    // Keeps `retire-key` from signing another bundle of the same version.
    let _lock = lock_ledger(&home)?;
    let version = orchestrators::replace_ca(&home, &home.load_identity(&config)?, &root_key, now())?;
    Ok(format!(
        "Bundle {version} lists the new CA for orchestrators.\n\
         To let machines announce themselves too, run:\n  lucia-enrollment-worker setup --registration\n"
    ))
}
