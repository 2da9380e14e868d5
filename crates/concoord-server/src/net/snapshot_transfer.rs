//! Sends snapshots to other replicas, and backups to clients.
//!
//! A snapshot has a connection of its own. If it breaks, the sender connects again and continues
//! after the last byte that the receiver has. It gives up when several connections in a row make no
//! progress. Snapshots are sent in small chunks, and other tasks run in between, so that heartbeats
//! are not delayed.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use concoord_core::format::durable::{Digest, Snapshot};
use concoord_core::peer::{PeerMessage, Received, Transfer};
use concoord_core::replica::Event;
use concoord_protocol::address::Address;
use concoord_protocol::limits::{CHUNK_BYTES, FRAME_BYTES_MAX, HELLO_BYTES_MAX};
use concoord_protocol::message::SnapshotMetadata;
use concoord_protocol::message::{
    Answer, FrameError, Purpose, SnapshotHeader, Welcome, read_message,
};
use concoord_protocol::view::ReplicaId;
use concoord_store::ImportError;
use serde::Serialize;
use tokio::task::{spawn_blocking, yield_now};
use tokio::time::{sleep, timeout};

use crate::fail_point::maybe_fail;
use crate::net::connection::{Connection, ReadError, Reader};
use crate::net::dialer::{DialError, Dialer, REDIAL};
use crate::net::snapshot_bytes::{Incoming, Outgoing};
use crate::node::inbox::Inbox;
use crate::storage::SharedStore;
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

/// How often a client that waits for a backup gets a sign of life.
const WAITING_INTERVAL: Duration = Duration::from_secs(1);

/// A value that only threads for blocking work use.
struct Blocking<T>(Arc<Mutex<T>>);

impl<T: Send + 'static> Blocking<T> {
    fn new(value: T) -> Self {
        Self(Arc::new(Mutex::new(value)))
    }

    async fn with<R: Send + 'static>(&self, work: impl FnOnce(&mut T) -> R + Send + 'static) -> R {
        let shared = Arc::clone(&self.0);
        let work = move || work(&mut shared.lock().unwrap_or_else(PoisonError::into_inner));
        spawn_blocking(work).await.expect("the work does not panic")
    }
}

/// A snapshot that is being sent.
struct Source {
    bytes: Blocking<Outgoing>,
    store: SharedStore,
}

impl Source {
    fn new(snapshot: Snapshot, store: SharedStore) -> Self {
        Self { bytes: Blocking::new(Outgoing::new(snapshot)), store }
    }

    async fn read(&self, offset: u64) -> io::Result<Bytes> {
        let read = self.bytes.with(move |bytes| bytes.read(offset)).await;
        read.inspect_err(|error| self.store.report(error)).map_err(io::Error::other)
    }

    /// Sends the bytes from that offset on in chunks, each in the message that `message` returns.
    async fn send<M: Serialize>(
        &self,
        connection: &Connection,
        mut offset: u64,
        mut message: impl FnMut(u64, Bytes) -> io::Result<M>,
    ) -> io::Result<()> {
        loop {
            let mut part = self.read(offset).await?;
            if part.is_empty() {
                return Ok(());
            }
            while !part.is_empty() {
                let chunk = part.split_to(CHUNK_BYTES.min(part.len()));
                offset += chunk.len() as u64;
                connection.push(&message(offset, chunk)?);
                connection.drained().await?;
                // Let other tasks run, such as those that send heartbeats.
                yield_now().await;
            }
        }
    }
}

