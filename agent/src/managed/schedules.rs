//! The schedules loop: sleeps until a run is due, and queues it for the jobs loop.

use std::cell::RefCell;
use std::time::Duration;

use tokio::time::timeout;

use super::jobs::JOBS_HINT;
use super::shared::DaemonState;
use crate::host::error_chain;
use crate::orders::inbox::OrderInbox;

/// The longest sleep, since the clock may be set meanwhile.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

pub(super) async fn queue_runs_until_fatal_error(shared: &DaemonState, inbox: &RefCell<OrderInbox>) -> String {
    let mut replies = shared.replies.subscribe();
    loop {
        shared.set_watchdog_deadline("schedules", CHECK_INTERVAL);
        let queued = inbox.borrow_mut().queue_due_runs(&shared.state, shared.clock.now(), shared.clock.since_boot());
        let next_in = match queued {
            Ok(runs) => {
                shared.clear_refusal_if_any("schedules");
                // This wakes the jobs loop, also while the controller is down.
                shared.contact.send_if_modified(|_| runs.has_queued);
                runs.next_in
            }
            Err(error) if error.disk_state_unknown() => return error_chain(&error),
            Err(error) => {
                shared.record_refusal("schedules", error_chain(&error), JOBS_HINT);
                None
            }
        };
        let _ = timeout(next_in.map_or(CHECK_INTERVAL, |wait| wait.min(CHECK_INTERVAL)), replies.changed()).await;
    }
}
