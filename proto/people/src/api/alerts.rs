//! Alerts: what the connector reports about them, what it sends to a webhook, and what people can ask of it.

pub mod findings;
pub mod kinds;
pub mod site;

use std::time::Duration;

use lucia_proto::base::bounded::{Counted, List, Text};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::MACHINES_MAX;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::format_duration;
use lucia_proto::base::time::UnixTime;
use lucia_proto::checked_text;
use serde::{Deserialize, Serialize};

use self::findings::AlertFinding;
use crate::api::labels::{Labels, is_valid_name};
use crate::api::mutes::{AlertSelector, Mute};
use crate::api::records::RecordsReport;

/// The maximum number of receivers.
pub const RECEIVERS_MAX: usize = 16;
/// The maximum number of alerts that one report or one message lists.
pub const ALERTS_LISTED_MAX: usize = 500;
/// How many deliveries a report lists.
pub const DELIVERIES_MAX: usize = 50;
/// The longest mute.
pub const MUTE_MAX: Duration = Duration::from_secs(30 * 86_400);
/// The connector calls every 5 s. After this long without a call, its report no longer counts.
pub const CONNECTOR_FRESH: Duration = Duration::from_secs(45);

/// The command that gives a site its first receiver.
pub const ADD_RECEIVER: &str = "sudo lucia-connector add ntfy https://ntfy.example.org/TOPIC";

checked_text! {
    /// The name of a receiver in the connector's settings.
    ReceiverName, BadReceiverName, "a receiver's name of up to 32 letters, digits, '_', '.' and '-', starting with a letter or digit",
    |text| is_valid_name(text, 32)
}

/// One problem, from its start to its end.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct Alert {
    /// The same in the message that opens it and the one that closes it.
    pub id: Digest,
    /// What is wrong.
    pub finding: AlertFinding,
    /// The node concerned; absent for a problem of the site.
    pub node: Option<AlertNode>,
    /// When the problem began.
    pub since: UnixTime,
    /// When it ended; absent while it lasts.
    pub ended_at: Option<UnixTime>,
}

/// The node of an alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct AlertNode {
    /// Its id.
    pub node_id: NodeId,
    /// Its name.
    pub hostname: Hostname,
    /// Its labels.
    #[serde(default, skip_serializing_if = "Labels::is_unset")]
    pub labels: Labels,
    /// Set if the alert ended because the controller no longer lists the node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
}

impl Alert {
    /// Returns one line, such as `web-1: disk / 95 % full`.
    #[must_use]
    pub fn headline(&self) -> String {
        match &self.node {
            Some(node) => format!("{}: {}", node.hostname, self.finding.summary),
            None => self.finding.summary.to_string(),
        }
    }
}

/// The body of a webhook, in the form that Standard Webhooks recommends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct Notification {
    /// Why it is sent.
    #[serde(rename = "type")]
    pub kind: NotificationKind,
    /// When it was created. A retry does not change this.
    pub timestamp: UnixTime,
    /// Its alerts. An alert with `endedAt` is resolved.
    pub data: Counted<Alert, ALERTS_LISTED_MAX>,
}

/// Why a message is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
pub enum NotificationKind {
    /// One alert has opened, or at least five of one name.
    #[serde(rename = "alert.opened")]
    Opened,
    /// One alert has closed, or at least five of one name.
    #[serde(rename = "alert.resolved")]
    Resolved,
    /// What happened beyond the receiver's 30 messages an hour.
    #[serde(rename = "alert.digest")]
    Digest,
    /// An owner has requested a test. It has no alerts.
    #[serde(rename = "alert.test")]
    Test,
}

/// Body of `ConnectorReport`: the connector's state. It replaces the last one.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ConnectorReport {
    /// The open alerts, most severe first.
    pub alerts: Counted<Alert, ALERTS_LISTED_MAX>,
    /// The receivers in its settings.
    pub receivers: List<ReceiverStatus, RECEIVERS_MAX>,
    /// The last messages, newest first.
    pub deliveries: List<Delivery, DELIVERIES_MAX>,
    /// Absent unless DNS is configured.
    pub dns: Option<RecordsReport>,
    /// Absent unless DHCP is configured.
    pub dhcp: Option<RecordsReport>,
}

