//! Compares today's listings with a release's. Today's may have more members, and every value that was shown must be the same.

use std::path::Path;

use serde_json::Value;

use super::listings::{self, Screen};

/// The start of a command as a release spelled it, and as it is spelled today.
const RENAMED: &[(&str, &str)] = &[
    ("luciactl audit --json", "luciactl audit export --json"),
    ("luciactl events", "luciactl nodes events"),
    ("luciactl history", "luciactl nodes history"),
    ("luciactl label", "luciactl nodes label"),
    ("luciactl node ", "luciactl nodes show "),
    ("luciactl onboarding", "luciactl machines"),
    ("luciactl result", "luciactl orders result"),
    ("luciactl script", "luciactl orders script"),
    ("luciactl context", "luciactl account context"),
    ("luciactl owners", "luciactl account owners"),
    ("luciactl token", "luciactl account token"),
    ("luciactl whoami", "luciactl account whoami"),
];

/// A part of a command that printed a bare array, and the member that has this array today.
const WRAPPED: &[(&str, &str)] = &[("luciactl agents", "agents"), ("luciactl stack ", "nodes")];

/// A part of today's command, and a place in its output. `*` stands for any one step.
pub(crate) type Place<'a> = (&'a str, &'a str);

/// What describes the running program or its host, and not the stored data.
const NOT_STORED: &[Place] = &[
    ("luciactl status", "/json/0/version"),
    ("lucia-enrollment-worker status", "/json/0/controllerUrls"),
    ("lucia-node-agent status", "/json/0/run"),
    ("lucia-node-agent status", "/json/0/startId"),
    ("lucia-node-agent status", "/json/0/health/heartbeatAgeSeconds"),
    // The kinds of order that a later release adds.
    ("luciactl agents", "/json/0/*/kinds/+"),
    ("lucia-node-agent status", "/json/0/owners/rules/+"),
    ("lucia-node-agent policy show", "/json/0/rules/+"),
];

/// What the worker's service changes once it runs.
pub(crate) const WORKER_RUNS: &[Place] = &[
    ("luciactl machines", "/json/0/worker/checkedAt"),
    ("lucia-enrollment-worker status", "/status"),
    ("lucia-enrollment-worker status", "/json/0/acts"),
    ("lucia-enrollment-worker status", "/json/0/checkedAt"),
    ("lucia-enrollment-worker status", "/json/0/problems"),
    ("lucia-enrollment-worker status", "/json/0/ready"),
];

/// What described the worker's own judgment of the journal, which the register has replaced.
const GONE: &[Place] = &[
    ("lucia-enrollment-worker status", "/json/0/journal"),
    ("lucia-enrollment-worker status", "/json/0/limits/2"),
    ("lucia-enrollment-worker status", "/json/0/limits/3"),
    ("lucia-enrollment-worker status", "/json/0/removed"),
    ("lucia-enrollment-worker status", "/json/0/suspended"),
];

/// What a later release shows differently on purpose, by the release that showed it otherwise. The changelog has each.
const CHANGED: &[(&str, &[Place])] = &[
    (
        "0.3.0",
        &[
            // SSH keys were ordered as whole sets.
            ("luciactl orders --json", "/json/0/drafts/4/about"),
            ("luciactl orders --json", "/json/0/drafts/5/about"),
            ("luciactl orders --json", "/json/0/drafts/6/about"),
            // `ended` became `done` or `failed`.
            ("luciactl orders result", "/json/0/nodes/*/stage"),
            // It did not notice that the worker or D-Bus is not running.
            ("lucia-enrollment-worker status", "/status"),
            ("lucia-enrollment-worker status", "/json/0/ready"),
            ("lucia-enrollment-worker status", "/json/0/problems/+"),
            ("lucia-node-agent status", "/json/0/refusals/+"),
            // The key has its own directory.
            ("lucia-enrollment-worker status", "/json/0/rootKey"),
        ],
    ),
    (
        "0.4.0",
        &[
            ("luciactl keys list", "/json/0/nodes/*/hasOldAgent"),
            // A site without backups had no finding.
            ("lucia-enrollment-worker status", "/json/0/backupProblems/+"),
        ],
    ),
];

