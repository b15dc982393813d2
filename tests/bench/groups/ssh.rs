//! Scripts through luciactl, beside ssh, parallel-ssh and Ansible: from the owner's computer to the same container nodes.
//!
//! Each command runs several times in a row, with no pause. No tool asks for a passphrase.

use std::path::Path;
use std::time::Duration;

use lucia_qualification::node::unpacked_tools;
use lucia_qualification::quickstart::Quickstart;
use lucia_tests::sim::Failure;

use super::ContainerFleet;
use crate::cost;
use crate::figures::{Figures, Goal};
use crate::size::Size;

const SERVERS: u32 = 20;
const ROUND_TRIP: Duration = Duration::from_millis(50);
const SSH: &str = "ssh root@web-1 uptime";
const PSSH: &str = "parallel-ssh -i -l root -h hosts";
const PLAYBOOK: &str =
    r#"[{"hosts": "all", "serial": 1, "gather_facts": false, "remote_user": "root", "tasks": [{"raw": "uptime"}]}]"#;

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    cost::unpin()?;
    if !unpacked_tools().join("usr/bin/parallel-ssh").exists() {
        figures.skip("the comparison with ssh", "parallel-ssh is missing; run `make setup`");
        return Ok(());
    }
    let servers = u8::try_from(size.count(SERVERS))?;
    let Some(ContainerFleet { fleet, lab, .. }) = &ContainerFleet::start_with_servers(bin, figures, "ssh", servers)?
    else {
        return Ok(());
    };
    set_up_ssh(fleet)?;
    // This unlocks the key, and waits until every node accepts orders.
    fleet.sign("luciactl exec --all -c true")?.finish()?;
    let reusing = format!("{PSSH} -O ControlMaster=auto -O ControlPath=run/%C -O ControlPersist=60 uptime");
    // `raw` is Ansible's quickest way, and needs no Python on the node.
    let playbook = "LC_ALL=C.UTF-8 ansible-playbook -v -i hosts serial.json";
    let mut compare = |(nodes, choice, condition): (u8, &str, &str), tool: &str, command: &str, runs, goal| {
        let ours =
            time_uptime(fleet, &format!("luciactl --json exec {choice} --yes -c uptime"), nodes, size.count(runs))?;
        let theirs = time_uptime(fleet, command, nodes, size.count(runs))?;
        let name = format!("`uptime` on {nodes} of {servers} nodes{condition}, as a share of the time of {tool}");
        figures.add(&name, ours.div_duration_f64(theirs), "", Goal::AtMost(goal));
        figures.note(&format!("means: luciactl {ours:.2?}, {tool} {theirs:.2?}"));
        Ok::<(), Failure>(())
    };
    compare((1, "web-1", ""), "ssh", SSH, 50, 0.33)?;
    compare((servers, "--all", ""), "parallel-ssh", &format!("{PSSH} uptime"), 15, 0.3)?;
    compare((servers, "--all", ""), "parallel-ssh with open connections", &reusing, 15, 2.0)?;
    compare((servers, "--all --then 1", ", one at a time"), "Ansible with `serial: 1`", playbook, 3, 0.5)?;

    let relays = lab.network().delay_every_link(ROUND_TRIP)?;
    let delayed = fleet
        .laptop
        .shell("ping -q -w 20 -c 3 web-1")
        .map_err(Failure::from)
        .and_then(|_| compare((1, "web-1", " with round trips of 50 ms"), "ssh", SSH, 15, 0.5));
    for mut relay in relays {
        relay.kill().and_then(|()| relay.wait())?;
    }
    delayed
}

pub(super) fn as_alice(fleet: &Quickstart, line: &str) -> Result<String, Failure> {
    Ok(fleet.laptop.shell(&format!("runuser --login alice -c 'set -e; {line}' </dev/null"))?)
}

pub(super) fn set_up_ssh(fleet: &Quickstart) -> Result<(), Failure> {
    fleet
        .laptop
        .copy_tools("usr/bin/python3* usr/lib/python3* usr/lib/*-linux-gnu usr/bin/parallel-ssh usr/bin/ansible*")?;
    fleet.laptop.shell(&format!("echo '{PLAYBOOK}' >/home/alice/serial.json"))?;
    let key = as_alice(
        fleet,
        r#"mkdir -m 700 run .ssh; echo export XDG_RUNTIME_DIR=$HOME/run >>.profile
        ssh-keygen -q -t ed25519 -N "" -f .ssh/id_ed25519; cat .ssh/id_ed25519.pub"#,
    )?;
    for (name, server) in &fleet.servers {
        server.shell(&format!("mkdir -p /root/.ssh; echo '{key}' >/root/.ssh/authorized_keys; systemctl start ssh"))?;
        let address = server.shell("hostname -I | cut -d ' ' -f 1")?;
        fleet.laptop.shell(&format!("echo {} {name} >>/etc/hosts", address.trim()))?;
        as_alice(fleet, &format!("echo {name} >>hosts; ssh -o StrictHostKeyChecking=accept-new root@{name} true"))?;
    }
    Ok(())
}

/// Returns the mean time of a run, after one that is not timed. Fails unless that many nodes have answered each.
fn time_uptime(fleet: &Quickstart, command: &str, nodes: u8, runs: u32) -> Result<Duration, Failure> {
    let timed = format!(
        "{command} >out 2>&1; start=$(date +%s%6N); for i in $(seq {runs}); do {command}; done >out 2>notes
        echo $(($(date +%s%6N) - start)); sed s/stdout_lines.*// out | grep -o \"load average\" | wc -l"
    );
    let output = as_alice(fleet, &timed)?;
    let micros = output.strip_suffix('\n').unwrap_or(&output).strip_suffix(&format!("\n{}", u32::from(nodes) * runs));
    Ok(Duration::from_micros(micros.ok_or_else(|| format!("{command} printed: {output}"))?.parse()?) / runs)
}
