//! Commands run as root, and every worker command that a program or page prints.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use nix::unistd::{Gid, Uid, chown};

use crate::site::{RunOutput, Site, command, run_with};

/// The worker's user and the controller's: neither is root.
const WORKER: u32 = 64_999;
const CONTROLLER: u32 = 64_997;

/// Every verb, with arguments that reach the worker's directory.
const VERBS: [&[&str]; 24] = [
    &["status"],
    &["status", "--json"],
    &["once"],
    &["pending"],
    &["approve", "1a2b-3c4d-5e6f", "--fingerprint", "00"],
    &["remove", "n1"],
    &["remove", "n1", "--yes"],
    &["dismiss", "n1"],
    &["label", "--set", "role=db", "n1"],
    &["release-lapse", "n1", "--code", "1a2b-3c4d-5e6f"],
    &["rename", "n1", "n2"],
    &["owner", "pending"],
    &["owner", "list"],
    &["owner", "approve", "1a2b-3c4d-5e6f", "--fingerprint", "00"],
    &["owner", "reject", "1a2b-3c4d-5e6f"],
    &["owner", "remove", "alice", "--yes"],
    &["roster", "show"],
    &["roster", "policy", "show"],
    &["roster", "policy", "set", "ssh-key=two-owners", "--yes"],
    &["roster", "page-kinds"],
    &["audit", "anchors"],
    &["audit", "accept"],
    &["prepare-directory", "--check"],
    &["sign-directory", "--csr", "-", "--out", "-"],
];

fn all_paths(dir: &Path) -> Vec<PathBuf> {
    let mut found = vec![dir.to_path_buf()];
    if fs::symlink_metadata(dir).unwrap().is_dir() {
        found.extend(fs::read_dir(dir).unwrap().flat_map(|entry| all_paths(&entry.unwrap().path())));
    }
    found
}

fn chown_recursive(dir: &Path, uid: u32, gid: u32) {
    all_paths(dir).iter().for_each(|path| chown(path, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid))).unwrap());
}

#[track_caller]
fn assert_owned_by_worker(dir: &Path, verb: &[&str]) {
    for path in all_paths(dir) {
        assert_eq!(fs::symlink_metadata(&path).unwrap().uid(), WORKER, "{verb:?}: {}", path.display());
    }
}

/// A site as `make install` creates it, with three users.
fn installed_site() -> Site {
    let site = Site::bare("");
    fs::set_permissions(site.scratch.path(), PermissionsExt::from_mode(0o755)).unwrap();
    let settings = site.path("worker.toml");
    let group = format!("group = {WORKER}");
    let text: String = fs::read_to_string(&settings).unwrap().lines().fold(String::new(), |text, line| {
        let line = match line.split(" = ").next() {
            Some("controller-user") => &format!("controller-user = {CONTROLLER}"),
            Some("group") => &group,
            _ => line,
        };
        text + line + "\n"
    });
    fs::write(&settings, text).unwrap();
    fs::set_permissions(&settings, PermissionsExt::from_mode(0o644)).unwrap();
    chown_recursive(&site.path("controller"), CONTROLLER, WORKER);
    for answers in ["enrollment-responses", "owner-responses"] {
        let path = site.path("controller/nodes").join(answers);
        if path.exists() {
            chown_recursive(&path, WORKER, WORKER);
        }
    }
    for path in all_paths(&site.path("controller")) {
        let mode = if path.is_dir() { 0o2750 } else { 0o640 };
        fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
    }
    fs::create_dir_all(site.path("worker")).unwrap();
    fs::set_permissions(site.path("worker"), PermissionsExt::from_mode(0o700)).unwrap();
    chown_recursive(&site.path("worker"), WORKER, WORKER);
    site
}

/// The same command by the worker's own user, as systemd, `sudo -u` and `runuser` start it.
fn run_as_worker(settings: &Path, args: &[&str]) -> RunOutput {
    use std::os::unix::process::CommandExt as _;
    let output = command().args(args).arg("--config").arg(settings).uid(WORKER).gid(WORKER).output().unwrap();
    RunOutput {
        code: output.status.code(),
        out: String::from_utf8(output.stdout).unwrap(),
        err: String::from_utf8(output.stderr).unwrap(),
    }
}

