//! Backups, restores and `doctor`, with the built programs and the real `age`.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use lucia_proto::base::time::UnixTime;
use lucia_proto::owners::owner::{CredentialId, KeyUse, OwnerKey, Role, verification_code};
use lucia_proto::pki::bundle::SignedBundle;
use lucia_proto::test_support::soak::rounds;
use lucia_proto::test_support::{TestOwner, key};
use lucia_tests::backup::Operator;
use lucia_tests::postgres::PostgresServer;
use lucia_tests::programs::{CONTROLLER_NAME, Running, Site, run};
use lucia_tests::sim::{Dialer, SimNode};
use serde_json::Value;

use crate::real_programs::{enter_private_mounts, join_node, programs_dir, snapshot};

struct RunningSite {
    services: Option<(Running, Running)>,
    site: Site,
    target: Dialer,
    node: SimNode,
}

/// Starts a site with one node.
async fn start_site(test: &str) -> RunningSite {
    let bin = programs_dir();
    let site = Site::create(&bin, test, 2048, "journal").unwrap();
    // As in `Site::create`, the kernel does not reuse the port this soon.
    let metrics = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let settings = std::fs::read_to_string(site.file("controller.toml")).unwrap();
    std::fs::write(site.file("controller.toml"), format!("{settings}[metrics]\nlisten = \"{metrics}\"\n")).unwrap();
    let services = Some(site.up().await.unwrap());
    let target = Dialer::new(site.address, CONTROLLER_NAME, &site.root_pem().unwrap()).unwrap();
    site.ctl(&["machines", "open", "--minutes", "60"]).unwrap();
    let node = join_node(&site, &target, 0).await;
    RunningSite { services, site, target, node }
}

fn read_metrics(site: &Site) -> String {
    let script = r#"curl -s --noproxy '*' $(tail -n 1 "$0" | cut -d '"' -f 2)/metrics"#;
    String::from_utf8(run("sh".as_ref(), &["-c", script, &site.file("controller.toml")]).unwrap().stdout).unwrap()
}

fn now() -> UnixTime {
    UnixTime::from_secs(std::time::UNIX_EPOCH.elapsed().unwrap().as_secs())
}

async fn assert_heartbeat_is_accepted(node: &mut SimNode) {
    node.forget_challenge();
    node.reconnect().await.unwrap();
    assert_eq!(node.heartbeat().await.unwrap().status, 200, "{}", node.hostname);
}

#[track_caller]
fn assert_fails(operator: &Operator<'_>, script: &str, expected: &str) {
    let error = operator.run(script).unwrap_err().to_string();
    assert!(error.contains(expected), "{script}: {error}");
}

#[track_caller]
fn assert_unchanged(site: &Site, before: &[(PathBuf, u32, Vec<u8>)]) {
    let after = snapshot(site.dir.path());
    let changed = before.iter().chain(&after).filter(|file| !before.contains(file) || !after.contains(file));
    // SQLite creates these for a reader too.
    let is_scratch =
        |path: &&PathBuf| ["db-shm", "db-wal"].iter().any(|end| path.extension().is_some_and(|it| it == *end));
    assert_eq!(
        changed.map(|(path, ..)| path).filter(|path| !is_scratch(path)).collect::<Vec<_>>(),
        Vec::<&PathBuf>::new()
    );
}

