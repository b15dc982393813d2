//! The built agent on its own machine, against a thief who answers in the controller's place.

mod booted;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use lucia_agent::host::root::Root;
use lucia_agent::host::state::{StateDir, StateFile};
use lucia_agent::host::status::{AgentStatus, RecentOrder};
use lucia_agent::identity::installed::InstalledFacts;
use lucia_agent::identity::key;
use lucia_agent::identity::key_file::KeyFile;
use lucia_proto::base::challenge::Nonce;
use lucia_proto::node::heartbeat::Heartbeat;
use lucia_proto::orders::exchange::OrdersReply;
use lucia_proto::orders::{Actor, Body, CloneDecision, Decision, Draft, OrderCode, OrderKind, SignedOrder};
use lucia_proto::owners::freshness::{FreshnessAnswer, SignedFreshness};
use lucia_proto::owners::roster::SignedRoster;
use lucia_proto::pki::key::VerificationCode;
use lucia_proto::test_support::TestNode;
use lucia_proto::test_support::soak::rounds;
use lucia_tests::hostile_controller::{StolenDisk, Thief, until};
use lucia_tests::jail::Jail;
use lucia_tests::programs::Running;
use serde_json::{Value, json};

use super::attacks::{
    ACCOUNT, Attack, AttackTarget, Expected, SSH_KEY, body, executed_kinds, needs_worker_time, order_head, signed,
};
use super::{Access, COPIED, StolenFleet, alice, assert_unchanged, mallory};

/// A key installed before owners managed the keys.
const OLD_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMD\n";
/// Where the account's keys are stored.
const KEYS: &str = "etc/ssh/lucia-authorized-keys";

/// The machine and its attacker.
struct JailedMachine<'a> {
    story: &'a StolenFleet,
    node: TestNode,
    jail: Jail,
    thief: Thief,
}

/// An agent that runs until dropped.
struct RunningAgent<'a> {
    machine: &'a JailedMachine<'a>,
    running: Running,
}

