//! Commands that show and change nodes.

use lucia_people::api::agents::{AgentLine, Obstacle};
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::labels::Labels;
use lucia_people::text::table::{Screen, Tone, colorize, plain_cell, render_table};
use serde::Serialize;
use std::time::Duration;

use clap::Args;
use lucia_people::api::host_api::{self, NodeLine, NodeView, RenameForm, Sample};
use lucia_people::api::runtime::{RuntimeStatus, describe_gpu};
use lucia_people::diagnosis::node_status::NodeStatus;
use lucia_people::diagnosis::{PendingRename, likely_clone_cause};
use lucia_people::text::{display, update_text, usage_text};
use lucia_proto::base::ids::{NodeId, StartId};
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::{escape, format_bytes, format_duration};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::{Instance, NameChange};
use lucia_proto::node::heartbeat::DirectoryState;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::orders::{self, Body, OrderKind, RemoveIdentity};
use lucia_proto::owners::policy::Rule;

use super::onboarding;
use super::sparklines::last_hour_charts;
use crate::client::{Client, OwnerIdentity};
use crate::orders::follow::{NOT_DONE, RETRY_GAP, is_temporary};
use crate::orders::order;
use crate::orders::sign;
use crate::orders::verified_names::{ResolvedNode, fetch_verified_names, find_listed_node};
use crate::output::spinner;
use crate::output::terminal::format_time;
use crate::output::text::{format_time_left, push_field, push_fingerprint, push_optional_field};
use crate::output::{Output, confirm, print_note, write_stdout};
use crate::problem::{FAILED, Failure, NOT_FOUND, problems};
use crate::roster;
use crate::select::OneNode;
use crate::select::find::{
    FindError, NodeLookup, fetch_node, find_node, find_node_or_machine, is_id_or_code, lookup_for_viewing,
};
use crate::session::Session;

problems! {
    /// Why a signed removal does not count as a success.
    enum RemoveError {
        Pending(name: Hostname) = "job_pending", NOT_DONE,
            ["{name} has not been removed yet."],
            ["See luciactl orders. A controller that has just started first gives the node two minutes to connect"];
        NotBarred(name: Hostname, why: String) = "job_pending", NOT_DONE,
            ["the worker has not confirmed the removal of {name}: {}.", why.trim_end_matches('.')],
            ["See luciactl orders. If the order still waits, run lucia-enrollment-worker status on the worker's host"];
    }
}

problems! {
    /// Why a lapsed node cannot be released.
    pub(crate) enum LapseError {
        NoNode(text: String) = "not_found", NOT_FOUND, ["nothing was ordered: unknown node \"{}\"", escape(text)], ["see luciactl nodes"];
        NotLapsed(name: Hostname, until: UnixTime) = "", FAILED,
            ["nothing was ordered: the certificate of {name} has not lapsed; it is valid until {until} and renews \
                 automatically"];
        NoCertificate(name: Hostname) = "no_certificate", FAILED,
            ["nothing was ordered: the controller has no certificate on record for {name}"], ["see luciactl why {name}"];
    }
}

problems! {
    /// Why a node cannot be renamed.
    enum RenameError {
        NotReported(reported: Hostname, new: Hostname) = "hostname_unchanged", FAILED,
            ["nothing was ordered: the machine reports the hostname {reported}, not {new}"],
            ["Run `hostnamectl set-hostname {new}` on it, wait until luciactl nodes shows that name, and try again."];
    }
}

/// A view with its labels.
#[derive(Serialize)]
pub(super) struct Labelled<'a, T, L> {
    #[serde(flatten)]
    pub(super) view: &'a T,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) labels: Option<&'a L>,
}

/// Show one node and its last hour.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  luciactl nodes show web-1\n  luciactl nodes show web-1 --watch")]
pub(crate) struct Node {
    #[command(flatten)]
    node: OneNode,
    /// Keep the view updated.
    #[arg(long, short)]
    watch: bool,
    /// Seconds between updates.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600), requires = "watch")]
    every: u64,
}

