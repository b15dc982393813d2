//! `roster.json` and `rules.json`: the newest roster, a mark that identifies it, and its rules.

use lucia_proto::base::digest::Digest;
use lucia_proto::owners::roster::{self, RosterError, RulesText, SignedRoster, TakenRoster, VerifiedRoster};
use lucia_proto::pki::bundle::VerifiedBundle;
use serde::{Deserialize, Serialize};

use crate::host::state::{StateDir, StateError, StateFile};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct StoredRoster {
    /// Kept even when the roster itself is no longer trusted; [`roster::accept_unless_rollback`] decides whether it still counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mark: Option<TakenRoster>,
    /// Always true. After a rollback, version 0.4 cannot read the file without it.
    owned: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    roster: Option<SignedRoster>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredRules {
    rules: RulesText,
}

/// The node's current roster.
#[derive(Debug, Default)]
pub struct CurrentRoster {
    stored: StoredRoster,
    /// The roster, if a worker in the bundle signed it.
    verified: Option<VerifiedRoster>,
}

impl CurrentRoster {
    /// Loads the roster. If its file is missing or unreadable, the next roster replaces it.
    #[must_use]
    pub fn load(state: &StateDir) -> Self {
        let stored: StoredRoster = state.read_json_or_ignore(StateFile::Roster).unwrap_or_default();
        let rules = state.read_json_or_ignore(StateFile::Rules).map(|StoredRules { rules }| rules);
        let roster = stored.roster.map(|roster| roster.with_rules(rules));
        Self { stored: StoredRoster { roster, ..stored }, verified: None }
    }

    /// Writes the files. After a crash between them the roster lacks its rules, and is fetched again.
    ///
    /// # Errors
    /// Any [`StateError`].
    pub fn write(&self, state: &StateDir) -> Result<(), StateError> {
        let roster = self.stored.roster.as_ref();
        let alone = StoredRoster { roster: roster.map(|roster| roster.with_rules(None)), ..self.stored };
        state.replace_json_using_reserve(StateFile::Roster, &alone)?;
        let rules = roster.and_then(SignedRoster::rules).cloned();
        rules.map_or(Ok(()), |rules| state.replace_json(StateFile::Rules, &StoredRules { rules }))
    }

    /// Returns the roster, if it is currently trusted.
    #[must_use]
    pub const fn trusted_roster(&self) -> Option<&VerifiedRoster> {
        self.verified.as_ref()
    }

    /// Returns the roster's version, or 0 if there has never been one.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.stored.mark.map_or(0, |taken| taken.version_mark().version)
    }

    /// Verifies the stored roster against a bundle. If its worker is no longer listed, the roster is not trusted, but
    /// its mark is kept.
    pub fn reverify_with_bundle(&mut self, bundle: &VerifiedBundle, fleet: &Digest) {
        let warn = |error: &RosterError| tracing::warn!("rejected the saved roster: {error}");
        self.verified = self.stored.roster.as_ref().and_then(|signed| {
            let checked = signed.verify_even_without_rules(bundle, fleet);
            let checked = checked
                .and_then(|verified| roster::accept_unless_rollback(self.stored.mark.as_ref(), verified, bundle));
            checked.inspect_err(warn).ok()
        });
    }

    /// Returns the state after accepting `new`, which was verified with `bundle`, or `None` if it is already the
    /// current roster.
    ///
    /// # Errors
    /// If `new` is older, or is a different roster with the same version.
    pub fn with_newer_roster(&self, new: VerifiedRoster, bundle: &VerifiedBundle) -> Result<Option<Self>, RosterError> {
        let new = roster::accept_unless_rollback(self.stored.mark.as_ref(), new, bundle)?;
        let adds_nothing = |current: &VerifiedRoster| {
            *current == new || (new.lacks_rules() && current.version_mark() == new.version_mark())
        };
        if self.verified.as_ref().is_some_and(adds_nothing) {
            return Ok(None);
        }
        let stored =
            StoredRoster { mark: Some(new.high_water_mark()), owned: true, roster: Some(new.signed().clone()) };
        Ok(Some(Self { stored, verified: Some(new) }))
    }
}
