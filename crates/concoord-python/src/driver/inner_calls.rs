//! Atomic methods, and the calls that they make through `concoord.get`.
//!
//! An inner call runs no late timers or hooks of its object, as the call of a client would. They could
//! see a state that the atomic method has only half changed.

use std::sync::Arc;

use concoord_protocol::limits::{NAME_BYTES_MAX, RESULT_BYTES_MAX};
use pyo3::exceptions::{PyAttributeError, PyRecursionError, PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyString, PyType};

use super::classes::{CANCELLED_HOOK, Key, Method, REMOVING_HOOK};
use super::errors::{
    QuotaError, Signal, TooLargeError, blocked, exception, grouped, quoted, runtime_error,
};
use super::frames::{Frame, Mode};
use super::object::Object;
use super::parts::is_scalar;
use super::python::{Any, Arguments, Atomicity};
use super::runner::Runner;
use super::{method_ends, methods};
use crate::value::encode;

/// How deeply inner calls may be nested.
const DEPTH_MAX: usize = 32;

/// How many other objects one call may use. Those that it changes stay in memory.
const OBJECTS_MAX: usize = 10_000;

/// Calls the `function` behind an atomic `method`, and undoes its effects if it fails.
pub(super) fn run_atomic<'py>(
    runner: &Runner,
    method: &Any<'py>,
    function: impl FnOnce() -> PyResult<Any<'py>>,
) -> PyResult<Any<'py>> {
    let (py, frame) = (method.py(), runner.frames.top());
    let Some((frame, object)) = frame.as_ref().and_then(|it| Some((it, it.changed()?))) else {
        // It only reads, or its object is not part of the state.
        return function();
    };
    runner.host().check_stack(py)?;
    let called = frame.command().and_then(|call| frame.key.class.public_method(&call.method));
    let is_for_client =
        runner.savepoints.lock().depth() == 0 && called.is_some_and(|it| it.attribute.is(method));
    let atomicity = runner.frames.begin_atomic();
    let result = runner.undoing(py, Signal::Failure, object, || {
        let result = function();
        match result.as_ref().map_err(|error| (Signal::of(py, error), error.value(py))) {
            Ok(value) if is_for_client => check_result(value)?,
            Err((Signal::Unblock, signal)) if is_for_client => {
                check_result(&signal.getattr("returnvalue")?)?;
            }
            Err((Signal::Block, _)) if !can_wait(runner, frame) => {
                let name = method.getattr("__name__")?;
                return runtime_error(format!(
                    "{name} would wait, but no method could wake this call"
                ));
            }
            Err((Signal::Failure, _)) => return result,
            Ok(_) | Err(_) => {}
        }
        method_ends::end_atomic(py, runner, object, atomicity)?;
        result
    });
    // Its changes are kept, even if a decorator around it raises later.
    if matches!(frame.mode, Mode::Change(_)) && !Signal::Failure.is_in(py, &result) {
        runner.savepoints.lock().take_tentative(&frame.key);
    }
    result
}

fn can_wait(runner: &Runner, frame: &Frame) -> bool {
    let is_clients_call = frame.command().is_some() && frame.depth == 0;
    is_clients_call && runner.objects.classes.can_wake && runner.removals.lock().is_empty()
}

/// Fails if the client can't get a result, while its call can still be undone.
fn check_result(result: &Any<'_>) -> PyResult<()> {
    if !result.is_none() && encode(result)?.as_bytes().len() > RESULT_BYTES_MAX {
        return Err(TooLargeError::new_err(
            "the result of an atomic method may take at most 4 MiB",
        ));
    }
    Ok(())
}

/// What an inner call runs.
#[derive(Clone, Copy)]
enum Callee<'a> {
    Method(&'a Method),
    Constructor,
    RemovingHook,
}

impl<'a> Callee<'a> {
    fn name(self) -> &'a str {
        match self {
            Self::Method(method) => &method.name,
            Self::Constructor => "__init__",
            Self::RemovingHook => REMOVING_HOOK,
        }
    }

    const fn atomicity(self) -> Atomicity {
        if let Self::Method(method) = self { method.atomicity } else { Atomicity::Plain }
    }
}

/// An object that the running method may use. It may be its own.
pub(super) struct Target<'a, 'py> {
    runner: &'a Runner,
    outer: Arc<Frame>,
    pub(super) key: Key,
    name: &'a Any<'py>,
}

