//! Natural sort order for node names: `web-2` before `web-10`.
//!
//! The paged calls `Nodes` and `Agents` keep byte order, because every released client checks it.

/// Returns the sort key of a name. Numbers compare by value, and different names never have the same key.
#[must_use]
pub fn natural_sort_key(name: &str) -> (Vec<u8>, String) {
    let mut key = Vec::with_capacity(name.len() + 4);
    for run in name.as_bytes().chunk_by(|one, next| one.is_ascii_digit() && next.is_ascii_digit()) {
        if run.iter().all(u8::is_ascii_digit) {
            let digits = run.iter().skip_while(|digit| **digit == b'0');
            // The number with more digits is greater.
            key.extend([b'0', u8::try_from(digits.clone().count()).unwrap_or(u8::MAX)]);
            key.extend(digits);
        } else {
            key.extend(run);
        }
    }
    (key, name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_in_names_compare_by_value() {
        let names = "db db-9 r2-n9 r2-n10 r10-n1 web web-0 web-02 web-2 web-2a web-10 web-099 web-100 \
                     web-99999999999999999999999 web-a web1 webs";
        let names: Vec<_> = names.split(' ').collect();
        assert!(names.is_sorted_by(|one, next| natural_sort_key(one) < natural_sort_key(next)));
    }
}
