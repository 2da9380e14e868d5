//! Runs the calls of a transaction within one savepoint.
//!
//! The calls share one time limit. They also share one sequence of random numbers, so two equal
//! calls get different random numbers.

use concoord_protocol::call::Outcome;
use concoord_protocol::message::{HostedStep, MethodCall};
use concoord_protocol::operation::Operation;
use concoord_protocol::transaction;
use pyo3::prelude::*;

use super::client_call::ClientCall;
use crate::base::classes::Key;
use crate::base::frames::Mode;
use crate::objects::changes::Switch;
use crate::python::codec::Codec;
use crate::runner::duties::Kind;
use crate::runner::savepoints::Owner;
use crate::runner::steps::{self, Seed};
use crate::runner::unit::{Access, Reply};
use crate::runner::{Runner, all_or_nothing, undo};

/// Runs a transaction, and undoes all its calls if one of them fails. The overdue timers of its
/// objects, and their hooks for ended sessions, must have run already.
pub(crate) fn run(
    py: Python<'_>,
    runner: &Runner,
    codec: &dyn Codec,
    step: &HostedStep,
) -> PyResult<Outcome> {
    // Seed the random numbers for this step again. The overdue timers and the hooks for ended
    // sessions that ran just before have set seeds of their own.
    steps::reseed(py, runner, &Seed::Step(step))?;
    // Edits prepare their own undo, so the runner need not copy their objects. But that undo does not
    // cover what a later method changes in the values that an edit has replaced.
    let is_edit =
        |part: &HostedStep| part.call().is_some_and(|it| it.method == Operation::Edit.method());
    let kind = if step.parts().iter().all(is_edit) { Kind::Call } else { Kind::TransactionCall };
    let run_all = || {
        transaction::run(step.parts(), |part| {
            let call = part.call().expect("a transaction contains calls of a client");
            let reply = run_call(&ClientCall { py, runner, codec, call }, part, kind);
            Ok((&*call.method, reply.into_outcome()))
        })
    };
    let has_failed = |outcome: &PyResult<_>| !matches!(outcome, Ok(Outcome::Returned(_)));
    let undoable = || undo::with_savepoint(py, runner, Owner::Transaction, run_all, has_failed);
    if !Switch::is_on() {
        return undoable();
    }
    let has_failed = |outcome: &Outcome| !matches!(outcome, Outcome::Returned(_));
    let (result, _) = all_or_nothing::run(py, runner, Owner::Call, true, undoable, has_failed);
    Ok(result.unwrap_or_else(|error| codec.failure(py, error.into())))
}

fn run_call(client_call: &ClientCall<'_, '_>, part: &HostedStep, kind: Kind) -> Reply {
    let ClientCall { py, runner, call, .. } = *client_call;
    let key = prepare(py, runner, call);
    let is_read =
        key.as_ref().is_ok_and(|key| key.class.has_public_read(client_call.py, &call.method));
    runner.notes().begin_part(call, is_read);
    let reply = match key {
        Ok(key) => {
            let access = access(client_call, &key);
            client_call.run_as(kind, part, &key, access)
        }
        Err(error) => client_call.fail(error.into()),
    };
    runner.notes().end_part(reply.outcome());
    reply
}

/// Finishes the previous call of the transaction, and returns the key of the object of `call`.
fn prepare(py: Python<'_>, runner: &Runner, call: &MethodCall) -> PyResult<Key> {
    runner.activity().mark_call(call);
    let key = runner.objects().classes().key(&call.object)?;
    steps::between_calls(py, runner)?;
    Ok(key)
}

/// Decides how a call in a transaction may use its object. A read-only call does not count as a
/// change, so the savepoint need not copy the object. The same holds for a call that would create
/// an object that exists already.
fn access(client_call: &ClientCall<'_, '_>, key: &Key) -> Access {
    let ClientCall { py, runner, call, .. } = *client_call;
    let objects = runner.objects();
    if key.class.has_public_read(client_call.py, &call.method) {
        // Load the object now, so that all replicas load it even if the call is refused later.
        objects.find(py, key);
        return Access::Only(Mode::Read);
    }
    if call.method == Operation::Create.method() && objects.exists(key) {
        return Access::Only(Mode::Change(objects.find(py, key)));
    }
    client_call.access(key)
}
