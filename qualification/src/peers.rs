//! The servers that the connector talks to, from `make setup`: AdGuard Home, ntfy, and those of `peers.py`.
//!
//! They run from this machine's files, and listen on its loopback or on that of a node.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::node::Node;
use crate::preflight::MissingPrerequisite;
use crate::program::Program;
use crate::wait::wait_every;
use crate::workspace;

/// The password of the user `lucia` on every peer.
pub const PASSWORD: &str = "peer password";
/// The API key of the stand-in for UniFi OS.
pub const API_KEY: &str = "peer-key";
/// [`PASSWORD`], with bcrypt at its lowest cost.
const PASSWORD_HASH: &str = "$2b$04$iadWmL1TAsD./IlsWOHiEOxn6xaHlYLiGXObK5n/Wgw82KrB9v29W";
const ADGUARD: &str = "target/tools/AdGuardHome";
const NTFY_ROOT: &str = "target/ntfy";
const PYTHON: &str = "target/peers/bin/python";
/// The programs of Debian 12's `monitoring-plugins-basic`, below the workspace.
pub const PLUGINS: &str = "target/plugins/usr/lib/nagios/plugins";

/// Returns what `make setup` has not provided.
pub fn check_prerequisites() -> Result<(), MissingPrerequisite> {
    let needed = [ADGUARD, "target/ntfy/usr/bin/ntfy", PYTHON, PLUGINS, "/usr/bin/dig"];
    match needed.into_iter().find(|path| !workspace().join(path).exists()) {
        Some(path) => Err(MissingPrerequisite { what: format!("{path} is missing"), hint: "make setup".to_owned() }),
        None => Ok(()),
    }
}

/// Starts peers. Dropping it deletes their files.
#[derive(Debug)]
pub struct Peers {
    dir: PathBuf,
    /// The process whose network they are in.
    netns_pid: Option<u32>,
}

/// A running peer. Dropping it ends it.
#[derive(Debug)]
pub struct PeerProcess {
    child: Child,
    /// Its scheme, address and port.
    pub url: String,
}

impl Peers {
    /// Creates a self-signed certificate for 127.0.0.1 as `peer.pem`, and the file `password`.
    pub fn new(node: Option<&Node>) -> io::Result<Self> {
        check_prerequisites().map_err(io::Error::other)?;
        let dir = nix::unistd::mkdtemp(&std::env::temp_dir().join("lucia-peers-XXXXXX"))?;
        let peers = Self { dir, netns_pid: node.map(Node::leader_pid) };
        let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout peer.key -out peer.pem -subj /CN=peer \
                       -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
        peers.openssl(request)?;
        peers.write_private("password", PASSWORD).map(|_| peers)
    }

    /// Runs `openssl` in their directory, with arguments that are separated by spaces.
    pub fn openssl(&self, arguments: &str) -> io::Result<String> {
        stdout_of(Program::Openssl.command().args(arguments.split(' ')).current_dir(&self.dir))
    }

