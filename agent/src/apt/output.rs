//! Parses the output of apt-get (2.6 and 3.0), apt-cache and dpkg-query in the C locale.

use std::collections::{BTreeMap, BTreeSet};

use lucia_proto::base::bounded::Text;
use lucia_proto::base::debian_version::compare;
use lucia_proto::base::json;
use lucia_proto::base::limits::ORDER_BODY_MAX;
use lucia_proto::base::version_list::PackageVersions;
use lucia_proto::node::updates::{PackageChange, UpdatesResult};

/// The format in which [`parse_packages`] expects dpkg's database.
pub const PACKAGE_FORMAT: &str = "--showformat=${Package} ${Architecture} ${Status} ${Version} ${Installed-Size}\\n";

/// Prepares one of apt's errors for alerts. It drops the path of each URL, where some repositories have a token, and the
/// words after an HTTP status, which the mirror chooses.
#[must_use]
pub fn redact_error(error: &str) -> String {
    let (mut words, mut follows_url) = (Vec::new(), false);
    for word in error.split_whitespace() {
        let is_url = word.contains("://") && !word.contains(":///");
        words.push(if is_url { word.split_inclusive('/').take(3).collect() } else { word.to_owned() });
        if follows_url && word.parse::<u16>().is_ok() {
            break;
        }
        follows_url = is_url && error.starts_with("Failed to fetch");
    }
    words.join(" ")
}

/// Returns text that takes one byte of JSON per character, so that character limits also bound a report's size.
#[must_use]
pub fn to_plain_ascii<const MAX: usize>(text: &str) -> Option<Text<1, MAX>> {
    Text::from_str_lossy(&text.replace(|c| !(' '..='~').contains(&c) || c == '"' || c == '\\', "?"))
}

/// A package in dpkg's database.
#[derive(Debug)]
pub struct InstalledPackage {
    /// Its version.
    pub version: String,
    /// Root has put it on hold.
    pub is_held: bool,
    /// dpkg has finished with it.
    pub is_configured: bool,
    /// Its size on disk.
    pub kibibytes: u64,
}

/// Keyed by apt's name for the package, which includes the architecture only if it is foreign.
pub type InstalledPackages = BTreeMap<String, InstalledPackage>;

/// Parses the packages that are at least partly installed.
#[must_use]
pub fn parse_packages(output: &str, native_arch: &str) -> InstalledPackages {
    let package = |line: &str| {
        let [name, architecture, wanted, flag, state, version, size] =
            line.split(' ').collect::<Vec<_>>().try_into().ok()?;
        let name = if [native_arch, "all"].contains(&architecture) {
            name.to_owned()
        } else {
            format!("{name}:{architecture}")
        };
        let package = InstalledPackage {
            version: version.to_owned(),
            is_held: wanted == "hold",
            is_configured: (flag, state) == ("ok", "installed"),
            kibibytes: size.parse().unwrap_or(0),
        };
        (!matches!(state, "not-installed" | "config-files")).then_some((name, package))
    };
    output.lines().filter_map(package).collect()
}

/// Returns the upgraded and added packages. A package that failed to configure counts as neither.
#[must_use]
pub fn diff_packages(before: &InstalledPackages, after: &InstalledPackages) -> UpdatesResult {
    let changed = after.iter().filter_map(|(name, now)| {
        let from = before.get(name).map(|package| package.version.as_str());
        let change = PackageChange {
            name: to_plain_ascii(name)?,
            from: from.and_then(to_plain_ascii),
            to: to_plain_ascii(&now.version)?,
        };
        (now.is_configured && from != Some(&now.version)).then_some(change)
    });
    let (upgraded, added): (Vec<_>, Vec<_>) = changed.partition(|change| change.from.is_some());
    let mut versions = PackageVersions::default();
    let has_all = upgraded
        .iter()
        .chain(&added)
        .all(|change| versions.insert(change.name.as_str(), change.to.as_str(), change.from.is_none()).is_ok());
    let fits = json::to_string(&versions).is_ok_and(|text| text.len() <= ORDER_BODY_MAX);
    let result = UpdatesResult {
        upgraded: upgraded.into_iter().collect(),
        added: added.into_iter().collect(),
        ..UpdatesResult::default()
    };
    UpdatesResult { versions: (has_all && fits && result.installed_versions().is_none()).then_some(versions), ..result }
}

/// A version that apt would install.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackageCandidate {
    /// The installed version; absent for a new package.
    pub from: Option<String>,
    /// The new version.
    pub to: String,
    /// It comes from a security origin, or supersedes a missed version that does.
    pub is_security: bool,
    /// The suites that have it, such as `Debian:12.5/stable`.
    pub origins: Vec<String>,
}

/// What `apt-get --simulate upgrade` would do.
#[derive(Clone, Debug, Default)]
pub struct AptSimulation {
    /// The packages it would install, by name.
    pub installs: BTreeMap<String, PackageCandidate>,
    /// Packages with a newer version that it would not install.
    pub kept_back: Vec<String>,
}

impl AptSimulation {
    /// Parses the simulation's output.
    #[must_use]
    pub fn parse(output: &str) -> Self {
        let kept_back_lines =
            output.lines().skip_while(|line| *line != "The following packages have been kept back:").skip(1);
        let kept_back_lines = kept_back_lines.take_while(|line| line.starts_with(' ')).flat_map(str::split_whitespace);
        Self {
            installs: output.lines().filter_map(parse_candidate).collect(),
            kept_back: kept_back_lines.map(str::to_owned).collect(),
        }
    }

