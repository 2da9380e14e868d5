//! Reads ranges and changes. A result that does not fit into a reply says where it continues.

use std::cmp::Ordering;

use concoord_protocol::value::{Exception, Value};

use super::key_requests::{self, EntryPart, Range, Rest, or_default};
use super::key_versions::{At, Change, KeyVersions, Stamp};
use crate::object::BoundCall;

/// Bytes of entries after which a result is full. The last entry may add twice
/// [`ENTRY_BYTES_MAX`](super::ENTRY_BYTES_MAX), and the reply still fits.
const RESULT_FULL_BYTES: usize = 512 << 10;

/// Maximum bytes of an encoded entry besides its key and its value.
const ENTRY_OVERHEAD_BYTES: usize = 56;

/// Maximum number of changes that one call looks at.
const CHANGES_MAX: usize = 20_000;

/// A result that is a dict.
#[derive(Default)]
pub(super) struct Fields(Vec<(Value, Value)>);

impl Fields {
    pub(super) fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.0.push((name.into(), value.into()));
        self
    }

    pub(super) fn with_revision(self, revision: i64) -> Value {
        self.with("revision", revision).into()
    }
}

impl From<Fields> for Value {
    fn from(fields: Fields) -> Self {
        Self::Map(fields.0)
    }
}

/// The bytes of entries in the result of a call.
#[derive(Default)]
pub(super) struct Room(usize);

impl Room {
    const fn is_full(&self) -> bool {
        self.0 >= RESULT_FULL_BYTES
    }

    /// Takes a key, unless the result is full.
    pub(super) fn key(&mut self, key: &[u8]) -> Option<Value> {
        (!self.is_full()).then(|| {
            self.0 += key.len() + ENTRY_OVERHEAD_BYTES;
            key.into()
        })
    }

    fn entry(&mut self, change: &Change, has_value: bool) -> Value {
        let value_bytes = if has_value { change.value().len() } else { 0 };
        self.0 += change.key().len() + value_bytes + ENTRY_OVERHEAD_BYTES;
        change.entry(has_value)
    }
}

impl EntryPart {
    /// Returns this part of an entry, as bytes or as a number.
    pub(super) fn of(self, change: &Change) -> (&[u8], i64) {
        match self {
            Self::Key => (change.key(), 0),
            Self::Value => (change.value(), 0),
            Self::CreateRevision => (&[], change.stamp.create_revision),
            Self::ModRevision => (&[], change.stamp.mod_revision),
            Self::Version => (&[], change.stamp.version),
            Self::Lease => (&[], change.stamp.lease),
        }
    }
}

/// Returns the result of a range whose revision was checked. `now` is the present state.
pub(super) fn range(versions: &KeyVersions, range: &Range, now: At, room: &mut Room) -> Fields {
    let (at, mut after) = match (&range.rest, range.revision) {
        (Some(rest), _) => (rest.at, rest.after.as_deref()),
        (None, ..=0) => (now, None),
        (None, revision) => (At { revision, position: 0 }, None),
    };
    let mut fields = Fields::default();
    if range.rest.is_none() {
        fields = fields.with("count", versions.range(&range.keys, at).count());
    }
    if range.limit == 0 {
        return fields;
    }
    let mut selected = selected(versions, range, at, after).peekable();
    let mut entries = Vec::new();
    while entries.len() < range.limit
        && !room.is_full()
        && let Some(change) = selected.next()
    {
        entries.push(room.entry(change, range.has_values));
        after = Some(change.key());
    }
    let has_more = selected.peek().is_some();
    if has_more && entries.len() < range.limit {
        fields = fields.with("rest", Rest { at, after: after.map(<[u8]>::to_vec) });
    }
    fields.with("entries", entries).with("more", has_more)
}

/// Returns the entries that pass the filters, in the order of the result, after that of a key.
fn selected<'a>(
    versions: &'a KeyVersions,
    range: &'a Range,
    at: At,
    after: Option<&[u8]>,
) -> Box<dyn Iterator<Item = &'a Change> + 'a> {
    let is_between = |it, [min, max]: [i64; 2]| it >= min && (max == 0 || it <= max);
    let passes = move |change: &&Change| {
        let Stamp { create_revision, mod_revision, .. } = change.stamp;
        is_between(create_revision, range.created) && is_between(mod_revision, range.modified)
    };
    if !range.needs_sorting() && range.is_descending {
        let rest = after.map(|key| range.keys.before(key));
        let entries = versions.range(rest.as_ref().unwrap_or(&range.keys), at);
        return Box::new(entries.rev().filter(passes));
    }
    if !range.needs_sorting() {
        let rest = after.map(|key| range.keys.after(key));
        return Box::new(versions.range(rest.as_ref().unwrap_or(&range.keys), at).filter(passes));
    }
    let order = |one: &&Change, other: &&Change| {
        let order = range.sort_by.of(one).cmp(&range.sort_by.of(other));
        let order = if range.is_descending { order.reverse() } else { order };
        order.then_with(|| one.key().cmp(other.key()))
    };
    let last = after.and_then(|key| versions.find(key, at));
    let follows = |it: &&Change| last.is_none_or(|last| order(it, &last) == Ordering::Greater);
    let mut all: Vec<_> = versions.range(&range.keys, at).filter(passes).filter(follows).collect();
    // Sort only the keys that fit into a result, plus one more key, which shows that the result is
    // incomplete.
    let needed = range.limit.min(RESULT_FULL_BYTES / ENTRY_OVERHEAD_BYTES + 1) + 1;
    if all.len() > needed {
        all.select_nth_unstable_by(needed, order);
        all.truncate(needed);
    }
    all.sort_unstable_by(order);
    Box::new(all.into_iter())
}

/// Carries out the method `changes`.
pub(super) fn changes(versions: &KeyVersions, call: &BoundCall<'_>) -> Result<Value, Exception> {
    let (start, keys) = (call.get::<i64>("start")?.max(1), key_requests::keys(call)?);
    let mut until = call.get::<Option<i64>>("until")?.unwrap_or(i64::MAX).min(versions.revision());
    let wants_previous: bool = or_default(call, "previous")?;
    versions.check_watchable(start)?;
    let (mut room, mut found, mut fields) = (Room::default(), Vec::new(), Fields::default());
    let all = versions.changes(start, or_default(call, "position")?);
    for (nth, change) in all.enumerate() {
        let Stamp { create_revision, mod_revision, .. } = change.stamp;
        if mod_revision > until {
            break;
        }
        if room.is_full() || nth == CHANGES_MAX {
            (until, fields) = (mod_revision - 1, fields.with("position", change.position));
            break;
        }
        if keys.contains(change.key()) {
            let before = At { revision: mod_revision - 1, position: 0 };
            let previous = versions.find(change.key(), before);
            let previous = previous.filter(|_| wants_previous && create_revision != mod_revision);
            let previous = previous.map(|it| room.entry(it, true));
            found.push(Value::Tuple(vec![room.entry(change, true), previous.into()]));
        }
    }
    Ok(fields.with("changes", found).with_revision(until))
}
