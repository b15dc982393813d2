//! Heartbeats: the node's report, and which instance of the identity sent it.

use std::net::IpAddr;
use std::sync::atomic::Ordering;

use lucia_people::api::labels::LabelKey;
use lucia_people::diagnosis::node_status::OFFLINE_AFTER;
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::extensions::Extensions;
use lucia_proto::base::ids::{NodeId, StartId};
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::agent::{EXTENSIONS, STALE_USAGE, SupportedKinds};
use lucia_proto::node::faults::FAULTS;
use lucia_proto::node::health::HEALTH;
use lucia_proto::node::heartbeat::{Heartbeat, HeartbeatFields, HeartbeatReply};
use lucia_proto::node::packages::INSTALLED_PACKAGES;
use lucia_proto::node::report::{NodeCall, Purpose};
use lucia_proto::node::requests::REQUESTS;
use lucia_proto::node::usage::{ACTIVITY, DETAILS, DiskUsage, UsageDetail};
use lucia_proto::orders::exchange::OrdersReport;
use lucia_proto::orders::status::STATES;

use lucia_proto::base::labels::Labels;
use lucia_proto::node::agent::LABELS;
use lucia_proto::node::removal::REMOVED;

use super::Fleet;
use super::calls::AuthenticatedNode;
use super::clones::HeartbeatVerdict;
use super::nodes::CertificateExpiryPolicy;
use super::register::AllowedCalls;
use crate::lock::lock;
use crate::parts::journal;
use crate::refusal::Refusal;
use crate::store::means::Outage;

/// Which instance of an identity is calling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallerKind {
    /// The only instance.
    Sole,
    /// An instance of a frozen identity. It receives only a split and revocations.
    Frozen,
    /// An instance of a removed node. It receives only revocations and its removal.
    Removed,
    /// A rejected instance. It receives only the decision, and its reports and questions do not count as the
    /// node's.
    Refused,
}

/// What the orders need to know about the sender of a heartbeat.
pub(crate) struct HeartbeatCaller {
    /// The start that asks for a worker time, if one does.
    pub(crate) querying_start: Option<StartId>,
    pub(crate) kind: CallerKind,
    /// The kinds of order that its agent can take now.
    pub(crate) supported_kinds: SupportedKinds,
    /// Whether the worker may put its labels in its answer.
    pub(crate) takes_labels: bool,
    /// Whether a roster may have its rules, which an older agent would refuse.
    pub(crate) takes_rules: bool,
    /// The digest of its status report, unless it is still applying an order.
    pub(crate) states_digest: Option<Digest>,
}

/// The reply to a heartbeat except for orders, and the heartbeat's report on orders.
pub(crate) struct AcceptedHeartbeat {
    pub(crate) reply: HeartbeatReply,
    /// `None` for an agent that does not support orders, and for a late heartbeat.
    pub(crate) orders: Option<OrdersReport>,
    pub(crate) caller: HeartbeatCaller,
    pub(crate) at: UnixTime,
    /// The digest of the installed packages, if this instance may send them.
    pub(crate) packages: Option<Digest>,
}

