//! The stacks loop: reports each stack's state, and starts containers whose share has come back.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use lucia_daemon::clock::shortened_for_tests;
use tokio::time::sleep;

use super::shared::DaemonState;
use crate::host::root::Root;
use crate::orders::inbox::OrderInbox;
use crate::orders::record::{OrderRecord, verified_body};
use crate::stacks::monitor::{RestartCounts, StackSurvey, survey_stacks};
use crate::systemd::{Program, Runner};

const CHECK_EVERY: Duration = Duration::from_secs(20);
/// An owner is watching then.
const CHECK_CHANGING_EVERY: Duration = Duration::from_secs(5);

pub(super) async fn watch_stacks_forever(
    runner: &impl Runner,
    root: &Root,
    shared: &DaemonState,
    inbox: &RefCell<OrderInbox>,
) -> String {
    let (mut jobs, mut earlier) = (shared.outbox.subscribe(), RestartCounts::new());
    loop {
        let changing = stacks_with_jobs(&inbox.borrow());
        let StackSurvey { stacks, to_retry, restarts } = survey_stacks(root, &changing, &earlier).await;
        earlier = restarts;
        shared.publish_stacks(stacks.into_iter().collect());
        let pause =
            sleep(shortened_for_tests("stacks", if changing.is_empty() { CHECK_EVERY } else { CHECK_CHANGING_EVERY }));
        let retries = async {
            for container in to_retry {
                // A failure shows in the next survey.
                if runner.run(&Program::StartContainer(container.clone())).await.is_ok_and(|ended| ended.succeeded()) {
                    tracing::info!("started container {:.12}, whose share is reachable again", container.as_str());
                }
            }
            pause.await;
        };
        tokio::select! {
            () = retries => {}
            _ = jobs.wait_for(|_| stacks_with_jobs(&inbox.borrow()) != changing) => {}
        }
    }
}

fn stacks_with_jobs(inbox: &OrderInbox) -> BTreeSet<String> {
    let orders = inbox.order_record().into_iter().flat_map(OrderRecord::open_job_orders);
    orders.filter_map(|order| Some(verified_body(order)?.job_subject()?.to_owned())).collect()
}
