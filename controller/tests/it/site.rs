//! A test controller, and a raw client for it.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use lucia_controller::app::App;
use lucia_controller::config::Config;
use lucia_controller::http::Timeouts;
use lucia_daemon::clock::SystemClock;
use lucia_daemon::notify::Notifier;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::owner_api::TrustView;
use lucia_proto::base::bounded::Version;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::json;
use lucia_proto::base::time::{Clock, UnixTime};
use lucia_proto::files::journal::Journal;
use lucia_proto::files::worker_status::WorkerStatus;
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::register::{AccessState, Register, SignedRegister};
use lucia_proto::test_support::{TestCa, TestRegister, key};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::slow::wait_until;

/// The controller's name.
pub(crate) const NAME: &str = "controller.test";
/// The read timeout of all tests. Reaching it is a failure, never an intended pause.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A controller that runs until it is dropped.
pub(crate) struct Site {
    pub(crate) dir: Scratch,
    pub(crate) ca: TestCa,
    /// The CA's start time. Another CA with the same time is identical.
    pub(crate) at: UnixTime,
    pub(crate) address: SocketAddr,
    /// What each connection sends before TLS, such as a PROXY header.
    pub(crate) preamble: Vec<u8>,
    pub(crate) metrics: Option<SocketAddr>,
    root: CertificateDer<'static>,
    clock: Arc<ShiftedClock>,
    stop: watch::Sender<bool>,
    thread: Option<JoinHandle<()>>,
}

/// The system's clocks, which a test can move forward by some seconds.
#[derive(Default)]
struct ShiftedClock {
    seconds: AtomicU64,
    stopped_at: OnceLock<UnixTime>,
}

impl ShiftedClock {
    fn offset(&self) -> Duration {
        Duration::from_secs(self.seconds.load(Ordering::Relaxed))
    }
}

impl Clock for ShiftedClock {
    fn now(&self) -> UnixTime {
        self.stopped_at.get().copied().unwrap_or_else(|| SystemClock.now()).plus(self.offset())
    }

    fn since_boot(&self) -> Duration {
        SystemClock.since_boot() + self.offset()
    }
}