pub(super) async fn show_node(session: &Session, args: Node) -> Result<(), Failure> {
    let (client, out) = (&session.client, session.out);
    match lookup_for_viewing(client, args.node.name()).await? {
        NodeLookup::Machine(machine, now) => {
            out.print(&machine, || onboarding::format_pending_machine(&machine, now, out.screen))
        }
        NodeLookup::Node(id) if args.watch => loop {
            spinner::turn_off();
            // Clear a terminal each time. Other outputs get one view after another.
            let (clear, end) = if out.screen.terminal { ("\u{1b}[H\u{1b}[2J", "") } else { ("", "\n") };
            let view = fetch_node(client, &id).await?;
            if !out.json {
                write_stdout(clear.as_bytes())?;
            }
            out.print(&view, || {
                format!("{}  at {}\n{end}", format_summary(&view, None, out.screen), view.server_time)
            })?;
            tokio::time::sleep(Duration::from_secs(args.every)).await;
        },
        NodeLookup::Node(id) => {
            let (view, labels) = (client.call(PeopleCall::Node, &id).await?, client.fetch_labels().await?);
            out.print(&Labelled { view: &view, labels: labels.get(&id) }, || {
                format_node(&view, labels.get(&id), out.screen)
            })
        }
    }
}

/// Rename a node after its machine's hostname has changed.
///
/// When /etc/hostname changes, the node keeps its old name and luciactl nodes shows both. For an owner, this command
/// signs an order that renames the node on the worker, the controller and the node itself. Over the socket, also run
/// lucia-enrollment-worker rename NODE NAME on the worker's host. Both names work until the node reconnects under the
/// new one. To cancel a pending rename, rename the node back.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl nodes rename web-1 web-2")]
pub(crate) struct Rename {
    /// The node's hostname, id or verification code.
    node: String,
    /// The machine's new hostname.
    name: Hostname,
    /// Sign without asking.
    #[arg(long)]
    yes: bool,
}

pub(super) async fn rename_node(session: &Session, args: Rename) -> Result<(), Failure> {
    let (client, node) = (&session.client, args.node.as_str());
    if let Some(me) = client.identity()
        && let roster = roster::require_signing_permission(client, me, &[]).await?
        && let Some(found) = find_node(client, node).await?
        && agent_supports_rename(&client.fetch_agents().await?, &found.node_id)
    {
        roster::check_policy_allows(&roster, OrderKind::Rename)?;
        // The controller would refuse this, but only after the confirmation. It alone judges a pending rename.
        let reported = found.new_hostname.as_ref().unwrap_or(&found.hostname);
        if found.former_hostname.is_none() && ![reported, &found.hostname].contains(&&args.name) {
            return Err(RenameError::NotReported(reported.clone(), args.name).into());
        }
        let id = &found.node_id;
        let draft = order::draft_one_time_order(me, id.clone(), &found.rename_order(args.name))?;
        return sign::confirm_submit_and_print(session, me, &draft, &[ResolvedNode::new(node, id)], "", args.yes).await;
    }
    let (id, _) = find_node_or_machine(client, node).await?;
    print_node(session.out, &client.post(PeopleCall::Rename, &id, &RenameForm { hostname: args.name }).await?)
}

fn agent_supports_rename(agents: &[AgentLine], node: &NodeId) -> bool {
    let agent = agents.iter().find(|agent| agent.node_id == *node);
    agent.is_some_and(|agent| matches!(agent.obstacle_for(OrderKind::Rename), None | Some(Obstacle::TwoOwners)))
}

/// Remove a node or machine permanently, and refuse its key from then on.
///
/// For an owner, this signs an order that makes the node delete its fleet data and become an unmanaged machine. A node
/// that is offline or frozen is normally removed within two minutes, and deletes nothing. Unless a second owner must
/// sign, the command waits for the worker to bar the key. If that is not confirmed within about 20 seconds, it exits
/// with 2, and the order stays signed.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl nodes remove web-1")]
#[command(mut_arg("nodes", |node| node.help("The node's hostname, id or verification code")))]
pub(crate) struct Remove {
    #[command(flatten)]
    node: OneNode,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
}

const REMOVAL_POLLS: usize = 20;
const WIPE_CAVEAT: &str = "A machine that is offline or frozen is normally removed within two minutes. If the order does not \
    reach it, it wipes nothing, and keeps the fleet's SSH keys until you run lucia-node-agent leave --force on it.";

