//! `exec-status`: the state of a script and its output so far, or a chunk of its whole output.

use lucia_daemon::failure::Failure;
use lucia_proto::base::bytes::Base64;
use lucia_proto::node::output::JobOutput;
use lucia_proto::node::queries::{ExecProgress, ExecState, ExecStatus};

use crate::host::root::Root;
use crate::orders::inbox::OrderInbox;
use crate::orders::job::files::JobFiles;
use crate::orders::job::whole_output::read_chunk;

pub(super) fn read_progress(query: &ExecStatus, root: &Root, inbox: &OrderInbox) -> Result<ExecProgress, Failure> {
    if let Some(offset) = query.offset {
        let chunk = read_chunk(root, query.order, offset).map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => {
                Failure::new("the output is not stored: it was over 16 MiB, the disk was full, or it has expired")
            }
            _ => error.into(),
        })?;
        return Ok(ExecProgress {
            state: ExecState::Ended,
            output: JobOutput::default(),
            chunk: Some(Base64::truncated(&chunk)),
        });
    }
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
    Ok(ExecProgress { state, output: file.unwrap_or_default().output, chunk: None })
}
