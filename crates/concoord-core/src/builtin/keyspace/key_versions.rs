//! The versions of all keys.
//!
//! Each step that changes keys takes the next *revision*. Each change also takes the next
//! *position*, which tells the changes of one revision apart.
//!
//! ```text
//!            oldest              compacted                      revision
//! ─ deleted ───┼─ only for watchers ─┼──────── readable ────────────┤
//! ```
//!
//! A restore leaves a *gap* of lost revisions. Those before it stay readable, but no watcher gets across.
//!
//! # Invariants
//!
//! - The log has all changes from the revision `oldest` on, in order, and no others.
//! - A key has all its changes of the log, and before them the version that was valid at `oldest`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::value::{Exception, Value};
use serde::{Deserialize, Serialize};

use super::{KeyRange, KeyspaceError, Records};
use crate::builtin::tracker::{self, INVALID_ITEMS};
use crate::error::RestoreError;

/// The memory of a version besides its record.
const VERSION_BYTES: u64 = 200;

/// The greatest revision that a client may choose. It leaves room for all later ones.
const REVISION_MAX: i64 = 1 << 62;

#[derive(Debug, Default)]
pub(super) struct KeyVersions {
    pub(super) marks: Marks,
    /// The gaps after the revision `oldest`, in order.
    pub(super) gaps: VecDeque<Gap>,
    keys: BTreeMap<Box<[u8]>, Versions>,
    log: VecDeque<Arc<Change>>,
    /// The number of keys that exist, and that of all versions.
    live: usize,
    stored: usize,
    /// The memory of the versions that are replaced, and of those that delete.
    old_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Marks {
    revision: i64,
    /// It starts at -1, since etcd allows one compaction at revision 0.
    compacted: i64,
    oldest: i64,
    /// The position of the next change. It is never 0, which is the number of the leases' records.
    position: u64,
}

impl Default for Marks {
    fn default() -> Self {
        Self { revision: 1, compacted: -1, oldest: 1, position: 1 }
    }
}

/// The revisions between these two are lost.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Gap {
    before: i64,
    after: i64,
}

/// The versions of one key, the oldest first.
#[derive(Debug)]
struct Versions {
    /// The number of their records: the position at which the key was first stored.
    number: u64,
    changes: VecDeque<Arc<Change>>,
}

/// One version of a key.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) position: u64,
    pub(super) stamp: Stamp,
    /// The stamp, the length of the key, the key, and the value.
    record: Bytes,
    key_start: usize,
    value_start: usize,
}

/// What a version has besides its key and its value. A deletion has only `mod_revision`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Stamp {
    pub(super) create_revision: i64,
    pub(super) mod_revision: i64,
    pub(super) version: i64,
    pub(super) lease: i64,
}

/// A point in the history: the state after a revision, plus the next revision's changes before a given
/// position.
#[derive(Clone, Copy, Debug)]
pub(super) struct At {
    pub(super) revision: i64,
    pub(super) position: u64,
}

impl Change {
    pub(super) fn decode(position: u64, record: Bytes) -> Result<Self, RestoreError> {
        let ((stamp, key_bytes), rest): ((Stamp, usize), _) =
            postcard::take_from_bytes(&record).map_err(RestoreError::InvalidObject)?;
        let value_bytes = rest.len().checked_sub(key_bytes).ok_or(INVALID_ITEMS)?;
        let (key_start, value_start) = (record.len() - rest.len(), record.len() - value_bytes);
        Ok(Self { position, stamp, record, key_start, value_start })
    }

    pub(super) fn key(&self) -> &[u8] {
        self.record.split_at(self.value_start).0.split_at(self.key_start).1
    }

    pub(super) fn value(&self) -> &[u8] {
        self.record.split_at(self.value_start).1
    }

    pub(super) const fn is_deletion(&self) -> bool {
        self.stamp.version == 0
    }

    /// Returns it as clients get it.
    pub(super) fn entry(&self, has_value: bool) -> Value {
        let Stamp { create_revision, mod_revision, version, lease } = self.stamp;
        let value = if has_value { self.value() } else { &[] };
        let numbers = [create_revision, mod_revision, version, lease].map(Value::Int);
        Value::Tuple([self.key().into(), value.into()].into_iter().chain(numbers).collect())
    }

    const fn memory(&self) -> u64 {
        self.record.len() as u64 + VERSION_BYTES
    }
}

