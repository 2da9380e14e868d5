//! Compares the present parts of one value with the parts that its node lists.
//!
//! A large object spends almost all the time of a write here. So this module reads only the
//! addresses in a dict or a list. Taking a reference to each value, as the safe interface does,
//! would fetch all values from memory.

#![expect(unsafe_code, reason = "the safe interface has no borrowed items")]

use std::cell::Cell;
use std::ops::Range;
use std::ptr::null_mut;

use concoord_pickle::patched::Collection;
use concoord_pickle::{Splice, splices};
use foldhash::HashSet;
use pyo3::exceptions::PyAttributeError;
use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList};

use super::graph::{Node, Part, State};
use super::shapes::Shape;
use crate::python::host::Any;

/// Fewer unchanged parts than this between two changes are written again.
const RUN_PARTS: usize = 4;

pub(super) enum Difference<'py> {
    None,
    /// Only items have changed. Each splice comes with its new items.
    Items(Vec<(Splice, Vec<Any<'py>>)>),
    /// An attribute has changed. These are all present parts.
    All(Vec<Any<'py>>),
}

thread_local! {
    /// The memory of the last reader. Fresh pages for a large dict would take longer than its scan.
    static SPARE: Cell<Vec<*mut ffi::PyObject>> = const { Cell::new(Vec::new()) };
}

/// Keeps its buffers from one value to the next.
pub(super) struct Reader<'py> {
    /// The parts of the value that was read last. They are valid until Python runs again.
    addresses: Vec<*mut ffi::PyObject>,
    /// The parts that only a call could give. They stay alive here.
    held: Vec<Any<'py>>,
}

impl Default for Reader<'_> {
    fn default() -> Self {
        Self { addresses: SPARE.take(), held: Vec::new() }
    }
}

impl Drop for Reader<'_> {
    fn drop(&mut self) {
        SPARE.set(std::mem::take(&mut self.addresses));
    }
}

impl<'py> Reader<'py> {
    pub(super) fn all(&mut self, value: &Any<'py>, shape: &Shape) -> PyResult<Vec<Any<'py>>> {
        self.read(value, shape)?;
        Ok(self.values(value.py(), 0..self.addresses.len()))
    }

    /// Whether the value of a node differs from the node. False for an opaque value.
    pub(super) fn differs(&mut self, py: Python<'py>, node: &Node) -> bool {
        let value = node.value.bind(py);
        let State { shape, parts, .. } = &node.state;
        // Reading an `OrderedDict` hashes its keys, which may fail while they are changed.
        !shape.is_opaque()
            && !shape.is_fixed()
            && (!shape.is_of(value) || self.has_changed(value, shape, parts).unwrap_or(true))
    }

    fn has_changed(&mut self, value: &Any<'py>, shape: &Shape, old: &[Part]) -> PyResult<bool> {
        Ok(self.first_change(value, shape, old)?.is_some())
    }

    /// Reads a value, and returns the position of its first part that has changed.
    fn first_change(
        &mut self,
        value: &Any<'py>,
        shape: &Shape,
        old: &[Part],
    ) -> PyResult<Option<usize>> {
        self.read(value, shape)?;
        let first = equal_count(old.iter(), self.addresses.iter());
        if old.len() != self.addresses.len() {
            return Ok(Some(first));
        }
        if first == old.len() {
            return Ok(None);
        }
        if shape.collection != Some(Collection::Set) || first < shape.descriptors.len() {
            return Ok(Some(first));
        }
        // A new order of a set is no change, since a record does not keep the order anyway.
        let old: HashSet<_> = old.iter().skip(first).map(|part| part.value.as_ptr()).collect();
        let has_new = self.addresses.iter().skip(first).any(|new| !old.contains(new));
        Ok(if has_new { Some(first) } else { None })
    }

    pub(super) fn difference(
        &mut self,
        value: &Any<'py>,
        shape: &Shape,
        old: &[Part],
    ) -> PyResult<Difference<'py>> {
        let Some(first) = self.first_change(value, shape, old)? else {
            return Ok(Difference::None);
        };
        let py = value.py();
        if first < shape.descriptors.len() {
            return Ok(Difference::All(self.values(py, 0..self.addresses.len())));
        }
        // Copy only the old addresses between the first and the last change.
        let old = old.split_at(first).1;
        let new = self.addresses.split_at(first).1;
        let suffix = equal_count(old.iter().rev(), new.iter().rev());
        let old = Vec::from_iter(old.iter().take(old.len() - suffix).map(|it| it.value.as_ptr()));
        let moved = |range: Range<usize>| first + range.start..first + range.end;
        let with_items = |Splice { old, new }| {
            let splice = Splice { old: moved(old), new: moved(new) };
            let items = self.values(py, splice.new.clone());
            (splice, items)
        };
        let found = splices(&old, new.split_at(new.len() - suffix).0, RUN_PARTS);
        Ok(Difference::Items(found.into_iter().map(with_items).collect()))
    }

    fn read(&mut self, value: &Any<'py>, shape: &Shape) -> PyResult<()> {
        let py = value.py();
        self.addresses.clear();
        self.held.clear();
        for descriptor in &shape.descriptors {
            self.held.push(match descriptor.read(value) {
                Err(error) if error.is_instance_of::<PyAttributeError>(py) => {
                    shape.unset.bind(py).clone()
                }
                attribute => attribute?,
            });
        }
        if let Some(read_items) = &shape.read_items {
            for item in read_items.bind(py).call1((value,))?.try_iter()? {
                self.held.push(item?);
            }
        }
        self.addresses.extend(self.held.iter().map(Bound::as_ptr));
        if shape.read_items.is_some() {
            return Ok(());
        }
        match shape.collection {
            Some(Collection::Dict) => self.read_dict(value.cast()?),
            Some(Collection::List) => self.read_list(value.cast()?),
            Some(Collection::Set | Collection::FrozenSet | Collection::Tuple) => {
                // Only the built-in classes themselves come here, so this runs no code of a user.
                for item in value.try_iter()? {
                    self.addresses.push(item?.as_ptr());
                }
            }
            None => {}
        }
        Ok(())
    }

    fn read_dict(&mut self, dict: &Bound<'py, PyDict>) {
        let mut position = 0;
        let mut key = null_mut();
        let mut item = null_mut();
        // SAFETY: this is a dict, and nothing changes it during the loop.
        while unsafe {
            ffi::PyDict_Next(dict.as_ptr(), &raw mut position, &raw mut key, &raw mut item)
        } != 0
        {
            self.addresses.extend([key, item]);
        }
    }

    fn read_list(&mut self, list: &Bound<'py, PyList>) {
        let positions = 0..list.len().cast_signed();
        // SAFETY: this is a list, and each position is in it.
        self.addresses
            .extend(positions.map(|at| unsafe { ffi::PyList_GetItem(list.as_ptr(), at) }));
    }

    /// Takes references to parts of the value that was just read.
    fn values(&self, py: Python<'py>, range: Range<usize>) -> Vec<Any<'py>> {
        let addresses = self.addresses.get(range).expect("the range is one of the parts");
        // SAFETY: each caller has just called `read`, and Python has not run since. So the value
        // still has its parts, or `held` does.
        addresses.iter().map(|address| unsafe { Bound::from_borrowed_ptr(py, *address) }).collect()
    }
}

/// Counts the parts that have these addresses, up to the first one that does not.
fn equal_count<'a>(
    parts: impl Iterator<Item = &'a Part>,
    addresses: impl Iterator<Item = &'a *mut ffi::PyObject>,
) -> usize {
    parts.zip(addresses).take_while(|(part, address)| part.value.as_ptr() == **address).count()
}
