//! Output for people: `status`, `why`, `inspect`.

use std::io::{ErrorKind, Write as _};
use std::time::Duration;

use lucia_daemon::clock::SystemClock;
use lucia_daemon::exit::Exit;
use lucia_proto::base::labels::Labels;
use lucia_proto::base::text::{escape, format_duration, pluralize};
use lucia_proto::base::time::Clock as _;
use lucia_proto::node::agent::KeyStorage;
use lucia_proto::node::heartbeat::{DirectoryReport, DirectoryState};
use lucia_proto::node::inventory::HardwareInventory;
use lucia_proto::orders::{OrderCode, OrderKind};
use lucia_proto::owners::policy::Rule;

use super::health::{self, Cause, Health, HealthInput};
use super::obstacle::StartObstacle;
use crate::host::boot::{self};
use crate::host::disk::DiskFault;
use crate::host::error_chain;
use crate::host::root::Root;
use crate::host::state::StateDir;
use crate::host::status::{self, AgentPhase, AgentStatus, NameMismatch, OwnersStatus, RecentOrder};
use crate::identity::installed::InstalledFacts;
use crate::identity::key;
use crate::inventory;
use crate::join::credentials::CredentialRenewal;
use crate::managed::keys::UNORDERED_HINT;
use crate::orders::execute::OrderError;
use crate::provisioning::ProvisionProgram;
use crate::release::history::{History, Trial, TrialOutcome};

pub(super) fn print(text: &str) {
    // A closed pipe only means that the reader has seen enough.
    let _ = writeln!(std::io::stdout(), "{}", text.trim_end());
}

pub(super) fn print_json<T: serde::Serialize>(value: &T) -> Result<(), Exit> {
    print(&lucia_proto::base::json::to_string(value)?);
    Ok(())
}

/// The status as `--json` shows it.
#[derive(serde::Serialize)]
struct StatusJson<'a> {
    #[serde(flatten)]
    status: Option<&'a AgentStatus>,
    health: &'a Health,
    #[serde(rename = "lastUpdate", skip_serializing_if = "Option::is_none")]
    last_update: Option<&'a Trial>,
    #[serde(rename = "keyStorage", skip_serializing_if = "Option::is_none")]
    key_storage: Option<KeyStorage>,
    #[serde(rename = "choriaProblem", skip_serializing_if = "Option::is_none")]
    choria_problem: Option<&'a str>,
}

/// Returns what is wrong with a node's Choria credentials, if it takes any. The agent is healthy without them.
fn describe_choria_problem(root: &Root) -> Option<String> {
    let state = ProvisionProgram::is_installed(root).then(|| StateDir::open(root).ok())??;
    InstalledFacts::read(&state).ok()??;
    match CredentialRenewal::find(root, &state, Some(SystemClock.now())) {
        Ok(due) => {
            due.map(|_| "missing or due. Run `lucia-node-provision renew`, which says why if it fails".to_owned())
        }
        Err(error) => Some(error_chain(&*error)),
    }
}

/// Prints the status, and exits with 1 unless the agent is healthy.
fn print_and_check_health(
    root: &Root,
    json: bool,
    render: impl FnOnce(&HealthInput<'_>, &Health) -> String,
    shows_update: fn(&Trial) -> bool,
) -> Result<(), Exit> {
    if std::fs::read_dir(root.state()).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
        return Err(Exit::failed("only root can read the agent's state. Run this with sudo"));
    }
    // Check the lock first: a daemon that exits in between has already recorded why.
    let lock_owner = StateDir::subcommand_holding_lock(root)?;
    let found = status::read_with_runtime_flag(root)?;
    let from_this_boot = found.as_ref().is_some_and(|found| found.from_this_boot);
    let status = found.map(|found| found.status);
    let boot = boot::boot_id(root).ok();
    let input = HealthInput {
        status: status.as_ref(),
        from_this_boot,
        lock_owner: lock_owner.as_deref(),
        obstacle: StartObstacle::find(root),
        disk_fault: DiskFault::probe(&root.state()),
        key_storage: key::read_storage(root),
        boot: boot.as_ref(),
        since_boot: SystemClock.since_boot(),
        now: SystemClock.now(),
    };
    let health = input.diagnose();
    let history = History::read_or_empty(root);
    let last_update = history.trials.last();
    let choria_problem = describe_choria_problem(root);
    if json {
        let (status, key_storage, choria_problem) = (input.status, input.key_storage, choria_problem.as_deref());
        print_json(&StatusJson { status, health: &health, last_update, key_storage, choria_problem })?;
    } else {
        // It comes first, because a release on trial explains the problems below it.
        if let Some(trial) = last_update.filter(|trial| shows_update(trial)) {
            print(&format!("Last update of the agent: {}.", escape(&trial.describe())));
        }
        print(&render(&input, &health));
        if let Some(problem) = choria_problem {
            print(&format!("Choria credentials: {}.", escape(&problem)));
        }
    }
    if health.healthy { Ok(()) } else { Err(Exit::silent(1)) }
}

pub(super) fn print_status(root: &Root, json: bool) -> Result<(), Exit> {
    print_and_check_health(root, json, format_status_table, |_| true)
}

