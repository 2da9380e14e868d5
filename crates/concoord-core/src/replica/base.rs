//! What all components of a replica build on: its configuration, its phase and clock, the
//! consensus, the state machine, and what it knows of the other members.
//!
//! Only the [`Replica`](crate::replica::Replica) has the [`Base`]. It lends a component [`Facts`] to
//! read, [`Actions`] to add to, and the few parts that the component must change (`borrows`).
//! `docs/design/replication.md` gives the reasons.

mod actions;
mod agreed_time;
mod borrows;
mod catch_up;
mod clock;
mod environment;
mod facts;
mod health_reports;
mod liveness;
mod outages;
mod phase;
mod renewal;

use std::time::Duration;

use concoord_protocol::address::Address;
use concoord_protocol::view::{Cause, ClusterId, ForkPoint, Member, Process, ReplicaId, View};
use tracing::Level;

pub(crate) use self::actions::Actions;
use self::agreed_time::Reading;
pub(crate) use self::borrows::{Capturing, Leader, Proposing};
use self::catch_up::CatchUp;
use self::clock::Clock;
pub(crate) use self::environment::Environment;
pub(crate) use self::facts::Facts;
pub(crate) use self::health_reports::HealthReports;
pub(crate) use self::liveness::Liveness;
pub(crate) use self::phase::{Exit, Phase, RejoinReason};
use self::renewal::Renewal;
use crate::format::durable::Snapshot;
use crate::format::entry::Command;
use crate::machine::{Hosting, Machine};
use crate::raft::{Consensus, Random, Timing};
use crate::replica::events::{Action, Config};

pub(crate) struct Base {
    config: Config,
    phase: Phase,
    pub(crate) clock: Clock,
    pub(crate) catch_up: CatchUp,
    pub(crate) consensus: Consensus,
    pub(crate) machine: Machine,
    /// The last entry that the machine contains.
    pub(crate) applied_index: u64,
    pub(crate) liveness: Liveness,
    pub(crate) health_reports: HealthReports,
    pub(crate) environment: Environment,
    pub(crate) renewal: Renewal,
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
            catch_up: CatchUp::default(),
            renewal: Renewal::default(),
            consensus,
            machine: Machine::new(hosting, view).with_history(config.keeps_history && !witness),
            applied_index: 0,
            liveness: Liveness::default(),
            health_reports: HealthReports::new(config.heartbeat),
            environment: Environment::Checked,
            config,
        }
    }

    pub(crate) const fn facts(&self) -> Facts<'_> {
        let Self { config, phase, clock, consensus, machine, liveness, health_reports, .. } = self;
        let environment = &self.environment;
        Facts {
            config,
            phase: *phase,
            clock,
            consensus,
            machine,
            liveness,
            health_reports,
            environment,
            renewal: &self.renewal,
            catch_up: &self.catch_up,
        }
    }

    /// Takes the health reports that have arrived, and derives the agreed time. The clock must have advanced.
    pub(crate) fn agree_on_time(&mut self) {
        let me = self.id();
        let Self { clock, health_reports, machine, .. } = self;
        let state = machine.state();
        health_reports.turn(&state.view, clock.now());
        // Until a cluster is established, its only voter is no majority of its founders.
        if !self.phase.has_joined() || state.view.is_provisional() {
            return;
        }
        let own = Reading { offset_ms: clock.own_offset_ms(), delay_max_ms: 0 };
        let read = |id| if id == me { Some(own) } else { Some(health_reports.of(id)?.clock()) };
        let readings = state.view.voters().filter_map(|voter| read(voter.id));
        clock.agree(readings, state.view.voters().count(), state.time_ms);
    }

    /// Returns the command with which this leader renews the ready-made classes, if that is due.
    pub(crate) fn advance_renewal(&mut self) -> Option<Command> {
        let now = self.now();
        self.renewal.follow(&self.machine, now);
        let facts = self.facts();
        let may_propose = facts.is_established_serving_leader() && facts.can_renew();
        if may_propose { self.renewal.next_command(now) } else { None }
    }

    pub(crate) fn proposing<'a>(&'a mut self, actions: &'a mut Actions) -> Proposing<'a> {
        let leader = if self.facts().is_serving_leader() {
            Leader::ThisReplica
        } else {
            self.facts().serving_leader().map_or(Leader::Unknown, Leader::Other)
        };
        let runs_methods =
            self.environment == Environment::Checked && !self.facts().awaits_renewal();
        let Self { config, machine, clock, catch_up, consensus, .. } = self;
        Proposing { config, machine, leader, runs_methods, clock, catch_up, consensus, actions }
    }

    pub(crate) const fn capturing<'a>(&'a mut self, actions: &'a mut Actions) -> Capturing<'a> {
        let Self { config, phase, clock, consensus, machine, .. } = self;
        Capturing { config, phase: *phase, clock, consensus, machine, actions }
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

    pub(crate) fn set_phase(&mut self, phase: Phase) {
        debug_assert!(self.phase != Phase::Stopped || phase == Phase::Stopped, "a stop is final");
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

    pub(crate) const fn is_witness(&self) -> bool {
        self.config.member.witness
    }

    /// Records the process that speaks for that replica, and watches it. Returns whether it is a new
    /// one.
    pub(crate) fn record_process(&mut self, member: &Member, actions: &mut Actions) -> bool {
        // Without a process to watch, the member is never proven dead in this way.
        let process = member.process.clone().unwrap_or_default();
        let is_new = member.id != self.id() && self.liveness.add_process(member.id, &process);
        if is_new && process != Process::default() {
            actions.push(Action::WatchProcess(member.id, process));
        }
        is_new
    }

    /// A connection to that address was accepted, or failed without a refusal.
    pub(crate) fn not_refused(&mut self, address: &Address) {
        for id in self.facts().members_at(address) {
            self.liveness.not_refused(id);
        }
    }

    /// A connection to that address has failed. `refused`: the host answered that nothing listens
    /// there. Returns the members that are now proven dead.
    pub(crate) fn connection_failed(
        &mut self,
        address: &Address,
        refused: bool,
        actions: &mut Actions,
    ) -> Vec<ReplicaId> {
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
        let mut dead = self.facts().members_at(address);
        dead.retain(|id| self.liveness.refused(*id, now, own));
        if !dead.is_empty() {
            let text = format!("{address} refuses connections: its replica is dead");
            actions.note(Level::WARN, text);
        }
        dead
    }

    /// Creates the fork point of a view. Its id is different in each view and each process.
    pub(crate) fn fork(&self, cause: Cause, term: u64) -> ForkPoint {
        let id = Random(self.config.seed ^ self.view().number).next();
        ForkPoint { id, since_ms: self.clock.wall_ms(), cause, term }
    }
}

fn timing(config: &Config) -> Timing {
    Timing::new(config.tick, config.election_timeout, config.heartbeat)
}
