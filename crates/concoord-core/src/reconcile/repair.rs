//! Builds the checkpoint that gives a follower the leader's state. The follower first fetches the
//! records that differ, in all tables. It then fetches the state that is stored outside of the records,
//! unless the leader's checkpoint is partial and so has only records.

use concoord_store::reconcile::{Patch, Patching, ReconcileError};
use concoord_store::{Checkpoint, Store, Summaries, View};

use super::{CopyAnswer, CopyQuestion, Walk, WalkStep};

#[derive(Debug)]
pub(crate) struct Repair {
    patch: Patch,
    /// The checkpoint being built. Its tables and changes are set once `patch` has fetched all
    /// different records, and its state is set last.
    checkpoint: Checkpoint,
    state: Vec<u8>,
    is_partial: bool,
}

impl Repair {
    /// Starts a repair that turns this replica's tables `own` into the leader's checkpoint at `index`
    /// and `term`.
    pub(crate) fn new(
        own: View,
        index: u64,
        term: u64,
        leader: Summaries,
        is_partial: bool,
    ) -> Self {
        let patch = Patch::new(own, leader);
        Self {
            patch: if is_partial { patch.in_memory() } else { patch },
            checkpoint: Checkpoint { index, term, ..Checkpoint::default() },
            state: Vec::new(),
            is_partial,
        }
    }

    pub(super) fn advance(
        mut self,
        answer: Option<CopyAnswer>,
        store: &Store,
    ) -> Result<WalkStep, ReconcileError> {
        match answer {
            None => {}
            Some(CopyAnswer::Records(answer)) => self.patch.take_answer(answer)?,
            Some(CopyAnswer::State(_)) if self.checkpoint.tables.is_empty() => {
                return Err(ReconcileError::InvalidAnswer);
            }
            Some(CopyAnswer::State(bytes)) if bytes.is_empty() => return self.end(),
            Some(CopyAnswer::State(bytes)) => {
                self.state.extend_from_slice(&bytes);
                return Ok(self.ask_for_state());
            }
            Some(CopyAnswer::Outlines(_)) => return Err(ReconcileError::InvalidAnswer),
        }
        Ok(match self.patch.advance(store)? {
            Patching::Busy => WalkStep::Busy(Walk::Repair(Box::new(self))),
            Patching::Ask(question) => {
                WalkStep::Ask(Walk::Repair(Box::new(self)), CopyQuestion::Records(question))
            }
            Patching::Ended(_, changes) if self.is_partial => WalkStep::PatchedPartly(changes),
            Patching::Ended(tables, changes) => {
                self.checkpoint.tables = tables;
                self.checkpoint.changes = changes;
                self.ask_for_state()
            }
        })
    }

    fn ask_for_state(self) -> WalkStep {
        let question = CopyQuestion::State(self.state.len() as u64);
        WalkStep::Ask(Walk::Repair(Box::new(self)), question)
    }

    fn end(self) -> Result<WalkStep, ReconcileError> {
        if self.state.is_empty() {
            return Err(ReconcileError::InvalidAnswer);
        }
        let checkpoint = Checkpoint { state: self.state.into(), ..self.checkpoint };
        Ok(WalkStep::Patched(checkpoint))
    }
}
