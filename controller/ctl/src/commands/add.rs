//! `nodes add`: makes nodes of servers that the user can reach with ssh.
//!
//! Each fingerprint is read over ssh, and the root's hash is sent over it, so the controller can choose neither. A server
//! speaks only for its own key: it never replaces a node, and never changes one that exists.

mod hosts;
mod package;
mod server;
mod unlabeled;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use clap::Args;
use lucia_people::api::labels::{LabelSelector, Labels};
use lucia_people::text::table::{Tone, plain_cell, plain_cell_or, render_table};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::{AccountName, Hostname};
use lucia_proto::base::text::pluralize;
use lucia_proto::node::prepared_join::PreparedJoin;
use lucia_proto::orders::OrderKind;
use lucia_proto::owners::policy::Rule;
use lucia_proto::pki::controller_url::ControllerUrl;
use lucia_proto::pki::key::Fingerprint;
use lucia_proto::register::{NameRefusal, Register};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde::Serialize;

use self::hosts::{Host, collect_hosts};
use self::package::AgentPackage;
use self::server::Server;
use self::unlabeled::UnlabeledNote;
use super::approve::draft_admission;
use super::expected::{Expected, ExpectedMachines, NO_REQUEST, approve_as_they_ask};
use super::labels::set_labels;
use crate::client::OwnerIdentity;
use crate::orders::{screen, sign};
use crate::output::{TerminalError, confirm, print_note, spinner, write_stderr};
use crate::problem::{FAILED, Failure, problems};
use crate::select::merge_selectors;
use crate::session::Session;
use crate::ssh::{Destination, Prompts, RootShell, SshError};
use crate::trust::{self, WORKER_WAIT};

/// Below the ten logins that a jump host's sshd lets wait by default.
const CONNECTING_MAX: usize = 8;
const WORKING_MAX: usize = 32;
/// How long a server waits for its certificate.
const PATIENCE: Duration = Duration::from_secs(90);
/// The same if a second owner has yet to sign: enough for each server to ask.
const PATIENCE_FOR_SECOND_OWNER: Duration = Duration::from_secs(15);

problems! {
    enum AddError {
        SameKey(other: Destination) = "same_key", FAILED, ["it has the same key as {other}"],
            ["List each machine once. If it is a copy of that one, run lucia-node-agent rekey on it."];
        SameName(name: Hostname, other: Destination, to: Destination) = "name_unavailable", FAILED, ["{other} is named {name} too"],
            ["Give it a name of its own:\n  luciactl nodes add NAME={to}"];
        Name(why: NameRefusal, to: Destination) = "name_unavailable", FAILED, ["{why}"], ["To give it one:\n  luciactl nodes add NAME={to}"];
        NameInUse(name: Hostname, what: &'static str, to: Destination) = "name_unavailable", FAILED, ["{name} is the name of {what}"],
            ["To choose another:\n  luciactl nodes add NAME={to}\nTo replace that node with this server, run luciactl machines approve \
              here, and the command that it prints there."];
        Barred = "node_removed", FAILED, ["its key was removed from the fleet, or belongs to no node in the register"],
            ["Run lucia-node-agent leave on it, and add it again."];
        SecondOwner(key: Fingerprint) = "job_pending", FAILED, ["its approval is signed, and needs a second owner"],
            ["Once they have run luciactl sign, run the same command again. They need its fingerprint, which they can read \
              on it with lucia-node-agent key fingerprint:\n  {key}"];
        NotRegistered = "not_approved", FAILED, ["it says that it has joined, but the register does not list it"],
            ["See lucia-enrollment-worker status on the site's host."];
        Incomplete(failed: usize, all: usize) = "not_added", FAILED, ["could not add {failed} of {}", pluralize(*all as u64, "server")],
            ["the reasons are above. The same command continues where this one stopped"];
    }
}

/// Add servers that you can reach with ssh.
///
/// This uses your own ssh, and sudo there. It installs the agent from this computer's packages, reads each server's
/// fingerprint over ssh, and asks once before it signs. Nothing is erased, and it is safe to repeat.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl nodes add admin@web-1 admin@web-2
  luciactl nodes add db-1=root@192.0.2.7 --label role=db
  luciactl nodes add ssh://admin@web-3:2222 --ssh-account admin
  luciactl nodes add --file hosts.txt --yes

It exits with 0 if every server is a node, and with 1 if one is not.")]
pub(crate) struct AddArgs {
    /// A server, as ssh takes it. Its node is named after its hostname, unless NAME= comes first.
    #[arg(value_name = "HOST", required_unless_present = "file")]
    hosts: Vec<Host>,
    /// Read more hosts from this file, one on each line, or from standard input with -.
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Give the new nodes this label. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    label: Vec<LabelSelector>,
    /// Let owners give SSH keys to this local account. Can be repeated.
    #[arg(long, value_name = "ACCOUNT")]
    ssh_account: Vec<AccountName>,
    /// Install this .deb of lucia-node-agent, instead of the one that apt has on this computer.
    #[arg(long, value_name = "FILE")]
    package: Option<PathBuf>,
    /// The controller's URL for the servers [default: the one that you use].
    #[arg(long, value_name = "URL")]
    url: Option<ControllerUrl>,
    /// Sign without asking.
    #[arg(long)]
    yes: bool,
}

/// A server that has said who it is.
struct Candidate {
    server: Server,
    id: NodeId,
    name: Hostname,
    /// Present unless the register has it already.
    new_key: Option<Fingerprint>,
    /// Whether it has finished joining earlier. Nothing is then run on it.
    has_joined: bool,
}

impl Candidate {
    fn has_other_name(&self) -> bool {
        self.server.host.name.as_ref().is_some_and(|wanted| *wanted != self.name)
    }
}

/// One row of the result.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct HostResult {
    host: String,
    result: &'static str,
    node: Option<Hostname>,
    node_id: Option<NodeId>,
    error: Option<HostFailure>,
}

