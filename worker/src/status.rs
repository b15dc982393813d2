//! The worker's status: whether it is running, what it holds, and one sentence per problem.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lucia_choria::server_token::TOO_SHORT;
use lucia_durable::{Lease, process_may_exist};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::WORKER_STATUS_MAX;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::{escape, pluralize};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::owner_queue::{AuditHeadFile, OwnerFile};
use lucia_proto::files::worker_status::{WorkerStatus, WorkerUnavailable};
use lucia_proto::owners::owner::{OwnerName, Role};
use lucia_proto::pki::controller_url::ControllerUrl;
use lucia_proto::register::AccessState;
use serde::{Serialize, Serializer};

use crate::audit;
use crate::backup::state::maintenance_status;
use crate::config::{Config, ProvisioningConfig};
use crate::controllers::{ControllerState, ListedController, list_controllers, requested_key};
use crate::cycle::{ENDPOINT_PER_HOUR, STATUS_FILE, lease_file_name};
use crate::directory;
use crate::error_chain;
use crate::files::known_file_name;
use crate::ledger::{AuditAnchor, HourlyWindow, Ledger, NodeNames, Records};
use crate::owners::applications::read_applications;
use crate::owners::queue::OwnerQueue;
use crate::owners::roster;
use crate::provisioning::credentials::load_signer;
use crate::queue::{Queue, blocking_directories, controller_can_move_queues};
use crate::state_dir::orchestrator_cas;
use crate::state_dir::{Identity, StateDir};
use crate::survey::{Outlook, Survey, SurveyRow, ok_or_report, survey_queue};
use lucia_people::api::alerts::findings::AlertFinding;
use lucia_people::api::alerts::site::{CA_WARNING, backup_findings, ca_findings};

mod pending;

pub use pending::pending_table;

const SIGNING_TOKEN_ENDS_SOON: Duration = Duration::from_secs(30 * 24 * 3600);

/// Maximum node names in one line.
const NAMES_SHOWN: usize = 100;

/// The worker, as `status` shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// Whether nodes can get certificates: there are no problems, and the worker ran in the last 45 s.
    pub ready: bool,
    /// When the worker last took a turn.
    pub checked_at: Option<UnixTime>,
    /// `operator`, `journal` or `owner`.
    pub admission: &'static str,
    /// SHA-256 of the root.
    pub fleet: Option<Digest>,
    /// Where owners and servers reach the controller.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub controller_urls: Vec<ControllerUrl>,
    /// Where the root's key is, as long as it has not been taken offline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub root_key: Option<PathBuf>,
    /// `embedded`, or step-ca's address if it responds.
    pub ca: Option<String>,
    /// When the issuing CA expires.
    pub issuing_ca_not_after: Option<UnixTime>,
    /// Version of the bundle in force.
    pub bundle_version: Option<u64>,
    /// Version of the roster in force; none before the first owner was approved.
    pub roster_version: Option<u64>,
    /// Names of those who may sign orders.
    pub owners: Vec<OwnerName>,
    /// Number of applications to become an owner.
    pub applications: usize,
    /// Lines of the ledger.
    pub ledger_lines: u64,
    /// SHA-256 of its last line.
    pub ledger_head: Option<Digest>,
    /// Torn last lines of it that were dropped.
    pub ledger_torn: u64,
    /// Members.
    pub nodes: usize,
    /// Of those, nodes that have no certificate yet.
    pub uncertified: usize,
    /// Nodes whose keys are permanently barred.
    pub barred: usize,
    /// Of those, the nodes whose access is not yet withdrawn.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_withdrawn: Vec<Hostname>,
    /// Live certificates that were signed too late to be handed out.
    pub orphaned: usize,
    /// Nodes whose certificate expired more than `max-lapse` ago.
    pub lapsed: usize,
    /// The latest anchor of the controller's audit log.
    pub audit: Option<AuditAnchor>,
    /// Usage of the hourly limits.
    pub limits: Vec<LimitUsage>,
    /// Pending operator actions, one sentence each. They do not block other nodes.
    pub acts: Vec<String>,
    /// The CAs and certificates that expire soon, one sentence each, with the fix.
    pub expiries: Vec<String>,
    /// What is wrong with the backups, likewise.
    #[serde(serialize_with = "serialize_texts")]
    pub backup_problems: Vec<AlertFinding>,
    /// When the endpoint's newest certificate expires.
    pub endpoint_not_after: Option<UnixTime>,
    /// The approved controllers, and those that wait for approval.
    pub controllers: Vec<ListedController>,
    /// When the newest directory server certificate signed here expires.
    pub directory_certificate_not_after: Option<UnixTime>,
    /// `none`, or the directory's address if it responds.
    pub directory: Option<String>,
    /// Requests that wait for `approve`.
    pub awaiting: usize,
    /// Problems, one sentence each, with the fix.
    pub problems: Vec<String>,
}

