//! `exec`, `reboot`, `restart`, `stop` and `result`: jobs that nodes run on an owner's order.

mod inputs;
pub(super) mod steps;

use std::collections::BTreeSet;
use std::path::Path;

use clap::{Arg, Args};
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::jobs::ProgressView;
use lucia_people::api::owner_api::DraftView;
use lucia_people::api::scripts::{ScriptName, ScriptView};
use lucia_people::api::waves::{RolloutView, WaveState};
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{ORDER_LIFETIME_MAX, SCRIPT_FILE_MAX, SCRIPT_MEMORY_MIB};
use lucia_proto::base::names::BadAccountName;
use lucia_proto::base::text::{escape, pluralize};
use lucia_proto::node::updates::PATCH_RUNS;
use lucia_proto::orders::{
    Body, Draft, Exec, ExecStop, Interpreter, OrderBody as _, OrderCode, OrderId, OrderKind, Restart, RestartService,
    SCRIPT_INPUTS, ServiceName, parse_script_seconds, script_text,
};
use lucia_proto::owners::rules::RuleSubject;
use lucia_proto::owners::schedules::ScheduleName;
use lucia_proto::pki::key::VerificationCode;
use serde::Serialize;

use self::inputs::{CheckedInputs, InputOptions, name_script};
use self::steps::{OldAgents, StepOptions, require_fit};
use super::scripts::{self, ScriptError};
use crate::client::OwnerIdentity;
use crate::orders::confirmed::Confirmations;
use crate::orders::follow::{JobFollower, OutputForm, WaitMode};
use crate::orders::job_targets::{JobOptions, JobTargets};
use crate::orders::schedule::submit_or_schedule;
use crate::orders::sign::{self, SignError};
use crate::orders::timetable::ScheduleOptions;
use crate::orders::{order, rollout};
use crate::output::print_note;
use crate::problem::{FAILED, Failure, NOT_FOUND, USAGE, problems};
use crate::select::prefix::IdPrefix;
use crate::select::{NodeChoice, Selection, single_list};
use crate::session::{Invocation, Session};
use crate::trust;

problems! {
    /// Why no job was ordered or stopped.
    enum JobOrderError {
        User(why: BadAccountName) = "", USAGE, ["invalid --user: expected {why}"];
        Incomplete = "", USAGE, ["exec needs nodes and one script"],
            ["Name the nodes, as in web-1,web-2, or use --label or --all; next to --label, names need --node. Then give a file, -c 'COMMAND' in quotes, or --script NAME."];
        RawNeedsOne = "", USAGE, ["--raw writes the output of a single node"], ["name one node, or use --whole"];
        NoScriptFile(file: String) = "not_found", NOT_FOUND, ["there is no script file \"{}\" on this computer", escape(file)],
            ["to run a command on the nodes, give it with -c"];
        ASchedule(name: ScheduleName) = "not_a_script", FAILED, ["that order is about the schedule {name}"],
            ["to end it: luciactl schedules cancel {name}. For the codes of its runs: luciactl schedules show {name}"];
        NotAScript(code: VerificationCode, kind: OrderKind) = "not_a_script", FAILED,
            ["cannot stop order {code} ({}): only scripts can be stopped", kind.as_str()],
            ["if it has waves, cancel those that have not started: luciactl orders cancel {code}{}",
                if *kind == OrderKind::Stack { ". To end a failing deploy, run luciactl stack rollback NAME, or stack stop NAME if it is the first" } else { "" }];
        Unsigned(code: VerificationCode) = "order_unsigned", FAILED, ["nothing was signed: no current owner has signed order {code}."],
            ["To discard a draft, run luciactl orders drop {code}. To stop the script of a removed owner, run this on a terminal without --yes."];
        NotRunningOn(code: VerificationCode, node: String) = "not_found", NOT_FOUND, ["order {code} is not under way on {}.", escape(node)],
            ["See luciactl orders result {code}. To keep a later wave from starting: luciactl orders cancel {code}"];
        NoRunningWave(code: VerificationCode) = "not_running", FAILED, ["nothing to stop: no wave of rollout {code} is running."],
            ["To cancel those that have not started: luciactl orders cancel {code}"];
        NoNodes(code: VerificationCode) = "not_found", NOT_FOUND, ["nothing to stop: the nodes of order {code} have been removed"];
    }
}

