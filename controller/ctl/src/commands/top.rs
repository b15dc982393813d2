//! `top`: what uses a node's CPU, memory and disks.

use std::cmp::Reverse;
use std::time::Duration;

use clap::{Args, ValueEnum};
use lucia_people::api::host_api::NodeView;
use lucia_people::api::thresholds::Measure;
use lucia_people::diagnosis::usage::measures_at_level;
use lucia_people::text::table::{PrintedRow, Screen, plain_cell, plain_cell_or, render_table};
use lucia_proto::base::bounded::Counted;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::text::{escape, format_bytes};
use lucia_proto::node::queries::{QueryKind, Top, TopLists};
use lucia_proto::node::usage::Consumer;

use crate::call_error::CallError;
use crate::client::Client;
use crate::problem::Failure;
use crate::select::{OneNode, resolve_for_reading};
use crate::session::Session;

/// `why` is no less useful without an answer, so it does not wait long.
const WHY_WAIT: Duration = Duration::from_secs(5);

/// Show which units, containers and processes use a node's CPU, memory and disks.
///
/// The node measures for one second. 100 % is one core, and "-" is unknown. Command lines are never sent.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  luciactl top web-2\n  luciactl top web-2 --sort memory -n 15")]
pub(crate) struct TopArgs {
    #[command(flatten)]
    node: OneNode,
    /// What comes first.
    #[arg(long, value_enum, default_value_t = SortKey::Cpu)]
    sort: SortKey,
    /// How many rows each table has, up to 15. --json has all that the node has sent.
    #[arg(short = 'n', long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..=15))]
    rows: u8,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum SortKey {
    Cpu,
    Memory,
    Io,
}

impl SortKey {
    fn figure(self, consumer: &Consumer) -> Option<u64> {
        match self {
            Self::Cpu => consumer.cpu_millicores.map(u64::from),
            Self::Memory => consumer.memory_bytes,
            Self::Io => consumer.io_per_second(),
        }
    }

    fn sort<const MAX: usize>(self, list: &mut Option<Counted<Consumer, MAX>>) {
        let Some(list) = list else { return };
        let mut consumers = list.first.to_vec();
        consumers.sort_by_key(|consumer| Reverse(self.figure(consumer)));
        list.first = consumers.into_iter().collect();
    }
}

async fn fetch_sorted(client: &Client, node: &NodeId, key: SortKey) -> Result<TopLists, CallError> {
    let mut top = client.query_node(node, QueryKind::Top, &Top {}, |view| view.top).await?;
    key.sort(&mut top.units);
    key.sort(&mut top.containers);
    key.sort(&mut top.processes);
    Ok(top)
}

pub(super) async fn show_top(session: &Session, args: TopArgs) -> Result<(), Failure> {
    let (client, out) = (&session.client, session.out);
    let node = resolve_for_reading(&client.fetch_nodes().await?.nodes, args.node.name())?;
    let top = fetch_sorted(client, &node, args.sort).await?;
    out.print(&top, || format_tables(&top, args.rows.into(), out.screen))
}

fn format_cpu(consumer: &Consumer) -> Option<String> {
    consumer.cpu_percent().map(|percent| format!("{percent:.1} %"))
}

fn format_tables(top: &TopLists, rows: usize, screen: Screen) -> String {
    let table = |heading: &[&str], consumers: &[Consumer]| {
        let rows = Vec::from_iter(consumers.iter().take(rows).map(consumer_row));
        render_table(heading, &rows, screen)
    };
    let of_cgroups = |name, consumers| table(&[name, "CPU", "MEMORY", "READ", "WRITTEN"], consumers);
    let units = top.units.as_ref().map_or_else(
        || "Units and containers are unknown, because the agent cannot read /sys/fs/cgroup.\n".to_owned(),
        |list| of_cgroups("UNIT", &list.first),
    );
    let containers = top.containers.as_ref().filter(|list| list.count > 0);
    let processes = top.processes.as_ref().map_or_else(
        || "Processes are unknown, because /proc hides them from the agent.\n".to_owned(),
        |list| table(&["PROCESS", "CPU", "MEMORY", "PID"], &list.first),
    );
    let tables = [Some(units), containers.map(|list| of_cgroups("CONTAINER", &list.first)), Some(processes)];
    Vec::from_iter(tables.into_iter().flatten()).join("\n")
}

fn consumer_row(consumer: &Consumer) -> PrintedRow {
    let rate = |bytes: Option<u64>| plain_cell_or(bytes.map(|bytes| format_bytes(bytes) + "/s"), "-");
    let mut row = vec![
        plain_cell(escape(consumer.name.as_str())),
        plain_cell_or(format_cpu(consumer), "-"),
        plain_cell_or(consumer.memory_bytes.map(format_bytes), "-"),
    ];
    match consumer.pid {
        Some(pid) => row.push(plain_cell(pid)),
        None => row.extend([rate(consumer.read_per_second), rate(consumer.written_per_second)]),
    }
    row
}

/// Names the units and containers that use most of what is at its threshold. The node is asked only in that case.
pub(super) async fn fetch_busiest(client: &Client, view: &NodeView) -> Vec<String> {
    let high = measures_at_level(view);
    let keys = [(SortKey::Cpu, [Measure::Cpu, Measure::Load]), (SortKey::Memory, [Measure::Memory, Measure::Swap])];
    let keys = Vec::from_iter(keys.into_iter().filter(|(_, measures)| measures.iter().any(|it| high.contains(it))));
    if keys.is_empty() {
        return Vec::new();
    }
    let answer = tokio::time::timeout(WHY_WAIT, fetch_sorted(client, &view.node.node_id, SortKey::Cpu)).await;
    let Ok(Ok(top)) = answer else { return Vec::new() };
    keys.into_iter().filter_map(|(key, _)| describe_busiest(&top, key)).collect()
}

fn describe_busiest(top: &TopLists, key: SortKey) -> Option<String> {
    let lists = [("", &top.units), ("container ", &top.containers)].into_iter();
    let mut all = Vec::from_iter(lists.flat_map(|(kind, list)| {
        list.iter().flat_map(|list| list.first.iter()).filter_map(move |it| Some((key.figure(it)?, kind, it)))
    }));
    all.sort_by_key(|(figure, ..)| Reverse(*figure));
    // What uses less than a tenth of the first is not the cause.
    let least = all.first()?.0.div_ceil(10).max(1);
    let describe = |(figure, kind, consumer): (u64, &str, &Consumer)| {
        let figure = match key {
            SortKey::Cpu => format_cpu(consumer)? + " of a core",
            SortKey::Memory | SortKey::Io => format_bytes(figure),
        };
        Some(format!("{kind}{} ({figure})", escape(consumer.name.as_str())))
    };
    let named = Vec::from_iter(all.into_iter().filter(|(figure, ..)| *figure >= least).take(3).filter_map(describe));
    (!named.is_empty()).then(|| named.join(", "))
}
