//! What a person reads: rows to compare, the next step, and names and words instead of codes.

use std::time::Duration;

use lucia_people::diagnosis::NextStep;

use super::*;

pub(super) fn token() -> lucia_people::api::token::TokenView {
    from_json(&format!(
        r#"{{"code":"0123-4567-89ab","name":"prometheus","owner":"alice","scopes":["status","nodes"],"addedAt":"{0}",
        "expiresAt":"{1}"}}"#,
        time(NOW),
        time(NOW + 600)
    ))
}

#[test]
fn fingerprint_is_shown_in_rows_never_in_commands() {
    let print = "0123456789abcdef".repeat(4);
    let half = "<span>0123 4567 89ab cdef</span>";
    let documents = documents();
    for name in ["servers", "server", "machine", "approved", "owners"] {
        let (_, text) = documents.iter().find(|(other, _)| *other == name).unwrap();
        assert!(text.contains(&format!("<code>{half} {half}</code><code>{half} {half}</code>")), "{name}");
    }
    for (name, text) in &documents {
        assert!(!text.contains(&format!("--fingerprint {print}")), "{name}");
    }
    assert!(!script().contains("--fingerprint $"), "nor by what the script says");
}

#[test]
fn machine_page_shows_only_the_next_step() {
    let document = |machine: &MachineView| render(&MachinePage::new(frame("/devices/{id}"), machine, None)).unwrap();
    let waits = document(&waiting_machine());
    let steps = ["id=\"compare\"", "id=\"approve\""];
    assert!(steps.iter().all(|step| waits.contains(step)), "{waits}");
    let mut approved = approved_machine();
    let next = |machine: &MachineView, is: fn(&NextStep) -> bool| {
        let (next, text) = (NextStep::for_machine(machine, time(NOW)), document(machine));
        assert!(is(&next) && text.contains(&escaped(&next.to_sentence())), "{next:?}: {text}");
        assert!(!steps.iter().any(|step| text.contains(step)), "{text}");
    };
    next(&approved, |next| *next == NextStep::AwaitGrantRequest(Some(Duration::from_secs(60))));
    approved.task.as_mut().unwrap().progress_expires_at = Some(time(NOW + 900));
    next(&approved, |next| *next == NextStep::AwaitInstall(Some(Duration::from_secs(900))));
    // A machine that has requested its certificate is admitted first, and then waits for no one.
    approved.phase = lucia_proto::node::phase::MachinePhase::AwaitingEnrollment;
    let sign = format!("luciactl sign {}", draft_line(DraftState::Drafted).code);
    let mut sentences = std::collections::BTreeSet::from([NextStep::for_machine(&approved, time(NOW)).to_sentence()]);
    for state in [DraftState::Drafted, DraftState::Signed, DraftState::Done] {
        let text = render(&MachinePage::new(frame("/devices/{id}"), &approved, Some(&draft_line(state)))).unwrap();
        let lead = text.split_once("<p class=\"lead\">").unwrap().1.split("</p>").next().unwrap();
        assert_eq!(lead.contains(&sign), state == DraftState::Drafted, "{lead}");
        assert!(sentences.insert(lead.split_once("</span> ").unwrap().1.to_owned()), "{lead}");
    }
}

#[test]
fn chart_line_at_maximum_is_not_clipped() {
    let sample = from_json(&format!(
        r#"{{"at":"{}","memoryTotalBytes":4,"memoryAvailableBytes":0,"cpuPercent":100.0}}"#,
        time(NOW)
    ));
    let view = NodeView { samples: vec![sample], ..node_view() };
    let why = Diagnosis::from_view(&view, &[]);
    let facts = ServerFacts { view: &view, why: &why, events: &[], certificate: None, agent: None };
    let text = render(&ServerPage::new(frame("/servers/{id}"), &facts)).unwrap();
    // The line is two units wide, half on each side of its points.
    assert!(text.contains("points=\"300.0,0.0 ") && text.contains("viewBox=\"-2 -2 304 64\""), "{text}");
}

#[test]
fn the_list_counts_what_a_servers_document_lists() {
    let view = node_view();
    let drafts = [draft_line(DraftState::Refused)];
    let why = Diagnosis::from_view(&view, &drafts);
    let refused =
        lucia_people::diagnosis::refused_orders_by_node(&drafts).remove(&view.node.node_id).unwrap_or_default();
    let sample = view.samples.last().copied();
    let (line, directory, orders) = (view.node.clone(), view.directory.clone(), view.orders.clone());
    let row = ServerRow {
        interface: None,
        line,
        sample,
        usage: None,
        loads: [None; 12],
        directory,
        orders,
        refused,
        failed_check: None,
        software: None,
    };
    assert_eq!(format_live_cells(&row, time(NOW)).look, why.problem_summaries().join("; "));
    assert!(
        !why.refused.is_empty() && why.problem_summaries().len() == why.findings.len() + 2,
        "{:?}",
        why.problem_summaries()
    );
    let list = render(&ServersPage::new(frame("/"), &onboarding(vec![]), &[row])).unwrap();
    assert!(list.contains("<strong>1</strong> attention") && list.contains("<title>(1) "), "{list}");
}

