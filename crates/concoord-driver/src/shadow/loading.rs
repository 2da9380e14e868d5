//! Makes sure that a record can be loaded, before it becomes the only copy of its object.
//!
//! Most values load without code of a user, and need no test. Any other value is pickled and loaded
//! again whenever it or one of its parts has changed. If the value is part of a cycle, its hooks
//! see values that are only half loaded, and which ones depends on the whole object. Then the whole
//! object is tested.

use pyo3::prelude::*;

use super::Tools;
use super::graph::{Graph, Place, ROOT};
use super::scan::Found;

pub(super) fn check(tools: Tools<'_, '_>, graph: &Graph, found: &Found) -> PyResult<()> {
    let Tools { py, host, .. } = tools;
    let value = |place: Place| &graph[place].value;
    let shape = |place: Place| &graph[place].state.shape;
    let opaque = found.with_hooks.iter().copied().filter(|place| shape(*place).is_opaque());
    if opaque.clone().any(|place| graph[place].is_fresh) {
        host.refuse_views(py, opaque.map(value).collect())?;
    }
    let keys = found.keys.iter().copied().filter(|key| !shape(*key).is_hashed_by_identity);
    let values = to_test(graph, found.with_hooks.iter().copied());
    let Some((values, keys)) = values.zip(to_test(graph, keys)) else {
        return host.try_loading(py, vec![value(ROOT)], Vec::new());
    };
    if values.is_empty() && keys.is_empty() {
        return Ok(());
    }
    host.try_loading(
        py,
        values.into_iter().map(value).collect(),
        keys.into_iter().map(value).collect(),
    )
}

/// Returns those of the nodes that need a test; `None` if one may be part of a cycle.
fn to_test(graph: &Graph, places: impl Iterator<Item = Place>) -> Option<Vec<Place>> {
    let mut tested = Vec::new();
    for place in places {
        let (mut is_fresh, mut may_fail) = (false, false);
        let is_whole = graph.visit_below(place, |node| {
            is_fresh |= node.is_fresh;
            // A mutable key has its own `__hash__`.
            may_fail |= node.state.shape.is_mutable || !node.state.shape.is_data_only;
        });
        if !is_whole {
            return None;
        }
        tested.extend(Some(place).filter(|_| is_fresh && may_fail));
    }
    Some(tested)
}
