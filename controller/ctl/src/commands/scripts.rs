//! `orders script`: scripts saved by name, and reading a script from a file.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::scripts::{ScriptForm, ScriptName, ScriptView, ScriptsView, SeenScript};
use lucia_people::text::display;
use lucia_people::text::table::{Screen, plain_cell, render_table_or_message};
use lucia_proto::base::limits::SCRIPT_FILE_MAX;
use lucia_proto::base::text::{escape, format_bytes};
use lucia_proto::orders::{BadScript, Interpreter, MisleadingText, Script, quote_lines, script_text};

use crate::input;
use crate::orders::confirmed::Confirmations;
use crate::output::terminal::format_time;
use crate::output::write_stdout;
use crate::problem::{Failure, USAGE, problems};
use crate::session::Session;

problems! {
    /// Why a script cannot be used.
    pub(crate) enum ScriptError {
        Invalid(why: BadScript) = "script_invalid", USAGE, ["{why}"];
        TooLongToSave(why: BadScript) = "script_invalid", USAGE, ["{why}"], ["run it from its file instead: luciactl exec NODE FILE"];
        Shebang(line: String) = "script_invalid", USAGE,
            ["cannot run \"#!{}\": nodes run scripts with sh, bash or python3, without options.", escape(line)],
            ["Move options into the script (for example, set -e), or ignore that line with --interpreter."];
        Misleading(why: MisleadingText) = "script_invalid", USAGE, ["{why}"];
        Unconfirmed(name: ScriptName) = "script_unconfirmed", USAGE,
            ["nothing was signed: you have not saved or run this version of {name} on this computer."],
            ["Read and confirm it once on a terminal without --yes, or run your own copy from a file."];
    }
}

/// Save scripts by name, to run them with exec --script or from the page.
#[derive(Debug, Subcommand)]
#[command(
    after_help = "Examples:\n  luciactl orders script save disk-usage disk-usage.sh\n  luciactl orders script list"
)]
pub(crate) enum ScriptVerb {
    /// Save a script, replacing one of the same name. Every run still needs a signature.
    #[command(after_help = "Example:\n  luciactl orders script save disk-usage disk-usage.sh")]
    Save {
        /// The name to save it under.
        name: ScriptName,
        /// The script's file, or - for standard input.
        file: PathBuf,
        /// sh, bash or python3. The default comes from the #! line, or is sh.
        #[arg(long, value_name = "PROGRAM", value_parser = parse_interpreter)]
        interpreter: Option<Interpreter>,
        /// Replace another owner's version, even if you have not saved or run it on this computer.
        #[arg(long)]
        force: bool,
    },
    /// List the saved scripts.
    #[command(after_help = "Example:\n  luciactl orders script list")]
    List,
    /// Show a saved script.
    #[command(
        after_help = "Examples:\n  luciactl orders script show disk-usage\n  luciactl orders script show disk-usage --raw > copy.sh"
    )]
    Show {
        /// The script's name.
        name: ScriptName,
        /// Write only the script, without escaping control characters.
        #[arg(long)]
        raw: bool,
    },
    /// Remove a saved script. Orders that were made from it stay.
    #[command(after_help = "Example:\n  luciactl orders script remove disk-usage")]
    Remove {
        /// The script's name.
        name: ScriptName,
    },
}