#[derive(Serialize)]
struct HostFailure {
    code: &'static str,
    message: String,
}

#[derive(Default, Serialize)]
struct Report {
    hosts: Vec<HostResult>,
}

impl Report {
    /// Says so at once, so that it is read before the question.
    fn fail(&mut self, host: &Host, failure: impl Into<Failure>) {
        let failure = failure.into();
        print_note(&format!("{}: {}\n", host.to, failure.message()));
        let error = Some(HostFailure { code: failure.code(), message: failure.message() });
        self.hosts.push(HostResult { host: host.to.to_string(), result: "failed", node: None, node_id: None, error });
    }

    fn succeed(&mut self, Candidate { server, id, name, has_joined, .. }: Candidate) {
        let (host, result) = (server.host.to.to_string(), if has_joined { "already a node" } else { "added" });
        self.hosts.push(HostResult { host, result, node: Some(name), node_id: Some(id), error: None });
    }

    fn print(mut self, session: &Session, order: &[Host]) -> Result<(), Failure> {
        let places: BTreeMap<_, _> = order.iter().map(|host| host.to.to_string()).zip(0..).collect();
        self.hosts.sort_by_key(|row| places.get(&row.host).copied());
        let cells = |row: &HostResult| {
            let result = (row.result.to_owned(), if row.error.is_some() { Tone::Bad } else { Tone::Good });
            vec![plain_cell(&row.host), plain_cell_or(row.node.as_ref(), "-"), result]
        };
        let rows = Vec::from_iter(self.hosts.iter().map(cells));
        session.out.print(&self, || render_table(&["HOST", "NODE", "RESULT"], &rows, session.out.screen))?;
        match self.hosts.iter().filter(|row| row.error.is_some()).count() {
            0 => Ok(()),
            failed => Err(AddError::Incomplete(failed, self.hosts.len()).into()),
        }
    }
}

pub(super) async fn add_nodes(session: &Session, args: AddArgs) -> Result<(), Failure> {
    let (client, me) = (&session.client, session.require_owner("adding servers")?);
    let (hosts, labels) = (collect_hosts(args.hosts, args.file.as_deref())?, merge_selectors(&args.label)?);
    let package = AgentPackage::new(args.package.as_deref())?;
    if !args.yes && Prompts::if_on_terminal() == Prompts::Refused {
        return Err(TerminalError::NobodyToAsk.into());
    }
    let kinds: &[_] = if labels.is_empty() { &[OrderKind::Admit] } else { &[OrderKind::Admit, OrderKind::Label] };
    trust::require_signing_permission(client, me, kinds).await?;
    let authority = args.url.map_or_else(|| me.controller_address(), |url| url.authority());
    let accounts: String = args.ssh_account.iter().map(|account| format!(" --ssh-account {account}")).collect();
    let join = format!("lucia-node-agent join 'https://{authority}' --root-sha256 {}{accounts}", me.fleet_digest());

    spinner::turn_off();
    let mut report = Report::default();
    let servers = connect(&hosts, &mut report)?;
    let prepared = in_parallel(servers, WORKING_MAX, |mut server| (server.prepare(&join, &package), server));
    let trust = trust::refresh(client, me, false).await?;
    let mut candidates = Vec::new();
    for (identity, server) in prepared {
        let (host, register) = (server.host.clone(), trust.recent_register()?);
        match identity.map_err(Failure::from).and_then(|identity| check(server, identity, register, &candidates)) {
            Ok(candidate) => candidates.push(candidate),
            Err(failure) => report.fail(&host, failure),
        }
    }
    let (existing, candidates): (Vec<_>, Vec<_>) = candidates.into_iter().partition(|it| it.has_joined);
    if !existing.is_empty() && (!args.ssh_account.is_empty() || existing.iter().any(Candidate::has_other_name)) {
        print_note(
            "Nodes that existed keep their names and accounts. To change those, run lucia-node-agent join on them.",
        );
    }
    let expected = confirm_admissions(session, me, &candidates, &labels, args.yes).await?;
    for new in candidates.iter().filter(|it| it.new_key.is_some() && !labels.is_empty()) {
        UnlabeledNote::of(me, &new.id).write(&new.server.host.to);
    }
    let needs_second_owner = trust.roster.policy().effective_rule(OrderKind::Admit) == Rule::TwoOwners;
    let mut nodes = join_all(session, me, candidates, expected, join, needs_second_owner, &mut report).await?;
    nodes.extend(existing);
    let labeled = label_new_nodes(session, me, &nodes, &labels).await;
    nodes.into_iter().for_each(|node| report.succeed(node));
    report.print(session, &hosts).and(labeled)
}

