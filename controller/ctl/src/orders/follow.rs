//! Follows an order on its nodes. Results go to standard output as they arrive, and progress to standard error.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lucia_people::api::calls::PeopleCall;
use lucia_people::api::jobs::{NodeProgress, ProgressView, QueryForm, QueryView, ResultView, ResultsView, WaitReason};
use lucia_people::api::order_state::{JobVerdict, NodeStage};
use lucia_people::api::uploads::release_option;
use lucia_people::api::waves::{RolloutView, WaveState, WaveView};
use lucia_people::text::table::{Tone, colorize};
use lucia_people::text::update_text::install_result_sections;
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{ORDER_NODES_MAX, OUTPUT_CHUNK_MAX, WHOLE_OUTPUT_MAX};
use lucia_proto::base::text::{escape, pluralize};
use lucia_proto::node::output::{JobOutput, OutputBuffer, escape_output};
use lucia_proto::node::queries::{ExecStatus, QueryKind};
use lucia_proto::node::results::JobResult;
use lucia_proto::node::updates::UpdatesResult;
use lucia_proto::orders::{OrderId, OrderKind};
use lucia_proto::pki::key::VerificationCode;
use serde::Serialize;
use tokio::time::{Instant, sleep, sleep_until};

use crate::call_error::{CallError, malformed_response};
use crate::encryption;
use crate::output::text::{abbreviated_list, format_update_facts};
use crate::output::{print_note, write_stdout};
use crate::problem::{FAILED, Failure, JOB_PENDING, NOT_FOUND, Problem as _, UNAVAILABLE, USAGE, problems};
use crate::select::registered::matches_node_code;
use crate::session::Session;

/// The exit status when a node has not run the job.
pub(crate) const NOT_DONE: u8 = 2;
/// The time between two polls is a tenth of the time so far, within these bounds, since most jobs are short.
const POLL_GAP_MIN: Duration = Duration::from_millis(5);
const POLL_GAP_MAX: Duration = Duration::from_millis(200);
/// Added for each node, because every poll lists them all: one second for 5,000.
const POLL_GAP_PER_NODE: Duration = Duration::from_micros(200);
/// With fewer nodes, results are fetched individually.
const PAGED_NODES_MIN: usize = 10;
pub(crate) const RETRY_GAP: Duration = Duration::from_secs(1);
/// Long enough for the controller's own host to reboot.
pub(crate) const OUTAGE_MAX: Duration = Duration::from_secs(600);
/// How long to wait for a node that went offline with the job. Long enough for a slow reboot.
const OFFLINE_MAX: Duration = Duration::from_secs(15 * 60);
/// How many nodes' reasons are repeated when a rollout stops.
const REASONS_MAX: usize = 3;

problems! {
    /// Why a job does not count as a success.
    enum FollowError {
        Failed(nodes: String, retry: String) = "job_failed", FAILED, ["the job did not succeed on {nodes}"], ["{retry}"];
        Stopped(why: String, retry: String) = "rollout_stopped", FAILED, ["not all waves were started. {why}"], ["{retry}"];
        NotDone(nodes: String, retry: String) = "job_not_done", NOT_DONE, ["the order was not completed on {nodes}"], ["{retry}"];
        Lost(nodes: String, retry: String) = "job_not_done", NOT_DONE,
            ["the result is unknown on {nodes}. The job may have run, so check that before you repeat it"], ["{retry}"];
        Pending(code: VerificationCode, nodes: String) = JOB_PENDING, NOT_DONE, ["the order is still open on {nodes}."],
            ["To wait for it: luciactl orders result {code} --wait"];
        NotNamed(code: VerificationCode, node: String) = "not_found", NOT_FOUND, ["order {code} is not for {}", escape(node)],
            ["see luciactl orders result {code}"];
        NoNodes(code: VerificationCode) = "not_found", NOT_FOUND, ["order {code} does not run on any node"], ["see luciactl orders"];
        RawNeedsOne = "", USAGE, ["--raw writes the output of a single node"], ["choose it with --node NODE"];
        OutputCut(omitted: u64) = "output_cut", NOT_DONE,
            ["the output is incomplete: the node has left out {} in its middle", pluralize(*omitted, "byte")],
            ["have the script write to a file, or print less"];
        OutputUnfinished = "output_cut", NOT_DONE, ["the output is incomplete: the script is still running"],
            ["add --wait to get all of it when it ends"];
        NoOutput(why: String) = "output_unavailable", NOT_DONE, ["cannot get the output: {why}"];
    }
}

