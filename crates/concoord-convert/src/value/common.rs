//! Encodes common values, such as a `deque`. `concoord._values.common` has the part in Python.

use concoord_protocol::value::InstanceKind;
use concoord_protocol::value::common::{ERROR, MODULE};
use pyo3::prelude::*;

use super::instance::Named;
use super::{Encoder, Unencodable, Written};

/// Whether common values have an encoding.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Common {
    Refused,
    Sent,
    /// Each has the error that an older client gets in place of the result.
    WithError,
}

/// See `Parts` in Python.
#[derive(FromPyObject)]
struct Parts<'py> {
    name: String,
    fields: Named<'py>,
    is_hashable: bool,
    is_number: bool,
}

impl<'py> Encoder<'py> {
    /// Writes an object that is no instance of a class of values. `refusal` is the error if it is not
    /// common either.
    pub(super) fn common(
        &mut self,
        object: &Bound<'py, PyAny>,
        depth: usize,
        refusal: Unencodable,
    ) -> Written {
        let py = object.py();
        let module = py.import("concoord._values.common")?;
        let plain = module.call_method1("unfrozen", (object,))?;
        if !plain.is(object) {
            return self.object(&plain, depth);
        }
        if self.common == Common::Refused {
            return Err(refusal);
        }
        // A view, or an array whose strides are 0, takes less memory than its parts will.
        let least_bytes = module.call_method1("least_bytes", (object,))?;
        let Some(least_bytes) = least_bytes.extract::<Option<usize>>()? else {
            return Err(refusal);
        };
        self.to.check(least_bytes)?;
        let parts = module.call_method1("take_apart", (object,))?.extract::<Parts<'_>>()?;
        let kind = if parts.is_number { InstanceKind::ValueEnum } else { InstanceKind::Dataclass };
        self.to.begin_instance((kind, parts.is_hashable, false), MODULE, &parts.name);
        self.attributes(&parts.fields, depth, Self::object)?;
        if self.common == Common::WithError {
            self.to.begin_map(1);
            self.to.str(ERROR);
            self.to.str(refusal.reason_of_type());
        } else {
            self.to.begin_map(0);
        }
        Ok(())
    }
}
