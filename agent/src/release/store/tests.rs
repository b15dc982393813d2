use lucia_durable::crash_point::crash_at;

use super::*;
use crate::host::scratch::Scratch;
use crate::release::{describe_own_program, has_watcher_link};

const NOW: UnixTime = UnixTime::from_secs(1_795_982_400);

fn adopt_with(scratch: &Scratch, program: &str, version: &str, supervision: Supervision) -> Result<Adoption, Failure> {
    let release = describe_own_program(program.into(), version).unwrap();
    scratch.put("usr/lib/lucia/package/lucia-node-agent", program);
    scratch.put("usr/lib/lucia/package/release.json", &String::from_utf8_lossy(release.manifest_json()));
    adopt_as_it_is(scratch, supervision)
}

fn adopt_as_it_is(scratch: &Scratch, supervision: Supervision) -> Result<Adoption, Failure> {
    let package = scratch.root().join("usr/lib/lucia/package");
    ReleaseStore::lock(&scratch.root())?.adopt_unless_older(&package, supervision, None, NOW)
}

fn adopt_package(scratch: &Scratch, program: &str, version: &str) -> Result<Adoption, Failure> {
    adopt_with(scratch, program, version, Supervision::NotJoined)
}

fn on_trial() -> Supervision {
    Supervision::Trial(TrialCause { order_issued_at: None, job_unit: None, was_online: true })
}

/// What the watcher does to the directory, once it has decided.
fn decide(scratch: &Scratch, outcome: TrialOutcome) -> Result<(), Failure> {
    let mut store = ReleaseStore::lock(&scratch.root())?;
    store.count_watcher_start()?;
    store.end_trial(Verdict { outcome, at: NOW, after_seconds: None, reason: None })?;
    store.remove_watcher_link()
}

fn linked_program(scratch: &Scratch, link: &str) -> String {
    fs::read_to_string(scratch.root().join("usr/lib/lucia").join(link).join(PROGRAM)).unwrap()
}

fn count_entries(scratch: &Scratch, dir: &str) -> usize {
    fs::read_dir(scratch.root().join(dir)).unwrap().count()
}

#[test]
fn highest_number_wins_and_two_releases_remain() {
    let scratch = Scratch::new();
    adopt_package(&scratch, "a", "0.9.0").unwrap();
    for (program, version, current, former) in [
        ("b", "0.10.0", "b", "a"),
        ("b", "0.10.0", "b", "a"),
        ("older", "0.9.999", "b", "a"),
        ("rebuilt", "0.10.0+b1", "rebuilt", "b"),
        ("c", "1.0.0", "c", "rebuilt"),
    ] {
        let adoption = adopt_package(&scratch, program, version).unwrap();
        assert_eq!(matches!(adoption, Adoption::Current(_)), program == current);
        assert_eq!([linked_program(&scratch, CURRENT), linked_program(&scratch, FORMER)], [current, former]);
        assert_eq!(count_entries(&scratch, "usr/lib/lucia/releases"), 2);
    }
    fs::remove_file(scratch.root().agent_binary()).unwrap();
    adopt_package(&scratch, "older", "0.1.0").unwrap();
    assert_eq!(linked_program(&scratch, CURRENT), "older");
}

#[test]
fn a_damaged_package_changes_nothing() {
    let scratch = Scratch::new();
    adopt_package(&scratch, "a", "0.2.0").unwrap();
    scratch.put("usr/lib/lucia/package/lucia-node-agent", "torn");
    assert!(adopt_as_it_is(&scratch, Supervision::NotJoined).is_err());
    assert_eq!(linked_program(&scratch, CURRENT), "a");
    for version in ["", "1.2", "1.1000.0", "1:2.3.4"] {
        assert!(describe_own_program(b"a".into(), version).is_err(), "{version}");
    }
}

#[test]
fn a_newer_staged_agent_becomes_a_release_and_stays() {
    let scratch = Scratch::new();
    let target = InstallTarget::open(scratch.root().path()).unwrap();
    write_release(&target, "usr/lib/lucia/agent", &describe_own_program(b"staged".into(), "0.3.0").unwrap()).unwrap();
    assert!(!has_linked_agent(&target).unwrap());
    assert!(matches!(adopt_package(&scratch, "a", "0.2.0").unwrap(), Adoption::Superseded { .. }));
    assert!(has_linked_agent(&target).unwrap());
    assert_eq!(linked_program(&scratch, CURRENT), "staged");
}

#[test]
fn crash_at_any_step_leaves_a_complete_agent() {
    // From a plain directory, so that the walk passes through the exchange and then the ordinary switch.
    for step in 0.. {
        let scratch = Scratch::new();
        scratch.put("usr/lib/lucia/agent/lucia-node-agent", "old");
        let armed = crash_at(scratch.root().path(), step);
        let adopted = adopt_package(&scratch, "new", "0.3.0");
        assert_eq!(adopted.is_err(), armed.crashed().is_some());
        drop(armed);
        assert!(["old", "new"].contains(&linked_program(&scratch, CURRENT).as_str()), "step {step}");
        adopt_package(&scratch, "new", "0.3.0").unwrap();
        assert_eq!(
            [linked_program(&scratch, CURRENT), linked_program(&scratch, FORMER)],
            ["new", "old"],
            "step {step}"
        );
        assert_eq!(count_entries(&scratch, "usr/lib/lucia"), 4, "step {step} left something behind");
        if adopted.is_ok() {
            assert!(step > 30);
            break;
        }
    }
}

