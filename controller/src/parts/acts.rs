//! Searching acts. While an order is stored, its act shows the stages that the order's own views show.

use std::collections::BTreeMap;

use lucia_people::api::acts::{Act, ActsView};
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::{DRAFT_OUTCOMES_PER_ANSWER_MAX, SCRIPT_MAX};
use lucia_proto::base::text::escape_bytes;

use super::audit::{Audit, WordSieve};
use super::criteria::Criteria;
use super::fleet::Fleet;
use super::orders::Orders;
use crate::refusal::Refusal;

/// Stored orders that one search reads. The caller continues from there.
const ORDERS_READ_MAX: usize = 2000;
/// Bytes of a script that count as one node towards the size of a response.
const SCRIPT_BYTES_PER_NODE: usize = 128;

/// Which part of the log to search.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ActRange {
    /// Only acts that began before this entry.
    pub(crate) before: u64,
    /// Only acts with a later entry than this.
    pub(crate) changed_after: u64,
    pub(crate) limit: usize,
}

fn matches_result(wanted: &Criteria, act: &Act) -> bool {
    wanted.matches_state(act.state)
        && wanted.matches_any_node(act.nodes.iter().map(|node| (&node.node_id, node.hostname.as_ref())))
        && wanted.matches_words(|| act.cells())
}

pub(super) fn search(
    (audit, fleet, orders): (&Audit, &Fleet, &Orders),
    wanted: &Criteria,
    range: ActRange,
    with_scripts: bool,
) -> Result<ActsView, Refusal> {
    let (names, index) = (fleet.hostnames_including_removed(), audit.current_index()?);
    let add_names = |act: &mut Act, script: Option<&String>| {
        act.nodes.iter_mut().for_each(|node| node.hostname = names.get(&node.node_id).cloned());
        act.script = script.map(|script| escape_bytes(script.as_bytes()));
    };
    let mut view = ActsView { acts: Vec::new(), before: None, last_sequence: index.last_sequence };
    let (mut scripts, mut orders_read, mut weight) = (BTreeMap::new(), 0, 0);
    let words =
        [&wanted.words, &wanted.by, &wanted.node].into_iter().flatten().flat_map(|text| text.split_whitespace());
    let mut sieves = Vec::from_iter(words.filter_map(|word| WordSieve::new(word, &names)));
    let mut lowered: BTreeMap<Digest, String> = BTreeMap::new();
    let older = index.acts.iter().take(index.acts.partition_point(|act| act.sequence < range.before));
    for indexed in older.rev().filter(|act| act.last_sequence > range.changed_after && wanted.matches_time(act.at)) {
        let mut sha256 = indexed.order.as_ref().and_then(|order| order.script_sha256).filter(|_| with_scripts);
        let order_id = indexed.order_id;
        let saved_name = |sha256: Option<Digest>| index.script_name(&order_id?, &sha256?);
        // Most orders have ended everywhere, so they need not be read to be left out.
        let lacks_text = wanted.words.is_some() && sha256.is_some_and(|sha256| !lowered.contains_key(&sha256));
        let is_known = indexed.order.as_ref().is_none_or(|order| order.is_complete() && !lacks_text);
        let name = saved_name(sha256);
        let script = [
            name.as_ref().map_or("", |name| name.as_str()),
            sha256.and_then(|it| lowered.get(&it)).map_or("", String::as_str),
        ];
        if is_known && !sieves.iter_mut().all(|sieve| sieve.lets_through(indexed, script)) {
            continue;
        }
        let mut act = indexed.to_act();
        add_names(&mut act, sha256.and_then(|sha256| scripts.get(&sha256)));
        act.script_name = name;
        if !wanted.matches_any_actor(act.actor_names().chain(act.token.iter().map(ToString::to_string)))
            || (is_known && !matches_result(wanted, &act))
        {
            continue;
        }
        if view.acts.len() >= range.limit || weight >= DRAFT_OUTCOMES_PER_ANSWER_MAX || orders_read >= ORDERS_READ_MAX {
            view.before = Some(indexed.sequence + 1);
            break;
        }
        act.script = None;
        if indexed.order.is_some() && orders.complete_act(&mut act, with_scripts)? {
            let script = act.script.take();
            orders_read += 1 + script.as_ref().map_or(0, |script| script.len() / SCRIPT_MAX);
            sha256 = script.as_ref().map(|script| Digest::of(script.as_bytes()));
            add_names(&mut act, script.as_ref());
            act.script_name = saved_name(sha256);
            scripts.extend(sha256.zip(script).filter(|_| wanted.words.is_some()));
        }
        // If this order's text is gone, so is that of the older ones.
        if let Some(sha256) = sha256.filter(|_| wanted.words.is_some()) {
            lowered.entry(sha256).or_insert_with(|| act.script.as_deref().unwrap_or_default().to_lowercase());
        }
        if matches_result(wanted, &act) {
            act.nodes.sort_by_cached_key(|node| {
                (!wanted.is_wanted_node(&node.node_id, node.hostname.as_ref()), natural_sort_key(&node.display_name()))
            });
            weight += act.nodes.len() + act.script.as_ref().map_or(0, |script| script.len() / SCRIPT_BYTES_PER_NODE);
            view.acts.push(act);
        }
    }
    Ok(view)
}
