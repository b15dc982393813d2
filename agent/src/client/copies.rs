//! Receives and sends the stream of a copy, and resumes after each cut. The caller limits the whole time.

use std::fs::File;
use std::io::Write as _;
use std::time::Duration;

use lucia_daemon::backoff::Backoff;
use lucia_daemon::copy_stream::CopyPacker;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Hasher;
use lucia_proto::base::limits::DOWNLOAD_TIME_MAX;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::report::{Proof, Purpose, UploadReply, UploadRequest};
use lucia_proto::orders::copies::{PIECE_MIN, next_piece_size};
use lucia_proto::orders::{OrderFile, OrderId};
use tokio::time::{Instant, sleep, sleep_until};

use super::download::{DownloadError, is_final, next_part};
use super::tls::TlsTransport;
use super::transport::Request;
use super::{CallError, Client, retry};
use crate::host::error_chain;

/// Leaves a third of the node's calls to its heartbeats and results.
const PIECE_GAP: Duration = Duration::from_millis(15);
/// A full store gets room as the owner fetches the copies of other nodes.
const FULL_STORE_WAIT: Duration = Duration::from_secs(600);

/// The failures of a transfer since it last made progress.
struct Stall {
    seed: u64,
    current: Option<(u64, Instant, Backoff)>,
}

impl Stall {
    async fn wait_to_retry(&mut self, offset: u64, error: CallError) -> Result<(), Failure> {
        self.current.take_if(|(stalled_at, ..)| *stalled_at != offset);
        let (_, since, backoff) =
            self.current.get_or_insert_with(|| (offset, Instant::now(), Backoff::new(self.seed ^ offset)));
        let is_full = error.code() == Some(Code::RegistryFull);
        if since.elapsed() > if is_full { FULL_STORE_WAIT } else { DOWNLOAD_TIME_MAX } || (is_final(&error) && !is_full)
        {
            return Err(error.into());
        }
        tracing::warn!("copy: {}; resuming at byte {offset}", error_chain(&error));
        sleep(backoff.next_delay(retry::UNREACHABLE, error.retry_after())).await;
        Ok(())
    }
}

impl Client<TlsTransport> {
    /// Writes the stream that an order names to `target`.
    ///
    /// # Errors
    /// Unless all of it has arrived, with the signed hash.
    pub async fn download_copy(
        &mut self,
        order: OrderId,
        file: OrderFile,
        certificate: &str,
        seed: u64,
        target: &mut File,
    ) -> Result<(), Failure> {
        let (mut hasher, mut received, mut stall, mut open) =
            (Hasher::default(), 0, Stall { seed, current: None }, None);
        while received < file.size {
            let read = async {
                let mut body = match open.take() {
                    Some(body) => body,
                    None => self.open_download(order, file, received, certificate).await?,
                };
                Ok((next_part(&mut body).await.map_err(CallError::Unreachable)?, body))
            };
            match read.await {
                Ok((mut part, body)) => {
                    part.truncate(usize::try_from(file.size - received)?);
                    target.write_all(&part).or_failed("cannot store the files in /var/lib/lucia")?;
                    hasher.update(&part);
                    (received, open) = (received + part.len() as u64, Some(body));
                }
                Err(error) => stall.wait_to_retry(received, error).await?,
            }
        }
        let found = hasher.finish();
        if found == file.sha256 { Ok(()) } else { Err(DownloadError::HashMismatch(found).into()) }
    }

    /// Sends the stream that an order asks for.
    ///
    /// # Errors
    /// Unless the controller has all of it.
    pub async fn upload_copy(
        &mut self,
        order: OrderId,
        packer: &mut CopyPacker,
        certificate: &str,
        seed: u64,
    ) -> Result<(), Failure> {
        let (size, mut offset, mut piece_size, mut stall) =
            (packer.size(), 0, PIECE_MIN, Stall { seed, current: None });
        while offset < size {
            let (began, piece) = (Instant::now(), packer.read_piece(offset, piece_size)?);
            let report = UploadRequest { node_id: self.node_id.clone(), purpose: Purpose::Upload, order, size, offset };
            let sent = self.upload_piece(&report, piece, certificate).await;
            piece_size = if sent.is_ok() { next_piece_size(piece_size, began.elapsed()) } else { PIECE_MIN };
            match sent {
                Ok(reply) => offset = reply.received,
                Err(error) => stall.wait_to_retry(offset, error).await?,
            }
            sleep_until(began + PIECE_GAP).await;
        }
        Ok(())
    }

    async fn upload_piece(
        &mut self,
        report: &UploadRequest,
        piece: Vec<u8>,
        certificate: &str,
    ) -> Result<UploadReply, CallError> {
        let unused = self.take_or_fetch_challenge(Endpoint::Upload).await?;
        let proof = Proof::sign(report, &unused.challenge, &self.key).map_err(CallError::Unsigned)?;
        let request =
            Request { body: Some(piece), ..self.build_request(Endpoint::Upload, proof, Some(certificate), None)? };
        self.send(Endpoint::Upload, &request).await?.parse_json()
    }
}