fn eventually(operator: &Operator<'_>, command: &str) {
    operator
        .run(&format!("for _ in $(seq 300); do ({command}) >/dev/null 2>&1 && exit; sleep 0.1; done; {command}"))
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn every_backup_taken_under_load_restores() {
    let RunningSite { services, site, target, node } = start_site("backup-load").await;
    let (operator, count) = (Operator::set_up(&site).unwrap(), rounds(4, 100));
    let (joined, is_done) = (AtomicUsize::new(1), AtomicBool::new(false));
    let mut nodes = vec![node];
    let back_up = |number| {
        let before = joined.load(Ordering::SeqCst);
        let renewal = if number == 1 { "worker ca renew --root-key worker/ca/root.key" } else { "" };
        operator.run(&format!("{renewal}\nworker backup now; mv $(newest) {number}.age")).map(|_| before)
    };
    let runtime = tokio::runtime::Handle::current();
    let joined_before = tokio::task::block_in_place(|| {
        std::thread::scope(|scope| {
            let backups = scope.spawn(|| {
                let taken: Result<Vec<_>, _> = (0..count).map(back_up).collect();
                is_done.store(true, Ordering::SeqCst);
                taken
            });
            for number in (1..2000).take_while(|_| !is_done.load(Ordering::SeqCst)) {
                nodes.push(runtime.block_on(join_node(&site, &target, number)));
                joined.fetch_add(1, Ordering::SeqCst);
            }
            backups.join().unwrap().unwrap()
        })
    });
    drop(services);
    for (number, joined) in joined_before.into_iter().enumerate() {
        operator.wipe_host().unwrap();
        operator.run(&format!("echo yes | restore {number}.age")).unwrap();
        let _services = site.up().await.unwrap();
        assert_heartbeat_is_accepted(&mut nodes[0]).await;
        assert_heartbeat_is_accepted(&mut nodes[joined - 1]).await;
        site.run("lucia-controller", &["doctor", "--config", &site.file("controller.toml")]).unwrap();
        eventually(&operator, "worker status");
    }
}

#[tokio::test]
async fn timer_makes_a_backup_only_after_a_change() {
    let RunningSite { services: _services, site, .. } = start_site("backup-due").await;
    let operator = Operator::set_up(&site).unwrap();
    let is_made = "worker backup now --if-due | grep Wrote";
    assert_eq!(operator.run("worker backup now --if-due; worker ca renew --if-due").unwrap(), "");
    site.add_member(&TestOwner::new("alice", 41), Role::Owner, now()).unwrap();
    eventually(&operator, is_made);
    operator.run("worker ca renew --root-key worker/ca/root.key").unwrap();
    eventually(&operator, is_made);
    operator.run(&format!("{AGE_THE_BACKUP}; {is_made}")).unwrap();
    assert_eq!(operator.run("worker backup now --if-due").unwrap(), "");
    let listed = operator
        .run("test -z \"$(grep -rl 'BEGIN\\|lucia-store' backups)\"; age -d -i recovery.key $(newest) | tar -t")
        .unwrap();
    assert!(listed.contains("worker/ledger.head") && !listed.contains("backup.toml"), "{listed}");
}

#[tokio::test]
async fn backup_after_a_removal_deletes_no_earlier_one() {
    let RunningSite { services: _services, site, node, .. } = start_site("backup-mistake").await;
    let operator = Operator::set_up(&site).unwrap();
    operator.run("worker backup now; worker backup now; sha256sum backups/* >before").unwrap();
    operator.run(&format!("worker remove {} --yes", node.hostname)).unwrap();
    eventually(&operator, "worker backup now --if-due | grep Wrote");
    operator.run("sha256sum -c before; test $(ls backups | wc -l) = 4").unwrap();
    operator.run("test $(ls backups | grep -c manual) = 2").unwrap();
}

const AGE_THE_BACKUP: &str = r#"sed -i 's/"succeededAt":"[0-9]*/"succeededAt":"2020/' worker-backup/last-backup.json"#;

#[tokio::test]
async fn refused_restore_writes_nothing() {
    let RunningSite { services, site, .. } = start_site("backup-refused").await;
    let operator = Operator::set_up(&site).unwrap();
    drop(services);
    operator
        .run(
            r#"cp $(newest) good; head -c -1 good >cut; head -c 5000 good >short; : >empty; age-keygen -o other.key
            { head -c 3000 good; printf 12345678; tail -c +3009 good; } >flipped
            encrypt() { age -r $(age-keygen -y $1); }
            age -d -i recovery.key good | encrypt other.key >foreign-key
            age -d -i recovery.key good | sed s/\"journal\"/\"jOurnal\"/ | encrypt recovery.key >modified
            cp recovery.key key; restore good --check"#,
        )
        .unwrap();
    let refuse = |cases: &[(&str, &str)]| {
        let before = snapshot(site.dir.path());
        cases.iter().for_each(|(script, expected)| assert_fails(&operator, &format!("echo yes | {script}"), expected));
        assert_unchanged(&site, &before);
    };
    refuse(&[("restore good", "never overwritten"), ("restore good --only controller", "never overwritten")]);
    refuse(&[("restore good", "controller.old")]);
    // The worker is moved away for a restore that is then abandoned, and moved back.
    operator.run("mv worker intact; mkdir -m 700 worker").unwrap();
    assert_fails(&operator, "printf 'remove onwer bob\\nyes\\n' | restore good --only worker", "not a command");
    assert_fails(&operator, "worker once", "has not finished");
    assert_fails(&operator, "restore good --only worker", "started over");
    refuse(&[("restore good --only controller", "no intact worker")]);
    let during_review = "{ for i in $(seq 600); do grep -q 'review>' first && break; sleep 0.1; done
        restore good --only worker </dev/null >&2 || true; } | restore good --only worker >first";
    assert_fails(&operator, &format!(": >first; {during_review}"), "another restore");
    operator.run("rm -r worker; mv intact worker").unwrap();
    refuse(&[("restore good --only worker", "never overwritten"), ("restore good", "etc/recovery-in-progress")]);
    let other_fleet = format!("worker restore good --key key --root-sha256 {}", "0".repeat(64));
    let advice = operator.run(&format!("! {other_fleet} 2>&1")).unwrap().replace("/etc/lucia", "worker/ca");
    let hash = operator.run(advice.split_once("prints it: ").unwrap().1.lines().next().unwrap()).unwrap();
    operator.run(&format!("worker restore good --check --key key --root-sha256 {}", &hash[..64])).unwrap();
    operator.wipe_host().unwrap();
    refuse(&[
        ("restore good --only worker", "no controller"),
        ("restore cut", "truncated"),
        ("restore short", "truncated"),
        ("restore empty", "truncated"),
        ("restore flipped", "modified"),
        ("restore modified", "differ from its signed manifest"),
        ("restore foreign-key", "another recovery key"),
        ("restore missing", "cannot open"),
        ("restore good --root-key key", "PKCS #8"),
        (&other_fleet, "another fleet"),
        (&other_fleet.replace("--key key", "--key worker.toml"), "not a file with a recovery key"),
    ]);
}

