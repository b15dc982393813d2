//! `luciactl`, the controller's command-line client. The operator uses the Unix socket. Owners use TLS from their own
//! machine, with a key that never leaves it.
//!
//! `commands` has one file per noun, with its arguments, call, output and errors. Below that, `context` selects the
//! controller and identity, `session` opens them, `keys` signs, and `client` and `tls` make the calls. `trust` verifies
//! the roster and the register, `select` finds nodes, `orders` drafts and signs orders, `output` formats, and
//! `problem` defines what all errors share.

mod apply;
mod args;
mod call_error;
mod client;
mod commands;
mod context;
mod copies;
mod encryption;
mod files;
mod input;
mod join_tokens;
mod keys;
mod orders;
mod output;
mod problem;
mod release;
mod retry;
mod roster;
mod select;
mod session;
mod ssh;
mod stacks;
mod tls;
mod trust;
mod worker_command;

use std::io::ErrorKind;
use std::process::ExitCode;

use clap::FromArgMatches as _;
use lucia_daemon::exit;
use lucia_proto::node::provisioning::is_jwt_argument;
use lucia_proto::orders::join_tokens::contains_join_token;

use crate::args::{Args, OutputFormat};
use crate::keys::unlocked;
use crate::output::{Output, TerminalError};
use crate::problem::Failure;
use crate::session::Invocation;

fn main() -> ExitCode {
    if std::env::args_os().next().is_some_and(|name| name == unlocked::PROCESS_NAME) {
        return unlocked::run_background_process().map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    // The owner key is in memory while signing. Continue even if the system refuses the protection.
    let _ = lucia_daemon::process::disable_core_dumps_and_ptrace();
    // Before parsing, whose errors would quote it.
    if std::env::args_os().any(|word| contains_join_token(&word.to_string_lossy())) {
        output::print_note(
            "luciactl: that is a join token's secret. Give its name instead; see luciactl join-token list",
        );
        return exit::USAGE.into();
    }
    if std::env::args_os().any(|word| is_jwt_argument(&word.to_string_lossy())) {
        output::print_note("luciactl: that is a secret token. To trust its issuer, give --issuer the public key");
        return exit::USAGE.into();
    }
    let args = match args::command().try_get_matches().and_then(|matches| Args::from_arg_matches(&matches)) {
        Ok(args) => args,
        Err(mut error) => {
            args::correct_tips(&mut error);
            // The arguments did not parse, so search the raw words for a JSON flag.
            let wants_json =
                std::env::args_os().any(|word| matches!(word.to_str(), Some("--json" | "--output=json" | "-ojson")));
            if error.use_stderr() && wants_json {
                output::print_json_error("usage", &error.to_string(), None);
                return exit::USAGE.into();
            }
            return exit::print_clap_error(&error);
        }
    };
    let json = args.wants_json_output();
    match run(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if json {
                output::print_json_error(failure.code(), &failure.message(), failure.hint().as_deref());
            } else {
                output::print_note(&format!("luciactl: {}", failure.message()));
            }
            failure.exit_status().into()
        }
    }
}

fn run(args: Args) -> Result<(), Failure> {
    let out = Output::new(args.wants_json_output(), args.output == OutputFormat::Wide);
    let out = Output { verbose: args.verbose, ..out };
    let at = Invocation { place: args.place, out, command: args::command() };
    if out.json {
        output::spinner::turn_off();
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build();
    match runtime.map_err(TerminalError::Start)?.block_on(output::spinner::with_spinner(args.verb.run(&at))) {
        // `luciactl nodes events --follow | head` has seen enough.
        Err(failure) if matches!(failure.downcast_ref(), Some(TerminalError::Output(error)) if error.kind() == ErrorKind::BrokenPipe) => {
            Ok(())
        }
        result => result,
    }
}
