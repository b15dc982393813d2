//! `events`: what happened to the discovery window, machines and nodes.

use clap::Args;
use lucia_people::api::host_api::{EventLine, EventsView};
use lucia_people::text::display;
use lucia_people::text::table::{PrintedRow, Screen, plain_cell, plain_cell_or};

use super::nodes::format_instance;
use crate::output::event_table::EventTable;
use crate::output::names::DisplayNames;
use crate::output::terminal::format_time;
use crate::problem::Failure;
use crate::session::Session;

/// Show recent events of nodes and new machines.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  luciactl nodes events\n  luciactl nodes events --follow\n  luciactl nodes events -o wide"
)]
pub(crate) struct Events {
    /// Keep printing new events.
    #[arg(long, short)]
    follow: bool,
    /// Show only events after this number.
    #[arg(long, value_name = "N", default_value_t = 0)]
    after: u64,
}

pub(super) async fn list_events(session: &Session, args: Events) -> Result<(), Failure> {
    let Events { mut after, follow } = args;
    let mut list =
        EventTable::new(session, &["NUMBER", "TIME", "EVENT", "BY", "NODE", "DETAILS"], &["NODE ID"], follow);
    loop {
        let view: EventsView = session.client.fetch_events(after, follow).await?;
        list.print_lines(
            &view.events,
            |event| event.node_id.iter(),
            |event, names, screen| (event_row(event, names, screen), format_clone_instances(event)),
        )
        .await?;
        after = view.events.last().map_or(after, |event| event.sequence);
        if after >= view.last_sequence || view.events.is_empty() {
            list.warn_omitted_columns_once()?;
            if !follow {
                return list.finish(if after == 0 { "No events yet.\n" } else { "" });
            }
        }
    }
}

fn event_row(line: &EventLine, names: &DisplayNames, screen: Screen) -> PrintedRow {
    vec![
        plain_cell(line.sequence),
        plain_cell(format_time(screen, line.at)),
        plain_cell(display::describe_event(line.kind.as_str())),
        plain_cell(display::actor_display_name(line.actor.as_str())),
        plain_cell_or(line.node_id.as_ref().map(|id| names.display_name(id)), ""),
        plain_cell_or(line.names.as_ref().map(|names| format!("{} -> {}", names.from, names.to)), ""),
        plain_cell_or(line.node_id.as_ref(), ""),
    ]
}

/// Lists the instances of an identity, below the event that froze it.
fn format_clone_instances(event: &EventLine) -> String {
    event.instances.iter().map(|instance| format!("        {}\n", format_instance(instance))).collect()
}
