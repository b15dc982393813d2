//! Why an order is refused: a closed list of codes, each with its remedy.
//!
//! A node reports the code, and the page and `why` show it with its remedy. The wording of a refusal may change, but a
//! code never does.

use serde::{Deserialize, Serialize};

use super::OrderKind;
use super::body::Actor;
use super::passkey::AssertionError;
use crate::base::bounded::OutOfBounds;
use crate::base::digest::Digest;
use crate::base::ids::NodeId;
use crate::base::json::JsonError;
use crate::base::names::Hostname;
use crate::base::time::UnixTime;
use crate::owners::owner::{OwnerId, OwnerName};

macro_rules! codes {
    ($($(#[$meta:meta])* $name:ident = $text:literal, $hint:literal;)*) => {
        /// Why an order was refused. These codes are stable: they never change.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
        pub enum OrderCode {
            $($(#[$meta])* #[serde(rename = $text)] $name,)*
        }

        impl OrderCode {
            /// Every code, in the order of the check.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Returns the code as sent on the wire.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// Returns what a person can do about it.
            #[must_use]
            pub const fn hint(self) -> &'static str {
                match self { $(Self::$name => $hint,)* }
            }
        }
    };
}

codes! {
    /// It is not an order of a known kind and shape.
    Malformed = "malformed", "draft the order again; if that does not help, update all programs to the same version";
    /// Another actor executes orders of this kind.
    KindElsewhere = "kind_elsewhere", "no action needed: another component carries out this kind of order";
    /// The policy of the node or of the roster forbids the kind.
    KindForbidden = "kind_forbidden",
        "allow this kind on the node (lucia-node-agent policy allow KIND) or in the roster's policy on the worker's \
         host, then draft the order again";
    /// The policy requires a second owner.
    SecondOwnerNeeded = "second_owner_needed", "have another owner sign the same draft: luciactl sign CODE";
    /// It is for another fleet.
    OtherFleet = "other_fleet", "draft the order in the fleet it is meant for";
    /// It does not name this node.
    NotNamed = "not_named", "draft the order again and include this node";
    /// A signer is not in the roster, or the issuing owner did not sign.
    OwnerUnknown = "owner_unknown",
        "if its signer was removed, run luciactl keys review; a new owner must apply (luciactl login), be approved, and sign again";
    /// A signer is only a viewer.
    NotAnOwner = "not_an_owner", "have an owner sign it; viewers cannot sign orders";
    /// No rule lets a signer give this order on this node.
    NotPermitted = "not_permitted",
        "luciactl account owners shows the signer's rules; have an owner give the order, or add a rule on the site's \
         host; see lucia-enrollment-worker owner allow --help";
    /// The signing key is not one of that owner's keys for this use.
    KeyUnknown = "key_unknown", "sign with one of your keys in the roster; luciactl account owners lists them";
    /// Orders of this kind cannot be signed on the page.
    PageNotAllowed = "page_not_allowed", "sign it on your own computer: luciactl sign CODE";
    /// The signature does not match that key and this order.
    SignatureInvalid = "signature_invalid", "sign it again; if that fails too, the order is being altered in transit";
    /// There is no worker time less than 24 hours old.
    NoFreshness = "no_freshness",
        "wait for the worker to answer; if it does not, check lucia-enrollment-worker status and the \
         controller";
    /// The worker reports a newer bundle than the executor's.
    BundleBehind = "bundle_behind", "wait: the newer bundle will arrive with the worker's next answer";
    /// The worker reports a newer roster than the executor's.
    RosterBehind = "roster_behind", "wait for the next heartbeat; if this persists, the roster is being withheld";
    /// It is dated in the future.
    NotYet = "not_yet", "correct the clock of the computer that drafted the order, then draft it again";
    /// It has expired.
    Expired = "expired", "draft and sign the order again; it must arrive before it expires";
    /// The body is not the one whose hash was signed.
    BodyMismatch = "body_mismatch", "draft and sign the order again; its body was altered after signing";
    /// The name that the owner saw is not this node's.
    NameDiffers = "name_differs", "check the node's current name, then draft the order again";
    /// It is older than what the order memory still covers, or it was undelivered in a restored backup.
    BeforeMemory = "before_memory", "it may have been carried out before a restore, a loss of records or a thousand later orders; check that, then draft and sign it again";
    /// It has already been executed.
    AlreadyDone = "already_done", "no action needed: it was already carried out; to repeat it, draft a new order";
    /// It is already in force.
    AlreadyInForce = "already_held", "no action needed: this order is already in force";
    /// An order that was signed later decides about its subject.
    Overridden = "older_revision", "no action needed if the later order is correct; otherwise give a new order";
    /// A different order with the same revision is in force. Only stored outcomes have this.
    RevisionConflict = "revision_conflict", "add the keys again with luciactl keys add";
    /// The revision is too far ahead of the current one. Only stored outcomes have this.
    RevisionLeap = "revision_leap", "add the keys again with luciactl keys add";
    /// A revocation lost to an order that was signed after it.
    LaterGrant = "later_grant", "check who granted it again (luciactl keys list), then revoke it again";
    /// The order memory is full.
    MemoryFull = "memory_full", "revoke unused SSH keys on that node, then give the order again";
    /// The order is valid but conflicts with local state, such as a name in use or a removed node.
    NotPossible = "not_possible", "find the reason in the log of the node or worker that refused it, resolve that, then draft and sign a new \
         order";
}

impl OrderCode {
    /// Returns whether the same order arrived again, so that there is nothing to do or report.
    #[must_use]
    pub const fn is_duplicate_delivery(self) -> bool {
        matches!(self, Self::AlreadyDone | Self::AlreadyInForce)
    }

    /// Returns whether the order only waits: it may succeed at a later heartbeat, once what is missing has arrived.
    #[must_use]
    pub const fn is_retryable(self) -> bool {
        matches!(self, Self::NoFreshness | Self::RosterBehind | Self::BundleBehind)
    }

    /// Returns whether an owner issued the order and the obstacle may go away later. For a one-shot order such a
    /// refusal is remembered and final; the owner must issue a new order.
    #[must_use]
    pub const fn must_be_recorded(self) -> bool {
        matches!(self, Self::KindForbidden | Self::NameDiffers | Self::NotPossible)
    }

    /// Returns whether a later order for the same subject replaced it, which needs no action.
    #[must_use]
    pub const fn is_superseded(self) -> bool {
        matches!(self, Self::Overridden)
    }
}

/// Why an order was refused, with details for logs and `why`. Others only get the code.
#[derive(Debug, thiserror::Error)]
pub enum OrderRefusal {
    /// See [`OrderCode::Malformed`].
    #[error("the order is malformed")]
    Malformed(#[source] JsonError),
    /// See [`OrderCode::Malformed`]: head and body do not match.
    #[error("the order is malformed")]
    HeadMismatch(#[source] OutOfBounds),
    /// See [`OrderCode::Malformed`]: no signatures, or too many.
    #[error("the order has {count} signatures, expected 1 or 2")]
    Signatures {
        /// How many it has.
        count: usize,
    },
    /// See [`OrderCode::KindElsewhere`].
    #[error("{} is not carried out by {}", .kind.as_str(), .actor.as_str())]
    KindElsewhere {
        /// The order's kind.
        kind: OrderKind,
        /// The actor that was asked to execute it.
        actor: Actor,
    },
    /// See [`OrderCode::KindForbidden`].
    #[error("policy forbids {}", .0.as_str())]
    KindForbidden(OrderKind),
    /// See [`OrderCode::SecondOwnerNeeded`].
    #[error("policy requires two owners to sign {}", .0.as_str())]
    SecondOwnerNeeded(OrderKind),
    /// See [`OrderCode::OtherFleet`].
    #[error("the order is for another fleet (root {0})")]
    OtherFleet(Digest),
    /// See [`OrderCode::NotNamed`].
    #[error("the order does not name node {0}")]
    NotNamed(NodeId),
    /// See [`OrderCode::OwnerUnknown`].
    #[error("owner {0} is not in the roster, or did not sign")]
    OwnerUnknown(OwnerId),
    /// See [`OrderCode::NotAnOwner`].
    #[error("{0} is a viewer")]
    NotAnOwner(OwnerName),
    /// See [`OrderCode::NotPermitted`].
    #[error("{signer} has no rule that allows {missing} here")]
    NotPermitted {
        /// The permitted person.
        signer: OwnerName,
        /// The permission that they lack.
        missing: String,
    },
    /// See [`OrderCode::KeyUnknown`].
    #[error("the signing key is not one of {0}'s keys for orders")]
    KeyUnknown(OwnerName),
    /// See [`OrderCode::PageNotAllowed`].
    #[error("{} cannot be signed on the page", .0.as_str())]
    PageNotAllowed(OrderKind),
    /// See [`OrderCode::SignatureInvalid`].
    #[error("{0}'s signature on the order is invalid")]
    SignatureInvalid(OwnerName),
    /// See [`OrderCode::SignatureInvalid`]: for a passkey.
    #[error("{owner}'s passkey did not sign the order")]
    Assertion {
        /// The passkey's owner.
        owner: OwnerName,
        /// What is wrong with it.
        #[source]
        source: AssertionError,
    },
    /// See [`OrderCode::NoFreshness`].
    #[error("the node has not heard from the worker since it started, or for over 24 h")]
    NoFreshness,
    /// See [`OrderCode::BundleBehind`].
    #[error("the worker has bundle {current}, but the local one is {local}")]
    BundleBehind {
        /// The executor's version.
        local: u64,
        /// The worker's version.
        current: u64,
    },
    /// See [`OrderCode::RosterBehind`].
    #[error("the worker has roster {current}, but the local one is {local}")]
    RosterBehind {
        /// The executor's version.
        local: u64,
        /// The worker's version.
        current: u64,
    },
    /// See [`OrderCode::NotYet`].
    #[error("the order is dated {issued_at}, but it is only {now}")]
    NotYet {
        /// When the order was issued.
        issued_at: UnixTime,
        /// The worker time.
        now: UnixTime,
    },
    /// See [`OrderCode::Expired`].
    #[error("the order expired at {not_after}; it is now {now}")]
    Expired {
        /// Its last valid second.
        not_after: UnixTime,
        /// The worker time.
        now: UnixTime,
    },
    /// See [`OrderCode::BodyMismatch`].
    #[error("the body does not match what was signed")]
    BodyMismatch,
    /// See [`OrderCode::NameDiffers`].
    #[error("the order is for {signed}, but the node is named {found}")]
    NameDiffers {
        /// The name that the owner saw.
        signed: Hostname,
        /// The node's name.
        found: Hostname,
    },
    /// See [`OrderCode::BeforeMemory`].
    #[error("the order was issued before {0}, when the record of past orders began")]
    BeforeMemory(UnixTime),
    /// See [`OrderCode::AlreadyDone`].
    #[error("the order was already carried out")]
    AlreadyDone,
    /// It was refused before, with this code.
    #[error("the order was refused earlier ({}) and will not be reconsidered; draft it again", .0.as_str())]
    RefusedBefore(OrderCode),
    /// See [`OrderCode::AlreadyInForce`].
    #[error("the order is already in force")]
    AlreadyInForce,
    /// A later order about the same subject is in force.
    #[error("a later order about the same subject is in force")]
    Overridden,
    /// A `cancel` order names it.
    #[error("an owner has canceled this order")]
    Canceled,
    /// A revocation is older than what it was meant to end.
    #[error("an order that was signed after this revocation is in force")]
    LaterGrant,
    /// A state order is dated after the worker time, so it must wait.
    #[error("the order is dated {issued_at}, but the worker's clock says {now}, so it must wait")]
    AwaitingTime {
        /// The order's date.
        issued_at: UnixTime,
        /// The worker time.
        now: UnixTime,
    },
    /// It has a revision, as in version 0.3.
    #[error("the order sets all keys of an account; grant or revoke each key instead")]
    WholeSet,
    /// It claims to be a run, and no schedule in force here has it.
    #[error(
        "its schedule is not in force on this node: it was paused, canceled or replaced, or does not cover the node"
    )]
    NotScheduled,
    /// See [`OrderCode::MemoryFull`].
    #[error("the record of past orders is full")]
    MemoryFull,
}

impl OrderRefusal {
    /// Returns the code sent on the wire.
    #[must_use]
    pub const fn code(&self) -> OrderCode {
        match self {
            Self::Malformed(_) | Self::HeadMismatch(_) | Self::Signatures { .. } => OrderCode::Malformed,
            Self::KindElsewhere { .. } => OrderCode::KindElsewhere,
            Self::KindForbidden(_) => OrderCode::KindForbidden,
            Self::SecondOwnerNeeded(_) => OrderCode::SecondOwnerNeeded,
            Self::OtherFleet(_) => OrderCode::OtherFleet,
            Self::NotNamed(_) => OrderCode::NotNamed,
            Self::OwnerUnknown(_) => OrderCode::OwnerUnknown,
            Self::NotAnOwner(_) => OrderCode::NotAnOwner,
            Self::NotPermitted { .. } => OrderCode::NotPermitted,
            Self::KeyUnknown(_) => OrderCode::KeyUnknown,
            Self::PageNotAllowed(_) => OrderCode::PageNotAllowed,
            Self::SignatureInvalid(_) | Self::Assertion { .. } => OrderCode::SignatureInvalid,
            Self::NoFreshness | Self::AwaitingTime { .. } => OrderCode::NoFreshness,
            Self::BundleBehind { .. } => OrderCode::BundleBehind,
            Self::RosterBehind { .. } => OrderCode::RosterBehind,
            Self::NotYet { .. } => OrderCode::NotYet,
            Self::Expired { .. } => OrderCode::Expired,
            Self::BodyMismatch => OrderCode::BodyMismatch,
            Self::NameDiffers { .. } => OrderCode::NameDiffers,
            Self::BeforeMemory(_) => OrderCode::BeforeMemory,
            Self::AlreadyDone => OrderCode::AlreadyDone,
            Self::RefusedBefore(code) => *code,
            Self::AlreadyInForce => OrderCode::AlreadyInForce,
            Self::Overridden | Self::Canceled => OrderCode::Overridden,
            Self::LaterGrant => OrderCode::LaterGrant,
            Self::WholeSet | Self::NotScheduled => OrderCode::NotPossible,
            Self::MemoryFull => OrderCode::MemoryFull,
        }
    }
}
