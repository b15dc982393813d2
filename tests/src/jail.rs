//! A chroot for the built agent, in a mount namespace that ends with the process. The agent has no option for another
//! root and needs none: it runs here as it does on a node.
//!
//! The parts of the kernel's file systems and the C library that it needs are bind-mounted. There is no PID 1 for it to
//! talk to.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::thread;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{chdir, chroot};

use crate::programs::Running;
use crate::sim::Failure;

/// The agent's path, and PID 1's view of it.
const PROGRAM: &str = "/usr/lib/lucia/agent/lucia-node-agent";
const OF_PID_1: &str = "/run/lucia/boot/agent/lucia-node-agent";
/// The bind mounts: kernel files and the C library's directories.
const BOUND: [&str; 4] = ["proc", "lib", "lib64", "dev/null"];

/// The machine. Starting anything in it needs root.
pub struct Jail {
    root: PathBuf,
    /// The agent's binary.
    pub program: PathBuf,
}

/// Gives this thread mounts that other threads do not see.
fn own_mounts() -> nix::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    let none: Option<&str> = None;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)
}

impl Jail {
    /// Creates the directories of a fresh Debian, with nothing of the fleet.
    ///
    /// # Errors
    /// When a directory cannot be created.
    pub fn create(root: &Path, program: &Path) -> io::Result<Self> {
        let jail = Self { root: root.to_owned(), program: program.to_owned() };
        for dir in ["etc/lucia", "etc/ssh/lucia-authorized-keys", "etc/ssh/sshd_config.d", "etc/sssd", "run", "tmp"] {
            jail.dir(dir)?;
        }
        jail.put("etc/passwd", b"root:x:0:0:root:/root:/bin/sh\n")?;
        jail.put("etc/os-release", b"PRETTY_NAME=\"Debian GNU/Linux 13 (trixie)\"\n")?;
        for name in BOUND.map(Path::new) {
            let (from, name) = (Path::new("/").join(name), name.to_string_lossy());
            if from.is_dir() {
                jail.dir(&name)?;
            } else {
                jail.put(&name, b"")?;
            }
        }
        for file in [PROGRAM, OF_PID_1] {
            jail.put(file, b"")?;
        }
        Ok(jail)
    }

    /// Returns the directory that is its `/`.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the outside path of a file in the jail.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.root.join(name.trim_start_matches('/'))
    }

    fn dir(&self, name: &str) -> io::Result<PathBuf> {
        let path = self.path(name);
        fs::create_dir_all(&path)?;
        // Set modes regardless of the umask, since the agent refuses paths that others can write to.
        for part in path.ancestors().take_while(|part| part.starts_with(&self.root)) {
            fs::set_permissions(part, fs::Permissions::from_mode(0o755))?;
        }
        Ok(path)
    }

    /// Writes a world-readable file.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn put(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let path = self.path(name);
        if let Some(parent) = Path::new(name.trim_start_matches('/')).parent() {
            self.dir(&parent.to_string_lossy())?;
        }
        fs::write(&path, bytes)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644))
    }

    /// Starts the agent with `args`. Its output goes to `log`, outside the jail.
    ///
    /// # Errors
    /// When this process may not create namespaces or change its root, or the agent cannot be started.
    pub fn start(&self, args: &[&str], log: &Path) -> Result<Running, Failure> {
        let out = fs::File::create(log)?;
        // A thread can have its own root and mounts, which the processes that it starts inherit.
        let started = thread::scope(|scope| {
            let start = || -> Result<Running, Failure> {
                self.enter()?;
                Ok(Running::start_with(Path::new(PROGRAM), args, log, out)?)
            };
            scope.spawn(start).join()
        });
        started.unwrap_or_else(|_| Err("the thread that starts the agent broke".into()))
    }

    fn enter(&self) -> nix::Result<()> {
        own_mounts()?;
        let none: Option<&str> = None;
        let bind =
            |from: &Path, to: &str| mount(Some(from), &self.path(to), none, MsFlags::MS_BIND | MsFlags::MS_REC, none);
        for name in BOUND {
            let from = Path::new("/").join(name);
            if from.exists() {
                bind(&from, name)?;
            }
        }
        bind(&self.program, PROGRAM)?;
        bind(&self.program, OF_PID_1)?;
        chdir(&self.root)?;
        chroot(".")
    }
}
