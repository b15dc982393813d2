//! The documents about scripts and restarts.

use lucia_people::api::jobs::{NodeProgress, ProgressView};
use lucia_people::api::waves::{RolloutView, WaveRules};
use lucia_proto::node::output::OutputBuffer;
use lucia_proto::orders::{Draft, Exec, Interpreter, Script, ScriptInputs};

use super::*;

fn exited(code: u8) -> String {
    let times = format!(r#""startedAt":"{}","endedAt":"{}""#, time(NOW - 3), time(NOW));
    let stage = if code == 0 { "done" } else { "failed" };
    format!(r#""{stage}","hasResult":true,"summary":{{"end":"done","exitCode":{code},{times},"cpuMillis":1250}}"#)
}

/// The page of a script with one node in each of these stages.
fn render_job(frame: &PageContext, stages: &[&str], printed: &str) -> String {
    let script = Script::new(format!("secret {HOSTILE}").as_bytes()).unwrap();
    let body = Body::Exec(Exec {
        interpreter: Interpreter::Sh,
        script: script.into(),
        timeout_seconds: 60,
        memory_mib: None,
        account: None,
        inputs: ScriptInputs::default(),
    });
    render_body(frame, &body, stages, printed)
}

fn render_body(frame: &PageContext, body: &Body, stages: &[&str], printed: &str) -> String {
    let draft = Draft::new(OrderWorld::new(time(NOW)).head(OrderKind::Exec), body).unwrap();
    let line = DraftLine { kind: OrderKind::Exec, about: body.summary(), ..draft_line(DraftState::Running) };
    let node = |(at, stage)| -> NodeProgress {
        from_json(&format!(r#"{{"nodeId":"{at:032x}","hostname":"n{at}","stage":{stage}}}"#))
    };
    let nodes = stages.iter().enumerate().map(node).collect();
    let progress = ProgressView {
        wave: None,
        server_time: time(NOW),
        version: 1,
        order: line.order_id,
        kind: line.kind,
        state: line.state,
        nodes,
    };
    let mut buffer = OutputBuffer::default();
    buffer.push(printed.as_bytes());
    let job = JobFacts::new(frame.user_is_owner(), progress, None, |_| Some((buffer.snapshot(), None)), |_| None);
    let facts = OrderFacts { line: &line, read: &draft.parse().unwrap(), roster: Some(&roster()), names: &names() };
    render(&OrderPage::new(frame.clone(), &facts).with_job(Some(job))).unwrap()
}

pub(super) fn documents(frame: &PageContext) -> Vec<(&'static str, String)> {
    let nodes = &[JobCandidate { line: node_line(), labels: "role=db rack=b".parse().unwrap(), agent: None }];
    let saved = format!(r#""sha256":"{}","savedAt":"{}","savedBy":"owner:alice""#, Digest::ZERO, time(NOW));
    let scripts = &[from_json(&format!(r#"{{"name":"secret-name","interpreter":"sh","bytes":3,{saved}}}"#))];
    let stages = [
        &exited(0),
        &exited(3),
        r#""running","hasResult":false"#,
        r#""waiting","waiting":"old-agent","hasResult":false"#,
        r#""refused","refused":"kind_forbidden","hasResult":false"#,
    ];
    vec![
        ("run", render(&RunPage { frame: frame.clone(), nodes, scripts }).unwrap()),
        ("restart", render(&RestartPage { frame: frame.clone(), nodes }).unwrap()),
        ("scripts", render(&ScriptsPage { frame: frame.clone(), scripts }).unwrap()),
        ("job", render_job(frame, &stages, &format!("secret \u{202e}{HOSTILE}"))),
    ]
}

#[test]
fn only_owners_see_scripts_and_output() {
    let (owners, viewers) = (documents(&frame("")), documents(&snapshot::viewer("")));
    for (name, text) in &viewers {
        assert!(!text.contains("secret") && !text.contains("<form") && !text.contains("\"stop\""), "{name}");
    }
    expect_test::expect_file!["snapshots/jobs.txt"].assert_eq(&snapshot::join_states(&[owners, viewers].concat()));
}

#[test]
fn stopped_agent_update_is_retried_only_with_luciactl() {
    let offers_retry = |frame: &PageContext, kind, stage: &str| {
        let draft = OrderWorld::new(time(NOW)).draft(kind, |_| ());
        let line = DraftLine { kind, ..draft_line(DraftState::Failed) };
        let code = &line.code;
        let progress: ProgressView = from_json(&format!(
            r#"{{"serverTime":"{}","version":1,"order":"{}","kind":"{}","state":"failed",
            "wave":{{"rollout":"{code}","number":1,"of":2,"state":"started"}},
            "nodes":[{{"nodeId":"{:032x}","hostname":"n1","stage":"{stage}","hasResult":false}}]}}"#,
            time(NOW),
            line.order_id,
            kind.as_str(),
            1
        ));
        let rules = WaveRules { pause_seconds: 0, stop_after: 1, all_at_once: false };
        let rollout = Some(RolloutView { code: code.clone(), rules, waves: vec![progress.clone(); 2] });
        let job = JobFacts::new(frame.user_is_owner(), progress, None, |_| None, |_| None).with_rollout(rollout);
        let facts = OrderFacts { line: &line, read: &draft.parse().unwrap(), roster: Some(&roster()), names: &names() };
        let text = render(&OrderPage::new(frame.clone(), &facts).with_job(Some(job))).unwrap();
        let has_manual_retry = text.contains("--node n1");
        assert_eq!(has_manual_retry, !kind.can_retry());
        (
            text.contains(&format!(r#"luciactl orders retry {code} <span class="whole">--release"#)),
            text.contains("Retry the remaining"),
        )
    };
    assert_eq!(offers_retry(&frame(""), OrderKind::UpdateAgent, "failed"), (true, false));
    assert_eq!(offers_retry(&frame(""), OrderKind::Exec, "failed"), (false, true));
    for kind in [OrderKind::Stack, OrderKind::DeleteStackData] {
        assert_eq!(offers_retry(&frame(""), kind, "failed"), (false, false));
    }
    assert_eq!(offers_retry(&frame(""), OrderKind::UpdateAgent, "done"), (false, false));
    assert_eq!(offers_retry(&snapshot::viewer(""), OrderKind::UpdateAgent, "failed"), (false, false));
}

#[test]
fn large_job_shows_failures_first_and_links_the_rest() {
    let (fine, failed) = (exited(0), exited(1));
    let stages = [vec![fine.as_str(); 511], vec![&failed]].concat();
    let text = render_job(&frame(""), &stages, &"x".repeat(32 * 1024));
    assert!(text.contains("Output of n511"));
    assert_eq!(text.matches("href=\"?node=").count(), 98);
    assert!(text.contains("1 to 100 of 512") && text.contains("href=\"?page=2\""));
}

#[test]
fn failures_come_first_and_equal_output_is_shown_once() {
    let text = render_job(&frame(""), &[&exited(0), &exited(3), &exited(0)], "same-output");
    assert_eq!(text.matches("same-output").count(), 2);
    let (_, nodes) = text.split_once("plain-list jobs").unwrap();
    assert!(nodes.find("tag bad").unwrap() < nodes.find("tag ok").unwrap(), "{nodes}");
}

#[test]
fn form_repeats_a_script_only_with_all_its_inputs() {
    let file = serde_json::json!({"sha256": Digest::ZERO, "size": 9});
    let reader = lucia_proto::pki::key::Base64PublicKey(lucia_proto::test_support::key(1).public().clone());
    for (inputs, is_repeated) in [
        (serde_json::json!({"arguments": ["hunter2"], "environment": [{"name": "A", "value": "hunter2"}]}), true),
        (serde_json::json!({"arguments": ["hunter2", ""]}), false),
        (serde_json::json!({"environment": [{"name": "A", "value": "hunter2\n"}]}), false),
        (serde_json::json!({"arguments": ["hunter2"], "secrets": {"names": ["TOKEN"], "file": file}}), false),
        (serde_json::json!({"arguments": ["hunter2"], "readers": [reader]}), false),
    ] {
        let is_private = inputs.get("readers").is_some();
        let script = if is_private { file.clone() } else { "aWQ=".into() };
        let body = serde_json::json!({"interpreter": "sh", "script": script, "timeoutSeconds": 1, "inputs": inputs});
        let body = Body::parse(OrderKind::Exec, &body.to_string()).unwrap();
        let [owner, viewer] = [frame(""), snapshot::viewer("")].map(|it| render_body(&it, &body, &[&exited(0)], ""));
        assert!(owner.contains("hunter2") && !viewer.contains("hunter2"), "{inputs}");
        assert_eq!([owner.contains("#again="), owner.contains("No output")], [is_repeated, !is_private], "{inputs}");
    }
}