#[derive(Debug, Args)]
#[group(multiple = false)]
struct ScriptSource {
    /// Run a saved script.
    #[arg(long, value_name = "NAME")]
    script: Option<ScriptName>,
    /// Run this command.
    #[arg(long, short)]
    command: Option<String>,
}

/// Run a script on nodes and show their output.
///
/// You read the whole script and the list of nodes before you sign. Ctrl-C stops watching, not the script: use orders
/// result to come back, or orders stop to end it.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl exec web-1 -c uptime
  luciactl exec web-1,web-2 cleanup.sh
  luciactl exec --all -c uptime
  luciactl exec --label role=db --user postgres --timeout 15m --memory 4G --script vacuum
  luciactl exec 'web-*' rotate.sh --secret-env TOKEN --env REGION=eu -- --force now
  luciactl exec --label env!=prod --private report.sh
  luciactl exec --all --first 1 --then 25% migrate.sh
  luciactl exec db-1 backup.sh --every 02:30 --name nightly-dump

Exit codes:
  0  the script succeeded on every node
  1  it failed on a node
  2  a node has not run it, or its result is unknown
  64 or more: nothing ran, or luciactl lost the controller. See luciactl --help.")]
#[command(
    override_usage = "luciactl exec [OPTIONS] <NODES|--node NODE|--label KEY=VALUE|--all> <FILE|-c COMMAND|--script NAME> [-- ARGUMENTS]",
    mut_arg("all", |all| all.conflicts_with("node")),
    mut_arg("raw", |raw| raw.conflicts_with_all(["all", "label", "no_wait", "every"])),
    mut_arg("nodes", |nodes| nodes.value_name("NODES FILE").help(
        "The nodes or patterns, separated by commas. Then the script's file, or - for standard input, of at most 1 MiB"
    )),
    // A changed argument moves to the end, where this one must be.
    mut_arg("arguments", std::convert::identity)
)]
pub(crate) struct ExecArgs {
    #[command(flatten)]
    source: ScriptSource,
    #[command(flatten)]
    options: JobOptions,
    /// sh, bash or python3. The default comes from the #! line, or is sh.
    #[arg(long, value_name = "PROGRAM", value_parser = scripts::parse_interpreter)]
    interpreter: Option<Interpreter>,
    /// The local account to run it as.
    #[arg(long, value_name = "ACCOUNT", default_value = "root")]
    user: String,
    /// End the script after this time, such as 90 (seconds), 20m or 2h. The node's policy must allow more than 30m.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_script_seconds)]
    timeout: u32,
    /// The memory that the script may use, such as 256M or 4G [default: 1G].
    #[arg(long, value_name = "SIZE", value_parser = parse_memory_mib)]
    memory: Option<u32>,
    #[command(flatten)]
    inputs: InputOptions,
    #[command(flatten)]
    form: OutputForm,
    #[command(flatten)]
    schedule: ScheduleOptions,
}

fn parse_memory_mib(text: &str) -> Result<u32, &'static str> {
    let text = text.to_ascii_uppercase();
    let size = text.strip_suffix("IB").or_else(|| text.strip_suffix('B')).unwrap_or(&text);
    let in_unit = |(unit, mib): (char, u32)| size.strip_suffix(unit)?.parse::<u32>().ok()?.checked_mul(mib);
    let mib = [('M', 1), ('G', 1024)].into_iter().find_map(in_unit);
    mib.filter(|mib| SCRIPT_MEMORY_MIB.contains(mib)).ok_or("expected 16M to 1024G, for example 256M or 4G")
}

impl ExecArgs {
    /// Without `-c` and `--script`, the last positional argument is the script's file and not a node.
    fn take_script_file_from_positionals(mut self) -> Result<Self, JobOrderError> {
        let choice = &mut self.options.nodes;
        if self.source.script.is_none() && self.source.command.is_none() {
            self.options.script_file = Some(choice.nodes.pop().ok_or(JobOrderError::Incomplete)?.into());
        }
        if self.form.raw && (choice.node_names().len() > 1 || choice.has_filter()) {
            return Err(JobOrderError::RawNeedsOne);
        }
        // A further word is more likely a second script, or part of an unquoted command, than another node.
        if choice.is_empty() || choice.has_surplus() { Err(JobOrderError::Incomplete) } else { Ok(self) }
    }
}

