//! `luciactl cp` beside Ansible's `copy` and scp: from the owner's computer to the same container nodes.

use std::path::Path;
use std::time::Duration;

use lucia_qualification::node::{Node, unpacked_tools};
use lucia_qualification::quickstart::Quickstart;
use lucia_tests::sim::Failure;

use super::ContainerFleet;
use super::ssh::{as_alice, set_up_ssh};
use crate::cost;
use crate::figures::{Figures, Goal};
use crate::size::Size;

const SERVERS: u32 = 20;
const MEGABYTES: u32 = 200;
const ANSIBLE: &str = r#"LC_ALL=C.UTF-8 ansible all -i hosts -u root -m copy -a "src=small dest=/srv/small""#;
const OURS: &str = "luciactl cp large web-1:/srv/large --yes; luciactl cp web-1:/srv/large back --yes";
const SCP: &str = "scp large root@web-1:/srv/large; scp root@web-1:/srv/large back";

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    cost::unpin()?;
    if !unpacked_tools().join("usr/bin/ansible").exists() {
        figures.skip("the comparison with Ansible and scp", "Ansible is missing; run `make setup`");
        return Ok(());
    }
    let servers = u8::try_from(size.count(SERVERS))?;
    let Some(ContainerFleet { fleet, .. }) = &ContainerFleet::start_with_servers(bin, figures, "copies", servers)?
    else {
        return Ok(());
    };
    set_up_ssh(fleet)?;
    for server in fleet.servers.values() {
        server.copy_tools("usr/bin/python3* usr/lib/python3* usr/lib/*-linux-gnu")?;
    }
    // This unlocks the key, and waits until every node accepts orders.
    fleet.sign("luciactl exec --all -c true")?.finish()?;
    let time_small = |command| {
        let time = mean_time(fleet, "head -c 15000 /dev/urandom >small", command, size.count(5))?;
        let sent = as_alice(fleet, "sha256sum <small")?;
        for server in fleet.servers.values() {
            if server.shell("sha256sum </srv/small")?.trim() != sent.trim() {
                return Err(Failure::from(format!("{command} has not reached every node")));
            }
        }
        Ok(time)
    };
    let (ours, theirs) = (time_small("luciactl cp small --all /srv/small --yes")?, time_small(ANSIBLE)?);
    let name = format!("one small file to {servers} nodes, as a share of the time of Ansible's `copy`");
    figures.add(&name, ours.div_duration_f64(theirs), "", Goal::AtMost(0.25));
    figures.note(&format!("means: luciactl {ours:.2?}, Ansible {theirs:.2?}"));

    let (megabytes, server) = (size.count(MEGABYTES), &fleet.servers["web-1"]);
    let prepare =
        |size: &str| format!("test ! -e back || cmp large back; rm -f back; head -c {size} /dev/urandom >large");
    let (small, large) = (prepare("1000"), prepare(&format!("{megabytes}MB")));
    // First, because the controller's peak never falls.
    let programs = [
        ("luciactl", &fleet.laptop, "^luciactl cp"),
        ("the controller", &fleet.site, "^[^ ]*lucia-controller run"),
        ("the agent's job", server, "^[^ ]*lucia-node-agent job"),
    ];
    let peaks = |prepare: &str| {
        programs.iter().try_for_each(|(_, node, pattern)| watch_memory(node, pattern))?;
        mean_time(fleet, prepare, OURS, 2)?;
        programs.iter().map(|(_, node, _)| peak_megabytes(node)).collect::<Result<Vec<_>, Failure>>()
    };
    for (((program, ..), before), after) in programs.iter().zip(peaks(&small)?).zip(peaks(&large)?) {
        figures.add(
            &format!("more memory in {program} for {megabytes} MB than for 1 kB"),
            after - before,
            "MB",
            Goal::AtMost(32.0),
        );
    }
    let (ours, theirs) = (mean_time(fleet, &large, OURS, 3)?, mean_time(fleet, &large, SCP, 3)?);
    let name = format!("{megabytes} MB to one node and back, as a share of the time of scp");
    figures.add(&name, ours.div_duration_f64(theirs), "", Goal::AtMost(1.5));
    figures.note(&format!("means: luciactl {ours:.2?}, scp {theirs:.2?}"));
    Ok(())
}

/// Returns the mean time of `command`, after one run that is not timed. `prepare` gives each run new contents.
fn mean_time(fleet: &Quickstart, prepare: &str, command: &str, runs: u32) -> Result<Duration, Failure> {
    let timed = format!(
        "total=0; for i in $(seq 0 {runs}); do {prepare}; start=$(date +%s%6N); {{ {command}; }} >out 2>&1
        test $i = 0 || total=$((total + $(date +%s%6N) - start)); done; echo $total"
    );
    Ok(Duration::from_micros(as_alice(fleet, &timed)?.trim().parse()?) / runs)
}

/// Starts to note the peak memory of the processes whose command line matches.
fn watch_memory(node: &Node, pattern: &str) -> Result<(), Failure> {
    let watch = format!(
        r#"while sleep 0.005; do for pid in $(pgrep -f "{pattern}"); do grep -s VmHWM /proc/$pid/status; done; done >/run/peaks"#
    );
    node.shell(&format!("echo '{watch}' >/run/watch; systemd-run -u watch --collect timeout 600 sh /run/watch"))?;
    Ok(())
}

fn peak_megabytes(node: &Node) -> Result<f64, Failure> {
    let kibibytes = node.shell("systemctl stop watch; awk '{print $2}' /run/peaks | sort -n | tail -n 1")?;
    Ok(kibibytes.trim().parse::<f64>()? * 1024.0 / 1e6)
}
