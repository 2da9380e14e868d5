//! A temporary store, for records that may not fit into memory.

use concoord_sqlite::Scratch;
use concoord_store::Store;

use crate::exit::Failure;

/// Returns an empty store whose files have no names, so that no copy of the data outlives the process.
pub(crate) fn scratch_store() -> Result<Store, Failure> {
    Store::open(Scratch::new().map_err(no_room)?).map_err(no_room)
}

pub(crate) fn no_room(error: impl std::fmt::Display) -> Failure {
    Failure::failed(format!(
        "the temporary folder can't be used ({error}): name another one in TMPDIR"
    ))
}
