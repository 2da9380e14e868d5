//! Runs the calls of a transaction as one step. `_host/transactions.py` saves and restores the
//! objects.

use concoord_protocol::call::Outcome;
use concoord_protocol::message::HostedStep;
use concoord_protocol::transaction;
use pyo3::intern;
use pyo3::prelude::*;

use super::Host;
use crate::worker::notes::{self, Notes};

impl Host<'_> {
    /// Returns the outcome of a transaction. `run` runs one part, and returns `None` if it would wait.
    pub(super) fn run_together(
        &self,
        parts: &[HostedStep],
        mut run: impl FnMut(&HostedStep) -> PyResult<Option<Outcome>>,
    ) -> PyResult<Outcome> {
        let (host, py) = (&self.object, self.object.py());
        let keys: Vec<_> = parts.iter().filter_map(|part| self.key_of(part)).collect();
        host.call_method1(intern!(py, "begin_transaction"), (keys,))?;
        let earlier_notes = Notes::count();
        let outcome = transaction::run(parts, |part| {
            let step = self.begun(part, &mut None)?.0;
            let is_read = host.call_method1(intern!(py, "begin_part"), (step,));
            let is_read = is_read.and_then(|it| it.is_truthy());
            notes::begin_part(
                part.call().expect("each part is a call"),
                matches!(is_read, Ok(true)),
            );
            let outcome = match is_read {
                Ok(_) => run(part)?,
                // The object can't be pickled.
                Err(error) => Some(self.raise(&error)),
            };
            notes::end_part(outcome.as_ref());
            PyResult::Ok((part.label().1, outcome))
        })?;
        let is_committed = matches!(outcome, Outcome::Returned(_));
        host.call_method1(intern!(py, "end_transaction"), (is_committed,))?;
        if !is_committed {
            Notes::undo(earlier_notes);
        }
        Ok(outcome)
    }
}
