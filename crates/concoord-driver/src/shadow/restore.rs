//! Makes an object equal to its shadow.

use concoord_pickle::patched::{self, Collection, Fragment, Patch};
use foldhash::fast::RandomState;
use foldhash::{HashMap, HashSet};
use indexmap::IndexSet;
use pyo3::exceptions::PyException;
use pyo3::prelude::*;

use super::Tools;
use super::graph::{Graph, Node, Place, ROOT, State};
use super::opaque::{self, InnerValues, Pickled};
use super::reading::Reader;

type PlaceSet = IndexSet<Place, RandomState>;

pub(super) fn run(tools: Tools<'_, '_>, graph: &mut Graph) -> PyResult<()> {
    // The journal may have brought back values that an earlier undo has replaced.
    graph.follow_copies(tools.py);
    let reached = walk(graph);
    // Refill first, because the hooks of opaque values may read the other nodes. That may fail at
    // an opaque key which is still changed.
    let mut refilled = HashSet::default();
    let first_attempt = refill(tools, graph, &reached, &mut refilled);
    let changed = changed_opaque(tools, graph, &reached)?;
    if changed.is_empty() {
        first_attempt?;
    } else {
        let replaced = with_holders(graph, &reached, changed);
        replace_by_copies(tools, graph, &replaced)?;
        refill(tools, graph, &reached, &mut refilled)?;
    }
    rehash(tools, graph, &reached, &refilled)
}

/// A dict or a set remembers the hashes of its keys. If a key has got its earlier contents back, the
/// container must be filled anew, although it has the right items.
fn rehash(
    tools: Tools<'_, '_>,
    graph: &Graph,
    reached: &[Place],
    refilled: &HashSet<usize>,
) -> PyResult<()> {
    let has_changed = |key: Place| {
        let mut is_found = false;
        !graph[key].state.shape.is_hashed_by_identity
            && (!graph
                .visit_below(key, |it| is_found |= refilled.contains(&it.value.as_ptr().addr()))
                || is_found)
    };
    if refilled.is_empty() {
        return Ok(());
    }
    for place in reached {
        let Node { value, state, .. } = &graph[*place];
        if state.shape.is_mutable && state.keys().any(has_changed) {
            let parts = state.parts.iter().map(|it| &it.value).collect();
            tools.host.rehash(tools.py, value.bind(tools.py), &state.shape.cls, parts)?;
        }
    }
    Ok(())
}

/// Returns the nodes that the shadow reaches from its root, except texts.
fn walk(graph: &mut Graph) -> Vec<Place> {
    graph.begin_walk();
    let mut reached = vec![ROOT];
    let mut visited = 0;
    while let Some(&place) = reached.get(visited) {
        visited += 1;
        graph.reach_parts(place, &mut reached, |_| ());
    }
    reached
}

/// Gives each changed container and instance the parts of its node. Unchanged ones are not touched,
/// because a method may be iterating over them. `refilled` gets the addresses of the others.
fn refill(
    tools: Tools<'_, '_>,
    graph: &Graph,
    reached: &[Place],
    refilled: &mut HashSet<usize>,
) -> PyResult<()> {
    let mut reader = Reader::default();
    let mut refill_one = |place: Place| {
        if !reader.differs(tools.py, &graph[place]) {
            return Ok(());
        }
        let value = graph[place].value.bind(tools.py);
        refilled.insert(value.as_ptr().addr());
        let State { shape, parts, .. } = &graph[place].state;
        tools.host.refill(tools.py, value, &shape.cls, parts.iter().map(|it| &it.value).collect())
    };
    // The hash of a key may depend on other nodes, so these come first.
    let (last, first): (Vec<_>, Vec<_>) =
        reached.iter().partition(|place| graph[**place].state.keys().next().is_some());
    first.into_iter().chain(last).try_for_each(&mut refill_one)
}

fn changed_opaque(
    tools: Tools<'_, '_>,
    graph: &mut Graph,
    reached: &[Place],
) -> PyResult<PlaceSet> {
    let mut changed = PlaceSet::default();
    let mut all_inner = InnerValues::default();
    for &place in reached {
        if !graph[place].state.shape.is_opaque() {
            continue;
        }
        match opaque::pickle(tools, graph, place) {
            Ok((pickled, inner)) if pickled.is_in(&graph[place].state) => {
                all_inner.add(place, inner);
            }
            Err(error) if !error.is_instance_of::<PyException>(tools.py) => return Err(error),
            Ok(_) | Err(_) => drop(changed.insert(place)),
        }
    }
    // The last scan has left no shared inner value, so this sharing is a change.
    changed.extend(all_inner.into_shared(tools.py, graph).into_iter().flat_map(|it| it.owners));
    Ok(changed)
}

/// Adds the nodes that contain a replaced one and can't be refilled: tuples and opaque values.
fn with_holders(graph: &Graph, reached: &[Place], mut replaced: PlaceSet) -> PlaceSet {
    let mut holders = HashMap::<_, Vec<_>>::default();
    for &place in reached.iter().filter(|place| !graph[**place].state.shape.is_mutable) {
        graph[place].state.links().for_each(|link| holders.entry(link).or_default().push(place));
    }
    let mut visited = 0;
    while let Some(place) = replaced.get_index(visited) {
        visited += 1;
        replaced.extend(holders.remove(place).unwrap_or_default());
    }
    replaced
}

/// Loads all copies from one pickle, since they may refer to each other. That pickle is made as a
/// patched record, in which each node that stays is a persistent id.
fn replace_by_copies(tools: Tools<'_, '_>, graph: &mut Graph, replaced: &PlaceSet) -> PyResult<()> {
    let py = tools.py;
    // The root has the number 0. Then come the replaced nodes, and last the nodes that stay.
    let mut numbered = replaced.clone();
    let mut number = |place: &Place| numbered.insert_full(*place).0 as u32 + 1;
    let mut record = Patch::first();
    let [mut head, mut items, mut tail] = <[Fragment; 3]>::default();
    head.begin_items();
    replaced.iter().for_each(|place| items.node(number(place)));
    tail.end_items(Collection::Tuple);
    record.build(0, &[head, items, tail]);
    for place in replaced {
        let state = &graph[*place].state;
        let Pickled { pair, links } = match &state.pickle {
            Some(pair) => Pickled { pair: pair.bind(py).clone(), links: state.links().collect() },
            None => opaque::pickle(tools, graph, *place)?.0,
        };
        record.pickle(number(place), links.iter().map(&mut number).collect(), pair.as_bytes());
    }
    let kept = numbered.split_off(replaced.len());
    for id in 0..kept.len() as u32 {
        let mut head = Fragment::default();
        head.persistent(id);
        head.created();
        let number = replaced.len() as u32 + 1 + id;
        record.build(number, &[head, Fragment::default(), Fragment::default()]);
    }

    let record = record.into_bytes();
    let kept = kept.iter().map(|place| &graph[*place].value).collect();
    let copies = tools.host.load_linked(py, &patched::whole(&record)?, kept)?;
    for (place, copy) in replaced.iter().zip(copies) {
        graph.replace_value(*place, copy);
    }
    graph.follow_copies(py);
    Ok(())
}
