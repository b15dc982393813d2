//! Something other than the controller answers: a portal, a proxy or another server.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_agent::host::status::AgentPhase;
use lucia_proto::calls::Endpoint;

use crate::world::{Machine, SEEDS, Tamper, World};

const HOUR: Duration = Duration::from_secs(3600);

const STRANGERS: [Tamper; 9] = [
    Tamper::Page(200),
    Tamper::Page(302),
    Tamper::Page(401),
    Tamper::Page(403),
    Tamper::Page(404),
    Tamper::Page(407),
    Tamper::OtherJson(403),
    Tamper::OtherJson(404),
    Tamper::OtherJson(200),
];

/// Whatever a stranger answers, and for however long, nothing is deleted, `why` explains it, and the node recovers
/// afterwards.
#[tokio::test(start_paused = true)]
async fn node_behind_a_refusing_proxy_loses_nothing() {
    for (at, stranger) in STRANGERS.into_iter().enumerate() {
        let world = World::new(SEEDS[at % SEEDS.len()]);
        world.admit_by_journal();
        let mut machine = Machine::new(&world, 1);
        machine.join().await;
        let before = machine.files();
        world.set_fault_script(move |_| Some(stranger));
        let from = world.now();
        machine.run(2 * HOUR).await;
        assert_eq!((machine.files() == before, machine.exits.len()), (true, 0), "{stranger:?}");
        let calls = world.seen().iter().filter(|seen| seen.at >= from).count();
        assert!(calls < 500, "{stranger:?}: {calls} calls in two hours");
        let refusal = machine.refusal("heartbeat").unwrap();
        // It is not mistaken for a refusal by the controller, and it suggests a fix.
        assert_eq!(refusal.reason, None, "{refusal:?}");
        assert!(!refusal.hint.is_empty(), "{refusal:?}");
        world.clear_fault_script();
        machine
            .run_until(HOUR, |machine| {
                machine.status().refusals.is_empty() && machine.status().doing == AgentPhase::Heartbeating
            })
            .await;
        assert_eq!(machine.files(), before);
    }
}

/// At every call on the way to Managed, the first attempts reach a stranger.
#[tokio::test(start_paused = true)]
async fn refusing_proxy_only_delays_joining() {
    for (at, stranger) in STRANGERS.into_iter().enumerate() {
        let world = World::new(SEEDS[at % SEEDS.len()]);
        world.admit_by_journal();
        let mut met: BTreeMap<Endpoint, usize> = BTreeMap::new();
        world.set_fault_script(move |coming| {
            let tries = met.entry(coming.call).or_default();
            *tries += 1;
            (*tries <= 2).then_some(stranger)
        });
        let mut machine = Machine::new(&world, 1);
        let key = machine.fingerprint();
        machine.join().await;
        assert_eq!((machine.fingerprint(), machine.exits.len()), (key, 0), "{stranger:?}");
    }
}
