//! `events`: what happened to the discovery window, machines and nodes.

use clap::Args;
use lucia_people::host_api::{EventLine, EventsView};
use lucia_people::words;

use super::nodes::holder;
use crate::happened::Happened;
use crate::names::Names;
use crate::problem::Failure;
use crate::session::Session;
use crate::table::{PrintedRow, Screen, or, plain};

/// Show recent events of nodes, machines and the discovery window.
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

pub(super) async fn events(session: &Session, asked: Events) -> Result<(), Failure> {
    let Events { mut after, follow } = asked;
    let mut list = Happened::new(session, &["NUMBER", "TIME", "EVENT", "BY", "NODE", "DETAILS"], &["NODE ID"], follow);
    loop {
        let view: EventsView = session.client.events(after, follow).await?;
        list.write(
            &view.events,
            |event| event.device_id.iter(),
            |event, names, screen| (row(event, names, screen), under(event)),
        )
        .await?;
        after = view.events.last().map_or(after, |event| event.sequence);
        if after >= view.last_sequence || view.events.is_empty() {
            list.cut()?;
            if !follow {
                return list.end(if after == 0 { "No events yet.\n" } else { "" });
            }
        }
    }
}

fn row(line: &EventLine, names: &Names, screen: Screen) -> PrintedRow {
    vec![
        plain(line.sequence),
        plain(screen.time(line.at)),
        plain(words::event_named(line.kind.as_str())),
        plain(words::actor(line.actor.as_str())),
        or(line.device_id.as_ref().map(|id| names.of(id)), ""),
        or(line.names.as_ref().map(|names| format!("{} -> {}", names.from, names.to)), ""),
        or(line.device_id.as_ref(), ""),
    ]
}

/// Lists the instances of an identity, below the event that froze it.
fn under(event: &EventLine) -> String {
    event.holders.iter().map(|who| format!("        {}\n", holder(who))).collect()
}
