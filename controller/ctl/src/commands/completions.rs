//! Shell completion: clap's script for commands and options, and a hook that asks `luciactl` for node names.

use std::time::Duration;

use clap::{ArgMatches, Args, Command, FromArgMatches as _};
use clap_complete::Shell;
use lucia_proto::base::names::Hostname;

use crate::client::Client;
use crate::context::{self, Context, ContextArgs};
use crate::output::write_stdout;
use crate::problem::Failure;
use crate::select::hostnames;
use crate::session::Invocation;

/// The arguments that take a node.
const NODE_ARGUMENTS: [&str; 3] = ["node", "nodes", "replaces"];
/// Stands in for the word at the cursor.
const CURSOR: &str = "<cursor>";
const SOCKET_WAIT_MAX: Duration = Duration::from_secs(1);

/// The start of the function that clap generates for bash and zsh.
const FUNCTION: &str = "_luciactl() {\n";
/// Splits the line itself, because bash's own words end at each `=`. The bash of macOS has no `mapfile`.
const BASH: &str = r#"    local -a typed nodes
    read -ra typed <<<"${COMP_LINE:0:COMP_POINT}"
    [[ ${COMP_LINE:0:COMP_POINT} != *' ' ]] || typed+=('')
    IFS=$'\n' read -rd '' -a nodes < <("$1" completions bash -- "${typed[@]}" 2>/dev/null) || true
    if ((${#nodes[@]})); then
        COMPREPLY=("${nodes[@]#*=}")
        return 0
    fi
"#;
const ZSH: &str = r#"    local nodes="$("${words[1]}" completions zsh -- "${(@)words[1,CURRENT-1]}" "$PREFIX" 2>/dev/null)"
    [[ -n $nodes ]] && compadd -Q -- "${(@f)nodes}" && return 0
"#;
const FISH: &str = r#"function __luciactl_nodes
    set -l word (commandline -ct)
    luciactl completions fish -- (commandline -opc) "$word" 2>/dev/null | string replace -r '^.*=' '' | string match -r '.+'
end
complete -c luciactl -n '__luciactl_nodes >/dev/null' -f -a '(__luciactl_nodes)'
complete -c luciactl -n '__luciactl_nodes >/dev/null' -l node -l nodes -l replaces -x -a '(__luciactl_nodes)'
"#;

/// Print a shell's completion script.
///
/// In bash, zsh and fish it also completes node names, as of the last command that listed the nodes.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl completions bash > /usr/share/bash-completion/completions/luciactl")]
pub(crate) struct Completions {
    /// The shell.
    shell: Shell,
    /// Print the node names that complete this command line.
    #[arg(last = true, hide = true)]
    line: Vec<String>,
}

pub(super) async fn print_completions(invocation: &Invocation, args: Completions) -> Result<(), Failure> {
    let text = match args.line.split_last() {
        Some((word, before)) => node_name_completions(invocation, before, word).await.unwrap_or_default(),
        None => completion_script(invocation, args.shell),
    };
    Ok(write_stdout(text.as_bytes())?)
}

fn completion_script(invocation: &Invocation, shell: Shell) -> String {
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut invocation.command.clone(), "luciactl", &mut text);
    let text = String::from_utf8_lossy(&text).into_owned();
    match shell {
        Shell::Bash => text.replacen(FUNCTION, &[FUNCTION, BASH].concat(), 1),
        Shell::Zsh => text.replacen(FUNCTION, &[FUNCTION, ZSH].concat(), 1),
        Shell::Fish => text + FISH,
        _ => text,
    }
}

/// Returns one line per completion of `word`, if a node is expected there.
async fn node_name_completions(invocation: &Invocation, preceding_words: &[String], word: &str) -> Option<String> {
    let (head, start) = word.split_at_checked(word.rfind([',', '=']).map_or(0, |at| at + 1))?;
    let line = preceding_words.iter().cloned().chain([format!("{head}{CURSOR}")]);
    let matches = invocation.command.clone().ignore_errors(true).try_get_matches_from(line).ok()?;
    expects_node_argument(&invocation.command, &matches).then_some(())?;
    let names = node_names(&ContextArgs::from_arg_matches(&matches).ok()?).await?;
    let names = names.iter().filter(|name| name.as_str().starts_with(start));
    Some(names.flat_map(|name| [head, name.as_str(), "\n"]).collect())
}

fn expects_node_argument(command: &Command, matches: &ArgMatches) -> bool {
    if let Some((name, matches)) = matches.subcommand() {
        return command.find_subcommand(name).is_some_and(|command| expects_node_argument(command, matches));
    }
    let values = |id: &str| matches.try_get_raw(id).ok().flatten().into_iter().flatten();
    let has_cursor = |id: &str| values(id).any(|value| value.to_string_lossy().ends_with(CURSOR));
    // Where a command, a script's file or a unit may stand as well, leave it to the shell.
    let ends_in_other = ["exec", "logs", "services"].contains(&command.get_name());
    let is_past_nodes = || {
        values("nodes").chain(values("node")).chain(values("label")).count() > 1
            || values("all").any(|all| all == "true")
    };
    if has_cursor("nodes") && (command.has_subcommands() || (ends_in_other && is_past_nodes())) {
        return false;
    }
    NODE_ARGUMENTS.into_iter().any(has_cursor)
}

async fn node_names(context_args: &ContextArgs) -> Option<Vec<Hostname>> {
    match context::resolve_context(context_args).ok()?.1 {
        Context::Owner(owner) => Some(hostnames::read_cache(&owner.key)),
        // The local socket needs no cache.
        Context::Socket(socket) => {
            let view = tokio::time::timeout(SOCKET_WAIT_MAX, Client::Socket(socket).fetch_nodes()).await.ok()?.ok()?;
            Some(view.nodes.into_iter().map(|node| node.hostname).collect())
        }
    }
}
