//! Runs *inner calls*: the calls that a method makes on objects that it gets from `concoord.get`.
//!
//! Unlike a client's call, an inner call does not first run the late timers and hooks of its
//! object. Those timers and hooks could see a state that the calling atomic method has only half
//! changed.

use std::sync::Arc;

use concoord_convert::arguments::Arguments;
use concoord_protocol::facet::name_in_python;
use concoord_protocol::limits::NAME_BYTES_MAX;
use pyo3::exceptions::{PyAttributeError, PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyString, PyType};

use super::{method_ends, methods};
use crate::base::classes::{CANCELLED_HOOK, Class, Key, Method, REMOVING_HOOK};
use crate::base::frames::{Frame, Mode};
use crate::base::object::Object;
use crate::objects::changes::Switch;
use crate::objects::references;
use crate::objects::set_aside::ParkedCall;
use crate::python::errors::{Signal, runtime_error};
use crate::python::host::{Any, Atomicity};
use crate::runner::duties::Kind;
use crate::runner::unit::{Access, Cause, Unit};
use crate::runner::{Runner, undo};

/// The code that an inner call runs: a method, the constructor, or `__concoord_removing__`.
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

    const fn kind(self) -> Kind {
        if let Self::Method(_) = self { Kind::InnerCall } else { Kind::InnerOperation }
    }

    const fn atomicity(self) -> Atomicity {
        if let Self::Method(method) = self { method.atomicity } else { Atomicity::Plain }
    }
}

/// The object on which the running method makes an inner call. It may be the method's own object.
pub(super) struct Target<'a, 'py> {
    runner: &'a Runner,
    outer: Arc<Frame>,
    key: Key,
    name: &'a Any<'py>,
}

impl<'a, 'py> Target<'a, 'py> {
    pub(super) fn new(runner: &'a Runner, cls: &Any<'py>, name: &'a Any<'py>) -> PyResult<Self> {
        let outer = calling_frame(runner)?;
        let class = hosted_class(runner, cls)?;
        Ok(Self { runner, outer, key: Key::new(class, checked_name(name)?), name })
    }

    pub(super) const fn key(&self) -> &Key {
        &self.key
    }

