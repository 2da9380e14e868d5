//! Lets another process read a store, over a socket that blocks.
//!
//! The reader sends a request and waits for the answer. Each is its length in eight bytes, and then
//! postcard's encoding. A read that fails gets no answer: the reader must not go on without it.

use std::io::{self, BufReader, Read, Write};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::backend::StoreError;
use crate::changes::Versioned;
use crate::key_range::KeyRange;
use crate::overlay::Source;
use crate::reader::Reader;
use crate::table::Table;

/// An answer gets no further record once it has exceeded this many bytes.
const ANSWER_BYTES: usize = 4 << 20;

/// A request of the reader.
#[derive(Serialize, Deserialize)]
pub struct Request {
    /// The name of the table.
    pub table: String,
    query: Query,
}

#[derive(Serialize, Deserialize)]
enum Query {
    Get(Vec<Bytes>),
    /// The reader can't use a record, for this reason.
    Fail(String),
    Keys(KeyRange, usize),
    Has(Vec<Bytes>),
}

impl Request {
    /// Waits for the next request.
    ///
    /// # Errors
    /// If the reader has gone, or sent something else.
    pub fn receive(from: &mut impl Read) -> io::Result<Self> {
        decode(&receive(from, read_into_memory)?)
    }

    /// Returns the answer to send.
    ///
    /// # Errors
    /// If the store can't be read.
    pub fn answer(&self, reader: &Reader, table: &Table) -> Result<Vec<u8>, StoreError> {
        match &self.query {
            Query::Fail(reason) => Err(StoreError::Failed(reason.clone())),
            Query::Keys(range, count) => Ok(encode(&reader.keys_in(table, range, *count)?)),
            Query::Has(keys) => {
                let has = |key| Ok(!reader.keys_in(table, &KeyRange::of(key), 1)?.is_empty());
                Ok(encode(&keys.iter().map(has).collect::<Result<Vec<_>, StoreError>>()?))
            }
            Query::Get(keys) => {
                let (mut records, mut bytes) = (Vec::new(), 0);
                for key in keys {
                    let record = reader.get(table, key)?;
                    bytes += record.as_ref().map_or(0, |record| record.value.len());
                    records.push(record);
                    if bytes > ANSWER_BYTES {
                        break;
                    }
                }
                Ok(encode(&records))
            }
        }
    }
}

/// A function that reads exactly the given number of bytes from a socket.
pub type ReadBytes = fn(&mut dyn Read, u64) -> io::Result<Bytes>;

/// The reader's end of the socket.
pub struct Remote<S> {
    socket: BufReader<S>,
    read_answer: ReadBytes,
}

impl<S: Read + Write> Remote<S> {
    /// Takes the socket.
    pub fn new(socket: S) -> Self {
        Self { socket: BufReader::new(socket), read_answer: read_into_memory }
    }

    /// Lets a function decide where the answers are kept. A large value remains a part of its answer.
    #[must_use]
    pub fn reading_with(self, read_answer: ReadBytes) -> Self {
        Self { read_answer, ..self }
    }

    /// Reports that a record can't be used. Returns only when the other end has gone.
    pub fn fail(&mut self, reason: String) {
        drop(self.ask("", Query::Fail(reason)));
    }

    fn ask(&mut self, table: &str, query: Query) -> io::Result<Bytes> {
        self.socket.get_mut().write_all(&encode(&Request { table: table.into(), query }))?;
        receive(&mut self.socket, self.read_answer)
    }
}

/// A [`Versioned`] within an answer.
#[derive(Deserialize)]
struct Borrowed<'a> {
    version: u64,
    value: &'a [u8],
}

impl<S: Read + Write> Source for Remote<S> {
    fn get(&mut self, table: &str, keys: &[Bytes]) -> io::Result<Vec<Option<Versioned>>> {
        let answer = self.ask(table, Query::Get(keys.to_vec()))?;
        let to_owned = |Borrowed { version, value }: Borrowed<'_>| {
            // A small value must not keep the whole answer.
            let is_large = value.len() > ANSWER_BYTES;
            let value =
                if is_large { answer.slice_ref(value) } else { Bytes::copy_from_slice(value) };
            Versioned { version, value }
        };
        let records: Vec<Option<Borrowed<'_>>> = decode(&answer)?;
        Ok(records.into_iter().map(|record| record.map(to_owned)).collect())
    }

    fn keys(&mut self, table: &str, range: &KeyRange, count: usize) -> io::Result<Vec<Bytes>> {
        decode(&self.ask(table, Query::Keys(range.clone(), count))?)
    }

    fn has(&mut self, table: &str, keys: &[Bytes]) -> io::Result<Vec<bool>> {
        decode(&self.ask(table, Query::Has(keys.to_vec()))?)
    }
}

fn encode(message: &impl Serialize) -> Vec<u8> {
    let mut encoded =
        postcard::serialize_with_flavor(message, vec![0; 8]).expect("it can be encoded");
    let length = encoded.len() as u64 - 8;
    encoded.splice(..8, length.to_le_bytes());
    encoded
}

fn decode<'a, T: Deserialize<'a>>(encoded: &'a [u8]) -> io::Result<T> {
    postcard::from_bytes(encoded).map_err(io::Error::other)
}

fn receive(from: &mut impl Read, read: ReadBytes) -> io::Result<Bytes> {
    let mut length = [0; 8];
    from.read_exact(&mut length)?;
    read(from, u64::from_le_bytes(length))
}

fn read_into_memory(from: &mut dyn Read, length: u64) -> io::Result<Bytes> {
    // Memory is taken for the bytes that arrive, not for the announced length.
    let mut encoded = Vec::new();
    from.take(length).read_to_end(&mut encoded)?;
    Ok(encoded.into())
}
