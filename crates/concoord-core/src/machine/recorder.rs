//! Produces the records of the [history](concoord_protocol::history).
//!
//! ```text
//! built-in object ─ act ───────────────────────────────────────▶ RecordOrder ─▶ batch
//! hosted step ─ act without outcome ─▶ held ─ notes, outcome ─▶
//! ```
//!
//! The recorder only reads the state, so it changes no result. The log alone decides which records
//! there are. What the recorder remembers besides may fill a field, but never adds or drops a record:
//! a replica that has just loaded a checkpoint does not know it.
//!
//! A record has values only if its method is marked with `@concoord.recorded`. Even then, only the
//! worker knows whether an exception has come from a method without that mark. So the values of a
//! hosted call appear only if the worker's notes allow it, and a refused or skipped call has none.

mod record_order;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use concoord_protocol::call::{CallId, EncodedOrigin, ObjectName, Outcome, Refusal, SessionId};
use concoord_protocol::history::{
    Act, Batch, Caller, Kept, Kind, Note, Position, Status, encode, split,
};
use concoord_protocol::message::{HostedStep, StepProgress};
use concoord_protocol::operation::Operation;
use concoord_protocol::retention::{Erased, Erasure};

use self::record_order::{Entry, Numbered, RecordOrder};
use super::state::State;

/// The recorder remembers at most this many ended sessions. The worker may report their ends much later.
const ENDED_SESSIONS_MAX: usize = 10_000;

const SKIPPED: Outcome = Outcome::Refused(Refusal::ObjectCrashed);

#[derive(Default)]
pub(super) struct Recorder {
    is_wanted: bool,
    /// The last [`State::history_offset`]. `order` knows entries by their index plus this.
    offset: u64,
    order: RecordOrder,
    /// Batches that have ended at a gap.
    batches: Vec<Batch>,
    erasures: Vec<Erasure>,
    erased: Vec<Erased>,
    /// The methods of the calls that are parked at objects of this process.
    parked: BTreeMap<CallId, Box<str>>,
    ended: EndedSessions,
    /// What the worker has noted about the first unfinished step.
    notes: Vec<Bytes>,
    /// Later steps that are skipped. They end before the worker gets there.
    skipped: Vec<u64>,
}

impl Recorder {
    pub(super) fn new(is_wanted: bool) -> Self {
        Self { is_wanted, ..Self::default() }
    }

    /// Whether acts are recorded in that state.
    pub(super) fn is_on(&self, state: &State) -> bool {
        self.is_wanted && state.has_history()
    }

    /// Begins an entry.
    pub(super) fn begin(&mut self, state: &State, index: u64) {
        if self.is_wanted && !state.has_history() {
            self.order.continue_after(index);
        } else if self.order.is_full() || self.offset != state.history_offset() {
            self.leave_gap(state, index - 1);
        }
    }

    /// Continues after a snapshot of the entry at `index`.
    pub(super) fn restart(&mut self, state: &State, index: u64) {
        self.parked.clear();
        // The source of a restore may use the same ids for the sessions of other clients.
        if !state.restores.unreleased.is_empty() {
            self.ended = EndedSessions::default();
        }
        self.leave_gap(state, index);
        self.erase(state, index, None);
    }

    /// Reports the last erasure, which has happened up to the entry at `index`.
    pub(super) fn erase(&mut self, state: &State, index: u64, names: Option<Vec<ObjectName>>) {
        if self.is_wanted && state.erasures > 0 {
            let until = Position::after_entry(state.history_offset() + index);
            self.erasures.push(Erasure { number: state.erasures, until, names });
        }
    }

    /// Reports that these objects are gone, also without a history.
    pub(super) fn note_erased(&mut self, state: &State, names: Vec<ObjectName>) {
        self.erased.push(Erased { monotonic_ms: state.monotonic_ms(), names });
    }

    pub(super) fn take_erased_objects(&mut self) -> Vec<Erased> {
        std::mem::take(&mut self.erased)
    }

    pub(super) fn take_history_erasures(&mut self) -> Vec<Erasure> {
        std::mem::take(&mut self.erasures)
    }

    fn leave_gap(&mut self, state: &State, until_entry: u64) {
        // The batch ends with its last record, or where the last batch has ended.
        self.batches.extend(self.order.take_batch(0).filter(|batch| !batch.records.is_empty()));
        self.offset = state.history_offset();
        self.order.continue_after(self.offset + until_entry);
        self.notes.clear();
        self.skipped.clear();
    }

