//! apt's state as read from files: locks, the age of the lists, disk space, and whether a reboot is needed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use lucia_daemon::failure::Failure;
use lucia_proto::base::text::format_bytes;
use lucia_proto::base::time::UnixTime;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::sys::statvfs::statvfs;
use tokio::time::{Instant, sleep};

use super::output::InstalledPackages;
use super::version;
use crate::host::read_text;
use crate::host::root::Root;

/// A machine without it reports no updates.
pub const APT_GET: &str = "/usr/bin/apt-get";
/// The files that apt and dpkg lock.
pub const APT_LOCKS: [&str; 4] =
    ["/var/lib/dpkg/lock-frontend", "/var/lib/dpkg/lock", "/var/cache/apt/archives/lock", "/var/lib/apt/lists/lock"];
const LISTS: &str = "/var/lib/apt/lists";

/// Fails on a machine without apt.
pub fn require_apt(root: &Root) -> Result<(), Failure> {
    if root.join(APT_GET).exists() { Ok(()) } else { Err(Failure::new("this node does not use apt")) }
}

fn file_names(dir: &Path) -> impl Iterator<Item = String> + use<> {
    std::fs::read_dir(dir).into_iter().flatten().filter_map(|entry| entry.ok()?.file_name().into_string().ok())
}

