//! md arrays and ZFS pools, from the kernel's files. Reading those touches no disk.

use lucia_proto::node::health::AreaHealth;

use crate::host::read;
use crate::host::root::Root;

/// Returns the arrays and pools that have lost a disk. Those that a container can see are its host's.
#[must_use]
pub fn degraded_arrays(root: &Root) -> AreaHealth {
    if root.is_container() {
        return AreaHealth::complete([]);
    }
    let (block, pools) = (root.join("sys/block"), root.join("proc/spl/kstat/zfs"));
    let arrays = read::sorted_entry_names(&block, |name| name.starts_with("md")).into_iter().filter_map(|name| {
        let file = |file| block.join(&name).join("md").join(file);
        // Levels without redundancy have no count of missing disks.
        if read::attribute(&file("array_state"))? == "broken" {
            return Some((name, "is broken".to_owned()));
        }
        let missing = read::number::<u32>(&file("degraded")).filter(|missing| *missing > 0)?;
        // During a reshape, the former number follows in brackets.
        let all = read::attribute(&file("raid_disks"))?.split(' ').next()?.to_owned();
        let is_rebuilding = read::attribute(&file("sync_action")).is_some_and(|action| action == "recover");
        let rebuilding = if is_rebuilding { ", and is rebuilding" } else { "" };
        Some((name, format!("lacks {missing} of {all} disks{rebuilding}")))
    });
    let pools = read::sorted_entry_names(&pools, |_| true).into_iter().filter_map(|name| {
        let state = read::attribute(&pools.join(&name).join("state"))?;
        // A pool is in transition while it is imported or exported.
        (!matches!(state.as_str(), "ONLINE" | "TRANSITIONING")).then(|| (name, format!("is {state}")))
    });
    AreaHealth::complete(arrays.chain(pools))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::scratch::Scratch;

    #[test]
    fn only_arrays_that_lost_a_disk_are_named() {
        let scratch = Scratch::new();
        for (name, values) in [
            ("md0", ["clean", "0", "2", "check"]),
            ("md1", ["active", "1", "2", "idle"]),
            ("md2", ["clean", "2", "6 (5)", "recover"]),
            ("md3", ["broken", "", "2", ""]),
            ("md4", ["clean", "", "2", ""]),
        ] {
            for (file, value) in ["array_state", "degraded", "raid_disks", "sync_action"].iter().zip(values) {
                scratch.put(&format!("sys/block/{name}/md/{file}"), &format!("{value}\n"));
            }
        }
        for (file, value) in [("arcstats", "hits 4 1"), ("rpool/state", "ONLINE\n"), ("tank/state", "DEGRADED\n")] {
            scratch.put(&format!("proc/spl/kstat/zfs/{file}"), value);
        }
        let expected = [
            ("md1", "lacks 1 of 2 disks"),
            ("md2", "lacks 2 of 6 disks, and is rebuilding"),
            ("md3", "is broken"),
            ("tank", "is DEGRADED"),
        ];
        assert_eq!(degraded_arrays(&scratch.root()), AreaHealth::complete(expected.map(|(a, b)| (a.into(), b.into()))));
        scratch.put("run/systemd/container", "lxc\n");
        assert_eq!(degraded_arrays(&scratch.root()), AreaHealth::complete([]));
    }
}
