//! The lists that the worker signs from its ledger. A barred key is refused here regardless of the journal, and the
//! nodes' names and the join tokens are passed to owners as signed.

use std::sync::{Arc, RwLock};

use lucia_people::api::owner_api::NamesView;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::LIST_FILE_MAX;
use lucia_proto::base::text::escape;
use lucia_proto::files::maintenance::RESTORES_FILE;
use lucia_proto::files::owner_queue::{JOIN_TOKENS_FILE, NAMES_FILE, REVOKED_FILE};
use lucia_proto::orders::join_tokens::VerifiedJoinTokens;
use lucia_proto::orders::lists::{ListEntry, ListError, SignedList, VerifiedList};
use lucia_proto::pki::bundle::VerifiedBundle;
use lucia_proto::pki::key::Fingerprint;
use lucia_proto::pki::rollback::HighWaterMark;

use super::People;
use super::trust::{ListVersion, ListsRead};
use crate::bridge::files::AnswerDir;
use crate::lock::{lock, read_lock, write_lock};
use crate::parts::fleet::RevokedKeySet;
use crate::refusal::error_chain;
use crate::store::revoked::REVOCATIONS;

/// Reads one of the worker's lists and verifies it as its consumers do. Returns `None` if it has been read before.
fn read_changed_list<E: ListEntry>(
    answers: Option<&AnswerDir>,
    file: &str,
    last_read: &mut Option<ListVersion>,
    current: Option<&HighWaterMark>,
    bundle: &VerifiedBundle,
    fleet: &Digest,
) -> Result<Option<VerifiedList<E>>, String> {
    let Some(answers) = answers else { return Ok(None) };
    let (row, bundle_version) = (answers.row_info(file), bundle.bundle().version);
    let known = last_read.as_mut().filter(|known| known.bundle_version == bundle_version);
    if row.is_some() && known.as_ref().is_some_and(|known| known.row == row) {
        return Ok(None);
    }
    let Some(bytes) = answers.read(file, LIST_FILE_MAX)? else { return Ok(None) };
    let sha256 = Digest::of(&bytes);
    if let Some(known) = known.filter(|known| known.sha256 == sha256) {
        known.row = row;
        return Ok(None);
    }
    let taken: Result<_, ListError> = SignedList::from_bytes(&bytes)
        .and_then(|signed| signed.verify(bundle, fleet))
        .and_then(|list| list.check_supersedes(current, bundle).map(|()| list));
    let list = taken.map_err(|error| format!("rejected {file} in owner-responses: {}", error_chain(&error)))?;
    *last_read = Some(ListVersion { sha256, bundle_version, row });
    Ok(Some(list))
}

/// Replaces a list that is only in memory, if its file has changed.
fn reload_list<E: ListEntry>(
    answers: Option<&AnswerDir>,
    file: &str,
    last_read: &mut Option<ListVersion>,
    list: &RwLock<Option<Arc<VerifiedList<E>>>>,
    bundle: &VerifiedBundle,
    fleet: &Digest,
) -> Result<(), String> {
    let current = read_lock(list).clone();
    let mark = current.as_ref().map(|current| current.high_water_mark());
    if let Some(new) = read_changed_list(answers, file, last_read, mark, bundle, fleet)? {
        *write_lock(list) = Some(Arc::new(new));
    }
    Ok(())
}

impl People {
    /// Returns the worker's list of join tokens, once it has published one.
    pub(crate) fn join_tokens(&self) -> Option<Arc<VerifiedJoinTokens>> {
        read_lock(&self.join_tokens).clone()
    }

    /// Loads the worker's lists if they have changed. If one is rejected, the current one stays.
    pub(super) fn reload_lists(&self) {
        let Some(trust) = self.current_trust() else { return };
        let fleet = self.verifier.fleet_id();
        let bundle = trust.bundle.as_ref();
        // Problems with the directory are reported when the roster is read.
        let answers = self.queue.open_answer_dir().ok();
        let mut seen = lock(&self.lists);
        let ListsRead { revoked: looked_at, names, join_tokens, restores, stored, .. } = &mut *seen;
        let mut trouble = Vec::new();
        let mut current = self.fleet.verified_revocations();
        // A list not signed by the bundle's worker is from a retired worker. Its successor's list replaces it whatever
        // its number; until then its keys stay barred.
        let version = Some(bundle.bundle().version);
        if let Some((signed, tried)) = stored.as_mut().filter(|(_, tried)| *tried != version) {
            *tried = version;
            if let Ok(before) = signed.verify(bundle, &fleet) {
                let before = Arc::new(before);
                self.fleet.set_revoked_keys(RevokedKeySet::Verified(Arc::clone(&before)));
                current = Some(before);
                *stored = None;
            }
        }
        let before = looked_at.clone();
        match read_changed_list::<Fingerprint>(
            answers.as_ref(),
            REVOKED_FILE,
            looked_at,
            current.as_ref().map(|current| current.high_water_mark()),
            bundle,
            &fleet,
        ) {
            Ok(Some(list)) => match REVOCATIONS.put(list.signed()).and_then(|write| self.store.commit(vec![write])) {
                Ok(()) => {
                    self.fleet.set_revoked_keys(RevokedKeySet::Verified(Arc::new(list)));
                    *stored = None;
                }
                Err(error) => {
                    // A list that is not on disk does not take effect, and is retried.
                    *looked_at = before;
                    trouble.push(error_chain(&*error));
                }
            },
            Ok(None) => {}
            Err(error) => trouble.push(error),
        }
        trouble.extend(reload_list(answers.as_ref(), NAMES_FILE, names, &self.names, bundle, &fleet).err());
        trouble.extend(
            reload_list(answers.as_ref(), JOIN_TOKENS_FILE, join_tokens, &self.join_tokens, bundle, &fleet).err(),
        );
        trouble.extend(reload_list(answers.as_ref(), RESTORES_FILE, restores, &self.restores, bundle, &fleet).err());
        let message = trouble.join("; ");
        if message != seen.last_warning && !message.is_empty() {
            tracing::warn!("the worker's lists: {}", escape(&message));
        }
        seen.last_warning = message;
    }

    /// Whether the worker has admitted this key and not barred it.
    pub(crate) fn is_listed_by_worker(&self, node: &NodeId) -> bool {
        read_lock(&self.names).as_ref().is_some_and(|names| names.payload().entries.iter().any(|it| it.id == *node))
    }

    /// Returns the SHA-256 of the list of names, by which a reader knows whether it has changed.
    pub(crate) fn names_sha256(&self) -> Option<Digest> {
        read_lock(&self.names).as_ref().map(|names| names.high_water_mark().version_mark().sha256)
    }

    /// Returns the nodes' names as the worker signed them, with the bundle that identifies the signer.
    pub fn signed_names(&self) -> NamesView {
        let names = read_lock(&self.names).clone();
        let trust = self.current_trust();
        NamesView {
            names: names.map(|names| names.signed().clone()),
            bundle: trust.map(|trust| trust.bundle.signed().clone()),
        }
    }
}
