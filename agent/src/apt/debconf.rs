//! The questions that debconf answered by itself during an installation.

use std::collections::BTreeSet;

use crate::host::root::Root;

/// Returns the questions that have an answer although they were never shown. Passwords are in another file.
#[must_use]
pub fn unseen_answers(root: &Root) -> BTreeSet<String> {
    let database = std::fs::read(root.join("var/cache/debconf/config.dat")).unwrap_or_default();
    let unseen = |entry: &str| {
        let field = |name| entry.lines().find_map(|line| line.strip_prefix(name));
        let is_seen = field("Flags: ").is_some_and(|flags| flags.split(", ").any(|flag| flag == "seen"));
        field("Name: ").filter(|_| field("Value:").is_some() && !is_seen).map(str::to_owned)
    };
    String::from_utf8_lossy(&database).split("\n\n").filter_map(unseen).collect()
}
