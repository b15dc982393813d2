//! The limits of an answer, in time and in bytes.

use lucia_people::api::host_api::HOST_ANSWER_MAX;
use lucia_proto::base::limits::ANSWER_MAX;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;

use super::*;
use crate::http::Timeouts;
use crate::http::route::find_route;
use crate::http::wire::accept::serve_connection;
use crate::parts::tests::bench::World;
use crate::tls::EndpointCertificate;

/// Runs `test` with paused time and one blocking thread.
fn with_app_state(test: impl AsyncFnOnce(AppState)) {
    let World { scratch: _scratch, config, parts, .. } = World::new();
    let certificate = Arc::new(EndpointCertificate::open(&config.state_dir, config.names.clone()).unwrap());
    let ((_stop, stop), now) = (watch::channel(false), parts.clock.now());
    let state = AppState::new(parts, certificate, &config, now, Timeouts::default(), stop);
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().start_paused(true).max_blocking_threads(1).build().unwrap().block_on(test(state));
}

#[test]
fn call_blocked_on_disk_times_out_after_one_minute() {
    for (seconds, status) in [(59, "HTTP/1.1 200"), (61, "HTTP/1.1 503")] {
        with_app_state(async |state| {
            let (disk, hangs) = std::sync::mpsc::channel::<()>();
            tokio::task::spawn_blocking(move || hangs.recv());
            let (mut far, near) = tokio::io::duplex(4096);
            far.write_all(b"GET /api/host/nodes HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
            tokio::spawn(serve_connection(near, state, Peer::Operator(0)));
            tokio::task::yield_now().await;
            tokio::time::advance(Duration::from_secs(seconds)).await;
            tokio::task::yield_now().await;
            drop(disk);
            let mut output = String::new();
            far.read_to_string(&mut output).await.unwrap();
            assert!(output.starts_with(status), "{output}");
            assert_eq!(output.contains("connection: close"), seconds > 60, "{output}");
        });
    }
}

#[test]
fn oversized_response_is_refused() {
    for (path, max) in [("/api/boot/challenge", ANSWER_MAX), ("/api/host/nodes", HOST_ANSWER_MAX)] {
        with_app_state(async |state| {
            let (pace, target) =
                (ConnectionDeadlines::new(Timeouts::default()), find_route(ListenerKind::Network, "GET", path).ok());
            let exchange = Exchange { state, peer: Peer::Operator(0), pace, from: None, target };
            let status = |bytes| {
                exchange
                    .finish_response(Ok(Response::new(ResponseBody::Buffered(vec![0; bytes].into()))), None)
                    .status()
            };
            assert_eq!([max, max + 1].map(status), [200, 503], "{path}");
        });
    }
}
