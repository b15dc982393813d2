//! A direct LDAP query: can this node's reader bind and read the owners' group (RFC 4511)?
//!
//! sssd answers from its cache while its server is down or rejects its password, so relying on sssd alone would report
//! a broken directory as healthy. This query runs before any change and at every later check. It needs only two request
//! types and three response types; a full LDAP library would be larger than this code.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use lucia_daemon::dial::{ConnectError, Dialer};
use lucia_proto::node::directory::DirectoryAccess;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use zeroize::Zeroizing;

/// Timeout for the whole query, from name resolution to the last response.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// The part of that allowed for establishing TLS.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum response size. Members are not requested, so even the entry of a huge group is short.
const ANSWER_MAX: usize = 64 * 1024;
/// Maximum responses read for the search; normally there is one entry and the end of the search.
const ANSWERS_MAX: usize = 4;

/// Application tags of RFC 4511.
const BIND_REQUEST: u8 = 0x60;
const BIND_RESPONSE: u8 = 0x61;
const UNBIND_REQUEST: u8 = 0x42;
const SEARCH_REQUEST: u8 = 0x63;
const SEARCH_ENTRY: u8 = 0x64;
const SEARCH_DONE: u8 = 0x65;
/// Universal tags.
const INTEGER: u8 = 0x02;
const OCTETS: u8 = 0x04;
const ENUMERATED: u8 = 0x0a;
const SEQUENCE: u8 = 0x30;

/// This node's reader account and its password.
pub struct ReaderAccount {
    /// The server and the account to bind as.
    pub access: DirectoryAccess,
    /// Its password.
    pub password: Zeroizing<Vec<u8>>,
}

