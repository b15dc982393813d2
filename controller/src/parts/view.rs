//! Views that combine several parts. No lock is held across parts.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use lucia_people::api::alerts::findings::{
    AlertFinding, FAILURE_SHOWN_FOR, diagnosis_findings, failed_jobs_by_node, notices, schedule_findings,
    site_findings, uncovered_check_finding, undetermined_kinds,
};
use lucia_people::api::alerts::kinds::AlertKind;
use lucia_people::api::alerts::{AlertNode, AlertsView, UnsentAlert};
use lucia_people::api::connector::{FleetSnapshot, NODE_FINDINGS_MAX, NodeSnapshot};
use lucia_people::api::host_api::{Message, NodeLine, NodeView, NodesView, OnboardingView, PendingRemoval};
use lucia_people::api::join_tokens::JoinTokensView;
use lucia_people::api::mutes::{AlertSelector, Mute};
use lucia_people::api::thresholds::AppliedThreshold;
use lucia_people::diagnosis::disks::ignore_keys;
use lucia_people::diagnosis::usage::{current_value, watched_levels};
use lucia_people::diagnosis::{Diagnosis, DiagnosisInput, Finding, describe_removed_node, refused_orders_by_node};
use lucia_proto::base::bounded::List;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::liveness::Liveness;

use super::Parts;
use super::fleet::{RowWithReport, ServerRow};
use super::orders::RebootJob;
use crate::refusal::Refusal;

/// Findings for which each node has room, whatever the others report.
const OWN_FINDINGS: usize = 16;
/// Further ones, for the whole fleet. They must not make its snapshot too large to be read.
const SHARED_FINDINGS: usize = 4096;

/// What needs attention in the whole fleet, and what each node reports.
#[derive(Debug)]
pub struct FleetReadings {
    /// The problems that belong to no node.
    pub site_findings: Vec<AlertFinding>,
    /// Every node by hostname.
    pub nodes: Vec<(NodeSnapshot, ServerRow)>,
}

impl ServerRow {
    /// The same diagnosis as `luciactl why` and the node's document show.
    pub(crate) fn diagnose(&self, now: UnixTime) -> Diagnosis {
        let known = DiagnosisInput {
            node: &self.line,
            directory: self.directory.as_ref(),
            sample: self.sample.as_ref(),
            usage: self.usage.as_ref(),
            orders: self.orders.as_ref(),
            updates: self.failed_check.as_ref(),
        };
        Diagnosis::from_input(&known, self.refused.clone(), now)
    }
}

impl Parts {
    /// Returns the discovery window, and every machine that is not a node, whether discovered or announced.
    pub fn onboarding_view(&self) -> OnboardingView {
        let mut view = self.enrollment.onboarding_view();
        // An owner who is about to approve a machine must see that the helper has refused it.
        for machine in &mut view.machines {
            machine.message = self.provisioning.last_reason(&machine.node_id).or_else(|| machine.message.take());
        }
        OnboardingView { announcements: self.registration.view().into_iter().collect(), ..view }
    }

    /// Returns the tokens of both kinds, and the machines that wait to be provisioned.
    pub fn join_tokens_view(&self) -> JoinTokensView {
        JoinTokensView {
            plain: self.registration.plain_tokens.view().into_iter().collect(),
            unprovisioned: self.provisioning.view().into_iter().collect(),
            ..self.join_tokens.view()
        }
    }

    /// Every node.
    pub fn list_nodes(&self) -> NodesView {
        let now = self.clock.now();
        let mut nodes = self.fleet.node_lines(now);
        self.enrollment.fill_certificate_request_states(nodes.iter_mut(), now);
        NodesView { server_time: now, nodes, next: None }
    }

    /// At most `limit` nodes whose name comes after `after`.
    pub fn list_nodes_after(&self, after: Option<&Hostname>, limit: usize) -> NodesView {
        let (rows, next) = self.fleet.server_rows_after(after, limit);
        let (now, rows) = (self.clock.now(), self.complete_server_rows(rows));
        let removing = self.orders.nodes_being_removed();
        let line = |row: ServerRow| {
            let (attention, removing) = (
                Message::from_str_lossy(&row.diagnose(now).problem_summaries().join("; ")),
                removing.contains(&row.line.node_id),
            );
            NodeLine { attention, removing, ..row.line }
        };
        NodesView { server_time: now, nodes: rows.into_iter().map(line).collect(), next }
    }

