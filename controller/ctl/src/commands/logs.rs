//! `logs`: the journal or a container's log.

use std::time::Duration;

use clap::Args;
use lucia_daemon::clock::now;
use lucia_people::api::jobs::LogView;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::UnitName;
use lucia_proto::base::text::{escape, escape_log_line, parse_duration};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::logs::{BadLogSource, LOG_LINES_MAX, LogLine, LogPriority, LogSource, Logs, SearchText};
use lucia_proto::node::queries::QueryKind;
use lucia_proto::node::services::{Services, UnitList};
use tokio::time::{Instant, sleep};

use super::log_range::{ALL_LINES, LogRange};
use crate::call_error::{CallError, malformed_response};
use crate::client::Client;
use crate::orders::follow::{OUTAGE_MAX, RETRY_GAP, is_temporary};
use crate::output::spinner;
use crate::output::{print_note, to_json, write_stdout};
use crate::problem::{Failure, NOT_FOUND, USAGE, problems};
use crate::select::{SelectionError, resolve_for_reading};
use crate::session::{Invocation, Session};

/// How long a followed log may have more lines waiting before that is said, and said again.
const BEHIND_NOTE_GAP: Duration = Duration::from_secs(10);
pub(super) const FOLLOW_GAP: Duration = Duration::from_secs(1);
/// How many edits away a unit's name may be to be suggested.
const TYPOS_MAX: usize = 2;

problems! {
    /// Why no log was requested.
    enum LogsError {
        Source(text: String, why: BadLogSource) = "", USAGE, ["invalid source \"{}\": expected {why}", escape(text)],
            ["see luciactl services NODE"];
        NoSuchUnit(unit: UnitName, node: String, similar: Option<String>) = "unit_not_found", NOT_FOUND,
            ["no such unit: {} has neither {unit} nor a log of it.", escape(node)],
            ["{}See luciactl services {}", similar.as_ref().map_or_else(String::new, |name| format!("Did you mean {}? ", escape(name))), escape(node)];
    }
}

/// Show a node's journal, or the log of a service or container.
///
/// Times are in UTC, and control characters are escaped. With --json, each line is one object: {"at","text"}, or
/// {"restarted":true} where lines may be missing.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl logs web-1 --priority warning --since 15m
  luciactl logs web-1 kernel
  luciactl logs web-1 nginx --since 1d -n all
  luciactl logs web-1 nginx
  luciactl logs --node web-1 container:shop --follow
  luciactl logs web-1 ssh --since 2h --grep failed")]
#[command(override_usage = "luciactl logs [OPTIONS] <NODE|--node NODE> [SOURCE]")]
pub(crate) struct LogsArgs {
    /// The node's hostname, or a unique prefix of its id or code.
    #[arg(id = "nodes", value_name = "NODE")]
    first: Option<String>,
    /// A service such as nginx, another unit such as apt-daily.timer, container:NAME, or kernel. The default is the
    /// whole journal. For a list, see luciactl services NODE.
    source: Option<String>,
    /// The same as NODE.
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Fetch the last N lines, or all of them with "all".
    #[arg(long, short = 'n', value_name = "N", default_value = "200", value_parser = parse_wanted_lines)]
    lines: usize,
    /// Show only entries that are at least this severe: emerg, alert, crit, err, warning, notice, info or debug.
    #[arg(long, short, value_name = "LEVEL", value_parser = parse_priority)]
    priority: Option<LogPriority>,
    /// Skip lines before this time: an age such as 30m, 2h or 7d, or UTC such as 2026-12-25 or "2026-12-25 14:30".
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text, now()))]
    since: Option<UnixTime>,
    /// Skip lines after this time.
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text, now()), conflicts_with = "follow")]
    until: Option<UnixTime>,
    /// Keep printing new lines, also across restarts of the service, the node and the controller.
    #[arg(long, short)]
    follow: bool,
    /// Show only entries that contain this text, ignoring case. The node searches its whole log, or the chosen time.
    #[arg(long, value_name = "TEXT")]
    grep: Option<SearchText>,
}

impl LogsArgs {
    /// With `--node`, the first argument is the source.
    fn node_and_source(&self) -> Result<(&str, LogSource), Failure> {
        let ((Some(node), source, None) | (None, Some(node), source)) = (&self.node, &self.first, &self.source) else {
            return Err(SelectionError::Arguments(
                "logs NODE [SOURCE], where SOURCE is a service or container from luciactl services NODE",
            )
            .into());
        };
        let Some(source) = source else { return Ok((node, LogSource::Journal)) };
        let parsed = source.parse().or_else(|_| format!("{source}.service").parse());
        Ok((node, parsed.map_err(|why| LogsError::Source(source.clone(), why))?))
    }
}

pub(super) fn parse_wanted_lines(text: &str) -> Result<usize, &'static str> {
    let count = if text == "all" { Some(ALL_LINES) } else { text.parse().ok() };
    count.filter(|count| *count > 0).ok_or("expected a number from 1, or all")
}

fn parse_priority(text: &str) -> Result<LogPriority, &'static str> {
    text.parse().map_err(|_| "expected emerg, alert, crit, err, warning, notice, info or debug")
}

pub(super) fn parse_time(text: &str, now: UnixTime) -> Result<UnixTime, &'static str> {
    let start = text.trim_end_matches('Z').replace(' ', "T");
    let absolute = ["Z", ":00Z", "T00:00:00Z"].iter().find_map(|rest| format!("{start}{rest}").parse().ok());
    parse_duration(text)
        .map(|age| now.minus(age))
        .or(absolute)
        .ok_or("expected an age such as 2h, or UTC such as \"2026-12-25 14:30\"")
}

