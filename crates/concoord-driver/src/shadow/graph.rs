//! The nodes of a shadow, and the links between them.

use std::num::NonZeroU32;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

use foldhash::HashMap;
use pyo3::exceptions::PyOverflowError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyTuple};

use super::Tools;
use super::shapes::{Shape, Writing};
use crate::pickling::parts::{is_scalar, is_text};
use crate::python::host::Any;

/// A longer `str` or `bytes` is a node, so that a record has it once however many values share it.
const SHORT_TEXT_MAX: usize = 64;

/// About how many bytes a short value takes in a pickle.
const PART_BYTES: usize = 8;

/// A node that leads to more nodes than this counts as part of a cycle.
const BELOW_MAX: usize = 1024;

/// Identifies a node in its graph. A later node may get the place of a dropped one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Place(NonZeroU32);

/// The list of the object's roots.
pub(super) const ROOT: Place = Place(NonZeroU32::MIN);

impl Place {
    fn at(index: usize) -> Option<Self> {
        u32::try_from(index + 1).ok().and_then(NonZeroU32::new).map(Self)
    }

    const fn index(self) -> usize {
        self.0.get() as usize - 1
    }
}

/// A container, an instance or a long text, as the last scan has seen it.
pub(super) struct Node {
    pub(super) value: Py<PyAny>,
    pub(super) state: State,
    /// The node's number in the patched record; `None` if the record does not define it.
    pub(super) number: Option<u32>,
    /// The last trial that has found the node fit to be a key; 0 if none has.
    pub(super) key_trial: u32,
    /// Whether any scan has filled `state`.
    pub(super) is_read: bool,
    /// Whether the node is new or has changed since the last save.
    pub(super) is_fresh: bool,
    /// Whether the node's definition in the record depends on the contents of one of its parts. For
    /// example, a pydantic model pickles a copy of the dict with its private attributes.
    pub(super) embeds_parts: bool,
}

/// What a walk needs of a node that it only passes. A list may have a million texts, so these few
/// bytes are apart from the nodes.
#[derive(Clone, Copy, Default)]
struct Visit {
    /// The last walk that has reached the node.
    walk: u32,
    /// A text never changes, and has no parts. So no walk visits its node.
    is_text: bool,
}

pub(super) struct State {
    pub(super) shape: Arc<Shape>,
    /// First the attributes, and then the items. For an opaque value: the nodes in its pickle.
    pub(super) parts: Vec<Part>,
    /// For an opaque value: see [`super::opaque`].
    pub(super) pickle: Option<Py<PyBytes>>,
}

pub(super) struct Part {
    pub(super) value: Py<PyAny>,
    /// The node of the value; `None` for a number or a short text.
    pub(super) link: Option<Place>,
}

impl Visit {
    fn at(visits: &mut [Self], place: Place) -> &mut Self {
        visits.get_mut(place.index()).expect("the place is one of this graph")
    }
}

impl State {
    pub(super) fn links(&self) -> impl Iterator<Item = Place> {
        self.parts.iter().filter_map(|part| part.link)
    }

    /// Returns the nodes that are keys of this dict, or elements of this set.
    pub(super) fn keys(&self) -> impl Iterator<Item = Place> {
        let keys = self.parts.iter().enumerate().filter(|(at, _)| self.shape.has_key_at(*at));
        keys.filter_map(|(_, part)| part.link)
    }
}

impl Part {
    pub(super) fn clone_ref(&self, py: Python<'_>) -> Self {
        Self { value: self.value.clone_ref(py), link: self.link }
    }
}

/// The place of each node, by the address of its value.
pub(super) type Places = HashMap<usize, Place>;

/// A node that the object no longer contains stays until [`Graph::accept`], since an undo may need it.
pub(super) struct Graph {
    nodes: Vec<Option<Node>>,
    visits: Vec<Visit>,
    pub(super) places: Places,
    free: Vec<Place>,
    fresh: Vec<Place>,
    /// The number of the last walk from the root, and how many nodes that walk has reached.
    walk: u32,
    reached: usize,
}

