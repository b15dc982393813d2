//! `jobs/<order>.json`: a job's start and its end. Until then, its output so far is in `<order>.partial`, which is never synced.
//!
//! A file has one writer at a time: the job while its unit exists and no end is recorded, otherwise the daemon. A job
//! that has a file never starts again, so the file is removed only after the job has left `orders.json`. The exception is
//! the job of a state order, which starts again until it has an end, and a run that [can resume](JobFile::can_resume).

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;

use lucia_daemon::failure::Failure;
use lucia_durable::{DirRules, FileName, FileRules, FormatVersion, PrivateDir, WriteError};
use lucia_proto::base::bounded::Version;
use lucia_proto::base::ids::BootId;
use lucia_proto::base::json;
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::output::JobOutput;
use lucia_proto::node::results::JobSummary;
use lucia_proto::node::updates::UpdatesResult;
use lucia_proto::orders::OrderId;
use lucia_proto::stacks::log::EncryptedLog;
use serde::{Deserialize, Serialize};

use super::progress::{RunProgress, RunStep};
use crate::host::root::Root;
use crate::host::state::StateError;

const FILE_MAX: usize = 128 * 1024;
const MODE: u32 = 0o600;
/// Lists what the last health gate found broken, one name on each line.
const BROKEN: &str = "broken";
/// The job files that have room on a full disk. Starts may take only half, so that running jobs can record their ends.
const POOL_SIZE: usize = 8;

/// The file of one job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct JobFile {
    /// The file's format version.
    pub schema_version: Version<1>,
    /// Absent if the job ended without starting.
    pub start: Option<JobStart>,
    /// What it has printed.
    pub output: JobOutput,
    /// Absent until it ends.
    pub summary: Option<JobSummary>,
    /// What `install-updates` changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub updates: Option<Box<UpdatesResult>>,
    /// What Compose printed, if a `stack` order failed, or the output of a private script.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<Box<EncryptedLog>>,
    /// Whether it has begun a change that it must finish, even if its order is no longer allowed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_committed: bool,
    /// How far an installation or a reboot has come, until it ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<Box<RunProgress>>,
}

impl JobFile {
    /// Returns whether another process may go on with the job in this boot, if its own is gone.
    #[must_use]
    pub fn can_resume(&self, boot: &BootId) -> bool {
        let open = self.start.as_ref().zip(self.progress.as_ref()).filter(|_| self.summary.is_none());
        open.is_some_and(|(start, progress)| progress.can_resume(start.boot_id != *boot))
    }

    /// Returns its JSON. A file that is too large could not be read, so the longest optional parts make room.
    fn to_bytes(&self) -> Result<Vec<u8>, Failure> {
        let mut text = json::to_string(self)?;
        if text.len() > FILE_MAX {
            let updates = self.updates.clone().map(|updates| Box::new(UpdatesResult { versions: None, ..*updates }));
            text = json::to_string(&Self { updates, ..self.clone() })?;
        }
        Ok(text.into_bytes())
    }
}

/// The start of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct JobStart {
    /// The unit's name.
    pub unit: String,
    /// Identifies this run of the unit; unlike a process id, it is never reused.
    pub invocation_id: String,
    /// The boot in which it started.
    pub boot_id: BootId,
    /// When it started, by the machine's clock.
    pub at: UnixTime,
    /// Whether the job has requested a reboot, and ends with it. Only agents up to 0.4.0 set this.
    pub reboots: bool,
}

/// The directory of job files. Every method fails on a disk error.
#[derive(Debug)]
pub struct JobFiles(PrivateDir);

/// Returns the id of the self-test's job. No order has it, since a head is JSON.
#[must_use]
pub fn self_test_order() -> OrderId {
    OrderId::from_head_json("self-test")
}

fn job_file_name(order: OrderId, suffix: &str) -> Result<FileName, Failure> {
    Ok(FileName::new(&format!("{order}.{suffix}"))?)
}

fn pool() -> Vec<FileName> {
    (0..POOL_SIZE).filter_map(|slot| FileName::new(&format!("job-{slot}")).ok()).collect()
}

impl JobFiles {
    /// Sets room aside for jobs on a full disk, as far as the disk has any.
    pub fn restore_reserve(&self) -> Result<(), Failure> {
        Ok(self.0.set_reserve(&pool().into_iter().map(|slot| (slot, FILE_MAX as u64)).collect::<Vec<_>>())?)
    }

    /// Opens the directory, and creates it for the first job.
    pub fn open_or_create(root: &Root) -> Result<Self, Failure> {
        let (path, rules) = (root.jobs(), DirRules::private());
        Ok(Self(if path.exists() { PrivateDir::open(&path, rules)? } else { PrivateDir::create(&path, rules)? }))
    }

    /// Lists the orders whose jobs have a file.
    pub fn list_without_creating(root: &Root) -> Result<Vec<OrderId>, Failure> {
        if !root.jobs().exists() {
            return Ok(Vec::new());
        }
        let names = Self::open_or_create(root)?.0.list(usize::MAX)?.into_iter();
        let orders = names.filter_map(|name| name.as_str().strip_suffix(".json")?.parse().ok());
        Ok(orders.filter(|order| *order != self_test_order()).collect())
    }

    /// Returns what changes whenever a job's file is replaced, at a fraction of the cost of reading it.
    #[must_use]
    pub fn stamp(root: &Root, order: OrderId) -> Option<(u64, i64)> {
        let file = root.jobs().join(job_file_name(order, "json").ok()?.as_str()).symlink_metadata().ok()?;
        Some((file.ino(), file.ctime_nsec()))
    }

