//! Records what the machine does by itself: the acts of built-in and embedded objects, refusals and
//! upgrades. Each function does nothing if the replica keeps no history.
//!
//! These records have no values of users. They have results only for locks, semaphores and elections,
//! whose fencing tokens show who has held them.

use concoord_protocol::builtin::{self, Role};
use concoord_protocol::call::{Call, CallId, ObjectName, Outcome, Refusal, SessionId};
use concoord_protocol::code::Migration;
use concoord_protocol::history::{Act, Kept, Kind, Status};
use concoord_protocol::operation::Operation;
use concoord_protocol::value::{Value, encoded_item};

use super::applying::{Applying, Ending};
use super::catalog::FoundClass;
use super::directory::ObjectId;
use super::recorder::status_of;
use crate::object::ObjectEffect;

/// Calls.
impl Applying<'_> {
    pub(super) fn is_recording(&self) -> bool {
        self.recorder.is_on(self.state)
    }

    /// Records a call of an object of this process. Without an outcome, the call is parked.
    pub(super) fn record_call(&mut self, class: &str, call: &Call, outcome: Option<&Outcome>) {
        if !self.is_recording() {
            return;
        }
        if outcome.is_none() {
            self.recorder.park(call.id(), &call.method);
        }
        self.add_call(0, Act::call(class, &call.object.name, &call.method), call, outcome);
    }

    /// Records a call that has not run, unless it is a repeated one or would have changed nothing.
    pub(super) fn record_refusal(
        &mut self,
        class: Option<FoundClass<'_>>,
        call: &Call,
        outcome: &Outcome,
    ) {
        let Some(class) = class.filter(|_| self.is_recording()) else { return };
        let act = Act::call(class.name(), &call.object.name, &call.method);
        let may_change = match Operation::of(&call.method) {
            Some(operation) => {
                matches!(
                    operation,
                    Operation::Create | Operation::Remove | Operation::Erase | Operation::Edit
                )
            }
            None => !class.interface.is_read_only(&call.method),
        };
        if may_change && *outcome != Outcome::Refused(Refusal::Repeated) {
            self.add_call(0, act, call, Some(outcome));
        }
    }

    /// Records a transaction that the worker does not get, with the calls that have run: the class
    /// of each, and its outcome unless it would wait.
    pub(super) fn record_transaction(
        &mut self,
        id: CallId,
        outcome: &Outcome,
        parts: &[(&str, &Call, Option<Outcome>)],
    ) {
        if !self.is_recording() || *outcome == Outcome::Refused(Refusal::Repeated) {
            return;
        }
        let (whole, space) = (Act { kind: Kind::Transaction, ..Act::default() }, &mut Vec::new());
        self.add(0, Some(id), whole, Status::of_unrecorded(outcome, space));
        let is_undone = !matches!(outcome, Outcome::Returned(_));
        for (class, call, outcome) in parts {
            let act = Act { is_undone, ..Act::call(class, &call.object.name, &call.method) };
            self.add_call(1, act, call, outcome.as_ref());
        }
    }

    fn add_call(&mut self, depth: u8, act: Act<'_>, call: &Call, outcome: Option<&Outcome>) {
        let arguments = if act.kind == Kind::Removal { Kept::Nothing } else { Kept::Hidden };
        let shows_result = outcome.is_some_and(|it| is_about_holding(act.class, it));
        let space = &mut Vec::new();
        let outcome = status_of(act.kind, outcome, shows_result, space);
        self.add(depth, Some(call.id()), Act { arguments, ..act }, outcome);
    }

    fn add(&mut self, depth: u8, call: Option<CallId>, act: Act<'_>, outcome: Status<'_>) {
        self.recorder.add(self.state, (self.index, depth), call, act, outcome);
    }
}

