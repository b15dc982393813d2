//! The global options of `luciactl`.

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, CommandFactory as _, Parser, ValueEnum};

use crate::commands::Commands;
use crate::context::ContextArgs;

const AFTER_HELP: &str = "\
Examples:
  luciactl nodes
  luciactl page
  luciactl why web-1
  luciactl exec web-1 -c uptime
  luciactl updates
  luciactl logs web-1 nginx --follow
  luciactl orders
  luciactl sign
  luciactl login https://site.example.org:8443 --name alice

A node is a server that you manage, and the site is the host that nodes report
to. An owner changes a node by signing an order.

To become an owner, run luciactl login. Without that, luciactl works only on the
site's host, as root, and cannot sign orders.

Choose several nodes by name (web-1,web-2), or with --node, --label or --all.
Where the help says so, the first 4 or more digits of an id or code are enough.

A dynamic inventory for Ansible:
  luciactl inventory > nodes.json

Shell completion and man pages:
  The Debian package installs both. Without it (zsh and fish work too):
  luciactl completions bash > ~/.local/share/bash-completion/completions/luciactl
  luciactl man | man -l -

Files:
  $XDG_CONFIG_HOME/lucia/luciactl.toml or ~/.config/lucia/luciactl.toml
      the contexts, with their root certificates and keys beside it

Environment:
  LUCIACTL_CONFIG      path of the contexts file
  LUCIACTL_NO_SESSION  turns read-only sessions off
  LUCIACTL_AUTH_SOCK   the ssh-agent with your owner key; default: SSH_AUTH_SOCK
  XDG_RUNTIME_DIR      where a read-only session's key is kept
  NO_COLOR             turns colors off
  COLUMNS              table width when the output is not a terminal

Exit codes:
  0   success
  1   failed; for a job, it ran and failed on a node
  2   a node has not run the job or not answered, or a removal is unconfirmed
  64  invalid usage, or no terminal to ask on
  66  not found: no such node, order, key, token or script
  69  the controller is unreachable
  75  not confirmed, or the order could not be submitted for another reason
  77  refused by the controller, your role or the fleet's policy; wrong passphrase
  78  the context, root certificate or key file is unusable";

/// The commands that `--help` lists, by heading.
const HEADINGS: [(&str, &[&str]); 4] = [
    (
        "Daily work",
        &[
            "nodes", "page", "why", "alerts", "logs", "services", "top", "exec", "cp", "reboot", "restart", "updates",
            "packages", "agents", "stack",
        ],
    ),
    ("Orders", &["sign", "orders", "schedules"]),
    ("Site", &["machines", "join-token", "keys", "audit", "status"]),
    ("Your account", &["login", "lock", "account"]),
];

/// Returns the command definition. clap cannot group commands, so the help's template lists them.
pub(crate) fn command() -> Command {
    let command = Args::command();
    let row = |name: &&str| Some(format!("  {name:<12}{}\n", command.find_subcommand(name)?.get_about()?));
    let styled = command.get_styles().get_header();
    let section = |(heading, names): (&str, &[&str])| {
        format!("{styled}{heading}:{styled:#}\n{}\n", names.iter().filter_map(row).collect::<String>())
    };
    let sections = HEADINGS.map(section).concat();
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{sections}{styled}{GLOBAL_HEADING}:{styled:#}\n{{options}}{{after-help}}"
    );
    command.help_template(template)
}

/// Replaces clap's advice where it misleads, or where we know the usual mistake.
pub(crate) fn correct_tips(error: &mut clap::Error) {
    // No argument of ours starts with a dash, so putting `--` before it only leads to another error.
    if error.to_string().contains("as a value, use '-- ") {
        error.remove(ContextKind::Suggested);
    }
    let command = error.get(ContextKind::InvalidSubcommand).map(ToString::to_string).unwrap_or_default();
    if let Some(tip) = tip_for_unknown_command(&command) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    let [word, usage] = [ContextKind::InvalidArg, ContextKind::Usage]
        .map(|kind| error.get(kind).map(ToString::to_string).unwrap_or_default());
    if error.kind() == ErrorKind::UnknownArgument && !word.starts_with('-') && usage.contains("NODES") {
        let service = usage.contains(" restart ").then_some("to restart a service, name it with --service");
        let package =
            usage.contains(" updates install ").then_some("to update only some packages, name them with --only");
        let tips = service.into_iter().chain(package).chain(["separate several nodes with commas, as in web-1,web-2"]);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips.map(StyledStr::from).collect()));
    }
}

/// Covers the words that people try, for which the command with the closest spelling is the wrong one.
fn tip_for_unknown_command(word: &str) -> Option<String> {
    match word {
        "server" | "servers" | "hosts" => Some("to list your servers, run: luciactl nodes".to_owned()),
        "backup" | "doctor" | "setup" => {
            Some(format!("as root on the site's host, run: lucia-enrollment-worker {word} --help"))
        }
        _ => {
            let command = Args::command();
            let groups = command.get_subcommands().filter(|group| group.find_subcommand(word).is_some());
            let lines: Vec<_> = groups.map(|group| format!("luciactl {} {word}", group.get_name())).collect();
            (!lines.is_empty()).then(|| format!("did you mean {}?", lines.join(", or ")))
        }
    }
}

