//! Rollouts: a job in waves. The controller holds each wave back until its turn.
//!
//! Each wave is an order. Beyond [`UNSHARED_WAVES_MAX`], consecutive waves share one, so that their number has no limit.

use std::collections::BTreeSet;
use std::time::Duration;

use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{DRAFTS_UNSIGNED_PER_PERSON_MAX, ORDER_LIFETIME_MAX, ORDER_NODES_MAX};
use lucia_proto::base::text::{format_duration, pluralize};
pub use lucia_proto::orders::wave_size::{BadWaveSize, WaveSize};
use lucia_proto::orders::{Draft, OrderKind};
use lucia_proto::pki::key::VerificationCode;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::api::jobs::{NodeProgress, ProgressView};
use crate::api::order_state::{DraftState, JobVerdict, NodeStage};
pub use crate::api::wave_view::{WaveState, WaveView};

/// Up to this many waves have an order each.
pub const UNSHARED_WAVES_MAX: usize = 20;
/// The maximum number of nodes in a rollout.
pub const ROLLOUT_NODES_MAX: usize = 40 * ORDER_NODES_MAX;
/// The maximum number of orders in the largest rollout.
pub const ROLLOUT_ORDERS_MAX: usize = max_orders(ROLLOUT_NODES_MAX);
/// Size of the largest [`RolloutDrafts`], in which each head takes up to 20 KiB.
pub const ROLLOUT_BODY_MAX: usize = 1024 * 1024;
/// The time that a rollout's usual lifetime allows for each wave. Enough for a slow reboot.
const WAVE_USUAL: Duration = Duration::from_secs(15 * 60);

const _: () = assert!(UNSHARED_WAVES_MAX <= DRAFTS_UNSIGNED_PER_PERSON_MAX);

/// Why a rollout cannot be planned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum BadPlan {
    /// Not a [`WaveSize`].
    #[error(transparent)]
    Size(#[from] BadWaveSize),
    /// No nodes.
    #[error("a rollout needs at least one node")]
    Empty,
    /// Over [`ROLLOUT_NODES_MAX`].
    #[error("that is {0} nodes, and the limit is {ROLLOUT_NODES_MAX}; choose fewer by their labels")]
    TooManyNodes(usize),
    /// The number of orders, and the limit for that many nodes.
    #[error("that is {0} orders, and the limit is {1}; let waves share an order")]
    TooManyOrders(usize, usize),
    /// See [`RolloutDrafts::wave_of_node`].
    #[error("each draft needs a wave for each of its nodes, counted from 0 without a gap")]
    Numbering,
    /// `stop_after` is 0.
    #[error("the number of failures to stop after must be at least 1")]
    StopAfter,
    /// The orders would expire first.
    #[error("the orders expire in {}, before the last wave could start; use a shorter pause or larger waves", format_duration(*.0))]
    TooLong(Duration),
}

/// The nodes of one order of a rollout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedOrder<T> {
    /// Sorted, as its head has them.
    pub nodes: Vec<T>,
    /// Which of this order's waves each is in, from 0.
    pub wave_of_node: Vec<u16>,
}

/// Returns how many waves share an order.
#[must_use]
pub fn count_waves(wave_of_node: &[u16]) -> usize {
    wave_of_node.iter().max().map_or(1, |last| usize::from(*last) + 1)
}

/// Splits nodes into waves, keeping their order, and puts the waves into orders. No wave has more nodes than an order
/// can name.
///
/// # Errors
/// No nodes, or too many.
pub fn plan_orders<T: Clone + Ord>(
    nodes: &[T],
    first_size: WaveSize,
    later_size: WaveSize,
) -> Result<Vec<PlannedOrder<T>>, BadPlan> {
    plan_orders_sharing_from(UNSHARED_WAVES_MAX + 1, nodes, first_size, later_size)
}

/// Like [`plan_orders`]. The waves share orders if there are at least `wave_count`.
///
/// # Errors
/// No nodes, or too many.
pub fn plan_orders_sharing_from<T: Clone + Ord>(
    wave_count: usize,
    nodes: &[T],
    first_size: WaveSize,
    later_size: WaveSize,
) -> Result<Vec<PlannedOrder<T>>, BadPlan> {
    check_size(1, nodes.len())?;
    let (head, rest) = nodes.split_at(first_size.node_count(nodes.len()).min(nodes.len()));
    let waves: Vec<_> = std::iter::once(head).chain(rest.chunks(later_size.node_count(nodes.len()))).collect();
    let mut orders: Vec<Vec<(T, u16)>> = Vec::new();
    for wave in &waves {
        let shared = orders.pop_if(|last| waves.len() >= wave_count && last.len() + wave.len() <= ORDER_NODES_MAX);
        let mut order = shared.unwrap_or_default();
        let number = order.last().map_or(0, |(_, former)| former + 1);
        order.extend(wave.iter().map(|node| (node.clone(), number)));
        orders.push(order);
    }
    let sort = |mut order: Vec<(T, u16)>| {
        order.sort();
        let (nodes, wave_of_node) = order.into_iter().unzip();
        PlannedOrder { nodes, wave_of_node }
    };
    Ok(orders.into_iter().map(sort).collect())
}

