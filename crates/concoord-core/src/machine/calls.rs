//! The way of a call that is to run: finds its class, checks its guard, its key and the quotas, and
//! passes it to its object or carries out its operation.

use std::borrow::Cow;
use std::sync::Arc;

use concoord_protocol::call::{
    Call, EncodedOrigin, IdempotencyKey, Lack, ObjectName, Outcome, Refusal,
};
use concoord_protocol::classes::ClassKind;
use concoord_protocol::events;
use concoord_protocol::facet::Facet;
use concoord_protocol::json_mark::without_mark;
use concoord_protocol::message::{HostedStep, MethodCall, Query};
use concoord_protocol::operation::Operation;
use concoord_protocol::restore::Phase;
use concoord_protocol::search::Search;
use concoord_protocol::state_part::StatePart;
use concoord_protocol::value::{Arguments, Exception, SizeLimit, Value};
use concoord_protocol::version::Version;

use super::applying::{Applying, Effect, outcome_of, raised};
use super::catalog::{Catalog, FoundClass};
use super::hosted_steps::HostedSteps;
use super::objects::Objects;
use super::session::Admission;
use super::state::State;
use super::{
    argument_order, blocking, edits, guards, queries, quota_rules, restores, transactions,
    upgrade_steps, watch_calls,
};
use crate::old_versions::machine as version1;

/// What a call asks for.
#[derive(Clone, Copy)]
pub(super) enum Target<'a> {
    /// A method of an object of this class.
    Method(FoundClass<'a>),
    /// An operation. Only an operation that concerns the whole cluster may have no class.
    Operation(Operation, Option<FoundClass<'a>>),
}

impl Target<'_> {
    fn is_read_only(self, method: &str) -> bool {
        match self {
            Self::Method(class) => class.interface.is_read_only(method),
            Self::Operation(operation, _) => operation.is_read_only(),
        }
    }
}

/// Runs a call, unless the session table shows that it was applied before.
pub(super) fn apply(
    at: &mut Applying<'_>,
    objects: &mut Objects,
    steps: &mut HostedSteps,
    call: Call,
    lack: Option<Lack>,
) {
    match at.state.sessions.admit(&call, at.state.window()) {
        Admission::Reply(outcome) => at.emit(Effect::Replied(call.id(), outcome)),
        Admission::Running => {}
        Admission::Parked => at.emit(Effect::Parked(call.id())),
        // The replica of its client submits the call again when the cluster opens.
        Admission::Run if at.state.holds(&call) => {}
        Admission::Run
            if at.state.keeps_order_of_batches() && at.state.sessions.is_early(&call) =>
        {
            at.emit(Effect::Early(call.id()));
        }
        Admission::Run => run(at, objects, steps, call, lack),
    }
}

fn run(
    at: &mut Applying<'_>,
    objects: &mut Objects,
    steps: &mut HostedSteps,
    call: Call,
    lack: Option<Lack>,
) {
    let catalog = Arc::clone(&at.state.catalog);
    let operation = operation_of(at.state, &call);
    if operation.is_none_or(Operation::may_change_data) {
        at.state.restores.is_unused = false;
    }
    if operation == Some(Operation::Transaction) {
        return run_transaction(at, objects, steps, &catalog, &call, lack);
    }
    let target = match admit(at.state, &catalog, objects, &call) {
        Ok(target) => target,
        Err(refusal) => {
            let class = catalog.find(&call.object.class, objects.classes(), at.state.view.version);
            at.record_refusal(class, &call, &refusal);
            return at.finish(call.id(), refusal);
        }
    };
    match target {
        Target::Method(class)
        | Target::Operation(Operation::Create | Operation::Edit, Some(class))
            if class.is_hosted() =>
        {
            host(at, steps, class, call, lack);
        }
        // The log contains a read if that acknowledges replies. It must not create its object.
        Target::Method(class) if !call.received.is_empty() && target.is_read_only(&call.method) => {
            let limit = version1::logged_result_limit(at.state.view.version);
            let call = unmarked(at.state, &call);
            at.finish(call.id(), objects.read(at.state, class.name(), &call, limit));
        }
        Target::Method(class) => objects.call(at, class.name(), &unmarked(at.state, &call)),
        Target::Operation(Operation::Create, Some(class)) => {
            objects.create(at, class.name(), &unmarked(at.state, &call));
        }
        Target::Operation(operation, class) => {
            operate(at, objects, steps, (operation, class), call);
        }
    }
}

