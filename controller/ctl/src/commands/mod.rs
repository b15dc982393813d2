//! All commands, one file per noun, each with its arguments, call, output and errors.

mod access;
mod acts;
mod add;
mod admissions;
mod agents;
mod alerts;
mod announcements;
mod approve;
mod audit;
mod clones;
mod completions;
mod contexts;
mod copy;
mod events;
mod expected;
mod history;
mod inventory;
mod jobs;
mod join_tokens;
mod keys;
mod labels;
mod lock;
mod log_range;
mod login;
mod logs;
mod manual;
mod node_list;
mod nodes;
mod onboarding;
mod orders;
mod owners;
mod package_history;
mod packages;
mod page;
mod passkeys;
mod reapply;
mod removal;
mod rollouts;
mod schedules;
mod scripts;
mod services;
mod sessions;
mod sparklines;
mod stacks;
mod status;
mod thresholds;
mod tokens;
mod top;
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
            pub(crate) async fn run(self, invocation: &Invocation) -> Result<(), Failure> {
                match self { $(Self::$name(args) => $($does)::+(verbs!(@$with invocation), args).await),+ }
            }
        }
    };
    (@at $at:ident) => { $at };
    (@session $at:ident) => { &Session::open($at).await? };
}

verbs! {
    Commands:
    Nodes(NodesCommand) = at run_nodes;
    Page(page::PageArgs) = session page::open_page;
    Why(why::Why) = session why::diagnose_node;
    Alerts(alerts::AlertsArgs) = session alerts::run_alerts;
    Logs(logs::LogsArgs) = at logs::show_logs;
    Services(services::ServicesArgs) = at services::list_services;
    Top(top::TopArgs) = session top::show_top;
    Exec(jobs::ExecArgs) = at jobs::exec_script;
    Cp(copy::CopyArgs) = at copy::copy_files;
    Reboot(jobs::RebootArgs) = session jobs::reboot_nodes;
    Restart(jobs::RestartArgs) = session jobs::restart_service;
    Updates(updates::UpdatesArgs) = session updates::run_updates;
    Packages(packages::PackagesArgs) = session packages::search_packages;
    Agents(agents::Agents) = session agents::run_agents;
    #[command(subcommand)] Stack(stacks::StackVerb) = session stacks::run_stack;
    Sign(orders::Sign) = at orders::run_sign;
    Orders(OrdersCommand) = at run_orders;
    Schedules(schedules::SchedulesArgs) = session schedules::run_schedules;
    Machines(MachinesCommand) = at run_machines;
    #[command(subcommand)] JoinToken(join_tokens::JoinTokenVerb) = session join_tokens::run_join_token;
    #[command(subcommand)] Keys(keys::Keys) = session keys::run_keys;
    Audit(audit::Audit) = at audit::run_audit;
    Status(status::Status) = session status::show_status;
    Login(login::Login) = at login::login;
    Lock(lock::Lock) = at lock::lock_all_keys;
    Account(AccountCommand) = at run_account;
    #[command(hide = true)] Inventory(inventory::InventoryArgs) = session inventory::print_inventory;
    #[command(hide = true)] Completions(completions::Completions) = at completions::print_completions;
    #[command(hide = true)] Man(manual::Man) = at manual::run_man;
}

#[derive(Debug, Args)]
pub(crate) struct NoArguments;

/// List the nodes, or add, show, label, rename or remove some.
///
/// The list shows "-" for what is unknown. Addresses, certificates and ids are in -o wide. To list a node that has the
/// name of a command, use --node.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl nodes
  luciactl nodes --label role=db
  luciactl nodes -o wide
  luciactl nodes add admin@web-1 admin@web-2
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
    List(NodeChoice) = session node_list::list_nodes;
    Add(add::AddArgs) = session add::add_nodes;
    Show(nodes::Node) = session nodes::show_node;
    History(history::HistoryArgs) = session history::show_usage_history;
    Events(events::Events) = session events::list_events;
    Label(labels::LabelArgs) = session labels::show_or_change_labels;
    Rename(nodes::Rename) = session nodes::rename_node;
    Remove(removal::RemoveArgs) = session removal::remove_node;
    Dismiss(removal::DismissArgs) = session removal::dismiss_node;
    Block(removal::BlockArgs) = session removal::block_node;
    Unblock(removal::UnblockArgs) = session removal::unblock_node;
    Reapply(reapply::ReapplyArgs) = session reapply::reapply_orders;
    ReleaseLapse(nodes::ReleaseLapse) = session nodes::release_lapse;
    #[command(subcommand)] Clone(clones::Clone) = session clones::resolve_cloned_node;
}

