//! What all components of a replica build on: its configuration, its phase and clock, the
//! consensus, the state machine, and what it knows of the other members.
//!
//! A component ([`Requests`](crate::replica::requests), [`Membership`](crate::replica::membership),
//! [`Snapshots`](crate::replica::snapshots), [`Health`](crate::replica::health), [`Upgrades`](crate::replica::upgrades)) gets
//! the base as a parameter. So it can see who leads, propose entries, and send messages. Components
//! never see each other: the [`Replica`](crate::replica::Replica) passes on what one of them
//! returns.
//! `docs/decisions/0015-base.md` gives the reason for this layer.

mod clock;
mod liveness;

use std::fmt;
use std::time::Duration;

use concoord_protocol::address::Address;
use concoord_protocol::call::ConnectionId;
use concoord_protocol::message::Answer;
use concoord_protocol::view::{Cause, ClusterId, ForkPoint, Member, ReplicaId, View};
use tracing::Level;

use self::clock::Clock;
pub(crate) use self::liveness::Liveness;
use crate::error::FatalError;
use crate::format::durable::Snapshot;
use crate::format::entry::Times;
use crate::machine::{Hosting, Machine, State};
use crate::peer::{HealthProblem, PeerMessage};
use crate::raft::{Consensus, Random, Timing};
use crate::replica::events::{Action, Config, StopReason};
use crate::replica::readiness::MissingVoters;

/// The life cycle of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Started without `-b`: before it creates a cluster, it waits for a greeting of a cluster that
    /// it belonged to.
    AwaitingGreeting { until: Option<Duration> },
    /// Asks a cluster to add it. A founder may create one instead.
    Joining,
    /// A member, which may have been removed since.
    Joined,
    /// A member that asks the others to remove it. Then it joins again for this reason; without one
    /// it stops. A durable member that stops only transfers leadership.
    Leaving { rejoin: Option<RejoinReason> },
    /// After [`Action::Stop`] or [`Action::Restart`].
    Stopped,
}

/// Why a replica leaves in order to join again, with the state of the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RejoinReason {
    /// A call has run here that the log makes all replicas skip.
    RanSkippedCall,
    /// A call crashes the worker here that has run elsewhere.
    CallRanElsewhere,
    /// No worker can be started here.
    NoWorker,
}

impl fmt::Display for RejoinReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::RanSkippedCall => {
                "a call ran here that all others skip; joining again to install their state"
            }
            Self::CallRanElsewhere => {
                "a call crashed here that ran elsewhere; joining again to install their state"
            }
            Self::NoWorker => "no worker can be started for the object; joining again when one can",
        })
    }
}

pub(crate) struct Base {
    config: Config,
    phase: Phase,
    pub(crate) clock: Clock,
    pub(crate) consensus: Consensus,
    pub(crate) machine: Machine,
    pub(crate) liveness: Liveness,
    /// The actions that this turn returns.
    pub(crate) actions: Vec<Action>,
}

impl Base {
    pub(crate) fn new(config: Config, hosting: Hosting) -> Self {
        let phase = if config.bootstrap.is_empty() && config.founders.is_empty() {
            Phase::AwaitingGreeting { until: None }
        } else {
            Phase::Joining
        };
        let mut random = Random(config.seed);
        // A placeholder: a replica that joins gets the id of the cluster with its first snapshot.
        let cluster = ClusterId(random.next());
        let Member { id, durable, witness, .. } = config.member;
        let mut consensus = Consensus::join(id, timing(&config), random.next(), durable);
        if witness {
            consensus.become_witness();
        }
        let view = View::first(cluster, config.member.clone(), ForkPoint::default());
        Self {
            phase,
            clock: Clock::default(),
            consensus,
            machine: Machine::new(hosting, view),
            liveness: Liveness::default(),
            actions: Vec::new(),
            config,
        }
    }

    pub(crate) const fn config(&self) -> &Config {
        &self.config
    }

    /// Takes the backup that a new cluster starts from.
    pub(crate) const fn take_backup(&mut self) -> Option<Snapshot> {
        self.config.restore.take()
    }

    pub(crate) const fn phase(&self) -> Phase {
        self.phase
    }

    /// Only the replica calls this. Components may call [`Base::stop`] and [`Base::restart`].
    pub(crate) const fn set_phase(&mut self, phase: Phase) {
        self.phase = phase;
    }

    /// Returns the id of this replica.
    pub(crate) const fn id(&self) -> ReplicaId {
        self.config.member.id
    }

    /// Returns the local time of the last turn.
    pub(crate) const fn now(&self) -> Duration {
        self.clock.now()
    }

    pub(crate) fn timing(&self) -> Timing {
        timing(&self.config)
    }

    /// Returns the view after the last applied entry, whether this replica is a member or not.
    pub(crate) const fn view(&self) -> &View {
        &self.machine.state().view
    }

    /// Returns the view if this replica has joined. It may have been removed since.
    pub(crate) const fn joined_view(&self) -> Option<&View> {
        match self.phase {
            Phase::Joined | Phase::Leaving { .. } => Some(self.view()),
            Phase::AwaitingGreeting { .. } | Phase::Joining | Phase::Stopped => None,
        }
    }

    /// Returns the latest known address and settings of a member. After its restart they may differ
    /// from those in the view.
    pub(crate) fn latest<'a>(&'a self, member: &'a Member) -> &'a Member {
        if member.id == self.id() {
            return &self.config.member;
        }
        self.liveness.announced(member.id).unwrap_or(member)
    }

    pub(crate) const fn is_witness(&self) -> bool {
        self.config.member.witness
    }

    /// Returns the leader, unless that is a witness.
    pub(crate) fn serving_leader(&self) -> Option<ReplicaId> {
        if self.leading_witness().is_some() { None } else { self.consensus.leader() }
    }

