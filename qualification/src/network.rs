//! A network of our own: one namespace with a bridge, where controller and worker run and nodes are plugged in.
//!
//! Nothing of it is visible in the host's own network, and the kernel removes it with the last process inside.

use std::io::{self, BufRead, BufReader, Read};
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sched::{CloneFlags, unshare};
use serde::{Deserialize, Serialize};

use crate::program::Program;

/// The bridge's name inside the namespace.
const BRIDGE: &str = "lucia0";
/// The network is 10.73.0.0/24; its first address is the bridge's, where controllers listen.
const HOST: Ipv4Addr = Ipv4Addr::new(10, 73, 0, 1);
const PREFIX: u8 = 24;

/// Why the network could not be started.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// The helper that holds the namespace did not start.
    #[error("cannot start {}", helper.display())]
    Helper {
        /// The helper binary.
        helper: PathBuf,
        /// The cause.
        #[source]
        err: io::Error,
    },
    /// The helper exited before the network was up.
    #[error("cannot create the network namespace: {output}")]
    Ended {
        /// The helper's output.
        output: String,
    },
}

/// A running network. Dropping it stops its helper process; nodes still plugged in lose their link.
#[derive(Debug)]
pub struct Network {
    helper_process: Child,
}

/// How a node is plugged in.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Plug {
    /// The id of the process that owns the network namespace.
    #[serde(rename = "holder")]
    pub netns_pid: u32,
    /// The node's address.
    pub address: Ipv4Addr,
}

impl Network {
    /// Creates the namespace and its bridge. `helper` is the built `lucia-qualification`.
    pub fn start(helper: &Path) -> Result<Self, NetworkError> {
        let mut helper_process = Program::Built(helper.to_owned())
            .command()
            .arg("network-supervisor")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0) // Ctrl-C is for who started it
            .spawn()
            .map_err(|err| NetworkError::Helper { helper: helper.to_owned(), err })?;
        let mut line = String::new();
        if let Some(out) = helper_process.stdout.take() {
            let _ = BufReader::new(out).read_line(&mut line);
        }
        if line.trim() == "up" {
            return Ok(Self { helper_process });
        }
        let mut output = String::new();
        if let Some(mut err) = helper_process.stderr.take() {
            let _ = err.read_to_string(&mut output);
        }
        let _ = helper_process.wait();
        Err(NetworkError::Ended { output: output.trim().to_owned() })
    }

    /// Returns the bridge's address, which every node can reach.
    pub fn host_address(&self) -> Ipv4Addr {
        HOST
    }

    /// Returns the id of the process that owns the network namespace.
    pub fn netns_pid(&self) -> u32 {
        self.helper_process.id()
    }

    /// A plug with address 10.73.0.(10 + `number`). Two nodes need two numbers.
    pub fn plug(&self, number: u8) -> Plug {
        let [a, b, c, _] = HOST.octets();
        Plug { netns_pid: self.helper_process.id(), address: Ipv4Addr::new(a, b, c, number.saturating_add(10)) }
    }

    /// A command that runs `program` inside the network, with the host's files.
    pub fn command(&self, program: &Program) -> Command {
        self.enter(Program::Nsenter.command(), program)
    }

    /// Like [`Self::command`], with [`Program::command_ending_with_caller`].
    pub fn command_ending_with_caller(&self, program: &Program) -> Command {
        self.enter(Program::Nsenter.command_ending_with_caller(), program)
    }

    fn enter(&self, mut nsenter: Command, program: &Program) -> Command {
        nsenter.arg(netns_flag(self.helper_process.id())).arg("--").arg(program.path());
        nsenter
    }

    /// Connects a tap device for a virtual machine to the bridge, unless this number has one. Returns its name.
    pub fn add_tap(&self, number: u8) -> io::Result<String> {
        let tap = format!("tap{number}");
        let ip = |arguments: &[&str]| {
            let mut command = self.command(&Program::Ip);
            command.args(arguments);
            run(command)
        };
        ip(&["link", "show", &tap]).or_else(|_| ip(&["tuntap", "add", &tap, "mode", "tap"]))?;
        ip(&["link", "set", &tap, "master", BRIDGE, "up"]).map(|()| tap)
    }

    /// Makes a round trip between any two nodes take this long. Returns the relays, without which nothing passes any more.
    pub fn delay_every_link(&self, round_trip: Duration) -> io::Result<Vec<Child>> {
        let ports = self.command(&Program::Ip).args(["-brief", "link", "show", "master", BRIDGE]).output()?.stdout;
        // A round trip passes two ports twice.
        let millis = (round_trip.as_secs_f64() * 1000.0 / 4.0).to_string();
        let delay = |(number, port): (usize, &str)| {
            let [near, far, bridge] = ["near", "far", "slow"].map(|name| format!("{name}{number}"));
            for line in [
                format!("tuntap add {near} mode tap"),
                format!("tuntap add {far} mode tap"),
                format!("link add {bridge} up type bridge"),
                format!("link set {port} master {bridge}"),
                format!("link set {near} master {bridge} up"),
                format!("link set {far} master {BRIDGE} up"),
            ] {
                let mut command = self.command(&Program::Ip);
                command.args(line.split(' '));
                run(command)?;
            }
            let pipeline = format!("vde_plug tap://{near} = wirefilter -d {millis} = vde_plug tap://{far}");
            self.command_ending_with_caller(&Program::Dpipe).args(pipeline.split(' ')).stderr(Stdio::null()).spawn()
        };
        String::from_utf8_lossy(&ports)
            .lines()
            .filter_map(|line| line.split(['@', ' ']).next())
            .enumerate()
            .map(delay)
            .collect()
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        drop(self.helper_process.stdin.take()); // the holder ends when its input does
        let _ = self.helper_process.wait();
    }
}

