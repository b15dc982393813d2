//! The search for packages, and their history.

use std::time::Duration;

use lucia_proto::test_support::TestNode;
use serde_json::{Value, json};

use crate::jobs::{answer, serve};
use crate::orders::serve_nodes;
use crate::workstation::{Workstation, assert_exit, normalize_output, output_text, world};

const SEARCH: &str = "GET /api/host/packages";

fn line(node: &TestNode, mut fields: Value) -> Value {
    (fields["nodeId"], fields["hostname"]) = (json!(node.node_id), json!(node.hostname));
    fields
}

#[test]
fn search_and_history_follow_their_pages_and_are_shown() {
    let world = world();
    let (site, now, name) = (Workstation::alice(&world, 1), world.now, world.node.hostname.as_str());
    let package = json!({"name": "libssl3", "architecture": "i386", "version": "3.5.8-1", "source": "openssl"});
    let found = line(
        &world.node,
        json!({"result": "found", "asOf": now.minus(Duration::from_secs(259_200)), "packages": [package]}),
    );
    let unknown = line(&world.other, json!({"result": "unknown", "gap": "old-agent", "packages": []}));
    let absent = line(&world.node, json!({"result": "not-installed", "asOf": now, "packages": []}));
    let order = json!({"code": "1a2b-3c4d-5e6f", "kind": "exec", "owner": "alice", "isConfirmed": false});
    let set = |change: Value| line(&world.node, json!({"at": now, "changes": [change], "omitted": 0}));
    let newer = set(json!({"name": "telnet", "architecture": "all", "from": "1", "order": order}));
    let older = set(json!({"name": "libssl3", "architecture": "i386", "from": "3.5.9-1", "to": "3.5.9~rc1-1"}));
    let page = |query: String, mut fields: Value| {
        fields["serverTime"] = json!(now);
        answer(format!("{SEARCH}{query}"), fields.to_string())
    };
    let (openssl, since) = ("?name=openssl%2Czlib1g&below=3.5.9", "/changes?since=2026-01-01T00%3A00%3A00Z");
    let cases: [(&[&str], _); 3] = [
        (
            &["packages", "openssl,zlib1g", "--below", "3.5.9"],
            vec![
                page(openssl.to_owned(), json!({"nodes": [found], "next": name})),
                page(format!("{openssl}&after={name}"), json!({"nodes": [unknown]})),
            ],
        ),
        (
            &["packages", "ssl", name],
            vec![
                serve_nodes(&world),
                page(format!("?name=ssl&node={}", world.node.node_id), json!({"nodes": [absent]})),
            ],
        ),
        (
            &["updates", "history", "--since", "2026-01-01"],
            vec![
                page(since.to_owned(), json!({"sets": [newer], "before": 7})),
                page(format!("{since}&before=7"), json!({"sets": [older]})),
            ],
        ),
    ];
    let mut text = String::new();
    for (args, steps) in cases {
        let server = serve(&world, &site, steps);
        let run = site.run(args);
        assert_exit(&run, 0, "");
        server.finish();
        text += &format!("$ luciactl {}\n{}\n", args.join(" "), output_text(&run));
    }
    expect_test::expect_file!["snapshots/packages.txt"].assert_eq(&normalize_output(&world, &text, &[]));
}

#[test]
fn bad_arguments_and_hostile_answers_are_refused() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    for args in [&["packages"][..], &["packages", "openssl", "--below", "v3"], &["packages", "--all", "--below", "3"]] {
        serve(&world, &site, Vec::new());
        assert_exit(&site.run(args), 64, "");
    }
    let package = json!({"name": "a\u{1b}[2J", "architecture": "all", "version": "1"});
    let hostile = json!({"serverTime": world.now, "nodes": [line(&world.node, json!({"result": "found", "packages": [package]}))]});
    let endless = json!({"serverTime": world.now, "nodes": [], "next": "a"});
    for (first, later) in [(&hostile, None), (&endless, Some(&endless))] {
        let later = later.map(|page| answer(format!("{SEARCH}?name=a&after=a"), page.to_string()));
        let server = serve(
            &world,
            &site,
            [answer(format!("{SEARCH}?name=a"), first.to_string())].into_iter().chain(later).collect(),
        );
        assert_exit(&site.run(&["packages", "a"]), 1, "");
        server.finish();
    }
}
