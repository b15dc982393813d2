//! A node that is only a key and one TLS connection: a second, independent implementation of the protocol.
//!
//! Benchmarks need hundreds of nodes, and the controller should be tested with more than the agent's own client. So
//! this uses nothing from the agent, only `lucia_proto` over hyper and rustls.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use hyper::body::Bytes;
use hyper::client::conn::http1::SendRequest;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use lucia_proto::base::challenge::{Challenge, NEXT_CHALLENGE_HEADER, NextChallenge};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::extensions::Extensions;
use lucia_proto::base::ids::{BootId, NodeId, RequestId, StartId, TaskId};
use lucia_proto::base::names::Hostname;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::agent::supported_features;
use lucia_proto::node::answer::SignedAnswer;
use lucia_proto::node::first_contact::{Discovered, Installation};
use lucia_proto::node::heartbeat::{Heartbeat, HeartbeatFields, HeartbeatReply};
use lucia_proto::node::interface::LocalInterface;
use lucia_proto::node::inventory::{HardwareInventory, InventoryFields};
use lucia_proto::node::packages::{INSTALLED_PACKAGES, PackagePage};
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::node::queries::QueryAnswer;
use lucia_proto::node::report::{
    BareReport, BodyCall, BodyProof, Discover, DiscoverCall, DownloadRequest, EnrollRequest, GrantRequest, HeaderProof,
    MachineCall, NodeCall, PROOF_HEADER, Progress, Proof, Purpose, Report,
};
use lucia_proto::node::requests::{RequestsReply, RequestsReport};
use lucia_proto::node::results::{JobResult, ResultsBody};
use lucia_proto::orders::OrderId;
use lucia_proto::orders::exchange::OrdersReport;
use lucia_proto::pki::csr;
use lucia_proto::pki::key::PrivateKey;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

/// Any error. A simulated node reports errors only to the test.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The controller's address and trust root.
#[derive(Clone)]
pub struct Dialer {
    address: SocketAddr,
    /// The source address, or `None` to let the system choose.
    source: Option<IpAddr>,
    name: ServerName<'static>,
    tls: TlsConnector,
}

/// The response timeout: longer than any of the controller's deadlines.
const TIMEOUT: Duration = Duration::from_secs(60);

fn timeout_error(target: &Dialer, what: &str) -> Failure {
    format!("{} {what} within a minute", target.address).into()
}

impl Dialer {
    /// Creates a dialer for the controller at `address`, named `name` and verified against `root_pem`.
    ///
    /// # Errors
    /// When root or name cannot be read.
    pub fn new(address: SocketAddr, name: &str, root_pem: &str) -> Result<Self, Failure> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(root_pem.as_bytes())?)?;
        let config = ClientConfig::builder_with_provider(lucia_daemon::tls::crypto_provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = ServerName::try_from(name.to_owned())?;
        Ok(Self { address, source: None, name, tls: TlsConnector::from(Arc::new(config)) })
    }

    /// Returns a dialer that connects from this loopback address. Each address stands for a separate machine.
    #[must_use]
    pub fn from_source(&self, source: IpAddr) -> Self {
        Self { source: Some(source), ..self.clone() }
    }

    /// Opens a plain TCP connection.
    ///
    /// # Errors
    /// When the connection fails.
    pub async fn dial(&self) -> Result<TcpStream, Failure> {
        let socket = if self.address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        if let Some(source) = self.source {
            socket.bind(SocketAddr::new(source, 0))?;
        }
        let tcp = timeout(TIMEOUT, socket.connect(self.address))
            .await
            .map_err(|_| timeout_error(self, "took no connection"))??;
        tcp.set_nodelay(true)?;
        Ok(tcp)
    }

    /// Opens a connection and completes the TLS handshake.
    ///
    /// # Errors
    /// When the connection fails.
    pub async fn connect_tls(&self) -> Result<TlsStream<TcpStream>, Failure> {
        let tls = self.tls.connect(self.name.clone(), self.dial().await?);
        Ok(timeout(TIMEOUT, tls).await.map_err(|_| timeout_error(self, "ended no TLS handshake"))??)
    }

    /// Like [`Dialer::connect_tls`], for a test that expects no answer.
    ///
    /// # Errors
    /// When the connection is not established within `limit`.
    pub async fn connect_tls_within(&self, limit: Duration) -> Result<TlsStream<TcpStream>, Failure> {
        timeout(limit, self.connect_tls()).await?
    }

    /// Opens a new connection.
    ///
    /// # Errors
    /// When the connection fails.
    pub async fn connect(&self) -> Result<SendRequest<Full<Bytes>>, Failure> {
        let tls = self.connect_tls().await?;
        let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(tls)).await?;
        tokio::spawn(async move {
            // The error is returned by the request that hit it.
            let _ = connection.await;
        });
        Ok(sender)
    }
}

