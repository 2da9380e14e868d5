//! The file format of snapshots. Data folders and backups use the same format.
//!
//! A file must show by itself whether it is complete: disks lose writes, and operators copy
//! backups. It consists of a header and of parts of at most 1 MiB, each with a checksum (CRC-32C).
//! Numbers are little-endian.
//!
//! ```text
//! header  magic 8 bytes · version 4 · length of the fields 4 · checksum 4 · fields
//! parts   checksum 4 · 1 MiB of the state │ … │ checksum 4 · 1 MiB of the object │ …
//! ```
//!
//! The fields of the header are the metadata, the index and term of the snapshot, and the sizes of
//! the state and the object, in postcard's encoding.
//!
//! The checksum of a part covers the checksum of the header, the number of the part and its bytes.
//! So [`read`] detects each of these errors:
//!
//! - A byte was changed: the checksum of its part, or of the header, is wrong.
//! - Parts are missing, repeated or in another order: their numbers differ.
//! - A part comes from another snapshot: the checksum of the header differs.
//! - The file is truncated or has more bytes at its end: the header contains the sizes.
//!
//! In version 1 the object is the dump of the hosted objects. In a backup of a later version it is
//! the [stream](concoord_store::Export) of the tables.
//!
//! Reading allocates memory for the state and the object only after their sizes were compared with
//! the size of the file. Writing needs no second copy of them.

use std::io::{self, Read, Seek, SeekFrom, Write};

use bytes::{Buf, BufMut, Bytes};
use concoord_protocol::limits::SNAPSHOT_METADATA_BYTES_MAX;
use concoord_protocol::message::{SnapshotHeader, SnapshotMetadata};
use concoord_store::Export;
use serde::{Deserialize, Serialize};

use crate::format::durable::{Content, Digest, Snapshot};

/// The version of the format.
pub const VERSION: u32 = 2;

/// Maximum bytes of the header.
pub const HEADER_BYTES_MAX: usize = FIXED_BYTES + SNAPSHOT_METADATA_BYTES_MAX;

/// Bytes of the header before its fields.
const FIXED_BYTES: usize = 20;

const MAGIC: [u8; 8] = *b"CCRDSNAP";

/// Bytes of a part; the last part of the state and that of the object may be shorter.
const PART_BYTES: usize = 1 << 20;

/// The fields of the header.
#[derive(Serialize, Deserialize)]
struct FileHeader {
    metadata: SnapshotMetadata,
    index: u64,
    term: u64,
    /// Bytes of the state.
    state: u64,
    /// Bytes of the object.
    object: Option<u64>,
}

/// Why a snapshot can't be read.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The file ends early, or reading it failed.
    #[error("the snapshot can't be read: {0}")]
    Io(#[from] io::Error),
    /// The file is no snapshot, or its content has changed since it was written. The number is that
    /// of the bytes that were read.
    #[error("the snapshot is damaged in its first {0} bytes")]
    Damaged(u64),
    /// A later version of the program wrote it.
    #[error("the snapshot is of format {0}, this program reads {VERSION}")]
    Newer(u32),
}

/// Writes a snapshot. Each write to `to` has at most 1 MiB.
///
/// # Errors
/// Errors of `to`.
///
/// # Panics
/// If the metadata exceeds [`SNAPSHOT_METADATA_BYTES_MAX`].
pub fn write(
    metadata: &SnapshotMetadata,
    snapshot: &Snapshot,
    to: &mut impl Write,
) -> io::Result<()> {
    let Snapshot { index, term, .. } = *snapshot;
    let mut export = if let Content::Tables(view) = &snapshot.content {
        Some(Export::new(view.clone()))
    } else {
        None
    };
    let dump = snapshot.content.dump().map(|object| object.len() as u64);
    let object = export.as_ref().map(Export::size).or(dump);
    let state = snapshot.state.len() as u64;
    let header = FileHeader { metadata: metadata.clone(), index, term, state, object };
    let mut parts = Parts::begin(&header, to)?;
    parts.push(&snapshot.state)?;
    let mut offset = 0;
    while let Some(export) = export.as_mut().filter(|it| offset < it.size()) {
        let bytes = export.read(offset).map_err(io::Error::other)?;
        parts.push(&bytes)?;
        offset += bytes.len() as u64;
    }
    snapshot.content.dump().into_iter().try_for_each(|object| parts.push(object))
}

