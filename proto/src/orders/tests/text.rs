//! The signed text, and the lines derived from it.

use super::*;
use crate::base::challenge::Nonce;
use crate::base::digest::Digest;
use crate::base::json::JsonErrorKind;
use crate::base::limits::{ORDER_LIFETIME_MAX, ORDER_MAX, ORDER_NODES_MAX};
use crate::base::time::UnixTime;
use crate::test_support::json_error_summary;
use proptest::prelude::*;

/// Parses an order's head, or returns the field for which it is rejected.
fn parse(text: &str) -> Result<OrderHead, String> {
    OrderHead::parse(text).map_err(|error| json_error_summary(&error).split(": ").next().unwrap().to_owned())
}

#[test]
fn order_head_is_bounded_and_canonical() {
    let world = world();
    let once = world.draft(OrderKind::Admit, |_| ()).head_json;
    let state = world.whole_set_draft("alice", 4, &[1]).head_json;
    assert!(parse(&world.draft(OrderKind::SshKey, |_| ()).head_json).is_ok());
    assert!(parse(&once).is_ok() && parse(&state).is_ok());
    let id = world.node.node_id.as_str();
    let nodes = |ids: &[&str]| once.replacen(&format!("[\"{id}\"]"), &format!("[\"{}\"]", ids.join("\",\"")), 1);
    let (low, high) = ("0".repeat(32), "f".repeat(32));
    assert!(parse(&nodes(&[&low, id, &high])).is_ok());
    let end = NOW.plus(ORDER_LIFETIME_MAX);
    let until = |time: UnixTime| once.replacen(&end.to_string(), &time.to_string(), 1);
    assert!(parse(&until(NOW.plus(SECOND))).is_ok());
    let many = |count: usize| {
        let ids: Vec<_> = (0..count).map(|at| format!("\"{at:032x}\"")).collect();
        once.replacen(&format!("\"{id}\""), &ids.join(","), 1)
    };
    assert!(parse(&many(ORDER_NODES_MAX)).is_ok());
    let nonce = Nonce::from_bytes(&[6; 32]);
    for (name, text, want) in [
        ("nobody", nodes(&[]).replacen("[\"\"]", "[]", 1), "nodes"),
        ("too many", many(ORDER_NODES_MAX + 1), "nodes"),
        ("one twice", nodes(&[id, id]), "nodes"),
        ("falling", nodes(&[&high, &low]), "nodes"),
        ("an id in upper case", nodes(&[&"F".repeat(32)]), "nodes[0]"),
        ("all", nodes(&["all"]), "nodes[0]"),
        ("a pattern", nodes(&["*"]), "nodes[0]"),
        ("a second over a day", until(end.plus(SECOND)), "notAfter"),
        ("over at once", until(NOW), "notAfter"),
        ("over before", until(NOW.minus(SECOND)), "notAfter"),
        ("no end", once.replacen(&format!(",\"notAfter\":\"{end}\""), "", 1), "kind"),
        ("no nonce", once.replacen(&format!(",\"nonce\":\"{nonce}\""), "", 1), "kind"),
        ("a revision besides", once.replacen('{', "{\"revision\":1,", 1), "kind"),
        ("the terms of a state", state.replacen("ssh-key", "admit", 1), "kind"),
        ("the terms of what is done once", once.replacen("\"admit\"", "\"ssh-key\"", 1), "kind"),
        ("no subject", state.replacen(",\"subject\":\"alice\"", "", 1), "kind"),
        ("revision 0", state.replacen("\"revision\":4", "\"revision\":0", 1), "revision"),
        ("a revision that is no number", state.replacen("\"revision\":4", "\"revision\":\"4\"", 1), "revision"),
        ("a revision below 0", state.replacen("\"revision\":4", "\"revision\":-1", 1), "revision"),
        ("a subject with a slash", state.replacen("\"alice\"", "\"a/b\"", 1), "subject"),
        ("a short nonce", once.replacen(nonce.as_str(), "AAAA", 1), "nonce"),
    ] {
        assert_eq!(parse(&text).expect_err(name), want, "{name}");
    }
    let long = OrderHead::parse(&format!("{once}{}", " ".repeat(ORDER_MAX))).unwrap_err();
    assert_eq!(long.kind(), &JsonErrorKind::TooLarge { max_bytes: ORDER_MAX });
}

fn mismatched_field(head: OrderHead, body: &Body) -> &'static str {
    match Draft::new(head, body) {
        Err(DraftError::HeadMismatch(error)) => error.field,
        other => panic!("{other:?}"),
    }
}

