//! `stack outdated`: has the nodes compare their images with the registries.

use std::time::Duration;

use clap::Args;
use lucia_people::api::stacks::{NodeStacks, StackGroup, group_stacks};
use lucia_people::text::table::{Tone, plain_cell, render_table_or_message};
use lucia_proto::base::text::escape;
use lucia_proto::node::queries::QueryKind;
use lucia_proto::node::updates::{CheckUpdates, UpdateCheck};
use lucia_proto::stacks::names::StackName;
use lucia_proto::stacks::status::{ImageState, ServiceStatus};
use tokio::time::{Instant, sleep};

use super::show::{fetch_hosts, node_names};
use crate::output::{as_list, print_note};
use crate::problem::{Failure, UNAVAILABLE, problems};
use crate::select::{NodeChoice, single_list};
use crate::session::Session;

/// After this long without news from any node, the rest are given up.
const CHECK_WAIT: Duration = Duration::from_secs(60);
const POLL_GAP: Duration = Duration::from_millis(250);

problems! {
    /// Why the list is not complete.
    enum OutdatedError {
        Incomplete = "check_incomplete", UNAVAILABLE, ["not every image could be compared with its registry"],
            ["For an image that is unknown, see the log of its node: luciactl logs NODE lucia-node-agent"];
    }
}

/// Show which images have a newer version in their registry. Nothing is pulled.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  luciactl stack outdated\n  luciactl stack outdated shop --node web-1",
    mut_arg("nodes", single_list)
)]
pub(crate) struct OutdatedArgs {
    /// The stack [default: all].
    name: Option<StackName>,
    #[command(flatten)]
    nodes: NodeChoice,
}

pub(super) async fn show_outdated(session: &Session, args: &OutdatedArgs) -> Result<(), Failure> {
    let fetch = || fetch_hosts(session, args.name.as_ref(), &args.nodes);
    let (mut hosts, mut awaited, mut is_complete) = (fetch().await?, Vec::new(), true);
    for host in &hosts {
        for stack in host.stacks.iter().filter(|stack| stack.revision.is_some()) {
            let (ask, what) = (
                CheckUpdates { stack: Some(stack.name.clone()), from: None },
                format!("{} on {}", stack.name, host.hostname),
            );
            let answer = session
                .client
                .query_node(&host.node_id, QueryKind::CheckUpdates, &ask, |view| view.check_updates)
                .await;
            match answer {
                Ok(UpdateCheck { started: true, checked_at, .. }) => {
                    awaited.push((host.node_id.clone(), stack.name.clone(), checked_at))
                }
                Ok(_) => print_note(&format!(
                    "{what} was checked too often in the last 10 minutes, so this is its last result."
                )),
                Err(error) => {
                    let why =
                        if host.opens_encrypted_stacks { error.to_string() } else { "its agent is too old".to_owned() };
                    print_note(&format!("Cannot check {what}: {why}"));
                    is_complete = false;
                }
            }
        }
    }
    let mut deadline = Instant::now() + CHECK_WAIT;
    while !awaited.is_empty() && Instant::now() < deadline {
        sleep(POLL_GAP).await;
        hosts = fetch().await?;
        let checked_at =
            |node: &_, name: &_| hosts.iter().find(|host| host.node_id == *node)?.stack(name)?.images_checked_at;
        if awaited.extract_if(.., |(node, name, before)| checked_at(node, name) > *before).count() > 0 {
            deadline = Instant::now() + CHECK_WAIT;
        }
    }
    print_images(session, &hosts)?;
    let mut services = hosts.iter().flat_map(|host| host.stacks.iter()).flat_map(|stack| stack.services.first.iter());
    is_complete &= awaited.is_empty() && services.all(|service| service.image_state != Some(ImageState::Unknown));
    if is_complete { Ok(()) } else { Err(OutdatedError::Incomplete.into()) }
}

fn print_images(session: &Session, hosts: &[NodeStacks]) -> Result<(), Failure> {
    let row = |group: &StackGroup<'_>, service: &ServiceStatus| {
        let state = match service.image_state {
            Some(state @ ImageState::Current) => (state.to_string(), Tone::Good),
            Some(state @ (ImageState::Outdated | ImageState::Unknown)) => (state.to_string(), Tone::Attention),
            Some(state) => plain_cell(state),
            None => ("not checked".to_owned(), Tone::Attention),
        };
        let image = service.image.as_ref().map_or_else(|| "-".to_owned(), |image| escape(image.as_str()));
        let checked_at = group.images_checked_at().map_or_else(|| "-".to_owned(), |at| at.to_string());
        let (name, nodes) = (escape(service.name.as_str()), node_names(group, session.out.wide));
        vec![
            plain_cell(&group.status.name),
            plain_cell(name),
            plain_cell(image),
            state,
            plain_cell(checked_at),
            plain_cell(nodes),
        ]
    };
    session.out.print(&as_list("nodes", hosts), || {
        let groups = group_stacks(hosts);
        let mut rows = Vec::from_iter(
            groups.iter().flat_map(|group| group.status.services.first.iter().map(move |it| row(group, it))),
        );
        rows.dedup();
        let heading = ["STACK", "SERVICE", "IMAGE", "STATE", "CHECKED", "NODES"];
        render_table_or_message(&heading, rows, "No stack has containers.", session.out.screen)
    })
}
