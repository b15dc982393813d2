//! The tables, and the statements that read and write them.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use lucia_daemon::failure::Failure;
use strum::{EnumString, IntoStaticStr, VariantArray};

use super::driver::{CommitError, Driver, SqlRows, SqlValue, Statement};
use super::postgres::Postgres;
use super::sqlite::Sqlite;
use crate::config::{PostgresUrl, StoreSettings};

/// Rows that one query of a scan reads.
const PAGE_ROWS: usize = 2000;
/// Bytes after which one query of a scan takes no further row.
const PAGE_BYTES: usize = 4 << 20;
/// Rows that one query of a listing reads.
const LIST_ROWS: usize = 20_000;
/// More than there are nodes or files.
const PREFIXES_MAX: usize = 100_000;
/// We write no longer id, and reading one could use up our memory.
const SHORT_ID: &str = "length(id) <= 256";
/// No row of any table is larger, not even the largest register.
pub(crate) const ROW_BYTES_MAX: usize = 128 << 20;

/// The schema. A new table needs a new `schemaVersion` in the site's row, and a step that creates it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, EnumString, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Table {
    /// Documents of which a site has one, by name.
    Site,
    Machines,
    Tasks,
    Events,
    NodeRecords,
    Audit,
    Orders,
    Results,
    States,
    Labels,
    Scripts,
    Addresses,
    Mutes,
    Connector,
    Announcements,
    PlainTokens,
    /// Usage, installed packages, and the availability of checks.
    History,
    Files,
    FileChunks,
    /// The last four are used only in PostgreSQL.
    Requests,
    Answers,
    Controllers,
    Leases,
}

impl Table {
    pub(crate) fn name(self) -> &'static str {
        self.into()
    }

    pub(crate) fn all() -> impl Iterator<Item = Self> {
        Self::VARIANTS.iter().copied()
    }

    /// Whether it has state of the site, which a move and a backup copy.
    pub(crate) const fn is_state(self) -> bool {
        !matches!(self, Self::Requests | Self::Answers | Self::Controllers | Self::Leases)
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// One change to a table.
#[derive(Debug)]
pub(crate) enum Write {
    /// Inserts or replaces the row with this id.
    Put(Table, String, Vec<u8>),
    Delete(Table, String),
    /// Deletes the rows from the first id up to, but not including, the second.
    DeleteRange(Table, String, String),
    DeleteAll(Table),
}

impl Write {
    /// Deletes the rows whose ids start with `prefix`.
    pub(crate) fn delete_prefix(table: Table, prefix: &str) -> Self {
        Self::DeleteRange(table, prefix.to_owned(), end_of_prefix(prefix))
    }

    pub(crate) const fn table(&self) -> Table {
        let (Self::Put(table, ..) | Self::Delete(table, _) | Self::DeleteRange(table, ..) | Self::DeleteAll(table)) =
            self;
        *table
    }

    fn into_statement(self) -> Statement {
        use SqlValue::{Bytes, Text};
        let (sql, parameters) = match self {
            Self::Put(table, id, body) => (
                format!("INSERT INTO {table} VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET body = excluded.body"),
                vec![Text(id), Bytes(body)],
            ),
            Self::Delete(table, id) => (format!("DELETE FROM {table} WHERE id = $1"), vec![Text(id)]),
            Self::DeleteRange(table, from, before) => {
                (format!("DELETE FROM {table} WHERE id >= $1 AND id < $2"), vec![Text(from), Text(before)])
            }
            Self::DeleteAll(table) => (format!("DELETE FROM {table}"), Vec::new()),
        };
        Statement { sql, parameters }
    }
}

/// Follows every ASCII id with this prefix.
fn end_of_prefix(prefix: &str) -> String {
    format!("{prefix}\u{7f}")
}

/// A row without its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RowInfo {
    pub(crate) id: String,
    /// Of the body, in bytes.
    pub(crate) size: usize,
    /// In PostgreSQL, this changes whenever the row may have.
    pub(crate) version: (u64, i64),
}

/// A connection to either database. A body is read up to one byte beyond `max_bytes`, so that its parser refuses it.
pub(crate) struct Connection(Box<dyn Driver>);

impl Connection {
    pub(crate) fn sqlite(file: &Path) -> Result<Self, Failure> {
        Ok(Self(Box::new(Sqlite::open(file)?)))
    }

    pub(crate) fn in_memory() -> Result<Self, Failure> {
        Ok(Self(Box::new(Sqlite::in_memory()?)))
    }

    /// Like [`Self::in_memory`], for more rows than memory may hold.
    pub(crate) fn temporary() -> Result<Self, Failure> {
        Ok(Self(Box::new(Sqlite::temporary()?)))
    }

    pub(crate) fn postgres(url: &PostgresUrl, settings: &StoreSettings) -> Result<Self, Failure> {
        Ok(Self(Box::new(Postgres::new(url, settings)?)))
    }

    fn query(&mut self, sql: impl Into<String>, texts: &[&str]) -> Result<SqlRows, Failure> {
        self.query_bytes(sql, texts, 0)
    }

