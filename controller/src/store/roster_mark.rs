//! The row `site/roster-mark`: identifies the last accepted roster, so that no older one is accepted after a restart.

use lucia_proto::owners::roster::TakenRoster;

use super::document::SiteDocument;

/// Commit a mark before its roster takes effect. The actual size is 230 bytes.
pub(crate) const ROSTER_MARK: SiteDocument<TakenRoster> =
    SiteDocument::new("roster-mark", 1024, Some("the worker's next roster will be accepted regardless of its version"));