    /// Whether this replica is the leader, and no witness.
    pub(crate) fn is_serving_leader(&self) -> bool {
        self.consensus.is_leader() && !self.is_witness()
    }

    /// Whether this replica is the leader and has committed an entry of its term. Only then does it
    /// know all committed entries.
    pub(crate) fn is_established_serving_leader(&self) -> bool {
        self.consensus.is_established_leader() && !self.is_witness()
    }

    /// Returns the leader if it is a witness.
    pub(crate) fn leading_witness(&self) -> Option<&Member> {
        let leader = self.consensus.leader()?;
        self.view().member(leader).filter(|leader| leader.witness)
    }

    /// Whether this replica has contact with a leader that has objects, or is an established one.
    pub(crate) fn has_serving_leader(&self) -> bool {
        self.joined_view().is_some()
            && (self.is_established_serving_leader()
                || self
                    .serving_leader()
                    .is_some_and(|leader| leader != self.id() && self.is_reachable(leader)))
    }

    /// Whether a message of that member has arrived within this time.
    pub(crate) fn heard_within(&self, id: ReplicaId, silence: Duration) -> bool {
        self.liveness.heard_within(id, self.now(), silence)
    }

    /// Whether a message of that member has arrived within the election timeout.
    pub(crate) fn is_reachable(&self, id: ReplicaId) -> bool {
        self.heard_within(id, self.config.election_timeout)
    }

    /// Whether no message of that member has arrived within the dead timeout.
    pub(crate) fn is_silent(&self, id: ReplicaId) -> bool {
        !self.heard_within(id, self.config.dead_timeout)
    }

    /// Returns the problem that this member has reported recently.
    pub(crate) fn problem_of(&self, id: ReplicaId) -> Option<HealthProblem> {
        self.liveness.problem_of(id, self.now())
    }

    /// A connection to that address was accepted, or failed without a refusal.
    pub(crate) fn not_refused(&mut self, address: &Address) {
        for id in self.members_at(address) {
            self.liveness.not_refused(id);
        }
    }

    /// A connection to that address has failed. `refused`: the host answered that nothing listens
    /// there. Returns the members that are now proven dead.
    pub(crate) fn connection_failed(&mut self, address: &Address, refused: bool) -> Vec<ReplicaId> {
        // Without an answer of the host, the replica may run behind a broken network.
        if !refused {
            self.not_refused(address);
            return Vec::new();
        }
        // A name may resolve to an outdated IP address, whose refusals prove nothing.
        if !self.config.refused_is_dead || address.as_ip().is_none() {
            return Vec::new();
        }
        let now = self.now();
        let own = self.config.member.process.as_ref();
        let mut dead = self.members_at(address);
        dead.retain(|id| self.liveness.refused(*id, now, own));
        if !dead.is_empty() {
            let text = format!("{address} refuses connections: its replica is dead");
            self.note(Level::WARN, text);
        }
        dead
    }

    fn members_at(&self, address: &Address) -> Vec<ReplicaId> {
        let members = self.view().members.iter().map(|(member, _)| member);
        members
            .filter(|member| self.latest(member).address == *address)
            .map(|member| member.id)
            .collect()
    }

    /// Returns the voters that are missing for a quorum; `None` if there is one.
    pub(crate) fn missing_voters(&self) -> Option<MissingVoters> {
        let view = self.view();
        if view.has_quorum(|id| id == self.id() || self.is_reachable(id)) {
            return None;
        }
        let others = view.voters().filter(|voter| voter.id != self.id());
        let silent = others.filter(|voter| !self.is_reachable(voter.id));
        Some(MissingVoters {
            voters: view.voters().count(),
            silent: silent.map(|voter| voter.address.clone()).collect(),
        })
    }

    /// Returns the times of an entry that is proposed now.
    pub(crate) fn entry_times(&mut self) -> Times {
        let State { time_ms, clock_ms, .. } = *self.machine.state();
        self.clock.entry_times(self.consensus.term(), Times { time_ms, clock_ms })
    }

    /// Creates the fork point of a view. Its id is different in each view and each process.
    pub(crate) fn fork(&self, cause: Cause, term: u64) -> ForkPoint {
        let id = Random(self.config.seed ^ self.view().number).next();
        ForkPoint { id, since_ms: self.clock.wall_ms(), cause, term }
    }

    pub(crate) fn note(&mut self, level: Level, text: impl Into<String>) {
        self.actions.push(Action::Note(level, text.into()));
    }

    pub(crate) fn send(&mut self, to: ReplicaId, message: PeerMessage) {
        self.actions.push(Action::Send(to, message));
    }

    /// Sends a message to all other voters with objects.
    pub(crate) fn send_to_voters_with_objects(&mut self, message: &PeerMessage) {
        let me = self.config.member.id;
        let others = self.machine.state().view.voters_with_objects().filter(|other| other.id != me);
        self.actions.extend(others.map(|other| Action::Send(other.id, message.clone())));
    }

    pub(crate) fn answer(&mut self, connection: ConnectionId, answer: Answer) {
        self.actions.push(Action::Answer(connection, answer));
    }

    pub(crate) fn stop(&mut self, reason: Result<StopReason, FatalError>) {
        self.phase = Phase::Stopped;
        self.actions.push(Action::Stop(reason));
    }

    pub(crate) fn restart(&mut self, bootstrap: Vec<Address>, reason: String) {
        self.phase = Phase::Stopped;
        self.actions.push(Action::Restart(bootstrap, reason));
    }
}

fn timing(config: &Config) -> Timing {
    Timing::new(config.tick, config.election_timeout, config.heartbeat)
}
