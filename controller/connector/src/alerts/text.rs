//! A message in words. Each receiver escapes and truncates them for its own format.

use std::collections::BTreeSet;

use lucia_people::api::alerts::{Alert, Notification, NotificationKind};
use lucia_proto::base::text::{escape, format_duration, pluralize};

/// One line.
pub(crate) fn title(notification: &Notification) -> String {
    let count = u64::from(notification.data.count);
    let nodes: BTreeSet<_> =
        notification.data.first.iter().filter_map(|alert| Some(&alert.node.as_ref()?.node_id)).collect();
    let things = if nodes.len() == notification.data.first.len() { "nodes" } else { "alerts" };
    match (notification.kind, &*notification.data.first) {
        (NotificationKind::Test, _) | (_, []) => "Test alert from Lucia Nodes".to_owned(),
        (NotificationKind::Digest, _) => format!("Digest of {}", pluralize(count, "alert")),
        (_, [alert]) => line(alert),
        (NotificationKind::Opened, [first, ..]) => format!("{count} {things}: {}", first.finding.name),
        (NotificationKind::Resolved, all @ [first, ..]) if all.iter().any(has_expired) => {
            format!("Closed: {count} {things}: {}", first.finding.name)
        }
        (NotificationKind::Resolved, [first, ..]) => format!("Resolved: {count} {things}: {}", first.finding.name),
    }
}

/// The lines below the title. Only this function adds a newline.
pub(crate) fn body(notification: &Notification) -> String {
    let alerts = &*notification.data.first;
    let mut lines = match (notification.kind, alerts) {
        (NotificationKind::Test, _) | (_, []) => {
            vec!["An owner requested this test. Alerts will arrive here.".to_owned()]
        }
        (NotificationKind::Digest, _) => {
            let reason = "This receiver has reached its limit of messages, so these are sent together.".to_owned();
            std::iter::once(reason).chain(alerts.iter().map(line)).collect()
        }
        (_, [alert]) => vec![explain(alert)],
        (_, [first, ..]) => list_group(first, alerts),
    };
    let unlisted = u64::from(notification.data.count).saturating_sub(alerts.len() as u64);
    lines.extend((unlisted > 0).then(|| format!("And {unlisted} more.")));
    lines.join("\n")
}

/// Returns the address of the node's page if the message is about one node, and otherwise that of all alerts.
pub(crate) fn link(notification: &Notification, page_url: &str) -> String {
    match &*notification.data.first {
        [Alert { node: Some(node), .. }] if !node.removed => format!("{page_url}/servers/{}", node.node_id),
        _ => format!("{page_url}/alerts"),
    }
}

fn line(alert: &Alert) -> String {
    let headline = escape(&alert.headline());
    match alert.ended_at {
        None => headline,
        Some(_) if is_of_removed_node(alert) => format!("Closed, node removed: {headline}"),
        Some(_) if has_expired(alert) => format!("Closed, not seen to succeed: {headline}"),
        Some(at) => format!("Resolved after {}: {headline}", format_duration(at.since(alert.since))),
    }
}

/// The controller's clock may be a little ahead of ours.
fn has_expired(alert: &Alert) -> bool {
    alert.ended_at.zip(alert.finding.expires_at).is_some_and(|(ended, expires)| expires.since(ended).as_secs() < 60)
}

fn is_of_removed_node(alert: &Alert) -> bool {
    alert.node.as_ref().is_some_and(|node| node.removed)
}

fn explain(alert: &Alert) -> String {
    let (subject, text) = (alert.node.as_ref().map(|node| format!("{}: ", node.hostname)), alert.finding.text.as_str());
    match alert.ended_at {
        None => format!("{}{}", subject.unwrap_or_default(), escape(text)),
        Some(_) if is_of_removed_node(alert) => "The controller no longer lists this node.".to_owned(),
        Some(_) if has_expired(alert) => "The job has not succeeded since, but is too old to be reported.".to_owned(),
        Some(at) => format!("The problem began at {} and ended at {at}.", alert.since),
    }
}

/// Lists only the names of nodes with the same problem, so that hundreds fit.
fn list_group(first: &Alert, alerts: &[Alert]) -> Vec<String> {
    let name_if_alike = |alert: &Alert| {
        let node = alert.node.as_ref().filter(|node| !node.removed && alert.finding.summary == first.finding.summary);
        node.map(|node| node.hostname.to_string())
    };
    let Some(names) = alerts.iter().map(name_if_alike).collect::<Option<Vec<_>>>() else {
        return alerts.iter().map(line).collect();
    };
    let longest = alerts.iter().filter_map(|alert| Some(alert.ended_at?.since(alert.since))).max();
    let detail =
        longest.map_or_else(|| explain(first), |span| format!("The longest lasted {}.", format_duration(span)));
    vec![detail, format!("Nodes: {}", names.join(", "))]
}

/// Cuts `text` to at most `max_bytes`, and says so.
pub(crate) fn truncate(text: &str, max_bytes: usize) -> String {
    const MORE: &str = "… See luciactl alerts.";
    if text.len() <= max_bytes {
        return text.to_owned();
    }
    let start = text.get(..text.floor_char_boundary(max_bytes.saturating_sub(MORE.len()))).unwrap_or_default();
    format!("{start}{MORE}")
}
