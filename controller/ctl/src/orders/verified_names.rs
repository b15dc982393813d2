//! The names of an order's nodes, from the list that the worker signs. The controller only relays it.
//!
//! An order identifies nodes by id. Names are shown only from a verified list of the last 24 hours, because an old list
//! could still map a name to a stolen key. Otherwise the user identifies each machine by its code.
//!
//! The controller resolves a typed name, and could return the wrong node. So the name is accepted only if that list
//! confirms it, or if the order contains the same name, which the worker and the node compare with the node's names.

use std::collections::{BTreeMap, BTreeSet};

use lucia_people::api::calls::PeopleCall;
use lucia_people::api::owner_api::NamesView;
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::LIST_ENTRIES_MAX;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::escape;
use lucia_proto::orders::lists::{NamedNode, VerifiedNames};
use lucia_proto::orders::{Body, Decision, ParsedDraft};
use lucia_proto::pki::key::VerificationCode;
use serde::{Deserialize, Serialize};

use crate::call_error::CallError;
use crate::client::{Client, OwnerIdentity};
use crate::files::{self, DirectoryLock, FileError};
use crate::output::terminal;
use crate::output::text::{abbreviated_list, wrapped};
use crate::output::{TerminalError, print_note, prompt};
use crate::problem::{FAILED, Failure, USAGE, problems};
use crate::roster;

/// The note beside the key that marks the last verified list.
const NOTE: &str = "names";
/// The note beside the key that lists the nodes of orders signed on this machine.
const SEEN: &str = "nodes-seen";
/// The maximum size of that note, at 35 bytes per node.
const SEEN_MAX: usize = 3 * 1024 * 1024;
/// The hex digits of a verification code.
const CODE_DIGITS: usize = 12;

problems! {
    /// Why an order is not signed.
    pub(crate) enum NodeNameError {
        NobodyKnows(node: NodeId) = "code_needed", USAGE,
            ["nothing was signed: the name of node {node} cannot be verified, so you must type its code"],
            ["Run this on a terminal without --yes. To see why the worker's list of names is missing or outdated: \
                 lucia-enrollment-worker status"];
        NotListed(node: NodeId) = "code_needed", USAGE,
            ["nothing was signed: node {node} is not in the worker's list. Its key is barred, or it has only just joined"],
            ["See luciactl why {node}. To sign anyway, run this on a terminal without --yes and type its code"];
        Removed(node: NodeId) = "node_removed", USAGE,
            ["nothing was signed: you signed the removal or replacement of node {node}, but the controller still offers it"],
            ["Check on the worker's host that the removal arrived: lucia-enrollment-worker status. To sign anyway, run this on a \
                 terminal without --yes and type the node's code"];
        Decoy(node: NodeId, name: Hostname, listed: NodeId) = "name_mismatch", FAILED,
            ["nothing was signed: the order would bar {node}, but the worker lists {name} under another id, {listed}, which would stay in the fleet."],
            ["If you mean that node, the controller is lying: run lucia-enrollment-worker status on the site's host. If you mean an \
                 earlier node of that name, give its full id"];
        SameCode(node: NodeId, known: NodeId) = "name_mismatch", FAILED,
            ["nothing was signed: the order would bar {node}, but the node that you know by that code is {known}."],
            ["The controller is lying: run lucia-enrollment-worker status on the site's host"];
        OtherCode(node: NodeId, typed: String) = "code_mismatch", FAILED,
            ["nothing was signed: {} is not the code of node {node}, so the order is for a different machine", escape(typed)];
        OtherName(typed: String, node: NodeId, signed: Hostname) = "name_mismatch", USAGE,
            ["nothing was signed: the order is for {signed} ({node}), and the worker has not confirmed that this \
                 node is {}.", escape(typed)],
            ["If it is the right node, use its current name, {signed}"];
        ControllersWord(typed: String, node: NodeId) = "name_unverified", USAGE,
            ["nothing was signed: the controller says that {} is node {node}, but the worker has not confirmed \
                 it.", escape(typed)],
            ["Use the id or code from the node's own screen, or run this on a terminal without --yes and type its \
                 code"];
        NewUnderLabel(label: String) = "label_unconfirmed", USAGE,
            ["only the controller says that the nodes marked NEW have the label {label}."],
            ["Check them and confirm once on a terminal without --yes, or give the nodes by name."];
        Note(error: FileError) = "", FAILED, ["cannot record the known nodes: {error}"], ["{}", error.hint()];
    }
}

