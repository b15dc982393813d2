//! The installer subcommands: the guard's conditions, the single grant, and a hostile target.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use lucia_daemon::backoff::Backoff;
use lucia_daemon::failure::Failure;
use lucia_proto::base::code::Code;
use lucia_proto::base::json as strict;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::inventory::HardwareInventory;
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::node::report::{GrantRequest, Progress};
use lucia_proto::test_support::{TestCa, TestNode, key};

use super::guard::GuardRefusal;
use super::stage::{StageError, StageInputs};
use super::*;
use crate::client::config::{Config, TrustConfig};
use crate::client::fake::{FakeController, FakeReply, START, SeenCall, TestClock, with_challenges};
use crate::host::scratch::Scratch;
use crate::host::state::StateFile;
use crate::host::target::{InstallTarget, TargetError};
use crate::identity::key_file::KeyFile;
use crate::install::wait::WaitError;
use crate::owners::policy;

const BOOT: &str = "33333333-3333-4333-8333-333333333333";

fn start() -> UnixTime {
    UnixTime::from_secs(START)
}

fn boot() -> BootId {
    BOOT.parse().unwrap()
}

fn node() -> TestNode {
    TestNode::new(7)
}

fn grant() -> Grant {
    Grant {
        task_id: node().task_id,
        node_id: node().node_id,
        request_id: RequestId::from_random([5; 16]),
        hostname: node().hostname,
        disk_id: Some("wwn-1".parse().unwrap()),
        inventory_revision: 2,
        expires_at: start().plus(Duration::from_secs(900)),
        progress_expires_at: start().plus(Duration::from_secs(7200)),
    }
}

fn granted_installation() -> Installation {
    let grant = grant();
    Installation {
        task_id: grant.task_id.clone(),
        request_id: grant.request_id.clone(),
        boot_id: boot(),
        grant: Some(grant),
    }
}

fn machine_state(phase: MachinePhase) -> MachineState {
    MachineState {
        node_id: node().node_id,
        phase,
        verification_code: node().fingerprint.verification_code(),
        inventory_revision: 2,
        expires_at: start().plus(Duration::from_secs(1800)),
        hostname: Some(node().hostname),
        task_id: Some(node().task_id),
        message: None,
    }
}

fn inventory(disk: &str) -> HardwareInventory {
    let text = format!(
        r#"{{"architecture":"x86_64","bootMode":"Uefi","logicalCpuCount":2,"memoryBytes":1024,
        "interfaces":[{{"name":"eth0","macAddress":"52:54:00:12:34:56","addresses":[]}}],"disks":[{disk}]}}"#
    );
    strict::from_str(&text, 1 << 16, 24).unwrap()
}

const DISK: &str = r#"{"id":"wwn-1","path":"/dev/sda","sizeBytes":1,"isRemovable":false,"isReadOnly":false}"#;