fn serialize_texts<S: Serializer>(findings: &[AlertFinding], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(findings.iter().map(|finding| finding.text.as_str()))
}

/// Usage of one hourly limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LimitUsage {
    /// What is limited.
    pub what: &'static str,
    /// The count in the last hour.
    pub used: usize,
    /// The limit per hour.
    pub max: usize,
}

/// Collects the status without changing anything.
#[must_use]
pub fn collect_status(config: &Config, now: UnixTime) -> Status {
    let mut status = Status { admission: config.admission_mode(false).as_str(), ..Status::default() };
    match StateDir::open(config) {
        Ok(home) => check_state_dir(&mut status, config, &home, now),
        Err(error) => status.problems.push(error_chain(&error)),
    }
    check_queues_and_liveness(&mut status, config, now);
    status.acts.extend(config.provisioning.as_ref().and_then(|config| check_signing_key(config, now)));
    status.ready = status.problems.is_empty();
    status
}

/// A problem here stops no enrollment by other means, so the worker stays ready.
fn check_signing_key(config: &ProvisioningConfig, now: UnixTime) -> Option<String> {
    match load_signer(config, now) {
        Err(error) => Some(format!("no server JWT is issued: {}", error_chain(&*error))),
        Ok(Some(_)) if config.validity <= TOO_SHORT => Some(
            "server JWTs last a year, because server-jwt-validity is an hour or less; set it to 2h or more".to_owned(),
        ),
        Ok(signer) => signer?
            .expires_at()
            .filter(|end| end.since(now) < SIGNING_TOKEN_ENDS_SOON)
            .map(|end| format!("jwt-signing-token expires at {end}, and with it every server JWT; replace that file")),
    }
}

fn check_state_dir(status: &mut Status, config: &Config, state_dir: &StateDir, now: UnixTime) {
    let mut identity = ok_or_report(state_dir.load_identity(config), &mut status.problems);
    identity.iter_mut().for_each(|identity| identity.select_ca(now));
    if let Some(identity) = &identity {
        status.fleet = Some(identity.root.sha256());
        status.bundle_version = Some(identity.bundle.bundle().version);
        status.ca = ok_or_report(identity.ca.check_health(), &mut status.problems);
        let end = identity.ca.not_after();
        status.issuing_ca_not_after = Some(end);
        if now > end {
            status.problems.push("no certificates are issued until the CA is renewed".to_owned());
        }
        let maintenance = maintenance_status(config, identity);
        status.expiries.extend(ca_findings(&maintenance, now).iter().map(|finding| finding.text.to_string()));
        status.expiries.extend(check_orchestrator_ca(identity, now));
        status.backup_problems = backup_findings(&maintenance, now);
        if let Some(health) = ok_or_report(
            directory::check_health(config, &identity.root, &crate::start_stopwatch()),
            &mut status.problems,
        ) {
            status.directory = Some(health.summary);
            status.acts.extend(health.slow);
        } else if let Some(site) = &config.directory {
            status.directory = Some(format!("{}, unreachable; see below", site.uri));
        }
    }
    let Some(ledger) = ok_or_report(Ledger::load(&state_dir.dir), &mut status.problems) else { return };
    let records = ledger.records();
    status.ledger_lines = records.line_count();
    status.ledger_head = Some(ledger.head_hash());
    if let Some(identity) = &identity {
        check_owners(status, state_dir, identity);
        check_applications(status, config, identity, records, now);
    }
    status.admission = config.admission_mode(records.has_owner()).as_str();
    check_nodes(status, config, records, now);
    check_audit(status, config, records, now);
    status.limits = hourly_limit_usage(config, records, now);
    check_controllers(status, config, records, now);
    check_directory(status, config, records, now);
    let Survey { requests, problems } = survey_queue(config, state_dir, records, now);
    let owner = requests.iter().filter(|row| row.outlook == Outlook::AwaitsOwner).count();
    let waits = |row: &&SurveyRow| matches!(row.outlook, Outlook::AwaitsAdmission | Outlook::AwaitsReplacement);
    let operator = requests.iter().filter(waits).count();
    status.awaiting = owner + operator;
    for (count, noun, what) in [
        (operator, "request", "for `approve`"),
        (owner, "request", "for an owner to sign the approval (`luciactl sign CODE`), or for `approve` here"),
    ] {
        if count > 0 {
            let count = pluralize(u64::try_from(count).unwrap_or(u64::MAX), noun);
            status.acts.push(format!("{count} waiting {what}; see: lucia-enrollment-worker pending"));
        }
    }
    status.problems.extend(problems);
}

