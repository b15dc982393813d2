//! `label`: the labels of a node.

use clap::Args;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::labels::{BadLabels, LabelKey, Labels, LabelsForm, NodeLabels};

use crate::orders::confirmed::Confirmations;
use crate::output::print_note;
use crate::problem::Failure;
use crate::select::{SelectionError, resolve_by_name};
use crate::session::Session;

/// Set, remove or show the labels of a node.
///
/// Labels help you choose nodes in exec, restart, keys and nodes. They authorize nothing: an order still names each node.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  luciactl nodes label web-1,web-2 rack=b role=web\n  luciactl nodes label web-1 rack-\n  luciactl nodes label web-1"
)]
pub(crate) struct LabelArgs {
    /// The node's hostname, id or verification code. Separate several with commas.
    node: String,
    /// KEY=VALUE sets a label, and KEY- removes it. Other labels stay.
    #[arg(value_name = "CHANGE")]
    changes: Vec<String>,
}

pub(super) async fn show_or_change_labels(session: &Session, args: LabelArgs) -> Result<(), Failure> {
    let (client, form) = (&session.client, parse_label_changes(&args.changes).map_err(SelectionError::Invalid)?);
    let nodes = client.fetch_nodes().await?.nodes;
    let names: Vec<_> = args.node.split(',').collect();
    // Check all names first, so that a wrong one changes nothing.
    names.iter().try_for_each(|name| resolve_by_name(&nodes, name).map(drop))?;
    for name in names {
        let resolved = resolve_by_name(&nodes, name)?;
        if args.changes.is_empty() {
            print_labels(session, &client.fetch_labels().await?.remove(&resolved.node).unwrap_or_default())?;
            continue;
        }
        let changed: NodeLabels = client.post(PeopleCall::SetLabels, &resolved.node, &form).await?;
        if let Some(me) = client.identity() {
            let verified = resolved.is_verified(client, me).await.unwrap_or(false);
            // Only what was typed counts: the controller could add labels to its answer.
            Confirmations::update(me, |confirmed| {
                let is_changed = |key: &LabelKey| form.remove.contains(key) || form.set.contains_key(key);
                confirmed.withdraw_labels(|node, key, _| *node == resolved.node && is_changed(key));
                if verified {
                    confirmed
                        .vanished_labels
                        .entry(resolved.node.clone())
                        .or_default()
                        .retain(|key, _| !is_changed(key));
                    confirmed.labels.entry(resolved.node).or_default().extend((*form.set).clone());
                }
            });
            if !verified {
                print_note(
                    "Warning: the worker has not confirmed this node's name. Check the node when you first use the label.",
                );
            }
        }
        print_labels(session, &changed.labels)?;
    }
    Ok(())
}

fn print_labels(session: &Session, labels: &Labels) -> Result<(), Failure> {
    session.out.print(labels, || if labels.is_empty() { "No labels.\n".to_owned() } else { format!("{labels}\n") })
}

fn parse_label_changes(changes: &[String]) -> Result<LabelsForm, BadLabels> {
    let (mut set, mut remove) = (Vec::new(), Vec::new());
    for change in changes {
        match change.strip_suffix('-').filter(|key| !key.contains('=')) {
            Some(key) => remove.push(key.parse().map_err(BadLabels::Key)?),
            None => set.push(change.as_str()),
        }
    }
    Ok(LabelsForm { set: set.join(",").parse()?, remove })
}
