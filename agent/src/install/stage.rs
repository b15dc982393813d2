//! `stage-managed`: copies the agent, its settings, its key and its orders to the newly installed system.
//!
//! Staging is idempotent: a second run produces the same files, even after a crash. `installed.json` is written last,
//! so that on a half-staged system the agent refuses to start rather than starting without a key.

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::random;
use lucia_durable::crash_point;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::first_contact::{Accepted, Grant};
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::node::report::{Progress, Purpose};
use thiserror::Error;

use super::{Installation, fetch_machine_state};
use crate::client::config::{DEFAULT_ROOT_FILE, STAGED_PROXY_CA, TrustConfig};
use crate::client::transport::Transport;
use crate::client::{CallError, Client};
use crate::host::boot::{BootId, MachineId};
use crate::host::root::AGENT_BINARY;
use crate::host::state::StateDir;
use crate::host::target::InstallTarget;
use crate::identity::installed::InstalledFacts;
use crate::identity::key;
use crate::identity::key_file::KeyFile;
use crate::owners::policy;
use crate::release::{self, store};
use crate::systemd::program::{AGENT_UNIT, WATCHER_UNIT};

/// The shipped systemd unit.
pub const UNIT: &str = include_str!("../../../systemd/lucia-node-agent.service");
const WATCHER: &str = include_str!("../../../systemd/lucia-agent-watch.service");
/// The shipped tmpfiles configuration for the agent's directories.
pub const TMPFILES: &str = include_str!("../../../systemd/lucia-node-agent.tmpfiles");
/// Maximum length of a progress message.
const MESSAGE_MAX: usize = 400;

const REPORT_FAILED: &str = "the controller did not accept the progress report";
const STATE_WRITE_FAILED: &str = "cannot write the target's state directory";
const NO_MACHINE_ID: &str = "the target's /etc/machine-id is invalid; empty the file";

/// Why staging failed.
#[derive(Debug, Error)]
pub enum StageError {
    /// There is no grant.
    #[error("installation is not approved yet; run `lucia-node-agent wait-install` first")]
    NoGrant,
    /// The grant was issued in another boot.
    #[error("the installer has rebooted since the grant was issued; discover and approve this machine again")]
    OtherBoot,
    /// The machine was approved as a running system.
    #[error("this machine was approved to join without an installation; run `lucia-node-agent join`")]
    Joins,
    /// The target has another node's key.
    #[error("the target contains another node's key; use the approved disk, or erase this one first")]
    OtherKey,
    /// The target already has a different policy.
    #[error(
        "the target has a different /etc/lucia/agent-policy.toml, which staging never replaces; remove it, or change \
         it with `lucia-node-agent policy` after booting"
    )]
    OtherPolicy,
    /// Any other failure.
    #[error(transparent)]
    Failed(#[from] Failure),
    /// The controller reports an unexpected phase.
    #[error("the controller reports this machine as {0:?}; discover and approve it again")]
    Phase(MachinePhase),
}

/// What is staged in addition to the grant.
#[derive(Clone, Copy, Debug)]
pub struct StageInputs<'a> {
    /// The settings and root certificate.
    pub trust: &'a TrustConfig,
    /// This machine's key.
    pub key: &'a KeyFile,
    /// The installer's boot.
    pub boot: &'a BootId,
    /// The agent's executable.
    pub program: &'a [u8],
}

/// Returns the grant issued to this boot of the installer.
///
/// # Errors
/// [`StageError::NoGrant`], [`StageError::OtherBoot`].
pub fn grant_for_boot(state: &StateDir, boot: &BootId) -> Result<Grant, StageError> {
    let installation = Installation::read(state).or_failed("cannot read the grant")?.ok_or(StageError::NoGrant)?;
    let other_boot = installation.boot_id != *boot;
    let grant = installation.grant.ok_or(StageError::NoGrant)?;
    // A running system is still the same system after a reboot.
    if other_boot && grant.disk_id.is_some() { Err(StageError::OtherBoot) } else { Ok(grant) }
}

