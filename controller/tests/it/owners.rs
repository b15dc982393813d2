//! Owners over TLS: every row of both tables by every caller, and every way a proof can be invalid.

use std::fmt::Write as _;
use std::time::Duration;

use lucia_people::api::audit::{AuditActor, AuditVia};
use lucia_people::api::calls::{Access, CallerView, PeopleCall};
use lucia_people::api::owner_api::{RosterView, TrustView};
use lucia_people::api::token::{CreatedToken, TokenScope, TokensView};
use lucia_proto::base::challenge::Challenge;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::json;
use lucia_proto::base::limits::OWNER_PROOF_HEADER_MAX;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::node::report::{BareReport, HeaderProof, PROOF_HEADER, Purpose};
use lucia_proto::owners::owner::Role;
use lucia_proto::owners::owner::{Owner, OwnerId};
use lucia_proto::owners::owner_proof::{Method, OWNER_PROOF_HEADER, OwnerProof, OwnerRequest};
use lucia_proto::pki::key::PrivateKey;
use lucia_proto::test_support::{OrderWorld, TestOwner, rule};

use crate::machine::{Machine, next_challenge};
use crate::site::{RawResponse, Site, exchange, request};
use crate::slow::wait_until;

/// A site whose worker published a roster: alice and bob are owners, and victor is a viewer.
pub(crate) fn site_with_owners() -> (Site, OrderWorld) {
    let site = Site::new();
    let world = OrderWorld::new(site.at);
    publish_roster(&site, &world);
    (site, world)
}

/// The worker publishes bundle and roster, and the controller loads them.
pub(crate) fn publish_roster(site: &Site, world: &OrderWorld) {
    let text = |value: String| value.into_bytes();
    site.put_file("nodes/owner-responses/bundle.json", &text(json::to_string(world.bundle.signed()).unwrap()));
    site.put_file("nodes/owner-responses/roster.json", &text(json::to_string(world.roster.signed()).unwrap()));
    wait_until("the roster", || {
        let view: RosterView = site.operator_call("GET", PeopleCall::Roster.path(), "").read();
        view.roster.as_ref() == Some(world.roster.signed())
    });
}

pub(crate) fn challenge(site: &Site) -> Challenge {
    site.send(&request("GET", PeopleCall::Challenge.path(), &[], "")).read()
}

/// What an owner signs for a request.
pub(crate) fn owner_request(fleet: Digest, owner: &OwnerId, method: &str, target: &str, body: &str) -> OwnerRequest {
    OwnerRequest {
        fleet,
        owner: owner.clone(),
        method: Method::from_name(method).unwrap(),
        target: target.parse().unwrap(),
        body_sha256: Digest::of(body.as_bytes()),
    }
}

/// Makes a call with a proof over a fresh challenge, retrying if rate-limited.
pub(crate) fn call(site: &Site, who: &TestOwner, method: &str, target: &str, body: &str) -> RawResponse {
    let mut answer = None;
    wait_until("an answer that is not about the rate", || {
        let request = owner_request(site.ca.root().sha256(), &who.id, method, target, body);
        let proof = OwnerProof::sign(&request, &challenge(site), &who.key).unwrap();
        let got = send_with_proof(site, &proof, method, target, body);
        let done = got.code() != "too_many_requests";
        answer = Some(got);
        done
    });
    answer.unwrap()
}

fn send_with_proof(site: &Site, proof: &OwnerProof, method: &str, target: &str, body: &str) -> RawResponse {
    site.send(&request(method, target, &[(OWNER_PROOF_HEADER, &proof.to_header())], body))
}

