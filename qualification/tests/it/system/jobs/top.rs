//! What the sandboxed agent says is using its machine, beside `systemd-cgtop` and `docker stats`.

use std::time::Duration;

use lucia_qualification::node::Node;
use lucia_qualification::quickstart::Quickstart;
use lucia_qualification::wait::wait_every;
use serde_json::Value;

use crate::fleet::{eventually, sh};

/// Takes some memory, and then as much CPU as it gets.
const BUSY: &str = "x=$(seq 2000000); while :; do :; done";

/// Returns the bytes and millicores that `systemd-cgtop` shows for the unit, and `docker stats` for the container.
fn figures_of_other_tools(server: &Node) -> Option<[(f64, f64); 2]> {
    let printed = sh(
        server,
        "systemd-cgtop --batch --raw -n 2 /system.slice/hog.service | awk '/hog/ {last = $4 \" \" $3} END {print last}' >/run/cgtop &
        docker stats --no-stream --format '{{.MemUsage}} {{.CPUPerc}}' hog | sed 's|MiB /.* | |; s|%||'; wait; cat /run/cgtop",
    );
    let numbers: Vec<f64> = printed.split_whitespace().map(|number| number.parse().ok()).collect::<Option<_>>()?;
    let [mebibytes, container_percent, bytes, unit_percent] = numbers.try_into().ok()?;
    Some([(bytes, unit_percent * 10.0), (mebibytes * 1024.0 * 1024.0, container_percent * 10.0)])
}

fn figure(top: &Value, list: &str, name: &str, member: &str) -> Option<f64> {
    top[list]["first"].as_array()?.iter().find(|one| one["name"] == name)?[member].as_f64()
}

/// Needs Docker, and the image `tiny`.
pub(super) fn top_names_a_busy_unit_and_container(fleet: &mut Quickstart) {
    let server = &fleet.servers["web-1"];
    sh(server, "echo 1 >/etc/lucia-test-sample; systemctl restart lucia-node-agent");
    sh(
        server,
        &format!(
            "set -e; echo '{BUSY}' >/run/hog; chmod 644 /run/hog; install /bin/sh /usr/bin/hog-shell
            systemd-run -u hog -p User=nobody -p MemoryAccounting=yes hog-shell /run/hog planted-secret
            docker run -d --network none --name hog tiny /bin/busybox sh -c '{BUSY}'"
        ),
    );
    let busy_unit = r#".units.first[] | select(.name == "hog.service") | .cpuMillicores > 0"#;
    eventually(&fleet.site, &format!("luciactl top web-1 --json | jq -e '{busy_unit}'"));
    // `systemd-cgtop` reads this hierarchy of cgroup v1, which systemd fills only if it is mounted together with `cpu`.
    sh(
        server,
        "cd /sys/fs/cgroup/cpuacct || exit 0; mkdir -p system.slice/hog.service
        systemctl show -P MainPID hog >system.slice/hog.service/cgroup.procs",
    );
    let (mut last, mut unproven) = (String::new(), vec!["units", "containers"]);
    let agrees = || {
        let (answer, others) = (sh(&fleet.site, "luciactl top web-1 --json || true"), figures_of_other_tools(server));
        assert!(!answer.contains("planted-secret"), "{answer}");
        last = format!("{others:?} {answer}");
        let top = serde_json::from_str::<Value>(&answer).ok()?;
        for ((list, name), (bytes, millicores)) in
            [("units", "hog.service"), ("containers", "hog")].into_iter().zip(others?)
        {
            let (memory, cpu) = (figure(&top, list, name, "memoryBytes")?, figure(&top, list, name, "cpuMillicores")?);
            // The CPU is sampled in different seconds, and other tests share it.
            if memory > 10e6 && (memory - bytes).abs() < bytes / 50.0 && (cpu - millicores).abs() < millicores / 5.0 {
                unproven.retain(|other| *other != list);
            }
        }
        unproven.is_empty().then_some(())?;
        // It belongs to another user, whose processes the sandbox could hide.
        figure(&top, "processes", "hog-shell", "cpuMillicores").filter(|cpu| *cpu > 0.0)
    };
    // That is 40 tries, and each takes seconds.
    let agreed = wait_every(Duration::from_millis(250), Duration::from_secs(10), agrees);
    assert!(agreed.is_some(), "{unproven:?} {last}");
    eventually(&fleet.site, "luciactl nodes history web-1 --hours 1 | grep 'hog: memory'");
    sh(server, "systemctl stop hog; docker rm -f hog; rm /etc/lucia-test-sample");
}
