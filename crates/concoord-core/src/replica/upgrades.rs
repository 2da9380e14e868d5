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
//! 1. An operator calls [`UPGRADE`](concoord_protocol::message::UPGRADE) with the new code. Once the call is
//!    applied, the upgrade is *pending*. Replicas still apply entries, but the state machine queues
//!    (*defers*) all steps of hosted objects. Reads of these objects wait, too. Built-in objects
//!    and sessions continue.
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
//! # Joining
//!
//! A replica that can't run the cluster's code must not become a voter. So members send the code
//! with their welcome, and the new replica asks to join only after its worker has loaded it.
//!
//! # Examples
//!
//! `tests/golden` shows these cases message by message:
//!
//! - `upgrade.txt`: a call waits for an upgrade
//! - `upgrade_fails.txt`: the migration fails on one replica
//! - `upgrade_leader_dies.txt`: the next leader decides

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use concoord_protocol::code::{UpgradeError, UpgradeId};
use concoord_protocol::error::ExternalError;
use concoord_protocol::message::{PeerHello, Welcome};
use concoord_protocol::version::Version;
use concoord_protocol::view::{ReplicaId, Role};

use crate::format::entry::Command;
use crate::machine::check_registered;
use crate::peer::PeerMessage;
use crate::raft::Envelope;
use crate::replica::base::{Base, Phase};
use crate::replica::events::CodeAction;

#[derive(Default)]
pub(crate) struct Upgrades {
    preparation: Option<Preparation>,
    /// Whether the worker of this joining replica is loading the cluster's code.
    is_loading: bool,
    /// Whether a member with objects has welcomed this replica. That welcome contains the cluster's
    /// code if this replica has other code.
    is_code_compared: bool,
    /// Whether the last member that has connected has another default class.
    has_other_default_class: bool,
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
    pub(crate) fn prepare(&mut self, base: &mut Base) {
        let Some(migration) = base.machine.pending_upgrade() else {
            self.preparation = None;
            return;
        };
        let id = migration.id;
        if self.preparation.as_ref().is_none_or(|preparation| preparation.id != id) {
            let deadline = base.now().saturating_add(migration.timeout);
            let mut results = BTreeMap::new();
            match check_registered(&migration.changes.embedded, base.machine.classes()) {
                Ok(()) if migration.code != *base.machine.code() => {
                    let prepare = CodeAction::Prepare(migration.clone(), base.view().version);
                    base.actions.push(prepare.into());
                }
                // There is nothing to migrate.
                checked => {
                    results.extend([(base.id(), checked.map_err(|it| it.to_string().into()))])
                }
            }
            self.preparation = Some(Preparation { id, deadline, results });
        }
    }

    /// A snapshot has replaced the hosted objects, which cancels their migration. Starts it again
    /// if the snapshot contains a pending upgrade.
    pub(crate) fn snapshot_installed(&mut self, base: &mut Base) {
        self.preparation = None;
        self.prepare(base);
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
    pub(crate) fn report_or_decide(&self, base: &mut Base) -> Option<Command> {
        let preparation = self.preparation.as_ref()?;
        if base.is_serving_leader() {
            return Some(Command::EndUpgrade(preparation.id, preparation.decide(base)?));
        }
        let result = preparation.results.get(&base.id())?.clone();
        base.send(base.serving_leader()?, PeerMessage::Prepared(preparation.id, result));
        None
    }

    /// Loads the code in the welcome of a member, if this replica has no state yet.
    pub(crate) fn handle_welcome(&mut self, welcome: &Welcome, base: &mut Base) {
        let Welcome::Peer { member, code, .. } = welcome else { return };
        self.is_code_compared |= !member.witness;
        if let Some(code) = code
            && needs_state(base)
            && code != base.machine.code()
        {
            base.machine.adopt_code(Arc::clone(code));
            let default_class = base.machine.default_class().into();
            base.actions.push(CodeAction::Load(Arc::clone(code), default_class).into());
            self.is_loading = true;
        }
    }

    /// Whether this joining replica must turn that peer away until it has loaded the cluster's
    /// code. A witness sends no code. So after a request through a witness, the leader may connect
    /// before this replica has any.
    pub(crate) fn lacks_code_of(&self, peer: &PeerHello, base: &Base) -> bool {
        let differs = !peer.member.witness && peer.fingerprint != base.machine.code().fingerprint;
        needs_state(base) && (self.is_loading || differs && !self.is_code_compared)
    }

    /// Notes the default class of a peer whose connection was accepted.
    pub(crate) fn compare_default_class(&mut self, peer: &PeerHello, base: &Base) {
        if peer.view_id.is_some() && !peer.member.witness {
            self.has_other_default_class = peer.class != base.machine.default_class();
        }
    }

    /// Whether this joining replica must ignore a message, and wait for a later snapshot. One of
    /// version 1 does not name the default class, and a leader may still have one after the version
    /// was raised.
    pub(crate) fn would_misread(&self, message: &Envelope, base: &Base) -> bool {
        self.has_other_default_class
            && needs_state(base)
            && message.snapshot_version() == Some(Version::V1)
    }

    pub(crate) const fn code_loaded(&mut self) {
        self.is_loading = false;
    }

    /// Whether this replica must not ask to join yet.
    pub(crate) const fn is_loading(&self) -> bool {
        self.is_loading
    }
}

impl Preparation {
    /// Returns `Ok` to commit, `Err` to abort, and `None` to wait for more results.
    fn decide(&self, base: &Base) -> Option<Result<(), UpgradeError>> {
        let view = base.view();
        let mut awaited = None;
        for (member, role) in view.members.iter().filter(|(member, _)| !member.witness) {
            // Don't wait for a learner without state. Its first snapshot may need a checkpoint, and
            // checkpoints wait for the end of this upgrade.
            let lacks_state = *role == Role::Learner && base.consensus.matched(member.id) == 0;
            match self.results.get(&member.id) {
                Some(Err(reason)) => {
                    let error =
                        UpgradeError::MigrationFailed(member.address.clone(), reason.clone());
                    return Some(Err(error));
                }
                None if member.id == base.id() || base.is_reachable(member.id) && !lacks_state => {
                    awaited = Some(member.address.clone());
                }
                Some(Ok(())) | None => {}
            }
        }
        if let Some(address) = awaited {
            return (base.now() >= self.deadline).then_some(Err(UpgradeError::TimedOut(address)));
        }
        let prepared = view.voters_with_objects().filter(|it| self.results.contains_key(&it.id));
        let is_majority = 2 * prepared.count() > view.voters_with_objects().count();
        Some(if is_majority { Ok(()) } else { Err(UpgradeError::NoMajority) })
    }
}

/// Whether this replica is joining, will host objects, and has installed no snapshot yet.
fn needs_state(base: &Base) -> bool {
    base.phase() == Phase::Joining && !base.is_witness() && base.consensus.applied_index() == 0
}