    /// Reads a job's file. A damaged one reads as empty, so its job ends as lost and never starts twice.
    pub fn read(&self, order: OrderId) -> Result<Option<JobFile>, Failure> {
        let bytes = self.0.read_versioned(
            &job_file_name(order, "json")?,
            FILE_MAX as u64,
            FileRules::private(),
            FormatVersion::in_schema_version_field(1),
        )?;
        let Some(bytes) = bytes.into_bytes() else { return Ok(None) };
        let mut file: JobFile = json::from_slice(&bytes, FILE_MAX, JSON_DEPTH_MAX).unwrap_or_default();
        if file.summary.is_none()
            && let Some(partial) = self.read_partial_output(order)
            && partial.total_bytes() > file.output.total_bytes()
        {
            file.output = partial;
        }
        Ok(Some(file))
    }

    fn read_partial_output(&self, order: OrderId) -> Option<JobOutput> {
        let contents = self.0.read(&job_file_name(order, "partial").ok()?, FILE_MAX as u64, FileRules::private());
        json::from_slice(&contents.ok()?.into_bytes()?, FILE_MAX, JSON_DEPTH_MAX).ok()
    }

    /// Saves the output so far, which a power cut may lose.
    pub fn write_partial_output(&self, order: OrderId, output: &JobOutput) -> Result<(), Failure> {
        let (name, text) = (job_file_name(order, "partial")?, json::to_string(output)?);
        Ok(self.0.replace_unsynced(&name, text.as_bytes(), MODE).map_err(StateError::Write)?)
    }

    /// Records a start. Fails if the job has a file already.
    pub fn record_first_start(&self, order: OrderId, start: JobStart) -> Result<JobFile, Failure> {
        if self.read(order)?.is_some() {
            return Err(Failure::new(format!("the job for order {} cannot start twice", order.verification_code())));
        }
        let file = JobFile { start: Some(start), ..JobFile::default() };
        self.store(order, &file, true)?;
        Ok(file)
    }

    /// Records a start of a job that goes on after an interruption. Fails if the job has ended, or its file is damaged.
    pub fn record_restart(&self, order: OrderId, start: JobStart) -> Result<JobFile, Failure> {
        match self.read(order)? {
            Some(file @ JobFile { start: Some(JobStart { at, .. }), summary: None, .. }) => {
                let file = JobFile { start: Some(JobStart { at, ..start }), ..file };
                self.write(order, &file).map(|()| file)
            }
            _ => self.record_first_start(order, start),
        }
    }

    /// Records the start of a run, or that it goes on with its checks. Fails if it has a file and cannot resume.
    pub fn record_start_or_resume(&self, order: OrderId, start: JobStart) -> Result<JobFile, Failure> {
        let Some(mut file) = self.read(order)?.filter(|file| file.can_resume(&start.boot_id)) else {
            return self.record_first_start(order, start);
        };
        if let Some((first, progress)) = file.start.as_mut().zip(file.progress.as_mut()) {
            progress.has_rebooted |= first.boot_id != start.boot_id;
            (progress.step, progress.resumes) = (RunStep::Verify, progress.resumes + 1);
            *first = JobStart { at: first.at, ..start };
        }
        self.write(order, &file).map(|()| file)
    }

    /// Returns what the last health gate found broken, as far as that is known.
    #[must_use]
    pub fn read_broken(&self) -> BTreeSet<String> {
        let read = |name| self.0.read(&name, FILE_MAX as u64, FileRules::private()).ok()?.into_bytes();
        let bytes = FileName::new(BROKEN).ok().and_then(read).unwrap_or_default();
        String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect()
    }

    /// Replaces that.
    pub fn write_broken<'a>(&self, names: impl Iterator<Item = &'a String>) -> Result<(), Failure> {
        let (file, text) = (FileName::new(BROKEN)?, Vec::from_iter(names.map(String::as_str)).join("\n"));
        let written = if text.is_empty() {
            self.0.remove_if_exists(&file).map(drop)
        } else {
            self.0.replace(&file, text.as_bytes(), MODE)
        };
        Ok(written.map_err(StateError::Write)?)
    }

    /// Replaces a job's file.
    pub fn write(&self, order: OrderId, file: &JobFile) -> Result<(), Failure> {
        self.store(order, file, false)
    }

    fn store(&self, order: OrderId, file: &JobFile, is_new: bool) -> Result<(), Failure> {
        let (name, bytes) = (job_file_name(order, "json")?, file.to_bytes()?);
        // A smaller spare is one that the daemon may be growing.
        let padded = || [bytes.as_slice(), &vec![b' '; FILE_MAX.saturating_sub(bytes.len())]].concat();
        if !is_new && self.0.rewrite_if_pooled(&name, &padded(), &pool()).map_err(StateError::Write)? {
            return Ok(());
        }
        let write = if is_new { PrivateDir::create_new } else { PrivateDir::replace };
        let written = match write(&self.0, &name, &bytes, MODE) {
            Err(WriteError::Full { .. }) => {
                let slots = pool().split_off(if is_new { POOL_SIZE / 2 } else { 0 });
                self.0.write_into_pool(&name, &padded(), is_new, &slots)
            }
            written => written,
        };
        Ok(written.map_err(StateError::Write)?)
    }

    /// Removes the file of a job that has left `orders.json`. If a power cut brings it back, the result is sent again.
    pub fn remove(&self, order: OrderId) -> Result<(), Failure> {
        // Agents up to 0.4.0 wrote the second.
        for suffix in ["partial", "reserve"] {
            let _ = std::fs::remove_file(self.0.entry_path(&job_file_name(order, suffix)?));
        }
        Ok(self.0.remove_into_pool(&job_file_name(order, "json")?, &pool()).map_err(StateError::Write)?)
    }
}
