//! The directory of backups: what its files are called, and which of them stay.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{DirRules, FileName, Owner, PrivateDir};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::time::UnixTime;

use crate::files::known_file_name;

/// The last backup of each of this many days stays. Days without one do not count, so an outage deletes nothing.
const DAYS: usize = 30;
/// Every backup this young stays, because the backup after a mistake must not replace those from before it.
const RECENT: Duration = Duration::from_secs(48 * 3600);
const ENTRIES_MAX: usize = 65_536;
const SUFFIX: &str = "Z.tar.age";

/// How long a backup stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// Until later backups supersede it.
    Rotated,
    /// Until a person deletes it.
    Manual,
}

/// Returns the name of a backup, such as `lucia-1a2b3c4d-2026-12-30T070000Z.tar.age`. The hash protects another fleet's backups.
fn file_name(fleet: Digest, at: UnixTime, retention: Retention) -> String {
    let mark = if retention == Retention::Manual { "-manual" } else { "" };
    format!("{}{}{mark}.tar.age", name_prefix(fleet), at.to_string().replace(':', ""))
}

fn name_prefix(fleet: Digest) -> String {
    format!("lucia-{:.8}-", fleet.to_string())
}

/// Returns whether `dir` can be read and holds a backup of this fleet.
#[must_use]
pub fn has_backup(dir: &Path, fleet: Digest) -> bool {
    let Ok(entries) = dir.read_dir() else { return false };
    let prefix = name_prefix(fleet);
    entries.take(ENTRIES_MAX).flatten().any(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))
}

/// Returns the backups that one made `at` makes unnecessary. Later ones stay: the clock may have been set back.
///
/// Until `spared_until`, only its age supersedes a backup.
fn superseded(names: &[FileName], fleet: Digest, at: UnixTime, spared_until: Option<UnixTime>) -> Vec<&FileName> {
    let name_at = |at| file_name(fleet, at, Retention::Rotated);
    let (prefix, newest, first_recent) = (name_prefix(fleet), name_at(at), name_at(at.minus(RECENT)));
    let last_spared = spared_until.map(name_at).unwrap_or_default();
    let is_rotated = |name: &str| name.starts_with(&prefix) && name.ends_with(SUFFIX) && name.len() == newest.len();
    let mut rotated: Vec<_> =
        names.iter().filter(|name| is_rotated(name.as_str()) && name.as_str() <= newest.as_str()).collect();
    rotated.sort_by(|one, other| other.cmp(one));
    let (mut days, mut superseded) = (BTreeSet::new(), Vec::new());
    for name in rotated {
        let Some((day, _)) = name.as_str().split_once('T') else { continue };
        let is_needed =
            days.insert(day) || name.as_str() >= first_recent.as_str() || name.as_str() <= last_spared.as_str();
        if !is_needed || days.len() > DAYS {
            superseded.push(name);
        }
    }
    superseded
}

