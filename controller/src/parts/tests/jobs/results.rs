//! States of a job, and its result from arrival to deletion.

use lucia_durable::crash_point::{crash_at, fail_at, record};
use lucia_people::api::host_api::ApproveForm;
use lucia_proto::base::limits::{DRAFTS_MAX, ORDERS_PER_OWNER_MAX};

use super::*;
use crate::store::drafts::OrderRow;

#[test]
fn job_state_follows_reports_and_survives_restart() {
    use DraftState as Order;
    use NodeStage as Node;
    for (events, stage, state) in [
        ("", Node::Waiting, Order::Signed),
        ("accept", Node::Queued, Order::Queued),
        ("start", Node::Running, Order::Running),
        ("start accept 3-days", Node::Running, Order::Running),
        ("accept start succeed", Node::Done, Order::Done),
        ("succeed accept start", Node::Done, Order::Done),
        ("fail succeed", Node::Failed, Order::Failed),
        ("refuse", Node::Refused, Order::Refused),
        ("3-days", Node::Expired, Order::Expired),
        ("3-days succeed", Node::Done, Order::Done),
        ("accept 32-days", Node::Lost, Order::Lost),
        ("accept has-it", Node::Queued, Order::Queued),
        ("accept has-none", Node::Lost, Order::Lost),
        ("start has-none", Node::Lost, Order::Lost),
        ("has-none start", Node::Running, Order::Running),
        ("accept has-none succeed", Node::Done, Order::Done),
        ("no-time", Node::Waiting, Order::Signed),
        ("end-lost", Node::Lost, Order::Lost),
        ("end-refused", Node::Refused, Order::Refused),
        ("end-stopped", Node::Canceled, Order::Stopped),
        ("end-timed-out", Node::TimedOut, Order::Failed),
        ("accept 32-days succeed", Node::Done, Order::Done),
        ("fail 32-days succeed", Node::Failed, Order::Failed),
        ("remove", Node::Gone, Order::NobodyLeft),
        ("accept remove", Node::Lost, Order::Lost),
        ("start remove", Node::Lost, Order::Lost),
        ("fail remove", Node::Failed, Order::Failed),
        ("owner-leaves", Node::Refused, Order::Refused),
        ("accept owner-leaves succeed", Node::Done, Order::Done),
    ] {
        let mut story = JobFixture::new();
        let order = story.order(OrderKind::Exec);
        for event in events.split_whitespace() {
            match event {
                "accept" => assert_eq!(story.beat(&[(order, None)]), None),
                "refuse" => assert_eq!(story.beat(&[(order, Some(OrderCode::KindForbidden))]), None),
                "no-time" => drop(story.beat(&[(order, Some(OrderCode::NoFreshness))])),
                "has-it" | "has-none" => story.beat_with_jobs((event == "has-it").then_some(order)),
                end if end.starts_with("end-") => {
                    let end = serde_json::from_value(end.trim_start_matches("end-").into()).unwrap();
                    let summary = JobSummary::new(end, story.world.now());
                    let results = [JobResult { order, summary, output: Default::default(), updates: None, log: None }];
                    story
                        .report(&story.node, &ResultsBody { results: results.into_iter().collect(), ..empty_results() })
                        .unwrap();
                }
                "start" => story
                    .report(&story.node, &ResultsBody { running: [order].into_iter().collect(), ..empty_results() })
                    .unwrap(),
                "succeed" | "fail" => story.report_end(order, u8::from(event == "fail"), ""),
                "remove" => story.world.remove(story.node.id()),
                "owner-leaves" => {
                    story.fleet.change_roster(|roster| drop(roster.owners.remove(0)));
                    publish_roster(&story.world, &story.fleet);
                }
                days => story.advance_and_tick(days.trim_end_matches("-days").parse::<u64>().unwrap() * DAY),
            }
            story.advance_and_tick(1);
        }
        let progress = story.progress(order);
        assert_eq!((progress.stage, story.state(order)), (stage, state), "{events}");
        let line = story.world.parts.orders.draft_line(&order.verification_code()).unwrap();
        assert_eq!(line.describe_stages(|_| "n".to_owned()), Some(format!("{}: n", stage.label())), "{events}");
        let has_ended = ["succeed", "fail", "end-"].iter().any(|word| events.contains(word)) || stage == Node::Lost;
        assert_eq!(
            (progress.summary.is_some(), progress.refused.is_some()),
            (has_ended, (stage == Node::Refused && !has_ended) || events == "no-time"),
            "{events}"
        );
        assert_eq!(progress.hostname.as_ref(), Some(&story.node.node.hostname));
        if !events.contains("remove") && !events.contains("has-") {
            assert_eq!(story.beat(&[]).is_some(), stage == Node::Waiting, "{events}");
        }
        story.world.parts.flush();
        let story = story.restart();
        assert_eq!((story.progress(order).stage, story.state(order)), (stage, state), "{events}");
    }
}

