//! How a key space is saved, and how operators see its keys.
//!
//! Each version and each lease is a record. The versions of a key share their number, so an export
//! finds them together.

use bytes::Bytes;
use concoord_protocol::value::Value;

use super::key_requests::Blob;
use super::key_versions::{Change, KeyVersions, Stamp};
use super::leases::LEASE_RECORDS;
use super::{KeyRange, Keyspace, Records, text_or_bytes};
use crate::builtin::tracker::{self, INVALID_ITEMS};
use crate::error::RestoreError;
use crate::object::{Container, ListedItem, Restore, SavedItem};

type Record = ((u64, u64), Bytes);

impl Keyspace {
    pub(super) fn encode_without_items(&self) -> Vec<u8> {
        let mut encoded = tracker::encode(&(self.versions.marks, &self.upkeep));
        // Gaps need cluster version 4. Without them, this is the format of the earlier ones.
        if !self.versions.gaps.is_empty() {
            encoded.extend(tracker::encode(&self.versions.gaps));
        }
        encoded
    }

    pub(super) fn decode(state: &[u8], mut records: Vec<Record>) -> Result<Self, RestoreError> {
        let mut space = Self::default();
        let Self { versions, leases, upkeep, .. } = &mut space;
        let (fixed, gaps) =
            postcard::take_from_bytes(state).map_err(RestoreError::InvalidObject)?;
        (versions.marks, *upkeep) = fixed;
        if !gaps.is_empty() {
            versions.gaps = tracker::decode(gaps)?;
        }
        records.sort_unstable_by_key(|((_, position), _)| *position);
        for ((number, detail), record) in records {
            if number == LEASE_RECORDS {
                leases.insert(detail, &record)?;
            } else {
                versions.insert(number, Change::decode(detail, record)?);
            }
        }
        for change in versions.range(&KeyRange::all(), versions.now()) {
            leases.move_key(change.key(), 0, change.stamp.lease);
        }
        Ok(space)
    }
}

impl Restore for Keyspace {
    fn snapshot(&self) -> Vec<u8> {
        let records: Vec<Record> = self.leases.records().chain(self.versions.records()).collect();
        tracker::encode(&(self.encode_without_items(), records))
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        let (state, records): (Vec<u8>, _) = tracker::decode(snapshot)?;
        *self = Self::decode(&state, records)?;
        Ok(())
    }
}

impl Container for KeyVersions {
    fn size(&self) -> usize {
        self.len()
    }

    fn listed(&self, start: usize) -> Box<dyn Iterator<Item = ListedItem<'_>> + '_> {
        let keys = self.range(&KeyRange::all(), self.now()).skip(start);
        Box::new(keys.map(|change| {
            ListedItem::Entry(encoded(&text_or_bytes(change.key())), encoded(&shown(change)))
        }))
    }

    fn find(&self, key: &Value) -> Option<Bytes> {
        self.find(&key.to::<Blob>()?.0, self.now()).map(|change| encoded(&shown(change)))
    }

    fn is_item(&self, records: &[(Bytes, Bytes)]) -> bool {
        !matches!(present_version(records), Ok(None))
    }

    fn saved(&self, records: &[(Bytes, Bytes)]) -> Result<SavedItem, RestoreError> {
        let change = present_version(records)?.ok_or(INVALID_ITEMS)?;
        let timer = Some(change.stamp.lease.cast_unsigned()).filter(|lease| *lease != 0);
        let key = Some(text_or_bytes(change.key()));
        Ok(SavedItem { key, timer, ..SavedItem::of(shown(&change)) })
    }
}

/// Returns the newest of the records of a key; `None` if that deletes it, and for leases.
fn present_version(records: &[(Bytes, Bytes)]) -> Result<Option<Change>, RestoreError> {
    let mut newest = None;
    Records::load(&mut records.iter().cloned(), |(number, position), record| {
        if number != LEASE_RECORDS {
            newest = newest.take().max(Some((position, record)));
        }
        Ok(())
    })?;
    let change = newest.map(|(position, record)| Change::decode(position, record)).transpose()?;
    Ok(change.filter(|change| !change.is_deletion()))
}

fn shown(change: &Change) -> Value {
    let Stamp { create_revision, mod_revision, version, lease } = change.stamp;
    Value::Map(vec![
        ("value".into(), text_or_bytes(change.value())),
        ("create_revision".into(), create_revision.into()),
        ("mod_revision".into(), mod_revision.into()),
        ("version".into(), version.into()),
        ("lease".into(), lease.into()),
    ])
}

fn encoded(value: &Value) -> Bytes {
    value.encode().expect("the value is flat")
}
