//! `packages`: which nodes have a package, and in which version.

use std::collections::BTreeSet;

use clap::Args;
use lucia_people::api::packages::{NodePackages, PackagesView, SearchResult, VersionBound, describe_source};
use lucia_people::text::name_order::natural_sort_key;
use lucia_people::text::table::{Screen, Tone, plain_cell, render_table};
use lucia_proto::base::glob::Glob;
use lucia_proto::base::ids::NodeId;
use lucia_proto::node::packages::InstalledPackage;

use crate::client::Client;
use crate::output::print_note;
use crate::problem::{Failure, USAGE, problems};
use crate::select::NodeChoice;
use crate::session::Session;

problems! {
    /// Why no packages were searched.
    enum PackagesError {
        NothingChosen = "", USAGE, ["no package or node was named"],
            ["use luciactl packages openssl, or for one node's whole list luciactl packages --node NODE"];
    }
}

/// Show which nodes have a package, and in which version.
///
/// It answers from the list that each node has last sent, so also for nodes that are off, and shows how old each answer
/// is. A node that has sent no list is named as unknown.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl packages openssl --below 3.5.9
  luciactl packages openssh --below 1:10.0p1-7 --label env=prod
  luciactl packages 'libssl*,libc6:i386' web-1,web-2
  luciactl packages --node web-1
  luciactl packages sudo --json")]
pub(crate) struct PackagesArgs {
    /// Packages or source packages, separated by commas. * stands for any characters.
    #[arg(value_name = "PACKAGES", value_delimiter = ',', num_args = 1, action = clap::ArgAction::Set)]
    names: Vec<Glob>,
    /// Show only versions lower than this, in Debian's order. An epoch counts only if you write one.
    #[arg(long, value_name = "VERSION", requires = "names")]
    below: Option<VersionBound>,
    #[command(flatten)]
    nodes: NodeChoice,
}

/// The packages and nodes of a search.
pub(super) struct PackageSearch {
    /// Narrows the search as far as the controller's parameters can.
    pub(super) filter: Vec<(&'static str, String)>,
    /// `None` for all nodes.
    nodes: Option<BTreeSet<NodeId>>,
}

impl PackageSearch {
    pub(super) async fn new(client: &Client, names: &[Glob], choice: &NodeChoice) -> Result<Self, Failure> {
        let names = Vec::from_iter(names.iter().map(Glob::as_str)).join(",");
        let mut filter = Vec::from_iter((!names.is_empty()).then_some(("name", names)));
        if choice.all || choice.is_empty() {
            return Ok(Self { filter, nodes: None });
        }
        let chosen = choice.select_for_reading(client).await?;
        if let [node] = chosen.as_slice() {
            filter.push(("node", node.node_id.to_string()));
        } else if let Some(labels) = choice.plain_labels().filter(|_| choice.node_names().is_empty()) {
            filter.push(("label", labels.to_string()));
        }
        Ok(Self { filter, nodes: Some(chosen.into_iter().map(|node| node.node_id).collect()) })
    }

    pub(super) fn includes(&self, node: &NodeId) -> bool {
        self.nodes.as_ref().is_none_or(|nodes| nodes.contains(node))
    }
}

pub(super) async fn search_packages(session: &Session, args: PackagesArgs) -> Result<(), Failure> {
    let (client, out) = (&session.client, session.out);
    if args.names.is_empty() && args.nodes.is_empty() {
        return Err(PackagesError::NothingChosen.into());
    }
    let mut search = PackageSearch::new(client, &args.names, &args.nodes).await?;
    search.filter.extend(args.below.as_ref().map(|version| ("below", version.to_string())));
    let mut view = client.search_packages(&search.filter).await?;
    view.nodes.retain(|node| search.includes(&node.node_id));
    view.nodes.sort_by_cached_key(|node| natural_sort_key(node.hostname.as_str()));
    // A version that was cut to fit would be misread.
    let out = out.without_wrapping();
    out.print(&view, || format_search(&view, out.screen))?;
    let is_nowhere =
        view.nodes.iter().all(|node| matches!(node.result, SearchResult::NotInstalled | SearchResult::Unknown));
    if let [name] = args.names.as_slice()
        && is_nowhere
        && !out.json
        && !name.as_str().contains('*')
    {
        print_note(&format!("That name must match exactly. To search more widely: luciactl packages '*{name}*'"));
    }
    Ok(())
}

fn format_search(view: &PackagesView, screen: Screen) -> String {
    if view.nodes.is_empty() {
        return "No nodes yet. To add servers: luciactl nodes add USER@HOST\n".to_owned();
    }
    let row = |node: &NodePackages, package: &InstalledPackage| {
        vec![
            plain_cell(&node.hostname),
            plain_cell(&package.name),
            plain_cell(&package.version),
            plain_cell(&package.architecture),
            (node.describe_age(view.server_time), if node.gap.is_some() { Tone::Attention } else { Tone::Plain }),
            plain_cell(describe_source(package)),
        ]
    };
    let rows =
        Vec::from_iter(view.nodes.iter().flat_map(|node| node.packages.iter().map(move |package| row(node, package))));
    let heading = ["HOSTNAME", "PACKAGE", "VERSION", "ARCH", "AS OF", "SOURCE"];
    let table = (!rows.is_empty()).then(|| render_table(&heading, &rows, screen));
    table.into_iter().chain([view.describe_totals()]).chain(view.caveats()).map(|part| part + "\n").collect()
}
