//! `exec-status`: the state of a script and its output so far.

use lucia_proto::node::queries::{ExecProgress, ExecState, ExecStatus};

use crate::host::root::Root;
use crate::orders::inbox::OrderInbox;
use crate::orders::job::files::JobFiles;

pub(super) fn read_progress(query: &ExecStatus, root: &Root, inbox: &OrderInbox) -> ExecProgress {
    // Opening would create the directory, and an ask writes nothing.
    let file = root.jobs().exists().then(|| JobFiles::open_or_create(root).ok()?.read(query.order).ok()?).flatten();
    let state = match &file {
        Some(file) if file.summary.is_some() => ExecState::Ended,
        Some(_) => ExecState::Running,
        None if inbox.order_record().and_then(|record| record.open_job_order(query.order)).is_some() => {
            ExecState::Queued
        }
        None => ExecState::Unknown,
    };
    ExecProgress { state, output: file.unwrap_or_default().output }
}
