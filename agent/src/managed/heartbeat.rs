//! The heartbeat loop: sends a heartbeat every 30 seconds over one persistent connection, using readings taken by
//! another loop.

use std::cell::RefCell;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use lucia_daemon::backoff::{Backoff, RetryPolicy};
use lucia_daemon::clock::shortened_for_tests;
use lucia_daemon::failure::Failure;
use lucia_daemon::random;
use lucia_proto::base::bounded::OutOfBounds;
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::extensions::Extensions;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{CALL_GAP, FOLLOW_UP_GAP, HEARTBEAT_INTERVAL};
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::agent;
use lucia_proto::node::agent::KeyStorage;
use lucia_proto::node::agent_update::PACKAGE_VERSION;
use lucia_proto::node::faults::{FAULTS, Faults, StateDiskFault};
use lucia_proto::node::health::{AreaHealth, HEALTH, Health};
use lucia_proto::node::heartbeat::{DirectoryReport, Heartbeat, HeartbeatFields, Runtime, late_chain_value};
use lucia_proto::node::packages::INSTALLED_PACKAGES;
use lucia_proto::node::queries::QueryKind;
use lucia_proto::node::removal::REMOVED;
use lucia_proto::node::report::Purpose;
use lucia_proto::node::requests::REQUESTS;
use lucia_proto::node::usage::{ACTIVITY, DETAILS};
use lucia_proto::orders::check_results::CHECK_RESULTS;
use lucia_proto::orders::exchange::OrdersReport;
use lucia_proto::orders::status::STATES;
use lucia_proto::owners::schedules::SCHEDULES_CHANGED;
use thiserror::Error;
use tokio::time::{sleep, timeout};

use super::fit::attach_what_fits;
use super::names;
use super::shared::{AppliedStates, DaemonState};
use crate::apt::installed::InstalledWatch;
use crate::apt::stall;
use crate::client::reply::LenientReply;
use crate::client::retry;
use crate::client::transport::Transport;
use crate::client::{CallError, Client};
use crate::ending::Ending;
use crate::host::interface::local_interface;
use crate::host::status::AgentPhase;
use crate::host::write_error::{disk_state_unknown, tolerate_write_error};
use crate::identity::Certificate;
use crate::identity::starts::StartHistory;
use crate::orders::execute::NodeContext;
use crate::orders::inbox::OrderInbox;
use crate::orders::inbox::offer::{Offer, OfferError};
use crate::owners::policy::Policy;
use crate::runtime::nvidia::GpuUsage;
use crate::usage::Readings;

/// Longest wait for another loop, so that this one is still seen to be alive.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A smaller jump of the controller's time is noise.
const PAUSE_MIN: Duration = Duration::from_secs(60);

/// Delay before checking for readings again.
const NO_READINGS: Duration = Duration::from_secs(5);

/// After a restart, queued jobs wait for the worker's time, which comes in a later reply.
const AWAITING_TIME: RetryPolicy = RetryPolicy { base: Duration::from_secs(1), cap: HEARTBEAT_INTERVAL, jitter: false };

/// The fix for a start that cannot be written.
const STARTS_HINT: &str = "free up disk space for /var/lib/lucia; the agent retries";

/// What a heartbeat reports besides the readings.
#[derive(Default)]
pub struct HeartbeatContent<'a> {
    /// Whether the controller wants the usage of each disk and interface.
    pub details: bool,
    pub starts: Option<&'a StartHistory>,
    pub directory: Option<DirectoryReport>,
    pub orders: Option<OrdersReport>,
    pub release: Option<Digest>,
    pub runtime: Option<Runtime>,
    /// The usage of the GPUs that the readings cannot cover.
    pub nvidia_usage: GpuUsage,
    pub extensions: Extensions,
    pub key_storage: KeyStorage,
}

