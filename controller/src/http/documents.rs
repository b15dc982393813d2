//! Gathers the data of each document for the current viewer.

use std::num::NonZeroU16;
use std::time::Duration;

use lucia_people::api::acts::ActsView;
use lucia_people::api::audit::AuditVia;
use lucia_people::api::host_api::{EVENTS_PER_ANSWER_MAX, EventLine, NodeLine};
use lucia_people::api::join_tokens::sort_for_display;
use lucia_people::api::order_state::DraftState;
use lucia_people::api::owner_api::DraftLine;
use lucia_people::api::scripts::ScriptLine;
use lucia_people::api::stacks::NodeStacks;
use lucia_people::api::states::NodeStates;
use lucia_people::diagnosis::Diagnosis;
use lucia_people::diagnosis::describe_removed_node;
use lucia_people::rights::Rights;
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{AUDIT_PER_ANSWER_MAX, NODES_PER_ANSWER_MAX, ORDER_READERS_MAX};
use lucia_proto::base::names::Hostname;
use lucia_proto::orders::{Body, OrderKind};
use lucia_proto::owners::owner::OwnerId;
use lucia_proto::owners::owner::{PageOrigin, Role};
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::pki::controller_url::ControllerUrl;
use lucia_proto::pki::key::Base64PublicKey;
use lucia_proto::pki::key::VerificationCode;

use super::pages::Page;
use super::route::RouteTarget;
use crate::page::{
    AUDIT_LIST, AccountPage, AddServerPage, AlertsPage, AuditPage, ChecksPage, CsvChunk, CurrentUser, DraftingContext,
    JobCandidate, JobFacts, JoinTokensPage, KeysPage, ListFilter, LogsPage, MachinePage, ORDER_LIST, OrderFacts,
    OrderPage, OrderSearch, OrdersPage, OwnersPage, PAGE_LINES, PackageHistoryPage, PackagesPage, PageContext,
    RemovedPage, RestartPage, RunPage, SchedulesPage, ScriptHeadlines, ScriptsPage, ServerFacts, ServerHistory,
    ServerPage, ServerQuery, ServerRecord, ServersPage, SignInPage, StackOrderLine, StacksPage, TypedFields,
    UpdatesPage, acts_to_csv_chunk, render,
};
use crate::parts::{ActRange, PackageFilter, Parts, Requester, SessionUser};
use crate::refusal::{Refusal, error_chain};

/// How many events a server's document shows.
const NODE_EVENTS_MAX: usize = 20;

/// A request for a document.
pub(super) struct PageRequest {
    pub(super) page: Page,
    pub(super) target: RouteTarget,
    pub(super) session: Option<SessionUser>,
    pub(super) token: Option<String>,
    /// Absent under an address.
    pub(super) passkey_origin: Option<PageOrigin>,
    pub(super) login_address: ControllerUrl,
}

fn not_found() -> Refusal {
    Refusal::new(Code::NotFound, "Nothing was found at this path.")
}

fn invalid_filter_refusal() -> Refusal {
    Refusal::new(
        Code::NotFound,
        "This link has an invalid filter, or is out of date. Open the list again from the menu.",
    )
}

impl PageRequest {
    pub(super) fn current_user(&self) -> Option<CurrentUser> {
        self.session.as_ref().map(|session| CurrentUser { name: session.name.clone(), role: session.role })
    }

