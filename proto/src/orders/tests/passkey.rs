//! Passkeys: what a page may do, and what a malicious one can gain.

use super::*;
use crate::base::challenge::Nonce;
use crate::base::challenge::{Challenge, ChallengeId};
use crate::base::digest::Digest;
use crate::orders::head::signed_text;
use crate::owners::owner::PageOrigin;
use crate::owners::owner_proof;
use crate::pki::key::PrivateKey;
use crate::test_support::assertion;

const KIND: OrderKind = OrderKind::SshKey;

/// A world whose page may sign SSH keys.
fn world_with_page_signing() -> OrderWorld {
    let mut world = world();
    world.change_roster(|roster| roster.page_kinds = vec![KIND].into());
    world
}

fn signed_by_passkey(world: &OrderWorld, draft: &Draft, key: &PrivateKey, assertion: Assertion) -> SignedOrder {
    let fingerprint = key.public().fingerprint();
    world.signed(draft, vec![OrderSignature::from_passkey(world.alice.id.clone(), fingerprint, assertion)])
}

#[test]
fn passkey_signs_only_kinds_the_roster_allows() {
    let world = world_with_page_signing();
    for kind in OrderKind::ALL {
        let draft = world.draft(*kind, |_| ());
        let order = world.signed(&draft, vec![world.alice.sign_with_passkey(&draft, &OrderWorld::origin())]);
        if *kind == KIND {
            assert!(order.verify(&world.check_context(*kind)).is_ok());
        } else {
            assert_refused(&order, &world.check_context(*kind), OrderCode::PageNotAllowed);
        }
    }
    let mut world = world_with_page_signing();
    world.change_roster(|roster| roster.page_kinds = Vec::new().into());
    let draft = world.draft(KIND, |_| ());
    let order = world.signed(&draft, vec![world.alice.sign_with_passkey(&draft, &OrderWorld::origin())]);
    assert_refused(&order, &world.check_context(KIND), OrderCode::PageNotAllowed);
}

