//! How much a test repeats: a little by default, and its full count in `make soak`, which sets `LUCIA_SOAK=1`.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// Returns `soak` under `make soak`, and otherwise `test`.
#[must_use]
pub fn rounds<T>(test: T, soak: T) -> T {
    if std::env::var_os("LUCIA_SOAK").is_some_and(|value| value == "1") { soak } else { test }
}

/// Returns this process's seed, which is `LUCIA_SEED` or else random. The first call prints it.
#[must_use]
pub fn seed() -> u64 {
    static SEED: LazyLock<u64> = LazyLock::new(|| {
        let replayed = std::env::var_os("LUCIA_SEED").and_then(|text| text.to_str()?.parse().ok());
        let seed = replayed.unwrap_or_else(|| RandomState::new().hash_one(0));
        eprintln!("seed: replay with LUCIA_SEED={seed}");
        seed
    });
    *SEED
}

/// Returns `fixed` by default, so that it is repeatable, and [`seed`] under `make soak`, so that each run explores.
#[must_use]
pub fn seed_or(fixed: u64) -> u64 {
    if rounds(false, true) { seed() } else { fixed }
}

/// Returns the next number of the sequence that [`seed`] starts (SplitMix64), below `limit`. Threads share the sequence.
#[must_use]
pub fn random_below(limit: u64) -> u64 {
    static DRAWS: AtomicU64 = AtomicU64::new(1);
    let z = DRAWS.fetch_add(1, Ordering::Relaxed).wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(seed());
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (z ^ (z >> 31)) % limit
}
