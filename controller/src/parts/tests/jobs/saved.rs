//! Labels and saved scripts.

use lucia_people::api::audit::AuditVia;
use lucia_people::api::owner_api::DraftForm;
use lucia_people::api::scripts::{SCRIPTS_MAX, ScriptForm};
use lucia_proto::orders::{Body, Draft, LabelNodes, OrderKind};
use lucia_proto::orders::{Interpreter, Script};

use super::*;

fn save(story: &JobFixture, name: &str, text: &str) -> Option<Code> {
    let form = ScriptForm {
        name: name.parse().unwrap(),
        interpreter: Interpreter::Bash,
        script: Script::new(text.as_bytes()).unwrap(),
        seen: None,
    };
    refusal_code(story.world.parts.scripts.save(form, ROOT))
}

#[test]
fn label_order_is_bounded_and_loses_no_unconfirmed_label() {
    let story = JobFixture::new();
    story.world.put_row(Table::Labels, story.node.id(), r#"{"schemaVersion":1,"labels":{"rack":"a"}}"#);
    let story = story.restart();
    let (world, id) = (&story.world, story.node.id());
    world.change_register(|_| ());
    let refusal = |set: &str| {
        let body = Body::Label(LabelNodes { set: set.parse().unwrap(), remove: Vec::new() });
        refusal_code(world.parts.orders.add_draft(Draft::new(story.fleet.head(OrderKind::Label), &body).unwrap(), ROOT))
    };
    let shown = || world.parts.labels.all().nodes.pop().map(|node| (node.labels.to_string(), node.unconfirmed));
    assert_eq!(shown(), Some(("rack=a".to_owned(), true)));
    assert_eq!([refusal("role=db"), refusal("rack=a role=db")], [Some(Code::InvalidOnboardingRequest), None]);
    world.set_labels(id, "rack=b");
    world.parts.tick();
    assert_eq!((shown(), story.row_count(Table::Labels)), (Some(("rack=b".to_owned(), false)), 0));
    let many: String = (0..16).map(|n| format!("k{n}=v ")).collect();
    assert_eq!([refusal("role=db"), refusal(&many)], [None, Some(Code::InvalidOnboardingRequest)]);
}

#[test]
fn saved_scripts_are_bounded_replaceable_and_audited() {
    let story = JobFixture::new();
    (0..SCRIPTS_MAX).for_each(|n| assert_eq!(save(&story, &format!("s{n}"), "id"), None));
    let longest = "#".repeat(16_384);
    assert_eq!((save(&story, "more", "id"), save(&story, "s0", &longest)), (Some(Code::RegistryFull), None));
    let (story, name) = (story.restart(), "s0".parse().unwrap());
    let scripts = &story.world.parts.scripts;
    assert_eq!(scripts.get(&name).unwrap().script.as_str(), longest);
    scripts.delete(&name, ROOT).unwrap();
    for act in [AuditAction::ScriptSaved, AuditAction::ScriptRemoved] {
        assert_eq!(story.audit_lines(act).pop().unwrap().script.unwrap().sha256, Digest::of(longest.as_bytes()));
    }
    assert_eq!(
        [refusal_code(scripts.get(&name)), refusal_code(scripts.delete(&name, ROOT))],
        [Some(Code::ScriptNotFound); 2]
    );
    assert_eq!(story.row_count(Table::Scripts), SCRIPTS_MAX - 1);
}

#[test]
fn doctor_names_the_damaged_rows_that_stop_the_start() {
    let story = JobFixture::new();
    assert_eq!(save(&story, "id", "id"), None);
    story.world.put_row(Table::Labels, story.node.id(), r#"{"schemaVersion":1,"labels":{"rack":"a"}}"#);
    story.report_end(story.order(OrderKind::Exec), 0, "");
    // A damaged result stops nothing.
    story.world.put_row(Table::Results, story.world.rows(Table::Results).keys().next().unwrap(), "{");
    story.world.assert_row_is_refused(Table::Labels, story.node.id(), "{").assert_row_is_refused(
        Table::Scripts,
        "id",
        "{",
    );
}

#[test]
fn page_cannot_draft_or_save_a_windows_script() {
    let story = JobFixture::new();
    let (id, name) = (story.fleet.alice.id.clone(), "alice".parse().unwrap());
    let alice = Requester::Owner { id, name, from: story.node.from, via: AuditVia::Key };
    for (text, is_refused) in [("touch x\n", false), ("touch x\r\n", true), ("\u{feff}id\n", true)] {
        let script = Script::new(text.as_bytes()).unwrap();
        let body = serde_json::json!({"interpreter": "sh", "script": script, "timeoutSeconds": 1}).to_string();
        let form = DraftForm { kind: OrderKind::Exec, nodes: vec![story.node.id().clone()], body, seen_labels: None };
        let drafted = story.world.parts.orders.add_draft_from_form(form, &alice);
        assert_eq!([drafted.is_err(), save(&story, "name", text).is_some()], [is_refused; 2], "{text:?}");
    }
}
