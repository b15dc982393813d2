//! Boot mode and firmware identification, from `/sys/firmware/efi` and `/sys/class/dmi/id`.
//!
//! Virtual machines and containers often have no DMI, in which case all of these fields are absent.

use lucia_proto::base::bounded::Text;
use lucia_proto::node::inventory::{BootMode, HardwareText};

use crate::host::read;
use crate::host::root::Root;

/// The variable that says whether Secure Boot is enabled (UEFI specification, section 3.3).
const SECURE_BOOT: &str = "sys/firmware/efi/efivars/SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c";

/// Dummy values that vendors leave in unfilled fields, in lower case.
const PLACEHOLDERS: &[&str] = &[
    "0123456789",
    "123456789",
    "1234567890",
    "chassis serial number",
    "default string",
    "empty",
    "invalid",
    "n/a",
    "na",
    "no asset information",
    "none",
    "not applicable",
    "not available",
    "not specified",
    "null",
    "o.e.m.",
    "oem",
    "system manufacturer",
    "system product name",
    "system serial number",
    "to be filled by o.e.m",
    "to be filled by o.e.m.",
    "type1productconfigid",
    "undefined",
    "unknown",
];

pub(super) fn boot_mode(root: &Root) -> BootMode {
    if root.join("sys/firmware/efi").is_dir() { BootMode::Uefi } else { BootMode::Bios }
}

/// Reads a DMI field for the machine, falling back to the board's for a custom-built one.
pub(super) fn read_dmi(root: &Root, system_field: &str, fallback_field: &str) -> Option<HardwareText> {
    [system_field, fallback_field]
        .iter()
        .find_map(|name| filter_vendor_placeholder(&read::attribute(&root.join("sys/class/dmi/id").join(name))?))
}

pub(super) fn hardware_uuid(root: &Root) -> Option<Text<1, 64>> {
    parse_uuid(&read::attribute(&root.join("sys/class/dmi/id/product_uuid"))?)
}

/// Four bytes of attributes, then 0 or 1.
pub(super) fn is_secure_boot_enabled(root: &Root) -> Option<bool> {
    match read::bytes(&root.join(SECURE_BOOT), 64)?.as_slice() {
        [_, _, _, _, 0] => Some(false),
        [_, _, _, _, 1] => Some(true),
        _ => None,
    }
}

fn filter_vendor_placeholder(text: &str) -> Option<HardwareText> {
    let clean = read::sanitize(text)?;
    let plain = clean.as_str().to_ascii_lowercase();
    let filler = plain.chars().all(|c| matches!(c, '0' | '.' | '-' | '_' | ' '))
        || plain.chars().all(|c| matches!(c, 'x' | ' '))
        || plain.chars().all(|c| matches!(c, 'f' | ' '));
    (!filler && !PLACEHOLDERS.contains(&plain.as_str())).then_some(clean)
}

/// Returns the UUID in lower case, unless it is all zeros or all ones.
fn parse_uuid(text: &str) -> Option<Text<1, 64>> {
    let text = text.to_ascii_lowercase();
    let form = text.len() == 36
        && text.bytes().enumerate().all(|(at, b)| match at {
            8 | 13 | 18 | 23 => b == b'-',
            _ => matches!(b, b'0'..=b'9' | b'a'..=b'f'),
        });
    let same = |digit: char| text.chars().all(|c| c == '-' || c == digit);
    if form && !same('0') && !same('f') { text.parse().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::scratch::Scratch;

    #[test]
    fn placeholder_values_are_absent() {
        for (text, is_real) in [
            ("PowerEdge R650", true),
            ("To Be Filled By O.E.M.", false),
            ("Default string", false),
            ("0000 0000", false),
            ("..........", false),
            ("\u{1b}\u{7}", false),
            ("FFFF", false),
            ("7XK9F3", true),
        ] {
            assert_eq!(filter_vendor_placeholder(text).is_some(), is_real, "{text:?}");
        }
        assert_eq!(
            parse_uuid("4C4C4544-0058-4B10-8039-B7C04F46F333").unwrap().as_str(),
            "4c4c4544-0058-4b10-8039-b7c04f46f333"
        );
        for bad in
            ["00000000-0000-0000-0000-000000000000", "FFFFFFFF-FFFF-FFFF-FFFF-FFFFFFFFFFFF", "x", "", "Not Settable"]
        {
            assert_eq!(parse_uuid(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn secure_boot_is_reported_or_unknown() {
        for (bytes, want) in [
            (Some(&[6, 0, 0, 0, 1][..]), Some(true)),
            (Some(&[6, 0, 0, 0, 0]), Some(false)),
            (Some(&[6, 0, 0, 0, 2]), None),
            (Some(&[6, 0, 0, 0]), None),
            (Some(&[6, 0, 0, 0, 1, 1]), None),
            (None, None),
        ] {
            let scratch = Scratch::new();
            scratch.put("sys/firmware/efi/fw_platform_size", "64\n");
            if let Some(bytes) = bytes {
                scratch.put(SECURE_BOOT, "");
                std::fs::write(scratch.root().join(SECURE_BOOT), bytes).unwrap();
            }
            assert_eq!(
                (boot_mode(&scratch.root()), is_secure_boot_enabled(&scratch.root())),
                (BootMode::Uefi, want),
                "{bytes:?}"
            );
        }
        let bios = Scratch::new().root();
        assert_eq!(
            (boot_mode(&bios), is_secure_boot_enabled(&bios), read_dmi(&bios, "sys_vendor", "board_vendor")),
            (BootMode::Bios, None, None)
        );
    }
}
