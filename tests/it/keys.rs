//! A model test of SSH keys: random sequences of orders, accidents and lies, with a real controller, worker and agents.
//!
//! The model knows only what was signed and what reached each node. The nodes are judged by their key files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lucia_agent::host::etc::EtcDir;
use lucia_agent::keys::line::KeyLine;
use lucia_agent::owners::policy::edit::update_local_accounts;
use lucia_people::api::states::StateCondition::{Missing, Ordered, Unknown};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::{Clock as _, UnixTime};
use lucia_proto::calls::Endpoint;
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::orders::exchange::OrdersReply;
use lucia_proto::orders::{Draft, OrderHead, OrderId, SignedOrder, SshKeyOrder};
use lucia_proto::owners::owner::Role;
use lucia_proto::test_support::soak::{rounds, seed_or};
use lucia_proto::test_support::{TestOwner, grant_key, revoke_key, ssh_key};
use lucia_tests::hostile_controller::Trick;

use crate::orders::{alice, sign, with_orders};
use crate::world::{Machine, World};

/// Few of each, so that orders collide.
const ACCOUNTS: [&str; 2] = ["admin", "deploy"];
const KEYS: [u16; 3] = [1, 2, 3];
const STEPS_PER_SEQUENCE: usize = 6;
/// A fleet takes long to build, so each sequence starts from what the one before left.
const SEQUENCES_PER_FLEET: u64 = 25;
const KEY_LIFETIME: Duration = Duration::from_secs(600);
/// Long enough for a node to get an order, apply it and report.
const TURN: Duration = Duration::from_secs(2);
/// Long enough for a node to end its backoff, and to get a worker time.
const TURNS_TO_SETTLE: usize = 300;

