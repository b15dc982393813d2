//! The named inversions: each row of the table must refer to an existing function and test.

use super::tree;

const TABLE: &str = "tests/inversions.txt";
/// Each row adds a few seconds to `make invert`.
const ROWS_MAX: usize = 171;

#[test]
fn each_inversion_names_an_existing_function_and_test() {
    let table = tree::read(TABLE);
    let rows: Vec<&str> = table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    assert!((20..=ROWS_MAX).contains(&rows.len()), "{TABLE} has {} rows", rows.len());
    let sources: String = tree::rust_files().iter().map(|file| tree::read(file)).collect();
    let without_arguments: Vec<_> =
        sources.lines().filter_map(|line| line.strip_suffix("() {")?.rsplit(' ').next()).collect();
    for row in rows {
        let parts: Vec<&str> = row.split_whitespace().collect();
        let [file, function, _, test] = parts[..] else { panic!("{TABLE}: {row}: not file, function, value and test") };
        let name = function.rsplit("::").next().expect("a last part");
        assert!(tree::read(file).contains(&format!("fn {name}(")), "{TABLE}: {file} has no function {name}");
        assert!(without_arguments.contains(&test), "{TABLE}: there is no test {test}");
    }
}