fn kill_at_sync(nth: usize) -> String {
    format!(
        "WRAPPER='strace -fqq -o /dev/null --trace=fsync,fdatasync --inject=fsync,fdatasync:signal=KILL:when={nth}'"
    )
}

#[tokio::test]
async fn thief_leaves_nothing_that_survives_a_revocation() {
    let RunningSite { services, site, mut node, .. } = start_site("revoke-thief").await;
    site.add_member(&TestOwner::new("alice", 41), Role::Owner, now()).unwrap();
    site.add_member(&TestOwner::new("mallory", 43), Role::Owner, now()).unwrap();
    site.add_member(&TestOwner::new("victor", 47), Role::Viewer, now()).unwrap();
    let forge = |roster: &mut lucia_proto::owners::roster::Roster| {
        roster.version = (1 << 53) - 1;
        roster.owners.iter_mut().for_each(|person| person.role = Role::Owner);
        // The ledger has no line for this owner.
        let (eve, mut planted) = (TestOwner::new("eve", 61), roster.owners[0].clone());
        (planted.id, planted.name, planted.keys[0].public_key_pem) =
            (eve.id, eve.name.parse().unwrap(), eve.key.public().to_pem());
        planted.keys.truncate(1);
        roster.owners.push(planted);
        roster.owners.sort_by(|one, other| one.id.cmp(&other.id));
    };
    site.edit_roster(now(), |edit| Ok(edit.change_rules(forge).map(drop)?)).unwrap();
    let operator = Operator::set_up(&site).unwrap();
    drop(services);
    operator.run(&format!("worker controller approve planted --fingerprint {}", "ab".repeat(32))).unwrap();
    let count = "grep -c endpointIssued worker/ledger.jsonl";
    let before = operator.run(count).unwrap();
    operator
        .run("cd controller/tls; mkdir obstacle; cp endpoint.key ../../stolen.key; seq 20000 | xargs touch")
        .unwrap();
    operator.run("printf 'remove owner mallory\\nyes\\n' | worker ca renew --revoke --root-key worker/ca/root.key; worker once").unwrap();
    assert_eq!(operator.run(count).unwrap(), before);
    operator.run("! cmp stolen.key controller/tls/endpoint.key").unwrap();
    assert!(!operator.run("worker controller list").unwrap().contains("planted"));
    let roster: Value = serde_json::from_str(&operator.run("worker roster show --json").unwrap()).unwrap();
    assert!(roster["version"].as_u64().unwrap() < now().secs() + 60, "{roster}");
    let owners = operator.run("worker owner list").unwrap();
    assert!(owners.contains("alice") && !owners.contains("eve "), "{owners}");
    assert!(owners.lines().any(|line| line.contains("victor") && line.contains("viewer")), "{owners}");
    let _services = site.up().await.unwrap();
    assert_heartbeat_is_accepted(&mut node).await;
}