    fn session_requester(&self) -> Option<Requester> {
        let session = self.session.as_ref()?;
        // Only the identity matters here. The address is only used for changes.
        let from = std::net::IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED);
        Some(Requester::Owner { id: session.id.clone(), name: session.name.clone(), from, via: AuditVia::Session })
    }

    /// Returns the rights of a permitted person.
    fn rights(&self, parts: &Parts) -> Option<Rights> {
        parts.orders.rights_of(&self.session.as_ref().filter(|session| session.role == Role::Permitted)?.id)
    }

    fn readable_scripts(&self, parts: &Parts) -> Vec<ScriptLine> {
        let (mut scripts, rights) = (parts.scripts.all().scripts, self.rights(parts));
        scripts
            .retain(|line| self.may_read_scripts() || rights.as_ref().is_some_and(|it| it.may_read_saved_script(line)));
        scripts
    }

    /// Drafting is not available to a viewer, or in a fleet without a roster.
    fn drafting_context(&self, parts: &Parts) -> Option<DraftingContext> {
        let session = self.session.as_ref().filter(|session| session.role != Role::Viewer)?;
        let roster = parts.people.verified_roster();
        let here = roster
            .as_deref()
            .map(VerifiedRoster::roster)
            .filter(|roster| roster.page_origin.is_some() && roster.page_origin == self.passkey_origin);
        let page_kinds = here.map(|roster| roster.page_kinds.to_vec()).unwrap_or_default();
        let drafts_to_sign = parts.orders.count_drafts_to_sign(&session.id);
        Some(DraftingContext {
            fleet: parts.verifier.fleet_id(),
            owner: session.id.clone(),
            page_kinds,
            drafts_to_sign,
        })
    }

    fn rp_id(&self) -> Option<&str> {
        self.passkey_origin.as_ref().map(PageOrigin::rp_id)
    }

    fn may_read_scripts(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.role >= Role::Owner)
    }

    fn script_headlines(&self, parts: &Parts) -> ScriptHeadlines {
        if self.may_read_scripts() { parts.orders.script_headlines() } else { ScriptHeadlines::new() }
    }

    fn path_node_id(&self) -> Result<&NodeId, Refusal> {
        self.target.id.as_ref().ok_or_else(not_found)
    }

    fn parse_query_param<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, Refusal> {
        let Some(query) = &self.target.query else { return Ok(None) };
        let value = query.strip_prefix(name).and_then(|rest| rest.strip_prefix('='));
        value.and_then(|value| value.parse().ok()).map(Some).ok_or_else(not_found)
    }

    fn server_query(&self) -> Result<Option<ServerQuery>, Refusal> {
        self.target.query.as_deref().map(|text| ServerQuery::parse(text).ok_or_else(not_found)).transpose()
    }

    /// The error says what is wrong with the fields, which the page then shows again.
    fn package_form(&self) -> (TypedFields, Result<PackageFilter, String>) {
        let fields = PackageFilter::fields(self.target.query.as_deref().unwrap_or_default());
        let filter = PackageFilter::parse(&fields).map_err(|refusal| refusal.message);
        (TypedFields(fields), filter)
    }

    fn search_acts(&self, parts: &Parts, limit: usize) -> Result<(ListFilter, ActsView), Refusal> {
        let filter = ListFilter::parse(&AUDIT_LIST, self.target.query.as_deref()).ok_or_else(invalid_filter_refusal)?;
        let before = filter.cursor().map_or(Ok(u64::MAX), str::parse).map_err(|_| invalid_filter_refusal())?;
        let range = ActRange { before, changed_after: 0, limit };
        let found = parts.search_acts(&filter.criteria, range, self.may_read_scripts())?;
        Ok((filter, found))
    }

    fn with_order_search<T>(
        &self,
        parts: &Parts,
        render: impl FnOnce(&OrderSearch<'_>) -> Option<T>,
    ) -> Result<T, Refusal> {
        let list_filter =
            ListFilter::parse(&ORDER_LIST, self.target.query.as_deref()).ok_or_else(invalid_filter_refusal)?;
        let (orders, names, roster) = (
            parts.orders.list_with_target_nodes(),
            parts.fleet.hostnames_including_removed(),
            parts.people.verified_roster(),
        );
        let roster = roster.as_deref().map(VerifiedRoster::roster);
        let is_searched = list_filter.criteria.words.is_some() || self.page == Page::OrdersExport;
        let scripts = (is_searched && self.may_read_scripts()).then(|| parts.script_names_and_texts()).transpose()?;
        render(&OrderSearch {
            scripts: &scripts.unwrap_or_default(),
            wanted: &list_filter,
            orders: &orders,
            names: &names,
            roster,
            headlines: &self.script_headlines(parts),
        })
        .ok_or_else(invalid_filter_refusal)
    }

    /// One part of the export of Audit or Orders.
    pub(super) fn export_csv_chunk(&self, parts: &Parts) -> Result<CsvChunk, Refusal> {
        if self.page == Page::AuditExport {
            self.search_acts(parts, AUDIT_PER_ANSWER_MAX).map(|(filter, found)| acts_to_csv_chunk(&filter, &found))
        } else {
            self.with_order_search(parts, |search| search.to_csv_chunk())
        }
    }

    /// Renders the document.
    ///
    /// # Errors
    /// Its subject does not exist; `busy` if a template fails to render.
    pub(super) fn render_document(&self, parts: &Parts) -> Result<String, Refusal> {
        // Read this first, so that watchers learn of anything that happens while rendering.
        let sequence = parts.journal.events_after(u64::MAX, 1).last_sequence;
        let frame = |title: &str| {
            let frame = PageContext::new(title, self.page.path(), self.current_user(), parts.clock.now());
            frame
                .with_drafting(self.drafting_context(parts))
                .with_rights(self.rights(parts))
                .with_event_sequence(sequence)
        };
        match self.page {
            Page::Servers => {
                let query = self.server_query()?;
                render(
                    &ServersPage::new(frame("Servers"), &parts.onboarding_view(), &parts.server_rows())
                        .with_failover(parts.failover.view_and_findings())
                        .with_maintenance(parts.maintenance.view(), parts.clock.now())
                        .with_labels(|id| parts.labels.for_node(id))
                        .with_query(query),
                )
            }
            // A machine may become a node, or a node be removed, while its page is open. Show what it is now.
            Page::Server | Page::Machine => {
                let id = self.path_node_id()?;
                let register = parts.fleet.register();
                let removed = register.as_ref().and_then(|it| it.node(id)).filter(|_| !parts.fleet.contains_node(id));
                if let Some((node, words)) = removed.and_then(|node| Some((node, describe_removed_node(node)?))) {
                    return render(&RemovedPage::new(frame(node.hostname.as_str()), words, &recent_events(parts, id)));
                }
                let onboarding = parts.onboarding_view();
                if let Some(machine) = onboarding.machines.iter().find(|machine| machine.node_id == *id) {
                    let title = match &machine.task {
                        Some(task) => task.hostname.to_string(),
                        None => format!("Machine {}", machine.verification_code),
                    };
                    let admission = latest_viable_admission(parts, id);
                    let document = MachinePage::new(frame(&title), machine, admission.as_ref());
                    let nodes = register.iter().flat_map(|register| &register.nodes);
                    let removed = nodes.filter(|node| !node.is_member() && node.successor().is_none());
                    return render(
                        &document.with_removed_hostnames(removed.map(|node| node.hostname.clone()).collect()),
                    );
                }
                let unknown = |refusal: Refusal| {
                    let words = "This machine is not waiting for a decision.";
                    if matches!(self.page, Page::Machine) {
                        Refusal::new(Code::MachineNotFound, words)
                    } else {
                        refusal
                    }
                };
                let view = parts.node_view(id).map_err(unknown)?;
                let why = Diagnosis::from_view(&view, &parts.orders.list_drafts(None)?.drafts);
                let (events, certificate) = (recent_events(parts, id), parts.fleet.certificate_facts(id));
                let agent = parts.fleet.agent_details(id);
                let (certificate, agent) = (certificate.as_ref(), agent.as_ref());
                let facts = ServerFacts { view: &view, why: &why, events: &events, certificate, agent };
                let usage = |days: u16| {
                    let from = view.server_time.minus(Duration::from_secs(u64::from(days) * 86_400));
                    parts.history.view(id, Some(from), ServerHistory::POINTS).ok()
                };
                let history = match self.parse_query_param("days")?.map(NonZeroU16::get) {
                    Some(days) => Some(ServerHistory::new(days, usage(days).as_ref())),
                    None if !view.samples.is_empty() || !view.earlier_means.is_empty() => None,
                    // The last hour is empty, so show when the node last reported.
                    None => {
                        let days = ServerHistory::shortest_covering_range_days(usage(ServerHistory::DAYS_MAX).as_ref());
                        Some(ServerHistory::new(days, usage(days).as_ref()))
                    }
                };
                let hour_ago = view.server_time.minus(Duration::from_hours(1));
                let hour =
                    history.is_none().then(|| parts.history.view(id, Some(hour_ago), ServerHistory::POINTS).ok());
                let orders = parts.orders.list_matching(|_, head| head.nodes.contains(id));
                let record =
                    ServerRecord { orders, outages: parts.history.outages(id), machine: parts.fleet.machine_facts(id) };
                render(
                    &ServerPage::new(frame(view.node.hostname.as_str()), &facts)
                        .with_orders_outages_and_hardware(record)
                        .with_history(history)
                        .with_hour_means(hour.flatten().as_ref())
                        .with_headlines(self.script_headlines(parts))
                        .with_stacks(parts.orders.stacks_of(id).as_slice())
                        .with_labels(parts.labels.for_node(id)),
                )
            }
            Page::Orders => self.with_order_search(parts, |search| {
                OrdersPage::new(frame("Orders"), search).map(|list| render(&list))
            })?,
            Page::Order => {
                let code = self.target.code.as_ref().ok_or_else(not_found)?;
                let view = parts.orders.get_draft(code)?;
                let line = parts.orders.draft_line(code)?;
                let read = view.draft.parse();
                let read = read.map_err(|error| {
                    Refusal::with_private_reason(Code::NotFound, "It cannot be read.", error_chain(&error))
                })?;
                let roster = parts.people.verified_roster();
                let roster = roster.as_deref().map(VerifiedRoster::roster);
                let names = parts.fleet.hostnames_including_removed();
                let facts = OrderFacts { line: &line, read: &read, roster, names: &names };
                let page = self.parse_query_param("page").ok().flatten();
                let (frame, only) = (
                    frame(&format!("Order {code}")),
                    if page.is_some() { None } else { self.parse_query_param::<NodeId>("node")? },
                );
                let job = line
                    .kind
                    .is_job()
                    .then(|| load_job_facts(parts, &frame, read.body(), code, only.as_ref()))
                    .transpose()?;
                let job = job.map(|job| job.with_page(page));
                let is_removal = read.body().effect().removes_identity() || line.kind == OrderKind::Dismiss;
                let removed = read.head().nodes.first().filter(|_| is_removal);
                let remains =
                    removed.and_then(|id| Some((parts.orders.reported_ssh_keys(id), parts.orders.stacks_of(id)?)));
                let page = OrderPage::new(frame, &facts).with_job(job).with_remains(remains);
                render(&page.with_headlines(self.script_headlines(parts)))
            }
            Page::Run => {
                let frame = frame("Run a script");
                let nodes = &job_candidates(parts, |node| frame.may_on("exec", node));
                render(&RunPage { frame, nodes, scripts: &self.readable_scripts(parts) })
            }
            Page::Restart => {
                let frame = frame("Restart");
                let nodes =
                    &job_candidates(parts, |it| frame.may_on("restart", it) || frame.may_on("restart-service", it));
                render(&RestartPage { frame, nodes })
            }
            Page::Scripts => render(&ScriptsPage { frame: frame("Scripts"), scripts: &self.readable_scripts(parts) }),
            Page::Updates => {
                let orders = parts.orders.list_matching(|_, head| head.kind == OrderKind::InstallUpdates);
                render(&UpdatesPage {
                    frame: frame("Updates"),
                    nodes: &parts.fleet.updates_view().nodes,
                    by_package: &parts.fleet.pending_packages(),
                    labels: &parts.labels.all().nodes.into_iter().map(|node| (node.node_id, node.labels)).collect(),
                    orders: &orders,
                    query: self.server_query()?,
                })
            }
            Page::Packages => {
                let (typed, filter) = self.package_form();
                let found = (!typed.0.is_empty()).then(|| filter.map(|filter| parts.packages.search(&filter, None)));
                render(&PackagesPage { frame: frame("Packages"), typed, found })
            }
            Page::PackageHistory => {
                let (typed, filter) = self.package_form();
                let found = match filter {
                    Ok(filter) => Ok(parts.packages.changes(&filter)?),
                    Err(why) => Err(why),
                };
                render(&PackageHistoryPage { frame: frame("Package history"), typed, found })
            }
            Page::Alerts => render(&AlertsPage {
                frame: frame("Alerts"),
                view: &parts.alerts_view(),
                thresholds: &parts.thresholds.view(),
                nodes: &parts.list_nodes().nodes,
            }),
            Page::Stacks => {
                let (keys, roster) = (parts.people.encryption_keys(), parts.people.verified_roster());
                let keys = roster.iter().flat_map(|roster| keys.verify(roster));
                let is_user = |id: &OwnerId| self.session.as_ref().is_some_and(|session| session.id == *id);
                let keys = keys.filter(|(of, _)| of.role == Role::Owner || is_user(&of.id)).take(ORDER_READERS_MAX);
                let readers = Vec::from_iter(keys.map(|(_, reader)| Base64PublicKey(reader.key().clone())));
                render(&StacksPage::new(frame("Stacks"), &all_node_stacks(parts), &stack_orders(parts), &readers))
            }
            Page::Checks => render(&ChecksPage { frame: frame("Checks"), view: &parts.checks.view() }),
            Page::Schedules => render(&SchedulesPage {
                frame: frame("Schedules"),
                schedules: &parts.orders.schedules_view().schedules,
            }),
            Page::Logs => {
                let (frame, mut nodes) = (frame("Logs"), parts.list_nodes().nodes);
                nodes.retain(|node| frame.may_on("logs", &node.node_id));
                render(&LogsPage { frame, nodes: &nodes })
            }
            Page::Keys => {
                render(&KeysPage::new(frame("SSH keys"), &all_node_states(parts)).with_labels(parts.labels.all()))
            }
            Page::Owners => {
                let roster = parts.people.verified_roster();
                let roster = roster.as_deref().map(VerifiedRoster::roster);
                render(&OwnersPage::new(
                    frame("Owners"),
                    roster,
                    &parts.people.applicants(),
                    &self.login_address.to_string(),
                ))
            }
            Page::Audit => {
                let (filter, found) = self.search_acts(parts, PAGE_LINES)?;
                render(&AuditPage::new(frame("Audit"), &filter, &found))
            }
            Page::AddServer => {
                render(&AddServerPage::new(frame("Add server"), &parts.onboarding_view(), &parts.fleet.newest_nodes()))
            }
            Page::JoinTokens => {
                let (list, view) = (parts.fleet.register(), parts.join_tokens_view());
                let tokens = list.as_ref().map(|list| sort_for_display(&list.join_tokens, parts.clock.now()));
                let names = &parts.fleet.hostnames_including_removed();
                render(&JoinTokensPage {
                    frame: frame("Join tokens"),
                    tokens,
                    refusals: &view.refusals,
                    plain: &view.plain,
                    unprovisioned: view.unprovisioned.iter().filter(|it| !it.is_among(&view.refusals)).collect(),
                    names,
                })
            }
            Page::SignIn => render(&SignInPage::new(frame("Sign in"), self.rp_id())),
            Page::Account | Page::Passkeys => {
                let passkeys =
                    self.session_requester().map(|by| parts.people.list_passkeys(&by).passkeys).unwrap_or_default();
                let sessions =
                    self.session_requester().map(|by| parts.people.list_sessions(&by, self.token.as_deref()));
                let (sessions, read_only) = sessions.map(|view| (view.sessions, view.read_only)).unwrap_or_default();
                let tokens =
                    self.session_requester().map(|by| parts.people.list_tokens(&by).tokens).unwrap_or_default();
                let title = if self.session.is_some() { "Account" } else { "Add a passkey" };
                let passkey_request: Option<VerificationCode> = self.parse_query_param("asked")?;
                let passkey_request = passkey_request.map(|code| parts.people.passkey_status(&code));
                let document = AccountPage::new(frame(title), self.rp_id(), &passkeys, &sessions, passkey_request);
                render(
                    &document
                        .with_pending_passkeys(parts.people.waiting_passkeys())
                        .with_cli_sessions_and_tokens(&read_only, &tokens),
                )
            }
            // Handled earlier.
            Page::AuditExport | Page::OrdersExport | Page::File(_) => Err(not_found()),
        }
    }
}

