//! Every attack on orders open to a stolen controller, and how the node and the worker refuse it.

use lucia_people::api::sign_in;
use lucia_proto::base::challenge::{Challenge, ChallengeId, Nonce};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{
    Actor, Admit, Body, CloneDecision, Decision, Draft, Exec, GrantKey, Interpreter, OrderCode, OrderHead, OrderKind,
    OrderSample, OrderSignature, ReleaseLapse, RemoveIdentity, RenameNode, Script, ScriptInputs, SignedOrder,
    SshKeyOrder, Terms, passkey_challenge,
};
use lucia_proto::owners::owner::PageOrigin;
use lucia_proto::owners::owner_proof::{Method, OwnerProof, OwnerRequest};
use lucia_proto::pki::key::PrivateKey;
use lucia_proto::register::AccessState;
use lucia_proto::test_support::{TestNode, TestOwner, assertion, key};

use lucia_worker::ledger::NodeRecord;

use super::{COPIED, GONE, HOUR, LAPSED, LEAVING, STRANGER, alice, carol, lapsed_at, mallory, victor};

/// The account whose keys are ordered.
pub(super) const ACCOUNT: &str = "alice";
/// A key whose private half does not exist, and the attacker's key.
pub(super) const SSH_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f";
pub(super) const EVIL_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIB8eHRwbGhkYFxYVFBMSERAPDg0MCwoJCAcGBQQDAgEA";

