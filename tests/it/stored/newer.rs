//! A ledger or an audit log that a later version has added to is refused as such, and never taken for damage.

use std::fs;

use lucia_proto::base::digest::Digest;

use super::listings::Screen;
use super::machines::{CONTROLLER_STATE, Machines, built_programs};
use super::releases_with;

fn newest_site() -> Machines {
    Machines::with_site(&releases_with("site.txt").pop().unwrap(), &built_programs())
}

/// Returns a line of a later format that continues a hash chain.
pub(super) fn later_line(lines: &str, counter: &str) -> String {
    let (number, prev) =
        (lines.lines().count() + 1, Digest::of(format!("{}\n", lines.lines().last().unwrap()).as_bytes()));
    format!("{{\"schemaVersion\":99,\"{counter}\":{number},\"later\":{{}},\"prev\":\"{prev}\"}}\n")
}

#[track_caller]
pub(super) fn assert_refused_as_newer(Screen { output, errors, status }: Screen) {
    let shown = output + &errors;
    let advises_upgrade = shown.contains("reinstall the newer version") || shown.contains("upgrade");
    assert!(status == Some(1) && shown.contains("has format 99") && advises_upgrade, "{status:?}: {shown}");
    assert!(!["from a backup", "damaged", "altered", "--discard"].iter().any(|words| shown.contains(words)), "{shown}");
}

#[test]
fn worker_refuses_a_later_ledger_and_leaves_it() {
    let machines = newest_site();
    let file = machines.path("site", "var/lib/lucia/worker/ledger.jsonl");
    let lines = fs::read_to_string(&file).unwrap();
    let later = format!("{lines}{}", later_line(&lines, "seq"));
    fs::write(&file, &later).unwrap();
    for command in ["run", "once", "status", "doctor", "owner list", "audit anchors"] {
        assert_refused_as_newer(machines.run(&format!("root@site$ lucia-enrollment-worker {command}")));
    }
    assert_eq!(fs::read_to_string(&file).unwrap(), later);
}

#[test]
fn worker_refuses_its_other_files_of_a_later_format() {
    let machines = newest_site();
    for name in ["ledger.head", "bundle.json", "roster.json", "intents.json"] {
        let file = machines.path("site", "var/lib/lucia/worker").join(name);
        let original = fs::read(&file).unwrap();
        fs::write(&file, r#"{"schemaVersion":99,"later":{}}"#).unwrap();
        assert_refused_as_newer(machines.run("root@site$ lucia-enrollment-worker once"));
        fs::write(&file, original).unwrap();
    }
    fs::write(machines.path("site", CONTROLLER_STATE).join("onboarding/state.json"), r#"{"version":99}"#).unwrap();
    let Screen { errors, .. } = machines.run("root@site$ lucia-enrollment-worker once");
    assert!(errors.contains("has format 99") && !errors.contains("damaged"), "{errors}");
}

#[test]
fn later_format_does_not_excuse_an_altered_line() {
    let machines = newest_site();
    let export = |_controller| machines.run("root@site$ luciactl audit export").assert_success();
    let lines = export(machines.start_controller());
    let first = lines.split_inclusive('\n').next().unwrap();
    let anchor = Digest::of(first.as_bytes());
    // The first contradicts only the anchor, the second the next line, and the third is no line at all.
    for log in [first, &lines, "{garbage\n"] {
        fs::write(machines.path("site", "audit.jsonl"), log.replacen('{', r#"{"schemaVersion":99,"#, 1)).unwrap();
        let worker = machines.run("root@site$ lucia-enrollment-worker audit verify audit.jsonl");
        let owner = machines.run(&format!("root@site$ luciactl audit verify audit.jsonl --anchor 1:{anchor}"));
        for Screen { errors, status, .. } in [worker, owner] {
            assert!(status == Some(1) && errors.contains("export") && !errors.contains("upgrade"), "{errors}");
        }
    }
}

#[test]
fn every_reader_refuses_a_later_audit_log() {
    let machines = newest_site();
    let export = |_controller| machines.run("root@site$ luciactl audit export").assert_success();
    let lines = export(machines.start_controller());
    let later = later_line(&lines, "sequence");
    fs::write(machines.path("site", "audit.jsonl"), format!("{lines}{later}")).unwrap();
    let database = lucia_tests::database::open(&machines.path("site", CONTROLLER_STATE)).unwrap();
    let id = format!("{:020}", lines.lines().count() + 1);
    database.execute("INSERT INTO audit (id, body) VALUES (?1, ?2)", (id, later.as_bytes())).unwrap();
    for command in [
        "lucia-controller run",
        "lucia-controller doctor",
        "lucia-controller audit verify",
        "lucia-enrollment-worker audit verify audit.jsonl",
        "luciactl audit verify audit.jsonl",
    ] {
        assert_refused_as_newer(machines.run(&format!("root@site$ {command}")));
    }
    // Its output is the rows before the refusal.
    assert_refused_as_newer(Screen {
        output: String::new(),
        ..machines.run("root@site$ lucia-controller store export")
    });
}
