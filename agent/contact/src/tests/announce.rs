//! Announcing to an endpoint that answers from a script, and records all that it receives.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use lucia_proto::node::registration::{FLEET_SERVER_NAME, FleetTrust, join_token_id};
use lucia_proto::test_support::key;
use rcgen::CertificateParams;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::first_boot::join_token;
use super::{Credential, Machine, TestFleet, merged};
use crate::announce::{Progress, call_once};

#[derive(Default)]
struct Exchanges {
    answers: VecDeque<(u16, Value)>,
    /// The request line, the Authorization header, and the body.
    received: Vec<(String, String, String)>,
}

struct ScriptedEndpoint {
    address: String,
    exchanges: Arc<Mutex<Exchanges>>,
}

impl ScriptedEndpoint {
    async fn start(issuer: &Credential, name: &str) -> Self {
        let server = issuer.sign(&CertificateParams::new([name.to_owned()]).unwrap());
        let certificate = CertificateDer::from_pem_slice(server.certificate.as_bytes()).unwrap();
        let config = ServerConfig::builder_with_provider(lucia_daemon::tls::crypto_provider());
        let config = config.with_protocol_versions(&[&rustls::version::TLS12]).unwrap().with_no_client_auth();
        let config =
            config.with_single_cert(vec![certificate], PrivateKeyDer::from_pem_slice(server.key.as_bytes()).unwrap());
        let (acceptor, listener) =
            (TlsAcceptor::from(Arc::new(config.unwrap())), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let endpoint = Self { address: listener.local_addr().unwrap().to_string(), exchanges: Arc::default() };
        let exchanges = Arc::clone(&endpoint.exchanges);
        tokio::spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                let Ok(tls) = acceptor.accept(tcp).await else { continue };
                let service = service_fn(|request| answer(request, Arc::clone(&exchanges)));
                let _ = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(tls), service).await;
            }
        });
        endpoint
    }

    /// Has a newly started daemon make one call, which gets this answer. Returns `None` if that is an error.
    async fn serve(&self, machine: &Machine, status: u16, body: Value) -> Option<Progress> {
        self.exchanges.lock().unwrap().answers = [(status, body)].into();
        machine.start();
        call_once(&machine.daemon(), &machine.state().announcing.unwrap()).await.ok()
    }

    fn received(&self) -> Vec<(String, String, String)> {
        self.exchanges.lock().unwrap().received.clone()
    }
}

async fn answer(
    request: http::Request<Incoming>,
    exchanges: Arc<Mutex<Exchanges>>,
) -> http::Result<http::Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    let body = String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap();
    let authorization = head.headers.get("authorization").map(|value| value.to_str().unwrap().to_owned());
    let mut exchanges = exchanges.lock().unwrap();
    exchanges.received.push((format!("{} {}", head.method, head.uri), authorization.unwrap_or_default(), body));
    let (status, body) = exchanges.answers.pop_front().unwrap();
    http::Response::builder().status(status).body(body.to_string().into())
}

fn admitted(trust: &FleetTrust) -> Value {
    json!({"id": "a1", "admitted": true, "trust": trust})
}

#[tokio::test]
async fn machine_announces_once_and_polls_across_restarts() {
    let fleet = TestFleet::new(201);
    let endpoint = ScriptedEndpoint::start(&fleet.root, FLEET_SERVER_NAME).await;
    let machine = Machine::with_user_data(&fleet.announcing(&endpoint.address, "plain-token"));
    let waiting = json!({"id": "a1", "admitted": false});
    for (status, body, expected) in [
        (201, waiting.clone(), Some(Progress::Waiting)),
        (202, Value::Null, Some(Progress::Waiting)),
        (403, Value::Null, None),
        (404, Value::Null, Some(Progress::Forgotten)),
        (201, waiting, Some(Progress::Waiting)),
        (200, json!(fleet.trust(1)), Some(Progress::Done)),
    ] {
        assert_eq!(endpoint.serve(&machine, status, body).await, expected, "{status}");
    }
    let (received, (post, poll)) = (endpoint.received(), ("POST /register", "GET /register/a1"));
    assert_eq!(received.iter().map(|(line, ..)| line).collect::<Vec<_>>(), [post, poll, poll, poll, post, poll]);
    let secret = received[1].1.strip_prefix("Bearer ").unwrap();
    let expected = json!({
        "protocol": 2, "name": "image", "address": "127.0.0.1:9505", "ca_cert_pem": machine.state().ca.certificate.pem(),
        "registration_token": "plain-token", "poll_secret": secret,
    });
    assert_eq!((serde_json::from_str::<Value>(&received[0].2).unwrap(), secret.len()), (expected, 64));

    machine.set_node_key(2);
    machine.start();
    assert!(
        machine.state().announcing.is_none()
            && !machine.text("var/lib/lucia/contact/state.json").contains("plain-token")
    );
}

