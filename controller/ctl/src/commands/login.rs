//! Becoming an owner: a key that never leaves this computer, a place in the roster that is given on the worker's host.
//!
//! Both ends derive a code from the key, and the codes are compared there. The controller only relays the application,
//! and a reply with another code aborts the login. Only a roster signed by a worker in the pinned root's bundle proves
//! that the key was approved.

mod via;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use lucia_daemon::clock;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::owner_api::RosterView;
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::{APPLICATION_LIFETIME, SSH_KEY_LINE_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::owners::application::Application;
use lucia_proto::owners::owner::{self, KeyUse, Owner, OwnerName};
use lucia_proto::pki::chain::Root;
use lucia_proto::pki::controller_url::ControllerUrl;
use lucia_proto::pki::key::{Fingerprint, NodePublicKey, PrivateKey, VerificationCode};
use serde::Serialize;
use tokio::time::Instant;

use self::via::{SiteAddress, SiteShell};
use crate::apply::submit_application;
use crate::call_error::CallError;
use crate::client::{Client, OwnerIdentity};
use crate::context::{Config, ContextEntry, ContextError, ContextName};
use crate::encryption;
use crate::files;
use crate::keys::owner_key::{self, OwnerKeyError};
use crate::keys::passphrase::{KeyPurpose, PassphraseSource};
use crate::keys::session_file::{ReadOnlyState, SessionFile};
use crate::keys::signer::{KeyBackend, OwnerSigner};
use crate::orders::fingerprint;
use crate::orders::ssh_keys::normalize_public_key;
use crate::output::print_note;
use crate::output::text::{push_field, push_fingerprint};
use crate::problem::{FAILED, Failure, REFUSED, USAGE, problems};
use crate::roster::{self};
use crate::session::{self, Invocation, SessionError};
use crate::ssh::Destination;
use crate::tls::Address;

const ROOT: &str = "root.pem";
const KEY: &str = "owner.key";
/// The public half of an owner key that an ssh-agent holds.
const AGENT_KEY: &str = "ssh-agent.pub";
/// The shortest and the longest interval between polls of the roster.
const PAUSES: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(2)];
/// With `--via` no person is waited for, and a running site takes a second or two.
const PUBLISHED_WITHIN: Duration = Duration::from_secs(60);

problems! {
    pub(crate) enum LoginError {
        Name(controller: String) = "", FAILED, ["{controller} cannot be used as a context name"], ["choose one with --context NAME"];
        OtherRoot(file: String) = "root_mismatch", FAILED, ["{file} holds a different root certificate, so nothing was sent"],
            ["use a separate context for this fleet with --context NAME"];
        NoRootHash = "", USAGE, ["the SHA-256 of the fleet's root certificate is required, all 64 hex digits"],
            ["Pass it with --root-sha256 HEX. On the site's host, lucia-enrollment-worker status shows it."];
        RootMismatch(controller: ControllerUrl) = "root_mismatch", FAILED,
            ["{controller} did not present a root certificate with that SHA-256. Nothing was sent or written."],
            ["Compare the address and the SHA-256 with lucia-enrollment-worker status on the site's host. If both are right, \
              someone may be intercepting the connection."];
        OtherName(actual: OwnerName, requested: OwnerName) = "name_mismatch", FAILED,
            ["this context's key belongs to {actual} in the roster, not to {requested}."],
            ["To create a key for {requested}, use another --context NAME, or a --config FILE in another directory"];
        NotAgentKey(file: String) = "key_invalid", USAGE, ["{file} is not an ecdsa-sha2-nistp256 public key"],
            ["Create a key for this purpose with ssh-keygen -t ecdsa -b 256 -f KEYFILE, and pass KEYFILE.pub."];
        OtherAgentKey(file: String) = "context_taken", USAGE, ["this context already uses another key, in {file}"],
            ["Give the new key its own context with --context NAME."];
        Removed(new_login: String, approve: String) = "not_in_roster", REFUSED,
            ["this key is no longer in the roster, and a key that was removed cannot be approved again"],
            ["Create a new key:\n  {new_login}\nIf the site was restored from a backup that is older than this key, run \
              there instead:\n  {approve}"];
        NoName = "", USAGE, ["your account's name cannot be a name in the roster"], ["choose one with --name NAME"];
        NoUrl = "", USAGE, ["the site has no name"], ["give the controller's URL"];
        NotApproved = "not_approved", FAILED, ["the key was not approved in time"],
            ["run the same luciactl login command to reapply with the same key"];
        NotPublished = "not_approved", FAILED, ["the key is approved, but the site has not published that"],
            ["See lucia-enrollment-worker doctor on the site's host, and then run the same command again."];
    }
}

