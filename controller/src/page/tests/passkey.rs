//! Passkeys for orders, and what the documents of an order and a node say about being too late.

use lucia_people::diagnosis::Readiness;
use lucia_proto::owners::owner::KeyUse;

use super::*;
use crate::parts::WaitingPasskey;

const BUTTON: &str = "data-act=\"sign-here\"";

/// The document of a waiting order as alice sees it with this roster, after changing `line` and `frame`.
pub(super) fn render_unsigned_order(
    roster: &Roster,
    kinds: &[OrderKind],
    change: impl FnOnce(&mut DraftLine, &mut PageContext),
) -> String {
    let world = OrderWorld::new(time(NOW));
    let draft = world.draft(OrderKind::SshKey, |_| ());
    let mut line = draft_line(DraftState::Drafted);
    line.signers.clear();
    let mut frame = frame("/orders/{code}");
    frame.drafting.as_mut().unwrap().page_kinds = kinds.to_vec();
    change(&mut line, &mut frame);
    let facts = OrderFacts { line: &line, read: &draft.parse().unwrap(), roster: Some(roster), names: &names() };
    render(&OrderPage::new(frame, &facts)).unwrap()
}

#[test]
fn page_signing_needs_allowed_kind_and_order_passkey() {
    let mut world = OrderWorld::new(time(NOW));
    let kinds = [OrderKind::SshKey];
    world.change_roster(|roster| roster.page_kinds = kinds.to_vec().into());
    let roster = world.roster.roster();
    let open = render_unsigned_order(roster, &kinds, |_, _| ());
    let credential = roster.owners[0].keys[1].credential_id.as_ref().unwrap().to_text();
    let passkeys = format!("data-passkeys=\"{credential}:{}\"", world.alice.passkey.public().fingerprint());
    assert!(
        open.contains(BUTTON) && open.contains(&passkeys) && open.contains("data-rp=\"controller.test\""),
        "{open}"
    );
    // The explanation, which is in `snapshots/order.txt`, and the alternative.
    assert!(open.contains("<strong>") && open.contains("luciactl sign "), "{open}");
    let mut without = roster.clone();
    without.owners[0].keys.retain(|key| key.key_use == KeyUse::OwnerKey);
    let mut viewer = roster.clone();
    viewer.owners[0].role = Role::Viewer;
    for (name, text) in [
        ("at another page", render_unsigned_order(roster, &[], |_, _| ())),
        ("of another kind", render_unsigned_order(roster, &[OrderKind::Admit], |_, _| ())),
        ("without a passkey", render_unsigned_order(&without, &kinds, |_, _| ())),
        ("by a viewer", render_unsigned_order(&viewer, &kinds, |_, _| ())),
        ("by nobody who orders", render_unsigned_order(roster, &kinds, |_, frame| frame.drafting = None)),
        ("twice", render_unsigned_order(roster, &kinds, |line, _| line.signers = vec![world.alice.id.clone()])),
        ("once it is an order", render_unsigned_order(roster, &kinds, |line, _| line.state = DraftState::Signed)),
    ] {
        assert!(!text.contains("sign-here"), "{name}");
    }
    assert!(
        render_unsigned_order(roster, &kinds, |line, _| line.signers = vec![world.bob.id.clone()]).contains(BUTTON)
    );
    // The script learns which kinds can be signed here, and says so for any other kind.
    let keys = |kinds: &[OrderKind]| {
        let mut frame = frame("/keys");
        frame.drafting.as_mut().unwrap().page_kinds = kinds.to_vec();
        render(&KeysPage::new(frame, &[node_states(false)])).unwrap()
    };
    assert!(keys(&[]).contains("data-kinds=\"\"") && keys(&kinds).contains("data-kinds=\"ssh-key \""));
}

pub(super) fn waiting_passkey() -> WaitingPasskey {
    WaitingPasskey { code: passkey().code, label: "<b>alice".parse().unwrap(), source: "2001:db8::/64".to_owned() }
}

