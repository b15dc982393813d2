//! The controller's journal, read in every turn as the second opinion that every request needs.
//!
//! It is read after the requests because the controller writes it before them: a journal older than a request would
//! reject a valid one.

use std::sync::Arc;

use lucia_durable::{DirError, FormatVersion, ReadError};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::JOURNAL_MAX;
use lucia_proto::files::journal::{Journal, JournalError, JournalFormat};
use thiserror::Error;

use crate::config::Config;
use crate::files::known_file_name;
use crate::ledger::{JournalMark, Records};
use crate::queue::{self, controller_dir_rules, controller_file_rules, open_controller_state_dir};

/// Why the journal is unusable. No node certificates are issued meanwhile.
#[derive(Debug, Error)]
pub enum ControllerJournalError {
    /// Its directory is missing or not owned by the controller.
    #[error("cannot access the controller's journal; no certificates are issued until this is fixed")]
    Dir(#[source] DirError),
    /// It is missing.
    #[error(
        "the controller has no journal (onboarding/state.json) yet; no certificates are issued until the controller \
         has started"
    )]
    Missing,
    /// It is unreadable or not owned by the controller.
    #[error("cannot use the controller's journal; no certificates are issued until this is fixed")]
    Read(#[source] ReadError),
    /// It is damaged.
    #[error(
        "the controller's journal is damaged; no certificates are issued until it passes `lucia-controller doctor`"
    )]
    Damaged(#[source] JournalError),
    /// It is older than one seen before.
    #[error(
        "the controller's journal went back from generation {seen} to {found}: it was restored from an older copy, \
         or forged. No certificates are issued until it catches up or you accept it: lucia-enrollment-worker \
         accept-journal"
    )]
    WentBack { seen: u64, found: u64 },
    /// It does not continue the one seen before.
    #[error(
        "the controller's journal (generation {found}) does not continue the last one seen (generation {seen}): it \
         was restored and then changed, or forged. No certificates are issued until you accept it: \
         lucia-enrollment-worker accept-journal"
    )]
    Differs { seen: u64, found: u64 },
}

/// Returns a journal's current position.
#[must_use]
pub fn current_mark(journal: &Journal) -> JournalMark {
    let Journal { generation, last_event_id, chain_head, .. } = *journal;
    JournalMark { generation, last_event_id, chain_head }
}

/// Checks that a journal continues the one seen before. If so many events were added that the last one seen has dropped
/// out, continuity cannot be shown and the check fails: a controller that writes 2048 events can wait for a person.
///
/// # Errors
/// [`ControllerJournalError::WentBack`], [`ControllerJournalError::Differs`].
pub fn check_continuity(journal: &Journal, last_seen: Option<&JournalMark>) -> Result<(), ControllerJournalError> {
    let Some(seen) = last_seen else { return Ok(()) };
    let found = journal.generation;
    if found < seen.generation {
        return Err(ControllerJournalError::WentBack { seen: seen.generation, found });
    }
    // Every event comes with a new generation.
    let is_still = journal.last_event_id == seen.last_event_id;
    let follows = journal.chain_head_after(seen.last_event_id) == Some(seen.chain_head);
    match follows && (is_still || found > seen.generation) {
        true => Ok(()),
        false => Err(ControllerJournalError::Differs { seen: seen.generation, found }),
    }
}

/// Reads and checks the journal.
///
/// # Errors
/// [`ControllerJournalError`].
pub fn read(config: &Config) -> Result<Journal, ControllerJournalError> {
    Journal::from_bytes(&read_bytes(config)?).map_err(ControllerJournalError::Damaged)
}

fn read_bytes(config: &Config) -> Result<Vec<u8>, ControllerJournalError> {
    let dir = open_controller_state_dir(config)
        .and_then(|state| state.subdir(&known_file_name("onboarding"), controller_dir_rules(config)))
        .map_err(ControllerJournalError::Dir)?;
    let bytes = queue::read_if_exists(&dir, &known_file_name("state.json"), JOURNAL_MAX, controller_file_rules(config))
        .map_err(ControllerJournalError::Read)?;
    let bytes = bytes.ok_or(ControllerJournalError::Missing)?;
    let format = FormatVersion::in_version_field(JournalFormat::Export.into());
    format.check(&dir.path().join("state.json"), &bytes).map_err(ControllerJournalError::Read)?;
    Ok(bytes)
}

/// The last valid journal and the hash of its file. Hashing a large one costs a small part of parsing it.
#[derive(Default)]
pub(crate) struct JournalCache(Option<(Digest, Arc<Journal>)>);

impl JournalCache {
    /// Like [`read`], but parses the file only if it has changed.
    pub(crate) fn read(&mut self, config: &Config) -> Result<Arc<Journal>, ControllerJournalError> {
        let bytes = read_bytes(config)?;
        let digest = Digest::of(&bytes);
        // An outdated one is freed first, so that there are never two in memory.
        let journal = match self.0.take().filter(|(cached, _)| *cached == digest) {
            Some((_, journal)) => journal,
            None => Arc::new(Journal::from_bytes(&bytes).map_err(ControllerJournalError::Damaged)?),
        };
        self.0 = Some((digest, Arc::clone(&journal)));
        Ok(journal)
    }
}

pub(crate) fn read_and_check_continuity(config: &Config, records: &Records) -> Result<Journal, ControllerJournalError> {
    let journal = read(config)?;
    check_continuity(&journal, records.journal_mark())?;
    Ok(journal)
}

#[cfg(test)]
mod tests {
    use lucia_proto::base::actions::AuditAction;
    use lucia_proto::base::digest::Digest;
    use lucia_proto::base::time::UnixTime;
    use lucia_proto::files::journal::Event;

    use super::*;

    /// A journal of this generation with this many events.
    fn journal(generation: u64, events: u64) -> Journal {
        let mut journal = Journal { generation, ..Journal::empty() };
        for number in 0..events {
            let at = UnixTime::from_secs(1_795_982_400 + number);
            let actor = "controller".parse().unwrap();
            let kind = AuditAction::WindowExpired;
            journal.append_event(Event::new(at, kind, actor)).unwrap();
        }
        journal
    }

    #[test]
    fn only_a_continuation_of_the_seen_journal_is_accepted() {
        let seen = current_mark(&journal(10, 3));
        let other = JournalMark { chain_head: Digest::of(b"other"), ..seen };
        for (found, seen, want) in [
            (journal(1, 0), None, ""),
            (journal(10, 3), Some(seen), ""),
            (journal(11, 3), Some(seen), ""),
            (journal(12, 9), Some(seen), ""),
            (journal(9, 3), Some(seen), "WentBack { seen: 10, found: 9 }"),
            (journal(9, 9), Some(seen), "WentBack"),
            (journal(10, 4), Some(seen), "Differs"),
            (journal(10, 2), Some(seen), "Differs"),
            (journal(11, 2), Some(seen), "Differs"),
            (journal(10, 3), Some(other), "Differs"),
            (journal(11, 4), Some(other), "Differs"),
            (journal(4000, 2051), Some(seen), ""),
            (journal(4000, 2052), Some(seen), "Differs"),
        ] {
            let message =
                check_continuity(&found, seen.as_ref()).err().map(|error| format!("{error:?}")).unwrap_or_default();
            let case = (found.generation, found.last_event_id);
            assert!(message.starts_with(want) && message.is_empty() == want.is_empty(), "{case:?} {seen:?}: {message}");
        }
    }
}
