//! The connector with a thousand nodes: what it costs while idle, and what follows when they all change their address.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lucia_people::api::token::TokenSecret;
use lucia_proto::base::limits::HEARTBEAT_INTERVAL;
use lucia_proto::node::interface::LocalInterface;
use lucia_proto::pki::chain::Root;
use lucia_qualification::peers::{self, API_KEY, PeerProcess, Peers};
use lucia_tests::programs::{CONTROLLER_NAME, Running};
use lucia_tests::sim::Failure;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep};

use crate::cost;
use crate::figures::{Figures, Goal, percentiles};
use crate::fleet::{Driver, Fleet, OWN_ADDRESSES};
use crate::running_nodes::{RunningNodes, send_heartbeat};
use crate::size::Size;

const NODES: u32 = 1000;
/// Long enough for a heartbeat, 30 s of stability and every write.
const PHASE: Duration = Duration::from_secs(120);
/// The shortest `offline-after`.
const OFFLINE_AFTER: Duration = Duration::from_secs(120);
const STEP: Duration = Duration::from_millis(250);

struct Servers {
    peers: Peers,
    unifi: PeerProcess,
    dns_port: u16,
    dns_writes: Arc<AtomicU32>,
    topic: String,
    _running: [PeerProcess; 2],
}

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    if let Err(missing) = peers::check_prerequisites() {
        figures.skip("the connector", missing);
        return Ok(());
    }
    let nodes = size.count(NODES);
    // The connector's own delays cannot be shortened, so a tiny run ends before they do.
    let phase = if size == Size::Tiny { size.time(PHASE) } else { PHASE };
    let rows =
        Driver::enrolled(bin, nodes)?.drive(move |runtime, fleet| runtime.block_on(observe(fleet, nodes, phase)))?;
    rows.into_iter().for_each(|(name, value, unit, goal)| figures.add(&name, value, unit, goal));
    Ok(())
}

/// Returns each figure's name, value, unit and goal.
async fn observe(
    fleet: &mut Fleet,
    nodes: u32,
    phase: Duration,
) -> Result<Vec<(String, f64, &'static str, Goal)>, Failure> {
    let (servers, connector) = start_connector(fleet).await?;
    let writes = || {
        let dhcp = servers.peers.update_unifi(&servers.unifi, &json!([]))?.get("writes").and_then(Value::as_f64);
        Ok::<_, Failure>([f64::from(servers.dns_writes.load(Ordering::Relaxed)), dhcp.unwrap_or(f64::NAN)])
    };
    assign_addresses(fleet, &servers, OWN_ADDRESSES, nodes).await?;
    run_nodes(fleet, phase).await?;

    let before = cost::process_time(connector.pid())?;
    let calm = run_nodes(fleet, phase).await?;
    let share = (cost::process_time(connector.pid())? - before).as_secs_f64() / phase.as_secs_f64() * 100.0;
    let resident = f64::from(u32::try_from(cost::resident_bytes(connector.pid())?)?) / 1e6;

    let [dns_before, dhcp_before] = writes()?;
    assign_addresses(fleet, &servers, OWN_ADDRESSES + 0x1_0000, nodes).await?;
    let busy = run_nodes(fleet, phase).await?;
    let [dns, dhcp] = writes()?;

    // One node moves again and then goes silent, while the others go on.
    let address = assign_addresses(fleet, &servers, OWN_ADDRESSES + 0x2_0000, 1).await?.to_string();
    let mut node = fleet.nodes.remove(0);
    let _others = RunningNodes::start(std::mem::take(&mut fleet.nodes), HEARTBEAT_INTERVAL, 2 * phase);
    send_heartbeat(&mut node).await?;
    let (reported, name) = (Instant::now(), format!("{}.lan", node.hostname));
    let in_dns = seconds_until(reported, phase, || servers.peers.dig(servers.dns_port, &name) == address).await;
    let title = json!(format!("{}: offline", node.hostname));
    let has_alert = || {
        servers
            .peers
            .ntfy_messages(&servers.topic)
            .is_ok_and(|all| all.iter().any(|it| it.get("title") == Some(&title)))
    };
    let late = seconds_until(reported, 2 * phase, has_alert).await - OFFLINE_AFTER.as_secs_f64();
    Ok(vec![
        (format!("resident memory, idle with {nodes} nodes"), resident, "MB", Goal::AtMost(20.0)),
        ("idle, as a share of one core".to_owned(), share, "%", Goal::AtMost(0.5)),
        (
            format!("writes to AdGuard Home when all {nodes} change address"),
            dns - dns_before,
            "",
            Goal::Exactly(nodes.into()),
        ),
        ("writes to UniFi meanwhile".to_owned(), dhcp - dhcp_before, "", Goal::Exactly(nodes.into())),
        (
            format!("heartbeat p99 meanwhile, as a multiple of the idle {calm:.1} ms"),
            busy / calm,
            "",
            Goal::AtMost(1.1),
        ),
        ("from a heartbeat until DNS answers with its new address".to_owned(), in_dns, "s", Goal::AtMost(40.0)),
        ("from when an alert is due until ntfy has it".to_owned(), late, "s", Goal::AtMost(2.0)),
    ])
}