#[test]
fn an_order_is_open_until_its_last_node_has_ended() {
    let story = JobFixture::new();
    let other = story.second_node();
    let order = issue_order(&story.world, &story.fleet, &story.draft(OrderKind::Exec, &[&story.node, &other]));
    story.report_end(order, 3, "");
    assert!(!story.state(order).is_finished());
    let refusal = story.world.parts.orders.drop_draft(&order.verification_code(), ROOT).unwrap_err();
    assert!(refusal.message.ends_with(&format!("luciactl orders stop {}", order.verification_code())));
    story.report(&other, &story.result_body(order, 0, "")).unwrap();
    assert_eq!(story.state(order), DraftState::Failed);
}

#[test]
fn results_body_must_match_its_signed_hash() {
    let story = JobFixture::new();
    let (other, order) = (story.second_node(), story.order(OrderKind::Exec));
    let send = |call| refusal_code(story.send(&story.node, call));
    let signed = |node, purpose| story.call(node, purpose, &story.result_body(order, 1, ""));
    let good = || signed(&story.node, Purpose::RequestResult);
    for forged in [
        BodyCall { body: json::to_string(&story.result_body(order, 0, "")).unwrap(), ..good() },
        BodyCall { body: "not even JSON".to_owned(), ..good() },
        BodyCall { certificate_pem: other.certificate.clone(), ..good() },
        signed(&story.node, Purpose::Heartbeat),
    ] {
        assert_eq!(send(forged), Some(Code::NodeIdentityInvalid));
    }
    assert!(send(signed(&other, Purpose::RequestResult)).is_some());
    assert_eq!(story.row_count(Table::Results), 0);
    let call = good();
    assert_eq!((send(call.clone()), send(call)), (None, Some(Code::ChallengeRefused)));
}

#[test]
fn only_the_first_awaited_result_is_written() {
    let story = JobFixture::new();
    let (other, draft) = (story.second_node(), story.draft(OrderKind::Exec, &[&story.node]));
    story.world.parts.orders.add_draft(draft.clone(), ROOT).unwrap();
    let foreign = issue_order(&story.world, &story.fleet, &story.draft(OrderKind::Exec, &[&other]));
    let [no_job, ended, open] = [OrderKind::ExecStop, OrderKind::Exec, OrderKind::Exec].map(|kind| story.order(kind));
    let same_code = format!("{:0<64.12}", open.to_string()).parse().unwrap();
    story.report_end(ended, 0, "first");
    let plan = record(story.world.scratch.path());
    for order in
        [OrderId::from_head_json("{}"), OrderId::from_head_json(&draft.head_json), foreign, no_job, ended, same_code]
    {
        let body = ResultsBody { running: [order].into_iter().collect(), ..story.result_body(order, 1, "second") };
        story.report(&story.node, &body).unwrap();
    }
    assert_eq!((plan.steps(), story.output(ended).unwrap().as_str()), (Vec::new(), "first"));
}

#[track_caller]
fn assert_ended_once(story: &JobFixture, order: OrderId) {
    let [line] = story.audit_lines(AuditAction::JobEnded).try_into().unwrap();
    let (job, output) = (line.job.unwrap(), story.output(order).unwrap());
    assert_eq!((line.order_id, job.end, job.output_sha256), (Some(order), JobEnd::Done, Digest::of(output.as_bytes())));
    assert_eq!(job.script_sha256, Some(Digest::of(b"uptime\n")));
    assert_eq!(job.exit_code, story.progress(order).summary.unwrap().exit_code);
    assert_eq!(story.row_count(Table::Results), 1);
}