/// An answer: status, next challenge, body.
pub struct SimResponse {
    /// The HTTP status.
    pub status: StatusCode,
    /// The challenge that came with it.
    pub next: Option<Challenge>,
    /// The body.
    pub body: Bytes,
}

/// A machine with a key and a connection.
pub struct SimNode {
    /// Its key.
    pub key: PrivateKey,
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub hostname: Hostname,
    /// The load that it reports. Its other readings are derived from this.
    pub load: f64,
    /// Its certificate chain, once it has one.
    pub certificate_pem: Option<String>,
    /// The orders report in its heartbeats. If set, they also list this version's features.
    pub orders: Option<OrdersReport>,
    /// The interface that its heartbeats report.
    pub interface: Option<LocalInterface>,
    /// The digest of the installed packages that its heartbeats report.
    pub packages: Option<Digest>,
    target: Dialer,
    sender: SendRequest<Full<Bytes>>,
    next: Option<Challenge>,
    /// Names this instance of the node.
    pub start_id: StartId,
    boot_id: BootId,
    /// The chain value from the last reply, for the next heartbeat.
    chain: Option<Digest>,
}

/// The key of the `number`th machine.
///
/// # Errors
/// Never for these numbers.
pub fn key_of(number: u32) -> Result<PrivateKey, Failure> {
    let mut bytes = [1; 32];
    bytes[28..].copy_from_slice(&number.to_be_bytes());
    Ok(PrivateKey::from_random(&bytes.into()).ok_or("no key")?)
}

/// The name of the `number`th machine.
///
/// # Errors
/// Never.
pub fn hostname_of(number: u32) -> Result<Hostname, Failure> {
    Ok(format!("sim-{number}").parse()?)
}

impl SimNode {
    /// Connects the machine with the `number`th key.
    ///
    /// # Errors
    /// When the controller cannot be reached.
    pub async fn connect(target: &Dialer, number: u32) -> Result<Self, Failure> {
        let key = key_of(number)?;
        let id = key.public().fingerprint().node_id();
        let mut start = [2; 16];
        start[12..].copy_from_slice(&number.to_be_bytes());
        Ok(Self {
            key,
            id,
            hostname: hostname_of(number)?,
            load: 0.25,
            certificate_pem: None,
            orders: None,
            interface: None,
            packages: None,
            target: target.clone(),
            sender: target.connect().await?,
            next: None,
            start_id: StartId::from_random(start),
            boot_id: format!("{number:08x}-0000-4000-8000-000000000000").parse()?,
            chain: None,
        })
    }

    /// Replaces the connection with a new one.
    ///
    /// # Errors
    /// When the controller cannot be reached.
    pub async fn reconnect(&mut self) -> Result<(), Failure> {
        self.sender = self.target.connect().await?;
        Ok(())
    }

    /// Reconnects the node to another controller.
    ///
    /// # Errors
    /// When that one cannot be reached.
    pub async fn moved_to(mut self, target: &Dialer) -> Result<Self, Failure> {
        self.target = target.clone();
        self.forget_challenge();
        self.reconnect().await?;
        Ok(self)
    }

    /// Whether its connection is closed.
    #[must_use]
    pub fn is_disconnected(&self) -> bool {
        self.sender.is_closed()
    }

