//! `stack list`, `show`, `history` and `logs`: what the nodes report, whatever was ordered.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use clap::Args;
use lucia_daemon::clock::now;
use lucia_people::api::stacks::{NodeStacks, StackGroup, StackProblem, describe_image, group_stacks};
use lucia_people::text::table::{Tone, plain_cell, render_table_or_message};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::escape;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::logs::{LOG_LINES_MAX, LineCount, LogLine, Logs};
use lucia_proto::orders::short_revision_id;
use lucia_proto::stacks::names::StackName;
use lucia_proto::stacks::status::{DeployedRevision, StackState};
use serde::Serialize;
use tokio::time::sleep;

use crate::call_error::malformed_response;
use crate::commands::log_range::LogRange;
use crate::commands::logs::{FOLLOW_GAP, fetch_page_with_retries, parse_time, parse_wanted_lines};
use crate::output::text::{abbreviated_list, push_field, push_optional_field};
use crate::output::{as_list, print_note, spinner, to_json, write_stdout};
use crate::problem::{Failure, NOT_FOUND, USAGE, problems};
use crate::select::{NodeChoice, single_list};
use crate::session::Session;

/// Each container costs one call, and an owner's calls are limited.
const LOG_SOURCES_MAX: usize = 32;

problems! {
    /// Why nothing is shown.
    enum ShowStackError {
        Unknown(name: StackName) = "not_found", NOT_FOUND, ["no node reports a stack named {name}, or none that you chose"], ["see luciactl stack list"];
        NoContainers(name: StackName) = "not_found", NOT_FOUND, ["stack {name} has no such container"], ["see luciactl stack show {name}"];
        TooMany(count: usize) = "", USAGE, ["cannot read the logs of {count} containers at once; the limit is {LOG_SOURCES_MAX}"],
            ["choose fewer with --node or --service"];
    }
}

/// Returns the chosen nodes that report a stack. With `name`, they report that one, and their others are left out.
pub(super) async fn fetch_hosts(
    session: &Session,
    name: Option<&StackName>,
    choice: &NodeChoice,
) -> Result<Vec<NodeStacks>, Failure> {
    let chosen = choice.select_for_reading(&session.client).await?;
    let chosen: BTreeSet<_> = chosen.into_iter().map(|node| node.node_id).collect();
    let mut hosts = session.client.fetch_stacks().await?;
    for host in &mut hosts {
        host.stacks = host.stacks.iter().filter(|stack| name.is_none_or(|name| stack.name == *name)).cloned().collect();
    }
    hosts.retain(|host| chosen.contains(&host.node_id) && !host.stacks.is_empty());
    name.filter(|_| hosts.is_empty()).map_or(Ok(hosts), |name| Err(ShowStackError::Unknown(name.clone()).into()))
}

pub(super) fn node_names(group: &StackGroup<'_>, show_all: bool) -> String {
    abbreviated_list(group.nodes.iter().map(|node| &node.hostname), show_all).unwrap_or_default()
}

pub(super) async fn list_stacks(session: &Session, choice: &NodeChoice) -> Result<(), Failure> {
    let (hosts, out) = (fetch_hosts(session, None, choice).await?, session.out);
    let row = |group: StackGroup<'_>| {
        let tone = match group.status.state {
            _ if !group.is_online => Tone::Attention,
            _ if group.has_problem() => Tone::Bad,
            StackState::Healthy => Tone::Good,
            _ => Tone::Plain,
        };
        let (name, nodes) = (plain_cell(&group.status.name), plain_cell(node_names(&group, out.wide)));
        vec![
            name,
            (group.describe_state(), tone),
            plain_cell(group.revision()),
            plain_cell(group.describe_services()),
            nodes,
        ]
    };
    out.print(&as_list("nodes", &hosts), || {
        let (heading, empty) = (
            ["STACK", "STATE", "REVISION", "SERVICES", "NODES"],
            "No stacks found. Deploy one with: luciactl stack deploy DIR --node NODE",
        );
        render_table_or_message(&heading, group_stacks(&hosts).into_iter().map(row), empty, out.screen)
    })
}

#[derive(Debug, Args)]
#[command(mut_arg("nodes", single_list))]
pub(crate) struct ShowStackArgs {
    /// The stack.
    name: StackName,
    #[command(flatten)]
    nodes: NodeChoice,
}

