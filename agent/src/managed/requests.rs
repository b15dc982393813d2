//! The requests loop: long-polls the controller, wakes the heartbeat loop and answers asks. Orders never arrive this
//! way.

use lucia_daemon::backoff::Backoff;
use lucia_proto::base::limits::{CALL_GAP, QUERIES_MAX};
use lucia_proto::calls::Endpoint;
use lucia_proto::node::queries::Query;
use lucia_proto::node::report::Purpose;
use lucia_proto::node::requests::{RequestsReply, RequestsReport};
use tokio::sync::mpsc::{Receiver, Sender};
use tokio::time::{sleep, timeout};

use super::shared::DaemonState;
use crate::client::Client;
use crate::client::retry;
use crate::client::transport::Transport;
use crate::host::error_chain;
use crate::orders::record::keep_last;
use crate::queries::QuerySources;
use crate::systemd::Runner;

pub(super) async fn long_poll_forever(
    mut client: Client<impl Transport>,
    mut backoff: Backoff,
    shared: &DaemonState,
    open_queries: Sender<Query>,
) -> String {
    let mut works = true;
    loop {
        let (start_id, certificate) = shared.wait_for_call_credentials().await;
        let gap = sleep(CALL_GAP);
        let running = shared.outbox.borrow().running.iter().copied().collect();
        let report =
            RequestsReport { node_id: client.node_id().clone(), purpose: Purpose::Requests, start_id, running };
        match client
            .call(Endpoint::Requests, &report, Some(&certificate.pem))
            .await
            .and_then(|answer| answer.parse_json())
        {
            Ok(RequestsReply { wake, asks: queries }) => {
                works = true;
                backoff.reset();
                if wake {
                    shared.wake.notify_one();
                }
                // Asks beyond eight open ones are dropped.
                queries.iter().for_each(|query| drop(open_queries.try_send(query.clone())));
            }
            // The node stays healthy: the heartbeat loop reports a controller that is down.
            Err(error) => {
                if std::mem::take(&mut works) {
                    tracing::info!(
                        "requests: {}; until they work again, orders wait for the next heartbeat",
                        error_chain(&error)
                    );
                }
                let pause = backoff.next_delay(retry::policy_for_error(&error), error.retry_after());
                let _ = timeout(pause, shared.contact.subscribe().changed()).await;
            }
        }
        gap.await;
    }
}

/// Answers asks one at a time, concurrently with the long poll, so that a slow read delays no order.
pub(super) async fn answer_queries_forever(
    sources: QuerySources<'_, impl Runner>,
    shared: &DaemonState,
    mut open_queries: Receiver<Query>,
) -> String {
    while let Some(query) = open_queries.recv().await {
        let answer = sources.answer(query, shared.status().frozen).await;
        shared.outbox.send_modify(|outbox| {
            outbox.answers.push(answer);
            keep_last(&mut outbox.answers, QUERIES_MAX);
        });
    }
    "the requests loop has stopped".to_owned()
}
