//! OpenLDAP, over ldaps only. The certificate must chain to the fleet's root, as nodes also require, and match the name
//! in the URI exactly. Referrals and StartTLS are not supported. The one exception is slapd's local socket, through
//! which root changes the access rules ([`LdapConnector::socket`]).
//!
//! Each query uses its own connection and has a timeout, so a restarted, moved or replaced directory leaves no stale
//! state.

use std::collections::BTreeMap;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ldap3::{
    LdapConnAsync, LdapConnSettings, LdapError, LdapResult, Mod, Scope, SearchEntry, SearchOptions, StdStream,
};
use lucia_daemon::dial::{ConnectError, Dialer};
use lucia_daemon::tls;
use lucia_durable::{DirRules, FileRules, PrivateDir};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::text::escape;
use lucia_proto::node::directory::{Dn, LdapUri, SERVICES, reader_dn};
use lucia_proto::pki::chain::Root;
use nix::unistd::{Gid, Uid, getegid, geteuid, setegid, seteuid};
use rustls::ClientConfig;
use tokio::net::TcpStream;
use zeroize::Zeroizing;

use super::contract::{Directory, ReaderPasswords};
use super::error::DirectoryError;
use super::password::PasswordHash;
use crate::config::{Config, DirectoryConfig};
use crate::files::known_file_name;
use crate::remote::block_on_with_timeout;

/// The bind password, in the worker's own directory.
pub const PASSWORD_FILE: &str = "directory.password";
/// Maximum length of the worker's own passwords, in bytes.
const PASSWORD_MAX: u64 = 1024;
/// For TCP and TLS setup.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout for a whole query; see [`budget`](super::budget) for the effect on a turn.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(6);

const TIME_LIMIT: u32 = 3;
const SIZE_LIMIT: u32 = 4;
const ADMIN_LIMIT: u32 = 11;
const NO_SUCH_OBJECT: u32 = 32;
const INVALID_CREDENTIALS: u32 = 49;
const ALREADY_EXISTS: u32 = 68;
const REFERRAL: u32 = 10;

/// An OpenLDAP server.
pub struct Ldap {
    site: DirectoryConfig,
    link: LdapConnector,
    home: PrivateDir,
}

/// How the server is reached.
#[derive(Clone)]
pub struct LdapConnector {
    /// For messages and for the LDAP library.
    pub(super) uri: String,
    transport: Transport,
}

#[derive(Clone)]
enum Transport {
    /// TLS that trusts only the fleet's root.
    Tls { tls: Arc<ClientConfig>, host: String, port: u16 },
    /// A local socket, authenticated by the connecting user.
    Socket(PathBuf),
}

/// An entry returned by a search.
pub struct LdapEntry {
    /// Its name.
    pub dn: String,
    attributes: BTreeMap<String, Vec<String>>,
}

impl LdapEntry {
    /// Values of an attribute, in the server's order.
    #[must_use]
    pub fn values(&self, attribute: &str) -> &[String] {
        let found = self.attributes.iter().find(|(key, _)| key.eq_ignore_ascii_case(attribute));
        found.map(|(_, values)| values.as_slice()).unwrap_or_default()
    }
}

impl Ldap {
    /// Creates the client without connecting.
    ///
    /// # Errors
    /// The root or the worker's own directory cannot be used.
    pub fn open(config: &Config, directory_config: DirectoryConfig, root: &Root) -> Result<Self, DirectoryError> {
        let home = PrivateDir::open(&config.state_dir, DirRules::private()).map_err(DirectoryError::Dir)?;
        Ok(Self { link: LdapConnector::new(&directory_config.uri, root)?, site: directory_config, home })
    }

    /// Connects, binds, and checks that the readers' parent entry exists.
    ///
    /// # Errors
    /// The first check that failed.
    pub fn check_health(&self) -> Result<(), DirectoryError> {
        let services = self.services_dn()?;
        let found = self
            .with_session(async |ldap| ldap.search(services.as_str(), Scope::Base, "(objectClass=*)", &["ou"]).await)?;
        if found.is_empty() { Err(DirectoryError::MissingEntry { dn: services.to_string() }) } else { Ok(()) }
    }

    /// Returns the link, for queries under another identity than the worker's.
    #[must_use]
    pub fn connector(&self) -> &LdapConnector {
        &self.link
    }

    /// Returns the DN of the readers' parent entry.
    ///
    /// # Errors
    /// The base leaves no room for it.
    pub fn services_dn(&self) -> Result<Dn, DirectoryError> {
        self.site.base_dn.child(SERVICES).ok_or_else(|| self.missing_entry_error(SERVICES))
    }

    fn missing_entry_error(&self, relative_dn: &str) -> DirectoryError {
        DirectoryError::MissingEntry { dn: format!("{relative_dn},{}", self.site.base_dn) }
    }

