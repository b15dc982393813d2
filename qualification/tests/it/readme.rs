//! Every command of the README and of docs exists as it is written: its program, its verb and its options.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use lucia_qualification::program::Program;

/// Programs that a Debian host provides.
const HOST: &[&str] = &[
    "age",
    "apt",
    "apt-get",
    "sed",
    "cd",
    "chmod",
    "chgrp",
    "journalctl",
    "mv",
    "rm",
    "runuser",
    "ssh",
    "ssh-add",
    "ssh-agent",
    "ssh-keygen",
    "sh",
    "pam-auth-update",
    "curl",
    "docker",
    "useradd",
    "tar",
    "umask",
    "install",
    "openssl",
    "shred",
    "systemctl",
    "systemd-sysusers",
    "systemd-tmpfiles",
    "test",
    "truncate",
    "genisoimage",
    "grpcurl",
    "gpg",
    "cargo",
    "jq",
    "touch",
    "editor",
    "echo",
    "nsenter",
    "printf",
    "ansible",
    "ansible-playbook",
    // On the host of a container.
    "pct",
    "incus",
];
const CARGO_BIN: &str = "~/.cargo/bin/";
/// Programs of ours.
const OURS: &[&str] = &[
    "lucia-connector",
    "lucia-controller",
    "lucia-enrollment-worker",
    "lucia-node-agent",
    "lucia-node-contact",
    "lucia-node-provision",
    "luciactl",
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_path_buf()
}

/// Where `cargo build --workspace --bins` put the programs.
fn built(program: &str) -> PathBuf {
    Path::new(env!("CARGO_BIN_EXE_lucia-qualification")).with_file_name(program)
}

fn documents() -> String {
    let mut files =
        ["README.md", "CONTRIBUTING.md", "SECURITY.md", "systemd/README.md"].map(|name| root().join(name)).to_vec();
    files.extend(std::fs::read_dir(root().join("docs")).unwrap().map(|entry| entry.unwrap().path()));
    files.iter().filter(|file| file.is_file()).map(|file| std::fs::read_to_string(file).unwrap()).collect()
}

/// Returns the lines of every shell block, and each Lucia command quoted in a sentence.
fn commands() -> Vec<String> {
    let text = documents();
    let blocks = text.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let prose: String = text.split("```").step_by(2).collect();
    let is_ours = |quoted: &&str| quoted.split_once([' ', '\n']).is_some_and(|(program, _)| OURS.contains(&program));
    let quoted = prose.split('`').skip(1).step_by(2).filter(is_ours);
    blocks.flat_map(str::lines).chain(quoted).map(str::to_owned).collect()
}

fn help(program: &str, verb: &[&str]) -> String {
    let path = built(program);
    assert!(path.is_file(), "not built: {}", path.display());
    let output = Program::Built(path).command().args(verb).arg("--help").output().unwrap();
    assert!(output.status.success(), "{program} {} --help: {}", verb.join(" "), output.status);
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn every_command_of_the_documents_exists() {
    let commands = commands();
    assert!(commands.len() > 15, "{commands:?}");
    let makefile = std::fs::read_to_string(root().join("Makefile")).unwrap();
    let parts = |line: &String| line.split('#').next().unwrap().split("&&").map(str::to_owned).collect::<Vec<_>>();
    let (mut helps, mut wrong) = (BTreeMap::new(), Vec::new());
    for line in commands.iter().flat_map(parts) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let words = match words.as_slice() {
            ["sudo" | "LUCIA_ALLOW_DOWNGRADE=1" | "SSH_AUTH_SOCK=$LUCIACTL_AUTH_SOCK", rest @ ..] => rest,
            ["TOKEN=$(cat", _, rest @ ..] => rest,
            all => all,
        };
        match words {
            [] | ["for" | "export" | "mkdir" | "printf", ..] | ["done"] => {}
            ["make", target, ..] => {
                assert!(makefile.contains(&format!("\n{target}: ")), "`{line}`: {target}");
            }
            [program, ..] if HOST.contains(program) => {}
            [program, rest @ ..] if OURS.contains(&program.trim_start_matches(CARGO_BIN)) => {
                let program = program.trim_start_matches(CARGO_BIN);
                let rest = rest.split(|word| ["--", "|"].contains(word) || word.contains("$(")).next().unwrap();
                let is_word = |word: &&str| word.bytes().all(|b| b.is_ascii_lowercase() || b == b'-');
                let verb: Vec<&str> =
                    rest.iter().copied().take_while(|word| is_word(word) && !word.starts_with('-')).collect();
                let help = helps.entry(format!("{program} {verb:?}")).or_insert_with(|| help(program, &verb));
                for option in rest.iter().filter(|word| word.starts_with('-') && word.len() > 1) {
                    let option = option.split('=').next().unwrap();
                    if !help.split([' ', ',', '\n', '[', ']', '=']).any(|word| word == option) {
                        wrong.push(format!("`{line}`: {program} {} has no {option}", verb.join(" ")));
                    }
                }
            }
            other => panic!("`{line}` starts with {:?}, which no test knows", other.first()),
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
