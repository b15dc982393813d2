//! The options that `updates install` and `reboot` share: the scripts around the change, and the health gate.

use std::path::PathBuf;

use clap::Args;
use lucia_people::api::agents::AgentLine;
use lucia_proto::base::glob::{GLOBS_MAX, Glob, Globs};
use lucia_proto::base::limits::{ORDER_BODY_MAX, SCRIPT_MAX};
use lucia_proto::base::text::format_bytes;
use lucia_proto::orders::{Body, RunSteps, Script, StepScript, parse_script_seconds};

use crate::commands::scripts::{self, ScriptError};
use crate::orders::follow::NOT_DONE;
use crate::orders::job_targets::JobTargets;
use crate::output::print_note;
use crate::output::text::abbreviated_list;
use crate::problem::{Failure, USAGE, problems};
use crate::select::registered::fetch_rows;
use crate::session::Session;

const STEPS: &str = "Scripts and health";

problems! {
    /// Why a run was not ordered, or not for all nodes.
    enum StepsError {
        TooManyPatterns(option: &'static str) = "", USAGE, ["{option} takes at most {GLOBS_MAX} names"], ["use a pattern, such as 'lib*'"];
        Script(option: &'static str, why: String) = "script_invalid", USAGE, ["{option}: {why}"];
        TooLarge(bytes: usize) = "order_too_large", USAGE,
            ["nothing was ordered: the order has {}, and the limit is {}.", format_bytes(*bytes as u64), format_bytes(ORDER_BODY_MAX as u64)],
            ["Shorten its scripts or arguments. For a long list of packages, choose the nodes of one release at a time, or sign no list with --latest."];
        OldAgents(nodes: String) = "nodes_left_out", NOT_DONE, ["these nodes were left out, because their agent is too old: {nodes}"],
            ["update it with luciactl agents update, and run this command again"];
    }
}

// A doc comment here would become the help of each command that has these.
#[derive(Debug, Args)]
pub(in crate::commands) struct StepOptions {
    /// Run this script first, for example to drain the node. If it fails, nothing is changed.
    #[arg(long, value_name = "FILE", help_heading = STEPS)]
    before: Option<PathBuf>,
    /// Afterwards, repeat this script until it succeeds. If it never does, the job fails.
    #[arg(long, value_name = "FILE", help_heading = STEPS)]
    check: Option<PathBuf>,
    /// Run this script last, for example to undrain the node. A node that is not healthy skips it.
    #[arg(long, value_name = "FILE", help_heading = STEPS)]
    after: Option<PathBuf>,
    /// How long each script may take, and the wait for the node's health [default: 5m].
    #[arg(long, value_name = "DURATION", value_parser = parse_script_seconds, help_heading = STEPS)]
    timeout: Option<u32>,
    /// Units, containers or stacks that may be down afterwards, separated by commas. * stands for any characters.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', help_heading = STEPS)]
    ignore_unhealthy: Vec<Glob>,
}

impl StepOptions {
    /// Reads the scripts.
    pub(in crate::commands) fn to_steps(&self) -> Result<Box<RunSteps>, Failure> {
        let parse = |file: &PathBuf| {
            let text = scripts::read_script(file, SCRIPT_MAX)?;
            let script = Script::new(text.as_bytes()).map_err(ScriptError::Invalid)?;
            Ok::<_, Failure>(StepScript { interpreter: scripts::choose_interpreter(&text, None)?, script })
        };
        let read = |option, file: &Option<PathBuf>| {
            file.as_ref().map(parse).transpose().map_err(|failure| {
                let why = failure.downcast_ref::<ScriptError>().map_or_else(|| failure.message(), ToString::to_string);
                StepsError::Script(option, why)
            })
        };
        Ok(Box::new(RunSteps {
            before: read("--before", &self.before)?,
            check: read("--check", &self.check)?,
            after: read("--after", &self.after)?,
            timeout_seconds: self.timeout,
            ignore_unhealthy: bounded_globs("--ignore-unhealthy", &self.ignore_unhealthy)?,
        }))
    }
}

pub(in crate::commands) fn bounded_globs(option: &'static str, globs: &[Glob]) -> Result<Globs, Failure> {
    if globs.len() > GLOBS_MAX {
        Err(StepsError::TooManyPatterns(option).into())
    } else {
        Ok(globs.iter().cloned().collect())
    }
}

/// Fails with advice if a body is too long for an order.
pub(in crate::commands) fn require_fit(body: &Body) -> Result<(), Failure> {
    let bytes = body.to_text().map_or(0, |text| text.len());
    if bytes > ORDER_BODY_MAX { Err(StepsError::TooLarge(bytes).into()) } else { Ok(()) }
}

/// The chosen nodes that could not read the order. In a wave they would stop the rollout.
#[derive(Default)]
pub(in crate::commands) struct OldAgents(Option<String>);

impl OldAgents {
    /// Leaves out those that lack `feature`, and names them. `alternative` says what they could do instead. Fails if no node is left.
    pub(in crate::commands) async fn leave_out(
        session: &Session,
        targets: &mut JobTargets<'_>,
        feature: &str,
        alternative: &str,
    ) -> Result<Self, Failure> {
        let mut agents: Vec<AgentLine> = fetch_rows(&session.client, targets.register()?, targets.ids()).await?;
        agents.retain(|agent| agent.lacks(feature));
        agents.iter().for_each(|agent| targets.leave_out(&agent.node_id));
        let old = Self(abbreviated_list(agents.iter().map(|agent| &agent.hostname), session.out.wide));
        if let Some(names) = &old.0 {
            print_note(&format!(
                "Skipping {names}: the agent is too old for this order. Update it with luciactl agents update, or {alternative}."
            ));
        }
        if targets.count() == 0 { old.require_none().map(|()| Self::default()) } else { Ok(old) }
    }

    /// Fails if any node was left out.
    pub(in crate::commands) fn require_none(self) -> Result<(), Failure> {
        self.0.map_or(Ok(()), |names| Err(StepsError::OldAgents(names).into()))
    }
}
