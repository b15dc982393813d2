//! The one resolver behind both the count and the installation.
//!
//! Packages are excluded by pins in a temporary file that only our own apt reads. The machine's holds and marks
//! therefore never change, and an upgrade passes no package name to `apt-get`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::base::bounded::Counted;
use lucia_proto::base::debian_version::compare;
use lucia_proto::base::version_list::{PackageVersions, VersionList};
use lucia_proto::node::updates::{KeptBack, KeptBackReason, PackageText};
use lucia_proto::orders::{InstallUpdates, UpdateScope};

use super::machine::{self, APT_GET, BootFileSizes};
use super::output::{
    self, AptSimulation, InstalledPackages, PACKAGE_FORMAT, PackageCandidate, to_plain_ascii, values_with_prefix,
};
use super::sources::OsRelease;
use crate::host::command::isolated_command;
use crate::host::root::Root;

/// Reads apt's lists.
pub const APT_CACHE: &str = "/usr/bin/apt-cache";
const DPKG_DEB: &str = "/usr/bin/dpkg-deb";
/// The most kernels that one upgrade is expected to bring.
const KERNELS_AT_ONCE: u64 = 3;
/// Docker and containerd, as Debian, Docker and Moby package them.
const DOCKER_PACKAGES: [&str; 10] = [
    "containerd",
    "containerd.io",
    "docker-ce",
    "docker-ce-cli",
    "docker-ce-rootless-extras",
    "docker-cli",
    "docker.io",
    "moby-cli",
    "moby-containerd",
    "moby-engine",
];
/// These override the machine's own settings.
const APT_OPTIONS: [&str; 9] = [
    "--no-remove",
    "-oAPT::Get::AutomaticRemove=false",
    "-oAPT::Ignore-Hold=false",
    "-oAPT::Get::Show-Versions=false",
    "-oAPT::Color=false",
    "-oquiet=1",
    "-oDpkg::Use-Pty=false",
    "-oDpkg::Options::=--force-confdef",
    "-oDpkg::Options::=--force-confold",
];
const UPGRADE_ARGS: [&str; 2] = ["upgrade", "--with-new-pkgs"];
const NONINTERACTIVE_ENV: [(&str, &str); 5] = [
    ("DEBIAN_FRONTEND", "noninteractive"),
    ("NEEDRESTART_MODE", "l"),
    ("UCF_FORCE_CONFFOLD", "1"),
    ("APT_LISTCHANGES_FRONTEND", "none"),
    ("HOME", "/root"),
];
/// Room for dpkg's database, logs, and what maintainer scripts generate.
const SPARE_BYTES: u64 = 64 << 20;

/// Runs a program that installs nothing, and so may be killed after five minutes. Returns its output, or fails with apt's or
/// dpkg's first error, or else the last line of standard error.
pub fn run_with_timeout<'a>(
    program: &'static str,
    arguments: impl IntoIterator<Item = &'a str>,
) -> Result<String, Failure> {
    let output = isolated_command("/usr/bin/timeout")
        .args(["--kill-after=10", "300", program])
        .args(arguments)
        .envs(NONINTERACTIVE_ENV)
        .output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    let marked = values_with_prefix(&errors, "E: ").chain(errors.lines().filter(|line| line.contains(": error")));
    match (output.status.code(), marked.chain(errors.lines().rev().filter(|line| !line.trim().is_empty())).next()) {
        (Some(0), _) => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        (Some(124), _) => Err(Failure::new(format!("{program} timed out"))),
        (_, Some(error)) => Err(Failure::new(format!("{:.300}", output::redact_error(error)))),
        (_, None) => Err(Failure::new(format!("{program} failed with {}", output.status))),
    }
}

/// Returns an apt setting, or an empty string if it is unset.
pub fn apt_setting(key: &str) -> Result<String, Failure> {
    Ok(run_with_timeout("/usr/bin/apt-config", ["shell", "V", key])?
        .trim()
        .trim_start_matches("V=")
        .trim_matches('\'')
        .to_owned())
}

