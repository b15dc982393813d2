//! Open alerts, receivers, mutes, thresholds, deliveries, and the records in DNS and DHCP.

use askama::Template;
use lucia_people::api::alerts::kinds::Severity;
use lucia_people::api::alerts::{ADD_RECEIVER, AlertsView, DeliveryState};
use lucia_people::api::host_api::NodeLine;
use lucia_people::api::records::{NodeRecord, RecordKind, RecordState, RecordsReport};
use lucia_people::api::thresholds::{Measure, ThresholdRule, ThresholdsView};
use lucia_people::text::display::actor_display_name;
use lucia_proto::base::text::escape;

use super::{PageContext, Tone};

/// The page refreshes itself, so a large fleet's remaining records are left to `luciactl`.
const RECORDS_SHOWN: usize = 200;

#[derive(Template)]
#[template(path = "alerts.html")]
pub(crate) struct AlertsPage<'a> {
    pub(crate) frame: PageContext,
    pub(crate) view: &'a AlertsView,
    pub(crate) thresholds: &'a ThresholdsView,
    pub(crate) nodes: &'a [NodeLine],
}

/// Returns a rule's node or labels as the form has them, and nothing for the fleet.
fn scope_key(rule: &ThresholdRule) -> String {
    rule.node_id.as_ref().map_or_else(|| rule.labels.to_string(), ToString::to_string)
}

const fn severity_tone(severity: &Severity) -> Tone {
    match severity {
        Severity::Critical => Tone::Bad,
        Severity::Warning => Tone::Wait,
        Severity::Info => Tone::Calm,
    }
}

const fn delivery_tone(state: &DeliveryState) -> Tone {
    match state {
        DeliveryState::Delivered => Tone::Ok,
        DeliveryState::Retrying => Tone::Wait,
        DeliveryState::Failed | DeliveryState::Dropped => Tone::Bad,
    }
}

const fn record_tone(state: &RecordState) -> Tone {
    match state {
        RecordState::Current => Tone::Ok,
        RecordState::Pending => Tone::Wait,
        _ if state.needs_attention() => Tone::Bad,
        _ => Tone::Calm,
    }
}

/// The heading of a table of records, and of its second column.
const fn headings(kind: &RecordKind) -> (&'static str, &'static str) {
    match kind {
        RecordKind::Dns => ("DNS records", "Name"),
        RecordKind::Dhcp => ("DHCP reservations", "MAC address"),
    }
}

/// Conflicts first, and current records last.
fn shown_records(report: &RecordsReport) -> Vec<&NodeRecord> {
    let mut records: Vec<_> = report.records.iter().collect();
    records.sort_by_key(|record| (!record.state.needs_attention(), record.state == RecordState::Current));
    records.truncate(RECORDS_SHOWN);
    records
}
