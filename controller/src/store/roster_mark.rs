//! `orders/roster-mark.json`: identifies the last accepted roster, so that no older one is accepted after a restart.

use lucia_durable::PrivateDir;
use lucia_proto::owners::roster::TakenRoster;

use super::json_file::{JsonFile, JsonFileError};

const FILE: &str = "roster-mark.json";
/// The actual size is 230 bytes.
const MARK: JsonFile = JsonFile {
    what: "the last known roster version",
    without: "the worker's next roster will be accepted regardless of its version",
    max: 1024,
};

/// Reads the mark, if a roster was ever accepted.
pub(crate) fn read_high_water_mark(dir: &PrivateDir) -> Result<Option<TakenRoster>, JsonFileError> {
    MARK.read(dir, FILE)
}

/// Writes the mark. Call this before the roster takes effect.
pub(crate) fn write_high_water_mark(dir: &PrivateDir, mark: &TakenRoster) -> Result<(), JsonFileError> {
    MARK.write(dir, FILE, mark)
}
