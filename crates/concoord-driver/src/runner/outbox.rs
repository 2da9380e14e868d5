//! Collects the events that hosted objects emit, until their step has ended.
//!
//! Events are dropped if their method raises, or if a savepoint undoes it. The replica's journal
//! publishes the remaining events together with the end of the step. So a step that crashes
//! publishes nothing, and a step that a new worker repeats publishes nothing twice.

use bytes::Bytes;
use concoord_convert::value::encode_to_store;
use concoord_protocol::message::Emitted;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::base::classes::Key;
use crate::python::cells::Exclusive;
use crate::python::errors::{TooLargeError, grouped};

/// Limits for the number and the total size of the events that one unit emits, including its inner
/// calls.
const EVENTS_MAX: usize = 10_000;
const BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
pub(crate) struct Outbox(Exclusive<State>);

#[derive(Default)]
struct State {
    /// The events of the units that have succeeded. They go to the replica when the step ends.
    published: Vec<Emitted>,
    /// The events of the running unit. They are dropped if the unit fails.
    pending: Vec<Pending>,
}

struct Pending {
    event: Emitted,
    /// The total size of this event and of all pending events before it.
    total_bytes: usize,
}

impl Outbox {
    /// Encodes the value of an event. Fails as soon as the encoding exceeds [`BYTES_MAX`], so a
    /// huge value can't exhaust the memory.
    pub(crate) fn encode<'py>(value: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyBytes>> {
        let text = "the events of a call may take at most 4 MiB, and this one alone takes more";
        encode_to_store(value, BYTES_MAX)?.ok_or_else(|| TooLargeError::new_err(text))
    }

    pub(crate) fn add(&self, key: &Key, value: &[u8]) -> PyResult<()> {
        self.0.with(|State { pending, .. }| {
            if pending.len() == EVENTS_MAX {
                let text = format!("a call may emit at most {} events", grouped(EVENTS_MAX));
                return Err(TooLargeError::new_err(text));
            }
            let total_bytes = value.len() + pending.last().map_or(0, |last| last.total_bytes);
            if total_bytes > BYTES_MAX {
                let total = grouped(total_bytes);
                let text =
                    format!("the events of a call may take at most 4 MiB, not {total} bytes");
                return Err(TooLargeError::new_err(text));
            }
            let event = Emitted {
                object: key.object_name(),
                value: Bytes::copy_from_slice(value),
                place: pending.len() as u32,
            };
            pending.push(Pending { event, total_bytes });
            Ok(())
        })
    }

    /// Returns how many events the running unit has emitted so far.
    pub(crate) fn count(&self) -> usize {
        self.0.with(|state| state.pending.len())
    }

    /// Drops the events of the running unit, except for the first `count`.
    pub(crate) fn truncate(&self, count: usize) {
        self.0.with(|state| state.pending.truncate(count));
    }

    /// Ends a unit or a step: publishes its events if it has succeeded, and otherwise drops them.
    pub(super) fn end(&self, has_succeeded: bool) {
        self.0.with(|State { published, pending }| {
            if has_succeeded {
                published.extend(pending.drain(..).map(|pending| pending.event));
            } else {
                pending.clear();
            }
        });
    }

    pub(super) fn take_published(&self) -> Vec<Emitted> {
        self.0.with(|state| std::mem::take(&mut state.published))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.with(|state| state.published.is_empty() && state.pending.is_empty())
    }
}
