//! What a removal leaves on a machine, according to the controller. No order is built from it.

use lucia_people::api::stacks::NodeStacks;
use lucia_people::api::states::{NodeStates, StateCondition};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::text::escape;
use lucia_proto::register::Register;
use lucia_proto::stacks::status::StackState;

use crate::client::Client;
use crate::select::registered::fetch_row;

/// The controller chooses these lists, and a long one would push the order off the screen.
const ITEMS_MAX: usize = 12;

/// Returns the SSH keys that a node has reported, each with its account; `None` if they are unknown.
pub(crate) async fn fetch_ssh_keys(client: &Client, register: &Register, node: &NodeId) -> Option<Vec<String>> {
    let states = fetch_row::<NodeStates>(client, register, node).await.ok()??;
    let present =
        states.lines.iter().filter(|line| !matches!(line.condition, StateCondition::Ordered | StateCondition::Missing));
    let name =
        |label: String, fingerprint: &str| if label.is_empty() || label == "-" { escape(fingerprint) } else { label };
    let keys = present.map(|line| format!("{} for {}", name(line.label(), &line.fingerprint()), line.account()));
    states.reported_at.map(|_| keys.collect())
}

pub(crate) fn format_items(items: Option<&[String]>) -> String {
    match items {
        None => "unknown".to_owned(),
        Some([]) => "none".to_owned(),
        Some(items) => lucia_proto::base::text::name_first(items, ITEMS_MAX, items.len()),
    }
}

/// Returns the lines that name a node's SSH keys and stacks.
pub(crate) async fn describe(client: &Client, register: &Register, node: &NodeId) -> Vec<String> {
    let keys = fetch_ssh_keys(client, register, node).await;
    let host = fetch_row::<NodeStacks>(client, register, node).await.ok().flatten();
    let stacks = host.map(|host| {
        let present = host.stacks.iter().filter(|stack| stack.state != StackState::Removed);
        present.map(|stack| stack.name.to_string()).collect::<Vec<_>>()
    });
    vec![
        "The controller reports for that machine:".to_owned(),
        format!("  SSH keys, which work until it withdraws them: {}", format_items(keys.as_deref())),
        format!("  Stacks, which keep running: {}", format_items(stacks.as_deref())),
    ]
}