#[tokio::test]
async fn hostile_endpoint_receives_no_key_and_no_token() {
    let fleet = TestFleet::new(201);
    let (endpoint, token) = (ScriptedEndpoint::start(&fleet.root, FLEET_SERVER_NAME).await, join_token(&fleet));
    let machine = Machine::with_user_data(&fleet.announcing(&endpoint.address, &token));
    for (status, message) in [(409, ""), (400, "service_cert_pem is required"), (409, "protocol 1"), (500, "")] {
        assert_eq!(endpoint.serve(&machine, status, json!({"error": message})).await, None);
    }
    let mut received = endpoint.received();
    received.dedup();
    let [(_, _, body)] = &received[..] else { panic!("it changed its announcement: {received:?}") };
    assert!(body.contains(&join_token_id(&key(9).public().fingerprint())), "{body}");
    assert!(!body.contains("PRIVATE") && !body.contains(&token[30..90]), "{body}");
}

#[tokio::test]
async fn foreign_old_or_forged_trust_is_refused() {
    let (fleet, other) = (TestFleet::new(201), TestFleet::new(211));
    let endpoint = ScriptedEndpoint::start(&fleet.root, FLEET_SERVER_NAME).await;
    let by_address = ScriptedEndpoint::start(&fleet.root, "127.0.0.1").await;
    let announcing = fleet.announcing(&endpoint.address, "");
    for (user_data, trust) in [
        (announcing.clone(), other.trust(3)),
        (
            merged(
                fleet.announcing(&by_address.address, &join_token(&fleet)),
                &json!({"controller_fleet_root_cert": null}),
            ),
            other.trust(3),
        ),
        (announcing.clone(), FleetTrust { bundle: other.trust(3).bundle, ..fleet.trust(3) }),
        (merged(announcing, &fleet.trusting(2)), fleet.trust(1)),
    ] {
        let machine = Machine::with_user_data(&user_data);
        let endpoint = if user_data["controller_address"] == by_address.address { &by_address } else { &endpoint };
        assert_eq!(endpoint.serve(&machine, 201, admitted(&trust)).await, None);
        assert_eq!(endpoint.serve(&machine, 200, json!(trust)).await, None);
        assert_eq!(endpoint.serve(&machine, 200, json!(fleet.trust(3))).await, Some(Progress::Done));
    }

    // The user data names no root, but `TrustSet` has pinned one since.
    let unpinned = merged(fleet.announcing(&by_address.address, ""), &json!({"controller_fleet_root_cert": null}));
    let machine = Machine::with_user_data(&unpinned);
    assert!(machine.start().contains("controller_fleet_root_cert"), "the console says that it will not join");
    let mut state = machine.state();
    state.fleet = fleet.trust(1).try_into().ok();
    state.save(&machine.0).unwrap();
    assert_eq!(by_address.serve(&machine, 201, admitted(&other.trust(3))).await, None);
}

#[tokio::test]
async fn endpoint_is_verified_by_the_root_or_its_ca() {
    let (fleet, other, stranger) = (TestFleet::new(201), TestFleet::new(211), TestFleet::new(221));
    for (issuer, name, is_accepted) in [
        (&fleet.root, FLEET_SERVER_NAME, true),
        (&other.root, "127.0.0.1", true),
        (&other.root, FLEET_SERVER_NAME, false),
        (&fleet.root, "127.0.0.1", false),
        (&stranger.root, FLEET_SERVER_NAME, false),
    ] {
        let endpoint = ScriptedEndpoint::start(issuer, name).await;
        let own_ca = json!({"controller_ca_cert": other.root.certificate});
        let machine = Machine::with_user_data(&merged(fleet.announcing(&endpoint.address, "secret"), &own_ca));
        let progress = endpoint.serve(&machine, 201, admitted(&fleet.trust(1))).await;
        assert_eq!((progress.is_some(), endpoint.received().len()), (is_accepted, is_accepted.into()), "{name}");
    }
}
