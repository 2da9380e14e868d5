//! Calls of asyncio tasks. No thread waits for them.
//!
//! A `write` to a socket is the most expensive part of a call. So the calls that asyncio tasks make
//! in one turn of their event loop are sent together:
//!
//! ```text
//! task ─ start ─▶ queue ─ exchange ─▶ client ─ one write ─▶ replica
//!  ▲                                                          │
//!  └─ future ◀─ exchange ◀─ CompletionQueue ◀─ I/O thread ◀──────────┘
//! ```
//!
//! The event loop calls `exchange` while the event is set. The first call in the queue sets it, and
//! so does a reply. A callback of `call_soon` would not be reliable: if Ctrl-C ended the loop just
//! before the callback ran, the callback would be lost, and with it all later calls of that loop.
//!
//! A task may be cancelled at any time. A lock that its call acquired must not stay held, and an
//! item that its call took from a queue must not be lost. The call is undone in each of these
//! cases:
//!
//! - The call has not ended. The client cancels it, and undoes it if the cancellation comes too
//!   late.
//! - The call has ended, and `exchange` has not seen the reply yet. `give_up` undoes the call.
//! - `exchange` sees the reply, and finds the future cancelled. It undoes the call.
//! - The future has its result, and the task was cancelled before it continued. `give_up` undoes
//!   the call. For this, [`State::delivered`] stores replies until their tasks have run.

use std::collections::HashMap;
use std::os::fd::AsRawFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use concoord::{Completion, PreparedCall, ReleasableReply};
use concoord_convert::value::to_python;
use pyo3::exceptions::PyException;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyString, PyTuple};
use pyo3::{PyTraverseError, PyVisit};

use super::Client;
use super::exceptions::to_exception;
use super::exit;
use super::gather::Inbox;

/// Limit for the calls in one write. If one turn of the event loop makes more calls, they are sent
/// early, so that the replicas work while the loop runs other tasks. Measured with 100 tasks:
/// limits from 34 to 50 gave up to 1.5 times the calls/s of one write per turn; 16 gave fewer.
const CALLS_PER_WRITE: usize = 40;

/// The calls of the tasks of one event loop.
#[pyclass(frozen, module = "concoord._concoord")]
pub(crate) struct LoopCalls {
    inbox: Inbox,
    /// This mutex is never locked while Python code runs.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    last_number: u64,
    queue: Vec<Batch>,
    queued_calls: usize,
    open: HashMap<u64, Open>,
    /// The replies whose futures are done, but whose tasks have not continued yet. If such a task
    /// is cancelled, its call must be undone. So only replies of calls that can be undone are kept.
    delivered: HashMap<u64, (Arc<concoord::Client>, ReleasableReply)>,
}

/// The queued calls of one client, with their numbers.
struct Batch {
    client: Arc<concoord::Client>,
    calls: Vec<(u64, PreparedCall)>,
}

/// A call whose task waits for the future.
struct Open {
    future: Py<PyAny>,
    client: Arc<concoord::Client>,
    started: Option<concoord::StartedCall>,
}

#[pymethods]
impl LoopCalls {
    #[new]
    fn new() -> PyResult<Self> {
        Ok(Self { inbox: Inbox::new()?, state: Mutex::default() })
    }

    /// The file descriptor, which is readable when `exchange` should be called.
    fn fileno(&self) -> i32 {
        self.inbox.event.as_raw_fd()
    }

    /// Queues a call. It is sent at the end of this turn of the event loop, or earlier. Returns its
    /// number and the future of its result.
    #[pyo3(signature = (event_loop, client, caller, method, args, kwargs, /))]
    fn start<'py>(
        &self,
        event_loop: &Bound<'py, PyAny>,
        client: &Client,
        caller: u64,
        method: &Bound<'py, PyString>,
        args: &Bound<'py, PyTuple>,
        kwargs: Option<&Bound<'py, PyDict>>,
    ) -> PyResult<(u64, Bound<'py, PyAny>)> {
        let py = method.py();
        let prepared = client.prepare(Some(caller), method, args, kwargs)?;
        let future = event_loop.call_method0(intern!(py, "create_future"))?;
        let client = Arc::clone(client.shared());
        let awaited = future.clone().unbind();
        let mut state = self.lock();
        state.last_number += 1;
        let number = state.last_number;
        let open = Open { future: awaited, client: Arc::clone(&client), started: None };
        state.open.insert(number, open);
        state.enqueue(client, number, prepared);
        let queued_calls = state.queued_calls;
        drop(state);
        if queued_calls >= CALLS_PER_WRITE {
            self.send(py);
        } else if queued_calls == 1 {
            self.inbox.wake();
        }
        Ok((number, future))
    }

    /// Sends the queued calls, and completes the futures of calls whose replies have arrived.
    fn exchange(slf: &Bound<'_, Self>) -> PyResult<()> {
        let (py, calls) = (slf.py(), slf.get());
        let ended = calls.inbox.take();
        calls.send(py);
        let (delivered, interrupt) = calls.end(py, ended);
        if !delivered.is_empty() {
            // Schedule `taken`, which forgets how to undo these calls. It runs after their tasks
            // have continued, because the event loop runs callbacks in order.
            let event_loop = py.import("asyncio")?.call_method0("get_running_loop")?;
            event_loop
                .call_method1(intern!(py, "call_soon"), (slf.getattr("taken")?, delivered))?;
        }
        interrupt.map_or(Ok(()), Err)
    }

    /// Forgets how to undo these calls, because their tasks have received the results.
    #[pyo3(signature = (numbers, /))]
    fn taken(&self, numbers: Vec<u64>) {
        let mut state = self.lock();
        for number in numbers {
            state.delivered.remove(&number);
        }
    }

    /// Cancels a call whose task no longer waits, or undoes it if it has ended.
    #[pyo3(signature = (number, /))]
    fn give_up(&self, py: Python<'_>, number: u64) {
        if exit::is_exiting() {
            // The session is closed, so the cluster releases its locks.
            return;
        }
        let is_queued = self.lock().open.get(&number).is_some_and(|open| open.started.is_none());
        if is_queued {
            // Send the call first: a release must take effect even if its task is cancelled.
            self.send(py);
        }
        let mut state = self.lock();
        let (open, delivered) = (state.open.remove(&number), state.delivered.remove(&number));
        drop(state);
        if let Some((client, reply)) = delivered {
            py.detach(|| client.release_undelivered(reply));
        }
        if let Some(Open { client, started: Some(started), .. }) = open {
            py.detach(|| {
                client.cancel(started) || client.release_completed(number, &self.inbox.gathered)
            });
        }
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        // The garbage collector calls this. It should find the mutex free, because a thread that
        // holds the mutex runs no Python code.
        let Ok(state) = self.state.try_lock() else { return Ok(()) };
        state.open.values().try_for_each(|open| visit.call(&open.future))
    }

    fn __clear__(&self) {
        let open = std::mem::take(&mut self.lock().open);
        drop(open);
    }
}

