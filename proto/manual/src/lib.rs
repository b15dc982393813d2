//! Generates man pages from a program's help. Needs only the program's command definitions.
//!
//! The text at the end of a help page becomes sections. Its first line, or the first after an empty line, is a title if
//! it is unindented, short and ends in a colon. Line breaks under a title are preserved, for commands and tables. Other
//! text becomes notes.

#![warn(missing_docs)]

use std::io::{self, Write as _};
use std::path::Path;

use clap::{Arg, ArgAction, Command};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, italic, roman};

/// Maximum length of a title.
const TITLE_MAX: usize = 48;
/// The pages that each program's main page refers to.
const MAIN_PAGES: [(&str, &str); 14] = [
    ("luciactl", "1"),
    ("agent-policy.toml", "5"),
    ("agent.toml", "5"),
    ("connector.toml", "5"),
    ("controller.toml", "5"),
    ("luciactl.toml", "5"),
    ("provision.toml", "5"),
    ("worker.toml", "5"),
    ("lucia-connector", "8"),
    ("lucia-node-contact", "8"),
    ("lucia-node-provision", "8"),
    ("lucia-controller", "8"),
    ("lucia-enrollment-worker", "8"),
    ("lucia-node-agent", "8"),
];

/// The manual section of a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    /// User commands.
    Commands,
    /// System administration commands and daemons.
    Daemons,
}

impl Section {
    const fn number(self) -> &'static str {
        match self {
            Self::Commands => "1",
            Self::Daemons => "8",
        }
    }
}

/// Implements a daemon's `man` command: writes all pages to a directory, or the main page to standard output.
///
/// # Errors
/// Fails if a page cannot be written.
pub fn run_man_command(command: Command, output_dir: Option<&Path>) -> io::Result<()> {
    match output_dir {
        Some(directory) => write_pages(command, Section::Daemons, directory),
        None => io::stdout().write_all(&render_main_page(command, Section::Daemons)?),
    }
}

/// Renders the program's main page.
///
/// # Errors
/// Only those of an in-memory writer.
pub fn render_main_page(command: Command, section: Section) -> io::Result<Vec<u8>> {
    render_page(&finalize_command(command), section)
}

/// Writes the main page and one page per subcommand to a directory.
///
/// # Errors
/// Fails if a page cannot be written.
pub fn write_pages(command: Command, section: Section, directory: &Path) -> io::Result<()> {
    write_pages_recursively(&finalize_command(command), section, directory)
}

fn finalize_command(command: Command) -> Command {
    let mut command = command.disable_help_subcommand(true);
    command.build();
    command
}

fn write_pages_recursively(command: &Command, section: Section, directory: &Path) -> io::Result<()> {
    for verb in command.get_subcommands().filter(|verb| !verb.is_hide_set()) {
        write_pages_recursively(verb, section, directory)?;
    }
    std::fs::write(
        directory.join(format!("{}.{}", page_name(command), section.number())),
        render_page(command, section)?,
    )
}

fn page_name(command: &Command) -> &str {
    command.get_display_name().unwrap_or_else(|| command.get_name())
}

fn render_page(command: &Command, section: Section) -> io::Result<Vec<u8>> {
    let man = Man::new(command.clone()).section(section.number());
    let mut out = Vec::new();
    // clap_mangen drops the empty date, which moves the source into its place in the footer.
    let (name, number, version) = (page_name(command), section.number(), env!("CARGO_PKG_VERSION"));
    writeln!(out, ".TH {name} {number} \"\" \"Lucia Nodes {version}\" \"Lucia Nodes\"")?;
    // No hyphenation or justification, so that options can be copied. groff 1.23 restores both from AD and HY.
    writeln!(out, ".nr HY 0\n.ds AD l\n.nh\n.ad l")?;
    man.render_name_section(&mut out)?;
    render_synopsis(command).to_writer(&mut out)?;
    man.render_description_section(&mut out)?;
    if command.get_arguments().any(|arg| !arg.is_hide_set()) {
        man.render_options_section(&mut out)?;
    }
    if command.get_subcommands().any(|verb| !verb.is_hide_set()) {
        man.render_subcommands_section(&mut out)?;
    }
    let after = command.get_after_long_help().or_else(|| command.get_after_help());
    render_sections(&after.map(ToString::to_string).unwrap_or_default()).to_writer(&mut out)?;
    render_see_also(command, section).to_writer(&mut out)?;
    Ok(out)
}

