//! The `[store]` settings: which database has the site's state.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::base::names::Hostname;
use serde::Deserialize;
use tokio_postgres::config::{Host, SslMode};

/// Where the state is, and how to get there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreSettings {
    /// PostgreSQL, or `None` for SQLite in the state directory.
    pub url: Option<PostgresUrl>,
    /// A file with the password of PostgreSQL's user.
    pub password_file: Option<PathBuf>,
    /// The CAs of PostgreSQL's certificate, in PEM; `None` for the system's.
    pub ca_file: Option<PathBuf>,
    name: Option<Hostname>,
}

impl StoreSettings {
    /// Returns this controller's name among the others: the configured one, or the first label of the hostname.
    ///
    /// # Errors
    /// The hostname is no valid name.
    pub fn name(&self) -> Result<Hostname, Failure> {
        if let Some(name) = &self.name {
            return Ok(name.clone());
        }
        let hostname = nix::unistd::gethostname().or_failed("cannot read the hostname")?;
        let hostname = hostname.to_string_lossy().to_ascii_lowercase();
        let label = hostname.split('.').next().unwrap_or_default();
        label.parse().or_failed("cannot name this controller after its host; set name under [store]")
    }
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub(super) struct RawStore {
    url: String,
    password_file: String,
    ca_file: String,
    name: String,
}

impl RawStore {
    pub(super) fn parse(self) -> Result<StoreSettings, Failure> {
        let optional = |text: String| Some(text).filter(|text| !text.is_empty());
        let path = |setting: &str, text| match optional(text).map(PathBuf::from) {
            Some(path) if !path.is_absolute() => Err(Failure::new(format!("store.{setting} must be an absolute path"))),
            path => Ok(path),
        };
        Ok(StoreSettings {
            url: optional(self.url).map(|url| url.parse()).transpose().or_failed("invalid store.url")?,
            password_file: path("password-file", self.password_file)?,
            ca_file: path("ca-file", self.ca_file)?,
            name: optional(self.name).map(|name| name.parse()).transpose().or_failed("invalid store.name")?,
        })
    }
}

/// A PostgreSQL URL without a password, whose hosts are all Unix sockets or all reached with TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PostgresUrl {
    text: String,
    parsed: tokio_postgres::Config,
}

impl PostgresUrl {
    pub(crate) const fn client_config(&self) -> &tokio_postgres::Config {
        &self.parsed
    }

    pub(crate) fn uses_tls(&self) -> bool {
        self.parsed.get_ssl_mode() != SslMode::Disable
    }
}

impl FromStr for PostgresUrl {
    type Err = Failure;

    /// No error quotes the text, which may have a password by mistake.
    fn from_str(text: &str) -> Result<Self, Failure> {
        let refuse = |why: &str| Err(Failure::new(why));
        // The client always verifies the name, and knows that mode as `require`.
        let parsed = text.replace("sslmode=verify-full", "sslmode=require").parse::<tokio_postgres::Config>();
        let has_scheme = text.starts_with("postgresql://") || text.starts_with("postgres://");
        let Some(mut parsed) = parsed.ok().filter(|parsed| has_scheme && !parsed.get_hosts().is_empty()) else {
            return refuse(
                "expected a URL such as postgresql://lucia@db.example.com/lucia; the CA goes in store.ca-file",
            );
        };
        if parsed.get_password().is_some() {
            return refuse("it has a password; put that in a file, and name the file in store.password-file");
        }
        let is_socket = |host: &Host| matches!(host, Host::Unix(_));
        if parsed.get_hosts().iter().all(is_socket) && parsed.get_hostaddrs().is_empty() {
            parsed.ssl_mode(SslMode::Disable);
        } else if parsed.get_hosts().iter().any(is_socket) {
            return refuse("it has both Unix sockets and network hosts; use one kind");
        } else if parsed.get_ssl_mode() == SslMode::Disable {
            return refuse("TLS is required except on a Unix socket; remove sslmode=disable");
        } else {
            parsed.ssl_mode(SslMode::Require);
        }
        Ok(Self { text: text.to_owned(), parsed })
    }
}

impl fmt::Display for PostgresUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_needs_tls_and_takes_no_password() {
        for (url, uses_tls) in [
            ("postgresql://lucia@db.example/lucia", Some(true)),
            ("postgres://lucia@a.example,b.example:5433/lucia?sslmode=verify-full", Some(true)),
            ("postgresql://lucia@127.0.0.1/lucia?sslmode=prefer", Some(true)),
            ("postgresql:///lucia?host=/run/postgresql", Some(false)),
            ("postgresql:///lucia?host=/run/postgresql&hostaddr=192.0.2.1", None),
            ("postgresql://db.example/lucia?host=/run/postgresql", None),
            ("postgresql://db.example/lucia?sslmode=disable", None),
            ("postgresql://lucia:hunter2@db.example/lucia", None),
            ("postgresql://db.example/lucia?password=hunter2", None),
            ("postgresql://db.example/lucia?hunter2=1", None),
            ("postgresql:///lucia", None),
            ("host=db.example", None),
        ] {
            let parsed = url.parse::<PostgresUrl>();
            assert_eq!(parsed.as_ref().ok().map(PostgresUrl::uses_tls), uses_tls, "{url}");
            match parsed {
                Ok(url) => assert_ne!(url.client_config().get_ssl_mode(), SslMode::Prefer),
                Err(error) => assert!(!format!("{error:?}").contains("hunter2")),
            }
        }
    }
}
