//! The PROXY protocol, with headers written by hand and with the real HAProxy.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command};
use std::time::Duration;

use lucia_controller::http::Timeouts;
use lucia_people::api::audit::AuditView;
use lucia_people::api::calls::PeopleCall;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::report::Proof;
use lucia_proto::test_support::OrderWorld;

use crate::machine::Machine;
use crate::owners::{call, publish_roster};
use crate::site::{NAME, Scratch, Site, exchange, is_closed, request, until_closed};
use crate::slow::wait_until;

const HAPROXY: &str = "/usr/sbin/haproxy";
const BEHIND_BALANCER: &str = "proxy-protocol = true\ntrusted-proxies = [\"127.0.0.1\", \"10.9.0.0/16\"]\n";
const LOCAL_HEADER: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";

fn header_from(client: &str) -> Vec<u8> {
    let client = client.parse::<Ipv4Addr>().unwrap().octets();
    [&b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c"[..], &client, &[10, 0, 0, 1, 0x12, 0x67, 0x20, 0xfb]].concat()
}

/// Makes a change as an owner, and returns the address that the audit log has for it.
fn audited_address(site: &Site) -> IpAddr {
    let world = OrderWorld::new(site.at);
    publish_roster(site, &world);
    assert_eq!(call(site, &world.alice, "POST", PeopleCall::OpenWindow.path(), r#"{"minutes":5}"#).status, 200);
    let log: AuditView = site.operator_call("GET", &format!("{}?after=0", PeopleCall::Audit.path()), "").read();
    log.entries.last().unwrap().from.unwrap()
}

/// Settings under which only a refusal, and no deadline, closes a connection while a test waits.
fn patient_site(settings: &str) -> Site {
    Site::with_settings(settings, Timeouts { handshake: Duration::from_secs(600), ..Timeouts::default() })
}

#[test]
fn challenges_networks_and_audit_use_the_clients_address() {
    let mut site = patient_site(BEHIND_BALANCER);
    site.preamble = header_from("10.1.1.1");
    let node = Machine::managed(&site, 1);
    for (address, expected) in [("10.1.1.1", "200"), ("10.2.2.2", "challenge_refused")] {
        let proof = Proof::sign(&node.heartbeat_report(), &node.challenge(&site), &node.node.key).unwrap();
        site.preamble = header_from(address);
        assert_eq!(site.send(&node.node_request(Endpoint::Heartbeat, proof)).code(), expected);
    }
    assert_eq!(audited_address(&site).to_string(), "10.2.2.2");
    site.preamble = header_from("192.0.2.1");
    assert!(is_closed(&mut site.connect_plain().unwrap()), "outside allowed-networks");
}

#[test]
fn each_client_has_its_own_connection_limit() {
    let mut site = patient_site(&format!("{BEHIND_BALANCER}connections = {{ max = 64, per-source = 2 }}\n"));
    let mut earlier_clients = Vec::new();
    // The last is in trusted-proxies, which exempts only a proxy for HTTP.
    for client in ["10.1.1.1", "10.2.2.2", "10.9.0.1"] {
        site.preamble = header_from(client);
        let mut streams = vec![site.tls(), site.tls()];
        let admits_third = site.dial(NAME).is_ok();
        assert!(!admits_third || is_closed(&mut streams.remove(0)), "{client}");
        earlier_clients.push(streams);
    }
    for streams in &mut earlier_clients {
        assert!(exchange(&mut streams[0], &request("GET", PeopleCall::Challenge.path(), &[], "")).is_some());
    }
}

#[test]
fn missing_malformed_oversized_or_late_header_closes_the_connection() {
    let mut site = patient_site(BEHIND_BALANCER);
    assert!(site.dial(NAME).is_err(), "TLS without a header");
    for hostile in [
        &b"PROXY TCP4 10.1.1.1 10.0.0.1 4711 8443\r\n"[..],
        b"\r\n\r\n\0\r\nQUIT\n\x21\x00\0\0",
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\xff\xff",
        &[header_from("10.1.1.1"), header_from("10.2.2.2")].concat(),
    ] {
        site.preamble = hostile.to_vec();
        until_closed(&mut site.connect_plain().unwrap());
    }
    site.preamble = header_from("10.1.1.1");
    assert!(site.dial(NAME).is_ok());

    let hasty = Timeouts { handshake: Duration::from_millis(300), ..Timeouts::default() };
    let mut site = Site::with_settings(BEHIND_BALANCER, hasty);
    for length in [0, 15, 27] {
        site.preamble = header_from("10.1.1.1")[..length].to_vec();
        assert!(is_closed(&mut site.connect_plain().unwrap()), "after {length} bytes");
    }
}

#[test]
fn header_from_an_unlisted_address_is_never_believed() {
    for settings in ["proxy-protocol = true\ntrusted-proxies = [\"10.9.0.1\"]\n", "trusted-proxies = [\"127.0.0.1\"]\n"]
    {
        let mut site = patient_site(settings);
        assert_eq!(audited_address(&site), Ipv4Addr::LOCALHOST, "{settings}");
        site.preamble = header_from("10.1.1.1");
        assert!(site.dial(NAME).is_err(), "{settings}");
    }
}

#[test]
fn forwarded_for_is_ignored_with_the_proxy_protocol() {
    let mut site = patient_site(BEHIND_BALANCER);
    for header in [header_from("10.1.1.1"), header_from("10.9.0.1"), header_from("127.0.0.1"), LOCAL_HEADER.to_vec()] {
        site.preamble = header;
        // If it were believed, this address would be refused.
        let forged = request("GET", PeopleCall::Challenge.path(), &[("X-Forwarded-For", "192.0.2.1")], "");
        assert_eq!(site.send(&forged).status, 200, "{:?}", site.preamble);
    }
}

#[test]
fn local_connection_has_the_balancers_own_address() {
    let mut site = patient_site(BEHIND_BALANCER);
    site.preamble = LOCAL_HEADER.to_vec();
    assert_eq!(audited_address(&site), Ipv4Addr::LOCALHOST);
    let mut site = patient_site(&format!("{BEHIND_BALANCER}allowed-networks = [\"10.1.0.0/16\"]\n"));
    for (header, is_admitted) in
        [(LOCAL_HEADER.to_vec(), false), (header_from("10.9.0.1"), false), (header_from("10.1.1.1"), true)]
    {
        site.preamble = header;
        assert_eq!(site.dial(NAME).is_ok(), is_admitted, "{:?}", site.preamble);
    }
}

#[test]
fn connections_without_a_header_lock_nobody_out() {
    let mut site = patient_site(&format!("{BEHIND_BALANCER}connections = {{ max = 8, per-source = 8 }}\n"));
    let mut silent: Vec<_> = (0..512).map(|_| site.connect_plain().unwrap()).collect();
    site.preamble = header_from("10.1.1.1");
    assert!(site.dial(NAME).is_ok());
    assert!(is_closed(&mut silent[0]));
}

/// HAProxy with `haproxy.cfg`, in front of a controller and of a standby that does not listen. Killed when dropped.
struct Haproxy {
    process: Child,
    dir: Scratch,
    address: SocketAddr,
}

impl Haproxy {
    /// It connects from 127.0.0.2, so that its address differs from its clients'.
    #[expect(clippy::disallowed_methods, reason = "the test runs the real load balancer")]
    fn start(controller: SocketAddr) -> Self {
        let (dir, listener) = (Scratch::new(), TcpListener::bind("127.0.0.1:0").unwrap());
        let (file, address) = (dir.path().join("haproxy.cfg"), listener.local_addr().unwrap());
        let global = format!("global\n    maxconn 100\n    stats socket {}/stats\n", dir.path().display());
        std::fs::write(&file, format!("{global}{}    source 127.0.0.2\n", include_str!("haproxy.cfg"))).unwrap();
        let process = Command::new(HAPROXY)
            .args(["-db", "-f"])
            .arg(file)
            .envs([("LISTEN", "fd@0"), ("STANDBY", "127.0.0.1:1"), ("ACTIVE", &controller.to_string())])
            .stdin(OwnedFd::from(listener))
            .spawn()
            .unwrap();
        Self { process, dir, address }
    }

    fn has_check_result(&self, server: &str, result: &str) -> bool {
        let Ok(mut socket) = UnixStream::connect(self.dir.path().join("stats")) else { return false };
        let mut table = String::new();
        socket.write_all(b"show stat\n").and_then(|()| socket.read_to_string(&mut table)).unwrap();
        table.lines().any(|row| row.starts_with(&format!("lucia,{server},")) && row.contains(result))
    }
}

impl Drop for Haproxy {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

mod system {
    use super::*;

    #[test]
    fn haproxy_finds_the_active_controller_and_passes_addresses() {
        let mut site = patient_site("proxy-protocol = true\ntrusted-proxies = [\"127.0.0.2\"]\n");
        let haproxy = Haproxy::start(site.address);
        wait_until("both health checks", || {
            haproxy.has_check_result("active", "L6OK") && haproxy.has_check_result("standby", "L4CON")
        });
        site.address = haproxy.address;
        let node = Machine::managed(&site, 1);
        assert_eq!(node.node_call(&site, Endpoint::Heartbeat, node.sign(&site, &node.heartbeat_report())).status, 200);
        assert_eq!(audited_address(&site), Ipv4Addr::LOCALHOST);
        site.preamble = header_from("10.1.1.1");
        assert!(site.dial(NAME).is_err(), "a client's own header");
    }
}