/// Shared orders are more than half full, except for the first and the last.
const fn max_orders(node_count: usize) -> usize {
    let needed = 2 + node_count / (ORDER_NODES_MAX / 2 + 1);
    if needed > UNSHARED_WAVES_MAX { needed } else { UNSHARED_WAVES_MAX }
}

const fn check_size(order_count: usize, node_count: usize) -> Result<(), BadPlan> {
    match node_count {
        0 => Err(BadPlan::Empty),
        _ if node_count > ROLLOUT_NODES_MAX => Err(BadPlan::TooManyNodes(node_count)),
        _ if order_count > max_orders(node_count) => Err(BadPlan::TooManyOrders(order_count, max_orders(node_count))),
        _ => Ok(()),
    }
}

/// When the next wave starts. These rules are not signed: the controller enforces them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct WaveRules {
    /// The pause after each wave.
    pub pause_seconds: u32,
    /// No further wave starts once this many nodes have failed in total. At least 1.
    pub stop_after: u32,
    /// Start all waves together, whatever the other rules say. This is for a job with more nodes than one order can name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_at_once: bool,
}

impl WaveRules {
    /// The pause after each wave.
    #[must_use]
    pub fn pause_between_waves(self) -> Duration {
        Duration::from_secs(self.pause_seconds.into())
    }

    /// Returns how long the orders of this many waves are valid, unless their owner chooses otherwise.
    #[must_use]
    pub fn default_lifetime(self, kind: OrderKind, wave_count: usize) -> Duration {
        (kind.default_lifetime() + self.time_until_last_wave(wave_count, WAVE_USUAL)).min(ORDER_LIFETIME_MAX)
    }

    fn time_until_last_wave(self, wave_count: usize, per_wave: Duration) -> Duration {
        if self.all_at_once {
            return Duration::ZERO;
        }
        (1..wave_count).map(|_| self.pause_between_waves() + per_wave).sum()
    }

    /// Checks that the pauses between this many waves end while their orders are valid.
    ///
    /// # Errors
    /// See [`BadPlan`].
    pub fn check_plan(self, wave_count: usize, valid_for: Duration) -> Result<(), BadPlan> {
        if self.stop_after == 0 {
            return Err(BadPlan::StopAfter);
        }
        let needed = self.time_until_last_wave(wave_count, Duration::from_secs(1));
        if needed > valid_for { Err(BadPlan::TooLong(valid_for)) } else { Ok(()) }
    }
}

/// Body of the call `AddRollout`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct RolloutDrafts {
    /// The drafts of one job in the order of their waves, with the same owner and body, and no node twice. An empty body
    /// stands for that of the first wave.
    pub drafts: Vec<Draft>,
    /// For each draft, which of its waves each of its nodes is in, from 0. If absent, each draft is one wave.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub wave_of_node: Vec<Vec<u16>>,
    /// When the next wave starts.
    pub rules: WaveRules,
}

impl RolloutDrafts {
    /// Drafts each planned order.
    ///
    /// # Errors
    /// Those of `draft`.
    pub fn from_plan<E>(
        plan: Vec<PlannedOrder<NodeId>>,
        rules: WaveRules,
        draft: impl FnMut(Vec<NodeId>) -> Result<Draft, E>,
    ) -> Result<Self, E> {
        let (nodes, mut wave_of_node): (Vec<_>, Vec<_>) =
            plan.into_iter().map(|order| (order.nodes, order.wave_of_node)).unzip();
        if wave_of_node.iter().all(|waves| count_waves(waves) == 1) {
            wave_of_node.clear();
        }
        Ok(Self { drafts: nodes.into_iter().map(draft).collect::<Result<_, _>>()?, wave_of_node, rules })
    }

    /// Returns how many waves it has.
    #[must_use]
    pub fn wave_count(&self) -> usize {
        self.wave_of_node.iter().map(|waves| count_waves(waves)).sum::<usize>().max(self.drafts.len())
    }

    /// Checks it against the number of nodes that each draft names.
    ///
    /// # Errors
    /// See [`BadPlan`].
    pub fn check_waves(&self, node_counts: &[usize]) -> Result<(), BadPlan> {
        check_size(node_counts.len(), node_counts.iter().sum())?;
        let has_no_gap = |waves: &Vec<u16>| waves.iter().collect::<BTreeSet<_>>().len() == count_waves(waves);
        let is_numbered = self.wave_of_node.iter().map(Vec::len).eq(node_counts.iter().copied())
            && self.wave_of_node.iter().all(has_no_gap);
        if is_numbered || self.wave_of_node.is_empty() { Ok(()) } else { Err(BadPlan::Numbering) }
    }

