//! Schemathesis makes the described calls with valid and invalid input, and checks each answer against the description:
//! no server errors, no undocumented status, no body outside its schema.
//!
//! It speaks plain HTTP to a forwarder here, which passes each call on over the controller's socket, or over TLS with
//! an owner's proof. The forwarder substitutes real ids and codes in some calls, since they cannot be guessed.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use lucia_people::api::calls::{Access, PeopleCall};
use lucia_people::api::owner_api::DraftView;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::json;
use lucia_proto::calls::Endpoint;
use lucia_proto::orders::{OrderId, OrderKind};
use lucia_proto::owners::owner_proof::{Method, OWNER_PROOF_HEADER, OwnerProof, OwnerRequest};
use lucia_proto::test_support::OrderWorld;
use lucia_proto::test_support::soak::{rounds, seed_or};
use tokio::time::Instant;

use crate::machine::Machine;
use crate::owners::{challenge, site_with_owners};
use crate::site::{NAME, RawResponse, Scratch, Site, read_response};

/// Cases per phase and call. Together with the boundary cases, the run takes about a minute.
const EXAMPLES: &str = "8";
const SOAK_EXAMPLES: &str = "80";
/// Ends a run that hangs.
const TIMEOUT: Duration = Duration::from_secs(720);
/// An owner's calls are rate-limited, so calls that come sooner go over the socket, which is not.
const BETWEEN_PROOFS: Duration = Duration::from_millis(120);

/// Where `make soak` puts it.
fn program() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/schemathesis/bin/schemathesis")
}

struct Forwarder<'a> {
    site: &'a Site,
    world: &'a OrderWorld,
    ids: Vec<String>,
    codes: Vec<String>,
    call_count: AtomicUsize,
    proved: Mutex<Instant>,
    by_proof: AtomicUsize,
    by_socket: AtomicUsize,
    /// Calls that got no answer.
    silent: Mutex<Vec<String>>,
    finished: AtomicBool,
}

/// A request as received.
struct ReceivedRequest {
    method: String,
    target: String,
    headers: Vec<(String, String)>,
    body: Vec<u8>,
}

fn read_request(stream: &mut TcpStream) -> Option<ReceivedRequest> {
    let (mut bytes, mut buffer) = (Vec::new(), [0; 16 * 1024]);
    let mut more = |bytes: &mut Vec<u8>| match stream.read(&mut buffer) {
        Ok(count) if count > 0 => {
            bytes.extend_from_slice(&buffer[..count]);
            Some(())
        }
        _ => None,
    };
    let end = loop {
        if let Some(at) = bytes.windows(4).position(|four| four == b"\r\n\r\n") {
            break at + 4;
        }
        more(&mut bytes)?;
    };
    let head = String::from_utf8_lossy(&bytes[..end]).into_owned();
    let mut lines = head.split("\r\n");
    let mut first = lines.next()?.split(' ');
    let (method, target) = (first.next()?.to_owned(), first.next()?.to_owned());
    let headers: Vec<(String, String)> = lines
        .filter_map(|line| line.split_once(": "))
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    let length = headers.iter().find(|(name, _)| name.eq_ignore_ascii_case("content-length"));
    let length: usize = length.map_or(0, |(_, value)| value.parse().unwrap());
    while bytes.len() < end + length {
        more(&mut bytes)?;
    }
    Some(ReceivedRequest { method, target, headers, body: bytes[end..end + length].to_vec() })
}

