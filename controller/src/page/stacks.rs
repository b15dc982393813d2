//! The stacks that nodes report, and the orders that an owner can draft for them.

use std::collections::BTreeMap;

use askama::Template;
use lucia_people::api::owner_api::DraftLine;
use lucia_people::api::stacks::{NodeStacks, StackGroup, group_stacks};
use lucia_proto::base::json;
use lucia_proto::base::text::escape;
use lucia_proto::orders::{StackAction, StackRollbackTo, short_revision_id};
use lucia_proto::pki::key::Base64PublicKey;
use lucia_proto::stacks::names::StackName;
use lucia_proto::stacks::status::{ServiceState, ServiceStatus, StackState};

use super::{PageContext, Tone};

/// Nodes named in one cell; the rest are counted.
const NODES_NAMED: usize = 6;
/// The latest orders of a stack that are listed.
const ORDERS_LISTED: usize = 5;

/// A `stack` order.
pub(crate) struct StackOrderLine {
    pub(crate) name: StackName,
    pub(crate) line: DraftLine,
}

#[derive(Default)]
struct StackSection<'a> {
    groups: Vec<StackGroup<'a>>,
    orders: Vec<&'a StackOrderLine>,
}

#[derive(Template)]
#[template(path = "stacks.html")]
pub(crate) struct StacksPage<'a> {
    frame: PageContext,
    stacks: BTreeMap<&'a StackName, StackSection<'a>>,
    /// The owners' encryption keys, as JSON. `luciactl sign` verifies them.
    readers: String,
}

impl<'a> StacksPage<'a> {
    /// `orders` are newest first.
    pub(crate) fn new(
        frame: PageContext,
        nodes: &'a [NodeStacks],
        orders: &'a [StackOrderLine],
        readers: &[Base64PublicKey],
    ) -> Self {
        let mut stacks: BTreeMap<_, StackSection<'_>> = BTreeMap::new();
        group_stacks(nodes)
            .into_iter()
            .for_each(|group| stacks.entry(&group.status.name).or_default().groups.push(group));
        // A stack that was deleted leaves the page, and one that is on its way is already there.
        for order in orders.iter().filter(|order| !order.line.state.is_finished()) {
            stacks.entry(&order.name).or_default();
        }
        for (name, section) in &mut stacks {
            section.orders = orders.iter().filter(|order| order.name == **name).take(ORDERS_LISTED).collect();
        }
        Self { frame, stacks, readers: json::to_string(&readers).unwrap_or_default() }
    }
}

fn name_nodes(nodes: &[&NodeStacks]) -> String {
    let names: Vec<_> = nodes.iter().map(|node| node.hostname.to_string()).collect();
    super::filter::abbreviated_list(&names, NODES_NAMED)
}

fn may_change(frame: &PageContext, group: &StackGroup<'_>) -> bool {
    let stack = lucia_proto::owners::rules::RuleSubject::One(group.status.name.as_str());
    group.nodes.iter().all(|node| frame.allows("stack", stack, Some(&node.node_id)))
}

fn node_ids(group: &StackGroup<'_>) -> String {
    Vec::from_iter(group.nodes.iter().map(|node| node.node_id.as_str())).join(" ")
}

/// Returns the address of the log of a service that has a problem, on the group's first node.
fn log_link(group: &StackGroup<'_>, service: &ServiceStatus) -> Option<String> {
    let container = service.container.as_ref().filter(|_| service.state < ServiceState::Starting)?;
    let container: lucia_proto::base::names::ContainerName = container.as_str().parse().ok()?;
    Some(format!("/logs#node={}&source=container:{container}", group.nodes.first()?.node_id))
}

/// Returns the label of each button that fits the group's state, and its action as JSON.
fn actions(group: &StackGroup<'_>) -> Vec<(String, String)> {
    let status = group.status;
    if status.revision.is_none() || !group.nodes.iter().all(|node| node.opens_encrypted_stacks) {
        return Vec::new();
    }
    let is_stopped = status.state == StackState::Stopped;
    let rollback = status.previous.as_ref().map(|previous| {
        let to = StackRollbackTo { sha256: previous.archive, signed_at: previous.signed_at, overwrite: false };
        (format!("Roll back to {}", short_revision_id(to.sha256)), StackAction::RollbackTo(to))
    });
    let fitting = [
        (status.state != StackState::Healthy || group.has_problem()).then(|| ("Start".to_owned(), StackAction::Start)),
        (!is_stopped).then(|| ("Restart".to_owned(), StackAction::Restart(None))),
        (!is_stopped).then(|| ("Stop".to_owned(), StackAction::Stop)),
        Some(("Update".to_owned(), StackAction::Update { roll_back: true })),
        rollback,
    ];
    fitting.into_iter().flatten().filter_map(|(label, action)| Some((label, json::to_string(&action).ok()?))).collect()
}

pub(super) fn tone(group: &StackGroup<'_>) -> Tone {
    match group.status.state {
        _ if !group.is_online => Tone::Calm,
        StackState::Healthy if group.has_problem() => Tone::Wait,
        _ if group.has_problem() => Tone::Bad,
        StackState::Healthy => Tone::Ok,
        StackState::Changing | StackState::Starting => Tone::Wait,
        _ => Tone::Calm,
    }
}