impl Graph {
    pub(super) fn new(tools: Tools<'_, '_>, root: &Any<'_>) -> PyResult<Self> {
        let mut graph = Self {
            nodes: Vec::new(),
            visits: Vec::new(),
            places: Places::default(),
            free: Vec::new(),
            fresh: Vec::new(),
            walk: 0,
            reached: 0,
        };
        graph.add(tools, root)?;
        Ok(graph)
    }

    pub(super) fn place_of(&self, value: &Any<'_>) -> Option<Place> {
        self.places.get(&value.as_ptr().addr()).copied()
    }

    /// Makes a part of a value, and gives the value a node if it needs one.
    pub(super) fn part(&mut self, tools: Tools<'_, '_>, value: Any<'_>) -> PyResult<Part> {
        let link = if is_short(&value)? { None } else { Some(self.add(tools, &value)?) };
        Ok(Part { value: value.unbind(), link })
    }

    /// Returns the node of a value. A new node has no parts until a scan reaches it.
    pub(super) fn add(&mut self, tools: Tools<'_, '_>, value: &Any<'_>) -> PyResult<Place> {
        if let Some(place) = self.place_of(value) {
            return Ok(place);
        }
        let shape = tools.shapes.of(tools.host, value)?;
        let place = self.free_place()?;
        let is_text = shape.writing == Writing::Text;
        *Visit::at(&mut self.visits, place) = Visit { walk: self.walk.wrapping_sub(1), is_text };
        *self.entry(place) = Some(Node {
            value: value.clone().unbind(),
            state: State { shape, parts: Vec::new(), pickle: None },
            number: None,
            key_trial: 0,
            is_read: false,
            is_fresh: false,
            embeds_parts: false,
        });
        self.places.insert(value.as_ptr().addr(), place);
        Ok(place)
    }

    /// Makes a node stand for a copy of its value. Call [`Graph::follow_copies`] afterwards.
    pub(super) fn replace_value(&mut self, place: Place, copy: Any<'_>) {
        let address = copy.as_ptr().addr();
        let old = std::mem::replace(&mut self[place].value, copy.unbind());
        self.places.remove(&old.as_ptr().addr());
        self.places.insert(address, place);
    }

    /// Gives each part the present value of its node.
    pub(super) fn follow_copies(&mut self, py: Python<'_>) {
        for place in self.all() {
            let mut parts = std::mem::take(&mut self[place].state.parts);
            for Part { value, link } in &mut parts {
                if let Some(link) = *link
                    && !self[link].value.is(&*value)
                {
                    *value = self[link].value.clone_ref(py);
                }
            }
            self[place].state.parts = parts;
        }
    }

    pub(super) fn mark_fresh(&mut self, place: Place) {
        if !std::mem::replace(&mut self[place].is_fresh, true) {
            self.fresh.push(place);
        }
    }

    pub(super) fn fresh(&self) -> &[Place] {
        &self.fresh
    }

    /// Begins a walk that has reached only the root.
    pub(super) fn begin_walk(&mut self) {
        self.walk = self.walk.wrapping_add(1);
        self.reached = 1;
        Visit::at(&mut self.visits, ROOT).walk = self.walk;
    }

    /// Marks the parts of a node as reached. Each part that the walk must still visit goes into
    /// `pending`. `on_key` gets each key of a dict and each element of a set, except texts.
    pub(super) fn reach_parts(
        &mut self,
        place: Place,
        pending: &mut Vec<Place>,
        mut on_key: impl FnMut(Place),
    ) {
        let node = self.nodes.get(place.index()).and_then(Option::as_ref);
        let State { shape, parts, .. } = &node.expect("no link leads to a dropped node").state;
        let walk = self.walk;
        let mut reached = 0;
        for (position, part) in parts.iter().enumerate() {
            let Some(link) = part.link else { continue };
            let last = Visit::at(&mut self.visits, link);
            let is_first = std::mem::replace(&mut last.walk, walk) != walk;
            reached += usize::from(is_first);
            if last.is_text {
                continue;
            }
            if is_first {
                pending.push(link);
            }
            if shape.has_key_at(position) {
                on_key(link);
            }
        }
        self.reached += reached;
    }