fn operate(
    at: &mut Applying<'_>,
    objects: &mut Objects,
    steps: &mut HostedSteps,
    (operation, class): (Operation, Option<FoundClass<'_>>),
    call: Call,
) {
    let arguments = match Arguments::decode(&call.arguments) {
        Ok(arguments) => arguments,
        Err(error) => return at.refuse(call.id(), Refusal::Malformed(error.to_string())),
    };
    if operation == Operation::Restore
        && let Err(error) = check_restore(at.state, class, &arguments)
    {
        return at.finish(call.id(), raised(error));
    }
    if needs_worker(at.state, operation, class) && !operation.must_bypass_log() {
        return host_operation(at, objects, steps, (operation, class), call);
    }
    let warnings = match (operation, class) {
        (Operation::Remove | Operation::Erase, Some(class)) => {
            let object = at.state.directory.find(class.name(), &call.object.name);
            objects.warnings(at.state, class.name(), object, &call)
        }
        _ => Vec::new(),
    };
    let result = match (operation, class) {
        (Operation::Watch, Some(class)) => {
            return watch(at, objects, class, &call, &arguments);
        }
        (Operation::RestoreAll, _) => return restores::apply(at, call.id(), &arguments),
        (Operation::Upgrade, _) => {
            return upgrade_steps::begin(at, steps, objects.classes(), &call, &arguments);
        }
        (Operation::Remove, Some(class)) => {
            let name = &call.object.name;
            version1::object_rules::remove(at, objects, steps, class, name)
                .unwrap_or_else(|| remove(at, objects, class.name(), &call))
        }
        (Operation::ListObjects, _)
            if let Some(page) = version1::object_rules::list(at.state, &arguments) =>
        {
            Ok(page)
        }
        (Operation::Erase, Some(class)) => remove(at, objects, class.name(), &call).inspect(|_| {
            let names = at.erase_history(&call.object);
            at.state.events.erase_built_in(&names);
            at.recorder.note_erased(at.state, names);
        }),
        (Operation::Block | Operation::Unblock, Some(class)) => {
            blocking::run(at, steps, (operation, class), &arguments)
        }
        (Operation::RetryTimers | Operation::DeleteTimers, _) => Ok(Value::Int(0)),
        (Operation::Revoke, _) => revoke(at.state, &arguments),
        (Operation::ResetClock, _) => reset_clock(at.state, &arguments),
        (Operation::SetQuotas, _) => set_quotas(at, steps, &arguments),
        _ if operation.must_bypass_log() => {
            Err(Exception::builtin("TypeError", "this read must bypass the log"))
        }
        _ => query(at.state, objects, (operation, class), &call.object, &arguments),
    };
    let mut outcome = outcome_of(result);
    outcome.add_warnings(&warnings);
    at.finish(call.id(), outcome);
}

fn run_transaction(
    at: &mut Applying<'_>,
    objects: &mut Objects,
    steps: &mut HostedSteps,
    catalog: &Catalog,
    call: &Call,
    lack: Option<Lack>,
) {
    let plan = with_key(at.state, catalog, call, call.idempotency_key, |state| {
        transactions::plan(state, objects, call, |inner| {
            match check(state, objects, inner, target(state, catalog, objects, inner))? {
                // During the pause of an upgrade, the worker checks the method.
                Target::Method(class) if !(class.is_hosted() && state.is_paused()) => {
                    check_method(class, &inner.method).map(|()| class).map_err(Outcome::Refused)
                }
                Target::Operation(Operation::Restore, Some(class)) => {
                    let arguments = Arguments::decode(&inner.arguments).unwrap_or_default();
                    check_restore(state, Some(class), &arguments).map(|()| class).map_err(raised)
                }
                Target::Method(class) | Target::Operation(_, Some(class)) => Ok(class),
                Target::Operation(other, None) => unreachable!("{other:?} is in no transaction"),
            }
        })
    });
    match plan {
        Ok(plan) => {
            let step_of =
                |state: &State, class: FoundClass<'_>, call| hosted_step(state, class, call, lack);
            transactions::run(at, objects, steps, (call.id(), plan), step_of);
        }
        Err(refusal) => {
            at.record_transaction(call.id(), &refusal, &[]);
            at.finish(call.id(), refusal);
        }
    }
}

/// Runs a call that only reads. Returns `None` if the worker must run it.
pub(super) fn read(
    state: &State,
    objects: &Objects,
    call: &Call,
    limit: SizeLimit,
) -> Option<Outcome> {
    if let Err(outcome) = guards::check(state, objects, call) {
        return Some(outcome);
    }
    Some(match target(state, &state.catalog, objects, call) {
        Err(refusal) => Outcome::Refused(refusal),
        // The cluster version lacks this operation, and a worker of version 1 could not answer it.
        Ok(Target::Method(class)) if call.method == Operation::HasCascade.method() => {
            let class = class.interface.class_name().into();
            Outcome::Refused(Refusal::NoSuchMethod { class, method: call.method.clone() })
        }
        Ok(Target::Method(class) | Target::Operation(Operation::Find, Some(class)))
            if class.is_hosted() =>
        {
            blocking::refusal(state, class, call)?
        }
        Ok(Target::Method(class)) => {
            objects.read(state, class.name(), &unmarked(state, call), limit)
        }
        Ok(Target::Operation(operation, class)) => match Arguments::decode(&call.arguments) {
            Ok(it) if operation == Operation::ListClasses && it.positional == [false.into()] => {
                outcome_of(Ok(queries::classes(state, objects).to_value()))
            }
            Ok(_) if needs_worker(state, operation, class) => return None,
            Ok(arguments) => {
                let result = query(state, objects, (operation, class), &call.object, &arguments);
                outcome_of(if queries::wants_waits(state, call) {
                    result.map(|described| queries::with_timers(state, &call.object, described))
                } else {
                    result
                })
            }
            Err(error) => Outcome::Refused(Refusal::Malformed(error.to_string())),
        },
    })
}

/// Returns what a new call asks for, and records its key. A refused call does not use up its key.
fn admit<'a>(
    state: &mut State,
    catalog: &'a Catalog,
    objects: &Objects,
    call: &Call,
) -> Result<Target<'a>, Outcome> {
    let target = target(state, catalog, objects, call);
    let is_read_only = || target.as_ref().is_ok_and(|target| target.is_read_only(&call.method));
    let key = call.idempotency_key.filter(|_| !is_read_only());
    with_key(state, catalog, call, key, |state| check(state, objects, call, target))
}

