//! `self-install` and `self-uninstall`: what a program's package would do, for a program that `cargo install` has built.

mod files;

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use clap::Subcommand;
use lucia_durable::FileTree;
use lucia_proto::pki::manifest::ReleaseVersion;

pub use self::files::{AGENT, CONNECTOR, CONTACT, CONTROLLER, Installation, PROVISION, WORKER};
use self::files::{Start, SystemdFile};
use crate::exit::Exit;
use crate::failure::{Failure, OrFailed as _};

const PREFIX: &str = "/usr/local";
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The subcommands that every program with a unit has.
#[derive(Debug, Subcommand)]
pub enum InstallVerb {
    /// Install or upgrade this program in /usr/local, with its units, users and directories, if you use no packages
    SelfInstall {
        /// Replace a newer version, whose state this one may not be able to read
        #[arg(long)]
        downgrade: bool,
    },
    /// Stop this program and undo self-install; settings, keys, state and users stay
    SelfUninstall,
    /// Write this program's files for systemd, and do nothing else; the packages are built with this
    #[command(hide = true)]
    WriteUnits {
        /// The directory to write to
        dir: PathBuf,
        /// Where that directory will be on the machine
        prefix: String,
    },
}

/// How the program itself gets onto the machine.
pub trait ProgramFiles {
    /// Makes `path` run `program`, which is the running one.
    ///
    /// # Errors
    /// If a file cannot be written.
    fn install(&self, path: &Path, program: Vec<u8>) -> Result<(), Exit>;

    /// Removes what [`Self::install`] has written, other than `path`. The units have stopped.
    ///
    /// # Errors
    /// If a file cannot be removed.
    fn uninstall(&self) -> Result<(), Exit>;
}

/// A program that is one file.
#[derive(Debug)]
pub struct SingleFile;

impl ProgramFiles for SingleFile {
    fn install(&self, path: &Path, program: Vec<u8>) -> Result<(), Exit> {
        let below_prefix = path.strip_prefix(PREFIX)?.to_string_lossy();
        Ok(FileTree::open(PREFIX)?.replace(&below_prefix, &program, 0o755, Some((0, 0)))?)
    }

    fn uninstall(&self) -> Result<(), Exit> {
        Ok(())
    }
}

impl Installation {
    /// Runs one of the subcommands. Each is safe to repeat, also after it has failed.
    ///
    /// # Errors
    /// Without root or systemd, if a package has the program, or if a step fails.
    pub fn run(&self, verb: InstallVerb, program: &impl ProgramFiles) -> Result<(), Exit> {
        let message = match verb {
            InstallVerb::WriteUnits { dir, prefix } => {
                return self.write_units(&dir, &prefix);
            }
            InstallVerb::SelfInstall { downgrade } => self.install(program, downgrade)?,
            InstallVerb::SelfUninstall => self.uninstall(program)?,
        };
        let _ = writeln!(io::stdout(), "{message}");
        Ok(())
    }

    fn install(&self, program: &impl ProgramFiles, downgrade: bool) -> Result<String, Exit> {
        self.check_machine("self-install")?;
        let path = Path::new(PREFIX).join("bin").join(self.program);
        for file in self.files.iter().map(installed_path).chain([path.clone()]) {
            file.ancestors().skip(1).try_for_each(require_only_root_can_write)?;
        }
        if !downgrade {
            refuse_downgrade(&path)?;
        }
        // Not by its path, where its owner could have put another file since it started.
        let bytes = fs::read("/proc/self/exe").or_failed("cannot read this program")?;

        let tree = FileTree::open(PREFIX)?;
        for file in self.files {
            tree.replace(&file.path(), file.text(PREFIX).as_bytes(), file.mode(), Some((0, 0)))?;
        }
        for (suffix, tool, options) in
            [(".sysusers", "systemd-sysusers", &[][..]), (".tmpfiles", "systemd-tmpfiles", &["--create"])]
        {
            for file in self.files.iter().filter(|file| file.name.ends_with(suffix)) {
                run(tool, options, &[&installed_path(file).to_string_lossy()])?;
            }
        }
        systemctl("daemon-reload", &[])?;
        // The program comes last, so it marks a finished installation. An upgrade leaves disabled units alone.
        if !path.exists() {
            systemctl("enable", &self.units(|file| matches!(file.start, Start::Now | Start::AtBoot)))?;
        }
        program.install(&path, bytes)?;

        let is_due = |file: &SystemdFile| {
            matches!(file.start, Start::Now | Start::OnceEnabled) && systemctl("is-enabled", &[file.name]).is_ok()
        };
        for (action, units) in [
            ("restart", self.units(is_due)),
            ("try-restart", self.units(|file| file.start != Start::Never && !is_due(file))),
        ] {
            if !units.is_empty() {
                systemctl(action, &units).or_failed(format!("{} is installed, but did not start", self.program))?;
            }
        }
        Ok(format!("Installed {} {VERSION} as {}, with its units.", self.program, path.display()))
    }

