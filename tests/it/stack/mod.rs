//! Hostile HTTP, JSON, proofs and certificates through the whole stack: the built controller and worker, over TLS on loopback.
//!
//! Each row is refused with its code, and leaves every file of controller and worker unchanged, byte for byte. `cargo
//! test -p lucia-tests` alone builds no programs; without them the tables count as skipped.

mod certificates;
mod edge;
mod hostile;
mod json;
mod proofs;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use hyper::body::Bytes;
use hyper::client::conn::http1::SendRequest;
use lucia_proto::base::challenge::{Challenge, signed_text};
use lucia_proto::base::code::{Code, ErrorBody};
use lucia_proto::base::ids::{NodeId, TaskId};
use lucia_proto::calls::{Caller, Endpoint};
use lucia_proto::node::report::{HeaderProof, MachineCall, NodeCall, PROOF_HEADER, Proof};
use lucia_proto::pki::key::PrivateKey;
use lucia_tests::programs::{CONTROLLER_NAME, Running, Site};
use lucia_tests::sim::{Dialer, SimNode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::real_programs::programs_dir;

/// Both programs, and two enrolled nodes.
struct Stack {
    site: Site,
    target: Dialer,
    worker: Running,
    controller: Running,
    nodes: Vec<SimNode>,
    task: TaskId,
    /// The first node's last heartbeat.
    beat: String,
}

#[derive(Debug)]
struct StackReply {
    status: u16,
    headers: hyper::HeaderMap,
    body: Bytes,
}

impl StackReply {
    fn code(&self) -> Option<Code> {
        serde_json::from_slice::<ErrorBody>(&self.body).ok().map(|body| body.error.code)
    }
}

impl Stack {
    async fn up(name: &str) -> Self {
        let bin = programs_dir();
        let site = Site::create(&bin, name, 64, "journal").unwrap();
        let (worker, controller) = site.up().await.unwrap();
        open_window(&site);
        let target = Dialer::new(site.address, CONTROLLER_NAME, &site.root_pem().unwrap()).unwrap();
        let mut nodes = Vec::new();
        let mut tasks = Vec::new();
        for number in 1..=2 {
            let (node, task) = join(&site, &target, number).await;
            nodes.push(node);
            tasks.push(task);
        }
        let beat = serde_json::to_string(&nodes[0].report().unwrap()).unwrap();
        let mut stack = Self { site, target, worker, controller, nodes, task: tasks.swap_remove(0), beat };
        stack.restart().await;
        stack
    }

    /// Restarts both programs, which flushes their in-memory state to disk.
    async fn restart(&mut self) {
        self.controller.terminate();
        self.worker.terminate();
        (self.worker, self.controller) = self.site.up().await.unwrap();
        // The worker answers what it finds, for the last time in this story.
        tokio::time::timeout(Duration::from_secs(20), async {
            while self.files() != {
                tokio::time::sleep(Duration::from_millis(700)).await;
                self.files()
            } {}
        })
        .await
        .unwrap();
    }

    fn id(&self) -> &NodeId {
        &self.nodes[0].id
    }

    /// Returns every file of both programs, except timestamps, locks and the worker's position in the journal.
    fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut files = BTreeMap::new();
        for dir in ["controller", "worker"] {
            walk(&self.site.dir.path().join(dir), &mut files);
        }
        files
    }

    /// Panics with the names of any changed files.
    #[track_caller]
    fn assert_unchanged(&self, before: &BTreeMap<PathBuf, Vec<u8>>) {
        let now = self.files();
        let names = before.keys().chain(now.keys()).filter(|name| before.get(*name) != now.get(*name));
        let text = |files: &BTreeMap<PathBuf, Vec<u8>>, name: &Path| {
            files.get(name).map(|bytes| String::from_utf8_lossy(bytes).into_owned())
        };
        let changed: Vec<_> = names.map(|name| (name, text(before, name), text(&now, name))).collect();
        assert!(changed.is_empty(), "{changed:#?}\n{}", self.logs());
    }

    /// Opens an unauthenticated connection.
    async fn stranger(&self) -> Stranger {
        Stranger { target: self.target.clone(), sender: self.target.connect().await.unwrap() }
    }

    fn key(&self) -> &PrivateKey {
        &self.nodes[0].key
    }

    fn certificate(&self) -> String {
        self.nodes[0].certificate_pem.clone().unwrap()
    }

    /// Signs a report with this key over this challenge.
    fn prove(&self, key: &PrivateKey, challenge: &Challenge, report: &str) -> Proof {
        let text = signed_text(&challenge.challenge_id, &challenge.nonce, report);
        Proof {
            challenge_id: challenge.challenge_id.clone(),
            report_json: report.to_owned(),
            signature: key.sign(&text).to_text(),
        }
    }

    /// Checks that the node still works after the refused requests.
    async fn assert_node_works(&mut self) {
        let answer = self.nodes[0].heartbeat().await;
        let answer = match answer {
            Ok(answer) => answer,
            Err(_) => {
                self.nodes[0].reconnect().await.unwrap();
                self.nodes[0].heartbeat().await.unwrap()
            }
        };
        assert_eq!(answer.status, 200, "{}", String::from_utf8_lossy(&answer.body));
    }

    /// Returns both programs' logs, for a failure message.
    fn logs(&self) -> String {
        format!("worker: {}\ncontroller: {}", self.worker.output(), self.controller.output())
    }
}

/// The window is closed after each start.
fn open_window(site: &Site) {
    site.ctl(&["machines", "open", "--minutes", "30"]).unwrap();
}

