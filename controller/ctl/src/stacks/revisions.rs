//! Downloads and decrypts the revisions that signed orders name.

use std::collections::{BTreeMap, BTreeSet};

use lucia_people::api::stacks::NodeStacks;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::text::escape;
use lucia_proto::orders::short_revision_id;
use lucia_proto::pki::envelope::EnvelopeError;
use lucia_proto::pki::key::PrivateKey;
use lucia_proto::stacks::archive::{StackArchive, StackArchiveError};
use lucia_proto::stacks::files::StackFiles;
use lucia_proto::stacks::names::StackName;

use super::history::{KnownDeploy, StackHistory};
use crate::call_error::CallError;
use crate::client::Client;
use crate::output::print_note;
use crate::output::text::abbreviated_list;
use crate::problem::{FAILED, Failure, REFUSED, problems};

problems! {
    /// Why a revision cannot be read.
    pub(crate) enum RevisionError {
        Invalid(why: StackArchiveError) = "stack_invalid", FAILED, ["{}", escape(&why.to_string())];
        NotARecipient(id: String) = "not_a_recipient", REFUSED,
            ["revision {id} was not encrypted for this login, which was added or shared its key later."],
            ["You can read every revision that is deployed from now on."];
    }
}

/// A revision whose archive has the signed hash.
pub(crate) struct FetchedRevision {
    /// Its short id.
    pub(crate) id: String,
    pub(crate) archive: Vec<u8>,
    pub(crate) files: StackFiles,
    /// Version 0.4 made it, so its secret files are empty here, and it has only the executable bit of each mode.
    pub(crate) is_partial: bool,
}

pub(crate) async fn fetch_revision(
    client: &Client,
    name: &StackName,
    deploy: &KnownDeploy,
    key: &PrivateKey,
) -> Result<FetchedRevision, Failure> {
    open_archive(name, deploy, download_archive(client, deploy).await?, key)
}

/// Returns what the controller sends as a deploy's archive. [`open_archive`] checks it.
pub(crate) async fn download_archive(
    client: &Client,
    KnownDeploy { code, file, .. }: &KnownDeploy,
) -> Result<Vec<u8>, CallError> {
    client.download_order_file(code, file.size).await
}

pub(crate) fn open_archive(
    name: &StackName,
    KnownDeploy { file, .. }: &KnownDeploy,
    bytes: Vec<u8>,
    key: &PrivateKey,
) -> Result<FetchedRevision, Failure> {
    let (archive, id) =
        (StackArchive::new(&bytes, &file.sha256).map_err(RevisionError::Invalid)?, short_revision_id(file.sha256));
    let (files, is_partial) = match archive.unencrypted_files(name) {
        Some(files) => (files, true),
        None => match archive.unpack(name, key) {
            Ok(files) => (files, false),
            Err(StackArchiveError::Envelope(EnvelopeError::NotARecipient)) => {
                return Err(RevisionError::NotARecipient(id).into());
            }
            Err(error) => return Err(RevisionError::Invalid(error).into()),
        },
    };
    Ok(FetchedRevision { id, archive: bytes, files, is_partial })
}

/// Fetches what [`StackHistory::last_deploys`] returns, and says which cannot be read.
pub(crate) async fn fetch_last_revisions(
    client: &Client,
    history: &StackHistory,
    nodes: &BTreeSet<NodeId>,
    key: &PrivateKey,
) -> Vec<FetchedRevision> {
    let mut revisions = Vec::new();
    for deploy in history.last_deploys(nodes) {
        match fetch_revision(client, &history.name, &deploy, key).await {
            Ok(revision) => revisions.push(revision),
            Err(error) => print_note(&format!("Cannot compare with an earlier revision: {}", error.message())),
        }
    }
    revisions
}

/// Returns each archive that nodes report as in place, with their names.
pub(crate) fn group_by_revision(name: &StackName, hosts: &[NodeStacks]) -> Vec<(Digest, String)> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (host, revision) in hosts.iter().filter_map(|host| Some((host, host.stack(name)?.revision.as_ref()?))) {
        groups.entry(revision.archive).or_default().push(&host.hostname);
    }
    groups.into_iter().map(|(archive, names)| (archive, abbreviated_list(names, false).unwrap_or_default())).collect()
}
