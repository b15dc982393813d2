//! The files of a copy on this computer.

use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use lucia_daemon::copy_stream::CopyReader;
use lucia_daemon::random;
use lucia_proto::base::limits::{COPY_BYTES_MAX, COPY_ENTRIES_MAX};
use lucia_proto::orders::copies::{CopyEntry, CopyManifest};

use super::error::CopyError;

pub(crate) fn entry_path(top: &Path, entry: &CopyEntry) -> PathBuf {
    entry.path.as_ref().map_or_else(|| top.to_owned(), |path| top.join(path.as_str()))
}

/// Opens a file that [`list`] has found. Only the path that was typed may be a link.
pub(crate) fn open_entry(top: &Path, entry: &CopyEntry) -> io::Result<File> {
    let flags = if entry.path.is_some() { nix::libc::O_NOFOLLOW } else { 0 };
    File::options().read(true).custom_flags(flags | nix::libc::O_NONBLOCK).open(entry_path(top, entry))
}

/// Lists a file or a directory.
pub(crate) fn list(top: &Path) -> Result<CopyManifest, CopyError> {
    let to_entry = |path: &Path, metadata: io::Result<Metadata>| {
        let metadata = metadata.map_err(|error| CopyError::local(path, error))?;
        let relative = path.strip_prefix(top).ok().filter(|relative| !relative.as_os_str().is_empty());
        let name = relative.map(|relative| relative.to_str().and_then(|name| name.parse().ok()));
        if matches!(name, Some(None)) || !(metadata.is_file() || metadata.is_dir()) {
            return Err(CopyError::Irregular(path.to_owned()));
        }
        let size = metadata.is_file().then_some(metadata.len());
        // As in /proc. It would arrive empty.
        if size == Some(0) && File::open(path).and_then(|mut file| file.read(&mut [0])).is_ok_and(|count| count > 0) {
            return Err(CopyError::Irregular(path.to_owned()));
        }
        Ok(CopyEntry { path: name.flatten(), mode: metadata.mode() & 0o777, size, sha256: None })
    };
    if matches!(top.try_exists(), Ok(false)) {
        return Err(CopyError::Missing(top.to_owned()));
    }
    let (mut entries, mut pending) = (Vec::new(), vec![to_entry(top, top.metadata())?]);
    while let Some(entry) = pending.pop().filter(|_| entries.len() <= COPY_ENTRIES_MAX) {
        if entry.size.is_none() {
            let directory = entry_path(top, &entry);
            let children =
                fs::read_dir(&directory).and_then(|children| children.map(|child| Ok(child?.path())).collect());
            let mut children: Vec<PathBuf> = children.map_err(|error| CopyError::local(&directory, error))?;
            children.sort();
            for child in children.iter().rev() {
                pending.push(to_entry(child, child.symlink_metadata())?);
            }
        }
        entries.push(entry);
    }
    let is_cut = entries.len() > COPY_ENTRIES_MAX;
    let manifest = CopyManifest { entries: entries.into_iter().collect(), ..CopyManifest::default() };
    if is_cut || manifest.content_bytes() > COPY_BYTES_MAX {
        Err(CopyError::TooLarge(top.to_owned()))
    } else {
        Ok(manifest)
    }
}

/// Saves a node's file or directory as `target`, whole or not at all. The node's names only lead into a directory that
/// is created here.
pub(crate) fn save(target: &Path, manifest: &CopyManifest, stream: &mut CopyReader) -> Result<(), CopyError> {
    let is_directory = manifest.files_in_directory().is_some();
    match target.symlink_metadata() {
        Ok(found) if is_directory || found.is_dir() => return Err(CopyError::Exists(target.to_owned())),
        Ok(found) if !found.is_file() => return Err(CopyError::Irregular(target.to_owned())),
        _ => {}
    }
    let random = random::bytes().map_err(|error| CopyError::local(target, error))?;
    let pending = target.with_file_name(format!(".lucia-{:016x}.pending", u64::from_be_bytes(*random)));
    let write = |entry: &CopyEntry| {
        let (path, mode) = (entry_path(&pending, entry), entry.mode & 0o755);
        if entry.size.is_none() {
            return DirBuilder::new().mode(mode | 0o700).create(path);
        }
        let mut file = File::options().write(true).create_new(true).mode(mode | 0o600).open(path)?;
        stream.read_entry(entry, &mut |part| file.write_all(part))?;
        // Only a single file can replace one, which a power cut must not destroy.
        if is_directory || !target.exists() { Ok(()) } else { file.sync_data() }
    };
    let saved = manifest.entries.iter().try_for_each(write).and_then(|()| fs::rename(&pending, target));
    if saved.is_err() {
        let _ = if is_directory { fs::remove_dir_all(&pending) } else { fs::remove_file(&pending) };
    }
    saved.map_err(|error| CopyError::local(target, error))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use lucia_daemon::copy_stream::{CopyPacker, create_unnamed_file};
    use lucia_proto::pki::envelope::Recipient;
    use lucia_proto::test_support::key;

    use super::*;

    fn copy(from: &Path, to: &Path) -> Result<(), CopyError> {
        let (manifest, top) = (list(from)?, from.to_owned());
        let open = Box::new(move |entry: &CopyEntry| Ok(open_entry(&top, entry)?));
        let mut packer = CopyPacker::new("test", &[Recipient::of_own_key(&key(1))], manifest, None, open).unwrap();
        let mut file = create_unnamed_file(&std::env::temp_dir()).unwrap();
        file.write_all(&packer.read_piece(0, 1 << 20).unwrap()).unwrap();
        let (mut stream, manifest) = CopyReader::open("test", file, &key(1)).unwrap();
        save(to, &manifest, &mut stream)
    }

    #[test]
    fn fetched_files_reach_only_new_directories_and_no_link() {
        let home = nix::unistd::mkdtemp(&std::env::temp_dir().join("luciactl-XXXXXX")).unwrap();
        let (from, to, file) = (home.join("from"), home.join("to"), home.join("from/sub/file"));
        fs::create_dir_all(from.join("sub")).unwrap();
        fs::write(&file, "text").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o4777)).unwrap();
        copy(&from, &to).unwrap();
        assert_eq!(fs::read(to.join("sub/file")).unwrap(), b"text");
        assert_eq!(to.join("sub/file").metadata().unwrap().mode() & 0o7022, 0);
        assert!(matches!(copy(&from, &to), Err(CopyError::Exists(_))));

        symlink(to.join("sub/file"), from.join("link")).unwrap();
        assert!(matches!(copy(&file, &from.join("link")), Err(CopyError::Irregular(_))));
        assert!(matches!(list(&from), Err(CopyError::Irregular(_))));
        File::create(&file).unwrap().set_len(COPY_BYTES_MAX + 1).unwrap();
        assert!(matches!(list(&file), Err(CopyError::TooLarge(_))));
        assert_eq!(fs::read_dir(&home).unwrap().count(), 2);
        fs::remove_dir_all(home).unwrap();
    }
}
