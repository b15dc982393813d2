//! Jobs between a real agent and a real controller, in paused time. Real units are in qualification/tests/it/system/jobs.

use std::time::Duration;

use lucia_agent::host::state::StateDir;
use lucia_agent::orders::job::signers::require_authorized;
use lucia_agent::owners::policy::edit;
use lucia_durable::crash_point::{StepFate, decide_with};
use lucia_people::api::order_state::DraftState;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::results::JobEnd;
use lucia_proto::orders::{Body, Draft, ExecStop, OrderId, OrderKind, RestartService};
use lucia_proto::owners::policy::Rule;
use lucia_tests::hostile_controller::{ReplyAction, Trick};

use crate::orders::{alice, bob, node_with_owners};
use crate::world::{Machine, Tamper, World, seeds};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const THREE_DAYS: Duration = Duration::from_secs(3 * 86_400);

fn id(draft: &Draft) -> OrderId {
    OrderId::from_head_json(&draft.head_json)
}

/// A node that waits at the controller, over a network without delays or losses.
async fn idle_node() -> (World, Machine) {
    let (world, mut machine) = node_with_owners(1).await;
    world.disable_network_faults();
    machine.run(2 * MINUTE).await;
    (world, machine)
}

fn are_authorized(machine: &Machine, orders: [OrderId; 2]) -> [bool; 2] {
    let state = StateDir::open(machine.root()).unwrap();
    orders.map(|order| require_authorized(machine.root(), &state, order).is_ok())
}

fn stop(world: &World, machine: &Machine, draft: &Draft, number: u8) {
    world.submit_order(
        &alice(),
        &world.draft_one_off(&alice(), &machine.id(), &Body::ExecStop(ExecStop { order: id(draft) }), number),
    );
}

#[tokio::test(start_paused = true)]
async fn short_script_starts_without_a_listing_of_units() {
    let (world, mut machine) = idle_node().await;
    let (draft, before) = (world.exec(&alice(), &machine, 20, 1), machine.init.listings.get());
    machine.run(Duration::from_millis(400)).await;
    assert_eq!((machine.init.ran.borrow().as_slice(), machine.init.listings.get()), ([id(&draft)].as_slice(), before));
    stop(&world, &machine, &draft, 2);
    machine.run(Duration::from_millis(90)).await;
    assert!(machine.init.listings.get() > before, "a stop waits for no interval");
}

#[tokio::test(start_paused = true)]
async fn scripts_start_immediately_in_order_four_at_once() {
    let (world, mut machine) = idle_node().await;
    let drafts: Vec<_> = (1..=7).map(|number| world.exec(&alice(), &machine, 20, number)).collect();
    let ids: Vec<_> = drafts.iter().map(id).collect();
    machine.run(2 * SECOND).await;
    assert_eq!(*machine.init.ran.borrow(), ids[..4]);
    machine.run(15 * SECOND).await;
    assert_eq!(machine.init.ran.borrow().len(), 4);
    for draft in &drafts {
        assert!(world.wait_for_result(&mut machine, draft).await.summary.succeeded());
    }
    assert_eq!(*machine.init.ran.borrow(), ids);
}

