//! Transactions: checks their calls, and passes them together to the place where their objects live.
//!
//! A transaction is one call to its session, so it runs once. [`plan`] first checks each inner call
//! as if it came alone. Then [`Objects`] runs them here, or the worker runs them as one step. The two
//! can't be mixed: the machine would have to wait for the worker to learn what to undo.
//!
//! For the same reason, the machine does not know whether a hosted transaction succeeds. So watchers
//! of its objects get none of its calls, only the notice that a transaction may have changed them. If it
//! may remove an object, the watches of that object end.

use std::collections::BTreeMap;

use concoord_protocol::call::{Call, CallId, Outcome, Refusal};
use concoord_protocol::json_mark::without_mark;
use concoord_protocol::message::{HostedStep, MethodCall};
use concoord_protocol::operation::Operation;
use concoord_protocol::transaction::{self, Flaw};
use concoord_protocol::value::Exception;
use concoord_protocol::version::Version;

use super::applying::{Applying, raised};
use super::catalog::FoundClass;
use super::hosted_steps::HostedSteps;
use super::objects::Objects;
use super::state::State;
use super::watch_calls;

/// The calls of a transaction that may run, each with its class.
pub(super) struct Plan<'a>(Vec<(FoundClass<'a>, Call)>);

/// Checks the calls of a transaction. `check` does so for a single call, and returns its class.
///
/// # Errors
/// The outcome of a transaction that must not run.
pub(super) fn plan<'a>(
    state: &State,
    objects: &Objects,
    call: &Call,
    check: impl Fn(&Call) -> Result<FoundClass<'a>, Outcome>,
) -> Result<Plan<'a>, Outcome> {
    let calls = transaction::calls(call).map_err(Outcome::Refused)?;
    // A replica of release 2.3 can't read the calls of a transaction with an edit.
    let edit = Operation::Edit;
    if state.view.version < edit.first_version()
        && calls.iter().any(|it| it.method == edit.method())
    {
        let flaw = Flaw::Reserved(edit.method().into());
        return Err(Outcome::Refused(Refusal::Malformed(flaw.to_string())));
    }
    let restore = Operation::Restore.method();
    // A replica of release 2.2 refuses such a transaction here, and has not checked the rights for it.
    let may_restore = state.view.version >= Version::V4 && state.client_name(call).is_empty();
    if !may_restore && calls.iter().any(|call| call.method == restore) {
        let flaw = Flaw::Reserved(restore.into());
        return Err(Outcome::Refused(Refusal::Malformed(flaw.to_string())));
    }
    let mut plan: Vec<(FoundClass<'a>, Call)> = Vec::new();
    for mut call in calls {
        let class = check(&call).and_then(|class| {
            let flaw = if !class.is_hosted() && !objects.can_undo(class.name()) {
                Flaw::NoUndo(class.name().into())
            } else if plan.first().is_some_and(|(first, _)| first.is_hosted() != class.is_hosted())
            {
                Flaw::Mixed
            } else {
                return Ok(class);
            };
            Err(raised(Exception::of("concoord.exception", "TransactionError", flaw.to_string())))
        });
        let class = class.map_err(|outcome| transaction::failure(plan.len(), outcome))?;
        if !class.is_hosted()
            && let Some(arguments) = without_mark(&call.arguments)
        {
            call.arguments = arguments;
        }
        plan.push((class, call));
    }
    Ok(Plan(plan))
}

/// Runs a transaction. `hosted_step` returns the step for a single call of a hosted object.
pub(super) fn run(
    at: &mut Applying<'_>,
    objects: &mut Objects,
    steps: &mut HostedSteps,
    (id, Plan(calls)): (CallId, Plan<'_>),
    hosted_step: impl Fn(&State, FoundClass<'_>, Call) -> HostedStep,
) {
    if calls.first().is_none_or(|(class, _)| !class.is_hosted()) {
        return objects.run_together(at, id, &calls);
    }
    at.state.step += 1;
    let method = Operation::Transaction.method();
    notify_watchers(at, objects, &calls);
    at.state.sessions.start(id.session, id.sequence);
    let whole = MethodCall { id, method: method.into(), ..MethodCall::default() };
    let parts = calls.into_iter().map(|(class, call)| hosted_step(at.state, class, call)).collect();
    steps.send(at, HostedStep::Transaction(whole, parts));
}

fn notify_watchers(at: &mut Applying<'_>, objects: &mut Objects, calls: &[(FoundClass<'_>, Call)]) {
    let mut is_removed = BTreeMap::<_, bool>::new();
    for (class, call) in calls {
        if !class.interface.is_read_only(&call.method)
            && let Some(object) = at.state.find(&call.object)
        {
            *is_removed.entry(object).or_default() |= call.method == Operation::Remove.method();
        }
    }
    let notice = Call { method: Operation::Transaction.method().into(), ..Call::default() };
    for (object, is_removed) in is_removed {
        // This answers the waiting watchers. After a removal, their next call finds its watch lost.
        watch_calls::notify_call(at, object, &notice);
        if is_removed {
            at.state.watches.remove(object);
            objects.delete_if_initial(at.state, object);
        }
    }
}
