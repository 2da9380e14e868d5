//! The state machine: sessions, members and objects, and how the log changes them.
//!
//! Each replica with objects applies the same entries in the same order ([`Machine::begin`], then
//! [`Machine::apply`] for each command). So all agree on which calls run, and their built-in
//! objects are equal at the same index. What follows outside of the state, such as a reply, leaves
//! the machine as an [`Effect`].
//!
//! Built-in objects live in this process (`native`), and their calls run at once. Hosted objects
//! live in the worker. The machine only sends it their calls, and records the results when they
//! arrive ([`Machine::done`]). These records may differ between replicas, since workers finish at
//! different times. So no decision about a call depends on them.

mod answer_hash;
mod builtin_steps;
mod directory;
mod idempotency;
mod parties;
mod pending_upgrade;
pub(crate) mod session;
mod state;
#[cfg(test)]
mod tests;
mod waits;
mod watches;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::call::{
    Call, CallId, ConnectionId, ObjectName, Outcome, Refusal, SessionId,
};
use concoord_protocol::code::{Code, UpgradeError};
use concoord_protocol::interface::Interface;
use concoord_protocol::message::{CANCEL, HostedCall, LOST, REMOVE, STEPS, StepProgress, WAKE};
use concoord_protocol::view::{ReplicaId, View};
use serde::{Deserialize, Serialize};

pub(crate) use self::answer_hash::AnswerHash;
use self::builtin_steps::BuiltIns;
use self::directory::Place;
pub(crate) use self::directory::{ObjectId, is_meta};
pub(crate) use self::state::{CapturedState, State};
use crate::error::RestoreError;
use crate::format::durable::Snapshot;
use crate::format::entry::{Command, Times};
use crate::machine::session::{Admission, CallStatus};
use crate::object::{Object, Step};

/// The default object of a cluster, and the classes of its worker.
pub struct Hosting {
    /// The default object, if it lives in this process. A cluster is started with one such object,
    /// and calls that name no other one use it.
    pub object: Option<Box<dyn Object>>,
    /// The code that the worker has loaded. A new cluster starts with it. A replica of an existing
    /// cluster replaces it by the cluster's code.
    pub code: Arc<Code>,
    /// The class of the default object, if there is neither `object` nor `code`.
    pub class: Option<Interface>,
}

impl Hosting {
    /// Hosts a default object in this process, and none in a worker.
    #[must_use]
    pub fn native(object: Box<dyn Object>) -> Self {
        Self { object: Some(object), code: Arc::default(), class: None }
    }

    /// Hosts objects of these classes in a worker.
    #[must_use]
    pub fn worker(interfaces: Vec<Interface>) -> Self {
        Self { object: None, code: Arc::new(Code { interfaces, ..Code::default() }), class: None }
    }

    /// Hosts nothing: for a witness, or for a replica that gets the code from its cluster. The
    /// default object has this class.
    #[must_use]
    pub fn without_code(class: Interface) -> Self {
        Self { object: None, code: Arc::default(), class: Some(class) }
    }

    /// Returns the interface of the default object.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn interface(&self) -> &Interface {
        if let Some(object) = &self.object {
            return object.interface();
        }
        let class = self.code.interfaces.first().or(self.class.as_ref());
        class.expect("a cluster has a default object")
    }
}

/// Approximate memory of a call in the worker, besides its arguments.
const HOSTED_BYTES: usize = 256;

/// The state machine of a replica.
pub(crate) struct Machine {
    /// The interface of the default object.
    interface: Interface,
    built_ins: BuiltIns,
    pub(crate) state: State,
    /// Calls and other steps that the worker has not finished, by their number.
    hosted: BTreeMap<u64, Hosted>,
    /// Approximate memory of these calls.
    hosted_bytes: usize,
    /// The last number that was assigned to a step of the worker.
    last_number: u64,
    /// The log time at which the next timer of the worker fires, as it reported last.
    worker_due: Option<u64>,
    /// The term of the entry that is being applied.
    term: u64,
    /// See [`Machine::ran_skipped_call`].
    ran_skipped_call: bool,
}