    fn reader_entry_dn(&self, node_id: &NodeId) -> Result<Dn, DirectoryError> {
        reader_dn(node_id, &self.site.base_dn).ok_or_else(|| self.missing_entry_error(SERVICES))
    }

    /// Runs a query bound as the worker.
    ///
    /// # Errors
    /// The password is unreadable, the server is unreachable, or the query fails.
    pub fn with_session<T>(
        &self,
        operation: impl AsyncFnOnce(&mut LdapSession) -> Result<T, DirectoryError>,
    ) -> Result<T, DirectoryError> {
        let password = read_password(&self.home, PASSWORD_FILE)?;
        self.link.with_session(Some((&self.site.bind_dn, &password)), operation)
    }
}

/// Reads one of the worker's passwords from a file that only it can read.
pub(super) fn read_password(state_dir: &PrivateDir, name: &str) -> Result<Zeroizing<String>, DirectoryError> {
    let name = known_file_name(name);
    let none = || DirectoryError::Password { path: state_dir.entry_path(&name) };
    let read = state_dir.read(&name, PASSWORD_MAX, FileRules::private()).map_err(DirectoryError::Read)?;
    let bytes = Zeroizing::new(read.into_bytes().ok_or_else(none)?);
    let text = lucia_daemon::text_file::decode_trimmed(&bytes).map_err(|_| none())?;
    let text = text.trim_end();
    // An empty password would bind anonymously and succeed (RFC 4513, section 5.1.2).
    if text.is_empty() || text.chars().any(char::is_control) {
        return Err(none());
    }
    Ok(Zeroizing::new(text.to_owned()))
}

impl LdapConnector {
    /// Creates a link that trusts only the fleet's root.
    ///
    /// # Errors
    /// [`DirectoryError::Tls`].
    pub fn new(uri: &LdapUri, root: &Root) -> Result<Self, DirectoryError> {
        let tls = tls::client_config(root).map(Arc::new).map_err(DirectoryError::Tls)?;
        let way = Transport::Tls { tls, host: uri.host().to_owned(), port: uri.port() };
        Ok(Self { uri: uri.to_string(), transport: way })
    }

    /// Creates a link to slapd's local socket. SASL EXTERNAL authenticates the connecting user, which is root if this
    /// process can become root. Debian's slapd lets only root change cn=config this way.
    #[must_use]
    pub fn socket(path: &Path) -> Self {
        Self { uri: format!("ldapi://{}", path.display()), transport: Transport::Socket(path.to_owned()) }
    }

    /// Connects, binds (anonymously without credentials) and runs a query.
    ///
    /// # Errors
    /// The server is unreachable or rejects the password, or the query fails.
    pub fn with_session<T>(
        &self,
        credentials: Option<(&Dn, &Zeroizing<String>)>,
        operation: impl AsyncFnOnce(&mut LdapSession) -> Result<T, DirectoryError>,
    ) -> Result<T, DirectoryError> {
        let whole = async {
            let (connection, ldap) = self.connect().await?;
            // The task ends with the runtime; its errors surface in the response.
            let _driver = tokio::spawn(connection.drive());
            let mut session = LdapSession { ldap, link: self.clone() };
            match (credentials, &self.transport) {
                (Some((dn, password)), _) => session.bind(dn, password).await?,
                (None, Transport::Socket(_)) => {
                    let result = session.ldap.sasl_external_bind().await.map_err(|e| self.connection_error(e))?;
                    check_result("bind as the current user", &result)?;
                }
                (None, Transport::Tls { .. }) => {}
            }
            operation(&mut session).await
        };
        let answer = block_on_with_timeout(QUERY_TIMEOUT, whole).map_err(DirectoryError::Runtime)?;
        answer.unwrap_or_else(|| Err(DirectoryError::Slow { uri: self.uri.clone() }))
    }

    /// Give the library an open stream; it would try addresses sequentially.
    async fn connect(&self) -> Result<(LdapConnAsync, ldap3::Ldap), DirectoryError> {
        let settings = LdapConnSettings::new().set_conn_timeout(CONNECT_TIMEOUT);
        match &self.transport {
            Transport::Socket(path) => {
                let settings = settings.set_std_stream(StdStream::Unix(self.connect_socket(path)?));
                LdapConnAsync::with_settings(settings, "ldapi:///").await.map_err(|e| self.connection_error(e))
            }
            Transport::Tls { tls, host, port } => {
                let secured = async |_, tcp: TcpStream| {
                    let settings = settings.clone().set_config(Arc::clone(tls));
                    let settings = settings.set_std_stream(StdStream::Tcp(tcp.into_std()?));
                    LdapConnAsync::with_settings(settings, &self.uri).await
                };
                let connected = Dialer::new(host, *port).connect(CONNECT_TIMEOUT, secured).await;
                connected.map_err(|failure| match failure {
                    ConnectError::TimedOut => DirectoryError::Slow { uri: self.uri.clone() },
                    ConnectError::Resolve(source) | ConnectError::Connect { source, .. } => {
                        self.connection_error(LdapError::Io { source })
                    }
                    ConnectError::Unusable { error, .. } => self.connection_error(error),
                })
            }
        }
    }

