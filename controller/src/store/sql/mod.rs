//! SQL for both databases. Every table has the same two columns, `id` and `body`, so a few statements serve them all.

mod connection;
mod driver;
mod postgres;
mod sqlite;

pub(crate) use connection::{Connection, ROW_BYTES_MAX, RowInfo, Table, Write};
pub(crate) use driver::CommitError;