    /// Makes first contact.
    ///
    /// # Errors
    /// When it is refused.
    pub async fn discover(&mut self) -> Result<Discovered, Failure> {
        let challenge: Challenge = self.get(Endpoint::BootChallenge).await?;
        let report =
            Discover { node_id: self.id.clone(), purpose: Purpose::Discover, inventory: inventory()?, running: false };
        let proof = Proof::sign(&report, &challenge, &self.key)?;
        let call = DiscoverCall {
            challenge_id: proof.challenge_id,
            public_key_pem: self.key.public().to_pem(),
            report_json: proof.report_json,
            signature: proof.signature,
        };
        let answer = self.send(Endpoint::Discover, Some(&call), None).await?;
        // The next call fetches a challenge of its own.
        self.forget_challenge();
        expect(&answer, StatusCode::OK)
    }

    /// Runs the installation, from the approval to the last progress report.
    ///
    /// # Errors
    /// When it is refused.
    pub async fn install(&mut self) -> Result<TaskId, Failure> {
        let report = BareReport { node_id: self.id.clone(), purpose: Purpose::Installation };
        let proof = self.sign(&report, Endpoint::MachineChallenge).await?;
        let header = HeaderProof { certificate_pem: None, proof }.to_header();
        let answer = self.send::<()>(Endpoint::Installation, None, Some(header)).await?;
        let approved: Installation = expect(&answer, StatusCode::OK)?;
        let grant = GrantRequest {
            node_id: self.id.clone(),
            purpose: Purpose::Grant,
            request_id: self.request_id()?,
            inventory_revision: approved.inventory_revision,
            disk_id: approved.disk_id,
        };
        self.machine_call(Endpoint::Grant, &grant).await?;
        for phase in [MachinePhase::Installing, MachinePhase::AwaitingEnrollment] {
            let node_id = self.id.clone();
            let report = Progress { node_id, purpose: Purpose::Progress, phase, message: "simulated".to_owned() };
            self.machine_call(Endpoint::Progress, &report).await?;
        }
        Ok(approved.task_id)
    }

    /// The id of its grant request: stable, and unique to this machine.
    fn request_id(&self) -> Result<RequestId, Failure> {
        let digest = Digest::of(self.key.public().der());
        let (bytes, _) = digest.as_bytes().split_first_chunk().ok_or("a digest has 32 bytes")?;
        Ok(RequestId::from_random(*bytes))
    }

    /// Asks once for the first certificate. Returns true if it arrived.
    ///
    /// # Errors
    /// When it is refused.
    pub async fn enroll(&mut self, task_id: &TaskId) -> Result<bool, Failure> {
        let report = EnrollRequest {
            node_id: self.id.clone(),
            purpose: Purpose::Enroll,
            task_id: task_id.clone(),
            csr_pem: csr::build_node_pem(&self.id, &self.hostname, &self.key),
        };
        let answer = self.machine_call(Endpoint::Enroll, &report).await?;
        if answer.status == StatusCode::ACCEPTED {
            return Ok(false);
        }
        let signed: SignedAnswer = expect(&answer, StatusCode::OK)?;
        self.certificate_pem = serde_json::from_slice::<Value>(signed.parts().payload())?
            .get("certificatePem")
            .and_then(Value::as_str)
            .map(str::to_owned);
        Ok(true)
    }

    /// Sends one heartbeat, over the previous reply's challenge or a new one.
    ///
    /// # Errors
    /// When it cannot be sent. A refusal is not an error.
    pub async fn heartbeat(&mut self) -> Result<SimResponse, Failure> {
        let report = self.report()?;
        let proof = self.sign(&report, Endpoint::NodeChallenge).await?;
        self.node_call(Endpoint::Heartbeat, proof).await
    }

    /// Downloads a file that an order names. The controller then closes the connection.
    ///
    /// # Errors
    /// When it cannot be sent. A refusal is not an error.
    pub async fn download(&mut self, order: OrderId, sha256: Digest) -> Result<SimResponse, Failure> {
        let report = DownloadRequest { node_id: self.id.clone(), purpose: Purpose::Download, order, sha256, offset: 0 };
        let proof = self.sign(&report, Endpoint::NodeChallenge).await?;
        let header = HeaderProof { certificate_pem: self.certificate_pem.clone(), proof }.to_header();
        self.send::<()>(Endpoint::Download, None, Some(header)).await
    }

