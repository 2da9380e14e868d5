//! The objects that methods have asked to remove, but whose removal must wait until their running
//! methods have ended.

use crate::base::classes::Key;
use crate::python::cells::Exclusive;

/// The objects that wait for their removal, in the order in which methods have asked for it.
#[derive(Default)]
pub(crate) struct PendingRemovals(Exclusive<Vec<Key>>);

impl PendingRemovals {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.with(|keys| keys.is_empty())
    }

    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.0.with(|keys| keys.contains(key))
    }

    pub(super) fn add(&self, key: &Key) {
        self.0.with(|keys| keys.push(key.clone()));
    }

    /// Takes an object off this list. Returns whether it was on the list.
    pub(crate) fn take(&self, key: &Key) -> bool {
        self.0.with(|keys| keys.extract_if(.., |each| each == key).count() > 0)
    }

    pub(super) fn take_all(&self) -> Vec<Key> {
        self.0.with(std::mem::take)
    }

    pub(super) fn to_vec(&self) -> Vec<Key> {
        self.0.with(|keys| keys.clone())
    }

    pub(super) fn restore(&self, earlier: &[Key]) {
        self.0.with(|keys| earlier.clone_into(keys));
    }
}