#[tokio::test]
async fn revocation_replaces_a_recovery_key_on_the_host() {
    let RunningSite { services, site, .. } = start_site("revoke-recovery").await;
    let operator = Operator::set_up(&site).unwrap();
    drop(services);
    let leave_key = r##"umask 077; echo "# Root SHA-256: $(openssl x509 -in etc/root.pem -outform der | sha256sum | cut -c -64)" >etc/recovery.key
        age-keygen | grep ^AGE >>etc/recovery.key; cp etc/recovery.key stolen.key
        sed -i "s/age1[0-9a-z]*/$(age-keygen -y stolen.key)/" etc/backup.toml"##;
    operator.run(leave_key).unwrap();
    operator.run("echo yes | worker ca renew --revoke --root-key worker/ca/root.key; worker backup now").unwrap();
    operator.run("age -d -i etc/recovery.key $(newest) >/dev/null; cmp stolen.key etc/recovery.key.*").unwrap();
    assert_fails(&operator, "age -d -i stolen.key $(newest)", "no identity matched");
}

#[tokio::test]
async fn killed_revocation_can_be_repeated() {
    let RunningSite { services, site, mut node, .. } = start_site("revoke-killed").await;
    let alice = TestOwner::new("alice", 41);
    site.add_member(&alice, Role::Owner, now()).unwrap();
    let operator = Operator::set_up(&site).unwrap();
    drop(services);
    let revoke = "worker ca renew --revoke --root-key worker/ca/root.key";
    for nth in (1..).step_by(rounds(11, 1)) {
        let stolen = std::fs::read(site.file("controller/tls/endpoint.key")).unwrap();
        let is_killed = operator.run(&format!("{}; echo yes | {revoke}", kill_at_sync(nth))).is_err();
        operator.run(&format!("printf 'list\\nyes\\n' | {revoke}")).unwrap_or_else(|error| panic!("{nth}: {error}"));
        let _services = site.up().await.unwrap();
        assert_heartbeat_is_accepted(&mut node).await;
        assert_ne!(std::fs::read(site.file("controller/tls/endpoint.key")).unwrap(), stolen);
        if !is_killed {
            break;
        }
    }
    let (second, fingerprint) = (key(45).public().to_pem(), key(45).public().fingerprint());
    let second = OwnerKey { key_use: KeyUse::OwnerKey, public_key_pem: second, credential_id: None };
    site.edit_roster(now(), |edit| Ok(edit.add_key(alice.entry(Role::Owner), second, fingerprint).map(drop)?)).unwrap();
    let code = fingerprint.verification_code().to_string();
    let shown =
        operator.run(&format!("printf 'remove key {code}\\nyes\\n' | {revoke}; echo NOW; worker owner list")).unwrap();
    let (before, after) = shown.split_once("NOW").unwrap();
    assert!(before.contains(&code) && !after.contains(&code) && after.contains("alice"), "{shown}");
}

