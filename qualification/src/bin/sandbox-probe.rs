//! Stands in for a daemon inside its unit's sandbox: runs the checks in `/etc/lucia/<its name>.probe`, reports READY,
//! and keeps running.
//!
//! Each line is a keyword and its arguments: `write DIR`, `refused DIR` (nothing can be created there), `read FILE`,
//! `hidden PATH`, `noexec PROGRAM`, `same FILE FILE` (same device and inode), `connect ADDRESS:PORT`, `alone
//! ADDRESS:PORT` (unreachable), `mapped PATH` (its owner and group are not shown as nobody). Prints any failed checks
//! and exits with 1.

use std::fs;
use std::io;
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::ExitCode;

use nix::unistd::{AccessFlags, access};

/// The id shown for an owner that is unmapped in a user namespace.
const NOBODY: u32 = 65534;

fn main() -> ExitCode {
    // The worker's unit runs this first, outside the sandbox.
    if std::env::args_os().any(|arg| arg == "protect-root-key") {
        return ExitCode::SUCCESS;
    }
    let own = std::env::args_os().next().unwrap_or_default();
    let name = Path::new(&own).file_name().unwrap_or_default().to_string_lossy().into_owned();
    let list = match fs::read_to_string(format!("/etc/lucia/{name}.probe")) {
        Ok(list) => list,
        Err(err) => {
            eprintln!("{name}.probe: {err}");
            return ExitCode::FAILURE;
        }
    };
    let broken: Vec<&str> = list.lines().filter(|line| !check_passes(line)).collect();
    if !broken.is_empty() {
        eprintln!("does not hold: {}", broken.join("; "));
        return ExitCode::FAILURE;
    }
    if let Err(err) = notify_ready() {
        eprintln!("cannot send READY: {err}");
        return ExitCode::FAILURE;
    }
    loop {
        std::thread::park();
    }
}

fn check_passes(line: &str) -> bool {
    let words: Vec<&str> = line.split(' ').collect();
    match words.as_slice() {
        ["write", directory] => create_file_in(directory).is_ok(),
        ["refused", directory] => create_file_in(directory).is_err(),
        ["read", file] => fs::read(file).is_ok(),
        ["hidden", path] => fs::read_dir(path).is_err() && fs::read(path).is_err(),
        ["noexec", program] => access(*program, AccessFlags::X_OK).is_err(),
        ["mapped", path] => fs::metadata(path).is_ok_and(|meta| meta.uid() != NOBODY && meta.gid() != NOBODY),
        ["connect", address] => TcpStream::connect(address).is_ok(),
        ["alone", address] => TcpStream::connect(address).is_err(),
        ["same", one, other] => {
            let id = |path| fs::metadata(path).map(|meta| (meta.dev(), meta.ino()));
            matches!((id(one), id(other)), (Ok(a), Ok(b)) if a == b)
        }
        _ => false,
    }
}

fn create_file_in(directory: &str) -> io::Result<()> {
    fs::write(Path::new(directory).join("probe"), "x")
}

fn notify_ready() -> io::Result<()> {
    let socket = std::env::var_os("NOTIFY_SOCKET").ok_or(io::ErrorKind::NotFound)?;
    UnixDatagram::unbound()?.send_to(b"READY=1", Path::new(&socket)).map(drop)
}
