//! Words answers about orders for `luciactl` 0.3, which fails on a kind, state, stage or code that it does not know
//!.

use http::{HeaderMap, header};
use lucia_proto::orders::{OrderCode, OrderKind};
use serde_json::Value;

use crate::http::answer::HttpAnswer;

/// The words that a caller can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Vocabulary {
    /// Those of the OpenAPI description.
    Current,
    /// Those of `luciactl` 0.3.
    Baseline,
}

impl Vocabulary {
    pub(super) fn from_headers(headers: &HeaderMap) -> Self {
        let is_old =
            headers.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"luciactl/0.3."));
        if is_old { Self::Baseline } else { Self::Current }
    }

    /// Whether the caller knows this kind. One order of an unknown kind would make its whole list unreadable.
    pub(super) fn has_kind(self, kind: OrderKind) -> bool {
        self == Self::Current || kind <= OrderKind::LAST_OF_BASELINE
    }

    /// Rewords a JSON answer that lists orders or their progress.
    pub(super) fn translate(self, answer: HttpAnswer) -> HttpAnswer {
        if self == Self::Current {
            return answer;
        }
        let Ok(mut body) = serde_json::from_slice(&answer.body) else { return answer };
        use_old_words(&mut body);
        HttpAnswer { body: body.to_string().into_bytes().into(), ..answer }
    }
}

fn use_old_words(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(use_old_words),
        Value::Object(members) => {
            let has_summary = members.contains_key("summary");
            for (name, member) in members {
                match member.as_str().and_then(|word| old_word(name, word, has_summary)) {
                    Some(word) => *member = word.into(),
                    None => use_old_words(member),
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Version 0.3 has one stage for all jobs that have ended, and reads from their summary how they did.
fn old_word(member: &str, word: &str, has_summary: bool) -> Option<&'static str> {
    match (member, word) {
        ("state", "queued") => Some("running"),
        ("state", "lost") => Some("failed"),
        ("stage", "failed" | "killed" | "timed-out" | "lost" | "stopped" | "canceled") => Some("ended"),
        ("stage", "done" | "refused" | "expired") if has_summary => Some("ended"),
        ("stage", "replaced") => Some("refused"),
        ("refused", "later_grant") => Some(OrderCode::Overridden.as_str()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use lucia_people::order_state::{DraftState, NodeStage};
    use serde_json::json;

    use super::*;

    fn reword(mut value: Value) -> Value {
        use_old_words(&mut value);
        value
    }

    #[test]
    fn the_baseline_gets_only_words_that_it_knows() {
        let view = |state, stages: [&str; 4], refused| {
            json!({"waves": [{"state": state, "nodes": [
                {"stage": stages[0]},
                {"stage": stages[1], "summary": {"end": "lost"}},
                {"stage": stages[2], "summary": {"end": "done"}},
                {"stage": stages[3], "refused": refused, "hostname": "lost"},
            ]}]})
        };
        assert_eq!(
            reword(view("queued", ["queued", "lost", "done", "replaced"], OrderCode::LaterGrant)),
            view("running", ["queued", "ended", "ended", "refused"], OrderCode::Overridden)
        );
        use NodeStage::{Canceled, Failed, Killed, Lost, Stopped, TimedOut};
        for stage in [Failed, Killed, TimedOut, Lost, Stopped, Canceled] {
            assert_eq!(reword(json!({"stage": stage})), json!({"stage": "ended"}));
        }
        assert_eq!(reword(json!({"state": DraftState::Lost})), json!({"state": "failed"}));
    }
}