/// How a job's output is printed.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct OutputForm {
    /// Write only the whole output of one node, without escaping control characters. Meant for files and pipes.
    #[arg(long)]
    pub(crate) raw: bool,
    /// Fetch a script's whole output from each node, up to 16 MiB. Without it, you get the first and last 16 KiB.
    #[arg(long)]
    whole: bool,
}

/// Which nodes to wait for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WaitMode {
    Never,
    /// All but those that cannot receive the order now, or have been offline with it for [`OFFLINE_MAX`].
    Reachable,
    All,
}

impl WaitMode {
    fn waits_for(self, node: &NodeProgress, offline_for: Duration) -> bool {
        let unreachable = match node.waiting {
            Some(
                WaitReason::Offline
                | WaitReason::OldAgent
                | WaitReason::Frozen
                | WaitReason::Stopped
                | WaitReason::Obstacle,
            ) => node.stage == NodeStage::Waiting,
            Some(WaitReason::Unsigned | WaitReason::Wave | WaitReason::QueueFull) | None => false,
        };
        !node.stage.is_finished()
            && (self == Self::All || (self == Self::Reachable && !unreachable && offline_for < OFFLINE_MAX))
    }
}

/// What `--json` prints.
#[derive(Serialize)]
struct JobReport<'a> {
    code: &'a VerificationCode,
    order: OrderId,
    kind: OrderKind,
    nodes: Vec<&'a JobNodeReport>,
    /// Why the rollout stopped.
    #[serde(skip_serializing_if = "Option::is_none")]
    stopped: Option<&'a String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct JobNodeReport {
    #[serde(flatten)]
    progress: NodeProgress,
    status: &'static str,
    /// Escaped as on a terminal.
    output: String,
    /// Bytes that the node has left out of the output's middle.
    omitted_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    output_error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    updates: Option<Box<UpdatesResult>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    wave: Option<u32>,
}

type JobProduct = (JobOutput, Option<Box<UpdatesResult>>);

pub(crate) struct JobFollower<'a> {
    session: &'a Session,
    code: VerificationCode,
    wait: WaitMode,
    form: OutputForm,
    /// Whether a result was that of a private script, of which no node stores the whole output.
    is_private: bool,
    /// The nodes that labels or patterns chose; empty without those.
    filtered: BTreeSet<NodeId>,
    /// The last progress line about each node.
    announced: BTreeMap<NodeId, String>,
    reports: BTreeMap<NodeId, JobNodeReport>,
    /// The node under which each output of a script was printed.
    printed_outputs: BTreeMap<Digest, NodeId>,
    /// Results that are not reported yet, and how far each order's have been read.
    prefetched: BTreeMap<NodeId, JobResult>,
    result_cursors: BTreeMap<OrderId, u64>,
    /// In a rollout: each node's order and wave.
    waves: BTreeMap<NodeId, (OrderId, WaveView)>,
    announced_wave: Option<WaveView>,
    rollout: Option<RolloutView>,
    /// The order whose next change is awaited, and its version.
    awaited: Option<(VerificationCode, u64)>,
}

impl<'a> JobFollower<'a> {
    pub(crate) const fn new(session: &'a Session, code: VerificationCode, wait: WaitMode) -> Self {
        Self {
            session,
            code,
            wait,
            form: OutputForm { raw: false, whole: false },
            is_private: false,
            filtered: BTreeSet::new(),
            announced: BTreeMap::new(),
            reports: BTreeMap::new(),
            printed_outputs: BTreeMap::new(),
            prefetched: BTreeMap::new(),
            result_cursors: BTreeMap::new(),
            waves: BTreeMap::new(),
            announced_wave: None,
            rollout: None,
            awaited: None,
        }
    }

    pub(crate) fn with_output_form(self, form: OutputForm) -> Self {
        Self { form, ..self }
    }