/// Connects to many at once, and then to those that need a password or have an unknown host key, one after the other.
fn connect(hosts: &[Host], report: &mut Report) -> Result<Vec<Server>, SshError> {
    // Each connection has two descriptors. If the limit stays, the hosts beyond it fail and say so.
    let _ = getrlimit(Resource::RLIMIT_NOFILE).and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    print_note(&format!("Connecting to {}.", pluralize(hosts.len() as u64, "server")));
    let opened = in_parallel(Vec::from_iter(hosts), CONNECTING_MAX, |host| RootShell::open(&host.to, Prompts::Refused));
    let may_ask = |error: &SshError| error.needs_user() && Prompts::if_on_terminal() == Prompts::Allowed;
    let mut servers = Vec::new();
    for (host, shell) in hosts.iter().zip(opened) {
        match shell
            .or_else(|error| if may_ask(&error) { RootShell::open(&host.to, Prompts::Allowed) } else { Err(error) })
        {
            Ok(shell) => servers.push(Server { host: host.clone(), shell }),
            Err(cancelled @ SshError::Cancelled) => return Err(cancelled),
            Err(error) => report.fail(host, error),
        }
    }
    Ok(servers)
}

/// Checks what a server has said against the register and the servers before it.
fn check(
    server: Server,
    identity: PreparedJoin,
    register: &Register,
    others: &[Candidate],
) -> Result<Candidate, Failure> {
    let (id, wish) = match identity {
        PreparedJoin::Machine { hostname, fingerprint } => (fingerprint.node_id(), Some((hostname, fingerprint))),
        PreparedJoin::Node { node_id } => (node_id, None),
    };
    let (has_joined, to) = (wish.is_none(), || server.host.to.clone());
    if let Some(other) = others.iter().find(|other| other.id == id) {
        return Err(AddError::SameKey(other.server.host.to.clone()).into());
    }
    let (name, new_key) = match (register.node(&id), wish) {
        (Some(node), _) if node.is_member() => (node.hostname.clone(), None),
        (None, Some((hostname, key))) => (server.host.name.clone().unwrap_or(hostname), Some(key)),
        (Some(_), _) | (None, None) => return Err(AddError::Barred.into()),
    };
    if let Some(other) = others.iter().find(|other| other.name == name && new_key.is_some()) {
        return Err(AddError::SameName(name, other.server.host.to.clone(), to()).into());
    }
    register.check_name(&id, &name, None, lucia_daemon::clock::now()).map_err(|why| match why {
        NameRefusal::Taken { name, .. } => AddError::NameInUse(name, "another node", to()),
        NameRefusal::Removed { name, .. } => AddError::NameInUse(name, "a removed node", to()),
        why => AddError::Name(why, to()),
    })?;
    Ok(Candidate { server, id, name, new_key, has_joined })
}

/// Shows which server becomes which node, and asks once.
async fn confirm_admissions(
    session: &Session,
    me: &OwnerIdentity,
    candidates: &[Candidate],
    labels: &Labels,
    assume_yes: bool,
) -> Result<ExpectedMachines, Failure> {
    let (mut expected, mut orders, mut rows) = (ExpectedMachines::new(), Vec::new(), Vec::new());
    for Candidate { server, name, new_key, .. } in candidates {
        let Some(key) = *new_key else { continue };
        let order = draft_admission(me, key, name.clone(), None)?;
        rows.push(format!("{} is {name}, with the key {}", server.host.to, key.verification_code()));
        orders.push(order.clone());
        expected.insert(key, Expected { hostname: name.clone(), order });
    }
    if !expected.is_empty() {
        write_stderr(&rows)?;
        screen::show_admissions(session, me, &sign::parse_all(&orders)?).await?;
        let labels = if labels.is_empty() { String::new() } else { format!(" The new nodes get the labels {labels}.") };
        confirm(&format!("Each fingerprint was read over ssh. Nothing is erased.{labels}"), assume_yes)?;
    }
    Ok(expected)
}

