//! First contact at a real boot, with a CD-ROM and a serial console.

use std::io;

use crate::first_contact::{CA_LINE, Orchestrator};
use crate::packages::Suite;
use crate::qemu::check::{ensure, ensure_contains};
use crate::qemu::guest::{Guest, Hardware};
use crate::qemu::rig::Rig;

const MAKE_VOLUME: &str = r#"jq -n --rawfile root root.crt --slurpfile bundle bundle.json '{fleet_root_cert: $root, fleet_bundle: $bundle[0],
  controller_address: "controller.example.org:8443", controller_ca_cert: $root, network: {hostname: "edge-1"}}' >user-data
touch meta-data; genisoimage -quiet -V cidata -J -r -o seed.iso user-data meta-data"#;

pub(super) fn machine_is_pinned_and_approved_from_its_console(rig: &Rig<'_>) -> io::Result<()> {
    rig.fleet.site.shell("lucia-enrollment-worker orchestrator-ca && lucia-enrollment-worker setup --registration")?;
    let (orchestrator, hardware) = (Orchestrator::new(&rig.lab, &rig.fleet, &rig.dir)?, Hardware::new("node", 1));
    orchestrator.run(MAKE_VOLUME)?;
    let mut image = rig.boot_installed(Suite::Bookworm, &hardware)?;
    image.run("apt-get -qq update; apt-get -qq -o DPkg::Lock::Timeout=600 install genisoimage mtools")?;
    rig.install_package(&mut image, "lucia-node-agent")?;
    rig.install_package(&mut image, "lucia-node-contact")?;
    image.shut_down()?;

    let cd_rom = ["-drive", "if=none,id=seed,media=cdrom,file=seed.iso", "-device", "ide-cd,drive=seed"];
    let mut guest = Guest::power_on(rig.host(), &hardware.with_arguments(&cd_rom))?;
    let (ca, address) = (guest.read_digest_after(CA_LINE)?, hardware.address(rig.lab.network()));
    rig.wait_for("the CA to be pinned", || orchestrator.run(&format!("pin {address} {ca}")))?;
    let forged = orchestrator.run(&format!("pin {address} {}", "0".repeat(64)));
    ensure(forged.is_err_and(|error| error.to_string().contains("not the node")), "a forged console was accepted")?;
    rig.log(format_args!("pinned {ca}"));

    rig.approve(&ca, "--hostname edge-1")?;
    guest.log_in()?;
    rig.wait_until_online(&mut guest, "edge-1")?;
    guest.run("sync")?;
    guest.qmp("system_reset", &serde_json::json!({}))?;
    guest.read_console_until("Linux version")?;
    ensure(guest.read_digest_after(CA_LINE)? == ca, "the CA changed at a reboot")?;
    guest.log_in()?;
    ensure_contains(&guest.run("hostname; findmnt /dev/sr0 || echo unmounted")?, "edge-1\nunmounted")
}
