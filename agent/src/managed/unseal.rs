//! Gets the key before any loop starts. Without its TPM the daemon keeps running, so that `why` can explain.

use std::sync::Arc;
use std::time::Duration;

use lucia_daemon::clock::shortened_for_tests;
use lucia_proto::node::agent::KeyStorage;
use lucia_proto::pki::key::PrivateKey;

use super::shared::DaemonState;
use crate::host::status::UNSEAL;
use crate::identity::key::unseal_hint;
use crate::identity::key_file::KeyFile;
use crate::identity::tpm::{Tpm, TpmError};

/// With the time limit of one attempt, this must stay below the unit's `WatchdogSec=`.
const RETRY_EVERY: Duration = Duration::from_secs(60);

/// Returns the private key, as soon as the TPM allows. Until then it changes nothing but the status.
pub async fn unseal_when_possible(file: KeyFile, shared: &DaemonState) -> PrivateKey {
    let file = Arc::new(file);
    loop {
        let started = shared.clock.since_boot();
        let unsealed = load_without_blocking(&file).await;
        shared.notify.ping_watchdog();
        match unsealed {
            Ok(key) => {
                if file.storage() == KeyStorage::Tpm {
                    let took = shared.clock.since_boot().saturating_sub(started);
                    tracing::info!("unsealed the key with the TPM in {} ms", took.as_millis());
                    shared.clear_refusal_if_any(UNSEAL);
                    shared.key_storage.send_replace(KeyStorage::Tpm);
                }
                return key;
            }
            Err(error) => shared.record_refusal(UNSEAL, error.to_string(), &unseal_hint(&error)),
        }
        shared.notify.notify_ready();
        shared.notify.set_status("waiting for the TPM");
        tokio::time::sleep(shortened_for_tests("unseal", RETRY_EVERY)).await;
    }
}

/// A TPM that hangs must not delay a stop. The runtime would wait for its own blocking threads, so this is another.
async fn load_without_blocking(file: &Arc<KeyFile>) -> Result<PrivateKey, TpmError> {
    if file.storage() == KeyStorage::File {
        return file.private_key(&Tpm);
    }
    let (file, (sender, receiver)) = (Arc::clone(file), tokio::sync::oneshot::channel());
    let thread = std::thread::Builder::new().spawn(move || sender.send(file.private_key(&Tpm)).is_ok());
    thread.map_err(|error| TpmError::NotRun(error.to_string()))?;
    receiver.await.map_err(|error| TpmError::NotRun(error.to_string()))?
}
