//! A connection's stream and its deadlines.
//!
//! hyper's header timeout also runs between requests, so with it either a node's connection dies between heartbeats or
//! a slow head may take minutes. Instead the stream tracks its own phase: idle, in a head, working or answering. Each
//! has a deadline, and [`DeadlineWatch`] closes a connection that misses it. The stream also feeds the raw bytes of each head
//! to [`HeadScanner`] and detects pipelined data. Nothing is read while an answer is being written: a client that keeps
//! sending without reading stays under the answer's deadline, and a request that arrives by then is the next one.
//!
//! hyper's state is dropped between requests, because its buffers would be most of an idle connection's memory and
//! nodes' connections are almost always idle. [`DeadlineWatch::wait_for_request_start`] waits for a request's first byte; [`DeadlineWatch::drive_one_request`] then
//! has hyper answer that one request and returns the stream.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use lucia_daemon::failure::Cause;
use lucia_proto::base::code::Code;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use super::head::{BadHead, Framing, HeadScanner};
use super::timeouts::Timeouts;
use crate::http::error;
use crate::lock::lock;

#[derive(Debug)]
enum ConnectionPhase {
    /// Between two requests, until the deadline.
    Idle(Instant),
    /// Inside a head, until the deadline.
    Head(Instant, HeadScanner),
    /// The head is complete, and the handler enforces the deadlines.
    Work,
    /// The answer is being written, until the deadline.
    Answer(Instant),
    /// The call is held, until the deadline.
    Parked(Instant),
    /// An answer is being streamed. It must make progress by the first deadline and finish by the second.
    Stream(Instant, Option<Instant>),
    /// We are closing, and the peer has until the deadline to read why.
    Closing(Instant),
}

#[derive(Debug)]
struct ConnectionState {
    phase: ConnectionPhase,
    verdict: Framing,
    /// The deadline for the complete request.
    request_until: Instant,
    /// Bytes that may still come before the answer.
    body_left: u64,
    /// The connection ends with this answer.
    last: bool,
    /// The service has the request. Anything written before that comes from hyper itself.
    is_served: bool,
    /// A refusal by hyper that the service never saw.
    refused: Option<Code>,
    /// Data arrived beyond the request. It would be parsed as a second request with an unscanned head.
    pipelined: bool,
}

/// The deadlines of one connection, shared by its stream, its service and its driver.
#[derive(Debug)]
pub(crate) struct ConnectionDeadlines {
    timeouts: Timeouts,
    state: Mutex<ConnectionState>,
}

/// What the stream knows about the current request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestArrival {
    pub(crate) verdict: Framing,
    /// When its body must be complete.
    pub(crate) until: Instant,
}

impl ConnectionDeadlines {
    /// Starts a connection, whose first head must arrive within the head timeout.
    pub(crate) fn new(timeouts: Timeouts) -> Arc<Self> {
        let now = Instant::now();
        Arc::new(Self {
            timeouts,
            state: Mutex::new(ConnectionState {
                phase: ConnectionPhase::Idle(now + timeouts.head),
                verdict: Framing::Bad(BadHead::Missing),
                request_until: now + timeouts.request,
                body_left: 0,
                last: false,
                is_served: false,
                refused: None,
                pipelined: false,
            }),
        })
    }

    /// Records that the service has the request.
    pub(crate) fn mark_request_dispatched(&self) -> RequestArrival {
        let mut state = lock(&self.state);
        state.is_served = true;
        RequestArrival { verdict: state.verdict, until: state.request_until }
    }

    /// Records that the answer is ready and whether the service wants to close. Returns whether the connection must
    /// close.
    pub(crate) fn begin_response(&self, wants_close: bool) -> bool {
        let mut state = lock(&self.state);
        state.phase = ConnectionPhase::Answer(Instant::now() + self.timeouts.request);
        state.last =
            wants_close || state.pipelined || !matches!(state.verdict, Framing::Length(_)) || state.body_left > 0;
        state.last
    }

