//! Renaming a node: what it reports, what the operator may do, and which names it may use meanwhile.

use lucia_people::api::host_api::{NodeLine, RenameForm};
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::code::Code;
use lucia_proto::base::json;
use lucia_proto::base::names::Hostname;
use lucia_proto::files::journal::{FrozenRow, Instance, NameChange};
use lucia_proto::node::heartbeat::HeartbeatReply;
use lucia_proto::node::report::{NodeCall, Proof};
use lucia_proto::test_support::TestNode;

use super::bench::{Machine, OPERATOR, WORKER_REFUSES, World, refusal_code};
use crate::parts::{CertificateStatus, Refusal};

fn name(text: &str) -> Hostname {
    text.parse().unwrap()
}

fn names(from: &str, to: &str) -> NameChange {
    NameChange { from: name(from), to: name(to) }
}

impl Machine {
    /// A heartbeat in which the machine reports the hostname `new`.
    fn report_hostname(&self, world: &World, new: &str) -> Result<HeartbeatReply, Refusal> {
        let mut fields = serde_json::to_value(self.heartbeat_report()).unwrap();
        if new != self.node.hostname.as_str() {
            fields["newHostname"] = new.into();
        }
        let heartbeat: lucia_proto::node::heartbeat::Heartbeat = json::from_str(&fields.to_string(), 4096, 4).unwrap();
        let proof = Proof::sign(&heartbeat, &self.challenge(world), &self.node.key).unwrap();
        let call = NodeCall { certificate_pem: self.certificate.clone(), proof };
        world.parts.handle_heartbeat(self.id(), &call, self.from)
    }

    /// The same machine, calling under another name.
    fn with_hostname(&self, new: &str) -> Self {
        let mut other = Self::new(self.number_of_key());
        other.node.hostname = name(new);
        other.node.task_id = self.node.task_id.clone();
        other.certificate.clone_from(&self.certificate);
        other
    }

    /// The number of its test key.
    fn number_of_key(&self) -> u8 {
        (1..=9).find(|number| TestNode::new(*number).node_id == self.node.node_id).unwrap()
    }
}

fn rename(world: &World, machine: &Machine, new: &str) -> Result<(), Refusal> {
    world.parts.enrollment.rename_node(machine.id(), &RenameForm { hostname: name(new) }, OPERATOR)
}

fn line(world: &World, machine: &Machine) -> NodeLine {
    world.parts.node_view(machine.id()).unwrap().node
}

/// Node 1, renamed from n1 to web, before its first heartbeat under the new name.
fn world_with_pending_rename() -> (World, Machine) {
    let world = World::new();
    let machine = world.node(1);
    machine.report_hostname(&world, "web").unwrap();
    rename(&world, &machine, "web").unwrap();
    (world, machine)
}

#[test]
fn heartbeat_hostname_must_match_the_certificate() {
    let world = World::new();
    let machine = world.node(1);
    assert_eq!(refusal_code(machine.with_hostname("web").heartbeat(&world)), Some(Code::InvalidBody));
    machine.heartbeat(&world).unwrap();
    // During a rename each name is valid only with the certificate that has it.
    let (world, machine) = world_with_pending_rename();
    assert_eq!(refusal_code(machine.with_hostname("web").heartbeat(&world)), Some(Code::InvalidBody));
    machine.heartbeat(&world).unwrap();
}

