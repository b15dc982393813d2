//! Summaries of orders, derived from the orders before them.

use lucia_proto::orders::{Body, SshKeys};

use super::*;

// spec: PG-100
#[test]
fn key_order_summary_lists_added_and_removed_keys() {
    let (world, fleet) = world_with_owners();
    let Body::SshKey(had) = fleet.body(OrderKind::SshKey) else { panic!("another body") };
    let none = SshKeys { keys: Vec::new(), ..had.clone() };
    let draft = |keys: &SshKeys, revision: u64| {
        let subject = "alice".parse().unwrap();
        let terms = Terms::State { subject, revision };
        let head = OrderHead { terms, ..fleet.head(OrderKind::SshKey) };
        let draft = Draft::new(head, &Body::SshKey(keys.clone())).unwrap();
        world.parts.orders.add_draft(draft.clone(), &OPERATOR).unwrap();
        draft
    };
    let about = |draft: &Draft| draft_line(&world, draft).about.unwrap().as_str().to_owned();
    let (gives, takes, late) = (draft(&had, 1), draft(&none, 2), draft(&had, 9));
    // The first one has not been issued yet, so what a later one changes is unknown.
    assert_eq!(about(&gives), "alice: +laptop");
    let names_none = |about: &str| about.starts_with("alice: ") && !about.contains("laptop");
    assert!(names_none(&about(&takes)) && about(&late) == "alice: laptop", "{}", about(&takes));
    let sign = |draft: &Draft| {
        world.parts.orders.add_signature_and_dispatch(&code_of(draft), fleet.alice.sign(draft), &OPERATOR).unwrap();
    };
    sign(&gives);
    assert!(names_none(&about(&late)) && about(&takes) == "alice: -laptop", "{}", about(&late));
    sign(&takes);
    assert_eq!((about(&gives), about(&late)), ("alice: +laptop".to_owned(), "alice: +laptop".to_owned()));
    let removal = fleet.draft(OrderKind::RemoveIdentity, |_| ());
    world.parts.orders.add_draft(removal.clone(), &OPERATOR).unwrap();
    assert_eq!(about(&removal), fleet.node.hostname.as_str());
}
