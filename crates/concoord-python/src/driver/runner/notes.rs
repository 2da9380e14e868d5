//! Collects what only the worker knows about a step, for the history of its replica.
//!
//! The replica records each call by itself. So a plain call takes no note, and sends nothing. Notes
//! are for timers, hooks, inner calls, the parts of transactions and the ends of waits. They also
//! say which values must be left out.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use concoord_protocol::call::{CallId, Outcome, SessionId};
use concoord_protocol::history::{Act, Caller, Kept, Kind, Note, Status, append_part, encode};
use concoord_protocol::limits::METHOD_BYTES_MAX;
use concoord_protocol::message::{MethodCall, StepProgress};
use concoord_protocol::value::Value;
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::driver::classes::{Key, LOST_HOOK};
use crate::driver::exclusive::Exclusive;
use crate::driver::python::{Any, Arguments};
use crate::value::{sketch, sketch_arguments};

/// Further inner calls and removals of a step are only counted.
const INNER_CALLS_MAX: u64 = 10_000;

/// Further notes of a step go into another message.
const MESSAGE_BYTES: usize = 256 << 10;

/// For each class with such methods: the names of those that are `unrecorded`; `None` for all.
pub(crate) type Unrecorded = BTreeMap<String, Option<BTreeSet<String>>>;

#[derive(Default)]
struct StepNotes {
    is_wanted: bool,
    unrecorded: Unrecorded,
    all: Vec<Noted>,
    /// The acts that have begun and not ended, outermost first. The step's own act is one of them.
    open: Vec<Open>,
    inner_calls: u64,
}

#[derive(Clone, Copy, Default)]
struct Open {
    /// Its index in `all`. For the step's own act, that of the first note inside of it.
    at: usize,
    is_noted: bool,
    caller: Option<CallId>,
    is_hidden: bool,
    /// Whether a hidden act inside of it has raised or was refused. Its own outcome may repeat that.
    has_hidden_failure: bool,
}

#[derive(Default)]
struct Noted {
    depth: u8,
    kind: Kind,
    class: String,
    name: String,
    method: String,
    caller: Option<CallId>,
    arguments: Option<Bytes>,
    outcome: Option<Outcome>,
    hides_arguments: bool,
    hides_outcome: bool,
    is_undone: bool,
}

impl StepNotes {
    fn is_unrecorded(&self, class: &str, method: &str) -> bool {
        let methods = self.unrecorded.get(class);
        methods.is_some_and(|it| it.as_ref().is_none_or(|it| it.contains(method)))
    }

    /// Begins an act. What a method does through `concoord.get` has its caller, and is hidden if the
    /// method is.
    fn begin(&mut self, mut noted: Noted, is_noted: bool) {
        let is_inner = matches!(noted.kind, Kind::InnerCall | Kind::Removal);
        let outer = self.open.last().copied().filter(|_| is_inner).unwrap_or_default();
        let is_hidden = outer.is_hidden || self.is_unrecorded(&noted.class, &noted.method);
        noted.caller = noted.caller.or(outer.caller);
        let depth = u8::try_from(self.open.len()).unwrap_or(u8::MAX);
        let (at, caller) = (self.all.len(), noted.caller);
        self.open.push(Open { at, is_noted, caller, is_hidden, has_hidden_failure: false });
        self.all.extend(is_noted.then_some(Noted { depth, hides_arguments: is_hidden, ..noted }));
    }

    fn end(&mut self, outcome: Option<Outcome>) {
        let Some(open) = self.open.pop() else { return };
        let hides_outcome = open.hides(outcome.as_ref());
        if let Some(outer) = self.open.last_mut() {
            outer.has_hidden_failure |= hides_outcome && is_failure(outcome.as_ref());
        }
        if let Some(noted) = self.all.get_mut(open.at).filter(|_| open.is_noted) {
            (noted.outcome, noted.hides_outcome) = (outcome, hides_outcome);
        }
    }

    /// Ends the last act without a note, if it is a call of [`LOST_HOOK`] with no act inside of it.
    /// It runs on every object of its class, so such records would displace
    /// all others. Returns whether it is.
    fn drop_quiet_hook(&mut self) -> bool {
        let is_last = self.open.last().is_some_and(|it| it.is_noted && it.at + 1 == self.all.len());
        let is_hook = |noted: &mut Noted| noted.kind == Kind::Hook && noted.method == LOST_HOOK;
        is_last && self.all.pop_if(is_hook).is_some() && self.open.pop().is_some()
    }
}

impl Open {
    fn hides(&self, outcome: Option<&Outcome>) -> bool {
        self.is_hidden || self.has_hidden_failure && is_failure(outcome)
    }
}

