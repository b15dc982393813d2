//! `doctor`: checks the whole site, and changes nothing.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use lucia_daemon::clock::now;
use lucia_daemon::exit::Exit;
use lucia_daemon::failure::Failure;
use lucia_daemon::http::Connection;
use lucia_people::api::alerts::AlertsView;
use lucia_people::api::alerts::findings::failover_findings;
use lucia_people::api::alerts::kinds::Severity;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::host_api::{HOST_ANSWER_MAX, StatusView};
use lucia_people::api::maintenance::MaintenanceView;
use lucia_proto::base::text::{escape, format_bytes, format_duration};
use nix::sys::statvfs::statvfs;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::backup::is_closed_to_others;
use super::services::{BACKUP_TIMER, Recovery, Site, systemctl};
use super::setup::read_protected_root_key;
use crate::backup::state::{BackupSettings, LastBackup};
use crate::bundle_update::parse_root_key;
use crate::command::console::{Output, VerbResult, print_report, read_pem, to_failure};
use crate::command::user::{as_state_dir_owner, load_as_administrator, settings_dir};
use crate::error_chain;
use crate::state_dir::StateDir;
use crate::status::{Status, collect_status};

pub(super) const DEFAULT_SOCKET: &str = "/run/lucia/controller.sock";
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The connector calls every 5 s.
const CONNECTOR_WAIT_SECS: u32 = 10;
/// Free bytes below which a disk is reported.
const FREE_MIN: u64 = 512 << 20;

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  lucia-enrollment-worker doctor\n  \
    lucia-enrollment-worker doctor --root-key /mnt/usb/root.key")]
pub(crate) struct DoctorArgs {
    /// Also check that this offline copy of the root key still works.
    #[arg(long, value_name = "FILE")]
    root_key: Option<PathBuf>,
    #[command(flatten)]
    output: Output,
}

#[derive(Serialize)]
struct DoctorReport {
    healthy: bool,
    checks: Vec<Check>,
}

#[derive(Serialize)]
struct Check {
    name: &'static str,
    /// What was found, whether or not that is a problem.
    summary: String,
    /// Each with its fix.
    problems: Vec<String>,
    /// What works, but would be safer otherwise. It leaves the site healthy.
    advice: Vec<String>,
}

impl Check {
    fn new(name: &'static str, summary: impl Into<String>, problems: impl IntoIterator<Item = String>) -> Self {
        Self { name, summary: summary.into(), problems: problems.into_iter().collect(), advice: Vec::new() }
    }
}

pub(crate) fn run(args: &DoctorArgs, settings_path: &Path) -> VerbResult {
    let site = &Site { settings_path, config: &load_as_administrator(settings_path)? };
    // Every other check would only report what follows from that.
    let checks = match Recovery::refuse_if_unfinished(settings_path) {
        Err(exit) => vec![Check::new("worker", "stopped", [exit.message])],
        Ok(()) => run_checks(args, site)?,
    };
    let report = DoctorReport { healthy: checks.iter().all(|check| check.problems.is_empty()), checks };
    print_report(report.healthy, &args.output.render(&report, format_report)?)
}

fn run_checks(args: &DoctorArgs, site: &Site<'_>) -> Result<Vec<Check>, Exit> {
    let status = as_state_dir_owner(site.config, || Ok(collect_status(site.config, now())))?;
    let (backups, last_backup) =
        (BackupSettings::read(settings_dir(site.settings_path)), LastBackup::read(site.config));
    let destination = backups.as_ref().ok().and_then(Option::as_ref).map(|settings| settings.to.as_path());
    Ok(vec![
        check_worker(&status),
        check_controller(site),
        check_connector(site),
        check_certificates(&status),
        check_root_key(site, args.root_key.as_deref()),
        check_backups(site, &backups, last_backup.as_ref(), &status),
        check_disks(site, destination, last_backup.as_ref()),
        check_permissions(site),
    ])
}

fn format_report(report: &DoctorReport) -> String {
    let format = |Check { name, summary, problems, advice }: &Check| {
        let verdict = match (problems.is_empty(), advice.is_empty()) {
            (false, _) => "PROBLEM",
            (true, false) => "advice",
            (true, true) => "ok",
        };
        let lines = problems.iter().chain(advice).flat_map(|text| text.lines());
        let problems: String = lines.map(|line| format!("         {}\n", escape(line))).collect();
        format!("{verdict:<8} {name:<13} {}\n{problems}", escape(summary))
    };
    report.checks.iter().map(format).collect()
}

fn check_worker(status: &Status) -> Check {
    let lapsed = (status.lapsed > 0).then(|| {
        let hint = "if the site itself was down, run: lucia-enrollment-worker release-lapse --all";
        format!(
            "{} of the nodes cannot renew, because they were offline for longer than max-lapse; {hint}",
            status.lapsed
        )
    });
    let problems = status.problems.iter().chain(&status.acts).cloned().chain(lapsed);
    Check::new("worker", if status.ready { "ready" } else { "not ready" }, problems)
}

