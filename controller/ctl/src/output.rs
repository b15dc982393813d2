//! Output and terminal prompts.

pub(crate) mod event_table;
pub(crate) mod names;
pub(crate) mod spinner;
pub(crate) mod terminal;
pub(crate) mod text;

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, IsTerminal as _, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lucia_daemon::clock::now;
use lucia_people::text::table::Screen;
use lucia_proto::base::json;
use nix::sys::termios::{FlushArg, tcflush};
use serde::Serialize;

use crate::call_error::malformed_response;
use crate::output::text::wrapped;
use crate::problem::{FAILED, Failure, NOT_CONFIRMED, NOT_RUN, USAGE, problems};

/// How long a question stays open on a terminal that may be unattended.
const UNATTENDED_ANSWER_MAX: Duration = Duration::from_secs(600);

static IS_UNATTENDED: AtomicBool = AtomicBool::new(false);

problems! {
    /// Why output or a prompt failed.
    pub(crate) enum TerminalError {
        NotConfirmed = NOT_CONFIRMED, NOT_RUN, ["not confirmed, nothing was done"];
        NobodyToAsk = "", USAGE, ["this needs confirmation, but there is no terminal"], ["run it on a terminal, or add --yes if its --help lists that"];
        Output(error: io::Error) = "", FAILED, ["cannot write the output: {error}"];
        Start(error: io::Error) = "", FAILED, ["cannot start: {error}"];
    }
}

/// The output format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Output {
    pub(crate) json: bool,
    /// Show every column, however wide.
    pub(crate) wide: bool,
    /// Show every signed line of an order.
    pub(crate) verbose: bool,
    pub(crate) screen: Screen,
}

impl Output {
    pub(crate) fn new(json: bool, wide: bool) -> Self {
        let screen = terminal::stdout_screen();
        Self { json, wide, verbose: false, screen: Screen { width: screen.width.filter(|_| !wide), ..screen } }
    }

    pub(crate) const fn without_wrapping(self) -> Self {
        Self { screen: Screen { width: None, ..self.screen }, ..self }
    }

    /// Writes the view as JSON, or as wrapped text.
    pub(crate) fn print<T: Serialize>(self, view: &T, render: impl FnOnce() -> String) -> Result<(), Failure> {
        let text = if self.json { format!("{}\n", to_json(view)?) } else { wrapped(&render(), self.screen.width) };
        Ok(write_stdout(text.as_bytes())?)
    }
}

/// Returns rows in the shape of every list: an object, with an array that is named after them.
pub(crate) fn as_list<'a, T>(name: &'static str, rows: &'a [T]) -> BTreeMap<&'static str, &'a [T]> {
    BTreeMap::from([(name, rows)])
}

pub(crate) fn to_json<T: Serialize>(view: &T) -> Result<String, Failure> {
    Ok(json::to_string(view).map_err(malformed_response)?)
}

/// Writes an error as one line on standard error: `{"error":{"code","message","type":"luciactl_error","cure"}}`. This
/// is the shape of the API's own errors, plus the fix if one is known.
pub(crate) fn print_json_error(code: &str, message: &str, hint: Option<&str>) {
    let members = [("code", code), ("message", message), ("type", "luciactl_error")];
    let error: BTreeMap<_, _> = members.into_iter().chain(hint.map(|hint| ("cure", hint))).collect();
    let text = json::to_string(&BTreeMap::from([("error", error)])).unwrap_or_default();
    let _ = writeln!(io::stderr(), "{text}");
}

pub(crate) fn write_stdout(bytes: &[u8]) -> Result<(), TerminalError> {
    spinner::restart_delay();
    let mut out = io::stdout();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(TerminalError::Output)
}

/// Prompts for a line; `None` with `assume_yes` or without a terminal.
pub(crate) fn prompt(question: &str, assume_yes: bool) -> Result<Option<String>, TerminalError> {
    if assume_yes || !io::stdin().is_terminal() {
        return Ok(None);
    }
    let (is_unattended, shown_at) = (IS_UNATTENDED.load(Ordering::Relaxed), now());
    if is_unattended {
        tcflush(io::stdin(), FlushArg::TCIFLUSH).map_err(|errno| TerminalError::Output(errno.into()))?;
    }
    let (mut out, mut line) = (io::stderr(), String::new());
    write!(out, "{question}").and_then(|()| out.flush()).map_err(TerminalError::Output)?;
    io::stdin().lock().read_line(&mut line).map_err(TerminalError::Output)?;
    if is_unattended && now().since(shown_at) > UNATTENDED_ANSWER_MAX && !line.trim().is_empty() {
        print_note("That question has timed out. To see the order again, run: luciactl sign");
        line.clear();
    }
    Ok(Some(line))
}

/// Makes each later question ignore what was typed before it, which would sign a draft unseen. It also ignores a late
/// answer, which a passer-by could give while the key is in memory.
pub(crate) fn guard_unattended_prompts() {
    IS_UNATTENDED.store(true, Ordering::Relaxed);
}

/// Asks the user to type yes, unless `assume_yes` is set. `sentence` may be empty.
pub(crate) fn confirm(sentence: &str, assume_yes: bool) -> Result<(), TerminalError> {
    if assume_yes {
        return Ok(());
    }
    let question = format!("{}\nType yes to continue: ", wrapped(sentence, terminal::stderr_width()));
    let mut line = prompt(question.trim_start_matches('\n'), false)?.ok_or(TerminalError::NobodyToAsk)?;
    if ["y", "Y", "Yes", "YES"].contains(&line.trim()) {
        line = prompt("That needs the whole word, in lowercase. Type yes to continue: ", false)?.unwrap_or_default();
    }
    if line.trim() == "yes" { Ok(()) } else { Err(TerminalError::NotConfirmed) }
}

/// Prints a note on standard error.
pub(crate) fn print_note(text: &str) {
    spinner::restart_delay();
    let _ = writeln!(io::stderr(), "{}", wrapped(text, terminal::stderr_width()));
}

/// Writes lines on standard error before a prompt. A write error is fatal, since the user cannot confirm what was not
/// shown.
pub(crate) fn write_stderr(lines: &[String]) -> Result<(), TerminalError> {
    let mut out = io::stderr();
    lines.iter().try_for_each(|line| writeln!(out, "{line}")).and_then(|()| out.flush()).map_err(TerminalError::Output)
}