/// Builds the heartbeat for one reading.
///
/// # Errors
/// If a reading is out of bounds; the error names it.
pub fn build_heartbeat(
    node_id: &NodeId,
    hostname: &Hostname,
    readings: &Readings,
    content: HeartbeatContent<'_>,
) -> Result<Heartbeat, OutOfBounds> {
    let HeartbeatContent {
        details,
        starts,
        directory,
        orders,
        release,
        runtime,
        nvidia_usage,
        extensions,
        key_storage,
    } = content;
    let gpus = nvidia_usage.max(GpuUsage { percent: readings.gpu_percent, celsius: readings.gpu_temperature_celsius });
    Heartbeat::try_from(HeartbeatFields {
        node_id: node_id.clone(),
        purpose: Purpose::Heartbeat,
        hostname: hostname.clone(),
        new_hostname: names::hostname_if_changed(hostname, readings.machine_name.as_deref()),
        os_version: readings.os_version.clone(),
        uptime_seconds: readings.uptime_seconds,
        load_average: readings.load_average,
        memory_total_bytes: readings.memory_total_bytes,
        memory_available_bytes: readings.memory_available_bytes,
        storage_total_bytes: readings.storage_total_bytes,
        storage_available_bytes: readings.storage_available_bytes,
        usage: details.then(|| readings.detail.clone()),
        runtime,
        updates: None,
        agent_release: release,
        cpu_percent: readings.cpu_percent,
        cpu_temperature_celsius: readings.cpu_temperature_celsius,
        gpu_percent: gpus.percent,
        gpu_temperature_celsius: gpus.celsius,
        features: key_storage.add_to(agent::supported_features()),
        start_id: starts.map(|starts| starts.start_id().clone()),
        former_starts: starts.map_or_else(Vec::new, |starts| starts.former_starts().to_vec()),
        chain: starts.and_then(StartHistory::chain_digest),
        boot_id: readings.boot_id.clone(),
        directory,
        orders,
        extensions,
    })
}

/// Leaves out the names of what the policy lets no query list.
fn allowed_health(mut health: Health, policy: &Policy) -> Health {
    for (area, query) in [(&mut health.oom_kills, QueryKind::Services), (&mut health.containers, QueryKind::Containers)]
    {
        if !policy.queries.contains(&query) {
            *area = AreaHealth::default();
        }
    }
    health
}

/// Reports that the node is alive.
pub struct HeartbeatLoop<'a, T> {
    client: Client<T>,
    backoff: Backoff,
    shared: &'a DaemonState,
    inbox: &'a RefCell<OrderInbox>,
    /// The current start, set just before the first heartbeat is sent.
    starts: Option<StartHistory>,
    /// The last reply's extensions, which name the optional parts that the controller accepts.
    accepted: Option<Extensions>,
    /// Why a part of the last reply could not be saved.
    write_fault: Option<StateDiskFault>,
    /// The status report of which the last reply wanted a page, and that page's offset.
    wanted_page: Option<(Digest, usize)>,
    /// When this machine booted, if its uptime is counted back from the controller's time.
    booted_at: Option<UnixTime>,
    name_history: names::NameHistory,
    installed: InstalledWatch,
}

/// Why a turn's heartbeat was not sent or not accepted.
#[derive(Debug, Error)]
enum HeartbeatError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Disk(#[from] Failure),
}

impl<'a, T: Transport> HeartbeatLoop<'a, T> {
    /// Creates the loop for the node that `client` represents.
    #[must_use]
    pub const fn new(
        client: Client<T>,
        backoff: Backoff,
        shared: &'a DaemonState,
        inbox: &'a RefCell<OrderInbox>,
    ) -> Self {
        Self {
            client,
            backoff,
            shared,
            inbox,
            starts: None,
            accepted: None,
            write_fault: None,
            wanted_page: None,
            booted_at: None,
            name_history: names::NameHistory::EMPTY,
            installed: InstalledWatch::UNREAD,
        }
    }

