//! A worker: the Python process that hosts the objects of one replica.
//!
//! The worker's standard input is a socket, over which it receives requests and sends answers. The
//! worker ends when the replica closes that socket. It has only one thread, because it forks to
//! write large states, and forking is not safe with several threads.

mod checkpoints;
pub(crate) mod connection;
mod growth;
pub(crate) mod saving;
mod service;

use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, OnceLock, PoisonError};

use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use rustix::process::Signal;

use self::connection::Connection;
use self::service::Service;
use crate::python::errors::IS_WORKER;
use crate::python::host::Host;

/// The function that [`Worker::guard_clients`] has set. Clients must call it themselves, because
/// Python's audit hooks don't see the sockets that Rust opens.
static CLIENT_GUARD: OnceLock<Py<PyAny>> = OnceLock::new();

/// Raises an exception if hosted code in a worker is about to use a ConCoord client. Does nothing
/// in other processes.
pub fn check_client_is_allowed(py: Python<'_>) -> PyResult<()> {
    CLIENT_GUARD.get().map_or(Ok(()), |check| check.call0(py).map(drop))
}

/// The connection of a worker to its replica.
#[pyclass(frozen, module = "concoord._concoord")]
pub(crate) struct Worker(Mutex<Option<UnixStream>>);

#[pymethods]
impl Worker {
    /// Takes over the socket that is standard input. From now on, this process is killed when its
    /// replica ends, even during a call that never returns.
    #[new]
    fn new() -> PyResult<Self> {
        concoord_os::signal_on_parent_death(Signal::KILL)?;
        let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        socket.peer_addr()?;
        IS_WORKER.store(true, Ordering::Relaxed);
        Ok(Self(Mutex::new(Some(socket))))
    }

    /// Turns off address space randomization for the programs that this process executes, if the
    /// system allows that. Returns whether the setting has changed.
    #[staticmethod]
    fn disable_address_randomization() -> PyResult<bool> {
        Ok(concoord_os::disable_address_randomization()?)
    }

    /// Makes all clients of this process call `check` before they connect or send. `check` can
    /// forbid that by raising an exception.
    #[staticmethod]
    #[pyo3(signature = (check, /))]
    fn guard_clients(check: Py<PyAny>) {
        CLIENT_GUARD.get_or_init(|| check);
    }

    /// Executes the requests of the replica with `host` until the connection is closed.
    #[pyo3(signature = (host, /))]
    fn serve(&self, py: Python<'_>, host: Host) -> PyResult<()> {
        let socket = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        let socket = socket.ok_or_else(|| PyRuntimeError::new_err("this worker serves already"))?;
        Service::new(py, host, Connection::new(socket)).run()
    }
}
