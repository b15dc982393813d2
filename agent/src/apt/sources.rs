//! Whether apt's sources are those of the release that the machine runs.

use std::collections::BTreeMap;

use super::output::AptSimulation;
use crate::host::read_text;
use crate::host::root::Root;

/// A numbered release of a distribution, from os-release(5).
#[derive(Debug)]
pub struct OsRelease {
    id: String,
    codename: String,
}

/// One suite among apt's sources, from the `release` line of `apt-cache policy`.
struct AptSuite<'a> {
    priority: i32,
    fields: BTreeMap<&'a str, &'a str>,
}

impl AptSuite<'_> {
    fn field(&self, name: &str) -> &str {
        self.fields.get(name).copied().unwrap_or_default()
    }

    /// As a simulation names it: `Debian:13.1/stable`.
    fn origin(&self) -> String {
        let part = |name, end| self.fields.get(name).map(|text| format!("{text}{end}")).unwrap_or_default();
        format!("{}{}{}", part("l", ":"), part("v", "/"), self.field("a"))
    }
}

fn parse_suites(policy: &str) -> impl Iterator<Item = AptSuite<'_>> {
    policy.lines().zip(policy.lines().skip(1)).filter_map(|(file, release)| {
        let fields = release.trim().strip_prefix("release ")?.split(',').filter_map(|field| field.split_once('='));
        Some(AptSuite { priority: file.split_whitespace().next()?.parse().ok()?, fields: fields.collect() })
    })
}

impl OsRelease {
    /// Returns `None` for a rolling one, such as Debian's testing, which has no number.
    #[must_use]
    pub fn read(root: &Root) -> Option<Self> {
        let text = ["etc/os-release", "usr/lib/os-release"]
            .iter()
            .find_map(|path| read_text(&root.join(path), 64 * 1024).ok())?;
        let value =
            |key| text.lines().find_map(|line| Some(line.strip_prefix(key)?.trim_matches(['"', '\'']).to_owned()));
        value("VERSION_ID=")?;
        Some(Self { id: value("ID=")?, codename: value("VERSION_CODENAME=")? })
    }

    /// Returns whether none of these suites, one on each line, brings the distribution's security updates.
    #[must_use]
    pub fn lacks_security_suite(&self, suites: &str) -> bool {
        let is_ours = |name: &str| name == self.codename || name.ends_with("stable");
        matches!(self.id.as_str(), "debian" | "ubuntu")
            && !suites.lines().any(|suite| suite.strip_suffix("-security").is_some_and(is_ours))
    }

    /// Explains why an upgrade would move the machine to another release, if it would. `policy` is the output of
    /// `apt-cache policy`. A suite that root has pinned below the machine's own serves only chosen packages.
    #[must_use]
    pub fn describe_release_change(&self, policy: &str, simulation: &AptSimulation) -> Option<String> {
        let suites = parse_suites(policy).filter(|suite| suite.field("o").eq_ignore_ascii_case(&self.id));
        let (own, foreign): (Vec<_>, Vec<_>) =
            suites.partition(|suite| suite.field("n").split('-').next() == Some(&self.codename));
        // A high pin of a suite such as the security updates protects only that suite's few packages.
        let main = own.iter().filter(|suite| suite.field("n") == self.codename);
        let usual_priority = main.map(|suite| suite.priority).max().unwrap_or(0);
        let offers_upgrade = |suite: &&AptSuite<'_>| {
            simulation.upgrades().any(|(_, new)| {
                new.origins.contains(&suite.origin()) && own.iter().all(|own| !new.origins.contains(&own.origin()))
            })
        };
        let suite = foreign.iter().filter(|suite| suite.priority >= usual_priority).find(offers_upgrade);
        // A mirror may have an origin of its own, but the version of base-files starts with the release's number.
        let major = |version: &str| version.split(|c: char| !c.is_ascii_digit()).next().map(str::to_owned);
        let base = simulation
            .installs
            .get("base-files")
            .filter(|new| self.id == "debian" && new.from.as_deref().is_some_and(|from| major(from) != major(&new.to)));
        let other =
            suite.map(|suite| suite.field("n").to_owned()).or_else(|| Some(format!("base-files {}", base?.to)))?;
        Some(format!(
            "this node runs {codename}, but an apt source offers another release ({other:.40}), and installing from it \
             would leave the system half upgraded; write {codename} in its sources in /etc/apt, or upgrade the release by hand",
            codename = self.codename
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bookworm() -> OsRelease {
        OsRelease { id: "debian".to_owned(), codename: "bookworm".to_owned() }
    }

    #[test]
    fn upgrade_from_another_release_is_recognized() {
        let own = "Debian:12.15/oldstable";
        for (priority, line, is_change) in [
            (500, "a [1] (2 Debian:13.1/stable [amd64])".to_owned(), true),
            (500, "a [1] (2 Debian-Security:13/stable-security [amd64])".to_owned(), true),
            (100, "a [1] (2 Debian:13.1/stable [amd64])".to_owned(), false),
            (500, format!("a [1] (2 {own}, Debian:13.1/stable [all])"), false),
            (500, "a [1] (2 Docker CE:trixie [amd64])".to_owned(), false),
            (500, format!("base-files [12.4+deb12u5] (12.4+deb12u9 {own} [amd64])"), false),
            (500, "base-files [12.4+deb12u5] (13.8 Mirror:prod [amd64])".to_owned(), true),
        ] {
            let policy = [
                (500, "v=12.15,o=Debian,a=oldstable,n=bookworm,l=Debian"),
                (990, "v=12,o=Debian,a=oldstable-security,n=bookworm-security,l=Debian-Security"),
                (500, "o=Docker,a=trixie,l=Docker CE"),
                (priority, "v=13.1,o=Debian,a=stable,n=trixie,l=Debian"),
                (priority, "v=13,o=Debian,a=stable-security,n=trixie-security,l=Debian-Security"),
            ]
            .map(|(priority, fields)| {
                format!(" {priority} http://m x/main amd64 Packages\n     release {fields},c=main\n")
            });
            let simulation = AptSimulation::parse(&format!("Inst {line}"));
            assert_eq!(
                bookworm().describe_release_change(&policy.concat(), &simulation).is_some(),
                is_change,
                "{line}"
            );
        }
    }

    #[test]
    fn security_suite_must_be_that_of_the_release() {
        let lacks = ["", "bookworm\nbullseye-security", "bookworm\nbookworm-security", "oldstable-security"];
        assert_eq!(lacks.map(|suites| bookworm().lacks_security_suite(suites)), [true, true, false, false]);
    }
}
