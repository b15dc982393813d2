//! A reader of the guides, who types a block's commands, fills in its placeholders and answers the prompts.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

use lucia_qualification::guide::block_text;
use lucia_qualification::node::Node;
use lucia_qualification::quickstart::{Lab, PASSPHRASE, Quickstart};
use lucia_qualification::terminal::Terminal;

use crate::fleet::{ok, sh};

/// How the guides write the code of an order, a machine or a key.
pub(crate) const CODE: &str = "1a2b-3c4d-5e6f";

/// A block with one of these needs a single shell for all its lines.
const SHELL_STATE: [&str; 3] = ["for ", "export ", "umask "];
const USUAL_ANSWERS: [(&str, &str); 4] =
    [("Type yes to ", "yes"), ("[Y/n] ", "y"), ("Repeat it: ", PASSPHRASE), ("Type leave to continue: ", "leave")];
const NUMBER_PROMPT: &str = "to accept it: ";
const PROMPTS_MAX: usize = 50;

/// A machine, and the user who types there.
#[derive(Clone, Copy)]
pub(crate) struct Shell<'a>(pub(crate) &'a Node, pub(crate) &'a str);

pub(crate) fn root(node: &Node) -> Shell<'_> {
    Shell(node, "root")
}

pub(crate) fn owner(fleet: &Quickstart) -> Shell<'_> {
    Shell(&fleet.laptop, "alice")
}

impl Shell<'_> {
    /// Types a command in the user's home directory. Root stands in for a leading `sudo`.
    pub(crate) fn start(self, command: &str) -> Terminal {
        let (user, command) = command.strip_prefix("sudo ").map_or((self.1, command), |rest| ("root", rest));
        let command = if user == "root" { command.replace("| sudo ", "| ") } else { command.to_owned() };
        let line = format!("cd; test ! -e .profile || . ./.profile; set -e\n{command}");
        ok(Terminal::open_with_passphrase(self.0, user, &line, Some(PASSPHRASE)))
    }

    /// Runs a command that must succeed, and returns its screen.
    #[track_caller]
    pub(crate) fn run(self, command: &str) -> String {
        finish(self.start(command), &[])
    }
}

/// Answers each prompt until the command ends, which must succeed. Returns its screen.
#[track_caller]
pub(crate) fn finish(mut terminal: Terminal, answers: &[(&str, &str)]) -> String {
    let answers = [answers, &USUAL_ANSWERS].concat();
    let prompts: Vec<_> = answers.iter().map(|(prompt, _)| *prompt).chain([NUMBER_PROMPT]).collect();
    for _ in 0..PROMPTS_MAX {
        let Some(shown) = ok(terminal.read_until_any(&prompts)) else { return ok(terminal.finish()) };
        let known = answers.iter().find(|(prompt, _)| shown.ends_with(prompt));
        ok(terminal.answer(known.map_or_else(|| number_to_accept(&shown), |(_, answer)| answer)));
    }
    panic!("the command keeps asking, and these answers do not end it: {answers:?}");
}

/// The number that `audit accept` has shown.
fn number_to_accept(shown: &str) -> &str {
    let (_, rest) = shown.split_once("log has ").unwrap();
    rest.split([',', ' ']).next().unwrap()
}

/// The commands of a block that have not been typed yet. Dropping it fails the test if any are left.
pub(crate) struct Block {
    name: &'static str,
    commands: VecDeque<String>,
}

/// Returns a block by its name, such as `logs.md#read-a-log`.
#[track_caller]
pub(crate) fn block(name: &'static str) -> Block {
    let text = ok(block_text(name));
    let needs_one_shell = text.lines().any(|line| SHELL_STATE.iter().any(|word| line.starts_with(word)));
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned);
    Block { name, commands: if needs_one_shell { [text.clone()].into() } else { lines.collect() } }
}

impl Block {
    /// Replaces a placeholder, or an example such as a server's name, in the remaining commands.
    #[track_caller]
    pub(crate) fn with(mut self, example: &str, actual: &str) -> Self {
        assert!(self.commands.iter().any(|command| command.contains(example)), "{} has no {example}", self.name);
        self.commands.iter_mut().for_each(|command| *command = command.replace(example, actual));
        self
    }

