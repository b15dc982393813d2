//! The guide to upgrades, followed from the previous release. `make check-release` runs it, and names the two repositories.

use std::path::PathBuf;

use lucia_qualification::backup::set_up_backups;
use lucia_qualification::demo::timeline::Actor;
use lucia_qualification::docker::{self, IMPORT_IMAGE};
use lucia_qualification::node::Node;
use lucia_qualification::packages::{REPOSITORY, Suite};
use lucia_qualification::quickstart::{GUIDE, Lab, Quickstart, first_block};

use super::reader::{block, owner, root};
use super::site_life::on_host;
use crate::common::{Scratch, built_program};
use crate::fleet::{eventually, make_owner_keys_cheap_to_unlock, ok, sh};

/// A release's copy of the script would otherwise use its public address.
const ADD_REPOSITORY: &str = "add-repository file:/srv/lucia";

const SERVERS: u8 = 10;

fn start_fleet(lab: &Lab) -> Quickstart {
    let mut fleet = ok(Quickstart::boot(lab, Suite::Trixie, SERVERS));
    for server in fleet.servers.values() {
        sh(server, "useradd -m admin");
    }
    let adapt = |(who, line): (Actor, String)| {
        (who, line.replace("add-repository", ADD_REPOSITORY).replace(" join ", " join --ssh-account admin "))
    };
    ok(fleet.type_lines(ok(first_block(GUIDE)).into_iter().map(adapt).collect(), None));
    make_owner_keys_cheap_to_unlock(&fleet);
    fleet
}

fn add_key(fleet: &Quickstart, name: &str) {
    let add = format!("luciactl keys add admin {name}.pub --name {name} --all --yes");
    owner(fleet).run(&format!("ssh-keygen -q -N '' -t ed25519 -f {name}; {add}"));
}

fn assert_keys_installed(fleet: &Quickstart, count: u8) {
    for server in fleet.servers.values() {
        eventually(server, &format!("test $(grep -c ssh-ed25519 /etc/ssh/lucia-authorized-keys/admin) = {count}"));
    }
}

const WRITE_STACK: &str = r#"mkdir -p shop/secrets; echo key >shop/secrets/key; echo $V >shop/version; chmod 600 shop/version
echo 'name: other
x-all: &all {image: "app:1", network_mode: none, user: "999", stop_signal: KILL, restart: always, command: sleep 9999}
services: {web: {<<: *all, volumes: [./version:/version, rows:/rows]}, db: {<<: *all, volumes: [/anonymous]}, app: {<<: *all, secrets: [key]}}
volumes: {rows: {}}
secrets: {key: {file: secrets/key}}' >shop/compose.yaml"#;

fn deploy(fleet: &Quickstart, version: u8, ending: &str) -> String {
    owner(fleet).run(&format!("V={version}; {WRITE_STACK}\nluciactl stack deploy ./shop --node web-1 --yes {ending}"))
}

/// Returns the version that `web` reads, its row, the secret, and the id of `db`.
fn describe_stack(server: &Node) -> String {
    sh(
        server,
        "docker exec shop-web-1 cat /version /rows/a; docker exec shop-app-1 cat /run/secrets/key; docker ps -qf name=shop-db",
    )
}

fn deploy_first_stack(fleet: &Quickstart, server: &Node) {
    ok(docker::install(server).and_then(|()| docker::install_compose(server)));
    sh(server, &format!("{IMPORT_IMAGE}; systemctl restart lucia-node-agent"));
    eventually(&fleet.site, "luciactl --json nodes show web-1 | grep composeVersion");
    for version in [1, 2] {
        deploy(fleet, version, "");
    }
    sh(server, "docker exec -u 0 shop-web-1 sh -c 'echo row >/rows/a'");
}

fn upgrade_with_apt(machine: &Node) {
    sh(machine, &format!("sh {REPOSITORY}/{ADD_REPOSITORY}"));
    block("upgrade.md#upgrade-the-packages").run(root(machine));
}

fn installed_version(machine: &Node, package: &str) -> String {
    sh(machine, &format!("dpkg-query --show --showformat '${{Version}}' {package}"))
}

