//! The content of the files.
//!
//! ```text
//! magic 8 bytes · format 1 · content in postcard's encoding · signature 48 · checksum 4
//! ```
//!
//! The content of a part is [`NamedChanges`], and that of a point a [`Manifest`]. The signature and the
//! checksum (CRC-32C) cover `CHAIN/FILE`, and all bytes before them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{self, Cursor, Write};

use bytes::Bytes;
use concoord_auth::{ClusterKey, KeyRing, Signature, Signed};
use concoord_protocol::message::SnapshotMetadata;
use concoord_store::{NamedChanges, Summary};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::ArchiveError;

const MAGIC: &[u8] = b"CCRDARCH";
const FORMAT: u8 = 1;

/// What [`seal`] adds.
pub(crate) const SEAL_BYTES: u64 = Signature::BYTES + 4;

/// The size of the pieces that a state takes from that of its parent.
const PIECE_BYTES: usize = 512;

#[derive(Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) metadata: SnapshotMetadata,
    pub(crate) term: u64,
    /// The part of the state that is no record. Most of it is the code, which rarely changes.
    pub(crate) state: Vec<Piece>,
    pub(crate) tables: BTreeMap<String, Summary>,
    /// These tables keep no record of the parent.
    pub(crate) new_tables: BTreeSet<String>,
    /// The number of its parts.
    pub(crate) parts: usize,
    /// The changes that are in no part.
    pub(crate) changes: NamedChanges,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Piece {
    New(Vec<u8>),
    /// The piece of the parent with this number.
    Same(usize),
}

/// Describes a state by that of its parent.
pub(crate) fn to_pieces(mut state: &[u8], parent: &[u8]) -> Vec<Piece> {
    let (parent_pieces, _) = parent.as_chunks::<PIECE_BYTES>();
    let mut known: HashMap<_, _> = parent_pieces.iter().zip(0..).collect();
    let mut pieces = Vec::new();
    while let Some((&byte, rest)) = state.split_first() {
        if !known.is_empty()
            && let Some((piece, rest)) = state.split_first_chunk::<PIECE_BYTES>()
            && let Some(number) = known.remove(piece)
        {
            pieces.push(Piece::Same(number));
            state = rest;
            continue;
        }
        match pieces.last_mut() {
            Some(Piece::New(bytes)) => bytes.push(byte),
            Some(Piece::Same(_)) | None => pieces.push(Piece::New(vec![byte])),
        }
        state = rest;
    }
    pieces
}

/// The reverse. Each piece of the parent is used at most once, which limits the memory.
pub(crate) fn from_pieces(pieces: &[Piece], parent: &[u8]) -> Option<Bytes> {
    let (parent_pieces, _) = parent.as_chunks::<PIECE_BYTES>();
    let mut known = Vec::from_iter(parent_pieces.iter().map(Some));
    let mut state = Vec::new();
    for piece in pieces {
        state.extend_from_slice(match piece {
            Piece::New(bytes) => bytes,
            Piece::Same(number) => known.get_mut(*number)?.take()?,
        });
    }
    Some(state.into())
}

/// Returns a file without its signature and its checksum.
pub(crate) fn encode(content: &impl Serialize) -> Vec<u8> {
    postcard::serialize_with_flavor(content, [MAGIC, &[FORMAT]].concat())
        .expect("encoding into memory can't fail")
}

/// Completes such a file.
pub(crate) fn seal(name: &str, encoded: &[u8], key: &ClusterKey) -> io::Result<Bytes> {
    let (name, mut signed) = (signed_name(name), Signed::new(Some(key), Vec::new()));
    signed.write_all(name)?;
    signed.write_all(encoded)?;
    let mut file = signed.finish()?;
    file.extend(crc32c::crc32c(&file).to_le_bytes());
    Ok(Bytes::from(file).slice(name.len()..))
}

/// Returns the content of a file, and the id of the key that has signed it, if that is one of these.
pub(crate) fn open<T: DeserializeOwned>(
    name: &str,
    file: &[u8],
    keys: Option<&KeyRing>,
) -> Result<(T, Option<String>), ArchiveError> {
    let damaged = || ArchiveError::Damaged(name.into());
    let (file, checksum) = file.split_last_chunk().ok_or_else(damaged)?;
    if crc32c::crc32c_append(crc32c::crc32c(signed_name(name)), file)
        != u32::from_le_bytes(*checksum)
    {
        return Err(damaged());
    }
    let signature = Signature::read(&mut Cursor::new(file))?.ok_or_else(damaged)?;
    let (encoded, _) = file.split_at(file.len() - Signature::BYTES as usize);
    let key = keys.and_then(|keys| signature.key(keys));
    let mut signed = Signed::new(key, io::sink());
    signed.write_all(signed_name(name))?;
    signed.write_all(encoded)?;
    if key.is_some() && !signed.is_genuine(&signature) {
        return Err(ArchiveError::Forged(name.into()));
    }
    match encoded.strip_prefix(MAGIC) {
        Some([FORMAT, content @ ..]) => Ok((
            postcard::from_bytes(content).map_err(|_| damaged())?,
            key.map(|key| key.public().id()),
        )),
        Some(_) => Err(ArchiveError::Newer(name.into())),
        None => Err(damaged()),
    }
}

/// Returns a name without the cluster, whose folder may be the root of a reader.
fn signed_name(name: &str) -> &[u8] {
    name.split_once('/').map(|it| it.1).filter(|rest| rest.contains('/')).unwrap_or(name).as_bytes()
}
