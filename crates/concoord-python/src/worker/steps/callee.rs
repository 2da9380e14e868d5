//! What a step calls, as Python objects. Consecutive calls of the same method on the same object
//! reuse them.

use pyo3::prelude::*;
use pyo3::types::{PyDict, PyString, PyTuple};

/// The class and the name under which the host has an object.
pub(super) type Key<'a> = (&'a str, &'a str);

/// The object and the method of a step.
pub(in crate::worker) struct Callee<'a, 'py> {
    names: (Option<Key<'a>>, &'a str),
    /// `None` unless a client calls an object.
    pub(super) key: Option<Bound<'py, PyTuple>>,
    pub(super) method: Bound<'py, PyString>,
    /// The function of the method, if it needs nothing but its object and its arguments.
    pub(super) plain: Option<Bound<'py, PyAny>>,
}

impl<'a, 'py> Callee<'a, 'py> {
    /// `plain_methods` is that attribute of the host.
    pub(super) fn new(
        key: Option<Key<'a>>,
        method: &'a str,
        plain_methods: &Bound<'py, PyDict>,
    ) -> PyResult<Self> {
        let (py, names) = (plain_methods.py(), (key, method));
        let method = PyString::new(py, method);
        let Some((class, name)) = key else {
            return Ok(Self { names, key: None, method, plain: None });
        };
        let class = PyString::new(py, class);
        let plain = plain_methods.get_item((&class, &method))?;
        Ok(Self { names, key: Some((class, name).into_pyobject(py)?), method, plain })
    }

    pub(super) fn can_reuse_for(&self, key: Option<Key<'_>>, method: &str) -> bool {
        self.names.0.zip(key).is_some_and(|(own, key)| is_same(own, key)) && self.names.1 == method
    }
}

/// Compares two keys. Names are compared byte by byte, because `==` calls `memcmp` even for an empty
/// name, which is slow with AVX-512.
pub(super) fn is_same(one: Key<'_>, other: Key<'_>) -> bool {
    one.1.bytes().eq(other.1.bytes()) && one.0 == other.0
}
