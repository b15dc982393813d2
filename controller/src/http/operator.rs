//! The operator's Unix socket: mode 0600, with callers identified by the kernel.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;

use lucia_daemon::failure::Failure;
use nix::unistd::Uid;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;

use super::state::{AppState, Peer};
use super::wire::accept::{accept_loop, serve_connection};
use super::wire::memory::OPERATORS_MAX;

/// Creates the socket, replacing a stale one.
///
/// # Errors
/// Another file is in the way, another program is listening there, or a system call fails.
pub fn bind_operator_socket(path: &Path) -> Result<UnixListener, Failure> {
    let at = path.display();
    let fail = |error| Failure::with_context(format!("cannot create the socket {at}"), error);
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(fail(error)),
        Ok(found) if !found.file_type().is_socket() => {
            return Err(Failure::new(format!("{at} exists and is not a socket; move it away")));
        }
        Ok(_) if std::os::unix::net::UnixStream::connect(path).is_ok() => {
            return Err(Failure::new(format!(
                "another program is listening on {at}; check whether a controller is already running"
            )));
        }
        Ok(_) => fs::remove_file(path).map_err(fail)?,
    }
    let listener = UnixListener::bind(path).map_err(fail)?;
    // Until now the umask applies. A client that connects meanwhile is still checked by its peer credentials.
    fs::set_permissions(path, Permissions::from_mode(0o600)).map_err(fail)?;
    Ok(listener)
}

/// Serves the operator until the edge's stop signal, as [`super::serve_tls`] does.
pub async fn serve_operator(listener: UnixListener, state: AppState) {
    let serve = |(stream, _): (UnixStream, _), connections: &mut JoinSet<()>| match stream.peer_cred() {
        Ok(peer) if is_root_or_own_uid(peer.uid(), Uid::effective().as_raw()) => {
            connections.spawn(serve_connection(stream, state.clone(), Peer::Operator(peer.uid())));
        }
        Ok(peer) => {
            tracing::warn!(uid = peer.uid(), "refused: only root and the controller's own user may use this socket")
        }
        Err(error) => tracing::warn!("refused: cannot identify the caller: {error}"),
    };
    accept_loop(&state, OPERATORS_MAX, move |cx| listener.poll_accept(cx), serve).await;
}

const fn is_root_or_own_uid(peer_uid: u32, own_uid: u32) -> bool {
    peer_uid == 0 || peer_uid == own_uid
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_root_and_the_controller_user_may_connect() {
        for (uid, own, may) in [(0, 990, true), (990, 990, true), (1000, 990, false), (1, 0, false)] {
            assert_eq!(is_root_or_own_uid(uid, own), may, "{uid} {own}");
        }
    }
}