/// Reads dpkg's database.
pub fn installed_packages() -> Result<InstalledPackages, Failure> {
    let native = run_with_timeout("/usr/bin/dpkg", ["--print-architecture"])?;
    Ok(output::parse_packages(&run_with_timeout("/usr/bin/dpkg-query", ["--show", PACKAGE_FORMAT])?, native.trim()))
}

/// Lists the services that use old libraries, if needrestart is installed. Restarts nothing.
pub(super) fn list_needrestart_services() -> Option<BTreeSet<String>> {
    let output = run_with_timeout("/usr/sbin/needrestart", ["-b", "-l", "-r", "l"]).ok()?;
    let is_our_job = |unit: &&str| unit.starts_with("lucia-install-updates-");
    Some(values_with_prefix(&output, "NEEDRESTART-SVC: ").filter(|unit| !is_our_job(unit)).map(str::to_owned).collect())
}

/// Returns those services as a report has them.
#[must_use]
pub fn services_to_restart() -> Option<Counted<PackageText, 16>> {
    Some(list_needrestart_services()?.iter().filter_map(|unit| to_plain_ascii(unit)).collect())
}

/// Writes a file in `/run`, which need not survive a crash.
pub fn write_runtime_file(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(bytes)).or_failed(format!("cannot write {}", path.display()))
}

fn simulate_upgrade(pin_option: Option<&str>) -> Result<AptSimulation, Failure> {
    let output =
        run_with_timeout(APT_GET, UPGRADE_ARGS.into_iter().chain(APT_OPTIONS).chain(pin_option).chain(["--simulate"]));
    Ok(AptSimulation::parse(&output.or_failed("`apt-get --simulate upgrade` fails on the node")?))
}

/// The machine's packages, and what apt would do if nothing were excluded.
#[derive(Debug)]
pub struct AptSurvey {
    /// dpkg's database.
    pub installed: InstalledPackages,
    /// Without exclusions.
    pub available: AptSimulation,
    /// The packages with a security update that apt's own settings keep it from offering.
    pub hidden_fixes: BTreeSet<String>,
    /// Every package with a security update, whether or not it can be installed.
    fixes: BTreeSet<String>,
    /// The packages whose update apt defers, because it is released to a share of all machines at a time.
    phased: BTreeSet<String>,
}

impl AptSurvey {
    /// Takes no lock and refreshes no list. Fails if dpkg or apt needs repair, or a source is of another release.
    pub fn read(root: &Root) -> Result<Self, Failure> {
        let installed = installed_packages()?;
        machine::require_dpkg_configured(root, &installed)?;
        let available = simulate_upgrade(None)?;
        if let Some(release) = OsRelease::read(root)
            && let Some(why) = release.describe_release_change(&run_with_timeout(APT_CACHE, ["policy"])?, &available)
        {
            return Err(Failure::new(why));
        }
        let policy =
            run_with_timeout(APT_CACHE, ["policy", "--"].into_iter().chain(installed.keys().map(String::as_str)))?;
        Ok(Self::from_policy(installed, available, &policy))
    }

    /// Adds what `apt-cache policy` says about the installed packages.
    pub(super) fn from_policy(installed: InstalledPackages, mut available: AptSimulation, policy: &str) -> Self {
        let (fixes, mut phased) = (output::parse_security_fixes(policy), output::parse_phased_packages(policy));
        available.mark_superseded_security_updates(&fixes);
        phased
            .retain(|name| !available.installs.contains_key(name) && installed.get(name).is_some_and(|it| !it.is_held));
        // apt 2 lists them among the packages that it keeps back.
        available.kept_back.retain(|name| !phased.contains(name));
        let hidden_fixes = fixes.iter().filter(|fix| fix.is_hidden).map(|fix| fix.name.clone()).collect();
        Self { installed, available, hidden_fixes, fixes: fixes.into_iter().map(|fix| fix.name).collect(), phased }
    }

