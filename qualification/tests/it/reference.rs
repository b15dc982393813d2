//! The references of commands and settings come from the same sources as the man pages. `UPDATE_EXPECT=1` writes them.

use std::fmt::Write as _;
use std::fs;

use lucia_qualification::program::Program;
use lucia_qualification::workspace;

use crate::common::{Scratch, built_program};

const COMMANDS_HEAD: &str = "\
# Commands

<!-- Generated from the man pages by qualification/tests/it/reference.rs. -->

Each command has `--help` and a man page, such as `man luciactl-nodes-remove`, which explain its options and give examples.
The tables leave out shared options: `--config`, those of all `luciactl` commands, such as `--json`, and those for
[waves](scripts.md#work-on-a-few-nodes-at-a-time). See also the [exit codes](exit-codes.md).
";

const SETTINGS_HEAD: &str = "\
# Settings

<!-- Generated from the templates of the settings files by qualification/tests/it/reference.rs. -->

Each file has a man page with the same text, such as `man controller.toml`. Restart a service after you change its file.
";

const PROGRAMS: [&str; 7] = [
    "luciactl",
    "lucia-node-agent",
    "lucia-enrollment-worker",
    "lucia-controller",
    "lucia-connector",
    "lucia-node-contact",
    "lucia-node-provision",
];

fn run(program: &str, arguments: &[&str]) -> String {
    let output = Program::Built(built_program(program)).command().args(arguments).output().unwrap();
    assert!(output.status.success(), "{program} {arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn assert_up_to_date(document: &str, wanted: &str) {
    let path = workspace().join(document);
    if fs::read_to_string(&path).unwrap() != wanted {
        let update = std::env::var_os("UPDATE_EXPECT").is_some();
        assert!(update, "{document} is out of date; run `UPDATE_EXPECT=1 make test FILTER=reference`");
        fs::write(path, wanted).unwrap();
    }
}

/// Returns the first line of a man page's section as plain text, for a table's cell.
fn first_line(page: &str, section: &str) -> String {
    let (_, rest) = page.split_once(&format!(".SH {section}\n")).unwrap();
    let line = rest.lines().next().unwrap();
    let line = ["\\fB", "\\fI", "\\fR", "\\&"].iter().fold(line.to_owned(), |line, escape| line.replace(escape, ""));
    let line = line.replace("\\-", "-").replace("\\*(Aq", "'");
    assert!(!line.contains('\\'), "unknown escape in {line}");
    line.replace('|', "\\|")
}

fn render_commands(program: &str) -> String {
    let scratch = Scratch::new(program);
    run(program, &["man", "--into", scratch.0.to_str().unwrap()]);
    let mut paths: Vec<_> = fs::read_dir(&scratch.0).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort_by_key(|path| path.with_extension(""));
    let mut text = format!("\n## {program}\n\n| Command | Purpose |\n|---|---|\n");
    for path in paths {
        let page = fs::read_to_string(path).unwrap();
        let (name, usage) = (first_line(&page, "NAME"), first_line(&page, "SYNOPSIS"));
        let usage = match usage.strip_prefix(program).unwrap().trim() {
            own if own.starts_with(['[', 'C']) => own.to_owned(),
            group if group.ends_with(" COMMAND") && page.contains(".SH SUBCOMMANDS") => continue,
            subcommand => subcommand.replace(" [options]", "").replace(" [--config FILE]", ""),
        };
        writeln!(text, "| `{usage}` | {} |", name.split_once(" - ").unwrap().1).unwrap();
    }
    text
}

/// Renders a template's comments as prose, and its indented lines as they are.
fn render_comments(comments: &[&str], indent: &str) -> String {
    let mut text = String::new();
    for lines in comments.chunk_by(|a, b| a.starts_with(' ') == b.starts_with(' ')) {
        if lines[0].starts_with(' ') {
            let lines = lines.iter().map(|line| line.strip_prefix("  ").unwrap_or(line));
            for line in ["```text"].into_iter().chain(lines).chain(["```"]) {
                writeln!(text, "{indent}{line}").unwrap();
            }
        } else {
            writeln!(text, "{indent}{}", lines.join(" ").replace('*', "\\*")).unwrap();
        }
    }
    text
}

/// Renders each run of comments, with the settings below it, as one item.
fn render_settings(name: &str, template: &str) -> String {
    let is_comment = |line: &&str| line.starts_with("# ");
    let is_gap = |line: &&str| matches!(*line, "" | "#");
    // A table that exists only as an example gets a heading too.
    let template = template.replace("\n#   [", "\n#[");
    let lines: Vec<_> = template.lines().collect();
    let items = lines.split(is_gap).flat_map(|lines| lines.chunk_by(|a, b| is_comment(a) || !is_comment(b)));
    let mut text = format!("\n## {name}\n");
    for item in items {
        let comments: Vec<_> = item.iter().filter_map(|line| line.strip_prefix("# ")).collect();
        let lines = item.iter().filter(|line| !is_comment(line)).map(|line| line.trim_start_matches('#'));
        let (tables, settings): (Vec<_>, Vec<_>) = lines.partition(|line| line.starts_with('['));
        let settings = settings.iter().map(|setting| format!("`{setting}`")).collect::<Vec<_>>().join(", ");
        let is_about_settings = tables.is_empty() && !settings.is_empty();
        for table in tables {
            writeln!(text, "\n### `{table}`").unwrap();
        }
        if !is_about_settings && !comments.is_empty() {
            write!(text, "\n{}", render_comments(&comments, "")).unwrap();
        }
        if is_about_settings && !comments.is_empty() {
            write!(text, "\n- {settings}:\n{}", render_comments(&comments, "  ")).unwrap();
        } else if !settings.is_empty() {
            writeln!(text, "\n- {settings}").unwrap();
        }
    }
    text
}

#[test]
fn commands_are_those_of_the_man_pages() {
    assert_up_to_date("docs/commands.md", &(COMMANDS_HEAD.to_owned() + &PROGRAMS.map(render_commands).concat()));
}

#[test]
fn settings_are_those_of_the_templates() {
    let template = |path: &str| {
        render_settings(path.rsplit('/').next().unwrap(), &fs::read_to_string(workspace().join(path)).unwrap())
    };
    let parts = [
        SETTINGS_HEAD.to_owned(),
        template("controller/controller.toml"),
        template("worker/worker.toml"),
        template("agent/agent.toml"),
        render_settings("agent-policy.toml", &run("lucia-node-agent", &["policy", "default"])),
        template("controller/ctl/luciactl.toml"),
        template("controller/connector/connector.toml"),
        template("agent/provision/provision.toml"),
    ];
    assert_up_to_date("docs/settings.md", &parts.concat());
}
