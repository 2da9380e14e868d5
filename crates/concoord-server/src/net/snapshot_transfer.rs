//! Sends snapshots to other replicas, and backups to clients.
//!
//! A snapshot has a connection of its own. If it breaks, the sender connects again and continues
//! after the last byte that the receiver has. It gives up when several connections in a row make no
//! progress. Snapshots are sent in small chunks, and other tasks run in between, so that heartbeats
//! are not delayed.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};
use std::{io, iter};

use bytes::{Bytes, BytesMut};
use concoord_core::format::durable::Snapshot;
use concoord_core::peer::{PeerMessage, Received, Transfer};
use concoord_core::replica::Event;
use concoord_protocol::address::Address;
use concoord_protocol::limits::{CHUNK_BYTES, FRAME_BYTES_MAX, HELLO_BYTES_MAX};
use concoord_protocol::message::SnapshotMetadata;
use concoord_protocol::message::{
    Answer, FrameError, Purpose, SnapshotHeader, Welcome, read_message,
};
use concoord_protocol::view::ReplicaId;
use serde::Serialize;
use tokio::task::{spawn_blocking, yield_now};
use tokio::time::{sleep, timeout};

use crate::fail_point::maybe_fail;
use crate::net::connection::{Connection, ReadError, Reader};
use crate::net::dialer::{DialError, Dialer, REDIAL};
use crate::node::inbox::Inbox;
use crate::task::Task;

/// How long either end waits for the next message of the other one.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of the frame of a chunk: the chunk and its length.
const CHUNK_FRAME_BYTES: usize = CHUNK_BYTES + 16;

/// How often the progress of a long transfer is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(2);

/// Number of successive connections without progress after which the sender gives up.
const TRIES_MAX: u32 = 5;

/// How long an incomplete snapshot is stored for a sender that does not come back.
const INCOMPLETE_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends a snapshot to a replica. Returns whether it has arrived.
pub(crate) async fn send(
    dialer: &Dialer,
    to: ReplicaId,
    address: &Address,
    message: PeerMessage,
    snapshot: Snapshot,
) -> bool {
    let size = snapshot.size();
    let sent = try_send(dialer, to, address, message, snapshot).await;
    match &sent {
        Ok(()) => tracing::info!("snapshot sent to replica {to} at {address} ({size} bytes)"),
        Err(error) => {
            tracing::warn!("the snapshot for replica {to} at {address} was not sent: {error}");
        }
    }
    sent.is_ok()
}

/// Sends a snapshot over one or several connections, as long as they make progress.
async fn try_send(
    dialer: &Dialer,
    to: ReplicaId,
    address: &Address,
    message: PeerMessage,
    snapshot: Snapshot,
) -> Result<(), DialError> {
    let (header, snapshot) = header_of(snapshot).await;
    let transfer = Transfer { message, header };
    let mut furthest = 0;
    let mut tries = 0;
    loop {
        let mut received = 0;
        let sent = send_rest(dialer, to, address, &transfer, &snapshot, &mut received).await;
        let error = match sent {
            Ok(()) => return Ok(()),
            // Another replica answers at this address, or it refuses the snapshot.
            Err(error @ DialError::Welcome(_)) => return Err(error),
            Err(error) => error,
        };
        // The receiver had more bytes than before, so the connection before this one made progress.
        tries = if received > furthest { 1 } else { tries + 1 };
        furthest = furthest.max(received);
        if tries >= TRIES_MAX {
            return Err(error);
        }
        tracing::info!("snapshot for replica {to}: {error}; trying again");
        sleep(REDIAL * tries).await;
    }
}

/// Creates the header of a snapshot. Another thread computes the digest, which takes long.
async fn header_of(snapshot: Snapshot) -> (SnapshotHeader, Snapshot) {
    spawn_blocking(move || {
        let header = SnapshotHeader {
            index: snapshot.index,
            term: snapshot.term,
            state: snapshot.state.len() as u64,
            object: snapshot.object.as_ref().map(|object| object.len() as u64),
            digest: snapshot.digest(),
        };
        (header, snapshot)
    })
    .await
    .expect("computing a digest does not panic")
}

/// Sends a backup to a client.
pub(crate) async fn send_backup(
    connection: Rc<Connection>,
    metadata: SnapshotMetadata,
    snapshot: Snapshot,
) {
    let (header, snapshot) = header_of(snapshot).await;
    connection.push(&Answer::Backup(metadata, header));
    let parts = iter::once(snapshot.state).chain(snapshot.object);
    if let Err(error) = send_chunks(&connection, parts, |chunk| Ok(Answer::Part(chunk))).await {
        // The client must not take the next answer for a part of the backup.
        connection.close();
        tracing::debug!("a backup was not sent: {error}");
    }
}

