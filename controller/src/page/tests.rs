//! Rendered documents: no text from a node becomes markup, nothing is inline, and everything is small.

use lucia_people::api::audit::{AuditActor, AuditVia};
use lucia_people::api::host_api::{EventLine, MachineView, NodeLine, NodeView, OnboardingView, RenameStep, WorkerView};
use lucia_people::api::order_state::DraftState;
use lucia_people::api::owner_api::DraftLine;
use lucia_people::api::sign_in::{PasskeyView, SessionView};
use lucia_people::diagnosis::{Diagnosis, Finding};
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::json;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::orders::{Body, GrantKey, OrderKind, SshKeyOrder};
use lucia_proto::owners::roster::Roster;
use lucia_proto::test_support::OrderWorld;

use super::*;

mod about;
mod checks;
mod jobs;
mod join_tokens;
mod lists;
mod modules;
mod packages;
mod passkey;
mod schedules;
mod servers;
mod snapshot;
mod status;
mod updates;
mod wording;

use crate::parts::{Applicant, CertificateFacts, ServerRow};

/// Every kind of markup injection. All of it must be escaped.
const HOSTILE: &str = "<script>alert(1)</script>\"'><img src=x onerror=y>&amp;{{7*7}}";
const NOW: u64 = 1_795_982_400;

fn frame(at: &'static str) -> PageContext {
    let who = CurrentUser { name: "alice".parse().unwrap(), role: Role::Owner };
    let world = OrderWorld::new(time(NOW));
    let drafting =
        DraftingContext { fleet: world.fleet, owner: world.alice.id, page_kinds: Vec::new(), drafts_to_sign: 0 };
    PageContext::new("A title", at, Some(who), UnixTime::from_secs(NOW)).with_drafting(Some(drafting))
}

/// All modules of the script, concatenated.
fn script() -> String {
    Asset::ALL.iter().filter(|asset| asset.path().ends_with(".js")).map(|asset| asset.text()).collect()
}

/// A file's size on the wire.
fn gzipped_size(asset: Asset) -> usize {
    asset.gzipped().unwrap().len()
}

fn time(secs: u64) -> UnixTime {
    UnixTime::from_secs(secs)
}

fn from_json<T: serde::de::DeserializeOwned>(text: &str) -> T {
    json::from_str(text, 1 << 16, 24).unwrap()
}

fn waiting_machine() -> MachineView {
    let text = serde_json::to_string(HOSTILE).unwrap();
    let fingerprint = "0123456789abcdef".repeat(4);
    json::from_str(
        &format!(
            r#"{{"deviceId":"{id}","fingerprint":"{fingerprint}","verificationCode":"0123-4567-89ab","phase":"Discovered",
            "address":"192.0.2.7","discoveredAt":"{at}","expiresAt":"{end}","inventoryRevision":1,"message":{text},
            "inventory":{{"architecture":"x86_64","bootMode":"Uefi","manufacturer":{text},"model":{text},"serialNumber":{text},
            "logicalCpuCount":4,"memoryBytes":8200000000,"interfaces":[{{"name":"<b>","macAddress":"52:54:00:12:34:56",
            "addresses":[]}}],"disks":[{{"id":"d1","path":"/dev/vda","sizeBytes":1000000000000,"isRemovable":false,
            "isReadOnly":false,"model":{text}}}]}}}}"#,
            id = &fingerprint[..32],
            at = time(NOW - 60),
            end = time(NOW + 600),
        ),
        1 << 16,
        24,
    )
    .unwrap()
}

fn onboarding(machines: Vec<MachineView>) -> OnboardingView {
    OnboardingView {
        announcements: Default::default(),
        server_time: time(NOW),
        window_expires_at: Some(time(NOW + 300)),
        worker: WorkerView {
            ready: false,
            checked_at: None,
            message: lucia_people::api::host_api::Message::from_str_lossy(HOSTILE),
        },
        machines,
    }
}

