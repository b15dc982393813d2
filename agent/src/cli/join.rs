//! `join`: from a running server to a managed node, with progress on the terminal.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use lucia_daemon::exit::Exit;
use lucia_daemon::failure::Failure;
use lucia_proto::node::agent::KeyStorage;
use lucia_proto::node::heartbeat::DirectoryState;
use lucia_proto::node::prepared_join::PreparedJoin;
use nix::sys::signal::{SigSet, Signal};

use super::installer::{InstallerSession, block_on, require_root, wipe_and_report, with_refusal};
use super::key_options::{TpmOption, require_key_survives_restart};
use super::provision;
use super::show::{print, print_json};
use crate::client::tls;
use crate::directory::change::{ChangeContext, ChangeError, needs_drop_in};
use crate::directory::ldap::Ldaps;
use crate::directory::{files, sshd};
use crate::ending::{Ending, cleanup};
use crate::host::error_chain;
use crate::host::read;
use crate::host::root::{AGENT_ENABLED, Root};
use crate::host::state::{StateDir, StateFile};
use crate::host::status::{self, AgentPhase, AgentStatus, StatusFile};
use crate::identity::installed::InstalledFacts;
use crate::identity::key;
use crate::join::admission::{JoinProgress, JoinRun, Token, TokenRefused};
use crate::join::credentials::RenewalOutcome;
use crate::join::plan::{JoinChoices, JoinPlan};
use crate::join::sandbox::{SANDBOX_HINT, try_unit_sandbox};
use crate::join::token;
use crate::join::trust::FleetAddress;
use crate::keys::login_rules::LoginRules;
use crate::owners::policy;
use crate::provisioning;
use crate::provisioning::ProvisionProgram;
use crate::startup::read_installed_facts;
use crate::systemd::dbus::Systemd;
use crate::systemd::program::SSHD_CONFIG;
use crate::systemd::{Runner as _, ServiceAction};

const EXAMPLES: &str = "\
Examples:
  lucia-node-agent join https://controller.example.org:8443 --root-sha256 HEX
  lucia-node-agent join --token-file /root/token
  lucia-node-agent join https://controller.example.org:8443 --root-sha256 HEX \\
    --provisioning-token /etc/choria/provisioning.jwt
  lucia-node-agent join --ssh-account admin    on a node: allow one more account

Nothing is erased and no reboot is needed. After Ctrl-C, run the same command
again to continue. `lucia-node-agent leave` undoes it.";
const SSHD_CONFIG_MAX: u64 = 1 << 20;
const EXIT_TIMED_OUT: u8 = 30;
const EXIT_REFUSED: u8 = 31;
/// Long enough for sssd to start and answer.
const FIRST_HEARTBEAT: Duration = Duration::from_secs(120);

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct JoinArguments {
    #[command(flatten)]
    fleet: FleetAddress,
    /// Join with no approval, using the token from `luciactl join-token create`. The file is deleted afterwards
    #[arg(long, value_name = "FILE", group = "fleet", conflicts_with = "root_sha256")]
    token_file: Option<PathBuf>,
    /// Join with no approval, using the site's provisioning token (a JWT). The agent keeps a copy, to renew Choria credentials
    #[arg(long, value_name = "FILE", conflicts_with = "token_file")]
    provisioning_token: Option<PathBuf>,
    #[command(flatten)]
    choices: JoinChoices,
    #[command(flatten)]
    tpm: TpmOption,
    /// Give up if the machine is not approved in this time [default: keep waiting]
    #[arg(long, value_name = "SECONDS")]
    timeout: Option<u32>,
    /// Only check this machine and the controller, create the key, and print its fingerprint as JSON
    #[arg(long, conflicts_with_all = ["token_file", "provisioning_token", "timeout"])]
    prepare: bool,
}

