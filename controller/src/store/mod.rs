//! Storage. The site's state is in SQLite or PostgreSQL, as JSON documents in rows; only the last hour of samples is
//! not. Nothing here decides a document's content.
//!
//! From the bottom: `sql` (both databases), `document` (parsing rows), `lease` and `database` (who may write), `audited`
//! (a change with its audit entries), one module for each kind of state, `export` (the journal for the worker), `open`,
//! `doctor` and `dump` (for backups).

pub(crate) mod audited;
pub(crate) mod availability;
pub(crate) mod copies;
pub(crate) mod database;
pub(crate) mod document;
pub(crate) mod drafts;
pub(crate) mod encryption_keys;
pub(crate) mod export;
pub(crate) mod files;
pub(crate) mod history;
pub(crate) mod journal_rows;
pub(crate) mod last_seen;
pub(crate) mod layout;
pub(crate) mod lease;
pub(crate) mod means;
pub(crate) mod members;
pub(crate) mod open;
pub(crate) mod packages;
pub(crate) mod passkeys;
pub(crate) mod records;
pub(crate) mod register;
pub(crate) mod results;
pub(crate) mod roster_mark;
pub(crate) mod samples;
pub(crate) mod site;
pub(crate) mod sql;
pub(crate) mod table;
pub(crate) mod thresholds;
pub(crate) mod tokens;
pub(crate) mod trends;

mod audit_log;
mod damaged_rows;
mod doctor;
mod dump;
mod import;
mod open_error;

pub use audit_log::{AuditLogError, AuditPosition};
pub use database::Database;
pub use doctor::{Report, accept_database, diagnose_state, discard, verify_audit};
pub use document::StoreError;
pub use dump::{check_can_import, export_site, import_site};
pub use export::ExportError;
pub use open_error::OpenError;
