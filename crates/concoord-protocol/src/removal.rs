//! The arguments of [`Operation::Remove`] and [`Operation::Erase`].
//!
//! [`Operation::Remove`]: crate::operation::Operation::Remove
//! [`Operation::Erase`]: crate::operation::Operation::Erase

use crate::value::{Arguments, Value};

/// The keyword argument that forces a removal, if it is `True`.
pub const FORCE: &str = "force";

/// Returns the arguments of a removal. One that `is_forced` goes ahead although the hook
/// `__concoord_removing__` fails.
#[must_use]
pub fn arguments(is_forced: bool) -> Arguments {
    let force = is_forced.then(|| (FORCE.into(), Value::Bool(true)));
    Arguments { positional: Vec::new(), keyword: force.into_iter().collect() }
}