    pub(crate) fn filtered(self, filtered: BTreeSet<NodeId>) -> Self {
        Self { filtered, ..self }
    }

    fn follows_all(&self, only: &[String]) -> bool {
        only.is_empty() && self.filtered.is_empty()
    }

    /// Reports on the filtered nodes and those in `node_filter`, or on all if there are neither. Fails unless the job succeeded on each.
    pub(crate) async fn follow_and_report(mut self, node_filter: &[String]) -> Result<(), Failure> {
        let (mut last_online, started_at) = (BTreeMap::new(), Instant::now());
        loop {
            let polled_at = Instant::now();
            let view = self.wait_for_progress().await?;
            let poll_gap = ((polled_at - started_at) / 10).clamp(POLL_GAP_MIN, POLL_GAP_MAX)
                + POLL_GAP_PER_NODE * u32::try_from(view.nodes.len()).unwrap_or(0);
            let view = self.filter_nodes(view, node_filter)?;
            let (mut is_last, mut is_blocked) = (true, false);
            for node in &view.nodes {
                let seen = last_online.entry(node.node_id.clone()).or_insert(view.server_time);
                if node.waiting.is_none_or(|reason| {
                    matches!(reason, WaitReason::Unsigned | WaitReason::Wave | WaitReason::QueueFull)
                }) {
                    *seen = view.server_time;
                }
                let waits = self.wait.waits_for(node, view.server_time.since(*seen));
                if self.wave_containing(node).is_some_and(|wave| wave.state == WaveState::Waiting) {
                    // A node that we no longer wait for holds up the waves after it.
                    is_last &= !waits || is_blocked;
                } else {
                    is_last &= !waits;
                    is_blocked |= !waits && !node.stage.is_finished();
                }
            }
            let is_due = |node: &&NodeProgress| (is_last || node.stage.is_finished()) && !self.is_reported(node);
            let due: Vec<&NodeProgress> = view.nodes.iter().filter(is_due).collect();
            self.prefetch_results(&view, &due).await?;
            for node in due {
                self.report_node_result(&view, node).await?;
            }
            self.announce_wave(&view);
            if is_last {
                let retry = if self.follows_all(node_filter) { self.describe_retry() } else { None };
                return self.summarize_and_check_success(&view, retry.unwrap_or_default());
            }
            self.announce_node_changes(&view);
            sleep_until(polled_at + poll_gap).await;
        }
    }

    /// Compares the stage too, because a node can report a result after the order has expired.
    fn is_reported(&self, node: &NodeProgress) -> bool {
        let known = self.reports.get(&node.node_id).map(|report| &report.progress);
        known.is_some_and(|known| (known.stage, &known.summary) == (node.stage, &node.summary))
    }

    fn order_for(&self, view: &ProgressView, node: &NodeId) -> OrderId {
        self.waves.get(node).map_or(view.order, |(order, _)| *order)
    }