pub(super) async fn run_script_command(session: &Session, args: ScriptVerb) -> Result<(), Failure> {
    let (client, out) = (&session.client, session.out);
    match args {
        ScriptVerb::Save { name, file, interpreter, force } => {
            let script =
                Script::new(read_script(&file, SCRIPT_FILE_MAX)?.as_bytes()).map_err(ScriptError::TooLongToSave)?;
            let interpreter = choose_interpreter(script.as_str(), interpreter)?;
            let seen = client.identity().filter(|_| !force).map(|me| {
                let known = Confirmations::load(me).unwrap_or_default().scripts.remove(&name);
                known.map(|(interpreter, sha256)| SeenScript::new(interpreter, sha256)).unwrap_or_default()
            });
            let (sha256, form) = (script.sha256(), ScriptForm { name: name.clone(), interpreter, script, seen });
            let saved: ScriptView = client.post(PeopleCall::SaveScript, &"", &form).await?;
            if let Some(me) = client.identity() {
                Confirmations::update(me, |confirmed| _ = confirmed.scripts.insert(form.name, (interpreter, sha256)));
            }
            out.print(&saved.line, || format!("Saved {name}. Run it with: luciactl exec NODE --script {name}\n"))
        }
        ScriptVerb::List => {
            let view = client.call(PeopleCall::Scripts, &"").await?;
            out.print(&view, || script_table(&view, out.screen))
        }
        ScriptVerb::Show { name, raw } => {
            let view: ScriptView = client.call(PeopleCall::Script, &name).await?;
            let text = view.script.as_str();
            if raw {
                return Ok(write_stdout(text.as_bytes())?);
            }
            let lines = quote_lines(text.strip_suffix('\n').unwrap_or(text)).join("\n");
            let words = || format!("{name}: {}, SHA-256 {}\n{lines}\n", view.line.interpreter, view.script.sha256());
            out.without_wrapping().print(&view, words)
        }
        ScriptVerb::Remove { name } => {
            let view: ScriptsView = client.call(PeopleCall::RemoveScript, &name).await?;
            if let Some(me) = client.identity() {
                Confirmations::update(me, |confirmed| _ = confirmed.scripts.remove(&name));
            }
            out.print(&view, || format!("Removed {name}.\n"))
        }
    }
}

fn script_table(view: &ScriptsView, screen: Screen) -> String {
    let rows = view.scripts.iter().map(|line| {
        let by = display::actor_display_name(line.saved_by.as_str());
        vec![
            plain_cell(&line.name),
            plain_cell(line.interpreter),
            plain_cell(format_bytes(line.bytes)),
            plain_cell(format_time(screen, line.saved_at)),
            plain_cell(by),
            plain_cell(line.sha256),
        ]
    });
    let empty = "No saved scripts. Save one with luciactl orders script save NAME FILE.";
    render_table_or_message(&["NAME", "INTERPRETER", "SIZE", "SAVED", "BY", "SHA-256"], rows, empty, screen)
}

/// Reads a script of at most `max_bytes` from a file, or from standard input for `-`.
pub(super) fn read_script(file: &Path, max_bytes: usize) -> Result<String, Failure> {
    // Read one extra byte, so that an oversized script is rejected rather than truncated.
    let text = input::read_file_or_stdin(file, max_bytes + 1, "the script")?;
    Ok(script_text(text.as_bytes(), max_bytes).map_err(ScriptError::Invalid)?.to_owned())
}

pub(super) fn parse_interpreter(text: &str) -> Result<Interpreter, &'static str> {
    text.parse().map_err(|_| "expected sh, bash or python3")
}

/// Returns the interpreter that was requested, or else that of the `#!` line. Refuses a script that it would misread.
pub(super) fn choose_interpreter(script: &str, requested: Option<Interpreter>) -> Result<Interpreter, ScriptError> {
    let interpreter = requested.map_or_else(|| shebang_interpreter(script), Ok)?;
    interpreter.check_reads_as_shown(script).map(|()| interpreter).map_err(ScriptError::Misleading)
}

/// Returns the interpreter from the `#!` line. Options are rejected: silently dropping `-e` would change what the
/// script does.
fn shebang_interpreter(script: &str) -> Result<Interpreter, ScriptError> {
    let Some(line) = script.lines().next().and_then(|line| line.strip_prefix("#!")) else {
        return Ok(Interpreter::Sh);
    };
    let words: Vec<&str> = line.split_whitespace().filter_map(|word| word.rsplit('/').next()).collect();
    let interpreter = match words.as_slice() {
        [program] | ["env", program] => program.parse().ok(),
        _ => None,
    };
    interpreter.ok_or_else(|| ScriptError::Shebang(line.to_owned()))
}
