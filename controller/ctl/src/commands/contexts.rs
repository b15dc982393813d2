//! Lists and selects contexts, and shows the caller's identity.

use clap::{Args, Subcommand};
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::host_api::StatusView;
use lucia_people::text::table::{Screen, plain_cell, plain_cell_or, render_table_or_message};
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::owners::owner::{self, OwnerId, OwnerName, Role};
use lucia_proto::pki::controller_url::ControllerUrl;
use lucia_proto::pki::key::{Fingerprint, VerificationCode};
use serde::Serialize;

use crate::context::{self, Config, ContextError, ContextName, Contexts, OwnerContext};
use crate::files;
use crate::output::print_note;
use crate::output::text::{push_field, push_fingerprint, push_optional_field};
use crate::problem::Failure;
use crate::roster::{self};
use crate::session::{Invocation, Session};

/// Manage contexts: which controller to use, and as whom.
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  luciactl account context list\n  luciactl account context use home")]
pub(crate) enum ContextCommand {
    /// List the contexts; * marks the current one.
    #[command(after_help = "Example:\n  luciactl account context list")]
    List,
    /// Switch to a context.
    #[command(after_help = "Example:\n  luciactl account context use home")]
    Use {
        /// The context's name.
        name: ContextName,
    },
    /// Show a context, by default the current one.
    #[command(after_help = "Examples:\n  luciactl account context show\n  luciactl account context show home")]
    Show {
        /// The context's name.
        name: Option<ContextName>,
    },
    /// Remove a context, keeping its key and root certificate.
    #[command(after_help = "Example:\n  luciactl account context remove home")]
    Remove {
        /// The context's name.
        name: ContextName,
    },
}

pub(super) async fn run_context(invocation: &Invocation, args: ContextCommand) -> Result<(), Failure> {
    let mut config = Config::load(&invocation.place)?;
    match args {
        ContextCommand::List => {
            invocation.out.print(&config.contexts, || context_table(&config.contexts, invocation.out.screen))
        }
        ContextCommand::Use { name } => {
            config.get(&name)?;
            config.contexts.current = Some(name.clone());
            config.save()?;
            print_note(&format!("Now using context {name}."));
            Ok(())
        }
        ContextCommand::Show { name } => {
            let name = name.or_else(|| invocation.place.context.clone()).or_else(|| config.contexts.current.clone());
            let name = name.ok_or(ContextError::NoneInUse)?;
            let context = config.get(&name)?;
            let entry = config.contexts.contexts.get(&name).cloned().unwrap_or_default();
            invocation.out.print(&entry, || describe_context(&name, &context))
        }
        ContextCommand::Remove { name } => {
            let entry = config.contexts.contexts.remove(&name).ok_or_else(|| ContextError::Unknown(name.clone()))?;
            if config.contexts.current.as_ref() == Some(&name) {
                config.contexts.current = None;
            }
            config.save()?;
            print_note(&format!("Removed context {name} from {}.", files::display_path(&config.path)));
            if entry.key.is_some() {
                print_note(&format!(
                    "Its key and root certificate are still in {}. If you no longer need them, delete them and \
                     remove the key from the roster on the worker's host.",
                    files::display_path(&config.context_dir(&name))
                ));
            }
            Ok(())
        }
    }
}

/// Show your identity in this context and your role in the roster.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl account whoami")]
pub(crate) struct Whoami;

pub(super) async fn show_whoami(session: &Session, _: Whoami) -> Result<(), Failure> {
    let context = match &session.context {
        context::Context::Owner(context) => context,
        context::Context::Socket(socket) => {
            // Check that this user may call the socket at all.
            let _: StatusView = session.client.call(PeopleCall::Status, &"").await?;
            return session.out.print(&"operator", || format!("The operator, over {}.\n", files::display_path(socket)));
        }
    };
    let me = session.require_owner("whoami")?;
    let entry = match session.client.call(PeopleCall::Roster, &"").await {
        Err(error) if matches!(error.refusal_code(), Some(Code::ActorRequired | Code::NoRoster)) => None,
        view => roster::find_own_entry(&view?, me)?,
    };
    let who = WhoamiReport {
        context: session.name.clone(),
        controller: context.controller.clone(),
        fleet: me.fleet_digest(),
        name: entry.as_ref().map_or(&context.name, |owner| &owner.name).clone(),
        owner: me.id().clone(),
        verification_code: owner::verification_code(me.key.public()),
        fingerprint: me.key.public().fingerprint(),
        role: entry.map(|owner| owner.role),
    };
    session.out.print(&who, || who.describe())
}

fn context_table(contexts: &Contexts, screen: Screen) -> String {
    let rows = contexts.contexts.iter().map(|(name, entry)| {
        let mark = if contexts.current.as_ref() == Some(name) { "*" } else { "" };
        let socket = entry.socket.as_deref().map(files::display_path).unwrap_or_default();
        vec![
            plain_cell(mark),
            plain_cell(name),
            plain_cell_or(entry.name.as_ref(), "operator"),
            plain_cell_or(entry.controller.as_ref(), &socket),
        ]
    });
    let empty =
        "No contexts. Create one with luciactl login. Without one, luciactl uses the local controller's socket.";
    render_table_or_message(&["", "CONTEXT", "AS", "CONTROLLER"], rows, empty, screen)
}

fn describe_context(name: &ContextName, context: &context::Context) -> String {
    let mut out = format!("{name}\n");
    match context {
        context::Context::Socket(socket) => push_field(&mut out, "socket", &files::display_path(socket)),
        context::Context::Owner(OwnerContext { controller, root, name, key, .. }) => {
            push_field(&mut out, "controller", &controller.to_string());
            push_field(&mut out, "root", &files::display_path(root));
            push_field(&mut out, "name", name.as_str());
            push_field(&mut out, "key", &files::display_path(key));
        }
    }
    out
}

/// `whoami` of an owner.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct WhoamiReport {
    context: Option<ContextName>,
    controller: ControllerUrl,
    fleet: Digest,
    name: OwnerName,
    owner: OwnerId,
    verification_code: VerificationCode,
    fingerprint: Fingerprint,
    role: Option<Role>,
}

impl WhoamiReport {
    fn describe(&self) -> String {
        let mut out = format!("{}\n", self.name);
        let place = match self.role {
            Some(place) => format!("{} in the roster", place.as_str()),
            None => "not in the roster: run your luciactl login command again".to_owned(),
        };
        push_field(&mut out, "role", &place);
        push_field(&mut out, "code", self.verification_code.as_str());
        push_fingerprint(&mut out, "fingerprint", &self.fingerprint);
        push_field(&mut out, "owner", self.owner.as_str());
        push_optional_field(&mut out, "context", self.context.as_ref());
        push_field(&mut out, "controller", &self.controller.to_string());
        push_field(&mut out, "fleet", &format!("root {}", self.fleet));
        out
    }
}