    /// Starts a streamed answer, which must end within `max_duration` if given. The connection always closes afterwards.
    pub(crate) fn begin_stream(&self, max_duration: Option<Duration>) -> bool {
        let now = Instant::now();
        let mut state = lock(&self.state);
        state.phase = ConnectionPhase::Stream(now + self.timeouts.idle, max_duration.map(|limit| now + limit));
        state.last = true;
        true
    }

    /// Holds the request for at most `max_wait`. hyper is not needed until the answer is ready.
    pub(crate) fn park_for_long_poll(&self, max_wait: Duration) {
        lock(&self.state).phase = ConnectionPhase::Parked(Instant::now() + max_wait + self.timeouts.request);
    }

    fn is_parked(&self) -> bool {
        matches!(lock(&self.state).phase, ConnectionPhase::Parked(_))
    }

    /// Returns what hyper refused on this connection before the service saw it.
    pub(crate) fn hyper_refusal_code(&self) -> Option<Code> {
        lock(&self.state).refused
    }

    /// Returns our refusal to send instead of `hyper_output`, if hyper generated that itself.
    fn replacement_for_hyper_error(&self, hyper_output: &[u8]) -> Option<Vec<u8>> {
        let mut state = lock(&self.state);
        if state.is_served {
            return None;
        }
        let is_long = hyper_output.starts_with(b"HTTP/1.1 431") || hyper_output.starts_with(b"HTTP/1.1 414");
        let code = if is_long { Code::HeadersTooLarge } else { Code::InvalidRequest };
        state.refused = Some(code);
        Some(error::unparsed_request_response(code))
    }

    fn is_idle_between_requests(&self) -> bool {
        let state = lock(&self.state);
        matches!(state.phase, ConnectionPhase::Idle(_)) && !state.last
    }

    fn current_deadline(&self) -> Option<Instant> {
        match lock(&self.state).phase {
            ConnectionPhase::Idle(until)
            | ConnectionPhase::Head(until, _)
            | ConnectionPhase::Parked(until)
            | ConnectionPhase::Answer(until)
            | ConnectionPhase::Closing(until) => Some(until),
            ConnectionPhase::Stream(until, end) => Some(end.map_or(until, |end| end.min(until))),
            ConnectionPhase::Work => None,
        }
    }

    fn on_bytes_read(&self, bytes: &[u8]) {
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        if matches!(state.phase, ConnectionPhase::Idle(_)) {
            let now = Instant::now();
            state.request_until = now + self.timeouts.request;
            state.is_served = false;
            state.phase = ConnectionPhase::Head(now + self.timeouts.head, HeadScanner::default());
        }
        match &mut state.phase {
            ConnectionPhase::Head(_, scan) => {
                if let Some((head, verdict)) = scan.scan_until_head_end(bytes) {
                    state.on_head_complete(bytes.len() - head, verdict);
                }
            }
            ConnectionPhase::Work => state.count_body_bytes(bytes.len()),
            // The request is complete, so these bytes are not part of it.
            ConnectionPhase::Parked(_) => state.pipelined = true,
            ConnectionPhase::Idle(_)
            | ConnectionPhase::Answer(_)
            | ConnectionPhase::Stream(..)
            | ConnectionPhase::Closing(_) => {}
        }
    }

    fn has_pipelined_data(&self) -> bool {
        lock(&self.state).pipelined
    }

    /// Whether an answer is being written. Data that arrives meanwhile belongs to the next request.
    fn is_answering(&self) -> bool {
        matches!(lock(&self.state).phase, ConnectionPhase::Answer(_))
    }

    /// Marks the connection as closing, whatever hyper still does with it.
    fn begin_lingering_close(&self) {
        lock(&self.state).phase = ConnectionPhase::Closing(Instant::now() + LINGER);
    }

