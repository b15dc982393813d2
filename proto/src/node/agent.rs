//! What an agent reports about itself in each heartbeat: its version, its features, and the orders that its machine's
//! policy allows.
//!
//! The version and rules are sent in `extensions`. The controller only sends what an agent has declared: an order only if
//! its kind is among the features, and a member of a reply's `extensions` only if [`EXTENSIONS`] is.

use serde::{Deserialize, Serialize};

use crate::base::bounded::Text;
use crate::base::extensions::Extensions;
use crate::node::faults::FAULTS;
use crate::node::feature::{FeatureName, Features};
use crate::node::logs::LOG_SEARCH;
use crate::node::queries::{QueryKind, WHOLE_OUTPUT};
use crate::node::requests::REQUESTS;
use crate::node::usage::{ACTIVITY, DETAILS};
use crate::orders::status::STATES;
use crate::orders::{Actor, OrderId, OrderKind};
use crate::owners::policy::{OrderPolicy, Rule};
use crate::stacks::status::ENCRYPTED_STACKS;

/// The feature of an agent that ignores unknown members in a reply's `extensions`.
pub const EXTENSIONS: &str = "extensions";
/// The feature of an agent that checks its container runtime, so that a heartbeat without `runtime` means no Docker.
pub const RUNTIME_CHECK: &str = "runtime-check";
/// The feature of an agent that takes its labels from the worker's answer, and the member of a reply's `extensions` that
/// holds their [`digest`](crate::base::labels::Labels::digest).
pub const LABELS: &str = "labels";
/// The feature of an agent that fetches its removal and reports its [`Withdrawal`](super::removal::Withdrawal).
pub const WITHDRAWAL: &str = "withdrawal";
/// The feature of an agent whose key is sealed with a TPM. This is the node's own word, not attestation.
const SEALED_KEY: &str = "sealed-key";
/// The kinds that a node without a policy file allows.
pub const LEGACY_KINDS: [OrderKind; 3] = [OrderKind::SshKey, OrderKind::CloneDecision, OrderKind::RemoveIdentity];

/// The member of a heartbeat's `extensions` that holds the release of the running kernel.
pub const KERNEL: &str = "kernel";
/// The member of a heartbeat's `extensions` that holds the number of failed systemd units, in decimal. Absent if zero.
pub const FAILED_UNITS: &str = "units.failed";
/// The member of a heartbeat's `extensions` that is present while the agent cannot reach systemd.
pub const SYSTEMD_UNREACHABLE: &str = "systemd.unreachable";
/// The member of a heartbeat's `extensions` that lists, space-separated, the mounts that the agent cannot measure. They
/// are written as in proc_pid_mountinfo(5), with `\040` for a space.
pub const UNMEASURED_DISKS: &str = "disks.unmeasured";
/// The member of a heartbeat's `extensions` that is present if its usage is only a repeat of the last good reading.
pub const STALE_USAGE: &str = "usage.stale";
/// The member of a heartbeat's `extensions` that holds the percentage of swap in use, rounded up. It is 0 without swap.
pub const SWAP_PERCENT: &str = "swap.percent";
/// The member of a heartbeat's `extensions` that says what an installation of updates has been stuck in, and the fix.
pub const STALLED_UPDATE: &str = "updates.stalled";
/// The member of a heartbeat's `extensions` that lists, space-separated, the first six digits of the order of each job
/// that is queued, running, or has an unacknowledged result. Absent if that is unknown or does not fit.
const OPEN_JOBS: &str = "jobs";
const JOB_DIGITS: usize = 6;

const VERSION: &str = "version";
/// The extension that reports each rule, as a space-separated list of kinds. A kind in neither is forbidden.
const RULES: [(&str, Rule); 2] = [("policy.allow", Rule::Allow), ("policy.two-owners", Rule::TwoOwners)];

/// The version of an agent, as Cargo writes it.
pub type AgentVersion = Text<1, 64>;

/// How a node stores its private key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum KeyStorage {
    /// In a file that only root can read.
    #[default]
    File,
    /// In a file that only the machine's TPM can decrypt.
    Tpm,
}