/// A step of the worker: a call of a client, or a step that no client requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Hosted {
    index: u64,
    step: u64,
    call: CallId,
    /// Bytes of the arguments.
    bytes: usize,
    /// The call that this step cancels.
    cancels: Option<CallId>,
}

/// A consequence of an applied command outside of the state.
pub(crate) enum Effect {
    Opened(ReplicaId, ConnectionId, Result<SessionId, Refusal>),
    Replied(CallId, Outcome),
    Parked(CallId),
    Ended(SessionId, Ending),
    /// The worker must run this call. The calls of one entry are sent together.
    Host(HostedCall),
    /// The worker must run this call of an earlier entry, which has that index and these times.
    HostDeferred(u64, Times, HostedCall),
    /// The worker must skip the call with this number.
    Skip(u64),
    /// The worker must create a checkpoint after this entry.
    Checkpoint,
    /// The worker must switch to this code, or the upgrade was aborted.
    UpgradeEnded(Result<Arc<Code>, UpgradeError>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    Closed,
    Expired,
}

impl Machine {
    pub(crate) fn new(hosting: Hosting, view: View) -> Self {
        Self {
            interface: hosting.interface().clone(),
            // The default object may have set timers when it was created. So the worker is asked
            // once.
            worker_due: (!hosting.code.interfaces.is_empty()).then_some(0),
            built_ins: BuiltIns::new(hosting.object),
            state: State::new(view, hosting.code),
            hosted: BTreeMap::new(),
            hosted_bytes: 0,
            last_number: 0,
            term: 0,
            ran_skipped_call: false,
        }
    }

    /// Returns the interface of the default object.
    pub(crate) const fn interface(&self) -> &Interface {
        &self.interface
    }

    /// Returns the interface of a class. The empty name is the class of the default object.
    pub(crate) fn interface_of(&self, class: &str) -> Option<&Interface> {
        if class.is_empty() || class == self.interface.class {
            return Some(&self.interface);
        }
        let hosted = self.code().interfaces.iter().find(|interface| interface.class == class);
        hosted.or_else(|| concoord_protocol::builtin::interface(class))
    }

    /// Sets the times of the entry that is about to be applied. They never decrease: the leader
    /// may have proposed the entry before it had applied the last ones of its predecessor.
    pub(crate) fn set_times(&mut self, times: Times) {
        let state = &mut self.state;
        state.time_ms = state.time_ms.max(times.time_ms);
        state.clock_ms = state.clock_ms.max(times.clock_ms);
    }

    /// Begins an entry, after [`Machine::set_times`]. Timers that are due fire first.
    pub(crate) fn begin(&mut self, (index, term): (u64, u64), emit: &mut impl FnMut(Effect)) {
        self.term = term;
        if term >= self.state.view.fork.term {
            self.state.skip_steps_lost_by_force();
        }
        self.state.idempotency_keys.expire(self.state.clock_ms);
        self.fire_due(index, emit);
    }

