//! `provisioning`: explain a token, try the helper, and undo a shutdown.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use lucia_choria::encrypted_key::KeyExchange;
use lucia_choria::helper::{HelperDecision, HelperInput, HelperOutput};
use lucia_choria::jwt::{Claims, SigningKey};
use lucia_choria::provisioning_token::ProvisioningToken;
use lucia_daemon::clock::now;
use lucia_daemon::exit::Exit;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::random;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::{escape, pluralize};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::provisioning::{MachineKeys, Model, ProvisioningChallenge};
use lucia_proto::orders::join_tokens::{JoinTokenState, ListedJoinToken};
use serde::Serialize;
use serde_json::{Value, json};

use crate::command::console::{Output, VerbResult, print_report, read_pem};
use crate::command::state::{begin_transaction, open_ledger, read_roster};
use crate::command::user::load_and_drop_root;
use crate::config::{Config, ProvisioningConfig};
use crate::cycle::lease_file_name;
use crate::join_tokens::JoinTokens;
use crate::ledger::Entry;
use crate::provisioning::{credentials, helper, trusting_tokens};

/// Choria's token and password for its provisioning broker.
const SECRET_CLAIMS: [&str; 2] = ["cht", "chpwd"];

#[derive(Debug, Subcommand)]
pub(super) enum ProvisioningVerb {
    /// Explain a provisioning token. Exits 1 unless a machine can join with it now.
    #[command(after_help = "Example:\n  lucia-enrollment-worker provisioning check provisioning.jwt")]
    Check {
        /// The token's file.
        file: PathBuf,
        #[command(flatten)]
        output: Output,
    },
    /// Run the helper on sample input, and check its output. A helper that signs will sign a real certificate.
    #[command(after_help = "Example:\n  lucia-enrollment-worker provisioning test-helper --name edge-1")]
    TestHelper {
        /// The name of the sample machine.
        #[arg(long, default_value = "sample")]
        name: Hostname,
        /// Give the helper this provisioning token's claims.
        #[arg(long, value_name = "FILE")]
        token: Option<PathBuf>,
    },
    /// Let the helper decide again about a machine or node that it has refused with `shutdown`.
    #[command(after_help = "Example:\n  lucia-enrollment-worker provisioning allow edge-1")]
    Allow {
        /// Its name or id.
        machine: String,
    },
}

pub(super) fn run(verb: ProvisioningVerb, settings_path: &Path) -> VerbResult {
    match verb {
        ProvisioningVerb::Check { file, output } => {
            let token = read_token(&file)?;
            let report = check_token(&token, &load_and_drop_root(settings_path)?)?;
            print_report(report.admits, &output.render(&report, TokenReport::describe)?)
        }
        ProvisioningVerb::TestHelper { name, token } => {
            let claims = token.as_deref().map(read_token).transpose()?.map(|token| token.claims());
            let off =
                || Exit::failed(format!("provisioning is off; add [provisioning] to {}", settings_path.display()));
            let config = load_and_drop_root(settings_path)?;
            let warning = check_settings_applied(settings_path, &config).map(|text| format!("Warning: {text}\n"));
            Ok(test_helper(&config.provisioning.ok_or_else(off)?, &name, claims)? + &warning.unwrap_or_default())
        }
        ProvisioningVerb::Allow { machine } => allow(&machine, &load_and_drop_root(settings_path)?),
    }
}

/// Returns a warning if the settings are newer than the worker's start. Until it restarts, the helper may not be asked at all.
pub(super) fn check_settings_applied(settings_path: &Path, config: &Config) -> Option<String> {
    let modified = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
    let started = modified(&config.state_dir.join(lease_file_name().as_str()))?;
    (config.provisioning.is_some() && modified(settings_path)? > started).then(|| {
        format!(
            "{} has changed since the worker started. Run: systemctl restart lucia-enrollment-worker",
            settings_path.display()
        )
    })
}

