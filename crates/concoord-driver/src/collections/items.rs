//! Reads and writes the items of a `SortedDict`, which this crate also calls a *mapping*. Each item
//! has a record of its own.
//!
//! An assignment or a deletion changes the item's record at once. But a method may also change a
//! mutable value in place, after it has fetched or assigned that value. So such an item stays
//! *open*: it remains in memory until the outermost method of its object ends, and is then written
//! to its record again. No item stays in memory after that, so no result depends on a cache.
//!
//! Savepoints copy the open items, except for [unused ones](crate::runner::unused_items).

use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::item_key;
use concoord_store::KeyRange;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyBytes, PyDict};

use super::record_range::{RecordRange, span};
use crate::base::frames::Mode;
use crate::base::object::Object;
use crate::formats::extra_records::Mapping;
use crate::formats::sort_key::{Clash, has_kinds_of};
use crate::objects::mappings;
use crate::objects::pairs::{self, Pair};
use crate::objects::table::Objects;
use crate::pickling::parts::is_scalar;
use crate::python::errors::{TooLargeError, grouped, runtime_error};
use crate::python::host::Any;
use crate::runner::{Runner, unused_items};

/// A call, including its inner calls, may load, assign and delete at most this many items of
/// `SortedDict`s.
const TOUCHED_MAX: usize = 100_000;

/// Adds a new `SortedDict` to the object whose method is running, and returns the number that
/// identifies it. Returns `None` if the running code may not change an object.
pub(crate) fn create(runner: &Runner) -> Option<u64> {
    let frame = runner.frames().top()?;
    let object = frame.changed()?;
    let number = runner.objects().unique_number(&frame.key.class, 0);
    object.with_extra_records(|extra| extra.add_mapping(number, Mapping::new(number)));
    // The worker must now save this object itself. Saving finds out which `SortedDict`s the object
    // no longer has, and a forked process could not report that back.
    object.unset_large();
    Some(number)
}

/// Writes the open items of an object (the `SortedDict` items that its methods may have changed in
/// place) to their records. If an item can't be saved, it keeps its old record, and the other items
/// are still written. Returns the first error.
pub(crate) fn write_back(
    runner: &Runner,
    object: &Object,
    open: &Bound<'_, PyDict>,
) -> PyResult<()> {
    let keys = open.keys();
    // Sort the keys, so that all replicas return the same first error. The order of the dict
    // depends on which unused items were moved out of it, and that may differ between replicas.
    if runner.rules().puts_items_away {
        keys.sort()?;
    }
    let mut result = Ok(());
    for key in keys {
        let saved = write_one_back(runner.objects(), object, &key, &open.as_any().get_item(&key)?);
        result = result.and(saved);
    }
    result
}

fn write_one_back(
    objects: &Objects,
    object: &Object,
    key: &Any<'_>,
    pair: &Any<'_>,
) -> PyResult<()> {
    let pair = Pair::new(objects, pair)?;
    if pair.is_mutable() {
        let key = Bytes::copy_from_slice(key.cast::<PyBytes>()?.as_bytes());
        let record = pair.dump(&object.key)?;
        objects.replace_record(&object.key.class, key, object.version(), record);
    }
    Ok(())
}

/// Gives Python access to one `SortedDict` of the running object, for a single operation.
/// `_concoord.pyi` describes the methods.
#[pyclass(frozen, module = "concoord._concoord")]
pub(crate) struct StoredItems {
    records: RecordRange,
    object: Arc<Object>,
    number: u64,
    may_change: bool,
}

impl StoredItems {
    pub(crate) fn of(py: Python<'_>, runner: &Arc<Runner>, number: u64) -> PyResult<Self> {
        let frame = runner.frames().top().filter(|frame| !matches!(frame.mode, Mode::Isolated));
        let Some(frame) = frame else {
            return runtime_error(
                "only methods can use the items of a SortedDict: pickle it as a whole",
            );
        };
        let object = match frame.changed() {
            Some(object) => Arc::clone(object),
            None => runner.objects().find(py, &frame.key),
        };
        let Some(id) = object.with_extra_records(|extra| Some(extra.mapping(number)?.id())) else {
            return runtime_error(
                "this SortedDict belongs to another object, or to a change that was undone",
            );
        };
        let records = RecordRange::new(runner, &frame.key, item_key::head(&frame.key.name, id));
        Ok(Self { records, object, number, may_change: frame.changed().is_some() })
    }

