//! Measures how far the worker is behind the log.
//!
//! - A replica whose worker lags for four times `--apply-timeout` is not ready, unless all voters
//!   lag. One that can't start a worker is not ready at once. Both transfer leadership.
//! - While 64 MiB of steps wait for the worker, a follower accepts no entries and a leader proposes
//!   no calls. Entries that skip a step or remove the replica still pass.
//! - A follower that has had no worker for `--dead-timeout` joins again if the others wait for it.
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
    /// The greatest number that the worker had received at some time, and that time. Marks that the
    /// worker has passed are deleted, so the first one tells how long it lags.
    marks: VecDeque<(u64, Duration)>,
    /// Since when the worker has had work to do, while it has yet to restore a snapshot.
    restoring: Option<Duration>,
    missing: Option<MissingWorker>,
    /// The code at the last measurement.
    code: Option<Arc<Code>>,
    /// The last step that the worker had received at such an upgrade, until it has run that.
    upgraded_at: Option<u64>,
    /// The leader that last reported the progress of its worker, and the step up to which that
    /// worker has run everything.
    leader_progress: Option<(ReplicaId, u64)>,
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
        self.marks.clear();
    }

    pub(super) fn end_restore(&mut self) {
        self.restoring = None;
        self.missing.take_if(|missing| missing.is_unrecoverable);
    }

    pub(super) const fn is_restoring(&self) -> bool {
        self.restoring.is_some()
    }

    /// The process was paused until now, and maybe its worker too: measures all times from now on.
    pub(super) fn reset(&mut self, now: Duration) {
        self.marks.clear();
        self.restoring = self.restoring.map(|_| now);
        self.missing = self.missing.take().map(|missing| MissingWorker { since: now, ..missing });
    }

    /// Returns since when the worker has had its oldest unfinished work.
    fn since(&self) -> Option<Duration> {
        self.restoring.or_else(|| self.marks.front().map(|(_, since)| *since))
    }

    /// Records why no worker can be started, or `None` once one runs.
    pub(super) fn set_missing(&mut self, reason: Option<ExternalError>, now: Duration) {
        let since = self.missing.as_ref().map_or(now, |missing| missing.since);
        self.missing =
            reason.map(|reason| MissingWorker { reason, since, is_unrecoverable: false });
    }

    /// A member reports that its worker has run all steps up to that one.
    pub(super) const fn set_peer_progress(&mut self, id: ReplicaId, step: u64) {
        self.leader_progress = Some((id, step));
    }

    /// Returns the step up to which the worker of that leader has run everything, as it reported.
    pub(super) fn progress_of(&self, leader: ReplicaId) -> Option<u64> {
        self.leader_progress.filter(|(id, _)| *id == leader).map(|(_, step)| step)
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
        let (undone, last) = facts.machine.steps().numbers();
        let first = undone.into_iter().chain(oldest_read).min();
        let code = facts.machine.code();
        if self.code.replace(Arc::clone(code)).is_some_and(|before| !Arc::ptr_eq(&before, code)) {
            self.upgraded_at = has_missed_upgrade.then_some(last);
        }
        self.upgraded_at.take_if(|step| undone.is_none_or(|undone| undone > *step));
        let marks = &mut self.marks;
        while marks.front().is_some_and(|(number, _)| first.is_none_or(|first| *number < first)) {
            marks.pop_front();
        }
        if first.is_some() && marks.back().is_none_or(|(number, _)| *number < last) {
            marks.push_back((last, facts.now()));
        }
    }

    /// Returns the time by which the worker lags too far behind the log. The limit leaves time to
    /// find a call that crashes it.
    pub(super) fn lag(&self, facts: Facts<'_>) -> Option<Duration> {
        let taken = facts.now().saturating_sub(self.since()?);
        let limit = self.upgraded_at.map_or(facts.config.worker_timeout, |_| UPGRADE_LAG_MAX);
        (taken > limit).then_some(taken)
    }
}
