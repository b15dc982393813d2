//! `ssh-key`: grants one SSH key to one account, or revokes one.

use serde::{Deserialize, Serialize};

use crate::base::bounded::{KeyLabel, OutOfBounds, ensure};
use crate::base::ids::NodeId;
use crate::base::json;
use crate::base::limits::{JSON_DEPTH_MAX, ORDER_BODY_MAX, SSH_KEYS_PER_SET_MAX};
use crate::base::names::AccountName;
use crate::base::order_kind::OrderKind;
use crate::base::text::{escape, is_printable, pluralize};
use crate::base::time::UnixTime;
use crate::orders::body::{Actor, Flow, MisleadingText, OrderBody, quote_lines};
use crate::orders::ssh_key::{BadSshKey, SshFingerprint, SshKey};
use crate::orders::state::{StateAction, StateChange, StateSubject, SubjectPart};

/// Body of `ssh-key`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "SshKeyOrderWire", into = "SshKeyOrderWire")]
pub enum SshKeyOrder {
    /// `{"grant":{...}}`.
    Grant(GrantKey),
    /// `{"revoke":{...}}`.
    Revoke(RevokeKey),
    /// `{"account":...,"keys":[...]}`, which only stored orders have.
    WholeSet(KeySet),
}

/// Lets one key log in to one account.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct GrantKey {
    /// The account.
    pub account: AccountName,
    /// The owner's name for the key.
    pub label: KeyLabel,
    /// Key type and base64, in canonical form.
    pub key: PlainSshKey,
    /// The first second at which the key no longer works.
    pub expires_at: Option<UnixTime>,
}

/// Ends every earlier grant of one key.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct RevokeKey {
    /// The account; absent for all accounts.
    pub account: Option<AccountName>,
    /// The key.
    pub fingerprint: SshFingerprint,
    /// Whether it also applies to nodes that the order does not name, so that an incomplete list spares none.
    pub whole_fleet: bool,
}

/// All keys of one account as of a revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySet {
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

#[serde_with::skip_serializing_none]
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SshKeyOrderWire {
    grant: Option<GrantKey>,
    revoke: Option<RevokeKey>,
    account: Option<AccountName>,
    keys: Option<Vec<LabelledKey>>,
}

impl TryFrom<SshKeyOrderWire> for SshKeyOrder {
    type Error = OutOfBounds;

    fn try_from(wire: SshKeyOrderWire) -> Result<Self, OutOfBounds> {
        match (wire.grant, wire.revoke, wire.account, wire.keys) {
            (Some(grant), None, None, None) => Ok(Self::Grant(grant)),
            (None, Some(revoke), None, None) => Ok(Self::Revoke(revoke)),
            (None, None, Some(account), Some(keys)) => Ok(Self::WholeSet(KeySet { account, keys })),
            _ => Err(OutOfBounds { field: "grant", rule: "exactly one of grant and revoke is required" }),
        }
    }
}

impl From<SshKeyOrder> for SshKeyOrderWire {
    fn from(order: SshKeyOrder) -> Self {
        match order {
            SshKeyOrder::Grant(grant) => Self { grant: Some(grant), ..Self::default() },
            SshKeyOrder::Revoke(revoke) => Self { revoke: Some(revoke), ..Self::default() },
            SshKeyOrder::WholeSet(set) => Self { account: Some(set.account), keys: Some(set.keys), ..Self::default() },
        }
    }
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

/// Returns the subject for a key on one account, or on all. Never `None` for valid names.
#[must_use]
pub fn ssh_key_subject(fingerprint: &str, account: Option<&str>) -> Option<StateSubject> {
    let scope = account.map(str::parse::<SubjectPart>).transpose().ok()?;
    Some(StateSubject { name: fingerprint.parse().ok()?, scope })
}

impl GrantKey {
    /// Returns what it sets.
    #[must_use]
    pub fn state_change(&self) -> Option<StateChange> {
        let subject = ssh_key_subject(&self.key.key().fingerprint(), Some(self.account.as_str()))?;
        Some(StateChange {
            subject,
            action: StateAction::Set { label: self.label.clone(), expires_at: self.expires_at },
        })
    }
}

impl RevokeKey {
    fn describe_accounts(&self) -> String {
        self.account.as_ref().map_or_else(|| "all accounts".to_owned(), |account| format!("account {account}"))
    }
}

impl OrderBody for SshKeyOrder {
    const TITLE: &'static str = "Grant or revoke an SSH key";
    const FLOW: Flow = Flow::State;
    const ACTORS: &'static [Actor] = &[Actor::Node];
    // An account that gets a key may have sudo.
    const GIVES_ROOT: bool = true;
    const PERMITTED_AS: Option<OrderKind> = Some(OrderKind::SshKey);