    /// Returns the path of one of their files.
    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Writes a file that only this user can read.
    pub fn write_private(&self, name: &str, text: &str) -> io::Result<PathBuf> {
        let path = self.file(name);
        fs::write(&path, text)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).map(|()| path)
    }

    /// Starts AdGuard Home without rewrites. Also returns its DNS port.
    pub fn adguard(&self) -> io::Result<(PeerProcess, u16)> {
        let [port, dns_port] = free_ports()?;
        let settings = format!(
            "schema_version: 32\nhttp: {{address: '127.0.0.1:{port}'}}\nusers: [{{name: lucia, password: '{PASSWORD_HASH}'}}]\n\
             dns: {{bind_hosts: [127.0.0.1], port: {dns_port}, upstream_dns: ['127.0.0.1:9'], use_private_ptr_resolvers: false}}\n\
             filters: []\nquerylog: {{enabled: false}}\nstatistics: {{enabled: false}}\n"
        );
        let settings = self.write_private("AdGuardHome.yaml", &settings)?;
        let mut command = self.command(workspace().join(ADGUARD));
        command
            .args(["--no-check-update", "--no-permcheck", "--work-dir"])
            .arg(&self.dir)
            .arg("--config")
            .arg(settings);
        let server = self.start("adguard", command, format!("http://127.0.0.1:{port}"))?;
        // It listens before its API has routes. This one is added after the name server starts, and after those of rewrites.
        let status_url = format!("{}/control/filtering/status", server.url);
        self.wait_for_start("adguard", || self.curl(&[&status_url]).is_ok())?;
        Ok((server, dns_port))
    }

    /// Starts Debian 13's ntfy, with that release's own libraries.
    pub fn ntfy(&self) -> io::Result<PeerProcess> {
        let ([port], root) = (free_ports()?, workspace().join(NTFY_ROOT));
        let libraries = root.join("usr/lib/x86_64-linux-gnu");
        let mut command = self.command(libraries.join("ld-linux-x86-64.so.2"));
        command.arg("--library-path").arg(libraries).arg(root.join("usr/bin/ntfy"));
        command.args(["serve", "--listen-http", &format!("127.0.0.1:{port}")]);
        // Tests poll more often than it allows a visitor to.
        command.args(["--visitor-request-limit-burst", "1000000"]);
        self.start("ntfy", command, format!("http://127.0.0.1:{port}"))
    }

    /// Starts `mail`, `webhook`, `chat`, `proxy`, `unifi` or `unifi-os` of `peers.py`.
    pub fn python(&self, kind: &str) -> io::Result<PeerProcess> {
        let scheme = match kind {
            "mail" => "smtp",
            "proxy" => "http",
            _ => "https",
        };
        let [port] = free_ports()?;
        self.start(kind, self.python_command(kind, &port.to_string()), format!("{scheme}://127.0.0.1:{port}"))
    }

    /// Returns what `mail`, `webhook`, `chat` or `proxy` has accepted.
    pub fn accepted_by(&self, kind: &str) -> io::Result<Vec<Value>> {
        let text = fs::read_to_string(self.file(&format!("{kind}.jsonl"))).unwrap_or_default();
        // The peer may still be writing the last line.
        let (complete, _) = text.rsplit_once('\n').unwrap_or_default();
        json_lines(complete)
    }

    /// Returns the messages of an ntfy topic.
    pub fn ntfy_messages(&self, topic_url: &str) -> io::Result<Vec<Value>> {
        json_lines(&self.curl(&[&format!("{topic_url}/json?poll=1")])?)
    }

    /// Merges clients into the stand-in for UniFi, ends its sessions, and returns its state.
    pub fn update_unifi(&self, unifi: &PeerProcess, clients: &Value) -> io::Result<Value> {
        let body = format!("@{}", self.write_private("clients.json", &clients.to_string())?.display());
        Ok(serde_json::from_str(&self.curl(&["--data-binary", &body, &format!("{}/test", unifi.url)])?)?)
    }

    /// Returns the fixed addresses by MAC address, as the aiounifi client reads them.
    pub fn read_with_aiounifi(&self, unifi: &PeerProcess) -> io::Result<Value> {
        let port = unifi.url.rsplit(':').next().unwrap_or_default();
        Ok(serde_json::from_str(&stdout_of(&mut self.python_command("aiounifi", port))?)?)
    }

    /// Makes a request as the user `lucia`, which must succeed.
    pub fn curl(&self, arguments: &[&str]) -> io::Result<String> {
        let mut curl = self.command("curl");
        curl.args(["-fsS", "--max-time", "30", "--user", &format!("lucia:{PASSWORD}"), "--cacert"])
            .arg(self.file("peer.pem"));
        stdout_of(curl.args(arguments))
    }

    /// Returns the addresses that the name server on this port has for a name, or why it did not answer.
    pub fn dig(&self, port: u16, name: &str) -> String {
        let mut dig = self.command("dig");
        dig.args(["+short", "+tries=3", "+time=5", "-p", &port.to_string(), "@127.0.0.1", name]);
        stdout_of(&mut dig).unwrap_or_else(|error| error.to_string()).trim().to_owned()
    }

    fn python_command(&self, kind: &str, port: &str) -> Command {
        let mut command = self.command(workspace().join(PYTHON));
        command.arg(workspace().join("qualification/peers.py")).args([kind, port]).arg(&self.dir);
        command
    }

    fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let Some(pid) = self.netns_pid else { return Program::Built(program.as_ref().into()).command() };
        let mut command = Program::Nsenter.command();
        command.arg(format!("--net=/proc/{pid}/ns/net")).arg("--").arg(program);
        command
    }

    fn start(&self, name: &str, mut command: Command, url: String) -> io::Result<PeerProcess> {
        let out = File::create(self.log_file(name))?;
        let peer =
            PeerProcess { child: command.stdin(Stdio::null()).stdout(out.try_clone()?).stderr(out).spawn()?, url };
        // 7 is curl's code for a refused connection.
        let probe = || self.command("curl").args(["-s", "--max-time", "5", &peer.url]).output();
        self.wait_for_start(name, || probe().is_ok_and(|output| output.status.code() != Some(7)))?;
        Ok(peer)
    }

    fn wait_for_start(&self, name: &str, has_started: impl Fn() -> bool) -> io::Result<()> {
        match wait_every(Duration::from_millis(100), Duration::from_secs(60), || has_started().then_some(())) {
            Some(()) => Ok(()),
            None => {
                Err(io::Error::other(format!("{name} did not start: {}", fs::read_to_string(self.log_file(name))?)))
            }
        }
    }

    fn log_file(&self, name: &str) -> PathBuf {
        self.file(&format!("{name}.log"))
    }
}

impl Drop for Peers {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.dir);
    }
}

impl Drop for PeerProcess {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// The ports are released now and bound a moment later; the kernel does not reuse them that soon.
fn free_ports<const N: usize>() -> io::Result<[u16; N]> {
    let mut ports = [0; N];
    let mut listeners = Vec::new();
    for port in &mut ports {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        *port = listener.local_addr()?.port();
        listeners.push(listener);
    }
    Ok(ports)
}

fn json_lines(text: &str) -> io::Result<Vec<Value>> {
    Ok(text.lines().map(serde_json::from_str).collect::<Result<_, _>>()?)
}

fn stdout_of(command: &mut Command) -> io::Result<String> {
    let output = command.stdin(Stdio::null()).output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr))));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
