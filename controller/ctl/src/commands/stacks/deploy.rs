//! `stack deploy`: reads a directory, shows what changes, encrypts it for the nodes and the owners, and signs.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use lucia_daemon::random;
use lucia_people::api::runtime::RuntimeStatus;
use lucia_people::api::stacks::NodeStacks;
use lucia_proto::base::bounded::Text;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::escape;
use lucia_proto::orders::{Draft, OrderKind, StackAction, StackDeploy, short_revision_id};
use lucia_proto::pki::envelope::{EnvelopeError, has_recipients};
use lucia_proto::stacks::archive::pack;
use lucia_proto::stacks::files::StackFiles;
use lucia_proto::stacks::names::{BadStackPath, StackName, StackPath};
use serde::Serialize;

use super::check::{choose_checker, wait_for_check};
use super::manage::{build_order, parse_stack_timeout, watch_change};
use crate::client::OwnerIdentity;
use crate::encryption::Readers;
use crate::files::display_path;
use crate::keys::owner_key::OwnerKeyError;
use crate::orders::job_targets::{JobOptions, JobTargets};
use crate::orders::node_keys::check_keys;
use crate::orders::rollout::{JobPlan, WaveOptions};
use crate::orders::state_orders;
use crate::output::print_note;
use crate::output::text::abbreviated_list;
use crate::problem::{FAILED, Failure, NOT_FOUND, USAGE, problems};
use crate::release::LocalFile;
use crate::select::registered::fetch_rows;
use crate::select::single_list;
use crate::session::Session;
use crate::stacks::diff::show_changes;
use crate::stacks::directory::{is_at_or_below, read_revision, require_project};
use crate::stacks::history::{KnownDeploy, StackHistory};
use crate::stacks::notes::FormerNotes;
use crate::stacks::revisions::{
    FetchedRevision, fetch_last_revisions, fetch_revision, group_by_revision, open_archive,
};
use crate::trust;

/// Bounds what is shown for nodes on which the last deploy is not in place.
const OTHER_DIFFS_MAX: usize = 3;
/// The default of `--timeout`.
const DEFAULT_TIMEOUT_SECONDS: u32 = 300;

problems! {
    /// Why nothing was deployed.
    enum DeployError {
        InvalidName(path: PathBuf) = "", USAGE, ["the name of {} is not a stack name", display_path(path)],
            ["choose one with --name, of a-z, 0-9, _ and -"];
        NoNodes(name: StackName) = "", USAGE, ["neither you nor an owner has deployed stack {name} to any node"], ["choose its nodes with --node, --label or --all"];
        UnusedSecret(path: StackPath) = "not_found", NOT_FOUND, ["--secret {path} matches no file of the stack"],
            ["give its path inside the stack's directory"];
        EnvFileForgotten(last: String, own: PathBuf) = "", USAGE,
            ["the last deploy to these nodes had --env-file {}, and this one has none.", escape(last)],
            ["Give that again. To go back to the directory's own file, give once: --env-file {}", display_path(own)];
        SeveralEnvFiles(name: StackName) = "", USAGE, ["the nodes of stack {name} last got different files as .env, or one of their revisions cannot be read"],
            ["choose the nodes with --node or --label"];
        MarksUnknown(name: StackName) = "", USAGE, ["stack {name} has files that are marked with --secret, and this login cannot read which."],
            ["Give --secret for each of them, or let an owner who can read the last revision deploy once."];
        Partial(name: StackName) = "not_a_recipient", FAILED, ["version 0.4 deployed stack {name}, so only the old node could read its secret files"],
            ["deploy it from its directory with luciactl stack deploy"];
        Encrypt(why: EnvelopeError) = "stack_invalid", FAILED, ["{why}"];
        NoDocker(nodes: String) = "runtime_missing", FAILED, ["Docker is not installed on {nodes}."],
            ["Install it, and then deploy again: luciactl stack install-runtime {nodes}"];
    }
}

