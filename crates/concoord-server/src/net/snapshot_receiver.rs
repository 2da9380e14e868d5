//! Receives snapshots from other replicas. `snapshot_transfer` describes the transfer.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use concoord_core::peer::{PeerMessage, Received, Transfer};
use concoord_core::replica::Event;
use concoord_protocol::limits::{CHUNK_BYTES, FRAME_BYTES_MAX};
use concoord_protocol::message::{FrameError, SnapshotHeader, read_message};
use concoord_protocol::view::ReplicaId;
use concoord_store::{ImportError, StoreError};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::fail_point::maybe_fail;
use crate::net::connection::{Connection, ReadError, Reader};
use crate::net::snapshot_bytes::{Blocking, Incoming};
use crate::net::snapshot_transfer::{ProgressLog, next};
use crate::node::inbox::Inbox;
use crate::storage::SharedStore;
use crate::task::Task;

/// Maximum size of the frame of a chunk: the chunk and its length.
const CHUNK_FRAME_BYTES: usize = CHUNK_BYTES + 16;

/// How long an incomplete snapshot is stored for a sender that does not come back.
const INCOMPLETE_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause after a snapshot has filled the disk. The store deletes its records meanwhile.
const FULL_PAUSE: Duration = Duration::from_secs(3);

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
    /// When a snapshot has last filled the disk.
    full_at: Cell<Option<Instant>>,
}

impl SnapshotReceiver {
    pub(crate) fn new(inbox: Inbox, store: SharedStore) -> Self {
        Self {
            inbox,
            store,
            incomplete: Rc::default(),
            expiry: RefCell::default(),
            full_at: Cell::default(),
        }
    }

    /// Receives a snapshot, or the missing part of one, and posts the message that contains it.
    pub(crate) async fn receive(
        &self,
        connection: &Connection,
        reader: &mut Reader,
        from: ReplicaId,
    ) -> Result<(), ReadError> {
        if let Some(full_at) = self.full_at.get() {
            sleep(FULL_PAUSE.saturating_sub(full_at.elapsed())).await;
        }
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
        let snapshot =
            finished.ok_or(ReadError::Closed)?.map_err(|error| self.failed(error, whole, 0))?;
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
            _ => Blocking::new(Some(Incoming::new(header, self.store.import()))),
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
                self.failed(error, received, whole - received)
            })?;
            progress.log(received);
        }
        Ok(())
    }

    fn failed(&self, error: ImportError, received: u64, missing: u64) -> ReadError {
        match error {
            ImportError::Invalid => malformed("the snapshot does not match its digest"),
            ImportError::Store(error @ StoreError::Full(_)) => {
                tracing::error!(
                    "this replica can't catch up: its disk has no space for a snapshot"
                );
                self.full_at.set(Some(Instant::now()));
                let store = self.store.clone();
                spawn_blocking(move || {
                    store
                        .make_room(received, missing)
                        .inspect_err(|it| tracing::warn!("no space can be freed: {it}"))
                });
                ReadError::Socket(io::Error::other(error))
            }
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
