//! A site that issues server JWTs, and machines that have its provisioning token.

use std::{fs, io};

use crate::node::Node;
use crate::quickstart::Quickstart;

const SET_UP: &str = r#"set -e; cd /root
sh /usr/share/lucia/provisioning-token.sh
openssl rand -hex 32 | install -m 0640 -g lucia-worker /dev/stdin /etc/lucia/choria.seed
printf '#!/bin/sh\necho {}\n' | install /dev/stdin /etc/lucia/provisioning-helper
printf '[provisioning]\ndomain = "example.org"\ned25519 = true\njwt-signing-key = "/etc/lucia/choria.seed"\n' >>/etc/lucia/worker.toml
systemctl restart lucia-enrollment-worker"#;

/// Enables provisioning with a helper that accepts all. The owner gets the issuer's key as `~/issuer.pub`.
pub fn set_up_site(fleet: &Quickstart) -> io::Result<()> {
    fleet.site.shell(SET_UP)?;
    give_issuer_to_owner(fleet)
}

/// Copies `issuer.pub` from root's home on the site's host to the owner's.
pub fn give_issuer_to_owner(fleet: &Quickstart) -> io::Result<()> {
    let key = fleet.site.shell("cat /root/issuer.pub")?;
    fleet.as_owner(&format!("echo {} >~/issuer.pub", key.trim()))?.finish().map(drop)
}

/// Copies `provisioning.jwt` from root's home on the site's host to where Choria has it.
pub fn give_token_to_machine(fleet: &Quickstart, machine: &Node) -> io::Result<()> {
    machine.shell("install -D -m 0600 /dev/null /etc/choria/provisioning.jwt")?;
    fs::write(machine.root().join("etc/choria/provisioning.jwt"), fleet.site.shell("cat /root/provisioning.jwt")?)
}

/// Gives a machine the package and the token. Returns the command that joins it.
pub fn install_package(fleet: &Quickstart, machine: &Node) -> io::Result<String> {
    machine.shell("sh /srv/lucia/add-repository && apt-get install -y lucia-node-provision")?;
    give_token_to_machine(fleet, machine)?;
    Ok(format!(
        "lucia-node-agent join https://controller.example.org:8443 --root-sha256 {} --provisioning-token /etc/choria/provisioning.jwt",
        fleet.root_sha256
    ))
}
