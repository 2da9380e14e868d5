//! The state machine: sessions, members, classes and objects, and how the log changes them.
//!
//! Each replica with objects applies the same entries in the same order ([`Machine::begin`], then
//! [`Machine::apply`] for each command). So all agree on which calls run, and their objects are
//! equal at the same index. What follows outside of the state, such as a reply, leaves the machine
//! as an [`Effect`]. Only the machine writes its [`State`].
//!
//! ```text
//! call ─▶ session ─ new ─▶ calls ─┬─▶ Objects       built-in and embedded: the call runs at once
//!                            │    ├─▶ HostedSteps   the worker runs it, and reports to `done`
//!                         Catalog └─▶ operations    watch_calls, queries, upgrade_steps, restores
//! ```

mod answer_hash;
pub(crate) mod applying;
mod argument_order;
mod blocking;
mod calls;
pub(crate) mod catalog;
mod closed_time;
mod closure;
mod containment;
pub(crate) mod directory;
mod edits;
mod encoding;
mod erased_backups;
pub(crate) mod event_state;
mod guards;
pub(crate) mod hosted_steps;
pub(crate) mod idempotency;
mod inspection;
pub(crate) mod objects;
mod own_acts;
pub(crate) mod pending_upgrade;
pub(crate) mod queries;
mod quota_rules;
pub(crate) mod quota_state;
mod read_methods;
mod recorder;
pub(crate) mod records;
mod restore_state;
mod restores;
pub mod saved_objects;
pub(crate) mod session;
pub(crate) mod state;
mod stored_objects;
#[cfg(test)]
mod tests;
pub(crate) mod tracked;
mod transactions;
mod upgrade_steps;
pub(crate) mod waits;
mod watch_calls;
pub(crate) mod watches;

use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::address::Address;
use concoord_protocol::call::{Access, Call, CallId, Outcome, Refusal, SessionId};
use concoord_protocol::code::{Code, Migration, UpgradeError};
use concoord_protocol::history::{Batch, Position};
use concoord_protocol::interface::{INIT, Interface};
use concoord_protocol::message::{HostedCall, HostedStep, StepProgress};
use concoord_protocol::operation::Operation;
use concoord_protocol::quota::PerQuota;
use concoord_protocol::retention::{Erased, Erasure};
use concoord_protocol::version::Version;
use concoord_protocol::view::{Change, ForkPoint, View};
use concoord_protocol::worker::Salt;
use concoord_store::{Changes, Checkpoint};

pub(crate) use self::answer_hash::AnswerHash;
use self::applying::{Applying, RESULT_LIMIT};
pub(crate) use self::applying::{Effect, Ending};
use self::catalog::FoundClass;
pub(crate) use self::catalog::{Catalog, check_registered};
use self::containment::Containment;
pub(crate) use self::encoding::CapturedState;
use self::hosted_steps::HostedSteps;
pub(crate) use self::hosted_steps::{SkippedStep, StepResult};
use self::objects::Objects;
use self::quota_state::Quotas;
pub(crate) use self::quota_state::RECORD_BYTES;
use self::read_methods::ReadMethods;
use self::recorder::Recorder;
pub(crate) use self::records::TABLE;
use self::records::{Loading, Saving};
pub(crate) use self::restores::Switch;
use self::session::Admission;
pub(crate) use self::state::State;
use crate::builtin;
use crate::classes::Classes;
use crate::error::{MissingClass, RestoreError};
use crate::format::durable::{Content, Snapshot};
use crate::format::entry::{Command, Times};
use crate::old_versions::machine as version1;

/// The classes that a replica starts with. A new cluster has these. A replica of an existing cluster
/// gets the default class and the code from there.
pub struct Hosting {
    /// The classes whose objects live in this process.
    pub classes: Classes,
    /// The class of calls that name none. A new cluster has one object of it, without a name.
    pub default_class: String,
    /// The code that the worker has loaded; empty without a worker.
    pub code: Arc<Code>,
}

impl Hosting {
    /// Returns the built-in classes, with this default class and no worker.
    #[must_use]
    pub fn new(default_class: &str) -> Self {
        Self {
            classes: builtin::classes(),
            default_class: default_class.into(),
            code: Arc::default(),
        }
    }
}

/// The state machine of a replica.
pub(crate) struct Machine {
    state: State,
    objects: Objects,
    steps: HostedSteps,
    recorder: Recorder,
    read_methods: ReadMethods,
    /// The term of the entry that is being applied.
    term: u64,
    /// The last entry with commands, or that of the snapshot.
    last_index: u64,
    /// If the entry that is about to be applied ends an outage: the log time of the entry before it.
    outage_start_ms: Option<u64>,
}

