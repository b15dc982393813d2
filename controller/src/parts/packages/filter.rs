//! What a search of packages or of their changes asks for. The API and the page take the same query.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use lucia_people::api::packages::VersionBound;
use lucia_proto::base::debian_version::compare;
use lucia_proto::base::glob::{GLOBS_MAX, Glob};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::labels::Labels;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::packages::{InstalledPackage, PackageWord};

use crate::parts::labels::FleetLabels;
use crate::refusal::Refusal;

const FIELDS: [&str; 6] = ["name", "below", "node", "label", "since", "before"];

/// A checked query. The default matches everything.
#[derive(Debug, Default)]
pub struct PackageFilter {
    /// Empty for all packages.
    names: Vec<Glob>,
    below: Option<VersionBound>,
    /// A hostname or an id.
    node: Option<String>,
    labels: Option<Labels>,
    pub(super) since: Option<UnixTime>,
    pub(super) before: Option<u64>,
}

fn parse_field<T: FromStr<Err: Display>>(name: &str, text: &str) -> Result<T, Refusal> {
    text.trim().parse().map_err(|expected| Refusal::invalid_input(format!("Invalid {name}: {expected}.")))
}

impl PackageFilter {
    /// Returns the fields of a query that are not empty.
    pub(crate) fn fields(query: &str) -> BTreeMap<String, String> {
        let pairs = form_urlencoded::parse(query.as_bytes()).filter(|(_, value)| !value.trim().is_empty());
        pairs.map(|(name, value)| (name.into_owned(), value.trim().to_owned())).collect()
    }

    pub(crate) fn parse(fields: &BTreeMap<String, String>) -> Result<Self, Refusal> {
        if !fields.keys().all(|name| FIELDS.contains(&name.as_str())) {
            return Err(Refusal::invalid_input(format!("The query may only contain {}.", FIELDS.join(", "))));
        }
        let names = fields.get("name").into_iter().flat_map(|names| names.split(','));
        let names = names.map(|name| parse_field("name", &name.to_lowercase())).collect::<Result<Vec<_>, _>>()?;
        if names.len() > GLOBS_MAX {
            return Err(Refusal::invalid_input(format!("Search for at most {GLOBS_MAX} names at once.")));
        }
        let day_or_time =
            |text: &String| parse_field("since", &format!("{text}T00:00:00Z")).or_else(|_| parse_field("since", text));
        Ok(Self {
            names,
            below: fields.get("below").map(|text| parse_field("version", text)).transpose()?,
            node: fields.get("node").map(|node| node.to_lowercase()),
            labels: fields.get("label").map(|text| parse_field("label", text)).transpose()?,
            since: fields.get("since").map(day_or_time).transpose()?,
            before: fields.get("before").map(|text| parse_field("before", text)).transpose()?,
        })
    }

    pub(super) fn matches_node(&self, id: &NodeId, hostname: &Hostname, labels: &FleetLabels) -> bool {
        self.node.as_ref().is_none_or(|node| node == id.as_str() || node == hostname.as_str())
            && self.labels.as_ref().is_none_or(|wanted| labels.for_node(id).includes(wanted))
    }

    /// A pattern with a colon, such as `libc6:i386`, names the architecture too.
    pub(super) fn matches_name(&self, name: &PackageWord, architecture: &PackageWord) -> bool {
        let matches = |glob: &Glob| {
            glob.matches(name.as_str())
                || (glob.as_str().contains(':') && glob.matches(&format!("{name}:{architecture}")))
        };
        self.names.is_empty() || self.names.iter().any(matches)
    }

    pub(super) fn matches_source(&self, source: Option<&PackageWord>) -> bool {
        source.is_some_and(|source| self.names.iter().any(|glob| glob.matches(source.as_str())))
    }

    /// Returns the version that counts, or `None` if the names do not match. An advisory names a source and its version,
    /// and the packages that are built from it may be numbered differently.
    pub(super) fn relevant_version<'a>(&self, package: &'a InstalledPackage) -> Option<&'a PackageWord> {
        if self.matches_name(&package.name, &package.architecture) {
            return Some(&package.version);
        }
        self.matches_source(package.source.as_ref())
            .then(|| package.source_version.as_ref().unwrap_or(&package.version))
    }

    /// Advisories often leave the epoch out. Counting it then would hide every version that has one.
    pub(super) fn matches_package(&self, package: &InstalledPackage) -> bool {
        let Some(version) = self.relevant_version(package).map(PackageWord::as_str) else { return false };
        self.below.as_ref().map(VersionBound::as_str).is_none_or(|bound| {
            let plain = version.split_once(':').filter(|_| !bound.contains(':'));
            compare(plain.map_or(version, |(_, rest)| rest), bound).is_lt()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(query: &str) -> Result<PackageFilter, Refusal> {
        PackageFilter::parse(&PackageFilter::fields(query))
    }

    #[test]
    fn name_source_and_version_decide_a_match() {
        let (libssl, bsdutils) = ("libssl3t64 i386 3.5.8-1 openssl", "bsdutils amd64 1:2.41-5 util-linux 2.41-5");
        for (query, line, expected) in [
            ("name=&below=", libssl, true),
            ("name=OpenSSL&below=3.5.9", libssl, true),
            ("name=openssl&below=3.5.8", libssl, false),
            ("name=openssl&below=3.5.8-1", libssl, false),
            ("name=openssl&below=3.5.8-1%2Bdeb13u1", libssl, true),
            ("name=zsh,+libssl*", libssl, true),
            ("name=libssl", libssl, false),
            ("name=libssl*:i386", libssl, true),
            ("name=libssl*:amd64", libssl, false),
            ("name=*386", libssl, false),
            ("name=util-linux&below=2.42", bsdutils, true),
            ("name=bsdutils&below=2.42", bsdutils, true),
            ("name=bsdutils&below=2.40", bsdutils, false),
            ("name=bsdutils&below=0:2.42", bsdutils, false),
            ("name=bsdutils&below=1:2.42", bsdutils, true),
        ] {
            assert_eq!(parse(query).unwrap().matches_package(&line.parse().unwrap()), expected, "{query}");
        }
        assert_eq!(parse("since=1970-01-02").unwrap().since, parse("since=1970-01-02T00:00:00Z").unwrap().since);
        for bad in ["below=v3", "below=3+4", "name=a,,b", "name=%3Cb%3E", "label=a", "since=soon", "before=-1", "q=1"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
