//! The extension module of the Python package. The rest of the package is in `python/concoord`,
//! at the top of the repository.
//!
//! ```text
//! proxy ─ client ─▶ the Rust client, without the interpreter
//! local object ─ client::local_object ─▶ the built-in objects, as on replicas
//! ```
//!
//! Each module is a thin layer: it converts values, releases the interpreter, calls Rust code, and
//! raises exceptions. The extension module also contains the crates `concoord-convert`, which converts
//! the values, and `concoord-driver`, which runs hosted objects.

mod cli;
mod client;
mod old_versions;

use pyo3::prelude::*;

#[pymodule]
mod _concoord {
    use std::path::PathBuf;

    use pyo3::exceptions::PyValueError;
    use pyo3::prelude::*;
    use pyo3::types::{PyString, PyTuple};

    #[pymodule_export]
    use super::cli::run;
    #[pymodule_export]
    use super::client::Client;
    #[pymodule_export]
    use super::client::exit::{before_fork, close_all};
    #[pymodule_export]
    use super::client::folders::{fail_clients_of_folder, is_on_nfs, without_folder_addresses};
    #[pymodule_export]
    use super::client::gather::Gather;
    #[pymodule_export]
    use super::client::history_page::{OtherReplicas, history_page};
    #[pymodule_export]
    use super::client::local_object::{LocalObject, builtin_interface, builtin_roles};
    #[pymodule_export]
    use super::client::loop_calls::LoopCalls;
    #[pymodule_export]
    use super::client::native_method::NativeMethod;
    #[pymodule_export]
    use super::client::sent_calls::SentCalls;
    #[pymodule_export]
    use super::client::unsent_calls::UnsentCalls;
    #[pymodule_export]
    use super::old_versions::convert_old_object;

    /// Returns the ids of the processes that a thread has started, and of their descendants.
    #[pyfunction]
    fn descendants_of_thread(py: Python<'_>, thread: u32) -> Vec<u32> {
        py.detach(|| concoord_os::descendants_of_thread(thread))
    }

    /// Returns whether a bootstrap has an IP address, or a name whose look-up finds one in time.
    #[pyfunction]
    fn has_address(py: Python<'_>, bootstrap: &str, timeout_seconds: u64) -> bool {
        let timeout = std::time::Duration::from_secs(timeout_seconds);
        let parsed = bootstrap.parse::<concoord::Bootstrap>();
        py.detach(|| parsed.and_then(|it| it.look_up(timeout)).is_ok())
    }

    /// Returns whether a text names a data folder, and not the addresses of replicas.
    #[pyfunction]
    #[pyo3(signature = (place, /))]
    fn names_folder(place: &Bound<'_, PyString>) -> bool {
        concoord_os::names_folder(&place.to_string_lossy())
    }

    /// Raises `ValueError` for a path with quotes or blanks around it.
    #[pyfunction]
    #[pyo3(signature = (path, /))]
    fn check_path(path: &Bound<'_, PyAny>) -> PyResult<()> {
        let path: PathBuf = path.extract()?;
        concoord_os::check_path(&path).map_err(|advice| {
            PyValueError::new_err(format!("{:?}: {advice}", path.to_string_lossy()))
        })
    }

    /// Returns the seconds of a duration that is written as text; `None` if the text is invalid.
    #[pyfunction]
    #[pyo3(signature = (text, /))]
    fn parse_seconds(text: &Bound<'_, PyString>) -> Option<f64> {
        // `as_secs_f64` rounds twice, and would return 1.1400000000000001 for `1.14s`.
        concoord_os::parse_seconds(&text.to_string_lossy()).map(|it| it.as_nanos() as f64 / 1e9)
    }

    #[pymodule_init]
    fn init(module: &Bound<'_, PyModule>) -> PyResult<()> {
        concoord_convert::add_to(module)?;
        concoord_driver::add_to(module)?;
        module.add("__version__", env!("CARGO_PKG_VERSION"))?;
        module.add("IS_PORTABLE", concoord_os::IS_PORTABLE)?;
        module.add("OPEN_FILES_FOLDER", concoord_os::OPEN_FILES_FOLDER)?;
        module.add("SOURCE_BYTES_MAX", concoord_protocol::limits::SOURCE_BYTES_MAX)?;
        module.add("FINGERPRINT_BYTES_MAX", concoord_protocol::limits::FINGERPRINT_BYTES_MAX)?;
        module.add("POLL_WAIT_SECONDS", concoord_protocol::message::POLL_WAIT_MAX.as_secs_f64())?;
        module.add("TRANSACTION_CALLS_MAX", concoord_protocol::limits::TRANSACTION_CALLS_MAX)?;
        module.add("JSON_MARK", concoord_protocol::json_mark::JSON_MARK)?;
        let classes: Vec<_> = concoord_protocol::builtin::class_names().collect();
        module.add("BUILTIN_CLASSES", classes)?;
        let special = PyTuple::new(module.py(), concoord_protocol::interface::SPECIAL_METHODS)?;
        module.add("SPECIAL_METHODS", special)
    }
}