pub(super) async fn remove_node(session: &Session, args: Remove) -> Result<(), Failure> {
    let (client, node) = (&session.client, args.node.name());
    // A machine that is not a node yet has nothing to wipe, so it needs no order.
    if let Some(me) = client.identity()
        && let roster = roster::require_signing_permission(client, me, &[]).await?
        && let Some(found) = find_node(client, node).await?
    {
        roster::check_policy_allows(&roster, OrderKind::RemoveIdentity)?;
        let (id, name) = (&found.node_id, found.certified_name());
        let draft = order::draft_one_time_order(
            me,
            id.clone(),
            &Body::RemoveIdentity(RemoveIdentity { hostname: name.clone() }),
        )?;
        let can_wipe = found.state == Liveness::Online;
        // The same for every state, because the controller's may be out of date or false.
        let sentence = format!("This permanently removes {name} and bars its key.\n{WIPE_CAVEAT}");
        let resolved = [ResolvedNode::new(node, id)];
        let signature = sign::confirm_and_submit(session, me, &draft, &resolved, &sentence, args.yes).await?;
        let needs_second_owner = roster.policy().effective_rule(OrderKind::RemoveIdentity) == Rule::TwoOwners;
        let next_steps = sign::next_steps_message(&draft, &signature);
        let result = if needs_second_owner {
            Ok(next_steps.clone())
        } else if let Err(why) = wait_until_unlisted(client, me, id).await {
            Err(RemoveError::NotBarred(name.clone(), why))
        } else if can_wipe {
            let see = format!("To see whether the machine has wiped itself: luciactl why {}", found.hostname);
            Ok(format!("The worker no longer lists {name}. {see}"))
        } else if wait_until_removed(client, id).await {
            Ok(format!("Removed {name}, without waiting for the machine."))
        } else {
            Err(RemoveError::Pending(name.clone()))
        };
        session.out.print(&signature, || format!("{}\n", result.as_ref().unwrap_or(&next_steps)))?;
        return Ok(result.map(drop)?);
    }
    let found = find_node_or_machine(client, node).await;
    if found.as_ref().is_err_and(|failure| matches!(failure.downcast_ref(), Some(FindError::NoNode(_))))
        && let (Some(me), Ok(name)) = (client.identity(), node.parse())
        && !is_id_or_code(node)
        && let Some(id) = find_listed_node(client, node).await?
    {
        return withdraw_approval(session, me, &id, name, args.yes).await;
    }
    let (id, name) = found?;
    confirm(&format!("This permanently removes {name} ({id}). Its key will be refused."), args.yes)?;
    let view = client.call(PeopleCall::Remove, &id).await?;
    print_note(&format!(
        "Removed {name} from the controller. If it was a node, bar its key permanently by running \
         lucia-enrollment-worker confirm-removals on the worker's host."
    ));
    onboarding::print_onboarding(session.out, &view)
}

/// Bars a key that the worker lists and the controller does not, such as that of an approved machine that never joined.
async fn withdraw_approval(
    session: &Session,
    me: &OwnerIdentity,
    id: &NodeId,
    name: Hostname,
    assume_yes: bool,
) -> Result<(), Failure> {
    let (client, kind) = (&session.client, OrderKind::RemoveIdentity);
    let roster = roster::require_signing_permission(client, me, &[kind]).await?;
    let body = Body::RemoveIdentity(RemoveIdentity { hostname: name.clone() });
    let draft = order::draft_one_time_order(me, id.clone(), &body)?;
    let sentence = format!(
        "{name} was approved, but the controller says that it has no such node. This permanently bars its key.\n\
         If the machine did join, this can also wipe its identity. {WIPE_CAVEAT}"
    );
    let resolved = [ResolvedNode::new(name.as_str(), id)];
    let signature = sign::confirm_and_submit(session, me, &draft, &resolved, &sentence, assume_yes).await?;
    let needs_second_owner = roster.policy().effective_rule(kind) == Rule::TwoOwners;
    let next_steps = sign::next_steps_message(&draft, &signature);
    let result = if needs_second_owner {
        Ok(next_steps.clone())
    } else if let Err(why) = wait_until_unlisted(client, me, id).await {
        Err(RemoveError::NotBarred(name, why))
    } else {
        let reuse = format!("To give its name to another machine, approve that with --replaces {id}");
        Ok(format!("The worker confirms that {name} is removed.\n{reuse}"))
    };
    session.out.print(&signature, || format!("{}\n", result.as_ref().unwrap_or(&next_steps)))?;
    Ok(result.map(drop)?)
}

/// Waits for a few of the worker's cycles until its signed list omits the node, or returns why it does not.
async fn wait_until_unlisted(client: &Client, me: &OwnerIdentity, id: &NodeId) -> Result<(), String> {
    let mut why = String::new();
    for _ in 0..REMOVAL_POLLS {
        why = match fetch_verified_names(client, me).await {
            Ok(Ok(names)) if names.get(id).is_none() => return Ok(()),
            Ok(Ok(_)) => "it still lists the node".to_owned(),
            Ok(Err(why)) => why,
            Err(error) if is_temporary(&error) => error.to_string(),
            Err(error) => return Err(error.to_string()),
        };
        tokio::time::sleep(RETRY_GAP).await;
    }
    Err(why)
}