pub(super) fn run(root: &Root, arguments: &JoinArguments) -> Result<(), Exit> {
    let JoinArguments { fleet, token_file, provisioning_token, choices, tpm, timeout, prepare } = arguments;
    require_root("join")?;
    let is_leaving = match Ending::find_at(root) {
        Some(ending) if !ending.wipes() => return Err(Exit::failed(format!("this machine was {}", ending.describe()))),
        ending => ending.is_some(),
    };
    let former = read_installed_facts(root)?.filter(|_| !is_leaving);
    if let Some(InstalledFacts { node_id, .. }) = former.clone().filter(|facts| *prepare && is_complete(root, facts)) {
        fleet.check_same_fleet(root)?;
        if StateDir::subcommand_holding_lock(root)?.is_none() {
            return Err(Exit::failed(
                "this machine has joined, but its agent is not running. `lucia-node-agent why` shows the reason, and \
                 `lucia-node-agent join` starts it",
            ));
        }
        wait_for_first_heartbeat(root)?;
        return print_json(&PreparedJoin::Node { node_id });
    }
    let token = match token_file {
        Some(file) => token::read(file, former.is_some())?,
        None => None,
    };
    let provisioning_token = provisioning_token.as_deref().map(provisioning::read_token).transpose()?;
    let fleet = match &token {
        Some(token) => fleet.with_token(token)?,
        None => fleet.clone(),
    };
    let plan = JoinPlan::new(root, choices, former.as_ref())?;
    try_unit_sandbox().map_err(|error| Exit::failed(format!("{error}; {SANDBOX_HINT}. Then join again")))?;
    check_policy_and_sshd(root, &plan, choices)?;
    tpm.check(root)?;
    require_key_survives_restart(root)?;
    block_on(fleet.fetch_and_pin_root(root))??;

    // The timer renews only on a node.
    let turn = (former.is_some() && provisioning_token.is_some()).then(|| provision::take_turn(root)).transpose()?;
    // The daemon locks the state directory. Stopping it also shows early whether systemd responds.
    let is_node = former.is_some() && StateDir::subcommand_holding_lock(root)?.is_some();
    let deferred = is_node.then(defer_interrupts).transpose()?;
    control_service(ServiceAction::StopAgent)?;
    if is_leaving {
        wipe_and_report(root, "join")?;
    }
    if *prepare {
        let fingerprint = InstallerSession::open(root, "join", Some(tpm.storage()))?.key.public().fingerprint();
        return print_json(&PreparedJoin::Machine { hostname: plan.joined.name, fingerprint });
    }
    let admitted = wait_for_admission(
        root,
        &plan,
        token.as_ref().map(Token::Join).or_else(|| provisioning_token.as_deref().map(|text| Token::Provisioning(text))),
        tpm.storage(),
        timeout.map_or(Duration::MAX, |secs| Duration::from_secs(secs.into())),
    );
    drop(turn);
    // Start it even after a failure, so that an existing node keeps running. Without installed.json the unit does
    // nothing.
    let started = control_service(ServiceAction::StartAgent);
    deferred.map_or(Ok(()), |signals| signals.thread_unblock())?;
    let facts = admitted?;
    if token.is_some() && former.is_some_and(|former| former.node_id == facts.node_id) {
        eprintln!("This machine was a node already, so the token's file stays. Delete it unless you need it.");
    } else if let Some(Err(error)) = token_file.as_deref().map(token::delete) {
        eprintln!("WARNING: {}. Delete it yourself, since more machines may join with it.", error_chain(&*error));
    }
    started?;
    eprintln!("Started the agent. Waiting for its first heartbeat.");
    let status = wait_for_first_heartbeat(root)?;
    let renewed = provision::renew_if_due(root, false);
    match renewed {
        Ok(RenewalOutcome::NotOffered) => print("Choria credentials: the site issues none."),
        Ok(_) if ProvisionProgram::is_installed(root) => {
            print("Choria credentials: stored (see lucia-node-provision status).")
        }
        _ => {}
    }
    print_summary(root, &facts, &status, choices);
    match renewed {
        Err(exit) if provisioning_token.is_some() => return Err(exit),
        Err(exit) => eprintln!("WARNING: {}", exit.message),
        Ok(_) => {}
    }
    Ok(())
}

/// `installed.json` outlives the key, which `rekey` replaces, and the settings, which `apt purge` deletes.
fn is_complete(root: &Root, facts: &InstalledFacts) -> bool {
    let key = StateDir::open(root).ok().and_then(|state| key::read(&state).ok());
    root.config().exists() && key.is_none_or(|key| key.public().fingerprint().node_id() == facts.node_id)
}

