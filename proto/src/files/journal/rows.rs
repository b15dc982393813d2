//! The journal's machines and tasks. A copy shares its rows with the original, so that a change to one row of a large
//! fleet costs little, and is easy to find afterwards.

use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A row that is found by its key.
pub trait Keyed: Clone + PartialEq {
    /// Unique in a valid journal.
    type Key: Ord;

    /// Returns the row's key.
    fn key(&self) -> &Self::Key;
}

/// Rows in the order in which they were added. In JSON it is an array.
#[derive(Clone, Debug)]
pub struct Rows<T> {
    rows: Vec<Arc<T>>,
    /// Positions in the order of their keys, built by the first lookup.
    index: OnceLock<Arc<[usize]>>,
}

/// What turns one list of rows into another: first delete `removed`, then write `written`.
#[derive(Debug)]
pub struct RowChanges<'a, T> {
    /// As they were.
    pub removed: Vec<&'a T>,
    /// New or changed.
    pub written: Vec<&'a T>,
}

impl<T> Rows<T> {
    /// Returns no rows.
    #[must_use]
    pub const fn new() -> Self {
        Self { rows: Vec::new(), index: OnceLock::new() }
    }

    /// Returns the number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns whether there are no rows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns the rows, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &T> + Clone {
        self.rows.iter().map(AsRef::as_ref)
    }

    /// Adds a row at the end.
    pub fn push(&mut self, row: T) {
        self.index.take();
        self.rows.push(Arc::new(row));
    }

    /// Removes the rows that `keep` rejects.
    pub fn retain(&mut self, mut keep: impl FnMut(&T) -> bool) {
        self.index.take();
        self.rows.retain(|row| keep(row));
    }
}

impl<T: Keyed> Rows<T> {
    fn position(&self, key: &T::Key) -> Option<usize> {
        let key_at = |at: &usize| self.rows.get(*at).map(|row| row.key());
        let index = self.index.get_or_init(|| {
            let mut positions: Vec<usize> = (0..self.rows.len()).collect();
            positions.sort_by_key(key_at);
            positions.into()
        });
        index.get(index.binary_search_by_key(&Some(key), key_at).ok()?).copied()
    }

    /// Returns the row with this key.
    #[must_use]
    pub fn get(&self, key: &T::Key) -> Option<&T> {
        self.rows.get(self.position(key)?).map(AsRef::as_ref)
    }

    /// Returns the row with this key, for a change that leaves the key as it is.
    pub fn get_mut(&mut self, key: &T::Key) -> Option<&mut T> {
        let at = self.position(key)?;
        self.rows.get_mut(at).map(Arc::make_mut)
    }

    /// Returns every row for a change. This copies the shared ones.
    pub fn iter_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut T> {
        self.index.take();
        self.rows.iter_mut().map(Arc::make_mut)
    }

    /// Compares these rows with those that they were copied from.
    #[must_use]
    pub fn changes_since<'a>(&'a self, former: &'a Self) -> RowChanges<'a, T> {
        let mut changes = RowChanges { removed: Vec::new(), written: Vec::new() };
        // Rows never change places, so one pass over both lists finds the pairs.
        let mut rows = self.rows.iter().peekable();
        for old in &former.rows {
            match rows.next_if(|new| Arc::ptr_eq(new, old) || new.key() == old.key()) {
                None => changes.removed.push(old.as_ref()),
                Some(new) if !Arc::ptr_eq(new, old) && new != old => changes.written.push(new.as_ref()),
                Some(_) => {}
            }
        }
        changes.written.extend(rows.map(AsRef::as_ref));
        changes
    }
}

impl<T> Default for Rows<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: Eq> PartialEq for Rows<T> {
    fn eq(&self, other: &Self) -> bool {
        self.rows == other.rows
    }
}

impl<T: Eq> Eq for Rows<T> {}

impl<T, R: Into<Arc<T>>> FromIterator<R> for Rows<T> {
    fn from_iter<I: IntoIterator<Item = R>>(rows: I) -> Self {
        Self { rows: rows.into_iter().map(Into::into).collect(), index: OnceLock::new() }
    }
}

impl<T: Serialize> Serialize for Rows<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Rows<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Vec::<T>::deserialize(deserializer)?.into_iter().collect())
    }
}

#[cfg(any(test, feature = "test-support"))]
#[expect(clippy::indexing_slicing, reason = "only tests address rows by position")]
mod by_position {
    use super::{Arc, Rows};

    impl<T> std::ops::Index<usize> for Rows<T> {
        type Output = T;

        fn index(&self, at: usize) -> &T {
            &self.rows[at]
        }
    }

    impl<T: Clone> std::ops::IndexMut<usize> for Rows<T> {
        fn index_mut(&mut self, at: usize) -> &mut T {
            self.index.take();
            Arc::make_mut(&mut self.rows[at])
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    impl Keyed for (u8, u8) {
        type Key = u8;

        fn key(&self) -> &u8 {
            &self.0
        }
    }

    proptest! {
        #[test]
        fn changes_turn_the_former_rows_into_the_new(steps in prop::collection::vec((0..8_u8, 0..4_u8, any::<bool>()), 0..40)) {
            let (mut rows, mut former, mut stored) = (Rows::<(u8, u8)>::new(), Rows::new(), BTreeMap::new());
            for (key, value, commits) in steps {
                match rows.get_mut(&key) {
                    Some(_) if value == 0 => rows.retain(|row| row.0 != key),
                    Some(row) => row.1 = value,
                    None => rows.push((key, value)),
                }
                if commits {
                    let changes = rows.changes_since(&former);
                    stored.retain(|key, _| changes.removed.iter().all(|row| row.0 != *key));
                    for (key, value) in changes.written {
                        prop_assert_ne!(stored.insert(*key, *value), Some(*value), "written in vain");
                    }
                    prop_assert_eq!(&stored, &rows.iter().copied().collect());
                    former = rows.clone();
                }
            }
        }
    }
}
