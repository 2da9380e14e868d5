//! A connection: the reading and the writing end of its socket, with their buffers.
//!
//! At the end of a turn, the driver writes directly to the socket. The task of the connection
//! writes only what the socket did not take at once.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use concoord::transport::{AsyncStream, ReadHalf, WriteHalf};
use concoord_auth::Channel;
use concoord_protocol::limits::{
    FRAME_BYTES_PER_SECOND_MIN, FRAME_TIMEOUT, PEER_UNREAD_BYTES_MAX, SMALL_FRAME_BYTES,
    UNREAD_BYTES_MAX, UNREAD_TIMEOUT,
};
use concoord_protocol::message::{FrameError, HEADER_BYTES, announced, take_frame, write_frame};
use serde::Serialize;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

/// Maximum bytes of one read. All sockets of a thread share one buffer of this size.
const READ_BYTES: usize = 64 << 10;

/// How often the progress of an incomplete frame is checked and reported. A client leaves a replica that is
/// silent for a second.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum capacity of the buffer of an idle connection, in bytes.
const IDLE_BYTES: usize = 4 << 10;

thread_local! {
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_BYTES].into());
}

/// Why a connection can't be read any more.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The other end closed the connection.
    #[error("the other end closed the connection")]
    Closed,
    /// The socket failed.
    #[error(transparent)]
    Socket(#[from] io::Error),
    /// The data is not a valid frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
}

impl ReadError {
    /// Returns whether the TLS handshake has failed because the two ends have different keys.
    pub(crate) fn is_wrong_key(&self) -> bool {
        matches!(self, Self::Socket(error) if error.kind() == io::ErrorKind::PermissionDenied)
    }
}

/// Limits the memory for incomplete large frames of all connections of one kind.
///
/// Before a connection reads the body of a large frame, it reserves the size of the whole frame.
/// So frames that have begun can always be completed.
#[derive(Clone)]
pub(crate) struct FrameBudget(Arc<Semaphore>);

impl FrameBudget {
    pub(crate) fn new(bytes: usize) -> Self {
        Self(Arc::new(Semaphore::new(bytes)))
    }
}

/// The reading end of a socket, with the bytes of the next frame that have arrived.
pub struct Reader<R = ReadHalf> {
    socket: R,
    /// Decrypts what arrives. The socket of a worker has none.
    connection: Option<Rc<Connection>>,
    /// Number of bytes received so far.
    received: Rc<Cell<u64>>,
    /// Called regularly while a large frame is arriving.
    on_progress: Option<Rc<dyn Fn()>>,
    /// For frames of more than [`SMALL_FRAME_BYTES`]. Without it, the reader refuses them.
    budget: Option<FrameBudget>,
    pub(crate) pending: BytesMut,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    pub(crate) fn new(socket: R) -> Self {
        Self {
            socket,
            connection: None,
            received: Rc::default(),
            on_progress: None,
            budget: None,
            pending: BytesMut::new(),
        }
    }

    /// Waits for bytes. Returns whether there are probably more.
    pub(crate) async fn fill(&mut self) -> Result<bool, ReadError> {
        // The connection may be idle for long. Thousands of them must not keep large buffers.
        if self.pending.is_empty() && self.pending.capacity() > IDLE_BYTES {
            self.pending = BytesMut::new();
        }
        poll_fn(|cx| self.poll_fill(cx)).await
    }

    /// Waits for the next frame.
    pub async fn frame(&mut self, bytes_max: usize) -> Result<Bytes, ReadError> {
        let mut permit = None;
        loop {
            if let Some(frame) = take_frame(&mut self.pending, bytes_max)? {
                if permit.is_some() {
                    // Free the large buffer. The rest is the beginning of the next frame.
                    self.pending = BytesMut::from(&*self.pending);
                }
                return Ok(frame);
            }
            if permit.is_none()
                && let Some(bytes) = announced(&self.pending)
                && bytes > SMALL_FRAME_BYTES
            {
                permit = Some(self.reserve(bytes).await?);
            }
            if self.fill().await? {
                // Let other tasks run, in case the other end never stops sending.
                yield_now().await;
            }
        }
    }

    /// Waits until the budget has space for a large frame, and makes the buffer large enough.
    async fn reserve(&mut self, bytes: usize) -> Result<OwnedSemaphorePermit, ReadError> {
        let permits = u32::try_from(bytes).expect("a length on the wire is a u32");
        let Some(FrameBudget(budget)) = self.budget.clone() else {
            return Err(FrameError::TooLong { bytes, max: SMALL_FRAME_BYTES }.into());
        };
        let permit = budget.acquire_many_owned(permits).await.expect("never closed");
        // With space for one more read, the buffer does not grow at the end of the frame.
        self.pending.reserve(HEADER_BYTES + bytes + READ_BYTES - self.pending.len());
        Ok(permit)
    }