/// Returns the program that holds one of apt's locks, without taking a lock.
#[must_use]
pub fn program_holding_lock(root: &Root) -> Option<String> {
    APT_LOCKS.iter().find_map(|path| {
        let mut lock =
            libc::flock { l_type: libc::F_WRLCK.try_into().ok()?, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
        fcntl(File::open(root.join(path)).ok()?, FcntlArg::F_GETLK(&mut lock)).ok()?;
        (i32::from(lock.l_type) != libc::F_UNLCK).then(|| {
            let name = read_text(&root.join(&format!("proc/{}/comm", lock.l_pid)), 64);
            format!("{} (process {})", name.as_deref().unwrap_or("another program").trim(), lock.l_pid)
        })
    })
}

/// Waits until apt is free. Fails at the deadline, naming the program that holds the lock.
pub async fn wait_for_locks(root: &Root, deadline: Instant) -> Result<(), Failure> {
    while let Some(owner) = program_holding_lock(root) {
        if Instant::now() >= deadline {
            return Err(Failure::new(format!("{owner} holds apt's lock; try again once it has finished")));
        }
        sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

/// Fails with a suggested fix if dpkg has unfinished work.
pub fn require_dpkg_configured(root: &Root, packages: &InstalledPackages) -> Result<(), Failure> {
    let broken: Vec<_> =
        packages.iter().filter(|(_, package)| !package.is_configured).map(|(name, _)| name.as_str()).take(4).collect();
    let what = if !broken.is_empty() {
        format!("dpkg has not finished configuring {}", broken.join(", "))
    } else if file_names(&root.join("var/lib/dpkg/updates")).any(|name| name.parse::<u32>().is_ok()) {
        "dpkg was interrupted".to_owned()
    } else {
        return Ok(());
    };
    Err(Failure::new(format!("{what}; run `dpkg --configure -a; apt-get --fix-broken install` on the node")))
}

/// The time and size of dpkg's database and journal. Changes whenever dpkg changes a package.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DpkgStamp([Option<(SystemTime, u64)>; 2]);

impl DpkgStamp {
    /// Returns the current stamp. Takes no lock and reads neither file.
    #[must_use]
    pub fn read(root: &Root) -> Self {
        Self(["var/lib/dpkg/status", "var/lib/dpkg/updates"].map(|path| {
            let file = root.join(path).metadata().ok()?;
            Some((file.modified().ok()?, file.len()))
        }))
    }
}

/// Returns the path of the file written after each complete refresh; apt keeps no such record.
#[must_use]
pub fn refresh_stamp_path(root: &Root) -> PathBuf {
    root.runtime().join("lists-refreshed")
}

/// Returns when all lists were last known to be current: our last refresh, or the publication of the oldest list.
#[must_use]
pub fn lists_updated_at(root: &Root, now: UnixTime) -> Option<UnixTime> {
    let modified = |path: PathBuf| {
        Some(UnixTime::from_secs(path.metadata().ok()?.mtime().try_into().ok()?)).filter(|at| *at <= now)
    };
    let releases = file_names(&root.join(LISTS)).filter(|name| name.ends_with("Release"));
    releases.map(|name| modified(root.join(LISTS).join(name))).min()?.max(modified(refresh_stamp_path(root)))
}

/// Returns an installed kernel that is newer than the running one. A container runs its host's.
#[must_use]
pub fn newer_installed_kernel(root: &Root) -> Option<String> {
    if root.is_container() {
        return None;
    }
    let running = read_text(&root.join("proc/sys/kernel/osrelease"), 256).ok()?;
    let files: Vec<_> = file_names(&root.join("boot")).collect();
    version::newer_installed_kernel(running.trim(), files.iter().filter_map(|name| name.strip_prefix("vmlinuz-")))
        .map(str::to_owned)
}

/// Returns whether a reboot is needed. Nothing is stored, so a reboot clears it.
#[must_use]
pub fn is_reboot_required(root: &Root) -> bool {
    let packages = read_text(&root.join("run/reboot-required.pkgs"), 64 * 1024).unwrap_or_default();
    let is_for_kernel = !packages.is_empty() && packages.lines().all(|name| name.starts_with("linux-"));
    (root.join("run/reboot-required").exists() && !(is_for_kernel && root.is_container()))
        || newer_installed_kernel(root).is_some()
}

/// Returns the ids of the processes that have mapped a library that has since been replaced.
fn processes_with_replaced_library(root: &Root) -> impl Iterator<Item = String> {
    let is_replaced = |line: &str| {
        let path = line.strip_suffix(" (deleted)").and_then(|line| line.rsplit(' ').next()).unwrap_or_default();
        (path.starts_with("/usr/") || path.starts_with("/lib")) && path.contains(".so")
    };
    file_names(&root.join("proc")).filter(|name| name.parse::<u32>().is_ok()).filter(move |pid| {
        let maps = File::open(root.join(&format!("proc/{pid}/maps")));
        maps.is_ok_and(|maps| BufReader::new(maps).lines().map_while(Result::ok).any(|line| is_replaced(&line)))
    })
}

/// Returns whether a process has mapped a library that has since been replaced.
#[must_use]
pub fn uses_replaced_library(root: &Root) -> bool {
    processes_with_replaced_library(root).next().is_some()
}

/// Returns the machine's own services that have such a process, and not those of its containers or users.
#[must_use]
pub fn units_using_replaced_libraries(root: &Root) -> BTreeSet<String> {
    let unit = |pid| {
        let cgroups = read_text(&root.join(&format!("proc/{pid}/cgroup")), 16 * 1024).ok()?;
        let path = cgroups.lines().find_map(|line| line.splitn(3, ':').nth(2)?.strip_prefix("/system.slice/"))?;
        path.split('/').find(|name| !name.ends_with(".slice")).map(str::to_owned)
    };
    processes_with_replaced_library(root).filter_map(unit).filter(|name| name.ends_with(".service")).collect()
}

/// Bytes in `/boot` that belong to one kernel.
#[derive(Clone, Copy, Debug)]
pub struct BootFileSizes {
    /// Its image and symbols.
    pub kernel: u64,
    /// Its initial RAM disk.
    pub initrd: u64,
}

/// Estimates the space another kernel needs in `/boot` from the installed ones.
#[must_use]
pub fn largest_boot_files(root: &Root) -> BootFileSizes {
    let boot = root.join("boot");
    let largest = |prefix| {
        file_names(&boot)
            .filter(|name| name.starts_with(prefix))
            .filter_map(|name| Some(boot.join(name).metadata().ok()?.len()))
            .max()
            .unwrap_or(0)
    };
    BootFileSizes { kernel: largest("vmlinuz-").saturating_add(largest("System.map-")), initrd: largest("initrd.img-") }
}

/// Fails with a suggested fix unless each directory has the given bytes free. Needs on the same file system add up.
pub fn require_free_space(root: &Root, bytes_by_dir: &[(&str, u64)]) -> Result<(), Failure> {
    let mut disks = BTreeMap::new();
    for &(dir, need) in bytes_by_dir {
        let (Ok(file), Ok(disk)) = (root.join(dir).metadata(), statvfs(&root.join(dir))) else { continue };
        let (.., total) = disks.entry(file.dev()).or_insert((dir, disk, 0_u64));
        *total = total.saturating_add(need);
    }
    disks.into_values().try_for_each(|(dir, disk, need)| {
        let free = disk.blocks_available().saturating_mul(disk.fragment_size());
        if free >= need {
            return Ok(());
        }
        let (free, need) = (format_bytes(free), format_bytes(need));
        Err(Failure::new(format!("{dir} has {free} free and the packages need about {need}; free some space, for example with `apt-get clean` or `apt-get autoremove`")))
    })
}
