//! Settings: parsed and validated once ([`Config::parse`]), with all defaults filled in.

mod store;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::log::LogFormat;
use lucia_people::api::thresholds::{Measure, Threshold, Thresholds};
use lucia_proto::base::limits::{MACHINES_DEFAULT, MACHINES_MAX, TASKS_DEFAULT, TASKS_MAX};
use lucia_proto::base::network::Network;
use lucia_proto::owners::owner::PageOrigin;
use lucia_proto::pki::endpoint_names::{EndpointName, EndpointNames};
use serde::Deserialize;

use store::RawStore;
pub use store::{PostgresUrl, StoreSettings};

/// The default path of the settings file.
pub const DEFAULT_FILE: &str = "/etc/lucia/controller.toml";

/// The controller's settings. `controller.toml` beside this crate documents each one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Address and port of the TLS endpoint.
    pub listen: SocketAddr,
    /// The names by which nodes may reach this controller. The first is its own.
    pub names: EndpointNames,
    /// An origin of the page besides the controller's own names and port.
    pub page: Option<PageOrigin>,
    /// The certificate and key for the name in `page`, if the page has its own.
    pub page_tls: Option<PageTlsFiles>,
    /// Directory for all persistent state.
    pub state_dir: PathBuf,
    /// The private root, PEM.
    pub root_file: PathBuf,
    /// The operator's Unix socket.
    pub socket: PathBuf,
    /// Group, by name or number, that shares the journal and the queue with the worker; `None` leaves groups alone.
    pub group: Option<String>,
    /// User, by name or number, whose answers in the queue are accepted; `None` means the controller's own user.
    pub worker_user: Option<String>,
    /// How a challenge is bound to the caller's address.
    pub source_binding: SourceBinding,
    /// Peers that are trusted to state their client's address.
    pub trusted_proxies: Vec<Network>,
    /// Whether they state it in a PROXY v2 header instead of `X-Forwarded-For`.
    pub proxy_protocol: bool,
    /// Networks that machines and nodes may call from.
    pub allowed_networks: Vec<Network>,
    /// The database.
    pub store: StoreSettings,
    /// Size limits of the journal.
    pub limits: Limits,
    /// Connection limits.
    pub connections: ConnectionLimits,
    /// How long results of jobs are kept.
    pub results: Retention,
    /// Days of usage history to keep; 0 for none.
    pub history_days: u64,
    /// When usage becomes a finding.
    pub thresholds: Thresholds,
    /// Loopback address for metrics and health, or `None` to disable them.
    pub metrics: Option<SocketAddr>,
    /// Log settings.
    pub log: LogSettings,
}

/// How a challenge is bound to the address that requested it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SourceBinding {
    /// It can only be used from that address.
    Strict,
    /// It can be used from anywhere, and a change of a node's address is logged.
    Log,
    /// It can be used from anywhere.
    Off,
}

/// Size limits of the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum machines, including nodes.
    pub machines: usize,
    /// Maximum installation tasks, including ended ones.
    pub tasks: usize,
}

/// Connection limits of the TLS endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// In total.
    pub max: usize,
    /// Per address.
    pub per_source: usize,
    /// The part of `max` reserved for addresses from which a node recently authenticated.
    pub reserved: usize,
}

/// Connections of one node: one for heartbeats and results, one for its held call.
pub(crate) const CONNECTIONS_PER_NODE: usize = 2;
/// The highest `results.max-mib`: the index of the files is in memory.
pub(crate) const RESULTS_MIB_MAX: usize = 4096;
/// What a script's result with the most output takes.
const FULL_RESULT_KIB: usize = 48;

/// How long results of jobs are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Days from their arrival.
    pub keep_days: u64,
    /// MiB of all results together; beyond that the oldest are deleted.
    pub max_mib: usize,
}

impl Retention {
    pub(crate) const fn max_age(self) -> Duration {
        Duration::from_secs(self.keep_days * 86_400)
    }

    pub(crate) const fn max_bytes(self) -> u64 {
        (self.max_mib as u64) << 20
    }
}

/// Log settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub struct LogSettings {
    /// For people or for programs.
    pub format: LogFormat,
    /// The lowest level that is logged.
    pub level: LogLevel,
}

