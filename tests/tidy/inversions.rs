//! The named inversions: each row of the table must refer to an existing function.

use crate::tree;

const TABLE: &str = "tests/inversions.txt";
const ROWS_MAX: usize = 70;

#[test]
fn each_inversion_names_an_existing_function() {
    let table = tree::read(TABLE);
    let rows: Vec<&str> = table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    assert!((20..=ROWS_MAX).contains(&rows.len()), "{TABLE} has {} rows", rows.len());
    for row in rows {
        let parts: Vec<&str> = row.split_whitespace().collect();
        let [file, function, _] = parts[..] else { panic!("{TABLE}: {row}: not file, function and value") };
        let name = function.rsplit("::").next().expect("a last part");
        assert!(tree::read(file).contains(&format!("fn {name}(")), "{TABLE}: {file} has no function {name}");
    }
}