    fn query_bytes(&mut self, sql: impl Into<String>, texts: &[&str], bytes: usize) -> Result<SqlRows, Failure> {
        let parameters = texts.iter().map(|text| SqlValue::Text((*text).to_owned())).collect();
        self.0.run(vec![Statement { sql: sql.into(), parameters }], bytes)
    }

    fn query_flag(&mut self, sql: &'static str) -> Result<bool, Failure> {
        Ok(matches!(self.query(sql, &[])?.first().map(Vec::as_slice), Some([SqlValue::Integer(1)])))
    }

    pub(crate) fn has_schema(&mut self) -> Result<bool, Failure> {
        self.query_flag(self.0.dialect().has_schema)
    }

    pub(crate) fn is_replicated_synchronously(&mut self) -> Result<bool, Failure> {
        self.query_flag(self.0.dialect().is_replicated)
    }

    /// Returns what the database itself finds damaged.
    pub(crate) fn find_corruption(&mut self) -> Result<Option<String>, Failure> {
        let rows = self.query(self.0.dialect().check_integrity, &[])?;
        Ok(rows.into_iter().flatten().next().map(into_text).filter(|text| text != "ok"))
    }

    pub(crate) fn create_or_empty_tables(&mut self) -> Result<(), Failure> {
        if self.has_schema()? {
            return self.write(Table::all().map(Write::DeleteAll).collect());
        }
        let columns = self.0.dialect().columns;
        Table::all().try_for_each(|table| self.query(format!("CREATE TABLE {table} ({columns})"), &[]).map(drop))
    }

    pub(crate) fn get(&mut self, table: Table, id: &str, max_bytes: usize) -> Result<Option<Vec<u8>>, Failure> {
        // A large row gets more time. Its size costs a query, so only those that can be large pay for it.
        let listed = if max_bytes > PAGE_BYTES { self.select_row_infos(table, "id = $1", &[id])? } else { Vec::new() };
        let bytes = listed.first().map_or(0, |row| row.size.min(max_bytes));
        let select = format!("SELECT substr(body, 1, {}) FROM {table} WHERE id = $1", max_bytes + 1);
        let rows = self.query_bytes(select, &[id], bytes)?;
        Ok(rows.into_iter().flatten().next().map(into_bytes))
    }

    fn list_page(&mut self, table: Table, after: &str, prefix: &str, limit: usize) -> Result<Vec<RowInfo>, Failure> {
        let (order, end) = (format!("ORDER BY id LIMIT {limit}"), end_of_prefix(prefix));
        match prefix {
            "" => self.select_row_infos(table, &format!("id > $1 {order}"), &[after]),
            _ => self.select_row_infos(table, &format!("id > $1 AND id < $2 {order}"), &[after, &end]),
        }
    }

    fn select_row_infos(&mut self, table: Table, condition: &str, texts: &[&str]) -> Result<Vec<RowInfo>, Failure> {
        let columns = format!("id, CAST(length(body) AS BIGINT), {}", self.0.dialect().row_version);
        let rows = self.query(format!("SELECT {columns} FROM {table} WHERE {SHORT_ID} AND {condition}"), texts)?;
        let session = self.0.session();
        let to_info = |row: Vec<SqlValue>| match <[_; 3]>::try_from(row) {
            Ok([SqlValue::Text(id), SqlValue::Integer(size), SqlValue::Integer(version)]) => {
                Ok(RowInfo { id, size: usize::try_from(size).unwrap_or(usize::MAX), version: (session, version) })
            }
            _ => Err(Failure::new(format!(
                "the table {table} has unexpected types; restore the controller from a backup"
            ))),
        };
        rows.into_iter().map(to_info).collect()
    }

    /// Lists at most `max_rows` rows whose ids start with `prefix`, in order.
    pub(crate) fn list(&mut self, table: Table, prefix: &str, max_rows: usize) -> Result<Vec<RowInfo>, Failure> {
        let mut rows: Vec<RowInfo> = Vec::new();
        while rows.len() < max_rows {
            let limit = LIST_ROWS.min(max_rows - rows.len());
            let page = self.list_page(table, rows.last().map_or(prefix, |row| &row.id), prefix, limit)?;
            let is_last = page.len() < limit;
            rows.extend(page);
            if is_last {
                break;
            }
        }
        Ok(rows)
    }

    /// Returns the distinct first `length` characters of the ids that start with a hex digit. That leaves out the rows of
    /// packages, which share the table of usage history.
    pub(crate) fn id_prefixes(&mut self, table: Table, length: usize) -> Result<Vec<String>, Failure> {
        let rows = self.query(
            format!("SELECT DISTINCT substr(id, 1, {length}) FROM {table} WHERE id < 'g' LIMIT {PREFIXES_MAX}"),
            &[],
        )?;
        Ok(rows.into_iter().flatten().map(into_text).collect())
    }

