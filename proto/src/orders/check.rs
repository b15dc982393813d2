//! The pure function that decides whether an order may be executed.

use super::body::{Actor, Effect};
use super::head::{OrderHead, Terms, signed_text};
use super::memory::OrderMemory;
use super::refusal::OrderRefusal;
use super::signed::{OrderSignature, SignatureForm, SignedOrder};
use super::verified::VerifiedOrder;
use super::{Body, OrderKind, passkey};
use crate::base::digest::Digest;
use crate::base::ids::NodeId;
use crate::base::labels::Labels;
use crate::base::limits::{ORDER_AHEAD, ORDER_SIGNATURES_MAX};
use crate::base::names::Hostname;
use crate::base::time::UnixTime;
use crate::owners::freshness::WorkerTime;
use crate::owners::owner::{KeyUse, Owner, OwnerId, Role};
use crate::owners::policy::{OrderPolicy, Rule};
use crate::owners::roster::VerifiedRoster;
use crate::owners::rules::RuleNode;
use crate::pki::key::Signature;

/// The executor's state, against which an order is checked.
#[derive(Clone, Copy, Debug)]
pub struct CheckContext<'a> {
    /// The executor.
    pub actor: Actor,
    /// This machine's policy; the roster's policy also applies.
    pub policy: &'a OrderPolicy,
    /// The SHA-256 of this machine's configured root.
    pub fleet: &'a Digest,
    /// This node or, on the worker and the controller, the order's target node.
    pub node: &'a NodeId,
    /// That node's name.
    pub hostname: &'a Hostname,
    /// Other names that an order may use for it, because a rename reaches each executor at a different time.
    pub aliases: &'a [&'a Hostname],
    /// The node's signed labels, if they are known. Only a node needs them.
    pub labels: Option<&'a Labels>,
    /// The executor's roster.
    pub roster: &'a VerifiedRoster,
    /// The version of the executor's bundle.
    pub bundle_version: u64,
    /// The worker time, if known.
    pub time: Option<WorkerTime>,
    /// The record of earlier orders.
    pub memory: &'a OrderMemory,
}

impl Body {
    /// Returns whether the order ends a machine's identity: a removal, a replacement or a clone decision.
    #[must_use]
    pub fn ends_an_identity(&self) -> bool {
        match self.effect() {
            Effect::None => false,
            Effect::Wipes | Effect::Keeps(_) | Effect::Ends | Effect::Replaces(_) => true,
        }
    }

    /// Returns each kind that a policy must allow for this order: its own, those that it includes, and `remove-identity`
    /// if it [ends an identity](Self::ends_an_identity).
    pub fn governing_kinds(&self) -> impl Iterator<Item = OrderKind> + use<> {
        let removal = self.ends_an_identity().then_some(OrderKind::RemoveIdentity);
        std::iter::once(self.kind()).chain(self.included_kinds()).chain(removal)
    }

    /// Returns the strictest rule of `policy` among the [governing kinds](Self::governing_kinds). No policy stops a revocation.
    #[must_use]
    pub fn rule_under(&self, policy: &OrderPolicy) -> Rule {
        let rules = self.governing_kinds().filter(|_| !self.is_revocation()).map(|kind| policy.effective_rule(kind));
        rules.max().unwrap_or(Rule::Allow)
    }
}

impl SignedOrder {
    /// Checks the order: kind and policy, fleet, name, roster, signatures, freshness, time, body, rules, memory.
    ///
    /// # Errors
    /// The first check that fails; nothing of a refused order may be used.
    pub fn verify(&self, context: &CheckContext<'_>) -> Result<VerifiedOrder, OrderRefusal> {
        let head = OrderHead::parse(&self.head_json).map_err(OrderRefusal::Malformed)?;
        let signers = self.claimed_signers()?;
        let (body, now) = if let Some(body) = self.revocation_body(&head) {
            check_policy(head.kind, &signers, context.actor, Rule::Allow)?;
            let now = self.check_revocation(&head, &body, &signers, context)?;
            (body, now)
        } else {
            self.check_policies(&head, &signers, context.actor, context.policy, context.roster)?;
            self.check_issued_for_node(&head, &signers, context)?
        };
        if let Some(signed) = body.hostname()
            && signed != context.hostname
            && !context.aliases.contains(&signed)
        {
            return Err(OrderRefusal::NameDiffers { signed: signed.clone(), found: context.hostname.clone() });
        }
        context.memory.check_replay_and_capacity(self.id(), &head, &body)?;
        Ok(VerifiedOrder { id: self.id(), head, body, signers, now })
    }

