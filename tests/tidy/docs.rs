//! The documents name only what exists, and nothing of one machine.

use std::path::Path;

use lucia_qualification::guide::{all_blocks, anchor};

use super::tree;

const DOCS: &[&str] = &[
    "README.md",
    "ARCHITECTURE.md",
    "SPECIFICATION.md",
    "THREATS.md",
    "SECURITY.md",
    "CONTRIBUTING.md",
    "CHANGELOG.md",
    "systemd/README.md",
    "qualification/README.md",
];

/// [`DOCS`], and every document below docs/.
fn documents() -> Vec<String> {
    let is_guide = |path: &String| path.starts_with("docs/") && path.ends_with(".md");
    tree::files().into_iter().filter(is_guide).chain(DOCS.iter().map(|doc| (*doc).to_owned())).collect()
}

/// A document without its blocks of code.
fn prose(path: &str) -> String {
    tree::read(path).split("```").step_by(2).collect()
}

/// The targets of `[text](target)` and of pictures in HTML.
fn links(doc: &str) -> Vec<String> {
    let text = prose(doc);
    let targets = ["](", " src=\"", " srcset=\""].into_iter().flat_map(|start| text.split(start).skip(1));
    targets.filter_map(|rest| rest.split([')', '"']).next()).map(str::to_owned).collect()
}

#[test]
fn every_root_document_exists() {
    for name in DOCS.iter().chain(&["LICENSE-MIT", "LICENSE-APACHE"]) {
        assert!(tree::root().join(name).is_file(), "{name} is missing");
    }
}

/// Every `path` in backticks that looks like one of ours must exist.
#[test]
fn every_path_the_documents_name_exists() {
    let tops = ["proto/", "agent/", "controller/", "worker/", "tests/", "qualification/", "systemd/", "docs/", ".ci/"];
    for doc in documents() {
        let text = prose(&doc);
        for quoted in text.split('`').skip(1).step_by(2) {
            let path = quoted.trim_end_matches('/').split([' ', ':']).next().unwrap_or_default();
            if tops.iter().any(|top| quoted.starts_with(top)) && !path.contains(['*', '<', '{']) {
                assert!(tree::root().join(path).exists(), "{doc} names `{quoted}`, which does not exist");
            }
        }
    }
}

#[test]
fn every_main_promise_names_tests_that_exist() {
    let text = tree::read("SPECIFICATION.md");
    let rows = text.lines().skip_while(|line| !line.ends_with("| Tests |")).skip(2);
    let rows: Vec<&str> = rows.take_while(|line| line.starts_with('|')).collect();
    assert!(rows.len() >= 25, "{} promises only", rows.len());
    for row in rows {
        let tests: Vec<_> = row.split('`').filter_map(|quoted| quoted.split_once(".rs: ")).collect();
        assert!(!tests.is_empty(), "no test in {row}");
        for (file, name) in tests {
            assert!(tree::read(&format!("{file}.rs")).contains(&format!("fn {name}()")), "{file}.rs has no {name}");
        }
    }
}

#[test]
fn document_links_resolve_to_files_and_headings() {
    let (mut seen, mut broken) = (0, Vec::new());
    for doc in documents() {
        for link in links(&doc).into_iter().filter(|link| !link.starts_with("https://")) {
            let (file, heading) = link.split_once('#').unwrap_or((&link, ""));
            let path = if file.is_empty() { doc.clone().into() } else { Path::new(&doc).with_file_name(file) };
            let has_heading =
                || prose(&path.to_string_lossy()).lines().any(|line| line.starts_with('#') && anchor(line) == heading);
            if !tree::root().join(&path).is_file() || !(heading.is_empty() || has_heading()) {
                broken.push(format!("{doc} links to {link}"));
            }
            seen += 1;
        }
    }
    assert!(seen > 50 && broken.is_empty(), "of {seen} links, these are broken: {broken:#?}");
}

#[test]
fn guides_are_indexed_and_pictures_are_used_and_small() {
    let (index, all) = (links("docs/README.md"), documents().iter().flat_map(|doc| links(doc)).collect::<Vec<_>>());
    let mut bytes = 0;
    for path in tree::files() {
        let Some(name) = path.strip_prefix("docs/") else { continue };
        if name.starts_with("pictures/") {
            assert!(all.iter().any(|link| link.ends_with(name)), "no document shows {path}");
            bytes += tree::root().join(&path).metadata().expect("a picture").len();
        } else if name.ends_with(".md") && name != "README.md" {
            assert!(index.iter().any(|link| link == name), "docs/README.md does not list {name}");
        }
    }
    assert!((1..1_000_000).contains(&bytes), "docs/pictures has {bytes} bytes");
}

#[test]
fn every_block_of_a_guide_is_run_or_marked() {
    let on_machines = tree::rust_files().into_iter().filter(|path| path.starts_with("qualification/tests/"));
    let tests: String = on_machines.map(|path| tree::read(&path)).collect();
    let (blocks, mut wrong) = (all_blocks().expect("the guides"), Vec::new());
    for block in &blocks {
        match (tests.contains(&format!("\"{}\"", block.name)), &block.not_run) {
            (false, None) => wrong.push(format!("no test runs {}", block.name)),
            (true, Some(_)) => wrong.push(format!("{} is marked, but a test runs it", block.name)),
            (true, None) | (false, Some(_)) => {}
        }
    }
    assert!(
        blocks.len() > 50 && wrong.is_empty(),
        "run each block in qualification/tests/it/system/guides, or put `<!-- not run: REASON -->` above it: {wrong:#?}"
    );
}

#[test]
fn every_make_target_the_documents_name_exists() {
    let makefile = tree::read("Makefile");
    for doc in documents() {
        for quoted in prose(&doc).split('`').skip(1).step_by(2) {
            if let Some(target) = quoted.strip_prefix("make ").and_then(|rest| rest.split(' ').next()) {
                assert!(
                    makefile.lines().any(|line| line.starts_with(&format!("{target}:"))),
                    "{doc} names `make {target}`"
                );
            }
        }
    }
}

#[test]
fn nothing_names_a_registry_or_a_path_of_one_machine() {
    // Assembled from parts so that this file does not match itself.
    let words = [
        ["crates", ".io"].concat(),
        ["deb.debian", ".org"].concat(),
        ["/wo", "rk/"].concat(),
        ["/ro", "ot/.cargo"].concat(),
    ];
    for path in tree::files() {
        if path.ends_with("Cargo.lock") || path.ends_with(".pcap") {
            continue;
        }
        let Ok(text) = std::fs::read_to_string(tree::root().join(&path)) else { continue };
        for word in &words {
            assert!(!text.contains(word.as_str()), "{path} names `{word}`");
        }
    }
}