    fn uninstall(&self, program: &impl ProgramFiles) -> Result<String, Exit> {
        self.check_machine("self-uninstall")?;
        let is_installed = |file: &SystemdFile| installed_path(file).exists();
        if !self.files.iter().any(is_installed) {
            return Ok(format!("{} is not installed in {PREFIX}.", self.program));
        }
        let units = self.units(is_installed);
        if !units.is_empty() {
            systemctl("stop", &units)?;
            // It fails for units that systemd has already forgotten.
            let _ = systemctl("reset-failed", &units);
        }
        // The others stay enabled, so that backups resume after the next installation.
        for unit in self.units(|file| matches!(file.start, Start::Now | Start::AtBoot) && is_installed(file)) {
            systemctl("disable", &[unit])?;
        }
        program.uninstall()?;
        let tree = FileTree::open(PREFIX)?;
        tree.remove(&format!("bin/{}", self.program))?;
        self.files.iter().try_for_each(|file| tree.remove(&file.path()))?;
        systemctl("daemon-reload", &[])?;
        Ok(format!(
            "Removed {}. Settings (/etc/lucia), keys and state (/var/lib/lucia) and users were kept.",
            self.program
        ))
    }

    fn check_machine(&self, verb: &str) -> Result<(), Exit> {
        let program = self.program;
        if is_packaged(program) {
            return Err(Exit::failed(format!(
                "{program} is installed as a package, so use apt. To do without the package, first run: apt remove {program}"
            )));
        }
        if !nix::unistd::geteuid().is_root() {
            // sudo does not search the user's PATH.
            return Err(Exit::failed(format!(
                "{verb} needs root. Run: sudo {} {verb}",
                std::env::current_exe()?.display()
            )));
        }
        if !Path::new("/run/systemd/system").is_dir() {
            return Err(Exit::failed(format!("{verb} needs systemd, which is not running on this machine")));
        }
        Ok(())
    }

    /// `dir` is used as it is given: resolved, a container's `/proc/PID/root` would become this machine's `/`.
    fn write_units(&self, dir: &Path, prefix: &str) -> Result<(), Exit> {
        for file in self.files {
            let path = dir.join(file.path());
            fs::create_dir_all(path.parent().unwrap_or(dir))
                .and_then(|()| fs::write(&path, file.text(prefix)))
                .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(file.mode())))
                .or_failed(format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }

    fn units(&self, is_wanted: impl Fn(&SystemdFile) -> bool) -> Vec<&'static str> {
        self.files.iter().filter(|file| file.is_system_unit() && is_wanted(file)).map(|file| file.name).collect()
    }
}

fn installed_path(file: &SystemdFile) -> PathBuf {
    Path::new(PREFIX).join(file.path())
}

fn is_packaged(program: &str) -> bool {
    run("dpkg-query", &["--search"], &[&format!("/usr/bin/{program}")]).is_ok()
}

const fn others_can_write(owner: u32, mode: u32) -> bool {
    owner != 0 || mode & 0o022 != 0
}

/// Root's units run what is there. A path that does not exist yet will be root's.
fn require_only_root_can_write(path: &Path) -> Result<(), Failure> {
    match path.metadata() {
        Ok(found) if others_can_write(found.uid(), found.mode()) => Err(Failure::new(format!(
            "other users than root can change {0}, and so could replace what root runs. Run: sudo chown root {0} && sudo \
             chmod go-w {0}",
            path.display()
        ))),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error).or_failed(path.display().to_string()),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// An older program refuses state in a newer format, and would do so only after the running one had stopped.
fn refuse_downgrade(installed: &Path) -> Result<(), Failure> {
    require_only_root_can_write(installed)?;
    let output = run(&installed.to_string_lossy(), &["--version"], &[]).unwrap_or_default();
    let number = |version: &str| version.parse::<ReleaseVersion>().ok().map(|version| version.number());
    match output.split_whitespace().nth(1) {
        Some(version) if number(version) > number(VERSION) => Err(Failure::new(format!(
            "version {version} is installed, and {VERSION} may not read its state. To go back anyway, back up \
             /var/lib/lucia and add --downgrade"
        ))),
        Some(_) | None => Ok(()),
    }
}

fn systemctl(action: &str, units: &[&str]) -> Result<(), Failure> {
    run("systemctl", &[action], units).map(drop)
}

#[expect(clippy::disallowed_methods, reason = "these are root's commands at a terminal; no daemon runs them")]
fn run(program: &str, options: &[&str], operands: &[&str]) -> Result<String, Failure> {
    let mut command = Command::new(program);
    command.args(options).args(operands).env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
    let Output { status, stdout, stderr } = command.output().or_failed(format!("cannot run {program}"))?;
    if status.success() {
        return Ok(String::from_utf8_lossy(&stdout).into_owned());
    }
    let line = [&[program], options, operands].concat().join(" ");
    Err(Failure::new(format!("`{line}` failed: {}", String::from_utf8_lossy(&stderr).trim())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_of_a_package_is_recognized() {
        assert_eq!(["dpkg", "lucia-unpackaged"].map(is_packaged), [true, false]);
    }

    #[test]
    fn directory_that_others_can_write_is_refused() {
        let accepted = ["/usr/lucia-missing", "/tmp"].map(|path| require_only_root_can_write(Path::new(path)).is_ok());
        assert_eq!(accepted, [true, false]);
        let owners_and_modes = [(0, 0o755), (0, 0o2775), (0, 0o757), (1000, 0o755)];
        assert_eq!(owners_and_modes.map(|(owner, mode)| others_can_write(owner, mode)), [false, true, true, true]);
    }
}
