//! Handlers for events and the audit log.

use lucia_people::api::acts::ActsView;
use lucia_people::api::audit::AuditView;
use lucia_people::api::calls::on;
use tokio::sync::watch;

use super::orders::may_read_scripts;
use super::request::{CheckedCall, Reply, long_poll_reply};
use crate::http::state::{AppState, run_blocking, wait_for_stop};
use crate::page::{AUDIT_LIST, ListFilter};
use crate::parts::ActRange;
use crate::refusal::Refusal;

/// Returns the events after `after`. With `wait`, blocks until there is one or the wait times out.
pub(super) fn long_poll_events(state: &AppState, request: &CheckedCall<'_>) -> Result<Reply, Refusal> {
    let params = request.query_params()?;
    let (after, limit, wait) = (params.parse_after_cursor()?.unwrap_or(0), params.limit, params.wait);
    let state = state.clone_without_body_reservation();
    Ok(long_poll_reply::<on::Events>(async move {
        if !wait.is_zero() {
            let mut changed = state.shared.parts.journal.subscribe_events();
            let mut stop = state.shared.stop.clone();
            // However the wait ends, return what there is. An empty answer means "nothing yet".
            tokio::select! {
                () = wait_for_event_after(&mut changed, after) => {}
                () = wait_for_stop(&mut stop) => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
        run_blocking(&state, move |parts| Ok(parts.journal.events_after(after, limit))).await
    }))
}

/// Waits for an event after `after`. Never returns if no further event can come.
async fn wait_for_event_after(newest_sequence: &mut watch::Receiver<u64>, after: u64) {
    if newest_sequence.wait_for(|newest| *newest > after).await.is_err() {
        std::future::pending().await
    }
}

/// Returns the audit entries after `after`.
pub(super) async fn list_entries(state: &AppState, request: &CheckedCall<'_>) -> Result<AuditView, Refusal> {
    let params = request.query_params()?;
    let (after, limit) = (params.parse_after_cursor()?.unwrap_or(0), params.limit);
    run_blocking(state, move |parts| parts.audit.entries_after(after, limit)).await
}

pub(super) async fn search_acts(state: &AppState, request: &CheckedCall<'_>) -> Result<ActsView, Refusal> {
    let params = request.query_params()?;
    let invalid = || {
        let message =
            "A filter has up to 100 characters. A state is such as failed, a day 2026-11-30, and before a number.";
        Refusal::invalid_input(message)
    };
    let query = params.texts.join("&");
    let filter =
        ListFilter::parse(&AUDIT_LIST, Some(query.as_str()).filter(|query| !query.is_empty())).ok_or_else(invalid)?;
    let range = ActRange {
        before: filter.cursor().map_or(Ok(u64::MAX), str::parse).map_err(|_| invalid())?,
        changed_after: params.parse_after_cursor()?.unwrap_or(0),
        limit: params.limit,
    };
    let with_scripts = may_read_scripts(state, request);
    run_blocking(state, move |parts| parts.search_acts(&filter.criteria, range, with_scripts)).await
}
