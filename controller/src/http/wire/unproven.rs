//! Connections that have not authenticated, and which of them makes room for a new one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::source::Source;

/// How long a connection is safe from newcomers whose network has about as many. Without it, a client that reconnects
/// whenever it is evicted would push out each of its neighbors before they can authenticate.
pub(super) const GRACE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct UnprovenConnection {
    pub(super) source: Source,
    pub(super) opened: Instant,
    pub(super) evicted: Arc<Notify>,
}

/// Connections by id, which grows with time.
#[derive(Debug, Default)]
pub(super) struct UnprovenConnections {
    by_id: BTreeMap<u64, UnprovenConnection>,
    all: NetworkTree,
}

#[derive(Debug, Default)]
struct NetworkTree {
    connections: BTreeSet<u64>,
    subnets: BTreeMap<Source, Self>,
}

impl NetworkTree {
    fn insert(&mut self, id: u64, path: &[Source]) {
        self.connections.insert(id);
        if let Some((network, rest)) = path.split_first() {
            self.subnets.entry(*network).or_default().insert(id, rest);
        }
    }

    fn remove(&mut self, id: u64, path: &[Source]) {
        self.connections.remove(&id);
        if let Some((network, rest)) = path.split_first()
            && let Some(subnet) = self.subnets.get_mut(network)
        {
            subnet.remove(id, rest);
            if subnet.connections.is_empty() {
                self.subnets.remove(network);
            }
        }
    }

    /// The subnet with the most connections; of equals, the one with the oldest.
    fn busiest_subnet(&self) -> Option<(&Source, &Self)> {
        self.subnets.iter().max_by_key(|(_, subnet)| (subnet.connections.len(), Reverse(subnet.connections.first())))
    }
}

impl UnprovenConnections {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(super) fn insert(&mut self, id: u64, connection: UnprovenConnection) {
        self.all.insert(id, &connection.source.networks());
        self.by_id.insert(id, connection);
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<UnprovenConnection> {
        self.by_id.remove(&id).inspect(|connection| self.all.remove(id, &connection.source.networks()))
    }

    fn ids_from(&self, source: Source) -> Option<&BTreeSet<u64>> {
        let tree = source.networks().iter().try_fold(&self.all, |tree, network| tree.subnets.get(network))?;
        Some(&tree.connections)
    }

    pub(super) fn count_from(&self, source: Source) -> usize {
        self.ids_from(source).map_or(0, BTreeSet::len)
    }

    /// Picks the connection that makes room for another from its own source.
    pub(super) fn pick_from_source(&self, source: Source, now: Instant) -> Option<u64> {
        self.ids_from(source)?.first().copied().filter(|id| self.is_past_grace(*id, now))
    }

    /// Picks the oldest connection of the network that has the most, from the widest network down to one source.
    /// `newcomer` is `None` if it takes precedence over all of these connections.
    pub(super) fn pick_from_busiest(&self, newcomer: Option<Source>, now: Instant) -> Option<u64> {
        let mut own_path = newcomer.map(Source::networks).into_iter().flatten();
        let (mut tree, mut is_unfair, mut shares_network) = (&self.all, newcomer.is_none(), true);
        while let Some((network, busiest)) = tree.busiest_subnet() {
            // The two are compared where their networks part.
            if let Some(own) = own_path.next().filter(|own| shares_network && own != network) {
                let own_count = tree.subnets.get(&own).map_or(0, |subnet| subnet.connections.len());
                (is_unfair, shares_network) = (busiest.connections.len() >= own_count + 2, false);
            }
            tree = busiest;
        }
        tree.connections.first().copied().filter(|id| is_unfair || self.is_past_grace(*id, now))
    }

    fn is_past_grace(&self, id: u64, now: Instant) -> bool {
        self.by_id.get(&id).is_some_and(|connection| now.duration_since(connection.opened) >= GRACE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(text: &str) -> Source {
        Source::from_address(text.parse().unwrap())
    }

    /// Checks which of `open`, oldest first, is picked at once and after the grace period.
    #[track_caller]
    fn check(open: &[&str], newcomer: &str, want: [Option<u64>; 2]) {
        let (mut connections, opened) = (UnprovenConnections::default(), Instant::now());
        for (id, from) in (0..).zip(open) {
            connections.insert(id, UnprovenConnection { source: source(from), opened, evicted: Arc::default() });
        }
        let pick = |now| connections.pick_from_busiest(Some(source(newcomer)), now);
        assert_eq!([opened, opened + GRACE].map(pick), want);
        for (id, _) in (0..).zip(open) {
            connections.remove(id).unwrap();
        }
        assert!(connections.all.subnets.is_empty() && connections.all.connections.is_empty());
    }

    #[tokio::test]
    async fn oldest_connection_of_the_busiest_network_is_evicted() {
        check(&[], "10.0.0.1", [None; 2]);
        check(&["10.0.1.1", "10.0.2.1", "10.0.2.1"], "10.0.3.1", [Some(1); 2]);
        check(&["10.0.1.1", "10.0.2.1", "10.0.2.1"], "10.0.2.2", [Some(1); 2]);
        check(&["10.0.1.1", "10.0.2.1", "10.0.2.1"], "10.0.2.1", [None, Some(1)]);
        check(&["10.0.2.1", "10.0.1.1", "10.0.3.1"], "10.0.4.1", [None, Some(0)]);
        // Spreading over the addresses of a /24, the /64s of a /56 or the /56s of a /48 gains nothing.
        check(&["10.0.1.1", "10.0.1.1", "10.0.2.1", "10.0.2.2", "10.0.2.3"], "10.0.3.1", [Some(2); 2]);
        check(&["fd00::1", "fd00::1", "fd00:0:0:101::", "fd00:0:0:102::", "fd00:0:0:103::"], "fd01::", [Some(2); 2]);
        check(&["fd00::1", "fd00::1", "fd00:0:1:100::", "fd00:0:1:200::", "fd00:0:1:300::"], "fd01::", [Some(2); 2]);
    }
}
