//! Follows the references that indexes declare between objects. The object that holds a reference
//! is the *child*, and the object that it names is the *parent*.
//!
//! The key of a child's index entry begins with the name of its parent. So the children of a parent
//! can be found without loading any object.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use concoord_store::KeyRange;
use indexmap::IndexSet;
use pyo3::prelude::*;

use super::table::Objects;
use super::{keys, pairs};
use crate::base::classes::{Class, Index, Key, Reference};
use crate::base::object::Object;
use crate::formats::sort_key;
use crate::python::errors::{BrokenReferenceError, quoted};
use crate::python::host::Any;

/// The search for references to missing parents reads this many index entries at a time.
const PAGE_KEYS: usize = 1024;

/// To find out whether an ancestor of an object is being erased, a worker before cluster version 6
/// loads at most this many ancestors. The ancestors are the parent to which the object refers
/// through an index, the parent of that parent, and so on.
const ANCESTORS_MAX: usize = 100;

/// The ready-made class of jobs, and its index of the objects that have started them.
const JOB_CLASS: &str = "concoord.object.storedjob.StoredJob";
const JOBS_BY_STARTER: &str = "by_starter";

/// An object that refers to a parent, with the index entry that holds this reference.
pub(crate) struct Child<'a> {
    pub(crate) key: Key,
    index: &'a Index,
    entry: Bytes,
}

impl Child<'_> {
    /// Whether the child's index entry still exists. If not, the child was removed, or has changed
    /// its key.
    pub(crate) fn is_listed(&self, objects: &Objects) -> bool {
        objects.records().has(&self.key.class, &self.entry)
    }
}

/// What happens when an object with children is removed: the removal is refused, or the children
/// are removed too.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnRemove {
    Refuse,
    Cascade,
}

/// Returns the parent to which an index entry with these `values` refers; `None` if it refers to
/// none.
pub(super) fn parent(objects: &Objects, index: &Index, values: &Any<'_>) -> PyResult<Option<Key>> {
    let Some(reference) = &index.reference else { return Ok(None) };
    let class = objects.classes().named(&reference.parent_class)?;
    Ok(index.python.parent_name(values.py(), values)?.map(|name| Key::new(class, &name)))
}

/// Whether an object refers, directly or through further parents, to an object that is being
/// erased, so that the erasure would reach it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ancestry {
    Erased,
    NotErased,
    /// Some object is being erased, but this object has too many ancestors to check whether that is
    /// one of them.
    Unknown,
}

pub(crate) fn ancestry(py: Python<'_>, objects: &Objects, object: &Object) -> PyResult<Ancestry> {
    let headers = objects.headers();
    if headers.find_cascade(objects.classes(), |it| it.is_erasure).is_none() {
        return Ok(Ancestry::NotErased);
    }
    let mut ancestors = IndexSet::<Key>::from_iter(cascading_parents(py, objects, object)?);
    let mut loaded = 0;
    while !ancestors.iter().any(|key| is_being_erased(objects, key)) {
        let Some(nearest) = ancestors.get_index(loaded) else { return Ok(Ancestry::NotErased) };
        if loaded == ANCESTORS_MAX && !objects.rules().erases_at_any_depth {
            return Ok(Ancestry::Unknown);
        }
        let further = cascading_parents(py, objects, &objects.find(py, nearest))?;
        ancestors.extend(further);
        loaded += 1;
    }
    Ok(Ancestry::Erased)
}

/// Call this when an object is removed without being erased. If its class has an index with
/// `on_remove="cascade"`, the class's header records that. A later erasure of a former parent can't
/// find the removed object, and must warn of that.
pub(crate) fn note_removal(objects: &Objects, key: &Key) {
    let mut references = key.class.indexes.iter().filter_map(|index| index.reference.as_ref());
    if references.any(|it| it.cascades) && !is_being_erased(objects, key) {
        objects.headers().note_unerased_removal(&key.class);
    }
}