/// Why this node cannot read the directory.
#[derive(Debug, Error)]
pub enum LdapError {
    /// The server is unreachable, or the connection closed.
    #[error("it is unreachable")]
    Reach(#[source] io::Error),
    /// No complete response arrived in time.
    #[error("timed out after {} s", QUERY_TIMEOUT.as_secs())]
    Timeout,
    /// The server's name cannot be matched against a certificate.
    #[error("its name cannot appear in a certificate")]
    Name,
    /// The response is malformed.
    #[error("its response is not LDAP")]
    Malformed,
    /// The bind failed; result 49 means a wrong password.
    #[error("it rejects this node's reader account (LDAP result {0})")]
    Bind(u8),
    /// The group was not returned: result 0 without an entry, 32 if it does not exist, 10 for a referral.
    #[error("this node's reader account cannot see the owners' group (LDAP result {0})")]
    Group(u8),
}

/// The directory's server, or a script in tests.
pub trait Directory {
    /// Binds as the reader and reads the owners' group.
    ///
    /// # Errors
    /// [`LdapError`].
    fn check_reader_access(&self, reader: &ReaderAccount) -> impl Future<Output = Result<(), LdapError>>;
}

/// LDAP over TLS, with the URI's host authenticated by the pinned root.
pub struct Ldaps(TlsConnector);

impl Ldaps {
    /// Creates a client with the TLS configuration used for the controller.
    #[must_use]
    pub fn new(tls: &ClientConfig) -> Self {
        let mut tls = tls.clone();
        tls.alpn_protocols.clear();
        Self(TlsConnector::from(Arc::new(tls)))
    }
}

impl Directory for Ldaps {
    async fn check_reader_access(&self, reader: &ReaderAccount) -> Result<(), LdapError> {
        let query = async {
            let (host, port) = (reader.access.uri.host(), reader.access.uri.port());
            let name = ServerName::try_from(host.to_owned()).map_err(|_| LdapError::Name)?;
            let connect = async |_, tcp| self.0.connect(name.clone(), tcp).await;
            let stream = Dialer::new(host, port).connect(CONNECT_TIMEOUT, connect).await;
            let mut stream = stream.map_err(|failure| match failure {
                ConnectError::TimedOut => LdapError::Timeout,
                ConnectError::Resolve(source) | ConnectError::Connect { source, .. } => LdapError::Reach(source),
                ConnectError::Unusable { error, .. } => LdapError::Reach(error),
            })?;
            bind_and_search(&mut stream, reader).await
        };
        timeout(QUERY_TIMEOUT, query).await.unwrap_or(Err(LdapError::Timeout))
    }
}

/// Binds, reads the group's entry and unbinds.
async fn bind_and_search(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    reader: &ReaderAccount,
) -> Result<(), LdapError> {
    let access = &reader.access;
    // An empty password would be an anonymous bind that succeeds (RFC 4513 5.1.2).
    if reader.password.is_empty() {
        return Err(LdapError::Bind(53));
    }
    let bind = [
        encode_element(INTEGER, &[3]),
        encode_element(OCTETS, access.bind_dn.as_str().as_bytes()),
        encode_element(0x80, &reader.password),
    ];
    send_request(stream, 1, BIND_REQUEST, &bind.iter().flat_map(|part| part.iter().copied()).collect::<Vec<_>>())
        .await?;
    match receive_tag_and_code(stream, 1).await? {
        (BIND_RESPONSE, Some(0)) => {}
        (BIND_RESPONSE, Some(code)) => return Err(LdapError::Bind(code)),
        _ => return Err(LdapError::Malformed),
    }
    let search = [
        encode_element(OCTETS, access.owner_group.as_str().as_bytes()),
        // Base scope, no alias dereferencing, at most one entry, ten seconds, types only.
        encode_element(ENUMERATED, &[0]),
        encode_element(ENUMERATED, &[0]),
        encode_element(INTEGER, &[1]),
        encode_element(INTEGER, &[10]),
        encode_element(0x01, &[0xff]),
        encode_element(0x87, b"objectClass"),
        encode_element(SEQUENCE, &encode_element(OCTETS, b"cn")),
    ];
    send_request(stream, 2, SEARCH_REQUEST, &search.iter().flat_map(|part| part.iter().copied()).collect::<Vec<_>>())
        .await?;
    let mut shown = false;
    for _ in 0..ANSWERS_MAX {
        match receive_tag_and_code(stream, 2).await? {
            (SEARCH_ENTRY, _) => shown = true,
            (SEARCH_DONE, Some(code)) => {
                // The unbind is a courtesy; the result is already known.
                let _ = send_request(stream, 3, UNBIND_REQUEST, &[]).await;
                let _ = stream.shutdown().await;
                return if code == 0 && shown { Ok(()) } else { Err(LdapError::Group(code)) };
            }
            // Referrals are never followed.
            _ => return Err(LdapError::Malformed),
        }
    }
    Err(LdapError::Malformed)
}

/// Encodes one element: tag, length, content.
fn encode_element(tag: u8, content: &[u8]) -> Zeroizing<Vec<u8>> {
    let mut out = Zeroizing::new(Vec::with_capacity(content.len() + 6));
    out.push(tag);
    match u8::try_from(content.len()) {
        Ok(short) if short < 0x80 => out.push(short),
        _ => {
            let length = u32::try_from(content.len()).unwrap_or(u32::MAX);
            out.push(0x84);
            out.extend(length.to_be_bytes());
        }
    }
    out.extend_from_slice(content);
    out
}

async fn send_request(
    stream: &mut (impl AsyncWrite + Unpin),
    message_id: u8,
    tag: u8,
    content: &[u8],
) -> Result<(), LdapError> {
    let both = Zeroizing::new(
        [encode_element(INTEGER, &[message_id]).as_slice(), encode_element(tag, content).as_slice()].concat(),
    );
    stream.write_all(&encode_element(SEQUENCE, &both)).await.map_err(LdapError::Reach)?;
    stream.flush().await.map_err(LdapError::Reach)
}

/// Reads the next response, which must be to request `message_id`. Returns its tag, and its result code if it starts with one.
async fn receive_tag_and_code(
    stream: &mut (impl AsyncRead + Unpin),
    message_id: u8,
) -> Result<(u8, Option<u8>), LdapError> {
    let mut head = [0; 2];
    stream.read_exact(&mut head).await.map_err(LdapError::Reach)?;
    let [SEQUENCE, first] = head else { return Err(LdapError::Malformed) };
    let length = match first {
        short @ 0..=0x7f => usize::from(short),
        // One to four length bytes; the indefinite form is rejected.
        long @ 0x81..=0x84 => {
            let mut bytes = [0; 4];
            let from = 4 - usize::from(long - 0x80);
            let part = bytes.get_mut(from..).ok_or(LdapError::Malformed)?;
            stream.read_exact(part).await.map_err(LdapError::Reach)?;
            usize::try_from(u32::from_be_bytes(bytes)).map_err(|_| LdapError::Malformed)?
        }
        _ => return Err(LdapError::Malformed),
    };
    if length > ANSWER_MAX {
        return Err(LdapError::Malformed);
    }
    let mut message = vec![0; length];
    stream.read_exact(&mut message).await.map_err(LdapError::Reach)?;
    let (BerElement { tag: INTEGER, content: number }, rest) =
        split_tag_content_rest(&message).ok_or(LdapError::Malformed)?
    else {
        return Err(LdapError::Malformed);
    };
    if number != [message_id] {
        return Err(LdapError::Malformed);
    }
    let (BerElement { tag, content }, _controls) = split_tag_content_rest(rest).ok_or(LdapError::Malformed)?;
    Ok((tag, if let [ENUMERATED, 1, code, ..] = content { Some(*code) } else { None }))
}

struct BerElement<'a> {
    tag: u8,
    content: &'a [u8],
}

/// Splits `bytes` into its first element and the rest.
fn split_tag_content_rest(bytes: &[u8]) -> Option<(BerElement<'_>, &[u8])> {
    let (tag, rest) = bytes.split_first()?;
    let (first, rest) = rest.split_first()?;
    let (length, rest) = match *first {
        short @ 0..=0x7f => (usize::from(short), rest),
        long @ 0x81..=0x84 => {
            let (length, rest) = rest.split_at_checked(usize::from(long - 0x80))?;
            (length.iter().fold(0, |sum: usize, byte| (sum << 8) | usize::from(*byte)), rest)
        }
        _ => return None,
    };
    let (content, rest) = rest.split_at_checked(length)?;
    Some((BerElement { tag: *tag, content }, rest))
}

#[cfg(test)]
pub(crate) mod tests;