/// Deploy a Compose directory, and wait until the stack is healthy.
///
/// You read what changes before you sign. Every file is encrypted for the nodes and the fleet's owners, except those
/// that .luciaignore leaves out. A node rolls back unless the stack becomes healthy. The exit codes are those of exec.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl stack deploy ./shop --node web-1
  luciactl stack deploy ./shop --dry-run
  luciactl stack deploy ./shop --label role=web --first 1 --env-file production.env")]
#[command(mut_arg("nodes", |nodes| single_list(nodes).help("The nodes, separated by commas [default: those that it was deployed to]")))]
#[command(mut_arg("valid_for", |valid_for| valid_for.hide(true)))]
pub(crate) struct DeployArgs {
    /// The directory with compose.yaml.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    options: JobOptions,
    /// The stack's name, and that of a new stack's Compose project [default: the directory's name].
    #[arg(long)]
    name: Option<StackName>,
    /// Deploy this file as the stack's .env. Later deploys to these nodes must then name one too.
    #[arg(long, value_name = "FILE")]
    env_file: Option<PathBuf>,
    /// Never print this file or directory of DIR in a diff, as for .env, secrets/ and private keys. Can be repeated.
    #[arg(long, value_name = "PATH", value_parser = parse_secret_path)]
    secret: Vec<StackPath>,
    /// Show what would change, have one of the nodes check the project, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Also pull the images that a node already has.
    #[arg(long)]
    pull: bool,
    /// Replace the files that were changed on the node. It saves a copy of each.
    #[arg(long)]
    overwrite: bool,
    /// Take over the Compose project that the node already runs, with its directory and volumes.
    #[arg(long)]
    adopt: bool,
    /// Keep the new revision even if it does not become healthy, as after a database migration.
    #[arg(long)]
    no_rollback: bool,
    /// How long the services may take to become healthy, from 10s to 1h.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_stack_timeout)]
    timeout: u32,
}

fn parse_secret_path(text: &str) -> Result<StackPath, BadStackPath> {
    text.trim_start_matches("./").trim_end_matches('/').parse()
}

impl DeployArgs {
    fn stack_name(&self) -> Result<StackName, DeployError> {
        // As given, so that a link such as `shop -> releases/7` keeps its name. `.` has none.
        let absolute = self.directory.canonicalize().unwrap_or_default();
        let of_directory =
            || self.directory.file_name().or_else(|| absolute.file_name())?.to_str()?.to_ascii_lowercase().parse().ok();
        self.name.clone().or_else(of_directory).ok_or_else(|| DeployError::InvalidName(self.directory.clone()))
    }

    /// A file stays secret if it was in one of the last revisions.
    fn read_files(&self, mut secrets: BTreeSet<StackPath>, last: &[FetchedRevision]) -> Result<StackFiles, Failure> {
        secrets.extend(self.secret.iter().cloned());
        for FetchedRevision { files, .. } in last {
            secrets.extend(files.options.secret_paths.iter().cloned());
            secrets.extend(files.iter().filter(|(_, file)| file.is_secret).map(|(path, _)| path.clone()));
        }
        secrets.retain(|secret| self.directory.join(secret.as_str()).exists());
        let mut files = read_revision(&self.directory, self.env_file.as_deref(), secrets)?;
        files.options.names_project = self.name.is_some();
        match self.secret.iter().find(|secret| !files.keys().any(|path| is_at_or_below(path, secret))) {
            Some(unused) => Err(DeployError::UnusedSecret(unused.clone()).into()),
            None => Ok(files),
        }
    }

    /// A node refuses a forgotten option too, but only after the order is signed. `last` has each node's last choice.
    fn check_env_file(
        &self,
        name: &StackName,
        last: &BTreeSet<Option<&str>>,
        is_complete: bool,
    ) -> Result<(), DeployError> {
        match last.iter().flatten().next() {
            Some(file) if self.env_file.is_none() => {
                Err(DeployError::EnvFileForgotten((*file).to_owned(), self.directory.join(".env")))
            }
            _ if self.env_file.is_some() && self.options.nodes.is_empty() && (last.len() > 1 || !is_complete) => {
                Err(DeployError::SeveralEnvFiles(name.clone()))
            }
            _ => Ok(()),
        }
    }

