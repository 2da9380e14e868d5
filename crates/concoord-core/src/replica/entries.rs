//! Applies the committed log: entries, changes of the members, and snapshots.

use std::sync::Arc;
use std::time::Duration;

use concoord_protocol::code::UpgradeError;
use concoord_protocol::message::HostedCall;
use concoord_protocol::unit::Block;
use concoord_protocol::version::Version;
use concoord_protocol::view::{Change, ReplicaId};
use concoord_protocol::worker::Salt;
use concoord_store::is_staged;
use tracing::Level;

use super::Replica;
use crate::error::{FatalError, RestoreError};
use crate::format::durable::{Content, Snapshot};
use crate::format::entry::{Command, Times, unpack};
use crate::machine::{Catalog, Effect, Machine, TABLE};
use crate::raft::{Committed, GENESIS};
use crate::replica::awaiting;
use crate::replica::base::{Actions, Base, Environment};
use crate::replica::events::{Action, CodeAction, WorkerAction};
use crate::replica::membership::Membership;
use crate::replica::requests::Requests;
use crate::replica::snapshots::{CheckpointKind, EntryKind};
use crate::replica::upgrades::AtCommit;

impl Replica {
    /// Applies a committed part of the log.
    ///
    /// # Errors
    /// If this replica can't apply it, and so must stop.
    pub(super) fn apply(&mut self, committed: Committed) -> Result<(), FatalError> {
        match committed {
            Committed::Entry { index, .. } | Committed::Change { index, .. } => {
                assert_eq!(
                    index - 1,
                    self.base.applied_index,
                    "entries are applied in order, without gaps"
                );
                self.base.applied_index = index;
            }
            Committed::Snapshot(Snapshot { index, .. }) => {
                assert!(index >= self.base.applied_index, "a snapshot is not older than the state");
                self.base.applied_index = index;
            }
        }
        match committed {
            // The first entry of a leader has no commands, and a witness has no objects to apply
            // them to.
            Committed::Entry { data, .. } if data.is_empty() || self.base.is_witness() => {}
            Committed::Entry { index, term, data } => self.apply_entry((index, term), &data)?,
            Committed::Change { index, term, change } => {
                if let Some(change) = change {
                    self.apply_change((index, term), change)?;
                }
            }
            Committed::Snapshot(snapshot) => {
                self.restore(&snapshot)?;
                self.peers.snapshot_installed();
                self.requests
                    .reply_from_snapshot(&self.base.machine.state().sessions, &mut self.actions);
                self.view_changed();
            }
        }
        self.requests.follow_closure(self.base.machine.state().is_closed());
        Ok(())
    }

    fn apply_entry(&mut self, (index, term): (u64, u64), data: &[u8]) -> Result<(), FatalError> {
        let (times, commands) =
            unpack(data).map_err(|error| FatalError::InvalidEntry(index, error))?;
        let old = Arc::clone(self.base.machine.catalog());
        let command_count = commands.len();
        // A repair may have ended since the last entry, and this one may commit a conversion.
        self.prepare_upgrade();
        let at_commit = self.upgrades.at_commit(self.base.facts());
        let has_changes = !commands.iter().all(Command::only_advances_time);
        let step_before = self.base.machine.steps().last_step();
        self.base.machine.prepare(times, &commands);
        // A leader that has proposed commands in its term has seen to the salt.
        let consensus = self.base.facts().consensus;
        let follows = consensus.leader().is_some() && !consensus.is_leader();
        if follows && term == consensus.term() && !commands.is_empty() {
            self.requests.note_following();
        }
        let is_renewing = self.base.facts().is_renewing();
        let (machine, mut effects) = self.machine_at(index);
        effects.is_renewing = is_renewing;
        effects.expected_calls = command_count;
        effects.lacks_objects = matches!(at_commit, Some(AtCommit::LacksObjects));
        // Timers that are due fire before the commands.
        machine.begin((index, term), &mut |effect| effects.handle(effect));
        // Apply the commands in order. `Machine` detects calls that have run before.
        for command in commands {
            if let Some(call) = command.call() {
                effects.requests.applied(call);
            }
            machine.apply(index, command, &mut |effect| effects.handle(effect))?;
        }
        effects.pass_calls();
        if let Some(switch) = machine.end_entry(&mut |effect| effects.handle(effect)) {
            self.follow_switch(switch);
            return Ok(());
        }
        let checkpoint = effects.checkpoint;
        let has_steps = self.base.machine.steps().last_step() != step_before;
        let kind = if has_changes || has_steps { EntryKind::Write } else { EntryKind::TimeOnly };
        self.snapshots.applied(kind, command_count, data.len());
        if !Arc::ptr_eq(&old, self.base.machine.catalog()) {
            self.snapshots.code_changed(index);
            self.requests.forget_short_methods();
            self.disconnect_if_requests_are_outdated(&old);
        }
        if let Some(at_commit) = at_commit
            && !Arc::ptr_eq(&old.code, self.base.machine.code())
        {
            self.conversion_committed(at_commit);
        }
        if let Some(kind) = checkpoint {
            self.snapshots.checkpoint(
                (index, term),
                kind,
                &mut self.base.capturing(&mut self.actions),
            );
        }
        if checkpoint == Some(CheckpointKind::Compared) {
            self.copies.begin(
                (index, term),
                self.health.reported(),
                self.base.facts(),
                &mut self.actions,
            );
        }
        self.prepare_upgrade();
        if self.base.phase().has_joined() {
            self.check_overruled_skip();
        }
        Ok(())
    }