/// Waits as long again, and returns whether the controller has removed the node.
async fn wait_until_removed(client: &Client, id: &NodeId) -> bool {
    for _ in 0..REMOVAL_POLLS {
        match client.fetch_nodes().await {
            Ok(view) if view.nodes.iter().all(|node| node.node_id != *id) => return true,
            Err(error) if !is_temporary(&error) => break,
            Ok(_) | Err(_) => tokio::time::sleep(RETRY_GAP).await,
        }
    }
    false
}

/// Allow a node to renew a certificate that expired too long ago.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl nodes release-lapse web-1")]
#[command(mut_arg("nodes", |node| node.help("The node's hostname, id or verification code")))]
pub(crate) struct ReleaseLapse {
    #[command(flatten)]
    node: OneNode,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
}

pub(super) async fn release_lapse(session: &Session, args: ReleaseLapse) -> Result<(), Failure> {
    let (client, me) = (&session.client, session.require_owner("releasing a lapsed node")?);
    roster::require_signing_permission(client, me, &[OrderKind::ReleaseLapse]).await?;
    let id = find_node(client, args.node.name())
        .await?
        .ok_or_else(|| LapseError::NoNode(args.node.name().to_owned()))?
        .node_id;
    let view = fetch_node(client, &id).await?;
    let mut body = lapse_release_body(&view)?;
    // The address is the controller's word, and only for a reader. The worker checks the rest.
    body.former_address.take_if(|_| args.yes);
    let draft = order::draft_one_time_order(me, id.clone(), &Body::ReleaseLapse(body))?;
    sign::confirm_submit_and_print(
        session,
        me,
        &draft,
        &[ResolvedNode::new(args.node.name(), &id)],
        &describe_lapse_release(&view),
        args.yes,
    )
    .await
}

/// Builds the order that lets a node renew a certificate that expired before `view.server_time`.
fn lapse_release_body(view: &NodeView) -> Result<orders::ReleaseLapse, Failure> {
    let node = &view.node;
    let ended_at = node.certificate_expires_at.ok_or_else(|| LapseError::NoCertificate(node.hostname.clone()))?;
    if view.server_time < ended_at {
        return Err(LapseError::NotLapsed(node.hostname.clone(), ended_at).into());
    }
    if view.fingerprint.node_id() != node.node_id {
        return Err(FindError::OtherNode.into());
    }
    // A lapsed node no longer reaches the controller, so its current address and boot id are unknown.
    Ok(orders::ReleaseLapse {
        fingerprint: view.fingerprint,
        hostname: node.certified_name().clone(),
        ended_at,
        former_address: node.address,
        address: None,
        boot_id: None,
    })
}

pub(super) fn print_node(out: Output, view: &NodeView) -> Result<(), Failure> {
    out.print(view, || format_node(view, None, out.screen))
}

/// Returns the state cell. Being frozen takes precedence, then whether users can log in.
pub(super) fn state_cell(node: &NodeLine, now: UnixTime) -> (String, Tone) {
    let status = NodeStatus::from_node(node, now);
    let (more, tone) = match (node.directory, status) {
        (_, NodeStatus::Frozen) => ("", Tone::Bad),
        (_, NodeStatus::Left) => ("", Tone::Attention),
        (Some(DirectoryState::Failed), _) => (", directory failed", Tone::Bad),
        (Some(DirectoryState::Waiting), _) => (", directory waiting", Tone::Attention),
        (_, NodeStatus::New | NodeStatus::Stale) => ("", Tone::Attention),
        (_, NodeStatus::Online) => ("", Tone::Good),
        (_, NodeStatus::Offline | NodeStatus::Revoked) => ("", Tone::Bad),
    };
    (format!("{}{more}", status.label()), tone)
}

pub(super) fn certificate_cell(node: &NodeLine, now: UnixTime) -> (String, Tone) {
    match node.certificate_expires_at {
        None => ("none".to_owned(), Tone::Attention),
        Some(until) if until <= now => ("lapsed".to_owned(), Tone::Bad),
        Some(until) => (format_time_left(now, until), Tone::Plain),
    }
}