    /// Reads at most `limit` rows after the id `after`, up to and including `last`.
    pub(crate) fn read_range(
        &mut self,
        table: Table,
        range: (&str, &str),
        limit: usize,
        max_bytes: usize,
    ) -> Result<Vec<(String, Vec<u8>)>, Failure> {
        self.read_page(table, range, limit, max_bytes, 0)
    }

    fn read_page(
        &mut self,
        table: Table,
        (after, last): (&str, &str),
        limit: usize,
        max_bytes: usize,
        expected_bytes: usize,
    ) -> Result<Vec<(String, Vec<u8>)>, Failure> {
        let select = format!("SELECT id, substr(body, 1, {}) FROM {table}", max_bytes + 1);
        let rows = self.query_bytes(
            format!("{select} WHERE {SHORT_ID} AND id > $1 AND id <= $2 ORDER BY id LIMIT {limit}"),
            &[after, last],
            expected_bytes,
        )?;
        let pairs = rows.into_iter().filter_map(|row| <[_; 2]>::try_from(row).ok());
        Ok(pairs.map(|[id, body]| (into_text(id), into_bytes(body))).collect())
    }

    /// Offers `visit` the rows after the id `after` whose ids start with `prefix`, in order, a few megabytes at a time.
    pub(crate) fn scan<E: From<Failure>>(
        &mut self,
        table: Table,
        (prefix, after): (&str, &str),
        max_bytes: usize,
        mut visit: impl FnMut(Vec<(String, Vec<u8>)>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut after = after.max(prefix).to_owned();
        loop {
            let mut bytes = 0;
            let fits = |row: &RowInfo| {
                let has_room = bytes < PAGE_BYTES;
                bytes += if has_room { row.size.min(max_bytes) } else { 0 };
                has_room
            };
            let Some(last) = self.list_page(table, &after, prefix, PAGE_ROWS)?.into_iter().take_while(fits).last()
            else {
                return Ok(());
            };
            visit(self.read_page(table, (&after, &last.id), PAGE_ROWS, max_bytes, bytes)?)?;
            after = last.id;
        }
    }

    /// Runs `read` on one consistent view of the database.
    pub(crate) fn in_snapshot<T, E: From<Failure>>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        self.0.begin(self.0.dialect().begin_snapshot)?;
        let result = read(self);
        self.0.rollback();
        result
    }

    /// Lets the current transaction wait for a slow disk. Only one that blocks no controller may do that.
    pub(crate) fn allow_idle_transaction(&mut self) -> Result<(), Failure> {
        self.0.dialect().allow_idle.map_or(Ok(()), |sql| self.query(sql, &[]).map(drop))
    }

    /// Commits what `change` writes, unless it fails.
    pub(crate) fn transact(
        &mut self,
        change: impl FnOnce(&mut Self) -> Result<(), Failure>,
    ) -> Result<(), CommitError> {
        self.0.begin(self.0.dialect().begin_write).map_err(CommitError::RolledBack)?;
        if let Err(failure) = change(self) {
            self.0.rollback();
            return Err(CommitError::RolledBack(failure));
        }
        self.0.commit()
    }

    /// Makes these changes, inside [`Self::transact`].
    pub(crate) fn write(&mut self, writes: Vec<Write>) -> Result<(), Failure> {
        let wakes_relay = writes.iter().any(|write| write.table() == Table::Requests);
        let notify = self.0.dialect().notify.filter(|_| wakes_relay);
        let notify = notify.map(|sql| Statement { sql: sql.to_owned(), parameters: Vec::new() });
        let bytes = writes.iter().map(|write| if let Write::Put(_, _, body) = write { body.len() } else { 0 }).sum();
        self.0.run(writes.into_iter().map(Write::into_statement).chain(notify).collect(), bytes).map(drop)
    }

    /// Replaces a row only if it is exactly `old`, and returns whether it was. The row stays locked until the
    /// transaction ends.
    pub(crate) fn replace_if_equal(&mut self, table: Table, id: &str, old: &[u8], new: &[u8]) -> Result<bool, Failure> {
        let sql = format!("UPDATE {table} SET body = $1 WHERE id = $2 AND body = $3 RETURNING id");
        let parameters =
            vec![SqlValue::Bytes(new.to_vec()), SqlValue::Text(id.to_owned()), SqlValue::Bytes(old.to_vec())];
        Ok(!self.0.run(vec![Statement { sql, parameters }], 0)?.is_empty())
    }

    /// Waits until a request for the worker is committed, for at most `limit`.
    pub(crate) fn wait_for_requests(&mut self, limit: Duration) {
        self.0.wait_for_notification(limit);
    }
}

fn into_bytes(value: SqlValue) -> Vec<u8> {
    match value {
        SqlValue::Integer(number) => number.to_string().into_bytes(),
        SqlValue::Text(text) => text.into_bytes(),
        SqlValue::Bytes(bytes) => bytes,
    }
}

fn into_text(value: SqlValue) -> String {
    String::from_utf8_lossy(&into_bytes(value)).into_owned()
}