/// Freezes the identity by reporting the node's own start again after its successor.
pub(crate) fn freeze(site: &Site, node: &Machine) {
    let beat = |start: &str, former: &str| {
        let mut text = json::to_string(&node.heartbeat_report()).unwrap();
        text.pop();
        let text = format!(r#"{text},"startId":"{start}","formerStarts":[{former}]}}"#);
        let report: lucia_proto::node::heartbeat::Heartbeat = json::from_str(&text, 4096, 8).unwrap();
        let answer = node.node_call(site, Endpoint::Heartbeat, node.sign(site, &report));
        assert_eq!(answer.status, 200, "{answer:?}");
        answer.body.contains("\"frozen\":true")
    };
    let [one, two] = ["01", "02"].map(|pair| pair.repeat(16));
    assert!(!beat(&one, ""));
    assert!(!beat(&two, &format!("\"{one}\"")));
    assert!(beat(&one, ""), "not frozen");
}

fn path(base: &str, id: &Machine) -> String {
    base.replace("{id}", id.id().as_str()).replace("{code}", "1a2b-3c4d-5e6f").replace("{name}", "a.sh")
}

/// Calls a row that is not for nodes with the node's proof of another call.
fn as_node(site: &Site, node: &Machine, method: &str, target: &str, body: &str) -> String {
    let question = BareReport { node_id: node.id().clone(), purpose: Purpose::MachineState };
    let proof = HeaderProof { certificate_pem: None, proof: node.sign(site, &question) }.to_header();
    site.send(&request(method, target, &[(PROOF_HEADER, &proof)], body)).code()
}

/// A token of alice's with every scope.
pub(crate) fn token(site: &Site, world: &OrderWorld) -> String {
    let scopes: Vec<&str> = TokenScope::ALL.iter().map(|scope| scope.as_str()).collect();
    let form = format!(r#"{{"name":"all","scopes":{scopes:?},"days":1}}"#);
    let made: CreatedToken = call(site, &world.alice, "POST", PeopleCall::MakeToken.path(), &form).read();
    made.secret.reveal().to_owned()
}

/// Makes a call with a token, retrying if rate-limited.
pub(crate) fn with_token(site: &Site, token: &str, method: &str, target: &str, body: &str) -> RawResponse {
    let mut answer = None;
    wait_until("an answer that is not about the rate", || {
        let bearer = format!("Bearer {token}");
        let got = site.send(&request(method, target, &[("Authorization", &bearer)], body));
        let done = got.code() != "too_many_requests";
        answer = Some(got);
        done
    });
    answer.unwrap()
}

/// Who removed a node is recorded in events and audit, which are separate scopes.
#[test]
fn node_token_learns_nothing_about_a_removed_node() {
    let (site, world) = site_with_owners();
    let node = Machine::managed(&site, 7);
    let form = r#"{"name":"one","scopes":["nodes"],"days":7}"#;
    let made: CreatedToken = call(&site, &world.alice, "POST", PeopleCall::MakeToken.path(), form).read();
    let target = path("/api/host/nodes/{id}", &node);
    let look = || with_token(&site, made.secret.reveal(), "GET", &target, "");
    assert_eq!(look().status, 200);
    site.remove(node.id());
    let (program, person) = (look(), call(&site, &world.victor, "GET", &target, ""));
    assert_eq!((program.code().as_str(), person.code().as_str()), ("unknown_node", "unknown_node"));
    assert!(person.body.contains("machines approve") && !program.body.contains("machines approve"));
    let name = node.node.hostname.as_str();
    assert!(person.body.contains(name) && !program.body.contains(name), "{program:?}");
}

#[test]
fn token_is_read_only() {
    let (site, world) = site_with_owners();
    let form = |scopes: &str| format!(r#"{{"name":"one","scopes":[{scopes}],"days":7}}"#);
    let made: CreatedToken =
        call(&site, &world.alice, "POST", PeopleCall::MakeToken.path(), &form(r#""events","nodes""#)).read();
    let token = made.secret.reveal();
    assert_eq!(with_token(&site, token, "GET", "/api/host/nodes", "").status, 200);
    assert_eq!(with_token(&site, token, "GET", "/api/host/events?after=0&limit=1", "").status, 200);
    // It cannot read outside its scopes, change anything, or access personal data.
    for (method, target, body) in [
        ("GET", "/api/host/audit", ""),
        ("GET", "/api/host/sessions", ""),
        ("GET", "/api/host/tokens", ""),
        ("GET", "/api/host/stream", ""),
        ("POST", "/api/host/onboarding/window", r#"{"minutes":5}"#),
        ("POST", "/api/host/tokens", &form(r#""audit""#)),
        ("DELETE", "/api/host/tokens/1a2b-3c4d-5e6f", ""),
    ] {
        assert_eq!(with_token(&site, token, method, target, body).code(), "role_required", "{method} {target}");
    }
    // The caller never learns why a token is invalid, and a cookie beside it changes nothing.
    let wrong = format!("t1.{}", "A".repeat(43));
    let refused = with_token(&site, &wrong, "GET", "/api/host/nodes", "");
    assert_eq!(refused.code(), "actor_required");
    assert_eq!(with_token(&site, "x", "GET", "/api/host/nodes", "").body, refused.body);
    assert_eq!(with_token(&site, &wrong, "POST", "/api/host/tokens", &form(r#""audit""#)).body, refused.body);
    let listed: TokensView = call(&site, &world.alice, "GET", PeopleCall::Tokens.path(), "").read();
    assert_eq!(listed.tokens.len(), 1);
    assert!(listed.tokens[0].used_at.is_some());
    // Neither a viewer nor the operator can create one. It stops working as soon as it is removed.
    for (who, code) in [(&world.victor, "role_required"), (&world.mallory, "actor_required")] {
        assert_eq!(call(&site, who, "POST", PeopleCall::MakeToken.path(), &form(r#""audit""#)).code(), code);
    }
    assert_eq!(site.operator_call("POST", PeopleCall::MakeToken.path(), &form(r#""audit""#)).code(), "actor_required");
    let remove = PeopleCall::RemoveToken.path_for(&listed.tokens[0].code);
    assert_eq!(call(&site, &world.alice, "DELETE", &remove, "").status, 200);
    assert_eq!(with_token(&site, token, "GET", "/api/host/nodes", "").body, refused.body);
}

#[test]
fn a_token_ends_with_its_last_day() {
    let (site, world) = site_with_owners();
    let token = token(&site, &world);
    let look = || with_token(&site, &token, "GET", "/api/host/nodes", "");
    site.advance_clock(Duration::from_secs(86_400 - 60));
    assert_eq!(look().status, 200);
    site.advance_clock(Duration::from_secs(60));
    let expired = look();
    let wrong = with_token(&site, &format!("t1.{}", "A".repeat(43)), "GET", "/api/host/nodes", "");
    assert_eq!((expired.code().as_str(), &expired.body), ("actor_required", &wrong.body));
}

#[test]
fn every_row_of_both_tables_by_everyone() {
    let (site, mut world) = site_with_owners();
    let node = Machine::managed(&site, 1);
    let frozen = Machine::managed(&site, 2);
    freeze(&site, &frozen);
    let absent = Machine::new(3);
    let colleague = TestOwner::new("carol", 49);
    world.change_roster(|roster| {
        roster.owners.retain(|owner| owner.name.as_str() != "bob");
        roster.owners.push(Owner { rules: vec![rule("restart", "elsewhere")], ..colleague.entry(Role::Permitted) });
    });
    publish_roster(&site, &world);
    let token = token(&site, &world);
    let rows = Endpoint::ALL.iter().map(|row| (format!("{row:?}"), row.method(), row.path(), row.body_max(), false));
    let owners = PeopleCall::ALL.iter().map(|row| {
        (format!("{row:?}"), row.method(), row.path(), row.body_max(), matches!(row.caller(), Access::Member(_)))
    });
    let mut table = String::new();
    for (name, method, base, body_max, operators) in rows.chain(owners) {
        let body = if body_max > 0 { "{}" } else { "" };
        let target = path(base, &absent);
        let own = |who: &Machine| match base {
            _ if operators => as_node(&site, who, method, &target, body),
            "/api/nodes/{id}/heartbeat" => who.heartbeat(&site).code(),
            "/api/boot/devices/{id}/progress" => who.progress(&site, MachinePhase::Installing).code(),
            _ => site.send(&request(method, &path(base, who), &[], body)).code(),
        };
        let person = |who: &TestOwner| call(&site, who, method, &target, body).code();
        let answers = [
            site.send(&request(method, &target, &[], body)).code(),
            own(&node),
            own(&frozen),
            person(&world.victor),
            person(&world.alice),
            person(&world.bob),
            with_token(&site, &token, method, &target, body).code(),
            site.operator_call(method, &target, body).code(),
            person(&colleague),
        ];
        writeln!(table, "{name} | {}", answers.join(" | ")).unwrap();
    }
    // row | no proof | a node | a frozen node | a viewer | an owner | a removed owner | a token of every scope | the operator | a permitted person
    expect_test::expect_file!["owners.txt"].assert_eq(&table);
}

/// Right after `retire-key`, the worker's answer is signed by a key that only the newest bundle lists.
#[test]
fn worker_time_comes_with_the_newest_bundle() {
    let (site, world) = site_with_owners();
    for version in 4..7 {
        let bundle = world.ca.signed_bundle(version, site.at);
        site.put_file("nodes/owner-responses/bundle.json", json::to_string(&bundle).unwrap().as_bytes());
        let view: TrustView = call(&site, &world.alice, "GET", PeopleCall::WorkerTime.path(), "").read();
        assert_eq!(view.bundle, Some(bundle));
    }
}

#[test]
fn me_returns_the_caller_identity() {
    let (site, world) = site_with_owners();
    let me = |who: &TestOwner| -> CallerView { call(&site, who, "GET", PeopleCall::Me.path(), "").read() };
    let name = |who: &TestOwner| AuditActor::Owner(who.id.clone(), who.name.parse().unwrap());
    let by_key = |who: &TestOwner, role| CallerView { actor: name(who), role: Some(role), via: Some(AuditVia::Key) };
    assert_eq!(me(&world.alice), by_key(&world.alice, Role::Owner));
    assert_eq!(me(&world.victor), by_key(&world.victor, Role::Viewer));
    let operator: CallerView = site.operator_call("GET", PeopleCall::Me.path(), "").read();
    assert!(matches!(operator, CallerView { actor: AuditActor::Operator(_), role: None, via: None }));
}

#[test]
fn a_proof_is_for_one_request_once() {
    let (site, world) = site_with_owners();
    let fleet = site.ca.root().sha256();
    let (target, alice) = ("/api/host/onboarding/window", &world.alice);
    let body = r#"{"minutes":5}"#;
    let right = owner_request(fleet, &alice.id, "POST", target, body);
    let sign = |request: &OwnerRequest, key: &PrivateKey| OwnerProof::sign(request, &challenge(&site), key).unwrap();
    let before = site.journal();
    let same = |change: &dyn Fn(&mut OwnerRequest)| {
        let mut request = right.clone();
        change(&mut request);
        sign(&request, &alice.key)
    };
    let edited = {
        let mut proof = sign(&right, &alice.key);
        proof.request_json = proof.request_json.replace("window", "windoW");
        proof
    };
    let zeros = OwnerProof { signature: format!("{}==", "A".repeat(86)), ..sign(&right, &alice.key) };
    let mut refusals = std::collections::BTreeSet::new();
    for (name, proof) in [
        ("another path", same(&|request| request.target = "/api/host/nodes".parse().unwrap())),
        ("a query", same(&|request| request.target = format!("{target}?a").parse().unwrap())),
        ("another method", same(&|request| request.method = Method::Delete)),
        ("another body", same(&|request| request.body_sha256 = Digest::of(br#"{"minutes":6}"#))),
        ("no body", same(&|request| request.body_sha256 = Digest::of(b""))),
        ("another fleet", same(&|request| request.fleet = Digest::of(b"another root"))),
        ("another owner", same(&|request| request.owner = world.bob.id.clone())),
        ("nobody's key", sign(&right, &world.mallory.key)),
        ("an owner's passkey", sign(&right, &alice.passkey)),
        ("edited", edited),
        ("no signature", zeros),
    ] {
        let answer = send_with_proof(&site, &proof, "POST", target, body);
        assert_eq!((answer.status, answer.code().as_str()), (403, "actor_required"), "{name}");
        assert!(answer.header("lucia-challenge").is_some(), "{name}");
        refusals.insert(answer.body);
    }
    assert_eq!(refusals.len(), 1, "one and the same");
    // Over the wrong challenge: a node's, and one from another start.
    let machine = Machine::new(9);
    for (name, challenge) in [("a node's", machine.challenge(&site)), ("another start's", challenge(&Site::new()))] {
        let proof = OwnerProof::sign(&right, &challenge, &alice.key).unwrap();
        assert_eq!(send_with_proof(&site, &proof, "POST", target, body).code(), "challenge_refused", "{name}");
    }
    for header in ["", "e30=", "!", &"A".repeat(OWNER_PROOF_HEADER_MAX + 4)] {
        let bytes = request("POST", target, &[(OWNER_PROOF_HEADER, header)], body);
        assert_eq!(site.send(&bytes).code(), "invalid_request", "{}", header.len());
    }
    let proof = sign(&right, &alice.key).to_header();
    let twice = [(OWNER_PROOF_HEADER, proof.as_str()), (OWNER_PROOF_HEADER, proof.as_str())];
    assert_eq!(site.send(&request("POST", target, &twice, body)).code(), "invalid_request");
    assert_eq!(site.journal(), before);
    // The valid proof works once, and each answer carries the next challenge.
    let proof = sign(&right, &alice.key);
    let answer = send_with_proof(&site, &proof, "POST", target, body);
    assert_eq!(answer.status, 200, "{answer:?}");
    assert_ne!(site.journal(), before);
    assert!(String::from_utf8(site.journal()).unwrap().contains("owner:alice"));
    assert_eq!(send_with_proof(&site, &proof, "POST", target, body).code(), "challenge_refused");
    let mut stream = site.tls();
    let mut given = next_challenge(&answer).into_challenge();
    for _ in 0..3 {
        let request_of = owner_request(fleet, &alice.id, "GET", "/api/host/nodes", "");
        let proof = OwnerProof::sign(&request_of, &given, &alice.key).unwrap().to_header();
        let bytes = request("GET", "/api/host/nodes", &[(OWNER_PROOF_HEADER, &proof)], "");
        let answer = exchange(&mut stream, &bytes).unwrap();
        assert_eq!(answer.status, 200, "{answer:?}");
        given = next_challenge(&answer).into_challenge();
    }
    // A viewer's change is refused, and their permitted calls succeed.
    assert_eq!(call(&site, &world.victor, "POST", target, body).code(), "role_required");
    assert_eq!(call(&site, &world.victor, "GET", "/api/host/events?after=0&limit=1", "").status, 200);
}

#[test]
fn access_requires_current_roster_membership() {
    let site = Site::new();
    let mut world = OrderWorld::new(site.at);
    let nobody = call(&site, &world.mallory, "GET", "/api/host/nodes", "");
    assert_eq!(nobody.code(), "actor_required");
    assert_eq!(call(&site, &world.alice, "GET", "/api/host/nodes", "").body, nobody.body);
    assert_eq!(site.operator_call("GET", "/api/host/nodes", "").status, 200, "the operator needs none");
    publish_roster(&site, &world);
    assert_eq!(call(&site, &world.alice, "GET", "/api/host/nodes", "").status, 200);
    let fifth = world.roster.signed().clone();
    world.change_roster(|roster| roster.owners.retain(|owner| owner.name.as_str() != "alice"));
    publish_roster(&site, &world);
    assert_eq!(call(&site, &world.alice, "GET", "/api/host/nodes", "").body, nobody.body);
    // Restoring an older roster changes nothing.
    site.put_file("nodes/owner-responses/roster.json", json::to_string(&fifth).unwrap().as_bytes());
    world.change_roster(|_| ());
    assert_eq!(call(&site, &world.alice, "GET", "/api/host/nodes", "").code(), "actor_required");
    publish_roster(&site, &world);
    assert_eq!(call(&site, &world.alice, "GET", "/api/host/nodes", "").code(), "actor_required");
    assert_eq!(call(&site, &world.bob, "GET", "/api/host/nodes", "").status, 200);
}

#[test]
fn unsigned_calls_follow_the_rule_for_removals() {
    use lucia_proto::orders::OrderKind;
    use lucia_proto::owners::policy::{OrderPolicy, Rule};

    let (site, mut world) = site_with_owners();
    let (node, waiting) = (Machine::managed(&site, 1), Machine::new(9));
    waiting.discover(&site);
    freeze(&site, &node);
    let replacing = format!(r#"{{"hostname":"n1","replaces":"{}"}}"#, node.id());
    let keeping = format!(r#"{{"startId":"{}"}}"#, lucia_proto::base::ids::StartId::from_random([9; 16]));
    let (removal, block) = (PeopleCall::Remove.path_for(node.id()), PeopleCall::Block.path_for(node.id()));
    for rule in [Rule::TwoOwners, Rule::Forbid, Rule::Allow] {
        world.change_roster(|roster| {
            roster.policy = OrderPolicy::allow_all().with_rule(OrderKind::RemoveIdentity, rule)
        });
        publish_roster(&site, &world);
        if rule == Rule::Allow {
            assert_eq!(call(&site, &world.alice, "DELETE", &removal, "").code(), "managed_device");
            assert_eq!(call(&site, &world.alice, "POST", &block, "").status, 200);
            continue;
        }
        for (method, target, body) in [
            ("POST", block.clone(), ""),
            ("POST", PeopleCall::KeepClone.path_for(node.id()), &keeping),
            ("POST", PeopleCall::Approve.path_for(waiting.id()), &replacing),
        ] {
            assert_eq!(call(&site, &world.alice, method, &target, body).code(), "owners_sign", "{target}");
        }
    }
}

#[test]
fn worker_time_does_not_wait_for_a_stopped_worker() {
    let (site, world) = site_with_owners();
    site.advance_clock(Duration::from_secs(60));
    let (path, started) = (PeopleCall::WorkerTime.path(), site.now());
    let view: TrustView = call(&site, &world.alice, "GET", &format!("{path}?nonce={}&wait=8", Digest::ZERO), "").read();
    assert!(view.answer.is_none() && view.roster.is_some() && site.now().since(started) < Duration::from_secs(7));
}