fn check_controller(site: &Site<'_>) -> Check {
    let diagnosed = site.controller(&["doctor"]).map_err(to_failure).and_then(|doctor| doctor.run());
    let mut problems = Vec::from_iter(diagnosed.err().map(|failure| error_chain(&*failure)));
    let summary = match block_on(fetch_from_controller::<StatusView>(site, PeopleCall::Status.path())) {
        Ok(view) => {
            // The other checks know more than the controller about CAs and backups.
            let revocation = view.maintenance.iter().filter_map(MaintenanceView::revocation_finding);
            let findings = view.failover.iter().flat_map(failover_findings).chain(revocation);
            problems.extend(findings.map(|finding| finding.text.to_string()));
            if !site.config.controller_state.join("tls/endpoint.pem").exists() {
                let hint = "the worker's log says why: journalctl -u lucia-enrollment-worker";
                problems.push(format!("it has no TLS certificate, so nothing can connect; {hint}"));
            }
            format!("running version {}", view.version)
        }
        // On a standby, the active controller is elsewhere.
        Err(_) if site.uses_postgres() && is_active(site, "lucia-controller") => {
            "a standby; for the active one, run: luciactl status".to_owned()
        }
        Err(failure) => {
            let hint =
                if site.is_controller_in_container() { "docker ps" } else { "systemctl status lucia-controller" };
            problems.push(format!("cannot reach the controller ({}); see: {hint}", error_chain(&*failure)));
            "not running".to_owned()
        }
    };
    Check::new("controller", summary, problems)
}

