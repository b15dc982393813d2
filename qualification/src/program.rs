//! The complete list of programs that this crate starts.

use std::path::{Path, PathBuf};
use std::process::Command;

/// A program the qualification may start.
#[derive(Debug, Clone)]
pub enum Program {
    /// `ip` of iproute2: links and addresses of namespaces we made.
    Ip,
    /// `nsenter` of util-linux: runs something inside a node or a network.
    Nsenter,
    /// `systemd-nspawn`, on hosts which run systemd themselves.
    Nspawn,
    /// `systemd-analyze`: checks unit files.
    SystemdAnalyze,
    /// `setpriv` of util-linux, which starts a node's init with fewer capabilities.
    Setpriv,
    /// `openssl`, which creates the root and intermediate for step-ca.
    Openssl,
    /// `ssh-keygen` of openssh-client, for the demo's user.
    SshKeygen,
    /// `certutil` of libnss3-tools, which makes the demo's browser trust the demo's root.
    Certutil,
    /// `script` of util-linux, which gives a program a terminal.
    Script,
    /// `install` of coreutils, to write an executable without ever opening it for writing in this process.
    Install,
    /// QEMU for amd64.
    Qemu,
    /// `qemu-img`, which creates and converts disk images.
    QemuImg,
    /// `swtpm`, a guest's TPM.
    Swtpm,
    /// `dnsmasq`, which gives guests their addresses and names.
    Dnsmasq,
    /// `ssh`, for a shell on a guest.
    Ssh,
    /// `apt-helper`, which downloads as the host's apt does.
    AptHelper,
    /// `grep`, which searches a disk image.
    Grep,
    /// `dpipe` of vdeplug, which joins two taps through a delay. Not every kernel has netem.
    Dpipe,
    /// `timeout` of coreutils.
    Timeout,
    /// A binary of this workspace, by its path.
    Built(PathBuf),
}

impl Program {
    /// Returns the program's name or path.
    pub fn path(&self) -> &Path {
        match self {
            Self::Ip => Path::new("ip"),
            Self::Nsenter => Path::new("nsenter"),
            Self::Nspawn => Path::new("systemd-nspawn"),
            Self::SystemdAnalyze => Path::new("systemd-analyze"),
            Self::Setpriv => Path::new("setpriv"),
            Self::Openssl => Path::new("openssl"),
            Self::Script => Path::new("script"),
            Self::SshKeygen => Path::new("ssh-keygen"),
            Self::Certutil => Path::new("certutil"),
            Self::Install => Path::new("install"),
            Self::Qemu => Path::new("qemu-system-x86_64"),
            Self::QemuImg => Path::new("qemu-img"),
            Self::Swtpm => Path::new("swtpm"),
            Self::Dnsmasq => Path::new("dnsmasq"),
            Self::Ssh => Path::new("ssh"),
            Self::AptHelper => Path::new("/usr/lib/apt/apt-helper"),
            Self::Grep => Path::new("grep"),
            Self::Dpipe => Path::new("dpipe"),
            Self::Timeout => Path::new("timeout"),
            Self::Built(path) => path,
        }
    }

    /// A command with a clean environment: nothing of the caller's locale, pager or D-Bus address reaches it.
    #[expect(
        clippy::disallowed_methods,
        reason = "the one site of this crate that starts programs, from the list above"
    )]
    pub fn command(&self) -> Command {
        let mut command = Command::new(self.path());
        command.env_clear().env("PATH", PATH).env("LC_ALL", "C.UTF-8");
        command
    }

    /// Like [`Self::command_ending_with_caller`], for a tool that must end within ten minutes.
    pub fn command_with_time_limit(&self) -> Command {
        let mut command = Self::Timeout.command_ending_with_caller();
        command
            .args(["--foreground", "600"])
            .arg(Self::Setpriv.path())
            .args(["--pdeathsig", "KILL", "--"])
            .arg(self.path());
        command
    }

    /// Like [`Self::command`], and the kernel kills the program when the thread that started it ends, for whatever reason.
    pub fn command_ending_with_caller(&self) -> Command {
        let mut command = Self::Setpriv.command();
        command.args(["--pdeathsig", "KILL", "--"]).arg(self.path());
        command
    }
}

/// Copies a program without its symbols, with which a debug build of the agent is too large to stage.
///
/// # Errors
/// If `install` or `strip` fails.
pub fn copy_stripped(from: &Path, to: &Path) -> std::io::Result<()> {
    let status = Program::Install.command().arg("--strip").args([from, to]).status()?;
    if status.success() { Ok(()) } else { Err(std::io::Error::other(format!("cannot strip {}", from.display()))) }
}

/// The search path, on the host and inside a node.
pub const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
