//! The changes of the last partial checkpoint.
//!
//! While an object can't be pickled, the store gets no checkpoint, so a new worker repeats ever more
//! steps. Methods that are not deterministic would then replace what the replicas have long compared. So
//! the worker gets these changes in place of its own, as soon as it has repeated the same steps.

use std::sync::Arc;

use concoord_store::NamedChanges;
use serde::{Deserialize, Serialize};

/// The steps between the saved state and a checkpoint. Unlike its number, this is the same after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StepSpan {
    pub(super) first: u64,
    pub(super) last: u64,
    /// How many of their units are skipped.
    pub(super) skips: usize,
}

/// What some steps have changed, with an empty record for each object that can't be pickled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartialChanges {
    span: StepSpan,
    changes: NamedChanges,
}

/// Keeps the [`PartialChanges`] for the next process. The replica works without them, so it returns no error.
pub trait PartialWriter {
    /// Starts to replace the kept changes, or to delete them.
    fn write(&self, changes: Option<Arc<PartialChanges>>);
}

/// The last partial checkpoint of a replica. All its journals share it.
#[derive(Default)]
pub struct LastPartial {
    file: Option<Box<dyn PartialWriter>>,
    kept: Option<Arc<PartialChanges>>,
    /// Whether the file has changes that a complete checkpoint is about to replace.
    is_file_outdated: bool,
}

impl LastPartial {
    /// Continues with what the last process has kept.
    #[must_use]
    pub fn open(file: Box<dyn PartialWriter>, kept: Option<Arc<PartialChanges>>) -> Self {
        Self { file: Some(file), kept, is_file_outdated: false }
    }

    /// Returns the changes of exactly these steps.
    pub(super) fn of(&self, span: StepSpan) -> Option<&NamedChanges> {
        self.kept.as_ref().filter(|kept| kept.span == span).map(|kept| &kept.changes)
    }

    /// Whether no changes are kept.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.kept.is_none()
    }

    /// Whether a worker that has run these steps has yet to get the kept changes.
    pub(super) fn is_ahead_of(&self, span: StepSpan) -> bool {
        self.kept.as_ref().is_some_and(|kept| kept.span == span || kept.span.last > span.last)
    }

    pub(super) fn keep(&mut self, span: StepSpan, changes: NamedChanges) {
        self.kept = Some(Arc::new(PartialChanges { span, changes }));
        self.is_file_outdated = false;
        self.write();
    }

    /// Adds the records that a repair has brought at that checkpoint.
    pub(super) fn patch(&mut self, patch: NamedChanges) {
        let Some(kept) = self.kept.take() else { return };
        let PartialChanges { span, mut changes } = Arc::unwrap_or_clone(kept);
        changes.merge(patch);
        self.keep(span, changes);
    }

    /// Drops the changes. The file stays until the store has a checkpoint in their place.
    pub(super) fn forget(&mut self) {
        self.is_file_outdated |= self.kept.take().is_some();
    }

    /// The store has all complete checkpoints.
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
