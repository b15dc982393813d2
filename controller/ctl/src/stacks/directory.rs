//! Reads a Compose directory on this computer as a revision.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::OpenOptions;
use std::io::Read as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use ignore::WalkBuilder;
use lucia_proto::base::limits::{STACK_BYTES_MAX, STACK_FILES_MAX};
use lucia_proto::base::text::escape;
use lucia_proto::stacks::files::{BadStackFiles, COMPOSE_FILES, StackFile, StackFiles};
use lucia_proto::stacks::names::{BadStackPath, StackPath};

use crate::files::display_path;
use crate::problem::{FAILED, NOT_FOUND, problems};

const IGNORE_FILE: &str = ".luciaignore";

problems! {
    /// Why a directory is not a revision.
    pub(crate) enum StackDirectoryError {
        Unreadable(path: PathBuf, why: String) = "stack_invalid", FAILED, ["cannot read {}: {}", display_path(path), escape(why)],
            ["if the stack does not need it, add it to {IGNORE_FILE}"];
        EnvFile(path: PathBuf, why: String) = "not_found", NOT_FOUND, ["cannot read {}: {why}", display_path(path)],
            ["give --env-file a path from the current directory"];
        LimitAt(path: PathBuf, why: BadStackFiles) = "stack_invalid", FAILED, ["at {}: {why}", display_path(path)],
            ["List what to leave out in {IGNORE_FILE}, as in a .gitignore."];
        NoComposeFile(path: PathBuf) = "not_found", NOT_FOUND, ["{} is not a directory with a compose.yaml", display_path(path)],
            ["give the directory in which you would run docker compose up"];
        NotAFile(path: PathBuf) = "stack_invalid", FAILED, ["{} is a link or a special file", display_path(path)],
            ["replace it with a copy, or add it to {IGNORE_FILE}"];
        Name(path: PathBuf, why: BadStackPath) = "stack_invalid", FAILED, ["cannot deploy {}: expected {why}", display_path(path)],
            ["rename it, or add it to {IGNORE_FILE}"];
        Limit(why: BadStackFiles) = "stack_invalid", FAILED, ["{why}"], ["List what to leave out in {IGNORE_FILE}, as in a .gitignore."];
    }
}

/// Fails early for a wrong directory, which may be large. A `.env` can name another file, in `COMPOSE_FILE`.
pub(crate) fn require_project(directory: &Path) -> Result<(), StackDirectoryError> {
    let has_project = COMPOSE_FILES.iter().chain([&".env"]).any(|name| directory.join(name).exists());
    if has_project { Ok(()) } else { Err(StackDirectoryError::NoComposeFile(directory.to_owned())) }
}

/// Reads `directory`. `env_file` takes the place of its `.env`. Everything at or below one of `secrets` is secret.
pub(crate) fn read_revision(
    directory: &Path,
    env_file: Option<&Path>,
    secrets: &BTreeSet<StackPath>,
) -> Result<StackFiles, StackDirectoryError> {
    let mut sources = list_files(directory)?;
    if let Some(file) = env_file {
        let source =
            file.canonicalize().map_err(|error| StackDirectoryError::EnvFile(file.to_owned(), error.to_string()))?;
        // Inside the directory, it would otherwise also be deployed as a readable file.
        sources.retain(|_, other| other.canonicalize().ok().as_ref() != Some(&source));
        sources.insert(parse_path(Path::new(".env"), file)?, source);
    }
    let (mut files, mut room) = (Vec::new(), STACK_BYTES_MAX);
    for (path, source) in sources {
        let mut file = read_file(&path, &source, room)?;
        room =
            room.checked_sub(file.bytes.len()).ok_or(StackDirectoryError::LimitAt(source, BadStackFiles::TooLarge))?;
        file.is_secret |= secrets.iter().any(|secret| is_at_or_below(&path, secret));
        files.push((path, file));
    }
    Some(StackFiles::new(files).map_err(StackDirectoryError::Limit)?)
        .filter(StackFiles::has_compose_file)
        .ok_or_else(|| StackDirectoryError::NoComposeFile(directory.to_owned()))
}

pub(crate) fn is_at_or_below(path: &StackPath, top: &StackPath) -> bool {
    path == top || path.parents().any(|parent| parent == top.as_str())
}

fn unreadable(path: &Path, error: &dyn std::fmt::Display) -> StackDirectoryError {
    StackDirectoryError::Unreadable(path.to_owned(), error.to_string())
}

