//! Adds PostgreSQL and a standby, and kills the active controller while a script rolls out in waves.

use std::io;
use std::time::Duration;

use super::show;
use crate::demo::timeline::{Actor, Timeline, now};
use crate::failover::FailoverSite;
use crate::node::Node;
use crate::quickstart::{Lab, Quickstart};
use crate::terminal::Terminal;
use crate::wait::wait_every;

/// The script waits for a file, so that the kill falls in the first wave however slow the machine is.
const ROLL_OUT: &str = "luciactl exec --all --first 1 --then 1 \
    -c 'echo ran >>/root/runs; until test -e /run/finish; do sleep 0.2; done; hostname'";
/// Without the stop, systemd would start it again.
const KILL: &str = "systemctl kill --signal=KILL lucia-controller; systemctl stop lucia-controller";

pub(super) fn play(lab: &Lab, fleet: &mut Quickstart, screen: &Timeline) -> io::Result<()> {
    kill_controller_during_rollout(&FailoverSite::set_up(lab, fleet, screen)?, fleet, screen)
}

/// Plays the scene on a site that has its standby, and at least two servers. The killed controller ends as the standby.
pub fn kill_controller_during_rollout(site: &FailoverSite, fleet: &Quickstart, screen: &Timeline) -> io::Result<()> {
    let (active, standby) = site.wait_until_ready(fleet)?;
    show(screen, fleet.as_owner("luciactl status")?, &["): active", "): standby"])?;
    let count_runs = |server: &Node| server.shell("cat /root/runs").unwrap_or_default().lines().count();
    let runs = || fleet.servers.values().map(count_runs).collect::<Vec<_>>();

    let rollout = fleet.sign(ROLL_OUT)?;
    wait_every(Duration::from_millis(200), Duration::from_secs(90), || runs().contains(&1).then_some(()));
    if runs().iter().sum::<usize>() != 1 || !runs().contains(&0) {
        return Err(io::Error::other(format!("only the first wave should have started; runs by server: {:?}", runs())));
    }
    screen.print_entry(Actor::Demo, "A script is running in the first wave of a rollout. The active controller dies.");
    screen.print_entry(Actor::Operator, &Terminal::open(active, "root", KILL)?.finish()?);
    let killed = now();
    fleet.servers.values().try_for_each(|server| server.shell("touch /run/finish").map(drop))?;
    standby.shell("timeout 90 sh -c 'until luciactl status; do sleep 0.2; done'")?;
    screen.print_entry(Actor::Demo, &format!("The standby took over after {:.1?}.", killed.elapsed()));

    show(screen, rollout, &[&format!("{} done", fleet.servers.len())])?;
    if runs().iter().any(|count| *count != 1) {
        return Err(io::Error::other(format!("each server should have run the script once: {:?}", runs())));
    }
    let elapsed = killed.elapsed();
    screen.print_entry(
        Actor::Demo,
        &format!("The rollout ended {elapsed:.1?} after the kill. Each server ran the script once."),
    );

    screen.print_entry(Actor::Operator, &Terminal::open(active, "root", "systemctl start lucia-controller")?.finish()?);
    site.wait_until_ready(fleet)?;
    show(screen, fleet.as_owner("luciactl status")?, &["): active", "): standby"])?;
    show(screen, fleet.as_owner("luciactl audit verify")?, &[]).map(drop)
}