    /// Makes one held `requests` call.
    ///
    /// # Errors
    /// When it is refused.
    pub async fn requests(&mut self) -> Result<RequestsReply, Failure> {
        let (node_id, start_id) = (self.id.clone(), self.start_id.clone());
        let report = RequestsReport { node_id, purpose: Purpose::Requests, start_id, running: Default::default() };
        let proof = self.sign(&report, Endpoint::NodeChallenge).await?;
        expect(&self.node_call(Endpoint::Requests, proof).await?, StatusCode::OK)
    }

    /// Reports the result of a job.
    ///
    /// # Errors
    /// When it is refused.
    pub async fn result(&mut self, result: JobResult) -> Result<(), Failure> {
        self.results(Some(result), None, None).await
    }

    /// Answers an ask.
    ///
    /// # Errors
    /// When it is refused.
    pub async fn answer(&mut self, answer: QueryAnswer) -> Result<(), Failure> {
        self.results(None, Some(answer), None).await
    }

    /// Sends a part of its installed packages.
    ///
    /// # Errors
    /// When it is refused.
    pub async fn send_packages(&mut self, page: PackagePage) -> Result<(), Failure> {
        self.results(None, None, Some(page)).await
    }

    async fn results(
        &mut self,
        result: Option<JobResult>,
        answer: Option<QueryAnswer>,
        packages: Option<PackagePage>,
    ) -> Result<(), Failure> {
        let (running, results, answers) =
            (Default::default(), result.into_iter().collect(), answer.into_iter().collect());
        let body = serde_json::to_string(&ResultsBody {
            start_id: self.start_id.clone(),
            running,
            results,
            answers,
            packages,
        })?;
        let report = BodyProof {
            node_id: self.id.clone(),
            purpose: Purpose::RequestResult,
            body_sha256: Digest::of(body.as_bytes()),
        };
        let proof = self.sign(&report, Endpoint::NodeChallenge).await?;
        let call = BodyCall { certificate_pem: self.certificate_pem.clone().ok_or("no certificate yet")?, proof, body };
        expect::<Value>(&self.send(Endpoint::Results, Some(&call), None).await?, StatusCode::OK).map(drop)
    }

    /// Sends a proof with the certificate.
    ///
    /// # Errors
    /// When it cannot be sent.
    pub async fn node_call(&mut self, endpoint: Endpoint, proof: Proof) -> Result<SimResponse, Failure> {
        let certificate_pem = self.certificate_pem.clone().ok_or("no certificate yet")?;
        let answer = self.send(endpoint, Some(&NodeCall { certificate_pem, proof }), None).await?;
        if endpoint == Endpoint::Heartbeat && answer.status == StatusCode::OK {
            let reply: HeartbeatReply = serde_json::from_slice(&answer.body)?;
            self.chain = reply.chain.or(self.chain);
        }
        Ok(answer)
    }

    /// Forgets the previous reply's challenge, so that the next call asks for one.
    pub fn forget_challenge(&mut self) {
        self.next = None;
    }

    /// Builds a heartbeat report.
    ///
    /// # Errors
    /// When a field is out of bounds, which does not happen.
    pub fn report(&self) -> Result<Heartbeat, Failure> {
        let packages =
            self.packages.iter().fold(Extensions::default(), |all, it| all.with(INSTALLED_PACKAGES, &it.to_string()));
        Ok(Heartbeat::try_from(HeartbeatFields {
            node_id: self.id.clone(),
            purpose: Purpose::Heartbeat,
            hostname: self.hostname.clone(),
            new_hostname: None,
            os_version: "Debian GNU/Linux 13 (trixie)".to_owned().try_into()?,
            uptime_seconds: 86_400,
            load_average: Some(self.load),
            memory_total_bytes: 8 << 30,
            memory_available_bytes: 5 << 30,
            storage_total_bytes: Some(64 << 30),
            storage_available_bytes: Some(40 << 30),
            usage: None,
            runtime: None,
            updates: None,
            agent_release: None,
            cpu_percent: Some(3.5),
            cpu_temperature_celsius: Some(41.25 + self.load),
            gpu_percent: None,
            gpu_temperature_celsius: None,
            features: self.orders.as_ref().map(|_| supported_features()).unwrap_or_default(),
            start_id: Some(self.start_id.clone()),
            former_starts: Vec::new(),
            chain: self.chain,
            boot_id: Some(self.boot_id.clone()),
            directory: None,
            orders: self.orders.clone(),
            extensions: self.interface.iter().fold(packages, |all, own| own.add_to(all)),
        })?)
    }

