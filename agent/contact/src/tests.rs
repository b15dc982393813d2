//! A machine in a directory, with scripts for the agent and systemctl, and a fleet with a CA for orchestrators.

mod announce;
mod api;
mod first_boot;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;

use lucia_daemon::clock::now;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::pem;
use lucia_proto::node::registration::FleetTrust;
use lucia_proto::pki::bundle::{Bundle, SignedBundle};
use lucia_proto::pki::key::{Fingerprint, PrivateKey};
use lucia_proto::test_support::{TestCa, key};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use serde_json::{Value, json};

use crate::host::Host;
use crate::prepare;
use crate::state::{Daemon, State};

const NODE_KEY: &str = "var/lib/lucia/agent/node.key";
const CA_LINE: &str = "pki: this node's CA: SHA-256 ";
/// Prints what `node.key` has, or records how it was called and exits with the first line of `exits`.
const AGENT: &str = r#"#!/bin/sh
cd "${0%/usr/*}"
[ "$1" != key ] || exec cat var/lib/lucia/agent/node.key
echo "$* <$(cat)" >>agent.log
code=$(sed -n 1p exits); sed -i 1d exits; exit "${code:-0}"
"#;

struct Machine(Host);

impl Machine {
    fn new() -> Self {
        let machine = Self(Host(nix::unistd::mkdtemp(&std::env::temp_dir().join("lucia-contact-XXXXXX")).unwrap()));
        for (path, text) in [
            ("dev/console", ""),
            ("etc/hostname", "image\n"),
            ("exits", ""),
            ("usr/lib/lucia/agent/lucia-node-agent", AGENT),
            ("usr/bin/systemctl", "#!/bin/sh\necho \"$*\" >>\"${0%/usr/*}/systemctl.log\"\n"),
        ] {
            machine.put(path, text);
        }
        machine.set_node_key(1);
        fs::create_dir_all(machine.0.path("var/lib/lucia/contact")).unwrap();
        for (dir, mode) in [("var/lib/lucia/contact", 0o700), ("etc", 0o755)] {
            fs::set_permissions(machine.0.path(dir), fs::Permissions::from_mode(mode)).unwrap();
        }
        machine
    }

    /// Returns a machine after its first start.
    fn with_user_data(user_data: &Value) -> Self {
        let machine = Self::new();
        machine.put("etc/lucia/first-boot.json", &user_data.to_string());
        machine.start();
        machine
    }

    fn put(&self, path: &str, text: &str) {
        let path = self.0.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn text(&self, path: &str) -> String {
        fs::read_to_string(self.0.path(path)).unwrap_or_default()
    }

    fn set_node_key(&self, number: u8) {
        self.put(NODE_KEY, &key(number).public().fingerprint().to_string());
    }

    /// Runs root's part of a start, and returns what it printed on the console.
    fn start(&self) -> String {
        self.put("dev/console", "");
        prepare::run(&self.0).unwrap();
        self.text("dev/console")
    }

    fn state(&self) -> State {
        State::load(&self.0).unwrap().unwrap()
    }

    fn ca(&self) -> Fingerprint {
        self.state().ca.certificate.fingerprint()
    }

    fn daemon(&self) -> Arc<Daemon> {
        Arc::new(Daemon::new(self.0.clone(), self.state()))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0.0);
    }
}

/// A certificate and its key, in PEM.
#[derive(Clone)]
struct Credential {
    certificate: String,
    key: String,
}

impl Credential {
    fn of(certificate: String, key: &PrivateKey) -> Self {
        Self { certificate, key: key.to_pem().unwrap().to_string() }
    }

    fn sign(&self, params: &CertificateParams) -> Self {
        let issuer = Issuer::from_ca_cert_pem(&self.certificate, KeyPair::from_pem(&self.key).unwrap()).unwrap();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        Self { certificate: params.signed_by(&key, &issuer).unwrap().pem(), key: key.serialize_pem() }
    }

    fn client(&self, role: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::OrganizationName, role);
        self.sign(&params)
    }

    fn intermediate(&self, name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        (params.is_ca, params.key_usages) =
            (IsCa::Ca(BasicConstraints::Constrained(0)), vec![KeyUsagePurpose::KeyCertSign]);
        self.sign(&params)
    }
}

struct TestFleet {
    ca: TestCa,
    root: Credential,
    /// Its bundle allows this CA every role but `os:operator`.
    orchestrators: Credential,
}

impl TestFleet {
    fn new(first_key: u8) -> Self {
        let ca = TestCa::with_keys(now(), first_key);
        let root = Credential::of(ca.root_pem(), &ca.root_key);
        Self { orchestrators: root.intermediate("orchestrators"), root, ca }
    }

    fn signed(&self, version: u64, change: impl FnOnce(&mut Bundle)) -> FleetTrust {
        let (mut bundle, pem) = (self.ca.bundle(version, self.ca.root().not_before()), &self.orchestrators.certificate);
        let roles = ["os:reader", "os:admin", "janus:controller"].map(str::to_owned).into();
        bundle.limits.insert(Digest::of(&pem::decode_one(pem, "CERTIFICATE", 4096).unwrap()), roles);
        bundle.issuing_cas.push(pem.clone());
        change(&mut bundle);
        FleetTrust::new(&self.ca.root(), &SignedBundle::sign(&bundle, &self.ca.root_key).unwrap()).unwrap()
    }

    fn trust(&self, version: u64) -> FleetTrust {
        self.signed(version, |_| ())
    }

    fn trusting(&self, version: u64) -> Value {
        json!({"fleet_root_cert": self.root.certificate, "fleet_bundle": String::from_utf8(self.trust(version).bundle).unwrap()})
    }

    fn announcing(&self, address: &str, token: &str) -> Value {
        let root = &self.root.certificate;
        json!({"controller_address": address, "controller_ca_cert": root, "controller_fleet_root_cert": root, "registration_token": token})
    }
}

fn merged(mut one: Value, other: &Value) -> Value {
    one.as_object_mut().unwrap().extend(other.as_object().unwrap().clone());
    one
}
