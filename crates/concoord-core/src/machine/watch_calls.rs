//! The calls of watchers, and the changes that answer them. [`Watches`](super::watches::Watches)
//! stores both.

use bytes::Bytes;
use concoord_protocol::call::{Call, CallId, Caller, Outcome, Refusal};
use concoord_protocol::code::Migration;
use concoord_protocol::operation::Operation;
use concoord_protocol::value::{
    Arguments, Collection, EncodedArguments, Exception, SizeLimit, Value, ValueError, ValueWriter,
};

use super::applying::{Applying, Effect, outcome_of};
use super::directory::ObjectId;
use super::state::State;
use super::watches::Taken;
use crate::object::Output;

/// Whether a call with these arguments ends its watch.
pub(super) fn is_end(arguments: &Arguments) -> bool {
    arguments.positional.first() == Some(&Value::Bool(false))
}

/// Starts, continues or ends a watch.
pub(super) fn watch(at: &mut Applying<'_>, object: ObjectId, call: &Call, arguments: &Arguments) {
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
                    list_of_changes(&changes)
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

/// Returns an edit or a call of an unrecorded method without its arguments, and `None` for any other
/// call. An edit may contain private attributes, which the right to watch does not cover.
pub(super) fn without_secrets(state: &State, class: &str, call: &Call) -> Option<Call> {
    // The new code may run a call that waits for an upgrade.
    let is_marked_soon = state.upgrade.as_ref().filter(|it| it.is_paused).is_some_and(|upgrade| {
        let Migration { code, changes, .. } = &upgrade.migration;
        let class = changes.renamed.get(class).map_or(class, String::as_str);
        code.fingerprint.is_unrecorded(class, &call.method)
    });
    let edit = Operation::Edit;
    let is_edit = call.method == edit.method() && state.view.version >= edit.first_version();
    let is_marked = state.catalog.code.fingerprint.is_unrecorded(class, &call.method);
    (is_edit || state.has_history() && (is_marked || is_marked_soon))
        .then(|| Call { method: call.method.clone(), ..Call::default() })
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
fn list_of_changes(steps: &[(u64, Vec<Bytes>)]) -> Result<Output, ValueError> {
    let mut to = ValueWriter::new(SizeLimit::NONE);
    to.begin(Collection::List, steps.len());
    for (step, changes) in steps {
        to.begin(Collection::Tuple, 2);
        to.value(&Value::from(*step), 2)?;
        to.begin(Collection::List, changes.len());
        changes.iter().try_for_each(|change| to.copy(change, 3))?;
    }
    Ok(Output::Encoded(to.into_bytes()))
}
