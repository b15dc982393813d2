//! `prepare-directory`: run once by the operator to add the two leading rules and the readers' parent entry.
//!
//! The existing rules are backed up beside the ledger first. Both rules are added in one atomic change; a second run
//! finds them and changes nothing. Nothing is ever removed.

use std::path::PathBuf;

use ldap3::Scope;
use lucia_durable::{PrivateDir, WriteError};
use lucia_proto::base::text::escape;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::directory::Dn;
use serde::Serialize;
use thiserror::Error;
use zeroize::Zeroizing;

use super::acl::{self, AclDrift, AclPlan};
use super::error::DirectoryError;
use super::ldap::{Ldap, LdapConnector, LdapEntry, LdapSession, read_password};
use super::secrets;
use crate::config::DirectoryConfig;
use crate::files::file;

/// The cn=config password, in the worker's own directory. It may be deleted afterwards.
pub const CONFIG_PASSWORD_FILE: &str = "directory-config.password";
/// Where Debian's slapd has its socket.
pub const SOCKET: &str = "/run/slapd/ldapi";
/// The DN that changes cn=config unless `--config-dn` is given.
pub const CONFIG_DN: &str = "cn=config";

/// Who changes cn=config.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admin {
    /// This DN, with the password in [`CONFIG_PASSWORD_FILE`], over TLS.
    Password(Dn),
    /// Root, through slapd's local socket.
    Socket(PathBuf),
}

struct ConfigClient {
    link: LdapConnector,
    who: Option<(Dn, Zeroizing<String>)>,
}

impl ConfigClient {
    fn open(ldap: &Ldap, home: &PrivateDir, admin: &Admin) -> Result<Self, DirectoryError> {
        Ok(match admin {
            Admin::Password(dn) => {
                Self { link: ldap.link().clone(), who: Some((dn.clone(), read_password(home, CONFIG_PASSWORD_FILE)?)) }
            }
            Admin::Socket(path) => Self { link: LdapConnector::socket(path), who: None },
        })
    }

    fn query<T>(
        &self,
        operation: impl AsyncFnOnce(&mut LdapSession) -> Result<T, DirectoryError>,
    ) -> Result<T, PrepareError> {
        let who = self.who.as_ref().map(|(dn, secret)| (dn, secret));
        self.link.query(who, operation).map_err(PrepareError::Directory)
    }

    /// The database of this base.
    fn database(&self, base: &Dn) -> Result<Database, PrepareError> {
        let found = self.query(async |session| databases(session, base).await)?;
        let who = || self.who.as_ref().map_or_else(|| "the current user".to_owned(), |(dn, _)| dn.to_string());
        // Missing permission and a missing cn=config both give result code 32.
        let found = found.ok_or_else(|| PrepareError::NoConfig { uri: self.link.uri.clone(), who: who() })?;
        match found.as_slice() {
            [entry] => Ok(Database { dn: entry.dn.clone(), rules: acl::sort_by_position(entry.values("olcAccess"))? }),
            _ => Err(PrepareError::Databases { count: found.len(), base: base.to_string() }),
        }
    }
}

/// What was found and done, one sentence each.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// Whether the directory is prepared now.
    pub prepared: bool,
    /// The sentences, in order.
    #[serde(rename = "said")]
    pub messages: Vec<String>,
}

/// Why the directory was not prepared.
#[derive(Debug, Error)]
pub enum PrepareError {
    /// The directory is unreachable or refuses.
    #[error("the directory is not prepared")]
    Directory(#[from] DirectoryError),
    /// cn=config is not visible to this identity.
    #[error(
        "{who} cannot see cn=config at {uri}: either slapd uses slapd.conf (convert it with `slaptest -f slapd.conf \
         -F slapd.d`), or that account lacks access. Bind as the olcRootDN of olcDatabase={{0}}config (--config-dn), \
         or as root on slapd's host (--ldapi)"
    )]
    NoConfig { uri: String, who: String },
    /// The base does not have exactly one database.
    #[error(
        "cn=config has {count} databases with olcSuffix {base}, but needs exactly one; correct base-dn in \
         worker.toml"
    )]
    Databases { count: usize, base: String },
    /// The rules are not in a state that this program expects.
    #[error("the directory's access rules were not changed")]
    Drift(#[from] AclDrift),
    /// The existing rules could not be backed up.
    #[error("cannot back up the current access rules beside the ledger; nothing was changed")]
    Backup(#[source] WriteError),
    /// The database's entry disappeared meanwhile.
    #[error(
        "{database} has disappeared, so something else is changing cn=config; check that it is intact, then run this \
         again"
    )]
    Gone { database: String },
    /// The rules read back differ from those written.
    #[error(
        "the access rules differ from what was written, so something else is changing them; compare `olcAccess` of \
         {database} with the backup beside the ledger"
    )]
    Changed { database: String },
}

/// The backup of the rules.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AclBackup<'a> {
    database: &'a str,
    #[serde(rename = "keptAt")]
    saved_at: UnixTime,
    olc_access: &'a [String],
}

/// The database of the base, and its rules in their order.
struct Database {
    dn: String,
    rules: Vec<String>,
}

