//! A stack from its first deploy to the deletion of its data, with the real `luciactl`, dockerd and Compose.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_people::api::stacks::NodeStacks;
use lucia_proto::stacks::status::{MountState, ServiceState, StackState, StackStatus};
use lucia_proto::test_support::soak::{random_below, rounds};
use lucia_qualification::backup::{fill_in_block, finish_review, reconnect, set_up_backups, start_review};
use lucia_qualification::docker::{self, IMPORT_IMAGE, install_compose};
use lucia_qualification::node::Node;
use lucia_qualification::quickstart::Quickstart;
use lucia_qualification::wait::wait_every;

use super::kills::{AGENT, JOB, kill, restart_fast};
use super::owner::{assert_ends, describe_end, luciactl_line, on_both_suites, order, results};
use crate::fleet::{assert_exit, eventually, sh, shell_block};

const DIRECTORY: &str = "/var/lib/lucia/stacks/shop";
const SECRET: &str = "planted-secret-4f9c2a7e";

const SHORTEN_DELAYS: &str =
    "echo 2 >/etc/lucia-test-stack-stable; echo 1 >/etc/lucia-test-stacks; systemctl restart lucia-node-agent";

/// `web` has no restart policy, so a broken revision fails at once.
const COMPOSE: &str = "
services:
  web:
    image: app:1
    pull_policy: never
    network_mode: none
    environment: [PASSWORD]
    volumes: [./version:/version, ./data:/data, named:/named]
    command:
      - sh
      - -ec
      - |
        trap 'exit 0' TERM
        cat /version >>/data/started
        test $$(cat /version) != broken || { echo FATAL $$PASSWORD; exit 3; }
        echo serving $$(cat /version)
        sleep 3600 & wait
  db:
    image: app:1
    pull_policy: never
    network_mode: none
    restart: unless-stopped
    user: '999'
    secrets: [key]
    command: [sh, -ec, 'trap exit TERM; cat /run/secrets/key >/dev/null; sleep 3600 & wait']
volumes: {named: {}}
secrets: {key: {file: secrets/key}}
";

/// Runs a script in the owner's home directory, checks its exit status, and returns all that it printed.
#[track_caller]
fn as_owner(fleet: &Quickstart, code: i32, script: &str) -> String {
    let script = format!("cd; {script}");
    let output = fleet.laptop.exec(&["runuser", "-u", "alice", "--", "sh", "-ec", &script]).unwrap();
    let shown = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let log =
        || sh(&fleet.servers["web-1"], "journalctl -u 'lucia-*' -n 40; cat /var/lib/lucia/stacks/.state/*/*.log; true");
    assert_eq!(output.status.code(), Some(code), "{script}: {shown}\n{}", log());
    shown
}

/// Signs a `luciactl stack` command, and waits for its end.
#[track_caller]
fn change_stack(fleet: &Quickstart, code: i32, words: &str) -> String {
    as_owner(fleet, code, &luciactl_line(&format!("stack {words} --yes")))
}

/// Returns what follows `luciactl` in each line of a guide's block.
fn guide_commands(block: &str) -> Vec<String> {
    let words = |line: &str| Some(line.strip_prefix("luciactl ")?.split('#').next()?.trim().to_owned());
    shell_block(block).lines().filter_map(words).collect()
}

fn write_revision(fleet: &Quickstart, version: &str) {
    let files = format!(
        "mkdir -p shop/secrets; echo {version} >shop/version; echo key >shop/secrets/key; echo PASSWORD={SECRET} >shop/.env"
    );
    as_owner(fleet, 0, &format!("{files}; cat >shop/compose.yaml <<'END'{COMPOSE}END"));
}

/// Deploys with the guide's command.
#[track_caller]
fn deploy(fleet: &Quickstart, code: i32) -> String {
    let command = guide_commands("stacks.md#deploy-a-stack").remove(0);
    as_owner(fleet, code, &luciactl_line(&format!("{command} --yes")))
}

