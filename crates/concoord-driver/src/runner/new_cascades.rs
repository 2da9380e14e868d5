//! Lists the removed objects for which work remains at the end of the step: their children must be
//! removed, or the replica must learn of their erasure. Savepoints don't undo these lists, so a
//! listed object may exist again.

use crate::base::classes::Key;
use crate::python::cells::Exclusive;

#[derive(Default)]
pub(crate) struct NewCascades(Exclusive<State>);

#[derive(Default)]
struct State {
    /// The removed objects whose children the step has yet to remove.
    parents: Vec<Key>,
    /// The objects that were removed as descendants of an object that is being erased, or as
    /// jobs of an erased object. The replica must erase them too.
    erased: Vec<Key>,
}

impl NewCascades {
    pub(super) fn add_parent(&self, key: &Key) {
        self.0.with(|state| state.parents.push(key.clone()));
    }

    pub(crate) fn take_parents(&self) -> Vec<Key> {
        self.0.with(|state| std::mem::take(&mut state.parents))
    }

    pub(crate) fn add_erased(&self, key: &Key) {
        self.0.with(|state| state.erased.push(key.clone()));
    }

    pub(super) fn take_erased_objects(&self) -> Vec<Key> {
        self.0.with(|state| std::mem::take(&mut state.erased))
    }
}
