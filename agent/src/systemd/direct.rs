//! A D-Bus connection straight to PID 1, as root's `systemctl` has. Any local user can stall the system bus with idle
//! connections, but cannot open this socket.
//!
//! zbus encodes and decodes the messages. Its connection cannot be used, because it panics at the sender that PID 1 names here.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use zbus::message::Type::{Error as ErrorReply, MethodReturn, Signal};
use zbus::wire::NATIVE_ENDIAN;
use zbus::wire::serialized::{Context, Data};
use zbus::{Error, Message, OwnedVariant, Result, Type};

const SOCKET: &str = "/run/systemd/private";
/// Exists if PID 1 is systemd; see sd_booted(3).
const BOOTED: &str = "/run/systemd/system";
/// Logs in as uid 0. See "Authentication Protocol" in the D-Bus specification.
const HANDSHAKE: &[u8] = b"\0AUTH EXTERNAL 30\r\nBEGIN\r\n";
const RECONNECT: Duration = Duration::from_millis(100);
/// The header field with a signal's name.
const MEMBER_FIELD: u8 = 3;

/// Byte order, type, flags, version, the body's length, serial, and the fields. See "Message Format" there.
type Header<Fields> = (u8, u8, u8, u8, u32, u32, Fields);

/// Makes one call at a time, and has no timeout of its own.
pub(super) struct DirectConnection(BufReader<UnixStream>);

struct Received {
    kind: u8,
    header: Vec<u8>,
    body: Vec<u8>,
}

fn decode<T: DeserializeOwned + Type>(bytes: &[u8]) -> Result<T> {
    Ok(Data::new(bytes, Context::new(NATIVE_ENDIAN, 0)).deserialize()?.0)
}

impl DirectConnection {
    /// Connects and runs `exchange`. `systemctl daemon-reexec` closes the connection, so it must be safe to repeat.
    pub(super) async fn run<T>(exchange: impl AsyncFn(&mut Self) -> Result<T>) -> Result<T> {
        loop {
            match async { exchange(&mut Self::open().await?).await }.await {
                Err(Error::InputOutput(error))
                    if error.kind() != ErrorKind::PermissionDenied && Path::new(BOOTED).exists() =>
                {
                    tokio::time::sleep(RECONNECT).await;
                }
                result => return result,
            }
        }
    }

    async fn open() -> Result<Self> {
        let mut stream = BufReader::new(UnixStream::connect(SOCKET).await?);
        stream.write_all(HANDSHAKE).await?;
        let mut answer = String::new();
        if stream.read_line(&mut answer).await? == 0 {
            return Err(io::Error::from(ErrorKind::UnexpectedEof).into());
        }
        if answer.starts_with("OK ") { Ok(Self(stream)) } else { Err(Error::Handshake(answer)) }
    }

    /// Calls a method. Signals that arrive before its reply are dropped.
    pub(super) async fn call_method<R: DeserializeOwned + Type>(
        &mut self,
        path: &str,
        interface: &str,
        method: &str,
        body: &(impl Serialize + Type),
    ) -> Result<R> {
        let call = Message::method_call(path, method).interface(interface).build(body)?;
        self.0.write_all(call.data()).await?;
        decode(&self.receive_reply().await?)
    }

    /// Returns the body of the next signal with this name. PID 1 sends all of them here, without a subscription.
    pub(super) async fn receive_signal<R: DeserializeOwned + Type>(&mut self, name: &str) -> Result<R> {
        loop {
            let Received { kind, header, body } = self.receive().await?;
            let (.., fields) = decode::<Header<BTreeMap<u8, OwnedVariant>>>(&header)?;
            let member = fields.get(&MEMBER_FIELD).and_then(|member| <&str>::try_from(member).ok());
            if kind == Signal as u8 && member == Some(name) {
                return decode(&body);
            }
        }
    }

    async fn receive_reply(&mut self) -> Result<Vec<u8>> {
        loop {
            let Received { kind, body, .. } = self.receive().await?;
            if kind == MethodReturn as u8 {
                return Ok(body);
            } else if kind == ErrorReply as u8 {
                return Err(Error::Failure(decode(&body)?));
            }
        }
    }

    async fn receive(&mut self) -> Result<Received> {
        let mut start = [0; 16];
        self.0.read_exact(&mut start).await?;
        let (_, kind, _, _, body_length, _, fields_length) = decode::<Header<u32>>(&start)?;
        let (mut fields, mut body) =
            (vec![0; (fields_length as usize).next_multiple_of(8)], vec![0; body_length as usize]);
        self.0.read_exact(&mut fields).await?;
        self.0.read_exact(&mut body).await?;
        Ok(Received { kind, header: [start.as_slice(), &fields].concat(), body })
    }
}
