//! The calls that people make: the operator over the controller's Unix socket, which needs no credentials, and roster
//! members over TLS. Routes, roles, token scopes and the API description are all derived from this table.

use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::challenge;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::json;
use lucia_proto::base::limits::{
    AUDIT_PER_ANSWER_MAX, BODY_MAX, COPY_PIECE_MAX, HOST_BODY_MAX, JSON_DEPTH_MAX, NODES_PER_ANSWER_MAX,
    ORDER_BODY_MAX, SIGN_IN_MAX, SIGNED_ORDER_MAX,
};
use lucia_proto::calls;
use lucia_proto::calls::{Delivery, QueryParam};
use lucia_proto::orders::{self};
use lucia_proto::owners::application;
use lucia_proto::owners::encryption_key::SignedEncryptionKey;
use lucia_proto::owners::owner::Role;
use lucia_proto::pki::key::VerificationCode;

use serde::{Deserialize, Serialize};

use crate::api::read_only::{ReadOnlyForm, ReadOnlyView, ReadScope};
use crate::api::token::TokenScope;
use crate::api::{
    acts, agents, alerts, announcements, audit, checks, connector, encryption_keys, history, host_api, jobs,
    join_tokens, labels, owner_api, packages, schedules, scripts, sign_in, stacks, states, thresholds, token, updates,
    uploads, waves,
};

/// Who may make a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Anyone who can reach the port, a few times a minute. The response reveals nothing.
    RateLimited,
    /// Anyone who can reach the port or the socket. The response is public and the same everywhere.
    Public,
    /// A roster member, authenticated by a proof or a page session, or the operator.
    Member(MemberAccess),
    /// The connector, with its token, which is good for no other call.
    Connector,
}

/// What a call requires of a roster member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberAccess {
    /// The minimum role.
    pub role: Role,
    /// What the call requires beyond a session.
    pub credential: RequiredCredential,
    /// The token scope that allows the call; `None` if the call changes something, never ends, or concerns the caller's
    /// own data.
    pub scope: Option<TokenScope>,
    /// Its name in the audit log; `None` if the call only reads.
    pub action: Option<AuditAction>,
    /// Whether a read-only session may make it.
    pub read_only: ReadOnlyRule,
}

/// Whether a read-only session may make a call. Its owner's role applies as well.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOnlyRule {
    /// No.
    Never,
    /// With at least this scope.
    With(ReadScope),
    /// Depends on the kind of query in the body; see [`ReadScope::for_query`].
    ByQuery,
    /// Only with its own code in the path.
    OwnCode,
}

/// What a call requires beyond a session, which proves presence but not possession of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequiredCredential {
    /// Nothing: the role is enough.
    Session,
    /// The owner key, using this command, because the call bars a key permanently or grants access that outlasts a
    /// session.
    Key(&'static str),
    /// A proof by the owner key. A session is refused without naming a command.
    Proof,
}

impl Access {
    /// A read, allowed for viewers and for tokens with this scope.
    const fn viewer_read(scope: Option<TokenScope>) -> Self {
        Self::Member(MemberAccess {
            role: Role::Viewer,
            credential: Session,
            scope,
            action: None,
            read_only: With(ReadScope::Fleet),
        })
    }

    /// A read of scripts or their output, which may hold secrets. Denied to viewers and tokens.
    const OWNER_READS: Self = Self::Member(MemberAccess {
        role: Role::Owner,
        credential: Session,
        scope: None,
        action: None,
        read_only: With(ReadScope::WithLogs),
    });

    /// A read that only a signer needs, and that a stolen session could use to delay them.
    const SIGNER_READS: Self = Self::Member(MemberAccess {
        role: Role::Owner,
        credential: Proof,
        scope: None,
        action: None,
        read_only: With(ReadScope::Following),
    });

    /// A change to the caller's own data, allowed for viewers.
    const fn change_own_data(action: AuditAction, credential: RequiredCredential) -> Self {
        Self::Member(MemberAccess {
            role: Role::Viewer,
            credential,
            scope: None,
            action: Some(action),
            read_only: Never,
        })
    }

    const fn change_fleet(action: AuditAction, credential: RequiredCredential) -> Self {
        Self::Member(MemberAccess {
            role: Role::Owner,
            credential,
            scope: None,
            action: Some(action),
            read_only: Never,
        })
    }

    /// Opens an owner's call to permitted people, as far as their rules go.
    const fn or_within_rules(self) -> Self {
        match self {
            Self::Member(person) => Self::Member(MemberAccess { role: Role::Permitted, ..person }),
            RateLimited | Public | Connector => self,
        }
    }

    const fn with_read_only_rule(self, read_only: ReadOnlyRule) -> Self {
        match self {
            Self::Member(person) => Self::Member(MemberAccess { read_only, ..person }),
            RateLimited | Public | Connector => self,
        }
    }
}

use Access::{Connector, Public, RateLimited};
use ReadOnlyRule::{ByQuery, Never, OwnCode, With};
use RequiredCredential::{Key, Proof, Session};
use TokenScope as Scope;

const EVENTS_WAIT_SECONDS: u64 = host_api::EVENTS_WAIT_MAX.as_secs();

const WORKER_TIME_WAIT_SECONDS: u64 = states::WORKER_TIME_WAIT_MAX.as_secs();

