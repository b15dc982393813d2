//! Hard resets at random moments of everything that writes to a node's disk.

use std::io;
use std::time::Duration;

use lucia_proto::base::limits::{LEAF_BACKDATE, RENEW_UNDER};

use super::install::serve_example;
use crate::packages::Suite;
use crate::qemu::check::{ensure, pause};
use crate::qemu::guest::{Guest, Hardware};
use crate::qemu::rig::{NODE, Rig, text_at};
use crate::quickstart::SAMPLE_RELEASES;

const RESETS: usize = 20;
/// A crash may leave a pending file, which is hidden, and a job's reserve of disk space. Neither is ever read.
const FIND_EMPTY_FILES: &str =
    "find /etc/lucia /usr/lib/lucia /var/lib/lucia -type f -empty ! -path '*/.*' ! -name '*.partial'";

#[derive(Clone, Copy, Debug)]
enum Activity {
    Enrollment,
    Renewal,
    Script,
    Update,
}

impl Activity {
    const ALL: [Self; 4] = [Self::Enrollment, Self::Renewal, Self::Script, Self::Update];

    /// Returns about how long it takes with KVM, in seconds.
    const fn seconds(self) -> u64 {
        match self {
            Self::Renewal | Self::Script => 1,
            Self::Enrollment => 2,
            Self::Update => 4,
        }
    }
}

pub(super) fn node_survives_twenty_resets(rig: &Rig<'_>) -> io::Result<()> {
    // Each certificate is due for renewal by the next boot.
    rig.fleet
        .site
        .shell(&format!("echo {} >/etc/lucia-test-certificate", (LEAF_BACKDATE + RENEW_UNDER).as_secs() + 10))?;
    let mut guest = join_as_after_the_installer(rig)?;
    guest.run(&format!(
        "{SAMPLE_RELEASES}shorten_trials 3; echo 3 >/etc/lucia-test-heartbeat; : >/var/tmp/runs; sync"
    ))?;
    for (round, activity) in (1..=RESETS).zip(Activity::ALL.into_iter().cycle()) {
        let expiry = rig.node(NODE)?.node.certificate_expires_at;
        let order = begin(rig, &mut guest, activity, round)?;
        let delay = rig.pause_randomly(activity.seconds(), round);
        guest.reset()?;

        rig.wait_until_online(&mut guest, NODE)?;
        let outcome = match (activity, order) {
            (_, Some(code)) => wait_for_end(rig, &code)?,
            (Activity::Renewal, None) => rig.wait_for("a new certificate", || {
                ensure(rig.node(NODE)?.node.certificate_expires_at > expiry, "it has the old one")
                    .map(|()| "renewed".to_owned())
            })?,
            (_, None) => "managed".to_owned(),
        };
        rig.wait_for("the node to settle", || {
            guest.run("test ! -L /usr/lib/lucia/watcher; if systemctl is-active lucia-join; then false; fi; lucia-node-agent why")
        })?;
        let empty = guest.run(FIND_EMPTY_FILES)?;
        ensure(empty.is_empty(), format_args!("reset {round} left empty files\n{empty}"))?;
        let repeated = guest.run("sort /var/tmp/runs | uniq -d")?;
        ensure(repeated.is_empty(), format_args!("the script of round {repeated} ran twice"))?;
        if matches!(activity, Activity::Script) && outcome == "done" {
            guest.run(&format!("grep -x {round} /var/tmp/runs"))?;
        }
        ensure(!rig.node(NODE)?.node.frozen, "the node is frozen")?;
        rig.log(format_args!("survived reset {round} of {RESETS}, {delay:.1?} into {activity:?}: {outcome}"));
    }
    Ok(())
}

