//! The addresses from which people last called. They keep their reserved connections, also after a restart.

use std::collections::BTreeMap;
use std::net::IpAddr;

use lucia_proto::base::bounded::Version;
use lucia_proto::owners::owner::OwnerId;

use super::People;
use crate::lock::lock;
use crate::refusal::error_chain;
use crate::source::Source;
use crate::store::table::AddressesRow;

const ADDRESSES_PER_PERSON: usize = 4;

impl People {
    /// Records that a member of the roster authenticated from this address. The next tick stores it.
    pub(crate) fn note_address(&self, owner: &OwnerId, from: IpAddr) {
        lock(&self.latest_addresses).insert(owner.clone(), from);
    }

    pub(crate) fn stored_addresses(&self) -> Vec<IpAddr> {
        lock(&self.addresses).rows().values().flat_map(|row| row.addresses.iter().copied()).collect()
    }

    /// Stores new addresses in place of the oldest, and forgets those of people who left the roster.
    pub(super) fn store_addresses(&self) {
        let Some(roster) = self.verified_roster() else { return };
        let latest: BTreeMap<OwnerId, IpAddr> = std::mem::take(&mut lock(&self.latest_addresses));
        let mut table = lock(&self.addresses);
        let mut results = Vec::new();
        for (owner, from) in latest {
            let mut addresses = table.rows().get(&owner).map(|row| row.addresses.clone()).unwrap_or_default();
            if addresses.iter().all(|known| Source::from_address(*known) != Source::from_address(from)) {
                addresses.insert(0, from);
                addresses.truncate(ADDRESSES_PER_PERSON);
                results.push(table.put(owner, AddressesRow { schema_version: Version, addresses }));
            }
        }
        let removed: Vec<OwnerId> = table.rows().keys().filter(|id| roster.owner(id).is_none()).cloned().collect();
        results.extend(removed.iter().map(|owner| table.delete(owner)));
        if let Some(error) = results.into_iter().find_map(Result::err) {
            tracing::warn!("{}", error_chain(&*error));
        }
    }
}
