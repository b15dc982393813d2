//! `alerts set`, `alerts rules`, and mutes of single alerts.

use serde_json::{Value, json};

use crate::jobs::{answer, serve};
use crate::orders::{nodes_view, serve_nodes};
use crate::server::LABELS;
use crate::workstation::{Workstation, assert_exit, normalize_output, output_text, world};

const LIST: &str = "GET /api/host/alerts/thresholds";
const SET: &str = "POST /api/host/alerts/thresholds";

#[test]
fn thresholds_and_mutes_are_sent_and_shown() {
    let world = world();
    let (site, id, name) = (Workstation::alice(&world, 1), &world.node.node_id, world.node.hostname.as_str());
    let (cpu, off) = (json!({"measure": "cpu", "level": 90, "seconds": 900}), json!({"measure": "cpu", "seconds": 0}));
    let disk = json!({"measure": "disk", "level": 97, "seconds": 0});
    let view = json!({"defaults": [disk], "rules": [
        {"labels": {"role": "build"}, "thresholds": [off]},
        {"nodeId": id, "hostname": name, "thresholds": [cpu, disk]},
    ]});
    let node = json!({
        "serverTime": world.now, "node": nodes_view(&world).nodes[0], "fingerprint": world.node.fingerprint,
        "taskId": "00000000-0000-4000-8000-000000000000", "samples": [],
        "thresholds": [
            {"threshold": cpu, "source": "node", "value": 93},
            {"threshold": disk, "source": "label", "labels": {"role": "db"}},
        ],
    });
    let (list, set) = (|| answer(LIST, view.to_string()), || answer(SET, view.to_string()));
    let muted = json!({"hostname": name, "only": "disk-full:/srv", "until": "2026-01-03T00:00:00Z"});
    let cases = [
        (
            format!("set {name} disk=97 cpu=90/15m"),
            vec![serve_nodes(&world), set(), list()],
            json!({"nodeId": id, "set": ["disk=97", "cpu=90/15m"]}),
        ),
        (
            "set --label role=build cpu=off".to_owned(),
            vec![set(), answer(LABELS, json!({"nodes": []}).to_string()), list()],
            json!({"label": "role=build", "set": ["cpu=off"]}),
        ),
        ("set --all swap=default".to_owned(), vec![set(), list()], json!({"set": ["swap=default"]})),
        ("rules".to_owned(), vec![list()], Value::Null),
        (
            format!("rules {name}"),
            vec![serve_nodes(&world), answer(format!("GET /api/host/nodes/{id}"), node.to_string())],
            Value::Null,
        ),
        (
            format!("mute {name} --only disk-full:/srv --for 2d"),
            vec![
                serve_nodes(&world),
                answer(format!("POST /api/host/nodes/{id}/mute"), muted.to_string()),
                answer("GET /api/host/alerts", json!({"serverTime": world.now, "mutes": []}).to_string()),
            ],
            json!({"seconds": 172_800, "only": "disk-full:/srv"}),
        ),
        (format!("unmute {name} --only cpu-busy"), vec![serve_nodes(&world)], Value::Null),
    ];
    let mut text = String::new();
    for (words, steps, body) in cases {
        let server = serve(&world, &site, steps);
        let run = site.run(&std::iter::once("alerts").chain(words.split(' ')).collect::<Vec<_>>());
        assert_exit(&run, 0, "");
        let is_change = |line: &str| line == SET || line.ends_with("/mute");
        let sent = server.finish().into_iter().find(|request| is_change(&request.line));
        assert_eq!(sent.map_or(Value::Null, |request| request.body.parse().unwrap()), body, "{words}");
        text += &format!("$ luciactl alerts {words}\n{}\n", output_text(&run));
    }
    expect_test::expect_file!["snapshots/thresholds.txt"].assert_eq(&normalize_output(&world, &text, &[]));
}

#[test]
fn bad_thresholds_and_alert_names_are_refused_before_any_call() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    for (words, hint) in [
        ("set cpu=90", "--all"),
        ("set --all --label role=db cpu=90", "--all"),
        ("set --node web-1 --label role=db cpu=90", "--all"),
        ("set --label role!=db cpu=90", "--label"),
        ("set web-1", "MEASURE=LEVEL"),
        ("set web-1 web-2 cpu=90", "MEASURE=LEVEL"),
        ("set web-1 gpu=90", "temperature"),
        ("set web-1 disk=101", "1 to 100"),
        ("set web-1 cpu=90/15", "15m"),
        ("mute web-1 --for 1h --only disk", "disk-full"),
        ("mute web-1 --for 1h --only disk-full:", "disk-full:/srv"),
    ] {
        assert_exit(&site.run(&std::iter::once("alerts").chain(words.split(' ')).collect::<Vec<_>>()), 64, hint);
    }
}
