//! No two files of a crate depend on each other, even indirectly, so they can be read in order. `mod` and `pub use`
//! lines are not dependencies, and tests are exempt. A file that imports a re-exported name depends both on the file
//! that re-exports it and on the one that defines it.

use std::collections::{BTreeMap, BTreeSet};

use syn::visit::{self, Visit};

use super::tree;

/// The crates whose files are ranked, by their source folders.
const CRATES: &[&str] = &[
    "agent/src",
    "agent/contact/src",
    "agent/provision/src",
    "controller/src",
    "controller/connector/src",
    "controller/ctl/src",
    "worker/src",
    "proto/src",
    "proto/choria/src",
    "proto/daemon/src",
    "proto/durable/src",
    "proto/people/src",
    "proto/manual/src",
];

type Path = Vec<String>;

/// One file: its module path, the paths that it uses, and its re-exports.
#[derive(Default)]
struct Module {
    names: BTreeSet<Path>,
    reexports: BTreeMap<String, Path>,
}

struct ImportVisitor<'m> {
    at: &'m Path,
    module: Module,
}

impl ImportVisitor<'_> {
    /// Resolves a path from the crate's root. A path into another crate matches nothing below this module, so it
    /// resolves to this file.
    fn absolute(&self, parts: &[String]) -> Path {
        let Some((first, rest)) = parts.split_first() else { return self.at.clone() };
        match first.as_str() {
            "crate" => rest.to_vec(),
            "self" => [self.at, rest].concat(),
            "super" => {
                let mut at = self.at.clone();
                let mut rest = parts;
                while let Some((_, more)) = rest.split_first().filter(|(first, _)| *first == "super") {
                    at.pop();
                    rest = more;
                }
                [&at, rest].concat()
            }
            _ => [self.at, parts].concat(),
        }
    }

    fn collect_use_tree(&mut self, before: &[String], tree: &syn::UseTree, is_public: bool) {
        let with = |ident: &syn::Ident| [before, &[ident.to_string()]].concat();
        let (parts, name) = match tree {
            syn::UseTree::Path(path) => return self.collect_use_tree(&with(&path.ident), &path.tree, is_public),
            syn::UseTree::Group(group) => {
                return group.items.iter().for_each(|one| self.collect_use_tree(before, one, is_public));
            }
            syn::UseTree::Name(name) if name.ident == "self" => (before.to_vec(), before.last().cloned()),
            syn::UseTree::Name(name) => (with(&name.ident), Some(name.ident.to_string())),
            syn::UseTree::Rename(rename) => (with(&rename.ident), Some(rename.rename.to_string())),
            syn::UseTree::Glob(_) => (before.to_vec(), None),
        };
        let path = self.absolute(&parts);
        match name {
            Some(name) if is_public => _ = self.module.reexports.insert(name, path),
            // Glob re-exports are not followed; we have none.
            None if is_public => {}
            _ => _ = self.module.names.insert(path),
        }
    }
}

fn is_test_only(attributes: &[syn::Attribute]) -> bool {
    attributes.iter().any(|one| {
        let of_tests =
            one.path().is_ident("test") || one.path().segments.last().is_some_and(|last| last.ident == "test");
        of_tests
            || one
                .meta
                .require_list()
                .is_ok_and(|list| list.path.is_ident("cfg") && list.tokens.to_string().contains("test"))
    })
}

impl<'ast> Visit<'ast> for ImportVisitor<'_> {
    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        if !is_test_only(&item.attrs) {
            visit::visit_item_mod(self, item);
        }
    }

    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        if !is_test_only(&item.attrs) {
            let is_public = !matches!(item.vis, syn::Visibility::Inherited);
            self.collect_use_tree(&[], &item.tree, is_public);
        }
    }

    /// `pub(super)` is not a dependency on the parent.
    fn visit_visibility(&mut self, _: &'ast syn::Visibility) {}

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let parts: Vec<String> = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        let named = self.absolute(&parts);
        self.module.names.insert(named);
        visit::visit_path(self, path);
    }
}