    /// The worker with the old code has ended. Decides whether this replica runs methods from now on.
    fn conversion_committed(&mut self, at_commit: AtCommit) {
        self.health.cancel_restore();
        match at_commit {
            AtCommit::Converts => self.stop_awaiting(Environment::Checking),
            AtCommit::LacksEnvironment(reason) => self.await_upgrade(reason),
            AtCommit::LacksObjects => self.await_upgrade(awaiting::NOT_CONVERTED.into()),
        }
    }

    /// Returns the state machine, and the receiver of its effects for the entry at `index`.
    fn machine_at(&mut self, index: u64) -> (&mut Machine, EntryEffects<'_>) {
        let (me, now, version) = (self.base.id(), self.base.now(), self.base.view().version);
        let Self { requests, actions, base: Base { machine, .. }, .. } = self;
        let effects = EntryEffects {
            index,
            times: Times { time_ms: machine.state().time_ms, clock_ms: machine.state().clock_ms },
            rewound_ms: machine.state().rewound_ms,
            salt: machine.state().salt,
            version,
            me,
            now,
            requests,
            actions,
            calls: Vec::new(),
            expected_calls: 0,
            checkpoint: None,
            lacks_objects: false,
            is_renewing: false,
        };
        (machine, effects)
    }

    fn apply_change(
        &mut self,
        (index, term): (u64, u64),
        change: Change,
    ) -> Result<(), FatalError> {
        if let Change::RaiseVersion(version) = change {
            self.base.config().member.versions.check(version)?;
            let (machine, mut effects) = self.machine_at(index);
            machine.version_raised(index, &mut |effect| effects.handle(effect));
            effects.pass_calls();
            self.prepare_upgrade();
        }
        let Self { base, actions, peers, membership, snapshots, .. } = self;
        if matches!(change, Change::Promote(_)) && base.view().id().creator == Some(base.id()) {
            actions.push(Action::NewCluster(base.view().cluster));
        }
        snapshots.members_changed(index, &change, &base.config().member);
        Membership::note_change(&change, base.view(), actions);
        let removed = if let Change::Remove { id, .. } = change {
            base.view().member(id).cloned()
        } else {
            None
        };
        let version = base.view().version;
        if base.machine.apply_change(index, change) && !base.is_witness() {
            snapshots.checkpoint_view((index, term), &mut base.capturing(actions));
        }
        assert!(base.view().version >= version, "the cluster version never decreases");
        if let Some(member) = removed {
            peers.member_removed(member.id);
            membership.member_removed(member, base.facts(), actions);
        }
        // Replicas that join or leave wait for the commit.
        self.base.consensus.followers_wait();
        self.view_changed();
        Ok(())
    }

    /// Replaces the state of this replica by the snapshot.
    pub(super) fn restore(&mut self, snapshot: &Snapshot) -> Result<(), RestoreError> {
        let Self { base, actions, snapshots, health, copies, .. } = self;
        base.config().member.versions.check(snapshot.version())?;
        if base.is_witness() {
            base.machine.replace_view(snapshots.installed_by_witness(snapshot)?);
            return Ok(());
        }
        // Only witnesses get snapshots without an object, except for the initial state.
        if snapshot.content == Content::Nothing && snapshot.index > GENESIS {
            return Err(RestoreError::MembershipOnly);
        }
        let old = Arc::clone(base.machine.catalog());
        base.machine.restore(snapshot)?;
        // The requests below cancel those that have waited for the store.
        actions.release_worker();
        let Catalog { code, default_class, .. } = &**base.machine.catalog();
        if *code != old.code || !code.is_empty() && *default_class != old.default_class {
            actions.push(CodeAction::Load(Arc::clone(code), default_class.clone()).into());
            base.environment.begin_check();
        }
        let restore = match &snapshot.content {
            Content::Nothing => None,
            Content::Dump(dump) => Some(WorkerAction::Restore(dump.clone())),
            Content::Tables(view) => {
                let mut tables = view.tables().clone();
                tables.retain(|name, _| name != TABLE && !is_staged(name));
                Some(WorkerAction::Open(tables))
            }
        };
        if let Some(restore) = restore.filter(|_| base.machine.has_worker()) {
            actions.push(Action::Worker(restore));
            health.begin_restore(base.now());
        }
        copies.state_replaced(snapshot.index);
        snapshots.installed(snapshot, &mut base.capturing(actions));
        self.upgrades.snapshot_installed(base.facts(), actions);
        self.prepare_upgrade();
        self.disconnect_if_requests_are_outdated(&old);
        Ok(())
    }

