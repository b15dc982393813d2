//! `stack deploy --dry-run`: the node that checks the project, and its verdict.

use std::collections::BTreeSet;
use std::time::Duration;

use lucia_people::api::order_state::JobVerdict;
use lucia_people::api::runtime::RuntimeStatus;
use lucia_people::api::stacks::NodeStacks;
use lucia_proto::base::ids::NodeId;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::orders::{Draft, OrderCode, OrderId, OrderKind};
use lucia_proto::owners::policy::Rule;
use tokio::time::Instant;

use crate::client::OwnerIdentity;
use crate::orders::follow::{JobFollower, WaitMode};
use crate::orders::job_targets::JobOptions;
use crate::output::print_note;
use crate::problem::Failure;
use crate::session::Session;

/// A check takes a second, unless it waits for another order of the stack.
const CHECK_WAIT: Duration = Duration::from_secs(120);
const TWO_OWNERS: &str = "Its policy needs two owners for a check, as for a deploy.";

/// Returns the node that gets the files to check, or says why none does. The owner does not confirm a check, so it is one
/// that was typed, or has had the stack before.
pub(super) fn choose_checker(
    me: &OwnerIdentity,
    options: &JobOptions,
    hosts: &[NodeStacks],
    known: &BTreeSet<NodeId>,
) -> Option<NodeStacks> {
    let is_typed = !options.nodes.all && !options.nodes.has_filter();
    let ready = hosts.iter().filter(|host| {
        host.state == Liveness::Online
            && host.opens_encrypted_stacks
            && host.runtime != Some(RuntimeStatus::NotInstalled)
    });
    let best = ready.min_by_key(|host| (!known.contains(&host.node_id), host.runtime != Some(RuntimeStatus::Ready)));
    let obstacle = match best {
        _ if me.trust()?.roster.policy().effective_rule(OrderKind::Stack) == Rule::TwoOwners => TWO_OWNERS,
        Some(host) if is_typed || known.contains(&host.node_id) => return Some(host.clone()),
        Some(_) => "None has had the stack before, so name one with --node.",
        None => "None is online with Docker and a current agent.",
    };
    print_note(&format!("No node checks the project. {obstacle}"));
    None
}

/// Returns whether the node has checked the project. Fails, with Compose's messages, if it has refused it.
pub(super) async fn wait_for_check(session: &Session, order: &Draft) -> Result<bool, Failure> {
    let code = OrderId::from_head_json(&order.head_json).verification_code();
    let (deadline, mut version) = (Instant::now() + CHECK_WAIT, None);
    while Instant::now() < deadline {
        let view = session.client.fetch_order_progress(&code, version).await?;
        match view.nodes.first().map(|node| (node.stage.verdict(), node.refused)) {
            Some((JobVerdict::Succeeded, _)) => return Ok(true),
            Some((_, Some(OrderCode::SecondOwnerNeeded))) => {
                print_note(&format!("The node does not check the project. {TWO_OWNERS}"));
                return Ok(false);
            }
            Some((JobVerdict::Pending, _)) => version = Some(view.version),
            Some((JobVerdict::Failed | JobVerdict::NotDone, _)) | None => break,
        }
    }
    JobFollower::new(session, code, WaitMode::Never).follow_and_report(&[]).await.map(|()| true)
}