fn netns_flag(netns_pid: u32) -> String {
    format!("--net=/proc/{netns_pid}/ns/net")
}

/// Creates the namespace, prints `up`, and keeps it alive until standard input closes.
pub fn supervise() -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNET)?;
    ip(&["link", "set", "lo", "up"])?;
    // Otherwise the bridge takes the lowest address of its ports, and changes it when another machine is plugged in.
    ip(&["link", "add", BRIDGE, "address", "52:54:00:73:ff:01", "type", "bridge"])?;
    ip(&["address", "add", &format!("{HOST}/{PREFIX}"), "dev", BRIDGE])?;
    ip(&["link", "set", BRIDGE, "up"])?;
    println!("up");
    io::stdin().read_to_end(&mut Vec::new())?;
    Ok(())
}

/// Adds an `eth0` to the current namespace, connected to the bridge of `plug`'s network.
pub fn plug_in(plug: &Plug) -> io::Result<()> {
    let [.., last] = plug.address.octets();
    let peer = format!("node{last}");
    // The kernel removes a powered-off node's namespace, and its end of the link, asynchronously.
    let mut former = Program::Nsenter.command();
    former.args([&netns_flag(plug.netns_pid), "ip", "link", "delete", &peer]);
    let _ = run(former);
    ip(&["link", "add", "eth0", "type", "veth", "peer", "name", &peer, "netns", &plug.netns_pid.to_string()])?;
    ip(&["address", "add", &format!("{}/{PREFIX}", plug.address), "dev", "eth0"])?;
    ip(&["link", "set", "eth0", "up"])?;
    ip(&["route", "add", "default", "via", &HOST.to_string()])?;
    let mut command = Program::Nsenter.command();
    command.args([&netns_flag(plug.netns_pid), "ip", "link", "set", &peer, "master", BRIDGE, "up"]);
    run(command)
}

/// Brings up the loopback interface in the current namespace.
pub fn bring_up_loopback() -> io::Result<()> {
    ip(&["link", "set", "lo", "up"])
}

fn ip(arguments: &[&str]) -> io::Result<()> {
    let mut command = Program::Ip.command();
    command.args(arguments);
    run(command)
}

fn run(mut command: Command) -> io::Result<()> {
    let output = command.stdin(Stdio::null()).output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim())))
}
