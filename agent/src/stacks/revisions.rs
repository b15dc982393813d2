//! The files of the revisions that a stack can run, as they were signed.
//!
//! They are stored decrypted, as the deployed ones are, so that a start or a rollback needs neither the TPM nor a key that
//! the node has replaced.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use bytes::Bytes;
use lucia_daemon::failure::Failure;
use lucia_durable::{DirRules, FileName, FileRules, PrivateDir};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::ORDER_FILE_MAX;
use lucia_proto::stacks::files::{StackFile, StackFiles, wiped_on_drop};
use zeroize::Zeroizing;

use super::directory::StackDirectory;
use super::stored::PRIVATE;
use crate::host::error_chain;

const REVISIONS: &str = "revisions";
/// Where version 0.4 stored archives as they were signed.
const ARCHIVES: &str = "archives";
const SIGNED: &str = "signed";

fn open_subdir(state: &PrivateDir, name: &str) -> Option<PrivateDir> {
    PrivateDir::open(&state.path().join(name), DirRules::private()).ok()
}

/// Removes the other files of a subdirectory. One that stays is removed after the next order.
fn prune(state: &PrivateDir, subdir: &str, is_wanted: impl Fn(&PrivateDir, &FileName) -> bool) {
    let Some(dir) = open_subdir(state, subdir) else { return };
    for name in dir.list(usize::MAX).into_iter().flatten().filter(|name| !is_wanted(&dir, name)) {
        let _ = dir.remove_if_exists(&name);
    }
    let _ = dir.remove_pending_files(usize::MAX);
}

/// Stores the files of the archive `id`, after their SHA-256.
pub(super) fn store_revision(state: &PrivateDir, id: Digest, files: &StackFiles) -> Result<(), Failure> {
    let (dir, bytes) = (state.create_subdir(&FileName::new(REVISIONS)?, DirRules::private())?, files.to_parts());
    let stored =
        Zeroizing::new([vec![Bytes::copy_from_slice(Digest::of_parts(&bytes).as_bytes())], bytes].concat().concat());
    Ok(dir.replace(&FileName::new(&id.to_string())?, &stored, PRIVATE)?)
}

/// Returns `None` if the revision is missing or damaged.
pub(super) fn read_revision(state: &PrivateDir, id: Digest) -> Option<StackFiles> {
    let stored = open_subdir(state, REVISIONS)?.read(
        &FileName::new(&id.to_string()).ok()?,
        ORDER_FILE_MAX,
        FileRules::private(),
    );
    let stored = wiped_on_drop(stored.ok()?.into_bytes()?);
    let (sha256, bytes) = stored.split_first_chunk()?;
    StackFiles::from_bytes(&stored.slice_ref(bytes)).ok().filter(|_| Digest::of(bytes).as_bytes() == sha256)
}

pub(super) fn prune_revisions(state: &PrivateDir, wanted: &[Digest]) {
    for subdir in [REVISIONS, ARCHIVES] {
        prune(state, subdir, |_, name| name.as_str().parse().is_ok_and(|id| wanted.contains(&id)));
    }
}

/// Turns the archives of version 0.4 into revisions. One that cannot be opened now stays for the next order.
pub(super) fn import_archives(state: &PrivateDir, unpack: impl Fn(&[u8], Digest) -> Result<StackFiles, Failure>) {
    let import = |dir: &PrivateDir, name: &FileName| {
        let (id, bytes) = (name.as_str().parse()?, dir.read(name, ORDER_FILE_MAX, FileRules::private())?.into_bytes());
        store_revision(state, id, &unpack(&bytes.unwrap_or_default(), id)?)
    };
    prune(state, ARCHIVES, |dir, name| {
        import(dir, name).inspect_err(|why| tracing::warn!("{}", error_chain(&**why))).is_err()
    });
}

/// Returns the directory from which containers mount secrets and configs, where none can replace them.
pub(super) fn signed_copies_path(state: &PrivateDir) -> PathBuf {
    state.path().join(SIGNED)
}

pub(super) fn signed_copy_name(file: &StackFile) -> String {
    format!("{}{}", Digest::of(&file.bytes), if file.mode & 0o100 != 0 { "-x" } else { "" })
}

/// Writes those of the files whose copies are `mounted`. Any user of a container can read them, unless someone on the node
/// has made the deployed file private, as some services demand for a key.
pub(super) fn store_signed_copies(
    directory: &StackDirectory,
    files: &StackFiles,
    mounted: &BTreeSet<PathBuf>,
) -> Result<(), Failure> {
    let state = directory.state_dir();
    for (path, file) in files.iter() {
        let name = FileName::new(&signed_copy_name(file))?;
        if mounted.contains(&signed_copies_path(state).join(name.as_str())) {
            let signed = state.create_subdir(&FileName::new(SIGNED)?, DirRules::private())?;
            // A container that has the file's directory could lock other services out, also after a rollback.
            let is_exposed = directory.path().join(path.as_str()).ancestors().any(|it| mounted.contains(it));
            if is_exposed && signed.exists(&name)? {
                continue;
            }
            match directory.find_permissions_set_on_node(path)?.filter(|found| found.mode() & 0o004 == 0) {
                Some(found) => signed.replace_like(&name, &file.bytes, &found)?,
                None => signed.replace(&name, &file.bytes, if file.mode & 0o100 != 0 { 0o755 } else { 0o644 })?,
            }
        }
    }
    Ok(())
}

pub(super) fn prune_signed_copies(state: &PrivateDir, mounted: &BTreeSet<PathBuf>) {
    prune(state, SIGNED, |dir, name| mounted.contains(&dir.entry_path(name)));
}
