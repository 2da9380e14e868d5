//! The objects that are removed once their methods have ended.

use crate::base::classes::Key;
use crate::python::cells::Exclusive;

/// In the order in which methods have asked for that.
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

    /// Returns whether an object was to be removed.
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
