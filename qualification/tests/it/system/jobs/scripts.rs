//! Scripts that behave and scripts that do not, and what may happen around a running one.

use std::time::Duration;

use lucia_qualification::quickstart::Quickstart;
use lucia_qualification::wait::wait_every;

use super::owner::{assert_ends, exec, luciactl, on_both_suites, order};
use crate::fleet::{assert_exit, eventually, sh};

/// Options, script, end, and a part of its output or reason.
const SCRIPTS: &[(&str, &str, &str, &str)] = &[
    ("--timeout 2", "trap '' TERM; echo deaf; sleep 600", "timed-out 9", "deaf"),
    ("--timeout 2", "setsid sh -c 'trap \"echo bye; exit\" TERM; sleep 600 & wait' & sleep 600", "timed-out 15", "bye"),
    ("--timeout 2", "exec >&- 2>&-; sleep 600", "timed-out 15", ""),
    ("--timeout 2", "yes", "timed-out 15", " bytes left out]"),
    ("", "echo out; echo err >&2; echo out; exit 3", "done 3", "out\nerr\nout\n"),
    ("", "echo '$HOME %n\r.'", "done 0", "$HOME %n\n.\n"),
    ("", "printf '\\033[2J\\377\\000'", "done 0", "\\u{1b}[2J\\xff\\u{0}"),
    ("", "head -c 1000000000 /dev/zero; echo end", "done 0", "[999967236 bytes left out]"),
    (
        "",
        "cat; env | cut -d= -f1 | sort | xargs; pwd; umask",
        "done 0",
        "HOME LANG LOGNAME PATH PWD USER\n/root\n0022\n",
    ),
    ("", "echo /proc/self/fd/*", "done 0", "/proc/self/fd/2 /proc/self/fd/3\n"),
    ("", "echo score $(cat /proc/self/oom_score_adj) $(nice)", "done 0", "score 0 0\n"),
    ("", "setsid nohup sleep 600 >/dev/null 2>&1 & echo detached", "done 0", "background processes"),
    ("", "kill -9 0", "killed 9", ""),
    ("", "exec tail /dev/zero", "killed 9", "out of memory"),
    ("", "while :; do sleep 600 & done", "done 2", "fork"),
    ("--interpreter bash", "exec > >(sleep 0.1; cat); echo ${BASH##*/}", "done 0", "bash\n"),
    ("--interpreter python3", "print('x' * 3)", "done 0", "xxx\n"),
    (
        "--user nobody",
        "id >/dev/stderr; grep CapEff /proc/self/status",
        "done 0",
        "groups=65534(nogroup)\nCapEff:\t0000000000000000",
    ),
    ("--user nobody", "kill -9 $PPID || ls ${0%/*} || ls /var/lib/lucia/agent/jobs", "done 2", "Permission denied"),
    ("", "runuser -u nobody -- cat $0", "done 1", "Permission denied"),
    ("--user nobody", "cat /var/lib/lucia/agent/node.key", "done 1", "Permission denied"),
    ("--user nosuch", "id", "refused", "no local account"),
    ("--user toor", "id", "refused", "uid 0"),
    // The fork bomb runs beside the two refused scripts, which have no deadline to miss.
    ("--interpreter bash --timeout 3", "f() { f | f & }; f; read -t 600 <> /dev/ptmx", "timed-out 15", ""),
];

pub(super) fn every_script_ends_once_within_its_limits(fleet: &mut Quickstart) {
    let server = &fleet.servers["web-1"];
    sh(server, "useradd -o -u 0 toor");
    // Three at a time: a fork bomb would starve the short time limits of all others.
    for rows in SCRIPTS.chunks(3) {
        let codes: Vec<_> = rows.iter().map(|(options, script, ..)| exec(fleet, options, script)).collect();
        for (code, (_, _, end, part)) in codes.iter().zip(rows) {
            let summary = &assert_ends(fleet, code, end, part)["summary"];
            assert!(summary["cpuMillis"].is_u64() && summary["peakMemoryBytes"].is_u64(), "{summary}");
        }
    }
    let code = exec(fleet, "", "seq 100000");
    assert_ends(fleet, &code, "done 0", " bytes left out]");
    let whole = luciactl(fleet, "orders result --whole", &[&code]).unwrap()["nodes"][0].take();
    assert!(whole["output"] == sh(server, "seq 100000") && whole["omittedBytes"] == 0);
    // A script of 1 MiB travels as a file, and one more byte is refused.
    sh(&fleet.laptop, "{ yes '# padding' | head -c 1048550; printf '\\nwc -c <$0; id -un; exit 4'; } >/tmp/long.sh");
    assert_ends(fleet, &order(fleet, "exec web-1 /tmp/long.sh --user nobody", &[]), "done 4", "1048576\nnobody\n");
    sh(&fleet.laptop, "echo >>/tmp/long.sh");
    let refused =
        luciactl(fleet, "exec web-1 /tmp/long.sh --yes", &[]).map_or_else(|output| output, |json| json.to_string());
    assert!(refused.contains("1048576"), "{refused}");
    eventually(server, "! pgrep -x 'sleep|bash|yes' && ! ls /run/lucia-exec* && ! systemctl -a | grep lucia-exec-");
    assert_eq!(sh(server, "systemctl show --value -p NRestarts lucia-node-agent"), "0\n");
}