fn check_orchestrator_ca(identity: &Identity, now: UnixTime) -> Option<String> {
    let end = orchestrator_cas(identity.bundle.bundle()).first()?.not_after;
    let hint = "run: lucia-enrollment-worker orchestrator-ca";
    (end.since(now) < CA_WARNING).then(|| format!("the CA for orchestrators expires at {end}; {hint}"))
}

/// Joins names into one line, up to a readable number.
#[must_use]
pub fn join_names(names: &[Hostname]) -> String {
    let shown: Vec<&str> = names.iter().take(NAMES_SHOWN).map(Hostname::as_str).collect();
    match names.len().saturating_sub(NAMES_SHOWN) {
        0 => shown.join(" "),
        more => format!("{} and {more} more", shown.join(" ")),
    }
}

fn check_owners(status: &mut Status, state_dir: &StateDir, identity: &Identity) {
    if let Some(roster) =
        ok_or_report(roster::load_without_repair(&state_dir.dir, identity), &mut status.problems).flatten()
    {
        status.roster_version = Some(roster.version());
        let owners = roster.roster().owners.iter().filter(|owner| owner.role == Role::Owner);
        status.owners = owners.map(|owner| owner.name.clone()).collect();
    }
}

fn check_applications(status: &mut Status, config: &Config, identity: &Identity, records: &Records, now: UnixTime) {
    // `owner pending` reports queue problems.
    status.applications = read_applications(config, &identity.root.sha256(), now).without_revoked(records).open.len();
    if status.applications > 0 {
        let count = pluralize(u64::try_from(status.applications).unwrap_or(u64::MAX), "person");
        status.acts.push(format!("{count} waiting for approval; see: lucia-enrollment-worker owner pending"));
    }
}

fn check_controllers(status: &mut Status, config: &Config, records: &Records, now: UnixTime) {
    // A site that has moved to approved controllers lets this certificate expire.
    let endpoint = records.endpoint_serial_and_expiry().map(|(_, not_after)| *not_after);
    status.endpoint_not_after = endpoint.filter(|not_after| records.controllers().is_empty() || now <= *not_after);
    status.controllers = list_controllers(config, records);
    // A lone controller on this host also asks under its name, but needs no approval.
    let local_key = requested_key(config, None).filter(|_| records.controllers().is_empty());
    let is_local = |name| local_key.is_some() && requested_key(config, Some(name)) == local_key;
    if status.controllers.iter().any(|it| it.state != ControllerState::Approved && !is_local(&it.name)) {
        status.acts.push("a controller's key is not approved; see: lucia-enrollment-worker controller list".to_owned());
    }
}

