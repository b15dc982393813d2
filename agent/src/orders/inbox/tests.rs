//! How the node accepts orders: everything that a controller can send, with simulated crashes.

use std::collections::BTreeMap;

use lucia_durable::crash_point::{crash_at, fail_at};
use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::ids::StartId;
use lucia_proto::orders::exchange::OrdersReply;
use lucia_proto::orders::{Body, CloneDecision, Decision, Draft, OrderCode, OrderKind, SignedOrder, Terms};
use lucia_proto::owners::freshness::{FreshnessAnswer, SignedFreshness};
use lucia_proto::pki::bundle::Bundle;
use lucia_proto::pki::key::PrivateKey;
use lucia_proto::test_support::{OrderWorld, TestCa, grant_key, hostile_orders, key, revoke_key};

use super::*;
use crate::host::scratch::Scratch;

mod checks;
mod orders;
mod rules;
mod runs;
mod states;
mod trust;

const NOW: UnixTime = UnixTime::from_secs(1_795_982_400);
const HOUR: Duration = Duration::from_secs(3600);
const BUNDLE: u64 = 3;

/// A node that has the bundle from its certificate but knows no owners yet.
struct InboxFixture {
    scratch: Scratch,
    state: StateDir,
    world: OrderWorld,
    inbox: OrderInbox,
    /// The current start and its predecessors.
    starts: Vec<StartId>,
    uptime: Duration,
    drawn: u8,
}

fn start() -> StartId {
    StartId::from_random([9; 16])
}

impl InboxFixture {
    fn status(&self) -> OwnersStatus {
        self.inbox.status(&self.inbox.read_policy())
    }

    fn new() -> Self {
        Self::with_world(OrderWorld::new(NOW))
    }

    fn with_world(world: OrderWorld) -> Self {
        let scratch = Scratch::new();
        // Allow every kind, as the staged policy does.
        scratch.put("etc/lucia/agent-policy.toml", "default = \"allow\"\n");
        let state = StateDir::lock(&scratch.root(), "test").unwrap();
        OrderRecord::empty().write(&state).unwrap();
        let inbox = open_inbox(&scratch, &state, &world);
        Self { scratch, state, world, inbox, starts: vec![start()], uptime: HOUR, drawn: 0 }
    }

    /// Returns a node with the roster and a current worker time.
    fn ready() -> Self {
        let mut fixture = Self::new();
        fixture.make_ready();
        fixture
    }

    fn make_ready(&mut self) {
        let roster = Some(self.world.roster.signed().clone());
        self.offer(OrdersReply { roster, ..OrdersReply::default() });
        self.refresh_worker_time();
    }

    /// Requests and receives the worker time.
    fn refresh_worker_time(&mut self) {
        let worker = OrderWorld::new(NOW).ca.worker_key;
        let freshness = Some(self.sign_worker_time(&worker, |_| ()));
        self.offer(OrdersReply { freshness, ..OrdersReply::default() });
    }

    /// Answers the pending worker time request, signed with this key.
    fn sign_worker_time(&mut self, by: &PrivateKey, change: impl FnOnce(&mut FreshnessAnswer)) -> SignedFreshness {
        let nonce = self.next_report().freshness.unwrap_or_else(|| Nonce::from_bytes(&[0; 32]));
        let mut answer = FreshnessAnswer {
            fleet: self.world.fleet,
            node_id: self.world.node.node_id.clone(),
            nonce,
            bundle_version: BUNDLE,
            labels: None,
            register: None,
            schedules: None,
            checks: Default::default(),
            roster_version: self.world.roster.version(),
            time: NOW.plus(self.uptime - HOUR),
        };
        change(&mut answer);
        SignedFreshness::sign(&answer, by).unwrap()
    }

    fn next_report(&mut self) -> OrdersReport {
        self.drawn = self.drawn.wrapping_add(1);
        self.inbox.build_report(Some(&[self.drawn; 32]), self.uptime)
    }

    fn try_offer(&mut self, reply: &OrdersReply) -> Result<Vec<PartOutcome>, StateError> {
        let value = serde_json::to_value(reply).unwrap();
        self.try_value(&value)
    }

    fn try_value(&mut self, value: &serde_json::Value) -> Result<Vec<PartOutcome>, StateError> {
        let hostname = self.world.node.hostname.clone();
        let now = NOW.plus(self.uptime);
        let (start_id, former_starts) = (self.starts.first(), &self.starts[1..]);
        let me = NodeContext {
            hostname: &hostname,
            former_hostname: None,
            machine: None,
            start_id,
            former_starts,
            since_boot: self.uptime,
            now,
        };
        self.inbox.process_offer(&self.state, Offer::parse(value), me)
    }

