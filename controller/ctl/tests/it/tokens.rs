//! API tokens: created with the owner key, shown once, and removed by name.

use lucia_people::api::host_api::NodesView;
use lucia_people::api::token::{TokenForm, TokenSecret};

use crate::server::{Caller, ScriptedController, respond_with, step};
use crate::workstation::{Workstation, assert_exit, output_text, world};

#[test]
fn token_is_created_shown_once_and_removed_by_name() {
    let world = world();
    let (code, at) = ("1a2b-3c4d-5e6f", world.now);
    let secret = TokenSecret::from_random(&[7; 32]);
    let view = format!(
        r#"{{"code":"{code}","name":"prometheus","owner":"alice","scopes":["nodes","status"],"addedAt":"{at}","expiresAt":"{at}"}}"#
    );
    let made = format!(r#"{{"token":{view},"secret":"{}"}}"#, secret.reveal());
    let list = format!(r#"{{"serverTime":"{at}","tokens":[{view}]}}"#);
    let none = format!(r#"{{"serverTime":"{at}","tokens":[]}}"#);
    let listed = |text: &String| {
        let text = text.clone();
        step("GET /api/host/tokens", Caller::Alice, move |_, _| (200, text.clone()))
    };
    let script = vec![
        step("POST /api/host/tokens", Caller::Alice, move |_, request| {
            let form: TokenForm = lucia_proto::base::json::from_str(&request.body, 4096, 8).unwrap();
            assert_eq!((form.name.as_str(), form.days.duration().as_secs()), ("prometheus", 90 * 24 * 3600));
            (200, made.clone())
        }),
        listed(&list),
        listed(&list),
        respond_with(
            "GET /api/host/tokens",
            &lucia_proto::base::json::from_str::<lucia_people::api::token::TokensView>(&list, 4096, 8).unwrap(),
        ),
        step(format!("DELETE /api/host/tokens/{code}"), Caller::Alice, move |_, _| (200, none.clone())),
    ];
    let server = ScriptedController::new(world.clone(), script);
    let site = Workstation::alice(&world, server.port);
    let add = ["account", "token", "add", "prometheus", "--scope", "status,nodes", "--days", "90"];
    let output = site.run(&add);
    assert_exit(&output, 0, secret.reveal());
    assert_eq!(String::from_utf8_lossy(&output.stdout), format!("{}\n", secret.reveal()));
    assert!(!String::from_utf8_lossy(&output.stderr).contains(secret.reveal()), "{output:?}");
    let output = site.run(&["account", "token", "list"]);
    assert_exit(&output, 0, "prometheus");
    assert!(output_text(&output).contains(code) && !output_text(&output).contains(secret.reveal()), "{output:?}");
    site.assert_refused(&["account", "token", "remove", "nightly"], 66, "not_found");
    let output = site.run(&["account", "token", "remove", "prometheus"]);
    assert_exit(&output, 0, "");
    assert!(!output_text(&output).contains("prometheus"), "{output:?}");
    server.finish();
    for wrong in [vec!["--scope", "all", "--days", "1"], vec!["--scope", "nodes", "--days", "91"], vec!["--days", "1"]]
    {
        assert_exit(&site.run(&[&["account", "token", "add", "x"][..], &wrong].concat()), 64, "--");
    }
    assert_exit(&site.run(&["account", "token", "add", "x", "--scope", "nodes,nodes", "--days", "1"]), 64, "--scope");
    assert_exit(&site.run(&["account", "token", "add", "--help"]), 0, "luciactl account token add prometheus");
}

#[test]
fn node_list_is_paged_and_repeating_pages_are_rejected() {
    let world = world();
    let part = |name: &str, next: &str| {
        let node = &world.node;
        let code = node.fingerprint.verification_code();
        let line = format!(
            r#"{{"nodeId":"{}","hostname":"{name}","verificationCode":"{code}","state":"Online"}}"#,
            node.node_id
        );
        let text = format!(r#"{{"serverTime":"{}","nodes":[{line}]{next}}}"#, world.now);
        lucia_proto::base::json::from_str::<NodesView>(&text, 4096, 8).unwrap()
    };
    let next = |name: &str| format!(r#","next":"{name}""#);
    let script = vec![
        respond_with("GET /api/host/nodes", &part("a1", &next("a1"))),
        respond_with("GET /api/host/nodes?after=a1", &part("b2", &next("b2"))),
        respond_with("GET /api/host/nodes?after=b2", &part("c3", "")),
        respond_with("GET /api/host/nodes", &part("a1", &next("a1"))),
        respond_with("GET /api/host/nodes?after=a1", &part("a1", &next("a1"))),
    ];
    let server = ScriptedController::new(world.clone(), script);
    let site = Workstation::alice(&world, server.port);
    let output = site.run(&["nodes"]);
    assert_exit(&output, 0, "c3");
    assert!(output_text(&output).contains("a1") && output_text(&output).contains("b2"), "{output:?}");
    site.assert_refused(&["nodes"], 1, "answer_invalid");
    server.finish();
}