    /// Returns the packages that are upgraded rather than newly installed.
    pub fn upgrades(&self) -> impl Iterator<Item = (&String, &PackageCandidate)> {
        self.installs.iter().filter(|(_, candidate)| candidate.from.is_some())
    }

    /// A point release must not hide a security update that the machine has missed.
    pub fn mark_superseded_security_updates(&mut self, fixes: &[SecurityFix]) {
        for SecurityFix { name, version, .. } in fixes {
            if let Some(PackageCandidate { to, is_security, .. }) = self.installs.get_mut(name) {
                *is_security |= compare(version, to).is_le();
            }
        }
    }
}

/// A version from a security origin that is newer than the installed one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecurityFix {
    /// The package.
    pub name: String,
    /// The version.
    pub version: String,
    /// A pin or `APT::Default-Release` makes apt prefer an older version.
    pub is_hidden: bool,
}

/// Parses `apt-cache policy` for installed packages.
#[must_use]
pub fn parse_security_fixes(policy_output: &str) -> Vec<SecurityFix> {
    let (mut name, mut installed, mut candidate, mut version) = ("", "", "", "");
    let mut fixes = Vec::new();
    for line in policy_output.lines() {
        match *line.split_whitespace().collect::<Vec<_>>() {
            [heading] if !line.starts_with(' ') => name = heading.trim_end_matches(':'),
            ["Installed:", found] => installed = found,
            ["Candidate:", found] => candidate = found,
            [_, _, suite, .., "Packages"] if has_security_origin(suite) && compare(installed, version).is_lt() => {
                let is_hidden = candidate == "(none)" || compare(candidate, version).is_lt();
                fixes.push(SecurityFix { name: name.to_owned(), version: version.to_owned(), is_hidden });
            }
            // The lines of a version's sources are indented further.
            ["***", found, ..] | [found, ..] if !line.starts_with("      ") => version = found,
            _ => {}
        }
    }
    fixes
}

/// Returns the packages in `apt-cache policy` whose candidate is an update that reaches only some machines so far.
#[must_use]
pub fn parse_phased_packages(policy_output: &str) -> BTreeSet<String> {
    let (mut name, mut candidate, mut phased) = ("", "", BTreeSet::new());
    for line in policy_output.lines() {
        match *line.split_whitespace().collect::<Vec<_>>() {
            [heading] if !line.starts_with(' ') => name = heading.trim_end_matches(':'),
            ["Candidate:", found] => candidate = found,
            // The line of the installed version starts with `***`.
            [version, _, "(phased", _] if version == candidate => drop(phased.insert(name.to_owned())),
            _ => {}
        }
    }
    phased
}

/// Returns the names and versions in `apt-cache policy` that the machine's own settings allow: none that a pin forbids, and
/// none above the candidate.
#[must_use]
pub fn parse_installable_versions(policy_output: &str) -> BTreeSet<(&str, &str)> {
    let (mut name, mut candidate, mut versions) = ("", "", BTreeSet::new());
    for line in policy_output.lines() {
        match *line.split_whitespace().collect::<Vec<_>>() {
            [heading] if !line.starts_with(' ') => name = heading.trim_end_matches(':'),
            ["Candidate:", found] => candidate = found,
            // The lines of a version's sources are indented further.
            [version, priority, ..] if line.starts_with("     ") && !line.starts_with("      ") => {
                let is_allowed = priority.parse::<i32>().is_ok_and(|priority| priority > 0);
                if is_allowed && candidate != "(none)" && compare(version, candidate).is_le() {
                    versions.insert((name, version));
                }
            }
            _ => {}
        }
    }
    versions
}

/// Returns up to three names, and says so if there are more.
pub fn first_names<'a>(mut names: impl Iterator<Item = &'a String>) -> Option<String> {
    let first: Vec<_> = names.by_ref().take(3).map(String::as_str).collect();
    let more = if names.next().is_some() { " and more" } else { "" };
    (!first.is_empty()).then(|| format!("{}{more}", first.join(", ")))
}

/// `Inst libc6 [2.36-9] (2.36-10 Debian:12.5/stable, Debian-Security:12/stable-security [amd64]) [libc6-dev:amd64 ]`
fn parse_candidate(line: &str) -> Option<(String, PackageCandidate)> {
    let (package, rest) = line.strip_prefix("Inst ")?.split_once(" (")?;
    let (name, from) = package.split_once(' ').map_or((package, None), |(name, from)| (name, Some(from)));
    let (to, origins) = rest.split_once(' ')?;
    let from = from.map(|from| from.trim_matches(['[', ']']).to_owned());
    let origins = origins.split('[').next()?;
    let is_security = has_security_origin(origins);
    let origins = origins.split(',').map(|origin| origin.trim().to_owned()).collect();
    Some((name.to_owned(), PackageCandidate { from, to: to.to_owned(), is_security, origins }))
}

fn has_security_origin(origins: &str) -> bool {
    origins.to_ascii_lowercase().split([' ', ',', ':', '/']).any(|word| word.ends_with("-security"))
}

/// Returns the rest of each line that starts with `prefix`.
pub fn values_with_prefix<'a>(output: &'a str, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    output.lines().filter_map(move |line| line.strip_prefix(prefix))
}
