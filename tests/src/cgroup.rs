//! Limits one program's memory as its unit would, with a v1 or v2 cgroup, if this machine lets us create one.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// A cgroup with a limit on memory, removed when dropped.
#[derive(Debug)]
pub struct MemoryCgroup {
    dir: PathBuf,
}

impl MemoryCgroup {
    /// Creates a cgroup named `name`, limited to `bytes` of memory.
    ///
    /// # Errors
    /// Fails if this machine has no memory hierarchy, or does not allow limits in it. The error suits a skip note.
    pub fn new(name: &str, bytes: u64) -> io::Result<Self> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let (home, limit) = find_hierarchy(&own).ok_or_else(|| io::Error::other("no cgroup that limits memory"))?;
        let dir = home.join(format!("lucia-{name}-{}", std::process::id()));
        fs::create_dir(&dir)?;
        let made = Self { dir };
        fs::write(made.dir.join(limit), bytes.to_string())?;
        Ok(made)
    }

    /// Returns the file to which a process writes its id to join.
    #[must_use]
    pub fn procs_file(&self) -> PathBuf {
        self.dir.join("cgroup.procs")
    }

    /// Returns the number of OOM kills in the cgroup.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn oom_kills(&self) -> io::Result<u64> {
        let text = fs::read_to_string(self.dir.join("memory.oom_control"))
            .or_else(|_| fs::read_to_string(self.dir.join("memory.events")))?;
        let count = text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok());
        count.ok_or_else(|| io::Error::other("no count of kills"))
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        // This fails while something still runs in it; its name then identifies the owner.
        let _ = fs::remove_dir(&self.dir);
    }
}

/// Returns where this process may create a cgroup, and the name of the limit file.
fn find_hierarchy(own: &str) -> Option<(PathBuf, &'static str)> {
    own.lines().find_map(|line| {
        let mut parts = line.splitn(3, ':');
        let (_, controllers, path) = (parts.next()?, parts.next()?, parts.next()?.trim_start_matches('/'));
        let v1 = Path::new("/sys/fs/cgroup/memory").join(path);
        let v2 = Path::new("/sys/fs/cgroup").join(path);
        if controllers.split(',').any(|controller| controller == "memory") && v1.is_dir() {
            return Some((v1, "memory.limit_in_bytes"));
        }
        let shared = fs::read_to_string(v2.join("cgroup.subtree_control")).unwrap_or_default();
        let is_limiting = shared.split_whitespace().any(|controller| controller == "memory");
        (controllers.is_empty() && is_limiting).then_some((v2, "memory.max"))
    })
}
