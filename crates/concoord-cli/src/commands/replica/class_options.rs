//! Which classes the options `-o` name.

use std::path::Path;

use concoord_protocol::classes::Interfaces;

use crate::class_modules;
use crate::exit::Failure;

/// Returns the classes, also those of modules. A replica that `has_code` from its folder or from other
/// members must start even if the local files are broken.
pub(super) fn classes_to_load(
    named: &[String],
    python: &Path,
    has_code: bool,
) -> Result<Vec<String>, Failure> {
    match class_modules::expand(named, &Interfaces::default(), python) {
        Err(Failure { message, .. }) if has_code => {
            tracing::warn!("this replica runs the cluster's code, and ignores its own: {message}");
            Ok(Vec::new())
        }
        expanded => expanded,
    }
}
