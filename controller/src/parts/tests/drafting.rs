//! Orders that the controller drafts for an owner at the page.

use lucia_people::api::audit::AuditVia;
use lucia_people::api::owner_api::DraftForm;
use lucia_proto::base::code::Code;
use lucia_proto::orders::{OrderKind, Terms};

use super::bench::{World, refusal_code};
use super::owners::{order_world, publish_roster};
use crate::parts::Requester;

#[test]
fn form_becomes_a_canonical_draft_of_its_owner() {
    let world = World::new();
    let fleet = order_world(&world);
    publish_roster(&world, &fleet);
    let node = world.node(1);
    let (id, name) = (fleet.alice.id.clone(), "alice".parse().unwrap());
    let alice = Requester::Owner { id, name, from: "192.0.2.99".parse().unwrap(), via: AuditVia::Key };
    let form = |kind: OrderKind| {
        let body = match kind {
            OrderKind::RemoveIdentity => format!(r#"{{ "hostname": "{}" }}"#, node.node.hostname),
            _ => fleet.body(kind).to_text().unwrap(),
        };
        DraftForm { kind, nodes: vec![node.id().clone()], body, seen_labels: None }
    };
    for kind in [OrderKind::SshKey, OrderKind::RemoveIdentity] {
        let view = world.parts.orders.add_draft_from_form(form(kind), &alice).unwrap();
        let read = view.draft.parse().unwrap();
        let head = read.head();
        assert_eq!((head.kind, &head.owner, head.issued_at), (kind, &fleet.alice.id, world.now()));
        assert_eq!(head.terms == Terms::State, kind.is_state());
        assert!(!view.draft.body.contains(": "), "written as every program writes it");
        assert_eq!(world.parts.orders.get_draft(&read.verification_code()).unwrap(), view);
    }
    // The same form twice makes two orders, each with its own nonce.
    let twice =
        [0, 1].map(|_| world.parts.orders.add_draft_from_form(form(OrderKind::RemoveIdentity), &alice).unwrap());
    assert_ne!(twice[0].draft, twice[1].draft);

    type Spoil = fn(&mut DraftForm);
    let cases: [(Code, OrderKind, Spoil); 4] = [
        (Code::OrderRefused, OrderKind::SshKey, |form| form.body = r#"{"account":"alice","keys":[]}"#.to_owned()),
        (Code::OrderRefused, OrderKind::SshKey, |form| form.body = r#"{"account":"alice"}"#.to_owned()),
        (Code::OrderRefused, OrderKind::SshKey, |form| form.nodes.clear()),
        (Code::UnknownNode, OrderKind::SshKey, |form| form.nodes = vec!["00".repeat(16).parse().unwrap()]),
    ];
    for (number, (want, kind, spoil)) in cases.into_iter().enumerate() {
        let mut form = form(kind);
        spoil(&mut form);
        assert_eq!(refusal_code(world.parts.orders.add_draft_from_form(form, &alice)), Some(want), "case {number}");
    }
    let operator = world.parts.orders.add_draft_from_form(form(OrderKind::SshKey), &Requester::Operator(0));
    assert_eq!(refusal_code(operator), Some(Code::InvalidOnboardingRequest));
}
