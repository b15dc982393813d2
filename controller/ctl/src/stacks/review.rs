//! Shows an owner the files of a revision, as a diff against one that was signed before.
//!
//! An archive from the controller is read only if it has the hash that a signed order names.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lucia_people::api::calls::PeopleCall;
use lucia_people::api::stacks::ArchiveChunk;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::text::{escape, format_bytes};
use lucia_proto::orders::{Body, OrderFile, ParsedDraft, StackAction, short_revision_id};
use lucia_proto::pki::key::VerificationCode;
use lucia_proto::stacks::archive::{StackArchive, StackArchiveError};
use lucia_proto::stacks::files::{StackFile, StackFiles};
use lucia_proto::stacks::names::StackPath;
use similar::TextDiff;

use super::history::StackHistory;
use crate::client::{Client, OwnerIdentity};
use crate::orders::state_orders;
use crate::output::{print_note, write_stderr};
use crate::problem::{FAILED, Failure, REFUSED, problems};
use crate::release::LocalFile;
use crate::roster;

/// After this long, a diff is still correct but may not be the shortest.
const DIFF_TIME_MAX: Duration = Duration::from_secs(1);
const PASSWORD_WORDS: [&str; 6] = ["password", "passwd", "secret", "token", "api_key", "apikey"];

problems! {
    /// Why a stack's order is not signed.
    pub(crate) enum StackReviewError {
        Archive(why: StackArchiveError) = "stack_invalid", FAILED, ["{}", escape(&why.to_string())];
        Unsigned(code: VerificationCode) = "order_unsigned", REFUSED,
            ["nothing was signed: no owner has signed order {code} with luciactl, so anyone could have chosen its secret files and who reads its messages"],
            ["give the order yourself, with luciactl stack"];
        WasSecret(options: String) = "stack_invalid", FAILED,
            ["nothing was signed: some files would be sent unencrypted, but were secret in a recent deploy of this stack"],
            ["to encrypt them, add: {options}"];
        UnknownSecrets = "stack_invalid", FAILED,
            ["nothing was signed: an earlier revision cannot be read, so a file that was secret in it might be sent unencrypted"],
            ["deploy without --yes, and check which files are listed as readable"];
    }
}

/// Each path with its contents, or `None` for a secret file.
pub(crate) type FileListing<'a> = BTreeMap<&'a StackPath, Option<&'a StackFile>>;

/// Refuses a `stack` order that no owner has signed with luciactl.
pub(crate) fn require_signed_if_stack(draft: &ParsedDraft<'_>, is_signed: bool) -> Result<(), StackReviewError> {
    let is_refused = matches!(draft.body(), Body::Stack(_)) && !is_signed;
    if is_refused { Err(StackReviewError::Unsigned(draft.verification_code())) } else { Ok(()) }
}

/// Shows the files of a `stack` order that was drafted elsewhere, after which it may be signed. Other kinds pass.
pub(crate) async fn review_draft(
    client: &Client,
    me: &OwnerIdentity,
    draft: &ParsedDraft<'_>,
    is_signed: bool,
) -> Result<(), Failure> {
    let (Body::Stack(order), code) = (draft.body(), draft.verification_code()) else { return Ok(()) };
    require_signed_if_stack(draft, is_signed)?;
    let StackAction::Deploy(deploy) = &order.action else { return Ok(()) };
    let (bytes, archive) = fetch_archive(client, &code, deploy.file()).await?;
    // Against a revision that only the other owner has read, a diff would hide what that one brought in.
    let own = StackHistory::new(&order.name, state_orders::load_own(me, &roster::fetch_verified(client, me).await?));
    let base = fetch_base(client, &own, &draft.head().nodes.iter().cloned().collect()).await;
    show_files(&archive.listing().collect(), base.as_ref(), true)?;
    if archive.listing().any(|(_, file)| file.is_none()) {
        print_note("You cannot review the secret files, and they can change what the stack runs.");
    }
    me.accept_revision(LocalFile::new("the revision".to_owned(), bytes));
    Ok(())
}

async fn fetch_archive(
    client: &Client,
    code: &VerificationCode,
    file: OrderFile,
) -> Result<(Vec<u8>, StackArchive), Failure> {
    let mut bytes = Vec::new();
    while (bytes.len() as u64) < file.size {
        let ArchiveChunk { bytes: chunk } =
            client.fetch_page_after(PeopleCall::StackArchive, code, &bytes.len()).await?;
        if chunk.is_empty() {
            break;
        }
        bytes.extend_from_slice(&chunk);
    }
    let archive = StackArchive::parse(&bytes, &file.sha256).map_err(StackReviewError::Archive)?;
    Ok((bytes, archive))
}

