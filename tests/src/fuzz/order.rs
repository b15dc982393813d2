//! Orders, drafts and the heartbeat replies that carry them, signed by an owner whatever their content.

use std::sync::LazyLock;

use lucia_proto::base::digest::Digest;
use lucia_proto::base::json;
use lucia_proto::base::limits::{ANSWER_MAX, ORDER_AHEAD, REPORT_MAX, SIGNED_ORDER_MAX};
use lucia_proto::orders::exchange::{OrdersReply, OrdersReport};
use lucia_proto::orders::ssh_key::SshKey;
use lucia_proto::orders::{Body, Draft, OrderHead, OrderKind, OrderSignature, SignedOrder};
use lucia_proto::test_support::OrderWorld;
use serde_json::Value;

use super::{NOW, parse_and_cross_check};

/// The fleet of the vectors: SSH keys may be signed on the page there.
pub(super) static WORLD: LazyLock<OrderWorld> = LazyLock::new(|| {
    let mut world = OrderWorld::new(NOW);
    world.change_roster(|roster| roster.page_kinds = vec![OrderKind::SshKey].into());
    world
});

/// The input is an order, a reply with an order, a head, or a body.
pub(super) fn run(input: &[u8]) {
    if let Some(order) = parse_and_cross_check::<SignedOrder>(input, SIGNED_ORDER_MAX) {
        check_order(&order);
        check_order(&signed(&order.head_json, &order.body));
        check_draft(&Draft { head_json: order.head_json, body: order.body });
    }
    if let Some(reply) = parse_and_cross_check::<OrdersReply>(input, ANSWER_MAX) {
        reply.order.as_deref().into_iter().for_each(check_order);
    }
    parse_and_cross_check::<OrdersReport>(input, REPORT_MAX);
    let Ok(text) = std::str::from_utf8(input) else { return };
    text.parse::<SshKey>().iter().for_each(check_key);
    if let Ok(Body::SshKey(keys)) = Body::parse(OrderKind::SshKey, text) {
        keys.grants().iter().for_each(|grant| check_key(grant.key.key()));
    }
    if let Ok(head) = OrderHead::parse(text) {
        assert_eq!(parse_and_cross_check::<OrderHead>(input, usize::MAX).as_ref(), Some(&head));
        check_order(&signed(text, &WORLD.body(head.kind).to_text().unwrap()));
    }
    for kind in OrderKind::ALL {
        if Body::parse(*kind, text).is_err() {
            continue;
        }
        let mut head = WORLD.head(*kind);
        head.body_sha256 = Digest::of(input);
        check_order(&signed(&json::to_string(&head).unwrap(), text));
    }
}

/// Signs like an owner who signs anything.
fn signed(head_json: &str, body: &str) -> SignedOrder {
    let alice = &WORLD.alice;
    let text = alice.key.sign(["lucia-intent-v1\n", head_json].concat().as_bytes()).to_text();
    let signature = OrderSignature::from_owner_key(alice.id.clone(), alice.key.public().fingerprint(), text);
    SignedOrder { head_json: head_json.to_owned(), body: body.to_owned(), signatures: vec![signature] }
}

/// Checks that a node writes an SSH key as one line of two words, whatever came with it.
fn check_key(key: &SshKey) {
    let text = key.to_string();
    assert!(text.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()), "{text:?}");
    assert_eq!(text.split(' ').count(), 2, "{text}");
    assert!(text.starts_with(key.kind().as_str()), "{text}");
    assert_eq!(text.parse::<SshKey>().as_ref(), Ok(key));
}

/// Checks that the text shown before signing is complete, and has nothing that a terminal would interpret.
fn check_draft(draft: &Draft) {
    let Ok(read) = draft.parse() else { return };
    let words = read.description_lines();
    assert!(!words.is_empty());
    assert!(words.iter().all(|line| !line.chars().any(char::is_control)), "{words:?}");
    assert_eq!(
        read.verification_code(),
        lucia_proto::orders::OrderId::from_head_json(&draft.head_json).verification_code()
    );
}

/// Checks that an accepted order is for this node and fleet, current, and signed by an owner, and that it is accepted
/// only as such and only once.
fn check_order(order: &SignedOrder) {
    let Ok(parsed) = OrderHead::parse(&order.head_json) else { return };
    let checker = WORLD.check_context(parsed.kind);
    let Ok(verified) = order.verify(&checker) else { return };
    let head: Value = serde_json::from_str(&order.head_json).unwrap();
    assert_eq!(head["fleet"].as_str(), Some(WORLD.fleet.to_string().as_str()));
    let names = head["nodes"].as_array().unwrap();
    assert!(names.iter().any(|name| name.as_str() == Some(WORLD.node.node_id.as_str())), "{head}");
    assert_eq!(head["bodySha256"].as_str(), Some(Digest::of(order.body.as_bytes()).to_string().as_str()));
    assert!(parsed.issued_at <= NOW.plus(ORDER_AHEAD));
    assert_eq!(head["notAfter"].is_string(), !parsed.kind.is_state());
    let body: Value = serde_json::from_str(&order.body).unwrap();
    let hostname = WORLD.node.hostname.to_string();
    assert!(body["hostname"].is_null() || body["hostname"].as_str() == Some(&hostname), "{body}");
    assert!(verified.signers().iter().any(|owner| head["owner"].as_str() == Some(owner.as_str())));
    for owner in verified.signers() {
        assert!([&WORLD.alice.id, &WORLD.bob.id].contains(&owner), "{owner} orders nothing");
    }
    for changed in [format!("{} ", order.head_json), order.head_json.replacen('{', "{ ", 1)] {
        let changed = SignedOrder { head_json: changed, ..order.clone() };
        assert!(changed.verify(&checker).is_err(), "one byte more, and still signed");
    }
    let mut memory = WORLD.memory.clone();
    let executed = memory.record_for_execution(verified).unwrap();
    assert_eq!(executed.id(), order.id());
    let again = lucia_proto::orders::CheckContext { memory: &memory, ..checker };
    assert!(order.verify(&again).is_err(), "carried out twice");
}
