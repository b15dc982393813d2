//! `exec`: nodes run a script.

use std::fmt;

use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use thiserror::Error;

use super::script_inputs::ScriptInputs;
use crate::base::bounded::{OutOfBounds, ensure};
use crate::base::bytes::Base64;
use crate::base::digest::Digest;
use crate::base::ids::NodeId;
use crate::base::limits::{SCRIPT_ENVELOPE_MAX, SCRIPT_FILE_MAX, SCRIPT_MAX, SCRIPT_MEMORY_MIB, SCRIPT_SECONDS_MAX};
use crate::base::names::AccountName;
use crate::base::order_kind::OrderKind;
use crate::base::text::{format_bytes, parse_duration};
use crate::orders::body::{Actor, Flow, MisleadingText, OrderBody, OrderFile, quote_lines};
use crate::owners::owner::OwnerId;

/// The program that runs a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display, strum::EnumString)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum Interpreter {
    /// `/bin/sh`.
    Sh,
    /// `/bin/bash`.
    Bash,
    /// `/usr/bin/python3`.
    Python3,
}

/// 1 to 16,384 bytes of UTF-8 without NUL. It travels in base64, so every byte arrives as it was signed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Base64<SCRIPT_MAX>", into = "Base64<SCRIPT_MAX>")]
pub struct Script(String);

/// Why these bytes cannot be a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum BadScript {
    /// No bytes.
    #[error("the script is empty")]
    Empty,
    /// More than this many.
    #[error("the script is longer than {0} bytes")]
    TooLong(usize),
    /// An owner could not read it before signing.
    #[error("the script must be UTF-8 text without NUL bytes")]
    NotText,
}

/// Returns the text of a script of at most `max_bytes`.
///
/// # Errors
/// See [`BadScript`].
pub fn script_text(bytes: &[u8], max_bytes: usize) -> Result<&str, BadScript> {
    match str::from_utf8(bytes) {
        _ if bytes.len() > max_bytes => Err(BadScript::TooLong(max_bytes)),
        Ok("") => Err(BadScript::Empty),
        Ok(text) if !text.contains('\0') => Ok(text),
        Ok(_) | Err(_) => Err(BadScript::NotText),
    }
}

impl Interpreter {
    /// Checks that it would read a script as a person does.
    ///
    /// # Errors
    /// For what a Windows editor leaves in a file.
    pub fn check_reads_as_shown(self, script: &str) -> Result<(), MisleadingText> {
        match self {
            _ if script.starts_with('\u{feff}') => Err(MisleadingText::ByteOrderMark),
            Self::Sh | Self::Bash if script.contains("\r\n") => Err(MisleadingText::WindowsLineEnds),
            Self::Sh | Self::Bash | Self::Python3 => Ok(()),
        }
    }
}

/// Returns a script's lines as its signer sees them.
#[must_use]
pub fn quote_script(text: &str) -> Vec<String> {
    // The hash covers the last line end.
    let mut lines = quote_lines(text.strip_suffix('\n').unwrap_or(text));
    let has_tabs = lines.iter().any(|line| line.starts_with(':'));
    lines.extend(has_tabs.then(|| "In lines marked \":\", four spaces stand for a tab.".to_owned()));
    lines
}

impl Script {
    /// Checks the bytes of a script.
    ///
    /// # Errors
    /// See [`BadScript`].
    pub fn new(bytes: &[u8]) -> Result<Self, BadScript> {
        script_text(bytes, SCRIPT_MAX).map(|text| Self(text.to_owned()))
    }

    /// The text, which is not safe to show unescaped.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// What `sha256sum` prints for its file.
    #[must_use]
    pub fn sha256(&self) -> Digest {
        Digest::of(self.0.as_bytes())
    }
}

impl TryFrom<Base64<SCRIPT_MAX>> for Script {
    type Error = BadScript;
    fn try_from(bytes: Base64<SCRIPT_MAX>) -> Result<Self, BadScript> {
        Self::new(&bytes)
    }
}

impl From<Script> for Base64<SCRIPT_MAX> {
    fn from(script: Script) -> Self {
        Self::truncated(script.0.as_bytes())
    }
}