/// Each server has run a script since the call, so its state is not one that the site remembers.
fn assert_managed(fleet: &Quickstart, agent_version: &str) {
    let shown = owner(fleet).run("luciactl --json exec --all --yes -c 'echo runs $(lucia-node-agent --version)'");
    assert_eq!(
        shown.matches(&format!("runs lucia-node-agent {agent_version}")).count(),
        usize::from(SERVERS),
        "{shown}"
    );
    assert_eq!(sh(&fleet.site, "luciactl nodes").matches("Online").count(), usize::from(SERVERS));
}

#[test]
fn previous_release_upgrades_as_the_guide_says() {
    let [previous, present] =
        ["PREVIOUS_PACKAGES", "PRESENT_PACKAGES"].map(|name| PathBuf::from(std::env::var_os(name).unwrap()));
    let scratch = Scratch::new("guide-upgrade");
    let repository = scratch.0.join("repository");
    let publish = |from| on_host(r#"mkdir -p "$1"; rm -f "$1"/*; cp "$2"/* "$1""#, &[&repository, from]);
    publish(&previous);
    let lab = ok(Lab::new(&built_program("lucia-qualification"), &scratch.0, &repository));
    let fleet = start_fleet(&lab);
    add_key(&fleet, "visitor");
    owner(&fleet).run("luciactl nodes label web-1,web-3 role=web");
    ok(set_up_backups(&fleet.site, "backup.md#set-up-backups"));
    let old = installed_version(&fleet.site, "lucia-controller");

    let with_stack = &fleet.servers["web-1"];
    deploy_first_stack(&fleet, with_stack);
    let (stack, containers) = (describe_stack(with_stack), sh(with_stack, "docker ps -q"));

    publish(&present);
    upgrade_with_apt(&fleet.site);
    upgrade_with_apt(&fleet.laptop);
    let new = installed_version(&fleet.site, "lucia-controller");
    assert_ne!(new, old, "the release needs a higher version than the previous one");
    sh(&fleet.site, "lucia-enrollment-worker setup; test -s /etc/lucia/browser-ca.pem");
    owner(&fleet).run("luciactl account share-key");
    block("upgrade.md#sign-your-labels").run(owner(&fleet));
    assert_eq!(
        owner(&fleet).run("luciactl --json exec --label role=web --yes -c 'echo $((6 * 7))x'").matches("42x").count(),
        2
    );
    assert_managed(&fleet, &old);
    add_key(&fleet, "laptop");
    assert_keys_installed(&fleet, 2);

    assert!(deploy(&fleet, 3, "2>&1 || true").contains("too old"));
    owner(&fleet).run("luciactl stack start shop --yes");

    upgrade_with_apt(&fleet.servers["web-2"]);
    let update = block("agent-updates.md#update-the-fleet/2").with("target/packages", REPOSITORY);
    let others = Vec::from_iter(fleet.servers.keys().map(String::as_str).filter(|name| *name != "web-2")).join(",");
    update.with("--all --then 25% --pause 15m", &format!("{others} --no-wait")).run(owner(&fleet));
    // A trial takes up to ten minutes.
    let confirmed = format!("lucia-node-agent status | grep 'replaced {old}, and was confirmed'");
    for server in fleet.servers.values() {
        sh(server, &format!("for try in $(seq 660); do {confirmed} && break; sleep 1; done; {confirmed}"));
    }
    assert_managed(&fleet, &new);
    owner(&fleet).run("luciactl exec --all --yes -c 'lucia-node-agent policy allow schedule check top'");
    owner(&fleet).run("luciactl checks add ssh --label role=web --tcp 127.0.0.1:22 --yes; luciactl top web-3");
    owner(&fleet).run("luciactl stack start shop --yes");
    assert_eq!(sh(with_stack, "docker ps -q"), containers);
    let assert_runs = |version: &str| assert_eq!(describe_stack(with_stack), stack.replacen('2', version, 1));
    owner(&fleet).run("luciactl stack rollback shop --yes");
    assert_runs("1");
    deploy(&fleet, 3, "");
    assert_runs("3");
    owner(&fleet).run("luciactl stack rollback shop --yes");
    assert_runs("1");

    owner(&fleet).run("luciactl keys remove admin visitor");
    assert_keys_installed(&fleet, 1);
    sh(&fleet.site, "lucia-enrollment-worker doctor");
    owner(&fleet).run("luciactl audit verify");
}
