//! Downloads of files: how many run at once, and how little of each is in memory.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use hyper::body::Bytes;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use tokio::sync::mpsc;

use super::body::ChunkStream;
use crate::lock::lock;
use crate::refusal::Refusal;
use crate::store::files::{FILE_CHUNK, StoredFile};

/// Downloads at once. They share the thread that answers heartbeats.
pub(crate) const DOWNLOADS_MAX: usize = 64;
/// The second is for a node whose first connection was cut without us noticing.
const PER_NODE: usize = 2;
/// One chunk of a download waits in its channel, while another is being written.
pub(crate) const CHUNK: usize = FILE_CHUNK;

/// The running downloads of each node.
#[derive(Debug, Default)]
pub(crate) struct Downloads(Mutex<BTreeMap<NodeId, usize>>);

/// The place of one download, released on drop.
#[derive(Debug)]
pub(crate) struct DownloadSlot {
    downloads: Arc<Downloads>,
    node: NodeId,
}

impl Downloads {
    /// # Errors
    /// `busy` if too many are running, in total or for this node.
    pub(crate) fn reserve(self: &Arc<Self>, node: &NodeId) -> Result<DownloadSlot, Refusal> {
        let mut running = lock(&self.0);
        if running.values().sum::<usize>() >= DOWNLOADS_MAX || running.get(node) >= Some(&PER_NODE) {
            // A connection that waits to retry would only take the place of another.
            return Err(Refusal::new(Code::Busy, "Too many downloads are running. Retry later.").closing_connection());
        }
        *running.entry(node.clone()).or_default() += 1;
        Ok(DownloadSlot { downloads: Arc::clone(self), node: node.clone() })
    }
}

impl Drop for DownloadSlot {
    fn drop(&mut self) {
        let mut running = lock(&self.downloads.0);
        if let Some(count) = running.remove(&self.node).filter(|count| *count > 1) {
            running.insert(self.node.clone(), count - 1);
        }
    }
}

impl DownloadSlot {
    /// Streams `file` from `offset` at the reader's pace. The slot is released with the stream, which the
    /// connection's deadlines drop if the reader stalls.
    pub(crate) fn stream(self, file: StoredFile, offset: u64) -> ChunkStream {
        let ((sender, chunks), size) = (mpsc::channel(1), file.size());
        tokio::spawn(async move {
            let mut start = offset;
            while start < size {
                let Ok(permit) = sender.reserve().await else { return };
                let file = file.clone();
                match tokio::task::spawn_blocking(move || file.read_chunk(start)).await {
                    Ok(Ok(chunk)) => {
                        start += chunk.len() as u64;
                        permit.send(Bytes::from(chunk));
                    }
                    Ok(Err(error)) => {
                        return tracing::warn!(id = %self.node, "cannot read a file for download: {error}");
                    }
                    Err(_) => return,
                }
            }
            sender.closed().await;
            drop(self);
        });
        ChunkStream::new(chunks, Some(size.saturating_sub(offset)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downloads_are_bounded_in_total_and_per_node() {
        let downloads = Arc::<Downloads>::default();
        let reserve = |node: usize| downloads.reserve(&format!("{node:032x}").parse().unwrap());
        let mut slots = vec![reserve(0).unwrap(), reserve(0).unwrap()];
        assert_eq!(reserve(0).unwrap_err().code, Code::Busy);
        slots.extend((2..DOWNLOADS_MAX).map(|node| reserve(node).unwrap()));
        assert_eq!(reserve(1).unwrap_err().code, Code::Busy);
        slots.swap_remove(0);
        assert!(reserve(0).is_ok() && reserve(1).is_ok());
        slots.clear();
        assert!(lock(&downloads.0).is_empty());
    }
}