    /// Offers the reply and returns the parts that were rejected.
    #[track_caller]
    fn rejected_parts(&mut self, reply: &OrdersReply) -> Vec<&'static str> {
        let notes = self.try_offer(reply).unwrap();
        notes.into_iter().filter_map(|note| note.refused.map(|_| note.call)).collect()
    }

    #[track_caller]
    fn offer(&mut self, reply: OrdersReply) {
        let notes = self.try_offer(&reply).unwrap();
        let refused: Vec<_> = notes.into_iter().filter_map(|note| note.refused).collect();
        assert!(refused.is_empty(), "{refused:?}");
    }

    /// Delivers an order and returns the outcome that the next heartbeat reports.
    #[track_caller]
    fn deliver(&mut self, signed: &SignedOrder) -> Option<Option<OrderCode>> {
        self.offer(OrdersReply { order: Some(Box::new(signed.clone())), ..OrdersReply::default() });
        self.outcome(signed)
    }

    fn outcome(&mut self, signed: &SignedOrder) -> Option<Option<OrderCode>> {
        let report = self.next_report();
        report.outcomes.iter().find(|outcome| outcome.order_id == signed.id()).map(|outcome| outcome.refused)
    }

    fn acknowledge_report(&mut self) {
        let report = self.next_report();
        self.inbox.acknowledge_report(&report);
    }

    /// Restarts the daemon within the same boot.
    fn restart(&mut self) {
        self.inbox = open_inbox(&self.scratch, &self.state, &self.world);
    }

    fn state_files(&self) -> BTreeMap<String, Vec<u8>> {
        let entries = std::fs::read_dir(self.scratch.root().state()).unwrap().map(Result::unwrap);
        entries.map(|entry| (entry.file_name().into_string().unwrap(), std::fs::read(entry.path()).unwrap())).collect()
    }

    fn accounts(&self) -> Vec<(String, usize)> {
        let keys = self.inbox.ordered_ssh_keys();
        keys.accounts.iter().map(|(account, keys)| (account.to_string(), keys.len())).collect()
    }

    /// Returns alice's grant of this numbered key to her own account.
    fn grant(&self, key: u16) -> SignedOrder {
        self.world.key_order(grant_key("alice", key, None), NOW)
    }

    fn clone_order(&self, decision: Decision, start_id: Option<StartId>) -> SignedOrder {
        let hostname = self.world.node.hostname.clone();
        let body = Body::CloneDecision(CloneDecision { hostname, decision, start_id });
        self.sign(self.world.head(OrderKind::CloneDecision), &body)
    }

    /// Returns the same decision as a new draft.
    fn clone_order_again(&self, decision: Decision, start_id: Option<StartId>, nonce: u8) -> SignedOrder {
        let hostname = self.world.node.hostname.clone();
        let body = Body::CloneDecision(CloneDecision { hostname, decision, start_id });
        let mut head = self.world.head(OrderKind::CloneDecision);
        if let Terms::Once { nonce: other, .. } = &mut head.terms {
            *other = Nonce::from_bytes(&[nonce; 32]);
        }
        self.sign(head, &body)
    }

    fn sign(&self, head: OrderHead, body: &Body) -> SignedOrder {
        let draft = Draft::new(head, body).unwrap();
        self.world.signed(&draft, vec![self.world.alice.sign(&draft)])
    }
}

fn open_inbox(scratch: &Scratch, state: &StateDir, world: &OrderWorld) -> OrderInbox {
    let root = world.ca.root();
    // The newest bundle, as the identity reads it.
    let on_disk = state.read(StateFile::Bundle).unwrap();
    let on_disk = on_disk.and_then(|bytes| lucia_proto::base::json::from_slice::<SignedBundle>(&bytes, 65_536, 4).ok());
    let on_disk = on_disk.and_then(|signed| signed.verify(&root).ok());
    let bundle =
        [Some(world.bundle.clone()), on_disk].into_iter().flatten().max_by_key(|candidate| candidate.bundle().version);
    OrderInbox::open(state, &scratch.root(), root, world.node.node_id.clone(), bundle)
}

#[test]
fn refused_one_shot_is_remembered_but_state_is_not() {
    let world = OrderWorld::new(NOW);
    for (kind, remembered) in [(OrderKind::SshKey, false), (OrderKind::RemoveIdentity, true)] {
        let signed = world.order(kind);
        let verified = signed.verify(&world.check_context(kind)).unwrap();
        let after = OrderRecord::empty().with_order(&signed, verified, |_| Err(OrderError::FormerStart), NOW);
        assert_eq!(after.err().unwrap().next.is_some(), remembered, "{kind:?}");
    }
}

#[test]
fn a_policy_may_have_16_kib() {
    assert_eq!([16_384, 16_385].map(|length| policy::edit::validate(&"#".repeat(length)).is_ok()), [true, false]);
}
