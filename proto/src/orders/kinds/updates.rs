//! `install-updates`: nodes upgrade their packages, and may reboot and run scripts in the same job.

use serde::{Deserialize, Serialize};

use super::run_steps::RunSteps;
use crate::base::bounded::{OutOfBounds, ensure};
use crate::base::glob::{Glob, Globs, join_globs};
use crate::base::ids::NodeId;
use crate::base::order_kind::OrderKind;
use crate::base::version_list::{PackageVersions, VersionList};
use crate::orders::body::{Actor, Flow, MisleadingText, OrderBody};

/// Which updates are installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum UpdateScope {
    /// All that apt would install.
    All,
    /// Those from a security origin.
    Security,
}

/// Whether a node reboots after the installation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RebootRule {
    /// If a package has asked for it, or a newer kernel is installed.
    IfNeeded,
    /// Even if nothing was installed.
    Always,
}

/// Body of `install-updates`. Each member after `heldToo` needs an agent with [`PATCH_RUNS`](crate::node::updates::PATCH_RUNS).
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct InstallUpdates {
    /// Which updates.
    pub scope: UpdateScope,
    /// Upgrade Docker and containerd too, which restarts containers. The machine's own holds always stay.
    pub held_too: bool,
    /// Unless it is empty, only these packages are upgraded.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub only: Globs,
    /// These packages are neither upgraded nor added.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub exclude: Globs,
    /// No other version is installed. If absent, a node installs what its sources offer when it runs.
    pub versions: Option<PackageVersions>,
    /// A node that cannot bring its packages to `versions` installs nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exact: bool,
    /// If absent, no node reboots.
    pub reboot: Option<RebootRule>,
    /// Restart the services that use old libraries, unless the node reboots.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restart_services: bool,
    /// What happens before and afterwards.
    #[serde(default, skip_serializing_if = "RunSteps::is_default")]
    pub steps: Box<RunSteps>,
}

/// A pattern without an architecture covers all of them.
fn matches_package(globs: &[Glob], name: &str) -> bool {
    let plain = name.split_once(':').map_or(name, |(plain, _)| plain);
    globs.iter().any(|glob| glob.matches(name) || glob.matches(plain))
}

impl InstallUpdates {
    /// Returns an order that installs what the sources offer, and does nothing else.
    #[must_use]
    pub fn new(scope: UpdateScope, held_too: bool) -> Self {
        Self {
            scope,
            held_too,
            only: Globs::default(),
            exclude: Globs::default(),
            versions: None,
            exact: false,
            reboot: None,
            restart_services: false,
            steps: Box::default(),
        }
    }

    /// Returns whether it has a member that only an agent with [`PATCH_RUNS`](crate::node::updates::PATCH_RUNS) can read.
    #[must_use]
    pub fn needs_patch_runs(&self) -> bool {
        *self != Self::new(self.scope, self.held_too)
    }

    /// Returns whether `only` and `exclude` let a node upgrade this package or, with `is_new`, add it.
    #[must_use]
    pub fn chooses(&self, name: &str, is_new: bool) -> bool {
        (is_new || self.only.is_empty() || matches_package(&self.only, name)) && !matches_package(&self.exclude, name)
    }

    /// Returns whether the signed text lets a node install this version.
    #[must_use]
    pub fn covers(&self, name: &str, version: &str, is_new: bool) -> bool {
        self.chooses(name, is_new) && self.versions.as_ref().is_none_or(|list| list.contains(name, version, is_new))
    }

    fn describe_packages(&self, lines: &mut Vec<String>) {
        let (scope, docker) = (self.scope, if self.held_too { "including" } else { "except" });
        let source = format!("each node's own apt sources, {docker} Docker and containerd");
        let kind = if scope == UpdateScope::Security { "security updates" } else { "updates" };
        let Some(PackageVersions { upgrades, additions }) = &self.versions else {
            return lines.push(format!(
                "Installs whatever {kind} are offered at that time, and the new packages that they need, from {source}"
            ));
        };
        let rows = |list: &VersionList| {
            Vec::from_iter(list.groups().iter().map(|(names, version)| format!("  {} {version}", names.join(", "))))
        };
        lines.push(format!("Installs these {kind} and no others, from {source}:"));
        lines.extend(if upgrades.is_empty() { vec!["  (none)".to_owned()] } else { rows(upgrades) });
        lines.extend((!additions.is_empty()).then(|| "Adds these new packages where an update needs them:".to_owned()));
        lines.extend(rows(additions));
        lines.extend(self.exact.then(|| "A node that cannot get these versions installs nothing".to_owned()));
    }
}

impl OrderBody for InstallUpdates {
    const TITLE: &'static str = "Install updates";
    const FLOW: Flow = Flow::Job;
    const ACTORS: &'static [Actor] = &[Actor::Node];
    const GIVES_ROOT: bool = false;
    const PERMITTED_AS: Option<OrderKind> = Some(OrderKind::InstallUpdates);

    fn check_head(&self, _: &[NodeId], _: Option<&str>) -> Result<(), OutOfBounds> {
        ensure(!self.exact || self.versions.is_some(), "exact", "only with versions")?;
        self.steps.check_bounds()
    }

    fn check_before_signing(&self) -> Result<(), MisleadingText> {
        self.steps.check_before_signing()
    }

    fn included_kinds(&self) -> Vec<OrderKind> {
        let restarts =
            [self.reboot.map(|_| OrderKind::Restart), self.restart_services.then_some(OrderKind::RestartService)];
        self.steps.included_kind().into_iter().chain(restarts.into_iter().flatten()).collect()
    }