/// Sends a snapshot to a replica. Returns whether it has arrived.
pub(crate) async fn send(
    dialer: &Dialer,
    (to, address): (ReplicaId, &Address),
    message: PeerMessage,
    snapshot: Snapshot,
    store: SharedStore,
) -> bool {
    let source = Source::new(snapshot, store);
    let transfer = Transfer { message, header: source.bytes.with(|bytes| bytes.header()).await };
    let size = transfer.header.bytes().unwrap_or_default();
    let sent = try_send(dialer, to, address, &transfer, &source).await;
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
    transfer: &Transfer,
    source: &Source,
) -> Result<(), DialError> {
    let mut furthest = 0;
    let mut tries = 0;
    loop {
        let mut received = 0;
        let sent = send_rest(dialer, to, address, transfer, source, &mut received).await;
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

/// Sends a backup to a client.
pub(crate) async fn send_backup(
    connection: Rc<Connection>,
    metadata: SnapshotMetadata,
    snapshot: Snapshot,
    store: SharedStore,
) {
    let source = Source::new(snapshot, store);
    let sent = match backup_header(&connection, &source).await {
        Ok(header) => {
            connection.push(&Answer::Backup(metadata, header));
            source.send(&connection, 0, |_, chunk| Ok(Answer::Part(chunk))).await
        }
        Err(error) => {
            connection.push(&Answer::NoBackup(error.to_string()));
            connection.drained().await
        }
    };
    if let Err(error) = sent {
        // The client must not take the next answer for a part of the backup.
        connection.close();
        tracing::debug!("a backup was not sent: {error}");
    }
}

/// Returns the header of a backup. Its digest covers all bytes, so this reads them once.
async fn backup_header(connection: &Connection, source: &Source) -> io::Result<SnapshotHeader> {
    let (header, is_block) = source.bytes.with(|bytes| (bytes.header(), bytes.is_block())).await;
    if is_block {
        return Ok(header);
    }
    let mut digest = Digest::of(header.index, header.term, header.state);
    let (mut offset, mut told) = (0, Instant::now());
    while Some(offset) < header.bytes() {
        let part = source.read(offset).await?;
        // A record may have gigabytes.
        for chunk in part.chunks(4 * CHUNK_BYTES) {
            if offset < header.state {
                digest.state(chunk)
            } else {
                digest.object(chunk)
            }
            yield_now().await;
        }
        offset += part.len() as u64;
        if told.elapsed() > WAITING_INTERVAL {
            told = Instant::now();
            connection
                .push(&Answer::Waiting("the replica checks the records of the backup".into()));
            connection.drained().await?;
        }
    }
    Ok(SnapshotHeader { digest: digest.end(), ..header })
}

/// Sends the missing part of a snapshot over one connection. Sets `received` to the number of bytes
/// that the receiver had before.
async fn send_rest(
    dialer: &Dialer,
    to: ReplicaId,
    address: &Address,
    transfer: &Transfer,
    source: &Source,
    received: &mut u64,
) -> Result<(), DialError> {
    let (connection, mut reader, welcome) = dialer.dial(address, Purpose::Snapshot).await?;
    // Another replica may have taken over the address.
    if !matches!(&welcome, Welcome::Peer { member, .. } if member.id == to) {
        return Err(DialError::Welcome(Box::new(welcome)));
    }
    let whole = transfer.header.bytes().unwrap_or_default();
    connection.push(transfer);
    connection.drained().await?;
    *received = read_received(&mut reader).await?;
    let mut progress = ProgressLog::new("to", to, whole);
    if *received > whole {
        return Err(DialError::Partial(*received));
    }
    let chunks = source.send(&connection, *received, |sent, chunk| {
        maybe_fail("peers::chunk")?;
        progress.log(sent);
        Ok(chunk)
    });
    chunks.await?;
    match read_received(&mut reader).await? {
        all if all == whole => Ok(()),
        part => Err(DialError::Partial(part)),
    }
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
    /// `None` once it is complete or has failed.
    bytes: Blocking<Option<Incoming>>,
}

/// Receives snapshots, one at a time. Keeps an incomplete one, so that the next connection continues
/// it.
pub(crate) struct SnapshotReceiver {
    inbox: Inbox,
    store: SharedStore,
    incomplete: Rc<RefCell<Option<Rc<Incomplete>>>>,
    /// Deletes the incomplete snapshot after [`INCOMPLETE_TIMEOUT`].
    expiry: RefCell<Option<Task>>,
}

impl SnapshotReceiver {
    pub(crate) fn new(inbox: Inbox, store: SharedStore) -> Self {
        Self { inbox, store, incomplete: Rc::default(), expiry: RefCell::default() }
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
        let whole = header.bytes().ok_or_else(|| malformed("the snapshot is too large"))?;
        let current = self.begin(from, header);
        let assembled = self.assemble(connection, reader, &current, whole).await;
        if self.is_current(&current) {
            self.expire_later();
        }
        assembled?;
        self.incomplete.borrow_mut().take_if(|it| Rc::ptr_eq(it, &current));
        let finished = current.bytes.with(|bytes| bytes.take().map(Incoming::finish)).await;
        let snapshot = finished.ok_or(ReadError::Closed)?.map_err(|error| self.failed(error))?;
        // The message was sent without its snapshot. Complete it, as if it had come in one piece.
        let PeerMessage::Consensus(envelope) = &mut message else {
            return Err(malformed("the transfer contains no snapshot"));
        };
        envelope.put_snapshot(snapshot.state, snapshot.content);
        self.inbox.post(Event::Message(from, message));
        connection.push(&Received(whole));
        Ok(connection.drained().await?)
    }

    /// Makes this connection the current one of the transfer.
    fn begin(&self, from: ReplicaId, header: SnapshotHeader) -> Rc<Incomplete> {
        self.expiry.take();
        // Continue the same snapshot of the same sender. Any other one begins from the start.
        let bytes = match self.incomplete.take() {
            Some(it) if it.from == from && it.header == header => Blocking(Arc::clone(&it.bytes.0)),
            _ => Blocking::new(Some(Incoming::new(header, self.store.store.clone()))),
        };
        Rc::clone(self.incomplete.borrow_mut().insert(Rc::new(Incomplete { from, header, bytes })))
    }

    /// Whether no other connection continues this snapshot or has begun another one.
    fn is_current(&self, current: &Rc<Incomplete>) -> bool {
        self.incomplete.borrow().as_ref().is_some_and(|it| Rc::ptr_eq(it, current))
    }

    /// Appends the chunks to the bytes of earlier connections.
    async fn assemble(
        &self,
        connection: &Connection,
        reader: &mut Reader,
        current: &Rc<Incomplete>,
        whole: u64,
    ) -> Result<(), ReadError> {
        let received = current.bytes.with(|bytes| bytes.as_ref().map(Incoming::received)).await;
        let mut received = received.ok_or(ReadError::Closed)?;
        connection.push(&Received(received));
        connection.drained().await?;
        let mut progress = ProgressLog::new("from", current.from, whole);
        while received < whole {
            maybe_fail("peers::assemble").map_err(ReadError::Socket)?;
            let frame = next(reader, CHUNK_FRAME_BYTES).await?;
            let chunk = frame.slice_ref(read_message(&frame)?);
            if chunk.is_empty() || chunk.len() as u64 > whole - received {
                return Err(malformed("a chunk has a wrong size"));
            }
            if !self.is_current(current) {
                return Err(ReadError::Closed);
            }
            let pushed = current.bytes.with(move |bytes| {
                // The last chunk of an earlier connection may have come in between.
                let incoming = bytes.as_mut().filter(|it| it.received() == received)?;
                Some(
                    incoming
                        .push(&chunk)
                        .map(|()| incoming.received())
                        .inspect_err(|_| *bytes = None),
                )
            });
            received = pushed.await.ok_or(ReadError::Closed)?.map_err(|error| {
                self.incomplete
                    .borrow_mut()
                    .take_if(|it| Arc::ptr_eq(&it.bytes.0, &current.bytes.0));
                self.failed(error)
            })?;
            progress.log(received);
        }
        Ok(())
    }

    fn failed(&self, error: ImportError) -> ReadError {
        match error {
            ImportError::Invalid => malformed("the snapshot does not match its digest"),
            ImportError::Store(error) => {
                tracing::error!("a snapshot can't be received: {error}");
                self.store.report(&error);
                ReadError::Socket(io::Error::other(error))
            }
        }
    }

    /// Deletes the incomplete snapshot after a while, unless another connection continues it.
    fn expire_later(&self) {
        let incomplete = Rc::clone(&self.incomplete);
        *self.expiry.borrow_mut() = Some(Task::spawn(async move {
            sleep(INCOMPLETE_TIMEOUT).await;
            incomplete.take();
        }));
    }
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
