//! Shows an owner the files of a revision, as a diff against one that was signed before.

use std::collections::BTreeSet;
use std::time::Duration;

use lucia_proto::base::text::{escape, format_bytes};
use lucia_proto::stacks::files::StackFiles;
use lucia_proto::stacks::names::StackPath;
use similar::TextDiff;

use super::revisions::FetchedRevision;
use crate::output::write_stderr;
use crate::problem::Failure;

/// After this long, a diff is still correct but may not be the shortest.
const DIFF_TIME_MAX: Duration = Duration::from_secs(1);
const SECRET: &str = "secret, not shown";

/// With `shows_new`, a new file's text is shown too, for an owner who does not have the directory.
pub(crate) fn show_changes(new: &StackFiles, base: Option<&FetchedRevision>, shows_new: bool) -> Result<(), Failure> {
    let mut lines =
        vec![base.map_or_else(|| "Files:".to_owned(), |base| format!("Changes since revision {}:", base.id))];
    lines.extend(describe_changes(base, new, shows_new));
    lines.extend(new.options.other_env_file().map(|file| format!(".env is taken from {}.", escape(file))));
    lines.push(String::new());
    Ok(write_stderr(&lines)?)
}

fn describe_changes(base: Option<&FetchedRevision>, new: &StackFiles, shows_new: bool) -> Vec<String> {
    let (nothing, is_partial) = (StackFiles::default(), base.is_some_and(|base| base.is_partial));
    let old = base.map_or(&nothing, |base| &base.files);
    let (mut lines, ignored) = (Vec::new(), super::directory::ignore_rules(new));
    for path in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
        let (before, Some(file)) = (old.get(path), new.get(path)) else {
            let is_ignored = ignored.is_ignored(path.as_str(), false);
            lines.push(if is_ignored {
                announce("ignored", path, ["stays on the nodes"])
            } else {
                announce("deleted", path, [""])
            });
            continue;
        };
        let is_secret = file.is_secret || before.is_some_and(|before| before.is_secret);
        let mode = match before.map(|before| before.mode) {
            Some(mode) if (mode ^ file.mode) & if is_partial { 0o100 } else { 0o777 } == 0 => String::new(),
            Some(mode) => format!("mode {mode:o} to {:o}", file.mode),
            None if file.mode == 0o644 => String::new(),
            None => format!("mode {:o}", file.mode),
        };
        let has_new_text = before.is_none_or(|before| before.bytes != file.bytes);
        let what = match before {
            None => "new",
            Some(before) if is_partial && before.is_secret => "replaced",
            Some(_) if has_new_text || !mode.is_empty() => "changed",
            Some(_) => continue,
        };
        lines.push(announce(what, path, [mode.as_str(), if is_secret && has_new_text { SECRET } else { "" }]));
        if !is_secret && has_new_text && (shows_new || before.is_some()) {
            lines.extend(diff_texts(before.map_or(&[][..], |before| &before.bytes), &file.bytes));
        }
    }
    let parents: BTreeSet<_> = new.keys().chain(new.directories().keys()).flat_map(StackPath::parents).collect();
    for (path, mode) in new.directories() {
        let directory = format!("{path}/");
        match old.directories().get(path) {
            Some(before) if before != mode => {
                lines.push(announce("changed", directory, [&*format!("mode {before:o} to {mode:o}")]))
            }
            None if !parents.contains(path.as_str()) || (*mode != 0o755 && !is_partial) => {
                lines.push(announce("new", directory, [&*format!("mode {mode:o}")]));
            }
            Some(_) | None => {}
        }
    }
    if lines.is_empty() { vec!["  none".to_owned()] } else { lines }
}

fn announce<const N: usize>(what: &str, path: impl std::fmt::Display, notes: [&str; N]) -> String {
    let notes = Vec::from_iter(notes.into_iter().filter(|note| !note.is_empty())).join("; ");
    if notes.is_empty() { format!("  {what:<8} {path}") } else { format!("  {what:<8} {path} ({notes})") }
}

/// Each line starts with a margin, so that a file cannot pass for our own text.
pub(crate) fn diff_texts(old: &[u8], new: &[u8]) -> Vec<String> {
    // A shell also runs a file that is not valid UTF-8, so one bad byte must not hide the rest.
    if new.contains(&0) {
        let size = format_bytes(new.len() as u64);
        return vec![format!("    NOT SHOWN: {size} of binary data, which could be a program")];
    }
    let (old, new) = (String::from_utf8_lossy(if old.contains(&0) { &[] } else { old }), String::from_utf8_lossy(new));
    let diff = TextDiff::configure().timeout(DIFF_TIME_MAX).diff_lines(&*old, &*new).unified_diff().to_string();
    diff.split_terminator('\n').map(|line| format!("    | {}", escape(&line.replace('\t', "    ")))).collect()
}

#[cfg(test)]
mod tests {
    use lucia_proto::test_support::stack_files;

    use super::*;

    #[test]
    fn diff_is_escaped_and_never_prints_a_secret() {
        let key = "hunter2\n-----BEGIN PRIVATE KEY-----";
        let old = [
            ("conf", "a\nb\n"),
            (".env", "A=hunter2"),
            ("db.env", "B=1"),
            ("key", key),
            ("gone", ""),
            ("db/VERSION", ""),
        ];
        let base =
            FetchedRevision { id: String::new(), archive: Vec::new(), files: stack_files(&old), is_partial: false };
        let new = [
            ("conf", "a\n\x1b[2K\rc\n"),
            (".env", "A=hunter3"),
            ("db.env", "B=1"),
            ("key", ""),
            ("secrets/a.sh", "hunter4"),
        ];
        let mut new = stack_files(&new).with_directories([("data".parse().unwrap(), 0o777)].into()).unwrap();
        new.options.ignore_files.insert(".luciaignore".parse().unwrap(), "/db".into());
        let lines = describe_changes(Some(&base), &new, true);
        let (text, files): (Vec<_>, Vec<_>) =
            lines.iter().map(|line| line.trim()).partition(|line| line.starts_with('|'));
        assert!(text.contains(&"| -b") && !lines.concat().contains(char::is_control), "{lines:?}");
        assert!(!lines.concat().contains("hunter"), "{lines:?}");
        let expected = [
            "changed  .env (secret, not shown)",
            "changed  conf",
            "ignored  db/VERSION (stays on the nodes)",
            "deleted  gone",
            "changed  key (secret, not shown)",
            "new      secrets/a.sh (mode 755; secret, not shown)",
            "new      data/ (mode 777)",
        ];
        assert_eq!(files, expected);
        assert!(diff_texts(b"", b"#\xff\nreboot\n").iter().any(|line| line.ends_with("| +reboot")));
    }
}
