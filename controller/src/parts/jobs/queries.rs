//! Asks: an owner reads something of a node without an order.

use std::time::Duration;

use lucia_daemon::random;
use lucia_people::api::jobs::{LogView, QueryForm, QueryView, WaitReason};
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bounded::Text;
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::{NodeId, RequestId};
use lucia_proto::base::json;
use lucia_proto::base::limits::{JSON_DEPTH_MAX, RESULTS_CALL_MAX};
use lucia_proto::base::text::escape;
use lucia_proto::node::logs::{LOG_SEARCH, LogPage, Logs};
use lucia_proto::node::queries::{ExecStatus, Query, QueryAnswer, QueryBody, QueryKind, QueryRefusal, WHOLE_OUTPUT};
use lucia_proto::node::requests::REQUESTS;
use lucia_proto::node::updates::{CheckUpdates, PACKAGE_LIST};
use serde::de::DeserializeOwned;

use super::Jobs;
use crate::lock::lock;
use crate::parts::audit::{AuditedChange, Requester};
use crate::parts::long_polls::QueryTicket;
use crate::refusal::{Refusal, describe_invalid_member};

/// Following a script or a log repeats one ask every few seconds. It gets one audit line in this time.
const AUDIT_INTERVAL: Duration = Duration::from_secs(600);
/// Asks remembered for that; any others get a line each time.
const AUDITED_MAX: usize = 4096;

impl Jobs {
    /// Sends an ask to a node, once it is in the audit.
    pub(crate) fn audit_and_send_query(
        &self,
        node: &NodeId,
        form: QueryForm,
        requester: &Requester,
    ) -> Result<QueryTicket, Refusal> {
        // Only what the ask is about tells it from a repeat. Otherwise padding or a log's position would fill the audit.
        let (log, what) = match QueryBody::parse(form.kind, &form.body) {
            Ok(QueryBody::Logs(logs)) => (Text::from_str_lossy(&logs.source.to_string()), logs.source.to_string()),
            Ok(QueryBody::ExecStatus(status)) => (None, status.order.to_string()),
            Ok(QueryBody::CheckUpdates(check)) => (None, check.stack.map(|name| name.to_string()).unwrap_or_default()),
            Ok(QueryBody::Services(_) | QueryBody::Containers(_) | QueryBody::Top(_)) => (None, String::new()),
            Err(_) => (None, form.body.clone()),
        };
        let (key, now) =
            (Digest::of(format!("{requester:?} {node} {:?} {what}", form.kind).as_bytes()), self.clock.since_boot());
        let act = AuditedChange {
            query: Some(form.kind),
            log,
            ..AuditedChange::new(AuditAction::NodeQueried, Some(node.clone()))
        };
        let is_recent = |at: &Duration| now.saturating_sub(*at) < AUDIT_INTERVAL;
        if lock(&self.audited_queries).get(&key).is_some_and(is_recent) {
            return self.long_polls.send_query(node, self.validate_query(node, form)?);
        }
        let query = self.audit.run_audited(requester, &act, || self.validate_query(node, form))?;
        let mut audited = lock(&self.audited_queries);
        audited.retain(|_, at| is_recent(at));
        if audited.len() < AUDITED_MAX {
            audited.insert(key, now);
        }
        drop(audited);
        self.long_polls.send_query(node, query)
    }

    fn validate_query(&self, node: &NodeId, QueryForm { kind, body }: QueryForm) -> Result<Query, Refusal> {
        if !self.fleet.contains_node(node) {
            return Err(Refusal::unknown_node(node));
        }
        let parsed =
            QueryBody::parse(kind, &body).map_err(|error| Refusal::invalid_input(describe_invalid_member(&error)))?;
        match self
            .fleet
            .delivery_wait_reason(node, false, |features| features.has(REQUESTS) && features.has(kind.as_str()))
        {
            None | Some(WaitReason::QueueFull) => {}
            Some(WaitReason::OldAgent) => return Err(query_refusal(kind, QueryRefusal::Unknown)),
            Some(WaitReason::Frozen) => return Err(query_refusal(kind, QueryRefusal::Frozen)),
            Some(
                WaitReason::Offline
                | WaitReason::Unsigned
                | WaitReason::Stopped
                | WaitReason::Obstacle
                | WaitReason::Wave,
            ) => {
                return Err(Refusal::new(
                    Code::NodeUnreachable,
                    format!("The node is offline. See luciactl why {node}"),
                ));
            }
        }
        if let Some((feature, message)) = needed_feature(&parsed)
            && self.fleet.delivery_wait_reason(node, false, |features| features.has(feature))
                == Some(WaitReason::OldAgent)
        {
            return Err(Refusal::new(Code::AskFailed, message));
        }
        let word = kind.as_str().parse().map_err(|_| query_refusal(kind, QueryRefusal::Unknown))?;
        Ok(Query { id: RequestId::from_random(*random::bytes()?), kind: word, body })
    }
}

