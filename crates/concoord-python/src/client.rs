//! The client behind each Python proxy. It converts values, and releases the interpreter lock while
//! a call waits.

mod durations;
mod exceptions;
pub(crate) mod exit;
pub(crate) mod folders;
pub(crate) mod gather;
pub(crate) mod history_page;
pub(crate) mod local_object;
pub(crate) mod loop_calls;
pub(crate) mod native_method;
pub(crate) mod sent_calls;
mod transaction;
pub(crate) mod unsent_calls;
mod warnings;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use concoord::{
    Bootstrap, CallOptions, Creation, Error, Guard, KnownToken, ObjectName, Options, PreparedCall,
    SessionHealth, SessionState, WholeReply,
};
use concoord_convert::arguments::Arguments;
use concoord_convert::interface::{self, InterfaceTuple};
use concoord_convert::value::{Receiver, encode_arguments, to_python};
use concoord_core::builtin::map;
use concoord_driver::check_client_is_allowed;
use concoord_protocol::builtin::{self, Declaration};
use concoord_protocol::classes::Interfaces;
use concoord_protocol::code::Code;
use concoord_protocol::interface::INIT;
use concoord_protocol::operation::Operation;
use concoord_protocol::transaction::{argument, check_call};
use concoord_protocol::value::Value;
use pyo3::exceptions::{PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyDict, PyInt, PyString, PyTuple, PyType};

use self::durations::{in_seconds, refuse_misplaced_timeout};
use self::exceptions::to_exception;
use self::gather::Gather;
use self::sent_calls::SentCalls;

/// A call's method, arguments and keyword arguments.
type CallTuple<'py> = (Bound<'py, PyString>, Bound<'py, PyTuple>, Option<Bound<'py, PyDict>>);

/// The contents of each source file of the hosted code, by its path.
type Sources = BTreeMap<String, Vec<u8>>;

/// Limit for timeouts. A larger duration might overflow when it is added to a time.
const TIMEOUT_SECONDS_MAX: f64 = 1e9;

/// A client for one object. Clients of several objects may share a session.
#[pyclass(frozen, weakref, module = "concoord._concoord")]
pub(crate) struct Client {
    client: SharedClient,
    /// The addresses of the replicas (the bootstrap) that the client was created with.
    #[pyo3(get)]
    bootstrap: String,
    /// How many seconds a call may take.
    #[pyo3(get)]
    timeout: f64,
    pub(crate) object: ObjectName,
    guard: Option<Guard>,
    creation: Option<Creation>,
    /// The number that identifies the caller to the cluster, if the caller is not the calling
    /// thread.
    thread: Option<u64>,
    /// The class of the proxy that uses this client, if it is known.
    #[pyo3(get)]
    proxy: Option<Py<PyType>>,
    /// Whether gevent or eventlet is active. Native code must not block then, because that would
    /// stop all green threads.
    is_green: bool,
    /// The callback that is called if a lock of this client is lost.
    listener: OnceLock<Listener>,
}

#[pymethods]
impl Client {
    /// Connects. `proxy` is the proxy class that uses this client, if it is known.
    #[new]
    #[pyo3(signature = (bootstrap, timeout, proxy, name="", /))]
    fn new(
        py: Python<'_>,
        bootstrap: String,
        timeout: f64,
        proxy: Option<Py<PyType>>,
        name: &str,
    ) -> PyResult<Self> {
        Self::create(py, bootstrap, timeout, proxy, name, |bootstrap, options| {
            interruptible(py, |interrupted| {
                concoord::Client::connect_with(bootstrap, options, interrupted)
            })
        })
    }

    /// Creates a client that connects at its first call, so that this function does not block.
    #[staticmethod]
    #[pyo3(signature = (bootstrap, timeout, proxy, name="", /))]
    fn lazy(
        py: Python<'_>,
        bootstrap: String,
        timeout: f64,
        proxy: Py<PyType>,
        name: &str,
    ) -> PyResult<Self> {
        Self::create(py, bootstrap, timeout, Some(proxy), name, |bootstrap, options| {
            concoord::Client::lazy(bootstrap, options).map_err(|error| to_exception(py, &error))
        })
    }