fn wait_for_first_heartbeat(root: &Root) -> Result<AgentStatus, Exit> {
    let status = block_on(async {
        tokio::time::timeout(FIRST_HEARTBEAT, wait_until_agent_is_ready_or_exits(root)).await.ok().flatten()
    })?;
    let status =
        status.ok_or_else(|| Exit::failed("no heartbeat was accepted. `lucia-node-agent why` shows the reason"))?;
    if status.frozen { Err(Exit::failed(status.describe_frozen())) } else { Ok(status) }
}

/// Detects problems now that would otherwise surface only after an owner has signed.
fn check_policy_and_sshd(root: &Root, plan: &JoinPlan, choices: &JoinChoices) -> Result<(), Exit> {
    policy::read_text(root).and_then(|text| text.as_deref().map_or(Ok(()), policy::edit::validate)).map_err(
        |error| Exit::new(lucia_daemon::exit::CONFIG, format!("{}; {}", error_chain(&error), policy::POLICY_HINT)),
    )?;
    let with_sssd = choices.directory && plan.joined.directory;
    if with_sssd || !plan.accounts.is_empty() {
        let checked = block_on(needs_drop_in(&Systemd, with_sssd))?.and_then(|needed| {
            let config = read::text(&root.join(SSHD_CONFIG), SSHD_CONFIG_MAX).unwrap_or_default();
            if needed && !sshd::includes_drop_ins(&config) { Err(ChangeError::NotInForce) } else { Ok(()) }
        });
        checked.map_err(|error| Exit::failed(format!("{}; {}", error_chain(&error), error.hint())))?;
    }
    Ok(())
}

/// Defers Ctrl-C and hang-up, which would leave the agent stopped and its SSH keys impossible to revoke.
pub(super) fn defer_interrupts() -> nix::Result<SigSet> {
    let signals = SigSet::from_iter([Signal::SIGINT, Signal::SIGHUP]);
    signals.thread_block().map(|()| signals)
}

pub(super) fn control_service(action: ServiceAction) -> Result<(), Exit> {
    let hint = "See `systemctl status lucia-node-agent`; it must be installed, and not masked";
    block_on(Systemd.control_service(action))?.map_err(|error| Exit::failed(format!("{}. {hint}", error_chain(&error))))
}