    /// Connects to the socket, as root if this process started as root. Everything else runs as the worker's user.
    fn connect_socket(&self, path: &Path) -> Result<UnixStream, DirectoryError> {
        let (user, group) = (geteuid(), getegid());
        // slapd identifies root by both uid and gid.
        let (root, roots) = (Uid::from_raw(0), Gid::from_raw(0));
        let is_other = (user, group) != (root, roots);
        let is_root = is_other && seteuid(root).is_ok() && setegid(roots).is_ok();
        let connected = UnixStream::connect(path);
        if is_root {
            let back = setegid(group).and_then(|()| seteuid(user));
            back.map_err(|errno| DirectoryError::Socket { uri: self.uri.clone(), source: errno.into() })?;
        }
        connected.map_err(|source| DirectoryError::Socket { uri: self.uri.clone(), source })
    }

    fn connection_error(&self, error: LdapError) -> DirectoryError {
        let uri = self.uri.clone();
        match error {
            LdapError::Timeout { .. } => DirectoryError::Slow { uri },
            LdapError::Io { source } if matches!(self.transport, Transport::Socket(_)) => {
                DirectoryError::Socket { uri, source }
            }
            error => DirectoryError::Unreachable { uri, source: Box::new(error) },
        }
    }
}

/// A connection for running queries.
pub struct LdapSession {
    ldap: ldap3::Ldap,
    link: LdapConnector,
}

impl LdapSession {
    async fn bind(&mut self, dn: &Dn, password: &str) -> Result<(), DirectoryError> {
        let result = self.ldap.simple_bind(dn.as_str(), password).await.map_err(|e| self.link.connection_error(e))?;
        if result.rc == INVALID_CREDENTIALS {
            return Err(DirectoryError::Bind { dn: dn.to_string() });
        }
        check_result("bind", &result)
    }

    /// Searches at or below a DN; empty if the DN itself does not exist.
    ///
    /// # Errors
    /// The directory refused, or the connection was lost.
    pub async fn search(
        &mut self,
        base: &str,
        scope: Scope,
        filter: &str,
        attributes: &[&str],
    ) -> Result<Vec<LdapEntry>, DirectoryError> {
        let found = self
            .ldap
            .search(base, scope, filter, attributes.to_vec())
            .await
            .map_err(|e| self.link.connection_error(e))?;
        let ldap3::SearchResult(entries, result) = found;
        if result.rc == NO_SUCH_OBJECT {
            return Ok(Vec::new());
        }
        check_result("search", &result)?;
        if entries.iter().any(ldap3::ResultEntry::is_ref) {
            return Err(DirectoryError::Referral { what: "search" });
        }
        let entries = entries.into_iter().map(SearchEntry::construct);
        Ok(entries.map(|entry| LdapEntry { dn: entry.dn, attributes: entry.attrs.into_iter().collect() }).collect())
    }

    /// Returns whether a matching entry exists at or below a DN. Requests only one, so slapd's limits do not matter.
    ///
    /// # Errors
    /// As [`LdapSession::search`].
    pub async fn has_match(&mut self, base: &str, scope: Scope, filter: &str) -> Result<bool, DirectoryError> {
        let one = SearchOptions::new().sizelimit(1);
        let search = self.ldap.with_search_options(one).search(base, scope, filter, vec!["1.1"]);
        let ldap3::SearchResult(entries, result) = search.await.map_err(|e| self.link.connection_error(e))?;
        match result.rc {
            NO_SUCH_OBJECT => Ok(false),
            SIZE_LIMIT => Ok(true),
            _ => check_result("search", &result).map(|()| entries.iter().any(|entry| !entry.is_ref())),
        }
    }

    /// Adds an entry and returns whether it is new.
    ///
    /// # Errors
    /// As [`LdapSession::search`].
    pub async fn add_if_absent(&mut self, dn: &Dn, attributes: &[(&str, Vec<&str>)]) -> Result<bool, DirectoryError> {
        let attributes = attributes.iter().map(|(name, values)| (*name, values.iter().copied().collect()));
        let result =
            self.ldap.add(dn.as_str(), attributes.collect()).await.map_err(|e| self.link.connection_error(e))?;
        match result.rc {
            ALREADY_EXISTS => Ok(false),
            NO_SUCH_OBJECT => {
                let parent = dn.as_str().split_once(',').map_or("", |(_, parent)| parent);
                Err(DirectoryError::MissingEntry { dn: parent.to_owned() })
            }
            _ => check_result("add an entry", &result).map(|()| true),
        }
    }

