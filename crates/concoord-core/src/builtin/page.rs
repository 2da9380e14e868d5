//! Reading of large collections, page by page.
//!
//! The size of a result is limited, but that of a collection is not. `page` returns as many items
//! as fit, and the argument `after` for the next page. Each page is consistent by itself. Items
//! that are added or removed between two pages may be missing; every other item is returned exactly
//! once.

use concoord_protocol::limits::STORED_BYTES_MAX;
use concoord_protocol::value::{Exception, SizeLimit, Value};

use crate::object::{BoundCall, Output};

/// Returns the argument `after` of `page`.
///
/// # Errors
/// `TypeError` or `OverflowError` if it is not an int of 64 bits.
pub(super) fn after(call: &BoundCall<'_>) -> Result<u64, Exception> {
    Ok(u64::try_from(call.small_int(0)?.unwrap_or(0)).unwrap_or(0))
}

/// Creates a page with as many of these numbered items as fit.
pub(super) fn of(items: impl Iterator<Item = (u64, Output)>) -> Result<Output, Exception> {
    let mut page = Vec::new();
    let mut bytes = 0;
    let mut last = 0;
    let mut next = Value::None;
    for (number, item) in items {
        bytes += item.encode().map_or(0, |encoded| encoded.len());
        // Each page has at least one item, or readers would make no progress.
        if bytes > STORED_BYTES_MAX && !page.is_empty() {
            next = Value::from(last);
            break;
        }
        page.push(item);
        last = number;
    }
    Ok(Output::tuple([next.into(), Output::list(page.into_iter(), SizeLimit::NONE)?]))
}
