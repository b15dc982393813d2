//! The only web server that guests reach. It listens inside a step's network, and fetches from outside it.
//!
//! | path | answered from |
//! |---|---|
//! | `/lucia/FILE` | our package repository |
//! | `/examples/FILE` | the step's copies of docs/examples |
//! | `/debian/...`, `/debian-security/...` | the host's mirrors, through the host's apt and so with its proxy settings |

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use lucia_proto::base::digest::Digest;
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{Shutdown, shutdown};

use crate::network::Network;
use crate::program::Program;

const LINE_MAX: u64 = 4096;
const IDLE_LIMIT: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub(super) struct WebRoots {
    pub(super) repository: PathBuf,
    pub(super) examples: PathBuf,
    /// Has each mirror's address in `NAME.url`, and the downloads that never change.
    pub(super) mirrors: PathBuf,
}

/// Dropping it stops the server.
#[derive(Debug)]
pub(super) struct WebServer {
    listener: TcpListener,
    missing: Receiver<String>,
}

impl WebServer {
    pub(super) fn start(network: &Network, roots: WebRoots) -> io::Result<Self> {
        let (namespace, address) =
            (File::open(format!("/proc/{}/ns/net", network.netns_pid()))?, network.host_address());
        // Only this thread enters the network. The socket stays there.
        let binder = std::thread::spawn(move || {
            setns(namespace, CloneFlags::CLONE_NEWNET)?;
            TcpListener::bind((address, 80))
        });
        let listener = binder.join().map_err(|_| io::Error::other("cannot listen in the network"))??;
        let (report_missing, missing) = channel();
        let (accepting, roots) = (listener.try_clone()?, Arc::new(roots));
        std::thread::spawn(move || {
            while let Ok((stream, _)) = accepting.accept() {
                let (roots, report_missing) = (Arc::clone(&roots), report_missing.clone());
                std::thread::spawn(move || roots.serve(&stream, &report_missing));
            }
        });
        Ok(Self { listener, missing })
    }

    /// Returns the paths that were not found since the last call.
    pub(super) fn missing_paths(&self) -> Vec<String> {
        self.missing.try_iter().collect()
    }
}

impl Drop for WebServer {
    fn drop(&mut self) {
        let _ = shutdown(self.listener.as_raw_fd(), Shutdown::Both);
    }
}

impl WebRoots {
    fn serve(&self, mut stream: &TcpStream, report_missing: &Sender<String>) -> io::Result<()> {
        stream.set_read_timeout(Some(IDLE_LIMIT))?;
        stream.set_nodelay(true)?;
        let (mut reader, mut path) = (BufReader::new(stream), String::new());
        loop {
            let mut line = String::new();
            if reader.by_ref().take(LINE_MAX).read_line(&mut line)? == 0 {
                return Ok(());
            }
            if let Some(request) = line.strip_prefix("GET /") {
                request.split(' ').next().unwrap_or_default().clone_into(&mut path);
            } else if line.trim().is_empty() {
                let path = std::mem::take(&mut path);
                let Ok(mut file) = self.open(&path) else {
                    let _ = report_missing.send(path);
                    stream.write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n")?;
                    continue;
                };
                let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", file.metadata()?.len());
                stream.write_all(head.as_bytes())?;
                io::copy(&mut file, &mut stream)?;
            }
        }
    }

    fn open(&self, path: &str) -> io::Result<File> {
        // The escapes that apt makes in package names. No other is accepted, so none can hide a `..`.
        let escapes = [("%2b", "+"), ("%2B", "+"), ("%7e", "~"), ("%7E", "~")];
        let path = escapes.iter().fold(path.to_owned(), |path, (escape, text)| path.replace(escape, text));
        let is_plain = path.chars().all(|c| c.is_ascii_alphanumeric() || "/._+~-".contains(c)) && !path.contains("..");
        let (root, rest) = path.split_once('/').filter(|_| is_plain).ok_or(io::ErrorKind::NotFound)?;
        match (root, rest.trim_start_matches('/')) {
            ("lucia", name) => File::open(self.repository.join(name)),
            ("examples", name) => File::open(self.examples.join(name)),
            (mirror, rest) => self.download(mirror, rest),
        }
    }

    fn download(&self, mirror: &str, path: &str) -> io::Result<File> {
        static DOWNLOADS: AtomicU64 = AtomicU64::new(0);
        let base = fs::read_to_string(self.mirrors.join(format!("{mirror}.url")))?;
        let url = format!("{}/{path}", base.trim().trim_end_matches('/'));
        let cached = self.mirrors.join(Digest::of(url.as_bytes()).to_string());
        if let Ok(file) = File::open(&cached) {
            return Ok(file);
        }
        let partial =
            cached.with_extension(format!("{}-{}", std::process::id(), DOWNLOADS.fetch_add(1, Ordering::Relaxed)));
        let mut apt = Program::AptHelper.command_with_time_limit();
        apt.envs(std::env::vars_os().filter(|(name, _)| name.to_string_lossy().ends_with("_proxy")));
        let status = apt.args(["-o", "APT::Sandbox::User=root", "download-file", &url]).arg(&partial).output()?.status;
        let file = File::open(&partial);
        if status.success() && (path.starts_with("pool/") || path.contains("/by-hash/")) {
            fs::rename(&partial, cached)?;
        } else {
            fs::remove_file(&partial)?;
        }
        if status.success() { file } else { Err(io::ErrorKind::NotFound.into()) }
    }
}