    /// Returns the memory with this order recorded as refused, if the refusal must be remembered: an owner issued the
    /// order for this node and this time, it is one-shot, and the reason for refusing it could change later. Store the
    /// memory before reporting the refusal. Unauthorized orders are never recorded, so only an owner can fill the
    /// memory.
    #[must_use]
    pub fn memory_with_refusal(&self, context: &CheckContext<'_>, refusal: &OrderRefusal) -> Option<OrderMemory> {
        let code = Some(refusal.code()).filter(|code| code.must_be_recorded())?;
        let head = OrderHead::parse(&self.head_json).ok()?;
        if head.kind.is_state() {
            return None;
        }
        let signers = self.claimed_signers().ok()?;
        let (body, now) = self.check_issued_for_node(&head, &signers, context).ok()?;
        let mut memory = context.memory.clone();
        let order = memory.record_for_execution(VerifiedOrder { id: self.id(), head, body, signers, now }).ok()?;
        memory.mark_refused(self.id(), order.head(), code);
        Some(memory)
    }

    /// If a kind that the order includes is the obstacle, the refusal names that one.
    fn check_policies(
        &self,
        head: &OrderHead,
        signers: &[OwnerId],
        actor: Actor,
        policy: &OrderPolicy,
        roster: &VerifiedRoster,
    ) -> Result<(), OrderRefusal> {
        let rule = self.required_rule(head, policy, roster);
        check_policy(head.kind, signers, actor, rule).map_err(|refusal| {
            let included = self.verified_body(head).map(|body| body.included_kinds()).unwrap_or_default();
            match (refusal, included.into_iter().find(|kind| policy.stricter_rule(roster.policy(), *kind) == rule)) {
                (OrderRefusal::KindForbidden(_), Some(kind)) => OrderRefusal::KindForbidden(kind),
                (OrderRefusal::SecondOwnerNeeded(_), Some(kind)) => OrderRefusal::SecondOwnerNeeded(kind),
                (refusal, _) => refusal,
            }
        })
    }

    /// Returns the stricter rule of both policies. No policy stops a revocation.
    fn required_rule(&self, head: &OrderHead, policy: &OrderPolicy, roster: &VerifiedRoster) -> Rule {
        match self.verified_body(head) {
            // An undated order that empties an account must not pass for a revocation.
            Ok(body) if !matches!(head.terms, Terms::Revision { .. }) => {
                body.rule_under(policy).max(body.rule_under(roster.policy()))
            }
            // Its body is damaged, which the later checks say.
            Err(_) if head.kind.is_state() && OrderKind::with_rules().all(|kind| kind != head.kind) => Rule::Allow,
            Ok(_) | Err(_) => policy.stricter_rule(roster.policy(), head.kind),
        }
    }

    /// Returns the body if the order is a dated revocation. Its signatures are not checked yet.
    fn revocation_body(&self, head: &OrderHead) -> Option<Body> {
        (head.terms == Terms::State).then(|| self.verified_body(head).ok()).flatten().filter(Body::is_revocation)
    }

    /// Checks that an owner in the roster issued a revocation that covers this node, and returns the time. It only
    /// takes access away, so it may have any date, and an owner's needs neither a worker time nor the newest roster.
    fn check_revocation(
        &self,
        head: &OrderHead,
        body: &Body,
        signers: &[OwnerId],
        context: &CheckContext<'_>,
    ) -> Result<UnixTime, OrderRefusal> {
        if head.fleet != *context.fleet {
            return Err(OrderRefusal::OtherFleet(head.fleet));
        }
        if !head.nodes.contains(context.node) && !body.covers_whole_fleet() {
            return Err(OrderRefusal::NotNamed(context.node.clone()));
        }
        self.check_signers(head, signers, context.roster)?;
        check_rules(head, body, signers, context)?;
        let floor = context.memory.worker_time_lower_bound();
        Ok(context.time.map_or(floor, |time| time.now().max(floor)))
    }