    fn objects(&self) -> &Objects {
        self.records.runner().objects()
    }

    fn mapping<T>(&self, code: impl FnOnce(&mut Mapping) -> T + Send) -> T {
        let number = self.number;
        self.object.with_extra_records(|all| code(all.mapping(number).expect("it was just found")))
    }

    /// Returns the dict of the object's open items: the items whose values the running method may
    /// change in place. Creates the dict at its first use.
    fn open<'py>(&self, py: Python<'py>) -> Bound<'py, PyDict> {
        let frames = self.objects().frames();
        if let Some(open) = frames.open_items(py, &self.object.key) {
            return open;
        }
        let open = PyDict::new(py);
        frames.replace_open_items(&self.object.key, Some(open.clone().unbind()));
        open
    }

    fn record(&self, sort_key: &[u8]) -> Option<Bytes> {
        if !self.mapping(|mapping| mapping.may_contain(sort_key)) {
            return None;
        }
        self.records.record(sort_key)
    }

    fn touch(&self) -> PyResult<()> {
        if self.records.runner().context().touch_items(1) > TOUCHED_MAX {
            return Err(too_many());
        }
        Ok(())
    }

    fn begin_change(&self) -> PyResult<()> {
        self.check_changeable()?;
        self.touch()
    }

    fn check_changeable(&self) -> PyResult<()> {
        if !self.may_change {
            return runtime_error("a read-only method can't change a SortedDict");
        }
        Ok(())
    }

    /// Narrows a range of sort keys to the part in which this `SortedDict` may have items.
    fn clamped(&self, start: &[u8], stop: &[u8]) -> KeyRange {
        self.mapping(|mapping| mapping.clamp(&span(start, stop, false)))
    }

    /// Moves an item back into the dict of open items (which methods may change in place), if it
    /// was moved out as unused.
    fn take_out(&self, py: Python<'_>, key: &[u8]) -> PyResult<()> {
        unused_items::take_out(py, self.records.runner(), &self.object.key, key)
    }

    fn close(&self, py: Python<'_>, key: &[u8]) -> PyResult<()> {
        self.take_out(py, key)?;
        let open = self.open(py);
        if open.contains(key)? {
            open.del_item(key)?;
        }
        Ok(())
    }
}

#[pymethods]
impl StoredItems {
    fn length(&self) -> u64 {
        self.mapping(|mapping| mapping.length())
    }

    fn last(&self) -> Vec<u8> {
        self.mapping(|mapping| mapping.last().to_vec())
    }

    fn next_key(&self) -> u64 {
        self.mapping(|mapping| mapping.next_key)
    }

    fn set_next_key(&self, key: u64) -> PyResult<()> {
        self.check_changeable()?;
        self.mapping(|mapping| mapping.next_key = key);
        Ok(())
    }

    fn has(&self, sort_key: &[u8]) -> bool {
        self.record(sort_key).is_some()
    }