pub(super) async fn exec_script(invocation: &Invocation, args: ExecArgs) -> Result<(), Failure> {
    let args = args.take_script_file_from_positionals()?;
    let inputs = args.inputs.read(args.schedule.every.is_some())?;
    let session = &Session::open(invocation).await?;
    let (draft, old_agents) = submit_script(session, &args, inputs).await.map_err(Failure::mark_not_run)?;
    if let Some(draft) = draft {
        watch_job_in_form(session, &draft, args.options.no_wait, args.form).await?;
    }
    old_agents.require_none()
}

/// Returns whether the worker has signed this version of a script under this name, so that the controller cannot have swapped it.
async fn is_named_in_rules(
    session: &Session,
    me: &OwnerIdentity,
    name: &ScriptName,
    (interpreter, sha256): (Interpreter, Digest),
) -> Result<bool, Failure> {
    let (trust, script) = (trust::fetch(&session.client, me).await?, format!("{interpreter}:{sha256}"));
    let mut permissions = trust.roster.owner(me.id()).into_iter().flat_map(|it| &it.rules).flat_map(|rule| &rule.allow);
    Ok(permissions.any(|permission| permission.script() == Some((name.as_str(), &script))))
}

async fn submit_script(
    session: &Session,
    args: &ExecArgs,
    inputs: CheckedInputs,
) -> Result<(Option<Draft>, OldAgents), Failure> {
    let (me, ExecArgs { source, options, .. }) = (session.require_owner("running a script")?, args);
    let account = (args.user != "root").then(|| args.user.parse()).transpose().map_err(JobOrderError::User)?;
    let (mut interpreter, mut unconfirmed, mut warning) = (args.interpreter, None, String::new());
    let script = if let Some(name) = &source.script {
        let saved: ScriptView = session.client.call(PeopleCall::Script, name).await?;
        let version = (*interpreter.get_or_insert(saved.line.interpreter), saved.script.sha256());
        let known = Confirmations::load(me)?.scripts.remove(name);
        if known != Some(version) && !is_named_in_rules(session, me, name, version).await? {
            if options.yes {
                return Err(ScriptError::Unconfirmed(name.clone()).into());
            }
            let news = if known.is_some() { "has CHANGED since you last used it" } else { "has not been used before" };
            warning = format!("The saved script {name} {news} on this computer. Read it above.");
            unconfirmed = Some((name.clone(), version));
        }
        saved.script.as_str().to_owned()
    } else if let Some(file) = &options.script_file {
        if file != Path::new("-") && matches!(file.try_exists(), Ok(false)) {
            return Err(JobOrderError::NoScriptFile(file.display().to_string()).into());
        }
        scripts::read_script(file, SCRIPT_FILE_MAX)?
    } else {
        let command = source.command.as_deref().unwrap_or_default();
        script_text(command.as_bytes(), SCRIPT_FILE_MAX).map_err(ScriptError::Invalid)?.to_owned()
    };
    let interpreter = scripts::choose_interpreter(&script, interpreter)?;
    let mut targets = JobTargets::choose(session, me, options, OrderKind::Exec).await?;
    let old_agents = if inputs.are_any() && args.schedule.every.is_none() {
        let alternative = "give it a script without arguments, variables and --private";
        OldAgents::leave_out(session, &mut targets, SCRIPT_INPUTS, alternative).await?
    } else {
        OldAgents::default()
    };
    let mut exec = Exec {
        interpreter,
        script: name_script(me, &script),
        timeout_seconds: args.timeout,
        memory_mib: args.memory,
        account,
        inputs: inputs.inputs.clone(),
    };
    inputs.encrypt(&session.client, me, &targets, &mut exec, &script).await?;
    let body = Body::Exec(exec);
    require_fit(&body)?;
    let draft = submit_or_schedule(session, me, &targets, &args.schedule, &body, &warning).await?;
    if unconfirmed.is_some() {
        Confirmations::update(me, |confirmed| confirmed.scripts.extend(unconfirmed));
    }
    Ok((draft, old_agents))
}

/// Reboot nodes, and wait until they are back.
///
/// One node reboots first, and then the others together. The job fails if a unit, container or stack that was healthy
/// before is not afterwards. The exit codes are those of exec.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl reboot web-1
  luciactl reboot web-1,web-2 --anyway
  luciactl reboot --label role=build --every 'Sun 04:00' --name sunday
  luciactl reboot --label role=web --then 1 --before drain.sh --check health.sh --after undrain.sh")]