    /// One node with its last hour.
    ///
    /// # Errors
    /// `unknown_node`.
    pub fn node_view(&self, id: &NodeId) -> Result<NodeView, Refusal> {
        // A removed node gets its own error, since the caller may view the records of its removal anyway.
        let explain_removal = |refusal| match self.fleet.with_registered(id, describe_removed_node).flatten() {
            Some(removed) => Refusal::new(Code::UnknownNode, removed),
            None => refusal,
        };
        let (mut view, report) = self.fleet.node_view_and_orders_report(id).map_err(explain_removal)?;
        self.enrollment.fill_certificate_request_states(std::iter::once(&mut view.node), self.clock.now());
        self.fill_settings_and_conflicts(&mut view.node);
        self.fill_mutes(&mut view.node, self.orders.reboot_jobs().get(id), view.server_time);
        let levels = watched_levels(&view.node, view.samples.last(), view.usage.as_ref());
        let with_value = |applied: &AppliedThreshold| AppliedThreshold {
            value: current_value(&view.node, &levels, applied.threshold.measure),
            ..applied.clone()
        };
        view.thresholds = self.thresholds.for_node(id, &self.labels.for_node(id)).iter().map(with_value).collect();
        view.records = self.alerts.records_of(id);
        view.earlier_means = self.history.last_hour_before_start(id);
        view.orders = report.map(|report| self.orders.node_order_status(id, &report, &self.labels.for_node(id)));
        Ok(view)
    }

    /// Every node by hostname.
    pub fn server_rows(&self) -> Vec<ServerRow> {
        self.complete_server_rows(self.fleet.server_rows_with_order_reports())
    }

    fn complete_server_rows(&self, rows: Vec<RowWithReport>) -> Vec<ServerRow> {
        let now = self.clock.now();
        // `why` uses the newest orders.
        let mut orders =
            self.orders.list_drafts(None).map(|view| refused_orders_by_node(&view.drafts)).unwrap_or_default();
        let reboots = self.orders.reboot_jobs();
        let with_orders = |(mut row, report): RowWithReport| {
            self.fill_settings_and_conflicts(&mut row.line);
            let reboot = reboots.get(&row.line.node_id);
            self.fill_mutes(&mut row.line, reboot, now);
            let id = &row.line.node_id;
            row.orders = report.map(|report| self.orders.node_order_status(id, &report, &self.labels.for_node(id)));
            row.refused = orders.remove(id).unwrap_or_default();
            row
        };
        let mut servers: Vec<ServerRow> = rows.into_iter().map(with_orders).collect();
        self.enrollment.fill_certificate_request_states(servers.iter_mut().map(|row| &mut row.line), now);
        servers
    }

    /// Every node by hostname, without its mutes. Does not lock the book of orders.
    pub(super) fn server_rows_without_orders(&self) -> impl Iterator<Item = ServerRow> {
        self.fleet.server_rows_with_order_reports().into_iter().map(move |(mut row, _)| {
            self.fill_settings_and_conflicts(&mut row.line);
            row
        })
    }

    fn fill_mutes(&self, node: &mut NodeLine, reboot: Option<&RebootJob>, now: UnixTime) {
        let reboot = reboot.and_then(|job| job.mute(node, self.fleet.booted_at(&node.node_id), now));
        node.mutes = self.alerts.mutes_of(node, now).into_iter().chain(reboot).collect();
        node.muted_until = node.mutes.iter().filter(|mute| mute.only.is_none()).map(|mute| mute.until).max();
    }

    /// Every mute, by its node's name.
    fn mutes(&self) -> Vec<Mute> {
        let (now, reboots) = (self.clock.now(), self.orders.reboot_jobs());
        let of_node = |mut node: NodeLine| {
            let reboot = reboots.get(&node.node_id);
            self.fill_mutes(&mut node, reboot, now);
            node.mutes.to_vec()
        };
        self.fleet.node_lines(now).into_iter().flat_map(of_node).collect()
    }

