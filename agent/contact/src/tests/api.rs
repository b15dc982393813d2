//! The API over real TLS and HTTP/2, with a client that frames gRPC by hand.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use hyper::body::Bytes;
use hyper_util::rt::{TokioExecutor, TokioIo};
use lucia_daemon::failure::Failure;
use lucia_proto::node::registration::FleetTrust;
use lucia_proto::test_support::key;
use prost::Message;
use rcgen::{CertificateParams, DnType};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SupportedProtocolVersion};
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::Code::{self, FailedPrecondition, InvalidArgument, PermissionDenied, Unavailable, Unimplemented, Unknown};

use super::{CA_LINE, Credential, Machine, TestFleet};
use crate::ca::generate_key;
use crate::grpc::{LocalCaRotateRequest, LocalCaRotateResponse, TrustSetRequest, TrustState};
use crate::server::serve;
use crate::state::Daemon;
use crate::user_data::parse_ca_certificates;

/// What a client sees if the handshake fails.
const NO_CONNECTION: Code = Unknown;

#[derive(Clone)]
struct Caller {
    address: SocketAddr,
    pinned_ca: String,
    credential: Credential,
    version: &'static SupportedProtocolVersion,
    metadata: Vec<(&'static str, &'static str)>,
}

impl Caller {
    async fn start(machine: &Machine, credential: Credential) -> (Self, Arc<Daemon>) {
        let (listener, daemon) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), machine.daemon());
        let (address, pinned_ca) = (listener.local_addr().unwrap(), machine.state().ca.certificate.pem());
        tokio::spawn(serve(listener, Arc::clone(&daemon), generate_key().unwrap()));
        (Self { address, pinned_ca, credential, version: &TLS13, metadata: Vec::new() }, daemon)
    }

    fn with(&self, credential: Credential) -> Self {
        Self { credential, ..self.clone() }
    }

    async fn handshake(&self, tcp: TcpStream) -> Result<TlsStream<TcpStream>, Failure> {
        let chain = CertificateDer::pem_slice_iter(self.credential.certificate.as_bytes()).flatten().collect();
        let lucia_daemon::tls::PeerTrust::Certificates(roots, _) = parse_ca_certificates(&self.pinned_ca)? else {
            panic!("not a CA")
        };
        let config = ClientConfig::builder_with_provider(lucia_daemon::tls::crypto_provider())
            .with_protocol_versions(&[self.version])?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(self.credential.key.as_bytes())?)?;
        Ok(TlsConnector::from(Arc::new(config)).connect(self.address.ip().into(), tcp).await?)
    }

    async fn send(&self, method: &str, message: &[u8]) -> Result<(Code, Bytes), Failure> {
        let tls = self.handshake(TcpStream::connect(self.address).await?).await?;
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(tls)).await?;
        tokio::spawn(connection);
        let request = http::Request::post(format!("https://localhost/janus.v1alpha1.{method}"));
        let request = self.metadata.iter().fold(request, |request, (key, value)| request.header(*key, *value));
        let frame = [&[0][..], &u32::try_from(message.len())?.to_be_bytes(), message].concat();
        let request = request.header("content-type", "application/grpc").body(Full::<Bytes>::from(frame))?;
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = body.collect().await?;
        Ok((Code::from_bytes(body.trailers().unwrap_or(&head.headers)["grpc-status"].as_bytes()), body.to_bytes()))
    }

    async fn call<T: Message + Default>(&self, method: &str, message: impl Message) -> Result<T, Code> {
        match self.send(method, &message.encode_to_vec()).await {
            Ok((Code::Ok, frame)) => Ok(T::decode(&frame[5..]).unwrap()),
            Ok((code, _)) => Err(code),
            Err(_) => Err(NO_CONNECTION),
        }
    }

    async fn trust_get(&self) -> Result<TrustState, Code> {
        self.call("AccessService/TrustGet", ()).await
    }

    async fn trust_set(&self, trust: FleetTrust) -> Result<u64, Code> {
        let request = TrustSetRequest { root_cert: trust.root_cert.into(), bundle: trust.bundle };
        self.call("AccessService/TrustSet", request).await.map(|state: TrustState| state.bundle_version)
    }
}

/// Reads the first-boot credential from the console, as a person would.
fn printed_credential(console: &str) -> Credential {
    Credential { certificate: console.to_owned(), key: console.to_owned() }
}

async fn wants_restart(daemon: &Daemon) -> bool {
    timeout(Duration::ZERO, daemon.restart.notified()).await.is_ok()
}

