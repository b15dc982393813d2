//! The OpenAPI 3.1 description of the calls that people make, generated from the call tables, the schemas of their
//! types, and this edge's access rules. The committed `openapi.json` is what is served; the test here regenerates it
//! and compares the two.

mod bounds;
mod conformance;
mod rows;
mod samples;
mod schemas;
pub(super) mod validate;

use std::collections::{BTreeMap, BTreeSet};

use lucia_people::api::calls::{Access, PeopleCall, ReadOnlyRule, RequiredCredential};
use lucia_people::api::sign_in::SESSION_COOKIE;
use lucia_proto::base::challenge::NEXT_CHALLENGE_HEADER;
use lucia_proto::base::code::Code;
use lucia_proto::base::limits::{CHALLENGE_LIFETIME, OWNER_PROOF_HEADER_MAX};
use lucia_proto::owners::owner_proof::OWNER_PROOF_HEADER;
use serde_json::{Map, Value, json};

use self::schemas::{plain_text, schema_names};

/// Returns the document's introduction.
fn introduction() -> String {
    format!(
        "The API of a Lucia Nodes controller. The operator calls it over the Unix socket, without further \
         authentication; members of the roster call it over TLS. A program signs each request with an owner key and \
         a fresh challenge ({OWNER_PROOF_HEADER}), and the response carries the next challenge in \
         {NEXT_CHALLENGE_HEADER}. The page uses a session instead. Access to this API is not enough to make a node \
         or the worker do anything: an order must be signed by an owner, and is verified where it is carried out. \
         All errors have the same shape and a code from a closed list. Every list either has a stated maximum length \
         or is paged. Only HTTP/1.1 is supported: calls are short, and a single protocol keeps the attack surface \
         small."
    )
}

fn description() -> Value {
    let (mut paths, mut refusals) = (Map::new(), BTreeMap::new());
    for call in PeopleCall::ALL.iter().copied() {
        let path = paths.entry(call.path()).or_insert_with(|| json!({}));
        path[call.method().to_ascii_lowercase()] = operation(call, &mut refusals);
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Lucia controller",
            "version": env!("CARGO_PKG_VERSION"),
            "description": introduction(),
            "license": {"name": "MIT OR Apache-2.0", "identifier": "MIT OR Apache-2.0"},
        },
        "servers": [{"url": "/", "description": "The controller, over TLS or over its socket."}],
        "paths": paths,
        "webhooks": {"alert": {"post": webhook()}},
        "components": {"schemas": schemas::all(), "responses": refusals, "securitySchemes": security_schemes()},
    })
}

fn webhook() -> Value {
    let header = |(name, description)| json!({"name": name, "in": "header", "required": true, "description": description, "schema": {"type": "string"}});
    let headers = [
        ("webhook-id", "The message's id, the same in each attempt."),
        ("webhook-timestamp", "The Unix time of this attempt."),
        ("webhook-signature", "One v1 signature for each secret, separated by spaces."),
    ];
    json!({
        "operationId": "AlertWebhook",
        "summary": "What lucia-connector sends to a webhook receiver, following Standard Webhooks.",
        "parameters": headers.map(header),
        "requestBody": {
            "required": true,
            "content": {"application/json": {"schema": {"$ref": "#/components/schemas/Notification"}}},
        },
        "responses": {"2XX": {"description": "Accepted. After any other response, the message is sent again."}},
    })
}

fn security_schemes() -> Value {
    json!({
        "connector": {
            "type": "http", "scheme": "bearer",
            "description": "The token that lucia-connector setup creates.",
        },
        "ownerProof": {
            "type": "apiKey", "in": "header", "name": OWNER_PROOF_HEADER,
            "description": format!(
                "Base64 of {{challengeId, requestJson, signature}}. The owner key signs the fleet, owner, method, \
                 path with query and the body's SHA-256, together with a challenge from GET /api/host/challenge. \
                 Valid for one request, within {} s; at most {OWNER_PROOF_HEADER_MAX} bytes.",
                CHALLENGE_LIFETIME.as_secs()
            ),
        },
        "session": {
            "type": "apiKey", "in": "cookie", "name": SESSION_COOKIE,
            "description": "A session of the page. Requests that change anything must come from the page itself (Origin \
                 header).",
        },
        "token": {
            "type": "http", "scheme": "bearer",
            "description": "A read-only API token, created with luciactl account token add and limited to its scopes.",
        },
    })
}

