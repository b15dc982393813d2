//! Signing with an ssh-agent (draft-miller-ssh-agent, section "Private key operations"; RFC 5656 section 3.1.2).
//!
//! The protocol does not reveal whether a key was added with confirmation, or whether the agent is forwarded elsewhere.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use lucia_proto::orders::ssh_key::SshKey;
use lucia_proto::pki::key::Signature;

use crate::files::display_path;
use crate::problem::{FAILED, problems};

const FAILURE: u8 = 5;
const SIGN_REQUEST: u8 = 13;
const SIGN_RESPONSE: u8 = 14;
/// A response has about 110 bytes.
const RESPONSE_MAX: usize = 1024;
/// The first variable that is set names the socket. `ssh -A` never forwards the first one.
const SOCKETS: [&str; 2] = ["LUCIACTL_AUTH_SOCK", "SSH_AUTH_SOCK"];

problems! {
    /// Why the ssh-agent gave no signature.
    pub(crate) enum SshAgentError {
        NotSet = "ssh_agent_unreachable", FAILED, ["your owner key is in an ssh-agent, but no agent is set"],
            ["Set LUCIACTL_AUTH_SOCK or SSH_AUTH_SOCK to the agent's socket."];
        Io(socket: PathBuf, error: io::Error) = "ssh_agent_unreachable", FAILED,
            ["cannot reach the ssh-agent at {}: {error}", display_path(socket)],
            ["Start the agent, and add your owner key with: ssh-add -c KEYFILE"];
        Forwarded(socket: PathBuf) = "ssh_agent_forwarded", FAILED,
            ["the ssh-agent at {} is forwarded from another computer, so root on this one could sign as you", display_path(socket)],
            ["Run luciactl on the computer that has the key, and do not forward an agent that holds an owner key."];
        Declined(key: String) = "ssh_agent_declined", FAILED,
            ["the ssh-agent did not sign with {key}: the key is not loaded, or the confirmation was declined"],
            ["Check with ssh-add -l, and add the key with: ssh-add -c KEYFILE. Confirming needs an ssh-askpass program."];
        Invalid = "ssh_agent_invalid", FAILED, ["the ssh-agent's response is not a valid signature of your owner key"],
            ["Check that the socket belongs to your ssh-agent."];
    }
}

/// Asks the agent to sign `text`, and verifies the signature. Blocks while the user confirms.
pub(crate) fn sign(key: &SshKey, text: &[u8]) -> Result<Signature, SshAgentError> {
    let socket = SOCKETS.into_iter().filter_map(std::env::var_os).find(|path| !path.is_empty());
    let socket = PathBuf::from(socket.ok_or(SshAgentError::NotSet)?);
    let failed = |error| SshAgentError::Io(socket.clone(), error);
    let mut agent = UnixStream::connect(&socket).map_err(failed)?;
    if is_forwarded(&agent) {
        return Err(SshAgentError::Forwarded(socket));
    }
    let request = [&[SIGN_REQUEST][..], &encode_ssh_string(key.blob()), &encode_ssh_string(text), &[0; 4]].concat();
    agent.write_all(&encode_ssh_string(&request)).map_err(failed)?;
    let mut length = [0; 4];
    agent.read_exact(&mut length).map_err(failed)?;
    let length = usize::try_from(u32::from_be_bytes(length)).ok().filter(|length| *length <= RESPONSE_MAX);
    let mut response = vec![0; length.ok_or(SshAgentError::Invalid)?];
    agent.read_exact(&mut response).map_err(failed)?;
    if response == [FAILURE] {
        return Err(SshAgentError::Declined(key.fingerprint()));
    }
    let is_valid = |signature: &Signature| key.to_p256().is_some_and(|key| key.verify(text, signature).is_ok());
    parse_signature(&response).filter(is_valid).ok_or(SshAgentError::Invalid)
}

/// Whether an SSH server listens on the socket. This catches a mistake; an attacker would not use luciactl.
#[cfg(target_os = "linux")]
fn is_forwarded(agent: &UnixStream) -> bool {
    use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
    let Ok(peer) = getsockopt(agent, PeerCredentials) else { return false };
    std::fs::read_to_string(format!("/proc/{}/comm", peer.pid()))
        .is_ok_and(|program| program.starts_with("sshd") || program.starts_with("dropbear"))
}

/// macOS has no file that names the peer's program. In an SSH session, `SSH_AUTH_SOCK` is the forwarded agent.
#[cfg(target_os = "macos")]
fn is_forwarded(_agent: &UnixStream) -> bool {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    is_set("SSH_CONNECTION") && !is_set("LUCIACTL_AUTH_SOCK")
}

fn encode_ssh_string(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes(), bytes].concat()
}

fn split_first_ssh_string(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)
}

/// Extracts the signature from a response, without verifying it.
fn parse_signature(response: &[u8]) -> Option<Signature> {
    let (blob, _) = split_first_ssh_string(response.strip_prefix(&[SIGN_RESPONSE])?)?;
    let (_algorithm, rest) = split_first_ssh_string(blob)?;
    let (r, rest) = split_first_ssh_string(split_first_ssh_string(rest)?.0)?;
    let (s, _) = split_first_ssh_string(rest)?;
    // An mpint has a leading zero only if its top bit is set.
    let padded = |number: &[u8]| {
        let digits = number.strip_prefix(&[0]).unwrap_or(number);
        Some([&vec![0; 32_usize.checked_sub(digits.len())?], digits].concat())
    };
    <[u8; 64]>::try_from([padded(r)?, padded(s)?].concat()).ok().map(Signature::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(r: &[u8], s: &[u8]) -> Vec<u8> {
        let blob = [
            encode_ssh_string(b"ecdsa-sha2-nistp256"),
            encode_ssh_string(&[encode_ssh_string(r), encode_ssh_string(s)].concat()),
        ]
        .concat();
        [vec![SIGN_RESPONSE], encode_ssh_string(&blob)].concat()
    }

    #[test]
    fn signature_numbers_are_padded_and_truncated_responses_refused() {
        let whole = response(&[&[0][..], &[0x80; 32]].concat(), &[7; 31]);
        let want: [u8; 64] = [&[0x80; 32][..], &[0], &[7; 31]].concat().try_into().unwrap();
        assert_eq!(parse_signature(&whole), Some(want.into()));
        for length in 0..whole.len() {
            assert_eq!(parse_signature(&whole[..length]), None, "{length}");
        }
        assert_eq!(parse_signature(&response(&[1; 33], &[1; 31])), None);
    }
}