#[command(mut_group("NodeChoice", |nodes| nodes.required(true)), mut_arg("all", |all| all.conflicts_with_all(["nodes", "node"])))]
#[command(mut_arg("nodes", single_list))]
pub(crate) struct RebootArgs {
    #[command(flatten)]
    options: JobOptions,
    /// Reboot even while apt or another job is running, or a program blocks shutdowns.
    #[arg(long)]
    anyway: bool,
    #[command(flatten)]
    steps: StepOptions,
    #[command(flatten)]
    schedule: ScheduleOptions,
}

/// Restart a service on nodes, and wait until that is done.
///
/// Without --service it reboots them, as luciactl reboot does. One node goes first, and then the others together.
/// The job fails if a unit, container or stack that was healthy before is not afterwards. The exit codes are those of exec.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl restart web-1 --service nginx
  luciactl restart --label role=web --service nginx --then 1")]
#[command(mut_group("NodeChoice", |nodes| nodes.required(true)), mut_arg("all", |all| all.conflicts_with_all(["nodes", "node"])))]
// A further word is more likely a service without --service than another node to reboot.
#[command(mut_arg("nodes", single_list))]
pub(crate) struct RestartArgs {
    #[command(flatten)]
    options: JobOptions,
    /// Restart this systemd service instead of rebooting.
    #[arg(long, value_name = "NAME", value_parser = parse_service, conflicts_with = "StepOptions")]
    service: Option<ServiceName>,
    /// Reboot even while apt or another job is running, or a program blocks shutdowns.
    #[arg(long, conflicts_with = "service")]
    anyway: bool,
    #[command(flatten)]
    steps: StepOptions,
    #[command(flatten)]
    schedule: ScheduleOptions,
}

pub(super) fn parse_service(text: &str) -> Result<ServiceName, String> {
    let name = format!("{}.service", text.strip_suffix(".service").unwrap_or(text));
    match name.parse::<ServiceName>().map_err(|error| error.to_string())? {
        service if service.is_agent_unit() => {
            Err("the agent cannot restart itself or its jobs; use luciactl exec for that".to_owned())
        }
        service => Ok(service),
    }
}

pub(super) async fn reboot_nodes(session: &Session, args: RebootArgs) -> Result<(), Failure> {
    let (draft, old_agents) = submit_reboot(session, &args).await.map_err(Failure::mark_not_run)?;
    watch_orders(session, draft.as_slice(), args.options.no_wait).await?;
    old_agents.require_none()
}

async fn submit_reboot(session: &Session, args: &RebootArgs) -> Result<(Option<Draft>, OldAgents), Failure> {
    let (me, order) =
        (session.require_owner("rebooting")?, Restart { anyway: args.anyway, steps: args.steps.to_steps()? });
    let mut targets = JobTargets::choose(session, me, &args.options, OrderKind::Restart).await?;
    let old_agents = if order.steps.is_default() || args.schedule.every.is_some() {
        OldAgents::default()
    } else {
        OldAgents::leave_out(session, &mut targets, PATCH_RUNS, "reboot it without the options for scripts and health")
            .await?
    };
    let body = Body::Restart(order);
    require_fit(&body)?;
    let warning = if targets.is_all_at_once() { "All nodes reboot at the same time." } else { "" };
    Ok((submit_or_schedule(session, me, &targets, &args.schedule, &body, warning).await?, old_agents))
}

pub(super) async fn restart_service(session: &Session, args: RestartArgs) -> Result<(), Failure> {
    let RestartArgs { options, service, anyway, steps, schedule } = args;
    let Some(service) = service else {
        return reboot_nodes(session, RebootArgs { options, anyway, steps, schedule }).await;
    };
    let (me, body) = (session.require_owner("restarting")?, Body::RestartService(RestartService { service }));
    let draft = submit_job(session, me, &options, &schedule, &body, "").await.map_err(Failure::mark_not_run)?;
    watch_orders(session, draft.as_slice(), options.no_wait).await
}

/// Chooses the nodes, and then does as [`submit_or_schedule`].
async fn submit_job(
    session: &Session,
    me: &OwnerIdentity,
    options: &JobOptions,
    schedule: &ScheduleOptions,
    body: &Body,
    warning: &str,
) -> Result<Option<Draft>, Failure> {
    let targets = JobTargets::choose(session, me, options, body.kind()).await?;
    submit_or_schedule(session, me, &targets, schedule, body, warning).await
}

