//! PID 1 over D-Bus (org.freedesktop.systemd1(5)): runs transient units and waits for their exit and output, and
//! controls services.
//!
//! Jobs and services go through a `DirectConnection`, so that no local user can delay a script, a stop or a rollback.
//! Programs with pipes need the system bus, because only its clients can hold a reference to a unit.
//!
//! Each request opens its own connection: requests are rare, and a restart of the bus then does not matter. The unit is
//! referenced (`AddRef`) until its exit status has been read. systemd then forgets it, failed or not, so that failures
//! cannot fill its memory.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

use lucia_daemon::clock::now;
use lucia_daemon::failure::Failure;
use lucia_daemon::random::{self, NoRandomness};
use lucia_proto::base::bounded::{Counted, Text};
use lucia_proto::base::names::UnitName;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::services::{LISTED_MAX, STABLE_AFTER, UnitList, UnitState};
use lucia_proto::orders::{OrderKind, ServiceName};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::pipe;
use tokio::time::timeout;
use zbus::export::futures_core::Stream as _;
use zbus::proxy::SignalStream;
use zbus::{Connection, Fd, OwnedObjectPath, OwnedVariant, Proxy, Type, Variant, connection};

use super::direct::DirectConnection;
use super::job::{Job, Properties, Sandbox, base_unit_properties, to_micros_value};
use super::program::{ENVIRONMENT, Invocation, UnitJob};
use super::service_run::{EXITED, ServiceRun, format_invocation_id};
use super::unit_faults::UnitSample;
use super::unit_health::{HealthReading, HealthState, is_permanent_service};
use super::{JobRunner, JobUnits, Program, ProgramOutput, Runner, ServiceAction, UnitError};

/// The system bus, regardless of the environment.
const BUS: &str = "unix:path=/run/dbus/system_bus_socket";
const SYSTEMD: &str = "org.freedesktop.systemd1";
const MANAGER_PATH: &str = "/org/freedesktop/systemd1";
const MANAGER: &str = "org.freedesktop.systemd1.Manager";
const SERVICE: &str = "org.freedesktop.systemd1.Service";
const UNIT: &str = "org.freedesktop.systemd1.Unit";
const PROPERTIES: &str = "org.freedesktop.DBus.Properties";
const DBUS: &str = "org.freedesktop.DBus";
const DBUS_PATH: &str = "/org/freedesktop/DBus";
const LOGIND: &str = "org.freedesktop.login1";
const LOGIND_PATH: &str = "/org/freedesktop/login1";
const LOGIND_MANAGER: &str = "org.freedesktop.login1.Manager";
/// Timeout for calls that PID 1 answers immediately.
const CALL_LIMIT: Duration = Duration::from_secs(25);
/// Extra time, beyond a program's own limit, for PID 1 to report its exit.
const GRACE: Duration = Duration::from_secs(10);
/// Timeout for a service restart; systemd's own start timeout is 90 s.
const JOB_LIMIT: Duration = Duration::from_secs(120);
/// How long the pipe is read after the program exits, since leftover processes may still hold it open.
const DRAIN_LIMIT: Duration = Duration::from_secs(1);
/// Bytes of standard error that are kept for a message.
const ERRORS_MAX: usize = 4096;

/// This machine's PID 1.
#[derive(Clone, Copy, Debug)]
pub struct Systemd;

/// The manager, and the signal by which it reports finished jobs.
struct Manager {
    bus: SystemBus,
    removed: SignalStream<'static>,
}

/// A connection for plain calls, which subscribes to nothing.
struct SystemBus(Connection);

impl SystemBus {
    async fn connect() -> zbus::Result<Self> {
        connection::Builder::address(BUS).build().await.map(Self)
    }

    async fn call<R: DeserializeOwned + Type>(&self, method: &str, body: &(impl Serialize + Type)) -> zbus::Result<R> {
        self.0.call_method(Some(SYSTEMD), MANAGER_PATH, Some(MANAGER), method, body).await?.body().deserialize()
    }

    async fn get_property<R>(&self, path: &str, interface: &str, name: &str) -> zbus::Result<R>
    where
        R: TryFrom<OwnedVariant, Error = zbus::Error>,
    {
        let reply = self.0.call_method(Some(SYSTEMD), path, Some(PROPERTIES), "Get", &(interface, name)).await?;
        reply.body().deserialize::<OwnedVariant>()?.try_into()
    }