    /// Creates a client for no particular object. It connects at its first call, and keeps trying
    /// for its whole timeout, even if all replicas refuse the connection.
    #[staticmethod]
    #[pyo3(signature = (bootstrap, timeout, /))]
    fn patient(py: Python<'_>, bootstrap: String, timeout: f64) -> PyResult<Self> {
        Self::create(py, bootstrap, timeout, None, "", |bootstrap, options| {
            let parsed =
                bootstrap.parse::<Bootstrap>().map_err(|error| to_exception(py, &error))?;
            Ok(concoord::Client::of(parsed.patient(), options))
        })
    }

    /// Connects now instead of at the first call.
    fn wait_until_connected(&self, py: Python<'_>) -> PyResult<()> {
        interruptible(py, |interrupted| self.client.wait_until_connected(interrupted))
    }

    /// Returns the hosted classes and their source files. This needs the cluster key.
    fn code(&self, py: Python<'_>) -> PyResult<(Vec<String>, Sources)> {
        let method = Operation::GetCode.method();
        let arguments = concoord::Arguments::default();
        let answer = interruptible(py, |interrupted| {
            self.client.call_with(method, &arguments, duration(self.timeout), interrupted)
        })?;
        let code = decode_code(&answer)?;
        Ok((code.classes(), sources_of(&code)))
    }

    /// Returns the same as `code`, within `timeout` seconds. Unlike other calls, this one can't be
    /// interrupted, and does not park its thread if the interpreter exits.
    #[pyo3(signature = (timeout, /))]
    fn code_within(&self, py: Python<'_>, timeout: f64) -> PyResult<(Vec<String>, Sources)> {
        let method = Operation::GetCode.method();
        let arguments = concoord::Arguments::default();
        let answer = py
            .detach(|| self.client.call_with(method, &arguments, duration(timeout), &mut || false));
        let answer = answer.map_err(|error| to_exception(py, &error))?;
        let code = decode_code(&answer)?;
        Ok((code.classes(), sources_of(&code)))
    }

