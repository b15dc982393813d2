//! The real binary against a real step-ca, on loopback with a throwaway configuration.

use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use lucia_proto::base::bounded::{PemText, Version};
use lucia_proto::node::enrollment::{EndpointAnswer, EndpointRequest};
use lucia_proto::pki::csr;
use lucia_proto::pki::endpoint_names::{EndpointName, EndpointNames};
use lucia_proto::test_support::{TestNode, key};
use lucia_worker::ca::{CaKeyPair, generate_issuing_ca, generate_root_ca};

use crate::site::{Site, now};

/// RFC 7515, appendix A.3, and its thumbprint.
const KEY: [&str; 3] = [
    "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU",
    "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0",
    "jpsQnnGQmL-YBIffH1136cspYG6-0iY7X1fCE9-E9LI",
];
const KEY_ID: &str = "oKIywvGUpTVTyxMQ3bwIIeQUudfr_CkLMjCE19ECD-U";

fn program() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/tools/step-ca")
}

#[expect(clippy::disallowed_methods, reason = "tests start a real step-ca; the worker itself starts nothing")]
fn command() -> Command {
    Command::new(program())
}

/// A fleet whose CA is step-ca.
struct Fleet {
    site: Site,
    port: u16,
    root: CaKeyPair,
    issuing: CaKeyPair,
    child: Option<Child>,
}

impl Drop for Fleet {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Fleet {
    fn new() -> Self {
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap().port();
        let more = format!(
            "admission = \"journal\"\nendpoint-names = [\"controller.example\", \"192.0.2.7\"]\n[ca]\nkind = \"step-ca\"\n\
             url = \"https://127.0.0.1:{port}\"\nprovisioner = \"nodes\"\n[directory]\nnames = [\"directory.example\"]\n\
             certificate-days = 6\n"
        );
        let site = Site::bare(&more);
        let root = generate_root_ca(now()).unwrap();
        let issuing = generate_issuing_ca(&root, now()).unwrap();
        let fleet = Self { site, port, root, issuing, child: None };
        fleet.put("root.pem", &fleet.root.pem);
        fleet.put("root.key", &fleet.root.key.to_pem().unwrap());
        fleet.put("issuing.pem", &fleet.issuing.pem);
        fleet.put("issuing.key", &fleet.issuing.key.to_pem().unwrap());
        fleet
    }

    /// With the worker's directory initialized and the provisioner's key in it.
    fn initialized() -> Self {
        let fleet = Self::new();
        fleet.init().expect(0, "provisioner.jwk");
        let [x, y, d] = KEY;
        let jwk =
            serde_json::json!({"kty": "EC", "crv": "P-256", "x": x, "y": y, "d": d, "use": "sig", "alg": "ES256"});
        fleet.write_provisioner_key(&jwk.to_string());
        fleet
    }

    fn init(&self) -> crate::site::RunOutput {
        let [root, root_key, issuing] = ["root.pem", "root.key", "issuing.pem"].map(|name| self.path_of(name));
        self.site.run(&["init", "--root", &root, "--root-key", &root_key, "--issuing", &issuing])
    }

    fn write_provisioner_key(&self, jwk: &str) {
        let path = self.site.path("worker/ca/provisioner.jwk");
        std::fs::write(&path, jwk).unwrap();
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).unwrap();
    }

    fn path_of(&self, name: &str) -> String {
        self.site.path(name).to_str().unwrap().to_owned()
    }

    fn put(&self, name: &str, text: &str) {
        std::fs::write(self.site.path(name), text).unwrap();
    }

