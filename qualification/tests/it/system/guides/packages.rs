//! The guide on installed packages, with real dpkg and apt.

use std::time::Duration;

use lucia_qualification::packages::Suite;
use lucia_qualification::quickstart::SAMPLE_PACKAGES;
use lucia_qualification::wait::wait_every;

use super::reader::{block, last_code, owner, shorten_heartbeats};
use crate::fleet::{after_setup, sh};

#[test]
fn guide_on_packages_works_as_written() {
    after_setup("packages", Suite::Trixie, 2, |_, fleet| {
        fleet.servers.values().for_each(shorten_heartbeats);
        let (alice, web) = (owner(fleet), &fleet.servers["web-1"]);
        let wait_for_line = |command: &str, words: &[&str]| {
            let is_shown = || has_line(&alice.run(command), words).then_some(());
            let shown = wait_every(Duration::from_secs(1), Duration::from_secs(60), is_shown);
            assert!(shown.is_some(), "no line has {words:?}: {}", alice.run(command));
        };
        wait_for_line("luciactl packages dpkg", &["Found on 2 of 2 nodes"]);

        sh(web, &format!("{SAMPLE_PACKAGES}SUITE=old sample libssl-sample 3.5.9~rc1 'Source: openssl'; have other"));
        wait_for_line("luciactl packages libssl-sample", &["web-1", "3.5.9~rc1"]);
        let found = block("packages.md#find-a-vulnerable-version").run(alice);
        assert!(has_line(&found, &["web-1", "libssl-sample", "openssl"]), "{found}");
        alice.run("luciactl nodes label web-1 role=web");
        let chosen = block("packages.md#choose-packages-and-nodes").run(alice);
        assert!(has_line(&chosen, &["web-2", "zlib1g"]) && has_line(&chosen, &["web-1", "bash"]), "{chosen}");

        sh(web, &format!("{SAMPLE_PACKAGES}sample libssl-sample 3.5.9 'Source: openssl'; publish"));
        let code = last_code(&alice.run("luciactl updates install web-1 --latest --only libssl-sample --yes"));
        wait_for_line("luciactl updates history", &["libssl-sample", "upgraded", "  alice", &code]);
        let history = block("packages.md#see-what-changed-and-who-ordered-it").run(alice);
        assert!(has_line(&history, &["web-1", "other", "installed", "outside Lucia"]), "{history}");
        assert!(alice.run("luciactl packages libssl-sample --below 3.5.9").contains("Found on 0 of 2 nodes"));
    });
}

fn has_line(screen: &str, words: &[&str]) -> bool {
    screen.lines().any(|line| words.iter().all(|word| line.contains(word)))
}