/// Only an operator can renew the directory server's certificate, so warn in the last third of its lifetime.
fn check_directory(status: &mut Status, config: &Config, records: &Records, now: UnixTime) {
    status.directory_certificate_not_after = records.directory_certificate_expiry();
    if let (Some(server), Some(end)) = (&config.directory_server, records.directory_certificate_expiry())
        && end.since(now) < server.lifetime / 3
    {
        status.expiries.push(format!(
            "the directory server's certificate expires at {end}; sign a new request: lucia-enrollment-worker \
             sign-directory --csr - --out - <directory.csr >directory.pem"
        ));
    }
}

fn check_nodes(status: &mut Status, config: &Config, records: &Records, now: UnixTime) {
    status.ledger_torn = records.torn_line_count_and_time().map_or(0, |(count, _)| count);
    status.orphaned = records.undelivered_certificate_count(now);
    for node in records.nodes() {
        let NodeNames { hostname, fingerprint, .. } = &node.names;
        if node.is_barred() {
            status.barred += 1;
            status.not_withdrawn.extend((node.access() == Some(AccessState::Pending)).then(|| hostname.clone()));
            continue;
        }
        let lapsed = node.leaf.as_ref().is_some_and(|(_, end)| now.since(*end) > config.max_lapse);
        status.nodes += 1;
        status.uncertified += usize::from(node.leaf.is_none());
        status.lapsed += usize::from(lapsed && !node.is_lapse_released(now));
        if node.needs_new_approval {
            status.acts.push(format!(
                "{hostname} was suspended before the upgrade. Remove it with `lucia-enrollment-worker remove {hostname}`, \
                 or keep it: lucia-enrollment-worker approve {} --fingerprint {fingerprint}",
                fingerprint.verification_code()
            ));
        }
    }
}

/// Checks the controller's audit log against the one seen before.
fn check_audit(status: &mut Status, config: &Config, records: &Records, now: UnixTime) {
    status.audit = records.audit_log_anchors().last();
    // The survey reports problems with the owners' queue.
    let Ok(queue) = OwnerQueue::open(config) else { return };
    let bytes = queue.read_request(&OwnerFile::AuditHead).ok().flatten();
    let claimed = bytes.and_then(|bytes| AuditHeadFile::from_bytes(&bytes).ok());
    if let Some(Err(error)) = claimed.map(|claimed| audit::new_anchor_if_due(records, claimed.chain, now)) {
        status.acts.push(error_chain(&error));
    }
}

fn hourly_limit_usage(config: &Config, records: &Records, now: UnixTime) -> Vec<LimitUsage> {
    let rates = records.hourly_rates();
    let used = |what, recent: &HourlyWindow, max| LimitUsage { what, used: recent.count_in_last_hour(now), max };
    vec![
        used("automatic admissions", &rates.admissions, config.limits.new_nodes),
        used("certificates", &rates.leaves, config.limits.certificates),
        used("endpoint certificates", &rates.endpoint, ENDPOINT_PER_HOUR),
    ]
}

fn check_queues_and_liveness(status: &mut Status, config: &Config, now: UnixTime) {
    // The survey has reported problems with the directories.
    let Ok(queue) = Queue::open(config) else { return };
    if controller_can_move_queues(config) {
        status.acts.push(
            "the controller's user can move the worker's queue directories; make root their owner: systemd-tmpfiles \
             --create"
                .to_owned(),
        );
    }
    let owners = OwnerQueue::open(config).ok();
    for path in blocking_directories(&queue.responses)
        .into_iter()
        .chain(owners.iter().flat_map(|owners| blocking_directories(&owners.responses)))
    {
        let path = path.display();
        status.problems.push(format!(
            "{path} is a directory and blocks the worker's answer; find out who created it, then remove it"
        ));
    }
    if queue.is_blocked_by_directory(&known_file_name(STATUS_FILE)) {
        return;
    }
    let start = "start it: systemctl start lucia-enrollment-worker";
    let Some(seen) = last_published_status(&queue) else {
        return status.problems.push(format!("the worker has not run yet; {start}"));
    };
    status.checked_at = Some(seen.checked_at);
    if StateDir::open(config).is_ok_and(|state_dir| has_service_stopped(&state_dir)) {
        return status.problems.push(format!("the worker is not running; {start}"));
    }
    let Err(error) = seen.check_available(now) else { return };
    let hint = match error {
        WorkerUnavailable::NotReady if !status.problems.is_empty() => return,
        WorkerUnavailable::NotReady => "see its log: journalctl -u lucia-enrollment-worker",
        WorkerUnavailable::Stale { .. } => start,
        WorkerUnavailable::Ahead { .. } => "correct this machine's clock",
    };
    status.problems.push(format!("{error}; {hint}"));
}

