//! Scripts saved by name, for owners only. Saving one authorizes nothing: each run is an order that an owner reads and
//! signs.

use lucia_proto::base::bounded::Label;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::time::UnixTime;
use lucia_proto::checked_text;
use lucia_proto::orders::{Interpreter, Script};
use serde::{Deserialize, Serialize};

use crate::api::labels::is_valid_name;

/// The maximum number of saved scripts in a fleet.
pub const SCRIPTS_MAX: usize = 256;

checked_text! {
    /// The name of a saved script.
    ScriptName, BadScriptName, "a script name of up to 64 letters, digits, '_', '.' and '-', starting with a letter or digit",
    |text| is_valid_name(text, 64)
}

/// Body of the call `SaveScript`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ScriptForm {
    /// Its name. A script of the same name is replaced.
    pub name: ScriptName,
    /// The interpreter that runs it.
    pub interpreter: Interpreter,
    /// The script.
    pub script: Script,
    /// The version that the caller has seen. Another one is not replaced. If absent, any version is, except in a
    /// session of the page.
    pub seen: Option<SeenScript>,
}

/// One version of a saved script. It is empty if the caller has seen none.
#[serde_with::skip_serializing_none]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct SeenScript {
    /// Its interpreter.
    pub interpreter: Option<Interpreter>,
    /// Its hash.
    pub sha256: Option<Digest>,
}

impl SeenScript {
    /// Returns the version with this interpreter and hash.
    #[must_use]
    pub const fn new(interpreter: Interpreter, sha256: Digest) -> Self {
        Self { interpreter: Some(interpreter), sha256: Some(sha256) }
    }
}

/// A saved script in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ScriptLine {
    /// Its name.
    pub name: ScriptName,
    /// The interpreter that runs it.
    pub interpreter: Interpreter,
    /// What `sha256sum` prints for its file.
    pub sha256: Digest,
    /// Its size in bytes.
    pub bytes: u64,
    /// When it was last saved.
    pub saved_at: UnixTime,
    /// Who saved it: an owner, or the operator.
    pub saved_by: Label,
}

/// Response of `Script` and `SaveScript`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ScriptView {
    /// Its entry in the list of scripts.
    pub line: ScriptLine,
    /// The script.
    pub script: Script,
}

/// Response of `Scripts` and `RemoveScript`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ScriptsView {
    /// Every saved script, sorted by name.
    pub scripts: Vec<ScriptLine>,
}

/// What the audit log records about a saved script.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct AuditedScript {
    /// Its name.
    pub name: ScriptName,
    /// Its hash.
    pub sha256: Digest,
}
