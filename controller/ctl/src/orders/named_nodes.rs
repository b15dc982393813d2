//! Checks the nodes of an order against the register, and names them from it.
//!
//! A controller can withhold a removal, so that the register never shows it. So this computer also remembers the
//! removals that were signed on it.

use std::collections::BTreeSet;

use lucia_daemon::clock::now;
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::orders::{Actor, Body, Effect, ParsedDraft};
use lucia_proto::register::{NameRefusal, Register};
use serde::{Deserialize, Serialize};

use crate::client::{Client, OwnerIdentity};
use crate::files::{self, DirectoryLock, FileError};
use crate::output::print_note;
use crate::output::text::abbreviated_list;
use crate::problem::{FAILED, Failure, NOT_FOUND, USAGE, problems};
use crate::roster::RosterProblem;
use crate::select::registered::RegisterLookupError;
use crate::trust;
use crate::trust::verified::Trust;

/// The note beside the key that lists the removals signed on this computer.
const NOTE: &str = "nodes-seen";
/// Room for the note of version 0.4, which also listed every node.
const NOTE_MAX: usize = 3 * 1024 * 1024;

problems! {
    /// Why an order is not signed.
    pub(crate) enum NamedNodeError {
        Unknown(node: NodeId) = "not_found", NOT_FOUND, ["the order is for node {node}, which is not in the register"], ["see luciactl nodes"];
        Joining(name: Hostname) = "not_found", NOT_FOUND, ["{name} is not a node yet, so it takes no orders"],
            ["see luciactl machines, and lucia-enrollment-worker status on the worker's host"];
        Member(name: Hostname) = "not_removed", FAILED, ["{name} has not been removed"], ["first run luciactl nodes remove {name}"];
        OtherName(signed: Hostname, name: Hostname) = "name_mismatch", FAILED,
            ["the order says {signed}, but its node is named {name}"], ["draft it again"];
        Name(why: NameRefusal) = "name_unavailable", FAILED, ["{why}"];
        Withheld(name: Hostname) = "node_removed", USAGE,
            ["you signed the removal or replacement of {name}, but the register still lists it"],
            ["Check on the worker's host that the order arrived: lucia-enrollment-worker status. To sign anyway, run this on a \
                 terminal without --yes"];
        Note(error: FileError) = "", FAILED, ["cannot use this computer's record of removals: {error}"], ["{}", error.hint()];
    }
}

/// Returns the nodes that an order is about. A machine being admitted is not a node yet; its fingerprint is compared
/// instead. A revocation for the whole fleet applies whichever nodes it names.
pub(super) fn existing_target_nodes<'a>(draft: &'a ParsedDraft<'_>) -> &'a [NodeId] {
    let covers_fleet = draft.body().covers_whole_fleet();
    if draft.body().new_key().is_some() || covers_fleet || !draft.head().kind.names_nodes() {
        &[]
    } else {
        &draft.head().nodes
    }
}

/// Returns the node whose key an order bars.
pub(crate) fn barred_node<'a>(draft: &'a ParsedDraft<'_>) -> Option<&'a NodeId> {
    match draft.body().effect() {
        Effect::Wipes | Effect::Ends => draft.head().nodes.first(),
        Effect::Replaces(node) => Some(node),
        Effect::None | Effect::Keeps(_) => None,
    }
}

/// Returns whether the worker is asked before this order is signed. Only a revocation does without its answer.
pub(crate) fn needs_worker(draft: &ParsedDraft<'_>) -> bool {
    trust::needs_confirmation(draft.head().kind) || barred_node(draft).is_some()
}

fn takes_access_away(draft: &ParsedDraft<'_>) -> bool {
    draft.body().is_revocation() || barred_node(draft).is_some()
}

