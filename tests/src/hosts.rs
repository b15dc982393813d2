//! Hosts on a private network. Each is a network namespace, and the calling thread moves into one that has their bridge.

use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use std::path::Path;

use nix::sched::{CloneFlags, setns, unshare};

use crate::programs::run;
use crate::sim::Failure;

fn ip(words: &str) -> Result<(), Failure> {
    run(Path::new("ip"), &words.split(' ').collect::<Vec<_>>()).map(drop)
}

/// Moves this thread, and all that it starts, into a new network.
///
/// # Errors
/// When this machine gives no network namespaces.
pub fn enter_private_network() -> Result<(), Failure> {
    unshare(CloneFlags::CLONE_NEWNET)?;
    ["link set lo up", "link add br0 up type bridge", "address add 10.9.0.1/24 dev br0"].into_iter().try_for_each(ip)
}

/// One host on that network.
pub struct Host {
    namespace: File,
    number: u8,
}

impl Host {
    /// Creates the host 10.9.0.`number`.
    ///
    /// # Errors
    /// When the number is taken, or this thread is not in a private network.
    pub fn new(number: u8) -> Result<Self, Failure> {
        let create = || Ok(unshare(CloneFlags::CLONE_NEWNET).map(|()| File::open("/proc/thread-self/ns/net"))??);
        let host = Self { namespace: in_new_thread(create)?, number };
        let namespace = format!("/proc/{}/fd/{}", std::process::id(), host.namespace.as_raw_fd());
        ip(&format!("link add host{number} up master br0 type veth peer name eth0 netns {namespace}"))?;
        let address = format!("address add {}/24 dev eth0", host.address());
        host.run(|| ["link set lo up", "link set eth0 up", &address].into_iter().try_for_each(ip))?;
        Ok(host)
    }

    /// Returns its address.
    #[must_use]
    pub const fn address(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 9, 0, self.number)
    }

    /// Runs `work` on this host. Programs that it starts stay there.
    ///
    /// # Errors
    /// Those of `work`.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> Result<T, Failure> + Send) -> Result<T, Failure> {
        in_new_thread(|| setns(&self.namespace, CloneFlags::CLONE_NEWNET).map_err(Into::into).and_then(|()| work()))
    }

    /// Connects the host, or drops all of its packets without telling either side.
    ///
    /// # Errors
    /// When this thread is not in the host's network.
    pub fn set_connected(&self, is_connected: bool) -> Result<(), Failure> {
        ip(&format!("link set host{} {}", self.number, if is_connected { "master br0" } else { "nomaster" }))
    }
}

fn in_new_thread<T: Send>(work: impl FnOnce() -> Result<T, Failure> + Send) -> Result<T, Failure> {
    std::thread::scope(|scope| scope.spawn(work).join()).map_err(|_| "a thread panicked")?
}
