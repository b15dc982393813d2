//! The calls that people make: the operator over the controller's Unix socket, which needs no credentials, and roster
//! members over TLS. Routes, roles, token scopes and the API description are all derived from this table.

use lucia_proto::base::acts::Act;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::json;
use lucia_proto::base::limits::{
    AUDIT_PER_ANSWER_MAX, BODY_MAX, HOST_BODY_MAX, JSON_DEPTH_MAX, NODES_PER_ANSWER_MAX, ORDER_BODY_MAX, SIGN_IN_MAX,
    SIGNED_INTENT_MAX,
};
use lucia_proto::calls;
use lucia_proto::calls::{Delivery, Query};
use lucia_proto::node::challenge;
use lucia_proto::orders::owner::Role;
use lucia_proto::orders::{self, application};
use lucia_proto::pki::key::VerificationCode;

use serde::{Deserialize, Serialize};

use crate::read_only::{ReadOnlyForm, ReadOnlyView, ReadScope};
use crate::token::TokenScope;
use crate::{agents, audit, history, host_api, jobs, labels, owner_api, scripts, sign_in, token, updates, waves};

/// Who may make a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Who {
    /// Anyone who can reach the port, a few times a minute. The response reveals nothing.
    Anyone,
    /// Anyone who can reach the port or the socket. The response is public and the same everywhere.
    Everybody,
    /// A roster member, authenticated by a proof or a page session, or the operator.
    Person(Person),
}

/// What a call requires of a roster member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Person {
    /// The minimum role.
    pub role: Role,
    /// What the call requires beyond a session.
    pub takes: Takes,
    /// The token scope that allows the call; `None` if the call changes something, never ends, or concerns the caller's
    /// own data.
    pub scope: Option<TokenScope>,
    /// Its name in the audit log; `None` if the call only reads.
    pub act: Option<Act>,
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
    /// Depends on the kind of query in the body; see [`ReadScope::of_ask`].
    ByAsk,
    /// Only with its own code in the path.
    OwnCode,
}

/// What a call requires beyond a session, which proves presence but not possession of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Takes {
    /// Nothing: the role is enough.
    Session,
    /// The owner key, using this command, because the call bars a key permanently or grants access that outlasts a
    /// session.
    Key(&'static str),
    /// A proof by the owner key. A session is refused without naming a command.
    Proof,
}

impl Who {
    /// A read, allowed for viewers and for tokens with this scope.
    const fn reads(scope: Option<TokenScope>) -> Self {
        Self::Person(Person { role: Role::Viewer, takes: Session, scope, act: None, read_only: With(ReadScope::Fleet) })
    }

    /// A read of scripts or their output, which may hold secrets. Denied to viewers and tokens.
    const OWNER_READS: Self = Self::Person(Person {
        role: Role::Owner,
        takes: Session,
        scope: None,
        act: None,
        read_only: With(ReadScope::WithLogs),
    });

    /// A change to the caller's own data, allowed for viewers.
    const fn own(act: Act, takes: Takes) -> Self {
        Self::Person(Person { role: Role::Viewer, takes, scope: None, act: Some(act), read_only: Never })
    }

    /// A change to the fleet.
    const fn changes(act: Act, takes: Takes) -> Self {
        Self::Person(Person { role: Role::Owner, takes, scope: None, act: Some(act), read_only: Never })
    }

    /// Overrides the rule for read-only sessions.
    const fn read_only(self, read_only: ReadOnlyRule) -> Self {
        match self {
            Self::Person(person) => Self::Person(Person { read_only, ..person }),
            Anyone | Everybody => self,
        }
    }
}

use ReadOnlyRule::{ByAsk, Never, OwnCode, With};
use Takes::{Key, Proof, Session};
use TokenScope as Scope;
use Who::{Anyone, Everybody};

const EVENTS_WAIT_SECONDS: u64 = host_api::EVENTS_WAIT_MAX.as_secs();

const PROGRESS_WAIT_SECONDS: u64 = jobs::PROGRESS_WAIT_MAX.as_secs();

/// A streaming response: Server-Sent Events.
#[derive(Clone, Copy, Debug)]
pub enum Events {}

