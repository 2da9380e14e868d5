//! Why a replica answers no calls, or should not lead.
//!
//! Components decide by these values. They become text when an operator or a client reads them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use concoord_protocol::address::Address;
use concoord_protocol::error::ExternalError;
use concoord_protocol::host::{ELECTING, FORCE_SOLO_ADVICE, HostFault};
use concoord_protocol::view::{ReplicaId, View};

use crate::peer::HealthProblem;

/// How long a reported problem of a member counts. The member repeats the report.
const PROBLEM_TIMEOUT: Duration = Duration::from_secs(4);

/// Why a replica answers no calls now. [`Health`](crate::replica::health::Health) finds out. Other components
/// get it as `not_ready`; `None` means that calls are answered.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum NotReady {
    Starting,
    Joining,
    /// The cluster is provisional.
    Founding,
    Stopping,
    /// A witness that will vote once two replicas with objects do.
    SpareWitness,
    CatchingUp,
    /// The first worker has not loaded the code yet, so the environment may not fit.
    LoadingCode,
    /// The replica awaits an upgrade, and only this many other voters run methods.
    FewRunMethods(usize),
    /// The replica has no worker since an upgrade, and is not configured to await the next one.
    LeftBehind,
    NoMember,
    /// Its store is damaged or differs. It waits for its removal, and then joins again.
    DiscardsStore,
    /// At the leader: a voter is leaving, and without it these are missing for a quorum.
    NeedsLeavingVoter(Vec<Address>),
    Unhealthy(Problem),
    WitnessLeads(LeadingWitness),
    /// The commit index has not advanced for this time, since these voters accept no entries.
    StuckLog(Duration, Vec<Address>),
    /// This leader has not committed an entry of its term.
    NewLeader,
    /// The cluster version must be raised before any call.
    OldVersion,
    /// The ready-made classes get the source of this release.
    Renewing,
    Electing,
    /// The link to or from this leader is broken. It serves with other members.
    CutOff(Address),
    /// These voters are silent, but an election may still succeed.
    NoQuorumYet(MissingVoters),
    NoQuorum(MissingVoters),
}

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Starting => "the replica is starting",
            Self::Joining => "the replica is joining its cluster",
            Self::Founding => "the new cluster waits for all replicas in -b",
            Self::Stopping => "the replica is stopping",
            Self::SpareWitness => "the witness will vote once two replicas with objects do",
            Self::CatchingUp => "the replica is catching up with its cluster",
            Self::LoadingCode => "the replica is loading the cluster's code",
            Self::FewRunMethods(0) => "no voter runs methods, so hosted calls wait",
            Self::FewRunMethods(_) => {
                "only one other voter runs methods, and that voter must not be stopped"
            }
            Self::LeftBehind => "the replica was started without --await-upgrade",
            Self::NoMember => "the replica is no longer a member",
            Self::DiscardsStore => {
                "the store is damaged; the replica copies the state once the others have a quorum \
                 without it"
            }
            Self::NeedsLeavingVoter(silent) => {
                return write!(
                    f,
                    "no quorum: a replica is leaving or must copy the state, and {} can't be \
                     reached. Start it, or remove it with `concoord members remove`",
                    list(silent)
                );
            }
            Self::NewLeader => "the replica has just become the leader",
            Self::OldVersion => "the replicas are raising the cluster version of their stored data",
            Self::Renewing => "the replicas are updating their ready-made classes, such as Jobs",
            Self::Electing => ELECTING,
            Self::CutOff(leader) => {
                return write!(
                    f,
                    "its link with the leader {leader} is cut, or drops large packets"
                );
            }
            Self::Unhealthy(problem) => return problem.fmt(f),
            Self::WitnessLeads(witness) => return witness.fmt(f),
            Self::StuckLog(taken, lacking) => {
                return write!(
                    f,
                    "no entry was committed for {:.0} s: {} did not accept the log",
                    taken.as_secs_f64(),
                    list(lacking)
                );
            }
            Self::NoQuorumYet(missing) => return write!(f, "no quorum: {missing}"),
            Self::NoQuorum(missing) => return write!(f, "no quorum: {missing}{FORCE_SOLO_ADVICE}"),
        })
    }
}

