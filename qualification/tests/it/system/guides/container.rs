//! The commands of docs/container.md and docs/backup.md, typed on real machines.

use std::fs;
use std::path::Path;

use lucia_qualification::backup::{fill_in_block, finish_review, reconnect, set_up_backups, start_review};
use lucia_qualification::demo::scenes::restore::replace_host;
use lucia_qualification::demo::timeline::Actor;
use lucia_qualification::docker::{self, install_compose};
use lucia_qualification::node::Node;
use lucia_qualification::packages::{self, Suite};
use lucia_qualification::program::Program;
use lucia_qualification::quickstart::{GUIDE, Lab, Quickstart, first_block};
use lucia_qualification::workspace;

use crate::common::{Scratch, built_program};
use crate::fleet::{assert_exit, eventually, ok, sh, shell_block};

const COMPOSE: &str = "docker compose -f /etc/lucia/container/compose.yaml";

/// An order goes from the owner through the controller to the node, and its result comes back.
#[track_caller]
fn assert_script_runs(fleet: &Quickstart) {
    let shown = ok(ok(fleet.as_owner("luciactl exec web-1 --yes -c 'echo $((6 * 7))0815'")).finish());
    assert!(shown.contains("420815"), "{shown}");
}

fn power_cycle_site(fleet: &mut Quickstart) {
    fleet.site.power_cycle().unwrap();
    docker::start(&fleet.site).unwrap();
    // A rebooted test machine has a new MAC address.
    for machine in [&fleet.laptop, &fleet.servers["web-1"]] {
        sh(machine, "ip neigh flush all");
    }
}

fn add_compose_and_image(host: &Node, image: &Path) {
    install_compose(host).unwrap();
    fs::copy(image, host.root().join("srv/lucia-controller.tar")).unwrap();
}

