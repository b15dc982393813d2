//! `nodes reapply`: signs the SSH keys and stacks of a replaced node again, for the node that has its place.
//!
//! They come only from orders that a current owner has signed. The controller forgets those with the old node, so the
//! approval saves them on this computer first.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal as _};
use std::path::PathBuf;
use std::time::Duration;

use crate::trust::verified::Trust;
use clap::Args;
use lucia_daemon::clock::now;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::order_state::DraftState;
use lucia_people::api::owner_api::{StateOrder, StateOrdersView};
use lucia_people::api::stacks::NodeStacks;
use lucia_proto::base::bytes::Base64;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::pluralize;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::orders::{Body, GrantKey, OrderKind, SshKeyOrder};
use lucia_proto::register::Register;
use lucia_proto::stacks::names::StackName;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::jobs::{watch_job, watch_orders};
use super::stacks::deploy::deploy_again;
use crate::client::{Client, OwnerIdentity};
use crate::files::{self, DirectoryLock};
use crate::orders::order::draft_state_orders;
use crate::orders::state_orders::{self, KnownOrder};
use crate::orders::{sign, worker_time};
use crate::output::{TerminalError, print_note};
use crate::problem::{FAILED, Failure, JOB_PENDING, NOT_CONFIRMED, NOT_FOUND, problems};
use crate::select::OneNode;
use crate::select::registered::{fetch_row, find_member};
use crate::session::Session;
use crate::stacks::history::{KnownDeploy, StackHistory};
use crate::stacks::revisions::download_archive;
use crate::trust;

/// Room for the archives of a node's stacks.
const NOTE_MAX: usize = 256 * 1024 * 1024;
/// How long an approval waits for the new node's first heartbeat.
const JOIN_WAIT: Duration = Duration::from_secs(60);

problems! {
    /// Why not everything was signed again.
    enum ReapplyError {
        NoPredecessor(name: Hostname) = "not_found", NOT_FOUND, ["{name} has not replaced another node"],
            ["if you have just approved it, wait until luciactl nodes shows it as online"];
        Incomplete(count: usize, name: Hostname) = "not_signed", FAILED, ["{count} of the orders did not succeed"],
            ["see the messages above, and then run luciactl nodes reapply {name} again"];
    }
}

/// Sign the SSH keys and stacks of a replaced node again, for the node that has its place.
///
/// You read and confirm each order, so this needs a terminal. Run it on the computer that approved the replacement, which
/// has saved the old node's orders. A stack gets its last deployed files, and none of its data.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl nodes reapply web-1")]
#[command(mut_arg("nodes", |node| node.help("The new node's hostname, id or verification code")))]
pub(crate) struct ReapplyArgs {
    #[command(flatten)]
    node: OneNode,
}

/// A replaced node's orders. They are verified again when they are used.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SavedOrders {
    orders: Vec<StateOrder>,
    /// Still encrypted.
    archives: BTreeMap<Digest, Base64<NOTE_MAX>>,
}

fn note_path(me: &OwnerIdentity, old: &NodeId) -> PathBuf {
    me.fleet_note_path(&format!("replaced-{old}"))
}

/// Returns the node that this one has replaced, then the one before it, and so on.
fn predecessors<'a>(register: &'a Register, node: &NodeId) -> impl Iterator<Item = NodeId> + use<'a> {
    let replaced_by = move |new: &NodeId| Some(register.nodes.iter().find(|old| old.successor() == Some(new))?.id());
    std::iter::successors(replaced_by(node), replaced_by).take(register.nodes.len())
}

/// What the old node had, and the new one has no order about.
struct Inheritance {
    grants: Vec<GrantKey>,
    stacks: Vec<(StackName, KnownDeploy)>,
}

