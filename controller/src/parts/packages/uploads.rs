//! Which nodes are asked for their lists, and the pages that have arrived. Times are since boot.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{PACKAGE_LIST_MAX, PACKAGE_LISTS_PER_HOUR};
use lucia_proto::node::packages::{InstalledPackage, PackagePage, parse_package_list};

/// Each upload takes memory and then a thread, so the others wait for a later heartbeat.
const UPLOADS_MAX: usize = 8;
/// After this time, an upload gives its place to one that waits.
const UPLOAD_TIME: Duration = Duration::from_secs(10);
const HOUR: Duration = Duration::from_secs(3600);

#[derive(Default)]
struct NodeUploads {
    stored: Option<Digest>,
    /// A list that was refused, and when. It is tried again after an hour, when there may be room.
    refused: Option<(Digest, Duration)>,
    /// The end of the current hour, and the requests in it.
    requests: (Duration, u32),
}

struct OpenUpload {
    digest: Digest,
    requested_at: Duration,
    /// `None` while it is being stored.
    text: Option<String>,
}

#[derive(Clone, Copy)]
pub(super) enum UploadEnd {
    Stored,
    Refused,
    Failed,
}

pub(super) struct Uploads {
    nodes: BTreeMap<NodeId, NodeUploads>,
    open: BTreeMap<NodeId, OpenUpload>,
}

impl Uploads {
    pub(super) fn new(stored: impl Iterator<Item = (NodeId, Digest)>) -> Self {
        let nodes = stored.map(|(node, digest)| (node, NodeUploads { stored: Some(digest), ..NodeUploads::default() }));
        Self { nodes: nodes.collect(), open: BTreeMap::new() }
    }

    /// Returns whether the node should send the list with this digest now.
    pub(super) fn request(&mut self, node: &NodeId, digest: Digest, now: Duration) -> bool {
        let known = self.nodes.entry(node.clone()).or_default();
        let is_refused = known.refused.is_some_and(|(refused, at)| refused == digest && now < at + HOUR);
        if known.stored == Some(digest) || is_refused {
            return false;
        }
        if let Some(upload) = self.open.get(node).filter(|upload| upload.digest == digest) {
            return upload.text.is_some();
        }
        if self.open.len() >= UPLOADS_MAX {
            self.open.retain(|other, upload| other != node && now < upload.requested_at + UPLOAD_TIME);
        }
        if now >= known.requests.0 {
            known.requests = (now + HOUR, 0);
        }
        if self.open.len() >= UPLOADS_MAX || known.requests.1 >= PACKAGE_LISTS_PER_HOUR {
            return false;
        }
        known.requests.1 += 1;
        self.open.insert(node.clone(), OpenUpload { digest, requested_at: now, text: Some(String::new()) });
        true
    }

    /// Returns the whole text after the last page, or after one that makes it too large. A page that was not asked for,
    /// or that leaves a gap, is ignored.
    pub(super) fn add_page(&mut self, node: &NodeId, page: &PackagePage) -> Option<String> {
        let upload = self.open.get_mut(node).filter(|upload| upload.digest == page.digest)?;
        let text = upload.text.as_mut().filter(|text| text.is_char_boundary(page.offset))?;
        text.truncate(page.offset);
        text.push_str(&page.text);
        upload.text.take_if(|text| page.is_last || text.len() > PACKAGE_LIST_MAX)
    }

    pub(super) fn finish(&mut self, node: &NodeId, digest: Digest, end: UploadEnd, now: Duration) {
        self.open.retain(|other, upload| other != node || upload.digest != digest);
        let Some(known) = self.nodes.get_mut(node) else { return };
        match end {
            UploadEnd::Stored => (known.stored, known.refused) = (Some(digest), None),
            UploadEnd::Refused => known.refused = Some((digest, now)),
            UploadEnd::Failed => {}
        }
    }

    pub(super) fn refused_lists(&self) -> BTreeMap<NodeId, Digest> {
        self.nodes.iter().filter_map(|(node, known)| known.refused.map(|(digest, _)| (node.clone(), digest))).collect()
    }

    pub(super) fn retain(&mut self, is_node: impl Fn(&NodeId) -> bool) {
        self.nodes.retain(|node, _| is_node(node));
    }
}

pub(super) fn parse_upload(text: &str, digest: Digest) -> Result<Vec<InstalledPackage>, String> {
    let packages = parse_package_list(text).map_err(|error| error.to_string())?;
    if Digest::of(text.as_bytes()) == digest { Ok(packages) } else { Err("it does not match its digest".to_owned()) }
}

#[cfg(test)]
mod tests {
    use lucia_proto::base::time::UnixTime;

    use super::*;

    fn node(number: usize) -> NodeId {
        format!("{number:032x}").parse().unwrap()
    }

    #[test]
    fn silent_nodes_give_way_and_requests_are_limited() {
        let mut uploads = Uploads::new(std::iter::empty());
        let mut count_requests =
            |first: usize, now| (first..first + 20).filter(|n| uploads.request(&node(*n), Digest::ZERO, now)).count();
        assert_eq!(count_requests(0, Duration::ZERO), UPLOADS_MAX);
        assert_eq!(count_requests(100, UPLOAD_TIME / 2), 0);
        assert_eq!(count_requests(100, UPLOAD_TIME), UPLOADS_MAX);
        for hour in 1..3 {
            let requests = (0..=u8::MAX).filter(|n| uploads.request(&node(999), Digest::of(&[*n]), HOUR * hour));
            assert_eq!(requests.count(), PACKAGE_LISTS_PER_HOUR as usize);
        }
    }

    #[test]
    fn only_requested_pages_without_gaps_take_memory() {
        let mut uploads = Uploads::new(std::iter::empty());
        let page = |offset, text: &str, is_last| PackagePage {
            digest: Digest::ZERO,
            changed_at: UnixTime::EPOCH,
            offset,
            text: text.to_owned(),
            is_last,
        };
        assert_eq!(uploads.add_page(&node(1), &page(0, "a", true)), None);
        assert!(uploads.request(&node(1), Digest::ZERO, Duration::ZERO));
        for ignored in [page(0, "old", false), page(0, "aé", false), page(2, "x", true), page(usize::MAX, "x", true)] {
            assert_eq!(uploads.add_page(&node(1), &ignored), None);
        }
        assert_eq!(uploads.add_page(&node(1), &page(3, "b", true)).as_deref(), Some("aéb"));
        assert_eq!(uploads.add_page(&node(1), &page(0, "again", true)), None);

        assert!(uploads.request(&node(2), Digest::ZERO, Duration::ZERO));
        let part = "a".repeat(PACKAGE_LIST_MAX / 8);
        let endless = (0..100).position(|n| uploads.add_page(&node(2), &page(n * part.len(), &part, false)).is_some());
        assert_eq!(endless, Some(8));
    }
}