/// A response that is an OpenAPI document.
#[derive(Clone, Copy, Debug)]
pub enum Document {}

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
    PeopleCall by Who, schemas if cfg(feature = "test-support");

    /// Shows the discovery window, machines that are not nodes yet, and their installation tasks.
    Onboarding: "GET" "/api/host/onboarding", Who::reads(Some(Scope::Onboarding)), 0, () => host_api::OnboardingView;
    /// Opens the discovery window.
    OpenWindow: "POST" "/api/host/onboarding/window", Who::changes(Act::WindowOpened, Session), HOST_BODY_MAX, host_api::OpenWindow => host_api::OnboardingView, [Code::PersistenceFailed];
    /// Closes the discovery window.
    CloseWindow: "DELETE" "/api/host/onboarding/window", Who::changes(Act::WindowClosed, Session), 0, () => host_api::OnboardingView, [Code::PersistenceFailed];
    /// Approves an installation.
    Approve: "POST" "/api/host/devices/{id}/approve-install", Who::changes(Act::Approved, Session), HOST_BODY_MAX, host_api::ApproveForm => host_api::OnboardingView, [Code::InvalidOnboardingRequest, Code::DeviceNotFound, Code::NotPending, Code::KeyBarred, Code::DiscoveryExpired, Code::IneligibleDisk, Code::OwnersSign, Code::HostnameInUse, Code::RegistryFull, Code::PersistenceFailed];
    /// Rejects a discovered machine.
    Reject: "POST" "/api/host/devices/{id}/reject", Who::changes(Act::Rejected, Session), 0, () => host_api::OnboardingView, [Code::DeviceNotFound, Code::NotPending, Code::NotRejected, Code::PersistenceFailed];
    /// Removes a discovered, rejected or failed machine from the list.
    Dismiss: "POST" "/api/host/devices/{id}/dismiss", Who::changes(Act::Dismissed, Session), 0, () => host_api::OnboardingView, [Code::DeviceNotFound, Code::NotPending, Code::NotRejected, Code::PersistenceFailed];
    /// Puts a rejected machine back on the list.
    Restore: "POST" "/api/host/devices/{id}/restore", Who::changes(Act::Restored, Session), 0, () => host_api::OnboardingView, [Code::DeviceNotFound, Code::NotPending, Code::NotRejected, Code::PersistenceFailed];
    /// Shows the controller's version, start time, certificate and counters.
    Status: "GET" "/api/host/status", Who::reads(Some(Scope::Status)), 0, () => host_api::StatusView;
    /// Lists nodes by name, at most 1000 per response. Continue with `?after=HOSTNAME`.
    Nodes: "GET" "/api/host/nodes" ? [Query::AfterName, Query::Limit(NODES_PER_ANSWER_MAX, NODES_PER_ANSWER_MAX)], Who::reads(Some(Scope::Nodes)), 0, () => host_api::NodesView, [Code::InvalidOnboardingRequest];
    /// Lists each node's agent version, features and policy. Paged like `Nodes`.
    Agents: "GET" "/api/host/agents" ? [Query::AfterName, Query::Limit(NODES_PER_ANSWER_MAX, NODES_PER_ANSWER_MAX)], Who::reads(Some(Scope::Nodes)), 0, () => agents::AgentsView, [Code::InvalidOnboardingRequest];
    /// Shows one node and its samples from the last hour.
    Node: "GET" "/api/host/nodes/{id}", Who::reads(Some(Scope::Nodes)), 0, () => host_api::NodeView, [Code::UnknownNode];
    /// Permanently removes a node or machine.
    Remove: "DELETE" "/api/host/nodes/{id}", Who::changes(Act::Removed, Key("luciactl nodes remove NODE")), 0, () => host_api::OnboardingView, [Code::UnknownNode, Code::PersistenceFailed];
    /// Renames a node to the hostname it reports.
    Rename: "POST" "/api/host/nodes/{id}/rename", Who::changes(Act::Renamed, Session), HOST_BODY_MAX, host_api::RenameForm => host_api::NodeView, [Code::InvalidOnboardingRequest, Code::UnknownNode, Code::HostnameInUse, Code::PersistenceFailed];
    /// Keeps one instance of a frozen node.
    KeepClone: "POST" "/api/host/nodes/{id}/clone/keep", Who::changes(Act::CloneKept, Key("luciactl nodes clone keep NODE --start ID")), HOST_BODY_MAX, host_api::KeepForm => host_api::NodeView, [Code::InvalidOnboardingRequest, Code::UnknownNode, Code::NotFrozen, Code::PersistenceFailed];
    /// Keeps no instance of a frozen node, and permanently removes its identity.
    SplitClone: "POST" "/api/host/nodes/{id}/clone/split", Who::changes(Act::CloneSplit, Key("luciactl nodes clone split NODE")), 0, () => host_api::OnboardingView, [Code::UnknownNode, Code::NotFrozen, Code::PersistenceFailed];
    /// Lists events, at most 500 per response. Continue with `?after=N`.
    Events: "GET" "/api/host/events" ? [Query::AfterNumber, Query::Limit(host_api::EVENTS_PER_ANSWER_MAX, 100), Query::Wait(EVENTS_WAIT_SECONDS)], Who::reads(Some(Scope::Events)), 0, () => host_api::EventsView as Delivery::Held(host_api::EVENTS_WAIT_MAX), [Code::InvalidOnboardingRequest];
    /// Returns this API's OpenAPI document.
    Description: "GET" "/api/openapi.json", Everybody, 0, () => Document;
    /// Returns a challenge with scope `owner`.
    Challenge: "GET" "/api/host/challenge", Anyone, 0, () => challenge::Challenge, [Code::TooManyRequests];
    /// Applies to become an owner.
    Apply: "POST" "/api/host/owners/applications", Anyone, HOST_BODY_MAX, application::Application => owner_api::Applied, [Code::InvalidOnboardingRequest, Code::BadKey, Code::RegistryFull, Code::TooManyRequests, Code::PersistenceFailed];
    /// Shows the caller's identity. Use it to test authentication.
    Me: "GET" "/api/host/me", Who::reads(None), 0, () => CallerView;
    /// Returns the roster, as signed by the worker.
    Roster: "GET" "/api/host/roster", Who::reads(Some(Scope::Owners)), 0, () => owner_api::RosterView;
    /// Returns the list of node names, as signed by the worker.
    Names: "GET" "/api/host/names", Who::reads(Some(Scope::Nodes)), 0, () => owner_api::NamesView;
    /// Lists drafts, orders in progress, and the outcomes of recent orders.
    Drafts: "GET" "/api/host/orders" ? [Query::AfterCode], Who::reads(Some(Scope::Orders)), 0, () => owner_api::DraftsView, [Code::InvalidOnboardingRequest, Code::DraftNotFound];
    /// Lists the orders in force, with their bodies and signatures.
    InForce: "GET" "/api/host/in-force", Who::reads(Some(Scope::Orders)), 0, () => owner_api::InForceView;
    /// Submits a draft.
    AddDraft: "POST" "/api/host/orders", Who::changes(Act::DraftAdded, Session), BODY_MAX, orders::Draft => owner_api::DraftView, [Code::InvalidOnboardingRequest, Code::IntentRefused, Code::NoRoster, Code::UnknownNode, Code::HostnameInUse, Code::VerificationCodeCollision, Code::RegistryFull, Code::PersistenceFailed];
    /// Creates a draft for the caller from a description of the order, and returns it for signing.
    MakeDraft: "POST" "/api/host/drafts", Who::changes(Act::DraftAdded, Session), BODY_MAX, owner_api::DraftForm => owner_api::DraftView, [Code::InvalidOnboardingRequest, Code::IntentRefused, Code::NoRoster, Code::UnknownNode, Code::HostnameInUse, Code::VerificationCodeCollision, Code::RegistryFull, Code::PersistenceFailed];
    /// Returns one draft for review and signing. Only owners can read one that contains a script.
    Draft: "GET" "/api/host/orders/{code}", Who::reads(Some(Scope::Orders)), 0, () => owner_api::DraftView, [Code::DraftNotFound];
    /// Submits a signature for a draft.
    Sign: "POST" "/api/host/orders/{code}/signatures", Who::changes(Act::IntentSigned, Session), HOST_BODY_MAX * 2, orders::OrderSignature => owner_api::DraftView, [Code::IntentRefused, Code::NoRoster, Code::DraftNotFound, Code::RegistryFull, Code::PersistenceFailed];
    /// Discards an order that was never sent, or that no node can still carry out.
    DropDraft: "DELETE" "/api/host/orders/{code}", Who::changes(Act::DraftDropped, Session), 0, () => owner_api::DraftsView, [Code::IntentRefused, Code::DraftNotFound, Code::PersistenceFailed];
    /// Shows an order's progress on each node. With `wait`, the response is delayed while `version` equals `after`.
    Progress: "GET" "/api/host/orders/{code}/progress" ? [Query::AfterNumber, Query::Wait(PROGRESS_WAIT_SECONDS)], Who::reads(Some(Scope::Orders)), 0, () => jobs::ProgressView as Delivery::Held(jobs::PROGRESS_WAIT_MAX), [Code::InvalidOnboardingRequest, Code::DraftNotFound, Code::PersistenceFailed];
    /// Returns the result and output of an order on one node.
    JobResult: "GET" "/api/host/orders/{code}/results/{id}", Who::OWNER_READS, 0, () => jobs::ResultView, [Code::DraftNotFound, Code::ResultNotFound, Code::PersistenceFailed];
    /// Queries a node without an order, and waits up to 10 s for its response.
    Ask: "POST" "/api/host/nodes/{id}/asks", Who::changes(Act::NodeAsked, Session).read_only(ByAsk), HOST_BODY_MAX, jobs::AskForm => jobs::AskView as Delivery::Held(jobs::ASK_WAIT), [Code::InvalidOnboardingRequest, Code::UnknownNode, Code::AskFailed, Code::NodeUnreachable, Code::TooManyRequests, Code::PersistenceFailed];
    /// Lists the package updates of every node, most urgent first.
    Updates: "GET" "/api/host/updates", Who::reads(Some(Scope::Nodes)), 0, () => updates::UpdatesView;
    /// Returns a node's usage since the Unix time `after` (default: 24 h ago), averaged into at most `limit` points.
    History: "GET" "/api/host/nodes/{id}/history" ? [Query::AfterNumber, Query::Limit(history::POINTS_MAX, 288)], Who::reads(Some(Scope::Nodes)), 0, () => history::HistoryView, [Code::InvalidOnboardingRequest, Code::UnknownNode, Code::PersistenceFailed];
    /// Submits drafts as the waves of a rollout. The first wave starts once all are signed.
    AddRollout: "POST" "/api/host/rollouts", Who::changes(Act::DraftAdded, Session), BODY_MAX, waves::RolloutDrafts => waves::RolloutView, [Code::InvalidOnboardingRequest, Code::IntentRefused, Code::NoRoster, Code::UnknownNode, Code::VerificationCodeCollision, Code::RegistryFull, Code::PersistenceFailed];
    /// Splits nodes into waves and drafts one order per wave for the caller.
    MakeRollout: "POST" "/api/host/rollout-drafts", Who::changes(Act::DraftAdded, Session), BODY_MAX, waves::RolloutForm => waves::RolloutView, [Code::InvalidOnboardingRequest, Code::IntentRefused, Code::NoRoster, Code::UnknownNode, Code::VerificationCodeCollision, Code::RegistryFull, Code::PersistenceFailed];
    /// Shows a rollout, given the code of any of its waves.
    Rollout: "GET" "/api/host/rollouts/{code}", Who::reads(Some(Scope::Orders)), 0, () => waves::RolloutView, [Code::DraftNotFound, Code::PersistenceFailed];
    /// Cancels the waves that have not started.
    CancelRollout: "DELETE" "/api/host/rollouts/{code}", Who::changes(Act::RolloutStopped, Session), 0, () => waves::RolloutView, [Code::IntentRefused, Code::DraftNotFound, Code::PersistenceFailed];
    /// Lists the labels of all nodes.
    Labels: "GET" "/api/host/labels", Who::reads(Some(Scope::Nodes)), 0, () => labels::LabelsView;
    /// Sets and removes labels of a node.
    SetLabels: "POST" "/api/host/nodes/{id}/labels", Who::changes(Act::LabelsChanged, Session), HOST_BODY_MAX, labels::LabelsForm => labels::NodeLabels, [Code::InvalidOnboardingRequest, Code::UnknownNode, Code::PersistenceFailed];
    /// Lists the saved scripts, without their text.
    Scripts: "GET" "/api/host/scripts", Who::OWNER_READS, 0, () => scripts::ScriptsView;
    /// Saves a script under a name.
    SaveScript: "POST" "/api/host/scripts", Who::changes(Act::ScriptSaved, Session), ORDER_BODY_MAX, scripts::ScriptForm => scripts::ScriptView, [Code::RegistryFull, Code::PersistenceFailed];
    /// Returns one saved script.
    Script: "GET" "/api/host/scripts/{name}", Who::OWNER_READS, 0, () => scripts::ScriptView, [Code::ScriptNotFound];
    /// Removes a saved script.
    RemoveScript: "DELETE" "/api/host/scripts/{name}", Who::changes(Act::ScriptRemoved, Session), 0, () => scripts::ScriptsView, [Code::ScriptNotFound, Code::PersistenceFailed];
    /// Signs in to the page with a passkey.
    SignIn: "POST" "/api/host/sessions", Anyone, SIGN_IN_MAX, sign_in::SignIn => sign_in::SignedIn, [Code::ActorRequired, Code::ChallengeRefused, Code::TooManyRequests];
    /// Starts a read-only session: for 12 hours, the given key may sign calls that only read. Takes the owner key.
    StartReadOnly: "POST" "/api/host/read-only-sessions", Who::own(Act::SignedIn, Proof), HOST_BODY_MAX, ReadOnlyForm => ReadOnlyView, [Code::BadKey, Code::PersistenceFailed];
    /// Lists the caller's sessions. The operator sees all sessions.
    Sessions: "GET" "/api/host/sessions", Who::reads(None), 0, () => sign_in::SessionsView;
    /// Ends all of the caller's sessions.
    EndSessions: "DELETE" "/api/host/sessions", Who::own(Act::SessionEnded, Session), 0, () => sign_in::SessionsView;
    /// Ends one session.
    EndSession: "DELETE" "/api/host/sessions/{code}", Who::own(Act::SessionEnded, Session).read_only(OwnCode), 0, () => sign_in::SessionsView, [Code::SessionNotFound];
    /// Submits a sign-in passkey. It does not work until it is confirmed.
    AskPasskey: "POST" "/api/host/passkeys", Anyone, HOST_BODY_MAX, sign_in::PasskeyForm => sign_in::PasskeyAsked, [Code::BadKey, Code::ActorRequired, Code::RegistryFull, Code::TooManyRequests];
    /// Lists the caller's sign-in passkeys. The operator sees all passkeys.
    Passkeys: "GET" "/api/host/passkeys", Who::reads(None), 0, () => sign_in::PasskeysView;
    /// Confirms a passkey, which then signs in as the caller. Requires an owner key.
    ApprovePasskey: "POST" "/api/host/passkeys/{code}", Who::own(Act::PasskeyConfirmed, Proof), 0, () => sign_in::PasskeyView, [Code::BadKey, Code::InvalidOnboardingRequest, Code::PasskeyNotFound, Code::PersistenceFailed];
    /// Removes a passkey and ends its sessions.
    RemovePasskey: "DELETE" "/api/host/passkeys/{code}", Who::own(Act::PasskeyRemoved, Session), 0, () => sign_in::PasskeysView, [Code::PasskeyNotFound, Code::PersistenceFailed];
    /// Lists the caller's API tokens. The operator sees all tokens.
    Tokens: "GET" "/api/host/tokens", Who::reads(None), 0, () => token::TokensView;
    /// Creates an API token and returns it once. Requires an owner key.
    MakeToken: "POST" "/api/host/tokens", Who::changes(Act::TokenMade, Key("luciactl account token add NAME --scope SCOPE --days N")), HOST_BODY_MAX, token::TokenForm => token::TokenMade, [Code::InvalidOnboardingRequest, Code::PersistenceFailed];
    /// Removes an API token.
    RemoveToken: "DELETE" "/api/host/tokens/{code}", Who::own(Act::TokenRemoved, Session), 0, () => token::TokensView, [Code::TokenNotFound, Code::PersistenceFailed];
    /// Returns the audit log, at most 500 lines per response. Continue with `?after=N`.
    Audit: "GET" "/api/host/audit" ? [Query::AfterNumber, Query::Limit(AUDIT_PER_ANSWER_MAX, 100)], Who::reads(Some(Scope::Audit)), 0, () => audit::AuditView, [Code::InvalidOnboardingRequest, Code::PersistenceFailed];
    /// Streams changes to nodes, and new events, as Server-Sent Events.
    Stream: "GET" "/api/host/stream", Who::reads(None).read_only(Never), 0, () => Events as Delivery::Events;
}