    /// Names the phased updates, which no count includes.
    #[must_use]
    pub fn phased_note(&self) -> Option<String> {
        let names = output::first_names(self.phased.iter())?;
        Some(format!("apt defers the phased updates of {names}; they come by themselves within days"))
    }

    /// Returns the packages whose security update this order would not install.
    pub fn blocked_fixes(&self, order: &InstallUpdates, plan: &UpgradePlan) -> Counted<KeptBack, 4> {
        let is_blocked = |name: &&String| {
            self.hidden_fixes.contains(*name)
                || !(plan.simulation.installs.contains_key(*name) || self.phased.contains(*name))
        };
        self.fixes
            .iter()
            .filter(is_blocked)
            .filter_map(|name| {
                let pinned = self.hidden_fixes.contains(name).then_some(KeptBackReason::Held);
                let why = pinned.or_else(|| self.exclusion_reason(name, order)).unwrap_or(KeptBackReason::Dependencies);
                Some(KeptBack { name: to_plain_ascii(name)?, why })
            })
            .collect()
    }

    fn exclusion_reason(&self, name: &str, order: &InstallUpdates) -> Option<KeptBackReason> {
        // Root's own pins can ask for a downgrade, which is not an update.
        let is_not_newer =
            |new: &PackageCandidate| new.from.as_ref().is_some_and(|from| compare(from, &new.to).is_ge());
        if self.installed.get(name).is_some_and(|package| package.is_held)
            || self.available.installs.get(name).is_some_and(is_not_newer)
        {
            Some(KeptBackReason::Held)
        } else {
            (!order.held_too && DOCKER_PACKAGES.contains(&name.split(':').next()?)).then_some(KeptBackReason::Engine)
        }
    }

    /// Returns whether an order with `heldToo` could install more than one without.
    #[must_use]
    pub fn offers_docker(&self) -> bool {
        let order = InstallUpdates::new(UpdateScope::All, false);
        self.available.upgrades().any(|(name, _)| self.exclusion_reason(name, &order) == Some(KeptBackReason::Engine))
    }

    /// Plans what this order would install. Fails if apt would install anything that it does not cover.
    pub fn plan_upgrade(&self, root: &Root, order: &InstallUpdates) -> Result<UpgradePlan, Failure> {
        let in_scope = self.available.upgrades().filter(|(_, candidate)| match order.scope {
            UpdateScope::All => true,
            UpdateScope::Security => candidate.is_security,
        });
        let wanted: BTreeSet<_> = in_scope.map(|(name, _)| name).filter(|name| order.chooses(name, false)).collect();
        let is_allowed = |name: &String| wanted.contains(name) && self.exclusion_reason(name, order).is_none();
        let simulate = |pins: String| {
            let pins = PinFile::write(root, &pins)?;
            let simulation =
                if wanted.is_empty() { AptSimulation::default() } else { simulate_upgrade(Some(&pins.apt_option()))? };
            Ok::<_, Failure>((simulation, pins))
        };
        // Everything else is pinned, so that nothing slips in if another program refreshes the lists meanwhile.
        let open_pins = pin_installed(self.installed.keys().filter(|name| !is_allowed(name)))
            + &order.exclude.iter().map(|glob| pin_out(glob.as_str())).collect::<String>();
        let (mut simulation, mut pins) = simulate(open_pins)?;
        let mut unsigned = BTreeSet::new();
        if let Some(versions) = &order.versions {
            let (signed, signed_pins) = simulate(self.pin_signed_versions(order, versions, is_allowed)?)?;
            unsigned.extend(simulation.upgrades().map(|(name, _)| name.clone()));
            unsigned.retain(|name| !signed.installs.contains_key(name));
            (simulation, pins) = (signed, signed_pins);
        }
        let is_uncovered =
            |(name, new): &(&String, &PackageCandidate)| !order.covers(name, &new.to, new.from.is_none());
        if let Some((name, new)) = simulation.installs.iter().find(is_uncovered) {
            return Err(Failure::new(format!("apt would install {name} {}, which the order does not cover", new.to)));
        }
        let left =
            wanted.iter().copied().chain(self.available.kept_back.iter().filter(|name| order.chooses(name, false)));
        let left: BTreeSet<_> = left.filter(|name| !simulation.installs.contains_key(*name)).collect();
        let reason = |name: &String| {
            let other = if unsigned.contains(name) { KeptBackReason::Unsigned } else { KeptBackReason::Dependencies };
            self.exclusion_reason(name, order).unwrap_or(other)
        };
        let is_missed = |name: &&String| match reason(name) {
            KeptBackReason::Unsigned => {
                order.versions.iter().any(|list| list.upgrades.versions_of(name).next().is_some())
            }
            KeptBackReason::Dependencies => !order.only.is_empty(),
            KeptBackReason::Held | KeptBackReason::Engine => false,
        };
        let missed = match order.versions.as_ref().filter(|_| order.exact) {
            Some(versions) => self.packages_behind(order, &versions.upgrades, &simulation),
            None => left.iter().copied().filter(is_missed).cloned().collect(),
        };
        let explain = |name: &String| Some(KeptBack { name: to_plain_ascii(name)?, why: reason(name) });
        Ok(UpgradePlan { kept_back: left.into_iter().filter_map(explain).collect(), simulation, missed, pins })
    }