fn operation(call: PeopleCall, refusals: &mut BTreeMap<String, Value>) -> Value {
    let mut operation = json!({
        "operationId": format!("{call:?}"),
        "summary": plain_text(call.row().description),
        "responses": responses(call, refusals),
        "security": security(call),
    });
    if let Some(person) = call.member_access() {
        operation["x-lucia-role"] = json!(person.role);
        if let Some(scope) = person.scope {
            operation["x-lucia-token-scope"] = json!(scope);
        }
        operation["x-lucia-read-only-session"] = match person.read_only {
            ReadOnlyRule::Never => json!("never"),
            ReadOnlyRule::With(scope) => json!(scope),
            ReadOnlyRule::ByQuery => json!("by-ask"),
            ReadOnlyRule::OwnCode => json!("own-code"),
        };
    }
    let mut parameters = rows::query_parameters(call);
    for (place, name) in [("id", "NodeId"), ("code", "VerificationCode"), ("name", "ScriptName")] {
        if call.path().contains(&format!("{{{place}}}")) {
            parameters.push(json!({
                "name": place, "in": "path", "required": true,
                "schema": {"$ref": format!("#/components/schemas/{name}")},
            }));
        }
    }
    if !parameters.is_empty() {
        operation["parameters"] = json!(parameters);
    }
    let (takes, _) = schema_names(call);
    assert_eq!(takes.is_some(), call.body_max() > 0, "{call:?}");
    if let Some(name) = takes {
        let media_type = if name == "Bytes" { "application/octet-stream" } else { "application/json" };
        operation["requestBody"] = json!({
            "required": true,
            "content": {media_type: {"schema": {"$ref": format!("#/components/schemas/{name}")}}},
        });
        operation["x-lucia-body-max"] = json!(call.body_max());
    }
    operation
}

/// Returns the call's security requirements. Calls over the socket need none.
fn security(call: PeopleCall) -> Value {
    if call.caller() == Access::Connector {
        return json!([{"connector": []}]);
    }
    let Some(person) = call.member_access() else { return json!([]) };
    let mut ways = vec![json!({"ownerProof": []})];
    match person.credential {
        RequiredCredential::Session => ways.push(json!({"session": []})),
        RequiredCredential::Key(_) | RequiredCredential::Proof => {}
    }
    if person.scope.is_some() {
        ways.push(json!({"token": []}));
    }
    json!(ways)
}

fn responses(call: PeopleCall, refusals: &mut BTreeMap<String, Value>) -> Value {
    let (_, name) = schema_names(call);
    let (words, media_type) = match name.as_str() {
        "Events" => (
            "A stream of events. It ends with the session or, when opened with a proof, after 1 h.",
            "text/event-stream",
        ),
        "Metrics" => ("Metrics, compressed if the request accepts gzip.", crate::metrics::CONTENT_TYPE),
        "Bytes" => ("A piece of the encrypted files.", "application/octet-stream"),
        "Document" => ("This document.", "application/json"),
        _ => ("Done.", "application/json"),
    };
    let schema = json!({"$ref": format!("#/components/schemas/{name}")});
    let mut good = json!({"description": words, "content": {media_type: {"schema": schema}}});
    if call.member_access().is_some() {
        good["headers"] = json!({NEXT_CHALLENGE_HEADER: {
            "description": "Over TLS: the next challenge, as base64url-encoded JSON.", "schema": {"type": "string"},
        }});
    }
    let mut responses = Map::new();
    responses.insert("200".to_owned(), good);
    let mut by_status: BTreeMap<u16, Vec<&str>> = BTreeMap::new();
    for code in rows::refusal_codes(call).into_iter().collect::<BTreeSet<_>>() {
        by_status.entry(code.status()).or_default().push(code.as_str());
    }
    for (status, mut codes) in by_status {
        codes.sort_unstable();
        // Many calls share the same refusals, so each is described once.
        let name = format!("{status}-{}", codes.join("."));
        responses.insert(status.to_string(), json!({"$ref": format!("#/components/responses/{name}")}));
        let mut response = json!({
            "description": format!("Refused: {}.", codes.join(", ")),
            "content": {"application/json": {"schema": {
                "allOf": [{"$ref": "#/components/schemas/ErrorBody"}],
                "properties": {"error": {"properties": {"code": {"enum": codes}}}},
            }}},
        });
        if matches!(status, 429 | 503) {
            response["headers"] = json!({"Retry-After": {
                "description": "Seconds to wait before retrying.", "schema": {"type": "string"},
            }});
        }
        refusals.insert(name, response);
    }
    Value::Object(responses)
}

