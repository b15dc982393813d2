//! Running scripts and restarting: the forms, the saved scripts, and a job's progress on its order's page.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;

use askama::Template;
use lucia_people::api::agents::AgentLine;
use lucia_people::api::host_api::NodeLine;
use lucia_people::api::jobs::{NodeProgress, ProgressView, WaitReason};
use lucia_people::api::labels::Labels;
use lucia_people::api::order_state::NodeStage;
use lucia_people::api::scripts::ScriptLine;
use lucia_people::api::waves::{RolloutView, WaveState, WaveView};
use lucia_people::text::display::actor_display_name;
use lucia_people::text::update_text::{UpdateSections, install_result_sections};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{
    ORDER_NODES_MAX, SCRIPT_MAX, SCRIPT_MEMORY_DEFAULT_MIB, SCRIPT_MEMORY_MIB, SCRIPT_SECONDS_MAX, WHOLE_OUTPUT_MAX,
};
use lucia_proto::base::text::format_bytes;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::node::output::JobOutput;
use lucia_proto::node::updates::UpdatesResult;
use lucia_proto::orders::{OrderId, OrderKind};

use super::paging::{DEFAULT_PAGE_ROWS, PagePosition, select_page};
use super::words::space_separated_labels;
use super::{PageContext, Tone};

/// The waves that an order's page lists, around the next one.
const LISTED_WAVES: usize = 20;

/// One page reads at most this many results, and stops once it has this much text. The others get a link.
const OUTPUTS_MAX: usize = 64;
const OUTPUT_BYTES_MAX: usize = 64 * 1024;

/// A node that can be chosen for a job.
pub(crate) struct JobCandidate {
    pub(crate) line: NodeLine,
    pub(crate) labels: Labels,
    pub(crate) agent: Option<AgentLine>,
}

impl JobCandidate {
    /// Why it would not start a job of this kind now, with the cure.
    fn start_obstacle_warning(&self, kind: &OrderKind) -> Option<String> {
        let obstacle = self.agent.as_ref().and_then(|agent| agent.obstacle_for(*kind));
        let offline = (self.line.state != Liveness::Online).then_some(WaitReason::Offline);
        let waits = self.line.frozen.then_some(WaitReason::Frozen).or(offline);
        obstacle.map(|obstacle| obstacle.describe(*kind)).or_else(|| waits.map(|reason| reason.describe().to_owned()))
    }
}

/// Every `key=value` that one of the nodes has.
fn distinct_label_pairs(nodes: &[JobCandidate]) -> BTreeSet<String> {
    nodes.iter().flat_map(|node| node.labels.iter()).map(|(key, value)| format!("{key}={value}")).collect()
}

/// The form that drafts an `exec`.
#[derive(Template)]
#[template(path = "run.html")]
pub(crate) struct RunPage<'a> {
    pub(crate) frame: PageContext,
    pub(crate) nodes: &'a [JobCandidate],
    pub(crate) scripts: &'a [ScriptLine],
}

impl RunPage<'_> {
    const KINDS: [OrderKind; 1] = [OrderKind::Exec];
}

/// The form that drafts a `restart` or a `restart-service`.
#[derive(Template)]
#[template(path = "restart.html")]
pub(crate) struct RestartPage<'a> {
    pub(crate) frame: PageContext,
    pub(crate) nodes: &'a [JobCandidate],
}

impl RestartPage<'_> {
    const KINDS: [OrderKind; 2] = [OrderKind::Restart, OrderKind::RestartService];
}

/// The saved scripts.
#[derive(Template)]
#[template(path = "scripts.html")]
pub(crate) struct ScriptsPage<'a> {
    pub(crate) frame: PageContext,
    pub(crate) scripts: &'a [ScriptLine],
}