pub(super) fn print_diagnosis(root: &Root, json: bool) -> Result<(), Exit> {
    print_and_check_health(root, json, format_diagnosis, |trial| {
        matches!(trial.outcome(), None | Some(TrialOutcome::RolledBack))
    })
}

pub(super) fn print_inventory(root: &Root, json: bool) -> Result<(), Exit> {
    let inventory = inventory::gather(root)?;
    if json {
        return print_json(&inventory);
    }
    print(&format_inventory(&inventory));
    Ok(())
}

pub(super) fn format_rows(rows: &[(&str, Option<String>)]) -> String {
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
    let row = |(name, value): &(&str, Option<String>)| {
        value.as_ref().map(|value| format!("{name:width$}  {}\n", escape(value)))
    };
    rows.iter().filter_map(row).collect()
}

fn optional_text<T: ToString>(value: Option<&T>) -> Option<String> {
    value.map(ToString::to_string)
}

fn format_status_table(input: &HealthInput<'_>, health: &Health) -> String {
    let mut all = vec![("health", Some(health.message.clone())), ("fix", health.hint.clone())];
    let Some(status) = input.status else { return format_rows(&all) };
    all.extend([
        ("state", Some(status.summary())),
        ("node", optional_text(status.node_id.as_ref())),
        ("code", optional_text(status.verification_code.as_ref())),
        ("key", optional_text(input.key_storage.as_ref())),
        ("hostname", optional_text(status.hostname.as_ref())),
        ("name", status.other_name.as_ref().map(NameMismatch::describe)),
        ("labels", status.hostname.as_ref().map(|_| describe_labels(status.labels.as_ref()))),
        ("controller", status.controller.clone()),
        ("certificate until", optional_text(status.certificate_until.as_ref())),
        ("last heartbeat", describe_last_heartbeat(status, health)),
        ("instance", optional_text(status.start_id.as_ref())),
        ("directory", status.directory.as_ref().map(describe_directory)),
        ("SSH keys", status.ssh_accounts.map(|count| format!("for {}", pluralize(count, "account")))),
        ("other keys", (status.ssh_unsigned > 0).then(|| describe_keys_with_lost_orders(status.ssh_unsigned))),
        ("removed keys", describe_removed_keys(status)),
        ("frozen", (status.frozen && status.doing != AgentPhase::Stopped).then(|| status.describe_frozen().to_owned())),
        ("clock skew", status.clock_offset_seconds.map(|secs| format!("{secs} s"))),
    ]);
    if let Some(owners) = &status.owners {
        all.extend(owners_rows(owners, input));
        // Recent orders, newest first.
        all.extend(owners.orders.iter().rev().map(|order| ("order", Some(format_order_line(order)))));
    }
    for last in health::relevant_refusals(status, input.is_certificate_expired()) {
        let refused = format!("{}: {} (at {})", last.call, last.what, last.at);
        all.extend([("problem", Some(refused)), ("fix", Some(last.hint.clone()).filter(|hint| !hint.is_empty()))]);
    }
    format_rows(&all)
}

fn describe_labels(labels: Option<&Labels>) -> String {
    match labels {
        None => "unknown".to_owned(),
        Some(labels) if labels.is_empty() => "none".to_owned(),
        Some(labels) => labels.to_string(),
    }
}

fn describe_last_heartbeat(status: &AgentStatus, health: &Health) -> Option<String> {
    let age = health.heartbeat_age_seconds.map(|secs| format!("{} ago", format_duration(Duration::from_secs(secs))));
    match (status.last_heartbeat, age) {
        (Some(at), Some(age)) => Some(format!("{at}, {age}")),
        (at, age) => at.map(|at| at.to_string()).or(age),
    }
}

fn describe_keys_with_lost_orders(account_count: u64) -> String {
    let accounts = pluralize(account_count, "account");
    format!(
        "for {accounts}: this node lost their orders; they stay until an owner signs each account's keys again \
         (`luciactl keys`)"
    )
}

/// Describes the accounts whose keys were removed because no owner had ordered them.
fn describe_removed_keys(status: &AgentStatus) -> Option<String> {
    let names: Vec<_> = status.ssh_removed.iter().map(String::as_str).collect();
    (!names.is_empty()).then(|| format!("for {}: no owner had ordered them; {UNORDERED_HINT}", names.join(", ")))
}

