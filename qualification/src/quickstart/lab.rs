//! Bare Debian machines on one network.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::network::Network;
use crate::node::{Node, NodeSpec};
use crate::packages::{self, Suite};

/// Boots bare machines on one network.
#[derive(Debug)]
pub struct Lab {
    helper: PathBuf,
    dir: PathBuf,
    repository: PathBuf,
    network: Network,
}

impl Lab {
    /// Machines keep their files in `dir`, and see `repository` where the README says.
    pub fn new(helper: &Path, dir: &Path, repository: &Path) -> io::Result<Self> {
        let network = Network::start(helper).map_err(io::Error::other)?;
        Ok(Self { helper: helper.into(), dir: dir.into(), repository: fs::canonicalize(repository)?, network })
    }

    /// Returns the machines' network.
    pub const fn network(&self) -> &Network {
        &self.network
    }

    /// Returns the directory of the machines' disks.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the repository that the machines see.
    pub fn repository(&self) -> &Path {
        &self.repository
    }

    /// A machine that resolves the controller's name to machine number 1.
    pub fn spec(&self, name: &str, number: u8, suite: Suite) -> io::Result<NodeSpec> {
        let (upper, network) = (self.dir.join(name), Some(self.network.plug(number)));
        let etc = upper.join("root/etc");
        fs::create_dir_all(&etc)?;
        fs::write(etc.join("hostname"), format!("{name}\n"))?;
        fs::write(etc.join("machine-id"), format!("{number:032x}\n"))?;
        fs::write(etc.join("hosts"), "127.0.0.1 localhost\n10.73.0.11 controller.example.org\n")?;
        let (helper, name) = (self.helper.clone(), name.to_owned());
        let spec = NodeSpec { helper, name, lower: suite.root(), upper, extra_bind: Vec::new(), network, target: None };
        packages::bare_spec(spec, suite, &self.repository)
    }

    /// Boots such a machine.
    pub fn boot(&self, name: &str, number: u8, suite: Suite) -> io::Result<Node> {
        Node::boot(self.spec(name, number, suite)?).map_err(io::Error::other)
    }
}
