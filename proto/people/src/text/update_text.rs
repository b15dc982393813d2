//! Text for a node's updates, shared by the page and `luciactl`. Everything returned is safe to display.

use lucia_proto::base::bounded::Counted;
use lucia_proto::base::limits::ORDER_NODES_MAX;
use lucia_proto::base::text::{escape, format_duration, pluralize};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::heartbeat::{UpdateState, Updates};
use lucia_proto::node::liveness::Liveness;
use lucia_proto::node::updates::{KeptBack, KeptBackReason, PackageChange, PackageText, UpdateGaps, UpdatesResult};

use crate::api::updates::{UpdatesLine, is_count_known};
use crate::api::waves::WaveRules;

/// Headings, each with at least one line.
pub type UpdateSections = Vec<(&'static str, Vec<String>)>;

/// `12 updates (3 security)`, `no updates` or `not checked yet`.
#[must_use]
pub fn describe_update_count(updates: Option<&Updates>) -> String {
    let Some(updates) = updates else { return "not checked yet".to_owned() };
    let gaps = updates.detail.as_ref().and_then(|detail| detail.gaps.as_ref());
    let pending = match (updates.checked_at, updates.count) {
        (None, _) => "not checked yet".to_owned(),
        (at, count) if !is_count_known(at, count, updates.state, updates.message.is_some()) => {
            "updates unknown".to_owned()
        }
        (_, 0) if describe_gaps(gaps).next().is_some() => "no installable updates".to_owned(),
        (_, 0) => "no updates".to_owned(),
        (_, count) if updates.security_count == 0 && describe_gaps(gaps).next().is_some() => {
            pluralize(count.into(), "update")
        }
        (_, count) => format!("{} ({} security)", pluralize(count.into(), "update"), updates.security_count),
    };
    let states = [activity_label(updates.state), updates.restart_required.then_some("reboot needed")];
    let states = states.into_iter().flatten().map(str::to_owned);
    std::iter::once(pending).chain(describe_gaps(gaps)).chain(states).collect::<Vec<_>>().join(", ")
}

/// Says which security updates the counts leave out.
fn describe_gaps(gaps: Option<&UpdateGaps>) -> impl Iterator<Item = String> {
    let blocked = gaps.map(|gaps| gaps.blocked_fixes.count).filter(|count| *count > 0);
    let blocked = blocked.map(|count| format!("{} blocked", pluralize(count.into(), "security update")));
    blocked.into_iter().chain(gaps.filter(|gaps| gaps.lacks_security_source).map(|_| "no security source".to_owned()))
}

fn describe_services_to_restart(services: Option<&Counted<PackageText, 16>>) -> Vec<String> {
    services.map_or_else(
        || vec!["unknown without needrestart on the node".to_owned()],
        |services| lines_with_remainder(services, ToString::to_string),
    )
}

const fn activity_label(state: UpdateState) -> Option<&'static str> {
    match state {
        UpdateState::Idle => None,
        UpdateState::Checking => Some("checking"),
        UpdateState::Installing => Some("installing"),
        UpdateState::Failed => Some("last attempt failed"),
    }
}

/// Returns what a check found besides the packages.
#[must_use]
pub fn update_check_sections(updates: &Updates, now: UnixTime) -> UpdateSections {
    let (detail, ago) =
        (updates.detail.clone().unwrap_or_default(), |at| format!("{} ago", format_duration(now.since(at))));
    non_empty_sections([
        ("Note", updates.message.iter().map(ToString::to_string).collect()),
        ("Checked", updates.checked_at.into_iter().map(ago).collect()),
        ("Lists refreshed", detail.lists_from.into_iter().map(ago).collect()),
        ("Security blocked", lines_with_remainder(&detail.gaps.unwrap_or_default().blocked_fixes, describe_kept_back)),
        ("Kept back", lines_with_remainder(&detail.kept_back, describe_kept_back)),
        ("Newer kernel", detail.newer_kernel.iter().map(ToString::to_string).collect()),
        (
            "Services to restart",
            updates
                .detail
                .iter()
                .flat_map(|it| describe_services_to_restart(it.services_to_restart.as_ref()))
                .collect(),
        ),
        ("Also upgraded by", detail.other_upgraders.iter().map(ToString::to_string).collect()),
    ])
}

/// Returns what an installation changed, and what is left to do.
#[must_use]
pub fn install_result_sections(result: &UpdatesResult) -> UpdateSections {
    let change = |PackageChange { name, from, to }: &PackageChange| match from {
        Some(from) => format!("{name} {from} → {to}"),
        None => format!("{name} {to}"),
    };
    let upgraded = lines_with_remainder(&result.upgraded, change);
    non_empty_sections([
        ("Upgraded", if upgraded.is_empty() { vec!["nothing".to_owned()] } else { upgraded }),
        ("Added", lines_with_remainder(&result.added, change)),
        ("Kept back", lines_with_remainder(&result.kept_back, describe_kept_back)),
        ("Config to review", lines_with_remainder(&result.config_files, ToString::to_string)),
        (
            "Restarted",
            result
                .restarted_services
                .iter()
                .flat_map(|units| lines_with_remainder(units, ToString::to_string))
                .collect(),
        ),
        ("Services to restart", describe_services_to_restart(result.services_to_restart.as_ref())),
        ("Reboot", result.restart_required.then(|| "needed".to_owned()).into_iter().collect()),
    ])
}

