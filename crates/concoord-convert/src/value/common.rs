//! Encodes *common values*: widely used types for which the encoding has no type of its own, such
//! as a `deque`, a `range` or an array. Each is encoded as an instance of a class in a reserved
//! module. `concoord._values.common` takes these values apart.

use concoord_protocol::value::InstanceKind;
use concoord_protocol::value::common::{ERROR, MODULE};
use pyo3::prelude::*;

use super::instance::Named;
use super::{Encoder, Unencodable, Written};

/// How the encoder treats common values, such as a `deque`. Releases before 2.3 can't decode them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Common {
    Refused,
    Sent,
    /// Common values are encoded, each with an error message attached. An older client gets that
    /// error instead of the result.
    WithError,
}

/// A common value, taken apart into named fields. `Parts` in `concoord._values.common` describes
/// the fields.
#[derive(FromPyObject)]
struct Parts<'py> {
    name: String,
    fields: Named<'py>,
    is_hashable: bool,
    is_number: bool,
}

impl<'py> Encoder<'py> {
    /// Writes an object that is not a dataclass, a model or the like, if it is a common value such
    /// as a `deque`. Otherwise returns the error `refusal`.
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
        // Check the size before taking the value apart. A view, or an array whose strides are 0,
        // takes little memory itself, but its parts may be huge.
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