    /// Sends calls with one write. Does not wait for the results, which arrive in `gather`.
    #[pyo3(signature = (gather, calls, /))]
    fn start(
        &self,
        py: Python<'_>,
        gather: &Gather,
        calls: Vec<(u64, CallTuple<'_>)>,
    ) -> PyResult<()> {
        transaction::check_outside(py)?;
        let prepare = |(number, (method, args, kwargs)): &(u64, CallTuple<'_>)| {
            Ok((*number, self.prepare(None, method, args, kwargs.as_ref())?))
        };
        let made = calls.iter().map(prepare).collect::<PyResult<Vec<_>>>()?;
        let started = py.detach(|| self.client.start_batch(made, &gather.0.gathered));
        started.map(drop).map_err(|error| to_exception(py, &error))
    }

    /// Sends a call, for a green thread that waits for its result.
    #[pyo3(signature = (method, args, kwargs, /))]
    fn send(
        &self,
        method: &Bound<'_, PyString>,
        args: &Bound<'_, PyTuple>,
        kwargs: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<SentCalls> {
        let call = self.prepare(None, method, args, kwargs)?;
        SentCalls::new(method.py(), self.shared(), vec![call])
    }

    /// Returns a client for another object that shares this session.
    #[pyo3(signature = (proxy, name, /))]
    fn object(&self, py: Python<'_>, proxy: Py<PyType>, name: String) -> PyResult<Self> {
        let object = ObjectName { class: class_of(py, Some(&proxy))?, name };
        Ok(Self { object, proxy: Some(proxy), guard: None, creation: None, ..self.copy(py) })
    }

    /// Returns a client for the same object that uses another name for the object's class.
    #[pyo3(signature = (class_name, /))]
    fn with_class_name(&self, py: Python<'_>, class_name: String) -> Self {
        let object = ObjectName { class: class_name, name: self.object.name.clone() };
        Self { object, ..self.copy(py) }
    }

    /// The dotted name of the class. It is empty for the default class.
    #[getter]
    fn class_name(&self) -> &str {
        &self.object.class
    }

    /// Returns the present and former names of the classes in a result of `__concoordinterfaces__`.
    #[staticmethod]
    #[pyo3(signature = (interfaces, /))]
    fn class_names_in(interfaces: &[u8]) -> Vec<String> {
        let found = Interfaces::from_value(&Value::Bytes(interfaces.into())).unwrap_or_default();
        found.own.into_iter().map(|it| it.class).chain(found.renamed.into_keys()).collect()
    }

    /// Returns a client that shares this session, but is for no particular object.
    fn without_object(&self, py: Python<'_>) -> Self {
        let object = ObjectName::default();
        Self { object, proxy: None, guard: None, creation: None, ..self.copy(py) }
    }

    /// Returns whether both clients have the same session.
    #[pyo3(signature = (other, /))]
    fn shares_session(&self, other: &Self) -> bool {
        Arc::ptr_eq(self.shared(), other.shared())
    }

    /// Returns whether no other client shares the session.
    fn is_only_user(&self) -> bool {
        Arc::strong_count(self.shared()) == 1
    }

    /// Returns whether the end of the session would cut off a call, or release something of a
    /// built-in object.
    fn holds_something(&self, py: Python<'_>) -> bool {
        py.detach(|| self.client.holds_something())
    }

    /// Encodes a call for a transaction that already has `count` calls.
    #[pyo3(signature = (count, method, args, kwargs, /))]
    fn inner_call<'py>(
        &self,
        count: usize,
        method: &Bound<'py, PyString>,
        args: &Bound<'py, PyTuple>,
        kwargs: Option<&Bound<'py, PyDict>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let (py, name) = (method.py(), method.to_str()?);
        check_call(count, &self.object.class, name)
            .map_err(|flaw| transaction::to_exception(py, &flaw))?;
        let arguments = self.arguments(method, args, kwargs)?;
        to_python(py, &argument(&self.object, name, &arguments, self.guard.as_ref()))
    }

    /// If the proxy has arguments for its constructor, makes its next call create the object again
    /// in case it does not exist.
    fn create_again(&self) {
        self.creation.iter().for_each(Creation::repeat);
    }

    /// Returns a client whose calls run only while `token` is a valid fencing token of the object
    /// of `holder`.
    #[pyo3(signature = (holder, token, /))]
    fn guarded(&self, py: Python<'_>, holder: &Self, token: u64) -> Self {
        let guard = Some(Guard { object: holder.object.clone(), token });
        Self { guard, ..self.copy(py) }
    }

    /// Returns a client that creates the object with these arguments if it does not exist.
    #[pyo3(signature = (init_arguments, /))]
    fn created_with(&self, py: Python<'_>, init_arguments: &Bound<'_, PyDict>) -> PyResult<Self> {
        let init = PyString::new(py, INIT);
        let arguments = self.arguments(&init, &PyTuple::empty(py), Some(init_arguments))?;
        let creation = Creation::from_parts((arguments.into(), 0));
        Ok(Self { creation: Some(creation), ..self.copy(py) })
    }

    /// The guard of the calls: class, name and fencing token of an object that must be held.
    #[getter]
    fn guard(&self) -> Option<(&str, &str, u64)> {
        let guard = self.guard.as_ref()?;
        Some((&guard.object.class, &guard.object.name, guard.token))
    }

    /// The encoded arguments for creating the object, and the id of the cluster in which the object
    /// is known to exist.
    #[getter]
    fn creation(&self) -> Option<(Vec<u8>, u64)> {
        self.creation.as_ref().map(Creation::to_parts)
    }

    /// Returns a client with this `guard` and this `creation`, in the form that the getters of the
    /// same names return.
    #[pyo3(signature = (guard, creation, /))]
    fn with_parts(
        &self,
        py: Python<'_>,
        guard: Option<(String, String, u64)>,
        creation: Option<(Vec<u8>, u64)>,
    ) -> Self {
        let guard = guard.map(|(class, name, token)| {
            let object = ObjectName { class, name };
            Guard { object, token }
        });
        Self { guard, creation: creation.map(Creation::from_parts), ..self.copy(py) }
    }

    /// Returns a client whose calls are made on behalf of the caller with this number, instead of
    /// the calling thread.
    #[pyo3(signature = (thread, /))]
    fn called_by(&self, py: Python<'_>, thread: u64) -> Self {
        Self { thread: Some(NOT_A_THREAD | thread), ..self.copy(py) }
    }

    /// The name of the object. It is empty for the default object.
    #[getter]
    fn name(&self) -> &str {
        &self.object.name
    }

    /// Returns the addresses at which the client would look for replicas now.
    fn known_addresses(&self, py: Python<'_>) -> Vec<String> {
        py.detach(|| self.client.known_addresses())
    }

    /// Returns the file with the key or token, or `None` if that is the default file.
    fn key_file(&self) -> Option<&std::ffi::OsStr> {
        self.client.key_file().map(std::path::Path::as_os_str)
    }

    /// Returns the session's state, for how many seconds it has been reconnecting, its number, and
    /// how many sessions of this client have ended.
    fn health(&self, py: Python<'_>) -> (&'static str, f64, Option<u64>, u64) {
        let SessionHealth { state, session, losses } = py.detach(|| self.client.health());
        let (state, seconds) = match state {
            SessionState::None => ("none", 0.0),
            SessionState::Closed => ("closed", 0.0),
            SessionState::Connected => ("connected", 0.0),
            SessionState::Reconnecting { silent_for } => ("reconnecting", silent_for.as_secs_f64()),
            SessionState::Doubtful => ("doubtful", 0.0),
        };
        (state, seconds, session, losses)
    }

    /// Calls a method of the object. Arguments that are `...` get their default on the replica.
    #[pyo3(signature = (method, /, *args, **kwargs))]
    pub(crate) fn call<'py>(
        slf: &Bound<'py, Self>,
        method: &Bound<'py, PyString>,
        args: &Bound<'py, PyTuple>,
        kwargs: Option<&Bound<'py, PyDict>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let result = Self::call_for_token(slf, method, args, kwargs)?;
        if !concoord::acquires(&slf.get().object, method.to_str()?) {
            return Ok(result);
        }
        Ok(PyBool::new(slf.py(), is_acquired(&result)).to_owned().into_any())
    }

