//! The qualification helper, which keeps nodes and networks running.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use lucia_qualification::demo::scenes::{self, Play, Stage};
use lucia_qualification::demo::timeline::{Actor, Timeline};
use lucia_qualification::demo::{self, Options};
use lucia_qualification::node::{Node, NodeSpec, check_node_support, node_root};
use lucia_qualification::packages::{self, Suite};
use lucia_qualification::qemu::fixture::{Fixture, NotAFixture};
use lucia_qualification::qemu::{self, QualifyOptions};
use lucia_qualification::quickstart::local::LocalStart;
use lucia_qualification::quickstart::{Lab, Quickstart, QuickstartFigures};
use lucia_qualification::run_as::RunAs;
use lucia_qualification::supervisor::{BootPlan, become_init, supervise};
use lucia_qualification::{network, workspace};

#[derive(Parser)]
#[command(name = "lucia-qualification", about = "Run Lucia Nodes on real machines: container nodes, the demo and QEMU")]
struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Boot a node, run a command in it (a shell by default), then remove it
    NodeShell {
        /// The directory to keep between boots
        #[arg(long)]
        upper: Option<PathBuf>,
        /// An extracted Debian system to use instead of the one from make setup
        #[arg(long)]
        lower: Option<PathBuf>,
        /// A host file or directory to mount at the same path in the node
        #[arg(long)]
        bind: Vec<PathBuf>,
        /// The command and its arguments
        #[arg(trailing_var_arg = true)]
        command: Vec<String>,
    },
    /// Run the quick start and then a fleet with its page, or one scene
    Demo {
        /// Play this scene instead; make demo SHOW=list names them
        #[arg(long, value_name = "SCENE")]
        show: Option<String>,
        /// Leave out the quick start
        #[arg(long, conflicts_with = "show")]
        no_quickstart: bool,
        /// The seconds between the node's heartbeats, with a debug build of the agent
        #[arg(long, value_name = "SECONDS")]
        heartbeat: Option<u8>,
        /// Drive the page in a headless browser and exit, instead of running until Ctrl-C
        #[arg(long)]
        once: bool,
        /// The working directory, emptied at the start [default: target/demo]
        #[arg(long)]
        dir: Option<PathBuf>,
        /// Where the built programs are [default: beside this one]
        #[arg(long)]
        bin: Option<PathBuf>,
        /// Stop the directory before the node enrolls, and restart it once the worker is waiting for it
        #[arg(long)]
        late_directory: bool,
        /// A step-ca binary to use as the fleet's CA [default: the worker's own CA]
        #[arg(long, value_name = "PROGRAM")]
        step_ca: Option<PathBuf>,
    },
    /// Type the first block of docs/deployment.md on bare Debian machines, and show how long it takes
    Quickstart {
        /// The apt repository, such as target/packages [default: packages of the programs beside this one]
        #[arg(long)]
        repository: Option<PathBuf>,
        /// Use Debian 12 instead of 13
        #[arg(long)]
        bookworm: bool,
        /// How many servers join
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=200))]
        servers: u8,
    },
    /// Measure the agent on a node; progress goes to standard error
    MeasureAgent {
        /// How many heartbeats to wait for, 30 seconds apart
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u8).range(2..))]
        heartbeats: u8,
        /// Print JSON
        #[arg(long)]
        json: bool,
        /// The working directory, emptied at the start [default: target/measure-agent]
        #[arg(long)]
        dir: Option<PathBuf>,
        /// The directory with the release binaries [default: target/programs]
        #[arg(long)]
        bin: Option<PathBuf>,
    },
    /// Mark a new or empty directory as a fixture; make qualify-setup also fills it
    QualifySetup { fixture: PathBuf },
    /// Run the qualification on QEMU; exit 78 unless FIXTURE is marked
    Qualify {
        /// The directory from make qualify-setup
        fixture: PathBuf,
        #[command(flatten)]
        options: QualifyOptions,
    },
    /// Check whether this machine can run container nodes; exit 1 if it cannot
    NodePossible,
    #[command(hide = true)]
    NodeSupervisor { plan: String },
    #[command(hide = true)]
    NodeInit { plan: String },
    #[command(hide = true)]
    NetworkSupervisor,
    #[command(hide = true)]
    TakeSeat {
        seat: String,
        program: PathBuf,
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

/// Two, so that a scene can address several.
const DEMO_SERVERS: u8 = 2;

/// `EX_CONFIG` of sysexits(3).
const NOT_A_FIXTURE: u8 = 78;

type Failure = Box<dyn std::error::Error>;

fn main() -> ExitCode {
    match run(Arguments::parse().verb) {
        Ok(code) => code,
        Err(err) => {
            let chain: Vec<String> =
                std::iter::successors(Some(err.as_ref()), |err| err.source()).map(ToString::to_string).collect();
            eprintln!("lucia-qualification: {}", chain.join(": "));
            if err.is::<NotAFixture>() { NOT_A_FIXTURE.into() } else { ExitCode::FAILURE }
        }
    }
}

fn run(verb: Verb) -> Result<ExitCode, Failure> {
    match verb {
        Verb::NodeShell { upper, lower, bind, command } => return shell(upper, lower, bind, &command),
        Verb::Demo { show, no_quickstart, heartbeat: heartbeat_seconds, once, dir, bin, late_directory, step_ca } => {
            let options = Options { once, login: false, heartbeat_seconds, dir, bin, late_directory, step_ca };
            match show.as_deref().map(scenes::find).transpose()?.map(|scene| scene.stage) {
                Some(Stage::Quickstart(play)) => quickstart(None, Suite::Trixie, DEMO_SERVERS, Some(play))?,
                Some(Stage::Directory) => demo::demo(&Options { login: true, ..options })?,
                None if no_quickstart => demo::demo(&options)?,
                None => {
                    local_start()?;
                    Timeline::stdout().print_plain(
                        "\nPart 2: another fleet, with a machine that joins through the installer's steps, and the web page.\n",
                    );
                    demo::demo(&options)?;
                }
            }
            Timeline::stdout().print_plain(
                "\nThe demo has succeeded. Next, try one feature with make demo SHOW=list, or your own servers with the README's quick start.",
            );
        }
        Verb::Quickstart { repository, bookworm, servers } => {
            quickstart(repository, if bookworm { Suite::Bookworm } else { Suite::Trixie }, servers, None)?;
        }
        Verb::MeasureAgent { heartbeats, json, dir, bin } => measure_agent(heartbeats, json, dir, bin)?,
        Verb::QualifySetup { fixture } => drop(Fixture::create(&fixture)?),
        Verb::Qualify { fixture, options } => {
            if !qemu::qualify(Fixture::open(&fixture)?, &std::env::current_exe()?, &options)? {
                return Ok(ExitCode::FAILURE);
            }
        }
        Verb::NodePossible => {
            check_node_support()?;
            println!("container nodes can run here");
        }
        Verb::NodeSupervisor { plan } => supervise(&serde_json::from_str::<BootPlan>(&plan)?)?,
        Verb::NodeInit { plan } => become_init(&serde_json::from_str::<BootPlan>(&plan)?)?,
        Verb::NetworkSupervisor => network::supervise()?,
        Verb::TakeSeat { seat, program, arguments } => {
            serde_json::from_str::<RunAs>(&seat)?.exec(&program, &arguments)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn in_a_lab<T>(
    repository: Option<PathBuf>,
    suite: Suite,
    story: impl FnOnce(&Lab, &Timeline) -> std::io::Result<T>,
) -> Result<T, Failure> {
    check_node_support()?;
    let (helper, screen) = (std::env::current_exe()?, Timeline::stdout());
    screen.print_entry(Actor::Demo, &format!("Preparing packages and bare {suite:?} machines (about a minute)."));
    let repository = repository.map_or_else(|| packages::repository(&helper.with_file_name("")), Ok)?;
    let dir = workspace().join(format!("target/quickstart-{}", std::process::id()));
    let lab = Lab::new(&helper, &dir, &repository)?;
    let outcome = story(&lab, &screen);
    let _ = std::fs::remove_dir_all(dir);
    Ok(outcome?)
}

fn local_start() -> Result<(), Failure> {
    let total = in_a_lab(None, Suite::Trixie, |lab, screen| LocalStart::boot(lab, Suite::Trixie)?.type_readme(screen))?;
    Timeline::stdout().print_plain(&format!("The README's quick start has made three nodes in {total:.1?}."));
    Ok(())
}

fn quickstart(repository: Option<PathBuf>, suite: Suite, servers: u8, scene: Option<Play>) -> Result<(), Failure> {
    let figures = in_a_lab(repository, suite, |lab, screen| {
        let mut fleet = Quickstart::run(lab, suite, servers, Some(screen))?;
        scene.map_or(Ok(()), |play| play(lab, &mut fleet, screen)).map(|()| fleet.figures)
    });
    let QuickstartFigures { lines, setup, admission, total } = figures?;
    if scene.is_none() {
        Timeline::stdout().print_plain(&format!(
            "quickstart: {lines} lines in {total:.1?}; the site took {setup:.1?}, signature to managed {admission:.1?}"
        ));
    }
    Ok(())
}

fn measure_agent(heartbeats: u8, json: bool, dir: Option<PathBuf>, bin: Option<PathBuf>) -> Result<(), Failure> {
    let target = workspace().join("target");
    let figures = demo::measure::measure(
        &Options {
            once: true,
            dir: Some(dir.unwrap_or_else(|| target.join("measure-agent"))),
            bin: Some(bin.unwrap_or_else(|| target.join("programs"))),
            ..Options::default()
        },
        heartbeats,
    )?;
    if json {
        println!("{}", serde_json::to_string(&figures)?);
    } else {
        println!("program              {} bytes", figures.binary_bytes);
        println!("resident             {} bytes after {heartbeats} heartbeats", figures.resident_bytes);
        println!("processor            {} µs a heartbeat", figures.cpu_micros_per_heartbeat);
        match figures.exporter_resident_bytes {
            Some(bytes) => println!("node-exporter        {bytes} bytes resident beside it"),
            None => println!("node-exporter        not installed; make setup unpacks it if apt-get can fetch it"),
        }
    }
    Ok(())
}

fn shell(
    upper: Option<PathBuf>,
    lower: Option<PathBuf>,
    bind: Vec<PathBuf>,
    command: &[String],
) -> Result<ExitCode, Failure> {
    check_node_support()?;
    let is_persistent = upper.is_some();
    let upper = upper.unwrap_or_else(|| workspace().join(format!("target/node-shell-{}", std::process::id())));
    let node = Node::boot(NodeSpec {
        helper: std::env::current_exe()?,
        name: "shell".into(),
        lower: lower.unwrap_or_else(node_root),
        upper: upper.clone(),
        extra_bind: bind.into_iter().map(|path| (path.clone(), path)).collect(),
        network: None,
        target: None,
    })?;
    let arguments: Vec<&str> =
        if command.is_empty() { vec!["bash"] } else { command.iter().map(String::as_str).collect() };
    let status = node.command(&arguments).env("TERM", "xterm").status()?;
    node.stop()?;
    if !is_persistent {
        std::fs::remove_dir_all(upper)?;
    }
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
