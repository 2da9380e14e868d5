//! What the removals of a step leave for its end. No savepoint undoes this, so the objects may exist again.

use crate::base::classes::Key;
use crate::python::cells::Exclusive;

#[derive(Default)]
pub(crate) struct NewCascades(Exclusive<State>);

#[derive(Default)]
struct State {
    /// The objects whose cascades have begun.
    parents: Vec<Key>,
    /// The removed children of objects that are being erased.
    erased: Vec<Key>,
}

impl NewCascades {
    pub(super) fn add_parent(&self, key: &Key) {
        self.0.with(|state| state.parents.push(key.clone()));
    }

    pub(crate) fn take_parents(&self) -> Vec<Key> {
        self.0.with(|state| std::mem::take(&mut state.parents))
    }

    pub(super) fn add_erased(&self, key: &Key) {
        self.0.with(|state| state.erased.push(key.clone()));
    }

    pub(super) fn take_erased(&self) -> Vec<Key> {
        self.0.with(|state| std::mem::take(&mut state.erased))
    }
}
