//! One virtual machine: QEMU, controlled through QMP, with its serial console and a root shell over SSH.
//!
//! QEMU runs in the step's directory, and opens every disk with its `file` driver, which refuses devices.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lucia_proto::pki::key::Fingerprint;
use serde_json::{Value, json};

use super::accelerator::Accelerator;
use super::check::{ensure, wait_until};
use super::fixture::LIVE_MEDIUM;
use crate::network::Network;
use crate::program::Program;
use crate::terminal::Terminal;
use crate::wait::wait_for;

const QMP_LIMIT: Duration = Duration::from_secs(60);
/// Limits with KVM, in seconds.
const BOOT_LIMIT: u64 = 90;
const COMMAND_LIMIT: u64 = 600;
const END_OF_COMMAND: &str = "\n--- exit status ";
const COMMAND_FAILED: &str = "--- the command failed";
/// The way from a step's directory to the fixture.
pub(super) const FIXTURE: &str = "../..";

/// Where guests run.
#[derive(Clone, Copy, Debug)]
pub(super) struct GuestHost<'a> {
    pub(super) network: &'a Network,
    pub(super) dir: &'a Path,
    pub(super) accelerator: Accelerator,
}

/// A machine's parts.
#[derive(Clone, Debug, Default)]
pub(super) struct Hardware {
    /// Names its files, such as `NAME.qcow2` and `NAME.console.log`.
    pub(super) name: &'static str,
    /// Decides its addresses.
    pub(super) number: u8,
    pub(super) has_uefi: bool,
    pub(super) has_tpm: bool,
    /// Another disk, `NAME.qcow2`. It comes first, so that taking the first disk is a mistake.
    pub(super) other_disk: Option<&'static str>,
    pub(super) has_live_medium: bool,
    /// Further arguments of QEMU.
    pub(super) arguments: Vec<String>,
}

impl Hardware {
    pub(super) fn new(name: &'static str, number: u8) -> Self {
        Self { name, number, ..Self::default() }
    }

    pub(super) fn with_arguments(&self, arguments: &[&str]) -> Self {
        Self { arguments: arguments.iter().map(|&argument| argument.to_owned()).collect(), ..self.clone() }
    }

    pub(super) fn disk(&self) -> String {
        format!("{}.qcow2", self.name)
    }

    pub(super) fn mac_address(&self) -> String {
        format!("52:54:00:73:00:{:02x}", self.number)
    }

    pub(super) fn address(&self, network: &Network) -> Ipv4Addr {
        network.plug(self.number.saturating_add(100)).address
    }

    fn qemu_arguments(&self, tap: &str) -> Vec<String> {
        let name = self.name;
        // GRUB for BIOS hangs without a graphics card. There is no random number device on purpose.
        let mut line = format!(
            "-machine q35 -m 2G -nodefaults -device VGA -display none -qmp unix:{name}.qmp,server=on,wait=off \
             -chardev stdio,id=console,signal=off,logfile={name}.console.log,logappend=on -serial chardev:console \
             -netdev tap,id=lan,ifname={tap},script=no,downscript=no -device virtio-net-pci,netdev=lan,romfile=,mac={}",
            self.mac_address()
        );
        for disk in self.other_disk.into_iter().chain([name]) {
            // A guest's reset loses its own cache and not the host's, so flushing that would only cost time.
            // The raw node is where `fail_disk` inserts errors.
            line += &format!(
                " -blockdev qcow2,node-name={disk}-image,file.driver=file,file.filename={disk}.qcow2,file.cache.no-flush=on \
                 -blockdev raw,node-name={disk},file={disk}-image \
                 -device virtio-blk-pci,drive={disk},serial={disk},werror=report{}",
                if disk == name { ",bootindex=1" } else { "" }
            );
        }
        if self.has_live_medium {
            line += &format!(
                " -blockdev file,node-name=medium,read-only=on,filename={FIXTURE}/{LIVE_MEDIUM} -device virtio-blk-pci,drive=medium"
            );
        }
        if self.has_uefi {
            line += " -bios OVMF.fd";
        }
        if self.has_tpm {
            line += &format!(
                " -chardev socket,id=swtpm,path={name}.swtpm -tpmdev emulator,id=tpm,chardev=swtpm -device tpm-tis,tpmdev=tpm"
            );
        }
        line.split(' ').map(str::to_owned).chain(self.arguments.iter().cloned()).collect()
    }
}

/// A machine that is on. Dropping it cuts the power.
#[derive(Debug)]
pub(super) struct Guest<'a> {
    host: GuestHost<'a>,
    pub(super) hardware: Hardware,
    shell: Option<Terminal>,
    /// QEMU itself, whose standard output is the serial port.
    pub(super) console: Terminal,
    qmp: BufReader<UnixStream>,
    _tpm: Option<Terminal>,
}

