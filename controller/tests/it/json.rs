//! Hostile JSON through the whole stack: one strict parser for every call.

use lucia_proto::calls::Endpoint;

use crate::machine::Machine;
use crate::site::{Site, request};

#[test]
fn group_j_is_refused_in_every_envelope() {
    let site = Site::new();
    // While the window is closed, the body of a first contact is not read.
    site.operator_call("POST", "/api/host/onboarding/window", r#"{"minutes":5}"#);
    let machine = Machine::new(1);
    let before = site.journal();
    let deep = format!(r#"{{"proof":{}{}}}"#, "[".repeat(100_000 / 8), "]".repeat(100_000 / 8));
    let rows: &[(&str, &[u8])] = &[
        ("duplicate", br#"{"proof":{},"proof":{}}"#),
        ("escaped", br#"{"proof":{},"\u0070roof":{}}"#),
        ("nested", br#"{"proof":{"signature":"a","signature":"a"}}"#),
        ("array", b"[1]"),
        ("null", b"null"),
        ("text", b"\"a\""),
        ("number", b"1"),
        ("inner array", br#"{"proof":["a","b","c"]}"#),
        ("unknown member", br#"{"proof":{},"more":1}"#),
        ("1e400", br#"{"more":1e400}"#),
        ("minus", br#"{"more":-0}"#),
        ("wide", br#"{"more":18446744073709551616}"#),
        ("deep", deep.as_bytes()),
        ("UTF-8", b"{\"proof\":\"\xff\"}"),
        ("bom", b"\xef\xbb\xbf{}"),
        ("surrogate", br#"{"proof":"\ud800"}"#),
        ("nul", br#"{"proof":"\u0000"}"#),
        ("trailing", b"{}{}"),
        ("comment", b"{}//"),
        ("empty object", b"{}"),
    ];
    for endpoint in [
        Endpoint::Discover,
        Endpoint::Grant,
        Endpoint::Progress,
        Endpoint::Enroll,
        Endpoint::Heartbeat,
        Endpoint::Renew,
    ] {
        for (row, body) in rows {
            let length = body.len().to_string();
            let headers = [("Content-Type", "application/json"), ("Content-Length", length.as_str())];
            let mut bytes = request("POST", &endpoint.path_for(machine.id()), &headers, "");
            bytes.extend_from_slice(body);
            let answer = site.send(&bytes);
            assert_eq!((answer.status, answer.code().as_str()), (400, "invalid_body"), "{endpoint:?} {row} {answer:?}");
            assert!(answer.header("lucia-challenge").is_some(), "{endpoint:?} {row}");
            assert_eq!(answer.header("cache-control"), Some("no-store"));
        }
    }
    for (path, body) in [
        ("/api/host/onboarding/window", r#"{"minutes":61}"#),
        ("/api/host/onboarding/window", r#"{"minutes":5,"minutes":5}"#),
        ("/api/host/onboarding/window", "[5]"),
    ] {
        assert_eq!(site.operator_call("POST", path, body).status, 400, "{body}");
    }
    assert_eq!(site.journal(), before);
}
