//! Follows a `copy-from` order, and takes each node's files as soon as they have arrived.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use lucia_daemon::copy_stream::CopyReader;
use lucia_people::api::jobs::{NodeProgress, WaitReason};
use lucia_people::api::order_state::{JobVerdict, NodeStage};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::escape;
use lucia_proto::orders::copies::CopyManifest;
use lucia_proto::orders::{CopyFrom, ParsedDraft};
use lucia_proto::pki::envelope::EnvelopeError;
use lucia_proto::register::RegisteredNode;
use serde::Serialize;

use super::error::CopyError;
use super::transfer::{self, Pace};
use crate::client::{Client, OwnerIdentity};
use crate::encryption::load_own_key;
use crate::output::print_note;
use crate::problem::Failure;
use crate::trust;

/// How the copy from one node has ended.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct FetchOutcome {
    pub(crate) node_id: NodeId,
    /// From the register.
    pub(crate) hostname: Hostname,
    pub(crate) status: &'static str,
    /// Where it was saved.
    pub(crate) path: Option<String>,
    pub(crate) bytes: Option<u64>,
    /// Links and special files that the node has left out.
    pub(crate) skipped: u64,
    pub(crate) reason: Option<String>,
    #[serde(skip)]
    pub(crate) verdict: JobVerdict,
}

/// Uses the verified files of a node, and returns where it has saved them, if it did.
pub(crate) type TakeFiles<'a> =
    dyn FnMut(&Hostname, &CopyManifest, &mut CopyReader) -> Result<Option<PathBuf>, CopyError> + 'a;

/// Waits for every node that can be reached. The encrypted files pass through the disk of `scratch`.
pub(crate) async fn fetch_all(
    client: &Client,
    me: &OwnerIdentity,
    (draft, order): (&ParsedDraft<'_>, &CopyFrom),
    scratch: &Path,
    take: &mut TakeFiles<'_>,
) -> Result<Vec<FetchOutcome>, Failure> {
    let (code, trust, key) = (draft.verification_code(), trust::fetch(client, me).await?, load_own_key(me)?);
    let (register, key) = (trust.register()?, key.ok_or_else(|| CopyError::damaged(EnvelopeError::NotARecipient))?);
    // The order says which nodes there are and the register what they are called, so the controller chooses no path.
    let mut open = BTreeMap::from_iter(draft.head().nodes.iter().filter_map(|id| Some((id, register.node(id)?))));
    let mut receive = async |node: &RegisteredNode| {
        let file = transfer::download(client, &code, Some(&node.id()), scratch).await?;
        let (mut stream, manifest) = CopyReader::open(&order.purpose(), file, &key).map_err(CopyError::damaged)?;
        let is_whole = !manifest.entries.is_empty() && manifest.entries.iter().all(|entry| entry.sha256.is_none());
        if !stream.is_from_node(&manifest, &node.fingerprint) || !(is_whole || order.preview) {
            return Err(CopyError::Damaged("the node has not signed them, or they are incomplete".to_owned()).into());
        }
        Ok::<_, Failure>((take(&node.hostname, &manifest, &mut stream)?, manifest))
    };
    let (mut outcomes, mut known, mut pace, mut is_announced) = (Vec::new(), None, Pace::new(), false);
    loop {
        let Some(view) = pace.attempt(client.fetch_order_progress(&code, known)).await? else { continue };
        known = Some(view.version);
        let is_last = !view.nodes.iter().any(|node| open.contains_key(&node.node_id) && is_awaited(node));
        for progress in view.nodes.iter().filter(|node| is_last || node.stage.is_finished()) {
            let Some(node) = open.remove(&progress.node_id) else { continue };
            let mut outcome = to_outcome(node, progress.stage);
            if progress.stage != NodeStage::Done {
                outcome.reason =
                    progress.reported_end_reason().or_else(|| Some(escape(&view.describe_node_progress(progress))));
            } else {
                match receive(node).await {
                    Ok((path, manifest)) => {
                        outcome.path = path.map(|path| path.to_string_lossy().into_owned());
                        (outcome.bytes, outcome.skipped) = (Some(manifest.content_bytes()), manifest.skipped);
                    }
                    Err(failure) => {
                        outcome =
                            FetchOutcome { reason: Some(failure.message()), ..to_outcome(node, NodeStage::Failed) }
                    }
                }
            }
            outcomes.push(outcome);
        }
        if is_last {
            outcomes.extend(open.into_values().map(|node| to_outcome(node, NodeStage::Lost)));
            outcomes.sort_by_cached_key(|outcome| {
                lucia_people::text::name_order::natural_sort_key(outcome.hostname.as_str())
            });
            return Ok(outcomes);
        }
        if !is_announced && view.nodes.iter().any(|node| node.waiting == Some(WaitReason::Unsigned)) {
            print_note(&format!("Waiting for another signature; an owner must run: luciactl sign {code}"));
            is_announced = true;
        }
    }
}

fn is_awaited(node: &NodeProgress) -> bool {
    !node.stage.is_finished() && matches!(node.waiting, None | Some(WaitReason::Unsigned | WaitReason::QueueFull))
}

fn to_outcome(node: &RegisteredNode, stage: NodeStage) -> FetchOutcome {
    let (node_id, hostname, status, verdict) = (node.id(), node.hostname.clone(), stage.label(), stage.verdict());
    FetchOutcome { node_id, hostname, status, path: None, bytes: None, skipped: 0, reason: None, verdict }
}
