//! Collects *notes*: the facts about a step that only the worker knows, and that the replica needs
//! for its history of calls.
//!
//! The replica records each client's call by itself, so an ordinary call needs no note, and the
//! worker sends nothing. Notes describe timers, hooks, inner calls, the calls of transactions, and
//! the ends of parked calls. Each such occurrence is an *act*. Notes also say which arguments and
//! results the history may show: it shows none without a note.

use bytes::Bytes;
use concoord_convert::arguments::Arguments;
use concoord_convert::value::{sketch, sketch_arguments};
use concoord_protocol::call::{CallId, Outcome, SessionId};
use concoord_protocol::fingerprint::Fingerprint;
use concoord_protocol::history::{Act, Caller, Kept, Kind, Note, Status, append_part, encode};
use concoord_protocol::limits::METHOD_BYTES_MAX;
use concoord_protocol::message::{MethodCall, StepProgress};
use concoord_protocol::value::Value;
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::base::classes::{Key, LOST_HOOK};
use crate::python::cells::Exclusive;
use crate::python::host::Any;

/// A step takes notes for at most this many inner calls and removals. Further ones are only
/// counted.
const INNER_CALLS_MAX: u64 = 10_000;

/// Once a message with notes exceeds this many bytes, the further notes of the step go into another
/// message.
const MESSAGE_BYTES: usize = 256 << 10;

#[derive(Default)]
struct StepNotes {
    is_wanted: bool,
    /// The entries of the fingerprint that list the recorded and the unrecorded methods.
    marks: Fingerprint,
    all: Vec<Noted>,
    /// The calls, timers and hooks that have begun and not yet ended, outermost first. This
    /// includes the step's own call.
    open: Vec<Open>,
    inner_calls: u64,
    /// The list of the paths that the running edit has changed. It replaces the edit's result.
    edited: Option<Bytes>,
}

#[derive(Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct Open {
    /// The index of this act's note in `StepNotes::all`. The step's own call has no note there, so
    /// for that call, this is the index of the first note inside of it.
    at: usize,
    is_noted: bool,
    caller: Option<CallId>,
    is_hidden: bool,
    /// Whether the values of all calls inside of this one are hidden, too.
    hides_inner: bool,
    /// Whether a call inside of this one has failed, and the history hides that call's outcome. If
    /// this call fails too, its exception may repeat the hidden one, and must be hidden as well.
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
    /// Begins to record a call, a timer or a hook. An inner call or removal inherits the caller of
    /// the method that makes it. If that method is marked as `unrecorded`, the history also hides
    /// the inner call's values.
    fn begin(&mut self, mut noted: Noted, is_noted: bool) {
        let is_inner = matches!(noted.kind, Kind::InnerCall | Kind::Removal);
        let outer = match self.open.last() {
            Some(outer) if is_inner => *outer,
            Some(_) | None => Open::default(),
        };
        let Noted { class, method, .. } = &noted;
        let hides_inner = outer.hides_inner || self.marks.is_unrecorded(class, method);
        let is_hidden = hides_inner || !self.marks.is_recorded(class, method);
        noted.caller = noted.caller.or(outer.caller);
        let depth = u8::try_from(self.open.len()).unwrap_or(u8::MAX);
        self.open.push(Open {
            at: self.all.len(),
            is_noted,
            caller: noted.caller,
            is_hidden,
            hides_inner,
            has_hidden_failure: false,
        });
        if is_noted {
            self.all.push(Noted { depth, hides_arguments: is_hidden, ..noted });
        }
    }

    fn end(&mut self, outcome: Option<Outcome>) {
        let Some(open) = self.open.pop() else { return };
        let edited = self.take_edited(outcome.as_ref());
        let hides_outcome = edited.is_none() && open.hides(outcome.as_ref());
        if let Some(outer) = self.open.last_mut() {
            outer.has_hidden_failure |= hides_outcome && is_failure(outcome.as_ref());
        }
        if open.is_noted
            && let Some(noted) = self.all.get_mut(open.at)
        {
            noted.outcome = edited.map(Outcome::Returned).or(outcome);
            noted.hides_outcome = hides_outcome;
        }
    }

    /// Returns the list of the edited paths, if an edit ends with this outcome and has succeeded.
    fn take_edited(&mut self, outcome: Option<&Outcome>) -> Option<Bytes> {
        let edited = self.edited.take();
        if matches!(outcome, Some(Outcome::Returned(_))) { edited } else { None }
    }

    /// If the innermost running act is a call of [`LOST_HOOK`] that has caused no further note,
    /// ends it and drops its note. That hook runs on every object of its class, so its records
    /// would push all others out of the history. Returns whether the note was dropped.
    fn drop_quiet_hook(&mut self) -> bool {
        let is_last = self.open.last().is_some_and(|it| it.is_noted && it.at + 1 == self.all.len());
        let is_hook =
            self.all.last().is_some_and(|it| it.kind == Kind::Hook && it.method == LOST_HOOK);
        if !is_last || !is_hook {
            return false;
        }
        self.all.pop();
        self.open.pop();
        true
    }

    /// Adds one note that says how many inner calls and removals were left out, because the step
    /// had more than [`INNER_CALLS_MAX`].
    fn add_omitted(&mut self) {
        let omitted = self.inner_calls.saturating_sub(INNER_CALLS_MAX);
        self.inner_calls = 0;
        if omitted > 0 {
            let outcome = Value::from(omitted).encode().ok().map(Outcome::Returned);
            self.all.push(Noted { depth: 1, kind: Kind::Omission, outcome, ..Noted::default() });
        }
    }
}