#[tokio::test]
async fn killed_restore_can_be_repeated() {
    let RunningSite { services, site, mut node, .. } = start_site("backup-killed").await;
    site.add_member(&TestOwner::new("alice", 41), Role::Owner, now()).unwrap();
    site.add_member(&TestOwner::new("bob", 43), Role::Owner, now()).unwrap();
    let operator = Operator::set_up(&site).unwrap();
    drop(services);
    let restore = "printf 'remove owner bob\\nyes\\n' | restore $(newest)";
    for nth in (1..).step_by(rounds(19, 1)) {
        operator.wipe_host().unwrap();
        // The count is per process, so the first ones also kill the controller's import.
        let kill = kill_at_sync(nth);
        let is_killed = operator.run(&format!("{kill}; {restore}")).is_err();
        if is_killed {
            // It may have died in its last step, after the review.
            let is_finished = "test ! -e worker/restore-in-progress -a -e worker/ledger.jsonl";
            let finish =
                "test ! -e etc/recovery-in-progress || $(restore $(newest) 2>&1 | grep '^ *rm ' || echo false)";
            operator
                .run(&format!("if {is_finished}; then {finish}; else {restore}; fi"))
                .unwrap_or_else(|error| panic!("{nth}: {error}"));
        }
        let owners = operator.run("test ! -e etc/recovery-in-progress; worker owner list").unwrap();
        assert!(owners.contains("alice") && !owners.contains("bob"), "{nth}: {owners}");
        let _services = site.up().await.unwrap();
        assert_heartbeat_is_accepted(&mut node).await;
        if !is_killed {
            return assert!(nth > 30, "only {nth} writes");
        }
    }
}

#[tokio::test]
async fn restore_revokes_order_passkeys_and_resumes_backups() {
    let RunningSite { services, site, .. } = start_site("backup-passkeys").await;
    let alice = TestOwner::new("alice", 41);
    site.add_member(&alice, Role::Owner, now()).unwrap();
    let [removed, lasting] = [45, 46].map(|number| {
        let (public, credential_id) = (key(number).public().clone(), CredentialId::from_bytes(vec![number; 16]));
        let passkey = OwnerKey { key_use: KeyUse::OrderPasskey, public_key_pem: public.to_pem(), credential_id };
        let person = alice.entry(Role::Owner);
        site.edit_roster(now(), |edit| Ok(edit.add_key(person, passkey, public.fingerprint()).map(drop)?)).unwrap();
        verification_code(&public).to_string()
    });
    let operator = Operator::set_up(&site).unwrap();
    drop(services);
    operator.wipe_host().unwrap();
    assert_fails(&operator, "printf 'keep 0000-0000-0000\\nyes\\n' | restore $(newest)", "has the code");
    operator.run(&format!("printf 'keep {lasting}\\nyes\\n' | restore $(newest)")).unwrap();
    let owners = operator.run("worker owner list").unwrap();
    assert!(owners.contains(&lasting) && !owners.contains(&removed), "{owners}");
    operator.run("worker backup now --if-due; restore worker-backups/*.age --check").unwrap();
    operator.run("rm -r worker-backups; worker backup now; restore worker-backups/*.age --check").unwrap();
}

/// Returns the names of the checks that found a problem, and all problems as text.
fn diagnose(operator: &Operator<'_>, options: &str) -> (Vec<String>, String) {
    let shown = operator.run(&format!("worker doctor --json {options} 2>/dev/null && echo 0 || echo $?")).unwrap();
    let (json, status) = shown.trim_end().rsplit_once('\n').unwrap();
    let checks = serde_json::from_str::<Value>(json).unwrap()["checks"].as_array().unwrap().clone();
    let failed: Vec<_> = checks.iter().filter(|check| check["problems"][0].is_string()).collect();
    assert_eq!(status, if failed.is_empty() { "0" } else { "1" });
    (
        failed.iter().map(|check| check["name"].as_str().unwrap().to_owned()).collect(),
        serde_json::to_string(&failed).unwrap(),
    )
}

#[tokio::test]
async fn interrupted_restore_offers_no_shortcut_and_loses_no_backup() {
    let RunningSite { services, site, .. } = start_site("backup-older").await;
    let operator = Operator::set_up(&site).unwrap();
    operator.run("cp $(newest) older; sleep 1; worker backup now; basename $(newest) >newer").unwrap();
    drop(services);
    operator.run("rm -r controller/store controller/onboarding/*").unwrap();
    assert_fails(&operator, "restore older --only controller", "did not end with yes");
    operator.run("restore older 2>&1 | tee advice | grep 'add --only controller'; ! grep 'rm ' advice").unwrap();
    operator.run("echo yes | restore older --only controller; sleep 1").unwrap();
    let _services = site.up().await.unwrap();
    operator.run("worker backup now; worker backup now; test -e backups/$(cat newer)").unwrap();
}