#[test]
fn result_is_recorded_exactly_once_despite_crashes() {
    for nth in 0.. {
        let story = JobFixture::new();
        let order = story.order(OrderKind::Exec);
        let plan = crash_at(story.world.scratch.path(), nth);
        let is_acknowledged = story.report(&story.node, &story.result_body(order, 0, "first")).is_ok();
        assert_eq!(is_acknowledged, plan.crashed().is_none());
        drop(plan);
        let story = story.restart();
        if is_acknowledged {
            assert!(nth >= 4, "only {nth} steps");
            return assert_ended_once(&story, order);
        }
        // Even if the node changes its story, result, line and order agree.
        story.report_end(order, 1, "second");
        assert_ended_once(&story, order);
    }
}

#[test]
fn a_result_is_not_acknowledged_while_the_disk_is_full() {
    for table in [Table::Results, Table::Orders] {
        let story = JobFixture::new();
        let order = story.order(OrderKind::Exec);
        let plan = fail_at(&story.world.commits_to(table), "database/write", 0, nix::libc::ENOSPC);
        assert_eq!(
            refusal_code(story.report(&story.node, &story.result_body(order, 0, "x"))),
            Some(Code::PersistenceFailed)
        );
        drop(plan);
        story.report_end(order, 0, "x");
        assert_ended_once(&story, order);
    }
}

#[test]
fn results_of_an_order_share_commits_and_failures() {
    let story = JobFixture::new();
    let (other, jobs) = (story.second_node(), &story.world.parts.jobs);
    let order = issue_order(&story.world, &story.fleet, &story.draft(OrderKind::Exec, &[&story.node, &other]));
    let queue = |node: &Machine, printed| {
        story.world.advance(1);
        let call = story.call(node, Purpose::RequestResult, &story.result_body(order, 0, printed));
        jobs.queue_results(node.id(), call, node.from).unwrap()
    };
    let calls = [queue(&story.node, "refused"), queue(&other, "refused")];
    let innocent = story.call(&other, Purpose::RequestResult, &story.result_body(OrderId::from_head_json("{}"), 0, ""));
    let innocent = jobs.queue_results(other.id(), innocent, other.from).unwrap();
    assert_eq!(calls[0].outcome(), None);
    let full_disk = fail_at(&story.world.commits_to(Table::Results), "database/write", 0, nix::libc::ENOSPC);
    jobs.store_queued_results();
    assert_eq!(calls.map(|call| refusal_code(call.outcome().unwrap())), [Some(Code::PersistenceFailed); 2]);
    assert_eq!(innocent.outcome(), Some(Ok(())), "it names another order");
    drop(full_disk);

    drop(queue(&story.node, "its caller hung up"));
    let calls = [queue(&story.node, "first"), queue(&other, "other"), queue(&story.node, "repeated")];
    let plan = record(story.world.scratch.path());
    jobs.store_queued_results();
    assert_eq!(plan.steps().len(), 4, "two commits: {:?}", plan.steps());
    assert!(calls.iter().all(|call| call.outcome() == Some(Ok(()))));
    assert_eq!((story.output(order).unwrap().as_str(), story.state(order)), ("first", DraftState::Done));
    assert_eq!((story.row_count(Table::Results), story.audit_lines(AuditAction::JobEnded).len()), (2, 2));
}

#[test]
fn results_are_paged_in_the_order_they_were_stored() {
    let story = JobFixture::new();
    let enroll = |number| {
        story.world.advance(1);
        story.world.node(number)
    };
    let nodes: Vec<Machine> = (10..38).map(enroll).collect();
    let order = issue_order(&story.world, &story.fleet, &story.draft(OrderKind::Exec, &Vec::from_iter(&nodes)));
    for node in &nodes {
        story.beat_as(node, 1, &up_to_date_report(&story.fleet));
        story.report(node, &ResultsBody { running: [order].into_iter().collect(), ..empty_results() }).unwrap();
    }
    let end = |story: &JobFixture, node| story.report(node, &story.result_body(order, 0, &"x".repeat(40_000))).unwrap();
    let page =
        |story: &JobFixture, after| story.world.parts.jobs.order_results(&order.verification_code(), after).unwrap();
    nodes[1..].iter().rev().for_each(|node| end(&story, node));
    let first = page(&story, 0);
    let story = story.restart();
    story.beat_as(&nodes[0], 1, &up_to_date_report(&story.fleet));
    end(&story, &nodes[0]);
    let second = page(&story, first.last);
    assert_eq!((first.has_more, second.has_more, page(&story, second.last).results), (true, false, Vec::new()));
    let listed: Vec<_> = first.results.iter().chain(&second.results).map(|view| &view.node_id).collect();
    assert_eq!(listed, nodes.iter().rev().map(Machine::id).collect::<Vec<_>>());

    story.world.remove(nodes[0].id());
    assert_eq!(page(&story, first.last).results.len(), second.results.len() - 1);
}