    /// Returns the next command, for a test that types it in its own way.
    pub(crate) fn next_command(&mut self) -> String {
        self.commands.pop_front().unwrap_or_else(|| panic!("{} has fewer commands than its test", self.name))
    }

    pub(crate) fn start_next(&mut self, shell: Shell<'_>) -> Terminal {
        shell.start(&self.next_command())
    }

    #[track_caller]
    pub(crate) fn run_next(&mut self, shell: Shell<'_>) -> String {
        shell.run(&self.next_command())
    }

    /// Runs a command that only Ctrl-C ends, until it has shown `text`.
    pub(crate) fn follow_next(&mut self, shell: Shell<'_>, text: &str) {
        let mut terminal = self.start_next(shell);
        ok(terminal.read_until(text));
        ok(terminal.interrupt());
    }

    /// Runs the remaining commands, and returns their screens.
    #[track_caller]
    pub(crate) fn run(mut self, shell: Shell<'_>) -> String {
        let mut screens = String::new();
        while !self.commands.is_empty() {
            screens += &self.run_next(shell);
        }
        screens
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        assert!(self.commands.is_empty() || std::thread::panicking(), "{}: not run: {:?}", self.name, self.commands);
    }
}

/// Puts a block of settings under `table` in a file, in place of the file's own lines for the same settings.
pub(crate) fn add_settings(node: &Node, file: &str, table: &str, name: &str) {
    let (path, settings) = (node.root().join(file.trim_start_matches('/')), ok(block_text(name)));
    let key = |line: &str| line.split_once(" = ").map(|(key, _)| key.to_owned());
    let is_replaced = |line: &str| key(line).is_some() && settings.lines().any(|new| key(new) == key(line));
    let text = std::fs::read_to_string(&path).unwrap();
    let (before, after) = text.split_once(&format!("\n{table}\n")).unwrap();
    let after: String = after.lines().filter(|line| !is_replaced(line)).flat_map(|line| [line, "\n"]).collect();
    std::fs::write(path, format!("{before}\n{table}\n{settings}{after}")).unwrap();
}

/// Returns the last code on a screen.
#[track_caller]
pub(crate) fn last_code(screen: &str) -> String {
    let is_code = |word: &&str| word.split('-').map(str::len).eq([4, 4, 4]);
    let code = screen.rsplit(|c: char| !c.is_ascii_hexdigit() && c != '-').find(is_code);
    code.unwrap_or_else(|| panic!("no code in: {screen}")).to_owned()
}

/// Reads the code and the fingerprint that `login`, `join` or `discover` shows.
#[track_caller]
pub(crate) fn read_code_and_fingerprint(terminal: &mut Terminal) -> (String, String) {
    let code = loop {
        let shown = ok(terminal.read_until("ingerprint"));
        if shown.contains("code") {
            break last_code(&shown);
        }
    };
    (code, ok(terminal.read_fingerprint("")))
}

pub(crate) fn lend_program(node: &Node, program: &str) {
    ok(node.lend_program(program));
}

/// Takes effect when the agent next starts or sends a heartbeat.
pub(crate) fn shorten_heartbeats(server: &Node) {
    sh(server, "echo 2 >/etc/lucia-test-heartbeat");
}

/// The machines cannot reach theirs, and apt and slapd would wait for it.
pub(crate) fn remove_name_server(node: &Node) {
    sh(node, "echo >/etc/resolv.conf");
}

/// A part of a guide. It may rely on what the chapters before it have done.
pub(crate) type Chapter = fn(&Lab, &mut Quickstart);

/// Runs every chapter, so that one run reports all that fail.
pub(crate) fn follow_chapters(lab: &Lab, fleet: &mut Quickstart, chapters: &[Chapter]) {
    let fails = |chapter: &&Chapter| catch_unwind(AssertUnwindSafe(|| chapter(lab, fleet))).is_err();
    assert_eq!(chapters.iter().filter(fails).count(), 0);
}