/// A problem of this replica.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Problem {
    /// Its objects have diverged. The text names the first difference, as in ` at entry 23, a call
    /// of a.B.c`, or is empty.
    Diverged(String),
    /// It takes the state of the leader, and applies no entries meanwhile.
    Repairing,
    /// No worker can be started, for this reason.
    NoWorker(ExternalError),
    /// The code does not run on this host.
    AwaitsUpgrade,
    /// See [`HealthProblem::NoSpace`].
    NoSpace,
    /// The disk has not confirmed a write for this time.
    SlowDisk(Duration),
    /// The worker has had the same work for this time.
    SlowWorker(Duration),
    /// The host does worse than that of another voter.
    Unfit(HostFault),
}

impl Problem {
    /// Returns the problem as the other replicas learn it.
    pub(crate) const fn kind(&self) -> HealthProblem {
        match self {
            Self::Diverged(_) | Self::Repairing => HealthProblem::NeedsRepair,
            Self::NoWorker(_) | Self::AwaitsUpgrade => HealthProblem::NoWorker,
            Self::NoSpace => HealthProblem::NoSpace,
            Self::Unfit(HostFault::FullDisk) => HealthProblem::FullDisk,
            Self::SlowDisk(_) | Self::SlowWorker(_) | Self::Unfit(_) => HealthProblem::Slow,
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Diverged(first) => {
                write!(f, "objects diverged from the other replicas{first}")
            }
            Self::Unfit(fault) => fault.fmt(f),
            Self::Repairing => f.write_str("the replica takes the state of the leader"),
            Self::AwaitsUpgrade => f.write_str("this replica awaits an upgrade"),
            Self::NoWorker(reason) => write!(f, "the object has no worker: {reason}"),
            Self::NoSpace => f.write_str(
                "the disk has no space for a snapshot; the replica deletes its old state once the \
                 others have a quorum without it",
            ),
            Self::SlowDisk(taken) => {
                write!(f, "the disk has not confirmed a write for {:.1} s", taken.as_secs_f64())
            }
            Self::SlowWorker(taken) => {
                write!(f, "the worker is {:.0} s behind", taken.as_secs_f64())
            }
        }
    }
}

/// The problems that other members have reported, each with its time.
#[derive(Default)]
pub(crate) struct ReportedProblems(BTreeMap<ReplicaId, (HealthProblem, Duration)>);

impl ReportedProblems {
    pub(crate) fn record(&mut self, id: ReplicaId, problem: HealthProblem, now: Duration) {
        self.0.insert(id, (problem, now));
    }

    /// Returns the problem that this member has reported recently.
    pub(crate) fn of(&self, id: ReplicaId, now: Duration) -> Option<HealthProblem> {
        let (problem, reported_at) = self.0.get(&id)?;
        (*reported_at + PROBLEM_TIMEOUT > now).then_some(*problem)
    }

    pub(crate) fn forget(&mut self, id: ReplicaId) {
        self.0.remove(&id);
    }

    /// Forgets the reports of replicas that are no members.
    pub(crate) fn forget_others(&mut self, view: &View) {
        self.0.retain(|id, _| view.member(*id).is_some());
    }
}

/// The voters that are missing for a quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MissingVoters {
    /// The number of voters.
    pub(crate) voters: usize,
    /// The voters that this replica can't reach.
    pub(crate) silent: Vec<Address>,
}

impl fmt::Display for MissingVoters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { voters, silent } = self;
        let needed = voters / 2 + 1 + silent.len() - voters;
        write!(
            f,
            "{} of {voters} replicas can't be reached from this replica ({}); calls continue when \
             {needed} of them can be reached",
            silent.len(),
            list(silent)
        )
    }
}

/// A witness that leads until a replica with objects can.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LeadingWitness {
    pub(crate) address: Address,
    /// Replicas with objects that can't be reached.
    pub(crate) silent: Vec<Address>,
    /// Replicas with objects that lack entries which the witness has deleted.
    pub(crate) left_behind: Vec<Address>,
}

impl fmt::Display for LeadingWitness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, silent, left_behind } = self;
        write!(f, "the witness at {address} leads until a replica with objects has caught up")?;
        let mut separator = ": ";
        for silent in silent {
            write!(f, "{separator}{silent} can't be reached")?;
            separator = ", ";
        }
        for left_behind in left_behind {
            write!(f, "{separator}{left_behind} lacks entries that this witness has deleted")?;
            separator = ", ";
        }
        Ok(())
    }
}

pub(crate) fn list(addresses: &[Address]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Returns the text of a reason; an empty one if there is none.
pub(crate) fn text(reason: Option<impl fmt::Display>) -> String {
    reason.map_or_else(String::new, |reason| reason.to_string())
}
