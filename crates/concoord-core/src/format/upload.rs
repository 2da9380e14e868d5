//! The calls with which an operator uploads a state that replaces the state of a running cluster.
//! `machine::restores` describes the protocol.
//!
//! ```text
//! upload   Begin │ batch │ batch │ … │ last batch
//! batch    Piece │ Piece │ … │ Piece that ends the batch
//! ```
//!
//! Each [`Part`] is the only argument of one call of
//! [`RestoreAll`](concoord_protocol::operation::Operation::RestoreAll). A batch has whole records. It
//! is cut into pieces, because one record may be larger than a call.

use bytes::Bytes;
use concoord_protocol::value::{Arguments, Value};
use concoord_store::{Changes, NamedChanges, StoreError, View, is_staged};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The name of the state machine's own table. The table names of hosted classes contain a dot, so they
/// can't collide with this name.
pub const TABLE: &str = "machine";

/// The usual size of a piece. Other calls wait behind a piece in the log, so it is small.
pub const PIECE_BYTES: usize = 512 << 10;

/// What a record takes in a batch besides its key and its value, at most.
const RECORD_BYTES: usize = 20;

/// What one call of an upload does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Part {
    /// Returns the [`RestoreStatus`]. Like each other part, it shows that the operator of a pending restore
    /// is making progress.
    Status,
    /// Begins a restore that belongs to the session of the call, and closes the cluster for writes.
    Begin {
        /// A random number, by which the operator later recognizes this restore.
        id: u64,
        /// Whether the restore may replace data that clients have written.
        may_replace: bool,
    },
    /// Continues the present batch.
    Piece {
        /// The next bytes of the encoded batch.
        bytes: Bytes,
        /// Whether the batch is complete with these bytes.
        ends_batch: bool,
    },
}

/// What a cluster knows about its restores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreStatus {
    /// Whether no client has ever written to the cluster.
    pub is_unused: bool,
    /// The id of the restore that has begun and not ended.
    pub pending: Option<u64>,
    /// The id of the last restore that has replaced the state.
    pub last: Option<u64>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Batch {
    /// Some records of hosted classes.
    Hosted(NamedChanges),
    Last(LastBatch),
}

/// All that a replica keeps in memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastBatch {
    /// See [`Snapshot::state`](super::durable::Snapshot::state).
    pub(crate) state: Bytes,
    /// The records of the state machine.
    pub(crate) records: Changes,
    /// The new [session secret](crate::replica::Config::session_secret).
    pub(crate) secret: [u8; 32],
}

impl Part {
    /// Returns the arguments of the call.
    #[must_use]
    pub fn to_arguments(&self) -> Arguments {
        Arguments { positional: vec![to_value(self)], keyword: Vec::new() }
    }

    /// Returns the part in the arguments of a call; `None` if they contain none.
    #[must_use]
    pub fn from_arguments(arguments: &Arguments) -> Option<Self> {
        let [value] = arguments.positional.as_slice() else { return None };
        from_value(value)
    }
}

impl RestoreStatus {
    pub(crate) fn to_value(self) -> Value {
        to_value(&self)
    }

    /// Returns the status in the result of [`Part::Status`].
    #[must_use]
    pub fn from_value(value: &Value) -> Option<Self> {
        from_value(value)
    }
}

/// A state to upload.
pub struct Upload<'a> {
    /// See [`Snapshot::state`](super::durable::Snapshot::state).
    pub state: Bytes,
    /// The tables of that state.
    pub view: &'a View,
    /// Random bytes, which become the [session secret](crate::replica::Config::session_secret).
    pub secret: [u8; 32],
    /// The maximum size of a piece, usually [`PIECE_BYTES`].
    pub piece_bytes: usize,
}

impl Upload<'_> {
    /// Calls `send` with each piece but the last one, and returns the last one. That piece makes the
    /// cluster switch to the uploaded state. Only one batch is in memory at a time.
    ///
    /// # Errors
    /// If the tables can't be read, or `send` fails.
    pub fn send_all_but_last<E: From<StoreError>>(
        self,
        mut send: impl FnMut(Part) -> Result<(), E>,
    ) -> Result<Part, E> {
        let mut hosted = NamedChanges::default();
        let mut hosted_bytes = 0;
        let tables = self.view.tables().iter();
        for (name, table) in tables.filter(|(name, _)| !is_staged(name) && *name != TABLE) {
            for read in self.view.reader().records(table, &[]) {
                let (key, record) = read?;
                let bytes = RECORD_BYTES + key.len() + record.value.len();
                if hosted_bytes > 0 && hosted_bytes + bytes > self.piece_bytes {
                    let batch = Batch::Hosted(std::mem::take(&mut hosted));
                    let last = self.send_batch(batch, &mut send)?;
                    send(last)?;
                    hosted_bytes = 0;
                }
                hosted.of(name).put(key, record.version, record.value);
                hosted_bytes += bytes;
            }
        }
        if hosted_bytes > 0 {
            let last = self.send_batch(Batch::Hosted(hosted), &mut send)?;
            send(last)?;
        }
        self.send_batch(Batch::Last(self.last_batch()?), &mut send)
    }

    /// Reads the part of the state that a replica keeps in memory.
    pub(crate) fn last_batch(&self) -> Result<LastBatch, StoreError> {
        let mut records = Changes::default();
        if let Some(table) = self.view.tables().get(TABLE) {
            for read in self.view.reader().records(table, &[]) {
                let (key, record) = read?;
                records.put(key, record.version, record.value);
            }
        }
        Ok(LastBatch { state: self.state.clone(), records, secret: self.secret })
    }

    /// Sends the pieces of a batch but the last one, and returns the last one.
    fn send_batch<E>(
        &self,
        batch: Batch,
        send: &mut impl FnMut(Part) -> Result<(), E>,
    ) -> Result<Part, E> {
        let mut rest = Bytes::from(encode(&batch));
        drop(batch);
        while rest.len() > self.piece_bytes {
            send(Part::Piece { bytes: rest.split_to(self.piece_bytes), ends_batch: false })?;
        }
        Ok(Part::Piece { bytes: rest, ends_batch: true })
    }
}

pub(crate) fn encode(content: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(content).expect("encoding into memory can't fail")
}

fn to_value(content: &impl Serialize) -> Value {
    Value::Bytes(encode(content))
}

fn from_value<T: DeserializeOwned>(value: &Value) -> Option<T> {
    let Value::Bytes(bytes) = value else { return None };
    postcard::from_bytes(bytes).ok()
}