#[test]
fn oldest_results_are_pruned_by_size_and_age() {
    let story = JobFixture::with("[results]\nmax-mib = 1\nkeep-days = 2");
    let orders = [OrderKind::Exec; 25].map(|kind| story.order(kind));
    orders.iter().for_each(|order| story.report_end(*order, 0, &"x".repeat(40_000)));
    assert_eq!(story.row_count(Table::Results), 23, "the limit needs no tick");
    let mut story = story.restart();
    story.advance_and_tick(2 * DAY - 60);
    // Each takes 44 KiB, so 23 fit.
    for (nth, order) in orders.into_iter().enumerate() {
        assert_eq!((story.output(order).is_ok(), story.progress(order).has_result), (nth >= 2, nth >= 2), "{nth}");
    }
    story.advance_and_tick(61);
    assert_eq!((story.row_count(Table::Results), story.world.parts.collect_metrics().jobs.result_bytes), (0, 0));
    assert_eq!((story.output(orders[24]), story.state(orders[24])), (Err(Code::ResultNotFound), DraftState::Done));
}

#[test]
fn replacement_inherits_labels_but_no_results() {
    let story = JobFixture::new();
    let (world, old, order) = (&story.world, &story.node, story.order(OrderKind::Exec));
    story.report_end(order, 0, "secret");
    world.set_labels(old.id(), "role=db");
    world.parts.tick();
    assert_eq!(story.row_count(Table::Results), 1);
    let mut new = Machine::new(9);
    new.node.hostname = old.node.hostname.clone();
    new.discover(world).unwrap();
    let form = ApproveForm { replaces: Some(old.id().clone()), ..new.form() };
    world.parts.enrollment.approve_installation(new.id(), &form, OPERATOR).unwrap();
    world.change_register(|register| register.replace(old.id(), new.node.fingerprint));
    for node in [old, &new] {
        assert_eq!(
            refusal_code(world.parts.jobs.node_result(&order.verification_code(), node.id())),
            Some(Code::ResultNotFound)
        );
    }
    assert_eq!(world.parts.labels.for_node(new.id()).to_string(), "role=db");
    world.parts.tick();
    assert_eq!(story.row_count(Table::Results), 0);
}

#[test]
fn archived_job_retains_results_and_accepts_late_ones() {
    let mut story = JobFixture::new();
    let [running, ended, silent, dropped] = [OrderKind::Exec; 4].map(|kind| story.order(kind));
    story.beat(&[(running, None)]);
    story.report_end(ended, 0, "kept");
    story.advance_and_tick(2 * DAY);
    story.world.parts.orders.drop_draft(&dropped.verification_code(), ROOT).unwrap();
    let mut fillers = Vec::new();
    for age in 3..DRAFTS_MAX as u64 {
        let draft = story.fleet.draft(OrderKind::SshKey, |head| {
            head.issued_at = head.issued_at.minus(std::time::Duration::from_secs(age))
        });
        let id = OrderId::from_head_json(&draft.head_json);
        fillers.push(OrderRow::new(draft, "filler".parse().unwrap(), story.world.now()).put(&id).unwrap());
    }
    story.world.edit_database(fillers);
    let story = story.restart();
    let add = |()| refusal_code(story.world.parts.orders.add_draft(story.draft(OrderKind::Exec, &[&story.node]), ROOT));
    assert_eq!([(); 2].map(add), [None; 2]);
    assert_eq!(
        [running, ended, silent].map(|order| !story.world.parts.orders.list_matching(|id, _| *id == order).is_empty()),
        [true, false, false]
    );
    assert_eq!([(); 2].map(add), [None, Some(Code::RegistryFull)]);
    assert_eq!(story.state(running), DraftState::Queued);
    story.report_end(running, 0, "kept");
    story.report_end(silent, 0, "kept");
    story.report_end(dropped, 0, "kept");
    let mut story = story.restart();
    story.advance_and_tick(27 * DAY);
    for order in [running, ended, silent, dropped] {
        assert_eq!((story.output(order).unwrap().as_str(), story.state(order)), ("kept", DraftState::Done));
    }
    assert_eq!(story.row_count(Table::Results), 8);
    story.advance_and_tick(4 * DAY);
    assert_eq!((story.row_count(Table::Results), story.output(ended)), (0, Err(Code::DraftNotFound)));
}

