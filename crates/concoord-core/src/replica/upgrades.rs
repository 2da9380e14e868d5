//! Upgrades: all replicas switch to new code for the hosted classes, at the same entry.
//!
//! # Problem
//!
//! Two versions of a class may return different results, so all replicas must run each call with
//! the same version. The new version must also convert the existing objects. This *migration* is
//! user code. It may fail, even on only one host.
//!
//! # Steps
//!
//! An upgrade is a two-phase commit. The leader is the coordinator, and the log stores its
//! decision. Below, *commit* means that decision, not the commit of an entry in Raft. A *step* is
//! one operation on an object: a call, a timer that fires, or the end of a session.
//!
//! 1. An operator calls [`Upgrade`](concoord_protocol::operation::Operation::Upgrade) with the new
//!    code. Once the call is applied, the upgrade is *pending*, and calls continue.
//! 2. On each replica, a second worker migrates the stored objects into drafts, and again those that
//!    later checkpoints change. The replica reports to the leader when few are left.
//! 3. The leader proposes [`Command::PauseForUpgrade`], which is a checkpoint. From then on the state
//!    machine queues (*defers*) all steps of hosted objects. Reads of these objects wait, too.
//!    Built-in objects and sessions continue.
//! 4. Each replica prepares: it migrates the objects that are left, and reports again. It resends
//!    its reports until the upgrade ends.
//! 5. The leader proposes its decision as [`Command::EndUpgrade`]. The pause and the commit each need
//!    a success on all reachable members, including learners that have the state, and on a majority
//!    of the voters. Witnesses count in neither condition. The leader aborts if a migration fails,
//!    if the pause takes too long, or if too few voters are reachable.
//! 6. At a commit, the second worker replaces the first one, and the next checkpoint makes the drafts
//!    the state. At an abort, both are dropped. In both cases the deferred steps then run.
//!
//! The pause begins at once if the code stays the same, in version 1, and in the upgrade with which the
//! leader renews the ready-made classes (`base::renewal`). A *rehearsal* takes all steps, and the state
//! machine treats its commit as an abort.
//!
//! # Spared classes
//!
//! From version 3 on, a class keeps its table if the new code reads all types in it as they are. Each
//! replica judges that by its own list of these types, which has all of them and possibly more. So if any
//! replica spares a class in the pause, that is right for all. But all must do the same, since a
//! migration may reorder sets. The reports of step 4 name the spared classes, and the commit has their
//! union. A replica that has reported then at most drops a draft. Any other may have to migrate more.
//!
//! # Classes
//!
//! An upgrade also adds, renames and removes classes. Objects are migrated only if a file or a package
//! has changed, or their class is renamed. The state machine changes its catalog at the commit.
//! Deferred calls then get the new name of their class, or are refused if it has gone. To prepare for
//! an embedded class, a replica checks that its program has it.
//!
//! # Replicas that can't take part
//!
//! A replica may report that it is *unable*, for example because it awaits an upgrade
//! (`awaiting`). The leader neither waits for such a replica nor aborts for it, but still needs the
//! majority of step 5. After the commit, a repair gives the replica the migrated objects.
//!
//! # Invariants
//!
//! - The migration of an object depends only on its last record and on the upgrade. The records don't
//!   change during the pause. So all replicas get the same result, even at different times.
//! - The pending upgrade and its deferred steps are replicated state. A replica that restarts, or
//!   installs a snapshot, continues at step 2.
//! - A migration changes only drafts, so an abort has nothing to undo.
//!
//! # Failures
//!
//! - The leader dies: the replicas report to the next one, which decides.
//! - The operator cancels the call, or its session ends: the state machine aborts the upgrade.
//! - The operator of a replica that [stays alone](super::Config::stays_alone) is not connected: the
//!   replica aborts the upgrade, and does not wait until the session expires.
//! - The deferred steps exceed their size limit: the state machine aborts the upgrade.
//! - A replica applies the commit before it has prepared: later steps wait for its migration. If
//!   that fails, a repair gives the replica the migrated state of the leader.
//!
//! # Examples
//!
//! `tests/golden` shows these cases message by message:
//!
//! - `upgrade.txt`: calls continue during the migration, and wait in the pause
//! - `upgrade_fails.txt`: the migration fails on one replica
//! - `upgrade_leader_dies.txt`: the next leader decides

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use concoord_protocol::call::CallId;
use concoord_protocol::code::{Migration, Repeats, UpgradeError, UpgradeId};
use concoord_protocol::error::ExternalError;
use concoord_protocol::view::{ReplicaId, Role};

