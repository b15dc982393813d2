//! Runs the site's helper through systemd's socket, so that it has a network and the worker has none.
//!
//! The other end is `run-provisioning-helper`. It sends the helper's output, then a line with its exit status.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use lucia_choria::helper::{HelperInput, HelperOutput};
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::node::provisioning::HELPER_OUTPUT_MAX;
use zeroize::Zeroizing;

const HELPERS_AT_ONCE: usize = 4;
/// The helper's 10 s, which the other end enforces, and time for systemd to start it.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Room for the line with the exit status.
const TRAILER_MAX: usize = 4;
const TOO_SLOW: &str = "it did not finish within 10 s";

/// Runs the helper once.
///
/// # Errors
/// If it cannot be started, fails, is slow, or prints anything but its JSON.
pub fn run(socket: &Path, input: &HelperInput) -> Result<HelperOutput, Failure> {
    let mut stream = UnixStream::connect(socket).map_err(|error| {
        let hint = match error.kind() {
            ErrorKind::PermissionDenied => "Run this as root",
            _ => "Create /etc/lucia/provisioning-helper, and run: systemctl restart lucia-enrollment-worker",
        };
        Failure::new(format!("cannot connect to {}: {error}. {hint}", socket.display()))
    })?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    // A helper need not read its input.
    let _ =
        stream.write_all(&Zeroizing::new(serde_json::to_vec(input)?)).and_then(|()| stream.shutdown(Shutdown::Write));
    let bytes = read_until_deadline(&mut stream)?;
    let split = bytes.iter().rposition(|byte| *byte == b'\n').and_then(|at| bytes.split_at_checked(at));
    let (output, status) = split.unwrap_or_default();
    match str::from_utf8(status).ok().and_then(|status| status.trim().parse::<u8>().ok()) {
        Some(0) => HelperOutput::parse(output),
        Some(124 | 137) => Err(Failure::new(TOO_SLOW)),
        Some(126 | 127) => Err(Failure::new(
            "it cannot be run, or uses a command that is not installed. Check that /etc/lucia/provisioning-helper has mode 0755 and Unix line endings",
        )),
        Some(status) => Err(Failure::new(format!("it exited with status {status}"))),
        None => Err(Failure::new("it ended without an exit status")),
    }
}

fn read_until_deadline(stream: &mut UnixStream) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let (elapsed, mut bytes, mut buffer) =
        (crate::start_stopwatch(), Zeroizing::new(Vec::new()), Zeroizing::new([0; 8192]));
    while bytes.len() <= HELPER_OUTPUT_MAX + TRAILER_MAX {
        let left = TIMEOUT.checked_sub(elapsed()).filter(|left| !left.is_zero());
        stream.set_read_timeout(Some(left.ok_or_else(|| Failure::new(TOO_SLOW))?))?;
        match stream.read(buffer.as_mut_slice()) {
            Ok(0) => return Ok(bytes),
            Ok(count) => bytes.extend(buffer.iter().take(count)),
            Err(error) if error.kind() == ErrorKind::ConnectionReset => return Ok(bytes),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(error) => return Err(error).or_failed("cannot read its output"),
        }
    }
    Err(Failure::new("it printed more than 1 MiB"))
}

/// One run of the helper. If it is dropped before its turn, it is skipped.
pub(super) struct HelperRun {
    pub(super) input: HelperInput,
    pub(super) result: OnceLock<Result<HelperOutput, Failure>>,
}

/// The threads that wait for helpers. They end when this is dropped.
pub(super) struct HelperPool(Sender<Weak<HelperRun>>);

impl HelperPool {
    pub(super) fn start(socket: &Path) -> Result<Self, Failure> {
        let (sender, receiver) = mpsc::channel::<Weak<HelperRun>>();
        let receiver = Arc::new(Mutex::new(receiver));
        for _ in 0..HELPERS_AT_ONCE {
            let (receiver, socket) = (Arc::clone(&receiver), socket.to_owned());
            std::thread::Builder::new().name("helper".to_owned()).spawn(move || {
                let next = || receiver.lock().unwrap_or_else(PoisonError::into_inner).recv().ok();
                for job in std::iter::from_fn(next).filter_map(|job| job.upgrade()) {
                    job.result.get_or_init(|| run(&socket, &job.input));
                }
            })?;
        }
        Ok(Self(sender))
    }

    pub(super) fn submit(&self, input: HelperInput) -> Arc<HelperRun> {
        let job = Arc::new(HelperRun { input, result: OnceLock::new() });
        // The threads outlive the sender.
        let _ = self.0.send(Arc::downgrade(&job));
        job
    }
}
