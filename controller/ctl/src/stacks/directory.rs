//! Reads a Compose directory on this computer as a revision.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, OpenOptions};
use std::io::Read as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use lucia_daemon::ignore_rules::{IGNORE_FILE, IgnoreRules};
use lucia_proto::base::limits::{STACK_BYTES_MAX, STACK_DIRECTORIES_MAX, STACK_FILES_MAX};
use lucia_proto::base::text::escape;
use lucia_proto::stacks::files::{BadStackFiles, COMPOSE_FILES, DIRECTORY_MODE_BITS, StackFile, StackFiles};
use lucia_proto::stacks::names::{BadStackPath, StackPath};

use crate::files::display_path;
use crate::problem::{FAILED, NOT_FOUND, problems};

/// Bytes of all rules together.
const IGNORE_BYTES_MAX: usize = 256 * 1024;

problems! {
    /// Why a directory is not a revision.
    pub(crate) enum StackDirectoryError {
        Unreadable(path: PathBuf, why: String) = "stack_invalid", FAILED, ["cannot read {}: {}", display_path(path), escape(why)],
            ["if the stack does not need it, add it to {IGNORE_FILE}"];
        Rules(path: PathBuf, why: String) = "stack_invalid", FAILED, ["cannot use {}: {}", display_path(path), escape(why)],
            ["write it like a .gitignore, in UTF-8"];
        EnvFile(path: PathBuf, why: String) = "not_found", NOT_FOUND, ["cannot read {}: {why}", display_path(path)],
            ["give --env-file a path from the current directory"];
        LimitAt(path: PathBuf, why: BadStackFiles) = "stack_invalid", FAILED, ["at {}: {why}", display_path(path)],
            ["List what to leave out in {IGNORE_FILE}, as in a .gitignore."];
        NoComposeFile(path: PathBuf) = "not_found", NOT_FOUND, ["{} is not a directory with a compose.yaml", display_path(path)],
            ["give the directory in which you would run docker compose up"];
        NotAFile(path: PathBuf) = "stack_invalid", FAILED, ["{} is a special file", display_path(path)], ["add it to {IGNORE_FILE}"];
        Link(path: PathBuf) = "stack_invalid", FAILED, ["{} is a link that leads out of the stack, or in a circle", display_path(path)],
            ["replace it with a copy, or add it to {IGNORE_FILE}"];
        Name(path: PathBuf, why: BadStackPath) = "stack_invalid", FAILED, ["cannot deploy {}: expected {why}", display_path(path)],
            ["rename it, or add it to {IGNORE_FILE}"];
        Limit(why: BadStackFiles) = "stack_invalid", FAILED, ["{why}"], ["List what to leave out in {IGNORE_FILE}, as in a .gitignore."];
    }
}

/// An `.env` can name another file, in `COMPOSE_FILE`.
fn may_have_project(has_file: impl Fn(&str) -> bool) -> bool {
    COMPOSE_FILES.into_iter().chain([".env"]).any(has_file)
}

/// Fails early for a wrong directory, which may be large.
pub(crate) fn require_project(directory: &Path, env_file: Option<&Path>) -> Result<(), StackDirectoryError> {
    let has_project =
        may_have_project(|name| directory.join(name).exists()) || (env_file.is_some() && directory.is_dir());
    if has_project { Ok(()) } else { Err(StackDirectoryError::NoComposeFile(directory.to_owned())) }
}

