//! Finds the changes of an object, saves them as a patch, and undoes them.
//!
//! The *shadow* of an object lists each of its containers and instances as a *node*, with the
//! values that it held when the shadow last looked. A *scan* compares these values by identity, so
//! it finds a change however it was made, and needs no pickle. Only an *opaque* value, whose state
//! only `pickle` knows, is compared by its pickle. Every unknown class counts as opaque.
//!
//! A scan brings the shadow up to date, and notes in a *journal* what it has replaced. So:
//!
//! - A savepoint is a scan, and a position in the journal.
//! - An undo takes the journal back to that position, and makes the object equal to its shadow.
//! - A save is a scan that turns the journal into a [patch](concoord_pickle::patched).
//!
//! The shadow holds a reference to each value that it lists, because Python reuses the address of a
//! freed value.

mod descriptor;
pub(crate) mod exposed;
mod graph;
mod journal;
mod loading;
pub(crate) mod opaque;
mod reading;
mod restore;
mod scan;
mod shapes;
mod writer;

use std::sync::Arc;

use concoord_pickle::patched;
use foldhash::HashSet;
use pyo3::exceptions::PyRecursionError;
use pyo3::prelude::*;
use pyo3::types::{PyList, PySlice};

use self::graph::{Graph, Node, ROOT};
use self::journal::Journal;
use self::loading::{Proof, Trials};
use self::reading::Reader;
use self::scan::Found;
pub(crate) use self::shapes::Shapes;
use self::writer::Stored;
use crate::pickling::parts::Layout;
use crate::pickling::plain::Plain;
use crate::python::host::{Any, ShadowHost};

/// An object of about this size or less is saved as an ordinary pickle, and never gets a patch.
pub(crate) const SMALL_BYTES: usize = 16 << 10;

/// What all shadows of a worker share.
#[derive(Clone, Copy)]
pub(crate) struct Tools<'a, 'py> {
    pub(crate) py: Python<'py>,
    pub(crate) host: &'a ShadowHost,
    pub(crate) shapes: &'a Shapes,
    pub(crate) plain: Plain<'a>,
}

/// The shadow of an object. The object is given as its *roots*, whose tuple is its record.
pub(crate) struct Shadow {
    graph: Graph,
    journal: Journal,
    trials: Trials,
    /// The patched record that the last save has written or extended, if any.
    stored: Option<Stored>,
    /// Whether any scan has found an opaque value.
    has_opaque: bool,
}

/// A position in the journal. It is valid until the next save, or an undo to an earlier position.
#[derive(Clone, Copy, FromPyObject, IntoPyObject)]
pub(crate) struct Savepoint(usize);

impl Savepoint {
    /// The state that the record has.
    pub(crate) const SAVED: Self = Self(0);
}

pub(crate) enum Saved {
    Unchanged,
    /// The new record.
    Whole(Vec<u8>),
    /// The bytes to append to the record.
    Patch(Vec<u8>),
}

impl Shadow {
    /// Returns the shadow of an object that has no record. For a loaded object, follow this by
    /// [`Shadow::savepoint`] and [`Shadow::accept`]. Its first save then writes a whole record, since
    /// loading does not tell the numbers of the nodes.
    pub(crate) fn new(tools: Tools<'_, '_>) -> PyResult<Self> {
        let graph = Graph::new(tools, PyList::empty(tools.py).as_any())?;
        let mut shadow = Self {
            graph,
            journal: Journal::default(),
            trials: Trials::new(),
            stored: None,
            has_opaque: false,
        };
        shadow.scan(tools, &[])?;
        shadow.accept();
        Ok(shadow)
    }

    /// Notes the present state, for an undo. Fails if an opaque value can't be pickled.
    pub(crate) fn savepoint<'py>(
        &mut self,
        tools: Tools<'_, 'py>,
        roots: &[Any<'py>],
    ) -> PyResult<Savepoint> {
        self.scan(tools, roots)?;
        Ok(Savepoint(self.journal.len()))
    }