const fn is_failure(outcome: Option<&Outcome>) -> bool {
    matches!(outcome, Some(Outcome::Raised(_) | Outcome::Refused(_)))
}

impl Noted {
    fn new(kind: Kind, (class, name): (&str, &str), method: &str) -> Self {
        // A timer may have a name of any length.
        let method = method.split_at(method.floor_char_boundary(METHOD_BYTES_MAX)).0.into();
        Self { kind, class: class.into(), name: name.into(), method, ..Self::default() }
    }

    fn append_to(&self, to: &mut Vec<u8>) {
        let (mut first, mut second) = (Vec::new(), Vec::new());
        let arguments = match &self.arguments {
            None => Kept::Nothing,
            Some(_) if self.hides_arguments => Kept::Hidden,
            Some(arguments) => Kept::of(arguments, &mut first),
        };
        let without_outcome = if self.kind == Kind::Call { Status::Waiting } else { Status::Done };
        let outcome =
            self.outcome.as_ref().map_or(without_outcome, |it| Status::of(it, &mut second));
        // The name and the result of an operation only say whether to record it, and as what.
        let is_operation = matches!(self.kind, Kind::Creation | Kind::Removal);
        let hides_outcome =
            self.hides_outcome && !(is_operation && matches!(outcome, Status::Returned(_)));
        let act = Act {
            kind: self.kind,
            class: &self.class,
            name: &self.name,
            method: if is_operation { "" } else { &self.method },
            caller: self.caller.map(|call| Caller::new(call, &[])),
            arguments,
            is_undone: self.is_undone,
            outcome: if hides_outcome { outcome.hidden() } else { outcome },
        };
        append_part(to, |to| encode(&Note::Act(self.depth, act), to));
    }
}

/// The notes of the running step. Unless the replica keeps a history, no method does anything.
pub(crate) struct Notes(Exclusive<StepNotes>);

impl Notes {
    pub(crate) fn new(unrecorded: Unrecorded) -> Self {
        Self(Exclusive::new(StepNotes { unrecorded, ..StepNotes::default() }))
    }

    fn change<T>(&self, change: impl FnOnce(&mut StepNotes) -> T) -> Option<T> {
        let mut notes = self.0.lock();
        notes.is_wanted.then(|| change(&mut notes))
    }

    pub(crate) fn set_wanted(&self, is_wanted: bool) {
        self.0.lock().is_wanted = is_wanted;
    }

    /// Begins the step's own act. Earlier notes are those of timers and hooks that ran before it.
    pub(crate) fn begin_own(&self, call: Option<&MethodCall>) {
        self.change(|notes| {
            let is_hidden =
                call.is_some_and(|it| notes.is_unrecorded(&it.object.class, &it.method));
            let (at, caller) = (notes.all.len(), call.map(|call| call.id));
            notes.open.clear();
            notes.open.push(Open { at, caller, is_hidden, ..Open::default() });
        });
    }

    /// Ends the step, and adds its notes to its progress.
    pub(crate) fn end_own(
        &self,
        number: u64,
        outcome: Option<&Outcome>,
        to: &mut Vec<StepProgress>,
    ) {
        self.change(|notes| {
            if let omitted @ 1.. =
                std::mem::take(&mut notes.inner_calls).saturating_sub(INNER_CALLS_MAX)
            {
                let outcome = Value::from(omitted).encode().ok().map(Outcome::Returned);
                notes.all.push(Noted {
                    depth: 1,
                    kind: Kind::Omission,
                    outcome,
                    ..Noted::default()
                });
            }
            let own = notes.open.drain(..).next().unwrap_or_default();
            let (hides_arguments, hides_outcome) = (own.is_hidden, own.hides(outcome));
            if notes.all.is_empty() && !hides_outcome {
                return;
            }
            let mut bytes = Vec::new();
            let before = notes.all.drain(..own.at).map(Some).collect::<Vec<_>>();
            for noted in before.into_iter().chain([None]).chain(notes.all.drain(..).map(Some)) {
                if bytes.len() > MESSAGE_BYTES {
                    to.push(StepProgress::Noted(number, std::mem::take(&mut bytes).into()));
                }
                match noted {
                    Some(noted) => noted.append_to(&mut bytes),
                    None => append_part(&mut bytes, |to| {
                        encode(&Note::Own { hides_arguments, hides_outcome }, to);
                    }),
                }
            }
            to.push(StepProgress::Noted(number, bytes.into()));
        });
    }

