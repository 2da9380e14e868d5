//! The changes of records that one batch of steps has made.

use std::sync::Arc;

use bytes::Bytes;
use concoord_store::Versioned;

use crate::base::classes::Class;

pub(crate) struct RecordChange {
    pub(super) class: Arc<Class>,
    pub(super) key: Bytes,
    pub(super) write: RecordWrite,
}

pub(super) enum RecordWrite {
    /// The new record; `None` deletes it.
    Set(Option<Versioned>),
    /// The bytes to append to a [patched record](concoord_pickle::patched), and its new version.
    Append(Versioned),
}

/// Collects the changes in their order, while a batch runs.
#[derive(Default)]
pub(super) struct ChangeLog(Option<Vec<Option<RecordChange>>>);

/// Identifies a change for [`ChangeLog::withdraw`].
#[derive(Clone, Copy)]
pub(super) struct Position(usize);

impl ChangeLog {
    pub(super) fn begin(&mut self) {
        self.0 = Some(Vec::new());
    }

    pub(super) fn add(&mut self, change: impl FnOnce() -> RecordChange) -> Option<Position> {
        let changes = self.0.as_mut()?;
        changes.push(Some(change()));
        Some(Position(changes.len() - 1))
    }

    /// Removes a change that a savepoint has undone.
    pub(super) fn withdraw(&mut self, Position(position): Position) {
        let changes = self.0.as_mut().and_then(|changes| changes.get_mut(position));
        *changes.expect("no savepoint outlives its batch") = None;
    }

    pub(super) fn end(&mut self) -> Vec<RecordChange> {
        self.0.take().into_iter().flatten().flatten().collect()
    }
}
