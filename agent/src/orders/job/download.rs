//! A job's own connection to the controller, for the files that its order names.

use std::sync::Arc;

use lucia_daemon::backoff::Backoff;
use lucia_daemon::clock::SystemClock;
use lucia_daemon::failure::Failure;
use lucia_daemon::random;
use lucia_proto::orders::{OrderFile, OrderId};

use crate::client::Client;
use crate::client::clock::ServerClock;
use crate::client::config::TrustConfig;
use crate::client::download::DownloadError;
use crate::client::tls::{self, TlsTransport};
use crate::host::root::Root;
use crate::host::state::{StateDir, StateFile};
use crate::identity::key;

/// Returns a client with a connection of its own, so that heartbeats go on, and the node's certificate.
pub(in crate::orders) fn connect(root: &Root, state: &StateDir) -> Result<(Client<TlsTransport>, String), Failure> {
    let trust = TrustConfig::load(root)?;
    let transport = TlsTransport::new(&trust.config, &tls::client_config(&trust.root, root)?)?;
    let certificate = state.read(StateFile::Certificate)?.ok_or_else(|| Failure::new("the node has no certificate"))?;
    let client =
        Client::new(transport, Arc::new(key::load(state)?), Arc::new(SystemClock), Arc::new(ServerClock::new()));
    Ok((client, String::from_utf8(certificate)?))
}

/// Returns a file that the order names, with its signed size and hash. The outer error is this node's own.
pub(in crate::orders) async fn download(
    root: &Root,
    state: &StateDir,
    order: OrderId,
    file: OrderFile,
) -> Result<Result<Vec<u8>, DownloadError>, Failure> {
    let ((mut client, certificate), backoff) =
        (connect(root, state)?, Backoff::new(u64::from_be_bytes(*random::bytes()?)));
    Ok(client.download(order, file, &certificate, backoff).await)
}
