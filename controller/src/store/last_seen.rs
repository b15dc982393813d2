//! `store/last-seen.json`: the latest commit that this controller has seen in PostgreSQL. It is outside the database so
//! that it survives what the database loses.

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{FileRules, FormatVersion, PrivateDir};
use lucia_proto::base::json;
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use serde::{Deserialize, Serialize};

use super::layout::parse_file_name;
use super::lease::LeaseMark;
use super::members::NoticedGap;

const FORMAT: FormatVersion = FormatVersion::in_schema_version_field(1);
const FILE: &str = "last-seen.json";
const FILE_MAX: usize = 4096;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LastSeen {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mark: Option<LeaseMark>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) gap: Option<NoticedGap>,
}

impl LastSeen {
    /// A missing file counts as empty. The error gives the fix.
    pub(crate) fn read(dir: &PrivateDir) -> Result<Self, Failure> {
        let file = parse_file_name(FILE)?;
        let unreadable = format!(
            "cannot read {}; delete it; this controller then cannot detect commits that were lost before now",
            dir.entry_path(&file).display()
        );
        let bytes = dir.read(&file, FILE_MAX as u64, FileRules::private()).or_failed(unreadable.clone())?.into_bytes();
        bytes.iter().try_for_each(|bytes| FORMAT.check(&dir.entry_path(&file), bytes))?;
        let parsed = bytes.map(|bytes| json::from_slice(&bytes, FILE_MAX, JSON_DEPTH_MAX));
        Ok(parsed.transpose().or_failed(unreadable)?.unwrap_or_default())
    }

    pub(crate) fn write(&self, dir: &PrivateDir) -> Result<(), Failure> {
        Ok(dir.replace(&parse_file_name(FILE)?, json::to_string(self)?.as_bytes(), 0o600)?)
    }
}