/// Checks the guard and the quotas of a call.
fn check<'a>(
    state: &State,
    objects: &Objects,
    call: &Call,
    target: Result<Target<'a>, Refusal>,
) -> Result<Target<'a>, Outcome> {
    guards::check(state, objects, call)?;
    let target = target.map_err(Outcome::Refused)?;
    match target {
        Target::Method(class) | Target::Operation(Operation::Create, Some(class)) => {
            let refusal = blocking::refusal(state, class, call);
            refusal
                .or_else(|| quota_rules::check(state, objects, class, call))
                .map_or(Ok(target), Err)
        }
        Target::Operation(Operation::Edit, Some(class)) => {
            edits::refusal(state, objects, class, call).map_or(Ok(target), Err)
        }
        Target::Operation(..) => Ok(target),
    }
}

/// Records the key of a call, if the key is new and `check` allows the call.
fn with_key<T>(
    state: &mut State,
    catalog: &Catalog,
    call: &Call,
    key: Option<IdempotencyKey>,
    check: impl FnOnce(&State) -> Result<T, Outcome>,
) -> Result<T, Outcome> {
    let Some(key) = key else { return check(state) };
    // Look for the key before the guard and the quotas are checked: the first call may have run
    // while they allowed it.
    let client = state.client_name(call).to_owned();
    // A retry may pass a gateway that does not mark it.
    let call = &unmarked(state, call);
    let may_sort = !version1::compares_argument_order(state);
    let sorted = may_sort.then(|| argument_order::sorted(call)).flatten();
    // The first attempt may have come at version 1, which records it as it is.
    let forms = sorted.iter().chain([&**call]);
    state.idempotency_keys.check(&client, key, forms, catalog).map_err(Outcome::Refused)?;
    let allowed = check(state)?;
    let call = sorted.as_ref().unwrap_or(call);
    state.idempotency_keys.record(&client, key, call, catalog, state.clock_ms);
    Ok(allowed)
}

