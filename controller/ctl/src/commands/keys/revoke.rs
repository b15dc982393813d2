//! Revokes one SSH key, for `keys remove` and `keys review`.

use std::collections::BTreeSet;

use lucia_daemon::clock;
use lucia_people::states::NodeStates;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::ORDER_NODES_MAX;
use lucia_proto::base::names::AccountName;
use lucia_proto::base::text::escape;
use lucia_proto::orders::ssh_key::SshFingerprint;
use lucia_proto::orders::{Body, Draft, GrantKey, KeySet, OrderId, RevokeKey, SshKeyOrder, Terms};

use crate::call_error::malformed_response;
use crate::client::OwnerIdentity;
use crate::commands::jobs::watch_job;
use crate::orders::follow::{JobFollower, WaitMode};
use crate::orders::order::{draft_state_orders, draft_with_terms};
use crate::orders::state_orders::KnownOrder;
use crate::orders::verified_names::ResolvedNode;
use crate::orders::{sign, worker_time};
use crate::output::print_note;
use crate::output::text::abbreviated_list;
use crate::problem::{Failure, NOT_FOUND, USAGE, problems};
use crate::select::SelectionError;
use crate::session::Session;

/// The least revision of an order that empties an account on version 0.3. It is above any that was counted to, even if
/// the controller has forgotten those, and within the leap of a million that such an agent allows.
const EMPTYING_REVISION: u64 = 500_000;

problems! {
    /// Why a name does not identify a key.
    enum KeyNameError {
        Unknown(name: String, account: String, hint: String) = "not_found", NOT_FOUND,
            ["nothing was ordered: no current owner has granted a key named {} to {account}", escape(name)], ["{hint}"];
        Ambiguous(name: String, keys: String) = "ambiguous", USAGE,
            ["nothing was ordered: several keys are named {}", escape(name)], ["use one of their fingerprints: {keys}"];
    }
}

fn grants_of(order: &KnownOrder) -> Vec<GrantKey> {
    if let Body::SshKey(body) = &order.body { body.grants() } else { Vec::new() }
}

/// Returns the key that has this name in signed grants. Nodes' reports only suggest a fingerprint, since a node or the
/// controller could make them up.
pub(super) fn resolve_key_name(
    name: &str,
    account: Option<&AccountName>,
    orders: &[KnownOrder],
    fleet: &[NodeStates],
) -> Result<SshFingerprint, Failure> {
    let verified = || orders.iter().filter(|order| order.is_verified);
    let has_name =
        |grant: &GrantKey| grant.label.as_str() == name && account.is_none_or(|account| *account == grant.account);
    let (mut live, mut ended) = (BTreeSet::new(), BTreeSet::new());
    for order in verified() {
        for grant in grants_of(order).into_iter().filter(has_name) {
            let date =
                order.change.as_ref().map_or(lucia_proto::base::time::UnixTime::EPOCH, |change| change.signed_at);
            let Some(change) = grant.state_change().map(|change| change.dated(order.head.kind, date, order.id)) else {
                continue;
            };
            let revokes = |other: &KnownOrder| {
                other.body.covers_whole_fleet() && other.change.as_ref().is_some_and(|other| other.overrides(&change))
            };
            let has_ended = change.is_expired(clock::now()) || verified().any(revokes);
            if has_ended { &mut ended } else { &mut live }.insert(grant.key.key().fingerprint());
        }
    }
    let lines = fleet.iter().flat_map(|node| node.lines.iter());
    let named =
        lines.filter(|line| line.label() == name && account.is_none_or(|account| line.account() == account.as_str()));
    let reported: BTreeSet<_> =
        named.map(|line| line.fingerprint()).filter(|text| text.parse::<SshFingerprint>().is_ok()).collect();
    let other_keys: Vec<_> = reported.iter().filter(|key| !live.contains(*key)).collect();
    if let Some(listed) = abbreviated_list(&other_keys, true).filter(|_| !live.is_empty()) {
        // A report alone gives only a warning, or one node could block every revocation by name.
        let mut orphans = orders.iter().filter(|order| !order.is_verified).flat_map(grants_of).filter(has_name);
        if orphans.any(|grant| other_keys.contains(&&grant.key.key().fingerprint())) {
            let keys = format!("{}, or, signed by no current owner, {listed}", Vec::from_iter(live).join(", "));
            return Err(KeyNameError::Ambiguous(name.to_owned(), keys).into());
        }
        print_note(&format!(
            "WARNING: nodes also report that name for {listed}, which this does not revoke. See luciactl keys review."
        ));
    }
    // A name is often given again to the key that replaces a revoked one, perhaps by an owner who was removed since.
    let keys = Vec::from_iter(if live.is_empty() && reported.is_subset(&ended) { ended } else { live });
    match keys.as_slice() {
        [key] => Ok(key.parse().map_err(malformed_response)?),
        [] => {
            let hint = abbreviated_list(reported, true).map_or_else(
                || "check both in luciactl keys list, or use the key's .pub file or its fingerprint".to_owned(),
                |keys| format!("nodes report that name for {keys}; run the command again with the fingerprint in place of the name"),
            );
            Err(KeyNameError::Unknown(
                name.to_owned(),
                account.map_or_else(|| "any account".to_owned(), ToString::to_string),
                hint,
            )
            .into())
        }
        keys => Err(KeyNameError::Ambiguous(name.to_owned(), keys.join(", ")).into()),
    }
}

