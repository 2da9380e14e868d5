//! The stack of open savepoints. Each savepoint holds *before images*: the states of objects from
//! before their first change inside of it. `undo` explains how they are used.

use std::sync::Arc;

use foldhash::fast::RandomState;
use indexmap::IndexMap;
use pyo3::prelude::*;

use super::before_image::{BeforeImage, ItemImage};
use super::edit_image::EditImage;
use crate::base::classes::Key;
use crate::base::object::Object;
use crate::python::cells::Exclusive;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Owner {
    /// The savepoint of a transaction. Unlike the savepoint of an atomic method, it does not allow
    /// methods to use other objects.
    Transaction,
    Method,
    /// The savepoint around a method of a class with indexes, which undoes the method if an index
    /// refuses a key. It has no influence on what the method may do.
    Indexes,
    /// The savepoint of [`all_or_nothing`](super::all_or_nothing). It allows methods to use other
    /// objects, but does not count as an atomic method of its own.
    Call,
    /// As `Call`, but around several calls of clients, which then need no savepoints of their own.
    Group,
}

pub(super) type Images = IndexMap<Key, BeforeImage, RandomState>;

#[derive(Default)]
pub(crate) struct Savepoints(Exclusive<State>);

#[derive(Default)]
struct State {
    stack: Vec<Savepoint>,
    tentative: Vec<Tentative>,
    /// The exception with which the method of the running unit has ended, if it keeps its changes.
    kept: Option<Py<PyAny>>,
}

struct Savepoint {
    owner: Owner,
    saved: Saved,
}

/// What a savepoint needs to undo the changes of objects.
#[derive(Default)]
pub(super) struct Saved {
    pub(super) images: Images,
    /// The edits, the oldest first. An edit is listed only if `images` did not have its object yet.
    pub(super) edits: Vec<EditImage>,
}

/// An object that was created implicitly for the call of an atomic method. If that method fails,
/// the object is removed again.
struct Tentative {
    key: Key,
    /// The number of transactions and atomic methods that were running when the object was created.
    depth: usize,
}

impl Savepoints {
    /// Returns how many transactions and atomic methods are running inside of each other.
    pub(crate) fn depth(&self) -> usize {
        self.0.with(|state| state.depth())
    }

    pub(crate) fn is_in_atomic_method(&self) -> bool {
        let is_in_call = |state: &State| {
            state.stack.iter().any(|it| matches!(it.owner, Owner::Call | Owner::Group))
        };
        self.0.with(|state| is_in_call(state) || state.owners().next_back() == Some(Owner::Method))
    }

    /// Returns the number of open savepoints. Unlike [`Savepoints::depth`], this includes the
    /// savepoints for indexes.
    pub(super) fn count(&self) -> usize {
        self.0.with(|state| state.stack.len())
    }

    /// Whether a [group's savepoint](Owner::Group) is the only open savepoint.
    pub(crate) fn is_in_group(&self) -> bool {
        self.0.with(|state| matches!(&*state.stack, [Savepoint { owner: Owner::Group, .. }]))
    }

    pub(super) fn push(&self, owner: Owner) {
        self.0.with(|state| state.stack.push(Savepoint { owner, saved: Saved::default() }));
    }

    pub(super) fn pop(&self) -> Saved {
        self.0.with(|state| state.stack.pop().expect("a savepoint is open").saved)
    }

    /// Whether the innermost savepoint still needs a before image of this object: a copy of its
    /// state for an undo. False if no savepoint is open.
    pub(super) fn needs(&self, key: &Key) -> bool {
        self.0.with(|state| state.stack.last().is_some_and(|it| !it.saved.images.contains_key(key)))
    }

    /// Adds the before image of an object (its copy for an undo) to the innermost savepoint, which
    /// must not have one yet.
    pub(super) fn add(&self, key: Key, image: BeforeImage) {
        self.0.with(|state| {
            state.stack.last_mut().expect("a savepoint is open").saved.images.insert(key, image)
        });
    }

    /// Adds an edit to the innermost savepoint, which must have no before image of the object yet.
    pub(super) fn add_edit(&self, edit: EditImage) {
        self.0.with(|state| {
            state.stack.last_mut().expect("a savepoint is open").saved.edits.push(edit);
        });
    }

    /// Whether any before image (copy for an undo) of the object leaves out the item with this
    /// number, because the item was on the shelf of unused items.
    pub(super) fn lack_item(&self, key: &Key, number: usize) -> bool {
        self.0.with(|state| state.images_of(key).any(|image| image.lacks_item(number)))
    }

    /// Adds the copy of an item to each before image (copy for an undo) of the object that has left
    /// out the item with this number.
    pub(super) fn add_item(&self, key: &Key, number: usize, item: &Arc<ItemImage>) {
        self.0.with(|state| {
            for image in state.images_of(key).filter(|image| image.lacks_item(number)) {
                image.add_item(Arc::clone(item));
            }
        });
    }

    /// Returns the objects of which the innermost savepoint has a before image.
    pub(super) fn objects(&self) -> Vec<Arc<Object>> {
        self.0.with(|state| {
            let images = state.stack.last().into_iter().flat_map(|it| it.saved.images.values());
            images.map(|image| Arc::clone(image.object())).collect()
        })
    }

    /// Notes that the method of the running unit has raised an exception from its `keep_on`.
    pub(crate) fn keep(&self, exception: Py<PyAny>) {
        self.0.with(|state| state.kept.replace(exception));
    }

    pub(crate) fn has_kept(&self) -> bool {
        self.0.with(|state| state.kept.is_some())
    }

    pub(crate) fn take_kept(&self) -> Option<Py<PyAny>> {
        self.0.with(|state| state.kept.take())
    }

    pub(crate) fn add_tentative(&self, key: &Key) {
        self.0.with(|state| {
            let depth = state.depth();
            state.tentative.push(Tentative { key: key.clone(), depth });
        });
    }

    /// Makes a new object permanent, so that a failure of its atomic method no longer removes it.
    /// Returns whether the object was still [`Tentative`].
    pub(crate) fn take_tentative(&self, key: &Key) -> bool {
        self.0.with(|state| {
            let depth = state.depth();
            state.tentative.extract_if(.., |it| it.key == *key && it.depth == depth).count() > 0
        })
    }
}

impl State {
    fn images_of(&mut self, key: &Key) -> impl Iterator<Item = &mut BeforeImage> {
        self.stack.iter_mut().filter_map(move |savepoint| savepoint.saved.images.get_mut(key))
    }

    fn owners(&self) -> impl DoubleEndedIterator<Item = Owner> {
        self.stack
            .iter()
            .map(|savepoint| savepoint.owner)
            .filter(|owner| matches!(owner, Owner::Transaction | Owner::Method))
    }

    fn depth(&self) -> usize {
        self.owners().count()
    }
}