async fn run_nodes(invocation: &Invocation, command: NodesCommand) -> Result<(), Failure> {
    match command.verb {
        None => node_list::list_nodes(&Session::open(invocation).await?, command.nodes).await,
        Some(_) if !command.nodes.is_empty() => Err(SelectionError::Misplaced.into()),
        Some(verb) => verb.run(invocation).await,
    }
}

/// List, follow, stop or retry orders, and save scripts for them.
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
    Result(jobs::ResultArgs) = session jobs::show_job_result;
    Stop(jobs::StopArgs) = session jobs::stop_job;
    Cancel(rollouts::CancelArgs) = session rollouts::cancel_rollout;
    Retry(rollouts::RetryArgs) = session rollouts::retry_job;
    Drop(orders::Drop) = session orders::discard_order;
    #[command(subcommand)] Script(scripts::ScriptVerb) = session scripts::run_script_command;
}

async fn list_orders(session: &Session, _: NoArguments) -> Result<(), Failure> {
    orders::list_orders(session).await
}

async fn run_orders(invocation: &Invocation, command: OrdersCommand) -> Result<(), Failure> {
    match command.verb {
        None => orders::list_orders(&Session::open(invocation).await?).await,
        Some(verb) => verb.run(invocation).await,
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
    Approve(admissions::ApproveArgs) = session admissions::approve_machines;
    #[command(hide = true)] SignApproval(approve::SignApproval) = session approve::sign_approval;
    Reject(onboarding::Reject) = session onboarding::reject_machine;
    Dismiss(onboarding::Dismiss) = session onboarding::dismiss_machine;
    Restore(onboarding::Restore) = session onboarding::restore_machine;
    Open(onboarding::Open) = session onboarding::open_window;
    Close(onboarding::Close) = session onboarding::close_window;
}

async fn list_machines(session: &Session, _: NoArguments) -> Result<(), Failure> {
    onboarding::list_machines(session).await
}

async fn run_machines(invocation: &Invocation, command: MachinesCommand) -> Result<(), Failure> {
    match command.verb {
        None => onboarding::list_machines(&Session::open(invocation).await?).await,
        Some(verb) => verb.run(invocation).await,
    }
}

/// Show what you can do now, or manage your sessions and passkeys.
///
/// Without a command, it prints one line: whether your key is unlocked or you have a read-only session, and for how
/// long. That never asks for your passphrase.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  luciactl account\n  luciactl account whoami\n  luciactl account passkey list")]
pub(crate) struct AccountCommand {
    #[command(subcommand)]
    verb: Option<AccountVerbs>,
}

verbs! {
    AccountVerbs:
    Whoami(contexts::Whoami) = session contexts::show_whoami;
    Owners(owners::Owners) = session owners::list_owners;
    ShareKey(owners::ShareKey) = session owners::share_key;
    #[command(subcommand)] Context(contexts::ContextCommand) = at contexts::run_context;
    #[command(subcommand)] Session(sessions::Sessions) = session sessions::run_session;
    #[command(subcommand)] Passkey(passkeys::Passkey) = session passkeys::run_passkey;
    #[command(subcommand)] Token(tokens::Token) = session tokens::run_token;
    Logout(sessions::Logout) = at sessions::logout;
}

async fn run_account(invocation: &Invocation, command: AccountCommand) -> Result<(), Failure> {
    match command.verb {
        None => access::show_access(invocation).await,
        Some(verb) => verb.run(invocation).await,
    }
}