    fn on_flush(&self) {
        let mut state = lock(&self.state);
        match state.phase {
            ConnectionPhase::Answer(_) => state.phase = ConnectionPhase::Idle(Instant::now() + self.timeouts.idle),
            // The reader has received everything so far, and a stream sends something every few seconds.
            ConnectionPhase::Stream(_, end) => {
                state.phase = ConnectionPhase::Stream(Instant::now() + self.timeouts.idle, end)
            }
            ConnectionPhase::Idle(_)
            | ConnectionPhase::Head(..)
            | ConnectionPhase::Work
            | ConnectionPhase::Parked(_)
            | ConnectionPhase::Closing(_) => {}
        }
    }
}

impl ConnectionState {
    fn on_head_complete(&mut self, bytes_after_head: usize, framing: Framing) {
        self.phase = ConnectionPhase::Work;
        self.verdict = framing;
        self.pipelined = false;
        self.body_left = match framing {
            Framing::Length(length) => length,
            Framing::Chunked | Framing::Bad(_) => u64::MAX,
        };
        self.count_body_bytes(bytes_after_head);
    }

    fn count_body_bytes(&mut self, byte_count: usize) {
        let bytes = u64::try_from(byte_count).unwrap_or(u64::MAX);
        self.pipelined |= bytes > self.body_left;
        self.body_left = self.body_left.saturating_sub(bytes);
    }
}

/// How long, and for how many bytes, input is discarded after a refusal. Closing with unread bytes would reset the
/// connection, and the reset would overtake the refusal (RFC 9112, section 9.6).
pub(crate) const LINGER: Duration = Duration::from_secs(1);
const LINGER_BYTES: usize = 1024 * 1024;

/// A dummy head that hyper reads before writing a held answer. Any head that allows a response body will do.
const DUMMY_HEAD: &[u8] = b"GET / HTTP/1.1\r\nhost: held\r\n\r\n";

/// A stream that follows its [`ConnectionDeadlines`].
#[derive(Debug)]
pub(crate) struct DeadlineStream<S> {
    inner: S,
    pace: Arc<ConnectionDeadlines>,
    /// The first byte of a request, read while waiting and not yet passed to hyper.
    first: Option<u8>,
    /// hyper needs a dummy head before it can write the held answer.
    needs_dummy_head: bool,
    /// Bytes discarded since closing began, or `None` before that.
    discarded: Option<usize>,
    /// A refusal sent instead of hyper's, and how much of it has been written.
    replacement: Option<(Vec<u8>, usize)>,
}

impl<S> DeadlineStream<S> {
    pub(crate) const fn new(inner: S, pace: Arc<ConnectionDeadlines>) -> Self {
        Self { inner, pace, first: None, needs_dummy_head: false, discarded: None, replacement: None }
    }
}

