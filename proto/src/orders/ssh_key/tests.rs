//! Which lines are accepted as keys. These are disposable keys whose private halves were not kept.

use super::*;

const ED25519: &str = concat!("ssh-ed25519 ", "AAAAC3NzaC1lZDI1NTE5AAAAIFNmpFiR81Ty15cVVljNq7KMn9Z1ot0e+1vH/NWJy47T");
const ECDSA: &str = concat!(
    "ecdsa-sha2-nistp256 ",
    "AAAAE2VjZHNhLXNoYTItbmlzdHAyNTYAAAAIbmlzdHAyNTYAAABBBBW7tnZ2A6UdyIVhQIduLmOJ3WwLYRaCDHqKB1P4HHLg/TpJ",
    "URUTcygvTNmlUo+LzQ4FLmnpebILECMXxYqbV6I="
);
const ECDSA_384: &str = concat!(
    "ecdsa-sha2-nistp384 ",
    "AAAAE2VjZHNhLXNoYTItbmlzdHAzODQAAAAIbmlzdHAzODQAAABhBMvQzZGZTt2x4lduVPhbWn7UxBxOgRNLfEYSe5Y+7XePgTmJ",
    "XUj95HQ9qG9yBddrubzxdy1HdvVU3tSkR5B6c+30AH0WPXzKqOzinIEnzMDk/FM5NGeK6ozDm6YXc+XQSg=="
);
const RSA: &str = concat!(
    "ssh-rsa ",
    "AAAAB3NzaC1yc2EAAAADAQABAAABAQDcG3gNW3CIHAtqIzVya++8KJjX/9UjAfRRDVGboW++wM1RBNpwZP/3rIkrFCnlJP8dB20B",
    "B2Zr9hPqRg6ljrow6a/jYRTq2qWGggBQApMvBVimALM3dTD2RnF/E1BmSFsiL0GuY1k4+M9ENxsBCUZJ/Y6TRvAu4pfriYrto2fc",
    "IIrehBvkAunSMy60J8/N9QmKzLtmGcMP5SyTRXa9mhhw6+E2GLZE0xQyHDzG9dp80zXrmBDH6gp5np9jfZJWwSFcWA8mngfernNu",
    "CaWYMeMDa352RCFEL7LwB8HZssWwgnMmvWOnuwIwoqFyPKw5O5rygZ9O0joBAq8p4LtmNyF7"
);
const FIDO_ED25519: &str = concat!(
    "sk-ssh-ed25519@openssh.com ",
    "AAAAGnNrLXNzaC1lZDI1NTE5QG9wZW5zc2guY29tAAAAIFNmpFiR81Ty15cVVljNq7KMn9Z1ot0e+1vH/NWJy47TAAAABHNzaDo="
);
const FIDO_ECDSA: &str = concat!(
    "sk-ecdsa-sha2-nistp256@openssh.com ",
    "AAAAInNrLWVjZHNhLXNoYTItbmlzdHAyNTZAb3BlbnNzaC5jb20AAAAIbmlzdHAyNTYAAABBBBW7tnZ2A6UdyIVhQIduLmOJ3WwL",
    "YRaCDHqKB1P4HHLg/TpJURUTcygvTNmlUo+LzQ4FLmnpebILECMXxYqbV6IAAAAIc3NoOndvcms="
);
const RSA_1024: &str = concat!(
    "ssh-rsa ",
    "AAAAB3NzaC1yc2EAAAADAQABAAAAgQDcYoi9aSKmuqXPt0mrtKlRwi9YzBhEqUaNkFzIuTnEAufd3q8f7x5/psSWAmOC+FOUCR8R",
    "C1sbm9cmC9he91Qk4CQYvtTHfO5R0nu2Jy1l71enk76C5jjEIzQGdTHN4bZlWTK6crtE+0Y0Urvhjz83TbfYMvbk4SS/F+r37lWY",
    "3w=="
);

#[track_caller]
fn assert_refused(line: &str, want: BadSshKey) {
    assert_eq!(line.parse::<SshKey>(), Err(want), "{line:?}");
}

/// `line` with the bytes of its blob changed by `change`.
fn with_changed_blob(line: &str, change: impl FnOnce(&mut Vec<u8>)) -> String {
    let (kind, blob) = line.split_once(' ').unwrap();
    let mut blob = STANDARD.decode(blob).unwrap();
    change(&mut blob);
    format!("{kind} {}", STANDARD.encode(blob))
}

#[test]
fn five_key_kinds_parse_to_canonical_text() {
    for (line, kind) in [
        (ED25519, SshKeyKind::Ed25519),
        (ECDSA, SshKeyKind::EcdsaP256),
        (RSA, SshKeyKind::Rsa),
        (FIDO_ED25519, SshKeyKind::FidoEd25519),
        (FIDO_ECDSA, SshKeyKind::FidoEcdsaP256),
    ] {
        for spelled in [line.to_owned(), format!("{line} alice@home, work"), format!("{line}\n"), format!("{line} ")] {
            let key: SshKey = spelled.parse().unwrap();
            assert_eq!((key.kind(), key.to_string().as_str()), (kind, line), "{spelled:?}");
        }
        let json = serde_json::to_string(&line.parse::<SshKey>().unwrap()).unwrap();
        assert_eq!(serde_json::from_str::<SshKey>(&json).unwrap().to_string(), line);
    }
}

