//! Downloads a file that an order names. The controller is trusted for nothing but the bytes' arrival.

use std::time::Duration;

use http_body_util::BodyExt as _;
use hyper::body::{Bytes, Incoming};
use lucia_daemon::backoff::Backoff;
use lucia_daemon::clock::shortened_for_tests;
use lucia_proto::base::code::AgentAction;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::DOWNLOAD_TIME_MAX;
use lucia_proto::base::text::format_duration;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::report::{DownloadRequest, Proof, Purpose};
use lucia_proto::orders::{OrderFile, OrderId};
use thiserror::Error;
use tokio::time::{sleep, timeout};

use super::retry;
use super::tls::TlsTransport;
use super::transport::TransportError;
use super::{CallError, Client};
use crate::host::error_chain;

/// A connection that brings nothing for this long is replaced.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Why a file did not arrive.
#[derive(Debug, Error)]
pub enum DownloadError {
    /// The controller will not send it.
    #[error("cannot download the order's file")]
    Refused(#[source] CallError),
    /// The time is up.
    #[error("received only {received} of {size} bytes in {}: {last_error}", format_duration(*limit))]
    TimedOut {
        /// Bytes that arrived.
        received: usize,
        /// Bytes that were signed.
        size: u64,
        /// The time limit.
        limit: Duration,
        /// Why the last attempt failed.
        last_error: String,
    },
    /// Other bytes arrived.
    #[error(
        "the controller sent a file with SHA-256 {0}, which is not the one that was signed. Its copy is damaged or has \
         been replaced"
    )]
    HashMismatch(Digest),
}

impl Client<TlsTransport> {
    /// Returns the file's content, which has the signed size and hash. Resumes after a failure, for up to 30 minutes.
    ///
    /// # Errors
    /// See [`DownloadError`].
    pub async fn download(
        &mut self,
        order: OrderId,
        file: OrderFile,
        certificate: &str,
        backoff: Backoff,
    ) -> Result<Vec<u8>, DownloadError> {
        let attempt = async |content: &mut Vec<u8>| self.download_rest(order, file, certificate, content).await;
        download_with_retries(file, backoff, attempt).await
    }

    async fn download_rest(
        &mut self,
        order: OrderId,
        file: OrderFile,
        certificate: &str,
        content: &mut Vec<u8>,
    ) -> Result<(), CallError> {
        let body = self.open_download(order, file, content.len() as u64, certificate).await?;
        read_up_to(body, file.size, content).await.map_err(CallError::Unreachable)
    }

    pub(super) async fn open_download(
        &mut self,
        order: OrderId,
        file: OrderFile,
        offset: u64,
        certificate: &str,
    ) -> Result<Incoming, CallError> {
        let node_id = self.node_id.clone();
        let report = DownloadRequest { node_id, purpose: Purpose::Download, order, sha256: file.sha256, offset };
        let unused = self.take_or_fetch_challenge(Endpoint::Download).await?;
        let proof = Proof::sign(&report, &unused.challenge, &self.key).map_err(CallError::Unsigned)?;
        let request = self.build_request(Endpoint::Download, proof, Some(certificate), None)?;
        match self.transport.open_stream(&request).await.map_err(CallError::Unreachable)? {
            Ok(body) => Ok(body),
            Err(response) => {
                let not_ours = CallError::NotController { status: response.status, retry_after: None };
                self.parse_response(Endpoint::Download, response).and(Err(not_ours))
            }
        }
    }
}

/// Appends to `content` until it has `size` bytes, and leaves any more unread.
pub(super) async fn read_up_to(mut body: Incoming, size: u64, content: &mut Vec<u8>) -> Result<(), TransportError> {
    let size = usize::try_from(size).unwrap_or(usize::MAX);
    while content.len() < size {
        let data = next_part(&mut body).await?;
        content.extend_from_slice(data.get(..size - content.len()).unwrap_or(&data));
    }
    Ok(())
}

