//! Walks an object from its root, and brings each node that it reaches up to date.

use std::sync::Arc;

use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;

use super::Tools;
use super::graph::{Graph, Part, Place, ROOT, State};
use super::journal::{ItemSplice, Journal};
use super::opaque::{self, InnerValues};
use super::reading::{Difference, Reader};
use super::shapes::{Shape, Writing};
use crate::python::host::Any;

/// A scan walks again if it finds values that opaque values share. Each further walk can only
/// find the values that are shared one level deeper.
const WALKS_MAX: usize = 32;

/// The reached nodes that a save must look at, also if they have not changed.
#[derive(Default)]
pub(super) struct Found {
    /// Loading these may run code of a user.
    pub(super) with_hooks: Vec<Place>,
    /// These are hashed by their contents when their dict or set is loaded.
    pub(super) keys: Vec<Place>,
    /// See [`Node::embeds_parts`](super::graph::Node::embeds_parts).
    pub(super) embedding: Vec<Place>,
}

/// If this fails, the nodes that it has updated so far are in the journal.
pub(super) fn run(
    tools: Tools<'_, '_>,
    graph: &mut Graph,
    journal: &mut Journal,
) -> PyResult<Found> {
    for _ in 0..WALKS_MAX {
        let mut walk = Walk {
            tools,
            graph,
            journal,
            reader: Reader::default(),
            found: Found::default(),
            inner: InnerValues::default(),
            pending: Vec::new(),
        };
        walk.run()?;
        let Walk { found, inner, .. } = walk;
        let shared = inner.into_shared(tools.py, graph);
        if shared.is_empty() {
            return Ok(found);
        }
        for each in shared {
            graph.add(tools, &each.value)?;
        }
    }
    Err(PyTypeError::new_err("its hooks for pickling share other values each time that they run"))
}

struct Walk<'a, 'py> {
    tools: Tools<'a, 'py>,
    graph: &'a mut Graph,
    journal: &'a mut Journal,
    reader: Reader<'py>,
    found: Found,
    inner: InnerValues,
    /// The nodes that are reached, but not yet visited.
    pending: Vec<Place>,
}

impl<'py> Walk<'_, 'py> {
    fn run(&mut self) -> PyResult<()> {
        self.graph.begin_walk();
        self.pending.push(ROOT);
        // Opaque values come last, so that their pickles can refer to the new nodes.
        let mut opaque = Vec::new();
        loop {
            if let Some(place) = self.pending.pop() {
                match self.update_unless_opaque(place)? {
                    Some(shape) => opaque.push((place, shape)),
                    None => self.follow_links(place),
                }
            } else if let Some((place, shape)) = opaque.pop() {
                self.update_opaque(place, shape)?;
                self.follow_links(place);
            } else {
                return self.look_into_cycles();
            }
        }
    }

    /// If a cycle leads through the values from which an opaque value is created, its pickle is
    /// loaded twice, which would copy its inner values. So these need nodes, as if they were shared.
    /// A second pickle tells them from the values that exist only during pickling.
    fn look_into_cycles(&mut self) -> PyResult<()> {
        for &place in &self.found.with_hooks {
            if self.graph[place].state.shape.is_opaque() && !self.graph.visit_below(place, |_| ()) {
                self.inner.add(ROOT, opaque::pickle(self.tools, self.graph, place)?.1);
            }
        }
        Ok(())
    }

    /// Returns the present shape of an opaque value, and leaves its node as it is.
    fn update_unless_opaque(&mut self, place: Place) -> PyResult<Option<Arc<Shape>>> {
        let Tools { py, host, shapes, .. } = self.tools;
        let node = &self.graph[place];
        let State { shape, parts, .. } = &node.state;
        let value = node.value.bind(py);
        if !node.is_read || !shape.is_of(value) || shape.is_opaque() {
            let shape =
                if shape.is_of(value) { Arc::clone(shape) } else { shapes.of(host, value)? };
            if shape.is_opaque() {
                return Ok(Some(shape));
            }
            let values = self.reader.all(value, &shape)?;
            self.replace(place, shape, values)?;
        } else if !shape.is_fixed() {
            match self.reader.difference(value, shape, parts)? {
                Difference::None => {}
                Difference::Items(splices) => self.splice(place, splices)?,
                Difference::All(values) => self.replace(place, Arc::clone(shape), values)?,
            }
        }
        Ok(None)
    }

    fn replace(&mut self, place: Place, shape: Arc<Shape>, values: Vec<Any<'py>>) -> PyResult<()> {
        let parts = self.parts(&shape, values)?;
        self.journal.replace(self.graph, place, State { shape, parts, pickle: None });
        Ok(())
    }

    fn splice(
        &mut self,
        place: Place,
        found: Vec<(concoord_pickle::Splice, Vec<Any<'py>>)>,
    ) -> PyResult<()> {
        let py = self.tools.py;
        let shape = Arc::clone(&self.graph[place].state.shape);
        let mut splices = Vec::with_capacity(found.len());
        for (splice, values) in found {
            let inserted = self.parts(&shape, values)?;
            let removed =
                self.graph[place].state.parts.get(splice.old).expect("they were compared");
            let removed = removed.iter().map(|part| part.clone_ref(py)).collect();
            splices.push(ItemSplice { at: splice.new.start, removed, inserted });
        }
        self.journal.splice(py, self.graph, place, splices);
        Ok(())
    }

    fn parts(&mut self, shape: &Shape, values: Vec<Any<'py>>) -> PyResult<Vec<Part>> {
        let mut parts = Vec::with_capacity(values.len());
        for value in values {
            parts.push(if value.is(&shape.unset) {
                Part { value: value.unbind(), link: None }
            } else {
                self.graph.part(self.tools, value)?
            });
        }
        Ok(parts)
    }

    fn update_opaque(&mut self, place: Place, shape: Arc<Shape>) -> PyResult<()> {
        let (pickled, inner) = opaque::pickle(self.tools, self.graph, place)?;
        self.inner.add(place, inner);
        let old = &self.graph[place].state;
        if !pickled.is_in(old) {
            let state = pickled.into_state(self.graph, shape);
            self.journal.replace(self.graph, place, state);
        }
        Ok(())
    }

    fn follow_links(&mut self, place: Place) {
        let Self { graph, found, pending, .. } = self;
        let node = &graph[place];
        if !node.state.shape.is_data_only || counts_containers(graph, &node.state) {
            found.with_hooks.push(place);
        }
        if node.embeds_parts {
            found.embedding.push(place);
        }
        graph.reach_parts(place, pending, |key| found.keys.push(key));
    }
}

/// A `Counter` is created from its items, so a cycle through them may have no pickle.
fn counts_containers(graph: &Graph, State { shape, parts, .. }: &State) -> bool {
    let counts = parts.iter().skip(shape.descriptors.len() + 1).step_by(2);
    shape.writing == Writing::Counter
        && counts.filter_map(|it| it.link).any(|it| graph[it].state.shape.collection.is_some())
}
