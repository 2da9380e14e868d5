//! Collects the replies of calls that were started without a thread that waits for them in native
//! code. Python polls a file descriptor to learn that replies have arrived.

use std::os::fd::AsRawFd;
use std::sync::Arc;

use concoord::{Completion, CompletionQueue, WholeReply};
use concoord_convert::value::to_python;
use concoord_os::Event;
use pyo3::prelude::*;

use super::exceptions::to_exception;
use super::warnings;

/// Collects the results of calls that `Client.start` has sent without waiting for them.
#[pyclass(frozen, module = "concoord._concoord")]
pub(crate) struct Gather(pub(crate) Inbox);

/// A queue of replies, with a file descriptor that is readable while the queue is not empty.
pub(crate) struct Inbox {
    pub(crate) gathered: Arc<CompletionQueue>,
    pub(crate) event: Arc<Event>,
    process: u32,
}

impl Inbox {
    pub(crate) fn new() -> PyResult<Self> {
        let event = Arc::new(Event::new()?);
        let woken = Arc::clone(&event);
        let gathered = Arc::new(CompletionQueue::new(Box::new(move || woken.set())));
        Ok(Self { gathered, event, process: std::process::id() })
    }

    /// Makes the descriptor readable.
    pub(crate) fn wake(&self) {
        self.event.set();
    }

    /// Whether this process is a forked child of the process that created the inbox. A child must
    /// not reset the event, because the parent waits for the same event.
    pub(crate) fn is_inherited(&self) -> bool {
        self.process != std::process::id()
    }

    pub(crate) fn take(&self) -> Vec<Completion> {
        if self.is_inherited() {
            return Vec::new();
        }
        // Reset the event first, so that a reply after `take` sets it again.
        self.event.reset();
        let completion = |(number, WholeReply { result, releasable, warnings })| {
            if !warnings.is_empty() {
                // Showing a warning may raise an exception. No caller is here to receive it, so
                // Python only reports it.
                Python::try_attach(|py| {
                    warnings::show(py, &warnings)
                        .unwrap_or_else(|it| it.write_unraisable(py, None));
                });
            }
            Completion { number, result, releasable }
        };
        self.gathered.take_whole().into_iter().map(completion).collect()
    }
}

#[pymethods]
impl Gather {
    #[new]
    fn new() -> PyResult<Self> {
        Inbox::new().map(Self)
    }

    /// The file descriptor, which is readable while there are results.
    fn fileno(&self) -> i32 {
        self.0.event.as_raw_fd()
    }

    /// Removes and returns the results that have arrived. Each is a tuple: the number of the call,
    /// whether the call raised, and its result or exception.
    fn take<'py>(&self, py: Python<'py>) -> PyResult<Vec<(u64, bool, Bound<'py, PyAny>)>> {
        let taken = self.0.take().into_iter().map(|Completion { number, result, .. }| {
            let value = result.map_err(|error| to_exception(py, &error));
            // The conversion may run code of the program. If that raises an exception, it is the
            // result of this call only.
            match value.and_then(|value| to_python(py, &value)) {
                Ok(value) => (number, false, value),
                Err(error) => (number, true, error.into_value(py).into_bound(py).into_any()),
            }
        });
        Ok(taken.collect())
    }
}
