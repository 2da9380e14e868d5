//! Reads an attribute of an instance without a lookup by name, and without any hook of its class.

#![expect(
    unsafe_code,
    reason = "the safe interface would call `__get__` as a method, which is slow"
)]

use std::ptr::null_mut;

use pyo3::exceptions::PyTypeError;
use pyo3::ffi;
use pyo3::prelude::*;

use crate::python::host::Any;

/// A slot of a class, or a similar descriptor, with the C function of its `__get__`.
pub(super) struct Descriptor {
    object: Py<PyAny>,
    get: ffi::descrgetfunc,
}

impl FromPyObject<'_, '_> for Descriptor {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        // SAFETY: the type is alive, and this slot has either null or a `descrgetfunc`.
        let get = unsafe {
            let slot = ffi::PyType_GetSlot(object.get_type_ptr(), ffi::Py_tp_descr_get);
            std::mem::transmute::<*mut std::ffi::c_void, Option<ffi::descrgetfunc>>(slot)
        };
        let get = get.ok_or_else(|| PyTypeError::new_err("a descriptor needs __get__"))?;
        Ok(Self { object: object.to_owned().unbind(), get })
    }
}

impl Descriptor {
    pub(super) fn read<'py>(&self, value: &Any<'py>) -> PyResult<Any<'py>> {
        // SAFETY: `get` belongs to the type of `object`. It checks the type of `value`, and returns
        // a new reference, or null with an exception.
        unsafe {
            let found = (self.get)(self.object.as_ptr(), value.as_ptr(), null_mut());
            Bound::from_owned_ptr_or_err(value.py(), found)
        }
    }
}