#[test]
fn guard_passes_only_when_all_conditions_hold() {
    let now = start();
    let later = |secs| now.plus(Duration::from_secs(secs));
    let judge = |stored: Option<&Installation>, boot: &BootId, disk: &str, machine: &MachineState, now| {
        guard::check_may_erase(false, stored, boot, &inventory(disk), machine, now)
            .map(|_| ())
            .map_err(|refusal| refusal.exit_code())
    };
    let (good, approved) = (granted_installation(), machine_state(MachinePhase::Approved));
    assert_eq!(judge(Some(&good), &boot(), DISK, &approved, now), Ok(()));
    assert_eq!(judge(Some(&good), &boot(), DISK, &approved, later(900)), Ok(()));
    assert_eq!(judge(None, &boot(), DISK, &approved, now), Err(20));
    // A running system is never erased, whatever was granted. Nothing is erased if the grant names no disk.
    let runs = guard::check_may_erase(true, Some(&good), &boot(), &inventory(DISK), &approved, now);
    assert_eq!(runs.map_err(|refusal| refusal.exit_code()), Err(25));
    let mut joins = granted_installation();
    joins.grant.as_mut().unwrap().disk_id = None;
    assert_eq!(judge(Some(&joins), &boot(), DISK, &approved, now), Err(25));
    assert_eq!(
        judge(Some(&Installation { grant: None, ..granted_installation() }), &boot(), DISK, &approved, now),
        Err(20)
    );
    assert_eq!(judge(Some(&good), &boot(), DISK, &approved, later(901)), Err(21));
    let other = "44444444-4444-4444-8444-444444444444".parse().unwrap();
    assert_eq!(judge(Some(&good), &other, DISK, &approved, now), Err(22));
    for disk in [
        DISK.replace("wwn-1", "wwn-2"),
        DISK.replace(r#""isRemovable":false"#, r#""isRemovable":true"#),
        DISK.replace(r#""isReadOnly":false"#, r#""isReadOnly":true"#),
        String::new(),
    ] {
        assert_eq!(judge(Some(&good), &boot(), &disk, &approved, now), Err(23), "{disk}");
    }
    for phase in MachinePhase::ALL {
        let want = if matches!(phase, MachinePhase::Approved | MachinePhase::Installing) { Ok(()) } else { Err(24) };
        assert_eq!(judge(Some(&good), &boot(), DISK, &machine_state(phase), now), want, "{phase:?}");
    }
    // An installation that began in time may continue until its deadline.
    assert_eq!(judge(Some(&good), &boot(), DISK, &machine_state(MachinePhase::Installing), later(7200)), Ok(()));
    assert_eq!(judge(Some(&good), &boot(), DISK, &machine_state(MachinePhase::Installing), later(7201)), Err(21));
    let changed = MachineState { inventory_revision: 3, ..approved.clone() };
    assert_eq!(judge(Some(&good), &boot(), DISK, &changed, now), Err(24));
    let other = MachineState { node_id: TestNode::new(8).node_id, ..approved.clone() };
    assert_eq!(judge(Some(&good), &boot(), DISK, &other, now), Err(24));
    let other = MachineState { task_id: None, ..approved };
    assert_eq!(judge(Some(&good), &boot(), DISK, &other, now), Err(24));
    let texts = [GuardRefusal::NoGrant.to_string(), GuardRefusal::OtherBoot.to_string()];
    assert_ne!(texts[0], texts[1]);
}

fn json_reply<T: Serialize>(value: &T) -> FakeReply {
    FakeReply::Ok(strict::to_string(value).unwrap())
}

/// A controller that approves on the second poll, issues one grant and counts request ids.
fn approving_controller(
    lose_first_grant: bool,
    requests: Rc<RefCell<Vec<RequestId>>>,
) -> impl FnMut(&SeenCall) -> FakeReply + 'static {
    let polls = Cell::new(0);
    with_challenges(move |seen| match seen.call {
        Endpoint::MachineState => {
            polls.set(polls.get() + 1);
            json_reply(&machine_state(if polls.get() < 3 { MachinePhase::Discovered } else { MachinePhase::Approved }))
        }
        Endpoint::Installation => json_reply(&api_installation(requests.borrow().is_empty())),
        Endpoint::Grant => {
            let request: GrantRequest = strict::from_str(&seen.report, 1 << 16, 24).unwrap();
            requests.borrow_mut().push(request.request_id.clone());
            if lose_first_grant && requests.borrow().len() == 1 {
                return FakeReply::Lost;
            }
            json_reply(&Grant { request_id: request.request_id, ..grant() })
        }
        call => panic!("{call:?} was not scripted"),
    })
}

fn api_installation(can_request: bool) -> lucia_proto::node::first_contact::Installation {
    let grant = grant();
    lucia_proto::node::first_contact::Installation {
        node_id: grant.node_id,
        inventory_revision: grant.inventory_revision,
        task_id: grant.task_id,
        authority_expires_at: grant.expires_at,
        can_request_installation_grant: can_request,
        hostname: grant.hostname,
        disk_id: grant.disk_id,
    }
}

#[tokio::test(start_paused = true)]
async fn lost_grant_is_requested_again_with_same_id() {
    for lose in [false, true] {
        let scratch = Scratch::new();
        let requests = Rc::new(RefCell::new(Vec::new()));
        let fake = FakeController::new(&Arc::new(key(7)), approving_controller(lose, Rc::clone(&requests)));
        let mut client = fake.client(&TestClock::at(start()));
        let state = StateDir::lock(&scratch.root(), "test").unwrap();
        let mut lines = Vec::new();
        let mut backoff = Backoff::new(1);
        let granted =
            wait::wait_for_grant(&mut client, &state, &boot(), &mut backoff, |line| lines.push(line.to_owned())).await;
        let granted = granted.unwrap();
        assert_eq!(requests.borrow().len(), if lose { 2 } else { 1 });
        assert!(requests.borrow().iter().all(|id| *id == granted.request_id));
        assert_eq!(lines.len(), if lose { 2 } else { 1 }, "{lines:?}");
        // A second run finds the grant and does not request another.
        let again = wait::wait_for_grant(&mut client, &state, &boot(), &mut backoff, |_| ()).await.unwrap();
        assert_eq!((again, requests.borrow().len()), (granted, if lose { 2 } else { 1 }));
        assert_eq!(Installation::read(&state).unwrap().unwrap().boot_id, boot());
    }
}

type ReplyFactory = fn() -> FakeReply;

#[tokio::test(start_paused = true)]
async fn permanent_failure_ends_the_wait() {
    let cases: Vec<(&str, ReplyFactory)> = vec![
        ("rejected", || json_reply(&machine_state(MachinePhase::Rejected))),
        ("failed", || json_reply(&machine_state(MachinePhase::Failed))),
        ("managed", || json_reply(&machine_state(MachinePhase::Managed))),
        ("unknown", || FakeReply::Refuse(Code::NodeIdentityInvalid)),
        ("over", || {
            json_reply(&MachineState {
                expires_at: start().minus(Duration::from_secs(1)),
                ..machine_state(MachinePhase::Discovered)
            })
        }),
    ];
    for (name, reply) in cases {
        let scratch = Scratch::new();
        let fake = FakeController::new(&Arc::new(key(7)), with_challenges(move |_| reply()));
        let mut client = fake.client(&TestClock::at(start()));
        let state = StateDir::lock(&scratch.root(), "test").unwrap();
        let mut backoff = Backoff::new(1);
        let ended = wait::wait_for_grant(&mut client, &state, &boot(), &mut backoff, |_| ()).await;
        assert!(ended.is_err(), "{name}");
        assert!(!state.exists(StateFile::Installation).unwrap(), "{name}");
    }
}

/// Waits with the given stored state, against a controller that has approved and whose grants are `given`.
async fn wait_with_stored(
    stored: Option<Installation>,
    given: impl Fn(GrantRequest) -> Grant + 'static,
) -> (Result<Grant, WaitError>, Option<Installation>) {
    let scratch = Scratch::new();
    let fake = FakeController::new(
        &Arc::new(key(7)),
        with_challenges(move |seen| match seen.call {
            Endpoint::MachineState => json_reply(&machine_state(MachinePhase::Approved)),
            Endpoint::Installation => json_reply(&api_installation(true)),
            _ => json_reply(&given(strict::from_str(&seen.report, 1 << 16, 24).unwrap())),
        }),
    );
    let mut client = fake.client(&TestClock::at(start()));
    let state = StateDir::lock(&scratch.root(), "test").unwrap();
    stored.iter().for_each(|stored| stored.write(&state).unwrap());
    let ended = wait::wait_for_grant(&mut client, &state, &boot(), &mut Backoff::new(1), |_| ()).await;
    (ended, Installation::read(&state).unwrap())
}

#[tokio::test(start_paused = true)]
async fn grant_that_differs_from_the_request_is_rejected() {
    type Change = fn(&mut Grant);
    let cases: [(&str, Change); 6] = [
        ("device", |grant| grant.node_id = TestNode::new(8).node_id),
        ("task", |grant| grant.task_id = TestNode::new(8).task_id),
        ("request", |grant| grant.request_id = RequestId::from_random([6; 16])),
        ("inventory", |grant| grant.inventory_revision = 3),
        ("disk", |grant| grant.disk_id = Some("wwn-2".parse().unwrap())),
        ("hostname", |grant| grant.hostname = TestNode::new(8).hostname),
    ];
    for (want, change) in cases {
        let (ended, stored) = wait_with_stored(None, move |request| {
            let mut grant = Grant { request_id: request.request_id, ..grant() };
            change(&mut grant);
            grant
        })
        .await;
        assert!(matches!(ended, Err(WaitError::Mismatch(field)) if field == want), "{want}: {ended:?}");
        assert_eq!(stored.unwrap().grant, None, "{want}");
    }
}

#[tokio::test(start_paused = true)]
async fn grant_from_another_boot_or_task_is_not_reused() {
    let other_boot =
        Installation { boot_id: "44444444-4444-4444-8444-444444444444".parse().unwrap(), ..granted_installation() };
    for stale in [other_boot, Installation { task_id: TestNode::new(8).task_id, ..granted_installation() }] {
        let given = |request: GrantRequest| Grant { request_id: request.request_id, ..grant() };
        let (ended, now_stored) = wait_with_stored(Some(stale.clone()), given).await;
        let granted = ended.unwrap();
        assert_ne!(granted.request_id, stale.request_id, "it was requested again");
        let now_stored = now_stored.unwrap();
        assert_eq!((now_stored.boot_id, now_stored.task_id, now_stored.grant), (boot(), node().task_id, Some(granted)));
    }
}

fn trust() -> TrustConfig {
    let text = "controller-url = \"https://10.0.0.1:8443\"\ncontroller-name = \"c.lucia\"\n";
    TrustConfig { config: Config::parse(text, Path::new("x")).unwrap(), root: TestCa::new(start()).root() }
}

/// Stages into `dir` with the node's key.
fn stage_into(dir: &Path) -> Result<crate::identity::installed::InstalledFacts, StageError> {
    let (trust, node, boot) = (trust(), node(), boot());
    let target = InstallTarget::open(dir).map_err(Failure::from)?;
    stage::write_agent_files(
        &target,
        &grant(),
        StageInputs { trust: &trust, key: &KeyFile::plain(&node.key).unwrap(), boot: &boot, program: b"the agent" },
    )
}

#[test]
fn proxy_and_its_ca_are_staged() {
    let scratch = Scratch::new();
    let (mut trust, node, boot) = (trust(), node(), boot());
    let proxy = "[proxy]\nurl = \"https://p:3128\"\nca-file = \"/media/ca.pem\"\n";
    trust.config = Config::parse(&format!("{}{proxy}", trust.config.to_text()), Path::new("x")).unwrap();
    trust.config.proxy.as_mut().unwrap().ca.as_mut().unwrap().pem = "the CA".to_owned();
    let dir = scratch.root().path().to_owned();
    let target = InstallTarget::open(&dir).unwrap();
    let staged =
        StageInputs { trust: &trust, key: &KeyFile::plain(&node.key).unwrap(), boot: &boot, program: b"the agent" };
    stage::write_agent_files(&target, &grant(), staged).unwrap();
    let files = snapshot_tree(&dir);
    assert_eq!(files["etc/lucia/proxy-ca.pem"], (0o644, b"the CA".to_vec()));
    let text = String::from_utf8(files["etc/lucia/agent.toml"].1.clone()).unwrap();
    let proxy = Config::parse(&text, Path::new("agent.toml")).unwrap().proxy.unwrap();
    assert_eq!(
        (proxy.url().as_str(), proxy.ca.unwrap().file.to_str()),
        ("https://p:3128", Some("/etc/lucia/proxy-ca.pem"))
    );
}

/// Returns the path, mode and content of everything in a directory. A symlink's content is its target.
fn snapshot_tree(dir: &Path) -> BTreeMap<String, (u32, Vec<u8>)> {
    let mut out = BTreeMap::new();
    let mut todo = vec![dir.to_owned()];
    while let Some(at) = todo.pop() {
        for entry in std::fs::read_dir(at).unwrap().map(Result::unwrap) {
            let (path, facts) = (entry.path(), entry.metadata().unwrap());
            let content = if facts.is_symlink() {
                std::fs::read_link(&path).unwrap().to_string_lossy().as_bytes().to_vec()
            } else if facts.is_dir() {
                todo.push(path.clone());
                Vec::new()
            } else {
                std::fs::read(&path).unwrap()
            };
            let name = path.strip_prefix(dir).unwrap().to_string_lossy().into_owned();
            out.insert(name, (facts.permissions().mode() & 0o7777, content));
        }
    }
    out
}

#[test]
fn staging_writes_every_file_and_is_idempotent() {
    let scratch = Scratch::new();
    scratch.put("etc/machine-id", "uninitialized\n");
    scratch.put("etc/hostname", "debian\n");
    let dir = scratch.root().path().to_owned();
    let facts = stage_into(&dir).unwrap();
    let first = snapshot_tree(&dir);
    let text = |path: &str| String::from_utf8(first[path].1.clone()).unwrap();
    assert_eq!(first["usr/lib/lucia/agent/lucia-node-agent"], (0o755, b"the agent".to_vec()));
    assert_eq!(text("usr/bin/lucia-node-agent"), "/usr/lib/lucia/agent/lucia-node-agent");
    assert_eq!(text("etc/hostname"), "n7\n");
    assert_eq!(text("etc/machine-id"), format!("{}\n", facts.machine_id));
    assert_eq!(
        text("etc/systemd/system/multi-user.target.wants/lucia-node-agent.service"),
        "/usr/lib/systemd/system/lucia-node-agent.service"
    );
    assert!(text("usr/lib/systemd/system/lucia-node-agent.service").contains("managed-run"));
    let tmpfiles = text("usr/lib/tmpfiles.d/lucia-node-agent.conf");
    assert!(tmpfiles.contains("/var/lib/lucia/agent 0700"));
    // If a node also hosts the controller, lucia-controller.conf sets that directory's owner.
    assert!(!tmpfiles.contains("d /run/lucia "));
    let config = Config::parse(&text("etc/lucia/agent.toml"), Path::new("agent.toml")).unwrap();
    assert_eq!(config.controller_address(), trust().config.controller_address());
    assert_eq!(text("etc/lucia/root.pem"), trust().root.pem());
    assert_eq!(first["var/lib/lucia/agent"].0, 0o700);
    for name in ["node.key", "installed.json"] {
        assert_eq!(first[&format!("var/lib/lucia/agent/{name}")].0, 0o600, "{name}");
    }
    assert_eq!(facts.install_boot_id, Some(boot()));
    // A second run gives the same files and the same machine id.
    assert_eq!(stage_into(&dir).unwrap(), facts);
    let without_lease = |mut tree: BTreeMap<String, (u32, Vec<u8>)>| {
        tree.remove("var/lib/lucia/agent/.lease");
        tree
    };
    assert_eq!(without_lease(snapshot_tree(&dir)), without_lease(first));
    // A disk with another node's key is not taken over.
    let other = TestNode::new(8);
    let (trust, boot) = (trust(), boot());
    let staged =
        StageInputs { trust: &trust, key: &KeyFile::plain(&other.key).unwrap(), boot: &boot, program: b"the agent" };
    let refused = stage::write_agent_files(&InstallTarget::open(&dir).unwrap(), &grant(), staged);
    assert!(matches!(refused, Err(StageError::OtherKey)), "{refused:?}");
}

#[test]
fn staging_installs_a_policy_but_never_replaces_one() {
    let strict = "ssh-key = \"forbid\"\n";
    for (existing, given, want) in [
        (None, None, Ok(policy::edit::default_text())),
        (None, Some(strict), Ok(strict.to_owned())),
        (Some(strict), None, Ok(strict.to_owned())),
        (Some(strict), Some(strict), Ok(strict.to_owned())),
        (Some(strict), Some("ssh-key = \"allow\"\n"), Err(strict.to_owned())),
    ] {
        let scratch = Scratch::new();
        if let Some(existing) = existing {
            scratch.put("etc/lucia/agent-policy.toml", existing);
        }
        let target = InstallTarget::open(scratch.root().path()).unwrap();
        let laid = stage::install_policy(&target, given);
        assert!(!matches!(laid, Err(ref error) if !matches!(error, StageError::OtherPolicy)), "{laid:?}");
        let text = std::fs::read_to_string(scratch.root().join("etc/lucia/agent-policy.toml")).unwrap();
        assert_eq!(laid.map(|()| text.clone()).map_err(|_| text), want, "{existing:?} {given:?}");
        if want.is_ok() {
            stage::install_policy(&target, given).unwrap();
        }
    }
}

#[test]
fn only_the_grant_of_this_boot_is_staged() {
    let scratch = Scratch::new();
    let state = StateDir::lock(&scratch.root(), "test").unwrap();
    assert!(matches!(stage::grant_for_boot(&state, &boot()), Err(StageError::NoGrant)));
    granted_installation().write(&state).unwrap();
    assert_eq!(stage::grant_for_boot(&state, &boot()).unwrap(), grant());
    let other = "44444444-4444-4444-8444-444444444444".parse().unwrap();
    assert!(matches!(stage::grant_for_boot(&state, &other), Err(StageError::OtherBoot)));
    Installation { grant: None, ..granted_installation() }.write(&state).unwrap();
    assert!(matches!(stage::grant_for_boot(&state, &boot()), Err(StageError::NoGrant)));
}

#[test]
fn symlink_in_target_is_refused_and_not_followed() {
    let places = [
        "usr",
        "usr/lib/lucia",
        "usr/lib/lucia/agent",
        "usr/lib/lucia/agent/lucia-node-agent",
        "usr/lib/systemd/system/lucia-node-agent.service",
        "usr/lib/tmpfiles.d",
        "etc",
        "etc/hostname",
        "etc/machine-id",
        "etc/lucia",
        "etc/lucia/root.pem",
        "etc/lucia/agent.toml",
        "etc/systemd/system/multi-user.target.wants",
        "var/lib",
        "var/lib/lucia/agent",
        "var/lib/lucia/agent/node.key",
    ];
    for place in places {
        let (scratch, outside) = (Scratch::new(), Scratch::new());
        outside.put("untouched", "yes");
        let path = scratch.root().join(place);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        if place == "var/lib/lucia/agent/node.key" {
            std::fs::set_permissions(path.parent().unwrap(), std::fs::Permissions::from_mode(0o700)).unwrap();
        }
        let before = snapshot_tree(outside.root().path());
        let is_file = place.contains('.') && !place.contains(".d") && !place.ends_with("wants")
            || ["lucia-node-agent", "hostname", "machine-id"].iter().any(|end| place.ends_with(end));
        let behind = if is_file { outside.root().join("untouched") } else { outside.root().path().to_owned() };
        symlink(behind, &path).unwrap();
        assert!(stage_into(scratch.root().path()).is_err(), "{place}");
        assert_eq!(snapshot_tree(outside.root().path()), before, "{place}");
        let installed = scratch.root().state().join("installed.json");
        assert!(!installed.exists() || place.starts_with("var"), "{place}: half a system looks whole");
    }
}

#[test]
fn the_target_is_another_absolute_directory() {
    let scratch = Scratch::new();
    let dir = scratch.root().path().to_owned();
    scratch.put("file", "");
    symlink(&dir, dir.join("link")).unwrap();
    let under = |name: &str| dir.join(name).to_string_lossy().into_owned();
    for bad in
        ["/", "//", "relative", "", "/nowhere/at/all", &under("file"), &under("link"), &under("../x"), "/proc/1/.."]
    {
        let refused = InstallTarget::open(Path::new(bad));
        assert!(matches!(refused, Err(TargetError::Root { .. })), "{bad:?}: {refused:?}");
    }
    assert!(InstallTarget::open(&dir).is_ok());
    std::fs::set_permissions(&dir, std::fs::Permissions::from_mode(0o777)).unwrap();
    assert!(matches!(InstallTarget::open(&dir), Err(TargetError::Dir(_))), "others can write there");
}

#[tokio::test(start_paused = true)]
async fn staging_reports_start_end_and_failure() {
    let phases = Rc::new(RefCell::new(Vec::new()));
    let run = async |dir: &Path, at: MachinePhase| {
        let reported = Rc::clone(&phases);
        reported.borrow_mut().clear();
        let fake = FakeController::new(
            &Arc::new(key(7)),
            with_challenges(move |seen| match seen.call {
                Endpoint::MachineState => json_reply(&machine_state(at)),
                Endpoint::Progress => {
                    let progress: Progress = strict::from_str(&seen.report, 1 << 16, 24).unwrap();
                    reported.borrow_mut().push(progress.phase);
                    FakeReply::Ok(r#"{"accepted":true}"#.into())
                }
                call => panic!("{call:?} was not scripted"),
            }),
        );
        let (trust, node, boot) = (trust(), node(), boot());
        let staged =
            StageInputs { trust: &trust, key: &KeyFile::plain(&node.key).unwrap(), boot: &boot, program: b"the agent" };
        let mut client = fake.client(&TestClock::at(start()));
        let target = InstallTarget::open(dir).unwrap();
        stage::stage_and_report(&mut client, &target, &grant(), staged).await.map(|_| ())
    };
    use MachinePhase::{Approved, AwaitingEnrollment, Failed, Installing, Managed};
    let scratch = Scratch::new();
    run(scratch.root().path(), Approved).await.unwrap();
    assert_eq!(*phases.borrow(), [Installing, AwaitingEnrollment]);
    run(scratch.root().path(), AwaitingEnrollment).await.unwrap();
    assert_eq!(*phases.borrow(), [AwaitingEnrollment]);
    assert!(matches!(run(scratch.root().path(), Managed).await, Err(StageError::Phase { .. })));
    assert!(phases.borrow().is_empty());
    let lying = Scratch::new();
    symlink("/tmp", lying.root().join("etc")).unwrap();
    assert!(run(lying.root().path(), Approved).await.is_err());
    assert_eq!(*phases.borrow(), [Installing, Failed]);
}
