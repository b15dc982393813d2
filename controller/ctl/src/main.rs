//! `luciactl`, the controller's command-line client. The operator uses the Unix socket. Owners use TLS from their own
//! machine, with a key that never leaves it.
//!
//! `verbs` has one file per noun, with its arguments, call, output and errors. Below that, `context` selects the
//! controller and identity, `session` opens them, and `client` and `tls` make the calls. `order` and `sign` draft and
//! sign orders, `table` and `text` format output, and `problem` defines what all errors share.

mod apply;
mod args;
mod call;
mod choose;
mod client;
mod confirmed;
mod context;
mod files;
mod find;
mod fingerprint;
mod follow;
mod given;
mod happened;
mod hostnames;
mod names;
mod nodes_named;
mod old_spellings;
mod order;
mod owner_key;
mod passphrase;
mod patience;
mod prefix;
mod problem;
mod rollout;
mod roster;
mod session;
mod session_file;
mod sign;
mod signer;
mod spinner;
mod ssh_agent;
mod table;
mod tell;
mod text;
mod tls;
mod verbs;

use std::io::ErrorKind;
use std::process::ExitCode;

use clap::FromArgMatches as _;
use lucia_daemon::exit;

use crate::args::{Args, Output};
use crate::problem::Failure;
use crate::session::At;
use crate::tell::{AskError, Out};

fn main() -> ExitCode {
    // The owner key is in memory while signing. Continue even if the system refuses the protection.
    let _ = lucia_daemon::process::protect();
    let command = args::command();
    let line = old_spellings::translate(&command, std::env::args_os().collect());
    let args = match command.try_get_matches_from(line).and_then(|matches| Args::from_arg_matches(&matches)) {
        Ok(args) => args,
        // The arguments did not parse, so search the raw words for a JSON flag.
        Err(error)
            if error.use_stderr()
                && std::env::args().any(|word| matches!(word.as_str(), "--json" | "--output=json" | "-ojson")) =>
        {
            tell::error_in_json("usage", &error.to_string(), None);
            return exit::USAGE.into();
        }
        Err(error) => return exit::unparsed(&error),
    };
    let json = args.in_json();
    match run(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if json {
                tell::error_in_json(failure.code(), &failure.sentence(), failure.cure().as_deref());
            } else {
                tell::note(&format!("luciactl: {}", failure.sentence()));
            }
            failure.exit().into()
        }
    }
}

fn run(args: Args) -> Result<(), Failure> {
    let out = Out::new(args.in_json(), args.output == Output::Wide);
    let at = At { place: args.place, out, command: args::command() };
    if out.json {
        spinner::turn_off();
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build();
    match runtime.map_err(AskError::Start)?.block_on(spinner::around(args.verb.run(&at))) {
        // `luciactl nodes events --follow | head` has seen enough.
        Err(failure) if matches!(failure.as_a(), Some(AskError::Output(error)) if error.kind() == ErrorKind::BrokenPipe) => {
            Ok(())
        }
        result => result,
    }
}
