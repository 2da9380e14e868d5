//! The records of the state machine in the store. They are in one table, and a byte before each key
//! tells their kind.

use concoord_store::{Changes, WholeTable};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::tracked::Tracked;
use crate::error::RestoreError;
pub(crate) use crate::format::upload::TABLE;

/// The kinds of records.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    Session = b's',
    IdempotencyKey = b'k',
    Name = b'n',
    Configured = b'c',
    Object = b'o',
    /// An item of a container. Its key begins with the id of the object.
    Item = b'i',
    Parked = b'p',
    Timer = b't',
    Held = b'h',
    Watch = b'w',
    Watcher = b'v',
    Publisher = b'b',
    Event = b'e',
    Dropped = b'd',
    Numbering = b'l',
    Period = b'a',
    HostedEvent = b'E',
    HostedDropped = b'D',
    HostedNumbering = b'L',
    HostedPeriod = b'A',
    ClassPosition = b'P',
    ClassNumbering = b'N',
    ClassDropped = b'G',
    /// A piece of a batch that an operator is uploading.
    Piece = b'u',
}

impl Kind {
    pub(crate) fn key(self, key: &impl Serialize) -> Vec<u8> {
        postcard::serialize_with_flavor(key, vec![self as u8])
            .expect("encoding into memory can't fail")
    }
}

/// Collects the changes for the checkpoint at an index.
pub(super) struct Saving {
    pub(super) index: u64,
    pub(super) changes: Changes,
}

impl Saving {
    /// Adds the changes of a map.
    pub(super) fn map<K, V>(&mut self, kind: Kind, map: &mut Tracked<K, V>)
    where
        K: Ord + Clone + Serialize,
        V: Serialize,
    {
        map.take_changes(|key, value| self.set(kind, key, value.as_deref()));
    }

    /// Sets a record, or deletes it.
    pub(super) fn set(&mut self, kind: Kind, key: &impl Serialize, value: Option<&impl Serialize>) {
        // These contain results of the worker, which replicas get at different indexes.
        let has_version = !matches!(kind, Kind::Session | Kind::IdempotencyKey)
            && !matches!(
                kind,
                Kind::HostedEvent
                    | Kind::HostedDropped
                    | Kind::HostedNumbering
                    | Kind::HostedPeriod
                    | Kind::ClassPosition
                    | Kind::ClassNumbering
                    | Kind::ClassDropped
            );
        let Some(value) = value else { return self.changes.delete(kind.key(key)) };
        let value = postcard::to_vec(value).expect("encoding into memory can't fail");
        self.changes.put(kind.key(key), if has_version { self.index } else { 0 }, value);
    }
}

/// Reads the records of a checkpoint.
#[derive(Clone, Copy)]
pub(super) struct Loading<'a>(pub(super) &'a WholeTable<'a>);

impl Loading<'_> {
    /// Returns all records of a kind.
    pub(super) fn map<K, V>(self, kind: Kind) -> Result<Tracked<K, V>, RestoreError>
    where
        K: Ord + Clone + DeserializeOwned,
        V: DeserializeOwned,
    {
        let prefix = [kind as u8];
        let entries = self.0.values(&prefix).map(|record| {
            let (key, value) = record?;
            Ok((
                decode_key(&key)?,
                postcard::from_bytes(&value).map_err(RestoreError::InvalidState)?,
            ))
        });
        entries.collect::<Result<_, _>>().map(Tracked::stored)
    }
}

/// Decodes the result of [`Kind::key`].
pub(super) fn decode_key<K: DeserializeOwned>(key: &[u8]) -> Result<K, RestoreError> {
    postcard::from_bytes(key.get(1..).unwrap_or_default()).map_err(RestoreError::InvalidState)
}