    /// Returns pins that leave apt only the installed versions, and of each listed package the highest that it has.
    fn pin_signed_versions(
        &self,
        order: &InstallUpdates,
        versions: &PackageVersions,
        is_allowed: impl Fn(&String) -> bool,
    ) -> Result<String, Failure> {
        let upgrades =
            self.installed.keys().filter(|name| is_allowed(name)).map(|name| (name.as_str(), &versions.upgrades));
        let additions =
            versions.additions.names().filter(|name| !self.installed.contains_key(*name) && order.chooses(name, true));
        let listed: Vec<_> = upgrades.chain(additions.map(|name| (name, &versions.additions))).collect();
        let policy =
            run_with_timeout(APT_CACHE, ["policy", "--"].into_iter().chain(listed.iter().map(|(name, _)| *name)))?;
        let installable = output::parse_installable_versions(&policy);
        let pin = |(name, list): (&str, &VersionList)| {
            let is_newer = |version| self.installed.get(name).is_none_or(|it| compare(&it.version, version).is_lt());
            let usable =
                list.versions_of(name).filter(|version| installable.contains(&(name, version)) && is_newer(version));
            let version = usable.max_by(|one, other| compare(one, other))?;
            Some(format!("Package: {name}\nPin: version {version}\nPin-Priority: 32767\n\n"))
        };
        Ok(listed.into_iter().filter_map(pin).collect::<String>()
            + &pin_installed(self.installed.keys())
            + &pin_out("*"))
    }

    /// Returns the installed packages that would stay below their listed version, although nothing on the machine holds them.
    fn packages_behind(&self, order: &InstallUpdates, listed: &VersionList, simulation: &AptSimulation) -> Vec<String> {
        let is_behind = |name: &String, installed: &str| {
            let version = simulation.installs.get(name).map_or(installed, |new| &new.to);
            !listed.contains(name, version)
                && listed.versions_of(name).any(|wanted| compare(version, wanted).is_lt())
                && order.chooses(name, false)
                && self.exclusion_reason(name, order).is_none()
                && !self.phased.contains(name)
        };
        self.installed.iter().filter(|(name, it)| is_behind(name, &it.version)).map(|(name, _)| name.clone()).collect()
    }
}

/// What one order would install.
#[derive(Debug)]
pub struct UpgradePlan {
    /// With the order's exclusions.
    pub simulation: AptSimulation,
    /// The packages it keeps back, and why.
    pub kept_back: Counted<KeptBack, 16>,
    /// The packages that the order asks for by name, and that it cannot upgrade.
    pub missed: Vec<String>,
    pins: PinFile,
}

