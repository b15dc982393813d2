//! The bounds of the kinds that run as jobs.

use serde_json::json;

use super::*;
use crate::base::bytes::Base64;

fn is_valid(kind: OrderKind, body: &serde_json::Value) -> bool {
    Body::parse(kind, &body.to_string()).is_ok_and(|body| body.check_head(&[], None).is_ok())
}

#[test]
fn script_that_would_be_misread_cannot_be_signed() {
    for (interpreter, text, expected) in [
        (Interpreter::Python3, "\u{feff}pass\n", Err(MisleadingText::ByteOrderMark)),
        (Interpreter::Bash, "touch x\r\n", Err(MisleadingText::WindowsLineEnds)),
        (Interpreter::Python3, "pass\r\n", Ok(())),
    ] {
        assert_eq!(interpreter.check_reads_as_shown(text), expected, "{text:?}");
    }
}

#[test]
fn exec_body_is_bounded_and_names_no_program() {
    let script = |bytes: &[u8]| json!(Base64::<20_000>::truncated(bytes));
    for (member, value, valid) in [
        ("script", script(&[b'#'; 16_384]), true),
        ("script", script(&[b'#'; 16_385]), false),
        ("script", script(b""), false),
        ("script", script(b"a\0"), false),
        ("script", script(b"\xff"), false),
        ("script", script(b"a\r\n"), true),
        ("timeoutSeconds", json!(0), false),
        ("timeoutSeconds", json!(86_400), true),
        ("timeoutSeconds", json!(86_401), false),
        ("memoryMib", json!(15), false),
        ("memoryMib", json!(1 << 20), true),
        ("memoryMib", json!((1 << 20) + 1), false),
        ("interpreter", json!("python3"), true),
        ("interpreter", json!("/bin/sh"), false),
        ("account", json!("www-data"), true),
        ("account", json!("0"), false),
        ("account", json!("--reuid=0"), false),
        ("arguments", json!(["-c"]), false),
    ] {
        let mut body = json!({"interpreter": "sh", "script": script(b"id"), "timeoutSeconds": 1});
        body[member] = value;
        assert_eq!(is_valid(OrderKind::Exec, &body), valid, "{:.80}", body.to_string());
    }
}

#[test]
fn service_must_be_a_valid_non_agent_unit() {
    let is_valid = |name| is_valid(OrderKind::RestartService, &json!({"service": name}));
    for name in ["nginx.service", "getty@tty1.service", r"systemd-fsck@dev-a\x2db.service", "lucia-controller.service"]
    {
        assert!(is_valid(name), "{name}");
    }
    let names = "nginx reboot.target .service -H.service *.service a/b.service $A.service %n.service getty@.service \
                 a@b@c.service a\n.service lucia-node-agent.service lucia-exec-0000-0000-0000.service";
    for name in names.split(' ') {
        assert!(!is_valid(name), "{name}");
    }
}

#[test]
fn full_memory_of_version_0_4_takes_further_jobs() {
    let world = world();
    let mut memory = json!(world.memory);
    memory["nonces"] =
        vec![json!({"nonce": crate::base::challenge::Nonce::from_bytes(&[1; 32]), "until": NOW}); 1024].into();
    let memory = serde_json::from_value(memory).unwrap();
    let by = CheckContext { memory: &memory, ..world.check_context(OrderKind::Exec) };
    assert!(world.order(OrderKind::Exec).verify(&by).is_ok());
}
