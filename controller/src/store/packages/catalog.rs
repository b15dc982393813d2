//! The fleet's distinct packages. Most nodes have the same ones, so each is stored once and a list has only numbers.

use std::collections::BTreeSet;
use std::sync::Arc;

use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::{PACKAGES_ASSURED, PACKAGES_SHARED_MAX};
use lucia_proto::node::packages::InstalledPackage;

/// Packages in one stored page.
pub(super) const PAGE_ENTRIES: u32 = 256;
/// No number is this high, so that a forged row cannot make the catalog huge.
const NUMBERS_MAX: u32 = 1 << 22;
/// The memory that a package takes besides its text.
const ENTRY_BYTES: usize = 256;

struct CatalogEntry {
    package: Arc<InstalledPackage>,
    checksum: u32,
    bytes: usize,
    /// How many lists have it.
    users: u32,
}

#[derive(Default)]
pub(super) struct Catalog {
    entries: Vec<Option<CatalogEntry>>,
    #[expect(clippy::disallowed_types, reason = "it is never iterated, and a start looks up millions")]
    numbers: std::collections::HashMap<Arc<InstalledPackage>, u32>,
    free: BTreeSet<u32>,
    bytes: usize,
}

impl CatalogEntry {
    fn new(package: InstalledPackage) -> Self {
        let line = package.to_string();
        let &[a, b, c, d, ..] = Digest::of(line.as_bytes()).as_bytes();
        let (checksum, bytes) = (u32::from_le_bytes([a, b, c, d]), ENTRY_BYTES + line.len());
        Self { package: Arc::new(package), checksum, bytes, users: 0 }
    }
}

impl Catalog {
    fn entry(&self, number: u32) -> Option<&CatalogEntry> {
        self.entries.get(number as usize)?.as_ref()
    }

    pub(super) fn get(&self, number: u32) -> Option<&InstalledPackage> {
        Some(&self.entry(number)?.package)
    }

    /// Returns every package, in the order of their numbers.
    pub(super) fn all(&self) -> impl Iterator<Item = (u32, &InstalledPackage)> {
        (0..).zip(&self.entries).filter_map(|(number, entry)| Some((number, &*entry.as_ref()?.package)))
    }

    /// Returns a sum that shows whether stored numbers still mean the same packages, or `None` if one is missing.
    pub(super) fn checksum(&self, numbers: &[u32]) -> Option<u32> {
        numbers.iter().try_fold(0_u32, |sum, number| Some(sum.wrapping_add(self.entry(*number)?.checksum)))
    }

    /// Returns whether `packages` may replace the list `former`, which is sorted.
    pub(super) fn has_room(&self, packages: &[InstalledPackage], former: &[u32]) -> bool {
        let (mut new_bytes, mut own_bytes) = (0, 0);
        for package in packages {
            match self.numbers.get(package).and_then(|number| Some((number, self.entry(*number)?))) {
                None => new_bytes += ENTRY_BYTES + package.to_string().len(),
                Some((number, entry)) if entry.users == 1 && former.binary_search(number).is_ok() => {
                    own_bytes += entry.bytes
                }
                Some(_) => {}
            }
        }
        self.numbers.len() + packages.len() <= NUMBERS_MAX as usize
            && (self.bytes + new_bytes <= PACKAGES_SHARED_MAX || own_bytes + new_bytes <= PACKAGES_ASSURED)
    }

    /// Adds a list. Returns its numbers, sorted, and the pages that have changed.
    pub(super) fn acquire(&mut self, packages: Vec<InstalledPackage>) -> (Box<[u32]>, BTreeSet<u32>) {
        let mut changed_pages = BTreeSet::new();
        let mut numbers = Box::from_iter(packages.into_iter().map(|package| {
            self.numbers.get(&package).copied().unwrap_or_else(|| {
                let number =
                    self.free.pop_first().unwrap_or_else(|| self.entries.len().try_into().unwrap_or(NUMBERS_MAX));
                self.place(number, package);
                self.index(number);
                changed_pages.insert(number / PAGE_ENTRIES);
                number
            })
        }));
        numbers.sort_unstable();
        self.retain(&numbers);
        (numbers, changed_pages)
    }

    /// Counts one more list that has these packages.
    pub(super) fn retain(&mut self, numbers: &[u32]) {
        for number in numbers {
            if let Some(Some(entry)) = self.entries.get_mut(*number as usize) {
                entry.users += 1;
            }
        }
    }