/// Writes a snapshot while it is received: first the bytes of the state, then the bytes of the object.
/// It buffers at most 1 MiB.
pub struct Writer<W> {
    parts: Parts<W>,
    digest: Digest,
    /// Bytes of the state that are still missing.
    state: u64,
    header: SnapshotHeader,
}

impl<W: Write> Writer<W> {
    /// Starts the file of the snapshot that `header` announces.
    ///
    /// # Errors
    /// Errors of `to`.
    ///
    /// # Panics
    /// If the metadata exceeds [`SNAPSHOT_METADATA_BYTES_MAX`].
    pub fn begin(metadata: &SnapshotMetadata, header: &SnapshotHeader, to: W) -> io::Result<Self> {
        let SnapshotHeader { index, term, state, object, .. } = *header;
        let file_header = FileHeader { metadata: metadata.clone(), index, term, state, object };
        Ok(Self {
            parts: Parts::begin(&file_header, to)?,
            digest: Digest::of(index, term, state),
            state,
            header: *header,
        })
    }

    /// Adds the next bytes.
    ///
    /// # Errors
    /// Errors of `to`, and `InvalidData` if there are more bytes than announced.
    pub fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        let state = usize::try_from(self.state).unwrap_or(usize::MAX).min(bytes.len());
        let (state, object) = bytes.split_at(state);
        self.digest.state(state);
        self.state -= state.len() as u64;
        if !object.is_empty() {
            self.digest.object(object);
        }
        self.parts.push(bytes)
    }

    /// Completes the file and returns `to`.
    ///
    /// # Errors
    /// `UnexpectedEof` if bytes are missing, and `InvalidData` if their digest is wrong.
    pub fn end(mut self) -> io::Result<W> {
        // An empty object has no bytes to push, but differs from none.
        if self.header.object == Some(0) {
            self.digest.object(&[]);
        }
        if self.parts.left != [0, 0] {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if self.digest.end() != self.header.digest {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the snapshot was damaged in transit",
            ));
        }
        Ok(self.parts.to)
    }
}

/// Splits a snapshot into parts, and writes each part as soon as it is complete.
struct Parts<W> {
    to: W,
    /// The checksum of the header.
    header: u32,
    /// The number of the next part.
    number: u64,
    /// Bytes of the state and of the object that were not written yet.
    left: [u64; 2],
    /// The beginning of the next part.
    begun: Vec<u8>,
}

impl<W: Write> Parts<W> {
    fn begin(header: &FileHeader, mut to: W) -> io::Result<Self> {
        let left = [header.state, header.object.unwrap_or(0)];
        let encoded = postcard::to_vec(header).expect("all of its types can be encoded");
        assert!(encoded.len() <= SNAPSHOT_METADATA_BYTES_MAX, "metadata of a snapshot is short");
        let length = u32::try_from(encoded.len()).expect("it is short");
        let mut start = Vec::new();
        start.put_slice(&MAGIC);
        start.put_u32_le(VERSION);
        start.put_u32_le(length);
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&start), &encoded);
        start.put_u32_le(checksum);
        start.put_slice(&encoded);
        to.write_all(&start)?;
        Ok(Self { to, header: checksum, number: 0, left, begun: Vec::new() })
    }

    fn push(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let Some(left) = self.left.into_iter().find(|left| *left > 0) else {
                let text = "more bytes than announced";
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            };
            let whole = usize::try_from(left).map_or(PART_BYTES, |left| left.min(PART_BYTES));
            // A whole part is written without a copy. The beginning of one is buffered.
            let (next, rest) = bytes.split_at(bytes.len().min(whole - self.begun.len()));
            bytes = rest;
            if next.len() == whole {
                self.write(next)?;
            } else {
                self.begun.extend_from_slice(next);
                if self.begun.len() == whole {
                    let begun = std::mem::take(&mut self.begun);
                    self.write(&begun)?;
                }
            }
        }
        Ok(())
    }

    fn write(&mut self, part: &[u8]) -> io::Result<()> {
        self.to.write_all(&part_checksum(self.header, self.number, part).to_le_bytes())?;
        self.to.write_all(part)?;
        self.number += 1;
        if let Some(left) = self.left.iter_mut().find(|left| **left > 0) {
            *left -= part.len() as u64;
        }
        Ok(())
    }
}

