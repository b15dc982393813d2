//! `make demo`: takes a new machine from discovery to Managed, with the real worker, controller and agent on a real
//! systemd Debian.
//!
//! | part | what |
//! |---|---|
//! | `scenes` | one feature each, for `make demo SHOW=NAME` |
//! | `demo_dir` | the demo's own directory, its user ids, its settings |
//! | `site` | worker, controller and directory, each under its user, and their network |
//! | `daemon` | a long-running program |
//! | `step_ca` | a real step-ca instead of the worker's own CA, on request |
//! | `directory` | a real slapd, with alice and bob in it |
//! | `owner` | the first owner, who signs the orders |
//! | `machine` | the machine: installer, approval, staging, reboot, enrollment, heartbeats |
//! | `login` | a directory user logs in by SSH until her key is revoked |
//! | `second_machine` | a machine that waits for its approval, so that there is something to do on the page |
//! | `port_forward` | a port of this machine's loopback that leads to the page |
//! | `page` | how a person sees the page, and the headless browser that does the same |
//! | `timeline` | what the demo prints |
//! | `cleanup` | programs that a person started with its commands, which end with it |
//! | `measure` | what the agent of that node costs, for `make bench` |

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use lucia_browser::BrowserError;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};

use crate::network::NetworkError;
use crate::node::{MissingPrerequisite, NodeError};
use crate::preflight::check_site_support;
use crate::wait::wait_every;
use crate::workspace;

use self::demo_dir::{DemoDir, GROUP, STEP_CA};
use self::machine::ManagedNode;
use self::page::Page;
use self::port_forward::PortForward;
use self::second_machine::SecondMachine;
use self::site::Site;
use self::timeline::{Actor, Timeline};

mod cleanup;
mod daemon;
mod demo_dir;
pub(crate) mod directory;
mod login;
mod machine;
pub mod measure;
mod owner;
mod page;
mod port_forward;
pub mod scenes;
mod second_machine;
mod site;
mod step_ca;
pub mod timeline;

/// How often the second machine is polled while the demo stays up.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The demo's options.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// Drive the page in a headless browser, and end after the last line instead of staying up.
    pub once: bool,
    /// Play the scene `ssh`. The headless browser always does, since it drafts the key.
    pub login: bool,
    /// The seconds between the node's heartbeats, for tests. Only a debug build of the agent follows this.
    pub heartbeat_seconds: Option<u8>,
    /// The working directory. Defaults to `target/demo`.
    pub dir: Option<PathBuf>,
    /// Where the built programs are. Defaults to this program's directory.
    pub bin: Option<PathBuf>,
    /// Stop the directory while the node enrolls, and restart it once the worker reports that it is waiting.
    pub late_directory: bool,
    /// A step-ca binary to use as the fleet's CA. Defaults to the worker's own CA.
    pub step_ca: Option<PathBuf>,
}

