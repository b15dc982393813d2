//! Commands that show and change nodes.

use lucia_people::api::calls::PeopleCall;
use lucia_people::api::labels::Labels;
use lucia_people::text::table::{Screen, Tone, colorize, plain_cell, render_table};
use serde::Serialize;
use std::time::Duration;

use clap::Args;
use lucia_people::api::host_api::{self, NodeLine, NodeView, Sample};
use lucia_people::api::runtime::{RuntimeStatus, describe_gpu};
use lucia_people::diagnosis::node_status::NodeStatus;
use lucia_people::diagnosis::{Finding, PendingRename, likely_clone_cause};
use lucia_people::text::{display, update_text, usage_text};
use lucia_proto::base::ids::StartId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::{escape, format_bytes, format_duration};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::{Instance, NameChange};
use lucia_proto::node::heartbeat::DirectoryState;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::orders::{self, Body, OrderKind, RenameNode};

use super::onboarding;
use super::sparklines::last_hour_charts;
use crate::orders::{named_nodes, order, sign};
use crate::output::spinner;
use crate::output::terminal::format_time;
use crate::output::text::{format_time_left, push_field, push_fingerprint, push_optional_field};
use crate::output::{Output, write_stdout};
use crate::problem::{FAILED, Failure, problems};
use crate::select::OneNode;
use crate::select::find::{FindError, NodeLookup, fetch_node, lookup_for_viewing};
use crate::select::registered::{fetch_row, find_member};
use crate::session::Session;
use crate::trust;
use crate::worker_command::{WorkerCommand, wait_until_published};

problems! {
    /// Why a lapsed node cannot be released.
    pub(crate) enum LapseError {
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
        Unchanged(name: Hostname) = "hostname_unchanged", FAILED, ["nothing was ordered: the node is already named {name}"],
            ["if it lacks its certificate, see luciactl why {name}"];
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
/// When /etc/hostname changes, the node keeps its old name and luciactl nodes shows both. This command has the worker
/// rename it, by an owner's order or as root on the site's host. To go back, rename it again.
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
    let client = &session.client;
    if let Some(me) = client.identity() {
        trust::require_signing_permission(client, me, &[OrderKind::Rename]).await?;
    }
    let (register, fleet) = trust::fetch_register(client).await?;
    let node = find_member(&register, &args.node)?;
    let (id, hostname) = (node.id(), node.hostname.clone());
    if hostname == args.name {
        return Err(RenameError::Unchanged(hostname).into());
    }
    named_nodes::check_name(&register, &id, &args.name, None)?;
    // A node takes only the name of its machine. Until it has its last one, the controller does not say which that is.
    let line = fetch_row::<NodeLine>(client, &register, &id).await?.filter(|line| line.former_hostname.is_none());
    if let Some(reported) =
        line.map(|line| line.new_hostname.unwrap_or(line.hostname)).filter(|name| *name != args.name)
    {
        return Err(RenameError::NotReported(reported, args.name).into());
    }
    if let Some(me) = client.identity() {
        let body = Body::Rename(RenameNode { hostname, new_hostname: args.name });
        return sign::confirm_submit_and_print(session, me, &order::draft_one_time_order(me, id, &body)?, "", args.yes)
            .await;
    }
    WorkerCommand { verb: &["rename"], operands: &[&args.node, args.name.as_str()] }.run(&fleet)?;
    wait_until_published(client, |register| register.node(&id).is_some_and(|node| node.hostname == args.name)).await?;
    print_node(session.out, &fetch_node(client, &id).await?)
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
    let trust = trust::require_signing_permission(client, me, &[OrderKind::ReleaseLapse]).await?;
    let id = find_member(trust.recent_register()?, args.node.name())?.id();
    let view = fetch_node(client, &id).await?;
    let mut body = lapse_release_body(&view)?;
    // The address is the controller's word, and only for a reader. The worker checks the rest.
    body.former_address.take_if(|_| args.yes);
    let draft = order::draft_one_time_order(me, id, &Body::ReleaseLapse(body))?;
    sign::confirm_submit_and_print(session, me, &draft, &describe_lapse_release(&view), args.yes).await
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
        (_, NodeStatus::Revoked) => (", access not yet withdrawn", Tone::Bad),
        (_, NodeStatus::Blocked) => ("", Tone::Bad),
        (_, NodeStatus::Left) => ("", Tone::Attention),
        (Some(DirectoryState::Failed), _) => (", directory failed", Tone::Bad),
        (Some(DirectoryState::Waiting), _) => (", directory waiting", Tone::Attention),
        (_, NodeStatus::New | NodeStatus::Stale) => ("", Tone::Attention),
        (_, NodeStatus::Online) => ("", Tone::Good),
        (_, NodeStatus::Offline) => ("", Tone::Bad),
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
    if node.state == Liveness::Barred {
        push_field(&mut out, "removed", &Finding::Revoked(name.clone(), node.removal.clone()).to_string());
    } else if let Some(renaming) = PendingRename::from_node(node) {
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
    if let Some(runtime) = view.runtime.as_ref().filter(|runtime| runtime.is_in_use()) {
        let label = runtime.state.label().to_lowercase();
        let state = match runtime.state {
            RuntimeStatus::NotInstalled => label,
            RuntimeStatus::Preparing => colorize(&label, Tone::Attention, screen),
            RuntimeStatus::Ready => colorize(&label, Tone::Good, screen),
            RuntimeStatus::Failed => colorize(&label, Tone::Bad, screen),
        };
        push_field(&mut out, "docker", &(state + &runtime.describe_details()));
    }
    for gpu in &view.gpus {
        push_field(&mut out, "gpu", &format!("{}, {}", describe_gpu(gpu), gpu.uuid));
    }
    push_clone_fields(&mut out, view);
    out.push_str(if view.samples.is_empty() && view.earlier_means.is_empty() {
        "\nNo samples in the last hour.\n"
    } else {
        "\n"
    });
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
        } else if view.node.state != Liveness::Barred {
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
