//! `stack deploy`: reads a directory, shows what changes, encrypts its secrets for the nodes, and signs.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use lucia_daemon::random;
use lucia_people::api::runtime::RuntimeStatus;
use lucia_people::api::stacks::NodeStacks;
use lucia_proto::base::bounded::Text;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::orders::{Body, Draft, OrderKind, StackAction, StackDeploy, StackOrder, short_revision_id};
use lucia_proto::pki::key::NodePublicKey;
use lucia_proto::pki::key::VerificationCode;
use lucia_proto::stacks::archive::{Recipient, StackArchiveError, pack};
use lucia_proto::stacks::files::{COMPOSE_FILES, StackFiles};
use lucia_proto::stacks::names::{BadStackPath, StackName, StackPath};
use serde::Serialize;

use super::manage::{parse_stack_timeout, watch_change};
use crate::client::OwnerIdentity;
use crate::files::display_path;
use crate::join_tokens::JoinTokenList;
use crate::keys::owner_key::OwnerKeyError;
use crate::orders::job_targets::{JobOptions, JobTargets};
use crate::orders::state_orders;
use crate::output::print_note;
use crate::output::text::abbreviated_list;
use crate::problem::{FAILED, Failure, NOT_FOUND, USAGE, problems};
use crate::release::LocalFile;
use crate::roster;
use crate::select::single_list;
use crate::session::Session;
use crate::stacks::directory::{is_at_or_below, read_revision, require_project};
use crate::stacks::history::StackHistory;
use crate::stacks::notes;
use crate::stacks::review::{self, BaseRevision, StackReviewError};

problems! {
    /// Why nothing was deployed.
    enum DeployError {
        InvalidName(path: PathBuf) = "", USAGE, ["the name of {} is not a stack name", display_path(path)],
            ["choose one with --name, of a-z, 0-9, _ and -"];
        UnusedSecret(path: StackPath) = "not_found", NOT_FOUND, ["--secret {path} matches no file of the stack"],
            ["give its path inside the stack's directory"];
        EnvFileForgotten(last: String, own: PathBuf) = "", USAGE,
            ["the last deploy of this stack had --env-file {last}, and this one has none."],
            ["Give that again. To go back to the directory's own file, give once: --env-file {}", display_path(own)];
        NoDocker(nodes: String) = "runtime_missing", FAILED, ["Docker is not installed on {nodes}."],
            ["Install it, and then deploy again: luciactl stack install-runtime {nodes}"];
        JoinedByToken(nodes: String) = "label_unconfirmed", USAGE,
            ["nothing was signed: --all would give this stack's secrets to {nodes}, which may have joined with a token"],
            ["Choose the nodes by name or by label, or check them on a terminal without --yes"];
    }
}

/// Deploy a Compose directory, and wait until the stack is healthy.
///
/// You read what changes before you sign. A node rolls back unless the stack becomes healthy. Files that .luciaignore
/// names are left out. The controller can read all files but the secret ones: .env, .env.*, *.env, secrets/,
/// .docker/config.json, PEM private keys, and each --secret. The exit codes are those of exec.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl stack deploy ./shop --node web-1
  luciactl stack deploy ./shop --label role=web --first 1 --env-file production.env
  luciactl stack deploy ./shop --node web-1 --secret conf/app.ini --dry-run")]
#[command(mut_group("NodeChoice", |nodes| nodes.required(true)), mut_arg("nodes", single_list))]
#[command(mut_arg("valid_for", |valid_for| valid_for.hide(true)))]
#[command(override_usage = "luciactl stack deploy [OPTIONS] <DIR> <NODES|--node NODE|--label KEY=VALUE|--all>")]
pub(crate) struct DeployArgs {
    /// The directory with compose.yaml.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    options: JobOptions,
    /// The stack's name, which is also its Compose project [default: the directory's name].
    #[arg(long)]
    name: Option<StackName>,
    /// Deploy this file as the stack's .env. Later deploys from this computer must then name one too.
    #[arg(long, value_name = "FILE")]
    env_file: Option<PathBuf>,
    /// Also encrypt this file or directory inside DIR, now and in later deploys. Can be repeated.
    #[arg(long, value_name = "PATH", value_parser = parse_secret_path)]
    secret: Vec<StackPath>,
    /// Show what would change, and sign nothing.
    #[arg(long)]
    dry_run: bool,
    /// Also pull the images that a node already has.
    #[arg(long)]
    pull: bool,
    /// Replace deployed files that were also changed on the node.
    #[arg(long)]
    overwrite: bool,
    /// Take over an existing Compose project of this name, with its directory and volumes.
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

