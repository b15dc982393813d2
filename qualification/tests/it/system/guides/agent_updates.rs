//! The guide to agent updates, followed from a server that runs the real agent of version 0.3.

use std::fs;

use lucia_qualification::demo::timeline::Actor;
use lucia_qualification::packages::Suite;
use lucia_qualification::program::Program;
use lucia_qualification::quickstart::{Quickstart, SAMPLE_RELEASES, first_block};
use lucia_qualification::workspace;

use super::reader::{block, owner, root};
use crate::fleet::{eventually, in_a_lab, make_owner_keys_cheap_to_unlock, ok, sh};

const TEST: &str = "guide-agent-updates";

#[test]
fn baseline_node_upgrades_with_apt_and_then_with_luciactl() {
    let baseline = workspace().join("target/before/debug/lucia-node-agent");
    if !baseline.is_file() {
        return skip::record(TEST, "the programs of the baseline are not built; `qualification/before.sh` does it")
            .unwrap();
    }
    in_a_lab(TEST, |lab| {
        let mut fleet = ok(Quickstart::boot(lab, Suite::Trixie, 1));
        let copy = fleet.servers["web-1"].root().join("var/tmp/baseline");
        assert!(
            Program::Built("strip".into()).command().arg("-o").args([&copy, &baseline]).status().unwrap().success()
        );
        let samples = |script: &str| format!("{SAMPLE_RELEASES}{script}");
        let build = "PROGRAM=/var/tmp/baseline agent_package /var/tmp/old.deb 0.3.0; shorten_trials";
        sh(&fleet.servers["web-1"], &samples(build));
        let with_baseline =
            |(who, line): (Actor, String)| (who, line.replace("-y lucia-node-agent", "-y /var/tmp/old.deb"));
        ok(fleet.type_lines(ok(first_block("README.md")).into_iter().map(with_baseline).collect(), None));
        make_owner_keys_cheap_to_unlock(&fleet);
        let (server, alice) = (&fleet.servers["web-1"], owner(&fleet));
        alice.run("luciactl exec web-1 --yes -c true");

        // A rollback to 0.3 finds state that it can read, although it has no watcher of its own.
        let state = || fs::read_to_string(server.root().join("var/lib/lucia/agent/orders.json")).unwrap();
        sh(
            server,
            "echo 180 >/etc/lucia-test-trial-stable; useradd -m admin; lucia-node-agent join --ssh-account admin",
        );
        sh(server, &samples("agent_package /var/tmp/new.deb 0.3.9; dpkg -i /var/tmp/new.deb"));
        eventually(&fleet.site, "luciactl agents | grep 0.3.9");
        alice.run("ssh-keygen -q -N '' -t ed25519 -f key; luciactl keys add admin key.pub web-1 --yes --no-wait");
        eventually(server, "journalctl -u lucia-node-agent | grep 'waits until this agent is confirmed'");
        assert!(state().contains("\"schemaVersion\":3"), "{}", state());
        block("agent-updates.md#end-a-trial-by-hand/2").run(root(server));
        alice.run("luciactl exec web-1 --yes -c 'lucia-node-agent --version' | grep 0.3.0");

        sh(server, &samples("shorten_trials"));
        block("agent-updates.md#prepare-a-node-of-version-03").run(root(server));
        eventually(server, "lucia-node-agent status | grep '0.4.0 replaced 0.3.0, and was confirmed'");
        block("agent-updates.md#prepare-a-node-of-version-03/2").run(root(server));
        eventually(&fleet.site, "! luciactl agents | grep update-agent");
        eventually(server, "grep ssh-ed25519 /etc/ssh/lucia-authorized-keys/admin");

        sh(&fleet.laptop, &samples("release /home/alice/target/packages 0.4.1"));
        let shown = block("agent-updates.md#update-the-fleet/2").with("15m", "1s").run(alice);
        assert!(shown.contains("confirmed"), "{shown}");
        assert!(block("agent-updates.md#see-what-runs-where").run(alice).contains("0.4.1"));

        sh(server, "echo 180 >/etc/lucia-test-trial-stable");
        sh(&fleet.laptop, &samples("release /home/alice/old-packages 0.4.0"));
        block("agent-updates.md#go-back-to-an-older-version").with("web-1", "web-1 --no-wait").run(alice);
        eventually(server, "lucia-node-agent status | grep '0.4.0 is on trial'");
        block("agent-updates.md#end-a-trial-by-hand").run(root(server));
    });
}
