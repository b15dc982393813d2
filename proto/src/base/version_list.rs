//! Versions of packages, in a form that lets several hundred fit into an order.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The longest name or version.
const WORD_MAX: usize = 100;

/// A set of packages with versions. A name may have several versions, for nodes of different releases.
///
/// It is one string, in which packages of the same version share it: `libssl3,openssl=3.5.4-1 zsh=5.9-4`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct VersionList(BTreeMap<String, BTreeSet<String>>);

/// A name or a version has characters that Debian does not allow, and that could mean something to apt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("packages and versions such as libssl3,openssl=3.5.4-1 zsh=5.9-4")]
pub struct BadVersionList;

fn is_word(text: &str, punctuation: &[u8]) -> bool {
    text.len() <= WORD_MAX
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || punctuation.contains(&byte))
}

impl VersionList {
    /// Adds a version of a package.
    ///
    /// # Errors
    /// See [`BadVersionList`].
    pub fn insert(&mut self, name: &str, version: &str) -> Result<(), BadVersionList> {
        if !is_word(name, b"+.-_:") || !is_word(version, b"+.-~:") {
            return Err(BadVersionList);
        }
        self.0.entry(name.to_owned()).or_default().insert(version.to_owned());
        Ok(())
    }

    /// Returns the versions of one package.
    pub fn versions_of<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.0.get(name).into_iter().flatten().map(String::as_str)
    }

    /// Returns whether it has this version of this package.
    #[must_use]
    pub fn contains(&self, name: &str, version: &str) -> bool {
        self.versions_of(name).any(|listed| listed == version)
    }

    /// Returns the names, sorted.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Returns each name with each of its versions.
    pub fn entries(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().flat_map(|(name, versions)| versions.iter().map(move |version| (name.as_str(), version.as_str())))
    }

    /// Returns whether it has no package.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the names that share each version, sorted by name.
    #[must_use]
    pub fn groups(&self) -> BTreeSet<(Vec<&str>, &str)> {
        let mut by_version = BTreeMap::<_, Vec<_>>::new();
        self.entries().for_each(|(name, version)| by_version.entry(version).or_default().push(name));
        by_version.into_iter().map(|(version, names)| (names, version)).collect()
    }
}

impl TryFrom<String> for VersionList {
    type Error = BadVersionList;
    fn try_from(text: String) -> Result<Self, BadVersionList> {
        let mut list = Self::default();
        for group in text.split_terminator(' ') {
            let (names, version) = group.split_once('=').ok_or(BadVersionList)?;
            names.split(',').try_for_each(|name| list.insert(name, version))?;
        }
        Ok(list)
    }
}

impl From<VersionList> for String {
    fn from(list: VersionList) -> Self {
        let groups = list.groups().into_iter().map(|(names, version)| format!("{}={version}", names.join(",")));
        Vec::from_iter(groups).join(" ")
    }
}

/// The versions that an installation may install, or has installed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct PackageVersions {
    /// Of packages that a node has, such as `libssl3,openssl=3.5.4-1 zsh=5.9-4`.
    #[cfg_attr(feature = "test-support", schemars(with = "String"))]
    pub upgrades: VersionList,
    /// Of new packages that those need, in the same form.
    #[cfg_attr(feature = "test-support", schemars(with = "String"))]
    pub additions: VersionList,
}

impl PackageVersions {
    /// Adds a version to one of the lists.
    ///
    /// # Errors
    /// See [`BadVersionList`].
    pub fn insert(&mut self, name: &str, version: &str, is_new: bool) -> Result<(), BadVersionList> {
        if is_new { &mut self.additions } else { &mut self.upgrades }.insert(name, version)
    }

    /// Returns whether one of the lists has this version.
    #[must_use]
    pub fn contains(&self, name: &str, version: &str, is_new: bool) -> bool {
        if is_new { &self.additions } else { &self.upgrades }.contains(name, version)
    }

    /// Returns each name and version, and whether the package is new.
    pub fn entries(&self) -> impl Iterator<Item = (&str, &str, bool)> {
        let upgrades = self.upgrades.entries().map(|(name, version)| (name, version, false));
        upgrades.chain(self.additions.entries().map(|(name, version)| (name, version, true)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packages_share_a_version_and_nothing_else_gets_in() {
        let read = |text: &str| VersionList::try_from(text.to_owned());
        let list = read("zsh=5.9-4 openssl=3.5.4-1 libc6:i386=1:2~b+1 libssl3,openssl=3.0 libssl3=3.5.4-1").unwrap();
        assert!(list.contains("openssl", "3.0") && !list.contains("zsh", "3.0"));
        assert_eq!(String::from(list), "libc6:i386=1:2~b+1 libssl3,openssl=3.0 libssl3,openssl=3.5.4-1 zsh=5.9-4");
        assert!(read("").unwrap().is_empty());
        for bad in ["a", "a=", "=1", "a,=1", "a=1*", "a*=1", "-o=1", "a=1\nPin: x", "a=1  b=1", "a=/1/", "a=1=2"] {
            assert_eq!(read(bad), Err(BadVersionList), "{bad:?}");
        }
    }
}