/// Runs `join` on each server and approves it as it asks. Returns those that the register then lists.
async fn join_all(
    session: &Session,
    me: &OwnerIdentity,
    candidates: Vec<Candidate>,
    expected: ExpectedMachines,
    join: String,
    needs_second_owner: bool,
    report: &mut Report,
) -> Result<Vec<Candidate>, Failure> {
    let patience = if needs_second_owner { PATIENCE_FOR_SECOND_OWNER } else { PATIENCE };
    let join_one = move |mut candidate: Candidate| {
        let joined = candidate.server.join(&join, patience);
        if joined.is_ok() {
            print_note(&format!("{}: {} is online", candidate.server.host.to, candidate.name));
        }
        (candidate, joined)
    };
    // Not a task of the runtime, which would wait for it after a failure here.
    let (sender, results) = tokio::sync::oneshot::channel();
    let joining = std::thread::spawn(move || sender.send(in_parallel(candidates, WORKING_MAX, join_one)).is_ok());
    let mut refused = approve_as_they_ask(&session.client, me, expected, || joining.is_finished()).await?;
    let mut joined = Vec::new();
    for (candidate, result) in results.await.unwrap_or_default() {
        let host = &candidate.server.host;
        match (result, candidate.new_key.and_then(|key| refused.remove(&key))) {
            (Ok(()), _) => joined.push(candidate),
            (Err(_), Some(failure)) if failure.code() != NO_REQUEST => report.fail(host, failure),
            (Err(_), None) if needs_second_owner && let Some(key) = candidate.new_key => {
                report.fail(host, AddError::SecondOwner(key));
            }
            (Err(error), _) => report.fail(host, error),
        }
    }
    let is_listed = |register: &Register, node: &Candidate| register.member(&node.id).is_some();
    let mut trust = trust::refresh(&session.client, me, false).await?;
    if !joined.iter().all(|node| trust.register().is_ok_and(|register| is_listed(register, node))) {
        trust::wait_for_register(&session.client, WORKER_WAIT, |it| joined.iter().all(|node| is_listed(it, node)))
            .await;
        trust = trust::fetch(&session.client, me).await?;
    }
    let register = trust.register()?;
    for unlisted in joined.extract_if(.., |node| !is_listed(register, node)) {
        report.fail(&unlisted.server.host, AddError::NotRegistered);
    }
    Ok(joined)
}

/// Labels those whose keys were new, in this run or an unfinished one. Only a server's own word says which existing node
/// it is, so the others are left to the user.
async fn label_new_nodes(
    session: &Session,
    me: &OwnerIdentity,
    nodes: &[Candidate],
    labels: &Labels,
) -> Result<(), Failure> {
    if labels.is_empty() {
        return Ok(());
    }
    let (register, _) = trust::fetch_register(&session.client).await?;
    let lacks_labels = |node: &&Candidate| {
        let own = register.node(&node.id).and_then(|node| node.labels.as_ref());
        labels.iter().any(|(key, value)| own.and_then(|own| own.get(key)) != Some(value))
    };
    let is_new =
        |node: &&Candidate| node.new_key.is_some() || UnlabeledNote::of(me, &node.id).names(&node.server.host.to);
    let (new, old): (Vec<_>, Vec<_>) = nodes.iter().filter(lacks_labels).partition(is_new);
    if !old.is_empty() {
        let names = Vec::from_iter(old.iter().map(|node| node.name.as_str())).join(",");
        let changes = labels.to_string().replace(',', " ");
        print_note(&format!(
            "Nodes that existed keep their labels. To change them: luciactl nodes label {names} {changes}"
        ));
    }
    set_labels(session, BTreeSet::from_iter(new.iter().map(|node| node.id.clone())), labels).await?;
    nodes.iter().filter(is_new).for_each(|node| UnlabeledNote::of(me, &node.id).remove());
    Ok(())
}

/// Returns the results in the order of the items.
fn in_parallel<T: Send, U: Send>(items: Vec<T>, at_once: usize, work: impl Fn(T) -> U + Sync) -> Vec<U> {
    let threads = at_once.min(items.len());
    let (queue, results) = (Mutex::new(items.into_iter().enumerate()), Mutex::new(BTreeMap::new()));
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some((place, item)) = next() {
                    let result = work(item);
                    results.lock().unwrap_or_else(PoisonError::into_inner).insert(place, result);
                }
            });
        }
    });
    results.into_inner().unwrap_or_else(PoisonError::into_inner).into_values().collect()
}
