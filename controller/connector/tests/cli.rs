//! The real binary: its exit codes, and what it prints about its settings.

#![expect(clippy::unwrap_used, reason = "helpers of tests stop the test where it stands")]

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;
use std::process::Command;

use lucia_people::api::token::TokenSecret;
use lucia_proto::base::digest::Digest;
use lucia_tests::programs::Scratch;
use nix::unistd::{User, geteuid};

/// Returns the exit code, and everything that it printed.
#[expect(clippy::disallowed_methods, reason = "the tests of a program start it")]
fn run(args: &[&str]) -> (i32, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_lucia-connector")).args(args).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn write_private(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    // Where the connector is installed, root reads the settings as its user.
    if let Some(user) = User::from_name("lucia-connector").unwrap().filter(|_| geteuid().is_root()) {
        for owned in [path, path.parent().unwrap()] {
            chown(owned, Some(user.uid.as_raw()), None).unwrap();
        }
    }
}

#[test]
fn invalid_usage_exits_with_64() {
    for args in [&[][..], &["strat"], &["setup", "https://controller.example.org"]] {
        assert_eq!(run(args).0, 64, "{args:?}");
    }
    assert_eq!(run(&["--version"]), (0, format!("lucia-connector {}\n", env!("CARGO_PKG_VERSION"))));
}

#[test]
fn misplaced_secret_is_not_repeated() {
    for line in [
        "https://example.org/SECRET",
        "add https://example.org/SECRET",
        "add ntfy https://example.org/a --token SECRET",
        "add ntfy --token=SECRET",
        "add ntfy --password=SECRET",
        "add slack --name https://example.org/SECRET",
        "add slack https://example.org/SECRET --user me",
        "add email SECRET",
        "remove https://example.org/SECRET",
    ] {
        let (code, text) = run(&line.split(' ').collect::<Vec<_>>());
        assert!(code == 64 && !text.contains("SECRET"), "{line}: {text}");
    }
}

#[test]
fn every_command_refuses_invalid_settings_in_the_same_words() {
    let scratch = Scratch::new("connector-cli").unwrap();
    let (settings, token) = (scratch.path().join("connector.toml"), TokenSecret::from_random(&[1; 32]));
    let path = settings.to_str().unwrap();
    write_private(&settings, "[alerts.chat]\nslack = 'https://example.org/SECRET'");
    let (code, text) = run(&["check-config", path]);
    assert!(code == 0 && text.contains("1 receiver"), "{text}");
    let (code, text) = run(&["plan", "--config", path]);
    assert!(code == 78 && text.contains("lucia-connector setup"), "{text}");

    let credentials =
        format!("controller = 'https://127.0.0.1:9'\nroot-sha256 = '{}'\ntoken = '{}'", Digest::ZERO, token.reveal());
    write_private(&settings.with_extension("credentials"), &credentials);
    write_private(&settings, "[alerts.chat]\nslack = 'http://8.8.8.8/SECRET'");
    let (code, text) = run(&["check-config", path]);
    assert!(code == 78 && text.contains("alerts.chat.slack") && !text.contains("SECRET"), "{text}");
    for verb in ["run", "plan", "adopt"] {
        assert_eq!(run(&[verb, "--config", path]), (code, text.clone()), "{verb}");
    }
}
