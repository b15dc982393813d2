//! The programs alone, as `cargo install` leaves them, become a site and its nodes.

use std::path::PathBuf;

use lucia_qualification::node::Node;
use lucia_qualification::packages::Suite;
use lucia_qualification::program::copy_stripped;
use lucia_qualification::quickstart::{Lab, PASSPHRASE};

use super::reader::{Shell, block, finish, remove_name_server, root};
use crate::common::built_program;
use crate::fleet::{assert_exit, eventually, in_a_lab, ok, sh};

const BIN: &str = "/home/alice/.cargo/bin";
const AGENT: &str = "lucia-node-agent";
const PROGRAMS: [&str; 5] = ["lucia-controller", "lucia-enrollment-worker", "lucia-connector", AGENT, "luciactl"];
const SERVICES: &str = "lucia-controller lucia-enrollment-worker lucia-connector lucia-node-agent lucia-backup.timer";

/// Boots a machine on which alice has these programs: the debug build's, or those in `LUCIA_CARGO_BIN`.
fn boot(lab: &Lab, name: &str, number: u8, suite: Suite, programs: &[&str]) -> Node {
    let node = ok(lab.boot(name, number, suite));
    remove_name_server(&node);
    sh(&node, &format!("useradd --create-home alice; mkdir -p {BIN}; echo 2 >/etc/lucia-test-heartbeat"));
    for program in programs {
        let built = std::env::var_os("LUCIA_CARGO_BIN").map(|dir| PathBuf::from(dir).join(program));
        let copy = node.root().join(&BIN[1..]).join(program);
        ok(copy_stripped(&built.unwrap_or_else(|| built_program(program)), &copy));
    }
    sh(&node, "chown -R alice: /home/alice; chmod 700 /home/alice");
    node
}

fn refuses_what_is_not_safe(site: &Node) {
    let install = format!("{BIN}/lucia-controller self-install");
    assert!(assert_exit(1, site, &format!("runuser -u alice -- {install}")).contains(&format!("sudo {install}")));
    assert!(
        assert_exit(1, site, &format!("chown alice /usr/local/bin; {install}")).contains("chown root /usr/local/bin")
    );
    let newer =
        "printf '#!/bin/sh\\necho lucia-controller 99.0.0' | install /dev/stdin /usr/local/bin/lucia-controller";
    assert!(assert_exit(1, site, &format!("chown root /usr/local/bin; {newer}; {install}")).contains("--downgrade"));
    assert_eq!(sh(site, "rm /usr/local/bin/lucia-controller; find /usr/local -name '*lucia*'"), "");
}

/// Root stands in for sudo, which would say who ran it.
fn install_and_set_up(site: &Node) {
    let mut commands = block("install.md#install-with-cargo/2").with("~", "/home/alice");
    let setup = format!("{BIN}/lucia-enrollment-worker setup --local --passphrase-file /dev/null");
    for _ in PROGRAMS {
        let command = commands.next_command();
        // The site needs no connector.
        if !command.contains("connector") {
            assert!(assert_exit(1, site, &setup).contains("without packages: sudo "));
        }
        root(site).run(&command);
    }
    commands.run_next(root(site));
    let setup = commands.next_command().replace("sudo ", "SUDO_UID=$(id -u alice) ");
    finish(root(site).start(&setup), &[("or more): ", PASSPHRASE)]);
}

/// `nodes add` finds the agent, so it needs no package.
fn add_server(site: &Node, server: &Node) {
    sh(server, &format!("{BIN}/{AGENT} self-install"));
    let alice = Shell(site, "alice");
    alice.run("mkdir -p .ssh; ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519");
    let key = sh(site, "cat /home/alice/.ssh/id_ed25519.pub");
    sh(
        server,
        &format!("mkdir -p /root/.ssh; echo '{key}' >/root/.ssh/authorized_keys; ssh-keygen -A; systemctl restart ssh"),
    );
    let host_key = sh(server, "cat /etc/ssh/ssh_host_ed25519_key.pub");
    alice.run(&format!("echo '10.73.0.13 {}' >.ssh/known_hosts; luciactl nodes add root@10.73.0.13", host_key.trim()));
}

mod soak_only {
    use super::*;

    #[test]
    fn programs_alone_give_a_site_and_nodes_that_run_scripts() {
        in_a_lab("cargo-install", |lab| {
            let site = &boot(lab, "site", 1, Suite::Trixie, &PROGRAMS);
            let server = &boot(lab, "web-1", 3, Suite::Bookworm, &[AGENT]);
            let run_script = || {
                let screen = Shell(site, "alice").run("luciactl --json exec --all --yes -c 'echo $((6 * 7))-done'");
                assert_eq!(screen.matches("42-done").count(), 2, "{screen}");
            };
            refuses_what_is_not_safe(site);
            install_and_set_up(site);
            add_server(site, server);
            run_script();
            assert_eq!(sh(site, "find -L /usr/local/bin /usr/local/lib/systemd /usr/lib/lucia ! -user root"), "");
            assert!(
                sh(site, "grep ^page-url /etc/lucia/connector.toml; lucia-enrollment-worker backup now")
                    .contains("https://")
            );

            // An upgrade restarts each service, and puts the agent on trial.
            let install_all = format!("for program in {BIN}/lucia-*; do $program self-install || exit 1; done");
            let pids =
                "systemctl show -P MainPID lucia-controller lucia-enrollment-worker lucia-connector lucia-node-agent";
            let before = sh(site, pids).split_whitespace().collect::<Vec<_>>().join("|");
            sh(site, &format!("echo >>{BIN}/{AGENT}; {install_all}; cmp {BIN}/{AGENT} /usr/local/bin/{AGENT}"));
            // The trial may be restarting the agent once more.
            eventually(site, &format!("test $({pids} | grep -cvxE '|0|{before}') = 4"));
            sh(site, "systemctl is-active lucia-agent-watch && lucia-node-agent release confirm");

            block("uninstall.md#after-an-installation-with-cargo").run(root(site));
            assert_eq!(sh(site, "find /usr/local /usr/lib/lucia* -name '*lucia*' ! -type d 2>/dev/null; true"), "");
            assert_exit(1, site, "pgrep ^lucia-");
            sh(site, &format!("{install_all}; install {BIN}/luciactl /usr/local/bin"));
            eventually(site, &format!("for unit in {SERVICES}; do systemctl is-active $unit || exit 1; done"));
            run_script();

            sh(
                server,
                "lucia-node-agent self-uninstall; sh /srv/lucia/add-repository; apt-get install -y lucia-node-agent",
            );
            for verb in ["self-install", "self-uninstall"] {
                assert!(assert_exit(1, server, &format!("{BIN}/{AGENT} {verb}")).contains("apt remove"));
            }
            sh(server, "systemctl is-active lucia-node-agent");
        });
    }
}