/// Returns a call without its [mark for JSON](concoord_protocol::json_mark), which concerns only the
/// worker.
fn unmarked<'a>(state: &State, call: &'a Call) -> Cow<'a, Call> {
    match without_mark(&call.arguments).filter(|_| !version1::ignores_json_mark(state)) {
        Some(arguments) => Cow::Owned(Call { arguments, ..call.clone() }),
        None => Cow::Borrowed(call),
    }
}

fn target<'a>(
    state: &State,
    catalog: &'a Catalog,
    objects: &Objects,
    call: &Call,
) -> Result<Target<'a>, Refusal> {
    let name = &call.object.class;
    let class = catalog.find(name, objects.classes(), state.view.version);
    match (operation_of(state, call), class) {
        (Some(operation), _) if class.is_some() || name.is_empty() && !operation.needs_object() => {
            Ok(Target::Operation(operation, class))
        }
        (_, None) => Err(catalog.refuse_unknown(name, objects.classes())),
        // The program of this replica may have a method that the others lack.
        (_, Some(class)) if class.kind == ClassKind::Embedded => {
            check_method(class, &call.method).map(|()| Target::Method(class))
        }
        (_, Some(class)) => Ok(Target::Method(class)),
    }
}

/// Returns the operation of a call, if the cluster version has it.
fn operation_of(state: &State, call: &Call) -> Option<Operation> {
    Operation::of(&call.method).filter(|it| !version1::lacks(state, *it))
}

fn check_method(class: FoundClass<'_>, method: &str) -> Result<(), Refusal> {
    // Only the worker knows the facets.
    if class.interface.method(method).is_some() || class.is_hosted() && Facet::of(method).is_some()
    {
        return Ok(());
    }
    Err(Refusal::NoSuchMethod { class: class.interface.class_name().into(), method: method.into() })
}

/// Sends the worker a call, or a request to create an object. Only the worker knows whether an
/// earlier attempt to create it has failed.
fn host(
    at: &mut Applying<'_>,
    steps: &mut HostedSteps,
    class: FoundClass<'_>,
    call: Call,
    lack: Option<Lack>,
) {
    let id = call.id();
    let is_create = Operation::of(&call.method) == Some(Operation::Create);
    let known = at.state.directory.find(class.name(), &call.object.name);
    if is_create && let Some(outcome) = version1::answer_creation(at.state, known, &call) {
        return at.finish(id, outcome);
    }
    // During the pause of an upgrade, either version may run the call, so the worker checks the method instead.
    if !is_create
        && operation_of(at.state, &call) != Some(Operation::Edit)
        && !at.state.is_paused()
        && let Err(refusal) = check_method(class, &call.method).map_err(Outcome::Refused)
    {
        at.record_refusal(Some(class), &call, &refusal);
        return at.finish(id, refusal);
    }
    at.state.step += 1;
    if let Some(object) = known.filter(|it| at.state.watches.count(*it) > 0)
        && !class.interface.is_read_only(&call.method)
    {
        let shown = watch_calls::without_secrets(at.state, class.name(), &call);
        watch_calls::notify_call(at, object, &unmarked(at.state, &shown));
    }
    if let Err(refusal) = version1::add_hosted_name(at.state, class.name(), &call.object.name) {
        return at.refuse(id, refusal);
    }
    at.state.sessions.start(id.session, id.sequence);
    steps.send(at, hosted_step(at.state, class, call, lack));
}