    /// Returns the form to send: a long script once per wave would not fit.
    #[must_use]
    pub fn without_repeated_bodies(&self) -> Self {
        let mut short = self.clone();
        short.drafts.iter_mut().skip(1).for_each(|wave| wave.body.clear());
        short
    }

    /// Undoes [`Self::without_repeated_bodies`], for at most as many waves as a rollout can have.
    #[must_use]
    pub fn with_all_bodies(mut self) -> Self {
        if let Some((first, later)) = self.drafts.split_first_mut() {
            let empty = later.iter_mut().take(ROLLOUT_ORDERS_MAX).filter(|wave| wave.body.is_empty());
            empty.for_each(|wave| wave.body.clone_from(&first.body));
        }
        self
    }
}

impl ProgressView {
    /// Returns whether the order is a wave in this state.
    #[must_use]
    pub fn has_wave_state(&self, state: WaveState) -> bool {
        self.wave.as_ref().is_some_and(|wave| wave.state == state)
    }
}

/// Body of the call `MakeRollout`. The orders are valid for 24 h; those of a restart for 1 h, plus the pause and 15 min
/// for each further wave.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct RolloutForm {
    /// The kind of job.
    pub kind: OrderKind,
    /// The nodes, in the order of their waves.
    pub nodes: Vec<NodeId>,
    /// The body of each order, as JSON.
    pub body: String,
    /// The size of the first wave, such as `1`.
    pub first: String,
    /// The size of each further wave, such as `25%`.
    pub then: String,
    /// When the next wave starts.
    pub rules: WaveRules,
}

/// Response of the calls about a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct RolloutView {
    /// The code of its first wave.
    pub code: VerificationCode,
    /// When the next wave starts.
    pub rules: WaveRules,
    /// Its waves in order, except any that are no longer stored. Several may have the same order.
    pub waves: Vec<ProgressView>,
}

/// How to resume a rollout that left nodes out.
#[derive(Debug)]
pub struct RolloutRetry<'a> {
    /// The nodes on which it failed or never ran, in the order of their waves. At least one.
    pub nodes: Vec<&'a NodeProgress>,
    /// The size of its first wave.
    pub first: usize,
    /// The size of its later waves.
    pub then: usize,
}

impl RolloutView {
    /// Returns its state as a whole.
    #[must_use]
    pub fn state(&self) -> Option<DraftState> {
        (1..).zip(&self.waves).min_by_key(|(number, wave)| wave.state.rank_as_wave(*number)).map(|(_, wave)| wave.state)
    }

