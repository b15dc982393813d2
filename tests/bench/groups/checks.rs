//! Monitoring: a real agent with containers and checks, and `luciactl top` on its node.

use std::path::Path;
use std::time::Duration;

use lucia_qualification::demo::measure::read_agent_usage;
use lucia_qualification::docker;
use lucia_qualification::wait::wait_every;
use lucia_tests::sim::Failure;
use tokio::time::Instant;

use super::{ContainerFleet, as_owner};
use crate::cost;
use crate::figures::{Figures, Goal, percentiles};
use crate::size::Size;

const CONTAINERS: u32 = 50;
const CHECKS: u32 = 20;
const PROBES: [&str; 3] = [
    "--cert controller.example.org:8443 --cert-days 1",
    "--http http://127.0.0.1:8080/ --text ready",
    "--tcp 127.0.0.1:8080",
];
/// Each check runs three times in it.
const OBSERVED: Duration = Duration::from_secs(180);
const ROOTS: &str = "etc/ssl/certs/ca-certificates.crt";

#[expect(clippy::cast_precision_loss, reason = "the bytes of one process are far below 2^53")]
pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    cost::unpin()?;
    let Some(ContainerFleet { fleet, .. }) = &ContainerFleet::start(bin, figures, "checks on a node")? else {
        return Ok(());
    };
    let server = fleet.servers.get("web-1").ok_or("no server")?;
    let (containers, checks) = (size.count(CONTAINERS), size.count(CHECKS));
    docker::install(server)?;
    server.shell(docker::IMPORT_IMAGE)?;
    for _ in 0..containers {
        server.shell("docker run -d --network none app:1 sleep 3600")?;
    }
    server.shell("mkdir -p /etc/ssl/certs /srv/www; echo ready >/srv/www/index.html")?;
    server.shell("systemd-run busybox httpd -f -p 127.0.0.1:8080 -h /srv/www")?;
    // The agent holds all the usual CAs, as on a real server.
    let roots = std::fs::read_to_string(Path::new("/").join(ROOTS))? + &fleet.site.shell("cat /etc/lucia/root.pem")?;
    std::fs::write(server.root().join(ROOTS), roots)?;
    for (number, probe) in (0..checks).zip(PROBES.iter().cycle()) {
        as_owner(fleet, &format!("checks add check-{number} --on web-1 {probe} --yes"))?;
    }
    let all_pass = format!("test $(luciactl checks | grep -c ' ok ') = {checks}");
    if wait_every(Duration::from_secs(1), Duration::from_secs(180), || fleet.site.shell(&all_pass).ok()).is_none() {
        return Err(format!("not every check passes:\n{}", fleet.site.shell("luciactl checks")?).into());
    }

    let (before, begun) = (read_agent_usage(server)?, Instant::now());
    std::thread::park_timeout(size.time(OBSERVED));
    let after = read_agent_usage(server)?;
    let percent = after.cpu_time.saturating_sub(before.cpu_time).div_duration_f64(begun.elapsed()) * 100.0;
    let name = format!("agent with {containers} containers and {checks} checks");
    figures.add(&format!("{name}, as a share of one core"), percent, "%", Goal::AtMost(0.2));
    figures.add(&format!("{name}, resident memory"), after.resident_bytes as f64 / 1e6, "MB", Goal::AtMost(11.0));

    let time_top = |_| {
        let begun = Instant::now();
        as_owner(fleet, "top web-1").map(|()| begun.elapsed())
    };
    let [median, _] = percentiles((0..size.count(9)).map(time_top).collect::<Result<_, _>>()?);
    figures.add("luciactl top on that node, median", median / 1e3, "s", Goal::AtMost(1.5));
    Ok(())
}