/// Sends these parts in chunks, each in the message that `message` returns for it.
async fn send_chunks<M: Serialize>(
    connection: &Connection,
    parts: impl IntoIterator<Item = Bytes>,
    mut message: impl FnMut(Bytes) -> io::Result<M>,
) -> io::Result<()> {
    for mut part in parts {
        while !part.is_empty() {
            let chunk = part.split_to(CHUNK_BYTES.min(part.len()));
            connection.push(&message(chunk)?);
            connection.drained().await?;
            // Let other tasks run, such as those that send heartbeats.
            yield_now().await;
        }
    }
    Ok(())
}

/// Sends the missing part of a snapshot over one connection. Sets `received` to the number of bytes
/// that the receiver had before.
async fn send_rest(
    dialer: &Dialer,
    to: ReplicaId,
    address: &Address,
    transfer: &Transfer,
    snapshot: &Snapshot,
    received: &mut u64,
) -> Result<(), DialError> {
    let (connection, mut reader, welcome) = dialer.dial(address, Purpose::Snapshot).await?;
    // Another replica may have taken over the address.
    if !matches!(&welcome, Welcome::Peer { member, .. } if member.id == to) {
        return Err(DialError::Welcome(Box::new(welcome)));
    }
    let whole = snapshot.size() as u64;
    connection.push(transfer);
    connection.drained().await?;
    *received = read_received(&mut reader).await?;
    let mut progress = ProgressLog::new("to", to, whole);
    let mut sent = *received;
    let missing = rest(snapshot, *received).ok_or(DialError::Partial(*received))?;
    send_chunks(&connection, missing, |chunk| {
        maybe_fail("peers::chunk")?;
        progress.log(sent);
        sent += chunk.len() as u64;
        Ok(chunk)
    })
    .await?;
    match read_received(&mut reader).await? {
        all if all == whole => Ok(()),
        part => Err(DialError::Partial(part)),
    }
}

/// Returns the state and the object after the first `from` bytes; `None` if there are fewer bytes.
fn rest(snapshot: &Snapshot, from: u64) -> Option<[Bytes; 2]> {
    let from = usize::try_from(from).ok().filter(|from| *from <= snapshot.size())?;
    // The object follows the state.
    let of_state = from.min(snapshot.state.len());
    let of_object = from - of_state;
    let object = snapshot.object.clone().unwrap_or_default();
    Some([snapshot.state.slice(of_state..), object.slice(of_object..)])
}

/// Reads how many bytes of the snapshot the receiver has.
async fn read_received(reader: &mut Reader) -> Result<u64, ReadError> {
    let frame = next(reader, HELLO_BYTES_MAX).await?;
    let Received(bytes) = read_message(&frame)?;
    Ok(bytes)
}

async fn next(reader: &mut Reader, bytes_max: usize) -> Result<Bytes, ReadError> {
    match timeout(MESSAGE_TIMEOUT, reader.frame(bytes_max)).await {
        Ok(frame) => frame,
        Err(_) => Err(ReadError::Socket(io::ErrorKind::TimedOut.into())),
    }
}

/// An incomplete snapshot.
struct Incomplete {
    from: ReplicaId,
    header: SnapshotHeader,
    bytes: BytesMut,
    /// Identifies the connection that continues the transfer.
    turn: u64,
}

/// Receives snapshots, one at a time. Stores an incomplete one, so that the next connection
/// continues it.
pub(crate) struct SnapshotReceiver {
    inbox: Inbox,
    incomplete: Rc<RefCell<Option<Incomplete>>>,
    /// Each connection increments it.
    last_turn: Cell<u64>,
    /// Deletes the incomplete snapshot after [`INCOMPLETE_TIMEOUT`].
    expiry: RefCell<Option<Task>>,
}

impl SnapshotReceiver {
    pub(crate) fn new(inbox: Inbox) -> Self {
        Self {
            inbox,
            incomplete: Rc::default(),
            last_turn: Cell::default(),
            expiry: RefCell::default(),
        }
    }

    /// Receives a snapshot, or the missing part of one, and posts the message that contains it.
    pub(crate) async fn receive(
        &self,
        connection: &Connection,
        reader: &mut Reader,
        from: ReplicaId,
    ) -> Result<(), ReadError> {
        let frame = next(reader, FRAME_BYTES_MAX).await?;
        let Transfer { mut message, header } = read_message(&frame)?;
        let whole = size(&header)?;
        let turn = self.begin(from, header);
        let assembled = self.assemble(connection, reader, turn, whole).await;
        self.expire_later(turn);
        let snapshot = check(header, assembled?).await?;
        // The message was sent without its snapshot. Complete it, as if it had come in one piece.
        let PeerMessage::Consensus(envelope) = &mut message else {
            return Err(malformed("the transfer contains no snapshot"));
        };
        envelope.put_snapshot(snapshot.state, snapshot.object);
        self.inbox.post(Event::Message(from, message));
        connection.push(&Received(whole as u64));
        Ok(connection.drained().await?)
    }

