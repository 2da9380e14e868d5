//! The guards of calls. The process that has the guarding object checks the fencing token.
//!
//! A hosted object's guard therefore travels with its call, which must be a hosted one as well. The
//! machine can't wait for the worker's decision. So a call that the worker refuses has used its
//! idempotency key, and watchers see it, like a call that raises.

use concoord_protocol::call::{Call, Guard, Outcome};
use concoord_protocol::operation::Operation;
use concoord_protocol::value::Exception;

use super::applying::raised;
use super::catalog::FoundClass;
use super::objects::Objects;
use super::state::State;
use crate::old_versions::machine as version1;

/// Returns the outcome of a call that must not run. A guard that the worker will check passes.
pub(super) fn check(state: &State, objects: &Objects, call: &Call) -> Result<(), Outcome> {
    let Some(guard) = call.guard.as_deref() else { return Ok(()) };
    if !is_for_worker(state, guard) {
        let is_valid = objects.guards(state, &guard.object, guard.token);
        return if is_valid { Ok(()) } else { Err(Outcome::Refused(guard.refusal())) };
    }
    let class = state.catalog.find(&call.object.class, objects.classes(), state.view.version);
    let is_method = Operation::of(&call.method)
        .filter(|it| *it != Operation::HasCascade || !version1::lacks(state, *it))
        .is_none_or(|it| matches!(it, Operation::Create | Operation::Edit));
    // An unknown class has its own error.
    if is_method && class.is_none_or(FoundClass::is_hosted) {
        return Ok(());
    }
    let words = format!(
        "{} is a hosted object, so its fencing tokens can only guard methods of hosted objects",
        guard.object
    );
    Err(raised(Exception::builtin("TypeError", words)))
}

/// Returns the guard if the worker must check it, with the present name of its class.
pub(super) fn for_worker(state: &State, guard: Option<Box<Guard>>) -> Option<Box<Guard>> {
    let mut guard = guard.filter(|guard| is_for_worker(state, guard))?;
    guard.object.class = state.catalog.resolve(&guard.object.class).into();
    Some(guard)
}

fn is_for_worker(state: &State, guard: &Guard) -> bool {
    state.catalog.code.has(state.catalog.resolve(&guard.object.class))
        && !version1::sends_bare_calls(state)
}
