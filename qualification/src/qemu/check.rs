//! Assertions and waits that end a step with an error, so that its machines are still stopped.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use crate::demo::timeline::now;
use crate::wait::wait_every;

/// Polling costs an emulated guest more than it costs us.
const POLL_EVERY: Duration = Duration::from_secs(2);

pub(super) const SKIPPED: io::ErrorKind = io::ErrorKind::Unsupported;

pub(super) fn ensure(holds: bool, otherwise: impl Display) -> io::Result<()> {
    holds.then_some(()).ok_or_else(|| io::Error::other(otherwise.to_string()))
}

pub(super) fn ensure_contains(text: &str, part: &str) -> io::Result<()> {
    ensure(text.contains(part), format_args!("expected {part:?} in:\n{text}"))
}

/// Repeats `attempt` until it succeeds. After `limit`, fails with `what` and the last attempt's error.
pub(super) fn wait_until<T>(what: &str, limit: Duration, mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let start = now();
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(error) if start.elapsed() > limit => {
                return Err(io::Error::other(format!("waited {} s for {what}: {error}", limit.as_secs())));
            }
            Err(_) => pause(POLL_EVERY),
        }
    }
}

/// The error of a step that this host cannot run.
pub(super) fn skip(reason: String) -> io::Error {
    io::Error::new(SKIPPED, reason)
}

pub(super) fn pause(span: Duration) {
    wait_every(span, span, || None::<()>);
}