/// Waits until the node reports its stack as wanted.
#[track_caller]
fn wait_for_stack(fleet: &Quickstart, wanted: impl Fn(&StackStatus) -> bool) -> StackStatus {
    let show = || sh(&fleet.site, "luciactl --json stack show shop || true");
    let read = || {
        let list: BTreeMap<String, Vec<NodeStacks>> = serde_json::from_str(&show()).ok()?;
        list["nodes"].first()?.stacks.first().cloned()
    };
    let found = wait_every(Duration::from_millis(250), Duration::from_secs(90), || read().filter(&wanted));
    assert!(found.is_some(), "{}", show());
    found.unwrap()
}

fn containers(server: &Node) -> String {
    sh(server, "docker ps --all --no-trunc --format '{{.Names}} {{.State}} {{.ID}}' | sort")
}

/// Checks that this revision runs, and that it has the rows which the first one wrote.
#[track_caller]
fn assert_serves(server: &Node, version: &str) {
    let seen = sh(server, "docker exec shop-web-1 cat /version /data/rows /named/rows");
    assert_eq!(seen, format!("{version}\nrow\nrow\n"));
}

fn prepare_node(fleet: &Quickstart, server: &Node) {
    docker::install(server).unwrap();
    install_compose(server).unwrap();
    sh(server, IMPORT_IMAGE);
    sh(server, SHORTEN_DELAYS);
    eventually(&fleet.site, "luciactl --json nodes show web-1 | grep composeVersion");
}

fn check_first_deploy(fleet: &Quickstart, server: &Node) {
    write_revision(fleet, "first");
    deploy(fleet, 0);
    assert_eq!(sh(server, "docker exec shop-db-1 sh -c 'busybox id -u; cat /run/secrets/key'"), "999\nkey\n");
    assert_eq!(sh(server, "docker exec shop-web-1 sh -c 'echo $PASSWORD'").trim(), SECRET);
    sh(server, "docker exec shop-web-1 sh -ec 'echo row >/data/rows; echo row >/named/rows'");

    wait_for_stack(fleet, |stack| stack.state == StackState::Healthy);
    let commands = guide_commands("stacks.md#manage-a-stack");
    assert_eq!(commands.len(), 3, "{commands:?}");
    for (command, part) in commands.iter().zip(["healthy", "db: running (app:1)", "serving first"]) {
        let shown = as_owner(fleet, 0, &luciactl_line(command));
        assert!(shown.contains(part), "{command}: {shown}");
    }
}

fn check_malformed_env(fleet: &Quickstart, server: &Node) {
    let before = containers(server);
    as_owner(fleet, 0, &format!("echo 'PASSWORD=\"{SECRET}' >shop/.env"));
    let shown = deploy(fleet, 1);
    assert!(shown.contains(SECRET), "Compose quotes the line: {shown}");
    assert_eq!(containers(server), before);

    let stack = wait_for_stack(fleet, |stack| stack.failure.is_some());
    assert!(!format!("{stack:?}").contains(SECRET));
}

fn check_rollbacks(fleet: &Quickstart, server: &Node) {
    write_revision(fleet, "broken");
    assert!(deploy(fleet, 1).contains(&format!("FATAL {SECRET}")), "the replaced container's output is shown");
    assert_serves(server, "first");
    wait_for_stack(fleet, |stack| stack.failure.as_ref().is_some_and(|failure| failure.is_rolled_back));

    write_revision(fleet, "second");
    deploy(fleet, 0);
    assert_serves(server, "second");
    assert!(change_stack(fleet, 0, "rollback shop").contains("web-1: from revision"));
    assert_serves(server, "first");

    let stack = wait_for_stack(fleet, |stack| stack.state == StackState::Healthy && stack.previous.is_none());
    let (first, second) = (stack.revision.unwrap(), stack.history.first().unwrap().archive.to_string());
    let [history, rollback] = guide_commands("stacks.md#go-back-to-an-earlier-revision").try_into().unwrap();
    assert!(as_owner(fleet, 0, &luciactl_line(&history)).contains(&second[..12]));
    as_owner(fleet, 0, &luciactl_line(&format!("{} --yes", rollback.replace("1a2b3c4d5e6f", &second[..12]))));
    assert_serves(server, "second");
    change_stack(fleet, 0, &format!("rollback shop --to {}", first.order));
    assert_serves(server, "first");
}

