//! Compares the answers of a worker that repeats steps with those that the replica has got.
//!
//! A method that depends on a global variable may answer otherwise in a new process. Clients have the
//! first answer, and the object now has the effect of the second one. If all workers restart together, or
//! if there is only one, no comparison between replicas can find that.

use std::collections::VecDeque;

use concoord_protocol::message::StepProgress;

use crate::machine::AnswerHash;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct FirstAnswers {
    /// The steps since the saved state, in order.
    steps: VecDeque<AnsweredStep>,
    /// The hash of what the worker has reported about its present step.
    open_hash: u64,
}

#[derive(Debug, PartialEq, Eq)]
struct AnsweredStep {
    number: u64,
    hash: u64,
}

impl FirstAnswers {
    /// Takes the progress of a step. Returns false if that step has ended otherwise than the first time.
    pub(super) fn check(&mut self, progress: &StepProgress) -> bool {
        if !matches!(progress, StepProgress::Noted(..)) {
            self.open_hash = self.open_hash.wrapping_add(AnswerHash::of_progress(progress));
        }
        if !progress.is_last() {
            return true;
        }
        let ended =
            AnsweredStep { number: progress.number(), hash: std::mem::take(&mut self.open_hash) };
        if self.steps.back().is_none_or(|last| last.number < ended.number) {
            self.steps.push_back(ended);
            return true;
        }
        let at = self.steps.binary_search_by_key(&ended.number, |step| step.number);
        at.ok().and_then(|at| self.steps.get(at)).is_none_or(|first| *first == ended)
    }

    /// The worker has ended, maybe in the middle of a step.
    pub(super) const fn interrupt(&mut self) {
        self.open_hash = 0;
    }

    /// No worker will repeat the steps up to that number.
    pub(super) fn forget_until(&mut self, number: u64) {
        let count = self.steps.partition_point(|step| step.number <= number);
        self.steps.drain(..count);
    }

    /// A verdict has changed the step with that number, and so maybe the later ones.
    pub(super) fn forget_from(&mut self, number: u64) {
        let count = self.steps.partition_point(|step| step.number < number);
        self.steps.truncate(count);
    }
}
