//! Writes the checkpoints of one replica to the archive as points, and deletes the expired points
//! of its cluster.

use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::Bytes;
use concoord_auth::{ClusterKey, KeyRing, PublicKey};
use concoord_protocol::message::SnapshotMetadata;
use concoord_protocol::view::ClusterId;
use concoord_store::{Head, NamedChanges, Store, StoreError, Summaries, Tracker, Versioned};

use crate::error::ArchiveError;
use crate::files::{Files, Interrupt};
use crate::format::{self, Manifest, SEAL_BYTES};
use crate::listing::{Chain, Listing, Point, chain_folder};
use crate::location::random;

/// A part (one file of a point) gets no further record once it has exceeded this many bytes.
const PART_BYTES: usize = 4 << 20;

/// What a record takes in a part besides its key and its value, at most.
const RECORD_BYTES: usize = 20;

/// A chain covers at most this fraction of the time to keep. Deleted data stays that much longer.
const CHAINS: u64 = 7;

/// A new chain also starts when the current chain reaches this many times the size of its full
/// point, or of [`SMALL_BYTES`] if that is more. This limits the time that a restore takes.
const GROWTH_MAX: u64 = 5;
const SMALL_BYTES: u64 = 16 << 20;

/// A leader that continues a chain numbers its points from its term times this.
const NUMBERS_PER_TERM: u64 = 1_000_000_000;

/// If nothing changes in the cluster except its time, a new point is written only after this long.
const IDLE_MS: u64 = 3_600_000;

/// What a writer must know about the part of a state that is no record.
#[derive(Clone, Debug)]
pub struct StateFacts {
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// Its recovery epoch.
    pub recovery_epoch: u64,
    /// Its default class.
    pub class: String,
    /// The number of calls so far.
    pub calls: u64,
    /// The time of the last entry, milliseconds since 1970.
    pub time_ms: u64,
    /// Whether calls wait for the end of an upgrade. A restore would lose them.
    pub is_paused: bool,
}

/// Archives the heads of one store.
pub struct Writer {
    files: Box<dyn Files>,
    interrupt: Interrupt,
    keep_ms: u64,
    part_bytes: usize,
    /// The changes since the last point of the chain.
    tracker: Tracker,
    chain: Option<OpenChain>,
    /// The parts of failed uploads.
    leftovers: Vec<String>,
    /// The term of a new leader, until it has looked for a chain to continue.
    new_term: Option<u64>,
}

struct OpenChain {
    folder: String,
    owner: (ClusterId, u64, PublicKey),
    start_ms: u64,
    attempts: u64,
    /// The last point that is known to be written. Before the first one, its number is 0.
    last: Point,
    state: Bytes,
    /// The number of calls at that point; `None` if another replica has written it.
    calls: Option<u64>,
    /// By how many bytes it may still grow.
    room: u64,
}

impl Writer {
    /// Creates a writer that keeps each point in the archive for the time `keep`.
    #[must_use]
    pub fn new(files: Box<dyn Files>, interrupt: Interrupt, keep: Duration) -> Self {
        let keep_ms = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
        Self {
            files,
            interrupt,
            keep_ms,
            part_bytes: PART_BYTES,
            tracker: Tracker::default(),
            chain: None,
            leftovers: Vec::new(),
            new_term: None,
        }
    }

    /// Sets the size of parts, so that tests get several with little data.
    #[must_use]
    pub fn with_part_bytes(self, part_bytes: usize) -> Self {
        Self { part_bytes, ..self }
    }

    /// Follows the store while another replica writes the archive. Call it once in each interval.
    ///
    /// # Errors
    /// If the store can't be read.
    pub fn stand_by(&mut self, store: &Store) -> Result<(), StoreError> {
        if self.chain.is_some() {
            self.end_chain();
        }
        self.tracker.head(store).map(drop)
    }

    /// This replica leads in that term. Its first point continues the last one of the archive, for each table
    /// that it has had in the same state while it stood by.
    pub fn take_over(&mut self, term: u64) {
        if self.chain.is_some() {
            self.end_chain();
        }
        self.new_term = Some(term);
    }