async fn join(site: &Site, target: &Dialer, number: u32) -> (SimNode, TaskId) {
    let (mut node, task) = approved(site, target, number).await;
    for _ in 0..100 {
        if node.enroll(&task).await.unwrap() {
            assert_eq!(node.heartbeat().await.unwrap().status, 200);
            return (node, task);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("no certificate")
}

/// A machine that was approved and installed, and has not asked for a certificate.
async fn approved(site: &Site, target: &Dialer, number: u32) -> (SimNode, TaskId) {
    let mut node = SimNode::connect(target, number).await.unwrap();
    node.discover().await.unwrap();
    let fingerprint = node.key.public().fingerprint();
    let (shown, whole) = (fingerprint.verification_code().to_string(), fingerprint.to_string());
    let hostname = node.hostname.to_string();
    let approval = [
        "machines",
        "approve",
        &shown,
        "--fingerprint",
        &whole,
        "--hostname",
        &hostname,
        "--disk",
        "sim-disk",
        "--yes",
    ];
    site.ctl(&approval).unwrap();
    let task = node.install().await.unwrap();
    (node, task)
}

pub(crate) fn walk(dir: &Path, files: &mut BTreeMap<PathBuf, Vec<u8>>) {
    for entry in std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap()) {
        let path = entry.path();
        let name = entry.file_name();
        let name = name.to_string_lossy();
        // A running worker replaces the ignored files at any moment, through a pending file.
        let name = name.strip_prefix('.').and_then(|rest| rest.strip_suffix(".pending")).unwrap_or(&name);
        if entry.file_type().unwrap().is_dir() {
            walk(&path, files);
        } else if name != "enrollment-worker.json" && name != "ledger.head" && !name.contains("lease")
            // SQLite's readers write to it too.
            && name != "controller.db-shm"
        {
            // The file may be being replaced, in which case it differs anyway.
            let bytes = std::fs::read(&path).unwrap_or_default();
            files.insert(path, if name == "ledger.jsonl" { decisions(&bytes) } else { bytes });
        }
    }
}

/// Returns the ledger's lines without sequence numbers, and without those that a later journal check adds.
fn decisions(ledger: &[u8]) -> Vec<u8> {
    let lines = String::from_utf8_lossy(ledger);
    let lines = lines.lines().filter_map(|line| {
        let mut line: serde_json::Value = serde_json::from_str(line).ok()?;
        let members = line.as_object_mut()?;
        members.retain(|name, _| name != "seq" && name != "prev");
        (members["kind"] != "journalSeen").then(|| format!("{line}\n"))
    });
    lines.collect::<String>().into_bytes()
}

/// The response timeout: longer than any of the controller's deadlines.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A client that can send anything.
struct Stranger {
    target: Dialer,
    sender: SendRequest<Full<Bytes>>,
}

impl Stranger {
    async fn send(&mut self, request: hyper::Request<Full<Bytes>>) -> StackReply {
        if self.sender.ready().await.is_err() {
            self.sender = self.target.connect().await.unwrap();
        }
        // An oversized body is not read to its end, so the response may be lost with the connection.
        let answer = tokio::time::timeout(TIMEOUT, self.sender.send_request(request)).await;
        let Ok(answer) = answer.expect("an answer within a minute") else {
            return StackReply { status: 0, headers: hyper::HeaderMap::new(), body: Bytes::new() };
        };
        let (head, body) = answer.into_parts();
        let body = tokio::time::timeout(TIMEOUT, body.collect()).await.expect("a whole answer within a minute");
        StackReply { status: head.status.as_u16(), headers: head.headers, body: body.unwrap().to_bytes() }
    }

    async fn get(&mut self, path: &str, proof: Option<String>) -> StackReply {
        let mut request = hyper::Request::get(path).header("host", CONTROLLER_NAME);
        if let Some(proof) = proof {
            request = request.header(PROOF_HEADER, proof);
        }
        self.send(request.body(Full::default()).unwrap()).await
    }

    async fn post(&mut self, path: &str, body: impl Into<Bytes>) -> StackReply {
        let request = hyper::Request::post(path).header("host", CONTROLLER_NAME);
        self.send(request.header("content-type", "application/json").body(Full::new(body.into())).unwrap()).await
    }

    async fn challenge(&mut self, id: &NodeId) -> Challenge {
        let reply = self.get(&Endpoint::NodeChallenge.path_for(id), None).await;
        serde_json::from_slice(&reply.body).unwrap()
    }

    /// Sends a proof in the form that this call expects.
    async fn send_proof(&mut self, call: Endpoint, id: &NodeId, certificate_pem: &str, proof: Proof) -> StackReply {
        let path = call.path_for(id);
        let body = match (call.method(), call.caller()) {
            ("GET", _) => return self.get(&path, Some(HeaderProof { certificate_pem: None, proof }.to_header())).await,
            (_, Caller::Node) => serde_json::to_vec(&NodeCall { certificate_pem: certificate_pem.to_owned(), proof }),
            _ => serde_json::to_vec(&MachineCall { proof }),
        };
        self.post(&path, body.unwrap()).await
    }
}

/// Sends bytes over a new TLS connection, and returns the response up to EOF or a pause.
async fn send_raw(target: &Dialer, bytes: &[u8]) -> Vec<u8> {
    let mut stream = target.connect_tls().await.unwrap();
    // The request may be refused before it is fully sent.
    let _ = stream.write_all(bytes).await;
    let mut received = Vec::new();
    let _ = tokio::time::timeout(Duration::from_secs(5), stream.read_to_end(&mut received)).await;
    received
}