/// Has `write` fill a new backup. Once that is on the disk, deletes those that it supersedes. Returns its path.
///
/// A backup made until `spared_until` stays even beside a later one of its day.
///
/// # Errors
/// The directory is missing or full, or `write` fails. No earlier backup is deleted then.
pub fn store(
    dir: &Path,
    fleet: Digest,
    at: UnixTime,
    retention: Retention,
    spared_until: Option<UnixTime>,
    write: impl FnOnce(&File) -> Result<(), Failure>,
) -> Result<PathBuf, Failure> {
    let unusable = || format!("cannot use the directory {}; check that its drive is mounted", dir.display());
    // It may be a share, whose owner and mode are not ours to choose.
    let rules = DirRules { mode: 0o7777, owner: Owner::Uid(dir.metadata().or_failed(unusable())?.uid()), group: None };
    let opened = PrivateDir::open(&dir.canonicalize()?, rules).or_failed(unusable())?;
    // The unfinished file of an interrupted backup may be large.
    opened.remove_pending_files(ENTRIES_MAX)?;
    let (name, mut failure) = (known_file_name(&file_name(fleet, at, retention)), None);
    let written = opened.replace_streaming(&name, 0o600, |file| {
        failure = write(file).err();
        failure.as_ref().map_or(Ok(()), |_| Err(io::ErrorKind::Other.into()))
    });
    failure.map_or_else(|| Ok(written?), Err)?;
    let mut names = opened.list(ENTRIES_MAX)?.names;
    names.retain(|name| !opened.entry_path(name).is_dir());
    for old in superseded(&names, fleet, at, spared_until) {
        opened.remove_if_exists(old).or_failed("the new one is complete, but an old one cannot be deleted")?;
    }
    Ok(dir.join(name.as_str()))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use lucia_durable::crash_point::crash_at;

    use super::*;
    use crate::fixture::Scratch;

    const DAY: u64 = 86_400;

    fn time(seconds: u64) -> UnixTime {
        UnixTime::from_secs(20_000 * DAY + seconds)
    }

    fn name(fleet: u8, seconds: u64) -> FileName {
        known_file_name(&file_name(Digest::of(&[fleet]), time(seconds), Retention::Rotated))
    }

    #[test]
    fn last_backup_of_thirty_days_stays() {
        // Every third day has two backups.
        let mut names: Vec<_> = (0..40).flat_map(|day| [1, 2].map(|second| name(1, 3 * day * DAY + second))).collect();
        let others = [name(2, 0), name(1, 900 * DAY), known_file_name("notes.txt")];
        names.extend(others.clone());
        let deleted = superseded(&names, Digest::of(&[1]), time(3 * 39 * DAY + 2), None);
        let remaining: Vec<_> = names.iter().filter(|name| !deleted.contains(name)).cloned().collect();
        let last_day = [1, 2].map(|second| name(1, 3 * 39 * DAY + second));
        let expected = (10..39).map(|day| name(1, 3 * day * DAY + 2)).chain(last_day).chain(others);
        assert_eq!(remaining, Vec::from_iter(expected));
    }

    #[test]
    fn recent_and_manual_backups_stay() {
        let scratch = Scratch::new();
        let back_up = |seconds, retention| {
            store(scratch.path(), Digest::ZERO, time(seconds), retention, None, |_| Ok(())).unwrap()
        };
        let manual = back_up(1, Retention::Manual);
        let first_day = [2, 3, 4].map(|second| back_up(second, Retention::Rotated));
        for (seconds, expected) in
            [(2 * DAY + 2, [true, true, true]), (2 * DAY + 3, [false, true, true]), (3 * DAY, [false, false, true])]
        {
            back_up(seconds, Retention::Rotated);
            assert_eq!(first_day.each_ref().map(|path| path.exists()), expected, "{seconds}");
        }
        for day in 4..40 {
            back_up(day * DAY, Retention::Rotated);
        }
        assert!(manual.exists() && !first_day[2].exists());
    }

    #[test]
    fn only_this_fleets_backups_are_found() {
        let scratch = Scratch::new();
        store(scratch.path(), Digest::ZERO, time(1), Retention::Rotated, None, |_| Ok(())).unwrap();
        assert_eq!([Digest::ZERO, Digest::of(b"other")].map(|fleet| has_backup(scratch.path(), fleet)), [true, false]);
    }

    #[test]
    fn crash_or_failure_leaves_one_complete_backup() {
        for nth in 0.. {
            let scratch = Scratch::new();
            let back_up = |second, result: Result<(), Failure>| {
                store(scratch.path(), Digest::ZERO, time(second), Retention::Rotated, None, |mut file| {
                    file.write_all(b"whole")?;
                    result
                })
            };
            let backups = || {
                let paths = std::fs::read_dir(scratch.path()).unwrap().map(|entry| entry.unwrap().path());
                Vec::from_iter(paths.filter(|path| path.to_string_lossy().ends_with(SUFFIX)))
            };
            let first = back_up(1, Ok(())).unwrap();
            back_up(2, Err(Failure::new("full"))).unwrap_err();
            assert_eq!(backups(), [first]);
            back_up(3, Ok(())).unwrap();
            let plan = crash_at(scratch.path(), nth);
            // It supersedes the first, which is not the last of its day.
            let _ = back_up(3 * DAY, Ok(()));
            let has_crashed = plan.crashed().is_some();
            drop(plan);
            assert!(!backups().is_empty() && backups().iter().all(|path| std::fs::read(path).unwrap() == b"whole"));
            back_up(3 * DAY, Ok(())).unwrap();
            assert_eq!(std::fs::read_dir(scratch.path()).unwrap().count(), 2, "{nth}");
            if !has_crashed {
                break;
            }
        }
    }
}