/// Approved, so that the order which admits it can be drafted.
fn approved_machine() -> MachineView {
    let mut machine = waiting_machine();
    machine.phase = lucia_proto::node::phase::MachinePhase::Approved;
    machine.task = Some(from_json(&format!(
        r#"{{"taskId":"00000000-0000-4000-8000-000000000000","phase":"Approved","hostname":"web-1","diskId":"d1",
        "replaces":"{}","authorityExpiresAt":"{}"}}"#,
        "ab".repeat(16),
        time(NOW + 60)
    )));
    machine
}

fn node_line() -> NodeLine {
    NodeLine {
        node_id: "0123456789abcdef0123456789abcdef".parse().unwrap(),
        hostname: "n1".parse().unwrap(),
        new_hostname: None,
        former_hostname: None,
        rename_step: None,
        refused: None,
        verification_code: "0123-4567-89ab".parse().unwrap(),
        state: Liveness::Online,
        address: None,
        last_seen_at: Some(time(NOW - 10)),
        certificate_expires_at: Some(time(NOW + 5 * 24 * 3600)),
        frozen: false,
        attention: None,
        removing: false,
        removal: None,
        failed_units: None,
        systemd_unreachable: false,
        has_invalid_policy: false,
        rejected_clone_address: None,
        stalled_update: None,
        agent_update: None,
        unmeasured_disks: Vec::new(),
        ignored_disks: Vec::new(),
        changed_thresholds: Default::default(),
        trends: Default::default(),
        swap_percent: None,
        record_conflicts: Vec::new(),
        unprovisioned: None,
        muted_until: None,
        mutes: Default::default(),
        usage_unknown: false,
        directory: None,
    }
}

fn server_row() -> ServerRow {
    let sample = from_json(&format!(
        r#"{{"at":"{}","memoryTotalBytes":4,"memoryAvailableBytes":2,"loadAverage":0.25}}"#,
        time(NOW)
    ));
    let orders = r#"{"bundleVersion":1,"rosterVersion":5,"rosterNewest":5,"asks":false}"#;
    ServerRow {
        interface: None,
        line: node_line(),
        sample: Some(sample),
        loads: [Some(0.25); 12],
        usage: None,
        failed_check: None,
        software: None,
        directory: None,
        orders: Some(from_json(orders)),
        refused: Vec::new(),
    }
}

/// A frozen, lapsed node with every field set. All of its texts come from the node.
fn node_view() -> NodeView {
    let mut line = node_line();
    (line.frozen, line.certificate_expires_at) = (true, Some(time(NOW - 3600)));
    line.new_hostname = Some("n2".parse().unwrap());
    let line = json::to_string(&line).unwrap();
    let text = serde_json::to_string(HOSTILE).unwrap();
    let instance = |digit: &str| {
        let id = digit.repeat(32);
        format!(r#"{{"startId":"{id}","address":"192.0.2.7","firstSeenAt":"{0}","lastSeenAt":"{0}"}}"#, time(NOW - 60))
    };
    from_json(&format!(
        r#"{{"serverTime":"{at}","node":{line},"fingerprint":"{print}","taskId":"00000000-0000-4000-8000-000000000000",
        "osVersion":{text},"directory":{{"state":"Failed","message":{text}}},"samples":[{{"at":"{at}","memoryTotalBytes":4,
        "memoryAvailableBytes":2,"cpuPercent":4.5}}],"gpus":[{{"vendor":"nvidia","model":{text},"memoryBytes":1000,
        "computeCapability":"8.9","uuid":"GPU-00000000-0000-0000-0000-000000000000"}}],"uptimeSeconds":60,
        "runtime":{{"state":"Failed","dockerVersion":"26.1.5","composeVersion":"2.19.1","message":{text}}},
        "frozen":{{"at":"{at}","holders":[{one},{two}]}},
        "renames":[{{"at":"{at}","actor":{text},"names":{{"from":"n0","to":"n1"}}}}]}}"#,
        at = time(NOW),
        print = "0123456789abcdef".repeat(4),
        one = instance("a"),
        two = instance("b"),
    ))
}