    /// Runs one turn and returns the delay until the next.
    ///
    /// # Errors
    /// If the contents of the disk are uncertain. The daemon exits, and its next start reads what is really there.
    pub async fn tick(&mut self) -> Result<Duration, Failure> {
        let mut certificates = self.shared.certificate.subscribe();
        let Some(certificate) = certificates.borrow_and_update().clone() else {
            // Wake when the certificate arrives, so that the first heartbeat follows immediately.
            let _ = timeout(WAIT_MAX, certificates.changed()).await;
            return Ok(Duration::ZERO);
        };
        self.name_history.record(&certificate.hostname, self.shared.clock.since_boot());
        let mut gate = self.shared.directory_gate.subscribe();
        if !gate.borrow_and_update().open {
            // Owners must be able to log in before the node first reports itself.
            if self.shared.status().doing == AgentPhase::Certified {
                self.shared.update_status(|status| status.doing = AgentPhase::AwaitingDirectory);
            }
            let _ = timeout(WAIT_MAX, gate.changed()).await;
            return Ok(Duration::ZERO);
        }
        let beaten = self.send_heartbeat(&certificate).await;
        if !matches!(beaten, Ok(Some(_))) {
            (self.accepted, self.wanted_page) = (None, None);
            self.shared.contact.send_replace(None);
        }
        match beaten {
            Ok(Some(pause)) => Ok(pause),
            Ok(None) => {
                // The certificate loop recovers it; until then only renewals are sent.
                let _ = timeout(WAIT_MAX, certificates.changed()).await;
                Ok(Duration::ZERO)
            }
            Err(HeartbeatError::Call(error)) => {
                if error.code() == Some(Code::NodeIdentityInvalid) {
                    self.shared.suspect_removal.notify_one();
                }
                self.shared.record_call_error("heartbeat", &error);
                Ok(self.backoff.next_delay(retry::policy_for_error(&error), error.retry_after()))
            }
            Err(HeartbeatError::Disk(error)) => {
                // No reply will say so.
                self.shared.suspect_removal.notify_one();
                self.shared.record_refusal("heartbeat", crate::host::error_chain(&*error), STARTS_HINT);
                if disk_state_unknown(&error) { Err(error) } else { Ok(self.backoff.with_jitter(HEARTBEAT_INTERVAL)) }
            }
        }
    }

    /// Sends one heartbeat if there are readings and returns the delay until the next, or `None` if the certificate has
    /// expired.
    async fn send_heartbeat(&mut self, certificate: &Certificate) -> Result<Option<Duration>, HeartbeatError> {
        names::refresh_name_mismatch(self.shared, &certificate.hostname);
        // The challenge held or fetched here gives the controller's time, which alone decides whether the certificate
        // has expired.
        let now = self.client.prefetch_challenge_and_time(Endpoint::Heartbeat).await?;
        if now > certificate.not_after {
            return Ok(None);
        }
        let local_address = self.client.local_address().await;
        let policy = self.inbox.borrow().read_policy();
        let Some(report) = self.prepare_heartbeat(&certificate.hostname, &policy, local_address)? else {
            self.shared.suspect_removal.notify_one();
            return Ok(Some(NO_READINGS));
        };
        let answer = self.client.call(Endpoint::Heartbeat, &report, Some(&certificate.pem)).await?;
        let LenientReply { chain, frozen, hostname, orders, extensions, .. } = answer.parse_json()?;
        if extensions.get(REMOVED).is_some() {
            self.shared.suspect_removal.notify_one();
        }
        names::record_approved_name(self.shared, &certificate.hostname, hostname);
        let offer = orders.as_ref().map(Offer::parse).unwrap_or_default();
        let reply_has_order = offer.has_order();
        let accepted_report = report.orders.as_ref().filter(|_| chain != Some(late_chain_value()));
        self.inbox.borrow_mut().note_announced_labels(extensions.get(agent::LABELS).and_then(|it| it.parse().ok()));
        self.process_orders(&certificate.hostname, accepted_report, offer)?;
        let owners_status = self.inbox.borrow().status(&policy);
        let labels = self.inbox.borrow().labels().cloned();
        if self.inbox.borrow().have_labels_changed() {
            self.inbox.borrow_mut().refresh_worker_time();
        }
        if let Some(at) = extensions.get(SCHEDULES_CHANGED).and_then(|at| at.parse().ok()) {
            self.inbox.borrow_mut().note_schedules_changed(at);
        }
        // Another loop writes the keys, so that a slow disk or directory delays no heartbeat.
        self.shared.replies.send_replace(());
        let at = self.client.server_now();
        let (start_id, first_start) = (report.start_id.clone(), report.former_starts.is_empty());
        let since_boot = self.shared.clock.since_boot();
        self.shared.record_success("heartbeat", |status| {
            if let Some(run) = &mut status.run {
                run.heartbeat = Some(since_boot.as_secs());
            }
            status.ended = None;
            (status.owners, status.labels) = (Some(owners_status), labels);
            status.doing = AgentPhase::Heartbeating;
            status.heartbeats = status.heartbeats.saturating_add(1);
            status.last_heartbeat = at;
            (status.start_id, status.first_start) = (start_id, first_start);
            if frozen && !status.frozen {
                tracing::warn!("{}", status.describe_frozen());
            }
            status.frozen = frozen;
        });
        if let Some(starts) = &mut self.starts {
            let noted = starts.record_reply(&self.shared.state, chain);
            let saved = if frozen {
                // Keep this start for now: it is the one that an owner is deciding about.
                starts.mark_disputed();
                noted
            } else {
                noted.and_then(|()| starts.rotate_if_due(&self.shared.state, since_boot, reply_has_order))
            };
            // A full disk is harmless here: this start continues, either as unanswered or unchanged.
            saved.or_else(tolerate_write_error)?;
        }
        self.shared.contact.send_replace(report.start_id.clone().filter(|_| extensions.get(REQUESTS).is_some()));
        let had_left_out_checks = !self.accepts(CHECK_RESULTS);
        self.accepted = Some(extensions.clone());
        if let Some(list) = self.installed.list().filter(|_| extensions.get(INSTALLED_PACKAGES).is_some()) {
            self.shared.outbox.send_modify(|outbox| _ = outbox.packages.get_or_insert_with(|| (Arc::clone(list), 0)));
        }
        let digest = report.extensions.get(STATES).and_then(|digest| digest.parse().ok());
        let wanted = digest.zip(extensions.get(STATES).and_then(|offset| offset.parse().ok()));
        let delay = self.next_delay(since_boot);
        // A controller that wants the same page again gets it at the usual pace.
        let has_next_page = std::mem::replace(&mut self.wanted_page, wanted) != wanted && wanted.is_some();
        // If the call had to reconnect, the report has named the former connection's address.
        let has_moved = self.client.local_address().await.is_some_and(|address| Some(address) != local_address);
        let has_new_start = self.starts.as_ref().map(StartHistory::start_id) != report.start_id.as_ref();
        let has_unsent_checks =
            had_left_out_checks && self.accepts(CHECK_RESULTS) && !self.shared.check_results.borrow().is_empty();
        Ok(Some(if has_next_page || has_moved || has_new_start || has_unsent_checks { FOLLOW_UP_GAP } else { delay }))
    }

