//! Machines with `lucia-node-contact`, and an orchestrator made of curl and openssl, which share no code with it.

use std::path::Path;
use std::{fs, io};

use lucia_proto::pki::key::Fingerprint;

use crate::node::Node;
use crate::packages::Suite;
use crate::program::Program;
use crate::quickstart::{Lab, Quickstart};

/// What precedes the SHA-256 of a machine's CA on its console.
pub const CA_LINE: &str = "pki: this node's CA: SHA-256 ";

/// `trust_get ADDRESS OPTION...` prints the answer in protobuf. `pin ADDRESS SHA256` saves the machine's CA as `ADDRESS.pem`
/// if it has that hash, and the machine then proves that it has the key.
const FUNCTIONS: &str = r#"set -eo pipefail
trust_get() {
  printf '\0\0\0\0\0' | curl -sS --max-time 30 --http2 --cert client.pem -H content-type:application/grpc --data-binary @- "${@:2}" \
    "https://$1:9505/janus.v1alpha1.AccessService/${METHOD:-TrustGet}"
}
pin() {
  trust_get "$1" --insecure | grep -aoz -- '-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----' | tail -zn1 | tr -d '\0' >candidate
  [ "$(openssl x509 -in candidate -outform DER | sha256sum)" = "$2  -" ] || { echo 'not the node'; return 1; }
  trust_get "$1" --cacert candidate >/dev/null && mv candidate "$1.pem"
}
"#;

/// A shell on this machine, in the lab's network and in a directory with the fleet's `root.crt`, `bundle.json` and an admin's
/// `client.pem`.
#[derive(Clone, Copy, Debug)]
pub struct Orchestrator<'a> {
    lab: &'a Lab,
    dir: &'a Path,
}

impl<'a> Orchestrator<'a> {
    /// Fetches those files from a site that has a CA for orchestrators.
    pub fn new(lab: &'a Lab, fleet: &Quickstart, dir: &'a Path) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        for (name, command) in [
            ("root.crt", "cat /etc/lucia/root.pem"),
            ("bundle.json", "cat /var/lib/lucia/worker/bundle.json"),
            ("client.pem", "lucia-enrollment-worker orchestrator-cert test --role os:admin"),
        ] {
            fs::write(dir.join(name), fleet.site.shell(command)? + "\n")?;
        }
        Ok(Self { lab, dir })
    }

    /// Runs bash, which must succeed, and returns its output.
    pub fn run(self, script: &str) -> io::Result<String> {
        let mut bash = self.lab.network().command_ending_with_caller(&Program::Built("/bin/bash".into()));
        let output = bash.current_dir(self.dir).args(["-c", &format!("{FUNCTIONS}{script}")]).output()?;
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        if output.status.success() {
            Ok(stdout.trim().to_owned())
        } else {
            Err(io::Error::other(format!("{script}: {}\n{stdout}{stderr}", output.status)))
        }
    }
}

/// Boots a container machine and installs the package, which does not start it.
pub fn boot_image(lab: &Lab, name: &str, number: u8, suite: Suite) -> io::Result<Node> {
    let machine = lab.boot(name, number, suite).and_then(add_console)?;
    machine.shell("echo >/etc/resolv.conf; sh /srv/lucia/add-repository && apt-get install -y lucia-node-contact")?;
    Ok(machine)
}

/// A container has no console, so a file takes its place until the next boot.
pub fn add_console(machine: Node) -> io::Result<Node> {
    machine.shell("touch /root/console; ln -sf /root/console /dev/console").map(|_| machine)
}

/// Has the machine find this image where a CD-ROM would be, and starts the service as a boot would.
pub fn start_with_volume(machine: &Node, image: &Path) -> io::Result<Fingerprint> {
    fs::copy(image, machine.root().join("root/seed.iso"))?;
    machine.shell("ln -s /root/seed.iso /dev/sr0; systemctl start lucia-node-contact")?;
    read_ca(machine)
}

/// Returns the SHA-256 in the last such line of a container's console.
pub fn read_ca(machine: &Node) -> io::Result<Fingerprint> {
    let console = machine.shell("cat /root/console")?;
    let digits = console.rsplit_once(CA_LINE).and_then(|(_, rest)| rest.get(..64)?.parse().ok());
    digits.ok_or_else(|| io::Error::other(format!("the console shows no CA: {console}")))
}
