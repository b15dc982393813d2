//! The layers of ARCHITECTURE.md: which crate may import which, and what the bottom layer may depend on.

use std::collections::{BTreeMap, BTreeSet};

use cargo_metadata::{DependencyKind, MetadataCommand, Package, Target};

/// Crate → the crates of ours it may import outside its tests.
const ALLOWED_IMPORTS: &[(&str, &[&str])] = &[
    ("lucia-proto", &[]),
    ("lucia-people", &["lucia-proto"]),
    ("lucia-daemon", &["lucia-proto", "lucia-durable"]),
    ("lucia-durable", &[]),
    ("lucia-manual", &[]),
    ("lucia-choria", &["lucia-proto", "lucia-daemon"]),
    ("lucia-provision", &["lucia-proto", "lucia-choria", "lucia-daemon", "lucia-durable", "lucia-manual"]),
    ("lucia-agent", &["lucia-proto", "lucia-daemon", "lucia-durable", "lucia-manual"]),
    ("lucia-contact", &["lucia-proto", "lucia-daemon", "lucia-durable", "lucia-manual"]),
    ("lucia-controller", &["lucia-people", "lucia-proto", "lucia-daemon", "lucia-durable", "lucia-manual"]),
    ("lucia-connector", &["lucia-people", "lucia-proto", "lucia-daemon", "lucia-durable", "lucia-manual"]),
    ("luciactl", &["lucia-people", "lucia-proto", "lucia-daemon", "lucia-durable", "lucia-manual"]),
    ("lucia-worker", &["lucia-people", "lucia-proto", "lucia-choria", "lucia-daemon", "lucia-durable", "lucia-manual"]),
    (
        "lucia-tests",
        &[
            "lucia-people",
            "lucia-proto",
            "lucia-choria",
            "lucia-daemon",
            "lucia-durable",
            "lucia-agent",
            "lucia-controller",
            "lucia-worker",
        ],
    ),
    ("lucia-browser", &[]),
    ("lucia-qualification", &["lucia-people", "lucia-proto", "lucia-browser"]),
];

/// The only dependencies allowed in the bottom layer: no I/O, clock or runtime.
const PROTO_DEPENDENCIES: &[&str] = &[
    "base64",
    "bytes",
    "hex",
    "hpke",
    "icu_properties",
    "ipnet",
    "memchr",
    "p256",
    "rcgen",
    "ring",
    "rustls-pki-types",
    "rustls-webpki",
    "schemars",
    "serde",
    "serde_json",
    "serde_with",
    "sha2",
    "strum",
    "thiserror",
    "time",
    "x509-cert",
    "zeroize",
];

/// Module order of `proto` and of each daemon: a module may name only modules to its left.
const ORDER: &[(&str, &[&str])] = &[
    ("proto", &["base", "pki", "stacks", "owners", "orders", "node", "files", "calls"]),
    (
        "agent",
        &[
            "host",
            "apt",
            "systemd",
            "docker",
            "runtime",
            "release",
            "directory",
            "keys",
            "stacks",
            "copies",
            "checks",
            "client",
            "identity",
            "owners",
            "inventory",
            "usage",
            "queries",
            "startup",
            "install",
            "provisioning",
            "managed",
            "join",
            "cli",
        ],
    ),
    (
        "agent/contact",
        &[
            "host",
            "ca",
            "trust",
            "user_data",
            "nocloud",
            "state",
            "join",
            "prepare",
            "access",
            "api",
            "server",
            "announce",
            "cli",
        ],
    ),
    (
        "controller",
        &["config", "refusal", "source", "store", "bridge", "parts", "failover", "page", "http", "app", "cli"],
    ),
    (
        "controller/connector",
        &[
            "state",
            "peer",
            "config",
            "controller",
            "alerts",
            "receivers",
            "records",
            "daemon",
            "setup",
            "manage",
            "cli",
        ],
    ),
    (
        "worker",
        &[
            "names",
            "config",
            "files",
            "ledger",
            "ca",
            "directory",
            "state_dir",
            "queue",
            "log_throttle",
            "controllers",
            "controller_journal",
            "decide",
            "provisioning",
            "orders",
            "owners",
            "answers",
            "cycle",
            "survey",
            "init",
            "status",
            "watch",
            "command",
            "site",
            "cli",
        ],
    ),
];

fn packages() -> Vec<Package> {
    let metadata = MetadataCommand::new().manifest_path(super::tree::root().join("Cargo.toml")).no_deps().exec();
    metadata.expect("cargo metadata").packages
}

fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    packages()
        .iter()
        .map(|package| {
            let normal = package.dependencies.iter().filter(|dep| dep.kind == DependencyKind::Normal);
            (package.name.to_string(), normal.map(|dep| dep.name.clone()).collect())
        })
        .collect()
}

/// Returns the dependencies in `found` that are not allowed.
fn forbidden_imports(found: &BTreeMap<String, BTreeSet<String>>) -> Vec<String> {
    let allowed: BTreeMap<&str, &[&str]> = ALLOWED_IMPORTS.iter().copied().collect();
    let arrows = found.iter().flat_map(|(from, to)| to.iter().map(move |to| (from.as_str(), to.as_str())));
    arrows
        .filter(|(from, to)| to.starts_with("lucia") && !allowed.get(from).is_some_and(|may| may.contains(to)))
        .map(|(from, to)| format!("{from} -> {to}"))
        .collect()
}