fn event() -> EventLine {
    let text = serde_json::to_string(HOSTILE).unwrap();
    from_json(&format!(r#"{{"sequence":1,"at":"{}","kind":{text},"actor":{text}}}"#, time(NOW)))
}

/// A refused order about keys, whose drafter has markup in their name.
fn draft_line(state: DraftState) -> DraftLine {
    let world = OrderWorld::new(time(NOW));
    let draft = world.draft(OrderKind::SshKey, |_| ());
    let read_draft = draft.parse().unwrap();
    let text = serde_json::to_string(HOSTILE).unwrap();
    let mut line: DraftLine = from_json(&format!(
        r#"{{"code":"{}","intent":"{}","kind":"ssh-key","owner":"{owner}","signers":["{owner}"],"state":"drafted",
        "at":"{at}","draftedBy":{text},"outcomes":[{{"nodeId":"{node}","at":"{at}","refused":"kind_forbidden"}}],
        "stages":[{{"nodeId":"{node}","stage":"refused"}}]}}"#,
        read_draft.verification_code(),
        lucia_proto::orders::OrderId::from_head_json(&draft.head_json),
        owner = world.alice.id,
        node = node_line().node_id,
        at = time(NOW),
    ));
    line.state = state;
    line
}

/// The document of an order whose key has markup in its label, in a fleet with this roster.
fn render_order(state: DraftState, roster: &Roster) -> String {
    let world = OrderWorld::new(time(NOW));
    let Body::SshKey(SshKeyOrder::Grant(grant)) = world.body(OrderKind::SshKey) else { panic!("another body") };
    let keys = SshKeyOrder::Grant(GrantKey { label: label(), ..grant });
    let draft = lucia_proto::orders::Draft::new(world.head(OrderKind::SshKey), &Body::SshKey(keys)).unwrap();
    let facts =
        OrderFacts { line: &draft_line(state), read: &draft.parse().unwrap(), roster: Some(roster), names: &names() };
    render(&OrderPage::new(frame("/orders/{code}"), &facts)).unwrap()
}

/// The name of the only node.
fn names() -> std::collections::BTreeMap<NodeId, lucia_proto::base::names::Hostname> {
    [(node_line().node_id, node_line().hostname)].into()
}

fn label() -> lucia_proto::base::bounded::KeyLabel {
    HOSTILE.chars().take(64).collect::<String>().parse().unwrap()
}

fn roster() -> Roster {
    OrderWorld::new(time(NOW)).roster.roster().clone()
}

/// The only node, with or without one key in each condition.
fn node_states(has_keys: bool) -> lucia_people::api::states::NodeStates {
    let (id, text, at) = (node_line().node_id, serde_json::json!(label()), time(NOW - 20));
    let line = |condition: &str| {
        serde_json::json!({"condition": condition, "status": {
            "kind": "ssh-key", "subject": {"name": text, "scope": text}, "problem": (condition == "skipped").then_some(&text),
            "origin": {"order": format!("{id}{id}"), "signedAt": at, "signers": [], "label": text},
        }})
    };
    let conditions = ["revoked", "orphaned", "skipped", "ordered", "installed"];
    let lines: Vec<_> = conditions.into_iter().filter(|_| has_keys).map(line).collect();
    let reported_at = has_keys.then_some(at);
    let node =
        serde_json::json!({"nodeId": id, "hostname": node_line().hostname, "reportedAt": reported_at, "lines": lines});
    serde_json::from_value(node).unwrap()
}

fn applicant() -> Applicant {
    Applicant {
        name: "carol".parse().unwrap(),
        is_passkey: false,
        code: "0123-4567-89ab".parse().unwrap(),
        fingerprint: "0123456789abcdef".repeat(4).parse().unwrap(),
        until: time(NOW + 600),
    }
}

fn session() -> SessionView {
    from_json(&format!(
        r#"{{"code":"0123-4567-89ab","owner":"alice","role":"owner","passkey":"0123-4567-89ab","address":"192.0.2.7",
        "since":"{0}","usedAt":"{0}","expiresAt":"{1}","current":true}}"#,
        time(NOW),
        time(NOW + 600)
    ))
}

fn read_only() -> lucia_people::api::read_only::ReadOnlyView {
    from_json(&format!(
        r#"{{"code":"1a2b-3c4d-5e6f","owner":"alice","scope":"with-logs","address":"192.0.2.8","since":"{0}",
        "usedAt":"{0}","expiresAt":"{1}"}}"#,
        time(NOW),
        time(NOW + 600)
    ))
}

