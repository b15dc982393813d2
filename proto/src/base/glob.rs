//! Patterns for the names of packages, units and containers.

use crate::base::bounded::List;
use crate::checked_text;

/// The most patterns in one list.
pub const GLOBS_MAX: usize = 32;

checked_text! {
    /// A name in which `*` stands for any characters.
    Glob, BadGlob, "a name such as openssl, or a pattern such as 'libssl*'",
    |text| (1..=128).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+.-_:@\\*".contains(&byte))
}

/// A list of patterns.
pub type Globs = List<Glob, GLOBS_MAX>;

impl Glob {
    /// Returns whether it matches the whole of `name`.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        let Some((start, later)) = self.0.split_once('*') else { return self.0 == name };
        let (middle, end) = later.rsplit_once('*').unwrap_or(("", later));
        let inner = name.strip_prefix(start).and_then(|rest| rest.strip_suffix(end));
        inner.and_then(|inner| middle.split('*').try_fold(inner, |rest, part| Some(rest.split_once(part)?.1))).is_some()
    }
}

/// Returns the patterns with commas between them.
#[must_use]
pub fn join_globs(globs: &[Glob]) -> String {
    Vec::from_iter(globs.iter().map(Glob::as_str)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn star_stands_for_any_characters_of_the_whole_name() {
        for (pattern, name, expected) in [
            ("ssl", "ssl", true),
            ("ssl", "openssl", false),
            ("*", "a", true),
            ("lib*", "lib", true),
            ("lib*", "zlib", false),
            ("*-dev", "libc-dev", true),
            ("a*a", "a", false),
            ("linux-*-6*amd64", "linux-image-6.1-amd64", true),
            ("a*b*c*d", "acbd", false),
        ] {
            assert_eq!(pattern.parse::<Glob>().unwrap().matches(name), expected, "{pattern} {name}");
        }
        for bad in ["", "a b", "a\nPin: x", "/a/", "a?", "a,b"] {
            assert!(bad.parse::<Glob>().is_err(), "{bad:?}");
        }
    }
}