#[test]
fn node_can_only_take_the_name_it_reports() {
    let world = World::new();
    let (machine, other, waits) = (world.node(1), world.node(2), Machine::new(4));
    waits.discover(&world).unwrap();
    let before = world.journal_bytes();
    let stays = |want: Code, new: &str| {
        assert_eq!(refusal_code(rename(&world, &machine, new)), Some(want), "{new}");
        assert!(world.journal_bytes() == before, "{new}");
    };
    stays(Code::InvalidOnboardingRequest, "web");
    for (reported, requested, want) in [
        ("web", "mail", Code::InvalidOnboardingRequest),
        ("n2", "n2", Code::HostnameInUse),
        ("lucia", "lucia", Code::InvalidOnboardingRequest),
    ] {
        machine.report_hostname(&world, reported).unwrap();
        stays(want, requested);
    }
    assert_eq!(refusal_code(rename(&world, &waits, "web")), Some(Code::UnknownNode));
    assert_eq!(refusal_code(rename(&world, &Machine::new(9), "web")), Some(Code::UnknownNode));
    // Renaming to its current name changes nothing. Its latest report counts.
    rename(&world, &machine, "n1").unwrap();
    machine.report_hostname(&world, "web").unwrap();
    assert!(world.journal_bytes() == before);
    assert_eq!(line(&world, &machine).new_hostname, Some(name("web")));
    rename(&world, &machine, "web").unwrap();
    let journal = world.parts.journal.snapshot();
    let row = journal.machine(machine.id()).unwrap();
    assert_eq!((&row.hostname, &row.former_hostname), (&Some(name("web")), &Some(name("n1"))));
    assert_eq!(journal.task(row.task_id.as_ref().unwrap()).unwrap().hostname, name("web"));
    let last = journal.events.last().unwrap();
    assert_eq!((last.kind, last.node_id.as_ref(), &last.actor), (AuditAction::Renamed, Some(machine.id()), OPERATOR));
    assert_eq!(last.names, Some(names("n1", "web")));
    drop(journal);
    let line = line(&world, &machine);
    assert_eq!((line.hostname, line.new_hostname, line.former_hostname), (name("web"), None, Some(name("n1"))));
    other.heartbeat(&world).unwrap();
}

#[test]
fn renames_are_recorded_and_recent_ones_shown() {
    let (world, machine) = world_with_pending_rename();
    rename(&world, &machine, "n1").unwrap();
    let mut want = vec![names("n1", "web"), names("web", "n1")];
    let recorded: Vec<_> =
        world.parts.journal.events_after(0, 500).events.into_iter().filter_map(|event| event.names).collect();
    assert_eq!(recorded, want);
    for _ in 0..4 {
        rename(&world, &machine, "web").unwrap();
        rename(&world, &machine, "n1").unwrap();
        want.extend([names("n1", "web"), names("web", "n1")]);
    }
    // The same after a restart.
    let world = world.restart();
    let shown: Vec<_> = world.parts.node_view(machine.id()).unwrap().renames;
    assert!(shown.iter().all(|rename| rename.actor.as_str() == OPERATOR.to_string() && rename.at <= world.now()));
    let shown: Vec<_> = shown.into_iter().map(|rename| rename.names).collect();
    assert_eq!(shown, want[want.len() - 8..]);
}

#[test]
fn both_names_work_until_the_new_one_is_used() {
    let (world, machine) = world_with_pending_rename();
    let new = machine.with_hostname("web");
    let before = world.journal_bytes();
    for _ in 0..2 {
        assert_eq!(machine.report_hostname(&world, "web").unwrap().hostname, Some(name("web")), "the reply tells");
    }
    assert!(world.journal_bytes() == before, "a heartbeat under the former name changes nothing");
    // At any time it can renew its certificate under the former name or request one under the new name.
    world.advance(2 * 3600);
    world.write_worker_status();
    assert_eq!(machine.renew(&world).unwrap(), CertificateStatus::Pending);
    assert_eq!(new.renew(&world).unwrap(), CertificateStatus::Pending);
    assert_eq!(refusal_code(machine.with_hostname("mail").renew(&world)), Some(Code::EnrollmentMismatch));
    let answer = world.ca.sign_answer(&world.ca.answer(&new.node, world.now()));
    world.worker_answers(&machine, Some(answer.clone()));
    assert_eq!(new.renew(&world).unwrap(), CertificateStatus::Ready(answer.clone()));
    // That answer may be lost, so the former certificate stays valid, also after a restart.
    assert_eq!(machine.report_hostname(&world, "web").unwrap().hostname, Some(name("web")));
    let world = world.restart();
    assert_eq!(machine.report_hostname(&world, "web").unwrap().hostname, Some(name("web")));
    assert_eq!(new.renew(&world).unwrap(), CertificateStatus::Ready(answer));
    let mut done = machine.with_hostname("web");
    done.certificate = world.ca.issue(&new.node, world.now());
    assert_eq!(done.report_hostname(&world, "web").unwrap().hostname, None);
    assert_eq!(world.parts.journal.snapshot().machine(machine.id()).unwrap().former_hostname, None);
    assert_eq!(refusal_code(machine.heartbeat(&world)), Some(Code::NodeIdentityInvalid), "the former name is over");
    let after = world.journal_bytes();
    done.heartbeat(&world).unwrap();
    assert!(world.journal_bytes() == after, "and each further heartbeat needs no disk");
    let world = world.restart();
    done.heartbeat(&world).unwrap();
    let view = world.parts.node_view(done.id()).unwrap();
    assert_eq!((view.node.hostname, view.task_id), (name("web"), machine.node.task_id.clone()));
    assert!(!view.samples.is_empty() && view.node.former_hostname.is_none());
}

