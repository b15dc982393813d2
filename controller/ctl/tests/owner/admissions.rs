//! `machines approve`: only what was compared is signed.

use std::sync::Arc;

use lucia_people::host_api::{DeviceView, EventsView, MachineTwin, OnboardingView};
use lucia_proto::node::inventory::InventoryFields;
use lucia_proto::orders::{Admit, Body, Checker, Draft, OrderKind};
use lucia_proto::test_support::{OrderWorld, key};

use crate::orders::{add, nodes, onboarding, order, read, signed, who};
use crate::server::{By, SeenRequest, Server, Step, get, refusal, step};
use crate::site::{Site, world};

const APPROVE: [&str; 2] = ["machines", "approve"];

fn machine(world: &OrderWorld, number: u8, name: &str) -> DeviceView {
    let device = onboarding(world, "Discovered", "").devices.remove(0);
    let system = format!(r#"{{"os":"Debian 13","kernel":"6.12.0","requestedName":"{name}","wantsDirectory":false}}"#);
    let fingerprint = key(100 + number).public().fingerprint();
    DeviceView {
        device_id: fingerprint.node_id(),
        verification_code: fingerprint.verification_code(),
        fingerprint,
        running: true,
        inventory: InventoryFields { system: Some(read(&system)), ..(*device.inventory).clone() }.try_into().unwrap(),
        ..device
    }
}

/// The calls that the controller expects, and what the owner types.
struct Dialogue<'a> {
    world: &'a OrderWorld,
    view: OnboardingView,
    calls: Vec<Step>,
    typed: Vec<String>,
}

impl<'a> Dialogue<'a> {
    fn new(world: &'a OrderWorld, devices: &[DeviceView]) -> Self {
        let view = OnboardingView { devices: devices.to_vec(), ..onboarding(world, "Discovered", "") };
        let calls = vec![who(world), get("POST /api/host/onboarding/window", &view)];
        Self { world, view, calls, typed: Vec::new() }
    }

    fn looks(&mut self, then_typed: &[&str]) {
        self.calls.push(get("GET /api/host/onboarding", &self.view));
        self.typed.extend(then_typed.iter().map(ToString::to_string));
    }

    /// The right fingerprint is typed, and the name is free.
    fn compares(&mut self, device: &DeviceView) {
        self.looks(&[&device.fingerprint.to_string()]);
        self.calls.push(nodes(self.world));
        self.looks(&[]);
        self.calls.push(get(
            "GET /api/host/events?after=0&limit=500&wait=0",
            &EventsView { events: Vec::new(), last_sequence: 0 },
        ));
    }

    fn admits(&mut self, device: &DeviceView) {
        self.calls.extend([get(approval(device), &self.view), add(), signed()]);
    }
}

fn approval(device: &DeviceView) -> String {
    format!("POST /api/host/devices/{}/approve-install", device.device_id)
}

/// Returns whether it succeeded, the screen, and the admissions that were signed.
fn play(world: &Arc<OrderWorld>, dialogue: Dialogue<'_>) -> (bool, String, Vec<Admit>) {
    let server = Server::new(world.clone(), dialogue.calls);
    let typed: Vec<_> = dialogue.typed.iter().map(String::as_str).collect();
    let (done, text) = Site::alice(world, server.port).on_terminal(&APPROVE, &typed);
    let asked = server.done();
    let orders = asked.windows(2).filter(|calls| calls[1].line.ends_with("/signatures"));
    // Every signed line was shown, apart from its spacing.
    let squeezed = |text: &str| text.split_whitespace().collect::<String>();
    let screen = squeezed(&text);
    for calls in orders.clone() {
        for line in read::<Draft>(&calls[0].body).read().unwrap().words() {
            assert!(screen.contains(&squeezed(&line)), "{line}: {text}");
        }
    }
    (done, text, orders.map(|calls| admission(world, calls).unwrap()).collect())
}