/// What `--no-wait` prints.
#[derive(Serialize)]
struct OrderReceipt {
    code: VerificationCode,
    order: OrderId,
}

pub(super) async fn watch_job(session: &Session, draft: &Draft, no_wait: bool) -> Result<(), Failure> {
    watch_job_in_form(session, draft, no_wait, OutputForm::default()).await
}

async fn watch_job_in_form(session: &Session, draft: &Draft, no_wait: bool, form: OutputForm) -> Result<(), Failure> {
    let order = OrderId::from_head_json(&draft.head_json);
    let code = order.verification_code();
    if no_wait {
        return session.out.print(&OrderReceipt { code: code.clone(), order }, || format!("{code}\n"));
    }
    let is_kind = |kind| draft.parse().is_ok_and(|read| read.head().kind == kind);
    if is_kind(OrderKind::UpdateAgent) {
        print_note("Each node tries the new agent for 3 to 10 minutes, and needs the controller meanwhile.");
    }
    let may_stop = is_kind(OrderKind::Exec)
        && session.client.identity().and_then(|me| Some((me.trust()?, me.id()))).is_none_or(|(trust, id)| {
            let rights = trust.roster.owner(id).map(|person| trust.rights_of(person));
            rights.is_none_or(|rights| rights.may_sign(OrderKind::ExecStop, RuleSubject::Every, None))
        });
    let stop = may_stop.then(|| format!(" To stop the script: luciactl orders stop {code}"));
    print_note(&format!("Ctrl-C only stops watching.{}\n", stop.unwrap_or_default()));
    JobFollower::new(session, code, WaitMode::Reachable).with_output_form(form).follow_and_report(&[]).await
}

/// Watches separate orders one after the other, and returns the first failure.
pub(super) async fn watch_orders(session: &Session, drafts: &[Draft], no_wait: bool) -> Result<(), Failure> {
    let mut result = Ok(());
    for draft in drafts {
        result = result.and(watch_job(session, draft, no_wait).await);
    }
    result
}

fn all_of_order(all: Arg) -> Arg {
    all.conflicts_with("node").help("Choose every node of the order. This is the default")
}

/// Show how a script, restart or update ended on each node, with its output.
///
/// For a script that is still running, show its output so far. The exit codes are those of exec, so 2 also means that the
/// job has not ended yet.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl orders result 1a2b-3c4d-5e6f
  luciactl orders result 1a2b-3c4d-5e6f --wait
  luciactl orders result 1a2b-3c4d-5e6f --node web-1 --raw > output.txt")]
#[command(mut_arg("nodes", single_list), mut_arg("all", all_of_order))]
pub(crate) struct ResultArgs {
    /// The order's code or a unique prefix of it. Any wave stands for its whole rollout.
    code: IdPrefix,
    #[command(flatten)]
    nodes: NodeChoice,
    #[command(flatten)]
    form: OutputForm,
    /// Wait until the job has ended everywhere, also on nodes that are offline now.
    #[arg(long)]
    wait: bool,
}

pub(super) async fn show_job_result(session: &Session, args: ResultArgs) -> Result<(), Failure> {
    let wait = if args.wait { WaitMode::All } else { WaitMode::Never };
    let code = sign::resolve_order_code(&session.client, &args.code, false).await?;
    let filtered = args.nodes.fetch_filtered(&session.client).await?;
    JobFollower::new(session, code, wait)
        .with_output_form(args.form)
        .filtered(filtered)
        .follow_and_report(&args.nodes.node_names())
        .await
}

/// Stop a running script, or keep it from starting.
///
/// This is an order that you sign. It exits with 0 once every node has accepted it, and with 2 if a node has not. In a
/// rollout it cancels the later waves at once, and then stops the one that is running. If you choose nodes, it only stops
/// those, and each counts as a failure for --stop-after.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  luciactl orders stop 1a2b-3c4d-5e6f\n  luciactl orders stop 1a2b-3c4d-5e6f --node web-1"
)]
#[command(mut_arg("nodes", single_list), mut_arg("all", all_of_order))]
pub(crate) struct StopArgs {
    /// The code of the script's order. Without --yes, a unique prefix is enough.
    code: IdPrefix,
    #[command(flatten)]
    nodes: NodeChoice,
    /// Sign without asking.
    #[arg(long)]
    yes: bool,
    /// Print the stop order's code and exit after signing.
    #[arg(long)]
    no_wait: bool,
}

