//! Calls the methods for which no client waits: timers, and the hooks for ended sessions and
//! cancelled calls.
//!
//! From cluster version 3 on, a call that raises or is skipped is kept in its object as a *failed
//! timer*, which an operator can retry or delete. A call is postponed if its method is blocked. It
//! is also postponed if its method has called a blocked method, and all its changes were undone.

use std::sync::Arc;

use bytes::Bytes;
use concoord_convert::arguments::Arguments;
use concoord_protocol::unit::{LOAD, UnitKind};
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList, PyString, PyTuple};

use crate::base::classes::Key;
use crate::base::frames::{Frame, Mode};
use crate::base::object::{Object, TimerArguments};
use crate::calls::{method_ends, methods};
use crate::objects::changes::{self, Switch};
use crate::objects::set_aside::FailedLoad;
use crate::pickling::parts::is_scalar;
use crate::python::codec::Failure;
use crate::python::errors::{describe, exit_if_out_of_memory, is_from_block};
use crate::python::host::{Any, Timer};
use crate::runner::Runner;
use crate::runner::duties::Kind;
use crate::runner::steps::{self, Seed};
use crate::runner::unit::{Access, Cause, Done, Unit};

/// If the method of a timer is blocked, the timer is tried again after this many milliseconds.
const POSTPONED_MS: u64 = 30_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Loaded {
    Ready,
    /// The object has failed to load, or loading it has hung or crashed workers. Timers and hooks
    /// leave it out for now.
    SetAside,
}

/// Loads an object for a timer or a hook. If that fails, the object is *set aside*: the index keys
/// in `due` are deleted, so that the object does not hold up the timers and hooks of other objects.
pub(super) fn load(py: Python<'_>, runner: &Runner, key: &Key, due: &[Bytes]) -> PyResult<Loaded> {
    let objects = runner.objects();
    if runner.rules().contains_failures && !objects.is_set_aside(key) {
        let loaded = load_as_unit(py, runner, key).map(|object| object.check_loaded());
        if matches!(loaded, Some(Err(_))) {
            // The reason may quote a stored value, so only callers get it.
            let object = key.described(py);
            let text = format!(
                "timers and hooks wait, since {object} can't be loaded: call it to see why"
            );
            runner.host().warn(py, &text)?;
        }
        if !matches!(loaded, Some(Ok(()))) {
            let failure = FailedLoad {
                number: objects.unique_number(&key.class, 0),
                time_ms: runner.context().time_ms(),
            };
            objects.headers().sweep(&key.class, |sweep| sweep.set_aside().add(&key.name, failure));
        }
    }
    if !objects.is_set_aside(key) {
        return Ok(Loaded::Ready);
    }
    objects.wait_indexes().set_aside(py, key, due)?;
    Ok(Loaded::SetAside)
}

/// Loads an object that is about to be removed. If the cluster has agreed to skip this loading,
/// because it hangs or crashes workers, the object is removed without being loaded.
pub(crate) fn load_for_removal(py: Python<'_>, runner: &Runner, key: &Key) {
    if runner.rules().contains_load_failures && load_as_unit(py, runner, key).is_none() {
        runner.objects().give_up_loading(py, key);
    }
}

/// Loads an object under a time limit of its own. Returns `None` if the cluster has agreed to skip
/// this loading. The cluster skips a loading that hangs or crashes workers.
fn load_as_unit(py: Python<'_>, runner: &Runner, key: &Key) -> Option<Arc<Object>> {
    let access = Access::Only(Mode::Isolated);
    let unit = Unit { method: LOAD, ..Unit::new(py, Kind::Loading, key, access) };
    let found = runner.run(py, unit, |_, _| {
        // Only a change finds out whether the loaded object can be saved again.
        if Switch::is_on() {
            changes::begin(py, runner.objects(), key)?;
        }
        PyResult::Ok(Done(runner.objects().find(py, key)))
    });
    found.ok().map(|Done(object)| object)
}

/// Calls the method of a timer. If `session` is given, `timer` is a call that `call_when_lost` has
/// set for that session.
pub(super) fn fire(
    runner: &Runner,
    key: &Key,
    timer: Timer<'_>,
    session: Option<u64>,
) -> PyResult<()> {
    let seed = Seed::Timer { key, number: timer.number, due: timer.due };
    steps::reseed(timer.method.py(), runner, &seed)?;
    call(runner, key, timer, session)
}