/// A job's progress. The page of a wave shows the nodes of its whole rollout.
fn load_job_facts(
    parts: &Parts,
    frame: &PageContext,
    body: &Body,
    code: &VerificationCode,
    only_node: Option<&NodeId>,
) -> Result<JobFacts, Refusal> {
    let mut view = parts.jobs.order_progress(code)?;
    let rollout = view.wave.as_ref().map(|_| parts.jobs.rollout_view(code)).transpose()?;
    let waves = || rollout.iter().flat_map(|rollout| &rollout.waves);
    if rollout.is_some() {
        view.nodes = waves().flat_map(|wave| wave.nodes.clone()).collect();
    }
    let output = |id: &NodeId| {
        let wave = waves()
            .find(|wave| wave.nodes.iter().any(|node| node.node_id == *id))
            .map(|wave| wave.order.verification_code());
        let result = parts.jobs.node_result(wave.as_ref().unwrap_or(code), id).ok()?.result;
        Some((result.output, result.updates))
    };
    let may_read = frame.may_give(body, &Vec::from_iter(view.nodes.iter().map(|node| node.node_id.clone())));
    Ok(JobFacts::new(may_read, view, only_node, output, |id| parts.fleet.agent_details(id)).with_rollout(rollout))
}

/// The nodes that can be chosen for a job, by name.
fn job_candidates(parts: &Parts, is_allowed: impl Fn(&NodeId) -> bool) -> Vec<JobCandidate> {
    let candidate = |line: NodeLine| JobCandidate {
        labels: parts.labels.for_node(&line.node_id),
        agent: parts.fleet.agent_details(&line.node_id),
        line,
    };
    parts.list_nodes().nodes.into_iter().filter(|line| is_allowed(&line.node_id)).map(candidate).collect()
}

