//! Ledger entries, one per action, and their encoding as lines.
//!
//! The `entries!` table lists each kind's members and their places in the [`Line`]. Reading and writing are generated
//! from it.

use std::net::IpAddr;

use lucia_proto::base::bounded::{Text, Version};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::json::{self, JsonError};
use lucia_proto::base::labels::Labels;
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::audit_chain::AuditChain;
use lucia_proto::orders::{JoinTokenTerms, OrderId, SignedOrder};
use lucia_proto::owners::owner::{OwnerId, OwnerName, Role};
use lucia_proto::owners::roster::RosterMark;
use lucia_proto::pki::endpoint_names::EndpointNames;
use lucia_proto::pki::key::Fingerprint;
use serde::{Deserialize, Serialize};

use super::checks::CheckChange;
use super::schedules::ScheduleChange;

/// What a helper said when it shut a machine down.
pub type ShutdownReason = Text<1, 256>;

/// Who authorized admitting or barring a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum AuthorizedBy {
    /// An operator with a shell on this host.
    Operator,
    /// The controller's journal, because the settings allow that.
    Journal,
    /// An owner in the roster, by a signed order.
    Owner,
    /// A join token that an owner created.
    JoinToken,
}

/// An owner who signed a join token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinTokenSigner {
    /// Their name.
    pub name: OwnerName,
    /// The key that they used. The token ends when that leaves the roster.
    pub key: Fingerprint,
}

/// An order and its signers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderedBy {
    /// The order.
    pub order_id: OrderId,
    /// The owners who signed it.
    pub signers: Vec<OwnerId>,
}

/// The effect of an owner's order, recorded in a single line so that it is atomic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OrderEffect {
    /// The node was admitted. A node that had its name loses it, and its key is barred.
    Admit {
        /// The replaced node, if any.
        replaces: Option<NodeId>,
    },
    /// The node, which was offline for longer than `max-lapse`, may renew.
    Release {
        /// Serial number of the lapsed certificate.
        serial: String,
    },
    /// Until version 0.4: its key is permanently barred.
    Bar,
    /// Nothing more: the lines before it have the change, or others carry it out.
    Note,
}

/// The three values that identify the node in an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeNames {
    /// Its id.
    pub node_id: NodeId,
    /// Its key.
    pub fingerprint: Fingerprint,
    /// Its name.
    pub hostname: Hostname,
}

/// A position in the controller's journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalMark {
    /// Its generation.
    pub generation: u64,
    /// Number of its last event.
    pub last_event_id: u64,
    /// The hash chain after that event.
    pub chain_head: Digest,
}

/// A part of an entry that spans several members of its line.
trait LineFields: Sized {
    fn put(&self, line: &mut Line);
    fn take(line: &Line) -> Option<Self>;
}