/// Reads `directory`. `env_file` takes the place of its `.env`. Everything at or below one of `secrets` is secret.
pub(crate) fn read_revision(
    directory: &Path,
    env_file: Option<&Path>,
    secrets: BTreeSet<StackPath>,
) -> Result<StackFiles, StackDirectoryError> {
    let mut listing =
        Listing { top: directory.canonicalize().map_err(|error| unreadable(directory, &error))?, ..Listing::default() };
    listing.add_directory(directory, Path::new(""), &[])?;
    let Listing { top, files: mut sources, directories, ignore_files, .. } = listing;
    if let Some(file) = env_file {
        let source =
            file.canonicalize().map_err(|error| StackDirectoryError::EnvFile(file.to_owned(), error.to_string()))?;
        sources.insert(parse_path(Path::new(".env"), file)?, source);
    }
    let (mut entries, mut room) = (Vec::new(), STACK_BYTES_MAX);
    for (path, source) in &sources {
        let file = read_file(path, source, room)?;
        let too_large = || StackDirectoryError::LimitAt(source.clone(), BadStackFiles::TooLarge);
        room = room.checked_sub(file.bytes.len()).ok_or_else(too_large)?;
        entries.push((path.clone(), file));
    }
    // A link, or --env-file, gives one file two names.
    let mut mark = |secrets: &BTreeSet<StackPath>| {
        let is_marked = |path| secrets.iter().any(|secret| is_at_or_below(path, secret));
        let marked = entries.iter().filter(|(path, file)| file.is_secret || is_marked(path));
        let marked: BTreeSet<_> = marked.map(|(path, _)| sources.get(path)).collect();
        entries.iter_mut().for_each(|(path, file)| file.is_secret = marked.contains(&sources.get(path)));
        marked
    };
    // The next deploy marks every secret file of this one, and must arrive at the same list.
    let (of_files, mut secrets): (BTreeSet<_>, _) = secrets.into_iter().partition(|path| sources.contains_key(path));
    let (implied, marked) = (mark(&secrets), mark(&of_files));
    let needs_mark = |source| marked.contains(&Some(source)) && !implied.contains(&Some(source));
    secrets.extend(sources.iter().filter(|(_, source)| needs_mark(*source)).map(|(path, _)| path.clone()));
    let files = StackFiles::new(entries).and_then(|files| files.with_directories(directories));
    let mut files = files.map_err(StackDirectoryError::Limit)?;
    (files.options.ignore_files, files.options.secret_paths) = (ignore_files, secrets);
    let is_own_env = |file: &Path| file.canonicalize().ok() == top.join(".env").canonicalize().ok();
    // `.env` alone would stand for the directory's own.
    let name = |file: &Path| {
        if is_own_env(file) {
            ".env".to_owned()
        } else {
            display_path(&Path::new(if file == Path::new(".env") { "." } else { "" }).join(file))
        }
    };
    files.options.env_file = env_file.and_then(|file| lucia_proto::base::bounded::Text::from_str_lossy(&name(file)));
    if may_have_project(|name| files.contains_key(name)) {
        Ok(files)
    } else {
        Err(StackDirectoryError::NoComposeFile(directory.to_owned()))
    }
}

/// Returns the rules that a revision was read with.
pub(crate) fn ignore_rules(files: &StackFiles) -> IgnoreRules {
    IgnoreRules::of_revision(files).unwrap_or_default()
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

#[derive(Default)]
struct Listing {
    top: PathBuf,
    /// Each with its real path.
    files: BTreeMap<StackPath, PathBuf>,
    directories: BTreeMap<StackPath, u32>,
    ignore_files: BTreeMap<StackPath, String>,
    rules: IgnoreRules,
}

impl Listing {
    /// `above` are the real paths of the directories through which this one was reached.
    fn add_directory(
        &mut self,
        directory: &Path,
        relative: &Path,
        above: &[PathBuf],
    ) -> Result<(), StackDirectoryError> {
        let failed = |error| unreadable(directory, &error);
        let above = [above, &[directory.canonicalize().map_err(failed)?]].concat();
        self.add_rules(&directory.join(IGNORE_FILE), &relative.join(IGNORE_FILE))?;
        for entry in fs::read_dir(directory).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            let (source, relative) = (directory.join(&name), relative.join(&name));
            if name == ".git"
                || name == IGNORE_FILE
                || self.rules.is_ignored(&relative.to_string_lossy(), source.is_dir())
            {
                continue;
            }
            let (path, failed) = (parse_path(&relative, &source)?, |error| unreadable(&source, &error));
            let (real, metadata) = (source.canonicalize().map_err(failed)?, source.metadata().map_err(failed)?);
            // A checkout could otherwise have any file of this computer deployed. People do link their variables.
            let name = name.to_string_lossy();
            let may_be_elsewhere = metadata.is_file() && (name.ends_with(".env") || name.starts_with(".env."));
            if (!real.starts_with(&self.top) && !may_be_elsewhere) || above.contains(&real) {
                return Err(StackDirectoryError::Link(source));
            }
            if self.files.len() > STACK_FILES_MAX || self.directories.len() > STACK_DIRECTORIES_MAX {
                return Err(StackDirectoryError::LimitAt(source, BadStackFiles::TooMany));
            }
            if metadata.is_dir() {
                self.directories.insert(path, metadata.permissions().mode() & DIRECTORY_MODE_BITS);
                self.add_directory(&source, &relative, &above)?;
            } else {
                self.files.insert(path, real);
            }
        }
        Ok(())
    }

    /// Rules that cannot be read must not deploy what they were meant to leave out.
    fn add_rules(&mut self, source: &Path, relative: &Path) -> Result<(), StackDirectoryError> {
        let Ok(real) = source.symlink_metadata().map(|_| source.canonicalize()) else { return Ok(()) };
        let invalid = |why: &dyn std::fmt::Display| StackDirectoryError::Rules(source.to_owned(), why.to_string());
        let (path, room) = (
            parse_path(relative, source)?,
            IGNORE_BYTES_MAX - self.ignore_files.values().map(String::len).sum::<usize>(),
        );
        let file = read_file(&path, &real.map_err(|error| invalid(&error))?, room)?;
        let text = str::from_utf8(&file.bytes).map_err(|_| invalid(&"it is not UTF-8 text; save it as UTF-8"))?;
        if text.len() > room || text.contains('\0') {
            return Err(invalid(&"it is not text, or the rules have more than 256 KiB"));
        }
        self.rules.add(&path, text).map_err(|error| invalid(&error))?;
        self.ignore_files.insert(path, text.to_owned());
        Ok(())
    }
}

