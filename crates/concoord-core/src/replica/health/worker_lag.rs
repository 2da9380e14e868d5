//! Measures how far the worker is behind the log.
//!
//! - A replica whose worker lags for four times `--apply-timeout` is not ready, unless all voters
//!   lag. One that can't start a worker is not ready at once. Both transfer leadership.
//! - While 64 MiB of steps wait for the worker, a leader proposes no calls. Entries that skip a step or
//!   remove the replica still pass.
//! - A follower whose worker lags or can't reach the state is repaired: see `copies`.
//!
//! Up to cluster version 3, followers are not repaired:
//!
//! - While 64 MiB of steps wait for its worker, a follower accepts no entries.
//! - One that has had no worker for `--dead-timeout` joins again if the others wait for it.
//!   It stays if the leader's worker has not come as far as its own: calls that ran only here may
//!   have been acknowledged, and without this replica the others could skip them.
//! - If a new worker crashes at a step that has run here before, the replica joins again.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use concoord_protocol::code::Code;
use concoord_protocol::error::ExternalError;
use concoord_protocol::view::ReplicaId;

use crate::replica::base::Facts;

/// The limit of the lag after an upgrade that this replica has missed. It migrates its objects only
/// then, and clients should use the others meanwhile.
const UPGRADE_LAG_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct WorkerLag {
    /// The samples that the worker has not reached yet. So the first one tells how long it lags.
    samples: VecDeque<Sample>,
    /// Since when the worker has had work to do, while it has yet to restore a snapshot.
    restoring: Option<Duration>,
    missing: Option<MissingWorker>,
    /// The code at the last measurement.
    code: Option<Arc<Code>>,
    /// After a missed upgrade: the last step that the worker had received then, until it has run that step.
    upgraded_at: Option<u64>,
    /// The last report of a leader about its worker.
    leader_progress: Option<LeaderProgress>,
}

/// The greatest number of a step or read that the worker had received at some time.
struct Sample {
    number: u64,
    at: Duration,
}

/// The worker of `leader` has run all steps up to `step`.
#[derive(Clone, Copy)]
struct LeaderProgress {
    leader: ReplicaId,
    step: u64,
}

/// No worker can be started.
pub(super) struct MissingWorker {
    pub(super) reason: ExternalError,
    pub(super) since: Duration,
    /// Whether only another state helps: no worker can reach the present one.
    pub(super) is_unrecoverable: bool,
}

impl WorkerLag {
    /// The worker must restore a snapshot, which replaces all unfinished calls.
    pub(super) fn begin_restore(&mut self, now: Duration) {
        self.restoring = self.since().or(Some(now));
        self.samples.clear();
    }

    pub(super) fn end_restore(&mut self) {
        self.restoring = None;
        if self.missing.as_ref().is_some_and(|missing| missing.is_unrecoverable) {
            self.missing = None;
        }
    }

    pub(super) const fn is_restoring(&self) -> bool {
        self.restoring.is_some()
    }

    /// The process was paused until now, and maybe its worker too: measures all times from now on.
    pub(super) fn reset(&mut self, now: Duration) {
        self.samples.clear();
        if let Some(since) = &mut self.restoring {
            *since = now;
        }
        if let Some(missing) = &mut self.missing {
            missing.since = now;
        }
    }

    /// Returns since when the worker has had its oldest unfinished work.
    fn since(&self) -> Option<Duration> {
        self.restoring.or_else(|| self.samples.front().map(|sample| sample.at))
    }

    /// Records why no worker can be started, or `None` once one runs.
    pub(super) fn set_missing(&mut self, reason: Option<ExternalError>, now: Duration) {
        let since = self.missing.as_ref().map_or(now, |missing| missing.since);
        self.missing =
            reason.map(|reason| MissingWorker { reason, since, is_unrecoverable: false });
    }

    /// A member reports that its worker has run all steps up to that one.
    pub(super) const fn set_peer_progress(&mut self, id: ReplicaId, step: u64) {
        self.leader_progress = Some(LeaderProgress { leader: id, step });
    }

    /// Returns the step up to which the worker of that leader has run everything, as it reported.
    pub(super) fn progress_of(&self, leader: ReplicaId) -> Option<u64> {
        let progress = self.leader_progress?;
        if progress.leader == leader { Some(progress.step) } else { None }
    }

    /// No worker can be started until the replica gets another state.
    pub(super) fn set_unrecoverable(&mut self, reason: ExternalError, now: Duration) {
        self.missing = Some(MissingWorker { reason, since: now, is_unrecoverable: true });
    }

    pub(super) const fn missing(&self) -> Option<&MissingWorker> {
        self.missing.as_ref()
    }

    /// Measures the progress of the worker. `oldest_read` is its first unfinished read.
    pub(super) fn measure(
        &mut self,
        oldest_read: Option<u64>,
        has_missed_upgrade: bool,
        facts: Facts<'_>,
    ) {
        let (oldest_step, newest) = facts.machine.steps().numbers();

        // A missed upgrade shortens the limit until the worker has run the steps before it.
        let code = facts.machine.code();
        let earlier_code = self.code.replace(Arc::clone(code));
        if earlier_code.is_some_and(|earlier| !Arc::ptr_eq(&earlier, code)) {
            self.upgraded_at = if has_missed_upgrade { Some(newest) } else { None };
        }
        if let Some(upgraded_at) = self.upgraded_at
            && oldest_step.is_none_or(|oldest| oldest > upgraded_at)
        {
            self.upgraded_at = None;
        }

        // Drop the samples that the worker has passed, and take a new one.
        let Some(oldest) = [oldest_step, oldest_read].into_iter().flatten().min() else {
            return self.samples.clear();
        };
        while self.samples.front().is_some_and(|sample| sample.number < oldest) {
            self.samples.pop_front();
        }
        if self.samples.back().is_none_or(|sample| sample.number < newest) {
            self.samples.push_back(Sample { number: newest, at: facts.now() });
        }
    }

    /// Returns the lag of the worker if that exceeds its limit. The limit leaves time to find a call
    /// that crashes the worker.
    pub(super) fn lag(&self, facts: Facts<'_>) -> Option<Duration> {
        let taken = facts.now().saturating_sub(self.since()?);
        let limit =
            if self.upgraded_at.is_some() { UPGRADE_LAG_MAX } else { facts.config.worker_timeout };
        if taken > limit { Some(taken) } else { None }
    }
}