/// After `once`, the lease is free too, but nothing has stopped that should be running.
fn has_service_stopped(state_dir: &StateDir) -> bool {
    let mut last_subcommand_was_once = false;
    let owner = Lease::owning_process(&state_dir.dir, &lease_file_name(), |label| {
        last_subcommand_was_once = label.ends_with(" once");
        process_may_exist(label)
    });
    matches!(owner, Ok(None)) && !last_subcommand_was_once
}

fn last_published_status(queue: &Queue) -> Option<WorkerStatus> {
    WorkerStatus::from_bytes(&queue.read_response(&known_file_name(STATUS_FILE), WORKER_STATUS_MAX)?).ok()
}

/// Returns whether the worker's service is running and has finished a cycle lately.
#[must_use]
pub fn is_worker_running(config: &Config, home: &StateDir, now: UnixTime) -> bool {
    if matches!(Lease::owning_process(&home.dir, &lease_file_name(), process_may_exist), Ok(None)) {
        return false;
    }
    let seen = Queue::open(config).ok().as_ref().and_then(last_published_status);
    seen.is_some_and(|seen| !matches!(seen.check_available(now), Err(WorkerUnavailable::Stale { .. })))
}

impl Status {
    /// Formats the status for people, omitting absent or empty values.
    #[must_use]
    pub fn format_table(&self) -> String {
        let time = |at: Option<UnixTime>| at.map(|at| at.to_string());
        let some = |count: usize, what: &str| (count > 0).then(|| format!("{count} {what}"));
        let owners = self.owners.iter().map(OwnerName::as_str).collect::<Vec<_>>().join(" ");
        let ledger = self.ledger_head.map_or_else(String::new, |head| format!(", head {head}"));
        let mut rows = vec![
            ("ready", Some(if self.ready { "yes" } else { "no" }.to_owned())),
            ("last turn", Some(time(self.checked_at).unwrap_or_else(|| "none yet".to_owned()))),
            ("root SHA-256", self.fleet.map(|fleet| fleet.to_string())),
            ("CA", self.ca.clone()),
            ("issuing CA until", time(self.issuing_ca_not_after)),
            ("endpoint until", time(self.endpoint_not_after)),
            ("bundle version", self.bundle_version.map(|version| version.to_string())),
            ("roster version", self.roster_version.map(|version| version.to_string())),
            ("owners", Some(owners).filter(|owners| !owners.is_empty())),
            ("ledger", Some(format!("{}{ledger}", pluralize(self.ledger_lines, "line")))),
            ("torn lines dropped", (self.ledger_torn > 0).then(|| self.ledger_torn.to_string())),
            ("nodes", Some(self.describe_nodes())),
            ("access not withdrawn", Some(join_names(&self.not_withdrawn)).filter(|names| !names.is_empty())),
            ("lapsed", some(self.lapsed, "offline for longer than max-lapse")),
            ("orphaned", some(self.orphaned, "signed too late to deliver, and still valid")),
            ("admission", Some(self.admission.to_owned())),
            ("audit", self.audit.map(|seen| describe_anchor(&seen))),
            ("directory", self.directory.clone()),
            ("directory until", time(self.directory_certificate_not_after)),
            ("awaiting approval", some(self.awaiting, "in the queue")),
        ];
        rows.extend(self.controllers.iter().map(|controller| ("controller", Some(controller.describe()))));
        for LimitUsage { what, used, max } in self.limits.iter().filter(|limit| limit.used > 0) {
            rows.push(("in the last hour", Some(format!("{what}: {used} of {max}"))));
        }
        let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
        let rows = rows.into_iter().filter_map(|(name, value)| Some(format!("{name:<width$}  {}\n", value?)));
        let acts = self
            .acts
            .iter()
            .chain(&self.expiries)
            .map(String::as_str)
            .chain(self.backup_problems.iter().map(|finding| finding.text.as_str()))
            .map(|act| format!("\n> {}\n", escape(act)));
        let problems = self.problems.iter().map(|problem| format!("\n! {}\n", escape(problem)));
        let reminder = self.root_key.as_deref().map(|path| format!("\n> {}\n", root_key_reminder(path)));
        rows.chain(reminder).chain(acts).chain(problems).collect()
    }

