//! A script's arguments, variables and envelopes.

use serde_json::{Value, json};

use super::*;
use crate::base::digest::Digest;
use crate::owners::owner::OwnerId;
use crate::pki::envelope::{self, Recipient};
use crate::pki::key::Base64PublicKey;
use crate::test_support::key;

fn file(size: u64) -> Value {
    json!({"sha256": Digest::ZERO, "size": size})
}

fn reader(number: u8) -> Value {
    json!([Base64PublicKey(key(number).public().clone())])
}

fn parse(body: &Value) -> Option<Exec> {
    match Body::parse(OrderKind::Exec, &body.to_string()).ok().filter(|body| body.check_head(&[], None).is_ok())? {
        Body::Exec(exec) => Some(exec),
        _ => None,
    }
}

fn with_inputs(inputs: &Value) -> Value {
    json!({"interpreter": "sh", "script": "aWQ=", "timeoutSeconds": 1, "inputs": inputs})
}

fn private_body() -> Value {
    let inputs = json!({
        "arguments": ["a", "b"], "environment": [{"name": "A", "value": "1"}],
        "secrets": {"names": ["TOKEN", "KEY"], "file": file(9)}, "readers": reader(1),
    });
    json!({"interpreter": "sh", "script": file(7), "timeoutSeconds": 1, "inputs": inputs})
}

#[test]
fn body_with_every_input_matches_its_vector() {
    let text = include_str!("../../../../tests/vectors/owners-v8/exec-inputs-body.json");
    assert_eq!(Body::Exec(parse(&private_body()).unwrap()).to_text().unwrap(), text);
}

#[test]
fn inputs_are_bounded_and_choose_no_other_code() {
    let variable = |name: &str, value: &str| json!({"environment": [{"name": name, "value": value}]});
    let secrets = |names: Value, size| json!({"secrets": {"names": names, "file": file(size)}});
    let mut twice = secrets(json!(["A"]), 1);
    twice["environment"] = variable("A", "")["environment"].take();
    for (inputs, is_valid) in [
        (json!({"arguments": ["", "-c", "a\nb"]}), true),
        (json!({"arguments": ["a\0"]}), false),
        (json!({"arguments": vec![""; 257]}), false),
        (variable("http_proxy", ""), true),
        (variable("A", "\0"), false),
        (variable("A=B", ""), false),
        (variable("1A", ""), false),
        (variable("LD_PRELOAD", "/tmp/a"), false),
        (variable("PATH", "/tmp"), false),
        (secrets(json!(["TOKEN"]), 1), true),
        (secrets(json!(["BASH_ENV"]), 1), false),
        (secrets(json!([]), 1), false),
        (secrets(json!(["TOKEN"]), (8 << 20) + 1), false),
        (twice, false),
        // The script of this body is not encrypted.
        (json!({"readers": reader(1)}), false),
    ] {
        let exec = parse(&with_inputs(&inputs));
        assert_eq!(exec.is_some(), is_valid, "{inputs}");
        assert!(exec.is_none_or(|exec| !exec.is_plain()), "{inputs}");
    }
    let plain = Body::Exec(parse(&with_inputs(&json!({}))).filter(Exec::is_plain).unwrap());
    assert_eq!(plain.to_text().unwrap(), r#"{"interpreter":"sh","script":"aWQ=","timeoutSeconds":1}"#);
}

#[test]
fn signer_sees_each_input_and_a_list_sees_none() {
    let mut body = private_body();
    body["inputs"]["arguments"] = json!(["--force", "", " two words ", "a\nb\\\u{202e}"]);
    let (exec, mut lines) = (parse(&body).unwrap(), Vec::new());
    exec.describe(&mut lines);
    expect_test::expect_file!["../kinds/script-inputs-words.txt"].assert_eq(&(lines.join("\n") + "\n"));
    let listed = format!("{} {exec:?}", exec.summary());
    assert!(!["force", "TOKEN"].iter().any(|word| listed.contains(word)), "{listed}");
}

#[test]
fn envelope_opens_only_in_the_order_that_it_was_for() {
    let (world, node) = (world(), key(5));
    let (exec, issuer) = (parse(&private_body()).unwrap(), world.head(OrderKind::Exec).owner);
    let seal = |purpose: String| {
        envelope::seal(&purpose, &["one\0two"], &[Recipient::of_own_key(&node)], &[1; 32].into()).unwrap()
    };
    let (script, secrets) = (seal(exec.script_purpose(&issuer)), seal(exec.secrets_purpose(&issuer)));
    let opens = |exec: &Exec, issuer: &OwnerId| {
        [(exec.script_purpose(issuer), &script), (exec.secrets_purpose(issuer), &secrets)]
            .map(|(purpose, sealed)| envelope::open(&purpose, sealed, &node).is_ok())
    };
    assert_eq!(opens(&exec, &issuer), [true; 2]);
    assert!(envelope::open(&exec.script_purpose(&issuer), &secrets, &node).is_err());
    assert_eq!(opens(&exec, &"ab".repeat(16).parse().unwrap()), [false; 2]);
    for (pointer, value, expected) in [
        ("/script/sha256", json!(Digest::of(b"echo $TOKEN")), [true, false]),
        ("/interpreter", json!("bash"), [false; 2]),
        ("/inputs/arguments", json!(["ab"]), [false; 2]),
        ("/inputs/environment/0/value", json!("2"), [false; 2]),
        ("/inputs/secrets/names", json!(["KEY", "TOKEN"]), [false; 2]),
        ("/inputs/readers", reader(2), [false; 2]),
    ] {
        let mut other = private_body();
        *other.pointer_mut(pointer).unwrap() = value;
        assert_eq!(opens(&parse(&other).unwrap(), &issuer), expected, "{pointer}");
    }
    assert_eq!(opens(&Exec { account: "nobody".parse().ok(), ..exec }, &issuer), [false; 2]);
}

#[test]
fn schedule_takes_arguments_but_nothing_encrypted() {
    let can_repeat = |body: Value| RepeatedJob::<Body>::new(OrderKind::Exec, body.to_string()).is_some();
    assert!(can_repeat(with_inputs(&json!({"arguments": ["a"], "environment": [{"name": "A", "value": "1"}]}))));
    assert!(!can_repeat(with_inputs(&json!({"secrets": {"names": ["TOKEN"], "file": file(9)}}))));
    assert!(!can_repeat(private_body()));
}
