//! The search for installed packages, and their history.

use std::collections::BTreeMap;

use askama::Template;
use lucia_people::api::packages::{NodePackages, PackageChangesView, PackagesView, describe_source};
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::limits::INSTALLED_PACKAGES_MAX;
use lucia_proto::base::text::escape;
use lucia_proto::node::packages::InstalledPackage;

use super::PageContext;

/// Rows for several nodes. A single node's list is shown whole.
const ROWS_MAX: usize = 1000;

/// What was typed into a form, by the names of its fields.
pub(crate) struct TypedFields(pub(crate) BTreeMap<String, String>);

impl TypedFields {
    fn value(&self, name: &str) -> String {
        self.0.get(name).map(|text| escape(text)).unwrap_or_default()
    }

    fn link_to_older_changes(&self, before: u64) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(self.0.iter().filter(|(name, _)| *name != "before"));
        format!("/packages/history?{}", query.append_pair("before", &before.to_string()).finish())
    }
}

#[derive(Template)]
#[template(path = "packages.html")]
pub(crate) struct PackagesPage {
    pub(crate) frame: PageContext,
    pub(crate) typed: TypedFields,
    /// `None` before a search. The error says what is wrong with the form.
    pub(crate) found: Option<Result<PackagesView, String>>,
}

/// Returns the rows to show, and how many there are in all.
fn first_rows(view: &PackagesView) -> (Vec<(&NodePackages, &InstalledPackage)>, usize) {
    let mut nodes = Vec::from_iter(view.nodes.iter().filter(|node| !node.packages.is_empty()));
    nodes.sort_by_cached_key(|node| natural_sort_key(node.hostname.as_str()));
    let rows = nodes.iter().flat_map(|node| node.packages.iter().map(move |package| (*node, package)));
    let most = if nodes.len() == 1 { INSTALLED_PACKAGES_MAX } else { ROWS_MAX };
    (rows.clone().take(most).collect(), rows.count())
}

#[derive(Template)]
#[template(path = "package-history.html")]
pub(crate) struct PackageHistoryPage {
    pub(crate) frame: PageContext,
    pub(crate) typed: TypedFields,
    /// The error says what is wrong with the form.
    pub(crate) found: Result<PackageChangesView, String>,
}