    /// Returns what is left to do once the rollout has stopped or ended. Excludes removed nodes, those that may
    /// still run it, and those on which a retry has succeeded or is open.
    #[must_use]
    pub fn retry_plan(&self) -> Option<RolloutRetry<'_>> {
        let all = || self.waves.iter().flat_map(|wave| &wave.nodes);
        let is_finished =
            all().any(|node| node.stage == NodeStage::Skipped) || all().all(|node| node.stage.is_finished());
        let is_left = |node: &&NodeProgress| match node.stage.verdict() {
            JobVerdict::Failed | JobVerdict::NotDone => {
                let has_ended_badly = |stage: NodeStage| stage.is_finished() && stage != NodeStage::Done;
                let is_retried = node.retry.as_ref().is_some_and(|retry| !has_ended_badly(retry.stage));
                !node.removed && node.hostname.is_some() && !is_retried
            }
            JobVerdict::Succeeded | JobVerdict::Pending => false,
        };
        let nodes: Vec<_> = all().filter(is_left).collect();
        let mut sizes = self.waves.iter().map(|wave| wave.nodes.len().max(1));
        let first = sizes.next()?;
        (is_finished && !nodes.is_empty()).then(|| RolloutRetry { nodes, first, then: sizes.max().unwrap_or(first) })
    }

    /// Says how to reach the remaining nodes if its kind cannot be retried. It names them, because a second deploy to
    /// the others would become the one that their rollback undoes.
    #[must_use]
    pub fn describe_manual_retry(&self) -> Option<String> {
        self.waves.first().filter(|wave| !wave.kind.can_retry())?;
        let names: Vec<_> = self.retry_plan()?.nodes.iter().map(|node| node.display_name()).collect();
        let (remaining, names) = (pluralize(names.len() as u64, "node"), names.join(","));
        Some(format!("To retry the remaining {remaining}, run the command again for only those: --node {names}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_lifetime_grows_with_the_waves() {
        let rules = WaveRules { pause_seconds: 900, stop_after: 1, all_at_once: false };
        let minutes = |kind, waves| rules.default_lifetime(kind, waves).as_secs() / 60;
        assert_eq!([1, 3].map(|waves| minutes(OrderKind::Restart, waves)), [60, 120]);
        assert_eq!(minutes(OrderKind::Exec, 3), 24 * 60);
        let together = WaveRules { all_at_once: true, ..rules };
        assert_eq!(together.default_lifetime(OrderKind::Restart, 40), Duration::from_secs(3600));
        assert_eq!(together.check_plan(40, Duration::from_secs(60)), Ok(()));
    }

    #[test]
    fn retry_lists_nodes_that_failed_or_never_ran() {
        for (stages, expected) in [
            ("done|refused gone done|skipped skipped", Some("refused skipped skipped, 1 then 3")),
            ("waiting running|skipped", Some("skipped, 2 then 1")),
            ("done|expired", Some("expired, 1 then 1")),
            ("refused|waiting", None),
            ("done|done gone", None),
        ] {
            let (id, order) = ("0".repeat(32), "0".repeat(64));
            let node = |stage| {
                format!(
                    r#"{{"nodeId":"{id}","hostname":"{stage}","stage":"{stage}","hasResult":false,"removed":{}}}"#,
                    stage == "gone"
                )
            };
            let wave = |stages: &str| {
                let nodes = stages.split(' ').map(|stage| node(stage.to_owned())).collect::<Vec<_>>().join(",");
                let text = format!(
                    r#"{{"serverTime":"2026-11-29T20:00:00Z","version":1,"order":"{order}","kind":"install-updates",
                    "state":"signed","nodes":[{nodes}]}}"#
                );
                lucia_proto::base::json::from_str(&text, 4096, 8).unwrap()
            };
            let rollout = RolloutView {
                code: "1a2b-3c4d-5e6f".parse().unwrap(),
                rules: WaveRules { pause_seconds: 0, stop_after: 1, all_at_once: false },
                waves: stages.split('|').map(wave).collect(),
            };
            let retry = rollout.retry_plan().map(|RolloutRetry { nodes, first, then }| {
                format!(
                    "{}, {first} then {then}",
                    nodes.iter().map(|node| node.display_name()).collect::<Vec<_>>().join(" ")
                )
            });
            assert_eq!(retry.as_deref(), expected);
        }
    }

    #[test]
    fn nodes_are_split_in_order_and_each_once() {
        for (count, first, then, expected) in [
            (10, "1", "25%", Ok(vec![1, 3, 3, 3])),
            (3, "1%", "1%", Ok(vec![1, 1, 1])),
            (3, "9", "1", Ok(vec![3])),
            (600, "1", "100%", Ok(vec![1, 512, 87])),
            (20, "1", "1", Ok(vec![1; 20])),
            (21, "1", "1", Ok(vec![1; 21])),
            (20_480, "1", "1", Ok(vec![1; 20_480])),
            (20_480, "256", "257", Ok([vec![256], vec![257; 78], vec![178]].concat())),
            (20_480, "1", "100%", Ok([vec![1], vec![512; 39], vec![511]].concat())),
            (20_000, "1", "2%", Ok([vec![1], vec![400; 49], vec![399]].concat())),
            (20_481, "100%", "100%", Err(BadPlan::TooManyNodes(20_481))),
            (0, "1", "1", Err(BadPlan::Empty)),
        ] {
            let nodes: Vec<u32> = (0..count).rev().collect();
            let plan = plan_orders(&nodes, first.parse().unwrap(), then.parse().unwrap());
            for orders in plan.iter() {
                assert_eq!(check_size(orders.len(), nodes.len()), Ok(()));
                assert!(orders.iter().all(|order| order.nodes.len() <= ORDER_NODES_MAX && order.nodes.is_sorted()));
            }
            let waves_of = |order: &PlannedOrder<u32>| {
                let mut waves = vec![Vec::new(); count_waves(&order.wave_of_node)];
                let numbered = order.nodes.iter().zip(&order.wave_of_node).rev();
                numbered.for_each(|(node, wave)| waves[usize::from(*wave)].push(*node));
                waves
            };
            let waves = plan.map(|orders| Vec::from_iter(orders.iter().flat_map(waves_of)));
            assert!(waves.iter().all(|waves| waves.concat() == nodes));
            assert_eq!(waves.map(|waves| waves.iter().map(Vec::len).collect()), expected);
        }
        for text in ["", "0", "0%", "101%", "-1", "%", "1.5"] {
            assert_eq!(text.parse::<WaveSize>(), Err(BadWaveSize), "{text}");
        }
    }
}
