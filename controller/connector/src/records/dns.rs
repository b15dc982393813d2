//! Decides which DNS rewrites must change.

use std::collections::{BTreeMap, BTreeSet};

use lucia_people::api::records::{RecordKind, RecordState};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::DnsName;
use lucia_proto::base::network::Network;
use serde::Deserialize;

use super::fleet::{ListedNode, is_within};
use super::{Change, Claim, Plan, Status, node_record};

/// One entry of `/control/rewrite/list`. Equal entries cannot be told apart.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct Rewrite {
    pub(crate) domain: String,
    pub(crate) answer: String,
    /// Absent before AdGuard Home 0.107.68.
    pub(crate) enabled: Option<bool>,
}

/// The names and addresses that may be written.
#[derive(Clone, Debug)]
pub(crate) struct Zone {
    pub(crate) domain: DnsName,
    pub(crate) networks: Vec<Network>,
}

/// The rewrites by name.
struct RewriteIndex<'a>(BTreeMap<String, Vec<&'a Rewrite>>);

impl<'a> RewriteIndex<'a> {
    fn new(rewrites: &'a [Rewrite]) -> Self {
        let mut index = BTreeMap::<_, Vec<_>>::new();
        for rewrite in rewrites {
            index.entry(rewrite.domain.trim_end_matches('.').to_ascii_lowercase()).or_default().push(rewrite);
        }
        Self(index)
    }

    fn with_name(&self, name: &str) -> impl Iterator<Item = &'a Rewrite> {
        self.0.get(name).into_iter().flatten().copied()
    }

    fn equal_to(&self, claim: &Claim) -> impl Iterator<Item = &'a Rewrite> {
        self.with_name(&claim.name).filter(|rewrite| is_equal(rewrite, claim))
    }

    /// AdGuard Home deletes all equal rewrites at once, so one that someone has copied is left to them.
    fn deletion(&self, claim: &Claim) -> Option<Change> {
        (self.equal_to(claim).count() == 1).then(|| Change::Delete(claim.clone()))
    }
}

fn is_equal(rewrite: &Rewrite, claim: &Claim) -> bool {
    rewrite.domain == claim.name && rewrite.answer == claim.address.to_string()
}

impl Zone {
    fn name_of(&self, node: &ListedNode) -> String {
        format!("{}.{}", node.hostname, self.domain)
    }

    pub(crate) fn plan(&self, fleet: &[ListedNode], claims: &[Claim], rewrites: &[Rewrite]) -> Plan {
        let index = RewriteIndex::new(rewrites);
        let (mut present, mut remembered) = (BTreeMap::<&str, &Claim>::new(), BTreeMap::<&NodeId, _>::new());
        for claim in claims {
            remembered.insert(&claim.node, claim.address);
            // A move replaces the first of two claims, so if both exist, someone else has made the second.
            if index.equal_to(claim).next().is_some() {
                present.entry(&claim.name).or_insert(claim);
            }
        }
        let (mut plan, mut names) = (Plan::default(), BTreeSet::new());
        for node in fleet {
            let name = self.name_of(node);
            let usable = node.address.usable(&self.networks).map(|own| own.address);
            // A node without a usable address keeps its last one, through a rename and after the server has lost it.
            let last = remembered.get(&node.id).copied().filter(|address| is_within(&self.networks, *address));
            let wanted = usable.as_ref().ok().copied().or(last);
            let wanted = wanted.map(|address| Claim { node: node.id.clone(), name: name.clone(), address });
            // A name that has passed to a node without an address must not lead to the former one.
            let own = present.get(name.as_str()).copied().filter(|own| own.node == node.id || wanted.is_some());
            if !names.insert(name.clone()) {
                continue;
            }
            if own.is_some() {
                present.remove(name.as_str());
            }
            let is_ours = |rewrite: &Rewrite| {
                own.into_iter().chain(present.get(name.as_str()).copied()).any(|it| is_equal(rewrite, it))
            };
            // After a lost response, a copy that someone has made could not be told from the record that we moved.
            let is_copied = own.is_some_and(|own| index.equal_to(own).count() > 1);
            let others: Vec<_> = index.with_name(&name).filter(|rewrite| is_copied || !is_ours(rewrite)).collect();
            let change = wanted.as_ref().and_then(|wanted| match own {
                Some(own) if own.address == wanted.address || is_copied => None,
                // Ours would become a duplicate of theirs.
                Some(own) if index.equal_to(wanted).next().is_some() => index.deletion(own),
                None if !others.is_empty() => None,
                own => Some(Change::write(wanted.clone(), own)),
            });
            let is_disabled = own.is_some_and(|own| index.equal_to(own).all(|rewrite| rewrite.enabled == Some(false)));
            // A node that gets no record may need the one that someone has made for it.
            let needs_name = wanted.is_some() || node.address.last_known(&self.networks).is_some();
            let status: Status = match (others.first().filter(|_| needs_name), &change, own, usable) {
                (Some(other), ..) => (RecordState::Conflict, Some(format!("{} with {}", other.domain, other.answer))),
                _ if is_disabled => (RecordState::Disabled, None),
                (_, Some(change), ..) => (RecordState::Pending, Some(change.claim().address.to_string())),
                (_, _, Some(own), Err(reason)) => node.address.status_of_unchanged(own.address, reason),
                (_, _, None, Err(reason)) => reason,
                (_, _, _, Ok(_)) => (RecordState::Current, None),
            };
            plan.records.push(node_record(RecordKind::Dns, node, Some(&name), own, status));
            plan.claims.extend(own.map(|own| Claim { node: node.id.clone(), ..own.clone() }));
            plan.changes.extend(change);
        }
        // What is left has lost its name in the worker's list. These claims go first, as they are the older ones.
        let deletions: Vec<_> = present.values().filter_map(|claim| index.deletion(claim)).collect();
        plan.claims.splice(..0, deletions.iter().map(|change| change.claim().clone()));
        plan.changes.extend(deletions);
        plan.with_claims_of_changes()
    }

    pub(crate) fn matching(&self, fleet: &[ListedNode], rewrites: &[Rewrite]) -> Vec<Claim> {
        let index = RewriteIndex::new(rewrites);
        let claim = |node: &ListedNode| {
            let address = node.address.last_known(&self.networks)?.address;
            Some(Claim { node: node.id.clone(), name: self.name_of(node), address })
        };
        fleet.iter().filter_map(claim).filter(|claim| index.equal_to(claim).next().is_some()).collect()
    }
}