/// A directory of one test.
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    pub(crate) fn new() -> Self {
        Self(nix::unistd::mkdtemp(&std::env::temp_dir().join("lucia-http-XXXXXX")).unwrap())
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

impl Site {
    pub(crate) fn new() -> Self {
        Self::with_settings("", Timeouts::default())
    }

    /// A controller without a certificate: the worker has not signed one yet.
    pub(crate) fn uncertified() -> Self {
        let dir = Scratch::new();
        let root = install_certificate(dir.path());
        std::fs::remove_dir_all(dir.path().join("state")).unwrap();
        Self::start(dir, root, "", Timeouts::default())
    }

    /// A controller with more settings and other deadlines.
    pub(crate) fn with_settings(more: &str, timeouts: Timeouts) -> Self {
        let dir = Scratch::new();
        let root = install_certificate(dir.path());
        Self::start(dir, root, more, timeouts)
    }

    fn start(dir: Scratch, root: CertificateDer<'static>, more: &str, timeouts: Timeouts) -> Self {
        Self::start_with_clock(dir, root, more, timeouts, (SystemClock.now(), Arc::default()))
    }

    /// Stops the controller, and starts it again on another port, with the default settings.
    pub(crate) fn restart(mut self) -> Self {
        self.stop();
        let (dir, time) = (std::mem::replace(&mut self.dir, Scratch::new()), (self.at, Arc::clone(&self.clock)));
        Self::start_with_clock(dir, self.root.clone(), "", Timeouts::default(), time)
    }

    fn start_with_clock(
        dir: Scratch,
        root: CertificateDer<'static>,
        more: &str,
        timeouts: Timeouts,
        (now, clock): (UnixTime, Arc<ShiftedClock>),
    ) -> Self {
        let ca = TestCa::new(now);
        std::fs::write(dir.path().join("root.pem"), ca.root_pem()).unwrap();
        let text = settings(dir.path(), more);
        let config = Config::parse(&text).unwrap();
        let (sender, receiver) = mpsc::channel();
        let (its, (stop, mut stop_request)) = (Arc::clone(&clock), watch::channel(false));
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
            runtime.block_on(async move {
                let app = App::open(&config, its, timeouts).await.unwrap();
                sender.send((app.tls_address().unwrap(), app.metrics_address())).unwrap();
                let stop_request = async move { drop(stop_request.changed().await) };
                app.serve(&Notifier::from_environment(), stop_request).await.unwrap();
            });
        });
        let (address, metrics) = receiver.recv_timeout(TIMEOUT).unwrap();
        let address = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), address.port());
        let site =
            Self { dir, ca, at: now, address, preamble: Vec::new(), metrics, root, clock, stop, thread: Some(thread) };
        site.write_worker_status();
        site
    }

    pub(crate) fn now(&self) -> UnixTime {
        self.clock.now()
    }

    /// Advances time for the controller and its callers.
    pub(crate) fn advance_clock(&self, by: Duration) {
        self.clock.seconds.fetch_add(by.as_secs(), Ordering::Relaxed);
    }

    /// From now on, only [`Self::advance_clock`] changes the time of day. So no node turns stale because a test is slow.
    pub(crate) fn stop_clock(&self) {
        self.clock.stopped_at.get_or_init(|| SystemClock.now());
    }

    pub(crate) fn file(&self, path: &str) -> PathBuf {
        self.dir.path().join("state").join(path)
    }

    /// The journal's bytes, which a refusal must not change.
    pub(crate) fn journal(&self) -> Vec<u8> {
        std::fs::read(self.file("onboarding/state.json")).unwrap()
    }

    /// The worker writes its status.
    pub(crate) fn write_worker_status(&self) {
        let status = WorkerStatus { schema_version: Version, ready: true, checked_at: self.now() };
        self.put_file("nodes/enrollment-responses/enrollment-worker.json", &status.to_bytes().unwrap());
    }

    /// A file in the state directory, as the worker's rename leaves it.
    pub(crate) fn put_file(&self, path: &str, bytes: &[u8]) {
        let beside = self.dir.path().join("put");
        std::fs::write(&beside, bytes).unwrap();
        std::fs::set_permissions(&beside, std::fs::Permissions::from_mode(0o640)).unwrap();
        std::fs::rename(&beside, self.file(path)).unwrap();
    }

    pub(crate) fn has_register(&self) -> bool {
        self.file("nodes/owner-responses/register.json").exists()
    }

    /// The worker publishes its next register, and the controller follows it. The first one has every managed node.
    pub(crate) fn change_register(&self, change: impl FnOnce(&mut TestRegister)) {
        let trust = || self.operator_call("GET", PeopleCall::Trust.path(), "").read::<TrustView>();
        let (current, mut next) = (trust(), TestRegister::new(self.now(), &[]));
        let put = |name, text: String| self.put_file(&format!("nodes/owner-responses/{name}.json"), text.as_bytes());
        if current.bundle.is_none() {
            put("bundle", json::to_string(&self.ca.signed_bundle(1, self.at)).unwrap());
        }
        if let Some((head, content)) = current.register.zip(current.register_content) {
            next.fields = (*Register::parse(&content).unwrap()).clone();
            next.number = SignedRegister::unverified_head(&head).unwrap().number + 1;
        } else {
            let journal = Journal::from_bytes(&self.journal()).unwrap();
            let nodes = journal.machines.iter().filter(|row| row.phase == MachinePhase::Managed);
            nodes.for_each(|row| next.admit(row.fingerprint, row.hostname.as_ref().unwrap()));
        }
        change(&mut next);
        let (head, content) = next.sign(&self.ca);
        put("register-content", content);
        put("register", json::to_string(&head).unwrap());
        assert_eq!(trust().register, Some(head));
    }

    /// The worker removes a node, and no longer lists it.
    pub(crate) fn remove(&self, id: &NodeId) {
        self.change_register(|register| register.remove(id, AccessState::Wiped));
    }

    pub(crate) fn set_labels(&self, id: &NodeId, labels: &str) {
        self.change_register(|register| register.node(id).labels = Some(labels.parse().unwrap()));
    }

    /// Opens a connection without TLS, with timeouts.
    pub(crate) fn connect_plain(&self) -> io::Result<TcpStream> {
        let mut stream = TcpStream::connect(self.address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        stream.write_all(&self.preamble)?;
        Ok(stream)
    }

    /// A TLS connection for `name`.
    pub(crate) fn dial(&self, name: &str) -> io::Result<Tls> {
        let stream = self.connect_plain()?;
        let mut roots = rustls::RootCertStore::empty();
        roots.add(self.root.clone()).unwrap();
        let provider = lucia_daemon::tls::crypto_provider();
        let mut config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let server = ServerName::try_from(name.to_owned()).unwrap();
        let mut connection = rustls::ClientConnection::new(Arc::new(config), server).map_err(io::Error::other)?;
        let mut stream = stream;
        while connection.is_handshaking() {
            connection.complete_io(&mut stream)?;
        }
        Ok(Tls(rustls::StreamOwned::new(connection, stream)))
    }

    pub(crate) fn tls(&self) -> Tls {
        self.dial(NAME).unwrap()
    }

    /// Returns the served certificate without verifying it, or `None` before the first one.
    pub(crate) fn served_certificate(&self) -> Option<Vec<u8>> {
        let mut stream = TcpStream::connect(self.address).ok()?;
        stream.set_read_timeout(Some(TIMEOUT)).ok()?;
        let provider = lucia_daemon::tls::crypto_provider();
        let shown = Arc::new(RecordingVerifier::default());
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&shown) as Arc<dyn ServerCertVerifier>)
            .with_no_client_auth();
        let server = ServerName::try_from(NAME).unwrap();
        let mut connection = rustls::ClientConnection::new(Arc::new(config), server).ok()?;
        while connection.is_handshaking() && connection.complete_io(&mut stream).is_ok() {
            if shown.0.get().is_some() {
                break;
            }
        }
        shown.0.get().cloned()
    }

    /// The operator's socket.
    pub(crate) fn operator(&self) -> UnixStream {
        let stream = UnixStream::connect(self.dir.path().join("socket")).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    }

    /// One request over a new TLS connection.
    pub(crate) fn send(&self, request: &[u8]) -> RawResponse {
        exchange(&mut self.tls(), request).expect("an answer")
    }

    /// One request over the operator's socket.
    pub(crate) fn operator_call(&self, method: &str, path: &str, body: &str) -> RawResponse {
        exchange(&mut self.operator(), &request(method, path, &[], body)).expect("an answer")
    }

    /// Stops the controller and waits for its end.
    pub(crate) fn stop(&mut self) {
        self.request_stop();
        if let Some(thread) = self.thread.take() {
            wait_until("the controller's end", || thread.is_finished());
            thread.join().unwrap();
        }
    }

    /// Signals it to stop, without waiting.
    pub(crate) fn request_stop(&self) {
        self.stop.send_replace(true);
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.request_stop();
        if let Some(thread) = self.thread.take() {
            // A controller that does not stop dies with the process, so that a failed test does not also hang.
            let until = Instant::now() + TIMEOUT;
            while !thread.is_finished() && Instant::now() < until {
                std::thread::park_timeout(Duration::from_millis(1));
            }
        }
    }
}