    /// Returns the delay from an accepted heartbeat to the next.
    fn next_delay(&mut self, since_boot: Duration) -> Duration {
        let mut inbox = self.inbox.borrow_mut();
        if inbox.take_new_outcome_flag() {
            // A new order needs a new answer from the worker, however long the last one has taken.
            self.backoff.reset();
            FOLLOW_UP_GAP
        } else if inbox.jobs_need_worker_time(since_boot) {
            self.backoff.next_delay(AWAITING_TIME, None)
        } else {
            self.backoff.reset();
            self.backoff.with_jitter(shortened_for_tests("heartbeat", HEARTBEAT_INTERVAL))
        }
    }

    fn accepts(&self, part: &str) -> bool {
        self.accepted.as_ref().is_some_and(|accepted| accepted.get(part).is_some())
    }

    /// Builds the heartbeat, with a start that is already on disk.
    fn prepare_heartbeat(
        &mut self,
        hostname: &Hostname,
        policy: &Policy,
        local_address: Option<IpAddr>,
    ) -> Result<Option<Heartbeat>, Failure> {
        let [details, faults, health, activity, checks] =
            [DETAILS, FAULTS, HEALTH, ACTIVITY, CHECK_RESULTS].map(|part| self.accepts(part));
        let Some(mut readings) = self.shared.readings.borrow().clone() else { return Ok(None) };
        readings.detail.faults = readings.detail.faults.filter(|_| faults).map(|disks| Faults {
            units: self.shared.faulty_units.borrow().clone().filter(|_| policy.queries.contains(&QueryKind::Services)),
            state_disk: disks.state_disk.or(self.write_fault),
            health: health.then(|| Box::new(allowed_health(self.shared.health.borrow().clone(), policy))),
            ..disks
        });
        readings.detail.activity.take_if(|_| !activity);
        if let Some(activity) = &mut readings.detail.activity {
            activity.containers.take_if(|_| !policy.queries.contains(&QueryKind::Containers));
        }
        let directory = self.shared.directory_gate.borrow().report.clone();
        let starts = match &mut self.starts {
            Some(starts) => starts,
            none => none.insert(StartHistory::record_new_start(&self.shared.state, self.shared.clock.since_boot())?),
        };
        let since_boot = self.shared.clock.since_boot();
        let mut inbox = self.inbox.borrow_mut();
        // A paused virtual machine's uptime stands still, and so does its worker time. New orders would seem to be from the future.
        let booted_at = self.shared.server.now(self.shared.clock.as_ref()).map(|now| now.minus(since_boot));
        if std::mem::replace(&mut self.booted_at, booted_at)
            .zip(booted_at)
            .is_some_and(|(old, new)| new.since(old) > PAUSE_MIN)
        {
            inbox.refresh_worker_time();
        }
        // Without random bytes the worker time is not requested, so no order is accepted, but the heartbeat is still
        // sent.
        let drawn = inbox.needs_nonce(since_boot).then(random::bytes).transpose();
        let drawn = drawn.inspect_err(|error| tracing::warn!("{}", crate::host::error_chain(error))).ok().flatten();
        let mut orders = inbox.build_report(drawn.as_deref(), since_boot);
        let mut extensions = agent::heartbeat_extensions(crate::host::build::version(), &policy.rules);
        if inbox.is_job_queue_full() {
            extensions = extensions.with(agent::QUEUE_FULL, "1");
        }
        if !policy.is_usable() {
            extensions = extensions.with(agent::INVALID_POLICY, "yes");
        }
        let release = self.shared.release.borrow().clone();
        if let Some(package) = release.package {
            extensions = extensions.with(PACKAGE_VERSION, package.as_str());
        }
        if let Some(mut update) = release.last_update {
            // The controller compares this with its own clock.
            let offset = self.shared.status().clock_offset_seconds.unwrap_or_default();
            update.at = UnixTime::from_secs(update.at.secs().saturating_add_signed(offset));
            extensions = update.add_to(extensions);
        }
        if let Ok(system) = nix::sys::utsname::uname() {
            extensions = extensions.with(agent::KERNEL, &system.release().to_string_lossy());
        }
        if let Some(address) = local_address {
            extensions = local_interface(inbox.root(), address).add_to(extensions);
        }
        match *self.shared.failed_units.borrow() {
            None => extensions = extensions.with(agent::SYSTEMD_UNREACHABLE, "1"),
            Some(failed @ 1..) if policy.queries.contains(&QueryKind::Services) => {
                extensions = extensions.with(agent::FAILED_UNITS, &failed.to_string());
            }
            Some(_) => {}
        }
        if readings.is_stale {
            extensions = extensions.with(agent::STALE_USAGE, "1");
        }
        if !readings.unmeasured_disks.is_empty() {
            extensions = extensions.with(agent::UNMEASURED_DISKS, &readings.unmeasured_disks);
        }
        if let Some(note) = self.shared.updates.installing.borrow().then(|| stall::read_note(inbox.root())).flatten() {
            extensions = extensions.with(agent::STALLED_UPDATE, &note);
        }
        if let Some(jobs) = inbox.open_jobs() {
            extensions = agent::with_open_jobs(extensions, jobs);
        }
        // A report from before the last order would pass for that order's result.
        let is_current = |states: &&AppliedStates| {
            Arc::ptr_eq(&states.ordered, &inbox.ordered_ssh_keys()) && self.shared.are_stacks_known()
        };
        if let Some(states) = self.shared.states.borrow().as_ref().filter(is_current) {
            extensions = extensions.with(STATES, &states.digest.to_string());
            let wanted = self.wanted_page.filter(|(digest, _)| *digest == states.digest);
            orders.states = wanted.map(|(_, offset)| states.report.page(offset));
        }
        // Last, so that these are left out if the extensions are full.
        self.installed.refresh(inbox.root());
        if let Some(list) = self.installed.list() {
            extensions = extensions.with(INSTALLED_PACKAGES, &list.digest().to_string());
        }
        if let Some(percent) = readings.swap_percent {
            extensions = extensions.with(agent::SWAP_PERCENT, &percent.to_string());
        }
        let content = HeartbeatContent {
            details,
            starts: Some(starts),
            directory,
            orders: Some(orders),
            release: release.running,
            runtime: self.shared.runtime.borrow().clone(),
            nvidia_usage: *self.shared.nvidia_usage.borrow(),
            extensions,
            key_storage: *self.shared.key_storage.borrow(),
        };
        let report = build_heartbeat(self.client.node_id(), hostname, &readings, content);
        let unsent = |error: &OutOfBounds| tracing::warn!("cannot send this machine's metrics: {error}");
        let mut updates = self.shared.updates.summary.borrow().clone();
        if let Some(detail) = updates.as_mut().and_then(|updates| updates.detail.as_mut()) {
            detail.gaps.take_if(|_| !faults);
            detail.offer.take_if(|_| !faults);
        }
        if let Some(updates) = &mut updates {
            updates.detail.take_if(|_| !details);
        }
        let results = Some(self.shared.check_results.borrow().clone()).filter(|results| checks && !results.is_empty());
        Ok(report.inspect_err(unsent).ok().map(|report| attach_what_fits(report, results, updates)))
    }

