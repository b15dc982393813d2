//! `kill -9` of every program of an update, and power cuts, at random moments.

use std::collections::BTreeMap;

use lucia_proto::test_support::soak::{random_below, rounds};
use lucia_qualification::quickstart::Quickstart;

use super::{BUILT, assert_settles_on, shorten_trials, update};
use crate::fleet::{eventually, sh};
use crate::system::jobs::kills::{AGENT, CONTROLLER, JOB, kill, restart_fast};
use crate::system::jobs::owner::{describe_end, on_both_suites, results};

const WATCHER: &str = "lucia-node-agent release watch$";

/// Orders another version, disturbs the update, and checks that its one result is what the node shows.
fn disturbed_update(fleet: &mut Quickstart, running: &mut String, disturb: impl FnOnce(&mut Quickstart)) -> String {
    // The controller keeps each new archive for an hour, and has no room for one per round.
    let others: Vec<_> = ["9.5.1", "9.5.2", "9.5.3", "9.5.4"].into_iter().filter(|other| other != running).collect();
    let version = others[usize::try_from(random_below(3)).unwrap()].to_owned();
    let code = update(fleet, &version, "--downgrade");
    disturb(fleet);
    eventually(&fleet.site, "luciactl status");
    let result = results(fleet, &code).remove(0);
    let end = describe_end(&result);
    match end.as_str() {
        "done 0" => *running = version,
        "done 1" | "lost" => {}
        _ => panic!("{result}"),
    }
    assert_settles_on(&fleet.servers["web-1"], running);
    assert_eq!(results(fleet, &code)[0]["summary"], result["summary"]);
    end
}

fn kills_and_power_cuts(fleet: &mut Quickstart) {
    shorten_trials(&fleet.servers["web-1"], "");
    restart_fast(fleet);
    let mut running = BUILT.to_owned();
    let (mut killed, mut ends) = (Vec::new(), BTreeMap::<_, u32>::new());
    while killed.len() < rounds(6, 200) {
        let end = disturbed_update(fleet, &mut running, |fleet| {
            for _ in 0..6 {
                let process = [AGENT, JOB, WATCHER, CONTROLLER][usize::try_from(random_below(4)).unwrap()];
                let node = if process == CONTROLLER { &fleet.site } else { &fleet.servers["web-1"] };
                killed.extend(kill(node, 1500, process));
            }
        });
        *ends.entry(end).or_default() += 1;
    }
    for cut in 0..rounds(1, 20) {
        let end = disturbed_update(fleet, &mut running, |fleet| {
            let server = fleet.servers.get_mut("web-1").unwrap();
            // Every other cut is sure to fall into the trial.
            if cut % 2 == 0 {
                eventually(server, "test -L /usr/lib/lucia/watcher");
            }
            sh(server, &format!("sleep {}e-3", random_below(2500)));
            server.power_cycle().unwrap();
        });
        *ends.entry(end).or_default() += 1;
    }
    let counts = [AGENT, JOB, WATCHER, CONTROLLER].map(|process| killed.iter().filter(|one| **one == process).count());
    eprintln!("kills of agent, job, watcher, controller: {counts:?}; ends: {ends:?}");
}

mod soak_only {
    use super::*;

    #[test]
    fn kills_and_power_cuts_end_on_a_confirmed_release() {
        on_both_suites("agent-kills", 1, kills_and_power_cuts);
    }
}
