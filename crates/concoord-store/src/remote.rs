//! Lets another process read a store, over a socket that blocks.
//!
//! The reader sends a request and waits for the answer. Each is its length in eight bytes, and then
//! postcard's encoding. A read that fails gets no answer: the reader must not go on without it.

use std::io::{self, BufReader, Read, Write};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::backend::StoreError;
use crate::changes::Versioned;
use crate::key_range::KeyRange;
use crate::overlay::Source;
use crate::reader::Reader;
use crate::table::Table;

/// An answer ends with the record that exceeds so many bytes.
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
}

impl Request {
    /// Waits for the next request.
    ///
    /// # Errors
    /// If the reader has gone, or sent something else.
    pub fn receive(from: &mut impl Read) -> io::Result<Self> {
        receive(from)
    }

    /// Returns the answer to send.
    ///
    /// # Errors
    /// If the store can't be read.
    pub fn answer(&self, reader: &Reader, table: &Table) -> Result<Vec<u8>, StoreError> {
        match &self.query {
            Query::Fail(reason) => Err(StoreError::Failed(reason.clone())),
            Query::Keys(range, count) => Ok(encode(&reader.keys_in(table, range, *count)?)),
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

/// The reader's end of the socket.
pub struct Remote<S>(BufReader<S>);

impl<S: Read + Write> Remote<S> {
    /// Takes the socket.
    pub fn new(socket: S) -> Self {
        Self(BufReader::new(socket))
    }

    /// Reports that a record can't be used. Returns only when the other end has gone.
    pub fn fail(&mut self, reason: String) {
        drop(self.ask::<()>("", Query::Fail(reason)));
    }

    fn ask<T: DeserializeOwned>(&mut self, table: &str, query: Query) -> io::Result<T> {
        self.0.get_mut().write_all(&encode(&Request { table: table.into(), query }))?;
        receive(&mut self.0)
    }
}

impl<S: Read + Write> Source for Remote<S> {
    fn get(&mut self, table: &str, keys: &[Bytes]) -> io::Result<Vec<Option<Versioned>>> {
        self.ask(table, Query::Get(keys.to_vec()))
    }

    fn keys(&mut self, table: &str, range: &KeyRange, count: usize) -> io::Result<Vec<Bytes>> {
        self.ask(table, Query::Keys(range.clone(), count))
    }
}

fn encode(message: &impl Serialize) -> Vec<u8> {
    let mut encoded = postcard::to_extend(message, vec![0; 8]).expect("it can be encoded");
    let length = encoded.len() as u64 - 8;
    encoded.splice(..8, length.to_le_bytes());
    encoded
}

fn receive<T: DeserializeOwned>(from: &mut impl Read) -> io::Result<T> {
    let mut length = [0; 8];
    from.read_exact(&mut length)?;
    // Memory is taken for the bytes that arrive, not for the announced length.
    let mut encoded = Vec::new();
    from.take(u64::from_le_bytes(length)).read_to_end(&mut encoded)?;
    postcard::from_bytes(&encoded).map_err(io::Error::other)
}