fn check_connector(site: &Site<'_>) -> Check {
    let fetch = async || {
        // A controller that has just started has no report until the connector's next call.
        for _ in 0..CONNECTOR_WAIT_SECS {
            let view: AlertsView = fetch_from_controller(site, PeopleCall::Alerts.path()).await?;
            if view.connector.is_none() || view.report.is_some() {
                return Ok(view);
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        fetch_from_controller(site, PeopleCall::Alerts.path()).await
    };
    let (summary, problem) = match block_on(fetch()) {
        // The check of the controller says why.
        Err(_) => ("unknown, because the controller did not answer", None),
        Ok(view) if view.connector.is_none() => ("not set up, so no alerts are sent", None),
        Ok(view) if view.report.is_none() => ("silent", Some(view.describe_missing_report())),
        Ok(_) => ("running", None),
    };
    Check::new("connector", summary, problem)
}

/// Reads `path` over the controller's socket, which only root may use. The answer is not trusted.
pub(crate) fn read_from_controller<T: DeserializeOwned>(settings_path: &Path, path: &str) -> Result<T, Failure> {
    let config = &load_as_administrator(settings_path).map_err(to_failure)?;
    block_on(fetch_from_controller(&Site { settings_path, config }, path))
}

async fn fetch_from_controller<T: DeserializeOwned>(site: &Site<'_>, path: &str) -> Result<T, Failure> {
    let socket = site.controller_settings().socket.unwrap_or_else(|| DEFAULT_SOCKET.into());
    let fetch = async {
        let mut connection = Connection::start(Box::new(tokio::net::UnixStream::connect(socket).await?)).await?;
        let request = hyper::Request::get(path).header("host", "localhost").body(Vec::new())?;
        let response = connection.send(request, HOST_ANSWER_MAX).await?;
        if !response.status().is_success() {
            return Err(Failure::new(format!("it answered {}", response.status())));
        }
        Ok(serde_json::from_slice(response.body())?)
    };
    tokio::time::timeout(CALL_TIMEOUT, fetch).await?
}

fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}

/// Without units there is nothing to check.
fn is_active(site: &Site<'_>, unit: &str) -> bool {
    !site.has_units() || systemctl(&["is-active", unit]).is_ok()
}

fn check_timer(site: &Site<'_>, timer: &str) -> Option<String> {
    (!is_active(site, timer)).then(|| format!("{timer} is not running; run: systemctl enable --now {timer}"))
}

fn check_certificates(status: &Status) -> Check {
    let until = status.issuing_ca_not_after;
    let summary = until.map_or_else(|| "unknown".to_owned(), |until| format!("the issuing CA is valid until {until}"));
    let unknown = until.is_none().then(|| "the issuing CA cannot be read; see the worker's problems".to_owned());
    Check::new("certificates", summary, status.expiries.iter().cloned().chain(unknown))
}

fn check_root_key(site: &Site<'_>, offline_copy: Option<&Path>) -> Check {
    let config = site.config;
    let check = |pem: &str| {
        let root = as_state_dir_owner(config, || Ok(StateDir::open(config)?.read_root()?))?;
        Ok(parse_root_key(&root, pem).map(drop)?)
    };
    let (summary, checked, timer) = match (offline_copy, read_protected_root_key(&config.state_dir).transpose()) {
        (Some(path), _) => (path.display().to_string(), read_pem(path).and_then(|pem| check(&pem)), None),
        (None, Some(key)) if config.step_ca.is_some() => {
            ("on this host".to_owned(), key.and_then(|pem| check(&pem)), None)
        }
        (None, Some(key)) => {
            let timer = check_timer(site, "lucia-ca-renew.timer");
            ("on this host, so the CA renews itself".to_owned(), key.and_then(|pem| check(&pem)), timer)
        }
        (None, None) => ("offline; to check your copy, add --root-key FILE".to_owned(), Ok(()), None),
    };
    let hint = "Find another copy, or see \"Recover from a loss\" in the guides";
    Check::new(
        "root key",
        summary,
        checked.err().map(|exit| format!("{}. {hint}", exit.message)).into_iter().chain(timer),
    )
}

fn check_backups(
    site: &Site<'_>,
    settings: &Result<Option<BackupSettings>, Failure>,
    last: Option<&LastBackup>,
    status: &Status,
) -> Check {
    let run_one = "run: lucia-enrollment-worker backup now";
    let problem = match (settings, last.map(|last| &last.file)) {
        (Err(failure), _) => Some(error_chain(&**failure)),
        (Ok(None), _) => Some("backups are not set up; run: lucia-enrollment-worker backup setup --to DIR".to_owned()),
        (Ok(Some(_)), None) => {
            check_timer(site, BACKUP_TIMER).or_else(|| Some(format!("no backup has run; {run_one}")))
        }
        (Ok(Some(_)), Some(Some(file))) if !file.exists() => Some(format!(
            "the last backup, {}, is gone; check that its drive is mounted, and {run_one}",
            file.display()
        )),
        (Ok(Some(_)), Some(_)) => check_timer(site, BACKUP_TIMER),
    };
    let summary = match last.and_then(|last| last.status.succeeded_at.zip(last.file.as_ref())) {
        Some((at, file)) => format!("{} ago: {}", format_duration(now().since(at)), file.display()),
        None => "none".to_owned(),
    };
    // Without backups, the worker would only say the same.
    let reported = status.backup_problems.iter().filter(|_| !matches!(settings, Ok(None)));
    let (advice, failures): (Vec<_>, Vec<_>) = reported.partition(|finding| finding.severity == Severity::Info);
    let [advice, failures] = [advice, failures].map(|all| all.into_iter().map(|finding| finding.text.to_string()));
    Check { advice: advice.collect(), ..Check::new("backups", summary, problem.into_iter().chain(failures)) }
}

fn check_disks(site: &Site<'_>, destination: Option<&Path>, last: Option<&LastBackup>) -> Check {
    let backup_bytes = last.and_then(|last| last.file.as_ref()?.metadata().ok()).map_or(0, |file| file.len());
    // The check of the backups reports a missing directory.
    let destination = destination.filter(|dir| dir.exists());
    let needs = [(site.config.state_dir.as_path(), FREE_MIN), (&site.config.controller_state, FREE_MIN)];
    let (mut least, mut problems) = (u64::MAX, Vec::new());
    for (dir, needed) in needs.into_iter().chain(destination.map(|dir| (dir, 2 * backup_bytes))) {
        let (disk, dir) = (statvfs(dir), dir.display());
        match disk.map(|disk| (disk.blocks_available().saturating_mul(disk.fragment_size()), disk)) {
            Err(error) => problems.push(format!("cannot measure the disk of {dir}: {error}; check that it is mounted")),
            Ok((free, disk)) => {
                least = least.min(free);
                if free < needed {
                    let (free, needed) = (format_bytes(free), format_bytes(needed));
                    problems.push(format!("the disk of {dir} has {free} free; make room for at least {needed}"));
                } else if disk.files() > 0 && disk.files_available() == 0 {
                    problems.push(format!("the disk of {dir} has no free inodes; delete files that you do not need"));
                }
            }
        }
    }
    let summary =
        if least == u64::MAX { "unknown".to_owned() } else { format!("at least {} free", format_bytes(least)) };
    Check::new("disks", summary, problems)
}

/// The worker, the controller and the checks above refuse their own files if others can use them. These are the rest.
fn check_permissions(site: &Site<'_>) -> Check {
    let (settings, controller) = (site.settings_path, site.controller_settings_path());
    let trusted = [settings_dir(settings), settings, &controller].into_iter();
    let open = trusted.filter(|path| path.metadata().is_ok_and(|file| !is_closed_to_others(&file)));
    let mut problems: Vec<_> = open
        .map(Path::display)
        .map(|path| format!("another user can write to {path}; run: chown root {path}; chmod go-w {path}"))
        .collect();
    let tls = site.config.controller_state.join("tls");
    if tls.metadata().is_ok_and(|dir| dir.mode() & 0o077 != 0) {
        problems.push(format!("other users can open the controller's key; run: chmod go= {}", tls.display()));
    }
    Check::new("permissions", "settings and keys", problems)
}
