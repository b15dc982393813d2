use lucia_durable::crash_point::crash_at;

use super::*;
use crate::host::scratch::Scratch;

fn offer(scratch: &Scratch, program: &str, version: &str) -> Result<Adoption, Failed> {
    let release = Release::of(program.as_bytes(), version).unwrap();
    scratch.put("usr/lib/lucia/package/lucia-node-agent", program);
    scratch.put("usr/lib/lucia/package/release.json", &serde_json::to_string(&release).unwrap());
    adopt(&scratch.root(), &scratch.root().join("usr/lib/lucia/package"))
}

fn behind(scratch: &Scratch, link: &str) -> String {
    fs::read_to_string(scratch.root().join("usr/lib/lucia").join(link).join(PROGRAM)).unwrap()
}

fn entries(scratch: &Scratch, dir: &str) -> usize {
    fs::read_dir(scratch.root().join(dir)).unwrap().count()
}

// spec: PK-601
#[test]
fn the_number_decides_and_two_releases_are_kept() {
    let scratch = Scratch::new();
    offer(&scratch, "a", "0.9.0").unwrap();
    for (program, version, current, former) in [
        ("b", "0.10.0", "b", "a"),
        ("b", "0.10.0", "b", "a"),
        ("older", "0.9.999", "b", "a"),
        ("rebuilt", "0.10.0+b1", "rebuilt", "b"),
        ("c", "1.0.0", "c", "rebuilt"),
    ] {
        let adoption = offer(&scratch, program, version).unwrap();
        assert_eq!(matches!(adoption, Adoption::Current(_)), program == current);
        assert_eq!([behind(&scratch, CURRENT), behind(&scratch, FORMER)], [current, former]);
        assert_eq!(entries(&scratch, "usr/lib/lucia/releases"), 2);
    }
    fs::remove_file(scratch.root().agent_binary()).unwrap();
    offer(&scratch, "older", "0.1.0").unwrap();
    assert_eq!(behind(&scratch, CURRENT), "older");
}

// spec: PK-601
#[test]
fn a_damaged_package_changes_nothing() {
    let scratch = Scratch::new();
    offer(&scratch, "a", "0.2.0").unwrap();
    scratch.put("usr/lib/lucia/package/lucia-node-agent", "torn");
    assert!(adopt(&scratch.root(), &scratch.root().join("usr/lib/lucia/package")).is_err());
    assert_eq!(behind(&scratch, CURRENT), "a");
    for version in ["", "1.2", "1.1000.0", "1:2.3.4"] {
        assert!(Release::of(b"a", version).is_err(), "{version}");
    }
}

// spec: PK-601
#[test]
fn a_newer_staged_agent_becomes_a_release_and_stays() {
    let scratch = Scratch::new();
    let target = InstallTarget::open(scratch.root().path()).unwrap();
    Release::of(b"staged", "0.3.0").unwrap().write(&target, "usr/lib/lucia/agent", b"staged").unwrap();
    assert!(!is_packaged(&target).unwrap());
    assert!(matches!(offer(&scratch, "a", "0.2.0").unwrap(), Adoption::Superseded { .. }));
    assert!(is_packaged(&target).unwrap());
    assert_eq!(behind(&scratch, CURRENT), "staged");
}

// spec: PK-602
#[test]
fn a_crash_at_any_step_leaves_a_whole_agent() {
    // From a plain directory, so that the walk passes through the exchange and then the ordinary switch.
    for step in 0.. {
        let scratch = Scratch::new();
        scratch.put("usr/lib/lucia/agent/lucia-node-agent", "old");
        let armed = crash_at(scratch.root().path(), step);
        let adopted = offer(&scratch, "new", "0.3.0");
        assert_eq!(adopted.is_err(), armed.crashed().is_some());
        drop(armed);
        assert!(["old", "new"].contains(&behind(&scratch, CURRENT).as_str()), "step {step}");
        offer(&scratch, "new", "0.3.0").unwrap();
        assert_eq!([behind(&scratch, CURRENT), behind(&scratch, FORMER)], ["new", "old"], "step {step}");
        assert_eq!(entries(&scratch, "usr/lib/lucia"), 5, "step {step} left something behind");
        if adopted.is_ok() {
            assert!(step > 30);
            break;
        }
    }
}
