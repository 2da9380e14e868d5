//! The layout of segments, batches and records. Numbers are little-endian.

use bytes::{Buf, BufMut, Bytes};
use concoord_protocol::view::ReplicaId;

use super::{Folder, Position, VERSION};
use crate::format::durable::{Record, RecordKind};

/// Bytes that a disk writes completely or not at all. Each batch starts at a block boundary, so a
/// write never changes a block with persisted data.
pub const BLOCK: usize = 4096;

const SEGMENT_MAGIC: [u8; 8] = *b"CCRDLOG\n";
const BATCH_MAGIC: u32 = u32::from_le_bytes(*b"btch");

/// Position of the checksum in the first block of a segment. It covers the rest of the block.
const START_CHECKSUM: std::ops::Range<usize> = 12..16;

/// Bytes of a batch before its records: magic, checksum of the header, length of the records and
/// checksum of the records (4 each).
pub(super) const BATCH_HEADER: usize = 16;

/// Bytes of a record before its payload: length of the payload (4), kind (1), three zeros, index
/// and term (8 each).
const RECORD_HEADER: usize = 24;

/// The first block of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Start {
    pub(super) version: u32,
    pub(super) folder: Folder,
    pub(super) number: u64,
    /// The size of the segment in bytes when it was created.
    pub(super) size: u64,
    /// The end of the previous segment. Bytes after it are ignored.
    pub(super) previous: Option<Position>,
}

impl Start {
    pub(super) fn write(&self, to: &mut Vec<u8>) {
        let start = to.len();
        to.put_slice(&SEGMENT_MAGIC);
        to.put_u32_le(self.version);
        to.put_u32_le(0);
        to.put_u64_le(self.folder.replica.0);
        to.put_u64_le(self.folder.data);
        to.put_u64_le(self.number);
        to.put_u64_le(self.size);
        let previous = self.previous.unwrap_or(Position { segment: 0, offset: 0 });
        to.put_u64_le(previous.segment);
        to.put_u64_le(previous.offset);
        to.resize(start + BLOCK, 0);
        // The checksum covers the rest of the block, so it is written last.
        let block = to.get_mut(start..).unwrap_or_default();
        let checksum = start_checksum(block).to_le_bytes();
        block.get_mut(START_CHECKSUM).expect("within the block").copy_from_slice(&checksum);
    }

    /// Decodes the first block of `bytes`. Returns `None` if it is invalid.
    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        let block = bytes.get(..BLOCK)?;
        let mut fields = block.strip_prefix(&SEGMENT_MAGIC)?;
        let version = fields.get_u32_le();
        if fields.get_u32_le() != start_checksum(block) {
            return None;
        }
        let folder = Folder { replica: ReplicaId(fields.get_u64_le()), data: fields.get_u64_le() };
        let number = fields.get_u64_le();
        let size = fields.get_u64_le();
        let previous = Position { segment: fields.get_u64_le(), offset: fields.get_u64_le() };
        // Segments are counted from 1: 0 stands for none.
        let previous = (previous.segment > 0).then_some(previous);
        Some(Self { version, folder, number, size, previous })
    }

    pub(super) fn new(folder: Folder, number: u64, size: u64, previous: Option<Position>) -> Self {
        Self { version: VERSION, folder, number, size, previous }
    }
}

fn start_checksum(block: &[u8]) -> u32 {
    let before = block.get(..START_CHECKSUM.start).unwrap_or_default();
    let after = block.get(START_CHECKSUM.end..).unwrap_or_default();
    crc32c::crc32c_append(crc32c::crc32c(before), after)
}

/// The header of a batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchHeader {
    /// Bytes of the records.
    length: u32,
    /// Checksum of the records, and of the zeros after them up to the next block.
    checksum: u32,
}

impl BatchHeader {
    /// Decodes the header at `at`. `bytes` is the whole segment. Returns `None` if there is no
    /// valid header. The records after it may still be invalid.
    pub(super) fn read(folder: Folder, at: Position, bytes: &[u8]) -> Option<Self> {
        let mut fields = bytes.get(usize::try_from(at.offset).ok()?..)?.get(..BATCH_HEADER)?;
        if fields.get_u32_le() != BATCH_MAGIC {
            return None;
        }
        let checksum = fields.get_u32_le();
        let this = Self { length: fields.get_u32_le(), checksum: fields.get_u32_le() };
        (checksum == this.own_checksum(folder, at)).then_some(this)
    }