    /// Closes all client connections unless the classes [keep](Catalog::keeps_requests_of) their
    /// requests. The clients then resend their calls, which are authorized and routed anew.
    fn disconnect_if_requests_are_outdated(&mut self, old: &Catalog) {
        if !self.base.machine.catalog().keeps_requests_of(old) {
            self.requests.disconnect_all(&mut self.actions);
        }
    }
}

/// Passes the effects of one entry to the worker and to the clients.
struct EntryEffects<'a> {
    index: u64,
    times: Times,
    rewound_ms: u64,
    salt: Option<Salt>,
    version: Version,
    me: ReplicaId,
    now: Duration,
    requests: &'a mut Requests,
    actions: &'a mut Actions,
    /// The calls that the worker has yet to get. It gets as many as possible at once.
    calls: Vec<HostedCall>,
    /// The capacity to reserve in `calls` at the first call. Calls are large, so growing is costly.
    expected_calls: usize,
    /// The checkpoint that follows the entry, if any does.
    checkpoint: Option<CheckpointKind>,
    /// Whether the pending upgrade is a conversion for which this store is not fit.
    lacks_objects: bool,
    /// Whether the pending upgrade renews the ready-made classes. No operator waits for its result.
    is_renewing: bool,
}

impl EntryEffects<'_> {
    fn handle(&mut self, effect: Effect) {
        match effect {
            Effect::Host(call) => {
                self.calls.reserve_exact(std::mem::take(&mut self.expected_calls));
                self.calls.push(call);
            }
            Effect::HostDeferred(index, Times { time_ms, clock_ms }, call) => {
                let Self { rewound_ms, salt, version, .. } = *self;
                let calls = vec![call];
                let apply = WorkerAction::Apply {
                    index,
                    time_ms,
                    rewound_ms,
                    salt,
                    clock_ms,
                    version,
                    calls,
                };
                self.actions.push(Action::Worker(apply));
            }
            Effect::Skip(number) => {
                // The call to skip may belong to this entry: the worker must get it first.
                self.pass_calls();
                self.actions.push(Action::Worker(WorkerAction::Skip(number)));
            }
            Effect::SkipUnit(number, unit) => {
                self.pass_calls();
                self.actions.push(Action::Worker(WorkerAction::SkipUnit(number, unit)));
            }
            Effect::Blocked(Block { method, name }, is_blocked) => {
                let object = name.map(|it| format!(" of the object {it:?}")).unwrap_or_default();
                let (level, state) =
                    if is_blocked { (Level::WARN, "blocked") } else { (Level::INFO, "unblocked") };
                self.actions.note(level, format!("{method}{object} is {state}"));
            }
            Effect::Checkpoint => {
                self.checkpoint.get_or_insert(CheckpointKind::Ordinary);
            }
            Effect::Comparison => self.checkpoint = Some(CheckpointKind::Compared),
            Effect::Upgraded(code, spared) => {
                self.pass_calls();
                let classes = code.as_ref().map(|code| code.classes().join(" and "));
                let classes = classes.filter(|classes| !classes.is_empty());
                let classes = classes.as_deref().unwrap_or("the classes");
                let text = format!("upgraded {classes} at entry {}", self.index);
                self.actions.note(Level::INFO, text);
                if self.lacks_objects {
                    self.actions.push(CodeAction::Abort.into());
                }
                self.actions.extend(code.map(|code| CodeAction::Commit(code, spared).into()));
            }
            Effect::UpgradeAborted(error) => {
                self.pass_calls();
                self.note_abort(&error);
                self.actions.push(CodeAction::Abort.into());
            }
            effect @ (Effect::Opened(..)
            | Effect::Replied(..)
            | Effect::Parked(..)
            | Effect::Early(..)
            | Effect::Ended(..)) => self.requests.effect(effect, self.me, self.now, self.actions),
        }
    }

    fn note_abort(&mut self, error: &UpgradeError) {
        if self.is_renewing {
            let text = format!(
                "the ready-made classes, such as Jobs, still have the source of another release, and may \
                 refuse new clients. Indexes of that release may refuse searches. The leader will try again \
                 to update them. The cause: {error}"
            );
            self.actions.note(Level::ERROR, text);
        } else if *error == UpgradeError::Rehearsed {
            let text = "the rehearsal of the upgrade found no problem, and changed nothing";
            self.actions.note(Level::INFO, text);
        } else {
            self.actions.note(Level::INFO, format!("upgrade aborted: {error}"));
        }
    }

    /// Passes the calls so far to the worker.
    fn pass_calls(&mut self) {
        if self.calls.is_empty() {
            return;
        }
        // The journal keeps the list until the next checkpoint.
        self.calls.shrink_to_fit();
        self.actions.push(Action::Worker(WorkerAction::Apply {
            index: self.index,
            time_ms: self.times.time_ms,
            rewound_ms: self.rewound_ms,
            salt: self.salt,
            clock_ms: self.times.clock_ms,
            version: self.version,
            calls: std::mem::take(&mut self.calls),
        }));
    }
}