impl UpgradePlan {
    /// Returns the command that was simulated. It is valid only while this plan exists.
    #[must_use]
    pub fn upgrade_command(&self, options: &[&str]) -> Command {
        let mut apt = isolated_command(APT_GET);
        apt.args(UPGRADE_ARGS)
            .args(APT_OPTIONS)
            .arg(self.pins.apt_option())
            .arg("--yes")
            .args(options)
            .envs(NONINTERACTIVE_ENV);
        apt
    }

    /// Fails with a suggested fix if a disk is too full for the upgrade.
    pub fn require_free_space(&self, root: &Root, installed: &InstalledPackages) -> Result<(), Failure> {
        require_space_for(&self.simulation, root, installed)
    }

    /// Fails with a suggested fix if `/boot` is too full for the downloaded packages. Their files tell whether they
    /// bring a kernel, whatever their names.
    pub fn require_boot_space(&self, root: &Root) -> Result<(), Failure> {
        let BootFileSizes { kernel, initrd } = machine::largest_boot_files(root);
        let require = |bytes| machine::require_free_space(root, &[("/boot", bytes)]);
        let with_initrd = kernel.saturating_add(initrd);
        // Listing the files takes about as long as unpacking them, so it is done only if space may be short.
        if require(with_initrd.saturating_mul(KERNELS_AT_ONCE)).is_ok() {
            return Ok(());
        }
        let (mut kernels, mut rebuilds_initrd) = (0, false);
        for archive in self.downloaded_archives()? {
            let files = run_with_timeout(DPKG_DEB, ["--contents", archive.as_str()])?;
            kernels += u64::from(files.contains(" ./boot/vmlinu") || files.contains("/vmlinuz\n"));
            // This fails for a package without triggers.
            let triggers = run_with_timeout(DPKG_DEB, ["--info", archive.as_str(), "triggers"]).unwrap_or_default();
            rebuilds_initrd |= triggers.contains("update-initramfs") || files.contains(" ./usr/share/initramfs-tools/");
        }
        // A new initrd is written beside the old one.
        require(with_initrd.saturating_mul(kernels).max(if rebuilds_initrd { initrd } else { 0 }))
    }

    fn downloaded_archives(&self) -> Result<Vec<String>, Failure> {
        let (cache, pins) = (apt_setting("Dir::Cache::Archives/d")?, self.pins.apt_option());
        // apt prints only what its cache lacks, so it is shown another one.
        let options = [pins.as_str(), "--yes", "--print-uris", "-oDir::Cache::Archives=/nonexistent"];
        let listed = run_with_timeout(APT_GET, UPGRADE_ARGS.into_iter().chain(APT_OPTIONS).chain(options))?;
        let path = |line: &str| {
            let (uri, rest) = line.split_once("' ")?;
            Some(match uri.strip_prefix("file:") {
                // apt reads these in place. It encodes two characters that versions often have.
                Some(path) => path.replace("%2b", "+").replace("%7e", "~"),
                None => format!("{cache}{}", rest.split(' ').next()?),
            })
        };
        Ok(values_with_prefix(&listed, "'").filter_map(path).collect())
    }
}

fn require_space_for(simulation: &AptSimulation, root: &Root, installed: &InstalledPackages) -> Result<(), Failure> {
    let installs = &simulation.installs;
    let versions: Vec<_> = installs.iter().map(|(name, candidate)| format!("{name}={}", candidate.to)).collect();
    let records = run_with_timeout(APT_CACHE, ["show", "--"].into_iter().chain(versions.iter().map(String::as_str)))?;
    let sizes = |key| values_with_prefix(&records, key).filter_map(|size| size.parse::<u64>().ok());
    let sum = |key| sizes(key).fold(0, u64::saturating_add);
    let replaced = installs.keys().filter_map(|name| Some(installed.get(name)?.kibibytes));
    let growth = replaced.fold(sum("Installed-Size: "), u64::saturating_sub);
    // dpkg unpacks each package beside its old files.
    let peak = growth.saturating_add(sizes("Installed-Size: ").max().unwrap_or(0));
    let needs = [
        ("/usr", peak.saturating_mul(1024)),
        ("/var/lib/dpkg", SPARE_BYTES),
        (&apt_setting("Dir::Cache::Archives/d")?, sum("Size: ")),
    ];
    machine::require_free_space(root, &needs)
}