    /// Applies a command of the entry at `index`, after [`Machine::begin`].
    pub(crate) fn apply(&mut self, index: u64, command: Command, emit: &mut impl FnMut(Effect)) {
        match command {
            Command::Open(replica, connection, origin) => {
                // A replica that continues alone may still apply entries of the dead leader. The
                // client may have received the id of this session from that leader, so the id must
                // be the same here.
                let recovery_epoch = self.state.view.recovery_epoch_of(self.term);
                let opened = self.state.sessions.open(recovery_epoch, origin);
                emit(Effect::Opened(replica, connection, opened));
            }
            Command::Call(call) => self.apply_call(index, call, emit),
            Command::Cancel(call) => self.cancel(index, call, emit),
            Command::Acknowledge { session, acked, received } => {
                self.state.sessions.acknowledge(session, acked, &received);
            }
            Command::Close(session) => {
                self.end(index, session, emit);
                // The client may have repeated the request, and waits for an answer each time.
                emit(Effect::Ended(session, Ending::Closed));
            }
            Command::Expire(session) => {
                if self.end(index, session, emit) {
                    emit(Effect::Ended(session, Ending::Expired));
                }
            }
            Command::Checkpoint(since) => {
                // Several requests may be in the log. Only the first one has an effect. During an
                // upgrade none has, since the hosted objects must not change.
                if since == self.state.last_checkpoint && self.state.upgrade.is_none() {
                    self.state.last_checkpoint = index;
                    emit(Effect::Checkpoint);
                }
            }
            Command::Skip(call) => {
                // The worker may not have finished the call. If it has, this replica has run a call
                // that the others skip.
                if let Some((number, _)) = self.hosted.iter().find(|(_, it)| it.call == call) {
                    emit(Effect::Skip(*number));
                } else if self.call_status(call) == CallStatus::Ran {
                    self.ran_skipped_call = true;
                }
            }
            Command::EndUpgrade(id, result) => self.end_upgrade(index, id, result, emit),
            Command::Wake => {
                // The timers of built-in objects have fired in `begin`.
                if self.has_worker() {
                    self.host_step(index, SessionId(0), WAKE, emit);
                }
            }
        }
    }

    fn apply_call(&mut self, index: u64, call: Call, emit: &mut impl FnMut(Effect)) {
        let id = call.id();
        // The session table detects calls that were applied before.
        match self.state.sessions.admit(&call) {
            Admission::Reply(outcome) => emit(Effect::Replied(id, outcome)),
            Admission::Running => {}
            Admission::Parked => emit(Effect::Parked(id)),
            Admission::Run => match self.place_once(&call) {
                Err(refusal) => {
                    let outcome = Outcome::Refused(refusal);
                    self.finish(id, &outcome, emit);
                }
                Ok(_) if is_meta(&call.method) => self.apply_meta(index, call, emit),
                Ok(Place::Core) => self.apply_native(index, &call, emit),
                Ok(Place::Worker) => self.host(index, call, emit),
            },
        }
    }

    /// Returns where the object of a call lives. Refuses the call if its fencing token is no longer
    /// valid.
    fn place(&self, call: &Call) -> Result<Place, Refusal> {
        // Only replicas may request these steps.
        if STEPS.contains(&call.method.as_str()) {
            return Err(Refusal::NoSuchMethod {
                class: self.interface.class.clone(),
                method: call.method.clone(),
            });
        }
        if let Some(guard) = &call.guard
            && !self.guards(&guard.object, guard.token)
        {
            let object = guard.object.to_string();
            return Err(Refusal::Fenced { object, token: guard.token });
        }
        self.place_of(&call.object.class).ok_or_else(|| unknown(&call.object))
    }

    /// Sends a call to the worker, or defers it while an upgrade is pending.
    fn host(&mut self, index: u64, call: Call, emit: &mut impl FnMut(Effect)) {
        let id = call.id();
        if let Some(refusal) = self.missing_method(&call) {
            return self.finish(id, &Outcome::Refused(refusal), emit);
        }
        self.state.step += 1;
        self.notify_call(&call, emit);
        // The worker creates the object, but the log decides whether there is room for its name.
        if let Err(refusal) = self.object_id(&call.object) {
            return self.finish(id, &Outcome::Refused(refusal), emit);
        }
        self.state.sessions.start(id.session, id.sequence);
        let bytes = call.arguments.len();
        let step = self.state.step;
        let hosted = Hosted { index, step, call: id, bytes, cancels: None };
        let call = HostedCall {
            call: id,
            thread: call.thread,
            object: self.normalize(&call.object),
            method: call.method,
            arguments: call.arguments,
            ..HostedCall::default()
        };
        self.send_or_defer(hosted, call, emit);
    }

