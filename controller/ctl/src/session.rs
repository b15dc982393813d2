//! Opens a context: reads its root and key, and sets up a client for the operator or an owner.

use std::path::Path;

use lucia_daemon::text_file;
use lucia_people::api::calls::PeopleCall;
use lucia_proto::base::limits::ROOT_PEM_MAX;
use lucia_proto::base::text::error_chain;
use lucia_proto::owners::owner::Owner;
use lucia_proto::pki::certificate::CertificateError;
use lucia_proto::pki::chain::Root;

use crate::client::{Client, OwnerIdentity};
use crate::context::OwnerContext;
use crate::context::{self, Context, ContextArgs, ContextName};
use crate::encryption;
use crate::files::{self, FileError, IsSecret};
use crate::keys::passphrase::PassphraseSource;
use crate::keys::secret::LoadedSecret;
use crate::keys::session_file::{ReadOnlyState, SessionFile};
use crate::keys::signer::{KeyBackend, OwnerSigner};
use crate::output::Output;
use crate::problem::{CONFIG, Failure, USAGE, problems};
use crate::roster;

problems! {
    /// Why a context cannot be opened.
    pub(crate) enum SessionError {
        OwnersOnly(verb: &'static str) = "", USAGE, ["{verb} requires an owner key"],
            ["create one with luciactl login, or choose another context with --context NAME"];
        RootFile(error: FileError) = error.code(), CONFIG, ["cannot use the root certificate: {error}"], ["{}", error.hint()];
        NotRoot(file: String, why: CertificateError) = "root_invalid", CONFIG, ["{file} is not a valid root certificate ({})", error_chain(why)],
            ["get root.pem again from the worker's host"];
    }
}

/// The environment of a command: the controller, the identity and the output format.
pub(crate) struct Invocation {
    pub(crate) place: ContextArgs,
    pub(crate) out: Output,
    /// The full command definition, for man pages and completions.
    pub(crate) command: clap::Command,
}

/// An open context.
pub(crate) struct Session {
    /// `None` for a plain socket.
    pub(crate) name: Option<ContextName>,
    pub(crate) context: Context,
    pub(crate) client: Client,
    pub(crate) out: Output,
}

impl Session {
    /// Opens the requested context and determines the caller's identity. Asks for the passphrase, unless there is
    /// a read-only session or the key is still unlocked.
    pub(crate) async fn open(invocation: &Invocation) -> Result<Self, Failure> {
        let (place, out) = (&invocation.place, invocation.out);
        let (name, context) = context::resolve_context(place)?;
        let client = match &context {
            Context::Socket(socket) => Client::Socket(socket.clone()),
            Context::Owner(OwnerContext { controller, key: file, secret: Some(LoadedSecret(secret)), .. }) => {
                let source = PassphraseSource::Terminal(std::time::Duration::ZERO);
                let key = OwnerSigner::unlocked(KeyBackend::Memory(secret.key.clone()), file, source);
                let sessions = SessionFile::new(controller, secret.root.sha256(), file);
                let read_only = ReadOnlyState { file: sessions, key: None, may_start: false, is_required: false };
                let mut me = OwnerIdentity::new(controller, secret.root.clone(), key, file, read_only)?;
                me.encryption_key = Some(secret.encryption_key.clone());
                Client::Owner(Box::new(me))
            }
            Context::Owner(owner) => {
                let root = read_root_certificate(&owner.root)?;
                let source = PassphraseSource::new(place.passphrase_file.as_deref(), owner.unlock_time);
                let read_only =
                    ReadOnlyState::load(SessionFile::new(&owner.controller, root.sha256(), &owner.key), !out.json);
                let key = match &read_only.key {
                    Some(session) => OwnerSigner::locked(session.owner_key.clone(), &owner.key, source),
                    None => OwnerSigner::sign_in(&owner.key, source)?,
                };
                Client::Owner(Box::new(OwnerIdentity::new(&owner.controller, root, key, &owner.key, read_only)?))
            }
        };
        if let Some(me) = client.identity().filter(|me| me.is_awaiting_approval()) {
            // The roster says whose key this is. If the key is not in it, the next call reports that.
            let view = client.call(PeopleCall::Roster, &"").await.ok();
            if let Some(Owner { role, .. }) = view.and_then(|view| roster::find_own_entry(&view, me).ok()?) {
                encryption::share_key_of_new_owner(&client, me, role).await;
            }
        }
        Ok(Self { name, context, client, out })
    }

    pub(crate) fn require_owner(&self, action: &'static str) -> Result<&OwnerIdentity, SessionError> {
        self.client.identity().ok_or(SessionError::OwnersOnly(action))
    }
}

pub(crate) fn read_root_certificate(file: &Path) -> Result<Root, SessionError> {
    let text = files::read_trusted_text(file, ROOT_PEM_MAX, IsSecret::No).map_err(SessionError::RootFile)?;
    Root::from_pem(&text_file::trim_lines(&text)).map_err(|why| SessionError::NotRoot(files::display_path(file), why))
}