/// The revision that a diff starts from.
pub(crate) struct BaseRevision {
    pub(crate) id: String,
    pub(crate) archive: StackArchive,
}

/// Fetches the last revision for any of `nodes`. Without one, every file is shown as new.
pub(crate) async fn fetch_base(
    client: &Client,
    history: &StackHistory,
    nodes: &BTreeSet<NodeId>,
) -> Option<BaseRevision> {
    fetch_or_warn(client, history.last_deploy(nodes)?).await
}

async fn fetch_or_warn(client: &Client, (code, file): (VerificationCode, OrderFile)) -> Option<BaseRevision> {
    let id = short_revision_id(file.sha256);
    let warn = |error: &Failure| print_note(&format!("Cannot compare with revision {id}: {}", error.message()));
    let (_, archive) = fetch_archive(client, &code, file).await.inspect_err(warn).ok()?;
    Some(BaseRevision { id, archive })
}

/// Fails if a readable file was secret in a deploy to other nodes, or in an unverified one. Those may refuse a revision, but not change it.
/// It also fails if one of those deploys cannot be read, and `must_know` says so for its order.
pub(crate) async fn require_no_exposed_secret(
    client: &Client,
    history: &StackHistory,
    nodes: &BTreeSet<NodeId>,
    files: &StackFiles,
    must_know: impl Fn(&VerificationCode) -> bool,
) -> Result<(), StackReviewError> {
    let is_exposed = |path: &StackPath| files.get(path).is_some_and(|file| !file.is_secret);
    let mut options = BTreeSet::new();
    for deploy in history.other_recent_deploys(nodes) {
        let is_required = must_know(&deploy.0);
        let Some(BaseRevision { archive, .. }) = fetch_or_warn(client, deploy).await else {
            if is_required {
                return Err(StackReviewError::UnknownSecrets);
            }
            continue;
        };
        let exposed = archive.listing().filter(|(path, old)| old.is_none() && is_exposed(path));
        options.extend(exposed.map(|(path, _)| secret_option(path)));
    }
    if options.is_empty() { Ok(()) } else { Err(StackReviewError::WasSecret(Vec::from_iter(options).join(" "))) }
}

/// With `shows_new`, a new file's text is shown too, for an owner who does not have the directory.
pub(crate) fn show_files(new: &FileListing<'_>, base: Option<&BaseRevision>, shows_new: bool) -> Result<(), Failure> {
    let old = base.map(|base| base.archive.listing().collect()).unwrap_or_default();
    let mut lines: Vec<_> = base.iter().map(|base| format!("Changes since revision {}:", base.id)).collect();
    lines.extend(describe_changes(&old, new, shows_new));
    for (heading, is_secret) in [("Readable by the controller", false), ("Secret, encrypted for the nodes", true)] {
        let paths: Vec<_> =
            new.iter().filter(|(_, file)| file.is_none() == is_secret).map(|(path, _)| path.as_str()).collect();
        lines.push(format!("{heading}: {}", if paths.is_empty() { "none".to_owned() } else { paths.join(", ") }));
    }
    for (path, line) in new.iter().filter_map(|(path, file)| Some((path, find_password(&(*file)?.bytes)?))) {
        lines.push(format!(
            "Warning: {path}:{line} looks like a password. Move it to .env, or add: {}",
            secret_option(path)
        ));
    }
    for (path, _) in new.iter().filter(|(path, file)| file.is_some() && is_named_like_a_secret(path.as_str())) {
        lines.push(format!("Warning: {path} is named like a secret. To encrypt it, add: {}", secret_option(path)));
    }
    lines.push(String::new());
    Ok(write_stderr(&lines)?)
}

/// Returns the option that encrypts a file, as it is typed in a shell.
fn secret_option(path: &StackPath) -> String {
    let is_plain = path.as_str().chars().all(|c| c.is_ascii_alphanumeric() || "._/-".contains(c));
    if is_plain { format!("--secret {path}") } else { format!("--secret '{}'", path.as_str().replace('\'', r"'\''")) }
}

fn describe_changes(old: &FileListing<'_>, new: &FileListing<'_>, shows_new: bool) -> Vec<String> {
    let mut lines = Vec::new();
    for path in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
        let mut announce = |what: &str| lines.push(format!("  {what:<8} {path}"));
        match (old.get(path), new.get(path)) {
            (_, None) => announce("deleted"),
            (Some(None), Some(None)) => announce("replaced"),
            (_, Some(None)) => announce("secret"),
            (Some(Some(before)), Some(Some(file))) if before == file => {}
            (Some(Some(before)), Some(Some(file))) => {
                announce("changed");
                lines.extend(diff_lines(Some(before), file));
            }
            (Some(None) | None, Some(Some(file))) => {
                announce("new");
                lines.extend(shows_new.then(|| diff_lines(None, file)).into_iter().flatten());
            }
        }
    }
    if lines.is_empty() { vec!["  none".to_owned()] } else { lines }
}