fn wait_for_admission(
    root: &Root,
    plan: &JoinPlan,
    token: Option<Token<'_>>,
    storage: KeyStorage,
    time_limit: Duration,
) -> Result<InstalledFacts, Exit> {
    let mut session = InstallerSession::open(root, "join", Some(storage))?;
    let is_new = !session.state.exists(StateFile::Certificate)?;
    if is_new {
        let fingerprint = session.key.public().fingerprint();
        let (code, [first, second]) = (fingerprint.verification_code(), fingerprint.display_rows());
        // No frame, so that both rows can be copied at once.
        let how = if token.is_some() {
            " with a token."
        } else {
            ". The owner who approves needs the fingerprint from this screen."
        };
        print(&format!(
            "Joining as {}{how}\n  \
             Verification code:  {code}\n  Fingerprint:        {first}\n                      {second}",
            plan.joined.name
        ));
        for account in policy::read(root).local_accounts.difference(&plan.accounts) {
            print(&format!("/etc/lucia/agent-policy.toml already lets owners give SSH keys to {account}."));
        }
        session.write_status(AgentPhase::AwaitingApproval);
    }
    let waiting = session.status(AgentPhase::AwaitingApproval);
    let InstallerSession { state, client, trust, .. } = &mut session;
    // A node's status belongs to its daemon.
    let write_status = |status: &AgentStatus| {
        if is_new {
            StatusFile::new(root).write(state, status);
        }
    };
    let joining = JoinRun { root, state, client, trusted: &trust.root, plan, token }.run(|progress| match progress {
        JoinProgress::Waiting(line) => {
            write_status(&waiting);
            eprintln!("{line}");
        }
        JoinProgress::Retrying { what, hint } => {
            write_status(&with_refusal(&waiting, "join", what, hint));
            let advice = if hint.starts_with("none needed") { String::new() } else { format!("; {hint}") };
            eprintln!("Retrying: {}{advice}", what.trim_end_matches('.'));
        }
    });
    let joined = block_on(async { tokio::time::timeout(time_limit, joining).await })?;
    let facts = joined
        .map_err(|_| Exit::new(EXIT_TIMED_OUT, "not approved in time. Run the same command again to continue"))?
        .inspect_err(|error| write_status(&with_refusal(&waiting, "join", &error_chain(&**error), "")))
        .map_err(
            |error| if error.is::<TokenRefused>() { Exit::from_error(EXIT_REFUSED, &*error) } else { error.into() },
        )?;
    // The daemon would remove the settings only after `join` has returned, and would leave the cached accounts.
    if !facts.uses_directory() && files::load_last_working(state).is_some_and(|had| had.sssd.is_some()) {
        block_on(cleanup::remove_directory_from_sssd(root, state, &Systemd))??;
    }
    // The daemon's first heartbeat does not wait for sshd, so a login right after `join` would be denied.
    if !policy::read(root).local_accounts.is_empty() {
        let directory = Ldaps::new(&tls::client_config(&trust.root, root).map_err(Failure::into_config_exit)?.config);
        if let Err(error) = block_on(
            ChangeContext { root, state, runner: &Systemd, directory: &directory }.enable_fleet_keys_in_sshd(),
        )? {
            eprintln!("SSH keys do not work yet: {}; {}", error_chain(&error), error.hint());
        }
    }
    for (account, why) in
        block_on(LoginRules::default().blocked_accounts(root, &Systemd, plan.accounts.iter(), || false))?
    {
        eprintln!("Logins of {account} with the fleet's keys are {why}.");
    }
    Ok(facts)
}

/// Returns the daemon's status once a heartbeat is accepted, or `None` if the daemon exits first.
async fn wait_until_agent_is_ready_or_exits(root: &Root) -> Option<AgentStatus> {
    let mut shown = BTreeSet::new();
    while StateDir::subcommand_holding_lock(root).is_ok_and(|lock_owner| lock_owner.is_some()) {
        let status = status::read(root).ok().flatten().unwrap_or_default();
        for refusal in status.refusals.iter().filter(|refusal| shown.insert(refusal.call.clone())) {
            eprintln!("{}: {}; {}", refusal.call, refusal.what, refusal.hint);
        }
        let settled = status.directory.as_ref().is_none_or(|report| report.state != DirectoryState::Waiting);
        if status.heartbeats > 0 && settled {
            return Some(status);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    None
}

fn print_summary(root: &Root, facts: &InstalledFacts, status: &AgentStatus, choices: &JoinChoices) {
    match (facts.uses_directory(), status.directory.as_ref().map(|report| report.state), choices.directory) {
        (true, Some(DirectoryState::Ready), _) => print("Directory: in use."),
        (true, Some(_), _) => print("Directory: not working yet; the agent keeps trying. See `lucia-node-agent why`."),
        (true, None, _) => print("Directory: the fleet has none."),
        (false, _, true) => print("Directory: not used, because this machine has its own sssd configuration."),
        (false, _, false) => {}
    }
    if let Some(storage) = key::read_storage(root).filter(|storage| *storage == KeyStorage::Tpm) {
        print(&format!("Key: {storage}."));
    }
    let accounts: Vec<_> = policy::read(root).local_accounts.iter().map(ToString::to_string).collect();
    if !accounts.is_empty() {
        print(&format!("Local accounts that owners may give SSH keys: {}.", accounts.join(", ")));
    }
    if !root.join(AGENT_ENABLED).exists() {
        print("The agent will not start at boot until you run `systemctl enable lucia-node-agent`.");
    }
    if let Some(joined) = facts.joined.as_ref().filter(|joined| joined.name != facts.hostname) {
        print(&format!(
            "To finish renaming it, an owner runs `luciactl nodes rename {} {}`.",
            facts.hostname, joined.name
        ));
    }
    print(&format!("{} is managed", facts.hostname));
}
