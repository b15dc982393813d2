//! `ssh-key`: sets the complete list of an account's SSH keys.

use serde::{Deserialize, Serialize};

use crate::base::bounded::{KeyLabel, OutOfBounds, ensure};
use crate::base::ids::NodeId;
use crate::base::json;
use crate::base::limits::{JSON_DEPTH_MAX, ORDER_BODY_MAX, SSH_KEYS_PER_ACCOUNT_MAX};
use crate::base::names::AccountName;
use crate::base::text::{escape, is_printable, pluralize};
use crate::orders::body::{Actor, Flow, OrderBody, quote_lines};
use crate::orders::ssh_key::{BadSshKey, SshKey};

/// Keys named in a summary; the rest are only counted.
const KEYS_NAMED: usize = 3;
/// Characters of a key's label shown in a summary.
const LABEL_CHARS: usize = 20;

/// Body of `ssh-key`: all keys of one account as of this revision. An empty list revokes all its keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct SshKeys {
    /// The account, which is also the order's subject.
    pub account: AccountName,
    /// At most 10, without duplicates.
    pub keys: Vec<LabelledKey>,
}

/// An SSH key and its label.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct LabelledKey {
    /// Its label.
    pub label: KeyLabel,
    /// Key type and base64, in canonical form.
    pub key: PlainSshKey,
}

/// An SSH key without a comment, which would be signed and then dropped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct PlainSshKey(SshKey);

impl PlainSshKey {
    /// The key.
    #[must_use]
    pub const fn key(&self) -> &SshKey {
        &self.0
    }
}

impl From<SshKey> for PlainSshKey {
    fn from(key: SshKey) -> Self {
        Self(key)
    }
}

impl TryFrom<String> for PlainSshKey {
    type Error = BadPlainSshKey;
    fn try_from(text: String) -> Result<Self, BadPlainSshKey> {
        let key: SshKey = text.parse().map_err(|_| BadPlainSshKey)?;
        if key.to_string() == text { Ok(Self(key)) } else { Err(BadPlainSshKey) }
    }
}

/// The text is not a bare SSH key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an SSH key of a supported type, without options or a comment")]
pub struct BadPlainSshKey;

impl OrderBody for SshKeys {
    const TITLE: &'static str = "Set an account's SSH keys";
    const FLOW: Flow = Flow::State;
    const ACTORS: &'static [Actor] = &[Actor::Node];

    fn check_head(&self, _: &[NodeId], subject: Option<&str>) -> Result<(), OutOfBounds> {
        let subject = subject.ok_or(OutOfBounds { field: "subject", rule: "must be the account" })?;
        ensure(subject == self.account.as_str(), "account", "must match the order's subject")?;
        ensure(self.keys.len() <= SSH_KEYS_PER_ACCOUNT_MAX, "keys", "at most 10")?;
        let once = |at: usize, key: &LabelledKey| self.keys.iter().skip(at + 1).all(|o| o.key != key.key);
        ensure(self.keys.iter().enumerate().all(|(at, key)| once(at, key)), "keys", "no duplicates")
    }

    fn describe(&self, lines: &mut Vec<String>) {
        if self.keys.is_empty() {
            return lines.push(format!("Removes all SSH keys from account {}", self.account));
        }
        let count = pluralize(u64::try_from(self.keys.len()).unwrap_or(u64::MAX), "SSH key");
        lines.push(format!("Allows {count} to log in as {}, and no others:", self.account));
        for LabelledKey { label, key } in &self.keys {
            lines.push(format!("  {} {}", key.key().fingerprint(), escape(label.as_str())));
            lines.extend(quote_lines(&key.key().to_string()));
        }
    }

    fn summary(&self, before: Option<&Self>) -> String {
        format!("{}: {}", self.account, summarize_changes(self, before))
    }

    fn initial_state(&self) -> Option<Self> {
        Some(Self { account: self.account.clone(), keys: Vec::new() })
    }

    fn has_unprintable_text(&self) -> bool {
        self.keys.iter().any(|key| !is_printable(key.label.as_str()))
    }

    #[cfg(any(test, feature = "test-support"))]
    fn sample(_: &crate::orders::body::OrderSample) -> Self {
        use crate::orders::body::OrderSample;
        let key: SshKey =
            OrderSample::text("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f");
        Self {
            account: OrderSample::text("alice"),
            keys: vec![LabelledKey { label: OrderSample::text("laptop"), key: key.into() }],
        }
    }
}

impl SshKeys {
    /// Returns the error for the first invalid key in an unparsable body, or `None` if the problem is elsewhere. Never
    /// quotes the body.
    #[must_use]
    pub fn first_key_error(body_json: &str) -> Option<BadSshKey> {
        #[derive(Deserialize)]
        struct RawKeys {
            keys: Vec<RawKey>,
        }
        #[derive(Deserialize)]
        struct RawKey {
            key: String,
        }
        let read: RawKeys = json::from_str(body_json, ORDER_BODY_MAX, JSON_DEPTH_MAX).ok()?;
        read.keys.iter().find_map(|key| key.key.parse::<SshKey>().err())
    }
}

/// Summarizes the added and removed keys, or lists the keys if the previous set is unknown.
fn summarize_changes(body: &SshKeys, before: Option<&SshKeys>) -> String {
    let mut named: Vec<String> = match before {
        Some(before) => {
            let of = |sign: char, keys: &[LabelledKey], others: &[LabelledKey]| -> Vec<String> {
                let other = keys.iter().filter(|key| !others.contains(key));
                other.map(|key| format!("{sign}{}", short_label(&key.label))).collect()
            };
            [of('+', &body.keys, &before.keys), of('-', &before.keys, &body.keys)].concat()
        }
        None => body.keys.iter().map(|key| short_label(&key.label)).collect(),
    };
    let more = named.len().saturating_sub(KEYS_NAMED);
    named.truncate(KEYS_NAMED);
    match (named.is_empty(), more, before) {
        (true, _, Some(_)) => "the same keys".to_owned(),
        (true, _, None) => "no keys".to_owned(),
        (false, 0, _) => named.join(", "),
        (false, more, _) => format!("{} and {more} more", named.join(", ")),
    }
}

/// Truncates a label, and quotes it if it could be mistaken for several.
fn short_label(label: &KeyLabel) -> String {
    let is_long = label.as_str().chars().count() > LABEL_CHARS;
    let length = if is_long { LABEL_CHARS - 1 } else { LABEL_CHARS };
    let mut text: String = label.as_str().chars().take(length).collect();
    let is_plain = text.chars().all(|c| c.is_alphanumeric() || matches!(c, '.' | '_' | '@' | '-'));
    if is_long {
        text.push('…');
    }
    if is_plain { text } else { format!("\"{}\"", escape(&text).replace('"', "'")) }
}
