//! Reads and writes the items of a `SortedDict`.
//!
//! An assignment or a deletion changes the record at once. But a method may also change a value that it
//! has fetched or assigned. So such items stay *open* until the outermost method of their object ends,
//! and are then written back. No item stays in memory beyond that, so no result depends on a cache.

use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::item_key;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyBytes, PyDict};

use super::errors::{TooLargeError, grouped, runtime_error};
use super::frames::Mode;
use super::object::Object;
use super::objects::pairs::{self, Pair};
use super::objects::{keys, mappings};
use super::owned::Mapping;
use super::parts::is_scalar;
use super::python::Any;
use super::record_range::RecordRange;
use super::runner::Runner;

/// A unit and its inner calls may load, assign and delete at most so many items.
const TOUCHED_MAX: usize = 100_000;

/// Adds a mapping to the running object, and returns its number. `None` if that object can't change.
pub(super) fn create(runner: &Runner) -> Option<u64> {
    let frame = runner.frames.top()?;
    let mut fields = frame.changed()?.fields.lock();
    let number = runner.objects.unique_number(&frame.key.class, 0);
    fields.owned.mappings.insert(number, Mapping::new(number));
    // A forked process could not tell this one which mappings were dropped.
    fields.is_large = false;
    Some(number)
}

/// Saves the open items of an object. One that fails keeps its record, and its error is returned.
pub(super) fn write_back(
    runner: &Runner,
    object: &Object,
    open: &Bound<'_, PyDict>,
) -> PyResult<()> {
    let (objects, version) = (&runner.objects, object.fields.lock().version);
    let mut result = Ok(());
    for (key, pair) in open {
        let saved = Pair::new(objects, &pair).and_then(|pair| {
            if pair.is_mutable() {
                let key = Bytes::copy_from_slice(key.cast::<PyBytes>()?.as_bytes());
                objects.replace_record(&object.key.class, key, version, pair.dump(&object.key)?);
            }
            Ok(())
        });
        result = result.and(saved);
    }
    result
}

/// A mapping of the running object, for one operation. `_concoord.pyi` describes the methods.
#[pyclass(frozen, module = "concoord._concoord")]
pub(crate) struct StoredItems {
    records: RecordRange,
    object: Arc<Object>,
    number: u64,
    may_change: bool,
}

impl StoredItems {
    pub(super) fn of(py: Python<'_>, runner: &Arc<Runner>, number: u64) -> PyResult<Self> {
        let Some(frame) = runner.frames.top().filter(|it| !matches!(it.mode, Mode::Load)) else {
            return runtime_error(
                "only methods can use the items of a SortedDict: pickle it as a whole",
            );
        };
        let object =
            frame.changed().cloned().unwrap_or_else(|| runner.objects.find(py, &frame.key));
        let Some(id) = object.fields.lock().owned.mappings.get(&number).map(|mapping| mapping.id)
        else {
            return runtime_error(
                "this SortedDict belongs to another object, or to a change that was undone",
            );
        };
        let records = RecordRange::new(runner, &frame.key, item_key::head(&frame.key.name, id));
        Ok(Self { records, object, number, may_change: frame.changed().is_some() })
    }

    fn runner(&self) -> &Runner {
        &self.records.runner
    }

    fn mapping<T>(&self, with: impl FnOnce(&mut Mapping) -> T) -> T {
        with(
            self.object
                .fields
                .lock()
                .owned
                .mappings
                .get_mut(&self.number)
                .expect("it was just found"),
        )
    }

    fn open<'py>(&self, py: Python<'py>) -> Bound<'py, PyDict> {
        let (frames, key) = (&self.runner().frames, &self.object.key);
        if let Some(open) = frames.open_items(py, key) {
            return open.into_bound(py);
        }
        let open = PyDict::new(py);
        frames.replace_open_items(key, Some(open.clone().unbind()));
        open
    }

    fn record(&self, sort_key: &[u8]) -> Option<Bytes> {
        let may_exist = self.mapping(|it| it.length > 0 && *sort_key <= *it.last);
        may_exist.then(|| self.records.record(sort_key)).flatten()
    }

    fn touch(&self) -> PyResult<()> {
        let touched = &mut self.runner().context.lock().touched_items;
        *touched += 1;
        if *touched > TOUCHED_MAX {
            return Err(TooLargeError::new_err(format!(
                "a call may load, assign and delete at most {} items: use start= and limit=, and continue \
                 in another call or a timer",
                grouped(TOUCHED_MAX)
            )));
        }
        Ok(())
    }

    fn begin_change(&self) -> PyResult<()> {
        if self.may_change {
            self.touch()
        } else {
            runtime_error("a read-only method can't change a SortedDict")
        }
    }

    fn close(&self, py: Python<'_>, key: &[u8]) -> PyResult<()> {
        let open = self.open(py);
        if open.contains(key)? { open.del_item(key) } else { Ok(()) }
    }
}

