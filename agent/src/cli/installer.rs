//! The installer subcommands. Each opens the key, settings and connection, then calls `install`.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use lucia_daemon::backoff::Backoff;
use lucia_daemon::clock::SystemClock;
use lucia_daemon::exit::{CONFIG, Exit};
use lucia_daemon::failure::Failure;
use lucia_daemon::process::disable_core_dumps_and_ptrace;
use lucia_daemon::random;
use lucia_daemon::text_file;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::Clock;
use lucia_proto::node::agent::KeyStorage;
use lucia_proto::node::inventory::DevicePath;
use lucia_proto::pki::key::PrivateKey;
use serde_json::json;

use super::managed::build_runtime;
use super::show::{print, print_json};
use crate::client::clock::ServerClock;
use crate::client::config::TrustConfig;
use crate::client::retry;
use crate::client::tls::{self, TlsTransport};
use crate::client::{CallError, Client, hint};
use crate::host::boot::{self, BootId};
use crate::host::root::Root;
use crate::host::state::StateDir;
use crate::host::status::{self, AgentPhase, AgentStatus, CallRefusal, StatusFile};
use crate::host::target::{InstallTarget, TARGET_FILE_MAX, TargetError};
use crate::host::{error_chain, read_bytes};
use crate::identity::{key, rekey, system_marker, tpm};
use crate::install::discover::{announce_machine as discover_once, render_verification_box};
use crate::install::stage::{self, StageInputs};
use crate::install::wait::{WaitError, wait_for_grant as wait};
use crate::install::{Installation, fetch_machine_state, guard as guard_rules};
use crate::inventory;
use crate::join::leave::{self, SiteLink};
use crate::owners::policy;
use crate::systemd::dbus::Systemd;

/// State shared by these subcommands.
pub(super) struct InstallerSession {
    root: Root,
    pub(super) state: StateDir,
    pub(super) trust: TrustConfig,
    pub(super) key: Arc<PrivateKey>,
    pub(super) client: Client<TlsTransport>,
    backoff: Backoff,
}

impl InstallerSession {
    /// With `new_key`, creates a missing key and stores it that way.
    pub(super) fn open(root: &Root, subcommand: &str, new_key: Option<KeyStorage>) -> Result<Self, Exit> {
        disable_core_dumps_and_ptrace()?;
        let trust = TrustConfig::load(root).map_err(Failure::into_config_exit)?;
        let mut state = StateDir::lock(root, subcommand)?;
        if new_key.is_some() && status::was_identity_removed(&state) {
            // An older agent removed the identity without writing this marker, and the next status will erase the only
            // evidence.
            system_marker::mark_installed(&state)?;
        }
        let key = match new_key {
            Some(storage) => key::load_or_generate(&mut state, storage),
            None => key::load(&state),
        };
        let key = Arc::new(key?);
        let client = connect(root, &trust, Arc::clone(&key))?;
        let seed = u64::from_be_bytes(*random::bytes()?);
        Ok(Self { root: root.clone(), state, trust, key, client, backoff: Backoff::new(seed) })
    }

    fn boot_id(&self) -> Result<BootId, Exit> {
        boot::boot_id(&self.root).map_err(Exit::from)
    }

    pub(super) fn write_status(&self, phase: AgentPhase) {
        StatusFile::new(&self.root).write(&self.state, &self.status(phase));
    }

    pub(super) fn status(&self, phase: AgentPhase) -> AgentStatus {
        let fingerprint = self.key.public().fingerprint();
        AgentStatus {
            doing: phase,
            node_id: Some(fingerprint.node_id()),
            verification_code: Some(fingerprint.verification_code()),
            controller: Some(self.trust.config.controller_address()),
            ..AgentStatus::default()
        }
    }
}

pub(super) fn connect(root: &Root, trust: &TrustConfig, key: Arc<PrivateKey>) -> Result<Client<TlsTransport>, Exit> {
    let tls = tls::client_config(&trust.root, root).map_err(Failure::into_config_exit)?;
    let transport = TlsTransport::new(&trust.config, &tls).map_err(Failure::into_config_exit)?;
    Ok(Client::new(transport, key, Arc::new(SystemClock), Arc::new(ServerClock::new())))
}

