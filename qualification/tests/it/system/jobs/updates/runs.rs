//! Signed versions, and the steps of a run when they fail or crash.

use lucia_qualification::docker::{self, IMPORT_IMAGE};
use lucia_qualification::node::Node;
use lucia_qualification::quickstart::Quickstart;
use serde_json::json;

use super::{JOB_UNIT, check, install, join_members, publish_packages};
use crate::fleet::{eventually, sh};
use crate::system::jobs::agent_updates::{publish_agent, shorten_trials};
use crate::system::jobs::owner::{assert_ends, luciactl, on_both_suites, order};

fn installed(server: &Node, pattern: &str) -> String {
    sh(server, &format!("dpkg-query -Wf '${{Package}}=${{Version}} ' '{pattern}' | sed 's/[^ ]*= //g'"))
}

fn only_signed_versions_are_installed(fleet: &Quickstart, server: &Node) {
    let offer = "sample p-same 2; sample p-needs 2 'Depends: p-new'; sample p-new 1; sample p-sly 2; sample p-gone 2";
    publish_packages(server, &format!("have p-same p-needs p-sly p-gone p-late; {offer}"));
    check(fleet);
    let planned = luciactl(fleet, "updates install web-1 --dry-run", &[]).unwrap();
    assert_eq!(
        join_members(&planned["packages"], &["name", "version"]),
        "p-gone 2, p-needs 2, p-new 1, p-same 2, p-sly 2"
    );
    // The sources change between the check and the installation.
    publish_packages(
        server,
        &format!(
            "{offer}; sample p-gone 3; sample p-late 2; sample p-sly 2 'Depends: p-unsigned'; sample p-unsigned 1
            SUITE=stable-security sample p-same 3; SUITE=stable-security sample p-new 2"
        ),
    );
    let result = assert_ends(fleet, &install(fleet, ""), "done 1", "p-gone, p-sly");
    assert_eq!(installed(server, "p-*"), "p-gone=1 p-late=1 p-needs=2 p-new=1 p-same=2 p-sly=1 ");
    assert_eq!(
        join_members(&result["updates"]["keptBack"]["first"], &["name", "why"]),
        "p-gone unsigned, p-late unsigned, p-sly unsigned"
    );
    // Without a list, an excluded package is not added either.
    assert_ends(fleet, &install(fleet, "--latest --only p-sly --exclude p-unsigned"), "done 1", "p-sly");
    assert_ends(fleet, &install(fleet, "--latest --exclude 'p-uns*'"), "done 0", "");
    assert_eq!(installed(server, "p-*"), "p-gone=3 p-late=2 p-needs=2 p-new=2 p-same=3 p-sly=1 ");
}

/// More than a heartbeat or a result lists.
fn long_list_is_signed_and_repeated(fleet: &Quickstart, server: &Node) {
    let names = "$(seq -f many%g 105)";
    publish_packages(server, &format!("have {names}; for name in {names}; do sample $name 2; done"));
    check(fleet);
    let code = install(fleet, "");
    assert_eq!(assert_ends(fleet, &code, "done 0", "")["updates"]["upgraded"]["count"], 105);
    let planned = luciactl(fleet, "updates install web-1 --dry-run --same-as", &[&code]).unwrap();
    assert_eq!(
        json!([planned["packages"].as_array().unwrap().len(), planned["packages"][104]["version"]]),
        json!([105, "2"])
    );
}

/// Returns the options for scripts that note their name and then run these commands.
fn write_scripts(fleet: &Quickstart, commands: [&str; 3]) -> String {
    let write = |(step, command): (&str, &str)| {
        let script = format!("echo {step} >>/var/log/steps\n{command}\n");
        std::fs::write(fleet.laptop.root().join(format!("srv/{step}.sh")), script).unwrap();
        sh(&fleet.laptop, &format!("chmod 644 /srv/{step}.sh"));
        format!(" --{step} /srv/{step}.sh")
    };
    ["before", "check", "after"].into_iter().zip(commands).map(write).collect()
}

fn take_steps(server: &Node) -> String {
    sh(server, "touch /var/log/steps; uniq -c /var/log/steps | xargs; rm /var/log/steps").trim().to_owned()
}