#[test]
fn tokens_are_listed_with_add_and_remove_actions() {
    let with = |tokens: &[lucia_people::api::token::TokenView]| {
        render(
            &AccountPage::new(frame("/account"), Some("c.test"), &[], &[], None)
                .with_cli_sessions_and_tokens(&[], tokens),
        )
        .unwrap()
    };
    let (none, one) = (with(&[]), with(&[token()]));
    assert!(none.contains("luciactl account token add NAME") && !none.contains("remove-token"));
    for words in ["prometheus", "nodes, status", "10 min"] {
        assert!(one.contains(&format!(">{words}</t")), "{words}");
    }
    assert!(one.contains("luciactl account token add NAME") && one.contains("data-act=\"remove-token\""));
}

/// An order about one node, which was removed.
pub(super) fn nobody_left() -> DraftLine {
    let node_id = OrderWorld::new(time(NOW)).node.node_id.clone();
    let hostname = Some("web-1".parse().unwrap());
    let gone = lucia_people::api::owner_api::RemovedNode { node_id, hostname, removed_at: Some(time(NOW - 60)) };
    DraftLine { outcomes: Vec::new(), stages: Vec::new(), gone: vec![gone], ..draft_line(DraftState::NobodyLeft) }
}

/// Its document.
pub(super) fn order_nobody_left() -> String {
    let draft = OrderWorld::new(time(NOW)).draft(OrderKind::SshKey, |_| ());
    let facts = OrderFacts { line: &nobody_left(), read: &draft.parse().unwrap(), roster: None, names: &names() };
    render(&OrderPage::new(frame("/orders/{code}"), &facts)).unwrap()
}

#[test]
fn order_without_remaining_nodes_names_the_removed() {
    let (line, text) = (nobody_left(), order_nobody_left());
    let words = orders::describe_state_and_next_step(&line);
    assert!(words.contains("web-1") && words.contains(&time(NOW - 60).to_string()), "{words}");
    assert!(text.contains(&format!("data-words=\"{words}\"")) && text.contains(&format!("<p>{words}</p>")), "{text}");
    assert!(!text.contains("class=\"empty\"") && text.contains("data-over=\"true\""), "{text}");
    assert!(text.contains("data-act=\"drop-draft\""), "and it may be thrown away");
    let list = lists::orders(&[line]);
    assert!(list.contains(DraftState::NobodyLeft.label()) && list.contains("<li>web-1 "), "{list}");
}

fn removed() -> String {
    let node = lucia_proto::test_support::TestNode::new(1);
    let mut register = lucia_proto::test_support::TestRegister::new(time(NOW - 60), &[&node]);
    register.remove(&node.node_id, lucia_proto::register::AccessState::Dismissed);
    lucia_people::diagnosis::describe_removed_node(register.node(&node.node_id)).unwrap()
}

/// Its document.
pub(super) fn render_removed() -> String {
    render(&RemovedPage::new(frame("/servers/{id}"), removed(), &[event()])).unwrap()
}

#[test]
fn removed_node_page_shows_next_steps() {
    let text = render_removed();
    for words in ["<code>lucia-node-agent join</code>", "<code>luciactl machines approve</code>"] {
        assert!(text.contains(words), "{words}: {text}");
    }
}

#[test]
fn machine_page_shows_name_disks_and_admission_first() {
    let waiting = draft_line(DraftState::Drafted);
    let text = render(&MachinePage::new(frame("/devices/{id}"), &approved_machine(), Some(&waiting))).unwrap();
    let at = |words: &str| text.find(words).unwrap_or_else(|| panic!("{words}: {text}"));
    assert!(at(&format!("<code>luciactl sign {}</code>", waiting.code)) < at("id=\"machine\""), "{text}");
    assert!(text.contains("<dd><code>d1</code></dd>") && text.contains("<dd>web-1 <code"), "{text}");
    let chosen = render(&MachinePage::new(frame("/devices/{id}"), &waiting_machine(), None)).unwrap();
    assert!(chosen.contains("<code>d1</code></label>") && chosen.contains("id=\"erase\""), "{chosen}");
    // What runs joins as it is: there is no disk to choose and no word to type.
    let runs = MachineView { running: true, ..waiting_machine() };
    let joins = render(&MachinePage::new(frame("/devices/{id}"), &runs, None)).unwrap();
    assert!(!joins.contains("name=\"disk\"") && !joins.contains("id=\"erase\""), "{joins}");
    assert!(joins.contains("lucia-node-agent rekey --finish"), "{joins}");
    // A completed order is not amber here either.
    let done =
        render(&MachinePage::new(frame("/devices/{id}"), &approved_machine(), Some(&draft_line(DraftState::Done))))
            .unwrap();
    assert!(done.contains("class=\"tag ok\"") && !done.contains("command again"), "{done}");
}
