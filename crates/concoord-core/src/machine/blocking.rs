//! The operations that block and unblock a method, and the refusal of its calls.

use concoord_protocol::call::{Call, Outcome, Refusal};
use concoord_protocol::limits::{METHOD_BYTES_MAX, NAME_BYTES_MAX};
use concoord_protocol::message::HostedStep;
use concoord_protocol::operation::Operation;
use concoord_protocol::unit::{Block, MethodName};
use concoord_protocol::value::{Arguments, Exception, Value};

use super::applying::Applying;
use super::catalog::FoundClass;
use super::containment::BLOCKS_MAX;
use super::hosted_steps::HostedSteps;
use super::state::State;

/// Returns the outcome of a call if its method is blocked. That needs no worker.
pub(super) fn refusal(state: &State, class: FoundClass<'_>, call: &Call) -> Option<Outcome> {
    let restrictions = &state.containment.restrictions;
    let is_blocked = restrictions.is_blocked(class.name(), &call.object.name, &call.method);
    is_blocked.then_some(Outcome::Refused(Refusal::ObjectCrashed))
}

/// Carries out [`Operation::Block`] or [`Operation::Unblock`].
pub(super) fn run(
    at: &mut Applying<'_>,
    steps: &mut HostedSteps,
    (operation, class): (Operation, FoundClass<'_>),
    arguments: &Arguments,
) -> Result<Value, Exception> {
    let invalid = |text: String| Err(Exception::builtin("ValueError", text));
    let (method, name) = match arguments.positional.as_slice() {
        [Value::Str(method), Value::None] => (method, None),
        [Value::Str(method), Value::Str(name)] => (method, Some(name)),
        _ => return invalid("a block needs a method, and a name or None".into()),
    };
    if method.len() > METHOD_BYTES_MAX || name.is_some_and(|name| name.len() > NAME_BYTES_MAX) {
        return invalid("the method or the name is too long".into());
    }
    // The interface lacks the private methods, which timers may call.
    let may_exist = method.starts_with('_') || class.interface.method(method).is_some();
    let method = MethodName { class: class.name().into(), method: method.clone() };
    let block = Block { method, name: name.cloned() };
    if operation == Operation::Unblock {
        let was_blocked = steps.restrict(at, |state, _| state.unblock(&block));
        // In a backup, the worker may have a block of a verdict that came after the checkpoint.
        if class.is_hosted() && !was_blocked {
            let blocks = at.state.containment.restrictions.all_blocks();
            steps.send_internal(at, HostedStep::SetBlocks(blocks));
        }
        Ok(was_blocked.into())
    } else if !class.is_hosted() {
        invalid(format!("{} is no hosted class", class.name()))
    } else if !may_exist {
        invalid(format!("there is no method {}", block.method))
    } else if at.state.containment.restrictions.blocks.len() >= BLOCKS_MAX {
        invalid(format!("there are {BLOCKS_MAX} blocks already: block the method for all objects"))
    } else {
        Ok(steps.restrict(at, |state, _| state.block(block)).into())
    }
}
