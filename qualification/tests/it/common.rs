//! Helpers for tests on nodes.

use std::fs;
use std::path::PathBuf;

use lucia_qualification::node::{Node, NodeSpec, node_root};
use lucia_qualification::workspace;

/// A directory under target/ that is removed when the test ends.
pub(crate) struct Scratch(pub(crate) PathBuf);

impl Scratch {
    pub(crate) fn new(test: &str) -> Self {
        let path = workspace().join(format!("target/node-tests/{}-{test}", std::process::id()));
        fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    pub(crate) fn spec(&self, name: &str) -> NodeSpec {
        NodeSpec {
            helper: env!("CARGO_BIN_EXE_lucia-qualification").into(),
            name: name.into(),
            lower: node_root(),
            upper: self.0.join(name),
            extra_bind: Vec::new(),
            network: None,
            target: None,
        }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// A program of the workspace, which `cargo test --workspace` builds beside the helper.
pub(crate) fn built_program(program: &str) -> PathBuf {
    let path = PathBuf::from(env!("CARGO_BIN_EXE_lucia-qualification")).with_file_name(program);
    assert!(path.is_file(), "not built: {}", path.display());
    path
}

/// Runs a program inside the node and returns its output.
pub(crate) fn stdout_of(node: &Node, arguments: &[&str]) -> String {
    let output = node.exec(arguments).unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// Prints every file of a node outside Lucia's own directories, logs and caches, with type, mode, owner and checksum.
pub(crate) const LIST_FILES: &str = "find /etc /home /root /opt /usr/local /usr/lib/systemd /var -xdev \
    \\( -path /etc/lucia -o -path /var/lib/lucia -o -path /var/log -o -path /var/tmp -o -path /var/cache \\) -prune \
    -o -printf '%p %y %m %U:%G %l\\n' -type f -exec cksum {} +";

/// The lines that only one of two [`LIST_FILES`] listings has.
pub(crate) fn difference<'a>(before: &'a str, after: &'a str) -> Vec<&'a str> {
    let [before, after] = [before, after].map(|tree| tree.lines().collect::<std::collections::BTreeSet<_>>());
    assert!(before.len() > 1000, "{before:?}");
    before.symmetric_difference(&after).copied().collect()
}