impl Inheritance {
    fn new(orders: &[KnownOrder], old: &NodeId, new: &NodeId) -> Self {
        let names = |order: &KnownOrder, node| order.head.nodes.contains(node);
        let is_draft = |order: &KnownOrder| {
            orders.iter().any(|copy| copy.id == order.id && copy.state == Some(DraftState::Drafted))
        };
        let (mut grants, mut stacks) = (BTreeMap::new(), BTreeMap::new());
        for order in orders.iter().filter(|order| order.is_verified && names(order, old) && !is_draft(order)) {
            match (&order.body, &order.change) {
                (Body::SshKey(SshKeyOrder::Grant(grant)), Some(change)) if !change.is_expired(now()) => {
                    // A removed owner's revocation counts too, because leaving a key out is the safe mistake.
                    let mut later =
                        orders.iter().filter(|it| it.change.as_ref().is_some_and(|it| it.overrides(change)));
                    if !later.any(|it| it.body.covers_whole_fleet() || names(it, old) || names(it, new)) {
                        grants.insert(order.id, grant.clone());
                    }
                }
                (Body::Stack(stack), _) if !stacks.contains_key(&stack.name) => {
                    let history = StackHistory::new(&stack.name, orders.to_vec());
                    let last = history.last_deploy_to(old).filter(|_| history.nodes().contains(old));
                    stacks.insert(stack.name.clone(), last.filter(|_| history.last_deploy_to(new).is_none()));
                }
                _ => {}
            }
        }
        let stacks = stacks.into_iter().filter_map(|(name, deploy)| Some((name, deploy?)));
        Self { grants: grants.into_values().collect(), stacks: stacks.collect() }
    }

    const fn is_empty(&self) -> bool {
        self.grants.is_empty() && self.stacks.is_empty()
    }
}

/// Saves the orders of a node that is about to be replaced. Returns whether it has any to sign again. A failure must not
/// stop the approval.
pub(super) async fn save_orders(client: &Client, me: &OwnerIdentity, old: &NodeId, new: &NodeId) -> bool {
    let save = async {
        let trust = trust::fetch(client, me).await?;
        let StateOrdersView { mut orders } = client.call(PeopleCall::StateOrders, &"").await?;
        let is_relevant = |it: &KnownOrder| it.head.nodes.contains(old) || it.body.covers_whole_fleet();
        orders.retain(|order| KnownOrder::from_listed(order.clone(), &trust).as_ref().is_some_and(is_relevant));
        let mut known = state_orders::load_own(me, &trust);
        known.extend(orders.iter().filter_map(|order| KnownOrder::from_listed(order.clone(), &trust)));
        let inheritance = Inheritance::new(&known, old, new);
        if inheritance.is_empty() {
            return Ok(predecessors(trust.register()?, old).any(|earlier| note_path(me, &earlier).exists()));
        }
        let mut archives = BTreeMap::new();
        for (name, deploy) in &inheritance.stacks {
            match download_archive(client, deploy).await {
                Ok(bytes) => _ = archives.insert(deploy.file.sha256, Base64::truncated(&bytes)),
                Err(error) => print_note(&format!("Warning: cannot save the files of stack {name}: {error}")),
            }
        }
        let file = note_path(me, old);
        DirectoryLock::acquire_for(&file)?.write_note(&file, &SavedOrders { orders, archives })?;
        Ok::<_, Failure>(true)
    };
    save.await.unwrap_or_else(|failure| {
        print_note(&format!("Warning: cannot save the old node's SSH keys and stacks: {}", failure.message()));
        false
    })
}

/// Offers the saved orders once the new node is online, or says how to sign them later.
pub(super) async fn offer(session: &Session, me: &OwnerIdentity, new: &NodeId, name: &Hostname, may_ask: bool) {
    let client = &session.client;
    print_note(&format!(
        "\n{name} does not have the old node's SSH keys and stacks yet. Once it is online, you can sign them again with: \
         luciactl nodes reapply {name}"
    ));
    if !may_ask || session.out.json || !io::stdin().is_terminal() {
        return;
    }
    print_note("Waiting for it, to do that now. Press Ctrl-C to stop.");
    let deadline = Instant::now() + JOIN_WAIT;
    let is_managed = |register: &Register| register.node(new).is_some_and(|node| node.is_managed());
    let register = trust::wait_for_register(client, JOIN_WAIT, is_managed).await;
    while let Some(register) = register.as_ref().filter(|_| Instant::now() < deadline) {
        let host = fetch_row::<NodeStacks>(client, register, new).await.ok().flatten();
        if host.is_some_and(|host| host.state == Liveness::Online) {
            if let Err(failure) = sign_again(session, me, new.as_str()).await {
                print_note(&failure.message());
            }
            return;
        }
        sleep(Duration::from_secs(1)).await;
    }
    print_note(&format!("{name} is not online yet. Run that command when it is."));
}

pub(super) async fn reapply_orders(session: &Session, args: ReapplyArgs) -> Result<(), Failure> {
    sign_again(session, session.require_owner("signing orders again")?, args.node.name()).await
}