    /// Opens the chain with the last point of the cluster, if this writer can continue it.
    fn continue_chain(
        &mut self,
        term: u64,
        facts: &StateFacts,
        key: &ClusterKey,
    ) -> io::Result<()> {
        let listing = Listing::read(&*self.files, &facts.cluster.to_string())?;
        let Some((chain, last)) = listing.points().pop() else { return Ok(()) };
        let first_number = term.saturating_mul(NUMBERS_PER_TERM);
        let is_usable = last.is_complete
            && chain.recovery_epoch == facts.recovery_epoch
            && chain.points.keys().all(|number| *number < first_number);
        if !is_usable {
            return Ok(());
        }
        let Some(tables) = self.signed_tables(chain, last, key)? else { return Ok(()) };
        if !self.tracker.continue_from(&tables) {
            // A full point has only new tables.
            self.tracker.forget();
            return Ok(());
        }
        let sizes = Vec::from_iter(chain.path_to(last).iter().map(|point| point.bytes));
        let room = room_after_full_point(sizes.first().copied().unwrap_or(0));
        self.chain = Some(OpenChain {
            folder: chain.folder.clone(),
            owner: (facts.cluster, facts.recovery_epoch, key.public()),
            start_ms: chain.start_ms,
            attempts: first_number,
            last,
            // Without it, the next point has its whole state.
            state: Bytes::new(),
            calls: None,
            room: room.saturating_sub(sizes.iter().sum()),
        });
        Ok(())
    }

    /// Returns the summaries of a point, if it is sound and this key has signed it.
    fn signed_tables(
        &self,
        chain: &Chain,
        point: Point,
        key: &ClusterKey,
    ) -> io::Result<Option<Summaries>> {
        let name = point.file(&chain.folder);
        let file = self.files.get(&name, chain.files.get(&name).copied().unwrap_or(0))?;
        let keys = KeyRing::new(key.clone(), Vec::new());
        Ok(match format::open::<Manifest>(&name, &file, Some(&keys)) {
            Ok((manifest, Some(_))) => Some(Summaries(manifest.tables)),
            Ok((_, None)) | Err(_) => None,
        })
    }

    fn end_chain(&mut self) {
        (self.tracker, self.chain) = Default::default();
    }

    /// Writes a point for the head of a store, unless nothing has changed. Returns the index that the
    /// archive now stands for; `None` if there is no head, or an upgrade pauses it.
    ///
    /// # Errors
    /// If the point may not be written. The next one then has its changes, too.
    pub fn write(
        &mut self,
        store: &Store,
        key: &ClusterKey,
        now_ms: u64,
        facts_of: impl Fn(&Head) -> StateFacts,
    ) -> Result<Option<u64>, ArchiveError> {
        let Some(head) = self.tracker.head(store)? else { return Ok(None) };
        let facts = facts_of(&head);
        if facts.is_paused {
            return Ok(None);
        }
        if let Some(term) = self.new_term {
            match self.continue_chain(term, &facts, key) {
                Err(error) if is_passing(&error) => return Err(error.into()),
                // A replica may lack the right to read, on purpose. It then begins a new chain.
                Ok(()) | Err(_) => self.new_term = None,
            }
        }
        let owner = (facts.cluster, facts.recovery_epoch, key.public());
        if let Some(chain) = &self.chain {
            let has_changed = self.tracker.has_changes()
                || Some(facts.calls) != chain.calls
                || facts.time_ms.abs_diff(chain.last.time_ms) >= IDLE_MS;
            let is_long =
                chain.room == 0 || now_ms.abs_diff(chain.start_ms) > self.keep_ms / CHAINS;
            let is_replaced = chain.last.number > 0 && self.tracker.is_all_new();
            // An idle cluster ends its chain once, so that deleted data can be pruned.
            if chain.owner != owner
                || is_replaced
                || is_long && (has_changed || chain.last.parent > 0)
            {
                drop(head);
                self.end_chain();
                return self.write(store, key, now_ms, facts_of);
            }
            if !has_changed {
                return Ok(Some(head.index));
            }
        }
        let mut chain = self.chain.take().map_or_else(|| OpenChain::new(owner, now_ms), Ok)?;
        let uploaded = self.upload(&mut chain, &head, facts, key);
        self.chain = Some(chain);
        uploaded.map(|()| Some(head.index))
    }

