//! What differs between two lists, and which job did it. Times are by the node's clock.

use std::collections::BTreeMap;

use lucia_people::api::packages::{ChangeLine, ChangeOrder};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::packages::InstalledPackage;
use lucia_proto::node::updates::UpdatesResult;

use crate::store::packages::changes::ChangeGroup;

/// Returns the changes by name, without orders.
pub(super) fn list_differences<'a>(
    former: impl Iterator<Item = &'a InstalledPackage>,
    current: &'a [InstalledPackage],
) -> Vec<ChangeLine> {
    let mut pairs: BTreeMap<_, _> = former.map(|old| (old.key(), [Some(old), None])).collect();
    for new in current {
        let [_, slot] = pairs.entry(new.key()).or_default();
        *slot = Some(new);
    }
    let change = |[old, new]: [Option<&InstalledPackage>; 2]| {
        let [from, to] = [old, new].map(|package| package.map(|package| &package.version));
        let InstalledPackage { name, architecture, source, .. } = new.or(old).filter(|_| from != to)?.clone();
        Some(ChangeLine { name, architecture, source, from: from.cloned(), to: to.cloned(), order: None })
    };
    pairs.into_values().filter_map(change).collect()
}

/// A job that ran between two lists.
pub(super) struct SuspectJob {
    pub(super) order: ChangeOrder,
    /// `None` while it runs.
    pub(super) ended_at: Option<UnixTime>,
    pub(super) result: Option<Box<UpdatesResult>>,
}

impl SuspectJob {
    /// apt adds the architecture to a name only where that is needed.
    fn has_installed(&self, ChangeLine { name, architecture, to, .. }: &ChangeLine) -> bool {
        let Some((result, to)) = self.result.as_ref().zip(to.as_ref()) else { return false };
        [name.to_string(), format!("{name}:{architecture}")].iter().any(|name| {
            let mut listed = result.upgraded.first.iter().chain(result.added.first.iter());
            let mut complete = result.versions.iter().flat_map(|all| [&all.upgrades, &all.additions]);
            listed.any(|change| change.name.as_str() == name && change.to.as_str() == to.as_str())
                || complete.any(|versions| versions.contains(name, to.as_str()))
        })
    }
}

/// Gives each change to the latest job whose result names it, or else to the latest that ran when dpkg last wrote, at
/// `changed_at`. `jobs` had started by then, and are newest first.
pub(super) fn group_by_order(
    changes: impl Iterator<Item = ChangeLine>,
    changed_at: UnixTime,
    jobs: &[SuspectJob],
) -> Vec<ChangeGroup> {
    let running = jobs.iter().position(|job| job.ended_at.is_none_or(|end| changed_at <= end));
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for change in changes {
        let confirmed = jobs.iter().position(|job| job.has_installed(&change));
        groups.entry((confirmed.or(running), confirmed.is_some())).or_default().push(change);
    }
    let order = |place: usize, is_confirmed| Some(ChangeOrder { is_confirmed, ..jobs.get(place)?.order.clone() });
    let group = |((place, is_confirmed), changes): ((Option<usize>, _), _)| ChangeGroup {
        order: place.and_then(|place| order(place, is_confirmed)),
        changes,
    };
    groups.into_iter().map(group).collect()
}
