//! Fault injection: crashes, full and failing disks, wrong clocks, long sleeps, damaged files and races. `points` is
//! the registry of crash points, and `walk` crashes at each of them.

mod damage;
mod jobs;
mod lapse;
mod line;
mod lockout;
mod points;
mod pressure;
mod races;
pub(crate) mod takeover;
mod time;
pub(crate) mod walk;

/// An SSH key that a node accepts.
pub(crate) const SSH_KEY: &str =
    concat!("ssh-ed25519 ", "AAAAC3NzaC1lZDI1NTE5AAAAIFNmpFiR81Ty15cVVljNq7KMn9Z1ot0e+1vH/NWJy47T");

/// Returns that key for each of these accounts, as ordered by owners.
pub(crate) fn ordered_keys(accounts: &[&str]) -> lucia_agent::keys::OrderedKeys {
    use lucia_agent::keys::{GrantedKey, OrderedKeys, line::KeyLine};
    use lucia_proto::orders::{OrderId, status::StateOrigin};
    let origin = StateOrigin {
        order: OrderId::from_head_json("{}"),
        signed_at: crate::world::START,
        signers: std::iter::empty().collect(),
        label: "key".parse().unwrap(),
    };
    let key = GrantedKey { line: KeyLine::parse(SSH_KEY).unwrap(), origin };
    let keys = |account: &&str| (account.parse().unwrap(), vec![key.clone()]);
    OrderedKeys { accounts: accounts.iter().map(keys).collect(), ..OrderedKeys::none() }
}
