//! Reads the settings in sshd's files (sshd_config(5)). They tell when to ask sshd, and what it would do without the drop-in,
//! which it cannot be asked.

use std::path::{Path, PathBuf};

use super::sshd::{NAME, custom_keys_file};
use crate::host::read;
use crate::host::root::Root;
use crate::systemd::program::SSHD_CONFIG;

const INCLUDE_DEPTH_MAX: u8 = 8;
const FILE_MAX: u64 = 1 << 20;

/// Returns every setting in lower case.
pub(crate) fn read_all(root: &Root) -> Vec<String> {
    read_settings(root, Path::new(SSHD_CONFIG), "", 0)
}

/// Returns whether root has chosen key locations that the drop-in would override.
pub(crate) fn has_custom_keys_file(root: &Root) -> bool {
    let settings = read_settings(root, Path::new(SSHD_CONFIG), NAME, 0);
    global_keys_file(&settings).is_some_and(|line| custom_keys_file(line).is_some())
}

/// Returns the `AuthorizedKeysFile` line that applies outside `Match` blocks.
pub(crate) fn global_keys_file(settings: &[String]) -> Option<&str> {
    let mut is_global = true;
    settings.iter().map(String::as_str).find(|line| {
        if keyword(line) == "match" {
            is_global = words(line).eq(["match", "all"]);
        }
        is_global && keyword(line) == "authorizedkeysfile"
    })
}

/// Returns the settings of a file in lower case, with those of the files that it includes in their place.
fn read_settings(root: &Root, path: &Path, skipped: &str, depth: u8) -> Vec<String> {
    let text = read::text(&root.join(&path.to_string_lossy()), FILE_MAX).unwrap_or_default();
    let (mut settings, mut block) = (Vec::new(), "match all".to_owned());
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let setting = words(&line.to_ascii_lowercase().replace('"', "")).collect::<Vec<_>>().join(" ");
        if keyword(&setting) == "include" && depth < INCLUDE_DEPTH_MAX {
            let rest = line.get("include".len()..).unwrap_or_default().trim_start_matches([' ', '\t', '=']);
            for included in
                shlex::split(rest).unwrap_or_default().iter().flat_map(|pattern| included_files(root, pattern, skipped))
            {
                settings.extend(read_settings(root, &included, skipped, depth + 1));
                // A `Match` block ends with its file.
                settings.push(block.clone());
            }
        } else {
            if keyword(&setting) == "match" {
                block.clone_from(&setting);
            }
            settings.push(setting);
        }
    }
    settings
}

fn included_files(root: &Root, pattern: &str, skipped: &str) -> Vec<PathBuf> {
    let pattern = Path::new("/etc/ssh")
        .join(pattern.replace("[:digit:]", "0-9").replace("[:alpha:]", "a-zA-Z").replace("[:alnum:]", "0-9a-zA-Z"));
    let base = glob::Pattern::escape(root.path().to_string_lossy().trim_end_matches('/'));
    let options = glob::MatchOptions { require_literal_leading_dot: true, ..glob::MatchOptions::new() };
    let found = glob::glob_with(&format!("{base}{}", pattern.display()), options).into_iter().flatten().flatten();
    found
        .filter(|file| !file.ends_with(skipped) || skipped.is_empty())
        .filter_map(|file| Some(Path::new("/").join(file.strip_prefix(root.path()).ok()?)))
        .collect()
}

pub(crate) fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split([' ', '\t', '=']).filter(|word| !word.is_empty()).take_while(|word| !word.starts_with('#'))
}

pub(crate) fn keyword(line: &str) -> &str {
    words(line).next().unwrap_or_default()
}

/// Matches a pattern of ssh_config(5), in which `*` stands for any characters and `?` for one.
pub(crate) fn matches_pattern(pattern: &str, text: &str) -> bool {
    // The ends of all prefixes of `text` that the pattern has matched so far, in rising order.
    let (text, mut ends) = (text.as_bytes(), vec![0]);
    for wanted in pattern.bytes() {
        ends = match (wanted, ends.first()) {
            (b'*', Some(first)) => (*first..=text.len()).collect(),
            _ => {
                let matches = |end: &usize| text.get(*end).is_some_and(|found| wanted == b'?' || wanted == *found);
                ends.into_iter().filter(matches).map(|end| end + 1).collect()
            }
        };
    }
    ends.contains(&text.len())
}

#[cfg(test)]
mod tests {
    use super::super::sshd::DROP_IN;
    use super::*;
    use crate::host::scratch::Scratch;

    #[test]
    fn only_roots_own_global_locations_are_custom() {
        let scratch = Scratch::new();
        scratch.put("etc/ssh/sshd_config.d/10-lucia.conf", DROP_IN);
        scratch.put("etc/ssh/site/a/50-x.conf", "AuthorizedKeysFile none");
        for (file, text, is_custom) in [
            ("sshd_config", "AuthorizedKeysFile none", true),
            ("sshd_config", "authorizedkeysfile=\"/etc/ssh/keys/%u\"\r", true),
            ("sshd_config.d/50-own.conf", "AuthorizedKeysFile .ssh/authorized_keys", true),
            ("sshd_config", "AuthorizedKeysFile\t.ssh/authorized_keys  .ssh/authorized_keys2", false),
            ("sshd_config", "AuthorizedKeysFile .ssh/authorized_keys .ssh/authorized_keys2 # default", false),
            ("sshd_config", "Include /etc/ssh/site/*/[0-9]*.conf", true),
            ("sshd_config", "Include \"no such\" \"site/a/[[:digit:]]*\" # own", true),
            ("sshd_config", "Include site/a/[a-z]*.conf", false),
            ("sshd_config", "#AuthorizedKeysFile none", false),
            ("sshd_config", "Match User git\n  AuthorizedKeysFile none", false),
        ] {
            let own = |name| if name == file { text } else { "" };
            scratch.put(
                "etc/ssh/sshd_config",
                &format!("Include /etc/ssh/sshd_config.d/*.conf\n{}\n", own("sshd_config")),
            );
            scratch.put("etc/ssh/sshd_config.d/50-own.conf", own("sshd_config.d/50-own.conf"));
            assert_eq!(has_custom_keys_file(&scratch.root()), is_custom, "{text}");
        }
    }
}