    /// Releases the latest acquisition of the caller, with the method that matches it.
    pub(crate) fn release(slf: &Bound<'_, Self>) -> PyResult<()> {
        let release = PyString::new(slf.py(), slf.get().release_method(slf.py())?);
        // Send the release without a guard, because a guard could name another acquisition than the
        // latest one.
        let unguarded = match slf.get().guard {
            Some(_) => &Bound::new(slf.py(), Self { guard: None, ..slf.get().copy(slf.py()) })?,
            None => slf,
        };
        Self::call_for_token(unguarded, &release, &PyTuple::empty(slf.py()), None).map(drop)
    }

    /// Returns the fencing token of the caller's latest acquisition.
    fn token<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        let (py, this) = (slf.py(), slf.get());
        let caller = this.caller(py)?;
        let ledger_handle = this.client.ledger_handle();
        let token = ledger_handle.token(&this.object, caller);
        match token.map_err(|error| to_exception(py, &error))? {
            KnownToken::Known(token) => Ok(token.into_pyobject(py)?.into_any()),
            KnownToken::NotHeld => {
                Err(PyRuntimeError::new_err("this thread or task holds no lock: acquire it first"))
            }
            KnownToken::Renewed => {
                let method = this.declaration().and_then(Declaration::token_method);
                let error = || PyRuntimeError::new_err("the new fencing token is not known");
                let get_token = PyString::new(py, method.ok_or_else(error)?);
                let token = Self::call_for_token(slf, &get_token, &PyTuple::empty(py), None)?;
                ledger_handle.know_token(&this.object, caller, token.extract()?);
                Ok(token)
            }
        }
    }

    /// Records the caller's new fencing token, which the object has returned.
    #[pyo3(signature = (token, /))]
    fn know_token(&self, token: u64) {
        self.client.ledger_handle().know_token(&self.object, self.thread, token);
    }

    /// Returns the name of the method that releases the caller's latest acquisition.
    fn release_method(&self, py: Python<'_>) -> PyResult<&'static str> {
        let method = self.client.ledger_handle().release_method(&self.object, self.caller(py)?);
        method.map_or_else(|| self.with_methods().map(|(_, release)| release), Ok)
    }

    /// Whether any acquisition of the object, such as a held lock, is lost or may have been lost.
    #[getter]
    fn lost(&self) -> bool {
        self.client.ledger_handle().is_lost(&self.object)
    }

    /// Calls `listener` in another thread when an acquisition of the object, such as a held lock,
    /// is lost or may have been lost.
    #[pyo3(signature = (listener, /))]
    fn on_lost(&self, listener: Py<PyAny>) {
        let call = move || {
            // If the interpreter shuts down, there is nothing left to call.
            Python::try_attach(|py| {
                if let Err(error) = listener.call0(py) {
                    error.write_unraisable(py, Some(listener.bind(py)));
                }
            });
        };
        let (client, object) = (Arc::clone(self.shared()), self.object.clone());
        let number = client.ledger_handle().on_lost(&object, Arc::new(call));
        // A client has only one listener. If one is set already, the new one is dropped here, which
        // unregisters it.
        self.listener.set(Listener { client, object, number }).ok();
    }

    /// Asks the replicas for the interface of the object.
    fn interface(&self, py: Python<'_>) -> PyResult<InterfaceTuple> {
        check_client_is_allowed(py)?;
        let interface = py.detach(|| self.client.interface());
        let interface = interface.map_err(|error| to_exception(py, &error))?;
        Ok(interface::to_python(&interface))
    }

    /// Asks the replicas for the default class, which is used by proxies that name no class.
    fn default_class(&self, py: Python<'_>) -> PyResult<String> {
        check_client_is_allowed(py)?;
        py.detach(|| self.client.default_class()).map_err(|error| to_exception(py, &error))
    }

    /// Ends the session, for all clients that share it.
    fn close(&self, py: Python<'_>) {
        py.detach(|| self.client.close());
    }
}