/// Packs the notes of a step into one or more messages for the replica.
struct Messages<'a> {
    number: u64,
    bytes: Vec<u8>,
    to: &'a mut Vec<StepProgress>,
}

impl Messages<'_> {
    /// Returns the buffer to which the next note is appended. If the current message is full, sends
    /// it first.
    fn next(&mut self) -> &mut Vec<u8> {
        if self.bytes.len() > MESSAGE_BYTES {
            self.send();
        }
        &mut self.bytes
    }

    fn send(&mut self) {
        self.to.push(StepProgress::Noted(self.number, std::mem::take(&mut self.bytes).into()));
    }
}

impl Open {
    fn hides(&self, outcome: Option<&Outcome>) -> bool {
        self.is_hidden || (self.has_hidden_failure && is_failure(outcome))
    }
}

const fn is_failure(outcome: Option<&Outcome>) -> bool {
    matches!(outcome, Some(Outcome::Raised(_) | Outcome::Refused(_)))
}

impl Noted {
    fn new(kind: Kind, class: &str, name: &str, method: &str) -> Self {
        // Cut the method's name, because a timer may name a method of any length.
        let (method, _) = method.split_at(method.floor_char_boundary(METHOD_BYTES_MAX));
        Self {
            kind,
            class: class.into(),
            name: name.into(),
            method: method.into(),
            ..Self::default()
        }
    }

    fn of(kind: Kind, key: &Key, method: &str) -> Self {
        Self::new(kind, &key.class.name, &key.name, method)
    }