/// Where the state comes from.
impl Machine {
    pub(crate) fn new(Hosting { classes, default_class, code }: Hosting, view: View) -> Self {
        let embedded = classes.embedded().cloned().collect();
        let mut steps = HostedSteps::default();
        // Before cluster version 6, the default object exists from the start, and may have set
        // timers. So the worker is asked once.
        steps.reset(0);
        Self {
            objects: Objects::new(classes, &default_class),
            state: State::new(
                view,
                Catalog { default_class, code, embedded, ..Catalog::default() },
            ),
            steps,
            recorder: Recorder::default(),
            read_methods: ReadMethods::default(),
            term: 0,
            last_index: 0,
            outage_start_ms: None,
        }
    }

    /// Makes it produce the records of the history, or not.
    pub(crate) fn with_history(self, is_wanted: bool) -> Self {
        Self { recorder: Recorder::new(is_wanted), ..self }
    }

    /// Makes this the state of a new cluster. Its founders, if it has any, support that version.
    pub(crate) fn found(
        &mut self,
        session_secret: [u8; 32],
        fork: ForkPoint,
        founders: Option<(Vec<Address>, Version)>,
    ) {
        let state = &mut self.state;
        let is_backup = state.view.recovery_epoch > 0;
        state.session_secret = session_secret;
        state.view.fork = fork;
        if let Some((founders, version)) = founders {
            state.view.founders = founders;
            // A founder that does not know the rule of the code is refused for its version.
            let version =
                version.max(state.catalog.code.fingerprint.package_rule().first_version());
            // A backup keeps its version, since its state may not fit an earlier one.
            state.view.version = if is_backup { version.max(state.view.version) } else { version };
        }
        if state.view.version < Version::V5 && state.catalog.code.has_notes() {
            let code = Arc::new(state.catalog.code.without_notes());
            Arc::make_mut(&mut state.catalog).code = code;
        }
        if !state.has_ancestors() {
            state.ancestors.clear();
        }
        version1::fit_founded(state, self.objects.classes());
        state.note_if_unused();
    }

    /// Sets the quotas of a new cluster.
    pub(crate) fn set_first_quotas(&mut self, limits: PerQuota) {
        if !version1::lacks(&self.state, Operation::SetQuotas) {
            self.state.quotas.set_first(limits);
        }
    }

    /// Keeps the objects and sessions of the backup that was just restored, but takes the members of
    /// that view.
    pub(crate) fn continue_backup(&mut self, own: View, wall_ms: u64) {
        let view = &mut self.state.view;
        self.state.ancestors.insert(view.cluster);
        *view = View {
            version: view.version,
            recovery_epoch: view.recovery_epoch + 1,
            number: view.number + 1,
            ..own
        };
        // Its operator has gone. A backup has no deferred steps.
        self.state.upgrade = None;
        if self.state.is_closed() {
            self.state.restores.drop_pending();
        }
        // These were chosen for other hosts.
        self.state.quotas = Quotas::default();
        // The time since the backup is no outage.
        self.state.origin_ms = None;
        self.state.skip_lost_steps(wall_ms.max(self.state.time_ms));
    }

    /// Replaces the view without an entry: this replica continues alone, or is a witness and has
    /// installed a snapshot.
    pub(crate) fn replace_view(&mut self, view: View) {
        self.state.view = view;
    }

    /// Takes the code of the cluster that this replica is joining. The caller must tell the worker.
    pub(crate) fn adopt_code(&mut self, code: Arc<Code>) {
        Arc::make_mut(&mut self.state.catalog).code = code;
    }

    /// Copies the whole state, without the hosted objects.
    pub(crate) fn capture(&self) -> CapturedState {
        let (state, objects) = (self.state.clone(), self.objects.encode());
        CapturedState { sessions: state.sessions.len(), state, objects, late: Vec::new() }
    }

    /// Returns what has changed since the last checkpoint, for that at `index`.
    pub(crate) fn checkpoint(&mut self, index: u64) -> (CapturedState, Changes) {
        let mut saving = Saving { index, changes: Changes::default() };
        self.state.save(&mut saving);
        self.objects.save(&mut saving);
        let (state, sessions) = (self.state.without_records(), self.state.sessions.len());
        (CapturedState { state, sessions, objects: Vec::new(), late: Vec::new() }, saving.changes)
    }