#[test]
fn root_runs_every_verb_as_the_worker_user() {
    let site = installed_site();
    let (home, settings) = (site.path("worker"), site.path("worker.toml"));
    site.run(&["init"]).exit(0);
    assert_owned_by_worker(&home, &["init"]);
    for verb in VERBS {
        let by_root = run_with(&settings, verb);
        assert_owned_by_worker(&home, verb);
        let by_user = run_as_worker(&settings, verb);
        assert_eq!(by_root.code, by_user.code, "{verb:?}: {}{}\n{}", by_root.out, by_root.err, by_user.err);
        for ran in [&by_root, &by_user] {
            let text = ran.out.clone() + &ran.err;
            assert!(!text.contains("chown"), "{verb:?}: {text}");
            assert!(!text.contains("ermission denied") && !text.contains("uid 0"), "{verb:?}: {text}");
        }
    }
    let mut by_stranger = command();
    std::os::unix::process::CommandExt::uid(&mut by_stranger, WORKER + 7);
    let shown = by_stranger.arg("status").arg("--config").arg(&settings).output().unwrap();
    assert!(shown.stdout.is_empty() && String::from_utf8_lossy(&shown.stderr).contains("as root"), "{shown:?}");
    // Files that the caller names are read as the caller: the worker's user cannot read this one.
    let key = site.path("root.key");
    fs::copy(home.join("ca/root.key"), &key).unwrap();
    fs::set_permissions(&key, PermissionsExt::from_mode(0o600)).unwrap();
    run_with(&settings, &["retire-key", "--root-key", key.to_str().unwrap()]).exit(0);
    assert_owned_by_worker(&home, &["retire-key"]);
    run_with(&settings, &["once"]).exit(0);
    assert_owned_by_worker(&home, &["once"]);
}

#[test]
fn root_key_is_moved_out_of_the_workers_reach() {
    let site = installed_site();
    site.run(&["init"]).exit(0);
    let (old, new) = (site.path("worker/ca/root.key"), site.path("worker-root-key/root.key"));
    let key = fs::read(&old).unwrap();
    let restore = |bytes: &[u8]| {
        fs::write(&old, bytes).unwrap();
        fs::set_permissions(&old, PermissionsExt::from_mode(0o600)).unwrap();
        chown_recursive(&old, WORKER, WORKER);
    };
    run_as_worker(&site.path("worker.toml"), &["protect-root-key"]).exit(1);
    // The first start, a later one, and one after an older backup was restored.
    for is_restored in [false, false, true] {
        if is_restored {
            restore(&key);
        }
        site.run(&["protect-root-key"]).exit(0);
        assert!(!old.exists() && fs::read(&new).unwrap() == key);
    }
    for path in all_paths(&site.path("worker-root-key")) {
        let metadata = fs::metadata(&path).unwrap();
        assert_eq!((metadata.uid(), metadata.mode() & 0o077), (0, 0), "{}", path.display());
    }
    assert!(site.run(&["status"]).out.contains(new.to_str().unwrap()));
    // A stolen worker can neither replace the key nor have root read another file.
    restore(b"another key");
    site.run(&["protect-root-key"]).exit(1);
    fs::remove_file(&old).unwrap();
    std::os::unix::fs::symlink(&new, &old).unwrap();
    site.run(&["protect-root-key"]).exit(1);
    assert_eq!(fs::read(&new).unwrap(), key);
}

#[test]
fn root_cannot_init_without_a_state_directory() {
    let site = installed_site();
    fs::remove_dir_all(site.path("worker")).unwrap();
    for verb in [&["init"][..], &["status"], &["run"], &["once"]] {
        site.run(verb).expect(1, "systemd-tmpfiles --create");
        assert!(!site.path("worker").exists(), "{verb:?}");
    }
}

/// For a directory with the wrong owner, the error names both users and does not suggest a chown to the caller.
#[test]
fn no_hint_suggests_chown_to_the_caller() {
    let site = installed_site();
    site.run(&["init"]).exit(0);
    chown_recursive(&site.path("worker/ca"), 0, 0);
    fs::set_permissions(site.path("worker/ca"), PermissionsExt::from_mode(0o755)).unwrap();
    for ran in [site.run(&["status"]), run_as_worker(&site.path("worker.toml"), &["status"])] {
        ran.expect(1, "uid 0").expect(1, &format!("uid {WORKER}"));
        assert!(!ran.out.contains("chown"), "{}", ran.out);
    }
}

/// The controller's user cannot move the queues' parent directories, or else `status` says so. If it locks us out of
/// its own directories, that is reported and blocks nothing else.
#[test]
fn movable_or_inaccessible_queues_are_reported() {
    let site = installed_site();
    site.run(&["init"]).exit(0);
    let own = |path: &str, uid| chown(&site.path(path), Some(Uid::from_raw(uid)), None).unwrap();
    site.run(&["once"]).exit(0);
    // With the old layout, the worker continues and reports it.
    site.run(&["status"]).expect(0, "systemd-tmpfiles --create");
    own("controller", 0);
    site.run(&["status"]).expect(0, "systemd-tmpfiles --create");
    own("controller/nodes", 0);
    site.run(&["once"]).exit(0);
    assert!(!site.run(&["status"]).exit(0).out.contains("systemd-tmpfiles"));
    own("controller/nodes", WORKER);
    site.run(&["once"]).expect(1, site.path("controller/nodes").to_str().unwrap());
    own("controller/nodes", 0);
    for shut in ["owner-requests", "enrollment-requests"] {
        let path = site.path("controller/nodes").join(shut);
        fs::set_permissions(&path, PermissionsExt::from_mode(0o000)).unwrap();
        let status = site.path("controller/nodes/enrollment-responses/enrollment-worker.json");
        fs::remove_file(&status).unwrap();
        site.run(&["once"]).expect(0, shut);
        assert!(status.exists(), "{shut}: the turn was not taken to its end");
        site.run(&["status"]).expect(1, shut);
        fs::set_permissions(&path, PermissionsExt::from_mode(0o2750)).unwrap();
    }
    site.run(&["status"]).exit(0);
}