/// Each line starts with a margin, so that a file cannot pass for our own text.
fn diff_lines(before: Option<&StackFile>, file: &StackFile) -> Vec<String> {
    let mut lines = Vec::new();
    if before.is_some_and(|before| before.is_executable) != file.is_executable {
        lines.push(format!("    {}executable", if file.is_executable { "" } else { "no longer " }));
    }
    // A shell also runs a file that is not valid UTF-8, so one bad byte must not hide the rest.
    let is_text = |file: &&StackFile| !file.bytes.contains(&0);
    if !is_text(&file) {
        lines.push(format!(
            "    NOT SHOWN: {} of binary data, which could be a program",
            format_bytes(file.bytes.len() as u64)
        ));
        return lines;
    }
    let old = before.filter(is_text).map(|before| String::from_utf8_lossy(&before.bytes)).unwrap_or_default();
    let new = String::from_utf8_lossy(&file.bytes);
    let diff = TextDiff::configure().timeout(DIFF_TIME_MAX).diff_lines(&*old, &*new).unified_diff().to_string();
    lines.extend(diff.split_terminator('\n').map(|line| format!("    | {}", escape(&line.replace('\t', "    ")))));
    lines
}

/// Compose's examples keep a secret alone in a file such as `db_password.txt`.
fn is_named_like_a_secret(path: &str) -> bool {
    let name = path.to_ascii_lowercase();
    PASSWORD_WORDS.iter().any(|word| name.trim_end_matches(".txt").ends_with(word))
}

/// Returns the number of the first line that sets something like a password to a literal value.
fn find_password(bytes: &[u8]) -> Option<usize> {
    let is_literal =
        |value: &str| value.trim_matches([' ', '"', '\'', ',']).starts_with(|c: char| !"$/[{#|>".contains(c));
    let sets_password = |line: &str| {
        let Some((name, value)) = line.split_once([':', '=']) else { return false };
        let name = name.trim_matches([' ', '"', '\'']).to_ascii_lowercase();
        PASSWORD_WORDS.iter().any(|word| name.ends_with(word)) && is_literal(value)
    };
    let has_url_password = |line: &str| {
        let credentials = line.split_once("://").and_then(|(_, rest)| rest.split('/').next()?.split_once('@'));
        credentials.and_then(|(user, _)| user.split_once(':')).is_some_and(|(_, password)| is_literal(password))
    };
    let index = str::from_utf8(bytes).ok()?.lines().position(|line| sets_password(line) || has_url_password(line));
    index.map(|index| index + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_literal_passwords_are_found() {
        for line in
            ["  POSTGRES_PASSWORD: hunter2", "- API_KEY=abc", r#""token": "abc","#, "url: postgres://app:pw@db/app"]
        {
            assert_eq!(find_password(format!("services:\n{line}\n").as_bytes()), Some(2), "{line}");
        }
        for line in [
            "PASSWORD: ${PASSWORD}",
            "PASSWORD_FILE: a",
            "secrets:",
            "db_password:",
            "a: redis://u:${PW}@db",
            "a: http://b:80/c@d",
        ] {
            assert_eq!(find_password(line.as_bytes()), None, "{line}");
        }
    }

    #[test]
    fn diff_is_escaped_and_hides_what_became_secret() {
        let [conf, key]: [StackPath; 2] = ["conf", "key"].map(|path| path.parse().unwrap());
        let [before, after, plain] =
            ["a\nb\n", "a\n\x1b[2K\rc\n", "hunter2"].map(|text| StackFile::new(&conf, text.into(), false));
        let old = [(&conf, Some(&before)), (&key, Some(&plain))].into();
        let lines = describe_changes(&old, &[(&conf, Some(&after)), (&key, None)].into(), true);
        assert!(lines.iter().any(|line| line.ends_with("| -b")), "{lines:?}");
        assert!(!lines.concat().contains(char::is_control) && !lines.concat().contains("hunter2"), "{lines:?}");
        let disguised = StackFile::new(&conf, b"#\xff\nreboot\n".into(), false);
        assert!(diff_lines(Some(&before), &disguised).iter().any(|line| line.ends_with("| +reboot")));
    }
}
