//! `stack exec`: a script that runs a command in a service's container.

use std::collections::BTreeSet;

use clap::Args;
use lucia_proto::orders::{Body, Draft, Exec, Interpreter, OrderKind, Script, ScriptInputs, parse_script_seconds};
use lucia_proto::stacks::names::StackName;
use lucia_proto::stacks::status::ComposeName;

use super::manage::{choose_nodes, parse_service, require_service};
use crate::commands::jobs::watch_job;
use crate::commands::scripts::ScriptError;
use crate::orders::job_targets::JobOptions;
use crate::problem::Failure;
use crate::select::single_list;
use crate::session::Session;

/// Run a command in a service's container, and show its output.
///
/// This is a script that you read and sign, and a node's policy for exec applies. The controller can read the command and
/// its output. The command gets no input and no terminal. The exit codes are those of exec.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl stack exec shop web -- nginx -t
  luciactl stack exec shop db --node db-1 -- sh -c 'psql -U \"$POSTGRES_USER\" -l'")]
#[command(mut_arg("nodes", |nodes| single_list(nodes).help("The nodes, separated by commas [default: those that it was deployed to]")))]
// A changed argument moves to the end, where this one must be.
#[command(mut_arg("command", std::convert::identity))]
pub(crate) struct StackExecArgs {
    /// The stack.
    name: StackName,
    /// The service. Of several containers, the oldest runs the command.
    #[arg(value_parser = parse_service)]
    service: ComposeName,
    #[command(flatten)]
    options: JobOptions,
    /// Stop waiting after this time, such as 90 (seconds) or 20m. Docker does not end the command then.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_script_seconds)]
    timeout: u32,
    /// The program and its arguments.
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

/// The node looks up the project itself, since the controller could name another stack's.
fn write_script(name: &StackName, service: &ComposeName, command: &[String]) -> String {
    let words = Vec::from_iter(command.iter().map(|word| format!("'{}'", word.replace('\'', r"'\''")))).join(" ");
    format!(
        "export DOCKER_HOST=unix:///run/docker.sock; L=label=com.docker.compose\n\
         project=$(cat /var/lib/lucia/stacks/.state/{name}/project 2>/dev/null || echo {name})\n\
         id=$(docker ps -q -f $L.project=$project -f $L.service={service} -f $L.oneoff=False | tail -n 1)\n\
         [ \"$id\" ] || {{ echo 'service {service} of stack {name} is not running' >&2; exit 1; }}\n\
         exec docker exec $id {words}"
    )
}

pub(super) async fn exec_in_service(session: &Session, args: &StackExecArgs) -> Result<(), Failure> {
    let first_wave = submit_script(session, args).await.map_err(Failure::mark_not_run)?;
    watch_job(session, &first_wave, args.options.no_wait).await
}

async fn submit_script(session: &Session, args: &StackExecArgs) -> Result<Draft, Failure> {
    let (me, StackExecArgs { name, service, options, timeout, command }) =
        (session.require_owner("running a script")?, args);
    let (_, targets, hosts) = choose_nodes(session, me, name, options, OrderKind::Exec, true).await?;
    require_service(name, service, &hosts)?;
    let script = Script::new(write_script(name, service, command).as_bytes()).map_err(ScriptError::Invalid)?;
    let body = Exec {
        interpreter: Interpreter::Sh,
        script: script.into(),
        timeout_seconds: *timeout,
        memory_mib: None,
        account: None,
        inputs: ScriptInputs::default(),
    };
    targets.submit(session, me, &Body::Exec(body), "", &BTreeSet::new()).await
}