#[test]
fn passkey_for_updates_signs_no_script_and_no_reboot() {
    let (mut world, kind) = (world(), OrderKind::InstallUpdates);
    world.change_roster(|roster| roster.page_kinds = vec![kind].into());
    for (member, is_refused) in [
        (r#""only":["zsh"]"#, false),
        (r#""reboot":"always""#, true),
        (r#""restartServices":true"#, true),
        (r#""steps":{"after":{"interpreter":"sh","script":"aWQ="}}"#, true),
    ] {
        let body = Body::parse(kind, &format!(r#"{{"scope":"all","heldToo":false,{member}}}"#)).unwrap();
        let draft = Draft::new(world.head(kind), &body).unwrap();
        let order = world.signed(&draft, vec![world.alice.sign_with_passkey(&draft, &OrderWorld::origin())]);
        let refusal = order.verify(&world.check_context(kind)).err().map(|refusal| refusal.code());
        assert_eq!(refusal, is_refused.then_some(OrderCode::PageNotAllowed), "{member}");
    }
}

type Change = dyn Fn(&mut String, &mut Vec<u8>);

#[test]
fn assertion_binds_origin_order_and_user_verification() {
    let world = world_with_page_signing();
    let draft = world.draft(KIND, |_| ());
    let right = passkey_challenge(&draft.head_json);
    let origin = OrderWorld::origin();
    let made = |challenge: &[u8; 32], origin: &PageOrigin, change: &Change| {
        let assertion = assertion(&world.alice.passkey, challenge, origin, change);
        signed_by_passkey(&world, &draft, &world.alice.passkey, assertion).verify(&world.check_context(KIND))
    };
    let same: &Change = &|_, _| ();
    assert!(made(&right, &origin, same).is_ok());
    let accepted: [(&str, &Change); 4] = [
        ("what browsers add", &|text, _| {
            *text = text.replacen('{', "{\"other_keys_can_be_added_here\":\"do not compare\",", 1)
        }),
        ("crossOrigin left out", &|text, _| *text = text.replace(",\"crossOrigin\":false", "")),
        ("a counter of zero", &|_, data| data[36] = 0),
        ("a key that is kept nowhere else", &|_, data| data[32] = 0x05),
    ];
    for (name, change) in accepted {
        assert!(made(&right, &origin, change).is_ok(), "{name}");
    }
    let refused: [(&str, &Change); 21] = [
        ("made to register", &|text, _| *text = text.replace("webauthn.get", "webauthn.create")),
        ("made to pay", &|text, _| *text = text.replace("webauthn.get", "payment.get")),
        ("another page", &|text, _| *text = text.replace("https://controller", "https://controller.evil")),
        ("another port", &|text, _| *text = text.replace(":8443", ":9443")),
        ("no TLS", &|text, _| *text = text.replace("https:", "http:")),
        ("inside another page", &|text, _| *text = text.replace("\"crossOrigin\":false", "\"crossOrigin\":true")),
        ("below another page", &|text, _| *text = text.replacen('{', "{\"topOrigin\":\"https://evil\",", 1)),
        ("a challenge in other letters", &|text, _| *text = text.replace("\"challenge\":\"", "\"challenge\":\"A")),
        ("two challenges", &|text, _| *text = text.replacen('{', "{\"challenge\":\"AAAA\",", 1)),
        ("two types", &|text, _| *text = text.replacen('{', "{\"type\":\"webauthn.get\",", 1)),
        ("no origin", &|text, _| *text = text.replace("\"origin\"", "\"other\"")),
        ("no JSON", &|text, _| text.push('x')),
        ("no text", &|text, _| text.clear()),
        ("text without end", &|text, _| text.push_str(&" ".repeat(crate::base::limits::CLIENT_DATA_MAX))),
        ("another site", &|_, data| data[0] ^= 1),
        ("nobody there", &|_, data| data[32] = 0x04),
        ("somebody, and not who", &|_, data| data[32] = 0x01),
        ("a new credential inside", &|_, data| data[32] |= 0x40),
        ("extensions", &|_, data| data[32] |= 0x80),
        ("a byte more", &|_, data| data.push(0)),
        ("a byte less", &|_, data| data.truncate(36)),
    ];
    for (name, change) in refused {
        let refusal = made(&right, &origin, change).expect_err(name);
        assert_eq!(refusal.code(), OrderCode::SignatureInvalid, "{name}");
    }
    let another = world.draft(KIND, |head| head.issued_at = NOW.minus(SECOND));
    for (name, challenge) in [
        ("a sign-in's challenge", [7; 32]),
        ("the hash of the order", *Digest::of(draft.head_json.as_bytes()).as_bytes()),
        ("the hash of what an owner key signs", *Digest::of(&signed_text(&draft.head_json)).as_bytes()),
        ("another order's challenge", passkey_challenge(&another.head_json)),
    ] {
        let refusal = made(&challenge, &origin, same).expect_err(name);
        assert_eq!(refusal.code(), OrderCode::SignatureInvalid, "{name}");
    }
    // Modified after the passkey signed it; and signed by someone else.
    let mut changed = assertion(&world.alice.passkey, &right, &origin, |_, _| ());
    changed.authenticator_data[36] ^= 1;
    let order = signed_by_passkey(&world, &draft, &world.alice.passkey, changed);
    assert_refused(&order, &world.check_context(KIND), OrderCode::SignatureInvalid);
    let forged = assertion(&world.mallory.passkey, &right, &origin, |_, _| ());
    let order = signed_by_passkey(&world, &draft, &world.alice.passkey, forged);
    assert_refused(&order, &world.check_context(KIND), OrderCode::SignatureInvalid);
}

#[test]
fn sign_in_signature_cannot_authorize_an_order() {
    let world = world_with_page_signing();
    let draft = world.draft(KIND, |_| ());
    let right = passkey_challenge(&draft.head_json);
    // The page offers the order's challenge as a sign-in. The sign-in passkey is not in any roster.
    let sign_in = crate::test_support::key(61);
    let order =
        signed_by_passkey(&world, &draft, &sign_in, assertion(&sign_in, &right, &OrderWorld::origin(), |_, _| ()));
    assert_refused(&order, &world.check_context(KIND), OrderCode::KeyUnknown);
    // The controller offers the order as a request's challenge, in every form that a challenge can take.
    for nonce in [Nonce::from_bytes(&right), Nonce::from_bytes(Digest::of(draft.head_json.as_bytes()).as_bytes())] {
        let challenge = Challenge { challenge_id: ChallengeId::from_parts(1, 2), nonce, expires_at: NOW };
        let request = owner_proof::OwnerRequest {
            fleet: world.fleet,
            owner: world.alice.id.clone(),
            method: owner_proof::Method::Get,
            target: "/api/host/nodes".parse().unwrap(),
            body_sha256: Digest::of(draft.head_json.as_bytes()),
        };
        let proof = owner_proof::OwnerProof::sign(&request, &challenge, &world.alice.key).unwrap();
        let fingerprint = world.alice.key.public().fingerprint();
        let signature = OrderSignature::from_owner_key(world.alice.id.clone(), fingerprint, proof.signature);
        assert_refused(&world.signed(&draft, vec![signature]), &world.check_context(KIND), OrderCode::SignatureInvalid);
    }
}

#[test]
fn passkey_never_signs_an_order_with_files() {
    let (mut world, kind) = (OrderWorld::new(NOW), OrderKind::UpdateAgent);
    world.change_roster(|roster| roster.page_kinds = vec![kind].into());
    let draft = world.draft(kind, |_| ());
    let order = world.signed(&draft, vec![world.alice.sign_with_passkey(&draft, &OrderWorld::origin())]);
    let refusal = order.verify(&world.check_context(kind)).err();
    assert_eq!(refusal.map(|refusal| refusal.code()), Some(OrderCode::PageNotAllowed));
}

#[test]
fn passkey_replaces_nodes_only_if_it_may_remove_them() {
    let (mut world, kind) = (world(), OrderKind::Admit);
    let Body::Admit(admit) = world.body(kind) else { unreachable!() };
    let replaced = Some(world.other.node_id.clone());
    for (page_kinds, replaces, refusal) in [
        (vec![kind], None, None),
        (vec![kind], replaced.clone(), Some(OrderCode::PageNotAllowed)),
        (vec![kind, OrderKind::RemoveIdentity], replaced, None),
    ] {
        world.change_roster(|roster| roster.page_kinds = page_kinds.into());
        let draft = Draft::new(world.head(kind), &Body::Admit(Admit { replaces, ..admit.clone() })).unwrap();
        let order = world.signed(&draft, vec![world.alice.sign_with_passkey(&draft, &OrderWorld::origin())]);
        assert_eq!(order.verify(&world.check_context(kind)).err().map(|refusal| refusal.code()), refusal);
    }
}
