//! Text for a job's progress, shared by the page and `luciactl`.

use std::collections::BTreeMap;

use lucia_proto::base::text::{escape, format_bytes, format_duration, pluralize};
use lucia_proto::node::results::JobSummary;
use lucia_proto::orders::OrderCode;

use crate::api::audit::AuditEntry;
use crate::api::jobs::{NodeProgress, ProgressView};
use crate::text::display::{describe_order_refusal, describe_refusal_fix};

impl NodeProgress {
    /// Returns the node's hostname, or else its id.
    #[must_use]
    pub fn display_name(&self) -> String {
        self.hostname.as_ref().map_or_else(|| self.node_id.to_string(), ToString::to_string)
    }

    /// Returns the node's own explanation of how the job ended, which often includes a fix. Safe to display.
    #[must_use]
    pub fn reported_end_reason(&self) -> Option<String> {
        Some(escape(self.summary.as_ref()?.reason.as_ref()?.as_str()))
    }
}

impl ProgressView {
    /// Counts the nodes in each state: `2 done, 1 running`.
    #[must_use]
    pub fn describe_state_counts(&self) -> String {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for node in &self.nodes {
            *counts.entry(node.stage.label()).or_default() += 1;
        }
        counts.iter().map(|(word, count)| format!("{count} {word}")).collect::<Vec<_>>().join(", ")
    }

    /// Describes how the job ended on a node, or why it has not and how to fix that. Safe to display; may be empty.
    #[must_use]
    pub fn describe_node_progress(&self, node: &NodeProgress) -> String {
        let refusal = |code: OrderCode| {
            let hint = describe_refusal_fix(code, self.kind, &self.order.verification_code());
            format!("{}; {hint}", describe_order_refusal(code))
        };
        let own = match (&node.summary, node.waiting, node.refused) {
            (_, Some(reason), _) => reason.describe().to_owned(),
            (Some(summary), ..) => describe_job_end(summary),
            (None, None, Some(OrderCode::NotPossible)) if self.kind.is_job() => {
                "the node's job queue is full; try again when some of its jobs have ended".to_owned()
            }
            // Every agent needs a new one after it starts, which takes a second or two.
            (None, None, Some(OrderCode::NoFreshness)) if !node.stage.is_finished() => {
                "the node is waiting to hear from the worker; if this lasts, run lucia-enrollment-worker status"
                    .to_owned()
            }
            (None, None, Some(code)) => refusal(code),
            (None, None, None) => String::new(),
        };
        let retry = node.retry.iter().map(|retry| format!("retried in {}: {}", retry.code, retry.stage.label()));
        Some(own).filter(|own| !own.is_empty()).into_iter().chain(retry).collect::<Vec<_>>().join("; ")
    }
}

/// Returns the first command, with an ellipsis unless that is all that the script does.
#[must_use]
pub fn script_headline(script: &str) -> String {
    const CHARACTERS_MAX: usize = 60;
    let is_routine = |line: &str| ["set -e", "set -eu", "set -eux", "set -euo pipefail"].contains(&line);
    let mut commands =
        script.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#') && !is_routine(line));
    let first = commands.next().unwrap_or_default();
    let shown: String = first.chars().take(CHARACTERS_MAX).collect();
    let more = if shown.len() < first.len() || commands.next().is_some() { " …" } else { "" };
    shown.replace('\t', " ") + more
}

fn describe_job_end(summary: &JobSummary) -> String {
    let ran = |start| match summary.ended_at.since(start) {
        time if time.is_zero() => "under 1 s".to_owned(),
        time => format_duration(time),
    };
    let parts = [
        summary.exit_code.map(|code| format!("exit code {code}")),
        summary.signal.map(|signal| format!("signal {signal}")),
        summary.started_at.map(ran),
        summary.cpu_millis.map(|millis| format!("CPU {}.{:02} s", millis / 1000, millis % 1000 / 10)),
        summary.peak_memory_bytes.map(|peak| format!("memory {}", format_bytes(peak))),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

impl AuditEntry {
    /// Describes the entry's saved script, file, mute, thresholds, query or count of refusals.
    #[must_use]
    pub fn describe_subject(&self) -> Option<String> {
        let more = self.more.map(|more| format!("{} that minute", pluralize(more, "more call")));
        let script =
            self.script.as_ref().map(|script| format!("script {} ({:.8})", script.name, script.sha256.to_string()));
        let log = self.log.as_ref().map(|log| format!("logs of {log}"));
        let file = self.file.map(|sha256| format!("file {:.12}", sha256.to_string()));
        let about = self.about.iter().map(ToString::to_string).chain(self.until.map(|until| format!("until {until}")));
        let about = about.reduce(|about, until| format!("{about} {until}"));
        more.or(script).or(file).or(about).or(log).or_else(|| self.ask.map(|query| query.as_str().to_owned()))
    }
}
