//! A test fleet with two owners, a viewer and an outsider, and valid orders of each kind.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};

use super::{TestCa, TestNode, key};
use crate::base::bounded::KeyLabel;
use crate::base::challenge::Nonce;
use crate::base::digest::Digest;
use crate::base::limits::ORDER_LIFETIME_MAX;
use crate::base::time::UnixTime;
use crate::orders::ssh_key::SshKey;
use crate::orders::{
    Actor, Assertion, Body, CheckContext, Draft, GrantKey, KeySet, LabelledKey, OrderHead, OrderKind, OrderMemory,
    OrderSample, OrderSignature, RevokeKey, SignedOrder, SshKeyOrder, Terms, passkey_challenge,
};
use crate::owners::freshness::WorkerTime;
use crate::owners::owner::{CredentialId, KeyUse, Owner, OwnerId, OwnerKey, PageOrigin, Role};
use crate::owners::policy::OrderPolicy;
use crate::owners::roster::{Roster, SignedRoster, VerifiedRoster};
use crate::pki::bundle::VerifiedBundle;
use crate::pki::key::PrivateKey;

/// A person with an owner key and a passkey for orders.
#[derive(Debug)]
pub struct TestOwner {
    /// Their id.
    pub id: OwnerId,
    /// Their name.
    pub name: &'static str,
    /// Signs requests and orders.
    pub key: PrivateKey,
    /// Signs orders on the page.
    pub passkey: PrivateKey,
}

impl TestOwner {
    /// The owner of [`key`]`(number)`, whose passkey is the next one.
    #[must_use]
    pub fn new(name: &'static str, number: u8) -> Self {
        let (key, passkey) = (key(number), key(number.saturating_add(1)));
        Self { id: OwnerId::from_first_key(&key.public().fingerprint()), name, key, passkey }
    }

    /// Returns their roster entry.
    #[must_use]
    pub fn entry(&self, role: Role) -> Owner {
        let pem = |key: &PrivateKey| key.public().to_pem();
        Owner {
            id: self.id.clone(),
            name: self.name.parse().unwrap_or_else(|_| unreachable!("a name of a test")),
            role,
            rules: Vec::new(),
            keys: vec![
                OwnerKey { key_use: KeyUse::OwnerKey, public_key_pem: pem(&self.key), credential_id: None },
                OwnerKey {
                    key_use: KeyUse::OrderPasskey,
                    public_key_pem: pem(&self.passkey),
                    credential_id: CredentialId::from_bytes(self.name.as_bytes().to_vec()),
                },
            ],
        }
    }

    /// Signs a draft with the owner key.
    #[must_use]
    pub fn sign(&self, draft: &Draft) -> OrderSignature {
        let read = draft.parse().unwrap_or_else(|error| unreachable!("{error}"));
        read.sign(self.id.clone(), &self.key)
    }

    /// Signs a draft with the passkey, as a browser at `origin` would.
    #[must_use]
    pub fn sign_with_passkey(&self, draft: &Draft, origin: &PageOrigin) -> OrderSignature {
        let assertion = assertion(&self.passkey, &passkey_challenge(&draft.head_json), origin, |_, _| ());
        OrderSignature::from_passkey(self.id.clone(), self.passkey.public().fingerprint(), assertion)
    }
}