#[test]
fn options_and_extra_lines_are_refused() {
    for options in
        ["command=\"id\" ", "from=\"*\" ", "cert-authority ", "environment=\"A=b\" ", "restrict,pty ", "# ", " "]
    {
        assert_refused(&format!("{options}{ED25519}"), BadSshKey::Kind);
    }
    for inside in ["\n", "\r", "\0", "\t", "\u{1b}[31m", "\u{202e}"] {
        assert_refused(&format!("{ED25519} a{inside}{ED25519}"), BadSshKey::Line);
    }
    assert_refused(&format!("{ED25519} {}", "a".repeat(1 << 20)), BadSshKey::Line);
    assert_refused(&format!("{ED25519}\n\n"), BadSshKey::Line);
    assert_refused("", BadSshKey::Kind);
}

#[test]
fn blob_must_be_one_key_of_named_kind() {
    assert_refused("ssh-ed25519", BadSshKey::Blob);
    assert_refused(ECDSA.trim_end_matches('='), BadSshKey::Base64);
    assert_refused(&ED25519.replace("AAAA", "AA-_"), BadSshKey::Base64);
    assert_refused(&ED25519.replace("ssh-ed25519", "ssh-dss"), BadSshKey::Kind);
    assert_refused(ECDSA_384, BadSshKey::Kind);
    assert_refused(&ED25519.replace("ssh-ed25519 ", "ssh-rsa "), BadSshKey::Blob);
    assert_refused(&ED25519.replace("ssh-ed25519 ", "ssh-ed25519  "), BadSshKey::Blob);
    assert_refused(&ECDSA_384.replace("ecdsa-sha2-nistp384 ", "ecdsa-sha2-nistp256 "), BadSshKey::Blob);
    for line in [ED25519, ECDSA, RSA, FIDO_ED25519, FIDO_ECDSA] {
        assert_refused(&with_changed_blob(line, |blob| blob.push(0)), BadSshKey::Blob);
        assert_refused(&with_changed_blob(line, |blob| blob.truncate(blob.len() - 1)), BadSshKey::Blob);
        assert_refused(&with_changed_blob(line, Vec::clear), BadSshKey::Blob);
    }
    // Off the curve, and the compressed form of a point.
    assert_refused(&with_changed_blob(ECDSA, |blob| *blob.last_mut().unwrap() ^= 1), BadSshKey::Blob);
}

#[test]
fn fido_key_needs_an_ssh_application() {
    let application = |text: &[u8]| {
        with_changed_blob(FIDO_ED25519, |blob| {
            blob.truncate(blob.len() - 8);
            blob.extend(u32::try_from(text.len()).unwrap().to_be_bytes());
            blob.extend(text);
        })
    };
    assert_eq!(application(b"ssh:"), FIDO_ED25519);
    assert!(application(&[&b"ssh:"[..], &[b'a'; 251]].concat()).parse::<SshKey>().is_ok());
    for other in [
        &b""[..],
        b"ssh",
        b"https://a.example",
        b"ssh: ",
        b"ssh:\n",
        b"ssh:\xff",
        &[&b"ssh:"[..], &[b'a'; 252]].concat(),
    ] {
        assert_refused(&application(other), BadSshKey::Blob);
    }
    // Neither kind is accepted as the other, or as the key it wraps.
    assert_refused(&FIDO_ED25519.replace("sk-ssh-ed25519@openssh.com ", "ssh-ed25519 "), BadSshKey::Blob);
    assert_refused(&ED25519.replace("ssh-ed25519 ", "sk-ssh-ed25519@openssh.com "), BadSshKey::Blob);
    assert_refused(
        &FIDO_ED25519.replace("sk-ssh-ed25519@openssh.com ", "sk-ssh-ed25519-cert-v01@openssh.com "),
        BadSshKey::Kind,
    );
}

#[test]
fn rsa_key_needs_valid_size_and_exponent() {
    assert_refused(RSA_1024, BadSshKey::Rsa);
    // The three-byte exponent follows the kind, at offset 4 + 7 + 4.
    for exponent in [[1, 0, 2], [0x7f, 0, 0]] {
        assert_refused(&with_changed_blob(RSA, |blob| blob[15..18].copy_from_slice(&exponent)), BadSshKey::Rsa);
    }
    // Non-minimal, zero, and negative.
    for exponent in [[0, 0, 3], [0, 1, 1], [0x80, 0, 1]] {
        assert_refused(&with_changed_blob(RSA, |blob| blob[15..18].copy_from_slice(&exponent)), BadSshKey::Blob);
    }
}

#[test]
fn fingerprint_matches_ssh_keygen() {
    for (line, shown) in [
        (ED25519, "SHA256:uNHxz55xlS2v/BpcS3gQySWW2xnxHfb2nu2RmrK5BT0"),
        (FIDO_ED25519, "SHA256:mxVLnr1rJcm4QbhONhg+MIQTMSUdhbGurrLrnaGVKQU"),
        (FIDO_ECDSA, "SHA256:pMvHnqAfp83a/ox9wrNeslQoNyiQ9I7Dp6b2ZuAgmso"),
    ] {
        assert_eq!(line.parse::<SshKey>().unwrap().fingerprint(), shown);
    }
}