fn check_restore_rolls_nothing_back(fleet: &Quickstart, server: &Node) {
    set_up_backups(&fleet.site, "backup.md#set-up-backups").unwrap();
    write_revision(fleet, "newer");
    deploy(fleet, 0);
    let newer = wait_for_stack(fleet, |stack| stack.state == StackState::Healthy && stack.failure.is_none());
    let commands = fill_in_block(fleet, "backup.md#restore-only-the-controller/2").unwrap();
    finish_review(start_review(&fleet.site, &commands).unwrap(), &[]).unwrap();
    reconnect(fleet, &["web-1"]).unwrap();
    wait_for_stack(fleet, |stack| stack.revision == newer.revision && stack.state == StackState::Healthy);
    assert_serves(server, "newer");
    change_stack(fleet, 0, "rollback shop");
    assert_serves(server, "first");
}

fn check_update(fleet: &Quickstart, server: &Node) {
    let is_newer = "docker exec shop-web-1 test -e /newer";
    sh(server, "touch /srv/image/newer; tar -C /srv/image -c . | docker import - app:1");
    assert!(change_stack(fleet, 0, "update shop").contains("New images: app:1"));
    assert!(change_stack(fleet, 0, "update shop").contains("No image has changed"));
    sh(server, is_newer);
    assert!(change_stack(fleet, 0, "rollback shop").contains("earlier images"));
    assert_exit(1, server, is_newer);
    assert_serves(server, "first");
}

fn check_stop_and_start(fleet: &Quickstart, server: &Node) {
    change_stack(fleet, 0, "stop shop");
    assert_eq!(sh(server, "docker ps -q"), "");
    wait_for_stack(fleet, |stack| stack.state == StackState::Stopped);
    change_stack(fleet, 0, "start shop");
    assert_serves(server, "first");
    wait_for_stack(fleet, |stack| stack.state == StackState::Healthy);

    sh(server, "docker stop shop-db-1");
    let stack = wait_for_stack(fleet, |stack| stack.state == StackState::ChangedByHand);
    let worst = stack.services.first.first().unwrap();
    assert_eq!((worst.name.as_str(), worst.state), ("db", ServiceState::Stopped));
    eventually(&fleet.site, "luciactl why web-1 | grep 'changed by hand'");
    assert!(containers(server).contains("shop-db-1 exited"));
}

/// `web` exits with 0 when it is stopped, as servers do. `db` crashes too seldom to be seen restarting.
fn check_failures_that_look_healthy(fleet: &Quickstart, server: &Node) {
    change_stack(fleet, 0, "start shop");
    sh(server, "docker stop shop-web-1");
    wait_for_stack(fleet, |stack| stack.state == StackState::ChangedByHand);
    change_stack(fleet, 0, "start shop");
    wait_for_stack(fleet, |stack| stack.state == StackState::Healthy);
    sh(server, "docker exec shop-db-1 sh -c 'kill 1' || true");
    eventually(
        server,
        "test $(docker inspect -f '{{.RestartCount}}{{.State.Status}}' shop-db-1) = 1running && sleep 3",
    );
    wait_for_stack(fleet, |stack| stack.state == StackState::Unhealthy);
}

fn check_damaged_record(fleet: &Quickstart, server: &Node) {
    let record = "/var/lib/lucia/stacks/.state/shop/deploy.json";
    sh(server, &format!("cp -p {record} /root; echo '{{' >{record}"));
    change_stack(fleet, 1, "start shop");
    wait_for_stack(fleet, |stack| stack.failure.as_ref().is_some_and(|it| it.message.as_str().contains(record)));
    sh(server, &format!("mv /root/deploy.json {record}"));
}

