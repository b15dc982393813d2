//! Handlers for events and the audit log.

use lucia_people::audit::AuditView;
use lucia_people::calls::on;
use tokio::sync::watch;

use super::request::{CheckedCall, Reply, long_poll};
use crate::http::state::{AppState, blocking, stopped};
use crate::refusal::Refusal;

/// Returns the events after `after`. With `wait`, blocks until there is one or the wait times out.
pub(super) fn events(state: &AppState, request: &CheckedCall<'_>) -> Result<Reply, Refusal> {
    let params = request.query_params()?;
    let (after, limit, wait) = (params.after()?.unwrap_or(0), params.limit, params.wait);
    let state = state.without_body();
    Ok(long_poll::<on::Events>(async move {
        if !wait.is_zero() {
            let mut changed = state.shared.parts.journal.subscribe_events();
            let mut stop = state.shared.stop.clone();
            // However the wait ends, return what there is. An empty answer means "nothing yet".
            tokio::select! {
                () = wait_for_event_after(&mut changed, after) => {}
                () = stopped(&mut stop) => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
        blocking(&state, move |parts| Ok(parts.journal.events(after, limit))).await
    }))
}

/// Waits for an event after `after`. Never returns if no further event can come.
async fn wait_for_event_after(changed: &mut watch::Receiver<u64>, after: u64) {
    if changed.wait_for(|newest| *newest > after).await.is_err() {
        std::future::pending().await
    }
}

/// Returns the audit entries after `after`.
pub(super) async fn entries(state: &AppState, request: &CheckedCall<'_>) -> Result<AuditView, Refusal> {
    let params = request.query_params()?;
    let (after, limit) = (params.after()?.unwrap_or(0), params.limit);
    blocking(state, move |parts| parts.audit.entries(after, limit)).await
}
