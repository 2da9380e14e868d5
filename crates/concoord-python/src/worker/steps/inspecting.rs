//! Shows operators the state of a hosted object, and what it waits for.

use concoord_protocol::call::Outcome;
use concoord_protocol::message::MethodCall;
use concoord_protocol::state_part::{PathStep, StatePart};
use concoord_protocol::value::Value;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;

use super::Host;

impl Host<'_> {
    /// Returns a part of the state of the object of a call; `None` if there is no such object.
    pub(super) fn state(
        &self,
        call: &MethodCall,
        part: &StatePart,
        clock_start_ms: i64,
    ) -> Option<Outcome> {
        let py = self.object.py();
        let path = part.path.iter().map(|step| match step {
            PathStep::Position(position) => position.into_bound_py_any(py),
            PathStep::Name(name) => name.into_bound_py_any(py),
        });
        self.found(path.collect::<PyResult<Vec<_>>>().and_then(|path| {
            let arguments = (self.key(&call.object), clock_start_ms, path, part.offset);
            self.object.call_method1("show_state", arguments)
        }))
    }

    /// Adds the timers, holders and waiters to a description; `None` if there is no such object.
    pub(super) fn with_waits(
        &self,
        call: &MethodCall,
        described: &Outcome,
        clock_start_ms: i64,
    ) -> Option<Outcome> {
        let arguments = (self.key(&call.object), clock_start_ms);
        let waits = self.found(self.object.call_method1("show_waits", arguments))?;
        let (Some(mut fields), Some(added)) = (fields_of(described), fields_of(&waits)) else {
            return Some(waits);
        };
        for (key, value) in added {
            match (fields.iter_mut().find(|(known, _)| *known == key), value) {
                // The replica has counted the parked calls of watchers.
                (Some((_, Value::Int(count))), Value::Int(more)) => *count += more,
                (Some((_, known)), value) => *known = value,
                (None, value) => fields.push((key, value)),
            }
        }
        Some(Outcome::Returned(Value::Map(fields).encode().expect("it is flat")))
    }

    fn found(&self, result: PyResult<Bound<'_, PyAny>>) -> Option<Outcome> {
        let encoded = result.and_then(|shown| {
            (!shown.is_none())
                .then(|| crate::value::encode_result(&shown, self.version))
                .transpose()
        });
        encoded.map_or_else(|error| Some(self.raise(&error)), |it| it.map(Outcome::Returned))
    }
}

fn fields_of(outcome: &Outcome) -> Option<Vec<(Value, Value)>> {
    let Outcome::Returned(encoded) = outcome else { return None };
    if let Ok(Value::Map(fields)) = Value::decode(encoded) { Some(fields) } else { None }
}
