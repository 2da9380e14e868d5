//! Calls that one thread has sent together, and whose results it waits for in Python code.
//!
//! Batches use this module. So do all calls under gevent and eventlet. These libraries run many
//! green threads in one thread of the system, which native code must not block.
//!
//! A signal handler may raise an exception at any point of the waiting Python code. So that code
//! runs in a `with` block of [`SentCalls`], which stores the replies until the block ends. If the
//! block raises an exception, the unfinished calls are cancelled. Finished calls that have acquired
//! a lock or taken an item are undone.

use std::os::fd::AsRawFd;
use std::sync::Arc;

use concoord::{Client, Completion, Error, PreparedCall, StartedCall};
use concoord_convert::value::to_python;
use pyo3::prelude::*;

use super::exceptions::to_exception;
use super::gather::Inbox;

/// For each call, whether it raised, and the exception or the result.
type Outcomes<'py> = Vec<(bool, Bound<'py, PyAny>)>;

#[pyclass(module = "concoord._concoord")]
pub(crate) struct SentCalls {
    client: Arc<Client>,
    started: Vec<StartedCall>,
    inbox: Inbox,
    ended: Vec<Completion>,
}

impl SentCalls {
    /// Sends the calls with one write.
    pub(crate) fn new(
        py: Python<'_>,
        client: &Arc<Client>,
        calls: Vec<PreparedCall>,
    ) -> PyResult<Self> {
        let inbox = Inbox::new()?;
        let started = py.detach(|| client.start_batch((0..).zip(calls), &inbox.gathered));
        let started = started.map_err(|error| to_exception(py, &error))?;
        let client = Arc::clone(client);
        Ok(Self { client, started, inbox, ended: Vec::new() })
    }

    fn cancel_or_undo(&mut self) {
        // Cancel the newest call first. Otherwise a later call could still be sent after an earlier
        // one was dropped.
        for call in self.started.drain(..).rev() {
            self.client.cancel(call);
        }
        self.ended.extend(self.inbox.take());
        // Undo the calls in reverse order. Items then go back into a queue in their former order.
        self.ended.sort_by_key(|ended| ended.number);
        let releasable = self.ended.drain(..).rev().filter_map(|ended| ended.releasable);
        releasable.for_each(|reply| self.client.release_undelivered(reply));
    }
}

#[pymethods]
impl SentCalls {
    /// The file descriptor, which is readable when `results` should be called.
    fn fileno(&self) -> i32 {
        self.inbox.event.as_raw_fd()
    }

    /// Returns a pair for each call: whether it raised, and its exception or result. Returns `None`
    /// while any reply is missing.
    ///
    /// Raises an exception if a result can't be converted. That exception may come from a signal
    /// handler that ran during the conversion, so the calls must be undone then.
    fn results<'py>(&mut self, py: Python<'py>) -> PyResult<Option<Outcomes<'py>>> {
        if self.inbox.is_inherited() {
            // In a forked child, the parent's green threads keep running. But the replies to their
            // calls go to the parent, so these calls can never end here.
            return Err(to_exception(py, &Error::SessionExpired));
        }
        self.ended.extend(self.inbox.take());
        if self.ended.len() < self.started.len() {
            return Ok(None);
        }
        self.ended.sort_by_key(|ended| ended.number);
        let outcome = |ended: &Completion| match &ended.result {
            Ok(value) => Ok((false, to_python(py, value)?)),
            Err(error) => {
                Ok((true, to_exception(py, error).into_value(py).into_bound(py).into_any()))
            }
        };
        self.ended.iter().map(outcome).collect::<PyResult<_>>().map(Some)
    }

    const fn __enter__(slf: PyRef<'_, Self>) -> PyRef<'_, Self> {
        slf
    }

    /// Undoes the calls if the block raised.
    #[pyo3(signature = (kind, _error, _traceback, /))]
    fn __exit__(
        &mut self,
        py: Python<'_>,
        kind: Option<&Bound<'_, PyAny>>,
        _error: Option<&Bound<'_, PyAny>>,
        _traceback: Option<&Bound<'_, PyAny>>,
    ) {
        if kind.is_some() {
            py.detach(|| self.cancel_or_undo());
        }
        self.started.clear();
        self.ended.clear();
    }
}

impl Drop for SentCalls {
    /// If an exception came before the `with` block began, cancel or undo the calls here.
    fn drop(&mut self) {
        self.cancel_or_undo();
    }
}
