//! What each document says, one file a document. `UPDATE_EXPECT=1 cargo test -p lucia-controller --lib snapshot` writes
//! them.

use std::fmt::Write as _;

use expect_test::expect_file;
use lucia_people::api::announcements::AnnouncementView;
use lucia_proto::node::inventory::InventoryFields;
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::node::registration::MachineCa;
use lucia_proto::test_support::TestCa;

use super::*;
use crate::parts::PasskeyStatus;

/// Tags that do not end a line.
const INLINE: [&str; 11] = ["a", "button", "code", "input", "label", "path", "small", "span", "strong", "svg", "time"];

/// Extracts a document's text without the common frame: one line per block, with attributes in brackets.
fn extract_text(html: &str) -> String {
    let (_, mut rest) = html.split_once("</noscript>").unwrap();
    let mut lines = String::new();
    while let Some((before, tag)) = rest.split_once('<') {
        lines.push_str(before);
        let (tag, after) = tag.split_once('>').unwrap();
        let name = tag.trim_start_matches('/').split([' ', '\n']).next().unwrap();
        match name {
            "td" | "th" if tag.starts_with('/') || lines.ends_with('\n') => (),
            "td" | "th" => lines.push_str(" | "),
            name if INLINE.contains(&name) => (),
            _ => lines.push('\n'),
        }
        let attributes = tag.split("=\"").collect::<Vec<_>>();
        for pair in attributes.windows(2) {
            let name = pair[0].rsplit(' ').next().unwrap();
            let value = pair[1].split('"').next().unwrap();
            if ["title", "aria-label", "placeholder", "data-words"].contains(&name) {
                write!(lines, "[{name}: {value}] ").unwrap();
            }
        }
        rest = after;
    }
    let decoded = lines.replace("&#34;", "\"").replace("&#39;", "'");
    let lines = decoded.lines().map(str::trim).filter(|line| !line.is_empty());
    lines.map(|line| format!("{line}\n")).collect()
}

/// Joins the states of one document.
pub(super) fn join_states(documents: &[(&str, String)]) -> String {
    documents.iter().map(|(name, html)| format!("--- {name}\n{}\n", extract_text(html))).collect()
}

pub(super) fn viewer(at: &'static str) -> PageContext {
    PageContext::new(
        "A title",
        at,
        Some(CurrentUser { name: "victor".parse().unwrap(), role: Role::Viewer }),
        time(NOW),
    )
}

/// The full document of [`documents`] with this name.
fn full_document(name: &str) -> (&'static str, String) {
    ("full", documents().into_iter().find(|(other, _)| *other == name).unwrap().1)
}

fn rendered<T: Template>(name: &'static str, document: T) -> (&'static str, String) {
    (name, render(&document).unwrap())
}

fn closed_window() -> OnboardingView {
    OnboardingView { window_expires_at: None, ..onboarding(vec![]) }
}

#[test]
fn servers() {
    let none = rendered("no node, the window closed", ServersPage::new(frame("/"), &closed_window(), &[]));
    let open = rendered("no node, the window open", ServersPage::new(frame("/"), &onboarding(vec![]), &[]));
    let machine = |number: u8| AnnouncementView {
        ca: MachineCa::from_pem(&TestCa::with_keys(time(NOW), number).root_pem()).unwrap(),
        name: if number > 1 { "twin" } else { "edge-1" }.parse().unwrap(),
        api_address: "192.0.2.7:9505".parse().unwrap(),
        source: [192, 0, 2, 7].into(),
        announced_at: time(NOW - 60),
        trusted_by: None,
        hostname: None,
        is_name_shared: number > 1,
    };
    let announced = OnboardingView { announcements: (1..=4).map(machine).collect(), ..closed_window() };
    let add_server = render(&AddServerPage::new(frame("/add-server"), &announced, &[])).unwrap();
    assert!(
        add_server.contains(announced.announcements[0].code().as_str()) && !add_server.contains("data-key=\"none\"")
    );
    let announced = rendered("announced machines", ServersPage::new(frame("/"), &announced, &[]));
    expect_file!["snapshots/servers.txt"].assert_eq(&join_states(&[full_document("servers"), none, open, announced]));
}