/// Only the hash, because a script may hold secrets.
impl fmt::Debug for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Script({})", self.sha256())
    }
}

/// The script of an order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OrderScript {
    /// It is in the order.
    Inline(Script),
    /// A file of up to 1 MiB, which nodes download. That of a private script is an envelope.
    File(OrderFile),
}

impl OrderScript {
    /// Returns its text, if that is in the order.
    #[must_use]
    pub fn inline_text(&self) -> Option<&str> {
        if let Self::Inline(script) = self { Some(script.as_str()) } else { None }
    }

    /// What `sha256sum` prints for its file.
    #[must_use]
    pub fn sha256(&self) -> Digest {
        match self {
            Self::Inline(script) => script.sha256(),
            Self::File(file) => file.sha256,
        }
    }
}

impl From<Script> for OrderScript {
    fn from(script: Script) -> Self {
        Self::Inline(script)
    }
}

impl Serialize for OrderScript {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Inline(script) => script.serialize(serializer),
            Self::File(file) => file.serialize(serializer),
        }
    }
}

/// By hand, because `untagged` would buffer the value and so bypass the strict parser.
impl<'de> Deserialize<'de> for OrderScript {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(OrderScriptVisitor)
    }
}

struct OrderScriptVisitor;

impl<'de> Visitor<'de> for OrderScriptVisitor {
    type Value = OrderScript;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a script in base64, or its sha256 and size")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<OrderScript, E> {
        Script::deserialize(StrDeserializer::new(text)).map(OrderScript::Inline)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<OrderScript, A::Error> {
        OrderFile::deserialize(MapAccessDeserializer::new(map)).map(OrderScript::File)
    }
}

/// Parses a script's time limit, as seconds or as for [`parse_duration`].
///
/// # Errors
/// What was expected.
pub fn parse_script_seconds(text: &str) -> Result<u32, &'static str> {
    let seconds = text.parse().ok().or_else(|| parse_duration(text)?.as_secs().try_into().ok());
    seconds
        .filter(|seconds| (1..=SCRIPT_SECONDS_MAX).contains(seconds))
        .ok_or("expected 1s to 24h, for example 90s or 20m")
}

/// Body of `exec`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Exec {
    /// What reads the script; a `#!` line has no effect.
    pub interpreter: Interpreter,
    /// The script.
    pub script: OrderScript,
    /// How long it may run: 1 to 86,400. The node's policy must allow more than 1,800.
    pub timeout_seconds: u32,
    /// The memory that it may use: 16 to 1,048,576; 1,024 if absent.
    pub memory_mib: Option<u32>,
    /// The local account that it runs as; root if absent.
    pub account: Option<AccountName>,
    /// Its arguments, variables, secrets and readers.
    #[serde(default, skip_serializing_if = "ScriptInputs::is_empty")]
    pub inputs: ScriptInputs,
}

impl Exec {
    /// Returns whether it has no arguments, variables or secrets, and is not private.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.inputs.is_empty()
    }

    /// Returns the purpose of a private script's envelope.
    #[must_use]
    pub fn script_purpose(&self, issuer: &OwnerId) -> String {
        format!("script {}", self.binding(issuer))
    }

    /// Returns the purpose of the secrets' envelope.
    #[must_use]
    pub fn secrets_purpose(&self, issuer: &OwnerId) -> String {
        format!("secrets {} {}", self.binding(issuer), self.script.sha256())
    }

    /// Covers the issuer and all that decides where an envelope's contents go, so that it opens in no other order.
    fn binding(&self, issuer: &OwnerId) -> Digest {
        let ScriptInputs { arguments, environment, secrets: _, readers } = &self.inputs;
        let mut text = format!("{issuer}\0{}\0{}\0", self.interpreter, self.user());
        text.extend(arguments.iter().map(|argument| format!("a{argument}\0")));
        text.extend(environment.iter().map(|variable| format!("e{}={}\0", variable.name, variable.value)));
        text.extend(self.inputs.secret_names().iter().map(|name| format!("s{name}\0")));
        text.extend(readers.iter().map(|reader| format!("r{reader}\0")));
        Digest::of(text.as_bytes())
    }

    /// The name of the account that it runs as.
    #[must_use]
    pub fn user(&self) -> &str {
        self.account.as_ref().map_or("root", AccountName::as_str)
    }
}

