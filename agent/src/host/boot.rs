//! The machine's boot id, machine id and hostname.

use std::path::Path;

use lucia_daemon::failure::{Failure, OrFailed as _};
pub use lucia_proto::base::ids::BootId;
use lucia_proto::checked_text;

use super::root::Root;

/// Maximum size of these files, which hold one line each.
const FILE_SIZE_MAX: u64 = 4096;

checked_text! {
    /// Identifies one installation (machine-id(5)).
    MachineId, BadMachineId, "a machine id: 32 lowercase hex digits, not all zero",
    |text| text.len() == 32
        && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
        && text.bytes().any(|b| b != b'0')
}

impl MachineId {
    /// Builds a machine id from random bytes as systemd does: a version 4 UUID without hyphens.
    #[must_use]
    pub fn from_random(bytes: [u8; 16]) -> Self {
        let value = u128::from_be_bytes(bytes);
        let value = (value & !(0xf << 76) & !(0b11 << 62)) | (4 << 76) | (0b10 << 62);
        Self(format!("{value:032x}"))
    }
}

/// Returns the current boot id.
///
/// # Errors
/// If the kernel does not provide one.
pub fn boot_id(root: &Root) -> Result<BootId, Failure> {
    parse_file(&root.boot_id())
}

/// Returns the machine id.
///
/// # Errors
/// If it is missing, empty or `uninitialized`.
pub fn machine_id(root: &Root) -> Result<MachineId, Failure> {
    parse_file(&root.machine_id())
}

/// Returns the first line of `/etc/hostname` that is not a comment, unchanged.
///
/// # Errors
/// If the file cannot be read.
pub fn hostname(root: &Root) -> Result<String, Failure> {
    let text = read_file(&root.hostname())?;
    let line = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'));
    Ok(line.unwrap_or_default().to_owned())
}

fn parse_file<T: std::str::FromStr<Err: std::fmt::Display>>(path: &Path) -> Result<T, Failure> {
    let text = read_file(path)?;
    text.trim().parse().map_err(|expected| {
        let found: String = text.trim().chars().take(64).collect();
        Failure::new(format!("{} contains {found:?}; expected {expected}", path.display()))
    })
}

fn read_file(path: &Path) -> Result<String, Failure> {
    super::read_text(path, FILE_SIZE_MAX).or_failed(format!("cannot read {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_have_one_form() {
        for bad in ["", "uninitialized", "00000000000000000000000000000000", "0f0f"] {
            assert!(bad.parse::<MachineId>().is_err(), "{bad:?}");
        }
        assert_eq!(MachineId::from_random([0xff; 16]).as_str(), "ffffffffffff4fffbfffffffffffffff");
        assert!(MachineId::from_random([0; 16]).as_str().parse::<MachineId>().is_ok());
    }

    #[test]
    fn a_hostname_file_may_hold_comments() {
        let dir = std::env::temp_dir().join(format!("lucia-agent-boot-{}", std::process::id()));
        std::fs::create_dir_all(dir.join("etc")).unwrap();
        let root = Root::at(&dir);
        std::fs::write(root.hostname(), "# set by Lucia\n\n n1 \n").unwrap();
        assert_eq!(hostname(&root).unwrap(), "n1");
        std::fs::write(root.machine_id(), "uninitialized\n").unwrap();
        assert!(machine_id(&root).is_err());
        assert!(boot_id(&root).is_err());
        std::fs::remove_dir_all(dir).unwrap();
    }
}