    /// Describes the ledger's nodes. Unlike `luciactl nodes`, this includes admitted nodes without a certificate and
    /// removed nodes.
    fn describe_nodes(&self) -> String {
        let mut words = format!("{} in the ledger", self.nodes + self.barred);
        let without = self.uncertified;
        for (count, what) in [
            (self.nodes.saturating_sub(without), "with a certificate"),
            (without, "approved without a certificate yet"),
            (self.barred, "removed and permanently barred"),
        ] {
            if count > 0 {
                let _ = write!(words, ", {count} {what}");
            }
        }
        words
    }
}

pub(crate) fn root_key_reminder(path: &Path) -> String {
    format!(
        "The root key is still on this host: {}\n  Move it to a drive that you keep offline: lucia-enrollment-worker \
         setup --root-key-to DIR",
        path.display()
    )
}

/// Describes the latest anchor. It is taken hourly, so it is not the current line count.
fn describe_anchor(anchor: &AuditAnchor) -> String {
    let lines = pluralize(anchor.chain.entries, "line");
    format!("the controller's first {lines} anchored at {}; updated hourly", anchor.at)
}

#[cfg(test)]
mod tests {
    use lucia_proto::files::audit_chain::AuditChain;

    use super::*;

    /// A new fleet and a full status; absent values have no row.
    #[test]
    fn status_table_matches_snapshot() {
        let at = |secs: u64| Some(UnixTime::from_secs(1_795_982_400 + secs));
        let begun = Status { admission: "operator", ..Status::default() };
        let names = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect();
        let all = Status {
            controller_urls: Vec::new(),
            expiries: Vec::new(),
            backup_problems: Vec::new(),
            ready: true,
            checked_at: at(0),
            admission: "owner",
            fleet: Some(Digest::of(b"root")),
            root_key: Some("/var/lib/lucia/worker/ca/root.key".into()),
            ca: Some("embedded".to_owned()),
            issuing_ca_not_after: at(1000),
            bundle_version: Some(2),
            roster_version: Some(3),
            owners: ["alice", "bob"].map(|name| name.parse().unwrap()).into(),
            applications: 1,
            ledger_lines: 12,
            ledger_head: Some(Digest::of(b"line")),
            ledger_torn: 1,
            nodes: 5,
            uncertified: 1,
            barred: 4,
            not_withdrawn: names(&["n9"]),
            orphaned: 1,
            lapsed: 1,
            audit: at(0).map(|at| AuditAnchor {
                at,
                chain: AuditChain { entries: 5, head: Digest::of(b"audit") },
                accepted: false,
            }),
            limits: vec![
                LimitUsage { what: "certificates", used: 3, max: 10 },
                LimitUsage { what: "endpoint certificates", used: 0, max: 2 },
            ],
            acts: vec!["somebody has to do this".to_owned()],
            endpoint_not_after: at(2000),
            controllers: vec![ListedController {
                name: "ctl-a".parse().unwrap(),
                state: ControllerState::Approved,
                fingerprint: None,
                certificate_not_after: at(2500),
            }],
            directory_certificate_not_after: at(3000),
            directory: Some("none".to_owned()),
            awaiting: 2,
            problems: vec!["this is wrong".to_owned()],
        };
        let views = [begun.format_table(), all.format_table()].join("\n");
        expect_test::expect_file!["status/snapshots/status.txt"].assert_eq(&views);
    }
}
