//! `ca renew`: the next issuing CA, before the current one expires or after it was stolen.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use lucia_daemon::clock::now;
use lucia_daemon::exit::Exit;
use lucia_durable::{DirRules, FileName, Owner, PrivateDir};
use lucia_proto::base::digest::Digest;

use super::review::{remove_approved_controllers, review, revoke_tokens_and_orders};
use super::services::{Recovery, Site};
use super::setup::read_protected_root_key;
use crate::ca::IssuingCert;
use crate::command::console::{VerbResult, format_next_steps, print, read_pem};
use crate::command::state::{lock_ledger, open_ledger};
use crate::command::user::{as_state_dir_owner, load_as_administrator};
use crate::config::Config;
use crate::files::{endpoint_file_name, known_file_name};
use crate::renewal::{CaSource, RenewalReason, is_renewal_due, plan_renewal, renew_ca};
use crate::state_dir::{Identity, StateDir};

#[derive(Debug, Subcommand)]
pub(crate) enum CaVerb {
    /// Create the next issuing CA. Nodes move to it by themselves, and no service needs a restart.
    #[command(after_help = "Examples:\n  lucia-enrollment-worker ca renew --root-key /mnt/usb/root.key\n  \
        lucia-enrollment-worker ca renew --revoke --root-key /mnt/usb/root.key")]
    Renew(RenewArgs),
}

#[derive(Debug, Args)]
pub(crate) struct RenewArgs {
    /// The root key (unencrypted PKCS #8), which is not stored [default: the one on this host]
    #[arg(long, value_name = "FILE")]
    root_key: Option<PathBuf>,
    /// With step-ca: the certificate of its new intermediate.
    #[arg(long, value_name = "FILE")]
    issuing: Option<PathBuf>,
    /// After this host was stolen: replace every key, revoke all earlier CAs, and review the owners and nodes.
    #[arg(long)]
    revoke: bool,
    /// Do nothing unless the CA expires within 180 days and the root key is on this host. The timer runs this.
    #[arg(long, conflicts_with_all = ["root_key", "issuing", "revoke"])]
    if_due: bool,
}

pub(crate) fn run(CaVerb::Renew(args): CaVerb, settings_path: &Path) -> VerbResult {
    let config = &load_as_administrator(settings_path)?;
    let on_host = read_protected_root_key(&config.state_dir)?;
    if args.if_due {
        let can_renew = on_host.is_some() && config.step_ca.is_none() && Recovery::unfinished(settings_path).is_none();
        if !can_renew || !with_identity(config, |_, identity| Ok(is_renewal_due(identity, now())))? {
            return Ok(String::new());
        }
    }
    let is_root_key_on_host = on_host.is_some();
    let root_key = args.root_key.as_deref().map(read_pem).transpose()?.or(on_host);
    let root_key = root_key.ok_or_else(|| Exit::failed("the root key is not on this host; add --root-key FILE"))?;
    let issuing = args.issuing.as_deref().map(read_pem).transpose()?;
    let source = match (&config.step_ca, &issuing) {
        (None, None) => CaSource::Embedded,
        (Some(_), Some(pem)) => CaSource::StepCa(pem),
        (None, Some(_)) => return Err(Exit::usage("--issuing is only for a site that uses step-ca")),
        (Some(_), None) => return Err(Exit::usage("give step-ca a new intermediate, and add it with --issuing FILE")),
    };
    if args.revoke {
        let advice = revoke_and_review(&Site { settings_path, config }, &root_key, source)?;
        let warning = "WARNING: the root key is on this host. If the thief could read it, create a new fleet.\n";
        return Ok(advice + if is_root_key_on_host { warning } else { "Take the root key offline again.\n" });
    }
    Recovery::refuse_if_unfinished(settings_path)?;
    with_identity(config, |home, identity| {
        renew_ca(home, identity, &root_key, source, RenewalReason::Expiry, now())?;
        let until = home.load_identity(config)?.ca.not_after();
        Ok(format!("The new issuing CA is valid until {until}. Nodes move to it within a day.\n"))
    })
}

/// Runs `work` as the worker's user, under the ledger's lock.
pub(super) fn with_identity<T>(
    config: &Config,
    work: impl FnOnce(&StateDir, &Identity) -> Result<T, Exit>,
) -> Result<T, Exit> {
    as_state_dir_owner(config, || {
        let home = StateDir::open(config)?;
        let _lock = lock_ledger(&home)?;
        let mut identity = home.load_identity(config)?;
        identity.select_ca(now());
        work(&home, &identity)
    })
}