    /// Processes the orders part of a reply and records the outcome. The outcomes in `accepted_report` are not sent again.
    fn process_orders(
        &mut self,
        hostname: &Hostname,
        accepted_report: Option<&OrdersReport>,
        offer: Offer,
    ) -> Result<(), Failure> {
        let (state, clock) = (&self.shared.state, &self.shared.clock);
        let start_id = self.starts.as_ref().map(StartHistory::start_id);
        let former_starts = self.starts.as_ref().map_or(&[][..], StartHistory::former_starts);
        let mut inbox = self.inbox.borrow_mut();
        if let Some(accepted_report) = accepted_report {
            inbox.acknowledge_report(accepted_report);
        }
        let machine = names::machine_hostname(self.shared).and_then(|name| name.parse::<Hostname>().ok());
        let machine = machine.as_ref();
        let me = NodeContext {
            hostname,
            former_hostname: self.name_history.recent_former_name(clock.since_boot()),
            machine,
            start_id,
            former_starts,
            since_boot: clock.since_boot(),
            now: clock.now(),
        };
        let notes = inbox.process_offer(state, offer, me)?;
        self.write_fault = notes.iter().find_map(|note| match &note.refused {
            Some(OfferError::State(error)) => error.disk_fault(),
            _ => None,
        });
        for note in notes {
            match note.refused {
                Some(error) => self.shared.record_refusal(note.call, crate::host::error_chain(&error), error.hint()),
                None => self.shared.clear_refusal_if_any(note.call),
            }
        }
        Ok(())
    }

