//! Built-in objects in this process. They run the same code as on replicas.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use concoord_convert::interface::{self, InterfaceTuple};
use concoord_convert::value::{Decoder, Receiver, encode_arguments};
use concoord_core::builtin;
use concoord_core::object::{Context, Object, ObjectEffect, Output, Reply, Step};
use concoord_protocol::builtin::{Declaration, Role, declarations};
use concoord_protocol::call::{CallId, SessionId};
use concoord_protocol::value::{Arguments, Exception, Value};
use pyo3::exceptions::{PyAttributeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyString, PyTuple};

use super::durations::in_seconds;

/// A waiting call checks for signals at this interval.
const SIGNAL_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A built-in object in this process. If a call has to wait, it waits for other threads of this
/// process.
#[pyclass(frozen, module = "concoord._concoord")]
pub(crate) struct LocalObject {
    declaration: Option<&'static Declaration>,
    state: Mutex<State>,
    /// Notified when a parked call ends.
    call_ended: Condvar,
}

struct State {
    object: Box<dyn Object>,
    /// The number of steps so far. It takes the place of the log index.
    index: u64,
    /// The parked calls, by their numbers. The value is `None` while a call waits, and its result
    /// once it has ended.
    parked: HashMap<u64, Option<Result<Value, Exception>>>,
    /// When each timer of the object is due, by the timer's number.
    timers: BTreeMap<u64, u64>,
}

/// Returns the time of Python's clock in milliseconds. In a worker, that is the time of the log
/// entry. Timers use this clock too, because they are part of the object's state, which may move to
/// another process.
fn time_ms(py: Python<'_>) -> PyResult<u64> {
    Ok(py.import("time")?.call_method0("time_ns")?.extract::<u64>()? / 1_000_000)
}

impl State {
    fn new(object: Box<dyn Object>) -> Self {
        Self { object, index: 0, parked: HashMap::new(), timers: BTreeMap::new() }
    }

