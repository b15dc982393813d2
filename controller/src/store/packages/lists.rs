//! Each node's list, and the catalog that they share.
//!
//! `packages/catalog/<page>` has lines as in a list. `packages/list/<node>` has a [`ListHead`] on its first line, and then
//! four bytes for each number, least significant first.

use std::collections::BTreeMap;

use lucia_daemon::failure::Failure;
use lucia_proto::base::bounded::Version;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::json;
use lucia_proto::base::limits::{INSTALLED_PACKAGES_MAX, JSON_DEPTH_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::packages::{InstalledPackage, PACKAGE_WORD_MAX};
use serde::{Deserialize, Serialize};

use super::catalog::{Catalog, PAGE_ENTRIES};
use crate::store::database::Database;
use crate::store::sql::{Table, Write};

const PAGES: &str = "packages/catalog/";
const LISTS: &str = "packages/list/";
const PAGE_ROW_MAX: usize = PAGE_ENTRIES as usize * 5 * (PACKAGE_WORD_MAX + 1);
const HEAD_MAX: usize = 512;
const LIST_ROW_MAX: usize = HEAD_MAX + 4 * INSTALLED_PACKAGES_MAX;

/// Which list it is.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct ListVersion {
    pub(crate) digest: Digest,
    /// By the node's clock.
    pub(crate) changed_at: UnixTime,
    pub(crate) received_at: UnixTime,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct ListHead {
    schema_version: Version<1>,
    version: ListVersion,
    checksum: u32,
}

pub(crate) struct StoredList {
    pub(crate) version: ListVersion,
    /// Sorted.
    numbers: Box<[u32]>,
}

/// Some packages of the catalog, by their numbers in order.
pub(crate) struct PackageSelection(Vec<u32>);

#[derive(Default)]
pub(crate) struct ListStore {
    catalog: Catalog,
    lists: BTreeMap<NodeId, StoredList>,
}

impl ListStore {
    pub(crate) fn load(database: &Database) -> Result<Self, Failure> {
        let mut store = Self::default();
        database.reader().scan(Table::History, (PAGES, ""), PAGE_ROW_MAX, |rows| {
            for (id, text) in rows {
                if let Some(page) = id.strip_prefix(PAGES).and_then(|page| page.parse().ok()) {
                    store.catalog.load_page(page, &String::from_utf8_lossy(&text));
                }
            }
            Ok::<_, Failure>(())
        })?;
        database.reader().scan(Table::History, (LISTS, ""), LIST_ROW_MAX, |rows| {
            for (id, bytes) in rows {
                if let Some((node, list)) = store.parse_list(&id, &bytes) {
                    store.catalog.retain(&list.numbers);
                    store.lists.insert(node, list);
                }
            }
            Ok::<_, Failure>(())
        })?;
        store.catalog.finish_loading();
        Ok(store)
    }

    fn parse_list(&self, id: &str, bytes: &[u8]) -> Option<(NodeId, StoredList)> {
        let node = id.strip_prefix(LISTS)?.parse().ok()?;
        let (head, numbers) = bytes.split_at(bytes.iter().position(|byte| *byte == b'\n')? + 1);
        let ListHead { version, checksum, .. } = json::from_slice(head.trim_ascii(), HEAD_MAX, JSON_DEPTH_MAX).ok()?;
        let numbers = Box::from_iter(numbers.as_chunks().0.iter().map(|bytes| u32::from_le_bytes(*bytes)));
        let is_intact = numbers.is_sorted() && self.catalog.checksum(&numbers) == Some(checksum);
        is_intact.then_some((node, StoredList { version, numbers }))
    }

    pub(crate) const fn lists(&self) -> &BTreeMap<NodeId, StoredList> {
        &self.lists
    }

    pub(crate) fn select(&self, is_wanted: impl Fn(&InstalledPackage) -> bool) -> PackageSelection {
        PackageSelection(
            self.catalog.all().filter(|(_, package)| is_wanted(package)).map(|(number, _)| number).collect(),
        )
    }

    pub(crate) fn narrow(
        &self,
        selection: &PackageSelection,
        is_wanted: impl Fn(&InstalledPackage) -> bool,
    ) -> PackageSelection {
        PackageSelection(
            selection.0.iter().copied().filter(|number| self.catalog.get(*number).is_some_and(&is_wanted)).collect(),
        )
    }

    /// Returns the selected packages that a list has, in no useful order.
    pub(crate) fn selected<'a>(
        &'a self,
        list: &'a StoredList,
        PackageSelection(selected): &'a PackageSelection,
    ) -> impl Iterator<Item = &'a InstalledPackage> {
        let mut both: [&[u32]; 2] = [&list.numbers, selected];
        both.sort_by_key(|numbers| numbers.len());
        let [few, many] = both;
        few.iter().filter(|number| many.binary_search(number).is_ok()).filter_map(|number| self.catalog.get(*number))
    }

    pub(crate) fn packages_of<'a>(&'a self, list: &'a StoredList) -> impl Iterator<Item = &'a InstalledPackage> {
        list.numbers.iter().filter_map(|number| self.catalog.get(*number))
    }

    pub(crate) fn has_room(&self, node: &NodeId, packages: &[InstalledPackage]) -> bool {
        self.catalog.has_room(packages, self.lists.get(node).map_or(&[], |list| &list.numbers))
    }

    /// Replaces a node's list, unless `commit` fails to store the writes that it gets.
    pub(crate) fn replace(
        &mut self,
        node: &NodeId,
        version: ListVersion,
        packages: Vec<InstalledPackage>,
        commit: impl FnOnce(Vec<Write>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (numbers, pages) = self.catalog.acquire(packages);
        let put_page = |page| Write::Put(Table::History, format!("{PAGES}{page}"), self.catalog.page_text(page).into());
        let head = ListHead {
            schema_version: Version,
            version,
            checksum: self.catalog.checksum(&numbers).unwrap_or_default(),
        };
        let committed = json::to_string(&head).map_err(Failure::from).and_then(|head| {
            let mut row = Vec::from(head + "\n");
            numbers.iter().for_each(|number| row.extend_from_slice(&number.to_le_bytes()));
            commit(
                pages
                    .into_iter()
                    .map(put_page)
                    .chain([Write::Put(Table::History, format!("{LISTS}{node}"), row)])
                    .collect(),
            )
        });
        // Numbers are freed only now, because a stored list must never name one that was given to another package.
        let unused = match committed {
            Ok(()) => self.lists.insert(node.clone(), StoredList { version, numbers }).map(|former| former.numbers),
            Err(_) => Some(numbers),
        };
        self.catalog.release(&unused.unwrap_or_default());
        committed
    }

    pub(crate) fn remove(&mut self, database: &Database, nodes: &[NodeId]) -> Result<(), Failure> {
        database.commit(nodes.iter().map(|node| Write::Delete(Table::History, format!("{LISTS}{node}"))).collect())?;
        for list in nodes.iter().filter_map(|node| self.lists.remove(node)) {
            self.catalog.release(&list.numbers);
        }
        Ok(())
    }
}