/// A script that has printed a line and waits for `/run/go`.
fn start_waiting_script(fleet: &Quickstart) -> String {
    let code = exec(fleet, "", "echo begun; until rm /run/go 2>/dev/null; do sleep 0.1; done; echo finished");
    let file = format!("/var/lib/lucia/agent/jobs/{}*.partial", code.replace('-', ""));
    eventually(&fleet.servers["web-1"], &format!("grep $(echo begun | base64) {file}"));
    code
}

fn check_mishaps(fleet: &mut Quickstart) {
    let server = &fleet.servers["web-1"];
    let code = start_waiting_script(fleet);
    let unit = sh(server, &format!("systemctl daemon-reload && systemctl show lucia-exec-{code}"));
    for line in [
        "LoadState=loaded",
        "Slice=lucia-exec.slice",
        "MemoryMax=1073741824",
        "TasksMax=512",
        "OOMScoreAdjust=-1000",
        "RuntimeMaxUSec=5min 20s",
    ] {
        assert!(unit.lines().any(|found| found == line), "{line}");
    }
    // The agent holds back its report of the start, in case the script is short.
    let running = wait_every(Duration::from_millis(250), Duration::from_secs(30), || {
        Some(luciactl(fleet, "orders result", &[&code]).unwrap()["nodes"][0].take())
            .filter(|node| node["status"] == "running")
    });
    let running = running.unwrap();
    assert_eq!(running["output"], "begun\n", "{running}");
    assert_exit(1, server, "INVOCATION_ID=1 lucia-node-agent job $(basename /var/lib/lucia/agent/jobs/*.json .json)");
    luciactl(fleet, "orders stop --yes", &[&code]).unwrap();
    assert_ends(fleet, &code, "stopped 15", "begun\n");

    for (mishap, end, part) in [
        ("systemctl kill --kill-who=main -s KILL UNIT", "lost", "begun\n"),
        ("systemctl restart UNIT || true", "stopped 15", "systemd stopped"),
        (
            "systemctl daemon-reexec; apt-get install -y --reinstall lucia-node-agent; touch /run/go",
            "done 0",
            "begun\nfinished\n",
        ),
        (
            "systemctl stop lucia-node-agent; touch /run/go; while systemctl is-active UNIT; do sleep 0.1; done; systemctl start lucia-node-agent",
            "done 0",
            "begun\nfinished\n",
        ),
    ] {
        let code = start_waiting_script(fleet);
        sh(server, &mishap.replace("UNIT", &format!("lucia-exec-{code}")));
        assert_ends(fleet, &code, end, part);
    }

    let code = start_waiting_script(fleet);
    fleet.servers.get_mut("web-1").unwrap().power_cycle().unwrap();
    assert_ends(fleet, &code, "lost", "lost power");

    let (server, state) = (&fleet.servers["web-1"], "/var/lib/lucia/agent");
    sh(
        server,
        &format!(
            "systemctl stop lucia-node-agent && cp -a {state} /tmp/state && mount -t tmpfs -o size=2M,mode=700 small {state} \
         && cp -aT /tmp/state {state} && systemctl start lucia-node-agent"
        ),
    );
    assert_ends(fleet, &exec(fleet, "", &format!("cat /dev/zero >{state}/full")), "done 1", "No space left");
    sh(server, &format!("rm {state}/full"));

    let code = start_waiting_script(fleet);
    sh(server, "lucia-node-agent leave --yes");
    eventually(server, &format!("! systemctl is-active lucia-exec-{code} && ! ls {state}/jobs"));
}

#[test]
fn a_job_outlives_the_agent_or_is_lost_once() {
    on_both_suites("mishaps", 1, check_mishaps);
}