    async fn start_transient_unit(&self, name: &str, properties: Properties) -> zbus::Result<OwnedObjectPath> {
        self.call("StartTransientUnit", &(name, "fail", properties, Vec::<(&str, Properties)>::new())).await
    }
}

impl DirectConnection {
    async fn call<R: DeserializeOwned + Type>(
        &mut self,
        method: &str,
        body: &(impl Serialize + Type),
    ) -> zbus::Result<R> {
        self.call_method(MANAGER_PATH, MANAGER, method, body).await
    }

    async fn get_property<R>(&mut self, path: &str, interface: &str, name: &str) -> zbus::Result<R>
    where
        R: TryFrom<OwnedVariant, Error = zbus::Error>,
    {
        self.call_method::<OwnedVariant>(path, PROPERTIES, "Get", &(interface, name)).await?.try_into()
    }

    /// Loading also succeeds for a unit that does not exist, which is then `inactive`.
    async fn load_unit(&mut self, name: &str) -> zbus::Result<OwnedObjectPath> {
        self.call("LoadUnit", &(name,)).await
    }
}

/// Runs a short exchange with PID 1.
async fn with_direct_connection<T>(
    action: &'static str,
    exchange: impl AsyncFn(&mut DirectConnection) -> zbus::Result<T>,
) -> Result<T, Failure> {
    let talked = timeout(CALL_LIMIT, DirectConnection::run(exchange)).await;
    talked.map_err(|_| timeout_error(action, CALL_LIMIT))?.map_err(bus_error_mapper(action))
}

/// Like [`with_direct_connection`], on the system bus.
async fn with_bus<T>(
    action: &'static str,
    exchange: impl AsyncFnOnce(SystemBus) -> zbus::Result<T>,
) -> Result<T, Failure> {
    let talked = timeout(CALL_LIMIT, async { exchange(SystemBus::connect().await?).await }).await;
    talked.map_err(|_| timeout_error(action, CALL_LIMIT))?.map_err(bus_error_mapper(action))
}

/// A service's state, as systemd reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceState {
    /// Its real name, if it was looked up by an alias.
    pub id: String,
    /// `loaded`, `not-found`, `masked`, ...
    pub load: String,
    /// `active`, `inactive`, `failed`, ...
    pub active: String,
    /// `enabled`, `disabled`, `static`, ...
    pub file: String,
    /// Whether it is meant to exit once its work is done.
    pub is_oneshot: bool,
}

impl Systemd {
    /// Looks up a service.
    ///
    /// # Errors
    /// If PID 1 is unreachable.
    pub async fn service_state(name: &ServiceName) -> Result<ServiceState, Failure> {
        with_direct_connection("look up a service", async |pid1| {
            let unit = pid1.load_unit(name.as_str()).await?;
            let is_oneshot = pid1.get_property::<String>(&unit, SERVICE, "Type").await? == "oneshot";
            let mut get = async |name| pid1.get_property::<String>(&unit, UNIT, name).await;
            let (id, load) = (get("Id").await?, get("LoadState").await?);
            Ok(ServiceState {
                id,
                load,
                active: get("ActiveState").await?,
                file: get("UnitFileState").await?,
                is_oneshot,
            })
        })
        .await
    }

    /// Returns what a service is doing.
    ///
    /// # Errors
    /// If PID 1 is unreachable.
    pub async fn service_run(unit: &str) -> Result<ServiceRun, Failure> {
        with_direct_connection("look up a service", async |pid1| {
            // One call for all interfaces, so that the properties are of one moment.
            let path = pid1.load_unit(unit).await?;
            let properties = pid1.call_method(&path, PROPERTIES, "GetAll", &("",)).await?;
            ServiceRun::from_properties(&properties).ok_or(zbus::Error::InvalidReply)
        })
        .await
    }