/// A node as the user typed it, and the node that this matched in the controller's list.
#[derive(Clone, Debug)]
pub(crate) struct ResolvedNode {
    /// Name, id or code.
    pub(crate) typed: String,
    pub(crate) node: NodeId,
    /// Whether `typed` is a label instead, which was never confirmed for this node on this machine.
    pub(crate) new_under_label: bool,
}

impl ResolvedNode {
    pub(crate) fn new(typed: &str, node: &NodeId) -> Self {
        Self { typed: typed.to_owned(), node: node.clone(), new_under_label: false }
    }

    /// A node that has `label` only according to the controller.
    pub(crate) fn new_from_unconfirmed_label(label: &str, node: &NodeId) -> Self {
        Self { new_under_label: true, ..Self::new(label, node) }
    }

    /// Returns whether this is the intended node, without trusting the controller.
    pub(crate) async fn is_verified(&self, client: &Client, me: &OwnerIdentity) -> Result<bool, CallError> {
        let has_it =
            |names: VerifiedNames| names.get(&self.node).is_some_and(|node| node.hostname.as_str() == self.typed);
        Ok(self.was_typed_as_id_or_code() || fetch_verified_names(client, me).await?.is_ok_and(has_it))
    }

    /// Returns whether the typed text is the node's id or code, which needs no further proof.
    fn was_typed_as_id_or_code(&self) -> bool {
        self.node.as_str() == self.typed || matches_node_code(&self.node, &self.typed)
    }
}

/// A node's id and its code begin with the same digits of its key's fingerprint.
pub(crate) fn matches_node_code(node: &NodeId, text: &str) -> bool {
    let code = text.trim().parse::<VerificationCode>().ok();
    code.is_some_and(|code| node.as_str().starts_with(&code.as_str().replace('-', "")))
}

/// A person types only the code, so a controller can invent the other digits of an id.
pub(crate) fn have_same_code(one: &NodeId, other: &NodeId) -> bool {
    one.as_str().get(..CODE_DIGITS) == other.as_str().get(..CODE_DIGITS)
}

/// The nodes of orders that were signed on this machine.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SeenNodes {
    nodes: BTreeSet<NodeId>,
    /// Those whose removal was signed here. A controller can withhold that order, or serve a list from before it.
    #[serde(default)]
    removed: BTreeSet<NodeId>,
}

/// Fetches the worker's list if it is valid and recent, or else the reason why names cannot be shown.
pub(crate) async fn fetch_verified_names(
    client: &Client,
    me: &OwnerIdentity,
) -> Result<Result<VerifiedNames, String>, CallError> {
    let view = match client.call(PeopleCall::Names, &"").await {
        Err(error @ CallError::Strange(_)) => {
            print_note(&format!("Cannot read the controller's list of names: {error}"));
            None
        }
        view => Some(view?),
    };
    Ok(verify_name_list(view.unwrap_or(NamesView { names: None, bundle: None }), me))
}

fn verify_name_list(view: NamesView, me: &OwnerIdentity) -> Result<VerifiedNames, String> {
    let signed = view.names.ok_or("the controller has no list of names from the worker")?;
    roster::verify_and_record_list(&signed, view.bundle.as_ref(), me, NOTE)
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

/// What is known about the nodes of the orders on one signing screen.
pub(crate) struct NodeNames<'a> {
    /// The worker's list, or why it is unavailable.
    names: Result<VerifiedNames, String>,
    seen: SeenNodes,
    resolved: &'a [ResolvedNode],
    /// The unconfirmed label by which a node was chosen.
    new_labels: BTreeMap<&'a NodeId, &'a str>,
}

