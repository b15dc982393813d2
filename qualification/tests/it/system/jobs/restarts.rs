//! Restarts of a service and of the machine.

use lucia_qualification::quickstart::Quickstart;

use super::owner::{assert_ends, exec, order};
use crate::fleet::{eventually, sh};

pub(super) fn a_restart_happens_once_and_only_where_it_may(fleet: &mut Quickstart) {
    let server = &fleet.servers["web-1"];
    sh(
        server,
        "systemd-run -u good -p 'ExecStartPre=mktemp /run/start.XXXX' tail -f /dev/null; systemd-run -u bad -p Type=oneshot false; \
        ln -s /lib/systemd/system/lucia-node-agent.service /etc/systemd/system/alias.service; systemctl daemon-reload",
    );
    for (service, end, part) in [
        ("good", "done 0", ""),
        ("bad", "done 1", "bad.service failed"),
        ("nosuch", "refused", "does not exist"),
        ("alias", "refused", "alias"),
        ("systemd-poweroff", "refused", "neither running nor enabled"),
    ] {
        assert_ends(fleet, &order(fleet, "restart --node web-1", &["--service", service]), end, part);
    }
    eventually(server, "test $(ls /run/start.* | wc -l) = 2");

    exec(fleet, "", "sleep 500");
    assert_ends(fleet, &order(fleet, "restart --node web-1", &[]), "refused", "the job lucia-exec-");
    let apt = exec(fleet, "", "apt-get -y -o 'DPkg::Pre-Invoke::=touch /run/apt; sleep 600' install luciactl");
    eventually(server, "test -e /run/apt");
    assert_ends(fleet, &order(fleet, "restart --node web-1", &[]), "refused", "apt or dpkg is running");

    let code = order(fleet, "restart --node web-1 --anyway", &[]);
    fleet.servers.get_mut("web-1").unwrap().follow_reboot().unwrap();
    assert_ends(fleet, &code, "done 0", "rebooted");
    assert_ends(fleet, &apt, "stopped 15", "shutdown");
    // A second reboot would keep this from ending. It spans two heartbeats.
    assert_ends(fleet, &exec(fleet, "", "sleep 7"), "done 0", "");
}
