//! What owners see of machines that announced themselves, and the plain tokens that give such machines the fleet's trust.

use std::net::IpAddr;

use lucia_proto::base::bounded::{Label, Text};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::{Hostname, JoinTokenName};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::registration::MachineCa;
use lucia_proto::owners::owner::OwnerName;
use lucia_proto::pki::key::VerificationCode;
use serde::{Deserialize, Serialize};

/// The most announcements that wait for an owner. As many again may have the trust.
pub const WAITING_ANNOUNCEMENTS_MAX: usize = 1024;
/// The most announcements in all.
pub const ANNOUNCEMENTS_MAX: usize = 2 * WAITING_ANNOUNCEMENTS_MAX;
/// The most plain tokens.
pub const PLAIN_TOKENS_MAX: usize = 64;

/// A name or address that a machine reports about itself.
pub type AnnouncedText = Text<1, 255>;

/// A machine that announced itself at `POST /register`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct AnnouncementView {
    /// Its CA. Compute the SHA-256 from it, and compare that with the machine's console.
    #[serde(rename = "caCertPem")]
    pub ca: MachineCa,
    /// Its hostname, by its own account.
    pub name: AnnouncedText,
    /// The address of its API, by its own account.
    pub api_address: AnnouncedText,
    /// Where it called from.
    pub source: IpAddr,
    /// When it first announced itself.
    pub announced_at: UnixTime,
    /// The person or plain token that gave it the fleet's trust; absent until then.
    pub trusted_by: Option<Label>,
    /// The name under which an owner approved it as a node.
    pub hostname: Option<Hostname>,
    /// Whether another announced machine has the same name.
    pub is_name_shared: bool,
}

impl AnnouncementView {
    /// Returns the short form of its CA's SHA-256.
    #[must_use]
    pub fn code(&self) -> VerificationCode {
        self.ca.fingerprint().verification_code()
    }

    /// Returns the node name that it asks for, if its hostname makes a valid one.
    #[must_use]
    pub fn requested_name(&self) -> Option<Hostname> {
        first_label(&self.name).parse().ok()
    }

    /// Returns whether it waits for an owner. A plain token makes no node, so a Lucia machine still does.
    #[must_use]
    pub const fn needs_owner(&self) -> bool {
        self.trusted_by.is_none() || (self.ca.node_key().is_some() && self.hostname.is_none())
    }

    /// Returns its state, in a word.
    #[must_use]
    pub const fn state(&self) -> &'static str {
        match (self.needs_owner(), &self.hostname) {
            (true, _) => "Announced",
            (false, Some(_)) => "Approved",
            (false, None) => "Trusted",
        }
    }

    /// Returns what happens next, as a sentence without its capital and period.
    #[must_use]
    pub fn next_step(&self) -> String {
        let code = self.code();
        match (self.needs_owner(), &self.hostname) {
            (true, _) if self.is_name_shared || self.requested_name().is_none() => {
                let why =
                    if self.is_name_shared { "another machine has this name" } else { "this is not a valid name" };
                format!(
                    "{why}. Copy the CA's SHA-256 from its console, and run: luciactl machines approve {code} --hostname NAME"
                )
            }
            (true, _) => "copy the CA's SHA-256 from its console, and run: luciactl machines approve".to_owned(),
            (false, Some(name)) => {
                format!("it joins as {name} within 20 s. If not, run on it: lucia-node-contact status")
            }
            (false, None) => {
                format!(
                    "none. It has no Lucia agent, so it is not a node. To forget it: luciactl machines dismiss {code}"
                )
            }
        }
    }
}

/// Returns the part of a hostname that would name a node.
#[must_use]
pub fn first_label(name: &AnnouncedText) -> String {
    name.as_str().split('.').next().unwrap_or_default().to_ascii_lowercase()
}

/// Body of `ApproveAnnouncement`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct AnnouncementApproval {
    /// The node's name. Required if its CA names a node key, and absent otherwise.
    pub hostname: Option<Hostname>,
    /// The node that has this name now. It is removed when the machine joins.
    pub replaces: Option<NodeId>,
}

/// Body of `AddPlainToken`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct PlainTokenForm {
    /// Its name, which no other plain token has.
    pub name: JoinTokenName,
    /// The SHA-256 of its text.
    pub sha256: Digest,
    /// How many machines it gives the trust to, 1 to 1,000.
    pub uses: u32,
    /// How long it is valid, at most 365 days.
    pub lifetime_seconds: u64,
}

/// A plain token that has not expired.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct PlainTokenView {
    /// Its id in calls.
    pub code: VerificationCode,
    /// Its name.
    pub name: JoinTokenName,
    /// Who created it.
    pub owner: OwnerName,
    /// How many machines it may give the trust to.
    pub uses: u32,
    /// How many have used it.
    pub used: u32,
    /// The last second in which it is valid.
    pub expires_at: UnixTime,
}
