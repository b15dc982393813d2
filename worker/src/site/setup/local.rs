//! `setup --local`: makes the user an owner, and this host a node.
//!
//! It runs the commands that people would, and carries each fingerprint from one to the other. The owner key is made by
//! luciactl under the user's own account, so neither it nor its passphrase passes through this process.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use lucia_daemon::exit::Exit;
use lucia_daemon::failure::Failure;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::escape;
use lucia_proto::node::prepared_join::PreparedJoin;
use lucia_proto::owners::owner::OwnerName;
use lucia_proto::pki::controller_url::ControllerUrl;
use lucia_proto::pki::key::Fingerprint;
use lucia_proto::register::ReservedNames;
use nix::unistd::{Uid, User};
use serde::Deserialize;
use serde_json::Value;

use super::host::SiteHost;
use super::programs::run_program;
use crate::command::console::print;
use crate::command::state::read_roster;
use crate::command::user::as_state_dir_owner;
use crate::program::Program;
use crate::site::services::{WORKER, controller_urls};

const AGENT: &str = "lucia-node-agent";
const LUCIACTL: &str = "luciactl";
/// A running site takes a second or two to publish an approval.
const PUBLISHED_WITHIN: Duration = Duration::from_secs(60);
/// What luciactl needs of root's environment. The rest describes root, not the user.
const INHERITED_VARIABLES: [&str; 4] = ["PATH", "TERM", "NO_COLOR", "LANG"];

/// What is needed of `luciactl --json login`.
#[derive(Deserialize)]
struct PendingLogin {
    fingerprint: Fingerprint,
}

/// The user who becomes an owner.
#[derive(Clone)]
pub(super) struct LocalOwner {
    user: User,
    pub(super) name: OwnerName,
    passphrase_file: Option<PathBuf>,
}

impl LocalOwner {
    /// Checks what `--local` needs, and changes nothing.
    pub(super) fn find(passphrase_file: Option<&Path>) -> Result<Self, Exit> {
        if let Some(missing) = [LUCIACTL, AGENT].into_iter().find(|name| run_program(name, &[&"--version"]).is_err()) {
            let unpackaged = match missing {
                LUCIACTL => format!("sudo install ~/.cargo/bin/{LUCIACTL} /usr/local/bin"),
                _ => format!("sudo ~/.cargo/bin/{missing} self-install"),
            };
            return Err(Exit::failed(format!(
                "--local needs {missing}. Run apt install lucia, or without packages: {unpackaged}"
            )));
        }
        if passphrase_file.is_none() && std::fs::File::open("/dev/tty").is_err() {
            return Err(Exit::usage(
                "--local asks for a passphrase. Run it on a terminal, or add --passphrase-file FILE",
            ));
        }
        let uid = std::env::var_os("SUDO_UID").and_then(|uid| uid.to_str()?.parse().ok()).unwrap_or(0);
        let user = User::from_uid(Uid::from_raw(uid)).ok().flatten().filter(|user| user.dir.is_dir());
        let user = user.ok_or_else(|| Exit::failed(format!("user {uid} has no home directory for an owner key")))?;
        let is_private = |facts: Metadata| !facts.is_file() || (facts.uid() == uid && facts.mode() & 0o077 == 0);
        if let Some(file) = passphrase_file.filter(|file| !file.metadata().is_ok_and(is_private)) {
            let (file, user) = (file.display(), &user.name);
            return Err(Exit::usage(format!("{file} is read as {user}, so it must be theirs, with mode 600")));
        }
        let name = OwnerName::from_account(&user.name).or_else(|| "admin".parse().ok());
        let name = name.ok_or_else(|| Exit::failed("no name for the owner"))?;
        Ok(Self { user, name, passphrase_file: passphrase_file.map(std::path::absolute).transpose()? })
    }

    pub(super) fn account(&self) -> &str {
        &self.user.name
    }

    fn luciactl(&self, arguments: &[&str]) -> Program {
        let (mut program, User { uid, gid, dir, name, .. }) = (Program::new(LUCIACTL), &self.user);
        let inherited = std::env::vars_os().filter(|(key, _)| INHERITED_VARIABLES.iter().any(|name| key == name));
        let runtime_dir = Some(PathBuf::from(format!("/run/user/{uid}"))).filter(|dir| dir.is_dir());
        let command = program.command.uid(uid.as_raw()).gid(gid.as_raw()).current_dir("/").env_clear().envs(inherited);
        command.env("HOME", dir).env("USER", name).envs(runtime_dir.map(|dir| ("XDG_RUNTIME_DIR", dir)));
        command.args(self.passphrase_file.iter().flat_map(|file| [Path::new("--passphrase-file"), file]));
        command.args(arguments);
        // With --json, its error is JSON too.
        program.explain_failure = |messages| {
            let error: Value = serde_json::from_str(messages.lines().last()?).ok()?;
            Some(Vec::from_iter(error.pointer("/error/message")?.as_str()?.lines().map(escape)).join("\n"))
        };
        program
    }

