//! The data that a durable replica persists, so that it survives a crash of the process.
//!
//! The core decides what must be persisted, and in which order ([`Persist`]). The server writes it
//! to disk, and returns it after a restart ([`Recovered`]). `docs/design/storage.md` describes the
//! files.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::code::Code;
use concoord_protocol::version::Version;
use concoord_protocol::view::{Change, ReplicaId, View};
use concoord_store::{Checkpoint, Head};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::format::entry::EntryText;

/// A record of the log on disk. Its kind defines what the other fields mean.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The kind.
    pub kind: RecordKind,
    /// A log index.
    pub index: u64,
    /// A term.
    pub term: u64,
    /// More data; empty for kinds that have none.
    pub payload: Bytes,
}

impl Record {
    /// Returns the approximate size in bytes.
    pub(crate) const fn size(&self) -> usize {
        size_of::<Self>() + self.payload.len()
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, index, term, payload } = self;
        match kind {
            RecordKind::Entry => write!(f, "entry {index} ({})", EntryText(payload)),
            RecordKind::Change => match postcard::from_bytes::<Change>(payload) {
                Ok(change) => write!(f, "entry {index} ({change})"),
                Err(_) => write!(f, "entry {index} (invalid)"),
            },
            RecordKind::HardState => {
                write!(f, "hard state term={term} commit={index}")?;
                match <[u8; 8]>::try_from(&payload[..]).map(u64::from_le_bytes) {
                    Ok(0) => Ok(()),
                    Ok(vote) => write!(f, " vote={}", ReplicaId(vote)),
                    Err(_) => f.write_str(" vote=invalid"),
                }
            }
            RecordKind::Restored => write!(f, "start of the log after entry {index}"),
            RecordKind::Alone => write!(f, "a new recovery epoch after entry {index}"),
        }
    }
}

/// The kinds of [`Record`]. Later records override earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum RecordKind {
    /// The entry at this index. It is the last one of the log: earlier records of entries from this
    /// index on are void.
    Entry = 1,
    /// The hard state. `index` is the commit index, `term` the current term, and the payload the id
    /// of the candidate that got the vote in this term (eight bytes, little-endian, 0 for none).
    HardState = 2,
    /// The log starts after this index and term, with a snapshot that is already persisted. All
    /// earlier records of entries are void.
    Restored = 3,
    /// After the replica had applied all entries up to this index, it continued alone in this term.
    /// The payload is its view from then on.
    Alone = 4,
    /// As [`RecordKind::Entry`], for an entry that changes the members.
    Change = 5,
}

impl RecordKind {
    /// Returns the kind with this number, if there is one.
    #[must_use]
    pub const fn of(number: u8) -> Option<Self> {
        match number {
            1 => Some(Self::Entry),
            2 => Some(Self::HardState),
            3 => Some(Self::Restored),
            4 => Some(Self::Alone),
            5 => Some(Self::Change),
            _ => None,
        }
    }
}

/// The complete state after all entries up to `index`. It replaces them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The index of the last entry that the snapshot includes.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The state of the state machine, as far as it is not in `content`.
    pub state: Bytes,
    /// The rest.
    pub content: Content,
}

/// What a snapshot has besides its state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Content {
    /// Nothing: it is the snapshot of a witness, or the first one of a new cluster.
    #[default]
    Nothing,
    /// All hosted objects, as a worker has encoded them in version 1; empty without a worker.
    Dump(Bytes),
    /// The tables of the state machine and of the hosted classes.
    Tables(concoord_store::View),
}

impl Content {
    /// Returns the dump, if it is one.
    #[must_use]
    pub const fn dump(&self) -> Option<&Bytes> {
        if let Self::Dump(dump) = self { Some(dump) } else { None }
    }

    /// Leaves out all tables but the wanted ones. A dump stays whole.
    pub fn retain_tables(&mut self, is_wanted: impl Fn(&str) -> bool) {
        if let Self::Tables(view) = self {
            view.retain(is_wanted);
        }
    }
}

