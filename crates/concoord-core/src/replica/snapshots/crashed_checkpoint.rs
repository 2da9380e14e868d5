//! A checkpoint at which the workers of this replica crash.
//!
//! A checkpoint loads the changed objects again, so it changes the order of their sets. A replica
//! that skipped it would give other answers than one that completes it. But if an object crashes
//! every worker that saves it, calls must continue: one of them may repair the object.
//!
//! 1. The worker stops at the checkpoint. The replica asks the other voters with objects how it has
//!    ended there, again and again.
//! 2. A voter that has completed it, or a later one, says so. The replica joins again, and copies the
//!    state.
//! 3. If it has failed on all voters that are not silent, the replica skips it. So it does after the
//!    time that a worker may lag, if no voter has completed it.
//!
//! A voter that was silent or slow may complete a checkpoint that was skipped here. Only the
//! divergence check finds the results of that.

use std::collections::BTreeSet;
use std::time::Duration;

use concoord_protocol::view::ReplicaId;
use tracing::Level;

use super::Snapshots;
use crate::peer::{CheckpointMessage, PeerMessage};
use crate::replica::base::{Actions, Facts};
use crate::replica::events::{Action, WorkerAction};

pub(super) struct CrashedCheckpoint {
    pub(super) number: u64,
    index: u64,
    /// When it was reported, or a voter last said that it has completed it.
    since: Duration,
    /// The voters on which it has failed, too.
    failed_on: BTreeSet<ReplicaId>,
}

impl Snapshots {
    /// Two workers have crashed at the checkpoint with that number.
    pub(crate) fn handle_crash(&mut self, number: u64, facts: Facts<'_>, actions: &mut Actions) {
        // `None` if a snapshot has replaced the state since.
        let Some(index) = self.checkpoints.index_of(number) else { return };
        actions.note(Level::ERROR, format!("the checkpoint at {index} crashed the worker twice"));
        self.failed_index = self.failed_index.max(index);
        let (since, failed_on) = (facts.now(), BTreeSet::new());
        self.crashed = Some(CrashedCheckpoint { number, index, since, failed_on });
    }

    /// Asks the voters that may complete the crashed checkpoint. Skips it if there are none.
    pub(crate) fn ask_or_skip(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        let Some(crashed) = &self.crashed else { return };
        let is_open = |id: &ReplicaId| !crashed.failed_on.contains(id) && !facts.is_silent(*id);
        let open: Vec<_> = facts.other_voters_with_objects().filter(is_open).collect();
        if open.is_empty() || facts.now() > crashed.since + facts.config.worker_timeout {
            actions.push(Action::Worker(WorkerAction::Skip(crashed.number)));
            self.crashed = None;
        } else {
            let question = PeerMessage::Checkpoint(CheckpointMessage::Crashed(crashed.index));
            actions.send_to_each(open.into_iter(), &question);
        }
    }

    /// Handles a message of that member. Returns whether this replica must copy the state.
    pub(crate) fn handle_checkpoint_message(
        &mut self,
        from: ReplicaId,
        message: CheckpointMessage,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> bool {
        match (message, &mut self.crashed) {
            (CheckpointMessage::Crashed(index), _) if self.checkpoints.has_completed(index) => {
                actions.send(from, PeerMessage::Checkpoint(CheckpointMessage::Completed(index)));
            }
            (CheckpointMessage::Crashed(index), _) if index <= self.failed_index => {
                actions.send(from, PeerMessage::Checkpoint(CheckpointMessage::Failed(index)));
            }
            (CheckpointMessage::Completed(index), Some(crashed)) if index == crashed.index => {
                crashed.since = facts.now();
                return true;
            }
            (CheckpointMessage::Failed(index), Some(crashed)) if index == crashed.index => {
                crashed.failed_on.insert(from);
            }
            _ => {}
        }
        false
    }
}
