//! Checks docs/protocol.md against the built programs: a Python client written from that document alone
//! (tests/client/README.md), and what the document says about waiting for a certificate.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use http_body_util::Full;
use hyper::Request;
use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::TaskId;
use lucia_proto::base::limits::{CHAIN_CERTIFICATES_MAX, CHAIN_PEM_MAX, ORDER_LIFETIME_MAX};
use lucia_proto::base::pem;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::report::{EnrollRequest, MachineCall, Purpose};
use lucia_proto::orders::{Body, Draft, Exec, Interpreter, OrderHead, Script, ScriptInputs, SignedOrder, Terms};
use lucia_proto::owners::owner::OwnerId;
use lucia_proto::pki::chain::Root;
use lucia_proto::pki::csr;
use lucia_proto::pki::key::Fingerprint;
use lucia_proto::test_support::key;
use lucia_tests::hostile_controller::until;
use lucia_tests::programs::{CONTROLLER_NAME, Running, Scratch, Site, run_within};
use lucia_tests::sim::{Dialer, Failure, SimNode};
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::real_programs::programs_dir;

/// Debian's own, which sees python3-cryptography.
const PYTHON: &str = "/usr/bin/python3";
const HOSTNAME: &str = "outsider";

/// A controller, a worker, and the directory of an owner's luciactl. A test that fails prints all their logs.
struct Fleet {
    worker: Running,
    _controller: Running,
    site: Site,
    home: Scratch,
}

impl Drop for Fleet {
    fn drop(&mut self) {
        for name in ["lucia-enrollment-worker", "lucia-controller", "client-1", "client-2", "client-3"] {
            if let (true, Ok(log)) =
                (std::thread::panicking(), fs::read_to_string(self.site.file(&format!("{name}.log"))))
            {
                let mut lines: Vec<_> = log.lines().collect();
                lines.dedup();
                eprintln!("--- {name}\n{}", lines.join("\n"));
            }
        }
    }
}

impl Fleet {
    async fn up(bin: &Path, admission: &str) -> Self {
        let site = Site::create(bin, "outsider", 64, admission).unwrap();
        // luciactl needs a name that resolves.
        for file in ["controller.toml", "worker.toml"].map(|file| site.file(file)) {
            let name = format!("\"{CONTROLLER_NAME}\"");
            let text = fs::read_to_string(&file).unwrap().replacen(&name, &format!("{name}, \"localhost\""), 1);
            fs::write(file, text).unwrap();
        }
        let (worker, controller) = site.up().await.unwrap();
        Self { worker, _controller: controller, site, home: Scratch::new("outsider-owner").unwrap() }
    }

    fn run_luciactl(&self, args: &[&str]) -> Result<String, Failure> {
        let config = self.home.path().join("luciactl.toml");
        let args = [&["--config", config.to_str().unwrap()], args].concat();
        let output = run_within(&self.site.bin.join("luciactl"), &args, Duration::from_secs(90))?;
        Ok(String::from_utf8(output.stdout)?)
    }

    fn run_worker(&self, args: &[&str]) -> Result<(), Failure> {
        let config = self.site.file("worker.toml");
        self.site.run("lucia-enrollment-worker", &[args, &["--config", &config]].concat()).map(drop)
    }

    /// Makes alice an owner, and returns the fingerprint of her key.
    fn first_owner(&self) -> Fingerprint {
        let (url, root) =
            (format!("https://localhost:{}", self.site.address.port()), self.site.file("worker/ca/root.pem"));
        let login = ["--json", "login", &url, "--root", &root, "--name", "alice"];
        let application = self.run_luciactl(&[&login[..], &["--no-passphrase", "--no-wait"]].concat()).unwrap();
        let application: Value = serde_json::from_str(&application).unwrap();
        let (code, hex) =
            (application["verificationCode"].as_str().unwrap(), application["fingerprint"].as_str().unwrap());
        wait("alice's application", || self.run_worker(&["owner", "approve", code, "--fingerprint", hex]).ok());
        wait("the roster", || self.run_luciactl(&["account", "owners"]).ok());
        hex.parse().unwrap()
    }

    fn json(&self, file: &str) -> Value {
        serde_json::from_slice(&fs::read(self.site.file(file)).unwrap()).unwrap()
    }

    /// The one machine in the controller's journal.
    fn machine(&self) -> Value {
        self.json("controller/onboarding/state.json")["devices"][0].clone()
    }