/// Returns whether the site has the report. Damaged settings or a missing TPM cost only that.
pub(super) fn wipe_and_report(root: &Root, subcommand: &str) -> Result<bool, Exit> {
    disable_core_dumps_and_ptrace()?;
    let state = StateDir::lock(root, subcommand)?;
    let site = TrustConfig::load(root).ok().and_then(|trust| {
        let transport = TlsTransport::new(&trust.config, &tls::client_config(&trust.root, root).ok()?).ok()?;
        Some(SiteLink { transport, fleet: trust.root.sha256(), key: key::load(&state).ok() })
    });
    Ok(block_on(leave::wipe_fleet_data(root, &state, &Systemd, site))??)
}

/// Returns `status` with what keeps `subcommand` from getting approved, for `why`.
pub(super) fn with_refusal(status: &AgentStatus, subcommand: &str, what: &str, hint: &str) -> AgentStatus {
    let (at, call) = (SystemClock.now(), subcommand.to_owned());
    let refusal = CallRefusal { at, since: None, call, reason: None, what: what.to_owned(), hint: hint.to_owned() };
    AgentStatus { refusals: vec![refusal], ..status.clone() }
}

pub(super) fn require_root(subcommand: &str) -> Result<(), Exit> {
    if nix::unistd::geteuid().is_root() {
        Ok(())
    } else {
        Err(Exit::failed(format!("{subcommand} needs root. Run it with sudo")))
    }
}

pub(super) fn block_on<T>(future: impl Future<Output = T>) -> Result<T, Exit> {
    Ok(build_runtime()?.block_on(future))
}

fn call_error_to_exit(error: &CallError) -> Exit {
    Exit::failed(format!("{}; {}", error_chain(error), hint::for_error(error)))
}

pub(super) fn run_discover(root: &Root, storage: KeyStorage, json: bool, timeout: Duration) -> Result<(), Exit> {
    let mut session = InstallerSession::open(root, "discover", Some(storage))?;
    let inventory = inventory::gather(root)?;
    let running = system_marker::is_installed_system(&session.state)?;
    let fingerprint = session.key.public().fingerprint();
    let node_id = fingerprint.node_id();
    if !json {
        print(&render_verification_box(&fingerprint));
    }
    let clock = SystemClock;
    let end = clock.since_boot().saturating_add(timeout);
    let found = block_on(async {
        loop {
            let error = match discover_once(&mut session.client, &inventory, running).await {
                Ok(found) => return Ok(found),
                Err(error) => error,
            };
            let pause = session.backoff.next_delay(retry::policy_for_error(&error), error.retry_after());
            if clock.since_boot().saturating_add(pause) >= end {
                return Err(error);
            }
            eprintln!("{}; {}", error_chain(&error), hint::for_error(&error));
            tokio::time::sleep(pause).await;
        }
    })?
    .map_err(|error| call_error_to_exit(&error))?;
    session.write_status(AgentPhase::AwaitingApproval);
    if found.node_id != node_id || found.verification_code != fingerprint.verification_code() {
        return Err(Exit::failed(
            "the controller answered for a different machine; nothing was approved. Check what is answering at \
             controller-url",
        ));
    }
    if json {
        print_json(&json!({
            "deviceId": node_id,
            "verificationCode": fingerprint.verification_code(),
            "fingerprint": fingerprint,
            "expiresAt": found.expires_at,
        }))?;
    } else {
        print(&format!("The controller has discovered this machine. It can be approved until {}.", found.expires_at));
        if system_marker::is_installed_system(&session.state)? {
            print("This is a running system, so nothing will be erased. Next: lucia-node-agent join");
        }
    }
    Ok(())
}

