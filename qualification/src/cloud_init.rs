//! Machines that boot with Debian's cloud-init and are given user data, as at a cloud provider.

use std::{fs, io};

use crate::node::Node;
use crate::packages::Suite;
use crate::quickstart::{Lab, Quickstart};
use crate::terminal::Terminal;
use crate::workspace;

/// The owner's computer, which serves the packages under the name that the guides use.
const HOSTS_LINE: &str = "10.73.0.12 packages.example.org\n";
/// The machine's network is ready, and it reaches no mirror.
const SETTINGS: &str = "\
datasource_list: [NoCloud]
network: {config: disabled}
apt: {preserve_sources_list: true}
resize_rootfs: false
growpart: {mode: 'off'}
";

/// Serves the packages at `http://packages.example.org/lucia`.
pub fn serve_packages(fleet: &Quickstart) -> io::Result<()> {
    Terminal::open(&fleet.laptop, "root", "systemd-run python3 -m http.server -d /srv 80")?.finish().map(drop)
}

/// Boots Debian 13 with this user data in cloud-init's seed directory.
pub fn boot(lab: &Lab, name: &str, number: u8, user_data: &str) -> io::Result<Node> {
    let mut spec = lab.spec(name, number, Suite::Trixie)?;
    spec.lower = workspace().join("target/node-root-cloud-init");
    spec.extra_bind.clear();
    let root = spec.upper.join("root");
    for (path, text) in [
        ("var/lib/cloud/seed/nocloud/user-data", user_data),
        ("var/lib/cloud/seed/nocloud/meta-data", &format!("instance-id: {name}\nlocal-hostname: {name}\n")),
        ("etc/cloud/cloud.cfg.d/90-lab.cfg", SETTINGS),
        ("etc/hosts", &(fs::read_to_string(root.join("etc/hosts"))? + HOSTS_LINE)),
        ("etc/resolv.conf", ""),
    ] {
        let file = root.join(path);
        fs::create_dir_all(file.parent().unwrap_or(&root))?;
        fs::write(file, text)?;
    }
    Node::boot(spec).map_err(io::Error::other)
}