/// A registered callback. Dropping it unregisters the callback.
struct Listener {
    client: Arc<concoord::Client>,
    object: ObjectName,
    number: u64,
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.client.ledger_handle().forget_listener(&self.object, self.number);
    }
}

/// The Rust client that all proxies of a session share. Dropping the last reference closes the
/// session.
#[derive(Clone)]
struct SharedClient(Arc<concoord::Client>);

impl Deref for SharedClient {
    type Target = concoord::Client;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Drop for SharedClient {
    fn drop(&mut self) {
        if Arc::strong_count(&self.0) == 1 {
            // Closing may take a while, so release the interpreter for other threads.
            Python::try_attach(|py| exit::while_closing(py, || self.0.close()));
        }
    }
}

/// This bit is set in the number of a caller that is not a thread, such as an asyncio task. The
/// numbers of threads are lower, so the two can't collide.
const NOT_A_THREAD: u64 = 1 << 48;

fn duration(timeout: f64) -> Duration {
    Duration::from_secs_f64(timeout.min(TIMEOUT_SECONDS_MAX))
}

fn decode_code(answer: &Value) -> PyResult<Code> {
    Code::from_value(answer)
        .ok_or_else(|| PyValueError::new_err("the replica has another release of ConCoord"))
}

fn sources_of(code: &Code) -> Sources {
    code.sources.iter().map(|(file, text)| (file.clone(), text.to_vec())).collect()
}

fn class_of(py: Python<'_>, proxy: Option<&Py<PyType>>) -> PyResult<String> {
    proxy.map_or(Ok(String::new()), |proxy| proxy.getattr(py, "_class")?.extract(py))
}

impl Client {
    fn create(
        py: Python<'_>,
        bootstrap: String,
        timeout: f64,
        proxy: Option<Py<PyType>>,
        name: &str,
        connect: impl FnOnce(&str, Options) -> PyResult<concoord::Client>,
    ) -> PyResult<Self> {
        check_client_is_allowed(py)?;
        if timeout.is_nan() || timeout <= 0.0 {
            return Err(PyValueError::new_err("the timeout must be more than 0 seconds"));
        }
        let class = class_of(py, proxy.as_ref())?;
        let options = Options {
            timeout: duration(timeout),
            class: Some(class.clone()).filter(|class| !class.is_empty()),
            ..Options::default()
        };
        let client = SharedClient(Arc::new(connect(&bootstrap, options)?));
        exit::register(&client.0);
        Ok(Self {
            client,
            bootstrap,
            timeout,
            object: ObjectName { class, name: name.into() },
            guard: None,
            creation: None,
            thread: None,
            proxy,
            is_green: is_green(py)?,
            listener: OnceLock::new(),
        })
    }

