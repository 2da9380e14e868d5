//! Transfers the states of a worker through pipes.
//!
//! Each state has a pipe of its own. A thread reads or writes the replica's end, so that neither
//! calls nor the replica wait for it, whatever the size of the state. The worker receives the other
//! end over the socket, together with the request to save or restore the state.

use std::collections::BTreeMap;
use std::io::{self, BufReader, IoSlice, PipeReader, PipeWriter, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use concoord::transport::UnixWriter;
use concoord_protocol::message::{SnapshotId, Written};
use concoord_store::NamedChanges;
use rustix::cmsg_space;
use rustix::io::Errno;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::task::Task;

/// Size of a pipe, if the system allows it. With a large pipe, the two ends alternate less often.
const PIPE_BYTES: usize = 1 << 20;

/// The pipes through which a worker is saving its state.
#[derive(Default)]
pub(super) struct StatePipes {
    /// One reader for each request, by its id.
    readers: BTreeMap<SnapshotId, StateReader>,
    /// Tasks that wait for the rest of a state that the worker has completely written.
    tasks: Vec<Task>,
}

/// A thread that reads a state.
pub(super) struct StateReader {
    state: JoinHandle<io::Result<Content>>,
    /// Number of bytes read so far.
    received: Arc<AtomicUsize>,
    /// That number at the last progress.
    last_received: usize,
    last_progress: Instant,
}

/// What has come through a pipe.
enum Content {
    Bytes(Bytes),
    Changes(NamedChanges),
}

impl StatePipes {
    /// Starts to read a state. Returns the end of the pipe for the worker.
    pub(super) fn read(&mut self, id: SnapshotId) -> io::Result<OwnedFd> {
        self.read_with(id, |from, received| read(from, received).map(Content::Bytes))
    }

    /// Starts to read the changes of a checkpoint. They are decoded as they arrive, and so are in
    /// memory only once.
    pub(super) fn read_changes(&mut self, id: SnapshotId) -> io::Result<OwnedFd> {
        self.read_with(id, |from, received| read_changes(from, received).map(Content::Changes))
    }

    fn read_with(
        &mut self,
        id: SnapshotId,
        read: fn(PipeReader, &AtomicUsize) -> io::Result<Content>,
    ) -> io::Result<OwnedFd> {
        let (from, to) = pipe()?;
        let received = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&received);
        let state = spawn_blocking(move || read(from, &counter));
        let last_progress = Instant::now();
        self.readers.insert(id, StateReader { state, received, last_received: 0, last_progress });
        Ok(to.into())
    }

    /// Returns for how long a state has made no progress, counted from when the worker began to
    /// save it. The longest time counts.
    ///
    /// The process that writes the state may hang for ever. For example, another thread of the
    /// worker may have held a lock when it forked.
    pub(super) fn stalled(
        &mut self,
        now: Instant,
        is_saving: impl Fn(SnapshotId) -> bool,
    ) -> Duration {
        let mut longest = Duration::ZERO;
        for (id, reader) in &mut self.readers {
            let received = reader.received.load(Ordering::Relaxed);
            // The time of calls that run before the request does not count.
            if received > reader.last_received || !is_saving(*id) {
                reader.last_received = received;
                reader.last_progress = now;
            }
            longest = longest.max(now.saturating_duration_since(reader.last_progress));
        }
        longest
    }

    /// Whether no state is being saved.
    pub(super) fn is_empty(&self) -> bool {
        self.readers.is_empty()
    }

    pub(super) fn take(&mut self, id: SnapshotId) -> Option<StateReader> {
        self.readers.remove(&id)
    }

    /// Adds a task that waits for a state. It is cancelled when the worker ends.
    pub(super) fn add_task(&mut self, task: Task) {
        self.tasks.retain(|task| !task.is_finished());
        self.tasks.push(task);
    }
}

impl StateReader {
    /// Returns the state. `written` is what the worker reported when it had written the state.
    pub(super) async fn finish(self, written: Result<Written, String>) -> Result<Bytes, String> {
        let written = written?;
        let Content::Bytes(bytes) = self.content(written).await? else {
            unreachable!("the changes of a checkpoint are no state");
        };
        Ok(bytes)
    }

    /// As [`StateReader::finish`], for the changes of a checkpoint.
    pub(super) async fn finish_changes(self, written: Written) -> Result<NamedChanges, String> {
        let Content::Changes(changes) = self.content(written).await? else {
            unreachable!("the pipe of a checkpoint has changes");
        };
        Ok(changes)
    }