    /// A file stays secret if it was in the last revision, or in any that this computer has deployed.
    fn read_files(
        &self,
        me: &OwnerIdentity,
        name: &StackName,
        base: Option<&BaseRevision>,
    ) -> Result<StackFiles, Failure> {
        let mut secrets = notes::secret_paths(me, name)?;
        secrets.extend(self.secret.iter().cloned());
        let earlier = base.into_iter().flat_map(|base| base.archive.listing());
        secrets.extend(earlier.filter(|(_, file)| file.is_none()).map(|(path, _)| path.clone()));
        let files = read_revision(&self.directory, self.env_file.as_deref(), &secrets)?;
        match self.secret.iter().find(|secret| !files.keys().any(|path| is_at_or_below(path, secret))) {
            Some(unused) => Err(DeployError::UnusedSecret(unused.clone()).into()),
            None => Ok(files),
        }
    }

    /// Returns the path of `--env-file` inside the directory, where a later deploy would find it as an ordinary file.
    fn env_file_in_stack(&self) -> Option<StackPath> {
        let (file, directory) = (self.env_file.as_ref()?.canonicalize().ok()?, self.directory.canonicalize().ok()?);
        file.strip_prefix(directory).ok()?.to_str()?.parse().ok()
    }

    fn labels(&self) -> Option<Text<1, 256>> {
        self.options.nodes.label.iter().map(ToString::to_string).collect::<Vec<_>>().join(",").parse().ok()
    }
}

/// What `--dry-run --json` prints.
#[derive(Serialize)]
struct DeployPreview<'a> {
    name: &'a StackName,
    nodes: Vec<&'a Hostname>,
    readable: Vec<&'a StackPath>,
    secret: Vec<&'a StackPath>,
}

pub(super) async fn deploy_stack(session: &Session, args: &DeployArgs) -> Result<(), Failure> {
    match submit_deploy(session, args).await.map_err(Failure::mark_not_run)? {
        Some((name, first_wave)) => watch_change(session, &name, &first_wave, &args.options).await,
        None => Ok(()),
    }
}

async fn submit_deploy(session: &Session, args: &DeployArgs) -> Result<Option<(StackName, Draft)>, Failure> {
    require_project(&args.directory)?;
    let (client, me, name) = (&session.client, session.require_owner("deploying a stack")?, args.stack_name()?);
    if let (None, Some(last)) = (&args.env_file, notes::last_env_file(me, &name)?) {
        return Err(DeployError::EnvFileForgotten(last, args.directory.join(".env")).into());
    }
    let targets = JobTargets::choose(session, me, &args.options, OrderKind::Stack).await?;
    let history = StackHistory::new(&name, state_orders::fetch_and_resend(client, me).await?);
    let base = review::fetch_base(client, &history, targets.ids()).await;
    let files = args.read_files(me, &name, base.as_ref())?;
    // No person reads the list of files, and this computer remembers only the secrets of its own deploys.
    let own = state_orders::load_own(me, &roster::fetch_verified(client, me).await?);
    let is_own = |code: &VerificationCode| {
        own.iter().any(|order| order.head.owner == *me.id() && order.id.verification_code() == *code)
    };
    let must_know = |code: &VerificationCode| args.options.yes && !args.dry_run && !is_own(code);
    if base.is_none() && history.last_deploy(targets.ids()).is_some_and(|(code, _)| must_know(&code)) {
        return Err(StackReviewError::UnknownSecrets.into());
    }
    review::require_no_exposed_secret(client, &history, targets.ids(), &files, must_know).await?;
    let mut hosts = client.fetch_stacks().await?;
    hosts.retain(|host| targets.contains(&host.node_id));
    let listing = files.iter().map(|(path, file)| (path, Some(file).filter(|file| !file.is_secret))).collect();
    review::show_files(&listing, base.as_ref(), false)?;
    if let Some(file) = &args.env_file {
        print_note(&format!(".env is taken from {}.", display_path(file)));
    }
    warn_about_project_name(&name, &files);
    if let Some(base) = &base {
        warn_about_other_revisions(&name, base, &hosts);
    }
    if args.dry_run {
        return print_preview(session, &name, &files, &hosts).map(|()| None);
    }
    if args.options.nodes.all && files.values().any(|file| file.is_secret) {
        match names_joined_by_token(&JoinTokenList::fetch(client).await?, targets.ids(), &hosts) {
            Some(names) if args.options.yes => return Err(DeployError::JoinedByToken(names).into()),
            Some(names) => {
                print_note(&format!("Warning: servers that may have joined with a token get the secrets: {names}."))
            }
            None => {}
        }
    }
    require_docker(&hosts)?;

    let seed = random::bytes().map_err(OwnerKeyError::from)?;
    let packed = check_keys(targets.ids(), &hosts).and_then(|recipients| pack(&name, &files, &recipients, &seed));
    let archive = LocalFile::new("the revision".to_owned(), packed.map_err(StackReviewError::Archive)?);
    let &DeployArgs { pull, overwrite, adopt, no_rollback, timeout: timeout_seconds, .. } = args;
    let (sha256, size, labels) = (archive.listed.sha256, archive.listed.size, args.labels());
    let action =
        StackAction::Deploy(StackDeploy { sha256, size, labels, pull, roll_back: !no_rollback, overwrite, adopt });
    me.accept_revision(archive);
    let secret_files = files.iter().filter(|(_, file)| file.is_secret).map(|(path, _)| path);
    // The controller may get the archive even if a later step fails.
    notes::add_secret_paths(
        me,
        &name,
        args.secret.iter().chain(secret_files).cloned().chain(args.env_file_in_stack()),
    )?;
    let body = Body::Stack(StackOrder { name: name.clone(), action, timeout_seconds, log_key: notes::log_key(me)? });
    let is_own_env = args.env_file_in_stack().is_some_and(|path| path.as_str() == ".env");
    if let Some(file) = args.env_file.as_deref().filter(|_| !is_own_env) {
        notes::set_env_file(me, &name, Some(display_path(file)))?;
    }
    let first_wave = targets.submit(session, me, &body, "", &BTreeSet::new()).await?;
    if is_own_env {
        // If this fails, the next deploy only asks again.
        let _ = notes::set_env_file(me, &name, None);
    }
    Ok(Some((name, first_wave)))
}