/// Returns a restarted controller with `count` signed jobs that wait for the node, and the oldest of them.
fn with_waiting_jobs(count: usize) -> (JobFixture, OrderId) {
    let story = JobFixture::new();
    let first = story.order(OrderKind::Exec);
    let mut fillers = Vec::new();
    let mut row: OrderRow = serde_json::from_str(&story.world.row(Table::Orders, first).unwrap()).unwrap();
    row.signed_at = row.signed_at.map(|at| at.plus(std::time::Duration::from_secs(1)));
    for nth in 1..count as u64 {
        let not_after = story.world.now().plus(std::time::Duration::from_secs(3600 + nth));
        row.draft = story
            .fleet
            .draft(OrderKind::Exec, |head| head.terms = Terms::Once { not_after, nonce: Nonce::from_bytes(&[1; 32]) });
        fillers.push(row.put(&OrderId::from_head_json(&row.draft.head_json)).unwrap());
    }
    story.world.edit_database(fillers);
    (story.restart(), first)
}

#[test]
fn jobs_for_an_offline_node_block_no_other_job() {
    for (waiting, oldest_stage) in [(ORDERS_PER_OWNER_MAX, NodeStage::Waiting), (DRAFTS_MAX / 2, NodeStage::Expired)] {
        let (mut story, oldest) = with_waiting_jobs(waiting);
        story.advance_and_tick(600);
        let other = story.second_node();
        for nodes in [&[&other][..], &[&other, &story.node]] {
            story.world.parts.orders.add_draft(story.draft(OrderKind::Exec, nodes), ROOT).unwrap();
        }
        assert_eq!(story.progress(oldest).stage, oldest_stage);
        let waits = |row: &String| row.contains("signedAt") && !row.contains("expired");
        assert_eq!(
            story.world.rows(Table::Orders).into_values().filter(waits).count(),
            waiting.min(DRAFTS_MAX / 2 - 1),
            "drafts cost one job at most"
        );
    }
}

#[test]
fn pending_jobs_leave_room_for_a_stop() {
    let (mut story, first) = with_waiting_jobs(ORDERS_PER_OWNER_MAX);
    let add = |story: &JobFixture, kind| {
        refusal_code(story.world.parts.orders.add_draft(story.draft(kind, &[&story.node]), ROOT))
    };
    assert_eq!(
        [OrderKind::Exec, OrderKind::ExecStop, OrderKind::RemoveIdentity].map(|kind| add(&story, kind)),
        [Some(Code::RegistryFull), None, None]
    );
    story.beat(&[(first, None)]);
    story.advance_and_tick(1);
    assert_eq!(add(&story, OrderKind::Exec), None, "an accepted job does not count");
}

#[test]
fn damaged_rows_do_not_block_new_results() {
    let mut story = JobFixture::new();
    let [archived, repeated] = [OrderKind::Exec; 2].map(|kind| story.order(kind));
    story.advance_and_tick(2 * DAY);
    story.world.parts.orders.drop_draft(&archived.verification_code(), ROOT).unwrap();
    let plan = fail_at(&story.world.commits_to(Table::Orders), "database/write", 0, nix::libc::ENOSPC);
    story.report(&story.node, &story.result_body(repeated, 0, "x")).unwrap_err();
    drop(plan);
    story.world.rows(Table::Results).keys().for_each(|id| story.world.put_row(Table::Results, id, "{"));
    story.report_end(archived, 0, "x");
    story.report_end(repeated, 0, "x");
    assert_eq!((story.output(repeated).unwrap().as_str(), story.audit_lines(AuditAction::JobEnded).len()), ("x", 1));
}