    /// Returns the checksum of the header. It also covers the folder and the position, so a block
    /// that the disk wrote to another place is invalid.
    fn own_checksum(self, folder: Folder, at: Position) -> u32 {
        let mut bytes = [0; 32];
        let mut to = bytes.as_mut_slice();
        to.put_u64_le(folder.data);
        to.put_u64_le(at.segment);
        to.put_u64_le(at.offset);
        to.put_u32_le(self.length);
        to.put_u32_le(self.checksum);
        crc32c::crc32c(&bytes)
    }

    /// Returns the bytes of the whole batch, up to the next block boundary.
    pub(super) fn size(self) -> usize {
        batch_size(self.length as usize)
    }

    /// Returns the bytes of the records, or `None` if their checksum is wrong. `offset` is the
    /// position of the header in the segment `bytes`.
    pub(super) fn body(self, offset: u64, bytes: &[u8]) -> Option<&[u8]> {
        let batch = bytes.get(usize::try_from(offset).ok()?..)?.get(..self.size())?;
        let padded = batch.get(BATCH_HEADER..)?;
        (crc32c::crc32c(padded) == self.checksum).then_some(padded)?.get(..self.length as usize)
    }
}

/// Returns the bytes of a batch whose records take `length` bytes.
pub(super) fn batch_size(length: usize) -> usize {
    (BATCH_HEADER + length).next_multiple_of(BLOCK)
}

/// Appends a batch with these records to `to`. It is valid only at position `at`.
///
/// # Panics
/// If the records take more than 4 GiB.
pub(super) fn write_batch<'a>(
    folder: Folder,
    at: Position,
    records: impl Iterator<Item = &'a Record>,
    to: &mut Vec<u8>,
) {
    let start = to.len();
    to.resize(start + BATCH_HEADER, 0);
    for record in records {
        write_record(record, to);
    }
    let length = to.len() - start - BATCH_HEADER;
    to.resize(start + batch_size(length), 0);
    // The header contains the checksum of the records, so it is written last.
    let (header, body) = to.split_at_mut(start).1.split_at_mut(BATCH_HEADER);
    let length = u32::try_from(length).expect("limits keep batches below 4 GiB");
    let this = BatchHeader { length, checksum: crc32c::crc32c(body) };
    let mut header = &mut *header;
    header.put_u32_le(BATCH_MAGIC);
    header.put_u32_le(this.own_checksum(folder, at));
    header.put_u32_le(this.length);
    header.put_u32_le(this.checksum);
}

/// Returns the bytes of a record in a batch.
pub(super) fn record_size(record: &Record) -> usize {
    RECORD_HEADER + record.payload.len()
}

fn write_record(record: &Record, to: &mut Vec<u8>) {
    let length = u32::try_from(record.payload.len()).expect("limits keep records below 4 GiB");
    to.put_u32_le(length);
    to.put_u8(record.kind as u8);
    to.put_bytes(0, 3);
    to.put_u64_le(record.index);
    to.put_u64_le(record.term);
    to.put_slice(&record.payload);
}

/// Decodes the records of a batch and appends them to `to`. Returns their number, or `None` if the
/// bytes are no records although their checksum is right.
pub(super) fn read_records(mut body: &[u8], to: &mut Vec<Record>) -> Option<usize> {
    let before = to.len();
    while !body.is_empty() {
        let (mut header, rest) = body.split_at_checked(RECORD_HEADER)?;
        let length = header.get_u32_le() as usize;
        let kind = RecordKind::of(header.get_u8())?;
        if header.get_uint_le(3) != 0 {
            return None;
        }
        let index = header.get_u64_le();
        let term = header.get_u64_le();
        let (payload, rest) = rest.split_at_checked(length)?;
        to.push(Record { kind, index, term, payload: Bytes::copy_from_slice(payload) });
        body = rest;
    }
    Some(to.len() - before)
}
