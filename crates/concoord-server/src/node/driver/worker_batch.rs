//! Collects the steps for the worker while no client waits for them.
//!
//! To wake a worker takes more processor time than most calls. A follower without clients only has
//! to keep up, so it passes its steps on in batches, at the latest at the next tick. To the core,
//! the worker just answers later.

use concoord_core::replica::WorkerAction;

/// A batch is sent once it has this many steps. Larger ones would save few wake-ups.
const BATCH_STEPS: usize = 64;

/// The requests that the worker has not got yet.
#[derive(Default)]
pub(super) struct WorkerBatch {
    actions: Vec<WorkerAction>,
    steps: usize,
}

impl WorkerBatch {
    /// Adds a request. Returns whether the batch must be sent now, even if no client waits.
    pub(super) fn add(&mut self, action: WorkerAction) -> bool {
        let is_due = if let WorkerAction::Apply { calls, .. } = &action {
            self.steps += calls.len();
            self.steps >= BATCH_STEPS
        } else {
            true
        };
        self.actions.push(action);
        is_due
    }

    pub(super) fn take(&mut self) -> impl Iterator<Item = WorkerAction> {
        self.steps = 0;
        self.actions.drain(..)
    }
}