    /// Makes this connection the current one of the transfer. Returns its turn.
    fn begin(&self, from: ReplicaId, header: SnapshotHeader) -> u64 {
        let turn = self.last_turn.get() + 1;
        self.last_turn.set(turn);
        let mut incomplete = self.incomplete.borrow_mut();
        // Continue the same snapshot of the same sender. Any other one begins from the start.
        let bytes = match incomplete.take() {
            Some(before) if before.from == from && before.header == header => before.bytes,
            _ => BytesMut::new(),
        };
        *incomplete = Some(Incomplete { from, header, bytes, turn });
        turn
    }

    /// Appends the chunks to the bytes of earlier connections. Allocates memory for bytes that have
    /// arrived, not for the announced size.
    async fn assemble(
        &self,
        connection: &Connection,
        reader: &mut Reader,
        turn: u64,
        whole: usize,
    ) -> Result<Bytes, ReadError> {
        let (from, mut received) = match &*self.incomplete.borrow() {
            Some(begun) => (begun.from, begun.bytes.len()),
            None => return Err(ReadError::Closed),
        };
        connection.push(&Received(received as u64));
        connection.drained().await?;
        let mut progress = ProgressLog::new("from", from, whole as u64);
        while received < whole {
            maybe_fail("peers::assemble").map_err(ReadError::Socket)?;
            let frame = next(reader, CHUNK_FRAME_BYTES).await?;
            let chunk: &[u8] = read_message(&frame)?;
            if chunk.is_empty() || chunk.len() > whole - received {
                return Err(malformed("a chunk has a wrong size"));
            }
            let mut incomplete = self.incomplete.borrow_mut();
            // Stop if another connection continues this snapshot or has begun another one.
            let current =
                incomplete.as_mut().filter(|it| it.turn == turn).ok_or(ReadError::Closed)?;
            current.bytes.extend_from_slice(chunk);
            received = current.bytes.len();
            progress.log(received as u64);
        }
        let complete = self.incomplete.borrow_mut().take_if(|it| it.turn == turn);
        Ok(complete.ok_or(ReadError::Closed)?.bytes.freeze())
    }

    /// Deletes an incomplete snapshot after a while, unless another connection continues it.
    fn expire_later(&self, turn: u64) {
        if self.incomplete.borrow().as_ref().is_some_and(|it| it.turn == turn) {
            let incomplete = Rc::clone(&self.incomplete);
            *self.expiry.borrow_mut() = Some(Task::spawn(async move {
                sleep(INCOMPLETE_TIMEOUT).await;
                drop(incomplete.borrow_mut().take_if(|it| it.turn == turn));
            }));
        }
    }
}

fn size(header: &SnapshotHeader) -> Result<usize, ReadError> {
    let bytes = header.bytes().and_then(|bytes| usize::try_from(bytes).ok());
    bytes.ok_or_else(|| malformed("the snapshot is too large for this system"))
}

/// Checks that the bytes match the header.
async fn check(header: SnapshotHeader, mut bytes: Bytes) -> Result<Snapshot, ReadError> {
    let SnapshotHeader { index, term, digest, .. } = header;
    let state = bytes.split_to(usize::try_from(header.state).unwrap_or(usize::MAX));
    let snapshot = Snapshot { index, term, state, object: header.object.map(|_| bytes) };
    // Another thread computes the digest, which takes long.
    spawn_blocking(move || (snapshot.digest() == digest).then_some(snapshot))
        .await
        .expect("computing a digest does not panic")
        .ok_or_else(|| malformed("the snapshot does not match its digest"))
}

fn malformed(what: &str) -> ReadError {
    FrameError::Malformed(what.into()).into()
}

/// Logs the progress of a transfer regularly.
struct ProgressLog {
    /// `to` or `from`.
    direction: &'static str,
    peer: ReplicaId,
    whole: u64,
    logged_at: Instant,
}

impl ProgressLog {
    fn new(direction: &'static str, peer: ReplicaId, whole: u64) -> Self {
        Self { direction, peer, whole, logged_at: Instant::now() }
    }

    fn log(&mut self, done: u64) {
        if self.logged_at.elapsed() > LOG_INTERVAL {
            self.logged_at = Instant::now();
            let Self { direction, peer, whole, .. } = self;
            let percent = done * 100 / (*whole).max(1);
            tracing::info!(
                "snapshot {direction} replica {peer}: {done} of {whole} bytes, {percent} %"
            );
        }
    }
}
