//! Orders, which an owner signs and the executor checks.
//!
//! An [`OrderHead`] is the signed head: kind, fleet, owner, the named nodes, and the hash of a [`Body`]. The owner
//! signs `lucia-intent-v1\n` and the exact text that is sent. A one-shot kind runs once, within a day; a state kind
//! sets or revokes a subject, and the later one wins ([`state`]). No part of an order is used until [`SignedOrder::verify`] has
//! produced a [`VerifiedOrder`], and nothing runs until [`OrderMemory::record_for_execution`] has turned that into an [`Order`] and
//! the memory has been stored.
//!
//! Suggested reading order: `body`, a kind, this table, `head`, `signed`, `passkey`, `check`, `memory`,
//! `description`.

pub mod addresses;
pub mod check_results;
pub mod copies;
pub mod exchange;
pub mod join_tokens;
pub mod recurrence;
pub mod self_test;
pub mod ssh_key;
pub mod state;
pub mod state_log;
pub mod status;
pub mod timetable;
pub mod wave_size;

mod body;
mod check;
mod description;
mod head;
mod id;
mod kinds;
mod memory;
mod passkey;
mod refusal;
mod rights;
mod runs;
mod signed;
#[cfg(test)]
mod tests;
mod verified;

use self::state::StateChange;
use crate::base::bounded::{Label, OutOfBounds};
use crate::base::ids::NodeId;
use crate::base::json::{self, JsonError};
use crate::base::limits::{JSON_DEPTH_MAX, ORDER_BODY_MAX};
use crate::base::names::Hostname;
use crate::pki::key::Fingerprint;

#[cfg(any(test, feature = "test-support"))]
pub use body::OrderSample;
pub use body::{Actor, CopyDirection, Effect, Flow, MisleadingText, OrderBody, OrderFile, quote_lines};
pub use check::CheckContext;
pub use description::OrderDescription;
pub use head::{BadSubject, ORDER_TAG, OrderHead, Subject, Terms};
pub use id::OrderId;
pub use kinds::admit::Admit;
pub use kinds::cancel::CancelOrder;
pub use kinds::check::{BadCheckUser, CheckOrder, CheckPlan, CheckProbe, CheckUser, HttpProbe, ScriptProbe};
pub use kinds::clone_decision::{CloneDecision, Decision};
pub use kinds::copy::{BadFileMode, BadFileOwner, BadNodePath, CopyFrom, CopyTo, FileMode, FileOwner, NodePath};
pub use kinds::dismiss::DismissNode;
pub use kinds::exec::{
    BadScript, Exec, Interpreter, OrderScript, Script, parse_script_seconds, quote_script, script_text,
};
pub use kinds::exec_stop::ExecStop;
pub use kinds::install_runtime::InstallRuntime;
pub use kinds::join_token::{JoinTokenOrder, JoinTokenTerms, RevokeJoinToken};
pub use kinds::label::LabelNodes;
pub use kinds::release_lapse::ReleaseLapse;
pub use kinds::remove_identity::RemoveIdentity;
pub use kinds::rename::RenameNode;
pub use kinds::restart::Restart;
pub use kinds::restart_service::{BadServiceName, RestartService, ServiceName};
pub use kinds::run_steps::{RunSteps, StepScript};
pub use kinds::schedule::{RepeatedJob, ScheduleOrder, SchedulePlan, ScheduleStop, ScheduleWaves, ScheduledJob};
pub use kinds::script_inputs::{
    BadVariableName, SCRIPT_INPUTS, ScriptInputs, ScriptSecrets, ScriptVariable, VariableName,
};
pub use kinds::ssh_key::{
    BadPlainSshKey, GrantKey, KeySet, LabelledKey, PlainSshKey, RevokeKey, SshKeyOrder, ssh_key_subject,
};
pub use kinds::stack::{DeleteStackData, StackAction, StackDeploy, StackOrder, StackRollbackTo, short_revision_id};
pub use kinds::update_agent::{ReleaseArchive, UpdateAgent};
pub use kinds::updates::{InstallUpdates, RebootRule, UpdateScope};
pub use memory::{Order, OrderMemory};
pub use passkey::{Assertion, AssertionError, order_challenge as passkey_challenge, verify_assertion};
pub use refusal::{OrderCode, OrderRefusal};
pub use rights::{amounts_to_root, may_read_logs, may_sign};
pub use runs::Schedule;
pub use signed::{Draft, DraftError, OrderSignature, ParsedDraft, SignedOrder};
pub use verified::VerifiedOrder;

pub use crate::base::order_kind::{BadLaterKind, LaterKind, OrderKind};

