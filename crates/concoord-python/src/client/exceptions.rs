//! Converts the errors of the client to the exceptions of `concoord.exception`.

use concoord::{Error, Loss, Refusal, without_folder_addresses};
use concoord_convert::value::Decoder;
use concoord_protocol::transaction::failed_call;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyType;

pub(crate) fn to_exception(py: Python<'_>, error: &Error) -> PyErr {
    let name = match error {
        Error::Raised(exception) => {
            let Some((position, inner)) = failed_call(exception) else {
                return Decoder::Lenient.raise(py, exception);
            };
            // A call of a transaction has failed. Give its exception the traceback from the
            // replica, as if the call had been made alone.
            let inner = Decoder::Lenient.raise(py, inner).into_value(py);
            let module = py.import("concoord.exception");
            let failure = module.and_then(|it| it.call_method1("FailedCall", (position, inner)));
            return failure.map_or_else(|error| error, PyErr::from_value);
        }
        Error::Encode(error) => return PyValueError::new_err(error.to_string()),
        Error::Bootstrap(_) => "BootstrapError",
        Error::Unreachable { .. } => "UnreachableError",
        Error::Lost { .. } => "LockLost",
        Error::Overloaded { .. } => "OverloadedError",
        Error::TimedOut { .. } | Error::Interrupted => "CallTimeoutError",
        Error::SessionExpired | Error::Refusal(Refusal::SessionExpired) => "SessionExpiredError",
        Error::Refusal(Refusal::NoSuchMethod { .. }) => "NoSuchMethodError",
        Error::Refusal(Refusal::Fenced { .. }) => "FenceError",
        Error::Refusal(Refusal::Cancelled) => "CallCancelledError",
        Error::Refusal(Refusal::ObjectCrashed) => "ObjectCrashedError",
        Error::Refusal(Refusal::TooLarge { .. }) | Error::TooLarge { .. } => "TooLargeError",
        Error::Refusal(Refusal::Denied(_)) | Error::Denied(_) => "AccessDeniedError",
        Error::FolderGone(_) => "FolderError",
        Error::Refusal(_) | Error::Refused(_) => "RefusedError",
        Error::Decode(_) => "ConcoordError",
        Error::Closed => "ClosedError",
        _ => "ConcoordError",
    };
    let class = py.import("concoord.exception").and_then(|module| module.getattr(name));
    match class.and_then(|class| Ok(class.cast_into::<PyType>()?)) {
        Ok(class) => {
            if let Error::Lost { why, .. } = error {
                return PyErr::from_type(class, (error.to_string(), reason(*why)));
            }
            PyErr::from_type(class, (without_folder_addresses(&error.to_string()),))
        }
        Err(error) => error,
    }
}

/// The value of `LockLost.reason`.
const fn reason(loss: Loss) -> &'static str {
    match loss {
        Loss::SessionEnded => "session ended",
        Loss::Released => "released",
        Loss::GivenUp => "given up",
        Loss::ReleaseUnanswered => "release unanswered",
        Loss::Forked => "forked",
    }
}