/// Stages the system, notifying the controller before and after. A write failure is reported as `Failed`.
///
/// # Errors
/// Any [`StageError`].
pub async fn stage_and_report<T: Transport>(
    client: &mut Client<T>,
    target: &InstallTarget,
    grant: &Grant,
    inputs: StageInputs<'_>,
) -> Result<InstalledFacts, StageError> {
    if grant.disk_id.is_none() {
        return Err(StageError::Joins);
    }
    with_progress_reports(client, || write_agent_files(target, grant, inputs)).await
}

/// Runs the final step of an installation, notifying the controller before and after. A failure is reported as
/// `Failed`.
///
/// # Errors
/// Any [`StageError`].
pub async fn with_progress_reports<T: Transport>(
    client: &mut Client<T>,
    work: impl FnOnce() -> Result<InstalledFacts, StageError>,
) -> Result<InstalledFacts, StageError> {
    let phase = fetch_machine_state(client).await.or_failed(REPORT_FAILED)?.phase;
    match phase {
        MachinePhase::Approved | MachinePhase::Installing => {
            report_phase(client, MachinePhase::Installing, "staging the agent").await?;
        }
        // An earlier run finished, but the response was lost.
        MachinePhase::AwaitingEnrollment => {}
        phase => return Err(StageError::Phase(phase)),
    }
    match work() {
        Ok(facts) => {
            report_phase(client, MachinePhase::AwaitingEnrollment, "staged; rebooting into the installed system")
                .await?;
            Ok(facts)
        }
        Err(error) => {
            let message: String = crate::host::error_chain(&error).chars().take(MESSAGE_MAX).collect();
            // The error itself matters more than whether it reached the controller.
            if let Err(report_error) = report_phase(client, MachinePhase::Failed, &message).await {
                tracing::warn!("{}", crate::host::error_chain(&report_error));
            }
            Err(error)
        }
    }
}

async fn report_phase<T: Transport>(
    client: &mut Client<T>,
    phase: MachinePhase,
    message: &str,
) -> Result<(), StageError> {
    Ok(send_progress(client, phase, message).await.or_failed(REPORT_FAILED)?)
}

pub(crate) async fn send_progress<T: Transport>(
    client: &mut Client<T>,
    phase: MachinePhase,
    message: &str,
) -> Result<(), CallError> {
    let node_id = client.node_id().clone();
    let message = lucia_proto::base::text::escape(message);
    let progress = Progress { node_id, purpose: Purpose::Progress, phase, message };
    let answer = client.call(Endpoint::Progress, &progress, None).await?;
    // Any other response is not from the controller, so the report did not arrive.
    let Accepted { .. } = answer.parse_json()?;
    Ok(())
}

/// Installs the node's policy: `policy_text`, or one that allows every kind of order in this version. An existing file is
/// kept, so that staging again never allows more.
///
/// # Errors
/// [`StageError::OtherPolicy`] if an existing policy differs from `policy_text`.
pub fn install_policy(target: &InstallTarget, policy_text: Option<&str>) -> Result<(), StageError> {
    match target.read("etc/lucia", policy::NAME)? {
        None => {
            let text = policy_text.map_or_else(policy::edit::default_text, str::to_owned);
            Ok(target.write_file("etc/lucia", policy::NAME, text.as_bytes(), 0o644)?)
        }
        Some(found) if policy_text.is_some_and(|given| found != given.as_bytes()) => Err(StageError::OtherPolicy),
        Some(_) => Ok(()),
    }
}

