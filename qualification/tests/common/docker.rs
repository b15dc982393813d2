//! A real Docker engine inside a node, for tests that are skipped without it.

use lucia_qualification::node::Node;
use lucia_qualification::{docker, skip};

/// Installs and starts Docker. If it is missing, notes the test as skipped and returns false.
pub(crate) fn install(node: &Node, test: &str) -> bool {
    let is_installed = docker::install(node).unwrap();
    if !is_installed {
        skip::record(test, "Docker is missing; run make setup").unwrap();
    }
    is_installed
}