    /// Refuses a call of a method that its hosted class lacks. During an upgrade, either version
    /// may run the call, so the worker checks the method instead.
    fn missing_method(&self, call: &Call) -> Option<Refusal> {
        let interface = self.interface_of(&call.object.class)?;
        let is_known = interface.method(&call.method).is_some() || is_meta(&call.method);
        (!is_known && self.state.upgrade.is_none()).then(|| Refusal::NoSuchMethod {
            class: interface.class_name().into(),
            method: call.method.clone(),
        })
    }

    /// Sends the worker a step that no client requested.
    fn host_step(
        &mut self,
        index: u64,
        session: SessionId,
        method: &str,
        emit: &mut impl FnMut(Effect),
    ) {
        let call = CallId { session, sequence: 0 };
        self.host_step_for(index, call, ObjectName::default(), method, emit);
    }

    /// Makes the worker delete an object.
    fn host_removal(&mut self, index: u64, object: ObjectName, emit: &mut impl FnMut(Effect)) {
        self.host_step_for(index, CallId::default(), object, REMOVE, emit);
    }

    /// Sends the worker a step that concerns `call`. If it crashes the worker, the number of the
    /// step identifies it.
    fn host_step_for(
        &mut self,
        index: u64,
        call: CallId,
        object: ObjectName,
        method: &str,
        emit: &mut impl FnMut(Effect),
    ) {
        self.state.step += 1;
        let step = self.state.step;
        // No client has session 0, so this id names the step itself.
        let own = CallId { session: SessionId(0), sequence: step };
        let cancels = (method == CANCEL).then_some(call);
        let hosted = Hosted { index, step, call: own, bytes: 0, cancels };
        let call = HostedCall { call, object, method: method.into(), ..HostedCall::default() };
        self.send_or_defer(hosted, call, emit);
    }

    fn add_hosted(&mut self, hosted: Hosted) -> u64 {
        let number = self.next_number();
        self.hosted_bytes += hosted.bytes + HOSTED_BYTES;
        self.hosted.insert(number, hosted);
        number
    }

    /// Returns the first unfinished step of the worker, and the last assigned number.
    pub(crate) fn unfinished(&self) -> (Option<u64>, u64) {
        (self.hosted.first_key_value().map(|(number, _)| *number), self.last_number)
    }

    /// Returns the number of steps that the worker has not finished.
    pub(crate) fn unfinished_count(&self) -> usize {
        self.hosted.len()
    }

    /// Returns the approximate memory of unfinished calls.
    pub(crate) const fn unfinished_bytes(&self) -> usize {
        self.hosted_bytes
    }

    /// Assigns a number to a step of the worker.
    pub(crate) const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Records the progress of the worker. While a snapshot is being captured, the captured state
    /// is updated as well. Returns the hash to compare with other replicas, and the reply to the
    /// client. Returns `None` if the number belongs to a read.
    pub(crate) fn done(
        &mut self,
        done: StepProgress,
        mut captured: Option<&mut State>,
    ) -> Option<(AnswerHash, Option<Effect>)> {
        let number = done.number();
        let Hosted { index, call, bytes, cancels, .. } = *self.hosted.get(&number)?;
        let answer = AnswerHash::new(index, call, &done);
        // The captured state is older than this answer, but the captured object contains its
        // effect.
        for state in std::iter::once(&mut self.state).chain(captured.as_deref_mut()) {
            state.answers = state.answers.wrapping_add(answer.hash);
        }
        // A step may end other calls before it ends itself.
        if done.is_last() {
            self.hosted.remove(&number);
            self.hosted_bytes -= bytes + HOSTED_BYTES;
        }
        // If an object has lost track of a parked call, the machine ends the call when it is
        // cancelled.
        let cancelled = cancels.filter(|cancelled| {
            self.state.sessions.is_parked(cancelled.session, cancelled.sequence)
        });
        let states = std::iter::once(&mut self.state).chain(captured);
        let effect = match done {
            // This step was not a call of a client.
            StepProgress::Ended(..) | StepProgress::Parked(_) if call.session.0 == 0 => {
                let crashed = StepProgress::Ended(number, Outcome::Refused(Refusal::ObjectCrashed));
                if done == crashed {
                    for state in states {
                        state.skipped(call.sequence);
                    }
                    return Some((answer, None));
                }
                let Some(cancelled) = cancelled else { return Some((answer, None)) };
                let outcome = Outcome::Refused(Refusal::Cancelled);
                for state in states {
                    state.record_parked_reply(cancelled, &outcome);
                }
                Effect::Replied(cancelled, outcome)
            }
            StepProgress::Ended(_, outcome) => {
                for state in states {
                    state.record_reply(call, &outcome);
                }
                Effect::Replied(call, outcome)
            }
            StepProgress::Parked(_) => {
                for state in states {
                    state.sessions.park_hosted(call.session, call.sequence);
                }
                Effect::Parked(call)
            }
            StepProgress::Woken(_, call, outcome) => {
                for state in states {
                    state.record_parked_reply(call, &outcome);
                }
                Effect::Replied(call, outcome)
            }
        };
        Some((answer, Some(effect)))
    }

