//! The guide to agent updates.

use lucia_qualification::packages::Suite;
use lucia_qualification::quickstart::SAMPLE_RELEASES;

use super::reader::{block, owner, root};
use crate::fleet::{after_setup, eventually, sh};

#[test]
fn guide_for_agent_updates_works_as_written() {
    after_setup("guide-agent-updates", Suite::Trixie, 1, |_, fleet| {
        let (server, alice) = (&fleet.servers["web-1"], owner(fleet));
        let samples = |script: &str| format!("{SAMPLE_RELEASES}{script}");
        sh(server, &samples("shorten_trials"));
        sh(
            &fleet.laptop,
            &samples("release /home/alice/target/packages 999.0.1; release /home/alice/old-packages 999.0.0"),
        );
        let shown = block("agent-updates.md#update-the-fleet/2").with("15m", "1s").run(alice);
        assert!(shown.contains("confirmed"), "{shown}");
        assert!(block("agent-updates.md#see-what-runs-where").run(alice).contains("999.0.1"));

        sh(server, &samples("shorten_trials 180"));
        let verdicts =
            [("agent-updates.md#end-a-trial-early/2", "999.0.1"), ("agent-updates.md#end-a-trial-early", "999.0.0")];
        for (verdict, version) in verdicts {
            block("agent-updates.md#go-back-to-an-older-version").with("web-1", "web-1 --no-wait").run(alice);
            eventually(server, "lucia-node-agent status | grep '999.0.0 is on trial'");
            block(verdict).run(root(server));
            eventually(server, "test ! -L /usr/lib/lucia/watcher");
            assert!(sh(server, "lucia-node-agent --version").contains(version));
            eventually(&fleet.site, "luciactl agents >/tmp/agents && ! grep trial /tmp/agents");
        }
    });
}