    fn check_head(&self, _: &[NodeId], subject: Option<&str>) -> Result<(), OutOfBounds> {
        let Self::WholeSet(KeySet { account, keys }) = self else {
            return ensure(subject.is_none() && self.state_change().is_some(), "subject", "only for a whole set");
        };
        let subject = subject.ok_or(OutOfBounds { field: "subject", rule: "must be the account" })?;
        ensure(subject == account.as_str(), "account", "must match the order's subject")?;
        ensure(keys.len() <= SSH_KEYS_PER_SET_MAX, "keys", "at most 10")?;
        let once = |at: usize, key: &LabelledKey| keys.iter().skip(at + 1).all(|other| other.key != key.key);
        ensure(keys.iter().enumerate().all(|(at, key)| once(at, key)), "keys", "no duplicates")
    }

    fn describe(&self, lines: &mut Vec<String>) {
        match self {
            Self::Grant(GrantKey { account, label, key, expires_at }) => {
                let end = expires_at.map_or_else(|| "it is revoked".to_owned(), |end| end.to_string());
                lines.push(format!("Allows this SSH key to log in as {account} until {end}:"));
                lines.push(format!("  {} {}", key.key().fingerprint(), escape(label.as_str())));
            }
            Self::Revoke(revoke) => {
                let nodes = if revoke.whole_fleet { ", on every node of the fleet" } else { "" };
                lines.push(format!("Revokes this SSH key from {}{nodes}:", revoke.describe_accounts()));
                lines.push(format!("  {}", revoke.fingerprint));
            }
            Self::WholeSet(KeySet { account, keys }) if keys.is_empty() => {
                lines.push(format!("Removes all SSH keys from account {account}"));
            }
            Self::WholeSet(KeySet { account, keys }) => {
                let count = pluralize(keys.len() as u64, "SSH key");
                lines.push(format!("Allows {count} to log in as {account}, and no others:"));
                for LabelledKey { label, key } in keys {
                    lines.push(format!("  {} {}", key.key().fingerprint(), escape(label.as_str())));
                    lines.extend(quote_lines(&key.key().to_string()));
                }
            }
        }
    }

    fn summary(&self) -> String {
        match self {
            Self::Grant(grant) => format!("{}: grant {}", grant.account, escape(grant.label.as_str())),
            Self::Revoke(RevokeKey { account, fingerprint, .. }) => {
                let account = account.as_ref().map_or("all accounts", AccountName::as_str);
                format!("{account}: revoke {:.15}…", fingerprint.as_str())
            }
            Self::WholeSet(set) => format!("{}: set of {}", set.account, pluralize(set.keys.len() as u64, "key")),
        }
    }

    fn state_change(&self) -> Option<StateChange> {
        match self {
            Self::Grant(grant) => grant.state_change(),
            Self::Revoke(RevokeKey { account, fingerprint, whole_fleet }) => Some(StateChange {
                subject: ssh_key_subject(fingerprint.as_str(), account.as_ref().map(AccountName::as_str))?,
                action: StateAction::Revoke { whole_fleet: *whole_fleet },
            }),
            Self::WholeSet(_) => None,
        }
    }

    fn is_revocation(&self) -> bool {
        match self {
            Self::Grant(_) => false,
            Self::Revoke(_) => true,
            Self::WholeSet(set) => set.keys.is_empty(),
        }
    }

    fn check_before_signing(&self) -> Result<(), MisleadingText> {
        let are_printable = self.grants().iter().all(|grant| is_printable(grant.label.as_str()));
        are_printable.then_some(()).ok_or(MisleadingText::UnprintableLabel)
    }

    #[cfg(any(test, feature = "test-support"))]
    fn sample(_: &crate::orders::body::OrderSample) -> Self {
        use crate::orders::body::OrderSample;
        let key: SshKey =
            OrderSample::text("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f");
        let (account, label) = (OrderSample::text("alice"), OrderSample::text("laptop"));
        Self::Grant(GrantKey { account, label, key: key.into(), expires_at: None })
    }
}

impl SshKeyOrder {
    /// Returns the keys that it grants: one, none, or those of a whole set.
    #[must_use]
    pub fn grants(&self) -> Vec<GrantKey> {
        match self {
            Self::Grant(grant) => vec![grant.clone()],
            Self::Revoke(_) => Vec::new(),
            Self::WholeSet(KeySet { account, keys }) => {
                let grant =
                    |LabelledKey { label, key }| GrantKey { account: account.clone(), label, key, expires_at: None };
                keys.iter().cloned().map(grant).collect()
            }
        }
    }

    /// Returns the error for the invalid key of an unparsable grant, or `None` if the problem is elsewhere. Never quotes
    /// the body.
    #[must_use]
    pub fn key_error(body_json: &str) -> Option<BadSshKey> {
        #[derive(Deserialize)]
        struct RawOrder {
            grant: RawGrant,
        }
        #[derive(Deserialize)]
        struct RawGrant {
            key: String,
        }
        let read: RawOrder = json::from_str(body_json, ORDER_BODY_MAX, JSON_DEPTH_MAX).ok()?;
        read.grant.key.parse::<SshKey>().err()
    }
}