/// Returns the step that calls, creates or deletes a hosted object.
fn hosted_step(state: &State, class: FoundClass<'_>, call: Call, lack: Option<Lack>) -> HostedStep {
    let operation = Operation::of(&call.method);
    let mut call = method_call(state, class.name(), call);
    if let Some(lack) = lack {
        call.origin = call.origin.with_lack(lack);
    }
    match (operation, quota_rules::refusal(state)) {
        (Some(Operation::Remove), _) => HostedStep::Delete(call),
        (Some(Operation::Restore), _) => HostedStep::Call(call),
        (_, Some(refusal)) => HostedStep::WithoutCreation(call, Box::new(refusal)),
        (Some(Operation::Create), None) => HostedStep::Create(call),
        (_, None) => HostedStep::Call(call),
    }
}

/// Whether an operation depends on which hosted objects exist. Only the worker knows that.
fn needs_worker(state: &State, operation: Operation, class: Option<FoundClass<'_>>) -> bool {
    if matches!(operation, Operation::Inspect | Operation::HasCascade) {
        return class.is_some_and(FoundClass::is_hosted);
    }
    let concerns_hosted = if matches!(
        operation,
        Operation::ListObjects
            | Operation::ListClasses
            | Operation::GetSchemas
            | Operation::ListHeldHosted
            | Operation::ListFailedTimers
    ) {
        !state.catalog.code.interfaces.is_empty()
    } else {
        matches!(
            operation,
            Operation::Remove
                | Operation::Erase
                | Operation::Restore
                | Operation::Describe
                | Operation::RetryTimers
                | Operation::DeleteTimers
        ) && class.is_some_and(FoundClass::is_hosted)
    };
    concerns_hosted && !version1::has_hosted_names(state)
}