    /// Returns the named unit if it exists. Without a name, returns the failed units and then the services that are
    /// running or trying to.
    ///
    /// # Errors
    /// If PID 1 is unreachable.
    pub async fn list_units(name: Option<&UnitName>) -> Result<UnitList, Failure> {
        with_direct_connection("list units", async |pid1| {
            let mut listed: Vec<ListedUnit> = match name {
                Some(name) => pid1.call("ListUnitsByNames", &(vec![name.as_str()],)).await?,
                None => {
                    pid1.call("ListUnitsFiltered", &(vec!["failed", "running", "activating", "reloading"],)).await?
                }
            };
            listed.retain(|(unit, _, load, active, ..)| {
                active == "failed" || if name.is_some() { load != "not-found" } else { unit.ends_with(".service") }
            });
            listed.sort_by_cached_key(|(unit, _, _, active, ..)| (active != "failed", unit.clone()));
            let (Counted::<_, LISTED_MAX> { count, first }, mut units) = (listed.into_iter().collect(), Vec::new());
            for (name, _, _, active, sub, _, path, ..) in first.iter() {
                let (Some(name), Some(active), Some(sub)) =
                    (Text::from_str_lossy(name), Text::from_str_lossy(active), Text::from_str_lossy(sub))
                else {
                    continue;
                };
                let changed: u64 = pid1.get_property(path, UNIT, "StateChangeTimestamp").await?;
                let since = (changed > 0).then(|| UnixTime::from_secs(changed / 1_000_000));
                // Only services have these, and systemd writes "unknown" as the largest number.
                let restarts = pid1.get_property(path, SERVICE, "NRestarts").await.ok();
                let memory_bytes =
                    pid1.get_property(path, SERVICE, "MemoryCurrent").await.ok().filter(|bytes| *bytes != u64::MAX);
                units.push(UnitState { name, active, sub, since, restarts, memory_bytes });
            }
            Ok(UnitList { units: Counted { count, first: units.into_iter().collect() } })
        })
        .await
    }

    /// Returns the units that can fail, by name. One that is missing is stopped.
    ///
    /// # Errors
    /// If PID 1 is unreachable.
    pub async fn unit_health() -> Result<BTreeMap<String, HealthReading>, Failure> {
        let patterns = vec!["*.service", "*.socket", "*.mount", "*.automount", "*.swap", "*.timer", "*.path"];
        with_direct_connection("list units", async |pid1| {
            let listed: Vec<ListedUnit> = pid1.call("ListUnitsByPatterns", &(Vec::<String>::new(), &patterns)).await?;
            let mut units = BTreeMap::new();
            for (name, _, _, active, sub, _, path, queued, ..) in listed {
                let state = HealthState::of_unit(&active, &sub, queued != 0);
                let mut reading = HealthReading { state, restarts: 0, is_young: false, is_permanent: false };
                if name.ends_with(".service") && state != HealthState::Stopped && sub != "exited" {
                    reading.restarts = pid1.get_property::<u32>(&path, SERVICE, "NRestarts").await?.into();
                    let changed: u64 = pid1.get_property(&path, UNIT, "StateChangeTimestamp").await?;
                    reading.is_young = now().since(UnixTime::from_secs(changed / 1_000_000)) < STABLE_AFTER;
                    let triggers: Vec<String> = pid1.get_property(&path, UNIT, "TriggeredBy").await?;
                    let file: String = pid1.get_property(&path, UNIT, "UnitFileState").await?;
                    let service_type: String = pid1.get_property(&path, SERVICE, "Type").await?;
                    reading.is_permanent = is_permanent_service(&file, &service_type, !triggers.is_empty());
                }
                units.insert(name, reading);
            }
            Ok(units)
        })
        .await
    }

    /// Returns `starting`, `running`, `degraded`, `stopping`, ...
    ///
    /// # Errors
    /// If PID 1 is unreachable.
    pub async fn system_state() -> Result<String, Failure> {
        with_direct_connection("read its state", async |pid1| {
            pid1.get_property(MANAGER_PATH, MANAGER, "SystemState").await
        })
        .await
    }

    /// Returns whether the machine is known to be shutting down.
    pub async fn is_shutting_down() -> bool {
        Self::system_state().await.is_ok_and(|state| state == "stopping")
    }

    /// Describes a program that blocks shutdowns with an inhibitor lock (org.freedesktop.login1(5)), which PID 1 itself
    /// ignores.
    ///
    /// # Errors
    /// If the bus is unreachable, or logind runs and does not answer.
    pub async fn shutdown_inhibitor() -> Result<Option<String>, Failure> {
        with_bus("list inhibitor locks", async |SystemBus(bus)| {
            let has_owner = bus.call_method(Some(DBUS), DBUS_PATH, Some(DBUS), "NameHasOwner", &(LOGIND,)).await?;
            if !has_owner.body().deserialize::<bool>()? {
                return Ok(None);
            }
            let reply = bus.call_method(Some(LOGIND), LOGIND_PATH, Some(LOGIND_MANAGER), "ListInhibitors", &()).await?;
            let locks: Vec<InhibitorLock> = reply.body().deserialize()?;
            // systemd 257 also has `block-weak`.
            let blocks = |(what, _, _, mode, ..): &InhibitorLock| {
                what.split(':').any(|what| what == "shutdown") && mode.starts_with("block")
            };
            Ok(locks
                .into_iter()
                .find(blocks)
                .map(|(_, who, why, _, _, pid)| format!("{who:.40} (process {pid}: {why:.60})")))
        })
        .await
    }