    /// Returns the staged tables of a pending restore, with their records since the last checkpoint.
    pub(crate) fn take_staged(&mut self) -> Checkpoint {
        self.state.restores.take_staged()
    }

    /// Returns the state for the first snapshot of a cluster that continues this backup, whose
    /// tables it keeps.
    pub(crate) fn rebase(&self, backup: &Snapshot) -> Bytes {
        let captured = CapturedState::decode(&backup.state, self.default_class());
        let mut captured = captured.expect("the backup was restored");
        // The late results stay, since the tables lack them. So they must not be counted yet.
        let State { calls, answers, .. } = captured.state;
        captured.state = State { calls, answers, ..self.state.without_records() };
        captured.encode()
    }

    /// Replaces the state by a snapshot, without the hosted objects.
    pub(crate) fn restore(&mut self, snapshot: &Snapshot) -> Result<(), RestoreError> {
        let mut captured = CapturedState::decode(&snapshot.state, self.default_class())?;
        let state = &mut captured.state;
        if !state.view.is_valid() {
            return Err(RestoreError::ImpossibleView);
        }
        version1::limit_embedded(state, self.objects.classes());
        check_registered(&state.catalog.embedded, self.objects.classes())?;
        if let Content::Tables(view) = &snapshot.content {
            let table = view.whole(TABLE);
            state.load(Loading(&table))?;
            self.objects.load(Loading(&table), &state.directory)?;
            table.finish()?;
            state.restores.load_staged(view.tables());
        } else {
            self.objects.restore(std::mem::take(&mut captured.objects), &state.directory)?;
        }
        captured.record_late_results();
        // The hosted objects may have timers. The worker reports them with its next answer.
        self.steps.reset(captured.state.clock_ms);
        self.steps.since_load.had_parked_calls = captured.state.sessions.has_parked_hosted_calls();
        self.state = captured.state;
        self.last_index = snapshot.index;
        self.recorder.restart(&self.state, snapshot.index);
        Ok(())
    }
}

/// Applying the log.
impl Machine {
    /// Takes from the entry that is about to be applied what its timers already need.
    pub(crate) fn prepare(&mut self, times: Times, commands: &[Command]) {
        if commands.iter().any(Command::ends_outage) {
            self.note_end_of_outage();
        }
        self.set_times(times);
        if let Some(Command::Salt(salt)) = commands.first() {
            self.set_salt(*salt);
        }
    }

    /// Sets the times of the entry that is about to be applied. They never decrease: the leader
    /// may have proposed the entry before it had applied the last ones of its predecessor.
    pub(crate) fn set_times(&mut self, times: Times) {
        let state = &mut self.state;
        state.time_ms = state.time_ms.max(times.time_ms);
        state.clock_ms = state.clock_ms.max(state.restores.log_time_of(times.clock_ms));
    }

    /// Sets the salt of the entry that is about to be applied. Its timers already need the salt.
    pub(crate) const fn set_salt(&mut self, salt: Salt) {
        self.state.salt = Some(salt);
    }

    /// Notes that the entry that is about to be applied ends an outage. Call this before
    /// [`Machine::set_times`].
    pub(crate) const fn note_end_of_outage(&mut self) {
        self.outage_start_ms = Some(self.state.clock_ms);
    }

    /// Begins an entry, after [`Machine::set_times`]. Timers that are due fire first.
    pub(crate) fn begin(&mut self, (index, term): (u64, u64), effects: &mut dyn FnMut(Effect)) {
        self.term = term;
        self.last_index = index;
        if term >= self.state.view.fork.term && !version1::reuses_lost_steps(&self.state) {
            self.state.skip_steps_lost_by_force();
        }
        self.state.events.advance(self.state.monotonic_ms());
        let closed_since_ms = self.state.reopen();
        let outage_start_ms = closed_since_ms.into_iter().chain(self.outage_start_ms.take()).min();
        if self.state.is_closed() {
            return self.recorder.begin(&self.state, index);
        }
        let outage_ms = outage_start_ms.map(|start| self.state.clock_ms.saturating_sub(start));
        if let Some(length_ms) = outage_ms {
            self.state.idempotency_keys.postpone(length_ms);
        }
        self.state.idempotency_keys.expire(self.state.clock_ms);
        let Self { state, objects, steps, recorder, .. } = self;
        recorder.begin(state, index);
        let at = &mut Applying { index, state, recorder, effects };
        if at.state.must_skip_revisions() {
            objects.skip_lost_revisions(at);
        }
        if !at.state.restores.unreleased.is_empty() {
            let ended = std::mem::take(&mut at.state.restores.unreleased);
            release_sessions(at, objects, steps, &ended);
        }
        if let Some(length_ms) = outage_ms {
            objects.end_outage(at, length_ms);
        }
        objects.fire_due(at);
        if at.state.containment.due().is_some_and(|due| due <= at.state.clock_ms) {
            steps.restrict(at, Containment::expire);
        }
        if closed_since_ms.is_some() {
            steps.send_internal(at, HostedStep::Fire(u32::MAX));
        }
    }