/// Why the demo failed. Messages include the fix where one is known.
#[derive(Debug, thiserror::Error)]
pub enum DemoError {
    /// The machine cannot run nodes.
    #[error(transparent)]
    Missing(#[from] MissingPrerequisite),
    /// A program was not built.
    #[error("{} is not built. Fix: run cargo build --workspace --bins, or make demo", path.display())]
    NoProgram {
        /// Where it should be.
        path: PathBuf,
    },
    /// The directory holds something else.
    #[error("{} is not empty and is not from an earlier demo, so it was left untouched. Fix: choose another --dir", dir.display())]
    NotOurs {
        /// The directory.
        dir: PathBuf,
    },
    /// Another demo is running in the directory.
    #[error("another demo is running in {}. Fix: stop it with Ctrl-C, or choose another --dir", dir.display())]
    Busy {
        /// The directory.
        dir: PathBuf,
    },
    /// The path is too long for a Unix socket.
    #[error("the path {} is too long for a Unix socket. Fix: choose a shorter --dir, such as /var/tmp/demo", dir.display())]
    LongPath {
        /// The directory.
        dir: PathBuf,
    },
    /// The demo's users are not mapped in this user namespace.
    #[error(
        "cannot give files to the demo's users, {GROUP} to {STEP_CA}. Fix: run it outside a user namespace, or in \
         one that maps these ids (a rootless container with 65536 ids)"
    )]
    NoUsers {
        /// The cause.
        #[source]
        err: io::Error,
    },
    /// An I/O error in the demo's directory.
    #[error("cannot create or read {}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        #[source]
        err: io::Error,
    },
    /// The page's port is unavailable.
    #[error(
        "cannot serve the page on 127.0.0.1 port {port}. Fix: run the demo as root, on a machine with a loopback \
         interface"
    )]
    PortForward {
        /// The port.
        port: u16,
        /// The cause.
        #[source]
        err: io::Error,
    },
    /// A browser error.
    #[error(transparent)]
    Browser(#[from] BrowserError),
    /// A network error.
    #[error(transparent)]
    Network(#[from] NetworkError),
    /// A node error.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// A program did not start.
    #[error("cannot run {}", program.display())]
    NotRun {
        /// The program.
        program: PathBuf,
        /// The cause.
        #[source]
        err: io::Error,
    },
    /// A command failed.
    #[error("{command} ({status}): {output}")]
    CommandFailed {
        /// The command.
        command: String,
        /// Its exit status.
        status: String,
        /// Its output.
        output: String,
    },
    /// A command's output could not be parsed.
    #[error("unexpected answer {output:?}")]
    BadOutput {
        /// The output.
        output: String,
        /// What is wrong with it.
        #[source]
        err: serde_json::Error,
    },
    /// The worker or the controller exited.
    #[error("the {name} exited ({status}). {output}")]
    Exited {
        /// The program's name.
        name: &'static str,
        /// Its exit status.
        status: String,
        /// The end of its log.
        output: String,
    },
    /// A wait timed out.
    #[error("timed out after {seconds} s waiting for {what}. {output}")]
    TimedOut {
        /// What was waited for.
        what: &'static str,
        /// The timeout.
        seconds: u64,
        /// The programs' last output.
        output: String,
    },
    /// The two ends show different values.
    #[error("{what} does not match: {one} at one end, {other} at the other; nothing was approved")]
    Mismatch {
        /// What was compared.
        what: &'static str,
        /// The value on the machine.
        one: String,
        /// The value at the other end.
        other: String,
    },
    /// Expected output is missing.
    #[error("{what} is missing from the output: {output}")]
    NotShown {
        /// What is missing.
        what: &'static str,
        /// What was shown.
        output: String,
    },
}

/// A running fleet with one Managed node.
pub struct RunningDemo {
    node: ManagedNode,
    second: Option<SecondMachine>,
    site: Site,
}

/// Brings everything up to the node's first heartbeat.
pub fn start_fleet(options: &Options, screen: &Timeline) -> Result<RunningDemo, DemoError> {
    check_site_support()?;
    let helper = std::env::current_exe().map_err(|err| DemoError::Io { path: "/proc/self/exe".into(), err })?;
    let beside = helper.parent().map(PathBuf::from).unwrap_or_default();
    let bin = options.bin.clone().unwrap_or(beside);
    let dir = options.dir.clone().unwrap_or_else(|| workspace().join("target/demo"));
    let forward = PortForward::bind().map_err(|err| DemoError::PortForward { port: 0, err })?;
    let place = DemoDir::prepare(&dir, &bin, &helper, options.step_ca.clone(), &forward.origin())?;
    screen.print_entry(Actor::Demo, &format!("everything runs in {} and in its own namespaces", place.dir.display()));
    let mut site = Site::start(place, forward, screen)?;
    owner::add_first_owner(&mut site, screen)?;
    let order = machine::install(&mut site, screen)?;
    let node = machine::boot_managed(&mut site, order, options, screen)?;
    Ok(RunningDemo { node, second: None, site })
}

/// Runs the whole demo.
pub fn demo(options: &Options) -> Result<(), DemoError> {
    let screen = Timeline::stdout();
    if options.once {
        page::check_browser()?;
    }
    let mut demo = start_fleet(options, &screen)?;
    let page = if options.once { Some(Page::open(&demo.site, &screen)?) } else { None };
    if options.login || options.once {
        login::run_scenario(&mut demo, page.as_ref(), &screen)?;
    }
    match page {
        Some(page) => page.admit_second(&mut demo, &screen)?,
        None => demo.second = Some(SecondMachine::boot(&demo.site, &screen)?),
    }
    screen.print_plain(&demo.node.last_line());
    if !options.once {
        screen.print_plain(&suggestions(&demo.site, demo.second.as_ref(), options)?);
        wait_for_ctrl_c(demo.second.as_ref(), &screen);
        screen.print_entry(Actor::Demo, "stopping");
    }
    let dir = demo.site.place.dir.clone();
    demo.shut_down()?;
    if !options.once {
        screen.print_entry(Actor::Demo, &cleanup::closing_message(&cleanup::running_programs(&dir)));
    }
    Ok(())
}

impl RunningDemo {
    /// Shuts the node down, then controller and worker.
    pub fn shut_down(self) -> Result<(), DemoError> {
        drop(self.second);
        self.node.node.stop()?;
        drop(self.site);
        Ok(())
    }
}

fn suggestions(site: &Site, second: Option<&SecondMachine>, options: &Options) -> Result<String, DemoError> {
    let place = &site.place;
    let dir = demo_dir::shell_word(&place.dir);
    Ok(format!(
        "\nThe demo keeps running until you press Ctrl-C.\n\n{page}\nIn another terminal, as root:\n\x20 \
         {dir}/luciactl nodes\n\x20 {dir}/luciactl nodes show {host}\n\x20 {dir}/luciactl nodes events --follow\n\x20 \
         {dir}/luciactl status\n\x20 {dir}/worker status\n\x20 {dir}/node lucia-node-agent why\n\x20 {dir}/node \
         systemctl status lucia-node-agent\n\x20 {dir}/node                    a shell on the node\n{login}\x20 \
         {dir}/{owner} exec {host} -c uptime    sign a script, and see its output\n\x20 \
         {dir}/{owner} nodes remove {host}    order the node to wipe its identity and the fleet's access\nDo not reboot {host}: \
         nothing here powers it on again.\nFor one feature at a time, see make demo SHOW=list.\nLogs: {dir}/log; \
         settings: {dir}/etc",
        host = demo_dir::HOSTNAME,
        login = if options.login { login::suggestions(place) } else { String::new() },
        owner = demo_dir::OWNER,
        page = page::instructions(site, second)?,
    ))
}

/// Waits for Ctrl-C, and announces once when the second machine is approved. The demo's programs are in their own
/// process groups and keep running.
fn wait_for_ctrl_c(second: Option<&SecondMachine>, screen: &Timeline) {
    let signals: SigSet = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP].into_iter().collect();
    if signals.thread_block().is_ok() {
        let open_signal_fd = || SignalFd::with_flags(&signals, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC);
        if let (Some(second), Ok(signal_fd)) = (second, open_signal_fd()) {
            let mut is_announced = false;
            while wait_every(POLL_INTERVAL, POLL_INTERVAL, || signal_fd.read_signal().unwrap_or_default()).is_none() {
                if !is_announced && second.is_granted() {
                    is_announced = true;
                    let what = format!(
                        "{} is approved and authorized to install, {}",
                        second_machine::SECOND,
                        second_machine::SCREEN
                    );
                    screen.print_entry(
                        Actor::Console,
                        &format!("{what} confirms it; the demo goes no further with this machine"),
                    );
                }
            }
        } else {
            let _ = signals.wait();
        }
        // Programs started during shutdown would inherit the blocked signals.
        let _ = signals.thread_unblock();
    }
}