/// Returns the classes whose objects a removal of an `erased` object reaches through indexes with
/// `on_remove="cascade"`, directly or through further classes. A class is listed only if one of its
/// objects was ever removed without being erased. The history may still have data of that object.
/// Erasing the object's former parent would miss that data, because no index links the two any
/// more.
pub(crate) fn with_unerased_removals<'a>(objects: &'a Objects, erased: &Class) -> Vec<&'a str> {
    let children_of = |parent: &Class| {
        let is_child = |class: &&Arc<Class>| {
            class.indexes.iter().any(|index| refers_to(index, parent, OnRemove::Cascade))
        };
        Vec::from_iter(objects.classes().by_name.iter().filter(is_child))
    };
    let mut unvisited = children_of(erased);
    let mut visited = BTreeSet::new();
    let mut found = Vec::new();
    while let Some(class) = unvisited.pop() {
        if visited.insert(class.number) {
            unvisited.extend(children_of(class));
            if objects.headers().has_unerased_removals(class) {
                found.push(class.name.as_str());
            }
        }
    }
    found
}

/// Whether an object was removed, and some of its descendants are still being removed.
pub(crate) fn has_cascade(objects: &Objects, key: &Key) -> bool {
    objects.headers().cascade(key).is_some() && !objects.exists(key)
}

fn is_being_erased(objects: &Objects, key: &Key) -> bool {
    objects.headers().cascade(key).is_some_and(|cascade| cascade.is_erasure)
}

fn cascading_parents(py: Python<'_>, objects: &Objects, object: &Object) -> PyResult<Vec<Key>> {
    let child = &object.key;
    let mut parents = Vec::new();
    for index in &child.class.indexes {
        let Some(Reference { cascades: true, .. }) = &index.reference else { continue };
        let listed = object.with_extra_records(|extra| extra.index_keys(&index.name).to_vec());
        for sort_key in sort_key::chunks(&listed, index.attribute_count) {
            let entry = keys::index_entry(&index.name, sort_key, &child.name);
            parents.extend(stored_parent(py, objects, child, index, entry)?);
        }
    }
    Ok(parents)
}

fn stored_parent(
    py: Python<'_>,
    objects: &Objects,
    child: &Key,
    index: &Index,
    entry: Bytes,
) -> PyResult<Option<Key>> {
    let record = objects.records().get(&child.class, entry).expect("the entry is listed");
    parent(objects, index, &pairs::load(py, objects, child, &record.value)?.get_item(1)?)
}

/// Returns the first `count` objects that refer to `parent` through an index (its children), and
/// whose references have this `rule`. A child appears several times if it has several such
/// references.
pub(crate) fn children<'a>(
    py: Python<'_>,
    objects: &'a Objects,
    parent: &Key,
    rule: OnRemove,
    count: usize,
) -> PyResult<Vec<Child<'a>>> {
    let mut found = Vec::new();
    for class in &objects.classes().by_name {
        for index in class.indexes.iter().filter(|it| refers_to(it, &parent.class, rule)) {
            found.extend(listed_under(
                py,
                objects,
                class,
                index,
                &parent.name,
                count - found.len(),
            )?);
        }
    }
    Ok(found)
}

/// Returns the first `count` jobs that methods of `starter` have started, and that no erasure has
/// reached. Unlike children, these jobs neither need their starter nor go with its plain removal.
pub(crate) fn started_jobs<'a>(
    py: Python<'_>,
    objects: &'a Objects,
    starter: &Key,
    count: usize,
) -> PyResult<Vec<Child<'a>>> {
    let mut found = Vec::new();
    for class in objects.classes().by_name.iter().filter(|it| it.name == JOB_CLASS) {
        for index in class.indexes.iter().filter(|it| it.name == JOBS_BY_STARTER) {
            for value in objects.host().starter_keys(py, &starter.class.name, &starter.name)? {
                found.extend(listed_under(py, objects, class, index, &value, count - found.len())?);
            }
        }
    }
    Ok(found)
}

/// Returns the first `count` objects whose first value in an index stands for `name`.
fn listed_under<'a>(
    py: Python<'_>,
    objects: &Objects,
    class: &Arc<Class>,
    index: &'a Index,
    name: &str,
    count: usize,
) -> PyResult<Vec<Child<'a>>> {
    let mut found = Vec::new();
    for first in index.python.keys_for_name(py, name)? {
        let prefix = keys::index_entry(&index.name, &first, "");
        for entry in objects.records().keys(&class.name, &prefix, b"", count - found.len()) {
            let key = Key::new(class, keys::split_entry(index, &entry).name);
            found.push(Child { key, index, entry });
        }
    }
    Ok(found)
}

