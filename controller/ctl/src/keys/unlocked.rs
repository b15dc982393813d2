//! Keeps an owner key usable for a few minutes after its passphrase was typed.
//!
//! A background process has the key in memory, and signs for the same user through a socket beside the key's file. It
//! never hands the key out, and it ends when its time is up or its socket is removed. The kernel's keyring would give
//! the key itself to every program of the user, and container runtimes block it.

use std::fs::{self, Permissions};
use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use lucia_daemon::clock::SystemClock;
use lucia_daemon::failure::Failure;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::time::Clock as _;
use lucia_proto::pki::key::{NodePublicKey, PrivateKey, Signature};
use nix::unistd::Uid;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use zeroize::Zeroizing;

/// The name under which luciactl runs as the background process.
pub(crate) const PROCESS_NAME: &str = "luciactl-unlocked";
/// The most that either side reads. The longest text to sign is an order's head of 24 KiB.
const MESSAGE_MAX: usize = 64 * 1024;
/// How often the process checks its time and its socket, and how long it waits for a request.
const TICK: Duration = Duration::from_secs(1);
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Shorter than any text that is signed.
const TIME_LEFT: &[u8] = b"?";
/// Lists the open files of the process that reads it.
const OPEN_FILES: &str = if cfg!(target_os = "macos") { "/dev/fd" } else { "/proc/self/fd" };

/// A client of the background process that holds one unlocked key.
///
/// A request is the SHA-256 of that file, so that a replaced key is not mistaken for it, and then the text to sign. The
/// reply is the signature, the public key if there is no text, or the seconds left for [`TIME_LEFT`].
pub(crate) struct UnlockedKey {
    socket: PathBuf,
}

impl UnlockedKey {
    pub(crate) fn of(key_file: &Path) -> Self {
        Self { socket: key_file.with_added_extension("socket") }
    }

    /// Starts the process, which replaces any earlier one. `file_text` is the encrypted key.
    pub(crate) fn start(&self, key: &PrivateKey, file_text: &str, lifetime: Duration) -> Result<(), Failure> {
        self.lock()?;
        let listener = self.with_short_path(|path| UnixListener::bind(path))?;
        fs::set_permissions(&self.socket, Permissions::from_mode(0o600))?;
        // Unlike a pipe, a socket cannot be opened again through /proc.
        let (mut ours, theirs) = UnixStream::pair()?;
        #[expect(clippy::disallowed_methods, reason = "luciactl starts only itself")]
        Command::new(std::env::current_exe()?)
            .arg0(PROCESS_NAME)
            .arg(std::path::absolute(&self.socket)?)
            .args([lifetime.as_secs().to_string(), Digest::of(file_text.as_bytes()).to_string()])
            .env_clear()
            .current_dir("/")
            .stdin(OwnedFd::from(theirs))
            .stdout(OwnedFd::from(listener))
            .stderr(Stdio::null())
            .spawn()?;
        // macOS refuses options on a socket whose other end has closed.
        ours.set_read_timeout(Some(REPLY_TIMEOUT))?;
        ours.write_all(key.to_pem()?.as_bytes())?;
        ours.shutdown(Shutdown::Write)?;
        // It replies once it has left the terminal's session, which may end with this command.
        Ok(ours.read_exact(&mut [0])?)
    }

    /// Removes the socket. The process signs nothing after that, and ends within a second.
    pub(crate) fn lock(&self) -> io::Result<()> {
        match fs::symlink_metadata(&self.socket) {
            Ok(found) if found.file_type().is_socket() => fs::remove_file(&self.socket),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the public key, unless the key is locked.
    pub(crate) fn public(&self, file_text: &str) -> Option<NodePublicKey> {
        NodePublicKey::from_pem(&self.request(file_text, &[]).ok()?).ok()
    }

    /// Returns for how long the key stays unlocked, unless it is locked.
    pub(crate) fn time_left(&self, file_text: &str) -> Option<Duration> {
        self.request(file_text, TIME_LEFT).ok()?.parse().ok().map(Duration::from_secs)
    }

    /// Returns the signature of `text`, unless the key is locked.
    pub(crate) fn sign(&self, file_text: &str, text: &[u8]) -> Option<Signature> {
        Signature::from_text(&self.request(file_text, text).ok()?).ok()
    }

    fn request(&self, file_text: &str, text: &[u8]) -> io::Result<String> {
        let mut stream = self.with_short_path(|path| UnixStream::connect(path))?;
        check_peer_user(&stream, Uid::effective())?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        stream.write_all(&[Digest::of(file_text.as_bytes()).to_string().as_bytes(), text].concat())?;
        stream.shutdown(Shutdown::Write)?;
        io::read_to_string(stream.take(MESSAGE_MAX as u64))
    }

    /// A socket's address is limited to 107 bytes, which a deep directory exceeds.
    #[cfg(target_os = "linux")]
    fn with_short_path<T>(&self, action: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
        use std::os::fd::AsRawFd as _;
        let directory = fs::File::open(crate::files::parent_dir(&self.socket).unwrap_or_else(|| Path::new(".")))?;
        let short = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
        action(&short.join(self.socket.file_name().unwrap_or_default()))
    }

    /// macOS has no path through a descriptor, so a key whose socket's path exceeds 103 bytes does not stay unlocked.
    #[cfg(target_os = "macos")]
    fn with_short_path<T>(&self, action: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
        action(&self.socket)
    }
}

fn check_peer_user(stream: &impl AsFd, user: Uid) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    let peer = nix::sys::socket::getsockopt(stream, nix::sys::socket::sockopt::PeerCredentials)?.uid();
    #[cfg(target_os = "macos")]
    let peer = nix::unistd::getpeereid(stream)?.0.as_raw();
    if peer == user.as_raw() { Ok(()) } else { Err(io::ErrorKind::PermissionDenied.into()) }
}

/// Runs as the process that [`UnlockedKey::start`] starts.
pub(crate) fn run_background_process() -> Result<(), Failure> {
    lucia_daemon::process::disable_core_dumps_and_ptrace()?;
    close_inherited_files()?;
    nix::unistd::setsid()?;
    let mut args = std::env::args_os().skip(1);
    let mut next = || args.next().ok_or_else(|| Failure::new("an argument is missing"));
    let socket = PathBuf::from(next()?);
    let lifetime = Duration::from_secs(next()?.to_string_lossy().parse()?);
    let file_sha256 = next()?.to_string_lossy().into_owned();
    let mut parent = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let listener = UnixListener::from(io::stdout().as_fd().try_clone_to_owned()?);
    // Allocate up front, because reallocating would leave copies of the key behind.
    let mut pem = Zeroizing::new(String::with_capacity(MESSAGE_MAX));
    parent.read_to_string(&mut pem)?;
    let service = SigningService::new(PrivateKey::from_pem(&pem)?, file_sha256, socket, lifetime)?;
    drop(pem);
    parent.write_all(&[0])?;
    Ok(service.serve(listener)?)
}

/// A pipe or a lock that the user's shell passed to luciactl must not stay open for minutes.
fn close_inherited_files() -> io::Result<()> {
    let numbers = fs::read_dir(OPEN_FILES)?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let numbers: Vec<RawFd> = numbers.collect();
    for number in numbers.into_iter().filter(|number| *number > 2) {
        // One of them was the listing itself, which is closed by now.
        let _ = nix::unistd::close(number);
    }
    Ok(())
}

struct SigningService {
    key: PrivateKey,
    file_sha256: String,
    socket: PathBuf,
    inode: u64,
    /// By the clock that also runs while the computer sleeps, and that cannot be set.
    deadline: Duration,
}

impl SigningService {
    fn new(key: PrivateKey, file_sha256: String, socket: PathBuf, lifetime: Duration) -> io::Result<Self> {
        let (inode, deadline) = (fs::metadata(&socket)?.ino(), SystemClock.since_boot().saturating_add(lifetime));
        Ok(Self { key, file_sha256, socket, inode, deadline })
    }

