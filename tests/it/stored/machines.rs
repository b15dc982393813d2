//! The machines of a release, unpacked side by side in one directory, and programs that run on their files.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lucia_tests::jail::Jail;
use lucia_tests::programs::{Running, Scratch, run};
use nix::unistd::{Gid, Uid};
use serde_json::Value;

use super::listings::{Command, Screen};

/// Has a folder for each release.
pub(crate) const STORED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/stored");
/// Below the site's root.
pub(crate) const CONTROLLER_STATE: &str = "var/lib/lucia/controller";
const STEP: Duration = Duration::from_millis(20);
const STEPS_MAX: u32 = 6000;

/// Returns the directory of today's programs, which `make test` builds first.
pub(crate) fn built_programs() -> PathBuf {
    lucia_tests::programs::built_dir().unwrap()
}

/// Runs a script with these arguments, and returns its output.
#[track_caller]
pub(crate) fn shell(script: &str, arguments: &[&Path]) -> String {
    let arguments = arguments.iter().map(|path| path.to_str().unwrap());
    match run(Path::new("sh"), &Vec::from_iter(["-ec", script, "sh"].into_iter().chain(arguments))) {
        Ok(output) => String::from_utf8(output.stdout).unwrap(),
        Err(error) => panic!("{error}"),
    }
}

/// Returns whether the condition came true within two minutes.
pub(crate) fn wait_until(mut condition: impl FnMut() -> bool) -> bool {
    (0..STEPS_MAX).any(|_| condition() || (std::thread::park_timeout(STEP), false).1)
}

