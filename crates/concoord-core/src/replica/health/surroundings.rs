//! Finds the faults of this replica's links and of its clock.
//!
//! They are only reported. The role of the leader need not move for them: signs of life overtake the data
//! on a slow link, a broken one causes an election if it matters, and a wrong clock is not used.

use std::collections::BTreeMap;
use std::time::Duration;

use concoord_protocol::host::HostFault;
use concoord_protocol::view::ReplicaId;
use tracing::Level;

use crate::replica::base::{Actions, Facts};

/// A symptom is a fault once it has lasted for this time. A member that starts or dies causes shorter ones.
const CONFIRMATION: Duration = Duration::from_secs(2);

/// A fault of a link is reported for this much longer. A link that drops large packets works for a moment
/// after each new connection, and a slow one shows only under load.
const LINK_MEMORY: Duration = Duration::from_secs(10);

/// The time of the log or of another voter may be so far ahead, since right clocks differ a little.
const TIME_AHEAD_MS: u64 = 2000;

#[derive(Default)]
pub(super) struct Surroundings {
    symptoms: BTreeMap<Subject, Symptom>,
    /// Since when the leader has said that it does not hear this replica.
    unheard_since: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Clock,
    Time,
    TimeOfVoters,
    LinkFrom(ReplicaId),
}

struct Symptom {
    fault: HostFault,
    since: Duration,
    seen_at: Duration,
    is_confirmed: bool,
}

impl Surroundings {
    /// Call it at each tick.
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

    /// The process was paused until now.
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
        if ahead_ms > TIME_AHEAD_MS {
            symptoms.push((Subject::Time, HostFault::TimeAhead(Duration::from_millis(ahead_ms))));
        }
    }
    if let Some(fault) = time_behind_a_voter(facts) {
        symptoms.push((Subject::TimeOfVoters, fault));
    }
    for (member, _) in facts.view().members.iter().filter(|(member, _)| member.id != facts.id()) {
        let address = || member.address.clone();
        let fault = match facts.health_reports.of(member.id) {
            Some(heard) if heard.is_late() => HostFault::SlowLink(address(), heard.backlog),
            None if is_running(member.id, facts) => HostFault::BrokenLink(address()),
            Some(_) | None => continue,
        };
        symptoms.push((Subject::LinkFrom(member.id), fault));
    }
    symptoms
}

/// Of two voters whose clocks drift apart, each keeps its own: the monotonic clock of a host drifts along.
/// The one that is behind reports it, since a late health report can't make the other one seem ahead.
fn time_behind_a_voter(facts: Facts<'_>) -> Option<HostFault> {
    let agreed_ms = facts.clock.agreed_host_ms()?;
    let is_voter = facts.view().voters().any(|voter| voter.id == facts.id());
    let others =
        facts.view().voters().filter(|voter| facts.health_reports.of(voter.id).is_some()).count();
    // An even number of others makes an odd number of clocks, whose median decides.
    if !is_voter || others.is_multiple_of(2) {
        return None;
    }
    facts.view().voters().find_map(|voter| {
        let ahead_ms = facts.health_reports.of(voter.id)?.time_ahead_ms(agreed_ms, facts.now())?;
        let ahead_ms = u64::try_from(ahead_ms).ok()?;
        if ahead_ms <= TIME_AHEAD_MS {
            return None;
        }
        Some(HostFault::ClocksApart(voter.address.clone(), Duration::from_millis(ahead_ms)))
    })
}

/// Whether another member hears that one.
fn is_running(id: ReplicaId, facts: Facts<'_>) -> bool {
    facts.health_reports.iter().any(|(_, other)| other.report.heard.contains(&id))
}
