//! The settings, parsed once, with the credentials that they name. `connector.toml` beside this crate documents each.

pub(crate) mod credentials;
mod private_file;
pub(crate) mod quiet_hours;
mod raw;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::tz::TimeZone;
use lettre::message::Mailbox;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::text_file;
use lucia_people::api::alerts::kinds::{AlertKind, AlertName, Severity};
use lucia_people::api::alerts::{Alert, RECEIVERS_MAX, ReceiverName};
use lucia_people::api::labels::LabelSelector;
use lucia_people::diagnosis::node_status::OFFLINE_AFTER;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::names::DnsName;
use lucia_proto::base::network::Network;
use lucia_proto::base::text::parse_duration;
use ring::hmac;

pub(crate) use self::private_file::USER;
use self::private_file::{read_private, read_secret, require_visible, trim_secret};
use self::quiet_hours::QuietHours;
pub(crate) use self::raw::parse_toml;
use self::raw::{RawConfig, RawDhcp, RawDns, RawReceiver};
use crate::peer::tls::Trust;
use crate::peer::url::{HTTP, SMTP, Schemes, Url, is_path_segment};
use crate::peer::{Peer, basic_authorization};

pub(crate) const DEFAULT_FILE: &str = "/etc/lucia/connector.toml";
pub(crate) const TEMPLATE: &str = include_str!("../connector.toml");
const DEFAULT_STATE_DIR: &str = "/var/lib/lucia/connector";
const OFFLINE_AFTER_MIN: Duration = Duration::from_secs(120);
/// Leaves room for the longest hostname and its dot.
const DOMAIN_MAX: usize = 253 - 64;
const CA_FILE_MAX: u64 = 1 << 20;

/// None of these types has `Debug`, because they contain credentials.
pub(crate) struct Config {
    /// The files that were read.
    pub(crate) files: Vec<PathBuf>,
    pub(crate) state_dir: PathBuf,
    pub(crate) offline_after: Duration,
    pub(crate) heartbeat: Option<Peer>,
    pub(crate) receivers: BTreeMap<ReceiverName, ReceiverSettings>,
    pub(crate) dns: Option<DnsSettings>,
    pub(crate) dhcp: Option<DhcpSettings>,
}

pub(crate) struct ReceiverSettings {
    pub(crate) peer: Peer,
    pub(crate) protocol: Protocol,
    pub(crate) filter: Filter,
    /// The address of the web page, without a final slash.
    pub(crate) page_url: Option<String>,
}

pub(crate) enum Protocol {
    /// With the value of its `Authorization` header.
    Ntfy(Option<String>),
    /// With the application's token.
    Gotify(String),
    Slack,
    Discord,
    /// With one or two keys.
    Webhook(Vec<hmac::Key>),
    Email(EmailSettings),
}

pub(crate) struct EmailSettings {
    pub(crate) from: Mailbox,
    pub(crate) to: Vec<Mailbox>,
    pub(crate) login: Option<Login>,
}

pub(crate) struct Login {
    pub(crate) user: String,
    pub(crate) password: String,
}

/// Which alerts a receiver gets, and when.
#[derive(Clone, Debug, Default)]
pub(crate) struct Filter {
    pub(crate) min_severity: Option<Severity>,
    pub(crate) only: Option<Vec<AlertName>>,
    pub(crate) except: Vec<AlertName>,
    pub(crate) labels: Option<LabelSelector>,
    pub(crate) quiet_hours: Option<QuietHours>,
}

pub(crate) struct DnsSettings {
    pub(crate) peer: Peer,
    pub(crate) login: Option<Login>,
    pub(crate) domain: DnsName,
    pub(crate) networks: Vec<Network>,
}

pub(crate) struct DhcpSettings {
    pub(crate) peer: Peer,
    pub(crate) site: String,
    pub(crate) access: UnifiAccess,
    pub(crate) networks: Vec<Network>,
}

