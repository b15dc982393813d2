//! Disks that are full, failing, read-only or out of inodes, under each of the three programs.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lucia_agent::host::root::Root;
use lucia_agent::host::status::AgentPhase;
use lucia_agent::keys::files::{KeyFiles, KeySyncReport};
use lucia_durable::crash_point::{StepFate, decide_with};
use lucia_people::api::host_api::Minutes;
use lucia_proto::base::code::Code;
use lucia_proto::files::journal::EventActor;
use nix::mount::{MsFlags, mount};

use crate::faults::walk::classify_step;
use crate::world::{Machine, Program, SEEDS, World};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);

/// Runs a story in a thread with its own mount namespace, so that its mounts are private and end with it.
fn with_mounts(story: impl AsyncFnOnce() + Send + 'static) {
    let thread = std::thread::spawn(move || {
        crate::real_programs::enter_private_mounts().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        runtime.block_on(story());
    });
    if let Err(panic) = thread.join() {
        std::panic::resume_unwind(panic);
    }
}

/// Moves a directory onto a small disk of its own.
pub(crate) fn move_to_tmpfs(dir: &Path, options: &str) {
    let aside = dir.with_extension("aside");
    fs::rename(dir, &aside).unwrap();
    fs::create_dir(dir).unwrap();
    mount(Some("tmpfs"), dir, Some("tmpfs"), MsFlags::empty(), Some(options)).unwrap();
    copy(&aside, dir);
    fs::remove_dir_all(&aside).unwrap();
}

fn copy(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).unwrap() {
        let (from, to) = (entry.as_ref().unwrap().path(), to.join(entry.unwrap().file_name()));
        if from.is_dir() {
            fs::create_dir(&to).unwrap();
            copy(&from, &to);
        } else {
            fs::copy(&from, &to).unwrap();
        }
    }
    fs::set_permissions(to, from.metadata().unwrap().permissions()).unwrap();
}

/// Pages, or files, that fill the largest of the small disks.
const PAGES_MAX: usize = 4096;

/// Uses up all free space, and can be repeated. Returns the path to remove.
pub(crate) fn fill(dir: &Path) -> PathBuf {
    let path = dir.join("filler");
    let mut file = fs::File::create(&path).unwrap();
    let pages = (0..=PAGES_MAX).take_while(|_| file.write_all(&[0; 4096]).is_ok()).count();
    assert!(pages <= PAGES_MAX, "{} is no small disk", dir.display());
    path
}

/// Uses up all free inodes, and can be repeated. Returns the path to remove.
fn fill_inodes(dir: &Path) -> PathBuf {
    let path = dir.join("filler");
    fs::create_dir_all(&path).unwrap();
    let files = (0..=PAGES_MAX).take_while(|number| fs::File::create(path.join(number.to_string())).is_ok()).count();
    assert!(files <= PAGES_MAX, "{} is no small disk", dir.display());
    path
}

fn free(filler: &Path) {
    if filler.is_dir() { fs::remove_dir_all(filler) } else { fs::remove_file(filler) }.unwrap();
}

fn issued_count(world: &World) -> usize {
    world.ledger().iter().filter(|line| line["kind"] == "issued").count()
}

