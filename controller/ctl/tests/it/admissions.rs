//! `machines approve`: only what was compared is signed.

use std::sync::Arc;

use lucia_people::api::host_api::{MachineTwin, MachineView, OnboardingView};
use lucia_proto::node::inventory::InventoryFields;
use lucia_proto::orders::{Admit, Body, CheckContext, Draft, OrderKind};
use lucia_proto::test_support::{OrderWorld, key};

use crate::orders::{
    accept_draft, accept_signature, onboarding_view, parse_json, serve_nodes, serve_roster, submitted_order,
};
use crate::server::{Caller, ScriptedController, SeenRequest, Step, refusal, respond_with, step};
use crate::workstation::{Workstation, world};

const APPROVE: [&str; 2] = ["machines", "approve"];

pub(crate) fn joining_machine(world: &OrderWorld, number: u8, name: &str) -> MachineView {
    let machine = onboarding_view(world, "Discovered", "").machines.remove(0);
    let system = format!(r#"{{"os":"Debian 13","kernel":"6.12.0","requestedName":"{name}","wantsDirectory":false}}"#);
    let fingerprint = key(100 + number).public().fingerprint();
    MachineView {
        node_id: fingerprint.node_id(),
        verification_code: fingerprint.verification_code(),
        fingerprint,
        running: true,
        inventory: InventoryFields { system: Some(parse_json(&system)), ..(*machine.inventory).clone() }
            .try_into()
            .unwrap(),
        ..machine
    }
}

/// The calls that the controller expects, and what the owner types.
struct Dialogue {
    view: OnboardingView,
    calls: Vec<Step>,
    typed: Vec<String>,
}

impl Dialogue {
    fn new(world: &OrderWorld, machines: &[MachineView]) -> Self {
        let view = OnboardingView { machines: machines.to_vec(), ..onboarding_view(world, "Discovered", "") };
        let calls = vec![serve_roster(world), respond_with("POST /api/host/onboarding/window", &view)];
        Self { view, calls, typed: Vec::new() }
    }

    fn expect_poll(&mut self, then_typed: &[&str]) {
        self.calls.push(respond_with("GET /api/host/onboarding", &self.view));
        self.typed.extend(then_typed.iter().map(ToString::to_string));
    }

    /// The right fingerprint is typed, and the name is free.
    fn expect_comparison(&mut self, machine: &MachineView) {
        self.expect_poll(&[&machine.fingerprint.to_string()]);
    }

    fn expect_admission(&mut self, machine: &MachineView) {
        self.calls.extend([respond_with(approval_call(machine), &self.view), accept_draft(), accept_signature()]);
    }
}

pub(crate) fn approval_call(machine: &MachineView) -> String {
    format!("POST /api/host/devices/{}/approve-install", machine.node_id)
}

/// Returns whether it succeeded, the screen, and the admissions that were signed.
fn run_dialogue(world: &Arc<OrderWorld>, dialogue: Dialogue) -> (bool, String, Vec<Admit>) {
    let server = ScriptedController::new(world.clone(), dialogue.calls);
    let typed: Vec<_> = dialogue.typed.iter().map(String::as_str).collect();
    let (done, text) = Workstation::alice(world, server.port).on_terminal(&APPROVE, &typed);
    let requests = server.finish();
    let orders = requests.windows(2).filter(|calls| calls[1].line.ends_with("/signatures"));
    let admitted: Vec<_> = orders.map(|calls| submitted_admission(world, calls).unwrap()).collect();
    for Admit { hostname, replaces, .. } in &admitted {
        assert!(
            [format!("Approves {hostname}"), format!("as node {hostname}:")].iter().any(|words| text.contains(words)),
            "{text}"
        );
        assert!(replaces.iter().all(|old| text.contains(old.as_str())), "{text}");
    }
    (done, text, admitted)
}

/// Returns the admission that these calls submitted, which a worker must accept.
fn submitted_admission(world: &OrderWorld, calls: &[SeenRequest]) -> Option<Admit> {
    let Body::Admit(admit) = parse_json::<Draft>(&calls[0].body).parse().unwrap().body().clone() else { return None };
    let checker = CheckContext {
        node: &admit.fingerprint.node_id(),
        hostname: &admit.hostname,
        ..world.check_context(OrderKind::Admit)
    };
    submitted_order(calls).verify(&checker).unwrap();
    Some(admit)
}

#[test]
fn forty_machines_are_admitted_under_two_confirmations() {
    let world = world();
    let machines: Vec<_> = (0..40).map(|number| joining_machine(&world, number, &format!("web-{number}"))).collect();
    let mut dialogue = Dialogue::new(&world, &machines);
    for batch in machines.chunks(20) {
        batch.iter().for_each(|machine| dialogue.expect_comparison(machine));
        dialogue.expect_poll(&["yes"]);
        batch.iter().for_each(|machine| dialogue.expect_admission(machine));
    }
    dialogue.expect_poll(&[]);
    let (done, text, admitted) = run_dialogue(&world, dialogue);
    assert!(done && text.contains(&format!("--root-sha256 {}", world.fleet)) && text.contains("6.12.0"), "{text}");
    assert_eq!(admitted.len(), 40);
    assert_eq!(text.matches("The orders expire").count(), 2, "once for each confirmation: {text}");
    for (number, (admit, machine)) in admitted.into_iter().zip(machines).enumerate() {
        let hostname = format!("web-{number}").parse().unwrap();
        assert_eq!(admit, Admit { fingerprint: machine.fingerprint, hostname, replaces: None });
    }
}

#[test]
fn nothing_is_approved_without_the_fingerprint_and_a_yes() {
    let world = world();
    let machines =
        [joining_machine(&world, 1, "web-1"), joining_machine(&world, 2, "web-1"), joining_machine(&world, 3, "web-1")];
    let [impostor, real, _namesake] = &machines;
    let mut dialogue = Dialogue::new(&world, &machines);
    dialogue.expect_poll(&[&real.fingerprint.to_string(), "yes", ""]);
    dialogue.expect_comparison(real);
    dialogue.expect_poll(&[]);
    dialogue.expect_poll(&["y", "no"]);
    let (done, text, admitted) = run_dialogue(&world, dialogue);
    assert!(!done && admitted.is_empty(), "{text}");
    assert!(!text.replace(' ', "").contains(&impostor.fingerprint.to_string()[32..]), "{text}");
    Workstation::alice(&world, 1).assert_refused(&APPROVE, 64, "usage");
}

#[test]
fn a_taken_name_is_replaced_only_on_request() {
    let world = world();
    let old = &world.node;
    let twin = MachineTwin { hostname: old.hostname.clone(), verification_code: old.fingerprint.verification_code() };
    let new = MachineView { same_machine_id: Some(twin.clone()), ..joining_machine(&world, 1, old.hostname.as_str()) };
    for (answer, expected) in [("", vec![]), ("yes", vec![Some(old.node_id.clone())])] {
        let mut dialogue = Dialogue::new(&world, std::slice::from_ref(&new));
        dialogue.expect_poll(&[&new.fingerprint.to_string(), answer]);
        dialogue.calls.extend([serve_nodes(&world)]);
        if !expected.is_empty() {
            dialogue.expect_poll(&["yes"]);
            dialogue.expect_admission(&new);
        }
        dialogue.expect_poll(&[]);
        let (done, text, admitted) = run_dialogue(&world, dialogue);
        assert!(done && text.contains(twin.verification_code.as_str()), "{text}");
        assert_eq!(admitted.into_iter().map(|admit| admit.replaces).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn a_refused_machine_does_not_stop_the_others() {
    let world = world();
    let machines = [joining_machine(&world, 1, "controller"), joining_machine(&world, 2, "web-2")];
    let mut dialogue = Dialogue::new(&world, &machines);
    machines.iter().for_each(|machine| dialogue.expect_comparison(machine));
    dialogue.expect_poll(&["yes"]);
    dialogue.calls.push(step(approval_call(&machines[0]), Caller::Alice, |_, _| (409, refusal("hostname_in_use"))));
    dialogue.expect_admission(&machines[1]);
    dialogue.expect_poll(&[]);
    let (done, text, admitted) = run_dialogue(&world, dialogue);
    assert!(!done && admitted.len() == 1, "{text}");
}
