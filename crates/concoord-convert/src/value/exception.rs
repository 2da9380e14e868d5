//! Converts exceptions. An exception is encoded as the name of its class, its arguments and its
//! attributes. `concoord._values.exceptions` does the Python part of this work. It never imports a
//! module that the sender names.

use concoord_protocol::value::{Collection, Exception, ExceptionDetails};
use pyo3::exceptions::PyBaseException;
use pyo3::prelude::*;

use super::instance::Named;
use super::{Decoder, Encoder, Written};

/// What an exception consists of, without its traceback.
#[derive(FromPyObject)]
pub(super) struct Parts<'py> {
    #[pyo3(item(0))]
    pub(super) module: String,
    #[pyo3(item(1))]
    pub(super) name: String,
    #[pyo3(item(2))]
    pub(super) args: Vec<Bound<'py, PyAny>>,
    /// The names of the built-in classes from which the exception's class inherits.
    #[pyo3(item(3))]
    pub(super) bases: Vec<String>,
    #[pyo3(item(4))]
    pub(super) attributes: Named<'py>,
}

impl<'py> Parts<'py> {
    pub(super) fn of(exception: &Bound<'py, PyBaseException>) -> PyResult<Self> {
        let records = exception.py().import("concoord._values.exceptions")?;
        records.call_method1("serialize_exception", (exception,))?.extract()
    }
}

impl<'py> Encoder<'py> {
    /// Writes an exception that is an argument or a result. All of its arguments and attributes
    /// must have an encoding.
    pub(super) fn exception(
        &mut self,
        exception: &Bound<'py, PyBaseException>,
        depth: usize,
    ) -> Written {
        self.exception_parts(&Parts::of(exception)?, depth, Self::object, String::new)
    }

    /// Writes an exception, and uses `write` for each of its arguments and attributes. Calls
    /// `traceback` only after the arguments have proved to fit the size limit, because the
    /// traceback's text contains them too.
    pub(super) fn exception_parts(
        &mut self,
        parts: &Parts<'py>,
        depth: usize,
        write: impl Fn(&mut Self, &Bound<'py, PyAny>, usize) -> Written,
        traceback: impl FnOnce() -> String,
    ) -> Written {
        self.to.begin_exception(&parts.module, &parts.name);
        self.to.begin(Collection::List, parts.args.len());
        for (index, argument) in parts.args.iter().enumerate() {
            write(self, argument, depth + 1)
                .map_err(|error| error.inside(depth, || format!("args[{index}]")))?;
        }
        self.to.check(1)?;
        self.to.str(&traceback());
        self.to.begin(Collection::List, parts.bases.len());
        for base in &parts.bases {
            self.to.str(base);
        }
        self.attributes(&parts.attributes, depth, write)
    }
}

impl Decoder {
    /// Converts an exception. If the class is unknown here, this creates a `RemoteError`.
    pub(super) fn exception<'py>(
        self,
        py: Python<'py>,
        exception: &Exception,
    ) -> PyResult<Bound<'py, PyAny>> {
        let Exception { module, name, args, traceback, details } = exception;
        let none = ExceptionDetails::default();
        let ExceptionDetails { bases, attributes } = details.as_deref().unwrap_or(&none);
        let attributes = self.attributes(py, attributes)?;
        let parts = (module, name, self.tuple(py, args)?, bases, attributes, traceback);
        py.import("concoord._values.exceptions")?.call_method1("deserialize_exception", parts)
    }

    /// Converts an exception that a method has raised on a replica into the error that the client
    /// raises. The error's `__cause__` has the traceback from the replica.
    pub fn raise(self, py: Python<'_>, exception: &Exception) -> PyErr {
        let error = match self.exception(py, exception) {
            Ok(object) => PyErr::from_value(object),
            Err(error) => return error,
        };
        let cause = |text: &str| -> PyResult<PyErr> {
            let class = py.import("concoord.exception")?.getattr("RemoteTraceback")?;
            Ok(PyErr::from_value(class.call1((text,))?))
        };
        if !exception.traceback.is_empty()
            && let Ok(cause) = cause(&exception.traceback)
        {
            error.set_cause(py, Some(cause));
        }
        error
    }
}