    /// Applies a command of the entry at `index`, after [`Machine::begin`].
    ///
    /// # Errors
    /// If the command adds a class that this replica lacks. It must stop.
    pub(crate) fn apply(
        &mut self,
        index: u64,
        command: Command,
        effects: &mut dyn FnMut(Effect),
    ) -> Result<(), MissingClass> {
        if self.state.drops(&command) {
            return Ok(());
        }
        let Self { state, objects, steps, recorder, term, .. } = self;
        let at = &mut Applying { index, state, recorder, effects };
        match command {
            Command::Open(replica, connection, origin) => {
                // A replica that continues alone may still apply entries of the dead leader. The
                // client may have received the id of this session from that leader, so the id must
                // be the same here.
                let recovery_epoch = at.state.view.recovery_epoch_of(*term);
                let epoch = recovery_epoch + at.state.restores.session_epochs;
                let opened = at.state.sessions.open(epoch, origin);
                at.emit(Effect::Opened(replica, connection, opened));
            }
            Command::Call(call) => calls::apply(at, objects, steps, call, None),
            Command::LimitedCall(call, lack) => calls::apply(at, objects, steps, call, Some(lack)),
            Command::Refuse(call) => refuse(at, call),
            // Only a step can cancel a call that has begun.
            Command::Cancel(call) if at.state.is_closed() => refuse(at, call),
            Command::Cancel(call) => cancel(at, objects, steps, call),
            Command::Acknowledge { session, acked, received } => {
                at.state.sessions.acknowledge(session, acked, &received);
            }
            Command::Close(session) => {
                end_session(at, objects, steps, session, Ending::Closed);
                // The client may have repeated the request, and waits for an answer each time.
                at.emit(Effect::Ended(session, Ending::Closed));
            }
            Command::Expire(session) => {
                if end_session(at, objects, steps, session, Ending::Expired) {
                    at.emit(Effect::Ended(session, Ending::Expired));
                }
            }
            Command::Checkpoint(since) => {
                // Several requests may be in the log. Only the first one has an effect.
                if since == at.state.last_checkpoint && !version1::ignores_checkpoint(at.state) {
                    at.checkpoint();
                }
            }
            Command::Compare => {
                at.checkpoint();
                at.emit(Effect::Comparison);
            }
            // `set_salt` has applied it before the entry began.
            Command::Salt(_) => {}
            Command::SetOrigin(origin_ms) => at.state.origin_ms = origin_ms,
            Command::Retry(attempt) => steps.retry(at, attempt),
            Command::Publish(object, client) => self.start_publishing(object, client),
            Command::Skip(step) => steps.skip(at, step),
            Command::SkipUnit(attempt, culprit) => steps.skip_unit(at, attempt, &culprit),
            Command::Keep(attempt) => at.state.containment.keep(attempt),
            Command::Penalize(it) => steps.restrict(at, |state, now| state.penalize(&it, now)),
            Command::PenalizeRead(read, it) => {
                steps.restrict(at, |state, now| state.penalize_read(read, &it, now));
            }
            // Several leaders may have decided. The first decision in the log counts.
            Command::EndUpgrade(id, _)
            | Command::CommitSparing(id, _)
            | Command::PauseForUpgrade(id)
                if at.state.upgrade.as_ref().is_none_or(|it| it.migration.id != id) => {}
            Command::PauseForUpgrade(_) => upgrade_steps::pause(at, steps),
            Command::EndUpgrade(_, Ok(())) => upgrade_steps::commit(at, steps, objects, [].into())?,
            Command::CommitSparing(_, spared) => upgrade_steps::commit(at, steps, objects, spared)?,
            Command::EndUpgrade(_, Err(error)) => steps.abort_upgrade(at, error),
            Command::Disks(refusing) => at.state.quotas.disks = refusing,
            Command::FirstQuotas(limits) => at.state.quotas.set_first(limits),
            Command::Usage(checkpoint, usage) => at.state.quotas.report(checkpoint, usage),
            // The timers of the other objects have fired in `begin`.
            Command::Wake => steps.send_internal(at, HostedStep::Wake),
            // The entry is only for the timers of built-in objects.
            Command::Fire(0) => {}
            // The old events of built-in objects were dropped in `begin`.
            Command::DropOldEvents => steps.wake(at),
            Command::Fire(count) => steps.send_internal(at, HostedStep::Fire(count)),
            Command::Renew { replaces, code } => upgrade_steps::renew(at, steps, replaces, code),
            Command::EndReaders => end_readers(at, steps),
        }
        Ok(())
    }

