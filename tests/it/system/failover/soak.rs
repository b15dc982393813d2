//! Random faults of every part but the worker, while an operator keeps making changes and an owner signs jobs.

use std::fs;
use std::time::Duration;

use lucia_proto::base::digest::Digest;
use lucia_proto::test_support::soak::{rounds, seed_or};
use nix::sys::signal::Signal;

use super::cluster::{CONTROLLERS, Cluster, RELAY, eventually};
use super::jobs::Jobs;
use super::move_node;

/// In the two rounds of `make test-system`, this kills the active controller while jobs are signed, and cuts off the relay.
const TEST_SEED: u64 = 22;

/// Tries to save another version of a script on both controllers, and notes its hash if one acknowledges it.
pub(super) fn save_script(cluster: &Cluster, text: &str, acknowledged: &mut Vec<Digest>) -> bool {
    let file = cluster.site.file("script");
    fs::write(&file, text).unwrap();
    let is_saved =
        CONTROLLERS.into_iter().any(|at| cluster.ctl(at, &["orders", "script", "save", "soak", &file]).is_ok());
    acknowledged.extend(is_saved.then(|| Digest::of(text.as_bytes())));
    is_saved
}

#[tokio::test]
async fn random_faults_lose_no_change_and_repeat_no_job() {
    let (mut cluster, mut node) = Cluster::start("failover-soak").await;
    let (mut replica, mut acknowledged) = (cluster.start_replica(), Vec::new());
    cluster.require_synchronous_commits();
    eventually("synchronous commits", || cluster.status(0).filter(|view| view.is_synchronous));
    let mut jobs = Jobs::start(&mut cluster).await;
    for round in 0..rounds(2, 200) {
        let [part, fault, length, delay, ..] =
            *Digest::of(format!("{} {round}", seed_or(TEST_SEED)).as_bytes()).as_bytes();
        let active = cluster.wait_for_active();
        // `None` is the database.
        let service = [Some(active), Some(active), Some(1 - active), Some(RELAY), None][usize::from(part % 5)];
        let signal = [Some(Signal::SIGKILL), Some(Signal::SIGSTOP), None][usize::from(fault % 3)];
        let length = Duration::from_millis(u64::from(length) * 55);
        println!("round {round}: {:?} gets {signal:?} for {length:?}", service.map(|at| cluster.services[at].name));
        let apply = |cluster: &Cluster, signal: Option<Signal>, is_connected| match (service, signal) {
            (Some(at), Some(signal)) => cluster.services[at].process.iter().for_each(|process| process.signal(signal)),
            (Some(at), None) => cluster.services[at].host.set_connected(is_connected).unwrap(),
            (None, Some(signal)) => cluster.database.signal(signal),
            (None, None) => cluster.database_hosts[0].set_connected(is_connected).unwrap(),
        };
        std::thread::scope(|scope| {
            scope.spawn(|| {
                (0..8).all(|number| save_script(&cluster, &format!("# {round} {number}"), &mut acknowledged))
            });
            scope.spawn(|| jobs.sign_some(&cluster));
            std::thread::park_timeout(Duration::from_millis(u64::from(delay) * 2));
            apply(&cluster, signal, false);
        });
        if (service, signal) == (None, Some(Signal::SIGKILL)) {
            cluster.fail_over_to(replica);
            replica = cluster.start_replica();
        } else {
            std::thread::park_timeout(length);
            apply(&cluster, signal.map(|_| Signal::SIGCONT), true);
        }
        eventually("a change", || {
            cluster.restart_ended_services();
            save_script(&cluster, &format!("# {round}"), &mut acknowledged).then_some(())
        });
        let active = cluster.wait_for_active();
        node = move_node(&cluster, node, active).await;
        jobs.repeat_unanswered(&cluster);
    }
    jobs.assert_each_ran_once(&mut cluster);
    let (view, audit) = (cluster.wait_for_standby(), cluster.audit_log());
    let lost: Vec<_> = acknowledged.iter().filter(|hash| !audit.contains(&hash.to_string())).collect();
    assert_eq!((lost, view.lost_changes), (Vec::new(), None));
    let active = cluster.wait_for_active();
    cluster.ctl(active, &["audit", "verify"]).unwrap();
    cluster.run("relay", &["doctor"]).unwrap();
    println!("{} acknowledged changes", acknowledged.len());
}