/// An installation of packages whose names are fixed in the agent.
#[derive(Debug)]
pub struct InstallPlan {
    packages: Vec<&'static str>,
    simulation: AptSimulation,
    /// Keep an installed Docker as it is, even if another program refreshes the lists after the simulation.
    pins: PinFile,
}

impl InstallPlan {
    /// Fails if apt would remove a package, or change an installed Docker, which restarts its containers.
    pub fn simulate(root: &Root, packages: Vec<&'static str>, installed: &InstalledPackages) -> Result<Self, Failure> {
        let arguments = ["install", "--simulate"].into_iter().chain(APT_OPTIONS).chain(packages.iter().copied());
        let output = run_with_timeout(APT_GET, arguments)
            .or_failed(format!("`apt-get install --no-remove {}` fails on the node", packages.join(" ")))?;
        let simulation = AptSimulation::parse(&output);
        if let Some((name, _)) = simulation.upgrades().find(|(name, _)| DOCKER_PACKAGES.contains(&name.as_str())) {
            return Err(Failure::new(format!(
                "apt would upgrade {name}, which can restart containers; run `luciactl updates install NODE --held-too` first"
            )));
        }
        let docker =
            installed.keys().filter(|name| name.split(':').next().is_some_and(|it| DOCKER_PACKAGES.contains(&it)));
        Ok(Self { packages, simulation, pins: PinFile::write(root, &pin_installed(docker))? })
    }

    /// Returns the command that was simulated.
    #[must_use]
    pub fn command(&self, options: &[&str]) -> Command {
        let mut apt = isolated_command(APT_GET);
        apt.args(["install", "--yes"]).args(APT_OPTIONS).arg(self.pins.apt_option());
        apt.args(options).args(&self.packages).envs(NONINTERACTIVE_ENV);
        apt
    }

    /// Fails with a suggested fix if a disk is too full for the packages.
    pub fn require_free_space(&self, root: &Root, installed: &InstalledPackages) -> Result<(), Failure> {
        if self.simulation.installs.is_empty() { Ok(()) } else { require_space_for(&self.simulation, root, installed) }
    }
}

/// Returns pins that keep these packages at their installed version, unless an earlier pin names another.
fn pin_installed<'a>(packages: impl Iterator<Item = &'a String>) -> String {
    packages.map(|name| format!("Package: {name}\nPin: release a=now\nPin-Priority: 32766\n\n")).collect()
}

/// Returns a pin that forbids every version of the matching packages that no earlier pin names.
fn pin_out(pattern: &str) -> String {
    // A bare `*` would only set a default, which the machine's own pins override.
    let architecture = if pattern.contains(':') { "" } else { ":any" };
    format!("Package: {pattern}{architecture}\nPin: version *\nPin-Priority: -1\n\n")
}

/// Our pins, followed by the machine's `/etc/apt/preferences`. apt still reads `preferences.d`; the first match wins.
#[derive(Debug)]
struct PinFile(PathBuf);

impl PinFile {
    fn write(root: &Root, pins: &str) -> Result<Self, Failure> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let own = match std::fs::read(apt_setting("Dir::Etc::Preferences/f")?) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.or_failed("cannot read apt's preferences")?,
        };
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let file = Self(root.runtime().join(format!("pins-{}-{number}", std::process::id())));
        write_runtime_file(&file.0, &[pins.as_bytes(), &own].concat()).map(|()| file)
    }

    fn apt_option(&self) -> String {
        format!("-oDir::Etc::Preferences={}", self.0.display())
    }
}

impl Drop for PinFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}
