//! The keys that sign an owner's calls and orders, and where they are stored.

pub(crate) mod owner_key;
pub(crate) mod passphrase;
pub(crate) mod secret;
pub(crate) mod session_file;
pub(crate) mod signer;
pub(crate) mod ssh_agent;
pub(crate) mod unlocked;
