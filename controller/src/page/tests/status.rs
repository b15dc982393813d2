//! A machine's state is shown consistently: refused by the worker, settling by itself, or frozen.

use super::*;

/// A machine whose request the worker refused permanently while its admission is unsigned.
#[test]
fn permanent_worker_refusal_replaces_the_signing_hint() {
    let mut machine = approved_machine();
    machine.phase = lucia_proto::node::phase::MachinePhase::AwaitingEnrollment;
    let task = machine.task.as_mut().unwrap();
    task.enrollment_pending_since = Some(time(NOW - 600));
    let text = "hostname: web-1 is reserved by the worker's settings";
    let line = draft_line(DraftState::Drafted);
    let document =
        |machine: &MachineView| render(&MachinePage::new(frame("/devices/{id}"), machine, Some(&line))).unwrap();
    let sign = format!("luciactl sign {}", line.code);
    assert!(document(&machine).contains(&sign));
    machine.task.as_mut().unwrap().refused = lucia_people::api::host_api::Message::from_str_lossy(text);
    let refused = document(&machine);
    assert!(refused.contains("web-1 is reserved") && !refused.contains(&sign), "{refused}");
}

/// Its first half minute: it has a certificate but no heartbeat yet, then a heartbeat but no worker time yet.
#[test]
fn new_node_needs_no_attention_at_first() {
    use lucia_proto::base::limits::{LEAF_BACKDATE, LEAF_LIFETIME};
    let mut row = server_row();
    // As the worker issues it.
    row.line.certificate_expires_at = Some(time(NOW).minus(LEAF_BACKDATE).plus(LEAF_LIFETIME));
    (row.line.state, row.line.last_seen_at, row.orders) = (Liveness::AwaitingHeartbeat, None, None);
    let asks: lucia_people::api::host_api::NodeOrderStatus =
        from_json(r#"{"bundleVersion":1,"rosterVersion":4,"rosterNewest":5,"asks":true}"#);
    for (state, orders) in [(Liveness::AwaitingHeartbeat, None), (Liveness::Online, Some(asks))] {
        (row.line.state, row.orders) = (state, orders);
        let at = |secs| format_live_cells(&row, time(NOW + secs));
        assert_eq!((at(30).look.as_str(), at(30).tone == Tone::Bad), ("", false), "{state:?}");
        assert_ne!(at(90).look, "", "{state:?}");
    }
}

#[test]
fn stale_node_values_are_marked_in_the_list() {
    let document = |state: Liveness| {
        let mut row = server_row();
        row.line.state = state;
        render(&ServersPage::new(frame("/"), &onboarding(vec![]), &[row])).unwrap()
    };
    assert!(document(Liveness::Stale).contains(" class=silent>"));
    assert!(!document(Liveness::Online).contains("class=silent"));
}