impl<S: AsyncRead + Unpin> DeadlineStream<S> {
    fn poll_read_inner(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let result = Pin::new(&mut self.inner).poll_read(cx, buf);
        if let Some(new) = buf.filled().get(before..).filter(|new| !new.is_empty()) {
            self.pace.on_bytes_read(new);
        }
        result
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for DeadlineStream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if std::mem::take(&mut this.needs_dummy_head) {
            buf.put_slice(DUMMY_HEAD);
            return Poll::Ready(Ok(()));
        }
        if this.pace.is_answering() {
            // hyper resumes when the answer can be written. The answer's end, the deadline and the stop signal also
            // wake it.
            return Poll::Pending;
        }
        if let Some(first) = this.first.take() {
            buf.put_slice(&[first]);
            // An error or end of stream is left for the next read.
            let _ = this.poll_read_inner(cx, buf);
            return Poll::Ready(Ok(()));
        }
        this.poll_read_inner(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> DeadlineStream<S> {
    /// Writes our refusal instead of hyper's. Once done, returns the length of hyper's.
    fn poll_write_replacement_refusal(
        &mut self,
        cx: &mut Context<'_>,
        hyper_output: &[u8],
    ) -> Poll<io::Result<Option<usize>>> {
        if self.replacement.is_none() {
            self.replacement = self.pace.replacement_for_hyper_error(hyper_output).map(|refusal| (refusal, 0));
        }
        let Some((refusal, written)) = &mut self.replacement else { return Poll::Ready(Ok(None)) };
        while let Some(rest) = refusal.get(*written..).filter(|rest| !rest.is_empty()) {
            match ready!(Pin::new(&mut self.inner).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => *written += count,
            }
        }
        Poll::Ready(Ok(Some(hyper_output.len())))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for DeadlineStream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        match ready!(this.poll_write_replacement_refusal(cx, buf))? {
            Some(count) => Poll::Ready(Ok(count)),
            None => Pin::new(&mut this.inner).poll_write(cx, buf),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let result = Pin::new(&mut this.inner).poll_flush(cx);
        if matches!(result, Poll::Ready(Ok(()))) {
            this.pace.on_flush();
        }
        result
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.discarded.is_none() {
            ready!(Pin::new(&mut this.inner).poll_shutdown(cx))?;
            this.pace.begin_lingering_close();
        }
        let discarded = this.discarded.get_or_insert(0);
        let mut bytes = [0; 8192];
        while *discarded < LINGER_BYTES {
            let mut buf = ReadBuf::new(&mut bytes);
            match ready!(Pin::new(&mut this.inner).poll_read(cx, &mut buf)) {
                Ok(()) if !buf.filled().is_empty() => *discarded += buf.filled().len(),
                // We were only waiting for the stream to end, cleanly or not.
                Ok(()) | Err(_) => break,
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let output = bufs.iter().find(|buf| !buf.is_empty()).map_or(&[][..], |buf| buf);
        match ready!(this.poll_write_replacement_refusal(cx, output))? {
            Some(count) => Poll::Ready(Ok(count)),
            None => Pin::new(&mut this.inner).poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }
}

/// How a request handled by hyper ended.
#[derive(Debug)]
pub(crate) enum RequestEnd<S> {
    /// It is answered, and the connection waits for the next.
    Answered(DeadlineStream<S>),
    /// It is held.
    Parked(DeadlineStream<S>),
    /// Either side closed the connection cleanly.
    Closed,
    /// The input was not HTTP, or the stream failed.
    Broken(hyper::Error),
    /// A deadline passed.
    TooSlow,
}

/// How the wait for a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestWait {
    /// Its first byte has arrived.
    Started,
    /// The peer closed, or the stream failed.
    Closed,
    /// Nothing came in time.
    TooSlow,
    /// The controller is stopping.
    Stopping,
}

/// Watches a connection's deadline and the controller's stop signal.
pub(crate) struct DeadlineWatch<'a, F> {
    pace: &'a ConnectionDeadlines,
    alarm: Pin<&'a mut Sleep>,
    stopped: Pin<&'a mut F>,
    stopping: bool,
}

impl<'a, F: Future<Output = ()>> DeadlineWatch<'a, F> {
    /// Watches `pace` until `stopped` completes, resetting `alarm` as needed.
    pub(crate) const fn new(pace: &'a ConnectionDeadlines, alarm: Pin<&'a mut Sleep>, stopped: Pin<&'a mut F>) -> Self {
        Self { pace, alarm, stopped, stopping: false }
    }

    /// Whether the controller is stopping. Once true, it stays true.
    fn is_stopping(&mut self, cx: &mut Context<'_>) -> bool {
        self.stopping = self.stopping || self.stopped.as_mut().poll(cx).is_ready();
        self.stopping
    }

    /// Whether the current deadline has passed. It only changes while the connection is polled, so it is checked
    /// afterwards in the same task.
    fn is_past_deadline(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(deadline) = self.pace.current_deadline() else { return false };
        if self.alarm.deadline() != deadline {
            self.alarm.as_mut().reset(deadline);
        }
        self.alarm.as_mut().poll(cx).is_ready()
    }

    /// Waits for the first byte of a request.
    pub(crate) async fn wait_for_request_start<S: AsyncRead + Unpin>(
        &mut self,
        stream: &mut DeadlineStream<S>,
    ) -> RequestWait {
        stream.replacement = None;
        poll_fn(|cx| {
            let mut byte = [0];
            let mut buf = ReadBuf::new(&mut byte);
            match stream.poll_read_inner(cx, &mut buf) {
                Poll::Ready(Ok(())) => {
                    stream.first = buf.filled().first().copied();
                    return Poll::Ready(if stream.first.is_some() {
                        RequestWait::Started
                    } else {
                        RequestWait::Closed
                    });
                }
                Poll::Ready(Err(_)) => return Poll::Ready(RequestWait::Closed),
                Poll::Pending => {}
            }
            if self.is_stopping(cx) {
                return Poll::Ready(RequestWait::Stopping);
            }
            if self.is_past_deadline(cx) { Poll::Ready(RequestWait::TooSlow) } else { Poll::Pending }
        })
        .await
    }

    /// Waits for a held answer without hyper. Returns `None` if the peer disconnects or the deadline passes.
    pub(crate) async fn wait_for_long_poll_reply<S, L>(
        &mut self,
        stream: &mut DeadlineStream<S>,
        reply: L,
    ) -> Option<L::Output>
    where
        S: AsyncRead + Unpin,
        L: Future,
    {
        let mut later = std::pin::pin!(reply);
        let answer = poll_fn(|cx| {
            if let Poll::Ready(answer) = later.as_mut().poll(cx) {
                return Poll::Ready(Some(answer));
            }
            // Reading one byte detects a disconnect. Pipelined data closes the connection later.
            let mut byte = [0];
            let mut buf = ReadBuf::new(&mut byte);
            if !stream.pace.has_pipelined_data()
                && stream.poll_read_inner(cx, &mut buf).is_ready()
                && buf.filled().is_empty()
            {
                return Poll::Ready(None);
            }
            if self.is_past_deadline(cx) { Poll::Ready(None) } else { Poll::Pending }
        });
        let answer = answer.await?;
        stream.needs_dummy_head = true;
        Some(answer)
    }

    /// Runs hyper's connection until its request is answered or held, the connection ends, or a deadline passes.
    pub(crate) async fn drive_one_request<C, S>(&mut self, mut conn: C) -> RequestEnd<S>
    where
        C: Future<Output = Result<(), hyper::Error>> + OneRequest<S> + Unpin,
    {
        let ended = poll_fn(|cx| {
            if let Poll::Ready(result) = Pin::new(&mut conn).poll(cx) {
                return Poll::Ready(Some(result.map_or_else(RequestEnd::Broken, |()| RequestEnd::Closed)));
            }
            if self.pace.is_idle_between_requests() || self.pace.is_parked() {
                return Poll::Ready(None);
            }
            if self.is_past_deadline(cx) { Poll::Ready(Some(RequestEnd::TooSlow)) } else { Poll::Pending }
        });
        match ended.await {
            Some(ended) => ended,
            None if self.pace.is_parked() => RequestEnd::Parked(conn.into_stream()),
            None => RequestEnd::Answered(conn.into_stream()),
        }
    }
}

/// A hyper connection that handles one request at a time.
pub(crate) trait OneRequest<S> {
    /// Returns the stream. Pipelined data closes the connection, so nothing is lost with hyper's buffers.
    fn into_stream(self) -> DeadlineStream<S>;
}

impl<I, B, S> OneRequest<I> for hyper::server::conn::http1::Connection<TokioIo<DeadlineStream<I>>, S>
where
    S: hyper::service::HttpService<hyper::body::Incoming, ResBody = B> + Unpin,
    S::Error: Into<Cause>,
    I: AsyncRead + AsyncWrite + Unpin,
    B: hyper::body::Body + 'static,
    B::Error: Into<Cause>,
{
    fn into_stream(self) -> DeadlineStream<I> {
        self.into_parts().io.into_inner()
    }
}

#[cfg(test)]
mod tests;
