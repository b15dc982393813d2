//! The guide to upgrades, followed from a whole fleet that runs the real packages of version 0.3.

use lucia_qualification::backup::set_up_backups;
use lucia_qualification::demo::timeline::Actor;
use lucia_qualification::docker::{IMPORT_IMAGE, install_compose};
use lucia_qualification::packages::{self, Suite};
use lucia_qualification::quickstart::{Lab, Quickstart, SAMPLE_RELEASES, first_block};
use lucia_qualification::workspace;

use super::reader::{block, owner, root};
use super::site_life::on_host;
use crate::common::{Scratch, built_program};
use crate::docker;
use crate::fleet::{eventually, make_owner_keys_cheap_to_unlock, ok, sh};

const TEST: &str = "guide-upgrade";
const SERVERS: u8 = 10;
/// Packages the baseline's programs with its own scripts and units, into `$1/repository`. `$2` is the workspace.
const BUILD_BASELINE: &str = r#"cd "$2"; mkdir "$1/tree"
    git -c safe.directory='*' archive "$(cat target/before/commit)" | tar -x -C "$1/tree"
    "$1/tree/qualification/packages.sh" from "$PWD/target/before/debug" "$1/repository""#;
const SHOP: &str = "services: {web: {image: 'app:1', command: sleep 9999, network_mode: none, restart: always}}";

fn start_baseline_fleet(lab: &Lab) -> Quickstart {
    let mut fleet = ok(Quickstart::boot(lab, Suite::Trixie, SERVERS));
    for server in fleet.servers.values() {
        sh(server, "useradd -m admin");
    }
    let to_baseline_command = |(who, line): (Actor, String)| {
        let line = line.replace("machines approve", "onboarding --approve");
        (who, line.replace(" join ", " join --ssh-account admin "))
    };
    ok(fleet.type_lines(ok(first_block("README.md")).into_iter().map(to_baseline_command).collect(), None));
    make_owner_keys_cheap_to_unlock(&fleet);
    for name in ["laptop", "visitor"] {
        let add = format!("luciactl keys add admin {name}.pub --label {name} --all --yes");
        owner(&fleet).run(&format!("ssh-keygen -q -N '' -t ed25519 -f {name}; {add}"));
    }
    assert_keys_installed(&fleet, 2);
    fleet
}

fn assert_keys_installed(fleet: &Quickstart, count: u8) {
    for server in fleet.servers.values() {
        eventually(server, &format!("test $(grep -c ssh-ed25519 /etc/ssh/lucia-authorized-keys/admin) = {count}"));
    }
}

fn upgrade(fleet: &Quickstart) {
    for machine in [&fleet.site, &fleet.laptop] {
        sh(machine, "sh /srv/lucia/add-repository");
        block("install.md#upgrade").run(root(machine));
    }
    for server in fleet.servers.values() {
        sh(server, &format!("{SAMPLE_RELEASES}shorten_trials; sh /srv/lucia/add-repository"));
        block("install.md#upgrade").run(root(server));
        eventually(server, "lucia-node-agent status | grep 'replaced 0.3.0, and was confirmed'");
        sh(server, "lucia-node-agent policy allow update-agent install-runtime stack delete-stack-data");
    }
    eventually(&fleet.site, "luciactl agents >/tmp/agents && ! grep update-agent /tmp/agents");
}

#[test]
fn baseline_site_upgrades_and_uses_the_new_features() {
    let helper = built_program("lucia-qualification");
    let programs = helper.parent().unwrap();
    if let Err(missing) = packages::check_prerequisites(programs) {
        return skip::record(TEST, &missing.to_string()).unwrap();
    }
    if !workspace().join("target/before/commit").is_file() {
        return skip::record(TEST, "the baseline is not built; `qualification/before.sh` does it").unwrap();
    }
    let scratch = Scratch::new(TEST);
    let repository = scratch.0.join("repository");
    on_host(BUILD_BASELINE, &[&scratch.0, workspace()]);
    let lab = ok(Lab::new(&helper, &scratch.0, &repository));
    let fleet = start_baseline_fleet(&lab);
    let (alice, web) = (owner(&fleet), &fleet.servers["web-1"]);

    block("install.md#back-up-a-site-of-version-03").run(root(&fleet.site));
    on_host(r#"rm "$1"/*; cp "$2"/* "$1""#, &[&repository, &ok(packages::repository(programs))]);
    upgrade(&fleet);
    assert_keys_installed(&fleet, 2);

    alice.run("luciactl keys remove admin visitor");
    assert_keys_installed(&fleet, 1);
    let remaining = sh(&fleet.laptop, "cut -d ' ' -f 2 /home/alice/laptop.pub");
    assert!(sh(web, "cat /etc/ssh/lucia-authorized-keys/admin").contains(remaining.trim()));

    sh(&fleet.laptop, &format!("{SAMPLE_RELEASES}release /home/alice/target/packages 0.4.1"));
    block("agent-updates.md#update-the-fleet/2").with("15m", "1s").run(alice);
    for server in fleet.servers.values() {
        sh(server, "lucia-node-agent --version | grep 0.4.1");
    }

    if docker::install(web, TEST) {
        assert!(ok(install_compose(web)));
        sh(web, IMPORT_IMAGE);
        eventually(&fleet.site, "luciactl --json nodes show web-1 | grep composeVersion");
        alice.run(&format!("mkdir shop; echo \"{SHOP}\" >shop/compose.yaml"));
        block("stacks.md#deploy-a-stack").run(alice);
        sh(web, "docker ps | grep shop-web");
    }

    ok(set_up_backups(&fleet.site, "backup.md#set-up-backups"));
    sh(&fleet.site, "lucia-enrollment-worker doctor");
    alice.run("luciactl audit verify");
}