/// Returns the newest order that admits this machine, unless it can no longer take effect.
fn latest_viable_admission(parts: &Parts, id: &NodeId) -> Option<DraftLine> {
    let orders = parts.orders.list_matching(|_, head| head.kind == OrderKind::Admit && head.nodes.contains(id));
    orders.into_iter().find(|line| match line.state {
        DraftState::Drafted | DraftState::Signed | DraftState::Queued | DraftState::Running | DraftState::Done => true,
        DraftState::Failed
        | DraftState::Lost
        | DraftState::Refused
        | DraftState::Replaced
        | DraftState::NobodyLeft
        | DraftState::Expired
        | DraftState::Stopped => false,
    })
}

/// The states of every node, by name.
fn all_node_states(parts: &Parts) -> Vec<NodeStates> {
    let page = |after: Option<&Hostname>| parts.orders.states_after(after, NODES_PER_ANSWER_MAX);
    let pages = std::iter::successors(Some(page(None)), |last| Some(page(Some(last.next.as_ref()?))));
    let mut nodes: Vec<NodeStates> = pages.flat_map(|page| page.nodes.to_vec()).collect();
    nodes.sort_by_cached_key(|node| natural_sort_key(node.hostname.as_str()));
    nodes
}

/// The stacks of every node, by name.
fn all_node_stacks(parts: &Parts) -> Vec<NodeStacks> {
    let page = |after: Option<&Hostname>| parts.orders.stacks_after(after, NODES_PER_ANSWER_MAX);
    let pages = std::iter::successors(Some(page(None)), |last| Some(page(Some(last.next.as_ref()?))));
    let mut nodes: Vec<NodeStacks> = pages.flat_map(|page| page.nodes.to_vec()).collect();
    nodes.sort_by_cached_key(|node| natural_sort_key(node.hostname.as_str()));
    nodes
}

/// The `stack` orders, newest first.
fn stack_orders(parts: &Parts) -> Vec<StackOrderLine> {
    let with_body = |line: DraftLine| {
        let view = parts.orders.get_draft(&line.code).ok()?;
        let Body::Stack(order) = Body::parse(line.kind, &view.draft.body).ok()? else { return None };
        Some(StackOrderLine { name: order.name, line })
    };
    parts.orders.list_matching(|_, head| head.kind == OrderKind::Stack).into_iter().filter_map(with_body).collect()
}

/// The newest events of one machine, newest first.
fn recent_events(parts: &Parts, id: &NodeId) -> Vec<EventLine> {
    let last = parts.journal.events_after(u64::MAX, 1).last_sequence;
    let most = u64::try_from(EVENTS_PER_ANSWER_MAX).unwrap_or(u64::MAX);
    let mut events = parts.journal.events_after(last.saturating_sub(most), EVENTS_PER_ANSWER_MAX).events;
    events.reverse();
    events.retain(|event| event.node_id.as_ref() == Some(id));
    events.truncate(NODE_EVENTS_MAX);
    events
}
