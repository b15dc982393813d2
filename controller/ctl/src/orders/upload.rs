//! Uploads the files of an order, unless the controller has them.

use std::sync::atomic::Ordering;

use lucia_people::calls::PeopleCall;
use lucia_people::uploads::{FilePiece, PIECE_MAX, UploadView};
use lucia_proto::base::bytes::Base64;
use lucia_proto::base::text::format_bytes;

use crate::call_error::{CallError, malformed_response};
use crate::client::Client;
use crate::files::display_path;
use crate::output::print_note;
use crate::release::{HashedDraft, LocalArchive};
use crate::retry::ProgressLine;

/// How often an upload may have to start again, as after a restart of the controller.
const RESTARTS_MAX: usize = 3;

pub(crate) async fn upload_files(client: &Client, draft: &HashedDraft<'_>) -> Result<(), CallError> {
    for archive in draft.archives().iter().filter(|archive| !archive.is_uploaded.load(Ordering::Relaxed)) {
        upload(client, archive).await.map_err(CallError::map_not_found_to_old_controller)?;
        archive.is_uploaded.store(true, Ordering::Relaxed);
    }
    Ok(())
}

async fn upload(client: &Client, LocalArchive { path, listed, bytes, .. }: &LocalArchive) -> Result<(), CallError> {
    let send = async |offset: u64, bytes: &[u8]| {
        let piece = FilePiece { sha256: listed.sha256, size: listed.size, offset, bytes: Base64::truncated(bytes) };
        client.post(PeopleCall::UploadFile, &"", &piece).await.map(|view: UploadView| view.received)
    };
    let mut received = send(0, &[]).await?;
    if received == listed.size {
        return Ok(());
    }
    print_note(&format!("Uploading {} ({}).", display_path(path), format_bytes(listed.size)));
    let progress = ProgressLine::new("Uploaded KiB", bytes.len().div_ceil(1024));
    for _ in 0..bytes.len().div_ceil(PIECE_MAX) * (1 + RESTARTS_MAX) {
        let Some(rest) = usize::try_from(received).ok().and_then(|offset| bytes.get(offset..)) else { break };
        progress.show((bytes.len() - rest.len()) / 1024);
        received = send(received, rest).await?;
        if received == listed.size {
            return Ok(());
        }
    }
    Err(malformed_response("the upload makes no progress"))
}