    async fn replace_values_if_entry_exists(
        &mut self,
        dn: &Dn,
        attribute: &str,
        values: &[&str],
    ) -> Result<bool, DirectoryError> {
        self.modify_if_entry_exists(dn.as_str(), vec![Mod::Replace(attribute, values.iter().copied().collect())]).await
    }

    /// Deletes and adds values of an attribute, in order and in one operation, and returns whether the entry exists.
    ///
    /// # Errors
    /// The directory refused, or the connection was lost.
    pub async fn swap_values_if_entry_exists(
        &mut self,
        dn: &str,
        attribute: &str,
        deleted: &[String],
        added: &[String],
    ) -> Result<bool, DirectoryError> {
        // One change per value: a set is unordered, and each rule's position shifts the others.
        let deletions = deleted.iter().rev().map(|value| Mod::Delete(attribute, [value.as_str()].into()));
        let additions = added.iter().map(|value| Mod::Add(attribute, [value.as_str()].into()));
        self.modify_if_entry_exists(dn, deletions.chain(additions).collect()).await
    }

    async fn modify_if_entry_exists(&mut self, dn: &str, changes: Vec<Mod<&str>>) -> Result<bool, DirectoryError> {
        let result = self.ldap.modify(dn, changes).await.map_err(|e| self.link.connection_error(e))?;
        if result.rc == NO_SUCH_OBJECT {
            return Ok(false);
        }
        check_result("change an entry", &result).map(|()| true)
    }

    /// Deletes an entry, if it exists.
    ///
    /// # Errors
    /// As [`LdapSession::search`].
    pub async fn delete(&mut self, dn: &Dn) -> Result<(), DirectoryError> {
        let result = self.ldap.delete(dn.as_str()).await.map_err(|e| self.link.connection_error(e))?;
        if result.rc == NO_SUCH_OBJECT { Ok(()) } else { check_result("delete an entry", &result) }
    }
}

fn check_result(operation: &'static str, result: &LdapResult) -> Result<(), DirectoryError> {
    match result.rc {
        code if code == REFERRAL || !result.refs.is_empty() => Err(DirectoryError::Referral { what: operation }),
        0 => Ok(()),
        code @ (TIME_LIMIT | SIZE_LIMIT | ADMIN_LIMIT) => Err(DirectoryError::Limit { code }),
        code => Err(DirectoryError::Refused {
            what: operation,
            code,
            text: escape(&result.text).chars().take(256).collect(),
        }),
    }
}

impl Directory for Ldap {
    fn node_config(&self) -> Option<&DirectoryConfig> {
        Some(&self.site)
    }

    fn upsert_reader(&self, node_id: &NodeId, passwords: &[&PasswordHash]) -> Result<(), DirectoryError> {
        let dn = self.reader_entry_dn(node_id)?;
        let uid = format!("node-{node_id}");
        let values: Vec<&str> = passwords.iter().map(|stored| stored.as_str()).collect();
        self.with_session(async |ldap| {
            if ldap.replace_values_if_entry_exists(&dn, "userPassword", &values).await? {
                return Ok(());
            }
            let attributes = [
                ("objectClass", vec!["account", "simpleSecurityObject"]),
                ("uid", vec![uid.as_str()]),
                ("userPassword", values.clone()),
            ];
            // If it was created concurrently, the update finds it.
            if !ldap.add_if_absent(&dn, &attributes).await?
                && !ldap.replace_values_if_entry_exists(&dn, "userPassword", &values).await?
            {
                return Err(DirectoryError::MissingEntry { dn: dn.to_string() });
            }
            Ok(())
        })
    }

    fn delete_reader(&self, node_id: &NodeId) -> Result<(), DirectoryError> {
        let dn = self.reader_entry_dn(node_id)?;
        self.with_session(async |ldap| ldap.delete(&dn).await)
    }

    fn fetch_reader_passwords(&self, nodes: &[NodeId]) -> Result<ReaderPasswords, DirectoryError> {
        let names = nodes.iter().map(|node_id| Ok((node_id, self.reader_entry_dn(node_id)?)));
        let names = names.collect::<Result<Vec<_>, DirectoryError>>()?;
        self.with_session(async |ldap| {
            let mut found = ReaderPasswords::new();
            for (node_id, dn) in names {
                // Look up by DN: slapd returns at most 500 entries to anyone but its rootdn, and this needs one.
                let entries = ldap.search(dn.as_str(), Scope::Base, "(objectClass=*)", &["userPassword"]).await?;
                let values = entries.first().map(|entry| entry.values("userPassword").to_vec());
                found.extend(values.map(|values| (node_id.clone(), values)));
            }
            Ok(found)
        })
    }
}
