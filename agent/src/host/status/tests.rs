use super::*;
use crate::host::scratch::Scratch;

#[test]
fn refusal_is_persisted_but_heartbeat_is_not() {
    let scratch = Scratch::new();
    let root = scratch.root();
    let state = StateDir::lock(&root, "test").unwrap();
    assert_eq!(read(&root).unwrap(), None);
    let mut file = StatusFile::new(&root);
    let mut status = AgentStatus { doing: AgentPhase::Heartbeating, heartbeats: 1, ..AgentStatus::default() };
    file.write(&state, &status);
    let lasting = || state.read(StateFile::Status).unwrap().unwrap();
    let first = lasting();
    status.heartbeats = 2;
    status.last_heartbeat = Some(UnixTime::from_secs(5));
    file.write(&state, &status);
    assert_eq!(lasting(), first);
    assert_eq!(read(&root).unwrap(), Some(status.clone()));
    let refusal = |at, detail: &str| CallRefusal {
        since: None,
        at: UnixTime::from_secs(at),
        call: "heartbeat".into(),
        reason: None,
        what: format!("outer: inner: {detail}"),
        hint: "nothing".into(),
    };
    status.refusals = vec![refusal(9, "10.0.0.1")];
    file.write(&state, &status);
    let second = lasting();
    assert_ne!(second, first);
    for at in 10..40_u32 {
        status.refusals = vec![refusal(at.into(), &at.to_string())];
        status.clock_offset_seconds = Some(59 + i64::from(at % 3));
        file.write(&state, &status);
    }
    // The first clock offset was written, but none of the later details.
    let third = lasting();
    assert!(String::from_utf8(third).unwrap().contains("inner: 10\""));
    assert_eq!(read(&root).unwrap(), Some(status));
    // After a reboot the persistent copy is used.
    std::fs::remove_dir_all(root.runtime()).unwrap();
    let after = read(&root).unwrap().unwrap();
    assert_eq!(error_gist(&after.refusals[0].what), "outer: inner");
}

#[test]
fn executed_order_is_persisted_but_refused_is_not() {
    use lucia_proto::orders::OrderId;

    let scratch = Scratch::new();
    let root = scratch.root();
    let state = StateDir::lock(&root, "test").unwrap();
    let mut file = StatusFile::new(&root);
    let owners = Some(OwnersStatus { roster_version: 1, ..OwnersStatus::default() });
    let mut status = AgentStatus { owners, ..AgentStatus::default() };
    file.write(&state, &status);
    let lasting = || state.read(StateFile::Status).unwrap().unwrap();
    let first = lasting();
    let seen = |refused| RecentOrder {
        code: OrderId::from_head_json("a").verification_code(),
        kind: None,
        at: UnixTime::EPOCH,
        refused,
    };
    status.owners.as_mut().unwrap().orders.push(seen(Some(OrderCode::Malformed)));
    file.write(&state, &status);
    assert!(lasting() == first);
    assert_eq!(read(&root).unwrap(), Some(status.clone()), "it is shown all the same");
    status.owners.as_mut().unwrap().orders.push(seen(None));
    file.write(&state, &status);
    assert!(lasting() != first);
}