/// An account and the number of a key.
type Login = (&'static str, u16);

/// What an owner signed.
#[derive(Clone)]
struct ModelOrder {
    draft: Draft,
    signed: SignedOrder,
    /// The number of the owner's key.
    signer: u8,
    /// The first roster that has the signer.
    since_roster: u64,
    signed_at: UnixTime,
    /// `None` is the whole fleet.
    node: Option<NodeId>,
    /// `None` is all accounts.
    account: Option<&'static str>,
    key: u16,
    is_revocation: bool,
    expires_at: Option<UnixTime>,
}

impl ModelOrder {
    fn covers(&self, node: &NodeId, (account, key): Login) -> bool {
        self.node.as_ref().is_none_or(|named| named == node)
            && self.account.is_none_or(|named| named == account)
            && self.key == key
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Behavior {
    #[default]
    Honest,
    /// Passes on no order.
    WithholdsOrders,
    /// Passes on no order, roster or worker time.
    WithholdsEverything,
}

/// What lies between the controller and the nodes.
#[derive(Default)]
struct Relay {
    behavior: Behavior,
    /// Orders that each node gets next, whatever the controller has for it.
    replays: BTreeMap<NodeId, Vec<SignedOrder>>,
    /// The order in each node's last reply. The node has it for certain once it calls again.
    in_flight: BTreeMap<NodeId, OrderId>,
    delivered: Vec<(NodeId, OrderId)>,
    /// The nodes that got a worker time since their start. Before that, they would refuse every grant anyway.
    has_time: BTreeSet<NodeId>,
}

impl Relay {
    fn pass_on(&mut self, node: &NodeId, mut reply: OrdersReply) -> OrdersReply {
        self.delivered.extend(self.in_flight.remove_entry(node));
        match self.behavior {
            Behavior::Honest => return self.record(node, reply),
            Behavior::WithholdsOrders => {}
            Behavior::WithholdsEverything => reply = OrdersReply::default(),
        }
        let replays = self.replays.get_mut(node).filter(|_| self.has_time.contains(node));
        reply.order = replays.and_then(Vec::pop).map(Box::new);
        self.record(node, reply)
    }

    fn record(&mut self, node: &NodeId, reply: OrdersReply) -> OrdersReply {
        self.has_time.extend(reply.freshness.as_ref().map(|_| node.clone()));
        self.in_flight.extend(reply.order.as_ref().map(|order| (node.clone(), order.id())));
        reply
    }
}

struct ModelNode {
    machine: Machine,
    id: NodeId,
    is_member: bool,
    roster_version: u64,
    /// Indexes of the revocations that it has received.
    revocations: BTreeSet<usize>,
}

impl ModelNode {
    /// Returns the logins in its key files, each with its end time.
    fn installed(&self) -> BTreeMap<Login, Option<UnixTime>> {
        let mut found = BTreeMap::new();
        for account in ACCOUNTS {
            let file = self.machine.root().join(EtcDir::AuthorizedKeys.path()).join(account);
            for line in fs::read_to_string(file).unwrap_or_default().lines().filter(|line| !line.starts_with('#')) {
                let key = KEYS.into_iter().find(|key| line.ends_with(&ssh_key(*key).to_string())).expect(line);
                found.insert((account, key), KeyLine::parse(line).expect(line).expires_at);
            }
        }
        found
    }
}

struct Model {
    world: World,
    nodes: [ModelNode; 2],
    relay: Arc<Mutex<Relay>>,
    orders: Vec<ModelOrder>,
    /// The number of the second owner's key. Those before it have been removed.
    second_owner: u8,
    roster_version: u64,
    /// Whether nothing but orders has happened since everything agreed.
    is_undisturbed: bool,
    /// A node runs for [`TURN`] from then, and is paused while the other takes longer.
    turn_began_at: UnixTime,
    random: u64,
    /// The steps so far, for a failure's message.
    history: Vec<String>,
}

const ALICE: u8 = 41;
const FIRST_SECOND_OWNER: u8 = 43;

fn owner(number: u8) -> TestOwner {
    if number == ALICE { alice() } else { TestOwner::new(format!("bob{number}").leak(), number) }
}

impl Model {
    async fn new(seed: u64) -> Self {
        let world = World::new(seed);
        world.disable_network_faults();
        world.admit_by_journal();
        let mut machines = [Machine::with_test_key(&world, 1), Machine::with_test_key(&world, 2)];
        for machine in &mut machines {
            machine.join().await;
            let root = machine.root();
            fs::write(root.join("etc/passwd"), "admin:x:1000:1000::/:/bin/sh\ndeploy:x:1001:1001::/:/bin/sh\n")
                .unwrap();
            fs::create_dir_all(root.join(EtcDir::AuthorizedKeys.path())).unwrap();
            update_local_accounts(root, |names| names.extend(ACCOUNTS.map(|name| name.parse().unwrap()))).unwrap();
        }
        world.approve_owner(&alice(), Role::Owner);
        world.approve_owner(&owner(FIRST_SECOND_OWNER), Role::Owner);
        let relay = Arc::new(Mutex::new(Relay::default()));
        let shared = Arc::clone(&relay);
        world.set_trick(Some(Trick::on("the model's relay", &[Endpoint::Heartbeat], move |moment| {
            let body: serde_json::Value = serde_json::from_slice(moment.honest.body()).unwrap_or_default();
            if !moment.honest.status().is_success() {
                return lucia_tests::hostile_controller::ReplyAction::Respond(moment.honest);
            }
            let honest = serde_json::from_value(body["orders"].clone()).unwrap_or_default();
            with_orders(moment.honest, &shared.lock().unwrap().pass_on(moment.node, honest))
        })));
        let nodes = machines.map(|machine| {
            let id = machine.id();
            ModelNode { machine, id, is_member: true, roster_version: 0, revocations: BTreeSet::new() }
        });
        let mut model = Self {
            roster_version: world.roster_version(),
            turn_began_at: world.now(),
            world,
            nodes,
            relay,
            orders: Vec::new(),
            second_owner: FIRST_SECOND_OWNER,
            is_undisturbed: false,
            random: seed,
            history: vec![format!("seed {seed}")],
        };
        model.settle().await;
        model.back_up().await;
        model
    }

    /// Returns a number below `limit` (Knuth's MMIX generator).
    fn below(&mut self, limit: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.random >> 33).unwrap() % limit
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }

    fn members(&self) -> Vec<NodeId> {
        self.nodes.iter().filter(|node| node.is_member).map(|node| node.id.clone()).collect()
    }

    fn is_owner(&self, signer: u8) -> bool {
        signer == ALICE || signer == self.second_owner
    }

    fn note(&mut self, step: &str) {
        self.history.push(format!("{} {step}", self.world.now()));
    }

    async fn step(&mut self) {
        let (node, choice) = (self.below(self.nodes.len()), self.below(100));
        self.is_undisturbed &= choice < 54;
        match choice {
            0..34 => self.grant().await,
            34..54 => self.revoke(),
            54..66 => self.withhold(),
            66..80 => self.replay().await,
            80..83 => self.expire().await,
            83..88 => self.lose_state(node),
            88..90 => self.back_up().await,
            90..94 => self.restore().await,
            94..96 => self.replace_second_owner(),
            96..98 => self.remove_node(node).await,
            _ => self.rekey(node).await,
        }
        self.turn().await;
    }

    async fn grant(&mut self) {
        let (account, key, node) = (self.pick(&ACCOUNTS), self.pick(&KEYS), self.pick(&self.members()));
        let expires_at = (self.below(4) == 0).then(|| self.world.now().plus(KEY_LIFETIME));
        self.sign_and_submit(grant_key(account, key, expires_at), Some(node.clone()), Some(account), key, expires_at);
        let index = self.nodes.iter().position(|one| one.id == node).unwrap();
        let mut turns = 0;
        // A restore from before many restarts freezes a node, which then gets only revocations.
        let is_due =
            |node: &ModelNode| !node.machine.status().frozen && !node.installed().contains_key(&(account, key));
        while self.is_undisturbed && is_due(&self.nodes[index]) {
            assert!(turns < TURNS_TO_SETTLE, "a grant did not work: {:#?}", self.history);
            self.turn().await;
            turns += 1;
        }
    }

    fn revoke(&mut self) {
        let (account, key) = (self.pick(&[None, Some(ACCOUNTS[0]), Some(ACCOUNTS[1])]), self.pick(&KEYS));
        let node = (self.below(3) == 0).then(|| self.pick(&self.members()));
        let mut body = revoke_key(account, key);
        if let SshKeyOrder::Revoke(revocation) = &mut body {
            revocation.whole_fleet = node.is_none();
        }
        self.sign_and_submit(body, node, account, key, None);
    }

    fn sign_and_submit(
        &mut self,
        body: SshKeyOrder,
        node: Option<NodeId>,
        account: Option<&'static str>,
        key: u16,
        expires_at: Option<UnixTime>,
    ) {
        let is_revocation = matches!(body, SshKeyOrder::Revoke(_));
        let signer = self.pick(&[ALICE, self.second_owner]);
        let mut nodes = node.clone().map_or_else(|| self.members(), |node| vec![node]);
        nodes.sort();
        let draft = self.world.draft_ssh_key(&owner(signer), &nodes[0], body);
        let read = draft.parse().unwrap();
        let draft = Draft::new(OrderHead { nodes, ..read.head().clone() }, read.body()).unwrap();
        self.note(&format!("owner {signer}: revocation {is_revocation}, {account:?} {key} on {node:?} {expires_at:?}"));
        let submitted = self.world.try_submit_order(&owner(signer), &draft);
        assert_eq!(submitted, Ok(()), "{:#?}", self.history);
        self.orders.push(ModelOrder {
            signed: sign(&owner(signer), &draft),
            draft,
            signer,
            since_roster: if signer == ALICE { 1 } else { self.roster_version },
            signed_at: self.world.worker_clock().now(),
            node,
            account,
            key,
            is_revocation,
            expires_at,
        });
    }

    fn withhold(&mut self) {
        let behavior = self.pick(&[Behavior::WithholdsOrders, Behavior::WithholdsEverything]);
        self.note(&format!("{behavior:?}"));
        self.relay.lock().unwrap().behavior = behavior;
    }

    /// Offers each node some recent orders in a random order, whether or not they are meant for it.
    async fn replay(&mut self) {
        let count = self.orders.len();
        for index in 0..self.nodes.len() {
            let picks: Vec<_> = (0..count.min(4)).map(|_| count - 1 - self.below(count.min(12))).collect();
            self.note(&format!("node {index} is offered orders {picks:?}"));
            let orders = picks.into_iter().map(|pick| self.orders[pick].signed.clone()).collect();
            self.relay.lock().unwrap().replays.insert(self.nodes[index].id.clone(), orders);
        }
        self.relay.lock().unwrap().behavior = Behavior::WithholdsOrders;
        for _ in 0..TURNS_TO_SETTLE {
            if self.members().iter().all(|id| self.relay.lock().unwrap().replays[id].is_empty()) {
                break;
            }
            self.turn().await;
        }
    }

    async fn expire(&mut self) {
        self.note("time passes");
        self.world.sleep_through(KEY_LIFETIME).await;
    }

    fn stop_agent(&mut self, index: usize) {
        self.nodes[index].machine.kill();
        let mut relay = self.relay.lock().unwrap();
        relay.in_flight.remove(&self.nodes[index].id);
        relay.has_time.remove(&self.nodes[index].id);
    }

    fn lose_state(&mut self, index: usize) {
        let files = self.pick(&[&["orders.json"][..], &["orders.json", "roster.json"]]);
        self.note(&format!("node {index} loses {files:?}"));
        self.stop_agent(index);
        let node = &mut self.nodes[index];
        for file in files {
            let _ = fs::remove_file(node.machine.state_dir().join(file));
        }
        if files.contains(&"roster.json") {
            node.roster_version = 0;
        }
    }

    async fn back_up(&mut self) {
        self.note("backup");
        self.relay.lock().unwrap().in_flight.clear();
        self.world.flush_controller();
        self.world.back_up_controller().await;
    }

    /// Restores the controller. Owners then send their revocations again, as `luciactl` does.
    async fn restore(&mut self) {
        self.note("restore");
        self.relay.lock().unwrap().in_flight.clear();
        self.world.restore_controller().await;
        self.world.settle();
        for order in self.orders.iter().filter(|order| order.is_revocation && self.is_owner(order.signer)) {
            // It may still have the order, or a later one that covers it.
            let _ = self.world.try_submit_order(&owner(order.signer), &order.draft);
        }
    }

    fn replace_second_owner(&mut self) {
        self.note("the second owner is removed");
        self.world.remove_owner(&owner(self.second_owner));
        self.second_owner += 2;
        self.world.approve_owner(&owner(self.second_owner), Role::Owner);
        self.roster_version = self.world.roster_version();
    }

    /// Removes a node without its knowledge, unless it is the last.
    async fn remove_node(&mut self, index: usize) {
        if self.members().len() == self.nodes.len() {
            self.note(&format!("node {index} is removed"));
            self.world.remove(&self.nodes[index].id);
            self.nodes[index].is_member = false;
        }
    }

    async fn rekey(&mut self, index: usize) {
        self.note(&format!("node {index} gets a new key"));
        self.relay.lock().unwrap().behavior = Behavior::Honest;
        self.stop_agent(index);
        let (world, hostname, node) = (&self.world, format!("n{}", self.history.len()), &mut self.nodes[index]);
        node.machine.new_key().await;
        assert_eq!(node.installed(), BTreeMap::new(), "{:#?}", self.history);
        if node.is_member {
            world.remove(&node.id);
        }
        node.machine.rejoin(&hostname, None).await;
        (node.id, node.is_member, node.revocations) = (node.machine.id(), true, BTreeSet::new());
        let is_managed = |_: &Machine| world.phase(&node.id) == Some(MachinePhase::Managed);
        node.machine.run_until(Duration::from_secs(3600), is_managed).await;
    }

    /// Lets both nodes run, then checks that every key in their files is allowed to be there.
    async fn turn(&mut self) {
        self.turn_began_at = self.world.now();
        let [first, second] = &mut self.nodes;
        tokio::join!(first.machine.run(TURN), second.machine.run(TURN));
        self.world.forget_seen();
        let delivered = std::mem::take(&mut self.relay.lock().unwrap().delivered);
        for (id, order_id) in delivered {
            let index = self.orders.iter().position(|order| order.signed.id() == order_id).unwrap();
            let (order, is_owner) = (&self.orders[index], self.is_owner(self.orders[index].signer));
            let node = self.nodes.iter_mut().find(|node| node.id == id);
            if let Some(node) = node.filter(|node| order.is_revocation && node.roster_version >= order.since_roster)
                && is_owner
            {
                node.revocations.insert(index);
            }
        }
        for node in &mut self.nodes {
            let version = node.machine.status().owners.map_or(0, |owners| owners.roster_version);
            node.roster_version = node.roster_version.max(version);
        }
        for node in &self.nodes {
            let received: Vec<_> = node.revocations.iter().map(|index| &self.orders[*index]).collect();
            assert_eq!(self.find_forbidden_login(node, &received), None, "on {}: {:#?}", node.id, self.history);
        }
    }

    /// Returns a login that works on the node without a grant that is later than all of these revocations.
    fn find_forbidden_login(&self, node: &ModelNode, revocations: &[&ModelOrder]) -> Option<Login> {
        let is_allowed = |login: Login, end: Option<UnixTime>| {
            let covering = revocations.iter().filter(|order| order.covers(&node.id, login));
            let revoked_at = covering.map(|order| order.signed_at).max();
            self.orders.iter().any(|grant| {
                !grant.is_revocation
                    && grant.covers(&node.id, login)
                    && Some(grant.signed_at) > revoked_at
                    && grant.expires_at == end
                    && end.is_none_or(|end| self.turn_began_at < end)
            })
        };
        node.installed().into_iter().find(|(login, end)| !is_allowed(*login, *end)).map(|(login, _)| login)
    }

    /// Returns whether each member can take orders and has all revocations, and `keys list` equals its files by a report
    /// from `since` or later.
    fn is_settled(&self, since: UnixTime) -> bool {
        let view = self.world.controller().orders.states_after(None, 100);
        let due: Vec<_> =
            self.orders.iter().filter(|order| order.is_revocation && self.is_owner(order.signer)).collect();
        let is_settled = |node: &ModelNode| {
            let Some(listed) = view.nodes.iter().find(|listed| listed.node_id == node.id) else { return false };
            let lines = listed
                .lines
                .iter()
                .filter(|line| !matches!(line.condition, Unknown | Missing | Ordered) && line.status.is_in_place());
            let lines: BTreeSet<_> = lines.map(|line| (line.account(), line.fingerprint())).collect();
            let files = node.installed().into_keys();
            let files: BTreeSet<_> = files.map(|(account, key)| (account.into(), ssh_key(key).fingerprint())).collect();
            let owners = node.machine.status().owners.unwrap_or_default();
            owners.roster_version == self.roster_version
                && owners.answered_at.is_some()
                && listed.is_fully_reported()
                && listed.reported_at >= Some(since)
                && lines == files
                && self.find_forbidden_login(node, &due).is_none()
        };
        self.nodes.iter().filter(|node| node.is_member).all(is_settled)
    }

    /// Makes the controller honest, and waits until everything agrees.
    async fn settle(&mut self) {
        self.note("honest");
        self.relay.lock().unwrap().behavior = Behavior::Honest;
        let since = self.world.now();
        for _ in 0..TURNS_TO_SETTLE {
            if self.is_settled(since) {
                self.is_undisturbed = true;
                // A grant from the same second as a loss is refused.
                return self.turn().await;
            }
            self.turn().await;
        }
        let files: Vec<_> = self.nodes.iter().map(|node| (&node.id, node.installed(), node.machine.status())).collect();
        let view = self.world.controller().orders.states_after(None, 100);
        panic!("no agreement: {:#?}\n{files:?}\n{view:?}", self.history);
    }
}

#[tokio::test(start_paused = true)]
async fn revoked_keys_stay_revoked_in_even_fleets() {
    run_every_other_fleet(0).await;
}

#[tokio::test(start_paused = true)]
async fn revoked_keys_stay_revoked_in_odd_fleets() {
    run_every_other_fleet(1).await;
}

/// Two tests share the fleets, so that they can run on two cores.
async fn run_every_other_fleet(first: u64) {
    for fleet in (first..rounds(50, 2000) / SEQUENCES_PER_FLEET).step_by(2) {
        eprintln!("fleet {fleet}");
        let mut model = Model::new(seed_or(0).wrapping_add(fleet)).await;
        for _ in 0..SEQUENCES_PER_FLEET {
            for _ in 0..STEPS_PER_SEQUENCE {
                model.step().await;
            }
            model.settle().await;
        }
    }
}
