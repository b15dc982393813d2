//! `keys review`: what a removed owner, or a revoked owner key, has left behind.
//!
//! Those signatures can no longer be verified, so all of this is the controller's word. Each order is shown and asked for.

use std::collections::{BTreeMap, BTreeSet};

use lucia_people::api::order_state::DraftState;
use lucia_people::api::states::{NodeStates, StateCondition, StateLine, group_lines};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::text::pluralize;
use lucia_proto::orders::{Body, RevokeKey, SshKeyOrder};
use lucia_proto::owners::roster::VerifiedRoster;

use super::list::{format_keys, signers_of};
use super::revoke::Revoker;
use crate::commands::jobs::watch_orders;
use crate::orders::state_orders::{self, KnownOrder};
use crate::output::{TerminalError, print_note, write_stdout};
use crate::problem::Failure;
use crate::session::Session;
use crate::trust;

/// A revocation to offer.
struct Proposal {
    reason: String,
    revocation: RevokeKey,
    nodes: BTreeSet<NodeId>,
}

pub(super) async fn review_keys(session: &Session) -> Result<(), Failure> {
    let (client, me) = (&session.client, session.require_owner("reviewing SSH keys")?);
    let roster = &trust::require_signing_permission(client, me, &[]).await?.roster;
    let (orders, fleet) = (state_orders::fetch_and_resend(client, me).await?, client.fetch_states().await?);
    let mut groups = group_lines(&fleet);
    groups.retain(|group| is_orphaned(group.line, roster));
    let owners = roster.roster().owners.iter().map(|owner| (owner.id.clone(), owner.name.clone())).collect();
    let empty = "No node reports a key that a removed owner, or a revoked owner key, has granted.";
    write_stdout(format_keys(&groups, &owners, empty, session.out).as_bytes())?;
    let unknown = fleet.iter().filter(|node| !node.is_fully_reported()).count();
    if unknown > 0 {
        print_note(&format!(
            "The keys on {} are not fully known; see luciactl keys list.",
            pluralize(unknown as u64, "node")
        ));
    }
    let revoker = Revoker { session, me, orders: &orders, fleet: &fleet, assume_yes: false };
    let mut result = Ok(());
    for Proposal { reason, revocation, nodes } in orphaned_keys(&fleet, roster).chain(lost_revocations(&orders, &fleet))
    {
        print_note(&format!("\n{reason} Answer no to leave it as it is."));
        // The owner may have taken long over the question before.
        trust::refresh(client, me, true).await?;
        match revoker.sign(&revocation, &nodes).await {
            Ok(drafts) => result = result.and(watch_orders(session, &drafts, false).await),
            Err(failure) if matches!(failure.downcast_ref(), Some(TerminalError::NotConfirmed)) => {}
            Err(failure) => return Err(failure),
        }
    }
    result
}

fn is_orphaned(line: &StateLine, roster: &VerifiedRoster) -> bool {
    line.condition != StateCondition::Revoked
        && signers_of(line)
            .iter()
            .any(|signer| !signer.may_still_sign(line.status.kind, roster, lucia_daemon::clock::now()))
}

fn orphaned_keys(fleet: &[NodeStates], roster: &VerifiedRoster) -> impl Iterator<Item = Proposal> + use<> {
    let lines = || fleet.iter().flat_map(|node| node.lines.iter().map(move |line| (node, line)));
    let mut proposals = BTreeMap::new();
    for (node, line) in lines().filter(|(_, line)| is_orphaned(line, roster)) {
        let (Ok(account), Ok(fingerprint)) = (line.account().parse(), line.fingerprint().parse()) else { continue };
        let proposal = proposals.entry(line.status.subject.clone()).or_insert_with(|| {
            // Where a current owner has granted the same key, it stays.
            let is_shared =
                lines().any(|(_, other)| other.status.subject == line.status.subject && !is_orphaned(other, roster));
            Proposal {
                reason: format!("The signer of {}'s key {} was removed.", line.account(), line.label()),
                revocation: RevokeKey { account: Some(account), fingerprint, whole_fleet: !is_shared },
                nodes: BTreeSet::new(),
            }
        });
        proposal.nodes.insert(node.node_id.clone());
    }
    proposals.into_values()
}

/// Revocations that nodes now refuse because of their signer, and that some node may still need.
fn lost_revocations<'a>(orders: &'a [KnownOrder], fleet: &'a [NodeStates]) -> impl Iterator<Item = Proposal> + 'a {
    let mut offered = BTreeSet::new();
    orders.iter().filter(|order| !order.is_verified).filter_map(move |order| {
        let (Body::SshKey(SshKeyOrder::Revoke(revocation)), Some(change)) = (&order.body, &order.change) else { return None };
        let is_repeated = orders.iter().filter(|other| other.is_verified && other.body.is_revocation()).any(|other| {
            let covers_nodes = other.body.covers_whole_fleet()
                || (!revocation.whole_fleet && other.head.nodes == order.head.nodes);
            covers_nodes && other.change.as_ref().is_some_and(|other| other.overrides(change))
        });
        let is_installed = fleet.iter().flat_map(|node| node.lines.iter()).any(|line| line.status.is_revoked_by(change));
        let is_needed = is_installed || order.state.is_some_and(|state| state != DraftState::Done);
        (is_needed && !is_repeated && offered.insert(order.id)).then(|| Proposal {
            reason: format!(
                "The signer of revocation {} of {} was removed before every node had it. If you sign it again, it also revokes any later grant of that key.",
                order.id.verification_code(),
                order.head.issued_at
            ),
            revocation: revocation.clone(),
            nodes: order.head.nodes.iter().cloned().collect(),
        })
    })
}