pub(super) async fn stop_job(session: &Session, args: StopArgs) -> Result<(), Failure> {
    let drafts = submit_stop(session, &args).await.map_err(Failure::mark_not_run)?;
    if drafts.is_empty() {
        return session.out.print(&None::<OrderReceipt>, || "No wave is running.\n".to_owned());
    }
    watch_orders(session, &drafts, args.no_wait).await
}

/// Signs one stop for each order of the script that is running on the chosen nodes, and returns them.
async fn submit_stop(session: &Session, args: &StopArgs) -> Result<Vec<Draft>, Failure> {
    let (client, me) = (&session.client, session.require_owner("stopping a script")?);
    let code = sign::resolve_order_code(client, &args.code, args.yes).await?;
    let trust = trust::require_signing_permission(client, me, &[OrderKind::ExecStop]).await?;
    let view: DraftView = client.call(PeopleCall::Draft, &code).await?;
    // The id and the nodes come from bytes that hash to the typed code.
    let read = sign::parse_and_check_draft(&view.draft, &code, &me.fleet_digest())?;
    if let Body::Schedule(order) = read.body() {
        return Err(JobOrderError::ASchedule(order.name.clone()).into());
    }
    let Body::Exec(script) = read.body() else {
        return Err(JobOrderError::NotAScript(code, read.head().kind).into());
    };
    // A code is short enough to forge a decoy for, but the decoy would lack an owner's signature.
    let check_signed = |view: &DraftView| {
        // No owner signs a schedule's run, and a controller can prevent those anyway.
        let is_signed =
            read.head().schedule().is_some() || sign::valid_signatures(view, &trust.roster).next().is_some();
        let is_refused = view.signatures.is_empty() || (args.yes && !is_signed);
        if is_refused { Err(JobOrderError::Unsigned(code.clone())) } else { Ok(is_signed) }
    };
    let mut is_signed = check_signed(&view)?;
    let stops_everywhere = args.nodes.is_empty() || args.nodes.all;
    let views = find_orders_to_stop(session, me, &code, &view, stops_everywhere).await?;
    let mut running = Vec::new();
    for view in &views {
        is_signed &= check_signed(view)?;
        running.push((OrderId::from_head_json(&view.draft.head_json), view.draft.parse().map_err(SignError::Draft)?));
    }
    let Some(issued_at) = running.first().map(|(_, order)| order.head().issued_at) else { return Ok(Vec::new()) };
    let mut nodes: BTreeSet<&NodeId> = running.iter().flat_map(|(_, order)| &order.head().nodes).collect();
    let (register, total) = (trust.register()?, nodes.len());
    let selection = Selection::of_members(client, register, &args.nodes).await?;
    // A label or a pattern may also match nodes outside the order; a name may not.
    if let Some(other) = selection.typed.iter().find(|id| !nodes.contains(id)).and_then(|id| register.node(id)) {
        return Err(JobOrderError::NotRunningOn(code, other.hostname.to_string()).into());
    }
    if !stops_everywhere {
        nodes.retain(|id| selection.nodes.contains(*id));
        if nodes.is_empty() {
            return Err(JobOrderError::NotRunningOn(code, "any node that matches".to_owned()).into());
        }
    }
    nodes.retain(|id| register.member(id).is_some());
    if nodes.is_empty() {
        return Err(JobOrderError::NoNodes(code).into());
    }
    let sentence = format!(
        "This stops the {}, ordered at {issued_at}, on {} of {}.{}",
        script.summary(),
        nodes.len(),
        pluralize(total as u64, "node"),
        if is_signed { "" } else { "\nWarning: no current owner has signed that order." },
    );
    let mut drafts = Vec::new();
    for (id, order) in &running {
        let targets: Vec<_> = order.head().nodes.iter().filter(|node| nodes.contains(node)).cloned().collect();
        if !targets.is_empty() {
            // The longest lifetime, so that the stop outlasts the order that it stops.
            let body = Body::ExecStop(ExecStop { order: *id });
            drafts.push(order::draft_one_time_order_with_lifetime(me, targets, &body, ORDER_LIFETIME_MAX)?);
        }
    }
    sign::show_and_confirm(session, me, &drafts, &sentence, args.yes).await?;
    let signatures = sign::submit_and_sign_all(&session.client, me, &drafts).await?;
    for (draft, signature) in drafts.iter().zip(&signatures) {
        print_note(&sign::next_steps_message(draft, signature));
    }
    Ok(drafts)
}

