//! The real program on volumes that Debian's tools have made.

#![expect(clippy::unwrap_used, clippy::disallowed_methods, reason = "a test runs programs, and stops where it stands")]

use std::process::Command;

/// Runs shell in a new machine's root, starts it twice, and returns its hostname, status and console.
fn boot_with(make_volume: &str) -> String {
    let script = format!(
        r#"root=$(mktemp -d); trap 'rm -r "$root"' EXIT; cd "$root"; umask 022; chmod 755 .
        mkdir -p dev etc var/lib/lucia; mkdir -m 700 var/lib/lucia/contact; touch dev/console dev/sda meta-data
        echo image >etc/hostname; echo '{{"network": {{"hostname": "edge-1"}}}}' >user-data
        {make_volume}
        "$0" --root "$root" prepare; "$0" --root "$root" prepare
        cat etc/hostname; "$0" --root "$root" status --json; cat dev/console"#
    );
    let output = Command::new("sh").args(["-ec", &script, env!("CARGO_BIN_EXE_lucia-node-contact")]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn iso(options: &str) -> String {
    format!("genisoimage -quiet {options} -o dev/sr0 user-data meta-data")
}

#[test]
fn status_says_joined_only_while_it_is_a_node() {
    let with_agent_files =
        "mkdir etc/lucia var/lib/lucia/agent; touch etc/lucia/agent.toml; cd var/lib/lucia/agent; touch";
    for (files, state) in [("node.key installed.json", "joined"), ("node.key", "joining"), ("status.json", "left")] {
        let output = boot_with(&format!("({with_agent_files} {files})"));
        assert!(output.contains(&format!("\"state\":\"{state}\"")), "{files}: {output}");
    }
}

mod system {
    use super::*;

    #[test]
    fn volume_labeled_cidata_is_read_as_iso_or_fat() {
        let fat = "mformat -C -f 1440 -v CIDATA -i dev/vdb1 ::; mcopy -i dev/vdb1 user-data ::";
        for volume in [&iso("-V cidata -J -r"), &iso("-V CIDATA -r"), &iso("-V cidata -J"), fat] {
            let output = boot_with(volume);
            assert!(output.starts_with("edge-1\n") && !output.contains("ignoring"), "{volume}: {output}");
        }
    }

    #[test]
    fn other_volumes_are_ignored_and_broken_ones_explained() {
        let after = |command: &str| format!("{command}; {}", iso("-V cidata -J -r"));
        for (volume, is_explained) in [
            (iso("-V backup -J -r"), false),
            (format!("{}; mv dev/sr0 dev/dm-0", iso("-V cidata -J -r")), false),
            (after("echo '#cloud-config' >user-data"), false),
            (after("echo '{\"network\": ' >user-data"), true),
            (after("head -c 300000 /dev/zero | tr '\\0' ' ' >>user-data"), true),
            (iso("-V cidata"), true),
        ] {
            let output = boot_with(&volume);
            assert!(output.starts_with("image\n") && output.contains("\"unconfigured\""), "{volume}: {output}");
            assert_eq!(output.contains("ignoring"), is_explained, "{volume}: {output}");
        }
    }
}