#[tokio::test]
async fn backup_for_the_old_key_outlasts_a_new_key() {
    let RunningSite { services: _services, site, .. } = start_site("backup-new-key").await;
    let operator = Operator::set_up(&site).unwrap();
    operator
        .run("worker backup now; newest >old; worker backup setup --to backups --recipient $(age-keygen | age-keygen -y)")
        .unwrap();
    operator.run("worker backup now; worker backup now; restore $(cat old) --check").unwrap();
}

#[tokio::test]
async fn full_or_missing_directory_fails_and_is_reported() {
    enter_private_mounts().unwrap();
    let RunningSite { services: _services, site, .. } = start_site("backup-full").await;
    let operator = Operator::set_up(&site).unwrap();
    let is_reported = format!("{}/luciactl --socket controller.sock status | grep 'backup failed'", site.bin.display());
    for (fault, repair, reason) in [
        ("mv backups away", "mv away backups", "is mounted"),
        (
            concat!(
                "sed -i s,etc/root,worker/ca/root, etc/controller.toml; cp '",
                env!("CARGO_MANIFEST_DIR"),
                "/vectors/certificates-v1/root.pem' etc"
            ),
            "cp worker/ca/root.pem etc",
            "worker belongs to another fleet",
        ),
        ("seq -f worker/ca/.x%g 2000 | xargs touch", "rm worker/ca/.x*", "more than 1024 files"),
        (
            "printf = | dd of=worker/ledger.jsonl conv=notrunc",
            "printf { | dd of=worker/ledger.jsonl conv=notrunc",
            "ledger",
        ),
        (
            "mount -t tmpfs -o size=1m,mode=700 disk backups; worker backup now; ! cat /dev/zero >backups/full",
            "rm backups/full",
            "space",
        ),
    ] {
        operator.run(fault).unwrap();
        let list = || operator.run("cat */*.age | sha256sum; ls -A away backups || true").unwrap();
        let before = list();
        assert_fails(&operator, "worker backup now", reason);
        assert_eq!(list(), before);
        eventually(&operator, &is_reported);
        operator.run(&format!("{repair}; worker backup now --if-due | grep Wrote")).unwrap();
        eventually(&operator, &format!("! {is_reported}"));
    }
    let metrics = read_metrics(&site);
    assert!(metrics.contains("backup_failed 0") && metrics.contains("backup_success_timestamp_seconds 1"), "{metrics}");
    assert!(metrics.contains("ca_expiry_timestamp_seconds{ca=\"issuing\"} 1"), "{metrics}");
    assert_fails(&operator, "echo AGE-SECRET-KEY-1 | worker backup setup --to backups", "not the recovery key");
    assert_fails(&operator, "worker backup setup --to elsewhere --recipient age1mistyped", "nothing was set up");
    operator.run("worker backup now | grep /backups/").unwrap();
    operator.run("worker backup setup --to backups --recipient $(age-keygen -y recovery.key); umount backups").unwrap();
    assert_fails(&operator, "worker backup now", "not mounted");
}

#[tokio::test]
async fn backup_moves_between_sqlite_and_postgres() {
    let RunningSite { services, site, mut node, .. } = start_site("backup-postgres").await;
    let (operator, database) = (Operator::set_up(&site).unwrap(), PostgresServer::create().unwrap());
    drop(services);
    let store = format!("printf '[store]\\nname = \"a\"\\nurl = \"{}\"\\n' >>etc/controller.toml", database.url());
    operator.run("cp -rp etc saved").unwrap();
    operator.wipe_host().unwrap();
    operator.run(&format!("cp -p saved/* etc; {store}; echo yes | restore $(newest); worker backup now")).unwrap();
    assert_eq!(database.rows("machines").unwrap().len(), 1);
    operator.wipe_host().unwrap();
    operator.run("cp -p saved/* etc; echo yes | restore $(newest)").unwrap();
    let _services = site.up().await.unwrap();
    assert_heartbeat_is_accepted(&mut node).await;
}

