//! `cp`: files to nodes, and from them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use lucia_daemon::copy_stream::{CopyPacker, CopyReader};
use lucia_daemon::random;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::order_state::JobVerdict;
use lucia_people::api::owner_api::DraftView;
use lucia_people::api::stacks::NodeStacks;
use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::limits::ORDER_NODES_MAX;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::{escape, format_bytes};
use lucia_proto::orders::copies::{CopyEntry, CopyManifest};
use lucia_proto::orders::{
    BadNodePath, Body, CopyFrom, CopyTo, Draft, FileMode, FileOwner, NodePath, OrderKind, ServiceName,
};
use lucia_proto::pki::envelope::EnvelopeError;
use lucia_proto::pki::key::VerificationCode;
use serde::Serialize;

use super::jobs::{parse_service, watch_job};
use crate::client::OwnerIdentity;
use crate::copies::error::CopyError;
use crate::copies::fetch::{FetchOutcome, fetch_all};
use crate::copies::{local, review};
use crate::encryption::Readers;
use crate::files::{display_path, parent_dir};
use crate::keys::owner_key::OwnerKeyError;
use crate::orders::follow::NOT_DONE;
use crate::orders::job_targets::{JobOptions, JobTargets};
use crate::orders::node_keys::check_keys;
use crate::orders::sign::{self, SignError};
use crate::output::text::abbreviated_list;
use crate::output::{print_note, write_stderr};
use crate::problem::{FAILED, Failure, JOB_PENDING, USAGE, problems};
use crate::release::LocalFile;
use crate::select::prefix::IdPrefix;
use crate::select::registered::fetch_rows;
use crate::session::{Invocation, Session};
use crate::trust;

problems! {
    /// Why nothing was copied, or not everything.
    enum CopyCommandError {
        Arguments = "", USAGE, ["cp needs one source and one destination, of which one is on nodes"],
            ["Write that one as NODES:/PATH. With --node, --label or --all, write /PATH for the destination and :/PATH for the source."];
        Path(text: String, why: BadNodePath) = "", USAGE, ["invalid path \"{}\": expected {why}", escape(text)];
        OnlyToNodes = "", USAGE, ["--mode, --owner, --reload, --diff and waves are only for a copy to nodes"];
        TooMany = "", USAGE, ["files can be fetched from at most {ORDER_NODES_MAX} nodes at a time"], ["choose fewer nodes"];
        Keys(why: EnvelopeError) = "", FAILED, ["{why}"];
        NotAFetch(code: VerificationCode) = "", USAGE, ["order {code} is no copy from nodes that an owner has signed"], ["see luciactl orders"];
        Failed(nodes: String) = "job_failed", FAILED, ["the copy has failed for {nodes}"];
        NotDone(nodes: String) = "job_not_done", NOT_DONE, ["the order was not completed on {nodes}"];
        Pending(code: VerificationCode, nodes: String) = JOB_PENDING, NOT_DONE, ["the order is still open on {nodes}."],
            ["To fetch those files later: luciactl cp --order {code} DESTINATION"];
    }
}

/// Copy a file or a directory to nodes, or from them.
///
/// The contents are encrypted from end to end. On a node, each file is replaced atomically, and its former version is
/// saved in /var/lib/lucia/former-files. From several nodes, each copy goes into a directory with the node's name.
/// The exit codes are those of exec.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl cp motd web-1,web-2:/etc/
  luciactl cp app.conf --label role=web /etc/app/app.conf --mode 640 --owner root:app --reload app --diff
  luciactl cp web-3:/var/log/app.log .
  luciactl cp --all :/etc/hosts collected")]