/// Create an owner key on this computer, apply to join the roster, and save a context.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl login --via ssh://root@site.example.org
  luciactl login --via admin@192.0.2.7 --for alice
  luciactl login https://controller.example.org:8443 --name alice --root-sha256 HEX

With --via, there is nothing to copy. Otherwise HEX is the SHA-256 of the fleet's root
certificate, which lucia-enrollment-worker status shows on the site's host. Your key
never leaves this computer. Run the same command again to reapply with the same key.")]
pub(crate) struct Login {
    /// The controller's URL, with a name or an address that setup gave the site: https://HOST or https://HOST:PORT.
    #[arg(value_name = "URL", required_unless_present = "via")]
    url: Option<ControllerUrl>,
    /// Log in to the site's host with your ssh, as root or with sudo, to read the root's hash and approve the new key.
    #[arg(long, value_name = "HOST", conflicts_with_all = ["root", "root_sha256"])]
    via: Option<Destination>,
    /// With --via: add the key to this person, who is in the roster with another computer.
    #[arg(long = "for", value_name = "NAME", requires = "via", conflicts_with = "name")]
    further_key_of: Option<OwnerName>,
    /// Fetch the root certificate from the controller, and trust it only if it has this SHA-256. Asked for if omitted.
    #[arg(long, value_name = "HEX", value_parser = Digest::parse_lenient)]
    root_sha256: Option<Digest>,
    /// Read the root certificate from this PEM file instead.
    #[arg(long, value_name = "FILE", conflicts_with = "root_sha256")]
    root: Option<PathBuf>,
    /// Your name in the roster [default: your account's name].
    #[arg(long)]
    name: Option<OwnerName>,
    /// Store the key without a passphrase. Anyone who can read the file can then act as you.
    #[arg(long, conflicts_with = "passphrase_file")]
    no_passphrase: bool,
    /// Use a key in your ssh-agent, given by its .pub file, instead of creating one. Implies --no-wait.
    ///
    /// Use a P-256 key that you use for nothing else, add it with ssh-add -c, and never forward that agent.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["no_passphrase", "passphrase_file"])]
    ssh_agent: Option<PathBuf>,
    /// Exit without waiting for approval.
    #[arg(long)]
    no_wait: bool,
}

/// What `--json` prints.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct PendingLogin<'a> {
    context: &'a ContextName,
    verification_code: VerificationCode,
    fingerprint: Fingerprint,
    expires_at: UnixTime,
}