macro_rules! orders {
    ($($name:ident: $body:ty;)*) => {
        impl OrderKind {
            /// Returns its title in lists.
            #[must_use]
            pub const fn title(self) -> &'static str {
                match self { $(Self::$name => <$body>::TITLE,)* }
            }

            /// Returns whether it sets a state. Otherwise it runs once, within a day.
            #[must_use]
            pub const fn is_state(self) -> bool {
                matches!(match self { $(Self::$name => <$body>::FLOW,)* }, Flow::State | Flow::StateJob)
            }

            /// Whether a node runs it as a job: accepting the order queues it, and a result follows.
            #[must_use]
            pub const fn is_job(self) -> bool {
                matches!(match self { $(Self::$name => <$body>::FLOW,)* }, Flow::Job | Flow::StateJob)
            }

            /// Returns whether it is a job that sets no state, and so expires.
            #[must_use]
            pub const fn is_one_time_job(self) -> bool {
                self.is_job() && !self.is_state()
            }

            /// Returns whether `luciactl orders retry` applies to it. See [`OrderBody::CAN_RETRY`].
            #[must_use]
            pub const fn can_retry(self) -> bool {
                self.is_one_time_job() && match self { $(Self::$name => <$body>::CAN_RETRY,)* }
            }

            /// See [`OrderBody::DEFAULT_LIFETIME`].
            #[must_use]
            pub const fn default_lifetime(self) -> std::time::Duration {
                match self { $(Self::$name => <$body>::DEFAULT_LIFETIME,)* }
            }

            /// See [`OrderBody::GIVES_ROOT`].
            #[must_use]
            pub const fn gives_root(self) -> bool {
                match self { $(Self::$name => <$body>::GIVES_ROOT,)* }
            }

            /// See [`OrderBody::PERMITTED_AS`].
            #[must_use]
            pub const fn permitted_as(self) -> Option<Self> {
                match self { $(Self::$name => <$body>::PERMITTED_AS,)* }
            }

            /// Returns the kinds that a policy can restrict. See [`OrderBody::ONLY_REVOKES`].
            pub fn with_rules() -> impl Iterator<Item = Self> {
                Self::ALL.iter().copied().filter(|kind| !match kind { $(Self::$name => <$body>::ONLY_REVOKES,)* })
            }

            /// See [`OrderBody::HAS_FILES`].
            #[must_use]
            pub const fn has_files(self) -> bool {
                match self { $(Self::$name => <$body>::HAS_FILES,)* }
            }

            /// See [`OrderBody::COPY_DIRECTION`].
            #[must_use]
            pub const fn copy_direction(self) -> Option<CopyDirection> {
                match self { $(Self::$name => <$body>::COPY_DIRECTION,)* }
            }

            /// See [`OrderBody::NAMES_NODES`].
            #[must_use]
            pub const fn names_nodes(self) -> bool {
                match self { $(Self::$name => <$body>::NAMES_NODES,)* }
            }

            /// Returns whether the roster can allow it on the page. Other kinds vouch for files or keys that only their
            /// signer's computer has.
            #[must_use]
            pub const fn can_be_signed_by_passkey(self) -> bool {
                self.names_nodes() && !self.has_files()
            }

            /// Returns who executes it; any other actor refuses it.
            #[must_use]
            pub const fn executors(self) -> &'static [Actor] {
                match self { $(Self::$name => <$body>::ACTORS,)* }
            }
        }

        /// The body of an order of any kind.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Body { $(#[doc = concat!("See [`OrderKind::", stringify!($name), "`].")] $name($body),)* }

        impl Body {
            /// Reads the body of an order of `kind`.
            ///
            /// # Errors
            /// When it is longer than 32 KiB or not strict JSON of that kind's shape.
            pub fn parse(kind: OrderKind, text: &str) -> Result<Self, JsonError> {
                Ok(match kind {
                    $(OrderKind::$name => Self::$name(json::from_str(text, ORDER_BODY_MAX, JSON_DEPTH_MAX)?),)*
                })
            }

            /// Returns the text that is hashed and sent.
            ///
            /// # Errors
            /// Never fails for this type.
            pub fn to_text(&self) -> Result<String, JsonError> {
                match self { $(Self::$name(body) => json::to_string(body),)* }
            }

            /// Returns the body's kind.
            #[must_use]
            pub const fn kind(&self) -> OrderKind {
                match self { $(Self::$name(_) => OrderKind::$name,)* }
            }

            /// See [`OrderBody::hostname`].
            #[must_use]
            pub fn hostname(&self) -> Option<&Hostname> {
                match self { $(Self::$name(body) => body.hostname(),)* }
            }

            /// See [`OrderBody::new_key`].
            #[must_use]
            pub fn new_key(&self) -> Option<&Fingerprint> {
                match self { $(Self::$name(body) => body.new_key(),)* }
            }

            /// See [`OrderBody::files`].
            #[must_use]
            pub fn files(&self) -> Vec<OrderFile> {
                match self { $(Self::$name(body) => body.files(),)* }
            }

            /// See [`OrderBody::effect`].
            #[must_use]
            pub fn effect(&self) -> Effect<'_> {
                match self { $(Self::$name(body) => body.effect(),)* }
            }

            /// See [`OrderBody::summary`]. Long text is truncated, since [`OrderDescription`] shows the signed content in full.
            #[must_use]
            pub fn summary(&self) -> Option<Label> {
                Label::from_str_lossy(&match self { $(Self::$name(body) => body.summary(),)* })
            }

            /// See [`OrderBody::state_change`].
            #[must_use]
            pub fn state_change(&self) -> Option<StateChange> {
                match self { $(Self::$name(body) => body.state_change(),)* }
            }

            /// See [`OrderBody::job_subject`].
            #[must_use]
            pub fn job_subject(&self) -> Option<&str> {
                match self { $(Self::$name(body) => body.job_subject(),)* }
            }

            /// See [`OrderBody::included_kinds`].
            #[must_use]
            pub fn included_kinds(&self) -> Vec<OrderKind> {
                match self { $(Self::$name(body) => body.included_kinds(),)* }
            }

            /// See [`OrderBody::is_revocation`].
            #[must_use]
            pub fn is_revocation(&self) -> bool {
                match self { $(Self::$name(body) => body.is_revocation(),)* }
            }

            /// Returns whether it is a revocation that also applies to nodes that the order does not name.
            #[must_use]
            pub fn covers_whole_fleet(&self) -> bool {
                // The cheap test is first, because a grant's change has to hash its key.
                self.is_revocation()
                    && self.state_change().is_some_and(|change| change.action == state::StateAction::Revoke { whole_fleet: true })
            }

            /// See [`OrderBody::rule_subject`].
            #[must_use]
            pub fn rule_subject(&self) -> Option<String> {
                match self { $(Self::$name(body) => body.rule_subject(),)* }
            }

            fn check_before_signing(&self) -> Result<(), MisleadingText> {
                match self { $(Self::$name(body) => body.check_before_signing(),)* }
            }

            fn check_head(&self, nodes: &[NodeId], subject: Option<&str>) -> Result<(), OutOfBounds> {
                match self { $(Self::$name(body) => body.check_head(nodes, subject),)* }
            }

            fn describe(&self, lines: &mut Vec<String>) {
                match self { $(Self::$name(body) => body.describe(lines),)* }
            }

            /// Returns a valid body of this kind, for tests.
            #[cfg(any(test, feature = "test-support"))]
            #[must_use]
            pub fn sample(kind: OrderKind, of: &OrderSample) -> Self {
                match kind { $(OrderKind::$name => Self::$name(<$body>::sample(of)),)* }
            }
        }
    };
}