    fn client(&self, run: u8, more: &[&str]) -> Running {
        let script = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("client/node.py");
        let url = format!("https://{CONTROLLER_NAME}:{}", self.site.address.port());
        let (root, state) = (self.site.file("worker/ca/root.pem"), self.site.file("client"));
        fs::create_dir_all(&state).unwrap();
        let place = ["-B", script.to_str().unwrap(), "--controller", &url, "--address", "127.0.0.1"];
        let args = [&place[..], &["--root", &root, "--state", &state, "--hostname", HOSTNAME], more].concat();
        Running::start(Path::new(PYTHON), &args, Path::new(&self.site.file(&format!("client-{run}.log")))).unwrap()
    }

    /// Returns an order that is valid except that it is signed by a key other than the owner's.
    fn forged(&self, owner: Fingerprint, node: Fingerprint, script: &str) -> SignedOrder {
        let now = lucia_daemon::clock::now();
        let script = Script::new(script.as_bytes()).unwrap();
        let body = Body::Exec(Exec {
            interpreter: Interpreter::Sh,
            script: script.into(),
            timeout_seconds: 10,
            memory_mib: None,
            account: None,
            inputs: ScriptInputs::default(),
        });
        let head = OrderHead {
            kind: body.kind(),
            fleet: Root::from_pem(&self.site.root_pem().unwrap()).unwrap().sha256(),
            owner: OwnerId::from_first_key(&owner),
            nodes: vec![node.node_id()],
            body_sha256: Digest::ZERO,
            issued_at: now,
            terms: Terms::Once { not_after: now.plus(ORDER_LIFETIME_MAX), nonce: Nonce::from_bytes(&[1; 32]) },
        };
        let draft = Draft::new(head, &body).unwrap();
        let draft = draft.parse().unwrap();
        let mut signature = draft.sign(OwnerId::from_first_key(&owner), &key(9));
        signature.key = owner;
        draft.with_signatures(vec![signature])
    }
}

#[track_caller]
fn wait<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    (0..3).find_map(|_| until(&mut look)).unwrap_or_else(|| panic!("timed out waiting for {what}"))
}

/// Waits for a line of the client that has all these members.
#[track_caller]
fn wait_for_event(client: &mut Running, members: &[(&str, &str)]) -> Value {
    wait(&format!("the client to print {members:?}"), || {
        let (has_ended, output) = (client.has_ended(), client.output());
        let mut lines = output.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let found = lines.find(|line| members.iter().all(|(name, value)| line[*name] == *value));
        assert!(found.is_some() || !has_ended, "the client ended before it printed {members:?}");
        found
    })
}

/// The hash of the first certificate in a file's `certificatePem`.
fn certificate_hash(file: &Value) -> String {
    let chain = file["certificatePem"].as_str().unwrap();
    Digest::of(&pem::decode_many(chain, "CERTIFICATE", CHAIN_PEM_MAX, CHAIN_CERTIFICATES_MAX).unwrap()[0]).to_string()
}

/// One `enroll` call: its status, and what it says that it waits for.
async fn enroll(dialer: &Dialer, node: &mut SimNode, task_id: &TaskId) -> (u16, Option<String>) {
    // Under the limit of proofs.
    tokio::time::sleep(Duration::from_millis(200)).await;
    let csr_pem = csr::build_node_pem(&node.id, &node.hostname, &node.key);
    let report =
        EnrollRequest { node_id: node.id.clone(), purpose: Purpose::Enroll, task_id: task_id.clone(), csr_pem };
    node.forget_challenge();
    let call = MachineCall { proof: node.sign(&report, Endpoint::MachineChallenge).await.unwrap() };
    let request = Request::post(Endpoint::Enroll.path_for(&node.id)).header("Host", CONTROLLER_NAME);
    let request =
        request.header("Content-Type", "application/json").body(Full::from(serde_json::to_vec(&call).unwrap()));
    let answer = dialer.connect().await.unwrap().send_request(request.unwrap()).await.unwrap();
    let waits = answer.headers().get("Lucia-Waiting-For").map(|value| value.to_str().unwrap().to_owned());
    (answer.status().as_u16(), waits)
}

