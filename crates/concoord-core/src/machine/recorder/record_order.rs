//! Puts records into the order of the log, numbers them, and cuts them into batches.
//!
//! The worker finishes a step long after the machine has applied later calls of built-in objects.
//! Their records are held until then, so the history is one sequence, and equal on all replicas.
//!
//! Steps that an upgrade has deferred belong to the entry that ends it. If a stuck worker holds
//! back 64 MiB of records, the history gets a gap.

use std::collections::VecDeque;

use bytes::Bytes;
use concoord_protocol::history::{Act, Batch, Position, append_part, encode};

/// If a stuck worker holds more bytes of records, they are dropped, and the history has a gap.
const HELD_BYTES_MAX: usize = 64 << 20;

/// An entry of the log.
#[derive(Clone, Copy)]
pub(super) struct Entry {
    pub(super) index: u64,
    pub(super) time_ms: u64,
}

#[derive(Default)]
pub(super) struct RecordOrder {
    pub(super) numbered: Numbered,
    /// What waits for the worker. The first one is a step.
    held: VecDeque<Held>,
    /// Their encoded acts, from `start` on.
    acts: Vec<u8>,
    start: usize,
}

struct Held {
    entry: Entry,
    /// The length of its act; 0 for a step without a record of its own.
    bytes: usize,
    place: Place,
}

#[derive(Clone, Copy)]
enum Place {
    /// A complete act that is nested in this many other acts.
    Depth(u8),
    /// The step with this number.
    Step(u64),
}

impl RecordOrder {
    /// Adds an act that is inside of `depth` others.
    pub(super) fn add(&mut self, entry: Entry, depth: u8, act: &Act<'_>) {
        if self.held.is_empty() {
            self.numbered.write(entry, depth, |to| encode(act, to));
        } else {
            self.hold(entry, Place::Depth(depth), Some(act));
        }
    }

    /// Keeps a place for the records of a step, and its own act.
    pub(super) fn add_step(&mut self, entry: Entry, number: u64, act: Option<&Act<'_>>) {
        self.hold(entry, Place::Step(number), act);
    }

    fn hold(&mut self, entry: Entry, place: Place, act: Option<&Act<'_>>) {
        let before = self.acts.len();
        act.inspect(|act| encode(act, &mut self.acts));
        self.held.push_back(Held { entry, bytes: self.acts.len() - before, place });
    }

    /// Returns the number of the first step that holds records back.
    pub(super) fn first_step(&self) -> Option<u64> {
        let Place::Step(number) = self.held.front()?.place else { return None };
        Some(number)
    }

    /// Returns the time of that step's entry.
    pub(super) fn held_since_ms(&self) -> Option<u64> {
        self.held.front().map(|held| held.entry.time_ms)
    }

    /// Lets `write` write the records of that step, given its encoded act. Those that it has held
    /// back follow.
    pub(super) fn end_step(&mut self, write: impl FnOnce(&mut Numbered, Entry, &[u8])) {
        let mut write = Some(write);
        while let Some(&Held { entry, bytes, place }) = self.held.front() {
            let act = self.acts.get(self.start..self.start + bytes).expect("it was written");
            match (place, write.take()) {
                (Place::Step(_), None) => break,
                (Place::Step(_), Some(write)) => write(&mut self.numbered, entry, act),
                (Place::Depth(depth), _) => {
                    self.numbered.write(entry, depth, |to| to.extend_from_slice(act));
                }
            }
            self.start += bytes;
            self.held.pop_front();
        }
        if self.start > self.acts.len() / 2 {
            self.acts.drain(..std::mem::take(&mut self.start));
        }
    }

    /// Whether too many records wait for the worker.
    pub(super) fn is_full(&self) -> bool {
        self.acts.len() - self.start + self.held.len() * size_of::<Held>() > HELD_BYTES_MAX
    }

    /// Returns the records since the last batch, if the range of complete positions has grown.
    /// `applied` is the last entry whose acts were added.
    pub(super) fn take_batch(&mut self, applied: u64) -> Option<Batch> {
        let Numbered { from, next, records, .. } = &mut self.numbered;
        let index = self.held.front().map_or(applied + 1, |held| held.entry.index);
        let until = Position { index, number: 0 }.max(*next);
        (until > *from).then(|| {
            let batch = Batch { from: *from, until, records: Bytes::copy_from_slice(records) };
            *from = until;
            records.clear();
            // The replay of a log takes far more than a turn.
            records.shrink_to(1 << 20);
            batch
        })
    }

    /// Drops all records, and continues with those after an entry.
    pub(super) fn continue_after(&mut self, index: u64) {
        *self = Self::default();
        self.numbered.from = Position::after_entry(index);
    }
}

/// The records that have their positions.
#[derive(Default)]
pub(super) struct Numbered {
    /// The end of the last batch.
    from: Position,
    /// The position after the last record.
    next: Position,
    /// The number of the last record at each depth.
    enclosing: Vec<Option<u32>>,
    records: Vec<u8>,
}

impl Numbered {
    /// Writes a record, whose act `write_act` encodes.
    pub(super) fn write(&mut self, entry: Entry, depth: u8, write_act: impl FnOnce(&mut Vec<u8>)) {
        if self.next.index != entry.index {
            self.next = Position { index: entry.index, number: 0 };
            self.enclosing.clear();
        }
        self.enclosing.resize(depth.into(), None);
        let parent = self.enclosing.last().copied().flatten();
        append_part(&mut self.records, |to| {
            // These are the fields of a `Record`.
            encode(&(self.next, entry.time_ms, parent), to);
            write_act(to);
        });
        self.enclosing.push(Some(self.next.number));
        self.next.number += 1;
    }

    /// Makes the next acts have no parent, as if an act without a record enclosed them.
    pub(super) fn omit(&mut self) {
        self.enclosing.clear();
    }
}