const PROGRESS_WAIT_SECONDS: u64 = jobs::PROGRESS_WAIT_MAX.as_secs();

const COPY_PIECE: QueryParam = QueryParam::Limit(COPY_PIECE_MAX, COPY_PIECE_MAX);

const PACKAGE_NAMES: QueryParam =
    QueryParam::Text("name", 4200, "Packages or source packages, separated by commas. * stands for any characters.");
const NODE_NAME: QueryParam = QueryParam::Text("node", 253, "A hostname or an id.");
const NODE_LABELS: QueryParam =
    QueryParam::Text("label", 4200, "Labels that a node must all have, such as env=prod,role=db.");

/// A streaming response: Server-Sent Events.
#[derive(Clone, Copy, Debug)]
pub enum EventStream {}

/// A response that is an OpenAPI document.
#[derive(Clone, Copy, Debug)]
pub enum OpenApiDocument {}

/// A body of plain bytes.
#[derive(Clone, Copy, Debug)]
pub enum RawBytes {}

/// A response in Prometheus' text format.
#[derive(Clone, Copy, Debug)]
pub enum PrometheusText {}

/// Response of `Me`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct CallerView {
    /// The caller.
    pub actor: audit::AuditActor,
    /// The caller's role in the roster; absent for the operator.
    pub role: Option<Role>,
    /// How the caller authenticated; absent for the operator.
    pub via: Option<audit::AuditVia>,
}

