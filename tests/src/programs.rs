//! The built programs, started in the test's own directory and stopped by process id.
//!
//! Everything listens on loopback. If a program does not start in time, the error includes its last output.

use std::fs;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use lucia_proto::base::time::UnixTime;
use lucia_proto::owners::owner::Role;
use lucia_proto::test_support::TestOwner;
use lucia_worker::config::Config;
use lucia_worker::ledger::Ledger;
use lucia_worker::owners::RosterEdit;
use lucia_worker::state_dir::StateDir;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Gid, Pid, Uid};

use crate::sim::Failure;

/// The name by which nodes reach the controller.
pub const CONTROLLER_NAME: &str = "controller.test";

/// Returns the directory of the programs, which cargo builds with the workspace's tests, somewhere above them.
///
/// # Errors
/// If they are not built.
pub fn built_dir() -> Result<PathBuf, Failure> {
    let test = std::env::current_exe()?;
    let dir = test.ancestors().find(|dir| dir.join("luciactl").is_file() && dir.join("lucia-controller").is_file());
    Ok(dir.ok_or("the programs are not built; run make test")?.to_owned())
}

/// The only place in this crate that starts programs.
#[expect(clippy::disallowed_methods, reason = "tests and benchmarks drive the built binaries; nothing here is shipped")]
fn command(program: &Path) -> Command {
    Command::new(program)
}

/// How long a program may take to finish, or to exit after being asked to.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The polling interval.
const STEP: Duration = Duration::from_millis(10);

/// Runs `program` to completion, for a minute at most.
///
/// # Errors
/// When it cannot be started, times out or does not exit with 0. The error includes its output.
pub fn run(program: &Path, args: &[&str]) -> Result<Output, Failure> {
    run_within(program, args, TIMEOUT)
}

