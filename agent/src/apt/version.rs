//! The order of kernels.

use lucia_proto::base::debian_version::compare;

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