/// Returns the admission that these calls submitted, which a worker must accept.
fn admission(world: &OrderWorld, calls: &[SeenRequest]) -> Option<Admit> {
    let Body::Admit(admit) = read::<Draft>(&calls[0].body).read().unwrap().body().clone() else { return None };
    let checker =
        Checker { node: &admit.fingerprint.node_id(), hostname: &admit.hostname, ..world.checker(OrderKind::Admit) };
    order(calls).check(&checker).unwrap();
    Some(admit)
}

// spec: ST-620, LC-784
#[test]
fn forty_machines_are_admitted_under_two_confirmations() {
    let world = world();
    let machines: Vec<_> = (0..40).map(|number| machine(&world, number, &format!("web-{number}"))).collect();
    let mut dialogue = Dialogue::new(&world, &machines);
    for batch in machines.chunks(20) {
        batch.iter().for_each(|device| dialogue.compares(device));
        dialogue.looks(&["yes"]);
        batch.iter().for_each(|device| dialogue.admits(device));
    }
    dialogue.looks(&[]);
    let (done, text, admitted) = play(&world, dialogue);
    assert!(done && text.contains(&format!("--root-sha256 {}", world.fleet)) && text.contains("6.12.0"), "{text}");
    assert_eq!(admitted.len(), 40);
    assert_eq!(text.matches("Fleet root").count(), 2, "once for each confirmation: {text}");
    for (number, (admit, device)) in admitted.into_iter().zip(machines).enumerate() {
        let hostname = format!("web-{number}").parse().unwrap();
        assert_eq!(admit, Admit { fingerprint: device.fingerprint, hostname, replaces: None });
    }
}

// spec: ST-621
#[test]
fn nothing_is_approved_without_the_fingerprint_and_a_yes() {
    let world = world();
    let machines = [machine(&world, 1, "web-1"), machine(&world, 2, "web-1"), machine(&world, 3, "web-1")];
    let [impostor, real, _namesake] = &machines;
    let mut dialogue = Dialogue::new(&world, &machines);
    dialogue.looks(&[&real.fingerprint.to_string(), "yes", ""]);
    dialogue.compares(real);
    dialogue.looks(&[]);
    dialogue.looks(&["y", "no"]);
    let (done, text, admitted) = play(&world, dialogue);
    assert!(!done && admitted.is_empty(), "{text}");
    assert!(!text.replace(' ', "").contains(&impostor.fingerprint.to_string()[32..]), "{text}");
    Site::alice(&world, 1).refused(&APPROVE, 64, "usage");
}

// spec: ST-622
#[test]
fn a_taken_name_is_replaced_only_on_request() {
    let world = world();
    let old = &world.node;
    let twin = MachineTwin { hostname: old.hostname.clone(), verification_code: old.fingerprint.verification_code() };
    let new = DeviceView { same_machine_id: Some(twin.clone()), ..machine(&world, 1, old.hostname.as_str()) };
    for (answer, expected) in [("", vec![]), ("yes", vec![Some(old.node_id.clone())])] {
        let mut dialogue = Dialogue::new(&world, std::slice::from_ref(&new));
        dialogue.looks(&[&new.fingerprint.to_string(), answer]);
        dialogue.calls.extend([nodes(&world), nodes(&world)]);
        if !expected.is_empty() {
            dialogue.looks(&["yes"]);
            dialogue.admits(&new);
        }
        dialogue.looks(&[]);
        let (done, text, admitted) = play(&world, dialogue);
        assert!(done && text.contains(twin.verification_code.as_str()), "{text}");
        assert_eq!(admitted.into_iter().map(|admit| admit.replaces).collect::<Vec<_>>(), expected);
    }
}

// spec: ST-623
#[test]
fn a_refused_machine_does_not_stop_the_others() {
    let world = world();
    let machines = [machine(&world, 1, "controller"), machine(&world, 2, "web-2")];
    let mut dialogue = Dialogue::new(&world, &machines);
    machines.iter().for_each(|device| dialogue.compares(device));
    dialogue.looks(&["yes"]);
    dialogue.calls.push(step(approval(&machines[0]), By::Alice, |_, _| (409, refusal("hostname_in_use"))));
    dialogue.admits(&machines[1]);
    dialogue.looks(&[]);
    let (done, text, admitted) = play(&world, dialogue);
    assert!(!done && admitted.len() == 1, "{text}");
}