fn revoke_and_review(site: &Site<'_>, root_key: &str, source: CaSource<'_>) -> VerbResult {
    let (config, reason) = (site.config, RenewalReason::Theft);
    let _lock = Recovery::lock(site.settings_path)?;
    Recovery::Revoke.check_can_begin(site.settings_path)?;
    as_state_dir_owner(config, || open_ledger(config))?;
    // With step-ca, an earlier attempt may have taken the new certificate already.
    let issuing = if let CaSource::StepCa(pem) = source { IssuingCert::from_pem(pem).ok() } else { None };
    let input = issuing.as_ref().map(|ca| Digest::of(&ca.der).to_string()).unwrap_or_default();
    let is_repeated = Recovery::has_begun_with(site.settings_path, &input);
    let is_renewed = with_identity(config, |home, identity| {
        if is_repeated && issuing.is_some_and(|ca| ca.der == identity.ca.issuing_certificate().der) {
            return Ok(true);
        }
        Ok(plan_renewal(home, identity, root_key, source, reason, now()).map(|_| false)?)
    })?;
    Recovery::Revoke.run(site, &input, || {
        site.stop_services()?;
        if !is_renewed {
            with_identity(config, |home, identity| Ok(renew_ca(home, identity, root_key, source, reason, now())?))?;
        }
        delete_controller_key(config)?;
        site.replace_recovery_key_on_host(
            with_identity(config, |_, identity| Ok(identity.root.sha256()))?,
            is_repeated,
        )?;
        print("Replaced the issuing CA, the worker's key and the controller's key, and revoked the earlier CAs.\n");
        as_state_dir_owner(config, || {
            remove_approved_controllers(config)?;
            revoke_tokens_and_orders(config, true)?;
            print("Remove every owner, key and node that the thief may have added.\n");
            review(config, &[]).map(drop)
        })
    })?;
    let mut steps = vec![
        "Every owner runs this on each computer, which then rejects the stolen CA: luciactl account owners",
        "Every owner checks: luciactl account token list; luciactl account passkey list; luciactl join-token list",
        "For each node that you removed here: luciactl nodes remove NODE",
        "See which nodes still trust it: lucia-enrollment-worker doctor",
        "If the thief may have the recovery key, follow \"Replace the recovery key\" in the guide for a loss.",
    ];
    if config.step_ca.is_some() {
        steps.insert(0, "Check that step-ca has a new key for the provisioner. With the stolen one, the new CA certifies the thief.");
    }
    steps.extend(
        site.uses_postgres().then_some("Approve each controller again: lucia-enrollment-worker controller list"),
    );
    steps.extend(
        config
            .directory_server
            .as_ref()
            .map(|_| "Give the directory a new key and certificate: lucia-enrollment-worker sign-directory --help"),
    );
    steps.push("Go through \"Recover from a stolen host\" in the guide for a break-in.");
    Ok(format!("\n{}", format_next_steps(&steps)))
}

/// The controller creates another when it starts. Its queued request goes too, or the new CA would certify the stolen key.
fn delete_controller_key(config: &Config) -> Result<(), Exit> {
    let open = |name, mode| {
        let (path, owner) = (config.controller_state.join(name), Owner::Uid(config.controller_uid));
        path.exists().then(|| PrivateDir::open(&path, DirRules { mode, owner, group: None })).transpose()
    };
    // A directory there holds no key that the controller uses, and must not block the revocation.
    let remove_files = |dir: &PrivateDir, mut names: Vec<FileName>| -> Result<_, Exit> {
        names.retain(|name| dir.entry_path(name).symlink_metadata().is_ok_and(|file| !file.is_dir()));
        Ok(dir.remove_all(&names)?)
    };
    if let Some(queue) = open("nodes/enrollment-requests", 0o2750)? {
        remove_files(&queue, vec![endpoint_file_name(None)])?;
    }
    if let Some(tls) = open("tls", 0o700)? {
        // By name, because a thief can add more files than a listing returns.
        remove_files(&tls, ["endpoint.key", "endpoint.pem"].map(known_file_name).into())?;
    }
    Ok(())
}
