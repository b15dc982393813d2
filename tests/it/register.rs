//! A model test of membership: random histories, with a real controller, worker and agents.
//!
//! After each history the controller must list what the register does, and no removed node that has called since may
//! have an SSH key.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use lucia_agent::host::etc::EtcDir;
use lucia_agent::owners::policy::edit::update_local_accounts;
use lucia_proto::base::ids::NodeId;
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::orders::{Body, DismissNode, LabelNodes, RemoveIdentity};
use lucia_proto::owners::owner::Role;
use lucia_proto::register::{AccessState, RegisteredNode};
use lucia_proto::test_support::grant_key;
use lucia_proto::test_support::soak::{rounds, seed_or};

use crate::orders::alice;
use crate::world::{Machine, World};

const STEPS_PER_HISTORY: usize = 4;
/// A fleet takes long to build, so each history starts from what the one before left.
const HISTORIES_PER_FLEET: u64 = 10;
const MEMBERS_MAX: usize = 3;
const TURN: Duration = Duration::from_secs(2);
/// Long enough for an agent to end its backoff and call.
const CALL_TIMEOUT: Duration = Duration::from_secs(600);

/// Has an owner give this node an SSH key, and runs it until the key is in place and reported.
pub(crate) async fn grant_ssh_key(world: &World, machine: &mut Machine) {
    let root = machine.root();
    fs::write(root.join("etc/passwd"), "admin:x:1000:1000::/:/bin/sh\n").unwrap();
    fs::create_dir_all(root.join(EtcDir::AuthorizedKeys.path())).unwrap();
    update_local_accounts(root, |names| names.extend(["admin".parse().unwrap()])).unwrap();
    let has_time = |machine: &Machine| machine.status().owners.is_some_and(|owners| owners.answered_at.is_some());
    machine.run_until(CALL_TIMEOUT, has_time).await;
    machine.run(TURN).await;
    world.submit_order(&alice(), &world.draft_ssh_key(&alice(), &machine.id(), grant_key("admin", 1, None)));
    machine.run_until(CALL_TIMEOUT, has_ssh_key).await;
    machine.run(TURN).await;
}

pub(crate) fn has_ssh_key(machine: &Machine) -> bool {
    let file = machine.root().join(EtcDir::AuthorizedKeys.path()).join("admin");
    fs::read_to_string(file).unwrap_or_default().lines().any(|line| !line.starts_with('#'))
}

struct RandomFleet {
    world: World,
    /// Every machine that may still have a key, with its id. Copies share one.
    machines: Vec<(NodeId, Machine)>,
    /// Makes names, machine numbers and nonces differ.
    serial: u8,
    random: u64,
    /// The steps so far, for a failure's message.
    history: Vec<String>,
}

impl RandomFleet {
    async fn new(seed: u64) -> Self {
        let world = World::new(seed);
        world.disable_network_faults();
        world.admit_by_journal();
        world.approve_owner(&alice(), Role::Owner);
        world.back_up_worker();
        world.back_up_controller().await;
        Self { world, machines: Vec::new(), serial: 0, random: seed, history: vec![format!("seed {seed}")] }
    }

