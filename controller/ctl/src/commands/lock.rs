//! `lock`: ends the minutes in which an owner key works without its passphrase.

use std::io;
use std::path::Path;

use clap::Args;

use crate::context::{Config, Context};
use crate::files::display_path;
use crate::keys::unlocked::UnlockedKey;
use crate::output::print_note;
use crate::problem::{FAILED, Failure, problems};
use crate::session::Invocation;

problems! {
    /// Why a key may still be unlocked.
    enum LockError {
        Socket(key: String, error: io::Error) = "", FAILED, ["cannot lock {key}: {error}"],
            ["remove the socket beside that file"];
    }
}

/// Lock your owner key now, so that it needs its passphrase again.
///
/// After you type your passphrase, the key stays unlocked for 10 minutes. To change that time, set unlock-minutes in
/// luciactl.toml; 0 turns it off. This command locks the keys of all contexts. A read-only session continues: end it
/// with luciactl account logout.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl lock")]
pub(crate) struct Lock;

pub(super) async fn lock_all_keys(invocation: &Invocation, _: Lock) -> Result<(), Failure> {
    let config = Config::load(&invocation.place)?;
    let mut result = Ok(());
    for name in config.contexts.contexts.keys() {
        if let Ok(Context::Owner(owner)) = config.get(name) {
            // One failure must not leave the other keys unlocked.
            let locked = lock_key(&owner.key);
            result = result.and(locked);
        }
    }
    result.inspect(|()| print_note("Locked. Your owner key needs its passphrase again."))
}

pub(super) fn lock_key(key_file: &Path) -> Result<(), Failure> {
    Ok(UnlockedKey::of(key_file).lock().map_err(|error| LockError::Socket(display_path(key_file), error))?)
}