fn format_node(view: &NodeView, labels: Option<&Labels>, screen: Screen) -> String {
    let (head, samples) = (format_summary(view, labels, screen), &view.samples);
    if samples.is_empty() {
        return head;
    }
    // Most nodes have no GPU, and width is limited.
    let gpu = samples.iter().any(|sample| sample.gpu_percent.is_some() || sample.gpu_temperature_celsius.is_some());
    let of_gpu: &[&str] = if gpu { &["GPU", "GPU TEMP"] } else { &[] };
    let heads = [&["TIME", "LOAD", "CPU", "TEMP"], of_gpu, &["MEMORY FREE", "STORAGE FREE"]].concat();
    let rows: Vec<_> = samples.iter().map(|one| sample_row(one, gpu, screen)).collect();
    format!("{head}\n{}", render_table(&heads, &rows, screen))
}

/// Formats a node's identity, state and last hour.
fn format_summary(view: &NodeView, labels: Option<&Labels>, screen: Screen) -> String {
    let NodeView { node, fingerprint, task_id, os_version, uptime_seconds, directory, .. } = view;
    let (text, tone) = state_cell(node, view.server_time);
    let name = &node.hostname;
    let mut out = format!("{name}  {}\n", colorize(&text, tone, screen));
    if let Some(renaming) = PendingRename::from_node(node) {
        push_field(&mut out, "old name", &format!("{}; {renaming}", renaming.from));
    } else if let Some(new) = &node.new_hostname {
        let text = format!("{new}, reported by the machine. To accept it: luciactl nodes rename {name} {new}");
        push_field(&mut out, "new name", &text);
    }
    for host_api::Rename { at, actor, names: NameChange { from, to } } in &view.renames {
        push_field(
            &mut out,
            "renamed",
            &format!("{at}, from {from} to {to}, by {}", display::actor_display_name(actor.as_str())),
        );
    }
    push_field(&mut out, "node", node.node_id.as_str());
    push_optional_field(&mut out, "labels", labels);
    push_fingerprint(&mut out, "fingerprint", fingerprint);
    push_field(&mut out, "task", &format!("{task_id} (installation)"));
    push_optional_field(&mut out, "address", node.address);
    push_field(
        &mut out,
        "last seen",
        format_last_seen(view).as_deref().unwrap_or("never: waiting for its first heartbeat"),
    );
    let (text, tone) = certificate_cell(node, view.server_time);
    let until = node.certificate_expires_at.map(|until| format!(", until {until}")).unwrap_or_default();
    push_field(&mut out, "certificate", &format!("{}{until}", colorize(&text, tone, screen)));
    push_optional_field(&mut out, "key", view.key_storage.map(|storage| format!("reported as {storage}")));
    push_optional_field(&mut out, "system", os_version.as_ref().map(|version| escape(version.as_str())));
    push_optional_field(&mut out, "up", uptime_seconds.map(Duration::from_secs).map(format_duration));
    if let Some(report) = directory {
        let (text, tone) = match report.state {
            DirectoryState::Ready => ("ready", Tone::Good),
            DirectoryState::Waiting => ("waiting", Tone::Attention),
            DirectoryState::Failed => ("failed", Tone::Bad),
        };
        let why = report.message.as_ref().map(|why| format!(": {}", escape(why.as_str()))).unwrap_or_default();
        push_field(&mut out, "directory", &format!("{}{why}", colorize(text, tone, screen)));
    } else if node.last_seen_at.is_some() {
        push_field(&mut out, "directory", "not used");
    }
    push_optional_field(
        &mut out,
        "updates",
        view.updates.as_ref().map(|updates| update_text::describe_update_count(Some(updates))),
    );
    for disk in view.usage.iter().flat_map(|usage| usage_text::describe_disks(node, usage)) {
        push_field(&mut out, "disk", &format!("{}: {}", disk.mount, disk.description));
    }
    for (interface, words) in view.usage.iter().flat_map(usage_text::describe_interfaces) {
        push_field(&mut out, "network", &format!("{interface}: {words}"));
    }
    if let Some(runtime) = &view.runtime {
        let label = runtime.state.label().to_lowercase();
        let state = match runtime.state {
            RuntimeStatus::NotInstalled => label,
            RuntimeStatus::Preparing => colorize(&label, Tone::Attention, screen),
            RuntimeStatus::Ready => colorize(&label, Tone::Good, screen),
            RuntimeStatus::Failed => colorize(&label, Tone::Bad, screen),
        };
        push_field(&mut out, "docker", &(state + &runtime.describe_details()));
    } else if node.last_seen_at.is_some() {
        push_field(&mut out, "docker", "not reported");
    }
    for gpu in &view.gpus {
        push_field(&mut out, "gpu", &format!("{}, {}", describe_gpu(gpu), gpu.uuid));
    }
    push_clone_fields(&mut out, view);
    out.push_str(if view.samples.is_empty() { "\nNo samples in the last hour.\n" } else { "\n" });
    out + &last_hour_charts(view, screen)
}