#[tokio::test]
async fn role_and_issuer_decide_what_a_certificate_may_do() {
    let (fleet, other) = (TestFleet::new(201), TestFleet::new(211));
    let machine = Machine::with_user_data(&fleet.trusting(1));
    let (admin, _) = Caller::start(&machine, fleet.orchestrators.client("os:admin")).await;
    let unlisted = fleet.root.intermediate("unlisted");
    let mut with_its_ca = unlisted.client("os:admin");
    with_its_ca.certificate += &unlisted.certificate;
    let mut expired = CertificateParams::default();
    expired.distinguished_name.push(DnType::OrganizationName, "os:admin");
    expired.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let (reads, refused) = ((Ok(()), Err(PermissionDenied)), (Err(NO_CONNECTION), Err(NO_CONNECTION)));
    for (name, credential, expected) in [
        ("admin", admin.credential.clone(), (Ok(()), Ok(1))),
        ("reader", fleet.orchestrators.client("os:reader"), reads),
        ("operator of the root", fleet.root.client("os:operator"), reads),
        ("a role that its CA may not give", fleet.orchestrators.client("os:operator"), refused),
        ("no role", fleet.orchestrators.client("sales"), refused),
        ("the nodes' CA", Credential::of(fleet.ca.issuing_pem(), &fleet.ca.issuing_key).client("os:admin"), refused),
        ("a CA that is not in the bundle", with_its_ca, refused),
        ("another fleet", other.orchestrators.client("os:admin"), refused),
        ("expired", fleet.orchestrators.sign(&expired), refused),
    ] {
        let caller = admin.with(credential);
        assert_eq!((caller.trust_get().await.map(drop), caller.trust_set(fleet.trust(1)).await), expected, "{name}");
    }
    assert_eq!(Caller { version: &TLS12, ..admin.clone() }.trust_get().await, Err(NO_CONNECTION));
    assert_eq!(admin.call::<()>("SystemService/Reboot", ()).await, Err(Unimplemented));
}

#[tokio::test]
async fn controller_has_the_roles_of_the_user_it_names() {
    let fleet = TestFleet::new(201);
    let machine = Machine::with_user_data(&fleet.trusting(1));
    let (controller, _) = Caller::start(&machine, fleet.orchestrators.client("janus:controller")).await;
    let (user, admin) = (("janus-as-user", "alice"), ("janus-as-roles", "os:reader, os:admin"));
    for (metadata, expected) in [
        (vec![user, admin], (true, true)),
        (vec![user, admin, ("janus-as-domains", "network")], (true, false)),
        (vec![user, ("janus-as-roles", "os:reader")], (true, false)),
        (vec![admin], (false, false)),
        (vec![user], (false, false)),
    ] {
        let caller = Caller { metadata, ..controller.clone() };
        assert_eq!((caller.trust_get().await.is_ok(), caller.trust_set(fleet.trust(1)).await.is_ok()), expected);
    }
    let reader = Caller { metadata: vec![user, admin], ..controller.with(fleet.orchestrators.client("os:reader")) };
    assert_eq!(reader.trust_set(fleet.trust(1)).await, Err(PermissionDenied));
}

#[tokio::test]
async fn root_is_pinned_once_and_bundles_only_advance() {
    let (machine, fleet, other) = (Machine::new(), TestFleet::new(201), TestFleet::new(211));
    let (local, _) = Caller::start(&machine, printed_credential(&machine.start())).await;
    let local_ca_cert = local.pinned_ca.clone().into_bytes();
    assert_eq!(local.trust_get().await, Ok(TrustState { local_ca_cert, ..TrustState::default() }));
    let remote = local.with(fleet.orchestrators.client("os:admin"));
    assert_eq!(remote.trust_get().await, Err(NO_CONNECTION));
    for (trust, expected) in [
        (FleetTrust { bundle: other.trust(2).bundle, ..fleet.trust(2) }, Err(InvalidArgument)),
        (fleet.trust(2), Ok(2)),
        (fleet.trust(2), Ok(2)),
        (fleet.signed(2, |bundle| bundle.workers.clear()), Err(InvalidArgument)),
        (fleet.trust(1), Err(InvalidArgument)),
        (other.trust(3), Err(FailedPrecondition)),
        (FleetTrust { root_cert: String::new(), ..fleet.trust(3) }, Ok(3)),
    ] {
        assert_eq!(local.trust_set(trust).await, expected);
    }
    let state = remote.trust_get().await.unwrap();
    assert_eq!((state.bundle, state.issuing_cas.len()), (fleet.trust(3).bundle, 2));
    assert_eq!(machine.state().fleet.unwrap().bundle.bundle().version, 3);

    assert_eq!(remote.call::<TrustState>("AccessService/TrustReset", ()).await, Err(PermissionDenied));
    assert_eq!(local.call::<TrustState>("AccessService/TrustReset", ()).await.unwrap().root_cert, b"");
    assert_eq!((remote.trust_get().await, local.trust_set(other.trust(1)).await), (Err(NO_CONNECTION), Ok(1)));
}

