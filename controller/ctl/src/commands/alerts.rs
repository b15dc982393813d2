//! `alerts`: what the connector reports, test messages, mutes, thresholds, and the connector's credential.

use std::time::Duration;

use clap::{Args, Subcommand};
use lucia_people::api::alerts::kinds::{AlertKind, Severity};
use lucia_people::api::alerts::{
    ADD_RECEIVER, AlertRow, AlertsView, ConnectForm, ConnectorReport, Delivery, DeliveryState, MUTE_MAX, MuteForm,
    MuteView, ReceiverName, ReceiverStatus, TestForm, TestRequest,
};
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::mutes::{AlertSelector, Mute};
use lucia_people::api::records::{NodeRecord, RecordState};
use lucia_people::text::display::actor_display_name;
use lucia_people::text::table::{PrintedRow, Screen, Tone, plain_cell, plain_cell_or, render_table_or_message};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::text::{escape, format_duration, parse_duration};

use super::thresholds::{SetArgs, set_thresholds, show_rules};
use crate::output::terminal::format_time;
use crate::output::text::{format_time_left, wrapped};
use crate::output::{as_list, print_note};
use crate::problem::{FAILED, Failure, NOT_FOUND, UNAVAILABLE, problems};
use crate::select::{NodeChoice, single_list};
use crate::session::Session;

const POLL: Duration = Duration::from_secs(1);
/// The connector calls every 5 s, and may have to finish another attempt first.
const POLLS_MAX: usize = 45;
const POLLS_USUAL: usize = 7;
const DELIVERIES_SHOWN: usize = 10;

problems! {
    enum AlertsError {
        NoReport(why: String) = "connector_unavailable", UNAVAILABLE, ["{why}"];
        UnknownReceiver(why: String) = "unknown_receiver", NOT_FOUND, ["{why}"];
        NotDelivered(receiver: ReceiverName, why: String) = "not_delivered", FAILED,
            ["the test for {receiver} failed: {}.", escape(why.trim_end_matches('.'))],
            ["Its settings are under [alerts.{receiver}] in /etc/lucia/connector.toml. After a change, run on that host: \
                 sudo systemctl restart lucia-connector"];
        NoResult = "connector_unavailable", UNAVAILABLE, ["the connector has not reported the test's result"],
            ["check on its host: systemctl status lucia-connector"];
    }
}

/// Show alerts, DNS records and DHCP reservations, set thresholds, or mute a node.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl alerts
  luciactl alerts test phone
  luciactl alerts set db-1 disk=97 cpu=90/15m
  luciactl alerts mute web-1 --for 2h

To have alerts sent to you, run on the site's host:
  sudo lucia-connector add ntfy https://ntfy.example.org/TOPIC")]
pub(crate) struct AlertsArgs {
    #[command(subcommand)]
    verb: Option<AlertsVerb>,
}

#[derive(Debug, Subcommand)]
enum AlertsVerb {
    /// Send a test message to a receiver, and wait for the result.
    #[command(after_help = "Example:\n  luciactl alerts test phone")]
    Test {
        /// The receiver's name in the connector's settings.
        name: ReceiverName,
    },
    /// Set the usage at which nodes need attention.
    ///
    /// The measures are cpu, memory, swap and disk in percent, load, and temperature in °C. Each takes a level, LEVEL/TIME
    /// for a level that must last, off, or default to remove it. Without a time, cpu and load must last 30m.
    ///
    /// A node's threshold wins over a label's, and that over the fleet's. Between labels, the rule with more labels wins,
    /// and then the lower level.
    #[command(
        override_usage = "luciactl alerts set <NODES|--label KEY=VALUE|--all> <MEASURE=LEVEL>...",
        after_help = "\
Examples:
  luciactl alerts set db-1 disk=97 cpu=90/15m
  luciactl alerts set --label role=build cpu=off
  luciactl alerts set --all swap=80/10m
  luciactl alerts set db-1 disk=default"
    )]
    Set(SetArgs),
    /// List the thresholds, or show which ones apply to a node.
    #[command(after_help = "Examples:\n  luciactl alerts rules\n  luciactl alerts rules db-1")]
    Rules {
        /// The node's hostname, or a unique prefix of its id or code.
        node: Option<String>,
    },
    /// Send no new alerts about some nodes for a while.
    ///
    /// A problem that outlasts the mute is sent when it expires.
    #[command(after_help = "\
