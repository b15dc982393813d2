//! Acts: the audit, the list of orders and both exports give one result for each order.

use std::collections::{BTreeMap, BTreeSet};

use lucia_people::api::acts::Act;
use lucia_people::api::audit::AuditVia;
use lucia_people::api::order_state::NodeStage;
use lucia_people::api::owner_api::{DraftForm, STATE_DRAFT_LIFETIME};
use lucia_people::api::scripts::ScriptForm;
use lucia_people::api::waves::{RolloutForm, WaveRules};
use lucia_proto::base::ids::NodeId;
use lucia_proto::orders::{Body, ExecStop};
use lucia_proto::test_support::soak::{random_below, rounds};

use super::*;
use crate::page::{AUDIT_LIST, ListFilter, ORDER_LIST, OrderSearch, acts_to_csv_chunk};
use crate::parts::ActRange;

impl JobFixture {
    fn alice(&self) -> Requester {
        let (id, name) = (self.fleet.alice.id.clone(), "alice".parse().unwrap());
        Requester::Owner { id, name, from: self.node.from, via: AuditVia::Session }
    }

    fn script(&self, text: &str) -> Body {
        let Body::Exec(mut exec) = self.fleet.body(OrderKind::Exec) else { panic!("another kind") };
        exec.script = lucia_proto::orders::Script::new(text.as_bytes()).unwrap().into();
        Body::Exec(exec)
    }

    /// Drafts and signs the job as alice, in waves of one node and then two.
    fn roll_out(&self, body: &Body, nodes: Vec<NodeId>, stop_after: u32) -> Vec<OrderId> {
        let rules = WaveRules { pause_seconds: 0, stop_after, all_at_once: false };
        let (kind, body) = (body.kind(), body.to_text().unwrap());
        let form = RolloutForm { nodes, kind, body, first: "1".into(), then: "2".into(), rules };
        let code = self.world.parts.orders.add_rollout_from_form(&form, &self.alice()).unwrap();
        let waves =
            Vec::from_iter(self.world.parts.jobs.rollout_view(&code).unwrap().waves.iter().map(|wave| wave.order));
        waves.iter().try_for_each(|wave| self.sign(wave)).unwrap();
        waves
    }

    fn draft_as_alice(&self, body: &Body, node: &NodeId) -> OrderId {
        let form = DraftForm {
            seen_labels: None,
            kind: body.kind(),
            nodes: vec![node.clone()],
            body: body.to_text().unwrap(),
        };
        OrderId::from_head_json(
            &self.world.parts.orders.add_draft_from_form(form, &self.alice()).unwrap().draft.head_json,
        )
    }

    /// Every act that matches, fetched three at a time, and their export.
    fn find_acts(&self, query: &str, with_scripts: bool) -> (Vec<Act>, String) {
        let filter = ListFilter::parse(&AUDIT_LIST, Some(query).filter(|query| !query.is_empty())).unwrap();
        let (mut acts, mut csv, mut next) = (Vec::new(), String::new(), Some(u64::MAX));
        while let Some(before) = next {
            let range = ActRange { before, changed_after: 0, limit: 3 };
            let found = self.world.parts.search_acts(&filter.criteria, range, with_scripts).unwrap();
            csv += &acts_to_csv_chunk(&filter, &found).text;
            next = found.before;
            acts.extend(found.acts);
        }
        (acts, csv)
    }

    fn export_orders(&self, query: &str) -> String {
        let parts = &self.world.parts;
        let (orders, names, roster) = (
            parts.orders.list_with_target_nodes(),
            parts.fleet.hostnames_including_removed(),
            parts.people.verified_roster(),
        );
        let (mut csv, mut next) = (String::new(), Some(query.to_owned()));
        while let Some(query) = next {
            let wanted =
                &ListFilter::parse(&ORDER_LIST, Some(query.as_str()).filter(|query| !query.is_empty())).unwrap();
            let (roster, headlines, scripts) =
                (roster.as_ref().map(|it| it.roster()), &BTreeMap::new(), &parts.script_names_and_texts().unwrap());
            let chunk = OrderSearch { wanted, orders: &orders, names: &names, roster, headlines, scripts }
                .to_csv_chunk()
                .unwrap();
            csv += &chunk.text;
            next = chunk.next.map(|link| link.split_once('?').unwrap().1.to_owned());
        }
        csv
    }

