//! How the replica of a folder stops: with a checkpoint at the last entry of its log.
//!
//! The next start then repeats no call, and so needs neither the same Python nor the same packages.
//!
//! 1. The replica proposes no further calls or timers. It still proposes verdicts.
//! 2. It waits until its log is applied, and earlier checkpoints have ended.
//! 3. Unless the store has the last entry, it proposes a checkpoint, and returns to step 2.
//!
//! The replica stops without that checkpoint if an object can't be saved, an upgrade has paused the
//! calls, the disk is full, no worker starts, or a call or a write to the log hangs. The log then still
//! has all answered calls.

use std::time::Duration;

use super::{CheckpointStage, Snapshots};
use crate::replica::base::Facts;

/// How long the replica waits if no entry is applied, no step ends, and no checkpoint is being saved.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The most checkpoints that the replica proposes. A checkpoint may leave a large object to the next one.
const CHECKPOINTS_MAX: u32 = 3;

/// What a replica that is closing its folder must do now.
pub(crate) enum ClosingStep {
    Wait,
    ProposeCheckpoint,
    /// Stop, because the store has the last entry.
    Stop,
    /// Stop, although the store lacks the last entries.
    GiveUp,
}

/// The state of a replica that is closing its folder.
pub(super) struct Closing {
    progress: Progress,
    /// When `progress` last changed, or a checkpoint was last being saved. This is the clock's run time.
    progressed_at: Duration,
    proposed_checkpoints: u32,
    /// The last applied entry when the last checkpoint was proposed.
    proposed_after: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Progress {
    applied_index: u64,
    ended_steps: u64,
}

impl Progress {
    fn of(facts: Facts<'_>) -> Self {
        let ended_steps = facts.machine.steps().ended();
        Self { applied_index: facts.consensus.applied_index(), ended_steps }
    }
}

impl Snapshots {
    pub(crate) fn begin_closing(&mut self, facts: Facts<'_>) {
        self.closing.get_or_insert_with(|| Closing {
            progress: Progress::of(facts),
            progressed_at: facts.clock.run_time(),
            proposed_checkpoints: 0,
            proposed_after: None,
        });
    }

    pub(crate) const fn is_closing(&self) -> bool {
        self.closing.is_some()
    }

    /// Returns the next step towards the stop. Call this in each turn while the replica is closing.
    pub(crate) fn next_closing_step(
        &mut self,
        lacks_worker: bool,
        facts: Facts<'_>,
    ) -> ClosingStep {
        let stage = self.stage(facts);
        let Some(closing) = &mut self.closing else { return ClosingStep::Wait };
        let progress = Progress::of(facts);
        let applied = progress.applied_index;
        let run_time = facts.clock.run_time();
        if progress != closing.progress || stage == CheckpointStage::Saving {
            closing.progress = progress;
            closing.progressed_at = run_time;
        }
        let is_settled = facts.is_established_serving_leader()
            && !facts.awaits_version_raise()
            && applied == facts.consensus.last_index()
            && stage == CheckpointStage::Ended;
        if is_settled && self.checkpoints.stored() == Some(applied) {
            return ClosingStep::Stop;
        }
        let has_failed = closing.proposed_checkpoints >= CHECKPOINTS_MAX
            || closing.proposed_checkpoints > 0 && self.failure.is_some();
        let is_stuck = run_time >= closing.progressed_at + STALL_TIMEOUT
            || lacks_worker
            || self.disks.is_store_waiting();
        if is_stuck || is_settled && (has_failed || facts.machine.state().is_paused()) {
            return ClosingStep::GiveUp;
        }
        if !is_settled || closing.proposed_after == Some(applied) {
            return ClosingStep::Wait;
        }
        closing.proposed_checkpoints += 1;
        closing.proposed_after = Some(applied);
        ClosingStep::ProposeCheckpoint
    }
}