    /// Calls `on_progress` every [`CHECK_INTERVAL`] while a large frame is arriving.
    pub(crate) fn report_progress(&mut self, on_progress: impl Fn() + 'static) {
        self.on_progress = Some(Rc::new(on_progress));
    }

    /// Accepts frames of more than [`SMALL_FRAME_BYTES`] from now on, within that budget.
    pub(crate) fn accept_large_frames(&mut self, budget: &FrameBudget) {
        self.budget = Some(budget.clone());
    }

    /// Waits for the rest of an incomplete frame. Fails if it arrives too slowly.
    async fn rest(&mut self, bytes_max: usize) -> Result<Bytes, ReadError> {
        let received = Rc::clone(&self.received);
        let on_progress = self.on_progress.clone();
        let first = received.get();
        let started = Instant::now();
        let mut last = first;
        let mut last_at = started;
        let mut frame = pin!(self.frame(bytes_max));
        loop {
            if let Ok(frame) = timeout(CHECK_INTERVAL, &mut frame).await {
                return frame;
            }
            if received.get() > last {
                last = received.get();
                last_at = Instant::now();
                if let Some(report) = &on_progress {
                    report();
                }
            }
            // A large frame may take long, but it must neither stop nor trickle: it uses the budget
            // that other connections wait for.
            let allowed = Duration::from_secs((last - first) / FRAME_BYTES_PER_SECOND_MIN);
            if last_at.elapsed() >= FRAME_TIMEOUT || started.elapsed() > FRAME_TIMEOUT + allowed {
                let slow = io::Error::new(io::ErrorKind::TimedOut, "a frame arrived too slowly");
                return Err(slow.into());
            }
        }
    }

    /// Passes all frames to `deliver`. Returns only when reading fails.
    pub(crate) async fn frames(
        &mut self,
        bytes_max: usize,
        mut deliver: impl FnMut(&[u8]) -> Result<(), FrameError>,
    ) -> Result<(), ReadError> {
        loop {
            while let Some(frame) = take_frame(&mut self.pending, bytes_max)? {
                deliver(&frame)?;
            }
            if !self.pending.is_empty() {
                deliver(&self.rest(bytes_max).await?)?;
            } else if self.fill().await? {
                // Let other tasks run, in case the other end never stops sending.
                yield_now().await;
            }
        }
    }

    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<Result<bool, ReadError>> {
        SCRATCH.with_borrow_mut(|scratch| {
            let mut buffer = ReadBuf::new(scratch);
            ready!(Pin::new(&mut self.socket).poll_read(cx, &mut buffer))?;
            if buffer.filled().is_empty() {
                return Poll::Ready(Err(ReadError::Closed));
            }
            match &self.connection {
                Some(connection) => connection.decrypt(buffer.filled(), &mut self.pending)?,
                None => self.pending.extend_from_slice(buffer.filled()),
            }
            self.received.set(self.received.get() + buffer.filled().len() as u64);
            Poll::Ready(Ok(buffer.remaining() == 0))
        })
    }
}

/// The writing end of a socket, with the bytes that were not sent yet.
pub struct Connection {
    socket: WriteHalf,
    channel: RefCell<Channel>,
    /// The bytes that the channel has not taken yet.
    out: RefCell<BytesMut>,
    /// Maximum bytes in `out`. The connection is closed if the other end reads too slowly.
    unread_max: Cell<usize>,
    /// Whether the socket is full. Then the task of the connection waits until it is writable.
    is_blocked: Cell<bool>,
    /// Whether a write has failed. Then nothing more is sent, but reading continues: a client that
    /// exits sends `Close` last, and the write of an earlier reply may fail before that is read.
    is_broken: Cell<bool>,
    closed: Cell<bool>,
    /// Notified when `is_blocked` or `closed` is set.
    changed: Notify,
    /// Notified by [`Connection::request_report`].
    drain: Notify,
}

impl Connection {
    pub(crate) fn new(stream: AsyncStream, channel: Channel) -> (Rc<Self>, Reader) {
        let AsyncStream { reader, writer: socket } = stream;
        let connection = Self {
            socket,
            channel: channel.into(),
            out: RefCell::default(),
            unread_max: Cell::new(UNREAD_BYTES_MAX),
            is_blocked: Cell::new(false),
            is_broken: Cell::new(false),
            closed: Cell::new(false),
            changed: Notify::new(),
            drain: Notify::new(),
        };
        let connection = Rc::new(connection);
        (Rc::clone(&connection), Reader { connection: Some(connection), ..Reader::new(reader) })
    }

