//! The socket to the replica. It receives requests, some of which come with a pipe for bulk data,
//! and it sends answers in batches.
//!
//! The connection also owns the forked processes (*writers*) that write to those pipes, because the
//! worker waits for the socket and for the writers in one `poll`.

use std::collections::VecDeque;
use std::io::{self, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use concoord_protocol::message::{
    FromWorker, HostedCall, SnapshotId, StepProgress, ToWorker, read_message, take_frame,
    write_frame,
};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use rustix::cmsg_space;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{FdFlags, fcntl_setfd, retry_on_intr};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

use super::saving::{self, Pickled, Writer};
use crate::base::activity::Activity;
use crate::objects::saver::Unsaved;

/// Limit for one read from the socket, in bytes.
const READ_BYTES: usize = 64 << 10;

/// Limit for one frame (one message) from the replica, in bytes. It is high because a single frame
/// contains all reads of one turn of the replica.
const WORKER_FRAME_BYTES_MAX: usize = 1 << 30;

/// Limit for the results in one frame (one message to the replica), in bytes. Further results are
/// sent in another frame.
const FRAME_RESULTS_BYTES: usize = 1 << 20;

/// Upper bound for the encoded size of a result without its value, in bytes. It covers three
/// numbers and the kind of the result.
const RESULT_OVERHEAD_BYTES: usize = 48;

/// Limit for the queued answers, in bytes. Above it, the answers are sent at once, even if further
/// calls are waiting.
const OUTGOING_BYTES_MAX: usize = 8 << 20;

/// While more calls are waiting, the worker holds its answers back for this long, to send them
/// together.
const FLUSH_AFTER: Duration = Duration::from_millis(2);

pub(crate) struct Connection {
    socket: UnixStream,
    buffer: Vec<u8>,
    incoming: BytesMut,
    /// The pipes that have arrived over the socket, in order. Each request that reads or writes
    /// bulk data takes the next one.
    pipes: VecDeque<OwnedFd>,
    /// Encoded answers. They are sent together once all requests that have arrived are done.
    outgoing: BytesMut,
    /// When `outgoing` was last empty.
    last_flush: Instant,
    /// A step that delays the answers for longer than this is reported to the replica as slow: see
    /// [`ToWorker::Observe`].
    slow_step: Duration,
    writers: Vec<Writer>,
}

/// The results of steps that are collected for the next message to the replica.
#[derive(Default)]
struct Results {
    progress: Vec<StepProgress>,
    bytes: usize,
}

impl Results {
    fn has_room_for(&self, done: &StepProgress) -> bool {
        self.progress.is_empty() || self.bytes + size(done) <= FRAME_RESULTS_BYTES
    }

    fn add(&mut self, done: StepProgress) {
        self.bytes += size(&done) + RESULT_OVERHEAD_BYTES;
        self.progress.push(done);
    }
}

impl Connection {
    pub(super) fn new(socket: UnixStream) -> Self {
        Self {
            socket,
            buffer: vec![0; READ_BYTES],
            incoming: BytesMut::new(),
            pipes: VecDeque::new(),
            outgoing: BytesMut::new(),
            last_flush: Instant::now(),
            slow_step: Duration::MAX,
            writers: Vec::new(),
        }
    }

    pub(super) const fn set_slow_step(&mut self, time: Duration) {
        self.slow_step = time;
    }

    pub(super) const fn last_flush(&self) -> Instant {
        self.last_flush
    }

    /// Returns the next request, if one has arrived completely. This does not wait.
    pub(super) fn next(&mut self) -> PyResult<Option<ToWorker>> {
        let frame = take_frame(&mut self.incoming, WORKER_FRAME_BYTES_MAX);
        let request = frame.and_then(|frame| frame.map(|it| read_message(&it)).transpose());
        request.map_err(|error| PyValueError::new_err(error.to_string()))
    }

    /// Returns the pipe that came with the current request.
    pub(super) fn pipe(&mut self) -> PyResult<OwnedFd> {
        self.pipes.pop_front().ok_or_else(|| PyValueError::new_err("a message lacks its pipe"))
    }

    /// Lets `read` load a state from the pipe of the current request. Then tells the replica
    /// whether that has succeeded.
    pub(crate) fn restore(
        &mut self,
        py: Python<'_>,
        read: impl FnOnce(i32) -> PyResult<()>,
    ) -> PyResult<()> {
        let result = read(self.pipe()?.as_raw_fd());
        self.send(&FromWorker::Restored(result.map_err(|error| message(py, &error).into())));
        Ok(())
    }

    /// Forks a process that calls `pickle`, and writes the result to the pipe of the current
    /// request.
    pub(crate) fn fork(
        &mut self,
        py: Python<'_>,
        id: SnapshotId,
        pickle: impl FnOnce() -> PyResult<Pickled<'static>>,
    ) -> PyResult<()> {
        let pipe = self.pipe()?;
        match Writer::fork(py, id, || saving::write(pipe, Pickled::or_unpicklable(py, pickle()))) {
            Ok(writer) => self.add_writer(writer),
            Err(error) => self.send(&saving::answer(id, Err(Unsaved::Failed(message(py, &error))))),
        }
        Ok(())
    }

    pub(super) fn add_writer(&mut self, writer: Writer) {
        self.writers.push(writer);
    }

    pub(super) fn take_writer(&mut self, is_wanted: impl Fn(&Writer) -> bool) -> Option<Writer> {
        let position = self.writers.iter().position(is_wanted)?;
        Some(self.writers.remove(position))
    }

    pub(crate) fn send(&mut self, answer: &FromWorker) {
        write_frame(answer, &mut self.outgoing);
    }

    pub(super) fn is_flush_due(&self) -> bool {
        self.last_flush.elapsed() > FLUSH_AFTER
    }

    pub(super) fn flush(&mut self, py: Python<'_>) -> io::Result<()> {
        py.detach(|| self.socket.write_all(&self.outgoing))?;
        self.outgoing.clear();
        self.last_flush = Instant::now();
        Ok(())
    }

    /// Runs the calls of a request with `run`, and sends their results in batches. Each batch also
    /// has the result of `wake_at`: the log time at which the worker needs the next entry.
    pub(crate) fn answer_all(
        &mut self,
        py: Python<'_>,
        activity: &Activity,
        calls: &[HostedCall],
        run: impl Fn(&HostedCall, &mut Vec<StepProgress>) -> PyResult<()>,
        wake_at: impl Fn() -> PyResult<Option<u64>>,
    ) -> PyResult<()> {
        let mut progress = Vec::new();
        let mut batch = Results { progress: Vec::with_capacity(calls.len()), bytes: 0 };
        let send = |to: &mut Self, batch: &mut Results| {
            let wake_at = wake_at()?;
            to.send(&FromWorker::Done { done: std::mem::take(batch).progress, wake_at });
            Ok(())
        };
        let mut waited = Duration::ZERO;
        for call in calls {
            if waited > FLUSH_AFTER {
                send(self, &mut batch)?;
                if let Some(report) = activity.take_interim_report() {
                    self.send(&FromWorker::Report(report.into()));
                }
                self.flush(py)?;
            }
            activity.begin_step(call);
            run(call, &mut progress)?;
            waited = self.last_flush.elapsed();
            if waited > self.slow_step {
                send(self, &mut batch)?;
                self.send(&FromWorker::Slow(call.number));
            }
            for done in progress.drain(..) {
                if !batch.has_room_for(&done) {
                    send(self, &mut batch)?;
                }
                batch.add(done);
                if self.outgoing.len() > OUTGOING_BYTES_MAX {
                    self.flush(py)?;
                }
            }
        }
        send(self, &mut batch)
    }

    /// Sends the results of steps that have all ended. It reports no slow step: only replicas that
    /// each run a call must agree on which steps were slow.
    pub(super) fn answer(
        &mut self,
        py: Python<'_>,
        progress: Vec<StepProgress>,
        wake_at: Option<u64>,
    ) -> PyResult<()> {
        let mut results = Results::default();
        for done in progress {
            if !results.has_room_for(&done) {
                self.send(&FromWorker::Done {
                    done: std::mem::take(&mut results).progress,
                    wake_at,
                });
                self.flush(py)?;
            }
            results.add(done);
        }
        self.send(&FromWorker::Done { done: results.progress, wake_at });
        Ok(())
    }

    /// Sends the queued answers. Then waits at most `limit` for data from the replica or from a
    /// forked process, and reads that data. Returns false once the replica has closed the
    /// connection.
    pub(super) fn wait(&mut self, py: Python<'_>, limit: Option<Duration>) -> io::Result<bool> {
        let is_open = self.flush(py).and_then(|()| py.detach(|| self.receive(limit)));
        self.last_flush = Instant::now();
        match is_open {
            Err(error) if is_gone(&error) => Ok(false),
            other => other,
        }
    }

    fn receive(&mut self, limit: Option<Duration>) -> io::Result<bool> {
        let Self { socket, buffer, incoming, pipes, writers, .. } = self;
        // Use `poll` even if there is only the socket to wait for. A blocking read would also be
        // woken each time that the replica reads an answer.
        let mut ready = vec![PollFd::new(&*socket, PollFlags::IN)];
        ready.extend(writers.iter().map(|writer| PollFd::new(writer, PollFlags::IN)));
        let limit = limit.and_then(|limit| limit.try_into().ok());
        retry_on_intr(|| poll(&mut ready, limit.as_ref()))?;
        let ready: Vec<bool> = ready.iter().map(|each| !each.revents().is_empty()).collect();
        let (socket_ready, writers_ready) = ready.split_first().expect("the socket is the first");
        for (writer, is_ready) in writers.iter_mut().zip(writers_ready) {
            if *is_ready {
                writer.read_status()?;
            }
        }
        if !socket_ready {
            return Ok(true);
        }
        let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        let into = &mut [IoSliceMut::new(buffer)];
        // Room for one file descriptor is enough: in one read, the kernel never combines the data
        // of two messages that carry descriptors.
        let count = recvmsg(&*socket, into, &mut ancillary, RecvFlags::empty())?.bytes;
        for message in ancillary.drain() {
            if let RecvAncillaryMessage::ScmRights(descriptors) = message {
                for pipe in descriptors {
                    fcntl_setfd(&pipe, FdFlags::CLOEXEC)?;
                    pipes.push_back(pipe);
                }
            }
        }
        incoming.extend_from_slice(buffer.get(..count).unwrap_or_default());
        Ok(count > 0)
    }
}

/// Returns the text of an error for the replica.
pub(crate) fn message(py: Python<'_>, error: &PyErr) -> String {
    let message = error.value(py).to_string();
    if message.is_empty() { error.to_string() } else { message }
}

fn size(done: &StepProgress) -> usize {
    match done {
        StepProgress::Ended(_, outcome) | StepProgress::Woken(_, _, outcome) => outcome.size(),
        StepProgress::Emitted(_, it) => {
            it.object.class.len() + it.object.name.len() + it.value.len()
        }
        StepProgress::Erased(_, all) => all.iter().map(|it| it.class.len() + it.name.len()).sum(),
        StepProgress::Noted(_, notes) => notes.len(),
        StepProgress::Parked(_) | StepProgress::SkippedUnit(_) | StepProgress::TimersLeft(_) => 0,
    }
}

fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
}
