//! `kill -9` of agents, jobs and the controller at random moments, while scripts are delivered, run and reported.

use std::collections::BTreeMap;

use lucia_proto::test_support::soak::{random_below, rounds};
use lucia_qualification::node::Node;
use lucia_qualification::quickstart::Quickstart;

use super::owner::{describe_end, luciactl, on_both_suites, order, results};
use crate::fleet::{eventually, sh};

const SCRIPT: &str = "echo $0 >>/var/ran; sleep 0.$(shuf -i 1-9 -n 1); echo finished";
pub(crate) const AGENT: &str = "lucia-node-agent managed-run$";
pub(crate) const JOB: &str = "lucia-node-agent job [0-9a-f]*$";
pub(crate) const CONTROLLER: &str = "^/usr/.*/lucia-controller";

/// Waits for up to so many milliseconds, then kills a unit's main process if there is one.
pub(crate) fn kill(node: &Node, millis: u64, process: &'static str) -> Option<&'static str> {
    let line = format!("sleep {}e-3; pkill -9 --parent 1 -n -f '{process}'", random_below(millis));
    node.exec(&["sh", "-c", &line]).unwrap().status.success().then_some(process)
}

/// Six scripts for every server, so that some are queued. Returns what was killed.
fn run_kill_round(fleet: &Quickstart, ends: &mut BTreeMap<String, usize>) -> Vec<&'static str> {
    let exec = "exec --label role=victim";
    // Every agent is ready, and holds still until all orders are signed.
    results(fleet, &order(fleet, exec, &["-c", "true"]));
    fleet.servers.values().for_each(|server| drop(sh(server, &format!("pkill -STOP -f '{AGENT}'"))));
    let codes = [(); 6].map(|()| order(fleet, exec, &["-c", SCRIPT]));
    let (by_server, controller): (Vec<Vec<_>>, Vec<_>) = std::thread::scope(|scope| {
        let victims = |server| {
            sh(server, &format!("pkill -CONT -f '{AGENT}'"));
            (0..4).filter_map(|_| kill(server, 1500, if random_below(2) == 0 { AGENT } else { JOB })).collect()
        };
        let killers: Vec<_> = fleet.servers.values().map(|server| scope.spawn(move || victims(server))).collect();
        let controller = (0..3).filter_map(|_| kill(&fleet.site, 4000, CONTROLLER)).collect();
        (killers.into_iter().map(|killer| killer.join().unwrap()).collect(), controller)
    });
    eventually(&fleet.site, "luciactl status");
    let results = codes.each_ref().map(|code| results(fleet, code));
    for (place, (server, killed)) in fleet.servers.values().zip(&by_server).enumerate() {
        let (ran, mut may_be_lost) = (sh(server, "cat /var/ran"), killed.iter().filter(|killed| **killed == JOB));
        for (code, result) in codes.iter().zip(results.iter().map(|nodes| &nodes[place])) {
            match (describe_end(result).as_str(), ran.matches(code).count()) {
                ("done 0", 1) => assert_eq!(result["output"], "finished\n"),
                ("lost", 0 | 1) => assert!(may_be_lost.next().is_some(), "its job was not killed: {result}"),
                (_, runs) => panic!("{runs} runs after {killed:?}: {result}"),
            }
            *ends.entry(describe_end(result)).or_default() += 1;
        }
    }
    [by_server.concat(), controller].concat()
}

/// Makes systemd restart agents and the controller without delay.
pub(crate) fn restart_fast(fleet: &Quickstart) {
    let units = fleet.servers.values().map(|server| (server, "lucia-node-agent"));
    for (node, unit) in units.chain([(&fleet.site, "lucia-controller")]) {
        let dir = format!("/run/systemd/system/{unit}.service.d");
        let text = "[Unit]\nStartLimitIntervalSec=0\n[Service]\nRestartSec=50ms";
        sh(node, &format!("mkdir -p {dir} && echo '{text}' >{dir}/fast.conf && systemctl daemon-reload"));
    }
}

fn hundred_kills(fleet: &mut Quickstart) {
    restart_fast(fleet);
    // The output has one object per node, so it is not a single JSON value.
    let _ =
        luciactl(fleet, "nodes label", &[&fleet.servers.keys().cloned().collect::<Vec<_>>().join(","), "role=victim"]);
    let (mut killed, mut ends) = (Vec::new(), BTreeMap::new());
    let is_enough = |killed: &[&str]| {
        killed.len() >= rounds(10, 100) && [AGENT, JOB, CONTROLLER].iter().all(|process| killed.contains(process))
    };
    for _ in 0..20 {
        if !is_enough(&killed) {
            killed.extend(run_kill_round(fleet, &mut ends));
        }
    }
    let counts = [AGENT, JOB, CONTROLLER].map(|process| killed.iter().filter(|killed| **killed == process).count());
    eprintln!("kills of agent, job, controller: {counts:?}; ends: {ends:?}");
    assert!(is_enough(&killed));
}

mod soak_only {
    use super::*;

    #[test]
    fn two_hundred_kills_lose_no_end_and_start_nothing_twice() {
        on_both_suites("kills", rounds(2, 8), hundred_kills);
    }
}
