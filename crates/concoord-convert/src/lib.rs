//! Converts between Python objects and the types of the protocol.
//!
//! The bindings of the client and the worker's driver both use this crate, so a value means the same
//! at both ends of a call.

pub mod arguments;
pub mod interface;
mod old_versions;
pub mod value;

use pyo3::prelude::*;

/// Adds the functions that encode and decode values to the extension module.
pub fn add_to(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_function(wrap_pyfunction!(value::basic_size, module)?)?;
    module.add_function(wrap_pyfunction!(value::decode, module)?)?;
    module.add_function(wrap_pyfunction!(value::decode_event, module)?)?;
    module.add_function(wrap_pyfunction!(value::encode, module)?)?;
    module.add_function(wrap_pyfunction!(value::encode_to_store, module)?)?;
    module.add_function(wrap_pyfunction!(value::encode_within, module)?)?;
    module.add_function(wrap_pyfunction!(value::plain_json, module)?)?;
    Ok(())
}
