//! First contact: announces the machine to the controller and shows its code on the console.

use std::fmt::Write as _;

use lucia_proto::calls::Endpoint;
use lucia_proto::node::first_contact::Discovered;
use lucia_proto::node::inventory::HardwareInventory;
use lucia_proto::node::report::{Discover, Purpose};
use lucia_proto::pki::key::Fingerprint;

use crate::client::transport::Transport;
use crate::client::{CallError, Client};

/// Sends the key, the inventory and whether this is an installed system. Idempotent.
///
/// # Errors
/// Any [`CallError`]; `admission_closed` while no discovery window is open.
pub async fn announce_machine<T: Transport>(
    client: &mut Client<T>,
    inventory: &HardwareInventory,
    is_installed_system: bool,
) -> Result<Discovered, CallError> {
    let node_id = client.node_id().clone();
    let report =
        Discover { node_id, purpose: Purpose::Discover, inventory: inventory.clone(), running: is_installed_system };
    client.call(Endpoint::Discover, &report, None).await?.parse_json()
}

/// Renders the console box. The code and fingerprint are derived from the key itself, never from the controller's
/// response.
#[must_use]
pub fn render_verification_box(fingerprint: &Fingerprint) -> String {
    let [first, second] = fingerprint.display_rows();
    let lines = [
        format!("Verification code:  {}", fingerprint.verification_code()),
        format!("Fingerprint:        {first}"),
        format!("                    {second}"),
        String::new(),
        "Give this fingerprint to the owner who approves (`luciactl machines`).".to_owned(),
        "If a single digit differs, it is not this machine: reject it.".to_owned(),
    ];
    let width = lines.iter().map(|line| line.chars().count()).max().unwrap_or_default();
    let rule = "-".repeat(width + 2);
    let mut text = format!("+{rule}+\n");
    for line in lines {
        // Writing to a String cannot fail.
        let _ = writeln!(text, "| {line:width$} |");
    }
    text.push_str(&format!("+{rule}+\n"));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn console_box_is_aligned_and_complete() {
        let fingerprint: Fingerprint = format!("{}{}", "ab".repeat(16), "cd".repeat(16)).parse().unwrap();
        let text = render_verification_box(&fingerprint);
        let row = |group: &str| [group; 8].join(" ");
        assert!(text.contains("abab-abab-abab") && text.contains(&format!(" {} ", row("abab"))), "{text}");
        assert!(text.contains(&format!("|                     {} ", row("cdcd"))), "{text}");
        assert!(text.contains("luciactl machines"));
        let widths: std::collections::BTreeSet<_> = text.lines().map(|line| line.chars().count()).collect();
        assert_eq!(widths.len(), 1, "{text}");
    }
}
