//! Writes nodes to a [patched record](concoord_pickle::patched).
//!
//! A node gets its number when the record first refers to it, and is then defined in the same
//! patch. No number is given twice, so an old entry can't be mistaken for part of a new node.

use std::collections::VecDeque;
use std::sync::Arc;

use concoord_pickle::opcodes::PROTOCOL;
use concoord_pickle::patched::{Collection, Fragment, Patch, SPLICES_MAX};
use concoord_pickle::splices;
use foldhash::{HashMap, HashSet};
use pyo3::exceptions::{PyOverflowError, PyTypeError};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{IntoPyDict, PyBool, PyBytes, PyDict, PyFloat, PyInt, PyList, PyString, PyTuple};

use super::Tools;
use super::graph::{Graph, Place, ROOT, State, is_short};
use super::journal::{Change, ItemSplice, Journal};
use super::opaque::{self, Pickled};
use super::scan::Found;
use super::shapes::Writing;
use crate::pickling::parts::is_text;
use crate::python::host::Any;

/// Fewer unchanged bytes than this between two changes of a pickle are written again.
const RUN_BYTES: usize = 16;

/// What the writer must know about a record to extend it.
#[derive(Default)]
pub(super) struct Stored {
    next_number: u32,
    /// The numbers of the classes and functions that create instances, by their addresses. They are
    /// no parts of any value, and so are not in the graph.
    creators: HashMap<usize, (Py<PyAny>, u32)>,
    first_bytes: usize,
    patch_bytes: usize,
    splices: usize,
}

impl Stored {
    /// Writes a new record with all nodes that the root leads to.
    pub(super) fn write(tools: Tools<'_, '_>, graph: &mut Graph) -> PyResult<(Self, Vec<u8>)> {
        for place in graph.all() {
            graph[place].number = None;
        }
        let mut stored = Self::default();
        let mut writer = Writer::new(tools, graph, &mut stored, Patch::first());
        writer.number(ROOT);
        let record = writer.finish()?.into_bytes();
        if record.len() >= u32::MAX as usize / 2 {
            return Err(PyOverflowError::new_err("it has more than 2 GiB"));
        }
        stored.first_bytes = record.len();
        Ok((stored, record))
    }

    /// Returns a record that loads like the stored one, and leaves the numbers of the nodes alone.
    pub(super) fn write_aside(tools: Tools<'_, '_>, graph: &mut Graph) -> PyResult<Vec<u8>> {
        let note = |place| (place, graph[place].number, graph[place].embeds_parts);
        let noted = Vec::from_iter(graph.all().into_iter().map(note));
        let (_, record) = Self::write(tools, graph)?;
        for (place, number, embeds_parts) in noted {
            graph[place].number = number;
            graph[place].embeds_parts = embeds_parts;
        }
        Ok(record)
    }

    /// Writes the changes in the journal. Returns `None` if the record should be written anew,
    /// because its patches would outgrow it.
    pub(super) fn patch(
        &mut self,
        tools: Tools<'_, '_>,
        graph: &mut Graph,
        journal: &Journal,
        found: &Found,
    ) -> PyResult<Option<Vec<u8>>> {
        let is_stored = |place: Place| graph.is_reached(place) && graph[place].number.is_some();
        let mut changes = HashMap::<_, Vec<_>>::default();
        for (place, change) in journal.changes().iter().filter(|(place, _)| is_stored(*place)) {
            changes.entry(*place).or_default().push(change);
        }
        let has_fresh_part =
            |place: &Place| graph[*place].state.links().any(|it| graph[it].is_fresh);
        let outdated: HashSet<_> = found.embedding.iter().copied().filter(has_fresh_part).collect();
        let unchanged = found.embedding.iter().filter(|place| !graph[**place].is_fresh);
        let mut places = Vec::from_iter(graph.fresh().iter().chain(unchanged).copied());
        places.retain(|it| is_stored(*it) && (changes.contains_key(it) || outdated.contains(it)));

        let mut writer = Writer::new(tools, graph, self, Patch::default());
        for place in places {
            match changes.get(&place) {
                Some(changes) if !outdated.contains(&place) => writer.update(place, changes)?,
                Some(_) | None => writer.pending.push_back(place),
            }
        }
        let mut patch = writer.finish()?;
        let released = graph.unreached().into_iter().filter_map(|place| graph[place].number);
        released.for_each(|number| patch.release(number));
        self.splices += patch.splices();
        let patch = patch.into_bytes();
        self.patch_bytes += patch.len();
        if self.splices > SPLICES_MAX || self.patch_bytes > self.first_bytes {
            return Ok(None);
        }
        Ok(Some(patch))
    }
}

struct Writer<'a, 'py> {
    tools: Tools<'a, 'py>,
    graph: &'a mut Graph,
    stored: &'a mut Stored,
    patch: Patch,
    /// The nodes that have a number, and still need their definition.
    pending: VecDeque<Place>,
    /// The nodes to which the running definition of an instance refers.
    referred: Vec<Place>,
}

