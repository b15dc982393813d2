//! How long an update of the agent and its rollback take, on container nodes with packages of the measured programs.

use std::path::Path;
use std::time::Duration;

use lucia_qualification::node::Node;
use lucia_qualification::quickstart::SAMPLE_RELEASES;
use lucia_qualification::terminal::Terminal;
use lucia_qualification::wait::wait_every;
use lucia_tests::sim::Failure;
use tokio::time::Instant;

use super::ContainerFleet;
use crate::figures::{Figures, Goal};
use crate::size::Size;

/// Release builds have no test faults, so the crashing agent is a script that passes the check.
const RELEASES: &str = r#"version=$(luciactl --version | cut -d' ' -f2)
    for name in good silent; do release /tmp/$name $version $name; done
    unpack /tmp/crashing; cd /tmp/crashing; id=$(grep -o '[0-9a-f]\{64\}' release.json)
    printf '#!/bin/sh\ntest "$1" = release && echo %s\n' $version >lucia-node-agent
    sed -i "s/$id/$(printf 'lucia-node-agent\0%.64s\n' "$(sha256sum lucia-node-agent)" | sha256sum | cut -c-64)/" release.json
    archive /tmp/crashing"#;
const ON_TRIAL: &str = "test -L /usr/lib/lucia/watcher";

fn run(node: &Node, script: &str) -> Result<String, Failure> {
    Ok(Terminal::open(node, "root", script)?.finish()?)
}

/// Returns the seconds until `condition` holds on the node.
fn seconds_until(node: &Node, condition: &str) -> Result<f64, Failure> {
    let (began, holds) = (Instant::now(), || node.exec(&["sh", "-c", condition]).ok()?.status.success().then_some(()));
    wait_every(Duration::from_millis(200), Duration::from_secs(15 * 60), holds).ok_or(condition)?;
    Ok(began.elapsed().as_secs_f64())
}

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let Some(ContainerFleet { fleet, .. }) = &ContainerFleet::start(bin, figures, "an update on a node")? else {
        return Ok(());
    };
    let server = fleet.servers.get("web-1").ok_or("no server")?;
    run(&fleet.laptop, &format!("{SAMPLE_RELEASES}{RELEASES}"))?;
    if size == Size::Tiny {
        run(server, &format!("{SAMPLE_RELEASES}shorten_trials"))?;
    }
    let sign = |name| fleet.sign(&format!("luciactl agents update /tmp/{name} web-1 --no-wait"));

    let signed = sign("good")?;
    let mut seconds = seconds_until(server, r#"grep '"heartbeats":[1-9]' /run/lucia/agent/trial.json"#)?;
    figures.add("signature to the new agent's first heartbeat", seconds, "s", Goal::AtMost(20.0));
    signed.finish()?;
    let mut stale = 0.0;
    while server.exec(&["sh", "-c", ON_TRIAL])?.status.success() && seconds < 15.0 * 60.0 {
        stale += f64::from(u8::from(!run(&fleet.site, "luciactl nodes")?.contains("Online")));
        seconds += seconds_until(server, "sleep 1")?;
    }
    figures.add("seconds of that update in which the node was not online", stale, "", Goal::AtMost(0.0));
    seconds_until(server, "sleep 1")?;
    let processes: f64 = run(server, "pgrep -c lucia")?.lines().last().unwrap_or_default().trim().parse()?;
    figures.add("processes of the agent after the confirmation", processes, "", Goal::AtMost(1.0));

    sign("crashing")?.finish()?;
    seconds_until(server, ON_TRIAL)?;
    figures.add(
        "rollback of an agent that crashes",
        seconds_until(server, &format!("! {ON_TRIAL}"))?,
        "s",
        Goal::AtMost(60.0),
    );

    if size == Size::Full {
        sign("silent")?.finish()?;
        seconds_until(server, ON_TRIAL)?;
        run(&fleet.site, "systemctl stop lucia-controller")?;
        let minutes = seconds_until(server, &format!("! {ON_TRIAL}"))? / 60.0;
        figures.add("rollback of an agent that is not heard", minutes, "min", Goal::AtMost(11.0));
    }
    Ok(())
}
