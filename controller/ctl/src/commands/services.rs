//! `services`: the units and containers of one node, or what has failed on many.

use clap::Args;
use lucia_daemon::clock::now;
use lucia_people::api::host_api::NodeLine;
use lucia_people::text::table::{PrintedRow, Screen, Tone, plain_cell, plain_cell_or, render_table_or_message};
use lucia_people::text::update_text::describe_unlisted_count;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::{BadUnitName, Hostname, UnitName};
use lucia_proto::base::text::{escape, format_bytes, format_duration, pluralize};
use lucia_proto::node::queries::QueryKind;
use lucia_proto::node::services::{ContainerList, ContainerState, Containers, Services, UnitList, UnitState};
use serde::Serialize;

use crate::call_error::CallError;
use crate::client::Client;
use crate::orders::follow::NOT_DONE;
use crate::output::print_note;
use crate::output::text::abbreviated_list;
use crate::problem::{Failure, USAGE, problems};
use crate::retry::ProgressLine;
use crate::select::find::fetch_node;
use crate::select::{NodeChoice, SelectionError};
use crate::session::{Invocation, Session};

const UNIT_COLUMNS: [&str; 5] = ["UNIT", "STATE", "SINCE", "RESTARTS", "MEMORY"];

problems! {
    /// Why the list is missing or incomplete.
    enum ServicesError {
        Incomplete(nodes: String) = "ask_failed", NOT_DONE, ["the list is incomplete for {nodes}"];
        Unit(text: String, why: BadUnitName) = "", USAGE, ["invalid unit \"{}\": expected {why}", escape(text)], ["see luciactl services NODE"];
    }
}

/// Show a node's services and containers, or the failed units of many nodes.
///
/// It exits with 2 if the list is incomplete. A failed unit does not change the exit code.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  luciactl services web-1\n  luciactl services web-1 nginx\n  luciactl services --label role=web nginx\n  luciactl services --all"
)]
#[command(
    override_usage = "luciactl services [OPTIONS] <NODES|--node NODE|--label KEY=VALUE|--all> [UNIT]",
    mut_group("NodeChoice", |nodes| nodes.required(true)),
    mut_arg("all", |all| all.conflicts_with("node")),
    mut_arg("nodes", |nodes| nodes.value_name("NODES UNIT").help(
        "The nodes, separated by commas. Then a unit, to show only that one, even if it is not running"
    ))
)]
pub(crate) struct ServicesArgs {
    #[command(flatten)]
    nodes: NodeChoice,
    /// Taken from the end of the positional arguments.
    #[arg(skip)]
    unit: Option<UnitName>,
}

impl ServicesArgs {
    fn with_unit(mut self) -> Result<Self, Failure> {
        let unit = self.nodes.take_trailing_argument();
        if self.nodes.has_surplus() {
            return Err(SelectionError::Arguments("services NODES [UNIT], with commas between the nodes").into());
        }
        let parse = |text: String| {
            text.parse().or_else(|_| format!("{text}.service").parse()).map_err(|why| ServicesError::Unit(text, why))
        };
        self.unit = unit.map(parse).transpose()?;
        Ok(self)
    }

    fn is_for_one_node(&self) -> bool {
        self.nodes.single_name().is_some()
    }
}