    fn decrypt(&self, arrived: &[u8], data: &mut BytesMut) -> Result<(), ReadError> {
        if self.closed.get() {
            return Err(ReadError::Closed);
        }
        let received = self.channel.borrow_mut().receive(arrived, data);
        // TLS may have an answer: the next step of the handshake, or an alert.
        if self.channel.borrow().has_output() {
            self.flush();
        }
        Ok(received?)
    }

    /// Returns the number of bytes that wait until the other end reads.
    pub(crate) fn unread_bytes(&self) -> usize {
        self.out.borrow().len()
    }

    /// Raises the limit for unread data, because the other end is a replica.
    pub(crate) fn raise_unread_limit(&self) {
        self.unread_max.set(PEER_UNREAD_BYTES_MAX);
    }

    /// Queues a message for the next [`Connection::flush`]. Returns whether the queue was empty.
    pub fn push<M: Serialize>(&self, message: &M) -> bool {
        if !self.can_send() {
            return false;
        }
        let mut out = self.out.borrow_mut();
        let was_empty = out.is_empty();
        write_frame(message, &mut out);
        if out.len() > self.unread_max.get() {
            tracing::debug!("a connection is closed: {} unread bytes", out.len());
            drop(out);
            self.close();
        }
        was_empty
    }

    /// Queues bytes that are not a frame.
    pub(crate) fn push_bytes(&self, bytes: &[u8]) {
        self.out.borrow_mut().extend_from_slice(bytes);
    }

    /// Writes as much as the socket takes. The task of the connection writes the rest.
    pub(crate) fn flush(&self) {
        let mut out = self.out.borrow_mut();
        let mut channel = self.channel.borrow_mut();
        while (!out.is_empty() || channel.has_output()) && self.can_send() {
            match channel.send(&out, |bytes| self.socket.try_write(bytes)) {
                Ok(bytes) => out.advance(bytes),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    // Wake the task of the connection once, not at each flush.
                    if !self.is_blocked.replace(true) {
                        self.changed.notify_one();
                    }
                    return;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => self.is_broken.set(true),
            }
        }
        self.is_blocked.set(false);
        // Everything is written. Keep only a small buffer, since the connection may be idle now.
        // The capacity does not count the part that was written.
        if out.capacity() > IDLE_BYTES || out.try_reclaim(SMALL_FRAME_BYTES) {
            *out = BytesMut::new();
        } else {
            out.clear();
        }
    }

    /// Sends a message at once, after those that are queued.
    pub(crate) fn send<M: Serialize>(&self, message: &M) {
        self.push(message);
        self.flush();
    }

    /// Waits until everything is written. For senders of more data than fits into the buffer. Fails
    /// if the other end reads nothing for [`UNREAD_TIMEOUT`].
    pub async fn drained(&self) -> io::Result<()> {
        self.flush();
        while self.is_blocked.get() && !self.closed.get() {
            let Ok(writable) = timeout(UNREAD_TIMEOUT, self.socket.writable()).await else {
                let reason = "it does not read what it is sent";
                return Err(io::Error::new(io::ErrorKind::TimedOut, reason));
            };
            writable?;
            self.flush();
        }
        if self.can_send() { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    }

    fn can_send(&self) -> bool {
        !self.closed.get() && !self.is_broken.get()
    }

    /// Makes [`Connection::report_drained`] call its function when everything is written.
    pub(crate) fn request_report(&self) {
        self.drain.notify_one();
    }

    /// Calls `report` after each [`Connection::request_report`], when everything is written.
    pub(crate) async fn report_drained(&self, report: impl Fn()) -> io::Result<()> {
        loop {
            self.drain.notified().await;
            self.drained().await?;
            report();
        }
    }

    /// Returns the address of the other end. Only a TCP connection has one.
    pub(crate) fn peer_address(&self) -> Option<std::net::SocketAddr> {
        self.socket.peer_address()
    }

    /// Closes the connection. From now on nothing is sent or delivered.
    pub(crate) fn close(&self) {
        self.closed.set(true);
        self.changed.notify_one();
    }

    /// Reads and writes until either end closes the connection or an invalid frame arrives.
    pub(crate) async fn carry(
        &self,
        reader: &mut Reader,
        bytes_max: usize,
        deliver: impl FnMut(&[u8]) -> Result<(), FrameError>,
    ) -> Result<(), ReadError> {
        tokio::select! {
            // Polled in this order, so that nothing is delivered after the connection was closed.
            biased;
            ended = self.write() => ended.map_err(ReadError::Socket),
            ended = reader.frames(bytes_max, deliver) => ended,
        }
    }

    /// Writes what the socket did not take at once, until the connection is closed.
    async fn write(&self) -> io::Result<()> {
        while !self.closed.get() {
            if self.is_blocked.get() {
                tokio::select! {
                    ready = self.socket.writable() => { ready?; self.flush(); }
                    () = self.changed.notified() => {}
                }
            } else {
                self.changed.notified().await;
            }
        }
        Ok(())
    }
}

/// Connections with messages of the current turn. One flush writes all messages of a connection
/// with one system call.
#[derive(Default)]
pub(crate) struct Outbox(RefCell<Vec<Rc<Connection>>>);

impl Outbox {
    /// Queues a message for the next [`Outbox::flush`].
    pub(crate) fn push<M: Serialize>(&self, connection: &Rc<Connection>, message: &M) {
        if connection.push(message) {
            self.0.borrow_mut().push(Rc::clone(connection));
        }
    }