    fn owns_socket(&self) -> bool {
        fs::symlink_metadata(&self.socket).is_ok_and(|found| found.ino() == self.inode)
    }

    fn is_unlocked(&self) -> bool {
        SystemClock.since_boot() < self.deadline && self.owns_socket()
    }

    fn serve(&self, listener: UnixListener) -> io::Result<()> {
        listener.set_nonblocking(true)?;
        tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build()?.block_on(async {
            let listener = tokio::net::UnixListener::from_std(listener)?;
            while self.is_unlocked() {
                if let Ok(accepted) = timeout(TICK, listener.accept()).await {
                    // A caller that gets no reply asks for the passphrase.
                    let _ = timeout(TICK, self.answer(accepted?.0)).await;
                }
            }
            if self.owns_socket() { fs::remove_file(&self.socket) } else { Ok(()) }
        })
    }

    async fn answer(&self, mut stream: tokio::net::UnixStream) -> io::Result<()> {
        check_peer_user(&stream, Uid::effective())?;
        let mut request = Vec::new();
        (&mut stream).take(MESSAGE_MAX as u64).read_to_end(&mut request).await?;
        let reply = match request.strip_prefix(self.file_sha256.as_bytes()).filter(|_| self.is_unlocked()) {
            None => return Ok(()),
            Some([]) => self.key.public().to_pem(),
            Some(TIME_LEFT) => self.deadline.saturating_sub(SystemClock.since_boot()).as_secs().to_string(),
            Some(text) => self.key.sign(text).to_text(),
        };
        stream.write_all(reply.as_bytes()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lucia_proto::test_support::key;

    #[test]
    fn peer_of_another_user_is_refused() {
        let ((stream, _peer), own) = (UnixStream::pair().unwrap(), Uid::effective());
        assert!(check_peer_user(&stream, own).is_ok());
        assert!(check_peer_user(&stream, Uid::from_raw(own.as_raw() + 1)).is_err());
    }

    #[test]
    fn unlocked_key_signs_until_it_expires_or_is_locked() {
        let top = std::env::temp_dir().join(format!("luciactl-unlocked-{}", std::process::id()));
        let directory = top.join("deep".repeat(if cfg!(target_os = "macos") { 1 } else { 40 }));
        fs::create_dir_all(&directory).unwrap();
        let unlocked = UnlockedKey::of(&directory.join("owner.key"));
        for (seconds, locks) in [(3, false), (3600, true)] {
            let listener = unlocked.with_short_path(|path| UnixListener::bind(path)).unwrap();
            let (sha256, lifetime) = (Digest::of(b"file").to_string(), Duration::from_secs(seconds));
            let service = SigningService::new(key(7), sha256, unlocked.socket.clone(), lifetime).unwrap();
            let process = std::thread::spawn(move || service.serve(listener));
            let signature = unlocked.sign("file", b"text").unwrap();
            unlocked.public("file").unwrap().verify(b"text", &signature).unwrap();
            assert_eq!(unlocked.sign("another file", b"text"), None);
            if locks {
                unlocked.lock().unwrap();
                assert_eq!(unlocked.sign("file", b"text"), None);
            }
            process.join().unwrap().unwrap();
            assert!(unlocked.public("file").is_none() && !unlocked.socket.exists());
        }
        fs::remove_dir_all(top).unwrap();
    }
}
