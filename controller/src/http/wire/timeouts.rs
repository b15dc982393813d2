//! Connection timeouts.

use std::time::Duration;

/// The timeout of each phase of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// The TLS handshake; and separately the PROXY header before it.
    pub handshake: Duration,
    /// A request's head, from its first byte; on a new connection from the handshake.
    pub head: Duration,
    /// A whole request, from its first byte; and separately its answer, from when it is ready.
    pub request: Duration,
    /// Between two requests. Longer than two minutes, so that a node's connection outlives a few lost heartbeats.
    pub idle: Duration,
    /// Calls in progress when the controller stops.
    pub drain: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            handshake: Duration::from_secs(5),
            head: Duration::from_secs(10),
            request: Duration::from_secs(15),
            idle: Duration::from_secs(150),
            drain: Duration::from_secs(10),
        }
    }
}