/// The severity of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogLevel {
    /// Failures that stop the program or lose data.
    Error,
    /// Refusals, and anything else that needs an operator's attention.
    Warn,
    /// Normal events.
    Info,
    /// Each call.
    Debug,
}

impl From<LogLevel> for tracing::Level {
    fn from(level: LogLevel) -> Self {
        match level {
            LogLevel::Error => Self::ERROR,
            LogLevel::Warn => Self::WARN,
            LogLevel::Info => Self::INFO,
            LogLevel::Debug => Self::DEBUG,
        }
    }
}

/// Where the page's own certificate comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageTlsFiles {
    /// The DNS name for which it is served.
    pub name: String,
    /// Its chain in PEM, the leaf first.
    pub certificate: PathBuf,
    /// Its private key in PEM: RSA, ECDSA or Ed25519.
    pub key: PathBuf,
}

/// The settings file before validation.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
struct RawConfig {
    listen: SocketAddr,
    names: Vec<String>,
    page_origin: String,
    page_certificate_file: PathBuf,
    page_key_file: PathBuf,
    state_dir: PathBuf,
    root_file: PathBuf,
    socket: PathBuf,
    group: String,
    worker_user: String,
    source_binding: SourceBinding,
    trusted_proxies: Vec<String>,
    proxy_protocol: bool,
    allowed_networks: Vec<String>,
    store: RawStore,
    limits: RawLimits,
    connections: RawConnections,
    results: RawRetention,
    history: RawHistory,
    thresholds: RawThresholds,
    metrics: RawMetrics,
    log: LogSettings,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct RawLimits {
    #[serde(rename = "devices")]
    machines: Option<usize>,
    tasks: Option<usize>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct RawRetention {
    keep_days: Option<u64>,
    max_mib: Option<usize>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct RawHistory {
    keep_days: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct RawThresholds {
    cpu_percent: Option<toml::Value>,
    load: Option<toml::Value>,
    memory_percent: Option<toml::Value>,
    swap_percent: Option<toml::Value>,
    disk_percent: Option<toml::Value>,
    temperature_celsius: Option<toml::Value>,
}

impl RawThresholds {
    fn parse(&self) -> Result<Thresholds, Failure> {
        let parse = |measure: Measure| {
            let (setting, value) = match measure {
                Measure::Cpu => ("thresholds.cpu-percent", &self.cpu_percent),
                Measure::Load => ("thresholds.load", &self.load),
                Measure::Memory => ("thresholds.memory-percent", &self.memory_percent),
                Measure::Swap => ("thresholds.swap-percent", &self.swap_percent),
                Measure::Disk => ("thresholds.disk-percent", &self.disk_percent),
                Measure::Temperature => ("thresholds.temperature-celsius", &self.temperature_celsius),
            };
            let text = match value {
                None => return Ok(measure.built_in()),
                Some(toml::Value::Integer(level)) => level.to_string(),
                Some(other) => other.as_str().unwrap_or_default().to_owned(),
            };
            Threshold::parse(measure, &text).or_else(|_| {
                let max = measure.level_max();
                invalid_setting(setting, &format!("must be 1 to {max}, or with up to a day \"90/15m\", or \"off\""))
            })
        };
        Measure::ALL.into_iter().map(parse).collect()
    }
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
struct RawConnections {
    max: Option<usize>,
    per_source: Option<usize>,
    reserved: Option<usize>,
}

impl RawConnections {
    /// By default the reserved share grows with the fleet, and the share of strangers does not.
    fn limits_for_fleet(&self, machine_count: usize) -> ConnectionLimits {
        const PEOPLE: usize = 256;
        const STRANGERS: usize = 1536;
        // A small fleet gets the room of a default one.
        let known = CONNECTIONS_PER_NODE * machine_count.max(MACHINES_DEFAULT) + PEOPLE;
        let max = self.max.unwrap_or(known + STRANGERS);
        let room = max.saturating_sub(STRANGERS).max(max / 4);
        ConnectionLimits {
            max,
            per_source: self.per_source.unwrap_or(64),
            reserved: self.reserved.unwrap_or_else(|| known.min(room)),
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
struct RawMetrics {
    listen: String,
}

impl Config {
    /// Parses and validates settings.
    ///
    /// # Errors
    /// Invalid TOML, an unknown setting, or an unusable value. The message names the setting.
    pub fn parse(text: &str) -> Result<Self, Failure> {
        Self::parse_for_fleet(text, MACHINES_DEFAULT)
    }

    /// Like [`Self::parse`], with another default for `limits.devices`.
    pub(crate) fn parse_for_fleet(text: &str, default_machines: usize) -> Result<Self, Failure> {
        let raw: RawConfig = toml::from_str(text).or_failed("cannot parse the settings")?;
        let names = raw
            .names
            .iter()
            .map(|name| EndpointName::parse(name))
            .collect::<Result<Vec<_>, _>>()
            .and_then(EndpointNames::new)
            .map_err(|error| Failure::new(format!("invalid names: {error}")))?;
        for (setting, path) in [("state-dir", &raw.state_dir), ("root-file", &raw.root_file), ("socket", &raw.socket)] {
            if !path.is_absolute() {
                return invalid_setting(setting, "must be an absolute path");
            }
        }
        if raw.proxy_protocol && raw.trusted_proxies.is_empty() {
            return invalid_setting("proxy-protocol", "needs the load balancer's addresses in trusted-proxies");
        }
        let machines = raw.limits.machines.unwrap_or(default_machines);
        let tasks = raw.limits.tasks.unwrap_or_else(|| machines.saturating_mul(2).clamp(TASKS_DEFAULT, TASKS_MAX));
        if machines == 0 || machines > MACHINES_MAX {
            return invalid_setting("limits.devices", &format!("must be 1 to {MACHINES_MAX}"));
        }
        if tasks < machines || tasks > TASKS_MAX {
            return invalid_setting(
                "limits.tasks",
                &format!("must be at least limits.devices and at most {TASKS_MAX}"),
            );
        }
        let results = Retention {
            keep_days: raw.results.keep_days.unwrap_or(30),
            // Otherwise a job on every node would delete its own results.
            max_mib: raw.results.max_mib.unwrap_or_else(|| (machines * FULL_RESULT_KIB).div_ceil(1024).max(256)),
        };
        if !(1..=3650).contains(&results.keep_days) {
            return invalid_setting("results.keep-days", "must be 1 to 3650");
        }
        if !(1..=RESULTS_MIB_MAX).contains(&results.max_mib) {
            return invalid_setting("results.max-mib", "must be 1 to 4096");
        }
        let history_days = raw.history.keep_days.unwrap_or(30);
        if history_days > 60 {
            return invalid_setting("history.keep-days", "must be 0 to 60");
        }
        let connections = raw.connections.limits_for_fleet(machines);
        let ConnectionLimits { max, per_source, reserved } = connections;
        if max == 0 || per_source == 0 || per_source > max || reserved >= max {
            return invalid_setting("connections", "must satisfy 1 <= per-source <= max and reserved < max");
        }
        let page = parse_page_origin(&raw.page_origin)?;
        Ok(Self {
            listen: raw.listen,
            page_tls: parse_page_tls(page.as_ref(), &names, raw.page_certificate_file, raw.page_key_file)?,
            names,
            page,
            state_dir: raw.state_dir,
            root_file: raw.root_file,
            socket: raw.socket,
            group: Some(raw.group).filter(|name| !name.is_empty()),
            worker_user: Some(raw.worker_user).filter(|name| !name.is_empty()),
            source_binding: raw.source_binding,
            trusted_proxies: parse_networks("trusted-proxies", &raw.trusted_proxies)?,
            proxy_protocol: raw.proxy_protocol,
            allowed_networks: parse_networks("allowed-networks", &raw.allowed_networks)?,
            store: raw.store.parse()?,
            limits: Limits { machines, tasks },
            connections,
            results,
            history_days,
            thresholds: raw.thresholds.parse()?,
            metrics: parse_metrics_address(&raw.metrics.listen)?,
            log: raw.log,
        })
    }
}

fn is_among_names(page: &PageOrigin, names: &EndpointNames) -> bool {
    names.iter().any(|name| matches!(name, EndpointName::Dns(name) if name.as_str() == page.rp_id()))
}

fn parse_page_tls(
    page: Option<&PageOrigin>,
    names: &EndpointNames,
    certificate: PathBuf,
    key: PathBuf,
) -> Result<Option<PageTlsFiles>, Failure> {
    if certificate.as_os_str().is_empty() && key.as_os_str().is_empty() {
        return Ok(None);
    }
    if !certificate.is_absolute() || !key.is_absolute() {
        return invalid_setting(
            "page-certificate-file",
            "and page-key-file must both be absolute paths, or both be empty",
        );
    }
    match page.filter(|page| !is_among_names(page, names)) {
        Some(page) => Ok(Some(PageTlsFiles { name: page.rp_id().to_owned(), certificate, key })),
        None => invalid_setting(
            "page-certificate-file",
            "needs a page-origin with a DNS name that is not in names, because nodes trust only the fleet's root",
        ),
    }
}

fn parse_page_origin(text: &str) -> Result<Option<PageOrigin>, Failure> {
    if text.is_empty() {
        return Ok(None);
    }
    let refused = |error| Failure::new(format!("page-origin must be empty, or {error}"));
    text.parse().map(Some).map_err(refused)
}

/// The port is unauthenticated, so only this machine may reach it.
fn parse_metrics_address(text: &str) -> Result<Option<SocketAddr>, Failure> {
    if text.is_empty() {
        return Ok(None);
    }
    match text.parse::<SocketAddr>() {
        Ok(address) if address.ip().to_canonical().is_loopback() => Ok(Some(address)),
        _ => invalid_setting(
            "metrics.listen",
            "must be empty, or a loopback address with a port, such as \"127.0.0.1:9464\"; to scrape from another \
             machine, put an authenticating proxy in front",
        ),
    }
}

fn parse_networks(setting: &'static str, texts: &[String]) -> Result<Vec<Network>, Failure> {
    texts
        .iter()
        .map(|text| text.parse::<Network>())
        .collect::<Result<_, _>>()
        .map_err(|error| Failure::new(format!("invalid {setting}: {error}")))
}

fn invalid_setting<T>(setting: &'static str, requirement: &str) -> Result<T, Failure> {
    Err(Failure::new(format!("{setting} {requirement}")))
}

impl Default for Limits {
    fn default() -> Self {
        Self { machines: MACHINES_DEFAULT, tasks: TASKS_DEFAULT }
    }
}

impl Default for LogSettings {
    fn default() -> Self {
        Self { format: LogFormat::Text, level: LogLevel::Info }
    }
}

impl Default for RawConfig {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from((std::net::Ipv6Addr::UNSPECIFIED, 8443)),
            // There is no default: a file without names is refused.
            names: Vec::new(),
            page_origin: String::new(),
            page_certificate_file: PathBuf::new(),
            page_key_file: PathBuf::new(),
            state_dir: "/var/lib/lucia/controller".into(),
            root_file: "/etc/lucia/root.pem".into(),
            socket: "/run/lucia/controller.sock".into(),
            group: "lucia-enrollment".to_owned(),
            worker_user: "lucia-worker".to_owned(),
            source_binding: SourceBinding::Strict,
            trusted_proxies: Vec::new(),
            proxy_protocol: false,
            allowed_networks: PRIVATE_NETWORKS.map(str::to_owned).to_vec(),
            store: RawStore::default(),
            limits: RawLimits::default(),
            connections: RawConnections::default(),
            results: RawRetention::default(),
            history: RawHistory::default(),
            thresholds: RawThresholds::default(),
            metrics: RawMetrics::default(),
            log: LogSettings::default(),
        }
    }
}

/// Private IPv4 and IPv6 networks, the shared range that Tailscale uses (RFC 6598) and loopback, so that by default a
/// controller discovers no machines on the open internet.
const PRIVATE_NETWORKS: [&str; 8] = [
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "fc00::/7",
    "fe80::/10",
    "::1/128",
];

#[cfg(test)]
mod tests;
