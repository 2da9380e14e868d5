//! The stack of savepoints, with their before images. `undo` explains how they are used.

use std::sync::Arc;

use foldhash::fast::RandomState;
use indexmap::IndexMap;

use super::before_image::{BeforeImage, ItemImage};
use crate::base::classes::Key;
use crate::python::cells::Exclusive;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Owner {
    /// It does not allow its calls to use other objects.
    Transaction,
    Method,
    /// It surrounds a method of an indexed class, and changes nothing of what that may do.
    Indexes,
}

pub(super) type Images = IndexMap<Key, BeforeImage, RandomState>;

#[derive(Default)]
pub(crate) struct Savepoints(Exclusive<State>);

#[derive(Default)]
struct State {
    stack: Vec<Savepoint>,
    tentative: Vec<Tentative>,
}

struct Savepoint {
    owner: Owner,
    images: Images,
}

/// A new object that goes again if its atomic method fails.
struct Tentative {
    key: Key,
    /// The number of transactions and atomic methods around that method.
    depth: usize,
}

impl Savepoints {
    /// Returns how many transactions and atomic methods are running.
    pub(crate) fn depth(&self) -> usize {
        self.0.with(|state| state.depth())
    }

    pub(crate) fn is_in_atomic_method(&self) -> bool {
        self.0.with(|state| state.owners().next_back() == Some(Owner::Method))
    }

    /// Returns the number of all savepoints, also those for indexes.
    pub(super) fn count(&self) -> usize {
        self.0.with(|state| state.stack.len())
    }

    pub(super) fn push(&self, owner: Owner) {
        self.0.with(|state| state.stack.push(Savepoint { owner, images: Images::default() }));
    }

    pub(super) fn pop(&self) -> Images {
        self.0.with(|state| state.stack.pop().expect("a savepoint is open").images)
    }

    /// Whether there is an innermost savepoint, and that lacks the image of this object.
    pub(super) fn needs(&self, key: &Key) -> bool {
        self.0.with(|state| state.stack.last().is_some_and(|it| !it.images.contains_key(key)))
    }

    /// Gives the innermost savepoint an image that it needs.
    pub(super) fn add(&self, key: Key, image: BeforeImage) {
        self.0.with(|state| {
            state.stack.last_mut().expect("a savepoint is open").images.insert(key, image)
        });
    }

    /// Whether any image of an object lacks the item that was put away with this number.
    pub(super) fn lack_item(&self, key: &Key, number: usize) -> bool {
        self.0.with(|state| state.images_of(key).any(|image| image.lacks_item(number)))
    }

    /// Gives it to those images.
    pub(super) fn add_item(&self, key: &Key, number: usize, item: &Arc<ItemImage>) {
        self.0.with(|state| {
            for image in state.images_of(key).filter(|image| image.lacks_item(number)) {
                image.add_item(Arc::clone(item));
            }
        });
    }

    pub(crate) fn add_tentative(&self, key: &Key) {
        self.0.with(|state| {
            let depth = state.depth();
            state.tentative.push(Tentative { key: key.clone(), depth });
        });
    }

    /// Returns whether an object was still tentative.
    pub(crate) fn take_tentative(&self, key: &Key) -> bool {
        self.0.with(|state| {
            let depth = state.depth();
            state.tentative.extract_if(.., |it| it.key == *key && it.depth == depth).count() > 0
        })
    }
}

impl State {
    fn images_of(&mut self, key: &Key) -> impl Iterator<Item = &mut BeforeImage> {
        self.stack.iter_mut().filter_map(move |savepoint| savepoint.images.get_mut(key))
    }

    fn owners(&self) -> impl DoubleEndedIterator<Item = Owner> {
        self.stack.iter().map(|savepoint| savepoint.owner).filter(|owner| *owner != Owner::Indexes)
    }

    fn depth(&self) -> usize {
        self.owners().count()
    }
}