fn describe_kept_back(package: &KeptBack) -> String {
    let why = match package.why {
        KeptBackReason::Held => "held or pinned on the node",
        KeptBackReason::Engine => "restarts containers; include it with --held-too",
        KeptBackReason::Dependencies => "needs a removal, or a package that is unavailable or out of scope",
        KeptBackReason::Unsigned => "not in the signed list, or needs a package that is not",
    };
    format!("{} ({why})", package.name)
}

fn lines_with_remainder<T, const MAX: usize>(
    items: &Counted<T, MAX>,
    format_item: impl Fn(&T) -> String,
) -> Vec<String> {
    items.first.iter().map(format_item).chain(describe_unlisted_count(items.count, items.first.len())).collect()
}

/// `and 3 more`, if a list holds fewer than `count`.
#[must_use]
pub fn describe_unlisted_count(count: u32, listed: usize) -> Option<String> {
    let more = u64::from(count).saturating_sub(listed as u64);
    (more > 0).then(|| format!("and {more} more"))
}

fn non_empty_sections(sections: impl IntoIterator<Item = (&'static str, Vec<String>)>) -> UpdateSections {
    let filled = sections.into_iter().filter(|(_, lines)| !lines.is_empty());
    filled.map(|(heading, lines)| (heading, lines.iter().map(|line| escape(line)).collect())).collect()
}

impl UpdatesLine {
    /// Returns whether the counts are meaningful. After a failed check, zero is not.
    #[must_use]
    pub fn has_reliable_counts(&self) -> bool {
        is_count_known(self.checked_at, self.count, self.activity.unwrap_or(UpdateState::Idle), self.message.is_some())
    }

    /// Returns the last column of the table, without the node's message.
    #[must_use]
    pub fn notes_column(&self) -> String {
        let notes = [
            match self.state {
                Liveness::Online => None,
                Liveness::Barred => Some(crate::api::agents::REMOVED.to_owned()),
                Liveness::Blocked => Some("blocked".to_owned()),
                Liveness::Left => Some("left".to_owned()),
                _ => Some("offline".to_owned()),
            },
            self.activity.and_then(activity_label).map(str::to_owned),
            (self.kept_back > 0).then(|| format!("{} kept back", self.kept_back)),
        ];
        let others = self.other_upgraders.iter().map(|name| escape(name.as_str()));
        notes
            .into_iter()
            .flatten()
            .chain(describe_gaps(self.gaps.as_ref()))
            .chain(others)
            .collect::<Vec<_>>()
            .join(", ")
    }
}

/// Summarizes the table in one sentence.
#[must_use]
pub fn describe_totals(nodes: &[UpdatesLine]) -> String {
    let count = |has: fn(&UpdatesLine) -> bool| nodes.iter().filter(|node| has(node)).count();
    let unchecked = count(|node| node.known_security_count().is_none());
    format!(
        "{}: {} with updates, {} with security updates, {} to reboot{}.",
        pluralize(nodes.len() as u64, "node"),
        count(|node| node.count > 0),
        count(|node| node.security_count > 0 || node.gaps.as_ref().is_some_and(|gaps| gaps.blocked_fixes.count > 0)),
        count(|node| node.restart_required),
        if unchecked > 0 { format!(", {unchecked} unknown") } else { String::new() },
    )
}

impl WaveRules {
    /// Describes the rules in full sentences.
    #[must_use]
    pub fn describe(self) -> String {
        if self.all_at_once {
            return format!(
                "One order names at most {ORDER_NODES_MAX} nodes, so there are several waves. They all start at the same time."
            );
        }
        let when = if self.pause_seconds == 0 {
            "as soon as".to_owned()
        } else {
            format!("{} after", format_duration(self.pause_between_waves()))
        };
        let failures = pluralize(self.stop_after.into(), "failed node");
        format!("Each wave starts {when} the previous one has finished. The rollout stops after {failures}.")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn blocked_security_fix_is_not_shown_as_no_updates() {
        let fixes = json!({"count": 1, "first": [{"name": "openssl", "why": "held"}]});
        let gaps = json!({"blockedFixes": fixes, "lacksSecuritySource": false, "hasUnknownOldLibraries": false});
        let updates = json!({
            "state": "Idle", "count": 0, "securityCount": 0, "restartRequired": false, "checkedAt": "2026-01-01T00:00:00Z",
            "detail": {"keptBack": fixes, "otherUpgraders": [], "gaps": gaps},
        });
        let updates: Updates = serde_json::from_str(&updates.to_string()).unwrap();
        assert_eq!(describe_update_count(Some(&updates)), "no installable updates, 1 security update blocked");
        assert_eq!(describe_update_count(Some(&Updates { detail: None, ..updates })), "no updates");
    }
}
