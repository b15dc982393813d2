//! What can be wrong with the runtime, each with its fix.

use thiserror::Error;

use crate::host::{error_chain, read};
use crate::systemd::program::DOCKER;
use crate::systemd::{Program, Runner};

/// The oldest Compose that stacks work with.
pub(super) const COMPOSE_MIN: (u32, u32) = (2, 20);
const COMPOSE_HINT: &str = "Install docker-compose on Debian 13, or docker-compose-plugin from Docker's apt source \
    (https://docs.docker.com/engine/install/debian/)";

/// What keeps containers from running, or from using a GPU.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum RuntimeProblem {
    #[error("Docker is stopped. To start it, run `systemctl start docker`.")]
    EngineStopped,
    #[error("Docker does not answer ({0}). See `journalctl -u docker`.")]
    EngineUnreachable(String),
    #[error("{DOCKER} is missing. Install docker-cli, or docker-ce-cli for Docker's own packages.")]
    NoClient,
    #[error("`docker compose` does not work ({0}). {COMPOSE_HINT}.")]
    NoCompose(String),
    #[error("Compose {0} is older than {major}.{minor}. {COMPOSE_HINT}.", major = COMPOSE_MIN.0, minor = COMPOSE_MIN.1)]
    OldCompose(String),
    #[error(
        "Containers cannot use the NVIDIA GPU without its driver. If they need it, install nvidia-driver and nvidia-smi."
    )]
    NoDriver,
    #[error("nvidia-smi failed ({0}). Reboot if the driver was updated; otherwise reinstall the driver.")]
    DriverFailed(String),
    #[error(
        "NVIDIA's container toolkit is missing. Install nvidia-container-toolkit from NVIDIA's apt source \
        (https://nvidia.github.io/libnvidia-container/), and restart Docker."
    )]
    NoToolkit,
}

/// Returns a program's output, or a short reason why it failed.
pub(super) async fn run_for_output(runner: &impl Runner, program: &Program) -> Result<String, String> {
    let ended = runner.run(program).await.map_err(|error| excerpt(&error_chain(&error)))?;
    // Both programs give the cause first, and follow it with their usage.
    let cause = ended.errors.lines().chain(ended.output.lines()).find(|line| !line.trim().is_empty());
    match ended.code {
        Some(0) => Ok(ended.output),
        Some(code) => Err(cause.map_or_else(|| format!("exit status {code}"), excerpt)),
        None => Err("it timed out or was killed".to_owned()),
    }
}

/// Shortens another program's text, so that the fix after it fits into a message.
pub(super) fn excerpt(text: &str) -> String {
    read::sanitize::<160>(text).map(|text| text.to_string()).unwrap_or_default()
}
