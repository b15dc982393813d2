//! The list of orders: paging, outcomes, and which orders can still be discarded.

use expect_test::expect_file;
use lucia_people::api::host_api::EventsView;
use lucia_people::api::order_state::DraftState;
use lucia_proto::files::owner_queue::Outcome;
use lucia_proto::orders::{Draft, OrderCode, OrderKind};

use crate::orders::{drafts_view, serve_node, serve_nodes, serve_roster};
use crate::server::{Caller, ScriptedController, refusal, respond_with, step};
use crate::workstation::{Workstation, assert_exit, normalize_output, output_text, refusal_code, world};

#[test]
fn long_order_list_is_paged() {
    let world = world();
    let all: Vec<Draft> = (0..101)
        .map(|number| {
            let at = world.now.minus(std::time::Duration::from_secs(number));
            world.draft(OrderKind::SshKey, |head| head.issued_at = at)
        })
        .collect();
    let part = |drafts_of: &[Draft]| {
        drafts_view(&world, &drafts_of.iter().map(|draft| (draft, DraftState::Done, vec![])).collect::<Vec<_>>())
    };
    let after = all[99].parse().unwrap().verification_code();
    let script = vec![
        respond_with("GET /api/host/orders", &part(&all[..100])),
        respond_with(format!("GET /api/host/orders?after={after}"), &part(&all[100..])),
        serve_roster(&world),
    ];
    let server = ScriptedController::new(world.clone(), script);
    let last = all[100].parse().unwrap().verification_code();
    assert_exit(&Workstation::alice(&world, server.port).run(&["orders"]), 0, last.as_str());
    server.finish();
    // Orders for hundreds of nodes come a few at a time.
    let outcome = |number: u16| Outcome {
        node_id: format!("{number:032x}").parse().unwrap(),
        at: world.now,
        refused: Some(OrderCode::NoFreshness),
    };
    let outcomes: Vec<Outcome> = (0..512).map(outcome).collect();
    let many: Vec<_> = all[..7].iter().map(|draft| (draft, DraftState::Signed, outcomes.clone())).collect();
    let after = all[6].parse().unwrap().verification_code();
    let script = vec![
        respond_with("GET /api/host/orders", &drafts_view(&world, &many)),
        respond_with(format!("GET /api/host/orders?after={after}"), &part(&all[100..])),
        serve_roster(&world),
        serve_nodes(&world),
        respond_with(
            "GET /api/host/events?after=0&limit=500&wait=0",
            &EventsView { events: Vec::new(), last_sequence: 0 },
        ),
    ];
    let server = ScriptedController::new(world.clone(), script);
    assert_exit(&Workstation::alice(&world, server.port).run(&["orders"]), 0, last.as_str());
    server.finish();
}

#[test]
fn orders_are_listed_with_what_became_of_them() {
    let world = world();
    let open = world.draft(OrderKind::RemoveIdentity, |_| ());
    let refused = world.draft(OrderKind::SshKey, |_| ());
    let handed = world.draft(OrderKind::ReleaseLapse, |_| ());
    let outcome =
        Outcome { node_id: world.node.node_id.clone(), at: world.now, refused: Some(OrderCode::KindForbidden) };
    let mut list = drafts_view(
        &world,
        &[
            (&open, DraftState::Drafted, vec![]),
            (&refused, DraftState::Refused, vec![outcome]),
            (&handed, DraftState::Signed, vec![]),
        ],
    );
    list.drafts[1].about = Some("alice: +laptop".parse().unwrap());
    let (open, code) = (open.parse().unwrap().verification_code(), refused.parse().unwrap().verification_code());
    let out = handed.parse().unwrap().verification_code();
    let line = "GET /api/host/orders";
    let drop = step(format!("DELETE /api/host/orders/{open}"), Caller::Alice, |_, _| (200, "{}".to_owned()));
    let script = vec![
        respond_with(line, &list),
        serve_roster(&world),
        serve_nodes(&world),
        respond_with(line, &list),
        serve_roster(&world),
        serve_roster(&world),
        respond_with(line, &list),
        serve_roster(&world),
        respond_with(line, &list),
        drop,
        respond_with(line, &list),
        serve_nodes(&world),
        serve_roster(&world),
        respond_with(line, &list),
        serve_roster(&world),
        respond_with(line, &list),
        serve_nodes(&world),
        serve_node(&world, "", ""),
        respond_with(line, &list),
        step("GET /api/host/status", Caller::Alice, |_, _| (404, refusal("not_found"))),
    ];
    let server = ScriptedController::new(world.clone(), script);
    let site = Workstation::alice(&world, server.port);
    let output = site.run(&["orders"]);
    let listing = output_text(&output);
    // People are shown by name. Every order is listed, and a refusal comes with its node and fix.
    assert!(listing.contains("  bob  ") && !listing.contains(&world.bob.id.as_str()[..8]), "{listing}");
    for code in [&open, &code, &out] {
        assert!(listing.contains(code.as_str()), "{code}: {listing}");
    }
    assert!(listing.contains(world.node.hostname.as_str()) && listing.contains("kind_forbidden"), "{listing}");
    assert_exit(&output, 0, "policy allow ssh-key");
    expect_file!["snapshots/orders.txt"].assert_eq(&normalize_output(&world, &listing, &[&open, &code, &out]));
    let output = site.run(&["sign", "--list"]);
    assert_exit(&output, 0, open.as_str());
    assert!(!output_text(&output).contains(code.as_str()), "{}", output_text(&output));
    let (done, text) = site.on_terminal(&["orders", "drop", open.as_str(), "--json"], &["no"]);
    assert!(!done && refusal_code(&text) == "not_confirmed", "{text}");
    for part in [open.as_str(), "remove-identity", "alice", &world.now.to_string()] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert_exit(&site.run(&["orders", "drop", open.as_str(), "--yes"]), 0, "");
    site.assert_refused(&["orders", "drop", "ffff-ffff-ffff", "--yes"], 66, "not_found");
    // There is no prompt for an order that cannot be recalled.
    site.assert_refused(&["orders", "drop", out.as_str()], 1, "cannot_drop");
    let output = site.run(&["why", world.node.hostname.as_str()]);
    assert_exit(&output, 0, "policy allow ssh-key");
    assert!(
        output_text(&output).contains("kind_forbidden")
            && output_text(&output).contains("lucia-enrollment-worker pending")
    );
    server.finish();
}
