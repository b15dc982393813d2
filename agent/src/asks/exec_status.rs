//! `exec-status`: the state of a script and its output so far.

use lucia_proto::node::asks::{ExecProgress, ExecState, ExecStatus};

use crate::host::root::Root;
use crate::orders::job::files::JobFiles;
use crate::owners::Owners;

pub(super) fn read(ask: &ExecStatus, root: &Root, owners: &Owners) -> ExecProgress {
    // Opening would create the directory, and an ask writes nothing.
    let file = root.jobs().exists().then(|| JobFiles::open(root).ok()?.read(ask.order).ok()?).flatten();
    let state = match &file {
        Some(file) if file.summary.is_some() => ExecState::Ended,
        Some(_) => ExecState::Running,
        None if owners.record().and_then(|record| record.job(ask.order)).is_some() => ExecState::Queued,
        None => ExecState::Unknown,
    };
    ExecProgress { state, output: file.unwrap_or_default().output }
}