/// A node's renewal is due while one of the three programs has a full disk. No data is lost, heartbeats continue, and
/// the renewal completes by itself once there is space.
async fn renew_on_full_disk(faulty: Program, options: &'static str, take: fn(&Path) -> PathBuf) {
    let what = format!("{faulty:?} {options}");
    let world = World::new(SEEDS[0]);
    world.admit_by_journal();
    let mut machine = Machine::new(&world, 1);
    machine.join().await;
    machine.run(2 * MINUTE).await;
    world.flush_controller();
    let dir = match faulty {
        Program::Agent => machine.state_dir(),
        Program::Controller => world.path("controller"),
        Program::Worker => world.path("worker"),
    };
    machine.kill();
    world.kill_controller().await;
    world.stop_worker();
    move_to_tmpfs(&dir, options);
    world.start_controller();
    world.start_worker();
    machine.run(2 * MINUTE).await;
    assert_eq!(machine.status().doing, AgentPhase::Heartbeating, "{what}");
    world.sleep_through(DAY).await;
    world.disable_network_faults();
    let (id, key, leaf, journal) = (machine.id(), machine.file("node.key"), machine.certificate_pem(), world.journal());
    let (rows, filler) = (world.rows("machines"), take(&dir));
    world.forget_seen();
    machine.run(HOUR).await;
    let heartbeats = machine.status().heartbeats;
    assert!(heartbeats > 100, "{what}: {heartbeats} heartbeats in an hour");
    assert_eq!(machine.file("node.key"), key, "{what}");
    assert_eq!(world.journal().machines, journal.machines, "{what}");
    assert_eq!(world.rows("machines"), rows, "{what}");
    if faulty == Program::Controller {
        // A request that expired meanwhile freed space for one file.
        take(&dir);
        let (minutes, events) = (Minutes::new(5).unwrap(), world.rows("events").len());
        let opened = world.controller().enrollment.open_discovery_window(minutes, &EventActor::Operator(0));
        // A commit needs space, but no inode. Its export needs both, and waits.
        let expected =
            if options.contains("inodes") { (None, events + 1) } else { (Some(Code::PersistenceFailed), events) };
        assert_eq!((opened.err().map(|refusal| refusal.code), world.rows("events").len()), expected, "{what}");
        assert!(world.controller().journal.is_writable(), "{what}: the next one is tried");
    }
    if faulty == Program::Agent {
        assert_eq!(machine.certificate_pem(), leaf, "{what}");
    }
    free(&filler);
    if faulty == Program::Controller {
        world
            .controller()
            .enrollment
            .open_discovery_window(Minutes::new(5).unwrap(), &EventActor::Operator(0))
            .unwrap();
    }
    machine.run_until(HOUR, |machine| machine.certificate_pem() != leaf).await;
    machine.run(2 * MINUTE).await;
    assert_eq!((machine.status().doing, machine.file("node.key")), (AgentPhase::Heartbeating, key), "{what}");
    assert_eq!(machine.exits, Vec::<String>::new(), "{what}: nothing had to be started again");
    world.flush_controller();
    assert_eq!(world.journal().events.len(), world.rows("events").len(), "{what}: all is exported");
    assert!(world.phase(&id).is_some() && issued_count(&world) == 2, "{what}: {} certificates", issued_count(&world));
}

#[test]
fn full_disk_loses_no_heartbeat_and_recovers() {
    for faulty in [Program::Controller, Program::Agent, Program::Worker] {
        with_mounts(move || renew_on_full_disk(faulty, "size=2m", fill));
    }
}

#[test]
fn inode_exhaustion_acts_as_full_disk() {
    for faulty in [Program::Controller, Program::Agent, Program::Worker] {
        with_mounts(move || renew_on_full_disk(faulty, "size=2m,nr_inodes=60", fill_inodes));
    }
}

/// In `/etc`, keys that cannot be written are reported, existing ones stay, a revoked one is still
/// removed, and the next turn does the rest.
#[test]
fn full_etc_keeps_keys_and_still_revokes() {
    for options in ["size=16k", "size=1m,nr_inodes=12"] {
        with_mounts(async move || {
            let world = World::new(SEEDS[0]);
            let root = Root::at(&world.path("etc-story"));
            let dir = root.join("etc/ssh/lucia-authorized-keys");
            let etc = root.join("etc");
            fs::create_dir_all(&etc).unwrap();
            let options = format!("mode=0755,{options}");
            mount(Some("tmpfs"), &etc, Some("tmpfs"), MsFlags::empty(), Some(options.as_str())).unwrap();
            fs::create_dir_all(&dir).unwrap();
            for part in ["", "etc", "etc/ssh", "etc/ssh/lucia-authorized-keys"] {
                fs::set_permissions(root.join(part), fs::Permissions::from_mode(0o755)).unwrap();
            }
            let local = lucia_agent::keys::passwd::LocalAccounts::default();
            let bring = |accounts: &[&str]| -> KeySyncReport {
                let (files, ordered) = (KeyFiles::open(&root).unwrap(), crate::faults::ordered_keys(accounts));
                let mut brought = files.sync(&ordered, None, Some(&local), true).unwrap();
                for account in std::mem::take(&mut brought.new) {
                    files.write_account_file(&account, &ordered.lines_at(&account, None), &mut brought);
                }
                brought
            };
            assert!(bring(&["ada", "bob"]).dropped.is_empty());
            let ada = fs::read(dir.join("ada")).unwrap();
            let filler = if options.contains("inodes") { fill_inodes(&etc) } else { fill(&etc) };
            let brought = bring(&["ada", "bob", "carl"]);
            assert!(brought.dropped.iter().any(|dropped| dropped.account == "carl"), "{brought:?}");
            assert_eq!(fs::read(dir.join("ada")).unwrap(), ada);
            assert!(dir.join("bob").exists());
            bring(&["ada"]);
            assert!(!dir.join("bob").exists(), "a withdrawn key goes, room or none");
            free(&filler);
            assert!(bring(&["ada", "carl"]).dropped.is_empty());
            assert!(dir.join("carl").exists());
        });
    }
}

