//! The groups of figures, one file each.

mod agent;
mod backup;
mod checks;
mod connector;
mod contact;
mod copy;
mod ctl;
mod downloads;
mod failover;
mod fanout;
mod flood;
mod installed;
mod page;
mod provisioning;
mod register;
mod rollback;
mod rules;
mod scale;
mod schedules;
mod ssh;
mod stacks;
mod started;
mod strangers;
mod tokens;
mod updates;
mod waiting;

use std::path::Path;

use lucia_qualification::packages::{self, Suite};
use lucia_qualification::quickstart::{Lab, PASSPHRASE, Quickstart};
use lucia_tests::programs::Scratch;
use lucia_tests::sim::Failure;

use crate::cost;
use crate::figures::Figures;
use crate::size::Size;

pub(crate) struct Group {
    pub(crate) name: &'static str,
    /// If not, it runs only when `ONLY` names it.
    #[allow(dead_code, reason = "the test of the benchmark runs every group")]
    pub(crate) is_default: bool,
    measure: fn(bin: &Path, Size, &mut Figures) -> Result<(), Failure>,
}

pub(crate) const GROUPS: [Group; 26] = [
    Group { name: "ssh", is_default: true, measure: ssh::measure },
    Group { name: "copy", is_default: true, measure: copy::measure },
    Group { name: "rules", is_default: true, measure: rules::measure },
    Group { name: "fanout", is_default: true, measure: fanout::measure },
    Group { name: "ctl", is_default: true, measure: ctl::measure },
    Group { name: "page", is_default: true, measure: page::measure },
    Group { name: "updates", is_default: true, measure: updates::measure },
    Group { name: "installed", is_default: true, measure: installed::measure },
    Group { name: "scale", is_default: true, measure: scale::measure },
    Group { name: "register", is_default: true, measure: register::measure },
    Group { name: "agent", is_default: true, measure: agent::measure },
    Group { name: "stacks", is_default: true, measure: stacks::measure },
    Group { name: "checks", is_default: true, measure: checks::measure },
    Group { name: "tokens", is_default: true, measure: tokens::measure },
    Group { name: "schedules", is_default: true, measure: schedules::measure },
    Group { name: "backup", is_default: false, measure: backup::measure },
    Group { name: "failover", is_default: false, measure: failover::measure },
    Group { name: "rollback", is_default: false, measure: rollback::measure },
    Group { name: "started", is_default: false, measure: started::measure },
    Group { name: "waiting", is_default: false, measure: waiting::measure },
    Group { name: "downloads", is_default: false, measure: downloads::measure },
    Group { name: "flood", is_default: false, measure: flood::measure },
    Group { name: "strangers", is_default: false, measure: strangers::measure },
    Group { name: "connector", is_default: false, measure: connector::measure },
    Group { name: "contact", is_default: false, measure: contact::measure },
    Group { name: "provisioning", is_default: false, measure: provisioning::measure },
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

/// Runs luciactl in the home of the fleet's owner.
fn as_owner(fleet: &Quickstart, arguments: &str) -> Result<(), Failure> {
    let script = format!(
        "cd; umask 077; echo {PASSPHRASE} >passphrase; timeout 600 luciactl --passphrase-file passphrase {arguments}"
    );
    let output = fleet.laptop.exec(&["runuser", "-u", "alice", "--", "sh", "-ec", &script])?;
    if output.status.success() { Ok(()) } else { Err(format!("luciactl {arguments} failed: {output:?}").into()) }
}