use crate::format::entry::Command;
use crate::machine::check_registered;
use crate::peer::PeerMessage;
use crate::replica::awaiting::{self, UnfitStore};
use crate::replica::base::{Actions, Environment, Facts};
use crate::replica::events::CodeAction;

#[derive(Default)]
pub(crate) struct Upgrades {
    preparation: Option<Preparation>,
}

/// The two parts of a migration.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Background,
    Pause,
}

/// Whether a conversion can rely on the records in the store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoreUse {
    Settled,
    /// A repair or a snapshot is about to replace the records.
    Replacing,
}

/// What happens on this replica if the pending conversion is committed now.
pub(crate) enum AtCommit {
    Converts,
    /// The store is fit, but the new code has not loaded here so far, for this reason.
    LacksEnvironment(ExternalError),
    /// Only a repair can give this replica the converted objects.
    LacksObjects,
}

/// How far the server is with the conversion of this replica's store.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Converting {
    NotBegun,
    Begun,
    /// The records no longer change.
    Finishing,
}

/// A stage of the pending upgrade, as this replica sees it.
struct Preparation {
    id: UpgradeId,
    stage: Stage,
    /// The local time after which this replica aborts the upgrade, if it leads. The timeout counts
    /// from when it has applied the pause.
    deadline: Duration,
    /// The results of the stage: this replica's own, and those that its peers have reported.
    results: BTreeMap<ReplicaId, Result<(), ExternalError>>,
    /// The classes that any of them has spared.
    spared: BTreeSet<String>,
    /// The replicas that have reported that they can't take part, each with its reason.
    unable: BTreeMap<ReplicaId, ExternalError>,
    converting: Converting,
}

impl Upgrades {
    /// Starts the next stage of the migration, if there is one. Call it after each entry and each
    /// snapshot.
    pub(crate) fn prepare(&mut self, store: StoreUse, facts: Facts<'_>, actions: &mut Actions) {
        let Some(migration) = facts.machine.pending_upgrade() else {
            self.preparation = None;
            return;
        };
        self.begin_stage(migration, facts, actions);
        if let Some(preparation) = &mut self.preparation
            && let Some(repeats) = conversion(facts)
        {
            preparation.convert(migration, repeats, store, facts, actions);
        }
    }

    fn begin_stage(&mut self, migration: &Migration, facts: Facts<'_>, actions: &mut Actions) {
        let (id, state) = (migration.id, facts.machine.state());
        let stage = if state.is_paused() { Stage::Pause } else { Stage::Background };
        let begun = self.preparation.as_ref().filter(|it| it.id == id).map(|it| it.stage);
        if begun == Some(stage) {
            return;
        }
        let mut results = BTreeMap::new();
        match check_registered(&migration.changes.embedded, facts.machine.classes()) {
            // `Preparation::convert` begins it.
            Ok(()) if conversion(facts).is_some() => {}
            Ok(()) if migration.code != *facts.machine.code() && state.has_store() => {
                let migrate = || CodeAction::Migrate(migration.clone(), state.view.version).into();
                actions.extend(begun.is_none().then(migrate));
                actions.extend(state.is_paused().then(|| CodeAction::Finish.into()));
            }
            Ok(()) if migration.code != *facts.machine.code() => {
                actions.push(CodeAction::Prepare(migration.clone()).into());
            }
            // There is nothing to migrate.
            checked => results.extend([(facts.id(), checked.map_err(|it| it.to_string().into()))]),
        }
        let timeout = if state.is_paused() { migration.timeout } else { Duration::MAX };
        let deadline = facts.now().saturating_add(timeout);
        let earlier = self.preparation.take().filter(|it| it.id == id);
        let converting = earlier.as_ref().map_or(Converting::NotBegun, |it| it.converting);
        let unable = earlier.map(|it| it.unable).unwrap_or_default();
        let spared = BTreeSet::new();
        self.preparation =
            Some(Preparation { id, stage, deadline, results, spared, unable, converting });
    }

