//! A site's issuer and helper, and a machine's `lucia-node-provision`, without systemd.

use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::Command;
use std::{fs, io, thread};

use lucia_choria::jwt::SigningKey;
use lucia_daemon::failure::Failure;
use lucia_proto::pki::issuer::IssuerKey;
use serde_json::json;

/// The seed of the issuer of provisioning tokens.
pub const ISSUER_SEED: &str = "1111111111111111111111111111111111111111111111111111111111111111";
/// The seed that signs server JWTs.
pub const SIGNING_SEED: &str = "2222222222222222222222222222222222222222222222222222222222222222";

/// Returns the issuer's public key, and a provisioning token of it that never expires.
///
/// # Errors
/// Never, for these constants.
pub fn issuer_and_token() -> Result<(IssuerKey, String), Failure> {
    let key = SigningKey::parse(ISSUER_SEED)?;
    let token = key.sign_jwt(&json!({"purpose": "choria_provisioning", "extensions": {"site": "lab"}}))?;
    Ok((IssuerKey::from_hex(&key.ed25519_public_key().unwrap_or_default())?, token))
}

/// Writes a file with this mode, and its directories.
///
/// # Errors
/// If that fails.
pub fn write_file(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    path.parent().map(fs::create_dir_all).transpose()?;
    fs::write(path, text)?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

/// Does what the socket unit does, until this process ends: runs `dir/helper` for each connection to `dir/helper.sock`.
/// Returns the start of a `[provisioning]` section.
///
/// # Errors
/// If the socket cannot be created.
#[expect(clippy::disallowed_methods, reason = "it stands in for systemd")]
pub fn serve_helper(dir: &Path) -> io::Result<String> {
    let (socket, dir) = (dir.join("helper.sock"), dir.to_owned());
    let listener = UnixListener::bind(&socket)?;
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let mut runner = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../systemd/run-provisioning-helper"));
            runner.arg(dir.join("helper")).current_dir(&dir);
            thread::spawn(move || {
                runner.stdin(OwnedFd::from(stream.try_clone()?)).stdout(OwnedFd::from(stream)).status()
            });
        }
    });
    Ok(format!("[provisioning]\ndomain = \"example.org\"\nhelper-socket = {socket:?}\n"))
}

/// Installs the real program from `bin` on the machine at `root`. Its credentials are in `root/credentials`, and each of
/// its verbs is a line of `root/provision.log`.
///
/// # Errors
/// If a file cannot be written.
pub fn install_provision(root: &Path, bin: &Path) -> io::Result<()> {
    write_file(&root.join("etc/lucia/provision.toml"), "directory = '/credentials'\n", 0o644)?;
    let program = bin.join("lucia-node-provision");
    let script = format!("#!/bin/sh\ncd {root:?}\necho $1 >>provision.log\nexec {program:?} --root {root:?} \"$@\"\n");
    write_file(&root.join("usr/bin/lucia-node-provision"), &script, 0o755)
}
