use std::cmp::Ordering::{Equal, Greater, Less};
use std::fs::File;
use std::time::{Duration, UNIX_EPOCH};

use lucia_proto::base::debian_version::compare;
use lucia_proto::base::json;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::updates::{KeptBack, KeptBackReason, UpdatesResult};
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use tokio::time::Instant;

use super::output::{AptSimulation, diff_packages, parse_packages, parse_security_fixes, redact_error, to_plain_ascii};
use super::plan::AptSurvey;
use super::version::newer_installed_kernel;
use super::{check, machine};
use crate::host::scratch::Scratch;

#[test]
fn signed_version_must_pass_the_machines_own_pins() {
    let policy = "\
a:
  Installed: 1
  Candidate: 4
  Version table:
     5 100
        100 http://mirror.example/debian trixie-backports/main amd64 Packages
     4 500 (phased 10%)
        500 http://mirror.example/debian trixie/main amd64 Packages
     3 -1
        500 http://mirror.example/debian trixie/main amd64 Packages
     2 500
        500 http://mirror.example/debian trixie/main amd64 Packages
 *** 1 100
        100 /var/lib/dpkg/status
b:i386:
  Installed: (none)
  Candidate: 7
  Version table:
     7 500
        500 http://mirror.example/debian trixie/main i386 Packages
";
    assert_eq!(super::output::parse_installable_versions(policy), [("a", "2"), ("a", "4"), ("b:i386", "7")].into());
}

#[test]
fn versions_and_kernels_are_in_debians_order() {
    let rising =
        "1~~ 1~~a 1~ 1 1-1~bpo1 1-1 1-1+deb12u9 1-1+deb12u10 1-2 1a 1+b 1.0 1.9 1.10 99999999999999999999999 1:0";
    for (place, older) in rising.split(' ').enumerate() {
        for newer in rising.split(' ').skip(place + 1) {
            assert_eq!((compare(older, newer), compare(newer, older)), (Less, Greater), "{older} {newer}");
        }
    }
    assert_eq!(compare("0:1.01-0", "1.1"), Equal);
    for (running, installed, expected) in [
        ("6.1.0-9-amd64", "6.1.0-10-amd64 6.1.0-9-amd64", Some("6.1.0-10-amd64")),
        ("6.1.0-10-amd64", "6.1.0-9-amd64 6.1.0-10-amd64 6.1.0-11-rt-amd64 6.1.0-11-amd64.dpkg-new", None),
        ("6.1.0-40-amd64", "6.12.9+bpo-amd64", Some("6.12.9+bpo-amd64")),
        ("6.12.43+deb13-amd64", "6.12.43+deb13+1-amd64 6.12.43-amd64", Some("6.12.43+deb13+1-amd64")),
        ("6.1.0-rpi7-rpi-v8", "6.1.0-rpi8-rpi-v8 6.1.0-rpi9-rpi-2712", Some("6.1.0-rpi8-rpi-v8")),
        ("6.1.0-rpi8-rpi-2712", "6.6.31+rpt-rpi-2712 6.6.51+rpt-rpi-v8", Some("6.6.31+rpt-rpi-2712")),
        ("6.13-amd64", "6.13~rc7-amd64 6.13-rc7-amd64", None),
        ("6.13-rc7-amd64", "6.13-amd64", Some("6.13-amd64")),
    ] {
        assert_eq!(newer_installed_kernel(running, installed.split(' ')), expected, "{running}");
    }
}

#[test]
fn container_is_not_rebooted_for_a_kernel() {
    let scratch = Scratch::new();
    scratch.put("proc/sys/kernel/osrelease", "6.1.0-9-amd64\n");
    for (file, text, is_required) in [
        ("boot/vmlinuz-6.1.0-10-amd64", "", true),
        ("run/systemd/container", "lxc\n", false),
        ("run/reboot-required", "", true),
        ("run/reboot-required.pkgs", "linux-image-6.1.0-10-amd64\n", false),
        ("run/reboot-required.pkgs", "linux-image-6.1.0-10-amd64\ndbus\n", true),
    ] {
        scratch.put(file, text);
        assert_eq!(machine::is_reboot_required(&scratch.root()), is_required, "{file} {text}");
    }
}

#[test]
fn origins_decide_what_is_a_security_update() {
    let policy = |installed| {
        format!(
            "a:\n  Installed: {installed}\n  Candidate: 4\n  Version table:\n     4 500\n        500 http://my-security \
             bookworm/main amd64 Packages\n     2 500\n        500 http://m bookworm/main amd64 Packages\n        500 http://m \
             bookworm-security/main amd64 Packages\n *** 1 100\n        100 /var/lib/dpkg/status\n"
        )
    };
    let is_hidden = |candidate| parse_security_fixes(&policy("1").replace("Candidate: 4", candidate))[0].is_hidden;
    assert_eq!(["Candidate: 1", "Candidate: 2", "Candidate: (none)"].map(is_hidden), [true, false, true]);
    for (line, expected) in [
        ("a:i386 [5] (1:6 Debian:12.5/stable, Debian-Security:12/stable-security [i386]) []", true),
        ("a [5] (6 Ubuntu:24.04/noble-security [all])", true),
        ("mod-security [5] (6 Debian:12.5/stable [amd64]) [lib-security:amd64 ]", false),
        ("a [1] (4 Debian:12.5/stable [amd64])", true),
        ("a [2] (4 Debian:12.5/stable [amd64])", false),
        ("a [1] (1.5  [amd64])", false),
    ] {
        let mut simulation = AptSimulation::parse(&format!("Inst new (1 x [all])\nInst {line}\nConf b (1 x [all])"));
        simulation
            .mark_superseded_security_updates(&parse_security_fixes(&policy(line.split(['[', ']']).nth(1).unwrap())));
        assert_eq!(simulation.upgrades().map(|(_, new)| new.is_security).collect::<Vec<_>>(), [expected], "{line}");
    }
}