    fn labels(&self) -> Option<Text<1, 256>> {
        self.options.nodes.plain_labels()?.to_string().parse().ok()
    }
}

/// What `--dry-run --json` prints.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DeployPreview<'a> {
    name: &'a StackName,
    nodes: Vec<&'a Hostname>,
    /// The files that a diff prints.
    readable: Vec<&'a StackPath>,
    secret: Vec<&'a StackPath>,
    /// The node that has accepted the project; null if none could check it.
    checked_by: Option<&'a Hostname>,
}

/// A deploy whose files have been shown.
struct ShownDeploy<'a> {
    args: &'a DeployArgs,
    name: StackName,
    files: StackFiles,
    targets: JobTargets<'a>,
    hosts: Vec<NodeStacks>,
    readers: Readers,
    last: Vec<FetchedRevision>,
    /// The nodes that have had the stack's files before.
    defaults: BTreeSet<NodeId>,
}

pub(super) async fn deploy_stack(session: &Session, args: &DeployArgs) -> Result<(), Failure> {
    require_project(&args.directory, args.env_file.as_deref()).map_err(|error| Failure::from(error).mark_not_run())?;
    let me = session.require_owner("deploying a stack")?;
    let deploy = ShownDeploy::show(session, me, args).await.map_err(Failure::mark_not_run)?;
    if args.dry_run {
        return deploy.check(session, me).await;
    }
    let first_wave = deploy.submit(session, me).await.map_err(Failure::mark_not_run)?;
    watch_change(session, &deploy.name, &first_wave, &args.options).await
}

impl<'a> ShownDeploy<'a> {
    async fn show(session: &Session, me: &OwnerIdentity, args: &'a DeployArgs) -> Result<Self, Failure> {
        let (client, name) = (&session.client, args.stack_name()?);
        trust::require_signing_permission(client, me, &[OrderKind::Stack]).await?;
        let history = StackHistory::new(&name, state_orders::fetch_and_resend(client, me).await?);
        let (known, defaults) = (history.nodes(), history.nodes_for_files(me.id()));
        let targets = JobTargets::choose_with_defaults(session, me, &args.options, OrderKind::Stack, &defaults).await?;
        let others = targets.join_names(&(&known - &defaults));
        if args.options.nodes.is_empty() && !others.is_empty() {
            print_note(&format!(
                "Warning: this leaves out {others}, because no owner has deployed stack {name} there. Choose them to give them these files."
            ));
        }
        if targets.count() == 0 {
            return Err(DeployError::NoNodes(name).into());
        }
        let (readers, mut notes) = (
            Readers::fetch_for(client, me, OrderKind::Stack, Some(&name), targets.ids()).await?,
            FormerNotes::load(me)?,
        );
        let last = fetch_last_revisions(client, &history, targets.ids(), &readers.own_key).await;
        if !known.is_disjoint(targets.ids()) {
            let noted = notes.env_files.get(&name).map(String::as_str);
            let chosen = last.iter().map(|it| if it.is_partial { noted } else { it.files.options.other_env_file() });
            let count = history.last_deploys(targets.ids()).len();
            args.check_env_file(&name, &chosen.collect(), count <= 1 || count == last.len())?;
        }
        let is_unread = |it: &KnownDeploy| last.iter().all(|read| read.id != short_revision_id(it.file.sha256));
        if args.secret.is_empty() && history.last_deploys(targets.ids()).iter().any(|it| it.has_marks && is_unread(it))
        {
            return Err(DeployError::MarksUnknown(name).into());
        }
        let files = args.read_files(notes.secrets.remove(&name).unwrap_or_default(), &last)?;
        let hosts = fetch_rows(client, targets.register()?, targets.ids()).await?;
        show_changes(&files, last.first(), false)?;
        if let Some(base) = last.first() {
            warn_about_other_revisions(&name, base, &hosts);
        }
        // Nodes only report this, so it comes on top of the diff against what was signed last.
        let is_shown = |archive| last.first().is_some_and(|base| base.id == short_revision_id(archive));
        let others = group_by_revision(&name, &hosts).into_iter().filter(|(archive, _)| !is_shown(*archive));
        for (archive, nodes) in others.take(OTHER_DIFFS_MAX) {
            if let Some(deploy) = history.find_deploy(|deploy| deploy.file.sha256 == archive)
                && let Ok(in_place) = fetch_revision(client, &name, &deploy, &readers.own_key).await
            {
                print_note(&format!("On {nodes}:"));
                show_changes(&files, Some(&in_place), false)?;
            }
        }
        if let Some(names) = abbreviated_list(&readers.left_out, true) {
            print_note(&format!(
                "Warning: {names} will not be able to read or review this revision. To read later ones, each runs: luciactl account share-key"
            ));
        }
        Ok(Self { args, name, files, targets, hosts, readers, last, defaults })
    }