#[test]
fn server() {
    let mut well = node_view();
    (well.node.frozen, well.frozen, well.node.new_hostname, well.directory) = (false, None, None, None);
    well.node.certificate_expires_at = Some(time(NOW + 6 * 24 * 3600));
    well.orders = server_row().orders;
    well.samples.clear();
    let of = |name, view: &NodeView, frame| {
        let why = Diagnosis::from_view(view, &[]);
        rendered(
            name,
            ServerPage::new(frame, &ServerFacts { view, why: &why, events: &[], certificate: None, agent: None }),
        )
    };
    let bare = of("well, nothing measured, no certificate", &well, frame("/servers/{id}"));
    let viewed = of("seen twice, for a viewer", &node_view(), viewer("/servers/{id}"));
    expect_file!["snapshots/server.txt"].assert_eq(&join_states(&[full_document("server"), bare, viewed]));
}

#[test]
fn machine_page() {
    let of = |name, machine: &MachineView, line: Option<&DraftLine>| {
        rendered(name, MachinePage::new(frame("/devices/{id}"), machine, line))
    };
    let waiting = draft_line(DraftState::Drafted);
    let runs = MachineView { running: true, ..waiting_machine() };
    let system = r#"{"os":"Debian <b>13","kernel":"6.12.0","requestedName":"web-2","wantsDirectory":false}"#;
    let inventory = InventoryFields { system: serde_json::from_str(system).unwrap(), ..(*runs.inventory).clone() };
    let twin = serde_json::from_str(r#"{"hostname":"web-1","verificationCode":"1a2b-3c4d-5e6f"}"#).unwrap();
    let joins = MachineView { inventory: inventory.try_into().unwrap(), same_machine_id: twin, ..runs.clone() };
    let mut installs = approved_machine();
    installs.task.as_mut().unwrap().progress_expires_at = Some(time(NOW + 900));
    let asks = MachineView { phase: MachinePhase::AwaitingEnrollment, ..approved_machine() };
    expect_file!["snapshots/machine.txt"].assert_eq(&join_states(&[
        full_document("machine"),
        of("running", &runs, None),
        of("joining", &joins, None),
        rendered("for a viewer", MachinePage::new(viewer("/devices/{id}"), &waiting_machine(), None)),
        of("approved", &approved_machine(), None),
        of("with its permission", &installs, None),
        of("its admission drafted", &asks, Some(&waiting)),
        of("its admission signed", &asks, Some(&draft_line(DraftState::Signed))),
        of("its admission done", &asks, Some(&draft_line(DraftState::Done))),
    ]));
}

#[test]
fn orders() {
    let lines: Vec<DraftLine> = [DraftState::Drafted, DraftState::Signed, DraftState::Done, DraftState::Refused]
        .into_iter()
        .map(|state| DraftLine { about: Some("alice: +laptop".parse().unwrap()), ..draft_line(state) })
        .chain([wording::nobody_left()])
        .collect();
    let all = ("of each state", lists::orders(&lists::with_unique_codes(lines)));
    let none = ("none", lists::orders(&[]));
    expect_file!["snapshots/orders.txt"].assert_eq(&join_states(&[all, none]));
}

#[test]
fn order() {
    let mut world = OrderWorld::new(time(NOW));
    let closed = render_order(DraftState::Drafted, world.roster.roster());
    world.change_roster(|roster| roster.page_kinds = vec![OrderKind::SshKey].into());
    let roster = world.roster.roster();
    let handed_out = passkey::render_unsigned_order(roster, &[], |line, _| {
        (line.state, line.handed_out) = (DraftState::Signed, true);
        line.outcomes.clear();
    });
    expect_file!["snapshots/order.txt"].assert_eq(&join_states(&[
        ("signed on no page", closed),
        ("signed on another page", render_order(DraftState::Drafted, roster)),
        ("signed on this page", passkey::render_unsigned_order(roster, &[OrderKind::SshKey], |_, _| ())),
        ("handed out", handed_out),
        ("nobody left", wording::order_nobody_left()),
    ]));
}

#[test]
fn keys() {
    let none = rendered("none", KeysPage::new(frame("/keys"), &[]));
    let unknown = rendered("no report, for a viewer", KeysPage::new(viewer("/keys"), &[node_states(false)]));
    expect_file!["snapshots/keys.txt"].assert_eq(&join_states(&[full_document("keys"), unknown, none]));
}

#[test]
fn owners() {
    let none = rendered("no roster", OwnersPage::new(frame("/owners"), None, &[], "https://192.0.2.1:8443"));
    expect_file!["snapshots/owners.txt"].assert_eq(&join_states(&[full_document("owners"), none]));
}

#[test]
fn audit() {
    let (empty, refused) = (("empty", lists::audit(&[])), ("refused", lists::audit(&[lists::refused_act()])));
    let folded = ("an order", lists::audit(&[lists::script_act("uptime", 2)]));
    expect_file!["snapshots/audit.txt"].assert_eq(&join_states(&[full_document("audit"), refused, folded, empty]));
}

#[test]
fn add_server() {
    let closed = rendered("closed", AddServerPage::new(frame("/add-server"), &closed_window(), &[]));
    let viewed = rendered("for a viewer", AddServerPage::new(viewer("/add-server"), &onboarding(vec![]), &[]));
    expect_file!["snapshots/add-server.txt"].assert_eq(&join_states(&[full_document("add-server"), closed, viewed]));
}

#[test]
fn join_tokens() {
    let empty = ("none, for a viewer", join_tokens::render_page(viewer("/join-tokens"), Some(&[])));
    let unknown = ("unknown", join_tokens::render_page(viewer("/join-tokens"), None));
    expect_file!["snapshots/join-tokens.txt"].assert_eq(&join_states(&[full_document("join-tokens"), empty, unknown]));
}

#[test]
fn account() {
    let mut open = frame("/passkeys");
    open.drafting.as_mut().unwrap().page_kinds = vec![OrderKind::SshKey];
    let of = |name, frame, passkey_request| {
        rendered(name, AccountPage::new(frame, Some("c.test"), &[], &[], passkey_request))
    };
    let waiting = AccountPage::new(frame("/passkeys"), Some("c.test"), &[], &[], None)
        .with_pending_passkeys(vec![passkey::waiting_passkey()]);
    expect_file!["snapshots/account.txt"].assert_eq(&join_states(&[
        full_document("account"),
        rendered("others wait", waiting),
        rendered("under an address", AccountPage::new(frame("/account"), None, &[], &[], None)),
        of("orders signed on this page", open, None),
        of("asked, for a viewer", viewer("/passkeys"), Some(PasskeyStatus::Pending)),
        of("confirmed, for a viewer", viewer("/passkeys"), Some(PasskeyStatus::Confirmed)),
        of("gone, for a viewer", viewer("/passkeys"), Some(PasskeyStatus::Gone)),
    ]));
}

#[test]
fn removed() {
    expect_file!["snapshots/removed.txt"].assert_eq(&join_states(&[full_document("removed")]));
}

#[test]
fn sign_in() {
    let under_an_address =
        rendered("under an address", SignInPage::new(PageContext::new("Sign in", "", None, time(NOW)), None));
    expect_file!["snapshots/sign-in.txt"].assert_eq(&join_states(&[full_document("sign-in"), under_an_address]));
}

#[test]
fn trouble() {
    expect_file!["snapshots/trouble.txt"].assert_eq(&join_states(&[full_document("trouble")]));
}
