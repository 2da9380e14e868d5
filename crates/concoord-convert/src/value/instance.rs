//! Converts instances of dataclasses, models, named tuples and enums. `concoord._values.instances`
//! does the Python part of this work.

use concoord_protocol::value::{Instance, InstanceKind, Value};
use pyo3::exceptions::PyValueError;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyDict, PyList};

use super::{Decoder, Encoder, Unencodable, Written};

/// The attributes of an object, as pairs of a name and a value.
pub(super) type Named<'py> = Vec<(String, Bound<'py, PyAny>)>;

/// An instance as Python takes it apart: its kind, whether it is hashable, whether it is ordered,
/// the module and the name of its class, its fields, and its other attributes.
type Parts<'py> = (usize, bool, bool, String, String, Named<'py>, Named<'py>);

/// Returns the module `concoord._values.instances`. It is cached, because importing it for each
/// instance would take longer than the conversion.
fn in_python(py: Python<'_>) -> PyResult<&Bound<'_, PyModule>> {
    static MODULE: PyOnceLock<Py<PyModule>> = PyOnceLock::new();
    let import = || py.import("concoord._values.instances").map(Bound::unbind);
    Ok(MODULE.get_or_try_init(py, import)?.bind(py))
}

impl<'py> Encoder<'py> {
    /// Writes a dataclass, model, named tuple or enum member. Any other object is tried as a common
    /// value, such as a `deque`.
    pub(super) fn instance(&mut self, object: &Bound<'py, PyAny>, depth: usize) -> Written {
        let py = object.py();
        let records = in_python(py)?;
        let examined = &*self.examined.get_or_insert_with(|| PyDict::new(py));
        let parts = records
            .call_method1(intern!(py, "serialize"), (object, examined))?
            .extract::<Option<Parts<'_>>>()?;
        let Some(parts) = parts else {
            let advice = records.call_method1("advice", (object,))?.extract::<Option<String>>()?;
            return self.common(object, depth, Unencodable::class(&object.get_type(), advice));
        };
        let (kind, hashable, ordered, module, name, fields, uncompared) = parts;
        let kind = *InstanceKind::ALL
            .get(kind)
            .ok_or_else(|| PyValueError::new_err("there are four kinds of instances"))?;
        self.to.begin_instance((kind, hashable, ordered), &module, &name);
        // The receiver finds an enum member by its name. The member's value is only for programs
        // that lack the class, so its `repr` will do if it has no encoding.
        let field = if kind == InstanceKind::Enum { Self::object_or_repr } else { Self::object };
        self.attributes(&fields, depth, field)?;
        self.attributes(&uncompared, depth, Self::object)
    }

    /// Writes the attributes of an object that is nested `depth` deep, and uses `write` for each
    /// value.
    pub(super) fn attributes(
        &mut self,
        attributes: &[(String, Bound<'py, PyAny>)],
        depth: usize,
        write: impl Fn(&mut Self, &Bound<'py, PyAny>, usize) -> Written,
    ) -> Written {
        self.to.begin_map(attributes.len());
        for (name, value) in attributes {
            self.to.str(name);
            write(self, value, depth + 1)
                .map_err(|error| error.inside(depth, || format!("attribute '{name}'")))?;
        }
        Ok(())
    }
}

impl Decoder {
    /// Creates an instance of the named class, if this process has imported that class. Otherwise
    /// creates a stand-in object with the same fields.
    pub(super) fn instance<'py>(
        self,
        py: Python<'py>,
        instance: &Instance,
    ) -> PyResult<Bound<'py, PyAny>> {
        let Instance { kind, hashable, ordered, module, name, fields, uncompared } = instance;
        let kind = InstanceKind::ALL.iter().position(|each| each == kind);
        let fields = self.attributes(py, fields)?;
        let uncompared = self.attributes(py, uncompared)?;
        let is_argument = self == Self::Checking;
        let parts = (kind, hashable, ordered, module, name, fields, uncompared, is_argument);
        in_python(py)?.call_method1(intern!(py, "deserialize"), parts)
    }

    pub(super) fn attributes<'py>(
        self,
        py: Python<'py>,
        attributes: &[(String, Value)],
    ) -> PyResult<Bound<'py, PyList>> {
        let attributes = attributes.iter().map(|(name, value)| Ok((name, self.object(py, value)?)));
        PyList::new(py, attributes.collect::<PyResult<Vec<_>>>()?)
    }
}
