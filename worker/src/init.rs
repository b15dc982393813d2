//! Creates a fleet in an unused directory: root, issuing CA, worker key, first bundle and empty ledger.

use std::path::{Path, PathBuf};

use lucia_durable::{DirError, DirRules, Lease, LeaseError, MarkerState, PrivateDir, WriteError};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::extensions::Extensions;
use lucia_proto::base::json::{self, JsonError};
use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::bundle::{Bundle, BundleError, SignedBundle};
use lucia_proto::pki::certificate::CertificateError;
use lucia_proto::pki::chain::Root;
use lucia_proto::pki::key::PrivateKey;
use thiserror::Error;
use zeroize::Zeroizing;

use crate::ca::{
    Ca as _, CaError, EmbeddedCa, IssuingCert, KEY_FILE, generate_issuing_ca, generate_key, generate_root_ca,
};
use crate::config::Config;
use crate::cycle::{MARKER, lease_file_name, take_worker_lease};
use crate::files::known_file_name;
use crate::ledger::{ANCHOR, Ledger, LedgerError};
use crate::state_dir::StateDir;

/// Mode of everything secret.
const SECRET_MODE: u32 = 0o600;

/// What `init` created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreatedFleet {
    /// SHA-256 of the root's DER: the fleet.
    pub fleet: Digest,
    /// The root's certificate, to be copied.
    pub root_pem: PathBuf,
    /// The root key, to be moved offline, if `init` created it.
    pub root_key: Option<PathBuf>,
    /// Where to put the provisioner key, if step-ca signs.
    pub provisioner_key: Option<PathBuf>,
}

/// step-ca's root, root key and issuing CA, as PEM.
#[derive(Debug)]
pub struct ExternalCa {
    /// The root.
    pub root: String,
    /// Its key, PKCS #8.
    pub root_key: Zeroizing<String>,
    /// The issuing CA, signed by it.
    pub issuing: String,
}

struct FleetKeys {
    root: Root,
    root_key: PrivateKey,
    issuing: IssuingCert,
    /// `None` if the CA was imported.
    generated_keys: Option<GeneratedKeys>,
}

struct GeneratedKeys {
    root_pem: Zeroizing<String>,
    issuing_pem: Zeroizing<String>,
}

impl FleetKeys {
    fn generate(now: UnixTime) -> Result<Self, InitError> {
        let root = generate_root_ca(now)?;
        let issuing = generate_issuing_ca(&root, now)?;
        let issuing_key = key_pem(&issuing.key)?;
        // Check that key and certificate match before writing them.
        let embedded = EmbeddedCa::from_pem(&issuing.pem, &issuing_key)?;
        let generated_keys = Some(GeneratedKeys { root_pem: key_pem(&root.key)?, issuing_pem: issuing_key });
        let checked = Root::from_pem(&root.pem)?;
        Ok(Self { root: checked, root_key: root.key, issuing: embedded.issuing_certificate().clone(), generated_keys })
    }

    fn import(external_ca: &ExternalCa, now: UnixTime) -> Result<Self, InitError> {
        let root = Root::from_pem(&external_ca.root)?;
        let root_key = PrivateKey::from_pem(&external_ca.root_key).map_err(|_| InitError::RootKey)?;
        if root_key.public() != root.public_key() {
            return Err(InitError::OtherRootKey);
        }
        let issuing = IssuingCert::from_pem(&external_ca.issuing)?;
        if now > issuing.not_after {
            return Err(InitError::Ca(CaError::Ended { not_after: issuing.not_after }));
        }
        Ok(Self { root, root_key, issuing, generated_keys: None })
    }
}

