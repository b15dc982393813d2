//! The groups of figures, one file each.

mod agent;
mod backup;
mod connector;
mod contact;
mod controller;
mod ctl;
mod downloads;
mod failover;
mod fanout;
mod flood;
mod page;
mod provisioning;
mod register;
mod rollback;
mod scale;
mod ssh;
mod stacks;
mod started;
mod strangers;
mod tokens;
mod updates;
mod waiting;
mod worker;

use std::path::Path;

use lucia_qualification::packages::{self, Suite};
use lucia_qualification::quickstart::{Lab, Quickstart};
use lucia_tests::programs::Scratch;
use lucia_tests::sim::Failure;

use crate::cost;
use crate::figures::Figures;
use crate::size::Size;

pub(crate) struct Group {
    pub(crate) name: &'static str,
    measure: fn(bin: &Path, Size, &mut Figures) -> Result<(), Failure>,
}

pub(crate) const GROUPS: [Group; 23] = [
    Group { name: "worker", measure: worker::measure },
    Group { name: "controller", measure: controller::measure },
    Group { name: "ctl", measure: ctl::measure },
    Group { name: "page", measure: page::measure },
    Group { name: "updates", measure: updates::measure },
    Group { name: "scale", measure: scale::measure },
    Group { name: "register", measure: register::measure },
    Group { name: "flood", measure: flood::measure },
    Group { name: "strangers", measure: strangers::measure },
    Group { name: "waiting", measure: waiting::measure },
    Group { name: "fanout", measure: fanout::measure },
    Group { name: "downloads", measure: downloads::measure },
    Group { name: "connector", measure: connector::measure },
    Group { name: "started", measure: started::measure },
    Group { name: "ssh", measure: ssh::measure },
    Group { name: "agent", measure: agent::measure },
    Group { name: "rollback", measure: rollback::measure },
    Group { name: "stacks", measure: stacks::measure },
    Group { name: "tokens", measure: tokens::measure },
    Group { name: "contact", measure: contact::measure },
    Group { name: "provisioning", measure: provisioning::measure },
    Group { name: "failover", measure: failover::measure },
    Group { name: "backup", measure: backup::measure },
];

impl Group {
    /// Measures the programs in `bin`.
    pub(crate) fn run(&self, bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
        // This thread shares CPU 0 with the program under test; the load runs on CPU 1.
        cost::pin(0)?;
        cost::raise_file_limit()?;
        figures.group = self.name;
        (self.measure)(bin, size, figures).map_err(|err| format!("group {}: {err}", self.name).into())
    }
}

/// The README's fleet on container nodes, with packages of the measured programs. Its fields are dropped in this order.
struct ContainerFleet {
    fleet: Quickstart,
    lab: Lab,
    _scratch: Scratch,
}

impl ContainerFleet {
    /// Returns `None` if this machine cannot run one, and records `what` as skipped.
    fn start(bin: &Path, figures: &mut Figures, what: &str) -> Result<Option<Self>, Failure> {
        Self::start_with_servers(bin, figures, what, 1)
    }

    fn start_with_servers(bin: &Path, figures: &mut Figures, what: &str, servers: u8) -> Result<Option<Self>, Failure> {
        if let Err(missing) = packages::check_prerequisites(bin) {
            figures.skip(what, missing);
            return Ok(None);
        }
        let scratch = Scratch::new(&format!("bench-{}", figures.group))?;
        let lab = Lab::new(&bin.join("lucia-qualification"), scratch.path(), &packages::repository(bin)?)?;
        Ok(Some(Self { fleet: Quickstart::run(&lab, Suite::Trixie, servers, None)?, lab, _scratch: scratch }))
    }
}