pub(super) async fn show_stack(session: &Session, args: &ShowStackArgs) -> Result<(), Failure> {
    let hosts = fetch_hosts(session, Some(&args.name), &args.nodes).await?;
    let format = |group: &StackGroup<'_>| format_group(group, session.out.wide);
    session
        .out
        .print(&as_list("nodes", &hosts), || group_stacks(&hosts).iter().map(format).collect::<Vec<_>>().join("\n"))
}

fn format_group(group: &StackGroup<'_>, show_all: bool) -> String {
    let status = group.status;
    let mut out = format!("{} on {}\n", status.name, node_names(group, show_all));
    let revision = |one: &DeployedRevision| format!("{}, signed at {}", short_revision_id(one.archive), one.signed_at);
    push_field(&mut out, "state", &group.describe_state());
    push_optional_field(&mut out, "project", status.project.as_ref().map(ToString::to_string));
    push_optional_field(&mut out, "revision", status.revision.as_ref().map(revision));
    push_optional_field(&mut out, "previous", status.previous.as_ref().map(revision));
    push_field(&mut out, "services", &group.describe_services());
    for service in status.services.first.iter() {
        let image = describe_image(service).map(|image| format!(" ({image})")).unwrap_or_default();
        push_field(&mut out, "", &format!("{}: {}{image}", escape(service.name.as_str()), service.state));
    }
    let files = group.describe_changed_files();
    let signed = status.changed_files.as_ref().filter(|_| status.revision.is_some()).map(|_| "as signed".to_owned());
    push_optional_field(&mut out, "files", files.or(signed));
    for mount in status.mounts.iter() {
        push_field(&mut out, "share", &format!("{}: {}", escape(mount.name.as_str()), mount.state));
    }
    for (problem, node) in StackProblem::find_all(status).filter_map(|problem| Some((problem, group.nodes.first()?))) {
        let _ = writeln!(out, "\n{}: {}", node.hostname, problem.describe(&node.hostname));
    }
    out
}

pub(super) async fn show_history(session: &Session, args: &ShowStackArgs) -> Result<(), Failure> {
    let hosts = fetch_hosts(session, Some(&args.name), &args.nodes).await?;
    session.out.print(&as_list("nodes", &hosts), || {
        // Newest first. A rollout has several orders, and any of them names the revision.
        let mut rows = BTreeMap::<_, (_, Vec<_>)>::new();
        for (host, stack) in hosts.iter().filter_map(|host| Some((host, host.stack(&args.name)?))) {
            for one in stack.revision.iter().chain(stack.other_revisions()) {
                let is = |other: &Option<DeployedRevision>| other.as_ref() == Some(one);
                let role = if is(&stack.revision) {
                    "current"
                } else if is(&stack.previous) {
                    "previous"
                } else {
                    "available"
                };
                rows.entry((Reverse(one.signed_at), one.archive, role))
                    .or_insert((&one.order, Vec::new()))
                    .1
                    .push(&host.hostname);
            }
        }
        let rows = rows.into_iter().map(|((Reverse(date), archive, role), (order, nodes))| {
            let nodes = abbreviated_list(nodes, session.out.wide).unwrap_or_default();
            vec![
                plain_cell(short_revision_id(archive)),
                plain_cell(order),
                plain_cell(date),
                plain_cell(role),
                plain_cell(nodes),
            ]
        });
        let heading = ["REVISION", "ORDER", "SIGNED", "STATE", "NODES"];
        render_table_or_message(&heading, rows, "The stack has no revision on these nodes.", session.out.screen)
    })
}

/// Show the logs of a stack's containers, merged by time.
///
/// With --json, each line is one object: {"node","service","at","text"}.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  luciactl stack logs shop\n  luciactl stack logs shop --service web --follow")]
#[command(mut_arg("nodes", single_list))]
pub(crate) struct StackLogsArgs {
    /// The stack.
    name: StackName,
    #[command(flatten)]
    nodes: NodeChoice,
    /// Show only this service.
    #[arg(long, value_name = "NAME")]
    service: Option<String>,
    /// Fetch the last N lines of each container, or all.
    #[arg(long, short = 'n', value_name = "N", default_value = "100", value_parser = parse_wanted_lines)]
    lines: usize,
    /// Skip lines before this time: an age such as 30m, 2h or 7d, or UTC such as "2026-12-25 14:30".
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text, now()))]
    since: Option<UnixTime>,
    /// Keep printing new lines.
    #[arg(long, short)]
    follow: bool,
}