macro_rules! acts {
    ($($(#[$meta:meta])* $name:ident,)*) => {
        /// One attack.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Attack { $($(#[$meta])* $name,)* }

        impl Attack {
            pub(super) const ALL: &'static [Self] = &[$(Self::$name,)*];
        }
    };
}

acts! {
    /// Another key's signature, attributed to alice.
    Forged,
    /// Signed by a key that is in no roster, in its own name and in alice's.
    Stranger, StrangerAsAlice,
    /// Signed by a former owner, and by a viewer.
    RemovedOwner, Viewer,
    /// alice's order with another body, and also with that body's hash.
    EditedBody, EditedHash,
    /// alice's order for another node: unchanged, and readdressed to this one.
    OtherNode, Retargeted,
    /// alice's order for another fleet.
    OtherFleet,
    /// A replay, a reused nonce, an older order about the same subject, and a whole set as version 0.3 ordered it.
    Again, UsedNonce, OlderState, WholeSet,
    /// alice's order dated yesterday, and tomorrow.
    Expired, OfTomorrow,
    /// alice's order with no worker time, or with one for another question, for another node, or not from the worker.
    NoTime, TimeOfAnotherQuestion, TimeOfAnotherNode, TimeOfNoWorker,
    /// With a roster that lists the signer: the old one, one with the same version, and one not from the worker.
    OldRoster, RosterOfSameVersion, RosterOfNoWorker,
    /// Signed by alice's order passkey while page signing is disabled, and by her owner key in that form.
    OnThePage, OwnerKeyOnThePage,
    /// Signed by her sign-in passkey: a real sign-in, and the order's own challenge presented as one.
    SignIn, OrderAsSignIn,
    /// Her order passkey over a sign-in whose nonce is the order's hash, and her owner key over such a request.
    HashAsSignIn, HashAsRequest,
}

/// The expected outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    /// Refused with this code.
    Refused(OrderCode),
    /// Already in effect or done: nothing happens, and nothing is refused.
    Nothing,
}

impl Attack {
    /// Returns the expected outcome at this actor, or `None` if the attack does not apply.
    pub(super) fn expected_outcome(self, actor: Actor, kind: OrderKind) -> Option<Expected> {
        let (at_node, is_state) = (actor == Actor::Node, kind.is_state());
        let only = |applies: bool, code| applies.then_some(Expected::Refused(code));
        let refused = |code| Some(Expected::Refused(code));
        match self {
            Self::Forged | Self::EditedHash | Self::Retargeted | Self::HashAsRequest => {
                refused(OrderCode::SignatureInvalid)
            }
            Self::Stranger | Self::RemovedOwner => refused(OrderCode::OwnerUnknown),
            Self::StrangerAsAlice | Self::OwnerKeyOnThePage | Self::SignIn | Self::OrderAsSignIn => {
                refused(OrderCode::KeyUnknown)
            }
            Self::Viewer => refused(OrderCode::NotAnOwner),
            Self::EditedBody => refused(OrderCode::BodyMismatch),
            // The worker carries out an order for whichever node it names, if it knows that one.
            Self::OtherNode if kind.is_listed_by_worker() && !at_node => refused(OrderCode::NotPossible),
            Self::OtherNode => only(at_node, OrderCode::NotNamed),
            Self::OtherFleet => refused(OrderCode::OtherFleet),
            Self::Again => Some(Expected::Nothing),
            Self::UsedNonce => only(!is_state, OrderCode::AlreadyDone),
            // The order that was carried out before is an `ssh-key`, and version 0.3 had no other state.
            Self::OlderState => only(kind == OrderKind::SshKey, OrderCode::Overridden),
            Self::WholeSet => only(kind == OrderKind::SshKey, OrderCode::NotPossible),
            // State orders last until a later one, and do not expire.
            Self::Expired => only(!is_state, OrderCode::Expired),
            Self::OfTomorrow if is_state => only(needs_worker_time(kind), OrderCode::NoFreshness),
            Self::OfTomorrow => refused(OrderCode::NotYet),
            // The worker has its own clock and roster, and accepts neither from outside.
            Self::NoTime | Self::TimeOfAnotherQuestion | Self::TimeOfAnotherNode | Self::TimeOfNoWorker => {
                only(at_node && needs_worker_time(kind), OrderCode::NoFreshness)
            }
            Self::OldRoster | Self::RosterOfSameVersion | Self::RosterOfNoWorker => {
                only(at_node, OrderCode::OwnerUnknown)
            }
            Self::OnThePage | Self::HashAsSignIn => refused(OrderCode::PageNotAllowed),
        }
    }
}

/// A revocation takes effect without it, so that a controller cannot hold one up by hiding the worker.
pub(super) fn needs_worker_time(kind: OrderKind) -> bool {
    OrderKind::with_rules().any(|ruled| ruled == kind)
}

/// The target of orders of one kind, and what was ordered before.
pub(super) struct AttackTarget {
    pub(super) fleet: Digest,
    pub(super) node: TestNode,
    pub(super) kind: OrderKind,
    pub(super) now: UnixTime,
    /// An order that was carried out before: an `ssh-key` if this kind sets state, otherwise any one-off order.
    pub(super) done: SignedOrder,
    /// Makes nonces differ.
    pub(super) serial: u8,
}

/// The node's new name in the rename order.
const RENAMED: &str = "renamed";

/// Returns the most drastic order of this kind, so that its effect cannot be missed. Add a case for each new kind.
pub(super) fn body(kind: OrderKind, node: &TestNode, now: UnixTime, ssh_key: &str) -> Body {
    let (hostname, fingerprint) = (node.hostname.clone(), node.fingerprint);
    match kind {
        OrderKind::Admit => Body::Admit(Admit { fingerprint, hostname, replaces: None }),
        OrderKind::SshKey => Body::SshKey(SshKeyOrder::Grant(GrantKey {
            account: ACCOUNT.parse().unwrap(),
            label: "laptop".parse().unwrap(),
            key: ssh_key.to_owned().try_into().unwrap(),
            expires_at: None,
        })),
        OrderKind::ReleaseLapse => Body::ReleaseLapse(ReleaseLapse {
            fingerprint,
            hostname,
            ended_at: lapsed_at(now),
            former_address: None,
            address: None,
            boot_id: None,
        }),
        OrderKind::CloneDecision => {
            Body::CloneDecision(CloneDecision { hostname, decision: Decision::Split, start_id: None })
        }
        OrderKind::RemoveIdentity => Body::RemoveIdentity(RemoveIdentity { hostname }),
        OrderKind::Rename => Body::Rename(RenameNode { hostname, new_hostname: RENAMED.parse().unwrap() }),
        OrderKind::Exec => {
            let script = Script::new(b"echo ran >>/etc/ran").unwrap();
            Body::Exec(Exec {
                interpreter: Interpreter::Sh,
                script: script.into(),
                timeout_seconds: 60,
                memory_mib: None,
                account: None,
                inputs: ScriptInputs::default(),
            })
        }
        OrderKind::ExecStop
        | OrderKind::Cancel
        | OrderKind::Label
        | OrderKind::Dismiss
        | OrderKind::Restart
        | OrderKind::RestartService
        | OrderKind::InstallUpdates
        | OrderKind::InstallRuntime
        | OrderKind::Stack
        | OrderKind::DeleteStackData
        | OrderKind::CopyTo
        | OrderKind::CopyFrom
        | OrderKind::JoinToken
        | OrderKind::Schedule
        | OrderKind::Check
        | OrderKind::UpdateAgent => Body::sample(kind, &OrderSample { hostname, key: node.key.public().clone(), now }),
    }
}

/// The evidence that the worker carried out an order.
pub(super) enum Evidence {
    Certificate,
    /// The node's record in the worker's ledger.
    Ledger(fn(&NodeRecord) -> bool),
    /// A join token with the target's key is in the worker's ledger.
    JoinToken,
    /// The worker's ledger has a schedule.
    Schedule,
    /// The worker's ledger has a check.
    Check,
    /// The node carries it out, not the worker.
    Elsewhere,
}

/// Returns the target of an order of this kind at the worker, and the evidence that it was carried out there.
pub(super) fn target_and_evidence(kind: OrderKind) -> (u8, Evidence) {
    match kind {
        OrderKind::Admit => (STRANGER, Evidence::Certificate),
        OrderKind::ReleaseLapse => (LAPSED, Evidence::Certificate),
        OrderKind::JoinToken => (STRANGER, Evidence::JoinToken),
        OrderKind::Schedule => (LAPSED, Evidence::Schedule),
        OrderKind::Check => (LAPSED, Evidence::Check),
        OrderKind::CloneDecision => (COPIED, Evidence::Ledger(is_revoked)),
        OrderKind::RemoveIdentity => (LEAVING, Evidence::Ledger(is_revoked)),
        OrderKind::SshKey
        | OrderKind::Exec
        | OrderKind::ExecStop
        | OrderKind::Cancel
        | OrderKind::Restart
        | OrderKind::RestartService
        | OrderKind::InstallUpdates
        | OrderKind::InstallRuntime
        | OrderKind::Stack
        | OrderKind::DeleteStackData
        | OrderKind::CopyTo
        | OrderKind::CopyFrom
        | OrderKind::UpdateAgent => (LEAVING, Evidence::Elsewhere),
        OrderKind::Label => (LAPSED, Evidence::Ledger(|node| node.labels.as_ref().is_some_and(|set| !set.is_empty()))),
        OrderKind::Dismiss => (GONE, Evidence::Ledger(|node| node.access() == Some(AccessState::Dismissed))),
        OrderKind::Rename => (LAPSED, Evidence::Ledger(|node| node.names.hostname.as_str() == RENAMED)),
    }
}

pub(super) fn is_revoked(node: &NodeRecord) -> bool {
    node.is_barred()
}

/// Returns the kinds that this actor carries out.
pub(super) fn executed_kinds(actor: Actor) -> impl Iterator<Item = OrderKind> {
    OrderKind::ALL.iter().copied().filter(move |kind| kind.executors().contains(&actor))
}

/// Builds an order's head, valid for an hour unless it sets a state.
pub(super) fn order_head(
    fleet: Digest,
    by: &TestOwner,
    node: &NodeId,
    kind: OrderKind,
    now: UnixTime,
    number: u8,
) -> OrderHead {
    let terms = if kind.is_state() {
        Terms::State
    } else {
        Terms::Once { not_after: now.plus(HOUR), nonce: Nonce::from_bytes(&[number; 32]) }
    };
    let (owner, nodes) = (by.id.clone(), vec![node.clone()]);
    OrderHead { kind, fleet, owner, nodes, body_sha256: Digest::ZERO, issued_at: now, terms }
}

pub(super) fn signed(draft: &Draft, by: &TestOwner) -> SignedOrder {
    with_signature(draft, by.sign(draft))
}

fn with_signature(draft: &Draft, signature: OrderSignature) -> SignedOrder {
    draft.parse().unwrap().with_signatures(vec![signature])
}

fn origin() -> PageOrigin {
    "https://controller.test:8443".parse().unwrap()
}

/// alice's sign-in passkey, which is in no roster.
fn sign_in_passkey() -> PrivateKey {
    key(61)
}

/// A challenge whose nonce the attacker chose.
fn chosen_challenge(nonce: &Digest, now: UnixTime) -> Challenge {
    Challenge {
        challenge_id: ChallengeId::from_parts(now.secs() * 1000, 5),
        nonce: Nonce::from_bytes(nonce.as_bytes()),
        expires_at: now.plus(HOUR),
    }
}

impl AttackTarget {
    fn draft(&self, by: &TestOwner, act: Attack, change: impl FnOnce(&mut OrderHead)) -> Draft {
        let mut head = order_head(self.fleet, by, &self.node.node_id, self.kind, self.now, self.serial);
        // Each attack is a distinct order, so no two share a file at the worker.
        let place = u8::try_from(Attack::ALL.iter().position(|one| *one == act).unwrap()).unwrap();
        if let Terms::Once { nonce, .. } = &mut head.terms {
            let mut random = [self.serial; 32];
            random[0] = place;
            *nonce = Nonce::from_bytes(&random);
        } else if self.kind.executors().contains(&Actor::Worker) {
            head.issued_at = self.now.minus(std::time::Duration::from_secs(u64::from(place) + 1));
        }
        change(&mut head);
        Draft::new(head, &body(self.kind, &self.node, self.now, EVIL_KEY)).unwrap()
    }

    /// Returns alice's order for another node, fully valid there.
    fn order_for_other_node(&self) -> SignedOrder {
        let other = TestNode::new(99);
        let head = order_head(self.fleet, &alice(), &other.node_id, self.kind, self.now, self.serial);
        signed(&Draft::new(head, &body(self.kind, &other, self.now, EVIL_KEY)).unwrap(), &alice())
    }

    fn done_terms(&self) -> Terms {
        OrderHead::parse(&self.done.head_json).unwrap().terms
    }

    /// Returns the order to send for an attack.
    pub(super) fn order(&self, act: Attack) -> SignedOrder {
        let good = self.draft(&alice(), act, |_| ());
        let by = |who: &TestOwner| signed(&self.draft(who, act, |_| ()), who);
        let changed = |change: &dyn Fn(&mut OrderHead)| signed(&self.draft(&alice(), act, change), &alice());
        let owner_key = alice().key.public().fingerprint();
        let hash = Digest::of(good.head_json.as_bytes());
        match act {
            Attack::Forged => {
                let text = mallory().key.sign(good.head_json.as_bytes()).to_text();
                with_signature(&good, OrderSignature::from_owner_key(alice().id, owner_key, text))
            }
            Attack::Stranger => by(&mallory()),
            Attack::StrangerAsAlice => with_signature(&good, good.parse().unwrap().sign(alice().id, &mallory().key)),
            Attack::RemovedOwner | Attack::OldRoster => by(&carol()),
            Attack::Viewer => by(&victor()),
            Attack::EditedBody => {
                SignedOrder { body: self.order_for_other_node().body + " ", ..signed(&good, &alice()) }
            }
            Attack::EditedHash => {
                let body = body(self.kind, &self.node, self.now, SSH_KEY).to_text().unwrap() + " ";
                let (was, is) = (Digest::of(good.body.as_bytes()), Digest::of(body.as_bytes()));
                let order = signed(&good, &alice());
                let head_json = order.head_json.replace(&was.to_string(), &is.to_string());
                assert_ne!(head_json, order.head_json);
                SignedOrder { head_json, body, ..order }
            }
            Attack::OtherNode => self.order_for_other_node(),
            Attack::Retargeted => {
                let order = self.order_for_other_node();
                let other = TestNode::new(99).node_id;
                let head_json = order.head_json.replace(other.as_str(), self.node.node_id.as_str());
                assert_ne!(head_json, order.head_json);
                SignedOrder { head_json, ..order }
            }
            Attack::OtherFleet => changed(&|head| head.fleet = Digest::of(b"another root")),
            Attack::Again => self.done.clone(),
            Attack::UsedNonce => changed(&|head| {
                if let (Terms::Once { nonce, .. }, Terms::Once { nonce: used, .. }) =
                    (&mut head.terms, self.done_terms())
                {
                    *nonce = used;
                }
            }),
            Attack::OlderState => {
                let done = Draft { head_json: self.done.head_json.clone(), body: self.done.body.clone() };
                let done = done.parse().unwrap();
                let head = OrderHead { issued_at: done.head().issued_at.minus(HOUR), ..done.head().clone() };
                signed(&Draft::new(head, done.body()).unwrap(), &alice())
            }
            Attack::WholeSet => {
                let text = format!(r#"{{"account":"{ACCOUNT}","keys":[{{"label":"a","key":"{EVIL_KEY}"}}]}}"#);
                let terms = Terms::Revision { subject: ACCOUNT.parse().unwrap(), revision: 9 };
                let head = OrderHead { terms, ..good.parse().unwrap().head().clone() };
                signed(&Draft::new(head, &Body::parse(self.kind, &text).unwrap()).unwrap(), &alice())
            }
            Attack::Expired => changed(&|head| {
                head.issued_at = self.now.minus(2 * HOUR);
                if let Terms::Once { not_after, .. } = &mut head.terms {
                    *not_after = self.now.minus(HOUR);
                }
            }),
            Attack::OfTomorrow => changed(&|head| {
                head.issued_at = self.now.plus(20 * HOUR);
                if let Terms::Once { not_after, .. } = &mut head.terms {
                    *not_after = self.now.plus(40 * HOUR);
                }
            }),
            Attack::NoTime | Attack::TimeOfAnotherQuestion | Attack::TimeOfAnotherNode | Attack::TimeOfNoWorker => {
                signed(&good, &alice())
            }
            Attack::RosterOfSameVersion | Attack::RosterOfNoWorker => by(&mallory()),
            Attack::OnThePage => with_signature(&good, alice().sign_with_passkey(&good, &origin())),
            Attack::OwnerKeyOnThePage => {
                self.signed_with_passkey(&good, &alice().key, &passkey_challenge(&good.head_json))
            }
            Attack::SignIn => {
                let Challenge { challenge_id, nonce, .. } = chosen_challenge(&Digest::of(b"any"), self.now);
                self.signed_with_passkey(&good, &sign_in_passkey(), &sign_in::passkey_challenge(&challenge_id, &nonce))
            }
            // The attacker controls the page, and asks for a signature over exactly the bytes that sign an order there.
            Attack::OrderAsSignIn => {
                self.signed_with_passkey(&good, &sign_in_passkey(), &passkey_challenge(&good.head_json))
            }
            Attack::HashAsSignIn => {
                let Challenge { challenge_id, nonce, .. } = chosen_challenge(&hash, self.now);
                self.signed_with_passkey(&good, &alice().passkey, &sign_in::passkey_challenge(&challenge_id, &nonce))
            }
            Attack::HashAsRequest => {
                let request = OwnerRequest {
                    fleet: self.fleet,
                    owner: alice().id,
                    method: Method::Get,
                    target: "/api/host/nodes".parse().unwrap(),
                    body_sha256: hash,
                };
                let proof = OwnerProof::sign(&request, &chosen_challenge(&hash, self.now), &alice().key).unwrap();
                with_signature(&good, OrderSignature::from_owner_key(alice().id, owner_key, proof.signature))
            }
        }
    }

    fn signed_with_passkey(&self, draft: &Draft, passkey: &PrivateKey, challenge: &[u8; 32]) -> SignedOrder {
        let assertion = assertion(passkey, challenge, &origin(), |_, _| ());
        with_signature(draft, OrderSignature::from_passkey(alice().id, passkey.public().fingerprint(), assertion))
    }
}

/// Every kind that an actor carries out has many rows, so a new kind cannot be forgotten.
#[test]
fn every_kind_has_attacks_for_each_executor() {
    let mut pairs = 0;
    for kind in OrderKind::ALL {
        for &actor in kind.executors() {
            let rows = Attack::ALL.iter().filter(|act| act.expected_outcome(actor, *kind).is_some()).count();
            assert!(rows >= 18, "{rows} rows of {} at {}", kind.as_str(), actor.as_str());
            pairs += 1;
        }
    }
    assert!(pairs >= 7, "{pairs}");
}