    fn describe(&self, lines: &mut Vec<String>) {
        self.describe_packages(lines);
        lines.extend((!self.only.is_empty()).then(|| format!("Upgrades only {}", join_globs(&self.only))));
        lines.extend((!self.exclude.is_empty()).then(|| format!("Leaves out {}", join_globs(&self.exclude))));
        let reboot = match self.reboot {
            None => "does not reboot",
            Some(RebootRule::IfNeeded) => "reboots each node that needs it",
            Some(RebootRule::Always) => "reboots each node",
        };
        lines.push(format!("Keeps edited configuration files, removes no package, and {reboot}"));
        lines.extend(self.restart_services.then(|| "Restarts the services that use old libraries".to_owned()));
        self.steps.describe(lines);
    }

    /// Viewers read lists, so this quotes nothing of a script.
    fn summary(&self) -> String {
        let is_chosen = !self.only.is_empty() || self.exact;
        let scope = if is_chosen { "chosen".to_owned() } else { self.scope.to_string() };
        let more = [
            (self.held_too, ", including Docker"),
            (!self.exclude.is_empty(), ", with exceptions"),
            (self.reboot == Some(RebootRule::IfNeeded), ", reboot if needed"),
            (self.reboot == Some(RebootRule::Always), ", reboot"),
            (self.restart_services, ", restart services"),
            (self.steps.has_scripts(), ", with scripts"),
        ];
        let more: String = more.into_iter().filter_map(|(applies, words)| applies.then_some(words)).collect();
        format!("{scope} updates{more}")
    }

    #[cfg(any(test, feature = "test-support"))]
    fn sample(_: &crate::orders::body::OrderSample) -> Self {
        Self::new(UpdateScope::Security, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::json;
    use crate::base::limits::{JSON_DEPTH_MAX, ORDER_BODY_MAX};

    const FULL: &str = r#"{"scope":"security","heldToo":false,"only":["*ssl*","linux-*"],"exclude":["*-dev"],"versions":{"upgrades":"libssl3,openssl=3.5.4-1 linux-image-amd64=6.12.9-1","additions":"linux-image-6.12.9-amd64=6.12.9-1"},"exact":true,"reboot":"if-needed","restartServices":true,"steps":{"before":{"interpreter":"sh","script":"ZHJhaW4K"},"check":{"interpreter":"bash","script":"cHJvYmUK"},"after":{"interpreter":"sh","script":"dW5kcmFpbgo="},"timeoutSeconds":60,"ignoreUnhealthy":["ci-*"]}}"#;

    fn read(text: &str) -> InstallUpdates {
        json::from_str(text, ORDER_BODY_MAX, JSON_DEPTH_MAX).unwrap()
    }

    #[test]
    fn signed_text_has_every_member_of_a_patch_run() {
        let (order, mut lines) = (read(FULL), Vec::new());
        assert_eq!(json::to_string(&order).unwrap(), FULL);
        order.describe(&mut lines);
        expect_test::expect_file!["patch-run-words.txt"].assert_eq(&(lines.join("\n") + "\n"));
    }

    #[test]
    fn each_added_power_brings_the_rule_of_its_kind() {
        let with = |member: &str| read(&format!(r#"{{"scope":"all","heldToo":true{member}}}"#));
        let script = r#"{"interpreter":"sh","script":"aWQ="}"#;
        assert!(with("").included_kinds().is_empty() && !with("").needs_patch_runs());
        for (member, kind) in [
            (format!(r#","steps":{{"before":{script}}}"#), Some(OrderKind::Exec)),
            (format!(r#","steps":{{"check":{script}}}"#), Some(OrderKind::Exec)),
            (format!(r#","steps":{{"after":{script}}}"#), Some(OrderKind::Exec)),
            (r#","reboot":"if-needed""#.to_owned(), Some(OrderKind::Restart)),
            (r#","restartServices":true"#.to_owned(), Some(OrderKind::RestartService)),
            (r#","steps":{"timeoutSeconds":9}"#.to_owned(), None),
        ] {
            assert_eq!(with(&member).included_kinds(), Vec::from_iter(kind), "{member}");
            assert!(with(&member).needs_patch_runs(), "{member}");
        }
        for member in [r#","exact":true"#, r#","steps":{"timeoutSeconds":0}"#] {
            assert!(with(member).check_head(&[], None).is_err(), "{member}");
        }
    }

    #[test]
    fn only_listed_and_chosen_versions_are_covered() {
        let (pinned, open) = (read(FULL), InstallUpdates { versions: None, ..read(FULL) });
        for (name, version, is_new, expected) in [
            ("openssl", "3.5.4-1", false, [true, true]),
            ("openssl", "3.5.5-1", false, [false, true]),
            ("openssl", "3.5.4-1", true, [false, true]),
            ("linux-image-6.12.9-amd64", "6.12.9-1", true, [true, true]),
            ("zsh", "1", false, [false, false]),
            ("zsh", "1", true, [false, true]),
            ("libssl-dev:i386", "1", true, [false, false]),
        ] {
            assert_eq!([&pinned, &open].map(|order| order.covers(name, version, is_new)), expected, "{name} {version}");
        }
    }

    #[test]
    fn six_hundred_packages_without_a_shared_version_fit_beside_scripts() {
        let (mut order, mut versions) = (read(FULL), PackageVersions::default());
        for number in 0..600 {
            versions
                .insert(&format!("libsomething-long{number}"), &format!("1:2.{number}.3-4+deb13u1"), false)
                .unwrap();
        }
        order.versions = Some(versions);
        assert_eq!(read(&json::to_string(&order).unwrap()), order);
    }
}
