//! Turns the `-o` options of `concoord replica`, which name classes or modules, into a list of
//! classes.

use std::path::Path;

use concoord_protocol::classes::Interfaces;

use crate::class_modules;
use crate::exit::Failure;

/// Returns the classes that the `-o` options name, with each module replaced by its classes.
pub(super) fn expand(named: &[String], python: &Path) -> Result<Vec<String>, Failure> {
    class_modules::expand(named, &Interfaces::default(), python)
}

/// Returns the classes to load, given the result of [`expand`].
///
/// `has_code` means that the replica gets the cluster's code from its data folder or from other
/// members. Such a replica must start even if its local Python files are broken, so an error then
/// only causes a warning.
pub(super) fn classes_to_load(
    expanded: Result<Vec<String>, Failure>,
    has_code: bool,
) -> Result<Vec<String>, Failure> {
    match expanded {
        Err(Failure { message, .. }) if has_code => {
            tracing::warn!("this replica runs the cluster's code, and ignores its own: {message}");
            Ok(Vec::new())
        }
        expanded => expanded,
    }
}
