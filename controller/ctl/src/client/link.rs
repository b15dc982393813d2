//! The one TLS connection that a command's calls share.

use std::time::Duration;

use http::{Method, Request, Response};
use hyper::body::Bytes;
use lucia_daemon::http::{Connection, HttpError};
use lucia_daemon::random;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::call_error::{CallError, malformed_response};
use crate::tls::Tls;

/// A change cannot be sent twice, so it gets a new connection if the old one may have died during a prompt.
const IDLE_MAX_FOR_CHANGE: Duration = Duration::from_secs(2);
/// A NAT may forget a connection without a word, and the call would then wait for its timeout.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// The pauses before a dropped handshake is repeated, in milliseconds. Each gets up to a quarter of a second on top.
const HANDSHAKE_PAUSES: [u64; 5] = [0, 100, 250, 500, 1000];

pub(super) struct ControllerLink {
    tls: Tls,
    /// The connection while no call uses it, and since when.
    idle: Mutex<Option<(Connection, Instant)>>,
}

impl ControllerLink {
    pub(super) fn new(tls: Tls) -> Self {
        Self { tls, idle: Mutex::new(None) }
    }

    /// Returns the controller's `HOST:PORT`.
    pub(super) fn authority(&self) -> String {
        self.tls.address.authority()
    }

    /// Sends a request, and reads an answer of at most `answer_max` bytes.
    pub(super) async fn exchange(
        &self,
        request: Request<Vec<u8>>,
        answer_max: usize,
    ) -> Result<Response<Bytes>, CallError> {
        let is_read = request.method() == Method::GET;
        if let Some(connection) = self.take_open_connection(if is_read { IDLE_MAX } else { IDLE_MAX_FOR_CHANGE }).await
        {
            match self.send(connection, request.clone(), answer_max).await {
                // A canceled request was never written.
                Err(HttpError::Broken(error)) if is_read || error.is_canceled() => {}
                answer => return answer.map_err(|error| self.to_call_error(&error)),
            }
        }
        self.send(self.connect().await?, request, answer_max).await.map_err(|error| self.to_call_error(&error))
    }

    async fn take_open_connection(&self, idle_max: Duration) -> Option<Connection> {
        let (mut connection, _) = self.idle.lock().await.take().filter(|(_, since)| since.elapsed() <= idle_max)?;
        connection.is_open().await.then_some(connection)
    }

    async fn send(
        &self,
        mut connection: Connection,
        request: Request<Vec<u8>>,
        answer_max: usize,
    ) -> Result<Response<Bytes>, HttpError> {
        let response = connection.send(request, answer_max).await?;
        *self.idle.lock().await = Some((connection, Instant::now()));
        Ok(response)
    }

    /// A controller that has no slot for a stranger drops the connection, but usually has one a moment later.
    async fn connect(&self) -> Result<Connection, CallError> {
        let mut pauses = HANDSHAKE_PAUSES.into_iter();
        loop {
            match (self.tls.connect().await, pauses.next()) {
                (Err(CallError::Dropped(_)), Some(pause)) => {
                    let jitter = random::bytes::<1>().map_or(0, |byte| u8::from_be_bytes(*byte));
                    sleep(Duration::from_millis(pause + u64::from(jitter))).await;
                }
                (stream, _) => {
                    return Connection::start(Box::new(stream?)).await.map_err(|error| self.to_call_error(&error));
                }
            }
        }
    }

    fn to_call_error(&self, error: &HttpError) -> CallError {
        match error {
            HttpError::Broken(_) => self.tls.address.unreachable_error(std::io::ErrorKind::ConnectionAborted.into()),
            HttpError::TooLarge => malformed_response(error),
        }
    }
}
