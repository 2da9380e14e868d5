//! Makes sure that a record can be loaded, before it becomes the only copy of its object.
//!
//! Most values load without code of a user, and need no trial. Any other value is pickled and
//! loaded again whenever it or one of its parts has changed. If the value is part of a cycle, its
//! hooks see values that are only half loaded, and which ones depends on the whole record. Then the
//! whole record is loaded.

use std::num::Wrapping;

use pyo3::prelude::*;

use super::Tools;
use super::graph::{Graph, Place};
use super::scan::Found;

/// Counts the trials of a shadow, so that a node can tell whether it was a key in the last one.
pub(super) struct Trials(Wrapping<u32>);

#[derive(PartialEq, Eq)]
pub(super) enum Proof {
    Complete,
    NeedsWholeRecord,
}

impl Trials {
    pub(super) const fn new() -> Self {
        Self(Wrapping(1))
    }

    /// Makes all keys need a new trial.
    pub(super) fn forget(&mut self) {
        self.0 += 1;
    }

    /// Loads the values that need it, each without the rest of the object.
    pub(super) fn run(
        &mut self,
        tools: Tools<'_, '_>,
        graph: &mut Graph,
        found: &Found,
    ) -> PyResult<Proof> {
        let Tools { py, host, .. } = tools;
        let value = |place: Place| &graph[place].value;
        let shape = |place: Place| &graph[place].state.shape;
        let opaque = found.with_hooks.iter().copied().filter(|place| shape(*place).is_opaque());
        if opaque.clone().any(|place| graph[place].is_fresh) {
            host.refuse_views(py, opaque.map(value).collect())?;
        }
        let keys = found.keys.iter().copied().filter(|key| !shape(*key).is_hashed_by_identity);
        let keys = to_try(graph, keys, |key| graph[key].key_trial != self.0.0);
        let values = to_try(graph, found.with_hooks.iter().copied(), |_| false);
        let Some((values, keys)) = values.zip(keys) else {
            self.forget();
            return Ok(Proof::NeedsWholeRecord);
        };
        if !values.is_empty() || !keys.is_empty() {
            let [values, keys] = [values, keys].map(|it| it.into_iter().map(value).collect());
            host.try_loading(py, values, keys)?;
        }
        self.forget();
        found.keys.iter().for_each(|key| graph[*key].key_trial = self.0.0);
        Ok(Proof::Complete)
    }
}

/// Returns the nodes that need a trial; `None` if any node may be part of a cycle.
fn to_try(
    graph: &Graph,
    places: impl Iterator<Item = Place>,
    is_untried: impl Fn(Place) -> bool,
) -> Option<Vec<Place>> {
    let mut tried = Vec::new();
    for place in places {
        let mut is_due = is_untried(place);
        let mut may_fail = false;
        let is_whole = graph.visit_below(place, |node| {
            is_due |= node.is_fresh;
            // A mutable key has its own `__hash__`.
            may_fail |= node.state.shape.is_mutable || !node.state.shape.is_data_only;
        });
        if !is_whole {
            return None;
        }
        if is_due && may_fail {
            tried.push(place);
        }
    }
    Some(tried)
}
