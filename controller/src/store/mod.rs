//! Storage: the journal under its lease and one record per node, which survive a restart, and the last hour of samples,
//! which does not.
//!
//! Every byte goes through `lucia_durable`. Nothing here decides a file's content.

pub(crate) mod audit_log;
pub(crate) mod drafts;
pub(crate) mod files;
pub(crate) mod history;
pub(crate) mod journal_file;
pub(crate) mod json_file;
pub(crate) mod layout;
pub(crate) mod means;
pub(crate) mod passkeys;
pub(crate) mod records;
pub(crate) mod results;
pub(crate) mod revoked;
pub(crate) mod roster_mark;
pub(crate) mod samples;
pub(crate) mod table;
pub(crate) mod tokens;

mod doctor;

pub use audit_log::{AuditLogError, AuditReport, verify_audit};
pub use doctor::{Finding, Generation, Health, Report, diagnose_state, restore};
pub use journal_file::JournalFileError;
pub use json_file::JsonFileError;