#[test]
fn owner_can_see_and_dismiss_waiting_passkeys() {
    let waiting = waiting_passkey();
    let text = |frame: PageContext| {
        render(&AccountPage::new(frame, Some("c.test"), &[], &[], None).with_pending_passkeys(vec![waiting.clone()]))
            .unwrap()
    };
    let act = format!("data-act=\"dismiss-passkey\" data-code=\"{}\"", waiting.code);
    let shown = text(frame("/passkeys"));
    assert!(shown.contains(&act) && shown.contains("2001:db8::/64") && !shown.contains("<b>"));
    assert!(script().contains("'dismiss-passkey'"));
    let viewer = CurrentUser { name: "victor".parse().unwrap(), role: Role::Viewer };
    for who in [Some(viewer), None] {
        assert!(!text(PageContext::new("Passkeys", "/passkeys", who, time(NOW))).contains("dismiss-passkey"));
    }
}

#[test]
fn only_owners_get_the_order_passkey_form() {
    let text = |frame: PageContext| render(&AccountPage::new(frame, Some("c.test"), &[], &[], None)).unwrap();
    let mut open = frame("/passkeys");
    open.drafting.as_mut().unwrap().page_kinds = vec![OrderKind::SshKey];
    let (closed, open) = (text(frame("/passkeys")), text(open));
    let hint = "lucia-enrollment-worker roster page-kinds";
    assert!(closed.contains(hint) && closed.contains("id=\"orders-form\"") && !closed.contains("<code>ssh-key</code>"));
    assert!(
        open.contains("<code>ssh-key</code>")
            && open.contains("luciactl account passkey orders -")
            && !open.contains(hint)
    );
    let viewer = CurrentUser { name: "victor".parse().unwrap(), role: Role::Viewer };
    for who in [Some(viewer), None] {
        assert!(!text(PageContext::new("Passkeys", "/passkeys", who, time(NOW))).contains("orders-form"));
    }
}

#[test]
fn delivered_order_says_it_cannot_be_recalled() {
    let roster = roster();
    let signed = |handed_out| {
        render_unsigned_order(&roster, &[], |line, _| (line.state, line.handed_out) = (DraftState::Signed, handed_out))
    };
    assert!(signed(true).contains("data-handed-out") && !signed(false).contains("data-handed-out"));
}

#[test]
fn a_node_says_whether_it_takes_orders() {
    let mut view = node_view();
    (view.node.frozen, view.frozen) = (false, None);
    let document = |view: &NodeView| {
        let why = Diagnosis::from_view(view, &[]);
        let facts = ServerFacts { view, why: &why, events: &[], certificate: None, agent: None };
        render(&ServerPage::new(frame("/servers/{id}"), &facts)).unwrap()
    };
    let order_status = |asks: bool| {
        Some(from_json(&format!(r#"{{"bundleVersion":1,"rosterVersion":5,"rosterNewest":5,"asks":{asks}}}"#)))
    };
    let wrong = Readiness::AwaitingWorkerTime.describe_problem().unwrap();
    // The command at its end has markup around it.
    let wrong = wrong.rsplit_once(": ").unwrap().0.to_owned();
    for (orders, readiness) in [
        (order_status(false), Readiness::FreshBeforeRestart),
        (order_status(true), Readiness::AwaitingWorkerTime),
        (None, Readiness::Unsupported),
    ] {
        view.orders = orders;
        let text = document(&view);
        assert_eq!(Diagnosis::from_view(&view, &[]).orders, readiness);
        assert!(text.contains(&escaped(&readiness.to_string())), "{readiness:?}: {text}");
        assert_eq!(text.contains(&escaped(&wrong)), readiness == Readiness::AwaitingWorkerTime, "{readiness:?}");
    }
}

#[test]
fn order_with_files_is_never_offered_to_a_passkey() {
    let (mut world, kinds) = (OrderWorld::new(time(NOW)), [OrderKind::UpdateAgent]);
    world.change_roster(|roster| roster.page_kinds = kinds.to_vec().into());
    let text = render_unsigned_order(world.roster.roster(), &kinds, |line, _| line.kind = kinds[0]);
    assert!(!text.contains(BUTTON) && text.contains("--release"), "{text}");
}