fn committed_description() -> Value {
    serde_json::from_slice(super::calls::DESCRIPTION).unwrap()
}

#[test]
fn committed_description_is_up_to_date() {
    let made = serde_json::to_string_pretty(&description()).unwrap() + "\n";
    expect_test::expect_file!["../../../openapi.json"].assert_eq(&made);
}

#[test]
fn unknown_members_are_ignored_in_responses_refused_in_forms() {
    let takes: BTreeSet<_> = PeopleCall::ALL.iter().filter_map(|call| schema_names(*call).0).collect();
    let gives: BTreeSet<_> = PeopleCall::ALL.iter().map(|call| schema_names(*call).1).collect();
    for sample in samples::all().iter().filter(|sample| takes.contains(sample.name) || gives.contains(sample.name)) {
        let mut later = sample.value.clone();
        later["aLaterMember"] = json!(1);
        let read = (sample.read)(&later.to_string());
        // A challenge is also used by nodes, and is signed over.
        let strict = takes.contains(sample.name) || sample.name == "Challenge";
        assert_eq!(read.is_some(), !strict, "{}", sample.name);
    }
}

#[test]
fn description_lists_exactly_the_people_calls() {
    let committed = committed_description();
    let mut ids = BTreeSet::new();
    for call in PeopleCall::ALL {
        let operation = &committed["paths"][call.path()][call.method().to_ascii_lowercase()];
        assert!(ids.insert(operation["operationId"].to_string()), "{call:?}");
        assert!(operation["summary"].as_str().unwrap().len() > 3, "{call:?}");
        // Only public calls have no security requirement and no role.
        let met = call.member_access().is_none();
        assert_eq!(
            operation["security"].as_array().unwrap().is_empty(),
            met && call.caller() != Access::Connector,
            "{call:?}"
        );
        assert_eq!(operation["x-lucia-role"].is_null(), met, "{call:?}");
    }
    let calls = committed["paths"].as_object().unwrap().values().map(|path| path.as_object().unwrap().len());
    assert_eq!(calls.sum::<usize>(), ids.len(), "there is nothing else in it");
}

#[test]
fn codes_match_their_status_and_lists_are_bounded() {
    let committed = committed_description();
    for (path, methods) in committed["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            for (status, response) in operation["responses"].as_object().unwrap() {
                let pointer = response["$ref"].as_str().map_or("", |text| &text[1..]);
                let response = if pointer.is_empty() { response } else { committed.pointer(pointer).unwrap() };
                let schema = &response["content"]["application/json"]["schema"];
                let codes = &schema["properties"]["error"]["properties"]["code"]["enum"];
                assert_eq!(codes.is_array(), status != "200", "{method} {path} {status}");
                for code in codes.as_array().into_iter().flatten() {
                    let code: Code = serde_json::from_value(code.clone()).unwrap();
                    assert_eq!(code.status().to_string(), *status, "{method} {path}");
                }
            }
        }
    }
    fn assert_bounded(place: &str, schema: &Value) {
        if schema["type"] == json!("array") {
            assert!(schema["maxItems"].is_u64(), "{place} is an unbounded list");
        }
        match schema {
            Value::Object(members) => {
                members.iter().for_each(|(key, value)| assert_bounded(&format!("{place}.{key}"), value))
            }
            Value::Array(items) => items.iter().for_each(|item| assert_bounded(place, item)),
            _ => {}
        }
    }
    assert_bounded("schemas", &committed["components"]["schemas"]);
}