    /// Aborts a pending upgrade, since the entry at `index` raises the cluster version. A replica
    /// that starts from a later snapshot would migrate by other rules than those that have begun
    /// already. Call it before [`Machine::apply_change`].
    pub(crate) fn version_raised(&mut self, index: u64, effects: &mut dyn FnMut(Effect)) {
        let at =
            &mut Applying { index, state: &mut self.state, recorder: &mut self.recorder, effects };
        self.steps.abort_upgrade(at, UpgradeError::VersionRaised);
    }

    /// Applies the change of the view in the entry at `index`. Returns whether a checkpoint follows.
    pub(crate) fn apply_change(&mut self, index: u64, change: Change) -> bool {
        let before = self.state.view.version;
        // A new member needs a snapshot in which it is one.
        let adds_member = matches!(&change, Change::Add(member) if !member.witness);
        self.state.view.apply(change);
        if self.state.view.version > before {
            self.state.note_if_unused();
        }
        // A replica that joins now must not depend on a later entry for this: it may continue alone
        // before it applies one.
        if !version1::reuses_lost_steps(&self.state) {
            self.state.skip_steps_lost_by_force();
        }
        let is_checkpoint = version1::view_changed(&mut self.state, before).unwrap_or(adds_member);
        if is_checkpoint {
            self.state.last_checkpoint = index;
        }
        is_checkpoint
    }

    /// Records the progress of the worker, and shows its result to `observe`. Returns the hash to
    /// compare with other replicas, and the reply to the client; `None` if the number belongs to a
    /// read, or the progress is no result.
    pub(crate) fn done(
        &mut self,
        done: &StepProgress,
        observe: impl FnOnce(&StepResult),
    ) -> Option<(AnswerHash, Option<Effect>)> {
        if self.recorder.is_on(&self.state) && self.steps.index_of(done.number()).is_some() {
            self.recorder.advance(&self.state, done);
        }
        if matches!(done, StepProgress::Noted(..)) {
            return None;
        }
        let recorded = self.steps.result(done).inspect(observe)?.record(&mut self.state);
        if let StepProgress::Erased(number, children) = done
            && let Some(index) = self.steps.index_of(*number)
        {
            self.recorder.erase(&self.state, index, Some(self.state.all_names(children)));
        }
        Some(recorded)
    }

    pub(crate) fn version(&self) -> Version {
        self.state.view.version
    }

    /// Returns the position of the history that follows all records of an entry.
    pub(crate) fn history_after(&self, index: u64) -> Position {
        Position::after_entry(self.state.history_offset() + index)
    }

    /// Returns the position up to which no replica can ever have other records. A replica that
    /// continues alone may put calls in the place of a later entry, which is the empty one of a new
    /// leader.
    pub(crate) fn history_settled(&self) -> Position {
        self.history_after(self.last_index)
    }

    /// Returns the time from which on the records of the history wait for the worker, if any do.
    pub(crate) fn history_held_since_ms(&self) -> Option<u64> {
        self.recorder.held_since_ms()
    }

    /// Returns the new records of the history. `applied` is the last applied entry.
    pub(crate) fn take_history(&mut self, applied: u64) -> impl Iterator<Item = Batch> {
        self.recorder.take(&self.state, applied)
    }

    pub(crate) fn take_history_erasures(&mut self) -> Vec<Erasure> {
        self.recorder.take_history_erasures()
    }

    pub(crate) fn take_erased_objects(&mut self) -> Vec<Erased> {
        self.recorder.take_erased_objects()
    }

    /// Returns a step that has run here although the log skips it, once.
    pub(crate) const fn take_overruled_skip(&mut self) -> Option<SkippedStep> {
        self.steps.overruled_skip.take()
    }