    /// Removes a list, and the packages that no other has.
    pub(super) fn release(&mut self, numbers: &[u32]) {
        for number in numbers {
            let has_no_user = |entry: &mut CatalogEntry| {
                entry.users = entry.users.saturating_sub(1);
                entry.users == 0
            };
            if let Some(entry) = self.entries.get_mut(*number as usize).and_then(|slot| slot.take_if(has_no_user)) {
                self.numbers.remove(&entry.package);
                self.free.insert(*number);
                self.bytes -= entry.bytes;
            }
        }
    }

    fn place(&mut self, number: u32, package: InstalledPackage) {
        self.entries.resize_with(self.entries.len().max(number as usize + 1), || None);
        if let Some(slot) = self.entries.get_mut(number as usize) {
            *slot = Some(CatalogEntry::new(package));
        }
    }

    fn index(&mut self, number: u32) {
        if let Some(Some(entry)) = self.entries.get(number as usize) {
            self.numbers.insert(Arc::clone(&entry.package), number);
            self.bytes += entry.bytes;
        }
    }

    /// Returns a page as it is stored: a line for each number, which is empty if that is free.
    pub(super) fn page_text(&self, page: u32) -> String {
        let line = |place| self.get(page * PAGE_ENTRIES + place).map(ToString::to_string).unwrap_or_default() + "\n";
        (0..PAGE_ENTRIES).map(line).collect()
    }

    /// Reads a stored page. [`Self::retain`] for each list and [`Self::finish_loading`] must follow.
    pub(super) fn load_page(&mut self, page: u32, text: &str) {
        for (place, line) in (0..PAGE_ENTRIES).zip(text.lines()).filter(|_| page < NUMBERS_MAX / PAGE_ENTRIES) {
            if let Ok(package) = line.parse() {
                self.place(page * PAGE_ENTRIES + place, package);
            }
        }
    }

    /// Drops what no list has. A page is written only when it gains a package, so it can have such lines.
    pub(super) fn finish_loading(&mut self) {
        for (number, slot) in (0..).zip(&mut self.entries) {
            slot.take_if(|entry| entry.users == 0);
            self.free.extend(slot.is_none().then_some(number));
        }
        (0..).take(self.entries.len()).for_each(|number| self.index(number));
    }
}

#[cfg(test)]
mod tests {
    use lucia_proto::base::limits::INSTALLED_PACKAGES_MAX;

    use super::*;

    fn list(prefix: &str, count: usize) -> Vec<InstalledPackage> {
        (0..count).map(|number| format!("{prefix}-{number} all {}", "1".repeat(80)).parse().unwrap()).collect()
    }

    #[test]
    fn full_catalog_still_takes_lists_that_are_mostly_shared() {
        let mut catalog = Catalog::default();
        let (common, _) = catalog.acquire(list("common", 1500));
        let mut hostile = Vec::new();
        for (number, size) in [INSTALLED_PACKAGES_MAX, 1000].into_iter().flat_map(|size| [size; 25]).enumerate() {
            let packages = list(&format!("hostile{number}"), size);
            if catalog.has_room(&packages, &[]) {
                hostile.push(catalog.acquire(packages).0);
            }
        }
        assert!(hostile.len() < 50 && catalog.bytes <= PACKAGES_SHARED_MAX);
        assert!(!catalog.has_room(&list("own", 1000), &[]));
        assert!(catalog.has_room(&[list("common", 1500), list("own", 150)].concat(), &[]));

        // A node cannot grow past its own room step by step.
        let (mut own, mut count) = (Box::default(), 0);
        while count < 5000 && catalog.has_room(&list("own", count + 100), &own) {
            count += 100;
            let former = std::mem::replace(&mut own, catalog.acquire(list("own", count)).0);
            catalog.release(&former);
        }
        assert!(catalog.bytes <= PACKAGES_SHARED_MAX + PACKAGES_ASSURED, "{count}");

        hostile.iter().chain([&common, &own]).for_each(|numbers| catalog.release(numbers));
        assert_eq!((catalog.bytes, catalog.numbers.len(), catalog.all().count()), (0, 0, 0));
        assert_eq!(*catalog.acquire(list("again", 2)).0, [0, 1]);
    }
}