    /// Executes a step of the object for the call with this number, and applies its effects.
    fn step<T>(
        &mut self,
        now: u64,
        sequence: u64,
        run: impl FnOnce(&mut dyn Object, &mut Context<'_>) -> T,
    ) -> T {
        self.index += 1;
        let step = Step {
            index: self.index,
            number: self.index,
            time_ms: now,
            clock_ms: now,
            ..Step::default()
        };
        let mut effects = Vec::new();
        let call = CallId { session: SESSION, sequence };
        let mut context = Context::new(step, call, concoord::thread_number(), &mut effects);
        let made = run(self.object.as_mut(), &mut context);
        self.index = context.last_step();
        for effect in effects {
            match effect {
                ObjectEffect::Answer(call, result) => {
                    if let Some(parked) = self.parked.get_mut(&call.sequence) {
                        *parked = Some(result.map(Output::into_value));
                    }
                }
                ObjectEffect::SetTimer(timer, at) => {
                    self.timers.insert(timer, at);
                }
                ObjectEffect::CancelTimer(timer) => {
                    self.timers.remove(&timer);
                }
                // These effects need no handling here: the only session lasts as long as the
                // process, and nothing watches a local object.
                ObjectEffect::Hold(_) | ObjectEffect::Free(_) | ObjectEffect::Notify(_) => {}
            }
        }
        made
    }

    /// Encodes the number of steps, the timers and the object.
    fn snapshot(&self) -> Vec<u8> {
        let timers = self.timers.iter().map(|(timer, at)| ((*timer).into(), (*at).into()));
        let object = Value::Bytes(self.object.snapshot());
        let all = Value::List(vec![self.index.into(), Value::Map(timers.collect()), object]);
        all.encode().expect("it is not deep").to_vec()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        let number = |value: Value| {
            let Value::Int(int) = value else { return None };
            u64::try_from(int).ok()
        };
        let wrong = || "the state can't be read".to_owned();
        let all = Value::decode(snapshot).map_err(|error| error.to_string())?;
        let Value::List(parts) = all else { return Err(wrong()) };
        let Ok([index, Value::Map(timers), Value::Bytes(object)]) = <[Value; 3]>::try_from(parts)
        else {
            return Err(wrong());
        };
        let index = number(index).ok_or_else(wrong)?;
        let timers = timers.into_iter().map(|(timer, at)| Some((number(timer)?, number(at)?)));
        let timers = timers.collect::<Option<_>>().ok_or_else(wrong)?;
        self.object.restore(&object).map_err(|error| error.to_string())?;
        (self.index, self.timers) = (index, timers);
        Ok(())
    }

    /// Fires the timers that are due.
    fn fire_timers(&mut self, now: u64) {
        while let Some(timer) = self.timers.iter().find(|(_, at)| **at <= now).map(|it| *it.0) {
            self.timers.remove(&timer);
            self.step(now, 0, |object, context| object.timer_fired(timer, context));
        }
    }
}

/// The session of all calls in this process.
const SESSION: SessionId = SessionId(1);

fn built_in(class: &str) -> PyResult<Box<dyn Object>> {
    builtin::built_in(class).ok_or_else(|| not_built_in(class))
}

fn not_built_in(class: &str) -> PyErr {
    PyAttributeError::new_err(format!("{class} does not come with concoord"))
}

/// Returns the interface of a built-in class.
#[pyfunction]
#[pyo3(signature = (class, /))]
pub(crate) fn builtin_interface(class: &str) -> PyResult<InterfaceTuple> {
    Ok(interface::to_python(built_in(class)?.interface()))
}

/// Pairs of method names, such as a method that acquires and the method that releases it.
type MethodPairs = Vec<(&'static str, &'static str)>;

/// Returns which methods of a built-in class acquire, release and reacquire, as the fields of
/// Python's `Roles`.
#[pyfunction]
#[pyo3(signature = (class, /))]
pub(crate) fn builtin_roles(
    class: &str,
) -> PyResult<(MethodPairs, Vec<&'static str>, MethodPairs)> {
    let declaration = declarations().get(class).ok_or_else(|| not_built_in(class))?;
    let (mut acquiring, mut releasing, mut reacquiring) = (Vec::new(), Vec::new(), Vec::new());
    for &(method, role) in declaration.roles() {
        match role {
            Role::Acquires { release, .. } => acquiring.push((method, release)),
            Role::Releases { .. } => releasing.push(method),
            Role::Reacquires { token, .. } => reacquiring.push((method, token)),
            // Python need not know these roles, because the Rust session handles them by itself.
            Role::Downgrades { .. } | Role::Takes { .. } | Role::Leases { .. } => {}
        }
    }
    acquiring.sort_by_key(|pair| Some(*pair) != declaration.with_methods());
    Ok((acquiring, releasing, reacquiring))
}

#[pymethods]
impl LocalObject {
    /// Creates an object of a built-in class.
    #[new]
    #[pyo3(signature = (class, /))]
    fn new(class: &str) -> PyResult<Self> {
        let state = Mutex::new(State::new(built_in(class)?));
        Ok(Self { declaration: declarations().get(class), state, call_ended: Condvar::new() })
    }

