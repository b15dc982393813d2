//! `audit` without a verb: the acts that the controller finds for a filter.

use std::time::Duration;

use clap::Args;
use clap::builder::PossibleValuesParser;
use lucia_daemon::clock::now;
use lucia_people::api::acts::{Act, ActOnNode};
use lucia_people::api::order_state::DraftState;
use lucia_people::text::table::{PrintedRow, Screen, Tone, plain_cell, plain_cell_or};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::AUDIT_PER_ANSWER_MAX;
use lucia_proto::base::text::escape;
use lucia_proto::base::time::UnixTime;

use super::logs::parse_time;
use crate::call_error::malformed_response;
use crate::client::Client;
use crate::output::event_table::EventTable;
use crate::output::terminal::format_time;
use crate::problem::Failure;
use crate::select::find::{NodeLookup, lookup_for_viewing};
use crate::session::Session;

/// The polling interval when following.
const PAUSE: Duration = Duration::from_secs(5);

// A doc comment here would become the help of the command.
#[derive(Debug, Args)]
pub(super) struct ActOptions {
    /// Keep printing new acts. An order is printed again whenever a node reports on it.
    #[arg(long, short)]
    follow: bool,
    /// Show only acts with an entry after this number.
    #[arg(long, value_name = "N", default_value_t = 0)]
    after: u64,
    /// Skip acts before this time: an age such as 30m, 2h or 7d, or UTC such as 2026-12-25.
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text, now()))]
    since: Option<UnixTime>,
    /// Show only what this actor did or signed: the name of a person or token, or operator, worker, controller or node.
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
    /// Show only acts on this node, even a removed one: its hostname, id or code.
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Show only acts with this result.
    #[arg(long, value_name = "STATE", value_parser = PossibleValuesParser::new(DraftState::NAMES.map(|(name, _)| name)))]
    result: Option<String>,
    /// Show only acts that have all these words, in any case. For an owner, that includes a script's text and saved name.
    #[arg(long, value_name = "WORDS", allow_hyphen_values = true)]
    grep: Option<String>,
    /// Show only the last N matching acts.
    #[arg(long, short = 'n', value_name = "N")]
    lines: Option<usize>,
}

pub(super) async fn show_acts(session: &Session, options: &ActOptions) -> Result<(), Failure> {
    let node = match &options.node {
        Some(text) => Some(resolve_node_id(&session.client, &text.to_lowercase()).await?.to_string()),
        None => None,
    };
    let since = options.since.map(|since| since.to_string());
    let filter =
        [("q", &options.grep), ("by", &options.by), ("node", &node), ("state", &options.result), ("since", &since)];
    let filter = Vec::from_iter(filter.into_iter().filter_map(|(name, value)| Some((name, value.clone()?))));
    let heading = ["NUMBER", "TIME", "ACTION", "BY", "NODES", "RESULT", "ABOUT", "ORDER", "FROM"];
    let mut list = EventTable::new(session, &heading, &["EACH NODE", "REFUSAL"], options.follow);
    let (mut after, mut count) = (options.after, options.lines.unwrap_or(usize::MAX));
    loop {
        let (acts, last_sequence) = fetch_last_acts(&session.client, &filter, after, count).await?;
        list.print_lines(&acts, |_| std::iter::empty(), |act, _, screen| (act_row(act, screen), String::new())).await?;
        list.warn_omitted_columns_once()?;
        if !options.follow {
            return list.finish(if filter.is_empty() && after == 0 {
                "No entries yet.\n"
            } else {
                "Nothing matches.\n"
            });
        }
        (after, count) = (last_sequence, usize::MAX);
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns the last `count` acts that match, oldest first, and where the log ended when the search began.
async fn fetch_last_acts(
    client: &Client,
    filter: &[(&'static str, String)],
    after: u64,
    count: usize,
) -> Result<(Vec<Act>, u64), Failure> {
    let (mut acts, mut before, mut end) = (Vec::new(), None, None);
    loop {
        let limit = count.saturating_sub(acts.len()).clamp(1, AUDIT_PER_ANSWER_MAX) as u64;
        let range = [("after", after), ("limit", limit)].into_iter().chain(before.map(|before| ("before", before)));
        let parameters =
            Vec::from_iter(filter.iter().cloned().chain(range.map(|(name, number)| (name, number.to_string()))));
        let view = client.fetch_acts(&parameters).await?;
        let end = *end.get_or_insert(view.last_sequence);
        acts.extend(view.acts);
        match view.before.filter(|_| acts.len() < count) {
            Some(next) if next >= before.unwrap_or(u64::MAX) => {
                return Err(malformed_response("the search does not advance").into());
            }
            Some(next) => before = Some(next),
            None => {
                acts.truncate(count);
                acts.reverse();
                return Ok((acts, end));
            }
        }
    }
}

/// A full id needs no lookup, so it also works for a node that the controller has forgotten.
async fn resolve_node_id(client: &Client, name_or_id: &str) -> Result<NodeId, Failure> {
    if let Ok(id) = name_or_id.parse() {
        return Ok(id);
    }
    Ok(match lookup_for_viewing(client, name_or_id).await? {
        NodeLookup::Node(id) => id,
        NodeLookup::Machine(machine, _) => machine.node_id,
    })
}

fn act_row(act: &Act, screen: Screen) -> PrintedRow {
    let tone = match act.state {
        Some(DraftState::Failed | DraftState::Lost | DraftState::Refused) => Tone::Bad,
        Some(DraftState::Done) => Tone::Plain,
        _ => Tone::Attention,
    };
    vec![
        plain_cell(act.sequence),
        plain_cell(format_time(screen, act.at)),
        plain_cell(act.title()),
        plain_cell(escape(&act.actor_names().collect::<Vec<_>>().join(", "))),
        plain_cell(act.describe_nodes()),
        (act.describe_result(), tone),
        plain_cell(act.describe_subject()),
        plain_cell_or(act.order_id.map(|order_id| order_id.verification_code()), ""),
        plain_cell(act.describe_source()),
        plain_cell(act.nodes.iter().map(ActOnNode::describe).collect::<Vec<_>>().join(", ")),
        plain_cell_or(act.refused.map(|code| code.as_str()), ""),
    ]
}
