//! The settings file before validation.

use std::collections::BTreeMap;
use std::path::PathBuf;

use lucia_daemon::failure::Failure;
use lucia_people::api::alerts::ReceiverName;
use lucia_people::api::alerts::kinds::Severity;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::peer::url::is_path_segment;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct RawConfig {
    pub(super) offline_after: Option<String>,
    pub(super) heartbeat_url: Option<String>,
    pub(super) page_url: Option<String>,
    pub(super) time_zone: Option<String>,
    pub(super) state_dir: Option<PathBuf>,
    #[serde(default)]
    pub(super) alerts: BTreeMap<ReceiverName, RawReceiver>,
    pub(super) dns: Option<RawDns>,
    pub(super) dhcp: Option<RawDhcp>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct RawReceiver {
    pub(super) ntfy: Option<String>,
    pub(super) gotify: Option<String>,
    pub(super) slack: Option<String>,
    pub(super) discord: Option<String>,
    pub(super) webhook: Option<String>,
    pub(super) email: Option<Recipients>,
    pub(super) smtp: Option<String>,
    pub(super) from: Option<String>,
    pub(super) user: Option<String>,
    pub(super) password_file: Option<PathBuf>,
    pub(super) token_file: Option<PathBuf>,
    pub(super) secret_file: Option<PathBuf>,
    pub(super) ca_file: Option<PathBuf>,
    pub(super) certificate_sha256: Option<String>,
    pub(super) min_severity: Option<Severity>,
    pub(super) only: Option<Vec<String>>,
    #[serde(default)]
    pub(super) except: Vec<String>,
    pub(super) labels: Option<String>,
    pub(super) quiet_hours: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected an address or a list of addresses")]
pub(super) enum Recipients {
    One(String),
    Several(Vec<String>),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct RawDns {
    pub(super) adguard: String,
    pub(super) user: Option<String>,
    pub(super) password_file: Option<PathBuf>,
    pub(super) domain: String,
    pub(super) networks: Vec<String>,
    pub(super) ca_file: Option<PathBuf>,
    pub(super) certificate_sha256: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct RawDhcp {
    pub(super) unifi: String,
    pub(super) site: Option<String>,
    pub(super) api_key_file: Option<PathBuf>,
    pub(super) user: Option<String>,
    pub(super) password_file: Option<PathBuf>,
    pub(super) networks: Vec<String>,
    pub(super) ca_file: Option<PathBuf>,
    pub(super) certificate_sha256: Option<String>,
}

impl RawConfig {
    pub(super) fn named_files(&self) -> Vec<PathBuf> {
        let alerts =
            self.alerts.values().flat_map(|it| [&it.password_file, &it.token_file, &it.secret_file, &it.ca_file]);
        let dns = self.dns.iter().flat_map(|it| [&it.password_file, &it.ca_file]);
        let dhcp = self.dhcp.iter().flat_map(|it| [&it.api_key_file, &it.password_file, &it.ca_file]);
        alerts.chain(dns).chain(dhcp).flatten().cloned().collect()
    }
}

impl RawReceiver {
    /// Returns a setting that only some protocols have, and that has not been taken.
    pub(super) fn first_protocol_setting(&self) -> Option<&'static str> {
        let settings = [
            ("smtp", self.smtp.is_some()),
            ("from", self.from.is_some()),
            ("user", self.user.is_some()),
            ("password-file", self.password_file.is_some()),
            ("token-file", self.token_file.is_some()),
            ("secret-file", self.secret_file.is_some()),
        ];
        settings.into_iter().find_map(|(name, is_set)| is_set.then_some(name))
    }
}

impl Recipients {
    pub(super) fn into_list(self) -> Vec<String> {
        match self {
            Self::One(address) => vec![address],
            Self::Several(addresses) => addresses,
        }
    }
}

/// Parses TOML. The parser's own errors quote the line and the value, which may be a credential.
pub(crate) fn parse_toml<T: DeserializeOwned>(text: &str) -> Result<T, Failure> {
    toml::from_str(text).map_err(|error| {
        let before = text.get(..error.span().map_or(0, |span| span.start)).unwrap_or_default();
        let number = before.matches('\n').count();
        let key = text.lines().nth(number).and_then(|line| line.split_once('=')).map(|(key, _)| key.trim());
        let message = error.message();
        let why = match (advice(key.unwrap_or_default(), message), message.rsplit_once(", expected ")) {
            (Some(advice), _) => advice.to_owned(),
            (None, Some((found, expected))) if !found.starts_with("unknown field") => format!("expected {expected}"),
            (None, _) => message.replace(" field ", " setting "),
        };
        let key = key.filter(|key| is_path_segment(key)).map(|key| format!(" ({key})")).unwrap_or_default();
        Failure::new(format!("line {}{key}: {}", number + 1, why.trim_end()))
    })
}

/// Explains the usual mistakes, for which the parser's own words do not help.
fn advice(key: &str, message: &str) -> Option<&'static str> {
    let is_unknown = message.starts_with("unknown field");
    Some(match key {
        "offline-after" | "heartbeat-url" | "page-url" | "time-zone" | "state-dir" if is_unknown => {
            "move it to the top of the file, before any [table]"
        }
        "password" | "token" | "secret" | "api-key" if is_unknown => {
            "put it into a file in /etc/lucia, add -file to the setting's name, and give that file's path"
        }
        "ntfy" | "gotify" | "slack" | "discord" | "webhook" | "email"
            if is_unknown || message.contains("RawReceiver") =>
        {
            "it belongs under a line such as [alerts.phone]"
        }
        "min-severity" | "only" | "except" | "labels" | "quiet-hours" if is_unknown => {
            "it belongs under a receiver's line, such as [alerts.phone], before the next [table]"
        }
        "adguard" | "domain" if is_unknown => "it belongs under the line [dns]",
        "unifi" | "site" | "api-key-file" if is_unknown => "it belongs under the line [dhcp]",
        "networks" if is_unknown => "it belongs under the line [dns] or [dhcp]",
        _ if message.contains("literal string") => "put the value in quotes",
        _ if message.contains("expected a sequence") => "expected a list, such as [\"one\", \"two\"]",
        _ if message.contains("duplicate key") => "this table or setting appears twice",
        _ => return None,
    })
}