/// A project under another name would start with empty volumes.
fn warn_about_project_name(name: &StackName, files: &StackFiles) {
    let texts = COMPOSE_FILES.iter().filter_map(|path| str::from_utf8(&files.get(*path)?.bytes).ok());
    let parse = |line: &str| line.strip_prefix("name:")?.trim_matches([' ', '"', '\'']).parse::<StackName>().ok();
    if let Some(declared) = texts.flat_map(str::lines).find_map(parse).filter(|declared| declared != name) {
        print_note(&format!(
            "Warning: the project will be {name}, although its file says {declared}. To use that, add: --name {declared}"
        ));
    }
}

/// The last signed revision may have failed, or been rolled back.
fn warn_about_other_revisions(name: &StackName, base: &BaseRevision, hosts: &[NodeStacks]) {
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

fn print_preview(session: &Session, name: &StackName, files: &StackFiles, hosts: &[NodeStacks]) -> Result<(), Failure> {
    let paths =
        |is_secret| files.iter().filter(|(_, file)| file.is_secret == is_secret).map(|(path, _)| path).collect();
    let nodes = hosts.iter().map(|host| &host.hostname).collect();
    let preview = DeployPreview { name, nodes, readable: paths(false), secret: paths(true) };
    let names = abbreviated_list(&preview.nodes, session.out.wide).unwrap_or_default();
    session
        .out
        .print(&preview, || format!("Nothing was signed. Without --dry-run, this deploys stack {name} to {names}.\n"))
}

/// Anyone who has a join token can add a node, and `--all` has no confirmation as a label has.
fn names_joined_by_token(tokens: &JoinTokenList, nodes: &BTreeSet<NodeId>, hosts: &[NodeStacks]) -> Option<String> {
    let name = |node: &NodeId| hosts.iter().find(|host| host.node_id == *node).map(|host| host.hostname.to_string());
    let joined = nodes.iter().filter(|node| tokens.may_have_admitted(node));
    abbreviated_list(joined.map(|node| name(node).unwrap_or_else(|| node.to_string())), false)
}

/// A node tries each order only once, so it must have Docker before it gets this one.
fn require_docker(hosts: &[NodeStacks]) -> Result<(), DeployError> {
    let lacking = hosts.iter().filter(|host| host.runtime == Some(RuntimeStatus::NotInstalled));
    let names: Vec<_> = lacking.map(|host| host.hostname.as_str()).collect();
    if names.is_empty() { Ok(()) } else { Err(DeployError::NoDocker(names.join(","))) }
}

/// Returns each node's public key, once it is checked against the id that the order names.
fn check_keys(nodes: &BTreeSet<NodeId>, hosts: &[NodeStacks]) -> Result<Vec<Recipient>, StackArchiveError> {
    let check = |node: &NodeId| {
        let host = hosts.iter().find(|host| host.node_id == *node);
        let key = host.and_then(|host| NodePublicKey::from_pem(&host.public_key_pem).ok());
        Recipient::new(node, key.ok_or_else(|| StackArchiveError::WrongKey(node.clone()))?)
    };
    nodes.iter().map(check).collect()
}