fn parse_path(relative: &Path, source: &Path) -> Result<StackPath, StackDirectoryError> {
    relative.to_str().unwrap_or_default().parse().map_err(|why| StackDirectoryError::Name(source.to_owned(), why))
}

fn list_files(directory: &Path) -> Result<BTreeMap<StackPath, PathBuf>, StackDirectoryError> {
    let mut walk = WalkBuilder::new(directory);
    // A .gitignore usually names .env, which a stack needs.
    walk.standard_filters(false).add_custom_ignore_filename(IGNORE_FILE);
    walk.filter_entry(|entry| entry.file_name() != ".git" && entry.file_name() != IGNORE_FILE);
    let mut files = BTreeMap::new();
    for entry in walk.build() {
        let entry = entry.map_err(|error| unreadable(directory, &error))?;
        let path = entry.path();
        // A pattern that cannot be read must not deploy what it was meant to leave out.
        if let Some(error) = entry.error() {
            return Err(unreadable(&path.join(IGNORE_FILE), error));
        }
        match entry.file_type() {
            _ if entry.depth() == 0 => continue,
            Some(kind) if kind.is_dir() => continue,
            Some(kind) if kind.is_file() => {}
            _ => return Err(StackDirectoryError::NotAFile(path.to_owned())),
        }
        files.insert(parse_path(path.strip_prefix(directory).unwrap_or(path), path)?, path.to_owned());
        if files.len() > STACK_FILES_MAX {
            return Err(StackDirectoryError::LimitAt(path.to_owned(), BadStackFiles::TooMany));
        }
    }
    Ok(files)
}

/// Reads at most one byte more than `room`.
fn read_file(path: &StackPath, source: &Path, room: usize) -> Result<StackFile, StackDirectoryError> {
    let failed = |error| unreadable(source, &error);
    let flags = nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK;
    let file = OpenOptions::new().read(true).custom_flags(flags).open(source).map_err(failed)?;
    let (metadata, mut bytes) = (file.metadata().map_err(failed)?, Vec::new());
    if !metadata.is_file() {
        return Err(StackDirectoryError::NotAFile(source.to_owned()));
    }
    file.take(room as u64 + 1).read_to_end(&mut bytes).map_err(failed)?;
    Ok(StackFile::new(path, bytes, metadata.permissions().mode() & 0o100 != 0))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_revision_has_only_plain_files_that_are_not_ignored() {
        let top = &std::env::temp_dir().join(format!("luciactl-stack-{}", std::process::id()));
        for path in ["compose.yaml", ".env", "production", "data/db", ".git/config", "conf/a", "conf-b"] {
            fs::create_dir_all(top.join(path).parent().unwrap()).unwrap();
            fs::write(top.join(path), path).unwrap();
        }
        fs::write(top.join(IGNORE_FILE), "/data\n").unwrap();
        fs::write(top.join(".gitignore"), ".env\n").unwrap();
        symlink("/etc/passwd", top.join("data/link")).unwrap();
        let read = |env_file: Option<&Path>| read_revision(top, env_file, &["conf".parse().unwrap()].into());
        let listing = |files: &StackFiles| {
            let name =
                |(path, file): (&StackPath, &StackFile)| format!("{path}{}", if file.is_secret { "!" } else { "" });
            files.iter().map(name).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(listing(&read(None).unwrap()), ".env! .gitignore compose.yaml conf-b conf/a! production");
        let replaced = read(Some(&top.join("production"))).unwrap();
        assert_eq!(listing(&replaced), ".env! .gitignore compose.yaml conf-b conf/a!");
        assert_eq!(*replaced[".env"].bytes, b"production");

        for target in ["/etc/passwd", "/etc", "compose.yaml"] {
            symlink(target, top.join("link")).unwrap();
            assert!(matches!(read(None), Err(StackDirectoryError::NotAFile(_))), "{target}");
            fs::remove_file(top.join("link")).unwrap();
        }
        assert!(matches!(read(Some(Path::new("/dev/zero"))), Err(StackDirectoryError::NotAFile(_))));
        fs::write(top.join(IGNORE_FILE), "/data\n*.yaml\n").unwrap();
        assert!(matches!(read(None), Err(StackDirectoryError::NoComposeFile(_))));
        fs::write(top.join("large"), vec![0; STACK_BYTES_MAX]).unwrap();
        assert!(matches!(read(None), Err(StackDirectoryError::LimitAt(_, BadStackFiles::TooLarge))));
        fs::remove_dir_all(top).unwrap();
    }
}
