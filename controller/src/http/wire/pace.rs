//! One connection's stream with its deadlines (design.md T1, threats.md H-1).
//!
//! hyper's own header timeout runs between two requests as well, so with it either a node's connection dies between
//! heartbeats or a slow head may take minutes. Here the stream itself knows where it is: before a head, inside one,
//! at work, or answering. Each has its own deadline, and [`Watch`] ends the connection that misses it. The same place
//! hands the raw bytes of each head to [`HeadScan`] and notices what was sent ahead of its turn. While an answer is being
//! written nothing is read: who sends on without reading its answer keeps the answer's deadline, and a request that comes
//! by then is the next one.
//!
//! Between two requests nothing of hyper exists: its buffers are the larger half of what a waiting connection would take,
//! and nodes' connections wait all but a moment of their time. [`Watch::begun`] waits for a request's first byte;
//! [`Watch::drive`] then has hyper answer that one request and gives the stream back.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use lucia_proto::base::code::Code;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use super::head::{BadHead, HeadScan, Verdict};
use super::timeouts::Timeouts;
use crate::http::error;
use crate::lock::lock;

/// Where a connection is.
#[derive(Debug)]
enum Phase {
    /// Between two requests, until the deadline.
    Idle(Instant),
    /// Inside a head, until the deadline.
    Head(Instant, HeadScan),
    /// The head is complete; whoever answers has the deadlines now.
    Work,
    /// The answer is being written, until the deadline.
    Answer(Instant),
    /// There is nothing to answer yet, until the deadline.
    Held(Instant),
    /// Pieces of an answer are being written; until the first deadline something must get through, until the second all.
    Stream(Instant, Option<Instant>),
    /// The connection is over for us; the other side gets a moment to read why, until the deadline.
    Over(Instant),
}

#[derive(Debug)]
struct State {
    phase: Phase,
    verdict: Verdict,
    /// When the whole request must be there.
    request_until: Instant,
    /// Bytes that may still come before the answer.
    body_left: u64,
    /// The connection ends with this answer.
    last: bool,
    /// Whoever answers has the request; what is written before that is the library's own word.
    is_served: bool,
    /// What the library refused, and nobody else saw.
    refused: Option<Code>,
    /// More came than the request has: it would be read as a second request whose head nobody looked at.
    ahead: bool,
}

/// The deadlines of one connection, shared by its stream, its service and its driver.
#[derive(Debug)]
pub(crate) struct Pace {
    timeouts: Timeouts,
    state: Mutex<State>,
}

/// What the stream learned about the request that the service got.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrived {
    /// What its head was.
    pub(crate) verdict: Verdict,
    /// When its body must be complete.
    pub(crate) until: Instant,
}

impl Pace {
    /// A new connection: its first head has to come in the time of a head.
    pub(crate) fn new(timeouts: Timeouts) -> Arc<Self> {
        let now = Instant::now();
        Arc::new(Self {
            timeouts,
            state: Mutex::new(State {
                phase: Phase::Idle(now + timeouts.head),
                verdict: Verdict::Bad(BadHead::Missing),
                request_until: now + timeouts.request,
                body_left: 0,
                last: false,
                is_served: false,
                refused: None,
                ahead: false,
            }),
        })
    }

    /// The service has the request.
    pub(crate) fn arrived(&self) -> Arrived {
        let mut state = lock(&self.state);
        state.is_served = true;
        Arrived { verdict: state.verdict, until: state.request_until }
    }

    /// The service has the answer, and whether it wants the connection closed after it. Whether it must be.
    pub(crate) fn answering(&self, close: bool) -> bool {
        let mut state = lock(&self.state);
        state.phase = Phase::Answer(Instant::now() + self.timeouts.request);
        state.last = close || state.ahead || !matches!(state.verdict, Verdict::Length(_)) || state.body_left > 0;
        state.last
    }

    /// The service has the first piece of an answer, and the rest within `limit` if it has an end: the connection is for
    /// nothing else any more, and always closes after it.
    pub(crate) fn streaming(&self, limit: Option<Duration>) -> bool {
        let now = Instant::now();
        let mut state = lock(&self.state);
        state.phase = Phase::Stream(now + self.timeouts.idle, limit.map(|limit| now + limit));
        state.last = true;
        true
    }

    /// The service has the request, and an answer in this time: hyper is not needed until then.
    pub(crate) fn holding(&self, limit: Duration) {
        lock(&self.state).phase = Phase::Held(Instant::now() + limit + self.timeouts.request);
    }

