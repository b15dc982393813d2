//! Finds a NoCloud volume and reads its `user-data`. It is never mounted, so the kernel parses no file system from outside.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use lucia_daemon::failure::{Failure, OrFailed as _};

use crate::host::{Host, SecretBytes, capture};

/// Not device-mapper or loop devices, where a hypervisor has the volumes of its guests.
const DISK_PREFIXES: [&str; 6] = ["sr", "vd", "sd", "xvd", "nvme", "mmcblk"];
const DISKS_MAX: usize = 256;

/// Returns the first volume with the label `cidata`, and its `user-data`.
pub(crate) fn read_user_data(host: &Host) -> Result<Option<(PathBuf, SecretBytes)>, Failure> {
    if host.path("run/udev/control").exists() {
        // The driver of a CD-ROM may still be loading. If that takes too long, use the disks that are there.
        let _ = capture("udevadm", ["settle", "--timeout=10"]);
    }
    let entries = std::fs::read_dir(host.path("dev")).or_failed("cannot list /dev")?.flatten();
    let is_disk =
        |name: &OsStr| DISK_PREFIXES.iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()));
    let mut disks: Vec<_> = entries.filter(|entry| is_disk(&entry.file_name())).map(|entry| entry.path()).collect();
    disks.sort();
    for disk in disks.into_iter().take(DISKS_MAX) {
        if let Some(file_system) = probe(&disk) {
            let bytes =
                read_file(&disk, &file_system).or_failed(format!("cannot read user-data on {}", disk.display()))?;
            return Ok(Some((disk, bytes)));
        }
    }
    Ok(None)
}

/// Returns the type of the file system if its label is `cidata`.
fn probe(disk: &Path) -> Option<String> {
    // blkid waits for the medium of an empty drive and complains about it.
    std::fs::File::open(disk).ok()?;
    let output = capture("blkid", ["--probe", "--output", "export", disk.to_str()?]).ok()?;
    let output = String::from_utf8_lossy(&output);
    output.lines().find(|line| line.eq_ignore_ascii_case("LABEL=cidata"))?;
    output.lines().find_map(|line| line.strip_prefix("TYPE=")).map(str::to_owned)
}

fn read_file(disk: &Path, file_system: &str) -> Result<SecretBytes, Failure> {
    let disk = &*disk.to_string_lossy();
    match file_system {
        "vfat" => capture("mtype", ["-i", disk, "::user-data"]),
        // The name needs Rock Ridge or Joliet. isoinfo prints nothing for a file that it does not find.
        "iso9660" => ["-R", "-J"]
            .into_iter()
            .filter_map(|names| capture("isoinfo", [names, "-x", "/user-data", "-i", disk]).ok())
            .find(|bytes| !bytes.is_empty())
            .ok_or_else(|| {
                Failure::new("it is missing or empty, or the volume has neither Rock Ridge nor Joliet names")
            }),
        _ => Err(Failure::new("the volume is neither ISO 9660 nor FAT")),
    }
}