    /// Sets the log time at which the next timer of the worker fires.
    pub(crate) const fn set_worker_due(&mut self, at: Option<u64>) {
        self.steps.due = at;
    }

    /// Assigns a number to a request for the worker that is no step.
    pub(crate) const fn next_number(&mut self) -> u64 {
        self.steps.next_number()
    }
}

/// What the rest of the replica asks.
impl Machine {
    pub(crate) const fn state(&self) -> &State {
        &self.state
    }

    /// Returns the progress of the worker.
    pub(crate) const fn steps(&self) -> &HostedSteps {
        &self.steps
    }

    /// Returns the number of items in the containers of this process.
    pub(crate) const fn items(&self) -> u64 {
        self.objects.items as u64
    }

    /// Returns the registry of this replica.
    pub(crate) const fn classes(&self) -> &Classes {
        self.objects.classes()
    }

    pub(crate) const fn catalog(&self) -> &Arc<Catalog> {
        &self.state.catalog
    }

    pub(crate) fn default_class(&self) -> &str {
        &self.state.catalog.default_class
    }

    /// Returns the code of the hosted classes.
    pub(crate) fn code(&self) -> &Arc<Code> {
        &self.state.catalog.code
    }

    /// Whether this replica needs a worker.
    pub(crate) fn has_worker(&self) -> bool {
        self.state.catalog.has_worker()
    }

    /// Returns a class of the cluster by any of its names. The empty name means the default class.
    pub(crate) fn class(&self, name: &str) -> Option<FoundClass<'_>> {
        self.state.catalog.find(name, self.classes(), self.state.view.version)
    }

    /// Returns the interface of that [class](Machine::class).
    pub(crate) fn interface_of(&self, class: &str) -> Option<&Interface> {
        self.class(class).map(|class| class.interface)
    }

    /// Like [`Machine::interface_of`], but also for a class that the pending upgrade adds: the leader
    /// may have committed it, and answered the operator.
    pub(crate) fn interface_for_client(&self, class: &str) -> Option<&Interface> {
        self.interface_of(class).or_else(|| {
            let Migration { code, changes, .. } = self.pending_upgrade()?;
            code.interfaces.iter().chain(&changes.embedded).find(|it| it.class == class)
        })
    }

    /// Returns all names of a class, the present one first. It may also be given by the name that the
    /// pending upgrade assigns.
    pub(crate) fn names_of<'a>(&'a self, class: &'a str) -> impl Iterator<Item = &'a str> {
        let mut renamed = self.pending_upgrade().into_iter().flat_map(|it| &it.changes.renamed);
        let present = renamed.find(|(_, new)| *new == class).map(|(old, _)| old.as_str());
        self.catalog().names(present.unwrap_or(class)).chain(present.map(|_| class))
    }

    /// Returns the migration of the pending upgrade.
    pub(crate) fn pending_upgrade(&self) -> Option<&Migration> {
        self.state.upgrade.as_ref().map(|upgrade| &upgrade.migration)
    }

    /// Returns the log time at which the next timer fires.
    pub(crate) fn due(&self) -> Option<u64> {
        self.own_due().into_iter().chain(self.worker_due()).min()
    }

    /// Whether anything waits for a time, or an unfinished step may set a timer.
    pub(crate) fn may_have_timers(&self) -> bool {
        self.due().is_some()
            || self.keys_due().is_some()
            || self.steps.count() > 0
            || self.state.is_paused()
    }

    /// Returns the same time as an entry would contain it.
    pub(crate) fn due_in_entry_time(&self) -> Option<u64> {
        Some(self.state.restores.entry_time_of(self.due()?))
    }

    /// Returns the log time at which the next timer outside the worker fires.
    pub(crate) fn own_due(&self) -> Option<u64> {
        if self.state.is_closed() {
            return self.state.reopens_at();
        }
        self.state.waits.next().into_iter().chain(self.state.containment.due()).min()
    }

    /// Returns the log time of the next entry that only deletes idempotency keys. That entry comes a
    /// minute late, to delete many.
    pub(crate) fn keys_due(&self) -> Option<u64> {
        let expiry = self.state.idempotency_keys.next_expiry().filter(|_| !self.state.is_closed());
        Some(expiry?.saturating_add(60_000))
    }

    /// Returns the log time at which the next timer of the worker fires.
    pub(crate) fn worker_due(&self) -> Option<u64> {
        let may_fire = self.has_worker() && !self.state.is_paused() && !self.state.is_closed();
        let due = self.steps.due.filter(|_| may_fire)?;
        Some(due.max(self.state.containment.rest_until_ms))
    }

    /// Returns the last step up to which the worker has run all steps. All replicas count steps
    /// alike.
    pub(crate) fn last_run(&self) -> u64 {
        self.steps.with_deferred(&self.state).next().map_or(self.state.step, |first| first.step - 1)
    }

    /// Returns a digest of the sessions and of the results of all calls.
    ///
    /// Returns 0 while the worker has unfinished calls. The state then contains more than the last
    /// finished entry, and replicas may differ in the rest.
    pub(crate) fn digest(&self) -> u64 {
        if self.steps.count() > 0 {
            return 0;
        }
        self.state.digest(version1::object_rules::digest(&self.state, &self.objects))
    }
}

