//! A scripted controller over TLS. It expects each call in order with a valid proof, and fails the test on any other
//! call.

use std::io::{Read as _, Write as _};
use std::iter::Peekable;
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use lucia_people::api::owner_api::TrustView;
use lucia_proto::base::challenge::{Challenge, ChallengeId, NEXT_CHALLENGE_HEADER, NextChallenge, Nonce};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::json;
use lucia_proto::base::pem;
use lucia_proto::base::time::UnixTime;
use lucia_proto::owners::freshness::{FreshnessAnswer, SignedFreshness};
use lucia_proto::owners::owner_proof::{Method, OWNER_PROOF_HEADER, OwnerProof, ReceivedRequest};
use lucia_proto::pki::key::{Fingerprint, PrivateKey, VerificationCode};
use lucia_proto::register::{
    AccessState, Authority, RegisterFields, RegisterHead, RegisteredNode, Removal, SignedRegister,
};
use lucia_proto::test_support::{CertificateSpec, OrderWorld, TestCa, TestNode, key};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde::Serialize;

/// Requested before signing any order for nodes.
pub(crate) const AGENTS: &str = "GET /api/host/agents";

pub(crate) const LABELS: &str = "GET /api/host/labels";

/// Requested before showing or ordering SSH keys.
pub(crate) const STATE_ORDERS: &str = "GET /api/host/in-force";

pub(crate) const STATES: &str = "GET /api/host/states";
/// Requested before signing or stopping a job, which may be a wave.
pub(crate) const ROLLOUT: &str = "GET /api/host/rollouts/*";
/// Without its query.
pub(crate) const WORKER_TIME: &str = "GET /api/host/worker-time";

/// Stands for any call that returns the roster. The register and the worker's answer are added if the reply lacks them.
pub(crate) const TRUST: &str = "GET /api/host/roster";
const PLAIN_TRUST: &str = "GET /api/host/trust";
pub(crate) const JOIN_TOKENS: &str = "GET /api/host/join-tokens";
/// A pseudo-status that closes the connection without a response.
pub(crate) const HANG_UP: u16 = 0;
/// The name in the endpoint's certificate.
pub(crate) const NAME: &str = "localhost";

/// A request as it arrived.
#[derive(Clone, Debug)]
pub(crate) struct SeenRequest {
    /// Method and target.
    pub(crate) line: String,
    pub(crate) body: String,
}

/// Who must make a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// Alice, by proof.
    Alice,
    /// Anyone, without a proof.
    Anyone,
}

type Reply = Box<dyn FnOnce(&OrderWorld, &SeenRequest) -> (u16, String) + Send>;

/// One call of the script.
pub(crate) struct Step {
    line: String,
    by: Caller,
    reply: Reply,
    /// Whether to refuse its challenge, as if it predated the controller's start.
    refuse_challenge: bool,
}

/// A call that `reply` answers.
pub(crate) fn step(
    line: impl Into<String>,
    by: Caller,
    reply: impl FnOnce(&OrderWorld, &SeenRequest) -> (u16, String) + Send + 'static,
) -> Step {
    Step { line: line.into(), by, reply: Box::new(reply), refuse_challenge: false }
}

/// A call by alice that gets this response.
pub(crate) fn respond_with<T: Serialize>(line: impl Into<String>, answer: &T) -> Step {
    let text = json::to_string(answer).unwrap();
    step(line, Caller::Alice, move |_, _| (200, text))
}

/// A call by alice whose challenge is refused once.
pub(crate) fn stale_challenge(line: impl Into<String>) -> Step {
    let refusal = refusal("challenge_refused");
    Step { refuse_challenge: true, ..step(line, Caller::Alice, move |_, _| (401, refusal)) }
}