    /// Sets the log time at which the next timer of the worker fires.
    pub(crate) const fn set_worker_due(&mut self, at: Option<u64>) {
        self.worker_due = at;
    }

    /// Returns the log time at which the next timer fires.
    pub(crate) fn due(&self) -> Option<u64> {
        let worker_due = self.worker_due.filter(|_| self.state.upgrade.is_none());
        self.state.waits.next().into_iter().chain(worker_due).min()
    }

    /// Returns the call with that number in the worker.
    pub(crate) fn hosted(&self, number: u64) -> Option<CallId> {
        self.hosted.get(&number).map(|hosted| hosted.call)
    }

    /// Returns the step of the unfinished call with that number in the worker.
    pub(crate) fn step_of(&self, number: u64) -> Option<u64> {
        self.hosted.get(&number).map(|hosted| hosted.step)
    }

    /// Returns how a call ended here.
    pub(crate) fn call_status(&self, call: CallId) -> CallStatus {
        if self.unfinished_steps().any(|hosted| hosted.call == call) {
            return CallStatus::Unknown;
        }
        if call.session.0 == 0 {
            return self.state.step_status(call.sequence);
        }
        self.state.sessions.call_status(call.session, call.sequence)
    }

    /// Returns the last entry up to which the worker has run all calls. `applied` is the last
    /// applied entry.
    pub(crate) fn finished(&self, applied: u64) -> u64 {
        self.hosted.first_key_value().map_or(applied, |(_, hosted)| hosted.index - 1)
    }

    /// Returns the last step up to which the worker has run all steps. All replicas count steps
    /// alike.
    pub(crate) fn last_run(&self) -> u64 {
        self.unfinished_steps().next().map_or(self.state.step, |hosted| hosted.step - 1)
    }

    /// Whether this replica has run a call that the others skip.
    pub(crate) const fn ran_skipped_call(&self) -> bool {
        self.ran_skipped_call
    }

    /// Whether this replica has a worker with hosted objects.
    pub(crate) fn has_worker(&self) -> bool {
        !self.code().interfaces.is_empty()
    }

    /// Copies the present state, without the hosted objects.
    pub(crate) fn capture(&self) -> CapturedState {
        CapturedState { state: self.state.clone(), built_ins: self.built_ins.encode() }
    }