impl<'a> Guest<'a> {
    pub(super) fn power_on(host: GuestHost<'a>, hardware: &Hardware) -> io::Result<Self> {
        let name = hardware.name;
        let tpm = hardware.has_tpm.then(|| start_tpm(host.dir, name)).transpose()?;
        let (tap, socket) = (host.network.add_tap(hardware.number)?, format!("{name}.qmp"));
        let _ = fs::remove_file(host.dir.join(&socket));
        let mut qemu = host.network.command_ending_with_caller(&Program::Qemu);
        qemu.current_dir(host.dir).args(host.accelerator.arguments()).args(hardware.qemu_arguments(&tap));
        let console = Terminal::spawn(qemu, &format!("the console of {name}"))?;
        // A socket's path has room for only 107 bytes.
        let dir = File::open(host.dir)?;
        let path = PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd())).join(socket);
        let qmp = wait_for(QMP_LIMIT, || UnixStream::connect(&path).ok());
        let qmp = qmp.ok_or_else(|| io::Error::other("QEMU did not start; its message is above"))?;
        qmp.set_read_timeout(Some(QMP_LIMIT))?;
        let console = console.with_timeout(host.accelerator.scale(COMMAND_LIMIT));
        let mut guest =
            Self { host, hardware: hardware.clone(), shell: None, console, qmp: BufReader::new(qmp), _tpm: tpm };
        guest.qmp("qmp_capabilities", &json!({})).map(|_| guest)
    }

    /// Powers the machine on and logs in.
    pub(super) fn boot(host: GuestHost<'a>, hardware: &Hardware) -> io::Result<Self> {
        let mut guest = Self::power_on(host, hardware)?;
        guest.log_in().map(|()| guest)
    }

    /// Runs a command of the QEMU Machine Protocol, and returns its result.
    pub(super) fn qmp(&mut self, command: &str, arguments: &Value) -> io::Result<Value> {
        writeln!(self.qmp.get_mut(), "{}", json!({"execute": command, "arguments": arguments}))?;
        for line in (&mut self.qmp).lines() {
            let message: Value = serde_json::from_str(&line?)?;
            ensure(message.get("error").is_none(), format_args!("QEMU refused {command}: {message}"))?;
            if let Some(result) = message.get("return") {
                return Ok(result.clone());
            }
        }
        Err(io::Error::other(format!("QEMU exited during {command}")))
    }

    /// Presses the reset button, and logs in again.
    pub(super) fn reset(&mut self) -> io::Result<()> {
        self.qmp("system_reset", &json!({}))?;
        self.log_in()
    }

    /// Reboots cleanly, and logs in again.
    pub(super) fn reboot(&mut self) -> io::Result<()> {
        let before = self.boot_id()?;
        // The timer lets the shell report that it got the command, before the next login closes it.
        self.run("systemd-run --on-active=1 --timer-property=AccuracySec=1ms systemctl reboot")?;
        wait_until("the reboot", self.host.accelerator.scale(2 * BOOT_LIMIT), || {
            self.log_in()?;
            ensure(self.boot_id()? != before, "it is still in the same boot")
        })
    }

    /// Shuts the machine down cleanly.
    pub(super) fn shut_down(mut self) -> io::Result<()> {
        self.start("systemctl poweroff")?;
        self.console.finish().map(drop)
    }

    /// Opens a new root shell as soon as the machine allows it.
    pub(super) fn log_in(&mut self) -> io::Result<()> {
        let GuestHost { network, dir, accelerator } = self.host;
        let options = "-F none -o BatchMode=yes -o ConnectTimeout=20 -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null \
            -o KexAlgorithms=curve25519-sha256 -o LogLevel=QUIET";
        let login = format!("root@{}", self.hardware.address(network));
        wait_until(&format!("{} to boot and accept SSH", self.hardware.name), accelerator.scale(BOOT_LIMIT), || {
            let mut ssh = network.command_ending_with_caller(&Program::Ssh);
            ssh.current_dir(dir).args(options.split(' ')).args(["-i", &format!("{FIXTURE}/ssh-key"), &login, "bash"]);
            self.shell = Some(Terminal::spawn(ssh, &login)?.with_timeout(accelerator.scale(BOOT_LIMIT) / 5));
            self.run("true")
        })?;
        self.shell = self.shell.take().map(|shell| shell.with_timeout(accelerator.scale(COMMAND_LIMIT)));
        Ok(())
    }

    /// Starts a script in the root shell. It ends at its first failing command.
    pub(super) fn start(&mut self, script: &str) -> io::Result<()> {
        self.shell()?.answer(&format!("(set -eo pipefail\n{script}\n) </dev/null 2>&1; echo \"{END_OF_COMMAND}$?\""))
    }

    /// Like [`Self::start`], for a command whose output also goes to the console.
    pub(super) fn start_on_console(&mut self, command: &str) -> io::Result<()> {
        self.start(&format!("{command} 2>&1 | tee /dev/console || {{ echo '{COMMAND_FAILED}' >/dev/console; false; }}"))
    }

    /// Reads the console up to `text`, unless a command fails there first.
    pub(super) fn read_console_until(&mut self, text: &str) -> io::Result<()> {
        let shown = self.console.read_until_any(&[text, COMMAND_FAILED])?;
        ensure(shown.is_some_and(|shown| shown.ends_with(text)), format_args!("the console did not show {text:?}"))
    }

    /// Waits for the script that was started, and returns its exit status and output.
    pub(super) fn wait(&mut self) -> io::Result<(u8, String)> {
        let output = self.shell()?.read_until(END_OF_COMMAND)?;
        let status = self.shell()?.read_until("\n")?.trim().parse().map_err(io::Error::other)?;
        Ok((status, output.trim_end_matches(END_OF_COMMAND).trim().to_owned()))
    }

    /// Waits for the script that was started to succeed, and returns its output.
    pub(super) fn finish(&mut self) -> io::Result<String> {
        let (status, output) = self.wait()?;
        ensure(status == 0, format_args!("a command on {} exited with {status}\n{output}", self.hardware.name))
            .map(|()| output)
    }

    /// Runs a script that must succeed, and returns its output.
    pub(super) fn run(&mut self, script: &str) -> io::Result<String> {
        self.start(script)?;
        self.finish().map_err(|error| io::Error::other(format!("{error}\nThe command was: {script}")))
    }

    /// Runs a script that must fail, and returns its output.
    pub(super) fn run_failing(&mut self, script: &str) -> io::Result<String> {
        self.start(script)?;
        let (status, output) = self.wait()?;
        ensure(status != 0, format_args!("{script:?} should have failed\n{output}")).map(|()| output)
    }

    fn shell(&mut self) -> io::Result<&mut Terminal> {
        self.shell.as_mut().ok_or_else(|| io::Error::other("not logged in"))
    }

    pub(super) fn boot_id(&mut self) -> io::Result<String> {
        self.run("cat /proc/sys/kernel/random/boot_id")
    }

    /// Reads the next fingerprint that appears on the console. Its rows may have a prefix or a frame, and other
    /// messages between them.
    pub(super) fn read_fingerprint(&mut self) -> io::Result<Fingerprint> {
        self.read_console_until("Fingerprint:")?;
        let mut digits = String::new();
        while digits.len() < 64 {
            let line = self.console.read_until("\n")?;
            let is_group = |word: &&str| word.len() == 4 && word.chars().all(|c| c.is_ascii_hexdigit());
            let row: String = line.split_whitespace().filter(is_group).collect();
            digits += if row.len() == 32 { &row } else { "" };
        }
        digits.parse().map_err(io::Error::other)
    }

    /// Reads the 64 hex digits that next follow `label` on the console.
    pub(super) fn read_digest_after(&mut self, label: &str) -> io::Result<Fingerprint> {
        self.read_console_until(label)?;
        self.console.read_until("\n")?.trim().parse().map_err(io::Error::other)
    }

    /// Returns how many bytes have been written to a disk since the power came on.
    pub(super) fn bytes_written(&mut self, disk: &str) -> io::Result<u64> {
        let all = self.qmp("query-blockstats", &json!({}))?;
        let found =
            all.as_array().into_iter().flatten().find(|it| it.get("node-name").is_some_and(|name| name == disk));
        found
            .and_then(|it| it.pointer("/stats/wr_bytes")?.as_u64())
            .ok_or_else(|| io::Error::other(format!("no {disk} in {all}")))
    }

    /// Makes every write to the machine's disk fail with EIO, until the power is cut.
    pub(super) fn fail_disk(&mut self) -> io::Result<()> {
        let (disk, errors) = (self.hardware.name, json!([{"event": "write_aio", "iotype": "write", "errno": 5}]));
        let faulty = json!({"driver": "blkdebug", "node-name": "faulty", "image": format!("{disk}-image"), "inject-error": errors});
        self.qmp("blockdev-add", &faulty)?;
        self.qmp("blockdev-reopen", &json!({"options": [{"driver": "raw", "node-name": disk, "file": "faulty"}]}))
            .map(drop)
    }
}

/// Starts the machine's TPM. Its state outlasts the power, in the directory `NAME.tpm`.
fn start_tpm(dir: &Path, name: &str) -> io::Result<Terminal> {
    let socket = dir.join(format!("{name}.swtpm"));
    let _ = fs::remove_file(&socket);
    fs::create_dir_all(dir.join(format!("{name}.tpm")))?;
    let mut swtpm = Program::Swtpm.command_ending_with_caller();
    let line = format!("socket --tpm2 --tpmstate dir={name}.tpm --ctrl type=unixio,path={name}.swtpm");
    swtpm.current_dir(dir).stderr(File::create(dir.join("swtpm.log"))?).args(line.split(' '));
    let swtpm = Terminal::spawn(swtpm, "swtpm")?;
    wait_for(QMP_LIMIT, || socket.exists().then_some(()))
        .map(|()| swtpm)
        .ok_or_else(|| io::Error::other("swtpm did not start"))
}