impl From<Option<Bytes>> for Content {
    fn from(dump: Option<Bytes>) -> Self {
        dump.map_or(Self::Nothing, Self::Dump)
    }
}

impl From<Head> for Snapshot {
    fn from(Head { index, term, state, view }: Head) -> Self {
        Self { index, term, state, content: Content::Tables(view) }
    }
}

impl Snapshot {
    /// Returns the cluster version, which is the first byte of the state in all versions.
    #[must_use]
    pub fn version(&self) -> Version {
        Self::version_of(&self.state)
    }

    /// Returns the same for a state, or for its beginning.
    #[must_use]
    pub fn version_of(state: &[u8]) -> Version {
        state.first().copied().map(Version).unwrap_or_default()
    }

    /// Returns the bytes that it takes in memory.
    #[must_use]
    pub fn size(&self) -> usize {
        self.state.len() + self.content.dump().map_or(0, Bytes::len)
    }

    /// Returns the checkpoint that makes this the state of the store, if it has tables.
    #[must_use]
    pub fn as_checkpoint(&self) -> Option<Checkpoint> {
        let Self { index, term, ref state, content: Content::Tables(ref view) } = *self else {
            return None;
        };
        let (state, tables) = (state.clone(), view.tables().clone());
        Some(Checkpoint { index, term, state, tables, ..Checkpoint::default() })
    }
}

/// Computes the digest of a snapshot from its bytes: first the bytes of the state, then the remaining
/// bytes.
pub struct Digest {
    state: Xxh3,
    object: Option<Xxh3>,
}

impl Digest {
    /// Starts the digest of a snapshot at this index and term, with `state` bytes of state.
    #[must_use]
    pub fn of(index: u64, term: u64, state: u64) -> Self {
        let numbers = [index, term, state].map(u64::to_le_bytes);
        Self { state: Xxh3::with_seed(xxh3_64(numbers.as_flattened())), object: None }
    }

    /// Adds bytes of the state.
    pub fn state(&mut self, bytes: &[u8]) {
        self.state.update(bytes);
    }

    /// Adds bytes of the object. Must be called for an empty object too, since its digest differs
    /// from that of no object.
    pub fn object(&mut self, bytes: &[u8]) {
        let state = &self.state;
        self.object.get_or_insert_with(|| Xxh3::with_seed(state.digest() ^ 1)).update(bytes);
    }

    /// Returns the digest.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.object.as_ref().unwrap_or(&self.state).digest()
    }
}

/// A summary of the state in a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotSummary {
    /// The members.
    pub view: View,
    /// Number of open sessions.
    pub sessions: usize,
    /// Number of calls that have run since the cluster was started.
    pub calls: u64,
    /// The time of the last entry, milliseconds since 1970.
    pub time_ms: u64,
    /// By how much operators had set that time back.
    pub rewound_ms: u64,
    /// Its log time.
    pub clock_ms: u64,
    /// The default class. A state of version 1 does not name it.
    pub default_class: String,
    /// The code of the hosted classes.
    pub code: Arc<Code>,
    /// The present name for each former name of a class.
    pub renamed: BTreeMap<String, String>,
    /// Whether calls wait for the end of an upgrade.
    pub is_paused: bool,
}

/// A request to persist data: first the snapshot, if there is one, then the records in order.
/// Requests are processed in order. [`Event::Persisted`](crate::replica::Event::Persisted) confirms
/// them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Persist {
    /// Number of the request, increasing. A request is persisted only after all earlier ones.
    pub number: u64,
    /// A snapshot that replaces everything that was written before.
    pub snapshot: Option<Snapshot>,
    /// The records.
    pub records: Vec<Record>,
}

/// The persisted data that a replica finds after a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The latest snapshot.
    pub snapshot: Snapshot,
    /// All records on disk, in the order in which they were written. Some may be older than the
    /// snapshot.
    pub records: Vec<Record>,
}
