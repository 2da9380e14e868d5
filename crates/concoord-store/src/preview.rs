//! A read-only view that shows what the store would contain after some changes, without writing the
//! changes.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use crate::backend::{BackendView, Record, StoreError, TableId};
use crate::changes::Changes;
use crate::table::Summary;

type Visitor<'a, T> = &'a mut dyn FnMut(&[u8], T) -> ControlFlow<()>;

pub(crate) struct Preview {
    stored: Box<dyn BackendView>,
    /// The changed records of each table, by key. `None` stands for a deleted record.
    changed: BTreeMap<TableId, BTreeMap<Bytes, Option<Record>>>,
}

impl Preview {
    pub(crate) fn new(stored: Box<dyn BackendView>) -> Self {
        Self { stored, changed: BTreeMap::new() }
    }

    /// Applies changes to this preview of a table, and updates `summary` to match. The changes must
    /// put or delete single records, and not clear whole ranges.
    pub(crate) fn change(
        &mut self,
        table: TableId,
        changes: &Changes,
        summary: &mut Summary,
    ) -> Result<(), StoreError> {
        assert!(changes.cleared.is_empty(), "a worker deletes each record by its key");
        for (key, new) in changes.iter() {
            if let Some(old) = self.get(table, key)? {
                old.check(key)?;
                summary.subtract(key, &old);
            }
            let new = new.map(|new| Record::new(key, new.version, new.value.clone()));
            if let Some(new) = &new {
                summary.add(key, new);
            }
            self.changed.entry(table).or_default().insert(key.clone(), new);
        }
        Ok(())
    }

    fn changes_in<'a>(
        &'a self,
        table: TableId,
        range: (Bound<&'a [u8]>, Bound<&'a [u8]>),
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a Option<Record>)> {
        self.changed.get(&table).into_iter().flat_map(move |all| all.range::<[u8], _>(range))
    }
}

impl BackendView for Preview {
    fn get(&self, table: TableId, key: &[u8]) -> Result<Option<Record>, StoreError> {
        match self.changed.get(&table).and_then(|changed| changed.get(key)) {
            Some(changed) => Ok(changed.clone()),
            None => self.stored.get(table, key),
        }
    }

    fn scan(
        &self,
        table: TableId,
        start: &[u8],
        visit: Visitor<'_, Record>,
    ) -> Result<(), StoreError> {
        let changes = self.changes_in(table, (Bound::Included(start), Bound::Unbounded));
        let changes = changes.map(|(key, record)| (key, record.clone()));
        merge(changes, Ordering::Less, visit, |visit| self.stored.scan(table, start, visit))
    }

    fn keys(
        &self,
        table: TableId,
        start: &[u8],
        visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let changes = self.changes_in(table, (Bound::Included(start), Bound::Unbounded));
        merge(changes.map(without_record), Ordering::Less, &mut |key, ()| visit(key), |visit| {
            self.stored.keys(table, start, &mut |key| visit(key, ()))
        })
    }

    fn keys_before(
        &self,
        table: TableId,
        stop: &[u8],
        visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let changes = self.changes_in(table, (Bound::Unbounded, Bound::Excluded(stop))).rev();
        merge(changes.map(without_record), Ordering::Greater, &mut |key, ()| visit(key), |visit| {
            self.stored.keys_before(table, stop, &mut |key| visit(key, ()))
        })
    }

    fn tables(&self) -> Result<Vec<TableId>, StoreError> {
        unreachable!("only a store that is being opened lists its tables")
    }
}

fn without_record<'a>((key, record): (&'a Bytes, &Option<Record>)) -> (&'a Bytes, Option<()>) {
    (key, record.as_ref().map(drop))
}

/// Merges the changes with the stored entries that `scan_stored` produces, and calls `visit` for
/// each resulting entry in order. A change replaces the stored entry with the same key, or hides it
/// if the change is `None`.
///
/// Both inputs must have the same order: `earlier` is `Less` for ascending keys, and `Greater` for
/// descending keys.
fn merge<'a, T>(
    changes: impl Iterator<Item = (&'a Bytes, Option<T>)>,
    earlier: Ordering,
    visit: Visitor<'_, T>,
    scan_stored: impl FnOnce(Visitor<'_, T>) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut changes = changes.peekable();
    let mut visit_present = |key: &[u8], item: Option<T>| match item {
        Some(item) => visit(key, item),
        None => ControlFlow::Continue(()),
    };
    let mut visit_until = |key: &[u8], stored: T| {
        while let Some((changed, item)) = changes.next_if(|(it, _)| (***it).cmp(key) == earlier) {
            visit_present(changed, item)?;
        }
        let change = changes.next_if(|(changed, _)| **changed == key);
        visit_present(key, change.map_or(Some(stored), |(_, item)| item))
    };
    let mut flow = ControlFlow::Continue(());
    scan_stored(&mut |key, stored| {
        flow = visit_until(key, stored);
        flow
    })?;
    if flow.is_continue() {
        _ = changes.try_for_each(|(key, item)| visit_present(key, item));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::{Checkpoint, KeyRange, NamedChanges, Store, Table, Tables, View};

    /// Returns the stored records and the changes for one test case with four keys. Each base-6
    /// digit of `pattern` decides for one key whether it is stored, and whether it is then put,
    /// deleted or left alone.
    fn stored_and_changed(pattern: u32) -> [NamedChanges; 2] {
        let [mut stored, mut changed] = <[NamedChanges; 2]>::default();
        for key in 0..4 {
            let digit = pattern / 6_u32.pow(key.into()) % 6;
            if digit >= 3 {
                stored.of("t").put(vec![key], 1, "old");
            }
            match digit % 3 {
                1 => changed.of("t").put(vec![key], 2, "new"),
                2 => changed.of("t").delete(vec![key]),
                _ => {}
            }
        }
        [stored, changed]
    }

    fn contents(view: &View) -> String {
        let table = &view.tables()["t"];
        let forward = KeyRange::with_prefix(&[], &[1]);
        let backward = KeyRange { is_reverse: true, ..forward.clone() };
        let keys = [1, 2, 9].map(|count| {
            [&forward, &backward].map(|range| view.reader().keys_in(table, range, count))
        });
        let records = view.reader().page(table, &[], &[]);
        format!("{view:?} {keys:?} {records:?} {:?}", view.record("t", &[2]))
    }

    #[test]
    fn preview_is_what_a_commit_writes() {
        for pattern in 0..6_u32.pow(4) {
            let [stored, changed] = stored_and_changed(pattern);
            let store = Store::in_memory();
            let tables: Tables = [("t".into(), Table::default())].into();
            let commit = |changes| {
                let tables = tables.clone();
                store.commit(&Checkpoint { tables, changes, ..Checkpoint::default() }).unwrap();
            };
            let head = || contents(&store.head().unwrap().unwrap().view);
            commit(stored);
            let before = head();
            let preview = contents(&store.preview(tables.clone(), &changed).unwrap());
            assert_eq!(head(), before);
            commit(changed);
            assert_eq!(preview, head());
        }
    }
}