#[command(
    override_usage = "luciactl cp [OPTIONS] SOURCE [NODES:]PATH\n       luciactl cp [OPTIONS] [NODES]:PATH DESTINATION\n       luciactl cp --order CODE DESTINATION",
    mut_arg("all", |all| all.conflicts_with("node")),
    mut_arg("nodes", |nodes| nodes.value_name("SOURCE DESTINATION").help(
        "One on this computer, and one as NODES:/PATH. A path on nodes that ends with / gets the source's name"
    ))
)]
pub(crate) struct CopyArgs {
    #[command(flatten)]
    options: JobOptions,
    /// The mode of each file, such as 640 [default: as it is, or that of the source for a new file].
    #[arg(long, value_name = "OCTAL")]
    mode: Option<FileMode>,
    /// The owner of each file and new directory [default: as it is, or root for a new one].
    #[arg(long, value_name = "USER[:GROUP]")]
    owner: Option<FileOwner>,
    /// Reload this service where anything has changed, or restart it if it cannot reload.
    #[arg(long, value_name = "SERVICE", value_parser = parse_service)]
    reload: Option<ServiceName>,
    /// First show how the contents and modes differ on each node. That signs a copy from the nodes, without a question.
    #[arg(long)]
    diff: bool,
    /// Fetch the files of a copy from nodes that was signed earlier, into a directory for each node.
    #[arg(long, value_name = "CODE", conflicts_with_all = ["node", "label", "all", "no_wait"])]
    order: Option<IdPrefix>,
}

#[derive(Debug, PartialEq, Eq)]
enum CopyRequest {
    To(PathBuf, NodePath),
    From(NodePath, PathBuf),
    Signed(IdPrefix, PathBuf),
}

/// Splits `NODES:PATH`. As in scp, a slash before the colon makes it a path on this computer.
fn split_remote(word: &str) -> Option<(&str, &str)> {
    word.split_once(':').filter(|(nodes, _)| !nodes.contains('/'))
}

fn parse_path(text: &str) -> Result<NodePath, CopyCommandError> {
    text.parse().map_err(|why| CopyCommandError::Path(text.to_owned(), why))
}

impl CopyArgs {
    /// Takes the paths from the positional arguments, and leaves the nodes there.
    fn take_request(&mut self) -> Result<CopyRequest, CopyCommandError> {
        let choice = &mut self.options.nodes;
        let (words, has_options) = (std::mem::take(&mut choice.nodes), !choice.is_empty());
        let (nodes, request) = match (words.as_slice(), &self.order) {
            ([target], Some(code)) => ("", CopyRequest::Signed(code.clone(), target.into())),
            ([source, target], None) => match (split_remote(source), split_remote(target)) {
                (Some((nodes, path)), None) => {
                    (nodes, CopyRequest::From(parse_path(path.strip_suffix('/').unwrap_or(path))?, target.into()))
                }
                (None, remote) if remote.is_some() || has_options => {
                    let (nodes, path) = remote.unwrap_or(("", target));
                    let name =
                        Path::new(source).file_name().and_then(|name| name.to_str()).filter(|_| path.ends_with('/'));
                    (nodes, CopyRequest::To(source.into(), parse_path(&format!("{path}{}", name.unwrap_or_default()))?))
                }
                _ => return Err(CopyCommandError::Arguments),
            },
            _ => return Err(CopyCommandError::Arguments),
        };
        if self.order.is_none() && nodes.is_empty() != has_options {
            return Err(CopyCommandError::Arguments);
        }
        choice.nodes.extend(Some(nodes.to_owned()).filter(|nodes| !nodes.is_empty()));
        let is_for_writing = self.mode.is_some()
            || self.owner.is_some()
            || self.reload.is_some()
            || self.diff
            || self.options.waves.is_requested();
        if is_for_writing && !matches!(request, CopyRequest::To(..)) {
            Err(CopyCommandError::OnlyToNodes)
        } else {
            Ok(request)
        }
    }

    /// Whether the command could have chosen several nodes, so that a script finds the files in one place however many it did.
    fn chooses_several(&self) -> bool {
        let choice = &self.options.nodes;
        choice.all || !choice.label.is_empty() || choice.node_names().iter().any(|name| name.contains('*'))
    }
}

