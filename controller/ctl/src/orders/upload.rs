//! Uploads the files of an order, unless the controller has them.

use std::sync::atomic::Ordering;

use lucia_people::api::calls::PeopleCall;
use lucia_people::api::uploads::{CHUNK_MAX, UploadChunk, UploadView};
use lucia_proto::base::bytes::Base64;
use lucia_proto::base::text::format_bytes;
use lucia_proto::orders::OrderFile;
use tokio::time::{Instant, sleep};

use super::follow::{OUTAGE_MAX, RETRY_GAP, is_temporary};
use crate::call_error::{CallError, malformed_response};
use crate::client::Client;
use crate::copies::transfer;
use crate::output::print_note;
use crate::release::{HashedDraft, LocalFile};
use crate::retry::ProgressLine;

/// How often an upload may have to start again, as after a restart of the controller.
const RESTARTS_MAX: usize = 3;
const CHUNK_MIN: usize = 32 * 1024;

pub(crate) async fn upload_files(client: &Client, draft: &HashedDraft<'_>) -> Result<(), CallError> {
    for archive in draft.files().filter(|archive| !archive.is_uploaded.load(Ordering::Relaxed)) {
        match &archive.packer {
            Some(packer) => transfer::upload(client, &draft.draft().verification_code(), packer).await?,
            None => upload(client, archive).await?,
        }
        archive.is_uploaded.store(true, Ordering::Relaxed);
    }
    Ok(())
}

async fn upload(client: &Client, archive: &LocalFile) -> Result<(), CallError> {
    let LocalFile { name, listed, bytes, .. } = archive;
    let mut sender = ChunkSender { client, archive, chunk_size: CHUNK_MAX };
    let mut received = sender.send(0, &[]).await?;
    if received == listed.size {
        return Ok(());
    }
    print_note(&format!("Uploading {name} ({}).", format_bytes(listed.size)));
    let (progress, mut restarts) = (ProgressLine::new("Uploading, in KiB", bytes.len().div_ceil(1024)), 0);
    while let Some(rest) = usize::try_from(received).ok().and_then(|offset| bytes.get(offset..)) {
        progress.show((bytes.len() - rest.len()) / 1024);
        let before = received;
        received = sender.send(before, rest).await?;
        if received == listed.size {
            return Ok(());
        }
        restarts += usize::from(received < before + CHUNK_MIN as u64);
        if restarts > RESTARTS_MAX {
            break;
        }
    }
    Err(malformed_response("the upload makes no progress"))
}

struct ChunkSender<'a> {
    client: &'a Client,
    archive: &'a LocalFile,
    chunk_size: usize,
}

impl ChunkSender<'_> {
    /// Sends the start of `rest`, and returns the next offset. Retries while the controller is down or busy.
    async fn send(&mut self, offset: u64, rest: &[u8]) -> Result<u64, CallError> {
        let (OrderFile { sha256, size }, mut deadline) = (self.archive.listed, None);
        loop {
            let bytes = Base64::truncated(rest.get(..self.chunk_size).unwrap_or(rest));
            let chunk = UploadChunk { sha256, size, offset, bytes };
            let error = match self.client.post(PeopleCall::UploadFile, &"", &chunk).await {
                Err(error) if is_temporary(&error) => error,
                answer => return answer.map(|view: UploadView| view.received),
            };
            let deadline = deadline.get_or_insert_with(|| {
                print_note(&format!("The upload was interrupted: {error}. Retrying for 10 min."));
                Instant::now() + OUTAGE_MAX
            });
            if Instant::now() >= *deadline {
                return Err(error);
            }
            // On a slow link, only a smaller chunk arrives within the time limit of a call.
            self.chunk_size = CHUNK_MIN.max(self.chunk_size / 2);
            sleep(RETRY_GAP).await;
        }
    }
}
