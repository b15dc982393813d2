//! Running scripts and restarting: the forms, the saved scripts, and a job's progress on its order's page.

use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use lucia_people::agents::AgentLine;
use lucia_people::display::actor_name;
use lucia_people::host_api::NodeLine;
use lucia_people::job_text::JobVerdict;
use lucia_people::jobs::{NodeProgress, NodeStage, ProgressView, WaitReason};
use lucia_people::labels::Labels;
use lucia_people::scripts::ScriptLine;
use lucia_people::update_text::{UpdateFacts, result_facts};
use lucia_people::waves::{RolloutView, WaveState, WaveView};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{ORDER_NODES_MAX, SCRIPT_MAX, SCRIPT_SECONDS_MAX};
use lucia_proto::base::text::format_bytes;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::node::output::JobOutput;
use lucia_proto::node::updates::UpdatesResult;
use lucia_proto::orders::OrderKind;

use super::words::spaced;
use super::{Frame, Tone};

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
    fn warning(&self, kind: &OrderKind) -> Option<String> {
        let obstacle = self.agent.as_ref().and_then(|agent| agent.obstacle(*kind));
        let offline = (self.line.state != Liveness::Online).then_some(WaitReason::Offline);
        let waits = self.line.frozen.then_some(WaitReason::Frozen).or(offline);
        obstacle.map(|obstacle| obstacle.describe(*kind)).or_else(|| waits.map(|reason| reason.describe().to_owned()))
    }
}

/// Every `key=value` that one of the nodes has.
fn all_labels(nodes: &[JobCandidate]) -> BTreeSet<String> {
    nodes.iter().flat_map(|node| node.labels.iter()).map(|(key, value)| format!("{key}={value}")).collect()
}

/// The form that drafts an `exec`.
#[derive(Template)]
#[template(path = "run.html")]
pub(crate) struct RunPage<'a> {
    pub(crate) frame: Frame,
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
    pub(crate) frame: Frame,
    pub(crate) nodes: &'a [JobCandidate],
}

impl RestartPage<'_> {
    const KINDS: [OrderKind; 2] = [OrderKind::Restart, OrderKind::RestartService];
}

/// The saved scripts.
#[derive(Template)]
#[template(path = "scripts.html")]
pub(crate) struct ScriptsPage<'a> {
    pub(crate) frame: Frame,
    pub(crate) scripts: &'a [ScriptLine],
}

/// A job on each of its nodes.
pub(crate) struct JobFacts {
    pub(super) progress: ProgressView,
    /// Whether the reader asked for a single node.
    pub(super) is_narrowed: bool,
    /// Escaped for display.
    outputs: BTreeMap<NodeId, String>,
    /// What `install-updates` changed.
    changes: BTreeMap<NodeId, UpdateFacts>,
    /// Its waves, if there are several.
    pub(super) rollout: Option<RolloutView>,
    /// Obstacles on nodes that have not accepted the order.
    warnings: BTreeMap<NodeId, String>,
}

impl JobFacts {
    /// `output` is never called for a viewer.
    pub(crate) fn new(
        frame: &Frame,
        mut progress: ProgressView,
        only: Option<&NodeId>,
        output: impl Fn(&NodeId) -> Option<(JobOutput, Option<Box<UpdatesResult>>)>,
        agent: impl Fn(&NodeId) -> Option<AgentLine>,
    ) -> Self {
        progress.nodes.retain(|node| only.is_none_or(|only| node.node_id == *only));
        let mut ended: Vec<_> = progress.nodes.iter().filter(|node| node.has_result && frame.orders()).collect();
        // Failures get the room first.
        ended.sort_by_key(|node| node.status().1 == JobVerdict::Succeeded);
        let (mut outputs, mut changes, mut size) = (BTreeMap::new(), BTreeMap::new(), 0);
        for node in ended.into_iter().take(OUTPUTS_MAX) {
            if size < OUTPUT_BYTES_MAX
                && let Some((printed, updates)) = output(&node.node_id)
            {
                let is_routine = updates.is_some() && only.is_none() && node.status().1 == JobVerdict::Succeeded;
                let text = if is_routine { String::new() } else { printed.escaped() };
                if let Some(facts) = updates.as_deref().map(result_facts) {
                    size += facts.iter().flat_map(|(_, lines)| lines).map(String::len).sum::<usize>();
                    changes.insert(node.node_id.clone(), facts);
                }
                size += text.len();
                outputs.insert(node.node_id.clone(), text);
            }
        }
        let kind = progress.kind;
        let unsigned = progress.nodes.iter().filter(|node| node.waiting == Some(WaitReason::Unsigned));
        let warning =
            |node: &NodeProgress| Some((node.node_id.clone(), agent(&node.node_id)?.obstacle(kind)?.describe(kind)));
        Self {
            warnings: unsigned.filter_map(warning).collect(),
            progress,
            is_narrowed: only.is_some(),
            outputs,
            changes,
            rollout: None,
        }
    }

    pub(crate) fn in_rollout(self, rollout: Option<RolloutView>) -> Self {
        Self { rollout: rollout.filter(|rollout| rollout.waves.len() > 1), ..self }
    }

    /// The first wave that has not started.
    pub(super) fn next_wave(&self) -> Option<&WaveView> {
        self.rollout.as_ref()?.waves.iter().flat_map(|order| &order.wave).find(|wave| wave.state != WaveState::Started)
    }

    pub(super) fn is_script(&self) -> bool {
        self.progress.kind == OrderKind::Exec
    }

    /// The ids of the nodes on which it has not ended, with spaces between.
    pub(super) fn open_nodes(&self) -> String {
        let open = self.progress.nodes.iter().filter(|node| !node.stage.is_finished());
        open.map(|node| node.node_id.as_str()).collect::<Vec<_>>().join(" ")
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = JobNodeRow<'_>> {
        self.progress.nodes.iter().map(|node| {
            let (status, verdict) = node.status();
            JobNodeRow {
                node,
                status,
                tone: match verdict {
                    JobVerdict::Succeeded => Tone::Ok,
                    JobVerdict::Pending => Tone::Wait,
                    JobVerdict::Failed | JobVerdict::NotDone => Tone::Bad,
                },
                details: self.progress.details(node),
                warning: self.warnings.get(&node.node_id),
                output: self.outputs.get(&node.node_id),
                changes: self.changes.get(&node.node_id),
                is_running: node.stage == NodeStage::Running,
            }
        })
    }
}

pub(super) struct JobNodeRow<'a> {
    pub(super) node: &'a NodeProgress,
    pub(super) status: &'static str,
    pub(super) tone: Tone,
    pub(super) details: String,
    pub(super) warning: Option<&'a String>,
    pub(super) output: Option<&'a String>,
    pub(super) changes: Option<&'a UpdateFacts>,
    pub(super) is_running: bool,
}