impl KeyStorage {
    /// Returns what a heartbeat with these features reports.
    #[must_use]
    pub fn from_features(features: &Features) -> Self {
        if features.has(SEALED_KEY) { Self::Tpm } else { Self::File }
    }

    /// Returns `features`, with the one that reports this.
    #[must_use]
    pub fn add_to(self, features: Features) -> Features {
        let sealed = SEALED_KEY.parse().ok().filter(|_| self == Self::Tpm);
        Features::try_from(features.names().cloned().chain(sealed).collect::<Vec<_>>()).unwrap_or(features)
    }
}

impl std::fmt::Display for KeyStorage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::File => "stored in a plain file",
            Self::Tpm => "sealed with the TPM",
        })
    }
}

/// Returns the kinds that a node's policy has rules for.
pub fn node_order_kinds() -> impl Iterator<Item = OrderKind> {
    OrderKind::with_rules().filter(|kind| kind.executors().contains(&Actor::Node))
}

/// Returns this agent version's features: its order and ask kinds, extensions, and held requests.
#[must_use]
pub fn supported_features() -> Features {
    let kinds = OrderKind::ALL.iter().filter(|kind| kind.executors().contains(&Actor::Node));
    let words = kinds.map(|kind| kind.as_str()).chain(QueryKind::ALL.iter().map(|query| query.as_str())).chain([
        EXTENSIONS,
        REQUESTS,
        DETAILS,
        STATES,
        RUNTIME_CHECK,
        ENCRYPTED_STACKS,
        LABELS,
        WITHDRAWAL,
        FAULTS,
        crate::node::health::HEALTH,
        ACTIVITY,
        LOG_SEARCH,
        WHOLE_OUTPUT,
        crate::owners::rules::RULES,
        crate::orders::SCRIPT_INPUTS,
        crate::node::updates::PACKAGE_LIST,
        crate::node::updates::PATCH_RUNS,
        crate::node::packages::INSTALLED_PACKAGES,
    ]);
    let names: Vec<FeatureName> = words.filter_map(|word| word.parse().ok()).collect();
    Features::try_from(names).unwrap_or_default()
}

/// Builds a heartbeat's `extensions` from the agent's version and rules.
#[must_use]
pub fn heartbeat_extensions(version: &str, rules: &OrderPolicy) -> Extensions {
    let of = |rule: Rule| {
        node_order_kinds().filter(|kind| rules.effective_rule(*kind) == rule).map(OrderKind::as_str).collect::<Vec<_>>()
    };
    let reported = RULES.map(|(name, rule)| (name, of(rule).join(" ")));
    let all = reported.into_iter().chain([(VERSION, version.to_owned())]);
    all.fold(Extensions::default(), |all, (name, text)| all.with(name, &text))
}

/// The member of a heartbeat's `extensions` that is present while the node's policy cannot be used.
pub const INVALID_POLICY: &str = "policy.invalid";
/// The member of a heartbeat's `extensions` that is present while the node has no room for another job.
pub const QUEUE_FULL: &str = "queue.full";

/// Adds the node's open jobs to a heartbeat's `extensions`.
#[must_use]
pub fn with_open_jobs(extensions: Extensions, jobs: impl IntoIterator<Item = OrderId>) -> Extensions {
    extensions.with(OPEN_JOBS, &jobs.into_iter().map(job_prefix).collect::<Vec<_>>().join(" "))
}

/// Returns whether a heartbeat says that the controller has the results of all the node's jobs.
#[must_use]
pub fn reports_no_jobs(extensions: &Extensions) -> bool {
    extensions.get(OPEN_JOBS) == Some("")
}

/// Returns whether a heartbeat says that the node does not have this job.
#[must_use]
pub fn reports_no_job(extensions: &Extensions, order: OrderId) -> bool {
    extensions.get(OPEN_JOBS).is_some_and(|jobs| !jobs.contains(&job_prefix(order)))
}

fn job_prefix(order: OrderId) -> String {
    format!("{:.JOB_DIGITS$}", order.to_string())
}

/// Returns the version reported in a heartbeat.
#[must_use]
pub fn reported_version(extensions: &Extensions) -> Option<AgentVersion> {
    extensions.get(VERSION)?.parse().ok()
}