/// Sends the worker such an operation.
fn host_operation(
    at: &mut Applying<'_>,
    objects: &mut Objects,
    steps: &mut HostedSteps,
    (operation, class): (Operation, Option<FoundClass<'_>>),
    call: Call,
) {
    at.state.sessions.start(call.session, call.sequence);
    let step = match class.filter(|_| !operation.is_read_only()) {
        Some(class) if matches!(operation, Operation::Remove | Operation::Erase) => {
            let call = method_call(at.state, class.name(), call);
            if let Some(watched) = at.state.find(&call.object) {
                objects.remove(at, watched, &call.object);
            }
            HostedStep::Delete(call)
        }
        Some(class) => HostedStep::Call(method_call(at.state, class.name(), call)),
        None => hosted_read(at.state, objects, call),
    };
    at.state.step += 1;
    steps.send(at, step);
}

/// Returns the step for a read that the worker must run.
pub(super) fn hosted_read(state: &State, objects: &Objects, call: Call) -> HostedStep {
    let name = &call.object;
    // A search runs as a read-only method does.
    let query = Operation::of(&call.method).filter(|it| *it != Operation::Find).map(|operation| {
        if operation == Operation::GetSchemas {
            return Query::Schemas;
        }
        if operation == Operation::HasCascade {
            return Query::HasCascade;
        }
        if operation == Operation::ListClasses {
            return Query::Classes(queries::classes(state, objects));
        }
        if operation == Operation::ListHeldHosted {
            return Query::Held(last_listed(&call));
        }
        if operation == Operation::ListFailedTimers {
            return Query::FailedTimers(last_listed(&call));
        }
        if operation == Operation::ListObjects {
            let arguments = Arguments::decode(&call.arguments).unwrap_or_default();
            let search = Search::from_arguments(&arguments);
            return Query::Names(queries::find(state, objects, &search), search.limit);
        }
        let (missing, clock_start_ms) = (raised(queries::no_object(name)), state.clock_start_ms());
        if operation == Operation::Inspect {
            let arguments = Arguments::decode(&call.arguments).unwrap_or_default();
            return match StatePart::from_arguments(&arguments) {
                Ok(part) => Query::State(part, missing, clock_start_ms),
                Err(error) => Query::Describe(raised(error.clone()), raised(error)),
            };
        }
        // The read may have waited for an upgrade that has removed the class.
        let class = state.catalog.find(&name.class, objects.classes(), state.view.version);
        let class = class.ok_or_else(|| queries::no_object(name));
        let described = class.and_then(|class| queries::describe(state, objects, class, name));
        if described.is_ok() && queries::wants_waits(state, &call) {
            return Query::Waits(outcome_of(described), missing, clock_start_ms);
        }
        Query::Describe(outcome_of(described), missing)
    });
    let class = state.catalog.resolve(&name.class).to_owned();
    let call = method_call(state, &class, call);
    match query {
        Some(query) => HostedStep::Query(call, Box::new(query)),
        None => HostedStep::Call(call),
    }
}

/// Returns the object after which a list continues.
fn last_listed(call: &Call) -> Option<ObjectName> {
    let arguments = Arguments::decode(&call.arguments).ok()?;
    let [Value::Str(class), Value::Str(name)] = arguments.positional.as_slice() else {
        return None;
    };
    Some(ObjectName { class: class.clone(), name: name.clone() })
}

/// Returns a call as the worker gets it: with the present name of its class.
fn method_call(state: &State, class: &str, call: Call) -> MethodCall {
    let id = call.id();
    let Call { thread, mut object, method, arguments, guard, .. } = call;
    if object.class != class {
        object.class = class.into();
    }
    let origin = if version1::sends_bare_calls(state) {
        EncodedOrigin::default()
    } else {
        state.sessions.encoded_origin(id.session)
    };
    let guard = guards::for_worker(state, guard);
    MethodCall { id, thread, object, method, arguments, origin, guard }
}

fn watch(
    at: &mut Applying<'_>,
    objects: &mut Objects,
    class: FoundClass<'_>,
    call: &Call,
    arguments: &Arguments,
) {
    if !version1::watches_anything(at.state)
        && !watch_calls::is_end(arguments)
        && !objects.sends_changes(class)
    {
        let class = class.interface.class_name();
        let words = format!("{class} sends no changes, so it can't be watched");
        return at.finish(call.id(), raised(Exception::builtin("TypeError", words)));
    }
    match at.state.directory.find_or_add(class.name(), &call.object.name) {
        Ok(object) => {
            watch_calls::watch(at, (object, class.is_hosted()), call, arguments);
            // The end of a watch may have been the last reason to keep the object.
            objects.delete_if_initial(at.state, object);
        }
        Err(refusal) => at.refuse(call.id(), refusal),
    }
}

/// Deletes an object of this process. Returns whether it existed.
fn remove(
    at: &mut Applying<'_>,
    objects: &mut Objects,
    class: &str,
    call: &Call,
) -> Result<Value, Exception> {
    let name = ObjectName { class: class.into(), name: call.object.name.clone() };
    let Some(id) = at.state.find(&name) else {
        at.state.events.stop_publishing(&name);
        return Ok(false.into());
    };
    objects.removal_error(id).map_or(Ok(()), Err)?;
    let existed = objects.is_listed(at.state, id);
    at.record_call(class, call, Some(&outcome_of(Ok(existed))));
    objects.remove(at, id, &name);
    Ok(existed.into())
}

/// Checks that the records of an operator fit the code that will load them.
fn check_restore(
    state: &State,
    class: Option<FoundClass<'_>>,
    arguments: &Arguments,
) -> Result<(), Exception> {
    if !class.is_some_and(FoundClass::is_hosted) {
        return Err(Exception::builtin(
            "TypeError",
            "only objects of Python classes can be restored",
        ));
    }
    // A migration in the background would miss items that were staged before it.
    let is_in_parts = state.view.version >= Version::V4 && Phase::of(arguments) != Phase::Whole;
    if state.is_paused()
        || (is_in_parts && state.upgrade.is_some())
        || arguments.positional.first() != Some(&state.catalog.code.digest().into())
    {
        return Err(Exception::builtin(
            "RuntimeError",
            "an upgrade has come in between: try again",
        ));
    }
    Ok(())
}

/// Changes the quotas, and the limits of events.
fn set_quotas(
    at: &mut Applying<'_>,
    steps: &mut HostedSteps,
    arguments: &Arguments,
) -> Result<Value, Exception> {
    let limit = events::chosen_limit(arguments)?;
    let keep_ms = if at.state.view.version >= Version::V3 {
        events::chosen_keep_ms(arguments)?
    } else {
        None
    };
    let result = at.state.quotas.change(arguments)?;
    if let Some(keep_ms) = keep_ms {
        at.state.events.set_keep(keep_ms, at.state.monotonic_ms());
        steps.wake(at);
    }
    if let Some(bytes) = limit {
        at.state.events.set_limit(bytes);
        steps.wake(at);
    }
    Ok(result)
}

/// Sets the time back. Returns by how many milliseconds.
fn reset_clock(state: &mut State, arguments: &Arguments) -> Result<Value, Exception> {
    let [Value::Int(time_ms @ 0..)] = arguments.positional.as_slice() else {
        return Err(Exception::builtin("TypeError", "a reset of the clock needs a time"));
    };
    // The migration and the deferred steps have their times already.
    if state.upgrade.is_some() {
        return Err(Exception::builtin("RuntimeError", "an upgrade is under way: try again"));
    }
    let back_ms = state.time_ms.saturating_sub(time_ms.unsigned_abs());
    state.time_ms -= back_ms;
    state.rewound_ms = state.rewound_ms.saturating_add(back_ms);
    Ok(back_ms.into())
}

/// Records a revocation.
fn revoke(state: &mut State, arguments: &Arguments) -> Result<Value, Exception> {
    let [Value::Str(name), Value::Int(operator_ms @ 0..)] = arguments.positional.as_slice() else {
        return Err(Exception::builtin("TypeError", "a revocation needs a name and a time"));
    };
    // The operator's clock has dated the tokens, and may be ahead of the leader's.
    let now_ms = state.time_ms.max(operator_ms.unsigned_abs());
    let revoked_ms = state.revocations.entry(name.clone()).or_default();
    *revoked_ms = now_ms.max(*revoked_ms);
    Ok(Value::None)
}

/// Carries out an operation that only reads.
fn query(
    state: &State,
    objects: &Objects,
    operation: (Operation, Option<FoundClass<'_>>),
    object: &ObjectName,
    arguments: &Arguments,
) -> Result<Value, Exception> {
    match operation {
        (Operation::Describe, Some(class)) => queries::describe(state, objects, class, object),
        (Operation::Inspect, Some(class)) => {
            objects.inspect(state.find(object), class, &StatePart::from_arguments(arguments)?)
        }
        (Operation::ListObjects, _) => {
            Ok(queries::pairs(queries::find(state, objects, &Search::from_arguments(arguments))))
        }
        (Operation::ListHeld, _) => Ok(queries::held(state, arguments)),
        (Operation::ListClasses, _) => Ok(queries::classes(state, objects).to_value()),
        (Operation::GetCode, _) => Ok(queries::code(state, arguments)),
        (Operation::GetInterfaces, _) => Ok(state.catalog.interfaces().into_value()),
        (Operation::GetSchemas | Operation::ReadHistory, _) => Ok(Value::None),
        (Operation::ListHeldHosted | Operation::ListFailedTimers, _) => Ok(Value::List(Vec::new())),
        (Operation::HasCascade, _) => Ok(false.into()),
        (Operation::Find, _) => {
            Err(Exception::builtin("LookupError", "only hosted classes have indexes and searches"))
        }
        (other, _) => unreachable!("{other:?} is no query"),
    }
}
