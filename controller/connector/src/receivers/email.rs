//! Email. lettre builds the message and speaks SMTP, over a connection that is made and verified like any other peer's.

use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, UNIX_EPOCH};
use std::{fmt, io};

use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::transport::smtp::authentication::{Credentials, Mechanism};
use lettre::transport::smtp::client::{AsyncSmtpConnection, AsyncTokioStream};
use lettre::transport::smtp::commands::Starttls;
use lettre::transport::smtp::extension::{ClientId, Extension};
use lucia_daemon::failure::Failure;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::alerts::outbox::Message;
use crate::alerts::text::{body, title};
use crate::config::EmailSettings;
use crate::peer::{Peer, PeerError, in_time};

/// All that a server may send on one connection.
const RESPONSES_MAX: u64 = 256 * 1024;
/// After STARTTLS the server does not greet again (RFC 3207), but lettre begins each session by reading a greeting.
const GREETING: &[u8] = b"220 TLS\r\n";

pub(super) async fn send(
    peer: &mut Peer,
    settings: &EmailSettings,
    message: &Message,
    last_line: &str,
) -> Result<(), PeerError> {
    let email = build(settings, message, last_line)?;
    let name = ClientId::Domain(settings.from.email.domain().to_owned());
    let tcp = peer.connect().await?;
    let mut session = match peer.url.scheme() {
        "smtp" => {
            start_session(peer.trust.handshake(&peer.url, request_tls(tcp, &name).await?).await?, GREETING, &name)
                .await?
        }
        "smtps" => start_session(peer.trust.handshake(&peer.url, tcp).await?, b"", &name).await?,
        _ => start_session(tcp, b"", &name).await?,
    };
    if let Some(login) = &settings.login {
        let credentials = Credentials::new(login.user.clone(), login.password.clone());
        step("the login", session.auth(&[Mechanism::Plain, Mechanism::Login], &credentials)).await?;
    }
    let mut is_refused = false;
    let sent = async {
        session.send(email.envelope(), &email.formatted()).await.inspect_err(|it| is_refused = it.is_permanent())
    };
    // A spam filter may refuse one message and accept the next.
    step("the message", sent).await.map_err(|error| PeerError { status: is_refused.then_some(400), ..error })?;
    // It is delivered, whatever happens now.
    let _ = step("QUIT", session.quit()).await;
    Ok(())
}

fn build(
    settings: &EmailSettings,
    Message { id, notification }: &Message,
    last_line: &str,
) -> Result<lettre::Message, Failure> {
    let builder = lettre::Message::builder()
        .from(settings.from.clone())
        .subject(format!("[Lucia] {}", title(notification).replace("=?", "= ?")))
        .message_id(Some(format!("<{id}@{}>", settings.from.email.domain())))
        .date(UNIX_EPOCH + Duration::from_secs(notification.timestamp.secs()))
        .raw_header(HeaderValue::new(HeaderName::new_from_ascii_str("Auto-Submitted"), "auto-generated".to_owned()))
        .header(ContentType::TEXT_PLAIN);
    Ok(settings
        .to
        .iter()
        .fold(builder, |builder, to| builder.to(to.clone()))
        .body(body(notification) + last_line + "\n")?)
}

/// Runs one step of a session. Of a refusal only the code is reported, since its text may repeat what we sent.
async fn step<T>(
    what: &str,
    work: impl Future<Output = Result<T, lettre::transport::smtp::Error>>,
) -> Result<T, PeerError> {
    let explain = |error: lettre::transport::smtp::Error| match error.status() {
        Some(code) if matches!(code.to_string().as_str(), "530" | "535") => {
            format!("it refused {what} with SMTP code {code}; check user and password-file, and that smtp uses TLS")
        }
        Some(code) => format!("it refused {what} with SMTP code {code}"),
        None if error.is_client() => format!("it does not support {what}: {error}"),
        None => format!("the SMTP session failed at {what}; check the scheme and the port of smtp"),
    };
    in_time(async { work.await.map_err(|error| PeerError::new(explain(error))) }).await
}

/// Sends STARTTLS. Whatever the server has sent after its answer is discarded with the session.
async fn request_tls(tcp: TcpStream, name: &ClientId) -> Result<TcpStream, PeerError> {
    let duplicate = || {
        let socket = tcp.into_std()?;
        io::Result::Ok((TcpStream::from_std(socket.try_clone()?)?, socket))
    };
    let (plain, socket) = duplicate().map_err(Failure::from)?;
    let mut session = start_session(plain, b"", name).await?;
    if !session.server_info().supports_feature(Extension::StartTls) {
        return Err(PeerError::new("it does not offer STARTTLS; for a relay at a private address, use smtp+plain://"));
    }
    step("STARTTLS", session.command(Starttls)).await?;
    Ok(TcpStream::from_std(socket).map_err(Failure::from)?)
}

async fn start_session(
    stream: impl AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static,
    greeting: &'static [u8],
    name: &ClientId,
) -> Result<AsyncSmtpConnection, PeerError> {
    let (reader, writer) = tokio::io::split(stream);
    let stream = SmtpStream(tokio::io::join(greeting.chain(reader.take(RESPONSES_MAX)), writer));
    step("the greeting", AsyncSmtpConnection::connect_with_transport(Box::new(stream), name)).await
}

/// Gives a stream the trait that lettre requires.
struct SmtpStream<S>(S);

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> AsyncTokioStream for SmtpStream<S> {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl<S> fmt::Debug for SmtpStream<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SmtpStream")
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for SmtpStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for SmtpStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
