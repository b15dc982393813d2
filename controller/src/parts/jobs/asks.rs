//! Asks: an owner reads something of a node without an order.

use std::time::Duration;

use lucia_people::jobs::{AskForm, AskView, LogView, WaitReason};
use lucia_proto::base::acts::Act;
use lucia_proto::base::bounded::Text;
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::{NodeId, RequestId};
use lucia_proto::base::json;
use lucia_proto::base::limits::{JSON_DEPTH_MAX, RESULTS_CALL_MAX};
use lucia_proto::base::text::shown;
use lucia_proto::node::asks::{Ask, AskAnswer, AskBody, AskKind, AskRefusal};
use lucia_proto::node::logs::LogPage;
use lucia_proto::node::requests::REQUESTS;
use serde::de::DeserializeOwned;

use super::Jobs;
use crate::lock::lock;
use crate::parts::audit::{AuditedChange, By};
use crate::parts::lobby::AskTicket;
use crate::random;
use crate::refusal::Refusal;

/// Following a script or a log repeats one ask every few seconds. It gets one audit line in this time.
const AUDIT_INTERVAL: Duration = Duration::from_secs(600);
/// Asks remembered for that; any others get a line each time.
const AUDITED_MAX: usize = 4096;

impl Jobs {
    /// Sends an ask to a node, once it is in the audit.
    pub(crate) fn ask(&self, node: &NodeId, form: AskForm, by: &By) -> Result<AskTicket, Refusal> {
        // Only what the ask is about tells it from a repeat. Otherwise padding or a log's position would fill the audit.
        let (log, what) = match AskBody::parse(form.kind, &form.body) {
            Ok(AskBody::Logs(logs)) => (Text::fitted(&logs.source.to_string()), logs.source.to_string()),
            Ok(AskBody::ExecStatus(status)) => (None, status.order.to_string()),
            Ok(AskBody::Services(_) | AskBody::Containers(_) | AskBody::CheckUpdates(_)) => (None, String::new()),
            Err(_) => (None, form.body.clone()),
        };
        let (key, now) =
            (Digest::of(format!("{by:?} {node} {:?} {what}", form.kind).as_bytes()), self.clock.since_boot());
        let act = AuditedChange { ask: Some(form.kind), log, ..AuditedChange::new(Act::NodeAsked, Some(node.clone())) };
        let is_recent = |at: &Duration| now.saturating_sub(*at) < AUDIT_INTERVAL;
        if lock(&self.audited_asks).get(&key).is_some_and(is_recent) {
            return self.lobby.ask(node, self.checked(node, form)?);
        }
        let ask = self.audit.audited(by, &act, || self.checked(node, form))?;
        let mut audited = lock(&self.audited_asks);
        audited.retain(|_, at| is_recent(at));
        if audited.len() < AUDITED_MAX {
            audited.insert(key, now);
        }
        drop(audited);
        self.lobby.ask(node, ask)
    }

    fn checked(&self, node: &NodeId, AskForm { kind, body }: AskForm) -> Result<Ask, Refusal> {
        if !self.fleet.is_there(node) {
            return Err(Refusal::unknown_node(node));
        }
        AskBody::parse(kind, &body).map_err(|error| Refusal::invalid(format!("body: {error}.")))?;
        match self.fleet.obstacle(node, |features| features.has(REQUESTS) && features.has(kind.as_str())) {
            None => {}
            Some(WaitReason::OldAgent) => return Err(refused(kind, AskRefusal::Unknown)),
            Some(WaitReason::Frozen) => return Err(refused(kind, AskRefusal::Frozen)),
            Some(WaitReason::Offline | WaitReason::Unsigned | WaitReason::Stopped | WaitReason::Wave) => {
                return Err(Refusal::new(
                    Code::NodeUnreachable,
                    format!("The node is offline. See luciactl why {node}"),
                ));
            }
        }
        let word = kind.as_str().parse().map_err(|_| refused(kind, AskRefusal::Unknown))?;
        Ok(Ask { id: RequestId::from_random(random::bytes()?), kind: word, body })
    }
}

/// Checks a node's answer against the type of its kind.
pub(crate) fn read_answer(kind: AskKind, answer: AskAnswer) -> Result<AskView, Refusal> {
    match (answer.refused, answer.message) {
        (Some(AskRefusal::Failed), Some(message)) => {
            let message = format!("The node reports: {}", shown(message.as_str()));
            return Err(Refusal::logged(Code::AskFailed, message, "a query failed on its node"));
        }
        (Some(why), _) => return Err(refused(kind, why)),
        (None, _) => {}
    }
    let (body, mut view) = (answer.body.unwrap_or_default(), AskView::default());
    match kind {
        AskKind::ExecStatus => view.exec_status = Some(parse(kind, &body)?),
        AskKind::CheckUpdates => view.check_updates = Some(parse(kind, &body)?),
        AskKind::Services => view.services = Some(parse(kind, &body)?),
        AskKind::Containers => view.containers = Some(parse(kind, &body)?),
        AskKind::Logs => {
            let page: LogPage = parse(kind, &body)?;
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

fn parse<T: DeserializeOwned>(kind: AskKind, body: &str) -> Result<T, Refusal> {
    json::from_str(body, RESULTS_CALL_MAX, JSON_DEPTH_MAX).map_err(|_| refused(kind, AskRefusal::Malformed))
}

fn refused(kind: AskKind, why: AskRefusal) -> Refusal {
    let (is_log, kind) = (kind == AskKind::Logs, kind.as_str());
    let message = match why {
        AskRefusal::Unknown => format!(
            "The node's agent does not support {kind}. Update it, then run on the node: lucia-node-agent policy \
             allow {kind}"
        ),
        AskRefusal::Failed => format!("The node could not answer {kind}. Run on the node: journalctl -u lucia-node-agent"),
        AskRefusal::Forbidden if is_log => "The node's policy does not allow this log. List it under [asks] in the node's \
            /etc/lucia/agent-policy.toml, as in logs = ['nginx.service', 'container:web']. To allow all logs, run on the node: \
            lucia-node-agent policy allow logs".to_owned(),
        AskRefusal::Forbidden => {
            format!(
                "The node's policy forbids {kind}. To allow it, run on the node: lucia-node-agent policy allow {kind}"
            )
        }
        AskRefusal::Malformed => {
            format!("Node and controller disagree on the format of {kind}. Update both to the same version.")
        }
        AskRefusal::Frozen => {
            "The node is frozen because its identity was seen twice. See luciactl nodes clone --help".to_owned()
        }
    };
    Refusal::new(Code::AskFailed, message)
}
