//! The likely cause of two instances sharing one identity, based on what they reported.

use lucia_proto::files::journal::Instance;

/// Returns the likely cause, if there is one. An instance with no record of earlier starts either lost that record or
/// is a second machine. Two instances with the same address and boot are unlikely to be two machines.
#[must_use]
pub fn likely_clone_cause(instances: &[Instance]) -> Option<String> {
    let (first, others) = instances.split_first()?;
    if let Some(lost) = others.iter().find(|instance| instance.memory_lost) {
        let start = lost.start_id.as_ref().map(ToString::to_string).unwrap_or_default();
        let likelier = if lost.address == first.address {
            ". Both instances have the same address, so the first explanation is more likely"
        } else {
            ""
        };
        return Some(format!(
            "instance {start} has no record of earlier starts: either its machine lost \
             /var/lib/lucia/agent/starts.json and then rebooted, or a second machine has the key without that \
             file{likelier}"
        ));
    }
    let is_same = |other: &Instance| other.address == first.address;
    if others.is_empty() || first.boot_id.is_none() || !others.iter().all(is_same) {
        return None;
    }
    let last = instances.iter().max_by_key(|instance| instance.last_seen_at.unwrap_or(instance.first_seen_at))?;
    let start = last
        .start_id
        .as_ref()
        .map_or_else(|| "the one without a start id".to_owned(), |start| format!("instance {start}"));
    let cause = if others.iter().all(|other| other.boot_id == first.boot_id) {
        " and the same boot id, so this is most likely one machine whose state was restored from a backup"
    } else {
        ", so this is either one machine whose disk was restored from a snapshot, or copies behind one router"
    };
    Some(format!(
        "all instances have the address {}{cause}. The last one seen was {start}, at {}",
        last.address,
        last.last_seen_at.unwrap_or(last.first_seen_at)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(start: &str, address: &str, boot: &str, last: u8) -> Instance {
        let text = format!(
            r#"{{"startId":"{}","bootId":"0f0f0f0f-0000-4000-8000-00000000000{boot}","address":"{address}",
            "firstSeenAt":"2026-11-29T19:00:00Z","lastSeenAt":"2026-11-29T19:5{last}:00Z"}}"#,
            start.repeat(32)
        );
        lucia_proto::base::json::from_str(&text, 4096, 8).unwrap()
    }

    #[test]
    fn instance_without_start_history_is_named() {
        let one = instance("a", "192.0.2.1", "1", 2);
        for (address, likelier) in [("192.0.2.1", true), ("192.0.2.2", false)] {
            let two = instance("b", address, "2", 3);
            assert!(!likely_clone_cause(&[one.clone(), two.clone()]).unwrap_or_default().contains("starts.json"));
            let cause = likely_clone_cause(&[one.clone(), Instance { memory_lost: true, ..two }]).unwrap();
            assert!(cause.contains(&"b".repeat(32)) && cause.contains("starts.json"), "{cause}");
            assert_eq!(cause.contains("more likely"), likelier, "{cause}");
        }
    }

    #[test]
    fn same_address_and_boot_suggest_a_restored_machine() {
        let one = instance("a", "192.0.2.1", "1", 2);
        let cause = likely_clone_cause(&[one.clone(), instance("b", "192.0.2.1", "1", 1)]).unwrap();
        assert!(cause.contains(&"a".repeat(32)) && !cause.contains(&"b".repeat(32)), "{cause}");
        let cause = likely_clone_cause(&[one.clone(), instance("b", "192.0.2.1", "1", 3)]).unwrap();
        assert!(cause.contains(&"b".repeat(32)), "{cause}");
        let cause = likely_clone_cause(&[one.clone(), instance("b", "192.0.2.1", "2", 3)]).unwrap();
        assert!(cause.contains("snapshot") && !cause.contains("boot id"), "{cause}");
        // Another address, or a single instance: no guess.
        for others in [vec![instance("b", "192.0.2.2", "1", 3)], vec![]] {
            assert_eq!(likely_clone_cause(&[vec![one.clone()], others].concat()), None);
        }
    }
}
