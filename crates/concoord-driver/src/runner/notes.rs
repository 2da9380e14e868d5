//! Collects what only the worker knows about a step, for the history of its replica.
//!
//! The replica records each call by itself. So an ordinary call takes no note, and sends nothing. Notes
//! are for timers, hooks, inner calls, the parts of transactions and the ends of waits. They also
//! say which values must be left out.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use concoord_convert::arguments::Arguments;
use concoord_convert::value::{sketch, sketch_arguments};
use concoord_protocol::call::{CallId, Outcome, SessionId};
use concoord_protocol::history::{Act, Caller, Kept, Kind, Note, Status, append_part, encode};
use concoord_protocol::limits::METHOD_BYTES_MAX;
use concoord_protocol::message::{MethodCall, StepProgress};
use concoord_protocol::value::Value;
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::base::classes::{Key, LOST_HOOK};
use crate::python::cells::Exclusive;
use crate::python::host::Any;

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
        let method = concoord_protocol::facet::name_in_python(method);
        let methods = self.unrecorded.get(class);
        methods.is_some_and(|it| it.as_ref().is_none_or(|it| it.contains(method)))
    }

    /// Begins an act. What a method does through `concoord.get` has its caller, and is hidden if the
    /// method is.
    fn begin(&mut self, mut noted: Noted, is_noted: bool) {
        let is_inner = matches!(noted.kind, Kind::InnerCall | Kind::Removal);
        let outer = match self.open.last() {
            Some(outer) if is_inner => *outer,
            Some(_) | None => Open::default(),
        };
        let is_hidden = outer.is_hidden || self.is_unrecorded(&noted.class, &noted.method);
        noted.caller = noted.caller.or(outer.caller);
        let depth = u8::try_from(self.open.len()).unwrap_or(u8::MAX);
        self.open.push(Open {
            at: self.all.len(),
            is_noted,
            caller: noted.caller,
            is_hidden,
            has_hidden_failure: false,
        });
        if is_noted {
            self.all.push(Noted { depth, hides_arguments: is_hidden, ..noted });
        }
    }

    fn end(&mut self, outcome: Option<Outcome>) {
        let Some(open) = self.open.pop() else { return };
        let hides_outcome = open.hides(outcome.as_ref());
        if let Some(outer) = self.open.last_mut() {
            outer.has_hidden_failure |= hides_outcome && is_failure(outcome.as_ref());
        }
        if open.is_noted
            && let Some(noted) = self.all.get_mut(open.at)
        {
            noted.outcome = outcome;
            noted.hides_outcome = hides_outcome;
        }
    }

    /// Ends the last act without a note, if it is a call of [`LOST_HOOK`] with no act inside of it. That
    /// hook runs on every object of its class, so its records would displace all others. Returns
    /// whether the act has ended.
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

    /// Notes how many inner calls and removals of the step have no note of their own.
    fn add_omitted(&mut self) {
        let omitted = self.inner_calls.saturating_sub(INNER_CALLS_MAX);
        self.inner_calls = 0;
        if omitted > 0 {
            let outcome = Value::from(omitted).encode().ok().map(Outcome::Returned);
            self.all.push(Noted { depth: 1, kind: Kind::Omission, outcome, ..Noted::default() });
        }
    }
}

/// Packs the notes of a step into messages.
struct Messages<'a> {
    number: u64,
    bytes: Vec<u8>,
    to: &'a mut Vec<StepProgress>,
}

impl Messages<'_> {
    /// Returns the buffer for the next note.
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
        // A timer may have a name of any length.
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

    pub(crate) fn set_wanted(&self, is_wanted: bool) {
        self.0.with(|notes| notes.is_wanted = is_wanted);
    }

    /// Begins the step's own act. Earlier notes are those of timers and hooks that ran before it.
    pub(super) fn begin_own(&self, call: Option<&MethodCall>) {
        self.change(|notes| {
            let own = Open {
                at: notes.all.len(),
                caller: call.map(|call| call.id),
                is_hidden: call.is_some_and(|it| notes.is_unrecorded(&it.object.class, &it.method)),
                ..Open::default()
            };
            notes.open.clear();
            notes.open.push(own);
        });
    }

    /// Ends the step, and adds its notes to its progress.
    pub(super) fn end_own(
        &self,
        number: u64,
        outcome: Option<&Outcome>,
        to: &mut Vec<StepProgress>,
    ) {
        self.change(|notes| {
            notes.add_omitted();
            let own = notes.open.first().copied().unwrap_or_default();
            notes.open.clear();
            let hides_outcome = own.hides(outcome);
            if notes.all.is_empty() && !hides_outcome {
                return;
            }
            let mut messages = Messages { number, bytes: Vec::new(), to };
            let (before, inside) = notes.all.split_at(own.at);
            for noted in before {
                noted.append_to(messages.next());
            }
            let own_note = Note::Own { hides_arguments: own.is_hidden, hides_outcome };
            append_part(messages.next(), |to| encode(&own_note, to));
            for noted in inside {
                noted.append_to(messages.next());
            }
            messages.send();
            notes.all.clear();
        });
    }

    /// Begins a call of a transaction. One that only reads is not noted.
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

    /// Ends that call. Without an outcome, it would wait.
    pub(crate) fn end_part(&self, outcome: Option<&Outcome>) {
        self.change(|notes| notes.end(outcome.cloned()));
    }

    /// Notes the end of a parked call of that object and method.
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
            // The step has not raised this exception, so it must not hide that of the step.
            let is_hidden = notes.open.pop().is_some_and(|open| open.is_hidden);
            if let Some(noted) = notes.all.last_mut() {
                noted.outcome = Some(outcome.clone());
                noted.hides_outcome = is_hidden;
            }
        });
    }

    /// Begins an inner call. One that only reads is not noted.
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

    /// Begins the call of a timer, or that of a hook for a session.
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

    /// Ends the last inner call, timer or hook that has begun.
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

    /// Notes the exception of a hook that has no record of its own, and has not ended its call.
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

    /// Marks all notes but the first `count` as undone.
    pub(super) fn undo(&self, count: usize) {
        self.change(|notes| {
            for noted in notes.all.iter_mut().skip(count) {
                noted.is_undone = true;
            }
        });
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
            notes.begin(Noted { caller, ..Noted::of(kind, key, "") }, true);
            notes.end(None);
        });
    }

    /// Changes the notes, if any are wanted.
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
