//! A scripted network in paused time, with addresses that drop packets, refuse, or accept and then stall.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::pending;

use super::*;

#[derive(Clone, Copy, Debug)]
enum PeerBehavior {
    Drops,
    Refuses,
    /// Accepts, then stalls.
    Silent,
    /// Accepts, but is the wrong server.
    Stranger,
    /// Accepts after this many milliseconds and is usable.
    Good(u64),
}

#[derive(Clone, Debug)]
enum DnsBehavior {
    Drops,
    Fails,
    Resolves(Vec<SocketAddr>),
}

struct ScriptedNetwork {
    names: RefCell<DnsBehavior>,
    behaviors: RefCell<BTreeMap<SocketAddr, PeerBehavior>>,
    opened: RefCell<Vec<SocketAddr>>,
    lookups: Cell<u32>,
}

impl Network for &ScriptedNetwork {
    type Stream = PeerBehavior;

    async fn resolve(&self, _: &str, _: u16) -> io::Result<Vec<SocketAddr>> {
        self.lookups.set(self.lookups.get() + 1);
        let names = self.names.borrow().clone();
        match names {
            DnsBehavior::Drops => pending().await,
            DnsBehavior::Fails => Err(io::ErrorKind::NotFound.into()),
            DnsBehavior::Resolves(addresses) => Ok(addresses),
        }
    }

    async fn open(&self, address: SocketAddr) -> io::Result<PeerBehavior> {
        self.opened.borrow_mut().push(address);
        let behavior = self.behaviors.borrow().get(&address).copied().unwrap_or(PeerBehavior::Drops);
        match behavior {
            PeerBehavior::Drops => pending().await,
            PeerBehavior::Refuses => Err(io::ErrorKind::ConnectionRefused.into()),
            PeerBehavior::Good(millis) => {
                tokio::time::sleep(Duration::from_millis(millis)).await;
                Ok(behavior)
            }
            PeerBehavior::Silent | PeerBehavior::Stranger => Ok(behavior),
        }
    }
}

const LIMIT: Duration = Duration::from_secs(10);

