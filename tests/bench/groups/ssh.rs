//! `uptime` through luciactl, beside ssh and parallel-ssh: from the owner's computer to the same container nodes.
//!
//! No tool asks for a passphrase, and none has a connection open beforehand.

use std::path::Path;
use std::time::Duration;

use lucia_qualification::node::unpacked_tools;
use lucia_qualification::quickstart::Quickstart;
use lucia_tests::sim::Failure;

use super::ContainerFleet;
use crate::cost;
use crate::figures::{Figures, Goal, percentiles};
use crate::size::Size;

const SERVERS: u32 = 20;
const ROUNDS: u32 = 21;

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    cost::unpin()?;
    if !unpacked_tools().join("usr/bin/parallel-ssh").exists() {
        figures.skip("the comparison with ssh", "parallel-ssh is missing; run `make setup`");
        return Ok(());
    }
    let servers = u8::try_from(size.count(SERVERS))?;
    let Some(ContainerFleet { fleet, .. }) = &ContainerFleet::start_with_servers(bin, figures, "ssh", servers)? else {
        return Ok(());
    };
    set_up_ssh(fleet)?;
    // This unlocks the key, and waits until every node accepts orders.
    fleet.sign("luciactl exec --all -c true")?.finish()?;
    for (nodes, choice, tool, command, goal) in [
        (1, "web-1", "ssh", "ssh root@web-1 uptime", 0.6),
        (servers, "--all", "parallel-ssh", "parallel-ssh -i -l root -h hosts uptime", 0.5),
    ] {
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..size.count(ROUNDS) {
            ours.push(time_uptime(fleet, &format!("luciactl --json exec {choice} --yes -c uptime"), nodes)?);
            theirs.push(time_uptime(fleet, command, nodes)?);
        }
        let ([ours, _], [theirs, _]) = (percentiles(ours), percentiles(theirs));
        let name = format!("`uptime` on {nodes} of {servers} nodes, as a share of {tool}'s time");
        figures.add(&name, ours / theirs, "", Goal::AtMost(goal));
        figures.note(&format!("medians: luciactl {ours:.0} ms, {tool} {theirs:.0} ms"));
    }
    Ok(())
}

fn as_alice(fleet: &Quickstart, line: &str) -> Result<String, Failure> {
    Ok(fleet.laptop.shell(&format!("runuser --login alice -c 'set -e; {line}' </dev/null"))?)
}

fn set_up_ssh(fleet: &Quickstart) -> Result<(), Failure> {
    fleet.laptop.copy_tools("usr/bin/python3* usr/lib/python3* usr/lib/*-linux-gnu usr/bin/parallel-ssh")?;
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

/// Fails unless that many nodes have answered.
fn time_uptime(fleet: &Quickstart, command: &str, nodes: u8) -> Result<Duration, Failure> {
    // The pause lets the nodes finish what the last command left.
    let timed = format!("sleep 1; start=$(date +%s%6N); {command} >out; echo $(($(date +%s%6N) - start)); cat out");
    let output = as_alice(fleet, &timed)?;
    let micros = output.lines().next().filter(|_| output.matches("load average").count() == usize::from(nodes));
    Ok(Duration::from_micros(micros.ok_or_else(|| format!("{command} printed: {output}"))?.parse()?))
}
