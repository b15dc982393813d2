//! Identifiers and file names use the field's terms, and a type name has one meaning in its crate.

use std::collections::BTreeMap;

use proc_macro2::{TokenStream, TokenTree};

use super::tree;

/// Words that no identifier or file name contains, and what to write instead.
const BANNED: &[(&str, &str)] = &[
    ("anew", "again"),
    ("asked", "request, args, query"),
    ("carried", "executed, supported"),
    ("carries", "supports, contains"),
    ("carry", "execute"),
    ("cure", "hint"),
    ("cures", "hints"),
    ("device", "machine"),
    ("devices", "machines"),
    ("enrolment", "enrollment"),
    ("held", "current, stored, locked"),
    ("holder", "instance"),
    ("holders", "instances"),
    ("intent", "order"),
    ("intents", "orders"),
    ("keeper", "store, supervisor"),
    ("kept", "saved, persisted"),
    ("lobby", "long polls"),
    ("said", "output, message"),
    ("there", "existing, present"),
    ("told", "reported, acknowledged"),
    ("untold", "unreported"),
];

/// The kernel's and apt's own terms.
const ALLOWED: &[&str] = &["block device", "block devices", "device path", "held too", "is held", "kept back"];

/// Identifiers that stand for apt's hold without a second word to say so.
const APT_HOLD: &str = "Held";

/// Members of the API's answers that the page's scripts read.
const PAGE_WIRE_NAMES: &[&str] = &["intentJson"];

const NAME_WORDS_MAX: usize = 10;

/// Type names that a crate may define twice. `Change` is each test table's alias for an edit to a valid value.
const REPEATED_TYPES: &[(&str, &str)] = &[("proto/src", "Change")];

/// Splits `snake_case`, `CamelCase` or a path into lowercase words.
fn words(name: &str) -> Vec<String> {
    let mut spaced = String::new();
    let mut previous = ' ';
    for letter in name.chars() {
        if letter.is_uppercase() && (previous.is_lowercase() || previous.is_ascii_digit()) {
            spaced.push(' ');
        }
        spaced.push(if letter.is_alphanumeric() { letter.to_ascii_lowercase() } else { ' ' });
        previous = letter;
    }
    spaced.split_whitespace().map(str::to_owned).collect()
}

/// Returns what is wrong with a name, if anything.
fn check_name(name: &str) -> Option<String> {
    let words = words(name);
    if words.len() > NAME_WORDS_MAX {
        return Some(format!("`{name}` has {} words; use at most {NAME_WORDS_MAX}", words.len()));
    }
    let phrase = format!(" {} ", words.join(" "));
    let phrase = ALLOWED.iter().fold(phrase, |phrase, allowed| phrase.replace(&format!(" {allowed} "), " "));
    let (word, better) = BANNED.iter().find(|(word, _)| phrase.contains(&format!(" {word} ")))?;
    Some(format!("`{name}` contains \"{word}\"; write instead: {better}"))
}

/// Returns every identifier in order, including those in macros. Comments and strings have none.
fn identifiers(tokens: TokenStream) -> Vec<String> {
    let of_token = |token| match token {
        TokenTree::Ident(name) => vec![name.to_string()],
        TokenTree::Group(group) => identifiers(group.stream()),
        TokenTree::Punct(_) | TokenTree::Literal(_) => Vec::new(),
    };
    tokens.into_iter().flat_map(of_token).collect()
}

fn check_source(source: &str) -> Vec<String> {
    let mut names = identifiers(source.parse().expect("Rust source"));
    names.sort();
    names.dedup();
    let is_about_apt = names.iter().any(|name| name == "KeptBackReason");
    names.iter().filter(|name| !(is_about_apt && *name == APT_HOLD)).filter_map(|name| check_name(name)).collect()
}

/// Returns the types that `items` and their inline modules define.
fn defined_types(items: &[syn::Item]) -> Vec<String> {
    let of_item = |item: &syn::Item| match item {
        syn::Item::Struct(item) => vec![item.ident.to_string()],
        syn::Item::Enum(item) => vec![item.ident.to_string()],
        syn::Item::Trait(item) => vec![item.ident.to_string()],
        syn::Item::Type(item) => vec![item.ident.to_string()],
        syn::Item::Mod(item) => item.content.iter().flat_map(|(_, items)| defined_types(items)).collect(),
        _ => Vec::new(),
    };
    items.iter().flat_map(of_item).collect()
}