// A draft must fit in a request body, and the signed order in one response.
const _: () = assert!(BODY_MAX >= SIGNED_INTENT_MAX);

impl PeopleCall {
    /// Returns the path of the `JobResult` call.
    #[must_use]
    pub fn result_path(order: &VerificationCode, node: &NodeId) -> String {
        Self::JobResult.path().replace("{code}", order.as_str()).replace("{id}", node.as_str())
    }

    /// Returns what the call requires of a roster member; `None` for unauthenticated calls.
    #[must_use]
    pub const fn person(self) -> Option<Person> {
        match self.caller() {
            Who::Person(person) => Some(person),
            Anyone | Everybody => None,
        }
    }

    /// Returns the scope that a read-only session needs to make this call with this body; `None` if no scope allows it.
    #[must_use]
    pub fn read_scope(self, body: &[u8]) -> Option<ReadScope> {
        match self.person()?.read_only {
            With(scope) => Some(scope),
            ByAsk => {
                let form: jobs::AskForm = json::from_slice(body, self.body_max(), JSON_DEPTH_MAX).ok()?;
                ReadScope::of_ask(form.kind)
            }
            Never | OwnCode => None,
        }
    }

    /// Returns the required role; `None` for unauthenticated calls.
    #[must_use]
    pub const fn role(self) -> Option<Role> {
        match self.person() {
            Some(person) => Some(person.role),
            None => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lucia_proto::calls::Endpoint;

    // spec: OW-3
    // spec: AU-2
    #[test]
    fn no_row_stands_twice_and_each_change_is_an_owners() {
        let mut seen = std::collections::BTreeSet::new();
        for row in PeopleCall::ALL {
            assert!(seen.insert((row.method(), row.path())), "{row:?}");
            assert!(Endpoint::ALL.iter().all(|other| (other.method(), other.path()) != (row.method(), row.path())));
            assert!(row.method() == "POST" || row.body_max() == 0, "{row:?}");
            assert_eq!(row.path().starts_with("/api/host/"), row.caller() != Everybody, "{row:?}");
            let waits = row.row().query.iter().find_map(|query| match query {
                Query::Wait(most) => Some(Delivery::Held(std::time::Duration::from_secs(*most))),
                Query::AfterNumber | Query::AfterName | Query::AfterCode | Query::Limit(..) => None,
            });
            assert_eq!(
                matches!(row.row().answer, Delivery::Held(_)),
                waits.is_some() || *row == PeopleCall::Ask,
                "{row:?}"
            );
            assert!(waits.is_none_or(|waits| waits == row.row().answer), "{row:?}");
            match row.caller() {
                Everybody => assert_eq!(row, &PeopleCall::Description),
                Anyone => {
                    assert!(matches!(
                        row,
                        PeopleCall::Challenge | PeopleCall::Apply | PeopleCall::SignIn | PeopleCall::AskPasskey
                    ))
                }
                Who::Person(Person { role, takes, scope, act, .. }) => {
                    // A viewer may change their own data too.
                    let own = matches!(
                        row,
                        PeopleCall::EndSessions
                            | PeopleCall::EndSession
                            | PeopleCall::StartReadOnly
                            | PeopleCall::ApprovePasskey
                            | PeopleCall::RemovePasskey
                            | PeopleCall::RemoveToken
                    );
                    let reads = row.method() == "GET";
                    let secret = matches!(row, PeopleCall::JobResult | PeopleCall::Scripts | PeopleCall::Script);
                    assert_eq!(role == Role::Viewer, own || (reads && !secret), "{row:?}");
                    assert!(role == Role::Viewer || scope.is_none(), "{row:?}");
                    // Every change is audited, and no token can make one.
                    assert_eq!(act.is_none(), reads, "{row:?}");
                    assert!(reads || scope.is_none(), "{row:?}");
                    assert!(takes == Session || !reads, "{row:?}");
                }
            }
        }
        let code: VerificationCode = "1a2b-3c4d-5e6f".parse().unwrap();
        assert_eq!(PeopleCall::Sign.path_for(&code), "/api/host/orders/1a2b-3c4d-5e6f/signatures");
    }
}
