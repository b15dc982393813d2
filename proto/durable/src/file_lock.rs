//! A lock that commands wait for, on a file that no other user can open.
//!
//! `flock` needs only a readable descriptor, so a lock on a directory or a public file can be taken by any local user.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(10);
const LOCK_LISTER: &str = if cfg!(target_os = "macos") { "lsof" } else { "lslocks" };

/// An exclusive lock, released on drop or when the process ends. Its file exists only meanwhile, or after a crash.
#[derive(Debug)]
pub struct FileLock {
    path: PathBuf,
    _file: File,
}

impl FileLock {
    /// Locks the file at `path`, which is created with mode 0600, and waits at most `limit` for another process.
    ///
    /// # Errors
    /// [`io::ErrorKind::TimedOut`] with advice, or the file cannot be opened. The caller names the path.
    pub fn acquire(path: &Path, limit: Duration) -> io::Result<Self> {
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false).mode(0o600).custom_flags(nix::libc::O_NOFOLLOW);
        for _ in 0..=limit.as_millis() / PAUSE.as_millis() {
            let file = options.open(path)?;
            match file.try_lock() {
                Ok(()) => {
                    // The previous process may have removed the file after we opened it.
                    let locked = file.metadata()?;
                    if fs::metadata(path).is_ok_and(|named| (named.dev(), named.ino()) == (locked.dev(), locked.ino()))
                    {
                        return Ok(Self { path: path.to_owned(), _file: file });
                    }
                }
                Err(TryLockError::WouldBlock) => std::thread::park_timeout(PAUSE),
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
        let message = format!(
            "another process has had this lock for {} s; find it with `{LOCK_LISTER}`, and try again once it has ended",
            limit.as_secs()
        );
        Err(io::Error::new(io::ErrorKind::TimedOut, message))
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // A file that stays is simply used by the next process.
        let _ = fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::scratch::Scratch;

    #[test]
    fn lock_is_private_exclusive_and_times_out() {
        let scratch = Scratch::new();
        let path = scratch.path().join("lock");
        let lock = FileLock::acquire(&path, Duration::ZERO).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o077, 0);
        assert_eq!(FileLock::acquire(&path, 3 * PAUSE).unwrap_err().kind(), io::ErrorKind::TimedOut);
        drop(lock);
        let is_locked = AtomicBool::new(false);
        let contend = || {
            for _ in 0..200 {
                let _lock = FileLock::acquire(&path, Duration::from_secs(60)).unwrap();
                assert!(!is_locked.swap(true, Ordering::SeqCst));
                std::thread::yield_now();
                is_locked.store(false, Ordering::SeqCst);
            }
        };
        std::thread::scope(|scope| drop([(); 4].map(|()| scope.spawn(contend))));
        assert!(!path.exists());
    }
}
