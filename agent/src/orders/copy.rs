//! `copy-to` and `copy-from`. No file changes before the whole stream has arrived and its order was checked again.

use std::time::Duration;

use lucia_daemon::copy_stream::{CopyPacker, CopyReader, create_unnamed_file};
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::random;
use lucia_proto::base::limits::COPY_TIME_MAX;
use lucia_proto::base::text::{format_bytes, pluralize};
use lucia_proto::node::heartbeat::Message;
use lucia_proto::node::results::{JobEnd, JobSummary};
use lucia_proto::orders::copies::CopyEntry;
use lucia_proto::orders::{CopyFrom, CopyTo, OrderKind, ServiceName};
use nix::sys::statvfs::statvfs;

use super::job::download::connect;
use super::job::process::{JobProcess, RunAsJob};
use super::job::signers::require_still_ordered;
use super::restart_service::refusal_reason;
use crate::copies::read;
use crate::copies::write::CopyWriter;
use crate::host::command::isolated_command;
use crate::host::error_chain;
use crate::host::state::StateDir;
use crate::systemd::dbus::Systemd;
use crate::systemd::job::{JobLimits, Sandbox};

/// One at a time, so that two copies to one path arrive in their order.
const LIMITS: JobLimits =
    JobLimits { sandbox: Sandbox::Files, time: COPY_TIME_MAX.saturating_add(Duration::from_secs(1800)), at_once: 1 };

impl RunAsJob for CopyTo {
    fn unit_limits(&self) -> JobLimits {
        LIMITS
    }

    async fn run_job(&self, process: &mut JobProcess) -> Result<Option<JobSummary>, Failure> {
        let (root, order) = (process.root.clone(), process.job.order);
        let (state, mut writer) = (StateDir::open(&root)?, CopyWriter::new(&root, self)?);
        if let Some(service) = &self.reload
            && let Some(why) = refusal_reason(&Systemd::service_state(service).await?)
        {
            return Err(Failure::new(format!("{service} {why}")));
        }
        let disk = statvfs(&root.jobs())?;
        if disk.blocks_available().saturating_mul(disk.fragment_size()) < self.stream.size {
            return Err(Failure::new(format!(
                "the copy needs {} free in /var/lib/lucia",
                format_bytes(self.stream.size)
            )));
        }
        let ((mut client, certificate), mut file) = (connect(&root, &state)?, create_unnamed_file(&root.jobs())?);
        let download = client.download_copy(order, self.stream, &certificate, jitter_seed()?, &mut file);
        if let Some(end) = transfer(process, Box::pin(download)).await? {
            return Ok(Some(process.build_summary(end)));
        }
        let (mut stream, manifest) =
            CopyReader::open(&Self::purpose(&self.path), file, &client.key()).or_failed("cannot decrypt the files")?;
        if !self.describes(&manifest) {
            return Err(Failure::new("the files are not those that the order describes"));
        }
        // The controller can drag out the download.
        require_still_ordered(process, &state, OrderKind::CopyTo).await?;
        if process.wait_for_stop_signal(Duration::ZERO).await {
            return Ok(Some(process.build_summary(JobEnd::Stopped)));
        }
        process.record_commitment()?;

        let written = writer.write_all(&manifest, &mut stream);
        let mut reason = match (writer.changed, self.files) {
            (0, _) => "unchanged".to_owned(),
            (_, None) => "changed".to_owned(),
            (changed, Some(_)) => format!("changed {changed} of {} files and directories", manifest.entries.len()),
        };
        if writer.replaced > 0 {
            reason += &format!("; the former version is in {}{}", root.former_files().display(), self.path);
        }
        let reloaded = match (written, &self.reload) {
            (Ok(()), Some(service)) if writer.changed > 0 => {
                reload(process, service).await.map(|()| reason += &format!("; reloaded {service}"))
            }
            (written, _) => written,
        };
        let problem = reloaded.as_ref().err().map(|error| format!("{}; ", error_chain(&**error))).unwrap_or_default();
        Ok(Some(end_with(process, reloaded.is_ok(), &(problem + &reason))))
    }
}

impl RunAsJob for CopyFrom {
    fn unit_limits(&self) -> JobLimits {
        LIMITS
    }

    async fn run_job(&self, process: &mut JobProcess) -> Result<Option<JobSummary>, Failure> {
        let (root, top, order) = (process.root.clone(), self.path.clone(), process.job.order);
        let (mut client, certificate) = connect(&root, &StateDir::open(&root)?)?;
        let manifest = read::list(&root, self).or_failed(format!("cannot read {top}"))?;
        let files =
            manifest.files_in_directory().map(|count| format!(" in {}", pluralize(count, "file"))).unwrap_or_default();
        let reason = format!("sent {}{files}", format_bytes(manifest.content_bytes()));
        let open = Box::new(move |entry: &CopyEntry| read::open_file(&root, &entry.path_below(top.as_str())));
        let mut packer = CopyPacker::new(&self.purpose(), &self.recipients(), manifest, Some(&client.key()), open)?;
        let upload = client.upload_copy(order, &mut packer, &certificate, jitter_seed()?);
        Ok(Some(match transfer(process, Box::pin(upload)).await {
            Ok(None) => end_with(process, true, &reason),
            Ok(Some(end)) => process.build_summary(end),
            Err(error) => end_with(process, false, &error_chain(&*error)),
        }))
    }
}

fn jitter_seed() -> Result<u64, Failure> {
    Ok(u64::from_be_bytes(*random::bytes()?))
}

/// Returns how the job has ended, if it did before the transfer. The daemon stops it when its order is withdrawn.
async fn transfer(
    process: &mut JobProcess,
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<Option<JobEnd>, Failure> {
    tokio::select! {
        done = work => done.map(|()| None),
        is_stopped = process.wait_for_stop_signal(COPY_TIME_MAX) => Ok(Some(if is_stopped { JobEnd::Stopped } else { JobEnd::TimedOut })),
    }
}

async fn reload(process: &mut JobProcess, service: &ServiceName) -> Result<(), Failure> {
    let mut command = isolated_command("/bin/systemctl");
    command.args(["reload-or-restart", "--", service.as_str()]);
    let succeeded = process.run_until_exit_or_stop(command).await?.succeeded();
    if succeeded {
        Ok(())
    } else {
        Err(Failure::new(format!("cannot reload {service}; see luciactl logs NODE {service}")))
    }
}

fn end_with(process: &JobProcess, succeeded: bool, reason: &str) -> JobSummary {
    JobSummary {
        exit_code: Some((!succeeded).into()),
        reason: Message::from_str_lossy(reason),
        ..process.build_summary(JobEnd::Done)
    }
}