pub(crate) enum UnifiAccess {
    ApiKey(String),
    Login(Login),
}

impl Protocol {
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Ntfy(_) => "ntfy",
            Self::Gotify(_) => "gotify",
            Self::Slack => "slack",
            Self::Discord => "discord",
            Self::Webhook(_) => "webhook",
            Self::Email(_) => "email",
        }
    }
}

impl Filter {
    pub(crate) fn matches(&self, alert: &Alert) -> bool {
        // It takes the place of every node's `offline`.
        let is_cut_off = alert.finding.name == AlertKind::SiteCutOff.name();
        let has_labels =
            |wanted: &LabelSelector| is_cut_off || alert.node.as_ref().is_some_and(|node| wanted.matches(&node.labels));
        Some(alert.finding.severity) >= self.min_severity
            && self.only.as_ref().is_none_or(|only| {
                only.contains(&alert.finding.name) || (is_cut_off && only.contains(&AlertKind::Offline.name()))
            })
            && !self.except.contains(&alert.finding.name)
            && self.labels.as_ref().is_none_or(has_labels)
    }
}

impl Config {
    /// Reads the settings and the files that they name. An error names the setting, and never its value.
    pub(crate) fn load(path: &Path) -> Result<Self, Failure> {
        let mut config = Self::parse(&read_private(path)?).or_failed(path.display().to_string())?;
        config.files.push(path.to_owned());
        Ok(config)
    }

    pub(crate) fn parse(text: &str) -> Result<Self, Failure> {
        Self::parse_draft(text, None, &BTreeMap::new())
    }

    /// Takes the text of the files in `unwritten` from there. Errors about the receiver `typed` use the words of `add`.
    pub(crate) fn parse_draft(
        text: &str,
        typed: Option<&ReceiverName>,
        unwritten: &BTreeMap<PathBuf, String>,
    ) -> Result<Self, Failure> {
        let raw: RawConfig = parse_toml(text)?;
        let table = |prefix: &str| Table { prefix: prefix.to_owned(), is_typed: false, unwritten };
        let (top, files) = (table(""), raw.named_files());
        files.iter().try_for_each(|file| require_visible(file))?;
        let offline_after = raw.offline_after.as_deref().map_or(Some(OFFLINE_AFTER), parse_duration);
        let offline_after = offline_after.filter(|span| (OFFLINE_AFTER_MIN..=OFFLINE_AFTER).contains(span));
        let zone = match &raw.time_zone {
            Some(name) => TimeZone::get(name)
                .map_err(|_| top.invalid("time-zone", "must be a name from `timedatectl list-timezones`"))?,
            None => TimeZone::system(),
        };
        if raw.alerts.len() > RECEIVERS_MAX {
            return Err(top.invalid("alerts", format!("can have at most {RECEIVERS_MAX} receivers")));
        }
        let page_url = raw.page_url.map(|url| top.page_url(&url)).transpose()?;
        let receiver = |(name, raw): (ReceiverName, RawReceiver)| {
            let table = Table { is_typed: typed == Some(&name), ..table(&format!("alerts.{name}.")) };
            table.receiver(raw, &zone, page_url.clone()).map(|receiver| (name, receiver))
        };
        let state_dir = raw.state_dir.unwrap_or_else(|| DEFAULT_STATE_DIR.into());
        if !state_dir.is_absolute() {
            return Err(top.invalid("state-dir", "must be an absolute path"));
        }
        Ok(Self {
            files,
            state_dir,
            offline_after: offline_after.ok_or_else(|| top.invalid("offline-after", "must be 2m to 10m"))?,
            heartbeat: raw.heartbeat_url.map(|url| top.peer("heartbeat-url", &url, HTTP, None, None)).transpose()?,
            receivers: raw.alerts.into_iter().map(receiver).collect::<Result<_, _>>()?,
            dns: raw.dns.map(|raw| table("dns.").dns(raw)).transpose()?,
            dhcp: raw.dhcp.map(|raw| table("dhcp.").dhcp(raw)).transpose()?,
        })
    }
}

