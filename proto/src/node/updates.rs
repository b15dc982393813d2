//! Package updates: what a heartbeat adds to the reference's summary, the ask `check-updates`, and an installation's result.

use serde::{Deserialize, Serialize};

use crate::base::bounded::{Counted, List, Text};
use crate::base::digest::Digest;
use crate::base::time::UnixTime;
use crate::base::version_list::PackageVersions;
use crate::stacks::names::StackName;

/// The name of a package or service, or a version.
pub type PackageText = Text<1, 100>;

/// One upgradable package.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Package {
    /// Its name.
    pub name: PackageText,
    /// The installed version.
    pub current: PackageText,
    /// The available version.
    pub candidate: PackageText,
    /// Whether it is a security update.
    pub security: bool,
}

/// What the last check found beside the packages that would be upgraded.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct UpdateDetail {
    /// When the package lists were last refreshed. If that is over a day ago, the summary's message says why.
    pub lists_from: Option<UnixTime>,
    /// Packages that have a newer version and are not in the count.
    pub kept_back: Counted<KeptBack, 16>,
    /// Services that use old libraries; absent without needrestart.
    pub services_to_restart: Option<Counted<PackageText, 16>>,
    /// An installed kernel that is newer than the running one.
    pub newer_kernel: Option<PackageText>,
    /// Other programs that upgrade this machine, such as `unattended-upgrades`.
    pub other_upgraders: List<PackageText, 4>,
    /// What the counts leave out; see [`FAULTS`](super::faults::FAULTS).
    pub gaps: Option<UpdateGaps>,
    /// What an owner needs to sign a list of versions. It is sent where `gaps` is.
    pub offer: Option<UpdateOffer>,
}

/// The feature of an agent that reports its [`UpdateOffer`], checks its health after an installation or a restart, and
/// reads the optional members of those orders.
pub const PATCH_RUNS: &str = "patch-runs";

/// The rest of what an installation could bring.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct UpdateOffer {
    /// The same on all nodes that are offered the same versions, so that one list serves for all of them.
    pub digest: Digest,
    /// The first packages that are not in the count.
    pub uncounted: List<UncountedPackage, 64>,
}

/// A new package that an update needs, or an update that needs `heldToo`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct UncountedPackage {
    /// Its name.
    pub name: PackageText,
    /// The available version.
    pub candidate: PackageText,
    /// Whether installing the security updates brings it.
    pub security: bool,
    /// Whether the node does not have it yet.
    pub is_new: bool,
    /// Whether it comes only with `heldToo`.
    pub needs_held_too: bool,
}

/// What a node's counts of updates leave out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct UpdateGaps {
    /// Packages with a security fix that installing all updates would not bring.
    pub blocked_fixes: Counted<KeptBack, 4>,
    /// Its distribution has a suite for security updates, and apt has no source for it.
    pub lacks_security_source: bool,
    /// A process uses a library that has been replaced, and there is no needrestart to name the service.
    pub has_unknown_old_libraries: bool,
}

/// A package that is not upgraded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct KeptBack {
    /// Its name.
    pub name: PackageText,
    /// Why not.
    pub why: KeptBackReason,
}

/// Why a package is not upgraded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum KeptBackReason {
    /// Root has put it on hold.
    Held,
    /// It is Docker or containerd, which need `heldToo`.
    Engine,
    /// It needs a package to be removed, or one that cannot be installed.
    Dependencies,
    /// The order does not list the version that is offered, or a package that this needs. Only in a result.
    Unsigned,
}

/// The feature of an agent that accepts `from` in `check-updates`.
pub const PACKAGE_LIST: &str = "package-list";
/// Packages in one answer to `check-updates`.
pub const PACKAGES_PER_ANSWER: usize = 250;

/// Body of `check-updates`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct CheckUpdates {
    /// The stack whose images are checked, in place of the node's packages.
    pub stack: Option<StackName>,
    /// Asks for the packages of the last check from this index on, and starts none. See [`PACKAGE_LIST`].
    pub from: Option<u32>,
}

/// Answer to `check-updates`. What the check finds follows in a heartbeat, with a later `checkedAt`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct UpdateCheck {
    /// False if a check was already requested in the last 10 min.
    pub started: bool,
    /// The `checkedAt` before this request.
    pub checked_at: Option<UnixTime>,
    /// With `from`: the next packages. Empty at the end of the list.
    pub packages: Option<List<Package, PACKAGES_PER_ANSWER>>,
}

/// What `install-updates` changed, by dpkg's own records before and after.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct UpdatesResult {
    /// Packages that were upgraded; these are what the summary counts.
    pub upgraded: Counted<PackageChange, 100>,
    /// New packages that they needed, such as a kernel.
    pub added: Counted<PackageChange, 16>,
    /// Packages that were not upgraded.
    pub kept_back: Counted<KeptBack, 16>,
    /// New `.dpkg-dist` files: the package's version of a configuration file that was edited.
    pub config_files: Counted<Text<1, 256>, 16>,
    /// Services that use old libraries; absent without needrestart.
    pub services_to_restart: Option<Counted<PackageText, 16>>,
    /// Whether the machine needs a reboot.
    pub restart_required: bool,
    /// The services that the job restarted, if there are any.
    pub restarted_services: Option<Counted<PackageText, 16>>,
    /// All new versions, if `upgraded` or `added` is incomplete and they fit.
    pub versions: Option<PackageVersions>,
}

impl UpdatesResult {
    /// Returns all new versions, unless some are not known.
    #[must_use]
    pub fn installed_versions(&self) -> Option<PackageVersions> {
        let (listed, mut versions) =
            (self.upgraded.first.iter().chain(self.added.first.iter()), PackageVersions::default());
        if (listed.clone().count() as u64) < u64::from(self.upgraded.count) + u64::from(self.added.count) {
            return self.versions.clone();
        }
        for PackageChange { name, from, to } in listed {
            versions.insert(name.as_str(), to.as_str(), from.is_none()).ok()?;
        }
        Some(versions)
    }
}

/// One package before and after.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct PackageChange {
    /// Its name.
    pub name: PackageText,
    /// The version before; absent if it is new.
    pub from: Option<PackageText>,
    /// The version now.
    pub to: PackageText,
}
