//! Group J: malformed JSON, outside and inside the signed text.

use lucia_proto::base::code::Code;
use lucia_proto::calls::Endpoint;

use super::Stack;

/// Returns the text with one substitution.
fn replace_once(text: &str, from: &str, to: &str) -> String {
    assert!(text.contains(from), "{from} in {text}");
    text.replacen(from, to, 1)
}

/// Returns named corruptions of a good report.
fn reports(good: &str) -> Vec<(&'static str, String)> {
    let purpose = r#""purpose":"heartbeat""#;
    let more = |text: &str| replace_once(good, purpose, &format!("{purpose},{text}"));
    let deep = format!(r#""extensions":{}{}"#, "[".repeat(129), "]".repeat(129));
    vec![
        ("duplicate", more(purpose)),
        ("escaped", more(r#""\u0070urpose":"heartbeat""#)),
        ("nested", more(r#""extensions":{"a":1,"a":1}"#)),
        ("list", format!("[{good}]")),
        ("null", replace_once(good, r#""heartbeat""#, "null")),
        ("text", format!("{good:?}")),
        ("unknown member", more(r#""isAdmin":true"#)),
        ("1e400", more(r#""gpuPercent":1e400"#)),
        ("minus nothing", more(r#""gpuPercent":-0"#)),
        ("30 digits", more(r#""gpuPercent":0.123456789012345678901234567890"#)),
        ("fraction", replace_once(good, r#""uptimeSeconds":"#, r#""uptimeSeconds":1.0,"x":"#)),
        ("2^53 + 1", more(r#""storageTotalBytes":9007199254740993"#)),
        ("deep", more(&deep)),
        ("surrogate", replace_once(good, r#""osVersion":""#, r#""osVersion":"\ud800"#)),
        ("NUL", replace_once(good, r#""osVersion":""#, r#""osVersion":"\u0000"#)),
        ("U+FFFE", replace_once(good, r#""osVersion":""#, "\"osVersion\":\"\u{fffe}")),
        ("BOM", format!("\u{feff}{good}")),
        ("bytes", format!("{good}x")),
        ("second", format!("{good}{good}")),
        ("comment", replace_once(good, "{", "{/**/")),
    ]
}

fn envelopes(good: &str) -> Vec<(&'static str, Vec<u8>)> {
    let proof = r#""proof":"#;
    let before = |text: &str| replace_once(good, proof, &format!("{text},{proof}")).into_bytes();
    let at = good.find("reportJson").unwrap() + 20;
    let mut invalid = good.as_bytes().to_vec();
    invalid[at] = 0xff;
    let mut overlong = good.as_bytes().to_vec();
    overlong.splice(at..at + 1, [0xc0, 0xaf]);
    vec![
        ("duplicate", before(r#""proof":{}"#)),
        ("escaped", before(r#""\u0070roof":{}"#)),
        ("list", format!("[{good}]").into_bytes()),
        ("by place", b"[\"pem\",{}]".to_vec()),
        ("null", b"null".to_vec()),
        ("text", b"\"x\"".to_vec()),
        ("number", b"1".to_vec()),
        ("unknown member", before(r#""extra":1"#)),
        ("inside", replace_once(good, r#""challengeId":"#, r#""alg":"none","challengeId":"#).into_bytes()),
        ("1e400", before(r#""x":1e400"#)),
        ("deep", before(&format!(r#""x":{}{}"#, "[".repeat(30_000), "]".repeat(30_000)))),
        ("UTF-8", invalid),
        ("overlong", overlong),
        ("BOM", format!("\u{feff}{good}").into_bytes()),
        ("trailing", format!("{good}{good}").into_bytes()),
        ("empty", Vec::new()),
    ]
}

#[tokio::test]
async fn group_j_is_refused_and_changes_nothing() {
    let mut stack = Stack::up("stack-json").await;
    let (before, certificate) = (stack.files(), stack.certificate());
    let mut stranger = stack.stranger().await;
    let good = stack.beat.clone();
    for (name, report) in reports(&good) {
        let challenge = stranger.challenge(stack.id()).await;
        let proof = stack.prove(stack.key(), &challenge, &report);
        let reply = stranger.send_proof(Endpoint::Heartbeat, stack.id(), &certificate, proof).await;
        assert_eq!((reply.status, reply.code()), (400, Some(Code::InvalidBody)), "signed {name}: {reply:?}");
        // These have valid signatures, so they count against the rate limit.
        tokio::time::sleep(std::time::Duration::from_millis(110)).await;
    }
    let challenge = stranger.challenge(stack.id()).await;
    let proof = stack.prove(stack.key(), &challenge, &good);
    let call = lucia_proto::node::report::NodeCall { certificate_pem: certificate.clone(), proof };
    let text = serde_json::to_string(&call).unwrap();
    for path in [Endpoint::Heartbeat, Endpoint::Renew, Endpoint::Enroll, Endpoint::Grant, Endpoint::Progress] {
        for (name, body) in envelopes(&text) {
            let reply = stranger.post(&path.path_for(stack.id()), body).await;
            assert_eq!((reply.status, reply.code()), (400, Some(Code::InvalidBody)), "{path:?} {name}: {reply:?}");
        }
    }
    stack.assert_unchanged(&before);
    // The signature covers the exact bytes, and this is the same value encoded differently.
    let spaced = replace_once(&good, "{", "{ \n");
    let mut proof = stack.prove(stack.key(), &challenge, &good);
    proof.report_json = spaced.clone();
    let reply = stranger.send_proof(Endpoint::Heartbeat, stack.id(), &certificate, proof).await;
    assert_eq!(reply.code(), Some(Code::NodeIdentityInvalid), "{reply:?}");
    stack.assert_unchanged(&before);
    stack.assert_node_works().await;
}