pub(super) async fn login(invocation: &Invocation, args: Login) -> Result<(), Failure> {
    let (place, out) = (&invocation.place, invocation.out);
    if place.socket.is_some() {
        return Err(SessionError::OwnersOnly("luciactl login does not work with --socket: it").into());
    }
    let own_name = args.name.clone().or_else(|| args.further_key_of.clone()).or_else(account_name);
    let own_name = own_name.ok_or(LoginError::NoName)?;
    let mut site = args.via.as_ref().map(SiteShell::open).transpose()?;
    let (controller, root) = match (&mut site, args.url) {
        (Some(site), url) => find_controller(site.read_address()?, url).await?,
        (None, url) => {
            let url = url.ok_or(LoginError::NoUrl)?;
            let root = match &args.root {
                Some(file) => session::read_root_certificate(file)?,
                None => fetch_root(&url, args.root_sha256).await?,
            };
            (url, root)
        }
    };
    let mut config = Config::load(place)?;
    let name = match &place.context {
        Some(name) => name.clone(),
        None => controller
            .host
            .to_string()
            .replace(':', "_")
            .parse()
            .map_err(|_| LoginError::Name(controller.to_string()))?,
    };
    let key_name = if args.ssh_agent.is_some() { AGENT_KEY } else { KEY };
    let entry = ContextEntry {
        socket: None,
        controller: Some(controller.clone()),
        root: Some(format!("{name}/{ROOT}").into()),
        name: Some(own_name.clone()),
        key: Some(format!("{name}/{key_name}").into()),
    };
    if config.contexts.contexts.get(&name).is_some_and(|existing| *existing != entry) {
        return Err(ContextError::Taken(name).into());
    }
    let directory = config.context_dir(&name);
    files::ensure_private_directory(config.config_dir()).map_err(ContextError::File)?;
    files::ensure_private_directory(&directory).map_err(ContextError::File)?;
    store_root(&directory.join(ROOT), &root)?;
    let key_file = directory.join(key_name);
    if !key_file.exists() {
        OwnerIdentity::forget_former_key(&key_file).map_err(ContextError::File)?;
    }
    let source = PassphraseSource::new(place.passphrase_file.as_deref(), config.contexts.unlock_time());
    let backend = match &args.ssh_agent {
        Some(given) => import_agent_key(&key_file, given, &source)?,
        None => KeyBackend::Memory(open_or_create_key(&key_file, &source, args.no_passphrase)?),
    };
    let key = OwnerSigner::unlocked(backend, &key_file, source);
    let read_only = ReadOnlyState::load(SessionFile::new(&controller, root.sha256(), &key_file), false);
    let me = OwnerIdentity::new(&controller, root, key, &key_file, read_only)?;

    let application = Application::try_sign(own_name.clone(), me.fleet_digest(), clock::now(), &me.key)?;
    let own = owner::verification_code(me.key.public());
    let applied = submit_application(&me, &application, &own).await?;
    me.record_application().map_err(ContextError::File)?;
    // Before the context is saved, so that a mistyped name does not block the corrected command.
    if let Some(site) = &mut site {
        site.approve(&me.key.public().fingerprint(), args.further_key_of.as_ref()).await?;
    }
    config.contexts.contexts.insert(name.clone(), entry);
    config.contexts.current = Some(name.clone());
    config.save()?;

    let fingerprint = me.key.public().fingerprint();
    let (root_sha256, was_in_roster) = (me.fleet_digest(), me.was_in_roster());
    let client = Client::Owner(Box::new(me));
    if was_in_roster && is_refused_as_stranger(&client).await {
        // Named after the old key, so that no earlier context has this name.
        let new_login =
            format!("luciactl login {controller} --name {own_name} --root-sha256 {root_sha256} --context after-{own}");
        let approve = format!("lucia-enrollment-worker owner approve {own} --fingerprint {fingerprint}");
        return Err(LoginError::Removed(new_login, approve).into());
    }
    let pending =
        PendingLogin { context: &name, verification_code: own.clone(), fingerprint, expires_at: applied.expires_at };
    if site.is_some() {
        out.print(&pending, || format!("Your owner key {own} is approved. Now using context {name}.\n"))?;
    } else {
        out.print(&pending, || application_message(&name, &own_name, &own, &fingerprint, applied.expires_at))?;
    }
    // With an ssh-agent, every poll of the roster would need a confirmation.
    if args.no_wait || args.ssh_agent.is_some() {
        return Ok(());
    }
    if args.via.is_none() {
        print_note("Waiting for approval. Ctrl-C is safe: the request stays open.");
    }
    let (patience, late) = match args.via {
        Some(_) => (PUBLISHED_WITHIN, LoginError::NotPublished),
        None => (APPLICATION_LIFETIME, LoginError::NotApproved),
    };
    print_note(&approval_message(&wait_for_approval(&client, &own_name, patience).await?.ok_or(late)?, &own));
    if let Some(me) = client.identity().filter(|_| !out.json) {
        me.try_auto_start_session().await;
    }
    Ok(())
}

fn account_name() -> Option<OwnerName> {
    OwnerName::from_account(&nix::unistd::User::from_uid(nix::unistd::getuid()).ok()??.name)
}