/// Checks one table's settings.
struct Table<'a> {
    prefix: String,
    /// Whether they come from the arguments of `add`.
    is_typed: bool,
    unwritten: &'a BTreeMap<PathBuf, String>,
}

impl Table<'_> {
    /// Returns what the user knows a setting as. `add` keeps a receiver's filters, which only the file has.
    fn name(&self, setting: &str) -> String {
        match (self.is_typed, setting) {
            (true, "ntfy" | "gotify" | "slack" | "discord" | "webhook") => "the URL".to_owned(),
            (true, "email") => "each recipient".to_owned(),
            (true, "token-file") => "the token".to_owned(),
            (true, "password-file") => "the password".to_owned(),
            (true, "secret-file") => "the signing secret".to_owned(),
            (true, "smtp" | "from" | "user" | "ca-file" | "certificate-sha256") => format!("--{setting}"),
            _ => format!("{}{setting}", self.prefix),
        }
    }

    fn invalid(&self, setting: &str, rule: impl std::fmt::Display) -> Failure {
        Failure::new(format!("{} {rule}", self.name(setting)))
    }

    fn secret(&self, setting: &str, file: &Path) -> Result<String, Failure> {
        self.unwritten
            .get(file)
            .map_or_else(|| read_secret(file), |text| trim_secret(file, text))
            .or_failed(self.name(setting))
    }

    /// Reads a secret that goes into a header.
    fn token(&self, setting: &str, file: &Path) -> Result<String, Failure> {
        let token = self.secret(setting, file)?;
        let is_plain = token.bytes().all(|byte| byte.is_ascii_graphic());
        if is_plain { Ok(token) } else { Err(self.invalid(setting, "must contain one line without spaces")) }
    }

    fn login(&self, user: Option<String>, password_file: Option<PathBuf>) -> Result<Option<Login>, Failure> {
        match (user, password_file) {
            (None, None) => Ok(None),
            (Some(user), Some(file)) => match self.secret("password-file", &file)? {
                password if password.contains('\n') => Err(self.invalid("password-file", "must contain one line")),
                password => Ok(Some(Login { user, password })),
            },
            _ => Err(self.invalid("user", "and password-file must be set together")),
        }
    }

    fn peer(
        &self,
        setting: &str,
        url: &str,
        schemes: Schemes,
        ca_file: Option<PathBuf>,
        pin: Option<String>,
    ) -> Result<Peer, Failure> {
        let url = Url::parse(url, schemes).map_err(|rule| self.invalid(setting, rule))?;
        let trust = match (ca_file, pin) {
            (None, None) => Trust::SYSTEM,
            _ if !url.is_encrypted() => return Err(self.invalid(setting, "must use TLS if a certificate is given")),
            (Some(file), None) => self
                .read_ca_file(&file)
                .and_then(|pem| Trust::from_ca_pem(&text_file::decode_trimmed(&pem)?))
                .or_failed(self.name("ca-file"))?,
            (None, Some(hex)) => Trust::pinned(
                Digest::parse_lenient(&hex.replace(':', ""))
                    .map_err(|_| self.invalid("certificate-sha256", "must be 64 hexadecimal digits"))?,
            )?,
            (Some(_), Some(_)) => return Err(self.invalid("ca-file", "and certificate-sha256 cannot both be set")),
        };
        Ok(Peer::new(url, trust))
    }

    fn read_ca_file(&self, file: &Path) -> Result<Vec<u8>, Failure> {
        match self.unwritten.get(file) {
            Some(text) => Ok(text.clone().into_bytes()),
            None => Ok(private_file::read_bounded(file, CA_FILE_MAX)?.0),
        }
    }

    fn networks(&self, texts: &[String]) -> Result<Vec<Network>, Failure> {
        if texts.is_empty() {
            return Err(self.invalid("networks", "must list at least one network, such as \"192.168.10.0/24\""));
        }
        texts.iter().map(|text| text.parse()).collect::<Result<_, _>>().or_failed(format!("{}networks", self.prefix))
    }

    fn page_url(&self, text: &str) -> Result<String, Failure> {
        let url = Url::parse(text, &[("https", 443)]).map_err(|rule| self.invalid("page-url", rule))?;
        if url.has_path() {
            return Err(self.invalid("page-url", "must have no path"));
        }
        Ok(format!("https://{}", url.authority()))
    }

    fn receiver(
        &self,
        mut raw: RawReceiver,
        zone: &TimeZone,
        page_url: Option<String>,
    ) -> Result<ReceiverSettings, Failure> {
        let urls = [raw.ntfy.take(), raw.gotify.take(), raw.slack.take(), raw.discord.take(), raw.webhook.take()];
        let (setting, url, schemes, protocol) = match (urls, raw.email.take()) {
            ([Some(url), None, None, None, None], None) => ("ntfy", url, HTTP, self.ntfy(&mut raw)?),
            ([None, Some(url), None, None, None], None) => {
                let file = raw.token_file.take().ok_or_else(|| self.invalid("token-file", "is required for gotify"))?;
                ("gotify", url, HTTP, Protocol::Gotify(self.token("token-file", &file)?))
            }
            ([None, None, Some(url), None, None], None) => ("slack", url, HTTP, Protocol::Slack),
            ([None, None, None, Some(url), None], None) => ("discord", url, HTTP, Protocol::Discord),
            ([None, None, None, None, Some(url)], None) => {
                ("webhook", url, HTTP, self.webhook(raw.secret_file.take())?)
            }
            ([None, None, None, None, None], Some(to)) => {
                let url = raw.smtp.take().ok_or_else(|| self.invalid("smtp", "is required for email"))?;
                ("smtp", url, SMTP, self.email(&to.into_list(), &mut raw)?)
            }
            _ => {
                let (table, kinds) =
                    (self.prefix.trim_end_matches('.'), "ntfy, gotify, slack, discord, webhook and email");
                return Err(Failure::new(format!("[{table}] must have exactly one of {kinds}")));
            }
        };
        if let Some(unused) = raw.first_protocol_setting() {
            return Err(self.invalid(unused, format!("does not apply to {}", protocol.name())));
        }
        let filter = self.filter(&raw, zone)?;
        let peer = self.peer(setting, &url, schemes, raw.ca_file, raw.certificate_sha256)?;
        if matches!(protocol, Protocol::Ntfy(_)) && !peer.url.has_path() {
            return Err(self.invalid("ntfy", "must end with the topic, as in https://ntfy.example.org/servers"));
        }
        if matches!(protocol, Protocol::Gotify(_)) && peer.url.uri().path().ends_with("/message") {
            return Err(self.invalid("gotify", "must be the server's URL, without /message"));
        }
        Ok(ReceiverSettings { peer, protocol, filter, page_url })
    }

    fn ntfy(&self, raw: &mut RawReceiver) -> Result<Protocol, Failure> {
        Ok(Protocol::Ntfy(match (raw.token_file.take(), self.login(raw.user.take(), raw.password_file.take())?) {
            (Some(_), Some(_)) => return Err(self.invalid("token-file", "and user cannot both be set")),
            (Some(file), None) => Some(format!("Bearer {}", self.token("token-file", &file)?)),
            (None, login) => login.map(|login| basic_authorization(&login.user, &login.password)),
        }))
    }

    fn webhook(&self, secret_file: Option<PathBuf>) -> Result<Protocol, Failure> {
        let key = |line: &str| {
            let bytes = STANDARD.decode(line.strip_prefix("whsec_")?).ok()?;
            (24..=64).contains(&bytes.len()).then(|| hmac::Key::new(hmac::HMAC_SHA256, &bytes))
        };
        let text = secret_file.map(|file| self.secret("secret-file", &file)).transpose()?.unwrap_or_default();
        let keys: Option<Vec<_>> = text.split_whitespace().map(key).collect();
        let rule = "must contain one or two lines of whsec_ and 24 to 64 bytes in base64. To make such a line: \
                    echo whsec_$(openssl rand -base64 32)";
        keys.filter(|keys| matches!(keys.len(), 1 | 2))
            .map(Protocol::Webhook)
            .ok_or_else(|| self.invalid("secret-file", rule))
    }

    fn email(&self, to: &[String], raw: &mut RawReceiver) -> Result<Protocol, Failure> {
        let address = |setting, text: Option<&String>| {
            let mailbox = text.and_then(|text| text.parse::<Mailbox>().ok());
            mailbox.ok_or_else(|| self.invalid(setting, "must be an email address"))
        };
        address("email", to.first())?;
        Ok(Protocol::Email(EmailSettings {
            from: address("from", raw.from.take().as_ref())?,
            to: to.iter().map(|text| address("email", Some(text))).collect::<Result<_, _>>()?,
            login: self.login(raw.user.take(), raw.password_file.take())?,
        }))
    }

    fn filter(&self, raw: &RawReceiver, zone: &TimeZone) -> Result<Filter, Failure> {
        let names = |setting, texts: &Vec<String>| {
            let known: Vec<_> = AlertKind::ALL.iter().map(ToString::to_string).collect();
            let kinds = texts.iter().map(|text| text.parse().map(AlertKind::name)).collect::<Result<Vec<_>, _>>();
            kinds.map_err(|_| {
                self.invalid(setting, format!("has an unknown name; the alerts are: {}", known.join(", ")))
            })
        };
        let labels = raw.labels.as_deref().map(str::parse).transpose().or_failed(format!("{}labels", self.prefix))?;
        let quiet_hours = raw.quiet_hours.as_ref().map(|times| {
            let rule = "must list times such as \"22:00-07:00\", \"Mon-Fri 22:00-07:00\" or \"Sat,Sun 00:00-24:00\"";
            QuietHours::parse(times, zone.clone()).ok_or_else(|| self.invalid("quiet-hours", rule))
        });
        Ok(Filter {
            min_severity: raw.min_severity,
            only: raw.only.as_ref().map(|texts| names("only", texts)).transpose()?,
            except: names("except", &raw.except)?,
            labels,
            quiet_hours: quiet_hours.transpose()?,
        })
    }

    fn dns(&self, raw: RawDns) -> Result<DnsSettings, Failure> {
        let domain = raw.domain.parse::<DnsName>().ok().filter(|domain| domain.as_str().len() <= DOMAIN_MAX);
        Ok(DnsSettings {
            peer: self.peer("adguard", &raw.adguard, HTTP, raw.ca_file, raw.certificate_sha256)?,
            login: self.login(raw.user, raw.password_file)?,
            domain: domain
                .ok_or_else(|| self.invalid("domain", "must be a lower-case DNS name, such as lan.example.org"))?,
            networks: self.networks(&raw.networks)?,
        })
    }

    fn dhcp(&self, raw: RawDhcp) -> Result<DhcpSettings, Failure> {
        let access = match (raw.api_key_file, self.login(raw.user, raw.password_file)?) {
            (Some(file), None) => UnifiAccess::ApiKey(self.token("api-key-file", &file)?),
            (None, Some(login)) => UnifiAccess::Login(login),
            _ => return Err(Failure::new("[dhcp] must have either api-key-file, or user and password-file")),
        };
        let site = raw.site.unwrap_or_else(|| "default".to_owned());
        if !is_path_segment(&site) {
            return Err(self.invalid("site", "must be the site's short name in UniFi's URLs, such as default"));
        }
        let peer = self.peer("unifi", &raw.unifi, HTTP, raw.ca_file, raw.certificate_sha256)?;
        Ok(DhcpSettings { peer, site, access, networks: self.networks(&raw.networks)? })
    }
}