#[test]
fn pending_rename_can_only_be_undone() {
    let (world, machine) = world_with_pending_rename();
    machine.report_hostname(&world, "mail").unwrap();
    let before = world.journal_bytes();
    let refusal = rename(&world, &machine, "mail").unwrap_err();
    assert_eq!(refusal.code, Code::InvalidOnboardingRequest);
    assert!(refusal.message.contains("luciactl nodes rename web n1"), "{}", refusal.message);
    assert!(world.journal_bytes() == before);
    // Its former name stays reserved meanwhile.
    let mut other = Machine::new(3);
    other.node.hostname = name("n1");
    world.open_window();
    other.discover(&world).unwrap();
    assert_eq!(refusal_code(other.approve(&world)), Some(Code::HostnameInUse));
    let second = world.node(2);
    second.report_hostname(&world, "n1").unwrap();
    assert_eq!(refusal_code(rename(&world, &second, "n1")), Some(Code::HostnameInUse));
    rename(&world, &machine, "n1").unwrap();
    assert_eq!(machine.report_hostname(&world, "mail").unwrap().hostname, None);
    assert_eq!(world.parts.journal.snapshot().machine(machine.id()).unwrap().former_hostname, None);
    rename(&world, &machine, "mail").unwrap();
}

/// Asking for the former name for another machine gets advice on how to free it, and that advice works.
#[test]
fn reserved_former_name_is_refused_with_working_hints() {
    use lucia_people::api::host_api::ApproveForm;
    let prepared = || {
        let (world, old) = world_with_pending_rename();
        let mut new = Machine::new(2);
        new.node.hostname = name("n1");
        world.open_window();
        new.discover(&world).unwrap();
        (world, old, new)
    };
    let approve = |world: &World, new: &Machine, hostname: &str, replaces: Option<&Machine>| {
        let replaces = replaces.map(|old| old.id().clone());
        let form = ApproveForm { hostname: name(hostname), replaces, ..new.form() };
        world.parts.enrollment.approve_installation(new.id(), &form, OPERATOR)
    };
    let (world, old, new) = prepared();
    let before = world.journal_bytes();
    // The message is the same with or without --replaces, since that alone does not help.
    for replaces in [None, Some(&old)] {
        let refusal = approve(&world, &new, "n1", replaces).unwrap_err();
        assert_eq!(refusal.code, Code::HostnameInUse);
        for hint in ["luciactl nodes rename web n1", &format!("--replaces {}", old.id())] {
            assert!(refusal.message.contains(hint), "{hint}: {}", refusal.message);
        }
        assert!(world.journal_bytes() == before);
    }
    // Each remedy works: using its other name,
    approve(&world, &new, "web", Some(&old)).unwrap();
    // cancelling the rename,
    let (world, old, new) = prepared();
    rename(&world, &old, "n1").unwrap();
    approve(&world, &new, "n1", Some(&old)).unwrap();
    // and waiting.
    let (world, old, new) = prepared();
    let mut done = old.with_hostname("web");
    done.certificate = world.ca.issue(&done.node, world.now());
    done.report_hostname(&world, "web").unwrap();
    approve(&world, &new, "n1", None).unwrap();
}

