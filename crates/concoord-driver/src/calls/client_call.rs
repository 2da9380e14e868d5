//! Runs the call of a client, from its encoded arguments to its outcome.
//!
//! A call may have a *guard*: it then runs only while a fencing token of another object is valid.
//! If that other object is hosted, it first runs its overdue timers and its hooks for ended
//! sessions, since these may invalidate the token. Such changes need the log, so even a read goes
//! through the log if it has such a guard. The object's method `__concoord_guards__` then decides
//! whether the token is valid. That method can only read its own object, because other objects
//! might still have overdue timers.

use std::sync::Arc;

use concoord_convert::arguments::Arguments;
use concoord_protocol::call::Outcome;
use concoord_protocol::facet::ALL_STORED;
use concoord_protocol::interface::INIT;
use concoord_protocol::json_mark::is_marked;
use concoord_protocol::message::{HostedStep, MethodCall};
use concoord_protocol::operation::Operation;
use concoord_protocol::removal;
use concoord_protocol::restore::Phase;
use concoord_protocol::value::may_have_instances;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;

use super::{edits, method_ends, methods};
use crate::base::classes::{Key, Method};
use crate::base::frames::{Frame, Mode};
use crate::base::object::Object;
use crate::objects::staging;
use crate::operations::repair;
use crate::python::codec::{Codec, Failure};
use crate::python::errors::{Signal, removed};
use crate::python::host::{Any, Atomicity, JsonArguments};
use crate::runner::Runner;
use crate::runner::duties::Kind;
use crate::runner::partly_run;
use crate::runner::unit::{Access, Cause, Done, Reply, Unit};

pub(crate) struct ClientCall<'a, 'py> {
    pub(crate) py: Python<'py>,
    pub(crate) runner: &'a Runner,
    pub(crate) codec: &'a dyn Codec,
    pub(crate) call: &'a MethodCall,
}

/// The result or the exception of a method, before it is encoded for the client.
struct Returned<'py> {
    result: PyResult<Any<'py>>,
    /// Whether the client wants the result in plain JSON.
    wants_json: bool,
}

impl<'a, 'py> ClientCall<'a, 'py> {
    /// Runs a call that is a whole step, rather than a part of a transaction.
    pub(crate) fn run(&self, step: &HostedStep, key: &Key) -> Reply {
        self.run_as(Kind::Call, step, key, self.access(key))
    }

    /// Runs a call as a unit of the given `kind`. The call is a whole step, or a part of a
    /// transaction.
    pub(super) fn run_as(&self, kind: Kind, step: &HostedStep, key: &Key, access: Access) -> Reply {
        let may_create = !matches!(step, HostedStep::WithoutCreation(..));
        let unit = self.unit(kind, key, access, may_create);
        let reply = self.runner.run(self.py, unit, |frame, _| self.perform(step, frame));
        reply.unwrap_or_else(|failure| self.fail(failure))
    }

    /// Decides whether the method of a logged call may change its object. A call of a read-only
    /// method can be in the log too, for example if it acknowledges earlier replies. Its object
    /// then counts as changed, although the method can only read it.
    pub(super) fn access(&self, key: &Key) -> Access {
        let method = key.class.public_method(self.py, &self.call.method);
        if method.is_some_and(|it| it.changes_nothing()) {
            Access::LoggedRead
        } else {
            Access::Change
        }
    }

    /// Runs a read or a search that is not in the log.
    pub(crate) fn read(&self) -> Result<Outcome, Failure> {
        let key = self.runner.objects().classes().key(&self.call.object)?;
        if self.call.method == Operation::Find.method() {
            return self.search(&key);
        }
        self.run_read(&key, |frame| {
            // The method may be missing or no longer read-only, if the client sent the read before
            // an upgrade.
            self.read_if_possible(frame)?.ok_or_else(|| Failure::no_such_method(self.call))
        })
    }

    pub(crate) fn fail(&self, failure: Failure) -> Reply {
        Reply::Ended(self.codec.failure(self.py, failure))
    }