impl<'a, 'py> Writer<'a, 'py> {
    fn new(
        tools: Tools<'a, 'py>,
        graph: &'a mut Graph,
        stored: &'a mut Stored,
        patch: Patch,
    ) -> Self {
        Self { tools, graph, stored, patch, pending: VecDeque::new(), referred: Vec::new() }
    }

    fn finish(mut self) -> PyResult<Patch> {
        let mut fragments = <[Fragment; 3]>::default();
        while let Some(place) = self.pending.pop_front() {
            fragments.iter_mut().for_each(Fragment::clear);
            self.define(place, &mut fragments)?;
        }
        Ok(self.patch)
    }

    fn number(&mut self, place: Place) -> u32 {
        *self.graph[place].number.get_or_insert_with(|| {
            self.pending.push_back(place);
            self.stored.next_number += 1;
            self.stored.next_number - 1
        })
    }

    /// Writes the changes of a node that the record has: as splices, or else as a new definition.
    fn update(&mut self, place: Place, changes: &[&Change]) -> PyResult<()> {
        let py = self.tools.py;
        let number = self.number(place);
        let state = &self.graph[place].state;
        if let [Change::Whole(old), ..] = changes
            && let Some(old_pair) = &old.pickle
            && let Some(pair) = &state.pickle
            && old.links().eq(state.links())
        {
            let pair = pair.as_bytes(py);
            for splice in splices(old_pair.as_bytes(py), pair, RUN_BYTES) {
                let inserted = pair.get(splice.new.clone()).expect("they were compared");
                self.patch.splice(number, splice.new.start, splice.old.len(), inserted);
            }
            return Ok(());
        }
        let of_items = changes.iter().map(|change| match change {
            Change::Items(splices) if has_own_items(state) => Some(splices),
            Change::Items(_) | Change::Whole(_) => None,
        });
        let Some(all) = of_items.collect::<Option<Vec<_>>>() else {
            self.pending.push_back(place);
            return Ok(());
        };
        let attributes = state.shape.descriptors.len();
        for ItemSplice { at, removed, inserted } in all.into_iter().flatten() {
            let mut items = Fragment::default();
            for part in inserted {
                match part.link {
                    // A later splice removes this item again.
                    Some(link) if !self.graph.is_reached(link) => items.none(),
                    Some(link) => items.node(self.number(link)),
                    None => write_short(&mut items, part.value.bind(py))?,
                }
            }
            self.patch.splice(number, at - attributes, removed.len(), items.as_bytes());
        }
        Ok(())
    }

    fn define(&mut self, place: Place, fragments: &mut [Fragment; 3]) -> PyResult<()> {
        let number = self.number(place);
        let value = self.graph[place].value.bind(self.tools.py).clone();
        let shape = Arc::clone(&self.graph[place].state.shape);
        let collection = if place == ROOT { Some(Collection::Tuple) } else { shape.collection };
        let [head, items, tail] = &mut *fragments;
        self.graph[place].embeds_parts = shape.writing == Writing::Pickled;
        match (shape.writing, collection) {
            (Writing::Opaque | Writing::Pickled, _) => return self.define_pickled(place, number),
            (Writing::Text, _) => {
                write_short(head, &value)?;
                head.created();
            }
            (Writing::BuiltIn, Some(collection @ (Collection::Tuple | Collection::FrozenSet))) => {
                self.items(place, collection, [head, items, tail])?;
                tail.created();
            }
            (Writing::BuiltIn, Some(collection)) => {
                head.empty(collection);
                head.created();
                self.items(place, collection, [head, items, tail])?;
            }
            (Writing::Counter, _) => {
                self.value(head, shape.cls.bind(value.py()))?;
                head.begin_items();
                head.empty(Collection::Dict);
                self.items(place, Collection::Dict, [head, items, tail])?;
                tail.end_items(Collection::Tuple);
                tail.call();
                tail.created();
            }
            (Writing::Reduced | Writing::BuiltIn, _) => self.reduced(place, &value, fragments)?,
        }
        self.patch.build(number, fragments);
        Ok(())
    }

    fn define_pickled(&mut self, place: Place, number: u32) -> PyResult<()> {
        let state = &self.graph[place].state;
        let Pickled { pair, links } = match &state.pickle {
            Some(pair) => {
                Pickled { pair: pair.bind(self.tools.py).clone(), links: state.links().collect() }
            }
            None => opaque::pickle(self.tools, self.graph, place)?.0,
        };
        let links = links.into_iter().map(|link| self.number(link)).collect();
        self.patch.pickle(number, links, pair.as_bytes());
        Ok(())
    }

    fn items(
        &mut self,
        place: Place,
        collection: Collection,
        [head, items, tail]: [&mut Fragment; 3],
    ) -> PyResult<()> {
        head.begin_items();
        let mut position = self.graph[place].state.shape.descriptors.len();
        while let Some(part) = self.graph[place].state.parts.get(position) {
            match part.link {
                Some(link) => items.node(self.number(link)),
                None => write_short(items, part.value.bind(self.tools.py))?,
            }
            position += 1;
        }
        tail.end_items(collection);
        Ok(())
    }