    fn fill_settings_and_conflicts(&self, node: &mut NodeLine) {
        let labels = self.labels.for_node(&node.node_id);
        node.ignored_disks = ignore_keys(&labels);
        let applied = self.thresholds.for_node(&node.node_id, &labels);
        let thresholds = applied.iter().map(|applied| applied.threshold);
        node.changed_thresholds = thresholds.filter(|threshold| *threshold != threshold.measure.built_in()).collect();
        node.trends = self.fleet.usage_trends(node);
        node.record_conflicts = self.alerts.records_of(&node.node_id);
        node.record_conflicts.retain(|record| record.state.needs_attention());
        node.unprovisioned = self.provisioning.last_reason(&node.node_id);
        let id = &node.node_id;
        node.removal =
            self.fleet.with_registered(id, |node| node.removal.clone()).flatten().map(|removal| PendingRemoval {
                at: removal.at,
                by: removal.by,
                ssh_keys: self.orders.reported_ssh_keys(id).into_iter().collect(),
                cannot_report: !self.fleet.can_report_withdrawal(id),
            });
    }

    /// Everything that the connector decides by.
    pub fn fleet_snapshot(&self) -> FleetSnapshot {
        let (report, tests) = self.alerts.record_call();
        let (now, FleetReadings { site_findings, nodes }) = (self.clock.now(), self.fleet_readings());
        FleetSnapshot {
            server_time: now,
            started_at: self.alerts.started_at(now),
            names: self.fleet.register().map(|register| register.high_water_mark().version_mark().sha256),
            report,
            tests: tests.into_iter().collect(),
            findings: site_findings.into_iter().collect(),
            nodes: nodes.into_iter().map(|(node, _)| node).collect(),
        }
    }

    /// Returns the connector's report or, without one, the findings that it would make alerts of. Blocks on the disk.
    pub fn alerts_view(&self) -> AlertsView {
        let view = AlertsView { mutes: self.mutes().into_iter().collect(), ..self.alerts.view() };
        if view.report.is_some() {
            return view;
        }
        let FleetReadings { site_findings, nodes } = self.fleet_readings();
        let mut unsent: Vec<_> = site_findings.into_iter().map(|finding| UnsentAlert { finding, node: None }).collect();
        for (NodeSnapshot { node_id, hostname, labels, state, last_seen_at, findings, .. }, _) in nodes {
            let silence = last_seen_at.filter(|_| state == Liveness::Stale).map(|at| view.server_time.since(at));
            let offline = silence.and_then(|silence| AlertFinding::from_finding(&Finding::Offline(silence)));
            let node = AlertNode { node_id, hostname, labels, removed: false };
            let findings = offline.into_iter().chain(findings.iter().cloned());
            unsent.extend(findings.map(|finding| UnsentAlert { finding, node: Some(node.clone()) }));
        }
        unsent.sort_by_key(|alert| Reverse(alert.finding.severity));
        AlertsView { unsent: Some(unsent.into_iter().collect()), ..view }
    }

    /// Returns the findings that become alerts, so that the connector and Prometheus agree. Blocks on the disk.
    pub fn fleet_readings(&self) -> FleetReadings {
        let now = self.clock.now();
        let drafts = self.orders.list_matching(|_, head| now.since(head.issued_at) < FAILURE_SHOWN_FOR);
        let failed = failed_jobs_by_node(&drafts, now);
        let diagnose = |row: ServerRow| {
            let (line, updates) = (&row.line, row.software.as_ref().map(|software| &software.updates));
            let notices = notices(line, updates, failed.get(&line.node_id).map_or(&[], Vec::as_slice));
            // Of a node that has gone silent, only the end of its certificate is known.
            let is_silent = line.state == Liveness::Stale && line.last_seen_at.is_some();
            let diagnosis = row.diagnose(now);
            let findings: Vec<_> = diagnosis_findings(line, &diagnosis)
                .chain(notices)
                .filter(|it| !is_silent || it.name == AlertKind::CertificateExpired.name())
                .collect();
            let mut undetermined =
                undetermined_kinds(line, row.sample.as_ref(), row.usage.as_ref(), updates, &diagnosis);
            if row.orders.as_ref().is_some_and(|orders| orders.has_undecided_checks) {
                undetermined.extend([AlertKind::CheckFailed, AlertKind::CheckWarning]);
            }
            (row, findings, undetermined)
        };
        let diagnosed = Vec::from_iter(self.server_rows().into_iter().map(diagnose));
        let room = room_per_node(&Vec::from_iter(diagnosed.iter().map(|(_, findings, _)| findings.len())));
        let nodes = diagnosed.into_iter().map(|(row, mut findings, undetermined)| {
            let line = &row.line;
            let muted_alerts: List<_, _> = line.mutes.iter().filter_map(|mute| mute.only.clone()).collect();
            // A finding that does not fit has not ended.
            let unlisted = split_off_unlisted(&mut findings, &muted_alerts, room);
            let undetermined: BTreeSet<_> =
                undetermined.into_iter().map(AlertKind::name).chain(unlisted.into_iter().map(|it| it.name)).collect();
            let snapshot = NodeSnapshot {
                findings: findings.into_iter().collect(),
                undetermined: undetermined.into_iter().collect(),
                labels: self.labels.for_node(&line.node_id),
                state: line.state,
                last_seen_at: line.last_seen_at,
                frozen: line.frozen,
                muted: line.muted_until.is_some(),
                muted_alerts,
                address: line.address,
                local_address: row.interface.as_ref().map(|interface| interface.address),
                mac_address: row.interface.as_ref().and_then(|interface| interface.mac_address.clone()),
                node_id: line.node_id.clone(),
                hostname: line.hostname.clone(),
            };
            (snapshot, row)
        });
        let (_, failover) = self.failover.view_and_findings();
        let maintenance = self.maintenance.view().map(|view| view.findings(now)).unwrap_or_default();
        // The list is cut at a limit, and strangers can add waiting machines.
        let site = failover
            .into_iter()
            .chain(maintenance)
            .chain(schedule_findings(&self.orders.schedules_view()))
            .chain(self.orders.checks_without_nodes().into_iter().filter_map(|name| uncovered_check_finding(&name)))
            .chain(site_findings(&self.onboarding_view(), &drafts));
        FleetReadings { site_findings: site.collect(), nodes: nodes.collect() }
    }
}

