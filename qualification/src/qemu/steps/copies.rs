//! Copies of a node's disk, and a pause.

use std::io;
use std::time::Duration;

use lucia_proto::base::limits::HEARTBEAT_INTERVAL;
use lucia_proto::node::liveness::Liveness;
use serde_json::json;

use crate::demo::timeline::now;
use crate::packages::Suite;
use crate::qemu::check::{ensure, ensure_contains, pause, wait_until};
use crate::qemu::guest::{Guest, Hardware};
use crate::qemu::rig::{NODE, Rig, text_at};

const PAUSE: Duration = Duration::from_secs(600);

pub(super) fn clone_freezes_and_becomes_a_second_node(rig: &Rig<'_>) -> io::Result<()> {
    let original = rig.new_node(Suite::Bookworm)?;
    let (hardware, copy) = (original.hardware.clone(), Hardware::new("copy", 2));
    original.shut_down()?;
    rig.copy_disk(&hardware, &copy)?;
    let (mut original, mut copy) = (Guest::power_on(rig.host(), &hardware)?, Guest::power_on(rig.host(), &copy)?);
    for guest in [&mut original, &mut copy] {
        guest.log_in()?;
        rig.wait_for("the agent to start", || guest.run("systemctl is-active lucia-node-agent"))?;
    }
    let both_running = now();
    wait_until("the node to be frozen", 2 * HEARTBEAT_INTERVAL, || ensure(rig.node(NODE)?.node.frozen, "it is not"))?;
    rig.log(format_args!("frozen {:.0?} after both agents ran", both_running.elapsed()));

    rig.wait_for_diagnosis(&mut original, "frozen")?;
    let instance = text_at(&original.run_failing("lucia-node-agent status --json")?, "/startId")?;
    rig.as_owner(&format!("luciactl nodes clone keep {NODE} --start {instance} --yes"))?;
    become_second_node(rig, &mut copy, "")?;
    rig.wait_until_healthy(&mut original)?;
    rig.run_script("web-1,web-2")
}

/// Does what `why` advises on a copy.
pub(super) fn become_second_node(rig: &Rig<'_>, copy: &mut Guest<'_>, rekey_options: &str) -> io::Result<()> {
    copy.run(&format!(
        "systemctl stop lucia-node-agent; systemd-id128 new >/etc/machine-id; lucia-node-agent rekey --yes {rekey_options}"
    ))?;
    rig.join(copy, "web-2", "")
}

pub(super) fn restored_disk_freezes_and_a_pause_does_not(rig: &Rig<'_>) -> io::Result<()> {
    let mut guest = rig.new_node(Suite::Bookworm)?;
    let (hardware, snapshot) = (guest.hardware.clone(), Hardware::new("snapshot", 1));
    guest.qmp("stop", &json!({}))?;
    rig.log("paused");
    rig.copy_disk(&hardware, &snapshot)?;
    pause(PAUSE);
    ensure(rig.node(NODE)?.node.state != Liveness::Online, "the paused node is shown as online")?;
    guest.qmp("cont", &json!({}))?;
    rig.wait_until_online(&mut guest, NODE)?;
    // The node needs two more heartbeats to notice the pause and get a new worker time.
    rig.wait_for("the node to take an order", || rig.run_script(NODE))?;

    guest.reboot()?;
    rig.wait_until_online(&mut guest, NODE)?;
    drop(guest);
    rig.copy_disk(&snapshot, &hardware)?;
    let mut guest = Guest::boot(rig.host(), &hardware)?;
    ensure_contains(&rig.wait_for_diagnosis(&mut guest, "frozen")?, "restored")?;
    ensure(rig.node(NODE)?.node.frozen, "the controller does not show the node as frozen")?;
    ensure_contains(&rig.as_owner(&format!("luciactl why {NODE} || true"))?, "restored")
}