    /// Whether an answer is waited for.
    fn is_held(&self) -> bool {
        matches!(lock(&self.state).phase, Phase::Held(_))
    }

    /// What the library refused of this connection before anybody saw it.
    pub(crate) fn refused(&self) -> Option<Code> {
        lock(&self.state).refused
    }

    /// The refusal that is to leave in place of `said`, where the library says that by itself.
    fn instead_of(&self, said: &[u8]) -> Option<Vec<u8>> {
        let mut state = lock(&self.state);
        if state.is_served {
            return None;
        }
        let is_long = said.starts_with(b"HTTP/1.1 431") || said.starts_with(b"HTTP/1.1 414");
        let code = if is_long { Code::HeadersTooLarge } else { Code::InvalidRequest };
        state.refused = Some(code);
        Some(error::unread(code))
    }

    /// Whether a request was answered, and another may come.
    fn is_idle(&self) -> bool {
        let state = lock(&self.state);
        matches!(state.phase, Phase::Idle(_)) && !state.last
    }

    fn deadline(&self) -> Option<Instant> {
        match lock(&self.state).phase {
            Phase::Idle(until)
            | Phase::Head(until, _)
            | Phase::Held(until)
            | Phase::Answer(until)
            | Phase::Over(until) => Some(until),
            Phase::Stream(until, end) => Some(end.map_or(until, |end| end.min(until))),
            Phase::Work => None,
        }
    }

    fn read(&self, bytes: &[u8]) {
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        if matches!(state.phase, Phase::Idle(_)) {
            let now = Instant::now();
            state.request_until = now + self.timeouts.request;
            state.is_served = false;
            state.phase = Phase::Head(now + self.timeouts.head, HeadScan::default());
        }
        match &mut state.phase {
            Phase::Head(_, scan) => {
                if let Some((head, verdict)) = scan.push(bytes) {
                    state.end_of_head(bytes.len() - head, verdict);
                }
            }
            Phase::Work => state.body(bytes.len()),
            // Nothing of the request is missing, so this is of none.
            Phase::Held(_) => state.ahead = true,
            Phase::Idle(_) | Phase::Answer(_) | Phase::Stream(..) | Phase::Over(_) => {}
        }
    }

    /// Whether more came than the request has.
    fn came_ahead(&self) -> bool {
        lock(&self.state).ahead
    }

    /// Whether an answer is being written. What comes by then is for whoever waits for the next request.
    fn is_answering(&self) -> bool {
        matches!(lock(&self.state).phase, Phase::Answer(_))
    }

    /// The connection is over for us, whatever hyper still does with it.
    fn lingering(&self) {
        lock(&self.state).phase = Phase::Over(Instant::now() + LINGER);
    }

    fn flushed(&self) {
        let mut state = lock(&self.state);
        match state.phase {
            Phase::Answer(_) => state.phase = Phase::Idle(Instant::now() + self.timeouts.idle),
            // Whoever reads has got everything so far; a stream says something every few seconds.
            Phase::Stream(_, end) => state.phase = Phase::Stream(Instant::now() + self.timeouts.idle, end),
            Phase::Idle(_) | Phase::Head(..) | Phase::Work | Phase::Held(_) | Phase::Over(_) => {}
        }
    }
}

impl State {
    fn end_of_head(&mut self, rest: usize, verdict: Verdict) {
        self.phase = Phase::Work;
        self.verdict = verdict;
        self.ahead = false;
        self.body_left = match verdict {
            Verdict::Length(length) => length,
            Verdict::Chunked | Verdict::Bad(_) => u64::MAX,
        };
        self.body(rest);
    }

    fn body(&mut self, bytes: usize) {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        self.ahead |= bytes > self.body_left;
        self.body_left = self.body_left.saturating_sub(bytes);
    }
}

/// How long, and for how many bytes, what was sent past a refusal is thrown away. Closing over unread bytes would
/// reset the connection, and the reset would overtake the refusal (RFC 9112, section 9.6).
pub(crate) const LINGER: Duration = Duration::from_secs(1);
const LINGER_BYTES: usize = 1024 * 1024;

/// What hyper reads before it writes an answer that was waited for: any head that an answer with a body may follow.
const HEAD_AGAIN: &[u8] = b"GET / HTTP/1.1\r\nhost: held\r\n\r\n";