fn passkey() -> PasskeyView {
    let text = serde_json::to_string(&label()).unwrap();
    from_json(&format!(r#"{{"code":"0123-4567-89ab","label":{text},"addedAt":"{}"}}"#, time(NOW)))
}

fn escaped(text: &str) -> String {
    text.replace('&', "&#38;").replace('<', "&#60;").replace('>', "&#62;").replace('"', "&#34;").replace('\'', "&#39;")
}

/// Every document, fully populated.
fn documents() -> Vec<(&'static str, String)> {
    let text = |document: Result<String, Refusal>| document.unwrap();
    let (view, event) = (node_view(), event());
    let why = Diagnosis::from_view(&view, &[draft_line(DraftState::Refused)]);
    let certificate = CertificateFacts { from: time(NOW - 60), serial: "01".to_owned(), sha256: Digest::ZERO };
    let facts = ServerFacts { view: &view, why: &why, events: &[event], certificate: Some(&certificate), agent: None };
    let lines = [draft_line(DraftState::Drafted)];
    vec![
        ("servers", text(render(&ServersPage::new(frame("/"), &onboarding(vec![waiting_machine()]), &[server_row()])))),
        ("server", text(render(&ServerPage::new(frame("/servers/{id}"), &facts)))),
        ("machine", text(render(&MachinePage::new(frame("/devices/{id}"), &waiting_machine(), None)))),
        ("approved", text(render(&MachinePage::new(frame("/devices/{id}"), &approved_machine(), None)))),
        ("orders", lists::orders(&lines)),
        ("order", render_order(DraftState::Drafted, &roster())),
        ("keys", text(render(&KeysPage::new(frame("/keys"), &[node_states(true)])))),
        ("owners", text(render(&OwnersPage::new(frame("/owners"), Some(&roster()), &[applicant()], "URL")))),
        ("audit", lists::audit(&[lists::plain_act()])),
        ("add-server", text(render(&AddServerPage::new(frame("/add-server"), &onboarding(vec![]), &[node_line()])))),
        ("join-tokens", join_tokens::render_page(frame("/join-tokens"), Some(&join_tokens::tokens()))),
        ("sign-in", text(render(&SignInPage::new(PageContext::new("Sign in", "", None, time(NOW)), Some("c.test"))))),
        (
            "account",
            text(render(
                &AccountPage::new(frame("/account"), Some("c.test"), &[passkey()], &[session()], None)
                    .with_cli_sessions_and_tokens(&[read_only()], &[wording::token()]),
            )),
        ),
        ("removed", wording::render_removed()),
        ("trouble", text(render(&ErrorPage::new(frame(""), HOSTILE)))),
    ]
}

#[test]
fn text_from_a_node_is_never_markup() {
    for (name, text) in documents().into_iter().chain(jobs::documents(&frame(""))).chain(updates::documents(&frame("")))
    {
        for markup in ["<script>alert", "<img", "onerror=y>", "<b>"] {
            assert!(!text.contains(markup), "{name} holds {markup}");
        }
    }
    // Text from a machine, a drafter or a label is always shown verbatim.
    for name in ["servers", "server", "machine", "orders", "order", "keys", "account", "removed", "trouble"] {
        let (_, text) = documents().into_iter().find(|(other, _)| *other == name).unwrap();
        assert!(text.contains("&#60;script&#62;alert(1)"), "{name}");
    }
}

#[test]
fn documents_have_landmarks_and_no_inline_code() {
    for (name, text) in documents().into_iter().chain(jobs::documents(&frame(""))).chain(updates::documents(&frame("")))
    {
        let lower = text.to_ascii_lowercase();
        for inline in ["style=", "<style", "onclick", "javascript:", "http://", "https://", "<iframe"] {
            assert!(!lower.contains(inline), "{name} holds {inline}");
        }
        assert_eq!(lower.matches("<script").count(), 1, "{name}");
        for mark in [
            "<!doctype html>",
            "lang=\"en\"",
            "<main",
            "<h1>",
            "href=\"#main\"",
            "aria-live",
            "name=\"viewport\"",
            "<title>",
        ] {
            assert!(lower.contains(mark), "{name} lacks {mark}");
        }
        // Every input has a label, and ids are unique.
        let ids: Vec<&str> = lower.split(" id=\"").skip(1).filter_map(|rest| rest.split('"').next()).collect();
        let set: std::collections::BTreeSet<&str> = ids.iter().copied().collect();
        assert_eq!(set.len(), ids.len(), "{name}: {ids:?}");
        for label in lower.split("for=\"").skip(1).filter_map(|rest| rest.split('"').next()) {
            assert!(set.contains(label), "{name}: a label for {label}");
        }
    }
    for forbidden in ["innerHTML", "outerHTML", "insertAdjacentHTML", "eval(", "document.write", "http://", "https://"]
    {
        assert!(!script().contains(forbidden), "{forbidden}");
    }
    assert!(!Asset::Style.text().contains("url(") && !Asset::Style.text().contains("@import"));
}

#[test]
fn the_page_of_300_nodes_stays_under_150_kib() {
    // Only the documents that use these load them.
    let lazy = [
        Asset::Alerts,
        Asset::Jobs,
        Asset::Updates,
        Asset::UpdatesStyle,
        Asset::Logs,
        Asset::Export,
        Asset::Scripts,
        Asset::Services,
        Asset::ListStyle,
        Asset::Passkeys,
    ];
    let files: usize = Asset::ALL.iter().filter(|asset| !lazy.contains(asset)).map(|asset| gzipped_size(*asset)).sum();
    let list = render(&ServersPage::new(
        frame("/"),
        &onboarding(vec![waiting_machine()]),
        &(0..300).map(servers::varied_row).collect::<Vec<_>>(),
    ))
    .unwrap();
    let uncompressed: usize = Asset::ALL.iter().map(|asset| asset.text().len()).sum();
    assert!(uncompressed + list.len() < 600 * 1024, "{uncompressed} + {}", list.len());
    let list = gzip(&list).unwrap();
    assert!(files + list.len() < 150 * 1024, "{files} + {}", list.len());
    for (name, text) in documents() {
        let files = if text.contains(Asset::Keys.path()) { files } else { files - gzipped_size(Asset::Keys) };
        let files = files + lazy_asset_bytes(&text);
        assert!(files + text.len() < 60 * 1024, "{name}: {files} + {}", text.len());
    }
    for (name, text) in updates::documents(&frame("")) {
        let more: usize =
            [Asset::Updates, Asset::UpdatesStyle, Asset::Logs].iter().map(|asset| gzipped_size(*asset)).sum();
        assert!(files - gzipped_size(Asset::Keys) + more + text.len() < 72 * 1024, "{name}: {}", text.len());
    }
    for (name, text) in jobs::documents(&frame("")) {
        assert!(files + gzipped_size(Asset::Jobs) + text.len() < 72 * 1024, "{name}: {files} + {}", text.len());
    }
}

/// Bytes of the files that only Orders, Audit and Account load.
fn lazy_asset_bytes(document: &str) -> usize {
    let marks =
        [(Asset::Export, "module=\"export"), (Asset::ListStyle, "lists.css"), (Asset::Passkeys, "module=\"passkeys")];
    marks.iter().filter(|(_, mark)| document.contains(mark)).map(|(asset, _)| gzipped_size(*asset)).sum()
}

#[test]
fn empty_lists_show_guidance() {
    let closed = OnboardingView { window_expires_at: None, ..onboarding(vec![]) };
    let mut view = node_view();
    view.samples.clear();
    let why = Diagnosis::from_view(&view, &[]);
    let bare = ServerFacts { view: &view, why: &why, events: &[], certificate: None, agent: None };
    let empty = [
        render(&ServersPage::new(frame("/"), &closed, &[])),
        render(&KeysPage::new(frame("/keys"), &[])),
        Ok(lists::orders(&[])),
        render(&OwnersPage::new(frame("/owners"), None, &[], "https://192.0.2.1:8443")),
        Ok(lists::audit(&[])),
        render(&AddServerPage::new(frame("/add-server"), &closed, &[])),
        render(&AccountPage::new(frame("/passkeys"), Some("c.test"), &[], &[], None)),
        render(&ServerPage::new(frame("/servers/{id}"), &bare)),
    ];
    for text in empty {
        assert!(text.unwrap().contains("class=\"empty\""));
    }
    // Only what needs attention is flagged.
    let calm = format_live_cells(&server_row(), time(NOW));
    assert_eq!((calm.state.as_str(), calm.tone, calm.look.as_str()), ("Online", Tone::Ok, ""));
    assert_eq!(
        (calm.certificate.as_str(), calm.memory.as_str(), calm.load.as_str()),
        (words::format_duration(std::time::Duration::from_secs(5 * 86_400)).as_str(), "50 %", "0.2")
    );
    let mut worse = ServerRow { sample: None, ..server_row() };
    let line = &mut worse.line;
    (line.frozen, line.state, line.certificate_expires_at) = (true, Liveness::Stale, Some(time(NOW - 1)));
    line.new_hostname = Some("n2".parse().unwrap());
    let frozen = format_live_cells(&worse, time(NOW));
    let looks: Vec<&str> = frozen.look.split("; ").collect();
    assert!(looks.len() == 3 && looks[1].contains("10 s") && !frozen.look.contains("n2"), "{looks:?}");
    worse.line.frozen = false;
    let resolved = format_live_cells(&worse, time(NOW));
    assert!(resolved.name == "n1" && resolved.look.contains("n2"), "{}", resolved.look);
}

fn attribute(rest: &str, name: &str) -> String {
    let (_, value) = rest.split_once(&format!("{name}=\"")).unwrap();
    value.split('"').next().unwrap().replace("&#34;", "\"")
}

/// The body of each order that a document drafts.
fn draftable_orders(text: &str) -> Vec<(OrderKind, Body)> {
    let buttons = text.split("data-act=\"draft\"").skip(1);
    buttons
        .map(|rest| {
            let kind = OrderKind::from_name(&attribute(rest, "data-kind")).unwrap();
            (kind, Body::parse(kind, &attribute(rest, "data-body")).unwrap())
        })
        .collect()
}

#[test]
fn rename_uses_an_order_if_the_agent_supports_it() {
    let mut view = node_view();
    (view.node.frozen, view.frozen) = (false, None);
    let why = Diagnosis::from_view(&view, &[]);
    for (supported, former, step, want) in [
        (true, None, None, Some("n1 n2")),
        (true, Some("n0"), Some(RenameStep::Node), Some("n1 n0")),
        (true, Some("n0"), Some(RenameStep::Heartbeat), None),
        (false, None, None, None),
    ] {
        view.node.rename_step = step;
        view.node.former_hostname = former.map(|name| name.parse().unwrap());
        let agent = format!(
            r#"{{"nodeId":"{}","hostname":"n1","kinds":[{{"kind":"rename","carried":{supported}}}]}}"#,
            view.node.node_id
        );
        let agent = serde_json::from_str(&agent).unwrap();
        let facts = ServerFacts { view: &view, why: &why, events: &[], certificate: None, agent: Some(&agent) };
        let text = render(&ServerPage::new(frame("/servers/{id}"), &facts)).unwrap();
        let names = draftable_orders(&text).into_iter().find_map(|(_, body)| {
            let Body::Rename(rename) = body else { return None };
            Some(format!("{} {}", rename.hostname, rename.new_hostname))
        });
        assert_eq!(names.as_deref(), want);
    }
}

#[test]
fn server_page_explains_problems_and_offers_valid_orders() {
    let documents = documents();
    let text = |name: &str| &documents.iter().find(|(other, _)| *other == name).unwrap().1;
    let server = text("server");
    let why = Diagnosis::from_view(&node_view(), &[draft_line(DraftState::Refused)]);
    assert!(why.frozen && matches!(why.findings[..], [Finding::Lapsed(..), _]), "{why:?}");
    for hint in why.findings.iter().map(ToString::to_string).chain(["policy allow ssh-key".to_owned()]) {
        let mut parts = words::split_text_and_code_spans(&hint).into_iter().flat_map(<[String; 2]>::from);
        assert!(parts.all(|part| server.contains(&escaped(&part))), "{hint}");
    }
    for mark in ["(kind_forbidden)", "n0"] {
        assert!(server.contains(mark), "{mark}");
    }
    let kinds: Vec<OrderKind> = draftable_orders(server).into_iter().map(|(kind, _)| kind).collect();
    use OrderKind::{Admit, CloneDecision, ReleaseLapse, RemoveIdentity};
    assert_eq!(kinds, [CloneDecision, CloneDecision, CloneDecision, ReleaseLapse, RemoveIdentity]);
    let mut view = node_view();
    (view.node.frozen, view.frozen) = (false, None);
    view.node.certificate_expires_at = Some(time(NOW + 6 * 24 * 3600));
    let why = Diagnosis::from_view(&view, &[]);
    let facts = ServerFacts { view: &view, why: &why, events: &[], certificate: None, agent: None };
    let well = render(&ServerPage::new(frame("/servers/{id}"), &facts)).unwrap();
    assert_eq!(draftable_orders(&well).into_iter().map(|(kind, _)| kind).collect::<Vec<_>>(), [RemoveIdentity]);
    // Only an owner can draft, and only with a roster.
    let viewer = CurrentUser { name: "victor".parse().unwrap(), role: Role::Viewer };
    for who in [Some(viewer), frame("").who] {
        let plain = PageContext::new("n1", "/servers/{id}", who, time(NOW));
        let facts = ServerFacts {
            view: &node_view(),
            why: &Diagnosis::from_view(&node_view(), &[]),
            events: &[],
            certificate: None,
            agent: None,
        };
        assert_eq!(draftable_orders(&render(&ServerPage::new(plain, &facts)).unwrap()), []);
    }
    // A waiting machine is approved first. The order that admits it then names the node it replaces.
    assert_eq!(draftable_orders(text("machine")), []);
    let admitted = draftable_orders(text("approved"));
    let [(Admit, Body::Admit(admit))] = admitted.as_slice() else { panic!("{admitted:?}") };
    // Once it is drafted it is not drafted again.
    let waiting = draft_line(DraftState::Drafted);
    let again = render(&MachinePage::new(frame("/devices/{id}"), &approved_machine(), Some(&waiting))).unwrap();
    assert!(draftable_orders(&again).is_empty() && again.contains(&format!("/orders/{}", waiting.code)));
    assert_eq!((admit.hostname.as_str(), admit.replaces.as_ref().map(|old| old.as_str().len())), ("web-1", Some(32)));
}

#[test]
fn order_page_explains_where_to_sign() {
    let mut world = OrderWorld::new(time(NOW));
    let closed = render_order(DraftState::Drafted, world.roster.roster());
    let origin = OrderWorld::origin();
    assert!(closed.contains("luciactl sign ") && closed.contains("page-kinds") && !closed.contains(origin.as_str()));
    world.change_roster(|roster| roster.page_kinds = vec![OrderKind::SshKey].into());
    let open = render_order(DraftState::Drafted, world.roster.roster());
    assert!(open.contains("luciactl sign ") && open.contains(origin.as_str()) && !open.contains("page-kinds"));
    world.change_roster(|roster| roster.page_kinds = vec![OrderKind::Admit].into());
    assert_eq!(render_order(DraftState::Drafted, world.roster.roster()), closed, "another kind allows nothing here");
    // It shows what its bytes say. Once signed, it no longer explains how to sign.
    for words in ["Allows this SSH key to log in as alice", "Dated", "kind_forbidden", "alice"] {
        assert!(closed.contains(words), "{words}");
    }
    for (state, over) in [(DraftState::Signed, "false"), (DraftState::Done, "true"), (DraftState::Refused, "true")] {
        let text = render_order(state, world.roster.roster());
        assert!(!text.contains("luciactl sign ") && text.contains(&format!("data-over=\"{over}\"")), "{state:?}");
    }
}

#[test]
fn owners_page_shows_applicants_and_the_approve_command() {
    let text = render(&OwnersPage::new(frame("/owners"), None, &[applicant()], "https://192.0.2.1:8443")).unwrap();
    assert!(text.contains(r#"worker owner approve 0123-4567-89ab <span class="whole">--fingerprint HEX"#));
    assert!(text.contains("carol"));
}
