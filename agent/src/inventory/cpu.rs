//! Processors, from `/proc/cpuinfo` with `/sys/devices/system/cpu/present` as a fallback.

use lucia_proto::base::limits::CPUS_MAX;
use lucia_proto::node::inventory::HardwareText;

use crate::host::read;
use crate::host::root::Root;

pub(super) const CPUINFO: &str = "/proc/cpuinfo";
/// Maximum size of `/proc/cpuinfo`: 4096 processors at 4 KiB each.
const CPUINFO_MAX: u64 = 16 * 1024 * 1024;

#[derive(Debug, Default, PartialEq)]
pub(super) struct Cpu {
    pub(super) model: Option<HardwareText>,
    /// Logical processors: at most 4096, or 0 if unknown.
    pub(super) count: u32,
}

pub(super) fn gather(root: &Root) -> Cpu {
    let mut cpu = parse(&read::text(&root.join(CPUINFO), CPUINFO_MAX).unwrap_or_default());
    if cpu.count == 0 {
        let present = read::attribute(&root.join("sys/devices/system/cpu/present"));
        cpu.count = present.and_then(|list| count_cpus_in_list(&list)).unwrap_or(0);
    }
    cpu.count = cpu.count.min(CPUS_MAX);
    cpu
}

fn parse(cpuinfo: &str) -> Cpu {
    let mut cpu = Cpu::default();
    for (name, value) in cpuinfo.lines().filter_map(|line| line.split_once(':')) {
        match name.trim() {
            // On architectures other than x86, a second line with this name holds the model name.
            "processor" if value.trim().parse::<u32>().is_ok() => cpu.count = cpu.count.saturating_add(1),
            "model name" if cpu.model.is_none() => cpu.model = read::sanitize(value),
            _ => {}
        }
    }
    cpu
}

/// Counts the numbers in a list such as `0-3,8`.
fn count_cpus_in_list(list: &str) -> Option<u32> {
    list.split(',').try_fold(0_u32, |count, range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last) = (first.trim().parse::<u32>().ok()?, last.trim().parse::<u32>().ok()?);
        count.checked_add(last.checked_sub(first)?.checked_add(1)?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processor_lists_are_counted() {
        for (list, want) in [
            ("0", Some(1)),
            ("0-3", Some(4)),
            ("0-3,8,10-11", Some(7)),
            ("", None),
            ("3-0", None),
            ("0-4294967295", None),
        ] {
            assert_eq!(count_cpus_in_list(list), want, "{list:?}");
        }
    }

    #[test]
    fn first_nonempty_model_name_is_used() {
        let cpu =
            parse("processor\t: 0\nmodel name\t:\nprocessor\t: 1\nmodel name\t: X  1\nmodel name\t: Y\nprocessor: x\n");
        assert_eq!((cpu.count, cpu.model.unwrap().as_str()), (2, "X 1"));
        assert_eq!(parse(""), Cpu::default());
    }
}
