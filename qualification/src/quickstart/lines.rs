//! The lines that a document says to type, and what is answered.

use std::{fs, io};

use crate::demo::timeline::Actor;
use crate::workspace;

pub(super) const OWNER: &str = "alice";
/// The passphrase of the owner's key.
pub const PASSPHRASE: &str = "correct horse battery";
pub(super) const CONFIRM_PROMPT: &str = "Type yes to ";

/// Each line of a document's first block, and where the comment above it says to type it.
pub fn first_block(document: &str) -> io::Result<Vec<(Actor, String)>> {
    let text = fs::read_to_string(workspace().join(document))?;
    let (mut lines, mut place) = (Vec::new(), None);
    for line in text.split("```").nth(1).unwrap_or_default().lines().skip(1).filter(|line| !line.is_empty()) {
        if line.starts_with('#') {
            let places =
                [("site's host", Actor::Operator), ("your computer", Actor::Person), ("each server", Actor::Node)];
            place = places.into_iter().find(|(words, _)| line.contains(words)).map(|(_, who)| who).or(place);
        } else {
            lines.push((
                place.ok_or_else(|| io::Error::other(format!("{document} names no machine for: {line}")))?,
                line.to_owned(),
            ));
        }
    }
    Ok(lines)
}

/// A command's screen; of apt, only the command.
pub(crate) fn abridged(screen: &str) -> &str {
    let is_apt =
        |line: &&str| ["apt ", "sh "].iter().any(|name| line.replace("sudo ", "").starts_with(&format!("$ {name}")));
    screen.lines().next().filter(is_apt).unwrap_or(screen)
}