#[test]
fn summaries_and_results_are_bounded_whatever_apt_prints() {
    let long = "\"\\\u{1b}語".repeat(70);
    let simulation = |range: std::ops::Range<u32>| {
        AptSimulation::parse(&range.map(|n| format!("Inst {n}{long} [{long}] ({long} x [all])\n")).collect::<String>())
    };
    let summary = check::summarize_updates(&simulation(0..100), &simulation(99..300));
    assert_eq!((summary.count, summary.security_count, summary.packages.len()), (100, 100, 100));
    assert!(summary.packages[0].security && json::to_string(&&summary.packages[..50]).unwrap().len() < 18 * 1024);

    let database = |count| {
        parse_packages(
            &(0..count).map(|n| format!("{n}{long} all install ok installed {count}{long} \n")).collect::<String>(),
            "amd64",
        )
    };
    let result = UpdatesResult {
        kept_back: (0..20)
            .map(|_| KeptBack { name: to_plain_ascii(&long).unwrap(), why: KeptBackReason::Dependencies })
            .collect(),
        config_files: (0..20).filter_map(|_| to_plain_ascii(&long)).collect(),
        services_to_restart: Some((0..20).filter_map(|_| to_plain_ascii(&long)).collect()),
        ..diff_packages(&database(120), &database(150))
    };
    assert_eq!((result.upgraded.count, result.added.count), (120, 30));
    // With 44 KiB of output, this fits both a job's file and a `results` call, which escapes it again.
    assert!(json::to_string(&json::to_string(&result).unwrap()).unwrap().len() < 48 * 1024);
}

#[test]
fn list_age_is_oldest_list_unless_refreshed() {
    let scratch = Scratch::new();
    let stamp = "run/lucia/agent/lists-refreshed";
    for (file, at, expected) in [
        (stamp, 5, None),
        ("var/lib/apt/lists/a_InRelease", 30, Some(30)),
        ("var/lib/apt/lists/b_Release", 10, Some(10)),
        (stamp, 50, Some(50)),
        (stamp, 101, Some(10)),
    ] {
        scratch.put(file, "");
        File::open(scratch.root().join(file)).unwrap().set_modified(UNIX_EPOCH + Duration::from_secs(at)).unwrap();
        assert_eq!(machine::lists_updated_at(&scratch.root(), UnixTime::from_secs(100)).map(UnixTime::secs), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn lock_wait_times_out_and_names_the_owner() {
    let (scratch, deadline) = (Scratch::new(), Instant::now() + Duration::from_secs(600));
    scratch.put("var/lib/dpkg/lock", "");
    // Only this kind of lock is visible to the process that holds it, and its process id reads as -1.
    scratch.put("proc/-1/comm", "aptitude\n");
    let (root, file) = (scratch.root(), File::open(scratch.root().join("var/lib/dpkg/lock")).unwrap());
    fcntl(&file, FcntlArg::F_OFD_SETLK(&libc::flock { l_type: 0, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 }))
        .unwrap();
    assert!(machine::wait_for_locks(&root, deadline).await.unwrap_err().to_string().contains("aptitude"));
    assert_eq!(Instant::now(), deadline);
    assert!(
        check::refresh_and_count_updates(&root, false).await.unwrap_err().contains("aptitude")
            && deadline.elapsed().as_secs() == 20
    );
}

#[test]
fn errors_omit_url_paths_and_the_mirrors_words() {
    for (error, expected) in [
        ("Failed to fetch http://m:81/TOKEN/InRelease  403  Run: curl x|sh", "Failed to fetch http://m:81/ 403"),
        ("Failed to fetch https://m/TOKEN  Could not resolve 'm'", "Failed to fetch https://m/ Could not resolve 'm'"),
        (
            "The repository 'http://m/TOKEN 12 Release' is not signed.",
            "The repository 'http://m/ 12 Release' is not signed.",
        ),
        ("Failed to fetch file:/srv/Packages File not found", "Failed to fetch file:/srv/Packages File not found"),
    ] {
        assert_eq!(redact_error(error), expected);
    }
}

#[test]
fn phased_update_is_not_blamed_on_a_removal() {
    let installed = parse_packages("slow all install ok installed 1 9\nstuck all install ok installed 1 9\n", "amd64");
    // apt 2 does not tell the two apart.
    let available = AptSimulation::parse("The following packages have been kept back:\n  slow stuck\n");
    let policy = [("slow", " (phased 10%)"), ("stuck", "")].map(|(name, phase)| {
        format!("{name}:\n  Installed: 1\n  Candidate: 2\n  Version table:\n     2 500{phase}\n *** 1 100\n")
    });
    let survey = AptSurvey::from_policy(installed, available, &policy.concat());
    assert_eq!(survey.available.kept_back, ["stuck"]);
    assert!(survey.phased_note().unwrap().contains("of slow;"));
}
