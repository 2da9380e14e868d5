//! Replicas that *await an upgrade*: the cluster's code does not run in their *environment*, which is
//! the Python and the packages of their host.
//!
//! # Problem
//!
//! A rolling update replaces the environment of one host after the other, and leaves no host with both.
//! But all replicas must run each call in the same environment, and must switch at the same entry.
//!
//! # Steps
//!
//! ```text
//!                    A        B        C
//!  before            runs     runs     runs
//!  A is updated      awaits   runs     runs     A is ready
//!  B is updated      awaits   awaits   runs     neither is ready, so the rollout stops
//!  the conversion    runs     runs     awaits   all are ready
//!  C is updated      runs     runs     runs
//! ```
//!
//! 1. A replica whose worker can't load the code stays a voter. It applies the log, and its steps wait
//!    in the journal as they would for an endlessly slow worker. It sends its clients to the leader.
//! 2. At each comparison, the replica takes the leader's checkpoint by a repair (`health::copies`). That
//!    empties the journal and shortens the log.
//! 3. An operator requests a *conversion*: an upgrade (`upgrades`) in which each replica migrates the
//!    records in its store, without a worker that has the old code. Repairs are frequent meanwhile, and
//!    the migration follows their changes.
//! 4. The entry that pauses the hosted calls is a comparison. After that last repair, the store has all
//!    steps, and the replica finishes its migration.
//! 5. The leader commits once most voters with objects have prepared. These replicas run methods from
//!    then on. All others await, until a repair has given them the converted objects and the code loads.
//!
//! If no voter runs methods, nobody can make the checkpoint of step 4. Each replica then converts its
//! own last checkpoint, and runs the later steps with the new code, as a folder does. The request says
//! which steps the operator allows ([`Repeats`]).
//!
//! # Invariants
//!
//! - Whether a replica may convert its store depends only on that store and on the log
//!   ([`check_store`]). So a replica that has prepared can convert again after a crash.
//! - A checkpoint has the records of its own code. The checkpoints between repeated steps are left out.
//! - A leader without a worker logs no hosted call. So an outage adds no calls to repeat.
//! - A replica that awaits never continues alone, and removes no silent member. That member may have
//!   the only worker.
//!
//! # Failures
//!
//! - The last voter with a worker fails: hosted calls wait, and built-in objects continue. The log of a
//!   majority has all answered calls.
//! - That voter fails in the pause, before the last repair: the upgrade times out.
//! - Too few voters have the new environment, or a migration fails: the upgrade is aborted, and has
//!   changed only drafts.
//! - A host gets its old environment back: its worker starts from the last repair.

use concoord_protocol::code::Repeats;
use concoord_protocol::error::ExternalError;
use concoord_protocol::message::{Request, Status};
use concoord_protocol::view::ReplicaId;

use crate::replica::base::{Environment, Facts};
use crate::replica::readiness::NotReady;

/// Why a replica awaits after a conversion in which it has taken no part.
pub(crate) const NOT_CONVERTED: &str =
    "the cluster has switched to another Python or other packages";

/// A replica that awaits is ready while this many other voters run methods. A rollout then stops one of
/// those voters, and one is left.
const RUNNING_VOTERS_MIN: usize = 2;

/// The most characters of a reason that a status or a report contains. The log has the whole reason.
const REASON_CHARS_MAX: usize = 500;

/// Why a conversion may not start from the store of this replica.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UnfitStore {
    #[error("it still runs methods with the old Python and packages")]
    HasWorker,
    #[error("it lacks the last checkpoint of the leader")]
    Outdated,
    #[error(
        "its last checkpoint is older than the last upgrade: give one host its former Python and \
         packages back"
    )]
    PredatesUpgrade,
    #[error(
        "its last calls ({0}) must run again. `concoord upgrade {option}` runs them with the new \
         Python and packages, which may compute other results",
        option = Repeats::CALLS_OPTION
    )]
    LacksCalls(u64),
}

/// Checks that this replica may convert its store, and then run the steps that the store lacks.
pub(crate) fn check_store(repeats: Repeats, facts: Facts<'_>) -> Result<(), UnfitStore> {
    let steps = facts.machine.steps();
    let since_load = steps.since_load();
    // A replica that replays its log does not know yet that it awaits, but it has run no step either.
    if steps.ended() > 0 && !facts.awaits_upgrade() {
        return Err(UnfitStore::HasWorker);
    }
    match repeats {
        Repeats::Nothing if since_load.has_steps => Err(UnfitStore::Outdated),
        _ if since_load.has_new_code => Err(UnfitStore::PredatesUpgrade),
        Repeats::Timers if since_load.answering_steps > 0 => {
            Err(UnfitStore::LacksCalls(since_load.answering_steps))
        }
        Repeats::Nothing | Repeats::Timers | Repeats::Calls => Ok(()),
    }
}

/// Returns why a rollout must not go on to the next host, if this replica awaits an upgrade.
pub(crate) fn not_ready(facts: Facts<'_>) -> Option<NotReady> {
    if !facts.awaits_upgrade() {
        return None;
    }
    let runs_methods =
        |id: &ReplicaId| facts.health_reports.of(*id).is_some_and(|it| it.report.worker.is_some());
    let running = facts.other_voters_with_objects().filter(runs_methods).count();
    if running < RUNNING_VOTERS_MIN {
        Some(NotReady::FewRunMethods(running))
    } else if !facts.config.awaits_upgrade {
        Some(NotReady::LeftBehind)
    } else {
        None
    }
}

/// Whether this replica awaits an upgrade, and so refuses that request. As a leader it takes calls,
/// since no other replica may be left for locks and for the upgrade itself.
pub(crate) fn refuses(request: &Request, facts: Facts<'_>) -> bool {
    let needs_checkpoint = matches!(request, Request::Backup | Request::Tables(_));
    facts.awaits_as_follower() || facts.awaits_upgrade() && needs_checkpoint
}

/// Returns the reason for the status of this replica. `not_ready` is empty if the replica is ready.
pub(crate) fn explain(not_ready: String, facts: Facts<'_>) -> String {
    let Environment::Other(cause) = facts.environment else { return not_ready };
    let awaits = format!("{} ({})", Status::AWAITS_UPGRADE, summary(cause));
    if not_ready.is_empty() { awaits } else { format!("{awaits}; {not_ready}") }
}

/// Returns the log message of a replica that begins to await an upgrade.
pub(crate) fn notice(reason: &ExternalError) -> String {
    format!(
        "this replica awaits an upgrade: it stores the log and votes, but runs no methods, and is \
         ready only while two other voters run methods. That is expected during a rolling update of \
         Python or packages. The cause: {reason}"
    )
}

/// Returns the first line of a reason, shortened.
pub(crate) fn summary(reason: &ExternalError) -> String {
    reason.to_string().chars().take_while(|it| *it != '\n').take(REASON_CHARS_MAX).collect()
}
