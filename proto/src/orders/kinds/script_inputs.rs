//! What a script gets besides its text: arguments, variables and secrets, and who may read it.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::base::bounded::{List, OutOfBounds, ensure};
use crate::base::limits::{ORDER_READERS_MAX, SCRIPT_ARGUMENTS_MAX, SCRIPT_ENVELOPE_MAX, SCRIPT_VARIABLES_MAX};
use crate::base::text::{escape, is_printable};
use crate::checked_text;
use crate::orders::body::OrderFile;
use crate::pki::envelope::Recipient;
use crate::pki::key::Base64PublicKey;

/// The feature of an agent that reads [`ScriptInputs`].
pub const SCRIPT_INPUTS: &str = "script-inputs";

/// With these, the loader or the interpreter would run other code than the signed script, or before the account is changed.
const RESERVED_PREFIXES: [&str; 4] = ["LD_", "BASH", "PYTHON", "GLIBC_"];
const RESERVED_NAMES: [&str; 9] =
    ["ENV", "GCONV_PATH", "HOME", "IFS", "LOCPATH", "NLSPATH", "PATH", "PS4", "SHELLOPTS"];

checked_text! {
    /// The name of an environment variable.
    VariableName, BadVariableName, "a name of up to 64 letters, digits and _, which does not start with a digit",
    |text| (1..=64).contains(&text.len())
        && !text.starts_with(|c: char| c.is_ascii_digit())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

impl VariableName {
    /// Returns whether it decides which code runs, so that only the script itself may set it.
    #[must_use]
    pub fn is_reserved(&self) -> bool {
        RESERVED_NAMES.contains(&self.as_str()) || RESERVED_PREFIXES.iter().any(|prefix| self.0.starts_with(prefix))
    }
}

/// An environment variable whose value is in the order.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScriptVariable {
    /// Its name.
    pub name: VariableName,
    /// Any text without a control character but tab and line feed.
    pub value: String,
}

/// Environment variables whose values only the order's nodes can decrypt.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScriptSecrets {
    /// At least one.
    pub names: List<VariableName, SCRIPT_VARIABLES_MAX>,
    /// An envelope with the values in that order, and a NUL between them.
    pub file: OrderFile,
}

/// The member `inputs` of `exec`. It needs an agent with [`SCRIPT_INPUTS`].
#[serde_with::skip_serializing_none]
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScriptInputs {
    /// The script's arguments, each like the value of a variable.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub arguments: List<String, SCRIPT_ARGUMENTS_MAX>,
    /// Variables that are added to its environment.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub environment: List<ScriptVariable, SCRIPT_VARIABLES_MAX>,
    /// Further variables, which the node masks in the output.
    pub secrets: Option<ScriptSecrets>,
    /// If there are any, the script is private: its file is an envelope, and only these keys can read its output.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub readers: List<Base64PublicKey, ORDER_READERS_MAX>,
}

/// No values, because they are as confidential as a script.
impl fmt::Debug for ScriptInputs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScriptInputs").finish_non_exhaustive()
    }
}

impl ScriptInputs {
    /// How the line with the hash of the secrets begins.
    pub const SECRETS_LINE: &'static str = "Encrypted secrets";
    /// How the line with a reader's key begins.
    pub const READER_LINE: &'static str = "The output is encrypted for the key";

    /// Returns whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.arguments.is_empty() && self.environment.is_empty() && !self.is_encrypted()
    }

    /// Returns whether the script and its output are encrypted.
    #[must_use]
    pub fn is_private(&self) -> bool {
        !self.readers.is_empty()
    }

    /// Returns whether the order has an envelope, which opens only in an order of the same issuer.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.secrets.is_some() || self.is_private()
    }

    /// Returns the names of the secrets.
    #[must_use]
    pub fn secret_names(&self) -> &[VariableName] {
        self.secrets.as_ref().map_or(&[], |secrets| &secrets.names)
    }

    /// Returns all who can read a private script's output. The order's signature vouches for their keys.
    #[must_use]
    pub fn output_readers(&self) -> Vec<Recipient> {
        self.readers.iter().map(|key| Recipient(key.0.clone())).collect()
    }

    pub(super) fn check(&self) -> Result<(), OutOfBounds> {
        let mut texts = self.arguments.iter().chain(self.environment.iter().map(|variable| &variable.value));
        ensure(texts.all(|text| !text.contains('\0')), "inputs", "no NUL in an argument or a value")?;
        let (mut names, mut seen) =
            (self.environment.iter().map(|variable| &variable.name).chain(self.secret_names()), BTreeSet::new());
        let is_valid = names.all(|name| !name.is_reserved() && seen.insert(name.as_str()));
        ensure(is_valid, "inputs", "each variable once, and none such as PATH or LD_PRELOAD; set those in the script")?;
        let is_valid = |secrets: &ScriptSecrets| {
            !secrets.names.is_empty() && (1..=SCRIPT_ENVELOPE_MAX).contains(&secrets.file.size)
        };
        ensure(self.secrets.as_ref().is_none_or(is_valid), "secrets", "at least one name, and 1 byte to 8 MiB")
    }

    pub(super) fn describe(&self, lines: &mut Vec<String>) {
        let Self { arguments, environment, secrets, readers } = self;
        lines.extend((!arguments.is_empty()).then(|| "With these arguments, one on each line:".to_owned()));
        lines.extend(arguments.iter().map(|argument| quote_value("", argument)));
        lines.extend((!environment.is_empty()).then(|| "With these variables:".to_owned()));
        lines.extend(environment.iter().map(|ScriptVariable { name, value }| quote_value(&format!("{name}="), value)));
        if let Some(ScriptSecrets { names, file }) = secrets {
            lines.push("With these secret variables, whose values only the issuer has seen:".to_owned());
            lines.extend(names.iter().map(|name| format!("| {name}")));
            lines.push(format!("{}, {} bytes: {}", Self::SECRETS_LINE, file.size, file.sha256));
        }
        lines.extend(readers.iter().map(|key| format!("{} {}", Self::READER_LINE, key.0.fingerprint())));
    }
}

/// One line with the marks of a script's lines. The quotes show an empty value, and spaces at its ends.
fn quote_value(prefix: &str, value: &str) -> String {
    if is_printable(value) {
        format!("| {prefix}\"{value}\"")
    } else {
        format!("! {prefix}\"{}\"", escape(&value.replace('\\', "\\u{5c}")))
    }
}