    pub(super) fn call(&self, name: &str, arguments: Arguments<'py>) -> PyResult<Any<'py>> {
        let class = &self.key.class.name;
        let Some(method) = self.key.class.method(arguments.py(), name) else {
            let name = name_in_python(name);
            return Err(PyAttributeError::new_err(format!(
                "{class} has no public method '{name}'"
            )));
        };
        if method.is_read_only {
            return self.read(Kind::InnerCall, &method, arguments);
        }
        if self.outer.changed().is_none() {
            let name = name_in_python(name);
            return runtime_error(format!(
                "a read-only method can't call {class}.{name}, which is not read-only"
            ));
        }
        self.change(Callee::Method(&method), arguments)
    }

    /// Calls a read-only method on an object that a client's search has found, to get the value for
    /// that row.
    pub(super) fn call_for_row(&self, name: &str, arguments: Arguments<'py>) -> PyResult<Any<'py>> {
        match self.key.class.method(arguments.py(), name) {
            Some(method) if method.is_read_only => self.read(Kind::RowCall, &method, arguments),
            Some(_) | None => self.call(name, arguments),
        }
    }

    /// Creates the object, unless it exists. Returns whether it was created.
    pub(super) fn create(&self, arguments: Arguments<'py>) -> PyResult<bool> {
        let py = self.name.py();
        if self.outer.changed().is_none() {
            return runtime_error("a read-only method can't create an object");
        }
        self.runner.count_use(py, &self.key)?;
        if self.runner.change(py, &self.key)?.exists() {
            return Ok(false);
        }
        self.change(Callee::Constructor, arguments)?;
        Ok(true)
    }

    /// Removes the object, and returns whether it existed. If one of its methods is running, the
    /// removal waits until that method has ended.
    pub(super) fn remove(&self) -> PyResult<bool> {
        let py = self.name.py();
        let Self { runner, key, .. } = self;
        if self.outer.changed().is_none() {
            return runtime_error("a read-only method can't remove an object");
        }
        runner.count_use(py, key)?;
        if runner.frames().is_changing(key) {
            runner.remove_later(py, key)?;
            return Ok(true);
        }
        if !runner.objects().exists(key) {
            return Ok(false);
        }
        references::check_removal(py, runner.objects(), key)?;
        if key.class.has(py, REMOVING_HOOK) {
            self.change(Callee::RemovingHook, Arguments::none(py))?;
            if !runner.objects().exists(key) {
                return Ok(true);
            }
            // The hook `__concoord_removing__` may have created an object that refers to the
            // object, and so prevents its removal.
            references::check_removal(py, runner.objects(), key)?;
        }
        runner.take_image(py, &runner.change(py, key)?)?;
        runner.notes().add_removal(key);
        runner.remove(py, key)
    }

    /// Calls `function` while the object is the current one, so that it can set a timer there. Does
    /// nothing if the object does not exist.
    pub(super) fn enter(&self, function: &Any<'py>) -> PyResult<()> {
        let py = self.name.py();
        let Self { runner, key, .. } = self;
        if self.outer.changed().is_none() {
            return runtime_error("a read-only method can't set a timer");
        }
        if !runner.objects().exists(key) {
            return Ok(());
        }
        runner.count_use(py, key)?;
        let unit =
            Unit { method: "call_later", ..Unit::new(py, Kind::Upkeep, key, Access::Change) };
        runner.run(py, unit, |frame, _| {
            undo::prepare(py, runner, frame.changed().expect("the runner has loaded it"))?;
            function.call0()
        })?;
        Ok(())
    }

    fn read(&self, kind: Kind, method: &Method, arguments: Arguments<'py>) -> PyResult<Any<'py>> {
        let py = self.name.py();
        let runner = self.runner;
        let unit =
            Unit { kind, ..self.unit(Callee::Method(method), Access::Only(Mode::Read), arguments) };
        Ok(runner.run(py, unit, |frame, given| {
            let instance = methods::instance_to_read(py, runner, frame, method)?;
            methods::call(runner, frame, &instance, method, given)
        })?)
    }

    fn change(&self, callee: Callee<'_>, arguments: Arguments<'py>) -> PyResult<Any<'py>> {
        let unit = self.unit(callee, Access::Change, arguments);
        let code = |frame: &Frame, given| call_changing(self.runner, frame, callee, given);
        Ok(self.runner.run(self.name.py(), unit, code)?)
    }

    fn unit<'u>(
        &'u self,
        callee: Callee<'u>,
        access: Access,
        arguments: Arguments<'py>,
    ) -> Unit<'u, 'py, Any<'py>> {
        Unit {
            kind: callee.kind(),
            key: &self.key,
            method: callee.name(),
            access,
            cause: Cause::Get { outer: &self.outer, name: self.name },
            arguments,
            recover: None,
        }
    }
}

/// Does the work of an inner call that may change its object, inside of the call's frame.
fn call_changing<'py>(
    runner: &Runner,
    frame: &Frame,
    callee: Callee<'_>,
    arguments: Arguments<'py>,
) -> PyResult<Any<'py>> {
    let py = arguments.py();
    let object = frame.changed().expect("the runner has loaded it");
    let call = || {
        undo::prepare(py, runner, object)?;
        drop_cancelled_calls(py, runner, object)?;
        drop_ended_sessions(py, runner, object)?;
        match callee {
            Callee::Method(method) => methods::create_and_call(runner, frame, method, arguments),
            Callee::Constructor => {
                methods::create(runner, frame, arguments)?;
                Ok(py.None().into_bound(py))
            }
            Callee::RemovingHook => {
                object.instance(py).expect("it exists").call_method0(REMOVING_HOOK)
            }
        }
    };
    // An inner call can't wait. But a method that tries to wait has already put its caller into a
    // queue, so that change must be undone.
    let may_wait =
        matches!(callee, Callee::Method(method) if method.wants_command) && !Switch::is_on();
    let result = method_ends::run(py, runner, frame, callee.atomicity(), || {
        if may_wait { undo::on_signal(py, runner, Signal::Park, object, call) } else { call() }
    });
    if Signal::Park.is_in(py, &result) {
        let method = format!("{}.{}", frame.key.class.name, callee.name());
        return runtime_error(format!(
            "{method} would wait, which a call through concoord.get can't"
        ));
    }
    methods::wake_calls(py, runner, result)
}

