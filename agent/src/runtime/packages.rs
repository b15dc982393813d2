//! Which packages provide the parts of the runtime that a machine lacks.

use std::collections::BTreeMap;

use lucia_proto::base::debian_version::compare;
use thiserror::Error;

use super::problem::COMPOSE_MIN;

/// Every package that [`choose_packages`] can choose.
pub const PACKAGES: [&str; 7] =
    ["docker-ce", "docker-ce-cli", "docker-compose-plugin", "docker.io", "docker-cli", "docker-compose", TOOLKIT];
const TOOLKIT: &str = "nvidia-container-toolkit";
const DOCKER_SOURCE: &str = "add Docker's apt source (https://docs.docker.com/engine/install/debian/) and try again";

/// A part of the runtime. Its text says what to do if no source offers it.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum RuntimePart {
    #[error("the node's apt sources offer no Docker; {DOCKER_SOURCE}")]
    Engine,
    #[error("the node's apt sources offer no `docker` command for its engine; {DOCKER_SOURCE}")]
    Client,
    #[error("the node's apt sources offer no Compose {}.{} or later; {DOCKER_SOURCE}", COMPOSE_MIN.0, COMPOSE_MIN.1)]
    Compose,
    #[error(
        "the node's apt sources offer no {TOOLKIT}; add NVIDIA's apt source \
        (https://nvidia.github.io/libnvidia-container/) and try again"
    )]
    Toolkit,
}

/// Returns the version that apt would install of each package in the output of `apt-cache policy`.
#[must_use]
pub fn parse_candidates(policy: &str) -> BTreeMap<&str, &str> {
    let (mut candidates, mut package) = (BTreeMap::new(), "");
    for line in policy.lines() {
        if !line.starts_with(' ') {
            package = line.trim_end_matches(':');
        } else if let Some(version) = line.trim().strip_prefix("Candidate: ").filter(|version| *version != "(none)") {
            candidates.insert(package, version);
        }
    }
    candidates
}

/// Chooses a package for each missing part.
///
/// # Errors
/// The first part that no source offers.
pub fn choose_packages(
    missing: &[RuntimePart],
    candidates: &BTreeMap<&str, &str>,
    has_docker_ce: bool,
) -> Result<Vec<&'static str>, RuntimePart> {
    let needs_engine = missing.contains(&RuntimePart::Engine);
    // Docker's packages conflict with Debian's. Root adds Docker's source in order to use it.
    let uses_docker_ce = if needs_engine { candidates.contains_key("docker-ce") } else { has_docker_ce };
    let oldest = format!("{}.{}", COMPOSE_MIN.0, COMPOSE_MIN.1);
    let is_recent = |version: &str| compare(version.split_once(':').map_or(version, |(_, rest)| rest), &oldest).is_ge();
    let mut chosen = Vec::new();
    for &part in missing {
        let choices: &[&'static str] = match (part, uses_docker_ce) {
            (RuntimePart::Engine, true) => &["docker-ce"],
            (RuntimePart::Engine, false) => &["docker.io"],
            (RuntimePart::Client, true) => &["docker-ce-cli"],
            // Debian 12 has the client in the engine's package.
            (RuntimePart::Client, false) if needs_engine => &["docker-cli", "docker.io"],
            (RuntimePart::Client, false) => &["docker-cli"],
            (RuntimePart::Compose, true) => &["docker-compose-plugin"],
            (RuntimePart::Compose, false) => &["docker-compose", "docker-compose-plugin"],
            (RuntimePart::Toolkit, _) => &[TOOLKIT],
        };
        let is_offered = |name: &&str| {
            candidates.get(name).is_some_and(|version| part != RuntimePart::Compose || is_recent(version))
        };
        chosen.push(choices.iter().copied().find(is_offered).ok_or(part)?);
    }
    chosen.dedup();
    Ok(chosen)
}

#[cfg(test)]
mod tests {
    use super::RuntimePart::{Client, Compose, Engine, Toolkit};
    use super::*;

    #[test]
    fn packages_match_the_sources_and_the_installed_engine() {
        let bookworm = "docker.io=20.10.24+dfsg1-1 docker-cli=(none) docker-compose=1.29.2-3";
        let trixie = "docker.io=26.1.5+dfsg1-9 docker-cli=26.1.5+dfsg1-9 docker-compose=2.26.1-4";
        let docker = "docker-ce=5:28.0.1-1 docker-ce-cli=5:28.0.1-1 docker-compose-plugin=2.33.1-1";
        let all: &[RuntimePart] = &[Engine, Client, Compose];
        for (sources, missing, has_docker_ce, expected) in [
            (&[trixie][..], all, false, Ok("docker.io docker-cli docker-compose")),
            (&[trixie, docker], all, false, Ok("docker-ce docker-ce-cli docker-compose-plugin")),
            (&[trixie, docker], &[Compose], false, Ok("docker-compose")),
            (&[trixie, docker], &[Client, Compose], true, Ok("docker-ce-cli docker-compose-plugin")),
            (&[trixie], &[Compose], true, Err(Compose)),
            (&[bookworm], all, false, Err(Compose)),
            (&[bookworm], &[Client], false, Err(Client)),
            (&[bookworm, docker], &[Compose], false, Ok("docker-compose-plugin")),
            (&[bookworm, "docker-compose-plugin=2.20.0-1"], all, false, Ok("docker.io docker-compose-plugin")),
            (&["docker-compose=1:2.19.1-1"], &[Compose], false, Err(Compose)),
            (&[trixie], &[Compose, Toolkit], false, Err(Toolkit)),
            (&["nvidia-container-toolkit=1.17.8-1"], &[Toolkit], false, Ok(TOOLKIT)),
            (&[], all, false, Err(Engine)),
        ] {
            let offers = sources.iter().flat_map(|source| source.split(' ')).filter_map(|offer| offer.split_once('='));
            let entry =
                |(name, version)| format!("{name}:\n  Installed: (none)\n  Candidate: {version}\n  Version table:\n");
            let policy: String = offers.map(entry).collect();
            let chosen = choose_packages(missing, &parse_candidates(&policy), has_docker_ce);
            assert!(chosen.iter().flatten().all(|name| PACKAGES.contains(name)));
            assert_eq!(chosen.map(|names| names.join(" ")), expected.map(str::to_owned), "{sources:?} {missing:?}");
        }
    }
}
