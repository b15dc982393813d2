//! Mutes: times in which some or all new alerts about a node are not sent.

use lucia_proto::base::bounded::{Label, Text};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::escape;
use lucia_proto::base::time::UnixTime;
use lucia_proto::checked_text;
use lucia_proto::pki::key::VerificationCode;
use serde::{Deserialize, Serialize};

use crate::api::labels::is_valid_name;

/// How many of a node's alerts can be muted one by one.
pub const MUTED_ALERTS_MAX: usize = 16;
/// Those, an owner's mute of the whole node, and that of a reboot.
pub const NODE_MUTES_MAX: usize = MUTED_ALERTS_MAX + 2;

checked_text! {
    /// A node's alerts of one name, or with `NAME:SUBJECT` one of them.
    AlertSelector, BadAlertSelector, "an alert's name with an optional subject, such as disk-full or disk-full:/srv",
    |text| match text.split_once(':') {
        Some((name, subject)) => is_valid_name(name, 32) && subject.parse::<Text<1, 128>>().is_ok(),
        None => is_valid_name(text, 32),
    }
}

impl AlertSelector {
    /// Returns the alert's name, and the subject if it has one.
    #[must_use]
    pub fn name_and_subject(&self) -> (&str, Option<&str>) {
        self.0.split_once(':').map_or((&self.0, None), |(name, subject)| (name, Some(subject)))
    }

    /// Returns whether it covers the alert with this name and subject.
    #[must_use]
    pub fn matches(&self, name: &str, subject: Option<&str>) -> bool {
        let (own_name, own) = self.name_and_subject();
        // As elsewhere, a service needs no suffix, and a directory may end with a slash.
        let is_meant = |own: &str, subject: &str| {
            subject == own || subject.strip_suffix(".service") == Some(own) || own.strip_suffix('/') == Some(subject)
        };
        // A check alerts under either name, as its state changes.
        let is_named = own_name == name || (own_name, name) == ("check-failed", "check-warning");
        is_named && own.is_none_or(|own| subject.is_some_and(|subject| is_meant(own, subject)))
    }
}

/// One mute of a node.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct Mute {
    /// The node.
    pub node_id: NodeId,
    /// Its name.
    pub hostname: Hostname,
    /// The alerts that it covers; absent for all.
    pub only: Option<AlertSelector>,
    /// When the mute expires.
    pub until: UnixTime,
    /// Who muted it.
    pub muted_by: Label,
    /// Present if this order is rebooting the node. The mute ends with its job.
    pub order: Option<VerificationCode>,
}

impl Mute {
    /// Says which alerts it covers. Safe to display.
    #[must_use]
    pub fn describe_alerts(&self) -> String {
        self.only.as_ref().map_or_else(|| "all alerts".to_owned(), |only| escape(only.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::alerts::kinds::AlertKind;

    #[test]
    fn subject_matches_as_people_type_it() {
        for (selector, subject, expected) in [
            ("a", Some("x"), true),
            ("a:x", None, false),
            ("b:x", Some("x"), false),
            ("a:x", Some("x.service"), true),
            ("a:x", Some("x.timer"), false),
            ("a:/srv/", Some("/srv"), true),
            ("a:/", Some("/"), true),
            ("a:/srv", Some("/srv/data"), false),
        ] {
            assert_eq!(
                selector.parse::<AlertSelector>().unwrap().matches("a", subject),
                expected,
                "{selector} {subject:?}"
            );
        }
        let covers = |muted: AlertKind, other: AlertKind| {
            format!("{muted}:shop").parse::<AlertSelector>().unwrap().matches(other.name().as_str(), Some("shop"))
        };
        assert!(covers(AlertKind::CheckFailed, AlertKind::CheckWarning));
        assert!(!covers(AlertKind::CheckWarning, AlertKind::CheckFailed));
    }
}