#[test]
fn head_and_body_must_match() {
    let world = world();
    let body = |kind| world.body(kind);
    let two = |kind| {
        let mut head = world.head(kind);
        head.nodes = vec![world.node.node_id.clone(), world.other.node_id.clone()];
        head.nodes.sort();
        head
    };
    for kind in OrderKind::ALL {
        assert!(Draft::new(world.head(*kind), &body(*kind)).is_ok(), "{kind:?}");
        // A single-node kind names one node; `label` and the kinds that only nodes execute may name many.
        let both = Draft::new(two(*kind), &body(*kind));
        assert_eq!(
            both.is_ok(),
            kind.executors() == [Actor::Node] || *kind == OrderKind::Label || kind.is_listed_by_worker(),
            "{kind:?}"
        );
    }
    let Body::Admit(mut admit) = body(OrderKind::Admit) else { panic!() };
    admit.fingerprint = world.other.fingerprint;
    assert_eq!(mismatched_field(world.head(OrderKind::Admit), &Body::Admit(admit.clone())), "fingerprint");
    admit.fingerprint = world.node.fingerprint;
    admit.replaces = Some(world.node.node_id.clone());
    assert_eq!(mismatched_field(world.head(OrderKind::Admit), &Body::Admit(admit)), "replaces");
    let set = world.whole_set_draft("alice", 4, &[1]);
    let set = set.parse().unwrap();
    let Body::SshKey(SshKeyOrder::WholeSet(mut keys)) = set.body().clone() else { panic!() };
    assert_eq!(mismatched_field(set.head().clone(), &body(OrderKind::SshKey)), "subject");
    assert_eq!(mismatched_field(world.head(OrderKind::SshKey), set.body()), "subject");
    keys.keys.push(keys.keys.first().unwrap().clone());
    assert_eq!(mismatched_field(set.head().clone(), &Body::SshKey(SshKeyOrder::WholeSet(keys.clone()))), "keys");
    keys.keys.truncate(1);
    keys.account = "bob".parse().unwrap();
    assert_eq!(mismatched_field(set.head().clone(), &Body::SshKey(SshKeyOrder::WholeSet(keys))), "account");
    let Body::CloneDecision(decision) = body(OrderKind::CloneDecision) else { panic!() };
    for (decided, start_id) in [(Decision::Split, decision.start_id.clone()), (Decision::Keep, None)] {
        let body = CloneDecision { decision: decided, start_id, ..decision.clone() };
        assert_eq!(mismatched_field(world.head(OrderKind::CloneDecision), &Body::CloneDecision(body)), "startId");
    }
    let Body::ReleaseLapse(mut lapse) = body(OrderKind::ReleaseLapse) else { panic!() };
    lapse.fingerprint = world.other.fingerprint;
    assert_eq!(mismatched_field(world.head(OrderKind::ReleaseLapse), &Body::ReleaseLapse(lapse)), "fingerprint");
    // A body of another kind does not even have the right shape.
    assert!(matches!(Draft::new(world.head(OrderKind::Admit), &body(OrderKind::SshKey)), Err(DraftError::Body(_))));
}

#[test]
fn ordered_ssh_key_must_be_bare() {
    let world = world();
    let good = world.order(OrderKind::SshKey).body;
    let Body::SshKey(keys) = Body::parse(OrderKind::SshKey, &good).unwrap() else { panic!() };
    let key = keys.grants()[0].key.key().to_string();
    for (name, line) in [
        ("a comment", format!("{key} alice@laptop")),
        ("an option", format!("command=\\\"id\\\" {key}")),
        ("two keys", format!("{key}\\n{key}")),
        ("a line end", format!("{key}\\n")),
        ("a space before", format!(" {key}")),
        ("two spaces", key.replacen(' ', "  ", 1)),
        ("no key", String::new()),
    ] {
        assert!(Body::parse(OrderKind::SshKey, &good.replacen(&key, &line, 1)).is_err(), "{name}");
    }
    for (name, text) in [
        ("root", good.replacen("\"account\":\"alice\"", "\"account\":\"root\"", 1)),
        ("a member more", good.replacen('{', "{\"options\":\"\",", 1)),
        ("two forms", good.replacen('{', "{\"account\":\"alice\",\"keys\":[],", 1)),
        ("a hidden label", good.replacen("laptop", "lap\u{202e}top", 1)),
    ] {
        assert!(Body::parse(OrderKind::SshKey, &text).is_err(), "{name}");
    }
}