/// The body of a refusal.
pub(crate) fn refusal(code: &str) -> String {
    format!(r#"{{"error":{{"code":"{code}","message":"said","type":"invalid_request_error"}}}}"#)
}

pub(crate) struct ScriptedController {
    pub(crate) port: u16,
    log: Arc<Mutex<ServerLog>>,
    _thread: JoinHandle<()>,
}

#[derive(Default)]
struct ServerLog {
    requests: Vec<SeenRequest>,
    wrong: Vec<String>,
    left: usize,
    /// The last scripted one, which also answers the calls that the script leaves out.
    trust: Option<TrustView>,
    response_bytes: usize,
}

/// A certificate for the endpoint, and its key.
struct Endpoint {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

fn endpoint(ca: &TestCa, name: &str, now: UnixTime) -> Endpoint {
    let key: PrivateKey = key(99);
    let from = now.minus(std::time::Duration::from_secs(300));
    let to = now.plus(std::time::Duration::from_secs(7 * 24 * 3600));
    let mut spec = CertificateSpec::leaf(TestCa::ISSUING, name, name, key.public(), from, to);
    // The last byte of the usage: clientAuth becomes serverAuth.
    *spec.extensions[1].last_mut().unwrap() = 1;
    let leaf = spec.sign(&ca.issuing_key);
    Endpoint {
        chain: [leaf, ca.issuing_der.clone(), ca.root_der.clone()].map(CertificateDer::from).into(),
        key: private_key_der(&key),
    }
}

fn private_key_der(key: &PrivateKey) -> PrivateKeyDer<'static> {
    let text = key.to_pem().unwrap();
    pem::decode_one(&text, "PRIVATE KEY", text.len()).unwrap().try_into().unwrap()
}

impl ScriptedController {
    /// A controller with a certificate from the test world's CA.
    pub(crate) fn new(world: Arc<OrderWorld>, script: Vec<Step>) -> Self {
        let endpoint = endpoint(&world.ca, NAME, world.now);
        Self::start(world, endpoint, script)
    }

    /// A controller with a certificate from another CA, or for another name.
    pub(crate) fn with_foreign_certificate(world: Arc<OrderWorld>, ca: &TestCa, name: &str) -> Self {
        let endpoint = endpoint(ca, name, world.now);
        Self::start(world, endpoint, Vec::new())
    }

    /// A controller from another CA that also presents the test world's root, which is public.
    pub(crate) fn with_borrowed_root(world: Arc<OrderWorld>, ca: &TestCa) -> Self {
        let mut endpoint = endpoint(ca, NAME, world.now);
        endpoint.chain.push(world.ca.root_der.clone().into());
        Self::start(world, endpoint, Vec::new())
    }

    /// An impostor that presents the real controller's whole chain without having its key.
    pub(crate) fn with_borrowed_chain(world: Arc<OrderWorld>) -> Self {
        let endpoint = Endpoint { key: private_key_der(&key(98)), ..endpoint(&world.ca, NAME, world.now) };
        Self::start(world, endpoint, Vec::new())
    }

    fn start(world: Arc<OrderWorld>, endpoint: Endpoint, script: Vec<Step>) -> Self {
        let provider = lucia_daemon::tls::crypto_provider();
        let certified =
            CertifiedKey::new(endpoint.chain, provider.key_provider.load_private_key(endpoint.key).unwrap());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let log = Arc::new(Mutex::new(ServerLog { left: script.len(), ..ServerLog::default() }));
        let shared = Arc::clone(&log);
        let thread = std::thread::spawn(move || {
            let mut script = script.into_iter().peekable();
            let mut handed_out: Vec<Challenge> = Vec::new();
            for stream in listener.incoming() {
                let Ok(stream) = stream else { return };
                let connection = ServerConnection::new(Arc::new(config.clone())).unwrap();
                serve_connection(&world, StreamOwned::new(connection, stream), &mut script, &mut handed_out, &shared);
            }
        });
        Self { port, log, _thread: thread }
    }

    /// Asserts that the script was completed, and returns the requests, excluding challenges.
    pub(crate) fn finish(&self) -> Vec<SeenRequest> {
        let log = self.log.lock().unwrap();
        assert!(log.wrong.is_empty(), "{:?}", log.wrong);
        assert_eq!(log.left, 0, "calls of the script were not made; made: {:?}", log.requests);
        log.requests.clone()
    }

    /// Returns the size of the bodies of all scripted responses.
    pub(crate) fn response_bytes(&self) -> usize {
        self.log.lock().unwrap().response_bytes
    }

    /// Returns the requests so far.
    pub(crate) fn requests(&self) -> Vec<SeenRequest> {
        self.log.lock().unwrap().requests.clone()
    }
}

fn serve_connection(
    world: &OrderWorld,
    mut stream: StreamOwned<ServerConnection, TcpStream>,
    script: &mut Peekable<impl Iterator<Item = Step>>,
    handed_out: &mut Vec<Challenge>,
    log: &Mutex<ServerLog>,
) {
    let Some((line, proof, body)) = read_request(&mut stream) else { return };
    let request = SeenRequest { line: line.clone(), body };
    if line == "GET /api/host/challenge" {
        let challenge = issue_challenge(world, handed_out);
        write_response(&mut stream, 200, &json::to_string(&challenge).unwrap(), None);
        return;
    }
    let script_line = script.peek().map(|step| step.line.clone());
    let is_trust = line.starts_with(WORKER_TIME) || line.starts_with(PLAIN_TRUST);
    if is_trust && script_line.as_deref().is_none_or(|wanted| !call_matches(wanted, &line)) {
        let view = log.lock().unwrap().trust.clone().unwrap_or_else(|| trust_view(world, 5, |_| ()));
        return write_response(&mut stream, 200, &complete_trust(world, view, &line), None);
    }
    let is_unscripted = |call: &str| line == call && script_line.as_deref() != Some(call);
    if is_unscripted(JOIN_TOKENS) {
        return write_response(&mut stream, 200, r#"{"refusals":[]}"#, None);
    }
    if is_unscripted(STATES) {
        return write_response(&mut stream, 200, &node_states(world).to_string(), None);
    }
    if line.starts_with(ROLLOUT.trim_end_matches('*')) && script_line.as_deref() != Some(ROLLOUT) {
        return write_response(&mut stream, 404, &refusal("draft_not_found"), None);
    }
    let list = [
        (AGENTS, "agents"),
        (STATE_ORDERS, "orders"),
        (LABELS, "nodes"),
        ("GET /api/host/stacks", "nodes"),
        ("GET /api/host/updates", "nodes"),
    ]
    .into_iter()
    .find(|(call, _)| *call == line);
    if let Some((_, member)) = list.filter(|_| script.peek().is_none_or(|step| step.line != line)) {
        // An empty list, for scripts that test something else.
        write_response(&mut stream, 200, &format!(r#"{{"serverTime":"{}","{member}":[]}}"#, world.now), None);
        return;
    }
    let mut wrong = Vec::new();
    let (status, text) = match script.next() {
        Some(step) if call_matches(&step.line, &line) => {
            match (step.by, proof) {
                (Caller::Alice, Some(proof)) => {
                    wrong.extend(check_proof(world, handed_out, &request, &proof, step.refuse_challenge))
                }
                (Caller::Anyone, None) => (),
                (by, proof) => wrong.push(format!("{line}: by {by:?}, with proof {proof:?}")),
            }
            let (status, text) = (step.reply)(world, &request);
            match serde_json::from_str::<TrustView>(&text).ok().filter(|view| is_trust && view.roster.is_some()) {
                Some(mut view) if step.line == TRUST => {
                    if view.register.is_none() {
                        view = TrustView { roster: view.roster, bundle: view.bundle, ..trust_view(world, 5, |_| ()) };
                    }
                    log.lock().unwrap().trust = Some(view.clone());
                    (status, complete_trust(world, view, &line))
                }
                _ => (status, text),
            }
        }
        Some(step) => {
            wrong.push(format!("{line} where {} was expected", step.line));
            (404, refusal("not_found"))
        }
        None => {
            wrong.push(format!("{line} after the end of the script"));
            (404, refusal("not_found"))
        }
    };
    {
        let mut log = log.lock().unwrap();
        log.requests.push(request);
        log.response_bytes += text.len();
        log.wrong.append(&mut wrong);
        log.left = log.left.saturating_sub(1);
    }
    let next = issue_challenge(world, handed_out);
    let Challenge { challenge_id, nonce, expires_at } = next;
    let next = NextChallenge { challenge_id, nonce, expires_at, server_time: world.now };
    write_response(&mut stream, status, &text, Some(&next.to_header()));
}

pub(crate) fn worker_time(world: &OrderWorld, request_line: &str, time: UnixTime) -> String {
    json::to_string(&with_answer(world, trust_view(world, 5, |_| ()), request_line, time)).unwrap()
}

/// Adds the answer in which the worker confirms this view, if the request has a nonce.
pub(crate) fn with_answer(world: &OrderWorld, view: TrustView, request_line: &str, time: UnixTime) -> TrustView {
    let Some((_, nonce)) = request_line.split_once("nonce=") else { return view };
    let answer = FreshnessAnswer {
        fleet: world.fleet,
        node_id: world.alice.id.as_str().parse().unwrap(),
        nonce: Nonce::from_bytes(nonce[..64].parse::<Digest>().unwrap().as_bytes()),
        bundle_version: world.bundle.bundle().version,
        roster_version: world.roster.version(),
        time,
        labels: None,
        register: view.register.as_ref().map(|signed| signed.unverified_head().unwrap().sha256),
        schedules: None,
        checks: Default::default(),
    };
    TrustView { answer: Some(SignedFreshness::sign(&answer, &world.ca.worker_key).unwrap()), ..view }
}

fn complete_trust(world: &OrderWorld, mut view: TrustView, request_line: &str) -> String {
    view.register_content.take_if(|text| request_line.contains(&format!("known={}", Digest::of(text.as_bytes()))));
    json::to_string(&with_answer(world, view, request_line, world.now)).unwrap()
}

/// The test world's two nodes, which report no keys.
pub(crate) fn node_states(world: &OrderWorld) -> serde_json::Value {
    let node = |node: &TestNode| serde_json::json!({"nodeId": node.node_id, "hostname": node.hostname, "reportedAt": world.now, "lines": []});
    serde_json::json!({"serverTime": world.now, "nodes": [node(&world.node), node(&world.other)]})
}

pub(crate) fn member(fingerprint: Fingerprint, name: &str) -> RegisteredNode {
    RegisteredNode {
        fingerprint,
        hostname: name.parse().unwrap(),
        former_names: Vec::new(),
        labels: None,
        joined_at: UnixTime::EPOCH,
        joined_by: Authority::Operator,
        joining: false,
        removal: None,
    }
}

/// The roster, and the register of the test world's two nodes after `change`.
pub(crate) fn trust_view(world: &OrderWorld, number: u64, change: impl FnOnce(&mut RegisterFields)) -> TrustView {
    let nodes = [&world.node, &world.other].map(|node| member(node.fingerprint, node.hostname.as_str())).into();
    let mut register = RegisterFields { nodes, ..RegisterFields::default() };
    change(&mut register);
    register.nodes.sort_by_key(|node| node.fingerprint);
    let text = json::to_string(&register).unwrap();
    let head = RegisterHead { fleet: world.fleet, number, time: world.now, sha256: Digest::of(text.as_bytes()) };
    TrustView {
        bundle: Some(world.bundle.signed().clone()),
        roster: Some(world.roster.signed().clone()),
        register: Some(SignedRegister::sign(&head, &world.ca.worker_key).unwrap()),
        register_content: Some(text),
        answer: None,
    }
}

pub(crate) fn serve_register(world: &OrderWorld, number: u64, change: impl FnOnce(&mut RegisterFields)) -> Step {
    respond_with(TRUST, &trust_view(world, number, change))
}

pub(crate) fn entry<'a>(register: &'a mut RegisterFields, node: &TestNode) -> &'a mut RegisteredNode {
    register.nodes.iter_mut().find(|entry| entry.fingerprint == node.fingerprint).unwrap()
}

/// Removes the test world's first node.
pub(crate) fn remove(world: &OrderWorld, register: &mut RegisterFields, access: AccessState) {
    entry(register, &world.node).removal =
        Some(Removal { at: world.now, by: Authority::Operator, access, successor: None });
}

/// The next register, in which the first node has wiped itself.
pub(crate) fn confirm_removal(world: &OrderWorld) -> Step {
    serve_register(world, 6, |register| remove(world, register, AccessState::Wiped))
}

/// Returns whether a call matches the script. `*` stands for a code that is not known in advance.
fn call_matches(wanted: &str, line: &str) -> bool {
    let Some((before, after)) = wanted.split_once('*') else {
        let is_time = [TRUST, WORKER_TIME].contains(&wanted) && line.starts_with(WORKER_TIME);
        return wanted == line || is_time || (wanted == TRUST && line.starts_with(PLAIN_TRUST));
    };
    let code = line.strip_prefix(before).and_then(|rest| rest.strip_suffix(after));
    code.is_some_and(|code| code.parse::<VerificationCode>().is_ok())
}

fn issue_challenge(world: &OrderWorld, handed_out: &mut Vec<Challenge>) -> Challenge {
    let count = u16::try_from(handed_out.len() + 1).unwrap();
    let challenge = Challenge {
        challenge_id: ChallengeId::from_parts(world.now.secs() * 1000, u128::from(count)),
        nonce: Nonce::from_bytes(&[count.to_le_bytes()[0]; 32]),
        expires_at: world.now.plus(std::time::Duration::from_secs(120)),
    };
    handed_out.push(challenge.clone());
    challenge
}

/// Returns what is wrong with a proof. It must be alice's, for this request, over an issued and unused challenge.
fn check_proof(
    world: &OrderWorld,
    handed_out: &mut [Challenge],
    request: &SeenRequest,
    proof: &str,
    stale: bool,
) -> Option<String> {
    let proof = match OwnerProof::from_header(proof.as_bytes()) {
        Ok(proof) => proof,
        Err(error) => return Some(error.to_string()),
    };
    let Some(challenge) = handed_out.iter_mut().find(|challenge| challenge.challenge_id == proof.challenge_id) else {
        return Some(format!("{}: the challenge was never handed out, or was used", request.line));
    };
    let nonce = challenge.nonce.clone();
    if !stale {
        // Mark it as used by clearing its id.
        challenge.challenge_id = ChallengeId::from_parts(0, 0);
    }
    let (method, target) = request.line.split_once(' ').unwrap();
    let arrived = ReceivedRequest {
        fleet: &world.fleet,
        method: Method::from_name(method).unwrap(),
        target,
        body: request.body.as_bytes(),
    };
    match proof.verify(&nonce, &world.roster, key(1).public(), &arrived) {
        Ok(verified) if verified.owner().id == world.alice.id => None,
        Ok(verified) => Some(format!("{}: signed by {}", request.line, verified.owner().name)),
        Err(error) => Some(format!("{}: {error}", request.line)),
    }
}

/// Reads a request: method and target, the proof, and the body.
fn read_request(stream: &mut StreamOwned<ServerConnection, TcpStream>) -> Option<(String, Option<String>, String)> {
    let mut bytes = Vec::new();
    let mut buffer = [0; 8192];
    loop {
        let text = String::from_utf8_lossy(&bytes).into_owned();
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let value = |name: &str| {
                let line = head.lines().find(|line| line.to_ascii_lowercase().starts_with(&format!("{name}:")))?;
                Some(line.split_once(':')?.1.trim().to_owned())
            };
            let length = value("content-length").map_or(0, |length| length.parse().unwrap());
            if body.len() >= length {
                let line = head.lines().next()?.replace(" HTTP/1.1", "");
                return Some((line, value(&OWNER_PROOF_HEADER.to_ascii_lowercase()), body.to_owned()));
            }
        }
        match stream.read(&mut buffer) {
            Ok(count) if count > 0 => bytes.extend_from_slice(&buffer[..count]),
            _ => return None,
        }
    }
}

fn write_response(stream: &mut StreamOwned<ServerConnection, TcpStream>, status: u16, body: &str, next: Option<&str>) {
    if status == HANG_UP {
        return;
    }
    let mut next = next.map(|next| format!("{NEXT_CHALLENGE_HEADER}: {next}\r\n")).unwrap_or_default();
    if status == 429 {
        next.push_str("Retry-After: 1\r\n");
    }
    let head = format!(
        "HTTP/1.1 {status} X\r\nContent-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n{next}\r\n",
        body.len()
    );
    let _ = stream.write_all(format!("{head}{body}").as_bytes());
    stream.conn.send_close_notify();
    let _ = stream.flush();
}