/// Returns `typed` itself or, in a rollout, the waves that may be running. With `cancels`, the later waves are canceled first,
/// so that none starts while the owner reads the prompt. Empty if that has left nothing to stop.
async fn find_orders_to_stop(
    session: &Session,
    me: &OwnerIdentity,
    code: &VerificationCode,
    typed: &DraftView,
    cancels: bool,
) -> Result<Vec<DraftView>, Failure> {
    let client = &session.client;
    let is_running = |wave: &ProgressView| {
        // After a restore or a loss of commits, the controller cannot know whether these nodes have the script.
        let is_unknown = wave.nodes.iter().any(|node| node.refused == Some(OrderCode::BeforeMemory));
        is_unknown || (wave.has_wave_state(WaveState::Started) && !wave.state.is_finished())
    };
    let fetch = || rollout::fetch_waves(client, me, code, &typed.draft, is_running);
    let Some((rollout, running)) = fetch().await? else { return Ok(vec![typed.clone()]) };
    if !cancels || !rollout.waves.iter().any(|wave| wave.has_wave_state(WaveState::Waiting)) {
        return if running.is_empty() { Err(JobOrderError::NoRunningWave(code.clone()).into()) } else { Ok(running) };
    }
    match client.call::<RolloutView>(PeopleCall::CancelRollout, code).await {
        Ok(_) => {
            print_note(&format!("The later waves are canceled. To run them after all: luciactl orders retry {code}"))
        }
        // The last wave has just started.
        Err(error) if error.refusal_code() == Some(Code::OrderRefused) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(fetch().await?.map(|(_, running)| running).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use crate::args::Args;
    use crate::commands::Commands;

    #[test]
    fn nodes_are_chosen_alike_and_exec_finds_its_file() {
        let parse = |line: &str| Args::try_parse_from(format!("luciactl {line}").split(' ')).ok();
        let ordering = ["restart", "updates install", "keys add bob file", "keys remove bob key", "orders stop 1a2b"];
        for command in
            ordering.into_iter().chain(["nodes", "nodes list", "services", "updates check", "orders result 1a2b"])
        {
            for choice in ["a,b", "--node a --node b", "--label a=b", "--all"] {
                assert!(parse(&format!("{command} {choice}")).is_some(), "{command} {choice}");
            }
        }
        for command in ordering {
            for stray in ["a b", "--node a b", "--label a=b c", "--all a"] {
                assert!(parse(&format!("{command} {stray}")).is_none(), "{command} {stray}");
            }
        }
        for command in ["why", "nodes show", "nodes history", "nodes remove", "nodes release-lapse"] {
            for (choice, is_valid) in [(" a", true), (" --node a", true), ("", false), (" --node a b", false)] {
                assert_eq!(parse(&format!("{command}{choice}")).is_some(), is_valid, "{command}{choice}");
            }
        }
        for line in [
            "reboot",
            "reboot a b",
            "reboot a --service x",
            "restart a --service x --check y",
            "reboot a --all-at-once --then 1",
            "updates install a --latest --same-as 1a2b",
            "restart",
            "restart a --all",
            "updates check",
            "updates install",
            "keys add bob file a --all",
        ] {
            assert!(parse(line).is_none(), "{line}");
        }
        for line in ["restart a nginx", "restart --node a nginx", "restart nginx --label a=b", "updates instal --all"] {
            assert!(parse(line).is_none(), "{line}");
        }
        for (line, expected) in [
            ("a -c ping b", None),
            ("--label a=b -c ping b", None),
            ("a,b -c id", Some(("a b", None))),
            ("a,b x,y.sh", Some(("a b", Some("x,y.sh")))),
            ("x.sh --node a", Some(("a", Some("x.sh")))),
            ("--all -", Some(("", Some("-")))),
            ("a", None),
            ("-c id", None),
            ("--all a x.sh", None),
            ("--node a x.sh -c id", None),
        ] {
            let Commands::Exec(exec) = parse(&format!("exec {line}")).unwrap().verb else { panic!("{line}") };
            let found = exec
                .take_script_file_from_positionals()
                .ok()
                .map(|exec| (exec.options.nodes.node_names().join(" "), exec.options.script_file));
            assert_eq!(found, expected.map(|(names, file)| (names.to_owned(), file.map(Into::into))), "{line}");
        }
    }
}
