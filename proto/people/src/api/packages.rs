//! What is installed on each node and what has changed, with the words that the page and `luciactl` share.

use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::{format_duration, name_first, pluralize};
use lucia_proto::base::time::UnixTime;
use lucia_proto::checked_text;
use lucia_proto::node::packages::{InstalledPackage, PackageWord};
use lucia_proto::orders::OrderKind;
use lucia_proto::owners::owner::OwnerName;
use lucia_proto::owners::schedules::ScheduleName;
use lucia_proto::pki::key::VerificationCode;
use serde::{Deserialize, Serialize};

/// A response takes no further node once it has this many packages.
pub const PACKAGES_PER_RESPONSE: usize = 20_000;
/// A response takes the changes of no further list once it has this many.
pub const CHANGES_PER_RESPONSE: usize = 1000;

checked_text! {
    /// The version in a search. Any text has a place in Debian's order, so a typing error would match all or nothing.
    /// Without an epoch, it is compared with what follows a package's epoch.
    VersionBound, BadVersionBound, "a version that starts with a digit, such as 3.5.9 or 1:9.2p1-2+deb12u3",
    |text| text.starts_with(|c: char| c.is_ascii_digit()) && text.parse::<PackageWord>().is_ok()
}

/// Response of `Packages`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct PackagesView {
    /// The controller's time.
    pub server_time: UnixTime,
    /// The chosen nodes, by name.
    pub nodes: Vec<NodePackages>,
    /// The value of `after` for the next response, if there is one.
    pub next: Option<Hostname>,
}

/// One node's answer to a search.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct NodePackages {
    /// The node.
    pub node_id: NodeId,
    /// Its name.
    pub hostname: Hostname,
    /// What its list says.
    pub result: SearchResult,
    /// When the list was last known to be right. Absent if there is no list.
    pub as_of: Option<UnixTime>,
    /// Why the controller lacks its current list. With `asOf`, an earlier list has answered.
    pub gap: Option<ListGap>,
    /// The packages that match.
    pub packages: Vec<InstalledPackage>,
}

/// What a node's list says about a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum SearchResult {
    /// At least one package matches.
    Found,
    /// It has such a package, but no version below `below`.
    NotBelow,
    /// It has no such package.
    NotInstalled,
    /// It has sent no list.
    Unknown,
}

/// Why the controller lacks a node's current list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum ListGap {
    /// The list has not arrived yet.
    Waiting,
    /// The agent is too old to send one.
    OldAgent,
    /// The agent cannot read dpkg's database, or that has too many packages.
    Unreadable,
    /// The list was invalid, or the controller had no room for it.
    Refused,
}

impl ListGap {
    /// Returns the cause and the fix.
    #[must_use]
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Waiting => "The current list has not arrived yet. If that lasts, run: luciactl why NODE",
            Self::OldAgent => "The agent is too old to send a list. See: luciactl agents update --help",
            Self::Unreadable => "The agent cannot read dpkg's database. See: luciactl logs NODE lucia-node-agent",
            Self::Refused => "The controller has refused the current list. Its log says why.",
        }
    }
}

impl NodePackages {
    /// Returns the age of its answer, such as `3 d ago`.
    #[must_use]
    pub fn describe_age(&self, now: UnixTime) -> String {
        let outdated = if self.gap.is_some() { ", outdated" } else { "" };
        self.as_of
            .map_or_else(|| "unknown".to_owned(), |at| format!("{} ago{outdated}", format_duration(now.since(at))))
    }
}

/// Nodes that one sentence names; the others are counted.
const NAMED_MAX: usize = 20;
/// An answer of this age comes from a node that is not online.
const OLD_ANSWER: std::time::Duration = lucia_proto::base::limits::HEARTBEAT_FRESH;

fn join_names(names: impl Iterator<Item = String>) -> Option<String> {
    let names = Vec::from_iter(names);
    (!names.is_empty()).then(|| name_first(&names, NAMED_MAX, names.len()))
}

impl PackagesView {
    /// Counts the nodes by result, in one sentence.
    #[must_use]
    pub fn describe_totals(&self) -> String {
        let count = |result| self.nodes.iter().filter(|node| node.result == result).count();
        let others = [
            (SearchResult::NotBelow, "at that version or later"),
            (SearchResult::NotInstalled, "not installed"),
            (SearchResult::Unknown, "unknown"),
        ];
        let others = others.into_iter().filter(|(result, _)| count(*result) > 0);
        let found =
            format!("Found on {} of {}", count(SearchResult::Found), pluralize(self.nodes.len() as u64, "node"));
        let others = others.map(|(result, words)| format!("{words} on {}", count(result)));
        Vec::from_iter(std::iter::once(found).chain(others)).join("; ") + "."
    }

