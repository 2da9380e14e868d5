//! Remembers the keys that checkpoints have written since the last comparison with the leader. The next
//! comparison checks these keys first, because a new difference is most likely among them.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use concoord_store::Changes;

/// The most bytes of keys that are remembered. If the record of a further key differs, the comparison
/// must search the whole table.
const BYTES_MAX: usize = 8 << 20;

/// The written keys of each table. Most comparisons need none of them, so they are stored cheaply:
/// appended to one buffer, each preceded by its length.
#[derive(Debug, Default)]
pub(crate) struct WrittenKeys {
    tables: BTreeMap<String, Vec<u8>>,
    bytes: usize,
}

impl WrittenKeys {
    pub(crate) fn add(&mut self, table: &str, changes: &Changes) {
        let packed = self.tables.entry(table.into()).or_default();
        for (key, _) in changes.iter() {
            let Ok(length) = u16::try_from(key.len()) else { continue };
            if self.bytes >= BYTES_MAX {
                return;
            }
            packed.put_u16(length);
            packed.put_slice(key);
            self.bytes += size_of::<u16>() + key.len();
        }
    }

    /// Removes and returns the keys of a table, sorted and without duplicates.
    pub(super) fn take(&mut self, table: &str) -> Vec<Bytes> {
        let mut packed = Bytes::from(self.tables.remove(table).unwrap_or_default());
        let mut keys = Vec::new();
        while packed.has_remaining() {
            let length = packed.get_u16();
            keys.push(packed.split_to(length.into()));
        }
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}
