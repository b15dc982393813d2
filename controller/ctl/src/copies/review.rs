//! What a signer sees of the files of a copy: their names and texts, or how they differ from a node's.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::Path;

use lucia_daemon::copy_stream::{CopyReader, hash_file};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::text::format_bytes;
use lucia_proto::orders::copies::{CopyEntry, CopyManifest, PREVIEW_FILE_MAX, PREVIEW_MAX};
use lucia_proto::orders::{Body, CopyTo, FileMode, ParsedDraft};

use super::error::CopyError;
use super::{local, transfer};
use crate::client::{Client, OwnerIdentity};
use crate::encryption::Readers;
use crate::files::parent_dir;
use crate::output::write_stderr;
use crate::problem::Failure;
use crate::release::LocalFile;
use crate::stacks::diff::diff_texts;

/// An entry with its hash, and with its contents if they are small.
pub(crate) struct ShownEntry {
    entry: CopyEntry,
    contents: Option<Vec<u8>>,
}

/// Entries by their paths on the node.
pub(crate) type ShownFiles = BTreeMap<String, ShownEntry>;

/// Takes the contents of an entry from what is left of [`PREVIEW_MAX`], if they may be shown.
fn fits(entry: &CopyEntry, room: &mut u64) -> bool {
    let size = entry.size.filter(|size| entry.sha256.is_none() && *size <= PREVIEW_FILE_MAX.min(*room));
    size.inspect(|size| *room -= size).is_some()
}

/// Reads a stream to its end, so that all of it is verified.
pub(crate) fn read_stream(
    top: &str,
    manifest: &CopyManifest,
    stream: &mut CopyReader,
) -> Result<ShownFiles, CopyError> {
    let mut room = PREVIEW_MAX;
    let read = |entry: &CopyEntry| {
        let mut contents = fits(entry, &mut room).then(Vec::new);
        stream.read_entry(entry, &mut |part| contents.as_mut().map_or(Ok(()), |contents| contents.write_all(part)))?;
        let sha256 = entry.sha256.or_else(|| contents.as_deref().map(Digest::of));
        Ok((entry.path_below(top), ShownEntry { entry: CopyEntry { sha256, ..entry.clone() }, contents }))
    };
    manifest.entries.iter().map(read).collect::<io::Result<_>>().map_err(CopyError::damaged)
}

pub(crate) fn read_source(top: &str, manifest: &CopyManifest, source: &Path) -> Result<ShownFiles, CopyError> {
    let mut room = PREVIEW_MAX;
    let read = |entry: &CopyEntry| {
        let (mut sha256, mut contents) = (None, fits(entry, &mut room).then(Vec::new));
        if let Some(contents) = &mut contents {
            local::open_entry(source, entry)?.take(PREVIEW_FILE_MAX).read_to_end(contents)?;
            sha256 = Some(Digest::of(contents));
        } else if entry.size.is_some() {
            sha256 = Some(hash_file(local::open_entry(source, entry)?)?);
        }
        Ok((entry.path_below(top), ShownEntry { entry: CopyEntry { sha256, ..entry.clone() }, contents }))
    };
    manifest.entries.iter().map(read).collect::<io::Result<_>>().map_err(|error| CopyError::local(source, error))
}

/// Says what copying `new` over `old` changes, apart from owners.
pub(crate) fn describe_changes(old: &ShownFiles, new: &ShownFiles, mode: Option<&FileMode>) -> Vec<String> {
    let mut lines = Vec::new();
    for (path, ShownEntry { entry, contents }) in new {
        let before = old.get(path);
        let mode = mode.map(FileMode::bits).filter(|_| entry.size.is_some());
        let has_new_text = before.is_none_or(|before| entry.sha256 != before.entry.sha256);
        let new_mode =
            before.zip(mode).map(|(before, mode)| (before.entry.mode, mode & 0o777)).filter(|(old, new)| old != new);
        let size = entry.size.map_or_else(|| "a directory".to_owned(), format_bytes);
        match (before, new_mode) {
            (None, _) => {
                lines.push(format!("  new      {path} ({size}, mode {:o})", mode.unwrap_or(entry.mode & !0o022)))
            }
            (_, Some((old, new))) => lines.push(format!("  changed  {path} ({size}, mode {old:o} to {new:o})")),
            _ if has_new_text => lines.push(format!("  changed  {path} ({size})")),
            _ => {}
        }
        match (before.map_or(Some(&[][..]), |before| before.contents.as_deref()), contents) {
            _ if !has_new_text || entry.size.is_none() => {}
            (Some(old), Some(new)) => lines.extend(diff_texts(old, new)),
            _ => lines.push("    NOT SHOWN: it is too large".to_owned()),
        }
    }
    if lines.is_empty() { vec!["  no differences".to_owned()] } else { lines }
}

/// Shows the files of a copy that was ordered elsewhere, after which it may be signed. Other kinds pass.
pub(crate) async fn review_copy(
    client: &Client,
    me: &OwnerIdentity,
    draft: &ParsedDraft<'_>,
    is_signed: bool,
) -> Result<(), Failure> {
    let code = draft.verification_code();
    if draft.head().kind.copy_direction().is_some() && !is_signed {
        return Err(CopyError::Unsigned(code).into());
    }
    let Body::CopyTo(order) = draft.body() else { return Ok(()) };
    let (key, scratch) = (Readers::fetch(client, me).await?.own_key, me.note_path("copy"));
    let mut file =
        transfer::download(client, &code, None, parent_dir(&scratch).unwrap_or_else(|| Path::new("."))).await?;
    if file.rewind().and_then(|()| hash_file(file.try_clone()?)).map_err(CopyError::damaged)? != order.stream.sha256 {
        return Err(CopyError::Damaged("they are not those that the order names".to_owned()).into());
    }
    let (mut stream, manifest) =
        CopyReader::open(&CopyTo::purpose(&order.path), file, &key).map_err(CopyError::damaged)?;
    if !order.describes(&manifest) {
        return Err(CopyError::Damaged("they are not those that the order describes".to_owned()).into());
    }
    let files = read_stream(order.path.as_str(), &manifest, &mut stream)?;
    write_stderr(
        &[vec!["The order's files:".to_owned()], describe_changes(&ShownFiles::new(), &files, order.mode.as_ref())]
            .concat(),
    )?;
    me.accept_order_file(LocalFile::of_copy(order.stream, None));
    Ok(())
}
