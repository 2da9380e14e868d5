//! Handles exits and forks of the interpreter, for all clients of the process.
//!
//! At exit, the clients close their sessions, so that the cluster releases their locks at once.
//! Dropping the clients is not enough, because threads, listeners and iterators may still refer to
//! them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::thread::{self, ThreadId};

use concoord::{Client, Error};
use pyo3::prelude::*;

/// The clients of this process.
static CLIENTS: Mutex<Vec<Weak<Client>>> = Mutex::new(Vec::new());

/// The thread that runs the exit handlers. Set once the interpreter exits.
static EXIT_THREAD: OnceLock<ThreadId> = OnceLock::new();

/// Set if a subinterpreter ends while the main one is finalizing.
static IS_FINALIZING: AtomicBool = AtomicBool::new(false);

/// Closes all clients.
#[pyfunction]
pub(crate) fn close_all(py: Python<'_>) -> PyResult<()> {
    let is_finalizing = py.import("sys")?.call_method0("is_finalizing")?.is_truthy()?;
    IS_FINALIZING.store(is_finalizing, Ordering::Relaxed);
    while_closing(py, || {
        EXIT_THREAD.get_or_init(|| thread::current().id());
        // Don't block on the mutex. If another thread held it during a fork, it stays locked for
        // ever in the child.
        let clients = CLIENTS.try_lock().map(|mut clients| std::mem::take(&mut *clients));
        // Close the clients in parallel, because each may have to wait for the cluster.
        thread::scope(|scope| {
            for client in clients.unwrap_or_default().iter().filter_map(Weak::upgrade) {
                scope.spawn(move || client.close());
            }
        });
    });
    Ok(())
}

/// Runs `close` without the interpreter lock, so that other threads can continue. While Python is
/// finalizing, the lock is kept, because this thread would never get it back.
pub(crate) fn while_closing(py: Python<'_>, close: impl FnOnce() + Send) {
    if IS_FINALIZING.load(Ordering::Relaxed) {
        close();
    } else {
        py.detach(close);
    }
}

/// Whether the interpreter exits. The clients are then closed, or being closed.
pub(crate) fn is_exiting() -> bool {
    EXIT_THREAD.get().is_some()
}

/// Prepares each client for a fork: copies its ledger (its record of held locks) for the child.
/// This thread keeps the interpreter lock, so no other thread can fork while this function holds a
/// mutex.
#[pyfunction]
pub(crate) fn before_fork() {
    for client in clients() {
        client.before_fork();
    }
}

/// Returns all clients of this process. The caller must have the interpreter lock.
pub(crate) fn clients() -> Vec<Arc<Client>> {
    let clients = CLIENTS.lock().unwrap_or_else(PoisonError::into_inner);
    clients.iter().filter_map(Weak::upgrade).collect()
}

/// Registers a client to be closed at exit.
pub(crate) fn register(client: &Arc<Client>) {
    let mut clients = CLIENTS.lock().unwrap_or_else(PoisonError::into_inner);
    if clients.len() == clients.capacity() {
        clients.retain(|client| client.strong_count() > 0);
    }
    clients.push(Arc::downgrade(client));
}

/// Parks a daemon thread forever if its call failed because the interpreter exits. Otherwise the
/// thread would print a traceback.
pub(crate) fn park_if_exiting<T>(result: &Result<T, Error>) {
    let is_closed = matches!(result, Err(Error::Closed | Error::SessionExpired));
    if is_closed && EXIT_THREAD.get().is_some_and(|ends| *ends != thread::current().id()) {
        loop {
            thread::park();
        }
    }
}