/// Calls that only read. They need no entry, so the machine answers them between entries.
impl Machine {
    /// Whether a call only reads, and so needs no entry.
    pub(crate) fn is_read_only(&self, call: &Call) -> bool {
        match Operation::of(&call.method) {
            Some(operation) => operation.is_read_only(),
            // Overdue timers of a hosted object may end its token, and only a step fires them. This
            // replica may not know yet that the cluster has the class.
            None if call.guard.as_ref().is_some_and(|guard| {
                self.class(&guard.object.class).is_none_or(FoundClass::is_hosted)
            }) =>
            {
                false
            }
            None => self
                .interface_for_client(&call.object.class)
                .is_some_and(|it| it.is_read_only(&call.method)),
        }
    }

    /// Returns the kind of access that a call needs.
    pub(crate) fn access(&self, call: &Call) -> Access {
        match Operation::of(&call.method) {
            Some(operation) => operation.access(),
            None if call.method == INIT => Access::Reset,
            None => match self.interface_for_client(&call.object.class) {
                Some(it) if it.is_read_only(&call.method) && !self.will_write(it, call) => {
                    Access::Read
                }
                _ => Access::Write,
            },
        }
    }

    /// Whether the pending upgrade lets a method change its object. The new code may run this call.
    fn will_write(&self, interface: &Interface, call: &Call) -> bool {
        let Some(Migration { code, changes, options, .. }) = self.pending_upgrade() else {
            return false;
        };
        let class = changes.renamed.get(&interface.class).unwrap_or(&interface.class);
        let new = code.interfaces.iter().find(|it| it.class == *class);
        let method = new.and_then(|it| it.method(&call.method));
        !options.is_rehearsal && method.is_some_and(|it| !it.read_only)
    }

    /// Like [`Machine::read`], for a call that has no session.
    pub(crate) fn read_locally(&self, call: &Call) -> Option<Outcome> {
        calls::read(&self.state, &self.objects, call, RESULT_LIMIT)
    }

    /// Runs a call that only reads. Returns `None` if the object is in the worker.
    pub(crate) fn read(&self, call: &Call) -> Option<Outcome> {
        let Self { state, steps, .. } = self;
        if !state.sessions.contains(call.session) {
            return Some(Outcome::Refused(Refusal::SessionExpired));
        }
        if self.has_read_ended_a_worker(call.id()) {
            return Some(Outcome::Refused(Refusal::ObjectCrashed));
        }
        if Operation::of(&call.method) != Some(Operation::GetOutcome) {
            return calls::read(state, &self.objects, call, RESULT_LIMIT);
        }
        // The end of a session cancels its parked calls, and records no outcome for them. An
        // unfinished step of the worker may still end the call in another way.
        let may_end = |first: CallId| {
            state.sessions.contains(first.session) || steps.with_deferred(state).next().is_some()
        };
        Some(state.idempotency_keys.outcome(state.client_name(call), call.idempotency_key, may_end))
    }

    /// Whether the log says that this read has hung or crashed the worker of any replica. Such a read may
    /// return: its client repeats it after a change of the leader, or the leader takes it back from a follower.
    pub(crate) fn has_read_ended_a_worker(&self, read: CallId) -> bool {
        self.state.containment.counted_reads.contains(&read)
    }

    /// Returns the read-only methods of a hosted class that have run here, the most recent first.
    pub(crate) fn read_methods(&self, class: &str) -> &[String] {
        self.read_methods.of(class)
    }

