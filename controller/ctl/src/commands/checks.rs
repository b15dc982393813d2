//! `checks`: listing them, and the verbs that change one.

mod change;

use std::slice;
use std::time::Duration;

use clap::{Args, Subcommand};
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::checks::{CheckDay, CheckLine, CheckOnNode, ChecksView, describe_availability};
use lucia_people::api::owner_api::DraftView;
use lucia_people::text::table::{Screen, Tone, plain_cell, render_table};
use lucia_people::text::update_text::describe_unlisted_count;
use lucia_proto::base::text::format_duration;
use lucia_proto::orders::check_results::CheckState;
use lucia_proto::owners::checks::CheckName;
use lucia_proto::pki::key::VerificationCode;

use self::change::{AddCheckArgs, CheckChangeError};
use crate::orders::sign;
use crate::output::text::{push_field, push_optional_field};
use crate::problem::Failure;
use crate::session::Session;

/// Watch websites, ports, certificates and the results of scripts.
///
/// You sign a check once, and its nodes repeat it. Three failures in a row raise an alert.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl checks
  luciactl checks add shop --on web-1 --http https://shop.example.org/health
  luciactl checks show shop")]
pub(crate) struct ChecksArgs {
    #[command(subcommand)]
    verb: Option<CheckVerb>,
}

#[derive(Debug, Subcommand)]
enum CheckVerb {
    /// List the checks. This is the default.
    #[command(after_help = "Example:\n  luciactl checks list")]
    List,
    /// Show a check's last result on each node, and the days on which it was down.
    ///
    /// With -o wide, it also shows the whole URL or script.
    #[command(after_help = "Examples:\n  luciactl checks show shop\n  luciactl checks show shop -o wide")]
    Show {
        /// The check.
        name: CheckName,
    },
    Add(Box<AddCheckArgs>),
    /// Remove a check from every node. Any one owner can, whatever a policy says.
    ///
    /// It exits with 2 unless the worker confirms it. Once it has, no node runs the check for more than a day, even if the
    /// controller hides the order.
    #[command(after_help = "Example:\n  luciactl checks remove shop")]
    Remove {
        /// The check.
        name: CheckName,
        /// Sign without asking.
        #[arg(long)]
        yes: bool,
    },
}

pub(super) async fn run_checks(session: &Session, args: ChecksArgs) -> Result<(), Failure> {
    let fetch = || session.client.call::<ChecksView>(PeopleCall::Checks, &"");
    match args.verb.unwrap_or(CheckVerb::List) {
        CheckVerb::List => {
            let view = fetch().await?;
            session.out.print(&view, || format_checks(&view.checks, session.out.screen))
        }
        CheckVerb::Show { name } => {
            let view = fetch().await?;
            let line = view.checks.iter().find(|line| line.name == name).ok_or(CheckChangeError::Unknown(name))?;
            let signed = if session.out.wide { format_order(session, &line.code).await? } else { String::new() };
            session.out.print(line, || format_check(line) + &signed)
        }
        CheckVerb::Add(args) => change::add(session, &args, format_nodes).await,
        CheckVerb::Remove { name, yes } => change::remove(session, name, yes).await,
    }
}

/// All that the check's order says, which can include a password.
async fn format_order(session: &Session, code: &VerificationCode) -> Result<String, Failure> {
    let me = session.require_owner("reading a check's order")?;
    let view: DraftView = session.client.call(PeopleCall::Draft, code).await?;
    let lines = sign::parse_and_check_draft(&view.draft, code, &me.fleet_digest())?.description().body;
    Ok(format!("\nIts order:\n  {}\n", lines.join("\n  ")))
}

fn format_interval(line: &CheckLine) -> String {
    format_duration(Duration::from_secs(line.every_seconds.into()))
}

fn format_checks(checks: &[CheckLine], screen: Screen) -> String {
    if checks.is_empty() {
        return "No checks. To watch a website: luciactl checks add shop --on web-1 --http https://shop.example.org\n"
            .to_owned();
    }
    let row = |line: &CheckLine| {
        let tone = match line.state {
            CheckState::Ok => Tone::Good,
            CheckState::Unknown | CheckState::Warning => Tone::Attention,
            CheckState::Critical => Tone::Bad,
        };
        vec![
            plain_cell(&line.name),
            (line.describe_state(), tone),
            plain_cell(describe_availability(&line.days)),
            plain_cell(line.describe_nodes()),
            plain_cell(format_interval(line)),
            plain_cell(line.describe_probe()),
        ]
    };
    let heading = ["NAME", "STATUS", "UP IN 30 DAYS", "NODES", "EVERY", "WATCHES"];
    let table = render_table(&heading, &Vec::from_iter(checks.iter().map(row)), screen);
    format!("{table}\nTo see why: luciactl checks show NAME\n")
}

/// One line for each node, worst first.
fn format_nodes(line: &CheckLine) -> String {
    let width = line.nodes.first.iter().map(|node| node.hostname.as_str().len()).max().unwrap_or(0);
    let row =
        |node: &CheckOnNode| format!("{:width$}  {:8}  {}", node.hostname.as_str(), node.state, node.describe_reason());
    let rows =
        line.nodes.first.iter().map(row).chain(describe_unlisted_count(line.nodes.count, line.nodes.first.len()));
    rows.flat_map(|row| ["  ".to_owned(), row.trim_end().to_owned(), "\n".to_owned()]).collect()
}

fn format_check(line: &CheckLine) -> String {
    let mut out = String::new();
    push_field(&mut out, "Check", &format!("{}, {}", line.name, line.describe_state()));
    push_field(&mut out, "Watches", &line.describe_probe());
    push_field(&mut out, "Every", &format_interval(line));
    push_field(&mut out, "Nodes", &line.describe_nodes());
    push_field(&mut out, "Up, 30 days", &describe_availability(&line.days));
    push_field(&mut out, "Order", line.code.as_str());
    push_optional_field(&mut out, "Signed by", line.owner.as_ref());
    let day =
        |day: &CheckDay| format!("  {:.10}  {}\n", day.from.to_string(), describe_availability(slice::from_ref(day)));
    let outages: String = line.days.iter().rev().filter(|day| day.down_seconds > 0).map(day).collect();
    for (title, rows) in [("Last results", format_nodes(line)), ("Days with an outage, in UTC", outages)] {
        out.extend((!rows.is_empty()).then(|| format!("\n{title}:\n{rows}")));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_and_details_match_their_snapshot() {
        let line: CheckLine = serde_json::from_str(
            r#"{"name": "shop", "code": "1a2b-3c4d-5e6f", "owner": "alice", "about": "https://shop.example.org",
            "everySeconds": 60, "labels": {"role": "web"}, "state": "critical", "nodesInState": 1,
            "nodes": {"count": 3, "first": [
                {"hostname": "web-1", "stage": "running", "state": "critical", "reason": "HTTP 503"},
                {"hostname": "web-10", "stage": "running", "state": "ok"}]},
            "days": [{"from": "2027-01-08T00:00:00Z", "upSeconds": 86400, "downSeconds": 0, "unknownSeconds": 0},
                {"from": "2027-01-09T00:00:00Z", "upSeconds": 9000, "downSeconds": 600, "unknownSeconds": 400}]}"#,
        )
        .unwrap();
        let list = format_checks(slice::from_ref(&line), Screen { width: None, colour: false, terminal: false });
        expect_test::expect_file!["checks/views.txt"].assert_eq(&format!("{list}\n{}", format_check(&line)));
    }
}