#[tokio::test]
async fn doctor_names_each_problem_and_changes_nothing() {
    enter_private_mounts().unwrap();
    let RunningSite { services, site, .. } = start_site("doctor").await;
    let operator = Operator::set_up(&site).unwrap();
    let assert_found = |options: &str, check: &str, hint: &str| {
        let (failed, problems) = diagnose(&operator, options);
        assert!(failed.iter().any(|name| name == check) && problems.contains(hint), "{check}, {hint}: {problems}");
    };
    let assert_advised = |hint: &str| {
        eventually(&operator, "worker doctor");
        let shown = operator.run("worker doctor").unwrap();
        assert!(shown.contains(hint), "{hint}: {shown}");
    };
    assert_advised("lost with the site's host");
    operator.run("mount -t tmpfs -o mode=700 memory backups; worker backup now").unwrap();
    assert_advised("lost with the site's host");
    // An overlay stands in for a share.
    let share = "(cd backups; mkdir -m 700 lower upper work; mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work share $PWD)";
    operator.run(&format!("{share}; worker backup now")).unwrap();
    eventually(&operator, "worker doctor --root-key worker/ca/root.key");
    assert_found("--root-key worker/worker.key", "root key", "not this fleet's");
    operator.run("cp -p recovery.key etc").unwrap();
    assert_advised("recovery key is on");
    operator.run("rm etc/recovery.key").unwrap();
    for (fault, check, hint, repair) in [
        ("mv etc/backup.toml .", "backups", "backup setup", "mv backup.toml etc"),
        ("rm backups/*", "backups", "is gone", "worker backup now"),
        (AGE_THE_BACKUP, "backups", "no backup has run since", "worker backup now"),
        ("chmod g+w etc/backup.toml", "backups", "backup.toml", "chmod g-w etc/backup.toml"),
        ("chmod g+w etc/worker.toml", "permissions", "chmod go-w", "chmod go-w etc/worker.toml"),
        ("chmod g+rx controller/tls", "permissions", "chmod go=", "chmod go= controller/tls"),
        (
            "mount -t tmpfs -o size=1m,mode=700 disk backups; worker backup now; ! cat /dev/zero >backups/full",
            "disks",
            "make room",
            "umount backups; worker backup now",
        ),
        ("mount -t tmpfs -o nr_inodes=1,mode=700 disk backups", "disks", "inodes", "umount backups"),
        ("mv controller/tls/endpoint.pem .", "controller", "no TLS certificate", "mv endpoint.pem controller/tls"),
        ("echo restore >etc/recovery-in-progress", "worker", "run it again", "rm etc/recovery-in-progress"),
    ] {
        operator.run(fault).unwrap();
        assert_found("", check, hint);
        operator.run(repair).unwrap();
        eventually(&operator, "worker doctor");
    }
    site.ctl(&["alerts", "connect", &"ab".repeat(32)]).unwrap();
    assert_found("", "connector", "status lucia-connector");
    site.ctl(&["alerts", "disconnect"]).unwrap();
    drop(services);
    assert_found("", "controller", "systemctl status");
    let config = lucia_worker::config::Config::load(site.file("worker.toml").as_ref()).unwrap();
    let home = lucia_worker::state_dir::StateDir::open(&config).unwrap();
    let root_key = std::fs::read_to_string(site.file("worker/ca/root.key")).unwrap();
    let root = lucia_worker::bundle_update::parse_root_key(&home.read_root().unwrap(), &root_key).unwrap();
    let old = lucia_worker::ca::generate_issuing_ca(&root, now().minus(Duration::from_secs(700 * 86_400))).unwrap();
    let mut bundle = home.load_identity(&config).unwrap().bundle.bundle().clone();
    (bundle.issuing_cas, bundle.limits) = (vec![old.pem.clone()], Default::default());
    let bundle = serde_json::to_string(&SignedBundle::sign(&bundle, &root.key).unwrap()).unwrap();
    for (name, text) in
        [("bundle.json", bundle.as_str()), ("ca/issuing.pem", &old.pem), ("ca/issuing.key", &old.key.to_pem().unwrap())]
    {
        std::fs::write(site.file(&format!("worker/{name}")), text).unwrap();
    }
    assert_found("", "certificates", "ca renew --root-key");
    operator.run("worker protect-root-key; worker ca renew --if-due | grep 'valid until'").unwrap();
    assert!(!diagnose(&operator, "").0.contains(&"certificates".to_owned()));

    operator.run("echo damaged >controller/onboarding/state.json; chmod o+r worker/worker.key").unwrap();
    let before = snapshot(site.dir.path());
    assert_found("", "controller", "state.json");
    assert_found("", "worker", "worker.key");
    assert_unchanged(&site, &before);
}