impl JailedMachine<'_> {
    /// Creates a Debian with the agent, as the installer leaves it.
    fn create<'a>(story: &'a StolenFleet, number: u8) -> JailedMachine<'a> {
        let (node, thief) = (TestNode::new(number), Thief::start(&story.disk).unwrap());
        let jail = Jail::create(&story.path("machine"), &story.bin.join("lucia-node-agent")).unwrap();
        let put = |name: &str, text: &str| jail.put(name, text.as_bytes()).unwrap();
        let port = thief.address.port();
        put(
            "etc/lucia/agent.toml",
            &format!("controller-url = \"https://127.0.0.1:{port}\"\ncontroller-name = \"controller.test\"\n"),
        );
        put("etc/lucia/root.pem", &story.site.root_pem().unwrap());
        put("etc/hostname", &format!("{}\n", node.hostname));
        put("etc/machine-id", "0123456789abcdef0123456789abcdef\n");
        put("etc/lucia/agent-policy.toml", &lucia_agent::owners::policy::edit::default_text());
        let mut state = StateDir::lock(&Root::at(jail.root()), "story").unwrap();
        key::store_first(&mut state, &KeyFile::plain(&node.key).unwrap()).unwrap();
        let facts = InstalledFacts {
            schema_version: None,
            joined: None,
            node_id: node.node_id.clone(),
            task_id: node.task_id.clone(),
            hostname: node.hostname.clone(),
            install_boot_id: Some("00000001-0000-4000-8000-000000000001".parse().unwrap()),
            machine_id: "0123456789abcdef0123456789abcdef".parse().unwrap(),
        };
        facts.write(&state).unwrap();
        drop(state);
        JailedMachine { story, node, jail, thief }
    }

    fn state(&self, name: &str) -> PathBuf {
        self.jail.path("var/lib/lucia/agent").join(name)
    }

    fn start(&self) -> RunningAgent<'_> {
        // Do not mistake a previous run's status for this one's.
        for dir in ["run/lucia/agent", "var/lib/lucia/agent"] {
            let _ = fs::remove_file(self.jail.path(dir).join("status.json"));
        }
        let running = self.jail.start(&["managed-run"], &self.story.path("agent.log")).unwrap();
        RunningAgent { machine: self, running }
    }

    /// Runs the agent up to its first heartbeat against a thief with this plan, and returns the agent's status.
    fn beat(&self, plan: impl FnMut(&Heartbeat) -> Value + Send + 'static) -> AgentStatus {
        self.thief.set_plan(plan);
        let agent = self.start();
        let status = agent.until(|status| status.heartbeats > 0);
        drop(agent);
        status
    }

    /// Acts as an honest controller would: relays the worker's answer to the question, and what goes with it.
    fn honest_relay(
        &self,
        order: Option<&SignedOrder>,
        roster: Option<&SignedRoster>,
    ) -> impl FnMut(&Heartbeat) -> Value + Send + use<> {
        let (disk, node) = (self.story.disk.clone(), self.node.node_id.clone());
        let (order, roster) = (order.cloned(), roster.cloned());
        move |beat: &Heartbeat| {
            let nonce = beat.orders.as_ref().and_then(|orders| orders.freshness.clone());
            let freshness = nonce.and_then(|nonce| disk.request_freshness(&node, &nonce));
            reply(roster.clone(), freshness, order.clone())
        }
    }

    /// Returns a genuine order from alice.
    fn order(&self, kind: OrderKind, number: u8) -> SignedOrder {
        self.order_of(&body(kind, &self.node, self.story.now, SSH_KEY), number)
    }

    fn order_of(&self, body: &Body, number: u8) -> SignedOrder {
        let head = order_head(self.story.fleet, &alice(), &self.node.node_id, body.kind(), self.story.now, number);
        signed(&Draft::new(head, body).unwrap(), &alice())
    }

    /// Returns every file on the machine except transient status.
    fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut files = BTreeMap::new();
        for dir in ["etc", "var", "usr"] {
            walk(&self.jail.path(dir), &mut files);
        }
        files
    }

    /// The keys of the account, as sshd reads them.
    fn keys(&self) -> Option<String> {
        fs::read_to_string(self.jail.path(KEYS).join(ACCOUNT)).ok()
    }

    /// Enrolls the machine as a node managed by owners, in a fleet whose roster includes carol.
    fn join(&self) {
        let Self { story, node, .. } = self;
        story.forge_approval(node);
        let agent = self.start();
        let request = story.disk.queue().request_path(&node.node_id);
        until(|| request.exists().then_some(())).unwrap_or_else(|| panic!("{}", agent.running.output()));
        // Only an owner can admit it, whatever the journal says.
        let head = order_head(story.fleet, &mallory(), &node.node_id, OrderKind::Admit, story.now, 1);
        let forged = Draft::new(head, &body(OrderKind::Admit, node, story.now, SSH_KEY)).unwrap();
        let answer = story.disk.submit_order(&signed(&forged, &mallory())).unwrap();
        assert_eq!(answer.outcome.refused, Some(OrderCode::OwnerUnknown));
        assert!(!self.state("certificate.pem").exists() && story.disk.queue().answer(&node.node_id).is_none());
        assert_eq!(story.disk.submit_order(&self.order(OrderKind::Admit, 2)).unwrap().outcome.refused, None);
        until(|| story.disk.queue().answer(&node.node_id)?.answer).expect("an answer");
        drop(agent);
        let status = self.beat(|_| json!({}));
        assert!(self.state("certificate.pem").exists());
        assert_eq!(status.owners.unwrap().roster_version, story.roster_version(), "it comes with the certificate");
        // The fleet's directory worked, and the answer that described it is lost. The working configuration stays.
        fs::remove_file(self.state("answer.json")).unwrap();
        let state = StateDir::lock(&Root::at(self.jail.root()), "story").unwrap();
        state.replace(StateFile::Directory, br#"{"sssd":"[sssd]\n","sshd":null}"#).unwrap();
        self.write_old_key();
    }

    fn write_old_key(&self) {
        self.jail.put(&format!("{KEYS}/{ACCOUNT}"), OLD_KEY.as_bytes()).unwrap();
    }

    /// Returns the thief's plan for this attack.
    fn plan(
        &self,
        act: Attack,
        order: &SignedOrder,
        old: &SignedRoster,
    ) -> impl FnMut(&Heartbeat) -> Value + Send + use<> {
        let (disk, node, fleet, now) =
            (self.story.disk.clone(), self.node.node_id.clone(), self.story.fleet, self.story.now);
        let same = self.story.forge_roster(self.story.roster_version(), &[&alice(), &mallory()], None);
        let nobodys = self.story.forge_roster(self.story.roster_version() + 1, &[&mallory()], Some(&mallory()));
        let roster = match act {
            Attack::OldRoster => Some(old.clone()),
            Attack::RosterOfSameVersion => Some(same),
            Attack::RosterOfNoWorker => Some(nobodys),
            _ => None,
        };
        let (order, roster_version) = (order.clone(), self.story.roster_version());
        move |beat: &Heartbeat| {
            let nonce = beat.orders.as_ref().and_then(|orders| orders.freshness.clone());
            let freshness = nonce.and_then(|nonce| match act {
                Attack::NoTime => None,
                Attack::TimeOfAnotherQuestion => disk.request_freshness(&node, &Nonce::from_bytes(&[3; 32])),
                Attack::TimeOfAnotherNode => disk.request_freshness(&TestNode::new(COPIED).node_id, &nonce),
                Attack::TimeOfNoWorker => {
                    let node_id = node.clone();
                    let answer = FreshnessAnswer {
                        fleet,
                        node_id,
                        nonce,
                        bundle_version: 1,
                        roster_version,
                        time: now,
                        labels: None,
                        register: None,
                        schedules: None,
                        checks: Default::default(),
                    };
                    Some(SignedFreshness::sign(&answer, &mallory().key).unwrap())
                }
                _ => disk.request_freshness(&node, &nonce),
            });
            reply(roster.clone(), freshness, Some(order.clone()))
        }
    }
}