    /// Begins a call of a transaction. One that only reads is not noted.
    pub(crate) fn begin_part(&self, call: &MethodCall, is_read: bool) {
        self.change(|notes| {
            let kind = Act::call("", "", &call.method).kind;
            let noted = Noted {
                caller: Some(call.id),
                arguments: (kind != Kind::Removal).then(|| call.arguments.clone()),
                ..Noted::new(kind, (&call.object.class, &call.object.name), &call.method)
            };
            notes.begin(noted, !is_read);
        });
    }

    /// Ends that call. Without an outcome, it would wait.
    pub(crate) fn end_part(&self, outcome: Option<&Outcome>) {
        self.change(|notes| notes.end(outcome.cloned()));
    }

    /// Notes the end of a parked call of that object and method.
    pub(crate) fn add_wait_end(
        &self,
        key: (&str, &str),
        method: &str,
        call: CallId,
        outcome: &Outcome,
    ) {
        self.change(|notes| {
            notes.begin(
                Noted { caller: Some(call), ..Noted::new(Kind::WaitEnd, key, method) },
                true,
            );
            // The step has not raised this exception, so it must not hide that of the step.
            let is_hidden = notes.open.pop().is_some_and(|open| open.is_hidden);
            if let Some(noted) = notes.all.last_mut() {
                (noted.outcome, noted.hides_outcome) = (Some(outcome.clone()), is_hidden);
            }
        });
    }

    /// Begins an inner call.
    pub(crate) fn begin_inner(
        &self,
        key: &Key,
        method: &str,
        given: &Arguments<'_>,
        is_read: bool,
    ) {
        let is_noted = !is_read && self.count_inner();
        let arguments = is_noted.then(|| sketch_of(given));
        self.change(|notes| {
            let noted = Noted::new(Kind::InnerCall, key.names(), method);
            notes.begin(Noted { arguments, ..noted }, is_noted);
        });
    }

    /// Begins the call of a timer, or that of a hook for a session.
    pub(crate) fn begin_unit(
        &self,
        key: &Key,
        method: &str,
        given: &Arguments<'_>,
        session: Option<u64>,
    ) {
        let kind = if session.is_some() { Kind::Hook } else { Kind::Timer };
        if let Some(noted) = self.change(|_| Noted::new(kind, key.names(), method)) {
            let (caller, arguments) = (session.map(of_session), Some(sketch_of(given)));
            self.change(|notes| notes.begin(Noted { caller, arguments, ..noted }, true));
        }
    }

    /// Ends the last call that has begun.
    pub(crate) fn end(&self, py: Python<'_>, result: &PyResult<Any<'_>>) {
        let Some(open) = self.change(|notes| notes.open.last().copied()).flatten() else { return };
        if result.as_ref().is_ok_and(|it| it.is_none()) && self.0.lock().drop_quiet_hook() {
            return;
        }
        let bytes = |value| if open.is_noted { sketch(value) } else { Bytes::new() };
        let outcome = match result {
            Ok(value) => Outcome::Returned(bytes(value)),
            Err(error) => Outcome::Raised(bytes(error.value(py))),
        };
        self.change(|notes| notes.end(Some(outcome)));
    }

    /// Notes that the running method removes an object.
    pub(crate) fn add_removal(&self, key: &Key) {
        if self.count_inner() {
            self.add(Kind::Removal, key, None);
        }
    }

    /// Notes that an object releases what an ended session has held.
    pub(crate) fn add_session_end(&self, key: &Key, session: u64) {
        self.add(Kind::SessionEnd, key, Some(of_session(session)));
    }

    pub(crate) fn count(&self) -> usize {
        self.0.lock().all.len()
    }

    /// Marks all notes but the first `count` as undone.
    pub(crate) fn undo(&self, count: usize) {
        self.change(|notes| notes.all.iter_mut().skip(count).for_each(|it| it.is_undone = true));
    }

    /// Counts an inner call or a removal. Returns whether it gets a note.
    fn count_inner(&self) -> bool {
        let count = self.change(|notes| {
            notes.inner_calls += 1;
            notes.inner_calls
        });
        count.is_some_and(|count| count <= INNER_CALLS_MAX)
    }

    fn add(&self, kind: Kind, key: &Key, caller: Option<CallId>) {
        self.change(|notes| {
            notes.begin(Noted { caller, ..Noted::new(kind, key.names(), "") }, true);
            notes.end(None);
        });
    }
}

const fn of_session(session: u64) -> CallId {
    CallId { session: SessionId(session), sequence: 0 }
}

fn sketch_of((args, kwargs): &Arguments<'_>) -> Bytes {
    sketch_arguments(args, &kwargs.clone().unwrap_or_else(|| PyDict::new(args.py())))
}