    /// Returns the batches since the last call. `applied` is the last applied entry.
    pub(super) fn take(&mut self, state: &State, applied: u64) -> impl Iterator<Item = Batch> {
        if self.offset != state.history_offset() {
            self.leave_gap(state, applied);
        }
        let last =
            if self.is_on(state) { self.order.take_batch(self.offset + applied) } else { None };
        self.batches.drain(..).chain(last)
    }

    pub(super) fn held_since_ms(&self) -> Option<u64> {
        self.order.held_since_ms()
    }

    /// Adds an act of the machine itself, in the entry at an index and at a depth.
    pub(super) fn add(
        &mut self,
        state: &State,
        (index, depth): (u64, u8),
        call: Option<CallId>,
        act: Act<'_>,
        outcome: Status<'_>,
    ) {
        let origin = call.map(|call| self.ended.find(state, call.session).0);
        let caller = call.zip(origin.as_ref()).map(|(call, it)| Caller::new(call, it.as_bytes()));
        if let Some(act) = with_outcome(Act { caller, ..act }, outcome) {
            self.order.add(self.entry(state, index), depth, &act);
        }
    }

    const fn entry(&self, state: &State, index: u64) -> Entry {
        Entry { index: self.offset + index, time_ms: state.time_ms }
    }

    /// Remembers the method of a parked call.
    pub(super) fn park(&mut self, call: CallId, method: &str) {
        self.parked.insert(call, method.into());
    }

    /// Returns that method, and forgets it.
    pub(super) fn unpark(&mut self, call: CallId) -> Option<Box<str>> {
        self.parked.remove(&call)
    }

    /// Remembers a session that is about to end.
    pub(super) fn end_session(&mut self, state: &State, id: SessionId, ending: Status<'static>) {
        self.ended.add(id, state.sessions.encoded_origin(id), ending);
    }

    /// Returns how a session has ended.
    pub(super) fn ending_of(&self, state: &State, session: SessionId) -> Status<'static> {
        self.ended.find(state, session).1
    }

    /// Keeps the place of a step that the worker gets with the entry at `index`.
    pub(super) fn add_step(&mut self, state: &State, index: u64, number: u64, step: &HostedStep) {
        let mut space = Vec::new();
        let act = match step.call().filter(|_| !matches!(step, HostedStep::Query(..))) {
            Some(call) if !is_hosted_read(state, &call.object.class, &call.method) => {
                let mut act = Act::call(&call.object.class, &call.object.name, &call.method);
                // Of a transaction, only the parts have the origin.
                let origin =
                    &step.parts().first().and_then(HostedStep::call).unwrap_or(call).origin;
                act.caller = Some(Caller::new(call.id, origin.as_bytes()));
                // The arguments of a restore are pickles.
                if matches!(act.kind, Kind::Call | Kind::Creation)
                    && call.method != Operation::Restore.method()
                {
                    let marks = &state.catalog.code.fingerprint;
                    act.arguments = if marks.is_recorded(act.class, &call.method) {
                        Kept::of(&call.arguments, &mut space)
                    } else {
                        Kept::Hidden
                    };
                }
                Some(act)
            }
            _ => None,
        };
        self.order.add_step(self.entry(state, index), number, act.as_ref());
    }

    /// Takes the progress of an unfinished step.
    pub(super) fn advance(&mut self, state: &State, progress: &StepProgress) {
        let Some(first) = self.order.first_step() else { return };
        match progress {
            StepProgress::Ended(number, _) if *number > first => self.skipped.push(*number),
            _ if progress.number() != first => {}
            StepProgress::Noted(_, notes) => self.notes.push(notes.clone()),
            StepProgress::Ended(_, outcome) => self.end_steps(state, Some(outcome)),
            StepProgress::Parked(_) => self.end_steps(state, None),
            StepProgress::Woken(..)
            | StepProgress::Emitted(..)
            | StepProgress::SkippedUnit(_)
            | StepProgress::TimersLeft(_)
            | StepProgress::Erased(..) => {}
        }
    }

    /// Ends the first step, and the skipped ones that follow it.
    fn end_steps(&mut self, state: &State, outcome: Option<&Outcome>) {
        self.end_step(state, outcome);
        while let Some(at) = self.skipped.iter().position(|it| Some(*it) == self.order.first_step())
        {
            self.skipped.swap_remove(at);
            self.end_step(state, Some(&SKIPPED));
        }
    }

    fn end_step(&mut self, state: &State, outcome: Option<&Outcome>) {
        let Self { order, ended, notes, .. } = self;
        order.end_step(|to, entry, own| {
            let mut own = Some(own);
            for note in notes.iter().flat_map(|notes| split(notes)).filter_map(Note::decode) {
                match note {
                    Note::Act(depth, act) => write_noted(to, entry, depth, act, (state, ended)),
                    Note::Own { hides_arguments, hides_outcome } => {
                        write_own(to, entry, own.take(), (hides_arguments, hides_outcome), outcome);
                    }
                    Note::OwnEdit(changes) => write_own_edit(to, entry, own.take(), changes),
                }
            }
            write_own(to, entry, own, (true, true), outcome);
        });
        notes.clear();
    }
}