impl RunningAgent<'_> {
    fn status(&self) -> Option<AgentStatus> {
        serde_json::from_slice(&fs::read(self.machine.jail.path("run/lucia/agent/status.json")).ok()?).ok()
    }

    #[track_caller]
    fn until(&self, condition: impl Fn(&AgentStatus) -> bool) -> AgentStatus {
        let found = until(|| self.status().filter(|status| condition(status)));
        found.unwrap_or_else(|| panic!("{:?}\n{}", self.status(), self.running.output()))
    }

    /// Waits until it has withdrawn access. It goes on trying to report that, which the thief does not accept.
    #[track_caller]
    fn wait_for_withdrawal(&self) {
        self.until(|status| status.refusals.iter().any(|refusal| refusal.call == "withdrawal"));
        assert_eq!(self.machine.keys(), None);
    }
}

fn reply(roster: Option<SignedRoster>, freshness: Option<SignedFreshness>, order: Option<SignedOrder>) -> Value {
    let orders = OrdersReply { bundle: None, roster, freshness, order: order.map(Box::new) };
    json!({"orders": orders, "extensions": {"requests": ""}})
}

fn walk(dir: &Path, files: &mut BTreeMap<PathBuf, Vec<u8>>) {
    for entry in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap()) {
        let name = entry.file_name();
        if entry.file_type().unwrap().is_dir() {
            walk(&entry.path(), files);
        } else if !matches!(name.to_str(), Some(".lease" | "starts.json" | "status.json")) {
            files.insert(entry.path(), fs::read(entry.path()).unwrap());
        }
    }
}

/// Returns this order's outcome in the current run.
fn order_outcome(status: &AgentStatus, order: &SignedOrder) -> Option<RecentOrder> {
    let code: VerificationCode = order.id().verification_code();
    status.owners.as_ref()?.orders.iter().find(|seen| seen.code == code).cloned()
}

#[test]
fn agent_executes_only_orders_signed_by_an_owner() {
    // A node sees no difference, except that the thief gets its certificate and the worker time through the relay.
    rounds(vec![Access::Disk], vec![Access::Database, Access::Disk]).into_iter().for_each(attack_with_orders);
}