    /// Runs a program with `input` on its standard input. That is a pipe, so no property of the unit shows it.
    ///
    /// # Errors
    /// If it could not be run, or `input` does not fit into a pipe.
    pub async fn run_with_input(program: &Program, input: &[u8]) -> Result<ProgramOutput, Failure> {
        let (run, (mut sender, receiver)) = (program.invocation(), pipe::pipe()?);
        timeout(DRAIN_LIMIT, sender.write_all(input)).await.map_err(|_| timeout_error(run.label, DRAIN_LIMIT))??;
        drop(sender);
        let stdin = ("StandardInputFileDescriptor", Variant::from(Fd::from(receiver.into_blocking_fd()?)));
        run_within_limit(&run, vec![stdin]).await
    }

    /// Begins a reboot.
    ///
    /// # Errors
    /// If PID 1 is unreachable or refuses.
    pub async fn reboot() -> Result<(), Failure> {
        let target = ("reboot.target", "replace-irreversibly");
        with_direct_connection("reboot", async |pid1| {
            pid1.call::<OwnedObjectPath>("StartUnit", &target).await.map(drop)
        })
        .await
    }
}

impl JobRunner for Systemd {
    async fn list_job_units(&self) -> Result<JobUnits, Failure> {
        let kinds = OrderKind::ALL.iter().filter(|kind| kind.is_job());
        let patterns: Vec<_> = kinds.map(|kind| format!("lucia-{}-*", kind.as_str())).collect();
        with_direct_connection("list job units", async |pid1| {
            let listed: Vec<ListedUnit> = pid1.call("ListUnitsByPatterns", &(Vec::<String>::new(), &patterns)).await?;
            let mut live = BTreeMap::new();
            for (name, _, _, active, _, _, path, queued, ..) in listed {
                if queued != 0 || !matches!(active.as_str(), "inactive" | "failed") {
                    let invocation: Vec<u8> = pid1.get_property(&path, UNIT, "InvocationID").await?;
                    live.insert(name, format_invocation_id(&invocation));
                }
            }
            // Query this last: a unit that a shutdown has stopped must not be mistaken for a lost one.
            let state: String = pid1.get_property(MANAGER_PATH, MANAGER, "SystemState").await?;
            Ok(JobUnits { live, shutting_down: state == "stopping" })
        })
        .await
    }

    async fn start_job(&self, job: &Job) -> Result<(), Failure> {
        let unit = job.unit_name();
        with_direct_connection("start a job", async |pid1| {
            // A failed unit with this name would block the start. Usually there is no such unit, and that error is
            // ignored.
            let _ = pid1.call::<()>("ResetFailedUnit", &(unit.as_str(),)).await;
            let arguments = (unit.as_str(), "fail", job.unit_properties(), Vec::<(&str, Properties)>::new());
            pid1.call::<OwnedObjectPath>("StartTransientUnit", &arguments).await.map(drop)
        })
        .await
    }

    async fn stop_job(&self, unit: &str) -> Result<(), Failure> {
        with_direct_connection("stop a job", async |pid1| {
            pid1.call::<OwnedObjectPath>("StopUnit", &(unit, "replace")).await.map(drop)
        })
        .await
    }
}

/// Name, description, load state, active state, sub state, leader, path, and the queued job's id, type and path.
type ListedUnit = (String, String, String, String, String, String, OwnedObjectPath, u32, String, OwnedObjectPath);

/// What it inhibits, who, why, its mode, and the holder's uid and pid.
type InhibitorLock = (String, String, String, String, u32, u32);

/// A systemd job's result: `done`, `failed`, `timeout`, ...
type SystemdJobResult = String;

/// Its id, path, unit and result.
type RemovedJob = (u32, OwnedObjectPath, String, SystemdJobResult);