/// Compiles `preload.c` for the time at which a release's data was stored.
pub(crate) fn compile_preload(release: &Path, port: Option<u16>, library: &Path) {
    let port = port.map(|port| format!("-DPORT={port}")).unwrap_or_default();
    let script =
        format!(r#"cc -shared -fPIC -DNOW=$(cat "$1/time") {port} -o "$2" "$3/preload.c" -ldl; chmod 755 "$2""#);
    shell(&script, &[release, library, Path::new(STORED)]);
}

pub(crate) struct Machines {
    release: PathBuf,
    programs: PathBuf,
    port: u16,
    dir: Scratch,
}

impl Machines {
    /// Nothing is unpacked yet.
    pub(crate) fn new(release: &Path, programs: &Path) -> Self {
        // The port is released now and bound a moment later; the kernel does not reuse it that soon.
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let dir = Scratch::new("stored").unwrap();
        compile_preload(release, Some(port), &dir.path().join("preload.so"));
        Self { release: release.to_owned(), programs: programs.to_owned(), port, dir }
    }

    /// With the site unpacked.
    pub(crate) fn with_site(release: &Path, programs: &Path) -> Self {
        let machines = Self::new(release, programs);
        machines.unpack_site();
        machines
    }

    pub(crate) fn path(&self, machine: &str, path: &str) -> PathBuf {
        self.dir.path().join(machine).join(path)
    }

    /// The files keep their modes, and all belong to the test's user.
    pub(crate) fn unpack(&self, machine: &str) {
        let archive = self.release.join(format!("{machine}.tar.gz"));
        shell(
            r#"umask 022; mkdir -p "$2"; tar -xpzf "$1" --no-same-owner -C "$2""#,
            &[&archive, &self.path(machine, "")],
        );
    }

    /// Also points the stored settings to this directory and this user.
    pub(crate) fn unpack_site(&self) {
        self.unpack("site");
        let (uid, gid, port) = (Uid::effective(), Gid::effective(), self.port);
        let [root, socket, controller, worker, connector] =
            ["etc/lucia/root.pem", "socket", CONTROLLER_STATE, "var/lib/lucia/worker", "var/lib/lucia/connector"]
                .map(|path| self.path("site", path));
        let controller_lines = format!(
            "listen = '127.0.0.1:{port}'\nstate-dir = {controller:?}\nroot-file = {root:?}\nsocket = {socket:?}\n\
             group = '{gid}'\nworker-user = '{uid}'\n"
        );
        let worker_lines = format!(
            "state-dir = {worker:?}\ncontroller-state = {controller:?}\ncontroller-user = '{uid}'\ngroup = '{gid}'\n"
        );
        let connector_lines = format!("state-dir = {connector:?}\n");
        let settings_dir = format!("\"{}", self.path("site", "etc/lucia/").display());
        for (name, lines) in
            [("controller", controller_lines), ("worker", worker_lines), ("connector", connector_lines)]
        {
            if self.settings(name).exists() {
                self.edit_settings(name, |text| lines + &text.replace("\"/etc/lucia/", &settings_dir));
            }
        }
        // By default, a controller in PostgreSQL is named after its host.
        self.edit_settings("controller", |text| text.replace("\n[store]\n", "\n[store]\nname = 'site'\n"));
    }

    fn settings(&self, name: &str) -> PathBuf {
        self.path("site", &format!("etc/lucia/{name}.toml"))
    }

    fn edit_settings(&self, name: &str, edit: impl FnOnce(&str) -> String) {
        let file = self.settings(name);
        fs::write(&file, edit(&fs::read_to_string(&file).unwrap())).unwrap();
    }

    pub(crate) fn use_postgres(&self, url: &str) {
        self.edit_settings("controller", |text| text.replace("\n[store]\n", &format!("\n[store]\nurl = {url:?}\n")));
    }

    /// Returns the arguments of `env` that run a command on its machine's files.
    fn command_line(&self, Command { user, machine, words }: &Command) -> Vec<String> {
        let (program, arguments) = words.split_first().unwrap();
        let home = self.path(machine, &if user == "root" { String::new() } else { format!("home/{user}") });
        let (option, path) = match program.as_str() {
            "luciactl" if user == "root" => ("--socket", self.path(machine, "socket")),
            "luciactl" => ("--passphrase-file", home.join("passphrase")),
            "lucia-controller" => ("--config", self.settings("controller")),
            "lucia-enrollment-worker" => ("--config", self.settings("worker")),
            "lucia-connector" => ("--config", self.settings("connector")),
            _ => ("--root", self.path(machine, "")),
        };
        let (home, preload, program) =
            (home.display(), self.dir.path().join("preload.so"), self.programs.join(program));
        let mut line = vec!["-i".to_owned(), format!("--chdir={home}"), format!("HOME={home}")];
        line.extend(["PATH=/usr/bin:/bin".to_owned(), format!("LD_PRELOAD={}", preload.display())]);
        line.push(program.display().to_string());
        let place = if option == "--root" { line.len() } else { line.len() + arguments.len() };
        line.extend_from_slice(arguments);
        line.insert(place, format!("{option}={}", path.display()));
        line
    }

    /// Starts a command such as `root@site$ lucia-controller run`.
    pub(crate) fn start(&self, command: &str) -> Running {
        let command = Command::parse(command).unwrap();
        let line = self.command_line(&command);
        let log = self.dir.path().join(format!("{}.log", command.words[0]));
        Running::start(Path::new("env"), &Vec::from_iter(line.iter().map(String::as_str)), &log).unwrap()
    }

    /// Runs a command to its end. Paths in its output are as they would be on its machine.
    pub(crate) fn run(&self, command: &str) -> Screen {
        let command = Command::parse(command).unwrap();
        #[expect(clippy::disallowed_methods, reason = "the exit status is part of a listing")]
        let output =
            std::process::Command::new("timeout").args(["120", "env"]).args(self.command_line(&command)).output();
        let mut screen = Screen::from(output.unwrap());
        screen.output = screen.output.replace(self.path(&command.machine, "").to_str().unwrap(), "/");
        screen
    }

    /// Lets today's worker publish the register. Its stored status stays, since the listings show that.
    pub(crate) fn publish_register(&self) {
        let status = self.path("site", CONTROLLER_STATE).join("nodes/enrollment-responses/enrollment-worker.json");
        let stored = fs::read(&status).unwrap();
        self.run("root@site$ lucia-enrollment-worker once").assert_success();
        fs::write(status, stored).unwrap();
    }

    /// Returns once the controller serves, or its output if it has exited.
    pub(crate) fn try_start_controller(&self) -> Result<Running, String> {
        let mut controller = self.start("root@site$ lucia-controller run");
        // It creates its socket first.
        let is_listening = || TcpStream::connect(("127.0.0.1", self.port)).is_ok();
        if wait_until(|| controller.has_ended() || is_listening()) && !controller.has_ended() {
            return Ok(controller);
        }
        Err(controller.output())
    }

    pub(crate) fn start_controller(&self) -> Running {
        self.try_start_controller().unwrap_or_else(|output| panic!("the controller does not start: {output}"))
    }

    /// Returns once the running controller has the connector's report.
    pub(crate) fn start_connector(&self) -> Running {
        let mut connector = self.start("root@site$ lucia-connector run");
        let has_reported = || self.run("root@site$ luciactl alerts").output.contains("phone");
        assert!(
            wait_until(|| connector.has_ended() || has_reported()) && !connector.has_ended(),
            "{}",
            connector.output()
        );
        connector
    }

    /// Needs root. Returns once the running controller has accepted two heartbeats of web-1.
    pub(crate) fn start_node(&self) -> StoredNode<'_> {
        let jail = Jail::create(&self.path("web-1", ""), &self.programs.join("lucia-node-agent")).unwrap();
        self.unpack("web-1");
        fs::copy(self.dir.path().join("preload.so"), jail.path("preload.so")).unwrap();
        fs::set_permissions(jail.root(), fs::Permissions::from_mode(0o755)).unwrap();
        jail.put("etc/ld.so.preload", b"/preload.so\n").unwrap();
        jail.put("etc/lucia-test-heartbeat", b"1\n").unwrap();
        let mut agent = jail.start(&["managed-run"], &self.dir.path().join("agent.log")).unwrap();
        let has_reported = || {
            let status = fs::read(jail.path("run/lucia/agent/status.json")).unwrap_or_default();
            serde_json::from_slice::<Value>(&status).is_ok_and(|status| status["heartbeats"].as_u64() >= Some(2))
        };
        assert!(wait_until(|| agent.has_ended() || has_reported()) && !agent.has_ended(), "{}", agent.output());
        StoredNode { machines: self, jail, _agent: agent }
    }
}

/// The agent of web-1, running in a chroot, since it has no option for another root.
pub(crate) struct StoredNode<'a> {
    machines: &'a Machines,
    jail: Jail,
    _agent: Running,
}

impl StoredNode<'_> {
    /// As [`Machines::run`], also for the agent's commands.
    pub(crate) fn run(&self, command: &str) -> Screen {
        let Some(arguments) = command.strip_prefix("root@web-1$ lucia-node-agent ") else {
            return self.machines.run(command);
        };
        let log = self.machines.dir.path().join("command.log");
        let mut process = self.jail.start(&Vec::from_iter(arguments.split(' ')), &log).unwrap();
        let status = process.wait_for_exit().and_then(|status| status.code());
        Screen { output: process.output(), errors: String::new(), status }
    }
}
