//! Deadlines of a connection, and answers that are held or streamed.

use http_body_util::Full;
use hyper::body::Bytes;

use super::*;

const GET: &[u8] = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n";

#[tokio::test(start_paused = true)]
async fn each_request_phase_has_its_own_deadline() {
    let timeouts = Timeouts::default();
    let pace = ConnectionDeadlines::new(timeouts);
    let start = Instant::now();
    assert_eq!(pace.current_deadline(), Some(start + timeouts.head));
    pace.on_bytes_read(GET);
    assert_eq!(pace.current_deadline(), None);
    pace.mark_request_dispatched();
    assert!(!pace.begin_response(false));
    assert_eq!(pace.current_deadline(), Some(start + timeouts.request));
    // Data that arrives during the answer does not start a head.
    pace.on_bytes_read(GET);
    assert_eq!(
        (pace.current_deadline(), pace.replacement_for_hyper_error(b"HTTP/1.1 400")),
        (Some(start + timeouts.request), None)
    );
    pace.on_flush();
    assert_eq!(pace.current_deadline(), Some(start + timeouts.idle));
    // The first byte of the next head starts the head timeout. More bytes do not extend it.
    tokio::time::advance(timeouts.idle / 2).await;
    let begun = Instant::now();
    pace.on_bytes_read(b"G");
    tokio::time::advance(timeouts.head / 2).await;
    pace.on_bytes_read(b"E");
    assert_eq!(pace.current_deadline(), Some(begun + timeouts.head));
    assert_eq!(pace.mark_request_dispatched().until, begun + timeouts.request);
}

#[tokio::test(start_paused = true)]
async fn closing_connection_lingers_only_briefly() {
    let pace = ConnectionDeadlines::new(Timeouts::default());
    pace.on_bytes_read(GET);
    pace.begin_response(false);
    pace.begin_lingering_close();
    let over = Some(Instant::now() + LINGER);
    // hyper flushes on every poll, including when the deadline wakes it.
    pace.on_flush();
    assert_eq!(pace.current_deadline(), over);
    pace.on_bytes_read(b"more");
    assert_eq!(pace.current_deadline(), over);
}

#[tokio::test(start_paused = true)]
async fn unread_stream_times_out() {
    let timeouts = Timeouts::default();
    let pace = ConnectionDeadlines::new(timeouts);
    pace.on_bytes_read(GET);
    assert!(pace.begin_stream(None), "the connection is for nothing else");
    assert_eq!(pace.current_deadline(), Some(Instant::now() + timeouts.idle));
    tokio::time::advance(timeouts.idle / 2).await;
    pace.on_flush();
    assert_eq!(pace.current_deadline(), Some(Instant::now() + timeouts.idle));
    assert!(!pace.is_idle_between_requests(), "no second request is waited for");
    pace.on_bytes_read(b"more");
    assert_eq!(pace.current_deadline(), Some(Instant::now() + timeouts.idle));
}

/// The length of the answers of [`serve_long_responses`], which exceeds every buffer between the two ends.
const LONG: usize = 200_000;

/// Serves a connection, answering each request with a long run of its letter. Returns how it ended and how many answers
/// were completed.
async fn serve_long_responses(io: tokio::io::DuplexStream, timeouts: Timeouts) -> (usize, Option<Code>) {
    let pace = ConnectionDeadlines::new(timeouts);
    let (alarm, stopped) = (std::pin::pin!(tokio::time::sleep(LINGER)), std::pin::pin!(std::future::pending()));
    let service = hyper::service::service_fn(|request: http::Request<hyper::body::Incoming>| {
        let pace = Arc::clone(&pace);
        async move {
            pace.mark_request_dispatched();
            let letter = request.uri().path().trim_start_matches('/').repeat(LONG);
            pace.begin_response(false);
            Ok::<_, std::convert::Infallible>(http::Response::new(Full::new(Bytes::from(letter))))
        }
    });
    let builder = hyper::server::conn::http1::Builder::new();
    let mut watch = DeadlineWatch::new(&pace, alarm, stopped);
    let (mut stream, mut whole) = (DeadlineStream::new(io, Arc::clone(&pace)), 0);
    while watch.wait_for_request_start(&mut stream).await == RequestWait::Started {
        match watch.drive_one_request(builder.serve_connection(TokioIo::new(stream), &service)).await {
            RequestEnd::Answered(again) => (stream, whole) = (again, whole + 1),
            RequestEnd::Parked(_) | RequestEnd::Closed | RequestEnd::Broken(_) | RequestEnd::TooSlow => break,
        }
    }
    (whole, pace.hyper_refusal_code())
}

