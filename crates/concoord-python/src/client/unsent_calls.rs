//! Collects encoded calls of any objects of one session, for `Session.batch`.

use std::sync::Arc;

use concoord::{BatchSession, Error, PreparedCall};
use concoord_convert::value::own_error;
use concoord_protocol::builtin::Declaration;
use concoord_protocol::transaction::check_method;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyString, PyTuple};

use super::Client;
use super::exceptions::to_exception;
use super::sent_calls::SentCalls;

/// The calls of a batch that wait to be sent together.
#[pyclass(module = "concoord._concoord")]
pub(crate) struct UnsentCalls {
    client: Arc<concoord::Client>,
    session: BatchSession,
    /// The number of the asyncio task that makes the calls; `None` for a thread.
    task: Option<u64>,
    calls: Vec<PreparedCall>,
}

#[pymethods]
impl UnsentCalls {
    #[new]
    #[pyo3(signature = (session, task, /))]
    fn new(session: &Client, task: Option<u64>) -> Self {
        let client = Arc::clone(session.shared());
        Self { client, session: BatchSession::default(), task, calls: Vec::new() }
    }

    /// Encodes a call of the object of `client`, and returns the bytes of its arguments.
    #[pyo3(signature = (client, method, args, kwargs, /))]
    fn add(
        slf: &Bound<'_, Self>,
        client: &Client,
        method: &Bound<'_, PyString>,
        args: &Bound<'_, PyTuple>,
        kwargs: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<usize> {
        check_call(slf.py(), client, method.to_str()?)?;
        // Encoding may run code of the program, so this object is not borrowed meanwhile.
        let task = slf.try_borrow()?.task;
        let call = client.prepare(task, method, args, kwargs)?;
        let bytes = call.argument_bytes();
        slf.try_borrow_mut()?.calls.push(call);
        Ok(bytes)
    }

    /// Sends the collected calls with one write, and starts again without calls. Ordered calls keep
    /// their place in the batch. For that, the replicas log them even if they only read.
    #[pyo3(signature = (*, is_ordered))]
    fn send(&mut self, py: Python<'_>, is_ordered: bool) -> PyResult<SentCalls> {
        let calls = self.calls.drain(..).map(|call| call.in_batch(&self.session));
        let calls = calls.map(|call| if is_ordered { call.ordered() } else { call });
        SentCalls::new(py, &self.client, calls.collect())
    }

    /// Fails if the session in which the batch has sent calls has ended.
    fn check_session(&self, py: Python<'_>) -> PyResult<()> {
        let current = py.detach(|| self.client.health()).session;
        if self.session.has_ended(current) {
            return Err(to_exception(py, &Error::SessionExpired));
        }
        Ok(())
    }
}

/// Fails if a batch can't contain this call.
fn check_call(py: Python<'_>, client: &Client, method: &str) -> PyResult<()> {
    let words = if client.declaration().and_then(Declaration::with_methods).is_some() {
        // The code in `with lock:` would run before the lock is held.
        format!("a batch can't acquire or release {}: do that outside of the block", client.object)
    } else if check_method(method).is_err() {
        format!("a batch can't contain {method:.64}: make that call outside of the block")
    } else {
        return Ok(());
    };
    Err(own_error(py, "TransactionError", words))
}
