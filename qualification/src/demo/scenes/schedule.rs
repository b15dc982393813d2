//! Signs one schedule. Without an owner, its first run patches two servers, and its second stops at a broken service.

use std::io;
use std::time::Duration;

use lucia_proto::orders::timetable::start_offset;

use super::show;
use crate::demo::timeline::{Actor, Timeline};
use crate::node::Node;
use crate::quickstart::{Lab, Quickstart, SAMPLE_PACKAGES};
use crate::terminal::Terminal;
use crate::wait::wait_every;

/// The options of `exec` for a schedule whose starts [`start_delays`] reads.
pub const NOTE_START: &str = "-c 'date +%s.%3N >>/var/log/starts' --every 1m --name minutely";

/// Version 3 of the package breaks the service.
const INSTALL_SHOP: &str = r#"have shop; echo 3 >/etc/lucia-test-health-patience
    printf '[Service]\nExecStart=sh -c "! grep -q 3 /etc/shop.conf && exec sleep infinity"\n[Install]\nWantedBy=multi-user.target\n' \
        >/etc/systemd/system/shop.service
    systemctl enable --now shop; echo before >/run/boot
    POSTINST='test $(hostname) != web-1 || touch /run/reboot-required' sample shop 2; publish"#;
const PUBLISH_BROKEN: &str = "POSTINST='systemctl restart shop' sample shop 3; publish";
const WRITE_SCRIPTS: &str = r#"cd; for step in drain health undrain; do
        echo "echo $step: shop \$(cat /etc/shop.conf), \$(cat /run/boot || echo after) any reboot >>/var/log/steps" >$step.sh
    done"#;
/// Two minutes stand in for a week.
const SIGN: &str = "cd; luciactl updates install --all --only shop --reboot if-needed \
    --before drain.sh --check health.sh --after undrain.sh --every 2m --name patch";
const RUN_LIMIT: Duration = Duration::from_secs(300);

fn wait_until(node: &Node, condition: &str) -> io::Result<()> {
    let holds = || node.shell(condition).ok();
    wait_every(Duration::from_millis(500), RUN_LIMIT, holds).map_or_else(|| node.shell(condition), Ok).map(drop)
}

fn with_samples(server: &Node, script: &str) -> io::Result<()> {
    Terminal::open(server, "root", &format!("{SAMPLE_PACKAGES}{script}"))?.finish().map(drop)
}

/// Plays the scene on two servers, and leaves the schedule canceled.
pub fn play(_: &Lab, fleet: &mut Quickstart, screen: &Timeline) -> io::Result<()> {
    fleet.servers.values().try_for_each(|server| with_samples(server, INSTALL_SHOP))?;
    fleet.as_owner(WRITE_SCRIPTS)?.finish()?;
    show(screen, fleet.sign(SIGN)?, &["The schedule patch is active"])?;
    show(screen, fleet.as_owner("luciactl lock")?, &[])?;
    screen.print_entry(
        Actor::Demo,
        "The owner's key is locked. Version 2 of shop is out, and the first run starts within two minutes.",
    );

    for (name, server) in &mut fleet.servers {
        wait_until(server, "test -e /var/log/steps")?;
        let boot = if name == "web-1" {
            server.follow_reboot().map_err(io::Error::other).map(|()| "after")?
        } else {
            "before"
        };
        wait_until(server, "grep undrain /var/log/steps")?;
        let steps = server.shell("cat /var/log/steps; rm /var/log/steps")?;
        screen.print_entry(Actor::Demo, &format!("The scripts on {name} have noted:\n{steps}"));
        let last = |step| format!("{step}: shop version 2, {boot} any reboot");
        if !steps.lines().eq(["drain: shop version 1, before any reboot", &last("health"), &last("undrain")]) {
            return Err(io::Error::other(format!("{name} has not drained, upgraded, checked and undrained")));
        }
        with_samples(server, PUBLISH_BROKEN)?;
    }

    screen.print_entry(Actor::Demo, "Version 3 is out, and breaks the service. The second run starts by itself.");
    wait_until(&fleet.site, "luciactl schedules | grep '1 failed, 1 skipped'")?;
    let expected = ["2 done", "1 failed, 1 skipped", "shop.service has failed"];
    show(screen, Terminal::open(&fleet.site, "root", "luciactl schedules show patch")?, &expected)?;
    let versions = fleet.servers.values().map(|server| server.shell("cat /etc/shop.conf"));
    let mut versions = versions.collect::<io::Result<Vec<_>>>()?;
    versions.sort();
    if versions != ["version 2\n", "version 3\n"] {
        return Err(io::Error::other(format!("exactly one server should have version 3: {versions:?}")));
    }
    screen.print_entry(Actor::Demo, "One server has version 3 and stays drained. The other still has version 2.");
    show(screen, fleet.sign("luciactl schedules cancel patch")?, &["is canceled"]).map(drop)
}

/// Returns how many seconds after its time and the server's offset each run of [`NOTE_START`] has started.
pub fn start_delays(fleet: &Quickstart, name: &str) -> io::Result<Vec<f64>> {
    let view: serde_json::Value =
        serde_json::from_str(&fleet.site.shell(&format!("luciactl --json nodes show {name}"))?)?;
    let node =
        view.pointer("/node/nodeId").and_then(|id| id.as_str()?.parse().ok()).ok_or(io::ErrorKind::InvalidData)?;
    let offset = start_offset(&node, Duration::from_secs(60)).as_secs_f64();
    let starts = fleet.servers.get(name).ok_or(io::ErrorKind::NotFound)?.shell("cat /var/log/starts")?;
    starts.lines().map(|line| Ok(line.parse::<f64>().map_err(io::Error::other)? % 60.0 - offset)).collect()
}