    /// Runs forever, or until an owner's order ends the daemon.
    ///
    /// # Errors
    /// As [`HeartbeatLoop::tick`], formatted as one line.
    pub async fn run_until_exit(mut self) -> Result<Ending, String> {
        loop {
            self.shared.set_watchdog_deadline("heartbeat", WAIT_MAX);
            let gap = sleep(CALL_GAP);
            let done = self.tick().await.map_err(|error| crate::host::error_chain(&*error));
            if let Some(ending) = self.inbox.borrow().ending() {
                return Ok(ending);
            }
            let pause = done.map_err(|why| format!("{why}; the agent is restarting to reload its state"))?;
            self.shared.set_watchdog_deadline("heartbeat", pause);
            let _ = timeout(pause, self.shared.wake.notified()).await;
            // However often the controller wakes it.
            gap.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::scratch::Scratch;

    #[test]
    fn policy_hides_the_names_of_kills_and_containers() {
        let area = || AreaHealth::complete([("secret".to_owned(), "failed".to_owned())]);
        let health = Health { oom_kills: area(), containers: area(), arrays: area(), disks: area() };
        for (forbidden, expected) in [
            (QueryKind::Services, Health { oom_kills: AreaHealth::default(), ..health.clone() }),
            (QueryKind::Containers, Health { containers: AreaHealth::default(), ..health.clone() }),
        ] {
            let queries = [QueryKind::Services, QueryKind::Containers].into_iter().filter(|kind| *kind != forbidden);
            let mut policy = crate::owners::policy::read(&Scratch::new().root());
            policy.queries = queries.collect();
            assert_eq!(allowed_health(health.clone(), &policy), expected);
        }
    }
}
