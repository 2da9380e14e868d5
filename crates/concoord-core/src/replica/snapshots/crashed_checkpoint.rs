//! A checkpoint at which the workers of this replica crash.
//!
//! A checkpoint loads the changed objects again, so it changes the order of their sets. A replica that
//! skipped it would give other answers than a replica that completes it. But if an object crashes every
//! worker that saves it, calls must continue: one of them may repair the object.
//!
//! 1. The worker stops at the checkpoint. The replica asks the other voters with objects how it has
//!    ended there, again and again.
//! 2. A voter whose worker has loaded its objects again there says so, even if it could not save all
//!    of them. The replica is then repaired.
//! 3. The replica skips the checkpoint once it has crashed the workers of all voters that respond, or
//!    after `worker_timeout` if none has completed it. Without a leader it waits.
//!
//! A voter that was silent or slow may complete a checkpoint that was skipped here. If the copies
//! differ because of that, the next comparison finds it.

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
    pub(super) index: u64,
    /// When the wait began. It restarts while there is no leader, and when a voter reports completion.
    since: Duration,
    /// The voters whose workers it crashes, too.
    failed_on: BTreeSet<ReplicaId>,
}

impl Snapshots {
    /// Two workers have crashed at the checkpoint with that number.
    pub(crate) fn handle_crash(&mut self, number: u64, facts: Facts<'_>, actions: &mut Actions) {
        // `None` if a snapshot has replaced the state since.
        let Some(index) = self.checkpoints.index_of(number) else { return };
        actions.note(Level::ERROR, format!("the checkpoint at {index} crashed the worker twice"));
        self.crashed_indexes.insert(index);
        let (since, failed_on) = (facts.now(), BTreeSet::new());
        self.crashed = Some(CrashedCheckpoint { number, index, since, failed_on });
    }

    /// Asks the voters that may complete the crashed checkpoint. Skips it if there are none.
    pub(crate) fn ask_or_skip(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        let Some(crashed) = &mut self.crashed else { return };
        if !facts.has_serving_leader() {
            // This replica may be cut off, so the silence of the others says nothing.
            crashed.since = facts.now();
        }
        let others = facts.other_voters_with_objects();
        let open: Vec<_> = others.filter(|id| !crashed.failed_on.contains(id)).collect();
        // Followers are silent to each other until they are asked.
        let waited = facts.now().saturating_sub(crashed.since);
        let is_gone = |id: &ReplicaId| waited > facts.config.dead_timeout && facts.is_silent(*id);
        let is_decided = open.iter().all(is_gone) || waited > facts.config.worker_timeout;
        if is_decided && facts.has_serving_leader() {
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
            (CheckpointMessage::Crashed(index), _) if self.crashed_indexes.contains(&index) => {
                actions.send(from, PeerMessage::Checkpoint(CheckpointMessage::Failed(index)));
            }
            (CheckpointMessage::Crashed(index), _)
                if index <= self.ended_index || self.checkpoints.has_completed(index) =>
            {
                actions.send(from, PeerMessage::Checkpoint(CheckpointMessage::Completed(index)));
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
