//! RSA keys and certificate requests, by Debian's `openssl`. Choria needs RSA for certificates, and ring cannot generate it.

use std::io::Write as _;
use std::process::{Command, Stdio};

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::base::names::DnsName;
use zeroize::Zeroizing;

use crate::store::Secret;

/// Keys travel only through pipes.
#[expect(clippy::disallowed_methods, reason = "this is a command, not a daemon")]
fn run(arguments: &[&str], input: &[u8]) -> Result<Secret, Failure> {
    let mut command = Command::new("openssl");
    // The system's settings could add extensions to a request.
    command.args(arguments).env("OPENSSL_CONF", "/dev/null");
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
    let mut child = child.or_failed("cannot run openssl")?;
    if let Some(mut stdin) = child.stdin.take() {
        // If it has exited already, its status says so.
        let _ = stdin.write_all(input);
    }
    let output = child.wait_with_output()?;
    let verb = arguments.first().unwrap_or(&"");
    if output.status.success() {
        Ok(Zeroizing::new(output.stdout))
    } else {
        Err(Failure::new(format!("openssl {verb} failed")))
    }
}

/// Returns a new key in PKCS #1 PEM, as Choria reads it.
pub(crate) fn generate_key() -> Result<Secret, Failure> {
    run(&["genrsa", "-traditional", "2048"], &[])
}

/// Converts a key in DER to the same form.
pub(crate) fn key_to_pem(der: &[u8]) -> Result<Secret, Failure> {
    run(&["pkey", "-inform", "DER", "-traditional"], der)
}

/// Returns the public half of a key, as SubjectPublicKeyInfo in DER.
pub(crate) fn public_key(key_pem: &[u8]) -> Result<Secret, Failure> {
    run(&["pkey", "-pubout", "-outform", "DER"], key_pem)
}

pub(crate) fn create_csr(key_pem: &[u8], identity: &DnsName) -> Result<String, Failure> {
    let csr = run(&["req", "-new", "-sha256", "-key", "/dev/stdin", "-subj", &format!("/CN={identity}")], key_pem);
    let csr =
        csr.or_failed(format!("cannot request a certificate for {identity}, which may have 64 characters at most"))?;
    Ok(String::from_utf8_lossy(&csr).into_owned())
}
