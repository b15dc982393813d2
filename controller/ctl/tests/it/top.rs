//! `top`, and what `why` takes from it.

use serde_json::{Value, json};

use crate::jobs::{answer, serve};
use crate::orders::{nodes_view, serve_nodes};
use crate::workstation::{Workstation, assert_exit, normalize_output, output_text, world};

#[test]
fn top_and_why_name_what_is_busiest() {
    let world = world();
    let (site, id, name) = (Workstation::alice(&world, 1), &world.node.node_id, world.node.hostname.as_str());
    let counted = |first: Value| json!({"count": 9, "first": first});
    let lists = json!({
        "units": counted(json!([
            {"name": "shop.service", "cpuMillicores": 995, "memoryBytes": 1 << 20, "readPerSecond": 0, "writtenPerSecond": 2048},
            {"name": "db.service", "cpuMillicores": 20, "memoryBytes": 1 << 30},
            {"name": "unknown.service"},
        ])),
        "containers": counted(json!([{"name": "miner", "cpuMillicores": 1500, "memoryBytes": 1 << 28}])),
        "processes": counted(json!([{"name": "java", "pid": 7, "cpuMillicores": 990, "memoryBytes": 1 << 19}])),
    });
    let top = |lists: &Value| answer(format!("POST /api/host/nodes/{id}/asks"), json!({"top": lists}).to_string());
    let why = |cpu: u8, memory: u8| {
        let sample =
            json!({"at": world.now, "cpuPercent": cpu, "memoryTotalBytes": 100, "memoryAvailableBytes": 100 - memory});
        let node = json!({
            "serverTime": world.now, "node": nodes_view(&world).nodes[0], "fingerprint": world.node.fingerprint,
            "taskId": "00000000-0000-4000-8000-000000000000", "samples": [sample],
        });
        vec![
            serve_nodes(&world),
            answer(format!("GET /api/host/nodes/{id}"), node.to_string()),
            answer("GET /api/host/orders", json!({"serverTime": world.now, "drafts": []}).to_string()),
            answer("GET /api/host/status", String::new()),
        ]
    };
    let mut text = String::new();
    for (words, steps) in [
        ("top", vec![serve_nodes(&world), top(&lists)]),
        ("top --sort memory -n 2", vec![serve_nodes(&world), top(&lists)]),
        ("top", vec![serve_nodes(&world), top(&json!({}))]),
    ] {
        let server = serve(&world, &site, steps);
        let run = site.run(&Vec::from_iter(words.split(' ').chain([name])));
        assert_exit(&run, 0, "");
        server.finish();
        text += &format!("$ luciactl {words} {name}\n{}\n", output_text(&run));
    }
    for (cpu, memory) in [(99, 10), (99, 95), (50, 50)] {
        let asks = (cpu > 50).then(|| top(&lists));
        let server = serve(&world, &site, why(cpu, memory).into_iter().chain(asks).collect());
        let shown: Value = serde_json::from_slice(&site.run(&["--json", "why", name]).stdout).unwrap();
        server.finish();
        text += &format!("why, with CPU at {cpu} and memory at {memory}: {}\n", shown["busiest"]);
    }
    expect_test::expect_file!["snapshots/top.txt"].assert_eq(&normalize_output(&world, &text, &[]));
}