    fn retry_plan(&self, order: OrderId) -> Vec<NodeId> {
        let view = self.world.parts.jobs.rollout_view(&order.verification_code()).unwrap();
        view.retry_plan().iter().flat_map(|plan| &plan.nodes).map(|node| node.node_id.clone()).collect()
    }
}

fn is_order(act: &&Act) -> bool {
    act.kind.is_some()
}

#[test]
fn long_script_is_searched_and_exported_whole() {
    use lucia_proto::orders::{Exec, OrderFile, OrderScript};
    let (story, text) = (JobFixture::new(), "# padding\n".repeat(20_000) + "rm -rf /srv/last-line\n");
    let Body::Exec(sample) = story.script("true") else { panic!("another kind") };
    let file = OrderFile { sha256: Digest::of(text.as_bytes()), size: story.upload(text.as_bytes()).unwrap() };
    let order = story.draft_as_alice(&Body::Exec(Exec { script: OrderScript::File(file), ..sample }), story.node.id());
    story.sign(&order).unwrap();
    story.report_end(order, 0, "");
    let (acts, csv) = story.find_acts("q=last-line", true);
    assert!(acts.len() == 1 && csv.contains("/srv/last-line"));
    assert_eq!(story.find_acts("q=last-line", false).0, []);
}

#[test]
fn failed_script_is_found_by_owner_node_and_text() {
    let mut story = JobFixture::new();
    let (text, node) = ("set -e\ndf \u{1b}\nrm -rf /srv/Größe\n", story.node.node.hostname.to_string());
    let Body::Exec(exec) = story.script(text) else { panic!("another kind") };
    let form = ScriptForm {
        seen: None,
        name: "cleanup".parse().unwrap(),
        interpreter: exec.interpreter,
        script: lucia_proto::orders::Script::new(text.as_bytes()).unwrap(),
    };
    story.world.parts.scripts.save(form.clone(), ROOT).unwrap();
    let order = story.draft_as_alice(&Body::Exec(exec), story.node.id());
    story.sign(&order).unwrap();
    story.report_end(order, 3, "");
    story.world.parts.scripts.save(ScriptForm { name: "later-name".parse().unwrap(), ..form }, ROOT).unwrap();
    for query in [
        format!("by=Alice&node={node}"),
        format!("node={node}&q=exec"),
        "by=alice&state=failed".into(),
        "q=GR%C3%96%C3%9FE".into(),
        "q=cleanup+df".into(),
    ] {
        let (acts, csv) = story.find_acts(&query, true);
        let [act] = acts.as_slice() else { panic!("{query}: {acts:?}") };
        assert_eq!((act.actor.to_string(), act.describe_result()), ("alice".into(), "failed".into()), "{query}");
        assert!(act.script.as_ref().is_some_and(|script| !script.contains('\u{1b}')));
        assert!(csv.contains(&format!("{node}: failed (exit code 3)")) && csv.contains("rm -rf /srv/Größe"), "{csv}");
    }
    for query in ["by=ali", "by=node&q=exec", "node=01", "by=alice&state=done"] {
        assert_eq!(story.find_acts(query, true).0, [], "{query}");
    }
    assert_eq!(story.find_acts("q=srv", false).0, [], "a viewer can search scripts");
    assert!(!story.find_acts("by=alice", false).1.contains("srv"));

    // The log outlasts the order.
    story.advance_and_tick(400 * DAY);
    let stored =
        Vec::from_iter(story.find_acts("by=alice", false).0.into_iter().map(|act| Act { is_stored: false, ..act }));
    for table in [Table::Orders, Table::Results] {
        let deletes = story.world.rows(table).into_keys().map(|id| crate::store::sql::Write::Delete(table, id));
        story.world.parts.database.commit(deletes.collect()).unwrap();
    }
    assert_eq!(story.restart().find_acts("by=alice", false).0, stored);
}

