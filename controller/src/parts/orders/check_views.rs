//! The checks' states, by check for the lists and by node for its diagnosis.

use std::sync::Arc;

use lucia_people::api::checks::{CheckOnNode, FailedCheck};
use lucia_people::api::jobs::WaitReason;
use lucia_proto::base::ids::NodeId;
use lucia_proto::node::agent::SupportedKinds;
use lucia_proto::orders::OrderKind;
use lucia_proto::owners::checks::CheckName;
use lucia_proto::register::RegisteredNode;

use super::Orders;
use super::checks::{ActiveCheck, NodeCheckReport};
use crate::lock::lock;

impl Orders {
    fn node_check_report<'a>(&self, node: &'a RegisteredNode) -> NodeCheckReport<'a> {
        let (id, supports) =
            (node.id(), |features: &_| SupportedKinds::from_features(features).contains(OrderKind::Check));
        // One that has never called is known only to the register.
        let unknown = (!self.fleet.contains_node(&id)).then_some(WaitReason::Offline);
        let obstacle = unknown.or_else(|| self.fleet.delivery_wait_reason(&id, true, supports));
        NodeCheckReport { results: self.fleet.check_results(&id), id, node, obstacle }
    }

    /// Returns every check by name, with its state on each node that it covers.
    pub(in crate::parts) fn checks_with_states(&self) -> Vec<(Arc<ActiveCheck>, Vec<CheckOnNode>)> {
        let mut all = Vec::from_iter(lock(&self.active_checks).iter().map(|check| (Arc::clone(check), Vec::new())));
        let Some(register) = self.fleet.register().filter(|_| !all.is_empty()) else { return all };
        for report in register.members().map(|node| self.node_check_report(node)) {
            all.iter_mut().for_each(|(check, nodes)| nodes.extend(check.judge(&report).map(|judged| judged.line)));
        }
        all
    }

    /// Returns the checks whose nodes were all removed, or have lost their label.
    pub(in crate::parts) fn checks_without_nodes(&self) -> Vec<CheckName> {
        let mut left = lock(&self.active_checks).clone();
        let Some(register) = self.fleet.register() else { return Vec::new() };
        for node in register.members() {
            if left.is_empty() {
                break;
            }
            let report = self.node_check_report(node);
            left.retain(|check| check.judge(&report).is_none());
        }
        left.iter().map(|check| check.name.clone()).collect()
    }

    /// Returns a node's findings, worst first, and whether one may be missing because it has not run often enough.
    pub(super) fn failed_checks_of(&self, id: &NodeId) -> (Vec<FailedCheck>, bool) {
        let (checks, mut failed, mut is_undecided) = (lock(&self.active_checks).clone(), Vec::new(), false);
        let register = self.fleet.register().filter(|_| !checks.is_empty());
        let Some(node) = register.as_ref().and_then(|register| register.member(id)) else { return (failed, false) };
        let report = self.node_check_report(node);
        for (check, judged) in checks.iter().filter_map(|check| Some((check, check.judge(&report)?))) {
            is_undecided |= judged.is_undecided;
            failed.extend(judged.is_finding.then(|| FailedCheck { name: check.name.clone(), node: judged.line }));
        }
        failed.sort_by_key(|check| std::cmp::Reverse(check.node.state));
        (failed, is_undecided)
    }
}