pub(super) async fn copy_files(invocation: &Invocation, mut args: CopyArgs) -> Result<(), Failure> {
    let request = args.take_request()?;
    let session = &Session::open(invocation).await?;
    let me = session.require_owner("copying files")?;
    match request {
        CopyRequest::To(source, path) => {
            let draft = Box::pin(send(session, me, &args, &source, path)).await.map_err(Failure::mark_not_run)?;
            watch_job(session, &draft, args.options.no_wait).await
        }
        CopyRequest::From(path, target) => {
            let order = async {
                let targets = JobTargets::choose(session, me, &args.options, OrderKind::CopyFrom).await?;
                let destination = FetchTarget::new(target, targets.count() > 1 || args.chooses_several())?;
                Ok::<_, Failure>((order_fetch(session, me, &targets, path, false).await?, destination))
            };
            let (draft, destination) = Box::pin(order).await.map_err(Failure::mark_not_run)?;
            if args.options.no_wait {
                watch_job(session, &draft, true).await
            } else {
                save_all(session, me, &draft, &destination).await
            }
        }
        CopyRequest::Signed(code, target) => {
            let code = sign::resolve_order_code(&session.client, &code, false).await?;
            let view: DraftView = session.client.call(PeopleCall::Draft, &code).await?;
            sign::parse_and_check_draft(&view.draft, &code, &me.fleet_digest())?;
            // Its path names a file on this computer.
            if !sign::is_signed_with_an_owner_key(&view, &trust::fetch(&session.client, me).await?.roster) {
                return Err(CopyCommandError::NotAFetch(code).into());
            }
            save_all(session, me, &view.draft, &FetchTarget::new(target, true)?).await
        }
    }
}

async fn send(
    session: &Session,
    me: &OwnerIdentity,
    args: &CopyArgs,
    source: &Path,
    path: NodePath,
) -> Result<Draft, Failure> {
    let (client, manifest) = (&session.client, local::list(source)?);
    let targets = JobTargets::choose(session, me, &args.options, OrderKind::CopyTo).await?;
    targets.check_fit_for_secrets()?;
    let hosts: Vec<NodeStacks> = fetch_rows(client, targets.register()?, targets.ids()).await?;
    let mut recipients = check_keys(targets.register()?, targets.ids(), &hosts).map_err(CopyCommandError::Keys)?;
    recipients.extend(Readers::fetch_for(client, me, OrderKind::CopyTo, None, targets.ids()).await?.all);

    let (top, failed) = (source.to_owned(), |error| CopyError::local(source, error));
    let open = Box::new(move |entry: &CopyEntry| Ok(local::open_entry(&top, entry)?));
    let mut packer =
        CopyPacker::new(&CopyTo::purpose(&path), &recipients, manifest.clone(), None, open).map_err(failed)?;
    let (stream, files, bytes) =
        (packer.hash().map_err(failed)?, manifest.files_in_directory(), manifest.content_bytes());
    if args.diff {
        // After the hash, since the upload then fails if what is shown is not what was hashed.
        let new = review::read_source(path.as_str(), &manifest, source)?;
        Box::pin(show_differences(session, me, args, &path, &new)).await?;
    }
    me.accept_order_file(LocalFile::of_copy(stream, Some(packer)));
    let (mode, owner, reload) = (args.mode.clone(), args.owner.clone(), args.reload.clone());
    let body = Body::CopyTo(CopyTo { path, files, bytes, stream, mode, owner, reload });
    targets.submit(session, me, &body, "", &Default::default()).await
}

