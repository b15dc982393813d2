//! A controller's SQLite database, read and written from outside.

use std::collections::BTreeMap;
use std::path::Path;

use rusqlite::{Connection, OpenFlags};

use crate::sim::Failure;

/// Opens the database in a controller's state directory.
///
/// # Errors
/// When it does not exist.
pub fn open(state_dir: &Path) -> Result<Connection, Failure> {
    Ok(Connection::open_with_flags(state_dir.join("store/controller.db"), OpenFlags::SQLITE_OPEN_READ_WRITE)?)
}

/// Returns the rows of a table by their ids.
///
/// # Errors
/// When there is no such table.
pub fn rows(state_dir: &Path, table: &str) -> Result<BTreeMap<String, String>, Failure> {
    let connection = open(state_dir)?;
    let mut select = connection.prepare(&format!("SELECT id, CAST(body AS TEXT) FROM {table}"))?;
    Ok(select.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?.collect::<Result<_, _>>()?)
}
