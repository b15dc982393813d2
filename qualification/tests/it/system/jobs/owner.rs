//! The owner of a fleet, who orders jobs and reads their results as JSON.

use lucia_proto::base::limits::HEARTBEAT_INTERVAL;
use lucia_proto::test_support::soak::rounds;
use lucia_qualification::packages::Suite;
use lucia_qualification::quickstart::{PASSPHRASE, Quickstart};
use serde_json::Value;

use crate::fleet::{after_setup, sh};

/// Runs a story in a fleet of trixie. `make soak` adds one of bookworm, in parallel, since stories mostly wait.
pub(crate) fn on_both_suites(name: &str, servers: u8, story: fn(&mut Quickstart)) {
    std::thread::scope(|scope| {
        for suite in rounds(vec![Suite::Trixie], vec![Suite::Bookworm, Suite::Trixie]) {
            scope.spawn(move || {
                after_setup(&format!("{name}-{suite:?}"), suite, servers, |_, fleet| {
                    shorten_heartbeats(fleet);
                    story(fleet);
                });
            });
        }
    });
}

/// Takes effect after each server's next heartbeat. `make soak` keeps the real interval, as the demo's tests always do.
fn shorten_heartbeats(fleet: &Quickstart) {
    for server in fleet.servers.values() {
        sh(server, &format!("echo {} >/etc/lucia-test-heartbeat", rounds(3, HEARTBEAT_INTERVAL.as_secs())));
    }
}

/// Returns a shell line that runs `luciactl` with these words, and asks for no passphrase.
pub(crate) fn luciactl_line(words: &str) -> String {
    format!("umask 077; f=$(mktemp); echo {PASSPHRASE} >$f; exec timeout 240 luciactl --passphrase-file $f {words}")
}

/// Runs `luciactl` with the words of `line` and then `more`, whatever its exit status.
pub(crate) fn luciactl(fleet: &Quickstart, line: &str, more: &[&str]) -> Result<Value, String> {
    let shell = luciactl_line(&format!("--json {line} \"$@\""));
    let output =
        fleet.laptop.exec(&[&["runuser", "-u", "alice", "--", "sh", "-c", &shell, "sh"], more].concat()).unwrap();
    serde_json::from_slice(&output.stdout).map_err(|_| format!("{line}: {output:?}"))
}

/// Signs an order and returns its code.
pub(crate) fn order(fleet: &Quickstart, line: &str, more: &[&str]) -> String {
    luciactl(fleet, &format!("{line} --yes --no-wait"), more).unwrap()["code"].as_str().unwrap().to_owned()
}

/// Orders a script on `web-1`.
pub(crate) fn exec(fleet: &Quickstart, options: &str, script: &str) -> String {
    order(fleet, &format!("exec --node web-1 {options}"), &["-c", script])
}

/// Waits for an order's result on every node.
pub(crate) fn results(fleet: &Quickstart, code: &str) -> Vec<Value> {
    luciactl(fleet, "orders result --wait", &[code]).unwrap()["nodes"].as_array().unwrap().clone()
}

/// The end of a result with its exit code or signal: `done 0`, `killed 9`, `lost`.
pub(crate) fn describe_end(result: &Value) -> String {
    let summary = &result["summary"];
    let number = summary["exitCode"].as_u64().or_else(|| summary["signal"].as_u64());
    let end = summary["end"].as_str().unwrap_or_else(|| panic!("no end: {result}"));
    number.map_or_else(|| end.to_owned(), |number| format!("{end} {number}"))
}

/// Checks how an order for one node ends, and a part of its output or reason.
#[track_caller]
pub(crate) fn assert_ends(fleet: &Quickstart, code: &str, expected: &str, part: &str) -> Value {
    let result = results(fleet, code).remove(0);
    let text = [&result["output"], &result["summary"]["reason"]].map(|text| text.as_str().unwrap_or_default()).concat();
    assert!(
        describe_end(&result) == expected && text.contains(part),
        "not {expected} with {part:?}: {} {text:.6000}",
        result["summary"]
    );
    result
}

/// Opens the controller's database, as someone who has broken in.
pub(crate) fn open_database(fleet: &Quickstart) -> rusqlite::Connection {
    // SQLite resolves links itself, and would leave the machine's root. So one thread enters it, and opens the files.
    let root = fleet.site.root();
    let open = move || {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_FS).and_then(|()| nix::unistd::chroot(&root)).unwrap();
        let database = rusqlite::Connection::open("/var/lib/lucia/controller/store/controller.db").unwrap();
        database.execute_batch("UPDATE site SET id = id").unwrap();
        database
    };
    std::thread::spawn(open).join().unwrap()
}