/// Prepares the directory or, with `check`, only reports what it would do.
///
/// # Errors
/// [`PrepareError`].
pub fn prepare(
    ldap: &Ldap,
    site: &DirectoryConfig,
    home: &PrivateDir,
    admin: &Admin,
    check: bool,
    now: UnixTime,
) -> Result<Report, PrepareError> {
    let config = ConfigClient::open(ldap, home, admin)?;
    let base = &site.base_dn;
    let before = config.database(base)?;
    let mut report = Report { prepared: true, ..Report::default() };
    match acl::plan(&before.rules, base)? {
        AclPlan::Nothing => report.note(format!("the two rules are already first in {}", before.dn)),
        AclPlan::Add(at, rules) if check => {
            report.prepared = false;
            report.note(format!("{} lacks the two leading rules; would add:", before.dn));
            with_positions(at, &rules).iter().for_each(|rule| report.note(format!("  olcAccess: {rule}")));
        }
        AclPlan::Add(at, rules) => {
            let name = back_up_rules(home, &before, now)?;
            report.note(format!("backed up the rules of {} to {name}", before.dn));
            let values = with_positions(at, &rules);
            let add = async |session: &mut LdapSession| {
                session.add_values_if_entry_exists(&before.dn, "olcAccess", &values).await
            };
            if !config.query(add)? {
                return Err(PrepareError::Gone { database: before.dn });
            }
            let after = config.database(base)?;
            let mut rest = after.rules.clone();
            rest.drain(at.min(rest.len())..(at + rules.len()).min(rest.len()));
            let is_preserved =
                rest.len() == before.rules.len() && rest.iter().zip(&before.rules).all(|(a, b)| acl::rules_equal(a, b));
            if !is_preserved || acl::plan(&after.rules, base) != Ok(AclPlan::Nothing) {
                return Err(PrepareError::Changed { database: before.dn });
            }
            report.note(format!("added two rules before those of {}", before.dn));
        }
    }
    ensure_services_entry(ldap, site, check, &mut report)?;
    report.messages.extend(secrets::exposure_warning(ldap, base, &acl::denied_attributes(&before.rules, base))?);
    Ok(report)
}

/// Prefixes each rule with its position, as cn=config expects.
fn with_positions(at: usize, rules: &[String]) -> Vec<String> {
    rules.iter().zip(at..).map(|(rule, place)| format!("{{{place}}}{rule}")).collect()
}

/// Returns the databases of a base, or `None` if cn=config is not visible.
async fn databases(session: &mut LdapSession, base: &Dn) -> Result<Option<Vec<LdapEntry>>, DirectoryError> {
    if !session.has_match("cn=config", Scope::Base, "(objectClass=*)").await? {
        return Ok(None);
    }
    let mut found = session.search("cn=config", Scope::Subtree, "(olcSuffix=*)", &["olcSuffix", "olcAccess"]).await?;
    found.retain(|entry| entry.values("olcSuffix").iter().any(|suffix| suffix.eq_ignore_ascii_case(base.as_str())));
    Ok(Some(found))
}

/// Backs up the rules under a timestamped name, keeping earlier backups.
fn back_up_rules(home: &PrivateDir, before: &Database, now: UnixTime) -> Result<String, PrepareError> {
    let name = format!("directory-acl-{}.json", now.secs());
    let backup = AclBackup { database: &before.dn, saved_at: now, olc_access: &before.rules };
    let text = serde_json::to_string_pretty(&backup).unwrap_or_default();
    home.replace(&file(&name), text.as_bytes(), 0o600).map_err(PrepareError::Backup)?;
    Ok(home.path_of(&file(&name)).display().to_string())
}

/// Creates the readers' parent entry, and runs two checks on the site's own setup.
fn ensure_services_entry(
    ldap: &Ldap,
    site: &DirectoryConfig,
    check: bool,
    report: &mut Report,
) -> Result<(), DirectoryError> {
    let services = ldap.services_dn()?;
    let (exists, has_group) = ldap.with_session(async |session| {
        let mut has = async |dn: &str| {
            let found = session.search(dn, Scope::Base, "(objectClass=*)", &["objectClass"]).await;
            found.map(|found| !found.is_empty())
        };
        Ok((has(services.as_str()).await?, has(site.owner_group.as_str()).await?))
    })?;
    if exists {
        report.note(format!("{services} exists"));
    } else if check {
        report.prepared = false;
        report.note(format!("{services} is missing; would add it"));
    } else {
        ldap.with_session(async |session| {
            let attributes = [("objectClass", vec!["organizationalUnit"]), ("ou", vec!["Services"])];
            session.add(&services, &attributes).await
        })?;
        report.note(format!("{services} was added"));
    }
    if !has_group {
        report.note(format!("note: {} is missing; nodes wait for it before their first heartbeat", site.owner_group));
    }
    let seen = ldap.link().query(None, async |session| {
        session.has_match(site.base_dn.as_str(), Scope::Subtree, "(objectClass=posixAccount)").await
    });
    // A client that slapd refuses outright sees nothing.
    if seen.unwrap_or(false) {
        report.note("note: this directory allows anonymous reads of accounts; that rule was left unchanged".to_owned());
    }
    Ok(())
}

impl Report {
    fn note(&mut self, sentence: String) {
        self.messages.push(sentence);
    }

    /// Formats the report for people.
    #[must_use]
    pub fn text(&self) -> String {
        let lines = self.messages.iter().map(|line| format!("{}\n", escape(line)));
        let last = if self.prepared {
            "the directory is prepared\n"
        } else {
            "run it without --check to prepare the directory\n"
        };
        lines.chain([last.to_owned()]).collect()
    }
}