#[test]
fn retry_leaves_out_nodes_that_a_later_order_covers() {
    let story = JobFixture::new();
    let (nodes, body) = (story.add_nodes(3), story.script("false"));
    let ids = Vec::from_iter(nodes.iter().map(|node| node.id().clone()));
    let first = story.roll_out(&body, ids.clone(), 1)[0];
    story.report(&nodes[0], &story.result_body(first, 1, "")).unwrap();
    story.nodes_offered_an_order(&nodes);
    story.roll_out(&story.script("true"), ids.clone(), 1);
    assert_eq!(story.retry_plan(first).len(), 3, "another script is no retry");
    let retry = story.roll_out(&body, ids.clone(), 1);
    assert_eq!(story.retry_plan(first), []);
    story.report(&nodes[0], &story.result_body(retry[0], 0, "")).unwrap();
    story.world.parts.orders.cancel_rollout(&retry[0].verification_code(), ROOT).unwrap();
    assert_eq!(BTreeSet::from_iter(story.retry_plan(first)), BTreeSet::from_iter(ids[1..].to_vec()));
    let progress = story.world.parts.jobs.order_progress(&first.verification_code()).unwrap();
    let link = progress.nodes[0].retry.clone().unwrap();
    assert_eq!((link.code, link.stage), (retry[0].verification_code(), NodeStage::Done));
}

#[test]
fn security_updates_resolve_no_failure_of_all_updates() {
    use lucia_proto::orders::UpdateScope::{All, Security};
    let mut story = JobFixture::new();
    for (scope, exit_code, failures) in
        [(All, 1, 1), (Security, 0, 1), (Security, 1, 1), (All, 0, 0), (Security, 1, 1), (Security, 0, 0)]
    {
        let body = Body::InstallUpdates(lucia_proto::orders::InstallUpdates::new(scope, false));
        let order = story.draft_as_alice(&body, story.node.id());
        story.sign(&order).unwrap();
        story.report_end(order, exit_code, "");
        story.advance_and_tick(1);
        let drafts = story.world.parts.orders.list_drafts(None).unwrap().drafts;
        let failed = lucia_people::api::alerts::findings::failed_jobs_by_node(&drafts, story.world.now());
        assert_eq!(failed.values().flatten().count(), failures, "{scope} {exit_code}");
    }
}

#[test]
fn unsigned_grant_expires_when_luciactl_would_refuse_it() {
    let story = JobFixture::new();
    let order = story.draft_as_alice(&story.fleet.body(OrderKind::SshKey), story.node.id());
    let shown = || (story.state(order), story.world.parts.orders.count_drafts_to_sign(&story.fleet.alice.id));
    story.world.advance(STATE_DRAFT_LIFETIME.as_secs());
    assert_eq!(shown(), (DraftState::Drafted, 1));
    story.world.advance(1);
    assert_eq!(shown(), (DraftState::Expired, 0));
    // As after a slow upload.
    story.sign(&order).unwrap();
    assert_eq!(shown(), (DraftState::Signed, 0));
}