    /// Returns a number below `limit` (Knuth's MMIX generator).
    fn below(&mut self, limit: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.random >> 33).unwrap() % limit
    }

    fn note(&mut self, step: &str) {
        self.history.push(format!("{} {step}", self.world.now()));
    }

    fn order(&self, node: &NodeId, body: &Body) {
        let draft = self.world.draft_one_off(&alice(), node, body, self.serial);
        assert_eq!(self.world.try_submit_order(&alice(), &draft), Ok(()), "{:#?}", self.history);
        self.world.settle();
    }

    fn registered(&self, id: &NodeId) -> Option<RegisteredNode> {
        self.world.register().nodes.into_iter().find(|node| node.id() == *id)
    }

    async fn step(&mut self) {
        self.serial += 1;
        self.world.settle();
        let members: Vec<_> = self.world.register().nodes.into_iter().filter(RegisteredNode::is_managed).collect();
        let choice = self.below(100);
        if members.is_empty() || (choice < 12 && members.len() < MEMBERS_MAX) {
            return self.approve().await;
        }
        let node = &members[self.below(members.len())];
        let (id, machine) = (node.id(), self.machines.iter().position(|(id, _)| *id == node.id()));
        match (choice, machine) {
            (0..26, _) => self.rename(&id),
            (26..42, _) => self.label(&id),
            (42..56, _) => self.remove(node),
            (56..60, Some(index)) => self.rekey(index).await,
            (60..64, Some(index)) => self.copy(index).await,
            (64..70, _) => {
                self.note("restart");
                self.world.restart_worker();
                self.world.restart_controller().await;
            }
            (70..76, _) => {
                self.note("backup of the controller");
                self.world.flush_controller();
                self.world.back_up_controller().await;
            }
            (76..82, _) => {
                self.note("backup of the worker");
                self.world.back_up_worker();
            }
            (82..94, _) => {
                self.note("restore of the controller");
                self.world.restore_controller().await;
            }
            _ => {
                self.note("restore of the worker");
                self.world.restore_worker();
            }
        }
        self.world.sleep_through(TURN).await;
    }

    async fn approve(&mut self) {
        let mut machine = Machine::new(&self.world, self.serial);
        self.note(&format!("approve {}", machine.id()));
        machine.join().await;
        grant_ssh_key(&self.world, &mut machine).await;
        machine.kill();
        self.machines.push((machine.id(), machine));
    }

    fn rename(&mut self, id: &NodeId) {
        let name = format!("renamed-{}", self.serial);
        self.note(&format!("rename {id} to {name}"));
        assert!(self.world.try_rename(id, &name));
    }

    fn label(&mut self, id: &NodeId) {
        let set = format!("step={}", self.serial).parse().unwrap();
        self.note(&format!("label {id}"));
        self.order(id, &Body::Label(LabelNodes { set, remove: Vec::new() }));
        let labels = self.registered(id).unwrap().labels.map(|labels| labels.to_string());
        assert_eq!(labels, Some(format!("step={}", self.serial)), "{:#?}", self.history);
    }

    fn remove(&mut self, node: &RegisteredNode) {
        let (id, hostname, way) = (node.id(), node.hostname.clone(), self.below(5));
        self.note(&format!("remove {id}, way {way}"));
        match way {
            0 | 1 => self.world.remove(&id),
            _ => self.order(&id, &Body::RemoveIdentity(RemoveIdentity { hostname: hostname.clone() })),
        }
        assert_eq!(self.world.access(&id), Some(AccessState::Pending), "{:#?}", self.history);
        if way == 4 {
            self.serial += 1;
            self.order(&id, &Body::Dismiss(DismissNode { hostname }));
            assert_eq!(self.world.access(&id), Some(AccessState::Dismissed), "{:#?}", self.history);
        }
    }

    async fn rekey(&mut self, index: usize) {
        let (id, mut machine) = self.machines.swap_remove(index);
        self.note(&format!("rekey {id}"));
        machine.rekey(&format!("rekeyed-{}", self.serial)).await;
        assert!(!has_ssh_key(&machine), "{:#?}", self.history);
        let new = machine.id();
        machine.run_until(CALL_TIMEOUT, |_| self.world.phase(&new) == Some(MachinePhase::Managed)).await;
        machine.kill();
        self.machines.push((new, machine));
    }

    async fn copy(&mut self, index: usize) {
        self.note(&format!("clone {}", self.machines[index].0));
        let (id, machine) = &mut self.machines[index];
        let (id, mut copy) = (id.clone(), machine.copied(self.serial));
        tokio::join!(machine.run(TURN * 50), copy.run(TURN * 50));
        machine.kill();
        copy.kill();
        self.machines.push((id, copy));
    }

    /// Lets some removed machines boot, and compares the controller with the register.
    async fn check(&mut self) {
        self.world.settle();
        for (id, mut machine) in std::mem::take(&mut self.machines) {
            if self.world.access(&id).is_none() || self.below(3) == 0 {
                self.machines.push((id, machine));
                continue;
            }
            self.note(&format!("{id} boots"));
            machine.reboot(0);
            let is_reported = || matches!(self.world.access(&id), Some(AccessState::Withdrawn | AccessState::Wiped));
            for _ in 0..30 {
                if has_ssh_key(&machine) || !is_reported() {
                    machine.run(TURN).await;
                }
            }
            assert!(!has_ssh_key(&machine) && is_reported(), "{:#?}\n{:?}", self.history, machine.status());
        }
        self.world.settle();
        let registered = self.world.register().nodes.into_iter().filter(RegisteredNode::is_listed);
        let registered: BTreeMap<_, _> = registered
            .map(|node| (node.id(), (node.is_member(), node.hostname, node.labels.unwrap_or_default())))
            .collect();
        let controller = self.world.controller();
        let listed = controller.list_nodes_after(None, 100).nodes.into_iter().map(|line| {
            let labels = controller.labels.for_node(&line.node_id);
            (line.node_id, (line.removal.is_none(), line.hostname, labels))
        });
        assert_eq!(listed.collect::<BTreeMap<_, _>>(), registered, "{:#?}", self.history);
        self.world.forget_seen();
    }
}

#[tokio::test(start_paused = true)]
async fn controller_equals_the_register_in_even_fleets() {
    run_every_other_fleet(0).await;
}

#[tokio::test(start_paused = true)]
async fn controller_equals_the_register_in_odd_fleets() {
    run_every_other_fleet(1).await;
}

/// Two tests share the fleets, so that they can run on two cores.
async fn run_every_other_fleet(first: u64) {
    for number in (first..rounds(80, 20_000) / HISTORIES_PER_FLEET).step_by(2) {
        eprintln!("fleet {number}");
        let mut fleet = RandomFleet::new(seed_or(0).wrapping_add(number)).await;
        for _ in 0..HISTORIES_PER_FLEET {
            for _ in 0..STEPS_PER_HISTORY {
                fleet.step().await;
            }
            fleet.check().await;
        }
    }
}
