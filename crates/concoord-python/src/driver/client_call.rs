//! Runs the call of a client, from its encoded arguments to its outcome.
//!
//! If a hosted object guards the call, that object first runs its overdue timers and its share of
//! the ended sessions. A read could not do that, so a guarded read goes through the log. Then
//! `__concoord_guards__` decides. It only reads, and can't use other objects, whose timers might be
//! overdue.

use std::sync::Arc;

use concoord_protocol::call::{Guard, Outcome, Refusal};
use concoord_protocol::interface::INIT;
use concoord_protocol::json_mark::is_marked;
use concoord_protocol::message::{HostedStep, MethodCall};
use concoord_protocol::operation::Operation;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;

use super::classes::{Key, Method};
use super::codec::{Codec, Failure};
use super::errors::{Signal, removed};
use super::frames::{Caller, Frame, Mode};
use super::object::Object;
use super::python::{Any, Arguments, Atomicity};
use super::runner::Runner;
use super::{method_ends, methods, repair};

/// The outcome of a call; `None` if it is parked.
type Ended = Result<Option<Outcome>, Failure>;

/// What a method has returned or raised, and whether its client wants plain JSON.
type Returned<'py> = (PyResult<Any<'py>>, bool);

pub(super) struct ClientCall<'a, 'py> {
    pub(super) py: Python<'py>,
    pub(super) runner: &'a Runner,
    pub(super) codec: &'a dyn Codec,
    pub(super) call: &'a MethodCall,
}