#[test]
fn frozen_identity_cannot_be_renamed() {
    let world = World::new();
    let machine = world.node(1);
    machine.report_hostname(&world, "web").unwrap();
    let now = world.now();
    let instance = Instance {
        start_id: None,
        boot_id: None,
        address: machine.from,
        first_seen_at: now,
        last_seen_at: None,
        memory_lost: false,
    };
    let freeze = |journal: &mut lucia_proto::files::journal::Journal| {
        let row = journal.machine_mut(machine.id()).unwrap();
        row.frozen = Some(FrozenRow { at: now, instances: vec![instance.clone(), instance.clone()] });
        Ok(())
    };
    world.parts.journal.transact(freeze).unwrap();
    let refusal = rename(&world, &machine, "web").unwrap_err();
    assert_eq!(refusal.code, Code::InvalidOnboardingRequest);
    assert!(refusal.message.contains("luciactl nodes clone"), "{}", refusal.message);
}

/// What the page and `luciactl why` say of it.
fn findings(world: &World, machine: &Machine) -> String {
    let why = lucia_people::diagnosis::Diagnosis::from_view(&world.parts.node_view(machine.id()).unwrap(), &[]);
    why.findings.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

#[test]
fn pending_rename_finding_shows_the_worker_command() {
    let (world, machine) = world_with_pending_rename();
    // The command can be run at the worker before or after the node asks.
    assert!(findings(&world, &machine).contains("lucia-enrollment-worker rename n1 web"));
    world.write_worker_status();
    assert_eq!(machine.with_hostname("web").renew(&world).unwrap(), CertificateStatus::Pending);
    assert!(findings(&world, &machine).contains("lucia-enrollment-worker rename n1 web"));
    // If the worker refuses the name permanently, its reason and the way back are shown instead of the command.
    world.worker_answers(&machine, None);
    let found = findings(&world, &machine);
    assert!(found.contains(WORKER_REFUSES) && found.contains("luciactl nodes rename web n1"), "{found}");
    assert!(!found.contains("lucia-enrollment-worker rename"), "{found}");
    // Once cancelled, it waits for no one.
    rename(&world, &machine, "n1").unwrap();
    assert!(!findings(&world, &machine).contains(WORKER_REFUSES));
}

#[test]
fn certified_rename_waits_only_for_a_heartbeat() {
    let (world, machine) = world_with_pending_rename();
    world.write_worker_status();
    let called = machine.with_hostname("web");
    assert_eq!(called.renew(&world).unwrap(), CertificateStatus::Pending);
    let answer = world.ca.answer(&called.node, world.now());
    world.worker_answers(&machine, Some(world.ca.sign_answer(&answer)));
    assert!(matches!(called.renew(&world).unwrap(), CertificateStatus::Ready(_)));
    let found = findings(&world, &machine);
    assert!(found.contains("web") && !found.contains("lucia-enrollment-worker"), "{found}");
}

#[test]
fn signed_rename_fails_if_the_hostname_reverted() {
    use super::{owners, relay};
    use lucia_proto::orders::{OrderCode, OrderKind};
    let world = World::new();
    let (node, fleet) = (world.node(7), owners::order_world(&world));
    owners::publish_roster(&world, &fleet);
    node.report_hostname(&world, "renamed").unwrap();
    let order = relay::issue_order(&world, &fleet, &fleet.draft(OrderKind::from_name("rename").unwrap(), |_| ()));
    node.report_hostname(&world, node.node.hostname.as_str()).unwrap();
    relay::worker_reports(&world, &node, order, None);
    relay::report_outcome(&world, &node, &fleet, order, None);
    let outcomes = world.parts.orders.list_drafts(None).unwrap().drafts.remove(0).outcomes;
    assert_eq!(outcomes.last().unwrap().refused, Some(OrderCode::NotPossible), "{outcomes:?}");
}
