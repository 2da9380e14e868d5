//! What the built-in objects do differently in protocol version 1.

use concoord_protocol::version::Version;

/// Whether two spellings of a value are different keys, and unequal for `compare_and_set`.
pub(crate) fn distinguishes_spellings(version: Version) -> bool {
    version < Version::V2
}

/// Whether the error for too long a delay says so. Version 1 calls it negative.
pub(crate) fn names_longest_delay(version: Version) -> bool {
    version >= Version::V2
}