/// Checks that the register is fresh enough for these orders, and allows them. Returns the lines that name their nodes,
/// with `validity` after the list.
pub(super) async fn check_and_describe(
    client: &Client,
    me: &OwnerIdentity,
    orders: &[ParsedDraft<'_>],
    validity: &str,
    assume_yes: bool,
) -> Result<Vec<String>, Failure> {
    let checked = || orders.iter().filter(|order| !order.body().is_revocation());
    let is_confirmed = checked().any(needs_worker);
    let trust = if is_confirmed { trust::fetch_confirmed(client, me).await? } else { trust::fetch(client, me).await? };
    checked().try_for_each(|order| check_against_register(order, &trust))?;
    check_within_rules(me, orders, &trust)?;

    let unavailable = Register::default();
    let register = trust.register().map_or(&unavailable, |register| register);
    let mut lines = describe_targets(register, orders, validity);
    let giving: Vec<_> = orders.iter().filter(|order| !takes_access_away(order)).collect();
    let removed = if giving.is_empty() { BTreeSet::new() } else { load_signed_removals(me)? };
    let targets = giving.into_iter().flat_map(|order| existing_target_nodes(order));
    for node in targets.filter(|id| removed.contains(*id)).filter_map(|id| register.member(id)) {
        if assume_yes {
            return Err(NamedNodeError::Withheld(node.hostname.clone()).into());
        }
        lines.push(format!("WARNING: you signed the removal of {}, but the register still lists it.", node.hostname));
    }
    Ok(lines)
}

/// Names all nodes on which no rule allows this key's person these orders.
fn check_within_rules(me: &OwnerIdentity, orders: &[ParsedDraft<'_>], trust: &Trust) -> Result<(), RosterProblem> {
    let Some(rights) = trust.roster.owner(me.id()).map(|person| trust.rights_of(person)) else { return Ok(()) };
    for same in orders.chunk_by(|one, next| one.body() == next.body()) {
        let (Some(first), nodes) = (same.first(), same.iter().flat_map(|order| &order.head().nodes)) else { continue };
        let Some((missing, outside)) = rights.find_missing(first.body(), nodes) else { continue };
        let names = outside.into_iter().filter_map(|id| Some(&trust.register().ok()?.node(id)?.hostname));
        let names = abbreviated_list(names, false).filter(|_| !first.body().covers_whole_fleet());
        let place = names.unwrap_or_else(|| "the whole fleet".to_owned());
        return Err(RosterProblem::not_permitted(&rights, format!("{missing} on {place}")));
    }
    Ok(())
}

fn check_against_register(order: &ParsedDraft<'_>, trust: &Trust) -> Result<(), Failure> {
    for id in existing_target_nodes(order) {
        let node = trust.recent_register()?.node(id).ok_or_else(|| NamedNodeError::Unknown(id.clone()))?;
        match (node.is_member(), matches!(order.body(), Body::Dismiss(_))) {
            (true, true) => return Err(NamedNodeError::Member(node.hostname.clone()).into()),
            (false, false) => return Err(RegisterLookupError::Removed(Box::new(node.clone())).into()),
            (true, false) | (false, true) => {}
        }
        // A node that was suspended at the upgrade from 0.4 is one of these, and may be stolen.
        if node.joining && !order.head().kind.executors().contains(&Actor::Worker) {
            return Err(NamedNodeError::Joining(node.hostname.clone()).into());
        }
        if let Some(signed) = order.body().hostname()
            && *signed != node.hostname
            && node.former_name(signed).is_none()
        {
            return Err(NamedNodeError::OtherName(signed.clone(), node.hostname.clone()).into());
        }
    }
    // Without a register the worker still checks the name, only later.
    let (Ok(register), Some(id)) = (trust.register(), order.head().nodes.first()) else { return Ok(()) };
    match order.body() {
        Body::Admit(admit) => check_name(register, id, &admit.hostname, admit.replaces.as_ref()),
        Body::Rename(rename) => check_name(register, id, &rename.new_hostname, None),
        _ => Ok(()),
    }
}

/// Checks that the worker would give this name to the key with the id `node`.
pub(crate) fn check_name(
    register: &Register,
    node: &NodeId,
    name: &Hostname,
    replaces: Option<&NodeId>,
) -> Result<(), Failure> {
    if let Some(barred) = register.node(node).filter(|node| !node.is_member()) {
        return Err(RegisterLookupError::Removed(Box::new(barred.clone())).into());
    }
    Ok(register.check_name(node, name, replaces, now()).map_err(NamedNodeError::Name)?)
}

fn describe_targets(register: &Register, orders: &[ParsedDraft<'_>], validity: &str) -> Vec<String> {
    let names_of = |order: &ParsedDraft<'_>| {
        let name = |id: &NodeId| register.node(id).map_or_else(|| id.to_string(), |node| node.hostname.to_string());
        let mut names: Vec<_> = existing_target_nodes(order).iter().map(name).collect();
        names.sort_by_cached_key(|name| natural_sort_key(name));
        names.join(", ")
    };
    let waves: Vec<_> = orders.iter().map(names_of).collect();
    match (orders.iter().map(|order| existing_target_nodes(order).len()).sum::<usize>(), waves.as_slice()) {
        (0, _) => vec![validity.to_owned()],
        (1, [node]) => vec![format!("On {node}. {validity}")],
        (count, [nodes]) => vec![format!("On {count} nodes: {nodes}. {validity}")],
        (count, _) => {
            let unit = if orders.iter().all(|order| order.head().kind.is_job()) { "wave" } else { "order" };
            let heading = format!("On {count} nodes in {} {unit}s. {validity}", waves.len());
            let rows = waves.iter().zip(1..).map(|(nodes, number)| format!("  {unit} {number}: {nodes}"));
            [heading].into_iter().chain(rows).collect()
        }
    }
}

/// Other members, which version 0.4 wrote, are ignored.
#[derive(Default, Serialize, Deserialize)]
struct SignedRemovals {
    #[serde(default)]
    removed: BTreeSet<NodeId>,
}

/// Returns the nodes whose removal was signed on this computer.
pub(crate) fn load_signed_removals(me: &OwnerIdentity) -> Result<BTreeSet<NodeId>, NamedNodeError> {
    let note: Option<SignedRemovals> =
        files::read_note(&me.fleet_note_path(NOTE), NOTE_MAX).map_err(NamedNodeError::Note)?;
    Ok(note.unwrap_or_default().removed)
}

/// Records the removal in a signed order. Any other order takes one back, since the owner has read the warning.
pub(crate) fn record_signed_order(me: &OwnerIdentity, draft: &ParsedDraft<'_>) {
    let record = || {
        let file = me.fleet_note_path(NOTE);
        let lock = DirectoryLock::acquire_for(&file).map_err(NamedNodeError::Note)?;
        let before = load_signed_removals(me)?;
        let mut removed = before.clone();
        // Labels are signed without that warning.
        let has_warned = !takes_access_away(draft) && !matches!(draft.body(), Body::Label(_));
        removed.retain(|id| !has_warned || !existing_target_nodes(draft).contains(id));
        removed.extend(barred_node(draft).cloned());
        if removed == before {
            return Ok(());
        }
        lock.write_note(&file, &SignedRemovals { removed }).map_err(NamedNodeError::Note)
    };
    if let Err(error) = record() {
        print_note(&format!("Warning: {error}"));
    }
}
