//! Page sessions, and the read-only sessions of `luciactl`.

use clap::{Args, Subcommand};
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::read_only::{ReadOnlyView, ReadScope};
use lucia_people::api::sign_in::{SessionView, SessionsView};
use lucia_people::text::table::{Screen, plain_cell, render_table_or_message};
use lucia_proto::base::text::format_duration;
use lucia_proto::pki::key::VerificationCode;

use crate::call_error::CallError;
use crate::client::OwnerIdentity;
use crate::context::{self, Context};
use crate::keys::passphrase::PassphraseSource;
use crate::keys::session_file::{ReadOnlyState, SessionFile};
use crate::keys::signer::OwnerSigner;
use crate::output::{confirm, print_note};
use crate::problem::{Failure, problems};
use crate::select::prefix::IdPrefix;
use crate::session::{Invocation, Session, SessionError, read_root_certificate};

problems! {
    /// Why a logout is incomplete.
    pub(crate) enum LogoutError {
        NotEnded(code: VerificationCode, why: CallError) = "logout_incomplete", why.exit_status(),
            ["the session's key was removed from this computer, but the controller could not end the session: {why}"],
            ["A copy of the key may still work until the session expires. To end it, run: luciactl account session end {code}"];
    }
}

/// Start a read-only session, and list and end sessions.
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  luciactl account session list\n  luciactl account session end --all")]
pub(crate) enum Sessions {
    /// Start a read-only session, so that commands that only read do not ask for your key for 12 h.
    ///
    /// On a terminal, a session without logs starts automatically when you unlock your key. Orders and changes always need
    /// the owner key. The session's key is kept in $XDG_RUNTIME_DIR, and replaces this context's previous one.
    #[command(after_help = "Examples:\n  luciactl account session start\n  luciactl account session start --with-logs")]
    Start {
        /// Also allow reading logs, scripts and job results, which may contain secrets.
        #[arg(long)]
        with_logs: bool,
    },
    /// List your active sessions, or everyone's over the socket.
    #[command(after_help = "Example:\n  luciactl account session list")]
    List,
    /// End one session, or all of yours.
    #[command(
        after_help = "Examples:\n  luciactl account session end 1a2b-3c4d-5e6f\n  luciactl account session end --all"
    )]
    End {
        /// The session's code, or a unique prefix of it.
        #[arg(value_name = "CODE", required_unless_present = "all")]
        code: Option<IdPrefix>,
        /// End all of them.
        #[arg(long, conflicts_with = "code")]
        all: bool,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
}

pub(super) async fn run_session(session: &Session, args: Sessions) -> Result<(), Failure> {
    let (client, out) = (&session.client, session.out);
    let view: SessionsView = match args {
        Sessions::Start { with_logs } => {
            let scope = if with_logs { ReadScope::WithLogs } else { ReadScope::Fleet };
            let view = session.require_owner("a read-only session")?.start_session(scope).await?;
            let (logs, time) =
                (if with_logs { "with" } else { "without" }, format_duration(view.expires_at.since(view.since)));
            let text = format!(
                "Started read-only session {} for {time}, {logs} logs, scripts and job results. End it with luciactl account logout.\n",
                view.code
            );
            return out.print(&view, || text);
        }
        Sessions::List => client.call(PeopleCall::Sessions, &"").await?,
        Sessions::End { code, yes, .. } => {
            if let Some(code) = code {
                let codes = async {
                    let view: SessionsView = client.call(PeopleCall::Sessions, &"").await?;
                    let read_only = view.read_only.into_iter().map(|session| session.code);
                    Ok(view.sessions.into_iter().map(|session| session.code).chain(read_only).collect())
                };
                let code = code.resolve_code("luciactl account session list", codes).await?;
                confirm(&format!("This ends session {code}."), yes)?;
                client.call(PeopleCall::EndSession, &code).await?
            } else {
                let whose = if client.identity().is_some() { "all of your" } else { "everyone's" };
                confirm(&format!("This ends {whose} sessions, on the page and in luciactl."), yes)?;
                client.call(PeopleCall::EndSessions, &"").await?
            }
        }
    };
    out.print(&view, || session_table(&view, out.screen))
}

/// End this context's read-only session, on the controller too, and lock its key.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl account logout\nYour owner key and context stay as they are.")]
pub(crate) struct Logout;

pub(super) async fn logout(invocation: &Invocation, _: Logout) -> Result<(), Failure> {
    let (_, Context::Owner(owner)) = context::resolve_context(&invocation.place)? else {
        return Err(SessionError::OwnersOnly("luciactl account logout").into());
    };
    // An unlocked key would start the next session without anyone being asked.
    super::lock::lock_key(&owner.key)?;
    let root = read_root_certificate(&owner.root)?;
    let file = SessionFile::new(&owner.controller, root.sha256(), &owner.key);
    let Some(session) = file.read().map(|loaded| loaded.session) else {
        print_note(
            "This context has no read-only session in $XDG_RUNTIME_DIR. To see your other sessions: luciactl account session list",
        );
        return Ok(());
    };
    // Remove the file first, so that an interrupted logout leaves no key behind.
    let removed = file.remove_if_unchanged(&session);
    let key = OwnerSigner::locked(session.owner_key.clone(), &owner.key, PassphraseSource::Terminal(owner.unlock_time));
    let me = OwnerIdentity::new(
        &owner.controller,
        root,
        key,
        &owner.key,
        ReadOnlyState { file, key: None, may_start: false, is_required: false },
    )?;
    let (code, ended) = (session.key.public().fingerprint().verification_code(), me.end_session(&session).await);
    removed?;
    ended.map_err(|why| LogoutError::NotEnded(code.clone(), why))?;
    print_note(&format!("Ended read-only session {code}."));
    Ok(())
}

fn session_table(view: &SessionsView, screen: Screen) -> String {
    let now = view.server_time;
    let row = |session: &SessionView| {
        vec![
            plain_cell(&session.code),
            plain_cell(&session.owner),
            plain_cell(session.address),
            plain_cell(format!("{} ago", format_duration(now.since(session.used_at)))),
            plain_cell(format!("in {}", format_duration(session.expires_at.since(now)))),
            plain_cell(format!("page, {}", session.passkey.as_ref().map_or("link", VerificationCode::as_str))),
        ]
    };
    let read_only = |session: &ReadOnlyView| {
        vec![
            plain_cell(&session.code),
            plain_cell(&session.owner),
            plain_cell(session.address),
            plain_cell(format!("{} ago", format_duration(now.since(session.used_at)))),
            plain_cell(format!("in {}", format_duration(session.expires_at.since(now)))),
            plain_cell(match session.scope {
                ReadScope::Fleet => "read-only",
                ReadScope::WithLogs => "read-only, logs",
                ReadScope::Following => "following an order",
            }),
        ]
    };
    let rows = view.sessions.iter().map(row).chain(view.read_only.iter().map(read_only));
    let empty = "No active sessions.";
    render_table_or_message(&["CODE", "OWNER", "FROM", "LAST USED", "EXPIRES", "KIND"], rows, empty, screen)
}