/// A subcommand refers to its parent commands, and a program to the other programs and the settings files.
fn render_see_also(command: &Command, section: Section) -> Roff {
    let words: Vec<&str> = command.get_bin_name().unwrap_or_default().split(' ').collect();
    let above = (1..words.len()).filter_map(|count| Some((words.get(..count)?.join("-"), section.number())));
    let others = MAIN_PAGES.iter().filter(|(name, _)| words.len() == 1 && *name != page_name(command));
    let pages = above.chain(others.map(|(name, number)| ((*name).to_owned(), *number)));
    let line = pages.flat_map(|(name, number)| [roman(", "), bold(name), roman(format!("({number})"))]);
    let mut roff = Roff::default();
    roff.control("SH", ["SEE ALSO"]).text(line.skip(1).collect::<Vec<_>>());
    roff
}

/// Renders the usage, with each option's arguments. Global options get their own section.
fn render_synopsis(command: &Command) -> Roff {
    let mut line = vec![bold(command.get_bin_name().unwrap_or_else(|| command.get_name()))];
    let brackets = |is_required| if is_required { (" ", "") } else { (" [", "]") };
    let shown = |arg: &&Arg| !arg.is_hide_set();
    let (positional, options): (Vec<&Arg>, Vec<&Arg>) =
        command.get_arguments().filter(shown).partition(|arg| arg.is_positional());
    let everywhere = options.iter().any(|arg| arg.get_help_heading().is_some());
    let plain = |arg: &&&Arg| arg.get_help_heading().is_none() && !is_help_flag(arg);
    if everywhere {
        line.push(roman(" [options]"));
    }
    for arg in options.iter().filter(plain) {
        let long = arg.get_long().map(|long| format!("--{long}"));
        let Some(name) = long.or_else(|| arg.get_short().map(|short| format!("-{short}"))) else { continue };
        let (before, after) = brackets(arg.is_required_set());
        line.extend([roman(before), bold(name)]);
        if arg.get_num_args().is_some_and(|range| range.takes_values()) {
            line.extend([roman(" "), italic(value_names(arg))]);
        }
        line.push(roman(after));
    }
    for arg in positional {
        let (before, after) = brackets(arg.is_required_set());
        line.extend([roman(before), italic(value_names(arg)), roman(after)]);
    }
    if command.has_subcommands() {
        let (before, after) = brackets(command.is_subcommand_required_set());
        line.extend([roman(before), italic("COMMAND"), roman(after)]);
    }
    let mut roff = Roff::default();
    roff.control("SH", ["SYNOPSIS"]);
    roff.text(line);
    roff
}

fn is_help_flag(arg: &Arg) -> bool {
    matches!(arg.get_action(), ArgAction::Help | ArgAction::HelpShort | ArgAction::HelpLong | ArgAction::Version)
}

