//! The ask `logs`: lines of the journal or of a container's log.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_with::{DeserializeFromStr, SerializeDisplay};
use thiserror::Error;

use crate::base::bounded::{OutOfBounds, ensure};
use crate::base::bytes::Base64;
use crate::base::names::{ContainerName, UnitName};
use crate::base::text::escape_bytes;
use crate::base::time::UnixTime;
use crate::checked_text;

/// Lines in one answer.
pub const LOG_LINES_MAX: usize = 5000;
/// Bytes of one answer.
pub const LOG_BYTES_MAX: usize = 96 * 1024;
/// The feature of an agent that accepts [`Logs::grep`].
pub const LOG_SEARCH: &str = "log-search";

/// The log to read: `journal`, `kernel`, `nginx.service` or `container:web`. A node's policy lists logs in the same form.
#[derive(Clone, Debug, PartialEq, Eq, SerializeDisplay, DeserializeFromStr)]
pub enum LogSource {
    /// The whole journal. Each entry starts with the name that its program gave.
    Journal,
    /// The kernel's entries in the journal.
    Kernel,
    /// A unit's journal.
    Unit(UnitName),
    /// A container's log.
    Container(ContainerName),
}

/// The text is not a valid log source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a unit such as nginx.service, a container such as container:web, kernel, or journal")]
pub struct BadLogSource;

impl FromStr for LogSource {
    type Err = BadLogSource;
    fn from_str(text: &str) -> Result<Self, BadLogSource> {
        match text.strip_prefix("container:") {
            Some(name) => name.parse().map(Self::Container).map_err(|_| BadLogSource),
            None if text == "journal" => Ok(Self::Journal),
            None if text == "kernel" => Ok(Self::Kernel),
            None => text.parse().map(Self::Unit).map_err(|_| BadLogSource),
        }
    }
}

impl fmt::Display for LogSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Journal => f.write_str("journal"),
            Self::Kernel => f.write_str("kernel"),
            Self::Unit(name) => name.fmt(f),
            Self::Container(name) => write!(f, "container:{name}"),
        }
    }
}

/// The severity of a journal entry (RFC 5424, section 6.2.1), as journalctl names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display, strum::EnumString)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum LogPriority {
    /// The system is unusable.
    Emerg,
    /// Someone must act immediately.
    Alert,
    /// A critical condition.
    Crit,
    /// An error.
    Err,
    /// A warning.
    Warning,
    /// Normal, but significant.
    Notice,
    /// Information.
    Info,
    /// For debugging.
    Debug,
}

checked_text! {
    /// Where an answer ended. Apart from [`LOG_START`], only the agent interprets it, and can resume from it without keeping state.
    LogPosition, BadLogPosition, "a position from an earlier response",
    |text| (1..=256).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"=;".contains(&b))
}

/// The position before a log's first entry. With it, `since` says where to begin.
pub const LOG_START: &str = "empty";

checked_text! {
    /// Plain text to find in a log, in any case.
    SearchText, BadSearchText, "1 to 200 bytes of text without control characters",
    |text| (1..=200).contains(&text.len()) && !text.contains(|c: char| c.is_control() && c != '\t')
}

impl SearchText {
    /// Returns whether an entry contains it.
    #[must_use]
    pub fn is_in(&self, entry: &[u8]) -> bool {
        // By way of upper case, so that both forms of the Greek sigma match.
        let fold = |text: &str| text.to_uppercase().chars().flat_map(char::to_lowercase).collect::<String>();
        fold(&String::from_utf8_lossy(entry)).contains(&fold(self.as_str()))
    }
}

/// 1 to 5,000.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "usize")]
pub struct LineCount(usize);

impl TryFrom<usize> for LineCount {
    type Error = OutOfBounds;
    fn try_from(lines: usize) -> Result<Self, OutOfBounds> {
        ensure((1..=LOG_LINES_MAX).contains(&lines), "lines", "1 to 5000").map(|()| Self(lines))
    }
}

impl LineCount {
    /// The number.
    #[must_use]
    pub const fn get(self) -> usize {
        self.0
    }
}

/// Body of `logs`. Without a position it asks for the last lines, and with one for the next.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Logs {
    /// The log to read.
    pub source: LogSource,
    /// The maximum number of lines.
    pub lines: LineCount,
    /// Skip less severe entries. A container's log has no priorities.
    pub priority: Option<LogPriority>,
    /// Skip lines before this time, by the node's clock. Repeat it when following.
    pub since: Option<UnixTime>,
    /// Skip lines after this time.
    pub until: Option<UnixTime>,
    /// Skip entries without this text. They do not count toward `lines`. See [`LOG_SEARCH`].
    pub grep: Option<SearchText>,
    /// The position from the previous answer.
    pub position: Option<LogPosition>,
}

/// Answer to `logs`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct LogPage {
    /// Raw lines, oldest first. Each is its Unix time (left out if it is that of the line before), a space, and its bytes.
    pub text: Base64<LOG_BYTES_MAX>,
    /// Where to resume.
    pub position: LogPosition,
    /// With a position: more lines are available, so ask again immediately. Without: the requested lines did not fit in
    /// 96 KiB.
    pub more: bool,
    /// The position no longer exists, because the container was recreated or the log was rotated. Lines may be missing.
    pub restarted: bool,
}

/// A line that is safe to show.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct LogLine {
    /// When it was written.
    pub at: UnixTime,
    /// Its text, with control characters other than tabs and invalid UTF-8 escaped.
    pub text: String,
}

impl LogPage {
    /// The lines, escaped.
    #[must_use]
    pub fn lines(&self) -> Vec<LogLine> {
        let mut at = UnixTime::EPOCH;
        let line = |line: &[u8]| {
            let mut parts = line.splitn(2, |byte| *byte == b' ');
            at = str::from_utf8(parts.next()?).ok()?.parse().map_or(at, UnixTime::from_secs);
            Some(LogLine { at, text: escape_bytes(parts.next()?) })
        };
        self.text.split(|byte| *byte == b'\n').filter_map(line).take(LOG_LINES_MAX).collect()
    }
}
