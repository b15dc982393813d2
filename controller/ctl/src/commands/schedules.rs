//! `schedules`: listing them, and the verbs that change one.

pub(super) mod change;

use clap::{Args, Subcommand};
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::order_state::JobVerdict;
use lucia_people::api::schedules::{RunLine, ScheduleLine, ScheduleState, SchedulesView};
use lucia_people::text::table::{Screen, Tone, plain_cell, plain_cell_or, render_table};
use lucia_proto::base::text::{escape, format_duration};
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::ScheduleStop;
use lucia_proto::owners::schedules::ScheduleName;

use self::change::ChangeError;
use super::jobs::watch_job;
use crate::orders::job_targets::JobOptions;
use crate::orders::schedule::describe_lacking_nodes;
use crate::orders::timetable::{ScheduleEnd, format_local_time};
use crate::output::text::{push_field, push_optional_field};
use crate::problem::Failure;
use crate::select::single_list;
use crate::session::Session;

/// List the schedules with their next and last runs, or pause, renew or cancel one.
///
/// To create one, add --every and --name to updates install, exec, reboot, restart or stack update. Nodes then start each
/// run by themselves, so no key needs to be on a server.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl schedules
  luciactl schedules show weekly
  luciactl schedules pause weekly")]
pub(crate) struct SchedulesArgs {
    #[command(subcommand)]
    verb: Option<ScheduleVerb>,
}

#[derive(Debug, Subcommand)]
enum ScheduleVerb {
    /// List the schedules. This is the default.
    #[command(after_help = "Example:\n  luciactl schedules list")]
    List,
    /// Show a schedule's next and last runs, and the nodes that lack it or failed.
    #[command(after_help = "Example:\n  luciactl schedules show weekly")]
    Show {
        /// The schedule.
        name: ScheduleName,
    },
    /// Run a schedule's job now, as an order that you sign. If it succeeds, it ends the alert of a failed run.
    ///
    /// The exit codes are those of exec.
    #[command(after_help = "Examples:\n  luciactl schedules run weekly\n  luciactl schedules run weekly --node web-1")]
    #[command(mut_arg("nodes", |nodes| single_list(nodes).help("The nodes, separated by commas [default: those that it covers]")))]
    Run {
        /// The schedule.
        name: ScheduleName,
        #[command(flatten)]
        options: JobOptions,
    },
    /// Stop a schedule until you resume it. Any one owner can, whatever a policy says.
    #[command(after_help = "Example:\n  luciactl schedules pause weekly")]
    Pause(OneSchedule),
    /// Sign a paused schedule again, with the same end.
    #[command(after_help = "Example:\n  luciactl schedules resume weekly")]
    Resume(OneSchedule),
    /// Sign a schedule again, with a later end. This also takes over the schedule of a removed owner.
    #[command(
        after_help = "Examples:\n  luciactl schedules renew weekly\n  luciactl schedules renew weekly --until 90d"
    )]
    Renew {
        #[command(flatten)]
        schedule: OneSchedule,
        /// The last day, such as 2027-12-31, or a duration such as 90d [default: 365d].
        #[arg(long, value_name = "END")]
        until: Option<ScheduleEnd>,
    },
    /// End a schedule. Any one owner can, whatever a policy says. A run that has started goes on.
    ///
    /// It exits with 2 unless the worker confirms it. Once it has, no node starts a run after more than a day, even if the
    /// controller hides the order.
    #[command(after_help = "Example:\n  luciactl schedules cancel weekly")]
    Cancel(OneSchedule),
}

#[derive(Debug, Args)]
struct OneSchedule {
    /// The schedule.
    name: ScheduleName,
    /// Sign without asking.
    #[arg(long)]
    yes: bool,
}

