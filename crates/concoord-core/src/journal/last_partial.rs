//! Keeps the changes of the last *partial checkpoint*: a checkpoint that could not be stored, because
//! some objects can't be pickled. It contains the changes of all other objects.
//!
//! While an object can't be pickled, the store gets no checkpoint, so a new worker must repeat more and
//! more steps. If methods are not deterministic, repeating them would replace states that the replicas
//! have already compared. So as soon as the new worker has repeated the steps of the partial
//! checkpoint, it gets the kept changes, which replace its own results.

use std::sync::Arc;

use concoord_store::NamedChanges;
use serde::{Deserialize, Serialize};

/// The steps between the saved state and a checkpoint. The span identifies the checkpoint across
/// restarts, which the checkpoint's number does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StepSpan {
    pub(super) first: u64,
    pub(super) last: u64,
    /// How many units of these steps are skipped.
    pub(super) skips: usize,
}

/// The records that a span of steps has changed. An object that can't be pickled has an empty record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartialChanges {
    span: StepSpan,
    changes: NamedChanges,
}

/// Saves the [`PartialChanges`] for the next start of the replica. The replica also works without them,
/// so the writer returns no error.
pub trait PartialWriter {
    /// Starts to replace the saved changes with `changes`. `None` deletes them.
    fn write(&self, changes: Option<Arc<PartialChanges>>);
}

/// The last partial checkpoint of a replica. All journals of the replica share it. A checkpoint is
/// partial if it lacks objects that can't be pickled.
#[derive(Default)]
pub struct LastPartial {
    file: Option<Box<dyn PartialWriter>>,
    kept: Option<Arc<PartialChanges>>,
    /// Whether the file still has changes that were dropped from memory. They are deleted once the
    /// store has a complete checkpoint.
    is_file_outdated: bool,
}

impl LastPartial {
    /// Starts with the changes that the previous process has saved in the file.
    #[must_use]
    pub fn open(file: Box<dyn PartialWriter>, kept: Option<Arc<PartialChanges>>) -> Self {
        Self { file: Some(file), kept, is_file_outdated: false }
    }

    /// Returns the changes of the last partial checkpoint if they belong to exactly the steps of
    /// `span`.
    pub(super) fn of(&self, span: StepSpan) -> Option<&NamedChanges> {
        self.kept.as_ref().filter(|kept| kept.span == span).map(|kept| &kept.changes)
    }

    /// Whether no changes of a partial checkpoint are kept.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.kept.is_none()
    }

    /// Whether the changes of the last partial checkpoint belong to `span` or end at a later step.
    /// A worker that has run only `span` has then not received them yet.
    pub(super) fn is_ahead_of(&self, span: StepSpan) -> bool {
        self.kept.as_ref().is_some_and(|kept| kept.span == span || kept.span.last > span.last)
    }

    pub(super) fn keep(&mut self, span: StepSpan, changes: NamedChanges) {
        self.kept = Some(Arc::new(PartialChanges { span, changes }));
        self.is_file_outdated = false;
        self.write();
    }

    /// Adds the records that a repair has fetched from the leader to the changes of the last
    /// partial checkpoint.
    pub(super) fn patch(&mut self, patch: NamedChanges) {
        let Some(kept) = self.kept.take() else { return };
        let PartialChanges { span, mut changes } = Arc::unwrap_or_clone(kept);
        changes.merge(patch);
        self.keep(span, changes);
    }

    /// Drops the changes from memory. The file keeps them until the store has a checkpoint that
    /// replaces them.
    pub(super) fn forget(&mut self) {
        self.is_file_outdated |= self.kept.take().is_some();
    }

    /// Deletes from the file the changes that were dropped from memory, now that the store has
    /// written all complete checkpoints.
    pub(super) fn handle_stored(&mut self) {
        if std::mem::take(&mut self.is_file_outdated) {
            self.write();
        }
    }

    fn write(&self) {
        if let Some(file) = &self.file {
            file.write(self.kept.clone());
        }
    }
}