fn value_names(arg: &Arg) -> String {
    arg.get_value_names().map_or_else(|| arg.get_id().to_string(), |names| names.join(" "))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BlockKind {
    Nothing,
    Lines,
    Prose,
}

fn render_sections(text: &str) -> Roff {
    let mut roff = Roff::default();
    let (mut part, mut is_after_gap) = (BlockKind::Nothing, true);
    for line in text.lines() {
        if line.is_empty() {
            is_after_gap = true;
            continue;
        }
        let at_margin = is_after_gap && !line.starts_with(' ');
        let title = line.strip_suffix(':').filter(|title| at_margin && title.len() <= TITLE_MAX);
        let next = match part {
            _ if title.is_some() || line.starts_with(' ') => BlockKind::Lines,
            BlockKind::Lines if !is_after_gap => BlockKind::Lines,
            BlockKind::Nothing | BlockKind::Lines | BlockKind::Prose => BlockKind::Prose,
        };
        let begins = title.is_some() || part != next;
        if begins && part == BlockKind::Lines {
            roff.control("fi", []);
        }
        if begins {
            roff.control("SH", [title.map_or_else(|| "NOTES".to_owned(), conventional_section_name).as_str()]);
        }
        match next {
            BlockKind::Lines if begins => _ = roff.control("nf", []),
            BlockKind::Lines if is_after_gap => _ = roff.text([roman("")]),
            BlockKind::Prose if is_after_gap && !begins => _ = roff.control("PP", []),
            BlockKind::Nothing | BlockKind::Lines | BlockKind::Prose => (),
        }
        if title.is_none() {
            roff.text([roman(line.strip_prefix("  ").unwrap_or(line))]);
        }
        (part, is_after_gap) = (next, false);
    }
    if part == BlockKind::Lines {
        roff.control("fi", []);
    }
    roff
}

fn conventional_section_name(title: &str) -> String {
    match title {
        "Example" => "EXAMPLES".to_owned(),
        "Exit codes" => "EXIT STATUS".to_owned(),
        title => title.to_uppercase(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command() -> Command {
        let verb = Command::new("run").about("Runs").arg(Arg::new("config").long("config").value_name("FILE"));
        let hidden = Command::new("man").hide(true);
        let after = "First things:\n  prog run\nthen:\n\nExit codes:\n  0   done\n  .2  'odd";
        let mut command = Command::new("prog").version("1").about("A program").after_help(after);
        command = command.subcommand(verb).subcommand(hidden).disable_help_subcommand(true);
        command.build();
        command
    }

    #[test]
    fn help_titles_become_sections_with_line_breaks_preserved() {
        let text = String::from_utf8(render_page(&command(), Section::Daemons).unwrap()).unwrap();
        assert!(text.contains(".TH prog 8"), "{text}");
        assert!(text.contains(".SH \"FIRST THINGS\"\n.nf\nprog run\nthen:\n"), "{text}");
        // A line that starts with a dot or an apostrophe is text, not a roff request.
        let exit = text.split(".SH \"EXIT STATUS\"\n.nf\n").nth(1).unwrap_or_else(|| panic!("{text}"));
        assert!(exit.starts_with("0   done\n\\&.2"), "{exit}");
        assert!(!text.contains("EXTRA") && !text.contains("prog\\-man"), "{text}");
    }

    #[test]
    fn every_page_has_footer_and_see_also() {
        let text = |command: &Command| String::from_utf8(render_page(command, Section::Daemons).unwrap()).unwrap();
        let (main, verb) = (text(&command()), text(command().find_subcommand("run").unwrap()));
        let related = |page: &str| page.split(".SH \"SEE ALSO\"\n").nth(1).unwrap().to_owned();
        assert!(verb.starts_with(".TH prog-run 8 \"\" \"Lucia Nodes "), "{verb}");
        assert_eq!(related(&verb), "\\fBprog\\fR(8)\n");
        assert!(related(&main).contains("controller.toml\\fR(5)"), "{main}");
    }

    #[test]
    fn each_visible_subcommand_has_a_page() {
        let dir = std::env::temp_dir().join(format!("lucia-manual-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        write_pages_recursively(&command(), Section::Daemons, &dir).unwrap();
        let mut names: Vec<_> = std::fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, ["prog-run.8", "prog.8"]);
        let verb = std::fs::read_to_string(dir.join("prog-run.8")).unwrap();
        assert!(verb.contains("\\fB\\-\\-config\\fR \\fIFILE\\fR]"), "{verb}");
        std::fs::remove_dir_all(dir).unwrap();
    }
}