Examples:
  luciactl alerts mute web-1 --for 2h
  luciactl alerts mute --label rack=b --for 1d
  luciactl alerts mute web-1 --only disk-full:/srv --for 2d")]
    #[command(mut_group("NodeChoice", |nodes| nodes.required(true)), mut_arg("nodes", single_list))]
    Mute {
        #[command(flatten)]
        nodes: NodeChoice,
        /// How long, such as 30m, 2h or 7d. At most 30d.
        #[arg(long = "for", value_name = "TIME", value_parser = parse_mute)]
        seconds: u32,
        /// Mute only the alerts of this name, or with NAME:SUBJECT one of them, such as disk-full:/srv. Can be repeated.
        #[arg(long, value_name = "ALERT", value_parser = parse_selector)]
        only: Vec<AlertSelector>,
    },
    /// End the mutes of some nodes.
    #[command(
        after_help = "Examples:\n  luciactl alerts unmute web-1\n  luciactl alerts unmute web-1 --only disk-full:/srv"
    )]
    #[command(mut_group("NodeChoice", |nodes| nodes.required(true)), mut_arg("nodes", single_list))]
    Unmute {
        #[command(flatten)]
        nodes: NodeChoice,
        /// End only the mute that was given this --only. Can be repeated.
        #[arg(long, value_name = "ALERT", value_parser = parse_selector)]
        only: Vec<AlertSelector>,
    },
    /// List each node's DNS record and DHCP reservation.
    #[command(after_help = "Example:\n  luciactl alerts records")]
    Records,
    /// Let a connector on another host read the fleet, in place of the current one.
    #[command(after_help = "Example:\n  luciactl alerts connect HEX")]
    Connect {
        /// The hash that lucia-connector setup prints.
        #[arg(value_name = "HEX")]
        token_sha256: Digest,
    },
    /// Revoke the connector's credential.
    #[command(after_help = "Example:\n  luciactl alerts disconnect")]
    Disconnect,
}

fn parse_mute(text: &str) -> Result<u32, &'static str> {
    let span = parse_duration(text).filter(|span| !span.is_zero() && *span <= MUTE_MAX);
    span.and_then(|span| span.as_secs().try_into().ok()).ok_or("expected a time such as 30m, 2h or 7d, up to 30d")
}

fn parse_selector(text: &str) -> Result<AlertSelector, String> {
    let selector = text.parse().map_err(|error| format!("expected {error}"))?;
    AlertKind::check_selector(&selector).map(|()| selector)
}

pub(super) async fn run_alerts(session: &Session, args: AlertsArgs) -> Result<(), Failure> {
    let (client, out) = (&session.client, session.out);
    match args.verb {
        None => show_overview(session).await,
        Some(AlertsVerb::Records) => show_records(session).await,
        Some(AlertsVerb::Test { name }) => test_receiver(session, name).await,
        Some(AlertsVerb::Set(args)) => set_thresholds(session, args).await,
        Some(AlertsVerb::Rules { node }) => show_rules(session, node.as_deref()).await,
        Some(AlertsVerb::Mute { nodes, seconds, only }) => mute(session, &nodes, only, seconds).await,
        Some(AlertsVerb::Unmute { nodes, only }) => mute(session, &nodes, only, 0).await,
        Some(AlertsVerb::Connect { token_sha256 }) => {
            let view: AlertsView = client.post(PeopleCall::Connect, &"", &ConnectForm { token_sha256 }).await?;
            out.print(&view, || "The controller now accepts this connector, and no other.\n".to_owned())
        }
        Some(AlertsVerb::Disconnect) => {
            let view: AlertsView = client.call(PeopleCall::Disconnect, &"").await?;
            out.print(&view, || "The controller now accepts no connector. Its records stay as they are.\n".to_owned())
        }
    }
}

async fn show_overview(session: &Session) -> Result<(), Failure> {
    let (view, screen): (AlertsView, _) = (session.client.call(PeopleCall::Alerts, &"").await?, session.out.screen);
    let rest = match &view.report {
        Some(report) => format!("\n{}", format_report(&view, report, screen)),
        None if view.connector.is_none() => format!("\n{}\n", view.describe_missing_report()),
        None => String::new(),
    };
    session.out.print(&view, || format_open_alerts(&view, screen) + &rest)?;
    // A connector that has gone silent is a failure. A site that has none is not.
    if view.connector.is_some() {
        require_report(&view)?;
    }
    Ok(())
}

async fn show_records(session: &Session) -> Result<(), Failure> {
    let view: AlertsView = session.client.call(PeopleCall::Alerts, &"").await?;
    let report = require_report(&view)?;
    session.out.print(&view, || format_records(report, session.out.screen))
}

fn require_report(view: &AlertsView) -> Result<&ConnectorReport, AlertsError> {
    view.report.as_ref().ok_or_else(|| AlertsError::NoReport(view.describe_missing_report()))
}

