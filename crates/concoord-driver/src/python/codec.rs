//! How arguments reach a method, and how its result leaves the driver. A worker decodes and encodes
//! them, while `LocalObjects` passes Python values. The [`Codec`] hides this difference from the
//! rest of the driver.

use bytes::Bytes;
use concoord_convert::arguments::Arguments;
use concoord_convert::value::{arguments_to_python, encode_raised, encode_result};
use concoord_protocol::call::{Outcome, Refusal};
use concoord_protocol::message::MethodCall;
use concoord_protocol::value;
use concoord_protocol::version::Version;
use pyo3::exceptions::PyBaseException;
use pyo3::prelude::*;

use super::errors::exit_if_out_of_memory;
use super::host::Any;

/// The outcome of a step that has nothing to return. The byte is `None` in CBOR.
pub(crate) const DONE: Outcome = Outcome::Returned(Bytes::from_static(&[0xf6]));

/// Why a unit has no result: its code has raised an exception, or the driver has refused to run it.
pub(crate) enum Failure {
    Raised(PyErr),
    Refused(Refusal),
}

impl Failure {
    pub(crate) fn no_such_method(call: &MethodCall) -> Self {
        Self::Refused(Refusal::NoSuchMethod {
            class: call.object.class.clone(),
            method: call.method.clone(),
        })
    }
}

impl From<Failure> for PyErr {
    /// Converts the failure of a unit that can't be refused. Only client calls, timers and hooks
    /// can be refused, and their callers handle that without this conversion.
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Raised(error) => error,
            Failure::Refused(refusal) => unreachable!("this unit can't be refused: {refusal:?}"),
        }
    }
}

impl From<PyErr> for Failure {
    fn from(error: PyErr) -> Self {
        Self::Raised(error)
    }
}

pub(crate) trait Codec {
    /// Whether a call can be parked, and so get its outcome in a later step.
    fn can_park(&self) -> bool;

    fn arguments<'py>(&self, py: Python<'py>, call: &MethodCall)
    -> Result<Arguments<'py>, Failure>;

    /// Encodes the result of a method. This must happen at once, because the result may be a part
    /// of an object that later calls change.
    fn result(&self, value: &Any<'_>) -> PyResult<Bytes>;

    fn failure(&self, py: Python<'_>, failure: Failure) -> Outcome;

    /// Passes warnings to the caller that gets this outcome.
    fn add_warnings(&self, _: Python<'_>, to: &mut Outcome, warnings: &[String]) -> PyResult<()> {
        to.add_warnings(warnings);
        Ok(())
    }

    fn outcome(&self, py: Python<'_>, result: PyResult<Any<'_>>) -> Outcome {
        match result.and_then(|value| self.result(&value)) {
            Ok(encoded) => Outcome::Returned(encoded),
            Err(error) => self.failure(py, error.into()),
        }
    }

    /// Returns the outcome of a parked call that was woken with `value`. If `value` is an
    /// exception, the call raises it.
    fn woken(&self, value: Any<'_>) -> Outcome {
        let is_raised = value.is_instance_of::<PyBaseException>();
        self.outcome(value.py(), if is_raised { Err(PyErr::from_value(value)) } else { Ok(value) })
    }
}

/// The codec of a worker. It decodes arguments and encodes results for messages, by the rules of
/// this cluster version.
pub(crate) struct Wire(pub(crate) Version);

impl Codec for Wire {
    fn can_park(&self) -> bool {
        true
    }

    fn arguments<'py>(
        &self,
        py: Python<'py>,
        call: &MethodCall,
    ) -> Result<Arguments<'py>, Failure> {
        let decoded = value::Arguments::decode(&call.arguments)
            .map_err(|error| Failure::Refused(Refusal::Malformed(error.to_string())))?;
        let (args, kwargs) = arguments_to_python(py, &decoded)?;
        Ok(Arguments { args, kwargs })
    }

    fn result(&self, value: &Any<'_>) -> PyResult<Bytes> {
        encode_result(value, self.0)
    }

    fn failure(&self, py: Python<'_>, failure: Failure) -> Outcome {
        match failure {
            Failure::Raised(error) => {
                if self.0 >= Version::V3 {
                    exit_if_out_of_memory(py, &error);
                }
                Outcome::Raised(encode_raised(py, &error, self.0))
            }
            Failure::Refused(refusal) => Outcome::Refused(refusal),
        }
    }
}