/// Calls a hook in the same way as a timer. The call gets a timer number only if it fails or is
/// postponed, and so must be stored in its object.
pub(crate) fn call_hook(
    runner: &Runner,
    key: &Key,
    hook: &str,
    args: Bound<'_, PyTuple>,
    session: Option<u64>,
) -> PyResult<()> {
    let py = args.py();
    let method = PyString::new(py, hook);
    call(runner, key, Timer { due: 0, number: 0, method, args, kwargs: PyDict::new(py) }, session)
}

fn call(runner: &Runner, key: &Key, timer: Timer<'_>, session: Option<u64>) -> PyResult<()> {
    let py = timer.method.py();
    let object = runner.change(py, key)?;
    let Some(instance) = object.instance(py) else { return Ok(()) };
    let has_mutable_arguments = runner.rules().contains_failures && has_mutable_arguments(&timer);
    TimerCall { py, runner, object, timer, session, has_mutable_arguments }.run(&instance)
}

struct TimerCall<'a, 'py> {
    py: Python<'py>,
    runner: &'a Runner,
    object: Arc<Object>,
    timer: Timer<'py>,
    session: Option<u64>,
    /// Whether any argument is mutable. The method could then change it, but a retry needs the
    /// original value.
    has_mutable_arguments: bool,
}

/// A call of a timer or hook that has raised. Its object should store it as a failed timer.
struct Failed<'py> {
    /// The call to store; `None` if its original arguments could not be restored.
    timer: Option<Timer<'py>>,
    error: String,
}