/// Returns the files that each file of a crate depends on. `sources` maps names below the source folder to their text.
fn dependency_graph(sources: &BTreeMap<String, String>) -> BTreeMap<String, BTreeSet<String>> {
    let mut modules: BTreeMap<Path, (String, Module)> = BTreeMap::new();
    for (file, text) in sources {
        let at: Path = file.trim_end_matches(".rs").split('/').map(str::to_owned).collect();
        let at: Path = match at.last().map(String::as_str) {
            Some("mod" | "lib" | "main") => at[..at.len() - 1].to_vec(),
            _ => at,
        };
        let parsed = syn::parse_file(text).unwrap_or_else(|error| panic!("{file}: {error}"));
        let mut reader = ImportVisitor { at: &at, module: Module::default() };
        reader.visit_file(&parsed);
        let module = reader.module;
        // Both main.rs and lib.rs are crate roots, but other files refer to the library.
        if file != "main.rs" || !sources.contains_key("lib.rs") {
            modules.insert(at, (file.clone(), module));
        }
    }
    let files_on_way_to = |path: &Path| {
        let (mut path, mut files) = (path.clone(), Vec::new());
        for _ in 0..8 {
            let found = (0..=path.len()).rev().find_map(|len| modules.get(&path[..len]).map(|it| (len, it)));
            let Some((at, (file, module))) = found else { break };
            files.push(file.clone());
            match path.get(at).and_then(|name| module.reexports.get(name)) {
                Some(next) if *next != path => path = [next.as_slice(), &path[at + 1..]].concat(),
                _ => break,
            }
        }
        files
    };
    let named = |(file, module): &(String, Module)| {
        let files = module.names.iter().flat_map(files_on_way_to).filter(|other| other != file).collect();
        (file.clone(), files)
    };
    modules.values().map(named).collect()
}

/// Returns each group of mutually dependent files once.
fn find_cycles(arrows: &BTreeMap<String, BTreeSet<String>>) -> Vec<Vec<String>> {
    let reached = |from: &String| {
        let (mut seen, mut todo) = (BTreeSet::new(), vec![from]);
        while let Some(file) = todo.pop() {
            todo.extend(arrows.get(file).into_iter().flatten().filter(|next| seen.insert((*next).clone())));
        }
        seen
    };
    let all: BTreeMap<&String, BTreeSet<String>> = arrows.keys().map(|file| (file, reached(file))).collect();
    let of = |file: &String| -> Vec<String> {
        all[file].iter().filter(|other| all.get(*other).is_some_and(|back| back.contains(file))).cloned().collect()
    };
    let groups: BTreeSet<Vec<String>> = arrows.keys().map(of).filter(|group| !group.is_empty()).collect();
    groups.into_iter().collect()
}

fn sources(folder: &str) -> BTreeMap<String, String> {
    let inside = |path: String| Some((path.strip_prefix(&format!("{folder}/"))?.to_owned(), tree::read(&path)));
    let is_of_tests =
        |name: &str| name.ends_with("tests.rs") || name.contains("tests/") || name.starts_with("test_support");
    tree::rust_files().into_iter().filter_map(inside).filter(|(name, _)| !is_of_tests(name)).collect()
}

#[test]
fn no_files_depend_on_each_other() {
    for folder in CRATES {
        let found = find_cycles(&dependency_graph(&sources(folder)));
        assert!(found.is_empty(), "{folder}: files in circles: {found:#?}");
    }
}

#[test]
fn deliberate_cycle_is_detected() {
    let made = |one: &str, other: &str| {
        let texts = [("lib.rs", "mod a; mod b; pub use b::B;"), ("a.rs", one), ("b.rs", other)];
        find_cycles(&dependency_graph(&texts.map(|(file, text)| (file.to_owned(), text.to_owned())).into()))
    };
    let circle = [["a.rs", "b.rs"]];
    assert_eq!(made("use crate::b::B;", "fn b() { super::a::a() }"), circle);
    assert_eq!(made("use crate::{B as C};", "use crate::a::{self};"), circle);
    assert_eq!(made("use crate::B;", "#[cfg(test)] mod tests { use crate::a::A; }"), [[""; 0]; 0]);
}

#[test]
fn cycle_through_a_reexport_is_detected() {
    let texts = [
        ("lib.rs", "mod a; mod b;"),
        ("a.rs", "use crate::b::Inner;"),
        ("b/mod.rs", "mod inner; pub use inner::Inner; use crate::a::A;"),
        ("b/inner.rs", "pub struct Inner;"),
    ];
    let graph = dependency_graph(&texts.map(|(file, text)| (file.to_owned(), text.to_owned())).into());
    assert_eq!(find_cycles(&graph), [["a.rs", "b/mod.rs"]]);
}