    /// A snapshot has replaced the hosted objects. That cancels their migration, except for a conversion
    /// that is not finishing yet. Call [`Upgrades::prepare`] next.
    pub(crate) fn snapshot_installed(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        let Some(preparation) = self.preparation.take_if(|it| it.converting == Converting::Begun)
        else {
            self.preparation = None;
            return;
        };
        if facts.machine.pending_upgrade().is_some_and(|it| it.id == preparation.id) {
            self.preparation =
                Some(Preparation { converting: Converting::NotBegun, ..preparation });
        } else {
            actions.push(CodeAction::Abort.into());
        }
    }

    /// Returns what a commit would mean for this replica; `None` unless a conversion is pending.
    pub(crate) fn at_commit(&self, facts: Facts<'_>) -> Option<AtCommit> {
        let repeats = conversion(facts)?;
        let preparation = self.preparation.as_ref()?;
        if preparation.converting != Converting::Finishing
            || awaiting::check_store(repeats, facts).is_err()
        {
            return Some(AtCommit::LacksObjects);
        }
        let reason = preparation.unable.get(&facts.id()).cloned();
        Some(reason.map_or(AtCommit::Converts, AtCommit::LacksEnvironment))
    }

    /// Records that a replica can't take part in an upgrade.
    pub(crate) fn record_inability(&mut self, of: ReplicaId, id: UpgradeId, reason: ExternalError) {
        if let Some(preparation) = self.preparation.as_mut().filter(|it| it.id == id) {
            preparation.results.remove(&of);
            preparation.unable.insert(of, reason);
        }
    }

    /// Notes that a replica has found these classes to need no migration, in the pause.
    pub(crate) fn spare(&mut self, id: UpgradeId, classes: BTreeSet<String>) {
        if let Some(preparation) = self.preparation.as_mut().filter(|it| it.id == id) {
            preparation.spared.extend(classes);
        }
    }

    /// Records the result of a migration, on this replica or on another one.
    pub(crate) fn record(
        &mut self,
        of: ReplicaId,
        (id, stage): (UpgradeId, Stage),
        result: Result<(), ExternalError>,
    ) {
        if let Some(preparation) = self.preparation.as_mut().filter(|it| it.id == id)
            && (preparation.stage == stage || result.is_err())
        {
            preparation.unable.remove(&of);
            preparation.results.insert(of, result);
        }
    }

    /// At a follower, reports its result to the leader. At the leader, returns the decision to
    /// propose, if there is one. A report or a proposal may be lost, so the replica calls this
    /// regularly.
    pub(crate) fn report_or_decide(
        &self,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<Command> {
        let preparation = self.preparation.as_ref()?;
        let spared = &preparation.spared;
        if facts.is_serving_leader() {
            return Some(match (preparation.stage, preparation.decide(facts)?) {
                (Stage::Background, Ok(())) => Command::PauseForUpgrade(preparation.id),
                (Stage::Pause, Ok(())) if !spared.is_empty() => {
                    Command::CommitSparing(preparation.id, spared.clone())
                }
                (_, decision) => Command::EndUpgrade(preparation.id, decision),
            });
        }
        if let Some(reason) = preparation.inability_of(facts.id(), facts) {
            actions.send(facts.serving_leader()?, PeerMessage::Unable(preparation.id, reason));
            return None;
        }
        let result = preparation.results.get(&facts.id())?.clone();
        let report = match preparation.stage {
            Stage::Background => PeerMessage::Migrated(preparation.id, result),
            Stage::Pause if result.is_ok() && !spared.is_empty() => {
                PeerMessage::PreparedSparing(preparation.id, spared.clone())
            }
            Stage::Pause => PeerMessage::Prepared(preparation.id, result),
        };
        actions.send(facts.serving_leader()?, report);
        None
    }
}

/// Returns the decision to abort an upgrade whose operator has gone, if this replica stays alone.
///
/// The operator's session outlives a kill of the operator, and also a restart of the replica. The
/// upgrade could otherwise succeed under the next program, which may have the old files again.
pub(crate) fn cancel_if_abandoned(
    facts: Facts<'_>,
    is_awaited: impl FnOnce(CallId) -> bool,
) -> Option<Command> {
    let upgrade = facts.machine.state().upgrade.as_ref()?;
    // In a cluster, the operator might be connected to another member.
    let is_abandoned =
        facts.serves_folder() && facts.is_serving_leader() && !is_awaited(upgrade.operator()?);
    is_abandoned.then_some(Command::EndUpgrade(upgrade.migration.id, Err(UpgradeError::Cancelled)))
}

/// Returns what the pending upgrade may repeat, if it is a conversion to other code.
fn conversion(facts: Facts<'_>) -> Option<Repeats> {
    let migration = facts.machine.pending_upgrade()?;
    let repeats = migration.options.conversion?;
    if migration.code == *facts.machine.code() { None } else { Some(repeats) }
}

impl Preparation {
    /// Begins the conversion of the store, and finishes it in the pause once the store is fit.
    fn convert(
        &mut self,
        migration: &Migration,
        repeats: Repeats,
        store: StoreUse,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        let fitness = awaiting::check_store(repeats, facts);
        // The records of an outdated store are worth converting, since a repair changes only a few.
        let is_useful = matches!(fitness, Ok(()) | Err(UnfitStore::Outdated))
            && !facts.machine.steps().since_load().has_new_code;
        if self.converting == Converting::NotBegun && is_useful {
            self.converting = Converting::Begun;
            actions.push(CodeAction::Convert(migration.clone(), facts.view().version).into());
        }
        let is_final = self.stage == Stage::Pause && store == StoreUse::Settled && fitness.is_ok();
        if self.converting == Converting::Begun && is_final {
            self.converting = Converting::Finishing;
            actions.push(CodeAction::Finish.into());
        }
    }

