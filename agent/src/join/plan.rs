//! What root asked for, checked against the machine before anything is written.

use std::collections::BTreeSet;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::base::names::{AccountName, Hostname};
use thiserror::Error;

use crate::directory::files::{self, ConfigFile, ExistingFile};
use crate::host::boot::{self, MachineId};
use crate::host::root::Root;
use crate::identity::installed::{InstalledFacts, JoinRecord, first_label_lowercase};
use crate::keys::passwd;

/// The options of `join` that describe this machine.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct JoinChoices {
    /// The node's name [default: the first label of the hostname, in lower case]
    #[arg(long)]
    pub name: Option<Hostname>,
    /// Let accounts from the fleet's directory log in (needs sssd)
    #[arg(long)]
    pub directory: bool,
    /// Stop using the fleet's directory
    #[arg(long, conflicts_with = "directory")]
    pub no_directory: bool,
    /// Let owners give SSH keys to this local account; may be repeated
    #[arg(long, value_name = "ACCOUNT")]
    pub ssh_account: Vec<AccountName>,
}

/// Choices that have been validated against this machine.
#[derive(Clone, Debug)]
pub struct JoinPlan {
    /// What will be written to `installed.json`.
    pub joined: JoinRecord,
    /// This system's machine id.
    pub machine_id: MachineId,
    /// Local accounts to add to the node's policy.
    pub accounts: BTreeSet<AccountName>,
}

/// Why this machine cannot join as asked.
#[derive(Debug, Error)]
pub enum PlanError {
    /// No node name can be derived from the hostname.
    #[error("the hostname {0:?} is not a valid node name. Add --name NAME; the hostname will not change")]
    Name(String),
    /// The account does not exist or is a system account.
    #[error("--ssh-account {0}: there is no such local account with a uid of 1000 or above. Create one with `adduser`")]
    Account(AccountName),
    /// A package is missing.
    #[error("{0} needs more packages. Run `apt install {1}`, then join again")]
    Packages(&'static str, &'static str),
    /// The machine's state cannot be read.
    #[error(transparent)]
    Failed(#[from] Failure),
}

impl JoinPlan {
    /// Validates the choices. Anything unspecified keeps its value from `previous`.
    ///
    /// # Errors
    /// Any [`PlanError`].
    pub fn new(root: &Root, choices: &JoinChoices, previous: Option<&InstalledFacts>) -> Result<Self, PlanError> {
        let machine_name =
            boot::hostname(root).or_failed("the agent needs /etc/hostname; `hostname >/etc/hostname` creates it")?;
        let own =
            previous.map_or_else(|| first_label_lowercase(&machine_name), |former| former.node_name_for(&machine_name));
        let name = choices.name.clone().or_else(|| own.parse().ok().filter(|_| own != "localhost"));
        let name = name.ok_or_else(|| PlanError::Name(machine_name.clone()))?;

        let accounts: BTreeSet<_> = choices.ssh_account.iter().cloned().collect();
        let allowed = passwd::read_local_accounts(root, &accounts).unwrap_or_default().allowed;
        if let Some(account) = accounts.iter().find(|account| !allowed.contains(account.as_str())) {
            return Err(PlanError::Account(account.clone()));
        }
        let has = |program: &str| root.join("usr/sbin").join(program).exists();
        if !accounts.is_empty() && !has("sshd") {
            return Err(PlanError::Packages("--ssh-account", "openssh-server"));
        }
        if choices.directory && !(has("sshd") && has("sssd")) {
            return Err(PlanError::Packages("--directory", "openssh-server sssd-ldap libnss-sss libpam-sss"));
        }
        let directory = (previous.is_some_and(InstalledFacts::uses_directory) && !choices.no_directory)
            || (choices.directory && !has_unmanaged_sssd_config(root));
        Ok(Self { joined: JoinRecord { machine_name, name, directory }, machine_id: boot::machine_id(root)?, accounts })
    }
}

/// Returns whether sssd has a configuration that the agent did not write, in its main file or in snippets.
fn has_unmanaged_sssd_config(root: &Root) -> bool {
    let mut snippets = std::fs::read_dir(root.join("etc/sssd/conf.d")).into_iter().flatten().flatten();
    snippets.any(|entry| entry.path().extension().is_some_and(|ending| ending == "conf"))
        || !matches!(files::read_existing(root, ConfigFile::Sssd), Ok(ExistingFile::Missing | ExistingFile::Ours(_)))
}

#[cfg(test)]
mod tests;
