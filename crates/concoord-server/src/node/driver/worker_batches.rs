//! Collects the steps for the worker while no client waits for them.
//!
//! To wake a worker takes more processor time than most calls. A follower without clients only has
//! to keep up, so it passes its steps on once per tick. The core only sees later answers.

use concoord_core::replica::WorkerAction;

use super::Driver;

/// Maximum number of entries whose steps wait. So a worker that catches up always has work.
const BATCH_ENTRIES_MAX: usize = 64;

impl Driver {
    pub(super) fn add_to_batch(&mut self, action: WorkerAction) {
        let may_wait = matches!(action, WorkerAction::Apply { .. });
        self.worker_batch.push(action);
        if !may_wait || self.worker_batch.len() >= BATCH_ENTRIES_MAX || self.may_have_callers() {
            self.send_batch();
        }
    }

    fn may_have_callers(&self) -> bool {
        !self.clients.is_empty() || self.replica.borrow().leads()
    }

    pub(super) fn send_batch(&mut self) {
        for action in self.worker_batch.drain(..) {
            let step_of = |number| self.replica.borrow().step_of(number);
            self.crash_record.borrow_mut().examine(&action, step_of);
            self.workers.request(action);
        }
    }
}