    /// Returns the object to an earlier state, and returns the roots that it had then.
    ///
    /// Containers and instances get their earlier contents in place, so methods further up the
    /// stack can go on using them. An opaque value that has changed is replaced by a copy.
    pub(crate) fn undo<'py>(
        &mut self,
        tools: Tools<'_, 'py>,
        Savepoint(position): Savepoint,
    ) -> PyResult<Vec<Any<'py>>> {
        self.journal.take_back(tools.py, &mut self.graph, position);
        restore::run(tools, &mut self.graph)?;
        if position == 0 {
            self.accept();
        }
        self.root_list(tools.py).extract()
    }

    /// Returns how the record must change. Follow this by [`Shadow::accept`] or
    /// [`Shadow::abandon`].
    ///
    /// Fails if the new record could not be written, or not be loaded. The savepoints stay valid.
    pub(crate) fn prepare<'py>(
        &mut self,
        tools: Tools<'_, 'py>,
        roots: &[Any<'py>],
    ) -> PyResult<Saved> {
        let found = self.scan(tools, roots)?;
        if self.journal.is_empty() {
            return Ok(Saved::Unchanged);
        }
        let proof = self.trials.run(tools, &mut self.graph, &found)?;
        self.write(tools, &found, &proof).inspect_err(|_| self.abandon())
    }

    /// Notes that the record has the state of the last scan. This ends all savepoints.
    pub(crate) fn accept(&mut self) {
        self.journal.clear();
        self.graph.accept();
    }

    /// Notes that the record has not got what [`Shadow::prepare`] has returned.
    pub(crate) fn abandon(&mut self) {
        // The nodes may have numbers that the record lacks, so the next save numbers all anew.
        self.stored = None;
        self.trials.forget();
    }

    pub(crate) const fn has_opaque(&self) -> bool {
        self.has_opaque
    }

    /// Whether a value that is not opaque has changed since the last scan.
    pub(crate) fn has_changed(&self, tools: Tools<'_, '_>) -> bool {
        let mut reader = Reader::default();
        let mut reached = self.graph.all().into_iter().filter(|it| self.graph.is_reached(*it));
        reached.any(|place| reader.differs(tools.py, &self.graph[place]))
    }

    /// Whether an attribute of the first root was assigned or deleted since the last scan.
    pub(crate) fn has_assignment(&self, tools: Tools<'_, '_>) -> bool {
        let Some(first) = self.graph[ROOT].state.links().next() else { return false };
        let mut reader = Reader::default();
        let node = &self.graph[first];
        let attributes =
            node.state.shape.dict_position.and_then(|at| node.state.parts.get(at)?.link);
        // The items of an instance that is itself a container may be many.
        (node.state.shape.collection.is_none() && reader.differs(tools.py, node))
            || attributes.is_some_and(|place| reader.differs(tools.py, &self.graph[place]))
    }

    /// Returns the layouts of the values that are new or changed since the last save; `None` if
    /// loading one of them may run code of a user.
    pub(crate) fn fresh_layouts(&self, tools: Tools<'_, '_>) -> PyResult<Option<Vec<Arc<Layout>>>> {
        let Plain { layouts, host } = tools.plain;
        let mut seen = HashSet::default();
        let mut found = Vec::new();
        for &place in self.graph.fresh().iter().filter(|it| self.graph.is_reached(**it)) {
            let Node { value, state, .. } = &self.graph[place];
            if !state.shape.is_data_only {
                return Ok(None);
            }
            if seen.insert(Arc::as_ptr(&state.shape)) {
                found.push(layouts.of(host, value.bind(tools.py))?);
            }
        }
        Ok(Some(found))
    }

    fn scan<'py>(&mut self, tools: Tools<'_, 'py>, roots: &[Any<'py>]) -> PyResult<Found> {
        self.root_list(tools.py).set_item(PySlice::full(tools.py), roots)?;
        let found = scan::run(tools, &mut self.graph, &mut self.journal)?;
        self.has_opaque |=
            found.with_hooks.iter().any(|it| self.graph[*it].state.shape.is_opaque());
        Ok(found)
    }

    fn write(&mut self, tools: Tools<'_, '_>, found: &Found, proof: &Proof) -> PyResult<Saved> {
        let patch = match &mut self.stored {
            Some(stored) => stored.patch(tools, &mut self.graph, &self.journal, found)?,
            None => None,
        };
        let try_loading = |record: &[u8]| {
            let cycle = |_| PyRecursionError::new_err("a value in it is created from itself");
            let pickle = patched::whole(record).map_err(cycle)?;
            tools.host.load_linked(tools.py, &pickle, Vec::new()).map(drop)
        };
        if let Some(patch) = patch {
            if *proof == Proof::NeedsWholeRecord {
                try_loading(&Stored::write_aside(tools, &mut self.graph)?)?;
            }
            return Ok(Saved::Patch(patch));
        }
        let record = self.write_whole(tools)?;
        if *proof == Proof::NeedsWholeRecord {
            try_loading(&record)?;
        }
        Ok(Saved::Whole(record))
    }

    fn write_whole(&mut self, tools: Tools<'_, '_>) -> PyResult<Vec<u8>> {
        self.stored = None;
        if self.graph.exceeds(tools.py, SMALL_BYTES) {
            let (stored, record) = Stored::write(tools, &mut self.graph)?;
            self.stored = Some(stored);
            return Ok(record);
        }
        let roots = self.root_list(tools.py).cast_into::<PyList>()?.to_tuple();
        match tools.plain.dump(&roots)? {
            Some(pickled) => Ok(pickled),
            None => Ok(tools.host.dump(tools.py, &roots)?.to_vec()),
        }
    }

    fn root_list<'py>(&self, py: Python<'py>) -> Any<'py> {
        self.graph[ROOT].value.bind(py).clone()
    }
}
