//! Sends and receives the stream of a copy in pieces, and resumes after each cut.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use lucia_daemon::copy_stream::{CopyPacker, create_unnamed_file};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::COPY_STREAM_MAX;
use lucia_proto::base::text::error_chain;
use lucia_proto::orders::copies::{PIECE_MIN, next_piece_size};
use lucia_proto::pki::key::VerificationCode;
use tokio::time::{Instant, sleep};

use super::error::CopyError;
use crate::call_error::{CallError, malformed_response};
use crate::client::Client;
use crate::orders::follow::{OUTAGE_MAX, RETRY_GAP, is_temporary};
use crate::output::print_note;
use crate::problem::Failure;
use crate::retry::ProgressLine;

/// How often a piece may bring an upload no further, as after a failover.
const SETBACKS_MAX: usize = 8;

/// The size of the next piece, and since when calls have failed.
pub(crate) struct Pace {
    piece_size: usize,
    failing_since: Option<Instant>,
}

impl Pace {
    pub(crate) const fn new() -> Self {
        Self { piece_size: PIECE_MIN, failing_since: None }
    }

    /// Makes a call. Returns `None`, after a pause, if it should be repeated.
    pub(crate) async fn attempt<T>(
        &mut self,
        call: impl Future<Output = Result<T, CallError>>,
    ) -> Result<Option<T>, CallError> {
        let began = Instant::now();
        match call.await {
            Err(error)
                if is_temporary(&error) && self.failing_since.is_none_or(|since| since.elapsed() < OUTAGE_MAX) =>
            {
                if self.failing_since.is_none() {
                    print_note(&format!("The copy was interrupted: {error}. Retrying for 10 min."));
                }
                *self = Self { failing_since: self.failing_since.or(Some(began)), ..Self::new() };
                sleep(RETRY_GAP).await;
                Ok(None)
            }
            answer => {
                *self = Self { piece_size: next_piece_size(self.piece_size, began.elapsed()), failing_since: None };
                answer.map(Some)
            }
        }
    }
}

fn mebibytes(bytes: u64) -> usize {
    usize::try_from(bytes >> 20).unwrap_or(usize::MAX)
}

pub(crate) async fn upload(
    client: &Client,
    code: &VerificationCode,
    packer: &Mutex<CopyPacker>,
) -> Result<(), CallError> {
    let packer = || packer.lock().unwrap_or_else(PoisonError::into_inner);
    let (size, mut offset, mut pace, mut setbacks) = (packer().size(), 0, Pace::new(), 0);
    let progress = ProgressLine::new("Uploading, in MiB", mebibytes(size));
    while offset < size {
        progress.show(mebibytes(offset));
        let piece = packer().read_piece(offset, pace.piece_size);
        let piece = piece.map_err(|error| CallError::Source(error_chain(&*error)))?;
        if let Some(received) = pace.attempt(client.upload_piece(code, offset, piece)).await? {
            setbacks += usize::from(received <= std::mem::replace(&mut offset, received));
        }
        if setbacks > SETBACKS_MAX {
            return Err(malformed_response("the upload makes no progress"));
        }
    }
    Ok(())
}

/// Stores what this node has sent, or else the order's owner, on the disk of `directory`. It is not checked.
pub(crate) async fn download(
    client: &Client,
    code: &VerificationCode,
    node: Option<&NodeId>,
    directory: &Path,
) -> Result<File, Failure> {
    let mut file = create_unnamed_file(directory).map_err(|error| CopyError::local(directory, error))?;
    let (mut offset, mut pace, mut progress) = (0, Pace::new(), None);
    loop {
        let limit = pace.piece_size;
        let Some((piece, size)) = pace.attempt(client.download_piece(code, node, offset, limit)).await? else {
            continue;
        };
        offset += piece.len() as u64;
        if piece.is_empty() || offset > size || size > COPY_STREAM_MAX {
            return Err(malformed_response("a piece does not fit the size of its copy").into());
        }
        file.write_all(&piece).map_err(|error| CopyError::local(directory, error))?;
        if offset == size {
            return Ok(file);
        }
        progress
            .get_or_insert_with(|| ProgressLine::new("Downloading, in MiB", mebibytes(size)))
            .show(mebibytes(offset));
    }
}
