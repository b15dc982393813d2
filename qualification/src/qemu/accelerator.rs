//! Whether guests run with KVM or under emulation.

use std::time::Duration;
use std::{fmt, fs};

use serde::{Deserialize, Serialize};

use super::fixture::Fixture;
use crate::program::Program;
use crate::terminal::Terminal;

const TEST_BOOT_LIMIT: Duration = Duration::from_secs(30);
/// How many times longer things may take under emulation.
const EMULATION_FACTOR: u32 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Accelerator {
    Kvm,
    Tcg,
}

impl Accelerator {
    /// `/dev/kvm` can open on a host where a kernel never reaches init, so this boots one.
    pub(super) fn detect(fixture: &Fixture) -> Self {
        let processors = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let can_virtualize = processors.split_whitespace().any(|flag| matches!(flag, "vmx" | "svm"));
        let reaches_init = || {
            let mut qemu = Program::Qemu.command_ending_with_caller();
            qemu.current_dir(fixture.path()).args(Self::Kvm.arguments());
            qemu.args("-m 1G -nodefaults -display none -serial stdio -append console=ttyS0".split(' '));
            qemu.args(["-kernel", "live/vmlinuz", "-initrd", "live/initrd.img"]);
            Terminal::spawn(qemu, "a test boot")?.with_timeout(TEST_BOOT_LIMIT).read_until("Run /init as init process")
        };
        if can_virtualize && reaches_init().is_ok() { Self::Kvm } else { Self::Tcg }
    }

    pub(super) const fn arguments(self) -> [&'static str; 4] {
        match self {
            Self::Kvm => ["-accel", "kvm", "-cpu", "host"],
            // Emulating a newer processor is slower.
            Self::Tcg => ["-accel", "tcg", "-cpu", "qemu64"],
        }
    }

    /// Returns how long something may take that takes up to this many seconds with KVM.
    pub(super) fn scale(self, seconds: u64) -> Duration {
        Duration::from_secs(seconds) * if self == Self::Kvm { 1 } else { EMULATION_FACTOR }
    }
}

impl fmt::Display for Accelerator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kvm => "KVM",
            Self::Tcg => "emulation",
        })
    }
}