#[tokio::test]
async fn pending_response_says_who_it_waits_for() {
    let bin = programs_dir();
    let fleet = Fleet::up(&bin, "operator").await;
    fleet.site.ctl(&["machines", "open", "--minutes", "10"]).unwrap();
    let dialer = Dialer::new(fleet.site.address, CONTROLLER_NAME, &fleet.site.root_pem().unwrap()).unwrap();
    let mut node = SimNode::connect(&dialer, 1).await.unwrap();
    node.discover().await.unwrap();
    let fingerprint = node.key.public().fingerprint();
    let (code, hex) = (fingerprint.verification_code().to_string(), fingerprint.to_string());
    let approve = [
        "machines",
        "approve",
        &code,
        "--fingerprint",
        &hex,
        "--hostname",
        node.hostname.as_str(),
        "--disk",
        "sim-disk",
    ];
    fleet.site.ctl(&[&approve[..], &["--yes"]].concat()).unwrap();
    let task_id = node.install().await.unwrap();

    // A running worker can see the request before the controller has answered the first call.
    fleet.worker.signal(Signal::SIGSTOP);
    let mut seen = vec![enroll(&dialer, &mut node, &task_id).await];
    fleet.worker.signal(Signal::SIGCONT);
    for _ in 0..300 {
        let answer = enroll(&dialer, &mut node, &task_id).await;
        if !seen.contains(&answer) {
            if answer.1.as_deref() == Some("person") {
                fleet.run_worker(&["approve", &code, "--fingerprint", &hex]).unwrap();
            }
            seen.push(answer);
        }
        if seen.last().is_some_and(|(status, _)| *status != 202) {
            break;
        }
    }
    assert_eq!(seen, [(202, Some("worker".to_owned())), (202, Some("person".to_owned())), (200, None)]);
    let note = fleet.site.file(&format!("controller/nodes/enrollment-responses/{}.waiting", node.id));
    assert!(!Path::new(&note).exists());
}

mod system {
    use super::*;

    #[tokio::test]
    async fn independent_client_joins_renews_runs_an_order_and_leaves() {
        let bin = programs_dir();
        let fleet = Fleet::up(&bin, "owner").await;
        let alice = fleet.first_owner();
        fleet.run_luciactl(&["machines", "open", "--minutes", "10"]).unwrap();

        let mut client = fleet.client(1, &[]);
        let discovered = wait_for_event(&mut client, &[("event", "discovered")]);
        let hex = discovered["fingerprint"].as_str().unwrap();
        let node: Fingerprint = hex.parse().unwrap();
        let code = node.verification_code();
        fleet
            .run_luciactl(&[
                "machines",
                "approve",
                code.as_str(),
                "--fingerprint",
                hex,
                "--hostname",
                HOSTNAME,
                "--yes",
            ])
            .unwrap();
        wait_for_event(&mut client, &[("event", "heartbeat")]);
        assert_eq!(fleet.machine()["phase"], "Managed");
        let file = |dir: &str| format!("{dir}/{}.json", node.node_id());
        let mut first = fleet.json(&file("worker/receipts"));
        wait_for_event(&mut client, &[("event", "certificate"), ("sha256", &certificate_hash(&first))]);
        client.terminate();

        // What two days would do: the worker sees five days left, and the controller has dropped the answered request.
        first["notAfter"] = lucia_daemon::clock::now().plus(Duration::from_secs(5 * 86_400)).to_string().into();
        fs::write(fleet.site.file(&file("worker/receipts")), first.to_string()).unwrap();
        fs::remove_file(fleet.site.file(&file("controller/nodes/enrollment-requests"))).unwrap();
        let (ran, offer) = (fleet.site.file("ran"), fleet.site.file("forged.json"));
        let forged = fleet.forged(alice, node, &format!("echo forged >>{ran}\n"));
        fs::write(&offer, forged.to_bytes().unwrap()).unwrap();

        let mut client = fleet.client(2, &["--renew", "--offer", &offer]);
        let renewed = wait("a new certificate from the worker", || {
            assert!(!client.has_ended(), "the client ended before it renewed");
            Some(fleet.json(&file("worker/receipts")))
                .filter(|receipt| certificate_hash(receipt) != certificate_hash(&first))
        });
        assert_eq!(renewed["csrSha256"], first["csrSha256"], "the client must send the same CSR");
        wait_for_event(&mut client, &[("event", "heartbeat"), ("certificate", &certificate_hash(&renewed))]);
        let record = lucia_tests::database::rows(&fleet.site.dir.path().join("controller"), "node_records").unwrap();
        let record = serde_json::from_str(record.values().next().unwrap()).unwrap();
        assert_eq!(certificate_hash(&record), certificate_hash(&renewed));
        wait_for_event(
            &mut client,
            &[("event", "order"), ("id", &forged.id().to_string()), ("refused", "signature_invalid")],
        );

        // luciactl succeeds once the controller has stored a successful result, and prints the output from there.
        let script = fleet.site.file("script.sh");
        fs::write(&script, format!("echo signed >>{ran}\necho \"the answer is $((6 * 7))\"\n")).unwrap();
        let printed = fleet.run_luciactl(&["exec", "--node", HOSTNAME, &script, "--yes"]).unwrap();
        assert!(printed.contains("the answer is 42"), "{printed}");
        wait_for_event(&mut client, &[("event", "result")]);
        client.terminate();
        assert_eq!(fs::read_to_string(ran).unwrap(), "signed\n");

        assert_eq!(fleet.client(3, &["--leave"]).wait_for_exit().and_then(|status| status.code()), Some(0));
        assert!(fleet.machine()["leftAt"].is_string(), "{}", fleet.machine());
    }
}