/// Returns the feature that a query needs beyond its kind, and what to say if the agent lacks it.
const fn needed_feature(query: &QueryBody) -> Option<(&'static str, &'static str)> {
    match query {
        QueryBody::Logs(Logs { grep: Some(_), .. }) => Some((
            LOG_SEARCH,
            "Nothing was searched: the node's agent is too old for that. Update it with luciactl agents update, or \
             search the log yourself: luciactl logs NODE -n all | grep -i TEXT",
        )),
        QueryBody::ExecStatus(ExecStatus { offset: Some(_), .. }) => Some((
            WHOLE_OUTPUT,
            "The node's agent is too old to store a script's whole output. Update it with luciactl agents update",
        )),
        QueryBody::CheckUpdates(CheckUpdates { from: Some(_), .. }) => Some((
            PACKAGE_LIST,
            "The node's agent is too old to list all of its packages. Update it with luciactl agents update",
        )),
        _ => None,
    }
}

/// Checks a node's answer against the type of its kind.
pub(crate) fn answer_to_view(kind: QueryKind, answer: QueryAnswer) -> Result<QueryView, Refusal> {
    match (answer.refused, answer.message) {
        (Some(QueryRefusal::Failed), Some(message)) => {
            let message = format!("The node reports: {}", escape(message.as_str()));
            return Err(Refusal::with_private_reason(Code::AskFailed, message, "a query failed on its node"));
        }
        (Some(why), _) => return Err(query_refusal(kind, why)),
        (None, _) => {}
    }
    let (body, mut view) = (answer.body.unwrap_or_default(), QueryView::default());
    match kind {
        QueryKind::ExecStatus => view.exec_status = Some(parse_answer(kind, &body)?),
        QueryKind::CheckUpdates => view.check_updates = Some(parse_answer(kind, &body)?),
        QueryKind::Services => view.services = Some(parse_answer(kind, &body)?),
        QueryKind::Containers => view.containers = Some(parse_answer(kind, &body)?),
        QueryKind::Top => view.top = Some(parse_answer(kind, &body)?),
        QueryKind::Logs => {
            let page: LogPage = parse_answer(kind, &body)?;
            view.logs = Some(LogView {
                lines: page.lines(),
                position: page.position,
                more: page.more,
                restarted: page.restarted,
            });
        }
    }
    Ok(view)
}

fn parse_answer<T: DeserializeOwned>(kind: QueryKind, body: &str) -> Result<T, Refusal> {
    json::from_str(body, RESULTS_CALL_MAX, JSON_DEPTH_MAX).map_err(|_| query_refusal(kind, QueryRefusal::Malformed))
}

fn query_refusal(kind: QueryKind, reason: QueryRefusal) -> Refusal {
    let (is_log, kind) = (kind == QueryKind::Logs, kind.as_str());
    let message = match reason {
        QueryRefusal::Unknown => format!(
            "The node's agent does not support {kind}. Update it, then run on the node: lucia-node-agent policy \
             allow {kind}"
        ),
        QueryRefusal::Failed => format!("The node could not answer {kind}. Run on the node: journalctl -u lucia-node-agent"),
        QueryRefusal::Forbidden if is_log => "The node's policy does not allow this log. List it under [asks] in the node's \
            /etc/lucia/agent-policy.toml, as in logs = ['nginx.service', 'container:web', 'kernel']. To allow all logs, run on the node: \
            lucia-node-agent policy allow logs".to_owned(),
        QueryRefusal::Forbidden => {
            format!(
                "The node's policy forbids {kind}. To allow it, run on the node: lucia-node-agent policy allow {kind}"
            )
        }
        QueryRefusal::Malformed => {
            format!("Node and controller disagree on the format of {kind}. Update both to the same version.")
        }
        QueryRefusal::Frozen => {
            "The node is frozen because its identity was seen twice. See luciactl nodes clone --help".to_owned()
        }
    };
    Refusal::new(Code::AskFailed, message)
}
