//! Counts the outages of the links with other members.
//!
//! Each member sends a health report in each heartbeat interval. If no report of a member arrives for a
//! while, then the link has failed, or one of the two replicas did not run. So each replica tracks for
//! how long it has been *punctual*, that is, has sent all its reports on time. It sends that duration
//! with each report. A silence is an *outage* if both replicas were punctual throughout. A restart, a
//! pause, or a lack of processor time therefore never counts.
//!
//! The second report after the silence decides. The first one may have been written just before its
//! sender was paused.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use concoord_protocol::host::{LinkFault, OUTAGE_MEMORY};
use concoord_protocol::view::{ReplicaId, View};

/// A replica is punctual while no round of its health reports is later than this.
const LATENESS_MAX: Duration = Duration::from_millis(200);

/// A silence may be an outage if it exceeds the heartbeat interval by this time.
const OUTAGE_MIN: Duration = Duration::from_millis(500);

/// A link flaps if it had this many outages within [`OUTAGE_MEMORY`].
const FLAPPING_OUTAGES: usize = 3;

pub(crate) struct Outages {
    heartbeat: Duration,
    /// When this replica last sent a round of health reports.
    last_round: Duration,
    punctual_since: Duration,
    links: BTreeMap<ReplicaId, Link>,
}

#[derive(Default)]
struct Link {
    last_arrival: Option<Duration>,
    /// The last silence, until the second report after it arrives.
    undecided: Option<Silence>,
    /// When each outage within [`OUTAGE_MEMORY`] has ended, the oldest first.
    outage_ends: VecDeque<Duration>,
}

struct Silence {
    length: Duration,
    /// The sender's time in the report that has ended the silence.
    ended_by: Duration,
}

impl Outages {
    pub(super) const fn new(heartbeat: Duration) -> Self {
        Self {
            heartbeat,
            last_round: Duration::ZERO,
            punctual_since: Duration::ZERO,
            links: BTreeMap::new(),
        }
    }

    /// Records that this replica sends a round of health reports.
    pub(crate) fn note_round(&mut self, now: Duration) {
        if self.is_late(now) {
            self.punctual_since = now;
        }
        self.last_round = now;
    }

    /// Returns for how long this replica has sent all its health reports on time.
    pub(super) fn punctual_for(&self, now: Duration) -> Duration {
        if self.is_late(now) { Duration::ZERO } else { now.saturating_sub(self.punctual_since) }
    }

    fn is_late(&self, now: Duration) -> bool {
        now > self.last_round + self.heartbeat + LATENESS_MAX
    }

    /// Records the arrival of a health report. `sent_at` and `punctual_for` are from the report.
    pub(super) fn note_report(
        &mut self,
        from: ReplicaId,
        sent_at: Duration,
        punctual_for: Duration,
        now: Duration,
    ) {
        let both_punctual_for = punctual_for.min(self.punctual_for(now));
        let link = self.links.entry(from).or_default();
        if let Some(silence) = link.undecided.take_if(|silence| silence.ended_by != sent_at)
            && both_punctual_for >= silence.length
        {
            link.outage_ends.push_back(now);
        }
        let length = now - link.last_arrival.replace(now).unwrap_or(now);
        if length >= self.heartbeat + OUTAGE_MIN {
            link.undecided = Some(Silence { length, ended_by: sent_at });
        }
    }

    /// Forgets old outages, and the links with replicas that are no members.
    pub(super) fn forget_old(&mut self, view: &View, now: Duration) {
        self.links.retain(|id, _| view.member(*id).is_some());
        for link in self.links.values_mut() {
            while link.outage_ends.pop_front_if(|end| now >= *end + OUTAGE_MEMORY).is_some() {}
        }
    }

    /// Returns the fault if the link with that member flaps.
    pub(crate) fn fault(&self, id: ReplicaId, now: Duration) -> Option<LinkFault> {
        let ends = &self.links.get(&id)?.outage_ends;
        if ends.len() < FLAPPING_OUTAGES {
            return None;
        }
        Some(LinkFault::Flapping { outages: ends.len() as u32, since_last: now - *ends.back()? })
    }
}
