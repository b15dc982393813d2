//! `logs`: lines from the journal or a container's log. The position carries all the state needed to continue.

mod container;
mod journal;
mod page;
#[cfg(test)]
mod tests;

use lucia_daemon::failure::Failure;
use lucia_proto::node::logs::{LogPage, LogSource, Logs};

use crate::host::root::Root;
use crate::systemd::Runner;
use crate::systemd::program::JournalFilter;

pub(crate) async fn read_page(query: &Logs, root: &Root, runner: &impl Runner) -> Result<LogPage, Failure> {
    let filter = match &query.source {
        LogSource::Journal => JournalFilter::All,
        LogSource::Kernel => JournalFilter::Kernel,
        LogSource::Unit(unit) => JournalFilter::Unit(runner.resolve_alias(unit).await.unwrap_or_else(|| unit.clone())),
        LogSource::Container(_) if query.priority.is_some() => {
            return Err(Failure::new("a container's log has no priorities; read it without one"));
        }
        LogSource::Container(name) => return container::read_page(query, root, name).await,
    };
    if query.grep.is_some() && query.position.is_none() {
        return journal::search(filter, query, runner).await;
    }
    journal::build_page(query, &runner.read_output_head(&journal::journalctl_program(filter, query)).await?)
}