    fn get<'py>(&self, py: Python<'py>, sort_key: &[u8]) -> PyResult<Option<Any<'py>>> {
        let open = self.open(py);
        let key = PyBytes::new(py, &self.records.key(sort_key));
        self.take_out(py, key.as_bytes())?;
        if let Some(pair) = open.get_item(&key)? {
            return Ok(Some(pair));
        }
        let Some(record) = self.record(sort_key) else { return Ok(None) };
        self.touch()?;
        let pair = pairs::load(py, self.objects(), &self.object.key, &record)?;
        let value = pair.get_item(1)?;
        if !is_scalar(&value) {
            open.set_item(key, &pair)?;
        }
        Ok(Some(pair))
    }

    fn peek<'py>(&self, py: Python<'py>, sort_key: &[u8]) -> PyResult<Option<Any<'py>>> {
        self.touch()?;
        self.records.peek(py, sort_key)
    }

    fn put(&self, sort_key: &[u8], pair: &Any<'_>) -> PyResult<()> {
        self.begin_change()?;
        let objects = self.objects();
        let owner = &self.object.key;
        let key = self.records.key(sort_key);
        let new = Pair::new(objects, pair)?;
        let record = new.dump(owner)?;
        if new.is_mutable() {
            self.take_out(pair.py(), &key)?;
            self.open(pair.py()).set_item(&*key, pair)?;
        } else {
            self.close(pair.py(), &key)?;
        }
        if self.has(sort_key) {
            objects.replace_record(&owner.class, key, self.object.version(), record);
        } else {
            objects.add_record(&owner.class, key, self.object.version(), record);
            self.mapping(|mapping| mapping.add_item(sort_key));
        }
        Ok(())
    }

    fn delete(&self, py: Python<'_>, sort_key: &[u8]) -> PyResult<bool> {
        self.begin_change()?;
        if !self.has(sort_key) {
            return Ok(false);
        }
        let key = self.records.key(sort_key);
        self.close(py, &key)?;
        self.objects().delete_record(&self.object.key.class, key);
        self.mapping(Mapping::remove_item);
        Ok(true)
    }

    fn count(&self, start: &[u8], stop: &[u8]) -> usize {
        self.records.count_keys(&self.clamped(start, stop), self.length() as usize)
    }

    fn delete_range(
        &self,
        py: Python<'_>,
        start: &[u8],
        stop: &[u8],
        limit: usize,
    ) -> PyResult<usize> {
        self.check_changeable()?;
        let context = self.records.runner().context();
        let allowed = TOUCHED_MAX.saturating_sub(context.touch_items(0));
        let keys = self.records.keys(&self.clamped(start, stop), limit.min(allowed + 1));
        let count = keys.len();
        if count > allowed {
            return Err(too_many());
        }
        context.touch_items(count);
        for key in keys {
            self.close(py, &key)?;
            self.objects().delete_record(&self.object.key.class, key);
            self.mapping(Mapping::remove_item);
        }
        Ok(count)
    }

    fn clear(&self, py: Python<'_>) -> PyResult<()> {
        self.begin_change()?;
        let open = self.open(py);
        let head = self.records.key(b"");
        unused_items::take_all_out(py, self.records.runner(), &self.object.key, &head)?;
        for key in open.keys() {
            if key.cast::<PyBytes>()?.as_bytes().starts_with(&head) {
                open.del_item(key)?;
            }
        }
        let mut empty = Mapping::new(self.objects().unique_number(&self.object.key.class, 0));
        empty.next_key = self.next_key();
        let old = self.mapping(|mapping| std::mem::replace(mapping, empty));
        mappings::drop_one(self.objects(), &self.object.key, &old);
        Ok(())
    }

    fn scan<'py>(
        &self,
        py: Python<'py>,
        start: &[u8],
        stop: &[u8],
        is_reverse: bool,
        count: usize,
    ) -> Vec<Bound<'py, PyBytes>> {
        let wanted = span(start, stop, is_reverse);
        let possible = self.mapping(|mapping| mapping.clamp(&wanted));
        let found = self.records.sort_keys(py, &possible, count.min(self.length() as usize));
        if self.may_change
            && let Some(first) = found.first()
        {
            let first = first.as_bytes();
            self.mapping(|mapping| mapping.tighten(&wanted, first));
        }
        found
    }

    fn clash(&self, sort_key: &[u8]) -> Option<Clash> {
        let is_usual = self.mapping(|it| it.length() == 0 || has_kinds_of(it.last(), sort_key));
        if is_usual { None } else { self.records.clash(sort_key) }
    }

    fn read_ahead(&self, sort_keys: Vec<PyBackedBytes>) {
        self.records.read_ahead(sort_keys);
    }
}

fn too_many() -> PyErr {
    TooLargeError::new_err(format!(
        "a call may load, assign and delete at most {} items: use start= and limit=, and continue in \
         another call or a timer",
        grouped(TOUCHED_MAX)
    ))
}
