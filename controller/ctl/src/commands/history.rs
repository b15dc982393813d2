//! `history`: a node's usage over days.

use std::time::Duration;

use clap::Args;
use lucia_daemon::clock::now;
use lucia_people::api::history::{HistoryView, POINTS_MAX};
use lucia_people::text::usage_text::{HistorySeries, SERIES};
use lucia_proto::base::text::format_duration;

use super::sparklines::block_char;
use crate::problem::Failure;
use crate::select::{OneNode, resolve_for_reading};
use crate::session::Session;

/// Columns beside a chart, for its name and numbers.
const MARGIN_COLUMNS: usize = 48;
const COLUMNS_MAX: usize = 90;

/// Chart a node's CPU, memory, disks and network over the last days.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  luciactl nodes history web-1\n  luciactl nodes history web-1 --days 30")]
pub(crate) struct HistoryArgs {
    #[command(flatten)]
    node: OneNode,
    /// How far to look back. By default, the controller keeps 30 days.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=366))]
    days: u64,
}

pub(super) async fn show_usage_history(session: &Session, args: HistoryArgs) -> Result<(), Failure> {
    let (client, out) = (&session.client, session.out);
    let node = resolve_for_reading(&client.fetch_nodes().await?.nodes, args.node.name())?;
    let columns = out.screen.width.map_or(60, |width| width.saturating_sub(MARGIN_COLUMNS).clamp(12, COLUMNS_MAX));
    let from = now().minus(Duration::from_secs(args.days * 86_400));
    let view = client.fetch_usage_history(&node, from, if out.json { POINTS_MAX } else { columns }).await?;
    out.without_wrapping().print(&view, || match (view.keep_days, view.points.is_empty()) {
        (0, _) => "History is turned off. Set keep-days under [history] in controller.toml.\n".to_owned(),
        (_, true) => "No history for this time yet. The controller adds a point every 5 minutes.\n".to_owned(),
        (_, false) => {
            let charts: String = SERIES.iter().filter_map(|series| format_series_chart(&view, series)).collect();
            format!(
                "Since {}; each column is the mean of {}.\n{charts}",
                view.from,
                format_duration(Duration::from_secs(view.step_seconds))
            )
        }
    })
}

/// A step without heartbeats stays blank.
fn format_series_chart(view: &HistoryView, HistorySeries { name, unit, value }: &HistorySeries) -> Option<String> {
    let values = || view.points.iter().filter_map(value);
    let (last, peak, step) = (values().next_back()?, values().fold(0.0, f64::max), view.step_seconds.max(1));
    let column = |number| {
        let point = view.points.iter().find(|point| point.at.since(view.from).as_secs() / step == number);
        point.and_then(value).map_or(' ', |value| block_char(value, 0.0, unit.chart_max(peak)))
    };
    let drawn: String =
        (0..=view.server_time.since(view.from).as_secs() / step).take(COLUMNS_MAX + 1).map(column).collect();
    Some(format!(
        "  {:12}  {drawn}  {}, peak {}\n",
        name.to_lowercase(),
        unit.format_value(last),
        unit.format_value(peak)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chart_is_blank_where_the_node_was_offline() {
        let text = r#"{"serverTime":"2026-01-01T00:11:00Z","from":"2026-01-01T00:00:00Z","stepSeconds":300,"keepDays":30,
            "points":[{"at":"2026-01-01T00:00:00Z","cpuPercent":100},{"at":"2026-01-01T00:10:00Z","cpuPercent":50}]}"#;
        let view = lucia_proto::base::json::from_str(text, 1024, 4).unwrap();
        let charts: String = SERIES.iter().filter_map(|series| format_series_chart(&view, series)).collect();
        assert_eq!(charts, "  cpu           █ ▄  50 %, peak 100 %\n");
    }
}