/// Returns how many findings each node may list, given how many each has. So a few nodes cannot take the others' room.
fn room_per_node(counts: &[usize]) -> usize {
    let beyond_own = Vec::from_iter(counts.iter().filter(|count| **count > OWN_FINDINGS));
    let fits =
        |room: &usize| beyond_own.iter().map(|count| room.min(count) - OWN_FINDINGS).sum::<usize>() <= SHARED_FINDINGS;
    (OWN_FINDINGS..=NODE_FINDINGS_MAX).take_while(fits).last().unwrap_or(OWN_FINDINGS)
}

/// Removes the findings for which there is no room: muted ones first, and then the least severe.
fn split_off_unlisted(findings: &mut Vec<AlertFinding>, muted: &[AlertSelector], room: usize) -> Vec<AlertFinding> {
    if room < findings.len() {
        findings.sort_by_key(|it| (muted.iter().any(|only| it.is_selected_by(only)), Reverse(it.severity)));
    }
    findings.split_off(room.min(findings.len()))
}

#[cfg(test)]
mod tests {
    use lucia_proto::base::limits::CHECKS_MAX;

    use super::*;

    #[test]
    fn every_check_alerts_and_the_least_urgent_give_way() {
        let finding = |kind, number: usize| AlertFinding::new(kind, Some(&number.to_string()), "a", "b").unwrap();
        let warnings = (0..20).map(|number| finding(AlertKind::DiskFull, number));
        let all = Vec::from_iter(warnings.chain((0..CHECKS_MAX).map(|number| finding(AlertKind::CheckFailed, number))));
        // The mute and the room; then the warnings and checks that are listed.
        for (muted, room, expected) in
            [("offline", NODE_FINDINGS_MAX, (20, CHECKS_MAX)), ("offline", 20, (0, 20)), ("check-failed", 16, (16, 0))]
        {
            let mut listed = all.clone();
            let unlisted = split_off_unlisted(&mut listed, &[muted.parse().unwrap()], room);
            let count = |kind: AlertKind| listed.iter().filter(|it| it.name == kind.name()).count();
            assert_eq!((count(AlertKind::DiskFull), count(AlertKind::CheckFailed)), expected);
            assert_eq!(listed.len() + unlisted.len(), all.len());
        }
    }

    #[test]
    fn nodes_with_many_findings_share_the_room_equally() {
        assert_eq!(room_per_node(&[3, 5000, 40]), NODE_FINDINGS_MAX);
        assert_eq!(room_per_node(&[[300; 32].as_slice(), &[16; 9000]].concat()), 16 + 128);
        assert_eq!(room_per_node(&[17; 5000]), OWN_FINDINGS);
    }
}