fn get(letter: char) -> Vec<u8> {
    format!("GET /{letter} HTTP/1.1\r\nHost: a\r\n\r\n").into_bytes()
}

#[tokio::test(start_paused = true)]
async fn client_that_never_reads_times_out() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let timeouts = Timeouts::default();
    for more in [&b"G"[..], GET, &[GET, GET].concat(), b"no head\n\n"] {
        let (mut far, near) = tokio::io::duplex(1024);
        let start = Instant::now();
        let serving = tokio::spawn(serve_long_responses(near, timeouts));
        far.write_all(&get('x')).await.unwrap();
        far.read_exact(&mut [0; 8]).await.unwrap();
        far.write_all(more).await.unwrap();
        let ended = tokio::time::timeout(timeouts.request * 3, serving).await;
        let (whole, refused) = ended.expect("the connection ends").unwrap();
        assert_eq!((whole, refused), (0, None));
        assert_eq!(start.elapsed().as_secs(), timeouts.request.as_secs());
    }
}

#[tokio::test(start_paused = true)]
async fn request_during_a_response_is_answered_next() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let (mut far, near) = tokio::io::duplex(1024);
    let serving = tokio::spawn(serve_long_responses(near, Timeouts::default()));
    far.write_all(&get('x')).await.unwrap();
    far.read_exact(&mut [0; 8]).await.unwrap();
    far.write_all(&get('y')).await.unwrap();
    let mut output = String::from("HTTP/1.1");
    for letter in ["x", "y"] {
        // No head has a line of 200,000 letters.
        while !output.contains(&letter.repeat(LONG)) {
            let mut bytes = [0; 4096];
            let count = far.read(&mut bytes).await.unwrap();
            assert_ne!(count, 0, "the answer {letter} is cut");
            output.push_str(std::str::from_utf8(&bytes[..count]).unwrap());
        }
    }
    assert_eq!(output.matches("HTTP/1.1 200 OK").count(), 2);
    drop(far);
    assert_eq!(serving.await.unwrap(), (2, None));
}

/// The longest that [`serve_long_polls`] waits for its answer.
const WAIT: Duration = Duration::from_secs(25);

/// Serves a connection with the answers that the test sends. Returns how it ended and how many were answered.
async fn serve_long_polls(
    io: tokio::io::DuplexStream,
    mut answers: tokio::sync::mpsc::Receiver<&'static str>,
) -> usize {
    let pace = ConnectionDeadlines::new(Timeouts::default());
    let (alarm, stopped) = (std::pin::pin!(tokio::time::sleep(LINGER)), std::pin::pin!(std::future::pending()));
    let service = hyper::service::service_fn(|_: http::Request<hyper::body::Incoming>| {
        pace.mark_request_dispatched();
        pace.park_for_long_poll(WAIT);
        std::future::pending::<Result<http::Response<Full<Bytes>>, std::convert::Infallible>>()
    });
    let builder = hyper::server::conn::http1::Builder::new();
    let mut watch = DeadlineWatch::new(&pace, alarm, stopped);
    let (mut stream, mut whole) = (DeadlineStream::new(io, Arc::clone(&pace)), 0);
    while watch.wait_for_request_start(&mut stream).await == RequestWait::Started {
        let RequestEnd::Parked(mut parked) =
            watch.drive_one_request(builder.serve_connection(TokioIo::new(stream), &service)).await
        else {
            break;
        };
        let later = async { answers.recv().await.unwrap_or_default() };
        let Some(text) = watch.wait_for_long_poll_reply(&mut parked, later).await else { break };
        let last = pace.begin_response(false);
        let service = hyper::service::service_fn(move |_| {
            let mut response = http::Response::new(Full::new(Bytes::from_static(text.as_bytes())));
            if last {
                response.headers_mut().insert("connection", http::HeaderValue::from_static("close"));
            }
            std::future::ready(Ok::<_, std::convert::Infallible>(response))
        });
        match watch.drive_one_request(builder.serve_connection(TokioIo::new(parked), service)).await {
            RequestEnd::Answered(again) => (stream, whole) = (again, whole + 1),
            RequestEnd::Closed => return whole + 1,
            RequestEnd::Parked(_) | RequestEnd::Broken(_) | RequestEnd::TooSlow => break,
        }
    }
    whole
}