    pub(super) fn is_reached(&self, place: Place) -> bool {
        self.visits.get(place.index()).is_some_and(|last| last.walk == self.walk)
    }

    /// Returns the nodes that the last walk has not reached.
    pub(super) fn unreached(&self) -> Vec<Place> {
        let old = self.visits.iter().enumerate().filter(|(_, last)| last.walk != self.walk);
        let with_node = old.filter(|(index, _)| matches!(self.nodes.get(*index), Some(Some(_))));
        let places = with_node.filter_map(|(index, _)| Place::at(index));
        places.take(self.places.len() - self.reached).collect()
    }

    /// Returns the places of all nodes, whether the last walk has reached them or not.
    pub(super) fn all(&self) -> Vec<Place> {
        let places = (1..).filter_map(NonZeroU32::new).map(Place);
        places.zip(&self.nodes).filter_map(|(place, node)| node.as_ref().map(|_| place)).collect()
    }

    /// Visits a node and all that it leads to, some perhaps repeatedly. Returns false if it gives up
    /// because the node may be part of a cycle.
    pub(super) fn visit_below(&self, place: Place, mut visit: impl FnMut(&Node)) -> bool {
        let mut pending = Vec::new();
        let mut node = &self[place];
        for _ in 0..BELOW_MAX {
            visit(node);
            pending.extend(node.state.links().take(BELOW_MAX));
            let Some(next) = pending.pop() else { return true };
            node = &self[next];
        }
        false
    }

    /// Whether the pickle of the nodes that the last walk has reached would have more than about
    /// this many bytes.
    pub(super) fn exceeds(&self, py: Python<'_>, bytes_max: usize) -> bool {
        let mut bytes = 0;
        let reached = self.nodes.iter().zip(&self.visits).filter(|(_, it)| it.walk == self.walk);
        let mut reached = reached.filter_map(|(node, _)| node.as_ref());
        reached.any(|Node { value, state, .. }| {
            bytes += PART_BYTES * state.parts.len();
            bytes += state.pickle.as_ref().map_or(0, |pickle| pickle.as_bytes(py).len());
            if state.shape.writing == Writing::Text {
                bytes += value.bind(py).len().unwrap_or(0);
            }
            bytes > bytes_max
        })
    }

    /// Drops the nodes that the last walk has not reached. The others are no longer fresh.
    pub(super) fn accept(&mut self) {
        for place in std::mem::take(&mut self.fresh) {
            self[place].is_fresh = false;
        }
        for place in self.unreached() {
            let node = self.entry(place).take().expect("it was just listed");
            self.places.remove(&node.value.as_ptr().addr());
            self.free.push(place);
        }
    }

    fn free_place(&mut self) -> PyResult<Place> {
        if let Some(place) = self.free.pop() {
            return Ok(place);
        }
        let place = Place::at(self.nodes.len());
        let place = place.ok_or_else(|| PyOverflowError::new_err("it has too many values"))?;
        self.nodes.push(None);
        self.visits.push(Visit::default());
        Ok(place)
    }

    fn entry(&mut self, place: Place) -> &mut Option<Node> {
        self.nodes.get_mut(place.index()).expect("the place is one of this graph")
    }
}

impl Index<Place> for Graph {
    type Output = Node;

    fn index(&self, place: Place) -> &Node {
        let node = self.nodes.get(place.index()).and_then(Option::as_ref);
        node.expect("no link leads to a dropped node")
    }
}

impl IndexMut<Place> for Graph {
    fn index_mut(&mut self, place: Place) -> &mut Node {
        self.entry(place).as_mut().expect("no link leads to a dropped node")
    }
}

/// Whether a value needs no node, because a record simply repeats it wherever it occurs.
pub(super) fn is_short(value: &Any<'_>) -> PyResult<bool> {
    if is_text(value) {
        return Ok(value.len()? <= SHORT_TEXT_MAX);
    }
    Ok(is_scalar(value) || (value.is_exact_instance_of::<PyTuple>() && value.is_empty()?))
}
