//! Memory: `/proc/meminfo`.

use lucia_proto::base::limits::MEMORY_BYTES_MAX;

use crate::host::read;
use crate::host::root::Root;

pub(crate) const MEMINFO: &str = "/proc/meminfo";
const ARCSTATS: &str = "/proc/spl/kstat/zfs/arcstats";
/// Maximum size of `/proc/meminfo`, which has about fifty lines.
const MEMINFO_MAX: u64 = 64 * 1024;

/// Memory in bytes. The total is between 1 and 2^50, and the available amount never exceeds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Memory {
    /// Memory that the kernel manages.
    pub(crate) total: u64,
    /// Memory available to programs.
    pub(crate) available: u64,
    /// Swap in use, 0 to 100 and rounded up; 0 without swap.
    pub(crate) swap_percent: Option<u64>,
}

/// Returns `None` if the kernel does not report the total.
pub(crate) fn gather(root: &Root) -> Option<Memory> {
    let memory = parse(&read::text(&root.join(MEMINFO), MEMINFO_MAX)?)?;
    let available = memory.available.saturating_add(reclaimable_zfs_cache(root).unwrap_or(0)).min(memory.total);
    Some(Memory { available, ..memory })
}

/// Returns the bytes that ZFS gives back on demand, which the kernel counts as used.
fn reclaimable_zfs_cache(root: &Root) -> Option<u64> {
    // A container sees its host's cache.
    let stats = read::text(&root.join(ARCSTATS), MEMINFO_MAX).filter(|_| !root.is_container())?;
    let bytes = |name| {
        let mut rows = stats.lines().map(str::split_ascii_whitespace);
        rows.find_map(|mut row| (row.next() == Some(name)).then(|| row.nth(1)))??.parse::<u64>().ok()
    };
    bytes("size")?.checked_sub(bytes("c_min")?)
}

fn parse(meminfo: &str) -> Option<Memory> {
    let bytes = |name: &str| {
        let line = meminfo.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
        let kib = line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?;
        kib.checked_mul(1024)
    };
    let total = bytes("MemTotal").filter(|total| *total > 0)?.min(MEMORY_BYTES_MAX);
    // Kernels before 3.14 do not estimate available memory.
    let free = || ["MemFree", "Buffers", "Cached"].into_iter().filter_map(bytes).fold(0, u64::saturating_add);
    let available = bytes("MemAvailable").unwrap_or_else(free).min(total);
    let swap = bytes("SwapTotal").zip(bytes("SwapFree"));
    let swap_percent = swap.map(|(total, free)| total.saturating_sub(free).saturating_mul(100).div_ceil(total.max(1)));
    Some(Memory { total, available, swap_percent })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zfs_cache_is_available_above_its_minimum() {
        let scratch = crate::host::scratch::Scratch::new();
        let available = || gather(&scratch.root()).unwrap().available;
        scratch.put("proc/meminfo", "MemTotal: 100 kB\nMemAvailable: 1 kB\n");
        for (size, want) in [(5000, 5024), (10, 1024), (u64::MAX, 102_400)] {
            let arcstats = format!("name type data\nc_min 4 1000\nl2_size 4 7\nsize    4    {size}\n");
            scratch.put("proc/spl/kstat/zfs/arcstats", &arcstats);
            assert_eq!(available(), want);
        }
        scratch.put("run/systemd/container", "lxc\n");
        assert_eq!(available(), 1024, "a guest sees its host's cache");
    }

    #[test]
    fn swap_is_a_percentage_or_absent() {
        let swap = |lines: &str| parse(&format!("MemTotal: 1 kB\nSwapCached: 7 kB\n{lines}")).unwrap().swap_percent;
        for (total, free, percent) in [(0, 0, 0), (1000, 1000, 0), (1000, 499, 51), (1000, 0, 100), (1, 2, 0)] {
            assert_eq!(swap(&format!("SwapTotal: {total} kB\nSwapFree: {free} kB\n")), Some(percent));
        }
        assert_eq!(swap("SwapTotal: 1000 kB\n"), None);
    }

    #[test]
    fn memory_is_in_bounds_or_absent() {
        let kib = |total: u64, available: u64| {
            Some(Memory { total: total * 1024, available: available * 1024, swap_percent: None })
        };
        for (text, want) in [
            ("MemTotal:  100 kB\nMemFree: 1 kB\nMemAvailable:  50 kB\n", kib(100, 50)),
            ("MemTotal: 100 kB\nMemFree: 10 kB\nBuffers: 5 kB\nCached: 20 kB\nSwapCached: 9 kB\n", kib(100, 35)),
            ("MemTotal: 100 kB\nMemAvailable: 900 kB\n", kib(100, 100)),
            ("MemTotal: 9999999999999999 kB\n", kib(1 << 40, 0)),
            ("MemTotal: 99999999999999999999 kB\n", None),
            ("MemTotal: 18446744073709551615 kB\n", None),
            ("MemTotal: 0 kB\n", None),
            ("MemTotal: -1 kB\n", None),
            ("MemTotalX: 100 kB\n", None),
            ("", None),
        ] {
            assert_eq!(parse(text), want, "{text:?}");
        }
    }
}