async fn test_receiver(session: &Session, receiver: ReceiverName) -> Result<(), Failure> {
    let view: AlertsView = session.client.call(PeopleCall::Alerts, &"").await?;
    require_report(&view)?.require_receiver(&receiver).map_err(AlertsError::UnknownReceiver)?;
    let test: TestRequest = session.client.post(PeopleCall::TestReceiver, &"", &TestForm { receiver }).await?;
    for attempt in 0..POLLS_MAX {
        if attempt == POLLS_USUAL {
            print_note("Waiting for the connector...");
        }
        tokio::time::sleep(POLL).await;
        let view: AlertsView = session.client.call(PeopleCall::Alerts, &"").await?;
        let mut deliveries = view.report.iter().flat_map(|report| report.deliveries.iter());
        let Some(delivery) = deliveries.find(|delivery| delivery.id == test.id) else { continue };
        return match &delivery.problem {
            Some(why) => Err(AlertsError::NotDelivered(test.receiver, why.to_string()).into()),
            None => session.out.print(delivery, || format!("Delivered a test message to {}.\n", test.receiver)),
        };
    }
    Err(AlertsError::NoResult.into())
}

async fn mute(session: &Session, nodes: &NodeChoice, only: Vec<AlertSelector>, seconds: u32) -> Result<(), Failure> {
    let selectors = if only.is_empty() { vec![None] } else { only.into_iter().map(Some).collect() };
    let (mut views, nodes) = (Vec::<MuteView>::new(), nodes.select_for_reading(&session.client).await?);
    if nodes.is_empty() {
        print_note("The fleet has no nodes.");
    }
    for node in nodes {
        for only in selectors.iter().cloned() {
            match only.as_ref().filter(|_| seconds == 0 && node.mutes.iter().all(|mute| mute.only != only)) {
                Some(only) => print_note(&format!("{} has no mute of only {only}.", node.hostname)),
                None => {
                    let form = MuteForm { seconds, only };
                    views.push(session.client.post(PeopleCall::MuteNode, &node.node_id, &form).await?);
                }
            }
        }
    }
    let has_subject = |view: &&MuteView| view.only.as_ref().is_some_and(|only| only.name_and_subject().1.is_some());
    // The mutes are in force, whether or not this call succeeds.
    if seconds > 0
        && views.iter().any(|view| has_subject(&view))
        && let Ok(alerts) = session.client.call(PeopleCall::Alerts, &"").await
    {
        note_unmatched_mutes(&alerts, views.iter().filter(has_subject));
    }
    let line = |view: &MuteView| {
        let only = view.only.as_ref().map(|only| format!("{} on ", escape(only.as_str()))).unwrap_or_default();
        match view.until {
            Some(until) => format!("{only}{} is muted until {until}.\n", view.hostname),
            None => format!("Unmuted {only}{}.\n", view.hostname),
        }
    };
    session.out.print(&as_list("nodes", &views), || views.iter().map(line).collect())
}

/// A subject cannot be checked, since a mute may come before its problem. So a typo at least gets a note.
fn note_unmatched_mutes<'a>(alerts: &AlertsView, mutes: impl Iterator<Item = &'a MuteView>) {
    let (open, _) = alerts.open_alerts();
    for (hostname, only) in mutes.filter_map(|mute| Some((&mute.hostname, mute.only.as_ref()?))) {
        let is_of_node = |alert: &&AlertRow<'_>| alert.node.is_some_and(|node| node.hostname == *hostname);
        if !open.iter().filter(is_of_node).any(|alert| alert.finding.is_selected_by(only)) {
            print_note(&format!("{hostname} has no alert {} now; check the spelling.", escape(only.as_str())));
        }
    }
}

fn format_open_alerts(view: &AlertsView, screen: Screen) -> String {
    let (now, (alerts, count)) = (view.server_time, view.open_alerts());
    let alert_row = |alert: &AlertRow<'_>| {
        let tone = match alert.finding.severity {
            Severity::Critical => Tone::Bad,
            Severity::Warning => Tone::Attention,
            Severity::Info => Tone::Plain,
        };
        vec![
            plain_cell_or(alert.node.map(|node| &node.hostname), "-"),
            plain_cell(&alert.finding.name),
            (alert.finding.severity.to_string(), tone),
            plain_cell(view.describe_alert_state(alert)),
            plain_cell_or(alert.since.map(|since| format_duration(alert.ended_at.unwrap_or(now).since(since))), "-"),
            plain_cell(&alert.finding.summary),
        ]
    };
    let heading = ["NODE", "ALERT", "SEVERITY", "STATUS", "DURATION", "PROBLEM"];
    let mut text = render_table_or_message(&heading, alerts.iter().map(alert_row), "No alert is open.", screen);
    if count > alerts.len() {
        text += &format!("These are the {} most severe of {count}.\n", alerts.len());
    }
    // `why` explains a node's alerts; these have no other place.
    for alert in alerts.iter().filter(|alert| alert.node.is_none() && alert.ended_at.is_none()) {
        text += &paragraph(alert.finding.name.as_str(), alert.finding.text.as_str(), screen);
    }
    text
}