/// Returns the first of the site's URLs at which its controller answers, or the failure at the first.
async fn find_controller(site: SiteAddress, given: Option<ControllerUrl>) -> Result<(ControllerUrl, Root), Failure> {
    let mut first_failure = None;
    for url in given.map_or(site.controller_urls, |given| vec![given]) {
        match fetch_root(&url, Some(site.fleet)).await {
            Ok(root) => return Ok((url, root)),
            Err(failure) => first_failure = first_failure.or(Some(failure)),
        }
    }
    Err(first_failure.unwrap_or_else(|| LoginError::NoUrl.into()))
}

async fn is_refused_as_stranger(client: &Client) -> bool {
    let roster: Result<RosterView, _> = client.call(PeopleCall::Roster, &"").await;
    roster.is_err_and(|error| error.refusal_code() == Some(Code::ActorRequired))
}

/// Reads the public key in `public_key_file`, and keeps a copy at `destination`.
fn import_agent_key(
    destination: &Path,
    public_key_file: &Path,
    source: &PassphraseSource,
) -> Result<KeyBackend, Failure> {
    let line = normalize_public_key(&files::read_trusted_text(public_key_file, SSH_KEY_LINE_MAX, files::IsSecret::No)?);
    let backend = KeyBackend::from_agent_key(&line)
        .ok_or_else(|| LoginError::NotAgentKey(files::display_path(public_key_file)))?;
    match KeyBackend::open(destination, source, KeyPurpose::SignIn) {
        Ok(former) if former.public() == backend.public() => (),
        Ok(_) => return Err(LoginError::OtherAgentKey(files::display_path(destination)).into()),
        Err(OwnerKeyError::Missing(_)) => files::create_new(destination, &line)?,
        Err(error) => return Err(error.into()),
    }
    print_note(
        "Add this key with ssh-add -c, use it for nothing else, and never forward its agent. luciactl cannot check that you do.",
    );
    Ok(backend)
}

async fn fetch_root(controller: &ControllerUrl, expected_sha256: Option<Digest>) -> Result<Root, Failure> {
    let expected = match expected_sha256 {
        Some(given) => given,
        None => fingerprint::prompt_fingerprint_digits("Root SHA-256, as shown on the site's host: ", false)?
            .and_then(|text| Digest::parse_lenient(&text).ok())
            .ok_or(LoginError::NoRootHash)?,
    };
    let root = Address::new(controller)?.fetch_root_if_matching(expected).await?;
    Ok(root.ok_or_else(|| LoginError::RootMismatch(controller.clone()))?)
}

/// Stores the root beside the key, so that the original file may be deleted.
fn store_root(path: &Path, root: &Root) -> Result<(), Failure> {
    match session::read_root_certificate(path) {
        Ok(existing) if existing == *root => Ok(()),
        Ok(_) => Err(LoginError::OtherRoot(files::display_path(path)).into()),
        Err(SessionError::RootFile(error)) if error.is_missing() => {
            files::create_new(path, &root.pem()).map_err(|error| ContextError::File(error).into())
        }
        Err(error) => Err(error.into()),
    }
}

fn open_or_create_key(
    path: &Path,
    source: &PassphraseSource,
    no_passphrase: bool,
) -> Result<PrivateKey, OwnerKeyError> {
    match owner_key::open(path, source, KeyPurpose::SignIn) {
        Err(OwnerKeyError::Missing(_)) => (),
        known => return known,
    }
    if no_passphrase {
        print_note(&format!(
            "Warning: the key has no passphrase. Anyone who can read {} can sign orders as you, including root and \
             anyone with the disk or a backup.",
            files::display_path(path)
        ));
        return owner_key::generate_and_store(path, None);
    }
    let passphrase = source.read_new("owner key").map_err(OwnerKeyError::Passphrase)?;
    let key = owner_key::generate_and_store(path, Some(&passphrase))?;
    owner_key::keep_unlocked(path, &key, &owner_key::read_key_file(path)?, source);
    Ok(key)
}