    /// Starts step-ca with this provisioner name and maximum certificate lifetime.
    fn start(&mut self, name: &str, longest: &str) {
        let [x, y, _] = KEY;
        let public = serde_json::json!({"kty": "EC", "crv": "P-256", "x": x, "y": y, "use": "sig", "alg": "ES256", "kid": KEY_ID});
        let claims = serde_json::json!({"maxTLSCertDuration": longest, "defaultTLSCertDuration": "24h"});
        let config = serde_json::json!({
            "root": self.path_of("root.pem"), "crt": self.path_of("issuing.pem"), "key": self.path_of("issuing.key"),
            "address": format!("127.0.0.1:{}", self.port), "dnsNames": ["127.0.0.1"],
            // Otherwise it refuses a token issued in the second in which it started.
            "authority": {"disableIssuedAtCheck": true, "provisioners": [
                {"type": "JWK", "name": name, "key": public, "claims": claims},
            ]},
        });
        self.put("ca.json", &config.to_string());
        let child = command()
            .arg(self.path_of("ca.json"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        self.child = Some(child.unwrap());
        for _ in 0..3000 {
            if TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).is_ok() {
                return;
            }
            // A signal only ends the wait early.
            let _ = nix::poll::poll(&mut [], 10_u16);
        }
        panic!("step-ca does not listen on {}", self.port);
    }

    /// Stops this process only.
    fn stop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            child.wait().unwrap();
        }
    }

    fn request_certificate(&mut self, number: u8) -> TestNode {
        let node = TestNode::new(number);
        self.site.controller.approve(&node);
        self.site.controller.request_certificate(&node);
        node
    }

    /// Returns step-ca's address, as `status` shows it while step-ca responds.
    fn ca(&self, code: i32) -> Option<String> {
        let ran = self.site.run(&["status", "--json"]);
        let json: serde_json::Value = serde_json::from_str(&ran.exit(code).out).unwrap();
        json.get("ca")?.as_str().map(str::to_owned)
    }

    /// Counts stored certificates: receipts and ledger lines.
    fn stored_count(&self) -> usize {
        let lines = std::fs::read_to_string(self.site.path("worker/ledger.jsonl")).unwrap();
        let answers = std::fs::read_dir(self.site.path("controller/nodes/enrollment-responses")).unwrap();
        let answers = answers.filter(|entry| entry.as_ref().unwrap().file_name().len() == 37).count();
        std::fs::read_dir(self.site.path("worker/receipts")).unwrap().count()
            + lines.matches("\"issued\"").count()
            + answers
    }
}

#[test]
fn step_ca_init_validates_inputs_and_discards_root_key() {
    let fleet = Fleet::new();
    fleet.site.run(&["init"]).expect(1, "--root");
    fleet.site.run(&["init", "--root", &fleet.path_of("root.pem")]).expect(64, "--root-key");
    let other = generate_root_ca(now()).unwrap();
    fleet.put("root.key", &other.key.to_pem().unwrap());
    fleet.init().expect(1, "--root");
    fleet.put("root.key", "-----BEGIN EC PRIVATE KEY-----\n");
    fleet.init().expect(1, "openssl pkcs8 -topk8 -nocrypt");
    fleet.put("root.key", &fleet.root.key.to_pem().unwrap());
    fleet.put("issuing.pem", &generate_issuing_ca(&other, now()).unwrap().pem);
    fleet.init().exit(1);
    // Nothing was created that would block a retry, and the key is not stored.
    assert!(!fleet.site.path("worker/ca").exists());
    fleet.put("issuing.pem", &fleet.issuing.pem);
    fleet.init().expect(0, "--root-key");
    let files: Vec<String> = std::fs::read_dir(fleet.site.path("worker/ca"))
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    assert!(!files.iter().any(|name| name.ends_with(".key")), "{files:?}");
    fleet.site.run(&["once"]).expect(1, "step crypto jwe decrypt");
    // The embedded CA accepts none of these files.
    let embedded = Site::bare("");
    let [root, root_key, issuing] = ["root.pem", "root.key", "issuing.pem"].map(|name| fleet.path_of(name));
    embedded
        .run(&["init", "--root", &root, "--root-key", &root_key, "--issuing", &issuing])
        .expect(1, "require [ca] kind = \"step-ca\"");
}

#[test]
fn repeated_revocation_needs_the_new_intermediate_of_step_ca() {
    let fleet = Fleet::initialized();
    fleet.put("new.pem", &generate_issuing_ca(&fleet.root, now().plus(crate::fixture::secs(5))).unwrap().pem);
    let revoke = |issuing: &str, input: &str| {
        let (key, issuing) = (fleet.path_of("root.key"), fleet.path_of(issuing));
        fleet.site.run_with_input(&["ca", "renew", "--revoke", "--root-key", &key, "--issuing", &issuing], input)
    };
    // As after an attempt that ended before it replaced anything.
    fleet.put("recovery-in-progress", "ca renew --revoke\n");
    revoke("issuing.pem", "yes\n").expect(1, "in the bundle already");
    revoke("new.pem", "").expect(1, "did not end with yes");
    revoke("new.pem", "yes\n").expect(0, "provisioner");
}

mod soak_only {
    use super::*;

