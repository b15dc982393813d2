//! Signs with the owner key: from its file, through the process that keeps it unlocked, or through an ssh-agent.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use lucia_proto::orders::ssh_key::SshKey;
use lucia_proto::pki::key::{NodePublicKey, PrivateKey, Signature, Signer};

use crate::call_error::CallError;
use crate::keys::owner_key::{self, OwnerKeyError};
use crate::keys::passphrase::{KeyPurpose, PassphraseSource};
use crate::keys::ssh_agent;
use crate::keys::unlocked::UnlockedKey;
use crate::problem::Problem;

/// Where the private key is.
pub(crate) enum KeyBackend {
    Memory(PrivateKey),
    /// The key's file holds only this public key.
    SshAgent(SshKey, NodePublicKey),
}

impl KeyBackend {
    /// Reads a key's file, and asks for its passphrase if it has one.
    pub(crate) fn open(file: &Path, source: &PassphraseSource, purpose: KeyPurpose) -> Result<Self, OwnerKeyError> {
        match Self::from_agent_key(&owner_key::read_key_file(file)?) {
            Some(backend) => Ok(backend),
            None => owner_key::open(file, source, purpose).map(Self::Memory),
        }
    }

    /// Parses a line of a `.pub` file, if its key can be an owner key.
    pub(crate) fn from_agent_key(line: &str) -> Option<Self> {
        let key: SshKey = line.trim().parse().ok()?;
        key.to_p256().map(|public| Self::SshAgent(key, public))
    }

    pub(crate) const fn public(&self) -> &NodePublicKey {
        match self {
            Self::Memory(key) => key.public(),
            Self::SshAgent(_, public) => public,
        }
    }
}

/// A context's owner key.
pub(crate) struct OwnerSigner {
    public: NodePublicKey,
    file: PathBuf,
    source: PassphraseSource,
    backend: OnceLock<KeyBackend>,
}

impl OwnerSigner {
    /// Creates a signer for this public key. The private key is read from `file` on first use.
    pub(crate) fn locked(public: NodePublicKey, file: &Path, source: PassphraseSource) -> Self {
        Self { public, file: file.to_owned(), source, backend: OnceLock::new() }
    }

    pub(crate) fn unlocked(backend: KeyBackend, file: &Path, source: PassphraseSource) -> Self {
        let locked = Self::locked(backend.public().clone(), file, source);
        Self { backend: backend.into(), ..locked }
    }

    /// Creates a signer for the key in `file`. Asks for its passphrase, unless it is still unlocked.
    pub(crate) fn sign_in(file: &Path, source: PassphraseSource) -> Result<Self, OwnerKeyError> {
        Ok(match ask_unlocked_key(file, &source, UnlockedKey::public) {
            Some(public) => Self::locked(public, file, source),
            None => Self::unlocked(KeyBackend::open(file, &source, KeyPurpose::SignIn)?, file, source),
        })
    }

    pub(crate) const fn public(&self) -> &NodePublicKey {
        &self.public
    }

    /// Returns whether this run has opened the key itself, so that it cannot lock.
    pub(crate) fn is_open(&self) -> bool {
        self.backend.get().is_some()
    }

    pub(crate) fn is_unlocked(&self) -> bool {
        self.is_open() || ask_unlocked_key(&self.file, &self.source, UnlockedKey::public).is_some()
    }

    /// Returns for how long the background process still signs with it.
    pub(crate) fn unlocked_for(&self) -> Option<Duration> {
        ask_unlocked_key(&self.file, &self.source, UnlockedKey::time_left)
    }

    pub(crate) fn is_in_ssh_agent(&self) -> bool {
        owner_key::read_key_file(&self.file).is_ok_and(|text| KeyBackend::from_agent_key(&text).is_some())
    }

    /// Returns whether using the key needs a passphrase prompt or a confirmation.
    pub(crate) fn needs_user_interaction(&self) -> bool {
        let is_sealed = owner_key::read_key_file(&self.file).is_ok_and(|text| owner_key::is_encrypted(&text));
        (is_sealed && self.source.is_terminal()) || self.is_in_ssh_agent()
    }

    /// Asks for the passphrase now if signing would.
    pub(crate) fn unlock(&self, purpose: KeyPurpose) -> Result<(), CallError> {
        if self.is_unlocked() { Ok(()) } else { self.open(purpose).map(drop) }
    }

    fn open(&self, purpose: KeyPurpose) -> Result<&KeyBackend, CallError> {
        if let Some(backend) = self.backend.get() {
            return Ok(backend);
        }
        let backend = KeyBackend::open(&self.file, &self.source, purpose);
        let backend = backend.map_err(|error| key_problem_to_call_error(&error))?;
        Ok(self.backend.get_or_init(|| backend))
    }
}

fn ask_unlocked_key<T>(
    file: &Path,
    source: &PassphraseSource,
    request: impl FnOnce(&UnlockedKey, &str) -> Option<T>,
) -> Option<T> {
    source.unlock_time()?;
    request(&UnlockedKey::of(file), &owner_key::read_key_file(file).ok()?)
}

impl Signer for OwnerSigner {
    type Error = CallError;

    fn public(&self) -> &NodePublicKey {
        &self.public
    }

    fn try_sign(&self, text: &[u8]) -> Result<Signature, CallError> {
        if self.backend.get().is_none()
            && let Some(signature) = ask_unlocked_key(&self.file, &self.source, |key, file| key.sign(file, text))
        {
            return Ok(signature);
        }
        match self.open(KeyPurpose::Change)? {
            KeyBackend::Memory(key) => Ok(key.sign(text)),
            KeyBackend::SshAgent(key, _) => {
                ssh_agent::sign(key, text).map_err(|error| key_problem_to_call_error(&error))
            }
        }
    }
}

pub(crate) fn key_problem_to_call_error(problem: &impl Problem) -> CallError {
    CallError::Key(problem.to_string(), problem.hint(), problem.code(), problem.exit_status())
}