/// The receivers, mutes, deliveries and records.
fn format_report(view: &AlertsView, report: &ConnectorReport, screen: Screen) -> String {
    let now = view.server_time;
    let no_receiver = format!("Alerts are not sent anywhere. To get them, run on the connector's host: {ADD_RECEIVER}");
    let receiver_row = |receiver: &ReceiverStatus| {
        let tone = if receiver.problem.is_some() { Tone::Bad } else { Tone::Plain };
        vec![plain_cell(&receiver.name), plain_cell(&receiver.kind), (receiver.describe(now), tone)]
    };
    let mute_row = |mute: &Mute| {
        let by = actor_display_name(mute.muted_by.as_str());
        vec![
            plain_cell(&mute.hostname),
            plain_cell(mute.describe_alerts()),
            plain_cell(format_time_left(now, mute.until)),
            plain_cell(by),
        ]
    };
    let delivery_row = |delivery: &Delivery| {
        let tone = if delivery.state == DeliveryState::Delivered { Tone::Good } else { Tone::Bad };
        let state = (delivery.state.to_string(), tone);
        vec![
            plain_cell(format_time(screen, delivery.at)),
            plain_cell(&delivery.receiver),
            state,
            plain_cell(&delivery.title),
        ]
    };
    let table = |heading: &[&str], rows: Vec<PrintedRow>, empty| render_table_or_message(heading, rows, empty, screen);

    let mut receivers = table(
        &["RECEIVER", "TYPE", "STATUS"],
        report.receivers.iter().map(receiver_row).collect(),
        no_receiver.as_str(),
    );
    for receiver in report.receivers.iter() {
        receivers.extend(receiver.problem.iter().map(|why| paragraph(receiver.name.as_str(), why.as_str(), screen)));
    }
    let mut parts = vec![receivers];
    if !view.mutes.is_empty() {
        parts.push(table(&["MUTED", "ALERTS", "EXPIRES IN", "BY"], view.mutes.iter().map(mute_row).collect(), ""));
    }
    if !report.deliveries.is_empty() {
        let rows = report.deliveries.iter().take(DELIVERIES_SHOWN).map(delivery_row).collect();
        parts.push(table(&["TIME", "RECEIVER", "RESULT", "MESSAGE"], rows, ""));
    }
    if report.record_reports().next().is_some() {
        parts.push(format_record_notes(report, RecordState::needs_attention, screen));
    }
    parts.join("\n")
}

fn format_records(report: &ConnectorReport, screen: Screen) -> String {
    let row = |record: &NodeRecord| {
        let tone = match record.state {
            RecordState::Current => Tone::Good,
            state if state.needs_attention() => Tone::Bad,
            _ => Tone::Attention,
        };
        vec![
            plain_cell(&record.hostname),
            plain_cell(record.kind),
            plain_cell_or(record.name.as_ref(), "-"),
            plain_cell_or(record.address, "-"),
            (record.state.label().to_owned(), tone),
        ]
    };
    if report.record_reports().next().is_none() {
        return "Neither DNS nor DHCP is configured. Add [dns] or [dhcp] to /etc/lucia/connector.toml, and restart lucia-connector.\n".to_owned();
    }
    let rows = report.record_reports().flat_map(|server| server.records.iter()).map(row);
    let table =
        render_table_or_message(&["NODE", "TYPE", "NAME", "ADDRESS", "STATUS"], rows, "No records yet.", screen);
    format!("{table}\n{}", format_record_notes(report, |_| true, screen))
}

/// Each server's counts and problem, and the explanations of the records whose state is chosen.
fn format_record_notes(report: &ConnectorReport, is_chosen: fn(RecordState) -> bool, screen: Screen) -> String {
    let mut text = String::new();
    for server in report.record_reports() {
        let kind = server.kind.to_string();
        text += &paragraph(&kind, &server.describe_counts(), screen);
        text.extend(server.problem.iter().map(|why| paragraph(&kind, why.as_str(), screen)));
        for record in server.records.iter().filter(|record| is_chosen(record.state)) {
            text.extend(record.explain().map(|why| paragraph(&format!("{kind} of {}", record.hostname), &why, screen)));
        }
    }
    text
}

fn paragraph(subject: &str, text: &str, screen: Screen) -> String {
    wrapped(&format!("{subject}: {}", escape(text)), screen.width) + "\n"
}