impl<'a, 'py> Target<'a, 'py> {
    pub(super) fn new(runner: &'a Runner, cls: &Any<'py>, name: &'a Any<'py>) -> PyResult<Self> {
        let outer = runner.frames.top();
        let outer = match outer.as_ref().map(|frame| (frame, &frame.mode)) {
            Some((frame, Mode::Read)) => Arc::clone(frame),
            Some((frame, Mode::Change(_))) if runner.savepoints.lock().is_in_atomic_method() => {
                Arc::clone(frame)
            }
            Some((_, Mode::Construct(_))) => {
                return runtime_error(
                    "a constructor can't use other objects: store the name, and get it in a method",
                );
            }
            Some((_, Mode::Change(_) | Mode::Inspect | Mode::Load)) | None => {
                return runtime_error(
                    "concoord.get needs @concoord.atomic on the method that the client or timer \
                     calls, or a client's call of a read-only method",
                );
            }
        };
        let Some(class) = runner.objects.classes.with_type(cls) else {
            return Err(PyTypeError::new_err(match cls.cast::<PyType>() {
                Ok(cls) => format!(
                    "concoord.get needs a hosted class, and {:.200} is none: `concoord upgrade` \
                     adds classes. Built-in objects are out of reach",
                    cls.name()?.repr()?.to_string()
                ),
                Err(_) => {
                    format!("concoord.get needs the class itself, not a {}", cls.get_type().name()?)
                }
            }));
        };
        let Ok(text) = name.cast::<PyString>() else {
            let text = format!("the name of an object is a str, not {}", name.get_type().name()?);
            return Err(PyTypeError::new_err(text));
        };
        if text.to_str()?.len() > NAME_BYTES_MAX {
            let text = format!("the name of an object may have at most {NAME_BYTES_MAX} bytes");
            return Err(PyValueError::new_err(text));
        }
        Ok(Self { runner, outer, key: Key::new(class, text.to_str()?), name })
    }

    pub(super) fn call(&self, name: &str, arguments: Arguments<'py>) -> PyResult<Any<'py>> {
        let class = &self.key.class.name;
        let Some(method) = self.key.class.methods.get(name) else {
            return Err(PyAttributeError::new_err(format!(
                "{class} has no public method '{name}'"
            )));
        };
        if self.outer.changed().is_none() && !method.is_read_only {
            return runtime_error(format!(
                "a read-only method can't call {class}.{name}, which is not read-only"
            ));
        }
        if self.runner.objects.headers.lock().is_blocked(&self.key, name) {
            return Err(blocked(self.name.py(), &format!("{class}.{name}")));
        }
        self.count_use()?;
        self.run(Callee::Method(method), arguments)
    }

    /// Returns whether the object is new.
    pub(super) fn create(&self, arguments: Arguments<'py>) -> PyResult<bool> {
        if self.outer.changed().is_none() {
            return runtime_error("a read-only method can't create an object");
        }
        self.count_use()?;
        if self.runner.change(self.name.py(), &self.key)?.exists() {
            return Ok(false);
        }
        self.run(Callee::Constructor, arguments).map(|_| true)
    }

    /// Returns whether the object existed.
    pub(super) fn remove(&self) -> PyResult<bool> {
        let (py, Self { runner, key, .. }) = (self.name.py(), self);
        if self.outer.changed().is_none() {
            return runtime_error("a read-only method can't remove an object");
        }
        self.count_use()?;
        if runner.frames.is_changing(key) {
            runner.remove_later(key);
            return Ok(true);
        }
        if !runner.objects.exists(key) {
            return Ok(false);
        }
        if key.class.has(py, REMOVING_HOOK) {
            self.run(Callee::RemovingHook, methods::no_arguments(py))?;
            if !runner.objects.exists(key) {
                return Ok(true);
            }
        }
        let object = runner.change(py, key)?;
        runner.frames.run(Frame::changing(&object), |_| runner.prepare_undo(py, &object))?;
        runner.notes.add_removal(key);
        runner.remove(py, key)
    }

    fn count_use(&self) -> PyResult<()> {
        self.runner.host().check_stack(self.name.py())?;
        let mut used = self.runner.used.lock();
        if used.len() == OBJECTS_MAX && !used.contains(&self.key) {
            let limit = grouped(OBJECTS_MAX);
            return runtime_error(format!(
                "a call may use at most {limit} objects through concoord.get"
            ));
        }
        used.insert(self.key.clone());
        Ok(())
    }

    /// Makes the call. Its arguments and its result or exception are copies, so objects share nothing.
    fn run(&self, callee: Callee<'_>, arguments: Arguments<'py>) -> PyResult<Any<'py>> {
        let (py, Self { runner, key, outer, .. }) = (self.name.py(), self);
        if outer.depth == DEPTH_MAX {
            let text = format!("calls through concoord.get may be nested at most {DEPTH_MAX} deep");
            return Err(PyRecursionError::new_err(text));
        }
        let arguments = match arguments {
            (args, Some(kwargs)) if !kwargs.is_empty() => {
                runner.host().copy(py, (args, kwargs))?.extract()?
            }
            (args, _) if args.iter().all(|it| is_scalar(&it)) => (args, None),
            (args, _) => (runner.host().copy(py, args)?.cast_into()?, None),
        };
        let events = runner.outbox.lock().count();
        let is_read = matches!(callee, Callee::Method(method) if method.is_read_only);
        runner.notes.begin_inner(key, callee.name(), &arguments, is_read);
        let result = match callee {
            Callee::Method(method) if is_read => self.in_frame(Mode::Read, |frame| {
                let instance = methods::instance_to_read(py, runner, frame, method)?;
                methods::call(runner, frame, &instance, method, arguments)
            }),
            Callee::Method(_) | Callee::Constructor | Callee::RemovingHook => {
                self.change(callee, arguments)
            }
        };
        runner.notes.end(py, &result);
        let result = result.or_else(|error| {
            runner.outbox.lock().truncate(events);
            Err(PyErr::from_value(runner.host().raised_again(py, &exception(py, &error))?))
        });
        if outer.changed().is_some() && !runner.frames.is_changing(key) && runner.take_removal(key)
        {
            runner.remove(py, key)?;
        }
        runner.woken.collect(py, runner.host(), Some(&outer.key))?;
        result
    }

