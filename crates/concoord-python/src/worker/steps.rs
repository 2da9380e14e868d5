//! Runs steps and reads with the Python part of a worker.

mod callee;
mod inner_calls;
mod inspecting;

use bytes::Bytes;
use concoord_protocol::call::{CallId, Guard, ObjectName, Outcome, Refusal, SessionId};
use concoord_protocol::classes::ClassKind;
use concoord_protocol::json_mark::is_marked;
use concoord_protocol::message::{
    Emitted, HostedCall, HostedStep, Listed, MethodCall, Query, StepProgress,
};
use concoord_protocol::operation::Operation;
use concoord_protocol::value::{Arguments, Value};
use concoord_protocol::version::Version;
use pyo3::exceptions::PyBaseException;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyDict, PyList, PyString, PyTuple};

use self::callee::{Callee, Key, is_same};
use super::{notes, running};
use crate::value::{arguments_to_python, encode_raised, encode_result};

/// A parked call that has ended: a `concoord._host.host.Ended`.
type Ended<'py> = (u64, u64, Bound<'py, PyAny>, Bound<'py, PyAny>);

/// The Python part of a worker: a `concoord._host.host.Host`.
pub(super) struct Host<'py> {
    pub(super) object: Bound<'py, PyAny>,
    /// Its method `begin_step`, which each step calls.
    begin_step: Bound<'py, PyAny>,
    /// The functions that need only their object and arguments, by class and name.
    plain_methods: Bound<'py, PyDict>,
    /// The default class, as long as the keys of the objects leave it out, as in version 1.
    unnamed_class: Option<String>,
    /// Whether any method receives its `Command`, and so can make its caller wait.
    passes_commands: bool,
    /// Its `Outbox`.
    outbox: Bound<'py, PyList>,
    /// The cluster version of the current request. Results that a release has changed depend on it.
    version: Version,
}

impl<'py> Host<'py> {
    pub(super) fn new(object: Bound<'py, PyAny>, version: Version) -> PyResult<Self> {
        Ok(Self {
            begin_step: object.getattr("begin_step")?,
            plain_methods: object.getattr("plain_methods")?.cast_into()?,
            unnamed_class: object.getattr("unnamed_class")?.extract()?,
            passes_commands: object.getattr("passes_commands")?.is_truthy()?,
            outbox: object.getattr("outbox")?.cast_into()?,
            object,
            version,
        })
    }

    pub(super) fn set_version(&mut self, version: Version) -> PyResult<()> {
        if std::mem::replace(&mut self.version, version) != version {
            self.object.call_method1("set_version", (version.0,))?;
            self.refresh()?;
        }
        Ok(())
    }

    /// Reads what a request may have changed.
    pub(super) fn refresh(&mut self) -> PyResult<()> {
        *self = Self::new(self.object.clone(), self.version)?;
        Ok(())
    }