pub(super) fn run_wait_install(root: &Root, json: bool, timeout: Option<Duration>) -> Result<(), Exit> {
    let mut session = InstallerSession::open(root, "wait-install", None)?;
    let boot = session.boot_id()?;
    session.write_status(AgentPhase::AwaitingApproval);
    let code = session.key.public().fingerprint().verification_code();
    eprintln!("waiting for approval of {code}");
    let InstallerSession { client, state, backoff, .. } = &mut session;
    let granted = block_on(async {
        let waiting = wait(client, state, &boot, backoff, |line| eprintln!("{line}"));
        match timeout {
            Some(limit) => tokio::time::timeout(limit, waiting).await.ok(),
            None => Some(waiting.await),
        }
    })?;
    let grant = granted
        .ok_or_else(|| Exit::new(30, format!("timed out waiting for approval; approve {code} and run this again")))?
        .map_err(|error| {
            let status =
                with_refusal(&session.status(AgentPhase::AwaitingApproval), "wait-install", &error_chain(&error), "");
            StatusFile::new(root).write(&session.state, &status);
            let code = match &error {
                WaitError::Rejected => 31,
                WaitError::Ended { .. } | WaitError::Refused { .. } => 32,
                _ => 1,
            };
            Exit::from_error(code, &error)
        })?;
    session.write_status(if grant.disk_id.is_some() { AgentPhase::Granted } else { AgentPhase::Joining });
    if json {
        print_json(&json!({
            "taskId": grant.task_id,
            "hostname": grant.hostname,
            "diskId": grant.disk_id,
            "expiresAt": grant.expires_at,
        }))?;
    } else {
        let what = grant.disk_id.as_ref().map_or_else(
            || "no disk will be erased; next: lucia-node-agent join".to_owned(),
            |disk| format!("disk {disk}"),
        );
        print(&format!("hostname {}\n{what}\nuntil {}", grant.hostname, grant.expires_at));
    }
    Ok(())
}

/// Returns the approved name and the disk that may be erased now.
pub(super) fn authorize_disk_erase(root: &Root) -> Result<(Hostname, DevicePath), Exit> {
    let mut session = InstallerSession::open(root, "installation-guard", None)?;
    let boot = session.boot_id()?;
    let installation = Installation::read(&session.state)?;
    let inventory = inventory::gather(root)?;
    let machine = block_on(fetch_machine_state(&mut session.client))?.map_err(|error| call_error_to_exit(&error))?;
    let now = session.client.server_now().ok_or_else(|| Exit::failed("the controller's time is unknown"))?;
    let running = system_marker::is_installed_system(&session.state)?;
    let grant = guard_rules::check_may_erase(running, installation.as_ref(), &boot, &inventory, &machine, now)
        .map_err(|refusal| Exit::from_error(refusal.exit_code(), &refusal))?;
    let disk = inventory.disks.iter().find(|disk| grant.disk_id.as_ref() == Some(&disk.id));
    let disk = disk.ok_or_else(|| Exit::failed("no disk was approved"))?;
    print(&format!("disk {} may be erased for {}", disk.id, grant.hostname));
    Ok((grant.hostname.clone(), disk.path.clone()))
}

pub(super) fn stage_agent_on_target(root: &Root, target_dir: &Path, policy_file: Option<&Path>) -> Result<(), Exit> {
    let target = InstallTarget::open(target_dir).map_err(|error| match &error {
        TargetError::Root { .. } => Exit::usage(error_chain(&error)),
        _ => Exit::from(error),
    })?;
    if key::read_storage(root) == Some(KeyStorage::Tpm) {
        tpm::check_target(root.path(), target_dir)?;
    }
    let policy = load_policy_text(root, policy_file)?;
    let mut session = InstallerSession::open(root, "stage-managed", None)?;
    let boot = session.boot_id()?;
    let grant = stage::grant_for_boot(&session.state, &boot)?;
    let program = read_own_binary(root)?;
    stage::install_policy(&target, policy.as_deref())?;
    let InstallerSession { client, trust, state, .. } = &mut session;
    let staged = StageInputs { trust, key: &key::read(state)?, boot: &boot, program: &program };
    let facts = block_on(stage::stage_and_report(client, &target, &grant, staged))??;
    session.write_status(AgentPhase::Staged);
    print(&format!("{} is staged as node {}; reboot into it", facts.hostname, facts.node_id));
    Ok(())
}

/// Returns the given policy, or else the install medium's: a stricter policy there is meant for the systems it
/// installs.
pub(super) fn load_policy_text(root: &Root, file: Option<&Path>) -> Result<Option<String>, Exit> {
    let failed = |path: &Path, error: &dyn std::error::Error| {
        Exit::new(CONFIG, format!("--policy {}: {}; nothing was staged", path.display(), error_chain(error)))
    };
    let Some(path) = file else {
        let text = policy::read_text(root).map_err(Exit::config)?;
        text.as_deref().map_or(Ok(()), policy::edit::validate).map_err(Exit::config)?;
        return Ok(text);
    };
    let text = text_file::read(path).map_err(|error| failed(path, &error))?;
    policy::edit::validate(&text).map_err(|error| failed(path, &error))?;
    Ok(Some(text))
}

