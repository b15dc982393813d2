//! `keys list`: the SSH keys that nodes report, and those that are pending.

use lucia_people::api::states::{NodeStates, StateCondition, StateGroup, StateLine, group_lines};
use lucia_people::text::table::{Tone, plain_cell, plain_cell_or, render_table_or_message};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::text::escape;
use lucia_proto::orders::status::OrderSigner;
use serde::Serialize;

use crate::orders::state_orders;
use crate::output::Output;
use crate::output::names::NamedList;
use crate::output::terminal::format_time;
use crate::output::text::abbreviated_list;
use crate::problem::Failure;
use crate::select::NodeChoice;
use crate::session::Session;
use crate::trust::{self, OwnerNames};

/// What `--json` prints.
#[derive(Serialize)]
struct KeyList<'a> {
    nodes: &'a [NodeStates],
    /// Those of them that were removed, and whose access is not yet withdrawn.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    removed: Vec<&'a NodeId>,
}

pub(super) async fn list_keys(session: &Session, choice: &NodeChoice) -> Result<(), Failure> {
    let client = &session.client;
    if let Some(me) = client.identity() {
        state_orders::fetch_and_resend(client, me).await?;
    }
    let mut nodes = client.fetch_states().await?;
    if !choice.is_empty() {
        let chosen = choice.select_for_reading(client).await?;
        nodes.retain(|node| chosen.iter().any(|chosen| chosen.node_id == node.node_id));
    }
    let signers = nodes.iter().flat_map(|node| node.lines.iter()).flat_map(signers_of);
    let owners = trust::fetch_owner_names(client, signers.map(|signer| &signer.owner)).await;
    let register = trust::fetch_register(client).await.map(|(register, _)| register).unwrap_or_default();
    let removed = || nodes.iter().filter(|node| register.removal(&node.node_id).is_some());
    let list = KeyList { nodes: &nodes, removed: removed().map(|node| &node.node_id).collect() };
    session.out.print(&NamedList::new(&list).with_owners(&owners), || {
        let removed = abbreviated_list(removed().map(|node| &node.hostname), true);
        let removed =
            removed.map(|names| format!("\n{names}: removed, access not yet withdrawn. See luciactl why NODE.\n"));
        let (groups, empty) =
            (group_lines(&nodes), "No node reports an SSH key. Add one with: luciactl keys add ACCOUNT FILE --all");
        format_keys(&groups, &owners, empty, session.out)
            + &format_notes(&groups, &nodes, session.out)
            + &removed.unwrap_or_default()
    })
}

pub(super) fn signers_of(line: &StateLine) -> &[OrderSigner] {
    line.status.origin.as_ref().map_or(&[], |origin| &origin.signers)
}

pub(super) fn format_keys(groups: &[StateGroup<'_>], owners: &OwnerNames, empty: &str, out: Output) -> String {
    let row = |group: &StateGroup<'_>| {
        let line = group.line;
        let tone = match line.condition {
            StateCondition::Installed => Tone::Good,
            StateCondition::Ordered => Tone::Attention,
            _ => Tone::Bad,
        };
        let name = |signer: &OrderSigner| {
            owners
                .get(&signer.owner)
                .map_or_else(|| format!("removed owner {:.8}", signer.owner.as_str()), ToString::to_string)
        };
        vec![
            plain_cell(line.account()),
            plain_cell(line.label()),
            plain_cell_or(abbreviated_list(group.nodes.iter().map(|node| &node.hostname), out.wide), "-"),
            (line.condition.label().to_owned(), tone),
            plain_cell_or(group.oldest_report().map(|at| format_time(out.screen, at)), "never"),
            plain_cell_or(line.status.expires_at.map(|end| format_time(out.screen, end)), "-"),
            plain_cell_or(abbreviated_list(signers_of(line).iter().map(name), true), "-"),
            plain_cell(line.fingerprint()),
            plain_cell_or(line.status.origin.as_ref().map(|origin| origin.order.verification_code()), "-"),
        ]
    };
    let heading = ["ACCOUNT", "NAME", "NODES", "STATUS", "REPORTED", "EXPIRES", "SIGNER", "FINGERPRINT", "ORDER"];
    render_table_or_message(&heading, groups.iter().map(row), empty, out.screen)
}

/// Explains each difference, and names the nodes whose keys are not all known.
fn format_notes(groups: &[StateGroup<'_>], nodes: &[NodeStates], out: Output) -> String {
    let mut notes = Vec::new();
    for group in groups.iter().filter(|group| group.line.condition < StateCondition::Ordered) {
        let Some((first, others)) = group.nodes.split_first() else { continue };
        let also = abbreviated_list(others.iter().map(|node| &node.hostname), out.wide);
        let also = also.map(|names| format!(" (also on {names})")).unwrap_or_default();
        let names: Vec<_> = group.nodes.iter().map(|node| node.hostname.as_str()).collect();
        notes.push(format!("On {}{also}, {}", first.hostname, group.line.describe_difference(names.join(","))));
    }
    let unreported = nodes.iter().filter(|node| node.reported_at.is_none()).map(|node| &node.hostname);
    notes.extend(
        abbreviated_list(unreported, out.wide)
            .map(|names| format!("The keys on {names} are unknown: no report has arrived yet.")),
    );
    for node in nodes {
        let note = |why: &str| format!("{} may have more keys: {}.", node.hostname, escape(why));
        notes.extend(node.problem.as_ref().map(|why| note(why.as_str())));
    }
    notes.iter().map(|note| format!("\n{note}\n")).collect()
}