/// A client's TLS stream.
pub(crate) struct Tls(rustls::StreamOwned<rustls::ClientConnection, TcpStream>);

impl Read for Tls {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        // rustls writes before it reads, which fails if the peer has answered and closed during a large body.
        if self.0.conn.wants_write() && self.0.flush().is_err() {
            while self.0.conn.wants_write() {
                self.0.conn.write_tls(&mut io::sink())?;
            }
        }
        match self.0.read(buf) {
            // A close without TLS `close_notify` still counts as closed.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => Ok(0),
            result => result,
        }
    }
}

impl Write for Tls {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.0.write(buf)
    }
    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl Tls {
    pub(crate) fn key_exchange(&self) -> (rustls::NamedGroup, rustls::HandshakeKind) {
        (self.0.conn.negotiated_key_exchange_group().unwrap().name(), self.0.conn.handshake_kind().unwrap())
    }

    pub(crate) fn protocol(&self) -> Option<Vec<u8>> {
        self.0.conn.alpn_protocol().map(<[u8]>::to_vec)
    }
}

/// Records the certificate and always rejects it.
#[derive(Debug, Default)]
struct RecordingVerifier(OnceLock<Vec<u8>>);

impl ServerCertVerifier for RecordingVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: rustls::pki_types::UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let _ = self.0.set(end_entity.to_vec());
        Err(rustls::Error::General("seen".to_owned()))
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &rustls::DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("never asked".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &rustls::DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("never asked".to_owned()))
    }

    fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
        vec![rustls::SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

/// Settings of a controller in `dir`.
pub(crate) fn settings(dir: &Path, more: &str) -> String {
    // The tests are one source, and call as fast as they can.
    let often = if more.contains("connections") { "" } else { "connections = { per-source = 2048 }\n" };
    let listen = if more.contains("names =") {
        String::new()
    } else {
        format!("listen = \"127.0.0.1:0\"\nnames = [\"{NAME}\"]\n")
    };
    format!(
        "{listen}state-dir = \"{0}/state\"\nroot-file = \"{0}/root.pem\"\n\
         socket = \"{0}/socket\"\ngroup = \"\"\nworker-user = \"\"\n{often}{more}",
        dir.display()
    )
}

/// Installs a key and a self-signed certificate for the endpoint.
fn install_certificate(dir: &Path) -> CertificateDer<'static> {
    let pem = key(210).to_pem().unwrap();
    let pair = rcgen::KeyPair::from_pem(&pem).unwrap();
    let certificate = rcgen::CertificateParams::new([NAME.to_owned()]).unwrap().self_signed(&pair).unwrap();
    let mut builder = std::fs::DirBuilder::new();
    builder.mode(0o750).create(dir.join("state")).unwrap();
    builder.mode(0o700).create(dir.join("state/tls")).unwrap();
    for (file, text) in [("endpoint.key", pem.as_str()), ("endpoint.pem", &certificate.pem())] {
        let path = dir.join("state/tls").join(file);
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
    }
    certificate.der().clone()
}

