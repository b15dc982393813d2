//! What a heartbeat says about the agent's package and its last update, whether by an order or by apt.

use serde::{Deserialize, Serialize};

use crate::base::extensions::Extensions;
use crate::base::time::UnixTime;
use crate::pki::manifest::ReleaseVersion;

use super::heartbeat::Message;

/// The member of a heartbeat's `extensions` that holds the version of the installed package, if there is one.
pub const PACKAGE_VERSION: &str = "package.version";
/// Holds the stage, the time in Unix seconds and the version, separated by spaces.
const UPDATE: &str = "agent.update";
const DESCRIPTION: &str = "agent.update.text";

/// The stage of an agent update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display, strum::EnumString)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum UpdateStage {
    /// The new release runs, and has yet to prove that it works.
    Trial,
    /// The new release stays.
    Confirmed,
    /// The former release runs again.
    RolledBack,
}

/// A node's last update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastUpdate {
    /// Its stage.
    pub stage: UpdateStage,
    /// When it reached that stage. The node converts this to the controller's clock.
    pub at: UnixTime,
    /// The new version.
    pub version: ReleaseVersion,
    /// One sentence, such as "0.4.1 was rolled back to 0.4.0 after 41 s: it exited with code 101 three times".
    pub description: Message,
}

impl LastUpdate {
    /// Adds it to a heartbeat's `extensions`.
    #[must_use]
    pub fn add_to(&self, extensions: Extensions) -> Extensions {
        let description: String = self.description.as_str().chars().take(256).collect();
        extensions
            .with(UPDATE, &format!("{} {} {}", self.stage, self.at.secs(), self.version))
            .with(DESCRIPTION, &description)
    }

    /// Reads it from a heartbeat's `extensions`.
    #[must_use]
    pub fn from_extensions(extensions: &Extensions) -> Option<Self> {
        let mut words = extensions.get(UPDATE)?.split(' ');
        Some(Self {
            stage: words.next()?.parse().ok()?,
            at: UnixTime::from_secs(words.next()?.parse().ok()?),
            version: words.next()?.parse().ok()?,
            description: extensions.get(DESCRIPTION)?.parse().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_update_survives_a_heartbeat_and_nonsense_is_ignored() {
        let update = |stage, description: &str| LastUpdate {
            stage,
            at: UnixTime::from_secs(1_800_000_000),
            version: "0.4.1".parse().unwrap(),
            description: description.parse().unwrap(),
        };
        let sent = |update: LastUpdate| LastUpdate::from_extensions(&update.add_to(Extensions::default()));
        for stage in [UpdateStage::Trial, UpdateStage::Confirmed, UpdateStage::RolledBack] {
            assert_eq!(sent(update(stage, "why")), Some(update(stage, "why")));
            assert_eq!(sent(update(stage, &"x".repeat(300))), Some(update(stage, &"x".repeat(256))));
        }
        let read =
            |text| LastUpdate::from_extensions(&Extensions::default().with(UPDATE, text).with(DESCRIPTION, "why"));
        assert_eq!(read("rolled-back 1800000000 0.4.1"), Some(update(UpdateStage::RolledBack, "why")));
        assert_eq!(["later 1 0.4.1", "trial -1 0.4.1", "trial 1", "trial 1 x"].map(read), [None, None, None, None]);
    }
}
