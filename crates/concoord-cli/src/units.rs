//! Parses durations and sizes. All options use these parsers.

use concoord_os::unpadded;
pub(crate) use concoord_os::{parse_duration as duration, parse_seconds as seconds};

/// Parses a size: `4096`, `128MiB`, `1.5 GB`.
pub(crate) fn size(text: &str) -> Option<u64> {
    unpadded(text).parse::<bytesize::ByteSize>().ok().map(|size| size.as_u64())
}