    fn unit<'u, T>(
        &self,
        kind: Kind,
        key: &'u Key,
        access: Access,
        may_create: bool,
    ) -> Unit<'u, 'py, T>
    where
        'a: 'u,
    {
        Unit {
            method: &self.call.method,
            cause: Cause::Client { call: self.call, may_create },
            ..Unit::new(self.py, kind, key, access)
        }
    }

    /// Does the work of a logged call, inside of its frame: removes the object, or calls a method
    /// or an operation.
    fn perform(&self, step: &HostedStep, frame: &Frame) -> Result<Reply, Failure> {
        if let HostedStep::WithoutCreation(_, refusal) = step
            && !self.runner.objects().exists(&frame.key)
        {
            let outcome = self.read_if_possible(frame)?;
            return Ok(Reply::Ended(outcome.unwrap_or_else(|| (**refusal).clone())));
        }
        let returned = if matches!(step, HostedStep::Delete(_)) {
            staging::drop_all(self.runner.objects(), &frame.key);
            let existed = methods::remove(self.py, self.runner, frame, self.is_forced()?);
            let result = existed.and_then(|existed| existed.into_bound_py_any(self.py));
            Returned { result, wants_json: false }
        } else if let Some(object) = frame.changed() {
            self.call_changing(frame, object)?
        } else {
            let method = frame.key.class.public_method(self.py, &self.call.method);
            self.call_read_only(frame, &method.expect("only a method is run as a read"))?
        };
        self.end_or_park(frame, returned)
    }

    /// Whether the call, which is a removal, goes ahead although the object's hook fails.
    fn is_forced(&self) -> Result<bool, Failure> {
        if !self.runner.rules().obeys_failed_removing_hooks {
            return Ok(true);
        }
        let Some(kwargs) = self.codec.arguments(self.py, self.call)?.kwargs else {
            return Ok(false);
        };
        Ok(kwargs.get_item(removal::FORCE)?.is_some_and(|it| it.extract().unwrap_or(false)))
    }

    /// Runs a method that may change its object, or an operation such as creating or restoring the
    /// object.
    fn call_changing(&self, frame: &Frame, object: &Arc<Object>) -> Result<Returned<'py>, Failure> {
        let Self { py, runner, call, .. } = *self;
        object.check_loaded()?;
        // The operations on failed timers and the restoring of an object exist only in cluster
        // versions with the rule `contains_failures`.
        let has_repairs = runner.rules().contains_failures;
        match Operation::of(&call.method) {
            Some(Operation::Create) => return self.create(frame, object),
            Some(Operation::RetryTimers) if has_repairs => {
                return self.end_failed_timers(object, Some(runner.context().clock_ms()));
            }
            Some(Operation::DeleteTimers) if has_repairs => {
                return self.end_failed_timers(object, None);
            }
            Some(Operation::Restore) if has_repairs => return self.restore(frame, object),
            Some(Operation::Edit) if runner.rules().has_edits => {
                let result = edits::run(runner, frame, object, &self.codec.arguments(py, call)?);
                return Ok(Returned { result, wants_json: false });
            }
            _ => {}
        }
        if call.method == INIT {
            return self.change(frame, Atomicity::Plain, |given| {
                methods::reset(runner, frame, given)?;
                Ok(py.None().into_bound(py))
            });
        }
        let Some(method) = frame.key.class.public_method(self.py, &call.method) else {
            return Err(Failure::no_such_method(call));
        };
        self.change(frame, method.atomicity, |given| {
            methods::create_and_call(runner, frame, &method, given)
        })
    }

    fn create(&self, frame: &Frame, object: &Object) -> Result<Returned<'py>, Failure> {
        if object.exists() {
            return self.with_arguments(|_| false.into_bound_py_any(self.py));
        }
        // Only a class with explicit creation answers `True`. Other classes answer `None`, which
        // programs of release 2.1 expect.
        let result = if frame.key.class.is_explicit { Some(true) } else { None };
        self.change(frame, Atomicity::Plain, |given| {
            methods::create(self.runner, frame, given)?;
            result.into_bound_py_any(self.py)
        })
    }

    fn restore(&self, frame: &Frame, object: &Arc<Object>) -> Result<Returned<'py>, Failure> {
        let Self { py, runner, call, .. } = *self;
        match repair::phase(runner, &call.arguments) {
            Phase::Whole => self.change(frame, Atomicity::Plain, |given| {
                repair::restore_whole(runner, object, &given.args)?.into_bound_py_any(py)
            }),
            Phase::Stage { restore, part } => self.with_arguments(|given| {
                repair::stage(runner, object, &given.args, restore, part)?;
                Ok(py.None().into_bound(py))
            }),
            Phase::Unlist => self.with_arguments(|_| {
                repair::unlist(runner, object)?;
                Ok(py.None().into_bound(py))
            }),
            Phase::Finish { restore } => self.change(frame, Atomicity::Plain, |_| {
                repair::restore_staged(py, runner, object, restore)?.into_bound_py_any(py)
            }),
        }
    }

    /// Ends the failed timers that the call's arguments name. With `retry_at`, they become due
    /// again at that log time. Without it, they are deleted.
    fn end_failed_timers(
        &self,
        object: &Object,
        retry_at: Option<u64>,
    ) -> Result<Returned<'py>, Failure> {
        let py = self.py;
        self.with_arguments(|given| {
            let count = object.ask(py, |waits| waits.end_failed(py, &given.args, retry_at))?;
            count.into_bound_py_any(py)
        })
    }

    /// Decodes the arguments and passes them to `code`, which may change the frame's object.
    /// Afterwards, writes the object's changed items and updates its indexes.
    fn change(
        &self,
        frame: &Frame,
        atomicity: Atomicity,
        code: impl FnOnce(Arguments<'py>) -> PyResult<Any<'py>>,
    ) -> Result<Returned<'py>, Failure> {
        self.with_arguments(|given| {
            method_ends::run(self.py, self.runner, frame, atomicity, || {
                let result = code(given);
                if !Signal::Failure.is_in(self.py, &result) {
                    frame.set_keeps_changes(true);
                }
                result
            })
        })
    }

    /// Decodes the arguments and passes them to `code`. If the arguments are invalid, `code` does
    /// not run, so such a call creates no object.
    fn with_arguments(
        &self,
        code: impl FnOnce(Arguments<'py>) -> PyResult<Any<'py>>,
    ) -> Result<Returned<'py>, Failure> {
        let Self { py, call, .. } = *self;
        let given = self.decoded_arguments()?;
        if !is_marked(&call.arguments) {
            return Ok(Returned { result: code(given), wants_json: false });
        }
        let host = self.runner.host();
        let JsonArguments { args, kwargs, wants_json } = host.json_arguments(
            py,
            &call.object.class,
            &call.method,
            &given.args,
            given.kwargs.as_ref(),
        )?;
        drop(given);
        let to_json = |value: &Any<'py>| {
            host.json_result(py, value).map_err(|it| partly_run::unsendable(py, self.runner, it))
        };
        let result = match code(Arguments { args, kwargs }) {
            Ok(value) if wants_json => to_json(&value),
            Err(error) if wants_json && Signal::of(py, &error) == Signal::Wake => {
                let signal = error.value(py);
                let value = to_json(&signal.getattr("returnvalue")?)?;
                signal.setattr("returnvalue", value)?;
                Err(error)
            }
            other => other,
        };
        Ok(Returned { result, wants_json })
    }

    /// Decodes the arguments. An argument of a class that the worker doesn't know is decoded as a
    /// stand-in. From cluster version 4 on, it is then converted to the class in the parameter's
    /// annotation.
    fn decoded_arguments(&self) -> Result<Arguments<'py>, Failure> {
        let Self { py, runner, codec, call } = *self;
        let given = codec.arguments(py, call)?;
        if !runner.rules().warns_callers || !may_have_instances(&call.arguments) {
            return Ok(given);
        }
        let class = &call.object.class;
        Ok(runner.host().fit_arguments(
            py,
            class,
            &call.method,
            &given.args,
            given.kwargs.as_ref(),
        )?)
    }

    fn search(&self, key: &Key) -> Result<Outcome, Failure> {
        let Self { py, runner, codec, call } = *self;
        runner.activity().mark_call(call);
        let kwargs = codec.arguments(py, call)?.kwargs;
        // If the search calls a method for each row, report the search under that method's name. If
        // the method hangs or crashes, only that method is then blocked, and not all searches of
        // the class. A search with `fields` loads objects, so it gets a name of its own, too.
        let mut counted_as = call.clone();
        let fields = kwargs.as_ref().and_then(|it| it.get_item("fields").ok()?);
        if fields.is_some() {
            counted_as.method = ALL_STORED.into();
        }
        if let Some(kwargs) = &kwargs
            && let Ok(Some(called)) = kwargs.get_item("call")
            && let Ok(method) = called.extract::<String>()
            && key.class.has_public_read(self.py, &method)
        {
            counted_as.method = method;
        }
        ClientCall { call: &counted_as, ..*self }.run_read(key, |_| {
            let page = runner.host().search(py, &key.class.name, kwargs.as_ref())?;
            let encoded = codec.result(&page);
            if encoded.is_err() && fields.is_some_and(|it| !it.is_none()) {
                runner.host().check_fields(py, &key.class.name, &page)?;
            }
            Ok(Outcome::Returned(encoded?))
        })
    }

    fn run_read(
        &self,
        key: &Key,
        code: impl FnOnce(&Frame) -> Result<Outcome, Failure>,
    ) -> Result<Outcome, Failure> {
        let unit = self.unit(Kind::Read, key, Access::Only(Mode::Read), false);
        let Done(outcome) = self.runner.run(self.py, unit, |frame, _| code(frame).map(Done))?;
        Ok(outcome)
    }

    /// Runs the call as a read, and returns its outcome. Returns `None` if the method does not
    /// exist or may change its object.
    fn read_if_possible(&self, frame: &Frame) -> Result<Option<Outcome>, Failure> {
        let Some(method) = frame.key.class.public_method(self.py, &self.call.method) else {
            return Ok(None);
        };
        let is_json = is_marked(&self.call.arguments);
        let is_read = if is_json { method.is_read_only } else { method.changes_nothing() };
        if !is_read {
            return Ok(None);
        }
        let returned = self.call_read_only(frame, &method)?;
        Ok(Some(self.codec.outcome(self.py, returned.result)))
    }

    fn call_read_only(&self, frame: &Frame, method: &Method) -> Result<Returned<'py>, Failure> {
        let Self { py, runner, call, .. } = *self;
        let find = || methods::instance_to_read(py, runner, frame, method);
        // Finding the instance may run a constructor, which may fail. If the arguments are invalid
        // too, the order decides which error the client gets. JSON arguments are checked first, and
        // other arguments last.
        if is_marked(&call.arguments) {
            return self
                .with_arguments(|given| methods::call(runner, frame, &find()?, method, given));
        }
        let instance = find()?;
        self.with_arguments(move |given| methods::call(runner, frame, &instance, method, given))
    }

    fn end_or_park(&self, frame: &Frame, returned: Returned<'py>) -> Result<Reply, Failure> {
        let Self { py, runner, codec, .. } = *self;
        if let Err(signal) = &returned.result
            && Signal::of(py, signal) == Signal::Park
            && codec.can_park()
        {
            if !runner.removals().is_empty() {
                return Err(partly_run::raised(py, runner, removed(py, &frame.key.name)).into());
            }
            if runner.objects().classes().can_wake
                && let Some(object) = frame.changed()
                && let Some(command) = methods::command(py, runner, frame)?
            {
                let waits = runner.waits(py, object)?;
                waits.park(py, &command, signal.value(py), returned.wants_json)?;
                return Ok(Reply::Parked);
            }
        }
        let encoded = match methods::wake_calls(py, runner, returned.result) {
            Ok(value) => codec
                .result(&value)
                .and_then(|encoded| frame.route.check_may_get(&encoded).map(|()| encoded))
                .map_err(|it| partly_run::unsendable(py, runner, it)),
            Err(error) => Err(partly_run::raised(py, runner, error)),
        };
        Ok(encoded
            .map_or_else(|error| self.fail(error.into()), |it| Reply::Ended(Outcome::Returned(it))))
    }
}