    async fn submit(&self, session: &Session, me: &OwnerIdentity) -> Result<Draft, Failure> {
        self.targets.check_fit_for_secrets()?;
        require_docker(&self.hosts)?;
        self.encrypt_and_sign(session, me, StackAction::Deploy).await
    }

    async fn encrypt_and_sign(
        &self,
        session: &Session,
        me: &OwnerIdentity,
        action: fn(StackDeploy) -> StackAction,
    ) -> Result<Draft, Failure> {
        let seed = random::bytes().map_err(OwnerKeyError::from)?;
        let packed = check_keys(self.targets.register()?, self.targets.ids(), &self.hosts).and_then(|nodes| {
            let recipients = [nodes, self.readers.all.clone()].concat();
            // A deploy that changes nothing keeps the revision's id.
            match self.last.iter().find(|it| it.files == self.files && has_recipients(&it.archive, &recipients)) {
                Some(same) => Ok(same.archive.clone()),
                None => pack(&self.name, &self.files, &recipients, &seed),
            }
        });
        let archive = LocalFile::new("the revision".to_owned(), packed.map_err(DeployError::Encrypt)?);
        let &DeployArgs { pull, overwrite, adopt, no_rollback, timeout, .. } = self.args;
        let (sha256, size, labels) = (archive.listed.sha256, archive.listed.size, self.args.labels());
        let (roll_back, has_marks) = (!no_rollback, !self.files.options.secret_paths.is_empty());
        let action = action(StackDeploy { sha256, size, labels, pull, roll_back, overwrite, adopt, has_marks });
        me.accept_order_file(archive);
        let hosts = self.hosts.iter().filter(|host| self.targets.contains(&host.node_id));
        let body = build_order(&self.name, action, timeout, &self.readers, hosts)?;
        self.targets.submit(session, me, &body, "", &BTreeSet::new()).await
    }

    async fn check(mut self, session: &Session, me: &OwnerIdentity) -> Result<(), Failure> {
        let (mut checked_by, checker) = (None, choose_checker(me, &self.args.options, &self.hosts, &self.defaults));
        if let Some(node) = &checker {
            let others = self.hosts.iter().map(|host| &host.node_id).filter(|other| **other != node.node_id);
            others.for_each(|other| self.targets.leave_out(other));
            self.targets.sign_without_asking();
            let order = self.encrypt_and_sign(session, me, StackAction::Check).await.map_err(Failure::mark_not_run)?;
            checked_by = wait_for_check(session, &order).await?.then_some(&node.hostname);
        }
        let Self { name, files, hosts, .. } = &self;
        let paths =
            |is_secret| files.iter().filter(|(_, file)| file.is_secret == is_secret).map(|(path, _)| path).collect();
        let nodes = hosts.iter().map(|host| &host.hostname).collect();
        let preview = DeployPreview { name, nodes, readable: paths(false), secret: paths(true), checked_by };
        let names = abbreviated_list(&preview.nodes, session.out.wide).unwrap_or_default();
        let verdict = checked_by
            .map_or_else(|| "The project was NOT checked".to_owned(), |node| format!("{node} accepts the project"));
        session.out.print(&preview, || {
            format!("{verdict}. Nothing was changed. Without --dry-run, this deploys stack {name} to {names}.\n")
        })
    }
}