fn attack_with_orders(access: Access) {
    let story = StolenFleet::begin("stolen-node", access);
    let machine = JailedMachine::create(&story, 7);
    machine.join();

    // alice's first order takes effect, and the earlier key is removed.
    assert_eq!(machine.keys().as_deref(), Some(OLD_KEY));
    let key_order = machine.order(OrderKind::SshKey, 3);
    machine.thief.set_plan(machine.honest_relay(Some(&key_order), None));
    let agent = machine.start();
    agent.until(|status| order_outcome(status, &key_order).is_some_and(|seen| seen.refused.is_none()));
    drop(agent);
    // The file may have been removed before the order arrived, or replaced by it. A run that already knows the order
    // replaces it, with no directory lookup for an account that has a file.
    machine.write_old_key();
    let agent = machine.start();
    let written = until(|| machine.keys().filter(|keys| *keys == format!("{SSH_KEY}\n")));
    assert!(written.is_some(), "{:?}: {}", machine.keys(), agent.running.output());
    drop(agent);
    // She keeps this instance. The decision is recorded, and the agent continues.
    let keep = machine.keep_instance_order();
    let settled = machine.beat(machine.honest_relay(None, None));
    assert!(settled.owners.unwrap().answered_at.is_some());

    // carol is removed. The thief hides that, and has everything that she signed before.
    let old = story.roster();
    story.remove_carol();
    let new = story.roster();
    let before = machine.files();
    for (serial, kind) in (20..).zip(executed_kinds(Actor::Node).filter(|kind| needs_worker_time(*kind))) {
        let aim = machine.aim(kind, if kind.is_state() { &key_order } else { &keep }, serial);
        let order = aim.order(Attack::RemovedOwner);
        let status = machine.beat(machine.honest_relay(Some(&order), None));
        let refused = order_outcome(&status, &order).and_then(|seen| seen.refused);
        assert_eq!(refused, Some(OrderCode::RosterBehind), "{}: carol's, withheld", kind.as_str());
        assert_unchanged(&before, &machine.files(), "carol's, withheld");
    }
    let settled = machine.beat(machine.honest_relay(None, Some(&new)));
    assert_eq!(settled.owners.unwrap().roster_version, story.roster_version());

    let before = machine.files();
    let mut rows = 0;
    for (serial, kind) in (30..).zip(executed_kinds(Actor::Node)) {
        let aim = machine.aim(kind, if kind.is_state() { &key_order } else { &keep }, serial);
        for act in Attack::ALL {
            let Some(want) = act.expected_outcome(Actor::Node, kind) else { continue };
            let what = format!("{} {act:?}", kind.as_str());
            let order = aim.order(*act);
            let status = machine.beat(machine.plan(*act, &order, &old));
            let refused = order_outcome(&status, &order).and_then(|seen| seen.refused);
            assert_eq!(refused, if let Expected::Refused(code) = want { Some(code) } else { None }, "{what}");
            let was_refused = |call: &str| status.refusals.iter().any(|refusal| refusal.call == call);
            let time =
                matches!(act, Attack::TimeOfAnotherQuestion | Attack::TimeOfAnotherNode | Attack::TimeOfNoWorker);
            let roster = matches!(act, Attack::OldRoster | Attack::RosterOfSameVersion | Attack::RosterOfNoWorker);
            assert_eq!(
                (was_refused("freshness"), was_refused("roster")),
                (time, roster),
                "{what}: {:?}",
                status.refusals
            );
            assert_unchanged(&before, &machine.files(), &what);
            rows += 1;
        }
    }
    assert!(rows >= 3 * 20, "{rows} rows");

    // Each order takes effect when alice really gives it.
    machine.assert_split_stops_agent();
    machine.assert_removal_works();
}

impl JailedMachine<'_> {
    fn aim(&self, kind: OrderKind, done: &SignedOrder, serial: u8) -> AttackTarget {
        let (fleet, now) = (self.story.fleet, self.story.now);
        AttackTarget { fleet, node: TestNode::new(7), kind, now, done: done.clone(), serial }
    }

    /// Returns a harmless one-off order: keep the current instance.
    fn keep_instance_order(&self) -> SignedOrder {
        let (made, order) = std::sync::mpsc::channel();
        let (story, hostname) = (self.story, self.node.hostname.clone());
        let (disk, node, fleet, now): (StolenDisk, _, _, _) =
            (story.disk.clone(), self.node.node_id.clone(), story.fleet, story.now);
        let status = self.beat(move |beat| {
            let keep = Body::CloneDecision(CloneDecision {
                hostname: hostname.clone(),
                decision: Decision::Keep,
                start_id: beat.start_id.clone(),
            });
            let head = order_head(fleet, &alice(), &node, OrderKind::CloneDecision, now, 4);
            let order = signed(&Draft::new(head, &keep).unwrap(), &alice());
            let _ = made.send(order.clone());
            let nonce = beat.orders.as_ref().and_then(|orders| orders.freshness.clone());
            reply(None, nonce.and_then(|nonce| disk.request_freshness(&node, &nonce)), Some(order))
        });
        let order = order.recv().unwrap();
        assert_eq!(order_outcome(&status, &order).map(|seen| seen.refused), Some(None));
        order
    }

    /// The control for `clone-decision`: neither instance is kept. Restores the disk afterwards.
    fn assert_split_stops_agent(&self) {
        let mut before = BTreeMap::new();
        walk(&self.state(""), &mut before);
        let split = self.order(OrderKind::CloneDecision, 5);
        self.thief.set_plan(self.honest_relay(Some(&split), None));
        self.start().wait_for_withdrawal();
        assert!(self.state("node.key").exists());
        fs::remove_file(self.state("stopped.json")).unwrap();
        self.write_old_key();
        for (path, bytes) in before {
            fs::write(&path, bytes).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        }
    }

    /// The control for `remove-identity`: the machine is no longer a node.
    fn assert_removal_works(&self) {
        let remove = self.order(OrderKind::RemoveIdentity, 6);
        self.thief.set_plan(self.honest_relay(Some(&remove), None));
        let agent = self.start();
        agent.wait_for_withdrawal();
        let left = |name: &str| self.state(name).exists();
        assert!(!left("node.key") && !left("certificate.pem") && !left("orders.json"), "{}", agent.running.output());
    }
}