impl Forwarder<'_> {
    /// Forwards calls until the run ends.
    fn run(&self, listener: &TcpListener) {
        std::thread::scope(|scope| {
            for stream in listener.incoming() {
                if self.finished.load(Ordering::SeqCst) {
                    return;
                }
                let mut stream = stream.unwrap();
                stream.set_read_timeout(Some(TIMEOUT)).unwrap();
                scope.spawn(move || {
                    // An answer to HEAD has no body to validate.
                    let Some(received) = read_request(&mut stream).filter(|received| received.method != "HEAD") else {
                        return;
                    };
                    let answered = self.forward(&received);
                    if answered.is_none() {
                        let body = String::from_utf8_lossy(&received.body).into_owned();
                        let call = format!("{} {} {:?} {body:?}", received.method, received.target, received.headers);
                        self.silent.lock().unwrap().push(call);
                    }
                    let _ = answered.map(|answered| stream.write_all(&serialize_response(&answered)));
                });
            }
        });
    }

    /// Rewrites the target with a real id or code two times out of three, and without a long wait for events.
    fn target(&self, received: &str) -> String {
        let turn = self.call_count.fetch_add(1, Ordering::SeqCst);
        let (path, query) = received.split_once('?').map_or((received, None), |(path, query)| (path, Some(query)));
        if let (true, Some(query)) = (path == PeopleCall::Events.path(), query) {
            let shorter = |part: &str| match part.strip_prefix("wait=").map(str::parse::<u8>) {
                Some(Ok(2..=25)) => "wait=1".to_owned(),
                _ => part.to_owned(),
            };
            return format!("{path}?{}", query.split('&').map(shorter).collect::<Vec<_>>().join("&"));
        }
        let rows = Endpoint::ALL.iter().map(|row| row.path()).chain(PeopleCall::ALL.iter().map(|row| row.path()));
        for row in rows.filter(|row| row.starts_with("/api/host/")) {
            for (place, known) in [("{id}", &self.ids), ("{code}", &self.codes)] {
                let Some((before, after)) = row.split_once(place) else { continue };
                let inner = path.strip_prefix(before).and_then(|rest| rest.strip_suffix(after));
                // A malformed one is forwarded unchanged, since it must be refused.
                if inner.is_some_and(|inner| crate::openapi::segment_matches(place, inner)) && !turn.is_multiple_of(3) {
                    let query = query.map_or(String::new(), |query| format!("?{query}"));
                    return format!("{before}{}{after}{query}", known[turn % known.len()]);
                }
            }
        }
        received.to_owned()
    }

    fn forward(&self, received: &ReceivedRequest) -> Option<RawResponse> {
        let target = self.target(&received.target);
        let path = target.split('?').next().unwrap_or_default();
        let row = PeopleCall::ALL.iter().find(|row| row.path() == path && row.method() == received.method);
        let met = row.is_some_and(|row| row.caller() == Access::RateLimited);
        let proof = if met { None } else { self.proof(received, &target) };
        let bytes = request(received, &target, proof.as_deref());
        if met || proof.is_some() {
            self.by_proof.fetch_add(1, Ordering::SeqCst);
            let mut stream = self.site.tls();
            let _ = stream.write_all(&bytes);
            return read_response(&mut stream);
        }
        self.by_socket.fetch_add(1, Ordering::SeqCst);
        let mut stream = self.site.operator();
        let _ = stream.write_all(&bytes);
        read_response(&mut stream)
    }

    /// An owner's proof, if one may be made now and the target can be signed.
    fn proof(&self, received: &ReceivedRequest, target: &str) -> Option<String> {
        let mut proved = self.proved.lock().unwrap();
        // On a slow machine a proof is always due, and the socket would get no calls.
        let has_its_half = self.by_proof.load(Ordering::SeqCst) > self.by_socket.load(Ordering::SeqCst);
        if proved.elapsed() < BETWEEN_PROOFS || has_its_half {
            return None;
        }
        let request = OwnerRequest {
            fleet: self.site.ca.root().sha256(),
            owner: self.world.alice.id.clone(),
            method: Method::from_name(&received.method)?,
            target: target.parse().ok()?,
            body_sha256: Digest::of(&received.body),
        };
        *proved = Instant::now();
        Some(OwnerProof::sign(&request, &challenge(self.site), &self.world.alice.key).unwrap().to_header())
    }
}

/// Builds the forwarded request, with our own credentials and length.
fn request(received: &ReceivedRequest, target: &str, proof: Option<&str>) -> Vec<u8> {
    const OURS: &[&str] = &[
        "host",
        "connection",
        "content-length",
        "transfer-encoding",
        "cookie",
        "authorization",
        "accept-encoding",
        "x-lucia-owner-proof",
    ];
    let mut head = format!("{} {target} HTTP/1.1\r\nHost: {NAME}\r\n", received.method);
    for (name, value) in received.headers.iter().filter(|(name, _)| !OURS.contains(&name.to_ascii_lowercase().as_str()))
    {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    if let Some(proof) = proof {
        head.push_str(&format!("{OWNER_PROOF_HEADER}: {proof}\r\n"));
    }
    if !received.body.is_empty() || received.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("content-length"))
    {
        head.push_str(&format!("Content-Length: {}\r\n", received.body.len()));
    }
    [format!("{head}\r\n").as_bytes(), &received.body].concat()
}

fn serialize_response(answer: &RawResponse) -> Vec<u8> {
    let mut text = format!("HTTP/1.1 {} -\r\nConnection: close\r\n", answer.status);
    for (name, value) in answer.headers.iter().filter(|(name, _)| name != "connection") {
        text.push_str(&format!("{name}: {value}\r\n"));
    }
    format!("{text}\r\n{}", answer.body).into_bytes()
}

