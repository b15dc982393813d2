//! Bare `account`: what you can do right now, and until when. It never asks for the passphrase.

use std::time::Duration;

use lucia_daemon::clock;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::host_api::StatusView;
use lucia_people::api::read_only::ReadScope;
use lucia_people::api::sign_in::SessionsView;
use lucia_proto::base::code::Code;
use lucia_proto::base::text::format_duration;
use lucia_proto::base::time::UnixTime;
use lucia_proto::owners::owner::{OwnerName, Role};
use lucia_proto::pki::key::NodePublicKey;
use serde::Serialize;

use crate::call_error::CallError;
use crate::client::{Client, OwnerIdentity};
use crate::context::{self, Context, OwnerContext};
use crate::keys::owner_key;
use crate::keys::passphrase::{KeyPurpose, PassphraseSource};
use crate::keys::session_file::{ReadOnlyState, SessionFile};
use crate::keys::signer::{KeyBackend, OwnerSigner};
use crate::keys::unlocked::UnlockedKey;
use crate::problem::Failure;
use crate::roster;
use crate::session::{Invocation, Session, read_root_certificate};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case", tag = "state")]
enum KeyState {
    Locked,
    Unlocked { until: UnixTime },
    NoPassphrase,
    SshAgent,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct LiveSession {
    scope: ReadScope,
    until: UnixTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum CallerRole {
    Operator,
    Owner,
    Permitted,
    Viewer,
    /// The key is not approved yet, or was removed.
    Unapproved,
    /// The controller cannot be asked without the key.
    Unknown,
}

/// Times are by this computer's clock.
#[derive(Debug, Serialize)]
struct AccessReport {
    name: Option<OwnerName>,
    role: CallerRole,
    key: Option<KeyState>,
    session: Option<LiveSession>,
}

pub(super) async fn show_access(invocation: &Invocation) -> Result<(), Failure> {
    let now = clock::now();
    let report = match context::resolve_context(&invocation.place)?.1 {
        Context::Owner(context) if context.secret.is_some() => {
            let role = fetch_role(&Session::open(invocation).await?.client).await?;
            AccessReport { name: Some(context.name), role, key: Some(KeyState::NoPassphrase), session: None }
        }
        Context::Owner(context) => find_access(context, now).await?,
        Context::Socket(socket) => {
            // Check that this user may call the socket at all.
            let _: StatusView = Client::Socket(socket).call(PeopleCall::Status, &"").await?;
            AccessReport { name: None, role: CallerRole::Operator, key: None, session: None }
        }
    };
    invocation.out.print(&report, || format!("{}\n", report.describe(now)))
}

async fn find_access(context: OwnerContext, now: UnixTime) -> Result<AccessReport, Failure> {
    let (key, usable_key) = inspect_key(&context, now)?;
    let root = read_root_certificate(&context.root)?;
    let file = || SessionFile::new(&context.controller, root.sha256(), &context.key);
    let connect = |public, read_only| {
        let signer = OwnerSigner::locked(public, &context.key, PassphraseSource::Terminal(context.unlock_time));
        let me = OwnerIdentity::new(&context.controller, root.clone(), signer, &context.key, read_only)?;
        Ok::<_, CallError>(Client::Owner(Box::new(me)))
    };
    let stored = ReadOnlyState { is_required: true, ..ReadOnlyState::load(file(), false) };
    let (mut client, mut session) = (None, None);
    if let Some(own) = stored.key.clone() {
        let with_session = connect(own.owner_key.clone(), stored)?;
        match with_session.call::<SessionsView>(PeopleCall::Sessions, &"").await {
            Err(CallError::SessionEnded) => {}
            view => {
                let (view, code) = (view?, own.key.public().fingerprint().verification_code());
                let listed = view.read_only.iter().find(|listed| listed.code == code);
                session = listed
                    .map(|it| LiveSession { scope: it.scope, until: now.plus(it.expires_at.since(view.server_time)) });
                client = Some(with_session);
            }
        }
    }
    if let (None, Some(public)) = (&client, usable_key) {
        client =
            Some(connect(public, ReadOnlyState { file: file(), key: None, may_start: false, is_required: false })?);
    }
    let role = match &client {
        Some(client) => fetch_role(client).await?,
        None => CallerRole::Unknown,
    };
    Ok(AccessReport { name: Some(context.name), role, key: Some(key), session })
}

/// Returns the key's state and, if it signs without asking anyone, its public half.
fn inspect_key(context: &OwnerContext, now: UnixTime) -> Result<(KeyState, Option<NodePublicKey>), Failure> {
    let text = owner_key::read_key_file(&context.key)?;
    if !owner_key::is_encrypted(&text) {
        return Ok(
            match KeyBackend::open(&context.key, &PassphraseSource::Terminal(Duration::ZERO), KeyPurpose::SignIn)? {
                KeyBackend::Memory(key) => (KeyState::NoPassphrase, Some(key.public().clone())),
                KeyBackend::SshAgent(..) => (KeyState::SshAgent, None),
            },
        );
    }
    let unlocked = UnlockedKey::of(&context.key);
    // In its last seconds it could lock before the controller has answered.
    let left = unlocked.time_left(&text).filter(|left| left.as_secs() > 2 && !context.unlock_time.is_zero());
    Ok(left.map_or((KeyState::Locked, None), |left| {
        (KeyState::Unlocked { until: now.plus(left) }, unlocked.public(&text))
    }))
}

async fn fetch_role(client: &Client) -> Result<CallerRole, Failure> {
    let entry = match (client.call(PeopleCall::Roster, &"").await, client.identity()) {
        (Err(error), _) if matches!(error.refusal_code(), Some(Code::ActorRequired | Code::NoRoster)) => None,
        (view, Some(me)) => roster::find_own_entry(&view?, me)?,
        (_, None) => return Ok(CallerRole::Operator),
    };
    Ok(entry.map_or(CallerRole::Unapproved, |person| match person.role {
        Role::Owner => CallerRole::Owner,
        Role::Permitted => CallerRole::Permitted,
        Role::Viewer => CallerRole::Viewer,
    }))
}

impl AccessReport {
    fn describe(&self, now: UnixTime) -> String {
        let (Some(name), Some(key)) = (&self.name, self.key) else {
            return "You are the operator, on the site's socket: you can read everything, but not sign orders."
                .to_owned();
        };
        let left = |until: UnixTime| format_duration(until.since(now));
        let reads = self.session.map(|session| match (self.role, session.scope) {
            (CallerRole::Viewer, _) => format!("read for {}", left(session.until)),
            (_, ReadScope::Fleet) => format!("read, except logs, for {}", left(session.until)),
            (_, ReadScope::WithLogs | ReadScope::Following) => format!("read, with logs, for {}", left(session.until)),
        });
        let (who, all) = match self.role {
            CallerRole::Viewer => (format!("{name}, a viewer,"), "read"),
            CallerRole::Permitted => {
                (format!("{name}, within the rules in luciactl account owners,"), "read and sign orders")
            }
            CallerRole::Unapproved => {
                return format!(
                    "{name} can do nothing: this key is not approved. Run your luciactl login command again."
                );
            }
            CallerRole::Operator | CallerRole::Owner | CallerRole::Unknown => {
                (name.to_string(), "read and sign orders")
            }
        };
        match (key, reads) {
            (KeyState::NoPassphrase, _) => format!("{who} can {all} at any time: the key has no passphrase."),
            (KeyState::SshAgent, None) => format!("{who} has no session: each command uses the key in your ssh-agent."),
            (KeyState::SshAgent, Some(reads)) => {
                format!("{who} can {reads}. Anything else uses the key in your ssh-agent.")
            }
            (KeyState::Unlocked { until }, None) => format!("{who} can {all} for {}.", left(until)),
            (KeyState::Unlocked { .. }, Some(reads)) if self.role == CallerRole::Viewer => {
                format!("{who} can {reads}.")
            }
            (KeyState::Unlocked { until }, Some(reads)) => {
                format!("{who} can sign orders for {}, and {reads}.", left(until))
            }
            (KeyState::Locked, Some(reads)) => format!("{who} can {reads}. Anything else needs the passphrase."),
            (KeyState::Locked, None) => format!("{who} is signed out: the next command asks for the passphrase."),
        }
    }
}