    fn in_frame(
        &self,
        mode: Mode,
        code: impl FnOnce(&Frame) -> PyResult<Any<'py>>,
    ) -> PyResult<Any<'py>> {
        let (py, Self { runner, outer, name, .. }) = (self.name.py(), self);
        let frame = Frame {
            given_name: (!is_scalar(name)).then(|| Arc::new((*name).clone().unbind())),
            caller: outer.caller.clone(),
            has_command: outer.has_command,
            depth: outer.depth + 1,
            ..Frame::new(&self.key, mode)
        };
        runner.frames.run(frame, |frame| {
            let result = code(frame)?;
            if is_scalar(&result) { Ok(result) } else { runner.host().copy(py, result) }
        })
    }

    fn change(&self, callee: Callee<'_>, arguments: Arguments<'py>) -> PyResult<Any<'py>> {
        let (py, Self { runner, key, outer, .. }) = (self.name.py(), self);
        if outer.caller.as_ref().is_some_and(|it| !it.may_create) && !runner.objects.exists(key) {
            let name = quoted(py, &key.name);
            let text =
                format!("the cluster is above a quota, so the object {name:.200} is not created");
            return Err(QuotaError::new_err(text));
        }
        let object = runner.change(py, key)?;
        self.in_frame(Mode::Change(Arc::clone(&object)), |frame| {
            let code = || {
                runner.prepare_undo(py, &object)?;
                drop_ended_sessions(py, runner, &object)?;
                match callee {
                    Callee::Constructor => {
                        methods::create(runner, frame, arguments).map(|()| py.None().into_bound(py))
                    }
                    Callee::Method(method) => {
                        methods::create_and_call(runner, frame, method, arguments)
                    }
                    Callee::RemovingHook => {
                        object.instance(py).expect("it exists").call_method0(REMOVING_HOOK)
                    }
                }
            };
            // A method that tries to wait has put its caller into a queue.
            let may_wait = matches!(callee, Callee::Method(method) if method.wants_command);
            let result = method_ends::run(py, runner, &object, callee.atomicity(), || {
                if may_wait { runner.undoing(py, Signal::Block, &object, code) } else { code() }
            });
            if Signal::Block.is_in(py, &result) {
                let (class, method) = (&key.class.name, callee.name());
                return runtime_error(format!(
                    "{class}.{method} would wait, which a call through concoord.get can't"
                ));
            }
            methods::unblocked(py, runner, result)
        })
    }
}

/// No lock may go to a session that has ended, even if the sweep has not come here yet.
fn drop_ended_sessions(py: Python<'_>, runner: &Runner, object: &Arc<Object>) -> PyResult<()> {
    // Nor to a cancelled call. These stay in the header, since this change may be undone.
    let Key { class, name } = &object.key;
    let cancelled =
        runner.objects.headers.lock().of(class).set_aside.cancelled.get(&**name).cloned();
    for (session, sequence) in cancelled.into_iter().flatten() {
        let waits = runner.waits(py, object)?;
        if waits.is_parked(py, session, sequence)? {
            let (command, hook) =
                (waits.cancel(py, session, sequence)?, PyString::new(py, CANCELLED_HOOK));
            if let Some(instance) = object.instance(py).filter(|_| class.has(py, CANCELLED_HOOK))
                && let Err(error) =
                    methods::unblocked(py, runner, instance.call_method1(&hook, (command,)))
            {
                methods::report_failure(runner, &object.key, &hook, &error)?;
            }
        }
    }
    let ending = runner.objects.headers.lock().of(class).ending.clone();
    for session in ending {
        let waits = runner.waits(py, object)?;
        // With calls of `call_when_lost`, the sweep still comes here, and takes the note.
        if waits.lost_calls(py, session)?.is_empty() && waits.concerns(py, session)? {
            runner.notes.add_session_end(&object.key, session);
        }
        waits.end_session(py, session)?;
    }
    Ok(())
}
