//! Fault injection: crashes, full and failing disks, wrong clocks, long sleeps, damaged files and races. `points` is
//! the registry of crash points, and `walk` crashes at each of them. `table` maps faults to tests, and is checked
//! against the tree.
#![cfg(test)]

#[path = "../it/world/mod.rs"]
#[expect(dead_code, unused_imports, reason = "the world of tests/it, of which these stories need less")]
mod world;

mod backup;
mod damage;
mod disks;
mod failover;
mod flood;
mod jobs;
mod lapse;
mod line;
mod lockout;
mod points;
mod pressure;
mod races;
mod real_programs;
mod takeover;
mod time;
mod walk;

/// An SSH key that a node accepts.
pub(crate) const SSH_KEY: &str =
    concat!("ssh-ed25519 ", "AAAAC3NzaC1lZDI1NTE5AAAAIFNmpFiR81Ty15cVVljNq7KMn9Z1ot0e+1vH/NWJy47T");

/// Returns that key for each of these accounts, as ordered by owners.
pub(crate) fn ordered_keys(accounts: &[&str]) -> lucia_agent::keys::OrderedKeys {
    use lucia_agent::keys::{GrantedKey, OrderedKeys, line::KeyLine};
    use lucia_proto::orders::{OrderId, status::StateOrigin};
    let origin = StateOrigin {
        order: OrderId::from_head_json("{}"),
        signed_at: world::START,
        signers: std::iter::empty().collect(),
        label: "key".parse().unwrap(),
    };
    let key = GrantedKey { line: KeyLine::parse(SSH_KEY).unwrap(), origin };
    let keys = |account: &&str| (account.parse().unwrap(), vec![key.clone()]);
    OrderedKeys { accounts: accounts.iter().map(keys).collect(), ..OrderedKeys::none() }
}

/// Records a skipped story for `make test` to count.
pub(crate) fn skip(name: &str, why: &str) {
    let notes = std::path::PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../target/test-skips");
    std::fs::create_dir_all(&notes).unwrap();
    std::fs::write(notes.join(name), format!("{name}: {why}\n")).unwrap();
    println!("skipped {name}: {why}");
}
