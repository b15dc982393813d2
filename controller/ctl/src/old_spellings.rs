//! Translates the command lines of version 0.3 before they are parsed, so that help, man pages and completions know only
//! the current spellings.

use std::ffi::{OsStr, OsString};

use clap::Command;

/// Each former command, and the words that replace it.
const MOVED: [(&str, &str); 27] = [
    ("context", "account context"),
    ("logout", "account logout"),
    ("owners", "account owners"),
    ("passkey", "account passkey"),
    ("session", "account session"),
    ("token", "account token"),
    ("whoami", "account whoami"),
    ("onboarding", "machines"),
    ("admit", "machines sign-approval"),
    ("approve", "machines approve"),
    ("dismiss", "machines dismiss"),
    ("reject", "machines reject"),
    ("restore", "machines restore"),
    ("window", "machines"),
    ("clone", "nodes clone"),
    ("events", "nodes events"),
    ("history", "nodes history"),
    ("label", "nodes label"),
    ("release-lapse", "nodes release-lapse"),
    ("remove", "nodes remove"),
    ("rename", "nodes rename"),
    ("node", "nodes show"),
    ("drafts", "orders"),
    ("drop", "orders drop"),
    ("result", "orders result"),
    ("script", "orders script"),
    ("stop", "orders stop"),
];

/// Returns the line in current spellings. Its first word is the program.
pub(crate) fn to_current_spelling(command: &Command, mut argv: Vec<OsString>) -> Vec<OsString> {
    let mut words = positional_words(command, &argv).into_iter().skip_while(|(_, word)| word == "help");
    let Some((position, first)) = words.next() else { return argv };
    let (second_position, second) = words.next().unwrap_or_default();
    if first == "keys" && second == "add" {
        rewrite_key_label_option(&mut argv);
    }
    if first == "machines" && second == "window" {
        argv.remove(second_position);
    }
    let Some(&(_, mut current)) = MOVED.iter().find(|(old, _)| *old == first) else { return argv };
    let mut rest = argv.split_off(position);
    if first == "onboarding" && rest.iter().any(|word| word == "--approve") {
        rest.retain(|word| word != "--approve");
        current = "machines approve";
    }
    argv.extend(current.split(' ').map(OsString::from).chain(rest.into_iter().skip(1)));
    argv
}

/// Returns the words that are neither options nor the values of global options, with their positions.
fn positional_words(command: &Command, argv: &[OsString]) -> Vec<(usize, String)> {
    let takes_value = |word: &str| {
        command.get_arguments().filter(|option| option.get_action().takes_values()).any(|option| {
            option.get_long().is_some_and(|long| word == format!("--{long}"))
                || option.get_short().is_some_and(|short| word == format!("-{short}"))
        })
    };
    let mut words = argv.iter().map(|word| word.to_string_lossy()).enumerate().skip(1);
    let mut found = Vec::new();
    while let Some((position, word)) = words.next() {
        if takes_value(&word) {
            words.next();
        } else if !word.starts_with('-') {
            found.push((position, word.into_owned()));
        }
    }
    found
}

/// In `keys add`, a `--label` without `=` names the key.
fn rewrite_key_label_option(argv: &mut [OsString]) {
    let is_name = |value: &str| !value.contains('=');
    // Beside a label in the current spelling it is a typo, and ignoring it would choose more nodes.
    let line = argv.join(OsStr::new(" ")).to_string_lossy().replace("--label=", "--label ");
    if line.split("--label ").skip(1).filter_map(|rest| rest.split(' ').next()).any(|value| !is_name(value)) {
        return;
    }
    let mut words = argv.iter_mut().take_while(|word| *word != "--").peekable();
    while let Some(word) = words.next() {
        let Some(text) = word.to_str() else { continue };
        if text == "--label" && words.peek().is_some_and(|value| is_name(&value.to_string_lossy())) {
            *word = "--name".into();
        } else if let Some(name) = text.strip_prefix("--label=").filter(|value| is_name(value)) {
            *word = format!("--name={name}").into();
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::{Args, command};

    /// One line each: the old spelling, then the current one.
    const SPELLINGS: &str = "\
onboarding => machines
onboarding --minutes 5 --approve => machines approve --minutes 5
window open => machines open
machines window open --minutes 5 => machines open --minutes 5
--context window machines window close => machines close --context window
approve CODE --hostname approve --disk d --erase ERASE => machines approve CODE --hostname approve --disk d --erase ERASE
admit CODE => machines sign-approval CODE
reject CODE => machines reject CODE
dismiss CODE => machines dismiss CODE
restore CODE => machines restore CODE
node web-1 --watch => nodes show web-1 --watch
node remove => nodes show remove
--context node -o wide node node => nodes show node --context node -o wide
--output=json --socket remove nodes => nodes -o json --socket remove
history web-1 => nodes history web-1
events --follow => nodes events --follow
label label a=b => nodes label label a=b
rename show node => nodes rename show node
remove web-1 => nodes remove web-1
release-lapse web-1 => nodes release-lapse web-1
clone split web-1 => nodes clone split web-1
drafts => orders
result CODE --wait => orders result CODE --wait
stop CODE --node stop => orders stop CODE --node stop
drop CODE => orders drop CODE
script show script => orders script show script
whoami => account whoami
logout => account logout
context use context => account context use context
owners => account owners
passkey orders - => account passkey orders -
session list => account session list
token list => account token list
keys add bob k --label desk --nodes a,b => keys add bob k --name desk --node a,b
keys add bob k --label=desk --node-label a=b => keys add bob k --name desk --node-label a=b
keys remove bob desk --nodes a => keys remove bob desk --node a";

    #[test]
    fn every_old_spelling_means_its_current_one() {
        let words = |line: &str| {
            format!("luciactl {line}")
                .replace("CODE", "1a2b-3c4d-5e6f")
                .split(' ')
                .map(OsString::from)
                .collect::<Vec<_>>()
        };
        let parse = |line| format!("{:?}", Args::try_parse_from(line).unwrap());
        for (old, current) in SPELLINGS.lines().map(|line| line.split_once(" => ").unwrap()) {
            assert_eq!(parse(to_current_spelling(&command(), words(old))), parse(words(current)), "{old}");
            assert_eq!(to_current_spelling(&command(), words(current)), words(current));
        }
        for (old, _) in MOVED {
            assert!(SPELLINGS.lines().any(|line| line.split(' ').next() == Some(old)), "{old}");
        }
        assert_eq!(to_current_spelling(&command(), words("help drop")), words("help orders drop"));
        for typo in ["keys add bob k --label a=b --label prod", "keys add bob k --label=prod --label=a=b"] {
            assert!(Args::try_parse_from(to_current_spelling(&command(), words(typo))).is_err(), "{typo}");
        }
    }
}
