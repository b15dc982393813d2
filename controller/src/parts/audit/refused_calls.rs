//! Limits how many refused calls per caller and minute get their own audit line. The rest are counted in one line, so
//! that repeated refusals can neither fill the disk nor bury a line among a million.
//!
//! A count stays in memory until its minute ends. A killed process loses that count, but no line.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_people::api::audit::AuditEntry;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::limits::REFUSED_LINES_PER_MINUTE;

const MINUTE: Duration = Duration::from_secs(60);

/// By caller, as the journal names them. Bounded by the members of the roster and this machine's operators.
#[derive(Debug, Default)]
pub(super) struct RefusedCalls(BTreeMap<String, RefusalWindow>);

/// One caller's refusals since the first of them, by time since boot.
#[derive(Debug)]
struct RefusalWindow {
    since: Duration,
    lines: u32,
    more: u64,
    last: AuditEntry,
}

impl RefusalWindow {
    fn is_expired(&self, now: Duration) -> bool {
        now >= self.since.saturating_add(MINUTE)
    }

    fn into_summary_entry(self) -> Option<AuditEntry> {
        let AuditEntry { at, actor, from, refused, .. } = self.last;
        let note = AuditEntry { from, refused, ..AuditEntry::new(at, actor, AuditAction::RefusalsCounted) };
        (self.more > 0).then_some(AuditEntry { more: Some(self.more), ..note })
    }
}

impl RefusedCalls {
    /// Records a refused call, and returns the lines to write now.
    pub(super) fn record_refusal(&mut self, caller: &str, entry: AuditEntry, now: Duration) -> Vec<AuditEntry> {
        let mut lines = self.drain_expired_summaries(now);
        let minute = self.0.entry(caller.to_owned()).or_insert_with(|| RefusalWindow {
            since: now,
            lines: 0,
            more: 0,
            last: entry.clone(),
        });
        if minute.lines < REFUSED_LINES_PER_MINUTE {
            minute.lines += 1;
            lines.push(entry);
        } else {
            minute.more = minute.more.saturating_add(1);
            minute.last = entry;
        }
        lines
    }

    pub(super) fn drain_expired_summaries(&mut self, now: Duration) -> Vec<AuditEntry> {
        self.0
            .extract_if(.., |_, minute| minute.is_expired(now))
            .filter_map(|(_, minute)| minute.into_summary_entry())
            .collect()
    }

    /// Returns the lines for all minutes, at shutdown.
    pub(super) fn drain_all_summaries(&mut self) -> Vec<AuditEntry> {
        std::mem::take(&mut self.0).into_values().filter_map(RefusalWindow::into_summary_entry).collect()
    }
}