#[test]
fn unprintable_label_parses_but_cannot_be_signed() {
    let world = world();
    let draft = world.draft(OrderKind::SshKey, |_| ());
    let mut head = OrderHead::parse(&draft.head_json).unwrap();
    assert!(draft.parse_for_signing().is_ok());
    for hidden in ["lap\u{3164}top", "lap\u{a0}top", "laptop\u{fe0f}", "lap\u{2800}top", "laptop\u{301}\u{301}\u{301}"]
    {
        let body = draft.body.replacen("laptop", hidden, 1);
        assert_ne!(body, draft.body);
        head.body_sha256 = Digest::of(body.as_bytes());
        let old = Draft { head_json: json::to_string(&head).unwrap(), body };
        let read = old.parse().unwrap();
        assert!(matches!(old.parse_for_signing(), Err(DraftError::Misleading(_))), "{hidden:?}");
        assert!(matches!(Draft::new(head.clone(), read.body()), Err(DraftError::Misleading(_))), "{hidden:?}");
        assert!(read.description_lines().iter().all(|line| crate::base::text::is_printable(line)), "{hidden:?}");
    }
}

#[test]
fn only_a_fully_parsed_draft_is_shown_or_signed() {
    let world = world();
    let draft = world.draft(OrderKind::SshKey, |_| ());
    let read = draft.parse().unwrap();
    assert_eq!(read.verification_code(), OrderId::from_head_json(&draft.head_json).verification_code());
    assert_ne!(
        read.verification_code(),
        world.draft(OrderKind::SshKey, |head| head.issued_at = NOW.plus(SECOND)).parse().unwrap().verification_code()
    );
    let with = |change: &dyn Fn(&mut Draft)| {
        let mut draft = draft.clone();
        change(&mut draft);
        draft.parse().map(|_| ())
    };
    assert!(matches!(with(&|draft| draft.body.push(' ')), Err(DraftError::BodyMismatch)));
    assert!(matches!(with(&|draft| draft.body = "{}".to_owned()), Err(DraftError::BodyMismatch)));
    assert!(matches!(with(&|draft| draft.head_json.push('x')), Err(DraftError::OrderHead(_))));
    // A body that matches the head's hash but is invalid for this kind.
    let swapped = |draft: &mut Draft| {
        let was = Digest::of(draft.body.as_bytes()).to_string();
        draft.body = "{}".to_owned();
        draft.head_json = draft.head_json.replace(&was, &Digest::of(b"{}").to_string());
    };
    assert!(matches!(with(&swapped), Err(DraftError::Body(_))));
    let text = json::to_string(&draft).unwrap();
    assert_eq!(json::from_str::<Draft>(&text, 1 << 16, 4).unwrap(), draft);
}

#[test]
fn description_contains_everything_signed() {
    let world = world();
    for kind in OrderKind::ALL {
        let draft = world.draft(*kind, |_| ());
        let read = draft.parse().unwrap();
        let lines = read.description_lines();
        assert!(lines.iter().all(|line| crate::base::text::is_printable(line)), "{kind:?}: {lines:?}");
        let text = lines.join("\n");
        let signed: serde_json::Value = serde_json::from_str(&draft.head_json).unwrap();
        let mut body: serde_json::Value = serde_json::from_str(&draft.body).unwrap();
        if let Body::Exec(exec) = read.body() {
            body["script"] = exec.script.inline_text().into();
        }
        if let Body::SshKey(SshKeyOrder::Grant(grant)) = read.body() {
            body["grant"]["key"] = grant.key.key().fingerprint().into();
        }
        // A boolean is described in words, which must differ for the opposite value.
        for pointer in boolean_pointers(&body) {
            let (mut other, mut others) = (body.clone(), Vec::new());
            *other.pointer_mut(&pointer).unwrap() = (body.pointer(&pointer).unwrap() == false).into();
            Body::parse(*kind, &other.to_string()).unwrap().describe(&mut others);
            assert!(!text.contains(&others.join("\n")), "{kind:?}: {pointer}");
        }
        if let Body::Schedule(ScheduleOrder { plan: Some(plan), .. }) = read.body() {
            let mut job = Vec::new();
            plan.job.body().describe(&mut job);
            body["plan"]["job"] = job.into();
            body["plan"]["times"]["windowSeconds"] = "within 2 h".into();
            body["plan"]["times"]["offsets"][0]["minutes"] = "UTC+01:00".into();
        }
        if let Body::Stack(stack) = read.body() {
            body["logKey"] = stack.log_readers()[0].key().fingerprint().to_string().into();
        }
        if let Body::CopyFrom(copy) = read.body() {
            body["readers"] = copy.readers[0].0.fingerprint().to_string().into();
        }
        if let Body::JoinToken(order) = read.body() {
            body["create"]["key"] = order.fingerprint().to_string().into();
        }
        let mut leaves = Vec::new();
        collect_leaves(&signed, &mut leaves);
        collect_leaves(&body, &mut leaves);
        assert!(leaves.len() >= 7, "{leaves:?}");
        for leaf in leaves {
            // The body is shown in full in place of its hash, and keep is worded differently.
            let is_shown = text.contains(&leaf) || leaf == read.head().body_sha256.to_string() || leaf == "keep";
            assert!(is_shown, "{kind:?}: {leaf}\n{text}");
        }
    }
    let mut admit = world.body(OrderKind::Admit);
    if let Body::Admit(body) = &mut admit {
        body.replaces = Some(world.other.node_id.clone());
    }
    let lines =
        Draft::new(world.head(OrderKind::Admit), &admit).unwrap().parse().unwrap().description_lines().join("\n");
    assert!(lines.contains(&format!("of node {}, whose key is permanently barred", world.other.node_id)), "{lines}");
}