/// Reads a snapshot. `bytes_max` is the size of the file: a greater size in the header is an error,
/// before memory is allocated for it.
///
/// # Errors
/// If the file is not exactly what was written.
pub fn read(
    from: &mut impl Read,
    bytes_max: u64,
) -> Result<(SnapshotMetadata, Snapshot), SnapshotError> {
    let mut dump = Vec::new();
    let (metadata, mut snapshot) = read_in_parts(from, bytes_max, |_, part| {
        dump.extend_from_slice(part);
        Ok(())
    })?;
    if let Content::Dump(empty) = &mut snapshot.content {
        dump.shrink_to_fit();
        *empty = dump.into();
    }
    Ok((metadata, snapshot))
}

/// As [`read`], but passes the state and each part of the object to `take`. The result has an empty dump in its
/// place.
///
/// # Errors
/// As for [`read`], or if `take` fails.
pub fn read_in_parts(
    from: &mut impl Read,
    bytes_max: u64,
    mut take: impl FnMut(&[u8], &[u8]) -> io::Result<()>,
) -> Result<(SnapshotMetadata, Snapshot), SnapshotError> {
    let mut from = Source { from, bytes: 0 };
    let (header, checksum) = from.header()?;
    let FileHeader { metadata, index, term, state: state_bytes, object } = header;
    let claimed = state_bytes.checked_add(object.unwrap_or(0));
    if claimed.is_none_or(|claimed| claimed > bytes_max) {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
    }
    let mut number = 0;
    let mut state = Vec::with_capacity(usize::try_from(state_bytes).map_err(|_| from.damaged())?);
    from.parts(checksum, &mut number, state_bytes, |part| state.write_all(part))?;
    from.parts(checksum, &mut number, object.unwrap_or(0), |part| take(&state, part))?;
    // The file contains more than its header announces.
    if from.from.read(&mut [0])? > 0 {
        return Err(from.damaged());
    }
    let content = object.map(|_| Bytes::new()).into();
    Ok((metadata, Snapshot { index, term, state: state.into(), content }))
}

/// Reads only the metadata of a snapshot.
///
/// # Errors
/// If the header is not what was written.
pub fn read_metadata(from: &mut impl Read) -> Result<SnapshotMetadata, SnapshotError> {
    Ok(Source { from, bytes: 0 }.header()?.0.metadata)
}

/// Reads only the header of a snapshot. Returns the size of the whole file.
///
/// # Errors
/// If the header is not what was written.
pub fn read_size(from: &mut impl Read) -> Result<u64, SnapshotError> {
    let mut from = Source { from, bytes: 0 };
    let (FileHeader { state, object, .. }, _) = from.header()?;
    let parts = [state, object.unwrap_or(0)].map(with_checksums);
    Ok(parts.into_iter().fold(from.bytes, u64::saturating_add))
}

/// Reads the object of a snapshot from any offset on. Several readers may share a file.
pub struct ObjectReader<R> {
    from: R,
    /// The checksum of the header.
    header: u32,
    /// Where the first part of the object is in the file, and its number.
    first: (u64, u64),
    bytes: u64,
    /// The offset of the byte after `part`.
    offset: u64,
    part: Bytes,
}

impl<R: Read + Seek> ObjectReader<R> {
    /// Starts at an offset within the object.
    ///
    /// # Errors
    /// If the header is not what was written.
    pub fn new(mut from: R, offset: u64) -> io::Result<Self> {
        from.rewind()?;
        let mut source = Source { from: &mut from, bytes: 0 };
        let (FileHeader { state, object, .. }, header) =
            source.header().map_err(io::Error::other)?;
        let start = source.bytes.saturating_add(with_checksums(state));
        let first = (start, state.div_ceil(PART_BYTES as u64));
        Ok(Self { from, header, first, bytes: object.unwrap_or(0), offset, part: Bytes::new() })
    }
}

impl<R: Read + Seek> Read for ObjectReader<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if self.part.is_empty() && self.offset < self.bytes {
            let (parts, skipped) =
                (self.offset / PART_BYTES as u64, self.offset % PART_BYTES as u64);
            let start = self.offset - skipped;
            let size = (self.bytes - start).min(PART_BYTES as u64);
            let place = self.first.0.saturating_add(with_checksums(start));
            let bytes = self.from.seek(SeekFrom::Start(place))?;
            let (mut source, mut part) = (Source { from: &mut self.from, bytes }, Vec::new());
            source
                .parts(self.header, &mut (self.first.1 + parts), size, |it| part.write_all(it))
                .map_err(io::Error::other)?;
            (self.part, self.offset) = (Bytes::from(part).slice(skipped as usize..), start + size);
        }
        let read = self.part.as_ref().read(to)?;
        self.part.advance(read);
        Ok(read)
    }
}