/// A raw response.
#[derive(Debug)]
pub(crate) struct RawResponse {
    pub(crate) status: u16,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: String,
}

impl RawResponse {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    /// The code of a refusal, or the status of anything else.
    pub(crate) fn code(&self) -> String {
        serde_json::from_str::<serde_json::Value>(&self.body)
            .ok()
            .and_then(|body| body["error"]["code"].as_str().map(str::to_owned))
            .unwrap_or_else(|| self.status.to_string())
    }

    /// Parses the body of a successful answer.
    #[track_caller]
    pub(crate) fn read<T: serde::de::DeserializeOwned>(&self) -> T {
        assert!(matches!(self.status, 200 | 202), "{self:?}");
        json::from_str(&self.body, 1 << 25, 24).unwrap()
    }
}

/// A request in its usual form.
pub(crate) fn request(method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Vec<u8> {
    let mut text = format!("{method} {path} HTTP/1.1\r\nHost: {NAME}\r\n");
    for (name, value) in headers {
        text.push_str(&format!("{name}: {value}\r\n"));
    }
    if !body.is_empty() {
        text.push_str(&format!("Content-Type: application/json\r\nContent-Length: {}\r\n", body.len()));
    }
    format!("{text}\r\n{body}").into_bytes()
}

/// Sends bytes and reads one answer. Returns `None` if the connection ends first.
pub(crate) fn exchange(stream: &mut (impl Read + Write), request: &[u8]) -> Option<RawResponse> {
    // The peer may have answered and closed before reading everything.
    let _ = stream.write_all(request).and_then(|()| stream.flush());
    let answer = read_response(stream)?;
    crate::openapi::assert_conforms(request, &answer);
    Some(answer)
}

/// Reads one answer. Returns `None` if the connection ends first.
pub(crate) fn read_response(stream: &mut impl Read) -> Option<RawResponse> {
    let mut bytes = Vec::new();
    let end = loop {
        if let Some(at) = bytes.windows(4).position(|four| four == b"\r\n\r\n") {
            break at + 4;
        }
        read_more(stream, &mut bytes)?;
    };
    let head = String::from_utf8(bytes[..end].to_vec()).unwrap();
    let mut lines = head.split("\r\n");
    let status = lines.next().unwrap().split(' ').nth(1).unwrap().parse().unwrap();
    let headers: Vec<(String, String)> = lines
        .filter_map(|line| line.split_once(": "))
        .map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()))
        .collect();
    let length =
        headers.iter().find(|(name, _)| name == "content-length").map_or(0, |(_, value)| value.parse().unwrap());
    while bytes.len() < end + length {
        read_more(stream, &mut bytes)?;
    }
    Some(RawResponse { status, headers, body: String::from_utf8(bytes[end..end + length].to_vec()).unwrap() })
}

fn read_more(stream: &mut impl Read, bytes: &mut Vec<u8>) -> Option<()> {
    let mut buffer = [0; 16 * 1024];
    match stream.read(&mut buffer) {
        Ok(0) => None,
        Ok(count) => {
            bytes.extend_from_slice(&buffer[..count]);
            Some(())
        }
        Err(error) if error.kind() == io::ErrorKind::ConnectionReset => None,
        Err(error) => panic!("no answer and no end: {error}"),
    }
}

/// Whether the peer has closed the connection, or closes it now.
pub(crate) fn is_closed(stream: &mut impl Read) -> bool {
    matches!(stream.read(&mut [0; 1024]), Ok(0))
}

/// Reads until the peer closes the connection, which it must.
#[track_caller]
pub(crate) fn until_closed(stream: &mut impl Read) {
    let mut buffer = [0; 1024];
    for _ in 0..10_000 {
        match stream.read(&mut buffer) {
            Ok(0) => return,
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => return,
            Err(error) => panic!("the other side does not end the connection: {error}"),
        }
    }
    panic!("the other side goes on and on");
}