fn check_former_env_file_stays_secret(fleet: &Quickstart) {
    as_owner(fleet, 0, "echo A=1 >shop/production; echo 1 >shop/token");
    change_stack(fleet, 0, "deploy shop --node web-1 --env-file shop/production --secret token --no-wait");
    assert!(change_stack(fleet, 64, "deploy shop").contains("--env-file shop/production"));
    as_owner(fleet, 0, &format!("echo A={SECRET} | tee shop/production shop/token"));
    let shown = change_stack(fleet, 0, "deploy shop --env-file shop/.env --no-wait");
    assert!(shown.contains("token (secret") && !shown.contains(SECRET), "{shown}");
    as_owner(fleet, 0, "rm shop/production shop/token");
}

fn check_missed_deploys(fleet: &Quickstart, server: &Node) {
    sh(server, "systemctl stop lucia-node-agent");
    check_former_env_file_stays_secret(fleet);
    let [_, latest] = ["missed", "latest"].map(|version| {
        write_revision(fleet, version);
        order(fleet, "stack deploy ~/shop --node web-1", &[])
    });
    sh(server, "systemctl start lucia-node-agent");
    assert_ends(fleet, &latest, "done 0", "");
    wait_for_stack(fleet, |stack| stack.state == StackState::Healthy);
    assert_serves(server, "latest");
    assert_exit(1, server, &format!("grep missed {DIRECTORY}/data/started"));
}

/// A daemon that hangs would not hear that the signer was removed. The job waits for Docker until then.
fn check_silent_agent(fleet: &Quickstart, server: &Node) {
    sh(server, "docker stop shop-db-1 && mv /run/docker.sock /run/docker.away");
    let start = order(fleet, "stack start shop --node web-1", &[]);
    let job_runs = "systemctl list-units --state running 'lucia-stack-*-*' | grep -q lucia-stack";
    eventually(server, job_runs);
    sh(server, "systemctl kill --signal STOP lucia-node-agent; echo 1 >/etc/lucia-test-heartbeat-age; sleep 2");
    sh(server, "mv /run/docker.away /run/docker.sock");
    eventually(server, &format!("! {job_runs}"));
    sh(server, "rm /etc/lucia-test-heartbeat-age; systemctl kill --signal CONT lucia-node-agent");
    let result = assert_ends(fleet, &start, "done 1", "heartbeats have stopped");
    assert_eq!(result["output"].as_str().unwrap().matches("Waiting for a heartbeat").count(), 1, "{result}");
    assert!(containers(server).contains("shop-db-1 exited"));
}