impl ConnectorReport {
    /// Returns the reports on DNS and DHCP, where configured.
    pub fn record_reports(&self) -> impl Iterator<Item = &RecordsReport> {
        self.dns.iter().chain(&self.dhcp)
    }

    /// Checks that the connector has this receiver.
    ///
    /// # Errors
    /// Sentences that name its receivers, and say how to add this one.
    pub fn require_receiver(&self, name: &ReceiverName) -> Result<(), String> {
        let names: Vec<_> = self.receivers.iter().map(|known| known.name.as_str()).collect();
        if names.contains(&name.as_str()) {
            return Ok(());
        }
        let known = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        Err(format!(
            "The connector has no receiver named {name} (it has: {known}). Add [alerts.{name}] to /etc/lucia/connector.toml \
             on its host, and run there: sudo systemctl restart lucia-connector"
        ))
    }
}

/// The state of a receiver. It never includes its address.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ReceiverStatus {
    /// Its name.
    pub name: ReceiverName,
    /// `discord`, `email`, `gotify`, `ntfy`, `slack` or `webhook`.
    pub kind: Text<1, 16>,
    /// How many messages are waiting.
    pub queued: u32,
    /// How many messages were dropped since the last one was delivered.
    pub dropped: u32,
    /// Whether it is in its quiet hours.
    pub quiet: bool,
    /// When it last accepted a message.
    pub delivered_at: Option<UnixTime>,
    /// Why the last attempt failed.
    pub problem: Option<Text<1, 1024>>,
}

impl ReceiverStatus {
    /// Describes its state in a few words, without the problem's text.
    #[must_use]
    pub fn describe(&self, now: UnixTime) -> String {
        let state = match (&self.problem, self.delivered_at) {
            (Some(_), _) => "failing".to_owned(),
            (None, Some(at)) => format!("last delivery {} ago", format_duration(now.since(at))),
            (None, None) => "not tested".to_owned(),
        };
        let details = [
            self.quiet.then(|| "quiet hours".to_owned()),
            (self.queued > 0).then(|| format!("{} waiting", self.queued)),
            (self.dropped > 0).then(|| format!("{} dropped", self.dropped)),
        ];
        std::iter::once(state).chain(details.into_iter().flatten()).collect::<Vec<_>>().join(", ")
    }
}

/// The last attempt to deliver one message.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct Delivery {
    /// The message's id.
    pub id: Digest,
    /// Its receiver.
    pub receiver: ReceiverName,
    /// Its title.
    pub title: Text<1, 200>,
    /// When the attempt ended.
    pub at: UnixTime,
    /// What became of it.
    pub state: DeliveryState,
    /// Why it was not delivered.
    pub problem: Option<Text<1, 1024>>,
}

/// What became of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum DeliveryState {
    /// The receiver accepted it.
    Delivered,
    /// It failed, and will be sent again.
    Retrying,
    /// A test failed. Tests are not sent again.
    Failed,
    /// It failed for a day.
    Dropped,
}

/// Response of `Alerts`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct AlertsView {
    /// The controller's clock when it answered.
    pub server_time: UnixTime,
    /// The SHA-256 of the connector's token; absent if no connector is set up.
    pub connector: Option<Digest>,
    /// The connector's last call; absent if that was before the controller started.
    pub seen_at: Option<UnixTime>,
    /// The connector's state; absent unless it has called in the last 45 s.
    pub report: Option<ConnectorReport>,
    /// Without a report: what the controller finds wrong at this moment, most severe first.
    pub unsent: Option<Counted<UnsentAlert, ALERTS_LISTED_MAX>>,
    /// The mutes, by their node's name.
    pub mutes: List<Mute, MACHINES_MAX>,
}