/// What a revocation is made from, besides the key.
pub(super) struct Revoker<'a> {
    pub(super) session: &'a Session,
    pub(super) me: &'a OwnerIdentity,
    pub(super) orders: &'a [KnownOrder],
    pub(super) fleet: &'a [NodeStates],
    pub(super) assume_yes: bool,
}

impl Revoker<'_> {
    /// Shows, signs and sends the revocation, and returns its drafts. `nodes` is ignored for the whole fleet.
    pub(super) async fn sign(
        &self,
        revocation: &RevokeKey,
        nodes: &BTreeSet<NodeId>,
        resolved: &[ResolvedNode],
    ) -> Result<Vec<Draft>, Failure> {
        let (client, me) = (&self.session.client, self.me);
        let covered: Vec<_> =
            self.fleet.iter().filter(|node| revocation.whole_fleet || nodes.contains(&node.node_id)).collect();
        let ids = |nodes: &[&NodeStates]| nodes.iter().map(|node| node.node_id.clone()).collect::<BTreeSet<_>>();
        let nodes = if revocation.whole_fleet { ids(&covered) } else { nodes.clone() };
        let old: Vec<_> = covered.iter().copied().filter(|node| node.has_old_agent).collect();
        let emptied = if old.is_empty() { BTreeSet::new() } else { self.accounts_on_old_agents(revocation) };
        if let Some(names) = abbreviated_list(old.iter().map(|node| &node.hostname), true) {
            let what = abbreviated_list(&emptied, true).map_or_else(
                || "No signed order gave it this key. To empty an account there anyway, name the account".to_owned(),
                |accounts| format!("A second order will remove ALL keys of {accounts} there. To add the others again, upgrade it first"),
            );
            print_note(&format!("The agent on {names} is version 0.3 and cannot revoke a single key. {what}."));
        }
        // Never before a known grant, or a clock that is behind would make it lose.
        let changes = self.orders.iter().filter(|order| order.is_verified).filter_map(|order| order.change.as_ref());
        let grants = changes
            .filter(|change| !change.is_revocation && change.subject.name.as_str() == revocation.fingerprint.as_str());
        let date = grants.map(|grant| grant.signed_at).fold(worker_time::date_order(client, me, true).await?, Ord::max);
        let body = Body::SshKey(SshKeyOrder::Revoke(revocation.clone()));
        let mut drafts = draft_state_orders(me, &nodes, &body, date)?;
        if drafts.is_empty() {
            return Err(SelectionError::NoNodes.into());
        }
        sign::show_and_confirm(self.session, me, &drafts, resolved, "", self.assume_yes).await?;
        sign::submit_and_sign_all(&self.session.client, me, &drafts).await?;
        for account in emptied {
            for nodes in Vec::from_iter(ids(&old)).chunks(ORDER_NODES_MAX) {
                let draft = self.draft_emptying(&account, nodes)?;
                sign::confirm_and_submit(self.session, me, &draft, &[], "", self.assume_yes).await?;
                drafts.push(draft);
            }
        }
        Ok(drafts)
    }

    fn accounts_on_old_agents(&self, revocation: &RevokeKey) -> BTreeSet<AccountName> {
        if let Some(account) = &revocation.account {
            return BTreeSet::from([account.clone()]);
        }
        let sets = self.orders.iter().filter(|order| order.is_verified && order.change.is_none());
        let has_key = |grant: &GrantKey| grant.key.key().fingerprint() == revocation.fingerprint.as_str();
        sets.flat_map(grants_of).filter(has_key).map(|grant| grant.account).collect()
    }

    fn draft_emptying(&self, account: &AccountName, nodes: &[NodeId]) -> Result<Draft, Failure> {
        let revisions =
            self.orders.iter().filter(|order| order.is_verified).filter_map(|order| match &order.head.terms {
                Terms::Revision { subject, revision } if subject.as_str() == account.as_str() => {
                    revision.checked_add(1)
                }
                _ => None,
            });
        let revision = revisions.fold(EMPTYING_REVISION, u64::max);
        let terms = Terms::Revision { subject: account.as_str().parse().map_err(malformed_response)?, revision };
        let body = Body::SshKey(SshKeyOrder::WholeSet(KeySet { account: account.clone(), keys: Vec::new() }));
        Ok(draft_with_terms(self.me, nodes.to_vec(), &body, terms, clock::now())?)
    }
}

/// Waits for the nodes. An agent of version 0.3 is awaited only for the order that it can read.
pub(super) async fn follow(
    session: &Session,
    fleet: &[NodeStates],
    drafts: &[Draft],
    no_wait: bool,
) -> Result<(), Failure> {
    let has_emptying = drafts.iter().any(|draft| draft.parse().is_ok_and(|read| read.head().terms != Terms::State));
    let is_old = |id: &NodeId| fleet.iter().any(|node| node.node_id == *id && node.has_old_agent);
    let mut result = Ok(());
    for draft in drafts {
        let Ok(read) = draft.parse() else { continue };
        let followed = if has_emptying && read.head().terms == Terms::State && !no_wait {
            let nodes: Vec<_> = read.head().nodes.iter().filter(|id| !is_old(id)).map(ToString::to_string).collect();
            if nodes.is_empty() {
                continue;
            }
            let code = OrderId::from_head_json(&draft.head_json).verification_code();
            JobFollower::new(session, code, WaitMode::Reachable).follow_and_report(&nodes).await
        } else {
            watch_job(session, draft, no_wait).await
        };
        result = result.and(followed);
    }
    result
}