async fn show_differences(
    session: &Session,
    me: &OwnerIdentity,
    args: &CopyArgs,
    path: &NodePath,
    new: &review::ShownFiles,
) -> Result<(), Failure> {
    let mut targets = JobTargets::choose(session, me, &args.options, OrderKind::CopyFrom).await?;
    targets.sign_without_asking();
    targets.run_at_once();
    let (draft, scratch) = (order_fetch(session, me, &targets, path.clone(), true).await?, me.note_path("copy"));
    let read = draft.parse().map_err(SignError::Draft)?;
    let Body::CopyFrom(order) = read.body() else { return Ok(()) };
    let mut nodes_by_changes = BTreeMap::<_, Vec<Hostname>>::new();
    let mut compare = |node: &Hostname, manifest: &CopyManifest, stream: &mut CopyReader| {
        let old = review::read_stream(path.as_str(), manifest, stream)?;
        nodes_by_changes.entry(review::describe_changes(&old, new, args.mode.as_ref())).or_default().push(node.clone());
        Ok(None)
    };
    let outcomes = fetch_all(&session.client, me, (&read, order), directory_of(&scratch), &mut compare).await?;
    let mut lines = vec![String::new()];
    for (changes, mut nodes) in nodes_by_changes {
        nodes.sort();
        lines.push(format!("On {}:", abbreviated_list(nodes, true).unwrap_or_default()));
        lines.extend(changes);
    }
    let unknown = outcomes.iter().filter(|outcome| outcome.verdict != JobVerdict::Succeeded);
    lines.extend(unknown.map(|outcome| format!("NOT COMPARED: {}", describe_outcome(outcome))));
    lines.push(String::new());
    Ok(write_stderr(&lines)?)
}

async fn order_fetch(
    session: &Session,
    me: &OwnerIdentity,
    targets: &JobTargets<'_>,
    path: NodePath,
    preview: bool,
) -> Result<Draft, Failure> {
    if targets.count() > ORDER_NODES_MAX {
        return Err(CopyCommandError::TooMany.into());
    }
    let readers =
        Readers::fetch_for(&session.client, me, OrderKind::CopyFrom, None, targets.ids()).await?.public_keys();
    let id = Nonce::from_bytes(&*random::bytes().map_err(OwnerKeyError::from)?);
    targets.submit(session, me, &Body::CopyFrom(CopyFrom { path, preview, readers, id }), "", &Default::default()).await
}

fn directory_of(file: &Path) -> &Path {
    parent_dir(file).unwrap_or_else(|| Path::new("."))
}

/// Where fetched files go.
enum FetchTarget {
    /// Under this name.
    Exactly(PathBuf),
    /// Into this directory, under the name in the order.
    Into(PathBuf),
    /// Likewise, into a directory for each node.
    ByNode(PathBuf),
}

impl FetchTarget {
    fn new(target: PathBuf, has_several_nodes: bool) -> Result<Self, CopyError> {
        let is_directory =
            has_several_nodes || target.is_dir() || target.as_os_str().as_encoded_bytes().ends_with(b"/");
        let found = if is_directory { fs::create_dir_all(&target) } else { directory_of(&target).read_dir().map(drop) };
        found.map_err(|error| CopyError::local(&target, error))?;
        Ok(match (has_several_nodes, is_directory) {
            (true, _) => Self::ByNode(target),
            (false, true) => Self::Into(target),
            (false, false) => Self::Exactly(target),
        })
    }

    fn directory(&self) -> &Path {
        match self {
            Self::Exactly(file) => directory_of(file),
            Self::Into(directory) | Self::ByNode(directory) => directory,
        }
    }

    fn path_for(&self, node: &Hostname, source: &NodePath) -> PathBuf {
        match self {
            Self::Exactly(file) => file.clone(),
            Self::Into(directory) => directory.join(source.file_name()),
            Self::ByNode(directory) => directory.join(node.as_str()).join(source.file_name()),
        }
    }
}

/// What `--json` prints for a copy from nodes.
#[derive(Serialize)]
struct FetchReport<'a> {
    code: &'a VerificationCode,
    nodes: &'a [FetchOutcome],
}

