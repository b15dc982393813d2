//! The body of an answer.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use http_body_util::Full;
use hyper::body::{Bytes, Frame, SizeHint};
use tokio::sync::mpsc;

/// The body of an answer.
#[derive(Debug)]
pub(crate) enum ResponseBody {
    /// A buffered body.
    Buffered(Full<Bytes>),
    /// A file embedded in the binary.
    File(Full<Bytes>),
    /// A streamed body.
    Streamed(ChunkStream),
}

/// A stream of chunks. The bounded channel applies backpressure to the producer and limits memory.
#[derive(Debug)]
pub(crate) struct ChunkStream {
    from: mpsc::Receiver<Bytes>,
    /// Bytes remaining, or `None` for an endless stream.
    left: Option<u64>,
}

impl ChunkStream {
    /// Streams from `chunks`. If `length` is known, a stream that ends early is treated as truncated.
    pub(crate) const fn new(chunks: mpsc::Receiver<Bytes>, length: Option<u64>) -> Self {
        Self { from: chunks, left: length }
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.left == Some(0) {
            return Poll::Ready(None);
        }
        self.from.poll_recv(cx).map(|piece| match (piece, &mut self.left) {
            (None, None) => None,
            (None, Some(_)) => Some(Err(io::ErrorKind::UnexpectedEof.into())),
            (Some(piece), None) => Some(Ok(Frame::data(piece))),
            (Some(piece), Some(left)) => {
                let rest = u64::try_from(piece.len()).ok().and_then(|length| left.checked_sub(length));
                let Some(rest) = rest else { return Some(Err(io::ErrorKind::InvalidData.into())) };
                *left = rest;
                Some(Ok(Frame::data(piece)))
            }
        })
    }
}

impl ResponseBody {
    /// Returns the buffered bytes, which are empty for a stream.
    pub(crate) fn into_buffered_bytes(self) -> Bytes {
        match self {
            Self::Buffered(body) | Self::File(body) => body.into_inner().unwrap_or_default(),
            Self::Streamed(_) => Bytes::new(),
        }
    }
}

impl hyper::body::Body for ResponseBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match self.get_mut() {
            Self::Buffered(body) | Self::File(body) => Pin::new(body).poll_frame(cx).map_err(|never| match never {}),
            Self::Streamed(pieces) => pieces.poll_next(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Buffered(body) | Self::File(body) => body.is_end_stream(),
            Self::Streamed(pieces) => pieces.left == Some(0),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Buffered(body) | Self::File(body) => body.size_hint(),
            Self::Streamed(pieces) => pieces.left.map_or_else(SizeHint::default, SizeHint::with_exact),
        }
    }
}