fn failures_and_crashes_repeat_no_script(fleet: &Quickstart, server: &Node) {
    publish_packages(server, "have stepped; sample stepped 2");
    let kill = format!("systemctl kill --kill-whom=main -s KILL {JOB_UNIT}; sleep 601");
    let kill_once = format!("test -e /run/killed || {{ touch /run/killed; {kill}; }}");
    let limits = "systemctl show -P MemoryMax 'lucia-step-*'; sleep 601 &";
    for (commands, options, end, part, steps, version) in [
        (["", "", ""], "--timeout 1h", "refused", "max-timeout", "", 1),
        (["exit 7", "", ""], "", "done 1", "--before exited with code 7", "1 before 1 check 1 after", 1),
        (["sleep 601", "", ""], "--timeout 3", "done 1", "--before ran out of time", "1 before 1 check 1 after", 1),
        ([&kill, "", ""], "", "lost", "during --before", "1 before", 1),
        (["", "sleep 601", ""], "--timeout 8", "done 1", "--after was not run", "1 before 1 check", 2),
        (["", &kill_once, ""], "", "done 0", "--after has run", "1 before 2 check 1 after", 2),
        (["", &kill, ""], "", "lost", "no --after script has run", "1 before 4 check", 2),
        (["", "", &kill], "", "lost", "during --after", "1 before 1 check 1 after", 2),
        ([limits, "", "exit 3"], "", "done 1", "1073741824", "1 before 1 check 1 after", 2),
    ] {
        let scripts = write_scripts(fleet, commands);
        assert_ends(fleet, &install(fleet, &format!("--latest {options}{scripts}")), end, part);
        assert_eq!((take_steps(server).as_str(), installed(server, "stepped")), (steps, format!("stepped={version} ")));
        eventually(server, "! pgrep -fx 'sleep 601'");
    }
    sh(server, "lucia-node-agent policy forbid exec");
    let code = install(fleet, &format!("--latest{}", write_scripts(fleet, ["", "", ""])));
    let result = luciactl(fleet, "orders result --wait", &[&code]).unwrap();
    assert_eq!((&result["nodes"][0]["refused"], take_steps(server).as_str()), (&json!("kind_forbidden"), ""));
    sh(server, "lucia-node-agent policy allow exec");
}

fn restarts_name_what_they_break(fleet: &mut Quickstart) {
    let server = &fleet.servers["web-1"];
    docker::install(server).unwrap();
    sh(server, IMPORT_IMAGE);
    sh(
        server,
        r"docker run -d --network none --name shop-db-1 -l com.docker.compose.project=shop app:1 /bin/busybox sleep 900
        docker run -d --network none --name once --rm app:1 /bin/busybox sleep 900
        systemd-run -u rough -p 'ExecStop=docker kill shop-db-1 once' sleep infinity
        printf '[Service]\nExecStart=sleep infinity\n[Install]\nWantedBy=multi-user.target\n' >/etc/systemd/system/forgotten.service
        systemctl start forgotten",
    );
    let result = assert_ends(fleet, &order(fleet, "restart web-1 --service rough", &[]), "done 1", "");
    assert_eq!(result["summary"]["reason"], "no longer healthy: container shop-db-1 of stack shop is not running");

    let code = order(fleet, &format!("reboot web-1{}", write_scripts(fleet, ["", "", ""])), &[]);
    fleet.servers.get_mut("web-1").unwrap().follow_reboot().unwrap();
    assert_ends(fleet, &code, "done 1", "forgotten.service is not running");
    assert_eq!(take_steps(&fleet.servers["web-1"]), "1 before");
}

#[test]
fn a_run_installs_only_what_was_signed_and_repeats_nothing() {
    on_both_suites("update-runs", 1, |fleet| {
        sh(&fleet.servers["web-1"], "echo 3 >/etc/lucia-test-health-patience");
        for story in [
            only_signed_versions_are_installed,
            long_list_is_signed_and_repeated,
            failures_and_crashes_repeat_no_script,
        ] {
            story(fleet, &fleet.servers["web-1"]);
        }
        restarts_name_what_they_break(fleet);
    });
}

#[test]
fn new_agent_is_confirmed_before_the_reboot_and_finishes_it() {
    on_both_suites("update-agent-run", 1, |fleet| {
        shorten_trials(&fleet.servers["web-1"], "");
        publish_agent(&fleet.servers["web-1"], "9.5.0");
        let code = install(fleet, &format!("--latest --reboot always{}", write_scripts(fleet, ["", "", ""])));
        eventually(&fleet.site, "luciactl agents | grep web-1 | grep 9.5.0");
        fleet.servers.get_mut("web-1").unwrap().follow_reboot().unwrap();
        assert_ends(fleet, &code, "done 0", "rebooted");
        assert_eq!(take_steps(&fleet.servers["web-1"]), "1 before 1 check 1 after");
        eventually(&fleet.site, "luciactl agents | grep '9.5.0 confirmed'");
    });
}