/// A job on each of its nodes.
pub(crate) struct JobFacts {
    pub(super) progress: ProgressView,
    /// Whether the reader asked for a single node.
    pub(super) is_narrowed: bool,
    /// Escaped for display.
    outputs: BTreeMap<NodeId, String>,
    /// The length of each output that was cut, and that its node may have in full.
    whole_lengths: BTreeMap<NodeId, u64>,
    /// What `install-updates` changed.
    changes: BTreeMap<NodeId, UpdateSections>,
    /// Its waves, if there are several.
    pub(super) rollout: Option<RolloutView>,
    /// Obstacles on nodes that have not accepted the order.
    warnings: BTreeMap<NodeId, String>,
    page: NonZeroUsize,
}

impl JobFacts {
    /// `lookup_output` is called only if the user `may_read` the results.
    pub(crate) fn new(
        may_read: bool,
        mut progress: ProgressView,
        only_node: Option<&NodeId>,
        lookup_output: impl Fn(&NodeId) -> Option<(JobOutput, Option<Box<UpdatesResult>>)>,
        lookup_agent: impl Fn(&NodeId) -> Option<AgentLine>,
    ) -> Self {
        progress.nodes.retain(|node| only_node.is_none_or(|only| node.node_id == *only));
        let mut ended: Vec<_> = progress.nodes.iter().filter(|node| node.has_result && may_read).collect();
        // Failures get the room first.
        ended.sort_by_key(|node| node.stage == NodeStage::Done);
        let (mut outputs, mut changes, mut size) = (BTreeMap::new(), BTreeMap::new(), 0);
        let mut whole_lengths = BTreeMap::new();
        for node in ended.into_iter().take(OUTPUTS_MAX) {
            if size < OUTPUT_BYTES_MAX
                && let Some((printed, updates)) = lookup_output(&node.node_id)
            {
                let is_routine = updates.is_some() && only_node.is_none() && node.stage == NodeStage::Done;
                let text = if is_routine { String::new() } else { printed.escaped_text() };
                if let Some(facts) = updates.as_deref().map(install_result_sections) {
                    size += facts.iter().flat_map(|(_, lines)| lines).map(String::len).sum::<usize>();
                    changes.insert(node.node_id.clone(), facts);
                }
                if printed.omitted_bytes > 0 && printed.total_bytes() <= WHOLE_OUTPUT_MAX as u64 {
                    whole_lengths.insert(node.node_id.clone(), printed.total_bytes());
                }
                size += text.len();
                outputs.insert(node.node_id.clone(), text);
            }
        }
        let kind = progress.kind;
        let unsigned = progress.nodes.iter().filter(|node| node.waiting == Some(WaitReason::Unsigned));
        let warning = |node: &NodeProgress| {
            Some((node.node_id.clone(), lookup_agent(&node.node_id)?.obstacle_for(kind)?.describe(kind)))
        };
        Self {
            warnings: unsigned.filter_map(warning).collect(),
            progress,
            is_narrowed: only_node.is_some(),
            outputs,
            whole_lengths,
            changes,
            rollout: None,
            page: NonZeroUsize::MIN,
        }
    }

    pub(crate) fn with_rollout(self, rollout: Option<RolloutView>) -> Self {
        Self { rollout: rollout.filter(|rollout| rollout.waves.len() > 1), ..self }
    }

    pub(crate) fn with_page(self, page: Option<NonZeroUsize>) -> Self {
        Self { page: page.unwrap_or(self.page), ..self }
    }

    /// The waves in the table: of very many, those around the first that has not started.
    pub(super) fn listed_waves(&self) -> &[ProgressView] {
        let all = self.rollout.as_ref().map_or(&[][..], |rollout| &rollout.waves);
        let next = all.iter().position(|wave| !wave.has_wave_state(WaveState::Started)).unwrap_or(all.len());
        let end = (next + LISTED_WAVES / 2).max(LISTED_WAVES).min(all.len());
        all.get(end.saturating_sub(LISTED_WAVES)..end).unwrap_or_default()
    }

    pub(super) fn next_unstarted_wave(&self) -> Option<&WaveView> {
        self.rollout.as_ref()?.waves.iter().flat_map(|order| &order.wave).find(|wave| wave.state != WaveState::Started)
    }

    pub(super) fn is_script(&self) -> bool {
        self.progress.kind == OrderKind::Exec
    }