#[test]
fn every_view_and_filter_agrees_on_random_histories() {
    let below = |bound: usize| usize::try_from(random_below(bound as u64)).unwrap();
    let mut states_seen = BTreeSet::new();
    for _ in 0..rounds(4, 200) {
        let mut story = JobFixture::new();
        let (nodes, mut rollouts) = (story.add_nodes(4), Vec::new());
        for step in 0..40 {
            let lines = story.world.parts.orders.list_with_target_nodes();
            let started = lines.iter().filter(|(line, _)| line.wave.as_ref().is_some_and(|wave| wave.why.is_none()));
            let open = started.flat_map(|(line, _)| line.stages.iter().map(|one| (line.order_id, one)));
            let open = Vec::from_iter(open.filter(|(_, one)| !one.stage.is_finished()));
            let job = open
                .get(below(open.len().max(1)))
                .map(|(order, one)| (*order, nodes.iter().find(|node| *node.id() == one.node_id).unwrap()));
            let earlier: Option<(OrderId, Body)> = rollouts.get(below(rollouts.len().max(1))).cloned();
            match (below(10), job, earlier) {
                (0, ..) | (_, _, None) => {
                    let body = story.script(&format!("{}echo word{step}x", ["=", "+", "-", "@"][below(4)]));
                    let ids = nodes[below(3)..].iter().map(|node| node.id().clone()).collect();
                    rollouts.push((story.roll_out(&body, ids, [1, 9][below(2)])[0], body));
                }
                (1, _, Some((order, _))) => {
                    drop(story.world.parts.orders.cancel_rollout(&order.verification_code(), ROOT))
                }
                (2, _, Some((order, body))) if !story.retry_plan(order).is_empty() => {
                    rollouts.push((story.roll_out(&body, story.retry_plan(order), 1)[0], body));
                }
                (3, Some((order, node)), _) => {
                    story.sign(&story.draft_as_alice(&Body::ExecStop(ExecStop { order }), node.id())).unwrap();
                    let mut body = story.result_body(order, 0, "");
                    let summary = JobSummary::new(JobEnd::Stopped, story.world.now());
                    body.results = body
                        .results
                        .iter()
                        .map(|result| JobResult { summary: summary.clone(), ..result.clone() })
                        .collect();
                    story.report(node, &body).unwrap();
                }
                (4, ..) if step % 4 == 0 => story = story.restart(),
                (_, Some((order, node)), _) => {
                    story.report(node, &story.result_body(order, [0, 0, 1][below(3)], "")).unwrap()
                }
                _ => {}
            }
            story.nodes_offered_an_order(&nodes);
            // The index must also be right when it is built bit by bit.
            story.find_acts("state=lost", false);
        }
        let listed = story.world.parts.orders.list_with_target_nodes();
        let lines = BTreeMap::from_iter(listed.iter().map(|(line, _)| (line.order_id, line)));
        states_seen.extend(lines.values().map(|line| line.state.label()));
        let mut filters: Vec<(String, BTreeSet<OrderId>)> = Vec::new();
        let matching = |is_wanted: &dyn Fn(DraftState, &[NodeId]) -> bool| {
            BTreeSet::from_iter(
                listed.iter().filter(|(line, nodes)| is_wanted(line.state, nodes)).map(|(line, _)| line.order_id),
            )
        };
        filters.extend(["", "by=alice", "since=2020-01-01"].map(|query| (query.to_owned(), matching(&|_, _| true))));
        filters.extend(["by=bob", "by=node", "until=2020-01-01"].map(|query| (query.to_owned(), BTreeSet::new())));
        for (name, wanted) in DraftState::NAMES {
            filters.push((format!("state={name}"), matching(&|state, _| state == wanted)));
            let node = &nodes[below(4)];
            let query = format!("by=alice&node={}&state={name}", node.node.hostname);
            filters.push((query, matching(&|state, nodes| state == wanted && nodes.contains(node.id()))));
        }
        // Any word of an act's line finds it.
        for act in story.find_acts("", true).0.iter().take(12) {
            for word in act.cells().join(" ").split_whitespace() {
                let query = form_urlencoded::Serializer::new(String::new())
                    .append_pair("q", word.trim_end_matches(','))
                    .finish();
                assert!(story.find_acts(&query, true).0.contains(act), "{word}: {act:?}");
            }
        }
        for (query, expected) in filters {
            let ((acts, acts_csv), orders_csv) = (story.find_acts(&query, true), story.export_orders(&query));
            let found = Vec::from_iter(acts.iter().filter(is_order).filter_map(|act| act.order_id));
            assert_eq!((found.len(), BTreeSet::from_iter(found)), (expected.len(), expected.clone()), "{query}");
            // The list of orders filters a rollout as a whole, by the state that its line shows.
            let is_whole =
                |id: &&OrderId| !query.contains("state=") || lines[*id].wave.as_ref().is_none_or(|wave| wave.of == 1);
            let exported = lines.keys().filter(|id| orders_csv.contains(&format!("\n\"{}\"", lines[*id].code)));
            assert!(exported.filter(is_whole).eq(expected.iter().filter(is_whole)), "{query}: {orders_csv}");
            for act in acts.iter().filter(is_order) {
                let line = lines[&act.order_id.unwrap()];
                assert_eq!(act.state, Some(line.state), "{query}");
                assert!(act.nodes.iter().all(|node| node.stage == line.stage_on(&node.node_id)), "{query}: {act:?}");
                let row = acts_csv.lines().find(|row| row.starts_with(&format!("\"{}\"", act.sequence))).unwrap();
                assert!(row.contains(&format!(",\"{}\",", line.state.label())), "{query}: {row}");
            }
            for row in orders_csv.lines().skip(1) {
                let line = lines.values().find(|line| row.starts_with(&format!("\"{}\"", line.code))).unwrap();
                assert!(row.contains(&format!(",\"{}\",", line.state.label())), "{query}: {row}");
            }
            for csv in [acts_csv, orders_csv] {
                assert!(!["\"=", "\"+", "\"-", "\"@"].iter().any(|start| csv.contains(start)), "{csv}");
            }
        }
    }
    assert!(states_seen.len() >= 3, "{states_seen:?}");
}