impl<'py> TimerCall<'_, 'py> {
    fn run(&self, instance: &Any<'py>) -> PyResult<()> {
        let Self { py, runner, ref object, ref timer, session, .. } = *self;
        self.let_undo_restore_arguments()?;
        let mut failed = None;
        let mut recover = |error| {
            failed = self.handle_exception(&error)?;
            Ok(py.None().into_bound(py))
        };
        let kind = if session.is_some() { Kind::SessionHook } else { Kind::Timer };
        let unit = Unit {
            arguments: Arguments { args: timer.args.clone(), kwargs: Some(timer.kwargs.clone()) },
            recover: Some(&mut recover),
            ..self.unit(kind, Mode::Change(Arc::clone(object)))
        };
        let result = runner.run(py, unit, |frame, given| self.call_method(frame, instance, given));
        object.take_timer_arguments();
        match result {
            Ok(_) => self.keep_if_failed(failed),
            Err(Failure::Refused(_)) => self.postpone(timer.clone()),
            Err(Failure::Raised(error)) => Err(error),
        }
    }

    fn unit<T>(&self, kind: Kind, mode: Mode) -> Unit<'_, 'py, T> {
        Unit {
            method: self.method_name(),
            cause: self.session.map_or(Cause::Driver, Cause::Session),
            ..Unit::new(self.py, kind, &self.object.key, Access::Only(mode))
        }
    }

    fn method_name(&self) -> &str {
        self.timer.method.to_str().unwrap_or_default()
    }

    fn call_method(
        &self,
        frame: &Frame,
        instance: &Any<'py>,
        arguments: Arguments<'py>,
    ) -> PyResult<Any<'py>> {
        let Self { py, runner, ref timer, .. } = *self;
        let class = &frame.key.class;
        let atomicity = class.python.atomicity(py, &timer.method)?;
        let call = || {
            if class.is_atomic {
                return arguments.pass_to(&class.python.bind_timer(py, instance, &timer.method)?);
            }
            instance.call_method(&timer.method, arguments.args, arguments.kwargs.as_ref())
        };
        methods::wake_calls(py, runner, method_ends::run(py, runner, frame, atomicity, call))
    }

    /// Makes an undo of the method also restore the timer's arguments. A running timer is no longer
    /// stored in its object, so the savepoint's copy of the object would not include them.
    fn let_undo_restore_arguments(&self) -> PyResult<()> {
        if self.has_mutable_arguments {
            let Timer { args, kwargs, .. } = &self.timer;
            self.object.set_timer_arguments(TimerArguments {
                list: PyList::new(self.py, [args.as_any(), kwargs.as_any()])?,
                depth: usize::from(!Switch::is_on() && self.is_wholly_atomic()?),
            });
        }
        Ok(())
    }

    /// Returns the timer for a retry, with its arguments as they are after any undo. Returns `None`
    /// if the arguments can't be pickled, so that no undo could restore them.
    fn restored_timer(&self) -> PyResult<Option<Timer<'py>>> {
        if !self.has_mutable_arguments {
            return Ok(Some(self.timer.clone()));
        }
        let Some(list) = self.object.take_timer_arguments() else { return Ok(None) };
        let (args, kwargs) = list.bind(self.py).to_tuple().extract()?;
        Ok(Some(Timer { args, kwargs, ..self.timer.clone() }))
    }

    /// Handles an exception of the method: postpones the call if a blocked method was the cause,
    /// and otherwise logs the failure. Returns the call if its object should keep it as a failed
    /// timer.
    fn handle_exception(&self, error: &PyErr) -> PyResult<Option<Failed<'py>>> {
        let Self { py, runner, .. } = *self;
        let restored = self.restored_timer()?;
        if is_from_block(py, error)
            && let Some(timer) = &restored
            && (Switch::is_on() || self.is_wholly_atomic()?)
        {
            // The method was undone completely, so it is safe to run it again later.
            self.postpone(timer.clone())?;
            return Ok(None);
        }
        let mut failed = None;
        if runner.rules().contains_failures {
            exit_if_out_of_memory(py, error);
            failed = Some(Failed { timer: restored, error: describe(py, error) });
        }
        methods::report_failure(runner, &self.object.key, &self.timer.method, error)?;
        Ok(failed)
    }

    fn keep_if_failed(&self, failed: Option<Failed<'py>>) -> PyResult<()> {
        let instance = self.object.instance(self.py);
        let Some((Failed { timer, error }, instance)) = failed.zip(instance) else {
            self.omit_argument_check();
            return Ok(());
        };
        let Some(timer) = timer else {
            self.omit_argument_check();
            return self.report_dropped();
        };
        if self.has_mutable_arguments && !self.can_be_saved(&instance, &timer) {
            return self.report_dropped();
        }
        self.keep(Timer { due: self.runner.context().time_ms(), ..timer }, Some(error))
    }

    /// Whether a checkpoint could pickle the arguments of a failed timer. Pickling may run code of
    /// the user, which can crash the worker even if the timer itself was skipped. So this check is
    /// a unit of its own, which the cluster can skip too.
    fn can_be_saved(&self, instance: &Any<'py>, timer: &Timer<'py>) -> bool {
        let py = self.py;
        let Key { class, name } = &self.object.key;
        let of = if self.session.is_some() { UnitKind::Hook } else { UnitKind::Timer };
        let unit = self.unit(Kind::ArgumentCheck { of }, Mode::Isolated);
        let checked = self.runner.run(py, unit, |_, _| {
            let checked =
                class.format.check_arguments(py, name, instance, &timer.args, &timer.kwargs);
            checked.inspect_err(|error| exit_if_out_of_memory(py, error)).map(Done)
        });
        checked.is_ok()
    }

    /// Reserves the place (the position within the step) that the check of mutable arguments would
    /// have taken. Later units of the step then have the same places, whether or not the timer has
    /// failed.
    fn omit_argument_check(&self) {
        if self.has_mutable_arguments {
            self.runner.activity().omit_place();
        }
    }

    fn report_dropped(&self) -> PyResult<()> {
        let reason = "its arguments can't be saved";
        self.runner.host().report_dropped(self.py, self.method_name(), reason)
    }

    fn postpone(&self, timer: Timer<'py>) -> PyResult<()> {
        self.keep(Timer { due: self.runner.context().clock_ms() + POSTPONED_MS, ..timer }, None)
    }

    /// Stores the call in its object again: as a failed timer if `error` is given, and otherwise as
    /// a pending timer.
    fn keep(&self, mut timer: Timer<'py>, error: Option<String>) -> PyResult<()> {
        let Self { py, runner, ref object, .. } = *self;
        let objects = runner.objects();
        let waits = runner.waits(py, object)?;
        if timer.number == 0 {
            timer.number = objects.unique_number(&object.key.class, waits.latest_number(py)?);
        }
        objects.wait_indexes().invalidate(object);
        waits.keep(py, timer, error)?;
        objects.wait_indexes().update_sessions(py, object)
    }

    fn is_wholly_atomic(&self) -> PyResult<bool> {
        self.object.key.class.python.is_wholly_atomic(self.py, &self.timer.method)
    }
}

fn has_mutable_arguments(Timer { args, kwargs, .. }: &Timer<'_>) -> bool {
    args.iter().chain(kwargs.values()).any(|argument| !is_scalar(&argument))
}