/// Returns the folder or file that a source file is compiled with: `agent/src`, `tests/it`, `agent/contact/tests/cli.rs`.
fn crate_of(path: &str) -> String {
    let parts: Vec<&str> = path.split('/').collect();
    let last = match parts.iter().position(|part| *part == "src") {
        Some(src) => src,
        None => parts.iter().position(|part| *part == "tests").map_or(parts.len() - 1, |tests| tests + 1),
    };
    parts[..=last].join("/")
}

#[test]
fn identifiers_and_file_names_use_standard_terms() {
    let mut found = Vec::new();
    for path in tree::rust_files() {
        let of_path = path.split('/').filter_map(check_name);
        found.extend(of_path.chain(check_source(&tree::read(&path))).map(|problem| format!("{path}: {problem}")));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// Returns the names in a script, a stylesheet or a template: identifiers, selectors, ids, classes and data attributes.
fn page_names(path: &str, source: &str) -> Vec<String> {
    let code = if path.ends_with(".html") {
        let values = |attribute| source.split(attribute).skip(1).filter_map(|rest| rest.split('"').next());
        let named =
            [" id=\"", " class=\"", " name=\"", " data-live=\"", " data-module=\""].into_iter().flat_map(values);
        let data = source.split(" data-").skip(1).filter_map(|rest| rest.split(['=', ' ', '>']).next());
        named.chain(data).collect::<Vec<_>>().join(" ")
    } else {
        // Strings hold prose and the API's paths.
        let outside_strings = |line: &str| line.split(['\'', '`']).step_by(2).collect::<Vec<_>>().join(" ");
        let lines = source.lines().filter(|line| !line.trim_start().starts_with('/'));
        lines.map(outside_strings).collect::<Vec<_>>().join(" ")
    };
    let names = code.split(|letter: char| !letter.is_alphanumeric() && !"_-".contains(letter));
    names.filter(|name| !PAGE_WIRE_NAMES.contains(name)).map(str::to_owned).collect()
}

#[test]
fn the_page_uses_standard_terms() {
    let is_page = |path: &String| path.starts_with("controller/page/") || path.starts_with("controller/templates/");
    let mut found = Vec::new();
    for path in tree::files().into_iter().filter(is_page) {
        let names = page_names(&path, &tree::read(&path)).into_iter().chain([path.clone()]);
        found.extend(names.filter_map(|name| check_name(&name)).map(|problem| format!("{path}: {problem}")));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
    for (path, source) in [("a.js", "const said = 'told';"), ("a.html", "<p data-device=\"a\">It was kept.</p>")] {
        assert_eq!(page_names(path, source).iter().filter_map(|name| check_name(name)).count(), 1, "{source}");
    }
}

#[test]
fn bad_names_are_found_in_code_but_not_in_text() {
    for (source, problems) in [
        ("fn f(asked: u8) { m!(OrdersHeld, MAX_DEVICES) }", 3),
        ("/// Asked.\nfn f(kept_back: u8, block_device: u8) { g(\"intent\", therefore) }", 0),
        ("enum Lease { Held }", 1),
        ("fn a_b_c_d_e_f_g_h_i_j() {} fn a_b_c_d_e_f_g_h_i_j_k() {}", 1),
    ] {
        assert_eq!(check_source(source).len(), problems, "{source}");
    }
}

#[test]
fn no_crate_defines_a_type_name_twice() {
    let mut definitions: BTreeMap<(String, String), Vec<String>> = BTreeMap::new();
    for path in tree::rust_files() {
        let file = syn::parse_file(&tree::read(&path)).unwrap_or_else(|error| panic!("{path}: {error}"));
        for name in defined_types(&file.items) {
            definitions.entry((crate_of(&path), name)).or_default().push(path.clone());
        }
    }
    assert!(definitions.len() > 500, "{} types only", definitions.len());
    definitions.retain(|(krate, name), paths| paths.len() > 1 && !REPEATED_TYPES.contains(&(krate, name)));
    assert!(definitions.is_empty(), "give each of these types its own name: {definitions:#?}");
}
