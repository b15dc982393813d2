//! `updates history`: which packages changed where, and who ordered it.

use clap::Args;
use lucia_daemon::clock::now;
use lucia_people::api::packages::{ChangeLine, ChangeSet, PackageChangesView};
use lucia_people::text::table::{Screen, Tone, plain_cell, plain_cell_or, render_table_or_message};
use lucia_proto::base::glob::Glob;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;

use super::logs::parse_time;
use super::packages::PackageSearch;
use crate::output::print_note;
use crate::output::terminal::format_time;
use crate::problem::Failure;
use crate::select::NodeChoice;
use crate::session::Session;

/// Show which packages changed where, and who ordered it.
///
/// It includes changes made outside Lucia, and goes back 400 days, or to a node's first list of packages. "probably" means
/// that the order was running at the time, but its result does not name the package.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl updates history --since 90d
  luciactl updates history web-1
  luciactl updates history --label env=prod --package 'openssl,linux-image-*' --json")]
pub(super) struct PackageHistoryArgs {
    #[command(flatten)]
    nodes: NodeChoice,
    /// Skip changes before this time: an age such as 2h or 90d, or UTC such as 2026-12-25.
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = |text: &str| parse_time(text, now()))]
    since: UnixTime,
    /// Show only these packages or source packages, separated by commas. * stands for any characters.
    #[arg(long, value_name = "PACKAGES", value_delimiter = ',')]
    package: Vec<Glob>,
}

pub(super) async fn show_package_history(session: &Session, args: &PackageHistoryArgs) -> Result<(), Failure> {
    let (client, out) = (&session.client, session.out);
    let fetch = async |choice, node: Option<&String>| {
        let mut search = PackageSearch::new(client, &args.package, choice).await?;
        search.filter.extend(node.map(|name| ("node", name.clone())));
        search.filter.push(("since", args.since.to_string()));
        let mut view = client.fetch_package_changes(&search.filter).await?;
        view.sets.retain(|set| search.includes(&set.node_id));
        Ok::<_, Failure>(view)
    };
    // One name also stands for the nodes that had it before a removal or a new key.
    let every_node = NodeChoice::default();
    let by_name = match &args.nodes.single_name() {
        Some(name) if name.parse::<Hostname>().is_ok() => Some(fetch(&every_node, Some(name)).await?),
        _ => None,
    };
    let mut view = match by_name {
        Some(view) if !view.sets.is_empty() => view,
        _ => fetch(&args.nodes, None).await?,
    };
    view.sets.reverse();
    view.sets.sort_by_key(|set| set.at);
    out.without_wrapping().print(&view, || format_changes(&view, args.since, out.screen))?;
    if view.before.is_some() {
        print_note("There are too many changes, so the oldest are left out. Choose fewer nodes or packages.");
    }
    Ok(())
}

fn format_changes(view: &PackageChangesView, since: UnixTime, screen: Screen) -> String {
    let row = |set: &ChangeSet, change: &ChangeLine| {
        vec![
            plain_cell(format_time(screen, set.at)),
            plain_cell(&set.hostname),
            plain_cell(format!("{}:{}", change.name, change.architecture).trim_end_matches(":all")),
            plain_cell(change.verb()),
            plain_cell_or(change.from.as_ref(), "-"),
            plain_cell_or(change.to.as_ref(), "-"),
            (change.describe_author(), if change.order.is_some() { Tone::Plain } else { Tone::Attention }),
            plain_cell_or(change.order.as_ref().map(|order| &order.code), "-"),
        ]
    };
    let rows = view.sets.iter().flat_map(|set| set.changes.iter().map(move |change| row(set, change)));
    let heading = ["TIME", "HOSTNAME", "PACKAGE", "CHANGE", "FROM", "TO", "BY", "ORDER"];
    let empty =
        format!("No changes since {since}. A node's history starts with its first list; see luciactl packages --help.");
    let omitted = view.sets.iter().filter_map(ChangeSet::describe_omitted).map(|line| line + "\n");
    // Fitting the table would cut the versions, and drop the order.
    render_table_or_message(&heading, rows, &empty, Screen { width: None, ..screen }) + &omitted.collect::<String>()
}