    /// Returns the changes of a checkpoint that has failed, if the worker has written them to their end.
    pub(super) async fn finish_partial_changes(self) -> Option<NamedChanges> {
        match self.state.await.expect("reading does not panic") {
            Ok(Content::Changes(changes)) => Some(changes),
            Ok(Content::Bytes(_)) | Err(_) => None,
        }
    }

    async fn content(self, Written { bytes, .. }: Written) -> Result<Content, String> {
        let content = self
            .state
            .await
            .expect("reading does not panic")
            .map_err(|error| format!("the state can't be read: {error}"))?;
        // The pipe also ends if the process that writes the state crashes.
        let received = self.received.load(Ordering::Relaxed);
        if received as u64 != bytes {
            return Err(format!("{bytes} bytes of state were written, {received} arrived"));
        }
        Ok(content)
    }
}

fn read_changes(from: PipeReader, received: &AtomicUsize) -> io::Result<NamedChanges> {
    let mut from = BufReader::new(Counted { from, received });
    let changes = NamedChanges::read(&mut from);
    // The worker waits until all that it writes is read.
    io::copy(&mut from, &mut io::sink())?;
    changes.map_err(|error| io::Error::other(format!("the records are invalid: {error}")))
}

/// Counts the bytes that are read from a pipe.
struct Counted<'a> {
    from: PipeReader,
    received: &'a AtomicUsize,
}

impl Read for Counted<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(to)?;
        self.received.fetch_add(count, Ordering::Relaxed);
        Ok(count)
    }
}

fn read(mut from: PipeReader, received: &AtomicUsize) -> io::Result<Bytes> {
    let mut state = Vec::new();
    while from.by_ref().take(PIPE_BYTES as u64).read_to_end(&mut state)? > 0 {
        received.store(state.len(), Ordering::Relaxed);
    }
    state.shrink_to_fit();
    Ok(state.into())
}

/// Starts to write a state. Returns the end of the pipe for the worker.
pub(super) fn write(state: Bytes) -> io::Result<OwnedFd> {
    let (from, mut to) = pipe()?;
    spawn_blocking(move || {
        // If the worker does not read all of it, it reports the reason or ends.
        if let Err(error) = to.write_all(&state) {
            tracing::debug!("the worker did not read the whole state: {error}");
        }
    });
    Ok(from.into())
}

fn pipe() -> io::Result<(PipeReader, PipeWriter)> {
    let (from, to) = io::pipe()?;
    if let Err(error) = concoord_os::set_pipe_size(to.as_fd(), PIPE_BYTES) {
        tracing::debug!("the size of a pipe can't be changed: {error}");
    }
    Ok((from, to))
}

/// Sends `frame` together with a file descriptor.
pub(super) async fn send(
    writer: &UnixWriter,
    frame: &mut BytesMut,
    descriptor: OwnedFd,
) -> io::Result<()> {
    let sent = writer
        .send_with(|socket| send_with_descriptor(socket.as_fd(), frame, descriptor.as_fd()))
        .await?;
    // The pipe ends only when all copies of the worker's end are closed.
    drop(descriptor);
    // The socket may have taken only a part of the frame. The descriptor has been sent with it.
    frame.advance(sent);
    send_bytes(writer, frame).await
}

/// Sends all of `bytes`, and removes each part from `bytes` as soon as that part is sent.
pub(super) async fn send_bytes(writer: &UnixWriter, bytes: &mut BytesMut) -> io::Result<()> {
    while !bytes.is_empty() {
        let sent = writer.send_with(|mut socket| socket.write(bytes)).await?;
        bytes.advance(sent);
    }
    Ok(())
}

fn send_with_descriptor(
    socket: BorrowedFd<'_>,
    frame: &[u8],
    descriptor: BorrowedFd<'_>,
) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    let descriptors = [descriptor];
    assert!(control.push(SendAncillaryMessage::ScmRights(&descriptors)), "there is space for one");
    // Rust and Python ignore SIGPIPE, so a closed socket only causes an error.
    match sendmsg(socket, &[IoSlice::new(frame)], &mut control, SendFlags::empty()) {
        // This is how macOS reports a socket that is too full for the descriptor.
        Err(Errno::MSGSIZE) => Err(io::ErrorKind::WouldBlock.into()),
        sent => Ok(sent?),
    }
}

/// Decodes the changes that a worker has written to a pipe.
pub(super) async fn decode_changes(bytes: Bytes) -> Result<NamedChanges, String> {
    let decoded = spawn_blocking(move || NamedChanges::decode(&bytes)).await;
    decoded.expect("decoding does not panic").ok_or_else(|| "the records are invalid".into())
}
