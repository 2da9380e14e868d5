//! A range of keys, and the direction in which it is read.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The keys from `start` on and before `stop`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// The least key.
    pub start: Bytes,
    /// All keys are less.
    pub stop: Bytes,
    /// Whether the greatest key comes first.
    pub is_reverse: bool,
}

impl KeyRange {
    /// Returns the keys with a prefix, from `start` on. It leaves out keys that begin with the byte 255.
    #[must_use]
    pub fn with_prefix(prefix: &[u8], start: &[u8]) -> Self {
        let mut stop = prefix.to_vec();
        while stop.pop_if(|last| *last == u8::MAX).is_some() {}
        let last = stop.pop().map_or(u8::MAX, |last| last + 1);
        stop.push(last);
        Self { start: start.max(prefix).to_vec().into(), stop: stop.into(), is_reverse: false }
    }

    /// Returns the range that has only this key.
    pub(crate) fn of(key: &Bytes) -> Self {
        Self { start: key.clone(), stop: after(key).into(), is_reverse: false }
    }

    /// Leaves out a key, and all that are read before it.
    pub fn continue_after(&mut self, key: &[u8]) {
        if self.is_reverse {
            self.stop = Bytes::copy_from_slice(key.min(&self.stop));
        } else if *key >= *self.start {
            self.start = after(key).into();
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.start >= self.stop
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        (&*self.start..&*self.stop).contains(&key)
    }

    /// Returns the part that is read up to one of its keys, and the rest.
    pub(crate) fn split_after(&self, key: &Bytes) -> (Self, Self) {
        let middle = if self.is_reverse { key.clone() } else { after(key).into() };
        let low = Self { stop: middle.clone(), ..self.clone() };
        let high = Self { start: middle, ..self.clone() };
        if self.is_reverse { (high, low) } else { (low, high) }
    }

    /// Puts ascending items into its direction.
    pub(crate) fn order<I: DoubleEndedIterator>(
        &self,
        mut items: I,
    ) -> impl Iterator<Item = I::Item> {
        std::iter::from_fn(move || if self.is_reverse { items.next_back() } else { items.next() })
    }
}

/// Returns the first possible key after this one.
pub(crate) fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}