/// A stream that keeps its [`Pace`].
#[derive(Debug)]
pub(crate) struct Paced<S> {
    inner: S,
    pace: Arc<Pace>,
    /// The first byte of a request, read by whoever waited for it and not yet by hyper.
    first: Option<u8>,
    /// hyper gets a head in place of the one it forgot, to write the answer that was waited for.
    again: bool,
    /// Bytes thrown away after the end; nothing before it.
    thrown: Option<usize>,
    /// A refusal that leaves in place of the library's, and how much of it has.
    instead: Option<(Vec<u8>, usize)>,
}

impl<S> Paced<S> {
    pub(crate) const fn new(inner: S, pace: Arc<Pace>) -> Self {
        Self { inner, pace, first: None, again: false, thrown: None, instead: None }
    }
}

impl<S: AsyncRead + Unpin> Paced<S> {
    fn poll_more(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let result = Pin::new(&mut self.inner).poll_read(cx, buf);
        if let Some(new) = buf.filled().get(before..).filter(|new| !new.is_empty()) {
            self.pace.read(new);
        }
        result
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Paced<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if std::mem::take(&mut this.again) {
            buf.put_slice(HEAD_AGAIN);
            return Poll::Ready(Ok(()));
        }
        if this.pace.is_answering() {
            // hyper goes on when the answer can be written; its end, the deadline and the stop wake it as well.
            return Poll::Pending;
        }
        if let Some(first) = this.first.take() {
            buf.put_slice(&[first]);
            // What it has to say is said when it is asked for more.
            let _ = this.poll_more(cx, buf);
            return Poll::Ready(Ok(()));
        }
        this.poll_more(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> Paced<S> {
    /// Writes our refusal where the library has one of its own to say: the length of what it said, once ours is written.
    fn poll_instead(&mut self, cx: &mut Context<'_>, said: &[u8]) -> Poll<io::Result<Option<usize>>> {
        if self.instead.is_none() {
            self.instead = self.pace.instead_of(said).map(|refusal| (refusal, 0));
        }
        let Some((refusal, written)) = &mut self.instead else { return Poll::Ready(Ok(None)) };
        while let Some(rest) = refusal.get(*written..).filter(|rest| !rest.is_empty()) {
            match ready!(Pin::new(&mut self.inner).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => *written += count,
            }
        }
        Poll::Ready(Ok(Some(said.len())))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Paced<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        match ready!(this.poll_instead(cx, buf))? {
            Some(count) => Poll::Ready(Ok(count)),
            None => Pin::new(&mut this.inner).poll_write(cx, buf),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let result = Pin::new(&mut this.inner).poll_flush(cx);
        if matches!(result, Poll::Ready(Ok(()))) {
            this.pace.flushed();
        }
        result
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.thrown.is_none() {
            ready!(Pin::new(&mut this.inner).poll_shutdown(cx))?;
            this.pace.lingering();
        }
        let thrown = this.thrown.get_or_insert(0);
        let mut bytes = [0; 8192];
        while *thrown < LINGER_BYTES {
            let mut buf = ReadBuf::new(&mut bytes);
            match ready!(Pin::new(&mut this.inner).poll_read(cx, &mut buf)) {
                Ok(()) if !buf.filled().is_empty() => *thrown += buf.filled().len(),
                // Its end, in order or not, is what was waited for.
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
        let said = bufs.iter().find(|buf| !buf.is_empty()).map_or(&[][..], |buf| buf);
        match ready!(this.poll_instead(cx, said))? {
            Some(count) => Poll::Ready(Ok(count)),
            None => Pin::new(&mut this.inner).poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }
}

/// How a request ended that hyper was given.
#[derive(Debug)]
pub(crate) enum Ended<S> {
    /// It is answered, and the connection waits for the next.
    Answered(Paced<S>),
    /// Its answer is waited for.
    Held(Paced<S>),
    /// The connection was closed by either side, in order.
    Closed,
    /// What came was not HTTP, or the stream broke.
    Broken(hyper::Error),
    /// A deadline passed.
    TooSlow,
}

/// How the wait for a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestWait {
    /// Its first byte is there.
    Yes,
    /// The other side closed, or its stream broke.
    Closed,
    /// Nothing came in time.
    TooSlow,
    /// The controller stops.
    Stopping,
}

/// What a connection's task looks at beside the connection: its deadline, and whether the controller stops.
pub(crate) struct Watch<'a, F> {
    pace: &'a Pace,
    alarm: Pin<&'a mut Sleep>,
    stopped: Pin<&'a mut F>,
    stopping: bool,
}

impl<'a, F: Future<Output = ()>> Watch<'a, F> {
    /// Watches `pace` with `alarm`, whose time is set here, until `stopped` is over.
    pub(crate) const fn new(pace: &'a Pace, alarm: Pin<&'a mut Sleep>, stopped: Pin<&'a mut F>) -> Self {
        Self { pace, alarm, stopped, stopping: false }
    }

    /// Whether the controller began to stop; once true, it stays so.
    fn stops(&mut self, cx: &mut Context<'_>) -> bool {
        self.stopping = self.stopping || self.stopped.as_mut().poll(cx).is_ready();
        self.stopping
    }

    /// Whether the deadline of the moment has passed. It only changes while the connection is polled, so it is looked
    /// at after that, in the same task.
    fn late(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(deadline) = self.pace.deadline() else { return false };
        if self.alarm.deadline() != deadline {
            self.alarm.as_mut().reset(deadline);
        }
        self.alarm.as_mut().poll(cx).is_ready()
    }

    /// Waits for the first byte of a request.
    pub(crate) async fn begun<S: AsyncRead + Unpin>(&mut self, stream: &mut Paced<S>) -> RequestWait {
        stream.instead = None;
        poll_fn(|cx| {
            let mut byte = [0];
            let mut buf = ReadBuf::new(&mut byte);
            match stream.poll_more(cx, &mut buf) {
                Poll::Ready(Ok(())) => {
                    stream.first = buf.filled().first().copied();
                    return Poll::Ready(if stream.first.is_some() { RequestWait::Yes } else { RequestWait::Closed });
                }
                Poll::Ready(Err(_)) => return Poll::Ready(RequestWait::Closed),
                Poll::Pending => {}
            }
            if self.stops(cx) {
                return Poll::Ready(RequestWait::Stopping);
            }
            if self.late(cx) { Poll::Ready(RequestWait::TooSlow) } else { Poll::Pending }
        })
        .await
    }

    /// Waits for an answer that is not there yet, without hyper; nothing when the other side goes or the deadline passes.
    pub(crate) async fn held<S, L>(&mut self, stream: &mut Paced<S>, later: L) -> Option<L::Output>
    where
        S: AsyncRead + Unpin,
        L: Future,
    {
        let mut later = std::pin::pin!(later);
        let answer = poll_fn(|cx| {
            if let Poll::Ready(answer) = later.as_mut().poll(cx) {
                return Poll::Ready(Some(answer));
            }
            // One byte tells whether the other side is there; what came ahead of its turn closes the connection later.
            let mut byte = [0];
            let mut buf = ReadBuf::new(&mut byte);
            if !stream.pace.came_ahead() && stream.poll_more(cx, &mut buf).is_ready() && buf.filled().is_empty() {
                return Poll::Ready(None);
            }
            if self.late(cx) { Poll::Ready(None) } else { Poll::Pending }
        });
        let answer = answer.await?;
        stream.again = true;
        Some(answer)
    }

    /// Runs hyper's connection until its request is answered or held, the connection ends, or a deadline passes.
    pub(crate) async fn drive<C, S>(&mut self, mut conn: C) -> Ended<S>
    where
        C: Future<Output = Result<(), hyper::Error>> + OneRequest<S> + Unpin,
    {
        let ended = poll_fn(|cx| {
            if let Poll::Ready(result) = Pin::new(&mut conn).poll(cx) {
                return Poll::Ready(Some(result.map_or_else(Ended::Broken, |()| Ended::Closed)));
            }
            if self.pace.is_idle() || self.pace.is_held() {
                return Poll::Ready(None);
            }
            if self.late(cx) { Poll::Ready(Some(Ended::TooSlow)) } else { Poll::Pending }
        });
        match ended.await {
            Some(ended) => ended,
            None if self.pace.is_held() => Ended::Held(conn.stream()),
            None => Ended::Answered(conn.stream()),
        }
    }
}

/// A connection of hyper that has one request at a time.
pub(crate) trait OneRequest<S> {
    /// Its stream. What was sent ahead of its turn has closed the connection, so nothing read is lost with its buffers.
    fn stream(self) -> Paced<S>;
}

impl<I, B, S> OneRequest<I> for hyper::server::conn::http1::Connection<TokioIo<Paced<I>>, S>
where
    S: hyper::service::HttpService<hyper::body::Incoming, ResBody = B> + Unpin,
    S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    I: AsyncRead + AsyncWrite + Unpin,
    B: hyper::body::Body + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    fn stream(self) -> Paced<I> {
        self.into_parts().io.into_inner()
    }
}

#[cfg(test)]
mod tests;
