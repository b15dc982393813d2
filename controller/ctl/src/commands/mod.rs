//! All commands, one file per noun, each with its arguments, call, output and errors.

mod admissions;
mod agents;
mod approve;
mod audit;
mod clones;
mod completions;
mod contexts;
mod events;
mod history;
mod jobs;
mod keys;
mod labels;
mod login;
mod logs;
mod manual;
mod node_list;
mod nodes;
mod onboarding;
mod orders;
mod owners;
mod passkeys;
mod scripts;
mod services;
mod sessions;
mod sparklines;
mod status;
mod tokens;
mod updates;
mod why;

use clap::{Args, Subcommand};

use crate::problem::Failure;
use crate::select::{NodeChoice, SelectionError};
use crate::session::{Invocation, Session};

/// Defines the commands in help order, each with its arguments and handler. `at` marks those that need no session.
macro_rules! verbs {
    ($(#[$about:meta])* $list:ident: $($(#[$meta:meta])* $name:ident($($args:ident)::+) = $with:ident $($does:ident)::+;)+) => {
        #[derive(Debug, Subcommand)]
        $(#[$about])*
        pub(crate) enum $list { $($(#[$meta])* $name($($args)::+)),+ }

        impl $list {
            pub(crate) async fn run(self, at: &Invocation) -> Result<(), Failure> {
                match self { $(Self::$name(args) => $($does)::+(verbs!(@$with at), args).await),+ }
            }
        }
    };
    (@at $at:ident) => { $at };
    (@session $at:ident) => { &Session::open($at).await? };
}

verbs! {
    Commands:
    Nodes(NodesCommand) = at run_nodes;
    Why(why::Why) = session why::why;
    Logs(logs::LogsArgs) = at logs::logs;
    Services(services::ServicesArgs) = at services::services;
    Exec(jobs::ExecArgs) = at jobs::exec;
    Restart(jobs::RestartArgs) = session jobs::restart;
    Updates(updates::UpdatesArgs) = session updates::updates;
    Sign(orders::Sign) = session orders::sign;
    Orders(OrdersCommand) = at run_orders;
    Machines(MachinesCommand) = at run_machines;
    #[command(subcommand)] Keys(keys::Keys) = session keys::keys;
    Audit(audit::Audit) = at audit::audit;
    Status(status::Status) = session status::status;
    Login(login::Login) = at login::login;
    #[command(subcommand)] Account(AccountVerbs) = at run_account;
    #[command(hide = true)] Completions(completions::Completions) = at completions::completions;
    #[command(hide = true)] Man(manual::Man) = at manual::man;
}

#[derive(Debug, Args)]
pub(crate) struct NoArguments;

/// List the nodes, or show, label, rename or remove one.
///
/// The list shows "-" for what is unknown. Addresses, certificates and ids are in -o wide. To list a node that has the
/// name of a command, use --node.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl nodes
  luciactl nodes --label role=db
  luciactl nodes -o wide
  luciactl nodes show web-1")]
pub(crate) struct NodesCommand {
    #[command(flatten)]
    nodes: NodeChoice,
    #[command(subcommand)]
    verb: Option<NodeVerbs>,
}

verbs! {
    NodeVerbs:
    /// List the nodes. This is the default.
    #[command(after_help = "Example:\n  luciactl nodes list --label role=db")]
    List(NodeChoice) = session node_list::list;
    Show(nodes::Node) = session nodes::show;
    History(history::HistoryArgs) = session history::history;
    Events(events::Events) = session events::events;
    Agents(agents::Agents) = session agents::list;
    Label(labels::LabelArgs) = session labels::label;
    Rename(nodes::Rename) = session nodes::rename;
    Remove(nodes::Remove) = session nodes::remove;
    ReleaseLapse(nodes::ReleaseLapse) = session nodes::release;
    #[command(subcommand)] Clone(clones::Clone) = session clones::clone;
}

async fn run_nodes(at: &Invocation, command: NodesCommand) -> Result<(), Failure> {
    match command.verb {
        None => node_list::list(&Session::open(at).await?, command.nodes).await,
        Some(_) if !command.nodes.is_empty() => Err(SelectionError::Misplaced.into()),
        Some(verb) => verb.run(at).await,
    }
}

/// List, follow, stop or drop orders, and save scripts for them.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  luciactl orders\n  luciactl orders -o wide\n  luciactl orders result 1a2b-3c4d-5e6f"
)]
pub(crate) struct OrdersCommand {
    #[command(subcommand)]
    verb: Option<OrderVerbs>,
}

verbs! {
    OrderVerbs:
    /// List the orders. This is the default.
    #[command(after_help = "Example:\n  luciactl orders list")]
    List(NoArguments) = session list_orders;
    Result(jobs::ResultArgs) = session jobs::result;
    Stop(jobs::StopArgs) = session jobs::stop;
    Drop(orders::Drop) = session orders::discard;
    #[command(subcommand)] Script(scripts::ScriptVerb) = session scripts::script;
}

async fn list_orders(session: &Session, _: NoArguments) -> Result<(), Failure> {
    orders::list_all(session).await
}

async fn run_orders(at: &Invocation, command: OrdersCommand) -> Result<(), Failure> {
    match command.verb {
        None => orders::list_all(&Session::open(at).await?).await,
        Some(verb) => verb.run(at).await,
    }
}

/// List the machines that ask to join, or approve them.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  luciactl machines\n  luciactl machines approve\n  luciactl machines --json")]
pub(crate) struct MachinesCommand {
    #[command(subcommand)]
    verb: Option<MachineVerbs>,
}

verbs! {
    MachineVerbs:
    /// List the machines that ask to join. This is the default.
    #[command(after_help = "Example:\n  luciactl machines list")]
    List(NoArguments) = session list_machines;
    Approve(admissions::ApproveArgs) = session admissions::approve;
    Admit(approve::Admit) = session approve::admit;
    Reject(onboarding::Reject) = session onboarding::reject;
    Dismiss(onboarding::Dismiss) = session onboarding::dismiss;
    Restore(onboarding::Restore) = session onboarding::restore;
    #[command(subcommand)] Window(onboarding::Window) = session onboarding::window;
}

async fn list_machines(session: &Session, _: NoArguments) -> Result<(), Failure> {
    onboarding::list(session).await
}

async fn run_machines(at: &Invocation, command: MachinesCommand) -> Result<(), Failure> {
    match command.verb {
        None => onboarding::list(&Session::open(at).await?).await,
        Some(verb) => verb.run(at).await,
    }
}

verbs! {
    /// Manage your contexts, sessions, passkeys and API tokens.
    #[command(after_help = "Examples:\n  luciactl account whoami\n  luciactl account passkey list")]
    AccountVerbs:
    Whoami(contexts::Whoami) = session contexts::whoami;
    Owners(owners::Owners) = session owners::list;
    #[command(subcommand)] Context(contexts::ContextCommand) = at contexts::context;
    #[command(subcommand)] Session(sessions::Sessions) = session sessions::session;
    #[command(subcommand)] Passkey(passkeys::Passkey) = session passkeys::passkey;
    #[command(subcommand)] Token(tokens::Token) = session tokens::token;
    Logout(sessions::Logout) = at sessions::logout;
}

async fn run_account(at: &Invocation, verb: AccountVerbs) -> Result<(), Failure> {
    verb.run(at).await
}
