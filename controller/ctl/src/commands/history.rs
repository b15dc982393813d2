//! `history`: a node's usage over hours or days.

use std::time::Duration;

use clap::Args;
use lucia_daemon::clock::now;
use lucia_people::api::history::{HistoryView, POINTS_MAX};
use lucia_people::text::usage_text::{CONTAINERS_CHARTED, ChartValues};
use lucia_proto::base::text::format_duration;

use super::sparklines::block_char;
use crate::problem::Failure;
use crate::select::{OneNode, resolve_for_reading};
use crate::session::Session;

/// Columns beside a chart, for its name and numbers.
const MARGIN_COLUMNS: usize = 54;
const COLUMNS_MAX: usize = 90;
/// A longer name gets a line of its own.
const NAME_COLUMNS: usize = 18;

/// Chart a node's CPU, memory, disks, network and containers over the last hours or days.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  luciactl nodes history web-1 --hours 1\n  luciactl nodes history web-1 --days 30")]
pub(crate) struct HistoryArgs {
    #[command(flatten)]
    node: OneNode,
    /// How far to look back. By default, the controller keeps 30 days.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=366))]
    days: u64,
    /// How far to look back, in hours.
    #[arg(long, value_name = "N", conflicts_with = "days", value_parser = clap::value_parser!(u64).range(1..=8784))]
    hours: Option<u64>,
    /// Chart up to 64 containers, instead of the busiest 10.
    #[arg(long)]
    all: bool,
}

pub(super) async fn show_usage_history(session: &Session, args: HistoryArgs) -> Result<(), Failure> {
    let (client, out) = (&session.client, session.out);
    let node = resolve_for_reading(&client.fetch_nodes().await?.nodes, args.node.name())?;
    let columns = out.screen.width.map_or(60, |width| width.saturating_sub(MARGIN_COLUMNS).clamp(12, COLUMNS_MAX));
    let from = now().minus(Duration::from_hours(args.hours.unwrap_or(args.days * 24)));
    let view = client.fetch_usage_history(&node, from, if out.json { POINTS_MAX } else { columns }).await?;
    out.without_wrapping().print(&view, || match (view.keep_days, view.points.is_empty()) {
        (0, _) => "History is turned off. Set keep-days under [history] in controller.toml.\n".to_owned(),
        (_, true) => "No history for this time yet. The controller adds a point every 5 minutes.\n".to_owned(),
        (_, false) => format_history(&view, if args.all { usize::MAX } else { CONTAINERS_CHARTED }),
    })
}

fn format_history(view: &HistoryView, containers_max: usize) -> String {
    let step = format_duration(Duration::from_secs(view.step_seconds));
    let mut text = format!("Since {}; each column is the mean of {step}, or blank if unknown.\n", view.from);
    for mut chart in ChartValues::for_node(view) {
        // A mount point keeps its case.
        let words = chart.name.find(" /").unwrap_or(chart.name.len());
        chart.name.get_mut(..words).into_iter().for_each(str::make_ascii_lowercase);
        text.extend(format_chart(view, &chart));
    }
    if let Some(containers) = &view.containers {
        let (shown, count) = (containers.first.len().min(containers_max), containers.count);
        let hint = if shown < containers.first.len() { " For more, add --all." } else { "" };
        text += &format!("\nContainers, the busiest first ({shown} of {count}); 100 % is one core.{hint}\n");
        text.extend(ChartValues::for_containers(view, shown).iter().filter_map(|chart| format_chart(view, chart)));
    }
    text
}

fn format_chart(view: &HistoryView, ChartValues { name, unit, values }: &ChartValues) -> Option<String> {
    let (last, step) = (values.last()?.1, view.step_seconds.max(1));
    let peak = values.iter().map(|(_, value)| *value).fold(0.0, f64::max);
    let column = |number| {
        let found = values.iter().find(|(at, _)| at.since(view.from).as_secs() / step == number);
        found.map_or(' ', |(_, value)| block_char(*value, 0.0, unit.chart_max(peak)))
    };
    let drawn: String =
        (0..=view.server_time.since(view.from).as_secs() / step).take(COLUMNS_MAX + 1).map(column).collect();
    let name =
        if name.chars().count() > NAME_COLUMNS { format!("{name}\n  {:NAME_COLUMNS$}", "") } else { name.clone() };
    Some(format!("  {name:NAME_COLUMNS$}  {drawn}  {}, peak {}\n", unit.format_value(last), unit.format_value(peak)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chart_is_blank_where_its_value_is_unknown() {
        let text = r#"{"serverTime":"2026-01-01T00:11:00Z","from":"2026-01-01T00:00:00Z","stepSeconds":300,"keepDays":30,
            "points":[{"at":"2026-01-01T00:00:00Z","cpuPercent":100},{"at":"2026-01-01T00:10:00Z","cpuPercent":50,"ioWaitPercent":5}],
            "disks":[{"mount":"/Srv","points":[{"at":"2026-01-01T00:10:00Z","usedPercent":100}]}],
            "containers":{"count":2,"first":[{"name":"shop-database-1","points":[{"at":"2026-01-01T00:00:00Z","cpuPercent":250}]},
            {"name":"idle","points":[{"at":"2026-01-01T00:00:00Z","cpuPercent":0}]}]}}"#;
        let text = format_history(&lucia_proto::base::json::from_str(text, 1024, 8).unwrap(), 1);
        let charts: Vec<_> = text.lines().filter(|line| line.starts_with(' ')).collect();
        let expected = [
            "  cpu                 █ ▄  50 %, peak 100 %",
            "  i/o wait              ▄  5.0 %, peak 5.0 %",
            "  disk at /Srv          █  100 %, peak 100 %",
            "  shop-database-1: CPU",
            "                      █    250.0 %, peak 250.0 %",
        ];
        assert_eq!(charts, expected);
        assert!(text.contains("--all"));
    }
}
