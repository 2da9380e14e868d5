//! What the other members have said about their hosts.
//!
//! With each heartbeat interval, every member sends every other one a [`HealthReport`], which
//! [overtakes](crate::peer::PeerMessage::is_urgent) entries and calls. It also sends a *tracer*, which does
//! not. So the distance between the two shows how far a slow link is behind.
//!
//! A health report is no sign of life for [`Liveness`](super::Liveness): its sender may hear nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use concoord_protocol::view::{ReplicaId, View};

use super::agreed_time::offset_ms;
use crate::peer::HealthReport;

/// A health report counts for this time.
const LIFETIME: Duration = Duration::from_millis(1500);

/// A link is *congested* if ordinary messages are so far behind the health reports.
const CONGESTED: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct HealthReports {
    heard: BTreeMap<ReplicaId, Heard>,
    /// The health reports since the last turn. Only a turn knows the time: the process may have been paused.
    arrived: Vec<(ReplicaId, HealthReport)>,
    /// When each member has sent its last tracer that has arrived, in its own local time.
    tracers: BTreeMap<ReplicaId, Duration>,
}

/// The last health report of a member.
pub(crate) struct Heard {
    pub(crate) report: HealthReport,
    at: Duration,
    /// When its worker has last made progress, or was not behind.
    pub(crate) advanced_at: Duration,
    /// How far its ordinary messages are behind here.
    pub(crate) backlog: Duration,
}

impl Heard {
    /// Returns its wall clock time minus the local time here. The delay of the health report makes this too low,
    /// and never too high.
    pub(super) fn clock_offset_ms(&self) -> i64 {
        offset_ms(self.report.wall_ms, self.at)
    }

    /// Returns how far the time that it uses is ahead of `agreed_ms` at least, at that local time.
    pub(crate) fn time_ahead_ms(&self, agreed_ms: u64, now: Duration) -> Option<i64> {
        Some(offset_ms(self.report.agreed_ms?, self.at).saturating_sub(offset_ms(agreed_ms, now)))
    }

    /// Whether its messages wait for the link.
    pub(crate) fn is_late(&self) -> bool {
        self.backlog >= CONGESTED
    }
}

impl HealthReports {
    pub(crate) fn add(&mut self, from: ReplicaId, report: HealthReport) {
        self.arrived.push((from, report));
    }

    pub(crate) fn add_tracer(&mut self, from: ReplicaId, sent_at: Duration) {
        self.tracers.insert(from, sent_at);
    }

    /// A stream to or from that member broke. It may have died.
    pub(crate) fn forget(&mut self, id: ReplicaId) {
        self.arrived.retain(|(from, _)| *from != id);
        self.heard.remove(&id);
        self.tracers.remove(&id);
    }

    /// Takes the new health reports of members, and forgets the old ones.
    pub(super) fn turn(&mut self, view: &View, now: Duration) {
        for (from, report) in self.arrived.drain(..) {
            let traced_at = *self.tracers.entry(from).or_insert(report.sent_at);
            let backlog = report.sent_at.saturating_sub(traced_at);
            let stalled = self.heard.get(&from).filter(|last| is_stalled(&last.report, &report));
            let advanced_at = stalled.map_or(now, |last| last.advanced_at);
            self.heard.insert(from, Heard { report, at: now, advanced_at, backlog });
        }
        self.heard.retain(|id, heard| now < heard.at + LIFETIME && view.member(*id).is_some());
        self.tracers.retain(|id, _| view.member(*id).is_some());
    }

    pub(crate) fn of(&self, id: ReplicaId) -> Option<&Heard> {
        self.heard.get(&id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ReplicaId, &Heard)> {
        self.heard.iter().map(|(id, heard)| (*id, heard))
    }

    /// Whether messages to or from that member wait for the link.
    pub(crate) fn is_congested(&self, id: ReplicaId) -> bool {
        self.of(id).is_some_and(|heard| heard.is_late() || heard.report.backlog >= CONGESTED)
    }
}

/// Whether a worker has been behind from one health report to the next, without any progress.
fn is_stalled(earlier: &HealthReport, later: &HealthReport) -> bool {
    let (Some(earlier), Some(later)) = (earlier.worker, later.worker) else { return false };
    // One entry may have many steps.
    let has_advanced = earlier.finished != later.finished || earlier.steps_run != later.steps_run;
    !has_advanced && !later.behind.is_zero()
}