    /// Calls a method. Methods that acquire return the fencing token instead of a bool.
    pub(crate) fn call_for_token<'py>(
        slf: &Bound<'py, Self>,
        method: &Bound<'py, PyString>,
        args: &Bound<'py, PyTuple>,
        kwargs: Option<&Bound<'py, PyDict>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let (py, this) = (slf.py(), slf.get());
        if let Some(block) = transaction::open_block(py)? {
            return block.call_method1("join", (slf, method, args, kwargs));
        }
        if this.is_green {
            let green = py.import("concoord._client.green")?;
            return green.call_method1("call", (slf, method, args, kwargs));
        }
        let prepared = this.prepare(None, method, args, kwargs)?;
        let mut warned = Vec::new();
        let ended = interruptible(py, |interrupted| {
            let WholeReply { result, releasable, warnings } =
                this.client.call_prepared(prepared, interrupted);
            warned = warnings;
            result.map(|value| (value, releasable))
        });
        let shown = warnings::show(py, &warned);
        let (value, releasable) = ended?;
        let converted = shown.and_then(|()| to_python(py, &value));
        let Some(releasable) = releasable else { return converted };
        // Run pending signal handlers now: if one raises an exception here, the call can still be
        // undone. After this function has returned, it can't.
        let result = converted.and_then(|value| py.check_signals().map(|()| value));
        result.inspect_err(|_| py.detach(|| this.client.release_undelivered(releasable)))
    }

    /// Encodes a call. Its caller is the asyncio task with the number `task`, or else the calling
    /// thread.
    pub(crate) fn prepare(
        &self,
        task: Option<u64>,
        method: &Bound<'_, PyString>,
        args: &Bound<'_, PyTuple>,
        kwargs: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<PreparedCall> {
        let py = method.py();
        let arguments = self.arguments(method, args, kwargs)?;
        let method = method.to_str()?;
        let mut call_options = self.call_options();
        call_options.thread = match task {
            Some(task) => Some(NOT_A_THREAD | task),
            None => self.caller(py)?,
        };
        let timeout = duration(self.timeout);
        let prepared = self.client.prepare_encoded(call_options, method, arguments, timeout);
        prepared.map_err(|error| to_exception(py, &error))
    }

    fn arguments(
        &self,
        method: &Bound<'_, PyString>,
        args: &Bound<'_, PyTuple>,
        kwargs: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<Bytes> {
        check_client_is_allowed(method.py())?;
        let declaration = self.declaration();
        refuse_misplaced_timeout(declaration, method.to_str()?, args, kwargs)?;
        if let Some(declaration) = declaration
            && folders::creates_ephemeral(declaration, method.to_str()?, args, kwargs)?
        {
            self.client.ledger_handle().note_ephemeral();
        }
        let (args, kwargs) = in_seconds(declaration, method.to_str()?, args, kwargs)?;
        let given = self.with_listed_defaults(method, Arguments { args, kwargs })?;
        let Arguments { args, kwargs } = given;
        let name = |index| self.argument_name(method, index);
        encode_arguments(&args, kwargs.as_ref(), Receiver::Cluster, name)
    }

    /// For a call of a `Map`, adds to each key which of its fields have their default values. The
    /// `Map` can then find keys that were stored before their class gained such a field.
    fn with_listed_defaults<'py>(
        &self,
        method: &Bound<'_, PyString>,
        given: Arguments<'py>,
    ) -> PyResult<Arguments<'py>> {
        // The call that ends a watch has the argument `False`, and must import nothing: the garbage
        // collector may make that call while the module below is only half imported.
        let is_plain = |key: Bound<'_, PyAny>| {
            key.is_exact_instance_of::<PyString>()
                || key.is_exact_instance_of::<PyInt>()
                || key.is_exact_instance_of::<PyBool>()
        };
        let has_no_instance =
            given.args.iter().next().map_or_else(|| given.kwargs.is_none(), is_plain);
        if self.object.class != map::CLASS || has_no_instance {
            return Ok(given);
        }
        let module = given.py().import("concoord._values.map_keys")?;
        module
            .call_method1("with_listed_defaults", (method.to_str()?, given.args, given.kwargs))?
            .extract()
    }

    /// Returns the number that identifies the caller to the cluster; `None` if the caller is the
    /// calling thread.
    pub(crate) fn caller(&self, py: Python<'_>) -> PyResult<Option<u64>> {
        if self.thread.is_some() || !self.is_green {
            return Ok(self.thread);
        }
        let caller: u64 = py.import("concoord._client.green")?.call_method0("caller")?.extract()?;
        Ok(Some(NOT_A_THREAD | caller))
    }

    /// The client that all objects of the session share.
    pub(crate) const fn shared(&self) -> &Arc<concoord::Client> {
        &self.client.0
    }

    fn copy(&self, py: Python<'_>) -> Self {
        Self {
            client: self.client.clone(),
            bootstrap: self.bootstrap.clone(),
            timeout: self.timeout,
            object: self.object.clone(),
            guard: self.guard.clone(),
            creation: self.creation.clone(),
            thread: self.thread,
            proxy: self.proxy.as_ref().map(|proxy| proxy.clone_ref(py)),
            is_green: self.is_green,
            listener: OnceLock::new(),
        }
    }

    fn call_options(&self) -> CallOptions {
        let (object, guard, thread) = (self.object.clone(), self.guard.clone(), self.thread);
        let updates_ledger = self.declaration().and_then(Declaration::with_methods).is_some();
        let creation = self.creation.clone();
        CallOptions {
            object: Some(object),
            thread,
            guard,
            creation,
            updates_ledger,
            ..CallOptions::default()
        }
    }

    /// The methods that a `with` block calls to acquire and to release.
    pub(crate) fn with_methods(&self) -> PyResult<(&'static str, &'static str)> {
        let error = || PyRuntimeError::new_err(format!("{} can't be acquired", self.object));
        self.declaration().and_then(Declaration::with_methods).ok_or_else(error)
    }

    /// Returns the declaration of the object's class, if that is built in.
    fn declaration(&self) -> Option<&'static Declaration> {
        builtin::declarations().get(&self.object.class)
    }

    fn argument_name(&self, method: &Bound<'_, PyString>, index: usize) -> Option<String> {
        let proxy = self.proxy.as_ref()?;
        let module = method.py().import("concoord._client.proxy").ok()?;
        module.call_method1("argument_name", (proxy, method, index)).ok()?.extract().ok()?
    }
}