    /// Replaces the state by a snapshot. Returns the state that the worker must restore.
    pub(crate) fn restore(&mut self, snapshot: &Snapshot) -> Result<Option<Bytes>, RestoreError> {
        let (state, built_ins) = State::decode(&snapshot.state)?;
        if !state.view.is_valid() {
            return Err(RestoreError::ImpossibleView);
        }
        let first_class = state.code.interfaces.first().map(|interface| &interface.class);
        if !self.built_ins.has_default() && first_class != Some(&self.interface.class) {
            return Err(RestoreError::OtherDefaultObject);
        }
        self.built_ins
            .restore(built_ins, |id| state.directory.name(id).map(|name| name.class.as_str()))?;
        // The snapshot replaces the effects of unfinished calls.
        self.hosted.clear();
        self.hosted_bytes = 0;
        self.set_code(Arc::clone(&state.code));
        // The hosted objects may have timers. The worker reports them with its next answer.
        self.worker_due = self.has_worker().then_some(state.clock_ms);
        self.state = state;
        self.ran_skipped_call = false;
        Ok(if self.has_worker() { snapshot.object.clone() } else { None })
    }

    /// Begins the next step, which belongs to the entry at `index`.
    fn next_step(&mut self, index: u64) -> Step {
        self.state.step += 1;
        let State { step: number, time_ms, clock_ms, .. } = self.state;
        Step { index, number, time_ms, clock_ms, version: self.state.view.version }
    }

    /// Records the reply of a call that was not parked.
    fn finish(&mut self, call: CallId, outcome: &Outcome, emit: &mut impl FnMut(Effect)) {
        self.state.digest_outcome(call, outcome);
        self.state.record_reply(call, outcome);
        emit(Effect::Replied(call, outcome.clone()));
    }

    /// Records the reply of a parked call.
    fn finish_parked(&mut self, call: CallId, outcome: Outcome, emit: &mut impl FnMut(Effect)) {
        self.state.digest_outcome(call, &outcome);
        self.state.record_parked_reply(call, &outcome);
        emit(Effect::Replied(call, outcome));
    }

    /// Cancels a call whose caller no longer waits. If the call has ended, the client gets its
    /// reply.
    fn cancel(&mut self, index: u64, call: CallId, emit: &mut impl FnMut(Effect)) {
        let CallId { session, sequence } = call;
        if !self.state.sessions.contains(session) {
            let outcome = Outcome::Refused(Refusal::SessionExpired);
            return emit(Effect::Replied(call, outcome));
        }
        self.cancel_upgrade_if(index, |upgrade| upgrade == call, emit);
        if self.state.waits.is_parked(call) {
            self.unpark(index, call, emit);
            self.finish_parked(call, Outcome::Refused(Refusal::Cancelled), emit);
        } else if self.state.sessions.cancel_if_new(session, sequence) {
            let outcome = Outcome::Refused(Refusal::Cancelled);
            emit(Effect::Replied(call, outcome));
        } else if self.has_worker() {
            // Replicas learn at different times that a hosted call has ended, so the worker decides
            // at this point of the log.
            self.host_step_for(index, call, ObjectName::default(), CANCEL, emit);
        }
        if let Some(outcome) = self.state.sessions.outcome(session, sequence) {
            emit(Effect::Replied(call, outcome.clone()));
        }
    }

    /// Ends a session: releases what it holds and cancels its parked calls. Returns false if it
    /// does not exist.
    fn end(&mut self, index: u64, session: SessionId, emit: &mut impl FnMut(Effect)) -> bool {
        if !self.state.sessions.close(session) {
            return false;
        }
        // End the calls first: otherwise a lock that the session releases might go to one of them.
        for call in self.state.waits.of_session(session) {
            self.unpark(index, call, emit);
        }
        let unwatched = self.state.watches.end_session(session);
        for object in self.state.waits.take_held(session) {
            self.release_session(index, object, session, emit);
        }
        for object in unwatched {
            self.delete_if_initial(object);
        }
        self.cancel_upgrade_if(index, |upgrade| upgrade.session == session, emit);
        if self.has_worker() {
            self.host_step(index, session, LOST, emit);
        }
        true
    }
}

/// Returns the refusal of a call to an unknown class.
pub(crate) fn unknown(object: &ObjectName) -> Refusal {
    Refusal::NoSuchObject(format!(
        "the cluster hosts no objects of {}: name each Python class with -o when you create the \
         cluster",
        object.class.chars().take(64).collect::<String>()
    ))
}