#[tokio::test(start_paused = true)]
async fn long_poll_is_answered_after_dropping_hyper_state() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let begin = || {
        let (far, near) = tokio::io::duplex(1024);
        let (answers, from) = tokio::sync::mpsc::channel(4);
        (far, answers, tokio::spawn(serve_long_polls(near, from)))
    };
    let (mut far, answers, serving) = begin();
    for text in ["first", "second"] {
        far.write_all(&get('x')).await.unwrap();
        tokio::task::yield_now().await;
        answers.send(text).await.unwrap();
        let mut output = Vec::new();
        while !output.ends_with(text.as_bytes()) {
            assert_ne!(far.read_buf(&mut output).await.unwrap(), 0);
        }
        assert!(output.starts_with(b"HTTP/1.1 200 OK\r\n"), "{}", String::from_utf8_lossy(&output));
    }
    // A client that disconnects while waiting is dropped, and so is one whose answer does not come in time.
    far.write_all(&get('x')).await.unwrap();
    drop(far);
    assert_eq!(serving.await.unwrap(), 2);
    let (mut far, answers, serving) = begin();
    far.write_all(&get('x')).await.unwrap();
    let start = Instant::now();
    assert_eq!(serving.await.unwrap(), 0);
    assert_eq!(start.elapsed().as_secs(), (WAIT + Timeouts::default().request).as_secs());
    drop((far, answers));
    // Pipelined data closes the connection after the answer.
    let (mut far, answers, serving) = begin();
    far.write_all(&[get('x'), get('y')].concat()).await.unwrap();
    answers.send("last").await.unwrap();
    let mut output = Vec::new();
    far.read_to_end(&mut output).await.unwrap();
    assert!(output.ends_with(b"last"));
    drop(far);
    assert_eq!(serving.await.unwrap(), 1);
}

/// Serves a connection with a streamed answer, and returns how it ended.
async fn serve_streamed_response(
    io: tokio::io::DuplexStream,
    pieces: tokio::sync::mpsc::Receiver<Bytes>,
    length: u64,
    limit: Duration,
) -> &'static str {
    use crate::http::wire::body::{ChunkStream, ResponseBody};
    let pace = ConnectionDeadlines::new(Timeouts::default());
    let (alarm, stopped) = (std::pin::pin!(tokio::time::sleep(LINGER)), std::pin::pin!(std::future::pending()));
    let pieces = Mutex::new(Some(pieces));
    let service = hyper::service::service_fn(|_: http::Request<hyper::body::Incoming>| {
        pace.mark_request_dispatched();
        pace.begin_stream(Some(limit));
        let body = ResponseBody::Streamed(ChunkStream::new(pieces.lock().unwrap().take().unwrap(), Some(length)));
        let mut response = http::Response::new(body);
        response.headers_mut().insert("connection", http::HeaderValue::from_static("close"));
        std::future::ready(Ok::<_, std::convert::Infallible>(response))
    });
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder.max_buf_size(crate::http::wire::head::HEAD_MAX);
    let mut watch = DeadlineWatch::new(&pace, alarm, stopped);
    let mut stream = DeadlineStream::new(io, Arc::clone(&pace));
    assert_eq!(watch.wait_for_request_start(&mut stream).await, RequestWait::Started);
    match watch.drive_one_request(builder.serve_connection(TokioIo::new(stream), &service)).await {
        RequestEnd::Closed => "whole",
        RequestEnd::Broken(_) => "cut",
        RequestEnd::TooSlow => "too slow",
        RequestEnd::Answered(_) | RequestEnd::Parked(_) => "goes on",
    }
}

