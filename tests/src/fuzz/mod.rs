//! Fuzz targets, each a function over arbitrary bytes. `tests/it/fuzz.rs` runs them over every seed and a fixed
//! number of mutations, and `make fuzz` for as long as you like (tests/fuzz/README.md).
//!
//! Every target checks more than the absence of panics: accepted input is parsed by a second reader, or rebuilt and
//! compared. Where a signature or hash would keep the fuzzer from the code behind it, the target repairs it, as an
//! attacker with the key would.

mod audit;
mod bundle;
mod chain;
mod csr;
mod der;
mod freshness;
mod json;
mod ledger;
pub mod mutate;
mod order;
mod owner_queue;
mod proof;
mod provisioning;
mod queue;
mod release;
mod report;
mod roster;
mod sign_in;

use std::fmt::Debug;
use std::path::Path;
use std::sync::LazyLock;

use lucia_proto::base::json as strict;
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::chain::Root;
use lucia_proto::test_support::{TestCa, TestNode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// An entry point for untrusted bytes.
#[derive(Clone, Copy, Debug)]
pub struct FuzzTarget {
    /// The name for `make fuzz TARGET=`, and of its seed directory.
    pub name: &'static str,
    /// Panics if these bytes are mishandled.
    pub run: fn(&[u8]),
    /// Name prefixes of the vectors that also serve as seeds.
    vectors: &'static [&'static str],
}

/// All fuzz targets.
pub const TARGETS: &[FuzzTarget] = &[
    FuzzTarget { name: "json", run: json::run, vectors: &["heartbeat", "journal", "discover"] },
    FuzzTarget {
        name: "report",
        run: report::run,
        vectors: &[
            "accepted",
            "body-proof",
            "challenge",
            "device",
            "discover",
            "enroll-",
            "error",
            "grant",
            "header",
            "heartbeat",
            "installation",
            "next",
            "node-call",
            "pending",
            "progress",
            "renew",
        ],
    },
    FuzzTarget { name: "csr", run: csr::run, vectors: &[] },
    FuzzTarget { name: "chain", run: chain::run, vectors: &[] },
    FuzzTarget {
        name: "queue",
        run: queue::run,
        vectors: &["endpoint-", "enrollment-", "identity-", "journal", "worker-status"],
    },
    FuzzTarget { name: "ledger", run: ledger::run, vectors: &[] },
    FuzzTarget { name: "bundle", run: bundle::run, vectors: &["bundle", "signed-", "answer"] },
    FuzzTarget { name: "release", run: release::run, vectors: &[] },
    FuzzTarget {
        name: "order",
        run: order::run,
        vectors: &[
            "owners-v1/admit",
            "owners-v1/clone",
            "owners-v1/release",
            "owners-v1/remove",
            "owners-v1/ssh-key",
            "owners-v6/ssh-key",
        ],
    },
    FuzzTarget { name: "roster", run: roster::run, vectors: &["owners-v1/roster"] },
    FuzzTarget { name: "freshness", run: freshness::run, vectors: &["owners-v1/freshness"] },
    FuzzTarget { name: "proof", run: proof::run, vectors: &["owners-v1/owner-proof"] },
    FuzzTarget { name: "sign-in", run: sign_in::run, vectors: &["owners-v1/ssh-key-two"] },
    FuzzTarget { name: "owner-queue", run: owner_queue::run, vectors: &["owners-v1"] },
    FuzzTarget { name: "audit", run: audit::run, vectors: &[] },
    FuzzTarget { name: "jwt", run: provisioning::run_jwt, vectors: &[] },
    FuzzTarget { name: "helper", run: provisioning::run_helper, vectors: &[] },
];

impl FuzzTarget {
    /// Returns the target with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        TARGETS.iter().find(|target| target.name == name)
    }

    /// Returns its seeds with their names, from the folder `tests`.
    #[must_use]
    pub fn seeds(&self, tests: &Path) -> Vec<(String, Vec<u8>)> {
        let own = files(&tests.join("fuzz/seeds").join(self.name));
        let owners = files(&tests.join("vectors/owners-v1"));
        let owners = owners.into_iter().map(|(name, bytes)| (format!("owners-v1/{name}"), bytes));
        let vectors = files(&tests.join("vectors"))
            .into_iter()
            .chain(owners)
            .filter(|(name, _)| self.vectors.iter().any(|start| name.starts_with(start)));
        own.into_iter().chain(vectors).collect()
    }
}

/// The files of a folder, by name.
fn files(dir: &Path) -> Vec<(String, Vec<u8>)> {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = entries
        .filter(|path| path.is_file())
        .map(|path| (path.file_name().unwrap_or_default().to_string_lossy().into_owned(), std::fs::read(path).unwrap()))
        .collect();
    files.sort();
    files
}

/// The fixed time of all targets.
const NOW: UnixTime = UnixTime::from_secs(1_795_982_400);
/// The CA whose keys the targets sign with.
static CA: LazyLock<TestCa> = LazyLock::new(|| TestCa::new(NOW));
static ROOT: LazyLock<Root> = LazyLock::new(|| CA.root());
/// The node under test.
static NODE: LazyLock<TestNode> = LazyLock::new(|| TestNode::new(7));

/// Parses a value. If accepted, it must survive a round trip and match what serde_json reads.
fn parse_and_cross_check<T>(input: &[u8], max: usize) -> Option<T>
where
    T: DeserializeOwned + Serialize + PartialEq + Debug,
{
    let value: T = strict::from_slice(input, max, JSON_DEPTH_MAX).ok()?;
    let text = strict::to_string(&value).unwrap();
    let again: T =
        strict::from_str(&text, usize::MAX, JSON_DEPTH_MAX).unwrap_or_else(|error| panic!("{error}: {text}"));
    assert_eq!(again, value, "written and read again: {text}");
    let theirs: T = serde_json::from_slice(input).unwrap_or_else(|error| panic!("serde_json: {error}"));
    let (ours, theirs) = (serde_json::to_value(&value).unwrap(), serde_json::to_value(&theirs).unwrap());
    assert!(json_approx_eq(&ours, &theirs), "serde_json reads {theirs}, and we read {ours}");
    Some(value)
}

/// Compares values, ignoring the last digit of doubles, where serde_json is less exact than the standard library.
fn json_approx_eq(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Object(a), Value::Object(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a.0 == b.0 && json_approx_eq(a.1, b.1))
        }
        (Value::Array(a), Value::Array(b)) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| json_approx_eq(a, b)),
        (Value::Number(a), Value::Number(b)) if a.is_f64() && b.is_f64() => {
            let (a, b) = (a.as_f64().unwrap(), b.as_f64().unwrap());
            (a - b).abs() <= a.abs() * 1e-15 + f64::MIN_POSITIVE
        }
        (a, b) => a == b,
    }
}
