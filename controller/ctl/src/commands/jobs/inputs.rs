//! The arguments, variables and secrets of `exec`, and the encryption of secrets and private scripts.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStringExt as _;

use clap::Args;
use lucia_daemon::random;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::{SCRIPT_ARGUMENTS_MAX, SCRIPT_VARIABLES_MAX, SECRET_BYTES_MIN, SECRETS_BYTES_MAX};
use lucia_proto::base::text::format_bytes;
use lucia_proto::orders::{
    BadVariableName, Exec, OrderFile, OrderKind, OrderScript, Script, ScriptInputs, ScriptSecrets, ScriptVariable,
    VariableName,
};
use lucia_proto::pki::envelope::{self, EnvelopeError, Recipient};
use zeroize::Zeroizing;

use crate::client::{Client, OwnerIdentity};
use crate::encryption::Readers;
use crate::keys::owner_key::OwnerKeyError;
use crate::orders::job_targets::JobTargets;
use crate::orders::node_keys::check_keys;
use crate::orders::script_file::show_script;
use crate::orders::sign::SignError;
use crate::output::print_note;
use crate::output::text::abbreviated_list;
use crate::problem::{FAILED, Failure, USAGE, problems};
use crate::release::LocalFile;
use crate::select::registered::fetch_rows;

const INPUTS: &str = "Variables and secrets";
/// Stands for an envelope until it is sealed, since its purpose depends on the rest of the order.
const UNSEALED: OrderFile = OrderFile { sha256: Digest::ZERO, size: 0 };

problems! {
    /// Why a script was not ordered with these inputs. None quotes what could be a secret's value.
    enum InputError {
        TooManyArguments = "", USAGE, ["a script takes at most {SCRIPT_ARGUMENTS_MAX} arguments"], ["put the list into the script"];
        TooManyVariables = "", USAGE, ["--env and --secret-env take at most {SCRIPT_VARIABLES_MAX} variables each"];
        Control = "", USAGE, ["an argument or a value of --env has a control character other than a tab or a line feed"],
            ["remove it; a file from Windows leaves a carriage return at the end of each line"];
        SecretName = "", USAGE, ["--secret-env takes only the name of a variable in your environment"],
            ["export TOKEN=..., and then give --secret-env TOKEN"];
        Reserved(name: VariableName) = "", USAGE, ["the variable {name} decides which code runs, so an order cannot set it"],
            ["set it in the script, or choose another name"];
        Twice(name: VariableName) = "", USAGE, ["the variable {name} is given twice"], ["give it once, with --env or --secret-env"];
        Unset(name: VariableName) = "", USAGE, ["--secret-env: {name} is empty, or not in your environment"], ["set it, and run: export {name}"];
        Short(name: VariableName) = "", USAGE, ["--secret-env: {name} has fewer than {SECRET_BYTES_MIN} bytes, so masking it would reveal it"],
            ["if it is no secret, give it with --env"];
        TooLarge = "", USAGE, ["--secret-env: the values have more than {} together", format_bytes(SECRETS_BYTES_MAX as u64)],
            ["put them into a file on the nodes"];
        Scheduled = "", USAGE, ["--every: a schedule cannot have --secret-env or --private, because its runs download nothing, and may cover later nodes"],
            ["put the secret or the script into a file on the nodes, and schedule a command that uses it"];
        Encrypt(why: EnvelopeError) = "script_invalid", FAILED, ["{why}"];
    }
}

// A doc comment here would become the help of the command.
#[derive(Debug, Args)]
pub(super) struct InputOptions {
    /// Set a variable for the script. It is signed and shown, and the controller can read it. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_variable, help_heading = INPUTS)]
    env: Vec<(VariableName, String)>,
    /// Pass on this variable of your environment, encrypted for the nodes. They mask it in the output. Can be repeated.
    #[arg(long, value_name = "NAME", help_heading = INPUTS)]
    secret_env: Vec<String>,
    /// Encrypt the script and its output for the nodes and the owners. Arguments and --env stay readable.
    #[arg(long, help_heading = INPUTS)]
    private: bool,
    /// The script's arguments, which reach it as they are.
    #[arg(last = true)]
    arguments: Vec<String>,
}

fn parse_variable(text: &str) -> Result<(VariableName, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE, for example REGION=eu")?;
    Ok((name.parse().map_err(|why: BadVariableName| format!("expected {why}"))?, value.to_owned()))
}

/// Inputs that have been checked, with the values of the secrets.
pub(super) struct CheckedInputs {
    pub(super) inputs: ScriptInputs,
    /// With a NUL between them.
    secret_values: Zeroizing<Vec<u8>>,
    is_private: bool,
}

