//! Native methods that acquire and release: `acquire`, `release`, `__enter__` and `__exit__` of
//! lock proxies.
//!
//! A signal handler may raise an exception between any two bytecodes. If a method in Python
//! acquired a lock, an exception could come after the cluster's reply and before the method
//! returns, and the caller's `with` would never release the lock. So these methods are
//! [`NativeMethod`]s: the interpreter calls them directly, as it calls the methods of
//! `threading.Lock`. Handlers run only while the session waits for a reply. If a handler raises an
//! exception, the session gives up the call.
//!
//! # The path of `with lock:`
//!
//! 1. `_client/lock_proxy.py` declares `Holder.__enter__` with `@native`, which replaces it by a
//!    [`NativeMethod`].
//! 2. `NativeMethod::__get__` binds it to the proxy ([`BoundNativeMethod`]).
//!    `NativeMethod::__call__` chooses [`enter`] by the method's name.
//! 3. [`enter`] looks up the object's method to acquire, such as `campaign` of an election, and
//!    calls it with `Client::call_for_token` (`client.rs`). Under gevent and eventlet,
//!    `_client/green.py` waits for the reply.
//! 4. The session records the token in its ledger (`crates/concoord/src/session/ledger.rs`) before
//!    `call_for_token` returns.
//! 5. [`exit`] asks the ledger for the method that releases, and calls it in the same way.
//!
//! While Python code runs, this module and the client hold no mutex. So handlers, finalizers and
//! callbacks may use all of it.

use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList, PyString, PyTuple};

use super::{Client, is_acquired};

/// A method of a proxy class that acquires or releases.
#[pyclass(frozen, module = "concoord._concoord")]
pub(crate) struct NativeMethod {
    /// The Python function with the same signature, for `help` and `inspect`.
    #[pyo3(get, name = "__wrapped__")]
    function: Py<PyAny>,
    name: Py<PyString>,
}

#[pymethods]
impl NativeMethod {
    #[new]
    #[pyo3(signature = (function, /))]
    fn new(py: Python<'_>, function: Py<PyAny>) -> PyResult<Self> {
        let name = function.getattr(py, "__name__")?.extract(py)?;
        Ok(Self { function, name })
    }

    #[getter(__doc__)]
    fn doc(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.function.getattr(py, "__doc__")
    }

    fn __get__<'py>(
        slf: &Bound<'py, Self>,
        proxy: Option<Bound<'py, PyAny>>,
        owner: Option<Bound<'py, PyAny>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        drop(owner);
        let Some(proxy) = proxy else { return Ok(slf.clone().into_any()) };
        let bound = BoundNativeMethod { method: slf.clone().unbind(), proxy: proxy.unbind() };
        Ok(Bound::new(slf.py(), bound)?.into_any())
    }

    #[pyo3(signature = (proxy, /, *args, **kwargs))]
    fn __call__<'py>(
        &self,
        proxy: &Bound<'py, PyAny>,
        args: &Bound<'py, PyTuple>,
        kwargs: Option<&Bound<'py, PyDict>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let py = proxy.py();
        let client = proxy.getattr(pyo3::intern!(py, "_client"))?;
        let name = self.name.bind(py);
        if let Ok(clients) = client.cast::<PyList>() {
            return exit_last(proxy, clients, args);
        }
        let client = client.cast::<Client>()?;
        match name.to_str()? {
            "__enter__" => enter(client),
            "__exit__" => exit(client, args),
            _ => Client::call(client, name, args, kwargs),
        }
    }
}

/// A native method that is bound to a proxy.
#[pyclass(frozen, module = "concoord._concoord")]
struct BoundNativeMethod {
    method: Py<NativeMethod>,
    proxy: Py<PyAny>,
}

#[pymethods]
impl BoundNativeMethod {
    /// The Python method with the same signature.
    #[getter(__wrapped__)]
    fn wrapped(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.method.get().function.call_method1(py, "__get__", (&self.proxy,))
    }

    #[getter(__self__)]
    fn proxy(&self, py: Python<'_>) -> Py<PyAny> {
        self.proxy.clone_ref(py)
    }

    #[getter(__name__)]
    fn name(&self, py: Python<'_>) -> Py<PyString> {
        self.method.get().name.clone_ref(py)
    }

    #[getter(__doc__)]
    fn doc(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.method.get().doc(py)
    }

    #[pyo3(signature = (*args, **kwargs))]
    fn __call__<'py>(
        &self,
        args: &Bound<'py, PyTuple>,
        kwargs: Option<&Bound<'py, PyDict>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        self.method.get().__call__(self.proxy.bind(args.py()), args, kwargs)
    }
}

/// Acquires at the beginning of a `with` block, and returns the fencing token.
fn enter<'py>(client: &Bound<'py, Client>) -> PyResult<Bound<'py, PyAny>> {
    let py = client.py();
    let (acquire, _) = client.get().with_methods()?;
    let no_arguments = PyTuple::empty(py);
    let token = Client::call_for_token(client, &PyString::new(py, acquire), &no_arguments, None)?;
    if is_acquired(&token) {
        return Ok(token);
    }
    // Without a timeout, acquiring fails only if another client resets the object with
    // `__concoordinit__`.
    Err(PyRuntimeError::new_err(
        "not acquired: another client reinitialized the object (__concoordinit__)",
    ))
}

/// Releases a lock of the library Tooz at the end of a `with` block. Each acquisition of such a
/// lock has its own client in `clients`. This function removes the latest client from that list,
/// and releases with it. The lock's method `_failed` converts errors to the errors of Tooz.
fn exit_last<'py>(
    lock: &Bound<'py, PyAny>,
    clients: &Bound<'py, PyList>,
    args: &Bound<'py, PyTuple>,
) -> PyResult<Bound<'py, PyAny>> {
    // The list is empty if the block released the lock.
    let Ok(client) = clients.call_method0("pop") else {
        return Ok(lock.py().None().into_bound(lock.py()));
    };
    exit(client.cast::<Client>()?, args)
        .or_else(|error| lock.call_method1("_failed", (error.value(lock.py()),)))
}

/// Releases at the end of a `with` block.
fn exit<'py>(
    client: &Bound<'py, Client>,
    args: &Bound<'py, PyTuple>,
) -> PyResult<Bound<'py, PyAny>> {
    let py = client.py();
    let Err(error) = Client::release(client) else { return Ok(py.None().into_bound(py)) };
    // The release has failed because the lock was lost. If the caller itself caused that loss, and
    // the block is already raising an exception, keep that exception: it is more useful.
    let is_raising = args.get_item(0).is_ok_and(|kind| !kind.is_none());
    let is_own = error.value(py).getattr("is_own").and_then(|is_own| is_own.is_truthy());
    if is_raising && is_own.unwrap_or_default() {
        return Ok(py.None().into_bound(py));
    }
    Err(error)
}