impl<'a> NodeNames<'a> {
    pub(crate) async fn fetch(
        client: &Client,
        me: &OwnerIdentity,
        orders: &[ParsedDraft<'_>],
        resolved: &'a [ResolvedNode],
    ) -> Result<Self, Failure> {
        let is_needed =
            orders.iter().any(|order| !existing_target_nodes(order).is_empty() || !removed_nodes(order).is_empty())
                || resolved.iter().any(|resolved| !resolved.was_typed_as_id_or_code());
        let names = if is_needed { fetch_verified_names(client, me).await? } else { Err(String::new()) };
        let new = resolved.iter().filter(|resolved| resolved.new_under_label);
        let new_labels = new.map(|resolved| (&resolved.node, resolved.typed.as_str())).collect();
        Ok(Self { names, seen: load_seen_nodes(me).map_err(NodeNameError::Note)?, resolved, new_labels })
    }

    fn name(&self, id: &NodeId) -> Option<&Hostname> {
        self.names.as_ref().ok()?.get(id).map(|node| &node.hostname)
    }

    /// Returns the lines that name every node, with `validity` after the list.
    pub(crate) fn describe_targets(&self, orders: &[ParsedDraft<'_>], validity: &str) -> Vec<String> {
        let (mut waves, mut marked, mut count) = (Vec::new(), BTreeMap::<String, Vec<String>>::new(), 0);
        for order in orders {
            let display = |id: &NodeId| self.name(id).map_or_else(|| id.to_string(), ToString::to_string);
            let mut nodes: Vec<_> = existing_target_nodes(order).iter().map(|id| (display(id), id)).collect();
            nodes.sort_by_cached_key(|(name, _)| natural_sort_key(name));
            for (name, id) in &nodes {
                self.marks(order, id).for_each(|mark| marked.entry(mark).or_default().push(name.clone()));
            }
            count += nodes.len();
            waves.push(nodes.into_iter().map(|(name, _)| name).collect::<Vec<_>>().join(", "));
        }
        let mut lines = match waves.as_slice() {
            _ if count == 0 => return vec![validity.to_owned()],
            [node] if count == 1 => {
                let marks: String = std::mem::take(&mut marked).keys().map(|mark| format!(" ({mark})")).collect();
                vec![format!("On {node}{marks}. {validity}")]
            }
            [nodes] => vec![format!("On {count} nodes: {nodes}. {validity}")],
            _ => {
                let unit = if orders.iter().all(|order| order.head().kind.is_job()) { "wave" } else { "order" };
                let heading = format!("On {count} nodes in {} {unit}s. {validity}", waves.len());
                let rows = waves.iter().zip(1..).map(|(nodes, number)| format!("  {unit} {number}: {nodes}"));
                [heading].into_iter().chain(rows).collect()
            }
        };
        lines.extend(marked.iter().map(|(mark, nodes)| format!("  {mark}: {}", nodes.join(", "))));
        lines.extend(self.names.as_ref().err().map(|why| format!("WARNING: names cannot be shown ({why}).")));
        lines
    }

    fn was_removed(&self, order: &ParsedDraft<'_>, id: &NodeId) -> bool {
        self.seen.removed.iter().any(|removed| have_same_code(removed, id)) && !takes_access_away(order)
    }

    /// Returns what the reader should know about one node.
    fn marks(&self, order: &ParsedDraft<'_>, id: &NodeId) -> impl Iterator<Item = String> {
        let warning = match self.name(id) {
            _ if self.was_removed(order, id) => Some("WARNING: you signed its removal"),
            Some(name) if hostname_in_order(order).is_some_and(|signed| signed != name) => {
                Some("WARNING: the order uses a different name")
            }
            None if self.names.is_ok() => Some("WARNING: barred, or unknown to the worker"),
            _ => None,
        };
        let first_seen = (!self.seen.nodes.contains(id)).then_some("first seen here");
        let label = self.new_labels.get(id).map(|label| format!("NEW under {label}"));
        warning.into_iter().chain(first_seen).map(str::to_owned).chain(label)
    }

    /// Refuses to bar an unlisted id that has the name or code of a listed node, since a controller may have invented it.
    pub(super) fn check_removes_no_decoy(&self, order: &ParsedDraft<'_>, assume_yes: bool) -> Result<(), Failure> {
        let was_typed = |id: &NodeId| self.resolved.iter().any(|resolved| resolved.typed == id.as_str());
        for id in removed_nodes(order).iter().filter(|id| self.name(id).is_none() && !was_typed(id)) {
            // The list may be missing, or from before that node joined.
            if let Some(known) = self.seen.nodes.iter().find(|known| *known != id && have_same_code(known, id)) {
                return Err(NodeNameError::SameCode(id.clone(), known.clone()).into());
            }
            let Ok(names) = &self.names else {
                // The code of an order's own nodes is asked for anyway.
                if !existing_target_nodes(order).contains(id) {
                    confirm_node_code(id, assume_yes, || NodeNameError::NobodyKnows(id.clone()))?;
                }
                continue;
            };
            let mut others = names.payload().entries.iter().filter(|node| !order.head().nodes.contains(&node.id));
            let is_meant =
                |node: &&NamedNode| Some(&node.hostname) == order.body().hostname() || have_same_code(&node.id, id);
            if let Some(NamedNode { id: listed, hostname }) = others.find(is_meant) {
                let question = format!(
                    "WARNING: this order bars {id}, but the worker lists {hostname} as {listed}, which would stay in the fleet.\nType {id} to sign anyway: "
                );
                if prompt(&question, assume_yes)?.is_none_or(|text| text.trim() != id.as_str()) {
                    return Err(NodeNameError::Decoy(id.clone(), hostname.clone(), listed.clone()).into());
                }
            }
        }
        Ok(())
    }

    /// Prompts for the code of each node without a verified name, and for anything else needed to confirm that a node is
    /// the intended one.
    pub(crate) fn verify_nodes(
        &self,
        order: &ParsedDraft<'_>,
        is_one_of_several: bool,
        assume_yes: bool,
    ) -> Result<(), Failure> {
        self.check_removes_no_decoy(order, assume_yes)?;
        let nodes = existing_target_nodes(order);
        let (new, by_name): (Vec<_>, Vec<_>) = self
            .resolved
            .iter()
            .filter(|resolved| !is_one_of_several || nodes.binary_search(&resolved.node).is_ok())
            .filter(|resolved| !resolved.was_typed_as_id_or_code())
            .partition(|resolved| resolved.new_under_label);
        if let Some(first) = new.first().filter(|_| assume_yes) {
            return Err(NodeNameError::NewUnderLabel(first.typed.clone()).into());
        }
        // The list omits barred nodes. Their removal is safe without it, because the worker checks the signed name.
        let removes_typed_node = matches!(order.body(), Body::RemoveIdentity(_)) && !self.resolved.is_empty();
        for id in nodes.iter().filter(|id| self.name(id).is_none() || self.was_removed(order, id)) {
            match self.names {
                Ok(_) if self.name(id).is_some() => {
                    confirm_node_code(id, assume_yes, || NodeNameError::Removed(id.clone()))?
                }
                Ok(_) if removes_typed_node => {}
                Ok(_) => confirm_node_code(id, assume_yes, || NodeNameError::NotListed(id.clone()))?,
                Err(_) => confirm_node_code(id, assume_yes, || NodeNameError::NobodyKnows(id.clone()))?,
            }
        }
        for ResolvedNode { typed, node, .. } in by_name {
            let listed = self.name(node);
            if listed.is_some_and(|name| name.as_str() == typed) {
                continue;
            }
            match hostname_in_order(order) {
                Some(signed) if signed.as_str() != typed => confirm_name(typed, node, signed, assume_yes)?,
                // If the list has another name, a person must read that warning.
                Some(_) if listed.is_none() || !assume_yes => {}
                // Its code was just typed.
                None if nodes.contains(node) && listed.is_none() => {}
                // A removed node is not in the list and may be wiped. The worker only replaces the node that has the
                // signed name.
                None if listed.is_none() && admits_hostname(order, typed) => {}
                Some(_) | None => {
                    confirm_node_code(node, assume_yes, || NodeNameError::ControllersWord(typed.clone(), node.clone()))?
                }
            }
        }
        Ok(())
    }
}

/// Returns the node that has this name in the worker's list, which a restored controller may not know.
pub(crate) async fn find_listed_node(client: &Client, name: &str) -> Result<Option<NodeId>, CallError> {
    let Some(me) = client.identity() else { return Ok(None) };
    let Ok(names) = fetch_verified_names(client, me).await? else { return Ok(None) };
    Ok(names.payload().entries.iter().find(|node| node.hostname.as_str() == name).map(|node| node.id.clone()))
}

/// Warns about nodes in the worker's list that `--all` did not choose, since a controller could hide a node from an order.
pub(crate) async fn warn_about_omitted_nodes(
    client: &Client,
    me: &OwnerIdentity,
    is_chosen: impl Fn(&NodeId) -> bool,
) -> Result<(), CallError> {
    // Without a list, the signing screen has a warning of its own.
    let Ok(names) = fetch_verified_names(client, me).await? else { return Ok(()) };
    let omitted = names.payload().entries.iter().filter(|node| !is_chosen(&node.id));
    if let Some(omitted) = abbreviated_list(omitted.map(|node| &node.hostname), true) {
        print_note(&format!(
            "Warning: --all skips {omitted}. The worker lists them, but the controller reports them as missing or \
             leaving. See luciactl why NODE."
        ));
    }
    Ok(())
}

/// Returns the name that an order gives its node. An admission names the new node, not the one it replaces.
fn hostname_in_order<'a>(draft: &'a ParsedDraft<'_>) -> Option<&'a Hostname> {
    if draft.body().new_key().is_some() { None } else { draft.body().hostname() }
}

fn admits_hostname(draft: &ParsedDraft<'_>, name: &str) -> bool {
    matches!(draft.body(), Body::Admit(admit) if admit.hostname.as_str() == name)
}

fn confirm_node_code(
    node: &NodeId,
    assume_yes: bool,
    no_answer_error: impl FnOnce() -> NodeNameError,
) -> Result<(), Failure> {
    let question = format!("Type the code that lucia-node-agent status shows on node {node}: ");
    let text = prompt(&question, assume_yes)?.ok_or_else(no_answer_error)?;
    if matches_node_code(node, &text) {
        return Ok(());
    }
    Err(NodeNameError::OtherCode(node.clone(), text.trim().to_owned()).into())
}

/// Prompts for the signed name when the user typed a different one.
fn confirm_name(typed_name: &str, node: &NodeId, signed_name: &Hostname, assume_yes: bool) -> Result<(), Failure> {
    let sentence = format!(
        "You typed {0}. The order is for {signed_name} ({node}), and the worker has not confirmed that this node is {0}.",
        escape(typed_name)
    );
    let question = format!("{}\nType {signed_name} to continue: ", wrapped(&sentence, terminal::stderr_width()));
    let other = || NodeNameError::OtherName(typed_name.to_owned(), node.clone(), signed_name.clone());
    let text = prompt(&question, assume_yes)?.ok_or_else(other)?;
    if text.trim_end_matches(['\r', '\n']) == signed_name.as_str() {
        Ok(())
    } else {
        Err(TerminalError::NotConfirmed.into())
    }
}

/// Returns a warning for the final prompt if the order names a node differently than the user did.
pub(crate) fn name_mismatch_warning(draft: &ParsedDraft<'_>, resolved: &[ResolvedNode]) -> Option<String> {
    if let Some(new) = resolved.iter().find(|resolved| resolved.new_under_label) {
        return Some(format!("Check the nodes marked NEW: you have not confirmed here that they have {}.", new.typed));
    }
    let signed = hostname_in_order(draft)?;
    let other =
        resolved.iter().find(|resolved| !resolved.was_typed_as_id_or_code() && resolved.typed != signed.as_str())?;
    Some(format!("You typed {}; the order is for {signed} ({}).", escape(&other.typed), other.node))
}

fn load_seen_nodes(me: &OwnerIdentity) -> Result<SeenNodes, FileError> {
    Ok(files::read_note(&me.fleet_note_path(SEEN), SEEN_MAX)?.unwrap_or_default())
}

/// Returns the nodes whose removal was signed on this machine.
pub(crate) fn load_removed_nodes(me: &OwnerIdentity) -> Result<BTreeSet<NodeId>, NodeNameError> {
    Ok(load_seen_nodes(me).map_err(NodeNameError::Note)?.removed)
}

/// Returns the nodes whose keys an order bars.
fn removed_nodes<'a>(draft: &'a ParsedDraft<'_>) -> &'a [NodeId] {
    match draft.body() {
        Body::RemoveIdentity(_) => &draft.head().nodes,
        Body::CloneDecision(clone) if clone.decision == Decision::Split => &draft.head().nodes,
        Body::Admit(admit) => admit.replaces.as_slice(),
        _ => &[],
    }
}

fn takes_access_away(draft: &ParsedDraft<'_>) -> bool {
    draft.body().is_revocation() || !removed_nodes(draft).is_empty()
}

impl SeenNodes {
    fn add_order(&mut self, draft: &ParsedDraft<'_>) {
        // No fleet has this many nodes. Start over; they will be shown as new.
        for ids in [&mut self.nodes, &mut self.removed].into_iter().filter(|ids| ids.len() >= LIST_ENTRIES_MAX) {
            ids.clear();
        }
        if draft.head().kind.names_nodes() {
            self.nodes.extend(draft.head().nodes.iter().cloned());
        }
        // The owner has typed the code of any such node, and so taken its removal back.
        if !takes_access_away(draft) {
            self.removed.retain(|id| !existing_target_nodes(draft).iter().any(|node| have_same_code(node, id)));
        }
        self.removed.extend(removed_nodes(draft).iter().cloned());
    }
}

/// Records the nodes of a signed order, including one that it admits, since the owner has compared that key. If this
/// fails, they are shown as new next time.
pub(crate) fn record_seen_nodes(me: &OwnerIdentity, draft: &ParsedDraft<'_>) {
    if let Err(error) = try_record_seen_nodes(me, draft) {
        print_note(&NodeNameError::Note(error).to_string());
    }
}

fn try_record_seen_nodes(me: &OwnerIdentity, draft: &ParsedDraft<'_>) -> Result<(), FileError> {
    let file = me.fleet_note_path(SEEN);
    let lock = DirectoryLock::acquire_for(&file)?;
    let before = load_seen_nodes(me)?;
    let mut after = before.clone();
    after.add_order(draft);
    if after == before { Ok(()) } else { lock.write_note(&file, &after) }
}
