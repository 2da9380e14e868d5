//! What the scans have replaced in a shadow since its last save.

use pyo3::prelude::*;

use super::graph::{Graph, Part, Place, State};

/// With more splices than this that move later items, it is quicker to copy all items once.
const MOVES_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Journal(Vec<(Place, Change)>);

pub(super) enum Change {
    /// Some items of a container have changed. The splices are in the order of their positions.
    Items(Vec<ItemSplice>),
    /// Anything else has changed. This is the state from before.
    Whole(State),
}

pub(super) struct ItemSplice {
    /// The position among the node's parts, once the earlier splices are applied.
    pub(super) at: usize,
    pub(super) removed: Vec<Part>,
    pub(super) inserted: Vec<Part>,
}

impl Journal {
    pub(super) const fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn changes(&self) -> &[(Place, Change)] {
        &self.0
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Gives a node a new state.
    pub(super) fn replace(&mut self, graph: &mut Graph, place: Place, state: State) {
        graph.mark_fresh(place);
        let node = &mut graph[place];
        let old = std::mem::replace(&mut node.state, state);
        // A new node needs no entry: an undo makes it unreachable, and a save defines it.
        if std::mem::replace(&mut node.is_read, true) {
            self.0.push((place, Change::Whole(old)));
        }
    }

    /// Replaces some items of a node.
    pub(super) fn splice(
        &mut self,
        py: Python<'_>,
        graph: &mut Graph,
        place: Place,
        splices: Vec<ItemSplice>,
    ) {
        graph.mark_fresh(place);
        apply(py, &mut graph[place].state.parts, &splices);
        self.0.push((place, Change::Items(splices)));
    }

    /// Gives the nodes the states that they had when the journal had this length.
    pub(super) fn take_back(&mut self, py: Python<'_>, graph: &mut Graph, length: usize) {
        for (place, change) in self.0.drain(length..).rev() {
            let state = &mut graph[place].state;
            match change {
                Change::Items(splices) => apply(py, &mut state.parts, &inverse(splices)),
                Change::Whole(old) => *state = old,
            }
        }
    }
}

fn apply(py: Python<'_>, parts: &mut Vec<Part>, splices: &[ItemSplice]) {
    let copy = |part: &Part| part.clone_ref(py);
    if splices.iter().filter(|it| it.removed.len() != it.inserted.len()).count() <= MOVES_MAX {
        for ItemSplice { at, removed, inserted } in splices {
            parts.splice(*at..at + removed.len(), inserted.iter().map(copy));
        }
        return;
    }
    let mut old = std::mem::replace(parts, Vec::with_capacity(parts.len())).into_iter();
    for ItemSplice { at, removed, inserted } in splices {
        parts.extend(old.by_ref().take(at - parts.len()));
        old.by_ref().take(removed.len()).for_each(drop);
        parts.extend(inserted.iter().map(copy));
    }
    parts.extend(old);
}

fn inverse(splices: Vec<ItemSplice>) -> Vec<ItemSplice> {
    let mut all_removed = 0;
    let mut all_inserted = 0;
    let invert = |ItemSplice { at, removed, inserted }| {
        let at = at + all_removed - all_inserted;
        all_removed += removed.len();
        all_inserted += inserted.len();
        ItemSplice { at, removed: inserted, inserted: removed }
    };
    splices.into_iter().map(invert).collect()
}
