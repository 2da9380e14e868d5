//! The blocks in which a replica keeps its history. A segment is a sequence of them.
//!
//! A block has all records of a range of positions. Its *index* comes first, and stays in memory: a
//! header with the positions and times, and a Bloom filter of the objects, classes and tokens. So a
//! query reads only blocks that may have something for it. `docs/design/backups.md` shows the bytes.

use concoord_protocol::history::{Position, Record, append_part};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The size of the header.
pub const HEADER_BYTES: usize = 60;

/// Maximum bytes of the filter of a block, and of its records.
const PART_BYTES_MAX: usize = 1 << 20;

const MAGIC: [u8; 4] = *b"hst1";

/// With these numbers, a filter wrongly claims about one key in 1,000.
const FILTER_BYTES_PER_KEY: usize = 2;
const PROBES: u64 = 6;

/// The hash of something that a query can ask for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FilterKey(u64);

impl FilterKey {
    /// Returns the key of a class.
    #[must_use]
    pub fn class(class: &str) -> Self {
        Self(xxh3_64(class.as_bytes()))
    }

    /// Returns the key of an object of the class with this key.
    #[must_use]
    pub fn object(self, name: &str) -> Self {
        Self(xxh3_64_with_seed(name.as_bytes(), self.0))
    }

    /// Returns the key of the name in a token.
    #[must_use]
    pub fn token(name: &str) -> Self {
        Self(xxh3_64_with_seed(name.as_bytes(), 1))
    }

    /// Returns the bits of the key in a filter of that size: a byte and a mask for each.
    fn bits(self, filter_bytes: usize) -> impl Iterator<Item = (usize, u8)> {
        (0..PROBES).map(move |probe| {
            let hash = self.0.wrapping_add(probe.wrapping_mul(self.0.rotate_left(32)));
            let bit = ((u128::from(hash) * (8 * filter_bytes as u128)) >> 64) as usize;
            (bit / 8, 1 << (bit % 8))
        })
    }
}

/// What a block says about its records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Index {
    /// The beginning of its range.
    pub from: Position,
    /// The first position after its range.
    pub until: Position,
    /// When the range begins, in milliseconds since 1970. No record is older.
    pub first_ms: u64,
    /// No record is newer.
    pub last_ms: u64,
    /// The size of the records.
    pub records_bytes: usize,
    records_checksum: u32,
    filter: Box<[u8]>,
}

impl Index {
    /// Returns the size of the index that begins with this header; `None` if it is no header.
    #[must_use]
    pub fn bytes_of(header: &[u8; HEADER_BYTES]) -> Option<usize> {
        let rest = &mut header.strip_prefix(&MAGIC)?.get(4..)?;
        Some(HEADER_BYTES + take_length(rest)?)
    }