pub(super) async fn show_logs(at: &Invocation, args: LogsArgs) -> Result<(), Failure> {
    let (name, source) = args.node_and_source()?;
    let session = Session::open(at).await?;
    let (client, LogsArgs { lines, priority, since, until, .. }) = (&session.client, &args);
    let node = resolve_for_reading(&client.fetch_nodes().await?.nodes, name)?;
    let mut body = Logs {
        source: source.clone(),
        lines: (*lines).min(LOG_LINES_MAX).try_into().map_err(malformed_response)?,
        priority: *priority,
        since: *since,
        until: *until,
        grep: args.grep.clone(),
        position: None,
    };
    let (mut count, mut first_at) = (0, None);
    let print = |lines: &[LogLine], restarted| {
        (count, first_at) = (count + lines.len(), first_at.or_else(|| lines.first().map(|line| line.at)));
        print_lines(lines, restarted, session.out.json)
    };
    let mut page = LogRange { client, node: &node, query: &body, wanted: *lines }.read(print).await?;
    // A unit that is followed may start later, and one that is gone may have lines at other times.
    if let LogSource::Unit(unit) = &source
        && count == 0
        && !args.follow
        && since.or(*until).is_none()
    {
        require_unit(client, &node, name, unit).await?;
    }
    match first_at {
        None if args.grep.is_some() => print_note(&format!("No lines of {source} match.")),
        None if priority.is_some() || since.or(*until).is_some() => {
            print_note(&format!("No lines of {source} match the time or the priority."))
        }
        None => {
            print_note(&format!("No lines for {source}. To see what runs there: luciactl services {}", escape(name)))
        }
        Some(at) if (since.is_some() || args.grep.is_some()) && count >= *lines => {
            print_note(&format!("These are the newest lines, from {at} on. Fetch the others with -n all."))
        }
        Some(_) => {}
    }
    if !args.follow {
        return Ok(());
    }
    spinner::turn_off();
    body.lines = LOG_LINES_MAX.try_into().unwrap_or(body.lines);
    let mut up_to_date_at = Instant::now();
    loop {
        if !page.more {
            sleep(FOLLOW_GAP).await;
            up_to_date_at = Instant::now();
        } else if let Some(last) = page.lines.last().filter(|_| up_to_date_at.elapsed() >= BEHIND_NOTE_GAP) {
            print_note(&format!(
                "The log grows faster than it can be read. Nothing is skipped, but these lines are from {}. To read less, add --grep or --priority.",
                last.at
            ));
            up_to_date_at = Instant::now();
        }
        body.position = Some(page.position);
        page = fetch_page_with_retries(client, &node, &body).await?;
        print_lines(&page.lines, page.restarted, session.out.json)?;
    }
}

/// Fails if the node says that it has no such unit. Its policy may forbid the question.
async fn require_unit(client: &Client, node: &NodeId, node_name: &str, unit: &UnitName) -> Result<(), LogsError> {
    let list =
        async |unit| client.query_node(node, QueryKind::Services, &Services { unit }, |view| view.services).await;
    if !list(Some(unit.clone())).await.is_err_and(|error| error.refusal_code() == Some(Code::AskFailed)) {
        return Ok(());
    }
    // If this works, the node's systemd answers, so the first question failed for the unit's name.
    let Ok(UnitList { units }) = list(None).await else { return Ok(()) };
    let distances =
        units.first.iter().map(|one| (strsim::osa_distance(one.name.as_str(), unit.as_str()), one.name.to_string()));
    let similar = distances.filter(|(distance, _)| *distance <= TYPOS_MAX).min().map(|(_, name)| name);
    Err(LogsError::NoSuchUnit(unit.clone(), node_name.to_owned(), similar))
}

/// Retries until the node, the container and the controller are back.
pub(super) async fn fetch_page_with_retries(client: &Client, node: &NodeId, body: &Logs) -> Result<LogView, CallError> {
    let mut deadline = None;
    loop {
        let error = match client.query_node(node, QueryKind::Logs, body, |view| view.logs).await {
            Err(error) if is_temporary(&error) || error.refusal_code() == Some(Code::AskFailed) => error,
            Ok(page) if deadline.is_some() => {
                print_note("Following again.");
                return Ok(page);
            }
            answer => return answer,
        };
        let deadline = deadline.get_or_insert_with(|| {
            print_note(&format!("Retrying for 10 min: {error}"));
            Instant::now() + OUTAGE_MAX
        });
        if Instant::now() >= *deadline {
            return Err(error);
        }
        sleep(RETRY_GAP).await;
    }
}

fn print_lines(lines: &[LogLine], restarted: bool, json: bool) -> Result<(), Failure> {
    let mut out = String::new();
    match (restarted, json) {
        (true, true) => out += "{\"restarted\":true}\n",
        (true, false) => print_note("The log was recreated or rotated. Lines may be missing."),
        (false, _) => {}
    }
    for LogLine { at, text } in lines {
        // An honest controller has escaped it already.
        let text = escape_log_line(text);
        out += &if json { to_json(&LogLine { at: *at, text })? } else { format!("{at} {text}") };
        out.push('\n');
    }
    write_stdout(out.as_bytes())?;
    Ok(())
}
