//! Read-only sessions over TLS: every call of people, and what a thief of a session's key would try.

use std::io::Write as _;
use std::time::Duration;

use lucia_controller::http::Timeouts;
use lucia_people::api::audit::{AuditVia, AuditView};
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::read_only::{ReadOnlyForm, ReadOnlyView, ReadScope};
use lucia_people::api::sign_in::SessionsView;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::SESSIONS_PER_OWNER_MAX;
use lucia_proto::node::queries::QueryKind;
use lucia_proto::orders::{OrderId, OrderKind};
use lucia_proto::owners::owner::Role;
use lucia_proto::owners::owner_proof::{OWNER_PROOF_HEADER, OwnerProof};
use lucia_proto::pki::key::PrivateKey;
use lucia_proto::test_support::{OrderWorld, TestOwner, key};
use serde_json::json;

use crate::machine::Machine;
use crate::owners::{call, challenge, owner_request, publish_roster, site_with_owners};
use crate::site::{RawResponse, Site, Tls, exchange, read_response, request};

fn start(site: &Site, who: &TestOwner, key: &PrivateKey, scope: ReadScope) -> RawResponse {
    let form = ReadOnlyForm { public_key_pem: key.public().to_pem(), scope };
    call(site, who, "POST", PeopleCall::StartReadOnly.path(), &json!(form).to_string())
}

/// `who`, signing with the key of a new session.
pub(crate) fn start_session(site: &Site, who: &TestOwner, number: u8, scope: ReadScope) -> TestOwner {
    let session = TestOwner { id: who.id.clone(), ..TestOwner::new(who.name, number) };
    let view: ReadOnlyView = start(site, who, &session.key, scope).read();
    let seconds = if scope == ReadScope::Following { 15 * 60 } else { 12 * 3600 };
    assert_eq!((view.scope, view.expires_at.since(view.since)), (scope, Duration::from_secs(seconds)));
    session
}

fn can_read(site: &Site, session: &TestOwner) -> bool {
    let code = call(site, session, "GET", PeopleCall::Nodes.path(), "").code();
    assert!(code == "200" || code == "actor_required", "{code}");
    code == "200"
}

fn own_path(session: &TestOwner) -> String {
    PeopleCall::EndSession.path_for(&session.key.public().fingerprint().verification_code())
}

