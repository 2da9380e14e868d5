//! The error for an object that can't be encoded.

use concoord_protocol::limits::VALUE_DEPTH_MAX;
use concoord_protocol::value::{TooLarge, ValueError};
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyType;

/// Why an object can't be encoded, and where it is in the argument.
#[derive(Debug)]
pub(super) struct Unencodable {
    /// Where the object is within the whole value, such as "item 3" in "argument 1". The innermost
    /// step comes first.
    path: Vec<String>,
    reason: Reason,
}

#[derive(Debug)]
enum Reason {
    /// The type has no encoding.
    Type(String),
    /// The type has an encoding, but this value has none.
    Value(String),
    /// A Python method of the object raised an exception.
    Raised(PyErr),
    /// The whole value is too large.
    TooLarge(TooLarge),
}

impl Unencodable {
    const fn new(reason: Reason) -> Self {
        Self { path: Vec::new(), reason }
    }

    pub(super) fn value(reason: impl Into<String>) -> Self {
        Self::new(Reason::Value(reason.into()))
    }

    pub(super) fn too_deep() -> Self {
        Self::value(format!("it contains itself, or nests deeper than {VALUE_DEPTH_MAX} levels"))
    }

    /// Creates the error for a type without an encoding. If the type is a subclass of a type that
    /// has an encoding, the message says how to convert the object. Otherwise the message includes
    /// `advice`.
    pub(super) fn class(class: &Bound<'_, PyType>, advice: Option<String>) -> Self {
        const PLAIN: [&str; 9] =
            ["int", "str", "float", "bytes", "list", "tuple", "dict", "set", "frozenset"];
        let name = type_name(class);
        let plain = class.mro().iter().find_map(|base| {
            let base = type_name(base.cast::<PyType>().ok()?);
            PLAIN.into_iter().find(|plain| *plain == base)
        });
        let advice = plain.map(|plain| format!("convert it with {plain}(...)")).or(advice);
        Self::new(Reason::Type(match advice {
            Some(advice) => format!("cannot encode {name}: {advice}"),
            None => format!("cannot encode {name}"),
        }))
    }

    /// Returns the text of an error that [`Self::class`] has created.
    pub(super) fn reason_of_type(&self) -> &str {
        if let Reason::Type(reason) = &self.reason { reason } else { "" }
    }

    /// Returns the size of the value, if the error is that the value is too large.
    pub(super) const fn too_large(&self) -> Option<TooLarge> {
        if let Reason::TooLarge(size) = self.reason { Some(size) } else { None }
    }

    /// Adds to the error's path the container or argument in which the object lies.
    pub(super) fn within(mut self, step: impl Into<String>) -> Self {
        self.path.push(step.into());
        self
    }

    /// As [`Self::within`], but only for the outermost `STEPS_MAX` levels: the path into a cycle
    /// would otherwise have 96 steps. An error about the total size gets no path, because no single
    /// part is to blame.
    pub(super) fn inside(self, depth: usize, step: impl FnOnce() -> String) -> Self {
        const STEPS_MAX: usize = 8;
        if depth < STEPS_MAX && self.too_large().is_none() { self.within(step()) } else { self }
    }

    /// Converts the error to a `TypeError`, or to a `ValueError` if the type has an encoding.
    /// `too_large` creates the error for the size.
    pub(super) fn raise(self, py: Python<'_>, too_large: impl FnOnce(TooLarge) -> PyErr) -> PyErr {
        let at = self.path.iter().rev().map(String::as_str).collect::<Vec<_>>().join(", ");
        let say = |reason: &str| match at.as_str() {
            "" => reason.to_owned(),
            at => format!("{at}: {reason}"),
        };
        match self.reason {
            Reason::Type(reason) => PyTypeError::new_err(say(&reason)),
            Reason::Value(reason) => PyValueError::new_err(say(&reason)),
            Reason::Raised(cause) => {
                let error = PyTypeError::new_err(say(&format!("cannot encode it: {cause}")));
                error.set_cause(py, Some(cause));
                error
            }
            Reason::TooLarge(size) => too_large(size),
        }
    }
}

impl From<PyErr> for Unencodable {
    fn from(error: PyErr) -> Self {
        Self::new(Reason::Raised(error))
    }
}

impl From<TooLarge> for Unencodable {
    fn from(size: TooLarge) -> Self {
        Self::new(Reason::TooLarge(size))
    }
}

impl From<ValueError> for Unencodable {
    fn from(error: ValueError) -> Self {
        Self::value(error.to_string())
    }
}

/// The `repr` of a key for error messages, shortened.
pub(super) fn brief(key: &Bound<'_, PyAny>) -> String {
    const CHARS_MAX: usize = 40;
    let Ok(repr) = key.repr() else { return type_name(&key.get_type()) };
    let repr = repr.to_string_lossy();
    match repr.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{}...", repr.get(..end).unwrap_or_default()),
        None => repr.into_owned(),
    }
}

/// Returns `module.Class`, or only `Class` for a built-in type.
fn type_name(class: &Bound<'_, PyType>) -> String {
    class.fully_qualified_name().map_or_else(|_| "an object".into(), |name| name.to_string())
}