#[tokio::test(start_paused = true)]
async fn lost_responses_neither_lose_results_nor_repeat_jobs() {
    for seed in seeds() {
        let (world, mut machine) = node_with_owners(seed).await;
        let faults = [Tamper::LoseAnswer, Tamper::Cut, Tamper::LoseRequest, Tamper::AgentDies, Tamper::OtherJson(200)];
        let mut faults = faults.into_iter();
        world.set_fault_script(move |coming| (coming.call == Endpoint::Results).then(|| faults.next()).flatten());
        let drafts: Vec<_> = (1..=12).map(|number| world.exec(&alice(), &machine, 0, number)).collect();
        for draft in &drafts {
            assert_eq!(world.wait_for_result(&mut machine, draft).await.output.unescaped_bytes().len(), 32 * 1024);
        }
        machine.run(5 * MINUTE).await;
        let files = machine.root().jobs().read_dir().unwrap().map(|entry| entry.unwrap().file_name());
        let left = files.filter(|name| !name.to_string_lossy().ends_with(".spare.pending")).count();
        assert_eq!((machine.init.ran.borrow().len(), left), (12, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn queued_job_rechecks_time_roster_and_policy() {
    for change in ["nothing", "time", "roster", "policy"] {
        let (world, mut machine) = idle_node().await;
        let running: Vec<_> = (1..=4).map(|number| world.exec(&alice(), &machine, 600, number)).collect();
        let queued = world.exec(&bob(), &machine, 0, 5);
        machine.run(5 * SECOND).await;
        machine.reboot(0);
        match change {
            "time" => world.sleep_through(THREE_DAYS).await,
            "roster" => world.remove_owner(&bob()),
            "policy" => edit::set_rule(machine.root(), OrderKind::Exec, Rule::TwoOwners).unwrap(),
            _ => {}
        }
        let end = world.wait_for_result(&mut machine, &queued).await.summary.end;
        let expected = if change == "nothing" { (JobEnd::Done, 5) } else { (JobEnd::Expired, 4) };
        assert_eq!((end, machine.init.ran.borrow().len()), expected, "{change}");
        assert_eq!(world.wait_for_result(&mut machine, &running[0]).await.summary.end, JobEnd::Lost);
    }
}

#[tokio::test(start_paused = true)]
async fn running_job_can_see_that_its_signer_was_removed() {
    let (world, mut machine) = idle_node().await;
    let orders = [(alice(), 1), (bob(), 2)].map(|(owner, number)| id(&world.exec(&owner, &machine, 600, number)));
    machine.run(5 * SECOND).await;
    assert_eq!(are_authorized(&machine, orders), [true, true]);
    world.remove_owner(&bob());
    machine.run(2 * MINUTE).await;
    assert_eq!(are_authorized(&machine, orders), [true, false]);
}

#[tokio::test(start_paused = true)]
async fn full_disk_hides_no_removal_from_a_running_job() {
    let (world, mut machine) = idle_node().await;
    let orders = [(alice(), 1), (bob(), 2)].map(|(owner, number)| id(&world.exec(&owner, &machine, 600, number)));
    machine.run(5 * SECOND).await;
    let full = decide_with(&machine.root().state(), |step, _| match step {
        // As on a file system that copies on write.
        "replace/write" | "reserve/write" => StepFate::Fail(nix::libc::ENOSPC),
        _ => StepFate::Live,
    });
    world.remove_owner(&bob());
    machine.run(2 * MINUTE).await;
    assert_eq!(are_authorized(&machine, orders), [false, false]);
    drop(full);
    machine.run(2 * MINUTE).await;
    assert_eq!(are_authorized(&machine, orders), [true, false]);
}

#[tokio::test(start_paused = true)]
async fn full_disk_runs_scripts_and_spares_the_revocations_room() {
    let (world, mut machine) = idle_node().await;
    let _full = decide_with(&machine.root().state(), |step, path| match step {
        "replace/write" => StepFate::Fail(nix::libc::ENOSPC),
        "reserve/write" if path.ends_with("orders.json") => panic!("a script took the room of revocations"),
        _ => StepFate::Live,
    });
    for number in 1..=10 {
        let draft = world.exec(&alice(), &machine, 2, number);
        let result = world.wait_for_result(&mut machine, &draft).await;
        assert_eq!((result.summary.end, result.output.unescaped_bytes().len()), (JobEnd::Done, 32 * 1024));
        assert_eq!(machine.init.ran.take(), [id(&draft)]);
    }
}

#[tokio::test(start_paused = true)]
async fn returning_node_runs_only_unexpired_orders() {
    let (world, mut machine) = idle_node().await;
    machine.reboot(0);
    let old = world.exec(&alice(), &machine, 0, 1);
    world.sleep_through(THREE_DAYS).await;
    let new = world.exec(&alice(), &machine, 0, 2);
    world.wait_for_result(&mut machine, &new).await;
    assert_eq!((world.order_line(&old).state, machine.init.ran.take()), (DraftState::Expired, vec![id(&new)]));
}

#[tokio::test(start_paused = true)]
async fn a_stop_overtakes_its_script_and_stops_nothing_else() {
    let (world, mut machine) = idle_node().await;
    let body = Body::RestartService(RestartService { service: "ssh.service".parse().unwrap() });
    let (service, running) =
        (world.draft_one_off(&alice(), &machine.id(), &body, 1), world.exec(&alice(), &machine, 600, 2));
    world.submit_order(&alice(), &service);
    machine.run(5 * SECOND).await;
    machine.kill();
    let unseen = world.exec(&alice(), &machine, 0, 3);
    for (draft, number) in [(&unseen, 4), (&running, 5), (&service, 6)] {
        stop(&world, &machine, draft, number);
    }
    for (draft, end) in [(&unseen, JobEnd::Stopped), (&running, JobEnd::Stopped), (&service, JobEnd::Done)] {
        assert_eq!(world.wait_for_result(&mut machine, draft).await.summary.end, end);
    }
    assert_eq!(*machine.init.ran.borrow(), [id(&running), id(&service)]);
}

#[tokio::test(start_paused = true)]
async fn returning_node_applies_stops_before_queued_jobs() {
    let (world, mut machine) = idle_node().await;
    let drafts: Vec<_> = (1..=7).map(|number| world.exec(&alice(), &machine, 600, number)).collect();
    machine.run(5 * SECOND).await;
    machine.reboot(0);
    drafts[4..].iter().zip(10..).for_each(|(draft, number)| stop(&world, &machine, draft, number));
    world.wait_for_result(&mut machine, &drafts[6]).await;
    assert_eq!(machine.init.ran.borrow().len(), 4);
}

#[tokio::test(start_paused = true)]
async fn no_output_is_lost_while_results_are_refused() {
    let (world, mut machine) = idle_node().await;
    world.set_fault_script(|coming| (coming.call == Endpoint::Results).then_some(Tamper::Busy));
    let drafts: Vec<_> = (1..=67).map(|number| world.exec(&alice(), &machine, 0, number)).collect();
    machine.run(MINUTE).await;
    world.clear_fault_script();
    for draft in &drafts {
        let result = world.wait_for_result(&mut machine, draft).await;
        assert_eq!((result.summary.end, result.output.omitted_bytes), (JobEnd::Done, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_delays_jobs_and_still_takes_a_stop() {
    let (world, mut machine) = idle_node().await;
    let drafts: Vec<_> = (1..=65).map(|number| world.exec(&alice(), &machine, 600, number)).collect();
    world.run_until_state(&mut machine, &drafts[63], DraftState::Queued).await;
    machine.run(MINUTE).await;
    world.run_until_state(&mut machine, &drafts[64], DraftState::Signed).await;
    stop(&world, &machine, &drafts[63], 99);
    assert_eq!(world.wait_for_result(&mut machine, &drafts[63]).await.summary.end, JobEnd::Stopped);
    world.run_until_state(&mut machine, &drafts[64], DraftState::Queued).await;
}

#[tokio::test(start_paused = true)]
async fn idle_node_long_polls_and_heartbeats_are_rate_limited() {
    let (world, mut machine) = idle_node().await;
    let since = world.now().plus(SECOND);
    machine.run(251 * SECOND).await;
    assert!((9..=11).contains(&world.request_times(Endpoint::Requests, since).len()));
    assert_eq!(world.request_times(Endpoint::Results, since), []);
    let mut serial = 0;
    world.set_trick(Some(Trick::on("a new order in every reply", &[Endpoint::Heartbeat], move |moment| {
        serial += 1;
        let order = serde_json::json!({"intentJson": serial.to_string(), "body": "", "signatures": []});
        ReplyAction::Respond(
            moment
                .honest
                .map(|_| serde_json::json!({"accepted": true, "orders": {"intent": order}}).to_string().into()),
        )
    })));
    machine.run(40 * SECOND).await;
    assert_eq!(world.request_times(Endpoint::Heartbeat, since).chunk_by(PartialEq::eq).map(<[_]>::len).max(), Some(5));
}

#[tokio::test(start_paused = true)]
async fn a_frozen_node_starts_no_queued_job() {
    let (world, mut machine) = idle_node().await;
    (1..=5).for_each(|number| drop(world.exec(&alice(), &machine, 60, number)));
    machine.run(5 * SECOND).await;
    world.set_trick(Some(Trick::on("frozen", &[Endpoint::Heartbeat], |moment| {
        ReplyAction::Respond(moment.honest.map(|_| r#"{"accepted":true,"frozen":true}"#.into()))
    })));
    machine.run(5 * MINUTE).await;
    assert_eq!(machine.init.ran.borrow().len(), 4);
}

#[tokio::test(start_paused = true)]
async fn usage_is_sampled_every_30_seconds() {
    let (world, mut machine) = idle_node().await;
    let mut reported = Vec::new();
    for second in 0..=90_u8 {
        std::fs::write(machine.root().join("proc/uptime"), format!("{second}.0 0.0\n")).unwrap();
        world.submit_order(
            &alice(),
            &world.draft_one_off(
                &alice(),
                &machine.id(),
                &Body::ExecStop(ExecStop { order: OrderId::from_head_json("") }),
                second,
            ),
        );
        machine.run(SECOND).await;
        let report: serde_json::Value =
            world.last_report(Endpoint::Heartbeat, &machine.id()).to_string().parse().unwrap();
        reported.push(report["uptimeSeconds"].as_u64().unwrap());
    }
    reported.dedup();
    assert_eq!(reported[2] - reported[1], 30, "{reported:?}");
}