#[pymethods]
impl StoredItems {
    fn length(&self) -> u64 {
        self.mapping(|it| it.length)
    }

    fn last(&self) -> Vec<u8> {
        self.mapping(|it| it.last.clone())
    }

    fn has(&self, sort_key: &[u8]) -> bool {
        self.record(sort_key).is_some()
    }

    fn get<'py>(&self, py: Python<'py>, sort_key: &[u8]) -> PyResult<Option<Any<'py>>> {
        let (open, key) = (self.open(py), PyBytes::new(py, &self.records.key(sort_key)));
        if let Some(pair) = open.get_item(&key)? {
            return Ok(Some(pair));
        }
        let Some(record) = self.record(sort_key) else { return Ok(None) };
        self.touch()?;
        let pair = pairs::load(py, &self.runner().objects, &self.object.key, &record)?;
        if !is_scalar(&pair.get_item(1)?) {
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
        let (objects, owner, key) =
            (&self.runner().objects, &self.object.key, self.records.key(sort_key));
        let new = Pair::new(objects, pair)?;
        let (record, version) = (new.dump(owner)?, self.object.fields.lock().version);
        if new.is_mutable() {
            self.open(pair.py()).set_item(&*key, pair)?;
        } else {
            self.close(pair.py(), &key)?;
        }
        if self.has(sort_key) {
            objects.replace_record(&owner.class, key, version, record);
        } else {
            objects.add_record(&owner.class, key, version, record);
            self.mapping(|it| {
                it.length += 1;
                (it.first, it.last) =
                    (sort_key.min(&it.first).into(), sort_key.max(&it.last).into());
            });
        }
        Ok(())
    }

    fn delete(&self, py: Python<'_>, sort_key: &[u8]) -> PyResult<bool> {
        self.begin_change()?;
        let (exists, key) = (self.has(sort_key), self.records.key(sort_key));
        if exists {
            self.close(py, &key)?;
            self.runner().objects.delete_record(&self.object.key.class, key);
            self.mapping(|it| it.length -= 1);
        }
        Ok(exists)
    }

    fn clear(&self, py: Python<'_>) -> PyResult<()> {
        self.begin_change()?;
        let (objects, open, head) = (&self.runner().objects, self.open(py), self.records.key(b""));
        for key in open.keys() {
            if key.cast::<PyBytes>()?.as_bytes().starts_with(&head) {
                open.del_item(key)?;
            }
        }
        let empty = Mapping::new(objects.unique_number(&self.object.key.class, 0));
        mappings::drop_one(
            objects,
            &self.object.key,
            &self.mapping(|it| std::mem::replace(it, empty)),
        );
        Ok(())
    }

    fn scan<'py>(
        &self,
        py: Python<'py>,
        span: (PyBackedBytes, PyBackedBytes, bool),
        count: usize,
    ) -> Vec<Bound<'py, PyBytes>> {
        let (start, stop, is_reverse) = (&*span.0, &*span.1, span.2);
        self.mapping(|Mapping { first, last, length, .. }| {
            let end = keys::after(last);
            let span = (start.max(first), stop.min(&end), is_reverse);
            let found = self.records.sort_keys(py, span, count.min(*length as usize));
            match found.first().filter(|_| self.may_change).map(|it| it.as_bytes()) {
                Some(key) if is_reverse && *stop >= *end => *last = key.into(),
                Some(key) if !is_reverse && *start <= **first => *first = key.into(),
                Some(_) | None => {}
            }
            found
        })
    }

    fn read_ahead(&self, sort_keys: Vec<PyBackedBytes>) {
        self.records.read_ahead(sort_keys);
    }
}