/// A problem that no connector is tracking, so its start is unknown.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct UnsentAlert {
    /// What is wrong.
    pub finding: AlertFinding,
    /// The node concerned; absent for a problem of the site.
    pub node: Option<AlertNode>,
}

/// An open alert as the page and `luciactl` list it.
#[derive(Clone, Copy, Debug)]
pub struct AlertRow<'a> {
    /// What is wrong.
    pub finding: &'a AlertFinding,
    /// The node concerned, if any.
    pub node: Option<&'a AlertNode>,
    /// When the problem began, which only a connector knows.
    pub since: Option<UnixTime>,
    /// When it ended; absent while it lasts.
    pub ended_at: Option<UnixTime>,
}

impl AlertsView {
    /// Returns the most severe open alerts, with or without a connector, and the number of all.
    #[must_use]
    pub fn open_alerts(&self) -> (Vec<AlertRow<'_>>, usize) {
        let (tracked, unsent) = (self.report.as_ref().map(|report| &report.alerts), self.unsent.as_ref());
        let count = tracked.map(|alerts| alerts.count).or_else(|| unsent.map(|alerts| alerts.count)).unwrap_or(0);
        let tracked = tracked.into_iter().flat_map(|alerts| alerts.first.iter()).map(|alert| AlertRow {
            finding: &alert.finding,
            node: alert.node.as_ref(),
            since: Some(alert.since),
            ended_at: alert.ended_at,
        });
        let unsent = unsent.into_iter().flat_map(|alerts| alerts.first.iter()).map(|alert| AlertRow {
            finding: &alert.finding,
            node: alert.node.as_ref(),
            since: None,
            ended_at: None,
        });
        (tracked.chain(unsent).collect(), usize::try_from(count).unwrap_or(usize::MAX))
    }

    /// Says why there is no report, and what to do.
    #[must_use]
    pub fn describe_missing_report(&self) -> String {
        if self.connector.is_none() {
            return format!(
                "Alerts are not sent anywhere. To get them, install lucia-connector on the site's host, and run there: \
                 {ADD_RECEIVER}"
            );
        }
        let since = match self.seen_at {
            Some(at) => format!("for {}", format_duration(self.server_time.since(at))),
            None => "yet".to_owned(),
        };
        format!(
            "The connector has not reported {since}, so alerts may not be sent, and records are unknown. Check on its host: systemctl \
             status lucia-connector"
        )
    }

    /// Describes an alert's state: `open`, `recovering` or `muted`.
    #[must_use]
    pub fn describe_alert_state(&self, alert: &AlertRow<'_>) -> &'static str {
        let is_muted = |node: &AlertNode| {
            let mut own = self.mutes.iter().filter(|mute| mute.node_id == node.node_id);
            own.any(|mute| mute.only.as_ref().is_none_or(|only| alert.finding.is_selected_by(only)))
        };
        match alert.ended_at {
            Some(_) => "recovering",
            None if alert.node.is_some_and(is_muted) => "muted",
            None => "open",
        }
    }
}

/// Body of `MuteNode`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct MuteForm {
    /// How long to mute the node, up to 30 days. 0 ends the mute with this `only`, and without one all of them.
    pub seconds: u32,
    /// The alerts to mute; absent for all.
    pub only: Option<AlertSelector>,
}

/// Response of `MuteNode`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct MuteView {
    /// The node's name.
    pub hostname: Hostname,
    /// The alerts concerned; absent for all.
    pub only: Option<AlertSelector>,
    /// When this mute expires; absent if it has ended.
    pub until: Option<UnixTime>,
}

/// Body of `TestReceiver`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct TestForm {
    /// A receiver in the connector's settings.
    pub receiver: ReceiverName,
}

/// A request for a test message. Its result appears among the deliveries, under this id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct TestRequest {
    /// The message's id.
    pub id: Digest,
    /// Its receiver.
    pub receiver: ReceiverName,
}

/// Body of `Connect`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ConnectForm {
    /// The SHA-256 of the token that `lucia-connector setup` created. The token itself stays on that host.
    pub token_sha256: Digest,
}