/// Waits until the key is in the roster; `None` if it is not in time.
async fn wait_for_approval(
    client: &Client,
    requested_name: &OwnerName,
    patience: Duration,
) -> Result<Option<Owner>, Failure> {
    let (me, begun) = (client.identity().ok_or(SessionError::OwnersOnly("logging in"))?, Instant::now());
    let [shortest, longest] = PAUSES;
    while begun.elapsed() < patience {
        let entry = match client.call(PeopleCall::Roster, &"").await {
            Err(error) if is_retryable(&error) => None,
            view => roster::find_own_entry(&view?, me)?,
        };
        if let Some(owner) = entry {
            if owner.name != *requested_name {
                return Err(LoginError::OtherName(owner.name, requested_name.clone()).into());
            }
            encryption::share_key_of_new_owner(client, me, owner.role).await;
            return Ok(Some(owner));
        }
        tokio::time::sleep((begun.elapsed() / 4).clamp(shortest, longest)).await;
    }
    Ok(None)
}

/// Returns whether the error is temporary, or means that the controller does not know this key yet.
fn is_retryable(error: &CallError) -> bool {
    match error {
        CallError::Refused(body) => matches!(
            body.error.code,
            Code::ActorRequired | Code::NoRoster | Code::TooManyRequests | Code::Busy | Code::ChallengeRefused
        ),
        CallError::Unreachable(..)
        | CallError::Resolve(..)
        | CallError::NameRefused(_)
        | CallError::Dropped(_)
        | CallError::Silent => true,
        CallError::NoSocket(..)
        | CallError::Closed
        | CallError::Stranger(..)
        | CallError::RevokedCa(_)
        | CallError::Clock(_)
        | CallError::Root(_)
        | CallError::Key(..)
        | CallError::SessionEnded
        | CallError::Source(_)
        | CallError::Strange(_) => false,
    }
}

fn application_message(
    context: &ContextName,
    name: &OwnerName,
    code: &VerificationCode,
    key: &Fingerprint,
    expires_at: UnixTime,
) -> String {
    let mut out = format!("Your owner key never leaves this computer. Now using context {context}.\n");
    push_field(&mut out, "name", name.as_str());
    push_field(&mut out, "code", code.as_str());
    push_fingerprint(&mut out, "fingerprint", key);
    push_field(&mut out, "expires", &expires_at.to_string());
    let _ = writeln!(
        out,
        "\nTake the fingerprint to the site's host over a channel you trust. There, paste it into \
         lucia-enrollment-worker owner approve, or run:\n\n  \
         lucia-enrollment-worker owner approve {code} --fingerprint {key}\n"
    );
    out
}

fn approval_message(owner: &Owner, own_key: &VerificationCode) -> String {
    let next = match owner.role {
        owner::Role::Owner => "To add servers: luciactl nodes add USER@HOST",
        owner::Role::Permitted => "To see what you may do: luciactl account owners",
        owner::Role::Viewer => "To see the servers: luciactl nodes",
    };
    let mut message = format!("You are in the roster as {}, {}. {next}", owner.name, owner.role.as_str());
    let keys = owner.keys.iter().filter(|key| key.key_use == KeyUse::OwnerKey);
    let codes =
        keys.filter_map(|key| Some(owner::verification_code(&NodePublicKey::from_pem(&key.public_key_pem).ok()?)));
    for (code, number) in codes.filter(|code| code != own_key).zip(0..) {
        if number == 0 {
            message.push_str("\nYour other keys still work. To revoke one permanently, run on the site's host:");
        }
        let _ = write!(message, "\n  sudo lucia-enrollment-worker owner remove {} --key {code}", owner.name);
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;
    use lucia_proto::base::code::{ErrorBody, ErrorKind, ErrorText};

    #[test]
    fn only_temporary_errors_are_retried() {
        let refused = |code| {
            let error = ErrorText { code, message: String::new(), kind: ErrorKind::InvalidRequestError };
            CallError::Refused(ErrorBody { error })
        };
        let passing = [Code::ActorRequired, Code::NoRoster, Code::TooManyRequests, Code::Busy, Code::ChallengeRefused];
        for code in Code::ALL {
            assert_eq!(is_retryable(&refused(*code)), passing.contains(code), "{code:?}");
        }
        assert!(is_retryable(&CallError::Silent));
        assert!(!is_retryable(&CallError::Stranger(String::new(), String::new())));
        assert!(!is_retryable(&CallError::Strange(String::new())));
    }
}
