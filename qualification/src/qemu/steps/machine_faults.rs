//! A new kernel, a wrong clock, and a failing disk.

use std::io;
use std::time::Duration;

use crate::demo::timeline::now;
use crate::packages::Suite;
use crate::qemu::check::{ensure, wait_until};
use crate::qemu::guest::Guest;
use crate::qemu::rig::{NODE, Rig};

const HASH_IDENTITY: &str = "cd /var/lib/lucia/agent; sha256sum node.key certificate.pem installed.json";
const FILL_DISK: &str = "sync; for size in 1G 64M 4M 256K 4K; do for _ in $(seq 64); do fallocate -l $size /fill/$SRANDOM || break; done; done";
const CLOCK_RECOVERY_LIMIT: Duration = Duration::from_secs(120);

pub(super) fn restart_boots_the_new_kernel(rig: &Rig<'_>) -> io::Result<()> {
    let mut guest = rig.new_node(Suite::Bookworm)?;
    let old_kernel = guest.run("uname -r")?;
    // Backports always have a newer kernel, even right after a point release.
    guest.run(
        "echo 'deb http://mirror.example.org/debian bookworm-backports main' >/etc/apt/sources.list.d/backports.list
        apt='apt-get -qq -o DPkg::Lock::Timeout=600'
        for try in 1 2 3 4 5; do $apt update && break; sleep 20; done
        DEBIAN_FRONTEND=noninteractive $apt install --no-install-recommends -t bookworm-backports linux-image-amd64",
    )?;
    let wait_for_flag = |expected: bool| {
        rig.wait_for(&format!("\"reboot needed\" to be {expected}"), || {
            let shown = rig.node(NODE)?.updates.map(|updates| updates.restart_required);
            ensure(shown == Some(expected), format_args!("it is {shown:?}"))
        })
    };
    rig.as_owner(&format!("luciactl updates check {NODE}"))?;
    wait_for_flag(true)?;
    rig.log("a new kernel is installed, and a reboot is needed");

    let end = rig.json_field(&format!("reboot {NODE} --yes"), "/nodes/0/summary/end")?;
    ensure(end == "done", format_args!("the job ended as {end}"))?;
    guest.log_in()?;
    let new_kernel = guest.run("uname -r")?;
    ensure(new_kernel != old_kernel, "the old kernel still runs")?;
    wait_for_flag(false)?;
    rig.log(format_args!("restarted from {old_kernel} into {new_kernel}"));
    Ok(())
}

pub(super) fn node_recovers_from_a_wrong_clock(rig: &Rig<'_>) -> io::Result<()> {
    let mut guest = rig.new_node(Suite::Bookworm)?;
    let (hardware, identity) = (guest.hardware.clone(), guest.run(HASH_IDENTITY)?);
    for date in ["1970-01-02", "+10 years"] {
        let date = rig.fleet.site.shell(&format!("date -I -d '{date}'"))?;
        guest.shut_down()?;
        guest = Guest::boot(rig.host(), &hardware.with_arguments(&["-rtc", &format!("base={}", date.trim())]))?;
        // systemd moves a clock forward to the day when it was built, so the first date needs help.
        let at_boot =
            guest.run(&format!("date -I; date -s {} >/dev/null; systemctl restart lucia-node-agent", date.trim()))?;
        rig.log(format_args!("booted with the hardware clock at {} and the system's at {at_boot}", date.trim()));
        rig.wait_for_diagnosis(&mut guest, "Clock skew")?;
        ensure(guest.run(HASH_IDENTITY)? == identity, "the node's identity has changed")?;

        guest.run(&format!("date -s @{}", rig.fleet.site.shell("date +%s")?.trim()))?;
        let fixed = now();
        wait_until("the node to be healthy", CLOCK_RECOVERY_LIMIT, || guest.run("lucia-node-agent why"))?;
        rig.wait_until_online(&mut guest, NODE)?;
        ensure(fixed.elapsed() < CLOCK_RECOVERY_LIMIT, "the node took more than two minutes to return")?;
        rig.log(format_args!("online {:.0?} after the clock was set", fixed.elapsed()));
    }
    Ok(())
}

pub(super) fn node_recovers_from_disk_faults(rig: &Rig<'_>) -> io::Result<()> {
    let mut guest = rig.new_node(Suite::Bookworm)?;
    let (hardware, identity) = (guest.hardware.clone(), guest.run(HASH_IDENTITY)?);
    let check_recovery = |guest: &mut Guest<'_>| {
        rig.wait_until_healthy(guest)?;
        rig.wait_until_online(guest, NODE)?;
        ensure(guest.run(HASH_IDENTITY)? == identity, "the node's identity has changed")?;
        rig.run_script(NODE)
    };
    // The agent also has to get through a start under each fault.
    let restart_agent = "systemctl restart lucia-node-agent || true";

    guest.run(&format!("mkdir /fill; {FILL_DISK}; {restart_agent}; sleep 5; {FILL_DISK}"))?;
    rig.wait_for_diagnosis(&mut guest, "is full")?;
    guest.run("rm -r /fill; sync")?;
    check_recovery(&mut guest)?;

    guest.run("echo u >/proc/sysrq-trigger")?;
    rig.wait_for_diagnosis(&mut guest, "is read-only")?;
    guest.run(restart_agent)?;
    guest.reset()?;
    check_recovery(&mut guest)?;

    guest.fail_disk()?;
    // ext4 soon refuses all writes, with another error, so ask both before and after that.
    rig.wait_for_diagnosis(&mut guest, "I/O errors")?;
    guest.run(&format!("touch /var/tmp/lost || true; sync || true; {restart_agent}"))?;
    rig.wait_for_diagnosis(&mut guest, "I/O errors")?;
    drop(guest);
    check_recovery(&mut Guest::boot(rig.host(), &hardware)?)
}