/// Runs the preseed's late command on an installed system, and approves the machine at its next boot.
fn join_as_after_the_installer<'a>(rig: &'a Rig<'_>) -> io::Result<Guest<'a>> {
    let preseed = serve_example(rig, "preseed.cfg")?;
    let (_, late_command) = preseed.split_once("preseed/late_command string").unwrap_or_default();
    let mut guest = rig.boot_installed(Suite::Bookworm, &Hardware::new("node", 1))?;
    guest.run(&format!(
        "ln -s / /target; in-target() {{ \"$@\"; }}; {} && rm /target && sync",
        late_command.trim_end()
    ))?;
    rig.open_window()?;
    guest.reset()?;
    rig.approve(&guest.read_fingerprint()?, &format!("--hostname {NODE}"))?;
    rig.wait_until_online(&mut guest, NODE)?;
    rig.log("joined at boot, after the preseed's late command");
    Ok(guest)
}

/// Starts an activity, and returns the code of its order if it has one.
fn begin(rig: &Rig<'_>, guest: &mut Guest<'_>, activity: Activity, round: usize) -> io::Result<Option<String>> {
    let sign = |words: &str| rig.json_field(&format!("{words} --yes --no-wait"), "/code").map(Some);
    // Every other time, the random delay starts in the middle of the activity, or it would rarely get that far.
    let skip_ahead = |guest: &mut Guest<'_>, condition: &str| match (round - 1) / Activity::ALL.len() % 2 {
        0 => guest.run(&format!("timeout 300 bash -c 'until {condition}; do sleep 0.2; done'")).map(drop),
        _ => Ok(()),
    };
    match activity {
        Activity::Enrollment => {
            rig.open_window()?;
            // The preseed's unit, which joins again at each boot until that has succeeded.
            guest.run("lucia-node-agent leave --yes; systemctl enable lucia-join; sync; systemctl start lucia-join")?;
            let node_id = rig.wait_for("a new key", || {
                let status = guest.run("lucia-node-agent status --json || true")?;
                text_at(&status, "/nodeId")
            })?;
            // The console also shows the fingerprints of earlier rounds.
            let fingerprint = rig.wait_for("its fingerprint on the console", || {
                let shown = guest.read_fingerprint()?;
                ensure(shown.node_id().as_str() == node_id, "it shows another").map(|()| shown)
            })?;
            rig.approve(&fingerprint, &format!("--hostname {NODE} --replaces {NODE}")).map(|()| None)
        }
        Activity::Renewal => {
            // For an hour, the controller would repeat its last answer.
            rig.fleet.site.shell("rm -f /var/lib/lucia/controller/nodes/enrollment-requests/*.json")?;
            // The first start asks for the certificate, and the second fetches and stores it at once.
            guest.run("systemctl restart lucia-node-agent")?;
            pause(rig.context.accelerator.scale(1) + Duration::from_secs(1));
            guest.run("systemctl restart lucia-node-agent").map(|_| None)
        }
        Activity::Script => {
            let code = sign(&format!("exec {NODE} -c 'echo {round} >>/var/tmp/runs; sync /var/tmp/runs; sleep 1'"))?;
            skip_ahead(guest, &format!("grep -qx {round} /var/tmp/runs")).map(|()| code)
        }
        Activity::Update => {
            rig.fleet.laptop.shell(&format!("{SAMPLE_RELEASES}release /tmp/release 99.0.{round}"))?;
            let code = sign(&format!("agents update /tmp/release {NODE}"))?;
            skip_ahead(guest, "test -L /usr/lib/lucia/watcher").map(|()| code)
        }
    }
}

/// A job that a reset interrupted may fail or be lost, but it must end.
fn wait_for_end(rig: &Rig<'_>, code: &str) -> io::Result<String> {
    let result = rig.as_owner(&format!("luciactl --json orders result --wait {code} || true"))?;
    let reason = text_at(&result, "/nodes/0/summary/reason").map(|reason| format!(" ({reason})")).unwrap_or_default();
    let status = text_at(&result, "/nodes/0/status")?;
    ensure(["done", "failed", "lost"].contains(&status.as_str()), format_args!("the order has not ended\n{result}"))?;
    Ok(status + &reason)
}