fn restore_on_a_new_host(lab: &Lab, fleet: &mut Quickstart, image: &Path) {
    let list_ids = "id -u lucia-controller; id -u lucia-worker; getent group lucia-enrollment | cut -d: -f3";
    let old_ids = sh(&fleet.site, list_ids);
    ok(replace_host(lab, fleet));
    docker::install(&fleet.site).unwrap();
    add_compose_and_image(&fleet.site, image);
    let commands = ok(fill_in_block(fleet, "container.md#restore-on-a-new-host"));
    let unfinished_review = ok(start_review(&fleet.site, &commands));
    let new_ids = sh(&fleet.site, list_ids);
    assert!(old_ids.lines().zip(new_ids.lines()).all(|(old, new)| old != new), "{old_ids}\n{new_ids}");
    drop(unfinished_review);
    power_cycle_site(fleet);
    let status = assert_exit(1, &fleet.site, "lucia-enrollment-worker status");
    assert!(status.contains("lucia-enrollment-worker restore") && !status.contains("systemctl start"), "{status}");
    let restore = commands.lines().last().unwrap();
    ok(finish_review(ok(start_review(&fleet.site, restore)), &[]));
    ok(reconnect(fleet, &["web-1"]));
    assert_script_runs(fleet);

    restore_the_worker_after_a_change_of_ids(fleet);

    // As if it had been copied from a host where that id was the controller's.
    sh(&fleet.site, r#"sed -i "s/^controller-user.*/controller-user = $(id -u lucia-worker)/" /etc/lucia/worker.toml"#);
    let refusal = assert_exit(1, &fleet.site, &format!("{restore} --only controller"));
    assert!(refusal.contains("mv /etc/lucia/worker.toml"), "{refusal}");
}

fn restore_the_worker_after_a_change_of_ids(fleet: &Quickstart) {
    let site = &fleet.site;
    sh(site, "usermod --uid 5000 lucia-controller");
    let commands = ok(fill_in_block(fleet, "backup.md#restore-only-the-worker"));
    let (preparation, restore) = commands.rsplit_once('\n').unwrap();
    sh(site, preparation);
    for fix in ["chown", "mv"] {
        let refusal = assert_exit(1, site, restore);
        let advice: Vec<_> = refusal.lines().filter(|line| line.starts_with("  ")).collect();
        assert!(advice.last().is_some_and(|line| line.trim().starts_with(fix)), "{refusal}");
        sh(site, &advice.join(" &&"));
    }
    ok(finish_review(ok(start_review(site, restore)), &[]));
    ok(reconnect(fleet, &["web-1"]));
    assert_script_runs(fleet);
}

fn back_up_and_restore_the_controller(fleet: &Quickstart) {
    ok(set_up_backups(&fleet.site, "backup.md#set-up-backups"));
    sh(&fleet.site, "rm /var/lib/lucia/worker-backup/*; systemctl start lucia-backup; lucia-enrollment-worker doctor");
    let commands = ok(fill_in_block(fleet, "container.md#restore-only-the-controller"));
    ok(finish_review(ok(start_review(&fleet.site, &commands)), &[]));
    ok(reconnect(fleet, &["web-1"]));
    assert_script_runs(fleet);
}

mod soak_only {
    use super::*;

    #[test]
    fn compose_runs_the_controller_beside_a_host_worker() {
        let (test, helper) = ("compose", built_program("lucia-qualification"));
        let base = workspace().join("target/image-base");
        let (scratch, repository) = (Scratch::new(test), ok(packages::repository(helper.parent().unwrap())));
        let image = scratch.0.join("image.tar");
        let mut script = Program::Built(workspace().join("debian/image.sh")).command();
        let made = script.args([&repository, &image, &base]).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        assert!(image.metadata().unwrap().len() <= 120_000_000, "even with an unoptimized program");

        let lab = ok(Lab::new(&helper, &scratch.0, &repository));
        let mut fleet = ok(Quickstart::boot(&lab, Suite::Trixie, 1));
        docker::install(&fleet.site).unwrap();
        add_compose_and_image(&fleet.site, &image);
        let readme = ok(first_block(GUIDE)).into_iter().skip_while(|(who, _)| matches!(who, Actor::Operator));
        // The first block is "container.md#set-up-the-site".
        ok(fleet.type_lines(ok(first_block("docs/container.md")).into_iter().chain(readme).collect(), None));
        sh(&fleet.site, "test ! -e /usr/bin/lucia-controller && luciactl nodes | grep -i online");
        assert_script_runs(&fleet);

        // The server's own address and the owner's.
        sh(&fleet.site, "luciactl nodes show web-1 --json | grep -iE '(address|source|from)[a-z]*\": *\"10.73.0.13\"'");
        sh(&fleet.site, "luciactl audit export | grep -F 10.73.0.12");

        let inspect = |field: &str| format!("docker inspect -f '{{{{.State.{field}}}}}' lucia-controller-1");
        let process = format!("/proc/{}", sh(&fleet.site, &inspect("Pid")).trim());
        for check in [
            "grep -P \"^Uid:\\t$(id -u lucia-controller)\\t\" status",
            "grep -P '^CapBnd:\\t0+$' status && grep -P '^NoNewPrivs:\\t1' status",
            "grep -E '^[^ ]+ / [^ ]+ ro,' mounts",
            "test \"$(ls root/usr/bin)\" = lucia-controller && test \"$(ls root/var/lib/lucia)\" = controller",
            "test -s root/var/lib/dpkg/status.d/libc6",
        ] {
            sh(&fleet.site, &format!("cd {process} && {check}"));
        }
        assert_eq!(sh(&fleet.site, "docker image inspect -f '{{.Config.User}}' lucia-controller"), "65532:65532\n");
        assert_eq!(sh(&fleet.site, &inspect("Health.Status")), "healthy\n");
        sh(&fleet.site, &shell_block("container.md#everyday-commands"));

        // Killed after the grace period, it would exit with 137.
        sh(&fleet.site, &format!("{COMPOSE} stop"));
        assert_eq!(sh(&fleet.site, &inspect("ExitCode")), "0\n");
        assert_exit(1, &fleet.site, &format!("{COMPOSE} run --rm -T controller health"));
        // Without its certificate and without a worker, it runs and is not ready.
        sh(&fleet.site, "systemctl stop lucia-enrollment-worker && rm /var/lib/lucia/controller/tls/*");
        sh(&fleet.site, &format!("{COMPOSE} start"));
        eventually(&fleet.site, "docker exec lucia-controller-1 lucia-controller health 2>&1 | grep 'ready.*false'");
        assert_exit(1, &fleet.site, "docker exec lucia-controller-1 lucia-controller health");

        power_cycle_site(&mut fleet);
        eventually(&fleet.site, "luciactl status && docker exec lucia-controller-1 lucia-controller health");
        sh(&fleet.site, &shell_block("container.md#upgrade"));
        sh(&fleet.servers["web-1"], "systemctl restart lucia-node-agent");
        eventually(&fleet.site, "luciactl nodes | grep 'web-1.*Online'");
        assert_script_runs(&fleet);
        back_up_and_restore_the_controller(&fleet);
        restore_on_a_new_host(&lab, &mut fleet, &image);
    }
}