/// User-facing sources that may contain a command for the worker's host.
const PRINTED: [&str; 10] = [
    "worker/src",
    "worker/worker.toml",
    "controller/src",
    "controller/page",
    "controller/templates",
    "controller/ctl/src",
    "proto/src",
    "agent/src",
    "docs",
    "systemd/README.md",
];
const PROGRAM: &str = "lucia-enrollment-worker ";

fn texts(path: &Path) -> Vec<(PathBuf, String)> {
    let is_test = |file: &PathBuf| file.strip_prefix(path).is_ok_and(|file| file.to_string_lossy().contains("tests"));
    let files = all_paths(path).into_iter().filter(|file| file.is_file() && !is_test(file));
    files.filter_map(|path| fs::read_to_string(&path).ok().map(|text| (path, text))).collect()
}

/// Normalizes a text: joins continued lines and replaces each expression in braces with a word.
fn normalize(text: &str) -> String {
    let joined = text.replace("\\\\\n", "\\\n").split("\\\n").map(str::trim_start).collect::<Vec<_>>().join("");
    let mut out = String::new();
    let mut depth = 0_u32;
    for part in joined.chars() {
        match part {
            '{' => depth += 1,
            '}' => {
                depth = depth.saturating_sub(1);
                if depth == 0 {
                    out.push('X');
                }
            }
            _ if depth > 0 && part != '\n' => {}
            '\n' => {
                depth = 0;
                out.push('\n');
            }
            _ => out.push(part),
        }
    }
    out
}

/// Extracts the commands, each up to the end of its sentence or quotation.
fn printed_commands() -> Vec<(PathBuf, Vec<String>)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut found = Vec::new();
    for (path, text) in PRINTED.iter().flat_map(|place| texts(&root.join(place))) {
        for line in printable_text(&path, &text).lines() {
            let parts: Vec<_> = line.split(PROGRAM).collect();
            for (before, rest) in parts.iter().zip(parts.iter().skip(1)) {
                // A unit name after systemctl, or a package name after apt, is not a worker command.
                if ["systemctl", "apt "].iter().any(|word| before.contains(word)) {
                    continue;
                }
                // A comma inside a word belongs to a list.
                let rest = rest.replace(", ", ";");
                let end = rest.find(['`', '"', ';', ')', '<', '>', '|', '&', '\'', '#']).unwrap_or(rest.len());
                let words = rest[..end].split_whitespace();
                let words = words.map(|word| word.trim_end_matches(['.', ',', ':', '\\']).to_owned());
                let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
                if words.first().is_some_and(|word| word.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-'))
                {
                    found.push((path.clone(), words));
                }
            }
        }
    }
    found
}

/// Returns the printable text of a source file: no tests, no tags, and a word for each expression.
fn printable_text(path: &Path, text: &str) -> String {
    match path.extension().and_then(|ending| ending.to_str()) {
        Some("rs") => normalize(text.split("#[cfg(test)]").next().unwrap_or_default()).replace("\\n", "\n"),
        Some("html" | "js") => normalize(&text.replace("<span id=\"orders-code\"></span>", "X")),
        _ => text.to_owned(),
    }
}

#[test]
fn every_printed_worker_command_parses() {
    let printed = printed_commands();
    let nowhere = Path::new("/nonexistent/worker.toml");
    let mut bad = Vec::new();
    for (path, words) in &printed {
        // The sentence may continue after the command, so take the longest prefix that parses.
        let is_one = (1..=words.len()).rev().any(|count| {
            let mut command = command();
            // In lower case, a placeholder is a valid name.
            let hash = "0".repeat(64);
            let fill_in = |word| match word {
                "X" => "x",
                "HEX" => hash.as_str(),
                word => word,
            };
            command
                .args(words[..count].iter().map(String::as_str).map(fill_in))
                .arg("--config")
                .arg(nowhere)
                .stdin(Stdio::null());
            let code = command.output().unwrap().status.code();
            code.is_some_and(|code| code != 64)
        });
        if !is_one {
            bad.push(format!("{}: {}", path.display(), words.join(" ")));
        }
    }
    assert!(printed.len() > 60, "{}", printed.len());
    assert_eq!(bad, Vec::<String>::new());
}