const GLOBAL_HEADING: &str = "Global options";

/// See the nodes of your site, and sign orders for them as an owner.
#[derive(Debug, Parser)]
#[command(name = "luciactl", version, arg_required_else_help = true, after_help = AFTER_HELP)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) place: ContextArgs,
    /// Print results and errors as JSON.
    ///
    /// An error is one line on standard error: {"error":{"code","message","type","cure"}}.
    #[arg(long, global = true, help_heading = GLOBAL_HEADING)]
    pub(crate) json: bool,
    /// Output format: table, wide (all columns, exact times) or json.
    #[arg(
        long,
        short,
        global = true,
        value_name = "FORMAT",
        conflicts_with = "json",
        default_value = "table",
        hide_possible_values = true,
        help_heading = GLOBAL_HEADING
    )]
    pub(crate) output: OutputFormat,
    /// Before signing, also show the order's code, fleet, owner, nonce, node ids and hashes.
    #[arg(long, global = true, help_heading = GLOBAL_HEADING)]
    pub(crate) verbose: bool,
    #[command(subcommand)]
    pub(crate) verb: Commands,
}

impl Args {
    pub(crate) fn wants_json_output(&self) -> bool {
        self.json || self.output == OutputFormat::Json
    }
}

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// Tables that fit the terminal.
    Table,
    /// Tables with every column, however wide.
    Wide,
    /// The same as --json.
    Json,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn collect_missing_examples(command: &Command, name: &str, without: &mut Vec<String>) {
        let shown = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let does = |line: &str| line.trim_start().contains(name);
        let example = shown.starts_with("Example") && shown.lines().skip(1).any(does);
        if !example {
            without.push(name.to_owned());
        }
        for verb in command.get_subcommands() {
            collect_missing_examples(verb, &format!("{name} {}", verb.get_name()), without);
        }
    }

    #[test]
    fn surplus_word_after_the_nodes_gets_a_tip() {
        for (line, tip) in [
            ("restart web-1 nginx", "with --service"),
            ("updates install web-1 web-2", "with commas"),
            ("servers", "luciactl nodes"),
            ("backup", "worker backup"),
            ("reject 1a2b", "luciactl machines reject"),
        ] {
            let mut error = command().try_get_matches_from(format!("luciactl {line}").split(' ')).unwrap_err();
            correct_tips(&mut error);
            assert!(error.to_string().contains(tip), "{error}");
        }
    }

    #[test]
    fn help_lists_few_commands_under_headings() {
        let mut command = command();
        let visible = command.get_subcommands().filter(|verb| !verb.is_hide_set());
        let names: Vec<_> = visible.map(|verb| verb.get_name().to_owned()).collect();
        assert_eq!(names, HEADINGS.map(|(_, names)| names).concat());
        assert!(names.len() <= 27);
        let help = command.render_help().to_string();
        assert!(names.iter().all(|name| help.contains(&format!("\n  {name} "))), "{help}");
    }

    #[test]
    fn help_and_man_page_name_the_hidden_commands() {
        let page = lucia_manual::render_main_page(command(), lucia_manual::Section::Commands).unwrap();
        for text in [command().render_help().to_string(), String::from_utf8(page).unwrap()] {
            for hidden in command().get_subcommands().filter(|verb| verb.is_hide_set()) {
                assert!(text.contains(&format!("luciactl {} ", hidden.get_name())), "{text}");
            }
        }
    }

    #[test]
    fn every_verb_shows_an_example() {
        let mut without = Vec::new();
        collect_missing_examples(&Args::command(), "luciactl", &mut without);
        assert_eq!(without, [""; 0]);
    }

    /// Each example must parse as written, with values substituted for its uppercase placeholders.
    #[test]
    fn every_example_parses() {
        fn collect_examples(command: &Command, all: &mut Vec<String>) {
            let shown = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let lines =
                shown.lines().map(str::trim).filter(|line| line.starts_with("luciactl ") && !line.contains('"'));
            all.extend(lines.take_while(|line| !line.ends_with(',')).map(str::to_owned));
            command.get_subcommands().for_each(|verb| collect_examples(verb, all));
        }
        let mut all = Vec::new();
        collect_examples(&Args::command(), &mut all);
        assert!(all.len() > 50, "{all:?}");
        let hex = "0".repeat(64);
        for example in all {
            let plain = example.split(['>', '|']).next().unwrap_or_default();
            // Every second part is in quotes.
            let split = |(part, is_quoted): (_, bool)| {
                if is_quoted { vec![part] } else { str::split_whitespace(part).collect() }
            };
            let words =
                plain.split('\'').zip([false, true].into_iter().cycle()).flat_map(split).map(|word| match word {
                    "HEX" => hex.clone(),
                    "ID" => "0".repeat(32),
                    // The parser reads this file, and also takes the key itself (here from RFC 8032).
                    "issuer.pub" => "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a".to_owned(),
                    word => word.replace("HEX", &hex),
                });
            let taken = Args::try_parse_from(words);
            assert!(taken.is_ok(), "{example}: {}", taken.unwrap_err());
        }
    }
}
