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

/// Returns the newest installed kernel of the running flavor, if it is newer. A reboot would not switch flavors.
pub fn newer_installed_kernel<'a>(running: &str, installed: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let KernelRelease { version, flavor } = split_kernel_release(running);
    let same_flavor = installed.filter(|release| split_kernel_release(release).flavor == flavor);
    same_flavor
        .max_by(|left, right| compare(&split_kernel_release(left).version, &split_kernel_release(right).version))
        .filter(|newest| compare(&split_kernel_release(newest).version, &version).is_gt())
}

struct KernelRelease {
    version: String,
    flavor: String,
}

/// Splits `6.1.0-18-cloud-amd64` into `6.1.0-18` and `cloud-amd64`. Raspberry Pi OS numbers its builds as in
/// `6.1.0-rpi7-rpi-v8`.
fn split_kernel_release(release: &str) -> KernelRelease {
    let release = release.replace("-rc", "~rc");
    let (version, flavor): (Vec<_>, Vec<_>) =
        release.split('-').partition(|part| part.trim_start_matches("rpi").starts_with(|c: char| c.is_ascii_digit()));
    KernelRelease { version: version.join("-"), flavor: flavor.join("-") }
}
