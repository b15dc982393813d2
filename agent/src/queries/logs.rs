//! `logs`: lines from a unit's journal or a container's log. The position carries all the state needed to continue.

mod container;
mod journal;
mod page;
#[cfg(test)]
mod tests;

use lucia_daemon::failure::Failure;
use lucia_proto::node::logs::{LogPage, LogSource, Logs};

use crate::host::root::Root;
use crate::systemd::Runner;

pub(crate) async fn read_page(query: &Logs, root: &Root, runner: &impl Runner) -> Result<LogPage, Failure> {
    match &query.source {
        LogSource::Unit(unit) => {
            journal::build_page(query, &runner.read_output_head(&journal::journalctl_program(unit, query)).await?)
        }
        LogSource::Container(name) => container::read_page(query, root, name).await,
    }
}