    /// Turns a read of a hosted object into a request for the worker.
    pub(crate) fn hosted_read(&mut self, call: Call) -> HostedCall {
        let class =
            self.state.catalog.find(&call.object.class, self.classes(), self.state.view.version);
        if let Some(class) = class.filter(|it| it.interface.method(&call.method).is_some()) {
            self.read_methods.note(class.name(), &call.method);
        }
        let step = calls::hosted_read(&self.state, &self.objects, call);
        HostedCall { number: self.next_number(), first_token: 0, wants_notes: false, step }
    }

    /// Adds the origins of the sessions to a description from the worker.
    pub(crate) fn name_parties(&self, described: Outcome) -> Outcome {
        queries::name_parties(&self.state, described)
    }
}

/// Makes sure that a call never runs, unless it has. Its client learns which it is.
fn refuse(at: &mut Applying<'_>, call: CallId) {
    let (CallId { session, sequence }, window) = (call, at.state.window());
    let sessions = &mut at.state.sessions;
    sessions.cancel_if_new(session, sequence, window);
    match sessions.admit(&Call { session, sequence, ..Call::default() }, window) {
        Admission::Reply(outcome) => at.emit(Effect::Replied(call, outcome)),
        Admission::Parked => at.emit(Effect::Parked(call)),
        Admission::Running | Admission::Run => {}
    }
}

/// Cancels a call whose caller no longer waits. If the call has ended, the client gets its reply.
fn cancel(at: &mut Applying<'_>, objects: &mut Objects, steps: &mut HostedSteps, call: CallId) {
    let CallId { session, sequence } = call;
    if !at.state.sessions.contains(session) {
        return at.emit(Effect::Replied(call, Outcome::Refused(Refusal::SessionExpired)));
    }
    if at.state.upgrade.as_ref().is_some_and(|upgrade| upgrade.operator() == Some(call)) {
        steps.abort_upgrade(at, UpgradeError::Cancelled);
    }
    if at.state.waits.is_parked(call) {
        objects.unpark(at, call);
        at.finish_parked(call, Outcome::Refused(Refusal::Cancelled));
    } else if at.state.sessions.cancel_if_new(session, sequence, at.state.window()) {
        at.emit(Effect::Replied(call, Outcome::Refused(Refusal::Cancelled)));
    } else {
        // Replicas learn at different times that a hosted call has ended, so the worker decides at
        // this point of the log.
        steps.send_internal(at, HostedStep::Cancel(call));
    }
    if let Some(outcome) = at.state.sessions.outcome(session, sequence).cloned() {
        at.emit(Effect::Replied(call, outcome));
    }
}

/// Makes all positions of hosted events invalid, also the positions that only another replica has assigned.
fn end_readers(at: &mut Applying<'_>, steps: &mut HostedSteps) {
    let unreached = at.state.unreached_step(at.state.time_ms);
    at.state.events.end_hosted_readers(unreached);
    // The positions skip with the worker's next step, which also wakes the waiting readers.
    steps.wake(at);
}

/// Ends a session: releases what it holds and cancels its parked calls. Returns false if it does not
/// exist.
fn end_session(
    at: &mut Applying<'_>,
    objects: &mut Objects,
    steps: &mut HostedSteps,
    session: SessionId,
    ending: Ending,
) -> bool {
    at.record_ending(session, ending);
    if !at.state.sessions.close(session) {
        return false;
    }
    if at.state.is_closed() {
        at.state.restores.release_later(session);
    } else {
        release_sessions(at, objects, steps, &[session]);
    }
    true
}

/// Releases what these closed sessions hold, and cancels their parked calls, upgrades and restores.
fn release_sessions(
    at: &mut Applying<'_>,
    objects: &mut Objects,
    steps: &mut HostedSteps,
    sessions: &[SessionId],
) {
    // End the calls first: otherwise a lock that a session releases might go to one of them.
    for session in sessions {
        for call in at.state.waits.of_session(*session) {
            objects.unpark(at, call);
        }
    }
    for &session in sessions {
        let unwatched = at.state.watches.end_session(session);
        for object in at.state.waits.take_held(session) {
            objects.release_session(at, object, session);
        }
        for object in unwatched {
            objects.delete_if_initial(at.state, object);
        }
        if at.state.upgrade.as_ref().is_some_and(|upgrade| upgrade.call.session == session) {
            steps.abort_upgrade(at, UpgradeError::Cancelled);
        }
        if at.state.restores.is_pending_for(session) {
            at.state.restores.drop_pending();
        }
        steps.send_internal(at, HostedStep::EndSession(session));
    }
}