fn addr(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn scripted_network(behavior: &[(&str, PeerBehavior)]) -> ScriptedNetwork {
    let names = DnsBehavior::Resolves(behavior.iter().map(|(address, _)| addr(address)).collect());
    ScriptedNetwork {
        names: RefCell::new(names),
        behaviors: RefCell::new(behavior.iter().map(|(address, behavior)| (addr(address), *behavior)).collect()),
        opened: RefCell::default(),
        lookups: Cell::new(0),
    }
}

/// Returns the address that connected and the elapsed milliseconds.
async fn connect(dialer: &mut Dialer<&ScriptedNetwork>) -> (Result<SocketAddr, ConnectError<&'static str>>, u128) {
    let begun = Instant::now();
    let usable = async |address, behavior| match behavior {
        PeerBehavior::Good(_) => Ok(address),
        PeerBehavior::Stranger => Err("a stranger"),
        _ => pending().await,
    };
    (dialer.connect(LIMIT, usable).await, begun.elapsed().as_millis())
}

async fn connect_scripted(behavior: &[(&str, PeerBehavior)]) -> (Result<SocketAddr, ConnectError<&'static str>>, u128) {
    let script = scripted_network(behavior);
    connect(&mut Dialer::with_network(&script, "c.example", 443)).await
}

const SIX: &str = "[2001:db8::1]:443";
const SIX_TOO: &str = "[2001:db8::2]:443";
const FOUR: &str = "192.0.2.1:443";
const FOUR_TOO: &str = "192.0.2.2:443";

#[tokio::test(start_paused = true)]
async fn unresponsive_address_does_not_block_the_next() {
    for (what, behavior, want, within) in [
        ("the first drops", vec![(FOUR, PeerBehavior::Drops), (FOUR_TOO, PeerBehavior::Good(5))], FOUR_TOO, 300),
        (
            "IPv6 drops",
            vec![(SIX, PeerBehavior::Drops), (SIX_TOO, PeerBehavior::Drops), (FOUR, PeerBehavior::Good(5))],
            FOUR,
            300,
        ),
        (
            "IPv4 drops",
            vec![(FOUR, PeerBehavior::Drops), (FOUR_TOO, PeerBehavior::Drops), (SIX, PeerBehavior::Good(5))],
            SIX,
            300,
        ),
        ("the first refuses", vec![(SIX, PeerBehavior::Refuses), (FOUR, PeerBehavior::Good(5))], FOUR, 10),
        ("the first is a stranger", vec![(SIX, PeerBehavior::Stranger), (FOUR, PeerBehavior::Good(5))], FOUR, 10),
        ("the first opens and is silent", vec![(SIX, PeerBehavior::Silent), (FOUR, PeerBehavior::Good(5))], FOUR, 5100),
        (
            "two open and are silent",
            vec![(SIX, PeerBehavior::Silent), (SIX_TOO, PeerBehavior::Silent), (FOUR, PeerBehavior::Good(5))],
            FOUR,
            6700,
        ),
        ("far away, and the better one", vec![(SIX, PeerBehavior::Good(240)), (FOUR, PeerBehavior::Good(1))], SIX, 250),
        (
            "slow, while another is not",
            vec![(SIX, PeerBehavior::Good(9000)), (FOUR, PeerBehavior::Good(300))],
            FOUR,
            600,
        ),
        ("slow and alone", vec![(SIX, PeerBehavior::Good(9000))], SIX, 9010),
    ] {
        let (found, took) = connect_scripted(&behavior).await;
        assert_eq!(found.as_ref().ok(), Some(&addr(want)), "{what}: {found:?}");
        assert!(took <= within, "{what}: {took} ms");
    }
    let many: Vec<String> = (1..16).map(|last| format!("[2001:db8::{last}]:443")).collect();
    let mut behavior: Vec<_> = many.iter().map(|address| (address.as_str(), PeerBehavior::Drops)).collect();
    behavior.push((FOUR, PeerBehavior::Good(5)));
    assert!(connect_scripted(&behavior).await.1 <= 300, "the other family has its turn");
}

#[tokio::test(start_paused = true)]
async fn moved_server_is_found_while_old_address_drops_packets() {
    let script = scripted_network(&[(FOUR, PeerBehavior::Good(5))]);
    let mut dialer = Dialer::with_network(&script, "c.example", 443);
    assert_eq!(connect(&mut dialer).await.0.ok(), Some(addr(FOUR)));
    // The server moves: the old address drops packets first, and DNS follows later.
    script.behaviors.borrow_mut().insert(addr(FOUR), PeerBehavior::Drops);
    let (nowhere, took) = connect(&mut dialer).await;
    assert!(matches!(nowhere, Err(ConnectError::TimedOut)) && took == LIMIT.as_millis(), "{nowhere:?} {took}");
    assert_eq!(dialer.last_good, None, "what failed is forgotten");
    script.behaviors.borrow_mut().insert(addr(FOUR_TOO), PeerBehavior::Good(5));
    *script.names.borrow_mut() = DnsBehavior::Resolves(vec![addr(FOUR_TOO)]);
    assert_eq!(connect(&mut dialer).await.0.ok(), Some(addr(FOUR_TOO)));
    // The server moves and DNS follows immediately: the old address is not even tried.
    script.behaviors.borrow_mut().insert(addr(FOUR_TOO), PeerBehavior::Drops);
    script.behaviors.borrow_mut().insert(addr(SIX), PeerBehavior::Good(5));
    *script.names.borrow_mut() = DnsBehavior::Resolves(vec![addr(SIX)]);
    script.opened.borrow_mut().clear();
    let (found, took) = connect(&mut dialer).await;
    assert!(found.ok() == Some(addr(SIX)) && took <= 10 && *script.opened.borrow() == [addr(SIX)], "{took}");
    assert_eq!(script.lookups.get(), 4, "the name is looked up at each try");
}

#[tokio::test(start_paused = true)]
async fn last_good_address_is_used_without_dns() {
    for (names, within) in [(DnsBehavior::Fails, 10), (DnsBehavior::Drops, 1010)] {
        let script = scripted_network(&[(SIX, PeerBehavior::Drops), (FOUR, PeerBehavior::Good(5))]);
        let mut dialer = Dialer::with_network(&script, "c.example", 443);
        assert_eq!(connect(&mut dialer).await.0.ok(), Some(addr(FOUR)));
        // Next time the good address is tried first.
        assert!(connect(&mut dialer).await.1 <= 10);
        *script.names.borrow_mut() = names.clone();
        let (found, took) = connect(&mut dialer).await;
        assert!(found.ok() == Some(addr(FOUR)) && took <= within, "{names:?} {took}");
        // Server and DNS fail together. The address is kept, since the server may recover first.
        script.behaviors.borrow_mut().insert(addr(FOUR), PeerBehavior::Refuses);
        assert!(matches!(connect(&mut dialer).await.0, Err(ConnectError::Connect { .. })));
        script.behaviors.borrow_mut().insert(addr(FOUR), PeerBehavior::Good(5));
        assert_eq!(connect(&mut dialer).await.0.ok(), Some(addr(FOUR)), "{names:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn most_informative_failure_is_reported() {
    let classify = |found: Result<SocketAddr, ConnectError<&str>>| match found {
        Ok(_) => "usable",
        Err(ConnectError::TimedOut) => "late",
        Err(ConnectError::Resolve(_)) => "name",
        Err(ConnectError::Connect { .. }) => "closed",
        Err(ConnectError::Unusable { .. }) => "stranger",
    };
    for (behavior, want, millis) in [
        (vec![], "name", 0),
        (vec![(FOUR, PeerBehavior::Refuses), (SIX, PeerBehavior::Refuses)], "closed", 0),
        (vec![(FOUR, PeerBehavior::Refuses), (SIX, PeerBehavior::Drops)], "closed", 10_000),
        (vec![(FOUR, PeerBehavior::Stranger), (SIX, PeerBehavior::Refuses)], "stranger", 0),
        (vec![(FOUR, PeerBehavior::Stranger), (SIX, PeerBehavior::Silent)], "stranger", 10_000),
        (vec![(FOUR, PeerBehavior::Silent)], "late", 10_000),
        (vec![(FOUR, PeerBehavior::Drops)], "late", 10_000),
    ] {
        let (found, took) = connect_scripted(&behavior).await;
        assert_eq!((classify(found), took), (want, millis), "{behavior:?}");
    }
}

#[test]
fn addresses_alternate_by_family() {
    let found = [SIX, SIX_TOO, SIX, FOUR, FOUR_TOO].map(addr);
    assert_eq!(interleave_addresses(&found, None), [SIX, FOUR, SIX_TOO, FOUR_TOO].map(addr));
    assert_eq!(interleave_addresses(&found, Some(addr(FOUR_TOO))), [FOUR_TOO, SIX, FOUR, SIX_TOO].map(addr));
    assert_eq!(
        interleave_addresses(&found[3..], Some(addr(SIX))),
        [FOUR, FOUR_TOO].map(addr),
        "the name no longer has that address"
    );
    assert_eq!(interleave_addresses(&found[2..], None), [SIX, FOUR, FOUR_TOO].map(addr));
    let many: Vec<SocketAddr> = (1..=99).map(|last| SocketAddr::from(([192, 0, 2, last], 443))).collect();
    assert_eq!(interleave_addresses(&many, None), many[..ADDRESSES_MAX]);
}
