//! Diagnoses a journal that prevents the start, and restores earlier generations.

use std::path::PathBuf;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{DirRules, FileName, Lease, MarkerState, PrivateDir, ReadError, RuleBreach};
use lucia_proto::files::journal::Journal;

use super::drafts::OrderFiles;
use super::history::HistoryFiles;
use super::journal_file::{ENTRIES_MAX, JournalFileError, JournalFileNames, MARKER, read_journal};
use super::json_file::JsonFileError;
use super::layout::{Layout, SHARED_FILE};
use super::table::{
    AddressesRow, AnnouncementRow, ConnectorRow, FileTable, LabelsRow, MuteRow, PlainTokenRow, ScriptRow, StatesRow,
};
use crate::config::Config;
use crate::refusal::error_chain;

/// What `doctor` found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Whether a controller would start on this journal.
    pub healthy: bool,
    /// The files that were examined, in reading order.
    pub findings: Vec<Finding>,
    /// What to do, a sentence each. Unreadable history is listed although it does not stop the start.
    pub hints: Vec<String>,
}

/// One file of the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Where it is or should be.
    pub path: PathBuf,
    /// Its condition.
    pub health: Health,
}

/// The condition of a journal file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Health {
    /// Intact.
    Intact {
        /// Which change wrote it.
        generation: u64,
        /// Machines and nodes in it.
        machines: usize,
        /// Tasks in it.
        tasks: usize,
    },
    /// It does not exist.
    Missing,
    /// Not read because of its mode, its owner, a hard link or a system error. The reason includes the remedy; the
    /// content may be intact.
    Refused(String),
    /// Present but unusable, with the reason.
    Damaged(String),
    /// A lease, with its content.
    Lease(String),
}

/// Which file to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Generation {
    /// `state.json` as it is, deliberately copied here without its lease.
    Current,
    /// `state.json.1`, the journal before its last change.
    First,
    /// `state.json.2`.
    Second,
    /// `state.json.3`.
    Third,
}

impl Generation {
    /// 0 is the current one, 1 to 3 are the former ones.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        [Self::Current, Self::First, Self::Second, Self::Third].get(usize::from(number)).copied()
    }

    fn file_name(self, names: &JournalFileNames) -> &FileName {
        let [first, second, third] = &names.former;
        match self {
            Self::Current => &names.state,
            Self::First => first,
            Self::Second => second,
            Self::Third => third,
        }
    }
}

const NO_DIRECTORY: &str = "cannot use the journal's directory; run this as the controller's user (runuser -u lucia-controller -- \
     lucia-controller doctor)";
const NO_LEASE: &str = "cannot acquire the journal's lease";
const UNWRITABLE: &str = "cannot write the journal";

/// Examines the journal without changing anything. The controller may be running.
///
/// # Errors
/// The directory cannot be opened at all.
pub fn diagnose_state(config: &Config) -> Result<Report, Failure> {
    let dir = Layout::open_journal_dir(config).or_failed(NO_DIRECTORY)?;
    let names = JournalFileNames::new()?;
    let look = |file: &FileName| Finding { path: dir.entry_path(file), health: journal_file_health(&dir, file) };
    let state = look(&names.state);
    let former: Vec<Finding> = names.former.iter().map(look).collect();
    let marker = Lease::read_marker(&dir, &names.lease, MARKER);
    let whole = matches!(state.health, Health::Intact { .. });
    let exists = state.health != Health::Missing;
    let mut hints = Vec::new();
    let healthy = match &marker {
        Err(error) => {
            hints.push(error_chain(error));
            false
        }
        Ok(MarkerState::Absent) if exists => {
            hints.push(
                "the lease is missing, so this journal came from elsewhere; if it is the right one, adopt it with \
                 `lucia-controller doctor --restore 0`"
                    .to_owned(),
            );
            false
        }
        Ok(MarkerState::Absent | MarkerState::Starting) => whole || !exists,
        Ok(MarkerState::Present) => whole,
    };
    if let Health::Refused(reason) = &state.health {
        hints.push(format!("{reason}; this needs no restore. Then run `lucia-controller doctor` again"));
    } else if !whole && (exists || matches!(marker, Ok(MarkerState::Present))) {
        let whole = |(finding, _): &(&Finding, _)| matches!(finding.health, Health::Intact { .. });
        let mut refused = former.iter().filter_map(|finding| match &finding.health {
            Health::Refused(reason) => Some(reason),
            _ => None,
        });
        match (former.iter().zip(1..).find(whole), refused.next()) {
            (Some((_, number)), _) => hints.push(format!(
                "stop the controller, then run `lucia-controller doctor --restore {number}`; later changes will be \
                 lost, and the enrollment worker will ask its operator to accept the older journal"
            )),
            (None, Some(reason)) => {
                hints.push(format!("{reason}; then run `lucia-controller doctor` again: the journal may be intact"));
            }
            (None, None) => hints.push("no generation is intact: restore the directory from a backup".to_owned()),
        }
    }
    let lease = match marker {
        Ok(MarkerState::Absent) => Health::Missing,
        Ok(MarkerState::Starting) => Health::Lease("left by an interrupted first start".to_owned()),
        Ok(MarkerState::Present) => Health::Lease("ok".to_owned()),
        Err(error) => Health::Damaged(error_chain(&error)),
    };
    let lease = Finding { path: dir.entry_path(&names.lease), health: lease };
    let findings = [state].into_iter().chain(former).chain([lease]).collect();
    let faults = order_store_faults(config);
    hints.extend(faults.iter().map(|fault| error_chain(fault)));
    if let Ok(dir) = PrivateDir::open(&config.state_dir.join("history"), DirRules::private()) {
        hints.extend(HistoryFiles::new(dir).find_faulty_files().iter().map(|fault| error_chain(&**fault)));
    }
    Ok(Report { healthy: healthy && faults.is_empty(), findings, hints })
}

