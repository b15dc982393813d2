//! A node's installed packages. Each heartbeat has their digest, and `results` calls bring the list when it is wanted.
//!
//! A list is text with one line for each package, `NAME ARCHITECTURE VERSION [SOURCE [SOURCE_VERSION]]`, in byte order.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::base::digest::Digest;
use crate::base::limits::{INSTALLED_PACKAGES_MAX, PACKAGE_LIST_MAX, PACKAGE_PAGE_MAX};
use crate::base::time::UnixTime;
use crate::checked_text;

/// The feature of an agent that reports its packages, the member of a heartbeat's `extensions` that holds their digest,
/// and the member of a reply's that asks for the list.
pub const INSTALLED_PACKAGES: &str = "installed-packages";

/// The longest name or version.
pub const PACKAGE_WORD_MAX: usize = 200;

/// Returns whether dpkg allows this byte in a name or a version. None of these needs escaping in JSON, HTML or a terminal.
#[must_use]
pub const fn is_package_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'.' | b'_' | b':' | b'~' | b'-')
}

checked_text! {
    /// The name, architecture or version of a package.
    PackageWord, BadPackageWord, "up to 200 letters, digits and + . _ : ~ -",
    |text| (1..=PACKAGE_WORD_MAX).contains(&text.len()) && text.bytes().all(is_package_byte)
}

/// One installed package.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct InstalledPackage {
    /// Its name.
    pub name: PackageWord,
    /// Its architecture, or `all`.
    pub architecture: PackageWord,
    /// Its version.
    pub version: PackageWord,
    /// The source package that it was built from, if its name or version differs.
    pub source: Option<PackageWord>,
    /// The version of that source, if it differs.
    pub source_version: Option<PackageWord>,
}

impl InstalledPackage {
    /// Returns what no other package of a node has.
    #[must_use]
    pub const fn key(&self) -> (&PackageWord, &PackageWord) {
        (&self.name, &self.architecture)
    }
}

/// Why a list was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum BadPackageList {
    /// It is too large.
    #[error("it has more than {INSTALLED_PACKAGES_MAX} packages or {PACKAGE_LIST_MAX} bytes")]
    TooLarge,
    /// A line is invalid.
    #[error("a line is not NAME ARCHITECTURE VERSION [SOURCE [SOURCE_VERSION]]")]
    Line,
    /// It is not in order.
    #[error("it is not sorted, or has a package twice")]
    Order,
}

impl FromStr for InstalledPackage {
    type Err = BadPackageList;
    fn from_str(line: &str) -> Result<Self, BadPackageList> {
        let mut words = line.splitn(5, ' ').map(|word| word.parse().map_err(|_| BadPackageList::Line));
        let mut required = || words.next().unwrap_or(Err(BadPackageList::Line));
        let (name, architecture, version) = (required()?, required()?, required()?);
        let (source, source_version) = (words.next().transpose()?, words.next().transpose()?);
        Ok(Self { name, architecture, version, source, source_version })
    }
}

impl fmt::Display for InstalledPackage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.name, self.architecture, self.version)?;
        self.source.iter().chain(&self.source_version).try_for_each(|word| write!(f, " {word}"))
    }
}

/// Parses the text of a whole list.
///
/// # Errors
/// See [`BadPackageList`].
pub fn parse_package_list(text: &str) -> Result<Vec<InstalledPackage>, BadPackageList> {
    if text.len() > PACKAGE_LIST_MAX || text.split_terminator('\n').count() > INSTALLED_PACKAGES_MAX {
        return Err(BadPackageList::TooLarge);
    }
    let packages = text.split_terminator('\n').map(str::parse).collect::<Result<Vec<InstalledPackage>, _>>()?;
    let is_sorted = packages.is_sorted_by(|earlier, later| earlier.key() < later.key());
    if is_sorted { Ok(packages) } else { Err(BadPackageList::Order) }
}

/// A list, ready to be sent.
#[derive(Debug, PartialEq, Eq)]
pub struct PackageList {
    text: String,
    digest: Digest,
    changed_at: UnixTime,
}

impl PackageList {
    /// `text` must be ASCII. `changed_at` is when dpkg last wrote its database.
    #[must_use]
    pub fn new(text: String, changed_at: UnixTime) -> Self {
        Self { digest: Digest::of(text.as_bytes()), text, changed_at }
    }

    /// Returns the SHA-256 of its text.
    #[must_use]
    pub const fn digest(&self) -> Digest {
        self.digest
    }

    /// Returns the page that starts at this byte.
    #[must_use]
    pub fn page(&self, offset: usize) -> Option<PackagePage> {
        let end = self.text.len().min(offset.saturating_add(PACKAGE_PAGE_MAX));
        let (text, is_last) = (self.text.get(offset..end)?.to_owned(), end == self.text.len());
        Some(PackagePage { digest: self.digest, changed_at: self.changed_at, offset, text, is_last })
    }
}

/// A part of a list, which may end within a line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct PackagePage {
    /// The SHA-256 of the whole list.
    pub digest: Digest,
    /// When dpkg last wrote its database, by the node's clock.
    pub changed_at: UnixTime,
    /// The bytes before this part.
    pub offset: usize,
    /// The part.
    pub text: String,
    /// Whether it ends the list.
    pub is_last: bool,
}

impl PackagePage {
    /// Returns the offset of the next page.
    #[must_use]
    pub const fn end(&self) -> usize {
        self.offset.saturating_add(self.text.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_has_only_plain_words_in_order() {
        let text = "bsdutils amd64 1:2.41-5 util-linux 2.41-5\nlibc6 amd64 2.41 glibc\nlibc6 i386 2.41 glibc\nlibc6-dev all 1~\n";
        let lines: String = parse_package_list(text).unwrap().iter().map(|it| it.to_string() + "\n").collect();
        assert_eq!(lines, text);
        let numbered = |count: usize| (0..count).map(|n| (100_000 + n).to_string() + " all 1\n").collect::<String>();
        assert!(parse_package_list(&numbered(INSTALLED_PACKAGES_MAX)).is_ok());
        for (bad, why) in [
            ("a all\n", BadPackageList::Line),
            ("a all 1 b 2 c\n", BadPackageList::Line),
            ("a  all 1\n", BadPackageList::Line),
            ("a all 1\r\n", BadPackageList::Line),
            ("\u{1b}[2J all 1\n", BadPackageList::Line),
            ("<b> all 1\n", BadPackageList::Line),
            ("\n", BadPackageList::Line),
            (&format!("a all {}\n", "1".repeat(PACKAGE_WORD_MAX + 1)), BadPackageList::Line),
            ("b all 1\na all 1\n", BadPackageList::Order),
            ("a all 1\na all 2\n", BadPackageList::Order),
            (&numbered(INSTALLED_PACKAGES_MAX + 1), BadPackageList::TooLarge),
        ] {
            assert_eq!(parse_package_list(bad), Err(why), "{bad:.40}");
        }
    }

    #[test]
    fn page_keeps_its_form_on_the_wire() {
        let page = PackageList::new("a all 1\n".to_owned(), UnixTime::EPOCH).page(2).unwrap();
        let digest = Digest::of(b"a all 1\n");
        assert_eq!(
            crate::base::json::to_string(&page).unwrap(),
            format!(
                r#"{{"digest":"{digest}","changedAt":"1970-01-01T00:00:00Z","offset":2,"text":"all 1\n","isLast":true}}"#
            )
        );
    }
}
