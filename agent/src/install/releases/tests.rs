use lucia_durable::crash_point::crash_at;

use super::*;
use crate::host::scratch::Scratch;

fn adopt_package(scratch: &Scratch, program: &str, version: &str) -> Result<Adoption, Failure> {
    let release = Release::from_program(program.as_bytes(), version).unwrap();
    scratch.put("usr/lib/lucia/package/lucia-node-agent", program);
    scratch.put("usr/lib/lucia/package/release.json", &serde_json::to_string(&release).unwrap());
    adopt_unless_older(&scratch.root(), &scratch.root().join("usr/lib/lucia/package"))
}

fn linked_program(scratch: &Scratch, link: &str) -> String {
    fs::read_to_string(scratch.root().join("usr/lib/lucia").join(link).join(PROGRAM)).unwrap()
}

fn count_entries(scratch: &Scratch, dir: &str) -> usize {
    fs::read_dir(scratch.root().join(dir)).unwrap().count()
}

// spec: PK-601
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

// spec: PK-601
#[test]
fn a_damaged_package_changes_nothing() {
    let scratch = Scratch::new();
    adopt_package(&scratch, "a", "0.2.0").unwrap();
    scratch.put("usr/lib/lucia/package/lucia-node-agent", "torn");
    assert!(adopt_unless_older(&scratch.root(), &scratch.root().join("usr/lib/lucia/package")).is_err());
    assert_eq!(linked_program(&scratch, CURRENT), "a");
    for version in ["", "1.2", "1.1000.0", "1:2.3.4"] {
        assert!(Release::from_program(b"a", version).is_err(), "{version}");
    }
}

// spec: PK-601
#[test]
fn a_newer_staged_agent_becomes_a_release_and_stays() {
    let scratch = Scratch::new();
    let target = InstallTarget::open(scratch.root().path()).unwrap();
    Release::from_program(b"staged", "0.3.0")
        .unwrap()
        .write_to_target(&target, "usr/lib/lucia/agent", b"staged")
        .unwrap();
    assert!(!has_packaged_agent(&target).unwrap());
    assert!(matches!(adopt_package(&scratch, "a", "0.2.0").unwrap(), Adoption::Superseded { .. }));
    assert!(has_packaged_agent(&target).unwrap());
    assert_eq!(linked_program(&scratch, CURRENT), "staged");
}

// spec: PK-602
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