    /// Signs over the held challenge, or over a new one.
    ///
    /// # Errors
    /// When no challenge can be obtained.
    pub async fn sign<T: Report>(&mut self, report: &T, source: Endpoint) -> Result<Proof, Failure> {
        let challenge = match self.next.take() {
            Some(challenge) => challenge,
            None => self.get(source).await?,
        };
        Ok(Proof::sign(report, &challenge, &self.key)?)
    }

    /// Sends a GET without a proof.
    ///
    /// # Errors
    /// When it is refused.
    pub async fn get<T: DeserializeOwned>(&mut self, endpoint: Endpoint) -> Result<T, Failure> {
        let answer = self.send::<()>(endpoint, None, None).await?;
        expect(&answer, StatusCode::OK)
    }

    async fn machine_call<T: Report>(&mut self, endpoint: Endpoint, report: &T) -> Result<SimResponse, Failure> {
        let proof = self.sign(report, Endpoint::MachineChallenge).await?;
        let answer = self.send(endpoint, Some(&MachineCall { proof }), None).await?;
        if answer.status.is_success() { Ok(answer) } else { Err(refusal(&answer)) }
    }

    /// Sends one request and returns its response.
    ///
    /// # Errors
    /// When it cannot be sent or the answer cannot be read.
    pub async fn send<B: Serialize>(
        &mut self,
        endpoint: Endpoint,
        body: Option<&B>,
        header: Option<String>,
    ) -> Result<SimResponse, Failure> {
        let bytes = body.map(serde_json::to_vec).transpose()?.unwrap_or_default();
        let mut request = Request::builder()
            .method(endpoint.method())
            .uri(endpoint.path_for(&self.id))
            .header("Host", self.target.name.to_str().as_ref());
        if body.is_some() {
            request = request.header("Content-Type", "application/json");
        }
        if let Some(value) = header {
            request = request.header(PROOF_HEADER, value);
        }
        let request = request.body(Full::new(Bytes::from(bytes)))?;
        let answered = async {
            self.sender.ready().await?;
            self.sender.send_request(request).await
        };
        let response =
            timeout(TIMEOUT, answered).await.map_err(|_| timeout_error(&self.target, "gave no answer"))??;
        let next = response
            .headers()
            .get(NEXT_CHALLENGE_HEADER)
            .and_then(|value| value.to_str().ok())
            .and_then(|value| NextChallenge::from_header(value).ok())
            .map(NextChallenge::into_challenge);
        let status = response.status();
        let body = timeout(TIMEOUT, response.into_body().collect())
            .await
            .map_err(|_| timeout_error(&self.target, "ended no answer"))??;
        let body = body.to_bytes();
        self.next.clone_from(&next);
        Ok(SimResponse { status, next, body })
    }
}

fn expect<T: DeserializeOwned>(answer: &SimResponse, status: StatusCode) -> Result<T, Failure> {
    if answer.status == status { Ok(serde_json::from_slice(&answer.body)?) } else { Err(refusal(answer)) }
}

fn refusal(answer: &SimResponse) -> Failure {
    format!("{}: {}", answer.status, String::from_utf8_lossy(&answer.body)).into()
}

/// A small machine with one disk.
///
/// # Errors
/// When a field is out of bounds, which does not happen.
pub fn inventory() -> Result<HardwareInventory, Failure> {
    let fields: InventoryFields = serde_json::from_value(serde_json::json!({
        "architecture": "x86_64", "bootMode": "Bios", "logicalCpuCount": 2, "memoryBytes": 8_589_934_592_u64,
        "interfaces": [{"name": "eth0", "macAddress": "52:54:00:12:34:56", "addresses": ["127.0.0.1"]}],
        "disks": [{"id": "sim-disk", "path": "/dev/vda", "sizeBytes": 68_719_476_736_u64, "isRemovable": false, "isReadOnly": false}],
    }))?;
    Ok(HardwareInventory::try_from(fields)?)
}

/// Encodes bytes as base64.
#[must_use]
pub fn base64(bytes: &[u8]) -> String {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD.encode(bytes)
}
