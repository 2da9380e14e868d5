//! Erases objects from the history.
//!
//! A record of an erased object keeps its place, its time, its caller and its method. It loses its name and
//! its values. That applies to the blocks that are written, and to records that are still to come, since the
//! worker may lag.
//!
//! A file has the number of the last erasure that is complete. A replica that finds a greater one in a
//! snapshot can't know which objects it has missed. It deletes all its records up to that snapshot.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use concoord_core::format::history_block::{FilterKey, OpenBlock};
use concoord_protocol::history::{Kept, Position, Record, encode, split};
use concoord_protocol::retention::Erasure;

use super::segments::{Block, Edit, Segment};

const ERASED: &str = "(erased)";
const FILE: &str = "erasures";

#[derive(Default)]
pub(super) struct Erasures {
    folder: Option<PathBuf>,
    /// The greatest number that is complete or pending.
    known: u64,
    /// The number and the end of each incomplete one, in order.
    pending: VecDeque<(u64, Position)>,
    /// Up to where each of their objects is erased, by its hash.
    objects: BTreeMap<FilterKey, Position>,
    /// Up to where all records must go.
    all_until: Position,
    /// Whether the blocks may have records that must be erased.
    pub(super) concerns_blocks: bool,
}

impl Erasures {
    pub(super) fn open(folder: Option<PathBuf>) -> Self {
        let known =
            folder.as_ref().and_then(|it| fs::read_to_string(it.join(FILE)).ok()?.parse().ok());
        Self { folder, known: known.unwrap_or(0), ..Self::default() }
    }

    pub(super) fn add(&mut self, Erasure { number, until, names }: Erasure) {
        match names {
            Some(names) => {
                for key in names.iter().map(|it| FilterKey::class(&it.class).object(&it.name)) {
                    let end = self.objects.entry(key).or_default();
                    *end = until.max(*end);
                }
            }
            None if number > self.known => self.all_until = until,
            None => return,
        }
        (self.known, self.concerns_blocks) = (number, true);
        // The worker reports the steps of a cascade late.
        let last = self.pending.back().map_or(until, |(_, last)| *last);
        self.pending.push_back((number, until.max(last)));
    }

    /// Erases a record if it must be. Returns its new bytes.
    pub(super) fn erase(&self, record: &mut Record<'_>) -> Option<Vec<u8>> {
        self.pending.front()?;
        let (act, mut encoded) = (&mut record.act, Vec::new());
        let until = self.objects.get(&FilterKey::class(act.class).object(act.name)).copied();
        if record.position >= until.unwrap_or_default().max(self.all_until) {
            return None;
        }
        (act.name, act.outcome) = (ERASED, act.outcome.hidden());
        if act.arguments != Kept::Nothing {
            act.arguments = Kept::Hidden;
        }
        encode(record, &mut encoded);
        Some(encoded)
    }

    pub(super) fn edit(&self, segment: &Segment, block: &Block) -> Edit {
        if block.index.from < self.all_until {
            return Edit::Drop;
        }
        if !self.objects.keys().any(|key| block.index.may_have(*key)) {
            return Edit::Keep;
        }
        let Some(records) = segment.read(block) else { return Edit::Drop };
        let mut new = OpenBlock::new(block.index.from, block.index.first_ms);
        new.until = block.index.until;
        for (mut record, encoded) in
            split(&records).filter_map(|it| Some((Record::decode(it)?, it)))
        {
            let erased = self.erase(&mut record);
            new.push(&record, erased.as_deref().unwrap_or(encoded));
        }
        if *new.records() == *records { Edit::Keep } else { Edit::Replace(new) }
    }

    /// All records before this position are erased as needed, and persisted.
    pub(super) fn complete(&mut self, end: Position) -> io::Result<()> {
        let ended = self.pending.partition_point(|(_, until)| *until <= end);
        if let (Some((number, _)), Some(folder)) =
            (self.pending.range(..ended).next_back(), &self.folder)
        {
            crate::storage::folder_watch::end_if_gone();
            DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
            super::segment_files::replace(&folder.join(FILE), number.to_string().as_bytes())?;
        }
        self.pending.drain(..ended);
        self.objects.retain(|_, until| *until > end);
        Ok(())
    }
}