calls! {
    /// Every call that people can make.
    PeopleCall by Access, schemas if cfg(feature = "test-support");

    /// Shows whether new machines are accepted, machines that are not nodes yet, and their installation tasks.
    Onboarding: "GET" "/api/host/onboarding", Access::viewer_read(Some(Scope::Onboarding)), 0, () => host_api::OnboardingView;
    /// Lets new machines ask for approval, for a limited time.
    OpenWindow: "POST" "/api/host/onboarding/window", Access::change_fleet(AuditAction::WindowOpened, Session), HOST_BODY_MAX, host_api::OpenWindow => host_api::OnboardingView, [Code::PersistenceFailed];
    /// Stops accepting new machines.
    CloseWindow: "DELETE" "/api/host/onboarding/window", Access::change_fleet(AuditAction::WindowClosed, Session), 0, () => host_api::OnboardingView, [Code::PersistenceFailed];
    /// Approves an installation.
    Approve: "POST" "/api/host/devices/{id}/approve-install", Access::change_fleet(AuditAction::Approved, Session), HOST_BODY_MAX, host_api::ApproveForm => host_api::OnboardingView, [Code::InvalidOnboardingRequest, Code::MachineNotFound, Code::NotPending, Code::KeyBarred, Code::DiscoveryExpired, Code::IneligibleDisk, Code::OwnersSign, Code::HostnameInUse, Code::RegistryFull, Code::PersistenceFailed];
    /// Rejects a discovered machine.
    Reject: "POST" "/api/host/devices/{id}/reject", Access::change_fleet(AuditAction::Rejected, Session), 0, () => host_api::OnboardingView, [Code::MachineNotFound, Code::NotPending, Code::NotRejected, Code::PersistenceFailed];
    /// Removes a discovered, rejected or failed machine from the list.
    Dismiss: "POST" "/api/host/devices/{id}/dismiss", Access::change_fleet(AuditAction::Dismissed, Session), 0, () => host_api::OnboardingView, [Code::MachineNotFound, Code::NotPending, Code::NotRejected, Code::PersistenceFailed];
    /// Puts a rejected machine back on the list.
    Restore: "POST" "/api/host/devices/{id}/restore", Access::change_fleet(AuditAction::Restored, Session), 0, () => host_api::OnboardingView, [Code::MachineNotFound, Code::NotPending, Code::NotRejected, Code::PersistenceFailed];
    /// Gives an announced machine the fleet's root and bundle. One with a node key then joins, and still needs a signed admission. Requires an owner key.
    ApproveAnnouncement: "POST" "/api/host/announcements/{id}/approve", Access::change_fleet(AuditAction::Approved, Key("luciactl machines approve")), HOST_BODY_MAX, announcements::AnnouncementApproval => host_api::OnboardingView, [Code::InvalidOnboardingRequest, Code::MachineNotFound, Code::KeyBarred, Code::HostnameInUse, Code::RegistryFull, Code::PersistenceFailed];
    /// Removes an announced machine from the list.
    DismissAnnouncement: "DELETE" "/api/host/announcements/{id}", Access::change_fleet(AuditAction::Dismissed, Session), 0, () => host_api::OnboardingView, [Code::MachineNotFound, Code::PersistenceFailed];
    /// Shows the controller's version, start time, certificate and counters.
    Status: "GET" "/api/host/status", Access::viewer_read(Some(Scope::Status)), 0, () => host_api::StatusView;
    /// Lists nodes by name, at most 1000 per response. Continue with `?after=HOSTNAME`.
    Nodes: "GET" "/api/host/nodes" ? [QueryParam::AfterName, QueryParam::Limit(NODES_PER_ANSWER_MAX, NODES_PER_ANSWER_MAX)], Access::viewer_read(Some(Scope::Nodes)), 0, () => host_api::NodesView, [Code::InvalidOnboardingRequest];
    /// Lists each node's agent version, features and policy. Paged like `Nodes`.
    Agents: "GET" "/api/host/agents" ? [QueryParam::AfterName, QueryParam::Limit(NODES_PER_ANSWER_MAX, NODES_PER_ANSWER_MAX)], Access::viewer_read(Some(Scope::Nodes)), 0, () => agents::AgentsView, [Code::InvalidOnboardingRequest];
    /// Shows one node and its samples from the last hour.
    Node: "GET" "/api/host/nodes/{id}", Access::viewer_read(Some(Scope::Nodes)), 0, () => host_api::NodeView, [Code::UnknownNode];
    /// Removes a machine that is not in the register from the list, in any phase. Only the worker removes a node.
    Remove: "DELETE" "/api/host/nodes/{id}", Access::change_fleet(AuditAction::Removed, Key("luciactl nodes remove NODE")), 0, () => host_api::OnboardingView, [Code::UnknownNode, Code::AlreadyManaged, Code::PersistenceFailed];
    /// Refuses a node's calls, as while the worker cannot remove it. Requires an owner key.
    Block: "POST" "/api/host/nodes/{id}/block", Access::change_fleet(AuditAction::Blocked, Key("luciactl nodes block NODE")), 0, () => host_api::NodeView, [Code::UnknownNode, Code::PersistenceFailed];
    /// Accepts a blocked node's calls again. Requires an owner key.
    Unblock: "DELETE" "/api/host/nodes/{id}/block", Access::change_fleet(AuditAction::Unblocked, Key("luciactl nodes unblock NODE")), 0, () => host_api::NodeView, [Code::UnknownNode, Code::PersistenceFailed];
    /// Keeps one instance of a frozen node.
    KeepClone: "POST" "/api/host/nodes/{id}/clone/keep", Access::change_fleet(AuditAction::CloneResolved, Key("luciactl nodes clone keep NODE --start ID")), HOST_BODY_MAX, host_api::KeepInstanceForm => host_api::NodeView, [Code::InvalidOnboardingRequest, Code::UnknownNode, Code::NotFrozen, Code::PersistenceFailed];
    /// Lists events, at most 500 per response. Continue with `?after=N`.
    Events: "GET" "/api/host/events" ? [QueryParam::AfterNumber, QueryParam::Limit(host_api::EVENTS_PER_ANSWER_MAX, 100), QueryParam::Wait(EVENTS_WAIT_SECONDS)], Access::viewer_read(Some(Scope::Events)), 0, () => host_api::EventsView as Delivery::LongPoll(host_api::EVENTS_WAIT_MAX), [Code::InvalidOnboardingRequest];
    /// Returns this API's OpenAPI document.
    Description: "GET" "/api/openapi.json", Public, 0, () => OpenApiDocument;
    /// Returns a challenge with scope `owner`.
    Challenge: "GET" "/api/host/challenge", RateLimited, 0, () => challenge::Challenge, [Code::TooManyRequests];
    /// Applies to become an owner.
    Apply: "POST" "/api/host/owners/applications", RateLimited, HOST_BODY_MAX, application::Application => owner_api::ApplicationReceipt, [Code::InvalidOnboardingRequest, Code::BadKey, Code::RegistryFull, Code::TooManyRequests, Code::PersistenceFailed];
    /// Shows the caller's identity. Use it to test authentication.
    Me: "GET" "/api/host/me", Access::viewer_read(None), 0, () => CallerView;
    /// Returns the roster, as signed by the worker.
    Roster: "GET" "/api/host/roster", Access::viewer_read(Some(Scope::Owners)), 0, () => owner_api::RosterView;
    /// Lists the encryption keys of the owners' logins, each signed by an owner key.
    EncryptionKeys: "GET" "/api/host/encryption-keys", Access::viewer_read(Some(Scope::Owners)), 0, () => encryption_keys::EncryptionKeysView;
    /// Adds the encryption key of a login, unless it is listed. Requires an owner key.
    AddEncryptionKey: "POST" "/api/host/encryption-keys", Access::change_fleet(AuditAction::EncryptionKeyAdded, Proof).or_within_rules(), HOST_BODY_MAX, SignedEncryptionKey => encryption_keys::EncryptionKeysView, [Code::BadKey, Code::PersistenceFailed];
    /// Returns the bundle, the roster and the register of nodes, as signed.
    Trust: "GET" "/api/host/trust" ? [QueryParam::Known], Access::viewer_read(None), 0, () => owner_api::TrustView, [Code::InvalidOnboardingRequest];
    /// Returns each join token's latest refusal, and the plain tokens.
    JoinTokens: "GET" "/api/host/join-tokens", Access::viewer_read(Some(Scope::Onboarding)), 0, () => join_tokens::JoinTokensView;
    /// Adds a plain token, by its hash. Requires an owner key.
    AddPlainToken: "POST" "/api/host/plain-tokens", Access::change_fleet(AuditAction::PlainTokenAdded, Key("luciactl join-token create NAME --plain")), HOST_BODY_MAX, announcements::PlainTokenForm => join_tokens::JoinTokensView, [Code::InvalidOnboardingRequest, Code::PersistenceFailed];
    /// Revokes a plain token.
    RevokePlainToken: "DELETE" "/api/host/plain-tokens/{code}", Access::change_fleet(AuditAction::PlainTokenRevoked, Session), 0, () => join_tokens::JoinTokensView, [Code::TokenNotFound, Code::PersistenceFailed];
    /// Lists drafts, orders in progress, and the outcomes of recent orders.
    Drafts: "GET" "/api/host/orders" ? [QueryParam::AfterCode], Access::viewer_read(Some(Scope::Orders)), 0, () => owner_api::DraftsView, [Code::InvalidOnboardingRequest, Code::DraftNotFound];
    /// Lists the signed state orders, with their bodies and signatures.
    StateOrders: "GET" "/api/host/in-force", Access::viewer_read(Some(Scope::Orders)), 0, () => owner_api::StateOrdersView;
    /// Lists what each node reports of its SSH keys and other states, compared with the orders. Paged like `Nodes`.
    States: "GET" "/api/host/states" ? [QueryParam::AfterName, QueryParam::Limit(NODES_PER_ANSWER_MAX, NODES_PER_ANSWER_MAX)], Access::viewer_read(Some(Scope::Orders)), 0, () => states::StatesView, [Code::InvalidOnboardingRequest];
    /// Like `Trust`, and waits up to `wait` seconds for the worker to confirm it for this nonce, with its time.
    WorkerTime: "GET" "/api/host/worker-time" ? [QueryParam::Nonce, QueryParam::Known, QueryParam::Wait(WORKER_TIME_WAIT_SECONDS)], Access::SIGNER_READS.or_within_rules(), 0, () => owner_api::TrustView as Delivery::LongPoll(states::WORKER_TIME_WAIT_MAX), [Code::InvalidOnboardingRequest, Code::PersistenceFailed];
    /// Submits a draft.
    AddDraft: "POST" "/api/host/orders", Access::change_fleet(AuditAction::DraftAdded, Session).or_within_rules(), BODY_MAX, orders::Draft => owner_api::DraftView, [Code::InvalidOnboardingRequest, Code::OrderRefused, Code::NoRoster, Code::UnknownNode, Code::HostnameInUse, Code::VerificationCodeCollision, Code::RegistryFull, Code::PersistenceFailed];
    /// Creates a draft for the caller from a description of the order, and returns it for signing.
    MakeDraft: "POST" "/api/host/drafts", Access::change_fleet(AuditAction::DraftAdded, Session).or_within_rules(), BODY_MAX, owner_api::DraftForm => owner_api::DraftView, [Code::InvalidOnboardingRequest, Code::OrderRefused, Code::NoRoster, Code::UnknownNode, Code::HostnameInUse, Code::VerificationCodeCollision, Code::RegistryFull, Code::PersistenceFailed];
    /// Returns one draft for review and signing. A script needs an owner, or a rule that allows its order.
    Draft: "GET" "/api/host/orders/{code}", Access::viewer_read(Some(Scope::Orders)), 0, () => owner_api::DraftView, [Code::DraftNotFound];
    /// Submits a signature for a draft.
    Sign: "POST" "/api/host/orders/{code}/signatures", Access::change_fleet(AuditAction::OrderSigned, Session).or_within_rules(), HOST_BODY_MAX * 2, orders::OrderSignature => owner_api::DraftView, [Code::OrderRefused, Code::NoRoster, Code::DraftNotFound, Code::RegistryFull, Code::PersistenceFailed];
    /// Discards an order that was never sent, or that no node can still carry out. For a signed revocation, requires an owner key.
    DropDraft: "DELETE" "/api/host/orders/{code}", Access::change_fleet(AuditAction::DraftDropped, Session).or_within_rules(), 0, () => owner_api::DraftsView, [Code::OrderRefused, Code::DraftNotFound, Code::PersistenceFailed];
    /// Shows an order's progress on each node. With `wait`, the response is delayed while `version` equals `after`.
    Progress: "GET" "/api/host/orders/{code}/progress" ? [QueryParam::AfterNumber, QueryParam::Wait(PROGRESS_WAIT_SECONDS)], Access::viewer_read(Some(Scope::Orders)), 0, () => jobs::ProgressView as Delivery::LongPoll(jobs::PROGRESS_WAIT_MAX), [Code::InvalidOnboardingRequest, Code::DraftNotFound, Code::PersistenceFailed];
    /// Returns the results and outputs of an order, oldest first, about 1 MiB per response. Continue with `?after=N`.
    JobResults: "GET" "/api/host/orders/{code}/results" ? [QueryParam::AfterNumber], Access::OWNER_READS.or_within_rules(), 0, () => jobs::ResultsView, [Code::InvalidOnboardingRequest, Code::DraftNotFound, Code::PersistenceFailed];
    /// Returns the result and output of an order on one node.
    JobResult: "GET" "/api/host/orders/{code}/results/{id}", Access::OWNER_READS.or_within_rules(), 0, () => jobs::ResultView, [Code::DraftNotFound, Code::ResultNotFound, Code::PersistenceFailed];
    /// Queries a node without an order, and waits up to 10 s for its response.
    Ask: "POST" "/api/host/nodes/{id}/asks", Access::change_fleet(AuditAction::NodeQueried, Session).or_within_rules().with_read_only_rule(ByQuery), HOST_BODY_MAX, jobs::QueryForm => jobs::QueryView as Delivery::LongPoll(jobs::QUERY_WAIT), [Code::InvalidOnboardingRequest, Code::UnknownNode, Code::AskFailed, Code::NodeUnreachable, Code::TooManyRequests, Code::PersistenceFailed];
    /// Lists the package updates of every node, most urgent first.
    Updates: "GET" "/api/host/updates", Access::viewer_read(Some(Scope::Nodes)), 0, () => updates::UpdatesView;
    /// Searches the installed packages. It lists every chosen node, also one that lacks the package or has sent no list. Continue with `?after=HOSTNAME`.
    Packages: "GET" "/api/host/packages" ? [PACKAGE_NAMES, QueryParam::Text("below", 200, "Only versions lower than this, in Debian's order."), NODE_NAME, NODE_LABELS, QueryParam::AfterName], Access::viewer_read(Some(Scope::Nodes)), 0, () => packages::PackagesView, [Code::InvalidOnboardingRequest];
    /// Lists the changes of installed packages and who ordered them, newest first. Continue with `?before=N`.
    PackageChanges: "GET" "/api/host/packages/changes" ? [PACKAGE_NAMES, NODE_NAME, NODE_LABELS, QueryParam::Text("since", 100, "A day or a time."), QueryParam::Text("before", 100, "The member of that name in the last response.")], Access::viewer_read(Some(Scope::Orders)), 0, () => packages::PackageChangesView, [Code::InvalidOnboardingRequest, Code::PersistenceFailed];
    /// Returns a node's usage since the Unix time `after` (default: 24 h ago), averaged into at most `limit` points.
    History: "GET" "/api/host/nodes/{id}/history" ? [QueryParam::AfterNumber, QueryParam::Limit(history::POINTS_MAX, 288)], Access::viewer_read(Some(Scope::Nodes)), 0, () => history::HistoryView, [Code::InvalidOnboardingRequest, Code::UnknownNode, Code::PersistenceFailed];
    /// Returns each node's state, usage, updates and findings, and the site's findings, for Prometheus.
    Metrics: "GET" "/api/host/metrics", Access::viewer_read(Some(Scope::Nodes)), 0, () => PrometheusText;
    /// Submits drafts as the waves of a rollout. The first wave starts once all are signed.
    AddRollout: "POST" "/api/host/rollouts", Access::change_fleet(AuditAction::DraftAdded, Session).or_within_rules(), waves::ROLLOUT_BODY_MAX, waves::RolloutDrafts => waves::RolloutView, [Code::InvalidOnboardingRequest, Code::OrderRefused, Code::NoRoster, Code::UnknownNode, Code::VerificationCodeCollision, Code::RegistryFull, Code::PersistenceFailed];
    /// Splits nodes into waves and drafts one order per wave for the caller.
    MakeRollout: "POST" "/api/host/rollout-drafts", Access::change_fleet(AuditAction::DraftAdded, Session).or_within_rules(), waves::ROLLOUT_BODY_MAX, waves::RolloutForm => waves::RolloutView, [Code::InvalidOnboardingRequest, Code::OrderRefused, Code::NoRoster, Code::UnknownNode, Code::VerificationCodeCollision, Code::RegistryFull, Code::PersistenceFailed];
    /// Shows a rollout, given the code of any of its waves.
    Rollout: "GET" "/api/host/rollouts/{code}", Access::viewer_read(Some(Scope::Orders)), 0, () => waves::RolloutView, [Code::DraftNotFound, Code::PersistenceFailed];
    /// Cancels the waves that have not started.
    CancelRollout: "DELETE" "/api/host/rollouts/{code}", Access::change_fleet(AuditAction::RolloutStopped, Session).or_within_rules(), 0, () => waves::RolloutView, [Code::OrderRefused, Code::DraftNotFound, Code::PersistenceFailed];
    /// Uploads the next chunk of a file for an order. Requires an owner key.
    UploadFile: "POST" "/api/host/files", Access::change_fleet(AuditAction::FileUploaded, Proof).or_within_rules(), uploads::CHUNK_BODY_MAX, uploads::UploadChunk => uploads::UploadView, [Code::InvalidOnboardingRequest, Code::RegistryFull, Code::PersistenceFailed];
    /// Returns the encrypted archive of a stack's deploy, or the file of a long script, from the offset `after`, at most 512 KiB at a time.
    StackArchive: "GET" "/api/host/orders/{code}/archive" ? [QueryParam::AfterNumber], Access::OWNER_READS.or_within_rules(), 0, () => stacks::ArchiveChunk, [Code::InvalidOnboardingRequest, Code::DraftNotFound, Code::PersistenceFailed];
    /// Uploads the piece of a `copy-to` order's encrypted files that starts at the offset `after`. Only the order's owner may.
    UploadCopy: "POST" "/api/host/orders/{code}/copy" ? [QueryParam::AfterNumber], Access::change_fleet(AuditAction::FileUploaded, Proof).or_within_rules(), COPY_PIECE_MAX, RawBytes => uploads::UploadView, [Code::InvalidOnboardingRequest, Code::DraftNotFound, Code::RegistryFull, Code::PersistenceFailed];
    /// Returns `limit` bytes of a `copy-to` order's encrypted files, from the offset `after`. `Lucia-Size` has their whole size.
    SentCopy: "GET" "/api/host/orders/{code}/copy" ? [QueryParam::AfterNumber, COPY_PIECE], Access::OWNER_READS.or_within_rules(), 0, () => RawBytes, [Code::InvalidOnboardingRequest, Code::DraftNotFound, Code::PersistenceFailed];
    /// Likewise for what a node has sent for a `copy-from` order. It is deleted soon after its end was read.
    FetchedCopy: "GET" "/api/host/orders/{code}/copy/{id}" ? [QueryParam::AfterNumber, COPY_PIECE], Access::OWNER_READS.or_within_rules(), 0, () => RawBytes, [Code::InvalidOnboardingRequest, Code::DraftNotFound, Code::PersistenceFailed];
    /// Lists what each node reports of its stacks, and what a deploy needs to know about it. Paged like `Nodes`.
    Stacks: "GET" "/api/host/stacks" ? [QueryParam::AfterName, QueryParam::Limit(NODES_PER_ANSWER_MAX, NODES_PER_ANSWER_MAX)], Access::viewer_read(Some(Scope::Nodes)), 0, () => stacks::StacksView, [Code::InvalidOnboardingRequest];
    /// Lists the schedules, with their next and last runs.
    Schedules: "GET" "/api/host/schedules", Access::viewer_read(Some(Scope::Orders)), 0, () => schedules::SchedulesView;
    /// Lists the checks, with their state on each node and 30 days of availability.
    Checks: "GET" "/api/host/checks", Access::viewer_read(Some(Scope::Nodes)), 0, () => checks::ChecksView;
    /// Lists the labels of all nodes.
    Labels: "GET" "/api/host/labels", Access::viewer_read(Some(Scope::Nodes)), 0, () => labels::LabelsView;
    /// Lists the saved scripts, without their text.
    Scripts: "GET" "/api/host/scripts", Access::OWNER_READS.or_within_rules(), 0, () => scripts::ScriptsView;
    /// Saves a script under a name.
    SaveScript: "POST" "/api/host/scripts", Access::change_fleet(AuditAction::ScriptSaved, Session), ORDER_BODY_MAX, scripts::ScriptForm => scripts::ScriptView, [Code::InvalidOnboardingRequest, Code::RegistryFull, Code::PersistenceFailed];
    /// Returns one saved script.
    Script: "GET" "/api/host/scripts/{name}", Access::OWNER_READS.or_within_rules(), 0, () => scripts::ScriptView, [Code::ScriptNotFound];
    /// Removes a saved script.
    RemoveScript: "DELETE" "/api/host/scripts/{name}", Access::change_fleet(AuditAction::ScriptRemoved, Session), 0, () => scripts::ScriptsView, [Code::ScriptNotFound, Code::PersistenceFailed];
    /// Shows the open alerts, receivers, deliveries, mutes, and the records in DNS and DHCP.
    Alerts: "GET" "/api/host/alerts", Access::viewer_read(Some(Scope::Nodes)), 0, () => alerts::AlertsView;
    /// Has the connector send a test message to one of its receivers.
    TestReceiver: "POST" "/api/host/alerts/tests", Access::change_fleet(AuditAction::AlertTested, Session), HOST_BODY_MAX, alerts::TestForm => alerts::TestRequest, [Code::InvalidOnboardingRequest, Code::PersistenceFailed];
    /// Mutes a node's alerts, or ends its mute.
    MuteNode: "POST" "/api/host/nodes/{id}/mute", Access::change_fleet(AuditAction::AlertsMuted, Session), HOST_BODY_MAX, alerts::MuteForm => alerts::MuteView, [Code::InvalidOnboardingRequest, Code::UnknownNode, Code::PersistenceFailed];
    /// Lists the thresholds of the fleet, of labels and of nodes.
    Thresholds: "GET" "/api/host/alerts/thresholds", Access::viewer_read(Some(Scope::Nodes)), 0, () => thresholds::ThresholdsView;
    /// Changes thresholds of the fleet, of a label or of a node.
    SetThresholds: "POST" "/api/host/alerts/thresholds", Access::change_fleet(AuditAction::ThresholdsSet, Session), HOST_BODY_MAX, thresholds::ThresholdsForm => thresholds::ThresholdsView, [Code::InvalidOnboardingRequest, Code::UnknownNode, Code::PersistenceFailed];
    /// Accepts a connector's token, in place of the current one. Requires an owner key.
    Connect: "POST" "/api/host/connector", Access::change_fleet(AuditAction::ConnectorAdded, Key("luciactl alerts connect HEX")), HOST_BODY_MAX, alerts::ConnectForm => alerts::AlertsView, [Code::PersistenceFailed];
    /// Revokes the connector's token. Requires an owner key.
    Disconnect: "DELETE" "/api/host/connector", Access::change_fleet(AuditAction::ConnectorRemoved, Key("luciactl alerts disconnect")), 0, () => alerts::AlertsView, [Code::PersistenceFailed];
    /// Returns each node's state, address and findings, for the connector.
    ConnectorFleet: "GET" "/api/host/connector/fleet", Connector, 0, () => connector::FleetSnapshot;
    /// Returns the bundle and the register of nodes, as signed, for the connector.
    ConnectorRegister: "GET" "/api/host/connector/register", Connector, 0, () => owner_api::TrustView;
    /// Replaces the connector's report.
    ConnectorReport: "POST" "/api/host/connector/report", Connector, connector::CONNECTOR_REPORT_MAX, alerts::ConnectorReport => connector::ReportReceipt;
    /// Signs in to the page with a passkey.
    SignIn: "POST" "/api/host/sessions", RateLimited, SIGN_IN_MAX, sign_in::SignIn => sign_in::SignedIn, [Code::ActorRequired, Code::ChallengeRefused, Code::TooManyRequests];
    /// Creates the secret of a link that signs the caller in to the page, once and within 2 minutes. Takes the owner key.
    MakeLink: "POST" "/api/host/links", Access::change_own_data(AuditAction::SignedIn, Proof), 0, () => sign_in::SignInLink, [Code::PersistenceFailed];
    /// Signs in to the page with the secret of a one-time link. If another person is signed in there, it needs `replace`, or else answers `role_required` and keeps the link.
    SignInWithLink: "POST" "/api/host/link-sessions", RateLimited, HOST_BODY_MAX, sign_in::LinkForm => sign_in::SignedIn, [Code::ActorRequired, Code::RoleRequired, Code::TooManyRequests, Code::PersistenceFailed];
    /// Starts a read-only session: for 12 hours, the given key may sign calls that only read. One that follows an order lasts until it is unused for 15 minutes. Takes the owner key.
    StartReadOnly: "POST" "/api/host/read-only-sessions", Access::change_own_data(AuditAction::SignedIn, Proof), HOST_BODY_MAX, ReadOnlyForm => ReadOnlyView, [Code::BadKey, Code::PersistenceFailed];
    /// Lists the caller's sessions. The operator sees all sessions.
    Sessions: "GET" "/api/host/sessions", Access::viewer_read(None), 0, () => sign_in::SessionsView;
    /// Ends all of the caller's sessions.
    EndSessions: "DELETE" "/api/host/sessions", Access::change_own_data(AuditAction::SessionEnded, Session), 0, () => sign_in::SessionsView;
    /// Ends one session.
    EndSession: "DELETE" "/api/host/sessions/{code}", Access::change_own_data(AuditAction::SessionEnded, Session).with_read_only_rule(OwnCode), 0, () => sign_in::SessionsView, [Code::SessionNotFound];
    /// Submits a sign-in passkey. It does not work until it is confirmed.
    AskPasskey: "POST" "/api/host/passkeys", RateLimited, HOST_BODY_MAX, sign_in::PasskeyForm => sign_in::PasskeyReceipt, [Code::BadKey, Code::ActorRequired, Code::RegistryFull, Code::TooManyRequests];
    /// Lists the caller's sign-in passkeys. The operator sees all passkeys.
    Passkeys: "GET" "/api/host/passkeys", Access::viewer_read(None), 0, () => sign_in::PasskeysView;
    /// Confirms a passkey, which then signs in as the caller. Requires an owner key.
    ApprovePasskey: "POST" "/api/host/passkeys/{code}", Access::change_own_data(AuditAction::PasskeyConfirmed, Proof), 0, () => sign_in::PasskeyView, [Code::BadKey, Code::InvalidOnboardingRequest, Code::PasskeyNotFound, Code::PersistenceFailed];
    /// Removes a passkey and ends its sessions.
    RemovePasskey: "DELETE" "/api/host/passkeys/{code}", Access::change_own_data(AuditAction::PasskeyRemoved, Session), 0, () => sign_in::PasskeysView, [Code::PasskeyNotFound, Code::PersistenceFailed];
    /// Lists the caller's API tokens. The operator sees all tokens.
    Tokens: "GET" "/api/host/tokens", Access::viewer_read(None), 0, () => token::TokensView;
    /// Creates an API token and returns it once. Requires an owner key.
    MakeToken: "POST" "/api/host/tokens", Access::change_fleet(AuditAction::TokenMade, Key("luciactl account token add NAME --scope SCOPE --days N")), HOST_BODY_MAX, token::TokenForm => token::CreatedToken, [Code::InvalidOnboardingRequest, Code::PersistenceFailed];
    /// Removes an API token.
    RemoveToken: "DELETE" "/api/host/tokens/{code}", Access::change_own_data(AuditAction::TokenRemoved, Session), 0, () => token::TokensView, [Code::TokenNotFound, Code::PersistenceFailed];
    /// Returns the audit log, at most 500 lines per response. Continue with `?after=N`.
    Audit: "GET" "/api/host/audit" ? [QueryParam::AfterNumber, QueryParam::Limit(AUDIT_PER_ANSWER_MAX, 100)], Access::viewer_read(Some(Scope::Audit)), 0, () => audit::AuditView, [Code::InvalidOnboardingRequest, Code::PersistenceFailed];
    /// Searches the audit log for acts, newest first. An order is one act, with its result on each node.
    Acts: "GET" "/api/host/audit/acts" ? [QueryParam::Text("q", 100, "Words that must all occur, in any case."), QueryParam::Text("by", 100, "A person or token, or operator, worker, controller or node."), QueryParam::Text("node", 100, "A hostname, or at least 8 digits of an id."), QueryParam::Text("state", 100, "A state of orders, such as failed."), QueryParam::Text("since", 100, "A day or a time."), QueryParam::Text("until", 100, "A day or a time."), QueryParam::Text("before", 100, "The member of that name in the last response."), QueryParam::AfterNumber, QueryParam::Limit(AUDIT_PER_ANSWER_MAX, 100)], Access::viewer_read(Some(Scope::Audit)), 0, () => acts::ActsView, [Code::InvalidOnboardingRequest, Code::PersistenceFailed];
    /// Streams changes to nodes, and new events, as Server-Sent Events.
    Stream: "GET" "/api/host/stream", Access::viewer_read(None).with_read_only_rule(Never), 0, () => EventStream as Delivery::Events;
}

