//! The node names that shell completion offers, cached beside the owner key so that it needs no passphrase or network.

use std::path::Path;

use lucia_people::api::host_api::NodeLine;
use lucia_proto::base::limits::MACHINES_MAX;
use lucia_proto::base::names::Hostname;

use crate::files::{self, IsSecret};

const EXTENSION: &str = "hostnames";
/// A name and its line break for each node.
const FILE_MAX: usize = MACHINES_MAX * 64;

/// Returns the cached names. Only valid hostnames reach the shell.
pub(crate) fn read_cache(key_file: &Path) -> Vec<Hostname> {
    let text =
        files::read_trusted_text(&key_file.with_extension(EXTENSION), FILE_MAX, IsSecret::Yes).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Updates the cache. A failure only leaves completion outdated.
pub(crate) fn write_cache(key_file: &Path, nodes: &[NodeLine]) {
    if !read_cache(key_file).iter().eq(nodes.iter().map(|node| &node.hostname)) {
        let text: String = nodes.iter().flat_map(|node| [node.hostname.as_str(), "\n"]).collect();
        let _ = files::replace(&key_file.with_extension(EXTENSION), &text);
    }
}