fn boolean_pointers(value: &serde_json::Value) -> Vec<String> {
    let below = |(name, member)| boolean_pointers(member).into_iter().map(move |rest| format!("/{name}{rest}"));
    let own = value.is_boolean().then(String::new);
    value.as_object().into_iter().flatten().flat_map(below).chain(own).collect()
}

fn collect_leaves(value: &serde_json::Value, out: &mut Vec<String>) {
    match value {
        serde_json::Value::Object(members) => members.values().for_each(|value| collect_leaves(value, out)),
        serde_json::Value::Array(values) => values.iter().for_each(|value| collect_leaves(value, out)),
        serde_json::Value::String(text) => out.push(text.clone()),
        serde_json::Value::Bool(_) => {}
        other => out.push(other.to_string()),
    }
}

/// Recovers the text from its lines, or returns `None` if a line is ambiguous.
fn unquote_lines(lines: &[String]) -> Option<String> {
    let mut out = Vec::new();
    for line in lines {
        let (mark, rest) = line.split_at(2);
        if mark == ": " {
            out.push(rest.replace("    ", "\t"));
            continue;
        }
        let mut text = String::new();
        let mut parts = rest.split(if mark == "! " { '\\' } else { '\n' });
        text.push_str(parts.next()?);
        for part in parts {
            let (hex, after) = part.strip_prefix("u{")?.split_once('}')?;
            text.push(char::from_u32(u32::from_str_radix(hex, 16).ok()?)?);
            text.push_str(after);
        }
        out.push(text);
    }
    Some(out.join("\n"))
}

#[test]
fn quoted_script_shows_every_character() {
    for (text, want) in [
        ("id", vec!["| id"]),
        ("", vec!["| "]),
        ("a\nb\n", vec!["| a", "| b", "| "]),
        ("a\tb", vec![": a    b"]),
        ("\t\techo a  b\n\t", vec![":         echo a  b", ":     "]),
        ("a    b", vec!["| a    b"]),
        ("\t EOF", vec!["! \\u{9} EOF"]),
        (" \tEOF", vec!["!  \\u{9}EOF"]),
        ("\ta    b", vec!["! \\u{9}a    b"]),
        ("a \\\t", vec!["! a \\u{5c}\\u{9}"]),
        ("\ta\r", vec!["! \\u{9}a\\u{d}"]),
        ("a\\u{9}b", vec!["| a\\u{9}b"]),
        ("\u{1b}[2K", vec!["! \\u{1b}[2K"]),
        ("ls #\u{202e}", vec!["! ls #\\u{202e}"]),
        ("a\rb", vec!["! a\\u{d}b"]),
        ("a\u{2028}b", vec!["! a\\u{2028}b"]),
        ("zero\u{200b}width", vec!["! zero\\u{200b}width"]),
        ("  two  ", vec!["|   two  "]),
    ] {
        assert_eq!(quote_lines(text), want, "{text:?}");
    }
    let long = "x".repeat(100_000);
    assert_eq!(unquote_lines(&quote_lines(&long)), Some(long));
}

proptest! {
    #[test]
    fn two_scripts_never_look_alike(text in "[a\\\\u{9}\t\n\u{1b}|!: ]{0,24}|(a|\t| |   ){0,8}") {
        let lines = quote_lines(&text);
        prop_assert!(lines.iter().all(|line| crate::base::text::is_printable(line)));
        // If each text can be recovered from its lines, no two texts share them.
        prop_assert_eq!(unquote_lines(&lines), Some(text));
    }
}

#[test]
fn summary_describes_the_order_briefly() {
    let world = world();
    let summarize = |body: &Body| body.summary().unwrap().as_str().to_owned();
    assert_eq!(summarize(&world.body(OrderKind::SshKey)), "alice: grant laptop");
    let revocation = Body::SshKey(crate::test_support::revoke_key(Some("bob"), 1));
    assert!(summarize(&revocation).starts_with("bob: revoke SHA256:"));
    let name = world.node.hostname.to_string();
    for kind in [OrderKind::Admit, OrderKind::ReleaseLapse, OrderKind::RemoveIdentity] {
        assert_eq!(summarize(&world.body(kind)), name);
    }
    assert!(summarize(&world.body(OrderKind::CloneDecision)).starts_with(&format!("{name}: ")));
}
