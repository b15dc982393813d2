//! The lowest parts, which most of the others need.

use std::sync::Arc;

use lucia_proto::base::time::Clock;

use super::challenges::Challenges;
use super::journal::JournalStore;
use super::verifier::Verifier;
use crate::store::audited::Store;

/// What a part is given when it opens. It keeps only the members that it uses.
#[derive(Clone)]
pub(super) struct Foundation {
    pub(super) clock: Arc<dyn Clock>,
    pub(super) store: Arc<Store>,
    pub(super) challenges: Arc<Challenges>,
    pub(super) verifier: Arc<Verifier>,
    pub(super) journal: Arc<JournalStore>,
}
