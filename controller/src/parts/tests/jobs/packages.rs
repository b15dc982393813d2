//! Installed packages and their history, from a node's calls to what people see.

use std::fmt::Write as _;

use lucia_durable::crash_point::fail_at;
use lucia_people::api::packages::{ListGap, NodePackages, SearchResult};
use lucia_proto::base::limits::{PACKAGE_HISTORY_AGE_MAX, PACKAGE_HISTORY_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::packages::{INSTALLED_PACKAGES, PackageList};
use lucia_proto::node::updates::{PackageChange, UpdatesResult};
use lucia_proto::orders::{Body, OrderHead, Schedule};
use lucia_proto::test_support::soak::{random_below, rounds};

use super::*;
use crate::parts::PackageFilter;
use crate::parts::tests::relay::worker_reports;
use crate::store::sql::Write;

fn filter(query: &str) -> PackageFilter {
    PackageFilter::parse(&PackageFilter::fields(query)).unwrap()
}

fn numbered(count: usize, version: &str) -> String {
    (0..count).fold(String::new(), |mut text, number| {
        writeln!(text, "package-{number:05} amd64 {version}").unwrap();
        text
    })
}

impl JobFixture {
    /// Sends a heartbeat, and returns whether its reply asks for the list.
    fn announce(&self, node: &Machine, list: &PackageList, job: Option<OrderId>) -> bool {
        let extensions = with_open_jobs(Default::default(), job).with(INSTALLED_PACKAGES, &list.digest().to_string());
        let (extensions, features) =
            (json::to_string(&extensions).unwrap(), json::to_string(&supported_features()).unwrap());
        let more = format!(r#","startId":"{}","features":{features},"extensions":{extensions}"#, start(1));
        let reply = send_heartbeat(&self.world, node, &up_to_date_report(&self.fleet), &more);
        reply.extensions.get(INSTALLED_PACKAGES).is_some()
    }

    fn send_list(&self, node: &Machine, list: &PackageList) {
        let pages = std::iter::successors(list.page(0), |page| list.page(page.end()).filter(|_| !page.is_last));
        for page in pages {
            self.report(node, &ResultsBody { packages: Some(page), ..empty_results() }).unwrap();
        }
    }

    /// Does what an agent does after dpkg has run. Returns whether the list was asked for.
    fn install(&self, node: &Machine, text: &str, job: Option<OrderId>) -> bool {
        let list = PackageList::new(text.to_owned(), self.world.now());
        self.announce(node, &list, job).then(|| self.send_list(node, &list)).is_some()
    }

    fn answer_of(&self, node: &Machine, query: &str) -> NodePackages {
        self.world.parts.packages.search(&filter(&format!("node={}&{query}", node.id())), None).nodes.remove(0)
    }

    fn stored_list(&self, node: &Machine) -> String {
        self.answer_of(node, "").packages.iter().map(|package| package.to_string() + "\n").collect()
    }

    /// Oldest first.
    fn package_changes(&self, query: &str) -> Vec<String> {
        let sets = self.world.parts.packages.changes(&filter(query)).unwrap().sets;
        let changes = sets.iter().rev().flat_map(|set| &set.changes);
        changes.map(|change| format!("{} {}: {}", change.name, change.verb(), change.describe_author())).collect()
    }

    fn end_job(&self, order: OrderId, started_at: UnixTime, upgraded: Option<(&str, &str)>) {
        let mut result = self.result_body(order, 0, "").results[0].clone();
        result.summary.started_at = Some(started_at);
        result.updates = upgraded.map(|(name, to)| {
            let change = PackageChange { name: name.parse().unwrap(), from: "1".parse().ok(), to: to.parse().unwrap() };
            Box::new(UpdatesResult { upgraded: [change].into_iter().collect(), ..UpdatesResult::default() })
        });
        self.report(&self.node, &ResultsBody { results: [result].into_iter().collect(), ..empty_results() }).unwrap();
    }

    fn package_bytes(&self, prefix: &str) -> usize {
        let rows = self.world.parts.database.reader().list(Table::History, &format!("packages/{prefix}"), 10_000);
        rows.unwrap().iter().map(|row| row.size).sum()
    }
}

#[test]
fn search_answers_for_offline_nodes_and_names_the_unknown() {
    let story = JobFixture::new();
    let (silent, old_agent) = (story.second_node(), story.world.node(9));
    old_agent.heartbeat(&story.world).unwrap();
    let text = "libssl3t64 amd64 3.5.8-1 openssl\nlibssl3t64 i386 3.5.9-1 openssl\nzsh amd64 1:5.9-4\n";
    assert!(story.install(&story.node, text, None));
    story.world.advance(600);
    let confirmed_at = story.world.now();
    assert!(!story.install(&story.node, text, None));
    story.world.parts.flush();
    story.world.advance(3600);
    let story = story.restart();

    let answer = story.answer_of(&story.node, "name=openssl&below=3.5.9");
    assert_eq!((answer.result, answer.as_of, answer.gap), (SearchResult::Found, Some(confirmed_at), None));
    assert_eq!(answer.packages, ["libssl3t64 amd64 3.5.8-1 openssl".parse().unwrap()]);
    assert_eq!(story.answer_of(&story.node, "name=libssl*").packages.len(), 2);
    assert_eq!(story.answer_of(&story.node, "name=sudo").result, SearchResult::NotInstalled);
    let results = ["6", "5"].map(|bound| story.answer_of(&story.node, &format!("name=zsh&below={bound}")).result);
    assert_eq!(results, [SearchResult::Found, SearchResult::NotBelow]);
    for (node, gap) in [(&silent, ListGap::Unreadable), (&old_agent, ListGap::OldAgent)] {
        let answer = story.answer_of(node, "name=sudo");
        assert_eq!((answer.result, answer.as_of, answer.gap), (SearchResult::Unknown, None, Some(gap)));
    }
    story.world.set_labels(silent.id(), "env=prod");
    let labeled = story.world.parts.packages.search(&filter("label=env%3Dprod"), None).nodes;
    assert_eq!(Vec::from_iter(labeled.iter().map(|node| &node.node_id)), [silent.id()]);
    assert!(!story.install(&story.node, text, None), "the restart has lost nothing");
}

#[test]
fn invalid_or_unsaved_list_leaves_the_former_as_outdated() {
    let story = JobFixture::new();
    story.install(&story.node, "a all 1\n", None);
    let full = fail_at(&story.world.commits_to(Table::History), "database/write", 0, nix::libc::ENOSPC);
    assert!(story.install(&story.node, "a all 2\n", None));
    drop(full);
    assert_eq!(story.answer_of(&story.node, "").gap, Some(ListGap::Waiting));
    assert!(story.install(&story.node, "<b> all 1\n", None) && !story.install(&story.node, "<b> all 1\n", None));
    assert_eq!(story.answer_of(&story.node, "").gap, Some(ListGap::Refused));
    story.send_list(&story.node, &PackageList::new("unwanted all 1\n".to_owned(), story.world.now()));
    assert_eq!(story.stored_list(&story.node), "a all 1\n");
    assert!(story.install(&story.node, "a all 2\n", None));
    assert_eq!(story.package_changes(""), ["a upgraded: outside Lucia"]);
}

#[test]
fn list_with_a_damaged_catalog_is_unknown_and_requested() {
    let story = JobFixture::new();
    story.install(&story.node, "a all 1\nb all 1\n", None);
    story.world.edit_database(vec![Write::Put(
        Table::History,
        "packages/catalog/0".into(),
        "a all 1\nb all 2\n".into(),
    )]);
    let story = story.restart();
    assert_eq!(story.answer_of(&story.node, "").result, SearchResult::Unknown);
    assert!(story.install(&story.node, "a all 1\nb all 1\n", None));
    assert_eq!(story.stored_list(&story.node), "a all 1\nb all 1\n");
}

#[test]
fn changes_name_their_order_whichever_arrives_first() {
    let story = JobFixture::new();
    story.install(&story.node, "a all 1\nb all 1\nc all 1\n", None);
    assert_eq!(story.package_changes(""), [""; 0]);

    // The list arrives while the job runs, and the controller restarts before the result.
    let (first, started_at) = (story.order(OrderKind::InstallUpdates), story.world.now());
    story.install(&story.node, "a all 2\nb all 1\nc all 1\n", Some(first));
    story.world.parts.tick();
    story.world.parts.flush();
    let story = story.restart();
    story.world.parts.tick();
    story.end_job(first, started_at, Some(("a", "2")));

    // One list has a finished job's change, and a later one by hand.
    story.world.advance(60);
    let (second, started_at) = (story.order(OrderKind::InstallUpdates), story.world.now());
    story.end_job(second, started_at, Some(("b:all", "2")));
    story.world.advance(60);
    story.install(&story.node, "a all 2\nb all 2\n", None);

    story.world.advance(60);
    let (script, started_at) = (story.order(OrderKind::Exec), story.world.now());
    story.install(&story.node, "a all 1\nb all 2\n", Some(script));
    story.end_job(script, started_at, None);

    // The first job has installed this version too, but not this time.
    story.world.advance(60);
    story.install(&story.node, "a all 2\nb all 2\nd all 1 source\n", None);
    let expected = [
        "a upgraded: alice",
        "b upgraded: alice",
        "c removed: outside Lucia",
        "a downgraded: probably alice",
        "a upgraded: outside Lucia",
        "d installed: outside Lucia",
    ];
    assert_eq!(story.package_changes(""), expected);
    assert_eq!(story.package_changes("name=source"), expected[5..]);
    assert_eq!(story.package_changes(&format!("since={started_at}")), expected[3..]);

    story.world.parts.tick();
    story.world.edit_database(vec![Write::DeleteAll(Table::Orders), Write::DeleteAll(Table::Results)]);
    let story = story.restart();
    assert_eq!(story.package_changes(""), expected, "the history outlasts the orders");
    let oldest = story.world.parts.packages.changes(&filter("")).unwrap().sets.pop().unwrap();
    assert_eq!(oldest.changes[0].order.as_ref().unwrap().code, first.verification_code());
}

#[test]
fn change_in_a_scheduled_run_names_the_schedule() {
    let story = JobFixture::new();
    let Body::Schedule(mut body) = story.fleet.body(OrderKind::Schedule) else { panic!() };
    let times = &mut body.plan.as_mut().unwrap().times;
    (times.every, times.window_seconds, times.from) = ("1h".parse().unwrap(), 600, story.world.now());
    let head = OrderHead::parse(&story.draft(OrderKind::Schedule, &[&story.node]).head_json).unwrap();
    let draft = Draft::new(head, &Body::Schedule(body)).unwrap();
    let id = issue_order(&story.world, &story.fleet, &draft);
    worker_reports(&story.world, &story.node, id, None);
    story.beat(&[(story.beat(&[]).unwrap(), None)]);
    story.install(&story.node, "a all 1\n", None);

    story.world.advance(3600 - story.world.now().secs() % 3600);
    story.world.parts.tick();
    let (read, due) = (draft.parse().unwrap(), story.world.now());
    let schedule = Schedule::of(id, read.head(), read.body()).unwrap();
    let run = OrderId::from_head_json(&schedule.run(due, schedule.own_part(), vec![story.node.id().clone()]).head_json);
    story.install(&story.node, "a all 2\n", Some(run));
    story.end_job(run, due, None);
    assert_eq!(story.package_changes(""), ["a upgraded: probably schedule weekly"]);
}

#[test]
fn removal_deletes_the_list_and_history_lasts_400_days() {
    let mut story = JobFixture::new();
    story.install(&story.node, "a all 1\n", None);
    story.install(&story.node, "a all 2\n", None);
    story.world.remove(story.node.id());
    story.advance_and_tick(PACKAGE_HISTORY_AGE_MAX.as_secs() - 60);
    assert_eq!((story.package_bytes("list/"), story.package_changes("").len()), (0, 1));
    assert_eq!(story.world.parts.packages.search(&filter(""), None).nodes, []);
    story.advance_and_tick(120);
    assert_eq!((story.package_bytes("changes/"), story.package_changes("").len()), (0, 0));
}

#[test]
fn node_that_keeps_changing_everything_stays_within_its_room() {
    let story = JobFixture::new();
    let other = story.second_node();
    story.install(&other, "a all 1\n", None);
    story.install(&other, "a all 2\n", None);
    let mut catalog_bytes = Vec::new();
    for round in 0..6 {
        let text = numbered(1500, &format!("{round}.{}", "0".repeat(190)));
        assert!(story.install(&story.node, &text, None) && story.stored_list(&story.node) == text);
        assert!(story.package_bytes(&format!("changes/{}", story.node.id())) <= PACKAGE_HISTORY_MAX);
        catalog_bytes.push(story.package_bytes("catalog/"));
    }
    assert!(catalog_bytes.iter().all(|bytes| *bytes <= catalog_bytes[1]), "{catalog_bytes:?}");
    let (mut sets, mut query) = (Vec::new(), Some(String::new()));
    for _ in 0..5 {
        let Some(page) = query.map(|query| story.world.parts.packages.changes(&filter(&query)).unwrap()) else { break };
        query = page.before.map(|before| format!("before={before}"));
        sets.push(page.sets);
    }
    let counts = Vec::from_iter(sets.concat().iter().map(|set| set.changes.len() + set.omitted as usize));
    assert!(sets.len() > 1 && sets[0][0].omitted > 0);
    assert!(matches!(counts[..], [1500, 1] | [1500, 1500, 1]), "{counts:?}");
}

#[test]
fn lists_stay_apart_through_random_changes_failures_and_restarts() {
    let mut story = JobFixture::new();
    let mut nodes = [8, 9, 10].map(|number| (story.world.node(number), String::new()));
    for _ in 0..rounds(40, 1000) {
        let (node, expected) = &mut nodes[usize::try_from(random_below(3)).unwrap()];
        let names = (0..12).filter(|_| random_below(3) > 0);
        let text: String = names.map(|name| format!("p{name:02} all {}", random_below(3)) + "\n").collect();
        let full = (random_below(5) == 0)
            .then(|| fail_at(&story.world.commits_to(Table::History), "database/write", 0, nix::libc::ENOSPC));
        story.install(node, &text, None);
        if full.is_none() {
            *expected = text;
        }
        drop(full);
        story.world.advance(60);
        if random_below(4) == 0 {
            story.world.parts.flush();
            story = story.restart();
        }
        nodes.iter().for_each(|(node, expected)| assert_eq!(story.stored_list(node), *expected));
    }
}