/// Why no fleet was created.
#[derive(Debug, Error)]
pub enum InitError {
    /// The directory cannot be made or used.
    #[error("cannot use the worker's directory; run this as root or as the worker's user (lucia-worker)")]
    Dir(#[from] DirError),
    /// The ledger exists, so the fleet is complete.
    #[error(
        "{path} already exists and is never overwritten, because a fleet's root is permanent. To check this fleet, \
         run: lucia-enrollment-worker doctor"
    )]
    FleetExists { path: PathBuf },
    /// A file of a fleet exists, but no ledger.
    #[error(
        "{path} already exists and is never overwritten, but ledger.jsonl is missing. If this was a working fleet, \
         restore it from a backup. If an earlier `init` was interrupted, nothing was issued: move the directory's \
         contents away, then run `lucia-enrollment-worker init` again"
    )]
    LeftoverFile { path: PathBuf },
    /// There was a fleet, and its files are gone.
    #[error(
        "{path} held a fleet whose files are missing; restore them from a backup. To create a new fleet here \
         instead, also remove {path}/.worker.lease; the old fleet's nodes and controller will not trust it"
    )]
    Lost { path: PathBuf },
    /// A file could not be written.
    #[error("`init` did not finish; move its files away, then run it again")]
    Write(#[from] WriteError),
    /// A key or certificate could not be made.
    #[error("cannot create a key or certificate")]
    Ca(#[from] CaError),
    /// The root is invalid.
    #[error("the root is not a self-signed P-256 CA certificate; use the root that step-ca was initialized with")]
    Root(#[from] CertificateError),
    /// step-ca is configured, but its files were not given.
    #[error(
        "with [ca] kind = \"step-ca\", the fleet uses step-ca's root: pass it with --root, its key with --root-key \
         and step-ca's intermediate with --issuing"
    )]
    ExternalCaMissing,
    /// The embedded CA is configured, but another CA's files were given.
    #[error("--root, --root-key and --issuing require [ca] kind = \"step-ca\"; nothing was created")]
    ExternalCaUnexpected,
    /// The root's key cannot be read.
    #[error(
        "--root-key is not an unencrypted PKCS #8 P-256 key; create a temporary copy with `openssl pkcs8 -topk8 \
         -nocrypt -in root_ca_key -out root.key`, and delete it afterwards"
    )]
    RootKey,
    /// The key belongs to another root.
    #[error("--root-key does not match --root; nothing was created")]
    OtherRootKey,
    /// The bundle could not be signed.
    #[error("cannot create the bundle; the issuing CA must be a CA certificate signed directly by this root")]
    Bundle(#[from] BundleError),
    /// The bundle could not be written as JSON.
    #[error("cannot create the bundle; this is a bug, please report it")]
    Json(#[from] JsonError),
    /// The ledger could not be created.
    #[error("cannot create the ledger; move the files from `init` away, then run it again")]
    Ledger(#[from] LedgerError),
    /// Another worker runs there.
    #[error("cannot lock the worker's directory")]
    Lease(#[from] LeaseError),
}

/// Creates a fleet without touching any existing file.
///
/// # Errors
/// [`InitError`].
pub fn create_fleet(config: &Config, now: UnixTime) -> Result<CreatedFleet, InitError> {
    create_fleet_with_ca(config, None, now)
}

/// Creates a fleet, with an external root and issuing CA if given. The root key signs the bundle and is not stored.
///
/// # Errors
/// As [`create_fleet`].
pub fn create_fleet_with_ca(
    config: &Config,
    external_ca: Option<&ExternalCa>,
    now: UnixTime,
) -> Result<CreatedFleet, InitError> {
    match (&config.step_ca, external_ca) {
        (Some(_), None) => return Err(InitError::ExternalCaMissing),
        (None, Some(_)) => return Err(InitError::ExternalCaUnexpected),
        (Some(_), Some(_)) | (None, None) => {}
    }
    let dir = PrivateDir::create(&config.state_dir, DirRules::private())?;
    let ledger_name = known_file_name("ledger.jsonl");
    if dir.exists(&ledger_name)? {
        return Err(InitError::FleetExists { path: dir.entry_path(&ledger_name) });
    }
    for name in [ANCHOR, "ca", "worker.key", "bundle.json", "receipts"] {
        if dir.exists(&known_file_name(name))? {
            return Err(InitError::LeftoverFile { path: dir.entry_path(&known_file_name(name)) });
        }
    }
    if Lease::read_marker(&dir, &lease_file_name(), MARKER)? == MarkerState::Present {
        return Err(InitError::Lost { path: config.state_dir.clone() });
    }
    let fleet = match external_ca {
        None => FleetKeys::generate(now)?,
        Some(given) => FleetKeys::import(given, now)?,
    };
    let FleetKeys { root, root_key, issuing, .. } = &fleet;
    let worker_key = generate_key()?;
    let bundle = Bundle {
        version: 1,
        issued: now,
        issuing_cas: vec![issuing.pem.clone()],
        limits: [(Digest::of(&issuing.der), Vec::new())].into(),
        workers: vec![worker_key.public().to_pem()],
        release_keys: Vec::new(),
        extensions: Extensions::default(),
    };
    let signed = SignedBundle::sign(&bundle, root_key)?;
    // Run the check that nodes will run.
    signed.verify(root)?;
    let bundle_json = json::to_string(&signed)?;

    // Create nothing until all validation has passed.
    let sub = |name| dir.create_subdir(&known_file_name(name), DirRules::private()).map_err(InitError::Dir);
    let home = StateDir { ca: sub("ca")?, receipts: sub("receipts")?, dir };
    let mut lease = take_worker_lease(&home, "init")?;
    let lay = |place: &PrivateDir, name, text: &str| {
        place.create_new(&known_file_name(name), text.as_bytes(), SECRET_MODE).map_err(InitError::Write)
    };
    lay(&home.dir, "worker.key", &key_pem(&worker_key)?)?;
    if let Some(keys) = &fleet.generated_keys {
        lay(&home.ca, "root.key", &keys.root_pem)?;
        lay(&home.ca, "issuing.key", &keys.issuing_pem)?;
    }
    lay(&home.ca, "root.pem", &root.pem())?;
    lay(&home.ca, "issuing.pem", &issuing.pem)?;
    lay(&home.dir, "bundle.json", &bundle_json)?;
    Ledger::create(&home.dir, root.sha256(), now)?;
    lease.write_marker(&home.dir)?;
    Ok(CreatedFleet {
        fleet: root.sha256(),
        root_pem: home.ca.entry_path(&known_file_name("root.pem")),
        root_key: fleet.generated_keys.is_some().then(|| home.ca.entry_path(&known_file_name("root.key"))),
        provisioner_key: fleet.generated_keys.is_none().then(|| home.ca.entry_path(&known_file_name(KEY_FILE))),
    })
}

fn key_pem(key: &PrivateKey) -> Result<Zeroizing<String>, InitError> {
    key.to_pem().map_err(|_| InitError::Ca(CaError::Key))
}

/// Returns the next steps for the operator.
#[must_use]
pub fn next_steps_message(created: &CreatedFleet, settings_path: &Path) -> String {
    let mut steps = vec![
        "Copy the root certificate to /etc/lucia/root.pem on the controller's host and in the installer.\n   Do not \
         send it through the controller. Compare the fingerprint there:\n   openssl x509 -in /etc/lucia/root.pem \
         -outform DER | sha256sum"
            .to_owned(),
    ];
    if let Some(key) = &created.root_key {
        let key = key.display();
        steps.push(format!(
            "Take {key} offline now: the worker does not need it. You will need it for the next issuing CA, in two \
             years. If it is still there when the service starts, it moves; `lucia-enrollment-worker status` shows where."
        ));
    }
    if let Some(key) = &created.provisioner_key {
        steps.push(format!(
            "Delete the copy of the root key that you passed with --root-key; the worker did not keep it.\n   \
             Decrypt the key of step-ca's JWK provisioner with `step crypto jwe decrypt` and save it as\n   {} (mode \
             0600, owned by the worker's user).",
            key.display()
        ));
    }
    steps.push(format!(
        "Set endpoint-names in {} to the names that nodes use for the controller.",
        settings_path.display()
    ));
    steps.push("systemctl enable --now lucia-enrollment-worker".to_owned());
    let steps: String = steps.iter().zip(1..).map(|(step, number)| format!("{number}. {step}\n")).collect();
    let (fleet, root) = (created.fleet, created.root_pem.display());
    format!("Created the fleet.\n\nroot SHA-256      {fleet}\nroot certificate  {root}\n\nNext:\n{steps}")
}
