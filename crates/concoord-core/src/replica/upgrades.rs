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
//!    code. Once the call is applied, the upgrade is *pending*. Replicas still apply entries, but the
//!    state machine queues (*defers*) all steps of hosted objects. Reads of these objects wait, too.
//!    Built-in objects and sessions continue.
//! 2. Each replica prepares: it copies its hosted objects to a second worker, which migrates them
//!    to the new code. The replica resends the result to the leader until the upgrade ends.
//! 3. The leader proposes its decision as [`Command::EndUpgrade`]. A commit needs a successful
//!    migration on all reachable members, including learners that have the state, and on a majority
//!    of the voters. Witnesses count in neither condition. The leader aborts if a migration fails
//!    or times out, or if too few voters are reachable.
//! 4. At a commit, the second worker replaces the first one. At an abort, the second worker is
//!    killed. In both cases the deferred steps then run.
//!
//! # Classes
//!
//! The same steps add, rename and remove classes. The first worker renames and drops objects while
//! it writes its copy, and the state machine changes its catalog at the commit. Deferred calls then
//! get the new name of their class, or are refused if it has gone. To prepare for an embedded class,
//! a replica checks that its program has it.
//!
//! # Invariants
//!
//! - The hosted objects don't change while an upgrade is pending. So all replicas migrate the same
//!   state, even at different times. The state machine ignores checkpoints meanwhile: a checkpoint
//!   reloads the objects, which reorders Python sets.
//! - The pending upgrade and its deferred steps are replicated state. A replica that restarts, or
//!   installs a snapshot, continues at step 2.
//! - A migration changes only a copy, so an abort has nothing to undo.
//!
//! # Failures
//!
//! - The leader dies: the replicas report to the next one, which decides.
//! - The operator cancels the call, or its session ends: the state machine aborts the upgrade.
//! - The deferred steps exceed their size limit: the state machine aborts the upgrade.
//! - A replica applies the commit before it has prepared: later steps wait for its migration. If
//!   that fails, the replica joins again and installs the migrated state of the others.
//!
//! # Examples
//!
//! `tests/golden` shows these cases message by message:
//!
//! - `upgrade.txt`: a call waits for an upgrade
//! - `upgrade_fails.txt`: the migration fails on one replica
//! - `upgrade_leader_dies.txt`: the next leader decides

use std::collections::BTreeMap;
use std::time::Duration;

use concoord_protocol::code::{UpgradeError, UpgradeId};
use concoord_protocol::error::ExternalError;
use concoord_protocol::view::{ReplicaId, Role};

use crate::format::entry::Command;
use crate::machine::check_registered;
use crate::peer::PeerMessage;
use crate::replica::base::{Actions, Facts};
use crate::replica::events::CodeAction;

#[derive(Default)]
pub(crate) struct Upgrades {
    preparation: Option<Preparation>,
}

/// The first phase of the pending upgrade, as this replica sees it.
struct Preparation {
    id: UpgradeId,
    /// The local time after which this replica aborts the upgrade, if it leads. The timeout counts
    /// from the start of this replica's own migration.
    deadline: Duration,
    /// The results of the migration: this replica's own, and those that its peers have reported.
    results: BTreeMap<ReplicaId, Result<(), ExternalError>>,
}

impl Upgrades {
    /// Starts the migration if an upgrade has begun. Call it after each entry and each snapshot.
    pub(crate) fn prepare(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        let Some(migration) = facts.machine.pending_upgrade() else {
            self.preparation = None;
            return;
        };
        let id = migration.id;
        if self.preparation.as_ref().is_none_or(|preparation| preparation.id != id) {
            let deadline = facts.now().saturating_add(migration.timeout);
            let mut results = BTreeMap::new();
            match check_registered(&migration.changes.embedded, facts.machine.classes()) {
                Ok(()) if migration.code != *facts.machine.code() => {
                    let prepare = CodeAction::Prepare(migration.clone(), facts.view().version);
                    actions.push(prepare.into());
                }
                // There is nothing to migrate.
                checked => {
                    results.extend([(facts.id(), checked.map_err(|it| it.to_string().into()))]);
                }
            }
            self.preparation = Some(Preparation { id, deadline, results });
        }
    }

    /// A snapshot has replaced the hosted objects, which cancels their migration. Starts it again
    /// if the snapshot contains a pending upgrade.
    pub(crate) fn snapshot_installed(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        self.preparation = None;
        self.prepare(facts, actions);
    }

    /// Records the result of a migration, on this replica or on another one.
    pub(crate) fn record(
        &mut self,
        of: ReplicaId,
        id: UpgradeId,
        result: Result<(), ExternalError>,
    ) {
        if let Some(preparation) = self.preparation.as_mut().filter(|it| it.id == id) {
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
        if facts.is_serving_leader() {
            return Some(Command::EndUpgrade(preparation.id, preparation.decide(facts)?));
        }
        let result = preparation.results.get(&facts.id())?.clone();
        actions.send(facts.serving_leader()?, PeerMessage::Prepared(preparation.id, result));
        None
    }
}

impl Preparation {
    /// Returns `Ok` to commit, `Err` to abort, and `None` to wait for more results.
    fn decide(&self, facts: Facts<'_>) -> Option<Result<(), UpgradeError>> {
        let view = facts.view();
        let mut awaited = None;
        for (member, role) in view.members.iter().filter(|(member, _)| !member.witness) {
            // Don't wait for a learner without state. Its first snapshot may need a checkpoint, and
            // checkpoints wait for the end of this upgrade.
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
        if let Some(address) = awaited {
            return (facts.now() >= self.deadline).then_some(Err(UpgradeError::TimedOut(address)));
        }
        let prepared = view.voters_with_objects().filter(|it| self.results.contains_key(&it.id));
        let is_majority = 2 * prepared.count() > view.voters_with_objects().count();
        Some(if is_majority { Ok(()) } else { Err(UpgradeError::NoMajority) })
    }
}