impl InputOptions {
    /// Checks the options, and reads the secrets from the environment.
    pub(super) fn read(&self, is_scheduled: bool) -> Result<CheckedInputs, Failure> {
        let Self { env, secret_env, private, arguments } = self;
        if is_scheduled && (*private || !secret_env.is_empty()) {
            return Err(InputError::Scheduled.into());
        }
        if arguments.len() > SCRIPT_ARGUMENTS_MAX {
            return Err(InputError::TooManyArguments.into());
        }
        if env.len().max(secret_env.len()) > SCRIPT_VARIABLES_MAX {
            return Err(InputError::TooManyVariables.into());
        }
        let mut texts = arguments.iter().chain(env.iter().map(|(_, value)| value));
        if texts.any(|text| text.contains(|c: char| c.is_control() && !matches!(c, '\t' | '\n'))) {
            return Err(InputError::Control.into());
        }
        let names: Result<Vec<VariableName>, _> = secret_env.iter().map(|name| name.parse()).collect();
        let (names, mut seen) = (names.map_err(|_| InputError::SecretName)?, BTreeSet::new());
        for name in env.iter().map(|(name, _)| name).chain(&names) {
            if name.is_reserved() {
                return Err(InputError::Reserved(name.clone()).into());
            }
            if !seen.insert(name) {
                return Err(InputError::Twice(name.clone()).into());
            }
        }
        let secret_values = read_secrets(&names)?;
        let inputs = ScriptInputs {
            arguments: arguments.iter().cloned().collect(),
            environment: env.iter().cloned().map(|(name, value)| ScriptVariable { name, value }).collect(),
            secrets: (!names.is_empty()).then(|| ScriptSecrets { names: names.into_iter().collect(), file: UNSEALED }),
            ..ScriptInputs::default()
        };
        Ok(CheckedInputs { inputs, secret_values, is_private: *private })
    }
}

fn read_secrets(names: &[VariableName]) -> Result<Zeroizing<Vec<u8>>, InputError> {
    // A buffer that grew would leave copies behind.
    let mut values = Zeroizing::new(Vec::with_capacity(SECRETS_BYTES_MAX + 1));
    for name in names {
        let value = Zeroizing::new(std::env::var_os(name.as_str()).unwrap_or_default().into_vec());
        match value.len() {
            0 => return Err(InputError::Unset(name.clone())),
            1..SECRET_BYTES_MIN => return Err(InputError::Short(name.clone())),
            size if values.len() + size > SECRETS_BYTES_MAX => return Err(InputError::TooLarge),
            _ => values.extend(value.iter().chain(&[0])),
        }
    }
    values.pop();
    Ok(values)
}

/// Returns a script as an order has it, unencrypted. Lets this run sign a long one as a file.
pub(super) fn name_script(me: &OwnerIdentity, text: &str) -> OrderScript {
    Script::new(text.as_bytes()).map_or_else(|_| accept_script_file(me, text.as_bytes().to_vec()), OrderScript::Inline)
}

fn accept_script_file(me: &OwnerIdentity, bytes: Vec<u8>) -> OrderScript {
    let file = LocalFile::new("the script".to_owned(), bytes);
    let named = OrderScript::File(file.listed);
    me.accept_order_file(file);
    named
}

fn seal(purpose: &str, contents: &[u8], recipients: &[Recipient]) -> Result<Vec<u8>, Failure> {
    let seed = random::bytes().map_err(OwnerKeyError::from)?;
    Ok(envelope::seal(purpose, &[contents], recipients, &seed).map_err(InputError::Encrypt)?)
}

impl CheckedInputs {
    /// Returns whether an agent must know of inputs to read the order.
    pub(super) fn are_any(&self) -> bool {
        self.is_private || !self.inputs.is_empty()
    }

    /// Encrypts the secrets of `exec` for the targets, and its script `text` if that is private.
    pub(super) async fn encrypt(
        &self,
        client: &Client,
        me: &OwnerIdentity,
        targets: &JobTargets<'_>,
        exec: &mut Exec,
        text: &str,
    ) -> Result<(), Failure> {
        if !self.is_private && self.inputs.secrets.is_none() {
            return Ok(());
        }
        targets.check_fit_for_secrets()?;
        let (register, ids) = (targets.register()?, targets.ids());
        let nodes =
            check_keys(register, ids, &fetch_rows(client, register, ids).await?).map_err(InputError::Encrypt)?;
        if self.is_private {
            exec.interpreter.check_reads_as_shown(text).map_err(|why| SignError::Draft(why.into()))?;
            let readers = Readers::fetch_for(client, me, OrderKind::Exec, None, ids).await?;
            if let Some(names) = abbreviated_list(&readers.left_out, true) {
                print_note(&format!(
                    "Warning: {names} will not be able to read or sign this script. To read later ones, each runs: luciactl account share-key"
                ));
            }
            exec.inputs.readers = readers.public_keys();
            let recipients = [nodes.as_slice(), &readers.all].concat();
            exec.script = accept_script_file(me, seal(&exec.script_purpose(me.id()), text.as_bytes(), &recipients)?);
            show_script("The private script:", text)?;
        }
        let purpose = exec.secrets_purpose(me.id());
        if let Some(secrets) = &mut exec.inputs.secrets {
            let file = LocalFile::new("the secrets".to_owned(), seal(&purpose, &self.secret_values, &nodes)?);
            secrets.file = file.listed;
            me.accept_secrets_file(file);
        }
        Ok(())
    }
}