    #[test]
    fn real_step_ca_signs_node_endpoint_and_directory_certificates() {
        let mut fleet = Fleet::initialized();
        let nodes = [fleet.request_certificate(1), fleet.request_certificate(2)];
        let names = ["controller.example", "192.0.2.7"].map(|text| EndpointName::parse(text).unwrap());
        let names = EndpointNames::new(names.to_vec()).unwrap();
        let csr_pem = PemText::try_from(csr::build_endpoint_pem(&names, &key(60))).unwrap();
        let request = EndpointRequest { schema_version: Version, csr_pem };
        fleet.site.controller.put("nodes/enrollment-requests/endpoint.json", &request.to_bytes().unwrap());
        // Before step-ca runs, every node waits with a reason and nothing is stored.
        let here = format!("127.0.0.1:{}", fleet.port);
        fleet.site.once().expect_counts(0, &[("issued", 0)]).expect(0, &here);
        assert_eq!(fleet.stored_count(), 0);
        fleet.start("nodes", "168h");
        fleet.site.once().expect_counts(0, &[("issued", 2)]);
        for node in &nodes {
            fleet.site.accept(node);
        }
        let answer = std::fs::read(fleet.site.path("controller/nodes/enrollment-responses/endpoint.json")).unwrap();
        assert!(EndpointAnswer::from_bytes(&answer).unwrap().success);
        // The directory server, with a CSR that arrived out of band.
        let names = EndpointNames::new(vec![EndpointName::parse("directory.example").unwrap()]).unwrap();
        fleet.put("directory.csr", &csr::build_endpoint_pem(&names, &key(61)));
        let (csr, out) = (fleet.path_of("directory.csr"), fleet.path_of("directory.pem"));
        fleet.site.run(&["sign-directory", "--csr", &csr, "--out", &out]).exit(0);
        assert!(fleet.ca(0).unwrap().contains(&here));
        fleet.stop();
        fleet.site.run(&["status"]).expect(1, &here);
        assert_eq!(fleet.ca(1), None);
    }

    #[test]
    fn step_ca_refusal_is_reported_and_nothing_is_stored() {
        let mut fleet = Fleet::initialized();
        let node = fleet.request_certificate(1);
        for (name, longest, want) in [("nodes", "24h", "403"), ("others", "168h", "401")] {
            fleet.start(name, longest);
            fleet.site.once().expect_counts(0, &[("issued", 0)]).expect(0, want);
            assert_eq!(fleet.stored_count(), 0);
            fleet.stop();
        }
        // A new intermediate of the same root, which the bundle does not name.
        let next = generate_issuing_ca(&fleet.root, now()).unwrap();
        let (pem, secret) = (fleet.issuing.pem.clone(), fleet.issuing.key.to_pem().unwrap());
        fleet.put("issuing.pem", &next.pem);
        fleet.put("issuing.key", &next.key.to_pem().unwrap());
        fleet.start("nodes", "168h");
        fleet.site.once().expect_counts(0, &[("issued", 0)]).expect(0, "--issuing");
        assert_eq!(fleet.stored_count(), 0);
        fleet.stop();
        fleet.put("issuing.pem", &pem);
        fleet.put("issuing.key", &secret);
        fleet.start("nodes", "168h");
        fleet.site.once().expect_counts(0, &[("issued", 1)]);
        fleet.site.accept(&node);
    }

    #[test]
    fn renewal_takes_a_newer_intermediate_of_step_ca() {
        let mut fleet = Fleet::initialized();
        let renew = |fleet: &Fleet, ca: &CaKeyPair| {
            fleet.put("issuing.pem", &ca.pem);
            fleet.put("issuing.key", &ca.key.to_pem().unwrap());
            fleet.site.run(&[
                "ca",
                "renew",
                "--root-key",
                &fleet.path_of("root.key"),
                "--issuing",
                &fleet.path_of("issuing.pem"),
            ])
        };
        let [earlier, later] = [now().minus(crate::fixture::secs(60)), now().plus(crate::fixture::secs(5))];
        fleet.site.run(&["ca", "renew", "--root-key", &fleet.path_of("root.key")]).expect(64, "--issuing");
        renew(&fleet, &fleet.issuing).expect(1, "already");
        renew(&fleet, &generate_issuing_ca(&fleet.root, earlier).unwrap()).expect(1, "not newer");
        renew(&fleet, &generate_issuing_ca(&generate_root_ca(now()).unwrap(), later).unwrap())
            .expect(1, "nothing was changed");
        renew(&fleet, &generate_issuing_ca(&fleet.root, later).unwrap()).exit(0);
        let node = fleet.request_certificate(1);
        fleet.start("nodes", "168h");
        fleet.site.once().expect_counts(0, &[("issued", 1)]);
        fleet.site.accept(&node);
    }
}