/// Orders, addresses, labels and saved scripts that would stop the start. A damaged result does not.
fn order_store_faults(config: &Config) -> Vec<JsonFileError> {
    let faults = |path: &str, find: fn(&PrivateDir) -> Vec<JsonFileError>| {
        PrivateDir::open(&config.state_dir.join(path), DirRules::private()).map(|dir| find(&dir)).unwrap_or_default()
    };
    let mut all = faults("orders", OrderFiles::find_faulty_files);
    all.extend(faults("orders/addresses", FileTable::<AddressesRow>::find_faulty_files));
    all.extend(faults("orders/announcements", FileTable::<AnnouncementRow>::find_faulty_files));
    all.extend(faults("orders/plain-tokens", FileTable::<PlainTokenRow>::find_faulty_files));
    all.extend(faults("orders/labels", FileTable::<LabelsRow>::find_faulty_files));
    all.extend(faults("orders/connector", FileTable::<ConnectorRow>::find_faulty_files));
    all.extend(faults("orders/mutes", FileTable::<MuteRow>::find_faulty_files));
    all.extend(faults("orders/scripts", FileTable::<ScriptRow>::find_faulty_files));
    all.extend(faults("orders/states", FileTable::<StatesRow>::find_faulty_files));
    all
}

fn journal_file_health(dir: &PrivateDir, file: &FileName) -> Health {
    match read_journal(dir, file) {
        Ok(None) => Health::Missing,
        Ok(Some(Journal { generation, machines, tasks, .. })) => {
            Health::Intact { generation, machines: machines.len(), tasks: tasks.len() }
        }
        Err(JournalFileError::Read(error)) if may_be_intact(&error) => Health::Refused(error_chain(&error)),
        Err(error) => Health::Damaged(error_chain(&error)),
    }
}

/// Whether the content may be intact: it is a regular file whose bytes were not read.
const fn may_be_intact(error: &ReadError) -> bool {
    match error {
        ReadError::Refused { breach, .. } => !matches!(breach, RuleBreach::Kind { .. }),
        // A later version wrote it and can read it.
        ReadError::Failed { .. } | ReadError::Newer { .. } => true,
        _ => false,
    }
}

/// Makes `generation` the journal. No controller may be running. The previous journal, intact or not, is kept as
/// `state.json.before-restore`.
///
/// # Errors
/// A controller is running, the generation is damaged, or the disk fails. Nothing is changed then.
pub fn restore(config: &Config, generation: Generation) -> Result<(), Failure> {
    let dir = Layout::open_journal_dir(config).or_failed(NO_DIRECTORY)?;
    let names = JournalFileNames::new()?;
    let mut lease =
        Lease::try_acquire(&dir, &names.lease, MARKER, "lucia-controller doctor --restore").or_failed(NO_LEASE)?;
    dir.remove_pending_files(ENTRIES_MAX).or_failed(UNWRITABLE)?;
    let file = generation.file_name(&names);
    let journal = read_journal(&dir, file)
        .or_failed("cannot restore the chosen generation")?
        .ok_or_else(|| Failure::new(format!("{} is missing", dir.entry_path(file).display())))?;
    if generation != Generation::Current {
        let bytes = journal.to_bytes().or_failed(UNWRITABLE)?;
        let max = u64::try_from(lucia_proto::base::limits::JOURNAL_MAX).unwrap_or(u64::MAX);
        // If it cannot even be read (wrong owner, too large), let the write report the error.
        if let Ok(lucia_durable::FileContents::Found(former)) =
            dir.read(&names.state, max, super::journal_file::file_rules())
        {
            let backup = super::layout::parse_file_name("state.json.before-restore")?;
            dir.replace(&backup, &former, SHARED_FILE).or_failed(UNWRITABLE)?;
        }
        dir.replace(&names.state, &bytes, SHARED_FILE).or_failed(UNWRITABLE)?;
    }
    lease.write_marker(&dir).or_failed(NO_LEASE)
}
