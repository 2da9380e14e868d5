//! Pickles one value alone. The pickle only refers to the other nodes that the value contains.
//!
//! The values inside of such a pickle are *inner values*, and have no nodes. If two opaque values
//! shared one, each would load with a copy of it. So the scan gives a shared value a node.

use std::sync::Arc;

use foldhash::HashMap;
use foldhash::fast::RandomState;
use indexmap::IndexSet;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyType};

use super::Tools;
use super::graph::{Graph, Part, Place, Places, State, is_short};
use super::shapes::Shape;
use crate::pickling::parts::is_text;
use crate::python::host::Any;

/// The form in which [`Patch::pickle`](concoord_pickle::patched::Patch::pickle) takes a value.
pub(super) struct Pickled<'py> {
    pub(super) pair: Bound<'py, PyBytes>,
    pub(super) links: Vec<Place>,
}

impl Pickled<'_> {
    pub(super) fn is_in(&self, state: &State) -> bool {
        let old = state.pickle.as_ref().map(|pickle| pickle.as_bytes(self.pair.py()));
        old == Some(self.pair.as_bytes()) && state.links().eq(self.links.iter().copied())
    }

    pub(super) fn into_state(self, graph: &Graph, shape: Arc<Shape>) -> State {
        let py = self.pair.py();
        let part = |link| Part { value: graph[link].value.clone_ref(py), link: Some(link) };
        let parts = self.links.into_iter().map(part).collect();
        State { shape, parts, pickle: Some(self.pair.unbind()) }
    }
}

/// Pickles the value of a node, and also returns its inner values.
pub(super) fn pickle<'py>(
    tools: Tools<'_, 'py>,
    graph: &mut Graph,
    place: Place,
) -> PyResult<(Pickled<'py>, Vec<Py<PyAny>>)> {
    let py = tools.py;
    let value = graph[place].value.bind(py).clone();
    let linker = Bound::new(py, Linker { own: Some(place), ..Linker::default() })?;
    std::mem::swap(&mut linker.borrow_mut().places, &mut graph.places);
    let pair = tools.host.dump_alone(py, &value, Some(linker.as_any()));
    let Linker { places, links, inner, .. } = std::mem::take(&mut *linker.borrow_mut());
    graph.places = places;
    Ok((Pickled { pair: pair?, links: links.into_iter().collect() }, inner))
}

/// Gives Python's pickler the ids of the nodes that it meets.
#[pyclass(module = "concoord._concoord")]
#[derive(Default)]
pub(crate) struct Linker {
    places: Places,
    own: Option<Place>,
    links: IndexSet<Place, RandomState>,
    inner: Vec<Py<PyAny>>,
}

#[pymethods]
impl Linker {
    fn persistent_id(&mut self, value: &Any<'_>) -> PyResult<Option<usize>> {
        match self.places.get(&value.as_ptr().addr()).copied() {
            own if own == self.own => {}
            Some(place) => return Ok(Some(self.links.insert_full(place).0)),
            // Nobody can tell a text from its copy, and a class loads as itself.
            None if is_text(value) || is_short(value)? || value.is_instance_of::<PyType>() => {}
            None => self.inner.push(value.clone().unbind()),
        }
        Ok(None)
    }
}

/// The inner values of all opaque values of an object, by their addresses.
#[derive(Default)]
pub(super) struct InnerValues(HashMap<usize, (Py<PyAny>, Vec<Place>)>);

pub(super) struct Shared<'py> {
    pub(super) value: Any<'py>,
    /// The opaque values whose pickles have a copy of the value.
    pub(super) owners: Vec<Place>,
}

impl InnerValues {
    pub(super) fn add(&mut self, owner: Place, inner: Vec<Py<PyAny>>) {
        for value in inner {
            let (_, owners) = self.0.entry(value.as_ptr().addr()).or_insert((value, Vec::new()));
            if owners.last() != Some(&owner) {
                owners.push(owner);
            }
        }
    }

    /// Returns the values that are in several pickles, or that have got a node in the meantime.
    pub(super) fn into_shared<'py>(self, py: Python<'py>, graph: &Graph) -> Vec<Shared<'py>> {
        let all =
            self.0.into_values().map(|(it, owners)| Shared { value: it.into_bound(py), owners });
        all.filter(|it| it.owners.len() > 1 || graph.place_of(&it.value).is_some()).collect()
    }
}