impl OrderBody for Exec {
    const TITLE: &'static str = "Run a script";
    const FLOW: Flow = Flow::Job;
    const ACTORS: &'static [Actor] = &[Actor::Node];
    const GIVES_ROOT: bool = true;
    const PERMITTED_AS: Option<OrderKind> = Some(OrderKind::Exec);

    fn check_head(&self, _: &[NodeId], _: Option<&str>) -> Result<(), OutOfBounds> {
        ensure((1..=SCRIPT_SECONDS_MAX).contains(&self.timeout_seconds), "timeoutSeconds", "1 to 86400")?;
        match (&self.script, self.inputs.is_private()) {
            (OrderScript::Inline(_), is_private) => ensure(!is_private, "script", "a file, if it is private"),
            (OrderScript::File(file), true) => {
                ensure((1..=SCRIPT_ENVELOPE_MAX).contains(&file.size), "size", "1 byte to 8 MiB")
            }
            (OrderScript::File(file), false) => {
                ensure((1..=SCRIPT_FILE_MAX as u64).contains(&file.size), "size", "1 byte to 1 MiB")
            }
        }?;
        self.inputs.check()?;
        ensure(self.memory_mib.is_none_or(|mib| SCRIPT_MEMORY_MIB.contains(&mib)), "memoryMib", "16 to 1048576")
    }

    fn check_before_signing(&self) -> Result<(), MisleadingText> {
        self.script.inline_text().map_or(Ok(()), |text| self.interpreter.check_reads_as_shown(text))
    }

    /// The script is last, because that is the file which the controller gives to people.
    fn files(&self) -> Vec<OrderFile> {
        let script = if let OrderScript::File(file) = self.script { Some(file) } else { None };
        self.inputs.secrets.iter().map(|secrets| secrets.file).chain(script).collect()
    }

    /// Inputs could make an approved script do anything, and it was approved for one account: root.
    fn rule_subject(&self) -> Option<String> {
        (self.is_plain() && self.account.is_none()).then(|| format!("{}:{}", self.interpreter, self.script.sha256()))
    }

    fn describe(&self, lines: &mut Vec<String>) {
        let Self { interpreter, script, timeout_seconds, memory_mib, account: _, inputs } = self;
        let (user, memory) =
            (self.user(), memory_mib.map(|mib| format!(" and with {mib} MiB of memory")).unwrap_or_default());
        lines.push(format!("Runs this {interpreter} script as {user}, for at most {timeout_seconds} s{memory}:"));
        match script {
            OrderScript::Inline(script) => lines.extend(quote_script(script.as_str())),
            OrderScript::File(file) if inputs.is_private() => {
                lines.push(format!("  A private script, which is encrypted like its output ({} bytes)", file.size));
            }
            OrderScript::File(file) => {
                lines.push(format!("  A file of {} ({} bytes)", format_bytes(file.size), file.size))
            }
        }
        lines.push(format!("Script SHA-256 {}", script.sha256()));
        inputs.describe(lines);
    }

    /// Viewers read lists, so this quotes nothing of the script or its inputs.
    fn summary(&self) -> String {
        let Self { interpreter, script, inputs, .. } = self;
        let noun = match script {
            OrderScript::Inline(_) => "script",
            OrderScript::File(_) if inputs.is_private() => "private file",
            OrderScript::File(_) => "script file",
        };
        let with = match inputs.secrets {
            Some(_) => " with secrets",
            None if inputs.arguments.is_empty() && inputs.environment.is_empty() => "",
            None => " with inputs",
        };
        format!("{interpreter} {noun} {:.8} as {}{with}", script.sha256().to_string(), self.user())
    }

    #[cfg(any(test, feature = "test-support"))]
    fn sample(_: &crate::orders::body::OrderSample) -> Self {
        Self {
            interpreter: Interpreter::Sh,
            script: Script("uptime\n".to_owned()).into(),
            timeout_seconds: 60,
            memory_mib: None,
            account: None,
            inputs: ScriptInputs::default(),
        }
    }
}