    fn append_to(&self, to: &mut Vec<u8>) {
        let mut arguments_buffer = Vec::new();
        let mut outcome_buffer = Vec::new();
        let arguments = match &self.arguments {
            None => Kept::Nothing,
            Some(_) if self.hides_arguments => Kept::Hidden,
            Some(arguments) => Kept::of(arguments, &mut arguments_buffer),
        };
        let outcome = match &self.outcome {
            Some(outcome) => Status::of(outcome, &mut outcome_buffer),
            None if self.kind == Kind::Call => Status::Waiting,
            None => Status::Done,
        };
        // For a creation or a removal, the history has no method name. A returned result is never
        // hidden, because the replica only uses it to decide whether and how to record the
        // operation.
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

/// The notes that the running step takes for the replica's history. If the replica keeps no
/// history, the methods of this type do nothing.
pub(crate) struct Notes(Exclusive<StepNotes>);

impl Notes {
    pub(crate) fn new(marks: Fingerprint) -> Self {
        Self(Exclusive::new(StepNotes { marks, ..StepNotes::default() }))
    }

    pub(crate) fn set_wanted(&self, is_wanted: bool) {
        self.0.with(|notes| notes.is_wanted = is_wanted);
    }

    /// Notes that the step's own work begins. Any earlier notes belong to late timers and hooks
    /// that ran before it.
    pub(super) fn begin_own(&self, call: Option<&MethodCall>) {
        self.change(|notes| {
            let own = Open {
                at: notes.all.len(),
                caller: call.map(|call| call.id),
                is_hidden: !call
                    .is_some_and(|it| notes.marks.is_recorded(&it.object.class, &it.method)),
                hides_inner: call
                    .is_some_and(|it| notes.marks.is_unrecorded(&it.object.class, &it.method)),
                ..Open::default()
            };
            notes.open.clear();
            notes.open.push(own);
        });
    }

    /// Ends the step: encodes its notes, and appends them to `to` for the replica.
    pub(super) fn end_own(
        &self,
        number: u64,
        outcome: Option<&Outcome>,
        to: &mut Vec<StepProgress>,
    ) {
        self.change(|notes| {
            notes.add_omitted();
            let hidden = Open { is_hidden: true, ..Open::default() };
            let own = notes.open.first().copied().unwrap_or(hidden);
            notes.open.clear();
            let hides_outcome = own.hides(outcome);
            let edited = notes.take_edited(outcome);
            if notes.all.is_empty() && own.is_hidden && edited.is_none() {
                return;
            }
            let mut messages = Messages { number, bytes: Vec::new(), to };
            let (before, inside) = notes.all.split_at(own.at);
            for noted in before {
                noted.append_to(messages.next());
            }
            let mut space = Vec::new();
            let own_note = match &edited {
                Some(edited) => Note::OwnEdit(Kept::of(edited, &mut space)),
                None => Note::Own { hides_arguments: own.is_hidden, hides_outcome },
            };
            append_part(messages.next(), |to| encode(&own_note, to));
            for noted in inside {
                noted.append_to(messages.next());
            }
            messages.send();
            notes.all.clear();
        });
    }

    /// Notes that a call in a transaction begins. A read-only call gets no note.
    pub(crate) fn begin_part(&self, call: &MethodCall, is_read: bool) {
        self.change(|notes| {
            let kind = Act::call("", "", &call.method).kind;
            let mut noted = Noted::new(kind, &call.object.class, &call.object.name, &call.method);
            noted.caller = Some(call.id);
            if kind != Kind::Removal {
                noted.arguments = Some(call.arguments.clone());
            }
            notes.begin(noted, !is_read);
        });
    }

    /// Notes the end of the running call in a transaction. `outcome` is `None` if the call wanted
    /// to wait.
    pub(crate) fn end_part(&self, outcome: Option<&Outcome>) {
        self.change(|notes| notes.end(outcome.cloned()));
    }

    /// Whether the history keeps the values of the running call.
    pub(crate) fn shows_values(&self) -> bool {
        self.change(|notes| notes.open.last().is_some_and(|it| !it.is_hidden)).unwrap_or(false)
    }

    /// Notes the paths that the running edit has changed. The history shows `changes` for any
    /// class, so it may have values only if [`Self::shows_values`].
    pub(crate) fn add_edit(&self, changes: &Any<'_>) {
        let edited = sketch(changes);
        self.change(|notes| notes.edited = Some(edited));
    }

    /// Notes that a call which was parked at this object has ended with `outcome`.
    pub(crate) fn add_wait_end(
        &self,
        class: &str,
        name: &str,
        method: &str,
        call: CallId,
        outcome: &Outcome,
    ) {
        self.change(|notes| {
            let noted = Noted::new(Kind::WaitEnd, class, name, method);
            notes.begin(Noted { caller: Some(call), ..noted }, true);
            // Don't use `end` here. The parked call's exception is not raised inside of the step,
            // so hiding it is no reason to hide the step's own exception.
            let is_hidden = notes.open.pop().is_some_and(|open| open.is_hidden);
            if let Some(noted) = notes.all.last_mut() {
                noted.outcome = Some(outcome.clone());
                noted.hides_outcome = is_hidden;
            }
        });
    }

    /// Notes that an inner call begins. A read-only call gets no note.
    pub(super) fn begin_inner(
        &self,
        key: &Key,
        method: &str,
        given: &Arguments<'_>,
        is_read: bool,
    ) {
        let is_noted = !is_read && self.count_inner();
        let arguments = if is_noted { Some(sketch_of(given)) } else { None };
        self.change(|notes| {
            let noted = Noted::of(Kind::InnerCall, key, method);
            notes.begin(Noted { arguments, ..noted }, is_noted);
        });
    }

    /// Notes that a timer begins, or a hook if `session` is given.
    pub(super) fn begin_timer_or_hook(
        &self,
        key: &Key,
        method: &str,
        given: &Arguments<'_>,
        session: Option<u64>,
    ) {
        if !self.0.with(|notes| notes.is_wanted) {
            return;
        }
        let kind = if session.is_some() { Kind::Hook } else { Kind::Timer };
        let noted = Noted {
            caller: session.map(of_session),
            arguments: Some(sketch_of(given)),
            ..Noted::of(kind, key, method)
        };
        self.change(|notes| notes.begin(noted, true));
    }

    /// Notes the result of the innermost running inner call, timer or hook, which has just ended.
    pub(super) fn end(&self, py: Python<'_>, result: Result<&Any<'_>, &PyErr>) {
        let Some(open) = self.change(|notes| notes.open.last().copied()).flatten() else { return };
        if result.is_ok_and(|value| value.is_none()) && self.0.with(StepNotes::drop_quiet_hook) {
            return;
        }
        let bytes = |value| if open.is_noted { sketch(value) } else { Bytes::new() };
        let outcome = match result {
            Ok(value) => Outcome::Returned(bytes(value)),
            Err(error) => Outcome::Raised(bytes(error.value(py))),
        };
        self.change(|notes| notes.end(Some(outcome)));
    }

    /// Notes that a hook has raised `error`, while the surrounding call continues. The hook is
    /// recorded like an inner call, since it has no record of its own otherwise.
    pub(crate) fn add_failed_hook(&self, py: Python<'_>, key: &Key, hook: &str, error: &PyErr) {
        self.change(|notes| notes.begin(Noted::of(Kind::InnerCall, key, hook), true));
        self.end(py, Err(error));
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

    pub(super) fn count(&self) -> usize {
        self.0.with(|notes| notes.all.len())
    }

    /// Marks all notes after the first `count` as undone. The history still shows these calls, with
    /// that mark.
    pub(super) fn undo(&self, count: usize) {
        self.change(|notes| {
            for noted in notes.all.iter_mut().skip(count) {
                noted.is_undone = true;
            }
        });
    }

    /// Counts an inner call or a removal. Returns whether it gets a note: the replica must keep a
    /// history, and the step must be within [`INNER_CALLS_MAX`].
    fn count_inner(&self) -> bool {
        let count = self.change(|notes| {
            notes.inner_calls += 1;
            notes.inner_calls
        });
        count.is_some_and(|count| count <= INNER_CALLS_MAX)
    }

    fn add(&self, kind: Kind, key: &Key, caller: Option<CallId>) {
        self.change(|notes| {
            notes.begin(Noted { caller, ..Noted::of(kind, key, "") }, true);
            notes.end(None);
        });
    }

    /// Applies `change` to the notes. Does nothing and returns `None` if the replica keeps no
    /// history.
    fn change<T>(&self, change: impl FnOnce(&mut StepNotes) -> T + Send) -> Option<T> {
        self.0.with(|notes| if notes.is_wanted { Some(change(notes)) } else { None })
    }
}

const fn of_session(session: u64) -> CallId {
    CallId { session: SessionId(session), sequence: 0 }
}

fn sketch_of(Arguments { args, kwargs }: &Arguments<'_>) -> Bytes {
    sketch_arguments(args, &kwargs.clone().unwrap_or_else(|| PyDict::new(args.py())))
}