#[derive(Serialize)]
struct ServicesReport<'a> {
    nodes: &'a [NodeServices],
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct NodeServices {
    node_id: NodeId,
    hostname: Hostname,
    #[serde(flatten)]
    units: Option<UnitList>,
    #[serde(flatten)]
    engine: Option<ContainerList>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl NodeServices {
    async fn fetch(client: &Client, node: NodeLine, args: &ServicesArgs) -> Result<Self, Failure> {
        let id = &node.node_id;
        let mut found = Self { node_id: id.clone(), hostname: node.hostname, units: None, engine: None, error: None };
        let units = client
            .query_node(id, QueryKind::Services, &Services { unit: args.unit.clone() }, |view| view.services)
            .await;
        if !args.is_for_one_node() {
            found.units = found.ok_or_record_refusal(units)?.map(|list| UnitList {
                units: list
                    .units
                    .first
                    .iter()
                    .filter(|unit| args.unit.is_some() || unit.is_failing(now()))
                    .cloned()
                    .collect(),
            });
            return Ok(found);
        }
        found.units = Some(units?);
        if args.unit.is_none() && fetch_node(client, id).await?.has_engine {
            found.engine = found.ok_or_record_refusal(
                client.query_node(id, QueryKind::Containers, &Containers {}, |view| view.containers).await,
            )?;
        }
        Ok(found)
    }

    fn ok_or_record_refusal<T>(&mut self, answer: Result<T, CallError>) -> Result<Option<T>, CallError> {
        if let Err(error @ CallError::Refused(_)) = &answer {
            self.error = Some(error.to_string());
            return Ok(None);
        }
        answer.map(Some)
    }

    fn unit_rows(&self) -> impl Iterator<Item = PrintedRow> {
        self.units.iter().flat_map(|list| list.units.first.iter()).map(unit_row)
    }

    fn format_tables(&self, screen: Screen) -> String {
        let mut out = render_table_or_message(&UNIT_COLUMNS, self.unit_rows(), "No units.", screen);
        out.extend(
            self.units
                .iter()
                .filter_map(|list| describe_unlisted_count(list.units.count, list.units.first.len()))
                .map(|more| more + "\n"),
        );
        if let Some(list) = self.engine.as_ref().and_then(|engine| engine.containers.as_ref()) {
            let heading = ["CONTAINER", "STATE", "RESTARTS", "PROJECT", "IMAGE"];
            out += "\n";
            out += &render_table_or_message(&heading, list.first.iter().map(container_row), "No containers.", screen);
            out.extend(describe_unlisted_count(list.count, list.first.len()).map(|more| more + "\n"));
        }
        out
    }
}

pub(super) async fn list_services(at: &Invocation, args: ServicesArgs) -> Result<(), Failure> {
    let args = args.with_unit()?;
    let session = Session::open(at).await?;
    let (client, out) = (&session.client, session.out);
    let chosen = args.nodes.select_for_reading(client).await?;
    let (mut nodes, mut progress) = (Vec::new(), ProgressLine::new("Asking nodes", chosen.len()));
    for node in chosen {
        nodes.push(NodeServices::fetch(client, node, &args).await?);
        progress.advance();
    }
    drop(progress);
    let errors: Vec<_> = nodes.iter().filter_map(|node| Some((&node.hostname, node.error.as_ref()?))).collect();
    out.print(&ServicesReport { nodes: &nodes }, || {
        if args.is_for_one_node() {
            return nodes.iter().map(|node| node.format_tables(out.screen)).collect();
        }
        let rows =
            nodes.iter().flat_map(|node| node.unit_rows().map(|row| [vec![plain_cell(&node.hostname)], row].concat()));
        let wanted = args.unit.as_ref().map_or_else(|| "failed units".to_owned(), ToString::to_string);
        let empty = format!("No {wanted} on {}.", pluralize((nodes.len() - errors.len()) as u64, "node"));
        render_table_or_message(&[&["HOSTNAME"][..], &UNIT_COLUMNS].concat(), rows, &empty, out.screen)
    })?;
    errors.iter().for_each(|(name, error)| print_note(&format!("{name}: {error}")));
    abbreviated_list(errors.iter().map(|(name, _)| name), false)
        .map_or(Ok(()), |names| Err(ServicesError::Incomplete(names).into()))
}

fn unit_row(unit: &UnitState) -> PrintedRow {
    let state =
        if unit.active == unit.sub { unit.active.to_string() } else { format!("{} ({})", unit.active, unit.sub) };
    vec![
        plain_cell(&unit.name),
        (state, if unit.is_failing(now()) { Tone::Bad } else { Tone::Plain }),
        plain_cell_or(unit.since.map(|at| format!("{} ago", format_duration(now().since(at)))), "-"),
        plain_cell_or(unit.restarts, "-"),
        plain_cell_or(unit.memory_bytes.map(format_bytes), "-"),
    ]
}

fn container_row(container: &ContainerState) -> PrintedRow {
    let ContainerState { name, image, state, health, restarts, project } = container;
    let is_bad = matches!(state.as_str(), "restarting" | "dead")
        || health.as_ref().is_some_and(|health| health.as_str() == "unhealthy");
    let state = health.as_ref().map_or_else(|| state.to_string(), |health| format!("{state} ({health})"));
    vec![
        plain_cell(name),
        (state, if is_bad { Tone::Bad } else { Tone::Plain }),
        plain_cell(restarts),
        plain_cell_or(project.as_ref(), "-"),
        plain_cell(image),
    ]
}
