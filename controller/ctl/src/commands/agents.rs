//! `agents`: each node's agent version, and the orders that it will not carry out.

use clap::Args;
use lucia_people::agents::AgentLine;
use lucia_proto::base::text::escape;

use crate::output::table::{PrintedRow, Tone, plain_cell, render_table_or_message};
use crate::problem::Failure;
use crate::session::Session;

/// Show each node's agent: its version, and which orders it does not carry out.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  luciactl nodes agents\n  luciactl nodes agents --json")]
pub(crate) struct Agents;

pub(super) async fn list_agents(session: &Session, _: Agents) -> Result<(), Failure> {
    let agents = session.client.fetch_agents().await?;
    let empty = "No agents to show: no node has sent a heartbeat yet.";
    let heading = ["HOSTNAME", "AGENT", "NOT CARRIED OUT"];
    session
        .out
        .print(&agents, || render_table_or_message(&heading, agents.iter().map(agent_row), empty, session.out.screen))
}

fn agent_row(agent: &AgentLine) -> PrintedRow {
    let obstacles = agent.describe_obstacles();
    let obstacles = if obstacles.is_empty() { plain_cell("-") } else { (obstacles.join(". "), Tone::Attention) };
    vec![plain_cell(&agent.hostname), plain_cell(escape(&agent.describe_version())), obstacles]
}