/// What a fault plan observed.
#[derive(Debug, Default)]
struct Failures {
    failed: Option<(&'static str, PathBuf)>,
    /// Syncs of the same file by the same program after the failed one.
    again: usize,
}

/// The `nth` sync of one program fails once. The program must not retry it and assume success: it exits or stops
/// writing, is restarted as systemd would, and continues from what is really on disk.
async fn renew_with_failing_sync(faulty: Program, nth: usize) -> bool {
    let world = World::new(SEEDS[nth % SEEDS.len()]);
    world.admit_by_journal();
    let mut machine = Machine::new(&world, 1);
    machine.join().await;
    machine.run(2 * MINUTE).await;
    world.sleep_through(DAY).await;
    let leaf = machine.certificate_pem();
    let seen = Arc::new(Mutex::new(Failures::default()));
    let (noted, dir) = (Arc::clone(&seen), world.path(""));
    let deaths = world.deaths();
    let mut left = nth;
    let plan = decide_with(&world.path(""), move |step, path| {
        let (program, name) = classify_step(step, path.strip_prefix(&dir).unwrap());
        // Status files are only informational.
        if program != faulty
            || !(step.ends_with("sync") || step == "database/commit")
            || name.contains("status.json")
            || deaths.is_untracked()
        {
            return StepFate::Live;
        }
        let mut seen = noted.lock().unwrap();
        if let Some((failed, at)) = &seen.failed {
            seen.again += usize::from(*failed == step && at == path && program != Program::Worker);
            return StepFate::Live;
        }
        if left > 0 {
            left -= 1;
            return StepFate::Live;
        }
        seen.failed = Some((step, path.to_owned()));
        StepFate::Fail(nix::libc::EIO)
    });
    // The operator makes a change too, so that the controller has to write its journal.
    let controller = world.controller();
    let _ = controller.enrollment.open_discovery_window(Minutes::new(30).unwrap(), &EventActor::Operator(0));
    machine.run(HOUR / 3).await;
    let failed = seen.lock().unwrap().failed.clone();
    let what = format!("{faulty:?}, sync {nth}: {failed:?}");
    if faulty == Program::Controller && !controller.journal.is_writable() {
        assert_eq!(seen.lock().unwrap().again, 0, "{what}");
        // `serve` would exit by itself here: see `controller_exits_when_a_commit_result_is_unknown`.
        drop(controller);
        world.restart_controller().await;
    }
    drop(plan);
    machine.run_until(3 * HOUR, |machine| machine.certificate_pem() != leaf).await;
    machine.run(2 * MINUTE).await;
    assert_eq!(machine.status().doing, AgentPhase::Heartbeating, "{what}");
    assert!(!machine.status().frozen && issued_count(&world) == 2, "{what}: {} certificates", issued_count(&world));
    assert!(machine.exits.len() <= 1, "{what}: {:?}", machine.exits);
    world.controller().enrollment.open_discovery_window(Minutes::new(30).unwrap(), &EventActor::Operator(0)).unwrap();
    failed.is_some()
}

#[tokio::test(start_paused = true)]
async fn failed_sync_is_never_treated_as_success() {
    for faulty in [Program::Agent, Program::Controller, Program::Worker] {
        let mut nth = 0;
        // Later syncs are of heartbeat records, which are all alike.
        while nth < 12 && renew_with_failing_sync(faulty, nth).await {
            nth += 1;
        }
        assert!(nth >= 3, "{faulty:?}: {nth} syncs only");
    }
}

/// One of the three programs cannot write for an hour, as after a read-only remount.
#[tokio::test(start_paused = true)]
async fn read_only_disk_loses_no_heartbeat_and_recovers() {
    for faulty in [Program::Agent, Program::Controller, Program::Worker] {
        let world = World::new(SEEDS[1]);
        world.admit_by_journal();
        let mut machine = Machine::new(&world, 1);
        machine.join().await;
        machine.run(2 * MINUTE).await;
        world.sleep_through(DAY).await;
        world.disable_network_faults();
        let (leaf, key) = (machine.certificate_pem(), machine.file("node.key"));
        let (dir, deaths) = (world.path(""), world.deaths());
        let plan = decide_with(&world.path(""), move |step, path| {
            let (program, _) = classify_step(step, path.strip_prefix(&dir).unwrap());
            let writes = ["create", "write", "unlink", "make", "sign"].iter().any(|end| step.ends_with(end));
            if program == faulty && writes && !deaths.is_untracked() {
                StepFate::Fail(nix::libc::EROFS)
            } else {
                StepFate::Live
            }
        });
        world.forget_seen();
        machine.run(HOUR).await;
        let heartbeats = machine.status().heartbeats;
        // A worker that cannot write exits and is restarted; the others keep running.
        assert!(heartbeats > 100, "{faulty:?}: {heartbeats} heartbeats in an hour");
        assert!(machine.certificate_pem() == leaf && issued_count(&world) <= 2, "{faulty:?}");
        drop(plan);
        if faulty == Program::Controller && !world.controller().journal.is_writable() {
            world.restart_controller().await;
        }
        machine.run_until(3 * HOUR, |machine| machine.certificate_pem() != leaf).await;
        machine.run(2 * MINUTE).await;
        assert_eq!((machine.status().doing, machine.file("node.key")), (AgentPhase::Heartbeating, key), "{faulty:?}");
        assert_eq!(issued_count(&world), 2, "{faulty:?}");
    }
}

/// `serve` exits with an error when a journal sync fails, so that systemd restarts it on
/// intact state.
#[tokio::test]
async fn controller_exits_when_a_commit_result_is_unknown() {
    use lucia_controller::app::{App, AppError};
    use lucia_controller::http::Timeouts;
    use lucia_daemon::notify::Notifier;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    let scratch = lucia_tests::programs::Scratch::new("faults-doubt").unwrap();
    let dir = scratch.path();
    fs::set_permissions(dir, fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(dir.join("root.pem"), lucia_proto::test_support::TestCa::new(crate::world::START).root_pem()).unwrap();
    let text = format!(
        "listen = \"127.0.0.1:0\"\nnames = [\"controller.test\"]\nstate-dir = {:?}\nroot-file = {:?}\nsocket = {:?}\n\
         group = \"{}\"\nworker-user = \"{}\"\n",
        dir.join("controller"),
        dir.join("root.pem"),
        dir.join("controller.sock"),
        nix::unistd::Gid::effective(),
        nix::unistd::Uid::effective(),
    );
    let config = lucia_controller::config::Config::parse(&text).unwrap();
    let clock = || Arc::new(lucia_daemon::clock::SystemClock);
    let app = App::open(&config, clock(), Timeouts::default()).await.unwrap();
    let _plan =
        lucia_durable::crash_point::fail_at(&dir.join("controller/store"), "database/commit", 0, nix::libc::EIO);
    let ask = async {
        let mut socket = tokio::net::UnixStream::connect(dir.join("controller.sock")).await.unwrap();
        let body = "{\"minutes\":5}";
        let head = format!(
            "POST /api/host/onboarding/window HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-type: \
             application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        socket.write_all(head.as_bytes()).await.unwrap();
        let mut response = String::new();
        let _ = socket.read_to_string(&mut response).await;
        response
    };
    let notify = Notifier::from_environment();
    let both = async { tokio::join!(app.serve(&notify, std::future::pending()), ask) };
    let (ended, response) = tokio::time::timeout(MINUTE, both).await.expect("serve ends by itself");
    assert!(matches!(ended, Err(AppError::WritingStopped(_))), "{ended:?}");
    assert!(response.contains("persistence_failed"), "{response}");
    drop(App::open(&config, clock(), Timeouts::default()).await.unwrap());
}
