//! The steps. They cover only what container nodes cannot: firmware, a boot loader, a kernel, disks and a TPM.

mod copies;
mod first_contact;
mod install;
mod machine_faults;
mod power;
mod shares;
mod tpm;

use std::io;

use super::rig::Rig;
use crate::packages::Suite::{self, Bookworm, Trixie};

type StepBody = fn(&Rig<'_>) -> io::Result<()>;

#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    pub(super) name: &'static str,
    /// The disk that it leaves in the fixture.
    pub(super) installs: Option<Suite>,
    /// The disk that it needs there.
    pub(super) starts_from: Option<Suite>,
    pub(super) run: StepBody,
}

/// The longest come first, so that parallel steps end together.
pub(super) const STEPS: [Step; 13] = [
    installing("live", Trixie, install::live_system_installs_only_the_approved_disk),
    installing("live-12", Bookworm, install::live_system_installs_debian_12_for_bios),
    Step { name: "installer", installs: None, starts_from: None, run: install::debian_installer_gives_an_online_node },
    starting_from("power", Bookworm, power::node_survives_twenty_resets),
    starting_from("tpm-13", Trixie, |rig| tpm::sealed_key_stays_with_its_machine(rig, Trixie)),
    starting_from("tpm-12", Bookworm, |rig| tpm::sealed_key_stays_with_its_machine(rig, Bookworm)),
    starting_from("snapshot", Bookworm, copies::restored_disk_freezes_and_a_pause_does_not),
    starting_from("shares", Trixie, shares::services_wait_for_their_shares),
    starting_from("first-contact", Bookworm, first_contact::machine_is_pinned_and_approved_from_its_console),
    starting_from("reboot", Bookworm, machine_faults::restart_boots_the_new_kernel),
    starting_from("disk", Bookworm, machine_faults::node_recovers_from_disk_faults),
    starting_from("clock", Bookworm, machine_faults::node_recovers_from_a_wrong_clock),
    starting_from("clone", Bookworm, copies::clone_freezes_and_becomes_a_second_node),
];

const fn installing(name: &'static str, suite: Suite, run: StepBody) -> Step {
    Step { name, installs: Some(suite), starts_from: None, run }
}

const fn starting_from(name: &'static str, suite: Suite, run: StepBody) -> Step {
    Step { name, installs: None, starts_from: Some(suite), run }
}