fn bus_error_mapper(action: &'static str) -> impl Fn(zbus::Error) -> Failure {
    move |error| Failure::with_context(format!("cannot ask systemd over D-Bus to {action}"), error)
}

impl Manager {
    async fn connect_and_subscribe(action: &'static str) -> Result<Self, Failure> {
        let failed = bus_error_mapper(action);
        let bus = SystemBus::connect().await.map_err(&failed)?;
        let proxy = Proxy::new(&bus.0, SYSTEMD, MANAGER_PATH, MANAGER).await.map_err(&failed)?;
        let removed = proxy.receive_signal("JobRemoved").await.map_err(&failed)?;
        bus.call::<()>("Subscribe", &()).await.map_err(&failed)?;
        Ok(Self { bus, removed })
    }

    /// Waits until `job` finishes. The signal was subscribed to before the job was created.
    async fn wait_for_job(&mut self, job: &OwnedObjectPath, action: &'static str) -> Result<SystemdJobResult, Failure> {
        loop {
            let signal = poll_fn(|cx| Pin::new(&mut self.removed).poll_next(cx)).await;
            let signal = signal.ok_or_else(|| bus_error_mapper(action)(zbus::Error::InterfaceNotFound))?;
            let (_, removed, _, result): RemovedJob = signal.body().deserialize().map_err(bus_error_mapper(action))?;
            if removed == *job {
                return Ok(result);
            }
        }
    }
}

impl Runner for Systemd {
    async fn count_failed_units(&self) -> Option<u32> {
        // On the system bus, so that its outage is reported.
        with_bus("count failed units", async |bus| bus.get_property(MANAGER_PATH, MANAGER, "NFailedUnits").await)
            .await
            .ok()
    }

    async fn sample_units(&self) -> Option<Vec<UnitSample>> {
        let sampled = with_direct_connection("list units", async |pid1| {
            let states = vec!["failed", "running", "activating", "deactivating", "reloading"];
            let (listed, mut units): (Vec<ListedUnit>, _) =
                (pid1.call("ListUnitsFiltered", &(states,)).await?, Vec::new());
            for (name, _, _, active, sub, _, path, ..) in listed {
                let (has_failed, awaits_restart) = (active == "failed", sub.contains("auto-restart"));
                if has_failed {
                    units.push(UnitSample { name, has_failed, awaits_restart, restarts: 0 });
                } else if name.ends_with(".service") {
                    let restarts = pid1.get_property(&path, SERVICE, "NRestarts").await?;
                    units.push(UnitSample { name, has_failed, awaits_restart, restarts });
                }
            }
            Ok(units)
        });
        sampled.await.ok()
    }

    async fn resolve_alias(&self, name: &UnitName) -> Option<UnitName> {
        let id = with_direct_connection("look up a unit", async |pid1| {
            let unit = pid1.load_unit(name.as_str()).await?;
            pid1.get_property::<String>(&unit, UNIT, "Id").await
        });
        id.await.ok()?.parse().ok()
    }

    async fn run(&self, program: &Program) -> Result<ProgramOutput, UnitError> {
        Ok(run_within_limit(&program.invocation(), Properties::new()).await?)
    }

    async fn read_output_head(&self, program: &Program) -> Result<Vec<u8>, Failure> {
        let run = program.invocation();
        let (mut properties, mut pipes) = invocation_properties(&run)?;
        // The program ends with the pipe, and following a log must not fill the journal with starts of units.
        let quiet = || ("LogLevelMax", Variant::from(nix::libc::LOG_NOTICE));
        properties.retain(|(name, _)| !matches!(*name, "AddRef" | "SuccessExitStatus"));
        properties.extend([
            ("IgnoreSIGPIPE", Variant::from(false)),
            // journalctl exits with 1 if a search finds nothing.
            ("SuccessExitStatus", Variant::from((vec![1_i32], vec![nix::libc::SIGPIPE]))),
            quiet(),
        ]);
        let name = unique_unit_name(&run)?;
        with_bus(run.label, async |bus| bus.start_transient_unit(&name, properties).await).await?;
        let read = async { while !pipes.output.is_full() && pipes.read_chunk().await {} };
        timeout(run.limit, read).await.map_err(|_| timeout_error(run.label, run.limit))?;
        if pipes.output.bytes.is_empty() && !pipes.errors.bytes.is_empty() {
            // Only the exit status tells an error from a warning, and this unit is gone.
            let again = timeout(run.limit, run_transient_unit(&run, vec![quiet()])).await;
            let ended = again.map_err(|_| timeout_error(run.label, run.limit))??;
            if !ended.succeeded() {
                return Err(Failure::new(format!("{} failed: {}", run.path, ended.last_line())));
            }
        }
        Ok(pipes.output.bytes)
    }