async fn start_connector(fleet: &Fleet) -> Result<(Servers, Running), Failure> {
    let peers = Peers::new(None)?;
    let ((adguard, dns_port), unifi, ntfy) = (peers.adguard()?, peers.python("unifi-os")?, peers.ntfy()?);
    let (proxy, dns_writes) = (TcpListener::bind("127.0.0.1:0").await?, Arc::new(AtomicU32::new(0)));
    let (site, topic, token) = (&fleet.site, format!("{}/servers", ntfy.url), TokenSecret::from_random(&[5; 32]));
    let settings = format!(
        "offline-after = '2m'\nstate-dir = {:?}\n[alerts.phone]\nntfy = '{topic}'\nonly = ['offline']\n\
         [dns]\nadguard = 'http://{}'\nuser = 'lucia'\npassword-file = {:?}\ndomain = 'lan'\nnetworks = ['127.0.0.0/8']\n\
         [dhcp]\nunifi = '{}'\napi-key-file = {:?}\nca-file = {:?}\nnetworks = ['127.0.0.0/8']\n",
        peers.file("state"),
        proxy.local_addr()?,
        peers.file("password"),
        unifi.url,
        peers.write_private("key", API_KEY)?,
        peers.file("peer.pem"),
    );
    let credentials = format!(
        "controller = 'https://{CONTROLLER_NAME}'\naddress = '{}'\nroot-sha256 = '{}'\ntoken = '{}'\n",
        site.address,
        Root::from_pem(&site.root_pem()?)?.sha256(),
        token.reveal()
    );
    peers.write_private("connector.credentials", &credentials)?;
    site.ctl(&["alerts", "connect", &token.digest().to_string()])?;
    tokio::spawn(count_writes(proxy, adguard.url.trim_start_matches("http://").parse()?, Arc::clone(&dns_writes)));
    let settings = peers.write_private("connector.toml", &settings)?;
    let connector = site.start("lucia-connector", &["run", "--config", &settings.to_string_lossy()])?;
    Ok((Servers { peers, unifi, dns_port, dns_writes, topic, _running: [adguard, ntfy] }, connector))
}

/// Forwards the connector's connections, which come one at a time, and counts its requests other than GET.
async fn count_writes(listener: TcpListener, adguard: SocketAddr, writes: Arc<AtomicU32>) -> std::io::Result<()> {
    while let Ok((mut client, _)) = listener.accept().await {
        let mut server = TcpStream::connect(adguard).await?;
        let ((mut from_client, mut to_client), (mut from_server, mut to_server)) = (client.split(), server.split());
        let requests = async {
            let mut buffer = Vec::with_capacity(4096);
            while from_client.read_buf(&mut buffer).await? > 0 {
                writes
                    .fetch_add((buffer.starts_with(b"POST ") || buffer.starts_with(b"PUT ")).into(), Ordering::Relaxed);
                to_server.write_all(&buffer).await?;
                buffer.clear();
            }
            to_server.shutdown().await
        };
        let _ = tokio::join!(requests, tokio::io::copy(&mut from_server, &mut to_client));
    }
    Ok(())
}

/// Moves `count` nodes to the addresses from `first` on, and returns that one.
async fn assign_addresses(fleet: &mut Fleet, servers: &Servers, first: u32, count: u32) -> Result<IpAddr, Failure> {
    let mut clients = Vec::new();
    fleet.nodes.sort_by(|one, other| one.id.cmp(&other.id));
    for (number, mut node) in (0..).zip(std::mem::take(&mut fleet.nodes)) {
        if number < count {
            let address = IpAddr::V4(Ipv4Addr::from(first + number));
            let mac = format!("02:00:00:00:{:02x}:{:02x}", number / 256, number % 256);
            node = node.moved_to(&fleet.target.from_source(address)).await?;
            node.interface = Some(LocalInterface { address, mac_address: Some(mac.parse()?) });
            send_heartbeat(&mut node).await?;
            clients.push(json!({"mac": mac, "ip": address}));
        }
        fleet.nodes.push(node);
    }
    servers.peers.update_unifi(&servers.unifi, &clients.into())?;
    Ok(IpAddr::V4(first.into()))
}

/// Returns the heartbeats' 99th percentile, in milliseconds.
async fn run_nodes(fleet: &mut Fleet, time: Duration) -> Result<f64, Failure> {
    let (nodes, beats) = RunningNodes::start(std::mem::take(&mut fleet.nodes), time / 4, time).join().await?;
    fleet.nodes = nodes;
    let [_, p99] = percentiles(beats.iter().map(|beat| beat.took).collect());
    Ok(p99)
}

/// Returns about `limit` if it does not happen.
async fn seconds_until(from: Instant, limit: Duration, has_happened: impl Fn() -> bool) -> f64 {
    while from.elapsed() < limit && !has_happened() {
        sleep(STEP).await;
    }
    from.elapsed().as_secs_f64()
}