struct ContainerLog<'a> {
    node_id: &'a NodeId,
    node: &'a Hostname,
    service: &'a str,
    query: Logs,
}

#[derive(Serialize)]
struct StackLogLine<'a> {
    node: &'a Hostname,
    service: &'a str,
    at: UnixTime,
    text: String,
}

impl StackLogsArgs {
    fn containers<'a>(
        &self,
        hosts: &'a [NodeStacks],
        lines: LineCount,
    ) -> Result<Vec<ContainerLog<'a>>, ShowStackError> {
        let mut containers = Vec::new();
        for host in hosts {
            for service in host.stacks.iter().flat_map(|stack| stack.services.first.iter()) {
                let source = service.container.as_ref().and_then(|name| format!("container:{name}").parse().ok());
                let service = service.name.as_str();
                if let Some(source) = source.filter(|_| self.service.as_deref().is_none_or(|wanted| wanted == service))
                {
                    let query = Logs {
                        source,
                        lines,
                        priority: None,
                        since: self.since,
                        until: None,
                        grep: None,
                        position: None,
                    };
                    containers.push(ContainerLog { node_id: &host.node_id, node: &host.hostname, service, query });
                }
            }
        }
        match containers.len() {
            0 => Err(ShowStackError::NoContainers(self.name.clone())),
            count if count > LOG_SOURCES_MAX => Err(ShowStackError::TooMany(count)),
            _ => Ok(containers),
        }
    }
}

pub(super) async fn show_stack_logs(session: &Session, args: &StackLogsArgs) -> Result<(), Failure> {
    let (client, hosts) = (&session.client, fetch_hosts(session, Some(&args.name), &args.nodes).await?);
    let most = LineCount::try_from(LOG_LINES_MAX).map_err(malformed_response)?;
    let mut containers = args.containers(&hosts, args.lines.try_into().unwrap_or(most))?;
    loop {
        let (mut lines, mut readable, mut last_error, mut is_behind) = (Vec::new(), Vec::new(), None, false);
        for mut container in containers {
            let ContainerLog { node_id, node, service, ref mut query } = container;
            let mut collect = |new: &[LogLine], _| {
                lines.extend(new.iter().map(|LogLine { at, text }| {
                    let text = lucia_proto::base::text::escape_log_line(text);
                    StackLogLine { node, service, at: *at, text }
                }));
                Ok(())
            };
            let page = match query.position {
                Some(_) => match fetch_page_with_retries(client, node_id, query).await {
                    Ok(page) => collect(&page.lines, false).map(|()| page),
                    Err(error) => Err(error.into()),
                },
                None => LogRange { client, node: node_id, query, wanted: args.lines }.read(collect).await,
            };
            match page {
                Ok(page) => {
                    is_behind |= page.more;
                    (query.position, query.lines) = (Some(page.position), most);
                    readable.push(container);
                }
                // One node that is off must not hide the logs of the others.
                Err(error) => {
                    print_note(&format!("Cannot read the log of {} on {node}: {}", escape(service), error.message()));
                    last_error = Some(error);
                }
            }
        }
        if lines.is_empty() && last_error.is_none() && !args.follow {
            let time = if args.since.is_some() { "in that time" } else { "yet" };
            print_note(&format!("The containers have printed nothing {time}."));
        }
        print_log_lines(lines, hosts.len() > 1, session.out.json)?;
        if !args.follow || readable.is_empty() {
            return last_error.map_or(Ok(()), Err);
        }
        containers = readable;
        spinner::turn_off();
        if !is_behind {
            sleep(FOLLOW_GAP).await;
        }
    }
}

fn print_log_lines(mut lines: Vec<StackLogLine<'_>>, names_nodes: bool, json: bool) -> Result<(), Failure> {
    lines.sort_by_key(|line| line.at);
    let mut out = String::new();
    for line in lines {
        let node = if names_nodes { format!("{} ", line.node) } else { String::new() };
        out +=
            &if json { to_json(&line)? } else { format!("{} {node}{} | {}", line.at, escape(line.service), line.text) };
        out.push('\n');
    }
    Ok(write_stdout(out.as_bytes())?)
}
