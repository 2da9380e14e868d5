//! The savepoints of a step, which undo an atomic method or a transaction.
//!
//! All objects share one log and one worker, so nothing runs between the calls of a step. Only the
//! undo takes work:
//!
//! 1. A transaction opens a savepoint. So does each atomic method.
//! 2. Before a call may change an object, the innermost savepoint takes its before image.
//! 3. If the method raises, the images are restored, and so are the records of items and indexes. The
//!    objects still count as changed.
//! 4. In any case, the savepoint around it takes over the images that it lacks.
//!
//! A crash needs no undo: the cluster skips the whole unit, and the next worker never runs it.

use foldhash::fast::RandomState;
use indexmap::IndexMap;

use super::before_image::BeforeImage;
use crate::driver::classes::Key;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Owner {
    /// It does not allow its calls to use other objects.
    Transaction,
    Method,
    /// It surrounds a method of an indexed class, and changes nothing of what that may do.
    Indexes,
}

pub(super) struct Savepoint {
    pub(super) owner: Owner,
    pub(super) images: IndexMap<Key, BeforeImage, RandomState>,
    /// How many woken calls, events and notes there were before it.
    pub(super) woken: usize,
    pub(super) events: usize,
    pub(super) notes: usize,
    pub(super) removals: Vec<Key>,
}

#[derive(Default)]
pub(crate) struct Savepoints {
    stack: Vec<Savepoint>,
    /// The new objects that go again if their atomic method fails, each with the number of savepoints
    /// around that method.
    tentative: Vec<(Key, usize)>,
}

impl Savepoints {
    fn owners(&self) -> impl DoubleEndedIterator<Item = Owner> {
        self.stack.iter().map(|savepoint| savepoint.owner).filter(|owner| *owner != Owner::Indexes)
    }

    /// Returns how many transactions and atomic methods are running.
    pub(crate) fn depth(&self) -> usize {
        self.owners().count()
    }

    pub(crate) fn is_in_atomic_method(&self) -> bool {
        self.owners().next_back() == Some(Owner::Method)
    }

    pub(super) fn push(&mut self, savepoint: Savepoint) {
        self.stack.push(savepoint);
    }

    pub(super) fn pop(&mut self) -> Savepoint {
        self.stack.pop().expect("a savepoint is open")
    }

    pub(super) fn needs(&self, key: &Key) -> bool {
        self.stack.last().is_some_and(|savepoint| !savepoint.images.contains_key(key))
    }

    /// Gives the innermost savepoint an image that it needs.
    pub(super) fn add(&mut self, key: Key, image: BeforeImage) {
        self.stack.last_mut().expect("a savepoint is open").images.insert(key, image);
    }

    pub(crate) fn add_tentative(&mut self, key: &Key) {
        self.tentative.push((key.clone(), self.depth()));
    }

    /// Returns whether an object was still tentative.
    pub(crate) fn take_tentative(&mut self, key: &Key) -> bool {
        let depth = self.depth();
        self.tentative.extract_if(.., |it| it.0 == *key && it.1 == depth).count() > 0
    }
}