/// Runs `program` to completion, for `timeout` at most.
///
/// # Errors
/// As [`run`].
pub fn run_within(program: &Path, args: &[&str], timeout: Duration) -> Result<Output, Failure> {
    let mut command = command(program);
    let child = command.args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let output = output_of(child, timeout)?;
    if output.status.success() {
        return Ok(output);
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(format!("{} {}: {}: {stderr}", program.display(), args.join(" "), output.status).into())
}

/// Waits for a program and collects its piped output. On timeout it is killed, which shows in its status.
fn output_of(child: Child, timeout: Duration) -> io::Result<Output> {
    let pid = Pid::from_raw(i32::try_from(child.id()).unwrap_or(i32::MAX));
    let (done, is_done) = mpsc::channel::<()>();
    let guard = thread::spawn(move || {
        // Nothing is ever sent: the sender is dropped once the program has been reaped.
        if is_done.recv_timeout(timeout) == Err(mpsc::RecvTimeoutError::Timeout) {
            let _ = kill(pid, Signal::SIGKILL);
        }
    });
    let output = child.wait_with_output();
    drop(done);
    let _ = guard.join();
    output
}

/// A running program, stopped on drop.
pub struct Running {
    child: Child,
    log: PathBuf,
}

impl Running {
    /// Starts `program` with `args`. Its output goes to `log`.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn start(program: &Path, args: &[&str], log: &Path) -> io::Result<Self> {
        Self::start_with(program, args, log, fs::File::create(log)?)
    }

    /// Like `start`, with the log already open, since its path may not exist where `program` starts.
    pub(crate) fn start_with(program: &Path, args: &[&str], log: &Path, out: fs::File) -> io::Result<Self> {
        let child = command(program).args(args).stdin(Stdio::null()).stdout(out.try_clone()?).stderr(out).spawn()?;
        Ok(Self { child, log: log.to_path_buf() })
    }

    /// Its process id.
    #[must_use]
    pub fn pid(&self) -> i32 {
        i32::try_from(self.child.id()).unwrap_or(i32::MAX)
    }

    /// Sends a signal such as SIGSTOP, unless the program has exited.
    pub fn signal(&self, signal: Signal) {
        let _ = kill(Pid::from_raw(self.pid()), signal);
    }

    /// Returns its output so far.
    #[must_use]
    pub fn output(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Running {
    /// Asks it to exit and waits. After a minute, kills it and reports that.
    pub fn terminate(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            // It may have just exited by itself.
            let _ = kill(Pid::from_raw(self.pid()), Signal::SIGTERM);
        }
        if self.wait_for_exit().is_none() {
            eprintln!("{}: no end within a minute of SIGTERM: {}", self.log.display(), self.output());
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }

    /// Whether it has exited.
    pub fn has_ended(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits up to a minute for it to exit, and returns its status.
    pub fn wait_for_exit(&mut self) -> Option<ExitStatus> {
        for _ in 0..TIMEOUT.as_millis() / STEP.as_millis() {
            if let Ok(Some(status)) = self.child.try_wait() {
                return Some(status);
            }
            // The other process runs in real time, and nothing unparks this thread early.
            thread::park_timeout(STEP);
        }
        None
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.terminate();
    }
}

/// A directory that is removed on drop.
pub struct Scratch(PathBuf);

impl Scratch {
    /// Creates an empty directory whose name starts with `name`.
    ///
    /// # Errors
    /// When it cannot be created.
    pub fn new(name: &str) -> io::Result<Self> {
        let template = std::env::temp_dir().join(format!("lucia-{name}-XXXXXX"));
        Ok(Self(nix::unistd::mkdtemp(&template)?))
    }

    /// Its path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // At worst it stays behind in the system's temporary directory.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Creates the empty directories that the packages would.
pub(crate) fn create_directories(dir: &Path) -> io::Result<()> {
    for (sub, mode) in [
        ("", 0o755),
        ("worker", 0o700),
        ("controller", 0o2750),
        ("controller/onboarding", 0o2750),
        ("controller/nodes", 0o2750),
        ("controller/nodes/enrollment-requests", 0o2750),
        ("controller/nodes/enrollment-responses", 0o2750),
        ("controller/nodes/owner-requests", 0o2750),
        ("controller/nodes/owner-responses", 0o2750),
    ] {
        fs::create_dir_all(dir.join(sub))?;
        fs::set_permissions(dir.join(sub), fs::Permissions::from_mode(mode))?;
    }
    Ok(())
}

/// A worker and a controller configured for each other, with their settings in one directory.
pub struct Site {
    /// Where the built programs are.
    pub bin: PathBuf,
    /// Everything the site writes.
    pub dir: Scratch,
    /// Where the controller listens.
    pub address: SocketAddr,
}

impl Site {
    /// Creates the configuration and state directories, and runs the worker's `init`.
    ///
    /// # Errors
    /// When a directory cannot be created or `init` fails.
    pub fn create(bin: &Path, name: &str, machines: usize, admission: &str) -> Result<Self, Failure> {
        let dir = Scratch::new(name)?;
        let at = |sub: &str| dir.path().join(sub);
        let (uid, gid) = (Uid::effective(), Gid::effective());
        let hourly = machines.max(16_384);
        create_directories(dir.path())?;
        // The port is released now and bound a moment later; the kernel does not reuse it that soon.
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        fs::write(
            at("controller.toml"),
            format!(
                "listen = \"{address}\"\nnames = [\"{CONTROLLER_NAME}\"]\nstate-dir = {:?}\nroot-file = {:?}\nsocket = {:?}\n\
                 group = \"{gid}\"\nworker-user = \"{uid}\"\nallowed-networks = [\"127.0.0.0/8\"]\n\
                 [limits]\ndevices = {machines}\ntasks = {machines}\n[connections]\nmax = 8192\nper-source = 8192\n",
                at("controller"),
                at("worker/ca/root.pem"),
                at("controller.sock"),
            ),
        )?;
        fs::write(
            at("worker.toml"),
            format!(
                "state-dir = {:?}\ncontroller-state = {:?}\ncontroller-user = \"{uid}\"\ngroup = \"{gid}\"\n\
                 endpoint-names = [\"{CONTROLLER_NAME}\"]\nadmission = \"{admission}\"\n\
                 new-nodes-per-hour = {hourly}\ncertificates-per-hour = {hourly}\n",
                at("worker"),
                at("controller"),
            ),
        )?;
        let site = Self { bin: bin.to_path_buf(), dir, address };
        site.run("lucia-enrollment-worker", &["init", "--config", &site.file("worker.toml")])?;
        Ok(site)
    }

    /// The path of a file of the site, as text.
    #[must_use]
    pub fn file(&self, name: &str) -> String {
        self.dir.path().join(name).to_string_lossy().into_owned()
    }

    /// Starts a program of the site with `args`.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn start(&self, program: &str, args: &[&str]) -> io::Result<Running> {
        Running::start(&self.bin.join(program), args, &self.dir.path().join(format!("{program}.log")))
    }

    /// Runs a program of the site to completion.
    ///
    /// # Errors
    /// When it cannot be started or does not exit with 0. The error includes its output.
    pub fn run(&self, program: &str, args: &[&str]) -> Result<Output, Failure> {
        run(&self.bin.join(program), args)
    }

    /// Runs `luciactl` over the site's socket.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub fn ctl(&self, args: &[&str]) -> Result<Output, Failure> {
        let socket = self.file("controller.sock");
        let (worker, program) =
            (format!("LUCIA_WORKER_CONFIG={}", self.file("worker.toml")), self.bin.join("luciactl"));
        run(Path::new("env"), &[&[&worker, &*program.to_string_lossy(), "--socket", &socket], args].concat())
    }

    /// Adds a person to the roster, as an operator with a shell on the worker's host does.
    ///
    /// # Errors
    /// When the worker's state cannot be read, or is locked.
    pub fn add_member(&self, who: &TestOwner, role: Role, now: UnixTime) -> Result<(), Failure> {
        self.edit_roster(now, |edit| Ok(edit.add_member(who.entry(role), who.key.public().fingerprint()).map(drop)?))
    }

    /// Changes the roster with the worker's key.
    ///
    /// # Errors
    /// As [`Self::add_member`].
    pub fn edit_roster(
        &self,
        now: UnixTime,
        edit: impl FnOnce(RosterEdit<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let config = Config::load(Path::new(&self.file("worker.toml")))?;
        let home = StateDir::open(&config)?;
        // A running worker has the lock during each turn.
        let try_lock = |_| Ledger::try_lock(&home.dir).inspect_err(|_| thread::park_timeout(STEP)).ok();
        let lock = (0..1000).find_map(try_lock).ok_or("the ledger stays locked")?;
        let (identity, mut ledger) = (home.load_identity(&config)?, Ledger::load(&home.dir)?);
        edit(RosterEdit::begin(&home, &identity, ledger.begin_transaction(&home.dir, lock)?, now)?)
    }

    /// The root that nodes pin.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn root_pem(&self) -> io::Result<String> {
        fs::read_to_string(self.dir.path().join("worker/ca/root.pem"))
    }

    /// Starts worker and controller and waits until a TLS connection succeeds.
    ///
    /// # Errors
    /// When one does not come up within 20 seconds. The error includes the output of both.
    pub async fn up(&self) -> Result<(Running, Running), Failure> {
        // In this order, the worker's first poll finds the request for the endpoint's certificate.
        let controller = self.start("lucia-controller", &["run", "--config", &self.file("controller.toml")])?;
        for _ in 0..100 {
            if self.dir.path().join("controller/nodes/enrollment-requests/endpoint.json").exists() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let worker = self.start("lucia-enrollment-worker", &["run", "--config", &self.file("worker.toml")])?;
        let target = crate::sim::Dialer::new(self.address, CONTROLLER_NAME, &self.root_pem()?)?;
        let mut last = String::new();
        for _ in 0..400 {
            match target.connect().await {
                Ok(_) => return Ok((worker, controller)),
                Err(err) => last = err.to_string(),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Err(format!("not up after 20 s: {last}\nworker: {}\ncontroller: {}", worker.output(), controller.output())
            .into())
    }
}
