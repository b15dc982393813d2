//! The name of a stack, and the path of a file in it.

use crate::base::limits::STACK_PATH_MAX;
use crate::base::text::is_printable;
use crate::checked_text;

/// Linux allows 255 bytes, and a node needs nine of them for the name of a file that it is still writing.
const COMPONENT_MAX: usize = 246;

checked_text! {
    /// A stack's name, which is also its Compose project and its directory on a node.
    StackName, BadStackName, "a stack name: a-z or 0-9 first, then up to 62 of a-z, 0-9, _ and -",
    |text| crate::base::names::is_identifier(text, 63, "0123456789", "_-")
}

checked_text! {
    /// A path that stays inside a stack's directory, in its only spelling: `conf/nginx.conf`.
    StackPath, BadStackPath,
    "a relative path of up to 512 bytes of printable text, with no part that is empty, `.`, `..`, `.*.pending` or longer than 246 bytes",
    |text| text.len() <= STACK_PATH_MAX && is_printable(text) && text.split('/').all(is_valid_component)
}

fn is_valid_component(name: &str) -> bool {
    let is_reserved = matches!(name, "" | "." | "..") || (name.starts_with('.') && name.ends_with(".pending"));
    !is_reserved && name.len() <= COMPONENT_MAX
}

impl StackPath {
    /// Returns the directories above the file, outermost first: `a` and `a/b` for `a/b/c`.
    pub fn parents(&self) -> impl Iterator<Item = &str> {
        self.0.match_indices('/').filter_map(|(end, _)| self.0.get(..end))
    }
}

/// Lets a map of paths be searched for a parent.
impl std::borrow::Borrow<str> for StackPath {
    fn borrow(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_cannot_leave_the_directory_or_hide_text() {
        let (longest_name, deepest) = ("n".repeat(246), format!("{}ab", "d/".repeat(255)));
        for good in [".env", "a/b c/größe.txt", "..data", "a.pending", "-rf", &longest_name, &deepest] {
            assert!(good.parse::<StackPath>().is_ok(), "{good}");
        }
        let (long_name, too_deep) = (format!("{longest_name}n"), format!("{deepest}c"));
        let escaping = ["", ".", "..", "/etc/passwd", "../a", "a/../../b", "a/./b", "a//b", "a/"];
        let hiding = ["a\nb", "a\0b", "a\u{1b}[2K", "a\u{202e}b", "a\u{200b}"];
        for bad in escaping.into_iter().chain(hiding).chain([".a.pending", "d/.a.pending/b", &long_name, &too_deep]) {
            assert!(bad.parse::<StackPath>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn name_is_a_valid_compose_project_and_directory() {
        for good in ["shop", "2fa", "my_app-1"] {
            assert!(good.parse::<StackName>().is_ok(), "{good}");
        }
        for bad in ["", "Shop", "-p", "_a", ".state", "..", "a/b", "a.b", &"a".repeat(64)] {
            assert!(bad.parse::<StackName>().is_err(), "{bad}");
        }
    }
}