fn read_token(file: &Path) -> Result<ProvisioningToken, Exit> {
    Ok(ProvisioningToken::parse(&read_pem(file)?)
        .or_failed(format!("{} is not a provisioning token", file.display()))?)
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct TokenReport {
    admits: bool,
    algorithm: String,
    not_before: Option<UnixTime>,
    expires_at: Option<UnixTime>,
    is_valid_now: bool,
    claims: Claims,
    /// Those whose issuer has signed it.
    join_tokens: Vec<ListedJoinToken>,
}

fn check_token(token: &ProvisioningToken, config: &Config) -> Result<TokenReport, Exit> {
    let (roster, (_, ledger), now) = (read_roster(config)?, open_ledger(config)?, now());
    let tokens = JoinTokens { config, records: ledger.records(), roster: roster.as_ref(), now };
    let join_tokens: Vec<_> = trusting_tokens(tokens, token).into_iter().map(|it| tokens.to_listed(it)).collect();
    let (mut claims, is_valid_now) = (token.claims(), token.is_valid_at(now));
    for (_, value) in claims.iter_mut().filter(|(name, _)| SECRET_CLAIMS.contains(&name.as_str())) {
        *value = "hidden".into();
    }
    Ok(TokenReport {
        admits: is_valid_now && join_tokens.iter().any(|token| token.state == JoinTokenState::Active),
        algorithm: token.algorithm().to_owned(),
        not_before: token.not_before,
        expires_at: token.expires_at,
        is_valid_now,
        claims,
        join_tokens,
    })
}

impl TokenReport {
    fn describe(&self) -> String {
        let time = |at: Option<UnixTime>| at.map_or_else(|| "not set".to_owned(), |at| at.to_string());
        let trusted_by = self.join_tokens.iter().map(|ListedJoinToken { terms, state, nodes, .. }| {
            format!(
                "join token  {}: {state}, used {} of {}, names {}\n",
                terms.name,
                nodes.len(),
                terms.uses,
                terms.names
            )
        });
        let create = "luciactl join-token create NAME --issuer FILE";
        let result = match (self.admits, self.is_valid_now, self.join_tokens.is_empty()) {
            (true, ..) => "Machines can join with it.".to_owned(),
            (false, false, _) if self.not_before > Some(now()) => {
                "No machine can join with it: it is not valid yet.".to_owned()
            }
            (false, false, _) => "No machine can join with it: it has expired. Create a new one.".to_owned(),
            (false, true, true) => {
                format!("No machine can join with it: no trusted issuer has signed it. An owner runs: {create}")
            }
            (false, true, false) => {
                format!("No machine can join with it: no join token for its issuer is active. An owner runs: {create}")
            }
        };
        format!(
            "algorithm   {}\nvalid from  {}\nexpires     {}\nclaims      {}\n{}{result}\n",
            escape(&self.algorithm),
            time(self.not_before),
            time(self.expires_at),
            escape(&Value::from(self.claims.clone()).to_string()),
            trusted_by.collect::<String>(),
        )
    }
}

fn test_helper(config: &ProvisioningConfig, name: &Hostname, claims: Option<Claims>) -> Result<String, Failure> {
    let identity = credentials::identity_of(config, name)?;
    let challenge =
        ProvisioningChallenge { nonce: "0".repeat(32).parse()?, identity: identity.clone(), model: config.model };
    let keys = sample_keys(&challenge)?;
    let sample_claims =
        || json!({"purpose": "choria_provisioning", "ou": "choria", "extensions": {}}).as_object().cloned();
    let facts = json!({"architecture": "x86_64", "serialNumber": "SAMPLE", "interfaces": [], "disks": []});
    let input = HelperInput::new(&challenge, Some(&keys), &facts, claims.or_else(sample_claims))?;
    crate::command::console::print(&format!("Running the helper for {identity}.\n"));
    let output = helper::run(&config.helper_socket, &input).map_err(|error| {
        Failure::new(format!(
            "the helper failed: {}. See journalctl -t lucia-provisioning-helper",
            crate::error_chain(&*error)
        ))
    })?;
    let ignored = output.ignored_members();
    let ignored =
        if ignored.is_empty() { String::new() } else { format!("Ignored in its output: {}.\n", ignored.join(", ")) };
    let result = match output.decision() {
        HelperDecision::Defer => format!("It defers the machine: {}", escape(output.message())),
        HelperDecision::Shutdown => format!("It refuses the machine (shutdown): {}", escape(output.message())),
        HelperDecision::Accept => describe_credentials(config, &challenge, &keys, (&input, &output))?,
    };
    Ok(format!("{ignored}{result}\n"))
}

fn describe_credentials(
    config: &ProvisioningConfig,
    challenge: &ProvisioningChallenge,
    keys: &MachineKeys,
    run: (&HelperInput, &HelperOutput),
) -> Result<String, Failure> {
    let credentials = credentials::assemble(config, &challenge.identity, keys, run, now())?;
    let settings = credentials.configuration.iter().filter(|byte| **byte == b'\n').count();
    let parts = [
        credentials.server_jwt.map(|_| "a server JWT".to_owned()),
        credentials.certificate.map(|_| "a certificate".to_owned()),
        credentials.key.map(|_| "a private key".to_owned()),
        Some(pluralize(settings.try_into()?, "setting")),
        Some(pluralize(credentials.policies.len().try_into()?, "policy file")),
    ];
    Ok(format!(
        "It accepts the machine, which would get: {}.",
        parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
    ))
}

/// The private halves are dropped, so whatever the helper signs is useless.
fn sample_keys(challenge: &ProvisioningChallenge) -> Result<MachineKeys, Failure> {
    let (mut ed25519, mut csr) = (None, None);
    match challenge.model {
        None => {}
        Some(Model::Ed25519) => {
            let key = SigningKey::parse(&Digest::of(&*random::bytes::<32>()?).to_string())?;
            ed25519 = Some(key.sign_nonce(&challenge.nonce)?);
        }
        Some(Model::Pki) => {
            let mut params = rcgen::CertificateParams::default();
            params.distinguished_name = rcgen::DistinguishedName::new();
            params.distinguished_name.push(rcgen::DnType::CommonName, challenge.identity.as_str());
            csr = Some(params.serialize_request(&rcgen::KeyPair::from_pem(&random::key()?.to_pem()?)?)?.pem()?);
        }
    }
    let (directory, ecdh_public) =
        ("/var/lib/lucia/credentials/current".parse()?, KeyExchange::generate()?.public_key().to_owned());
    Ok(MachineKeys { directory, ecdh_public, ed25519, csr })
}

fn allow(machine: &str, config: &Config) -> VerbResult {
    let (home, mut ledger) = open_ledger(config)?;
    let transaction = begin_transaction(&home, &mut ledger)?;
    let nodes = transaction.records().shutdowns().values().map(|shutdown| shutdown.node.clone());
    let nodes: Vec<_> =
        nodes.filter(|node| [node.node_id.as_str(), node.hostname.as_str()].contains(&machine)).collect();
    let [node] = <[_; 1]>::try_from(nodes).map_err(|nodes| {
        let how_many = if nodes.is_empty() { "no machine" } else { "several machines" };
        Exit::failed(format!("the helper has refused {how_many} of that name; give the id that luciactl why shows"))
    })?;
    let text = format!(
        "The helper will decide about {} again. To ask now, run lucia-node-agent join again on a waiting machine, or \
         lucia-node-provision renew on a node.\n",
        node.hostname
    );
    transaction.add_and_commit(now(), [Entry::ProvisioningAllowed { node }])?;
    Ok(text)
}
