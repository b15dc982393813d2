//! The check of the container runtime: Docker, Compose and, with an NVIDIA GPU, its driver and container toolkit.
//!
//! The check changes nothing. It asks the engine only while that runs, and PID 1 runs every program for it.

pub mod nvidia;
pub mod packages;
pub mod problem;

use std::time::Duration;

use lucia_proto::base::bounded::Text;
use lucia_proto::node::heartbeat::{Message, Runtime, RuntimeState};
use tokio::time::timeout;

use self::nvidia::NvidiaSetup;
use self::problem::{COMPOSE_MIN, RuntimeProblem, excerpt, run_for_output};
use crate::docker::DockerClient;
use crate::host::root::Root;
use crate::host::{error_chain, read};
use crate::systemd::program::DOCKER;
use crate::systemd::{Program, Runner};

const ENGINE_LIMIT: Duration = Duration::from_secs(20);
/// Where Docker's packages, Debian's, a manual installation and the snap put the engine.
const ENGINE_PATHS: [&str; 4] =
    ["/usr/bin/dockerd", "/usr/sbin/dockerd", "/usr/local/bin/dockerd", "/snap/docker/current"];
/// Whether the machine has a Docker engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EngineState {
    NotInstalled,
    Stopped,
    Running,
}

/// What files alone show of the runtime. It is cheap to read, and a change calls for a new check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RuntimeSetup {
    pub engine: EngineState,
    has_client: bool,
    nvidia: Option<NvidiaSetup>,
}

impl RuntimeSetup {
    #[must_use]
    pub fn read(root: &Root) -> Self {
        let engine = if DockerClient::if_running(root).is_some() {
            EngineState::Running
        } else if ENGINE_PATHS.iter().any(|path| root.join(path).exists()) {
            EngineState::Stopped
        } else {
            EngineState::NotInstalled
        };
        Self { engine, has_client: root.join(DOCKER).exists(), nvidia: NvidiaSetup::read(root) }
    }

    /// Returns what to report until a check has ended.
    #[must_use]
    pub fn unchecked_report(self) -> Option<Runtime> {
        (self.engine != EngineState::NotInstalled).then(|| Runtime::new(RuntimeState::Preparing))
    }
}

/// The result of one check.
#[derive(Debug)]
pub struct RuntimeCheck {
    /// What heartbeats report; `None` on a machine with neither Docker nor a working NVIDIA GPU.
    pub report: Option<Runtime>,
    /// What is wrong, the most basic first.
    pub problems: Vec<RuntimeProblem>,
}

/// Checks the runtime. Every step has a time limit.
pub async fn check_runtime(root: &Root, runner: &impl Runner, setup: RuntimeSetup) -> RuntimeCheck {
    let (mut report, mut problems) = (Runtime::new(RuntimeState::Failed), Vec::new());
    let gpu_problem = match setup.nvidia {
        Some(nvidia) => nvidia.check(runner, &mut report).await.err(),
        None => None,
    };
    if setup.engine == EngineState::NotInstalled {
        return RuntimeCheck { report: Some(report).filter(|report| !report.gpus.is_empty()), problems };
    }
    match engine_version(root).await {
        Ok(version) => report.docker_version = Some(version),
        Err(problem) => problems.push(problem),
    }
    if setup.has_client {
        problems.extend(check_compose(runner, &mut report).await.err());
    } else {
        problems.push(RuntimeProblem::NoClient);
    }
    problems.extend(gpu_problem);
    // A GPU that was never set up, such as one for the console, does not make a runtime fail.
    if problems.iter().all(|problem| *problem == RuntimeProblem::NoDriver) {
        report.state = RuntimeState::Ready;
    }
    report.message = problems.first().and_then(|problem| Message::from_str_lossy(&problem.to_string()));
    RuntimeCheck { report: Some(report), problems }
}

async fn engine_version(root: &Root) -> Result<Text<1, 64>, RuntimeProblem> {
    let engine = DockerClient::if_running(root).ok_or(RuntimeProblem::EngineStopped)?;
    let version = match timeout(ENGINE_LIMIT, engine.version()).await {
        Ok(Ok(version)) => read::sanitize(&version).ok_or_else(|| "it reports no version".to_owned()),
        Ok(Err(error)) => Err(error_chain(&*error)),
        Err(_) => Err(format!("timed out after {} s", ENGINE_LIMIT.as_secs())),
    };
    version.map_err(|why| RuntimeProblem::EngineUnreachable(excerpt(&why)))
}

async fn check_compose(runner: &impl Runner, report: &mut Runtime) -> Result<(), RuntimeProblem> {
    let output = run_for_output(runner, &Program::ShowComposeVersion).await.map_err(RuntimeProblem::NoCompose)?;
    let text = output.trim().trim_start_matches('v');
    let mut numbers = text.split(['.', '-', '+']).map(|number| number.parse::<u32>().ok());
    let Some(version) = numbers.next().flatten().zip(numbers.next().flatten()) else {
        return Err(RuntimeProblem::NoCompose(format!("its version is {:?}", excerpt(text))));
    };
    report.compose_version = read::sanitize(text);
    if version < COMPOSE_MIN { Err(RuntimeProblem::OldCompose(excerpt(text))) } else { Ok(()) }
}

#[cfg(test)]
pub(crate) mod tests;