impl Versions {
    fn at(&self, At { revision, position }: At) -> Option<&Change> {
        let is_visible = |change: &Arc<Change>| {
            let changed = change.stamp.mod_revision;
            changed <= revision || changed - 1 == revision && change.position < position
        };
        // Most reads want the newest version, and a search would touch several old ones.
        let is_newest = self.changes.back().is_some_and(is_visible);
        let visible =
            if is_newest { self.changes.len() } else { self.changes.partition_point(is_visible) };
        Some(&**self.changes.get(visible.checked_sub(1)?)?).filter(|it| !it.is_deletion())
    }
}

/// Reading.
impl KeyVersions {
    pub(super) const fn revision(&self) -> i64 {
        self.marks.revision
    }

    /// Returns the revision from which on clients may read and watch all; 0 if none was compacted.
    pub(super) fn compacted(&self) -> i64 {
        self.marks.compacted.max(self.after_gaps())
    }

    fn is_lost(&self, revision: i64) -> bool {
        self.gaps.iter().any(|gap| gap.before < revision && revision < gap.after)
    }

    fn after_gaps(&self) -> i64 {
        self.gaps.back().map_or(0, |gap| gap.after)
    }

    pub(super) const fn len(&self) -> usize {
        self.live
    }

    pub(super) const fn stored(&self) -> usize {
        self.stored
    }

    pub(super) const fn old_bytes(&self) -> u64 {
        self.old_bytes
    }

    pub(super) fn is_initial(&self) -> bool {
        self.marks == Marks::default()
    }

    pub(super) const fn now(&self) -> At {
        At { revision: self.marks.revision, position: self.marks.position }
    }

    /// Returns the state that a client asks for; `None` for the present one.
    pub(super) fn at_revision(&self, revision: i64) -> Result<Option<At>, KeyspaceError> {
        match revision {
            ..=0 => Ok(None),
            _ if revision > self.marks.revision => Err(KeyspaceError::FutureRevision),
            _ if revision < self.marks.compacted => Err(KeyspaceError::Compacted),
            _ if self.is_lost(revision) => Err(KeyspaceError::Compacted),
            _ => Ok(Some(At { revision, position: 0 })),
        }
    }

    /// Fails if the versions of a revision were deleted.
    pub(super) fn check_kept(&self, revision: i64) -> Result<(), KeyspaceError> {
        if revision < self.marks.oldest || self.is_lost(revision) {
            Err(KeyspaceError::Compacted)
        } else {
            Ok(())
        }
    }

    /// Fails unless all changes from a revision on are known.
    pub(super) fn check_watchable(&self, revision: i64) -> Result<(), KeyspaceError> {
        if revision < self.after_gaps() {
            Err(KeyspaceError::Compacted)
        } else {
            self.check_kept(revision)
        }
    }

    pub(super) fn find(&self, key: &[u8], at: At) -> Option<&Change> {
        self.keys.get(key)?.at(at)
    }

    /// Returns the keys of a range that exist in a state, in order.
    pub(super) fn range(
        &self,
        keys: &KeyRange,
        at: At,
    ) -> impl DoubleEndedIterator<Item = &Change> + use<'_> {
        self.keys.range::<[u8], _>(keys.bounds()).filter_map(move |(_, it)| it.at(at))
    }

    /// Returns the work for each key that a range has to look at: 1, and 1 more for each KiB.
    pub(super) fn weights(&self, keys: &KeyRange, at: At) -> impl Iterator<Item = usize> {
        let stored = self.keys.range::<[u8], _>(keys.bounds());
        stored.map(move |(_, it)| 1 + it.at(at).map_or(0, |change| change.record.len() / 1024))
    }

    /// Returns the changes from a revision and a position on.
    pub(super) fn changes(&self, revision: i64, position: u64) -> impl Iterator<Item = &Change> {
        let is_earlier =
            |it: &Arc<Change>| it.stamp.mod_revision < revision || it.position < position;
        self.log.range(self.log.partition_point(is_earlier)..).map(Arc::as_ref)
    }

    pub(super) fn records(&self) -> impl Iterator<Item = ((u64, u64), Bytes)> {
        self.keys.values().flat_map(|Versions { number, changes }| {
            changes.iter().map(|change| ((*number, change.position), change.record.clone()))
        })
    }
}

