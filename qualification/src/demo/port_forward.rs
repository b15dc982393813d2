//! Forwards a port on this machine's loopback, and only there, to the controller in the demo's network. A browser needs
//! no DNS entry or route, and TLS terminates at the controller, as it does for nodes.
//!
//! The name is `localhost`: passkeys require either that or a DNS name, and it needs no setup.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};

use nix::sched::{CloneFlags, setns};
use nix::sys::signal::SigSet;
use nix::sys::socket;

/// The page's host name.
pub(super) const PAGE_NAME: &str = "localhost";
/// The preferred port.
const PORT: u16 = 8443;
/// Concurrent connections: the controller's limit for one address.
const CONNECTIONS_MAX: usize = 64;

/// The bound port. Dropping it stops accepting connections.
#[derive(Debug)]
pub(super) struct PortForward {
    listener: TcpListener,
    port: u16,
    serving: Option<JoinHandle<()>>,
}

impl PortForward {
    /// Binds port 8443 on 127.0.0.1, or else any free port.
    pub(super) fn bind() -> io::Result<Self> {
        let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
        let listener = bind(PORT).or_else(|_| bind(0))?;
        let port = listener.local_addr()?.port();
        Ok(Self { listener, port, serving: None })
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    pub(super) fn origin(&self) -> String {
        format!("https://{PAGE_NAME}:{}", self.port)
    }

    /// Forwards each connection to `to` in the network of `netns_pid`.
    pub(super) fn start(&mut self, netns_pid: u32, to: SocketAddr) -> io::Result<()> {
        let network = File::open(format!("/proc/{netns_pid}/ns/net"))?;
        let listener = self.listener.try_clone()?;
        let (sender, receiver) = std::sync::mpsc::channel();
        let serving = thread::Builder::new().name("door".into()).spawn(move || {
            // Only the demo's main thread handles Ctrl-C, and only this thread enters the other network to dial. The
            // listener stays in the network where it was created.
            let entered = SigSet::all().thread_block().and_then(|()| setns(network, CloneFlags::CLONE_NEWNET));
            let _ = sender.send(entered.map_err(io::Error::from));
            serve(&listener, to);
        })?;
        receiver.recv().map_err(io::Error::other)??;
        self.serving = Some(serving);
        Ok(())
    }
}

impl Drop for PortForward {
    fn drop(&mut self) {
        // Wakes the accepting thread with an error.
        let _ = socket::shutdown(self.listener.as_raw_fd(), socket::Shutdown::Both);
        if let Some(serving) = self.serving.take() {
            let _ = serving.join();
        }
    }
}

/// Runs until the listener is shut down.
fn serve(listener: &TcpListener, to: SocketAddr) {
    let active = Arc::new(AtomicUsize::new(0));
    while let Ok((browser, _)) = listener.accept() {
        if active.load(Ordering::Relaxed) >= CONNECTIONS_MAX {
            continue;
        }
        // If the controller is down, close the connection, as would happen without the forwarder.
        let Ok(controller) = TcpStream::connect(to) else { continue };
        let (Ok(browser_too), Ok(controller_too)) = (browser.try_clone(), controller.try_clone()) else { continue };
        let active = Arc::clone(&active);
        active.fetch_add(1, Ordering::Relaxed);
        let _ = thread::Builder::new().name("door-in".into()).spawn(move || {
            let back = thread::Builder::new().name("door-out".into()).spawn(move || relay(controller_too, browser_too));
            relay(browser, controller);
            if let Ok(back) = back {
                let _ = back.join();
            }
            active.fetch_sub(1, Ordering::Relaxed);
        });
    }
}

/// Copies bytes until EOF, then forwards the EOF.
fn relay(mut from: TcpStream, mut to: TcpStream) {
    let _ = io::copy(&mut from, &mut to);
    let _ = to.shutdown(Shutdown::Write);
    let _ = from.shutdown(Shutdown::Read);
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    #[test]
    fn forwards_loopback_bytes_until_dropped() {
        let controller = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let forward = PortForward::bind().unwrap();
        let address = forward.listener.local_addr().unwrap();
        assert!(address.ip().is_loopback() && forward.port() == address.port());
        assert_eq!(forward.origin(), format!("https://localhost:{}", address.port()));
        // A second demo takes another port.
        let second = PortForward::bind().unwrap();
        assert_ne!(second.port(), forward.port());
        let to = controller.local_addr().unwrap();
        let listener = forward.listener.try_clone().unwrap();
        let serving = thread::spawn(move || serve(&listener, to));

        let mut browser = TcpStream::connect(address).unwrap();
        let (mut upstream, _) = controller.accept().unwrap();
        browser.write_all(b"\x16\x03hello").unwrap();
        let mut bytes = [0; 7];
        upstream.read_exact(&mut bytes).unwrap();
        assert_eq!(&bytes, b"\x16\x03hello");
        upstream.write_all(b"and back").unwrap();
        drop(upstream);
        let mut back = String::new();
        browser.read_to_string(&mut back).unwrap();
        assert_eq!(back, "and back");

        drop(forward);
        serving.join().unwrap();
        assert!(TcpStream::connect(address).is_err());
    }
}