    /// Returns a sentence for each reason why a node without a match may still have the package.
    #[must_use]
    pub fn caveats(&self) -> Vec<String> {
        let mut sentences = Vec::new();
        for gap in [ListGap::Waiting, ListGap::OldAgent, ListGap::Unreadable, ListGap::Refused] {
            for (words, has_list) in [("Unknown", false), ("Outdated", true)] {
                let nodes = self.nodes.iter().filter(|node| node.gap == Some(gap) && node.as_of.is_some() == has_list);
                let names = join_names(nodes.map(|node| node.hostname.to_string()));
                sentences.extend(names.map(|names| format!("{words}: {names}. {}", gap.describe())));
            }
        }
        let is_old = |node: &&NodePackages| node.as_of.is_some_and(|at| self.server_time.since(at) >= OLD_ANSWER);
        let mut old = Vec::from_iter(self.nodes.iter().filter(|node| node.packages.is_empty()).filter(is_old));
        old.sort_by_key(|node| node.as_of);
        let names =
            join_names(old.iter().map(|node| format!("{} ({})", node.hostname, node.describe_age(self.server_time))));
        sentences.extend(names.map(|names| format!("No match, by an old answer: {names}.")));
        sentences
    }
}

/// Returns the source package with its version, or nothing if it is the package itself.
#[must_use]
pub fn describe_source(package: &InstalledPackage) -> String {
    Vec::from_iter(package.source.iter().chain(&package.source_version).map(PackageWord::as_str)).join(" ")
}

/// Response of `PackageChanges`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct PackageChangesView {
    /// The controller's time.
    pub server_time: UnixTime,
    /// The lists that differed from the one before, in the reverse order of their arrival.
    pub sets: Vec<ChangeSet>,
    /// The value of `before` for the next response, if there may be more.
    pub before: Option<u64>,
}

/// How one list of a node differed from the one before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ChangeSet {
    /// When dpkg made the last of these changes.
    pub at: UnixTime,
    /// The node, which may have been removed since.
    pub node_id: NodeId,
    /// Its name.
    pub hostname: Hostname,
    /// The changes that match, by name.
    pub changes: Vec<ChangeLine>,
    /// How many further changes were too many to store.
    pub omitted: u32,
}

/// The change of one package.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ChangeLine {
    /// Its name.
    pub name: PackageWord,
    /// Its architecture.
    pub architecture: PackageWord,
    /// Its source package, if that differs.
    pub source: Option<PackageWord>,
    /// The version before; absent if it was installed.
    pub from: Option<PackageWord>,
    /// The version after; absent if it was removed.
    pub to: Option<PackageWord>,
    /// The order that made the change; absent for a change outside Lucia.
    pub order: Option<ChangeOrder>,
}

/// The order behind a change.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ChangeOrder {
    /// Its code.
    pub code: VerificationCode,
    /// Its kind.
    pub kind: OrderKind,
    /// Who signed it or its schedule; absent if they were no longer in the roster.
    pub owner: Option<OwnerName>,
    /// The schedule of which it was a run.
    pub schedule: Option<ScheduleName>,
    /// Whether its result names this version. If not, it was only running at the time.
    pub is_confirmed: bool,
}

impl ChangeLine {
    /// Returns `installed`, `removed`, `upgraded` or `downgraded`.
    #[must_use]
    pub fn verb(&self) -> &'static str {
        match (&self.from, &self.to) {
            (None, _) => "installed",
            (_, None) => "removed",
            (Some(from), Some(to))
                if lucia_proto::base::debian_version::compare(to.as_str(), from.as_str()).is_lt() =>
            {
                "downgraded"
            }
            (Some(_), Some(_)) => "upgraded",
        }
    }

    /// Returns who ordered it, such as `alice`, `probably schedule weekly` or `outside Lucia`.
    #[must_use]
    pub fn describe_author(&self) -> String {
        let Some(order) = &self.order else { return "outside Lucia".to_owned() };
        let author = match (&order.schedule, &order.owner) {
            (Some(schedule), _) => format!("schedule {schedule}"),
            (None, Some(owner)) => owner.to_string(),
            (None, None) => "a former owner".to_owned(),
        };
        if order.is_confirmed { author } else { format!("probably {author}") }
    }
}

impl ChangeSet {
    /// Returns a sentence if some of its changes were not stored.
    #[must_use]
    pub fn describe_omitted(&self) -> Option<String> {
        let count = pluralize(self.omitted.into(), "further change");
        (self.omitted > 0).then(|| format!("{} had {count} at {}, too many to store.", self.hostname, self.at))
    }
}