/// Returns the bytes that the state or the object takes in the file.
const fn with_checksums(bytes: u64) -> u64 {
    bytes.saturating_add(4 * bytes.div_ceil(PART_BYTES as u64))
}

fn part_checksum(header: u32, number: u64, part: &[u8]) -> u32 {
    // The header identifies the snapshot and the number the place, so no part can replace another.
    crc32c::crc32c_append(crc32c::crc32c_append(header, &number.to_le_bytes()), part)
}

struct Source<'a, R> {
    from: &'a mut R,
    /// Number of bytes that were read.
    bytes: u64,
}

impl<R: Read> Source<'_, R> {
    fn header(&mut self) -> Result<(FileHeader, u32), SnapshotError> {
        let start: [u8; 16] = self.take()?;
        let ([magic, version_and_length], _) = start.as_chunks::<8>() else {
            return Err(self.damaged());
        };
        if *magic != MAGIC {
            return Err(self.damaged());
        }
        let [v0, v1, v2, v3, l0, l1, l2, l3] = *version_and_length;
        let version = u32::from_le_bytes([v0, v1, v2, v3]);
        let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
        // A later format may have another checksum, so this comes first.
        if version > VERSION {
            return Err(SnapshotError::Newer(version));
        }
        if version != VERSION || length > SNAPSHOT_METADATA_BYTES_MAX {
            return Err(self.damaged());
        }
        let checksum = u32::from_le_bytes(self.take()?);
        let mut encoded = vec![0; length];
        self.fill(&mut encoded)?;
        if crc32c::crc32c_append(crc32c::crc32c(&start), &encoded) != checksum {
            return Err(self.damaged());
        }
        let header = postcard::from_bytes(&encoded).map_err(|_| self.damaged())?;
        Ok((header, checksum))
    }

    fn parts(
        &mut self,
        header: u32,
        number: &mut u64,
        mut bytes: u64,
        mut take: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), SnapshotError> {
        let mut part = Vec::new();
        while bytes > 0 {
            part.resize(bytes.min(PART_BYTES as u64) as usize, 0);
            let checksum = u32::from_le_bytes(self.take()?);
            self.fill(&mut part)?;
            if part_checksum(header, *number, &part) != checksum {
                return Err(self.damaged());
            }
            take(&part)?;
            *number += 1;
            bytes -= part.len() as u64;
        }
        Ok(())
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], SnapshotError> {
        let mut bytes = [0; N];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), SnapshotError> {
        self.from.read_exact(bytes)?;
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    const fn damaged(&self) -> SnapshotError {
        SnapshotError::Damaged(self.bytes)
    }
}

#[cfg(test)]
mod tests {
    use concoord_protocol::view::ClusterId;

    use super::*;

    fn metadata() -> SnapshotMetadata {
        SnapshotMetadata {
            class: "bank.Account".into(),
            cluster: Some(ClusterId(7)),
            recovery_epoch: 2,
            written_ms: 1_800_000_000_000,
        }
    }

    fn snapshot(state: usize, object: Option<usize>) -> Snapshot {
        let bytes = |bytes: usize| (0..bytes).map(|at| (at % 251) as u8).collect::<Bytes>();
        Snapshot { index: 9, term: 3, state: bytes(state), content: object.map(bytes).into() }
    }

    fn written(snapshot: &Snapshot) -> Vec<u8> {
        let mut bytes = Vec::new();
        write(&metadata(), snapshot, &mut bytes).unwrap();
        bytes
    }

    fn read_back(bytes: &[u8]) -> Result<(SnapshotMetadata, Snapshot), SnapshotError> {
        read(&mut &*bytes, bytes.len() as u64)
    }