// A draft must fit in a request body, and the signed order in one response.
const _: () = assert!(BODY_MAX >= SIGNED_ORDER_MAX);

impl PeopleCall {
    /// Returns the path of the `JobResult` call.
    #[must_use]
    pub fn job_result_path(order: &VerificationCode, node: &NodeId) -> String {
        Self::JobResult.path().replace("{code}", order.as_str()).replace("{id}", node.as_str())
    }

    /// Returns what the call requires of a roster member; `None` for unauthenticated calls.
    #[must_use]
    pub const fn member_access(self) -> Option<MemberAccess> {
        match self.caller() {
            Access::Member(person) => Some(person),
            RateLimited | Public | Connector => None,
        }
    }

    /// Returns the scope that a read-only session needs to make this call with this body; `None` if no scope allows it.
    #[must_use]
    pub fn required_read_scope(self, body: &[u8]) -> Option<ReadScope> {
        match self.member_access()?.read_only {
            With(scope) => Some(scope),
            ByQuery => {
                let form: jobs::QueryForm = json::from_slice(body, self.body_max(), JSON_DEPTH_MAX).ok()?;
                ReadScope::for_query(form.kind)
            }
            Never | OwnCode => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lucia_proto::calls::Endpoint;

    #[test]
    fn routes_are_unique_and_fleet_changes_need_an_owner() {
        let mut seen = std::collections::BTreeSet::new();
        for row in PeopleCall::ALL {
            assert!(seen.insert((row.method(), row.path())), "{row:?}");
            assert!(Endpoint::ALL.iter().all(|other| (other.method(), other.path()) != (row.method(), row.path())));
            assert!(row.method() == "POST" || row.body_max() == 0, "{row:?}");
            assert_eq!(row.path().starts_with("/api/host/"), row.caller() != Public, "{row:?}");
            let waits = row.row().query.iter().find_map(|query| match query {
                QueryParam::Wait(most) => Some(Delivery::LongPoll(std::time::Duration::from_secs(*most))),
                QueryParam::AfterNumber
                | QueryParam::AfterName
                | QueryParam::AfterCode
                | QueryParam::Limit(..)
                | QueryParam::Nonce
                | QueryParam::Text(..)
                | QueryParam::Known => None,
            });
            assert_eq!(
                matches!(row.row().delivery, Delivery::LongPoll(_)),
                waits.is_some() || *row == PeopleCall::Ask,
                "{row:?}"
            );
            assert!(waits.is_none_or(|waits| waits == row.row().delivery), "{row:?}");
            match row.caller() {
                Public => assert_eq!(row, &PeopleCall::Description),
                Connector => assert!(row.path().starts_with("/api/host/connector/"), "{row:?}"),
                RateLimited => {
                    assert!(matches!(
                        row,
                        PeopleCall::Challenge
                            | PeopleCall::Apply
                            | PeopleCall::SignIn
                            | PeopleCall::SignInWithLink
                            | PeopleCall::AskPasskey
                    ))
                }
                Access::Member(MemberAccess { role, credential, scope, action, .. }) => {
                    // A viewer may change their own data too.
                    let own = matches!(
                        row,
                        PeopleCall::EndSessions
                            | PeopleCall::EndSession
                            | PeopleCall::MakeLink
                            | PeopleCall::StartReadOnly
                            | PeopleCall::ApprovePasskey
                            | PeopleCall::RemovePasskey
                            | PeopleCall::RemoveToken
                    );
                    let reads = row.method() == "GET";
                    let secret = matches!(
                        row,
                        PeopleCall::JobResults
                            | PeopleCall::JobResult
                            | PeopleCall::Scripts
                            | PeopleCall::Script
                            | PeopleCall::StackArchive
                            | PeopleCall::SentCopy
                            | PeopleCall::FetchedCopy
                    );
                    let for_signers = *row == PeopleCall::WorkerTime;
                    assert_eq!(role == Role::Viewer, own || (reads && !secret && !for_signers), "{row:?}");
                    assert!(role == Role::Viewer || scope.is_none(), "{row:?}");
                    // Every change is audited, and no token can make one.
                    assert_eq!(action.is_none(), reads, "{row:?}");
                    assert!(reads || scope.is_none(), "{row:?}");
                    assert_eq!(reads && credential != Session, for_signers, "{row:?}");
                }
            }
        }
        let code: VerificationCode = "1a2b-3c4d-5e6f".parse().unwrap();
        assert_eq!(PeopleCall::Sign.path_for(&code), "/api/host/orders/1a2b-3c4d-5e6f/signatures");
    }
}
