//! Keeps the latest health report of each other member.
//!
//! In each heartbeat interval, every member sends a [`HealthReport`] to every other member. The report
//! [overtakes](crate::peer::PeerMessage::is_urgent) queued entries and calls. The member also sends a
//! *tracer*, a timestamp that waits in the queue like any ordinary message. The difference between the
//! two timestamps shows how long ordinary messages wait on a slow link.
//!
//! From cluster version 5 on, a report also echoes the time of the receiver's last report. The receiver
//! thus learns the *round trip*, which is the longest time that the report can have been under way.
//!
//! [`Liveness`](super::Liveness) does not count a health report as a sign of life, because the sender
//! may be unable to receive any messages.

use std::collections::BTreeMap;
use std::time::Duration;

use concoord_protocol::view::{ReplicaId, View};

use super::agreed_time::{Reading, offset_ms};
use super::outages::Outages;
use crate::peer::{HealthReport, LinkTiming};

/// A health report is forgotten this long after its arrival.
const LIFETIME: Duration = Duration::from_millis(1500);

/// A link is *congested* if ordinary messages arrive at least this much later than health reports.
const CONGESTED: Duration = Duration::from_millis(500);

/// A link is *delayed* if a round trip takes at least this long.
const DELAYED: Duration = Duration::from_millis(500);

/// The delay that a report may have had if its round trip is unknown. TCP closes a stream whose data is
/// not acknowledged within this time.
const UNKNOWN_DELAY: Duration = Duration::from_secs(5);

pub(crate) struct HealthReports {
    pub(crate) outages: Outages,
    heard: BTreeMap<ReplicaId, Heard>,
    /// The health reports that have arrived since the last turn. They get their arrival time in the
    /// next turn, since the last known time is outdated if the process was paused.
    arrived: Vec<Arrived>,
    /// For each member, the last *tracer* that has arrived: a timestamp, in the member's own local
    /// time, that waits in the same queue as ordinary messages. Health reports overtake that queue,
    /// so comparing the two shows how long ordinary messages wait.
    tracers: BTreeMap<ReplicaId, Duration>,
}

struct Arrived {
    from: ReplicaId,
    report: HealthReport,
    timing: Option<LinkTiming>,
}

/// The last health report of a member.
pub(crate) struct Heard {
    pub(crate) report: HealthReport,
    at: Duration,
    /// The last time at which the member's worker had made progress, or was not behind.
    pub(crate) advanced_at: Duration,
    /// How much later the member's ordinary messages arrive here than its health reports.
    pub(crate) backlog: Duration,
    round_trip: Option<Duration>,
}

impl Heard {
    /// Returns the member's wall clock, as far as this replica can read it.
    pub(super) fn clock(&self) -> Reading {
        Reading {
            offset_ms: offset_ms(self.report.wall_ms, self.at),
            delay_max_ms: self.round_trip.unwrap_or(UNKNOWN_DELAY).as_millis() as u64,
        }
    }

    /// Returns the round trip to this member if it is too long for a sound link.
    pub(crate) fn long_round_trip(&self) -> Option<Duration> {
        self.round_trip.filter(|time| *time >= DELAYED)
    }

    /// Returns a lower bound for how many milliseconds the member's agreed time is ahead of
    /// `agreed_ms`, which is this replica's agreed time at `now`. The agreed time is the time by
    /// the clocks of a majority.
    pub(crate) fn time_ahead_ms(&self, agreed_ms: u64, now: Duration) -> Option<i64> {
        Some(offset_ms(self.report.agreed_ms?, self.at).saturating_sub(offset_ms(agreed_ms, now)))
    }

    /// Whether the link from this member is congested, so that its ordinary messages arrive late.
    pub(crate) fn is_late(&self) -> bool {
        self.backlog >= CONGESTED
    }
}

impl HealthReports {
    pub(super) const fn new(heartbeat: Duration) -> Self {
        Self {
            outages: Outages::new(heartbeat),
            heard: BTreeMap::new(),
            arrived: Vec::new(),
            tracers: BTreeMap::new(),
        }
    }

    pub(crate) fn add(
        &mut self,
        from: ReplicaId,
        report: HealthReport,
        timing: Option<LinkTiming>,
    ) {
        self.arrived.push(Arrived { from, report, timing });
    }

    /// Returns the timing for a health report that this replica sends to the member `to` now.
    pub(crate) fn timing_for(&self, to: ReplicaId, now: Duration) -> LinkTiming {
        LinkTiming {
            echo: self.of(to).map(|heard| heard.report.sent_at.saturating_add(now - heard.at)),
            punctual_for: self.outages.punctual_for(now),
        }
    }

    pub(crate) fn add_tracer(&mut self, from: ReplicaId, sent_at: Duration) {
        self.tracers.insert(from, sent_at);
    }

    /// Forgets the reports of a member after a connection to or from it broke, because the member may
    /// have died.
    pub(crate) fn forget(&mut self, id: ReplicaId) {
        self.arrived.retain(|arrived| arrived.from != id);
        self.heard.remove(&id);
        self.tracers.remove(&id);
    }

    /// Stores the health reports that have arrived, and forgets expired reports and reports of
    /// non-members.
    pub(super) fn turn(&mut self, view: &View, now: Duration) {
        for Arrived { from, report, timing } in self.arrived.drain(..) {
            if let Some(timing) = timing {
                self.outages.note_report(from, report.sent_at, timing.punctual_for, now);
            }
            // The clocks of two hosts run at slightly different speeds, so the result may be negative.
            let round_trip = timing.and_then(|it| it.echo).map(|echo| now.saturating_sub(echo));
            let traced_at = *self.tracers.entry(from).or_insert(report.sent_at);
            let backlog = report.sent_at.saturating_sub(traced_at);
            let stalled = self.heard.get(&from).filter(|last| is_stalled(&last.report, &report));
            let advanced_at = stalled.map_or(now, |last| last.advanced_at);
            self.heard.insert(from, Heard { report, at: now, advanced_at, backlog, round_trip });
        }
        self.heard.retain(|id, heard| now < heard.at + LIFETIME && view.member(*id).is_some());
        self.tracers.retain(|id, _| view.member(*id).is_some());
        self.outages.forget_old(view, now);
    }

    pub(crate) fn of(&self, id: ReplicaId) -> Option<&Heard> {
        self.heard.get(&id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ReplicaId, &Heard)> {
        self.heard.iter().map(|(id, heard)| (*id, heard))
    }

    /// Whether the link to or from the member `id` is congested, so that ordinary messages arrive late.
    pub(crate) fn is_congested(&self, id: ReplicaId) -> bool {
        self.of(id).is_some_and(|heard| heard.is_late() || heard.report.backlog >= CONGESTED)
    }
}

/// Whether a worker is behind, and has made no progress between two of its replica's health reports.
fn is_stalled(earlier: &HealthReport, later: &HealthReport) -> bool {
    let (Some(earlier), Some(later)) = (earlier.worker, later.worker) else { return false };
    // One entry may have many steps, so a finished step counts as progress too.
    let has_advanced = earlier.finished != later.finished || earlier.steps_run != later.steps_run;
    !has_advanced && !later.behind.is_zero()
}