async fn save_all(
    session: &Session,
    me: &OwnerIdentity,
    draft: &Draft,
    destination: &FetchTarget,
) -> Result<(), Failure> {
    let read = draft.parse().map_err(SignError::Draft)?;
    let code = read.verification_code();
    let order = match read.body() {
        Body::CopyFrom(order) if !order.preview => order,
        _ => return Err(CopyCommandError::NotAFetch(code).into()),
    };
    print_note(&format!("After Ctrl-C, fetch the files with: luciactl cp --order {code} DESTINATION\n"));
    let mut save = |node: &Hostname, manifest: &CopyManifest, stream: &mut CopyReader| {
        let target = destination.path_for(node, &order.path);
        fs::create_dir_all(directory_of(&target)).map_err(|error| CopyError::local(&target, error))?;
        local::save(&target, manifest, stream).map(|()| Some(target))
    };
    let nodes = Box::pin(fetch_all(&session.client, me, (&read, order), destination.directory(), &mut save)).await?;
    session.out.print(&FetchReport { code: &code, nodes: &nodes }, || {
        nodes.iter().map(|node| describe_outcome(node) + "\n").collect()
    })?;
    let with = |verdict| {
        abbreviated_list(nodes.iter().filter(|node| node.verdict == verdict).map(|node| &node.hostname), false)
    };
    match (with(JobVerdict::Pending), with(JobVerdict::NotDone), with(JobVerdict::Failed)) {
        (Some(nodes), ..) => Err(CopyCommandError::Pending(code, nodes).into()),
        (None, Some(nodes), _) => Err(CopyCommandError::NotDone(nodes).into()),
        (None, None, Some(nodes)) => Err(CopyCommandError::Failed(nodes).into()),
        (None, None, None) => Ok(()),
    }
}

fn describe_outcome(FetchOutcome { hostname, status, path, bytes, skipped, reason, .. }: &FetchOutcome) -> String {
    let saved = path
        .as_ref()
        .zip(*bytes)
        .map(|(path, bytes)| format!("saved {} as {}", format_bytes(bytes), display_path(Path::new(path))));
    let skipped = (*skipped > 0).then(|| format!("links and special files left out: {skipped}"));
    let details = saved.into_iter().chain(skipped).chain(reason.clone().filter(|reason| !reason.is_empty()));
    format!("{hostname}: {status}{}", details.map(|detail| format!("; {detail}")).collect::<String>())
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches as _};

    use super::*;

    fn parse(line: &str) -> Option<(CopyRequest, Vec<String>)> {
        let matches = CopyArgs::augment_args(Command::new("cp").no_binary_name(true))
            .try_get_matches_from(line.split(' '))
            .ok()?;
        let mut args = CopyArgs::from_arg_matches(&matches).ok()?;
        Some((args.take_request().ok()?, args.options.nodes.nodes))
    }

    #[test]
    fn colon_marks_the_side_that_is_on_nodes() {
        let to = |source: &str, path: &str| CopyRequest::To(source.into(), path.parse().unwrap());
        let from = |path: &str, target: &str| CopyRequest::From(path.parse().unwrap(), target.into());
        for (line, request, nodes) in [
            ("conf/motd a,b:/etc/", to("conf/motd", "/etc/motd"), &["a,b"][..]),
            ("./x:y --label role=web /etc/z --mode 640", to("./x:y", "/etc/z"), &[]),
            ("a:/etc/app/ .", from("/etc/app", "."), &["a"]),
            ("--all :/etc/hosts /tmp/all", from("/etc/hosts", "/tmp/all"), &[]),
        ] {
            let (parsed, named) = parse(line).unwrap();
            assert_eq!((parsed, named), (request, Vec::from_iter(nodes.iter().map(ToString::to_string))), "{line}");
        }
        for line in [
            "a /b",
            "a:/x b:/y",
            "a",
            "a b c:/d",
            "a :/b",
            "a b:c",
            "a b:/c --all",
            "a:/b . --mode 600",
            ". a:/etc/",
            "a:/ .",
        ] {
            assert_eq!(parse(line), None, "{line}");
        }
    }
}
