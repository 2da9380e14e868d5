//! Checks that a new worker, which repeats the steps since the last checkpoint, gives the same answers
//! as the worker before it.
//!
//! A method that depends on a global variable may give a different answer in a new process. Clients
//! then have the first answer, while the object has the effect of the second run. A comparison between
//! replicas can't find this difference if all workers restart together, or if there is only one
//! replica.

use std::collections::VecDeque;

use concoord_protocol::message::StepProgress;

use crate::machine::AnswerHash;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct FirstAnswers {
    /// The hash of the first answer to each step since the saved state, in the order of the steps.
    steps: VecDeque<AnsweredStep>,
    /// The hash of what the worker has reported so far about the step that it is running.
    open_hash: u64,
}

#[derive(Debug, PartialEq, Eq)]
struct AnsweredStep {
    number: u64,
    hash: u64,
}

impl FirstAnswers {
    /// Records a progress report of the worker. Returns false if the report ends a repeated step, and
    /// the step's answer differs from its first answer.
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

    /// Discards the reports about an unfinished step, because the worker has ended.
    pub(super) const fn interrupt(&mut self) {
        self.open_hash = 0;
    }

    /// Forgets the answers of the steps up to `number`, because no worker will repeat these steps.
    pub(super) fn forget_until(&mut self, number: u64) {
        let count = self.steps.partition_point(|step| step.number <= number);
        self.steps.drain(..count);
    }

    /// Forgets the answers of the steps from `number` on. A verdict has changed that step, so its
    /// answer and all later answers may rightly differ.
    pub(super) fn forget_from(&mut self, number: u64) {
        let count = self.steps.partition_point(|step| step.number < number);
        self.steps.truncate(count);
    }
}