    /// Returns why that replica can't take part, if it can't.
    fn inability_of(&self, id: ReplicaId, facts: Facts<'_>) -> Option<ExternalError> {
        let reported = self.unable.get(&id).map(|it| awaiting::summary(it).into());
        if id != facts.id() {
            return reported;
        }
        if let Some(repeats) = conversion(facts) {
            return match awaiting::check_store(repeats, facts) {
                Ok(()) | Err(UnfitStore::Outdated) => reported,
                Err(unfit) => reported.or_else(|| Some(unfit.to_string().into())),
            };
        }
        // An ordinary migration needs the old worker.
        let Environment::Other(reason) = facts.environment else { return None };
        let migrates = facts.machine.pending_upgrade()?.code != *facts.machine.code();
        migrates.then(|| awaiting::summary(reason).into())
    }

    /// Returns `Ok` to go on, `Err` to abort, and `None` to wait for more results.
    fn decide(&self, facts: Facts<'_>) -> Option<Result<(), UpgradeError>> {
        let view = facts.view();
        let mut awaited = None;
        let mut unable = Vec::new();
        for (member, role) in view.members.iter().filter(|(member, _)| !member.witness) {
            if let Some(reason) = self.inability_of(member.id, facts) {
                unable.push(format!("{}: {reason}", member.address));
                continue;
            }
            // Don't wait for a learner without state: it has nothing to migrate.
            let lacks_state = *role == Role::Learner && facts.consensus.matched(member.id) == 0;
            match self.results.get(&member.id) {
                Some(Err(reason)) => {
                    let error =
                        UpgradeError::MigrationFailed(member.address.clone(), reason.clone());
                    return Some(Err(error));
                }
                None if member.id == facts.id()
                    || facts.is_reachable(member.id) && !lacks_state =>
                {
                    awaited = Some(member.address.clone());
                }
                Some(Ok(())) | None => {}
            }
        }
        let has_prepared =
            |id| self.results.contains_key(&id) && self.inability_of(id, facts).is_none();
        let prepared = view.voters_with_objects().filter(|it| has_prepared(it.id));
        let is_majority = 2 * prepared.count() > view.voters_with_objects().count();
        // All hosted calls wait for the whole migration of a renewal, so it waits for no slow member.
        let is_enough = facts.is_renewing() && is_majority && has_prepared(facts.id());
        if let Some(address) = awaited
            && !is_enough
        {
            return (facts.now() >= self.deadline).then_some(Err(UpgradeError::TimedOut(address)));
        }
        Some(if is_majority {
            Ok(())
        } else if unable.is_empty() {
            Err(UpgradeError::NoMajority)
        } else {
            Err(UpgradeError::TooFewAble(unable.join("\n")))
        })
    }
}
