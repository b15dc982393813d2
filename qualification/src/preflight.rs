//! Checks whether this machine can run container nodes, and suggests a fix if not.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

use crate::cgroup;
use crate::program::{PATH, Program};
use crate::workspace;

/// What a machine lacks for container nodes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("container nodes cannot run here: {what}. Fix: {hint}")]
pub struct MissingPrerequisite {
    /// What is missing.
    pub what: String,
    /// How to fix it.
    pub hint: String,
}

fn missing<T>(what: impl Into<String>, hint: &str) -> Result<T, MissingPrerequisite> {
    Err(MissingPrerequisite { what: what.into(), hint: hint.to_owned() })
}

const USE_VM_HINT: &str =
    "use a virtual machine, or a container that may create namespaces and mounts (docker run --privileged)";

/// Debian's directory server.
pub const SLAPD: &str = "/usr/sbin/slapd";

/// The file system `make setup` made for nodes.
pub fn node_root() -> PathBuf {
    workspace().join("target/node-root")
}

/// Whether the host itself runs systemd; then nodes are started by systemd-nspawn.
pub fn host_runs_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Checks that a node can run on the file system from `make setup`. Starts nothing and leaves nothing behind.
pub fn check_node_support() -> Result<(), MissingPrerequisite> {
    if !nix::unistd::geteuid().is_root() {
        return missing("they need root", "run the same command with sudo");
    }
    let mut programs = vec![Program::Ip, Program::Nsenter, Program::Setpriv];
    if host_runs_systemd() {
        programs.push(Program::Nspawn);
    }
    for program in programs {
        if !is_installed(program.path()) {
            return missing(format!("{} is not installed", program.path().display()), "make setup");
        }
    }
    if !node_root().join("sbin/init").exists() {
        return missing("the node file system (target/node-root) is missing", "make setup");
    }
    if !host_runs_systemd() {
        check_cgroups()?;
    }
    // Use a separate thread, so that the unshared namespaces end with it.
    std::thread::spawn(check_namespaces)
        .join()
        .unwrap_or_else(|_| missing("the namespace probe ended early", USE_VM_HINT))
}

/// Like [`check_node_support`], but also checks what the demo's site needs: a directory server and an SSH client.
pub fn check_site_support() -> Result<(), MissingPrerequisite> {
    for (program, package) in [(SLAPD, "slapd"), ("ssh", "openssh-client"), ("ssh-keygen", "openssh-client")] {
        if !is_installed(program) {
            return missing(format!("{package} is not installed"), "make setup");
        }
    }
    check_node_support()
}

/// Whether the program exists at its path or on the search path.
pub(crate) fn is_installed(program: impl AsRef<Path>) -> bool {
    PATH.split(':').any(|directory| Path::new(directory).join(&program).exists())
}

fn check_cgroups() -> Result<(), MissingPrerequisite> {
    let hierarchies = match cgroup::host_hierarchies() {
        Ok(found) => found,
        Err(err) => return missing(format!("cannot read this process's cgroups ({err})"), USE_VM_HINT),
    };
    let for_systemd = |h: &cgroup::Hierarchy| match &h.kind {
        cgroup::HierarchyKind::V1 { options } => options.contains("name=systemd"),
        cgroup::HierarchyKind::Unified => true,
        cgroup::HierarchyKind::Hybrid => false,
    };
    if !hierarchies.iter().any(for_systemd) {
        return missing("no cgroup hierarchy that systemd can use is mounted", USE_VM_HINT);
    }
    for hierarchy in &hierarchies {
        if nix::unistd::access(&hierarchy.home, nix::unistd::AccessFlags::W_OK).is_err() {
            return missing(format!("{} is not writable", hierarchy.home.display()), USE_VM_HINT);
        }
    }
    Ok(())
}

fn check_namespaces() -> Result<(), MissingPrerequisite> {
    let all = CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWNET
        | CloneFlags::CLONE_NEWUTS
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWCGROUP
        | CloneFlags::CLONE_NEWPID;
    if let Err(err) = unshare(all) {
        return missing(format!("this machine does not allow creating namespaces ({})", err.desc()), USE_VM_HINT);
    }
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    if let Err(err) = mount(None::<&str>, "/", None::<&str>, private, None::<&str>) {
        return missing(format!("this machine does not allow mounts ({})", err.desc()), USE_VM_HINT);
    }
    check_overlay()
}

/// Mounts an overlay whose upper layer lies beside the node file system, as a node's does.
fn check_overlay() -> Result<(), MissingPrerequisite> {
    // Several tests in one process may check concurrently.
    static NEXT_PROBE: AtomicU32 = AtomicU32::new(0);
    let probe = NEXT_PROBE.fetch_add(1, Ordering::Relaxed);
    let base = workspace().join(format!("target/node-probe-{}-{probe}", std::process::id()));
    let [upper, work, root] = ["upper", "work", "root"].map(|name| base.join(name));
    let made = [&upper, &work, &root].into_iter().try_for_each(std::fs::create_dir_all);
    let lower = node_root();
    let options = format!("lowerdir={},upperdir={},workdir={}", lower.display(), upper.display(), work.display());
    let mounted = mount(Some("overlay"), &root, Some("overlay"), MsFlags::empty(), Some(options.as_str()))
        .and_then(|()| nix::mount::umount(&root));
    let removed = std::fs::remove_dir_all(&base);
    match (made.and(removed), mounted) {
        (Err(err), _) => missing(format!("cannot write to target/ ({err})"), "make target/ writable for root"),
        (_, Err(err)) => missing(
            format!("overlayfs does not work on target/ ({})", err.desc()),
            "put the checkout on a plain file system such as ext4 or xfs",
        ),
        _ => Ok(()),
    }
}