/// Writes everything but the policy, durably.
///
/// # Errors
/// The [`StageError`] for the first file that could not be written; a second run resumes from there.
pub fn write_agent_files(
    target: &InstallTarget,
    grant: &Grant,
    inputs: StageInputs<'_>,
) -> Result<InstalledFacts, StageError> {
    // If the installer put the package on the target, dpkg owns these files.
    if !store::has_linked_agent(target)? {
        let release = release::describe_own_program(inputs.program.to_vec(), crate::host::build::version())?;
        store::write_release(target, "usr/lib/lucia/agent", &release)?;
        // Lets an operator on the node run `lucia-node-agent why`.
        target.write_symlink("usr/bin", "lucia-node-agent", AGENT_BINARY)?;
        target.write_file("usr/lib/systemd/system", AGENT_UNIT, UNIT.as_bytes(), 0o644)?;
        target.write_file("usr/lib/systemd/system", WATCHER_UNIT, WATCHER.as_bytes(), 0o644)?;
        enable_unit(target, WATCHER_UNIT)?;
        target.write_file("usr/lib/tmpfiles.d", "lucia-node-agent.conf", TMPFILES.as_bytes(), 0o644)?;
    }
    let mut config = inputs.trust.config.clone();
    config.root_file = DEFAULT_ROOT_FILE.into();
    if let Some(ca) = config.proxy.as_mut().and_then(|proxy| proxy.ca.as_mut()) {
        ca.file = STAGED_PROXY_CA.into();
        target.write_file("etc/lucia", "proxy-ca.pem", ca.pem.as_bytes(), 0o644)?;
    }
    target.write_file("etc/lucia", "root.pem", inputs.trust.root.pem().as_bytes(), 0o644)?;
    target.write_file("etc/lucia", "agent.toml", config.to_text().as_bytes(), 0o644)?;
    target.write_file("etc", "hostname", format!("{}\n", grant.hostname).as_bytes(), 0o644)?;
    let machine_id = ensure_machine_id(target)?;

    let mut state = StateDir::lock_dir(target.ensure_private_dir("var/lib/lucia/agent")?, "stage-managed")
        .or_failed(STATE_WRITE_FAILED)?;
    match key::read_if_present(&state).or_failed(STATE_WRITE_FAILED)? {
        None => key::store_first(&mut state, inputs.key).or_failed(STATE_WRITE_FAILED)?,
        Some(found) if found.public() == inputs.key.public() => {
            state.record_key_written().or_failed(STATE_WRITE_FAILED)?
        }
        Some(_) => return Err(StageError::OtherKey),
    }
    crash_point!("agent/key-staged", state.path()).map_err(Failure::from)?;
    enable_unit(target, AGENT_UNIT)?;
    let facts = InstalledFacts {
        schema_version: None,
        joined: None,
        node_id: inputs.key.public().fingerprint().node_id(),
        task_id: grant.task_id.clone(),
        hostname: grant.hostname.clone(),
        install_boot_id: Some(inputs.boot.clone()),
        machine_id,
    };
    facts.write(&state).or_failed(STATE_WRITE_FAILED)?;
    crash_point!("agent/staged", state.path()).map_err(Failure::from)?;
    Ok(facts)
}

fn enable_unit(target: &InstallTarget, unit: &str) -> Result<(), Failure> {
    target.write_symlink("etc/systemd/system/multi-user.target.wants", unit, &format!("/usr/lib/systemd/system/{unit}"))
}

/// Returns the target's machine id, creating one if needed: installers leave the file empty or `uninitialized`.
fn ensure_machine_id(target: &InstallTarget) -> Result<MachineId, StageError> {
    let found = target.read("etc", "machine-id")?.unwrap_or_default();
    let text = std::str::from_utf8(&found).or_failed(NO_MACHINE_ID)?.trim();
    if !matches!(text, "" | "uninitialized") {
        return Ok(text.parse().or_failed(NO_MACHINE_ID)?);
    }
    let id = MachineId::from_random(*random::bytes().or_failed("cannot generate a machine id")?);
    target.write_file("etc", "machine-id", format!("{id}\n").as_bytes(), 0o444)?;
    Ok(id)
}