#[expect(clippy::disallowed_methods, reason = "a test drives another program")]
fn run(dir: &Scratch, port: u16) -> (Option<i32>, String) {
    let url = format!("http://127.0.0.1:{port}");
    let (output, settings) = (dir.path().join("said"), dir.path().join("settings.toml"));
    // An oversized body is refused before it is read.
    let refusals = r#"["400", "401", "403", "404", "405", "408", "409", "413", "415", "429", "431"]"#;
    std::fs::write(&settings, format!("[checks.negative_data_rejection]\nexpected-statuses = {refusals}\n")).unwrap();
    let file = std::fs::File::create(&output).unwrap();
    let mut child = Command::new(program())
        .arg("--config-file")
        .arg(settings)
        .args(["run", &format!("{url}/api/openapi.json"), "--url", &url, "--no-color"])
        // A stream never ends. Its answers are checked in `page`.
        .args(["--exclude-operation-id", "Stream"])
        .args(["--checks", "not_a_server_error,status_code_conformance,content_type_conformance"])
        .args(["--checks", "response_headers_conformance,response_schema_conformance,negative_data_rejection"])
        .args(["--phases", "examples,coverage,fuzzing", "--max-examples", rounds(EXAMPLES, SOAK_EXAMPLES)])
        .args(["--seed", &seed_or(20_261_130).to_string()])
        .args(["--generation-with-security-parameters", "false", "--generation-database", "none"])
        .args(["--workers", "1", "--suppress-health-check", "all", "--request-timeout", "30"])
        .current_dir(dir.path())
        .stdin(Stdio::null())
        .stdout(file.try_clone().unwrap())
        .stderr(file)
        .spawn()
        .unwrap();
    let until = Instant::now() + TIMEOUT * rounds(1, 10);
    let status = loop {
        if let Some(status) = child.try_wait().unwrap() {
            break status.code();
        }
        if Instant::now() > until {
            child.kill().unwrap();
            child.wait().unwrap();
            break None;
        }
        std::thread::park_timeout(Duration::from_millis(50));
    };
    (status, std::fs::read_to_string(output).unwrap())
}

/// The code of an order about SSH keys that waits for a signature.
fn drafted(site: &Site, world: &OrderWorld, node: &Machine) -> String {
    let draft = world.draft(OrderKind::SshKey, |head| head.nodes = vec![node.id().clone()]);
    let body = json::to_string(&draft).unwrap();
    let _: DraftView = site.operator_call("POST", PeopleCall::AddDraft.path(), &body).read();
    OrderId::from_head_json(&draft.head_json).verification_code().to_string()
}

mod soak_only {
    use super::*;

    #[test]
    fn schemathesis_finds_no_answer_that_is_not_described() {
        let (site, world) = site_with_owners();
        let node = Machine::managed(&site, 1);
        let waiting: Vec<Machine> = (10..14).map(Machine::new).collect();
        for machine in &waiting {
            assert_eq!(machine.discover(&site).status, 200);
        }
        let forwarder = Forwarder {
            ids: std::iter::once(&node).chain(&waiting).map(|machine| machine.id().to_string()).collect(),
            codes: vec![drafted(&site, &world, &node)],
            site: &site,
            world: &world,
            call_count: AtomicUsize::new(0),
            proved: Mutex::new(Instant::now()),
            by_proof: AtomicUsize::new(0),
            by_socket: AtomicUsize::new(0),
            silent: Mutex::default(),
            finished: AtomicBool::new(false),
        };
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let dir = Scratch::new();
        let (status, output) = std::thread::scope(|scope| {
            scope.spawn(|| forwarder.run(&listener));
            // The forwarder must stop even if the run panics, or the scope never ends.
            let ran = scope.spawn(|| run(&dir, port)).join();
            forwarder.finished.store(true, Ordering::SeqCst);
            drop(TcpStream::connect(("127.0.0.1", port)));
            ran.unwrap()
        });
        println!("{output}");
        assert_eq!(status, Some(0), "{output}");
        assert_eq!(forwarder.silent.into_inner().unwrap(), Vec::<String>::new(), "{output}");
        let (by_proof, by_socket) = (forwarder.by_proof.into_inner(), forwarder.by_socket.into_inner());
        assert!(by_proof > 50 && by_socket > 500, "{by_proof} over TLS, {by_socket} over the socket\n{output}");
    }
}