    /// Checks that owners in the roster issued it for this node and this time, ignoring policy and earlier orders.
    fn check_issued_for_node(
        &self,
        head: &OrderHead,
        signers: &[OwnerId],
        context: &CheckContext<'_>,
    ) -> Result<(Body, UnixTime), OrderRefusal> {
        if head.fleet != *context.fleet {
            return Err(OrderRefusal::OtherFleet(head.fleet));
        }
        if !head.nodes.contains(context.node) && !self.verified_body(head).is_ok_and(|body| body.covers_labeled_nodes())
        {
            return Err(OrderRefusal::NotNamed(context.node.clone()));
        }
        self.check_signers(head, signers, context.roster)?;
        let now = fresh_worker_time(context)?;
        check_validity_period(head, now)?;
        let body = self.verified_body(head)?;
        check_rules(head, &body, signers, context)?;
        Ok((body, now))
    }

    /// Checks that as many owners in this roster signed the order as the policies require. This can change between
    /// accepting an order and executing it; the other checks of [`SignedOrder::verify`] stand as they were on
    /// acceptance.
    ///
    /// # Errors
    /// The reason for the refusal.
    pub fn check_authorized_by_owners(
        &self,
        actor: Actor,
        policy: &OrderPolicy,
        roster: &VerifiedRoster,
    ) -> Result<(), OrderRefusal> {
        let head = OrderHead::parse(&self.head_json).map_err(OrderRefusal::Malformed)?;
        let signers = self.claimed_signers()?;
        self.check_policies(&head, &signers, actor, policy, roster)?;
        self.check_signers(&head, &signers, roster)
    }

    /// Checks that the issuer is among the signers, and that each signature is valid.
    fn check_signers(
        &self,
        head: &OrderHead,
        signers: &[OwnerId],
        roster: &VerifiedRoster,
    ) -> Result<(), OrderRefusal> {
        if !signers.contains(&head.owner) {
            return Err(OrderRefusal::OwnerUnknown(head.owner.clone()));
        }
        self.signatures.iter().try_for_each(|signature| self.check_signature(signature, head.kind, roster))
    }

    /// Returns the distinct owners that the signatures name; two keys of one owner count once.
    fn claimed_signers(&self) -> Result<Vec<OwnerId>, OrderRefusal> {
        let count = self.signatures.len();
        if count == 0 || count > ORDER_SIGNATURES_MAX {
            return Err(OrderRefusal::Signatures { count });
        }
        let mut signers: Vec<OwnerId> = self.signatures.iter().map(|signature| signature.owner.clone()).collect();
        signers.sort();
        signers.dedup();
        Ok(signers)
    }

    /// Checks that one signature covers exactly this text and was made with a key for this form, by an owner or by
    /// someone with a rule for such an order. It does not check that rule's nodes and end. A collector of signatures can
    /// check this before the order is sent.
    ///
    /// # Errors
    /// The reason the signature is refused.
    pub fn check_signature(
        &self,
        signature: &OrderSignature,
        kind: OrderKind,
        roster: &VerifiedRoster,
    ) -> Result<(), OrderRefusal> {
        let owner = roster.owner(&signature.owner);
        let owner = owner.ok_or_else(|| OrderRefusal::OwnerUnknown(signature.owner.clone()))?;
        match owner.role {
            Role::Viewer if roster.lacks_rules() => {
                return Err(OrderRefusal::RosterBehind { local: 0, current: roster.version() });
            }
            Role::Viewer => return Err(OrderRefusal::NotAnOwner(owner.name.clone())),
            Role::Permitted => {
                let body = Body::parse(kind, &self.body).map_err(OrderRefusal::Malformed)?;
                check_permitted(owner, &body, RuleNode::Any, UnixTime::EPOCH)?;
            }
            Role::Owner => {}
        }
        let key = |key_use| {
            let key = roster.key_for_use(&owner.id, &signature.key, key_use);
            key.ok_or_else(|| OrderRefusal::KeyUnknown(owner.name.clone()))
        };
        match &signature.form {
            SignatureForm::Key(text) => {
                let key = key(KeyUse::OwnerKey)?;
                Signature::from_text(text)
                    .and_then(|signature| key.verify(&signed_text(&self.head_json), &signature))
                    .map_err(|_| OrderRefusal::SignatureInvalid(owner.name.clone()))
            }
            SignatureForm::Passkey(assertion) => {
                let key = key(KeyUse::OrderPasskey)?;
                let origin = roster.passkey_origin_for(kind).filter(|_| kind.can_be_signed_by_passkey());
                let origin = origin.ok_or(OrderRefusal::PageNotAllowed(kind))?;
                let mut kinds = Body::parse(kind, &self.body).into_iter().flat_map(|body| body.governing_kinds());
                if let Some(kind) = kinds.find(|kind| roster.passkey_origin_for(*kind).is_none()) {
                    return Err(OrderRefusal::PageNotAllowed(kind));
                }
                passkey::verify_assertion(assertion, &key.into(), &passkey::order_challenge(&self.head_json), origin)
                    .map_err(|source| OrderRefusal::Assertion { owner: owner.name.clone(), source })
            }
        }
    }