#[tokio::test(start_paused = true)]
async fn long_stream_uses_bounded_memory() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    const PIECE: usize = 64 * 1024;
    const LENGTH: u64 = 512 * 1024 * 1024;
    let piece = Bytes::from(vec![b'x'; PIECE]);
    let (mut far, near) = tokio::io::duplex(PIECE);
    let (to, pieces) = tokio::sync::mpsc::channel(2);
    let serving = tokio::spawn(serve_streamed_response(near, pieces, LENGTH, Duration::from_secs(3600)));
    let made = Arc::new(std::sync::atomic::AtomicU64::new(0));
    let (counted, whole) = (Arc::clone(&made), piece.clone());
    tokio::spawn(async move {
        for _ in 0..LENGTH / PIECE as u64 {
            to.send(whole.clone()).await.unwrap();
            counted.fetch_add(PIECE as u64, std::sync::atomic::Ordering::Relaxed);
        }
    });
    far.write_all(&get('x')).await.unwrap();
    let (mut read, mut most, mut bytes) = (0, 0, vec![0; PIECE]);
    loop {
        // Give the producer every chance to run ahead.
        tokio::task::yield_now().await;
        most = most.max(made.load(std::sync::atomic::Ordering::Relaxed).saturating_sub(read));
        match far.read(&mut bytes).await.unwrap() {
            0 => break,
            count => read += count as u64,
        }
    }
    assert!(read > LENGTH && read < LENGTH + 1024, "{read}");
    assert!(most <= 8 * PIECE as u64, "{most} bytes waited to be read");
    drop(far);
    assert_eq!(serving.await.unwrap(), "whole");
    // A stream whose producer stops is visibly truncated. So is one that takes too long, read or not.
    for (sent, ends) in [(1, "cut"), (0, "too slow")] {
        let (mut far, near) = tokio::io::duplex(PIECE);
        let (to, pieces) = tokio::sync::mpsc::channel(2);
        let serving = tokio::spawn(serve_streamed_response(near, pieces, LENGTH, Duration::from_secs(40)));
        far.write_all(&get('x')).await.unwrap();
        let start = Instant::now();
        for _ in 0..sent {
            to.send(piece.clone()).await.unwrap();
        }
        let sender = (sent == 0).then_some(to);
        let mut output = Vec::new();
        let _ = far.read_to_end(&mut output).await;
        drop(far);
        assert_eq!(serving.await.unwrap(), ends);
        assert_eq!(start.elapsed().as_secs(), if sent == 0 { 40 } else { 0 });
        drop(sender);
    }
}

#[test]
fn pipelined_data_closes_the_connection() {
    for (bytes, closes) in [
        (GET.to_vec(), false),
        ([GET, GET].concat(), true),
        (b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n{}".to_vec(), false),
        (b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n{}G".to_vec(), true),
        (b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n{".to_vec(), true),
        (b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n".to_vec(), true),
        (b"GET / HTTP/1.1\r\n\r\n".to_vec(), true),
    ] {
        let rt = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let _in = rt.enter();
        let pace = ConnectionDeadlines::new(Timeouts::default());
        pace.on_bytes_read(&bytes);
        assert_eq!(pace.begin_response(false), closes, "{:?}", String::from_utf8_lossy(&bytes));
    }
}
