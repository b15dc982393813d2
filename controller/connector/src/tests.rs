//! Tests of the connector. The whole program is tested in `tests/cli.rs`, and on nodes in
//! `qualification/tests/it/system/guides/alerts.rs`.

mod alerts;
mod faults;
mod hostile;
mod records;
mod sequences;
mod settings;
mod system;

use std::net::IpAddr;

use lucia_people::api::alerts::findings::AlertFinding;
use lucia_people::api::alerts::kinds::AlertKind;
use lucia_people::api::alerts::{Alert, AlertNode, Notification, NotificationKind};
use lucia_people::api::connector::{FleetSnapshot, NodeSnapshot};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::network::Network;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::interface::LocalInterface;
use lucia_proto::node::liveness::Liveness;
use lucia_tests::programs::Scratch;

use crate::alerts::outbox::Message;
use crate::config::Config;
use crate::receivers::Receiver;
use crate::records::dns::Zone;
use crate::records::fleet::{ListedNode, NodeAddress};
use crate::records::{Claim, Plan, RecordServer, Refusals, reconcile};

/// Monday, 4 January 2027, 00:00 UTC.
const START: UnixTime = UnixTime::from_secs(1_799_020_800);

fn node_id(number: u64) -> NodeId {
    format!("{number:032x}").parse().unwrap()
}

fn address(last: u64) -> IpAddr {
    format!("10.0.0.{last}").parse().unwrap()
}

fn mac(number: u64) -> String {
    format!("02:00:00:00:00:{:02x}", number % 256)
}

fn networks() -> Vec<Network> {
    vec!["10.0.0.0/24".parse().unwrap()]
}

fn zone() -> Zone {
    Zone { domain: "lan.example.org".parse().unwrap(), networks: networks() }
}

/// A node that has been at `10.0.0.LAST` for long enough.
fn listed(number: u64, hostname: &str, last: u64) -> ListedNode {
    let own = LocalInterface { address: address(last), mac_address: mac(number).parse().ok() };
    ListedNode { id: node_id(number), hostname: hostname.parse().unwrap(), address: NodeAddress::Stable(own) }
}

const PAGE_URL: &str = "https://lucia.example.org";

/// A healthy node named `web-NUMBER`.
fn online(number: u64, now: UnixTime) -> NodeSnapshot {
    let own = Some(address(number % 256));
    NodeSnapshot {
        node_id: node_id(number),
        hostname: format!("web-{number}").parse().unwrap(),
        labels: Default::default(),
        state: Liveness::Online,
        last_seen_at: Some(now),
        frozen: false,
        muted: false,
        muted_alerts: Default::default(),
        address: own,
        local_address: own,
        mac_address: mac(number).parse().ok(),
        findings: Default::default(),
        undetermined: Default::default(),
    }
}

fn snapshot(nodes: &[NodeSnapshot], started_at: UnixTime, now: UnixTime) -> FleetSnapshot {
    FleetSnapshot {
        server_time: now,
        started_at,
        names: None,
        report: None,
        tests: Default::default(),
        findings: Default::default(),
        nodes: nodes.iter().cloned().collect(),
    }
}

fn finding(kind: AlertKind, text: &str) -> AlertFinding {
    AlertFinding::new(kind, None, text, text).unwrap()
}

/// A message about so many nodes, each with this text.
fn message(nodes: u64, text: &str) -> Message {
    let alert = |number| {
        let NodeSnapshot { node_id, hostname, labels, .. } = online(number, START);
        let node = Some(AlertNode { node_id, hostname, labels, removed: false });
        Alert { id: Digest::ZERO, finding: finding(AlertKind::Offline, text), node, since: START, ended_at: None }
    };
    let data = (1..=nodes).map(alert).collect();
    Message {
        id: Digest::of(text.as_bytes()),
        notification: Notification { kind: NotificationKind::Opened, timestamp: START, data },
    }
}

fn parse_settings(text: &str) -> Config {
    Config::parse(text).unwrap_or_else(|error| panic!("{}", lucia_proto::base::text::error_chain(&*error)))
}

fn receiver(settings: &str) -> Receiver {
    Receiver::new(
        parse_settings(&format!("page-url = '{PAGE_URL}/'\n[alerts.it]\n{settings}")).receivers.pop_first().unwrap().1,
    )
}

/// One pass, which must succeed.
async fn pass(server: &mut impl RecordServer, fleet: &[ListedNode], claims: &mut Vec<Claim>) -> Plan {
    let plan = reconcile(server, fleet, claims, &mut Refusals::default(), |_| Ok(())).await.unwrap();
    claims.clone_from(&plan.claims);
    plan
}
