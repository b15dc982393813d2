//! Logs go to standard error, where the service manager adds time, unit and priority.
//!
//! An unwritable log (disk full, reader gone) must not stop a daemon: tracing would report the failure on the same
//! standard error, which panics. Starting twice in one process, as only tests do, keeps the first log.

use serde::Deserialize;
use tracing::Level;
use tracing::subscriber::set_global_default;

/// The log format, as named in the settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogFormat {
    /// One line of text per entry, for people.
    #[default]
    Text,
    /// One JSON object per entry, for programs.
    Json,
}

/// Starts logging in the configured format. Programs without that setting, and without JSON support, use [`init_text`].
pub fn init(format: LogFormat, level: Level) {
    match format {
        LogFormat::Text => init_text(level),
        LogFormat::Json => init_json(level),
    }
}

/// Starts logging one line of text per entry.
pub fn init_text(level: Level) {
    let log = tracing_subscriber::fmt().with_writer(std::io::stderr).log_internal_errors(false);
    let log = log.with_max_level(level).with_target(false).with_ansi(false).without_time();
    let _ = set_global_default(log.finish());
}

fn init_json(level: Level) {
    let log = tracing_subscriber::fmt().with_writer(std::io::stderr).log_internal_errors(false);
    let log = log.with_max_level(level).with_target(false).with_ansi(false).json().flatten_event(true);
    let _ = set_global_default(log.finish());
}