/// The last signed revision may have failed, or been rolled back.
fn warn_about_other_revisions(name: &StackName, base: &FetchedRevision, hosts: &[NodeStacks]) {
    let has_base = |host: &&NodeStacks| {
        let revision = host.stack(name).and_then(|stack| stack.revision.as_ref());
        revision.is_some_and(|revision| short_revision_id(revision.archive) == base.id)
    };
    if let Some(names) = abbreviated_list(hosts.iter().filter(|host| !has_base(host)).map(|host| &host.hostname), false)
    {
        print_note(&format!(
            "This compares with revision {}, which is not in place on {names}, so more may change there.",
            base.id
        ));
    }
}

/// A node tries each order only once, so it must have Docker before it gets this one.
fn require_docker(hosts: &[NodeStacks]) -> Result<(), DeployError> {
    let lacking = hosts.iter().filter(|host| host.runtime == Some(RuntimeStatus::NotInstalled));
    let names: Vec<_> = lacking.map(|host| host.hostname.as_str()).collect();
    if names.is_empty() { Ok(()) } else { Err(DeployError::NoDocker(names.join(","))) }
}

/// Shows the files of a signed deploy, encrypts them for another node, and signs their deploy to it.
pub(crate) async fn deploy_again(
    session: &Session,
    me: &OwnerIdentity,
    name: &StackName,
    deploy: &KnownDeploy,
    archive: Vec<u8>,
    node: &NodeId,
) -> Result<Draft, Failure> {
    let client = &session.client;
    let (trust, nodes) = (trust::fetch_confirmed(client, me).await?, BTreeSet::from([node.clone()]));
    let readers = Readers::fetch_for(client, me, OrderKind::Stack, Some(name), &nodes).await?;
    let FetchedRevision { id, files, is_partial, .. } = open_archive(name, deploy, archive, &readers.own_key)?;
    if is_partial {
        return Err(DeployError::Partial(name.clone()).into());
    }
    let hosts = fetch_rows(client, trust.register()?, &nodes).await?;
    require_docker(&hosts)?;
    show_changes(&files, None, true)?;
    let seed = random::bytes().map_err(OwnerKeyError::from)?;
    let packed = check_keys(trust.register()?, &nodes, &hosts)
        .and_then(|keys| pack(name, &files, &[keys, readers.all.clone()].concat(), &seed));
    let archive = LocalFile::new("the revision".to_owned(), packed.map_err(DeployError::Encrypt)?);
    let (sha256, size, has_marks) = (archive.listed.sha256, archive.listed.size, deploy.has_marks);
    let action = StackDeploy {
        sha256,
        size,
        labels: None,
        pull: false,
        roll_back: true,
        overwrite: false,
        adopt: false,
        has_marks,
    };
    me.accept_order_file(archive);
    let body = build_order(name, StackAction::Deploy(action), DEFAULT_TIMEOUT_SECONDS, &readers, hosts.iter())?;
    let warning = format!(
        "These are the files of revision {id}, the last deploy to the old node, even if that was rolled back or stopped."
    );
    let plan = JobPlan {
        body: &body,
        nodes: vec![node.clone()],
        waves: WaveOptions::default(),
        valid_for: None,
        warning: &warning,
    };
    Ok(plan
        .confirm_and_submit(session, me, &[], false)
        .await?
        .pop()
        .ok_or_else(|| DeployError::NoNodes(name.clone()))?)
}