async fn sign_again(session: &Session, me: &OwnerIdentity, typed: &str) -> Result<(), Failure> {
    let client = &session.client;
    let trust = trust::require_signing_permission(client, me, &[]).await?;
    let node = find_member(trust.recent_register()?, typed)?;
    let (new, name) = (node.id(), &node.hostname);
    let mut earlier = predecessors(trust.register()?, &new);
    let last = earlier.next().ok_or_else(|| ReapplyError::NoPredecessor(name.clone()))?;
    // A reinstallation may have been repeated before anything was signed again.
    for old in [last].into_iter().chain(earlier.filter(|old| note_path(me, old).exists())) {
        sign_inheritance(session, me, &trust, old, new.clone(), name).await?;
    }
    Ok(())
}

async fn sign_inheritance(
    session: &Session,
    me: &OwnerIdentity,
    trust: &Trust,
    old: NodeId,
    new: NodeId,
    name: &Hostname,
) -> Result<(), Failure> {
    let client = &session.client;
    let saved: SavedOrders = files::read_note(&note_path(me, &old), NOTE_MAX)?.unwrap_or_default();
    let mut known = state_orders::fetch_and_resend(client, me).await?;
    known.extend(saved.orders.into_iter().filter_map(|order| KnownOrder::from_listed(order, trust)));
    let Inheritance { grants, stacks } = Inheritance::new(&known, &old, &new);
    let advice = if grants.is_empty() && stacks.is_empty() { "" } else { " Press Enter at a question to skip one." };
    print_note(&format!(
        "{name} lacks {} and {} of a node that it has replaced.{advice}",
        pluralize(grants.len() as u64, "SSH key"),
        pluralize(stacks.len() as u64, "stack")
    ));
    let (mut failed, mut skipped) = (0, 0);
    let mut note_outcome = |outcome: Result<(), Failure>| match outcome {
        Err(failure) if matches!(failure.downcast_ref(), Some(TerminalError::NobodyToAsk)) => Err(failure),
        // It is signed, and runs once the node is online.
        Err(failure) if failure.code() == JOB_PENDING => {
            print_note(&failure.message());
            Ok(())
        }
        Err(failure) if failure.code() != NOT_CONFIRMED => {
            failed += 1;
            print_note(&failure.message());
            Ok(())
        }
        outcome => {
            skipped += usize::from(outcome.is_err());
            Ok(())
        }
    };
    for grant in grants {
        note_outcome(grant_again(session, me, &new, grant).await)?;
    }
    for (stack, deploy) in &stacks {
        let deployed = async {
            start_order(client, me, OrderKind::Stack).await?;
            let archive = match saved.archives.get(&deploy.file.sha256) {
                Some(bytes) => bytes.to_vec(),
                None => download_archive(client, deploy).await?,
            };
            watch_job(session, &deploy_again(session, me, stack, deploy, archive, &new).await?, false).await
        };
        note_outcome(deployed.await)?;
    }
    if failed + skipped == 0 {
        // If it stays, it only takes space.
        let _ = std::fs::remove_file(note_path(me, &old));
    }
    if failed == 0 { Ok(()) } else { Err(ReapplyError::Incomplete(failed, name.clone()).into()) }
}

/// The owner may have taken long over the order before, so each gets its own confirmation and date.
async fn start_order(client: &Client, me: &OwnerIdentity, kind: OrderKind) -> Result<(), Failure> {
    print_note("");
    trust::refresh(client, me, true).await?;
    trust::require_signing_permission(client, me, &[kind]).await.map(drop)
}

async fn grant_again(session: &Session, me: &OwnerIdentity, node: &NodeId, grant: GrantKey) -> Result<(), Failure> {
    let client = &session.client;
    start_order(client, me, OrderKind::SshKey).await?;
    let (body, date) = (Body::SshKey(SshKeyOrder::Grant(grant)), worker_time::date_order(client, me, false).await?);
    let drafts = draft_state_orders(me, &BTreeSet::from([node.clone()]), &body, date)?;
    let warning = "The controller could hide a revocation, so sign only if this key should still work.";
    sign::show_and_confirm(session, me, &drafts, warning, false).await?;
    sign::submit_and_sign_all(client, me, &drafts).await?;
    watch_orders(session, &drafts, false).await
}
