//! Collects the steps for the worker while no client waits for them.
//!
//! To wake a worker takes more processor time than most calls. A follower without clients only has
//! to keep up, so it passes its steps on in batches, at the latest at the next tick. To the core,
//! the worker just answers later.

use concoord_core::replica::WorkerAction;

use super::Driver;

/// A batch is sent once it has this many steps. Larger ones would save few wake-ups.
const BATCH_STEPS: usize = 64;

/// The requests that the worker has not got yet.
#[derive(Default)]
pub(super) struct WorkerBatch {
    actions: Vec<WorkerAction>,
    steps: usize,
}

impl Driver {
    pub(super) fn add_to_batch(&mut self, action: WorkerAction) {
        let batch = &mut self.worker_batch;
        let may_wait = if let WorkerAction::Apply { calls, .. } = &action {
            batch.steps += calls.len();
            batch.steps < BATCH_STEPS
        } else {
            false
        };
        batch.actions.push(action);
        if !may_wait {
            self.send_batch();
        }
    }

    /// Sends the batch if a client may wait for one of its steps.
    pub(super) fn send_batch_if_awaited(&mut self) {
        if !self.clients.is_empty() || self.replica.borrow().leads() {
            self.send_batch();
        }
    }

    pub(super) fn send_batch(&mut self) {
        if self.worker_batch.actions.is_empty() {
            return;
        }
        self.metrics.record_worker_batch(&self.worker_batch.actions);
        self.worker_batch.steps = 0;
        for action in self.worker_batch.actions.drain(..) {
            let step_of = |number| self.replica.borrow().step_of(number);
            self.crash_record.borrow_mut().examine(&action, step_of);
            self.workers.request(action);
        }
    }
}