#[test]
fn crates_import_only_allowed_crates() {
    let found = dependencies();
    let expected: BTreeSet<&str> = ALLOWED_IMPORTS.iter().map(|(name, _)| *name).collect();
    assert_eq!(found.keys().map(String::as_str).collect::<BTreeSet<_>>(), expected, "a crate is not in the picture");
    assert_eq!(forbidden_imports(&found), [""; 0]);
}

#[test]
fn forbidden_import_is_detected() {
    let mut found = dependencies();
    found.entry("lucia-agent".to_owned()).or_default().insert("lucia-controller".to_owned());
    found.entry("lucia-new".to_owned()).or_default().insert("lucia-proto".to_owned());
    assert_eq!(forbidden_imports(&found), ["lucia-agent -> lucia-controller", "lucia-new -> lucia-proto"]);
}

#[test]
fn proto_uses_only_listed_dependencies() {
    let found = &dependencies()["lucia-proto"];
    let strange: Vec<_> = found.iter().filter(|dep| !PROTO_DEPENDENCIES.contains(&dep.as_str())).collect();
    assert!(strange.is_empty(), "proto does no I/O and has no runtime; it may not depend on {strange:?}");
}

/// Without one, `cargo test` does not build the program, and the tests on nodes use a stale one or none.
#[test]
fn every_program_has_an_integration_test() {
    for package in packages().iter().filter(|package| package.targets.iter().any(Target::is_bin)) {
        assert!(package.targets.iter().any(Target::is_test), "add tests/cli.rs to {}", package.name);
    }
}

#[test]
fn schemas_are_for_tests_only() {
    for package in packages().iter().filter(|package| package.name.as_str() != "lucia-tests") {
        assert!(package.features.keys().all(|feature| feature == "test-support"), "{}", package.name);
        for dep in package.dependencies.iter().filter(|dep| dep.kind == DependencyKind::Normal) {
            let is_for_tests = ["schemars", "jsonschema"].contains(&dep.name.as_str())
                || dep.features.iter().any(|feature| feature == "test-support");
            assert!(dep.optional || !is_for_tests, "{} links {} as only tests may", package.name, dep.name);
        }
    }
}

/// The modules above `module` of `order` that `text` names, outside its comments.
fn upward_imports<'o>(order: &[&'o str], module: &str, text: &str) -> Vec<&'o str> {
    let above = order.iter().skip_while(|name| **name != module).skip(1);
    let code = text.lines().filter(|line| !line.trim().starts_with("//"));
    above.copied().filter(|later| code.clone().any(|line| line.contains(&format!("crate::{later}::")))).collect()
}

/// Asserts that `home` is the only file of the programs with any of these words, and that it has the first.
fn assert_only_in(home: &str, words: &[&str]) {
    assert!(super::tree::read(home).contains(words[0]), "{home} no longer has `{}`", words[0]);
    for path in super::tree::rust_files() {
        let is_program = [
            "agent/src/",
            "agent/contact/src/",
            "agent/provision/src/",
            "controller/src/",
            "controller/ctl/src/",
            "controller/connector/src/",
            "worker/src/",
            "proto/",
        ];
        let is_test = path.contains("/tests/") || path.ends_with("tests.rs");
        if is_test || path == home || !is_program.iter().any(|folder| path.starts_with(folder)) {
            continue;
        }
        let text = super::tree::read(&path);
        assert_eq!(words.iter().find(|word| text.contains(**word)), None, "{path} does what {home} is for");
    }
}

#[test]
fn programs_connect_by_one_piece_of_code() {
    assert_only_in("proto/daemon/src/dial.rs", &["TcpStream::connect", "lookup_host", "to_socket_addrs"]);
}

#[test]
fn programs_share_one_http_client() {
    assert_only_in("proto/daemon/src/http.rs", &["hyper::client", "client::conn", "hyper_util::client"]);
}

#[test]
fn programs_share_one_source_of_randomness() {
    assert_only_in("proto/daemon/src/random.rs", &["getrandom", "ring::rand", "OsRng", "/dev/urandom"]);
}

#[test]
fn programs_share_one_wrapper_for_any_error() {
    assert_only_in("proto/daemon/src/failure.rs", &["Box<dyn Error", "Box<dyn std::error::Error", "anyhow"]);
}

#[test]
fn modules_name_only_modules_to_their_left() {
    for (krate, order) in ORDER {
        for path in super::tree::rust_files() {
            let Some(rest) = path.strip_prefix(&format!("{krate}/src/")) else { continue };
            // Tests may use higher modules.
            if rest.ends_with("tests.rs") || rest.contains("/tests/") {
                continue;
            }
            let module = rest.trim_end_matches(".rs").split('/').next().expect("a first part");
            let text = super::tree::read(&path);
            // Inline tests of `proto` build their input from whole orders and heartbeats, which are in higher folders.
            let code = text.split_once("\nmod tests {").filter(|_| *krate == "proto").map_or(&*text, |(code, _)| code);
            let named = upward_imports(order, module, code);
            assert!(named.is_empty(), "{path} names {named:?}, which stand above it");
        }
    }
}

#[test]
fn upward_module_import_is_detected() {
    let order = ["low", "middle", "high"];
    assert_eq!(upward_imports(&order, "middle", "use crate::low::A; use crate::high::B;"), ["high"]);
    assert_eq!(upward_imports(&order, "main", "use crate::high::B;"), [""; 0]);
}
