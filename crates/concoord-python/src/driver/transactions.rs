//! Runs the calls of a transaction within one savepoint.
//!
//! They share a time limit. Their random numbers continue, so equal calls get different ones.

use concoord_protocol::call::Outcome;
use concoord_protocol::message::{HostedStep, MethodCall};
use concoord_protocol::operation::Operation;
use concoord_protocol::transaction;
use pyo3::prelude::*;

use super::classes::Key;
use super::client_call::ClientCall;
use super::codec::Codec;
use super::frames::Mode;
use super::runner::savepoints::Owner;
use super::runner::steps::{self, Seed};
use super::runner::unit::{Access, Reply};
use super::runner::{Runner, undo};

/// Runs a transaction whose objects have no late timers or hooks.
pub(super) fn run(
    py: Python<'_>,
    runner: &Runner,
    codec: &dyn Codec,
    step: &HostedStep,
) -> PyResult<Outcome> {
    // Those timers and hooks have had seeds of their own.
    steps::reseed(py, runner, &Seed::Step(step))?;
    let run_all = || {
        transaction::run(step.parts(), |part| {
            let call = part.call().expect("a transaction contains calls of a client");
            let reply = run_call(&ClientCall { py, runner, codec, call }, part);
            Ok((&*call.method, reply.into_outcome()))
        })
    };
    let has_failed = |outcome: &PyResult<_>| !matches!(outcome, Ok(Outcome::Returned(_)));
    undo::with_savepoint(py, runner, Owner::Transaction, run_all, has_failed)
}

fn run_call(client_call: &ClientCall<'_, '_>, part: &HostedStep) -> Reply {
    let ClientCall { py, runner, call, .. } = *client_call;
    let key = prepare(py, runner, call);
    let unchanged = key.as_ref().ok().and_then(|key| mode_without_change(py, runner, key, call));
    runner.notes().begin_part(call, matches!(unchanged, Some(Mode::Read)));
    let reply = match (key, unchanged) {
        (Ok(key), Some(mode)) => client_call.run_with(part, &key, Access::Only(mode)),
        (Ok(key), None) => client_call.run(part, &key),
        (Err(error), _) => client_call.fail(error.into()),
    };
    runner.notes().end_part(reply.outcome());
    reply
}

/// Ends the call before this one, and returns the key of this one's object.
fn prepare(py: Python<'_>, runner: &Runner, call: &MethodCall) -> PyResult<Key> {
    runner.activity().mark_call(call);
    let key = runner.objects().classes().key(&call.object)?;
    steps::between_calls(py, runner)?;
    Ok(key)
}

/// Returns the mode for a read, or for the creation of an object that exists. These count as no change,
/// and need no before image.
fn mode_without_change(
    py: Python<'_>,
    runner: &Runner,
    key: &Key,
    call: &MethodCall,
) -> Option<Mode> {
    if key.class.has_public_read(&call.method) {
        return Some(Mode::Read);
    }
    if call.method == Operation::Create.method() && runner.objects().exists(key) {
        return Some(Mode::Change(runner.objects().find(py, key)));
    }
    None
}
