//! The bounded run of every fuzz target: each seed, and a fixed number of mutations of it. Longer: `make fuzz`.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use lucia_proto::test_support::soak::{self, rounds};
use lucia_tests::fuzz::{FuzzTarget, TARGETS, mutate};

/// Mutations of all seeds of a target together.
const MUTATIONS: usize = 2000;
/// `make soak` runs this many, and others each time.
const SOAK_MUTATIONS: usize = 100_000;

fn bounded(name: &str) {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let target = FuzzTarget::named(name).unwrap();
    let seeds = target.seeds(tests);
    assert!(seeds.len() >= 6, "{} seeds of {name}", seeds.len());
    let words = mutate::parse_dictionary(&std::fs::read_to_string(tests.join("fuzz/dictionary")).unwrap());
    assert!(words.len() > 50, "{} words", words.len());
    let all: Vec<&[u8]> = seeds.iter().map(|(_, bytes)| bytes.as_slice()).collect();
    let first = soak::seed_or(0);
    for (seed, bytes) in &seeds {
        assert_no_panic(target, bytes, seed);
        for number in 0..rounds(MUTATIONS, SOAK_MUTATIONS) / seeds.len() {
            let number = first.wrapping_add(u64::try_from(number).unwrap());
            let mutation = mutate::mutate(bytes, number, &all, &words);
            assert_no_panic(target, &mutation, &format!("{seed}, mutation {number}"));
        }
    }
}

/// On failure, reports the input so that it can become a seed.
fn assert_no_panic(target: &FuzzTarget, bytes: &[u8], what: &str) {
    if catch_unwind(AssertUnwindSafe(|| (target.run)(bytes))).is_err() {
        let found = std::env::temp_dir().join(format!("lucia-fuzz-{}", target.name));
        std::fs::write(&found, bytes).unwrap();
        panic!("{}: {what}; the bytes are in {}", target.name, found.display());
    }
}

#[test]
fn json() {
    bounded("json");
}

#[test]
fn report() {
    bounded("report");
}

#[test]
fn csr() {
    bounded("csr");
}

#[test]
fn chain() {
    bounded("chain");
}

#[test]
fn queue() {
    bounded("queue");
}

#[test]
fn ledger() {
    bounded("ledger");
}

#[test]
fn bundle() {
    bounded("bundle");
}

#[test]
fn release() {
    bounded("release");
}

#[test]
fn order() {
    bounded("order");
}

#[test]
fn roster() {
    bounded("roster");
}

#[test]
fn freshness() {
    bounded("freshness");
}

#[test]
fn proof() {
    bounded("proof");
}

#[test]
fn sign_in() {
    bounded("sign-in");
}

#[test]
fn owner_queue() {
    bounded("owner-queue");
}

#[test]
fn audit() {
    bounded("audit");
}

#[test]
fn jwt() {
    bounded("jwt");
}

#[test]
fn helper() {
    bounded("helper");
}

/// Checks that no target is missing here.
#[test]
fn every_target_has_its_run() {
    let here = include_str!("fuzz.rs");
    for target in TARGETS {
        assert!(here.contains(&format!("bounded(\"{}\")", target.name)), "{}", target.name);
    }
}
