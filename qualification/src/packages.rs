//! Debian packages of the programs as they were built for the tests, and bare nodes to install them on.
//!
//! `Node::boot(packages::bare(spec, Suite::Bookworm, &packages::repository(programs)?)?)` gives a node on which
//! `sh /srv/lucia/add-repository && apt install lucia-node-agent` works.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lucia_proto::base::digest::Digest;

use crate::node::NodeSpec;
use crate::preflight::{MissingPrerequisite, node_root};
use crate::program::Program;
use crate::workspace;

/// Where a [`bare_spec`] node sees the repository.
pub const REPOSITORY: &str = "/srv/lucia";

/// The packages, each named after its program.
pub const PACKAGES: [&str; 7] = [
    "lucia-node-agent",
    "lucia-controller",
    "lucia-enrollment-worker",
    "luciactl",
    "lucia-connector",
    "lucia-node-contact",
    "lucia-node-provision",
];

/// The inputs of a package, besides its program.
const SOURCES: [&str; 12] = [
    "agent/contact/proto",
    "agent/provision/provision.toml",
    "debian",
    "systemd",
    "docs",
    "README.md",
    "THREATS.md",
    "agent/agent.toml",
    "controller/connector/connector.toml",
    "controller/controller.toml",
    "controller/ctl/luciactl.toml",
    "worker/worker.toml",
];

/// How long an outdated repository stays, since another test may still use it.
const CACHE_LIFETIME: Duration = Duration::from_secs(3600);

/// A release of Debian that the packages support.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suite {
    /// Debian 12.
    Bookworm,
    /// Debian 13.
    Trixie,
}

impl Suite {
    /// Its file system, from `make setup`: systemd, apt, sshd, an unconfigured sssd, and nothing of Lucia.
    pub fn root(self) -> PathBuf {
        match self {
            Self::Bookworm => node_root().with_file_name("node-root-bookworm"),
            Self::Trixie => node_root(),
        }
    }
}

/// Whether nodes of both suites can run the programs in `programs`, which were linked against this machine's libc.
pub fn check_prerequisites(programs: &Path) -> Result<(), MissingPrerequisite> {
    crate::preflight::check_node_support()?;
    let libraries = Suite::Bookworm.root().join("usr/lib/x86_64-linux-gnu");
    let mut loader = Program::Built(libraries.join("ld-linux-x86-64.so.2")).command();
    loader.arg("--library-path").arg(&libraries).arg("--list").arg(programs.join("lucia-enrollment-worker"));
    let (what, hint) = match loader.output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(_) => ("programs built here need a newer libc than bookworm's", "run the tests on bookworm"),
        Err(_) => ("there is no bookworm file system for amd64", "make setup"),
    };
    Err(MissingPrerequisite { what: what.to_owned(), hint: hint.to_owned() })
}

/// The flat, signed repository of the programs in the directory `programs`. Made by debian/rules once, and again after a change.
pub fn repository(programs: &Path) -> io::Result<PathBuf> {
    cached_repository(programs, None)
}

/// As [`repository`], with the same programs posing as another version.
pub fn repository_as(programs: &Path, version: &str) -> io::Result<PathBuf> {
    cached_repository(programs, Some(version))
}

/// Turns `spec` into a Debian without Lucia that sees `repository` at [`REPOSITORY`].
pub fn bare_spec(mut spec: NodeSpec, suite: Suite, repository: &Path) -> io::Result<NodeSpec> {
    // Nodes reach no mirror, and apt would wait for it.
    let apt = spec.upper.join("root/etc/apt");
    fs::create_dir_all(&apt)?;
    fs::write(apt.join("sources.list"), "")?;
    // An empty source of security updates, since having none is a finding.
    let (security, sources) = (apt.join("no-fixes/dists/stable-security"), apt.join("sources.list.d"));
    fs::create_dir_all(&security)?;
    fs::create_dir_all(&sources)?;
    let index = |arch| format!(" {} 0 main/binary-{arch}/Packages\n", Digest::of(b""));
    let indexes = ["amd64", "arm64"].map(index).concat();
    fs::write(security.join("Release"), format!("Date: Thu, 01 Jan 2026 00:00:00 UTC\nSHA256:\n{indexes}"))?;
    fs::write(sources.join("no-fixes.list"), "deb [trusted=yes] copy:/etc/apt/no-fixes stable-security main\n")?;
    spec.lower = suite.root();
    spec.extra_bind.push((repository.to_owned(), REPOSITORY.into()));
    Ok(spec)
}

fn cached_repository(programs: &Path, version: Option<&str>) -> io::Result<PathBuf> {
    let (programs, cache) = (fs::canonicalize(programs)?, workspace().join("target/test-packages"));
    fs::create_dir_all(&cache)?;
    let lock = File::open(&cache)?;
    #[expect(clippy::disallowed_methods, reason = "tests wait for each other's build of the packages")]
    lock.lock()?;
    let mut stamp = DefaultHasher::new();
    version.hash(&mut stamp);
    let built = PACKAGES.map(|name| programs.join(name)).into_iter().filter(|program| program.exists());
    for path in built.chain(SOURCES.map(|name| workspace().join(name))) {
        hash_mtimes(&path, &mut stamp)?;
    }
    let out = cache.join(format!("{:016x}", stamp.finish()));
    if !out.exists() {
        let mut script = Program::Built(workspace().join("debian/packages.sh")).command();
        let output = script.arg("from").args([&programs, &out]).args(version).output()?;
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(format!("cannot build packages (`make setup` installs the tools): {stderr}")));
        }
    }
    // Marks it as in use.
    fs::create_dir_all(out.join("used")).and_then(|()| fs::remove_dir(out.join("used")))?;
    for entry in fs::read_dir(&cache)? {
        let path = entry?.path();
        if path.is_dir() && path.metadata()?.modified()?.elapsed().is_ok_and(|age| age > CACHE_LIFETIME) {
            fs::remove_dir_all(path)?;
        }
    }
    Ok(out)
}

fn hash_mtimes(path: &Path, stamp: &mut DefaultHasher) -> io::Result<()> {
    let name_path = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
    (path, path.metadata().map_err(name_path)?.modified()?).hash(stamp);
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            hash_mtimes(&entry?.path(), stamp)?;
        }
    }
    Ok(())
}
