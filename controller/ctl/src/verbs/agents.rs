//! `agents`: each node's agent version, and the orders that it will not carry out.

use clap::Args;
use lucia_people::agents::AgentLine;
use lucia_proto::base::text::shown;

use crate::problem::Failure;
use crate::session::Session;
use crate::table::{PrintedRow, Tone, listing, plain};

/// Show each node's agent: its version, and which orders it does not carry out.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  luciactl nodes agents\n  luciactl nodes agents --json")]
pub(crate) struct Agents;

pub(super) async fn list(session: &Session, _: Agents) -> Result<(), Failure> {
    let agents = session.client.agents().await?;
    let empty = "No agents to show: no node has sent a heartbeat yet.";
    let heading = ["HOSTNAME", "AGENT", "NOT CARRIED OUT"];
    session.out.say(&agents, || listing(&heading, agents.iter().map(row), empty, session.out.screen))
}

fn row(agent: &AgentLine) -> PrintedRow {
    let obstacles = agent.obstacles();
    let obstacles = if obstacles.is_empty() { plain("-") } else { (obstacles.join(". "), Tone::Attention) };
    vec![plain(&agent.hostname), plain(shown(&agent.version_words())), obstacles]
}