    /// Fetches new results in pages. Missing ones are fetched individually later, which also reports why.
    async fn prefetch_results(&mut self, view: &ProgressView, due: &[&NodeProgress]) -> Result<(), CallError> {
        if view.nodes.len() < PAGED_NODES_MIN {
            return Ok(());
        }
        let missing = due.iter().filter(|node| node.has_result && !self.prefetched.contains_key(&node.node_id));
        let orders: BTreeSet<OrderId> = missing.map(|node| self.order_for(view, &node.node_id)).collect();
        let open = view.nodes.iter().filter(|node| !self.is_reported(node));
        let open: BTreeSet<&NodeId> = open.map(|node| &node.node_id).collect();
        for order in orders {
            let (client, code) = (&self.session.client, order.verification_code());
            // Every page has a result, so no honest controller has more pages.
            for _ in 0..ORDER_NODES_MAX {
                let last = self.result_cursors.get(&order).copied().unwrap_or(0);
                let fetch = || client.fetch_page_after(PeopleCall::JobResults, &code, &last);
                let page: ResultsView = self.with_retries(fetch).await?;
                for ResultView { node_id, result, .. } in page.results {
                    if open.contains(&node_id) && self.order_for(view, &node_id) == order {
                        self.prefetched.insert(node_id, result);
                    }
                }
                self.result_cursors.insert(order, page.last);
                if !page.has_more || page.last <= last {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Waits for the order's next change. For a wave, the view holds the nodes of all waves, in order.
    async fn wait_for_progress(&mut self) -> Result<ProgressView, CallError> {
        let client = &self.session.client;
        let (code, known) =
            self.awaited.take().map_or_else(|| (self.code.clone(), None), |(code, version)| (code, Some(version)));
        let mut view = self.with_retries(|| client.fetch_order_progress(&code, known)).await?;
        if view.order.verification_code() != code {
            return Err(malformed_response("it reports on a different order"));
        }
        self.awaited = Some((code, view.version));
        if view.wave.is_none() {
            return Ok(view);
        }
        let rollout: RolloutView = self.with_retries(|| client.call(PeopleCall::Rollout, &self.code)).await?;
        let first_wave_with = |mode: WaitMode| {
            rollout.waves.iter().find(|wave| wave.nodes.iter().any(|node| mode.waits_for(node, Duration::ZERO)))
        };
        // A wave that only waits for offline nodes has no news, while those that run beside it do.
        let active = first_wave_with(WaitMode::Reachable).filter(|_| rollout.rules.all_at_once);
        let open = active.or_else(|| first_wave_with(WaitMode::All));
        self.awaited = open.map(|wave| (wave.order.verification_code(), wave.version));
        view.nodes.clear();
        self.rollout = Some(rollout.clone());
        for ProgressView { order, nodes, wave, .. } in rollout.waves {
            let wave = wave.ok_or_else(|| malformed_response("a wave without a number"))?;
            self.waves.extend(nodes.iter().map(|node| (node.node_id.clone(), (order, wave.clone()))));
            view.nodes.extend(nodes);
            if order.verification_code() == self.code {
                view.order = order;
            }
        }
        Ok(view)
    }

    fn wave_containing(&self, node: &NodeProgress) -> Option<&WaveView> {
        self.waves.get(&node.node_id).map(|(_, wave)| wave)
    }

    /// Announces when the first unfinished wave starts, or what it is waiting for.
    fn announce_wave(&mut self, view: &ProgressView) {
        if self.rollout.as_ref().is_some_and(|rollout| rollout.rules.all_at_once) {
            return;
        }
        let open = view
            .nodes
            .iter()
            .find(|node| !node.stage.is_finished())
            .and_then(|node| self.wave_containing(node))
            .cloned();
        if let Some(wave) = open.as_ref().filter(|_| open != self.announced_wave) {
            let news = wave.why.as_ref().map_or_else(|| " has started.".to_owned(), |why| format!(": {}", escape(why)));
            print_note(&format!("Wave {} of {}{news}", wave.number, wave.of));
        }
        self.announced_wave = open;
    }

    /// Retries a call while the controller is down.
    async fn with_retries<T, F: Future<Output = Result<T, CallError>>>(
        &self,
        call: impl Fn() -> F,
    ) -> Result<T, CallError> {
        let mut deadline = None;
        loop {
            let error = match call().await {
                Err(error) if self.wait != WaitMode::Never && is_temporary(&error) => error,
                answer => return answer,
            };
            let deadline = deadline.get_or_insert_with(|| {
                print_note(&format!("Lost the connection: {error}. The job is not affected. Retrying for 10 min."));
                Instant::now() + OUTAGE_MAX
            });
            if Instant::now() >= *deadline {
                return Err(error);
            }
            sleep(RETRY_GAP).await;
        }
    }

    fn filter_nodes(&self, mut view: ProgressView, node_filter: &[String]) -> Result<ProgressView, Failure> {
        let is = |node: &NodeProgress, text: &str| {
            node.display_name() == text || node.node_id.as_str() == text || matches_node_code(&node.node_id, text)
        };
        if let Some(text) = node_filter.iter().find(|text| !view.nodes.iter().any(|node| is(node, text))) {
            return Err(FollowError::NotNamed(self.code.clone(), text.clone()).into());
        }
        view.nodes.retain(|node| {
            self.follows_all(node_filter)
                || self.filtered.contains(&node.node_id)
                || node_filter.iter().any(|text| is(node, text))
        });
        match view.nodes.len() {
            0 if !self.filtered.is_empty() => {
                Err(FollowError::NotNamed(self.code.clone(), "any node that matches".to_owned()).into())
            }
            0 => Err(FollowError::NoNodes(self.code.clone()).into()),
            2.. if self.form.raw => Err(FollowError::RawNeedsOne.into()),
            _ => Ok(view),
        }
    }

    /// Announces changes on unfinished nodes. Nodes with the same change share a line.
    fn announce_node_changes(&mut self, view: &ProgressView) {
        let mut news: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for node in view.nodes.iter().filter(|node| !node.stage.is_finished()) {
            let line = match node.waiting {
                Some(WaitReason::Wave) => continue,
                Some(WaitReason::Unsigned) => {
                    let release = release_option(view.kind);
                    format!("waiting for another signature; an owner must run: luciactl sign {}{release}", self.code)
                }
                _ => format!("{}{}", node.stage.label(), parenthesized_suffix(&view.describe_node_progress(node))),
            };
            if self.announced.insert(node.node_id.clone(), line.clone()).as_ref() != Some(&line) {
                news.entry(line).or_default().push(node.display_name());
            }
        }
        for (line, names) in news {
            print_note(&format!("{}: {line}", abbreviated_list(names, self.session.out.wide).unwrap_or_default()));
        }
    }

    /// Fetches the output of a finished job, or of a running script so far, or else the reason it is unavailable.
    async fn fetch_job_output(
        &mut self,
        view: &ProgressView,
        node: &NodeProgress,
    ) -> Result<Result<JobProduct, String>, CallError> {
        let (client, id, is_script) = (&self.session.client, &node.node_id, view.kind == OrderKind::Exec);
        let order = self.order_for(view, id);
        if node.has_result
            && let Some(result) = self.prefetched.remove(id)
        {
            return Ok(self.decrypt_result(view.kind, order, result));
        }
        let output = match node.stage {
            _ if node.has_result => {
                let code = &order.verification_code();
                match self.with_retries(|| client.fetch_order_result(code, id)).await {
                    Ok(found) => return Ok(self.decrypt_result(view.kind, order, found.result)),
                    Err(error) => Err(error),
                }
            }
            _ if is_script && node.summary.is_some() => {
                return Ok(Err("it never arrived, or the controller no longer keeps it".to_owned()));
            }
            NodeStage::Running if is_script && node.waiting.is_none() => {
                let answer: Result<QueryView, _> =
                    client.post(PeopleCall::Ask, id, &QueryForm::exec_status(&order)).await;
                answer.map(|answer| (answer.exec_status.map(|status| status.output).unwrap_or_default(), None))
            }
            _ => Ok(JobProduct::default()),
        };
        match output {
            Err(refusal @ CallError::Refused(_)) => Ok(Err(refusal.to_string())),
            output => output.map(Ok),
        }
    }

    fn decrypt_result(&mut self, kind: OrderKind, order: OrderId, result: JobResult) -> Result<JobProduct, String> {
        let Some(sealed) = result.log.as_ref().filter(|_| kind == OrderKind::Exec) else {
            return Ok((self.output_with_log(&result), result.updates));
        };
        self.is_private = true;
        let key = self.session.client.identity().and_then(|me| encryption::load_own_key(me).ok()?);
        let output = key.and_then(|key| JobOutput::unseal(sealed, order, &key));
        Ok((output.ok_or("it is encrypted for the owners' logins that existed when the order was signed")?, None))
    }

    /// Returns a job's output, and after it what the node has encrypted for the owners.
    fn output_with_log(&self, result: &JobResult) -> JobOutput {
        let Some(log) = &result.log else { return result.output.clone() };
        let text = self.session.client.identity().and_then(|me| log.unseal(&encryption::load_own_key(me).ok()??));
        let elsewhere =
            b"Compose's messages are encrypted for the owners' logins that existed when the order was signed.\n";
        let mut output = OutputBuffer::default();
        output.push(&result.output.unescaped_bytes());
        output.push(text.as_ref().map_or(elsewhere.as_slice(), |text| text.as_slice()));
        output.snapshot()
    }

    /// Fetches from the node the output of which a result has the start and the end, or says why that is not possible.
    async fn fetch_whole_output(&self, order: OrderId, node: &NodeId, cut: &JobOutput) -> Result<Vec<u8>, String> {
        if cut.total_bytes() > WHOLE_OUTPUT_MAX as u64 {
            return Err("it is over 16 MiB".to_owned());
        }
        let mut whole = Vec::new();
        while (whole.len() as u64) < cut.total_bytes() {
            let ask = ExecStatus { order, offset: whole.len().try_into().ok() };
            let chunk =
                self.session.client.query_node(node, QueryKind::ExecStatus, &ask, |view| view.exec_status?.chunk);
            let chunk = chunk.await.map_err(|error| error.to_string())?;
            whole.extend_from_slice(&chunk);
            if chunk.len() < OUTPUT_CHUNK_MAX {
                break;
            }
        }
        if cut.is_cut_from(&whole) { Ok(whole) } else { Err("the node's copy does not match its result".to_owned()) }
    }

    async fn report_node_result(&mut self, view: &ProgressView, node: &NodeProgress) -> Result<(), Failure> {
        let (out, status, verdict, output) =
            (self.session.out, node.stage.label(), node.stage.verdict(), self.fetch_job_output(view, node).await?);
        let (mut bytes, mut omitted_bytes) =
            output.as_ref().map(|(output, _)| (output.unescaped_bytes(), output.omitted_bytes)).unwrap_or_default();
        let mut advice = String::new();
        if let Ok((cut, _)) = &output
            && omitted_bytes > 0
            && node.has_result
            && view.kind == OrderKind::Exec
            && !self.is_private
        {
            if self.form.raw || self.form.whole {
                match self.fetch_whole_output(self.order_for(view, &node.node_id), &node.node_id, cut).await {
                    Ok(whole) => (bytes, omitted_bytes) = (whole, 0),
                    Err(why) => print_note(&format!("{}: cannot fetch the whole output: {why}", node.display_name())),
                }
            } else if cut.total_bytes() <= WHOLE_OUTPUT_MAX as u64 {
                advice = format!(" To fetch them: luciactl orders result {} --whole", self.code);
            }
        }
        let report = JobNodeReport {
            progress: node.clone(),
            status,
            output: escape_output(&bytes),
            omitted_bytes,
            updates: output.as_ref().ok().and_then(|(_, updates)| updates.clone()),
            wave: self.wave_containing(node).map(|wave| wave.number),
            output_error: output.as_ref().err().cloned(),
        };
        if self.form.raw {
            output.map_err(FollowError::NoOutput)?;
            write_stdout(&bytes)?;
            if report.omitted_bytes > 0 {
                let is_running = node.stage == NodeStage::Running;
                return Err(if is_running {
                    FollowError::OutputUnfinished
                } else {
                    FollowError::OutputCut(report.omitted_bytes)
                }
                .into());
            }
        } else if !out.json {
            let tone = match verdict {
                JobVerdict::Succeeded => Tone::Good,
                JobVerdict::Pending => Tone::Attention,
                JobVerdict::Failed | JobVerdict::NotDone => Tone::Bad,
            };
            let mut text = format!(
                "{}: {}{}\n",
                node.display_name(),
                colorize(status, tone, out.screen),
                parenthesized_suffix(&view.describe_node_progress(node))
            );
            let label = if verdict == JobVerdict::Succeeded { "note" } else { "reason" };
            text.extend(node.reported_end_reason().map(|reason| format!("  {label}: {reason}\n")));
            text.extend(report.updates.as_deref().map(|result| format_update_facts(&install_result_sections(result))));
            if let Some(other) = self.find_equal_output(view.kind, node, &report.output) {
                text += &format!("  The same output as {other}.\n");
            } else if report.updates.is_none() || verdict != JobVerdict::Succeeded {
                // The margin keeps one node's output from passing for the result of another.
                text.extend(report.output.lines().map(|line| format!("  | {line}\n")));
            }
            text.extend(report.output_error.iter().map(|why| format!("  Output not available: {why}\n")));
            write_stdout(text.as_bytes())?;
        }
        if report.omitted_bytes > 0 && (out.json || report.updates.is_none() || verdict != JobVerdict::Succeeded) {
            print_note(&format!(
                "{}: {} of the output were left out.{advice}",
                node.display_name(),
                pluralize(report.omitted_bytes, "byte")
            ));
        }
        self.reports.insert(node.node_id.clone(), report);
        Ok(())
    }

    /// Returns the name of another node under which this output of a script was printed, or remembers it for this one.
    fn find_equal_output(&mut self, kind: OrderKind, node: &NodeProgress, output: &str) -> Option<String> {
        if kind != OrderKind::Exec || output.is_empty() {
            return None;
        }
        let first = self.printed_outputs.entry(Digest::of(output.as_bytes())).or_insert_with(|| node.node_id.clone());
        Some(self.reports.get(first).filter(|_| *first != node.node_id)?.progress.display_name())
    }

    fn describe_retry(&self) -> Option<String> {
        let remaining = pluralize(self.rollout.as_ref()?.retry_plan()?.nodes.len() as u64, "node");
        let kind = self.rollout.as_ref()?.waves.first()?.kind;
        if !kind.can_retry() {
            return self.rollout.as_ref()?.describe_manual_retry();
        }
        let retry =
            format!("To retry the remaining {remaining}: luciactl orders retry {}{}", self.code, release_option(kind));
        let fixed = "\nTo roll out a fixed release instead, run luciactl agents update with its directory.";
        Some(if kind == OrderKind::UpdateAgent { retry + fixed } else { retry })
    }

    fn summarize_and_check_success(self, view: &ProgressView, retry_hint: String) -> Result<(), Failure> {
        let skipped = view.nodes.iter().find(|node| node.stage == NodeStage::Skipped);
        let stopped = skipped.and_then(|node| self.wave_containing(node)?.why.as_deref()).map(escape);
        if !self.form.raw {
            let nodes: Vec<_> = view.nodes.iter().filter_map(|node| self.reports.get(&node.node_id)).collect();
            let tally = if nodes.len() > 1 {
                format!("\n{} nodes: {}\n", nodes.len(), view.describe_state_counts())
            } else {
                String::new()
            };
            self.session.out.print(
                &JobReport { code: &self.code, order: view.order, kind: view.kind, nodes, stopped: stopped.as_ref() },
                || tally,
            )?;
        }
        if let Some(why) = stopped {
            // The nodes' own lines may have scrolled away long ago.
            let failed = view.nodes.iter().filter(|node| node.stage.verdict() != JobVerdict::Succeeded);
            let reasons =
                failed.filter_map(|node| Some(format!("\n{}: {}", node.display_name(), node.reported_end_reason()?)));
            return Err(FollowError::Stopped(why + &reasons.take(REASONS_MAX).collect::<String>(), retry_hint).into());
        }
        let with = |verdict| {
            abbreviated_list(
                view.nodes.iter().filter(|node| node.stage.verdict() == verdict).map(NodeProgress::display_name),
                false,
            )
        };
        let mut not_done = view.nodes.iter().filter(|node| node.stage.verdict() == JobVerdict::NotDone);
        let are_all_lost = not_done.all(|node| node.stage == NodeStage::Lost);
        match (with(JobVerdict::Pending), with(JobVerdict::NotDone), with(JobVerdict::Failed)) {
            (Some(nodes), ..) => Err(FollowError::Pending(self.code, nodes).into()),
            (None, Some(nodes), _) if are_all_lost => Err(FollowError::Lost(nodes, retry_hint).into()),
            (None, Some(nodes), _) => Err(FollowError::NotDone(nodes, retry_hint).into()),
            (None, None, Some(nodes)) => Err(FollowError::Failed(nodes, retry_hint).into()),
            (None, None, None) => Ok(()),
        }
    }
}

pub(crate) fn is_temporary(error: &CallError) -> bool {
    error.exit_status() == UNAVAILABLE
        || matches!(
            error.refusal_code(),
            Some(Code::Busy | Code::NodeUnreachable | Code::ChallengeRefused | Code::TooManyRequests)
        )
}

fn parenthesized_suffix(details: &str) -> String {
    if details.is_empty() { String::new() } else { format!(" ({details})") }
}
