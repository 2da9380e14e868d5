//! The calls of watchers, and the changes that answer them. [`Watches`](super::watches::Watches)
//! stores both.

use bytes::Bytes;
use concoord_protocol::call::{Call, CallId, Caller, Outcome, Refusal};
use concoord_protocol::code::Migration;
use concoord_protocol::fingerprint::Fingerprint;
use concoord_protocol::operation::{Operation, WATCH_WITHOUT_ARGUMENTS};
use concoord_protocol::value::{
    Arguments, Collection, EncodedArguments, Exception, SizeLimit, Value, ValueError, ValueWriter,
    encoded_item, secrets,
};
use concoord_protocol::version::Version;

use super::applying::{Applying, Effect, outcome_of};
use super::directory::ObjectId;
use super::state::State;
use super::watches::Taken;
use crate::object::Output;
use crate::old_versions::machine::hides_from_watchers;

/// Whether a call with these arguments ends its watch.
pub(super) fn is_end(arguments: &Arguments) -> bool {
    arguments.positional.first() == Some(&Value::Bool(false))
}

/// Starts, continues or ends a watch.
pub(super) fn watch(
    at: &mut Applying<'_>,
    (object, is_hosted): (ObjectId, bool),
    call: &Call,
    arguments: &Arguments,
) {
    let hides_arguments = is_hosted
        && at.state.view.version >= Version::V6
        && arguments.keyword.iter().any(|(name, _)| name == WATCH_WITHOUT_ARGUMENTS);
    let caller = Caller { session: call.session, thread: call.thread };
    let step = at.state.step;
    let too_many = Outcome::Refused(Refusal::TooManyCalls);
    let raise = |exception| outcome_of(Err::<Value, _>(exception));
    let outcome = match arguments.positional.first() {
        // Begin a watch at this step.
        None | Some(Value::None) => {
            if at.state.watches.begin(object, caller, step) {
                outcome_of(Ok(step))
            } else {
                too_many
            }
        }
        Some(Value::Bool(false)) => {
            at.state.watches.end(object, caller);
            outcome_of(Ok(Value::None))
        }
        // Continue a watch after that step.
        Some(Value::Int(after)) => {
            match at.state.watches.take(object, caller, u64::try_from(*after).unwrap_or(0)) {
                Taken::TooMany => too_many,
                Taken::Changes(changes) => outcome_of(
                    list_of_changes(&changes, hides_arguments)
                        .map_err(|error| Exception::builtin("ValueError", error.to_string())),
                ),
                Taken::Missed => {
                    let words = "changes were missed: read the object and start a new watch";
                    raise(Exception::of("concoord.exception", "WatchLostError", words))
                }
                Taken::Nothing if park(at, object, call.id()) => return,
                Taken::Nothing => too_many,
            }
        }
        Some(other) => {
            let words = format!("a watch continues after an int, not {}", other.kind());
            raise(Exception::builtin("TypeError", words))
        }
    };
    at.finish(call.id(), outcome);
}

/// Parks a call until the object changes. Returns false if its session has too many parked calls.
fn park(at: &mut Applying<'_>, object: ObjectId, call: CallId) -> bool {
    if !at.state.sessions.park(call.session, call.sequence) {
        return false;
    }
    let since = at.state.now();
    at.state.waits.park(call, object, None, since);
    at.state.watches.wait(object, call);
    at.emit(Effect::Parked(call));
    true
}

/// Records a change of an object for its watchers, and answers those that wait.
pub(super) fn notify(at: &mut Applying<'_>, object: ObjectId, change: &Output) {
    if !at.state.watches.notify(object, at.state.step, change) {
        return;
    }
    // They request the changes with another call. If this reply contained them, the sessions would
    // store them once for each watcher.
    for call in at.state.watches.take_waiting(object) {
        at.state.waits.unpark(call);
        at.finish_parked(call, outcome_of(Ok(Value::List(Vec::new()))));
    }
}

/// Records a call of a hosted object as a change: the machine does not know what the call does.
pub(super) fn notify_call(at: &mut Applying<'_>, object: ObjectId, call: &Call) {
    if at.state.watches.count(object) > 0
        && let Ok(change) = call_as_change(call)
    {
        notify(at, object, &change);
    }
}

/// Returns the method of a hosted call, and the arguments that its watchers may get: none unless the
/// method is recorded. An edit has none either, since it may contain private attributes.
pub(super) fn without_secrets(state: &State, class: &str, call: &Call) -> Call {
    let arguments = if state.view.version < Version::V6 {
        (!hides_from_watchers(state, class, &call.method)).then(|| call.arguments.clone())
    } else {
        let is_recorded = call.method != Operation::Edit.method()
            && state.marks_for(class).all(|(marks, class)| marks.is_recorded(class, &call.method));
        let masked = is_recorded.then(|| secrets::masked(&call.arguments)).flatten();
        masked.map(|it| it.into_owned().into())
    };
    Call {
        method: call.method.clone(),
        arguments: arguments.unwrap_or_default(),
        ..Call::default()
    }
}

impl State {
    /// Returns the fingerprint of each code that may run a new call, with its name for the class. The
    /// new code may run a call that waits for an upgrade.
    pub(crate) fn marks_for<'a>(
        &'a self,
        class: &'a str,
    ) -> impl Iterator<Item = (&'a Fingerprint, &'a str)> {
        let next = self.upgrade.as_ref().filter(|it| it.is_paused).map(|upgrade| {
            let Migration { code, changes, .. } = &upgrade.migration;
            (&code.fingerprint, changes.renamed.get(class).map_or(class, String::as_str))
        });
        std::iter::once((&self.catalog.code.fingerprint, class)).chain(next)
    }
}

/// Returns `(method, args, kwargs)`.
fn call_as_change(call: &Call) -> Result<Output, ValueError> {
    let EncodedArguments { positional, keyword } = EncodedArguments::split(&call.arguments)?;
    let mut to = ValueWriter::new(SizeLimit::NONE);
    to.begin(Collection::Tuple, 3);
    to.str(&call.method);
    to.begin(Collection::Tuple, positional.len());
    positional.into_iter().try_for_each(|argument| to.copy(argument, 2))?;
    to.begin_map(keyword.len());
    for (name, argument) in keyword {
        to.str(name);
        to.copy(argument, 2)?;
    }
    Ok(Output::Encoded(to.into_bytes()))
}

/// Returns a list of steps, each with its changes.
fn list_of_changes(
    steps: &[(u64, Vec<Bytes>)],
    hides_arguments: bool,
) -> Result<Output, ValueError> {
    let mut to = ValueWriter::new(SizeLimit::NONE);
    to.begin(Collection::List, steps.len());
    for (step, changes) in steps {
        to.begin(Collection::Tuple, 2);
        to.value(&Value::from(*step), 2)?;
        to.begin(Collection::List, changes.len());
        for change in changes {
            if hides_arguments {
                to.begin(Collection::Tuple, 3);
                to.copy(encoded_item(change, 0).unwrap_or_default(), 4)?;
                to.begin(Collection::Tuple, 0);
                to.begin_map(0);
            } else {
                to.copy(change, 3)?;
            }
        }
    }
    Ok(Output::Encoded(to.into_bytes()))
}