/// An assertion over any challenge; `change` is given `clientDataJSON` and `authenticatorData` before they are signed.
#[must_use]
pub fn assertion(
    passkey: &PrivateKey,
    challenge: &[u8; 32],
    origin: &PageOrigin,
    change: impl FnOnce(&mut String, &mut Vec<u8>),
) -> Assertion {
    let challenge = URL_SAFE_NO_PAD.encode(challenge);
    let mut client_data_json =
        format!(r#"{{"type":"webauthn.get","challenge":"{challenge}","origin":"{origin}","crossOrigin":false}}"#);
    // Present, verified and backed up.
    let mut authenticator_data = [Digest::of(origin.rp_id().as_bytes()).as_bytes(), &[0x1d, 0, 0, 0, 7][..]].concat();
    change(&mut client_data_json, &mut authenticator_data);
    let text = [&authenticator_data[..], Digest::of(client_data_json.as_bytes()).as_bytes()].concat();
    Assertion { signature: passkey.sign_der(&text), authenticator_data, client_data_json }
}

/// Returns the SSH key with this number.
#[must_use]
pub fn ssh_key(number: u16) -> SshKey {
    let [high, low] = number.to_be_bytes();
    let blob = [&b"\0\0\0\x0bssh-ed25519\0\0\0\x20"[..], &[low; 31], &[low ^ high]].concat();
    OrderSample::text(&format!("ssh-ed25519 {}", STANDARD.encode(blob)))
}

fn key_label(number: u16) -> KeyLabel {
    OrderSample::text(&format!("key{number}"))
}

/// Returns the grant of [`ssh_key`]`(number)` to an account, named `key<number>`.
#[must_use]
pub fn grant_key(account: &str, number: u16, expires_at: Option<UnixTime>) -> SshKeyOrder {
    let (account, label, key) = (OrderSample::text(account), key_label(number), ssh_key(number).into());
    SshKeyOrder::Grant(GrantKey { account, label, key, expires_at })
}

/// Returns the revocation of [`ssh_key`]`(number)` in the whole fleet, from one account or from all.
#[must_use]
pub fn revoke_key(account: Option<&str>, number: u16) -> SshKeyOrder {
    let fingerprint = OrderSample::text(&ssh_key(number).fingerprint());
    SshKeyOrder::Revoke(RevokeKey { account: account.map(OrderSample::text), fingerprint, whole_fleet: true })
}

/// Returns a rule without an end. `nodes` is a pattern or a label.
#[must_use]
pub fn rule(permissions: &str, nodes: &str) -> crate::owners::rules::AccessRule {
    let (nodes, labels) = if nodes.contains('=') { (None, nodes) } else { (Some(OrderSample::text(nodes)), "") };
    crate::owners::rules::AccessRule {
        allow: permissions.split(',').map(OrderSample::text).collect(),
        nodes: nodes.into_iter().collect(),
        labels: OrderSample::text(labels),
        until: None,
    }
}

/// A fleet with owners, and one target node.
#[derive(Debug)]
pub struct OrderWorld {
    /// The current time.
    pub now: UnixTime,
    /// Root and worker.
    pub ca: TestCa,
    /// The SHA-256 of the root.
    pub fleet: Digest,
    /// Names the worker; version 3.
    pub bundle: VerifiedBundle,
    /// An owner.
    pub alice: TestOwner,
    /// Another owner.
    pub bob: TestOwner,
    /// A viewer.
    pub victor: TestOwner,
    /// A person who is not in the roster.
    pub mallory: TestOwner,
    /// Lists Alice, Bob and Victor; version 5.
    pub roster: VerifiedRoster,
    /// The node that the orders are for.
    pub node: TestNode,
    /// A node that they are not for.
    pub other: TestNode,
    /// The target node's labels, if it knows them.
    pub labels: Option<crate::base::labels::Labels>,
    /// The target node's policy.
    pub policy: OrderPolicy,
    /// The order memory: empty, and an hour old.
    pub memory: OrderMemory,
    /// The worker time.
    pub time: Option<WorkerTime>,
}

impl OrderWorld {
    /// Creates the world at `now`. All kinds are allowed, but none on the page.
    #[must_use]
    pub fn new(now: UnixTime) -> Self {
        let ca = TestCa::new(now);
        let bundle = ca.signed_bundle(3, now).verify(&ca.root()).unwrap_or_else(|error| unreachable!("{error}"));
        let owners = [("alice", 41), ("bob", 43), ("victor", 45), ("mallory", 47)];
        let [alice, bob, victor, mallory] = owners.map(|(name, number)| TestOwner::new(name, number));
        let fleet = ca.root().sha256();
        let roster = Roster {
            version: 5,
            fleet,
            issued_at: now,
            owners: vec![alice.entry(Role::Owner), bob.entry(Role::Owner), victor.entry(Role::Viewer)],
            page_kinds: Vec::new().into(),
            page_origin: Some(Self::origin()),
            policy: OrderPolicy::allow_all(),
        };
        let roster = Self::sign_and_verify_roster(&ca, &bundle, &roster);
        Self {
            now,
            ca,
            fleet,
            bundle,
            alice,
            bob,
            victor,
            mallory,
            roster,
            node: TestNode::new(7),
            other: TestNode::new(8),
            labels: Some(Default::default()),
            policy: OrderPolicy::allow_all(),
            memory: OrderMemory::starting_at(now.minus(std::time::Duration::from_secs(3600))),
            time: Some(WorkerTime::from_worker_clock(now, 3, 5)),
        }
    }

    /// Returns the page's origin.
    #[must_use]
    pub fn origin() -> PageOrigin {
        "https://controller.test:8443".parse().unwrap_or_else(|_| unreachable!("an origin of a test"))
    }

    fn sign_and_verify_roster(ca: &TestCa, bundle: &VerifiedBundle, roster: &Roster) -> VerifiedRoster {
        let signed = SignedRoster::sign(roster, &ca.worker_key).unwrap_or_else(|error| unreachable!("{error}"));
        signed.verify(bundle, &roster.fleet).unwrap_or_else(|error| unreachable!("{error}"))
    }

    /// Moves to the next roster, with this change.
    pub fn change_roster(&mut self, change: impl FnOnce(&mut Roster)) {
        let mut roster = self.roster.roster().clone();
        roster.version += 1;
        change(&mut roster);
        self.roster = Self::sign_and_verify_roster(&self.ca, &self.bundle, &roster);
    }

    /// Moves to a roster in which Victor has these rules.
    pub fn permit_victor(&mut self, rules: &[crate::owners::rules::AccessRule]) {
        let id = self.victor.id.clone();
        self.change_roster(|roster| {
            roster.owners.iter_mut().filter(|person| person.id == id).for_each(|person| person.rules = rules.to_vec());
        });
    }

    /// Returns a valid body of this kind for the node.
    #[must_use]
    pub fn body(&self, kind: OrderKind) -> Body {
        let Self { node, now, .. } = self;
        Body::sample(kind, &OrderSample { hostname: node.hostname.clone(), key: node.key.public().clone(), now: *now })
    }

    /// Returns the head of Alice's order of this kind for the node, issued now.
    #[must_use]
    pub fn head(&self, kind: OrderKind) -> OrderHead {
        let terms = if kind.is_state() {
            Terms::State
        } else {
            Terms::Once { not_after: self.now.plus(ORDER_LIFETIME_MAX), nonce: Nonce::from_bytes(&[6; 32]) }
        };
        OrderHead {
            kind,
            fleet: self.fleet,
            owner: self.alice.id.clone(),
            nodes: vec![self.node.node_id.clone()],
            body_sha256: Digest::ZERO,
            issued_at: self.now,
            terms,
        }
    }

    /// Returns a draft of this kind with a modified head.
    #[must_use]
    pub fn draft(&self, kind: OrderKind, change: impl FnOnce(&mut OrderHead)) -> Draft {
        let mut head = self.head(kind);
        change(&mut head);
        Draft::new(head, &self.body(kind)).unwrap_or_else(|error| unreachable!("{error}"))
    }

    /// Returns a valid order of this kind, signed by Alice.
    #[must_use]
    pub fn order(&self, kind: OrderKind) -> SignedOrder {
        let draft = self.draft(kind, |_| ());
        self.signed(&draft, vec![self.alice.sign(&draft)])
    }

    /// Returns Alice's dated `ssh-key` order for the node.
    #[must_use]
    pub fn key_order(&self, body: SshKeyOrder, issued_at: UnixTime) -> SignedOrder {
        let draft = Draft::new(OrderHead { issued_at, ..self.head(OrderKind::SshKey) }, &Body::SshKey(body));
        let draft = draft.unwrap_or_else(|error| unreachable!("{error}"));
        self.signed(&draft, vec![self.alice.sign(&draft)])
    }

    /// Returns Alice's draft that sets these numbered keys of an account, as version 0.3 did.
    #[must_use]
    pub fn whole_set_draft(&self, account: &str, revision: u64, keys: &[u16]) -> Draft {
        let labelled = |number: &u16| LabelledKey { label: key_label(*number), key: ssh_key(*number).into() };
        let set = KeySet { account: OrderSample::text(account), keys: keys.iter().map(labelled).collect() };
        let terms = Terms::Revision { subject: OrderSample::text(account), revision };
        Draft::new(OrderHead { terms, ..self.head(OrderKind::SshKey) }, &Body::SshKey(SshKeyOrder::WholeSet(set)))
            .unwrap_or_else(|error| unreachable!("{error}"))
    }

    /// A draft with these signatures.
    #[must_use]
    pub fn signed(&self, draft: &Draft, signatures: Vec<OrderSignature>) -> SignedOrder {
        SignedOrder { head_json: draft.head_json.clone(), body: draft.body.clone(), signatures }
    }

    /// Returns the state of the executor for this kind.
    #[must_use]
    pub fn check_context(&self, kind: OrderKind) -> CheckContext<'_> {
        CheckContext {
            actor: kind.executors().first().copied().unwrap_or(Actor::Node),
            policy: &self.policy,
            fleet: &self.fleet,
            node: &self.node.node_id,
            hostname: &self.node.hostname,
            aliases: &[],
            labels: self.labels.as_ref(),
            roster: &self.roster,
            bundle_version: self.bundle.bundle().version,
            time: self.time,
            memory: &self.memory,
        }
    }
}