/// Returns more of a body that must not end yet.
pub(super) async fn next_part(body: &mut Incoming) -> Result<Bytes, TransportError> {
    let frame = timeout(SILENCE_MAX, body.frame()).await.map_err(|_| TransportError::Timeout(SILENCE_MAX))?;
    let cut = || TransportError::ConnectionLost(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into());
    let frame = frame.ok_or_else(cut)?.map_err(|error| TransportError::ConnectionLost(error.into()))?;
    Ok(frame.into_data().unwrap_or_default())
}

/// Returns whether trying again cannot help.
pub(super) fn is_final(error: &CallError) -> bool {
    error.code().is_some_and(|code| !matches!(code.agent_action(), AgentAction::BackOff | AgentAction::SignAgain))
}

async fn download_with_retries(
    file: OrderFile,
    mut backoff: Backoff,
    mut attempt: impl AsyncFnMut(&mut Vec<u8>) -> Result<(), CallError>,
) -> Result<Vec<u8>, DownloadError> {
    let (mut content, mut last_error) = (Vec::new(), "the connection is too slow".to_owned());
    let attempts = async {
        while let Err(error) = attempt(&mut content).await {
            if is_final(&error) {
                return Err(DownloadError::Refused(error));
            }
            last_error = error_chain(&error);
            tracing::warn!("download: {last_error}; trying again");
            sleep(backoff.next_delay(retry::UNREACHABLE, error.retry_after())).await;
        }
        Ok(())
    };
    let limit = shortened_for_tests("download", DOWNLOAD_TIME_MAX);
    match timeout(limit, attempts).await {
        Ok(ended) => ended?,
        Err(_) => return Err(DownloadError::TimedOut { received: content.len(), size: file.size, limit, last_error }),
    }
    let found = Digest::of(&content);
    if found == file.sha256 { Ok(content) } else { Err(DownloadError::HashMismatch(found)) }
}

#[cfg(test)]
mod tests {
    use lucia_proto::base::code::Code;
    use tokio::time::Instant;

    use super::*;

    const CONTENT: &[u8] = b"twenty-one bytes long";

    async fn download(
        attempt: impl AsyncFnMut(&mut Vec<u8>) -> Result<(), CallError>,
    ) -> (Result<Vec<u8>, DownloadError>, Duration) {
        let (began, file) = (Instant::now(), OrderFile { sha256: Digest::of(CONTENT), size: CONTENT.len() as u64 });
        (download_with_retries(file, Backoff::new(1), attempt).await, began.elapsed())
    }

    fn refusal(code: Code, seconds: u64) -> CallError {
        CallError::Refused { code, message: String::new(), retry_after: Some(Duration::from_secs(seconds)) }
    }

    #[tokio::test(start_paused = true)]
    async fn cut_download_resumes_and_obeys_retry_after() {
        let (content, took) = download(async |content| {
            content.push(CONTENT[content.len()]);
            if content.len() < CONTENT.len() { Err(refusal(Code::Busy, 40)) } else { Ok(()) }
        })
        .await;
        assert_eq!(content.unwrap(), CONTENT);
        assert!(took >= Duration::from_secs(20 * 40));
    }

    #[tokio::test(start_paused = true)]
    async fn download_without_end_fails_after_thirty_minutes() {
        let slow = download(async |_| std::future::pending().await).await;
        let busy = download(async |_| Err(refusal(Code::Busy, 3600))).await;
        for (result, took) in [slow, busy] {
            assert!(matches!(result, Err(DownloadError::TimedOut { .. })), "{result:?}");
            assert_eq!(took, Duration::from_secs(30 * 60));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn other_bytes_and_final_refusals_end_the_download() {
        let (swapped, _) = download(async |content| {
            content.extend(CONTENT.iter().rev());
            Ok(())
        })
        .await;
        assert!(matches!(swapped, Err(DownloadError::HashMismatch(_))), "{swapped:?}");
        let (refused, took) = download(async |_| Err(refusal(Code::InvalidBody, 1))).await;
        assert!(matches!(refused, Err(DownloadError::Refused(_))) && took.is_zero(), "{refused:?}");
    }
}