/// Returns the rows for the owners, the worker time and the policy.
fn owners_rows(owners: &OwnersStatus, input: &HealthInput<'_>) -> Vec<(&'static str, Option<String>)> {
    let names: Vec<_> = owners.owners.iter().map(ToString::to_string).collect();
    let permitted: Vec<_> = owners.permitted.iter().map(ToString::to_string).collect();
    let roster = match (owners.roster_version, owners.believed) {
        (0, _) => "none, so orders are refused".to_owned(),
        (version, false) => {
            format!("{version}, not signed by a trusted worker key; orders are refused until a new roster arrives")
        }
        (version, true) if names.is_empty() => format!("{version}, no owners"),
        (version, true) if permitted.is_empty() => format!("{version}; owners {}", names.join(", ")),
        (version, true) => format!("{version}; owners {}; with rules {}", names.join(", "), permitted.join(", ")),
    };
    let now = input.controller_time();
    let answered = owners.answered_at.map(|at| format!("answered at {at}, {} ago", format_duration(now.since(at))));
    let taken = answered.map(|answered| match (input.worker_time_problem(), owners.taken_until) {
        (Some(why), _) => format!("{answered}; {why}"),
        (None, Some(until)) => format!("{answered}; orders are accepted until {until}"),
        (None, None) => answered,
    });
    let unknown = || input.worker_time_problem().map(str::to_owned);
    let rules: Vec<_> =
        owners.rules.iter().map(|(kind, rule)| format!("{} {}", kind.as_str(), rule.as_str())).collect();
    let some = owners.rules.iter().any(|(_, rule)| *rule != Rule::Forbid);
    let policy = match &owners.policy_refused {
        Some(what) if some => format!("{}; {what}", rules.join(", ")),
        Some(what) => format!("everything is forbidden: {what}; {}", crate::owners::policy::POLICY_HINT),
        None => rules.join(", "),
    };
    vec![("roster", Some(roster)), ("worker", taken.or_else(unknown)), ("policy", Some(policy))]
}

fn format_order_line(order: &RecentOrder) -> String {
    let kind = order.kind.map_or("unreadable", OrderKind::as_str);
    let became = match order.refused {
        None if order.kind.is_some_and(|kind| kind.is_job()) => "accepted as a job".to_owned(),
        None => "done".to_owned(),
        // The usual fix, a new order, is refused once the other machine was kept.
        Some(OrderCode::NotPossible) if order.kind == Some(OrderKind::CloneDecision) => {
            format!("refused: {}", OrderError::FormerStart)
        }
        Some(code) => format!("refused ({}). Fix: {}", code.as_str(), code.hint()),
    };
    format!("{} {kind} at {}: {became}", order.code, order.at)
}

/// Describes the directory's state, including what is pending or has failed.
fn describe_directory(report: &DirectoryReport) -> String {
    let state = match report.state {
        DirectoryState::Waiting => "waiting",
        DirectoryState::Ready => "ready",
        DirectoryState::Failed => "failed",
    };
    report.message.as_ref().map_or_else(|| state.to_owned(), |message| format!("{state}: {message}"))
}

/// Describes the main cause and its fix, along with the last order and the clock.
fn format_diagnosis(input: &HealthInput<'_>, health: &Health) -> String {
    let mut sentence = health.message.clone();
    if let Some(hint) = &health.hint {
        sentence.push_str(&format!(". Fix: {hint}"));
    }
    let newest = input.status.and_then(|status| status.owners.as_ref()?.orders.last());
    // A frozen copy refuses the order that keeps its original, and the fix above is the one that works.
    if let Some(order) = newest.filter(|order| order.refused.is_some() && health.cause != Cause::Frozen) {
        sentence.push_str(&format!(". Last order: {}", format_order_line(order)));
    }
    if let Some(removed) = input.status.and_then(describe_removed_keys) {
        sentence.push_str(&format!(". SSH keys were removed {removed}"));
    }
    if let Some(skew) = input.describe_clock_skew().filter(|_| !matches!(health.cause, Cause::Clock | Cause::ClockSkew))
    {
        sentence.push_str(&format!(". Also, {skew} (set it with timedatectl)"));
    }
    escape(&format!("{}.", sentence.trim_end_matches('.')))
}

fn format_inventory(inventory: &HardwareInventory) -> String {
    let mut out = format_rows(&[
        ("architecture", Some(inventory.architecture.to_string())),
        ("boot", Some(format!("{:?}", inventory.boot_mode))),
        ("secure boot", optional_text(inventory.secure_boot.as_ref())),
        ("manufacturer", optional_text(inventory.manufacturer.as_ref())),
        ("model", optional_text(inventory.model.as_ref())),
        ("serial number", optional_text(inventory.serial_number.as_ref())),
        ("hardware UUID", optional_text(inventory.hardware_uuid.as_ref())),
        ("processor", optional_text(inventory.cpu_model.as_ref())),
        ("logical processors", Some(inventory.logical_cpu_count.to_string())),
        ("memory", Some(format!("{} MiB", inventory.memory_bytes >> 20))),
    ]);
    for interface in &inventory.interfaces {
        let addresses: Vec<_> = interface.addresses.iter().map(ToString::to_string).collect();
        out.push_str(&format!("interface  {}  {}  {}\n", interface.name, interface.mac_address, addresses.join(" ")));
    }
    for disk in &inventory.disks {
        let kind = match (disk.is_removable, disk.is_read_only) {
            (false, false) => "",
            (true, _) => "  removable",
            (false, true) => "  read-only",
        };
        let model = disk.model.as_ref().map(|model| escape(model.as_str())).unwrap_or_default();
        out.push_str(&format!("disk  {}  {}  {} MiB  {model}{kind}\n", disk.id, disk.path, disk.size_bytes >> 20));
    }
    out
}

#[cfg(test)]
mod tests;