    fn upload(
        &mut self,
        chain: &mut OpenChain,
        head: &Head,
        facts: StateFacts,
        key: &ClusterKey,
    ) -> Result<(), ArchiveError> {
        let Self { files, interrupt, part_bytes, tracker, leftovers, .. } = self;
        // What can't be deleted now is pruned with its chain.
        drop(leftovers.drain(..).try_for_each(|name| files.delete(&name)));
        chain.attempts += 1;
        let StateFacts { cluster, recovery_epoch, class, calls, time_ms, .. } = facts;
        let (number, parent) = (chain.attempts, chain.last.number);
        let mut point = Point { number, parent, time_ms, index: head.index, ..Point::default() };
        let (mut changes, mut bytes) = (NamedChanges::default(), 0);
        tracker.visit::<ArchiveError>(&head.view, |table, record_key, record| {
            interrupt()?;
            bytes +=
                RECORD_BYTES + record_key.len() + record.as_ref().map_or(0, |it| it.value.len());
            match record {
                Some(Versioned { version, value }) => {
                    changes.of(table).put(record_key, version, value);
                }
                None => changes.of(table).delete(record_key),
            }
            if bytes > *part_bytes {
                let name = point.part_file(&chain.folder, leftovers.len());
                let file =
                    format::seal(&name, &format::encode(&std::mem::take(&mut changes)), key)?;
                (bytes, point.bytes) = (0, point.bytes + file.len() as u64);
                leftovers.push(name.clone());
                files.put(&name, file)?;
            }
            Ok(())
        })?;
        let encoded = format::encode(&Manifest {
            metadata: SnapshotMetadata {
                class,
                cluster: Some(cluster),
                recovery_epoch,
                written_ms: time_ms,
            },
            term: head.term,
            state: format::to_pieces(&head.state, &chain.state),
            tables: head.view.summaries().0,
            new_tables: tracker.new_tables().cloned().collect(),
            // The parts stay from here on: the point may arrive even if its upload reports an error.
            parts: std::mem::take(leftovers).len(),
            changes,
        });
        point.bytes += encoded.len() as u64 + SEAL_BYTES;
        let name = point.file(&chain.folder);
        files.put(&name, format::seal(&name, &encoded, key)?)?;
        tracker.confirm();
        let room = if parent == 0 { room_after_full_point(point.bytes) } else { chain.room };
        chain.room = room.saturating_sub(point.bytes);
        (chain.last, chain.state, chain.calls) = (point, head.state.clone(), Some(calls));
        Ok(())
    }

    /// Ends the chain if it has lost a file. Returns whether it was whole.
    ///
    /// # Errors
    /// If the files can't be listed.
    pub fn check_chain(&mut self) -> io::Result<bool> {
        let Some(chain) = self.chain.as_ref().filter(|it| it.last.number > 0) else {
            return Ok(true);
        };
        let listing = Listing::read(&*self.files, &chain.folder)?;
        let is_whole =
            listing.points().iter().any(|(_, it)| it.number == chain.last.number && it.is_complete);
        if !is_whole {
            self.end_chain();
        }
        Ok(is_whole)
    }

    /// Deletes expired chains, as long as `has_time`. Returns whether none is left.
    ///
    /// # Errors
    /// If the files can't be listed or deleted.
    pub fn prune(&self, now_ms: u64, has_time: impl Fn() -> bool) -> io::Result<bool> {
        let Some(own) = &self.chain else { return Ok(true) };
        let listing = Listing::read(&*self.files, &own.owner.0.to_string())?;
        let expired = listing.expired(now_ms, self.keep_ms);
        for chain in expired.into_iter().filter(|chain| chain.folder != own.folder) {
            // In this order, each point that is left is complete.
            let points = chain.points.values().rev().map(|point| point.file(&chain.folder));
            for name in
                points.chain(chain.files.keys().filter(|it| !it.ends_with(".point")).cloned())
            {
                (self.interrupt)()?;
                self.files.delete(&name)?;
                if !has_time() {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}

fn is_passing(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Interrupted
            | ErrorKind::ResourceBusy
            | ErrorKind::TimedOut
            | ErrorKind::StorageFull
    )
}

fn room_after_full_point(bytes: u64) -> u64 {
    GROWTH_MAX.saturating_mul(bytes.max(SMALL_BYTES))
}

impl OpenChain {
    fn new(owner: (ClusterId, u64, PublicKey), start_ms: u64) -> io::Result<Self> {
        let folder = chain_folder(owner.0, owner.1, start_ms, random()?);
        let (last, state) = Default::default();
        Ok(Self { folder, owner, start_ms, attempts: 0, last, state, calls: None, room: u64::MAX })
    }
}
