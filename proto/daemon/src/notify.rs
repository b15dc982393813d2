//! Reports the daemon's state to systemd (sd_notify(3)). Without systemd, every call is a no-op.

use std::ffi::OsString;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// The sd_notify socket, if systemd provided one.
#[derive(Debug)]
pub struct Notifier {
    target: Option<(UnixDatagram, SocketAddr)>,
    watchdog: Option<Duration>,
}

impl Notifier {
    /// Reads systemd's environment variables. They are systemd's interface, not our settings.
    #[must_use]
    pub fn from_environment() -> Self {
        let watchdog = std::env::var_os("WATCHDOG_USEC")
            .and_then(|text| text.to_str().and_then(|text| text.parse().ok()))
            .filter(|micros| *micros > 0)
            .map(Duration::from_micros);
        Self { target: std::env::var_os("NOTIFY_SOCKET").and_then(open_notify_socket), watchdog }
    }

    /// Returns a notifier that sends nothing.
    #[must_use]
    pub const fn disabled() -> Self {
        Self { target: None, watchdog: None }
    }

    /// Returns how often [`Notifier::ping_watchdog`] is due: twice per watchdog period. `None` without a watchdog.
    #[must_use]
    pub fn watchdog_ping_interval(&self) -> Option<Duration> {
        self.watchdog.map(|longest| longest / 2)
    }

    /// Reports that the daemon is up.
    pub fn notify_ready(&self) {
        self.send("READY=1");
    }

    /// Reports progress to the watchdog.
    pub fn ping_watchdog(&self) {
        self.send("WATCHDOG=1");
    }

    /// Sets the line shown by `systemctl status`.
    pub fn set_status(&self, text: &str) {
        self.send(&format!("STATUS={}", lucia_proto::base::text::escape(text)));
    }

    /// Reports that the daemon is shutting down as requested.
    pub fn notify_stopping(&self) {
        self.send("STOPPING=1");
    }

    fn send(&self, text: &str) {
        if let Some((socket, address)) = &self.target {
            // A failed send is no reason to stop; the watchdog covers that case.
            let _ = socket.send_to_addr(text.as_bytes(), address);
        }
    }
}

fn open_notify_socket(path: OsString) -> Option<(UnixDatagram, SocketAddr)> {
    let address = match path.as_bytes().split_first()? {
        (b'@', name) => SocketAddr::from_abstract_name(name).ok()?,
        (b'/', _) => SocketAddr::from_pathname(&path).ok()?,
        _ => return None,
    };
    let socket = UnixDatagram::unbound().ok()?;
    // A full socket must not stop a heartbeat.
    socket.set_nonblocking(true).ok()?;
    Some((socket, address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notifications_reach_the_systemd_socket() {
        let path = std::env::temp_dir().join(format!("lucia-notify-{}", std::process::id()));
        let _ = std::fs::remove_file(&path);
        let systemd = UnixDatagram::bind(&path).unwrap();
        let notify = Notifier { target: open_notify_socket(path.clone().into_os_string()), watchdog: None };
        notify.notify_ready();
        notify.set_status("1 heartbeat\naccepted");
        let mut buf = [0; 128];
        for want in ["READY=1", "STATUS=1 heartbeat\\u{a}accepted"] {
            let len = systemd.recv(&mut buf).unwrap();
            assert_eq!(std::str::from_utf8(&buf[..len]).unwrap(), want);
        }
        std::fs::remove_file(path).unwrap();
        Notifier::disabled().notify_ready();
        assert!(open_notify_socket("relative".into()).is_none());
    }
}