fn refers_to(index: &Index, parent: &Class, rule: OnRemove) -> bool {
    index.reference.as_ref().is_some_and(|reference| {
        reference.parent_class == parent.name && reference.cascades == (rule == OnRemove::Cascade)
    })
}

/// Fails if the object can't be removed, because another object has a reference to it that lacks
/// `on_remove="cascade"`.
pub(crate) fn check_removal(py: Python<'_>, objects: &Objects, key: &Key) -> PyResult<()> {
    let mut count = 2;
    loop {
        let found = children(py, objects, key, OnRemove::Refuse, count)?;
        if let Some(Child { index, .. }) = found.iter().find(|child| child.key != *key) {
            let is_left_out = index.name.ends_with('?');
            let place = if is_left_out { ", in objects that this index leaves out" } else { "" };
            let text = format!(
                "{} can't be removed while {} refers to it{place}: change or remove those objects first",
                key.described(py),
                index.python.0
            );
            return Err(broken(py, index, text));
        }
        if found.len() < count {
            return Ok(());
        }
        // All references found so far are from the object to itself, and don't prevent its removal.
        // Read more of them.
        count *= 8;
    }
}

/// Fails if a removed object of the same name still has children that are being removed. A new
/// object would otherwise become their parent.
pub(crate) fn check_creation(py: Python<'_>, objects: &Objects, key: &Key) -> PyResult<()> {
    let Some(cascade) = objects.headers().cascade(key) else { return Ok(()) };
    if objects.exists(key) {
        return Ok(());
    }
    // If the removal of the children has not begun and no child exists, an undo has reverted the
    // creation of the object and its children, and its removal. The name is free then.
    if cascade.has_begun || !children(py, objects, key, OnRemove::Cascade, 1)?.is_empty() {
        return Err(BrokenReferenceError::new_err(format!(
            "{} was removed, and its children are still being removed: create it in a later call",
            key.described(py)
        )));
    }
    Ok(())
}

/// Returns the `BrokenReferenceError` for an object that refers to a `parent` that does not exist.
pub(crate) fn missing(py: Python<'_>, index: &Index, parent: &Key) -> PyErr {
    let text =
        format!("{} refers to {}, which does not exist", index.python.0, parent.described(py));
    broken(py, index, text)
}

fn broken(py: Python<'_>, index: &Index, text: String) -> PyErr {
    let error = BrokenReferenceError::new_err(text);
    let declared_name = index.python.0.getattr(py, "declared_name");
    match declared_name.and_then(|name| error.value(py).setattr("index", name)) {
        Ok(()) => error,
        Err(failure) => failure,
    }
}

/// Finds references in `index` to parents that don't exist. Returns at most `count` lines for an
/// error message. Each line names a missing parent and one of its children.
pub(crate) fn dangling(
    py: Python<'_>,
    objects: &Objects,
    class: &Arc<Class>,
    index: &Index,
    count: usize,
) -> PyResult<Vec<String>> {
    let mut lines = Vec::new();
    let Some(reference) = &index.reference else { return Ok(lines) };
    let mut range = KeyRange::with_prefix(&keys::index_entry(&index.name, b"", ""), b"");
    while lines.len() < count {
        let mut page = objects.records().keys_in(&class.name, &range, PAGE_KEYS);
        page.dedup_by(|one, other| first_value(index, one) == first_value(index, other));
        let Some(last) = page.last() else { break };
        let past_last = [first_value(index, last), &[u8::MAX]].concat();
        range.start = keys::index_entry(&index.name, &past_last, "");
        objects.records().fill_cache(class, page.clone());
        for entry in page {
            let child = Key::new(class, keys::split_entry(index, &entry).name);
            let Some(parent) = stored_parent(py, objects, &child, index, entry)? else { continue };
            let is_leaving = reference.cascades && objects.headers().cascade(&parent).is_some();
            if !is_leaving && !objects.exists(&parent) {
                let [parent, child] = [parent, child].map(|key| quoted(py, &key.name));
                lines.push(format!("{}: {parent:.80}, for example in {child:.80}", index.python.0));
            }
        }
    }
    lines.truncate(count);
    Ok(lines)
}

fn first_value<'a>(index: &Index, entry: &'a [u8]) -> &'a [u8] {
    sort_key::chunks(keys::split_entry(index, entry).sort_key, 1).next().unwrap_or_default()
}