    /// Decodes an index; `None` if it is damaged.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let rest = &mut bytes.strip_prefix(&MAGIC)?;
        if u32::from_le_bytes(take(rest)?) != crc32c::crc32c(rest) {
            return None;
        }
        let filter_bytes = take_length(rest)?;
        let index = Self {
            records_bytes: take_length(rest)?,
            records_checksum: u32::from_le_bytes(take(rest)?),
            from: take_position(rest)?,
            until: take_position(rest)?,
            first_ms: u64::from_le_bytes(take(rest)?),
            last_ms: u64::from_le_bytes(take(rest)?),
            filter: (*rest).into(),
        };
        (index.filter.len() == filter_bytes && index.from <= index.until).then_some(index)
    }

    /// Encodes the index. The records follow it.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut checked = Vec::with_capacity(self.bytes());
        for number in [self.filter.len() as u32, self.records_bytes as u32, self.records_checksum] {
            checked.extend(number.to_le_bytes());
        }
        for position in [self.from, self.until] {
            checked.extend(position.index.to_le_bytes());
            checked.extend(position.number.to_le_bytes());
        }
        checked.extend([self.first_ms, self.last_ms].into_iter().flat_map(u64::to_le_bytes));
        checked.extend(&self.filter);
        [&MAGIC[..], &crc32c::crc32c(&checked).to_le_bytes(), &checked].concat()
    }

    /// Returns the size of the encoded index.
    #[must_use]
    pub fn bytes(&self) -> usize {
        HEADER_BYTES + self.filter.len()
    }

    /// Returns false if no record of the block has this key.
    #[must_use]
    pub fn may_have(&self, key: FilterKey) -> bool {
        let is_set = |(at, mask)| self.filter.get(at).is_some_and(|byte: &u8| byte & mask != 0);
        key.bits(self.filter.len()).all(is_set)
    }

    /// Returns whether these are the records of the block.
    #[must_use]
    pub fn matches(&self, records: &[u8]) -> bool {
        records.len() == self.records_bytes && crc32c::crc32c(records) == self.records_checksum
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

fn take_length(bytes: &mut &[u8]) -> Option<usize> {
    Some(u32::from_le_bytes(take(bytes)?) as usize).filter(|length| *length <= PART_BYTES_MAX)
}

fn take_position(bytes: &mut &[u8]) -> Option<Position> {
    let index = u64::from_le_bytes(take(bytes)?);
    Some(Position { index, number: u32::from_le_bytes(take(bytes)?) })
}

/// The block that records are appended to.
#[derive(Debug)]
pub struct OpenBlock {
    /// The beginning of its range.
    pub from: Position,
    /// The first position after its range.
    pub until: Position,
    first_ms: u64,
    last_ms: u64,
    records: Vec<u8>,
    keys: Vec<FilterKey>,
    /// The last key of each kind, which the next record often has again.
    last_keys: [FilterKey; 3],
}

impl OpenBlock {
    /// Creates an empty block. Its range begins at `now_ms`, or with its first record if that is older.
    #[must_use]
    pub fn new(from: Position, now_ms: u64) -> Self {
        Self {
            from,
            until: from,
            first_ms: now_ms,
            last_ms: now_ms,
            records: Vec::new(),
            keys: Vec::new(),
            last_keys: Default::default(),
        }
    }

    /// Appends a record, of which `encoded` are the bytes.
    pub fn push(&mut self, record: &Record<'_>, encoded: &[u8]) {
        self.first_ms = self.first_ms.min(record.time_ms);
        // An operator may have set the time back.
        let earlier_ms = if self.records.is_empty() { 0 } else { self.last_ms };
        self.last_ms = earlier_ms.max(record.time_ms);
        append_part(&mut self.records, |to| to.extend_from_slice(encoded));
        let class = FilterKey::class(record.act.class);
        let token = record.act.caller.and_then(|caller| caller.token()).map(FilterKey::token);
        let keys = [Some(class), Some(class.object(record.act.name)), token];
        for (key, last) in keys.into_iter().zip(&mut self.last_keys) {
            if let Some(key) = key.filter(|key| key != last) {
                *last = key;
                self.keys.push(key);
            }
        }
    }

    /// Returns the records.
    #[must_use]
    pub fn records(&self) -> &[u8] {
        &self.records
    }

    /// Computes the index.
    #[must_use]
    pub fn index(&self) -> Index {
        let mut keys = self.keys.clone();
        keys.sort_unstable();
        keys.dedup();
        let mut filter = vec![0; keys.len() * FILTER_BYTES_PER_KEY];
        let bytes = filter.len();
        for (at, mask) in keys.into_iter().flat_map(|key| key.bits(bytes)) {
            *filter.get_mut(at).expect("the bits are within the filter") |= mask;
        }
        Index {
            from: self.from,
            until: self.until,
            first_ms: self.first_ms,
            last_ms: self.last_ms,
            records_bytes: self.records.len(),
            records_checksum: crc32c::crc32c(&self.records),
            filter: filter.into(),
        }
    }
}