/// Reads at most one byte more than `room`.
fn read_file(path: &StackPath, source: &Path, room: usize) -> Result<StackFile, StackDirectoryError> {
    let failed = |error| unreadable(source, &error);
    if !source.is_file() {
        return Err(StackDirectoryError::NotAFile(source.to_owned()));
    }
    let flags = nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK;
    let file = OpenOptions::new().read(true).custom_flags(flags).open(source).map_err(failed)?;
    let (mode, mut bytes) = (file.metadata().map_err(failed)?.permissions().mode(), Vec::new());
    file.take(room as u64 + 1).read_to_end(&mut bytes).map_err(failed)?;
    Ok(StackFile::new(path, bytes, mode))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn revision_has_what_is_inside_and_not_ignored() {
        let outer = &std::env::temp_dir().join(format!("luciactl-stack-{}", std::process::id()));
        let top = &outer.join("shop");
        for path in ["compose.yaml", "production", "data/db", ".git/config", "conf/a", "conf-b", "../shared"] {
            fs::create_dir_all(top.join(path).parent().unwrap()).unwrap();
            fs::write(top.join(path), path).unwrap();
        }
        fs::write(top.join(IGNORE_FILE), "\u{feff}/data\r\n").unwrap();
        fs::write(top.join(".gitignore"), ".env\n").unwrap();
        fs::create_dir(top.join("empty")).unwrap();
        for (link, target) in [("data/link", "/etc/passwd"), (".env", "../shared"), ("linked", "conf")] {
            symlink(target, top.join(link)).unwrap();
        }
        for (path, mode) in [("conf-b", 0o4600), ("empty", 0o1777)] {
            fs::set_permissions(top.join(path), fs::Permissions::from_mode(mode)).unwrap();
        }
        let read = |env_file: Option<&Path>| read_revision(top, env_file, ["conf".parse().unwrap()].into());
        let listing = |files: &StackFiles| {
            let name =
                |(path, file): (&StackPath, &StackFile)| format!("{path}{}", if file.is_secret { "!" } else { "" });
            files.iter().map(name).collect::<Vec<_>>().join(" ")
        };
        let files = read(None).unwrap();
        assert_eq!(listing(&files), ".env! .gitignore compose.yaml conf-b conf/a! linked/a! production");
        assert_eq!(
            (&files[".env"].bytes[..], files["conf-b"].mode, files.directories()["empty"]),
            (&b"../shared"[..], 0o600, 0o1777)
        );
        assert!(ignore_rules(&files).is_ignored("data/gone", false));
        for mark in ["conf", "conf/a", "linked/a"] {
            let first = read_revision(top, None, [mark.parse().unwrap()].into()).unwrap();
            let secret = first.iter().filter(|(_, file)| file.is_secret).map(|(path, _)| path);
            let inherited = secret.chain(&first.options.secret_paths).cloned().collect();
            assert_eq!(read_revision(top, None, inherited).unwrap().options, first.options, "{mark}");
        }
        let replaced = read(Some(&top.join("production"))).unwrap();
        assert!(replaced["production"].is_secret && replaced.options.other_env_file().is_some());
        assert_eq!(replaced[".env"].bytes, "production");
        assert_eq!(read(Some(&top.join(".env"))).unwrap().options.env_file.unwrap().as_str(), ".env");

        for target in ["/etc/passwd", "/etc", "../shared", ".", ".."] {
            symlink(target, top.join("link")).unwrap();
            assert!(matches!(read(None), Err(StackDirectoryError::Link(_))), "{target}");
            fs::remove_file(top.join("link")).unwrap();
        }
        assert!(matches!(read(Some(Path::new("/dev/zero"))), Err(StackDirectoryError::NotAFile(_))));
        for rules in [&b"[z-a]"[..], b"\xff\xfe/\0d\0", b"/\0d\0"] {
            fs::write(top.join(IGNORE_FILE), rules).unwrap();
            assert!(matches!(read(None), Err(StackDirectoryError::Rules(..))));
        }
        fs::write(top.join(IGNORE_FILE), "/data\n*.yaml\n.env\n").unwrap();
        assert!(matches!(read(None), Err(StackDirectoryError::NoComposeFile(_))));
        fs::File::create(top.join("large")).unwrap().set_len(STACK_BYTES_MAX as u64).unwrap();
        assert!(matches!(read(None), Err(StackDirectoryError::LimitAt(_, BadStackFiles::TooLarge))));
        fs::remove_dir_all(outer).unwrap();
    }
}