    async fn control_service(&self, action: ServiceAction) -> Result<(), UnitError> {
        let UnitJob { unit, method, doing } = action.unit_method_and_description();
        let done = DirectConnection::run(async |pid1| {
            let mut method = method;
            if action == ServiceAction::ReloadSshd {
                // Debian 12's sshd loses the socket that systemd gave it in a reload, and fails. Sessions outlive a restart.
                let socket = pid1.load_unit("ssh.socket").await?;
                if pid1.get_property::<String>(&socket, UNIT, "ActiveState").await? == "active" {
                    method = "TryRestartUnit";
                }
            }
            let job: OwnedObjectPath = pid1.call(method, &(unit, action.job_mode())).await?;
            loop {
                let (_, removed, _, result): RemovedJob = pid1.receive_signal("JobRemoved").await?;
                if removed == job {
                    return Ok(result);
                }
            }
        });
        let result = timeout(JOB_LIMIT, done).await.map_err(|_| timeout_error(doing, JOB_LIMIT))?;
        match result.map_err(bus_error_mapper(doing))?.as_str() {
            "done" | "skipped" => Ok(()),
            result => Err(UnitError::Job { doing, result: result.to_owned() }),
        }
    }
}

fn timeout_error(action: &'static str, limit: Duration) -> Failure {
    Failure::new(format!("{action} timed out after {} s", limit.as_secs()))
}

async fn run_within_limit(invocation: &Invocation, more: Properties) -> Result<ProgramOutput, Failure> {
    let limit = invocation.limit.saturating_add(GRACE);
    timeout(limit, run_transient_unit(invocation, more)).await.map_err(|_| timeout_error(invocation.label, limit))?
}

async fn run_transient_unit(invocation: &Invocation, more: Properties) -> Result<ProgramOutput, Failure> {
    let doing = invocation.label;
    let failed = bus_error_mapper(doing);
    let mut manager = Manager::connect_and_subscribe(doing).await?;
    let (mut properties, mut pipes) = invocation_properties(invocation)?;
    properties.extend(more);
    let name = unique_unit_name(invocation)?;
    let job = manager.bus.start_transient_unit(&name, properties).await.map_err(&failed)?;
    // Read while it runs, or a program with a lot of output would block until it is killed.
    let result = {
        let over = manager.wait_for_job(&job, doing);
        tokio::pin!(over);
        let mut open = true;
        loop {
            tokio::select! {
                result = &mut over => break result?,
                more = pipes.read_chunk(), if open => open = more,
            }
        }
    };
    // Drain the pipes, without waiting for an orphan that holds them open.
    let _ = timeout(DRAIN_LIMIT, async { while pipes.read_chunk().await {} }).await;
    let unit: OwnedObjectPath = manager.bus.call("GetUnit", &(name.as_str(),)).await.map_err(&failed)?;
    let code: i32 = manager.bus.get_property(&unit, SERVICE, "ExecMainCode").await.map_err(&failed)?;
    let status: i32 = manager.bus.get_property(&unit, SERVICE, "ExecMainStatus").await.map_err(&failed)?;
    if result == "timeout" {
        return Err(timeout_error(doing, invocation.limit));
    }
    Ok(ProgramOutput {
        code: (code == EXITED).then_some(status),
        output: String::from_utf8_lossy(&pipes.output.bytes).into_owned(),
        errors: String::from_utf8_lossy(&pipes.errors.bytes).into_owned(),
    })
}

/// The reading end of a pipe, and the first bytes that came through it.
struct CapturedPipe {
    receiver: pipe::Receiver,
    is_open: bool,
    bytes: Vec<u8>,
    max_bytes: usize,
}

impl CapturedPipe {
    /// Also returns the writing end, for PID 1.
    fn new(max_bytes: usize) -> std::io::Result<(Self, Variant<'static>)> {
        let (sender, receiver) = pipe::pipe()?;
        let captured = Self { receiver, is_open: true, bytes: Vec::new(), max_bytes };
        Ok((captured, Variant::from(Fd::from(sender.into_blocking_fd()?))))
    }