/// How a parked call ends.
#[derive(Clone, Copy)]
pub(super) enum WaitEnd<'a> {
    /// The last act has ended it.
    Answered(&'a Outcome),
    TimedOut(&'a Outcome),
    /// Its client has cancelled it, or its session has ended.
    GivenUp,
}

/// What no call causes.
impl Applying<'_> {
    /// Returns the name of an object for a record; `None` if none is needed.
    pub(super) fn recorded_name(&self, object: ObjectId) -> Option<ObjectName> {
        self.is_recording().then(|| self.state.directory.name(object).cloned()).flatten()
    }

    pub(super) fn record_wait_end(
        &mut self,
        object: Option<&ObjectName>,
        call: CallId,
        end: WaitEnd<'_>,
    ) {
        let Some(object) = object.filter(|_| self.is_recording()) else { return };
        let (method, space) = (self.recorder.unpark(call), &mut Vec::new());
        let (depth, kind, outcome) = match end {
            WaitEnd::Answered(it) => (1, Kind::WaitEnd, wait_status(&object.class, it, space)),
            WaitEnd::TimedOut(it) => (0, Kind::Timeout, wait_status(&object.class, it, space)),
            WaitEnd::GivenUp if self.state.sessions.contains(call.session) => {
                (0, Kind::WaitEnd, Status::of(&Outcome::Refused(Refusal::Cancelled), space))
            }
            WaitEnd::GivenUp => (0, Kind::WaitEnd, self.ending_of(call.session)),
        };
        let act = Act { method: method.as_deref().unwrap_or_default(), ..act_at(kind, object) };
        self.add(depth, Some(call), act, outcome);
    }

    /// Records a timer that has had these effects. With `shows_change`, a change such as
    /// `("remove", key)` gives the record its method.
    pub(super) fn record_timer(
        &mut self,
        object: Option<&ObjectName>,
        effects: &[ObjectEffect],
        shows_change: bool,
    ) {
        let Some(object) = object else { return };
        let change = effects.iter().filter(|_| shows_change).find_map(method_of_change);
        let freed = effects.iter().find_map(|effect| {
            let ObjectEffect::Free(session) = *effect else { return None };
            Some(CallId { session, sequence: 0 })
        });
        let (kind, outcome) =
            freed.map_or((Kind::Timer, Status::Done), |_| (Kind::LeaseEnd, Status::Expired));
        let mut act = act_at(kind, object);
        if let Some(method) = &change {
            (act.method, act.arguments) = (method, Kept::Hidden);
        }
        self.add(0, freed, act, outcome);
    }

    /// Counts an erasure, also without a history. Returns all names that the object has had.
    pub(super) fn erase_history(&mut self, object: &ObjectName) -> Vec<ObjectName> {
        let names = self.state.all_names(std::slice::from_ref(object));
        self.state.erasures += 1;
        self.recorder.erase(self.state, self.index, Some(names.clone()));
        names
    }

    /// Remembers a session that is about to end.
    pub(super) fn record_ending(&mut self, session: SessionId, ending: Ending) {
        if self.is_recording() && self.state.sessions.contains(session) {
            let ending = if ending == Ending::Closed { Status::Closed } else { Status::Expired };
            self.recorder.end_session(self.state, session, ending);
        }
    }

    /// Records that an object releases what an ended session has held.
    pub(super) fn record_release(&mut self, object: ObjectId, session: SessionId) {
        let Some(object) = self.recorded_name(object) else { return };
        let (call, ending) = (CallId { session, sequence: 0 }, self.ending_of(session));
        self.add(0, Some(call), act_at(Kind::SessionEnd, &object), ending);
    }

    fn ending_of(&self, session: SessionId) -> Status<'static> {
        self.recorder.ending_of(self.state, session)
    }

    /// Records the commit of an upgrade, with the operator's call that has begun it.
    pub(super) fn record_upgrade(&mut self, call: Option<CallId>, migration: &Migration) {
        if !self.is_recording() {
            return;
        }
        let Migration { code, changes, .. } = migration;
        let list = |names: &mut dyn Iterator<Item = &String>| {
            Value::List(names.map(|name| name.as_str().into()).collect())
        };
        let renamed = changes.renamed.iter().map(|(a, b)| (a.as_str().into(), b.as_str().into()));
        let mut classes = code.interfaces.iter().chain(&changes.embedded).map(|it| &it.class);
        let result = Value::Map(vec![
            ("removed".into(), list(&mut changes.removed.iter())),
            ("renamed".into(), Value::Map(renamed.collect())),
            ("classes".into(), list(&mut classes)),
        ]);
        let (result, space) = (result.encode().expect("it is flat"), &mut Vec::new());
        let act = Act { kind: Kind::Upgrade, ..Act::default() };
        self.add(0, call, act, Status::Returned(Kept::of(&result, space)));
    }
}

fn wait_status<'a>(class: &str, outcome: &'a Outcome, space: &'a mut Vec<u8>) -> Status<'a> {
    status_of(Kind::WaitEnd, Some(outcome), is_about_holding(class, outcome), space)
}

/// Whether this is a fencing token, a truth value or `None` from a class that clients acquire.
fn is_about_holding(class: &str, outcome: &Outcome) -> bool {
    let Outcome::Returned(result) = outcome else { return false };
    let roles = builtin::declarations().get(class).map_or(&[][..], |it| it.roles());
    roles.iter().any(|(_, role)| matches!(role, Role::Acquires { .. }))
        && matches!(Value::decode(result), Ok(Value::Int(_) | Value::Bool(_) | Value::None))
}

fn method_of_change(effect: &ObjectEffect) -> Option<Box<str>> {
    let ObjectEffect::Notify(change) = effect else { return None };
    Value::decode(encoded_item(&change.clone().encode().ok()?, 0)?)
        .ok()?
        .to()
        .map(String::into_boxed_str)
}

fn act_at(kind: Kind, ObjectName { class, name }: &ObjectName) -> Act<'_> {
    Act { kind, class, name, ..Act::default() }
}