/// Whether gevent or eventlet is active.
fn is_green(py: Python<'_>) -> PyResult<bool> {
    let modules = py.import("sys")?.getattr("modules")?;
    if !modules.contains("gevent.monkey")? && !modules.contains("eventlet.patcher")? {
        return Ok(false);
    }
    py.import("concoord._client.green")?.call_method0("is_patched")?.extract()
}

/// Runs `wait` without the interpreter lock. `wait` gets a function that returns true if a signal
/// handler raised an exception, such as Ctrl-C, and must then return.
///
/// Python runs signal handlers in the main thread only, so calls of other threads are not
/// interrupted.
pub(crate) fn interruptible<T: Send>(
    py: Python<'_>,
    wait: impl FnOnce(&mut dyn FnMut() -> bool) -> Result<T, Error> + Send,
) -> PyResult<T> {
    let (result, raised) = py.detach(|| {
        let mut raised = None;
        let result = wait(&mut || {
            // `try_attach` returns `None` if the interpreter is shutting down. The call then has no
            // caller to return to, and is given up.
            let checked = Python::try_attach(|py| py.check_signals());
            match checked {
                Some(Ok(())) => false,
                Some(Err(error)) => {
                    raised = Some(error);
                    true
                }
                None => true,
            }
        });
        exit::park_if_exiting(&result);
        (result, raised)
    });
    match raised {
        Some(error) => Err(error),
        None => result.map_err(|error| to_exception(py, &error)),
    }
}

/// Whether a call such as `acquire` has succeeded. It has if its result is a fencing token, and not
/// `None` or a bool.
pub(crate) fn is_acquired(token: &Bound<'_, PyAny>) -> bool {
    !token.is_none() && !token.is_instance_of::<PyBool>()
}
