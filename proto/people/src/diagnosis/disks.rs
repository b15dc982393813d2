//! How full a node's disks are, and the labels by which an owner excludes one that is full by design.

use lucia_proto::base::digest::Digest;
use lucia_proto::node::usage::{DiskUsage, UsageDetail};

use crate::api::host_api::{NodeLine, Sample};
use crate::api::labels::{LabelKey, Labels};

const KEY_PREFIX: &str = "disk.";
const IGNORE: &str = "ignore";

/// Returns the percentage of `total` that is in use, rounded up as `df` does.
#[must_use]
pub fn percent_used(total: u64, available: u64) -> Option<u64> {
    let used = total.saturating_sub(available);
    (total > 0).then(|| used.saturating_mul(100).div_ceil(total))
}

/// `disk.srv.backup` for `/srv/backup`. A path that does not fit into a key, or could have the key of another, gets a hash.
fn label_key(mount: &str) -> String {
    let name = if mount == "/" { "root".to_owned() } else { mount.trim_start_matches('/').replace('/', ".") };
    let key = format!("{KEY_PREFIX}{name}");
    if key.parse::<LabelKey>().is_ok() && !mount.contains('.') && mount != "/root" {
        return key;
    }
    let plain: String = name.chars().filter(|c| c.is_ascii_alphanumeric() || *c == '.').collect();
    format!("{KEY_PREFIX}{plain:.18}-{:.8}", Digest::of(mount.as_bytes()).to_string())
}

/// Returns the label, as `KEY=VALUE`, that excludes this mount. It has only characters that are safe in a command.
#[must_use]
pub fn ignore_label(mount: &str) -> String {
    format!("{}={IGNORE}", label_key(mount))
}

/// Returns the keys of the labels that exclude a disk.
#[must_use]
pub fn ignore_keys(labels: &Labels) -> Vec<LabelKey> {
    let ignoring =
        labels.iter().filter(|(key, value)| key.as_str().starts_with(KEY_PREFIX) && value.as_str() == IGNORE);
    ignoring.map(|(key, _)| key.clone()).collect()
}

/// Returns whether an owner has excluded this mount of the node.
#[must_use]
pub fn is_ignored(node: &NodeLine, mount: &str) -> bool {
    is_ignored_by(&node.ignored_disks, mount)
}

/// Returns whether one of these [`ignore_keys`] excludes this mount.
#[must_use]
pub fn is_ignored_by(keys: &[LabelKey], mount: &str) -> bool {
    keys.iter().any(|key| key.as_str() == label_key(mount))
}

/// Returns the disks of a heartbeat. Without `usage`, only the root file system is known.
#[must_use]
pub fn measured_disks(sample: Option<&Sample>, usage: Option<&UsageDetail>) -> Vec<DiskUsage> {
    let root = || {
        let (total_bytes, available_bytes) = sample?.storage_total_bytes.zip(sample?.storage_available_bytes)?;
        Some(DiskUsage { mount: "/".parse().ok()?, total_bytes, available_bytes, inodes_percent: None })
    };
    let mut disks = usage.map(|usage| usage.disks.to_vec()).unwrap_or_default();
    if disks.iter().all(|disk| disk.mount.as_str() != "/") {
        disks.extend(root());
    }
    disks
}

/// Returns the [`measured_disks`] that no owner has excluded.
#[must_use]
pub fn watched_disks(node: &NodeLine, sample: Option<&Sample>, usage: Option<&UsageDetail>) -> Vec<DiskUsage> {
    let mut disks = measured_disks(sample, usage);
    disks.retain(|disk| !is_ignored(node, disk.mount.as_str()));
    disks
}

/// Returns how full the fullest of the [`watched_disks`] is, in percent.
#[must_use]
pub fn fullest_disk_percent(node: &NodeLine, sample: &Sample, usage: Option<&UsageDetail>) -> Option<u64> {
    watched_disks(node, Some(sample), usage)
        .iter()
        .filter_map(|disk| percent_used(disk.total_bytes, disk.available_bytes))
        .max()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_mount_has_a_valid_label_of_its_own() {
        assert_eq!(["/", "/srv/backup"].map(ignore_label), ["disk.root=ignore", "disk.srv.backup=ignore"]);
        let long = format!("/var/lib/{}", "a".repeat(100));
        let mounts = [
            "/a/b",
            "/a.b",
            "/a-b",
            "/",
            "/root",
            "/srv/my data",
            "/srv/my;data",
            "/語",
            "/本",
            "/$(reboot)",
            &long,
            &format!("{long}b"),
        ];
        let keys: BTreeSet<_> =
            mounts.iter().flat_map(|mount| ignore_keys(&ignore_label(mount).parse().unwrap())).collect();
        assert_eq!(keys.len(), mounts.len());
    }

    #[test]
    fn percentage_rounds_up_as_df_does() {
        assert_eq!([1000, 999, 600, 599, 9, 0].map(|free| percent_used(1000, free).unwrap()), [0, 1, 40, 41, 100, 100]);
        assert_eq!(percent_used(0, 0), None);
    }
}