pub(super) fn format_last_seen(view: &NodeView) -> Option<String> {
    view.node.last_seen_at.map(|at| format!("{at}, {} ago", format_duration(view.server_time.since(at))))
}

pub(super) fn format_instance(instance: &Instance) -> String {
    let start = instance.start_id.as_ref().map_or("not reported", StartId::as_str);
    let boot = instance.boot_id.as_ref().map_or("not reported", |boot| boot.as_str());
    let last = instance.last_seen_at.map(|at| format!(", last {at}")).unwrap_or_default();
    let lost = if instance.memory_lost { ", no record of earlier starts" } else { "" };
    format!("start {start}  {}  boot {boot}  first seen {}{last}{lost}", instance.address, instance.first_seen_at)
}

pub(super) fn push_clone_fields(out: &mut String, view: &NodeView) {
    if let Some(frozen) = &view.frozen {
        push_field(out, "frozen", &format!("since {}: two machines use this identity", frozen.at));
        for instance in &frozen.instances {
            push_field(out, "instance", &format_instance(instance));
        }
        push_optional_field(out, "likely", likely_clone_cause(&frozen.instances));
        if let Some(code) = view.orders.as_ref().and_then(|status| status.decision.as_ref()) {
            push_field(out, "next", "an owner has decided, which takes a few minutes if the machines are running:");
            push_field(out, "", &format!("luciactl orders result {code}"));
            push_field(out, "", "only if none of these machines will run again:");
            push_field(out, "", &format!("luciactl nodes remove {}", view.node.hostname));
        } else if view.node.state == Liveness::Barred {
            push_field(out, "next", &format!("luciactl nodes remove {}", view.node.hostname));
        } else {
            let name = &view.node.hostname;
            push_field(
                out,
                "next",
                "run `lucia-node-agent status` on each machine's console and compare the start ids, then:",
            );
            push_field(
                out,
                "",
                &format!("luciactl nodes clone keep {name} --start ID   if the other machine is harmless"),
            );
            push_field(out, "", &format!("luciactl nodes clone split {name}             if you are not sure"));
        }
    } else if let Some(present) = &view.instance {
        let start = present.start_id.as_ref().map_or("not reported", StartId::as_str);
        push_field(out, "agent", &format!("seen since {} (start id {start})", present.first_seen_at));
    }
    push_optional_field(
        out,
        "kept",
        view.clone_decision
            .as_ref()
            .map(|survivor| format!("at {}: {}", survivor.at, format_instance(&survivor.instance))),
    );
    push_optional_field(out, "refused", view.last_refused.as_ref().map(format_instance));
}

fn sample_row(sample: &Sample, show_gpu: bool, screen: Screen) -> Vec<(String, Tone)> {
    let number = |value: Option<f64>, unit: &str| value.map_or_else(|| "-".to_owned(), |v| format!("{v:.1}{unit}"));
    let free = |(available, total)| format!("{} of {}", format_bytes(available), format_bytes(total));
    let storage = sample.storage_available_bytes.zip(sample.storage_total_bytes).map_or_else(|| "-".to_owned(), free);
    let mut cells = vec![
        format_time(screen, sample.at),
        number(sample.load_average, ""),
        number(sample.cpu_percent, " %"),
        number(sample.cpu_temperature_celsius, " °C"),
    ];
    if show_gpu {
        cells.extend([number(sample.gpu_percent, " %"), number(sample.gpu_temperature_celsius, " °C")]);
    }
    cells.extend([free((sample.memory_available_bytes, sample.memory_total_bytes)), storage]);
    cells.into_iter().map(plain_cell).collect()
}

fn describe_lapse_release(view: &NodeView) -> String {
    let node = &view.node;
    let mut out = String::new();
    push_field(&mut out, "node", &format!("{} ({})", node.certified_name(), node.node_id));
    push_optional_field(
        &mut out,
        "expired for",
        node.certificate_expires_at.map(|ended| format_duration(view.server_time.since(ended))),
    );
    push_optional_field(&mut out, "last from", node.address);
    push_optional_field(&mut out, "system", view.os_version.as_ref().map(|version| escape(version.as_str())));
    out + "Sign only if you know where this machine has been: anyone who has its disk has its key."
}