#[test]
fn read_only_sessions_reach_only_their_scope() {
    const ALWAYS: &str = "Onboarding Status Thresholds Nodes Agents Node Events Me Roster Trust Drafts StateOrders Draft Progress \
        Ask:services Ask:top Ask:containers Updates History Rollout Labels Sessions Passkeys Tokens Audit Acts States Alerts Stacks \
        JoinTokens Metrics EncryptionKeys Schedules Checks Packages PackageChanges";
    const WITH_LOGS: &str =
        "FetchedCopy SentCopy JobResults JobResult Ask:exec-status Ask:logs Scripts Script StackArchive";
    let (site, world) = site_with_owners();
    let node = Machine::managed(&site, 7);
    let sessions = [(90, ReadScope::Fleet), (91, ReadScope::WithLogs), (92, ReadScope::Following)];
    let sessions = sessions.map(|(number, scope)| start_session(&site, &world.alice, number, scope));
    let before = site.journal();
    let mut allowed = [Vec::new(), Vec::new(), Vec::new()];
    // The other rows are open to anyone, and read no proof.
    for row in PeopleCall::ALL.iter().filter(|row| row.member_access().is_some()) {
        let path = row.path().replace("{id}", node.id().as_str()).replace("{code}", "1a2b-3c4d-5e6f");
        let mut bodies = vec![(format!("{row:?}"), if row.body_max() > 0 { "{}" } else { "" }.to_owned())];
        if *row == PeopleCall::Ask {
            let ask =
                |kind: &QueryKind| (format!("Ask:{}", kind.as_str()), json!({"kind": kind, "body": "{}"}).to_string());
            bodies.extend(QueryKind::ALL.iter().map(ask));
            bodies.push(("Ask:twice".to_owned(), r#"{"kind":"services","kind":"logs","body":"{}"}"#.to_owned()));
        }
        for (name, body) in bodies {
            for (session, allowed) in sessions.iter().zip(&mut allowed) {
                let code = call(&site, session, row.method(), &path.replace("{name}", "a.sh"), &body).code();
                assert_ne!(code, "actor_required", "{name}");
                allowed.extend((code != "role_required").then(|| name.clone()));
            }
        }
    }
    for (mut allowed, want) in allowed.into_iter().zip([
        ALWAYS.to_owned(),
        format!("{ALWAYS} {WITH_LOGS}"),
        format!("{ALWAYS} {WITH_LOGS} WorkerTime"),
    ]) {
        let mut want: Vec<&str> = want.split_whitespace().collect();
        want.sort_unstable();
        allowed.sort();
        assert_eq!(allowed, want);
    }
    assert_eq!(site.journal(), before);
}

#[test]
fn session_key_is_bound_to_owner_fleet_and_request() {
    let (site, world) = site_with_owners();
    let _node = Machine::managed(&site, 7);
    let session = start_session(&site, &world.alice, 90, ReadScope::Fleet);
    let (fleet, path) = (site.ca.root().sha256(), PeopleCall::Nodes.path());
    let send = |site: &Site, proof: &OwnerProof| {
        site.send(&request("GET", path, &[(OWNER_PROOF_HEADER, &proof.to_header())], "")).code()
    };
    let sign = |request, key| OwnerProof::sign(&request, &challenge(&site), key).unwrap();
    let right = || owner_request(fleet, &world.alice.id, "GET", path, "");
    let forger = key(95);
    for (name, proof) in [
        (
            "another fleet",
            sign(owner_request(Digest::of(b"another root"), &world.alice.id, "GET", path, ""), &session.key),
        ),
        ("another owner", sign(owner_request(fleet, &world.bob.id, "GET", path, ""), &session.key)),
        ("another path", sign(owner_request(fleet, &world.alice.id, "GET", "/api/host/audit", ""), &session.key)),
        ("another key", OwnerProof { key: session.key.public().fingerprint(), ..sign(right(), &forger) }),
    ] {
        assert_eq!(send(&site, &proof), "actor_required", "{name}");
    }
    let proof = sign(right(), &session.key);
    assert_eq!([send(&site, &proof), send(&site, &proof)], ["200", "challenge_refused"]);
    assert!(!can_read(&site_with_owners().0, &session), "another controller with the same roster");

    // It starts no session, wider or later, and its key cannot be registered again.
    for key in [&session.key, &forger] {
        assert_eq!(start(&site, &session, key, ReadScope::WithLogs).code(), "role_required");
    }
    for (who, key) in [(&world.alice, &session.key), (&world.victor, &session.key), (&world.victor, &world.alice.key)] {
        assert_eq!(start(&site, who, key, ReadScope::WithLogs).code(), "bad_key");
    }
    assert_eq!(start(&site, &world.mallory, &forger, ReadScope::Fleet).code(), "actor_required");
    assert_eq!(call(&site, &session, "GET", PeopleCall::Scripts.path(), "").code(), "role_required");

    // Its signature under an order counts for nothing, whichever key hands it in.
    let draft = world.draft(OrderKind::Restart, |_| ());
    assert_eq!(call(&site, &world.alice, "POST", PeopleCall::AddDraft.path(), &json!(draft).to_string()).status, 200);
    let signatures = PeopleCall::Sign.path_for(&OrderId::from_head_json(&draft.head_json).verification_code());
    let hand_in =
        |by, signer: &TestOwner| call(&site, by, "POST", &signatures, &json!(signer.sign(&draft)).to_string()).code();
    assert_eq!(hand_in(&session, &session), "role_required");
    assert_eq!(hand_in(&session, &world.alice), "role_required");
    assert_eq!(hand_in(&world.alice, &session), "intent_refused");
    assert_eq!(hand_in(&world.alice, &world.alice), "200");
}

#[test]
fn session_ends_on_expiry_or_roster_change() {
    let (site, mut world) = site_with_owners();
    let [alice, bob, victor] = [(&world.alice, 90), (&world.bob, 91), (&world.victor, 92)]
        .map(|(who, number)| start_session(&site, who, number, ReadScope::WithLogs));
    let all = world.roster.roster().owners.clone();
    assert!([&alice, &bob, &victor].iter().all(|session| can_read(&site, session)));
    let laptop = TestOwner::new("alice", 96).entry(Role::Owner).keys.remove(0);
    world.change_roster(|roster| {
        roster.owners[0].keys.push(laptop);
        roster.owners[2].role = Role::Owner;
        roster.owners.remove(1);
    });
    publish_roster(&site, &world);
    assert_eq!([&alice, &bob, &victor].map(|session| can_read(&site, session)), [true, false, false]);
    world.change_roster(|roster| drop(roster.owners[0].keys.remove(0)));
    publish_roster(&site, &world);
    assert!(!can_read(&site, &alice), "she is still an owner, by another key");
    world.change_roster(|roster| roster.owners = all);
    publish_roster(&site, &world);
    assert!([&alice, &bob, &victor].iter().all(|session| !can_read(&site, session)), "none comes back");

    let session = start_session(&site, &world.alice, 93, ReadScope::Fleet);
    site.advance_clock(Duration::from_secs(12 * 3600 - 60));
    assert!(can_read(&site, &session));
    site.advance_clock(Duration::from_secs(60));
    assert!(!can_read(&site, &session));
}

#[test]
fn following_session_lasts_while_used_and_evicts_no_other() {
    let (site, world) = site_with_owners();
    let stored = start_session(&site, &world.alice, 80, ReadScope::Fleet);
    let following: Vec<_> =
        (81..90).map(|number| start_session(&site, &world.alice, number, ReadScope::Following)).collect();
    assert!(can_read(&site, &stored));
    // Longer than any other session lives.
    for _ in 0..60 {
        site.advance_clock(Duration::from_secs(14 * 60));
        assert!(can_read(&site, &following[0]));
    }
    assert!(!can_read(&site, &following[1]));
}

#[test]
fn sessions_are_listed_audited_bounded_and_ended() {
    let (site, world) = site_with_owners();
    let bobs = start_session(&site, &world.bob, 89, ReadScope::Fleet);
    let start = |number| start_session(&site, &world.alice, number, ReadScope::Fleet);
    let own: Vec<_> = (90..).take(SESSIONS_PER_OWNER_MAX).map(start).collect();
    assert!(can_read(&site, &own[0]));
    let newest = start(120);
    assert_eq!([&own[0], &own[1], &newest, &bobs].map(|session| can_read(&site, session)), [true, false, true, true]);
    let list = PeopleCall::Sessions.path();
    assert_eq!(call(&site, &newest, "GET", list, "").read::<SessionsView>().read_only.len(), SESSIONS_PER_OWNER_MAX);
    assert_eq!(site.operator_call("GET", list, "").read::<SessionsView>().read_only.len(), SESSIONS_PER_OWNER_MAX + 1);

    // A session ends only itself, an owner key only its owner's.
    assert_eq!(call(&site, &newest, "DELETE", &own_path(&own[0]), "").code(), "role_required");
    assert_eq!(call(&site, &newest, "DELETE", &own_path(&newest), "").status, 200);
    let audit: AuditView = site.operator_call("GET", PeopleCall::Audit.path(), "").read();
    let last: Vec<_> = audit.entries.iter().rev().take(2).map(|entry| (entry.action, entry.via)).collect();
    assert_eq!(
        last,
        [(AuditAction::SessionEnded, Some(AuditVia::Session)), (AuditAction::SignedIn, Some(AuditVia::Key))]
    );
    assert_eq!(call(&site, &world.bob, "DELETE", &own_path(&own[0]), "").code(), "session_not_found");
    assert_eq!([&own[0], &newest].map(|session| can_read(&site, session)), [true, false]);
    assert_eq!(call(&site, &world.alice, "DELETE", list, "").status, 200);
    assert_eq!([&own[0], &bobs].map(|session| can_read(&site, session)), [false, true]);
    assert_eq!(site.operator_call("DELETE", &own_path(&bobs), "").status, 200);
    assert!(!can_read(&site, &bobs));
}

/// Beside other tests, one client might never reach a person's rate.
mod alone {
    use super::*;

    #[test]
    fn session_rate_limit_does_not_affect_the_owner_key() {
        let site =
            Site::with_settings("connections = { max = 64, per-source = 8, reserved = 16 }\n", Timeouts::default());
        let world = OrderWorld::new(site.at);
        publish_roster(&site, &world);
        let session = start_session(&site, &world.alice, 90, ReadScope::Fleet);
        let [mut owner, mut thief] = [&world.alice, &session].map(|who| {
            let path = PeopleCall::Me.path();
            let signed = owner_request(site.ca.root().sha256(), &who.id, "GET", path, "");
            let proof = OwnerProof::sign(&signed, &challenge(&site), &who.key).unwrap().to_header();
            let mut stream = site.tls();
            let answer = exchange(&mut stream, &request("GET", path, &[(OWNER_PROOF_HEADER, &proof)], ""));
            assert_eq!(answer.unwrap().status, 200);
            stream
        });
        let any_call = |stream: &mut Tls| {
            stream.write_all(&request("GET", PeopleCall::Challenge.path(), &[], "")).unwrap();
            read_response(stream).unwrap().status
        };
        assert!((0..100_000).any(|_| any_call(&mut thief) == 429));
        for nth in 0..1000 {
            assert_eq!(any_call(&mut owner), 200, "call {nth}");
        }
    }
}
