//! Every path that the agent reads or writes, relative to one root: `/`, or a test's directory.

use std::path::{Path, PathBuf};

/// systemd creates it in a container.
const CONTAINER_MARK: &str = "/run/systemd/container";
/// The agent's required path on an installed system.
pub const AGENT_BINARY: &str = "/usr/lib/lucia/agent/lucia-node-agent";
/// The agent's releases, and the links to them.
pub const RELEASES_HOME: &str = "/usr/lib/lucia";
/// The link that exists while the agent's unit is enabled.
pub const AGENT_ENABLED: &str = "/etc/systemd/system/multi-user.target.wants/lucia-node-agent.service";
/// Where jobs record their start, output and end.
pub const JOBS: &str = "/var/lib/lucia/agent/jobs";

/// The file system root: `/`, or a directory that replaces it in tests.
#[derive(Clone, Debug)]
pub struct Root(PathBuf);

impl Root {
    /// Returns the real root, `/`.
    #[must_use]
    pub fn system() -> Self {
        Self(PathBuf::from("/"))
    }

    /// Returns whether this machine is a container, which shares its host's kernel.
    #[must_use]
    pub fn is_container(&self) -> bool {
        self.join(CONTAINER_MARK).exists()
    }

    /// Uses a test's directory as the root.
    #[must_use]
    pub fn at(path: &Path) -> Self {
        Self(path.to_owned())
    }

    /// Resolves `absolute` (or a path relative to `/`) under this root.
    #[must_use]
    pub fn join(&self, absolute: &str) -> PathBuf {
        self.0.join(absolute.trim_start_matches('/'))
    }

    /// Returns the root directory's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }
}

/// The table of paths.
macro_rules! paths {
    ($($(#[$doc:meta])* $name:ident: $path:expr;)*) => {
        impl Root {
            $($(#[$doc])*
            #[must_use]
            pub fn $name(&self) -> PathBuf {
                self.join($path)
            })*
        }
    };
}

paths! {
    /// The agent's settings.
    config: "etc/lucia/agent.toml";
    /// State that must survive a reboot: key, CSR, certificate, installation.
    state: "var/lib/lucia/agent";
    /// See [`JOBS`].
    jobs: JOBS;
    /// The directories of stacks. They outlast the node's identity and the package.
    stacks: "var/lib/lucia/stacks";
    /// What each copied file has replaced, under its own path.
    former_files: "var/lib/lucia/former-files";
    /// State that may be lost at a reboot: the current status.
    runtime: "run/lucia/agent";
    /// The machine's own hostname.
    hostname: "etc/hostname";
    /// The installation's permanent id.
    machine_id: "etc/machine-id";
    /// The id of the current boot.
    boot_id: "proc/sys/kernel/random/boot_id";
    /// The agent's required path.
    agent_binary: AGENT_BINARY;
    /// The same file as PID 1 sees it, bind-mounted by the unit (`BindReadOnlyPaths=`).
    agent_binary_of_pid_1: "run/lucia/boot/agent/lucia-node-agent";
    /// The running executable.
    running_binary: "proc/self/exe";
}
