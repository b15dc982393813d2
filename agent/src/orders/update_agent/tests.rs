use lucia_proto::base::digest::Digest;

use super::*;
use crate::host::scratch::Scratch;
use crate::release::history::{TrialOutcome, Verdict};
use crate::systemd::fake::{FakeRunner, ScriptedResult};

const NOW: UnixTime = UnixTime::from_secs(1_795_982_400);

fn build(version: &str, change: impl FnOnce(&mut Manifest)) -> Release {
    let release = release::describe_own_program(version.into(), version).unwrap();
    let mut manifest = release.manifest().clone();
    change(&mut manifest);
    Release::new(version.into(), serde_json::to_vec(&manifest).unwrap()).unwrap()
}

fn order_for(release: &Release) -> UpdateAgent {
    let Manifest { version, id, .. } = release.manifest().clone();
    let architecture = release::architecture().parse().unwrap();
    let archive = ReleaseArchive { architecture, release_id: id, size: 1, sha256: Digest::of(b"") };
    UpdateAgent { version, archives: [archive].into_iter().collect(), downgrade: false }
}

/// A node that runs 0.5.0.
fn node() -> Scratch {
    let (scratch, first) = (Scratch::new(), build("0.5.0", |_| ()));
    scratch.put("usr/lib/lucia/package/release.json", &String::from_utf8_lossy(first.manifest_json()));
    let mut store = ReleaseStore::lock(&scratch.root()).unwrap();
    store.add(&first).unwrap();
    store.switch_to(first.manifest(), Supervision::NotJoined, None, NOW).unwrap();
    scratch
}

/// Installs a release whose check exits with this code and prints this text.
async fn try_install(
    node: &Scratch,
    order: &UpdateAgent,
    release: &Release,
    (code, printed): (i32, &'static str),
    issued_at: UnixTime,
) -> Result<(), String> {
    let cause = TrialCause { order_issued_at: Some(issued_at), job_unit: None, was_online: true };
    let runner = FakeRunner::new(move |_| ScriptedResult::Exit(code, printed));
    install(order, release, cause, &node.root(), &runner, async || Ok(())).await.map_err(|error| error_chain(&*error))
}

#[tokio::test]
async fn release_that_is_not_as_ordered_leaves_nothing() {
    let (node, good) = (node(), build("0.6.0", |_| ()));
    let order = order_for(&good);
    let other_version = UpdateAgent { version: "0.6.1".parse().unwrap(), ..order.clone() };
    let mut foreign = order.archives[0].clone();
    foreign.architecture = "mips".parse().unwrap();
    let foreign = UpdateAgent { archives: [foreign].into_iter().collect(), ..order.clone() };
    for (order, release, check, why) in [
        (&order, build("0.6.1", |_| ()), (0, "0.6.0"), "release id does not match"),
        (&other_version, good.clone(), (0, "0.6.0"), "version does not match"),
        (
            &order,
            build("0.6.0", |it| it.architecture = "mips".parse().ok()),
            (0, "0.6.0"),
            "architecture does not match",
        ),
        (&foreign, good.clone(), (0, "0.6.0"), "no archive for"),
        (&order, build("0.6.0", |it| it.oldest_package = "0.5.1".parse().ok()), (0, "0.6.0"), "apt install"),
        (&order, good.clone(), (1, "0.6.0"), "failed its check"),
        (&order, good.clone(), (0, "0.5.9"), "version 0.5.9"),
    ] {
        let error = try_install(&node, order, &release, check, NOW).await.unwrap_err();
        assert!(error.contains(why), "{error}");
        let count = |dir| std::fs::read_dir(node.root().join(RELEASES_HOME).join(dir)).unwrap().count();
        assert_eq!([count(""), count("releases")], [3, 1], "{why}");
    }
    try_install(&node, &order, &good, (0, "0.6.0\n"), NOW).await.unwrap();
    assert_eq!(release::read_manifest(&node.root(), CURRENT).as_ref(), Some(good.manifest()));
}

#[tokio::test]
async fn order_withdrawn_after_its_download_installs_nothing() {
    // With the first, the program's check would fail, so the error shows that it did not run.
    for (rechecks_passed, exit_code) in [(0, 1), (1, 0)] {
        let (node, release) = (node(), build("0.6.0", |_| ()));
        let cause = TrialCause { order_issued_at: Some(NOW), job_unit: None, was_online: true };
        let (runner, mut left) =
            (FakeRunner::new(move |_| ScriptedResult::Exit(exit_code, "0.6.0")), 0..rechecks_passed);
        let recheck = async || left.next().map(drop).ok_or_else(|| Failure::new("withdrawn"));
        let error = install(&order_for(&release), &release, cause, &node.root(), &runner, recheck).await.unwrap_err();
        assert_eq!(error_chain(&*error), "withdrawn");
        assert_eq!(std::fs::read_dir(node.root().join(RELEASES_HOME).join("releases")).unwrap().count(), 1);
    }
}

#[tokio::test]
async fn node_goes_back_only_on_a_new_order_for_that() {
    let node = node();
    let (older, rebuilt) = (build("0.4.9", |_| ()), build("0.5.0+b1", |_| ()));
    let downgrade = UpdateAgent { downgrade: true, ..order_for(&older) };
    let refusal = async |order: &UpdateAgent, at| try_install(&node, order, &older, (0, "0.4.9"), at).await.err();
    assert!(refusal(&order_for(&older), NOW).await.unwrap().contains("--downgrade"));

    try_install(&node, &order_for(&rebuilt), &rebuilt, (0, "0.5.0+b1"), NOW).await.unwrap();
    assert!(refusal(&downgrade, NOW).await.unwrap().contains("on trial"));
    let verdict = Verdict { outcome: TrialOutcome::RolledBack, at: NOW, after_seconds: None, reason: None };
    ReleaseStore::lock(&node.root()).unwrap().end_trial(verdict).unwrap();
    assert!(refusal(&downgrade, NOW.minus(Duration::from_secs(1))).await.unwrap().contains("a later update"));
    assert_eq!(refusal(&downgrade, NOW).await, None);
}