/// Returns the rules reported in a heartbeat, if any.
#[must_use]
pub fn reported_policy(extensions: &Extensions) -> Option<OrderPolicy> {
    let reported = RULES.map(|(name, rule)| (extensions.get(name), rule));
    if reported.iter().any(|(text, _)| text.is_none()) {
        return None;
    }
    let mut rules = OrderPolicy::forbid_all();
    for (text, rule) in reported {
        for kind in text.into_iter().flat_map(|text| text.split(' ')).filter_map(OrderKind::from_name) {
            // If a kind is listed under both rules, the stricter one wins.
            rules = rules.with_rule(kind, rule);
        }
    }
    Some(rules.without_limit_of_exec())
}

/// The order kinds that an agent says it supports, one bit each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SupportedKinds(u32);

impl SupportedKinds {
    /// Returns the kinds supported by an agent with these features.
    #[must_use]
    pub fn from_features(features: &Features) -> Self {
        let named = features.names().filter_map(|name| OrderKind::from_name(name.as_str()));
        Self(named.fold(0, |bits, kind| bits | kind_bit(kind)))
    }

    /// Returns those that are not jobs.
    #[must_use]
    pub fn without_jobs(self) -> Self {
        Self(OrderKind::ALL.iter().filter(|kind| kind.is_job()).fold(self.0, |bits, kind| bits & !kind_bit(*kind)))
    }

    /// Returns whether this kind is supported.
    #[must_use]
    pub const fn contains(self, kind: OrderKind) -> bool {
        self.0 & kind_bit(kind) != 0
    }
}

const fn kind_bit(kind: OrderKind) -> u32 {
    1 << kind as u32
}

const _: () = assert!(OrderKind::ALL.len() <= 32);

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn supported_kinds_follow_features() {
        let (ours, none) = (supported_features(), Features::default());
        assert!(ours.has(EXTENSIONS) && !none.has(EXTENSIONS));
        for kind in OrderKind::ALL {
            let node = kind.executors().contains(&Actor::Node);
            assert_eq!(SupportedKinds::from_features(&ours).contains(*kind), node, "{kind:?}");
            assert!(!SupportedKinds::from_features(&none).contains(*kind), "{kind:?}");
            assert!(!LEGACY_KINDS.contains(kind) || node, "{kind:?}");
        }
    }

    #[test]
    fn policy_round_trips_through_heartbeat_extensions() {
        let all = OrderPolicy::allow_all();
        let mixed =
            all.clone().with_rule(OrderKind::SshKey, Rule::TwoOwners).with_rule(OrderKind::CloneDecision, Rule::Forbid);
        for policy in [all, mixed, OrderPolicy::forbid_all()] {
            let reported = heartbeat_extensions("0.5.0", &policy);
            let read = reported_policy(&reported).unwrap();
            assert_eq!(reported_version(&reported).unwrap().as_str(), "0.5.0");
            for kind in OrderKind::ALL {
                let want = if node_order_kinds().any(|one| one == *kind) {
                    policy.effective_rule(*kind)
                } else {
                    Rule::Forbid
                };
                assert_eq!(read.effective_rule(*kind), want, "{kind:?}");
            }
        }
        assert_eq!(reported_policy(&Extensions::default()), None);
        assert_eq!(reported_version(&Extensions::default()), None);
    }

    #[test]
    fn stricter_duplicate_rule_wins_and_unknown_kinds_are_ignored() {
        let read = |allow: &str, two: &str| {
            let members = [("policy.allow", allow), ("policy.two-owners", two)];
            let members = members.map(|(name, text)| (name.parse().unwrap(), text.parse().unwrap()));
            reported_policy(&Extensions::try_from(BTreeMap::from(members)).unwrap()).unwrap()
        };
        assert_eq!(read("ssh-key", "ssh-key").effective_rule(OrderKind::SshKey), Rule::TwoOwners);
        assert_eq!(read("later ssh-key", "").effective_rule(OrderKind::SshKey), Rule::Allow);
        assert_eq!(read("later", "SSH-KEY  all").effective_rule(OrderKind::SshKey), Rule::Forbid);
    }
}