    /// The ids of the nodes on which it has not ended, with spaces between.
    pub(super) fn unfinished_node_ids(&self) -> String {
        let open = self.progress.nodes.iter().filter(|node| !node.stage.is_finished());
        open.map(|node| node.node_id.as_str()).collect::<Vec<_>>().join(" ")
    }

    /// The order that has reached this node or is on its way: in a rollout, that of its wave, once that has started.
    fn started_order(&self, node: &NodeId) -> Option<OrderId> {
        let Some(rollout) = &self.rollout else { return Some(self.progress.order) };
        let own = rollout.waves.iter().find(|wave| wave.nodes.iter().any(|one| one.node_id == *node))?;
        own.has_wave_state(WaveState::Started).then_some(own.order)
    }

    /// The order and the length of a script's whole output, if this node may have more than the result.
    pub(super) fn whole_output(&self, node: &NodeId) -> Option<(OrderId, u64)> {
        Some((self.started_order(node)?, *self.whole_lengths.get(node).filter(|_| self.is_script())?))
    }

    /// Whether a wave of its rollout is running.
    pub(super) fn has_running_wave(&self) -> bool {
        let mut waves = self.rollout.iter().flat_map(|rollout| &rollout.waves);
        waves.any(|wave| wave.has_wave_state(WaveState::Started) && !wave.state.is_finished())
    }

    /// The codes of the later orders that repeat it where it has not succeeded.
    pub(super) fn retries(&self) -> BTreeSet<&str> {
        self.progress.nodes.iter().filter_map(|node| Some(node.retry.as_ref()?.code.as_str())).collect()
    }

    /// One page of the nodes. Failed ones come first, and those with equal output are next to each other.
    pub(super) fn node_rows(&self) -> (Vec<JobNodeRow<'_>>, PagePosition) {
        let mut groups: Vec<Vec<&NodeProgress>> = Vec::new();
        for node in &self.progress.nodes {
            let output = self.comparable_output(node);
            let is_equal = |other: &&NodeProgress| other.stage == node.stage && self.comparable_output(other) == output;
            match output.and_then(|_| groups.iter_mut().find(|group| group.first().is_some_and(is_equal))) {
                Some(group) => group.push(node),
                None => groups.push(vec![node]),
            }
        }
        groups.sort_by_key(|group| group.first().is_none_or(|node| Tone::for_stage(node.stage) != Tone::Bad));
        let rows = groups.iter().flat_map(|group| {
            (1..).zip(group).map(|(position, node)| (*node, (position == group.len()).then_some(position)))
        });
        let (page, position) = select_page(rows.collect(), self.page, DEFAULT_PAGE_ROWS);
        (page.into_iter().map(|(node, group_size)| self.node_row(node, group_size)).collect(), position)
    }

    fn comparable_output(&self, node: &NodeProgress) -> Option<&String> {
        self.outputs.get(&node.node_id).filter(|_| self.is_script())
    }

    fn node_row<'a>(&'a self, node: &'a NodeProgress, group_size: Option<usize>) -> JobNodeRow<'a> {
        JobNodeRow {
            node,
            status: node.stage.label(),
            tone: Tone::for_stage(node.stage),
            details: self.progress.describe_node_progress(node),
            warning: self.warnings.get(&node.node_id),
            output: self.outputs.get(&node.node_id),
            group_size,
            changes: self.changes.get(&node.node_id),
            is_running: node.stage == NodeStage::Running,
            open_order: if node.stage.is_finished() { None } else { self.started_order(&node.node_id) },
        }
    }
}

pub(super) struct JobNodeRow<'a> {
    pub(super) node: &'a NodeProgress,
    pub(super) status: &'static str,
    pub(super) tone: Tone,
    pub(super) details: String,
    pub(super) warning: Option<&'a String>,
    pub(super) output: Option<&'a String>,
    /// How many nodes have this output. Only the last of them has this, and shows the output.
    pub(super) group_size: Option<usize>,
    pub(super) changes: Option<&'a UpdateSections>,
    pub(super) is_running: bool,
    /// The order that can be stopped on this node.
    pub(super) open_order: Option<OrderId>,
}