    /// Calls a method. If the call has to wait, it waits for other threads of this process.
    #[pyo3(signature = (method, /, *args, **kwargs))]
    fn call<'py>(
        &self,
        method: &Bound<'py, PyString>,
        args: &Bound<'py, PyTuple>,
        kwargs: Option<&Bound<'py, PyDict>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let (py, method) = (method.py(), method.to_str()?);
        let (args, kwargs) = in_seconds(self.declaration, method, args, kwargs)?;
        let encoded = encode_arguments(&args, kwargs.as_ref(), Receiver::Local, |_| None)?;
        let arguments = Arguments::decode(&encoded)
            .map_err(|error| PyValueError::new_err(error.to_string()))?;
        let now = time_ms(py)?;
        let first_step = self.with(|state| {
            state.fire_timers(now);
            if state.object.interface().is_read_only(method) {
                return FirstStep::Ended(state.object.read(method, &arguments));
            }
            let number = state.index + 1;
            // Register the call first, since the step that parks it may also end it.
            state.parked.insert(number, None);
            let made = state.step(now, number, |object, it| object.apply(method, &arguments, it));
            let outcome = match made {
                Ok(Reply::Parked { until }) => return FirstStep::Parked(number, until),
                Ok(Reply::Value(value)) => Ok(value),
                Ok(Reply::Encoded(bytes)) => Ok(Output::Encoded(bytes).into_value()),
                Err(exception) => Err(exception),
            };
            state.parked.remove(&number);
            FirstStep::Ended(outcome)
        });
        let result = match first_step {
            FirstStep::Ended(result) => {
                self.call_ended.notify_all();
                result
            }
            FirstStep::Parked(number, until) => self.wait(py, number, until)?,
        };
        let value = result.map_err(|exception| Decoder::Strict.raise(py, &exception))?;
        Decoder::Strict.object(py, &value)
    }

    /// Returns the whole state.
    fn snapshot<'py>(&self, py: Python<'py>) -> Bound<'py, PyBytes> {
        PyBytes::new(py, &self.with(|state| state.snapshot()))
    }

    /// Restores a state that `snapshot` returned.
    #[pyo3(signature = (snapshot, /))]
    fn restore(&self, snapshot: &[u8]) -> PyResult<()> {
        self.with(|state| state.restore(snapshot)).map_err(PyValueError::new_err)
    }
}

/// The state of a call after its first step.
enum FirstStep {
    Ended(Result<Value, Exception>),
    /// The call waits: its number, and the time at which it times out.
    Parked(u64, Option<u64>),
}

impl LocalObject {
    /// Waits until a parked call ends.
    fn wait(
        &self,
        py: Python<'_>,
        number: u64,
        until: Option<u64>,
    ) -> PyResult<Result<Value, Exception>> {
        let call = CallId { session: SESSION, sequence: number };
        self.call_ended.notify_all();
        if py.import("sys")?.getattr("modules")?.contains("concoord._host.worker")? {
            let now = time_ms(py)?;
            self.give_up(now, call);
            let words = "the call has to wait, which is not possible inside a replicated object";
            return Ok(Err(Exception::builtin("RuntimeError", words)));
        }
        loop {
            let now = time_ms(py)?;
            let outcome = self.with(|state| {
                state.fire_timers(now);
                if let Some(Some(_)) = state.parked.get(&number) {
                    return state.parked.remove(&number).flatten();
                }
                until.filter(|until| *until <= now)?;
                state.parked.remove(&number);
                Some(state.step(now, 0, |object, context| object.timed_out(call, context)))
            });
            if let Some(result) = outcome {
                self.call_ended.notify_all();
                return Ok(result);
            }
            let remaining = until.map_or(SIGNAL_CHECK_INTERVAL, |until| {
                Duration::from_millis(until.saturating_sub(now)).min(SIGNAL_CHECK_INTERVAL)
            });
            py.detach(|| {
                let state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
                // Wait only if the call has not ended in the meantime.
                if matches!(state.parked.get(&number), Some(None)) {
                    drop(self.call_ended.wait_timeout(state, remaining));
                }
            });
            if let Err(error) = py.check_signals() {
                self.give_up(time_ms(py)?, call);
                return Err(error);
            }
        }
    }

    /// Cancels a parked call.
    ///
    /// If the call has acquired something in the meantime, the caller keeps it. The same happens to
    /// a thread that is interrupted just after it has acquired a `threading.Lock`.
    fn give_up(&self, now: u64, call: CallId) {
        self.with(|state| {
            if state.parked.remove(&call.sequence).is_some_and(|result| result.is_none()) {
                state.step(now, 0, |object, context| object.cancelled(call, context));
            }
        });
        self.call_ended.notify_all();
    }

    /// Locks the state. `work` never needs the interpreter, so holding the interpreter lock
    /// meanwhile can't cause a deadlock.
    fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        work(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