    /// Returns the key under which the host has an object.
    fn key<'a>(&self, ObjectName { class, name }: &'a ObjectName) -> Key<'a> {
        (if self.unnamed_class.as_ref() == Some(class) { "" } else { class }, name)
    }

    /// Makes the host read the records of the objects of these calls together.
    pub(super) fn fetch(&self, calls: &[HostedCall]) -> PyResult<()> {
        let steps = || calls.iter().flat_map(|call| call.step.parts());
        let mut keys: Vec<_> = steps().filter_map(|step| self.key_of(step)).collect();
        keys.extend(steps().filter_map(guard_of).map(|guard| self.key(&guard.object)));
        keys.dedup_by(|next, last| is_same(*next, *last));
        if keys.len() > 1 {
            self.object.call_method1("fetch", (keys,))?;
        }
        Ok(())
    }

    /// Returns the key of the object that a client calls.
    fn key_of<'a>(&self, step: &'a HostedStep) -> Option<Key<'a>> {
        step.call()
            .filter(|_| !matches!(step, HostedStep::Query(..) | HostedStep::Transaction(..)))
            .map(|it| self.key(&it.object))
    }

    /// Runs a step. Appends its progress: the calls that it has woken, and then its own.
    ///
    /// `last` is what the previous step of the request has called.
    pub(super) fn apply<'a>(
        &self,
        call: &'a HostedCall,
        last: &mut Option<Callee<'a, 'py>>,
        to: &mut Vec<StepProgress>,
    ) -> PyResult<()> {
        let HostedCall { number, first_token, ref step, .. } = *call;
        running::set_first_token(first_token);
        for guard in step.parts().iter().filter_map(guard_of) {
            self.object.call_method1("settle", self.key(&guard.object))?;
        }
        // Before the first call, these are calls that a timer has woken.
        self.add_woken(number, to)?;
        let (begun, callee) = self.begun(step, last)?;
        let instance = self.begin_step.call1((begun,))?;
        notes::begin_own(step.call());
        let outcome = if let HostedStep::Call(call) = step
            && let Some(function) = &callee.plain
            && !instance.is_none()
            && call.guard.is_none()
            && !is_marked(&call.arguments)
        {
            running::with_caller(Some(call), || {
                self.end_or_park(self.execute_on(Some(instance), function, call))
            })?
        } else {
            self.run_guarded(number, step, to)?
        };
        self.add_woken(number, to)?;
        notes::end_own(number, outcome.as_ref(), to);
        self.add_emitted(number, matches!(outcome, None | Some(Outcome::Returned(_))), to)?;
        to.push(outcome.map_or(StepProgress::Parked(number), |it| StepProgress::Ended(number, it)));
        Ok(())
    }

    /// Returns a step as a `concoord._host.host.Step`, and what it calls. Its random numbers and its
    /// `Command` depend on that tuple only.
    fn begun<'a, 'last>(
        &self,
        step: &'a HostedStep,
        last: &'last mut Option<Callee<'a, 'py>>,
    ) -> PyResult<(Bound<'py, PyTuple>, &'last Callee<'a, 'py>)> {
        let (key, (id, method)) = (self.key_of(step), step.label());
        last.take_if(|last| !last.can_reuse_for(key, method));
        let callee = match last {
            Some(callee) => callee,
            None => last.insert(Callee::new(key, method, &self.plain_methods)?),
        };
        let thread = step.call().map_or(0, |call| call.thread);
        let begun = (id.session.0, id.sequence, thread, &callee.method, &callee.key);
        Ok((begun.into_pyobject(self.object.py())?, callee))
    }

    /// Runs a step in the name of its caller, unless its guard fails.
    fn run_guarded(
        &self,
        number: u64,
        step: &HostedStep,
        to: &mut Vec<StepProgress>,
    ) -> PyResult<Option<Outcome>> {
        running::with_caller(step.call(), || {
            let refusal = guard_of(step).and_then(|guard| self.check_guard(guard));
            refusal.map_or_else(|| self.run(number, step, to), |refusal| Ok(Some(refusal)))
        })
    }

    /// Returns the outcome of a call that its guard keeps from running.
    fn check_guard(&self, guard: &Guard) -> Option<Outcome> {
        let (class, name) = self.key(&guard.object);
        let is_valid = self.object.call_method1("guards", (class, name, guard.token));
        match is_valid.and_then(|it| it.is_truthy()) {
            Ok(true) => None,
            Ok(false) => Some(Outcome::Refused(guard.refusal())),
            Err(error) => Some(self.raise(&error)),
        }
    }

    /// Returns the outcome of a step; `None` if its call is parked.
    fn run(
        &self,
        number: u64,
        step: &HostedStep,
        to: &mut Vec<StepProgress>,
    ) -> PyResult<Option<Outcome>> {
        let (host, py) = (&self.object, self.object.py());
        let done = match step {
            HostedStep::Call(call) => return self.call(intern!(py, "method"), call),
            HostedStep::Create(call) => return self.call(intern!(py, "creator"), call),
            HostedStep::WithoutCreation(call, refusal) => return self.call_existing(call, refusal),
            HostedStep::Query(call, query) => return self.query(call, query).map(Some),
            HostedStep::Transaction(_, parts) => {
                return self
                    .run_together(parts, |part| self.run_guarded(number, part, to))
                    .map(Some);
            }
            HostedStep::Delete(call) => {
                let existed = host.call_method1("remove", self.key(&call.object));
                return Ok(Some(self.outcome(existed)));
            }
            HostedStep::Remove(object) => host.call_method1("remove", self.key(object)).map(drop),
            // The remaining classes may have no method that parks calls.
            HostedStep::RemoveClass(class) => {
                host.call_method1("remove_class", (class,)).and_then(|_| self.add_ended(number, to))
            }
            HostedStep::EndSession(id) => host.call_method1("end_session", (id.0,)).map(drop),
            HostedStep::Cancel(call) => self.cancel(number, *call, to),
            HostedStep::Wake => host.call_method0("wake").map(drop),
            HostedStep::Skipped => Ok(()),
            HostedStep::SkippedSweep(session) => {
                host.call_method1("skip_sweep", (session.map(|id| id.0),)).map(drop)
            }
        };
        if let Err(error) = done {
            // A hook that fails must not affect other objects. Use `display` and not `print`, which
            // would end the process for a `SystemExit`.
            error.display(py);
        }
        Ok(Some(Outcome::Returned(Bytes::from_static(&[0xf6]))))
    }

    fn cancel(&self, number: u64, call: CallId, to: &mut Vec<StepProgress>) -> PyResult<()> {
        if self.object.call_method1("cancel", (call.session.0, call.sequence))?.is_truthy()? {
            to.push(StepProgress::Woken(number, call, Outcome::Refused(Refusal::Cancelled)));
        }
        Ok(())
    }

    /// Runs a call, which may be parked or wake parked calls. `finder` is the method of the host that
    /// returns what to call.
    fn call(&self, finder: &Bound<'py, PyString>, call: &MethodCall) -> PyResult<Option<Outcome>> {
        match self.find(finder, call) {
            Ok(method) => self.end_or_park(self.execute(&method, call)),
            // The constructor failed.
            Err(error) => Ok(Some(self.raise(&error))),
        }
    }

    /// Returns the outcome of a method that was executed; `None` if it has parked its call.
    fn end_or_park(&self, executed: PyResult<Outcome>) -> PyResult<Option<Outcome>> {
        let error = match executed {
            Ok(outcome) => return Ok(Some(outcome)),
            Err(error) => error,
        };
        let blocking =
            self.object.call_method1("blocking_outcome", (error.value(self.object.py()),));
        let blocking = match blocking {
            Ok(blocking) => blocking,
            // The `UnblockingReturn` is malformed.
            Err(error) => return Ok(Some(self.raise(&error))),
        };
        Ok(match blocking.extract::<Option<(bool, Bound<'_, PyAny>)>>()? {
            None => Some(self.raise(&error)),
            Some((true, _)) => None,
            Some((false, value)) => Some(self.outcome(Ok(value))),
        })
    }

    /// Returns what `finder` returns for a call. For JSON arguments, a function converts them first.
    fn find(
        &self,
        finder: &Bound<'py, PyString>,
        call: &MethodCall,
    ) -> PyResult<Bound<'py, PyAny>> {
        let (class, name) = self.key(&call.object);
        if self.version >= Version::V2 && is_marked(&call.arguments) {
            return self.object.call_method1("json_method", (finder, class, name, &call.method));
        }
        self.object.call_method1(finder, (class, name, &call.method))
    }

    /// Runs a call, unless that would create its object.
    fn call_existing(&self, call: &MethodCall, refusal: &Outcome) -> PyResult<Option<Outcome>> {
        let (py, (class, name)) = (self.object.py(), self.key(&call.object));
        if self.object.call_method1("exists", (class, name))?.is_truthy()? {
            let is_create = Operation::of(&call.method) == Some(Operation::Create);
            let finder = if is_create { intern!(py, "creator") } else { intern!(py, "method") };
            // Nor may it create other objects.
            self.object.setattr("may_create", false)?;
            let outcome = self.call(finder, call);
            self.object.setattr("may_create", true)?;
            return outcome;
        }
        // The log contains a read if that acknowledges replies.
        let read = self.find(intern!(py, "method_for_read"), call);
        let outcome =
            read.and_then(
                |it| if it.is_none() { Ok(refusal.clone()) } else { self.execute(&it, call) },
            );
        Ok(Some(outcome.unwrap_or_else(|error| self.raise(&error))))
    }

    pub(super) fn read(&self, step: &HostedStep) -> PyResult<Outcome> {
        if let HostedStep::Query(call, query) = step {
            return self.query(call, query);
        }
        let Some(call) = step.call() else {
            // The read has crashed earlier workers, and is skipped.
            return Ok(Outcome::Refused(Refusal::ObjectCrashed));
        };
        let method = self.find(intern!(self.object.py(), "method_for_read"), call);
        Ok(method.and_then(|it| self.execute(&it, call)).unwrap_or_else(|it| self.raise(&it)))
    }

    /// Completes the result of an operation.
    fn query(&self, call: &MethodCall, query: &Query) -> PyResult<Outcome> {
        let host = &self.object;
        let value = match query {
            Query::Describe(described, missing) => {
                let exists = host.call_method1("exists", self.key(&call.object))?.is_truthy()?;
                return Ok(if exists { described } else { missing }.clone());
            }
            Query::State(part, missing, clock_start_ms) => {
                return Ok(self
                    .state(call, part, *clock_start_ms)
                    .unwrap_or_else(|| missing.clone()));
            }
            Query::Waits(described, missing, clock_start_ms) => {
                let completed = self.with_waits(call, described, *clock_start_ms);
                return Ok(completed.unwrap_or_else(|| missing.clone()));
            }
            Query::Held(after) => {
                let after = after.as_ref().map(|it| (&it.class, &it.name));
                return Ok(self.outcome(host.call_method1("show_held", (after,))));
            }
            Query::Schemas => return Ok(self.outcome(host.call_method0("json_schemas"))),
            Query::Classes(list) => {
                let mut list = list.clone();
                for class in list.classes.iter_mut().filter(|it| it.kind == ClassKind::Hosted) {
                    class.objects = host.call_method1("count", (&class.name,))?.extract()?;
                }
                list.to_value()
            }
            Query::Names(parts, count) => {
                let mut pairs = Vec::new();
                for part in parts {
                    let (class, names): (_, Vec<String>) = match (part, count - pairs.len()) {
                        (_, 0) => break,
                        (Listed::Object(object), _) => (&object.class, vec![object.name.clone()]),
                        (Listed::Class(class, prefix, after), left) => {
                            let arguments = (class, after, left, prefix);
                            (class, host.call_method1("names", arguments)?.extract()?)
                        }
                    };
                    let pair = |name| Value::Tuple(vec![class.as_str().into(), Value::Str(name)]);
                    pairs.extend(names.into_iter().map(pair));
                }
                Value::List(pairs)
            }
        };
        Ok(Outcome::Returned(value.encode().expect("it is flat")))
    }

    /// Executes a method, which may be `None`. All exceptions are returned, including `SystemExit`.
    fn execute(&self, method: &Bound<'py, PyAny>, call: &MethodCall) -> PyResult<Outcome> {
        if method.is_none() {
            let (class, method) = (call.object.class.clone(), call.method.clone());
            return Ok(Outcome::Refused(Refusal::NoSuchMethod { class, method }));
        }
        self.execute_on(None, method, call)
    }

    /// Executes a function. `instance` precedes the arguments of the call.
    fn execute_on(
        &self,
        instance: Option<Bound<'py, PyAny>>,
        function: &Bound<'py, PyAny>,
        call: &MethodCall,
    ) -> PyResult<Outcome> {
        let (positional, keyword) = match Arguments::decode(&call.arguments) {
            Ok(arguments) => arguments_to_python(function.py(), instance, &arguments)?,
            Err(error) => return Ok(Outcome::Refused(Refusal::Malformed(error.to_string()))),
        };
        encode_result(&function.call(positional, keyword.as_ref())?, self.version)
            .map(Outcome::Returned)
    }

    fn outcome(&self, result: PyResult<Bound<'py, PyAny>>) -> Outcome {
        let encoded = result.and_then(|result| encode_result(&result, self.version));
        encoded.map_or_else(|error| self.raise(&error), Outcome::Returned)
    }

    fn raise(&self, error: &PyErr) -> Outcome {
        Outcome::Raised(encode_raised(self.object.py(), error, self.version))
    }

    /// Adds the events of the timers and hooks before a step, and its own if it has succeeded.
    fn add_emitted(
        &self,
        number: u64,
        has_succeeded: bool,
        to: &mut Vec<StepProgress>,
    ) -> PyResult<()> {
        let outbox = &self.outbox;
        if outbox.is_empty() {
            return Ok(());
        }
        for event in
            outbox.call_method1(intern!(outbox.py(), "take"), (has_succeeded,))?.try_iter()?
        {
            let ((class, name), value, place, _): (_, PyBackedBytes, _, u64) = event?.extract()?;
            let (object, value) = (ObjectName { class, name }, Bytes::copy_from_slice(&value));
            to.push(StepProgress::Emitted(number, Box::new(Emitted { object, value, place })));
        }
        Ok(())
    }

    /// Adds the calls that the call with this number has woken.
    fn add_woken(&self, number: u64, to: &mut Vec<StepProgress>) -> PyResult<()> {
        if self.passes_commands { self.add_ended(number, to) } else { Ok(()) }
    }

    fn add_ended(&self, number: u64, to: &mut Vec<StepProgress>) -> PyResult<()> {
        let ended = self.object.call_method0(intern!(self.object.py(), "take_ended"))?;
        for (session, sequence, value, called) in ended.extract::<Vec<Ended<'_>>>()? {
            let is_raised = value.is_instance_of::<PyBaseException>();
            let outcome =
                self.outcome(if is_raised { Err(PyErr::from_value(value)) } else { Ok(value) });
            let call = CallId { session: SessionId(session), sequence };
            if notes::is_wanted() {
                let (class, name, method): (String, String, String) = called.extract()?;
                notes::add_wait_end((&class, &name), &method, call, &outcome);
            }
            to.push(StepProgress::Woken(number, call, outcome));
        }
        Ok(())
    }
}

fn guard_of(step: &HostedStep) -> Option<&Guard> {
    step.call()?.guard.as_deref()
}
