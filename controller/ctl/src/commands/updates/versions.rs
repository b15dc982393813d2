//! The versions that an installation signs: those that its nodes are offered, or those of an earlier run.
//!
//! The controller reports both. A false list gains it nothing, because a node takes a version only from its own sources.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lucia_people::api::calls::PeopleCall;
use lucia_people::api::jobs::ResultsView;
use lucia_people::api::order_state::NodeStage;
use lucia_people::api::updates::UpdatesLine;
use lucia_people::api::waves::RolloutView;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::ORDER_NODES_MAX;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::pluralize;
use lucia_proto::base::version_list::PackageVersions;
use lucia_proto::node::heartbeat::{UpdateState, Updates};
use lucia_proto::node::liveness::Liveness;
use lucia_proto::node::queries::QueryKind;
use lucia_proto::node::updates::CheckUpdates;
use lucia_proto::orders::{InstallUpdates, UpdateScope};
use lucia_proto::pki::key::VerificationCode;
use tokio::time::{Instant, sleep};

use crate::call_error::{CallError, malformed_response};
use crate::client::Client;
use crate::output::print_note;
use crate::output::text::abbreviated_list;
use crate::problem::{FAILED, Failure, problems};
use crate::select::find::fetch_node;

const COUNT_POLL_GAP: Duration = Duration::from_secs(1);
const COUNT_WAIT_MAX: Duration = Duration::from_secs(120);
/// How many nodes with the same offer are tried for its whole list.
const LIST_ATTEMPTS: usize = 3;

problems! {
    /// Why `--same-as` has no versions.
    enum SameAsError {
        NothingInstalled(code: VerificationCode) = "not_possible", FAILED,
            ["nothing was ordered: order {code} has installed no package, or its results are no longer stored"],
            ["see luciactl orders result {code}"];
        Incomplete(code: VerificationCode) = "not_possible", FAILED,
            ["nothing was ordered: a result of order {code} does not list all of its packages"],
            ["leave out --same-as, and compare the list with --dry-run"];
    }
}

/// Adds the packages that a heartbeat has no room for, unless the node has counted again since.
pub(super) async fn fetch_remaining_packages(
    client: &Client,
    node: &NodeId,
    updates: &mut Updates,
) -> Result<(), CallError> {
    while let Some(from) = u32::try_from(updates.packages.len()).ok().filter(|listed| *listed < updates.count) {
        let query = CheckUpdates { stack: None, from: Some(from) };
        let page = client.query_node(node, QueryKind::CheckUpdates, &query, |view| view.check_updates).await?;
        match page.packages.filter(|more| !more.is_empty() && page.checked_at == updates.checked_at) {
            Some(more) => updates.packages.extend(more.iter().cloned()),
            None => break,
        }
    }
    Ok(())
}

pub(super) async fn fetch_lines(client: &Client, nodes: &BTreeSet<NodeId>) -> Result<Vec<UpdatesLine>, CallError> {
    Ok(client.fetch_updates().await?.nodes.into_iter().filter(|line| nodes.contains(&line.node_id)).collect())
}

/// Like [`fetch_lines`], after the nodes have counted that are doing so, or that have not since their agent started.
async fn fetch_counted_lines(client: &Client, nodes: &BTreeSet<NodeId>) -> Result<Vec<UpdatesLine>, CallError> {
    let is_checking = |line: &UpdatesLine| line.activity == Some(UpdateState::Checking);
    let is_uncounted = |line: &UpdatesLine| {
        line.state == Liveness::Online
            && (is_checking(line) || (line.checked_at.is_none() && line.activity != Some(UpdateState::Installing)))
    };
    let (mut lines, mut awaited) = (fetch_lines(client, nodes).await?, BTreeSet::new());
    for line in lines.iter().filter(|line| is_uncounted(line)) {
        let query = CheckUpdates::default();
        let request = client.query_node(&line.node_id, QueryKind::CheckUpdates, &query, |view| view.check_updates);
        if is_checking(line) || request.await.is_ok() {
            awaited.insert(line.node_id.clone());
        }
    }
    if !awaited.is_empty() {
        print_note(&format!("Waiting for the list of updates of {}...", pluralize(awaited.len() as u64, "node")));
    }
    let deadline = Instant::now() + COUNT_WAIT_MAX;
    while lines.iter().any(|line| awaited.contains(&line.node_id) && is_uncounted(line)) && Instant::now() < deadline {
        sleep(COUNT_POLL_GAP).await;
        lines = fetch_lines(client, nodes).await?;
    }
    Ok(lines)
}

/// One version of a package, and whether it is new on its nodes.
pub(super) type OfferedVersion = (String, String, bool);

/// What an order would install, by its nodes' last checks.
#[derive(Default)]
pub(super) struct PendingVersions {
    pub(super) nodes_by_version: BTreeMap<OfferedVersion, BTreeSet<Hostname>>,
    /// The nodes whose list is unknown or incomplete.
    pub(super) unknown: BTreeSet<Hostname>,
    /// The nodes that have nothing to install.
    pub(super) idle: BTreeSet<NodeId>,
}

