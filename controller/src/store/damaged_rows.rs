//! Finds the rows that would prevent a start.

use lucia_proto::node::enrollment::IdentityRecord;

use super::document::{Document, StoreError};
use super::drafts::OrderRow;
use super::encryption_keys::ENCRYPTION_KEYS;
use super::files::FileRow;
use super::passkeys::load_passkeys;
use super::register::read_barred_keys;
use super::roster_mark::ROSTER_MARK;
use super::sql::Connection;
use super::table::{
    AddressesRow, AnnouncementRow, ConnectorRow, LabelsRow, MuteRow, PlainTokenRow, ScriptRow, StatesRow,
};
use super::thresholds::THRESHOLDS;
use super::tokens::TOKENS;

/// Looks at everything but the journal and the audit log. Damaged results and history stop nothing.
pub(super) fn find_damaged_rows(connection: &mut Connection) -> Vec<StoreError> {
    let tables = [
        IdentityRecord::find_damaged,
        OrderRow::find_damaged,
        StatesRow::find_damaged,
        LabelsRow::find_damaged,
        ScriptRow::find_damaged,
        AddressesRow::find_damaged,
        MuteRow::find_damaged,
        ConnectorRow::find_damaged,
        AnnouncementRow::find_damaged,
        PlainTokenRow::find_damaged,
        FileRow::find_damaged,
    ];
    let mut faults: Vec<_> = tables.iter().flat_map(|find_damaged| find_damaged(connection)).collect();
    faults.extend(load_passkeys(connection).err());
    faults.extend(TOKENS.read(connection).err());
    faults.extend(THRESHOLDS.read(connection).err());
    faults.extend(ENCRYPTION_KEYS.read(connection).err());
    faults.extend(ROSTER_MARK.read(connection).err());
    faults.extend(read_barred_keys(connection).err());
    faults
}
