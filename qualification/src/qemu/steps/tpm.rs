//! A key that is sealed with a TPM, which swtpm emulates.

use std::fs::File;
use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::copies::become_second_node;
use crate::packages::Suite;
use crate::program::Program;
use crate::qemu::check::{ensure, ensure_contains};
use crate::qemu::guest::{Guest, Hardware};
use crate::qemu::rig::{NODE, Rig, text_at};

const RESETS: usize = 5;
/// Twice the goal, since the agent starts while an emulated machine is busiest.
const UNSEAL_MILLIS_MAX: u64 = 10_000;
/// swtpm locks after three failures. This is what Windows sets, and so what many real TPMs have.
const USUAL_LOCKOUT: &str =
    "tpm2_dictionarylockout --setup-parameters --max-tries=32 --recovery-time=600 --lockout-recovery-time=86400";
const KEY_FILE: &str = "/var/lib/lucia/agent/node.key";
/// Where the secret number is in a P-256 key's PKCS #8 form (RFC 5958, RFC 5915).
const SCALAR: std::ops::Range<usize> = 36..68;

pub(super) fn sealed_key_stays_with_its_machine(rig: &Rig<'_>, suite: Suite) -> io::Result<()> {
    let hardware = Hardware { has_tpm: true, ..Hardware::new("node", 1) };
    let mut guest = rig.boot_installed(suite, &hardware)?;
    rig.install_package(&mut guest, "lucia-node-agent")?;
    if suite == Suite::Bookworm {
        let refusal = guest.run_failing(&format!("lucia-node-agent join {} --tpm", rig.site_arguments()))?;
        ensure_contains(&refusal, "apt install tpm2-tools")?;
        guest.run(&format!(
            "test ! -e {KEY_FILE}; test ! -e /etc/lucia/root.pem; apt-get -qq update; apt-get -qq install tpm2-tools"
        ))?;
    }
    guest.run(USUAL_LOCKOUT)?;
    rig.join(&mut guest, NODE, "--tpm")?;
    ensure(
        rig.json_field(&format!("nodes show {NODE}"), "/keyStorage")? == "tpm",
        "luciactl does not show the key as sealed",
    )?;
    guest.reboot()?;
    rig.wait_until_online(&mut guest, NODE)?;
    for round in 1..=RESETS {
        rig.pause_randomly(1, round);
        guest.reset()?;
        rig.wait_until_online(&mut guest, NODE)?;
        let took = guest.run("journalctl -b -u lucia-node-agent -o cat | grep unsealed")?;
        let millis = took.split(' ').find_map(|word| word.parse::<u64>().ok());
        ensure(millis.is_some_and(|millis| millis < UNSEAL_MILLIS_MAX), &took)?;
        rig.log(format_args!("survived reset {round} of {RESETS}: {took}"));
    }
    rig.log(guest.run("tpm2_getcap properties-variable | grep LOCKOUT_COUNTER")?);
    // A job unseals the key for its download.
    rig.fleet.laptop.shell(&format!("{}release /tmp/release 99.0.0", crate::quickstart::SAMPLE_RELEASES))?;
    guest.run("echo 3 | tee /etc/lucia-test-heartbeat >/etc/lucia-test-trial-stable")?;
    rig.as_owner(&format!("luciactl agents update /tmp/release {NODE} --yes"))?;
    rig.wait_for("the trial to end", || guest.run("test ! -L /usr/lib/lucia/watcher; rm /etc/lucia-test-heartbeat"))?;

    let credential = text_at(&guest.run(&format!("cat {KEY_FILE}"))?, "/credential")?;
    let pem =
        guest.run(&format!("echo '{credential}' | systemd-creds decrypt --name=lucia-node-key - - 2>/dev/null"))?;
    guest.shut_down()?;
    ensure(!is_key_on_disk(rig, &hardware, &pem)?, "the key is in the raw disk image")?;
    rig.log("updated the agent; the key is nowhere in the raw disk image");

    let copy = Hardware { has_tpm: true, ..Hardware::new("copy", 2) };
    rig.copy_disk(&hardware, &copy)?;
    let (mut guest, mut copy) = (Guest::power_on(rig.host(), &hardware)?, Guest::boot(rig.host(), &copy)?);
    guest.log_in()?;
    ensure_contains(&rig.wait_for_diagnosis(&mut copy, "TPM")?, "rekey")?;
    ensure_contains(
        &copy.run_failing("systemctl is-active lucia-node-agent && lucia-node-agent status --json")?,
        "\"heartbeats\":0",
    )?;
    rig.wait_until_online(&mut guest, NODE)?;
    become_second_node(rig, &mut copy, "--tpm")?;
    rig.run_script("web-1,web-2")?;
    drop(copy);

    guest.run("lucia-node-agent key unseal; sync")?;
    ensure(guest.run(&format!("cat {KEY_FILE}"))? == pem, "unsealing gave another key")?;
    guest.shut_down()?;
    ensure(is_key_on_disk(rig, &hardware, &pem)?, "the search cannot find a key that is on the disk")?;
    let mut guest = Guest::boot(rig.host(), &hardware)?;
    rig.wait_until_online(&mut guest, NODE)?;
    guest.run("lucia-node-agent key seal")?;
    rig.wait_until_healthy(&mut guest)?;
    guest.shut_down()?;

    let mut guest = Guest::boot(rig.host(), &Hardware { has_tpm: false, ..hardware })?;
    rig.wait_for_diagnosis(&mut guest, "no TPM 2.0")?;
    guest.run(&format!("lucia-node-agent leave --yes --force; test ! -e {KEY_FILE}")).map(drop)
}

/// Searches every block of the disk for the key's secret, as bytes and as the PEM line that has most of it.
fn is_key_on_disk(rig: &Rig<'_>, hardware: &Hardware, pem: &str) -> io::Result<bool> {
    let lines: Vec<_> = pem.lines().filter(|line| !line.starts_with('-')).collect();
    let der = STANDARD.decode(lines.concat()).map_err(io::Error::other)?;
    // grep takes a pattern per line, and skips the disk's holes quickly only if a zero ends its input lines.
    let bytes =
        der.get(SCALAR).and_then(|scalar| scalar.split(|byte| b"\n\0".contains(byte)).max_by_key(|part| part.len()));
    let (Some(bytes), Some(line)) = (bytes, lines.get(1)) else {
        return Err(io::Error::other("that is not a P-256 key"));
    };
    std::fs::write(rig.dir.join("patterns"), [bytes, line.as_bytes()].join(&b'\n'))?;
    rig.qemu_img(&format!("convert -O raw {} disk.raw", hardware.disk()))?;
    let mut grep = Program::Grep.command_with_time_limit();
    grep.current_dir(&rig.dir).env("LC_ALL", "C").args(["-qzF", "-f", "patterns"]);
    let status = grep.stdin(File::open(rig.dir.join("disk.raw"))?).status()?;
    std::fs::remove_file(rig.dir.join("disk.raw"))?;
    ensure(matches!(status.code(), Some(0 | 1)), format_args!("grep: {status}")).map(|()| status.success())
}
