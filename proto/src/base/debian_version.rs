//! Debian's version order (deb-version(7)).

use std::cmp::Ordering;

/// Compares as `dpkg --compare-versions` does.
#[must_use]
pub fn compare(left: &str, right: &str) -> Ordering {
    split_epoch_upstream_revision(left)
        .into_iter()
        .zip(split_epoch_upstream_revision(right))
        .fold(Ordering::Equal, |order, (left, right)| order.then_with(|| compare_part(left, right)))
}

fn split_epoch_upstream_revision(version: &str) -> [&str; 3] {
    let (epoch, rest) = version.split_once(':').unwrap_or(("", version));
    let (upstream, revision) = rest.rsplit_once('-').unwrap_or((rest, ""));
    [epoch, upstream, revision]
}

fn compare_part(mut left: &str, mut right: &str) -> Ordering {
    let mut order = Ordering::Equal;
    while order.is_eq() && !(left.is_empty() && right.is_empty()) {
        order = take_sort_key(&mut left).cmp(&take_sort_key(&mut right));
    }
    order
}

/// Fields are in the order of comparison; without leading zeros, a longer number is a larger one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SortKey<'a> {
    non_digits: Vec<i32>,
    digit_count: usize,
    digits: &'a str,
}

/// Takes the next non-digits and the number after them, which may be of any length.
fn take_sort_key<'a>(text: &mut &'a str) -> SortKey<'a> {
    let (letters, rest) = text.split_at(text.find(|c: char| c.is_ascii_digit()).unwrap_or(text.len()));
    let (digits, rest) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len()));
    *text = rest;
    let weight = |byte: u8| match byte {
        b'~' => -1,
        _ if byte.is_ascii_alphabetic() => i32::from(byte),
        _ => i32::from(byte) + 256,
    };
    let digits = digits.trim_start_matches('0');
    SortKey { non_digits: letters.bytes().map(weight).chain([0]).collect(), digit_count: digits.len(), digits }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::test_support::soak::{random_below, rounds};

    fn pick<'a>(choices: &[&'a str]) -> &'a str {
        choices[usize::try_from(random_below(choices.len() as u64)).unwrap()]
    }

    fn random_run() -> String {
        let pieces = ["0", "00", "1", "01", "9", "10", "18446744073709551616", ".", "+", "~", "~~", "a", "Z", "rc"];
        (0..random_below(4)).map(|_| pick(&pieces)).collect()
    }

    /// Returns an epoch, an upstream version and a revision.
    fn random_parts() -> [String; 3] {
        [
            pick(&["", "", "", "0:", "1:", "01:", "10:"]).to_owned(),
            format!("{}{}", pick(&["0", "1", "1-1"]), random_run()),
            if random_below(3) == 0 { String::new() } else { format!("-{}{}", pick(&["0", "1", "~"]), random_run()) },
        ]
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "dpkg is the reference")]
    fn random_versions_compare_as_in_dpkg() {
        for _ in 0..rounds(400, 20_000) {
            // Versions that differ in every part would be decided by the first.
            let (left, mut right) = (random_parts(), random_parts());
            for (own, other) in right.iter_mut().zip(&left).filter(|_| random_below(3) > 0) {
                own.clone_from(other);
            }
            let (left, right) = (left.concat(), right.concat());
            let relation = match compare(&left, &right) {
                Ordering::Less => "lt",
                Ordering::Equal => "eq",
                Ordering::Greater => "gt",
            };
            let dpkg = Command::new("dpkg").args(["--compare-versions", &left, relation, &right]).output().unwrap();
            assert!(dpkg.status.success(), "{left} {relation} {right}: {dpkg:?}");
        }
    }
}
