//! Finds faults of this replica's network links and of its clock.
//!
//! These faults are only reported, and cause no transfer of leadership. On a slow link, heartbeats
//! overtake the data. A broken link causes an election if it matters. A wrong clock is ignored, since
//! the replicas use the time on which the voters agree.

use std::collections::BTreeMap;
use std::time::Duration;

use concoord_protocol::host::{HostFault, LinkFault};
use concoord_protocol::view::ReplicaId;
use tracing::Level;

use crate::replica::base::{Actions, Facts};

/// A sign of a bad link or a wrong clock (a symptom) counts as a fault once it has lasted this
/// long. Shorter symptoms are normal when a member starts or dies.
const CONFIRMATION: Duration = Duration::from_secs(2);

/// A fault of a link is still reported for this long after it was last seen. A link that drops large
/// packets works for a moment after each new connection, and a slow link is noticed only under load.
const LINK_MEMORY: Duration = Duration::from_secs(10);

/// The time of the log or of another voter may be ahead by this many milliseconds without a fault,
/// since even correct clocks differ a little.
const TIME_AHEAD_MS: u64 = 2000;

#[derive(Default)]
pub(super) struct Surroundings {
    symptoms: BTreeMap<Subject, Symptom>,
    /// Since when the leader's health reports have said that it receives no reports from this replica.
    unheard_since: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Clock,
    Time,
    TimeOfVoters,
    LinkFrom(ReplicaId),
    Outages(ReplicaId),
}

struct Symptom {
    fault: HostFault,
    since: Duration,
    seen_at: Duration,
    is_confirmed: bool,
}

impl Surroundings {
    /// Looks for symptoms of bad links and wrong clocks, and logs each symptom that has lasted long
    /// enough to be a fault. Call this at each tick.
    pub(super) fn measure(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        let now = facts.now();
        for (subject, fault) in observe(facts) {
            let new =
                || Symptom { fault: fault.clone(), since: now, seen_at: now, is_confirmed: false };
            let symptom = self.symptoms.entry(subject).or_insert_with(new);
            symptom.fault = fault;
            symptom.seen_at = now;
            if !symptom.is_confirmed && now >= symptom.since + CONFIRMATION {
                symptom.is_confirmed = true;
                actions.note(Level::WARN, format!("this replica: {}", symptom.fault));
            }
        }
        self.symptoms.retain(|subject, symptom| {
            let is_remembered = symptom.is_confirmed && matches!(subject, Subject::LinkFrom(_));
            symptom.seen_at == now || is_remembered && now < symptom.seen_at + LINK_MEMORY
        });

        let leader = facts.consensus.leader().and_then(|leader| facts.health_reports.of(leader));
        if leader.is_some_and(|leader| !leader.report.heard.contains(&facts.id())) {
            self.unheard_since.get_or_insert(now);
        } else {
            self.unheard_since = None;
        }
    }

    /// Forgets all symptoms of bad links and wrong clocks after this process was paused, since the
    /// pause may have caused them.
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }

    pub(super) fn faults(&self) -> impl Iterator<Item = HostFault> {
        self.symptoms.values().filter(|it| it.is_confirmed).map(|it| it.fault.clone())
    }

    /// Whether the messages of this replica don't reach its leader.
    pub(super) fn is_unheard(&self, now: Duration) -> bool {
        self.unheard_since.is_some_and(|since| now >= since + CONFIRMATION)
    }
}

fn observe(facts: Facts<'_>) -> Vec<(Subject, HostFault)> {
    let mut symptoms = Vec::new();
    let ahead_ms = facts.clock.own_ahead_ms();
    if ahead_ms != 0 {
        symptoms.push((Subject::Clock, HostFault::WrongClock(ahead_ms)));
    }
    if facts.is_serving_leader()
        && let Some(agreed_ms) = facts.clock.agreed_ms()
    {
        let ahead_ms = facts.machine.state().time_ms.saturating_sub(agreed_ms);
        if ahead_ms > TIME_AHEAD_MS + facts.clock.delay_max_ms() {
            symptoms.push((Subject::Time, HostFault::TimeAhead(Duration::from_millis(ahead_ms))));
        }
    }
    if let Some(fault) = time_behind_a_voter(facts) {
        symptoms.push((Subject::TimeOfVoters, fault));
    }
    for (member, _) in facts.view().members.iter().filter(|(member, _)| member.id != facts.id()) {
        let address = || member.address.clone();
        if let Some(fault) = facts.health_reports.outages.fault(member.id, facts.now()) {
            symptoms.push((Subject::Outages(member.id), HostFault::Link(address(), fault)));
        }
        let fault = match facts.health_reports.of(member.id) {
            Some(heard) if heard.is_late() => HostFault::SlowLink(address(), heard.backlog),
            Some(heard) if let Some(time) = heard.long_round_trip() => {
                HostFault::Link(address(), LinkFault::Delayed(time))
            }
            None if is_running(member.id, facts) => HostFault::BrokenLink(address()),
            Some(_) | None => continue,
        };
        symptoms.push((Subject::LinkFrom(member.id), fault));
    }
    symptoms
}

/// Returns a fault if this voter's agreed time is behind another voter's agreed time. If the clocks of
/// two voters drift apart slowly, each keeps using its own clock, because the host's monotonic clock
/// drifts too. Only the voter that is behind reports the fault: a delayed health report can make the
/// other voter seem behind, but never ahead.
fn time_behind_a_voter(facts: Facts<'_>) -> Option<HostFault> {
    let agreed_ms = facts.clock.agreed_host_ms()?;
    let is_voter = facts.view().voters().any(|voter| voter.id == facts.id());
    let others =
        facts.view().voters().filter(|voter| facts.health_reports.of(voter.id).is_some()).count();
    // With an even number of other voters, the number of clocks is odd. All voters then agree on the
    // median, and there is nothing to report.
    if !is_voter || others.is_multiple_of(2) {
        return None;
    }
    facts.view().voters().find_map(|voter| {
        let ahead_ms = facts.health_reports.of(voter.id)?.time_ahead_ms(agreed_ms, facts.now())?;
        let ahead_ms = u64::try_from(ahead_ms).ok()?;
        if ahead_ms <= TIME_AHEAD_MS + facts.clock.delay_max_ms() {
            return None;
        }
        Some(HostFault::ClocksApart(voter.address.clone(), Duration::from_millis(ahead_ms)))
    })
}

/// Whether another member reports that it receives health reports from the member `id`.
fn is_running(id: ReplicaId, facts: Facts<'_>) -> bool {
    facts.health_reports.iter().any(|(_, other)| other.report.heard.contains(&id))
}