    const fn is_full(&self) -> bool {
        self.bytes.len() >= self.max_bytes
    }

    /// Reads once, keeping what fits and dropping the rest.
    async fn read_chunk(&mut self) {
        let mut chunk = [0; 4096];
        let read = self.receiver.read(&mut chunk).await.unwrap_or(0);
        let room = self.max_bytes.saturating_sub(self.bytes.len());
        self.bytes.extend(chunk.iter().take(read).take(room));
        self.is_open = read > 0;
    }
}

/// A program's standard output and standard error.
struct ProgramPipes {
    output: CapturedPipe,
    errors: CapturedPipe,
}

impl ProgramPipes {
    /// Reads once from either. Returns false once both are closed.
    async fn read_chunk(&mut self) -> bool {
        tokio::select! {
            () = self.output.read_chunk(), if self.output.is_open => true,
            () = self.errors.read_chunk(), if self.errors.is_open => true,
            else => false,
        }
    }
}

/// Returns a unique unit name, so that two agents or two concurrent requests never collide.
fn unique_unit_name(invocation: &Invocation) -> Result<String, NoRandomness> {
    let random = random::bytes::<8>()?;
    Ok(format!("lucia-{}-{:016x}.service", invocation.label, u64::from_be_bytes(*random)))
}

/// systemd expands variables in arguments. No type of argument admits `$`, so this is a second guard.
fn refuse_variables(arguments: &[String]) -> std::io::Result<()> {
    // Escaping is not enough: systemd 252 undoes it if it reloads before the unit starts.
    if arguments.iter().any(|argument| argument.contains('$')) {
        return Err(std::io::Error::other("an argument contains `$`, which systemd would expand"));
    }
    Ok(())
}

fn invocation_properties(invocation: &Invocation) -> std::io::Result<(Properties, ProgramPipes)> {
    refuse_variables(&invocation.arguments)?;
    let mut properties = base_unit_properties(&invocation.path, &invocation.arguments, invocation.sandbox);
    properties.extend([
        ("Description", Variant::from(format!("Lucia node agent: {}", invocation.label))),
        ("Type", Variant::from("oneshot")),
        ("AddRef", Variant::from(true)),
        ("Environment", Variant::from(ENVIRONMENT.to_vec())),
        ("TimeoutStartUSec", to_micros_value(invocation.limit)),
        // getent's status for "not found", which should not be logged as a unit failure.
        ("SuccessExitStatus", Variant::from((vec![2_i32], Vec::<i32>::new()))),
        ("KillMode", Variant::from("control-group")),
    ]);
    properties.extend(invocation.writable.map(|dir| ("ReadWritePaths", Variant::from(vec![dir.to_owned()]))));
    if matches!(invocation.sandbox, Sandbox::RuntimeCheck | Sandbox::Check) {
        // These run twice a minute, and a missing Compose must not count as a failed unit or fill the journal.
        properties.extend([
            ("SuccessExitStatus", Variant::from(((1..=255).collect::<Vec<i32>>(), Vec::<i32>::new()))),
            ("LogLevelMax", Variant::from(nix::libc::LOG_NOTICE)),
        ]);
    }
    if invocation.needs_run_sshd {
        properties.extend([
            ("RuntimeDirectory", Variant::from(vec!["sshd".to_owned()])),
            ("RuntimeDirectoryMode", Variant::from(0o755_u32)),
            ("RuntimeDirectoryPreserve", Variant::from("yes")),
        ]);
    }
    let (output, to_output) = CapturedPipe::new(invocation.output_max)?;
    let (errors, to_errors) = CapturedPipe::new(ERRORS_MAX)?;
    properties.extend([("StandardOutputFileDescriptor", to_output), ("StandardErrorFileDescriptor", to_errors)]);
    Ok((properties, ProgramPipes { output, errors }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn argument_with_a_dollar_sign_is_refused() {
        for (argument, is_accepted) in [("alice", true), ("$A", false), ("a${B}", false)] {
            let invocation = Invocation {
                label: "echo",
                path: "/bin/echo".into(),
                arguments: vec!["-n".to_owned(), argument.to_owned()],
                limit: GRACE,
                output_max: 0,
                needs_run_sshd: false,
                writable: None,
                sandbox: Sandbox::ReadOnly,
            };
            assert_eq!(invocation_properties(&invocation).is_ok(), is_accepted, "{argument}");
        }
    }
}