pub(super) async fn run_schedules(session: &Session, args: SchedulesArgs) -> Result<(), Failure> {
    let fetch = || session.client.call::<SchedulesView>(PeopleCall::Schedules, &"");
    match args.verb.unwrap_or(ScheduleVerb::List) {
        ScheduleVerb::List => {
            let view = fetch().await?;
            session.out.print(&view, || format_schedules(&view, session.out.screen))
        }
        ScheduleVerb::Show { name } => {
            let view = fetch().await?;
            let line = view.schedules.iter().find(|line| line.name == name).ok_or(ChangeError::Unknown(name))?;
            session.out.print(line, || format_schedule(line, view.server_time))
        }
        ScheduleVerb::Run { name, options } => {
            let no_wait = options.no_wait;
            let first_wave = change::submit_run(session, &name, options, None).await.map_err(Failure::mark_not_run)?;
            watch_job(session, &first_wave, no_wait).await
        }
        ScheduleVerb::Pause(one) => change::stop(session, one.name, ScheduleStop::Pause, one.yes).await,
        ScheduleVerb::Cancel(one) => change::stop(session, one.name, ScheduleStop::Cancel, one.yes).await,
        ScheduleVerb::Resume(one) => change::resume(session, &one.name, one.yes).await,
        ScheduleVerb::Renew { schedule, until } => change::renew(session, &schedule.name, until, schedule.yes).await,
    }
}

fn format_schedules(view: &SchedulesView, screen: Screen) -> String {
    if view.schedules.is_empty() {
        return "No schedules. To patch every week: luciactl updates install --all --every 'Tue 03:00' --name weekly\n"
            .to_owned();
    }
    let now = view.server_time;
    let last_run = |run: &RunLine| match run.stage().verdict() {
        JobVerdict::Succeeded | JobVerdict::Pending => plain_cell(run.summary()),
        JobVerdict::Failed | JobVerdict::NotDone => (run.summary(), Tone::Bad),
    };
    let row = |line: &ScheduleLine| {
        vec![
            plain_cell(&line.name),
            (
                line.state.label().to_owned(),
                if line.state == ScheduleState::Active { Tone::Plain } else { Tone::Attention },
            ),
            line.last_runs.first().map_or_else(|| plain_cell("none yet"), last_run),
            plain_cell_or(line.next_runs.first().map(|due| format!("in {}", format_duration(due.since(now)))), "-"),
            plain_cell(escape(line.every.as_str())),
            plain_cell(line.describe_nodes()),
            plain_cell(line.kind.as_str()),
        ]
    };
    let heading = ["NAME", "STATE", "LAST RUN", "NEXT", "EVERY", "NODES", "JOB"];
    let table = render_table(&heading, &Vec::from_iter(view.schedules.iter().map(row)), screen);
    let notes = view.schedules.iter().flat_map(|line| {
        let problems = line.problems(now).into_iter().map(|problem| problem.summary);
        problems.chain(
            (line.lacking.count > 0)
                .then(|| format!("schedule {} is not on {} of its nodes", line.name, line.lacking.count)),
        )
    });
    format!(
        "{table}\n{}To see more: luciactl schedules show NAME\n",
        notes.map(|note| format!("Attention: {note}\n")).collect::<String>()
    )
}

fn format_schedule(line: &ScheduleLine, now: UnixTime) -> String {
    let (mut out, window) =
        (String::new(), format_duration(std::time::Duration::from_secs(line.window_seconds.into())));
    push_field(&mut out, "Schedule", &format!("{}, {}", line.name, line.state.label()));
    push_field(&mut out, "Job", &line.describe_job());
    push_field(
        &mut out,
        "Nodes",
        &format!("{}{}", line.describe_nodes(), if line.has_waves { ", in waves" } else { "" }),
    );
    push_field(&mut out, "Every", &format!("{}, with a window of {window}", escape(line.every.as_str())));
    push_field(&mut out, "Until", &format_local_time(line.until, now));
    push_field(&mut out, "Order", line.code.as_str());
    push_optional_field(&mut out, "Signed by", line.owner.as_ref());
    let mut section = |title: &str, rows: Vec<String>| {
        out.extend((!rows.is_empty()).then(|| format!("\n{title}:\n  {}\n", rows.join("\n  "))));
    };
    section("Next runs", line.next_runs.iter().map(|due| format_local_time(*due, now)).collect());
    let run = |run: &RunLine| format!("{}  {}: {}", run.code, format_local_time(run.due, now), run.summary());
    section("Last runs", line.last_runs.iter().map(run).collect());
    section("Nodes that lack it", describe_lacking_nodes(line));
    section("Attention", line.problems(now).into_iter().map(|problem| problem.text).collect());
    out
}