#[tokio::test]
async fn rotation_ends_the_old_credential_but_not_the_old_pin() {
    let machine = Machine::new();
    let (old, daemon) = Caller::start(&machine, printed_credential(&machine.start())).await;
    let former = machine.state().ca.certificate;
    let rotate = async |key: &[u8]| {
        old.call::<LocalCaRotateResponse>(
            "AccessService/LocalCARotate",
            LocalCaRotateRequest { admin_public_key: key.into() },
        )
        .await
    };
    assert_eq!((rotate(b"no key").await, wants_restart(&daemon).await), (Err(InvalidArgument), false));
    let rotated = rotate(key(5).public().to_pem().as_bytes()).await.unwrap();
    assert!(wants_restart(&daemon).await);
    let (console, current) = (machine.start(), machine.state().ca.certificate);
    assert!(
        current != former && current.node_key() == former.node_key() && rotated.ca_cert == current.pem().as_bytes()
    );
    assert!(console.contains(&format!("{CA_LINE}{}", current.fingerprint())) && !console.contains("PRIVATE"));

    let new = old.with(Credential::of(String::from_utf8(rotated.admin_cert).unwrap(), &key(5)));
    assert_eq!(old.trust_get().await, Err(NO_CONNECTION));
    assert!(new.trust_get().await.is_ok() && Caller { pinned_ca: current.pem(), ..new }.trust_get().await.is_ok());
}

#[tokio::test]
async fn reset_starts_again_as_at_first_boot() {
    let fleet = TestFleet::new(201);
    let machine = Machine::with_user_data(&fleet.trusting(1));
    let ((admin, daemon), former) =
        (Caller::start(&machine, fleet.orchestrators.client("os:admin")).await, machine.ca());
    assert_eq!(
        admin.with(fleet.orchestrators.client("os:reader")).call::<()>("SystemService/Reset", ()).await,
        Err(PermissionDenied)
    );
    assert_eq!(admin.call("SystemService/Reset", ()).await, Ok(()));
    assert!(
        wants_restart(&daemon).await
            && matches!(admin.trust_set(fleet.trust(2)).await, Err(NO_CONNECTION | Unavailable))
    );
    assert!(machine.start().contains("PRIVATE KEY") && machine.ca() != former && machine.state().fleet.is_none());
}

#[tokio::test]
async fn only_trust_get_works_on_a_node() {
    let (machine, fleet) = (Machine::new(), TestFleet::new(201));
    let (admin, _) = Caller::start(&machine, printed_credential(&machine.start())).await;
    machine.put("etc/lucia/agent.toml", "");
    assert_eq!(
        (admin.trust_get().await.map(drop), admin.trust_set(fleet.trust(1)).await),
        (Ok(()), Err(FailedPrecondition))
    );
    for method in ["AccessService/TrustReset", "AccessService/LocalCARotate", "SystemService/Reset"] {
        assert_eq!(admin.call::<()>(method, ()).await, Err(FailedPrecondition), "{method}");
    }
}

#[tokio::test]
async fn idle_strangers_lock_no_client_out() {
    let machine = Machine::new();
    let (admin, _) = Caller::start(&machine, printed_credential(&machine.start())).await;
    let (slow, mut idle) = (TcpStream::connect(admin.address).await.unwrap(), Vec::new());
    for _ in 0..100 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
        idle.push(socket.connect(admin.address).await.unwrap());
    }
    assert!(admin.trust_get().await.is_ok() && admin.handshake(slow).await.is_ok());
    idle[0].readable().await.unwrap();
    assert!(matches!(idle[0].try_read(&mut [0]), Ok(0)), "the oldest was closed");
}

#[tokio::test]
async fn idle_reader_locks_no_admin_out() {
    let fleet = TestFleet::new(201);
    let machine = Machine::with_user_data(&fleet.trusting(1));
    let (admin, _) = Caller::start(&machine, fleet.orchestrators.client("os:admin")).await;
    let (reader, mut idle) = (admin.with(fleet.orchestrators.client("os:reader")), Vec::new());
    for _ in 0..40 {
        idle.push(reader.handshake(TcpStream::connect(admin.address).await.unwrap()).await.unwrap());
    }
    assert!(admin.trust_get().await.is_ok());
    let closed = timeout(Duration::from_secs(60), idle[0].read_to_end(&mut Vec::new())).await.is_ok();
    assert!(closed, "the oldest was closed");
}