    #[test]
    fn written_snapshot_is_read_back() {
        for (state, object) in [
            (0, None),
            (1, Some(0)),
            (PART_BYTES, Some(PART_BYTES + 1)),
            (2 * PART_BYTES - 1, Some(3 * PART_BYTES)),
        ] {
            let snapshot = snapshot(state, object);
            let bytes = written(&snapshot);
            assert_eq!(read_back(&bytes).unwrap(), (metadata(), snapshot));
            assert_eq!(read_metadata(&mut &*bytes).unwrap(), metadata());
            assert_eq!(read_size(&mut &*bytes).unwrap(), bytes.len() as u64);
        }
    }

    #[test]
    fn snapshot_received_in_pieces_gives_same_file() {
        for (state, object) in
            [(0, None), (0, Some(7)), (1, Some(0)), (PART_BYTES + 3, Some(2 * PART_BYTES))]
        {
            let snapshot = snapshot(state, object);
            let mut digest = Digest::of(snapshot.index, snapshot.term, state as u64);
            digest.state(&snapshot.state);
            snapshot.content.dump().into_iter().for_each(|dump| digest.object(dump));
            let header = SnapshotHeader {
                index: snapshot.index,
                term: snapshot.term,
                state: state as u64,
                object: object.map(|bytes| bytes as u64),
                digest: digest.end(),
            };
            let all =
                [&snapshot.state[..], snapshot.content.dump().map_or(&[], |dump| dump)].concat();
            for piece in [1_000, PART_BYTES, 3 * PART_BYTES] {
                let mut writer = Writer::begin(&metadata(), &header, Vec::new()).unwrap();
                all.chunks(piece).for_each(|bytes| writer.push(bytes).unwrap());
                assert_eq!(writer.end().unwrap(), written(&snapshot));
            }
            let begin = || Writer::begin(&metadata(), &header, Vec::new()).unwrap();
            let mut more = begin();
            more.push(&all).unwrap();
            more.push(b"x").unwrap_err();
            if let Some((last, rest)) = all.split_last() {
                let mut less = begin();
                less.push(rest).unwrap();
                less.end().unwrap_err();
                let mut other = begin();
                other.push(rest).unwrap();
                other.push(&[last ^ 1]).unwrap();
                other.end().unwrap_err();
            }
        }
    }

    #[test]
    fn flipped_bits_truncation_and_extra_bytes_are_detected() {
        let bytes = written(&snapshot(100, Some(50)));
        for at in 0..bytes.len() {
            assert!(read_back(&bytes[..at]).is_err(), "cut at {at}");
            for bit in 0..8 {
                let mut damaged = bytes.clone();
                damaged[at] ^= 1 << bit;
                assert!(read_back(&damaged).is_err(), "byte {at}, bit {bit}");
            }
        }
        assert!(read_back(&[&bytes[..], &[0]].concat()).is_err());
    }

    #[test]
    fn swapped_parts_are_detected() {
        let bytes =
            written(&Snapshot { state: Bytes::from(vec![1; 2 * PART_BYTES]), ..snapshot(0, None) });
        let parts = bytes.len() - 2 * (PART_BYTES + 4);
        let (header, rest) = bytes.split_at(parts);
        let (first, second) = rest.split_at(PART_BYTES + 4);
        assert!(read_back(&[header, second, first].concat()).is_err());
        assert!(read_back(&[header, first, second].concat()).is_ok());
    }

    #[test]
    fn size_beyond_file_is_refused() {
        let bytes = written(&snapshot(1000, None));
        let Err(SnapshotError::Io(error)) = read(&mut &*bytes, 999) else { panic!() };
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn later_format_is_not_reported_as_damage() {
        let mut bytes = written(&snapshot(1, None));
        bytes[8] = 3;
        assert!(matches!(read_back(&bytes), Err(SnapshotError::Newer(3))));
    }

    /// Data folders and backups of users contain version 2, so its encoding must not change.
    #[test]
    fn encoding_of_version_2_is_stable() {
        let metadata = SnapshotMetadata {
            class: "a.B".into(),
            cluster: None,
            recovery_epoch: 0,
            written_ms: 1,
        };
        let snapshot = Snapshot {
            index: 2,
            term: 1,
            state: Bytes::from_static(b"state"),
            content: Content::Dump(Bytes::from_static(b"object")),
        };
        let mut bytes = Vec::new();
        write(&metadata, &snapshot, &mut bytes).unwrap();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(
            hex,
            "43435244534e4150020000000c000000ff149717\
             03612e420000010201050106\
             fc29e0e57374617465fdce402b6f626a656374"
        );
    }
}