/// Removes the parked calls that were cancelled at a time when the object could not be loaded, so
/// that the inner call can't give a lock to one of them. The class's header keeps its list of these
/// calls, because the inner call may be undone.
fn drop_cancelled_calls(py: Python<'_>, runner: &Runner, object: &Arc<Object>) -> PyResult<()> {
    let Key { class, name } = &object.key;
    let cancelled = runner.objects().headers().sweep(class, |it| it.set_aside().cancelled(name));
    for ParkedCall { session, sequence } in cancelled {
        let waits = runner.waits(py, object)?;
        if !waits.is_parked(py, session, sequence)? {
            continue;
        }
        let command = waits.cancel(py, session, sequence)?;
        if let Some(instance) = object.instance(py)
            && class.has(py, CANCELLED_HOOK)
        {
            let hook = PyString::new(py, CANCELLED_HOOK);
            let result = instance.call_method1(&hook, (command,));
            if let Err(error) = methods::wake_calls(py, runner, result) {
                methods::report_failure(runner, &object.key, &hook, &error)?;
            }
        }
    }
    Ok(())
}

/// Ends the parked calls and locks that ended sessions still have in the object. The regular
/// cleanup may not have reached this object yet, and the inner call must not give a lock to such a
/// session.
fn drop_ended_sessions(py: Python<'_>, runner: &Runner, object: &Arc<Object>) -> PyResult<()> {
    let ending = runner.objects().headers().sweep(&object.key.class, |it| it.ending().to_vec());
    for session in ending {
        let waits = runner.waits(py, object)?;
        // Record the session's end in the history. If the session has calls of `call_when_lost`
        // here, the regular cleanup will still reach this object, and records the end then.
        if waits.lost_calls(py, session)?.is_empty() && waits.concerns(py, session)? {
            runner.notes().add_session_end(&object.key, session);
        }
        waits.end_session(py, session)?;
    }
    Ok(())
}

/// Returns the running frame. Fails if the frame's code may not use other objects.
fn calling_frame(runner: &Runner) -> PyResult<Arc<Frame>> {
    if let Some(frame) = runner.frames().top() {
        match frame.mode {
            Mode::Read => return Ok(frame),
            Mode::Change(_) if runner.savepoints().is_in_atomic_method() => {
                return Ok(frame);
            }
            Mode::Construct(_) => {
                return runtime_error(
                    "a constructor can't use other objects: store the name, and get it in a method",
                );
            }
            Mode::Change(_) | Mode::Inspect | Mode::Isolated => {}
        }
    }
    runtime_error(
        "concoord.get needs @concoord.atomic on the method that the client or timer calls, or a \
         client's call of a read-only method",
    )
}

fn hosted_class<'a>(runner: &'a Runner, cls: &Any<'_>) -> PyResult<&'a Arc<Class>> {
    if let Some(class) = runner.objects().classes().with_type(cls) {
        return Ok(class);
    }
    let text = match cls.cast::<PyType>() {
        Ok(cls) => format!(
            "concoord.get needs a hosted class, and {:.200} is none: `concoord upgrade` adds \
             classes. Built-in objects are out of reach",
            cls.name()?.repr()?.to_string()
        ),
        Err(_) => format!("concoord.get needs the class itself, not a {}", cls.get_type().name()?),
    };
    Err(PyTypeError::new_err(text))
}

fn checked_name<'a>(name: &'a Any<'_>) -> PyResult<&'a str> {
    let Ok(text) = name.cast::<PyString>() else {
        let text = format!("the name of an object is a str, not {}", name.get_type().name()?);
        return Err(PyTypeError::new_err(text));
    };
    let text = text.to_str()?;
    if text.len() > NAME_BYTES_MAX {
        let text = format!("the name of an object may have at most {NAME_BYTES_MAX} bytes");
        return Err(PyValueError::new_err(text));
    }
    Ok(text)
}