/// `rekey --finish`: the equivalent of `stage-managed` for an existing system with a new key.
pub(super) fn finish_rekey(root: &Root) -> Result<(), Exit> {
    let mut session = InstallerSession::open(root, "rekey", None)?;
    let boot = session.boot_id()?;
    let grant = stage::grant_for_boot(&session.state, &boot)?;
    let found = boot::hostname(root)?;
    if found != grant.hostname.as_str() {
        let name = &grant.hostname;
        let text = format!(
            "/etc/hostname says {found:?}, but this machine was approved as {name:?}; run `hostnamectl set-hostname \
             {name}` and try again"
        );
        return Err(Exit::failed(text));
    }
    let machine_id = boot::machine_id(root)?;
    if !system_marker::was_ever_node(&session.state)? {
        policy::edit::install_default(root)?;
    }
    let InstallerSession { client, state, key, .. } = &mut session;
    let facts = rekey::installed_facts_after_rekey(state, key, &grant, &machine_id)?;
    let persist = || Ok(facts.write(state).map(|()| facts.clone()).map_err(Failure::from)?);
    let facts = block_on(stage::with_progress_reports(client, persist))??;
    session.write_status(AgentPhase::AwaitingCertificate);
    print(&format!("{} is now node {}; run `systemctl start lucia-node-agent`", facts.hostname, facts.node_id));
    Ok(())
}

fn read_own_binary(root: &Root) -> Result<Vec<u8>, Exit> {
    let failed = |error: std::io::Error| Exit::failed(format!("cannot read the agent's binary: {error}"));
    // Read one byte over the limit, so that an oversized file is detected rather than truncated.
    let program = read_bytes(&root.running_binary(), TARGET_FILE_MAX.saturating_add(1)).map_err(failed)?;
    if u64::try_from(program.len()).unwrap_or(u64::MAX) > TARGET_FILE_MAX {
        let mib = TARGET_FILE_MAX >> 20;
        let text = format!(
            "the agent's binary is larger than {mib} MiB; nothing was staged. Put a stripped release build \
             (--release) on the installation medium"
        );
        return Err(Exit::failed(text));
    }
    Ok(program)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::scratch::Scratch;

    #[test]
    fn oversized_binary_is_refused_not_truncated() {
        let scratch = Scratch::new();
        let root = scratch.root();
        let path = root.running_binary();
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        let file = std::fs::File::create(&path).unwrap();
        file.set_len(TARGET_FILE_MAX).unwrap();
        assert_eq!(u64::try_from(read_own_binary(&root).unwrap().len()).unwrap(), TARGET_FILE_MAX);
        file.set_len(TARGET_FILE_MAX + 1).unwrap();
        let refused = read_own_binary(&root).unwrap_err();
        assert!(refused.code == 1 && refused.message.contains("64 MiB"), "{refused:?}");
    }

    #[test]
    fn invalid_policy_is_refused_before_staging() {
        let scratch = Scratch::new();
        let (root, file) = (scratch.root(), scratch.root().join("mine.toml"));
        let code = |file: Option<&Path>| load_policy_text(&root, file).map_err(|exit| exit.code);
        assert_eq!(code(None), Ok(None));
        assert_eq!(code(Some(&file)), Err(CONFIG));
        scratch.put("mine.toml", "later = \"allow\"\n");
        assert_eq!(code(Some(&file)), Err(CONFIG));
        let good = "ssh-key = \"two-owners\"\n";
        scratch.put("mine.toml", good);
        assert_eq!(code(Some(&file)), Ok(Some(good.to_owned())));
        // The install medium's policy applies if none is given.
        scratch.put("etc/lucia/agent-policy.toml", good);
        assert_eq!(code(None), Ok(Some(good.to_owned())));
        scratch.put("etc/lucia/agent-policy.toml", "ssh-key: allow\n");
        assert_eq!(code(None), Err(CONFIG));
    }
}
