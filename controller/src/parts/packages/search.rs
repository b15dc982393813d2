//! The search over the lists of all nodes.

use lucia_people::api::packages::{ListGap, NodePackages, PACKAGES_PER_RESPONSE, PackagesView, SearchResult};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;

use super::Packages;
use super::filter::PackageFilter;
use crate::lock::lock;
use crate::parts::fleet::PackageReport;
use crate::store::packages::lists::ListVersion;

impl Packages {
    /// Returns the answer of each chosen node whose name sorts after `after`, as far as they fit.
    pub fn search(&self, filter: &PackageFilter, after: Option<&Hostname>) -> PackagesView {
        let mut reports = self.fleet.package_reports();
        reports.retain(|it| Some(&it.hostname) > after && filter.matches_node(&it.node_id, &it.hostname, &self.labels));
        reports.sort_unstable_by(|left, right| left.hostname.cmp(&right.hostname));
        let rows = lock(&self.rows);
        let (store, refused) = (&rows.lists, lock(&self.uploads).refused_lists());
        let named = store.select(|package| filter.relevant_version(package).is_some());
        let found = store.narrow(&named, |package| filter.matches_package(package));
        let (mut view, mut count) = (PackagesView { server_time: self.clock.now(), nodes: Vec::new(), next: None }, 0);
        for report in reports {
            if count >= PACKAGES_PER_RESPONSE {
                view.next = view.nodes.last().map(|node| node.hostname.clone());
                break;
            }
            let list = store.lists().get(&report.node_id);
            let (as_of, gap) = assess_list(&report, list.map(|list| list.version), refused.get(&report.node_id));
            let mut packages = Vec::from_iter(list.into_iter().flat_map(|list| store.selected(list, &found)).cloned());
            packages.sort_unstable();
            count += packages.len();
            let result = match list {
                None => SearchResult::Unknown,
                Some(_) if !packages.is_empty() => SearchResult::Found,
                Some(list) if store.selected(list, &named).next().is_some() => SearchResult::NotBelow,
                Some(_) => SearchResult::NotInstalled,
            };
            let PackageReport { node_id, hostname, .. } = report;
            view.nodes.push(NodePackages { node_id, hostname, result, as_of, gap, packages });
        }
        view
    }
}

/// Returns when the stored list was last known to be right, and why it is not the current one.
fn assess_list(
    report: &PackageReport,
    stored: Option<ListVersion>,
    refused: Option<&Digest>,
) -> (Option<UnixTime>, Option<ListGap>) {
    let received_at = stored.map(|stored| stored.received_at);
    let gap = match (report.digest, report.is_supported) {
        (Some(digest), _) if stored.is_some_and(|stored| stored.digest == digest) => {
            return (received_at.max(report.last_seen), None);
        }
        // Heartbeats are stored with a delay, so after a crash the last one may be older than the list.
        _ if received_at > report.last_seen => return (received_at, None),
        (Some(digest), _) if refused == Some(&digest) => ListGap::Refused,
        (Some(_), _) | (None, None) => ListGap::Waiting,
        (None, Some(false)) => ListGap::OldAgent,
        (None, Some(true)) => ListGap::Unreadable,
    };
    (received_at, Some(gap))
}
