//! SSH keys as an owner gives them: by file or by fingerprint.

use std::path::Path;

use lucia_proto::base::limits::SSH_KEY_LINE_MAX;
use lucia_proto::orders::GrantKey;
use lucia_proto::orders::ssh_key::{BadSshFingerprint, SshFingerprint, SshKey};

use crate::input::{self, InputError};
use crate::output::{TerminalError, print_note, prompt};
use crate::problem::{FAILED, Failure, USAGE, problems};

problems! {
    /// Why a key was not accepted.
    pub(crate) enum SshKeyError {
        File(why: InputError) = "", USAGE, ["{why}"];
        Fingerprint(why: BadSshFingerprint) = "", USAGE, ["nothing was ordered: expected {why}"],
            ["copy it from luciactl keys list -o wide, or from ssh-keygen -l -f FILE"];
        Needed = "fingerprint_needed", USAGE, ["nothing was signed: the SSH key in this draft must be checked"],
            ["get its .pub file or its fingerprint from the person whose key it is, and pass that as --key"];
        Mismatch = "fingerprint_mismatch", FAILED, ["nothing was signed: the draft does not grant that SSH key"],
            ["check who drafted it in luciactl orders. To grant your key, use luciactl keys add"];
    }
}

/// Reads the single key in a public key file. Also returns the file's text.
pub(crate) fn read_public_key(file: &Path) -> Result<(SshKey, String), SshKeyError> {
    let text = input::read_file_or_stdin(file, SSH_KEY_LINE_MAX + 2, "the public key (the contents of its .pub file)")
        .map_err(SshKeyError::File)?;
    let invalid = |why: &str| SshKeyError::File(input::invalid_file_error(file, why));
    if text.contains("PRIVATE KEY") {
        return Err(invalid("this is a private key. Use the matching .pub file"));
    }
    Ok((text.parse::<SshKey>().map_err(|error| invalid(&error.to_string()))?, text))
}

/// Returns the fingerprint that was typed, or that of the key in the file that was typed.
pub(crate) fn parse_fingerprint_or_file(typed: &str) -> Result<SshFingerprint, Failure> {
    let text = if typed.starts_with("SHA256:") {
        typed.to_owned()
    } else {
        read_public_key(Path::new(typed))?.0.fingerprint()
    };
    Ok(text.parse().map_err(SshKeyError::Fingerprint)?)
}

/// Has the owner prove that a drafted grant is for the key that they mean. The controller could swap it, even for one that
/// this owner once granted to someone else.
pub(crate) fn confirm_granted_key(grant: &GrantKey, given: Option<&str>, assume_yes: bool) -> Result<(), Failure> {
    let expected = grant.key.key().fingerprint();
    let typed = if let Some(typed) = given {
        typed.to_owned()
    } else {
        print_note(&format!("This draft gives {} an SSH key.", grant.account));
        prompt("Its .pub file or fingerprint, from the person whose key it is: ", assume_yes)?
            .ok_or(SshKeyError::Needed)?
    };
    match typed.trim() {
        "" => Err(TerminalError::NotConfirmed.into()),
        typed if parse_fingerprint_or_file(typed)?.as_str() == expected => Ok(()),
        _ => Err(SshKeyError::Mismatch.into()),
    }
}
