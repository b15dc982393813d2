//! `logs`: lines of a unit's journal or of a container's log. All that is needed to go on travels in the position.

mod container;
mod journal;
mod page;
#[cfg(test)]
mod tests;

use lucia_proto::node::logs::{LogPage, LogSource, Logs};

use crate::host::failed::Failed;
use crate::host::root::Root;
use crate::units::Runner;

pub(super) async fn read(ask: &Logs, root: &Root, runner: &impl Runner) -> Result<LogPage, Failed> {
    match &ask.source {
        LogSource::Unit(unit) => journal::page(ask, &runner.head(&journal::program(unit, ask)).await?),
        LogSource::Container(name) => container::read(ask, root, name).await,
    }
}
