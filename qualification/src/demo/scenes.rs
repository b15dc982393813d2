//! The demo's scenes, one for each feature: `make demo SHOW=NAME`.
//!
//! To add one, write `scenes/NAME.rs` with a function `play`, and add its `mod` line and its row here. A scene fails unless it sees
//! what it claims, so it is also the feature's end-to-end test. Tests play several scenes on one fleet, in the table's
//! order, so leave the servers online and idle. Only `schedule`, `failover` and `restore` do not, so they come last and have their own tests.

mod agent_update;
mod alerts;
pub mod failover;
mod join_token;
mod logs;
mod permissions;
mod provisioning;
mod restart;
pub mod restore;
pub mod schedule;
mod scripts;
mod stacks;
mod updates;

use std::io;

use super::timeline::{Actor, Timeline};
use crate::quickstart::{Lab, Quickstart};
use crate::terminal::Terminal;

/// One feature, shown on real machines.
#[derive(Debug)]
pub struct Scene {
    /// What follows `SHOW=`.
    pub name: &'static str,
    /// Its line in the list.
    pub summary: &'static str,
    /// The fleet that it needs.
    pub stage: Stage,
}

/// Plays a scene on the fleet of the quick start.
pub type Play = fn(&Lab, &mut Quickstart, &Timeline) -> io::Result<()>;

/// The fleet on which a scene plays.
#[derive(Debug, Clone, Copy)]
pub enum Stage {
    /// The quick start's, with at least `web-1`. The demo ends after the scene.
    Quickstart(Play),
    /// The one with the page and an LDAP directory, where [`super::Options::login`] plays the scene.
    Directory,
}

/// Every scene. Keep each on one line: qualification/scenes.sh lists them without a build.
#[rustfmt::skip]
pub const SCENES: &[Scene] = &[
    Scene::new("scripts", "Run a script on all servers, and stop another", Stage::Quickstart(scripts::play)),
    Scene::new("updates", "Check a server for updates, and install them", Stage::Quickstart(updates::play)),
    Scene::new("logs", "Follow the log of a service", Stage::Quickstart(logs::play)),
    Scene::new("restart", "Reboot a server, and wait until it is back", Stage::Quickstart(restart::play)),
    Scene::new("agent-update", "Update an agent, and see a bad release rolled back", Stage::Quickstart(agent_update::play)),
    Scene::new("alerts", "Follow a new address in DNS, and get an alert when a server stops", Stage::Quickstart(alerts::play)),
    Scene::new("stacks", "Deploy a Compose stack, and see a broken image rolled back", Stage::Quickstart(stacks::play)),
    Scene::new("permissions", "Let a colleague restart a service, and CI deploy one stack and nothing else", Stage::Quickstart(permissions::play)),
    Scene::new("join-token", "Boot a server that joins by itself, with cloud-init and a token", Stage::Quickstart(join_token::play)),
    Scene::new("provisioning", "Boot servers from one image, which join and get Choria credentials", Stage::Quickstart(provisioning::play)),
    Scene::new("schedule", "Sign a patch schedule, and see its second run stop at a broken service", Stage::Quickstart(schedule::play)),
    Scene::new("failover", "Kill the active controller during a rollout, and see a standby finish it", Stage::Quickstart(failover::play)),
    Scene::new("restore", "Destroy the site's host, and restore it from a backup on another", Stage::Quickstart(restore::play)),
    Scene::new("ssh", "Give a directory user an SSH key, log in, and revoke the key", Stage::Directory),
];

impl Scene {
    const fn new(name: &'static str, summary: &'static str, stage: Stage) -> Self {
        Self { name, summary, stage }
    }
}

/// There is no scene of this name.
#[derive(Debug, thiserror::Error)]
#[error("there is no scene named {0:?}. Fix: choose one from make demo SHOW=list")]
pub struct UnknownScene(String);

/// Returns the scene of this name.
pub fn find(name: &str) -> Result<&'static Scene, UnknownScene> {
    SCENES.iter().find(|scene| scene.name == name).ok_or_else(|| UnknownScene(name.to_owned()))
}

/// Waits for the owner's command to succeed, and shows its screen, which must contain each of `expected`.
fn show(screen: &Timeline, terminal: Terminal, expected: &[&str]) -> io::Result<String> {
    let text = terminal.finish()?;
    screen.print_entry(Actor::Person, &text);
    // Where a line wraps depends on the names and addresses in it.
    let unwrap_lines = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    match expected.iter().find(|part| !unwrap_lines(&text).contains(&unwrap_lines(part))) {
        Some(part) => Err(io::Error::other(format!("{part:?} is missing from the output:\n{text}"))),
        None => Ok(text),
    }
}

/// Runs shell as root on `web-1`, without showing it. It must succeed.
fn on_first_server(fleet: &Quickstart, line: &str) -> io::Result<()> {
    let server = fleet.servers.get("web-1").ok_or(io::ErrorKind::NotFound)?;
    Terminal::open(server, "root", line)?.finish().map(drop)
}