orders! {
    Admit: Admit;
    SshKey: SshKeyOrder;
    ReleaseLapse: ReleaseLapse;
    CloneDecision: CloneDecision;
    RemoveIdentity: RemoveIdentity;
    Rename: RenameNode;
    Exec: Exec;
    ExecStop: ExecStop;
    Restart: Restart;
    RestartService: RestartService;
    InstallUpdates: InstallUpdates;
    UpdateAgent: UpdateAgent;
    InstallRuntime: InstallRuntime;
    Stack: StackOrder;
    DeleteStackData: DeleteStackData;
    JoinToken: JoinTokenOrder;
    Label: LabelNodes;
    Dismiss: DismissNode;
    Cancel: CancelOrder;
    Schedule: ScheduleOrder<Body>;
    CopyTo: CopyTo;
    CopyFrom: CopyFrom;
    Check: CheckOrder;
}

impl OrderKind {
    /// Returns whether its subject has one name in the whole fleet, under which each worker time lists it.
    #[must_use]
    pub const fn is_listed_by_worker(self) -> bool {
        matches!(self, Self::Schedule | Self::Check)
    }
}

impl Body {
    /// Returns the job of a schedule, and otherwise the body itself.
    #[must_use]
    pub fn work(&self) -> &Self {
        match self {
            Self::Schedule(ScheduleOrder { plan: Some(plan), .. }) => plan.job.body(),
            other => other,
        }
    }

    /// Returns whether it also applies to nodes that it does not name, if they have its labels.
    #[must_use]
    pub fn covers_labeled_nodes(&self) -> bool {
        match self {
            Self::Schedule(ScheduleOrder { plan: Some(plan), .. }) => plan.labels.is_some(),
            Self::Check(CheckOrder { plan: Some(plan), .. }) => plan.labels.is_some(),
            _ => false,
        }
    }
}

impl ScheduledJob for Body {
    fn parse_job(kind: OrderKind, text: &str) -> Option<Self> {
        let body = kind.is_job().then(|| Self::parse(kind, text).ok())??;
        let may_repeat = match &body {
            Self::Stack(stack) => matches!(stack.action, StackAction::Update { .. }),
            body => {
                matches!(body, Self::Exec(_) | Self::Restart(_) | Self::RestartService(_) | Self::InstallUpdates(_))
            }
        };
        // A run must not depend on a download from the controller.
        (may_repeat && body.files().is_empty()).then_some(body)
    }

    fn job_kinds(&self) -> Vec<OrderKind> {
        std::iter::once(self.kind()).chain(self.included_kinds()).collect()
    }

    fn check_job(&self, nodes: &[NodeId]) -> Result<(), OutOfBounds> {
        self.check_head(nodes, None)
    }

    fn check_job_before_signing(&self) -> Result<(), MisleadingText> {
        self.check_before_signing()
    }

    fn describe_job(&self, lines: &mut Vec<String>) {
        self.describe(lines);
    }
}
