//! A package and `self-install` start the same units at the same time.

use super::tree;

const FILES: &str = "proto/daemon/src/self_install/files.rs";

/// Returns the variant of `Start` that the calls of `dh_installsystemd` give this file.
fn packaged_start(calls: &[Vec<&str>], program: &str, file: &str) -> &'static str {
    let is_unit = [".service", ".socket", ".timer", ".path"].iter().any(|kind| file.ends_with(kind));
    let covers = |words: &&Vec<&str>| {
        if words.iter().any(|word| word.starts_with("-p")) {
            words.contains(&format!("-p{program}").as_str()) && words.contains(&file)
        } else {
            is_unit && !words.contains(&format!("-N{program}").as_str())
        }
    };
    match calls.iter().find(covers) {
        None => "Never",
        Some(words) if words.contains(&"--no-enable") => "OnceEnabled",
        Some(words) if words.contains(&"--no-start") => "AtBoot",
        Some(_) => "Now",
    }
}

#[test]
fn packages_and_self_install_start_the_same_units() {
    let (rules, source) = (tree::read("debian/rules"), tree::read(FILES));
    let calls = rules.lines().filter_map(|line| line.strip_prefix("\tdh_installsystemd "));
    let calls: Vec<Vec<_>> = calls.map(|call| call.split(' ').collect()).collect();
    let mut count = 0;
    for installation in source.split("installation!(\"").skip(1) {
        let (program, rest) = installation.split_once("\":").expect("a program");
        for row in
            rest.split_once(");").expect("the end of its files").0.split_whitespace().collect::<Vec<_>>().chunks(2)
        {
            let [file, start] = row else { panic!("{FILES} has a file of {program} without a start") };
            let (file, start) = (file.trim_matches('"'), start.trim_end_matches(','));
            assert_eq!(packaged_start(&calls, program, file), start, "debian/rules and {FILES} differ on {file}");
            count += 1;
        }
    }
    assert!(count > 20, "only {count} files were found in {FILES}");
}