    /// Returns the site's URL that the user has a context for, or else the main one. A name that is added may not resolve yet.
    fn url(&self, host: &SiteHost) -> Result<ControllerUrl, Exit> {
        let config: Value = serde_json::from_str(&self.luciactl(&["--json", "account", "context", "list"]).run()?)?;
        let contexts = config.get("contexts").and_then(Value::as_object).into_iter().flat_map(|all| all.values());
        let known: Vec<_> = contexts.filter_map(|context| context.get("controller")?.as_str()?.parse().ok()).collect();
        let mut urls = controller_urls(&host.settings, &host.config).into_iter();
        Ok(urls.find(|url| known.contains(url)).unwrap_or_else(|| host.url()))
    }

    /// Creates the owner key, or takes the one of an earlier run, and approves it.
    pub(super) fn log_in(&self, host: &SiteHost) -> Result<(), Exit> {
        let (url, root) = (self.url(host)?.to_string(), host.read_root_certificate()?.sha256().to_string());
        let login = self.luciactl(&["--json", "login", &url, "--name", self.name.as_str(), "--root-sha256", &root]);
        let roster = as_state_dir_owner(&host.config, || read_roster(&host.config))?;
        // They are an owner on another computer, or have lost their key here.
        let is_known = roster.is_some_and(|roster| roster.roster().owners.iter().any(|owner| owner.name == self.name));
        let approve = |line: &str| {
            let key = serde_json::from_str::<PendingLogin>(line)?.fingerprint;
            let mut approve = Program::new(std::env::current_exe()?);
            approve.name = WORKER.to_owned();
            approve.command.args([
                "owner",
                "approve",
                key.verification_code().as_str(),
                "--fingerprint",
                &key.to_string(),
            ]);
            approve.command.args(["--for", self.name.as_str()].into_iter().filter(|_| is_known));
            for warning in approve.run()?.lines().filter(|line| line.starts_with("Warning: ")) {
                print(&format!("{warning}\n"));
            }
            Ok(())
        };
        let late =
            Failure::new(format!("the key is approved, but the site has not published that. See: {WORKER} doctor"));
        // It shows its fingerprint, and ends once that is in the roster.
        Ok(login.act_on_first_line(approve, PUBLISHED_WITHIN, late)?)
    }

    /// Joins this host, unless it is a node.
    pub(super) fn add_this_host(&self, host: &SiteHost) -> Result<(), Exit> {
        let (url, root) = (format!("https://{}", self.url(host)?.authority()), host.read_root_certificate()?.sha256());
        let hostname = nix::unistd::gethostname()?.to_string_lossy().to_lowercase();
        let name = node_name(&hostname, &host.config.reserved);
        let name =
            name.ok_or_else(|| Exit::failed("worker.toml denies each name that this host could have as a node"))?;
        let join = |options: &[&str]| {
            let mut agent = Program::new(AGENT);
            agent
                .command
                .args(["join", &url, "--root-sha256", &root.to_string(), "--name", name.as_str()])
                .args(options);
            agent
        };
        let prepared = serde_json::from_str(join(&["--prepare"]).run()?.lines().last().unwrap_or_default())?;
        let fingerprint = match prepared {
            PreparedJoin::Machine { fingerprint, .. } => fingerprint,
            PreparedJoin::Node { node_id } => return check_is_member(host, &node_id),
        };
        if hostname.split('.').next() != Some(name.as_str()) {
            print(&format!("It is called {name}, because its hostname is not available for a node.\n"));
        }
        let (code, key) = (fingerprint.verification_code().to_string(), fingerprint.to_string());
        let arguments = ["machines", "approve", &code, "--fingerprint", &key, "--hostname", name.as_str()];
        let approval = self.luciactl(&[&arguments[..], &["--wait", "--minutes", "1", "--yes"]].concat());
        // If the approval fails, this ends join.
        Ok(join(&["--timeout", "90"]).write_input(|_| approval.run().map(drop)).map(drop)?)
    }

    pub(super) fn list_nodes(&self) -> Result<(), Exit> {
        let mut list = self.luciactl(&["nodes"]);
        print("\n");
        list.command.stdout(Stdio::inherit());
        Ok(list.run().map(drop)?)
    }
}

fn check_is_member(host: &SiteHost, id: &NodeId) -> Result<(), Exit> {
    if host.has_member(id)? {
        return Ok(());
    }
    Err(Exit::failed("this host has the key of a node that is not in this site. Run: lucia-node-agent leave --force"))
}

/// The hostname is usually a name of the site, which no node may have.
fn node_name(hostname: &str, reserved: &ReservedNames) -> Option<Hostname> {
    let label = hostname.split('.').next().unwrap_or_default();
    let names = [label.to_owned(), format!("{label}-host"), "site-host".to_owned()];
    names.iter().filter_map(|name| name.parse().ok()).find(|name| !reserved.refuses_new(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::reserved_names;

    #[test]
    fn node_is_named_after_the_host_unless_the_site_is() {
        let reserved = reserved_names(&[], &["srv.example.org".parse().unwrap()], &[], false).unwrap();
        for (hostname, name) in
            [("web.example.org", "web"), ("srv", "srv-host"), ("controller", "site-host"), ("1_odd", "site-host")]
        {
            assert_eq!(node_name(hostname, &reserved).unwrap().as_str(), name);
        }
    }
}