/// The line as JSON, with members in this order. `kind` determines which are present.
macro_rules! line {
    ($($(#[$attribute:meta])* $member:ident: $ty:ty,)*) => {
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(deny_unknown_fields, rename_all = "camelCase")]
        pub(super) struct Line {
            /// Absent in a line of the first format.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            schema_version: Option<Version<2>>,
            seq: u64,
            at: UnixTime,
            kind: Kind,
            $(#[serde(default, skip_serializing_if = "Option::is_none")] $(#[$attribute])* $member: Option<$ty>,)*
            prev: Digest,
        }

        impl Line {
            const fn empty(seq: u64, at: UnixTime, kind: Kind, prev: Digest) -> Self {
                Self { schema_version: None, seq, at, kind, $($member: None,)* prev }
            }
        }
    };
}

line! {
    node_id: NodeId,
    fingerprint: Fingerprint,
    hostname: Hostname,
    by: AuthorizedBy,
    #[serde(rename = "held")]
    needs_confirmation: bool,
    successor: NodeId,
    new_hostname: Hostname,
    serial: String,
    not_after: UnixTime,
    address: IpAddr,
    names: EndpointNames,
    root: Digest,
    generation: u64,
    last_event_id: u64,
    chain_head: Digest,
    bytes: u64,
    owner: OwnerId,
    owner_name: OwnerName,
    role: Role,
    roster_version: u64,
    roster_sha256: Digest,
    #[serde(rename = "intent")]
    order_id: OrderId,
    signers: Vec<OwnerId>,
    act: EffectKind,
    replaces: NodeId,
    audit: AuditChain,
    token: Fingerprint,
    terms: JoinTokenTerms,
    token_signers: Vec<JoinTokenSigner>,
    token_sha256: Digest,
    reason: ShutdownReason,
    backup_at: UnixTime,
    labels: Labels,
    certified_name: Hostname,
    wipe_order: Box<SignedOrder>,
    wiped: bool,
    schedule: ScheduleChange,
    check: CheckChange,
}

/// The table of entries. `member: Type as place` is one member of the line, `as optional place` is one that may be
/// missing, and a [`LineFields`] type has its own places.
macro_rules! entries {
    ($(
        $(#[$doc:meta])*
        $kind:ident
        $({ $($(#[$about:meta])* $member:ident: $ty:ty $(as $place:ident $($at:ident)?)?,)* })?
        $(($whole:ident: $all:ty))?;
    )*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "camelCase")]
        enum Kind { $($kind,)* }

        /// Something the worker did.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Entry { $($(#[$doc])* $kind $({ $($(#[$about])* $member: $ty,)* })? $(($all))?,)* }

        impl Entry {

            const fn kind(&self) -> Kind {
                match self { $(Self::$kind { .. } => Kind::$kind,)* }
            }

            fn put(&self, line: &mut Line) {
                match self {
                    $(Self::$kind $({ $($member),* })? $(($whole))? => {
                        $($(entries!(@put line $member $($place $($at)?)?);)*)?
                        $($whole.put(line);)?
                    })*
                }
            }

            fn take(line: &Line) -> Option<Self> {
                Some(match line.kind {
                    $(Kind::$kind => Self::$kind
                        $({ $($member: entries!(@take line $($place $($at)?)?),)* })?
                        $((<$all>::take(line)?))?,)*
                })
            }
        }
    };
    (@put $line:ident $member:ident) => { $member.put($line) };
    (@put $line:ident $member:ident optional $place:ident) => { $line.$place.clone_from($member) };
    (@put $line:ident $member:ident $place:ident) => { $line.$place = Some($member.clone()) };
    (@take $line:ident) => { LineFields::take($line)? };
    (@take $line:ident optional $place:ident) => { $line.$place.clone() };
    (@take $line:ident $place:ident) => { $line.$place.clone()? };
}

entries! {
    /// The fleet was created.
    Initialised {
        /// SHA-256 of its root.
        root: Digest as root,
    };
    /// A node was admitted.
    Admitted {
        /// The node.
        node: NodeNames,
        /// By whom.
        by: AuthorizedBy as by,
    };
    /// A certificate was signed for a node.
    Issued {
        /// The node.
        node: NodeNames,
        /// The certificate's serial number, in hex.
        serial: String as serial,
        /// When the certificate expires.
        not_after: UnixTime as not_after,
        /// The node's address at the time, according to the journal.
        address: Option<IpAddr> as optional address,
        /// The name in the certificate, if that is still the one from before a rename.
        former_name: Option<Hostname> as optional certified_name,
    };
    /// A certificate was signed but not delivered, because its request had expired.
    Orphaned {
        /// The node.
        node: NodeNames,
        /// The certificate's serial number, in hex.
        serial: String as serial,
        /// When the certificate expires.
        not_after: UnixTime as not_after,
    };
    /// A certificate was signed for the controller's endpoint.
    EndpointIssued {
        /// Its serial number, hex.
        serial: String as serial,
        /// When it expires.
        not_after: UnixTime as not_after,
    };
    /// An operator approved a controller's TLS key, in place of any earlier key of that controller.
    ControllerApproved {
        /// The controller.
        name: Hostname as hostname,
        /// Its key.
        key: Fingerprint as fingerprint,
    };
    /// An operator removed a controller, which gets no further certificates.
    ControllerRemoved {
        /// The controller.
        name: Hostname as hostname,
    };
    /// A certificate was signed for an approved controller.
    ControllerIssued {
        /// The controller.
        name: Hostname as hostname,
        /// The certificate's serial number, in hex.
        serial: String as serial,
        /// When the certificate expires.
        not_after: UnixTime as not_after,
    };
    /// An operator had a certificate signed for a directory server.
    DirectoryIssued {
        /// Its serial number, hex.
        serial: String as serial,
        /// When it expires.
        not_after: UnixTime as not_after,
        /// Its names.
        names: EndpointNames as names,
    };
    /// Until version 0.4: the journal removed a node, which gets no certificate until an operator decides.
    Suspended {
        /// The node.
        node: NodeNames,
        /// Whether the worker would not have barred it by itself.
        needs_confirmation: bool as needs_confirmation,
    };
    /// An operator approved a suspended node again.
    Resumed {
        /// The node.
        node: NodeNames,
    };
    /// A node was removed, and its key is barred. It keeps its name until it is replaced, and its machine has yet to
    /// withdraw access. For a node that is already removed, the line adds an owner's order to wipe it.
    MemberRemoved {
        /// The node.
        node: NodeNames,
        /// The owner who ordered it; absent for an operator.
        owner: Option<OwnerId> as optional owner,
        /// That order, if it has the machine wipe its identity.
        wipe_order: Option<Box<SignedOrder>> as optional wipe_order,
    };
    /// A removed node's key has signed that its machine has withdrawn access.
    AccessWithdrawn {
        /// The node.
        node: NodeNames,
        /// Whether it has also wiped its identity.
        wiped: bool as wiped,
    };
    /// A person has declared a removed node's machine gone.
    Dismissed {
        /// The node.
        node: NodeNames,
    };
    /// An owner or an operator changed a node's labels.
    Labeled {
        /// The node.
        node: NodeNames,
        /// All that it has now.
        labels: Labels as labels,
    };
    /// A key is barred, and no report from its machine is expected: it never joined, or this is from version 0.4.
    Barred {
        /// The node.
        node: NodeNames,
        /// By whom.
        by: AuthorizedBy as by,
    };
    /// A barred node's receipt and answer were deleted; only the ledger remembers it.
    Removed {
        /// The node.
        node: NodeNames,
    };
    /// A node was renamed and keeps its key. It retains the old name until its last certificate for that name expires.
    Renamed {
        /// The node, under its old name.
        node: NodeNames,
        /// Its new name.
        new: Hostname as new_hostname,
        /// By whom.
        by: AuthorizedBy as by,
    };
    /// An operator moved a node's name to another key; the old key is barred.
    Replaced {
        /// The node.
        node: NodeNames,
        /// The node that inherits the name and the labels.
        successor: NodeId as successor,
    };
    /// An operator let a node renew that was offline for longer than `max-lapse`.
    LapseReleased {
        /// The node.
        node: NodeNames,
        /// Serial number of the lapsed certificate.
        serial: String as serial,
    };
    /// An operator approved an owner or viewer.
    OwnerApproved {
        /// The person's id.
        owner: OwnerId as owner,
        /// Their name.
        name: OwnerName as owner_name,
        /// Their role.
        role: Role as role,
        /// Their key.
        key: Fingerprint as fingerprint,
        /// The resulting roster.
        roster: RosterMark,
    };
    /// An operator removed an owner or viewer.
    OwnerRemoved {
        /// The person's id.
        owner: OwnerId as owner,
        /// Their name.
        name: OwnerName as owner_name,
        /// The resulting roster.
        roster: RosterMark,
    };
    /// An operator added a key for a roster member.
    OwnerKeyAdded {
        /// The person's id.
        owner: OwnerId as owner,
        /// Their name.
        name: OwnerName as owner_name,
        /// The key.
        key: Fingerprint as fingerprint,
        /// The resulting roster.
        roster: RosterMark,
    };
    /// An operator revoked a roster member's key.
    OwnerKeyRemoved {
        /// The person's id.
        owner: OwnerId as owner,
        /// Their name.
        name: OwnerName as owner_name,
        /// The key.
        key: Fingerprint as fingerprint,
        /// The resulting roster.
        roster: RosterMark,
    };
    /// An operator changed the roster's rules for orders.
    RosterChanged {
        /// The resulting roster.
        roster: RosterMark,
    };
    /// An owner's order was carried out.
    Ordered {
        /// The node.
        node: NodeNames,
        /// By whom.
        by: OrderedBy,
        /// Its effect.
        act: OrderEffect,
    };
    /// An owner's order created a join token.
    JoinTokenCreated {
        /// The order.
        order_id: OrderId as order_id,
        /// What the token allows.
        terms: JoinTokenTerms as terms,
        /// When it expires.
        not_after: UnixTime as not_after,
        /// Who signed it.
        signers: Vec<JoinTokenSigner> as token_signers,
    };
    /// An owner's order set or stopped a schedule.
    Scheduled {
        /// By whom.
        by: OrderedBy,
        /// What it says.
        change: ScheduleChange as schedule,
    };
    /// An owner's order set or removed a check.
    CheckChanged {
        /// By whom.
        by: OrderedBy,
        /// What it says.
        change: CheckChange as check,
    };
    /// A join token was revoked.
    JoinTokenRevoked {
        /// The fingerprint of its key.
        token: Fingerprint as token,
        /// The owner's order; absent if an operator revoked it.
        order_id: Option<OrderId> as optional order_id,
    };
    /// A join token admitted a node. One line does both, so that no crash can separate a use from its node.
    JoinTokenUsed {
        /// The fingerprint of its key.
        token: Fingerprint as token,
        /// The node.
        node: NodeNames,
        /// The token's labels. Absent in lines of version 0.4, when the controller could change them afterwards.
        labels: Option<Labels> as optional labels,
    };
    /// A node was provisioned with a token, which stays valid for it after it expires.
    ProvisioningTokenAccepted {
        /// The node.
        node: NodeNames,
        /// The join token whose issuer has signed it.
        token: Fingerprint as token,
        /// The SHA-256 of the provisioning token.
        sha256: Digest as token_sha256,
    };
    /// The helper refused a machine or node. That stands until it is admitted or allowed.
    ProvisioningShutDown {
        /// The machine or node.
        node: NodeNames,
        /// The join token that it came with.
        token: Option<Fingerprint> as optional token,
        /// The helper's message.
        reason: ShutdownReason as reason,
    };
    /// An operator let the helper decide again.
    ProvisioningAllowed {
        /// The machine or node.
        node: NodeNames,
    };
    /// Until version 0.4: the journal was read.
    JournalSeen(whole: JournalMark);
    /// Until version 0.4: an operator accepted the journal as it is.
    JournalAccepted(whole: JournalMark);
    /// The head of the controller's audit log, which cannot be truncated or rewritten before this point undetected.
    AuditAnchored(whole: AuditChain);
    /// An operator accepted the controller's audit log as it is.
    AuditAccepted(whole: AuditChain);
    /// A recovery replaced the worker's key. Clients are no longer bound by the versions that the old key has signed, so
    /// the next roster may have a lower one. The endpoint's hourly limit starts again too, since a thief may have used it up.
    WorkerKeyReplaced {
        /// The new key.
        key: Fingerprint as fingerprint,
    };
    /// The site was restored from a backup. That accepts the restored audit log.
    Restored {
        /// When the backup was made.
        backup_at: UnixTime as backup_at,
        /// The end of the restored audit log. Absent if the controller's state was not restored.
        audit: Option<AuditChain> as optional audit,
    };
    /// A last line torn by a crash was dropped. No answer depended on it.
    TornLineDropped {
        /// Its length in bytes.
        bytes: u64 as bytes,
    };
}

impl LineFields for NodeNames {
    fn put(&self, line: &mut Line) {
        line.node_id = Some(self.node_id.clone());
        line.fingerprint = Some(self.fingerprint);
        line.hostname = Some(self.hostname.clone());
    }

    fn take(line: &Line) -> Option<Self> {
        let (node_id, hostname) = (line.node_id.clone()?, line.hostname.clone()?);
        Some(Self { node_id, fingerprint: line.fingerprint?, hostname })
    }
}

impl LineFields for JournalMark {
    fn put(&self, line: &mut Line) {
        line.generation = Some(self.generation);
        line.last_event_id = Some(self.last_event_id);
        line.chain_head = Some(self.chain_head);
    }

    fn take(line: &Line) -> Option<Self> {
        let (generation, last_event_id) = (line.generation?, line.last_event_id?);
        Some(Self { generation, last_event_id, chain_head: line.chain_head? })
    }
}

impl LineFields for RosterMark {
    fn put(&self, line: &mut Line) {
        (line.roster_version, line.roster_sha256) = (Some(self.version), Some(self.sha256));
    }

    fn take(line: &Line) -> Option<Self> {
        Some(Self { version: line.roster_version?, sha256: line.roster_sha256? })
    }
}

impl LineFields for AuditChain {
    fn put(&self, line: &mut Line) {
        line.audit = Some(*self);
    }

    fn take(line: &Line) -> Option<Self> {
        line.audit
    }
}

impl LineFields for OrderedBy {
    fn put(&self, line: &mut Line) {
        (line.order_id, line.signers) = (Some(self.order_id), Some(self.signers.clone()));
    }

    fn take(line: &Line) -> Option<Self> {
        Some(Self { order_id: line.order_id?, signers: line.signers.clone()? })
    }
}

/// [`OrderEffect`] without its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum EffectKind {
    Admit,
    Release,
    Bar,
    Note,
}

impl LineFields for OrderEffect {
    fn put(&self, line: &mut Line) {
        line.act = Some(match self {
            Self::Admit { replaces } => {
                line.replaces.clone_from(replaces);
                EffectKind::Admit
            }
            Self::Release { serial } => {
                line.serial = Some(serial.clone());
                EffectKind::Release
            }
            Self::Bar => EffectKind::Bar,
            Self::Note => EffectKind::Note,
        });
    }

    fn take(line: &Line) -> Option<Self> {
        Some(match line.act? {
            EffectKind::Admit => Self::Admit { replaces: line.replaces.clone() },
            EffectKind::Release => Self::Release { serial: line.serial.clone()? },
            EffectKind::Bar => Self::Bar,
            EffectKind::Note => Self::Note,
        })
    }
}

impl Line {
    pub(super) fn parse(text: &[u8], max_bytes: usize) -> Result<Self, JsonError> {
        json::from_slice(text, max_bytes, JSON_DEPTH_MAX)
    }

    /// Serializes the line, including its newline.
    pub(super) fn encode(seq: u64, at: UnixTime, entry: &Entry, previous_hash: Digest) -> Result<String, JsonError> {
        json::to_string(&Self::from_entry(seq, at, entry, previous_hash)).map(|text| text + "\n")
    }

    fn from_entry(seq: u64, at: UnixTime, entry: &Entry, prev: Digest) -> Self {
        let mut line = Self::empty(seq, at, entry.kind(), prev);
        entry.put(&mut line);
        let is_new_kind = matches!(
            line.kind,
            Kind::MemberRemoved | Kind::AccessWithdrawn | Kind::Dismissed | Kind::Scheduled | Kind::CheckChanged
        );
        let has_new_member = line.labels.is_some() || line.certified_name.is_some();
        Self { schema_version: (is_new_kind || has_new_member).then_some(Version), ..line }
    }

    /// Returns the entry if the line follows `previous_hash` and has exactly the fields of its kind.
    pub(super) fn into_checked_entry(
        self,
        expected_seq: u64,
        previous_hash: Digest,
    ) -> Result<(UnixTime, Entry), &'static str> {
        if self.seq != expected_seq {
            return Err("its number is out of sequence");
        }
        if self.prev != previous_hash {
            return Err("it does not contain the hash of the previous line");
        }
        // Extra fields are lost in the entry, so the line rebuilt from it would differ.
        let entry = Entry::take(&self).filter(|entry| Self::from_entry(self.seq, self.at, entry, self.prev) == self);
        entry.map(|entry| (self.at, entry)).ok_or("its fields do not match its kind")
    }
}