fn check_removal(fleet: &Quickstart, server: &Node) {
    change_stack(fleet, 0, "remove shop");
    assert_eq!(containers(server), "");
    let volume = sh(server, "docker volume inspect -f '{{.Mountpoint}}' shop_named");
    assert_eq!(sh(server, &format!("cat {DIRECTORY}/data/rows {}/rows", volume.trim())), "row\nrow\n");
    sh(server, &format!("test ! -e {DIRECTORY}/.env"));

    // A later order to start counts even if it fails. The deletion waits for Docker until the node has both.
    sh(server, "systemctl stop docker; rm -f /run/docker.sock");
    let deletion = order(fleet, "stack remove shop --node web-1 --delete-data", &[]);
    let start = order(fleet, "stack start shop --node web-1", &[]);
    eventually(server, &format!("lucia-node-agent status | grep {start}"));
    docker::start(server).unwrap();
    assert_ends(fleet, &deletion, "done 1", "started after");

    sh(
        server,
        &format!("set -e; mkdir {DIRECTORY}/share; mount -t tmpfs none {DIRECTORY}/share; touch {DIRECTORY}/share/row"),
    );
    change_stack(fleet, 1, "remove shop --node web-1 --delete-data");
    sh(server, &format!("set -e; ls {DIRECTORY}/share/row {DIRECTORY}/data/rows; umount {DIRECTORY}/share"));
    change_stack(fleet, 0, "remove shop --node web-1 --delete-data");
    assert_eq!(sh(server, &format!("test ! -e {DIRECTORY} && docker volume ls -q")), "");
    eventually(&fleet.site, r#"test "$(luciactl --json stack list)" = '{"nodes":[]}'"#);
}

#[test]
fn large_stack_arrives_whole_and_changes_are_seen() {
    on_both_suites("large-stack", 1, |fleet| {
        let server = &fleet.servers["web-1"];
        prepare_node(fleet, server);
        let (files, mebibytes) = rounds((1100, 20), (9998, 255));
        let write = format!(
            "set -e; mkdir /tmp/large; cd /tmp/large; seq {files} | split -l 1 -a 4 - file-; head -c {mebibytes}M /dev/urandom >blob
            echo 'services: {{web: {{image: \"app:1\", pull_policy: never, network_mode: none, stop_signal: KILL, command: sleep 3600}}}}' >compose.yaml"
        );
        sh(&fleet.laptop, &write);
        assert_ends(fleet, &order(fleet, "stack deploy /tmp/large --node web-1", &[]), "done 0", "healthy");
        let sum = |dir: &str| format!("cd {dir}; cat blob file-* | sha256sum");
        assert_eq!(sh(server, &sum("/var/lib/lucia/stacks/large")), sh(&fleet.laptop, &sum("/tmp/large")));
        sh(server, "printf changed | dd of=/var/lib/lucia/stacks/large/blob bs=1M seek=19 conv=notrunc");
        eventually(&fleet.site, "luciactl stack show large | grep blob");
        assert_eq!(sh(server, "systemctl show --value -p NRestarts lucia-node-agent"), "0\n");
    });
}

#[test]
fn stack_is_deployed_rolled_back_and_removed() {
    on_both_suites("stacks", 1, |fleet| {
        let server = &fleet.servers["web-1"];
        prepare_node(fleet, server);
        super::stack_owners::owners_read_a_stack_and_the_controller_does_not(fleet);
        check_first_deploy(fleet, server);
        check_malformed_env(fleet, server);
        check_rollbacks(fleet, server);
        check_restore_rolls_nothing_back(fleet, server);
        check_update(fleet, server);
        check_stop_and_start(fleet, server);
        check_failures_that_look_healthy(fleet, server);
        check_damaged_record(fleet, server);
        check_missed_deploys(fleet, server);
        check_silent_agent(fleet, server);
        check_removal(fleet, server);
    });
}

/// A volume whose source can be away stands in for a share. A broken `web` keeps restarting.
const LASTING_COMPOSE: &str = "
services:
  web: &service
    image: app:1
    network_mode: none
    restart: unless-stopped
    volumes: [./version:/version, ./data:/data, named:/named]
    command: [sh, -ec, 'trap exit TERM; cat /version | { read v; test $${v%-*} != broken; }; sleep 3600 & wait']
  db:
    <<: *service
    user: '999'
    secrets: [key]
    volumes: [./version:/version]
  media:
    <<: *service
    volumes: [./version:/version, share:/share]
volumes:
  named: {}
  share: {driver_opts: {type: none, o: bind, device: /srv/share}}
secrets: {key: {file: secrets/key}}
";
const START_DOCKER_AT_BOOT: &str = "set -e; cd /etc/systemd/system
    (echo '[Unit]\nStartLimitIntervalSec=0'; cat /run/systemd/transient/docker.service) >docker.service
    ln -s ../docker.service multi-user.target.wants/";
const DOCKERD: &str = "^[a-z/]*dockerd ";

fn write_lasting_revision(fleet: &Quickstart, version: &str) {
    write_revision(fleet, version);
    as_owner(fleet, 0, &format!("cat >shop/compose.yaml <<'END'{LASTING_COMPOSE}END"));
}

fn power_cycle(fleet: &mut Quickstart) {
    fleet.servers.get_mut("web-1").unwrap().power_cycle().unwrap();
}

/// The project runs in `/srv/old` before Lucia knows of it.
fn check_adoption(fleet: &Quickstart, server: &Node) {
    let write = |version| {
        format!(
            "mkdir -p old/secrets; echo {version} >old/version; echo key >old/secrets/key; cat >old/compose.yaml <<'END'{COMPOSE}END"
        )
    };
    sh(server, &format!("set -e; umask 022; cd /srv; {}\ncd old; docker compose up -d", write("by-hand")));
    sh(server, "docker exec old-web-1 sh -ec 'echo row >/data/rows; echo row >/named/rows'");
    as_owner(fleet, 0, &format!("{}\necho PASSWORD=x >old/.env", write("adopted")));
    let before = containers(server);
    assert!(change_stack(fleet, 1, "deploy old --node web-1").contains("--adopt"));
    assert!(change_stack(fleet, 1, "deploy old --node web-1 --adopt").contains("--overwrite"));
    assert_eq!(containers(server), before);

    change_stack(fleet, 0, "deploy old --node web-1 --adopt --overwrite");
    assert_eq!(sh(server, "docker exec old-web-1 cat /version /data/rows /named/rows"), "adopted\nrow\nrow\n");
    assert_eq!(sh(server, "cat /var/lib/lucia/stacks/.state/old/originals/version"), "by-hand\n");
    sh(server, "cd /srv/old; docker compose -p twin up -d db");
    assert!(change_stack(fleet, 1, "deploy old --name twin --node web-1 --adopt").contains("other stack"));
    sh(server, "docker rm -f twin-db-1");

    // The cure for a damaged record is to remove it.
    sh(server, "rm /var/lib/lucia/stacks/.state/old/deploy.json");
    change_stack(fleet, 0, "stop old");
    assert_eq!(sh(server, "docker ps -q"), "");
    sh(server, "rm /var/lib/lucia/stacks/.state/old/files.json");
    change_stack(fleet, 0, "remove old");
    assert_eq!(containers(server), "");
}

fn check_crash_loop_is_visible_and_can_be_ended(fleet: &Quickstart, server: &Node) {
    write_lasting_revision(fleet, "broken");
    let code = order(fleet, "stack deploy ~/shop --node web-1 --timeout 1h", &[]);
    wait_for_stack(fleet, |stack| {
        let is_restarting = stack.services.first.iter().any(|service| service.state == ServiceState::Restarting);
        stack.state == StackState::Changing && is_restarting
    });
    // On a busy machine, Docker can take longer than a read may.
    as_owner(fleet, 0, &format!("for _ in 1 2 3; do ({}) && exit; done", luciactl_line("stack logs shop")));
    change_stack(fleet, 0, "rollback shop");
    assert_ends(fleet, &code, "done 1", "rolled back");
    assert_serves(server, "first");
}

fn check_boot_without_controller_or_share(fleet: &mut Quickstart) {
    sh(&fleet.site, "systemctl stop lucia-controller");
    sh(&fleet.servers["web-1"], "mv /srv/share /srv/away");
    power_cycle(fleet);
    let server = &fleet.servers["web-1"];
    eventually(server, "docker exec shop-db-1 sh -c : && docker exec shop-web-1 sh -c :");
    assert_eq!(sh(server, "docker exec shop-db-1 sh -c 'busybox id -u; cat /run/secrets/key'"), "999\nkey\n");
    assert_serves(server, "first");

    sh(&fleet.site, "systemctl start lucia-controller");
    let has_share = |stack: &StackStatus, state| stack.mounts.iter().any(|mount| mount.state == state);
    let stack = wait_for_stack(fleet, |stack| has_share(stack, MountState::Unreachable));
    assert_eq!(stack.state, StackState::Unhealthy);
    sh(server, &format!("sleep {}; ! docker exec shop-media-1 sh -c :", rounds(2, 120)));
    sh(server, "mv /srv/away /srv/share");
    wait_for_stack(fleet, |stack| stack.state == StackState::Healthy && has_share(stack, MountState::Mounted));
    assert_eq!(sh(server, "docker exec shop-media-1 cat /share/film"), "film\n");
}

/// Returns how many processes were killed, counting a power cut as one.
fn interrupt_deploy(fleet: &mut Quickstart, round: usize) -> usize {
    let server = &fleet.servers["web-1"];
    eventually(server, &format!("pgrep -f '{JOB}'"));
    if round % 4 == 1 {
        sh(server, &format!("sleep {}e-3", random_below(4000)));
        power_cycle(fleet);
        return 1;
    }
    let mut victims = [JOB, AGENT, DOCKERD, JOB];
    victims.rotate_left(round % 3);
    victims.into_iter().filter_map(|victim| kill(server, 2000, victim)).count()
}

fn check_interrupted_deploys(fleet: &mut Quickstart) {
    let (mut current, mut killed, mut ends) = ("first".to_owned(), 0, BTreeMap::new());
    for round in 0..100 {
        if round >= 2 && killed >= rounds(2, 100) {
            break;
        }
        restart_fast(fleet);
        let version = format!("{}-{round}", if round % 5 == 4 { "broken" } else { "good" });
        write_lasting_revision(fleet, &version);
        let code = order(fleet, "stack deploy ~/shop --node web-1 --timeout 40s", &[]);
        killed += interrupt_deploy(fleet, round);
        let result = results(fleet, &code).remove(0);
        if describe_end(&result) == "done 0" {
            current = version;
        }
        *ends.entry(describe_end(&result)).or_insert(0) += 1;

        let server = &fleet.servers["web-1"];
        eventually(server, "test $(docker ps -q -f status=running | wc -l) = 3");
        let stack = wait_for_stack(fleet, |stack| stack.state == StackState::Healthy);
        let each = "for service in web db media; do docker exec shop-$service-1 cat /version; done";
        assert_eq!(sh(server, each), format!("{current}\n").repeat(3), "{result} {stack:?}");
        assert_eq!(containers(server).lines().count(), 3);
        assert_serves(server, &current);
    }
    eprintln!("{killed} kills; ends: {ends:?}");
    assert!(killed >= rounds(2, 100));
}

fn check_node_removal_and_purge(fleet: &Quickstart, server: &Node) {
    let before = containers(server);
    as_owner(fleet, 0, &luciactl_line("nodes remove web-1 --yes"));
    eventually(server, "! systemctl is-active lucia-node-agent");
    sh(server, "dpkg --purge lucia-node-agent");
    assert_eq!(containers(server), before);
    let volumes = "$(docker volume inspect -f '{{.Mountpoint}}/rows' old_named shop_named)";
    assert_eq!(sh(server, &format!("cat {DIRECTORY}/data/rows /srv/old/data/rows {volumes}")), "row\n".repeat(4));
    sh(server, "docker restart shop-db-1 && docker exec shop-db-1 cat /run/secrets/key");
}

mod soak_only {
    use super::*;

    #[test]
    fn stack_outlives_reboots_kills_and_the_agent() {
        on_both_suites("stack-faults", 1, |fleet| {
            let server = &fleet.servers["web-1"];
            prepare_node(fleet, server);
            check_adoption(fleet, server);
            sh(server, START_DOCKER_AT_BOOT);
            sh(server, "mkdir /srv/share; echo film >/srv/share/film");
            write_lasting_revision(fleet, "first");
            deploy(fleet, 0);
            sh(server, "docker exec shop-web-1 sh -ec 'echo row >/data/rows; echo row >/named/rows'");
            check_crash_loop_is_visible_and_can_be_ended(fleet, server);
            check_boot_without_controller_or_share(fleet);
            check_interrupted_deploys(fleet);
            check_node_removal_and_purge(fleet, &fleet.servers["web-1"]);
        });
    }
}
