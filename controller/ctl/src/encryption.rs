//! This login's encryption key, and those of the other owners.

use std::collections::BTreeSet;

use lucia_daemon::random;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::encryption_keys::EncryptionKeysView;
use lucia_people::rights::Rights;
use lucia_proto::base::ids::NodeId;
use lucia_proto::orders::OrderKind;
use lucia_proto::owners::encryption_key::SignedEncryptionKey;
use lucia_proto::owners::owner::Owner;
use lucia_proto::owners::owner::{OwnerName, Role};
use lucia_proto::owners::rules::RuleSubject;
use lucia_proto::pki::envelope::Recipient;
use lucia_proto::pki::key::{Base64PublicKey, PrivateKey};
use lucia_proto::stacks::names::StackName;
use serde::{Deserialize, Serialize};

use crate::client::{Client, OwnerIdentity};
use crate::files::{self, DirectoryLock, FileError};
use crate::keys::owner_key::OwnerKeyError;
use crate::output::print_note;
use crate::problem::Failure;
use crate::stacks::notes::FormerNotes;
use crate::trust;

const NOTE: &str = "encryption-key";
const NOTE_MAX: usize = 1024;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct KeyNote {
    private_key_pem: String,
}

/// Returns this login's key, if it has one. That of version 0.4 stays in use, so that it opens the logs of that time.
pub(crate) fn load_own_key(me: &OwnerIdentity) -> Result<Option<PrivateKey>, FileError> {
    if let Some(key) = &me.encryption_key {
        return Ok(Some(key.clone()));
    }
    let file = me.fleet_note_path(NOTE);
    let explain = |error| if let FileError::Note(path) = error { FileError::EncryptionKey(path) } else { error };
    let pem = match files::read_note(&file, NOTE_MAX).map_err(explain)? {
        Some(KeyNote { private_key_pem }) => Some(private_key_pem),
        None => FormerNotes::load(me)?.log_key_pem,
    };
    pem.map(|pem| PrivateKey::from_pem(&pem).map_err(|_| FileError::EncryptionKey(file))).transpose()
}

fn load_or_create_own_key(me: &OwnerIdentity) -> Result<PrivateKey, Failure> {
    let file = me.fleet_note_path(NOTE);
    let lock = DirectoryLock::acquire_for(&file)?;
    if let Some(key) = load_own_key(me)? {
        return Ok(key);
    }
    let key = random::key().map_err(OwnerKeyError::from)?;
    let private_key_pem = key.to_pem().map_err(|_| FileError::Note(file.clone()))?.to_string();
    lock.write_note(&file, &KeyNote { private_key_pem })?;
    Ok(key)
}

/// Signs this login's key and gives it to the controller, which may have it already.
pub(crate) async fn share_own_key(client: &Client, me: &OwnerIdentity) -> Result<PrivateKey, Failure> {
    let key = load_or_create_own_key(me)?;
    let signed = SignedEncryptionKey::try_sign(key.public(), &me.fleet_digest(), &me.key)?;
    let _: EncryptionKeysView = client.post(PeopleCall::AddEncryptionKey, &"", &signed).await?;
    Ok(key)
}

/// Shares the key of a login that was just approved. A failure must not stop the command that noticed the approval.
pub(crate) async fn share_key_of_new_owner(client: &Client, me: &OwnerIdentity, role: Role) {
    if role != Role::Viewer
        && let Err(error) = share_own_key(client, me).await
    {
        print_note(&format!(
            "Warning: other owners cannot encrypt stacks for this computer yet: {}. Run: luciactl account share-key",
            error.message()
        ));
    }
}

/// Those for whom this run encrypts.
pub(crate) struct Readers {
    pub(crate) own_key: PrivateKey,
    /// The logins of the owners and of those whose rules cover the order, with this one first.
    pub(crate) all: Vec<Recipient>,
    /// The other owners of whom the controller has no key.
    pub(crate) left_out: Vec<OwnerName>,
}

impl Readers {
    /// Returns their keys, as an order lists them.
    pub(crate) fn public_keys<List: FromIterator<Base64PublicKey>>(&self) -> List {
        self.all.iter().map(|reader| Base64PublicKey(reader.key().clone())).collect()
    }

    /// Fetches and verifies the owners' keys. Shares this login's if it is missing, as after an upgrade or a restore.
    pub(crate) async fn fetch(client: &Client, me: &OwnerIdentity) -> Result<Self, Failure> {
        Self::fetch_with(client, me, |_| false).await
    }

    /// Like [`Self::fetch`], with each permitted person who could give such an order on all these nodes.
    pub(crate) async fn fetch_for(
        client: &Client,
        me: &OwnerIdentity,
        kind: OrderKind,
        stack: Option<&StackName>,
        nodes: &BTreeSet<NodeId>,
    ) -> Result<Self, Failure> {
        let subject = stack.map_or(RuleSubject::Every, |name| RuleSubject::One(name.as_str()));
        Self::fetch_with(client, me, |rights| nodes.iter().all(|node| rights.may_sign(kind, subject, Some(node)))).await
    }

    async fn fetch_with(
        client: &Client,
        me: &OwnerIdentity,
        may_read: impl Fn(&Rights) -> bool,
    ) -> Result<Self, Failure> {
        let trust = trust::fetch_confirmed(client, me).await?;
        let roster = &trust.roster;
        let listed: EncryptionKeysView = client.call(PeopleCall::EncryptionKeys, &"").await?;
        let (verified, own_key) = (listed.verify(roster), load_or_create_own_key(me)?);
        let own = Recipient::of_own_key(&own_key);
        if !verified.iter().any(|(_, reader)| *reader == own) {
            share_own_key(client, me).await?;
        }
        let with_key: BTreeSet<_> = verified.iter().map(|(owner, _)| &owner.id).chain([me.id()]).collect();
        let owners = roster.roster().owners.iter().filter(|owner| owner.role == Role::Owner);
        let left_out = owners.filter(|owner| !with_key.contains(&owner.id)).map(|owner| owner.name.clone()).collect();
        let is_reader =
            |person: &Owner| person.role == Role::Owner || person.id == *me.id() || may_read(&trust.rights_of(person));
        let others = verified
            .into_iter()
            .filter(|(person, _)| is_reader(person))
            .map(|(_, reader)| reader)
            .filter(|reader| *reader != own);
        Ok(Self { all: [own.clone()].into_iter().chain(others).collect(), own_key, left_out })
    }
}
