//! What `concoord.open` needs to know of clients and of the system.

use std::path::PathBuf;

use concoord::Error;
use concoord_protocol::builtin::{Declaration, Role, SessionRule};
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyTuple};

use super::exit;

/// Makes all calls of this process to the folder with this address raise `FolderError` with that text.
#[pyfunction]
#[pyo3(signature = (address, text, /))]
pub(crate) fn fail_clients_of_folder(py: Python<'_>, address: &str, text: String) -> PyResult<()> {
    let address = address.parse()?;
    let error = Error::FolderGone(text);
    let clients = exit::clients();
    py.detach(|| clients.into_iter().for_each(|client| client.fail_if_at(address, &error)));
    Ok(())
}

/// Replaces the made-up address of a folder in a text by the folder's path, or by `this folder`.
#[pyfunction]
#[pyo3(signature = (text, /))]
pub(crate) fn without_folder_addresses(text: &str) -> String {
    concoord::without_folder_addresses(text)
}

/// Returns whether a path is on the network file system NFS.
#[pyfunction]
#[pyo3(signature = (path, /))]
#[expect(clippy::needless_pass_by_value, reason = "PyO3 converts only to an owned path")]
pub(crate) fn is_on_nfs(path: PathBuf) -> bool {
    concoord_os::is_on_nfs(&path)
}

/// Returns whether a call of a built-in object may create something that ends with the session, and
/// that the ledger does not record: an ephemeral key, a member, or a lease.
pub(super) fn creates_ephemeral(
    declaration: &Declaration,
    method: &str,
    args: &Bound<'_, PyTuple>,
    kwargs: Option<&Bound<'_, PyDict>>,
) -> PyResult<bool> {
    let parameter = match declaration.session_rule(method) {
        SessionRule::Never => return Ok(false),
        SessionRule::Always => {
            let role = declaration.role(method);
            let is_recorded = declaration.with_methods().is_some()
                && matches!(role, Some(Role::Acquires { .. } | Role::Releases { .. }));
            return Ok(!is_recorded);
        }
        SessionRule::If(parameter) => parameter,
    };
    let declared = declaration.interface().method(method);
    let position = declared.and_then(|it| it.parameters.iter().position(|it| it.name == parameter));
    let argument = match (position, kwargs) {
        (Some(position), _) if position < args.len() => Some(args.get_item(position)?),
        (_, Some(kwargs)) => kwargs.get_item(parameter)?,
        (_, None) => None,
    };
    let Some(argument) = argument else { return Ok(false) };
    // `...` stands for the default, which is false.
    Ok(!argument.is(args.py().Ellipsis()) && argument.is_truthy().unwrap_or(true))
}