    /// Defines an instance by what its `__reduce_ex__` returns.
    fn reduced(
        &mut self,
        place: Place,
        value: &Any<'py>,
        [head, items, tail]: &mut [Fragment; 3],
    ) -> PyResult<()> {
        static NEW_OBJECT: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        let py = value.py();
        let reduction = value.call_method1(intern!(py, "__reduce_ex__"), (PROTOCOL,))?;
        let reduction = reduction.cast_into::<PyTuple>()?;
        let create = reduction.get_item(0)?;
        let arguments = reduction.get_item(1)?;
        self.referred.clear();
        if create.is(NEW_OBJECT.import(py, "copyreg", "__newobj__")?) {
            let arguments = arguments.cast_into::<PyTuple>()?;
            self.value(head, &arguments.get_item(0)?)?;
            self.value(head, arguments.get_slice(1, arguments.len()).as_any())?;
            head.new_object();
        } else {
            self.value(head, &create)?;
            self.value(head, &arguments)?;
            head.call();
        }
        head.created();
        let state = &self.graph[place].state;
        if let Some(collection) = state.shape.collection
            && has_own_items(state)
        {
            self.items(place, collection, [head, items, tail])?;
        }
        if let Some(state) = reduction.iter().nth(2).filter(|state| !state.is_none()) {
            self.value(tail, &state)?;
            tail.set_state();
        }
        let State { shape, parts, .. } = &self.graph[place].state;
        let mut attributes = parts.iter().take(shape.descriptors.len()).filter_map(|it| it.link);
        self.graph[place].embeds_parts = attributes.any(|link| !self.referred.contains(&link));
        Ok(())
    }

    /// Writes a value from the result of `__reduce_ex__`. A container without a node was made only
    /// for that result.
    fn value(&mut self, to: &mut Fragment, value: &Any<'py>) -> PyResult<()> {
        if let Some(place) = self.graph.place_of(value) {
            self.referred.push(place);
            to.node(self.number(place));
        } else if is_text(value) || is_short(value)? {
            write_short(to, value)?;
        } else if let Ok(tuple) = value.cast_exact::<PyTuple>() {
            self.temporary(to, Collection::Tuple, tuple.iter())?;
        } else if let Ok(list) = value.cast_exact::<PyList>() {
            self.temporary(to, Collection::List, list.iter())?;
        } else if let Ok(dict) = value.cast_exact::<PyDict>() {
            self.temporary(to, Collection::Dict, dict.iter().flat_map(<[_; 2]>::from))?;
        } else {
            to.node(self.creator(value)?);
        }
        Ok(())
    }

    fn temporary(
        &mut self,
        to: &mut Fragment,
        collection: Collection,
        mut items: impl Iterator<Item = Any<'py>>,
    ) -> PyResult<()> {
        to.empty(collection);
        to.begin_items();
        items.try_for_each(|item| self.value(to, &item))?;
        to.end_items(collection);
        Ok(())
    }

    fn creator(&mut self, value: &Any<'py>) -> PyResult<u32> {
        let address = value.as_ptr().addr();
        if let Some((_, number)) = self.stored.creators.get(&address) {
            return Ok(*number);
        }
        let pair = self.tools.host.dump_alone(value.py(), value, None)?;
        let number = self.stored.next_number;
        self.stored.next_number += 1;
        self.patch.pickle(number, Vec::new(), pair.as_bytes());
        self.stored.creators.insert(address, (value.clone().unbind(), number));
        Ok(number)
    }
}

/// Whether the definition of a node has its items one by one, so that a splice can replace them.
fn has_own_items(state: &State) -> bool {
    state.shape.is_mutable && !matches!(state.shape.writing, Writing::Pickled | Writing::Opaque)
}

/// Writes a number, a text, `None` or `()` as one opcode.
fn write_short(to: &mut Fragment, value: &Any<'_>) -> PyResult<()> {
    let py = value.py();
    if let Ok(text) = value.cast_exact::<PyString>() {
        match text.to_str() {
            Ok(text) => to.text(text.as_bytes()),
            Err(_) => to.text(text.call_method1("encode", ("utf-8", "surrogatepass"))?.extract()?),
        }
    } else if let Ok(int) = value.cast_exact::<PyInt>() {
        if let Ok(small) = int.extract() {
            to.int(small);
        } else {
            let length = int.call_method0("bit_length")?.extract::<usize>()? / 8 + 1;
            let signed = [("signed", true)].into_py_dict(py)?;
            to.big_int(int.call_method("to_bytes", (length, "little"), Some(&signed))?.extract()?);
        }
    } else if value.is_none() {
        to.none();
    } else if let Ok(float) = value.cast_exact::<PyFloat>() {
        to.float(float.value());
    } else if let Ok(truth) = value.cast_exact::<PyBool>() {
        to.bool(truth.is_true());
    } else if let Ok(bytes) = value.cast_exact::<PyBytes>() {
        to.bytes(bytes.as_bytes());
    } else if value.is_exact_instance_of::<PyTuple>() {
        to.empty_tuple();
    } else {
        return Err(PyTypeError::new_err("it contains a value that belongs to the worker"));
    }
    Ok(())
}