    fn verified_body(&self, head: &OrderHead) -> Result<Body, OrderRefusal> {
        if head.body_sha256 != Digest::of(self.body.as_bytes()) {
            return Err(OrderRefusal::BodyMismatch);
        }
        let body = Body::parse(head.kind, &self.body).map_err(OrderRefusal::Malformed)?;
        head.check_body(&body).map_err(OrderRefusal::HeadMismatch)?;
        Ok(body)
    }
}

fn check_policy(kind: OrderKind, signers: &[OwnerId], actor: Actor, rule: Rule) -> Result<(), OrderRefusal> {
    if !kind.executors().contains(&actor) {
        return Err(OrderRefusal::KindElsewhere { kind, actor });
    }
    match rule {
        Rule::Forbid => Err(OrderRefusal::KindForbidden(kind)),
        Rule::TwoOwners if signers.len() < 2 => Err(OrderRefusal::SecondOwnerNeeded(kind)),
        Rule::TwoOwners | Rule::Allow => Ok(()),
    }
}

fn check_permitted(signer: &Owner, body: &Body, node: RuleNode<'_>, now: UnixTime) -> Result<(), OrderRefusal> {
    let refusal = |missing| OrderRefusal::NotPermitted { signer: signer.name.clone(), missing };
    body.missing_permission(signer, node, now).map(refusal).map_or(Ok(()), Err)
}

/// Checks the rules of the issuer and, where a policy asks for two signers, of the other one. That takes the newest
/// roster, so a controller can hide for at most a day that a right was withdrawn.
fn check_rules(
    head: &OrderHead,
    body: &Body,
    signers: &[OwnerId],
    context: &CheckContext<'_>,
) -> Result<(), OrderRefusal> {
    let needs_two = body.rule_under(context.policy).max(body.rule_under(context.roster.policy())) == Rule::TwoOwners;
    let counted = signers.iter().filter(|id| needs_two || **id == head.owner);
    let node = match context.actor {
        Actor::Node => RuleNode::One(context.hostname, context.labels.unwrap_or(Labels::NONE)),
        // Each node decides for itself.
        Actor::Worker | Actor::Controller => RuleNode::Any,
    };
    for signer in counted.filter_map(|id| context.roster.owner(id)).filter(|signer| signer.role != Role::Owner) {
        let labels_could_help = context.actor == Actor::Node
            && context.labels.is_none()
            && signer.rules.iter().any(|rule| !rule.labels.is_unset());
        check_permitted(signer, body, node, fresh_worker_time(context)?)
            .map_err(|refusal| if labels_could_help { OrderRefusal::NoFreshness } else { refusal })?;
    }
    Ok(())
}

/// Returns the worker time, at least the memory's floor, if the bundle and roster are as new as the worker reported
/// with it.
fn fresh_worker_time(context: &CheckContext<'_>) -> Result<UnixTime, OrderRefusal> {
    let time = context.time.ok_or(OrderRefusal::NoFreshness)?;
    if context.bundle_version < time.bundle_version() {
        return Err(OrderRefusal::BundleBehind { local: context.bundle_version, current: time.bundle_version() });
    }
    if context.roster.version() < time.roster_version() {
        return Err(OrderRefusal::RosterBehind { local: context.roster.version(), current: time.roster_version() });
    }
    Ok(time.now().max(context.memory.worker_time_lower_bound()))
}

fn check_validity_period(head: &OrderHead, now: UnixTime) -> Result<(), OrderRefusal> {
    // Without any tolerance, or an order dated ahead would win against a revocation that was signed after it.
    if head.terms == Terms::State && head.issued_at > now {
        return Err(OrderRefusal::AwaitingTime { issued_at: head.issued_at, now });
    }
    if head.issued_at > now.plus(ORDER_AHEAD) {
        return Err(OrderRefusal::NotYet { issued_at: head.issued_at, now });
    }
    match head.terms {
        Terms::Once { not_after, .. } if not_after < now => Err(OrderRefusal::Expired { not_after, now }),
        Terms::Run { .. } => Err(OrderRefusal::NotScheduled),
        Terms::Once { .. } | Terms::State | Terms::Revision { .. } => Ok(()),
    }
}