impl Fleet {
    /// Handles a heartbeat. The `ignored` keys exclude disks from its history's fullest.
    ///
    /// # Errors
    /// See [`Refusal`]; nothing is changed then.
    pub(crate) fn handle_heartbeat(
        &self,
        id: &NodeId,
        call: &NodeCall,
        from: IpAddr,
        ignored: &[LabelKey],
    ) -> Result<AcceptedHeartbeat, Refusal> {
        let now = self.clock.now();
        let AuthenticatedNode { entry: node, report: heartbeat, hostname, allowed } = self
            .authenticate_node::<Heartbeat>(
                id,
                Purpose::Heartbeat,
                call,
                CertificateExpiryPolicy::Refused,
                from,
                now,
            )?;
        if hostname != heartbeat.hostname {
            let log = format!("the hostname in a heartbeat of node {id} does not match its certificate");
            return Err(Refusal::new(Code::InvalidBody, "reportJson: hostname: does not match the certificate.")
                .log_detail(log));
        }
        if !lock(&node.state).managed {
            self.journal.transact(|journal| journal::promote_on_first_heartbeat(journal, id, now))?;
        }
        let takes_labels = heartbeat.features.has(LABELS);
        let (hostname, labels) = self
            .with_registered(id, |node| {
                let labels = takes_labels
                    .then(|| node.labels.as_ref().map_or_else(|| Labels::default().digest(), Labels::digest));
                ((node.hostname != hostname).then(|| node.hostname.clone()), labels)
            })
            .unwrap_or_default();
        let from = from.to_canonical();
        let state = &mut *lock(&node.state);
        let heartbeat = heartbeat.into_report();
        let heard = self.track_instance_and_detect_clone(id, state, call, &heartbeat, from, now);
        state.dirty = true;
        let (Some(heard), Some(record)) = (heard, &mut state.record) else {
            return Err(Refusal::invalid_identity(format!("node {id} was removed")));
        };
        let caller = match (&heard.verdict, heard.frozen) {
            (HeartbeatVerdict::Refused, _) => CallerKind::Refused,
            _ if allowed == AllowedCalls::Withdrawing => CallerKind::Removed,
            (_, true) => CallerKind::Frozen,
            (_, false) => CallerKind::Sole,
        };
        let mut extensions = Extensions::default();
        if caller == CallerKind::Sole && [EXTENSIONS, REQUESTS].iter().all(|name| heartbeat.features.has(name)) {
            extensions = extensions.with(REQUESTS, "1");
        }
        if caller != CallerKind::Refused && [EXTENSIONS, DETAILS].iter().all(|name| heartbeat.features.has(name)) {
            extensions = extensions.with(DETAILS, "1");
            for name in [FAULTS, HEALTH, ACTIVITY].into_iter().filter(|name| heartbeat.features.has(name)) {
                extensions = extensions.with(name, "1");
            }
        }
        if allowed == AllowedCalls::Withdrawing && heartbeat.features.has(EXTENSIONS) {
            extensions = extensions.with(REMOVED, "1");
        } else if let Some(labels) = labels {
            extensions = extensions.with(LABELS, &labels.to_string());
        }
        let reply = HeartbeatReply {
            accepted: true,
            chain: heard.chain,
            frozen: heard.frozen,
            hostname,
            orders: None,
            extensions,
        };
        // A copy can hold a challenge to be late on purpose, which freezes nothing. So being late must gain nothing.
        let is_late = heard.verdict == HeartbeatVerdict::Late;
        let orders = heartbeat.orders.clone().filter(|_| !is_late);
        let querying_start =
            orders.as_ref().and_then(|report| report.freshness.as_ref()).and_then(|_| heartbeat.start_id.clone());
        let mut supported_kinds = SupportedKinds::from_features(&heartbeat.features);
        if heartbeat.extensions.get(lucia_proto::node::agent::QUEUE_FULL).is_some() {
            supported_kinds = supported_kinds.without_jobs();
        }
        let states_digest = heartbeat.extensions.get(STATES).and_then(|digest| digest.parse().ok());
        let takes_rules = heartbeat.features.has(lucia_proto::owners::rules::RULES);
        let caller =
            HeartbeatCaller { querying_start, kind: caller, supported_kinds, takes_labels, takes_rules, states_digest };
        let may_send_packages = !is_late && reply.extensions.get(REQUESTS).is_some();
        let packages =
            heartbeat.extensions.get(INSTALLED_PACKAGES).filter(|_| may_send_packages).and_then(|it| it.parse().ok());
        let accepted = AcceptedHeartbeat { reply, orders, caller, at: now, packages };
        self.heartbeats.fetch_add(1, Ordering::Relaxed);
        if is_late || heard.verdict == HeartbeatVerdict::Refused {
            // The node's state comes only from the newest heartbeat of the instance that was kept.
            return Ok(accepted);
        }
        if let Some(former) = record.address.replace(from)
            && former != from
        {
            tracing::info!(node = %id, %former, now = %from, "a node's address has changed");
        }
        if let Some(from) = record.last_seen_at.replace(now)
            && now.since(from.max(self.started_at)) >= OFFLINE_AFTER
        {
            state.means.push_outage(Outage { from, until: now });
        }
        let is_measured = heartbeat.extensions.get(STALE_USAGE).is_none();
        if is_measured {
            state.samples.add_heartbeat(&heartbeat, ignored, now);
            state.means.add_heartbeat(&heartbeat, ignored, now);
        }
        record.last_heartbeat = Some(with_last_known_details(heartbeat, record.last_heartbeat.as_ref()));
        if is_measured {
            state.extend_trends(now);
        }
        state.managed = true;
        Ok(accepted)
    }

    /// Returns the hostname in the machine's last heartbeat.
    pub(crate) fn reported_hostname(&self, id: &NodeId) -> Option<Hostname> {
        let node = self.nodes.get(id)?;
        lock(&node.state).last_heartbeat().map(|last| last.new_hostname.as_ref().unwrap_or(&last.hostname).clone())
    }
}

/// An agent leaves out its details until a reply has asked for them, so after each start and each failed call. The
/// root file system is in every heartbeat.
fn with_last_known_details(heartbeat: Heartbeat, former: Option<&Heartbeat>) -> Heartbeat {
    let is_left_out = heartbeat.usage.is_none() && heartbeat.features.has(DETAILS);
    let Some(known) = former.and_then(|former| former.usage.as_ref()).filter(|_| is_left_out) else { return heartbeat };
    let root = heartbeat.storage_total_bytes.zip(heartbeat.storage_available_bytes);
    let disks = known.disks.iter().cloned().map(|disk| match root.filter(|_| disk.mount.as_str() == "/") {
        Some((total_bytes, available_bytes)) => DiskUsage { total_bytes, available_bytes, ..disk },
        None => disk,
    });
    let usage = Some(UsageDetail { disks: disks.collect(), faults: known.faults.clone(), ..UsageDetail::default() });
    let mut updates = heartbeat.updates.clone();
    if let Some((new, old)) = updates.as_mut().zip(former.and_then(|former| former.updates.as_ref()))
        && new.checked_at == old.checked_at
    {
        new.detail = new.detail.take().or_else(|| old.detail.clone());
    }
    HeartbeatFields { usage, updates, ..(*heartbeat).clone() }.try_into().unwrap_or(heartbeat)
}