impl LoopCalls {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends the queued calls. The calls of each client go out in their order, with one write.
    fn send(&self, py: Python<'_>) {
        let queue = self.lock().take_queue();
        for Batch { client, calls } in queue {
            let numbers: Vec<u64> = calls.iter().map(|(number, _)| *number).collect();
            let started = py.detach(|| client.start_batch(calls, &self.inbox.gathered));
            match started {
                Ok(started) => self.lock().started(numbers.into_iter().zip(started)),
                Err(error) => {
                    let ended = |number| Completion {
                        number,
                        result: Err(error.clone()),
                        releasable: None,
                    };
                    let (_, interrupt) = self.end(py, numbers.into_iter().map(ended).collect());
                    interrupt.into_iter().for_each(|error| error.write_unraisable(py, None));
                }
            }
        }
    }

    /// Completes the futures of these calls. Returns the numbers of delivered calls that can still
    /// be undone.
    ///
    /// If a future raises an exception, for example because its event loop is closed, Python
    /// reports it, and the other futures are still completed. A `KeyboardInterrupt` must end the
    /// event loop, so it is returned.
    fn end(&self, py: Python<'_>, ended: Vec<Completion>) -> (Vec<u64>, Option<PyErr>) {
        let mut state = self.lock();
        let ended: Vec<_> = ended
            .into_iter()
            .filter_map(|ended| Some((state.open.remove(&ended.number)?, ended)))
            .collect();
        drop(state);
        let (mut delivered, mut interrupt) = (Vec::new(), None);
        for (Open { future, client, .. }, Completion { number, result, releasable }) in ended {
            let result = result.map_err(|error| to_exception(py, &error));
            let result = result.and_then(|value| to_python(py, &value));
            let future = future.bind(py);
            let is_delivered = deliver(future, result).unwrap_or_else(|error| {
                if error.is_instance_of::<PyException>(py) {
                    error.write_unraisable(py, None);
                    return false;
                }
                interrupt = Some(error);
                is_done(future).unwrap_or(false)
            });
            match releasable {
                Some(reply) if is_delivered => {
                    self.lock().delivered.insert(number, (client, reply));
                    delivered.push(number);
                }
                Some(reply) => py.detach(|| client.release_undelivered(reply)),
                None => {}
            }
        }
        (delivered, interrupt)
    }
}

/// Completes the future of a call. Returns false if the future is cancelled.
fn deliver(future: &Bound<'_, PyAny>, result: PyResult<Bound<'_, PyAny>>) -> PyResult<bool> {
    let py = future.py();
    if is_done(future)? {
        return Ok(false);
    }
    match result {
        Ok(value) => drop(future.call_method1(intern!(py, "set_result"), (value,))?),
        Err(error) => {
            let set = intern!(py, "set_exception");
            if let Err(refused) = future.call_method1(set, (error,)) {
                if is_done(future)? {
                    return Err(refused);
                }
                // A future refuses a `StopIteration` as its exception. Give the future the error of
                // that refusal instead.
                future.call_method1(set, (refused,))?;
            }
        }
    }
    Ok(true)
}

fn is_done(future: &Bound<'_, PyAny>) -> PyResult<bool> {
    future.call_method0(intern!(future.py(), "done"))?.is_truthy()
}

impl State {
    fn enqueue(&mut self, client: Arc<concoord::Client>, number: u64, call: PreparedCall) {
        self.queued_calls += 1;
        let is_of_client = |batch: &&mut Batch| Arc::ptr_eq(&batch.client, &client);
        if let Some(batch) = self.queue.iter_mut().find(is_of_client) {
            batch.calls.push((number, call));
            return;
        }
        let mut calls = Vec::with_capacity(CALLS_PER_WRITE);
        calls.push((number, call));
        self.queue.push(Batch { client, calls });
    }

    fn take_queue(&mut self) -> Vec<Batch> {
        self.queued_calls = 0;
        std::mem::take(&mut self.queue)
    }

    fn started(&mut self, calls: impl Iterator<Item = (u64, concoord::StartedCall)>) {
        for (number, call) in calls {
            if let Some(open) = self.open.get_mut(&number) {
                open.started = Some(call);
            }
        }
    }
}