/// Runs each command of a release's file, and fails with all differences outside `exempt`.
#[track_caller]
pub(crate) fn assert_listings(release: &Path, file: &str, exempt: &[Place<'_>], run: impl Fn(&str) -> Screen) {
    let changed = CHANGED.iter().filter(|(version, _)| release.ends_with(version)).flat_map(|(_, places)| *places);
    let exempt: Vec<_> = NOT_STORED.iter().chain(GONE).chain(changed).chain(exempt).collect();
    let mut report = String::new();
    for (command, old) in listings::read(&release.join(file)) {
        let command = RENAMED.iter().fold(command, |command, (old, new)| command.replace(old, new));
        let new = run(&command);
        let is_exempt =
            |place: &str| exempt.iter().any(|(part, pattern)| command.contains(part) && is_within(place, pattern));
        let mut differences = Vec::new();
        let (old, mut today) = (parse(&old), parse(&new));
        if let Some((_, member)) = WRAPPED.iter().find(|(part, _)| command.contains(part) && old["json"][0].is_array())
        {
            today["json"][0] = today["json"][0][member].take();
        }
        find_differences("", &old, Some(&today), &mut differences);
        differences.retain(|(place, _)| !is_exempt(place));
        if !differences.is_empty() {
            report += &format!("{command}\n{}", new.errors);
            report.extend(differences.iter().map(|(place, values)| format!("  {place}: {values}\n")));
        }
    }
    assert!(report.is_empty(), "{} differs:\n{report}", release.join(file).display());
}

/// Returns `status`, and `json` with each value of the output or `text` with each line.
fn parse(Screen { output, status, .. }: &Screen) -> Value {
    match serde_json::Deserializer::from_str(output).into_iter().collect::<Result<Vec<Value>, _>>() {
        Ok(values) => serde_json::json!({"status": status, "json": values}),
        Err(_) => serde_json::json!({"status": status, "text": Vec::from_iter(output.lines())}),
    }
}

fn find_differences(place: &str, old: &Value, new: Option<&Value>, found: &mut Vec<(String, String)>) {
    match (old, new) {
        (Value::Object(old), Some(Value::Object(new))) => {
            old.iter().for_each(|(name, old)| find_differences(&format!("{place}/{name}"), old, new.get(name), found));
        }
        (Value::Array(old), Some(Value::Array(new))) => {
            for (index, old) in old.iter().enumerate() {
                find_differences(&format!("{place}/{index}"), old, new.get(index), found);
            }
            found.extend(new.iter().skip(old.len()).map(|more| (format!("{place}/+"), format!("{more} is new"))));
        }
        _ if new == Some(old) => {}
        _ => found.push((
            place.to_owned(),
            format!("{old} became {}", new.map_or_else(|| "nothing".into(), Value::to_string)),
        )),
    }
}

fn is_within(place: &str, pattern: &str) -> bool {
    let mut steps = place.split('/');
    pattern.split('/').all(|wanted| steps.next().is_some_and(|step| wanted == "*" || wanted == step))
}

#[test]
fn only_new_members_are_no_difference() {
    let old = serde_json::json!({"nodes": [{"name": "a", "labels": []}, {"name": "b"}], "count": 2});
    for (new, places) in [
        (r#"{"nodes": [{"name": "a", "labels": [], "new": 1}, {"name": "b"}], "count": 2}"#, &[][..]),
        (
            r#"{"nodes": [{"name": "a", "labels": ["x"]}, {"name": "c"}]}"#,
            &["/count", "/nodes/0/labels/+", "/nodes/1/name"],
        ),
        (r#"{"nodes": [{"name": "a", "labels": null}], "count": 2}"#, &["/nodes/0/labels", "/nodes/1"]),
    ] {
        let mut found = Vec::new();
        find_differences("", &old, Some(&serde_json::from_str(new).unwrap()), &mut found);
        found.sort();
        assert_eq!(Vec::from_iter(found.iter().map(|(place, _)| place.as_str())), places);
    }
    assert!(
        is_within("/nodes/0/name", "/nodes/*") && !is_within("/nodes", "/nodes/*") && !is_within("/nodes2", "/nodes")
    );
}
