//! On real sockets: the agent's own transport to the built controller, over a link that is slow or silently drops
//! large segments, as in an MTU black hole. The link is a forwarder in the test, so it needs neither privileges nor
//! `netem`, which some kernels lack.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use lucia_agent::client::clock::ServerClock;
use lucia_agent::client::config::Config;
use lucia_agent::client::tls::{TlsTransport, client_config};
use lucia_agent::client::{CallError, Client};
use lucia_daemon::clock::SystemClock;
use lucia_proto::calls::Endpoint;
use lucia_proto::pki::chain::Root;
use lucia_tests::programs::{CONTROLLER_NAME, Site};
use lucia_tests::sim::{Dialer, SimNode, key_of};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};

use crate::real_programs::{join_node, programs_dir};

/// No agent call may take longer, whatever the link does. The agent's own timeout is 15 s.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A link to the controller, and its faults.
struct FaultyLink {
    port: u16,
    state: Arc<LinkState>,
}

struct LinkState {
    /// One-way delay in milliseconds.
    delay: AtomicU64,
    /// The largest chunk that gets through, in bytes. A larger one blocks its direction, since TCP keeps retransmitting
    /// it.
    largest: AtomicUsize,
    lost: AtomicUsize,
    connections: AtomicUsize,
}

impl FaultyLink {
    async fn to(site: &Site) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let state = Arc::new(LinkState {
            delay: AtomicU64::new(0),
            largest: AtomicUsize::new(usize::MAX),
            lost: AtomicUsize::new(0),
            connections: AtomicUsize::new(0),
        });
        let (shared, address) = (Arc::clone(&state), site.address);
        tokio::spawn(async move {
            while let Ok((ours, _)) = listener.accept().await {
                let theirs = TcpStream::connect(address).await.unwrap();
                for stream in [&ours, &theirs] {
                    stream.set_nodelay(true).unwrap();
                }
                shared.connections.fetch_add(1, Ordering::SeqCst);
                let ((from_us, to_us), (from_them, to_them)) = (ours.into_split(), theirs.into_split());
                tokio::spawn(pump(from_us, to_them, Arc::clone(&shared)));
                tokio::spawn(pump(from_them, to_us, Arc::clone(&shared)));
            }
        });
        Self { port, state }
    }

    fn set_faults(&self, delay: Duration, largest: usize) {
        self.state.delay.store(delay.as_millis().try_into().unwrap(), Ordering::SeqCst);
        self.state.largest.store(largest, Ordering::SeqCst);
    }

    /// Returns the agent's client for this node, over this link.
    fn client(&self, site: &Site, number: u32) -> Client<TlsTransport> {
        let config = Config {
            host: "127.0.0.1".into(),
            port: self.port,
            name: CONTROLLER_NAME.parse().unwrap(),
            root_file: site.file("worker/ca/root.pem").into(),
            proxy: None,
        };
        let root = Root::from_pem(&site.root_pem().unwrap()).unwrap();
        let machine = lucia_agent::host::root::Root::at("/nonexistent".as_ref());
        let transport = TlsTransport::new(&config, &client_config(&root, &machine).unwrap()).unwrap();
        let key = Arc::new(key_of(number).unwrap());
        Client::new(transport, key, Arc::new(SystemClock), Arc::new(ServerClock::new()))
    }
}

/// Forwards one direction, in order. Each chunk is delayed without holding up the next.
async fn pump(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin + Send + 'static,
    state: Arc<LinkState>,
) {
    let (pieces, mut waiting) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
    tokio::spawn(async move {
        while let Some((at, piece)) = waiting.recv().await {
            sleep_until(at).await;
            if to.write_all(&piece).await.is_err() {
                return;
            }
        }
        let _ = to.shutdown().await;
    });
    let mut buffer = vec![0; 16 * 1024];
    let mut swallowed = false;
    while let Ok(count) = from.read(&mut buffer).await {
        swallowed |= count > state.largest.load(Ordering::SeqCst);
        if count == 0 {
            return;
        }
        if swallowed {
            state.lost.fetch_add(1, Ordering::SeqCst);
        } else {
            let delay = Duration::from_millis(state.delay.load(Ordering::SeqCst));
            let _ = pieces.send((Instant::now() + delay, buffer[..count].to_vec()));
        }
    }
}

async fn send_heartbeat(client: &mut Client<TlsTransport>, node: &SimNode) -> Result<(), CallError> {
    let report = node.report().unwrap();
    let call = client.call(Endpoint::Heartbeat, &report, node.certificate_pem.as_deref());
    timeout(TIMEOUT, call).await.expect("a call ends within a minute").map(drop)
}

/// With a round trip of three seconds, every heartbeat arrives, over one connection.
async fn check_slow_link(site: &Site, node: &SimNode, number: u32) {
    let line = FaultyLink::to(site).await;
    line.set_faults(Duration::from_millis(1500), usize::MAX);
    let mut client = line.client(site, number);
    for _ in 0..2 {
        send_heartbeat(&mut client, node).await.unwrap();
    }
    assert_eq!(line.state.connections.load(Ordering::SeqCst), 1);
}

/// The path becomes a black hole under an established connection, so the call and the connection are abandoned. Once
/// the path recovers, the next call succeeds.
async fn check_black_hole(site: &Site, node: &SimNode, number: u32) {
    let line = FaultyLink::to(site).await;
    let mut client = line.client(site, number);
    send_heartbeat(&mut client, node).await.unwrap();
    line.set_faults(Duration::ZERO, 1200);
    let refused = send_heartbeat(&mut client, node).await.unwrap_err();
    assert!(matches!(refused, CallError::Unreachable(_)), "{refused}");
    assert!(line.state.lost.load(Ordering::SeqCst) > 0, "nothing was large enough");
    line.set_faults(Duration::ZERO, usize::MAX);
    send_heartbeat(&mut client, node).await.unwrap();
    assert_eq!(line.state.connections.load(Ordering::SeqCst), 2, "the dead connection is not waited for");
}

/// The path is a black hole from the start. The TLS failure is reported as an unreachable controller, not as an
/// impostor or a wrong clock.
async fn check_black_hole_during_handshake(site: &Site, node: &SimNode, number: u32) {
    let line = FaultyLink::to(site).await;
    line.set_faults(Duration::ZERO, 400);
    let mut client = line.client(site, number);
    let refused = send_heartbeat(&mut client, node).await.unwrap_err();
    let CallError::Unreachable(error) = refused else { panic!("{refused}") };
    assert!(!error.hint().is_empty(), "{error}");
    line.set_faults(Duration::ZERO, usize::MAX);
    send_heartbeat(&mut client, node).await.unwrap();
}

#[tokio::test]
async fn agent_survives_latency_and_black_hole() {
    let bin = programs_dir();
    let site = Site::create(&bin, "faults-line", 16, "journal").unwrap();
    let (_worker, _controller) = site.up().await.unwrap();
    site.ctl(&["machines", "open", "--minutes", "30"]).unwrap();
    let target = Dialer::new(site.address, CONTROLLER_NAME, &site.root_pem().unwrap()).unwrap();
    let nodes =
        [join_node(&site, &target, 1).await, join_node(&site, &target, 2).await, join_node(&site, &target, 3).await];
    // Run concurrently, since they mostly wait.
    let lines = async {
        tokio::join!(
            check_slow_link(&site, &nodes[0], 1),
            check_black_hole(&site, &nodes[1], 2),
            check_black_hole_during_handshake(&site, &nodes[2], 3),
        )
    };
    timeout(3 * TIMEOUT, lines).await.expect("three lines, each with calls of 15 s at most");
}
