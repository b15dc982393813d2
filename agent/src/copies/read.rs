//! Lists and opens what a `copy-from` order names.

use std::fs::{self, File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;

use lucia_daemon::copy_stream::hash_file;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::base::limits::{COPY_BYTES_MAX, COPY_ENTRIES_MAX};
use lucia_proto::orders::CopyFrom;
use lucia_proto::orders::copies::{CopyEntry, CopyManifest, PREVIEW_FILE_MAX, PREVIEW_MAX};

use super::path::{locate, path_of};
use crate::host::root::Root;

const TOO_LARGE: &str = "it has more than 1 GiB, or more than 10,000 files and directories; copy it in parts";

fn open_if(root: &Root, path: &str, is_wanted: fn(&Metadata) -> bool) -> Result<File, Failure> {
    let open = || match locate(root, path)?.existing {
        Some((found, metadata)) if is_wanted(&metadata) => Ok(File::open(path_of(&found))?),
        _ => Err(Failure::new("it was removed or replaced during the copy")),
    };
    open().or_failed(format!("cannot read {path}"))
}

/// Opens a regular file.
///
/// # Errors
/// If anything else is there, or the path has a link that is not followed.
pub fn open_file(root: &Root, path: &str) -> Result<File, Failure> {
    open_if(root, path, Metadata::is_file)
}

fn to_entry(path: Option<&str>, metadata: &Metadata) -> Option<CopyEntry> {
    let (path, size) = (path.map(str::parse).transpose().ok()?, metadata.is_file().then_some(metadata.len()));
    (metadata.is_file() || metadata.is_dir()).then_some(CopyEntry {
        path,
        mode: metadata.mode() & 0o777,
        size,
        sha256: None,
    })
}

/// Lists a file, or a directory without the links and special files in it.
///
/// # Errors
/// If the path is missing, unreadable or too large.
pub fn list(root: &Root, order: &CopyFrom) -> Result<CopyManifest, Failure> {
    let top = order.path.as_str();
    let Some((_, metadata)) = locate(root, top)?.existing else {
        return if order.preview {
            Ok(CopyManifest::default())
        } else {
            Err(io::Error::from(nix::errno::Errno::ENOENT).into())
        };
    };
    let first = to_entry(None, &metadata).ok_or_else(|| Failure::new("it is neither a file nor a directory"))?;
    if first.size == Some(0) && open_file(root, top)?.read(&mut [0])? > 0 {
        return Err(Failure::new("it has no fixed size; read it with luciactl exec"));
    }
    let (mut entries, mut skipped, mut next, mut bytes) = (vec![first], 0, 0, 0);
    while let Some(entry) = entries.get_mut(next) {
        let (path, relative) = (entry.path_below(top), entry.path.as_ref().map(|path| format!("{path}/")));
        next += 1;
        match entry.size {
            Some(size) if order.preview && (size > PREVIEW_FILE_MAX || bytes + size > PREVIEW_MAX) => {
                entry.sha256 = Some(hash_file(open_file(root, &path)?)?);
            }
            Some(size) => bytes += size,
            None => {
                for child in fs::read_dir(path_of(&open_if(root, &path, Metadata::is_dir)?))? {
                    let child = child?;
                    let name = child
                        .file_name()
                        .to_str()
                        .map(|name| format!("{}{name}", relative.as_deref().unwrap_or_default()));
                    match name.zip(child.metadata().ok()).and_then(|(name, metadata)| to_entry(Some(&name), &metadata))
                    {
                        Some(_) if entries.len() == COPY_ENTRIES_MAX => return Err(Failure::new(TOO_LARGE)),
                        Some(child) => entries.push(child),
                        None => skipped += 1,
                    }
                }
            }
        }
        if bytes > COPY_BYTES_MAX {
            return Err(Failure::new(TOO_LARGE));
        }
    }
    Ok(CopyManifest { entries: entries.into_iter().collect(), skipped, author: None })
}
