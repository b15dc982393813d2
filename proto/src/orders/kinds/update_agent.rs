//! `update-agent`: nodes switch to another release of the agent. The owner's signature is the release's signature.

use serde::{Deserialize, Serialize};

use crate::base::bounded::{List, OutOfBounds, ensure};
use crate::base::digest::Digest;
use crate::base::ids::NodeId;
use crate::base::limits::RELEASE_ARCHIVE_MAX;
use crate::base::order_kind::OrderKind;
use crate::orders::body::{Actor, Flow, OrderBody, OrderFile};
use crate::pki::manifest::{Architecture, ReleaseVersion};

/// Body of `update-agent`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct UpdateAgent {
    /// The release's version.
    pub version: ReleaseVersion,
    /// One archive per architecture, in ascending order.
    pub archives: List<ReleaseArchive, 8>,
    /// Install it even on a node that runs a higher version.
    pub downgrade: bool,
}

/// A release for one architecture.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ReleaseArchive {
    /// What its program runs on.
    pub architecture: Architecture,
    /// The release id, as in its `release.json`.
    pub release_id: Digest,
    /// The archive's size in bytes.
    pub size: u64,
    /// The archive's SHA-256.
    pub sha256: Digest,
}

impl ReleaseArchive {
    /// Returns the file to download.
    #[must_use]
    pub const fn file(&self) -> OrderFile {
        OrderFile { sha256: self.sha256, size: self.size }
    }
}

impl OrderBody for UpdateAgent {
    const TITLE: &'static str = "Update the agent";
    const FLOW: Flow = Flow::Job;
    const ACTORS: &'static [Actor] = &[Actor::Node];
    const GIVES_ROOT: bool = true;
    const PERMITTED_AS: Option<OrderKind> = Some(OrderKind::UpdateAgent);
    const HAS_FILES: bool = true;

    fn check_head(&self, _: &[NodeId], _: Option<&str>) -> Result<(), OutOfBounds> {
        let is_ascending = self.archives.is_sorted_by(|one, next| one.architecture < next.architecture);
        ensure(!self.archives.is_empty() && is_ascending, "archives", "one per architecture, in ascending order")?;
        let has_valid_size = |archive: &ReleaseArchive| (1..=RELEASE_ARCHIVE_MAX).contains(&archive.size);
        ensure(self.archives.iter().all(has_valid_size), "size", "1 byte to 64 MiB")
    }

    fn describe(&self, lines: &mut Vec<String>) {
        let newer = if self.downgrade { "even if" } else { "unless" };
        lines.push(format!("Runs agent {} as root on each node, {newer} the node has a higher version", self.version));
        for ReleaseArchive { architecture, release_id, size, sha256 } in self.archives.iter() {
            lines.push(format!("Release for {architecture}: {release_id}"));
            lines.push(format!("Its archive, {size} bytes: {sha256}"));
        }
    }

    fn summary(&self) -> String {
        format!("{}{}", self.version, if self.downgrade { ", also as a downgrade" } else { "" })
    }

    fn files(&self) -> Vec<OrderFile> {
        self.archives.iter().map(ReleaseArchive::file).collect()
    }

    #[cfg(any(test, feature = "test-support"))]
    fn sample(_: &crate::orders::body::OrderSample) -> Self {
        use crate::orders::body::OrderSample;
        let archive = ReleaseArchive {
            architecture: OrderSample::text("amd64"),
            release_id: Digest::of(b"release"),
            size: 7,
            sha256: Digest::of(b"archive"),
        };
        Self { version: OrderSample::text("0.4.1"), archives: [archive].into_iter().collect(), downgrade: false }
    }
}