impl<'py> ClientCall<'_, 'py> {
    /// Runs a read that is not in the log.
    pub(super) fn read(&self) -> Result<Outcome, Failure> {
        let key = self.runner.objects.classes.key(&self.call.object)?;
        if self.call.method == Operation::Find.method() {
            return self.search(&key);
        }
        // The read may have been sent before an upgrade.
        self.read_if_possible(&key)?.ok_or_else(|| Failure::no_such_method(self.call))
    }

    /// Runs a step or a part of a transaction. Its object counts as changed, unless it only reads it.
    pub(super) fn run(&self, step: &HostedStep, object: &Arc<Object>) -> Ended {
        let (py, runner, key) = (self.py, self.runner, &object.key);
        if runner.objects.headers.lock().is_blocked(key, &self.call.method) {
            return Err(Failure::Refused(Refusal::ObjectCrashed));
        }
        self.call.guard.as_deref().map_or(Ok(()), |guard| self.check_guard(guard))?;
        let refusal =
            if let HostedStep::WithoutCreation(_, it) = step { Some(&**it) } else { None };
        if let Some(refusal) = refusal.filter(|_| !object.exists()) {
            return Ok(self.read_if_possible(key)?.or_else(|| Some(refusal.clone())));
        }
        let (operation, method) =
            (Operation::of(&self.call.method), key.class.public_method(&self.call.method));
        // The log contains a read if that acknowledges replies.
        let is_read = method.is_some_and(|method| method.is_read_only || method.refusal.is_some());
        let mode = if is_read { Mode::Read } else { Mode::Change(Arc::clone(object)) };
        runner.frames.run(self.frame(key, mode, refusal.is_none()), |frame| {
            let none = |()| py.None().into_bound(py);
            let returned = match (step, operation, method) {
                (HostedStep::Delete(_), ..) => {
                    (methods::remove(py, runner, frame)?.into_bound_py_any(py), false)
                }
                (_, Some(Operation::Create), _) if object.exists() => {
                    self.with_arguments(|_| false.into_bound_py_any(py))?
                }
                (_, Some(Operation::Create), _) => {
                    // Programs of release 2.1 get `None`.
                    let created = key.class.is_explicit.then_some(true);
                    self.change(object, Atomicity::Plain, |it| {
                        methods::create(runner, frame, it)?;
                        created.into_bound_py_any(py)
                    })?
                }
                (_, Some(operation @ (Operation::RetryTimers | Operation::DeleteTimers)), _)
                    if runner.rules().contains_failures =>
                {
                    let now = runner.context.lock().clock_ms;
                    let retry_at = (operation == Operation::RetryTimers).then_some(now);
                    self.with_arguments(|(numbers, _)| {
                        object
                            .ask(py, |it| it.end_failed(py, &numbers, retry_at))?
                            .into_bound_py_any(py)
                    })?
                }
                (_, Some(Operation::Restore), _) if runner.rules().contains_failures => self
                    .change(object, Atomicity::Plain, |(it, _)| {
                        repair::restore(runner, object, &it)?.into_bound_py_any(py)
                    })?,
                _ if self.call.method == INIT => self.change(object, Atomicity::Plain, |it| {
                    methods::reset(runner, frame, it).map(none)
                })?,
                (.., Some(method)) if is_read => self.call_read_only(frame, method)?,
                (.., Some(method)) => self.change(object, method.atomicity, |it| {
                    methods::create_and_call(runner, frame, method, it)
                })?,
                (.., None) => return Err(Failure::no_such_method(self.call)),
            };
            self.end_or_park(frame, returned)
        })
    }

    fn frame(&self, key: &Key, mode: Mode, may_create: bool) -> Frame {
        let MethodCall { id, thread, ref method, ref origin, .. } = *self.call;
        let caller =
            Caller { id, thread, method: method.clone(), origin: origin.clone(), may_create };
        Frame { caller: Some(Arc::new(caller)), has_command: true, ..Frame::new(key, mode) }
    }

    /// The hook may only read its own object. Others could have overdue timers that end the lease.
    fn check_guard(&self, guard: &Guard) -> Result<(), Failure> {
        let (py, objects) = (self.py, &self.runner.objects);
        let key = objects.classes.key(&guard.object)?;
        let instance = objects.find(py, &key).instance(py);
        let check = |_: &Frame| key.class.python.guards(py, instance, &key.name, guard.token);
        let is_valid = self.runner.frames.run(Frame::new(&key, Mode::Inspect), check)?;
        if is_valid { Ok(()) } else { Err(Failure::Refused(guard.refusal())) }
    }

    /// Passes the arguments to `call`. If they are refused, that does not run, and so creates nothing.
    fn with_arguments(
        &self,
        call: impl FnOnce(Arguments<'py>) -> PyResult<Any<'py>>,
    ) -> Result<Returned<'py>, Failure> {
        let (py, host, MethodCall { object, method, .. }) =
            (self.py, self.runner.host(), self.call);
        let (mut arguments, mut wants_json) = (self.codec.arguments(py, self.call)?, false);
        if is_marked(&self.call.arguments) {
            (arguments, wants_json) = host.json_arguments(py, &object.class, method, arguments)?;
        }
        let result = match call(arguments) {
            Ok(value) if wants_json => host.json_result(py, &value),
            Err(error) if wants_json && Signal::of(py, &error) == Signal::Unblock => {
                let signal = error.value(py);
                signal.setattr(
                    "returnvalue",
                    host.json_result(py, &signal.getattr("returnvalue")?)?,
                )?;
                Err(error)
            }
            other => other,
        };
        Ok((result, wants_json))
    }

    /// The same for a `call` that may change its object.
    fn change(
        &self,
        object: &Arc<Object>,
        atomicity: Atomicity,
        call: impl FnOnce(Arguments<'py>) -> PyResult<Any<'py>>,
    ) -> Result<Returned<'py>, Failure> {
        self.with_arguments(|it| {
            method_ends::run(self.py, self.runner, object, atomicity, || call(it))
        })
    }

    fn search(&self, key: &Key) -> Result<Outcome, Failure> {
        let (py, given) = (self.py, self.codec.arguments(self.py, self.call)?);
        // A method that hangs or crashes must not block all searches of its class.
        let called =
            given.1.as_ref().and_then(|it| it.get_item("call").ok()??.extract::<String>().ok());
        if let Some(method) =
            called.filter(|it| key.class.public_method(it).is_some_and(|it| it.is_read_only))
        {
            self.runner.objects.units.lock().blame(&MethodCall { method, ..self.call.clone() });
        }
        self.runner.forget_used();
        self.runner.frames.run(self.frame(key, Mode::Read, false), |_| {
            Ok(self.codec.outcome(py, self.runner.host().search(py, &key.class.name, given)))
        })
    }

    /// Returns `None` if the method may change its object.
    fn read_if_possible(&self, key: &Key) -> Result<Option<Outcome>, Failure> {
        let is_json = is_marked(&self.call.arguments);
        let method = key.class.public_method(&self.call.method);
        let Some(method) = method.filter(|it| it.is_read_only || it.refusal.is_some() && !is_json)
        else {
            return Ok(None);
        };
        self.runner.frames.run(self.frame(key, Mode::Read, false), |frame| {
            Ok(Some(self.codec.outcome(self.py, self.call_read_only(frame, method)?.0)))
        })
    }

    fn call_read_only(&self, frame: &Frame, method: &Method) -> Result<Returned<'py>, Failure> {
        let (py, runner) = (self.py, self.runner);
        if runner.savepoints.lock().depth() == 0 {
            runner.forget_used();
        }
        // Invalid JSON arguments are reported before a constructor that fails, and others after it.
        let find = || methods::instance_to_read(py, runner, frame, method);
        let found = (!is_marked(&self.call.arguments)).then(find).transpose()?;
        self.with_arguments(|it| {
            methods::call(runner, frame, &found.map_or_else(find, Ok)?, method, it)
        })
    }

    fn end_or_park(&self, frame: &Frame, (result, wants_json): Returned<'py>) -> Ended {
        let (py, runner) = (self.py, self.runner);
        if let Err(signal) = &result
            && Signal::of(py, signal) == Signal::Block
            && self.codec.can_park()
        {
            if !runner.removals.lock().is_empty() {
                return Err(removed(py, &frame.key.name).into());
            }
            if let Some((object, command)) =
                frame.changed().zip(methods::command(py, runner, frame)?)
                && runner.objects.classes.can_wake
            {
                runner.waits(py, object)?.park(py, &command, signal.value(py), wants_json)?;
                return Ok(None);
            }
        }
        Ok(Some(self.codec.outcome(py, methods::unblocked(py, runner, result))))
    }
}