    pub(crate) fn flush(&self) {
        for connection in self.0.borrow_mut().drain(..) {
            connection.flush();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    /// Returns a large frame, and a reader that has received all except its last byte.
    async fn incomplete() -> (Vec<u8>, tokio::io::DuplexStream, Reader<tokio::io::DuplexStream>) {
        let mut frame = BytesMut::new();
        write_frame(&vec![7_u8; SMALL_FRAME_BYTES * 2], &mut frame);
        let (mut near, far) = tokio::io::duplex(frame.len());
        near.write_all(&frame[..frame.len() - 1]).await.unwrap();
        (frame.to_vec(), near, Reader::new(far))
    }

    /// Returns whether the future is still pending after other tasks have run.
    async fn waits(future: Pin<&mut impl Future>) -> bool {
        let others = async {
            for _ in 0..100 {
                yield_now().await;
            }
        };
        tokio::select! { biased; _ = future => false, () = others => true }
    }

    /// It arrives at 100 KiB per second, as over a slow line.
    #[tokio::test(start_paused = true)]
    async fn large_frame_may_take_long_while_it_makes_progress() {
        const BYTES: usize = 4 << 20;
        let mut frame = BytesMut::new();
        write_frame(&vec![7_u8; BYTES], &mut frame);
        let (mut near, far) = tokio::io::duplex(100 << 10);
        let (mut reader, reports) = (Reader::new(far), Rc::new(Cell::new(0)));
        let reported = Rc::clone(&reports);
        reader.report_progress(move || reported.set(reported.get() + 1));
        let send = async {
            for part in frame.chunks(100 << 10) {
                near.write_all(part).await.unwrap();
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            // The next frame stops after its beginning.
            near.write_all(&frame[..100]).await.unwrap();
            std::future::pending::<()>().await;
        };
        reader.accept_large_frames(&FrameBudget::new(BYTES * 2));
        let mut frames = 0;
        let ended = tokio::select! {
            () = send => unreachable!("it waits"),
            ended = reader.frames(BYTES * 2, |_| { frames += 1; Ok(()) }) => ended,
        };
        assert!(matches!(ended, Err(ReadError::Socket(_))), "{ended:?}");
        assert!(frames == 1 && reports.get() > 30, "{frames} frames, {} reports", reports.get());
    }

    #[tokio::test]
    async fn large_frame_waits_until_another_one_is_complete() {
        const BYTES_MAX: usize = SMALL_FRAME_BYTES * 3;
        let budget = FrameBudget::new(BYTES_MAX);
        let (sent, mut first_end, mut first) = incomplete().await;
        let (_, mut second_end, mut second) = incomplete().await;
        first.accept_large_frames(&budget);
        second.accept_large_frames(&budget);
        let mut first_frame = pin!(first.frame(BYTES_MAX));
        assert!(waits(first_frame.as_mut()).await);
        {
            let mut second_frame = pin!(second.frame(BYTES_MAX));
            second_end.write_all(&sent[sent.len() - 1..]).await.unwrap();
            assert!(waits(second_frame.as_mut()).await, "the budget is enough for one");
            first_end.write_all(&sent[sent.len() - 1..]).await.unwrap();
            assert_eq!(first_frame.await.unwrap(), sent[HEADER_BYTES..]);
            assert_eq!(second_frame.await.unwrap(), sent[HEADER_BYTES..]);
        }
        assert!(second.pending.capacity() <= IDLE_BYTES, "the large buffer was freed");
    }

    #[tokio::test]
    async fn large_frame_without_a_budget_is_refused() {
        let (.., _end, mut reader) = incomplete().await;
        let refused = reader.frame(SMALL_FRAME_BYTES * 3).await;
        assert!(matches!(refused, Err(ReadError::Frame(FrameError::TooLong { .. }))));
    }
}
