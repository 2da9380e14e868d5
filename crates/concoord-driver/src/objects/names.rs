//! Lists the objects of a class in the order of their names, without loading them.
//!
//! An object gets its record only when it is saved. So a listing reads the keys of the records, adds
//! the objects that were created since the last save, and leaves out those that were removed.

use bytes::Bytes;
use concoord_store::{KeyRange, Skipped};
use foldhash::HashSet;

use super::changed::Changed;
use super::keys;
use super::records::Records;
use crate::base::classes::Class;

/// A listing reads at most this many names with one request to the store.
const PAGE_NAMES: usize = 4096;

/// A listing of the objects whose record keys are in a range, and how far the listing has come.
pub(crate) struct Names<'a> {
    records: &'a Records,
    class: &'a Class,
    /// The part of the range that is not listed yet.
    range: KeyRange,
    /// The keys of the changed objects that exist, in the order in which the range is read.
    existing: Vec<Bytes>,
    /// The keys of the changed objects that don't exist, but may still have a record.
    removed: HashSet<Bytes>,
}

impl<'a> Names<'a> {
    pub(super) fn new(
        records: &'a Records,
        changed: &Changed,
        class: &'a Class,
        range: KeyRange,
    ) -> Self {
        let mut existing = Vec::new();
        let mut removed = HashSet::default();
        for object in changed.of_class(class) {
            let key = keys::object(&object.key.name);
            if !contains(&range, &key) {
                continue;
            }
            if object.exists() {
                existing.push(key);
            } else {
                removed.insert(key);
            }
        }
        sort(&range, &mut existing);
        Self { records, class, range, existing, removed }
    }

    /// Returns the next `count` names, or all remaining ones if there are fewer.
    pub(crate) fn take(&mut self, count: usize) -> Vec<String> {
        let mut names = Vec::new();
        self.visit(count, |page| names.extend(page.iter().map(|key| keys::name(key).to_owned())));
        names
    }

    /// Passes over the next `count` objects. Returns their number, and the key of the last one.
    pub(crate) fn skip(&mut self, count: usize) -> Skipped {
        let mut skipped = Skipped::default();
        self.visit(count, |page| {
            skipped.count += page.len();
            skipped.last = page.last().cloned();
        });
        skipped
    }

    /// Passes the keys of the next `count` objects to `take`, in pages that are not empty.
    fn visit(&mut self, mut count: usize, mut take: impl FnMut(&[Bytes])) {
        while count > 0 {
            let size = count.min(PAGE_NAMES);
            // Read enough keys to fill the page even if all removed objects are among them.
            let needed = size + self.removed.len();
            let mut page = self.records.keys_in(&self.class.name, &self.range, needed);
            page.retain(|key| !self.removed.contains(key));
            page.extend(self.existing.iter().take(size).cloned());
            sort(&self.range, &mut page);
            page.dedup();
            page.truncate(size);
            let Some(last) = page.last() else { return };
            self.range.continue_after(last);
            self.existing.retain(|key| contains(&self.range, key));
            take(&page);
            if page.len() < size {
                return;
            }
            count -= size;
        }
    }
}

fn contains(range: &KeyRange, key: &Bytes) -> bool {
    (&range.start..&range.stop).contains(&key)
}

/// Sorts keys in the direction in which `range` is read.
fn sort(range: &KeyRange, keys: &mut [Bytes]) {
    if range.is_reverse {
        keys.sort_by(|one, other| other.cmp(one));
    } else {
        keys.sort();
    }
}