#[test]
fn former_is_always_a_confirmed_release() {
    use TrialOutcome::{Confirmed, RolledBack};
    let scratch = Scratch::new();
    adopt_package(&scratch, "a", "1.0.0").unwrap();
    for (program, supervision, verdict, current, former) in [
        ("bad", on_trial(), Some(RolledBack), "a", "a"),
        ("worse", on_trial(), Some(RolledBack), "a", "a"),
        ("b", on_trial(), Some(Confirmed), "b", "a"),
        ("undecided", on_trial(), None, "undecided", "b"),
        ("undecided", on_trial(), None, "undecided", "b"),
        ("next", on_trial(), Some(RolledBack), "b", "b"),
        ("unwatched", Supervision::Disabled, None, "unwatched", "b"),
        ("also unwatched", Supervision::Disabled, None, "also unwatched", "b"),
        ("bad", on_trial(), Some(Confirmed), "bad", "b"),
        ("c", on_trial(), Some(Confirmed), "c", "bad"),
    ] {
        adopt_with(&scratch, program, "1.0.0", supervision.clone()).unwrap();
        if supervision == on_trial() {
            assert_eq!(linked_program(&scratch, WATCHER), linked_program(&scratch, FORMER));
        }
        verdict.inspect(|outcome| decide(&scratch, *outcome).unwrap());
        assert_eq!([linked_program(&scratch, CURRENT), linked_program(&scratch, FORMER)], [current, former]);
        assert!(count_entries(&scratch, "usr/lib/lucia/releases") <= 2);
    }
}

#[test]
fn crash_at_any_step_of_a_trial_loses_no_release() {
    for outcome in [TrialOutcome::Confirmed, TrialOutcome::RolledBack] {
        for step in 0.. {
            let scratch = Scratch::new();
            adopt_package(&scratch, "old", "1.0.0").unwrap();
            let armed = crash_at(scratch.root().path(), step);
            let ended = adopt_with(&scratch, "new", "1.0.1", on_trial()).and_then(|_| decide(&scratch, outcome));
            drop(armed);
            let history = History::read(&scratch.root()).unwrap();
            let is_confirmed = history.trials.last().and_then(Trial::outcome) == Some(TrialOutcome::Confirmed);
            let is_watched = history.open_trial().is_some() && has_watcher_link(&scratch.root());
            assert!(linked_program(&scratch, CURRENT) == "old" || is_confirmed || is_watched, "step {step}");
            assert_eq!(history.open_trial().is_some(), is_watched, "step {step}");

            decide(&scratch, TrialOutcome::RolledBack).unwrap();
            assert_eq!(linked_program(&scratch, CURRENT), if is_confirmed { "new" } else { "old" }, "step {step}");
            assert_eq!(count_entries(&scratch, "usr/lib/lucia/releases"), if is_confirmed { 2 } else { 1 });
            if ended.is_ok() {
                assert!(step > 30);
                break;
            }
        }
    }
}

#[test]
fn crash_before_the_switch_leaves_the_cleanup_to_the_watcher() {
    let new = describe_own_program(b"new".into(), "1.0.1").unwrap();
    for step in 0.. {
        let scratch = Scratch::new();
        adopt_package(&scratch, "old", "1.0.0").unwrap();
        let armed = crash_at(scratch.root().path(), step);
        let added = ReleaseStore::lock(&scratch.root()).and_then(|store| store.add_for_check(&new));
        drop(armed);
        if has_watcher_link(&scratch.root()) {
            assert_eq!(linked_program(&scratch, WATCHER), "old");
            assert!(!crate::release::is_past_switch(&scratch.root()));
            decide(&scratch, TrialOutcome::RolledBack).unwrap();
        }
        assert_eq!(count_entries(&scratch, "usr/lib/lucia/releases"), 1, "step {step}");
        if added.is_ok() {
            break;
        }
    }
}

#[test]
fn rollback_frees_its_release_before_it_needs_space() {
    let scratch = Scratch::new();
    adopt_package(&scratch, "old", "1.0.0").unwrap();
    adopt_with(&scratch, "new", "1.0.1", on_trial()).unwrap();
    let mut store = ReleaseStore::lock(&scratch.root()).unwrap();
    let file = scratch.root().join(RELEASES_HOME).join(history::FILE);
    fs::remove_file(&file).and_then(|()| fs::create_dir_all(file.join("unwritable"))).unwrap();
    let verdict = Verdict { outcome: TrialOutcome::RolledBack, at: NOW, after_seconds: None, reason: None };
    assert!(store.end_trial(verdict).is_err());
    assert_eq!(
        (linked_program(&scratch, CURRENT).as_str(), count_entries(&scratch, "usr/lib/lucia/releases")),
        ("old", 1)
    );
}

#[test]
fn release_watches_itself_after_one_without_a_watcher() {
    let scratch = Scratch::new();
    scratch.put("usr/lib/lucia/agent/lucia-node-agent", "old");
    adopt_with(&scratch, "new", "0.4.0", on_trial()).unwrap();
    assert_eq!([linked_program(&scratch, WATCHER), linked_program(&scratch, FORMER)], ["new", "old"]);
}

#[test]
fn heartbeat_confirms_a_release_that_had_no_trial() {
    for (last_heartbeat, former) in [(NOW, "a"), (NOW.plus(Duration::from_secs(1)), "unwatched")] {
        let (scratch, next) = (Scratch::new(), describe_own_program(b"next".into(), "1.0.0").unwrap());
        adopt_package(&scratch, "a", "1.0.0").unwrap();
        adopt_with(&scratch, "unwatched", "1.0.0", Supervision::Disabled).unwrap();
        let mut store = ReleaseStore::lock(&scratch.root()).unwrap();
        store.add(&next).unwrap();
        store.switch_to(next.manifest(), on_trial(), Some(last_heartbeat), NOW).unwrap();
        assert_eq!(linked_program(&scratch, FORMER), former);
    }
}