fn is_hosted_read(state: &State, class: &str, method: &str) -> bool {
    state.catalog.code.interfaces.iter().any(|it| it.class == class && it.is_read_only(method))
}

/// Writes the record of a hosted step from its encoded act, if it has one.
fn write_own(
    to: &mut Numbered,
    entry: Entry,
    own: Option<&[u8]>,
    (hides_arguments, hides_outcome): (bool, bool),
    outcome: Option<&Outcome>,
) {
    to.omit();
    let Some(mut act) = own.and_then(Act::decode) else { return };
    if hides_arguments && act.arguments != Kept::Nothing {
        act.arguments = Kept::Hidden;
    }
    let space = &mut Vec::new();
    let status = status_of(act.kind, outcome, !hides_outcome, space);
    if let Some(act) = with_outcome(act, status) {
        to.write(entry, 0, |to| encode(&act, to));
    }
}

/// Writes the record of an edit from its encoded act. The worker has left the values out of
/// `changes` unless the class is recorded.
fn write_own_edit(to: &mut Numbered, entry: Entry, own: Option<&[u8]>, changes: Kept<'_>) {
    to.omit();
    if let Some(act) = own.and_then(Act::decode) {
        to.write(entry, 0, |to| encode(&Act { outcome: Status::Returned(changes), ..act }, to));
    }
}

/// Returns the status of a call, which is parked if it has no outcome.
pub(super) fn status_of<'a>(
    kind: Kind,
    outcome: Option<&'a Outcome>,
    shows_values: bool,
    space: &'a mut Vec<u8>,
) -> Status<'a> {
    match (kind, outcome) {
        (_, None) => Status::Waiting,
        // This result only tells `with_outcome` whether anything has happened.
        (Kind::Creation | Kind::Removal, Some(outcome @ Outcome::Returned(_))) => {
            Status::of(outcome, space)
        }
        (_, Some(outcome)) if shows_values => Status::of(outcome, space),
        (_, Some(outcome)) => Status::of_unrecorded(outcome, space),
    }
}

/// Writes an act that the worker has noted, with what only the replica knows about sessions.
fn write_noted(
    to: &mut Numbered,
    entry: Entry,
    depth: u8,
    act: Act<'_>,
    (state, ended): (&State, &EndedSessions),
) {
    let (origin, ending) = act.caller.map(|it| ended.find(state, it.session)).unwrap_or_default();
    let caller = act.caller.map(|caller| Caller { encoded_origin: origin.as_bytes(), ..caller });
    let outcome = if act.kind == Kind::SessionEnd { ending } else { act.outcome };
    if let Some(act) = with_outcome(Act { caller, ..act }, outcome) {
        to.write(entry, depth, |to| encode(&act, to));
    }
}

/// Completes an act. Returns `None` for a creation or removal that has found nothing to do.
fn with_outcome<'a>(act: Act<'a>, outcome: Status<'a>) -> Option<Act<'a>> {
    const FALSE: &[u8] = &[0xf4];
    let outcome = match (act.kind, outcome) {
        (Kind::Creation | Kind::Removal, Status::Returned(Kept::Whole(FALSE))) => return None,
        (Kind::Creation | Kind::Removal | Kind::Transaction, Status::Returned(_)) => Status::Done,
        _ => outcome,
    };
    Some(Act { outcome, ..act })
}

/// The sessions that have ended last: their origins, and how they have ended.
#[derive(Default)]
struct EndedSessions {
    by_id: BTreeMap<SessionId, (EncodedOrigin, Status<'static>)>,
    oldest_first: VecDeque<SessionId>,
}

impl EndedSessions {
    fn add(&mut self, session: SessionId, origin: EncodedOrigin, ending: Status<'static>) {
        if self.oldest_first.len() == ENDED_SESSIONS_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.by_id.remove(&oldest);
        }
        self.oldest_first.push_back(session);
        self.by_id.insert(session, (origin, ending));
    }

    /// Returns the origin and the status of any session. A session that is open or unknown has
    /// [`Status::Done`].
    fn find(&self, state: &State, session: SessionId) -> (EncodedOrigin, Status<'static>) {
        let open = || (state.sessions.encoded_origin(session), Status::Done);
        self.by_id.get(&session).cloned().unwrap_or_else(open)
    }
}