/// Returns what `order` would install on a node with these updates.
fn choose_versions(order: &InstallUpdates, updates: &Updates) -> Vec<OfferedVersion> {
    let counted = updates.packages.iter().map(|it| (&it.name, &it.candidate, it.security, false));
    let uncounted = updates.detail.iter().flat_map(|detail| &detail.offer).flat_map(|offer| offer.uncounted.iter());
    let uncounted = uncounted.filter(|it| order.held_too || !it.needs_held_too);
    let chosen = counted.chain(uncounted.map(|it| (&it.name, &it.candidate, it.security, it.is_new))).filter(
        |(name, _, is_security, is_new)| {
            (*is_security || order.scope == UpdateScope::All) && order.chooses(name.as_str(), *is_new)
        },
    );
    let chosen =
        Vec::from_iter(chosen.map(|(name, version, _, is_new)| (name.to_string(), version.to_string(), is_new)));
    // A new package comes only with an upgrade.
    if chosen.iter().all(|(.., is_new)| *is_new) { Vec::new() } else { chosen }
}

/// Returns the longest list that one of these nodes with the same offer gives, and whether it is complete.
async fn fetch_offer(client: &Client, group: &[&UpdatesLine]) -> Result<Option<(Updates, bool)>, Failure> {
    let mut best = None;
    for line in group.iter().take(LIST_ATTEMPTS) {
        let Some(mut updates) = fetch_node(client, &line.node_id).await?.updates else { continue };
        // A node that is offline or forbids the query is named among the unknown.
        let _ = fetch_remaining_packages(client, &line.node_id, &mut updates).await;
        if updates.packages.len() >= updates.count as usize {
            return Ok(Some((updates, true)));
        }
        best = Some((updates, false));
    }
    Ok(best)
}

impl PendingVersions {
    /// Fetches one list for each group of nodes that are offered the same versions.
    pub(super) async fn fetch(
        client: &Client,
        order: &InstallUpdates,
        nodes: &BTreeSet<NodeId>,
    ) -> Result<Self, Failure> {
        let (mut lines, mut pending) = (fetch_counted_lines(client, nodes).await?, Self::default());
        lines.sort_by_key(|line| line.state != Liveness::Online);
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        lines.iter().for_each(|line| groups.entry(line.offer).or_default().push(line));
        for (offer, group) in groups {
            let found = if offer.is_some() { fetch_offer(client, &group).await? } else { None };
            let names = || group.iter().map(|line| line.hostname.clone());
            let versions = found.as_ref().map(|(updates, _)| choose_versions(order, updates)).unwrap_or_default();
            if !matches!(found, Some((_, true))) {
                pending.unknown.extend(names());
            }
            if versions.is_empty() {
                pending.idle.extend(group.iter().map(|line| line.node_id.clone()));
            }
            for version in versions {
                pending.nodes_by_version.entry(version).or_default().extend(names());
            }
        }
        Ok(pending)
    }

    /// A name that no order can hold is left out, so its node keeps that package back.
    pub(super) fn to_signed_list(&self) -> PackageVersions {
        let mut list = PackageVersions::default();
        for (name, version, is_new) in self.nodes_by_version.keys() {
            let _ = list.insert(name, version, *is_new);
        }
        list
    }
}

/// Returns what an earlier order or its rollout has installed, and the nodes on which it has not succeeded.
pub(super) async fn fetch_installed_versions(
    client: &Client,
    code: &VerificationCode,
) -> Result<(PackageVersions, Option<String>), Failure> {
    let progress = client.fetch_order_progress(code, None).await?;
    let waves = match progress.wave {
        Some(_) => client.call::<RolloutView>(PeopleCall::Rollout, code).await?.waves,
        None => vec![progress],
    };
    let mut all = PackageVersions::default();
    for order in BTreeSet::from_iter(waves.iter().map(|wave| wave.order.verification_code())) {
        let mut last = 0;
        // Every page has a result, so no honest controller has more pages.
        for _ in 0..ORDER_NODES_MAX {
            let page: ResultsView = client.fetch_page_after(PeopleCall::JobResults, &order, &last).await?;
            for updates in page.results.iter().filter_map(|view| view.result.updates.as_deref()) {
                let installed = updates.installed_versions().ok_or_else(|| SameAsError::Incomplete(code.clone()))?;
                let added =
                    installed.entries().try_for_each(|(name, version, is_new)| all.insert(name, version, is_new));
                added.map_err(malformed_response)?;
            }
            if !page.has_more || page.last <= last {
                break;
            }
            last = page.last;
        }
    }
    if all.upgrades.is_empty() {
        return Err(SameAsError::NothingInstalled(code.clone()).into());
    }
    let others = waves.iter().flat_map(|wave| &wave.nodes).filter(|node| node.stage != NodeStage::Done);
    Ok((all, abbreviated_list(others.map(|node| node.display_name()), false)))
}