/// Changing.
impl KeyVersions {
    /// Adds the newest version of a key.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8], stamp: Stamp, records: &mut Records) {
        let record = Bytes::from([&tracker::encode(&(stamp, key.len())), key, value].concat());
        let position = self.marks.position;
        self.marks.position += 1;
        self.marks.revision = self.marks.revision.max(stamp.mod_revision);
        let change = Change::decode(position, record.clone()).expect("it was just encoded");
        records.add((self.insert(position, change), position), record);
    }

    /// Like [`KeyVersions::add`], for a version that has a position. `number` applies if the key is
    /// new. Returns the number of the key.
    pub(super) fn insert(&mut self, number: u64, change: Change) -> u64 {
        let change = Arc::new(change);
        if change.stamp.mod_revision >= self.marks.oldest {
            self.log.push_back(Arc::clone(&change));
        }
        self.stored += 1;
        if change.is_deletion() {
            self.old_bytes += change.memory();
        } else {
            self.live += 1;
        }
        let Some(versions) = self.keys.get_mut(change.key()) else {
            self.keys.insert(change.key().into(), Versions { number, changes: [change].into() });
            return number;
        };
        if let Some(replaced) = versions.changes.back().filter(|it| !it.is_deletion()) {
            self.old_bytes += replaced.memory();
            self.live -= 1;
        }
        versions.changes.push_back(change);
        versions.number
    }

    /// Whether a key may be added with an old revision: no reader can have seen that it was absent.
    pub(super) fn may_load(&self, key: &[u8], mod_revision: i64) -> bool {
        mod_revision < self.marks.oldest && !self.keys.contains_key(key)
    }

    /// Refuses reads before a revision from now on. Returns the present revision.
    pub(super) fn compact(&mut self, revision: i64) -> Result<i64, KeyspaceError> {
        if revision <= self.marks.compacted {
            return Err(KeyspaceError::Compacted);
        }
        self.at_revision(revision)?;
        self.marks.compacted = revision;
        Ok(self.marks.revision)
    }

    /// Continues with a new revision of at least this one, and deletes the past. Returns it.
    pub(super) fn advance(&mut self, least: i64, records: &mut Records) -> Result<i64, Exception> {
        if least > REVISION_MAX {
            return Err(Exception::builtin("ValueError", "a revision is at most 2**62"));
        }
        // With a gap, each watcher learns that it has missed something.
        let revision = least.max(self.marks.revision + 2);
        self.marks = Marks { revision, compacted: revision, oldest: revision, ..self.marks };
        self.gaps.clear();
        self.prune(records);
        Ok(revision)
    }

    /// Continues with a new revision of at least this one, and keeps the past.
    pub(super) fn leave_gap(&mut self, least: i64) {
        let before = self.marks.revision;
        let after = least.max(before + 2);
        self.gaps.push_back(Gap { before, after });
        self.marks.revision = after;
    }

    /// Whether the oldest revision precedes `until`, and is compacted or exceeds the limit.
    pub(super) const fn should_collect(&self, until: i64, old_bytes_max: u64) -> bool {
        let Marks { oldest, compacted, .. } = self.marks;
        oldest < until && (oldest < compacted || self.old_bytes > old_bytes_max)
    }

    /// Deletes the oldest revision. Returns the number of changes that it has looked at.
    pub(super) fn collect_one(&mut self, records: &mut Records) -> usize {
        let gap = self.gaps.pop_front_if(|gap| gap.before == self.marks.oldest);
        self.marks.oldest = gap.map_or(self.marks.oldest + 1, |gap| gap.after);
        self.marks.compacted = self.marks.compacted.max(self.marks.oldest);
        self.prune(records)
    }

    /// Restores the invariants after `oldest` has increased.
    fn prune(&mut self, records: &mut Records) -> usize {
        let oldest = self.marks.oldest;
        let touched = self.log.partition_point(|it| it.stamp.mod_revision <= oldest);
        for key in self.log.range(..touched).map(|change| change.key()) {
            let Some(Versions { number, changes }) = self.keys.get_mut(key) else { continue };
            while let Some(first) = changes.front().filter(|it| it.stamp.mod_revision < oldest)
                && (first.is_deletion()
                    || changes.get(1).is_some_and(|next| next.stamp.mod_revision <= oldest))
            {
                records.remove((*number, first.position));
                self.old_bytes -= first.memory();
                self.stored -= 1;
                changes.pop_front();
            }
            if changes.is_empty() {
                self.keys.remove(key);
            } else if changes.capacity() > 4 * changes.len() {
                changes.shrink_to_fit();
            }
        }
        self.log.drain(..self.log.partition_point(|it| it.stamp.mod_revision < oldest));
        touched
    }
}
