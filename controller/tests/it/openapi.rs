//! Validates every answer that these tests get to a call of people against the committed description: its status, its
//! code and its body.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};

use jsonschema::Validator;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::host_api::{NodeLine, NodesView};
use lucia_proto::base::ids::NodeId;
use lucia_proto::pki::key::VerificationCode;
use serde_json::Value;

use crate::machine::Machine;
use crate::site::{RawResponse, Site, request};
use crate::validate::{validate_value, validator};

fn description() -> &'static Value {
    static READ: OnceLock<Value> = OnceLock::new();
    READ.get_or_init(|| serde_json::from_str(include_str!("../../openapi.json")).unwrap())
}

fn strict_description() -> &'static Value {
    static CLOSED: OnceLock<Value> = OnceLock::new();
    CLOSED.get_or_init(|| {
        let mut read = description().clone();
        forbid_unknown_members(&mut read);
        read
    })
}

/// Compiling takes far longer than a call, so each schema is compiled once.
fn compiled(schema: &Value) -> Arc<Validator> {
    static COMPILED: Mutex<BTreeMap<String, Arc<Validator>>> = Mutex::new(BTreeMap::new());
    let known = COMPILED.lock().unwrap().get(&schema.to_string()).cloned();
    known.unwrap_or_else(|| {
        let new = Arc::new(validator(strict_description(), schema).unwrap());
        COMPILED.lock().unwrap().insert(schema.to_string(), Arc::clone(&new));
        new
    })
}

/// Clients ignore members added by later controllers, but this one's answers must be fully described.
fn forbid_unknown_members(schema: &mut Value) {
    match schema {
        Value::Object(members) => {
            if members.get("type").is_some_and(|kind| kind == "object") && members.contains_key("properties") {
                members.entry("additionalProperties").or_insert(false.into());
            }
            members.values_mut().for_each(forbid_unknown_members);
        }
        Value::Array(items) => items.iter_mut().for_each(forbid_unknown_members),
        _ => {}
    }
}

/// Whether a path segment matches its template.
pub(crate) fn segment_matches(wanted: &str, found: &str) -> bool {
    match wanted {
        "{id}" => found.parse::<NodeId>().is_ok(),
        "{code}" => found.parse::<VerificationCode>().is_ok_and(|code| code.as_str() == found),
        "{name}" => found.parse::<lucia_people::api::scripts::ScriptName>().is_ok(),
        _ => wanted == found,
    }
}

/// Returns the description of the template that this path matches.
fn find_path_item(path: &str) -> Option<&'static Value> {
    let mut paths = strict_description()["paths"].as_object().unwrap().iter();
    paths.find_map(|(template, methods)| {
        let (wanted, found) = (template.split('/'), path.split('/'));
        (wanted.clone().count() == found.clone().count()
            && wanted.zip(found).all(|(wanted, found)| segment_matches(wanted, found)))
        .then_some(methods)
    })
}

/// Validates an answer against the description. Calls that it does not describe are ignored.
#[track_caller]
pub(crate) fn assert_conforms(request: &[u8], answer: &RawResponse) {
    let head = String::from_utf8_lossy(request.split(|b| *b == b'\r').next().unwrap_or_default()).into_owned();
    let [method, target, "HTTP/1.1"] = head.split(' ').collect::<Vec<_>>()[..] else { return };
    let path = target.split('?').next().unwrap_or_default();
    let Some(operation) = find_path_item(path).and_then(|methods| methods.get(method.to_ascii_lowercase())) else {
        return;
    };
    let root = strict_description();
    let mut response = &operation["responses"][answer.status.to_string()];
    assert!(response.is_object(), "{head} answers {} ({}), which is not described", answer.status, answer.code());
    if let Some(pointer) = response["$ref"].as_str() {
        response = root.pointer(&pointer[1..]).unwrap();
    }
    let kind = answer.header("content-type").unwrap_or_default();
    let content = &response["content"][kind];
    assert!(content.is_object(), "{head} answers with {kind}, which is not described");
    if kind == "application/json" {
        let body: Value = serde_json::from_str(&answer.body).unwrap();
        assert_eq!(validate_value(&compiled(&content["schema"]), &body), Ok(()), "{head} {}", answer.status);
    }
}

#[test]
fn undescribed_response_is_detected() {
    let answer = |status: u16, body: &str| RawResponse {
        status,
        headers: vec![("content-type".to_owned(), "application/json".to_owned())],
        body: body.to_owned(),
    };
    let caught = |request: &str, answer: RawResponse| {
        let request = request.as_bytes().to_vec();
        std::panic::catch_unwind(move || assert_conforms(&request, &answer)).is_err()
    };
    let refusal =
        |code: &str| format!(r#"{{"error":{{"code":"{code}","message":"m","type":"invalid_request_error"}}}}"#);
    let events = "GET /api/host/events?after=1 HTTP/1.1\r\n";
    assert!(!caught(events, answer(200, r#"{"lastSequence":0,"events":[]}"#)));
    assert!(caught(events, answer(200, r#"{"lastSequence":0,"events":[],"more":1}"#)), "another shape");
    assert!(caught(events, answer(202, r#"{"lastSequence":0,"events":[]}"#)), "another status");
    assert!(!caught(events, answer(403, &refusal("actor_required"))));
    assert!(caught(events, answer(403, &refusal("node_identity_invalid"))), "a code of other calls");
    assert!(caught(events, answer(500, &refusal("actor_required"))));
    assert!(caught(events, answer(200, "{}")) && !caught("GET /x HTTP/1.1\r\n", answer(200, "{}")));
}

#[test]
fn the_description_is_served_to_everybody() {
    let site = Site::new();
    let path = PeopleCall::Description.path();
    let answers = [site.send(&request("GET", path, &[], "")), site.operator_call("GET", path, "")];
    for answer in answers {
        assert_eq!((answer.status, answer.header("content-type")), (200, Some("application/json")));
        assert_eq!(serde_json::from_str::<Value>(&answer.body).unwrap(), *description());
    }
    assert_eq!(description()["openapi"], "3.1.0");
}

#[test]
fn nodes_are_paged_by_name() {
    let site = Site::new();
    let nodes: Vec<Machine> = (1..4).map(|number| Machine::managed(&site, number)).collect();
    let part = |query: &str| -> NodesView { site.operator_call("GET", &format!("/api/host/nodes{query}"), "").read() };
    let all = part("");
    assert_eq!((all.nodes.len(), &all.next), (nodes.len(), &None));
    let mut seen = Vec::new();
    let mut query = "?limit=1".to_owned();
    for _ in 0..nodes.len() {
        let one = part(&query);
        assert_eq!(one.nodes.len(), 1);
        seen.extend(one.nodes);
        let Some(next) = one.next else { break };
        query = format!("?limit=1&after={next}");
    }
    let names = |lines: &[NodeLine]| lines.iter().map(|line| line.hostname.clone()).collect::<Vec<_>>();
    assert_eq!(names(&seen), names(&all.nodes));
    assert!(part("?after=zzz").nodes.is_empty());
    assert_eq!(site.operator_call("GET", "/api/host/nodes?limit=0", "").code(), "invalid_onboarding_request");
}
