//! The timeouts of waiting methods, with the rules of Python for each kind of object.

use concoord_protocol::value::{Exception, Value};

use crate::object::{BoundCall, Seconds};
use crate::object::{Context, Reply};

/// Python's locks refuse finite timeouts from this value on. An infinite timeout means forever
/// here.
const TIMEOUT_SECONDS_MAX: f64 = 9_223_372_037.0;

/// How long a call may wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitTimeout {
    /// The call does not wait.
    None,
    Ms(u64),
    Forever,
}

impl WaitTimeout {
    /// Returns the timeout of `acquire(blocking=True, timeout=-1)`, as for Python's locks. `at` is
    /// the position of `blocking`.
    ///
    /// # Errors
    /// The exceptions that Python raises for invalid timeouts, and for a timeout without
    /// `blocking`.
    pub(crate) fn of_lock(call: &BoundCall<'_>, at: usize) -> Result<Self, Exception> {
        if let Some(Value::Float(seconds)) = call.value(at + 1)
            && (TIMEOUT_SECONDS_MAX..f64::INFINITY).contains(seconds)
        {
            return Err(Exception::builtin("OverflowError", "timeout value is too large"));
        }
        let words = match (call.truth(at, true), call.seconds(at + 1)?) {
            (true, None | Some(Seconds::MinusOne | Seconds::Forever)) => return Ok(Self::Forever),
            (true, Some(Seconds::Ms(0))) => return Ok(Self::None),
            (true, Some(Seconds::Ms(ms))) => return Ok(Self::Ms(ms)),
            (_, Some(Seconds::Negative)) => "timeout value must be positive",
            (false, None | Some(Seconds::MinusOne)) => return Ok(Self::None),
            (false, Some(_)) => "can't specify a timeout for a non-blocking call",
        };
        Err(Exception::builtin("ValueError", words))
    }

    /// Returns the timeout of `acquire(blocking=True, timeout=None)`, as for Python's semaphores.
    ///
    /// # Errors
    /// The `ValueError` that Python raises for a timeout without `blocking`.
    pub(crate) fn of_semaphore(call: &BoundCall<'_>) -> Result<Self, Exception> {
        let timeout = call.value(1).filter(|timeout| **timeout != Value::None);
        match (call.truth(0, true), timeout) {
            (true, _) => Self::of_wait(call, 1),
            (false, None) => Ok(Self::None),
            (false, Some(_)) => {
                let words = "can't specify timeout for non-blocking acquire";
                Err(Exception::builtin("ValueError", words))
            }
        }
    }

    /// Returns the timeout of `wait(timeout=None)`. If it is zero or negative, the call does not
    /// wait.
    ///
    /// # Errors
    /// `TypeError` if the timeout is no number.
    pub(crate) fn of_wait(call: &BoundCall<'_>, at: usize) -> Result<Self, Exception> {
        Ok(match call.seconds(at)? {
            None | Some(Seconds::Forever) => Self::Forever,
            Some(Seconds::MinusOne | Seconds::Negative | Seconds::Ms(0)) => Self::None,
            Some(Seconds::Ms(ms)) => Self::Ms(ms),
        })
    }

    /// Parks the call of this step until the timeout. `join` adds it to the wait queue. If the call
    /// may not wait, it returns False instead.
    pub(crate) fn wait(self, context: &Context<'_>, join: impl FnOnce()) -> Reply {
        let until = match self {
            Self::None => return Reply::Value(Value::Bool(false)),
            Self::Ms(ms) => Some(context.after(ms)),
            Self::Forever => None,
        };
        join();
        Reply::Parked { until }
    }
}
